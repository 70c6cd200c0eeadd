//! The test harness: the queue state machine of one shard, with its rows in memory and
//! a clock that the test advances.
//!
//! After every command, the state machine is loaded from its rows again, and must equal the running
//! one. So every test also checks that a restart loses nothing.

use std::collections::BTreeMap;

use bytes::Bytes;
use tercet_machine::{
    Answer, EntryWriter, FeatureLevel, Host, Key, LogIndex, Machine, MemoryStore, RequestId,
    ShardId, SystemCommand, TimestampMs,
};
use tercet_queue_core::limits::MAX_FILTER_STEPS;
use tercet_queue_core::{
    AttributeChanges, Attributes, Command, DeadLetterCount, DeadLetterPolicy, DeliveryNumber,
    LeasedMessage, Matches, MessageCounts, MessageId, MessageView, NewMessage, PeekState, QueueId,
    QueueMachine, QueueStatus, Refusal, Reply, SearchFilter, SearchQuery, SettleAction,
    TopicCommand,
};

/// The id of the shard in which a test runs, unless it creates further shards.
pub(crate) const SHARD: ShardId = ShardId(7);
/// The time at which a test starts.
pub(crate) const START: TimestampMs = TimestampMs(1_700_000_000_000);

/// The queue state machine of one shard.
pub(crate) struct TestShard {
    pub(crate) store: MemoryStore,
    pub(crate) host: Host<QueueMachine>,
    pub(crate) now: TimestampMs,
    pub(crate) shard: ShardId,
    index: u64,
}

/// The reply to a release, ack or commit of one message that succeeds.
pub(crate) fn settled_ok() -> Reply {
    Reply::Settled { results: vec![None] }
}

impl TestShard {
    pub(crate) fn new() -> Self {
        Self::with_id(SHARD)
    }

    /// An empty shard with the id `shard`.
    pub(crate) fn with_id(shard: ShardId) -> Self {
        let store = MemoryStore::with_feature_level(FeatureLevel::LATEST);
        let host = store.host(shard).expect("empty store");
        Self { store, host, now: START, shard, index: 0 }
    }

    /// A shard with one queue, named `orders`.
    pub(crate) fn with_queue(attributes: Attributes) -> (Self, QueueId) {
        let mut test = Self::new();
        let queue = test.create("orders", attributes);
        (test, queue)
    }

    pub(crate) fn machine(&self) -> &QueueMachine {
        self.host.machine()
    }

    /// The command as a leader proposes it: a publish gets its matches, unless it has some.
    pub(crate) fn prepare(&self, command: &Command) -> Command {
        let mut command = command.clone();
        if command.check_sizes().is_ok()
            && let Command::Topic(TopicCommand::Publish { topic, messages, options }) = &mut command
            && options.matches == Matches::default()
            && let Some(filters) = self.machine().topic_filters(*topic)
        {
            options.matches = filters.compile().find_matches(messages, MAX_FILTER_STEPS);
        }
        command
    }

    /// Applies a command in an entry of its own, without loading the rows again.
    pub(crate) fn run_without_reload(&mut self, command: &Command) -> Reply {
        self.index += 1;
        let command = self.prepare(command);
        let applied = tercet_recorder::run(
            &mut self.store,
            &mut self.host,
            LogIndex(self.index),
            self.now,
            &command,
        );
        applied.expect("command and reply are valid")
    }

    /// Applies a command in a log entry of its own, and checks that a reload gives the same state.
    pub(crate) fn run(&mut self, command: &Command) -> Reply {
        let reply = self.run_without_reload(command);
        self.check_reload();
        reply
    }

    /// Applies an entry with one system command.
    pub(crate) fn run_system(&mut self, command: SystemCommand) -> Bytes {
        self.index += 1;
        let mut entry = EntryWriter::default();
        entry.push(RequestId::NONE, &tercet_machine::Command::System(command));
        let entries = [(LogIndex(self.index), entry.finish(self.now, 1))];
        let outcome = tercet_recorder::apply(&mut self.host, &entries, &self.store)
            .expect("rows in memory can be read");
        self.store.commit(&outcome.rows);
        self.check_reload();
        let answer = outcome.answers.into_iter().flatten().next();
        let Some(Answer::Reply(reply)) = answer else { panic!("unexpected answer {answer:?}") };
        reply
    }

    pub(crate) fn run_topic(&mut self, command: TopicCommand) -> Reply {
        self.run(&Command::Topic(command))
    }

    pub(crate) fn check_reload(&self) {
        let rebuilt = self.store.host::<QueueMachine>(self.shard).expect("rows are valid");
        assert_eq!(rebuilt.machine(), self.machine(), "the state must be a function of the rows");
        assert_eq!(self.machine().unbalanced_queues(), [""; 0], "the books must balance");
    }

