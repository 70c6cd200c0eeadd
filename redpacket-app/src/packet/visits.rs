//! What a user's home does when the user taps a packet: a grab, an open, or a look at its details.
//!
//! ```text
//!  home: cached result? ─> membership, name ──one call──> packet's set: claim, credit
//!  home: wait for the credit  <······· outbox of the ledger ·········┘
//! ```
//!
//! The home knows the packet's chat from its copy of the packet. A tap that overtakes the copy is
//! refused by the packet's set, and repeated once the home has asked for the chat.

use std::sync::Arc;
use std::time::Duration;

use redpacket_packets::read::{self, PacketView};
use redpacket_packets::{
    CachedResult, ChatId, Credit, OpenPacket, PacketId, PacketPassphraseHash, PacketPhase, Refusal,
    Share, UserId,
};
use tercet_machine::{LoadError, RowSource};
use tercet_replica::View;

use crate::failure::{self, Failure, unexpected};
use crate::limits::{IMMEDIATE_CREDIT_TIMEOUT, MAX_STALENESS};
use crate::packet::RedPacket;
use crate::packet::open::{CreditProgress, Grab, Open, OpenOutcome, PACKET_UNKNOWN};
use crate::packet::users::name_of;
use crate::sets::{SetCall, SetShards};
use crate::tenpay::ledger_writer::status_in_wallet;
use crate::tenpay::settlement::CreditStatus;

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Grabbed {
    /// The user may open the packet.
    Available {
        /// Shares left at this moment.
        shares: u16,
        needs_passphrase: bool,
    },
    /// The user already has this share.
    Claimed(Credit),
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) struct Tap {
    pub(crate) packet: PacketId,
    pub(crate) user: UserId,
}

/// A user's share with the status of its credit.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) struct OpenedShare {
    pub(crate) credit: Credit,
    pub(crate) status: CreditStatus,
}

/// A packet, as one user sees it.
pub(crate) struct PacketDetails {
    pub(crate) view: PacketView,
    /// The status of the user's own share. Only a user's own set knows what a wallet has taken.
    pub(crate) own_status: Option<CreditStatus>,
}

impl RedPacket {
    /// Whether a share is left for the user. Reserves nothing. Refuses: as [`read::grab`].
    pub(crate) async fn grab(&self, Tap { packet, user }: Tap) -> Result<Grabbed, Failure> {
        if let Some(credit) = self.cached_credit(packet, user)? {
            return Ok(Grabbed::Claimed(credit));
        }
        match self.visit(packet, user, |membership| Grab { packet, user, membership }).await? {
            OpenOutcome::Available { shares, needs_passphrase } => {
                Ok(Grabbed::Available { shares, needs_passphrase })
            }
            OpenOutcome::Claimed { credit, .. } => Ok(Grabbed::Claimed(credit)),
            OpenOutcome::SoldOut { holders } => Err(self.sold_out(packet, holders)),
        }
    }

    /// Claims a share. A repeated call returns the same share. Refuses: as
    /// [`redpacket_packets::Command::OpenPacket`].
    pub(crate) async fn open(
        &self,
        Tap { packet, user }: Tap,
        passphrase: Option<PacketPassphraseHash>,
    ) -> Result<OpenedShare, Failure> {
        if let Some(credit) = self.cached_credit(packet, user)?
            && status_in_wallet(&self.shards, packet, credit.share)? == CreditStatus::Arrived
        {
            return Ok(OpenedShare { credit, status: CreditStatus::Arrived });
        }
        let name = name_of(&self.shards, user).await?;
        let open = |membership| Open {
            open: OpenPacket { packet, user, membership, passphrase, name: name.clone() },
        };
        match self.visit(packet, user, open).await? {
            OpenOutcome::Claimed { credit, progress } => {
                self.results.lock().insert_claim(&credit);
                Ok(OpenedShare { credit, status: self.status_at_home(&credit, progress).await })
            }
            OpenOutcome::SoldOut { holders } => Err(self.sold_out(packet, holders)),
            other @ OpenOutcome::Available { .. } => Err(unexpected(&other)),
        }
    }

