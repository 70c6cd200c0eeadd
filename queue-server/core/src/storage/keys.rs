//! The keys of all rows of the queue state machine.
//!
//! A *page* is 4096 consecutive positions, and a *pack* is 32 consecutive positions or deliveries
//! that share a row. See `lanes` for lanes, `delays` for generations, and `dedup` for
//! remembered keys. Each line shows the first byte of the key, which is the kind of the row, then
//! the rest of the key, and the contents of the row.
//!
//! ```text
//!  0x10                              machine    last assigned id, fenced tokens
//!  0x11 queue                        definition name, attributes, times
//!  0x12 queue                        counters   next numbers, watermarks, totals
//!  0x13 queue seq                    message    visible, leased or retained
//!  0x14 queue generation lane due id message    delayed
//!  0x15 queue pack                   leases     of neighbouring deliveries
//!  0x16 queue seq                    attempts   of a message that was received, and is not in flight
//!  0x17 queue page                   ready      ranges of positions
//!  0x18 queue page                   ids        runs of message ids
//!  0x19 queue lane due               delays     how many end then
//!  0x1a queue lane                   lane       the default lane is in the counters
//!  0x1b queue key                    dedup      a remembered key that is not in the index
//!  0x1c queue until number           dedup pack the remembered keys that expire then
//!  0x1d queue page                   retained   ranges of positions
//!  0x1e queue id                     message    half
//!  0x1f queue number                 event
//!  0x20 id queue number              (empty)    events by message; id 0: events of the queue
//!  0x21 queue id                     check      of a half message with its producer
//!  0x22 queue number                 outcome    of a half message
//!  0x23 queue                        event log  numbers of its events
//!  0x24 queue lane                   retained   the floor and the oldest message of a lane
//!  0x25 queue pack                   messages   a pack, see `packed_messages`
//!  0x26 queue id                     unique key of a message
//!  0x27 queue id                     delayed    the key of a message
//!  0x28 topic                        topic      name, attributes, times
//!  0x29 queue                        subscription, under the id of the queue for its messages
//!  0x2a queue                        redrive    the last one of this queue
//!  0x2c name                         outgoing   migration to another shard
//!  0x2d queue                        incoming   migration from another shard
//!  0x2e queue                        redrives   the earlier ones of this queue
//!  0x2f name                         located    the shard of a queue that is not here
//!  0x30 queue hash                   window     recent deliveries of the queue or of a tenant
//!  0x31 queue name                   schedule
//!  0x32 queue seq                    parked     what a message waits for
//! ```
//!
//! Queue, topic, generation and the lane of a delay are u32, all other numbers u64. They are
//! big-endian, so keys sort as their numbers do.

use tercet_machine::{
    Count as _, DecodeError, DenseKeyRange, Key, Reader, TimestampMs, Writer, key_with_name,
};

use crate::limits::PACK_SIZE;
use crate::model::delay::DelayKey;
use crate::model::ids::{MessageId, QueueId, TopicId};
use crate::model::name_hash::NameHash;

pub(crate) const MACHINE: u8 = 0x10;
pub(crate) const DEFINITION: u8 = 0x11;
pub(crate) const COUNTERS: u8 = 0x12;
const MESSAGE: u8 = 0x13;
/// The key range of the rows of messages.
pub(crate) const MESSAGES: DenseKeyRange =
    DenseKeyRange { first_byte: MESSAGE, key_bytes: 13, is_append_only: false };
const DELAYED: u8 = 0x14;
pub(crate) const LEASES: u8 = 0x15;
pub(crate) const ATTEMPTS: u8 = 0x16;
pub(crate) const READY: u8 = 0x17;
pub(crate) const IDS: u8 = 0x18;
pub(crate) const DELAYS: u8 = 0x19;
pub(crate) const LANE: u8 = 0x1a;
const DEDUP: u8 = 0x1b;
const DEDUP_PACK: u8 = 0x1c;
pub(crate) const RETAINED: u8 = 0x1d;
const HALF: u8 = 0x1e;
const EVENT: u8 = 0x1f;
const EVENT_INDEX: u8 = 0x20;
pub(crate) const TRANSACTION_CHECK: u8 = 0x21;
pub(crate) const TRANSACTION_OUTCOME: u8 = 0x22;
pub(crate) const EVENT_LOG: u8 = 0x23;
pub(crate) const RETAINED_LANE: u8 = 0x24;
const PACK: u8 = 0x25;
pub(crate) const UNIQUE_KEY: u8 = 0x26;
const DELAYED_BY_ID: u8 = 0x27;