    /// Writes rows directly, to set up a state that would take very many commands, and reloads the
    /// state machine.
    pub(crate) fn insert_rows(&mut self, inserted: impl IntoIterator<Item = (Vec<u8>, Vec<u8>)>) {
        let mut rows: BTreeMap<Key, Bytes> =
            self.store.rows().map(|(key, value)| (key.clone(), value.clone())).collect();
        rows.extend(inserted.into_iter().map(|(key, value)| (Key::from(key), Bytes::from(value))));
        let bodies = self.store.bodies().map(|(body, bytes)| (body, bytes.clone())).collect();
        self.store.replace(rows, bodies);
        self.host = self.store.host(self.shard).expect("rows are valid");
    }

    /// Removes the body of a message, as the recovery from a damaged replica does.
    pub(crate) fn lose_body(&mut self, id: MessageId) {
        let rows = self.store.rows().map(|(key, value)| (key.clone(), value.clone())).collect();
        let kept = self.store.bodies().filter(|(body, _)| *body != id.body());
        let bodies = kept.map(|(body, bytes)| (body, bytes.clone())).collect();
        self.store.replace(rows, bodies);
    }

    /// Changes a number in all rows with keys that begin with `prefix`. `path` has the tags of the
    /// nested fields that lead to it.
    pub(crate) fn change_number(
        &mut self,
        prefix: &[u8],
        path: &[u32],
        change: impl Fn(u64) -> u64,
    ) {
        let rows = self.store.rows().filter(|(key, _)| key.starts_with(prefix));
        let rows = rows.map(|(key, row)| (key.to_vec(), with_number(row, path, &change)));
        self.insert_rows(rows.collect::<Vec<_>>());
    }

    /// Lowers the limit on the lanes of all queues.
    pub(crate) fn set_lane_limit(&mut self, lanes: u64) {
        self.change_number(&[0x10], &[6, 1], |_| lanes);
    }

    pub(crate) fn advance_ms(&mut self, ms: u64) {
        self.now = self.now.plus(ms);
    }

    /// Applies ticks (commands for time-dependent work) until nothing is due. Returns how many tick
    /// items changed the state.
    pub(crate) fn tick(&mut self) -> u32 {
        let mut total_applied = 0;
        while let Some(command) =
            self.machine().due(&self.store, self.now).expect("rows in memory can be read")
        {
            let Reply::Ticked { applied, .. } = self.run(&command) else {
                panic!("a tick is not refused")
            };
            assert!(applied > 0, "a due item does something: {command:?}");
            total_applied += applied;
        }
        total_applied
    }

    pub(crate) fn create(&mut self, name: &str, attributes: Attributes) -> QueueId {
        let reply = self.run(&Command::CreateQueue { name: name.to_owned(), attributes, token: 0 });
        let Reply::Created { queue } = reply else { panic!("{name} is created, not {reply:?}") };
        queue
    }

    /// Changes the attributes of the queue `orders`.
    pub(crate) fn set_attributes(&mut self, changes: AttributeChanges) -> Reply {
        self.run(&Command::SetQueueAttributes { name: "orders".to_owned(), changes })
    }

