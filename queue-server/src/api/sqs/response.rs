//! Encodes the result of an action, or its error, for the protocol of the request.
//!
//! Actions return a JSON value with the names of the JSON protocol. Members that are `null` or
//! empty collections are left out, as AWS does.

use std::fmt::Write as _;

use axum::http::StatusCode;
use serde_json::{Map, Value, json};

use super::errors::{SqsError, SqsErrorKind, SqsResult};
use super::request::scalar;

const JSON: &str = "application/x-amz-json-1.0";
const XML: &str = "text/xml";

/// The format of a response.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum SqsProtocol {
    Json,
    Query,
    /// The query protocol with `Accept: application/json`.
    QueryAsJson,
    /// SNS's dialect of the query protocol.
    Sns,
}

/// A response, apart from its request id.
pub(super) struct EncodedResponse {
    pub(super) status: StatusCode,
    pub(super) content_type: &'static str,
    /// The header `x-amzn-query-error`, from which SDKs take the code of a JSON error.
    pub(super) query_error: Option<String>,
    pub(super) body: String,
}

impl SqsProtocol {
    /// Encodes the result of an action. An action that returns nothing has the result
    /// `Value::Null`.
    pub(super) fn encode(
        self,
        action: &str,
        result: SqsResult<Value>,
        request_id: &str,
    ) -> EncodedResponse {
        let mut result = match result {
            Ok(result) => result,
            Err(error) => return self.encode_error(error, request_id),
        };
        if self != Self::Sns {
            remove_empty(&mut result);
        }
        let (content_type, body) = match self {
            Self::Json if result.is_null() => (JSON, "{}".to_owned()),
            Self::Json => (JSON, result.to_string()),
            Self::QueryAsJson => ("application/json", query_json(action, result, request_id)),
            Self::Query | Self::Sns => {
                let mut xml = self.xml_root(&format!("{action}Response"));
                if !result.is_null() {
                    self.write_element(&mut xml, action, &format!("{action}Result"), &result);
                }
                let metadata = json!({"RequestId": request_id});
                self.write_element(&mut xml, action, "ResponseMetadata", &metadata);
                (XML, xml + "</" + action + "Response>")
            }
        };
        EncodedResponse { status: StatusCode::OK, content_type, query_error: None, body }
    }

    pub(super) fn encode_error(self, error: SqsError, request_id: &str) -> EncodedResponse {
        let SqsError { kind, mut message } = error;
        let code = if self == Self::Sns { kind.sns_code() } else { kind.query_code() };
        let fault = if kind.is_sender_fault() { "Sender" } else { "Receiver" };
        if self != Self::Json && kind == SqsErrorKind::QueueDoesNotExist {
            message = "The specified queue does not exist for this wsdl version.".to_owned();
        }
        let (content_type, body) = match self {
            Self::Json => {
                let json_type = format!("com.amazonaws.sqs#{}", kind.json_type());
                (JSON, json!({"__type": json_type, "message": message}).to_string())
            }
            _ if kind == SqsErrorKind::MissingAction => {
                (XML, "<UnknownOperationException/>".to_owned())
            }
            Self::QueryAsJson => {
                let error = json!({"Type": fault, "Code": code, "Message": message});
                ("application/json", json!({"Error": error, "RequestId": request_id}).to_string())
            }
            Self::Query | Self::Sns => {
                let mut xml = self.xml_root("ErrorResponse");
                let _ = write!(xml, "<Error><Type>{fault}</Type><Code>{code}</Code><Message>");
                write_text(&mut xml, &message);
                let detail = if self == Self::Query { "<Detail/>" } else { "" };
                let _ = write!(
                    xml,
                    "</Message>{detail}</Error><RequestId>{request_id}</RequestId></ErrorResponse>"
                );
                (XML, xml)
            }
        };
        let query_error = (self == Self::Json).then(|| format!("{code};{fault}"));
        EncodedResponse { status: kind.status(), content_type, query_error, body }
    }

