//! Schedules: the calls that manage them, and the tasks that send their messages.
//!
//! Each queue with a due schedule has a task of its own. So one that is refused or throttled delays no
//! other, and they take turns as the calls of clients do.

use std::collections::BTreeMap;
use std::time::Duration;

use bytes::Bytes;
use futures::future::join_all;
use tercet_machine::{RequestId, ShardId, TimestampMs};
use tercet_proto::controls::{DELIVER_AT, UNIQUE_MODE};
use tercet_proto::queue::v1::{self as wire, *};
use tercet_queue_core::IdempotencyKey;
use tercet_queue_core::{
    Command, NewMessage, QueueId, QueueMachine, Refusal, Reply, Schedule, ScheduleRun, UniqueMode,
    is_fifo,
};
use tercet_replica::RaftGroup;
use tokio::task::JoinHandle;
use tokio::time::{Instant, sleep};

use crate::service::access::data_keys::NO_DATA_KEY;
use crate::service::convert::{new_message, stored_body};
use crate::service::error::{ServiceError, ServiceRefusal, ServiceResult, ensure_honoured};
use crate::service::leader::leader_call::WithAuthor;
use crate::service::leader::shard_leader::ShardLeader;
use crate::service::messages::cron::{due_after, timestamp};
use crate::service::parts::matchers::run_on;
use crate::service::state::QueueService;
use crate::sns::uuid_of;

/// Of the due times that are later than this, only the first is sent.
const MAX_CATCH_UP_MS: u64 = 3_600_000;
/// The schedules of one queue that run at once.
const MAX_RUNS_PER_ROUND: usize = 32;
/// The pause after a round in which no message was sent.
const RETRY_PAUSE: Duration = Duration::from_millis(250);
/// The pause after a queue has refused the message of a schedule.
const REFUSAL_PAUSE: Duration = Duration::from_secs(10);

/// Errors: `NotApplied` while this node lacks the schedule's data key.
fn wire_schedule(service: &QueueService, schedule: &Schedule) -> ServiceResult<wire::Schedule> {
    let opened = service.node().data_keys.open(&schedule.body);
    let opened = opened.ok_or_else(|| ServiceError::not_applied(NO_DATA_KEY))?;
    let (body, attributes) = schedule.split_body(opened);
    let attributes = attributes.into_iter().map(|it| MessageAttribute {
        name: it.name,
        data_type: it.data_type,
        value: it.value,
    });
    let Schedule { name, cron, time_zone, group, .. } = schedule.clone();
    Ok(wire::Schedule { name, cron, time_zone, body, attributes: attributes.collect(), group })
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
    let has_mode = message.attributes.iter().any(|attribute| attribute.name == UNIQUE_MODE);
    let mut message = new_message(message, is_fifo(queue))?;
    // Otherwise a run could overlap with the one before it.
    if !has_mode && !message.unique_key.is_empty() {
        message.unique_mode = UniqueMode::UntilDeleted;
    }
    Ok(message)
}

pub(in crate::service) async fn put_schedule_in(
    leader: ShardLeader<'_>,
    WithAuthor { call, author }: WithAuthor<PutScheduleRequest>,
) -> ServiceResult<PutScheduleReply> {
    let shard = leader.shard;
    let mut given = call.schedule.ok_or(ServiceRefusal::ValueMissing)?;
    let has_time = given.attributes.iter().any(|attribute| attribute.name == DELIVER_AT);
    ensure_honoured(!has_time, "a schedule cannot have the attribute tercet.deliver-at")?;
    ensure_honoured(given.attributes.len() <= 10, "a schedule has at most 10 attributes")?;
    if given.time_zone.is_empty() {
        given.time_zone = "UTC".to_owned();
    }
    let (queue, _) = leader.resolve_ids(&call.queue, None).await?;
    let now = shard.read_stale(|view| view.now)?;
    let next = find_due_time(leader.service, &call.queue, &given, now, now).await?;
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
        is_paused: false,
        sealed_size: None,
        creator: author.creator(),
    };
    let command = Command::PutSchedule { queue, schedule };
    command.check_sizes()?;
    // The placeholders are shorter than what replaces them.
    let message = message_for(&call.queue, given, next)?;
    shard.with_machine(|machine| machine.check_scheduled_size(queue, &message))??;
    leader.propose_change(RequestId::NONE, &command).await?;
    Ok(PutScheduleReply { next_ms: next.0 })
}

