//! Schedules send once for each due time. The tests play the part of the leader, which computes the
//! due times.

use tercet_machine::TimestampMs;
use tercet_queue_core::limits::MAX_MIGRATION_SCHEDULES;
use tercet_queue_core::{
    AttributeChanges, Attributes, Command, Creator, QueueId, Refusal, Reply, Schedule, ScheduleRun,
};

use crate::message_options::with_key;
use crate::migrations::migrate;
use crate::test_shard::{START, TestShard, message};

pub(crate) const PERIOD_MS: u64 = 1_000;
const NOT_DUE: Reply = Reply::Refused(Refusal::ScheduleNotDue);

/// A schedule that is due one period after the start.
pub(crate) fn schedule(name: &str) -> Schedule {
    Schedule {
        name: name.to_owned(),
        cron: "c".to_owned(),
        time_zone: "z".to_owned(),
        body: "x".into(),
        attribute_bytes: 0,
        group: String::new(),
        next: Some(START.plus(PERIOD_MS)),
        last: None,
        revision: 0,
        is_suspended: false,
        skips_next: false,
        is_paused: false,
        sealed_size: None,
        creator: Creator::default(),
    }
}

pub(crate) fn put(test: &mut TestShard, queue: QueueId, schedule: Schedule) {
    assert_eq!(test.run(&Command::PutSchedule { queue, schedule }), Reply::Done);
}

/// The run for the next due time of the first schedule.
pub(crate) fn next_run(test: &TestShard, queue: QueueId) -> ScheduleRun {
    let Schedule { name, revision, next, .. } =
        test.machine().schedules(queue).next().expect("a schedule exists").clone();
    ScheduleRun {
        name,
        revision,
        next: next.map(|due| due.plus(PERIOD_MS)),
        message: message("x", 0),
    }
}

fn run(test: &mut TestShard, queue: QueueId, run: &ScheduleRun) -> Reply {
    test.run(&Command::RunSchedule { queue, run: run.clone() })
}

/// The last and the next due time of the first schedule, in periods since the start.
fn progress(test: &TestShard, queue: QueueId) -> [Option<u64>; 2] {
    let schedule = test.machine().schedules(queue).next().expect("a schedule exists");
    [schedule.last, schedule.next].map(|time| time.map(|time| time.since(START) / PERIOD_MS))
}

fn with_due_schedule() -> (TestShard, QueueId) {
    let (mut test, queue) = TestShard::with_queue(Attributes::default());
    put(&mut test, queue, schedule("s"));
    test.advance_ms(PERIOD_MS);
    (test, queue)
}

#[test]
fn each_due_time_sends_once() {
    let (mut test, queue) = with_due_schedule();
    // Two due times were missed.
    test.advance_ms(3 * PERIOD_MS - 1);
    for due in 1..=3 {
        let names: Vec<_> = test.machine().queues_with_due_schedules(test.now).collect();
        assert_eq!(names, [(queue, "orders")]);
        let next = next_run(&test, queue);
        assert!(matches!(run(&mut test, queue, &next), Reply::Sent { .. }));
        assert_eq!(run(&mut test, queue, &next), NOT_DUE);
        assert_eq!(
            (test.counts(queue).0, progress(&test, queue)),
            (due, [Some(due), Some(due + 1)])
        );
    }
    assert_eq!(test.machine().queues_with_due_schedules(test.now).count(), 0);
    let last = ScheduleRun { next: None, ..next_run(&test, queue) };
    assert_eq!(run(&mut test, queue, &last), NOT_DUE);
    test.advance_ms(1);
    run(&mut test, queue, &last);
    assert_eq!(progress(&test, queue), [Some(4), None]);
    assert_eq!(test.machine().queues_with_due_schedules(TimestampMs(u64::MAX)).count(), 0);
}

