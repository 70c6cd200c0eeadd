//! Decodes the parameters of a request into the type of its action. SQS has a JSON protocol and an
//! older query protocol. A query first becomes a JSON tree with the names of the JSON protocol, so
//! each action is written once.
//!
//! The query protocol flattens lists and maps into names such as `Attribute.1.Name`; SNS writes
//! `Attributes.entry.1.key`.

use std::collections::BTreeMap;

use bytes::Bytes;
use percent_encoding::percent_decode;
use serde::de::DeserializeOwned;
use serde_json::{Map, Value};

use super::errors::{SqsError, SqsErrorKind, SqsResult, echo};

/// The most values in one request. A full batch with all attributes has fewer than 500.
const MAX_VALUES: usize = 4_096;
/// The memory of a decoded value: its slot in a vector that has just doubled, plus one allocation.
const VALUE_OVERHEAD_BYTES: usize = 64;
/// The maximum depth of the tree of a query. The value of a message attribute in a batch is at the
/// fourth level.
const MAX_DEPTH: usize = 6;

/// Names and values of a query string or a form, decoded.
pub(super) type FormPairs = Vec<(String, String)>;

/// Decodes a query string or a form.
pub(super) fn parse_form(form: &[u8]) -> SqsResult<FormPairs> {
    let mut pairs = Vec::new();
    for (name, value) in raw_pairs(form) {
        if pairs.len() == MAX_VALUES {
            return Err(too_many_values());
        }
        pairs.push((decode_component(name)?, decode_component(value)?));
    }
    Ok(pairs)
}

/// Decodes one name or value of a form.
fn decode_component(bytes: &[u8]) -> SqsResult<String> {
    let with_spaces: Vec<u8> =
        bytes.iter().map(|byte| if *byte == b'+' { b' ' } else { *byte }).collect();
    String::from_utf8(percent_decode(&with_spaces).collect())
        .map_err(|_| SqsError::invalid("The parameters of the request are not UTF-8."))
}

/// The value of the first parameter with this name.
pub(super) fn parameter<'a>(form: &'a FormPairs, wanted: &str) -> Option<&'a str> {
    form.iter().find(|(name, _)| name == wanted).map(|(_, value)| value.as_str())
}

/// Whether a query string or a form has a parameter.
pub(super) fn has_parameter(form: &[u8], wanted: &str) -> bool {
    raw_pairs(form).any(|(name, _)| name == wanted.as_bytes())
}

fn raw_pairs(form: &[u8]) -> impl Iterator<Item = (&[u8], &[u8])> {
    form.split(|byte| *byte == b'&').filter(|pair| !pair.is_empty()).map(|pair| {
        let mut sides = pair.splitn(2, |byte| *byte == b'=');
        (sides.next().unwrap_or_default(), sides.next().unwrap_or_default())
    })
}

fn too_many_values() -> SqsError {
    SqsError::invalid(format!("A request can have at most {MAX_VALUES} parameters."))
}

/// The parameters of a call, as they have arrived.
#[derive(Clone)]
pub(super) enum EncodedParams {
    Json(Bytes),
    Query(Map<String, Value>),
}

impl EncodedParams {
    /// An upper bound for the memory of the decoded parameters, without their texts.
    pub(super) fn overhead_bytes(&self) -> usize {
        let values = match self {
            Self::Json(body) => count_separators(body).min(MAX_VALUES),
            Self::Query(tree) => tree.values().map(count_nodes).sum(),
        };
        values * VALUE_OVERHEAD_BYTES
    }

    /// As at AWS, members that the type does not have are skipped.
    pub(super) fn decode<T: DeserializeOwned>(self) -> SqsResult<T> {
        match self {
            Self::Json(body) => decode_json(&body),
            Self::Query(tree) => {
                serde_path_to_error::deserialize(Value::Object(tree)).map_err(malformed)
            }
        }
    }
}

/// The number of values in a tree, including its root.
fn count_nodes(value: &Value) -> usize {
    1 + match value {
        Value::Object(members) => members.values().map(count_nodes).sum(),
        Value::Array(items) => items.iter().map(count_nodes).sum(),
        _ => 0,
    }
}

