//! A month of queues: sends with keys, FIFO deduplication, delays, dead letters, half messages,
//! expiry, temporary queues, topics, limits, unique keys and schedules.

use bytes::Bytes;
use tercet_queue_core::IdempotencyKey;
use tercet_queue_core::{
    Attributes, Backoff, Command, Creator, DeadLetterCount, DeadLetterPolicy, DeliveryNumber,
    EncryptedSecret, MessageAction, NewMessage, PeekState, Publication, PublishOptions,
    QueueAddress, QueueId, QueueMachine, Rate, Reply, Schedule, ScheduleRun, SearchFilter,
    SearchQuery, SettleAction, SubscriptionAttributes, SubscriptionEndpoint, TopicAttributes,
    TopicCommand, TopicId, TransactionPolicy,
};

use super::{Run, SHARD, is_level};

/// Messages of each kind in a round.
const MESSAGES: u64 = 16;
const LEASE_MS: u64 = 5_000;

struct Queues {
    standard: QueueId,
    fifo: QueueId,
    failing: QueueId,
    dead: QueueId,
    transactional: QueueId,
    unread: QueueId,
    limited: QueueId,
    topic: TopicId,
    fifo_topic: TopicId,
}

fn message() -> NewMessage {
    NewMessage { body: Bytes::from_static(b"body"), ..NewMessage::default() }
}

impl Run<QueueMachine> {
    fn accept(&mut self, kind: &'static str, command: &Command) -> Reply {
        let reply = self.apply(kind, command);
        assert!(!matches!(reply, Reply::Refused(_)), "{command:?}: {reply:?}");
        reply
    }

    fn create(&mut self, name: &str, attributes: Attributes) -> QueueId {
        let create = Command::CreateQueue { name: name.to_owned(), attributes, token: 0 };
        let Reply::Created { queue } = self.accept("manage", &create) else { panic!("{name}") };
        queue
    }

    fn create_topic(&mut self, name: &str, queue: &str) -> TopicId {
        let attributes = TopicAttributes::default();
        let create = TopicCommand::Create { name: name.to_owned(), attributes, token: 0 };
        let reply = self.accept("manage", &Command::Topic(create));
        let Reply::TopicCreated { topic } = reply else { panic!("{name}") };
        self.subscribe(name, "all", queue);
        topic
    }

    fn subscribe(&mut self, topic: &str, name: &str, queue: &str) {
        let endpoint =
            SubscriptionEndpoint::Queue(QueueAddress { shard: None, queue: queue.to_owned() });
        let attributes = SubscriptionAttributes::new(endpoint, EncryptedSecret::new(String::new()));
        let (topic, name, notice) = (topic.to_owned(), name.to_owned(), Bytes::new());
        let subscribe = TopicCommand::Subscribe { topic, name, attributes, notice };
        self.accept("manage", &Command::Topic(subscribe));
    }

    fn publish(&mut self, topic: TopicId, message: Publication) {
        let messages = vec![message];
        let matcher =
            self.stored.machine().topic_filters(topic).expect("the topic exists").compile();
        let matches = matcher.find_matches(&messages, usize::MAX);
        let options =
            PublishOptions { key: Some(self.key(0)), matches, ..PublishOptions::default() };
        let publish = TopicCommand::Publish { topic, messages, options };
        self.accept("send", &Command::Topic(publish));
    }

    /// A key that no other round uses.
    fn key(&self, number: u64) -> IdempotencyKey {
        IdempotencyKey::of(&self.name(number))
    }

    /// A name that no other round uses.
    fn name(&self, number: u64) -> String {
        (self.round * 1_000 + number).to_string()
    }

    fn send(&mut self, queue: QueueId, number: u64, messages: Vec<NewMessage>) -> Reply {
        self.accept("send", &Command::SendWithKey { queue, key: self.key(number), messages })
    }

    fn receive(&mut self, queue: QueueId) -> Vec<DeliveryNumber> {
        let (key, lease_ms) = (self.key(0), Some(LEASE_MS));
        let receive = Command::ReceiveWithKey { queue, key, count: 128, lease_ms };
        let reply = self.accept("receive", &receive);
        let Reply::Received { deliveries, .. } = reply else { panic!("{queue:?}: {reply:?}") };
        deliveries.iter().map(|delivery| delivery.receipt).collect()
    }

    fn consume(&mut self, queue: QueueId, expected: u64) {
        let receipts = self.receive(queue);
        assert_eq!(receipts.len() as u64, expected, "{queue:?} in round {}", self.round);
        self.accept("ack", &Command::settle_each(queue, receipts, SettleAction::Ack));
    }
}

