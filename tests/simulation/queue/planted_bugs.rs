//! Tests of the simulation itself. Each plants a bug from outside the servers, and the expected
//! invariant must report it. The bugs inside them are in `tests/mutants.patch`.

use std::time::Duration;

use bytes::Bytes;
use tercet_machine::{Context, Interceptor, Machine as _, Rows, ShardId, intercept};
use tercet_queue_core::IdempotencyKey;
use tercet_queue_core::{
    Attributes, Command, NewMessage, QueueId, QueueMachine, Refusal, Reply, SettleAction,
    TopicCommand, UniqueMode,
};
use tokio::time::sleep;

use super::bystander::Hog;
use super::plan::{Feature, Plan};
use super::run::run_plan;
use crate::harness::cluster::Cluster;
use crate::harness::nemesis::{Fault, Links, inject_faults};
use crate::harness::node::Stop;
use crate::harness::seeds::assert_reported;
use crate::harness::world::Report;

/// A bug that affects only some commands hits every nth log entry.
const TRIGGER_INTERVAL: u64 = 3;

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Bug {
    /// Acknowledges a batch, and stores only its first message.
    LosesSends,
    ForgetsDeletes,
    ShortensVisibility,
    ReusesReceipts,
    IgnoresDelays,
    IgnoresGroups,
    DuplicatesSends,
    /// Writes a row that differs between replicas.
    Diverges,
    IgnoresFilters,
    KeepsOldFilters,
    /// Takes a repeated publish for a new one.
    ForgetsPublishes,
    ReversesPublishes,
    RaisesMaxInFlight,
    RaisesRates,
    IgnoresPauses,
    IgnoresBackoff,
    /// Delivers nothing from a queue while many of its messages wait.
    CountsWaitingAsInFlight,
    RepeatsDueTimes,
    SkipsDueTimes,
    /// Delivers nothing from the queues that probe a node.
    RefusesProbes,
    /// Confirms the records of another shard without applying them.
    DropsRecords,
    /// Stores a send, and says that it has not.
    DeniesSends,
    /// Copies a message to the dead-letter queue, and keeps it.
    KeepsDeadLetters,
    /// Answers a send with the ids in another order.
    SwapsMessageIds,
    IgnoresUniqueKeys,
    /// Holds each unique key until its message is deleted.
    KeepsUniqueKeys,
    /// Stores a message beside the one that it should replace.
    ReplacesNothing,
    /// Takes no visibility timeout of 0 for a failure.
    ReleasesWithoutBackoff,
    /// Writes an override into the attribute, where a deployment undoes it.
    MergesOverrides,
    KeepsOverrides,
    DropsUndeliveredCopies,
    IgnoresPausesOfSchedules,
    CommitsRollbacks,
    /// Asks about a half message only once.
    StopsChecking,
    /// Acknowledges a message only while its lease lasts.
    RefusesLateAcks,
}

fn change_attributes(bug: Bug, attributes: &mut Attributes) {
    match bug {
        Bug::RaisesMaxInFlight => {
            attributes.max_in_flight *= 2;
            attributes.tenant_max_in_flight *= 2;
        }
        Bug::RaisesRates => {
            attributes.max_rate.count *= 2;
            attributes.tenant_max_rate.count *= 2;
        }
        Bug::IgnoresBackoff => attributes.backoff.min_ms /= 10,
        _ => {}
    }
}

fn change_unique_key(bug: Bug, message: &mut NewMessage) {
    let replaces = message.unique_mode == UniqueMode::Replace;
    match bug {
        Bug::IgnoresUniqueKeys if !replaces => message.unique_key.clear(),
        Bug::ReplacesNothing if replaces => message.unique_key.clear(),
        Bug::KeepsUniqueKeys if !replaces => message.unique_mode = UniqueMode::UntilDeleted,
        _ => {}
    }
}

