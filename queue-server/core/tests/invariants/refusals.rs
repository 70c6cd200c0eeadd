//! The order of precedence of refusals: if a command violates several rules, which refusal it gets.
//! The first command of each table violates all rules, and each following one violates one rule
//! fewer.

use bytes::Bytes;
use tercet_queue_core::limits::{
    MAX_DELAY_MS, MAX_HALF_MESSAGES_PER_QUEUE, MAX_IN_FLIGHT_PER_QUEUE, MAX_LEASE_MS, MAX_QUEUES,
    MAX_REWIND_POSITIONS, MAX_TICK_ITEMS, MESSAGE_BITS,
};
use tercet_queue_core::{
    AttributeChanges, Attributes, Command, DeadLetterCount, DeadLetterPolicy, DeliveryNumber,
    DueWork, Header, MessageId, NewMessage, QueueId, Refusal, Reply, SettleAction,
    TransactionPolicy,
};

use crate::test_shard::{START, TestShard, message, with_dead_letter_queue, with_number};

const MISSING_QUEUE: QueueId = QueueId(99);

pub(crate) fn assert_refused(test: &mut TestShard, command: &Command, expected: Refusal) {
    let before = test.machine().clone();
    assert_eq!(test.run(command), Reply::Refused(expected), "{command:?}");
    assert_eq!(test.machine(), &before, "a refused command changes nothing");
}

/// Corrects one attribute.
type Correction = fn(&mut Attributes);

/// Attributes with the refusal that they cause. The first violate all rules, and each following
/// entry corrects one violation.
fn invalid_attributes(own_name: &str) -> Vec<(Attributes, Refusal)> {
    let dead_letter_queue = |queue: &str, limit| DeadLetterPolicy {
        shard: None,
        queue: queue.to_owned(),
        count: DeadLetterCount::Failed,
        limit,
    };
    let broken = Attributes {
        max_messages: 0,
        polling_wait_s: 31,
        visibility_timeout_s: 43_201,
        max_message_bytes: 1_023,
        retention_s: 59,
        rewind_s: 61,
        dedup_window_s: 86_401,
        dead_letter: Some(dead_letter_queue(own_name, 0)),
        transaction: Some(TransactionPolicy { first_check_s: 0, max_checks: 1 }),
        trace: true,
        delay_s: 901,
        ..Attributes::default()
    };
    let corrections: [(Correction, Refusal); 7] = [
        (|_| {}, Refusal::MaxMessagesOutOfRange),
        (|attributes| attributes.max_messages = 1, Refusal::PollingWaitOutOfRange),
        (|attributes| attributes.polling_wait_s = 30, Refusal::VisibilityTimeoutOutOfRange),
        (|attributes| attributes.visibility_timeout_s = 43_200, Refusal::MaxMessageBytesOutOfRange),
        (|attributes| attributes.max_message_bytes = 1_048_576, Refusal::RetentionOutOfRange),
        (|attributes| attributes.retention_s = 60, Refusal::RewindOutOfRange),
        (|attributes| attributes.rewind_s = 60, Refusal::DeadLetterLimitOutOfRange),
    ];
    let mut corrected = broken;
    let mut cases = Vec::new();
    for (correct, refusal) in corrections {
        correct(&mut corrected);
        cases.push((corrected.clone(), refusal));
    }
    corrected.dead_letter = None;
    let with = |policy| Attributes { dead_letter: Some(policy), ..corrected.clone() };
    cases.push((with(dead_letter_queue(own_name, 1_000)), Refusal::DeadLetterQueueIsItself));
    cases.push((with(dead_letter_queue("nobody", 1_000)), Refusal::DeadLetterQueueMissing));
    cases.push((corrected.clone(), Refusal::DedupWindowOutOfRange));
    corrected.dedup_window_s = 0;
    corrected.transaction = Some(TransactionPolicy { first_check_s: 1, max_checks: 1 });
    cases.push((corrected.clone(), Refusal::DelayInTransaction));
    corrected.transaction = None;
    cases.push((corrected, Refusal::DefaultDelayOutOfRange));
    cases
}

