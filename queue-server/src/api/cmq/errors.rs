//! CMQ's errors. Each has a code, a more specific number that CMQ calls the module code, and a
//! text.
//!
//! Applications compare `code` and `message` literally, so each text is written once, as Tencent
//! prints it, misspellings included. Source: CMQ documentation 406/5903; it has no module code
//! for 4460.
//!
//! Invariant: code 6000 means that the outcome is unknown. With any other code nothing was applied.

use std::borrow::Cow;

use super::limits::MAX_PARAM_NAME_BYTES;

pub(crate) type CmqResult<T> = Result<T, CmqError>;

/// An entry in CMQ's table of errors; see [`codes`].
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) struct CmqCode {
    pub(crate) code: u32,
    pub(crate) module: u32,
    text: &'static str,
}

/// An error that is returned to a client.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) struct CmqError {
    pub(crate) code: u32,
    pub(crate) module: u32,
    pub(crate) text: Cow<'static, str>,
}

impl CmqCode {
    /// The error, with `%s` replaced by `what`. A long value is truncated, because it comes from
    /// the client and stays in memory until the response is sent.
    pub(crate) fn about(self, what: &str) -> CmqError {
        let what = what.get(..what.floor_char_boundary(MAX_PARAM_NAME_BYTES)).unwrap_or_default();
        CmqError { text: Cow::Owned(self.text.replacen("%s", what, 1)), ..CmqError::from(self) }
    }

    /// The error, with the cause appended to its text.
    pub(crate) fn because(self, cause: &str) -> CmqError {
        CmqError { text: Cow::Owned(format!("{}: {cause}", self.text)), ..CmqError::from(self) }
    }
}

impl From<CmqCode> for CmqError {
    fn from(entry: CmqCode) -> Self {
        Self { code: entry.code, module: entry.module, text: Cow::Borrowed(entry.text) }
    }
}

impl CmqError {
    /// The text as clients get it: `(module)text`.
    pub(crate) fn message(&self) -> String {
        format!("({}){}", self.module, self.text)
    }
}

/// The errors that this server returns, in the order of Tencent's documentation.
pub(crate) mod codes {
    use super::CmqCode;

    const fn row(code: u32, module: u32, text: &'static str) -> CmqCode {
        CmqCode { code, module, text }
    }