fn change_command(bug: Bug, context: &Context, command: &mut Command) {
    let is_triggered = context.index.0.is_multiple_of(TRIGGER_INTERVAL);
    match (bug, command) {
        (_, Command::CreateQueue { attributes, .. }) => change_attributes(bug, attributes),
        (Bug::LosesSends, Command::SendWithKey { messages, .. }) if is_triggered => {
            let first = messages[0].clone();
            messages.fill(first);
        }
        (Bug::IgnoresDelays, Command::SendWithKey { messages, .. }) => {
            messages.iter_mut().for_each(|message| message.delay_ms = None);
        }
        (Bug::IgnoresGroups, Command::SendWithKey { messages, .. }) => {
            messages.iter_mut().for_each(|message| message.group.clone_from(&message.dedup_id));
        }
        (Bug::ForgetsDeletes, Command::Settle { settlements, .. }) if is_triggered => {
            for settlement in settlements.iter_mut().filter(|it| it.action == SettleAction::AckLate)
            {
                settlement.action = SettleAction::Return;
            }
        }
        (Bug::CommitsRollbacks, Command::Confirm { is_commit, .. }) => *is_commit = true,
        (Bug::RefusesLateAcks, Command::Settle { settlements, .. }) => {
            settlements.iter_mut().for_each(|settlement| settlement.message = None);
        }
        (Bug::ShortensVisibility, Command::ReceiveWithKey { lease_ms, .. }) => *lease_ms = Some(50),
        (Bug::IgnoresPauses, Command::SetQueueAttributes { changes, .. }) => {
            changes.is_paused = None;
        }
        (
            Bug::IgnoresUniqueKeys | Bug::KeepsUniqueKeys | Bug::ReplacesNothing,
            Command::SendWithKey { messages, .. },
        ) => {
            messages.iter_mut().for_each(|message| change_unique_key(bug, message));
        }
        (Bug::ReleasesWithoutBackoff, Command::Settle { settlements, .. }) => {
            for it in settlements.iter_mut().filter(|it| it.action == SettleAction::SetLease(0)) {
                it.action = SettleAction::Nack { delay_ms: 0, failed: false };
            }
        }
        (Bug::MergesOverrides, Command::SetQueueAttributes { changes, .. }) => {
            changes.is_paused = changes.overrides.pop().map(|_| true).or(changes.is_paused);
        }
        (Bug::KeepsOverrides, Command::SetQueueAttributes { changes, .. }) => {
            changes.overrides.iter_mut().for_each(|it| it.until = None);
        }
        (
            Bug::DropsUndeliveredCopies,
            Command::Topic(TopicCommand::Subscribe { attributes, .. }),
        ) => {
            attributes.dead_letter = None;
        }
        (Bug::SkipsDueTimes, Command::RunSchedule { run, .. }) if is_triggered => {
            run.next = run.next.map(|next| next.plus(1_000));
        }
        (Bug::ReusesReceipts, Command::ReceiveWithKey { key, count, lease_ms, .. }) => {
            *key = IdempotencyKey::of("always the same");
            *count = 1;
            *lease_ms = Some(8_000);
        }
        (Bug::RefusesProbes, Command::ReceiveWithKey { count, .. }) => *count = 0,
        (Bug::IgnoresFilters, Command::Topic(TopicCommand::Subscribe { attributes, .. })) => {
            attributes.filter_policy.clear();
        }
        (Bug::KeepsOldFilters, Command::Topic(TopicCommand::SetSubscription { changes, .. }))
            if is_triggered =>
        {
            changes.filter_policy = None;
        }
        (
            Bug::ReversesPublishes,
            Command::Topic(TopicCommand::Publish { messages, options, .. }),
        ) => {
            messages.reverse();
            options.matches.recipients.reverse();
        }
        (Bug::ForgetsPublishes, Command::Topic(TopicCommand::Publish { messages, .. })) => {
            for message in messages {
                message.dedup_id = format!("{}/{}", message.dedup_id, context.index.0);
            }
        }
        _ => {}
    }
}

/// What the bug does besides the command.
fn extra_command(bug: Bug, command: &Command) -> Option<Command> {
    match (bug, command) {
        (Bug::DuplicatesSends, Command::SendWithKey { queue, messages, .. }) => {
            Some(Command::Send { queue: *queue, messages: messages.clone() })
        }
        (Bug::KeepsDeadLetters, Command::SendWithKey { queue, messages, .. }) => {
            // The dead-letter queue was created just before.
            Some(Command::Send { queue: QueueId(queue.0 - 1), messages: messages.clone() })
        }
        (Bug::RepeatsDueTimes, Command::RunSchedule { queue, run }) => {
            Some(Command::Send { queue: *queue, messages: vec![run.message.clone()] })
        }
        _ => None,
    }
}

