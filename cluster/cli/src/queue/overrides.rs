//! `tercet queue override`, `pause` and `resume`: what an operator does to a queue during an
//! incident. A deployment that declares the queue's attributes again does not undo it.

use serde_json::Value;
use tercet_client::{Client, Override, QueueAttributes, SetQueueAttributesRequest};
use tercet_proto::attributes::{Attribute, overridable_attributes};

use super::attributes::{SingleValueOptions, with_attributes};
use crate::error::Error;
use crate::losses;
use crate::output::{Confirmation, Output, Record, note, out, printable};
use crate::units::{self, UnitError, format_time_ms};

/// Arguments of `tercet queue override`.
#[derive(Debug, clap::Args)]
pub(crate) struct OverrideOptions {
    #[command(flatten)]
    subject: Subject,
    #[command(flatten)]
    values: SingleValueOptions<true>,
    #[command(flatten)]
    duration: DurationOption,
    /// Remove the override of this setting, such as max-rate. Repeatable.
    #[arg(long, value_name = "SETTING")]
    remove: Vec<String>,
    /// Remove all overrides of the queue and its tenants, or with --group those of that tenant.
    #[arg(long, conflicts_with = "remove")]
    clear: bool,
    #[command(flatten)]
    confirmation: Confirmation,
}

/// A queue, or one of its tenants.
#[derive(Debug, clap::Args)]
pub(crate) struct Subject {
    /// Name of the queue.
    queue: String,
    /// Only the messages with this MessageGroupId.
    #[arg(long = "group", value_name = "GROUP", value_parser = clap::builder::NonEmptyStringValueParser::new())]
    tenant: Option<String>,
}

/// How long an override lasts.
#[derive(Clone, Copy, Debug, Default, clap::Args)]
pub(crate) struct DurationOption {
    /// End it after this time, such as 2h [default: when it is removed].
    #[arg(long = "for", value_name = "DURATION", value_parser = parse_duration_s)]
    duration_s: Option<u32>,
}

fn parse_duration_s(text: &str) -> Result<u32, UnitError> {
    match units::seconds(text).map_err(UnitError::duration)? {
        0 => Err(UnitError::OutOfRange("at least 1s")),
        seconds => Ok(seconds),
    }
}

/// Sets and removes overrides, and prints those that the queue has then.
pub(super) async fn change(
    client: &Client,
    output: Output,
    options: OverrideOptions,
) -> Result<(), Error> {
    let Subject { queue, tenant } = options.subject;
    // An empty value removes an override.
    let template = Override {
        tenant: tenant.clone().unwrap_or_default(),
        duration_s: options.duration.duration_s.unwrap_or(0),
        ..Override::default()
    };

    let mut changes = Vec::new();
    for attribute in overridable_attributes() {
        if let Some(value) = attribute.get(options.values.given()) {
            changes.push(Override {
                name: attribute.name.to_owned(),
                value: value.to_string(),
                ..template.clone()
            });
        }
    }
    if changes.is_empty() && options.duration.duration_s.is_some() {
        return Err(Error::InvalidArgument("--for needs a value, such as --max-rate 1/s".into()));
    }

    changes.extend(options.remove.into_iter().map(|name| Override { name, ..template.clone() }));
    if options.clear {
        let mut present = read_overrides(client, &queue).await?;
        present.retain(|it| tenant.as_ref().is_none_or(|tenant| *tenant == it.tenant));
        if !present.is_empty() {
            note(&format!("removing {}", describe(&present)));
        }
        changes.extend(present.into_iter().map(|it| Override { value: String::new(), ..it }));
    }

    let overrides = if changes.is_empty() {
        read_overrides(client, &queue).await?
    } else {
        let preview = SetQueueAttributesRequest {
            queue: queue.clone(),
            overrides: changes.clone(),
            ..SetQueueAttributesRequest::default()
        };
        let losses =
            losses::of_queue_change(client, preview).await.map_err(Error::queue(&queue))?;
        losses::confirm(options.confirmation, &losses)?;
        client.change_overrides(&queue, changes).await.map_err(Error::queue(&queue))?;
        read_overrides(client, &queue).await.map_err(Error::after("the overrides were changed"))?
    };

    let records: Vec<Record> = overrides.iter().map(record).collect();
    if records.is_empty() && output != Output::Json {
        out(&format!("queue {queue} has no overrides"));
    } else {
        output.list(&records);
    }
    Ok(())
}