fn changes(attributes: Attributes) -> AttributeChanges {
    AttributeChanges {
        max_messages: Some(attributes.max_messages),
        polling_wait_s: Some(attributes.polling_wait_s),
        visibility_timeout_s: Some(attributes.visibility_timeout_s),
        max_message_bytes: Some(attributes.max_message_bytes),
        retention_s: Some(attributes.retention_s),
        rewind_s: Some(attributes.rewind_s),
        dedup_window_s: Some(attributes.dedup_window_s),
        dead_letter: Some(attributes.dead_letter),
        transaction: Some(attributes.transaction),
        trace: Some(attributes.trace),
        delay_s: Some(attributes.delay_s),
        ..AttributeChanges::default()
    }
}

fn broken_transactions() -> [TransactionPolicy; 4] {
    [(0, 1), (3_601, 1), (1, 0), (1, 101)]
        .map(|(first_check_s, max_checks)| TransactionPolicy { first_check_s, max_checks })
}

#[cfg(feature = "slow")]
#[test]
fn create_refusals_are_checked_in_order() {
    let (mut test, _) = TestShard::with_queue(Attributes::default());
    let create = |name: &str, attributes: Attributes| Command::CreateQueue {
        name: name.to_owned(),
        attributes,
        token: 0,
    };
    let most_invalid = invalid_attributes("new").swap_remove(0).0;
    assert_refused(&mut test, &create("1 bad name", most_invalid.clone()), Refusal::NameInvalid);
    assert_refused(&mut test, &create("orders", most_invalid), Refusal::QueueExists);
    let cases = invalid_attributes("new");
    for (attributes, refusal) in cases.clone() {
        assert_refused(&mut test, &create("new", attributes), refusal);
    }
    for transaction in broken_transactions() {
        let attributes = Attributes { transaction: Some(transaction), ..Attributes::default() };
        assert_refused(&mut test, &create("new", attributes), Refusal::TransactionOutOfRange);
    }
    let most_invalid =
        Attributes { transaction: Some(broken_transactions()[0]), ..Attributes::default() };

    let mut test = TestShard::new();
    for number in 0..MAX_QUEUES {
        test.run_without_reload(&create(&format!("q{number}"), Attributes::default()));
    }
    assert_refused(&mut test, &create("new", cases[8].0.clone()), Refusal::DeadLetterQueueMissing);
    assert_refused(&mut test, &create("new", most_invalid), Refusal::TooManyQueues);
    test.run(&Command::DeleteQueue { name: "q5".to_owned() });
    test.create("new", with_dead_letter_queue("q6", DeadLetterCount::Failed, 1_000));
}

#[test]
fn set_attributes_and_delete_refusals_are_checked_in_order() {
    let (mut test, _) = TestShard::with_queue(Attributes::default());
    let set = |name: &str, attributes| Command::SetQueueAttributes {
        name: name.to_owned(),
        changes: changes(attributes),
    };
    let cases = invalid_attributes("orders");
    assert_refused(&mut test, &set("1 bad name", cases[0].0.clone()), Refusal::NameInvalid);
    assert_refused(&mut test, &set("nobody", cases[0].0.clone()), Refusal::QueueMissing);
    for (attributes, refusal) in cases {
        assert_refused(&mut test, &set("orders", attributes), refusal);
    }
    for transaction in broken_transactions() {
        let changes = AttributeChanges {
            transaction: Some(Some(transaction)),
            ..AttributeChanges::default()
        };
        let set = Command::SetQueueAttributes { name: "orders".to_owned(), changes };
        assert_refused(&mut test, &set, Refusal::TransactionOutOfRange);
    }
    assert_refused(&mut test, &Command::DeleteQueue { name: String::new() }, Refusal::NameInvalid);
    assert_refused(
        &mut test,
        &Command::DeleteQueue { name: "nobody".to_owned() },
        Refusal::QueueMissing,
    );
}

