//! Each call gets its costliest valid input, on a queue and a topic that are as costly as they can
//! be. Its work is bounded.
//!
//! Work is the processor time of the node, compared with that of the largest send in the same run.
//! The threads for filters are counted apart, because their time is shared out between teams.

use std::collections::BTreeMap;
use std::fs;
use std::time::Duration;

use bytes::Bytes;
use serde_json::json;
use tercet_client::{Client, Endpoint, Receive};
use tercet_proto::queue::v1::*;
use tercet_proto::rpc::Rpc;
use tercet_queue_core::limits::*;
use tercet_tests::raw_grpc::RawClient;
use tercet_tests::single_node::SingleNode;
use tokio::time::sleep;

use crate::every_call::grpc_calls;

const QUEUE: &str = "evil-q";
const DEAD: &str = "evil-dead";
const TOPIC: &str = "evil-t";
/// Messages in [`QUEUE`], each in a group of its own. Half of them are in flight.
const BACKLOG: usize = 160 * MAX_BATCH;
/// How many of the largest sends a call may cost.
const MAX_SENDS_OF_WORK: u32 = 5;
/// The same on the threads for filters.
const MAX_SENDS_OF_FILTER_WORK: u32 = 20;
/// The unit of `/proc/PID/stat`.
const CLOCK_TICK: Duration = Duration::from_millis(10);

/// Processor time.
#[derive(Clone, Copy, Debug)]
struct Work {
    shared: Duration,
    filters: Duration,
}

fn cpu_time(stat: &str) -> Duration {
    let fields = stat.rsplit_once(") ").map_or("", |(_, fields)| fields).split(' ');
    fields.skip(11).take(2).map(|ticks| CLOCK_TICK * ticks.parse().unwrap_or(0)).sum()
}

fn work_so_far(node: &SingleNode) -> Work {
    let process = format!("/proc/{}", node.pid());
    let threads = fs::read_dir(format!("{process}/task")).expect("the node runs").flatten();
    let stats = threads.filter_map(|thread| fs::read_to_string(thread.path().join("stat")).ok());
    let filters = stats.filter(|it| it.contains("(client-work)")).map(|it| cpu_time(&it)).sum();
    let all = cpu_time(&fs::read_to_string(format!("{process}/stat")).expect("the node runs"));
    Work { shared: all.saturating_sub(filters), filters }
}

/// Makes calls, and keeps the most work of each method.
struct Meter<'a> {
    node: &'a SingleNode,
    client: RawClient,
    costs: BTreeMap<String, Work>,
}

impl Meter<'_> {
    async fn call_encoded(&mut self, path: &str, request: Vec<u8>) -> Result<Bytes, tonic::Status> {
        let before = work_so_far(self.node);
        let reply = self.client.call(path, request.into()).await;
        let after = work_so_far(self.node);
        let none = Work { shared: Duration::ZERO, filters: Duration::ZERO };
        let most = self.costs.entry(path.to_owned()).or_insert(none);
        most.shared = most.shared.max(after.shared.saturating_sub(before.shared));
        most.filters = most.filters.max(after.filters.saturating_sub(before.filters));
        reply.map(Option::unwrap_or_default)
    }

    async fn call<R: Rpc>(&mut self, request: R) -> R::Reply {
        let reply = self.call_encoded(R::PATH, request.encode_to_vec()).await;
        let reply = reply.unwrap_or_else(|status| panic!("{}: {status}", R::PATH));
        prost::Message::decode(reply).expect("the reply decodes")
    }

    /// For a request that is valid, and is refused once its work has reached a bound.
    async fn expect_refusal<R: Rpc>(&mut self, request: R, text: &str) {
        let status = self.call_encoded(R::PATH, request.encode_to_vec()).await.expect_err(R::PATH);
        assert!(status.message().contains(text), "{status}");
    }
}

fn long_name(number: usize) -> String {
    format!("{number:0>128}")
}

