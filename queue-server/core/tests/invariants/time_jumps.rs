//! After a jump of the time, expiry and overdue schedules wait for an operator, who can set it
//! back.

use tercet_machine::{Machine as _, SystemCommand};
use tercet_queue_core::{
    AttributeChanges, Attributes, Command, Control, DeadLetterCount, NewMessage, Override,
    PeekState, QueueId, Reply,
};

use crate::schedules::{next_run, put, schedule};
use crate::test_shard::{TestShard, message, with_dead_letter_queue};

const DAY_MS: u64 = 86_400_000;
const JUMP_MS: u64 = 30 * DAY_MS;

fn jump(test: &mut TestShard) {
    test.advance_ms(JUMP_MS);
    test.run_system(SystemCommand::SuspendExpiry { time: test.now });
    test.tick();
}

fn accept(test: &mut TestShard) {
    test.run_system(SystemCommand::AcceptTime { epoch: 1, set_back_to: None });
    test.tick();
}

fn set_back(test: &mut TestShard) {
    test.now.0 -= JUMP_MS;
    test.run_system(SystemCommand::AcceptTime { epoch: 1, set_back_to: Some(test.now) });
    test.tick();
}

fn due_schedules(test: &TestShard) -> usize {
    test.machine().queues_with_due_schedules(test.now).count()
}

/// Returns a queue with one visible message, and one that was in flight at the jump.
fn after_jump(attributes: Attributes) -> (TestShard, QueueId) {
    let mut test = TestShard::new();
    test.create("dead", Attributes::default());
    let queue = test.create("orders", attributes);
    test.send(queue, &[("a", 0), ("b", 0)]);
    test.receive(queue, 1, 30_000);
    jump(&mut test);
    (test, queue)
}

#[test]
fn old_messages_expire_only_when_the_time_is_accepted() {
    for attributes in
        [Attributes::default(), with_dead_letter_queue("dead", DeadLetterCount::Age, 3_600)]
    {
        let (mut test, queue) = after_jump(attributes);
        assert_eq!((test.counts(queue), test.machine().is_expiry_suspended()), ((2, 0, 0), true));
        accept(&mut test);
        assert_eq!((test.counts(queue), test.machine().is_expiry_suspended()), ((0, 0, 0), false));
    }
}

#[test]
fn old_messages_stay_when_the_time_is_set_back() {
    let (mut test, queue) = after_jump(Attributes::default());
    set_back(&mut test);
    assert_eq!((test.counts(queue), test.machine().is_expiry_suspended()), ((2, 0, 0), false));
    assert_eq!(test.host.now(), test.now);
}

#[test]
fn a_hold_ends_with_its_last_message_and_spares_no_later_one() {
    let (mut test, queue) = after_jump(Attributes::default());
    let receipts: Vec<_> = test.receive(queue, 2, 1_000).iter().map(|it| it.receipt).collect();
    test.ack(queue, &receipts);
    test.send(queue, &[("c", 0)]);
    assert!(!test.machine().is_expiry_suspended());
    test.advance_ms(5 * DAY_MS);
    test.tick();
    assert_eq!(test.counts(queue), (0, 0, 0));
}

#[test]
fn leases_and_delays_of_a_wrong_time_do_not_last_until_that_time() {
    let (mut test, queue) = after_jump(Attributes::default());
    test.receive(queue, 2, 5_000);
    test.send(queue, &[("soon", 10_000), ("late", DAY_MS)]);
    set_back(&mut test);
    let steps = [(4_999, (0, 2, 2)), (1, (2, 0, 2)), (5_000, (3, 0, 1)), (DAY_MS, (4, 0, 0))];
    for (pause_ms, counts) in steps {
        test.advance_ms(pause_ms);
        test.tick();
        assert_eq!(test.counts(queue), counts);
    }
}