/// Decodes a JSON object. An empty text counts as an empty object.
pub(super) fn decode_json<T: DeserializeOwned>(body: &[u8]) -> SqsResult<T> {
    let body = if body.is_empty() { b"{}" } else { body.trim_ascii_start() };
    if !body.starts_with(b"{") {
        return Err(malformed("expected a JSON object"));
    }
    // Counted before parsing, because a parsed value can take many times the memory of its text.
    if count_separators(body) > MAX_VALUES && count_json_values(body) > MAX_VALUES {
        return Err(too_many_values());
    }

    serde_json::from_slice(body).map_err(|error| {
        // Tracking the path to the faulty member is slow, so only this second pass does it.
        let mut body = serde_json::Deserializer::from_slice(body);
        match serde_path_to_error::deserialize::<_, T>(&mut body) {
            Err(error_with_path) => malformed(error_with_path),
            Ok(_) => malformed(error),
        }
    })
}

fn malformed(error: impl std::fmt::Display) -> SqsError {
    let error = error.to_string();
    SqsErrorKind::Serialization.because(format!("The request is malformed: {}", echo(&error)))
}

/// An upper bound for [`count_json_values`]. It also counts inside strings, and is 20 times as
/// fast.
fn count_separators(body: &[u8]) -> usize {
    let mut count = 0;
    for chunk in body.chunks(128) {
        // Summing into one byte lets the compiler vectorize this.
        let in_chunk: u8 =
            chunk.iter().map(|byte| u8::from(matches!(byte, b',' | b'[' | b'{'))).sum();
        count += usize::from(in_chunk);
    }
    count
}

fn count_json_values(body: &[u8]) -> usize {
    let mut count = 0;
    let mut is_in_string = false;
    let mut is_escaped = false;

    for byte in body {
        match byte {
            _ if is_escaped => is_escaped = false,
            b'\\' => is_escaped = true,
            b'"' => is_in_string = !is_in_string,
            b',' | b'[' | b'{' if !is_in_string => count += 1,
            _ => {}
        }
    }
    count
}

/// The tree of the parameters of a query.
pub(super) fn query_tree(pairs: FormPairs) -> SqsResult<Map<String, Value>> {
    let (names, values): (Vec<String>, Vec<String>) = pairs.into_iter().unzip();
    build_object(names.iter().map(String::as_str).zip(values).collect(), 1)
}

/// Parameters below one node of the tree. Each is the rest of its flattened name, and its value.
type FlatValues<'a> = Vec<(&'a str, String)>;