pub(crate) const TOPIC: u8 = 0x28;
pub(crate) const SUBSCRIPTION: u8 = 0x29;
pub(crate) const REDRIVE: u8 = 0x2a;
pub(crate) const OUTGOING_MIGRATION: u8 = 0x2c;
pub(crate) const INCOMING_MIGRATION: u8 = 0x2d;
pub(crate) const EARLIER_REDRIVES: u8 = 0x2e;
pub(crate) const LOCATED: u8 = 0x2f;
pub(crate) const RATE_WINDOW: u8 = 0x30;
pub(crate) const SCHEDULE: u8 = 0x31;
pub(crate) const PARKED: u8 = 0x32;

/// Identifies a pack of remembered keys: when all its windows have ended, and its number in the
/// queue.
pub(crate) type DedupPack = (TimestampMs, u64);

/// The pack of a position or delivery.
pub(crate) const fn pack_of(number: u64) -> u64 {
    number.wrapping_div(PACK_SIZE)
}

/// The first position or delivery of a pack.
pub(crate) const fn pack_start(pack: u64) -> u64 {
    pack.saturating_mul(PACK_SIZE)
}

/// The offset of a position or delivery in its pack.
pub(crate) fn pack_offset(number: u64) -> u8 {
    u8::try_from(number.wrapping_rem(PACK_SIZE)).unwrap_or(u8::MAX)
}

/// The length of the prefix that most keys have: the kind and the queue.
const PREFIX_BYTES: usize = 5;

/// The queue that a changed row may belong to. Whatever changes a queue writes such a row. Other
/// rows, such as those of topics, can yield an unrelated queue.
#[must_use]
pub fn queue_of_key(key: &[u8]) -> Option<QueueId> {
    let [_kind, id @ ..] = *key.first_chunk::<PREFIX_BYTES>()?;
    Some(QueueId(u32::from_be_bytes(id)))
}

/// Starts a key with its kind and queue. `bytes` is the length of the whole key.
fn start(kind: u8, queue: QueueId, bytes: usize) -> Writer {
    let mut key = Writer::with_capacity(bytes);
    key.u8(kind);
    key.u32(queue.0);
    key
}

fn of_queue(kind: u8, queue: QueueId) -> Key {
    start(kind, queue, PREFIX_BYTES).finish()
}

/// A key that ends with a number, as an array: it needs no allocation until it is stored.
fn numbered_array(kind: u8, queue: QueueId, number: u64) -> [u8; 13] {
    let key_bits = u128::from(kind) << 96 | u128::from(queue.0) << 64 | u128::from(number);
    let [_, _, _, key @ ..] = key_bits.to_be_bytes();
    key
}

fn numbered(kind: u8, queue: QueueId, number: u64) -> Key {
    Key::copy_from_slice(&numbered_array(kind, queue, number))
}

/// Defines functions for keys that consist of a kind and a queue.
macro_rules! queue_keys {
    ($($name:ident = $kind:ident;)*) => {
        $(pub(crate) fn $name(queue: QueueId) -> Key { of_queue($kind, queue) })*
    };
}

/// Defines functions for keys that consist of a kind, a queue and a number.
macro_rules! numbered_keys {
    ($($name:ident = $kind:ident;)*) => {
        $(pub(crate) fn $name(queue: QueueId, number: u64) -> Key {
            numbered($kind, queue, number)
        })*
    };
}

queue_keys! {
    definition = DEFINITION;
    counters = COUNTERS;
    subscription = SUBSCRIPTION;
    redrive = REDRIVE;
    earlier_redrives = EARLIER_REDRIVES;
    incoming_migration = INCOMING_MIGRATION;
    event_log = EVENT_LOG;
    dedup_packs = DEDUP_PACK;
}

numbered_keys! {
    pack = PACK;
    leases = LEASES;
    attempts = ATTEMPTS;
    ready = READY;
    ids = IDS;
    parked = PARKED;
    lane = LANE;
    retained = RETAINED;
    retained_lane = RETAINED_LANE;
    transaction_outcome = TRANSACTION_OUTCOME;
    event = EVENT;
    unique_key = UNIQUE_KEY;
    delayed_by_id = DELAYED_BY_ID;
}

pub(crate) const fn machine() -> Key {
    Key::from_static(&[MACHINE])
}

pub(crate) fn topic(topic: TopicId) -> Key {
    of_queue(TOPIC, QueueId(topic.0))
}

pub(crate) fn outgoing_migration(name: &str) -> Key {
    key_with_name(OUTGOING_MIGRATION, name)
}

