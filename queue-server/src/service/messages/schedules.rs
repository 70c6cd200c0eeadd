//! Schedules: the calls that manage them, and the tasks that send their messages.
//!
//! Each queue with a due schedule has a task of its own. So one that is refused or throttled delays
//! no other, and they take turns as the calls of clients do.

use std::collections::BTreeMap;
use std::time::Duration;

use bytes::Bytes;
use futures::future::join_all;
use tercet_machine::{RequestId, ShardId, TimestampMs};
use tercet_proto::controls::{DELIVER_AT, UNIQUE_MODE};
use tercet_proto::queue::v1::{self as wire, *};
use tercet_queue_core::IdempotencyKey;
use tercet_queue_core::{
    Command, Creator, NewMessage, QueueId, QueueMachine, Refusal, Reply, Schedule, ScheduleRun,
    UniqueMode, is_fifo,
};
use tercet_replica::RaftGroup;
use tokio::task::JoinHandle;
use tokio::time::{Instant, sleep};

use crate::service::access::data_keys::NO_DATA_KEY;
use crate::service::convert::{new_message, stored_body, wire_message_attribute};
use crate::service::error::{ServiceError, ServiceRefusal, ServiceResult};
use crate::service::leader::leader_call::WithAuthor;
use crate::service::leader::shard_leader::ShardLeader;
use crate::service::messages::cron::{due_after, timestamp};
use crate::service::parts::matchers::run_on;
use crate::service::state::QueueService;
use crate::sns::uuid_of;

/// After an outage, due times that are overdue by more than this are skipped, except for the first.
const MAX_CATCH_UP_MS: u64 = 3_600_000;
/// The schedules of one queue that run at once.
const MAX_RUNS_PER_ROUND: usize = 32;
/// The pause after a round in which no message was sent.
const RETRY_PAUSE: Duration = Duration::from_millis(250);
/// The pause after a queue has refused the message of a schedule.
const REFUSAL_PAUSE: Duration = Duration::from_secs(10);

/// Errors: `NotApplied` while this node lacks the schedule's data key.
fn wire_schedule(service: &QueueService, schedule: &Schedule) -> ServiceResult<wire::Schedule> {
    let Some(opened) = service.node().data_keys.open(&schedule.body) else {
        return Err(ServiceError::not_applied(NO_DATA_KEY));
    };

    let (body, attributes) = schedule.split_body(opened);
    let attributes = attributes.into_iter().map(wire_message_attribute);
    let Schedule { name, cron, time_zone, group, .. } = schedule.clone();
    Ok(wire::Schedule { name, cron, time_zone, body, attributes: attributes.collect(), group })
}

/// The message that a schedule of `queue` sends for the time `due`.
pub(in crate::service) fn message_for(
    queue: &str,
    schedule: wire::Schedule,
    due: TimestampMs,
) -> ServiceResult<NewMessage> {
    let wire::Schedule { name, body, attributes, group, .. } = schedule;
    let uuid = uuid_of(&format!("{queue}/{name}/{}", due.0));
    let body = match str::from_utf8(&body) {
        Ok(text) => fill_placeholders(text, due, &uuid),
        Err(_) => body,
    };

    let mut message = wire::NewMessage { body, attributes, ..wire::NewMessage::default() };
    if is_fifo(queue) {
        message.group = if group.is_empty() { name } else { group };
        message.dedup_id = uuid;
    } else {
        message.tenant = group;
    }

    let has_mode = message.attributes.iter().any(|attribute| attribute.name == UNIQUE_MODE);
    let mut message = new_message(message, is_fifo(queue))?;
    // By default the unique key is held until the message is deleted, so that a run cannot overlap
    // with the one before it.
    if !has_mode && !message.unique_key.is_empty() {
        message.unique_mode = UniqueMode::UntilDeleted;
    }
    Ok(message)
}

fn fill_placeholders(text: &str, due: TimestampMs, uuid: &str) -> Bytes {
    let due_at = timestamp(due).to_string();
    Bytes::from(text.replace("<tercet.due-at>", &due_at).replace("<tercet.uuid>", uuid))
}

