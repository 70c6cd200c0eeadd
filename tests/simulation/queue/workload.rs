//! The producers, publishers and consumers. They record what they see in the history.

use std::rc::Rc;
use std::time::{Duration, SystemTime};

use futures::future::join_all;
use rand::seq::IteratorRandom as _;
use rand::{random, random_range, random_ratio};
use serde_json::{Value, json};
use tercet_proto::queue::v1::{MigrateQueueRequest, Override, SetQueueAttributesRequest};
use tercet_queue_core::{Refusal, UniqueMode};
use tokio::task::JoinHandle;
use tokio::time::sleep;

use super::history::{Call, Delivery, Outcome, Sent, UniqueKey};
use super::plan::Feature;
use super::queues::{BODY_SCOPE, Queue, Topic, parameter, subscribe};
use super::run::Run;
use super::sdk::{Reply, queue_arn, topic_arn};
use super::{books, encryption, rights, schedules, transactions};
use crate::harness::operator::outcome;
use crate::harness::system_calls::{WALL_TIME_AT_START, now};
use crate::harness::world::{Phase, pause};

/// The message groups, and the tenants.
const GROUPS: [&str; 2] = ["a", "b"];
/// No consumer of [`Queue::Jobs`] deletes a message whose number is a multiple of this.
const POISON_INTERVAL: u64 = 7;
const LARGE_PADDING_BYTES: usize = 30_000;
/// How often the consumers of [`Queue::Limited`] fail a poison message.
const POISON_RELEASES: u64 = 2;
/// The clients of a crowd, for each node.
const CROWD_PER_NODE: usize = 8;

/// Starts the clients. Returns those that add messages, which end when the faults are healed.
pub(crate) fn start(run: &Rc<Run>) -> Vec<JoinHandle<()>> {
    let mut sources = Vec::new();
    for queue in Queue::of(&run.plan) {
        for _ in 0..2 {
            run.world.clients.run(consume(Rc::clone(run), queue));
        }
        if queue.has_producer() {
            sources.push(run.world.clients.run(produce(Rc::clone(run), queue)));
        }
    }
    for topic in Topic::of(&run.plan) {
        sources.push(run.world.clients.run(publish(Rc::clone(run), topic)));
    }
    if run.plan.has(Feature::Topics) {
        sources.push(run.world.clients.run(change_filters(Rc::clone(run))));
    }
    if run.plan.has(Feature::QueueLimits) {
        sources.push(run.world.clients.run(pause_queue(Rc::clone(run))));
    }
    if run.plan.has(Feature::Schedules) {
        sources.push(run.world.clients.run(schedules::keep_running(Rc::clone(run))));
    }
    if run.plan.has(Feature::PausedSchedules) {
        sources.push(run.world.clients.run(schedules::keep_pausing(Rc::clone(run))));
    }
    if run.plan.has(Feature::UniqueKeys) {
        for mode in [UniqueMode::UntilDelivered, UniqueMode::UntilDeleted, UniqueMode::Replace] {
            sources.push(run.world.clients.run(produce_unique(Rc::clone(run), mode)));
        }
    }
    if run.plan.has(Feature::KeyRotations) {
        sources.push(run.world.clients.run(encryption::keep_rotating(Rc::clone(run))));
    }
    if run.plan.has(Feature::Revocations) {
        sources.push(run.world.clients.run(rights::keep_revoking(Rc::clone(run))));
    }
    if run.plan.has(Feature::Transactions) {
        sources.push(run.world.clients.run(transactions::keep_paying(Rc::clone(run))));
    }
    if run.plan.has_crowd {
        sources.push(run.world.clients.run(crowd(Rc::clone(run))));
    }
    if run.plan.has(Feature::Migrations) {
        run.world.clients.run(migrate_queues(Rc::clone(run)));
    }
    sources
}

