//! Encodes the result of an action, or its error, for the protocol of the request.
//!
//! Results serialize with the names of the JSON protocol, and leave out absent members and empty
//! collections, as AWS does. For the query protocol they first become a JSON tree.

use std::fmt::Write as _;
use std::io;

use axum::http::StatusCode;
use serde::Serialize;
use serde_json::{Map, Value, json};

use super::errors::{SqsError, SqsErrorKind};

const JSON: &str = "application/x-amz-json-1.0";
const XML: &str = "text/xml";
/// Large enough for the result of most calls.
const INITIAL_JSON_BYTES: usize = 2_048;

/// The format of a response.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum SqsProtocol {
    Json,
    Query,
    /// The query protocol with `Accept: application/json`.
    QueryAsJson,
    /// SNS's dialect of the query protocol.
    Sns,
    /// The same dialect, for STS.
    Sts,
}

/// A response, apart from its request id.
pub(super) struct EncodedResponse {
    pub(super) status: StatusCode,
    pub(super) content_type: &'static str,
    /// The header `x-amzn-query-error`, from which SDKs take the code of a JSON error.
    pub(super) query_error: Option<String>,
    pub(super) body: Vec<u8>,
}

/// A buffer that reserves spare capacity after a large write. A plain vector would fit a large
/// message body exactly, and then copy it again to add the closing quote.
struct JsonBuffer<'a>(&'a mut Vec<u8>);

impl io::Write for JsonBuffer<'_> {
    fn write(&mut self, bytes: &[u8]) -> io::Result<usize> {
        if bytes.len() > INITIAL_JSON_BYTES {
            self.0.reserve(bytes.len() + INITIAL_JSON_BYTES);
        }
        self.0.write(bytes)
    }

    fn flush(&mut self) -> io::Result<()> {
        Ok(())
    }
}

impl SqsProtocol {
    /// The dialect of the query protocol for a service, given by its name or by its version.
    pub(super) fn for_service(self, service: &str) -> Self {
        match service {
            "sns" | "2010-03-31" => Self::Sns,
            "sts" | "2011-06-15" => Self::Sts,
            _ => self,
        }
    }

    /// Encodes the result of an action. An action that returns nothing has the result `()`.
    pub(super) fn encode(
        self,
        action: &str,
        result: &impl Serialize,
        request_id: &str,
    ) -> EncodedResponse {
        const SERIALIZES: &str = "all keys of a result are strings";

        if self != Self::Json {
            let tree = serde_json::to_value(result).expect(SERIALIZES);
            return self.encode_query(action, tree, request_id);
        }

        let mut body = Vec::with_capacity(INITIAL_JSON_BYTES);
        serde_json::to_writer(JsonBuffer(&mut body), result).expect(SERIALIZES);
        // `()` serializes as `null`, but clients expect an object.
        if body == b"null" {
            b"{}"[..].clone_into(&mut body);
        }
        EncodedResponse { status: StatusCode::OK, content_type: JSON, query_error: None, body }
    }

    fn encode_query(self, action: &str, result: Value, request_id: &str) -> EncodedResponse {
        let (content_type, body) = match self {
            Self::QueryAsJson => ("application/json", query_json(action, result, request_id)),
            _ => {
                let mut xml = self.xml_root(&format!("{action}Response"));
                if !result.is_null() {
                    self.write_element(&mut xml, action, &format!("{action}Result"), &result);
                }
                let metadata = json!({"RequestId": request_id});
                self.write_element(&mut xml, action, "ResponseMetadata", &metadata);
                (XML, xml + "</" + action + "Response>")
            }
        };

        EncodedResponse {
            status: StatusCode::OK,
            content_type,
            query_error: None,
            body: body.into(),
        }
    }

