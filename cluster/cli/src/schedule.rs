//! `tercet schedule`. A schedule sends a message to its queue at the times of a cron expression.

use clap::Subcommand;
use futures::{StreamExt as _, TryStreamExt as _, stream};
use tercet_client::{Client, MessageAttribute, Schedule, ScheduleStatus};
use tercet_proto::outcome::{NAME_UNKNOWN, PERMISSION_DENIED};

use crate::error::Error;
use crate::limits::CONCURRENT_READS;
use crate::message::with_content;
use crate::output::{Output, Record, note};
use crate::queue::{all_queues, parse_attribute};
use crate::target::CommonOptions;
use crate::units::format_time_ms;

/// Commands of `tercet schedule`.
#[derive(Debug, Subcommand)]
pub(crate) enum ScheduleCommand {
    /// Send a message to a queue at the times of a cron expression, or at an interval. It replaces
    /// a schedule with the same name.
    #[command(after_help = "Examples:
  tercet schedule create jobs cleanup --cron @hourly --body cleanup
  tercet schedule create jobs poll --every 90m --body poll
  tercet schedule create jobs report --cron '30 6 * * MON-FRI' --time-zone Europe/Berlin --body 'report <tercet.due-at>'")]
    Create {
        /// Name of the queue.
        queue: String,
        /// Name of the schedule.
        name: String,
        /// Minute, hour, day, month and weekday; six fields begin with the second. Or a name such
        /// as @daily.
        #[arg(long, value_name = "EXPRESSION", required_unless_present = "every")]
        cron: Option<String>,
        /// The time between two messages, from now on. It is short for --cron '@every DURATION'.
        #[arg(long, value_name = "DURATION", conflicts_with = "cron")]
        every: Option<String>,
        /// Time zone of the expression, such as Europe/Berlin.
        #[arg(long, value_name = "ZONE", default_value = "UTC")]
        time_zone: String,
        /// Body of the messages. `<tercet.due-at>` stands for the due time, and `<tercet.uuid>` for
        /// a UUID of this schedule and time.
        #[arg(long, value_name = "TEXT")]
        body: String,
        /// Attribute of the messages. TYPE is String by default. Repeatable.
        #[arg(long = "attribute", value_name = "NAME[:TYPE]=VALUE", value_parser = parse_attribute)]
        attributes: Vec<MessageAttribute>,
        /// MessageGroupId of the messages. In a FIFO queue it is the schedule's name by default.
        #[arg(long, default_value = "", hide_default_value = true)]
        group: String,
    },
    /// List schedules with their next and last due times.
    #[command(after_help = "Example: tercet schedule list jobs")]
    List {
        /// Name of the queue [default: all queues].
        queue: Option<String>,
    },
    /// Send the message of a schedule now, even if it is paused. Its due times stay. Exits with 1
    /// if its unique key is taken.
    #[command(after_help = "Example: tercet schedule run jobs cleanup")]
    Run(ScheduleName),
    /// Make a schedule skip its due times. A deployment does not undo it.
    #[command(after_help = "Example: tercet schedule pause jobs cleanup")]
    Pause(ScheduleName),
    /// Let a paused schedule send again, from its next due time on.
    #[command(after_help = "Example: tercet schedule resume jobs cleanup")]
    Resume(ScheduleName),
    /// Delete a schedule. Messages that it has sent stay.
    #[command(after_help = "Example: tercet schedule delete jobs cleanup")]
    Delete(ScheduleName),
}

/// Names a schedule.
#[derive(Debug, clap::Args)]
pub(crate) struct ScheduleName {
    /// Name of the queue.
    queue: String,
    /// Name of the schedule.
    name: String,
}