async fn read_overrides(client: &Client, queue: &str) -> Result<Vec<Override>, Error> {
    Ok(client.get_queue(queue).await.map_err(Error::queue(queue))?.overrides)
}

/// Pauses or resumes a queue or a tenant, and says what is still paused afterwards.
pub(super) async fn set_paused(
    client: &Client,
    output: Output,
    Subject { queue, tenant }: Subject,
    is_paused: bool,
    DurationOption { duration_s }: DurationOption,
) -> Result<(), Error> {
    let before = client.get_queue(&queue).await.map_err(Error::queue(&queue))?;
    let change = before.pause_change(tenant.as_deref().unwrap_or_default(), is_paused);
    let outlasts_attribute = !is_paused && !change.value.is_empty();
    let change = Override { duration_s: duration_s.unwrap_or(0), ..change };
    client.change_overrides(&queue, vec![change]).await.map_err(Error::queue(&queue))?;

    let of_tenant = tenant.as_ref().map(|it| format!("tenant {it} of ")).unwrap_or_default();
    let duration = duration_s.map(|it| units::format_duration_ms(u64::from(it) * 1_000));
    let end = duration.map(|duration| format!(" for {duration}")).unwrap_or_default();
    let state = if is_paused { "paused" } else { "resumed" };
    let record = Record::default().with("queue", queue.as_str()).with("tenant", tenant.clone());
    output.result(
        &format!("{of_tenant}queue {queue} {state}{end}"),
        &record.with("paused", is_paused),
    );

    if outlasts_attribute {
        note(&format!(
            "its settings declare a pause, so this is an override; see: tercet queue override {queue}"
        ));
    }
    if !is_paused && tenant.is_some() && before.is_paused("") {
        note(&format!("the queue is still paused; resume it with: tercet queue resume {queue}"));
    }
    if !is_paused && tenant.is_none() {
        for tenant in before.paused_tenants() {
            note(&format!("tenant {tenant:?} is still paused; resume it with --group"));
        }
    }
    Ok(())
}

fn record(Override { tenant, name, value, until_ms, .. }: &Override) -> Record {
    Record::default()
        .with("tenant", Some(tenant.as_str()).filter(|tenant| !tenant.is_empty()))
        .with("setting", name.as_str())
        .with("value", value.as_str())
        .with_time("until_ms", *until_ms)
}

/// Overrides in one line.
fn describe(overrides: &[Override]) -> String {
    let texts = overrides.iter().map(|Override { tenant, name, value, until_ms, .. }| {
        let subject = if tenant.is_empty() { String::new() } else { format!("{tenant}: ") };
        let end = if *until_ms > 0 {
            format!(" until {}", format_time_ms(*until_ms))
        } else {
            String::new()
        };
        format!("{subject}{name}={value}{end}")
    });
    printable(&texts.collect::<Vec<_>>().join(", "))
}

/// Adds the overrides of a queue to its description.
pub(super) fn with_overrides(description: Record, overrides: &[Override]) -> Record {
    let text = if overrides.is_empty() { "-".to_owned() } else { describe(overrides) };
    let json: Value = overrides.iter().map(|it| record(it).json()).collect();
    description.with_text("overrides", json, text)
}

/// Adds the settings that are in effect. One that is overridden names its declared value too.
pub(super) fn with_settings(
    record: Record,
    declared: &QueueAttributes,
    overrides: &[Override],
) -> Record {
    let mut in_effect = declared.clone();
    let mut overridden = Vec::new();
    for change in overrides.iter().filter(|it| it.tenant.is_empty()) {
        if let Some(attribute) = Attribute::named(&change.name)
            && attribute.set(&mut in_effect, &change.value).is_ok()
            && let Some(value) = attribute.get(declared)
        {
            overridden.push((attribute.json_name, value));
        }
    }
    // An override can only lengthen the retention.
    in_effect.retention_s = in_effect.retention_s.max(declared.retention_s);

    let mut record = with_attributes(record, &in_effect);
    for (name, value) in overridden {
        record = record.with_remark(name, &format!("an override; declared: {value}"));
    }
    with_overrides(record, overrides)
}

/// Reminds of the overrides of a queue, if it has any and they can be read.
pub(crate) async fn note_overrides(client: &Client, queue: &str) {
    let overrides = read_overrides(client, queue).await.unwrap_or_default();
    if !overrides.is_empty() {
        note(&format!("queue {queue} keeps an operator's overrides: {}", describe(&overrides)));
    }
}
