//! A FIFO topic with filtered subscriptions. Publishers repeat each batch until it is acknowledged,
//! and sometimes afterwards. At the end of a run, each subscribed queue must have exactly the
//! matching messages, each once, and in the order of their message groups.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use std::time::Duration;

use rand::Rng as _;
use tercet_machine::RowSource;
use tercet_queue_core::{
    Attributes, Command, EncryptedSecret, FilterScope, MessageAttribute, PeekState, Publication,
    PublishOptions, QueueAddress, QueueId, QueueMachine, Reply, SearchFilter,
    SubscriptionAttributes, SubscriptionEndpoint, TopicAttributes, TopicCommand, TopicId,
    append_attributes, is_fifo,
};

use crate::client::SessionClient;
use crate::history::MessageNumber;
use crate::invariants::summarize;
use crate::run::{QueueRun, READ_TIMEOUT};

const TOPIC: &str = "news.fifo";
const RETRY_INTERVAL: Duration = Duration::from_millis(50);

struct Subscriber {
    queue: &'static str,
    scope: FilterScope,
    policy: &'static str,
    /// What the policy means.
    wants: fn(MessageNumber) -> bool,
}

/// The standard queue does not deduplicate, so it shows the duplicates that pass the topic.
const SUBSCRIBERS: [Subscriber; 3] = [
    Subscriber {
        queue: "even.fifo",
        scope: FilterScope::Attributes,
        policy: r#"{"parity":["0"]}"#,
        wants: |number| number.is_multiple_of(2),
    },
    Subscriber {
        queue: "heavy.fifo",
        scope: FilterScope::Body,
        policy: r#"{"kg":[{"numeric":[">",1]}]}"#,
        wants: |number| number % 5 > 1,
    },
    Subscriber {
        queue: "light",
        scope: FilterScope::Body,
        policy: r#"{"kg":[{"anything-but":[1,4]}]}"#,
        wants: |number| ![1, 4].contains(&(number % 5)),
    },
];

/// The topic of a run.
#[derive(Clone, Default)]
pub(crate) struct TestTopic {
    id: TopicId,
    /// The queue of each of [`SUBSCRIBERS`].
    queues: Vec<QueueId>,
}

/// The message group of each acknowledged message. Within a group, numbers rise in publish order.
pub(crate) type Published = BTreeMap<MessageNumber, u64>;

