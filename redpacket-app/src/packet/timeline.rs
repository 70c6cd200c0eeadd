//! The timeline of a chat, or of a user's direct packets: the packets as a conversation shows them,
//! each with the claims that the user may see.

use std::sync::Arc;

use redpacket_packets::lists::{ListPage, PacketItem};
use redpacket_packets::read::{self, GrabResult};
use redpacket_packets::{ChatId, PacketId, UserId};
use tercet_machine::{LoadError, RowSource, TimestampMs};

use crate::failure::Failure;
use crate::packet::lists::{self, PageRequest};
use crate::shard_map::ShardMap;

#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) struct TimelineItem {
    pub(crate) item: PacketItem,
    pub(crate) sender_name: String,
    /// The sender sees all claims; other users see only their own.
    pub(crate) claims: Vec<TimelineClaim>,
    /// The claim with the largest share, once all shares are taken.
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
    shards: &Arc<ShardMap>,
    user: UserId,
    chat: Option<ChatId>,
    page: PageRequest,
) -> Result<ListPage<TimelineItem>, Failure> {
    let page = match chat {
        Some(chat) => lists::of_chat(shards, chat, user, page)?,
        None => lists::direct_to(shards, user, page)?,
    };
    let mut items = Vec::with_capacity(page.items.len());
    for (cursor, (item, sender_name)) in page.items {
        let (claims, luckiest) = shards.packet_for(cursor.packet).read_local(|state| {
            let claims = claims_for(state.rows, user, cursor.packet, &item)?;
            let luckiest = item.progress.luckiest(&item.packet);
            let luckiest = luckiest.map(|user| (user, item.progress.ended));
            let luckiest = add_names(state.rows, luckiest.into_iter().collect())?.pop();
            Ok::<_, LoadError>((add_names(state.rows, claims)?, luckiest))
        })?;
        items.push((cursor, TimelineItem { item, sender_name, claims, luckiest }));
    }
    Ok(ListPage { items, next: page.next })
}

/// The user and time of each claim that `user` may see.
fn claims_for(
    rows: &dyn RowSource,
    user: UserId,
    packet: PacketId,
    item: &PacketItem,
) -> Result<Vec<(UserId, TimestampMs)>, LoadError> {
    if item.packet.terms.sender == user {
        let shares = read::packet(rows, packet)?.into_iter().flat_map(|view| view.shares);
        return Ok(shares.map(|share| (share.user, share.claimed)).collect());
    }
    Ok(match read::grab(rows, packet, user, None, item.packet.created)? {
        GrabResult::Claimed(credit) => vec![(user, credit.claimed)],
        GrabResult::Available { .. } | GrabResult::Refused(_) => Vec::new(),
    })
}

fn add_names(
    rows: &dyn RowSource,
    claims: Vec<(UserId, TimestampMs)>,
) -> Result<Vec<TimelineClaim>, LoadError> {
    let ids: Vec<UserId> = claims.iter().map(|(user, _)| *user).collect();
    let named_claims = claims.into_iter().zip(read::users(rows, &ids)?).map(|((user, at), row)| {
        TimelineClaim { user, name: row.map(|row| row.name).unwrap_or_default(), at }
    });
    Ok(named_claims.collect())
}
