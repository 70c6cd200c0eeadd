//! The workload of the queue simulation: producers and consumers that record their replies in the
//! history. To settle a delivery means to end its lease by an ack or a release.

use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use rand::Rng as _;
use tercet_machine::TimestampMs;
use tercet_queue_core::{
    Command, DeliveryNumber, LeasedMessage, MessageId, NewMessage, QueueId, Reply, SettleAction,
};

use crate::client::SessionClient;
use crate::history::{
    DeliveryEvent, ExtendEvent, IndexRange, MessageNumber, SendEvent, SettleEvent, Settlement,
    TestQueue,
};
use crate::queue_machine::has_ready;
use crate::run::QueueRun;

/// Processing always fails for every nth message of the standard queue.
const POISON_INTERVAL: u64 = 11;

pub(crate) const fn is_poison(number: MessageNumber) -> bool {
    (number & 0xffff_ffff).is_multiple_of(POISON_INTERVAL)
}

/// Sends messages until the faults are healed.
pub(crate) async fn produce(run: Arc<QueueRun>, client_id: u64, mut client: SessionClient) {
    let mut count = 0;
    while !run.is_healed() {
        let test_queue = if client.rng.random_range(0..2) == 0 {
            TestQueue::Standard
        } else {
            TestQueue::Ordered
        };
        let group = (test_queue == TestQueue::Ordered)
            .then(|| client_id << 8 | client.rng.random_range(0..2));
        let mut numbers = Vec::new();
        let mut messages = Vec::new();
        for _ in 0..client.rng.random_range(1..=3) {
            count += 1;
            let number = client_id << 32 | count;
            numbers.push(number);
            messages.push(random_message(&mut client, number, group));
        }
        let delays: Vec<u64> =
            messages.iter().map(|message| message.delay_ms.unwrap_or(0)).collect();
        let command = Command::Send { queue: run.queue_id(test_queue), messages };
        let mut response = client.call(&run, &command).await;
        if response.is_none() && test_queue == TestQueue::Standard {
            // Send again under a new request id. The deduplication ids must prevent duplicates.
            response = client.call(&run, &command).await;
        }
        match response.map(|response| (response.at, response.reply)) {
            None => {}
            Some((at, Reply::Sent { ids, duplicates, .. })) if ids.len() == numbers.len() => {
                let sent = numbers.into_iter().zip(ids).zip(delays).zip(0..);
                let sent = sent.map(|(((number, id), delay_ms), position)| {
                    // A duplicate was stored by the first send. The log index of that send is
                    // unknown, so its delay cannot be checked either.
                    let is_new = !duplicates.contains(&position);
                    let (at, delay_ms) =
                        if is_new { (at, delay_ms) } else { (IndexRange { from: 0, ..at }, 0) };
                    SendEvent { number, id, at, delay_ms, group }
                });
                run.history.lock().sent.extend(sent);
            }
            Some((_, other)) => run.report(format!("unexpected reply to a send: {other:?}")),
        }
        let pause_ms = client.rng.random_range(1..60);
        tokio::time::sleep(Duration::from_millis(pause_ms)).await;
    }
}

fn random_message(
    client: &mut SessionClient,
    number: MessageNumber,
    group: Option<u64>,
) -> NewMessage {
    let mut body = number.to_be_bytes().to_vec();
    body.resize(8 + client.rng.random_range(0..300), 0);
    let is_delayed = group.is_none() && client.rng.random_range(0..3) == 0;
    NewMessage {
        body: Bytes::from(body),
        delay_ms: is_delayed.then(|| client.rng.random_range(200..3_000)),
        group: group.map(|group| group.to_string()).unwrap_or_default(),
        dedup_id: if group.is_none() { number.to_string() } else { String::new() },
        ..NewMessage::default()
    }
}

/// Receives and settles messages until the faults are healed.
pub(crate) async fn consume(run: Arc<QueueRun>, mut client: SessionClient) {
    while !run.is_healed() {
        let test_queue = [TestQueue::Standard, TestQueue::Ordered][client.rng.random_range(0..2)];
        let lease_ms = client.rng.random_range(300..3_000);
        let count = client.rng.random_range(1..5);
        for delivery in receive(&run, &mut client, test_queue, count, lease_ms).await {
            let pause_ms = client.rng.random_range(0..40);
            tokio::time::sleep(Duration::from_millis(pause_ms)).await;
            settle(&run, &mut client, test_queue, &delivery, lease_ms).await;
        }
        let pause_ms = client.rng.random_range(1..80);
        tokio::time::sleep(Duration::from_millis(pause_ms)).await;
    }
}

