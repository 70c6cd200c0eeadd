//! Validates the attributes of SQS messages, computes their MD5 checksum, and selects the
//! attributes that a receive returns.

use std::borrow::Cow;
use std::collections::BTreeMap;

use base64::Engine as _;
use base64::prelude::BASE64_STANDARD;
use md5::{Digest as _, Md5};
use serde::{Deserialize, Serialize};
use tercet_proto::queue::v1::MessageAttribute;
use tercet_proto::sqs::TRACE_HEADER;

use super::errors::{SqsError, SqsResult, echo};
use super::params::Entries;
use super::response::{find_invalid_char, is_xml_char};

const MAX_ATTRIBUTES: usize = 10;
/// Maximum length of an attribute's name, and of its data type.
const MAX_NAME_CHARS: usize = 256;
const MAX_NUMBER_DIGITS: usize = 38;
// AWS's codes for the type of a value in the checksum.
const STRING_TRANSPORT: u8 = 1;
const BINARY_TRANSPORT: u8 = 2;

/// The value of a message attribute, in a request or in a result.
#[derive(Deserialize, Serialize)]
#[serde(rename_all = "PascalCase")]
pub(super) struct AttributeValue {
    pub(super) data_type: Option<String>,
    #[serde(skip_serializing_if = "Option::is_none")]
    string_value: Option<String>,
    /// In Base64.
    #[serde(skip_serializing_if = "Option::is_none")]
    binary_value: Option<String>,
}

/// Parses the parameter `MessageAttributes`. The result is sorted by name.
pub(super) fn parse_attributes(
    Entries(attributes): Entries<AttributeValue>,
) -> SqsResult<Vec<MessageAttribute>> {
    if attributes.len() > MAX_ATTRIBUTES {
        return Err(SqsError::invalid(format!(
            "Number of message attributes [{}] exceeds the allowed maximum [{MAX_ATTRIBUTES}].",
            attributes.len()
        )));
    }

    attributes
        .into_iter()
        .map(|(name, value)| {
            check_name(&name)?;
            parse_attribute(&name, value)
        })
        .collect()
}

/// Parses the parameter `MessageSystemAttributes`, which may contain only [`TRACE_HEADER`].
pub(super) fn parse_trace_header(
    Entries(attributes): Entries<AttributeValue>,
) -> SqsResult<Option<MessageAttribute>> {
    let mut trace_header = None;
    for (name, value) in attributes {
        let attribute = parse_attribute(&name, value)?;
        if name != TRACE_HEADER || attribute.data_type != "String" {
            return Err(SqsError::invalid(format!(
                "Message system attribute '{}' is invalid. Only {TRACE_HEADER} of type String is \
                 supported.",
                echo(&name)
            )));
        }
        trace_header = Some(attribute);
    }
    Ok(trace_header)
}

pub(super) fn check_name(name: &str) -> SqsResult<()> {
    let lowercase = name.to_ascii_lowercase();
    let reason = if !(1..=MAX_NAME_CHARS).contains(&name.chars().count()) {
        "must be 1 to 256 characters long"
    } else if !name
        .chars()
        .all(|character| character.is_alphanumeric() || "_-.".contains(character))
    {
        "can only contain alphanumeric characters, hyphens, underscores and dots"
    } else if lowercase.starts_with("aws.") || lowercase.starts_with("amazon.") {
        "must not start with 'AWS.' or 'Amazon.'"
    } else if name.split('.').any(str::is_empty) {
        "must not start or end with a dot, or have two dots in a row"
    } else {
        return Ok(());
    };
    Err(SqsError::invalid(format!("Message (user) attribute name '{}' {reason}.", echo(name))))
}