#[test]
fn send_refusals_are_checked_in_order() {
    let attributes =
        Attributes { max_messages: 2, max_message_bytes: 1_024, ..Attributes::default() };
    let (mut test, queue) = TestShard::with_queue(attributes);
    let large = Bytes::from(vec![b'x'; 1_025]);
    let header =
        |name: &str, bytes: usize| Header { name: name.to_owned(), value: "v".repeat(bytes) };
    let (unnamed, long) = (vec![header("", 1)], vec![header("h", 2_049)]);
    let new = |body: &Bytes, delay_ms, headers: &[Header]| NewMessage {
        body: body.clone(),
        delay_ms: Some(delay_ms),
        headers: headers.to_vec(),
        ..NewMessage::default()
    };
    let good = message("x", 0);
    let late = new(&large, MAX_DELAY_MS + 1, &[]);
    let empty = new(&Bytes::new(), MAX_DELAY_MS, &unnamed);
    let too_large = new(&large, 0, &[]);
    let table: Vec<(QueueId, Vec<NewMessage>, Refusal)> = vec![
        (MISSING_QUEUE, vec![], Refusal::CountOutOfRange),
        (MISSING_QUEUE, vec![empty.clone(); 129], Refusal::CountOutOfRange),
        (MISSING_QUEUE, vec![good.clone(), late.clone(), empty], Refusal::BodyEmpty),
        (MISSING_QUEUE, vec![late.clone()], Refusal::QueueMissing),
        (queue, vec![good.clone(), too_large.clone(), late], Refusal::DelayOutOfRange),
        (queue, vec![good.clone(), good.clone(), too_large], Refusal::BodyTooLarge),
        (queue, vec![new(&good.body, 0, &unnamed); 3], Refusal::HeadersOutOfRange),
        (queue, vec![new(&good.body, 0, &long); 3], Refusal::HeadersOutOfRange),
        (queue, vec![new(&good.body, 0, &vec![header("h", 1); 17]); 3], Refusal::HeadersOutOfRange),
        (queue, vec![message("x", 1); 3], Refusal::QueueFull),
    ];
    for (queue, messages, refusal) in table {
        assert_refused(&mut test, &Command::Send { queue, messages }, refusal);
    }
    test.send(queue, &[("x", 0), ("x", 0)]);
    assert_refused(&mut test, &Command::Send { queue, messages: vec![good] }, Refusal::QueueFull);
}

#[test]
fn send_is_refused_at_the_limits_of_large_queues() {
    let attributes = Attributes { max_message_bytes: 1_048_576, ..Attributes::default() };
    let (mut test, queue) = TestShard::with_queue(attributes.clone());
    let body = Bytes::from(vec![b'x'; 1_048_576]);
    let megabyte = NewMessage { body, ..NewMessage::default() };
    let mut messages = vec![megabyte; 16];
    messages.push(message("x", 1));
    assert_refused(&mut test, &Command::Send { queue, messages }, Refusal::SendTooLarge);

    let span = |count: u64| {
        let key = [
            vec![0x19],
            queue.0.to_be_bytes().to_vec(),
            vec![0; 4],
            u64::MAX.to_be_bytes().to_vec(),
        ]
        .concat();
        [(key, with_number(&[], &[2], &|_| count))]
    };
    // Delayed messages have no limit but that of all messages.
    test.insert_rows(span(attributes.max_messages - 1));
    count_as_sent(&mut test, queue, attributes.max_messages - 1);
    assert_refused(
        &mut test,
        &Command::Send { queue, messages: vec![message("x", 1); 2] },
        Refusal::QueueFull,
    );
    test.send(queue, &[("x", 1)]);

    let (mut test, queue) = TestShard::with_queue(attributes);
    test.change_number(&[0x12], &[1, 1], |_| (1 << MESSAGE_BITS) - 1);
    assert_refused(
        &mut test,
        &Command::Send { queue, messages: vec![message("x", 0); 2] },
        Refusal::NumbersExhausted,
    );
}

/// A queue with as many messages in flight as it may have, and one more that is visible.
fn at_limit_in_flight() -> (TestShard, QueueId) {
    let (mut test, queue) = TestShard::with_queue(Attributes::default());
    for _ in 0..MAX_IN_FLIGHT_PER_QUEUE / 125 {
        test.run_without_reload(&Command::Send { queue, messages: vec![message("x", 0); 125] });
        test.run_without_reload(&Command::Receive { queue, count: 125, lease_ms: None });
    }
    test.run_without_reload(&Command::Send { queue, messages: vec![message("x", 0)] });
    (test, queue)
}

