//! Lists of packets and shares, newest first, in pages.
//!
//! A user's home has all of the user's lists. A packet of another set is listed from its copy.
//!
//! A page has at most `limit` items, which is clamped to between 1 and [`MAX_PAGE_ITEMS`]. Every
//! function fails with a [`LoadError`] if the store fails, or if a row is damaged or missing.

use redpacket_types::{ChatId, PacketId, SetId, UserId};
use tercet_machine::{Count as _, Key, Layout, LoadError, RowSource, TimestampMs, prefix_end};

use crate::chat::ChatMember;
use crate::claim::Claim;
use crate::limits::MAX_PAGE_ITEMS;
use crate::notice::Receipt;
use crate::packet::{Packet, PacketProgress};
use crate::read::from_slice;
use crate::recovery::has_all_notices;
use crate::rows::{self, ScanDirection};

/// The position of an item in a list. The next page begins after this item.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub struct ListCursor {
    /// The time of the item.
    pub at: TimestampMs,
    /// The packet of the item.
    pub packet: PacketId,
}

tercet_machine::layout!(struct ListCursor { at, packet });

/// A page of a list.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct ListPage<T> {
    /// The items with their positions, newest first.
    pub items: Vec<(ListCursor, T)>,
    /// The cursor for the next page, or `None` if this is the last page.
    pub next: Option<ListCursor>,
}

/// A packet in a list.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct PacketItem {
    /// The packet.
    pub packet: Packet,
    /// Its progress. It is `None` for a packet of another set.
    pub progress: Option<PacketProgress>,
}

/// A share in the list of a user's received shares.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct ReceivedItem {
    /// The packet.
    pub packet: Packet,
    /// The share.
    pub claim: Claim,
    /// Whether it is the largest share of the packet.
    pub is_luckiest: bool,
}

/// Packets sent by `user`, by time of creation.
pub fn sent(
    source: &dyn RowSource,
    user: UserId,
    after: Option<ListCursor>,
    limit: usize,
) -> Result<ListPage<PacketItem>, LoadError> {
    read_packet_page(source, user.set(), &rows::prefix(rows::SENT, user.0), after, limit)
}

/// Direct packets for `user`, opened or not, by time of creation.
pub fn direct_to(
    source: &dyn RowSource,
    user: UserId,
    after: Option<ListCursor>,
    limit: usize,
) -> Result<ListPage<PacketItem>, LoadError> {
    read_packet_page(source, user.set(), &rows::prefix(rows::DIRECT_TO, user.0), after, limit)
}

/// Packets in `chat`, by time of creation. `source` has the rows of the set `home`.
pub fn of_chat(
    source: &dyn RowSource,
    home: SetId,
    chat: ChatId,
    after: Option<ListCursor>,
    limit: usize,
) -> Result<ListPage<PacketItem>, LoadError> {
    read_packet_page(source, home, &rows::prefix(rows::OF_CHAT, chat.0), after, limit)
}

/// Shares claimed by `user`, by time of the claim.
pub fn received(
    source: &dyn RowSource,
    user: UserId,
    after: Option<ListCursor>,
    limit: usize,
) -> Result<ListPage<ReceivedItem>, LoadError> {
    let (mut cursors, next) =
        read_cursors(source, &rows::prefix(rows::RECEIVED, user.0), after, limit)?;

    if !has_all_notices(source)? {
        // If the packet's set has forgotten a claim, the receipt outlives the copy of the packet.
        let keys: Vec<Key> =
            cursors.iter().map(|cursor| rows::packet_in(user.set(), cursor.packet)).collect();
        let mut packets = source.get_many(&keys)?.into_iter();
        cursors.retain(|_| packets.next().flatten().is_some());
    }

    let mut items = Vec::with_capacity(cursors.len());
    for (cursor, item) in cursors.iter().zip(packet_items(source, user.set(), &cursors)?) {
        let received = received_item(source, user, cursor.packet, item)?;
        let received = received.ok_or_else(|| rows::missing(&rows::claim(cursor.packet, user)))?;
        items.push((*cursor, received));
    }
    Ok(ListPage { items, next })
}

/// A packet as it appears in the lists of the set `home`, or `None` if it is unknown or was
/// dropped.
pub fn packet_item(
    source: &dyn RowSource,
    home: SetId,
    id: PacketId,
) -> Result<Option<PacketItem>, LoadError> {
    let Some(packet) = rows::read(source, &rows::packet_in(home, id))? else { return Ok(None) };
    let progress = if id.set() == home { rows::read(source, &rows::progress(id))? } else { None };
    Ok(Some(PacketItem { packet, progress }))
}