/// The delays are longer than the set-back, and more than one tick corrects.
#[test]
fn each_delay_is_set_back_once_and_keeps_the_time_of_its_send() {
    const SET_BACK_MS: u64 = 600_000;
    let (mut test, queue) = TestShard::with_queue(Attributes::default());
    let sent = test.now;
    for _ in 0..60 {
        test.send(queue, &[("delayed", DAY_MS); 10]);
    }
    let dated = NewMessage { deliver_at: sent.plus(DAY_MS), ..message("dated", 0) };
    test.send_messages(queue, vec![dated]);
    test.now.0 -= SET_BACK_MS;
    test.run_system(SystemCommand::AcceptTime { epoch: 1, set_back_to: Some(test.now) });
    test.tick();
    for (pause_ms, counts) in [(DAY_MS - 1, (0, 0, 601)), (1, (600, 0, 1))] {
        test.advance_ms(pause_ms);
        test.tick();
        assert_eq!(test.counts(queue), counts);
    }
    assert_eq!(test.peek(queue, PeekState::Visible)[0].message.sent, sent);
}

#[test]
fn a_message_group_keeps_its_order_and_its_pace_when_the_time_is_set_back() {
    let attributes = Attributes { group_batches: true, ..Attributes::default() };
    let (mut test, queue) = TestShard::with_queue(attributes);
    let in_group = |body, delay_ms| NewMessage { group: "g".to_owned(), ..message(body, delay_ms) };
    jump(&mut test);
    test.send_messages(queue, vec![in_group("a", 60_000)]);
    test.advance_ms(30_000);
    test.send_messages(queue, vec![in_group("b", 0)]);
    test.now.0 -= JUMP_MS;
    test.run_system(SystemCommand::AcceptTime { epoch: 1, set_back_to: Some(test.now) });
    test.send_messages(queue, vec![in_group("c", 0)]);
    test.tick();
    test.send_messages(queue, vec![in_group("d", 0)]);
    test.advance_ms(30_000);
    test.tick();
    assert_eq!(test.receive_bodies(queue, 10, 1_000), ["a", "b", "c", "d"]);
}

#[test]
fn an_overdue_schedule_waits_for_the_operator() {
    let (mut test, queue) = TestShard::with_queue(Attributes::default());
    put(&mut test, queue, schedule("s"));
    jump(&mut test);
    assert_eq!((due_schedules(&test), test.machine().is_expiry_suspended()), (0, true));
    let run = Command::RunSchedule { queue, run: next_run(&test, queue) };
    assert!(matches!(test.run(&run), Reply::Refused(_)));
    accept(&mut test);
    assert_eq!(due_schedules(&test), 1);
}

#[test]
fn a_schedule_of_a_wrong_time_gets_a_new_due_time_and_sends_nothing_for_that() {
    let (mut test, queue) = TestShard::with_queue(Attributes::default());
    jump(&mut test);
    let next = Some(test.now.plus(1_000));
    put(&mut test, queue, tercet_queue_core::Schedule { next, ..schedule("s") });
    set_back(&mut test);
    for visible in [0, 1] {
        assert_eq!(due_schedules(&test), 1);
        test.run(&Command::RunSchedule { queue, run: next_run(&test, queue) });
        assert_eq!(test.counts(queue), (visible, 0, 0));
        test.advance_ms(1_000);
    }
}

#[test]
fn an_override_keeps_its_duration_when_the_time_is_set_back() {
    let (mut test, queue) = TestShard::with_queue(Attributes::default());
    let pause = |test: &mut TestShard, tenant: &str| {
        let (since, until) = (test.now, Some(test.now.plus(40 * DAY_MS)));
        let paused =
            Override { tenant: tenant.to_owned(), control: Control::Paused(true), until, since };
        test.set_attributes(AttributeChanges { overrides: vec![paused], ..Default::default() });
    };
    pause(&mut test, "before");
    jump(&mut test);
    pause(&mut test, "during");
    set_back(&mut test);
    let ends: Vec<_> = test.status(queue).attributes.overrides.iter().map(|it| it.until).collect();
    assert_eq!(ends, [Some(test.now.plus(40 * DAY_MS)); 2]);
}