/// Migrates queues until the faults are frozen.
async fn migrate_queues(run: Rc<Run>) {
    let mut queues: Vec<&str> = Queue::of(&run.plan).map(Queue::name).collect();
    if run.plan.has(Feature::Transactions) {
        queues.push(transactions::QUEUE);
    }
    if run.plan.has_expiring_backlog {
        queues.extend(books::QUEUES);
    }

    pause(300..3_000).await;
    while run.world.phase() == Phase::Faults
        && let Some(queue) = queues.iter().copied().choose(&mut rand::rng())
    {
        let shard = random_range(1..=run.plan.cluster.units);
        let request = MigrateQueueRequest { request: None, queue: queue.to_owned(), shard };
        let result = run.cluster.call(run.cluster.random_member(), &request).await;
        run.world.log(format!("migrate {queue} to shard {shard}: {}", outcome(&result)));
        pause(300..3_000).await;
    }
}

struct NewMessage {
    number: u64,
    group: Option<&'static str>,
    delay: Duration,
    unique_key: Option<UniqueKey>,
    body: String,
}

impl NewMessage {
    /// Some messages do not fit into one packet.
    fn random(run: &Run, has_group: bool) -> Self {
        let padding_bytes = if random_ratio(1, 10) { 2_000 } else { random_range(0..200) };
        Self::new(run, has_group, padding_bytes)
    }