#[cfg(feature = "slow")]
#[test]
fn receive_refusals_are_checked_in_order() {
    let (mut test, queue) = at_limit_in_flight();
    let receive =
        |queue, count, lease_ms| Command::Receive { queue, count, lease_ms: Some(lease_ms) };
    let table = [
        (receive(MISSING_QUEUE, 0, 0), Refusal::CountOutOfRange),
        (receive(MISSING_QUEUE, 129, 0), Refusal::CountOutOfRange),
        (receive(MISSING_QUEUE, 1, MAX_LEASE_MS + 1), Refusal::QueueMissing),
        (receive(queue, 1, MAX_LEASE_MS + 1), Refusal::LeaseOutOfRange),
        (receive(queue, 128, MAX_LEASE_MS), Refusal::TooManyLeased),
    ];
    for (command, refusal) in table {
        assert_eq!(test.run_without_reload(&command), Reply::Refused(refusal));
    }
    assert!(test.machine().is_at_in_flight_limit(queue) && !test.machine().has_ready(queue));
    let (mut test, queue) = TestShard::with_queue(Attributes::default());
    test.send(queue, &[("x", 0)]);
    test.change_number(&[0x12], &[1, 2], |_| 1 << 44);
    assert_refused(&mut test, &receive(queue, 1, 1), Refusal::NumbersExhausted);
}

#[test]
fn receipt_refusals_are_checked_in_order() {
    let (mut test, queue) = TestShard::with_queue(Attributes::default());
    let receipt = DeliveryNumber(5);
    let ack = |queue, count| Command::settle_each(queue, vec![receipt; count], SettleAction::Ack);
    let extend = |queue, count, lease_ms| {
        Command::settle_each(queue, vec![receipt; count], SettleAction::Extend(lease_ms))
    };
    let release = |queue, count, delay_ms| {
        Command::settle_each(
            queue,
            vec![receipt; count],
            SettleAction::Nack { delay_ms, failed: true },
        )
    };
    let return_undelivered =
        |queue, count| Command::settle_each(queue, vec![receipt; count], SettleAction::Return);
    let table = [
        (ack(MISSING_QUEUE, 0), Refusal::CountOutOfRange),
        (ack(MISSING_QUEUE, 129), Refusal::CountOutOfRange),
        (ack(MISSING_QUEUE, 128), Refusal::QueueMissing),
        (extend(MISSING_QUEUE, 0, 0), Refusal::CountOutOfRange),
        (extend(MISSING_QUEUE, 1, 0), Refusal::QueueMissing),
        (extend(queue, 1, 0), Refusal::LeaseOutOfRange),
        (extend(queue, 1, MAX_LEASE_MS + 1), Refusal::LeaseOutOfRange),
        (release(MISSING_QUEUE, 129, MAX_DELAY_MS + 1), Refusal::CountOutOfRange),
        (release(MISSING_QUEUE, 1, MAX_DELAY_MS + 1), Refusal::QueueMissing),
        (release(queue, 1, MAX_DELAY_MS + 1), Refusal::DelayOutOfRange),
        (return_undelivered(MISSING_QUEUE, 0), Refusal::CountOutOfRange),
        (return_undelivered(MISSING_QUEUE, 129), Refusal::CountOutOfRange),
        (return_undelivered(MISSING_QUEUE, 128), Refusal::QueueMissing),
        (Command::Purge { queue: MISSING_QUEUE }, Refusal::QueueMissing),
        (Command::Tick { items: vec![] }, Refusal::CountOutOfRange),
        (
            Command::Tick { items: vec![DueWork::Erase { queue }; MAX_TICK_ITEMS + 1] },
            Refusal::CountOutOfRange,
        ),
    ];
    for (command, refusal) in table {
        assert_refused(&mut test, &command, refusal);
    }
    let stale = vec![Some(Refusal::StaleReceipt)];
    assert_eq!(test.ack(queue, &[receipt]), stale);
    let extended = test.run(&extend(queue, 1, MAX_LEASE_MS));
    assert_eq!(
        extended,
        Reply::Extended { deadline: test.now.plus(MAX_LEASE_MS), results: stale.clone() }
    );
    assert_eq!(
        test.run(&release(queue, 1, MAX_DELAY_MS)),
        Reply::Settled { results: stale.clone() }
    );
    assert_eq!(test.run(&return_undelivered(queue, 1)), Reply::Settled { results: stale });
}