impl Interceptor<QueueMachine> for Bug {
    fn apply(
        &self,
        machine: &mut QueueMachine,
        context: &Context,
        mut command: Command,
        rows: &mut Rows,
    ) -> Reply {
        let is_triggered = context.index.0.is_multiple_of(TRIGGER_INTERVAL);
        let extra = extra_command(*self, &command).filter(|_| is_triggered);
        change_command(*self, context, &mut command);
        if let (Self::CountsWaitingAsInFlight, Command::ReceiveWithKey { queue, .. }) =
            (self, &command)
            && machine.status(*queue).is_some_and(|status| status.counts.delayed > 20)
        {
            return Reply::Refused(Refusal::TooManyLeased);
        }
        if let (Self::IgnoresPausesOfSchedules, Command::PauseSchedule { .. }) = (self, &command) {
            return Reply::Done;
        }
        let mut reply = machine.apply(context, command, rows);
        if let Some(extra) = extra {
            machine.apply(context, extra, rows);
        }
        match (self, &mut reply) {
            (Self::DeniesSends, Reply::Sent { .. }) if is_triggered => {
                reply = Reply::Refused(Refusal::QueueMissing);
            }
            (Self::StopsChecking, Reply::TransactionChecks { checks }) => {
                checks.retain(|check| check.check_count == 1);
            }
            (Self::SwapsMessageIds, Reply::Sent { ids, .. }) => ids.reverse(),
            (Self::Diverges, _) => {
                let value = Bytes::copy_from_slice(&rand::random::<[u8; 8]>());
                rows.put(Bytes::from_static(&[0xee]), value);
            }
            _ => {}
        }
        reply
    }

    fn deliver(
        &self,
        machine: &mut QueueMachine,
        context: &Context,
        source: ShardId,
        record: tercet_queue_core::QueueRecord,
        rows: &mut Rows,
    ) -> Result<(), tercet_machine::RecordRejection> {
        if *self == Self::DropsRecords {
            Ok(())
        } else {
            machine.deliver(context, source, record, rows)
        }
    }
}

fn run_with_bug(bug: Bug, plan: Plan) -> Report {
    run_plan(plan, move || intercept(bug), inject_faults)
}

fn assert_detected(bug: Bug, feature: Feature, expected: &str) {
    assert_reported(&[expected], |seed| run_with_bug(bug, Plan::quiet(seed, feature)));
}

macro_rules! detects {
    ($($name:ident: $bug:ident, $feature:ident, $expected:literal;)*) => {
        $(#[test]
        fn $name() {
            assert_detected(Bug::$bug, Feature::$feature, $expected);
        })*
    };
}

