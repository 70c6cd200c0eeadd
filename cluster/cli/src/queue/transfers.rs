//! `tercet queue redrive` and `tercet queue migrate`. A redrive moves messages out of a queue,
//! usually from a dead-letter queue back to their source. A migration moves a whole queue to
//! another shard. The cluster does both in the background, and these commands only start,
//! watch and cancel them.

use std::time::{Duration, Instant};

use clap::Subcommand;
use tercet_client::{
    Client, GetMigrationReply, GetRedriveReply, MessageFilter, MigrationPhase, StartRedriveRequest,
};
use tercet_proto::ids::uuid;

use super::messages::parse_name_value;
use crate::error::Error;
use crate::output::{Output, Progress, Record, note};

const MIGRATION_POLL_INTERVAL: Duration = Duration::from_millis(500);
const REDRIVE_POLL_INTERVAL: Duration = Duration::from_millis(200);
/// How long `redrive start` waits to see whether the queue has any dead letter.
const FIRST_MATCH_WAIT: Duration = Duration::from_secs(2);
const FIRST_MATCH_POLL_INTERVAL: Duration = Duration::from_millis(50);
const REDRIVE_STARTED: &str = "the redrive was started";

/// Commands of `tercet queue redrive`.
#[derive(Debug, Subcommand)]
pub(crate) enum RedriveCommand {
    /// Start to move messages out of a queue: dead letters back to their queues, or all messages to
    /// one queue. With --dry-run, count them.
    #[command(after_help = "Examples:
  tercet queue redrive start dead --dry-run
  tercet queue redrive start dead --attribute customer=acme
  tercet queue redrive start dead --to orders --rate 10")]
    Start {
        /// The queue that the messages leave.
        queue: String,
        /// The queue that they go to. By default each dead letter returns to its own queue.
        #[arg(long, value_name = "QUEUE")]
        to: Option<String>,
        /// Only dead letters of this queue.
        #[arg(long, value_name = "QUEUE")]
        from: Option<String>,
        /// Only messages with this attribute. Repeatable.
        #[arg(long = "attribute", value_name = "NAME=VALUE", value_parser = parse_name_value)]
        attributes: Vec<(String, String)>,
        /// Only messages with this MessageGroupId, also those in backoff.
        #[arg(long = "group", value_name = "GROUP", value_parser = clap::builder::NonEmptyStringValueParser::new())]
        tenant: Option<String>,
        /// Maximum number of messages; 0 = all.
        #[arg(long, default_value_t = 0, value_name = "MESSAGES")]
        max: u64,
        /// Maximum number of messages per second; 0 = no limit.
        #[arg(long, default_value_t = 0, value_name = "MESSAGES")]
        rate: u32,
        /// Only count the messages, and print the result.
        #[arg(long)]
        dry_run: bool,
    },
    /// Show the progress of the last redrive.
    #[command(after_help = "Example: tercet queue redrive status dead")]
    Status {
        /// The queue that the messages leave.
        queue: String,
    },
    /// Stop the running redrive. Messages that were moved stay moved.
    #[command(after_help = "Example: tercet queue redrive cancel dead")]
    Cancel {
        /// The queue that the messages leave.
        queue: String,
    },
}

/// Runs a command of `tercet queue redrive` and shows the progress.
pub(super) async fn redrive(
    client: &Client,
    output: Output,
    command: RedriveCommand,
) -> Result<(), Error> {
    let (RedriveCommand::Start { queue, .. }
    | RedriveCommand::Status { queue }
    | RedriveCommand::Cancel { queue }) = &command;
    let queue = queue.clone();

    let done = match command {
        RedriveCommand::Start { to, from, attributes, tenant, max, rate, dry_run, .. } => {
            let wants_all_dead_letters =
                to.is_none() && from.is_none() && attributes.is_empty() && tenant.is_none();
            let filter = MessageFilter {
                origin_queue: from.unwrap_or_default(),
                attributes: attributes.into_iter().collect(),
                ..crate::names::filter_by_group(&queue, tenant.unwrap_or_default())
            };
            let request = StartRedriveRequest {
                queue: queue.clone(),
                target: to.unwrap_or_default(),
                filter: Some(filter),
                max_messages: max,
                rate,
                dry_run,
                ..StartRedriveRequest::default()
            };

            if dry_run {
                run_to_end(client, request).await?;
            } else {
                client.start_redrive(request).await.map_err(Error::queue(&queue))?;
            }
            if wants_all_dead_letters {
                warn_if_nothing_matches(client, &queue)
                    .await
                    .map_err(Error::after(REDRIVE_STARTED))?;
            }
            Some(REDRIVE_STARTED)
        }
        RedriveCommand::Status { .. } => None,
        RedriveCommand::Cancel { .. } => {
            client.stop_redrive(&queue).await.map_err(Error::queue(&queue))?;
            Some("the redrive was cancelled")
        }
    };

    let progress =
        client.get_redrive(&queue).await.map_err(|it| progress_error(&queue, done, it))?;
    output.details(&redrive_record(&progress));
    Ok(())
}

