//! The state machine of these tests. It counts how often each write and each outbox record was
//! applied, and never deduplicates, so that tests can detect a duplicate.
//!
//! ```text
//!  0x10 client u32 number u64  -> times applied
//!  0x11 client u32             -> last number written (the client's register)
//!  0x12                        -> commands applied
//!  0x13 source u32 number u64  -> times delivered
//!  0x14                        -> index of the entry that resumed the shard
//! ```

use std::cell::Cell;

use bytes::Bytes;
use tercet_machine::{
    BodyRef, Context, DecodeError, FeatureLevel, Key, Layout, LoadError, Machine, Reader,
    Resumption, RowSource, Rows, ShardId, TimestampMs, Writer,
};

#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) enum Command {
    /// Sets the client's register to `number`. A body that is not empty is stored, with the total
    /// number of applied commands as its id.
    Write { client: u32, number: u64, body: Bytes },
    /// Sends `number` to another shard through the outbox.
    Post { target: ShardId, number: u64 },
    /// Requires feature level 2.
    Newer,
    /// Claims to need only level 1. So it passes the feature level check,
    /// as it could after a bug in that check.
    Ungated,
    /// What `Ungated` is in the log. It needs level 2.
    DecodedUngated,
    /// Changes a row and then panics, on the nodes in this bit set. Bit n selects node n.
    Panics { nodes: u32 },
    /// Panics when [`APPLIES_LEFT`] is used up.
    PanicsAfterLimit,
    /// Is encoded as this many bytes, which do not decode.
    Unreadable { bytes: usize },
}

/// A [`Command::Post`] with this number sends bytes that are no record.
pub(crate) const UNREADABLE_RECORD: u64 = u64::MAX;

thread_local! {
    /// How many more times [`Command::PanicsAfterLimit`] is applied without a panic. A simulated
    /// cluster runs on one thread, so its replicas share this count.
    pub(crate) static APPLIES_LEFT: Cell<u32> = const { Cell::new(0) };
}

/// The name of a node's threads. [`Command::Panics`] identifies the node by it.
pub(crate) fn thread_name(node: u64) -> String {
    format!("node-{node}")
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) struct RegisterReply {
    /// Log index of the entry.
    pub index: u64,
    /// Machine time of the entry.
    pub stamp: TimestampMs,
    /// Commands applied so far.
    pub total: u64,
}

#[derive(Debug, PartialEq, Eq)]
pub(crate) struct Register {
    total: u64,
}

impl Register {
    /// Commands applied so far.
    pub(crate) fn total(&self) -> u64 {
        self.total
    }
}

/// The row that counts how often a write was applied.
pub(crate) fn write_count_key(client: u32, number: u64) -> Key {
    key(0x10, client, number)
}

/// The row that counts how often a record was delivered.
pub(crate) fn delivery_count_key(source: ShardId, number: u64) -> Key {
    key(0x13, source.0, number)
}

/// The row of a client's register.
pub(crate) fn register_key(client: u32) -> Key {
    let mut out = Writer::with_capacity(5);
    out.u8(0x11);
    out.u32(client);
    out.finish()
}

/// The row with the index of the entry at which the shard has last resumed from a copy.
pub(crate) const RESUMED_KEY: [u8; 1] = [0x14];

/// The row that counts all applied commands.
const TOTAL_KEY: [u8; 1] = [0x12];

/// Decodes a row's value. A missing row counts as 0.
pub(crate) fn decode_number(row: Option<&Bytes>) -> u64 {
    row.map_or(0, |value| Reader::new(value.clone()).u64().expect("a row holds a number"))
}

fn key(kind: u8, client_or_shard: u32, number: u64) -> Key {
    let mut out = Writer::with_capacity(13);
    out.u8(kind);
    out.u32(client_or_shard);
    out.u64(number);
    out.finish()
}

fn encode_number(value: u64) -> Bytes {
    Bytes::copy_from_slice(&value.to_be_bytes())
}

fn increment(rows: &mut Rows, key: Key) {
    let count = decode_number(rows.get(&key)) + 1;
    rows.put(key, encode_number(count));
}

impl Machine for Register {
    type Command = Command;
    type Reply = RegisterReply;
    type Record = u64;

    const IS_CHECKED_AFTER_RECOVERY: bool = true;

    fn required_level(command: &Command) -> FeatureLevel {
        if matches!(command, Command::Newer | Command::DecodedUngated) {
            FeatureLevel(2)
        } else {
            FeatureLevel::FIRST
        }
    }