    /// Reads a packet that `user` may see. It has the user's own share, unless `may_have_share` is
    /// false. Refuses: `PacketUnknown`, `NotRecipient`.
    pub(crate) async fn packet_details(
        &self,
        Tap { packet, user }: Tap,
        may_have_share: bool,
    ) -> Result<PacketDetails, Failure> {
        let view = match self.cached_details(packet, user).await? {
            Some(view) => view,
            None => {
                let get = |membership| GetPacket { packet, user, membership, may_have_share };
                let view = self.visit(packet, user, get).await?;
                if packet.set() != self.shards.id && is_final(&view) {
                    self.ended_packets.lock().put(packet, Arc::new(view.clone()));
                }
                view
            }
        };
        // The packet learns later than the wallet that a credit has arrived.
        let own = (1..).zip(&view.shares).find(|(_, share)| share.user == user);
        let own_status =
            own.map(|(number, _)| status_in_wallet(&self.shards, packet, number)).transpose()?;
        Ok(PacketDetails { view, own_status })
    }

    /// The details of an ended packet of another set, if this node has them and the user may see them.
    /// Once the packet is dropped, so is its copy in this set.
    async fn cached_details(
        &self,
        packet: PacketId,
        user: UserId,
    ) -> Result<Option<PacketView>, Failure> {
        let Some(view) = self.ended_packets.lock().get(&packet).cloned() else { return Ok(None) };
        let (chat, membership) = self.membership_for(packet, user).await?;
        let is_visible = chat.is_some() && may_see(&view, user, membership);
        Ok(is_visible.then(|| PacketView::clone(&view)))
    }

    /// The chat of a packet, or `None` if this set does not know the packet, and the user's membership.
    async fn membership_for(
        &self,
        packet: PacketId,
        user: UserId,
    ) -> Result<(Option<Option<ChatId>>, Option<u64>), Failure> {
        let read = self.shards.packets.read_bounded_stale(MAX_STALENESS, |state| {
            let stored = read::packet_in(state.rows, self.shards.id, packet)?;
            let chat = stored.map(|stored| stored.terms.kind.chat());
            Ok::<_, LoadError>((chat, membership_in(state.rows, chat.flatten(), user)?))
        });
        read.await
    }

    /// The user's share, if this node has seen it. Refuses: `SoldOut`.
    fn cached_credit(&self, packet: PacketId, user: UserId) -> Result<Option<Credit>, Refusal> {
        match self.results.lock().get(packet, user) {
            Some(CachedResult::Claimed(credit)) => Ok(Some(credit)),
            Some(CachedResult::Ended(refusal)) => Err(refusal),
            None => Ok(None),
        }
    }

    fn sold_out(&self, packet: PacketId, holders: Vec<UserId>) -> Failure {
        if !holders.is_empty() {
            self.results.lock().insert_ended(packet, Refusal::SoldOut, holders);
        }
        Refusal::SoldOut.into()
    }

    /// The status of a credit in the user's wallet, from its progress in the packet's set. A credit
    /// that has not arrived is listed as pending, so that the user can spend it, except in a peak.
    async fn status_at_home(&self, credit: &Credit, progress: CreditProgress) -> CreditStatus {
        if progress == CreditProgress::InWallet {
            return CreditStatus::Arrived;
        }
        let is_booked = progress == CreditProgress::LeftEscrow;
        let can_wait = !self.load.is_in_peak() && !self.tenpay.ledger_writer.is_slow();
        let max_wait =
            if is_booked && can_wait { IMMEDIATE_CREDIT_TIMEOUT } else { Duration::ZERO };
        let status =
            self.tenpay.ledger_writer.wait_for_arrival(credit.packet, credit.share, max_wait).await;
        if status != CreditStatus::Waiting {
            return status;
        }
        // No money depends on the index, so the reply need not wait for it. An entry costs the ledger as
        // much as the credit, which a peak has put off.
        if !self.load.is_in_peak() {
            let (pending, credit) = (self.tenpay.pending.clone(), *credit);
            tercet_runtime::spawn(async move { pending.add_to_index(&credit).await });
        }
        CreditStatus::Waiting
    }

