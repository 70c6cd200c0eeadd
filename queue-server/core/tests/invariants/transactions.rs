//! Transactions: a *half message* is invisible until its producer commits it. While it is
//! undecided, *transaction checks* request a decision from the producer. They are repeated at
//! growing intervals.

use tercet_queue_core::limits::{
    MAX_CHECK_INTERVAL_MS, MAX_HALF_MESSAGES_PER_QUEUE, MAX_TRANSACTION_OUTCOMES,
};
use tercet_queue_core::{
    AttributeChanges, Attributes, Command, MessageId, NewMessage, PeekState, QueueId, Refusal,
    Reply, TransactionCheck, TransactionPolicy,
};

use crate::test_shard::{START, TestShard, message};

/// The values of `is_commit`.
pub(crate) const COMMIT: bool = true;
const ROLL_BACK: bool = false;

pub(crate) fn transactional_queue(first_check_s: u32, max_checks: u32) -> (TestShard, QueueId) {
    let transaction = Some(TransactionPolicy { first_check_s, max_checks });
    TestShard::with_queue(Attributes { transaction, ..Attributes::default() })
}

pub(crate) fn send_half_messages(
    test: &mut TestShard,
    queue: QueueId,
    bodies: &[&'static str],
) -> Vec<MessageId> {
    let messages =
        bodies.iter().map(|body| NewMessage { is_half: true, ..message(body, 0) }).collect();
    let reply = test.run(&Command::Send { queue, messages });
    let Reply::Sent { ids, first_seq: 0, .. } = reply else {
        panic!("half messages have no position: {reply:?}")
    };
    ids
}

pub(crate) fn confirm(
    test: &mut TestShard,
    queue: QueueId,
    ids: &[MessageId],
    is_commit: bool,
) -> Vec<Option<Refusal>> {
    let reply = test.run(&Command::Confirm { queue, ids: ids.to_vec(), is_commit });
    let Reply::Settled { results } = reply else { panic!("unexpected reply {reply:?}") };
    results
}

fn take_checks(test: &mut TestShard, queue: QueueId, count: u32) -> Vec<TransactionCheck> {
    match test.run(&Command::TakeTransactionChecks { queue, count }) {
        Reply::TransactionChecks { checks } => checks,
        Reply::Empty => Vec::new(),
        other => panic!("unexpected reply {other:?}"),
    }
}

#[test]
fn half_message_is_visible_after_its_commit() {
    let (mut test, queue) = transactional_queue(5, 3);
    let ids = send_half_messages(&mut test, queue, &["first", "second", "never"]);
    assert_eq!((test.counts(queue), test.status(queue).counts.half), ((0, 0, 0), 3));
    assert!(!test.machine().has_ready(queue));
    test.send(queue, &[("plain", 0)]);
    test.advance_ms(1_000);
    assert_eq!(confirm(&mut test, queue, &[ids[1], ids[0]], COMMIT), [None, None]);
    assert_eq!(confirm(&mut test, queue, &[ids[2]], ROLL_BACK), [None]);
    let deliveries = test.receive(queue, 9, 60_000);
    let bodies: Vec<_> = deliveries.iter().map(|delivery| test.body(delivery.id)).collect();
    assert_eq!(bodies, ["plain", "second", "first"], "in the order of their commits");
    let row =
        test.machine().message(&test.store, queue, deliveries[1].seq).expect("rows can be read");
    let row = row.expect("a leased message has a row");
    assert_eq!((row.sent, row.enqueued), (START, START.plus(1_000)));
    let receipts: Vec<_> = deliveries.iter().map(|delivery| delivery.receipt).collect();
    test.ack(queue, &receipts);
    assert_eq!(test.store.bodies().count(), 0, "a rolled back message is gone");
    let totals = test.status(queue).totals;
    assert_eq!((totals.half_sent, totals.half_committed, totals.rolled_back), (3, 2, 1));
}

#[test]
fn decision_can_be_repeated_but_not_changed() {
    use Refusal::{AlreadyCommitted, AlreadyRolledBack, DecisionUnknown};
    let (mut test, queue) = transactional_queue(5, 3);
    let ids = send_half_messages(&mut test, queue, &["a", "b"]);
    let plain = test.send(queue, &[("plain", 0)])[0];
    let other = test.create("other", Attributes::default());
    let foreign = test.send(other, &[("x", 0)])[0];
    let future = MessageId(plain.0 + 1);
    type Row<'a> = (&'a [MessageId], bool, &'a [Option<Refusal>]);
    let table: [Row<'_>; 6] = [
        (&[ids[0], ids[0]], COMMIT, &[None, None]),
        (&[ids[0]], COMMIT, &[None]),
        (&[ids[0]], ROLL_BACK, &[Some(AlreadyCommitted)]),
        (&[ids[1]], ROLL_BACK, &[None]),
        (&[ids[1], plain], COMMIT, &[Some(AlreadyRolledBack), Some(DecisionUnknown)]),
        (&[foreign, future, MessageId(0)], COMMIT, &[Some(DecisionUnknown); 3]),
    ];
    for (ids, is_commit, results) in table {
        assert_eq!(confirm(&mut test, queue, ids, is_commit), results, "{ids:?} {is_commit}");
    }
    assert_eq!(test.receive_bodies(queue, 9, 1_000), ["plain", "a"]);
    assert_eq!(test.status(queue).totals.conflicting_decisions, 2);
}

#[test]
fn queue_remembers_a_limited_number_of_decisions() {
    let (mut test, queue) = transactional_queue(5, 3);
    let mut all_ids = Vec::new();
    for _ in 0..=MAX_TRANSACTION_OUTCOMES.div_ceil(128) {
        let ids = send_half_messages(&mut test, queue, &["x"; 128]);
        assert!(confirm(&mut test, queue, &ids, ROLL_BACK).iter().all(Option::is_none));
        all_ids.extend(ids);
    }
    assert_eq!(confirm(&mut test, queue, &all_ids[all_ids.len() - 1..], ROLL_BACK), [None]);
    assert_eq!(
        confirm(
            &mut test,
            queue,
            &all_ids[all_ids.len() - MAX_TRANSACTION_OUTCOMES..][..1],
            ROLL_BACK
        ),
        [None]
    );
    assert_eq!(
        confirm(&mut test, queue, &all_ids[..1], ROLL_BACK),
        [Some(Refusal::DecisionUnknown)],
        "the decision is forgotten"
    );
    let rows = test.store.rows().filter(|(key, _)| key.first() == Some(&0x22)).count();
    assert_eq!(rows, MAX_TRANSACTION_OUTCOMES);
    test.run(&Command::DeleteQueue { name: "orders".to_owned() });
    test.tick();
    assert_eq!(test.leftover_rows(), 0);
}

#[test]
fn transaction_checks_are_repeated_in_doubling_intervals() {
    let (mut test, queue) = transactional_queue(5, 3);
    let ids = send_half_messages(&mut test, queue, &["a", "b"]);
    assert_eq!(take_checks(&mut test, queue, 9), []);
    assert_eq!(test.machine().next_transaction_check(queue), Some(START.plus(5_000)));
    test.advance_ms(5_000);
    let transaction_check =
        |id, check_count, next| TransactionCheck { id, sent: START, check_count, next };
    assert_eq!(
        take_checks(&mut test, queue, 1),
        [transaction_check(ids[0], 1, START.plus(15_000))]
    );
    assert_eq!(
        take_checks(&mut test, queue, 9),
        [transaction_check(ids[1], 1, START.plus(15_000))]
    );
    assert_eq!(take_checks(&mut test, queue, 9), []);
    confirm(&mut test, queue, &ids[1..], COMMIT);
    test.advance_ms(10_000);
    assert_eq!(
        take_checks(&mut test, queue, 9),
        [transaction_check(ids[0], 2, START.plus(35_000))]
    );
    test.advance_ms(20_000);
    assert_eq!(
        take_checks(&mut test, queue, 9),
        [transaction_check(ids[0], 3, START.plus(75_000))]
    );
    test.advance_ms(40_000);
    assert_eq!(
        take_checks(&mut test, queue, 9),
        [transaction_check(ids[0], 4, START.plus(115_000))],
        "the interval doubles max_checks times"
    );
}

#[test]
fn undecided_message_outlasts_all_checks_and_the_retention() {
    let (mut test, queue) = transactional_queue(5, 1);
    let ids = send_half_messages(&mut test, queue, &["a"]);
    let retention_ms = u64::from(Attributes::default().retention_s) * 1_000;
    for _ in 0..3 {
        test.advance_ms(retention_ms);
        assert_eq!(test.machine().next_due(), None);
        assert_eq!(take_checks(&mut test, queue, 9).len(), 1);
    }

    assert_eq!(confirm(&mut test, queue, &ids, COMMIT), [None]);
    test.advance_ms(retention_ms - 1);
    test.tick();
    assert_eq!(test.receive_bodies(queue, 9, 1_000), ["a"], "the retention begins at the commit");
}

#[test]
fn message_is_neither_checked_nor_overdue_within_its_own_interval() {
    let (mut test, queue) = transactional_queue(5, 3);
    let slow = NewMessage { is_half: true, first_check_s: Some(60), ..message("slow", 0) };
    test.send_messages(queue, vec![slow]);

    test.advance_ms(59_999);
    assert_eq!(take_checks(&mut test, queue, 9), []);
    assert_eq!(test.machine().overdue_half_messages(queue, test.now, 0), 0);

    test.advance_ms(1);
    assert_eq!(take_checks(&mut test, queue, 9).len(), 1);
    assert_eq!(test.machine().overdue_half_messages(queue, test.now, 0), 1);
    assert_eq!(test.machine().overdue_half_messages(queue, test.now, 1), 0);
}

#[test]
fn interval_between_transaction_checks_is_limited() {
    let (mut test, queue) = transactional_queue(3_600, 100);
    send_half_messages(&mut test, queue, &["a"]);
    for _ in 0..5 {
        let next = test.machine().next_transaction_check(queue).expect("it has a check");
        assert_eq!(next.since(test.now), MAX_CHECK_INTERVAL_MS);
        test.now = next;
        assert_eq!(take_checks(&mut test, queue, 1).len(), 1);
    }
}

#[test]
fn purge_and_deletion_drop_half_messages() {
    let (mut test, queue) = transactional_queue(1, 1);
    send_half_messages(&mut test, queue, &["c", "d"]);
    assert_eq!(test.run(&Command::Purge { queue }), Reply::Purged { messages: 2 });
    assert_eq!((test.status(queue).counts.half, test.store.bodies().count()), (0, 0));

    send_half_messages(&mut test, queue, &["e"]);
    test.run(&Command::DeleteQueue { name: "orders".to_owned() });
    test.tick();
    assert_eq!(test.leftover_rows(), 0);
}

#[test]
fn half_messages_count_as_messages() {
    let transaction = Some(TransactionPolicy { first_check_s: 1, max_checks: 1 });
    let (mut test, queue) =
        TestShard::with_queue(Attributes { max_messages: 2, transaction, ..Attributes::default() });
    let ids = send_half_messages(&mut test, queue, &["a", "b"]);
    let another_send = Command::Send { queue, messages: vec![message("c", 0)] };
    assert_eq!(test.run(&another_send), Reply::Refused(Refusal::QueueFull));
    assert_eq!(
        confirm(&mut test, queue, &ids, COMMIT),
        [None, None],
        "a commit is not refused by the limit"
    );
    assert_eq!(test.counts(queue), (2, 0, 0));
}

#[test]
fn policy_stays_while_a_transaction_is_undecided() {
    let (mut test, queue) = transactional_queue(5, 3);
    let ids = send_half_messages(&mut test, queue, &["a"]);
    let changes = AttributeChanges { transaction: Some(None), ..AttributeChanges::default() };
    let remove_policy = Command::SetQueueAttributes { name: "orders".to_owned(), changes };
    assert_eq!(test.run(&remove_policy), Reply::Refused(Refusal::TransactionsUndecided));

    assert_eq!(confirm(&mut test, queue, &ids, COMMIT), [None]);
    assert_eq!(test.run(&remove_policy), Reply::Done);
    assert_eq!(test.receive_bodies(queue, 9, 1_000), ["a"]);
}

#[test]
fn queue_has_a_limited_number_of_half_messages() {
    let (mut test, queue) = transactional_queue(5, 3);
    let half = NewMessage { is_half: true, ..message("x", 0) };
    let full = usize::try_from(MAX_HALF_MESSAGES_PER_QUEUE).expect("the limit is small");
    for _ in 0..full / 100 {
        test.run_without_reload(&Command::Send { queue, messages: vec![half.clone(); 100] });
    }
    let another_send = Command::Send { queue, messages: vec![message("plain", 0), half] };
    assert_eq!(test.run(&another_send), Reply::Refused(Refusal::TooManyHalfMessages));
    test.send(queue, &[("plain", 0)]);
}

#[test]
fn half_messages_can_be_peeked() {
    let (mut test, queue) = transactional_queue(5, 3);
    let ids = send_half_messages(&mut test, queue, &["a", "b", "c"]);
    let peeked = test.peek(queue, PeekState::Half)[1..].to_vec();
    let ids_and_times: Vec<_> =
        peeked.iter().map(|peeked| (peeked.message.id, peeked.until)).collect();
    assert_eq!(
        ids_and_times,
        [(ids[1], Some(START.plus(5_000))), (ids[2], Some(START.plus(5_000)))]
    );
    test.advance_ms(5_000);
    let checks = take_checks(&mut test, queue, 3);
    confirm(&mut test, queue, &ids[1..2], ROLL_BACK);
    let listed =
        test.machine().half_messages(&test.store, queue, &checks).expect("rows can be read");
    let ids_and_times: Vec<_> =
        listed.iter().map(|peeked| (peeked.message.id, peeked.until)).collect();
    assert_eq!(ids_and_times, [(ids[0], Some(checks[0].next)), (ids[2], Some(checks[2].next))]);
}
