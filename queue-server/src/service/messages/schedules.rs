//! Schedules: the calls that manage them, and the task that sends their messages. Only this file reads
//! cron expressions and time zones.

use std::collections::BTreeMap;
use std::time::Duration;

use bytes::Bytes;
use croner::parser::{CronParser, FixedTimeRule, Year};
use futures::future::join_all;
use jiff::Timestamp;
use jiff::tz::TimeZone;
use tercet_machine::{RequestId, ShardId, TimestampMs};
use tercet_proto::controls::DELIVER_AT;
use tercet_proto::queue::v1::{self as wire, *};
use tercet_queue_core::{
    Command, NewMessage, QueueId, QueueMachine, Refusal, Schedule, ScheduleRun, is_fifo,
};
use tercet_replica::RaftGroup;
use tokio::time::{Instant, sleep};

use crate::service::QueueService;
use crate::service::convert::{new_message, stored_body};
use crate::service::error::{ServiceError, ServiceRefusal, ServiceResult, ensure_honoured};
use crate::sns::uuid_of;

const MAX_CRON_BYTES: usize = 256;
/// Of the due times that are later than this, only the first is sent.
const MAX_CATCH_UP_MS: u64 = 3_600_000;
/// The schedules of one shard that run at once.
const MAX_RUNS_PER_ROUND: usize = 256;
/// The pause after a queue has refused the message of a schedule.
const REFUSAL_PAUSE: Duration = Duration::from_secs(10);

/// The first due time after `time`, if there is one. Refuses: `ScheduleInvalid`.
fn due_after(cron: &str, time_zone: &str, time: TimestampMs) -> ServiceResult<Option<TimestampMs>> {
    let invalid = |text: String| ServiceRefusal::ScheduleInvalid.because(text);
    if cron.len() > MAX_CRON_BYTES {
        return Err(invalid(format!("a cron expression has at most {MAX_CRON_BYTES} bytes")));
    }
    // As in Vixie cron, "30 2,14 * * *" names fixed times, which a change of the clock does not skip.
    let parser =
        CronParser::builder().year(Year::Disallowed).fixed_time_rule(FixedTimeRule::NoWildcard);
    let parsed = parser.build().parse(cron).map_err(|error| {
        invalid(format!("{cron:?} is not a cron expression such as \"30 6 * * MON-FRI\": {error}"))
    })?;
    let zone =
        TimeZone::get(time_zone).ok().filter(|zone| !zone.is_unknown()).ok_or_else(|| {
            invalid(format!(
                "\"{time_zone:.60}\" is not a time zone; give one such as Europe/Berlin"
            ))
        })?;
    let start = timestamp(TimestampMs(time.0 - time.0 % 1_000)).to_zoned_datetime(zone);
    let next = parsed.find_next_occurrence(&start, false).ok();
    Ok(next.and_then(|next| next.timestamp().as_millisecond().try_into().ok()).map(TimestampMs))
}

fn timestamp(time: TimestampMs) -> Timestamp {
    let ms = i64::try_from(time.0).unwrap_or(i64::MAX);
    Timestamp::from_millisecond(ms).unwrap_or(Timestamp::MAX)
}

fn wire_schedule(schedule: &Schedule) -> wire::Schedule {
    let (body, attributes) = schedule.split_body();
    let attributes = attributes.into_iter().map(|it| MessageAttribute {
        name: it.name,
        data_type: it.data_type,
        value: it.value,
    });
    let Schedule { name, cron, time_zone, group, .. } = schedule.clone();
    wire::Schedule { name, cron, time_zone, body, attributes: attributes.collect(), group }
}

/// The message that a schedule of `queue` sends for the time `due`.
fn message_for(
    queue: &str,
    schedule: wire::Schedule,
    due: TimestampMs,
) -> ServiceResult<NewMessage> {
    let wire::Schedule { name, body, attributes, group, .. } = schedule;
    let uuid = uuid_of(&format!("{queue}/{name}/{}", due.0));
    let fill = |text: &str| {
        let due_at = timestamp(due).to_string();
        Bytes::from(text.replace("<tercet.due-at>", &due_at).replace("<tercet.uuid>", &uuid))
    };
    let body = str::from_utf8(&body).map_or_else(|_| body.clone(), fill);
    let mut message = wire::NewMessage { body, attributes, ..wire::NewMessage::default() };
    if is_fifo(queue) {
        (message.group, message.dedup_id) = (if group.is_empty() { name } else { group }, uuid);
    } else {
        message.tenant = group;
    }
    Ok(new_message(message, is_fifo(queue))?)
}

