//! The state of a user: everything that a phone shows, read at once from local rows.
//!
//! Phones get the whole state instead of single events, so there is no event to lose, to store or
//! to repeat. The state has only the newest items of each list. A payment for an older item is
//! still noticed, because it changes the balance.

use std::sync::Arc;

use redpacket_packets::lists::{ListCursor, PacketItem};
use redpacket_packets::{Chat, ChatId, UserId};

use crate::failure::Failure;
use crate::limits::STATE_ITEMS;
use crate::packet::lists::{self, PageRequest, ReceivedShare};
use crate::sets::SetShards;
use crate::tenpay::accounts::{Accounts, Balance};

/// An item with its cursor.
pub(crate) type ListedItem<T> = (ListCursor, T);

#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) struct UserState {
    /// `None` if the user has no wallet.
    pub(crate) balance: Option<Balance>,
    /// The newest shares that the user has opened.
    pub(crate) received: Vec<ListedItem<ReceivedShare>>,
    /// The newest packets that the user has sent.
    pub(crate) sent: Vec<ListedItem<PacketItem>>,
    /// The newest direct packets for the user.
    pub(crate) direct: Vec<ListedItem<PacketItem>>,
    /// The first page of the user's chats, each with its newest packet.
    pub(crate) chats: Vec<(ChatId, Chat, Option<ListedItem<PacketItem>>)>,
}

/// Reads the state of a user. Fails only if this node cannot read one of its shards.
pub(crate) fn read_state(
    shards: &Arc<SetShards>,
    accounts: &Accounts,
    user: UserId,
) -> Result<UserState, Failure> {
    let page = PageRequest { after: None, limit: STATE_ITEMS };
    let mut chats = Vec::new();
    for (id, chat) in lists::chats(shards, user, None)? {
        let newest =
            lists::of_chat(shards, id, user, PageRequest { after: None, limit: 1 })?.items.pop();
        chats.push((id, chat, newest));
    }
    Ok(UserState {
        balance: accounts.local_balance(user.account())?,
        received: lists::received(shards, user, page)?.items,
        sent: lists::sent(shards, user, page)?.items,
        direct: lists::direct_to(shards, user, page)?.items,
        chats,
    })
}

impl UserState {
    /// The sorted ids of the user, packets and chats in this state. An event stream watches these
    /// ids for changes.
    pub(crate) fn ids(&self, user: UserId) -> Vec<u128> {
        let packets = self.sent.iter().chain(&self.direct).map(|(cursor, _)| cursor);
        let packets = packets.chain(self.received.iter().map(|(cursor, _)| cursor));
        let newest = self.chats.iter().filter_map(|(.., newest)| newest.as_ref());
        let packets =
            packets.chain(newest.map(|(cursor, _)| cursor)).map(|cursor| cursor.packet.bits());
        let chats = self.chats.iter().map(|(chat, ..)| chat.0);
        let mut ids: Vec<u128> = packets.chain(chats).chain([user.0]).collect();
        ids.sort_unstable();
        ids.dedup();
        ids
    }
}