/// The share that `user` has of the packet `id`, as in [`received`].
pub fn received_item(
    source: &dyn RowSource,
    user: UserId,
    id: PacketId,
    PacketItem { packet, progress }: PacketItem,
) -> Result<Option<ReceivedItem>, LoadError> {
    let receipt = match progress {
        Some(progress) => {
            let is_luckiest = progress.luckiest(&packet) == Some(user);
            rows::read(source, &rows::claim(id, user))?.map(|claim| Receipt { claim, is_luckiest })
        }
        None => rows::read(source, &rows::receipt(id, user))?,
    };
    Ok(receipt.map(|Receipt { claim, is_luckiest }| ReceivedItem { packet, claim, is_luckiest }))
}

/// Members of a chat of this set in the order of their ids, starting after the user `after`.
pub fn members(
    source: &dyn RowSource,
    chat: ChatId,
    after: Option<UserId>,
    limit: usize,
) -> Result<Vec<(UserId, ChatMember)>, LoadError> {
    scan_members(source, chat, after, limit.clamp(1, MAX_PAGE_ITEMS))
}

pub(crate) fn scan_members(
    source: &dyn RowSource,
    chat: ChatId,
    after: Option<UserId>,
    limit: usize,
) -> Result<Vec<(UserId, ChatMember)>, LoadError> {
    let after = after.map(|user| rows::member(chat, user));
    read_by_id(source, &rows::prefix(rows::MEMBER, chat.0), after, limit)
}

/// Chats of `user` with the membership in each, in the order of their ids, starting after the chat
/// `after`.
pub fn chats_of(
    source: &dyn RowSource,
    user: UserId,
    after: Option<ChatId>,
    limit: usize,
) -> Result<Vec<(ChatId, u64)>, LoadError> {
    let after = after.map(|chat| rows::chat_of(user, chat));
    read_by_id(source, &rows::prefix(rows::CHAT_OF, user.0), after, limit.clamp(1, MAX_PAGE_ITEMS))
}

fn read_packet_page(
    source: &dyn RowSource,
    home: SetId,
    prefix: &Key,
    after: Option<ListCursor>,
    limit: usize,
) -> Result<ListPage<PacketItem>, LoadError> {
    let (cursors, next) = read_cursors(source, prefix, after, limit)?;
    let items = packet_items(source, home, &cursors)?;
    Ok(ListPage { items: cursors.into_iter().zip(items).collect(), next })
}

fn packet_items(
    source: &dyn RowSource,
    home: SetId,
    cursors: &[ListCursor],
) -> Result<Vec<PacketItem>, LoadError> {
    cursors.iter().map(|cursor| read_listed_packet(source, home, cursor.packet)).collect()
}

/// Reads a packet that a list refers to, so its rows must exist.
fn read_listed_packet(
    source: &dyn RowSource,
    home: SetId,
    id: PacketId,
) -> Result<PacketItem, LoadError> {
    let packet = rows::read_existing(source, &rows::packet_in(home, id))?;
    let progress = if id.set() == home {
        Some(rows::read_existing(source, &rows::progress(id))?)
    } else {
        None
    };
    Ok(PacketItem { packet, progress })
}

/// The cursors of the items on one page, and the cursor for the next page, if there is one.
fn read_cursors(
    source: &dyn RowSource,
    prefix: &Key,
    after: Option<ListCursor>,
    limit: usize,
) -> Result<(Vec<ListCursor>, Option<ListCursor>), LoadError> {
    let limit = limit.clamp(1, MAX_PAGE_ITEMS);
    let end = match after {
        Some(cursor) => [prefix.as_ref(), &cursor.to_bytes()].concat(),
        None => prefix_end(prefix),
    };

    // Read one item more than the limit, to find out whether there is a next page.
    let scan_limit = limit.plus(1);
    let mut cursors =
        rows::scan(source, prefix, &end, ScanDirection::Backward, scan_limit, |key, _| {
            // Skip the id of the user or chat that owns the list.
            key.u128()?;
            ListCursor::decode(key)
        })?;

    let has_more = cursors.len() > limit;
    cursors.truncate(limit);
    let next = if has_more { cursors.last().copied() } else { None };
    Ok((cursors, next))
}

/// The id that follows `prefix` in each key, with the value, starting after the key `after`.
fn read_by_id<K: Layout, V: Layout>(
    source: &dyn RowSource,
    prefix: &Key,
    after: Option<Key>,
    limit: usize,
) -> Result<Vec<(K, V)>, LoadError> {
    let from = match after {
        Some(key) => rows::after(&key),
        None => prefix.to_vec(),
    };

    rows::scan(source, &from, &prefix_end(prefix), ScanDirection::Forward, limit, |key, value| {
        // Skip the id of the user or chat that owns the list.
        key.u128()?;
        Ok((K::decode(key)?, from_slice(value)?))
    })
}
