//! The paged lists that a phone shows: a user's sent, received and direct (one-to-one) packets, the
//! packets of a chat, and the user's chats.
//!
//! The user's home has all of them. They are read from this node's replicas and may be slightly
//! stale. A cursor consists of a time and a packet, so the next page can come from another node.

use redpacket_packets::limits::MAX_PAGE_ITEMS;
use redpacket_packets::lists::{self, ListCursor, ListPage, PacketItem, ReceivedItem};
use redpacket_packets::read::{self, YearView, membership};
use redpacket_packets::{Chat, ChatId, Refusal, UserId};
use tercet_machine::{LoadError, RowSource};

use crate::failure::Failure;
use crate::sets::SetShards;
use crate::tenpay::ledger_writer::status_in_wallet;
use crate::tenpay::settlement::CreditStatus;

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) struct PageRequest {
    /// The last item of the previous page, or `None` for the first page.
    pub(crate) after: Option<ListCursor>,
    pub(crate) limit: usize,
}

/// A share that a user has opened.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) struct ReceivedShare {
    pub(crate) item: ReceivedItem,
    pub(crate) status: CreditStatus,
}

/// Packets that a user has sent, the newest first.
pub(crate) fn sent(
    shards: &SetShards,
    user: UserId,
    page: PageRequest,
) -> Result<ListPage<PacketItem>, Failure> {
    shards.packets.read_local(|state| lists::sent(state.rows, user, page.after, page.limit))
}

/// Shares that a user has opened, the newest first.
pub(crate) fn received(
    shards: &SetShards,
    user: UserId,
    page: PageRequest,
) -> Result<ListPage<ReceivedShare>, Failure> {
    let ListPage { items, next } = shards
        .packets
        .read_local(|state| lists::received(state.rows, user, page.after, page.limit))?;

    let shares = items.into_iter().map(|(cursor, item)| {
        let status = status_in_wallet(shards, cursor.packet, item.claim.share)?;
        Ok((cursor, ReceivedShare { item, status }))
    });
    Ok(ListPage { items: shares.collect::<Result<_, Failure>>()?, next })
}

/// Direct packets for a user, the newest first.
pub(crate) fn direct_to(
    shards: &SetShards,
    user: UserId,
    page: PageRequest,
) -> Result<ListPage<PacketItem>, Failure> {
    shards.packets.read_local(|state| lists::direct_to(state.rows, user, page.after, page.limit))
}

/// Checks that the user is a member of the chat. Like the lists, a positive answer may be stale.
/// Refuses: `NotMember`.
pub(crate) async fn check_member(
    shards: &SetShards,
    chat: ChatId,
    user: UserId,
) -> Result<(), Failure> {
    let shard = &shards.packets;
    if shard.read_local(|state| membership(state.rows, chat, user))?.is_some() {
        return Ok(());
    }

    // The user may have joined on a node that is ahead of this one.
    match shard.read_linearizable(|state| membership(state.rows, chat, user)).await? {
        Some(_) => Ok(()),
        None => Err(Refusal::NotMember.into()),
    }
}

/// Packets that were sent to a chat since `user` joined it, the newest first. A user who is not in
/// the chat gets none.
pub(crate) fn of_chat(
    shards: &SetShards,
    chat: ChatId,
    user: UserId,
    page: PageRequest,
) -> Result<ListPage<PacketItem>, Failure> {
    let (membership, mut page) = shards.packets.read_local(|state| {
        let page = lists::of_chat(state.rows, shards.id, chat, page.after, page.limit)?;
        Ok::<_, LoadError>((membership(state.rows, chat, user)?, page))
    })?;

    page.items.retain(|(_, item)| item.packet.was_sent_to(membership));

    // The list ends with the first page whose last packet is older than the membership.
    if page.next != page.items.last().map(|(cursor, _)| *cursor) {
        page.next = None;
    }
    Ok(page)
}

/// A page of a user's chats, ordered by id. It begins after the chat `after`.
pub(crate) fn chats(
    shards: &SetShards,
    user: UserId,
    after: Option<ChatId>,
) -> Result<Vec<(ChatId, Chat)>, Failure> {
    shards.packets.read_local(|state| {
        let mut chats = Vec::new();
        for (id, _) in lists::chats_of(state.rows, user, after, MAX_PAGE_ITEMS)? {
            if let Some(chat) = read::chat_in(state.rows, shards.id, id)? {
                chats.push((id, chat));
            }
        }
        Ok::<_, LoadError>(chats)
    })
}

/// A user's totals by year, the newest first.
pub(crate) fn years(shards: &SetShards, user: UserId) -> Result<Vec<(u16, YearView)>, Failure> {
    shards.packets.read_local(|state| years_of(state.rows, user))
}

fn years_of(rows: &dyn RowSource, user: UserId) -> Result<Vec<(u16, YearView)>, LoadError> {
    let Some(user_row) = read::user(rows, user)? else { return Ok(Vec::new()) };
    user_row.years.keys().rev().map(|year| Ok((*year, read::year(rows, user, *year)?))).collect()
}
