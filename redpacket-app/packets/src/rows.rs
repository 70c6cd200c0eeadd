//! The keys of all rows in a shard's key-value store, and functions that read rows.
//!
//! Each item of the table has the tag (the first byte of the key, in hexadecimal), the other parts
//! of the key, and the type of the value. For an index row, it has the purpose of the index
//! instead.
//!
//! ```text
//!  10 user          User             30 expiry packet             live packets
//!  11 chat          Chat             31 since packet share        uncredited shares
//!  12 chat user     ChatMember       32 ended packet              pending refunds
//!  13 user chat     u64: membership  33 number packet             settled packets
//!  14 order         OrderPacket      40 sender created packet     packets sent by a user
//!  15 user          Login            41 user claimed packet       shares received by a user
//!  16 chat          copy of a Chat   42 recipient created packet  direct packets for a user
//!  17 user          LatestChanges    43 chat created packet       packets in a chat
//!  20 packet        Packet           44 user year packet          luckiest user of a packet
//!  21 packet        PacketProgress   44 user year                 u64: packets without such a row
//!  22 packet user   Claim            50                           PacketCounts
//!  23 packet share  Share            51                           DroppedPackets
//!  24 packet        copy of a Packet 52                           u64: the counter of chats
//!  25 packet user   Receipt          53 set                       time of its newest dropped copy
//!                                    54                           notices may have been lost
//! ```
//!
//! Keys are big-endian, so the rows of a list are in the order in which they are shown. Index rows
//! have no value.

use bytes::Bytes;
use redpacket_types::{ChatId, OrderId, PacketId, SetId, UserId};
use tercet_machine::{
    DecodeError, Key, Layout, LoadError, Reader, RowSource, Rows, TimestampMs, Writer,
};

use crate::packet::{Packet, PacketType};

pub(crate) const USER: u8 = 0x10;
pub(crate) const CHAT: u8 = 0x11;
pub(crate) const MEMBER: u8 = 0x12;
pub(crate) const CHAT_OF: u8 = 0x13;
pub(crate) const ORDER: u8 = 0x14;
pub(crate) const LOGIN: u8 = 0x15;
pub(crate) const CHAT_COPY: u8 = 0x16;
const CHAT_CHANGES: u8 = 0x17;
pub(crate) const PACKET: u8 = 0x20;
pub(crate) const PROGRESS: u8 = 0x21;
pub(crate) const CLAIM: u8 = 0x22;
pub(crate) const SHARE: u8 = 0x23;
pub(crate) const COPY: u8 = 0x24;
pub(crate) const RECEIPT: u8 = 0x25;
pub(crate) const EXPIRY: u8 = 0x30;
pub(crate) const UNCREDITED: u8 = 0x31;
pub(crate) const REFUND: u8 = 0x32;
pub(crate) const SETTLED: u8 = 0x33;
pub(crate) const SENT: u8 = 0x40;
pub(crate) const RECEIVED: u8 = 0x41;
pub(crate) const DIRECT_TO: u8 = 0x42;
pub(crate) const OF_CHAT: u8 = 0x43;
pub(crate) const LUCKIEST: u8 = 0x44;
pub(crate) const COUNTS: u8 = 0x50;
const DROPPED: u8 = 0x51;
const CHAT_COUNTER: u8 = 0x52;
const DROPPED_COPIES: u8 = 0x53;
const LOST_NOTICES: u8 = 0x54;

/// Writes a key: its tag, then the layout of each part.
macro_rules! key {
    ($tag:expr $(, $part:expr)+) => {{
        let mut key = Writer::with_capacity(1_usize$(.saturating_add(size_of_val(&$part)))+);
        key.u8($tag);
        $($part.encode(&mut key);)+
        key.finish()
    }};
}

pub(crate) fn user(user: UserId) -> Key {
    key!(USER, user)
}

pub(crate) fn chat(chat: ChatId) -> Key {
    key!(CHAT, chat)
}