/// Creates or replaces a schedule. Refuses: `ValueMissing`, `FieldUnusable`, `ScheduleInvalid`.
pub(in crate::service) async fn put_schedule_in(
    leader: ShardLeader<'_>,
    WithAuthor { call, author }: WithAuthor<PutScheduleRequest>,
) -> ServiceResult<PutScheduleReply> {
    let shard = leader.shard;
    let given = checked_schedule(call.schedule.ok_or(ServiceRefusal::ValueMissing)?)?;

    let (queue, request) = leader.resolve_ids(&call.queue, call.request).await?;
    let now = shard.read_stale(|view| view.now)?;
    let next = find_due_time(leader.service, &call.queue, &given, now, now).await?;
    let next = next.ok_or_else(|| never_due(&given))?;

    let command = schedule_command(queue, given.clone(), next, author.creator())?;
    // The placeholders are shorter than what replaces them, so the size of a real message is
    // checked too.
    let message = message_for(&call.queue, given, next)?;
    shard.with_machine(|machine| machine.check_scheduled_size(queue, &message))??;

    leader.propose_change(request, &command).await?;
    Ok(PutScheduleReply { next_ms: next.0 })
}

/// Checks the attributes of a schedule, and fills in its time zone. Refuses: `FieldUnusable`.
pub(in crate::service) fn checked_schedule(
    mut given: wire::Schedule,
) -> ServiceResult<wire::Schedule> {
    if given.attributes.iter().any(|attribute| attribute.name == DELIVER_AT) {
        let reason = "a schedule cannot have the attribute tercet.deliver-at";
        return Err(ServiceRefusal::FieldUnusable.because(reason));
    }
    if given.attributes.len() > 10 {
        return Err(ServiceRefusal::FieldUnusable.because("a schedule has at most 10 attributes"));
    }

    if given.time_zone.is_empty() {
        given.time_zone = "UTC".to_owned();
    }
    Ok(given)
}

/// The refusal of a schedule that has no next due time.
pub(in crate::service) fn never_due(schedule: &wire::Schedule) -> ServiceError {
    ServiceRefusal::ScheduleInvalid.because(format!("{:?} is never due", schedule.cron))
}

/// The command that stores a schedule. Refuses: as [`Command::check_sizes`].
pub(in crate::service) fn schedule_command(
    queue: QueueId,
    given: wire::Schedule,
    next: TimestampMs,
    creator: Creator,
) -> ServiceResult<Command> {
    let wire::Schedule { name, cron, time_zone, body, attributes, group } = given;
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
        is_suspended: false,
        skips_next: false,
        is_paused: false,
        sealed_size: None,
        creator,
    };

    let command = Command::PutSchedule { queue, schedule };
    command.check_sizes()?;
    Ok(command)
}

pub(in crate::service) async fn list_schedules_in(
    leader: ShardLeader<'_>,
    call: ListSchedulesRequest,
) -> ServiceResult<ListSchedulesReply> {
    let shard = leader.shard;
    let (queue, _) = leader.resolve_ids(&call.queue, None).await?;
    let stored: Vec<_> =
        shard.read(|view| view.machine.schedules(queue).cloned().collect()).await?;

    let mut schedules = Vec::new();
    for schedule in stored.iter().filter(|schedule| schedule.name > call.after) {
        schedules.push(schedule_status(leader.service, schedule)?);
    }
    Ok(ListSchedulesReply { schedules, next: String::new() })
}

fn schedule_status(service: &QueueService, schedule: &Schedule) -> ServiceResult<ScheduleStatus> {
    let next_ms = match schedule.next {
        Some(next) if !schedule.is_paused => next.0,
        _ => 0,
    };

    Ok(ScheduleStatus {
        schedule: Some(wire_schedule(service, schedule)?),
        next_ms,
        paused: schedule.is_paused,
        last_ms: schedule.last.map_or(0, |time| time.0),
    })
}

pub(in crate::service) async fn delete_schedule_in(
    leader: ShardLeader<'_>,
    DeleteScheduleRequest { queue, name, request }: DeleteScheduleRequest,
) -> ServiceResult<DeleteScheduleReply> {
    let (queue, request) = leader.resolve_ids(&queue, request).await?;
    leader.propose_change(request, &Command::DeleteSchedule { queue, name }).await?;
    Ok(DeleteScheduleReply {})
}

pub(in crate::service) async fn pause_schedule_in(
    leader: ShardLeader<'_>,
    call: PauseScheduleRequest,
) -> ServiceResult<PauseScheduleReply> {
    let (queue, request) = leader.resolve_ids(&call.queue, call.request).await?;
    let name = call.name;

    let command = if call.paused {
        Command::PauseSchedule { queue, name }
    } else {
        let (schedule, now) = read_schedule(leader, queue, &name).await?;
        let former = schedule.next.unwrap_or(now);
        let definition = wire_schedule(leader.service, &schedule)?;
        // The due times that have passed during the pause are skipped.
        let next = if former > now {
            Some(former)
        } else {
            find_due_time(leader.service, &call.queue, &definition, former, now).await?
        };
        Command::ResumeSchedule { queue, name, revision: schedule.revision, next }
    };

    leader.propose_change(request, &command).await?;
    Ok(PauseScheduleReply {})
}