/// A list or a map, with its name in the JSON protocol.
enum Collection {
    List(&'static str),
    Map(&'static str),
}

/// The collection that a flattened name starts, or `None` for any other name.
fn collection(name: &str) -> Option<Collection> {
    Some(match name {
        "AttributeName" | "AttributeNames" => Collection::List("AttributeNames"),
        "MessageAttributeName" | "MessageAttributeNames" => {
            Collection::List("MessageAttributeNames")
        }
        "MessageSystemAttributeName" | "MessageSystemAttributeNames" => {
            Collection::List("MessageSystemAttributeNames")
        }
        "TagKey" | "TagKeys" => Collection::List("TagKeys"),
        "AWSAccountId" | "AWSAccountIds" => Collection::List("AWSAccountIds"),
        "ActionName" | "Actions" => Collection::List("Actions"),
        "Entries"
        | "SendMessageBatchRequestEntry"
        | "DeleteMessageBatchRequestEntry"
        | "ChangeMessageVisibilityBatchRequestEntry"
        | "PublishBatchRequestEntries" => Collection::List("Entries"),
        "Attribute" | "Attributes" => Collection::Map("Attributes"),
        "MessageAttribute" | "MessageAttributes" => Collection::Map("MessageAttributes"),
        "MessageSystemAttribute" | "MessageSystemAttributes" => {
            Collection::Map("MessageSystemAttributes")
        }
        "Tag" | "Tags" | "tags" => Collection::Map("Tags"),
        _ => return None,
    })
}

fn split_name(name: &str) -> (&str, &str) {
    name.split_once('.').unwrap_or((name, ""))
}

fn build_object(values: FlatValues<'_>, depth: usize) -> SqsResult<Map<String, Value>> {
    let mut members: BTreeMap<&str, FlatValues<'_>> = BTreeMap::new();
    for (name, value) in values {
        let (member, rest) = split_name(name);
        members.entry(member).or_default().push((rest, value));
    }

    let mut tree = Map::new();
    for (member, values) in members {
        let (name, value) = match collection(member) {
            Some(Collection::Map(name)) => (name, build_map(build_list(values, depth)?)?),
            Some(Collection::List(name)) => (name, build_list(values, depth)?.into()),
            None => (member, build_value(values, depth)?),
        };
        tree.insert(name.to_owned(), value);
    }
    Ok(tree)
}

/// Builds a text if the names have no further parts, and otherwise an object.
fn build_value(mut values: FlatValues<'_>, depth: usize) -> SqsResult<Value> {
    if values.iter().all(|(rest, _)| rest.is_empty()) {
        Ok(values.pop().map(|(_, value)| value).into())
    } else if depth < MAX_DEPTH {
        build_object(values, depth + 1).map(Value::Object)
    } else {
        Ok(Value::Null)
    }
}

/// Builds a list from its flattened elements, ignoring gaps between their indexes. A single element
/// may come without an index, and an empty list comes as its name without a value.
fn build_list(values: FlatValues<'_>, depth: usize) -> SqsResult<Vec<Value>> {
    let mut elements: BTreeMap<u64, FlatValues<'_>> = BTreeMap::new();
    for (name, value) in values {
        let name = name.strip_prefix("member.").or(name.strip_prefix("entry.")).unwrap_or(name);
        let (index, rest) = split_name(name);
        match index.parse() {
            Ok(index) => elements.entry(index).or_default().push((rest, value)),
            Err(_) if name.is_empty() && value.is_empty() => {}
            Err(_) => elements.entry(0).or_default().push((name, value)),
        }
    }
    elements.into_values().map(|values| build_value(values, depth)).collect()
}

/// Builds a map from a list of entries that each have a key and a value.
fn build_map(entries: Vec<Value>) -> SqsResult<Value> {
    let mut map = Map::new();
    for mut entry in entries {
        let Some(Value::String(key)) = take_member(&mut entry, &["Name", "Key", "key"]) else {
            return Err(SqsError::missing("Name"));
        };

        if map.contains_key(&key) {
            let key = echo(&key);
            return Err(SqsError::invalid(format!(
                "Invalid parameter: Duplicated keys are not allowed. The key '{key}' is given twice."
            )));
        }

        let value = take_member(&mut entry, &["Value", "value"]).unwrap_or_else(|| "".into());
        map.insert(key, value);
    }
    Ok(map.into())
}

/// Removes the first of these members that the object `entry` has, and returns its value.
fn take_member(entry: &mut Value, names: &[&str]) -> Option<Value> {
    let members = entry.as_object_mut()?;
    names.iter().find_map(|name| members.remove(*name))
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::*;

    fn tree(form: &str) -> SqsResult<Value> {
        query_tree(parse_form(form.as_bytes())?).map(Value::Object)
    }

    #[test]
    fn a_query_becomes_the_tree_of_the_json_protocol() {
        let entry = "SendMessageBatchRequestEntry.1";
        let batch = format!(
            "{entry}.MessageAttribute.1.Value.DataType=String&{entry}.Id=a&\
             {entry}.MessageAttribute.1.Name=k.x&{entry}.MessageAttribute.1.Value.StringValue=v"
        );
        let attributes = json!({"k.x": {"DataType": "String", "StringValue": "v"}});
        let table = [
            ("MessageBody=a+b%2B%C3%A9&X", json!({"MessageBody": "a b+é", "X": ""})),
            ("TagKey.10=c&TagKey.2=b&TagKey.1=a", json!({"TagKeys": ["a", "b", "c"]})),
            ("AttributeName=All", json!({"AttributeNames": ["All"]})),
            ("DeleteMessageBatchRequestEntry=", json!({"Entries": []})),
            ("Attribute.Name=a&Attribute.Value=1", json!({"Attributes": {"a": "1"}})),
            ("Tag.1.Key=a&Tag.2.Key=b&Tag.2.Value=1", json!({"Tags": {"a": "", "b": "1"}})),
            (
                "Attributes.entry.1.key=a&Attributes.entry.1.value=1",
                json!({"Attributes": {"a": "1"}}),
            ),
            (&batch, json!({"Entries": [{"Id": "a", "MessageAttributes": attributes}]})),
        ];
        for (form, expected) in table {
            assert_eq!(tree(form), Ok(expected), "{form}");
        }
    }

    #[test]
    fn malformed_and_excessive_requests_are_refused() {
        let many = "a=1&".repeat(MAX_VALUES + 1);
        for form in ["a=%ff", "Tag.1.Value=1", "Tag.1=a", "Tag.1.Key=a&Tag.2.Key=a", &many] {
            assert!(tree(form).is_err(), "{form}");
        }
        assert!(tree(&"Entries.1.".repeat(100_000)).is_ok(), "the depth is limited");
        let commas = "0,".repeat(MAX_VALUES);
        assert!(decode_json::<Value>(format!(r#"{{"a":"\"{commas}"}}"#).as_bytes()).is_ok());
        for body in ["[]", "{", &format!(r#"{{"a":[{commas}0]}}"#)] {
            assert!(decode_json::<Value>(body.as_bytes()).is_err(), "{body}");
        }
    }
}