    fn load(rows: &dyn RowSource) -> Result<Self, LoadError> {
        Ok(Self { total: decode_number(rows.get(&TOTAL_KEY)?.as_ref()) })
    }

    fn keys(&self, command: &Command, keys: &mut Vec<Key>) {
        if let Command::Write { client, number, .. } = command {
            keys.push(write_count_key(*client, *number));
        }
    }

    fn apply(&mut self, context: &Context, command: Command, rows: &mut Rows) -> RegisterReply {
        self.total += 1;
        match command {
            Command::Write { client, number, body } => {
                increment(rows, write_count_key(client, number));
                rows.put(register_key(client), encode_number(number));
                if !body.is_empty() {
                    rows.keep_body(BodyRef(self.total), body);
                }
            }
            Command::Post { target, number: UNREADABLE_RECORD } => {
                rows.post(target, Bytes::from_static(b"?"));
            }
            Command::Post { target, number: record } => rows.post(target, encode_number(record)),
            Command::Newer => assert_eq!(context.feature_level, FeatureLevel(2)),
            Command::Ungated | Command::DecodedUngated => {}
            Command::Panics { nodes } => {
                rows.put(register_key(0), encode_number(context.index.0));
                let thread = std::thread::current();
                let is_selected = |node: &u32| {
                    nodes >> node & 1 == 1 && thread.name() == Some(&thread_name((*node).into()))
                };
                assert!(!(1..8).any(|node| is_selected(&node)), "a planted assertion");
            }
            Command::Unreadable { .. } => unreachable!("it does not decode"),
            Command::PanicsAfterLimit => {
                APPLIES_LEFT.set(APPLIES_LEFT.get().checked_sub(1).expect("a planted assertion"));
            }
        }
        RegisterReply { index: context.index.0, stamp: context.now, total: self.total }
    }

    fn save(&mut self, rows: &mut Rows) {
        rows.put(Bytes::from_static(&TOTAL_KEY), encode_number(self.total));
    }

    fn record_keys(&self, record: &u64, keys: &mut Vec<Key>) {
        // The source shard is not passed to this method, so it declares the keys for all shards
        // that these tests use.
        keys.extend((0..8).map(|source| delivery_count_key(ShardId(source), *record)));
    }

    fn deliver(
        &mut self,
        _: &Context,
        source: ShardId,
        record: u64,
        rows: &mut Rows,
    ) -> Result<(), tercet_machine::RecordRejection> {
        increment(rows, delivery_count_key(source, record));
        Ok(())
    }

    fn continue_from_copy(&mut self, context: &Context, _: Resumption, rows: &mut Rows) {
        rows.put(Key::copy_from_slice(&RESUMED_KEY), encode_number(context.index.0));
    }
}

impl Layout for Command {
    fn encode(&self, out: &mut Writer) {
        match self {
            Self::Write { client, number, body } => {
                out.u8(1);
                out.u32(*client);
                out.u64(*number);
                out.bytes(body);
            }
            Self::Post { target, number } => {
                out.u8(2);
                out.u32(target.0);
                out.u64(*number);
            }
            Self::PanicsAfterLimit => out.u8(4),
            Self::Unreadable { bytes } => (0..*bytes).for_each(|_| out.u8(0)),
            Self::Newer => out.u8(9),
            Self::Ungated | Self::DecodedUngated => out.u8(10),
            Self::Panics { nodes } => {
                out.u8(3);
                out.u32(*nodes);
            }
        }
    }

    fn decode(input: &mut Reader) -> Result<Self, DecodeError> {
        match input.u8()? {
            1 => {
                Ok(Self::Write { client: input.u32()?, number: input.u64()?, body: input.bytes()? })
            }
            2 => Ok(Self::Post { target: ShardId(input.u32()?), number: input.u64()? }),
            3 => Ok(Self::Panics { nodes: input.u32()? }),
            4 => Ok(Self::PanicsAfterLimit),
            9 => Ok(Self::Newer),
            10 => Ok(Self::DecodedUngated),
            tag => Err(DecodeError::Unknown { what: "command of the register", tag }),
        }
    }
}

impl Layout for RegisterReply {
    fn encode(&self, out: &mut Writer) {
        out.u64(self.index);
        self.stamp.encode(out);
        out.u64(self.total);
    }

    fn decode(input: &mut Reader) -> Result<Self, DecodeError> {
        Ok(Self { index: input.u64()?, stamp: TimestampMs::decode(input)?, total: input.u64()? })
    }
}