pub(in crate::service) async fn list_schedules_in(
    leader: ShardLeader<'_>,
    call: ListSchedulesRequest,
) -> ServiceResult<ListSchedulesReply> {
    let shard = leader.shard;
    let (queue, _) = leader.resolve_ids(&call.queue, None).await?;
    let status = |schedule: &Schedule| {
        Ok(ScheduleStatus {
            schedule: Some(wire_schedule(leader.service, schedule)?),
            next_ms: schedule.next.filter(|_| !schedule.is_paused).map_or(0, |time| time.0),
            paused: schedule.is_paused,
            last_ms: schedule.last.map_or(0, |time| time.0),
        })
    };
    let stored: Vec<_> =
        shard.read(|view| view.machine.schedules(queue).cloned().collect()).await?;
    let listed = stored.iter().filter(|schedule| schedule.name > call.after);
    let schedules = listed.map(status).collect::<ServiceResult<_>>()?;
    Ok(ListSchedulesReply { schedules, next: String::new() })
}

pub(in crate::service) async fn delete_schedule_in(
    leader: ShardLeader<'_>,
    DeleteScheduleRequest { queue, name }: DeleteScheduleRequest,
) -> ServiceResult<DeleteScheduleReply> {
    let (queue, request) = leader.resolve_ids(&queue, None).await?;
    leader.propose_change(request, &Command::DeleteSchedule { queue, name }).await?;
    Ok(DeleteScheduleReply {})
}

pub(in crate::service) async fn pause_schedule_in(
    leader: ShardLeader<'_>,
    call: PauseScheduleRequest,
) -> ServiceResult<PauseScheduleReply> {
    let (queue, request) = leader.resolve_ids(&call.queue, None).await?;
    let name = call.name;
    let command = if call.paused {
        Command::PauseSchedule { queue, name }
    } else {
        let (schedule, now) = read_schedule(leader, queue, &name).await?;
        let former = schedule.next.unwrap_or(now);
        let definition = wire_schedule(leader.service, &schedule)?;
        let next = match former > now {
            true => Some(former),
            false => find_due_time(leader.service, &call.queue, &definition, former, now).await?,
        };
        Command::ResumeSchedule { queue, name, revision: schedule.revision, next }
    };
    leader.propose_change(request, &command).await?;
    Ok(PauseScheduleReply {})
}

pub(in crate::service) async fn run_schedule_in(
    leader: ShardLeader<'_>,
    call: RunScheduleRequest,
) -> ServiceResult<RunScheduleReply> {
    let (queue, request) = leader.resolve_ids(&call.queue, None).await?;
    leader.shard.check_disk_space().map_err(ServiceError::not_applied)?;
    let (schedule, now) = read_schedule(leader, queue, &call.name).await?;
    // Due times are whole seconds. This run must not get the UUID of one.
    let time = now.plus(now.0.is_multiple_of(1_000).into());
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

/// Tries each schedule of a shard once that is due now. Returns whether any has moved on.
pub(in crate::service) async fn run_due_schedules(
    service: &QueueService,
    shard: &RaftGroup<QueueMachine>,
) -> bool {
    let mut has_moved_on = false;
    for (queue, name) in due_queues(shard).map(|(_, queues)| queues).unwrap_or_default() {
        let runner = ScheduleRunner { service: service.clone(), shard: shard.clone(), queue, name };
        let Some((now, due)) = runner.due_schedules(&BTreeMap::new(), usize::MAX) else { continue };
        for schedule in &due {
            let error = runner.send(schedule, now).await.err();
            has_moved_on |= error.is_none_or(|error| error.is_refusal(Refusal::ScheduleNotDue));
        }
    }
    has_moved_on
}

/// The time of a shard, and its queues with a schedule that is due then.
fn due_queues(shard: &RaftGroup<QueueMachine>) -> Option<(TimestampMs, Vec<(QueueId, String)>)> {
    let is_restored = shard.is_restored();
    let read = shard.read_stale(|view| {
        // The state machine learns of a restore only with the first command.
        let queues = view.machine.queues_with_due_schedules(view.now).filter(|_| !is_restored);
        (view.now, queues.map(|(id, name)| (id, name.to_owned())).collect())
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
            let Some((now, queues)) = due_queues(&shard) else { continue };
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

/// The first due time of a schedule of `queue` after `time`; see [`due_after`]. Its team pays for the
/// search.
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
                        if !std::mem::replace(&mut has_reported_throttling, true) {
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

    /// The shard's time, and up to `count` schedules that are due and not paused, the earliest first.
    fn due_schedules(
        &self,
        paused: &BTreeMap<String, Instant>,
        count: usize,
    ) -> Option<(TimestampMs, Vec<Schedule>)> {
        let read = self.shard.read_stale(|view| {
            let schedules = view.machine.schedules(self.queue);
            let due = schedules.filter(|it| it.is_due(view.now) && !paused.contains_key(&it.name));
            let mut due: Vec<_> = due.collect();
            due.sort_by_key(|schedule| schedule.next);
            let is_here = view.machine.queue_id(&self.name) == Some(self.queue);
            is_here.then(|| (view.now, due.into_iter().take(count).cloned().collect()))
        });
        read.ok().flatten()
    }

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
