//! What a user's home does when the user taps a packet: a grab, an open, or a look at its details.
//!
//! ```text
//!  home: cached result? ─> membership, name ──one call──> packet's set: claim, credit
//!  home: wait for the credit  <······· outbox of the ledger ·········┘
//! ```
//!
//! The home knows the packet's chat from its copy of the packet. A tap that overtakes the copy is
//! refused by the packet's set, and repeated once the home has asked for the chat.

use std::time::Duration;

use redpacket_packets::read::{self, PacketView};
use redpacket_packets::{
    CachedResult, ChatId, Credit, CreditState, OpenPacket, PacketId, PacketPassphraseHash,
    PacketPhase, Refusal, UserId,
};
use tercet_machine::LoadError;
use tercet_replica::View;

use crate::access::load_shedding::RequestClass;
use crate::failure::{self, Failure, unexpected};
use crate::limits::{IMMEDIATE_CREDIT_TIMEOUT, MAX_STALENESS};
use crate::packet::open::{Grab, Open, OpenOutcome, PACKET_UNKNOWN};
use crate::packet::settle::CreditStatus;
use crate::packet::users::name_of;
use crate::sets::{Set, SetCall};
use crate::tenpay::ledger_writer::has_arrived;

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

impl Set {
    /// Whether a share is left for the user. Reserves nothing. Refuses: as [`read::grab`]. Errors:
    /// `Busy` if the packet's set is overloaded.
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
    /// [`redpacket_packets::Command::OpenPacket`]. Errors: also `Busy`.
    pub(crate) async fn open(
        &self,
        Tap { packet, user }: Tap,
        passphrase: Option<PacketPassphraseHash>,
    ) -> Result<OpenedShare, Failure> {
        if let Some(credit) = self.cached_credit(packet, user)?
            && has_arrived(&self.shards, packet, credit.share)?
        {
            return Ok(OpenedShare { credit, status: CreditStatus::Arrived });
        }
        let name = name_of(&self.shards, user).await?;
        let open = |membership| Open {
            open: OpenPacket { packet, user, membership, passphrase, name: name.clone() },
        };
        match self.visit(packet, user, open).await? {
            OpenOutcome::Claimed { credit, status } => {
                self.results.lock().insert_claim(&credit);
                Ok(OpenedShare { credit, status: self.status_at_home(&credit, status).await })
            }
            OpenOutcome::SoldOut { holders } => Err(self.sold_out(packet, holders)),
            other @ OpenOutcome::Available { .. } => Err(unexpected(&other)),
        }
    }

    /// Reads a packet that `user` may see. Refuses: `PacketUnknown`, `NotRecipient`.
    pub(crate) async fn packet_details(
        &self,
        packet: PacketId,
        user: UserId,
    ) -> Result<PacketView, Failure> {
        let mut view =
            self.visit(packet, user, |membership| GetPacket { packet, user, membership }).await?;
        // The packet learns later than the wallet that a credit has arrived.
        let own = (1..).zip(&mut view.shares).find(|(_, share)| share.user == user);
        if let Some((number, share)) = own {
            let has_arrived = has_arrived(&self.shards, packet, number)?;
            share.state = if has_arrived { CreditState::Credited } else { CreditState::Waiting };
        }
        Ok(view)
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

    /// The status of a credit in the user's wallet, from its status in the packet's set. A credit
    /// that has not arrived is listed as pending, so that the user can spend it.
    async fn status_at_home(&self, credit: &Credit, status: CreditStatus) -> CreditStatus {
        let is_booked = status == CreditStatus::Arrived;
        if is_booked && credit.packet.set() == self.shards.id {
            return status;
        }
        let max_wait = if is_booked { IMMEDIATE_CREDIT_TIMEOUT } else { Duration::ZERO };
        if self.ledger_writer.wait_for_arrival(credit.packet, credit.share, max_wait).await {
            return CreditStatus::Arrived;
        }
        // No money depends on the index, so the reply need not wait for it.
        let (pending, credit) = (self.pending.clone(), *credit);
        tercet_runtime::spawn(async move { pending.add_to_index(&credit).await });
        if is_booked { CreditStatus::Waiting } else { status }
    }

    /// Calls the packet's set with the user's membership in the packet's chat.
    async fn visit<C: SetCall>(
        &self,
        packet: PacketId,
        user: UserId,
        call: impl Fn(Option<u64>) -> C,
    ) -> Result<C::Reply, Failure> {
        let (shard, sets) = (&self.shards.packets, &self.shards.sets);
        let membership_in = |rows: &dyn tercet_machine::RowSource, chat: Option<ChatId>| {
            chat.map_or(Ok(None), |chat| read::membership(rows, chat, user))
        };
        let read = shard.read_bounded_stale(MAX_STALENESS, |state| {
            let stored = read::packet_in(state.rows, self.shards.id, packet)?;
            let chat = stored.map(|stored| stored.terms.kind.chat());
            Ok::<_, LoadError>((chat, membership_in(state.rows, chat.flatten())?))
        });
        let (chat, membership) = read.await?;
        match sets.call(packet.set(), call(membership)).await {
            Err(failure) if failure == Refusal::NotRecipient.into() => {
                let chat = match chat {
                    Some(chat) => chat,
                    None => sets.call(packet.set(), GetChatOfPacket { packet }).await?.chat,
                };
                // The user may have joined just now.
                let current =
                    shard.read_linearizable(|state| membership_in(state.rows, chat)).await?;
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

/// A packet with its claimed shares. Refuses: `PacketUnknown`, `NotRecipient`.
#[derive(bilrost::Message)]
pub(crate) struct GetPacket {
    packet: PacketId,
    user: UserId,
    membership: Option<u64>,
}

impl SetCall for GetPacket {
    type Reply = PacketView;
    const UNKNOWN_SET: failure::Refusal = PACKET_UNKNOWN;

    fn priority(&self) -> Option<(RequestClass, UserId)> {
        Some((RequestClass::Grab, self.user))
    }

    async fn run(self, set: &Set) -> Result<PacketView, Failure> {
        let (Self { packet, user, membership }, shard) = (self, &set.shards.packets);
        let read = |state: &View<'_, _>| read::packet(state.rows, packet);
        // A user who has just opened the packet must see the share.
        let is_enough = |view: &PacketView| {
            view.progress.phase != PacketPhase::Live || view.holders().any(|holder| holder == user)
        };
        let view = match shard.read_bounded_stale(MAX_STALENESS, read).await?.filter(is_enough) {
            None => shard.read_linearizable(read).await?,
            recent => recent,
        };
        let view = view.ok_or(Refusal::PacketUnknown)?;
        let terms = &view.packet.terms;
        let may_see = view.packet.was_sent_to(membership)
            || terms.sender == user
            || terms.kind.is_recipient(user, false)
            || view.holders().any(|holder| holder == user);
        if may_see { Ok(view) } else { Err(Refusal::NotRecipient.into()) }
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
    type Reply = ChatOfPacket;
    const UNKNOWN_SET: failure::Refusal = PACKET_UNKNOWN;

    async fn run(self, set: &Set) -> Result<ChatOfPacket, Failure> {
        let read = set
            .shards
            .packets
            .read_linearizable(|state| read::packet_in(state.rows, set.shards.id, self.packet));
        Ok(ChatOfPacket { chat: read.await?.ok_or(Refusal::PacketUnknown)?.terms.kind.chat() })
    }
}