/// The most messages, bytes, lanes and attributes of one send.
fn largest_send(first: usize) -> SendRequest {
    let message = |number| NewMessage {
        body: vec![b'a'; MAX_SEND_BYTES / MAX_BATCH - 4_096].into(),
        tenant: long_name(number),
        group: long_name(number),
        dedup_id: long_name(number),
        attributes: (0..MAX_MESSAGE_ATTRIBUTES).map(attribute).collect(),
        ..NewMessage::default()
    };
    let messages = (first..first + MAX_BATCH).map(message).collect();
    SendRequest { queue: QUEUE.into(), messages, ..SendRequest::default() }
}

fn attribute(number: usize) -> MessageAttribute {
    MessageAttribute { name: format!("a{number}"), data_type: "String".into(), value: "a".into() }
}

fn costly_attributes(max_in_flight: u32) -> QueueAttributes {
    let limits = TenantLimits { max_in_flight: Some(max_in_flight), ..TenantLimits::default() };
    QueueAttributes {
        trace: Some(true),
        rewind_s: Some(3_600),
        dedup_window_s: Some(3_600),
        tenant_max_in_flight: Some(max_in_flight),
        tenant_max_rate: Some(Rate { count: 1_000, period_s: 86_400 }),
        tenants: (0..MAX_TENANTS_WITH_LIMITS).map(|it| (long_name(it), limits)).collect(),
        metadata: (0..MAX_METADATA_KEYS).map(|it| (it.to_string(), "x".repeat(400))).collect(),
        ..QueueAttributes::default()
    }
}

async fn fill(client: &Client) {
    for first in (0..BACKLOG).step_by(MAX_BATCH) {
        let messages = (first..first + MAX_BATCH).map(|number| NewMessage {
            body: "x".into(),
            group: number.to_string(),
            ..NewMessage::default()
        });
        client.send(QUEUE, messages.collect()).await.expect("send");
    }
    let receive = Receive { lease: Some(Duration::from_secs(3_600)), ..Receive::default() };
    for _ in 0..BACKLOG / MAX_BATCH / 2 {
        client.receive(QUEUE, receive.clone()).await.expect("receive");
    }
}

async fn call_queue(meter: &mut Meter<'_>, client: &Client) {
    let queue = || QUEUE.to_owned();
    let receive = ReceiveRequest { queue: queue(), max_messages: 128, ..Default::default() };
    let messages = meter.call(receive).await.messages;
    let receipts: Vec<_> = messages.iter().map(|message| message.receipt.clone()).collect();
    let extend = ExtendRequest { queue: queue(), receipts: receipts.clone(), ..Default::default() };
    meter.call(extend).await;
    meter.call(AckRequest { queue: queue(), receipts, ..Default::default() }).await;
    fill(client).await;
    meter.call(largest_send(1_000)).await;
    let attributes = Some(costly_attributes(7));
    meter
        .call(SetQueueAttributesRequest { queue: queue(), attributes, ..Default::default() })
        .await;
    // Each position of each body almost matches.
    let body_contains = [vec![b'a'; MAX_SEARCH_TEXT_BYTES - 1], vec![b'b']].concat().into();
    let filter = Some(MessageFilter { body_contains, ..MessageFilter::default() });
    meter.call(RewindRequest { queue: queue(), to_ms: now_ms() - 600_000, request: None }).await;
    for state in [MessageState::Visible, MessageState::Leased] {
        let (state, filter) = (state.into(), filter.clone());
        meter
            .call(SearchRequest { queue: queue(), state, filter, limit: 128, after: Bytes::new() })
            .await;
        meter.call(PeekRequest { queue: queue(), state, limit: 128, after: Bytes::new() }).await;
    }
    meter.call(InspectQueueRequest { queue: queue(), measure_bytes: false }).await;
    meter.call(ListEventsRequest { queue: queue(), limit: 1_000, ..Default::default() }).await;
    meter.call(ExplainRequest { queue: queue(), id: messages[0].id }).await;
    let change = ChangeMessagesRequest {
        allow_all_refused: true,
        queue: queue(),
        ids: messages.iter().map(|message| message.id.to_string()).collect(),
        change: MessageChange::Move.into(),
        target: DEAD.into(),
        scope: None,
    };
    meter.call(change).await;
    for (cron, refusal) in [("* * 2 * 3 0L", "never due"), ("0 0 30 2 *", "never due")] {
        let schedule = Schedule {
            name: "never".into(),
            cron: cron.into(),
            time_zone: "Europe/Berlin".into(),
            body: "x".into(),
            ..Schedule::default()
        };
        let request =
            PutScheduleRequest { queue: queue(), schedule: Some(schedule), request: None };
        meter.expect_refusal(request, refusal).await;
    }
}

