//! Decodes the parameters of a request. SQS has a JSON protocol and an older query protocol. Both
//! are decoded into one JSON tree, with the names of the JSON protocol, so each action is written
//! once.
//!
//! The query protocol flattens lists and maps into names such as `Attribute.1.Name`; SNS writes
//! `Attributes.entry.1.key`.

use std::collections::BTreeMap;
use std::ops::RangeInclusive;

use percent_encoding::percent_decode;
use serde_json::{Map, Value};

use super::errors::{SqsError, SqsErrorKind, SqsResult, echo};

/// The most values in one request. A full batch with all attributes has fewer than 500.
const MAX_VALUES: usize = 4_096;
/// The maximum depth of the tree of a query. The value of a message attribute in a batch is at the
/// fourth level.
const MAX_DEPTH: usize = 6;

/// Names and values of a query string or a form, decoded.
pub(super) type FormPairs = Vec<(String, String)>;

/// Decodes a query string or a form.
pub(super) fn parse_form(form: &[u8]) -> SqsResult<FormPairs> {
    let decode = |bytes: &[u8]| {
        let with_spaces: Vec<u8> =
            bytes.iter().map(|byte| if *byte == b'+' { b' ' } else { *byte }).collect();
        String::from_utf8(percent_decode(&with_spaces).collect())
            .map_err(|_| SqsError::invalid("The parameters of the request are not UTF-8."))
    };
    let mut pairs = Vec::new();
    for (name, value) in raw_pairs(form) {
        if pairs.len() == MAX_VALUES {
            return Err(too_many_values());
        }
        pairs.push((decode(name)?, decode(value)?));
    }
    Ok(pairs)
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

/// The tree of a JSON body.
pub(super) fn json_tree(body: &[u8]) -> SqsResult<Map<String, Value>> {
    if body.is_empty() {
        return Ok(Map::new());
    }
    // Counted before parsing, because a parsed value can take 16 times the memory of its text.
    if count_json_values(body) > MAX_VALUES {
        return Err(too_many_values());
    }
    serde_json::from_slice(body).map_err(|error| {
        let error = error.to_string();
        SqsErrorKind::Serialization
            .because(format!("The body is not a JSON object: {}", echo(&error)))
    })
}

fn count_json_values(body: &[u8]) -> usize {
    let (mut count, mut is_in_string, mut is_escaped) = (0, false, false);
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
        let mut take =
            |names: &[&str]| names.iter().find_map(|name| entry.as_object_mut()?.remove(*name));
        let Some(Value::String(key)) = take(&["Name", "Key", "key"]) else {
            return Err(SqsError::missing("Name"));
        };
        if map.contains_key(&key) {
            return Err(SqsError::invalid(format!("The name '{}' is given twice.", echo(&key))));
        }
        map.insert(key, take(&["Value", "value"]).unwrap_or_else(|| "".into()));
    }
    Ok(map.into())
}

/// The parameters of a call, or of an entry or an attribute in it.
#[derive(Clone, Copy)]
pub(super) struct SqsParams<'a>(pub(super) &'a Map<String, Value>);

impl<'a> SqsParams<'a> {
    /// The members of a value named `name`.
    pub(super) fn of(name: &str, value: &'a Value) -> SqsResult<Self> {
        value.as_object().map(Self).ok_or_else(|| wrong_type(name, "a structure"))
    }

    /// A member that is `null` counts as absent.
    fn get(self, name: &str) -> Option<&'a Value> {
        self.0.get(name).filter(|value| !value.is_null())
    }

    pub(super) fn has(self, name: &str) -> bool {
        self.get(name).is_some()
    }

    pub(super) fn text(self, name: &str) -> SqsResult<Option<&'a str>> {
        self.get(name).map(|value| as_text(name, value)).transpose()
    }

    /// An empty text counts as absent.
    pub(super) fn non_empty(self, name: &str) -> SqsResult<Option<&'a str>> {
        Ok(self.text(name)?.filter(|text| !text.is_empty()))
    }

    pub(super) fn required(self, name: &str) -> SqsResult<&'a str> {
        self.non_empty(name)?.ok_or_else(|| SqsError::missing(name))
    }

    /// Parses a number, which may also be given as a text. `reason` is the error text for a value
    /// outside `range`.
    pub(super) fn number(
        self,
        name: &str,
        range: RangeInclusive<u32>,
        reason: &str,
    ) -> SqsResult<Option<u32>> {
        let Some(value) = self.get(name) else { return Ok(None) };
        let text = scalar(value).ok_or_else(|| wrong_type(name, "a number"))?;
        match text.parse() {
            Ok(number) if range.contains(&number) => Ok(Some(number)),
            _ => Err(SqsError::invalid_value(name, text, reason)),
        }
    }

    /// An absent list is empty.
    pub(super) fn list(self, name: &str) -> SqsResult<&'a [Value]> {
        let Some(value) = self.get(name) else { return Ok(&[]) };
        value.as_array().map(Vec::as_slice).ok_or_else(|| wrong_type(name, "a list"))
    }

    pub(super) fn texts(self, name: &str) -> SqsResult<Vec<&'a str>> {
        self.list(name)?.iter().map(|value| as_text(name, value)).collect()
    }

    /// The entries of a map in the order of their keys. An absent map is empty.
    pub(super) fn map(self, name: &str) -> SqsResult<BTreeMap<&'a str, &'a Value>> {
        let Some(value) = self.get(name) else { return Ok(BTreeMap::new()) };
        // PHP encodes an empty map as an empty list.
        if value.as_array().is_some_and(Vec::is_empty) {
            return Ok(BTreeMap::new());
        }
        let entries = value.as_object().ok_or_else(|| wrong_type(name, "a map"))?.iter();
        let present = entries.filter(|(_, value)| !value.is_null());
        Ok(present.map(|(key, value)| (key.as_str(), value)).collect())
    }

    /// A map of texts. Numbers and booleans are accepted as their texts.
    pub(super) fn text_map(self, name: &str) -> SqsResult<BTreeMap<&'a str, String>> {
        let entry = |(key, value): (&'a str, &Value)| {
            Ok((key, scalar(value).ok_or_else(|| wrong_type(name, "a map of strings"))?))
        };
        self.map(name)?.into_iter().map(entry).collect()
    }
}

/// The text of a string, a number or a boolean.
pub(super) fn scalar(value: &Value) -> Option<String> {
    match value {
        Value::String(text) => Some(text.clone()),
        Value::Number(_) | Value::Bool(_) => Some(value.to_string()),
        Value::Null | Value::Array(_) | Value::Object(_) => None,
    }
}

fn as_text<'a>(name: &str, value: &'a Value) -> SqsResult<&'a str> {
    value.as_str().ok_or_else(|| wrong_type(name, "a string"))
}

fn wrong_type(name: &str, expected: &str) -> SqsError {
    SqsErrorKind::Serialization.because(format!("{} must be {expected}.", echo(name)))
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
        assert!(json_tree(format!(r#"{{"a":"\"{commas}"}}"#).as_bytes()).is_ok());
        for body in ["[]", "{", &format!(r#"{{"a":[{commas}0]}}"#)] {
            assert!(json_tree(body.as_bytes()).is_err(), "{body}");
        }
    }
}
