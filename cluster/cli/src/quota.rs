//! `tercet quota`: limits for all queues and topics with names that match a pattern.

use std::num::ParseIntError;

use clap::{Args, Subcommand};
use tercet_proto::admin::v1::{
    DeleteQuotaRequest, ListQuotasRequest, PushDestinations, Quota, QuotaStatus, SetQuotaRequest,
};
use tercet_proto::credentials::Authorized;
use tercet_proto::rpc;
use tonic::Status;

use crate::error::Error;
use crate::output::Record;
use crate::target::CommonOptions;
use crate::units::{self, UnitError, format_bytes};

/// Commands of `tercet quota`.
#[derive(Debug, Subcommand)]
pub(crate) enum QuotaCommand {
    /// Create or change the quota of a pattern. Limits that are not named stay as they are.
    ///
    /// Every quota that matches a name applies. What exists already is kept, even above a limit.
    #[command(after_help = "Examples:
  tercet quota set 'billing-*' --queues 100 --stored-bytes 10GiB --sends-per-second 5000
  tercet quota set 'billing-*' --sends-per-second none
  tercet quota set 'billing-*' --push-to 'hooks.example.com,10.1.0.0/16'")]
    Set {
        /// A name, or a prefix followed by `*`.
        pattern: String,
        #[command(flatten)]
        limits: LimitOptions,
    },
    /// List the quotas, with their use and their limits.
    #[command(after_help = "Example: tercet quota list")]
    List,
    /// Delete the quota of a pattern. Its queues and messages stay.
    #[command(after_help = "Example: tercet quota delete 'billing-*'")]
    Delete {
        /// The pattern, as `tercet quota list` shows it.
        pattern: String,
    },
}

/// The limits to change.
#[derive(Clone, Debug, Args)]
#[group(required = true, multiple = true)]
pub(crate) struct LimitOptions {
    /// Maximum number of queues, or `none`.
    #[arg(long, value_name = "N", value_parser = parse_count)]
    queues: Option<Limit>,
    /// Maximum size of the stored messages, such as 10GiB, or `none`.
    #[arg(long, value_name = "SIZE", value_parser = parse_size)]
    stored_bytes: Option<Limit>,
    /// Maximum number of messages sent or published in a second, or `none`.
    #[arg(long, value_name = "N", value_parser = parse_count)]
    sends_per_second: Option<Limit>,
    /// Where its topics may push: hosts, *.DOMAIN and networks, also private ones, separated by
    /// commas; `nowhere`; or `anywhere` that the nodes allow.
    #[arg(long, value_name = "LIST")]
    push_to: Option<String>,
}

impl LimitOptions {
    fn apply_to(self, quota: Quota) -> Quota {
        Quota {
            pattern: quota.pattern,
            max_queues: changed(self.queues, quota.max_queues),
            max_stored_bytes: changed(self.stored_bytes, quota.max_stored_bytes),
            max_sends_per_s: changed(self.sends_per_second, quota.max_sends_per_s),
            push_to: match self.push_to.as_deref() {
                None => quota.push_to,
                Some("anywhere") => None,
                Some("nowhere") => Some(PushDestinations::default()),
                Some(list) => {
                    Some(PushDestinations { entries: list.split(',').map(str::to_owned).collect() })
                }
            },
        }
    }
}

/// The value of a flag.
#[derive(Clone, Copy, Debug)]
struct Limit {
    /// `None` removes the limit.
    max: Option<u64>,
}

/// A limit after the command. Without its flag, it stays as it is.
fn changed(flag: Option<Limit>, old: Option<u64>) -> Option<u64> {
    match flag {
        Some(limit) => limit.max,
        None => old,
    }
}