/// Runs a command.
pub(crate) async fn run(options: &CommonOptions, command: ScheduleCommand) -> Result<bool, Error> {
    let client = options.cluster.queue_client().await?;
    let output = options.output;

    match command {
        ScheduleCommand::Create {
            queue,
            name,
            cron,
            every,
            time_zone,
            body,
            attributes,
            group,
        } => {
            let cron = cron.unwrap_or_else(|| format!("@every {}", every.unwrap_or_default()));
            let record = named(&queue, &name);
            let schedule = Schedule {
                name: name.clone(),
                cron,
                time_zone,
                body: body.into(),
                attributes,
                group,
            };
            let next_ms = client.put_schedule(&queue, schedule).await;
            let next_ms = next_ms.map_err(Error::queue(&queue))?;

            let next = format_time_ms(next_ms);
            let text = format!("schedule {name} of queue {queue} is due next at {next}");
            output.result(&text, &record.with_time("next_ms", next_ms));
        }
        ScheduleCommand::List { queue: Some(queue) } => {
            let schedules = client.list_schedules(&queue).await.map_err(Error::queue(&queue))?;
            output.list(&records(&queue, schedules));
        }
        ScheduleCommand::List { queue: None } => {
            output.list(&of_all_queues(&client).await.map_err(Error::call("schedule list"))?);
        }
        ScheduleCommand::Run(schedule) => return run_now(&client, output, schedule).await,
        ScheduleCommand::Pause(schedule) => set_paused(&client, output, schedule, true).await?,
        ScheduleCommand::Resume(schedule) => set_paused(&client, output, schedule, false).await?,
        ScheduleCommand::Delete(ScheduleName { queue, name }) => {
            client.delete_schedule(&queue, &name).await.map_err(Error::queue(&queue))?;
            let text = format!("schedule {name} of queue {queue} deleted");
            output.result(&text, &named(&queue, &name));
        }
    }
    Ok(true)
}

/// Returns whether a message was sent.
async fn run_now(
    client: &Client,
    output: Output,
    ScheduleName { queue, name }: ScheduleName,
) -> Result<bool, Error> {
    let run = client.run_schedule(&queue, &name).await.map_err(Error::queue(&queue))?;

    let id = run.message_id;
    let text = if run.duplicate {
        format!("nothing was sent: message {id} still holds the unique key of schedule {name}")
    } else {
        format!("message {id} sent to queue {queue}")
    };
    output.result(&text, &named(&queue, &name).with("id", id).with("sent", !run.duplicate));
    Ok(!run.duplicate)
}

async fn set_paused(
    client: &Client,
    output: Output,
    ScheduleName { queue, name }: ScheduleName,
    is_paused: bool,
) -> Result<(), Error> {
    client.set_schedule_paused(&queue, &name, is_paused).await.map_err(Error::queue(&queue))?;
    let state = if is_paused { "paused" } else { "resumed" };
    let text = format!("schedule {name} of queue {queue} {state}");
    output.result(&text, &named(&queue, &name).with("paused", is_paused));
    Ok(())
}

async fn of_all_queues(client: &Client) -> Result<Vec<Record>, tercet_client::Error> {
    let reads = stream::iter(all_queues(client, "").await?).map(|listed| async move {
        let schedules = readable_schedules(client, &listed.queue).await;
        schedules.map(|schedules| records(&listed.queue, schedules.unwrap_or_default()))
    });
    reads.buffered(CONCURRENT_READS).try_concat().await
}

/// The schedules of a listed queue. There are none if the queue was deleted meanwhile. Warns and
/// returns `None` if the key pair may not read them.
pub(crate) async fn readable_schedules(
    client: &Client,
    queue: &str,
) -> Result<Option<Vec<ScheduleStatus>>, tercet_client::Error> {
    match client.list_schedules(queue).await {
        Err(tercet_client::Error::Refused { number: NAME_UNKNOWN, .. }) => Ok(Some(Vec::new())),
        Err(tercet_client::Error::Refused { number: PERMISSION_DENIED, text }) => {
            note(&format!("warning: the schedules of queue {queue} are left out: {text}"));
            Ok(None)
        }
        result => result.map(Some),
    }
}

fn named(queue: &str, name: &str) -> Record {
    Record::default().with("queue", queue).with("schedule", name)
}

fn records(queue: &str, schedules: Vec<ScheduleStatus>) -> Vec<Record> {
    schedules.into_iter().map(|status| record(queue, status)).collect()
}

fn record(queue: &str, status: ScheduleStatus) -> Record {
    let ScheduleStatus { schedule, next_ms, last_ms, paused } = status;
    let Schedule { name, cron, time_zone, body, attributes, group } = schedule.unwrap_or_default();

    let record = named(queue, &name)
        .with("cron", cron)
        .with("time_zone", time_zone)
        .with_time("next_ms", next_ms)
        .with_time("last_ms", last_ms)
        .with("paused", paused)
        .with("group", group)
        .wide();
    with_content(record, &attributes, &body)
}