fn create_queues(run: &mut Run<QueueMachine>) -> Queues {
    let default = Attributes::default;
    let (standard, dead) = (run.create("standard", default()), run.create("dead", default()));
    let (queue, count) = ("dead".to_owned(), DeadLetterCount::Received);
    let dead_letter = Some(DeadLetterPolicy { shard: None, queue, count, limit: 1 });
    let transaction = Some(TransactionPolicy { first_check_s: 60, max_checks: 3 });
    let fifo = run.create("orders.fifo", Attributes { dedup_window_s: 600, ..default() });
    let tenant_max_rate = Rate { count: 2, period_s: 90 };
    let backoff = Backoff { min_ms: 1_000, max_ms: 1_000 };
    let limited = run.create("limited", Attributes { tenant_max_rate, backoff, ..default() });
    let schedule = Schedule {
        name: "each-round".to_owned(),
        cron: String::new(),
        time_zone: String::new(),
        body: message().body,
        attribute_bytes: 0,
        group: String::new(),
        next: Some(run.now),
        last: None,
        revision: 0,
        is_suspended: false,
        skips_next: false,
        is_paused: false,
        creator: Creator::default(),
        sealed_size: Default::default(),
    };
    run.accept("manage", &Command::PutSchedule { queue: limited, schedule });
    Queues {
        limited,
        standard,
        fifo,
        failing: run.create("failing", Attributes { dead_letter, ..default() }),
        dead,
        transactional: run.create("transactional", Attributes { transaction, ..default() }),
        unread: run.create("unread", Attributes { retention_s: 120, ..default() }),
        topic: run.create_topic("news", "standard"),
        fifo_topic: run.create_topic("news.fifo", "orders.fifo"),
    }
}

/// Each tenant and each unique key is new. The messages fail once.
fn limited_round(run: &mut Run<QueueMachine>, queue: QueueId) {
    let of_tenant =
        |number| NewMessage { tenant: run.name(number), unique_key: run.name(number), ..message() };
    let mut messages: Vec<_> = (0..=MESSAGES).map(of_tenant).collect();
    messages[0].deliver_at = run.now.plus(86_400_000);
    let Reply::Sent { ids, .. } = run.send(queue, 0, messages) else { panic!("{queue:?}") };
    let found = run.read("find", |machine, rows| {
        machine.prepare_change(rows, SHARD, queue, ids[0], &MessageAction::Delete)
    });
    let change = found.expect("the rows can be read").expect("it is delayed").change;
    run.accept("manage", &Command::ChangeMessage { queue, change });
    let schedule = run.stored.machine().schedules(queue).next().expect("it was created");
    let (name, revision, next) = (schedule.name.clone(), schedule.revision, Some(run.now.plus(1)));
    let due = ScheduleRun { name, revision, next, message: message() };
    run.accept("send", &Command::RunSchedule { queue, run: due });
    run.receive(queue);
}

fn round(run: &mut Run<QueueMachine>, queues: &Queues) {
    let Queues { standard, fifo, failing, dead, transactional, unread, topic, fifo_topic, .. } =
        *queues;
    limited_round(run, queues.limited);
    let name = format!("reply-{}", run.round);
    let temporary = run.create(&name, Attributes { trace: true, ..Attributes::default() });
    for number in 0..MESSAGES {
        let delayed = NewMessage { delay_ms: Some(1_000 + number * 500), ..message() };
        run.send(standard, number, vec![message(), delayed]);
    }
    let in_group =
        |number| NewMessage { group: run.name(number), dedup_id: run.name(number), ..message() };
    let ordered: Vec<_> = (0..MESSAGES).map(in_group).collect();
    // The second send has only duplicates.
    for number in 0..2 {
        run.send(fifo, number, ordered.clone());
    }
    let batch = |message: NewMessage| (0..MESSAGES).map(|_| message.clone()).collect();
    for queue in [failing, unread, temporary] {
        run.send(queue, 0, batch(message()));
    }
    let sent = run.send(transactional, 0, batch(NewMessage { is_half: true, ..message() }));
    let Reply::Sent { ids, .. } = sent else { panic!("{sent:?}") };
    let published = Publication { body: message().body, ..Publication::default() };
    run.publish(topic, published.clone());
    // This subscription is removed before a tick has forwarded its copy.
    run.subscribe("news.fifo", "brief", "orders.fifo");
    let (group, dedup_id) = (run.name(MESSAGES), run.name(MESSAGES));
    run.publish(fifo_topic, Publication { group, dedup_id, ..published });
    let unsubscribe = TopicCommand::Unsubscribe { topic: "news.fifo".into(), name: "brief".into() };
    run.accept("manage", &Command::Topic(unsubscribe));
    // These leases expire.
    run.receive(failing);
    run.receive(temporary);
    for _ in 0..2 {
        let page = run.read("search", |machine, rows| {
            machine.search(
                rows,
                standard,
                SearchQuery { state: PeekState::Delayed, filter: &SearchFilter::default() },
                None,
                99,
            )
        });
        assert!(!page.expect("the rows can be read").messages.is_empty());
        run.wait(LEASE_MS);
    }
    // This receive passes the dead letters over.
    run.accept("receive", &Command::Receive { queue: failing, count: 1, lease_ms: None });
    run.wait(0);
    run.accept("ack", &Command::Confirm { queue: transactional, ids, is_commit: true });
    run.consume(standard, 2 * MESSAGES + 1);
    run.consume(fifo, MESSAGES + 1);
    run.consume(queues.limited, MESSAGES + 1);
    for queue in [dead, transactional] {
        run.consume(queue, MESSAGES);
    }
    run.accept("manage", &Command::DeleteQueue { name });
}

#[test]
fn queues_cost_and_store_as_much_after_a_month() {
    let mut run = Run::new();
    let queues = create_queues(&mut run);
    let (first_rows, last_rows) = run.check_month(&["due"], |run| round(run, &queues));
    assert!(is_level(first_rows, last_rows), "{first_rows} rows became {last_rows}");
}