    pub(crate) const QUEUE_NAME: CmqCode = row(4000, 10020, "queue name format error");
    pub(crate) const REQUEST: CmqCode = row(4000, 10110, "request parameters error");
    pub(crate) const BODY_EMPTY: CmqCode = row(4000, 10120, "message body can't be empty");
    pub(crate) const NO_ACTION: CmqCode = row(4000, 10280, "action is not existed");
    pub(crate) const KEY_FORMAT: CmqCode = row(4000, 10310, "error: parameter %s key format error");
    pub(crate) const NOT_REPEATABLE: CmqCode =
        row(4000, 10330, "parameter %s is NOT a repeatable parameter");
    pub(crate) const OUT_OF_RANGE: CmqCode =
        row(4000, 10350, "parameter %s value or length is out of range");
    pub(crate) const WRONG_TYPE: CmqCode = row(4000, 10360, "parameter %s error type");
    pub(crate) const BATCH_SIZE: CmqCode =
        row(4000, 10370, "%s parameter batch size is out of range");
    pub(crate) const NOT_CONSECUTIVE: CmqCode = row(4000, 10380, "%s parameter is not consequent");
    pub(crate) const MISSING_PARAMETER: CmqCode =
        row(4000, 10390, "lacked of required parameter %s");
    pub(crate) const METHOD: CmqCode =
        row(4000, 10410, "unexpected http %s only GET or POST is supported");
    pub(crate) const UNREADABLE: CmqCode =
        row(4000, 10420, "cannot parse %s, or request size is more than 1MB");
    pub(crate) const ACTION: CmqCode = row(4000, 10430, "action name %s is not existed");
    pub(crate) const SECRET_ID: CmqCode = row(4000, 10450, "secret id dosen't begin with AKID");
    pub(crate) const PERMISSION_DENIED: CmqCode = row(4000, 10461, "no cam authentication");
    pub(crate) const HANDLE: CmqCode = row(4000, 10470, "receiptHandle error");
    pub(crate) const FILTER_TAGS: CmqCode = row(4000, 10490, "number of filterTag exceed limit");
    pub(crate) const ENDPOINT: CmqCode = row(4000, 10500, "endpoint format error");
    pub(crate) const PROTOCOL: CmqCode = row(4000, 10510, "undefined protocol");
    pub(crate) const STRATEGY: CmqCode = row(4000, 10520, "undefined notify retry stragety");
    pub(crate) const CONTENT_FORMAT: CmqCode = row(4000, 10530, "undefined notify content format");
    pub(crate) const HAS_SUBSCRIPTIONS: CmqCode = row(
        4000,
        10540,
        "there exists subscriptions under this topic, please unsubscribe all of them before DeleteTopic",
    );
    pub(crate) const SUBSCRIPTION_NAME: CmqCode =
        row(4000, 10580, "subscription name format error");
    pub(crate) const TOPIC_NAME: CmqCode = row(4000, 10620, "topic name format error");
    pub(crate) const BINDING_KEYS: CmqCode = row(4000, 10680, "too many bindingKey");
    pub(crate) const TOO_MANY_DOTS: CmqCode = row(4000, 10691, "too many delimeters");
    pub(crate) const DELAY: CmqCode = row(4000, 10692, "delay seconds is out of range");
    pub(crate) const MESSAGE_TAGS: CmqCode = row(4000, 10720, "too many msgTag");
    pub(crate) const SIGNATURE: CmqCode = row(4100, 10030, "authentication failed");
    pub(crate) const NOT_LOGGED_IN: CmqCode = row(4100, 10031, "connection is not authenticated");
    pub(crate) const NO_SECRET_ID: CmqCode = row(4100, 10270, "secret id is not existed");
    pub(crate) const MESSAGE_SIZE: CmqCode = row(4400, 10230, "exceed maximum message size");
    pub(crate) const QUEUE_FULL: CmqCode =
        row(4410, 10240, "reach maximum retention number of message");
    pub(crate) const THROTTLED: CmqCode = row(4420, 10250, "qps throttling");
    pub(crate) const STALE_HANDLE: CmqCode = row(4430, 10260, "receipt handle is invalid");
    pub(crate) const QUEUE_MISSING: CmqCode = row(4440, 10100, "queue is not existed, or deleted");
    pub(crate) const TOPIC_MISSING: CmqCode = row(4440, 10600, "topic is not existed, or deleted");
    pub(crate) const TOO_MANY_QUEUES: CmqCode =
        row(4450, 10220, "number of queues has reached the limit");
    pub(crate) const TOO_MANY_TOPICS: CmqCode =
        row(4450, 10610, "number of topics has reached the limit");
    pub(crate) const QUEUE_EXISTS: CmqCode =
        row(4460, 4460, "queue is already existed, case insensitive");
    pub(crate) const TOPIC_EXISTS: CmqCode =
        row(4460, 4460, "topic is already existed, case insensitive");
    pub(crate) const BATCH_BYTES: CmqCode = row(4470, 10300, "total message size exceed 1MB");
    pub(crate) const SUBSCRIPTION_EXISTS: CmqCode =
        row(4490, 10470, "subscribtion is already existed");
    pub(crate) const MESSAGE_ID: CmqCode = row(4490, 10770, "message id is invalid");
    pub(crate) const NOT_ALLOWED: CmqCode = row(4490, 10780, "message operation is not allowed");
    pub(crate) const NOT_TRANSACTIONAL: CmqCode =
        row(4490, 10790, "transaction message is not supported");
    pub(crate) const TOO_MANY_SUBSCRIPTIONS: CmqCode =
        row(4500, 10480, "number of subscription has reached the limit");
    pub(crate) const BLANK_URL: CmqCode =
        row(4510, 10570, "url connot contain any blank characters");
    pub(crate) const UNKNOWN: CmqCode = row(6000, 10050, "server internal error");
    pub(crate) const SOME_NOT_DELETED: CmqCode =
        row(6010, 10150, "delete message partially failed");
    pub(crate) const NONE_DELETED: CmqCode = row(6020, 10290, "batch delete message failed");
    pub(crate) const NO_SUBSCRIPTION: CmqCode = row(
        6030,
        10650,
        "topic has no subscription, please create a subscription before publishing message",
    );
    pub(crate) const NOTHING_MATCHES: CmqCode =
        row(6030, 10730, "no bindingKey or filterTag matches the routingKey or msgTag");
    pub(crate) const NOT_CONFIRMED: CmqCode = row(6040, 10750, "transaction confirmation failed");
    pub(crate) const SOME_NOT_CONFIRMED: CmqCode =
        row(6040, 10760, "transaction confirmation partially failed");
    pub(crate) const NOT_REWINDABLE: CmqCode = row(6050, 10670, "your queue cannot be rewinded");
    pub(crate) const TOO_MANY_UNACKED: CmqCode =
        row(6070, 10690, "too many unacked(inactive) messages or delayed messages");
    pub(crate) const NO_MESSAGE: CmqCode = row(7000, 10200, "no message");
}

#[cfg(test)]
mod tests {
    use super::{CmqError, codes};

    #[test]
    fn a_message_is_the_module_code_in_brackets_and_the_text() {
        let truncated = format!("(10430)action name {} is not existed", "é".repeat(64));
        let table = [
            (CmqError::from(codes::NO_MESSAGE), 7000, "(10200)no message"),
            (CmqError::from(codes::QUEUE_MISSING), 4440, "(10100)queue is not existed, or deleted"),
            (
                codes::MISSING_PARAMETER.about("queueName"),
                4000,
                "(10390)lacked of required parameter queueName",
            ),
            (
                codes::UNKNOWN.because("no answer in time"),
                6000,
                "(10050)server internal error: no answer in time",
            ),
            (
                CmqError::from(codes::QUEUE_EXISTS),
                4460,
                "(4460)queue is already existed, case insensitive",
            ),
            (codes::ACTION.about(&"é".repeat(1_000)), 4000, truncated.as_str()),
        ];
        for (error, code, message) in table {
            assert_eq!((error.code, error.message().as_str()), (code, message));
        }
    }
}