/// The error of a call that reads the progress. `done` is what the command has changed before.
fn progress_error(queue: &str, done: Option<&str>, error: tercet_client::Error) -> Error {
    let error = Error::queue(queue)(error);
    match done {
        Some(done) => Error::after(done)(error),
        None => error,
    }
}

/// Starts a redrive, and shows its progress until it has ended. Returns its last state.
pub(crate) async fn run_to_end(
    client: &Client,
    request: StartRedriveRequest,
) -> Result<GetRedriveReply, Error> {
    let queue = request.queue.clone();
    // Somebody else may start the next redrive between two polls.
    let id = uuid(rand::random());
    let started = client.start_redrive(StartRedriveRequest { id: id.clone(), ..request }).await;
    started.map_err(Error::queue(&queue))?;

    let mut line = Progress::default();
    loop {
        let newest = client.get_redrive(&queue).await;
        let mut newest = newest.map_err(|it| progress_error(&queue, Some(REDRIVE_STARTED), it))?;
        let earlier = std::mem::take(&mut newest.earlier);
        let Some(job) = [newest].into_iter().chain(earlier).find(|job| job.id == id) else {
            return Err(Error::Other(format!(
                "queue {queue} no longer knows this redrive; repeat the command"
            )));
        };

        if job.ended {
            return Ok(job);
        }
        line.show(&describe_progress(&queue, &job));
        tokio::time::sleep(REDRIVE_POLL_INTERVAL).await;
    }
}

fn describe_progress(queue: &str, job: &GetRedriveReply) -> String {
    let count = if job.dry_run { job.matched } else { job.moved };
    let verb = match job {
        GetRedriveReply { dry_run: true, .. } => "match",
        GetRedriveReply { delete: true, .. } => "deleted",
        _ => "moved",
    };
    let total = job.visible_at_start.max(job.scanned);
    let text = format!("{count} messages {verb} so far, {} of {total} scanned", job.scanned);

    match job.blocked.as_str() {
        "" => text,
        reason => {
            format!("{text}; waiting: {reason}; stop it with: tercet queue redrive cancel {queue}")
        }
    }
}

/// People often name the queue whose messages have failed, and not its dead-letter queue. The
/// settings do not show that mistake, only the scan does: dead letters may also come from a
/// subscription, or from a former policy.
async fn warn_if_nothing_matches(client: &Client, queue: &str) -> Result<(), Error> {
    let until = Instant::now() + FIRST_MATCH_WAIT;
    loop {
        let progress = client.get_redrive(queue).await.map_err(Error::queue(queue))?;
        if progress.matched > 0 || !progress.blocked.is_empty() || Instant::now() > until {
            return Ok(());
        }
        if progress.ended {
            break;
        }
        tokio::time::sleep(FIRST_MATCH_POLL_INTERVAL).await;
    }

    let attributes = client.get_queue(queue).await.map_err(Error::queue(queue))?.attributes;
    let policy = attributes.and_then(|attributes| attributes.dead_letter);
    let hint = match policy.map(|policy| policy.queue).filter(|dead| !dead.is_empty()) {
        Some(dead) => format!("return its own with: tercet queue redrive start {dead}"),
        None => "move other messages with --to QUEUE".to_owned(),
    };
    note(&format!("warning: {queue} holds no dead letters that can return; {hint}"));
    Ok(())
}