fn publication(number: MessageNumber, group: u64) -> Publication {
    let body = format!(r#"{{"number":{number},"kg":{}}}"#, number % 5);
    let (name, data_type) = ("parity".to_owned(), "String".to_owned());
    let parity = MessageAttribute { name, data_type, value: (number % 2).to_string().into() };
    let (body, attribute_bytes) = append_attributes(body.into(), [parity]);
    let (group, dedup_id) = (group.to_string(), number.to_string());
    Publication { body, attribute_bytes, group, dedup_id, ..Publication::default() }
}

/// Calls a command that must not be refused.
pub(crate) async fn manage(
    run: &QueueRun,
    client: &mut SessionClient,
    command: Command,
) -> Option<Reply> {
    let reply = client.call(run, &command).await?.reply;
    if let Reply::Refused(refusal) = reply {
        run.report(format!("{command:?} is refused: {refusal:?}"));
    }
    Some(reply)
}

impl TestTopic {
    pub(crate) async fn create(run: &QueueRun, client: &mut SessionClient) -> Self {
        let (name, attributes) = (TOPIC.to_owned(), TopicAttributes::default());
        let create = Command::Topic(TopicCommand::Create { name, attributes, token: 0 });
        let mut created = Self::default();
        if let Some(Reply::TopicCreated { topic }) = manage(run, client, create).await {
            created.id = topic;
        }
        for Subscriber { queue: name, scope, policy, .. } in SUBSCRIBERS {
            let dedup_window_s = if is_fifo(name) { 300 } else { 0 };
            let attributes = Attributes { dedup_window_s, ..Attributes::default() };
            let create = Command::CreateQueue { name: name.to_owned(), attributes, token: 0 };
            if let Some(Reply::Created { queue }) = manage(run, client, create).await {
                created.queues.push(queue);
            }
            let endpoint =
                SubscriptionEndpoint::Queue(QueueAddress { shard: None, queue: name.to_owned() });
            let attributes = SubscriptionAttributes {
                filter_scope: scope,
                filter_policy: policy.to_owned(),
                ..SubscriptionAttributes::new(endpoint, EncryptedSecret::new(String::new()))
            };
            let (topic, name, notice) = (TOPIC.to_owned(), name.to_owned(), "".into());
            let subscribe = TopicCommand::Subscribe { topic, name, attributes, notice };
            manage(run, client, Command::Topic(subscribe)).await;
        }
        created
    }

    /// Publishes until the faults are healed.
    pub(crate) async fn publish(
        self,
        run: Arc<QueueRun>,
        client_id: u64,
        mut client: SessionClient,
    ) -> Published {
        let mut published = Published::new();
        while !run.is_healed() {
            let mut messages = Vec::new();
            for _ in 0..client.rng.random_range(1..=3) {
                let number = client_id << 32 | published.len() as u64;
                let group = client_id << 8 | client.rng.random_range(0..2);
                published.insert(number, group);
                messages.push(publication(number, group));
            }
            // Without this list, ticks forward the copies for FIFO queues.
            let deduplicating =
                if client.rng.random_bool(0.7) { self.queues.clone() } else { Vec::new() };
            let options =
                PublishOptions { allows_unmatched: true, deduplicating, ..Default::default() };
            let command =
                Command::Topic(TopicCommand::Publish { topic: self.id, messages, options });
            let mut missing_replies = if client.rng.random_bool(0.2) { 2 } else { 1 };
            while missing_replies > 0 && !run.is_past_deadline() {
                missing_replies -=
                    i32::from(manage(&run, &mut client, command.clone()).await.is_some());
                tokio::time::sleep(Duration::from_millis(client.rng.random_range(1..300))).await;
            }
        }
        published
    }

    /// Waits until all copies are forwarded, and reports the violations.
    pub(crate) async fn check(&self, run: &QueueRun, published: &Published) {
        let received = loop {
            if let Some(received) = self.read_queues(run).await {
                break received;
            }
            if run.is_past_deadline() {
                return run.report("progress: the subscriptions do not drain".to_owned());
            }
            tokio::time::sleep(RETRY_INTERVAL).await;
        };
        for (subscriber, numbers) in SUBSCRIBERS.iter().zip(received) {
            for violation in summarize(subscriber.violations(published, &numbers)) {
                run.report(violation);
            }
        }
    }

    /// The messages of each queue. Returns `None` if the read fails, or if copies still wait.
    async fn read_queues(&self, run: &QueueRun) -> Option<Vec<Vec<MessageNumber>>> {
        let cluster = &run.harness.cluster;
        let read = cluster.read(cluster.leader()?, |view| {
            let machine = view.machine.queues();
            machine.topic_status(self.id).filter(|status| status.waiting == 0)?;
            self.queues.iter().map(|queue| numbers_in(machine, view.rows, *queue)).collect()
        });
        tokio::time::timeout(READ_TIMEOUT, read).await.ok()?.ok()?
    }
}

/// The visible messages of a queue. Those of a message group are in the order of delivery.
pub(crate) fn numbers_in(
    machine: &QueueMachine,
    rows: &dyn RowSource,
    queue: QueueId,
) -> Option<Vec<MessageNumber>> {
    let (mut numbers, mut after, filter) = (Vec::new(), None, SearchFilter::default());
    loop {
        let page = machine.search(rows, queue, (PeekState::Visible, &filter), after, 128).ok()?;
        for view in page.messages {
            let (body, _) = view.message.split_body(rows.body(view.message.id.body()).ok()??);
            numbers
                .push(serde_json::from_slice::<serde_json::Value>(&body).ok()?["number"].as_u64()?);
        }
        after = page.next;
        if after.is_none() {
            return Some(numbers);
        }
    }
}

impl Subscriber {
    fn violations(&self, published: &Published, received: &[MessageNumber]) -> Vec<String> {
        let (mut seen, mut last_of_group) = (BTreeSet::new(), BTreeMap::new());
        let mut violations = Vec::new();
        for number in received.iter().copied() {
            let Some(group) = published.get(&number).filter(|_| (self.wants)(number)) else {
                violations.push(format!("topic filter: {} has {number:x}", self.queue));
                continue;
            };
            if !seen.insert(number) {
                violations.push(format!("topic duplicate: {} has {number:x} twice", self.queue));
            } else if last_of_group.insert(group, number) > Some(number) && is_fifo(self.queue) {
                violations.push(format!("topic order: {number:x} is late in {}", self.queue));
            }
        }
        let lost =
            published.keys().filter(|number| (self.wants)(**number) && !seen.contains(*number));
        violations
            .extend(lost.map(|number| format!("topic loss: {} lacks {number:x}", self.queue)));
        violations
    }
}

#[test]
fn each_violation_of_a_subscriber_is_reported() {
    let published = Published::from([(0, 1), (1, 1), (2, 1), (4, 2)]);
    let table: [(&[u64], &[&str]); 5] = [
        (&[4, 0, 2], &[]),
        (&[0, 1, 2, 4], &["topic filter"]),
        (&[0, 2, 0, 4], &["topic duplicate"]),
        (&[2, 0, 4], &["topic order"]),
        (&[0, 4], &["topic loss"]),
    ];
    for (received, expected) in table {
        let violations = SUBSCRIBERS[0].violations(&published, received);
        let labels: Vec<_> = violations.iter().filter_map(|line| line.split(':').next()).collect();
        assert_eq!(labels, expected);
    }
}