pub(crate) fn member(chat: ChatId, user: UserId) -> Key {
    key!(MEMBER, chat, user)
}

pub(crate) fn chat_of(user: UserId, chat: ChatId) -> Key {
    key!(CHAT_OF, user, chat)
}

pub(crate) fn order(order: OrderId) -> Key {
    key!(ORDER, order)
}

pub(crate) fn login(user: UserId) -> Key {
    key!(LOGIN, user)
}

pub(crate) fn chat_copy(chat: ChatId) -> Key {
    key!(CHAT_COPY, chat)
}

pub(crate) fn chat_changes(user: UserId) -> Key {
    key!(CHAT_CHANGES, user)
}

pub(crate) fn copy(packet: PacketId) -> Key {
    key!(COPY, packet)
}

/// The key of a packet in the set `home`: of the packet itself, or of its copy.
pub(crate) fn packet_in(home: SetId, id: PacketId) -> Key {
    if id.set() == home { packet(id) } else { copy(id) }
}

pub(crate) fn receipt(packet: PacketId, user: UserId) -> Key {
    key!(RECEIPT, packet, user)
}

pub(crate) fn packet(packet: PacketId) -> Key {
    key!(PACKET, packet)
}

pub(crate) fn progress(packet: PacketId) -> Key {
    key!(PROGRESS, packet)
}

pub(crate) fn claim(packet: PacketId, user: UserId) -> Key {
    key!(CLAIM, packet, user)
}

pub(crate) fn share(packet: PacketId, share: u16) -> Key {
    key!(SHARE, packet, share)
}

/// The prefix of all rows with `tag` and `id`.
pub(crate) fn prefix(tag: u8, id: u128) -> Key {
    key!(tag, id)
}

/// The key of a row in an index by time: [`EXPIRY`] or [`REFUND`].
pub(crate) fn timed(tag: u8, at: TimestampMs, packet: PacketId) -> Key {
    key!(tag, at, packet)
}

/// The prefix of the rows at `at` in an index by time.
pub(crate) fn from_time(tag: u8, at: TimestampMs) -> Key {
    key!(tag, at)
}

pub(crate) fn settled(number: u64, packet: PacketId) -> Key {
    key!(SETTLED, number, packet)
}

/// The first possible key of a packet that was settled after the one with `number`.
pub(crate) fn settled_after(number: u64) -> Key {
    let next = number.saturating_add(1);
    key!(SETTLED, next)
}

pub(crate) fn uncredited(since: TimestampMs, packet: PacketId, share: u16) -> Key {
    key!(UNCREDITED, since, packet, share)
}

/// The key of a row in a list: [`SENT`], [`RECEIVED`], [`DIRECT_TO`] or [`OF_CHAT`]. `owner` is the
/// id of the user or chat that the list belongs to.
pub(crate) fn listed(tag: u8, owner: u128, at: TimestampMs, packet: PacketId) -> Key {
    key!(tag, owner, at, packet)
}

/// The key of the packet's row in the list of its recipient or chat.
pub(crate) fn recipient_list_entry(packet: &Packet, id: PacketId) -> Key {
    let (tag, owner) = match &packet.terms.kind {
        PacketType::Direct { recipient } => (DIRECT_TO, recipient.0),
        PacketType::GroupEqual { chat }
        | PacketType::GroupLucky { chat }
        | PacketType::Exclusive { chat, .. } => (OF_CHAT, chat.0),
    };
    listed(tag, owner, packet.created, id)
}

/// The key prefix for the packets of `year` in which `user` had the largest share. It is also the
/// key of the number of those that were dropped or belong to other sets.
pub(crate) fn luckiest_in(user: UserId, year: u16) -> Key {
    key!(LUCKIEST, user, year)
}

pub(crate) fn luckiest(user: UserId, year: u16, packet: PacketId) -> Key {
    key!(LUCKIEST, user, year, packet)
}

pub(crate) const fn counts() -> Key {
    Bytes::from_static(&[COUNTS])
}

