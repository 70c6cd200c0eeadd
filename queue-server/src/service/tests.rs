//! Tests of requests that combine several features of the service, on a single-node cluster.

use std::sync::Arc;
use std::time::Duration;

use futures::future::join_all;
use tercet_proto::admin::v1::RecoverShardRequest;
use tercet_proto::queue::v1::*;
use tercet_queue_core::{NameKind, Refusal};
use tercet_queue_directory::{DirectoryCommand, Grant};
use tercet_wait::Wait;
use tokio::task::JoinHandle;
use tokio::time::{sleep, timeout};

use super::test_node::TestNode;
use super::{Caller, KeyRing, ServiceOperation, ServiceRefusal, pair};
use crate::service;
use crate::service::Origin;
use crate::service::cluster::nodes::status;
use crate::service::leader::forwarding::in_shard;

/// A policy that denies all calls without TLS.
const TLS_POLICY: &str = r#"{"Statement": {"Effect": "Deny", "Principal": "*", "Action": "*",
    "Condition": {"Bool": {"aws:SecureTransport": "false"}}}}"#;

impl TestNode {
    async fn run<O: ServiceOperation>(&self, operation: O) -> O::Reply {
        let reply = self.service.call(&Caller::keyless("test", Origin::LOCAL), operation).await;
        reply.unwrap_or_else(|error| panic!("{} fails: {error}", O::NAME))
    }

    async fn create(&self, queue: &str, attributes: QueueAttributes) {
        let queue = queue.to_owned();
        self.run(CreateQueueRequest { request: None, queue, attributes: Some(attributes) }).await;
    }

    /// The first request id of a new session in the shard of a queue.
    async fn new_request_id(&self, queue: &str) -> RequestId {
        let locate = LocateRequest { queue: queue.to_owned(), ..Default::default() };
        let shard = self.run(locate).await.shard;
        let session = self.run(OpenSessionRequest { shard }).await.session;
        RequestId { session, sequence: 1, shard, ..Default::default() }
    }

    /// Writes a demand for TLS into the directory, whatever the policy says.
    async fn list_tls_demand(&self, kind: NameKind, name: &str, permissions: u8) {
        let command = DirectoryCommand::RequireTls { kind, name: name.to_owned(), permissions };
        self.service.router().propose(command).await.expect("the directory has a leader");
    }