    fn xml_root(self, name: &str) -> String {
        let namespace = match self {
            Self::Sns => "http://sns.amazonaws.com/doc/2010-03-31/",
            _ => "http://queue.amazonaws.com/doc/2012-11-05/",
        };
        format!(r#"<?xml version="1.0"?><{name} xmlns="{namespace}">"#)
    }

    fn write_element(self, xml: &mut String, action: &str, name: &str, value: &Value) {
        if value.as_object().is_some_and(Map::is_empty) {
            let _ = write!(xml, "<{name}/>");
            return;
        }
        let _ = write!(xml, "<{name}>");
        match value {
            Value::Object(members) => {
                for (name, member) in members.iter().filter(|(_, member)| !member.is_null()) {
                    self.write_member(xml, action, name, member);
                }
            }
            Value::Array(elements) => {
                for element in elements {
                    self.write_element(xml, action, "member", element);
                }
            }
            Value::String(text) => write_text(xml, text),
            _ => xml.push_str(&scalar(value).unwrap_or_default()),
        }
        let _ = write!(xml, "</{name}>");
    }

    /// Writes one member of an object. For a list or a map, SQS writes one XML element per item
    /// directly into the parent, while SNS wraps the items in an element of their own.
    fn write_member(self, xml: &mut String, action: &str, name: &str, member: &Value) {
        match (member, map_element_names(name)) {
            (Value::Object(entries), Some(_)) if self == Self::Sns => {
                let _ = write!(xml, "<{name}>");
                for (key, value) in entries {
                    self.write_element(xml, action, "entry", &json!({"key": key, "value": value}));
                }
                let _ = write!(xml, "</{name}>");
            }
            (Value::Object(entries), Some((element, key_name))) => {
                for (key, value) in entries {
                    let _ = write!(xml, "<{element}><{key_name}>");
                    write_text(xml, key);
                    let _ = write!(xml, "</{key_name}>");
                    self.write_element(xml, action, "Value", value);
                    let _ = write!(xml, "</{element}>");
                }
            }
            (Value::Array(elements), _) if self != Self::Sns => {
                let element_name = match name {
                    "Messages" => "Message".to_owned(),
                    "QueueUrls" | "queueUrls" => "QueueUrl".to_owned(),
                    "Failed" => "BatchResultErrorEntry".to_owned(),
                    _ => format!("{action}ResultEntry"),
                };
                for element in elements {
                    self.write_element(xml, action, &element_name, element);
                }
            }
            _ => self.write_element(xml, action, name, member),
        }
    }
}

/// If the member `name` is a map, returns the XML element names of an entry and of its key.
fn map_element_names(name: &str) -> Option<(&'static str, &'static str)> {
    match name {
        "Attributes" => Some(("Attribute", "Name")),
        "MessageAttributes" => Some(("MessageAttribute", "Name")),
        "Tags" => Some(("Tag", "Key")),
        _ => None,
    }
}

/// Whether XML 1.0 allows this character. SQS accepts only such characters in messages.
pub(super) const fn is_xml_char(character: char) -> bool {
    matches!(character, '\t' | '\n' | '\r' | ' '..='\u{fffd}' | '\u{10000}'..)
}

fn write_text(xml: &mut String, text: &str) {
    for character in text.chars() {
        match character {
            '&' => xml.push_str("&amp;"),
            '<' => xml.push_str("&lt;"),
            '>' => xml.push_str("&gt;"),
            '"' => xml.push_str("&quot;"),
            // Parsers turn a bare CR into LF, and the MD5 would be wrong.
            '\r' => xml.push_str("&#xD;"),
            _ if is_xml_char(character) => xml.push(character),
            _ => xml.push(char::REPLACEMENT_CHARACTER),
        }
    }
}

fn remove_empty(value: &mut Value) {
    match value {
        Value::Array(elements) => elements.iter_mut().for_each(remove_empty),
        Value::Object(members) => members.retain(|name, member| {
            remove_empty(member);
            match member {
                Value::Null => false,
                // AWS sends `queueUrls` even when it is empty, because its API model requires that
                // list.
                Value::Array(elements) => !elements.is_empty() || name == "queueUrls",
                Value::Object(members) => !members.is_empty(),
                _ => true,
            }
        }),
        _ => {}
    }
}

/// Encodes a result as JSON with the structure of the XML response, for
/// [`SqsProtocol::QueryAsJson`].
fn query_json(action: &str, mut result: Value, request_id: &str) -> String {
    let mut response = json!({"ResponseMetadata": {"RequestId": request_id}});
    if let Some(members) = result.as_object_mut() {
        for (name, aws_name) in [("Messages", "messages"), ("QueueUrls", "queueUrls")] {
            if let Some(list) = members.remove(name) {
                members.insert(aws_name.to_owned(), list);
            }
        }
        if let Some(Value::Object(attributes)) = members.remove("Attributes") {
            let entry = |(name, value): (String, Value)| json!({"Name": name, "Value": value});
            members.insert("Attributes".to_owned(), attributes.into_iter().map(entry).collect());
        }
        response[format!("{action}Result")] = result;
    }
    json!({format!("{action}Response"): response}).to_string()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn xml_repeats_elements_and_leaves_out_what_is_empty() {
        let attribute = json!({"k": {"DataType": "String", "BinaryValue": null}});
        let message = json!({"Body": "<a>&\r\0", "Attributes": {}, "MessageAttributes": attribute});
        let table = [
            (json!(null), ""),
            (json!({"Messages": []}), "<AResult/>"),
            (
                json!({"Messages": [message]}),
                "<AResult><Message><Body>&lt;a&gt;&amp;&#xD;\u{fffd}</Body><MessageAttribute>\
                 <Name>k</Name><Value><DataType>String</DataType></Value></MessageAttribute>\
                 </Message></AResult>",
            ),
            (
                json!({"Failed": [{"SenderFault": true}], "Successful": [{"Id": "1"}]}),
                "<AResult><BatchResultErrorEntry><SenderFault>true</SenderFault>\
                 </BatchResultErrorEntry><AResultEntry><Id>1</Id></AResultEntry></AResult>",
            ),
            (
                json!({"Tags": {"Tags": ""}}),
                "<AResult><Tag><Key>Tags</Key><Value></Value></Tag></AResult>",
            ),
        ];
        for (result, expected) in table {
            assert_eq!(
                SqsProtocol::Query.encode("A", Ok(result), "r").body,
                format!(
                    "<?xml version=\"1.0\"?><AResponse \
                     xmlns=\"http://queue.amazonaws.com/doc/2012-11-05/\">{expected}\
                     <ResponseMetadata><RequestId>r</RequestId></ResponseMetadata></AResponse>"
                )
            );
        }
    }

    #[test]
    fn json_leaves_out_what_is_empty() {
        let result = json!({"Failed": [], "NextToken": null, "Tags": {"a": ""}, "queueUrls": []});
        let body = SqsProtocol::Json.encode("A", Ok(result), "r").body;
        assert_eq!(body, r#"{"Tags":{"a":""},"queueUrls":[]}"#);
    }
}
