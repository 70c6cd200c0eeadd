//! The timeline of a chat, or of a user's direct packets: the packets as a conversation shows them,
//! each with the claims that the user may see.

use std::sync::Arc;

use redpacket_packets::lists::{ListPage, PacketItem};
use redpacket_packets::{ChatId, PacketId, Share, UserId, read};
use tercet_machine::{LoadError, RowSource, TimestampMs};

use crate::failure::Failure;
use crate::packet::lists::{self, PageRequest};
use crate::sets::SetShards;

#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) struct TimelineItem {
    pub(crate) item: PacketItem,
    /// The sender sees all claims; other users see only their own.
    pub(crate) claims: Vec<TimelineClaim>,
    /// The claim with the largest share, once all shares are taken. Of a packet of another set,
    /// only the luckiest user sees it here.
    pub(crate) luckiest: Option<TimelineClaim>,
}

#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) struct TimelineClaim {
    pub(crate) user: UserId,
    pub(crate) name: String,
    pub(crate) at: TimestampMs,
}

impl TimelineClaim {
    fn new(share: &Share, at: TimestampMs) -> Self {
        Self { user: share.user, name: share.name.clone(), at }
    }
}

/// Reads a page of the timeline from this node's replicas, newest first. Without a chat, the page
/// has the direct packets for the user.
pub(crate) fn read_timeline(
    shards: &Arc<SetShards>,
    user: UserId,
    chat: Option<ChatId>,
    page: PageRequest,
) -> Result<ListPage<TimelineItem>, Failure> {
    let page = match chat {
        Some(chat) => lists::of_chat(shards, chat, user, page)?,
        None => lists::direct_to(shards, user, page)?,
    };

    shards.packets.read_local(|state| {
        let mut items = Vec::with_capacity(page.items.len());
        for (cursor, item) in &page.items {
            let item = with_claims(state.rows, Some(user), cursor.packet, item.clone())?;
            items.push((*cursor, item));
        }
        Ok::<_, LoadError>(ListPage { items, next: page.next })
    })
}

/// Adds the claims that `viewer` may see. Without one, the item is as all members of its chat see
/// it.
pub(super) fn with_claims(
    rows: &dyn RowSource,
    viewer: Option<UserId>,
    packet: PacketId,
    item: PacketItem,
) -> Result<TimelineItem, LoadError> {
    let Some(progress) = item.progress else {
        return with_own_claim(rows, viewer, packet, item);
    };
    let shares = if progress.taken == 0 { Vec::new() } else { read::shares(rows, packet)? };

    let luckiest_user = progress.luckiest(&item.packet);
    let luckiest = shares
        .iter()
        .find(|share| Some(share.user) == luckiest_user)
        .map(|share| TimelineClaim::new(share, progress.ended));

    let is_sender = viewer == Some(item.packet.terms.sender);
    let claims = shares
        .iter()
        .filter(|share| is_sender || viewer == Some(share.user))
        .map(|share| TimelineClaim::new(share, share.claimed))
        .collect();

    Ok(TimelineItem { item, claims, luckiest })
}

/// As [`with_claims`], for the copy of a packet of another set. This set knows only the claims of
/// its own users.
fn with_own_claim(
    rows: &dyn RowSource,
    viewer: Option<UserId>,
    packet: PacketId,
    item: PacketItem,
) -> Result<TimelineItem, LoadError> {
    let mut timeline_item = TimelineItem { item, claims: Vec::new(), luckiest: None };
    let Some(user) = viewer else { return Ok(timeline_item) };
    let Some(receipt) = read::receipt(rows, packet, user)? else { return Ok(timeline_item) };

    let name = read::user(rows, user)?.map(|user| user.name).unwrap_or_default();
    let claim = TimelineClaim { user, name, at: receipt.claim.claimed };
    if receipt.is_luckiest {
        timeline_item.luckiest = Some(claim.clone());
    }
    timeline_item.claims = vec![claim];
    Ok(timeline_item)
}
