//! The state of a user: everything that a phone shows, read at once from local rows.
//!
//! It has only the newest items of each list. A payment for an older item is still noticed, because
//! it changes the balance.

use std::sync::Arc;

use redpacket_packets::lists::{ListCursor, ListPage, PacketItem};
use redpacket_packets::{Chat, ChatId, UserId};

use crate::failure::Failure;
use crate::limits::STATE_ITEMS;
use crate::packet::lists::{self, PageRequest, ReceivedShare};
use crate::packet::timeline::{TimelineItem, read_timeline};
use crate::sets::SetShards;
use crate::tenpay::accounts::{Accounts, Balance};

/// An item with its cursor.
pub(crate) type ListedItem<T> = (ListCursor, T);

/// The timeline that a phone shows.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum ShownTimeline {
    None,
    /// That of the user's direct (one-to-one) packets.
    Direct,
    Chat(ChatId),
}

/// A chat in the user's list of chats.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) struct ListedChat {
    pub(crate) id: ChatId,
    pub(crate) chat: Chat,
    /// The newest packet that the user may see.
    pub(crate) newest: Option<ListedItem<PacketItem>>,
}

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
    /// The first page of the user's chats.
    pub(crate) chats: Vec<ListedChat>,
    /// The newest page of the timeline that the phone shows.
    pub(crate) timeline: Option<ListPage<TimelineItem>>,
}

/// Reads the state of a user. Fails only if this node cannot read one of its shards.
pub(crate) fn read_state(
    shards: &Arc<SetShards>,
    accounts: &Accounts,
    user: UserId,
    shown: ShownTimeline,
) -> Result<UserState, Failure> {
    let page = PageRequest { after: None, limit: STATE_ITEMS };

    let mut chats = Vec::new();
    for (id, chat) in lists::chats(shards, user, None)? {
        let newest =
            lists::of_chat(shards, id, user, PageRequest { after: None, limit: 1 })?.items.pop();
        chats.push(ListedChat { id, chat, newest });
    }

    let timeline = match shown {
        ShownTimeline::None => None,
        ShownTimeline::Direct => Some(read_timeline(shards, user, None, page)?),
        ShownTimeline::Chat(chat) => Some(read_timeline(shards, user, Some(chat), page)?),
    };

    Ok(UserState {
        balance: accounts.local_balance(user.account())?,
        received: lists::received(shards, user, page)?.items,
        sent: lists::sent(shards, user, page)?.items,
        direct: lists::direct_to(shards, user, page)?.items,
        chats,
        timeline,
    })
}
