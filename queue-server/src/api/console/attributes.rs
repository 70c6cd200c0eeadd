//! The attributes of a queue, as the page shows and edits them. Both directions have the same
//! fields, and the limits have the text forms of [`tercet_proto::controls`].

use std::collections::BTreeMap;

use serde::Deserialize;
use serde_json::{Value, json};
use tercet_proto::controls::{format_count, parse_count};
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
#[serde(default, deny_unknown_fields)]
pub(super) struct AttributesForm {
    max_messages: Option<u64>,
    poll_wait_s: Option<u32>,
    lease_s: Option<u32>,
    max_message_bytes: Option<u32>,
    retention_s: Option<u32>,
    rewind_s: Option<u32>,
    dedup_window_s: Option<u32>,
    delay_s: Option<u32>,
    trace: Option<bool>,
    group_batches: Option<bool>,
    dedup_per_group: Option<bool>,
    dead_letter: Option<DeadLetterForm>,
    transaction: Option<TransactionForm>,
    max_in_flight: Option<String>,
    max_rate: Option<String>,
    tenant_max_in_flight: Option<String>,
    tenant_max_rate: Option<String>,
    backoff: Option<String>,
    paused: Option<bool>,
    tenants: BTreeMap<String, String>,
}

impl AttributesForm {
    pub(super) fn parse(self) -> Result<QueueAttributes, ConsoleError> {
        self.parse_texts().map_err(|text| ConsoleError::invalid(&text))
    }

    fn parse_texts(self) -> Result<QueueAttributes, String> {
        let dead_letter = self.dead_letter.map(|DeadLetterForm { queue, unit, max_times }| {
            let count = UNITS.iter().find(|(name, _)| *name == unit);
            let count = count.map_or(DeadLetterCount::Unspecified, |(_, count)| *count);
            DeadLetterPolicy { queue, count: count.into(), max_times }
        });
        let transaction = self.transaction.map(|TransactionForm { first_check_s, max_checks }| {
            TransactionPolicy { first_check_s, max_checks }
        });
        let tenants = self.tenants.into_iter().map(|(name, text)| Ok((name, text.parse()?)));
        let count = |text: Option<String>| text.as_deref().map(parse_count).transpose();
        Ok(QueueAttributes {
            max_messages: self.max_messages,
            poll_wait_s: self.poll_wait_s,
            lease_s: self.lease_s,
            max_message_bytes: self.max_message_bytes,
            retention_s: self.retention_s,
            rewind_s: self.rewind_s,
            dedup_window_s: self.dedup_window_s,
            delay_s: self.delay_s,
            trace: self.trace,
            group_batches: self.group_batches,
            dedup_per_group: self.dedup_per_group,
            dead_letter,
            transaction,
            max_in_flight: count(self.max_in_flight)?,
            max_rate: self.max_rate.as_deref().map(str::parse).transpose()?,
            tenant_max_in_flight: count(self.tenant_max_in_flight)?,
            tenant_max_rate: self.tenant_max_rate.as_deref().map(str::parse).transpose()?,
            backoff: self.backoff.as_deref().map(str::parse).transpose()?,
            paused: self.paused,
            tenants: tenants.collect::<Result<_, String>>()?,
            metadata: BTreeMap::new(),
        })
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
    json!({
        "max_messages": attributes.max_messages,
        "poll_wait_s": attributes.poll_wait_s,
        "lease_s": attributes.lease_s,
        "max_message_bytes": attributes.max_message_bytes,
        "retention_s": attributes.retention_s,
        "rewind_s": attributes.rewind_s,
        "dedup_window_s": attributes.dedup_window_s,
        "delay_s": attributes.delay_s,
        "trace": attributes.trace,
        "group_batches": attributes.group_batches,
        "dedup_per_group": attributes.dedup_per_group,
        "dead_letter": dead_letter,
        "transaction": transaction,
        "max_in_flight": format_count(attributes.max_in_flight()),
        "max_rate": attributes.max_rate.unwrap_or_default().to_string(),
        "tenant_max_in_flight": format_count(attributes.tenant_max_in_flight()),
        "tenant_max_rate": attributes.tenant_max_rate.unwrap_or_default().to_string(),
        "backoff": attributes.backoff.unwrap_or_default().to_string(),
        "paused": attributes.paused,
        "tenants": tenants.collect::<BTreeMap<_, _>>(),
    })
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
            "lease_s": 5, "max_in_flight": "3", "max_rate": "600/m", "backoff": "1s..10m",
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
    }
}