/// Receives messages and records the deliveries.
pub(crate) async fn receive(
    run: &QueueRun,
    client: &mut SessionClient,
    test_queue: TestQueue,
    count: u32,
    lease_ms: u64,
) -> Vec<DeliveryEvent> {
    let queue = run.queue_id(test_queue);
    // Empty receives would fill the log.
    if !has_ready(&run.harness, queue) {
        return Vec::new();
    }
    let command = Command::Receive { queue, count, lease_ms: Some(lease_ms) };
    let Some(response) = client.call(run, &command).await else { return Vec::new() };
    match response.reply {
        Reply::Received { deliveries, .. } => {
            let to_event =
                |delivery| delivery_event(run, test_queue, response.at, lease_ms, delivery);
            let deliveries: Vec<DeliveryEvent> = deliveries.into_iter().map(to_event).collect();
            let mut history = run.history.lock();
            history
                .timestamps
                .extend(deliveries.first().map(|first| (first.at.to, first.timestamp)));
            history.delivered.extend(deliveries.iter().cloned());
            deliveries
        }
        Reply::Empty => Vec::new(),
        other => {
            run.report(format!("unexpected reply to a receive: {other:?}"));
            Vec::new()
        }
    }
}

fn delivery_event(
    run: &QueueRun,
    test_queue: TestQueue,
    at: IndexRange,
    lease_ms: u64,
    delivery: LeasedMessage,
) -> DeliveryEvent {
    let LeasedMessage { id, receipt, deadline, .. } = delivery;
    let timestamp = deadline.minus(lease_ms);
    run.check_time(timestamp);
    DeliveryEvent {
        test_queue,
        id,
        number: run.number_of(id, at.to),
        receipt,
        at,
        timestamp,
        deadline,
    }
}

/// Handles a delivery in a random way. A poison message is never acked: it is released, or its
/// lease expires.
async fn settle(
    run: &QueueRun,
    client: &mut SessionClient,
    test_queue: TestQueue,
    delivery: &DeliveryEvent,
    lease_ms: u64,
) {
    let queue = run.queue_id(test_queue);
    let is_poison = test_queue == TestQueue::Standard && delivery.number.is_some_and(is_poison);
    let choice =
        if is_poison { client.rng.random_range(6..8) } else { client.rng.random_range(0..12) };
    match choice {
        6 => release(run, client, queue, delivery).await,
        // The lease expires.
        7 => {}
        // The ack arrives too late.
        8 => {
            tokio::time::sleep(Duration::from_millis(lease_ms)).await;
            acknowledge(run, client, queue, &[(delivery.id, delivery.receipt)]).await;
        }
        9 => {
            let lease_ms = lease_ms + client.rng.random_range(0..2_000);
            extend(run, client, queue, delivery.receipt, lease_ms).await;
            acknowledge(run, client, queue, &[(delivery.id, delivery.receipt)]).await;
        }
        _ => acknowledge(run, client, queue, &[(delivery.id, delivery.receipt)]).await,
    }
}

async fn release(
    run: &QueueRun,
    client: &mut SessionClient,
    queue: QueueId,
    delivery: &DeliveryEvent,
) {
    let (id, receipt) = (delivery.id, delivery.receipt);
    let delay_ms = client.rng.random_range(0..800);
    let command =
        Command::settle_each(queue, [receipt], SettleAction::Release { delay_ms, failed: true });
    let response = client.call(run, &command).await;
    record_settlements(
        run,
        &[(id, receipt)],
        Settlement::Release { delay_ms },
        response.map(|response| (response.at, response.reply)),
    );
}

/// Acks leases and records the results.
pub(crate) async fn acknowledge(
    run: &QueueRun,
    client: &mut SessionClient,
    queue: QueueId,
    leases: &[(MessageId, DeliveryNumber)],
) {
    let receipts = leases.iter().map(|(_, receipt)| *receipt);
    let response =
        client.call(run, &Command::settle_each(queue, receipts, SettleAction::Ack)).await;
    record_settlements(
        run,
        leases,
        Settlement::Ack,
        response.map(|response| (response.at, response.reply)),
    );
}

fn record_settlements(
    run: &QueueRun,
    leases: &[(MessageId, DeliveryNumber)],
    settlement: Settlement,
    response: Option<(IndexRange, Reply)>,
) {
    let event = |(id, receipt): &(MessageId, DeliveryNumber), at| SettleEvent {
        id: *id,
        receipt: *receipt,
        settlement,
        at,
    };
    match response {
        None => run.history.lock().settled.extend(leases.iter().map(|lease| event(lease, None))),
        Some((at, Reply::Settled { results })) if results.len() == leases.len() => {
            let accepted = leases.iter().zip(results).filter(|(_, refusal)| refusal.is_none());
            run.history.lock().settled.extend(accepted.map(|(lease, _)| event(lease, Some(at))));
        }
        Some((_, other)) => {
            run.report(format!("unexpected reply to an ack or a release: {other:?}"));
        }
    }
}

async fn extend(
    run: &QueueRun,
    client: &mut SessionClient,
    queue: QueueId,
    receipt: DeliveryNumber,
    lease_ms: u64,
) {
    let command = Command::settle_each(queue, [receipt], SettleAction::Extend(lease_ms));
    let outcome = match client.call(run, &command).await {
        None => None,
        Some(response) => match response.reply {
            Reply::Extended { deadline, results } if results == [None] => {
                run.history
                    .lock()
                    .timestamps
                    .push((response.at.to, TimestampMs(deadline.0 - lease_ms)));
                Some((response.at, deadline))
            }
            // The lease has already ended.
            _ => return,
        },
    };
    run.history.lock().extended.push(ExtendEvent { receipt, outcome });
}