impl QueueService {
    pub(in crate::service) async fn put_schedule_in(
        &self,
        shard: &RaftGroup<QueueMachine>,
        call: PutScheduleRequest,
    ) -> ServiceResult<PutScheduleReply> {
        let mut given = call.schedule.ok_or(ServiceRefusal::ValueMissing)?;
        let has_time = given.attributes.iter().any(|attribute| attribute.name == DELIVER_AT);
        ensure_honoured(!has_time, "a schedule cannot have the attribute tercet.deliver-at")?;
        ensure_honoured(given.attributes.len() <= 10, "a schedule has at most 10 attributes")?;
        if given.time_zone.is_empty() {
            given.time_zone = "UTC".to_owned();
        }
        let (queue, _) = self.resolve_ids(shard, &call.queue, None).await?;
        let next = due_after(&given.cron, &given.time_zone, shard.read_stale(|view| view.now)?)?;
        let never =
            || ServiceRefusal::ScheduleInvalid.because(format!("{:?} is never due", given.cron));
        let next = next.ok_or_else(never)?;
        let wire::Schedule { name, cron, time_zone, body, attributes, group } = given.clone();
        let (body, attribute_bytes) = stored_body(body, attributes);
        let schedule = Schedule {
            name,
            cron,
            time_zone,
            body,
            attribute_bytes,
            group,
            next: Some(next),
            last: None,
            revision: 0,
            is_held: false,
            skips_next: false,
        };
        let command = Command::PutSchedule { queue, schedule };
        command.check_sizes()?;
        // The placeholders are shorter than what replaces them.
        let message = message_for(&call.queue, given, next)?;
        shard.with_machine(|machine| machine.check_scheduled_size(queue, &message))??;
        self.propose_change(shard, RequestId::NONE, &command).await?;
        Ok(PutScheduleReply { next_ms: next.0 })
    }

    pub(in crate::service) async fn list_schedules_in(
        &self,
        shard: &RaftGroup<QueueMachine>,
        call: ListSchedulesRequest,
    ) -> ServiceResult<ListSchedulesReply> {
        let (queue, _) = self.resolve_ids(shard, &call.queue, None).await?;
        let status = |schedule: &Schedule| ScheduleStatus {
            schedule: Some(wire_schedule(schedule)),
            next_ms: schedule.next.map_or(0, |time| time.0),
            last_ms: schedule.last.map_or(0, |time| time.0),
        };
        let schedules =
            shard.read(|view| view.machine.schedules(queue).map(status).collect()).await?;
        Ok(ListSchedulesReply { schedules })
    }

    pub(in crate::service) async fn delete_schedule_in(
        &self,
        shard: &RaftGroup<QueueMachine>,
        DeleteScheduleRequest { queue, name }: DeleteScheduleRequest,
    ) -> ServiceResult<DeleteScheduleReply> {
        let (queue, request) = self.resolve_ids(shard, &queue, None).await?;
        self.propose_change(shard, request, &Command::DeleteSchedule { queue, name }).await?;
        Ok(DeleteScheduleReply {})
    }

    /// Sends the messages of due schedules in the shards that this node leads. It never ends.
    pub(crate) async fn run_schedules(self) {
        let mut tasks: BTreeMap<ShardId, tokio::task::JoinHandle<()>> = BTreeMap::new();
        loop {
            tasks.retain(|_, task| !task.is_finished());
            let mut wait_ms = 1_000;
            for shard in self.node().shards().into_iter().filter(RaftGroup::is_leader) {
                let read = shard
                    .read_stale(|it| (it.now, it.machine.due_schedules(it.now).next().is_some()));
                let Ok((now, is_due)) = read else { continue };
                // Due times are whole seconds.
                wait_ms = wait_ms.min(1_000 - now.0 % 1_000);
                if is_due {
                    let start =
                        || tercet_runtime::spawn(self.clone().run_due_schedules(shard.clone()));
                    tasks.entry(shard.id()).or_insert_with(start);
                }
            }
            sleep(Duration::from_millis(wait_ms)).await;
        }
    }

