//! A small state machine for tests. It keeps a sum, sends numbers as records to other shards, and
//! adds up the records that it receives. It rejects a record with the value 13.

use bytes::Bytes;
use tercet_machine::{
    Answer, AppliedBatch, Command, Context, Destination, EntryWriter, FeatureLevel, Host, Key,
    Layout, LoadError, LogIndex, Machine, MemoryStore, Reader, RequestId, RowSource, Rows, ShardId,
    SystemCommand, TimestampMs,
};

/// The shard of the tested host.
pub(crate) const SHARD: ShardId = ShardId(3);
/// The row with the sum of all `Add` commands.
const SUM: &[u8] = &[0x10];
/// The row with the sum of all received records.
const RECEIVED: &[u8] = &[0x11];

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum CounterCommand {
    /// Adds to the sum and returns it.
    Add(u64),
    /// Sends a record to another shard.
    Post(Destination, u64),
    /// A command of feature level 2.
    Level2,
}

tercet_machine::layout!(enum CounterCommand {
    1 => Add(number),
    2 => Post(destination, number),
    3 => Level2,
});

#[derive(Debug, PartialEq, Eq)]
pub(crate) struct Counter {
    sum: u64,
}

/// A reply: the sum, and the time and seed that the state machine got.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) struct CounterReply {
    pub sum: u64,
    pub now: TimestampMs,
    pub seed: u64,
}

tercet_machine::layout!(struct CounterReply { sum, now, seed });

fn read_number(row: Option<&Bytes>) -> u64 {
    row.map_or(0, |value| Reader::new(value.clone()).u64().expect("a row is a number"))
}

/// Encodes a number as a record or as the value of a row.
pub(crate) fn number(value: u64) -> Bytes {
    value.to_bytes()
}

impl Machine for Counter {
    type Command = CounterCommand;
    type Reply = CounterReply;
    type Record = u64;

    fn required_level(command: &CounterCommand) -> FeatureLevel {
        if *command == CounterCommand::Level2 { FeatureLevel(2) } else { FeatureLevel::FIRST }
    }

    fn load(rows: &dyn RowSource) -> Result<Self, LoadError> {
        Ok(Self { sum: read_number(rows.get(SUM)?.as_ref()) })
    }

    fn keys(&self, _: &CounterCommand, _: &mut Vec<Key>) {}

    fn apply(
        &mut self,
        context: &Context,
        command: CounterCommand,
        rows: &mut Rows,
    ) -> CounterReply {
        match command {
            CounterCommand::Add(amount) => self.sum += amount,
            CounterCommand::Post(target, record) => rows.post(target, number(record)),
            CounterCommand::Level2 => {}
        }
        CounterReply { sum: self.sum, now: context.now, seed: context.seed }
    }

    fn save(&mut self, rows: &mut Rows) {
        rows.put(Bytes::from_static(SUM), number(self.sum));
    }

    fn record_keys(&self, _: &u64, keys: &mut Vec<Key>) {
        keys.push(Bytes::from_static(RECEIVED));
    }

    fn deliver(
        &mut self,
        _: &Context,
        _: ShardId,
        record: u64,
        rows: &mut Rows,
    ) -> Result<(), tercet_machine::RecordRejection> {
        if record == 13 {
            return Err("record 13 is rejected".into());
        }
        let sum = read_number(rows.get(RECEIVED)) + record;
        rows.put(Bytes::from_static(RECEIVED), number(sum));
        Ok(())
    }
}

/// A host with its rows.
pub(crate) struct TestHost {
    pub store: MemoryStore,
    pub host: Host<Counter>,
    /// The last applied entry.
    pub index: u64,
}

impl TestHost {
    pub(crate) fn new() -> Self {
        Self::supporting(FeatureLevel::LATEST)
    }

    /// A host of a build with this feature level.
    pub(crate) fn supporting(level: FeatureLevel) -> Self {
        let store = MemoryStore::default();
        let host = Host::load(SHARD, &store, level).expect("an empty store loads");
        Self { store, host, index: 0 }
    }

    /// The sum of all received records.
    pub(crate) fn received(&self) -> u64 {
        read_number(self.store.get(RECEIVED).expect("memory does not fail").as_ref())
    }

    /// Applies entries as one batch, and commits it.
    pub(crate) fn apply_batch(&mut self, entries: &[Bytes]) -> AppliedBatch {
        let numbered: Vec<_> =
            (self.index + 1..).map(LogIndex).zip(entries.iter().cloned()).collect();
        self.index += entries.len() as u64;
        let result = self.host.apply(&numbered, &self.store).expect("memory does not fail");
        self.store.commit(&result.rows);
        result
    }

    /// Applies one command as an entry of its own.
    pub(crate) fn apply(&mut self, now: u64, request: RequestId, command: &Command) -> Answer {
        let result = self.apply_batch(&[entry(now, &[(request, command.clone())])]);
        result.answers.into_iter().flatten().next().expect("each command has an answer")
    }

    /// As [`Self::apply`], without a request id.
    pub(crate) fn apply_system(&mut self, now: u64, command: SystemCommand) -> Answer {
        self.apply(now, RequestId::NONE, &Command::System(command))
    }

    /// Loads the host from its rows again, as a restart does.
    pub(crate) fn reload(&mut self) {
        self.host = self.store.host(SHARD).expect("the rows load");
    }
}

/// An entry with these commands.
pub(crate) fn entry(now: u64, commands: &[(RequestId, Command)]) -> Bytes {
    let mut writer = EntryWriter::default();
    for (request, command) in commands {
        writer.push(*request, command);
    }
    writer.finish(TimestampMs(now), now ^ 0x55)
}

/// A command for the state machine.
pub(crate) fn command(command: CounterCommand) -> Command {
    Command::Machine(command.to_bytes())
}

/// Decodes the state machine's reply.
pub(crate) fn reply(answer: &Answer) -> CounterReply {
    match answer {
        Answer::Reply(reply) => CounterReply::from_bytes(reply).expect("a reply decodes"),
        Answer::Refused(refusal) => panic!("refused: {refusal}"),
    }
}
