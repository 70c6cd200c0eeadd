//! Delays: a message is invisible until its delay ends. In memory, delayed messages are only
//! counted, in *spans*: time buckets of 1,024 ms.

use tercet_machine::Machine as _;
use tercet_queue_core::limits::MAX_DELAY_MS;
use tercet_queue_core::{Attributes, Command, NewMessage, Reply};

use crate::test_shard::{TestShard, message};

#[test]
fn every_delay_ends_and_never_early() {
    for delay_ms in [1, 1_023, 1_024, 59_999, 3_600_000, MAX_DELAY_MS] {
        let (mut test, queue) = TestShard::with_queue(Attributes::default());
        test.send(queue, &[("later", delay_ms)]);
        assert_eq!(test.counts(queue), (0, 0, 1));
        test.advance_ms(delay_ms - 1);
        assert_eq!(
            (test.tick(), test.receive_bodies(queue, 1, 1_000).len()),
            (0, 0),
            "{delay_ms} ms"
        );
        test.advance_ms(1);
        assert_eq!(
            (test.tick(), test.receive_bodies(queue, 1, 1_000).len()),
            (1, 1),
            "{delay_ms} ms"
        );
    }
}

#[test]
fn delayed_messages_become_ready_in_the_order_of_their_times() {
    let (mut test, queue) = TestShard::with_queue(Attributes::default());
    test.send(queue, &[("third", 3_000), ("first", 1_000), ("now", 0), ("second", 2_000)]);
    assert_eq!(test.receive_bodies(queue, 9, 60_000), ["now"]);
    test.advance_ms(3_000);
    assert_eq!(test.tick(), 3);
    assert_eq!(test.receive_bodies(queue, 9, 60_000), ["first", "second", "third"]);
}

#[test]
fn next_due_time_is_the_end_of_the_delay() {
    let (mut test, queue) = TestShard::with_queue(Attributes::default());
    test.send(queue, &[("a", 90_000)]);
    assert_eq!(test.machine().next_due(), Some(test.now.plus(90_000)));
}

#[test]
fn retention_starts_when_the_delay_ends() {
    let (mut test, queue) =
        TestShard::with_queue(Attributes { retention_s: 60, ..Attributes::default() });
    test.send(queue, &[("a", 600_000)]);
    test.advance_ms(600_000);
    test.tick();
    test.advance_ms(59_999);
    test.tick();
    assert_eq!(test.counts(queue), (1, 0, 0));
    test.advance_ms(1);
    test.tick();
    assert_eq!((test.counts(queue), test.status(queue).totals.expired), ((0, 0, 0), 1));
}

#[test]
fn purge_drops_delayed_and_released_messages_but_not_later_ones() {
    let (mut test, queue) = TestShard::with_queue(Attributes::default());
    test.send(queue, &[("a", 0), ("b", 5_000), ("c", 500_000)]);
    let receipt = test.receive(queue, 1, 60_000)[0].receipt;
    test.release(queue, receipt, 70_000);
    assert_eq!(test.run(&Command::Purge { queue }), Reply::Purged { messages: 3 });
    test.send(queue, &[("new", 1_000)]);
    assert_eq!(test.counts(queue), (0, 0, 1));
    assert_eq!(test.tick(), 3, "purged messages are erased long before their delay ends");
    assert_eq!(test.store.bodies().count(), 1);
    test.advance_ms(1_000);
    test.tick();
    assert_eq!(test.receive_bodies(queue, 9, 60_000), ["new"]);
}

#[test]
fn delays_with_one_due_time_share_a_count() {
    let (mut test, queue) = TestShard::with_queue(Attributes::default());
    for _ in 0..40 {
        test.send(queue, &[("a", 60_000); 50]);
        test.advance_ms(10);
    }
    let status = test.status(queue);
    assert_eq!((status.counts.delayed, status.memory.runs), (2_000, 0));
    assert_eq!(status.memory.due_times, 40);
    test.advance_ms(60_000);
    assert_eq!(test.tick(), 2_000);
    assert_eq!(
        test.status(queue).memory.runs,
        1,
        "equal delays keep their order, and one run of ids"
    );
}

#[test]
fn early_tick_ends_no_delay() {
    let (mut test, queue) = TestShard::with_queue(Attributes::default());
    test.send(queue, &[("a", 5_000)]);
    let later = test.now.plus(5_000);
    let tick = test
        .machine()
        .due(&test.store, later)
        .expect("rows can be read")
        .expect("the delay has ended then");
    test.advance_ms(4_999);
    assert_eq!(test.run(&tick), Reply::Ticked { applied: 0, readied: vec![] });
    test.advance_ms(1);
    assert_eq!(test.run(&tick), Reply::Ticked { applied: 1, readied: vec![queue] });
    assert_eq!(
        test.run(&tick),
        Reply::Ticked { applied: 0, readied: vec![] },
        "a repeated item does nothing"
    );
}

/// The number of rows of one kind.
fn rows_of(test: &TestShard, tag: u8) -> usize {
    test.store.rows().filter(|(key, _)| key.first() == Some(&tag)).count()
}

#[test]
fn purge_of_many_delays_writes_few_rows_and_erases_in_steps() {
    const SPANS: u8 = 0x19;
    let (mut test, queue) = TestShard::with_queue(Attributes::default());
    for second in 0..500 {
        test.send(queue, &[("a", 60_000 + second * 2_000); 2]);
    }
    let (rows_before, spans) = (test.store.rows().count(), rows_of(&test, SPANS));
    assert_eq!(spans, 500);
    assert_eq!(test.run(&Command::Purge { queue }), Reply::Purged { messages: 1_000 });
    assert!(
        rows_before.abs_diff(test.store.rows().count()) < 10,
        "one entry does not erase them all"
    );
    test.send(queue, &[("new", 60_000)]);
    assert_eq!((test.counts(queue), test.status(queue).memory.due_times), ((0, 0, 1), 1));
    while test.tick() > 0 {}
    assert_eq!(
        (rows_of(&test, SPANS), test.counts(queue)),
        (1, (0, 0, 1)),
        "the new message's span stays"
    );
    assert_eq!(test.run(&Command::DeleteQueue { name: "orders".to_owned() }), Reply::Done);
    while test.tick() > 0 {}
    assert_eq!(rows_of(&test, SPANS), 0);
}

#[test]
fn message_without_a_delay_uses_the_default_of_the_queue() {
    let attributes = Attributes { delay_s: 900, ..Attributes::default() };
    let (mut test, queue) = TestShard::with_queue(attributes);
    let at_once = NewMessage { delay_ms: Some(0), ..message("at once", 0) };
    let messages = vec![message("default", 0), message("own", 1), at_once];
    test.run(&Command::Send { queue, messages });
    for (ms, expected) in [(0, "at once"), (899_999, "own"), (1, "default")] {
        test.advance_ms(ms);
        test.tick();
        assert_eq!(test.receive_bodies(queue, 9, 3_600_000), [expected]);
    }
}