    /// Calls the packet's set with the user's membership in the packet's chat.
    async fn visit<C: SetCall>(
        &self,
        packet: PacketId,
        user: UserId,
        call: impl Fn(Option<u64>) -> C,
    ) -> Result<C::Reply, Failure> {
        let (shard, sets) = (&self.shards.packets, &self.shards.sets);
        let (chat, membership) = self.membership_for(packet, user).await?;
        match sets.call(packet.set(), call(membership)).await {
            Err(failure) if failure == Refusal::NotRecipient.into() => {
                let chat = match chat {
                    Some(chat) => chat,
                    None => sets.call(packet.set(), GetChatOfPacket { packet }).await?.chat,
                };
                // The user may have joined just now.
                let current =
                    shard.read_linearizable(|state| membership_in(state.rows, chat, user)).await?;
                if current == membership {
                    Err(failure)
                } else {
                    sets.call(packet.set(), call(current)).await
                }
            }
            result => result,
        }
    }
}

fn membership_in(
    rows: &dyn RowSource,
    chat: Option<ChatId>,
    user: UserId,
) -> Result<Option<u64>, LoadError> {
    chat.map_or(Ok(None), |chat| read::membership(rows, chat, user))
}

fn may_see(view: &PacketView, user: UserId, membership: Option<u64>) -> bool {
    let terms = &view.packet.terms;
    view.packet.was_sent_to(membership)
        || terms.sender == user
        || terms.kind.is_recipient(user, false)
        || view.holders().any(|holder| holder == user)
}

/// Whether nothing about a packet can change any more.
fn is_final(view: &PacketView) -> bool {
    matches!(view.progress.phase, PacketPhase::SoldOut | PacketPhase::Refunded)
        && view.shares.iter().all(Share::is_credited)
}

/// A packet with its claimed shares. Refuses: `PacketUnknown`, `NotRecipient`.
#[derive(bilrost::Message)]
pub(crate) struct GetPacket {
    packet: PacketId,
    user: UserId,
    membership: Option<u64>,
    may_have_share: bool,
}

impl SetCall for GetPacket {
    type Service = SetShards;
    type Reply = PacketView;
    const UNKNOWN_SET: failure::Refusal = PACKET_UNKNOWN;

    async fn run(self, shards: &SetShards) -> Result<PacketView, Failure> {
        let Self { packet, user, membership, may_have_share } = self;
        let shard = &shards.packets;
        let read = |state: &View<'_, _>| read::packet(state.rows, packet);
        // A user who has just opened the packet must see the share.
        let is_enough = |view: &PacketView| {
            !may_have_share
                || view.progress.phase != PacketPhase::Live
                || view.holders().any(|holder| holder == user)
        };
        let view = match shard.read_bounded_stale(MAX_STALENESS, read).await?.filter(is_enough) {
            None => shard.read_linearizable(read).await?,
            recent => recent,
        };
        let view = view.ok_or(Refusal::PacketUnknown)?;
        if may_see(&view, user, membership) { Ok(view) } else { Err(Refusal::NotRecipient.into()) }
    }
}

/// The chat of a packet. Refuses: `PacketUnknown`.
#[derive(bilrost::Message)]
pub(crate) struct GetChatOfPacket {
    packet: PacketId,
}

#[derive(bilrost::Message)]
pub(crate) struct ChatOfPacket {
    /// `None` for a direct packet.
    chat: Option<ChatId>,
}

impl SetCall for GetChatOfPacket {
    type Service = SetShards;
    type Reply = ChatOfPacket;
    const UNKNOWN_SET: failure::Refusal = PACKET_UNKNOWN;

    async fn run(self, shards: &SetShards) -> Result<ChatOfPacket, Failure> {
        let read = shards
            .packets
            .read_linearizable(|state| read::packet_in(state.rows, shards.id, self.packet));
        Ok(ChatOfPacket { chat: read.await?.ok_or(Refusal::PacketUnknown)?.terms.kind.chat() })
    }
}