#[test]
fn half_message_refusals_are_checked_in_order() {
    let transaction = Some(TransactionPolicy { first_check_s: 1, max_checks: 1 });
    let attributes = Attributes { max_messages: 200_000, ..Attributes::default() };
    let (mut test, plain) = TestShard::with_queue(attributes.clone());
    let transactional_queue = test.create("deals", Attributes { transaction, ..attributes });
    let half = |delay_ms| NewMessage { is_half: true, ..message("x", delay_ms) };
    let check_row = |seq: u64| {
        let key =
            [vec![0x21], transactional_queue.0.to_be_bytes().to_vec(), seq.to_be_bytes().to_vec()]
                .concat();
        (key, with_number(&with_number(&[], &[1], &|_| u64::MAX), &[2], &|_| u64::MAX))
    };
    test.insert_rows((0..MAX_HALF_MESSAGES_PER_QUEUE).map(check_row));
    count_as_sent(&mut test, transactional_queue, MAX_HALF_MESSAGES_PER_QUEUE);
    let send = |queue, messages| Command::Send { queue, messages };
    let confirm =
        |queue, count| Command::Confirm { queue, ids: vec![MessageId(1); count], is_commit: true };
    let take_checks = |queue, count| Command::TakeTransactionChecks { queue, count };
    let table = [
        (send(transactional_queue, vec![half(1)]), Refusal::DelayInTransaction),
        (send(transactional_queue, vec![message("x", 1)]), Refusal::DelayInTransaction),
        (send(transactional_queue, vec![half(0)]), Refusal::TooManyHalfMessages),
        (send(plain, vec![half(0)]), Refusal::NotTransactional),
        (send(plain, vec![half(1)]), Refusal::NotTransactional),
        (confirm(MISSING_QUEUE, 0), Refusal::CountOutOfRange),
        (confirm(MISSING_QUEUE, 129), Refusal::CountOutOfRange),
        (confirm(MISSING_QUEUE, 1), Refusal::QueueMissing),
        (take_checks(MISSING_QUEUE, 0), Refusal::CountOutOfRange),
        (take_checks(MISSING_QUEUE, 129), Refusal::CountOutOfRange),
        (take_checks(MISSING_QUEUE, 1), Refusal::QueueMissing),
        (take_checks(plain, 1), Refusal::NotTransactional),
    ];
    for (command, refusal) in table {
        assert_refused(&mut test, &command, refusal);
    }
    test.send(transactional_queue, &[("plain", 0)]);
}

#[test]
fn rewind_refusals_are_checked_in_order() {
    let (mut test, queue) = TestShard::with_queue(Attributes::default());
    let rewind = |queue, positions| Command::Rewind { queue, to: START, positions };
    assert_refused(
        &mut test,
        &rewind(MISSING_QUEUE, vec![1; MAX_REWIND_POSITIONS + 1]),
        Refusal::CountOutOfRange,
    );
    assert_refused(&mut test, &rewind(MISSING_QUEUE, vec![1]), Refusal::QueueMissing);
    assert_refused(&mut test, &rewind(queue, vec![1]), Refusal::RewindOff);
    let changes = AttributeChanges { rewind_s: Some(1), ..AttributeChanges::default() };
    test.run(&Command::SetQueueAttributes { name: "orders".to_owned(), changes });
    assert_refused(&mut test, &rewind(queue, vec![1]), Refusal::RewindPositionChanged);
    assert_eq!(test.run(&rewind(queue, vec![])), Reply::Rewound { messages: 0 });
}

/// Books messages whose rows a test has inserted.
fn count_as_sent(test: &mut TestShard, queue: QueueId, count: u64) {
    let counters = [&[0x12][..], &queue.0.to_be_bytes()].concat();
    test.change_number(&counters, &[1, 7, 1], |sent| sent + count);
}
