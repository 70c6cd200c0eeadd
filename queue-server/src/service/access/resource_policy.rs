//! The parts of AWS's policies of queues and topics that Tercet enforces, in every protocol: the
//! statement that denies calls without TLS, and a dead-letter queue's `RedriveAllowPolicy`.

use serde_json::Value;
use tercet_queue_core::NameKind;
use tercet_queue_directory::Permission::{self, Manage, Operate, Read, Receive, Send, Subscribe};

/// The key of a queue's `RedriveAllowPolicy` in its metadata.
pub(in crate::service) const REDRIVE_ALLOW_POLICY: &str = "sqs:RedriveAllowPolicy";

/// What is wrong with a policy for which [`is_malformed_policy`] is true.
pub(crate) const POLICY_FORM: &str =
    r#"a policy must be a JSON object like {"Statement": [{"Effect": "Allow" or "Deny", ...}]}"#;

/// What is wrong with a policy for which [`is_malformed_allow_policy`] is true.
pub(crate) const ALLOW_POLICY_FORM: &str = "redrivePermission must be allowAll, denyAll or byQueue, \
                                            and only byQueue has sourceQueueArns, 1 to 10 of them";
const MAX_ALLOWED_SOURCES: usize = 10;

/// The actions that each permission stands for. An action that matches none of them counts as
/// managing.
const ACTIONS: [(Permission, &[&str]); 6] = [
    (Send, &["sendmessage", "sendmessagebatch", "publish", "publishbatch"]),
    (Receive, &["receivemessage", "deletemessage", "changemessagevisibility", "receive"]),
    (
        Read,
        &["getqueueattributes", "getqueueurl", "gettopicattributes", "listsubscriptionsbytopic"],
    ),
    (Subscribe, &["subscribe", "unsubscribe"]),
    (Operate, &["startmessagemovetask"]),
    (
        Manage,
        &["setqueueattributes", "settopicattributes", "purgequeue", "deletequeue", "deletetopic"],
    ),
];

/// The key of the policy in the metadata of a queue or topic.
pub(in crate::service) const fn policy_key(kind: NameKind) -> &'static str {
    match kind {
        NameKind::Queue => "sqs:Policy",
        NameKind::Topic => "sns:Policy",
    }
}

/// What the `Deny` statements of a policy say.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub(crate) struct Denials {
    /// The permissions that only calls with TLS may use, as a bit set.
    pub(crate) without_tls: u8,
    /// Whether there is a further `Deny`, which is not enforced.
    pub(crate) has_others: bool,
}

impl Denials {
    /// An empty or malformed policy denies nothing.
    pub(crate) fn of(policy: &str) -> Self {
        let policy: Value = serde_json::from_str(policy).unwrap_or_default();

        let mut denials = Self::default();
        for statement in one_or_many(&policy["Statement"]).iter().filter(|it| is_denial(it)) {
            let actions = one_or_many(&statement["Action"]).iter().filter_map(Value::as_str);
            let permissions = actions.map(permissions_of).fold(0, |all, one| all | one);
            if demands_tls(statement) && permissions != 0 {
                denials.without_tls |= permissions;
            } else {
                denials.has_others = true;
            }
        }
        denials
    }
}

/// Whether a text lacks the form of a policy, as a bare statement does. An empty text stands for no
/// policy, and is not malformed.
pub(crate) fn is_malformed_policy(policy: &str) -> bool {
    let Ok(Value::Object(members)) = serde_json::from_str(policy) else {
        return !policy.is_empty();
    };

    members.iter().any(|(key, value)| match key.as_str() {
        "Version" | "Id" => false,
        "Statement" => !one_or_many(value).iter().all(has_effect),
        _ => true,
    })
}

fn has_effect(statement: &Value) -> bool {
    let effect = statement["Effect"].as_str().unwrap_or_default();
    effect.eq_ignore_ascii_case("Allow") || is_denial(statement)
}

fn is_denial(statement: &Value) -> bool {
    statement["Effect"].as_str().is_some_and(|effect| effect.eq_ignore_ascii_case("Deny"))
}

/// A policy may have a single value in place of a list.
fn one_or_many(value: &Value) -> &[Value] {
    value.as_array().map_or(std::slice::from_ref(value), Vec::as_slice)
}

/// The only member of an object, if it has this name in any case.
fn only_member<'a>(object: &'a Value, name: &str) -> Option<&'a Value> {
    let members = object.as_object()?;
    let (key, value) = members.iter().next()?;
    if members.len() == 1 && key.eq_ignore_ascii_case(name) { Some(value) } else { None }
}

/// Whether a statement is for everybody, with the one condition that `aws:SecureTransport` is
/// false.
fn demands_tls(statement: &Value) -> bool {
    let principal = &statement["Principal"];
    let principals = only_member(principal, "AWS").or_else(|| only_member(principal, "*"));
    let is_for_all = one_or_many(principals.unwrap_or(principal)).iter().any(|it| it == "*");

    let condition = &statement["Condition"];
    let test = only_member(condition, "Bool").or_else(|| only_member(condition, "BoolIfExists"));
    let value = test.and_then(|test| only_member(test, "aws:SecureTransport")).map(one_or_many);
    let is_without_tls = matches!(value, Some([value]) if *value == false || value == "false");

    is_for_all && is_without_tls
}

