//! Converts overrides. On the wire they have the names and the texts of tags.

use tercet_machine::TimestampMs;
use tercet_proto::attributes::{Attribute, Value, overridable_attributes};
use tercet_proto::controls::format_count;
use tercet_proto::queue::v1 as wire;
use tercet_queue_core::{AttributeChanges, Backoff, Control, Override};

use super::controls::{InvalidControl, wire_rate};
use super::queue::changes;

/// Adds the change of one override, whose duration begins at `now`. An empty value removes the
/// override.
pub(crate) fn add_override_change(
    changes: &mut AttributeChanges,
    change: wire::Override,
    now: TimestampMs,
) -> Result<(), InvalidControl> {
    let wire::Override { tenant, name, value, duration_s, .. } = change;
    let Some(attribute) = overridable_attributes().find(|attribute| attribute.name == name) else {
        let known = overridable_attributes().map(|attribute| attribute.name).collect();
        return Err(InvalidControl::UnknownOverride { name, known });
    };

    let until = match duration_s {
        0 => None,
        seconds => Some(now.plus(u64::from(seconds) * 1_000)),
    };
    let (list, text) = match value.as_str() {
        "" => (&mut changes.removed_overrides, attribute.default),
        text => (&mut changes.overrides, text),
    };
    let control = parse_control(attribute, text)?;
    list.push(Override { tenant, control, until, since: now });
    Ok(())
}

/// Parses `text` as if it set the attribute itself, and takes the one change that results.
fn parse_control(attribute: &Attribute, text: &str) -> Result<Control, InvalidControl> {
    let mut attributes = wire::QueueAttributes::default();
    attribute
        .set(&mut attributes, text)
        .map_err(|cause| InvalidControl::OverrideMalformed(cause.into()))?;
    let set = changes(&attributes).map_err(InvalidControl::OverrideRefused)?;

    let controls = [
        set.is_paused.map(Control::Paused),
        set.max_in_flight.map(Control::MaxInFlight),
        set.max_rate.map(Control::MaxRate),
        set.tenant_max_in_flight.map(Control::TenantMaxInFlight),
        set.tenant_max_rate.map(Control::TenantMaxRate),
        set.backoff.map(Control::Backoff),
        set.retention_s.map(Control::Retention),
    ];
    let control = controls.into_iter().flatten().next();
    control.ok_or(InvalidControl::NotOverridable(attribute.name))
}

pub(crate) fn wire_override(Override { tenant, control, until, .. }: &Override) -> wire::Override {
    let (name, value) = match *control {
        Control::Paused(is_paused) => ("paused", is_paused.to_string()),
        Control::MaxInFlight(count) => ("max-in-flight", format_count(count)),
        Control::MaxRate(rate) => ("max-rate", wire_rate(rate).to_string()),
        Control::TenantMaxInFlight(count) => ("tenant-max-in-flight", format_count(count)),
        Control::TenantMaxRate(rate) => ("tenant-max-rate", wire_rate(rate).to_string()),
        Control::Retention(seconds) => ("retention", Value::Seconds(seconds).to_string()),
        Control::Backoff(Backoff { min_ms, max_ms }) => {
            ("backoff", wire::Backoff { min_ms, max_ms }.to_string())
        }
    };

    wire::Override {
        tenant: tenant.clone(),
        name: name.to_owned(),
        value,
        duration_s: 0,
        until_ms: until.map_or(0, |time| time.0),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn each_override_reads_back() {
        for attribute in overridable_attributes() {
            let name = attribute.name.to_owned();
            let defaults = tercet_proto::attributes::defaults(false);
            let value = attribute.get(&defaults).expect("it has a default").to_string();
            let given = wire::Override { name, value, duration_s: 2, ..Default::default() };
            let mut changes = AttributeChanges::default();
            add_override_change(&mut changes, given.clone(), TimestampMs(1)).expect("it is valid");
            let read = wire::Override { duration_s: 0, until_ms: 2_001, ..given };
            assert_eq!(wire_override(&changes.overrides[0]), read);
        }
    }
}
