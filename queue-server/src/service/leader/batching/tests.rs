//! Each test makes its calls from one task, so that all but the first few are batched.

use std::collections::BTreeSet;
use std::time::Duration;

use tercet_proto::admin::v1::{Quota, SetQuotaRequest};
use tercet_proto::queue::v1::{Message, *};
use tercet_queue_core::Refusal;
use tercet_queue_core::limits::MAX_BATCH;

use super::*;
use crate::service::metrics::request_counters::CountedRequest;
use crate::service::test_node::TestNode;
use crate::service::{Caller, Origin, ServiceOperation, SettleRequest, Settlement};

const QUEUE: &str = "orders";
/// More than one batch takes.
const CALLS: usize = 2 * MAX_BATCH;

async fn call_all<O: ServiceOperation>(
    node: &TestNode,
    calls: impl IntoIterator<Item = O>,
) -> Vec<ServiceResult<O::Reply>> {
    let caller = Caller::keyless("test", Origin::LOCAL);
    join_all(calls.into_iter().map(|call| node.service.call(&caller, call))).await
}

async fn all_succeed<O: ServiceOperation>(
    node: &TestNode,
    calls: impl IntoIterator<Item = O>,
) -> Vec<O::Reply> {
    let results = call_all(node, calls).await;
    results.into_iter().collect::<ServiceResult<_>>().expect("all calls succeed")
}

async fn start(max_message_bytes: u32) -> TestNode {
    let node = TestNode::start().await;
    let attributes =
        Some(QueueAttributes { max_message_bytes: Some(max_message_bytes), ..Default::default() });
    let create = CreateQueueRequest { queue: QUEUE.to_owned(), attributes, ..Default::default() };
    all_succeed(&node, [create]).await;
    node
}

/// The queue takes 20 sends a second.
async fn start_with_quota() -> TestNode {
    let node = start(1_024).await;
    let quota =
        Quota { pattern: QUEUE.to_owned(), max_sends_per_s: Some(20), ..Default::default() };
    all_succeed(&node, [SetQuotaRequest { quota: Some(quota) }]).await;
    while node.service.node().quotas.teams().of(QUEUE).is_none() {
        tokio::time::sleep(Duration::from_millis(20)).await;
    }
    node
}

fn send(number: usize) -> SendRequest {
    SendRequest {
        queue: QUEUE.to_owned(),
        messages: vec![NewMessage { body: number.to_string().into(), ..Default::default() }],
        idempotency_key: format!("send {number}"),
        ..Default::default()
    }
}

fn receive(number: usize) -> ReceiveRequest {
    ReceiveRequest {
        queue: QUEUE.to_owned(),
        max_messages: 1,
        wait_ms: Some(0),
        idempotency_key: format!("receive {number}"),
        ..Default::default()
    }
}

fn delete(&Message { id, delivery_number, .. }: &Message) -> SettleRequest {
    let settlement = Settlement { delivery_number, message_number: Some(id), lease_ms: None };
    SettleRequest { queue: QUEUE.to_owned(), settlements: vec![settlement], ..Default::default() }
}

#[tokio::test]
async fn each_call_gets_its_own_reply_and_so_does_its_retry() {
    let node = start(1_024).await;
    let sent = all_succeed(&node, (0..CALLS).map(send)).await;
    let received = all_succeed(&node, (0..CALLS).map(receive)).await;
    for message in received.iter().map(|reply| &reply.messages[0]) {
        let number: usize = String::from_utf8_lossy(&message.body).parse().expect("a number");
        assert_eq!(sent[number].ids, [message.id]);
    }
    let receipts: Vec<u64> =
        received.iter().map(|reply| reply.messages[0].delivery_number).collect();
    assert_eq!(BTreeSet::from_iter(&receipts).len(), CALLS);

    let sent_again = all_succeed(&node, (0..CALLS).rev().map(send)).await;
    assert!(sent_again.iter().rev().map(|it| &it.ids).eq(sent.iter().map(|it| &it.ids)));
    let received_again = all_succeed(&node, (0..CALLS).map(receive)).await;
    assert!(received_again.iter().map(|reply| reply.messages[0].delivery_number).eq(receipts));

    // Every second call names a delivery that has ended, and only those are refused.
    let mut messages: Vec<_> = received.iter().map(|reply| reply.messages[0].clone()).collect();
    for message in messages.iter_mut().step_by(2) {
        message.delivery_number = 0;
    }
    let deleted = all_succeed(&node, messages.iter().map(delete)).await;
    for (message, reply) in messages.iter().zip(deleted) {
        assert_eq!(reply.results[0].refusal != 0, message.delivery_number == 0);
    }
    assert!(node.service.batchers().sends.is_idle(), "nothing is kept");
}

#[tokio::test]
async fn a_bad_call_fails_alone() {
    let node = start(1_024).await;
    let mut sends: Vec<_> = (0..CALLS).map(send).collect();
    // The first is refused in its place, and the second with its whole batch.
    sends[10].messages[0].body = vec![b'x'; 2_000].into();
    sends[CALLS - 10].messages[0].dedup_id = "k".repeat(200);
    let results = call_all(&node, sends).await;
    let errors: Vec<_> = results.iter().filter_map(|result| result.as_ref().err()).collect();
    assert!(results[10].as_ref().is_err_and(|error| error.is_refusal(Refusal::BodyTooLarge)));
    assert!(errors.len() == 2 && errors[1].is_refusal(Refusal::DedupIdOutOfRange), "{errors:?}");
    let received = all_succeed(&node, (0..CALLS).map(receive)).await;
    assert_eq!(received.iter().map(|reply| reply.messages.len()).sum::<usize>(), CALLS - 2);
}

