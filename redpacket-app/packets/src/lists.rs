//! Lists of packets and shares, newest first, in pages.
//!
//! The packets of a list are spread over several shards. A cursor consists of a time and a
//! packet, so it is valid in every shard. Servers read a page from each shard with the same cursor
//! and merge the pages.

use tercet_machine::{Key, Layout, LoadError, RowSource, TimestampMs, prefix_end};

use crate::claim::{Claim, Share};
use crate::ids::{ChatId, PacketId, UserId};
use crate::limits::MAX_PAGE_ITEMS;
use crate::packet::{Packet, PacketProgress};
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

impl<T> ListPage<T> {
    /// Merges the pages of several shards into one page with at most `limit` items. The pages must
    /// have been read with the same `limit`, between 1 and [`MAX_PAGE_ITEMS`]. Otherwise items are
    /// skipped.
    #[must_use]
    pub fn merge(pages: Vec<Self>, limit: usize) -> Self {
        let has_more = pages.iter().any(|page| page.next.is_some());
        let mut items: Vec<(ListCursor, T)> =
            pages.into_iter().flat_map(|page| page.items).collect();
        items.sort_by_key(|(cursor, _)| core::cmp::Reverse(*cursor));
        let has_more = has_more || items.len() > limit;
        items.truncate(limit);
        let next = items.last().map(|(cursor, _)| *cursor).filter(|_| has_more);
        Self { items, next }
    }
}

/// A packet in a list.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct PacketItem {
    /// The packet.
    pub packet: Packet,
    /// Its progress.
    pub progress: PacketProgress,
}

/// A share in the list of a user's received shares.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct ReceivedItem {
    /// The packet.
    pub packet: Packet,
    /// The number of the share.
    pub number: u16,
    /// The share.
    pub share: Share,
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
    read_packet_page(source, &rows::prefix(rows::SENT, user.0), after, limit)
}

/// Direct packets for `user`, opened or not, by time of creation.
pub fn direct_to(
    source: &dyn RowSource,
    user: UserId,
    after: Option<ListCursor>,
    limit: usize,
) -> Result<ListPage<PacketItem>, LoadError> {
    read_packet_page(source, &rows::prefix(rows::DIRECT_TO, user.0), after, limit)
}

/// Packets in `chat`, by time of creation.
pub fn of_chat(
    source: &dyn RowSource,
    chat: ChatId,
    after: Option<ListCursor>,
    limit: usize,
) -> Result<ListPage<PacketItem>, LoadError> {
    read_packet_page(source, &rows::prefix(rows::OF_CHAT, chat.0), after, limit)
}

/// Shares claimed by `user`, by time of the claim.
pub fn received(
    source: &dyn RowSource,
    user: UserId,
    after: Option<ListCursor>,
    limit: usize,
) -> Result<ListPage<ReceivedItem>, LoadError> {
    let (cursors, next) =
        read_cursors(source, &rows::prefix(rows::RECEIVED, user.0), after, limit)?;
    let items = packet_items(source, &cursors)?;
    let keys: Vec<Key> = cursors.iter().map(|cursor| rows::claim(cursor.packet, user)).collect();
    let claims = rows::read_all::<Claim>(source, &keys)?;
    let keys = cursors.iter().zip(&claims);
    let keys: Vec<Key> =
        keys.map(|(cursor, claim)| rows::share(cursor.packet, claim.share)).collect();
    let shares = rows::read_all::<Share>(source, &keys)?;

    let items = items.into_iter().zip(claims.into_iter().zip(shares));
    let items = items.map(|(PacketItem { packet, progress }, (claim, share))| {
        let is_luckiest = progress.luckiest(&packet) == Some(user);
        ReceivedItem { packet, number: claim.share, share, is_luckiest }
    });
    Ok(ListPage { items: cursors.into_iter().zip(items).collect(), next })
}

/// Members of `chat` in the order of their ids, starting after the user `after`.
pub fn members(
    source: &dyn RowSource,
    chat: ChatId,
    after: Option<UserId>,
    limit: usize,
) -> Result<Vec<UserId>, LoadError> {
    let after = after.map(|user| rows::member(chat, user));
    read_ids(source, &rows::prefix(rows::MEMBER, chat.0), after, limit)
}

/// Chats of `user` in the order of their ids, starting after the chat `after`.
pub fn chats_of(
    source: &dyn RowSource,
    user: UserId,
    after: Option<ChatId>,
    limit: usize,
) -> Result<Vec<ChatId>, LoadError> {
    let after = after.map(|chat| rows::chat_of(user, chat));
    read_ids(source, &rows::prefix(rows::CHAT_OF, user.0), after, limit)
}

fn read_packet_page(
    source: &dyn RowSource,
    prefix: &Key,
    after: Option<ListCursor>,
    limit: usize,
) -> Result<ListPage<PacketItem>, LoadError> {
    let (cursors, next) = read_cursors(source, prefix, after, limit)?;
    let items = packet_items(source, &cursors)?;
    Ok(ListPage { items: cursors.into_iter().zip(items).collect(), next })
}

fn packet_items(
    source: &dyn RowSource,
    cursors: &[ListCursor],
) -> Result<Vec<PacketItem>, LoadError> {
    let keys = |key: fn(PacketId) -> Key| {
        cursors.iter().map(|cursor| key(cursor.packet)).collect::<Vec<_>>()
    };
    let packets = rows::read_all::<Packet>(source, &keys(rows::packet))?;
    let progress = rows::read_all::<PacketProgress>(source, &keys(rows::progress))?;
    let items = packets.into_iter().zip(progress);
    Ok(items.map(|(packet, progress)| PacketItem { packet, progress }).collect())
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
    let scan_limit = limit.saturating_add(1);
    let mut cursors =
        rows::scan(source, (prefix, &end), ScanDirection::Backward, scan_limit, |key, _| {
            // Skip the id of the user or chat that owns the list.
            key.u128()?;
            ListCursor::decode(key)
        })?;
    let has_more = cursors.len() > limit;
    cursors.truncate(limit);
    let next = cursors.last().copied().filter(|_| has_more);
    Ok((cursors, next))
}

/// The id that follows `prefix` in each key, starting after the key `after`.
fn read_ids<T: Layout>(
    source: &dyn RowSource,
    prefix: &Key,
    after: Option<Key>,
    limit: usize,
) -> Result<Vec<T>, LoadError> {
    let from = after.map_or_else(|| prefix.to_vec(), |key| rows::after(&key));
    let limit = limit.clamp(1, MAX_PAGE_ITEMS);
    rows::scan(source, (&from, &prefix_end(prefix)), ScanDirection::Forward, limit, |key, _| {
        // Skip the id of the user or chat that owns the list.
        key.u128()?;
        T::decode(key)
    })
}