/// Why the value of a flag is no limit.
#[derive(Debug, thiserror::Error)]
enum LimitError {
    #[error("{0}; write a whole number, or none")]
    Count(#[from] ParseIntError),
    #[error("{0}, or none")]
    Size(#[from] UnitError),
}

fn parse_count(text: &str) -> Result<Limit, LimitError> {
    if text == "none" {
        return Ok(Limit { max: None });
    }
    Ok(Limit { max: Some(text.parse()?) })
}

fn parse_size(text: &str) -> Result<Limit, LimitError> {
    if text == "none" {
        return Ok(Limit { max: None });
    }
    Ok(Limit { max: Some(units::bytes(text)?) })
}

/// Runs a command.
pub(crate) async fn run(options: &CommonOptions, command: QuotaCommand) -> Result<bool, Error> {
    let output = options.output;
    let to_error = Error::status("quota");
    let channel = options.cluster.queue_channel().await?;

    match command {
        QuotaCommand::Set { pattern, limits } => {
            let quotas = list(&channel).await.map_err(to_error)?;
            let mut quotas = quotas.into_iter().filter_map(|status| status.quota);
            let old = quotas.find(|quota| quota.pattern == pattern);
            let quota = limits.apply_to(old.unwrap_or(Quota { pattern, ..Quota::default() }));

            let record = limits_record(&quota);
            rpc::call(&channel, &SetQuotaRequest { quota: Some(quota) })
                .await
                .map_err(Error::change("quota"))?;
            output.details(&record);
        }
        QuotaCommand::List => {
            let quotas = list(&channel).await.map_err(to_error)?;
            output.list(&quotas.into_iter().map(status_record).collect::<Vec<_>>());
        }
        QuotaCommand::Delete { pattern } => {
            let request = DeleteQuotaRequest { pattern: pattern.clone() };
            rpc::call(&channel, &request).await.map_err(Error::change("quota"))?;
            let text = format!("quota {pattern} deleted");
            output.result(&text, &Record::default().with("pattern", pattern));
        }
    }
    Ok(true)
}

async fn list(channel: &Authorized) -> Result<Vec<QuotaStatus>, Status> {
    Ok(rpc::call(channel, &ListQuotasRequest {}).await?.quotas)
}

fn size_text(bytes: Option<u64>) -> String {
    bytes.map_or_else(|| "-".to_owned(), format_bytes)
}

fn push_text(destinations: Option<&PushDestinations>) -> String {
    match destinations.map(|it| it.entries.join(",")) {
        None => "anywhere".to_owned(),
        Some(list) if list.is_empty() => "nowhere".to_owned(),
        Some(list) => list,
    }
}

fn limits_record(quota: &Quota) -> Record {
    Record::default()
        .with("pattern", quota.pattern.as_str())
        .with("max_queues", quota.max_queues)
        .with_text("max_stored_bytes", quota.max_stored_bytes, size_text(quota.max_stored_bytes))
        .with("max_sends_per_s", quota.max_sends_per_s)
        .with("push_to", push_text(quota.push_to.as_ref()))
}

fn status_record(status: QuotaStatus) -> Record {
    let quota = status.quota.unwrap_or_default();
    Record::default()
        .with("pattern", quota.pattern)
        .with("queues", status.queues)
        .with("max_queues", quota.max_queues)
        .with_text("stored_bytes", status.stored_bytes, format_bytes(status.stored_bytes))
        .with_text("max_stored_bytes", quota.max_stored_bytes, size_text(quota.max_stored_bytes))
        .with("sends_per_s", status.sends_per_s)
        .with("max_sends_per_s", quota.max_sends_per_s)
        .with("push_to", push_text(quota.push_to.as_ref()))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_the_named_limits_change() {
        let quota = |max_queues, max_stored_bytes, max_sends_per_s| Quota {
            pattern: "a*".to_owned(),
            max_queues,
            max_stored_bytes,
            max_sends_per_s,
            push_to: None,
        };
        let limits = LimitOptions {
            push_to: None,
            queues: None,
            stored_bytes: parse_size("1KiB").ok(),
            sends_per_second: parse_count("none").ok(),
        };
        assert_eq!(
            limits.apply_to(quota(Some(1), None, Some(3))),
            quota(Some(1), Some(1024), None)
        );
    }
}