    /// Sends bodies, each with its delay.
    pub(crate) fn send(
        &mut self,
        queue: QueueId,
        messages: &[(&'static str, u64)],
    ) -> Vec<MessageId> {
        let messages = messages.iter().map(|(body, delay_ms)| message(body, *delay_ms)).collect();
        self.send_messages(queue, messages)
    }

    /// Sends messages that must be accepted. Returns their ids.
    pub(crate) fn send_messages(
        &mut self,
        queue: QueueId,
        messages: Vec<NewMessage>,
    ) -> Vec<MessageId> {
        let reply = self.run(&Command::Send { queue, messages });
        let Reply::Sent { ids, .. } = reply else { panic!("unexpected reply {reply:?}") };
        ids
    }

    pub(crate) fn receive(
        &mut self,
        queue: QueueId,
        count: u32,
        lease_ms: u64,
    ) -> Vec<LeasedMessage> {
        match self.run(&Command::Receive { queue, count, lease_ms: Some(lease_ms) }) {
            Reply::Received { deliveries, .. } => deliveries,
            Reply::Empty => Vec::new(),
            other => panic!("unexpected reply {other:?}"),
        }
    }

    /// Receives messages and reads their bodies.
    pub(crate) fn receive_bodies(
        &mut self,
        queue: QueueId,
        count: u32,
        lease_ms: u64,
    ) -> Vec<String> {
        let deliveries = self.receive(queue, count, lease_ms);
        deliveries.iter().map(|delivery| self.body(delivery.id)).collect()
    }

    pub(crate) fn body(&self, id: MessageId) -> String {
        use tercet_machine::RowSource as _;
        let body = self
            .store
            .body(id.body())
            .expect("rows in memory can be read")
            .expect("the body exists");
        String::from_utf8(body.to_vec()).expect("tests send text")
    }

    pub(crate) fn ack(
        &mut self,
        queue: QueueId,
        receipts: &[DeliveryNumber],
    ) -> Vec<Option<Refusal>> {
        let reply = self.run(&Command::settle_each(queue, receipts.to_vec(), SettleAction::Ack));
        let Reply::Settled { results } = reply else { panic!("unexpected reply {reply:?}") };
        results
    }

    /// Releases a message without counting a failure.
    pub(crate) fn release(
        &mut self,
        queue: QueueId,
        receipt: DeliveryNumber,
        delay_ms: u64,
    ) -> Reply {
        self.run(&Command::settle_each(
            queue,
            [receipt],
            SettleAction::Nack { delay_ms, failed: false },
        ))
    }

    pub(crate) fn release_failed(
        &mut self,
        queue: QueueId,
        receipt: DeliveryNumber,
        delay_ms: u64,
    ) -> Reply {
        self.run(&Command::settle_each(
            queue,
            [receipt],
            SettleAction::Nack { delay_ms, failed: true },
        ))
    }

    pub(crate) fn status(&self, queue: QueueId) -> QueueStatus {
        self.machine().status(queue).expect("the queue exists")
    }

    /// All messages in a state.
    pub(crate) fn peek(&self, queue: QueueId, state: PeekState) -> Vec<MessageView> {
        let (mut messages, mut after) = (Vec::new(), None);
        loop {
            let query = SearchQuery { state, filter: &SearchFilter::default() };
            let page = self.machine().search(&self.store, queue, query, after, 2);
            let page = page.expect("rows in memory can be read");
            messages.extend(page.messages);
            after = page.next;
            if after.is_none() {
                return messages;
            }
        }
    }

    /// The numbers of visible, leased and delayed messages, in this order.
    pub(crate) fn counts(&self, queue: QueueId) -> (u64, u64, u64) {
        let MessageCounts { visible, leased, delayed, .. } = self.status(queue).counts;
        (visible, leased, delayed)
    }

    /// The number of stored bodies, plus the rows of messages and their state, rate windows and
    /// schedules. The definitions and counters of queues and topics are not counted.
    pub(crate) fn leftover_rows(&self) -> usize {
        let is_counted = |key: &Key| matches!(key.first(), Some(0x13..0x28 | 0x30..=0x32));
        self.store.rows().filter(|(key, _)| is_counted(key)).count() + self.store.bodies().count()
    }
}

/// A message with a priority, a tenant and a message group, which together select its lane.
pub(crate) fn in_lane(
    body: &'static str,
    (priority, tenant, group): (u8, &str, &str),
) -> NewMessage {
    NewMessage { priority, tenant: tenant.to_owned(), group: group.to_owned(), ..message(body, 0) }
}

pub(crate) fn message(body: &'static str, delay_ms: u64) -> NewMessage {
    let delay_ms = (delay_ms > 0).then_some(delay_ms);
    NewMessage { body: Bytes::from_static(body.as_bytes()), delay_ms, ..NewMessage::default() }
}

/// Default attributes, with a dead-letter policy that refers to `queue`.
pub(crate) fn with_dead_letter_queue(
    queue: &str,
    count: DeadLetterCount,
    limit: u32,
) -> Attributes {
    let dead_letter = Some(DeadLetterPolicy { shard: None, queue: queue.to_owned(), count, limit });
    Attributes { dead_letter, ..Attributes::default() }
}

/// The encoded `message` with a changed number. A missing field counts as 0.
pub(crate) fn with_number(message: &[u8], path: &[u32], change: &dyn Fn(u64) -> u64) -> Vec<u8> {
    use bilrost::encoding::opaque::{OpaqueMessage, OpaqueValue};
    use bilrost::{Message as _, OwnedMessage as _};
    let fields = OpaqueMessage::decode(message).expect("the row is a message");
    let (found, mut fields): (Vec<_>, Vec<_>) =
        fields.into_iter().partition(|(tag, _)| *tag == path[0]);
    let value = match (found.first(), &path[1..]) {
        (Some((_, OpaqueValue::Varint(number))), []) => OpaqueValue::u64(change(*number)),
        (_, []) => OpaqueValue::u64(change(0)),
        (Some((_, OpaqueValue::LengthDelimited(inner))), rest) => {
            OpaqueValue::bytes(with_number(inner, rest, change))
        }
        (_, rest) => OpaqueValue::bytes(with_number(&[], rest, change)),
    };
    let is_empty = [OpaqueValue::u64(0), OpaqueValue::bytes([])].contains(&value);
    fields.extend((!is_empty).then_some((path[0], value)));
    fields.into_iter().collect::<OpaqueMessage<'_>>().encode_to_vec()
}
