//! Tests of the simulation itself. Each plants a bug, and the expected invariant must report it.

use std::cell::Cell;
use std::time::Duration;

use bytes::Bytes;
use tercet_machine::{Context, Rows};
use tercet_queue_core::planted_bug::{CorrectApply, plant_bug};
use tercet_queue_core::{Attributes, Command, DeliveryNumber, Reply, SettleAction, TopicCommand};
use tokio::time::sleep;

use crate::cluster::Stop;
use crate::nemesis::{Faults, inject_faults};
use crate::plan::{Feature, Plan};
use crate::run::{Report, Run, run_plan};

/// A single seed may not trigger a bug.
const SEEDS: std::ops::Range<u64> = 1..6;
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
    /// Takes a repeated publish for a new one.
    ForgetsPublishes,
    ReversesPublishes,
    RaisesMaxInFlight,
    RaisesRates,
    IgnoresPauses,
    IgnoresBackoff,
    RepeatsDueTimes,
    SkipsDueTimes,
}

thread_local! {
    static BUG: Cell<Option<Bug>> = const { Cell::new(None) };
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
        (Bug::ShortensVisibility, Command::ReceiveWithKey { lease_ms, .. }) => *lease_ms = Some(50),
        (Bug::IgnoresPauses, Command::SetQueueAttributes { changes, .. }) => {
            changes.is_paused = None;
        }
        (Bug::SkipsDueTimes, Command::RunSchedule { run, .. }) if is_triggered => {
            run.next = run.next.map(|next| next.plus(1_000));
        }
        (Bug::IgnoresFilters, Command::Topic(TopicCommand::Subscribe { attributes, .. })) => {
            attributes.filter_policy.clear();
        }
        (Bug::ReversesPublishes, Command::Topic(TopicCommand::Publish { messages, .. })) => {
            messages.reverse();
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
        (Bug::RepeatsDueTimes, Command::RunSchedule { queue, run }) => {
            Some(Command::Send { queue: *queue, messages: vec![run.message.clone()] })
        }
        _ => None,
    }
}

fn apply_with_bug(
    context: &Context,
    mut command: Command,
    rows: &mut Rows,
    apply: CorrectApply<'_>,
) -> Reply {
    let bug = BUG.get().expect("a bug is planted");
    let is_triggered = context.index.0.is_multiple_of(TRIGGER_INTERVAL);
    let extra = extra_command(bug, &command).filter(|_| is_triggered);
    change_command(bug, context, &mut command);
    let mut reply = apply(command, rows);
    if let Some(extra) = extra {
        apply(extra, rows);
    }
    match (bug, &mut reply) {
        (Bug::ReusesReceipts, Reply::Received { deliveries, .. }) if is_triggered => {
            deliveries.iter_mut().for_each(|it| it.receipt = DeliveryNumber(it.receipt.0 - 5));
        }
        (Bug::Diverges, _) => {
            let value = Bytes::copy_from_slice(&rand::random::<[u8; 8]>());
            rows.put(Bytes::from_static(&[0xee]), value);
        }
        _ => {}
    }
    reply
}

/// `expected` is the beginning of a violation.
fn assert_reported(expected: &str, run: impl Fn(u64) -> Report) {
    let mut reports = String::new();
    for report in SEEDS.map(run) {
        if report.violations.iter().any(|violation| violation.starts_with(expected)) {
            return;
        }
        reports.push_str(&format!("{report}\n\n"));
    }
    panic!("no run reports {expected:?}:\n{reports}");
}

fn assert_detected(bug: Bug, feature: Feature, expected: &str) {
    let plant = move || {
        BUG.set(Some(bug));
        plant_bug(apply_with_bug);
    };
    assert_reported(expected, |seed| run_plan(Plan::quiet(seed, feature), plant, inject_faults));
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
    reused_receipts: ReusesReceipts, DeadLetters, "receipt";
    ignored_delays: IgnoresDelays, DeadLetters, "early: jobs";
    ignored_message_groups: IgnoresGroups, Fifo, "order: ordered.fifo";
    duplicated_sends: DuplicatesSends, DeadLetters, "duplicate: jobs";
    diverging_replicas: Diverges, Migrations, "replicas";
    ignored_filters: IgnoresFilters, Topics, "unexpected: heavy";
    duplicated_publishes: ForgetsPublishes, FifoTopics, "duplicate: light";
    reordered_publishes: ReversesPublishes, FifoTopics, "order: even.fifo";
    too_many_in_flight: RaisesMaxInFlight, QueueLimits, "in flight: limited";
    too_many_in_flight_for_a_tenant: RaisesMaxInFlight, TenantLimits, "in flight: fair";
    an_exceeded_rate: RaisesRates, QueueLimits, "rate: limited";
    an_exceeded_rate_of_a_tenant: RaisesRates, TenantLimits, "rate: fair";
    ignored_pauses: IgnoresPauses, QueueLimits, "pause";
    a_shortened_backoff: IgnoresBackoff, QueueLimits, "backoff";
    repeated_due_times: RepeatsDueTimes, Schedules, "duplicate: scheduled";
    skipped_due_times: SkipsDueTimes, Schedules, "lost: scheduled";
}

#[test]
fn synced_writes_that_all_disks_lose() {
    let lose_entries = async |run: &Run| {
        sleep(Duration::from_secs(6)).await;
        for machine in run.machines() {
            machine.stop(Stop::PowerFailure);
            machine.disk.lose_synced_entries(8);
        }
        Faults::default()
    };
    assert_reported("lost", |seed| {
        run_plan(Plan::quiet(seed, Feature::Hoarding), || (), lose_entries)
    });
}

#[test]
fn a_panic_of_a_node() {
    let cause_panic = async |run: &Run| {
        run.machine(1).disk.panic_on_next_write();
        Faults::default()
    };
    assert_reported("panic", |seed| run_plan(Plan::quiet(seed, Feature::Fifo), || (), cause_panic));
}