    pub(super) fn encode_error(self, error: SqsError, request_id: &str) -> EncodedResponse {
        let SqsError { kind, mut message, .. } = error;
        let code = if self == Self::Sns { kind.sns_code() } else { kind.query_code() };
        let fault = if kind.is_sender_fault() { "Sender" } else { "Receiver" };
        if self != Self::Json && kind == SqsErrorKind::QueueDoesNotExist {
            message = "The specified queue does not exist for this wsdl version.".to_owned();
        }

        let (content_type, body) = match self {
            Self::Json => {
                // No tree is built, because an overloaded node answers most calls with an error.
                let message = serde_json::to_string(&message).expect("a string serializes");
                let head = r#"{"__type":"com.amazonaws.sqs#"#;
                (JSON, [head, kind.json_type(), r#"","message":"#, &message, "}"].concat())
            }
            _ if kind == SqsErrorKind::MissingAction => {
                (XML, "<UnknownOperationException/>".to_owned())
            }
            Self::QueryAsJson => {
                let error = json!({"Type": fault, "Code": code, "Message": message});
                ("application/json", json!({"Error": error, "RequestId": request_id}).to_string())
            }
            Self::Query | Self::Sns | Self::Sts => {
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

        let query_error = if self == Self::Json { Some(format!("{code};{fault}")) } else { None };
        // SNS throttles with the status 400, and SQS with 403.
        let is_throttled = self == Self::Sns && kind == SqsErrorKind::RequestThrottled;
        let status = if is_throttled { StatusCode::BAD_REQUEST } else { kind.status() };
        EncodedResponse { status, content_type, query_error, body: body.into() }
    }

    fn xml_root(self, name: &str) -> String {
        let namespace = match self {
            Self::Sns => "http://sns.amazonaws.com/doc/2010-03-31/",
            Self::Sts => "https://sts.amazonaws.com/doc/2011-06-15/",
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
            Value::Number(_) | Value::Bool(_) => xml.push_str(&value.to_string()),
            Value::Null => {}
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

/// The first character that XML does not allow.
pub(super) fn find_invalid_char(text: &str) -> Option<char> {
    // Fast path for valid text. Without an early exit, the compiler vectorizes this loop.
    let has_suspect = text.bytes().fold(false, |found, byte| found | may_begin_invalid_char(byte));
    if !has_suspect {
        return None;
    }

    text.chars().find(|character| !is_xml_char(*character))
}

/// An invalid character is a control byte, or U+FFFE or U+FFFF, which begin with 0xEF.
const fn may_begin_invalid_char(byte: u8) -> bool {
    (byte < b' ' && !matches!(byte, b'\t' | b'\n' | b'\r')) | (byte == 0xef)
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
            let entries =
                attributes.into_iter().map(|(name, value)| json!({"Name": name, "Value": value}));
            members.insert("Attributes".to_owned(), entries.collect());
        }
        response[format!("{action}Result")] = result;
    }

    json!({format!("{action}Response"): response}).to_string()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn xml_repeats_the_elements_of_lists_and_maps() {
        let attribute = json!({"k": {"DataType": "String", "BinaryValue": null}});
        let message = json!({"Body": "<a>&\r\0", "Attributes": {}, "MessageAttributes": attribute});
        let table = [
            (json!(null), ""),
            (json!({}), "<AResult/>"),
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
                String::from_utf8_lossy(&SqsProtocol::Query.encode("A", &result, "r").body),
                format!(
                    "<?xml version=\"1.0\"?><AResponse \
                     xmlns=\"http://queue.amazonaws.com/doc/2012-11-05/\">{expected}\
                     <ResponseMetadata><RequestId>r</RequestId></ResponseMetadata></AResponse>"
                )
            );
        }
    }

    #[test]
    fn the_fast_check_finds_every_character_that_xml_forbids() {
        for character in '\0'..='\u{10100}' {
            let expected = Some(character).filter(|character| !is_xml_char(*character));
            assert_eq!(find_invalid_char(&format!("a{character}")), expected);
        }
    }

    /// `tests/applications/test_retries.py` answers the SDKs with the responses in that file.
    #[test]
    fn the_sdks_are_tested_with_the_real_temporary_errors() {
        use SqsErrorKind::{InternalFailure, RequestThrottled, RequestTimeout, ServiceUnavailable};

        let mut responses = Vec::new();
        for (service, protocol) in [("sqs", SqsProtocol::Json), ("sns", SqsProtocol::Sns)] {
            for kind in [RequestThrottled, RequestTimeout, InternalFailure, ServiceUnavailable] {
                let response = protocol.encode_error(kind.because("retry"), "id");
                responses.push(json!({
                    "service": service,
                    "status": response.status.as_u16(),
                    "content_type": response.content_type,
                    "query_error": response.query_error,
                    "body": String::from_utf8_lossy(&response.body),
                }));
            }
        }

        let file = "../tests/applications/temporary-errors.json";
        let recorded: Value =
            serde_json::from_slice(&std::fs::read(file).expect("the file")).expect("JSON");
        let responses = Value::from(responses);
        assert!(recorded == responses, "write this into {file}:\n{responses:#}");
    }
}