/// Sends the message of a schedule now, whatever its due time.
pub(in crate::service) async fn run_schedule_in(
    leader: ShardLeader<'_>,
    call: RunScheduleRequest,
) -> ServiceResult<RunScheduleReply> {
    let (queue, request) = leader.resolve_ids(&call.queue, None).await?;
    leader.shard.check_disk_space().map_err(ServiceError::not_applied)?;
    let (schedule, now) = read_schedule(leader, queue, &call.name).await?;

    // The UUID is derived from the time, and due times are whole seconds. This run avoids a whole
    // second, so that its UUID differs from that of every scheduled run.
    let time = if now.0.is_multiple_of(1_000) { now.plus(1) } else { now };

    let messages = vec![message_for(&call.queue, wire_schedule(leader.service, &schedule)?, time)?];
    let command = Command::send(queue, IdempotencyKey::parse(&call.idempotency_key)?, messages);

    match leader.propose(request, &command).await?.reply {
        Reply::Sent { ids, sent, duplicates, .. } => Ok(RunScheduleReply {
            id: ids.first().map_or(0, |id| id.0),
            sent_ms: sent.first().map_or(0, |time| time.0),
            duplicate: !duplicates.is_empty(),
            message_id: String::new(),
        }),
        other => Err(other.into()),
    }
}

/// A schedule, and the time of its shard.
async fn read_schedule(
    leader: ShardLeader<'_>,
    queue: QueueId,
    name: &str,
) -> ServiceResult<(Schedule, TimestampMs)> {
    let read =
        leader.shard.read(|view| (view.machine.find_schedule(queue, name).cloned(), view.now));
    let (schedule, now) = read.await?;
    Ok((schedule?, now))
}

/// Tries each due schedule of a shard once. Returns whether any has advanced to its next due time.
pub(in crate::service) async fn run_due_schedules(
    service: &QueueService,
    shard: &RaftGroup<QueueMachine>,
) -> bool {
    let Some(DueQueues { queues, .. }) = due_queues(shard) else { return false };

    let mut has_advanced = false;
    for (queue, name) in queues {
        let runner = ScheduleRunner { service: service.clone(), shard: shard.clone(), queue, name };
        let Some((now, due)) = runner.due_schedules(&BTreeMap::new(), usize::MAX) else { continue };
        for schedule in &due {
            has_advanced |= match runner.send(schedule, now).await {
                Ok(()) => true,
                // The queue's own task was faster.
                Err(error) => error.is_refusal(Refusal::ScheduleNotDue),
            };
        }
    }
    has_advanced
}

/// The queues of a shard that have a due schedule.
struct DueQueues {
    /// The time of the shard.
    now: TimestampMs,
    queues: Vec<(QueueId, String)>,
}

fn due_queues(shard: &RaftGroup<QueueMachine>) -> Option<DueQueues> {
    let is_restored = shard.is_restored();
    let read = shard.read_stale(|view| {
        let now = view.now;
        // Schedules are suspended after a restore. The state machine learns that only with the
        // first command.
        if is_restored {
            return DueQueues { now, queues: Vec::new() };
        }

        let due = view.machine.queues_with_due_schedules(now);
        DueQueues { now, queues: due.map(|(id, name)| (id, name.to_owned())).collect() }
    });
    read.ok()
}

/// Sends the messages of due schedules in the shards that this node leads. It never ends.
pub(crate) async fn run_schedules(service: QueueService) {
    let mut tasks: BTreeMap<(ShardId, QueueId), JoinHandle<()>> = BTreeMap::new();
    loop {
        tasks.retain(|_, task| !task.is_finished());

        let mut wait_ms = 1_000;
        for shard in service.node().shards().into_iter().filter(RaftGroup::is_leader) {
            let Some(DueQueues { now, queues }) = due_queues(&shard) else { continue };
            // Due times are whole seconds.
            wait_ms = wait_ms.min(1_000 - now.0 % 1_000);

            for (queue, name) in queues {
                tasks.entry((shard.id(), queue)).or_insert_with(|| {
                    let runner = ScheduleRunner {
                        service: service.clone(),
                        shard: shard.clone(),
                        queue,
                        name,
                    };
                    tercet_runtime::spawn(runner.run())
                });
            }
        }

        sleep(Duration::from_millis(wait_ms)).await;
    }
}

