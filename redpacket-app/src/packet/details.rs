//! The data for a packet's detail page: the packet, its claimed shares and the users' names.

use std::sync::Arc;
use std::time::Duration;

use redpacket_packets::read::{self, PacketView};
use redpacket_packets::{PacketId, Refusal, UserId};
use tercet_machine::{LoadError, RowSource};

use crate::failure::Failure;
use crate::limits::MAX_MEMBERSHIP_STALENESS;
use crate::packet::directory::membership_for;
use crate::shard_map::ShardMap;

/// A packet with the names of its users.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) struct PacketDetails {
    pub(crate) view: PacketView,
    /// The name of the sender.
    pub(crate) sender: String,
    /// Names of the users with a share, in the order of the shares.
    pub(crate) names: Vec<String>,
}

/// Reads a packet that `user` may see. Refuses: `PacketUnknown`, `NotRecipient`.
pub(crate) async fn read_details(
    shards: &Arc<ShardMap>,
    packet: PacketId,
    user: UserId,
) -> Result<PacketDetails, Failure> {
    let shard = shards.packet_for(packet);
    shard.catch_up().await?;
    let read =
        |membership| shard.read_local(|state| load_details(state.rows, packet, user, membership));
    match read(membership_for(shards, packet, user, MAX_MEMBERSHIP_STALENESS).await?)? {
        // The user may have joined just now.
        Err(Refusal::NotRecipient) => {
            Ok(read(membership_for(shards, packet, user, Duration::ZERO).await?)??)
        }
        details => Ok(details?),
    }
}

/// The outer error is a storage failure, and the inner one refuses the request.
fn load_details(
    rows: &dyn RowSource,
    packet: PacketId,
    user: UserId,
    membership: Option<u64>,
) -> Result<Result<PacketDetails, Refusal>, LoadError> {
    let Some(view) = read::packet(rows, packet)? else { return Ok(Err(Refusal::PacketUnknown)) };
    let terms = &view.packet.terms;
    let may_see = view.packet.was_sent_to(membership)
        || terms.sender == user
        || terms.kind.is_recipient(user, false)
        || view.holders().any(|holder| holder == user);
    if !may_see {
        return Ok(Err(Refusal::NotRecipient));
    }
    let mut users = vec![terms.sender];
    users.extend(view.holders());
    let mut names = read::users(rows, &users)?
        .into_iter()
        .map(|user| user.map(|user| user.name).unwrap_or_default());
    let sender = names.next().unwrap_or_default();
    Ok(Ok(PacketDetails { sender, names: names.collect(), view }))
}