/// Validates the type and the value of an attribute, but not its name.
pub(super) fn parse_attribute(name: &str, value: AttributeValue) -> SqsResult<MessageAttribute> {
    let data_type = value.data_type.unwrap_or_default();
    if data_type.is_empty() {
        return Err(invalid_attribute(name, "must contain a non-empty attribute type"));
    }
    let base_type = base_type(&data_type);
    if !["String", "Number", "Binary"].contains(&base_type)
        || data_type.chars().count() > MAX_NAME_CHARS
        || !data_type.chars().all(is_xml_char)
    {
        return Err(invalid_attribute(
            name,
            "has an invalid type. It must be Binary, Number or String, optionally followed by a \
             dot and a label, and at most 256 characters long",
        ));
    }

    let text = if base_type == "Binary" { value.binary_value } else { value.string_value };
    let text = text.unwrap_or_default();
    if text.is_empty() {
        let reason = format!("must contain a non-empty value of type '{base_type}'");
        return Err(invalid_attribute(name, &reason));
    }

    let value = match base_type {
        "Binary" => BASE64_STANDARD
            .decode(text)
            .map_err(|_| invalid_attribute(name, "is not valid Base64"))?,
        "Number" if !is_number(&text) => {
            return Err(invalid_attribute(name, "must be a number of at most 38 digits"));
        }
        _ if !text.chars().all(is_xml_char) => {
            return Err(invalid_attribute(name, "contains invalid characters"));
        }
        _ => text.into(),
    };
    Ok(MessageAttribute { name: name.into(), data_type, value: value.into() })
}

fn invalid_attribute(name: &str, reason: &str) -> SqsError {
    SqsError::invalid(format!("Message (user) attribute '{}' {reason}.", echo(name)))
}

/// A data type without its custom label.
fn base_type(data_type: &str) -> &str {
    data_type.split('.').next().unwrap_or_default()
}

fn is_number(text: &str) -> bool {
    let mantissa = text.split(['e', 'E']).next().unwrap_or_default();
    let digits: String = mantissa.chars().filter(char::is_ascii_digit).collect();
    text.parse::<f64>().is_ok_and(f64::is_finite)
        && digits.trim_matches('0').len() <= MAX_NUMBER_DIGITS
}

fn is_binary(attribute: &MessageAttribute) -> bool {
    crate::sns::is_binary(&attribute.data_type)
}

/// The size that counts against a queue's `MaximumMessageSize`.
pub(super) fn message_bytes(body: &[u8], attributes: &[MessageAttribute]) -> usize {
    body.len() + attributes.iter().map(attribute_bytes).sum::<usize>()
}

fn attribute_bytes(attribute: &MessageAttribute) -> usize {
    attribute.name.len() + attribute.data_type.len() + attribute.value.len()
}

pub(super) fn body_md5(body: &[u8]) -> String {
    const_hex::encode(Md5::digest(body))
}

/// The checksum that SDKs verify, or `None` without attributes. The attributes must be sorted by
/// name.
pub(super) fn attributes_md5(attributes: &[MessageAttribute]) -> Option<String> {
    if attributes.is_empty() {
        return None;
    }

    let mut md5 = Md5::new();
    for attribute in attributes {
        add_with_length(&mut md5, attribute.name.as_bytes());
        add_with_length(&mut md5, attribute.data_type.as_bytes());
        md5.update([if is_binary(attribute) { BINARY_TRANSPORT } else { STRING_TRANSPORT }]);
        add_with_length(&mut md5, &attribute.value);
    }
    Some(const_hex::encode(md5.finalize()))
}

fn add_with_length(md5: &mut Md5, bytes: &[u8]) {
    md5.update(u32::try_from(bytes.len()).unwrap_or(u32::MAX).to_be_bytes());
    md5.update(bytes);
}

/// The attributes that `MessageAttributeNames` selects, in the order of their names.
pub(super) fn select_attributes(
    mut attributes: Vec<MessageAttribute>,
    patterns: &[&str],
) -> Vec<MessageAttribute> {
    attributes.retain(|attribute| {
        patterns.iter().any(|pattern| match pattern.strip_suffix(".*") {
            Some(prefix) => attribute.name.starts_with(prefix),
            None => ["All", "ALL", "*", attribute.name.as_str()].contains(pattern),
        })
    });

    // Attributes sent over other protocols may be unsorted, repeated, or not valid text.
    attributes.sort_by(|a, b| a.name.cmp(&b.name));
    attributes.dedup_by(|a, b| a.name == b.name);
    for attribute in attributes.iter_mut().filter(|attribute| !is_binary(attribute)) {
        attribute.value = message_text(&attribute.value).into_owned().into();
    }
    attributes
}