#[test]
fn run_is_refused_unless_it_matches_the_schedule() {
    let (mut test, queue) = with_due_schedule();
    let valid = next_run(&test, queue);
    let other_name = ScheduleRun { name: "other".to_owned(), ..valid.clone() };
    assert_eq!(run(&mut test, queue, &other_name), NOT_DUE);
    let same_time = ScheduleRun { next: Some(test.now), ..valid.clone() };
    assert_eq!(run(&mut test, queue, &same_time), NOT_DUE);
    put(&mut test, queue, schedule("s"));
    assert_eq!(run(&mut test, queue, &valid), NOT_DUE, "it was replaced");
    test.run(&Command::DeleteSchedule { queue, name: "s".to_owned() });
    assert_eq!(run(&mut test, queue, &valid), NOT_DUE, "it was deleted");
    put(&mut test, queue, schedule("s"));
    assert_eq!(run(&mut test, queue, &valid), NOT_DUE, "it was created again");
}

#[test]
fn replaced_schedule_keeps_its_due_time_unless_its_times_change() {
    let later = || Schedule { next: Some(START.plus(9 * PERIOD_MS)), ..schedule("s") };
    let table = [
        (Schedule { body: "y".into(), ..later() }, 2),
        (Schedule { cron: "other".to_owned(), ..later() }, 9),
        (Schedule { time_zone: "other".to_owned(), ..later() }, 9),
    ];
    for (replacement, next) in table {
        let (mut test, queue) = with_due_schedule();
        let first = next_run(&test, queue);
        run(&mut test, queue, &first);
        put(&mut test, queue, replacement);
        assert_eq!(progress(&test, queue), [Some(1), Some(next)]);
    }
}

#[test]
fn refused_message_stays_due_and_a_duplicate_does_not() {
    let (mut test, queue) = with_due_schedule();
    test.set_attributes(AttributeChanges { max_messages: Some(1), ..AttributeChanges::default() });
    test.send_messages(queue, vec![with_key("k", message("x", 0))]);
    let next = next_run(&test, queue);
    assert_eq!(run(&mut test, queue, &next), Reply::Refused(Refusal::QueueFull));
    assert_eq!(progress(&test, queue), [None, Some(1)]);
    run(&mut test, queue, &ScheduleRun { message: with_key("k", message("x", 0)), ..next });
    assert_eq!((test.counts(queue).0, progress(&test, queue)), (1, [Some(1), Some(2)]));
}

#[test]
fn schedules_outlast_a_purge_and_a_migration_and_end_with_their_queue() {
    let (mut local, queue) = with_due_schedule();
    for number in 0..2 * MAX_MIGRATION_SCHEDULES {
        put(&mut local, queue, schedule(&format!("t{number}")));
    }
    let first = next_run(&local, queue);
    run(&mut local, queue, &first);
    local.run(&Command::Purge { queue });
    let before: Vec<_> = local.machine().schedules(queue).cloned().collect();
    let (mut remote, queue) = migrate(&mut local);
    assert_eq!(remote.machine().schedules(queue).cloned().collect::<Vec<_>>(), before);
    assert_eq!(run(&mut remote, queue, &first), NOT_DUE);
    remote.run(&Command::DeleteQueue { name: "orders".to_owned() });
    assert_eq!(
        (remote.machine().queues_with_due_schedules(remote.now).count(), remote.leftover_rows()),
        (0, 0)
    );
}

#[test]
fn a_pause_outlasts_a_replacement_and_skips_its_due_times() {
    let (mut test, queue) = with_due_schedule();
    let name = || "s".to_owned();
    let stale = next_run(&test, queue);
    assert_eq!(test.run(&Command::PauseSchedule { queue, name: name() }), Reply::Done);
    assert_eq!(run(&mut test, queue, &stale), NOT_DUE);
    put(&mut test, queue, Schedule { cron: "other".to_owned(), ..schedule("s") });
    test.advance_ms(5 * PERIOD_MS);
    assert_eq!(test.machine().queues_with_due_schedules(test.now).count(), 0);
    assert_eq!(test.machine().timer_lags(test.now)["orders"], 0);
    let next = Some(START.plus(7 * PERIOD_MS));
    let resume = |revision| Command::ResumeSchedule { queue, name: name(), revision, next };
    assert_eq!(test.run(&resume(stale.revision)), NOT_DUE);
    assert_eq!(test.run(&resume(next_run(&test, queue).revision)), Reply::Done);
    assert_eq!(progress(&test, queue), [None, Some(7)]);
    test.advance_ms(3 * PERIOD_MS);
    assert_eq!(test.machine().timer_lags(test.now)["orders"], 2 * PERIOD_MS);
}