    /// Runs the schedules of one shard for as long as any is due.
    async fn run_due_schedules(self, shard: RaftGroup<QueueMachine>) {
        let mut paused: BTreeMap<QueueId, BTreeMap<String, Instant>> = BTreeMap::new();
        while shard.is_leader() {
            paused.retain(|_, names| {
                names.retain(|_, until| Instant::now() < *until);
                !names.is_empty()
            });
            let read = shard.read_stale(|view| {
                let due = view.machine.due_schedules(view.now);
                let mut due: Vec<_> = due
                    .filter(|(id, _, it)| {
                        paused.get(id).is_none_or(|names| !names.contains_key(&it.name))
                    })
                    .collect();
                due.sort_by_key(|(.., schedule)| schedule.next);
                let due = due.into_iter().take(MAX_RUNS_PER_ROUND);
                (
                    view.now,
                    due.map(|(id, name, it)| (id, name.to_owned(), it.clone())).collect::<Vec<_>>(),
                )
            });
            let Ok((now, due)) = read else { return };
            if due.is_empty() && paused.is_empty() {
                return;
            }
            let runs =
                due.iter().map(|(id, name, it)| self.run_schedule(&shard, (*id, name), it, now));
            let mut has_sent = false;
            for ((id, queue, schedule), result) in due.iter().zip(join_all(runs).await) {
                match result {
                    Ok(()) => has_sent = true,
                    Err(error) if error == Refusal::ScheduleNotDue.into() => {}
                    Err(error @ ServiceError::Refused { .. }) => {
                        tracing::warn!(queue, schedule = schedule.name, %error, "a schedule is late");
                        paused
                            .entry(*id)
                            .or_default()
                            .insert(schedule.name.clone(), Instant::now() + REFUSAL_PAUSE);
                    }
                    Err(_) => {}
                }
            }
            if !has_sent {
                sleep(Duration::from_millis(250)).await;
            }
        }
    }

    async fn run_schedule(
        &self,
        shard: &RaftGroup<QueueMachine>,
        (queue, name): (QueueId, &str),
        schedule: &Schedule,
        now: TimestampMs,
    ) -> ServiceResult<()> {
        shard.check_disk_space().map_err(ServiceError::not_applied)?;
        let due = schedule.next.ok_or(Refusal::ScheduleNotDue)?;
        let after = due.max(TimestampMs(now.0.saturating_sub(MAX_CATCH_UP_MS)));
        let run = ScheduleRun {
            name: schedule.name.clone(),
            revision: schedule.revision,
            next: due_after(&schedule.cron, &schedule.time_zone, after)?,
            message: message_for(name, wire_schedule(schedule), due)?,
        };
        self.propose(shard, RequestId::NONE, &Command::RunSchedule { queue, run }).await.map(drop)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn due_times(cron: &str, zone: &str, from: &str, count: usize) -> Vec<String> {
        let from = from.parse::<Timestamp>().expect("a time").as_millisecond().unsigned_abs();
        let next = |time: &TimestampMs| due_after(cron, zone, *time).expect("a valid schedule");
        let times = std::iter::successors(Some(TimestampMs(from)), next).skip(1).take(count);
        times.map(|time| timestamp(time).to_string()).collect()
    }

    #[test]
    fn a_fixed_time_is_due_once_on_the_days_when_the_clock_changes() {
        let berlin = |cron, from| due_times(cron, "Europe/Berlin", from, 2);
        let spring = ["2027-03-28T01:00:00Z", "2027-03-29T00:30:00Z"];
        assert_eq!(berlin("30 2 * * *", "2027-03-27T12:00:00Z"), spring);
        let autumn = ["2027-10-31T00:30:00Z", "2027-11-01T01:30:00Z"];
        assert_eq!(berlin("30 2 * * *", "2027-10-30T12:00:00Z"), autumn);
        let hourly = ["2027-10-31T00:30:00Z", "2027-10-31T01:30:00Z"];
        assert_eq!(berlin("30 * * * *", "2027-10-31T00:00:00.5Z"), hourly);
    }

    #[test]
    fn invalid_schedules_are_refused() {
        for (cron, zone) in
            [("", "UTC"), ("61 * * * *", "UTC"), ("@daily", "Mars"), ("@daily", "../x")]
        {
            assert!(due_after(cron, zone, TimestampMs(0)).is_err(), "{cron} {zone}");
        }
        assert_eq!(due_after("0 0 30 2 *", "UTC", TimestampMs(0)), Ok(None));
    }
}