/// Converts stored bytes to text. Invalid UTF-8 and characters that SQS forbids become U+FFFD.
pub(super) fn message_text(bytes: &[u8]) -> Cow<'_, str> {
    match str::from_utf8(bytes) {
        Ok(text) if find_invalid_char(text).is_none() => text.into(),
        _ => String::from_utf8_lossy(bytes)
            .replace(|character| !is_xml_char(character), "\u{fffd}")
            .into(),
    }
}

/// The value of an attribute as text. A binary value is encoded in Base64.
fn value_text(attribute: &MessageAttribute) -> String {
    if is_binary(attribute) {
        BASE64_STANDARD.encode(&attribute.value)
    } else {
        message_text(&attribute.value).into_owned()
    }
}

/// The member `MessageAttributes` of a result.
pub(super) fn attribute_values(
    attributes: Vec<MessageAttribute>,
) -> BTreeMap<String, AttributeValue> {
    attributes.into_iter().map(result_entry).collect()
}

fn result_entry(attribute: MessageAttribute) -> (String, AttributeValue) {
    let text = Some(value_text(&attribute));
    let value = if is_binary(&attribute) {
        AttributeValue {
            data_type: Some(attribute.data_type),
            string_value: None,
            binary_value: text,
        }
    } else {
        AttributeValue {
            data_type: Some(attribute.data_type),
            string_value: text,
            binary_value: None,
        }
    };
    (attribute.name, value)
}

#[cfg(test)]
mod tests {
    use serde_json::{Value, json};

    use super::*;

    fn parse(attributes: &Value) -> SqsResult<Vec<MessageAttribute>> {
        parse_attributes(Entries::deserialize(attributes).expect("a map of attributes"))
    }

    fn text(data_type: &str, value: &str) -> Value {
        json!({"DataType": data_type, "StringValue": value})
    }

    #[test]
    fn checksums_match_those_of_aws() {
        let binary = json!({"DataType": "Binary", "BinaryValue": "AAH/"});
        let trace = "Root=1-5759e988-bd862e3fe1be46a994272793;Parent=53995c3f42cd8ad8;Sampled=1";
        for (attributes, expected) in [
            (json!({}), None),
            (json!({"a": text("String", "x")}), Some("a512aac9938034acb0b3c3d965944bf1")),
            (
                json!({"n": text("Number.int", "42"), "b": binary, "Z": text("String", "é")}),
                Some("d4816f52df76c01a460a68c1c8151762"),
            ),
            (
                json!({TRACE_HEADER: text("String", trace)}),
                Some("5ae4d5d7636402d80f4eb6d213245a88"),
            ),
        ] {
            let parsed = parse(&attributes).expect("the attributes are valid");
            assert_eq!(attributes_md5(&parsed).as_deref(), expected);
            assert_eq!(json!(attribute_values(parsed)), attributes);
        }
        assert_eq!(body_md5("é".as_bytes()), "66ddcd97cfdeabb2f6fb8a999b4bc76f");
    }

    #[test]
    fn names_types_and_values_are_validated() {
        let (long, digits) = ("n".repeat(257), "1".repeat(39));
        for (name, data_type, value, is_valid) in [
            ("a.1-_ø", "String.x", "v", true),
            (&long[1..], "Number", "-1.50e3", true),
            ("a", "Number", &digits[1..], true),
            ("a", "Number", &digits, false),
            ("a", "Number", "NaN", false),
            (&long, "String", "v", false),
            ("aWs.a", "String", "v", false),
            ("a.", "String", "v", false),
            ("a..b", "String", "v", false),
            ("a§", "String", "v", false),
            ("a", "Strings", "v", false),
            ("a", "Binary", "v", false),
            ("a", "String", "", false),
            ("a", "String", "\u{8}", false),
        ] {
            let parsed = parse(&json!({name: text(data_type, value)}));
            assert_eq!(parsed.is_ok(), is_valid, "{name} {data_type} {value}: {parsed:?}");
        }
    }
}
