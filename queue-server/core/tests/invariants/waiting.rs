//! Messages in backoff and blocked dead letters wait without being in flight, and cost no work
//! while they do.

use tercet_machine::Machine as _;
use tercet_queue_core::limits::{
    DEAD_LETTER_RETRY_MS, MAX_IN_FLIGHT_PER_QUEUE, MAX_MIGRATED_BEFORE_OPENING,
};
use tercet_queue_core::{
    Attributes, Command, DeadLetterCount, MigrationPhase, NewMessage, QueueId, Refusal, Reply,
    SettleAction,
};

use crate::migrations::{REMOTE, run_until_idle};
use crate::settlements::settle;
use crate::test_shard::{TestShard, message, with_dead_letter_queue};

const HOUR_MS: u64 = 3_600_000;

/// Sends, receives and fails `batches` times 128 messages. Each then waits for `delay_ms`.
fn fail(test: &mut TestShard, queue: QueueId, batches: u64, delay_ms: u64) {
    for _ in 0..batches {
        test.run_without_reload(&Command::Send { queue, messages: vec![message("x", 0); 128] });
        let reply =
            test.run_without_reload(&Command::Receive { queue, count: 128, lease_ms: None });
        let Reply::Received { deliveries, .. } = reply else {
            panic!("unexpected reply {reply:?}")
        };
        let receipts = deliveries.iter().map(|delivery| delivery.receipt);
        let release = SettleAction::Nack { delay_ms, failed: true };
        test.run_without_reload(&Command::settle_each(queue, receipts, release));
    }
}

#[cfg(feature = "slow")]
#[test]
fn messages_in_backoff_are_not_in_flight() {
    let (mut test, queue) = TestShard::with_queue(Attributes::default());
    let batches = MAX_IN_FLIGHT_PER_QUEUE / 128 + 2;
    fail(&mut test, queue, batches, HOUR_MS);
    assert_eq!(test.counts(queue), (0, 0, batches * 128));
    assert_eq!(test.status(queue).memory.unsettled, 0);
}

#[test]
fn blocked_dead_letters_are_retried_with_one_item() {
    let mut test = TestShard::new();
    let dead = test.create("dead", Attributes { max_messages: 1, ..Attributes::default() });
    let queue = test.create("orders", with_dead_letter_queue("dead", DeadLetterCount::Failed, 1));
    fail(&mut test, queue, 3, 0);
    test.tick();
    test.advance_ms(DEAD_LETTER_RETRY_MS);
    assert_eq!((test.tick(), test.counts(queue)), (1, (0, 0, 383)));
    test.run(&Command::DeleteQueue { name: "dead".to_owned() });
    assert_ne!(test.create("dead", Attributes::default()), dead);
    test.advance_ms(DEAD_LETTER_RETRY_MS);
    test.tick();
    assert_eq!(test.counts(queue), (0, 0, 0));
}

#[test]
fn with_the_rule_of_sqs_blocked_dead_letters_expire() {
    let mut test = TestShard::new();
    test.create("dead", Attributes::default());
    let attributes = with_dead_letter_queue("dead", DeadLetterCount::Failed, 1);
    let queue =
        test.create("orders", Attributes { retention_s: 60, drop_expired: true, ..attributes });
    test.run(&Command::DeleteQueue { name: "dead".to_owned() });
    fail(&mut test, queue, 10, 0);
    test.tick();
    test.advance_ms(60_000);
    test.tick();
    assert_eq!((test.status(queue).totals.expired, test.leftover_rows()), (1_280, 0));
    assert_eq!((test.machine().blocked(), test.status(queue).dead_letter_blocked), (vec![], None));
}

#[cfg(feature = "slow")]
#[test]
fn purge_and_deletion_remove_parked_messages() {
    for is_deleted in [false, true] {
        let (mut test, queue) = TestShard::with_queue(Attributes::default());
        fail(&mut test, queue, 40, HOUR_MS);
        match is_deleted {
            true => test.run(&Command::DeleteQueue { name: "orders".to_owned() }),
            false => test.run(&Command::Purge { queue }),
        };
        test.tick();
        assert_eq!((test.leftover_rows(), test.machine().next_due()), (0, None));
    }
}

#[test]
fn parked_message_blocks_its_group_after_a_migration() {
    let (mut local, queue) = TestShard::with_queue(Attributes::default());
    let mut remote = TestShard::with_id(REMOTE);
    let grouped = |body| NewMessage { group: "g".to_owned(), ..message(body, 0) };
    local.send_messages(queue, vec![grouped("first"), grouped("second")]);
    let receipt = local.receive(queue, 1, 1_000)[0].receipt;
    local.release_failed(queue, receipt, HOUR_MS);
    local.run(&Command::MigrateQueue { name: "orders".to_owned(), to: REMOTE });
    run_until_idle(&mut local, &mut remote);
    let queue = remote.machine().queue_id("orders").expect("it has migrated");
    assert_eq!((remote.receive(queue, 9, 1_000), local.leftover_rows()), (Vec::new(), 0));
    remote.advance_ms(HOUR_MS);
    remote.tick();
    let delivery = remote.receive(queue, 9, 1_000)[0];
    assert_eq!((remote.body(delivery.id), delivery.attempts.failed), ("first".to_owned(), 1));
}

#[test]
fn many_parked_messages_do_not_keep_a_migrated_queue_closed() {
    let (mut local, queue) = TestShard::with_queue(Attributes::default());
    let mut remote = TestShard::with_id(REMOTE);
    local.run(&Command::MigrateQueue { name: "orders".to_owned(), to: REMOTE });
    crate::migrations::deliver_outbox(&mut local, &mut remote);
    crate::migrations::deliver_outbox(&mut remote, &mut local);
    fail(&mut local, queue, MAX_MIGRATED_BEFORE_OPENING / 128 + 1, HOUR_MS);
    local.send(queue, &[("late", 0)]);
    let late = local.receive(queue, 1, 1_000)[0];
    assert_eq!(settle(&mut local, queue, late, SettleAction::SetLease(0)), None);

    for _ in 0..2 {
        let tick = local.machine().due(&local.store, local.now).expect("rows can be read");
        local.run_without_reload(&tick.expect("the migration is running"));
    }
    let phase = local.machine().outgoing_migration("orders").map(|it| it.phase);
    assert_eq!(phase, Some(MigrationPhase::Backlog));

    crate::migrations::deliver_outbox(&mut local, &mut remote);
    let target = remote.machine().queue_id("orders").expect("the queue is open");
    let result = settle(&mut remote, target, late, SettleAction::AckLate);
    assert_eq!(result, Some(Refusal::QueueMigrating), "the message is not reported as deleted");
}
