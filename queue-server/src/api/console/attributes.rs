//! The attributes of a queue, as the page shows and edits them. Both directions have the same
//! fields. Those with a single value are derived from [`ATTRIBUTES`].

use std::collections::BTreeMap;

use serde::Deserialize;
use serde_json::{Value, json};
use tercet_proto::attributes::{self, ATTRIBUTES, Attribute, Field};
use tercet_proto::queue::v1::{
    DeadLetterCount, DeadLetterPolicy, QueueAttributes, TransactionPolicy,
};

use super::error::ConsoleError;

/// What a dead-letter policy counts, as the page calls it.
const UNITS: [(&str, DeadLetterCount); 3] = [
    ("receives", DeadLetterCount::Received),
    ("failures", DeadLetterCount::Failed),
    ("seconds", DeadLetterCount::Age),
];

/// An empty `queue` removes the policy.
#[derive(Default, Deserialize)]
#[serde(default)]
struct DeadLetterForm {
    queue: String,
    unit: String,
    max_times: u32,
}

/// A `first_check_s` of 0 removes the policy.
#[derive(Default, Deserialize)]
#[serde(default)]
struct TransactionForm {
    first_check_s: u32,
    max_checks: u32,
}

/// Attributes that are absent stay as they are.
#[derive(Default, Deserialize)]
#[serde(default)]
pub(super) struct AttributesForm {
    dead_letter: Option<DeadLetterForm>,
    transaction: Option<TransactionForm>,
    tenants: BTreeMap<String, String>,
    /// By [`Attribute::json_name`].
    #[serde(flatten)]
    single_values: BTreeMap<String, Value>,
}

impl DeadLetterForm {
    fn into_policy(self) -> DeadLetterPolicy {
        let count = match UNITS.iter().find(|(name, _)| *name == self.unit) {
            Some((_, count)) => *count,
            None => DeadLetterCount::Unspecified,
        };
        DeadLetterPolicy { queue: self.queue, count: count.into(), max_times: self.max_times }
    }
}

impl AttributesForm {
    /// Fails if the form names an unknown attribute, or has a value that cannot be parsed.
    pub(super) fn parse(self) -> Result<QueueAttributes, ConsoleError> {
        let dead_letter = self.dead_letter.map(DeadLetterForm::into_policy);
        let transaction = self.transaction.map(|TransactionForm { first_check_s, max_checks }| {
            TransactionPolicy { first_check_s, max_checks }
        });
        let mut queue = QueueAttributes { dead_letter, transaction, ..QueueAttributes::default() };

        for (name, limits) in self.tenants {
            queue.tenants.insert(name, limits.parse()?);
        }

        for (name, value) in self.single_values {
            let Some(attribute) = ATTRIBUTES.iter().find(|attribute| attribute.json_name == name)
            else {
                return Err(ConsoleError::invalid(&format!("a queue has no attribute {name:?}")));
            };
            let text = match (value, &attribute.field) {
                (Value::Null, _) => continue,
                (Value::String(text), _) => text,
                (seconds, Field::Seconds(_)) => format!("{seconds}s"),
                (other, _) => other.to_string(),
            };
            attribute.set(&mut queue, &text)?;
        }
        Ok(queue)
    }
}

/// What the page needs to show and edit the attributes with a single value.
pub(super) fn form_fields() -> Value {
    ATTRIBUTES.iter().map(form_field).collect()
}

fn form_field(attribute: &Attribute) -> Value {
    let kind = match attribute.field {
        Field::Messages(_) => "messages",
        Field::Bytes(_) => "bytes",
        Field::Seconds(_) => "seconds",
        Field::Limit(_) => "limit",
        Field::Rate(_) => "rate",
        Field::Backoff(_) => "backoff",
        Field::Switch { .. } => "switch",
    };
    json!({
        "name": attribute.json_name,
        "label": attribute.label,
        "kind": kind,
        "controls_delivery": attribute.is_tag && attribute.can_be_overridden(),
        "override_name": attribute.name,
    })
}

fn value_to_json(value: &attributes::Value) -> Value {
    match *value {
        attributes::Value::Number(number) => number.into(),
        attributes::Value::Seconds(seconds) => seconds.into(),
        attributes::Value::Switch(is_on) => is_on.into(),
        attributes::Value::Limit(_) | attributes::Value::Text(_) => value.to_string().into(),
    }
}

pub(super) fn to_json(attributes: &QueueAttributes) -> Value {
    let dead_letter = attributes.dead_letter.as_ref().filter(|policy| !policy.queue.is_empty());
    let dead_letter = dead_letter.map(|policy| {
        let unit = UNITS.iter().find(|(_, count)| *count == policy.count()).map(|(name, _)| name);
        json!({"queue": policy.queue, "unit": unit, "max_times": policy.max_times})
    });
    let transaction = attributes.transaction.map(
        |policy| json!({"first_check_s": policy.first_check_s, "max_checks": policy.max_checks}),
    );
    let tenants = attributes.tenants.iter().map(|(name, limits)| (name, limits.to_string()));

    let mut shown = json!({
        "dead_letter": dead_letter,
        "transaction": transaction,
        "tenants": tenants.collect::<BTreeMap<_, _>>(),
    });

    for attribute in ATTRIBUTES {
        shown[attribute.json_name] =
            attribute.get(attributes).as_ref().map_or(Value::Null, value_to_json);
    }
    shown
}

#[cfg(test)]
mod tests {
    use super::*;

    fn parse(form: Value) -> Result<QueueAttributes, ConsoleError> {
        serde_json::from_value::<AttributesForm>(form).expect("a form").parse()
    }

    #[test]
    fn what_is_shown_can_be_saved_and_what_is_absent_stays() {
        let form = json!({
            "visibility_timeout_s": 5, "max_in_flight": "3", "max_rate": "600/m", "backoff": "1s..10m",
            "tenant_max_in_flight": "none", "tenant_max_rate": "1/5s", "paused": true,
            "tenants": {"acme": "paused max-in-flight=2"},
            "dead_letter": {"queue": "dead", "unit": "failures", "max_times": 4},
            "transaction": {"first_check_s": 60, "max_checks": 3},
        });
        let attributes = parse(form.clone()).expect("valid attributes");
        let shown = to_json(&attributes);
        for (name, value) in form.as_object().expect("an object") {
            assert_eq!(&shown[name], value, "{name}");
        }
        assert_eq!(parse(shown), Ok(attributes));
        assert_eq!(parse(json!({})), Ok(QueueAttributes::default()));
        assert!(parse(json!({"max_rate": "fast"})).is_err());
        assert!(parse(json!({"visibility": 5})).is_err());
    }
}
