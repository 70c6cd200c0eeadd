//! Deduplication: within the window, only one message with the same id is stored. The window ends
//! on time, whether or not a tick has deleted the id.

use tercet_machine::Machine as _;
use tercet_queue_core::{
    AttributeChanges, Attributes, Command, MessageId, MigrationPhase, NewMessage, PeekState,
    QueueId, Reply,
};

use crate::migrations::{REMOTE, deliver_outbox, phase, run_until_idle, start_migration};
use crate::test_shard::{TestShard, message};

fn with_dedup_window() -> (TestShard, QueueId) {
    TestShard::with_queue(Attributes { dedup_window_s: 60, ..Attributes::default() })
}

/// Sends a message with each id. Returns the message ids, and which were duplicates.
fn send(test: &mut TestShard, queue: QueueId, ids: &[&str]) -> (Vec<MessageId>, Vec<u32>) {
    let new = |id: &&str| NewMessage { dedup_id: (*id).to_owned(), ..message("x", 0) };
    let reply = test.run(&Command::Send { queue, messages: ids.iter().map(new).collect() });
    let Reply::Sent { ids, duplicates, .. } = reply else { panic!("unexpected reply {reply:?}") };
    (ids, duplicates)
}

#[test]
fn duplicate_is_stored_only_after_the_window() {
    for ticks in [false, true] {
        let (mut test, queue) = with_dedup_window();
        let first = send(&mut test, queue, &["a", "b", "a", ""]);
        assert_eq!((first.0[2], first.1), (first.0[0], vec![2]));
        let receipts: Vec<_> =
            test.receive(queue, 9, 1_000).iter().map(|delivery| delivery.receipt).collect();
        assert_eq!(test.ack(queue, &receipts).len(), 3, "only the duplicate is missing");
        test.advance_ms(59_999);
        if ticks {
            test.tick();
        }
        assert_eq!(
            send(&mut test, queue, &["b", "c"]).1,
            [0],
            "the id is remembered after its message was acked"
        );
        test.advance_ms(1);
        if ticks {
            test.tick();
        }
        let (again, duplicates) = send(&mut test, queue, &["a", "", "c"]);
        assert!(duplicates == [2] && again[0] != first.0[0], "ticks: {ticks}");
        assert_eq!(test.status(queue).totals.sent, 6);
    }
}

#[test]
fn ids_are_erased_when_their_windows_end() {
    let (mut test, queue) = with_dedup_window();
    send(&mut test, queue, &["a"]);
    test.advance_ms(30_000);
    send(&mut test, queue, &["b"]);
    test.advance_ms(30_000);
    assert_eq!(test.machine().next_due(), Some(test.now));
    test.tick();
    assert_eq!(test.machine().next_due(), Some(test.now.plus(30_000)), "the next expiry is known");
    test.advance_ms(30_000);
    test.tick();
    let receipts: Vec<_> =
        test.receive(queue, 9, 1_000).iter().map(|delivery| delivery.receipt).collect();
    test.ack(queue, &receipts);
    assert_eq!(test.leftover_rows(), 0);
}

#[test]
fn ids_belong_to_one_queue_and_are_deleted_with_it() {
    let (mut test, queue) = with_dedup_window();
    let other = test.create("other", Attributes { dedup_window_s: 60, ..Attributes::default() });
    send(&mut test, queue, &["a", "b"]);
    assert_eq!(send(&mut test, other, &["a"]).1, [0_u32; 0]);
    for name in ["orders", "other"] {
        test.run(&Command::DeleteQueue { name: name.to_owned() });
    }
    test.tick();
    assert_eq!(test.leftover_rows(), 0);
}

#[test]
fn queue_without_a_window_stores_every_message() {
    let (mut test, queue) = with_dedup_window();
    send(&mut test, queue, &["a"]);
    let changes = AttributeChanges { dedup_window_s: Some(0), ..AttributeChanges::default() };
    test.run(&Command::SetQueueAttributes { name: "orders".to_owned(), changes });
    assert_eq!(send(&mut test, queue, &["a", "a"]).1, [0_u32; 0]);
}

#[test]
fn ids_migrate_with_their_queue_after_a_change_of_the_window() {
    let (mut local, queue) =
        TestShard::with_queue(Attributes { dedup_window_s: 70, ..Attributes::default() });
    let mut remote = TestShard::with_id(REMOTE);
    let long = send(&mut local, queue, &["long"]).0;
    let changes = AttributeChanges { dedup_window_s: Some(60), ..AttributeChanges::default() };
    local.run(&Command::SetQueueAttributes { name: "orders".to_owned(), changes });
    start_migration(&mut local, REMOTE);
    while phase(&local) != Some(MigrationPhase::DedupIds) {
        let has_delivered =
            deliver_outbox(&mut local, &mut remote) | deliver_outbox(&mut remote, &mut local);
        assert!(has_delivered, "the two shards exchange records");
    }
    let tick = local
        .machine()
        .due(&local.store, local.now)
        .expect("rows can be read")
        .expect("the migration has ids to send");
    // During the long window a shorter one begins, which ends first.
    local.advance_ms(5_000);
    let short = send(&mut local, queue, &["short"]).0;
    local.advance_ms(7_000);
    local.run(&tick);
    run_until_idle(&mut local, &mut remote);
    remote.advance_ms(12_000);
    let target = remote.machine().queue_id("orders").expect("it has migrated");
    assert_eq!(
        send(&mut remote, target, &["long", "short"]),
        ([long, short].concat(), vec![0, 1]),
        "both are duplicates"
    );
}

#[test]
fn full_queue_accepts_a_duplicate() {
    let (mut test, queue) = TestShard::with_queue(Attributes {
        dedup_window_s: 60,
        max_messages: 1,
        ..Attributes::default()
    });
    let first = send(&mut test, queue, &["a"]).0;
    assert_eq!(send(&mut test, queue, &["a"]), (first, vec![0]));
}

#[test]
fn ids_are_compared_within_the_queue_or_within_a_message_group() {
    for (dedup_per_group, expected, count) in [(false, [1, 1, 1], 1), (true, [1, 2, 1], 2)] {
        let attributes =
            Attributes { dedup_window_s: 60, dedup_per_group, ..Attributes::default() };
        let (mut test, queue) = TestShard::with_queue(attributes);
        let new = |group: &str| NewMessage {
            group: group.to_owned(),
            dedup_id: "id".to_owned(),
            ..message("x", 0)
        };
        for _ in 0..2 {
            let reply =
                test.run(&Command::Send { queue, messages: ["a", "b", "a"].map(new).into() });
            let Reply::Sent { sequences, .. } = reply else { panic!("unexpected reply {reply:?}") };
            assert_eq!(sequences, expected);
        }
        let stored = test.peek(queue, PeekState::Visible);
        let first = &stored[0].message;
        assert_eq!((stored.len(), first.dedup_id.as_str(), first.sequence), (count, "id", 1));
    }
}

#[test]
fn purge_forgets_the_ids() {
    let (mut test, queue) = with_dedup_window();
    send(&mut test, queue, &["a"]);
    test.run(&Command::Purge { queue });
    assert_eq!(send(&mut test, queue, &["a"]).1, [0_u32; 0]);
    assert_eq!(send(&mut test, queue, &["a"]).1, [0]);
}