pub(crate) fn located(name: &str) -> Key {
    key_with_name(LOCATED, name)
}

pub(crate) fn message(queue: QueueId, seq: u64) -> [u8; 13] {
    numbered_array(MESSAGE, queue, seq)
}

/// Adds the keys to prefetch for the message at `seq`. It is stored either in its own row or in the
/// row of its pack.
pub(crate) fn prefetch_message(queue: QueueId, seq: u64, prefetch: &mut Vec<Key>) {
    prefetch.extend([numbered(MESSAGE, queue, seq), pack(queue, pack_of(seq))]);
}

pub(crate) fn delayed(queue: QueueId, delay: DelayKey) -> Key {
    let mut key = start(DELAYED, queue, 29);
    key.u32(delay.generation);
    key.u32(delay.lane);
    key.u64(delay.due.0);
    key.u64(delay.id.0);
    key.finish()
}

/// The reverse of [`delayed`].
pub(crate) fn read_delayed(key: &[u8]) -> Result<DelayKey, DecodeError> {
    let mut input = Reader::new(Key::copy_from_slice(key));
    input.raw(PREFIX_BYTES)?;

    let key = DelayKey {
        generation: input.u32()?,
        lane: input.u32()?,
        due: TimestampMs(input.u64()?),
        id: MessageId(input.u64()?),
    };
    input.end()?;
    Ok(key)
}

pub(crate) fn delays(queue: QueueId, lane: u32, due: TimestampMs) -> Key {
    let mut key = start(DELAYS, queue, 17);
    key.u32(lane);
    key.u64(due.0);
    key.finish()
}

pub(crate) fn rate_window(queue: QueueId, subject: NameHash) -> Key {
    let mut key = start(RATE_WINDOW, queue, 17);
    key.u32(subject.high);
    key.u64(subject.low);
    key.finish()
}

pub(crate) fn schedule(queue: QueueId, name: &str) -> Key {
    let mut key = start(SCHEDULE, queue, PREFIX_BYTES.plus(name.len()));
    key.raw(name.as_bytes());
    key.finish()
}

pub(crate) fn dedup(queue: QueueId, id: &[u8]) -> Key {
    let mut key = start(DEDUP, queue, PREFIX_BYTES.plus(id.len()));
    key.raw(id);
    key.finish()
}

pub(crate) fn dedup_pack(queue: QueueId, pack: DedupPack) -> Key {
    Key::copy_from_slice(&dedup_pack_array(queue, pack))
}

/// As [`dedup_pack`], without an allocation.
pub(crate) fn dedup_pack_array(queue: QueueId, pack: DedupPack) -> [u8; 21] {
    let (until, number) = pack;

    let mut key = [0; 21];
    let (start, end) = key.split_at_mut(13);
    start.copy_from_slice(&numbered_array(DEDUP_PACK, queue, until.0));
    end.copy_from_slice(&number.to_be_bytes());
    key
}

/// Reads the components of the key of a pack of remembered keys.
pub(crate) fn read_dedup_pack(key: &[u8]) -> Result<DedupPack, DecodeError> {
    let mut input = Reader::new(Key::copy_from_slice(key));
    input.raw(PREFIX_BYTES)?;
    let components = (TimestampMs(input.u64()?), input.u64()?);
    input.end()?;
    Ok(components)
}

pub(crate) fn half(queue: QueueId, id: MessageId) -> Key {
    numbered(HALF, queue, id.0)
}

pub(crate) fn transaction_check(queue: QueueId, id: MessageId) -> Key {
    numbered(TRANSACTION_CHECK, queue, id.0)
}

/// The last eight bytes of a key that ends with a number.
pub(crate) fn read_number(key: &[u8]) -> Result<u64, DecodeError> {
    let mut input = Reader::new(Key::copy_from_slice(key));
    input.raw(key.len().saturating_sub(8))?;
    input.u64()
}

pub(crate) fn event_index(id: MessageId, queue: QueueId, number: u64) -> Key {
    let mut key = Writer::with_capacity(21);
    key.u8(EVENT_INDEX);
    key.u64(id.0);
    key.u32(queue.0);
    key.u64(number);
    key.finish()
}

/// Reads the components of a key in the index of events: queue, number.
pub(crate) fn read_event_index(key: &[u8]) -> Result<(QueueId, u64), DecodeError> {
    let mut input = Reader::new(Key::copy_from_slice(key));
    // Skip the kind and the message id.
    input.raw(9)?;
    let components = (QueueId(input.u32()?), input.u64()?);
    input.end()?;
    Ok(components)
}