#[tokio::test]
async fn long_polls_without_a_message_go_on_waiting() {
    let node = start(1_024).await;
    all_succeed(&node, (0..10).map(send)).await;
    let polls = (0..30).map(|number| ReceiveRequest { wait_ms: Some(20_000), ..receive(number) });
    let send_later = async {
        tokio::time::sleep(Duration::from_millis(300)).await;
        all_succeed(&node, (10..30).map(send)).await
    };
    let (received, _) = tokio::join!(all_succeed(&node, polls), send_later);
    assert!(received.iter().all(|reply| reply.messages.len() == 1));
}

#[tokio::test]
async fn batched_sends_do_not_exceed_the_rate_of_a_quota() {
    let node = start_with_quota().await;
    let began = std::time::Instant::now();
    let results = call_all(&node, (0..100).map(send)).await;
    let allowed = 21 + began.elapsed().as_millis() / 50;
    let admitted = results.iter().flatten().count() as u128;
    assert!((20..=allowed).contains(&admitted), "{admitted} of {allowed}");
}

#[tokio::test]
async fn receives_whose_messages_exceed_the_reply_of_their_batch_are_retried_unbatched() {
    const MIB: u32 = 1 << 20;
    const LARGE: usize = 30;
    let node = start(MIB).await;
    // They make the mean size small.
    all_succeed(&node, (LARGE..4 * CALLS).map(send)).await;
    all_succeed(&node, [PurgeQueueRequest { queue: QUEUE.to_owned(), ..Default::default() }]).await;
    for mut call in (0..LARGE).map(send) {
        call.messages[0].body = vec![b'x'; MIB as usize].into();
        all_succeed(&node, [call]).await;
    }
    let receives = || (0..LARGE / 3).map(|it| ReceiveRequest { max_messages: 3, ..receive(it) });
    // So many other receives run that all of these are batched.
    let _running = [(); 4].map(|()| node.service.batchers().receives.begin(QUEUE));
    let replies = all_succeed(&node, receives()).await;

    for (reply, retry) in replies.into_iter().zip(receives()) {
        let again = all_succeed(&node, [retry]).await.remove(0).messages;
        assert_eq!(again.len(), 3);
        assert!(reply.messages.iter().map(|it| it.id).eq(again.iter().map(|it| it.id)));
        assert!(again.iter().all(|message| message.times_received == 1));
    }
}

#[tokio::test]
async fn no_message_becomes_a_dead_letter_while_its_last_receive_is_answered() {
    const MESSAGES: usize = 50;
    for has_key in [true, false] {
        let node = TestNode::start().await;
        let dead_letter = DeadLetterPolicy {
            queue: "dead".to_owned(),
            max_times: 1,
            count: DeadLetterCount::Received.into(),
        };
        for (queue, dead_letter) in [("dead", None), (QUEUE, Some(dead_letter))] {
            let attributes = Some(QueueAttributes { dead_letter, ..Default::default() });
            let create =
                CreateQueueRequest { queue: queue.to_owned(), attributes, ..Default::default() };
            all_succeed(&node, [create]).await;
        }
        all_succeed(&node, (0..MESSAGES).map(send)).await;
        let receives = (0..MESSAGES).map(receive).map(|mut call| {
            call.lease_ms = Some(0);
            call.idempotency_key.retain(|_| has_key);
            call
        });
        let received = all_succeed(&node, receives).await;
        let count: usize = received.iter().map(|reply| reply.messages.len()).sum();
        assert_eq!(count, MESSAGES, "with keys: {has_key}");
    }
}

#[tokio::test]
async fn a_quota_counts_a_refused_send_once() {
    let node = start_with_quota().await;
    let too_large = (0..18).map(send).map(|mut call| {
        call.messages[0].body = vec![b'x'; 2_000].into();
        call
    });
    for result in call_all(&node, too_large).await {
        assert!(
            result.as_ref().is_err_and(|it| it.is_refusal(Refusal::BodyTooLarge)),
            "{result:?}"
        );
    }
}

#[tokio::test]
async fn each_call_is_counted_once_also_if_its_batch_is_refused_or_gets_no_answer() {
    let node = start(1_024).await;
    let route = node.service.router().resolve(NameKind::Queue, QUEUE).await.expect("it exists");
    let leader =
        ShardLeader { service: &node.service, shard: route.shard.led().expect("the only node") };
    let (queue, _) = leader.resolve_ids(QUEUE, None).await.expect("it exists");
    let counted = || {
        let counts = node.service.node().request_counters().of(leader.shard.id(), queue.0);
        counts[CountedRequest::Send as usize]
    };
    let mut sends: Vec<_> = (0..30).map(send).collect();
    sends[20].messages[0].dedup_id = "k".repeat(200);
    call_all(&node, sends).await;
    all_succeed(&node, (30..60).map(send)).await;
    assert_eq!(counted(), 60);

    let batch = Batch { calls: (60..70).map(send).collect() };
    assert!(batch.attempt_at_leader(leader).now_or_never().is_none(), "it waits for the disk");
    assert_eq!(counted(), 70);
}