/// The first due time of a schedule of `queue` after `time`; see [`due_after`]. Its team pays for
/// the search.
async fn find_due_time(
    service: &QueueService,
    queue: &str,
    schedule: &wire::Schedule,
    start: TimestampMs,
    time: TimestampMs,
) -> ServiceResult<Option<TimestampMs>> {
    let node = service.node();
    let cron = schedule.cron.clone();
    let time_zone = schedule.time_zone.clone();
    let party = node.quotas.party_of(queue);
    run_on(&node.pool, &party, move || due_after(&cron, &time_zone, start, time)).await?
}

/// Runs the schedules of one queue.
struct ScheduleRunner {
    service: QueueService,
    shard: RaftGroup<QueueMachine>,
    queue: QueueId,
    name: String,
}

impl ScheduleRunner {
    /// Runs for as long as any schedule is due.
    async fn run(self) {
        let mut paused: BTreeMap<String, Instant> = BTreeMap::new();
        let mut round_size = MAX_RUNS_PER_ROUND;
        let mut has_reported_throttling = false;

        while self.shard.is_leader() {
            paused.retain(|_, until| Instant::now() < *until);
            let Some((now, due)) = self.due_schedules(&paused, round_size) else { return };
            if due.is_empty() && paused.is_empty() {
                return;
            }

            let results = join_all(due.iter().map(|schedule| self.send(schedule, now))).await;
            round_size = MAX_RUNS_PER_ROUND;
            for (schedule, result) in due.iter().zip(&results) {
                match result {
                    Err(error) if error.is_refusal(Refusal::ScheduleNotDue) => {}
                    Err(error @ ServiceError::Refused { .. }) => {
                        self.report_late(schedule, error);
                        paused.insert(schedule.name.clone(), Instant::now() + REFUSAL_PAUSE);
                    }
                    Err(error @ ServiceError::RateLimited { .. }) => {
                        round_size = 1;
                        if !has_reported_throttling {
                            has_reported_throttling = true;
                            self.report_late(schedule, error);
                        }
                    }
                    Ok(()) | Err(_) => {}
                }
            }

            if !results.iter().any(Result::is_ok) {
                sleep(RETRY_PAUSE).await;
            }
        }
    }

    /// The shard's time, and up to `count` schedules that are due and not paused, the earliest
    /// first.
    fn due_schedules(
        &self,
        paused: &BTreeMap<String, Instant>,
        count: usize,
    ) -> Option<(TimestampMs, Vec<Schedule>)> {
        let read = self.shard.read_stale(|view| {
            // The queue may have been deleted, or have migrated.
            if view.machine.queue_id(&self.name) != Some(self.queue) {
                return None;
            }

            let schedules = view.machine.schedules(self.queue);
            let due = schedules.filter(|it| it.is_due(view.now) && !paused.contains_key(&it.name));
            let mut due: Vec<_> = due.collect();
            due.sort_by_key(|schedule| schedule.next);
            Some((view.now, due.into_iter().take(count).cloned().collect()))
        });
        read.ok().flatten()
    }

    /// Sends the message of a due schedule, and sets its next due time, in one command.
    async fn send(&self, schedule: &Schedule, now: TimestampMs) -> ServiceResult<()> {
        let Self { service, shard, queue, name } = self;
        shard.check_disk_space().map_err(ServiceError::not_applied)?;

        let due = schedule.next.ok_or(Refusal::ScheduleNotDue)?;
        let after = due.max(TimestampMs(now.0.saturating_sub(MAX_CATCH_UP_MS)));
        let definition = wire_schedule(service, schedule)?;
        let run = ScheduleRun {
            name: schedule.name.clone(),
            revision: schedule.revision,
            next: find_due_time(service, name, &definition, due, after).await?,
            message: message_for(name, definition, due)?,
        };

        let command = Command::RunSchedule { queue: *queue, run };
        ShardLeader { service, shard }.propose(RequestId::NONE, &command).await.map(drop)
    }

    fn report_late(&self, schedule: &Schedule, error: &ServiceError) {
        tracing::warn!(queue = self.name, schedule = schedule.name, %error, "a schedule is late");
    }
}