/// The permissions for an action such as `sqs:SendMessage`, `SNS:*Message` or `*`, as a bit set.
fn permissions_of(action: &str) -> u8 {
    let action = action.rsplit(':').next().unwrap_or_default().to_ascii_lowercase();

    let mut permissions = 0;
    for (permission, names) in ACTIONS {
        if names.iter().any(|name| matches_action(&action, name)) {
            permissions |= permission as u8;
        }
    }
    if permissions == 0 { Manage as u8 } else { permissions }
}

/// Everything from the first to the last wildcard of `pattern` counts as one wildcard. That can
/// only deny more.
fn matches_action(pattern: &str, action: &str) -> bool {
    match (pattern.find(['*', '?']), pattern.rfind(['*', '?'])) {
        (Some(first), Some(last)) => {
            action.starts_with(&pattern[..first]) && action.ends_with(&pattern[last + 1..])
        }
        _ => pattern == action,
    }
}

/// Whether a text lacks the form of a `RedriveAllowPolicy`. An empty text stands for no policy, and
/// is not malformed.
pub(crate) fn is_malformed_allow_policy(policy: &str) -> bool {
    let Ok(policy) = serde_json::from_str::<Value>(policy) else { return !policy.is_empty() };
    let arns = match &policy["sourceQueueArns"] {
        Value::Null => &[][..],
        Value::Array(arns) => arns,
        _ => return true,
    };

    match (policy["redrivePermission"].as_str(), arns.len()) {
        (Some("allowAll" | "denyAll"), 0) => false,
        (Some("byQueue"), 1..=MAX_ALLOWED_SOURCES) => !arns.iter().all(Value::is_string),
        _ => true,
    }
}

/// Whether a `RedriveAllowPolicy` lets the queue `source` use its queue for dead letters. `None`
/// stands for a subscription. A list of queues cannot name one, so only `denyAll` refuses it. A
/// malformed policy allows nobody.
pub(crate) fn allows_dead_letters(policy: &str, source: Option<&str>) -> bool {
    if is_malformed_allow_policy(policy) {
        return false;
    }

    let policy: Value = serde_json::from_str(policy).unwrap_or_default();
    let mut arns = one_or_many(&policy["sourceQueueArns"]).iter().filter_map(Value::as_str);

    match policy["redrivePermission"].as_str() {
        Some("denyAll") => false,
        Some("byQueue") => source.is_none() || arns.any(|arn| arn.rsplit(':').next() == source),
        _ => true,
    }
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::*;

    #[test]
    fn only_the_statement_that_demands_tls_of_everybody_is_enforced() {
        let tls = json!({"Bool": {"aws:SecureTransport": "false"}});
        let narrower = json!({"Bool": {"aws:SecureTransport": "false"}, "IpAddress": {}});
        for (principal, action, condition, without_tls) in [
            (json!("*"), json!("sqs:*"), &tls, 63),
            (json!({"AWS": ["*"]}), json!(["SNS:Publish"]), &tls, Send as u8),
            (json!("*"), json!("*"), &json!({"Bool": {"aws:securetransport": [false]}}), 63),
            (json!("*"), json!("sqs:*"), &json!({"Bool": {"aws:SecureTransport": "true"}}), 0),
            (json!("*"), json!("sqs:*Message"), &tls, Send as u8 | Receive as u8),
            (json!("*"), json!("sqs:Send?essage"), &tls, Send as u8),
            (json!("*"), json!("sqs:*"), &narrower, 0),
            (json!("*"), json!("sqs:*"), &Value::Null, 0),
            (json!("*"), Value::Null, &tls, 0),
            (json!({"AWS": "123456789012"}), json!("sqs:*"), &tls, 0),
        ] {
            let statement = json!({"Effect": "Deny", "Principal": principal, "Action": action, "Condition": condition});
            let policy = json!({"Statement": [{"Effect": "Allow"}, statement]}).to_string();
            assert_eq!(
                Denials::of(&policy),
                Denials { without_tls, has_others: without_tls == 0 },
                "{policy}"
            );
        }
        assert_eq!(Denials::of(""), Denials::default());
    }

    #[test]
    fn a_malformed_allow_policy_allows_nobody() {
        for (policy, is_allowed) in [
            ("", true),
            (r#"{"redrivePermission": "allowAll"}"#, true),
            (r#"{"redrivePermission": "denyall"}"#, false),
            (r#"{"redrivePermission": "byQueue"}"#, false),
            ("denyAll", false),
        ] {
            assert_eq!(allows_dead_letters(policy, Some("orders")), is_allowed, "{policy}");
            assert_eq!(allows_dead_letters(policy, None), is_allowed, "{policy}");
        }
    }
}