    /// Recovers the directory from this node, and waits until it takes commands again.
    async fn recover_directory(&self) {
        self.run(RecoverShardRequest { shard: 0, ..Default::default() }).await;

        let wait = Wait::up_to(Duration::from_secs(30));
        while let Err(error) = self.service.router().propose(DirectoryCommand::Tick).await {
            wait.sleep(error).await;
        }
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn a_message_whose_data_key_is_missing_is_not_reported_as_absent() {
    use tercet_queue_core::{Command, Reply};

    let node = TestNode::start().await;
    let queue = || "q".to_owned();
    node.create("q", QueueAttributes::default()).await;
    let shard = node.run(LocateRequest { queue: queue(), ..Default::default() }).await.shard;
    let shard = node.service.node().shard(tercet_machine::ShardId(shard)).expect("it is open");
    let queue_id = shard.with_machine(|machine| machine.queue_id("q")).expect("it is readable");

    // The service does not seal this body, so its first bytes name a key that the node lacks.
    let message = tercet_queue_core::NewMessage { body: vec![7; 64].into(), ..Default::default() };
    let send = Command::Send { queue: queue_id.expect("it exists"), messages: vec![message] };
    let sent = shard.propose(tercet_machine::RequestId::NONE, &send).await.expect("it is applied");
    let Reply::Sent { ids, .. } = sent.reply else { panic!("the send was refused") };

    let caller = Caller::keyless("test", Origin::LOCAL);
    let by_text = MessageFilter { body_contains: "x".into(), ..Default::default() };
    for filter in [None, Some(by_text)] {
        let state = MessageState::Visible.into();
        let search = SearchRequest { queue: queue(), state, filter, ..Default::default() };
        assert!(node.service.call(&caller, search).await.is_err());
    }
    let explain = ExplainRequest { queue: queue(), id: ids[0].0 };
    assert!(node.service.call(&caller, explain).await.is_err());
}

#[tokio::test(flavor = "multi_thread")]
async fn repeats_with_a_key_get_the_first_reply() {
    let node = TestNode::start().await;
    for (name, group) in [("jobs.fifo", "g"), ("standard", "")] {
        let (group_batches, dedup_per_group) = (Some(true), Some(true));
        let attributes = QueueAttributes { group_batches, dedup_per_group, ..Default::default() };
        node.create(name, attributes).await;
        let (data_type, value) = ("Binary".to_owned(), vec![0, 255].into());
        let message = NewMessage {
            body: "body".into(),
            group: group.to_owned(),
            attributes: vec![MessageAttribute { name: "n".to_owned(), data_type, value }],
            ..NewMessage::default()
        };
        let (queue, key) = (|| name.to_owned(), || "key".to_owned());
        let messages = vec![message.clone(); 2];
        let send = SendRequest { request: None, queue: queue(), messages, idempotency_key: key() };
        let (sent, repeat) = (node.run(send.clone()).await, node.run(send).await);
        assert_eq!((&repeat.ids, &repeat.sequences), (&sent.ids, &sent.sequences), "{name}");

        let receive = ReceiveRequest {
            queue: queue(),
            max_messages: 9,
            idempotency_key: key(),
            ..Default::default()
        };
        let received = node.run(receive.clone()).await.messages;
        let receipts: Vec<_> = received.iter().map(|message| message.receipt.clone()).collect();
        let repeat = node.run(receive).await.messages;
        assert!(repeat.iter().map(|message| &message.receipt).eq(&receipts), "{name}");
        assert_eq!(
            received.iter().map(|message| message.id).collect::<Vec<_>>(),
            sent.ids,
            "{name}"
        );
        assert_eq!(
            (&received[1].body, &received[1].attributes),
            (&message.body, &message.attributes)
        );
        assert_eq!(received[1].sequence, if group.is_empty() { 0 } else { 2 });

        let ack = AckRequest { request: None, queue: queue(), receipts };
        for _ in 0..2 {
            assert_eq!(node.run(ack.clone()).await.results, vec![ReceiptResult::default(); 2]);
        }
        let counters = node.run(GetQueueRequest { queue: queue() }).await.counters;
        assert_eq!(
            counters.map(|total| (total.sent, total.received, total.acked)),
            Some((2, 2, 2)),
            "{name}"
        );
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn a_receive_of_too_many_messages_is_refused_also_in_a_queue_for_large_messages() {
    let (node, caller) = (TestNode::start().await, Caller::keyless("test", Origin::LOCAL));
    let attributes = QueueAttributes { max_message_bytes: Some(1 << 20), ..Default::default() };
    node.create("q", attributes).await;
    let receive = ReceiveRequest { queue: "q".to_owned(), max_messages: 129, ..Default::default() };
    let reply = timeout(Duration::from_secs(10), node.service.call(&caller, receive));
    assert_eq!(reply.await.expect("the receive ends"), Err(Refusal::CountOutOfRange.into()));
}

#[tokio::test(flavor = "multi_thread")]
async fn the_retry_of_a_receive_does_not_return_its_excess_messages_again() {
    let node = TestNode::start().await;
    node.create("q", QueueAttributes::default()).await;
    let receive = ReceiveRequest {
        queue: "q".to_owned(),
        max_messages: 128,
        lease_ms: Some(600_000),
        wait_ms: Some(0),
        ..Default::default()
    };

    // The small messages lower the mean size, so a receive leases all four large ones.
    node.run(send_request(128, None)).await;
    assert_eq!(node.run(receive.clone()).await.messages.len(), 128);
    let messages = vec![NewMessage { body: vec![7; 1 << 20].into(), ..Default::default() }; 4];
    node.run(SendRequest { queue: "q".to_owned(), messages, ..Default::default() }).await;

    // Another consumer gets and releases the excess message before the retry.
    let first = ReceiveRequest { request: Some(node.new_request_id("q").await), ..receive.clone() };
    assert_eq!(node.run(first.clone()).await.messages.len(), 3);
    let excess = node.run(receive.clone()).await.messages;
    let receipts = excess.into_iter().map(|message| message.receipt).collect();
    node.run(ReleaseRequest { queue: "q".to_owned(), receipts, ..Default::default() }).await;
    assert_eq!(node.run(first).await.messages.len(), 3);

    // That consumer's attempt still counts.
    let messages = node.run(receive).await.messages;
    assert_eq!(messages.iter().map(|it| it.times_received).collect::<Vec<_>>(), [2]);
}

#[tokio::test(flavor = "multi_thread")]
async fn the_retry_of_a_receive_that_lacked_a_data_key_gets_no_message_without_a_lease() {
    let node = TestNode::start().await;
    node.create("q", QueueAttributes::default()).await;
    let locate = LocateRequest { queue: "q".to_owned(), ..Default::default() };
    let shard = tercet_machine::ShardId(node.run(locate).await.shard);
    let shard = node.service.node().shard(shard).expect("it is open");
    let queue = shard.with_machine(|machine| machine.queue_id("q")).expect("it is readable");
    let queue = queue.expect("it exists");

    // The service does not seal this body, so its first bytes name a key that the node lacks.
    let message = tercet_queue_core::NewMessage { body: vec![7; 64].into(), ..Default::default() };
    let send = tercet_queue_core::Command::Send { queue, messages: vec![message] };
    shard.propose(tercet_machine::RequestId::NONE, &send).await.expect("it is applied");

    let receive = ReceiveRequest {
        request: Some(node.new_request_id("q").await),
        queue: "q".to_owned(),
        max_messages: 1,
        lease_ms: Some(600_000),
        wait_ms: Some(0),
        ..Default::default()
    };
    let caller = Caller::keyless("test", Origin::LOCAL);
    assert!(node.service.call(&caller, receive.clone()).await.is_err());
    assert_eq!(shard.with_machine(|machine| machine.ready(queue)), Ok(Some(1)));
    assert_eq!(node.run(receive).await.messages, []);
}

#[tokio::test(flavor = "multi_thread")]
async fn a_late_copy_of_a_call_does_not_change_a_schedule_again() {
    let node = TestNode::start().await;
    node.create("q", QueueAttributes::default()).await;
    let list = ListSchedulesRequest { queue: "q".to_owned(), ..Default::default() };

    let schedule = Schedule {
        name: "s".to_owned(),
        cron: "0 0 1 1 *".to_owned(),
        body: "new year".into(),
        ..Default::default()
    };
    let put = PutScheduleRequest {
        queue: "q".to_owned(),
        schedule: Some(schedule),
        request: Some(node.new_request_id("q").await),
    };
    let delete = DeleteScheduleRequest {
        queue: "q".to_owned(),
        name: "s".to_owned(),
        request: Some(node.new_request_id("q").await),
    };
    node.run(put.clone()).await;
    node.run(delete.clone()).await;
    node.run(put.clone()).await;
    assert_eq!(node.run(list.clone()).await.schedules, []);

    let pause = PauseScheduleRequest {
        queue: "q".to_owned(),
        name: "s".to_owned(),
        paused: true,
        request: Some(node.new_request_id("q").await),
    };
    node.run(PutScheduleRequest { request: None, ..put }).await;
    node.run(pause.clone()).await;
    node.run(PauseScheduleRequest { paused: false, request: None, ..pause.clone() }).await;
    node.run(pause).await;
    node.run(delete).await;
    let schedules = node.run(list).await.schedules;
    assert_eq!(schedules.iter().map(|status| status.paused).collect::<Vec<_>>(), [false]);
}

#[tokio::test(flavor = "multi_thread")]
async fn a_notification_fits_into_a_reply_or_its_publish_is_refused() {
    let node = TestNode::start().await;
    let caller = Caller::keyless("test", Origin::LOCAL);
    node.create("q", QueueAttributes::default()).await;

    let attributes =
        Some(TopicAttributes { max_message_bytes: Some(1 << 20), ..Default::default() });
    node.run(CreateTopicRequest { topic: "t".to_owned(), attributes, ..Default::default() }).await;
    let mut subscription = Subscription {
        endpoint: Some(subscription::Endpoint::Queue("q".to_owned())),
        ..Default::default()
    };
    subscription.set_format(ContentFormat::Sns);
    let subscribe = SubscribeRequest {
        topic: "t".to_owned(),
        name: "s".to_owned(),
        subscription: Some(subscription),
        ..Default::default()
    };
    node.run(subscribe).await;

    for (byte, count, is_accepted) in
        [(0, 1 << 20, false), (0, 600_000, true), (0xff, 1 << 20, true)]
    {
        let messages =
            vec![NewPublication { body: vec![byte; count].into(), ..Default::default() }];
        let publish = PublishRequest { topic: "t".to_owned(), messages, ..Default::default() };
        assert_eq!(node.service.call(&caller, publish).await.is_ok(), is_accepted, "{count}");

        let receive = ReceiveRequest {
            queue: "q".to_owned(),
            max_messages: 1,
            lease_ms: Some(600_000),
            as_notifications: true,
            ..Default::default()
        };
        let reply = node.run(receive).await;
        assert_eq!(reply.messages.len(), usize::from(is_accepted));
        assert!(
            tercet_proto::Message::encoded_len(&reply) <= tercet_proto::limits::MAX_REPLY_BYTES
        );
    }

    // Both bodies fit into a reply, but only one notification does. The other uses up no attempt.
    let messages = vec![NewPublication { body: vec![0; 400_000].into(), ..Default::default() }; 2];
    node.run(PublishRequest { topic: "t".to_owned(), messages, ..Default::default() }).await;
    let receive = ReceiveRequest {
        queue: "q".to_owned(),
        max_messages: 10,
        lease_ms: Some(600_000),
        wait_ms: Some(10_000),
        as_notifications: true,
        ..Default::default()
    };
    let first = ReceiveRequest { request: Some(node.new_request_id("q").await), ..receive.clone() };
    assert_eq!(node.run(first.clone()).await.messages.len(), 1);
    let excess = node.run(receive.clone()).await.messages;
    assert_eq!(excess.iter().map(|it| it.times_received).collect::<Vec<_>>(), [1]);
    let receipts = excess.into_iter().map(|message| message.receipt).collect();
    node.run(ReleaseRequest { queue: "q".to_owned(), receipts, ..Default::default() }).await;

    // A retry of the first receive leaves the attempt of the second one alone.
    assert_eq!(node.run(first).await.messages.len(), 1);
    let messages = node.run(receive).await.messages;
    assert_eq!(messages.iter().map(|it| it.times_received).collect::<Vec<_>>(), [2]);
}

#[tokio::test(flavor = "multi_thread")]
async fn a_batch_with_an_invalid_control_is_refused_with_the_number_of_that_message() {
    let node = TestNode::start().await;
    let caller = Caller::keyless("test", Origin::LOCAL);
    node.create("q", QueueAttributes::default()).await;
    node.run(CreateTopicRequest { topic: "t".to_owned(), ..Default::default() }).await;
    let invalid = MessageAttribute {
        name: "tercet.priority".to_owned(),
        data_type: "Number".to_owned(),
        value: "10".into(),
    };

    let mut send = send_request(3, None);
    send.messages[1].attributes.push(invalid.clone());
    let mut messages = vec![NewPublication { body: "x".into(), ..Default::default() }; 3];
    messages[1].attributes.push(invalid);
    let publish = PublishRequest { topic: "t".to_owned(), messages, ..Default::default() };

    for error in [
        node.service.call(&caller, send).await.expect_err("the send is refused"),
        node.service.call(&caller, publish).await.expect_err("the publish is refused"),
    ] {
        assert!(error.is(ServiceRefusal::ControlInvalid), "{error}");
        assert!(error.to_string().starts_with("message 2 of 3: "), "{error}");
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn a_batch_with_a_body_that_is_too_large_is_refused_with_the_number_of_that_message() {
    let node = TestNode::start().await;
    let caller = Caller::keyless("test", Origin::LOCAL);
    node.create("q", QueueAttributes::default()).await;
    node.run(CreateTopicRequest { topic: "t".to_owned(), ..Default::default() }).await;
    let body = vec![b'x'; tercet_queue_core::limits::MAX_MESSAGE_BYTES_UPPER_BOUND as usize + 1];

    let mut send = send_request(3, None);
    send.messages[1].body = body.clone().into();
    let mut messages = vec![NewPublication { body: "x".into(), ..Default::default() }; 3];
    messages[1].body = body.into();
    let publish = PublishRequest { topic: "t".to_owned(), messages, ..Default::default() };

    for error in [
        node.service.call(&caller, send).await.expect_err("the send is refused"),
        node.service.call(&caller, publish).await.expect_err("the publish is refused"),
    ] {
        assert!(error.is_refusal(Refusal::BodyTooLarge), "{error}");
        assert!(error.to_string().starts_with("message 2 of 3: "), "{error}");
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn a_page_of_large_messages_fits_into_a_reply() {
    let node = TestNode::start().await;
    let attributes = QueueAttributes { max_message_bytes: Some(1 << 20), ..Default::default() };
    node.create("q", attributes).await;
    for _ in 0..2 {
        let queue = "q".to_owned();
        let messages = vec![NewMessage { body: vec![7; 1 << 20].into(), ..Default::default() }; 11];
        node.run(SendRequest { queue, messages, ..Default::default() }).await;
    }
    let state = MessageState::Visible.into();
    let mut peek = PeekRequest { queue: "q".to_owned(), state, limit: 128, ..Default::default() };
    let mut count = 0;
    loop {
        let page = node.run(peek.clone()).await;
        assert!(tercet_proto::Message::encoded_len(&page) <= tercet_proto::limits::MAX_REPLY_BYTES);
        count += page.messages.len();
        if page.next.is_empty() {
            break;
        }
        peek.after = page.next;
    }
    assert_eq!(count, 22);
}

#[tokio::test(flavor = "multi_thread")]
async fn a_subscription_cannot_be_changed_to_a_queue_without_a_name() {
    let node = TestNode::start().await;
    node.create("q", QueueAttributes::default()).await;
    node.run(CreateTopicRequest { topic: "t".to_owned(), ..Default::default() }).await;
    let to_queue = |queue: &str| Subscription {
        endpoint: Some(subscription::Endpoint::Queue(queue.to_owned())),
        ..Default::default()
    };
    let subscribe = SubscribeRequest {
        topic: "t".to_owned(),
        name: "s".to_owned(),
        subscription: Some(to_queue("q")),
        ..Default::default()
    };
    node.run(subscribe).await;

    let set = SetSubscriptionRequest {
        topic: "t".to_owned(),
        name: "s".to_owned(),
        subscription: Some(to_queue("")),
        ..Default::default()
    };
    let reply = node.service.call(&Caller::keyless("test", Origin::LOCAL), set).await;
    assert_eq!(reply.err(), Some(Refusal::EndpointInvalid.into()));
}

#[tokio::test(flavor = "multi_thread")]
async fn a_fifo_name_switches_on_deduplication_and_group_batches() {
    let node = TestNode::start().await;
    for (name, dedup_window_s, expected) in
        [("a", None, (0, false)), ("a.fifo", None, (300, true)), ("b.fifo", Some(60), (60, true))]
    {
        node.create(name, QueueAttributes { dedup_window_s, ..Default::default() }).await;
        let attributes = service::queue_attributes(&node.service, name).await;
        assert_eq!(
            attributes.map(|attributes| (attributes.dedup_window_s(), attributes.group_batches())),
            Ok(expected),
            "{name}"
        );
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn metadata_is_compared_before_a_change_and_earlier_redrives_are_listed() {
    let node = TestNode::start().await;
    let entry = |key: &str| (key.to_owned(), "v".to_owned());
    let with_metadata =
        |key| QueueAttributes { metadata: [entry(key)].into(), ..Default::default() };
    node.create("q", with_metadata("old")).await;
    let queue = || "q".to_owned();
    let set = SetQueueAttributesRequest {
        overrides: Vec::new(),
        request: None,
        queue: queue(),
        attributes: Some(with_metadata("new")),
        remove_metadata: vec!["old".to_owned()],
        expected_metadata: [entry("old")].into(),
        dry_run: false,
        assume_dead_letter_queue: false,
    };
    node.run(set.clone()).await;
    let repeat = node.service.call(&Caller::keyless("test", Origin::LOCAL), set).await;
    assert_eq!(repeat, Err(Refusal::MetadataChanged.into()));
    let metadata =
        service::queue_attributes(&node.service, "q").await.map(|attributes| attributes.metadata);
    assert_eq!(metadata, Ok(with_metadata("new").metadata));

    for id in ["first", "second"] {
        let id = id.to_owned();
        node.run(StartRedriveRequest { queue: queue(), id, rate: 4, ..Default::default() }).await;
        let ended = async {
            while !node.run(GetRedriveRequest { queue: queue() }).await.ended {
                tokio::time::sleep(std::time::Duration::from_millis(10)).await;
            }
        };
        timeout(std::time::Duration::from_secs(30), ended).await.expect("the redrive ends");
    }
    let last = node.run(GetRedriveRequest { queue: queue() }).await;
    let jobs = [&last].into_iter().chain(&last.earlier).map(|job| (job.id.as_str(), job.rate));
    assert_eq!(jobs.collect::<Vec<_>>(), [("second", 4), ("first", 4)]);
}

#[tokio::test(flavor = "multi_thread")]
async fn a_dry_run_is_refused_as_its_change_is() {
    let node = TestNode::start().await;
    let caller = Caller::keyless("test", Origin::LOCAL);
    node.create("q", QueueAttributes::default()).await;

    let empty = SetQueueAttributesRequest { queue: "q".to_owned(), ..Default::default() };
    let expected_metadata = [("key".to_owned(), "value".to_owned())].into();
    let unexpected = SetQueueAttributesRequest { expected_metadata, ..empty.clone() };
    let overrides = vec![Override {
        name: "retention".to_owned(),
        value: "1h".to_owned(),
        duration_s: 60,
        ..Default::default()
    }];
    let dropping = SetQueueAttributesRequest { overrides, ..empty.clone() };
    let with_dead_letter_queue = |queue: &str| {
        let count = DeadLetterCount::Received.into();
        let dead_letter = Some(DeadLetterPolicy { queue: queue.to_owned(), count, max_times: 3 });
        let attributes = Some(QueueAttributes { dead_letter, ..Default::default() });
        SetQueueAttributesRequest { attributes, ..empty.clone() }
    };

    for (change, refusal) in [
        (unexpected, Refusal::MetadataChanged),
        (dropping, Refusal::OverrideDropsMessages),
        (with_dead_letter_queue("q"), Refusal::DeadLetterQueueIsItself),
        (with_dead_letter_queue("missing"), Refusal::DeadLetterQueueMissing),
    ] {
        for dry_run in [false, true] {
            let call = SetQueueAttributesRequest { dry_run, ..change.clone() };
            let reply = node.service.call(&caller, call).await;
            assert_eq!(reply, Err(refusal.into()), "dry run: {dry_run}");
        }
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn a_name_matches_the_exact_queue_or_the_only_one_in_another_case() {
    let node = TestNode::start().await;
    for name in ["orders", "Orders", "Mails", "mails", "other"] {
        node.create(name, QueueAttributes::default()).await;
    }
    node.run(DeleteQueueRequest { request: None, queue: "mails".to_owned() }).await;
    for (name, expected) in [
        ("orders", Ok("orders")),
        ("Orders", Ok("Orders")),
        ("ORDERS", Err(ServiceRefusal::NameAmbiguous.into())),
        ("mails", Ok("Mails")),
        ("MAILS", Ok("Mails")),
        ("Missing", Ok("Missing")),
    ] {
        let matched = service::match_name(&node.service, NameKind::Queue, name).await;
        assert_eq!(matched, expected.map(str::to_owned), "{name}");
    }
    let listed = node.run(ListQueuesRequest { prefix: "o".to_owned(), ..Default::default() }).await;
    assert_eq!(
        listed.queues.iter().map(|entry| &entry.queue).collect::<Vec<_>>(),
        ["orders", "other"]
    );
}

/// Starts a receive on the queue "q", and gives it time to wait. The task returns message ids.
async fn start_receive(
    node: &Arc<TestNode>,
    max_messages: u32,
    lease_ms: Option<u64>,
) -> JoinHandle<Vec<u64>> {
    let (node, queue, wait_ms) = (Arc::clone(node), "q".to_owned(), Some(20_000));
    let receive = ReceiveRequest { queue, max_messages, wait_ms, lease_ms, ..Default::default() };
    let task = tokio::spawn(async move {
        node.run(receive).await.messages.iter().map(|message| message.id).collect()
    });
    sleep(Duration::from_millis(200)).await;
    task
}

fn send_request(count: usize, delay_ms: Option<u64>) -> SendRequest {
    let messages = vec![NewMessage { body: "x".into(), delay_ms, ..Default::default() }; count];
    SendRequest { queue: "q".to_owned(), messages, ..Default::default() }
}

// The test runs on the only worker thread, so the proposer cannot run between the sends of a burst.
#[tokio::test(flavor = "multi_thread", worker_threads = 1)]
async fn a_waiting_receive_leases_a_burst_in_the_log_entry_of_its_sends() {
    let node = Arc::new(TestNode::start().await);
    node.create("q", QueueAttributes::default()).await;
    let test = async move {
        let route = node.service.router().resolve(NameKind::Queue, "q").await.expect("it exists");
        let shard = route.shard.replica.expect("it is local");
        let ready = || shard.with_machine(|machine| machine.ready(machine.queue_id("q")?));
        for (max_messages, sends, left) in
            [(1, &[1][..], 0), (10, &[2, 1, 4], 0), (5, &[2, 4, 1], 2)]
        {
            let receive = start_receive(&node, max_messages, None).await;
            let sent =
                join_all(sends.iter().map(|count| node.run(send_request(*count, None)))).await;
            assert_eq!(ready().ok(), Some(Some(left)), "{sends:?}: the others are leased already");
            let ids: Vec<u64> = sent.into_iter().flat_map(|reply| reply.ids).collect();
            let expected: Vec<u64> = ids.into_iter().take(max_messages as usize).collect();
            assert_eq!(receive.await.expect("the receive succeeds"), expected, "{sends:?}");
        }
        node.run(PurgeQueueRequest { queue: "q".to_owned(), ..Default::default() }).await;

        // The receive behind a delayed message finds nothing, and waits again.
        let receive = start_receive(&node, 1, None).await;
        let sent = node.run(send_request(1, Some(50))).await;
        assert_eq!(receive.await.expect("the receive succeeds"), sent.ids);

        // Leases that end at once do not put a message into the reply twice.
        let receive = start_receive(&node, 10, Some(0)).await;
        let sent = join_all([1, 1].map(|count| node.run(send_request(count, None)))).await;
        let ids: Vec<u64> = sent.into_iter().flat_map(|reply| reply.ids).collect();
        assert_eq!(receive.await.expect("the receive succeeds"), ids);
    };
    tokio::spawn(test).await.expect("the test passes");
}

#[tokio::test(flavor = "multi_thread")]
async fn a_wait_that_ends_during_a_send_leaves_no_message_leased() {
    const MESSAGES: usize = 30;
    let node = TestNode::start().await;
    node.create("q", QueueAttributes::default()).await;
    let receive = |wait_ms| {
        let (queue, lease_ms) = ("q".to_owned(), Some(3_600_000));
        ReceiveRequest { queue, max_messages: 128, wait_ms, lease_ms, ..Default::default() }
    };
    for number in 0..MESSAGES {
        // The receive is cancelled after 0 to 9 turns of the scheduler, so before or after the
        // send has proposed a command for it.
        let mut cancelled = Box::pin(node.run(receive(Some(20_000))));
        assert!(timeout(Duration::from_millis(2), &mut cancelled).await.is_err(), "it waits");
        let cancel = async move {
            for _ in 0..number % 10 {
                tokio::task::yield_now().await;
            }
            drop(cancelled);
        };
        // With a delay, that command finds nothing.
        let delay_ms = (number % 3 == 0).then_some(20);
        tokio::join!(node.run(send_request(1, delay_ms)), cancel);
        assert_eq!(node.run(receive(Some(10_000))).await.messages.len(), 1, "message {number}");
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn a_waiting_receive_that_is_not_polled_does_not_block_the_next_one() {
    const PAUSE: Duration = Duration::from_millis(200);
    let node = TestNode::start().await;
    node.create("q", QueueAttributes::default()).await;
    let (queue, wait_ms) = (|| "q".to_owned(), Some(30_000));
    let receive = ReceiveRequest { queue: queue(), max_messages: 1, wait_ms, ..Default::default() };
    let mut first = Box::pin(node.run(receive.clone()));
    assert!(timeout(PAUSE, &mut first).await.is_err(), "the first receive waits");

    // A blocked receive would still find the message when its wait ends, so the timeout is shorter.
    let second = timeout(Duration::from_secs(15), node.run(receive));
    let send = async {
        sleep(PAUSE).await;
        // The first receive may lease one of the messages.
        let messages = vec![NewMessage { body: "x".into(), ..Default::default() }; 2];
        node.run(SendRequest { queue: queue(), messages, ..Default::default() }).await;
    };
    let (received, ()) = tokio::join!(second, send);
    assert_eq!(received.expect("the second receive is not blocked").messages.len(), 1);
    drop(first);
}

#[tokio::test(flavor = "multi_thread")]
async fn the_retry_of_an_interrupted_rewind_completes_it() {
    // Each message has its own message group, so the rewind needs three log entries.
    const MESSAGES: u64 = 2_100;
    let node = TestNode::start().await;
    node.create("q", QueueAttributes { rewind_s: Some(600), ..Default::default() }).await;
    let queue = || "q".to_owned();
    for first in (0..MESSAGES).step_by(100) {
        let message = |number: u64| NewMessage {
            body: "body".into(),
            group: number.to_string(),
            ..NewMessage::default()
        };
        let messages = (first..first + 100).map(message).collect();
        node.run(SendRequest { queue: queue(), messages, ..Default::default() }).await;
        let receive = ReceiveRequest { queue: queue(), max_messages: 100, ..Default::default() };
        let receipts =
            node.run(receive).await.messages.iter().map(|it| it.receipt.clone()).collect();
        node.run(AckRequest { request: None, queue: queue(), receipts }).await;
    }
    let request = node.new_request_id("q").await;
    let rewind = RewindRequest { request: Some(request), queue: queue(), to_ms: 1 };

    let unknown_session = Some(RequestId { session: request.session ^ 1, ..request });
    let invalid = RewindRequest { request: unknown_session, ..rewind.clone() };
    assert!(node.service.call(&Caller::keyless("test", Origin::LOCAL), invalid).await.is_err());
    let counters = node.run(GetQueueRequest { queue: queue() }).await.counters;
    assert_eq!(counters.map(|counters| counters.rewound), Some(0), "a refusal changes nothing");

    let shard =
        node.service.node().shard(tercet_machine::ShardId(request.shard)).expect("it is open");
    let mut applied = shard.applied_index();
    applied.mark_unchanged();
    tokio::select! {
        biased;
        _ = applied.changed() => {}
        _ = node.run(rewind.clone()) => panic!("the rewind was not interrupted"),
    }
    node.run(rewind).await;
    let counters = node.run(GetQueueRequest { queue: queue() }).await.counters;
    assert_eq!(counters.map(|counters| counters.rewound), Some(MESSAGES));
}

#[tokio::test(flavor = "multi_thread")]
async fn a_repeated_rewind_purge_or_deletion_changes_nothing() {
    let node = TestNode::start().await;
    let attributes = QueueAttributes { rewind_s: Some(600), ..Default::default() };
    node.create("q", attributes.clone()).await;
    let queue = || "q".to_owned();
    let messages = vec![NewMessage { body: "x".into(), ..Default::default() }];
    let send = SendRequest { queue: queue(), messages, ..Default::default() };
    let visible = async || {
        node.run(GetQueueRequest { queue: queue() }).await.counters.unwrap_or_default().visible
    };

    node.run(send.clone()).await;
    let request = Some(node.new_request_id("q").await);
    for expected in [1, 0] {
        let receive = ReceiveRequest { queue: queue(), max_messages: 1, ..Default::default() };
        let receipts = vec![node.run(receive).await.messages[0].receipt.clone()];
        node.run(AckRequest { request: None, queue: queue(), receipts }).await;
        node.run(RewindRequest { request, queue: queue(), to_ms: 1 }).await;
        assert_eq!(visible().await, expected, "rewind");
    }

    let request = Some(node.new_request_id("q").await);
    for expected in [0, 1] {
        node.run(send.clone()).await;
        node.run(PurgeQueueRequest { request, queue: queue() }).await;
        assert_eq!(visible().await, expected, "purge");
    }

    let delete =
        DeleteQueueRequest { request: Some(node.new_request_id("q").await), queue: queue() };
    node.run(delete.clone()).await;
    node.create("q", attributes).await;
    node.run(send).await;
    node.run(delete).await;
    assert_eq!(visible().await, 1, "the new queue stays");
}

#[tokio::test(flavor = "multi_thread")]
async fn an_applied_change_of_attributes_is_not_refused_after_the_queue_is_deleted() {
    let node = TestNode::start().await;
    node.create("q", QueueAttributes::default()).await;
    let set = SetQueueAttributesRequest {
        request: Some(node.new_request_id("q").await),
        queue: "q".to_owned(),
        attributes: Some(QueueAttributes { rewind_s: Some(600), ..Default::default() }),
        ..Default::default()
    };
    node.run(set.clone()).await;
    node.run(DeleteQueueRequest { request: None, queue: "q".to_owned() }).await;
    assert_eq!(node.run(set).await.attributes, None);
}

#[tokio::test(flavor = "multi_thread")]
async fn a_new_request_id_of_the_old_shard_is_refused_after_the_queue_has_migrated() {
    let node = TestNode::start_with_shards(2).await;
    node.create("q", QueueAttributes::default()).await;
    let (queue, request) = (|| "q".to_owned(), node.new_request_id("q").await);
    let shard = if request.shard == 1 { 2 } else { 1 };
    node.run(MigrateQueueRequest { request: None, queue: queue(), shard }).await;
    let migrated = async {
        let progress = GetMigrationRequest { queue: queue() };
        while node.run(progress.clone()).await.phase() != MigrationPhase::Done {
            sleep(Duration::from_millis(10)).await;
        }
    };
    timeout(Duration::from_secs(30), migrated).await.expect("the migration ends");

    // After this refusal a client retries with a request id of the new shard.
    let purge = PurgeQueueRequest { request: Some(request), queue: queue() };
    let reply = node.service.call(&Caller::keyless("test", Origin::LOCAL), purge).await;
    assert_eq!(reply, Err(Refusal::QueueMigrated.into()));
}

#[tokio::test(flavor = "multi_thread")]
async fn a_change_that_reaches_the_old_shard_of_a_queue_keeps_its_demand_for_tls() {
    let node = TestNode::start_with_shards(2).await;
    let metadata = [("sqs:Policy".to_owned(), TLS_POLICY.to_owned())].into();
    node.create("q", QueueAttributes { metadata, ..Default::default() }).await;
    let directory = node.service.router().directory().expect("the node has started");
    let listed = || directory.with_machine(|it| it.denied_without_tls(NameKind::Queue, "q"));
    let demanded = listed();
    assert_eq!(demanded, Ok(Some(service::Denials::of(TLS_POLICY).without_tls)));

    let request = node.new_request_id("q").await;
    let applied = SetQueueAttributesRequest {
        request: Some(request),
        queue: "q".to_owned(),
        attributes: Some(QueueAttributes { rewind_s: Some(600), ..Default::default() }),
        ..Default::default()
    };
    node.run(applied.clone()).await;
    let refused = SetQueueAttributesRequest {
        request: Some(node.new_request_id("q").await),
        ..applied.clone()
    };

    let shard = if request.shard == 1 { 2 } else { 1 };
    node.run(MigrateQueueRequest { request: None, queue: "q".to_owned(), shard }).await;
    let migrated = async {
        let progress = GetMigrationRequest { queue: "q".to_owned() };
        while node.run(progress.clone()).await.phase() != MigrationPhase::Done {
            sleep(Duration::from_millis(10)).await;
        }
    };
    timeout(Duration::from_secs(30), migrated).await.expect("the migration ends");

    let reply = node.service.call(&Caller::keyless("test", Origin::LOCAL), refused).await;
    assert_eq!(reply, Err(Refusal::QueueMigrated.into()));
    assert_eq!(listed(), demanded, "after a refusal");

    node.run(applied).await;
    assert_eq!(listed(), demanded, "after a retry");

    node.run(DeleteQueueRequest { request: None, queue: "q".to_owned() }).await;
    assert_eq!(listed(), Ok(Some(0)), "after the deletion");
}

#[tokio::test(flavor = "multi_thread")]
async fn a_demand_for_tls_that_the_directory_has_lost_is_restored() {
    let node = TestNode::start_with_maintenance().await;
    let metadata = [("sqs:Policy".to_owned(), TLS_POLICY.to_owned())].into();
    node.create("q", QueueAttributes { metadata, ..Default::default() }).await;
    let metadata = [("sns:Policy".to_owned(), TLS_POLICY.to_owned())].into();
    let attributes = Some(TopicAttributes { metadata, ..Default::default() });
    node.run(CreateTopicRequest { topic: "t".to_owned(), attributes, ..Default::default() }).await;
    node.create("open", QueueAttributes::default()).await;

    let demanded = service::Denials::of(TLS_POLICY).without_tls;
    let directory = node.service.router().directory().expect("the node has started");
    let listed = |kind, name| directory.with_machine(|it| it.denied_without_tls(kind, name));
    let is_restored = async || {
        listed(NameKind::Queue, "q") == Ok(Some(demanded))
            && listed(NameKind::Topic, "t") == Ok(Some(demanded))
            && listed(NameKind::Queue, "open") == Ok(Some(0))
    };

    // The write of a deposed leader can arrive late.
    node.list_tls_demand(NameKind::Queue, "q", 0).await;
    node.list_tls_demand(NameKind::Topic, "t", 0).await;
    Wait::up_to(Duration::from_secs(30)).until("the demands are back", is_restored).await;

    node.list_tls_demand(NameKind::Queue, "open", demanded).await;
    node.recover_directory().await;
    Wait::up_to(Duration::from_secs(30)).until("the demands are confirmed", is_restored).await;
}

#[tokio::test(flavor = "multi_thread")]
async fn the_first_calls_after_a_recovery_of_the_directory_obey_the_stored_policies() {
    let node = TestNode::start().await;
    let metadata = [("sqs:Policy".to_owned(), TLS_POLICY.to_owned())].into();
    node.create("closed", QueueAttributes { metadata, ..Default::default() }).await;
    node.create("open", QueueAttributes::default()).await;
    let metadata = [("sns:Policy".to_owned(), TLS_POLICY.to_owned())].into();
    let attributes = Some(TopicAttributes { metadata, ..Default::default() });
    node.run(CreateTopicRequest { topic: "t".to_owned(), attributes, ..Default::default() }).await;

    // The survivor has missed that two demands were added, and that one was removed.
    node.list_tls_demand(NameKind::Queue, "closed", 0).await;
    node.list_tls_demand(NameKind::Topic, "t", 0).await;
    node.list_tls_demand(NameKind::Queue, "open", u8::MAX).await;
    node.recover_directory().await;

    let keys = Arc::new(KeyRing::of(vec![pair("AKIDx", "secret", vec![Grant::everything()])]));
    let plain = Origin { has_tls: false, ..Origin::LOCAL };
    let caller = keys.authenticate(plain, "AKIDx", |_| true).expect("the key pair exists");
    let messages = vec![NewMessage { body: "body".into(), ..Default::default() }];
    let send = SendRequest { queue: "closed".to_owned(), messages, ..Default::default() };
    let error = node.service.call(&caller, send.clone()).await.expect_err("the queue demands TLS");
    assert!(error.is(ServiceRefusal::PermissionDenied), "{error}");

    let send = SendRequest { queue: "open".to_owned(), ..send };
    node.service.call(&caller, send).await.expect("the queue no longer demands TLS");

    let publish = PublishRequest { topic: "t".to_owned(), ..Default::default() };
    let error = node.service.call(&caller, publish).await.expect_err("the topic demands TLS");
    assert!(error.is(ServiceRefusal::PermissionDenied), "{error}");
}

#[tokio::test(flavor = "multi_thread")]
async fn an_invalid_queue_or_topic_takes_no_name() {
    let (node, caller) = (TestNode::start().await, Caller::keyless("test", Origin::LOCAL));
    let attributes = Some(QueueAttributes { retention_s: Some(1), ..Default::default() });
    let queue = CreateQueueRequest { queue: "q".to_owned(), attributes, ..Default::default() };
    let attributes = Some(TopicAttributes { retention_s: Some(1), ..Default::default() });
    let topic = CreateTopicRequest { topic: "t".to_owned(), attributes, ..Default::default() };
    let refused = Some(Refusal::RetentionOutOfRange.into());
    assert_eq!(node.service.call(&caller, queue).await.err(), refused);
    assert_eq!(node.service.call(&caller, topic).await.err(), refused);
    let directory = node.service.router().directory().expect("the node has started");
    assert_eq!(directory.with_machine(tercet_queue_directory::DirectoryMachine::name_count), Ok(0));
}

#[tokio::test(flavor = "multi_thread")]
async fn a_stale_route_does_not_report_a_live_queue_or_topic_as_missing() {
    let node = TestNode::start_with_shards(2).await;
    let (queue, topic) = (|| "q".to_owned(), || "t".to_owned());
    let create_queue = CreateQueueRequest { queue: queue(), ..Default::default() };
    let create_topic = CreateTopicRequest { topic: topic(), ..Default::default() };
    let shards = [node.run(create_queue).await.shard, node.run(create_topic).await.shard];
    let [not_of_queue, not_of_topic] = shards.map(|shard| {
        node.service.node().shard(tercet_machine::ShardId(3 - shard)).expect("there are two shards")
    });
    let send = SendRequest { queue: queue(), ..Default::default() };
    let publish = PublishRequest { topic: topic(), ..Default::default() };
    let errors = [
        in_shard(&node.service, not_of_queue.id(), &send).await.err(),
        in_shard(&node.service, not_of_topic.id(), &publish).await.err(),
    ];
    let moved = |shard| Some(super::ServiceError::Migrated { shard: Some(shard) });
    assert_eq!(errors, shards.map(moved));
}

#[tokio::test(flavor = "multi_thread")]
async fn a_change_of_flows_that_one_shard_has_made_is_not_reported_as_refused() {
    let node = TestNode::start_with_shards(2).await;
    let pair = service::pair("AKIDa", "secret", vec![tercet_queue_directory::Grant::everything()]);
    let keys = Arc::new(service::KeyRing::of(vec![pair]));
    let creator = keys.authenticate(Origin::LOCAL, "AKIDa", |_| true).expect("the pair exists");

    // The first two queues are placed in different shards.
    for queue in ["paused", "running", "dead"] {
        node.create(queue, QueueAttributes::default()).await;
    }
    for queue in ["paused", "running"] {
        let count = DeadLetterCount::Received.into();
        let dead_letter = Some(DeadLetterPolicy { queue: "dead".to_owned(), count, max_times: 3 });
        let set = SetQueueAttributesRequest {
            queue: queue.to_owned(),
            attributes: Some(QueueAttributes { dead_letter, ..Default::default() }),
            ..Default::default()
        };
        node.service.call(&creator, set).await.expect("the policy is valid");
    }
    let change = FlowChange::Pause.into();
    node.run(ChangeFlowsRequest { source: "paused".to_owned(), change, ..Default::default() })
        .await;

    // Only a flow that is paused can be deleted.
    let change = FlowChange::Delete.into();
    let delete = ChangeFlowsRequest { creator: "AKIDa".to_owned(), change, ..Default::default() };
    let first = node.service.call(&creator, delete.clone()).await;
    assert_eq!(node.run(ListFlowsRequest::default()).await.flows.len(), 1);
    assert!(matches!(first, Err(service::ServiceError::Unknown { .. })), "{first:?}");

    let second = node.service.call(&creator, delete).await;
    assert!(second.is_err_and(|error| error.is(ServiceRefusal::FieldUnusable)));
}

#[tokio::test(flavor = "multi_thread")]
async fn a_file_of_data_keys_that_cannot_be_read_is_not_replaced() {
    let (test_node, config) = TestNode::starting();
    let node = test_node.service.node();
    node.open_shards(&config).await.expect("the shards open");
    let file = config.data.join("data-keys");
    std::os::unix::fs::symlink(&file, &file).expect("a link to itself can be made");

    tercet_runtime::spawn(service::DataKeyKeeper::new(Arc::clone(node), &config.data).run());
    // Each attempt waits for the first key.
    let has_key = async { while node.data_keys.sealer().await.is_err() {} };
    timeout(Duration::from_secs(30), has_key).await.expect("the node gets a data key");

    assert!(file.is_symlink());
}

#[tokio::test(flavor = "multi_thread")]
async fn a_node_has_no_status_until_its_shards_are_open() {
    let (node, config) = TestNode::starting();
    assert!(status(&node.service).is_err());
    node.service.node().open_shards(&config).await.expect("the shards open");
    assert_eq!(status(&node.service).expect("a status").shards[0].shard, 0);
}