    fn new(run: &Run, has_group: bool, padding_bytes: usize) -> Self {
        let number = run.world.next_number();
        let padding = "x".repeat(padding_bytes);
        Self {
            number,
            group: has_group.then(|| GROUPS[random_range(0..GROUPS.len())]),
            delay: Duration::ZERO,
            unique_key: None,
            body: format!(r#"{{"number":{number},"kg":{},"padding":"{padding}"}}"#, number % 5),
        }
    }

    fn for_queue(run: &Run, queue: Queue) -> Self {
        match queue {
            Queue::Large => Self::new(run, false, LARGE_PADDING_BYTES),
            Queue::Jobs | Queue::Unique if random_ratio(1, 3) => {
                Self { delay: Duration::from_secs(random_range(1..=3)), ..Self::random(run, false) }
            }
            _ => Self::random(run, matches!(queue, Queue::Ordered | Queue::Fair)),
        }
    }

    fn sqs_parameters(&self, queue: Queue) -> Value {
        let mut parameters = json!({"MessageBody": self.body});
        if let Some(group) = self.group {
            parameters["MessageGroupId"] = json!(group);
        }
        if let Some(key) = self.unique_key {
            let mode = match key.mode {
                UniqueMode::UntilDelivered => "until-delivered",
                UniqueMode::UntilDeleted => "until-deleted",
                UniqueMode::Replace => "replace",
            };
            parameters["MessageAttributes"] = json!({
                "tercet.unique-key": {"DataType": "String", "StringValue": key.number.to_string()},
                "tercet.unique-mode": {"DataType": "String", "StringValue": mode},
            });
        }
        if queue.is_fifo() {
            parameters["MessageDeduplicationId"] = json!(self.number.to_string());
        } else {
            parameters["DelaySeconds"] = json!(self.delay.as_secs());
        }
        parameters
    }

    fn sns_parameters(&self, position: u32) -> Vec<(String, String)> {
        let entry = format!("PublishBatchRequestEntries.member.{position}");
        let attribute = format!("{entry}.MessageAttributes.entry.1");
        let mut parameters = vec![
            parameter(format!("{entry}.Id"), self.number.to_string()),
            parameter(format!("{entry}.Message"), &self.body),
            parameter(format!("{attribute}.Name"), "parity"),
            parameter(format!("{attribute}.Value.DataType"), "String"),
            parameter(format!("{attribute}.Value.StringValue"), (self.number % 2).to_string()),
        ];
        if let Some(group) = self.group {
            parameters.push(parameter(format!("{entry}.MessageGroupId"), group));
            let id = self.number.to_string();
            parameters.push(parameter(format!("{entry}.MessageDeduplicationId"), id));
        }
        parameters
    }

    fn sent(&self, queue: Queue, call: Call) -> Sent {
        Sent {
            queue,
            number: self.number,
            group: self.group,
            delay: self.delay,
            unique_key: self.unique_key,
            message_id: None,
            call,
        }
    }
}

/// Makes a call with deduplication ids until it succeeds, and sometimes once more. The next message
/// of a group is sent only afterwards.
async fn repeat(call: impl AsyncFn() -> Reply) -> Call {
    let began = now();
    while call().await.result.is_err() {
        pause(100..500).await;
    }
    let ended = now();
    if random_ratio(1, 4) {
        call().await;
    }
    Call { began, ended, outcome: Outcome::Applied }
}

/// An entry of a batch can fail although the call succeeds. No entry of the workload is invalid.
fn check_entries(run: &Run, reply: Reply) -> Reply {
    if let Ok(body) = &reply.result
        && body.contains("SenderFault")
    {
        run.world.report(format!("unexpected: an entry of a batch has failed: {body}"));
    }
    reply
}

async fn send(run: &Run, queue: Queue, messages: &[NewMessage]) -> Reply {
    if let [message] = messages {
        return run.sdk().sqs("SendMessage", queue.name(), message.sqs_parameters(queue)).await;
    }
    let entries = messages.iter().map(|message| {
        let mut entry = message.sqs_parameters(queue);
        entry["Id"] = json!(message.number.to_string());
        entry
    });
    let parameters = json!({"Entries": entries.collect::<Value>()});
    check_entries(run, run.sdk().sqs("SendMessageBatch", queue.name(), parameters).await)
}

async fn send_and_record(run: &Run, queue: Queue, messages: &[NewMessage]) {
    let (call, reply) = if queue.is_fifo() {
        (repeat(async || send(run, queue, messages).await).await, Value::Null)
    } else {
        let reply = send(run, queue, messages).await;
        (reply.call, reply.json())
    };
    for (position, message) in messages.iter().enumerate() {
        let entry = reply["Successful"].get(position).unwrap_or(&reply);
        let message_id = entry["MessageId"].as_str().map(str::to_owned);
        run.history.borrow_mut().sent.push(Sent { message_id, ..message.sent(queue, call) });
    }
}

/// Sends a few messages with one key, and takes a new key. So each key has a last message, whose
/// loss no later one hides.
async fn produce_unique(run: Rc<Run>, mode: UniqueMode) {
    while run.world.phase() < Phase::Healed {
        let unique_key = Some(UniqueKey { number: run.world.next_number(), mode });
        for _ in 0..random_range(2..=4) {
            let message = NewMessage { unique_key, ..NewMessage::for_queue(&run, Queue::Unique) };
            send_and_record(&run, Queue::Unique, &[message]).await;
            pause(0..800).await;
        }
    }
}

async fn produce(run: Rc<Run>, queue: Queue) {
    // A backlog from the start keeps a queue at its limits.
    let mut count = 10;
    while run.world.phase() < Phase::Healed {
        let messages: Vec<_> = (0..count).map(|_| NewMessage::for_queue(&run, queue)).collect();
        send_and_record(&run, queue, &messages).await;
        pause(200..2_000).await;
        count = random_range(1..=3);
    }
}

async fn publish(run: Rc<Run>, topic: Topic) {
    while run.world.phase() < Phase::Healed {
        let count = random_range(1..=4);
        let messages: Vec<_> =
            (0..count).map(|_| NewMessage::random(&run, topic == Topic::News)).collect();
        publish_batch(&run, topic, &messages).await;
        pause(200..2_000).await;
    }
}

/// Publishes messages, and records them for the subscriptions whose filters never change.
async fn publish_batch(run: &Run, topic: Topic, messages: &[NewMessage]) -> Call {
    let mut parameters = vec![parameter("TopicArn", topic_arn(topic.name()))];
    for (position, message) in (1..).zip(messages) {
        parameters.extend(message.sns_parameters(position));
    }
    let attempt = async || {
        let reply = check_entries(run, run.sdk().sns("PublishBatch", &parameters).await);
        if let Err(error) = &reply.result
            && error.contains(&Refusal::TopicChanged.to_string())
        {
            run.world.report(format!("unexpected: a publisher sees a change of filters: {error}"));
        }
        reply
    };
    let call = if topic == Topic::News { repeat(attempt).await } else { attempt().await.call };
    for subscription in topic.subscriptions() {
        let wanted = messages.iter().filter(|message| (subscription.wants)(message.number));
        run.history.borrow_mut().sent.extend(wanted.map(|it| it.sent(subscription.queue, call)));
    }
    call
}

/// A filter policy for the message with this number.
fn only(number: u64) -> String {
    json!({"number": [number]}).to_string()
}

/// Changes the filter of [`Queue::Chosen`], and publishes a message that only the new filter
/// matches. A change with an unknown outcome may be applied much later, so the first one ends this.
async fn change_filters(run: Rc<Run>) {
    let attributes = [BODY_SCOPE, ("FilterPolicy", &only(0))];
    let endpoint = queue_arn(Queue::Chosen.name());
    let began = now();
    let Ok(arn) = subscribe(&run, Topic::Events.name(), endpoint, &attributes).await else {
        return;
    };
    while run.world.phase() < Phase::Healed && now() - began < Duration::from_secs(30) {
        let messages = [NewMessage::random(&run, false), NewMessage::random(&run, false)];
        let parameters = [
            parameter("SubscriptionArn", &arn),
            parameter("AttributeName", "FilterPolicy"),
            parameter("AttributeValue", only(messages[0].number)),
        ];
        let change =
            run.sdk().without_retries().sns("SetSubscriptionAttributes", &parameters).await;
        match change.call.outcome {
            Outcome::Applied => {
                let call = publish_batch(&run, Topic::Events, &messages).await;
                run.history.borrow_mut().sent.push(messages[0].sent(Queue::Chosen, call));
            }
            Outcome::NotApplied => {}
            Outcome::Unknown => return,
        }
        pause(200..2_000).await;
    }
}

/// A limit that refuses a call must show in health. A node that has restarted has forgotten it.
async fn check_limit_is_reported(run: &Run, queue: Queue) {
    let status = run.cluster.status().await;
    let is_reported = status.health().warnings.iter().any(|it| it.reason.starts_with(queue.name()));
    if !is_reported && !run.world.has_had_faults() {
        run.world.report(format!("hidden limit: {} refuses receives", queue.name()));
    }
}

/// A message that a consumer holds.
struct Received {
    /// Its position among the deliveries of the history.
    position: usize,
    number: u64,
    receive_count: u64,
    handle: String,
}

/// The number of a message. That of a schedule's message is its due time, in seconds of the run.
pub(crate) fn number_in(body: &str) -> Option<u64> {
    let body: Value = body.parse().ok()?;
    let Some(due) = body["due"].as_str() else { return body["number"].as_u64() };
    let due = humantime::parse_rfc3339(due).ok()?;
    Some(due.duration_since(SystemTime::UNIX_EPOCH + WALL_TIME_AT_START).ok()?.as_secs())
}

async fn receive(run: &Run, queue: Queue, visibility: Duration) -> Vec<Received> {
    let wait_s = if random() { 0 } else { random_range(1..=3) };
    let parameters = json!({
        "MaxNumberOfMessages": random_range(1..=10),
        "VisibilityTimeout": visibility.as_secs(),
        "WaitTimeSeconds": wait_s,
        "MessageSystemAttributeNames": ["ApproximateReceiveCount"],
    });
    let reply = run.sdk().sqs("ReceiveMessage", queue.name(), parameters).await;
    if reply.result.as_ref().is_err_and(|error| error.contains("OverLimit")) {
        if wait_s > 0 {
            run.world.report(format!("unexpected: a long poll of {} is refused", queue.name()));
        }
        check_limit_is_reported(run, queue).await;
    }
    let batch = run.history.borrow().deliveries.len();
    let mut received = Vec::new();
    for message in reply.json()["Messages"].as_array().into_iter().flatten() {
        let text = |field: &str| message[field].as_str().unwrap_or_default().to_owned();
        let body = match queue {
            Queue::Heavy => run.notifications.unwrap(text("Body")),
            _ => text("Body"),
        };
        let Some(number) = number_in(&body) else {
            run.world.report(format!("unexpected: {} has the message {message}", queue.name()));
            continue;
        };
        let handle = text("ReceiptHandle");
        let receive_count = message["Attributes"]["ApproximateReceiveCount"].as_str();
        let receive_count = receive_count.and_then(|it| it.parse().ok()).expect("it was asked for");
        run.history.borrow_mut().deliveries.push(Delivery {
            queue,
            number,
            message_id: text("MessageId"),
            receipt: u64::from_str_radix(&handle[..16], 16).expect("it begins with the receipt"),
            receive_count,
            call: reply.call,
            batch,
            visibility,
            change: None,
            delete: None,
        });
        received.push(Received { position: batch + received.len(), number, receive_count, handle });
    }
    received
}

/// What the history has of a call until it ends.
fn running_call() -> Call {
    Call { began: now(), ended: Duration::MAX, outcome: Outcome::Unknown }
}

async fn delete(run: &Run, queue: Queue, message: &Received) -> bool {
    run.history.borrow_mut().deliveries[message.position].delete = Some(running_call());
    let parameters = json!({"ReceiptHandle": message.handle});
    let call = run.sdk().sqs("DeleteMessage", queue.name(), parameters).await.call;
    run.history.borrow_mut().deliveries[message.position].delete = Some(call);
    call.outcome == Outcome::Applied
}

async fn change_visibility(run: &Run, queue: Queue, message: &Received, seconds: u64) {
    let visibility = Duration::from_secs(seconds);
    let record = |call| {
        run.history.borrow_mut().deliveries[message.position].change = Some((call, visibility));
    };
    record(running_call());
    let parameters = json!({"ReceiptHandle": message.handle, "VisibilityTimeout": seconds});
    record(run.sdk().sqs("ChangeMessageVisibility", queue.name(), parameters).await.call);
}

/// Works on a message in a random way. Returns whether it is deleted.
async fn process(run: &Run, queue: Queue, message: &Received, visibility: Duration) -> bool {
    let fails_poison = match queue {
        Queue::Jobs => true,
        Queue::Limited => message.receive_count <= POISON_RELEASES,
        _ => false,
    };
    if fails_poison && message.number.is_multiple_of(POISON_INTERVAL) {
        change_visibility(run, queue, message, 0).await;
        return false;
    }
    if run.world.phase() >= Phase::Healed {
        return delete(run, queue, message).await;
    }
    if queue == Queue::Hoard {
        return false;
    }
    // Sends with the key of a message should also arrive while it is worked on.
    pause(if queue == Queue::Unique { 0..400 } else { 0..60 }).await;
    match random_range(0..16) {
        0 => {
            change_visibility(run, queue, message, random_range(0..=1)).await;
            return false;
        }
        // The consumer has died.
        1 => return false,
        // The delete comes too late.
        2 => sleep(visibility).await,
        3 => change_visibility(run, queue, message, visibility.as_secs() + 2).await,
        _ => {}
    }
    delete(run, queue, message).await
}

/// Consumes until the run ends.
async fn consume(run: Rc<Run>, queue: Queue) {
    loop {
        let visibility =
            Duration::from_secs(if queue == Queue::Hoard { 8 } else { random_range(1..=3) });
        let messages = receive(&run, queue, visibility).await;
        for message in &messages {
            // The rest of a batch may be of the same message group, and must not overtake.
            if !process(&run, queue, message, visibility).await && queue.is_fifo() {
                break;
            }
        }
        let is_idle = messages.is_empty() || queue == Queue::Hoard;
        pause(if is_idle { 200..900 } else { 1..50 }).await;
    }
}

/// Many clients send, receive or delete at the same moment. Each time they take another queue.
async fn crowd(run: Rc<Run>) {
    while run.world.phase() < Phase::Healed
        && let Some(queue) = Queue::of(&run.plan).choose(&mut rand::rng())
    {
        let clients = || 0..CROWD_PER_NODE * run.cluster.members().len();
        // The other queues have an order to keep, or would take long to drain.
        if matches!(queue, Queue::Jobs | Queue::Unique) {
            let messages: Vec<_> =
                clients().map(|_| [NewMessage::for_queue(&run, queue)]).collect();
            join_all(messages.iter().map(|message| send_and_record(&run, queue, message))).await;
        }
        let receives = clients().map(|_| receive(&run, queue, Duration::from_secs(2)));
        let received = join_all(receives).await;
        // Only the first of each batch, because the rest of a message group must not overtake it.
        let messages = received.iter().filter_map(|batch| batch.first());
        let is_poison = |message: &Received| message.number.is_multiple_of(POISON_INTERVAL);
        let done = messages.filter(|message| !is_poison(message) && queue != Queue::Hoard);
        join_all(done.map(|message| delete(&run, queue, message))).await;
        pause(500..3_000).await;
    }
}

async fn set_paused(run: &Run, is_paused: bool) -> Call {
    let parameters = json!({"Tags": {"tercet:paused": is_paused.to_string()}});
    run.sdk().sqs("TagQueue", Queue::Limited.name(), parameters).await.call
}

/// Pauses the queue as an operator does, for a time. Nothing but that time ends the pause.
async fn override_paused(run: &Run, duration_s: u32) -> Call {
    let paused =
        Override { name: "paused".into(), value: "true".into(), duration_s, ..Override::default() };
    let request = SetQueueAttributesRequest {
        queue: Queue::Limited.name().to_owned(),
        overrides: vec![paused],
        ..SetQueueAttributesRequest::default()
    };
    call_any_node(run, &request).await
}

/// One attempt of a call of gRPC.
pub(crate) async fn call_any_node<R: tercet_proto::rpc::Rpc>(run: &Run, request: &R) -> Call {
    let began = now();
    let result = run.cluster.call(run.cluster.random_member(), request).await;
    let outcome = if result.is_ok() { Outcome::Applied } else { Outcome::Unknown };
    Call { began, ended: now(), outcome }
}

/// Pauses and resumes a queue, by its tags or by an override that the tags must not undo. A call
/// with several attempts may be applied again much later, so only the first pauses of a run are
/// recorded, until a call is slow.
async fn pause_queue(run: Rc<Run>) {
    let is_single_attempt = |call: Call| {
        call.outcome == Outcome::Applied && call.ended - call.began < Duration::from_millis(100)
    };
    let mut is_certain = true;
    while run.world.phase() < Phase::Healed {
        pause(1_000..4_000).await;
        let override_s = random::<bool>().then(|| random_range(1..=2));
        let paused = match override_s {
            Some(duration_s) => override_paused(&run, duration_s).await,
            None => set_paused(&run, true).await,
        };
        is_certain &= is_single_attempt(paused);
        pause(if override_s.is_some() { 0..200 } else { 500..2_000 }).await;
        let resumed = set_paused(&run, false).await;
        let override_end = override_s.map(|it| paused.began + Duration::from_secs(it.into()));
        if is_certain {
            let end = override_end.unwrap_or(resumed.began);
            run.history.borrow_mut().pauses.push(paused.ended..end);
        }
        sleep(override_end.unwrap_or_default().saturating_sub(now())).await;
        is_certain &= is_single_attempt(resumed);
    }
    run.world.clients.run(keep_resuming(Rc::clone(&run)));
}

async fn keep_resuming(run: Rc<Run>) {
    loop {
        set_paused(&run, false).await;
        sleep(Duration::from_secs(3)).await;
    }
}