fn redrive_record(progress: &GetRedriveReply) -> Record {
    let left_behind = progress.left_behind();
    let state = match progress {
        GetRedriveReply { none: true, .. } => "never started",
        GetRedriveReply { ended: false, .. } => "running",
        GetRedriveReply { failed: true, .. } => "failed",
        GetRedriveReply { stopped: true, .. } => "cancelled",
        _ if left_behind.is_some() => "completed in part",
        GetRedriveReply { .. } => "completed",
    };
    Record::default()
        .with("state", state)
        .with("dry_run", progress.dry_run)
        .with_time("started_ms", progress.started_ms)
        .with("scanned", progress.scanned)
        .with("matched", progress.matched)
        .with(if progress.delete { "deleted" } else { "moved" }, progress.moved)
        .with("left_behind", left_behind.as_deref())
        .shown_if("left_behind", left_behind.is_some())
        .with("blocked", progress.blocked.as_str())
}

/// Commands of `tercet queue migrate`.
#[derive(Debug, Subcommand)]
pub(crate) enum MigrateCommand {
    /// Start to migrate a queue to another shard. Needs the manage permission on `*`.
    #[command(after_help = "Example: tercet queue migrate start orders --to 2 --wait")]
    Start {
        /// Name of the queue.
        queue: String,
        /// Number of the shard.
        #[arg(long, value_name = "SHARD")]
        to: u32,
        /// Wait until all messages have moved. Exits with 1 if the migration did not complete.
        #[arg(long)]
        wait: bool,
    },
    /// Show the progress of the last migration.
    #[command(after_help = "Example: tercet queue migrate status orders")]
    Status {
        /// Name of the queue.
        queue: String,
    },
    /// Cancel a migration. It is too late once the new shard serves the queue. Needs the manage
    /// permission on `*`.
    #[command(after_help = "Example: tercet queue migrate cancel orders")]
    Cancel {
        /// Name of the queue.
        queue: String,
    },
}

/// Runs a command of `tercet queue migrate` and shows the progress. Returns `false` if it waited
/// for the migration and that was declined or cancelled.
pub(super) async fn migrate_queue(
    client: &Client,
    output: Output,
    command: MigrateCommand,
) -> Result<bool, Error> {
    let (MigrateCommand::Start { queue, .. }
    | MigrateCommand::Status { queue }
    | MigrateCommand::Cancel { queue }) = &command;
    let queue = queue.clone();
    let wait = matches!(command, MigrateCommand::Start { wait: true, .. });

    let done = match command {
        MigrateCommand::Start { to, .. } => {
            client.migrate_queue(&queue, to).await.map_err(Error::queue(&queue))?;
            Some("the migration was requested")
        }
        MigrateCommand::Status { .. } => None,
        MigrateCommand::Cancel { .. } => {
            client.cancel_migration(&queue).await.map_err(Error::queue(&queue))?;
            Some("the migration was cancelled")
        }
    };

    loop {
        let progress =
            client.get_migration(&queue).await.map_err(|it| progress_error(&queue, done, it))?;
        let is_running = matches!(
            progress.phase(),
            MigrationPhase::Requested
                | MigrationPhase::Windows
                | MigrationPhase::Leases
                | MigrationPhase::Backlog
        );
        if !wait || !is_running {
            output.details(&migration_record(&progress));
            return Ok(!wait || progress.phase() == MigrationPhase::Done);
        }
        tokio::time::sleep(MIGRATION_POLL_INTERVAL).await;
    }
}

fn migration_record(progress: &GetMigrationReply) -> Record {
    let state = match progress.phase() {
        MigrationPhase::Unspecified => "never migrated",
        MigrationPhase::Requested => "preparing: the new shard reserves room",
        MigrationPhase::Windows => "preparing: deduplication ids are copied",
        MigrationPhase::Leases => "switching: messages in flight are copied, calls wait",
        MigrationPhase::Backlog => "switched: the remaining messages are copied",
        MigrationPhase::Done => "done",
        MigrationPhase::Declined => "declined",
        MigrationPhase::Cancelled => "cancelled",
    };
    Record::default()
        .with("state", state)
        .with("from", progress.from)
        .with("to", progress.to)
        .with("copied", progress.shipped)
        .with("remaining", progress.left)
        .with("reason", progress.declined.as_str())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_state_of_a_redrive_shows_how_it_ended() {
        for (ended, failed, stopped, state) in [
            (false, false, false, "running"),
            (true, false, false, "completed"),
            (true, true, false, "failed"),
            (true, false, true, "cancelled"),
        ] {
            let progress = GetRedriveReply { ended, failed, stopped, ..Default::default() };
            assert_eq!(redrive_record(&progress).json()["state"], state);
        }
    }
}
