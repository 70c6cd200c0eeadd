//! The timeline of a chat, or of a user's direct packets: the packets as a conversation shows them,
//! each with the claims that the user may see.

use std::sync::Arc;

use redpacket_packets::Share;
use redpacket_packets::lists::{ListPage, PacketItem};
use redpacket_packets::read::{self};
use redpacket_packets::{ChatId, PacketId, UserId};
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
            items
                .push((*cursor, with_claims(state.rows, Some(user), cursor.packet, item.clone())?));
        }
        Ok::<_, LoadError>(ListPage { items, next: page.next })
    })
}

/// Adds the claims that `viewer` may see. Without one, the item is as all members of its chat see it.
pub(super) fn with_claims(
    rows: &dyn RowSource,
    viewer: Option<UserId>,
    packet: PacketId,
    item: PacketItem,
) -> Result<TimelineItem, LoadError> {
    let Some(progress) = item.progress else {
        let receipt = viewer.map_or(Ok(None), |user| read::receipt(rows, packet, user))?;
        let Some((user, receipt)) = viewer.zip(receipt) else {
            return Ok(TimelineItem { item, claims: Vec::new(), luckiest: None });
        };
        let name = read::user(rows, user)?.map(|user| user.name).unwrap_or_default();
        let claim = TimelineClaim { user, name, at: receipt.claim.claimed };
        let luckiest = receipt.is_luckiest.then(|| claim.clone());
        return Ok(TimelineItem { item, claims: vec![claim], luckiest });
    };

    let shares = if progress.taken == 0 { Vec::new() } else { read::shares(rows, packet)? };
    let claim =
        |share: &Share, at| TimelineClaim { user: share.user, name: share.name.clone(), at };
    let luckiest = progress.luckiest(&item.packet);
    let luckiest = shares.iter().find(|share| Some(share.user) == luckiest);
    let visible = shares
        .iter()
        .filter(|share| [share.user, item.packet.terms.sender].map(Some).contains(&viewer));
    let claims = visible.map(|share| claim(share, share.claimed)).collect();
    Ok(TimelineItem { luckiest: luckiest.map(|share| claim(share, progress.ended)), item, claims })
}
