//! Refusals in precedence. The first command of each table violates all rules, and each following
//! one violates one rule fewer.

use bytes::Bytes;
use queue_core::limits::{
    MAX_DELAY_MS, MAX_DELAYED_PER_QUEUE, MAX_HALF_MESSAGES_PER_QUEUE, MAX_LEASE_MS, MAX_QUEUE_ID,
    MAX_QUEUES, MAX_REWIND_POSITIONS, MAX_TICK_ITEMS, MAX_UNSETTLED_PER_QUEUE, MESSAGE_BITS,
};
use queue_core::{
    AttributeChanges, Attributes, Command, DeadLetterCount, DeadLetterPolicy, DeliveryNumber,
    DueWork, Header, MessageId, NewMessage, QueueId, Refusal, Reply, TransactionPolicy,
};

use crate::test_group::{START, TestGroup, message, policy};

const NOWHERE: QueueId = QueueId(99);

fn refused(test: &mut TestGroup, command: &Command, expected: Refusal) {
    let before = test.machine().clone();
    assert_eq!(test.run(command), Reply::Refused(expected), "{command:?}");
    assert_eq!(test.machine(), &before, "a refused command changes nothing");
}

/// Corrects one attribute.
type Correction = fn(&mut Attributes);

/// Attributes that violate all rules, corrected one by one.
fn attribute_fixes(own_name: &str) -> Vec<(Attributes, Refusal)> {
    let dead_letter_queue = |queue: &str, limit| DeadLetterPolicy {
        group: None,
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
        (|it| it.max_messages = 1, Refusal::PollingWaitOutOfRange),
        (|it| it.polling_wait_s = 30, Refusal::VisibilityTimeoutOutOfRange),
        (|it| it.visibility_timeout_s = 43_200, Refusal::MaxMessageBytesOutOfRange),
        (|it| it.max_message_bytes = 1_048_576, Refusal::RetentionOutOfRange),
        (|it| it.retention_s = 60, Refusal::RewindOutOfRange),
        (|it| it.rewind_s = 60, Refusal::DeadLetterLimitOutOfRange),
    ];
    let mut corrected = broken;
    let mut ladder = Vec::new();
    for (correct, refusal) in corrections {
        correct(&mut corrected);
        ladder.push((corrected.clone(), refusal));
    }
    corrected.dead_letter = None;
    let with = |policy| Attributes { dead_letter: Some(policy), ..corrected.clone() };
    ladder.push((with(dead_letter_queue(own_name, 1_000)), Refusal::DeadLetterQueueIsItself));
    ladder.push((with(dead_letter_queue("nobody", 1_000)), Refusal::DeadLetterQueueMissing));
    ladder.push((corrected.clone(), Refusal::DedupWindowOutOfRange));
    corrected.dedup_window_s = 0;
    corrected.transaction = Some(TransactionPolicy { first_check_s: 1, max_checks: 1 });
    ladder.push((corrected.clone(), Refusal::DelayInTransaction));
    corrected.transaction = None;
    ladder.push((corrected, Refusal::DefaultDelayOutOfRange));
    ladder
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

#[test]
fn create_is_refused_in_precedence() {
    let (mut test, _) = TestGroup::with_queue(Attributes::default());
    let create = |name: &str, attributes: Attributes| Command::CreateQueue {
        name: name.to_owned(),
        attributes,
    };
    let worst = attribute_fixes("new").swap_remove(0).0;
    refused(&mut test, &create("1 bad name", worst.clone()), Refusal::NameInvalid);
    refused(&mut test, &create("orders", worst), Refusal::QueueExists);
    let ladder = attribute_fixes("new");
    for (attributes, refusal) in ladder.clone() {
        refused(&mut test, &create("new", attributes), refusal);
    }
    for transaction in broken_transactions() {
        let attributes = Attributes { transaction: Some(transaction), ..Attributes::default() };
        refused(&mut test, &create("new", attributes), Refusal::TransactionOutOfRange);
    }
    let worst = Attributes { transaction: Some(broken_transactions()[0]), ..Attributes::default() };
    test.insert_rows([(vec![0x10], [vec![1], MAX_QUEUE_ID.to_be_bytes().to_vec()].concat())]);
    refused(&mut test, &create("new", worst.clone()), Refusal::NumbersExhausted);

    let mut test = TestGroup::new();
    for number in 0..MAX_QUEUES {
        test.run_fast(&create(&format!("q{number}"), Attributes::default()));
    }
    refused(&mut test, &create("new", ladder[8].0.clone()), Refusal::DeadLetterQueueMissing);
    refused(&mut test, &create("new", worst), Refusal::TooManyQueues);
    test.run(&Command::DeleteQueue { name: "q5".to_owned() });
    test.create("new", policy("q6", DeadLetterCount::Failed, 1_000));
}

#[test]
fn set_attributes_and_delete_are_refused_in_precedence() {
    let (mut test, _) = TestGroup::with_queue(Attributes::default());
    let set = |name: &str, attributes| Command::SetQueueAttributes {
        name: name.to_owned(),
        changes: changes(attributes),
    };
    let ladder = attribute_fixes("orders");
    refused(&mut test, &set("1 bad name", ladder[0].0.clone()), Refusal::NameInvalid);
    refused(&mut test, &set("nobody", ladder[0].0.clone()), Refusal::QueueMissing);
    for (attributes, refusal) in ladder {
        refused(&mut test, &set("orders", attributes), refusal);
    }
    for transaction in broken_transactions() {
        let changes = AttributeChanges {
            transaction: Some(Some(transaction)),
            ..AttributeChanges::default()
        };
        let set = Command::SetQueueAttributes { name: "orders".to_owned(), changes };
        refused(&mut test, &set, Refusal::TransactionOutOfRange);
    }
    refused(&mut test, &Command::DeleteQueue { name: String::new() }, Refusal::NameInvalid);
    refused(&mut test, &Command::DeleteQueue { name: "nobody".to_owned() }, Refusal::QueueMissing);
}

#[test]
fn send_is_refused_in_precedence() {
    let attributes =
        Attributes { max_messages: 2, max_message_bytes: 1_024, ..Attributes::default() };
    let (mut test, queue) = TestGroup::with_queue(attributes);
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
    let late = new(&Bytes::new(), MAX_DELAY_MS + 1, &unnamed);
    let empty = new(&Bytes::new(), MAX_DELAY_MS, &unnamed);
    let fat = new(&large, 0, &unnamed);
    let table: Vec<(QueueId, Vec<NewMessage>, Refusal)> = vec![
        (NOWHERE, vec![], Refusal::CountOutOfRange),
        (NOWHERE, vec![late.clone(); 129], Refusal::CountOutOfRange),
        (NOWHERE, vec![late.clone()], Refusal::QueueMissing),
        (
            queue,
            vec![good.clone(), new(&Bytes::new(), 0, &unnamed), fat.clone(), late],
            Refusal::DelayOutOfRange,
        ),
        (queue, vec![good.clone(), fat.clone(), empty], Refusal::BodyEmpty),
        (queue, vec![good.clone(), new(&good.body, 0, &unnamed), fat], Refusal::BodyTooLarge),
        (queue, vec![new(&good.body, 0, &unnamed); 3], Refusal::HeadersOutOfRange),
        (queue, vec![new(&good.body, 0, &long); 3], Refusal::HeadersOutOfRange),
        (queue, vec![new(&good.body, 0, &vec![header("h", 1); 17]); 3], Refusal::HeadersOutOfRange),
        (queue, vec![message("x", 1); 3], Refusal::QueueFull),
    ];
    for (queue, messages, refusal) in table {
        refused(&mut test, &Command::Send { queue, messages }, refusal);
    }
    test.send(queue, &[("x", 0), ("x", 0)]);
    refused(&mut test, &Command::Send { queue, messages: vec![good] }, Refusal::QueueFull);
}

#[test]
fn send_is_refused_at_the_limits_of_large_queues() {
    let attributes = Attributes { max_message_bytes: 1_048_576, ..Attributes::default() };
    let (mut test, queue) = TestGroup::with_queue(attributes.clone());
    let body = Bytes::from(vec![b'x'; 1_048_576]);
    let megabyte = NewMessage { body, ..NewMessage::default() };
    let mut messages = vec![megabyte; 16];
    messages.push(message("x", 1));
    refused(&mut test, &Command::Send { queue, messages }, Refusal::SendTooLarge);

    let span = |count: u64| {
        let key =
            [vec![0x19], queue.0.to_be_bytes().to_vec(), u64::MAX.to_be_bytes().to_vec()].concat();
        let count = u32::try_from(count).expect("the limit fits the row");
        [(key, [vec![1], 0_u32.to_be_bytes().to_vec(), count.to_be_bytes().to_vec()].concat())]
    };
    test.insert_rows(span(MAX_DELAYED_PER_QUEUE - 1));
    refused(
        &mut test,
        &Command::Send { queue, messages: vec![message("x", 1); 2] },
        Refusal::TooManyDelayed,
    );
    test.send(queue, &[("x", 1)]);
    test.send(queue, &[("x", 0), ("y", 0)]);

    let (mut test, queue) = TestGroup::with_queue(attributes);
    test.insert_rows([counters(&test, queue, |row| {
        row[1..9].copy_from_slice(&((1_u64 << MESSAGE_BITS) - 1).to_be_bytes());
    })]);
    refused(
        &mut test,
        &Command::Send { queue, messages: vec![message("x", 0); 2] },
        Refusal::NumbersExhausted,
    );
    test.send(queue, &[("the last", 0)]);
    refused(
        &mut test,
        &Command::Send { queue, messages: vec![message("x", 0)] },
        Refusal::NumbersExhausted,
    );
}

/// The counters row of a queue with changed bytes: version u8, then the numbers of the next message
/// and the next delivery, u64 each.
fn counters(
    test: &TestGroup,
    queue: QueueId,
    change: impl FnOnce(&mut [u8]),
) -> (Vec<u8>, Vec<u8>) {
    let wanted = [vec![0x12], queue.0.to_be_bytes().to_vec()].concat();
    let (key, value) =
        test.store.rows().find(|(key, _)| key[..] == wanted[..]).expect("a queue has counters");
    let mut value = value.to_vec();
    change(&mut value);
    (key.to_vec(), value)
}

/// Rows with the attempts of messages that do not exist.
fn attempts_row(queue: QueueId) -> impl Fn(u64) -> (Vec<u8>, Vec<u8>) {
    move |number| {
        let key =
            [vec![0x16], queue.0.to_be_bytes().to_vec(), (1_000 + number).to_be_bytes().to_vec()]
                .concat();
        (key, [vec![1], vec![0; 16]].concat())
    }
}

#[test]
fn receive_is_refused_in_precedence() {
    let (mut test, queue) = TestGroup::with_queue(Attributes::default());
    test.send(queue, &[("x", 0)]);
    let receive =
        |queue, count, lease_ms| Command::Receive { queue, count, lease_ms: Some(lease_ms) };
    test.insert_rows((0..MAX_UNSETTLED_PER_QUEUE).map(attempts_row(queue)));
    test.insert_rows([counters(&test, queue, |row| {
        row[9..17].copy_from_slice(&(1_u64 << 44).to_be_bytes());
    })]);
    let table = [
        (receive(NOWHERE, 0, 0), Refusal::CountOutOfRange),
        (receive(NOWHERE, 129, 0), Refusal::CountOutOfRange),
        (receive(NOWHERE, 1, MAX_LEASE_MS + 1), Refusal::QueueMissing),
        (receive(queue, 1, MAX_LEASE_MS + 1), Refusal::LeaseOutOfRange),
        (receive(queue, 128, MAX_LEASE_MS), Refusal::TooManyLeased),
    ];
    for (command, refusal) in table {
        refused(&mut test, &command, refusal);
    }
    let (mut test, queue) = TestGroup::with_queue(Attributes::default());
    test.send(queue, &[("x", 0)]);
    test.insert_rows([counters(&test, queue, |row| {
        row[9..17].copy_from_slice(&(1_u64 << 44).to_be_bytes());
    })]);
    refused(&mut test, &receive(queue, 1, 1), Refusal::NumbersExhausted);
}

#[test]
fn redeliveries_are_possible_at_the_limit_of_unsettled_messages() {
    let (mut test, queue) = TestGroup::with_queue(Attributes::default());
    test.send(queue, &[("tried", 0), ("fresh", 0)]);
    let receipt = test.receive(queue, 1, 1_000)[0].receipt;
    test.release(queue, receipt, 0, false);
    test.insert_rows((1..MAX_UNSETTLED_PER_QUEUE).map(attempts_row(queue)));
    assert_eq!(test.take(queue, 128, 1_000), ["tried"]);
    refused(
        &mut test,
        &Command::Receive { queue, count: 1, lease_ms: None },
        Refusal::TooManyLeased,
    );
}

#[test]
fn redeliveries_pass_new_messages_of_other_lanes_at_the_limit() {
    let of = |body, priority, tenant: &str| NewMessage {
        priority,
        tenant: tenant.to_owned(),
        ..message(body, 0)
    };
    // More or fewer lanes are skipped than have redeliveries.
    for new in [&[9][..], &[9, 8, 7, 6]] {
        let mut test = TestGroup::new();
        let queue = test.create("orders", Attributes::default());
        test.run(&Command::Send {
            queue,
            messages: vec![of("b", 3, "t"), of("a", 4, ""), of("c", 3, "u")],
        });
        for delivery in test.receive(queue, 3, 1_000) {
            test.release(queue, delivery.receipt, 0, false);
        }
        let messages = new.iter().map(|priority| of("new", *priority, "")).collect();
        test.run(&Command::Send { queue, messages });
        test.insert_rows((3..MAX_UNSETTLED_PER_QUEUE).map(attempts_row(queue)));
        let receive = Command::Receive { queue, count: 2, lease_ms: None };
        let first = test.receive(queue, 2, 60_000);
        assert_eq!(
            first.iter().map(|delivery| test.body(delivery.id)).collect::<Vec<_>>(),
            ["a", "b"]
        );
        assert_eq!(test.take(queue, 2, 60_000), ["c"]);
        refused(&mut test, &receive, Refusal::TooManyLeased);
        test.ack(queue, &[first[0].receipt]);
        assert_eq!(
            test.take(queue, 2, 60_000),
            ["new"],
            "one more can be received, and it is next"
        );
    }
}

#[test]
fn redelivery_passes_new_messages_at_the_limit() {
    {
        let mut test = TestGroup::new();
        let queue = test.create("orders", Attributes { rewind_s: 60, ..Attributes::default() });
        test.send(queue, &[("acked", 0), ("tried", 0)]);
        let taken = test.receive(queue, 2, 1_000);
        test.ack(queue, &[taken[0].receipt]);
        test.release(queue, taken[1].receipt, 0, false);
        test.insert_rows((1..MAX_UNSETTLED_PER_QUEUE).map(attempts_row(queue)));
        let places = test
            .machine()
            .rewind_positions(&test.store, queue, START, None)
            .expect("rows can be read");
        assert_eq!(
            test.run(&Command::Rewind { queue, to: START, positions: places }),
            Reply::Rewound { messages: 1 }
        );
        let receive = Command::Receive { queue, count: 9, lease_ms: None };
        let taken = test.receive(queue, 9, 60_000);
        assert_eq!(
            taken.iter().map(|delivery| test.body(delivery.id)).collect::<Vec<_>>(),
            ["tried"]
        );
        refused(&mut test, &receive, Refusal::TooManyLeased);
        test.ack(queue, &[taken[0].receipt]);
        assert_eq!(test.take(queue, 9, 60_000), ["acked"], "one more can be received");
    }
}

#[test]
fn commands_with_receipts_are_refused_in_precedence() {
    let (mut test, queue) = TestGroup::with_queue(Attributes::default());
    let receipt = DeliveryNumber(5);
    let ack = |queue, count| Command::Ack { queue, receipts: vec![receipt; count] };
    let extend = |queue, count, lease_ms| Command::Extend {
        queue,
        receipts: vec![receipt; count],
        lease_ms,
    };
    let release = |queue, count, delay_ms| Command::Release {
        queue,
        receipts: vec![receipt; count],
        delay_ms,
        failed: true,
    };
    let give_back =
        |queue, count| Command::ReturnUndelivered { queue, receipts: vec![receipt; count] };
    let table = [
        (ack(NOWHERE, 0), Refusal::CountOutOfRange),
        (ack(NOWHERE, 129), Refusal::CountOutOfRange),
        (ack(NOWHERE, 128), Refusal::QueueMissing),
        (extend(NOWHERE, 0, 0), Refusal::CountOutOfRange),
        (extend(NOWHERE, 1, 0), Refusal::QueueMissing),
        (extend(queue, 1, 0), Refusal::LeaseOutOfRange),
        (extend(queue, 1, MAX_LEASE_MS + 1), Refusal::LeaseOutOfRange),
        (release(NOWHERE, 129, MAX_DELAY_MS + 1), Refusal::CountOutOfRange),
        (release(NOWHERE, 1, MAX_DELAY_MS + 1), Refusal::QueueMissing),
        (release(queue, 1, MAX_DELAY_MS + 1), Refusal::DelayOutOfRange),
        (give_back(NOWHERE, 0), Refusal::CountOutOfRange),
        (give_back(NOWHERE, 129), Refusal::CountOutOfRange),
        (give_back(NOWHERE, 128), Refusal::QueueMissing),
        (Command::Purge { queue: NOWHERE }, Refusal::QueueMissing),
        (Command::Tick { items: vec![] }, Refusal::CountOutOfRange),
        (
            Command::Tick { items: vec![DueWork::Erase { queue }; MAX_TICK_ITEMS + 1] },
            Refusal::CountOutOfRange,
        ),
    ];
    for (command, refusal) in table {
        refused(&mut test, &command, refusal);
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
    assert_eq!(test.run(&give_back(queue, 1)), Reply::Settled { results: stale });
}

#[test]
fn half_messages_are_refused_in_precedence() {
    let transaction = Some(TransactionPolicy { first_check_s: 1, max_checks: 1 });
    let attributes = Attributes { max_messages: 200_000, ..Attributes::default() };
    let (mut test, plain) = TestGroup::with_queue(attributes.clone());
    let transactional_queue = test.create("deals", Attributes { transaction, ..attributes });
    let half = |delay_ms| NewMessage { is_half: true, ..message("x", delay_ms) };
    let check_row = |seq: u64| {
        let key =
            [vec![0x21], transactional_queue.0.to_be_bytes().to_vec(), seq.to_be_bytes().to_vec()]
                .concat();
        (key, [vec![1], vec![0xff; 16], vec![0; 9]].concat())
    };
    test.insert_rows((0..MAX_HALF_MESSAGES_PER_QUEUE).map(check_row));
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
        (confirm(NOWHERE, 0), Refusal::CountOutOfRange),
        (confirm(NOWHERE, 129), Refusal::CountOutOfRange),
        (confirm(NOWHERE, 1), Refusal::QueueMissing),
        (take_checks(NOWHERE, 0), Refusal::CountOutOfRange),
        (take_checks(NOWHERE, 129), Refusal::CountOutOfRange),
        (take_checks(NOWHERE, 1), Refusal::QueueMissing),
        (take_checks(plain, 1), Refusal::NotTransactional),
    ];
    for (command, refusal) in table {
        refused(&mut test, &command, refusal);
    }
    test.send(transactional_queue, &[("plain", 0)]);
}

#[test]
fn rewind_is_refused_in_precedence() {
    let (mut test, queue) = TestGroup::with_queue(Attributes::default());
    let rewind = |queue, places| Command::Rewind { queue, to: START, positions: places };
    refused(
        &mut test,
        &rewind(NOWHERE, vec![1; MAX_REWIND_POSITIONS + 1]),
        Refusal::CountOutOfRange,
    );
    refused(&mut test, &rewind(NOWHERE, vec![1]), Refusal::QueueMissing);
    refused(&mut test, &rewind(queue, vec![1]), Refusal::RewindOff);
    let changes = AttributeChanges { rewind_s: Some(1), ..AttributeChanges::default() };
    test.run(&Command::SetQueueAttributes { name: "orders".to_owned(), changes });
    refused(&mut test, &rewind(queue, vec![1]), Refusal::RewindPositionChanged);
    assert_eq!(test.run(&rewind(queue, vec![])), Reply::Rewound { messages: 0 });
}
