//! The paged lists that a phone shows: a user's sent, received and direct (one-to-one) packets, the
//! packets of a chat, and chats with their members. Packets are spread over all packet shards, so a
//! list of packets merges one page from each shard.
//!
//! The lists are read from this node's replicas and may be slightly stale. A cursor consists of a
//! time and a packet, so the next page can come from another node.

use std::collections::BTreeMap;
use std::sync::Arc;

use redpacket_packets::lists::{self, ListCursor, ListPage, PacketItem, ReceivedItem};
use redpacket_packets::read::{self, YearView, membership};
use redpacket_packets::{ChatId, Refusal, UserId, YearTotals};
use tercet_machine::{LoadError, RowSource};

use crate::failure::Failure;
use crate::shard_map::ShardMap;

/// An item with the name of its packet's sender.
pub(crate) type WithSenderName<T> = (T, String);

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) struct PageRequest {
    /// The last item of the previous page, or `None` for the first page.
    pub(crate) after: Option<ListCursor>,
    pub(crate) limit: usize,
}

/// Packets that a user has sent, the newest first.
pub(crate) fn sent(
    shards: &Arc<ShardMap>,
    user: UserId,
    page: PageRequest,
) -> Result<ListPage<WithSenderName<PacketItem>>, Failure> {
    merge_pages(shards, page, |rows| {
        let shard_page = lists::sent(rows, user, page.after, page.limit)?;
        add_names(rows, shard_page, |item| item.packet.terms.sender)
    })
}

/// Shares that a user has opened, the newest first.
pub(crate) fn received(
    shards: &Arc<ShardMap>,
    user: UserId,
    page: PageRequest,
) -> Result<ListPage<WithSenderName<ReceivedItem>>, Failure> {
    merge_pages(shards, page, |rows| {
        let shard_page = lists::received(rows, user, page.after, page.limit)?;
        add_names(rows, shard_page, |item| item.packet.terms.sender)
    })
}

/// Direct packets for a user, the newest first.
pub(crate) fn direct_to(
    shards: &Arc<ShardMap>,
    user: UserId,
    page: PageRequest,
) -> Result<ListPage<WithSenderName<PacketItem>>, Failure> {
    merge_pages(shards, page, |rows| {
        let shard_page = lists::direct_to(rows, user, page.after, page.limit)?;
        add_names(rows, shard_page, |item| item.packet.terms.sender)
    })
}

/// Checks that the user is a member of the chat. Like the lists, a positive answer may be stale.
/// Refuses: `NotMember`.
pub(crate) async fn check_member(
    shards: &ShardMap,
    chat: ChatId,
    user: UserId,
) -> Result<(), Failure> {
    let directory = shards.directory();
    if directory.read_local(|state| membership(state.rows, chat, user))?.is_some()
        || directory.read_linearizable(|state| membership(state.rows, chat, user)).await?.is_some()
    {
        Ok(())
    } else {
        Err(Refusal::NotMember.into())
    }
}

/// Packets that were sent to a chat since `user` joined it, the newest first. A user who is not in
/// the chat gets none.
pub(crate) fn of_chat(
    shards: &Arc<ShardMap>,
    chat: ChatId,
    user: UserId,
    page: PageRequest,
) -> Result<ListPage<WithSenderName<PacketItem>>, Failure> {
    let membership = shards.directory().read_local(|state| membership(state.rows, chat, user))?;
    let mut page = merge_pages(shards, page, |rows| {
        let shard_page = lists::of_chat(rows, chat, page.after, page.limit)?;
        add_names(rows, shard_page, |item| item.packet.terms.sender)
    })?;
    page.items.retain(|(_, (item, _))| item.packet.was_sent_to(membership));
    // The list ends with the first page whose last packet is older than the membership.
    page.next = page.next.filter(|next| page.items.last().is_some_and(|(last, _)| last == next));
    Ok(page)
}

/// A page of a user's chats, ordered by id. It begins after the chat `after`.
pub(crate) fn chats(
    shards: &Arc<ShardMap>,
    user: UserId,
    after: Option<ChatId>,
) -> Result<Vec<(ChatId, redpacket_packets::Chat)>, Failure> {
    let shard = shards.directory();
    shard.read_local(|state| {
        let mut chats = Vec::new();
        for id in
            lists::chats_of(state.rows, user, after, redpacket_packets::limits::MAX_PAGE_ITEMS)?
        {
            chats.extend(read::chat(state.rows, id)?.map(|chat| (id, chat)));
        }
        Ok::<_, LoadError>(chats)
    })
}

/// A page of a chat's members with their names, ordered by id. It begins after the user `after`.
pub(crate) fn members(
    shards: &Arc<ShardMap>,
    chat: ChatId,
    after: Option<UserId>,
) -> Result<Vec<(UserId, String)>, Failure> {
    let shard = shards.directory();
    shard.read_local(|state| {
        let members =
            lists::members(state.rows, chat, after, redpacket_packets::limits::MAX_PAGE_ITEMS)?;
        let users = read::users(state.rows, &members)?;
        let names = users.into_iter().map(|user| user.map(|user| user.name).unwrap_or_default());
        Ok::<_, LoadError>(members.into_iter().zip(names).collect())
    })
}

/// A user's totals by year, the newest first.
pub(crate) fn years(shards: &Arc<ShardMap>, user: UserId) -> Result<Vec<(u16, YearView)>, Failure> {
    let mut years: BTreeMap<u16, YearView> = BTreeMap::new();
    for shard in shards.packet_shards() {
        for (year, view) in shard.read_local(|state| years_of(state.rows, user))? {
            let sum = years.entry(year).or_default();
            sum.totals = sum.totals.plus(view.totals);
            sum.luckiest = sum.luckiest.saturating_add(view.luckiest);
        }
    }
    Ok(years.into_iter().rev().filter(|(_, view)| view.totals != YearTotals::default()).collect())
}

fn years_of(rows: &dyn RowSource, user: UserId) -> Result<Vec<(u16, YearView)>, LoadError> {
    let Some(user_row) = read::user(rows, user)? else { return Ok(Vec::new()) };
    user_row.years.keys().map(|year| Ok((*year, read::year(rows, user, *year)?))).collect()
}

fn merge_pages<T>(
    shards: &Arc<ShardMap>,
    page: PageRequest,
    list: impl Fn(&dyn RowSource) -> Result<ListPage<T>, LoadError>,
) -> Result<ListPage<T>, Failure> {
    let pages = shards.packet_shards().map(|shard| shard.read_local(|state| list(state.rows)));
    Ok(ListPage::merge(pages.collect::<Result<_, Failure>>()?, page.limit))
}

/// Adds the names of the packets' senders.
fn add_names<T>(
    rows: &dyn RowSource,
    page: ListPage<T>,
    sender: impl Fn(&T) -> UserId,
) -> Result<ListPage<WithSenderName<T>>, LoadError> {
    let senders: Vec<UserId> = page.items.iter().map(|(_, item)| sender(item)).collect();
    let names = read::users(rows, &senders)?
        .into_iter()
        .map(|user| user.map(|user| user.name).unwrap_or_default());
    let items =
        page.items.into_iter().zip(names).map(|((cursor, item), name)| (cursor, (item, name)));
    Ok(ListPage { items: items.collect(), next: page.next })
}