pub(crate) const fn dropped() -> Key {
    Bytes::from_static(&[DROPPED])
}

/// The last number that a membership or an invitation got.
pub(crate) const fn chat_counter() -> Key {
    Bytes::from_static(&[CHAT_COUNTER])
}

/// Exists if notices may have been lost in a recovery.
pub(crate) const fn lost_notices() -> Key {
    Bytes::from_static(&[LOST_NOTICES])
}

/// The creation time of the newest packet of `source` whose copy was dropped.
pub(crate) fn dropped_copies(source: SetId) -> Key {
    key!(DROPPED_COPIES, source.0)
}

/// The first possible key after `key`.
pub(crate) fn after(key: &[u8]) -> Vec<u8> {
    [key, &[0]].concat()
}

/// Reads a row while a command is applied. The command must have declared the key in
/// `Command::keys`. Panics if the row does not decode.
pub(crate) fn get<T: Layout>(rows: &Rows, key: &[u8]) -> Option<T> {
    let decoded = T::from_bytes(rows.get(key)?);
    assert!(decoded.is_ok(), "a row of a packet shard does not decode");
    decoded.ok()
}

/// Reads a row from the store.
pub(crate) fn read<T: Layout>(source: &dyn RowSource, key: &[u8]) -> Result<Option<T>, LoadError> {
    source.get(key)?.map(|value| decode(key, &value)).transpose()
}

/// Reads rows with one call to the store. Fails if a row is missing.
pub(crate) fn read_all<T: Layout>(
    source: &dyn RowSource,
    keys: &[Key],
) -> Result<Vec<T>, LoadError> {
    let values = source.get_many(keys)?;
    keys.iter().zip(values).map(|(key, value)| decode_existing(key, value)).collect()
}

/// Reads a row that an index refers to. Fails if it is missing.
pub(crate) fn read_existing<T: Layout>(source: &dyn RowSource, key: &[u8]) -> Result<T, LoadError> {
    decode_existing(key, source.get(key)?)
}

fn decode_existing<T: Layout>(key: &[u8], value: Option<Bytes>) -> Result<T, LoadError> {
    decode(key, &value.ok_or_else(|| missing(key))?)
}

/// The error for a row that has to exist.
pub(crate) fn missing(key: &[u8]) -> LoadError {
    LoadError::row(key, DecodeError::Invalid("row: an index refers to it, but it is missing"))
}

/// Decodes the value of a row.
pub(crate) fn decode<T: Layout>(key: &[u8], value: &Bytes) -> Result<T, LoadError> {
    T::from_bytes(value).map_err(|error| LoadError::row(key, error))
}

/// The order of a [`scan`].
#[derive(Clone, Copy)]
pub(crate) enum ScanDirection {
    /// Ascending keys.
    Forward,
    /// Descending keys.
    Backward,
}

/// Parses at most `limit` rows with keys in `from..to`. `parse` gets the key without its tag, and
/// the value.
pub(crate) fn scan<T>(
    source: &dyn RowSource,
    from: &[u8],
    to: &[u8],
    direction: ScanDirection,
    limit: usize,
    parse: impl Fn(&mut Reader, &[u8]) -> Result<T, DecodeError>,
) -> Result<Vec<T>, LoadError> {
    let mut items = Vec::new();
    let mut failure = None;
    let mut visit = |key: &[u8], value: &[u8]| {
        if items.len() >= limit {
            return false;
        }
        let mut input = Reader::new(Bytes::copy_from_slice(key.get(1..).unwrap_or_default()));
        match parse(&mut input, value) {
            Ok(item) => items.push(item),
            Err(error) => failure = Some(LoadError::row(key, error)),
        }
        failure.is_none()
    };

    match direction {
        ScanDirection::Forward => source.scan(from, to, &mut visit)?,
        ScanDirection::Backward => source.scan_back(from, to, &mut visit)?,
    }

    match failure {
        Some(error) => Err(error),
        None => Ok(items),
    }
}
