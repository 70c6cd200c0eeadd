//! `tercet message move` and `delete` for all messages of a tenant. The cluster does it as a
//! redrive, so it goes on if the command is interrupted.

use tercet_client::{Client, StartRedriveRequest};

use crate::error::Error;
use crate::names::filter_by_group;
use crate::output::{Confirmation, Output, Record, note};
use crate::queue::run_to_end;

/// Selects all messages of a tenant.
#[derive(Debug, clap::Args)]
pub(crate) struct TenantOptions {
    /// Instead of ids: all messages with this MessageGroupId that are visible or in backoff. The
    /// cluster goes on if the command is interrupted; `tercet queue redrive cancel` stops it.
    // The conflict also makes the ids optional.
    #[arg(long = "group", value_name = "GROUP", conflicts_with = "ids", value_parser = clap::builder::NonEmptyStringValueParser::new())]
    tenant: Option<String>,
    /// Only count the messages that --group selects.
    #[arg(long, requires = "tenant", conflicts_with = "ids")]
    dry_run: bool,
}

impl TenantOptions {
    pub(super) const fn is_given(&self) -> bool {
        self.tenant.is_some()
    }

    pub(super) async fn delete(
        &self,
        client: &Client,
        output: Output,
        queue: String,
        confirmation: Confirmation,
    ) -> Result<bool, Error> {
        if !self.dry_run {
            let owner = self.describe(&queue);
            confirmation.confirm(&format!("Delete all messages of {owner} in queue {queue}?"))?;
        }

        let request = StartRedriveRequest { queue, delete: true, ..StartRedriveRequest::default() };
        self.run(client, output, request).await
    }

    pub(super) async fn move_to(
        &self,
        client: &Client,
        output: Output,
        queue: String,
        target: String,
    ) -> Result<bool, Error> {
        // An empty target would return dead letters to their sources.
        if target.is_empty() {
            return Err(Error::InvalidArgument("--to needs the name of a queue".to_owned()));
        }

        let request = StartRedriveRequest {
            queue,
            target,
            fail_if_target_missing: true,
            ..StartRedriveRequest::default()
        };
        self.run(client, output, request).await
    }

    fn name(&self) -> &str {
        self.tenant.as_deref().unwrap_or_default()
    }

    /// What `--group` selects in this queue.
    fn describe(&self, queue: &str) -> String {
        let filter = filter_by_group(queue, self.name().to_owned());
        let kind = if filter.group.is_empty() { "tenant" } else { "message group" };
        format!("{kind} {}", self.name())
    }

    /// Returns `false` if the redrive has ended early.
    async fn run(
        &self,
        client: &Client,
        output: Output,
        request: StartRedriveRequest,
    ) -> Result<bool, Error> {
        let tenant = self.name();
        let queue = request.queue.clone();
        let filter = Some(filter_by_group(&queue, tenant.to_owned()));
        let request = StartRedriveRequest { filter, dry_run: self.dry_run, ..request };
        let job = run_to_end(client, request).await?;

        let field = if job.delete { "deleted" } else { "moved" };
        let action =
            if job.delete { "deleted".to_owned() } else { format!("moved to {}", job.target) };
        let owner = self.describe(&queue);
        let text = if self.dry_run {
            format!("{} messages of {owner} would be {action}", job.matched)
        } else {
            format!("{} messages of {owner} {action}", job.moved)
        };
        let record = Record::default().with("group", tenant).with("matched", job.matched);
        output.result(&text, &record.with(field, job.moved));

        if job.stopped || job.failed {
            let reason = if job.stopped { "it was cancelled" } else { &job.blocked };
            note(&format!("warning: the redrive has ended early: {reason}"));
            return Ok(false);
        }

        if !self.dry_run {
            note("messages that were sent since the beginning of this command stay");
        }
        let counters = client.get_queue(&queue).await.ok().and_then(|reply| reply.counters);
        if counters.is_none_or(|counters| counters.leased > 0 || counters.delayed > 0) {
            note(&format!(
                "messages that are in flight, or were sent with a delay, stay; look for them with: \
                 tercet message search {queue} --state in-flight --state delayed"
            ));
        }
        Ok(true)
    }
}
