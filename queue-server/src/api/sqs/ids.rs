//! Identifiers in AWS's forms: ARNs, receipt handles and page tokens. None needs
//! state, so each is valid at every node.

use base64::Engine as _;
use base64::prelude::BASE64_STANDARD;
use serde_json::{Value, json};
use tercet_proto::sqs::{ReceiptHandle, ReceiptHandleError};
use tercet_queue_core::is_queue_name;

use super::errors::{SqsError, SqsErrorKind, SqsResult, echo};

/// The resource in an ARN of `service`, with any partition, region and account.
pub(super) fn arn_resource<'a>(service: &str, arn: &'a str) -> Option<&'a str> {
    match arn.splitn(6, ':').collect::<Vec<_>>()[..] {
        ["arn", _, arn_service, _, _, resource] if arn_service == service => Some(resource),
        _ => None,
    }
}

pub(super) fn queue_in_arn(arn: &str) -> Option<&str> {
    arn_resource("sqs", arn).filter(|name| is_queue_name(name))
}

/// The `NextToken` with which a list continues after the name `last`.
pub(super) fn page_token(last: &str) -> String {
    BASE64_STANDARD.encode(json!({"last": last}).to_string())
}

/// Decodes a `NextToken` into the name after which the page begins. Without a token, the name is
/// empty.
pub(super) fn page_start(token: Option<&str>) -> SqsResult<String> {
    let Some(token) = token else { return Ok(String::new()) };

    let decoded = decode_json(token).unwrap_or_default();
    match decoded["last"].as_str() {
        Some(last) => Ok(last.to_owned()),
        None => Err(SqsError::invalid("Invalid NextToken value.")),
    }
}

/// Decodes JSON in Base64.
pub(super) fn decode_json(text: &str) -> Option<Value> {
    const MAX_BYTES: usize = 1_024;

    let bytes = BASE64_STANDARD.decode(text).ok()?;
    if bytes.len() > MAX_BYTES {
        return None;
    }
    serde_json::from_slice(&bytes).ok()
}

/// Fails with `ReceiptHandleIsInvalid` if the handle is malformed, or belongs to another queue.
pub(super) fn parse_receipt_handle(text: &str, queue: &str) -> SqsResult<ReceiptHandle> {
    ReceiptHandle::decode(text, queue).map_err(|error| {
        SqsErrorKind::ReceiptHandleIsInvalid.because(match error {
            ReceiptHandleError::OtherQueue => {
                format!("The receipt handle \"{text}\" is not valid for this queue.")
            }
            ReceiptHandleError::Invalid => format!(
                "The input receipt handle \"{}\" is not a valid receipt handle.",
                echo(text)
            ),
        })
    })
}