fn now_ms() -> u64 {
    let now = std::time::UNIX_EPOCH.elapsed().expect("the clock is set");
    now.as_millis().try_into().expect("it fits")
}

async fn call_topic(meter: &mut Meter<'_>) {
    let to_queue =
        Subscription { endpoint: Some(Endpoint::Queue(DEAD.into())), ..Default::default() };
    let subscribe = |name: String, subscription| SubscribeRequest {
        topic: TOPIC.into(),
        name,
        subscription: Some(subscription),
        request: None,
    };
    let publish = |count, body: Bytes| PublishRequest {
        topic: TOPIC.into(),
        messages: vec![NewPublication { body, ..NewPublication::default() }; count],
        ..PublishRequest::default()
    };
    for number in 1..MAX_SUBSCRIPTIONS_PER_TOPIC {
        meter.call(subscribe(number.to_string(), to_queue.clone())).await;
    }
    meter.call(publish(MAX_PUBLISH_COPIES / MAX_SUBSCRIPTIONS_PER_TOPIC, "x".into())).await;
    meter
        .call(publish(1, vec![b'x'; MAX_PUBLISH_BYTES / MAX_SUBSCRIPTIONS_PER_TOPIC].into()))
        .await;
    let mut excluded: Vec<String> = (0..20_000).map(|number| format!("v{number}")).collect();
    excluded.push("a".to_owned());
    let policy = json!({"a": [{"anything-but": {"equals-ignore-case": excluded}}]});
    let filtered = Subscription {
        filter_policy: Some(policy.to_string()),
        filter_scope: FilterScope::Body.into(),
        ..to_queue
    };
    meter.call(subscribe("s".to_owned(), filtered)).await;
    let body = json!({"a": vec!["a"; 30_000]}).to_string().into();
    meter.expect_refusal(publish(MAX_BATCH, body), "filter").await;
    let list = ListSubscriptionsRequest { topic: TOPIC.into(), limit: 1_000, ..Default::default() };
    meter.call(list).await;
}

/// Waits until the node has done the background work of earlier calls.
async fn wait_until_idle(node: &SingleNode) {
    for _ in 0..120 {
        let before = work_so_far(node).shared;
        sleep(Duration::from_millis(500)).await;
        if work_so_far(node).shared.saturating_sub(before) <= CLOCK_TICK * 5 {
            return;
        }
    }
    panic!("the node stays busy");
}

#[tokio::test(flavor = "multi_thread")]
async fn the_costliest_valid_call_does_bounded_work() {
    let node = SingleNode::keyless(&[]);
    let client = node.client().await;
    let raw = RawClient::connect(&node.grpc, None).await;
    let mut meter = Meter { node: &node, client: raw, costs: BTreeMap::new() };
    for (queue, attributes) in [(DEAD, None), (QUEUE, Some(costly_attributes(9)))] {
        meter
            .call(CreateQueueRequest { queue: queue.into(), attributes, ..Default::default() })
            .await;
    }
    meter.call(CreateTopicRequest { topic: TOPIC.into(), ..Default::default() }).await;
    meter.call(largest_send(0)).await;
    let send = meter.costs[SendRequest::PATH].shared.max(CLOCK_TICK * 10);
    call_queue(&mut meter, &client).await;
    call_topic(&mut meter).await;
    wait_until_idle(&node).await;
    // The cost of the other calls depends only on the state.
    for call in grpc_calls().into_iter().filter(|call| call.name.starts_with("/tercet.queue.")) {
        let _ = meter.call_encoded(&call.name, call.valid).await;
    }
    eprintln!("the largest send: {send:?}; {:#?}", meter.costs);
    meter.costs.retain(|_, work| {
        work.shared > send * MAX_SENDS_OF_WORK || work.filters > send * MAX_SENDS_OF_FILTER_WORK
    });
    assert!(meter.costs.is_empty(), "the largest send takes {send:?}: {:#?}", meter.costs);
}