detects! {
    lost_sends: LosesSends, DeadLetters, "lost: jobs";
    forgotten_deletes: ForgetsDeletes, DeadLetters, "redelivered";
    shortened_visibility: ShortensVisibility, Hoarding, "visibility";
    reused_receipts: ReusesReceipts, Hoarding, "receipt";
    ignored_delays: IgnoresDelays, DeadLetters, "early: jobs";
    ignored_message_groups: IgnoresGroups, Fifo, "order: ordered.fifo";
    duplicated_sends: DuplicatesSends, DeadLetters, "duplicate: jobs";
    diverging_replicas: Diverges, Migrations, "replicas";
    ignored_filters: IgnoresFilters, Topics, "unexpected: heavy";
    an_outdated_filter: KeepsOldFilters, Topics, "lost: chosen";
    duplicated_publishes: ForgetsPublishes, FifoTopics, "duplicate: even.fifo";
    reordered_publishes: ReversesPublishes, FifoTopics, "order: even.fifo";
    too_many_in_flight: RaisesMaxInFlight, QueueLimits, "in flight: limited";
    too_many_in_flight_for_a_tenant: RaisesMaxInFlight, TenantLimits, "in flight: fair";
    an_exceeded_rate: RaisesRates, QueueLimits, "rate: limited";
    an_exceeded_rate_of_a_tenant: RaisesRates, TenantLimits, "rate: fair";
    ignored_pauses: IgnoresPauses, QueueLimits, "pause";
    a_shortened_backoff: IgnoresBackoff, QueueLimits, "backoff";
    repeated_due_times: RepeatsDueTimes, Schedules, "duplicate: scheduled";
    skipped_due_times: SkipsDueTimes, Schedules, "lost: scheduled";
    a_refused_send_that_is_stored: DeniesSends, Hoarding, "refused";
    a_dead_letter_that_stays: KeepsDeadLetters, DeadLetters, "dead letter";
    changed_message_ids: SwapsMessageIds, DeadLetters, "message id: jobs";
    ignored_unique_keys: IgnoresUniqueKeys, UniqueKeys, "unique key";
    work_that_is_dropped_during_a_run: KeepsUniqueKeys, UniqueKeys, "lost: unique";
    a_replaced_message_that_stays: ReplacesNothing, UniqueKeys, "replaced";
    releases_without_a_backoff: ReleasesWithoutBackoff, QueueLimits, "backoff";
    a_deployment_that_undoes_an_operator: MergesOverrides, QueueLimits, "pause";
    an_override_that_never_ends: KeepsOverrides, QueueLimits, "lost: limited";
    copies_that_miss_their_dead_letter_queue: DropsUndeliveredCopies, Topics, "lost: undelivered";
    a_paused_schedule_that_sends: IgnoresPausesOfSchedules, PausedSchedules, "refused: paced";
    a_delivered_rollback: CommitsRollbacks, Transactions, "uncommitted: credits";
    a_transaction_that_is_given_up: StopsChecking, Transactions, "lost: credits";
    duplicated_half_messages: DuplicatesSends, Transactions, "duplicate: credits";
    refused_late_acks: RefusesLateAcks, Transactions, "unexpected: credits";
    forgotten_acks: ForgetsDeletes, Transactions, "redelivered: credits";
}

#[test]
fn a_ready_and_healthy_cluster_that_serves_nothing() {
    assert_reported(&["false readiness", "false health"], |seed| {
        run_with_bug(Bug::RefusesProbes, Plan::quiet(seed, Feature::Migrations))
    });
}

#[test]
fn copies_and_dead_letters_that_do_not_flow_to_another_shard() {
    assert_reported(&["no flow: copies", "no flow: dead letters"], |seed| {
        let mut plan = Plan::quiet(seed, Feature::Migrations);
        plan.cluster.units = 2;
        run_with_bug(Bug::DropsRecords, plan)
    });
}

#[test]
fn a_tenant_in_backoff_that_stops_its_queue() {
    assert_reported(&["bystander's timer: a delay in hog-backoff"], |seed| {
        run_with_bug(Bug::CountsWaitingAsInFlight, Plan::with_hog(seed, Hog::Backoff))
    });
}

#[test]
fn a_call_that_hangs() {
    let pause_in_secret = async |cluster: &Cluster| {
        cluster.inject(Fault::Links(Links::cut(vec![3], vec![1, 2])));
        cluster.node(3).set_paused(true);
    };
    assert_reported(&["slow failure"], |seed| {
        run_plan(Plan::quiet(seed, Feature::Migrations), || (), pause_in_secret)
    });
}

#[test]
fn synced_writes_that_all_disks_lose() {
    let lose_entries = async |cluster: &Cluster| {
        sleep(Duration::from_secs(6)).await;
        cluster.inject(Fault::Down { nodes: vec![1, 2, 3], stop: Stop::PowerFailure });
        cluster.nodes().iter().for_each(|it| it.disk.lose_synced_entries(ShardId(1), 8));
        cluster.heal_all();
    };
    assert_reported(&["lost"], |seed| {
        run_plan(Plan::quiet(seed, Feature::Hoarding), || (), lose_entries)
    });
}

#[test]
fn a_panic_of_a_node() {
    let cause_panic = async |cluster: &Cluster| cluster.node(1).disk.panic_on_next_write();
    assert_reported(&["panic"], |seed| {
        run_plan(Plan::quiet(seed, Feature::Fifo), || (), cause_panic)
    });
}
