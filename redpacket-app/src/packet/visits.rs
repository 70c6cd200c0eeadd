//! What a user's home does when the user taps a packet: a grab, an open, or a look at its details.
//!
//! ```text
//!  home: cached result? ─> membership, name ──one call──> packet's set: claim, credit
//!  home: wait for the credit  <······· outbox of the ledger ·········┘
//! ```
//!
//! The home knows the packet's chat from its copy of the packet. A tap that arrives before the copy
//! is refused by the packet's set. The home then asks that set for the chat, and retries.

use std::sync::Arc;
use std::time::Duration;

use redpacket_packets::read::{self, PacketView};
use redpacket_packets::{
    CachedResult, ChatId, Credit, OpenPacket, PacketId, PacketPassphraseHash, PacketPhase, Refusal,
    Share, UserId,
};
use tercet_machine::{LoadError, RowSource};

use crate::failure::{self, Failure, unexpected};
use crate::limits::{IMMEDIATE_CREDIT_TIMEOUT, MAX_STALENESS};
use crate::packet::RedPacket;
use crate::packet::open::{
    CreditProgress, Grab, Open, OpenOutcome, PACKET_UNKNOWN, wait_for_creation,
};
use crate::packet::users::name_of;
use crate::sets::{SetCall, SetShards};
use crate::tenpay::ledger_writer::status_in_wallet;
use crate::tenpay::settlement::CreditStatus;

/// The result of a grab.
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

/// A user's tap on a packet.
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
    /// The status of the user's own share. Only the user's home knows what has reached the wallet.
    pub(crate) own_status: Option<CreditStatus>,
}

/// What a user's home knows about the user's access to a packet.
struct Membership {
    chat: PacketChat,
    /// The number of the user's membership in that chat, or `None` if the user is not a member.
    number: Option<u64>,
}

/// The chat of a packet, according to a set's copy of the packet.
#[derive(Clone, Copy, PartialEq, Eq)]
enum PacketChat {
    /// The set has no copy of the packet.
    Unknown,
    /// The chat, or `None` for a direct packet.
    Known(Option<ChatId>),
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
            OpenOutcome::SoldOut { claimants } => Err(self.sold_out(packet, claimants)),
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
        let outcome = self
            .visit(packet, user, |membership| Open {
                open: OpenPacket { packet, user, membership, passphrase, name: name.clone() },
            })
            .await?;

        match outcome {
            OpenOutcome::Claimed { credit, progress } => {
                self.results.lock().insert_claim(&credit);
                Ok(OpenedShare { credit, status: self.status_at_home(&credit, progress).await })
            }
            OpenOutcome::SoldOut { claimants } => Err(self.sold_out(packet, claimants)),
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
                let view = self
                    .visit(packet, user, |membership| GetPacket {
                        packet,
                        user,
                        membership,
                        may_have_share,
                    })
                    .await?;
                if packet.set() != self.shards.id && is_final(&view) {
                    self.ended_packets.lock().put(packet, Arc::new(view.clone()));
                }
                view
            }
        };

        // The wallet knows that a credit has arrived before the packet does.
        let own_share = (1..).zip(&view.shares).find(|(_, share)| share.user == user);
        let own_status = match own_share {
            Some((number, _)) => Some(status_in_wallet(&self.shards, packet, number)?),
            None => None,
        };
        Ok(PacketDetails { view, own_status })
    }

    /// The cached details of an ended packet of another set, if the user may see them. They are not
    /// used once the packet is dropped, because its copy in this set is then dropped too.
    async fn cached_details(
        &self,
        packet: PacketId,
        user: UserId,
    ) -> Result<Option<PacketView>, Failure> {
        let Some(view) = self.ended_packets.lock().get(&packet).cloned() else { return Ok(None) };

        let membership = self.membership_for(packet, user).await?;
        if membership.chat == PacketChat::Unknown || !may_see(&view, user, membership.number) {
            return Ok(None);
        }
        Ok(Some(PacketView::clone(&view)))
    }

    /// Reads the packet's chat, and the user's membership in it, from this set's rows.
    async fn membership_for(&self, packet: PacketId, user: UserId) -> Result<Membership, Failure> {
        let read = self.shards.packets.read_bounded_stale(MAX_STALENESS, |state| {
            let Some(stored) = read::packet_in(state.rows, self.shards.id, packet)? else {
                return Ok(Membership { chat: PacketChat::Unknown, number: None });
            };
            let chat = stored.terms.kind.chat();
            let number = membership_in(state.rows, chat, user)?;
            Ok::<_, LoadError>(Membership { chat: PacketChat::Known(chat), number })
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

    /// The refusal `SoldOut`. It is cached if the list of users with a share is known.
    fn sold_out(&self, packet: PacketId, claimants: Vec<UserId>) -> Failure {
        if !claimants.is_empty() {
            self.results.lock().insert_ended(packet, Refusal::SoldOut, claimants);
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

        // No money depends on the index, so the reply need not wait for it. A peak skips it,
        // because an index entry costs the ledger as much as the credit that was deferred.
        if !self.load.is_in_peak() {
            let pending = self.tenpay.pending.clone();
            let credit = *credit;
            tercet_runtime::spawn(async move { pending.add_to_index(&credit).await });
        }
        CreditStatus::Waiting
    }

    /// Calls the packet's set with the user's membership in the packet's chat. If that set refuses
    /// the user and the membership was out of date, the call is made once more.
    async fn visit<C: SetCall>(
        &self,
        packet: PacketId,
        user: UserId,
        call: impl Fn(Option<u64>) -> C,
    ) -> Result<C::Reply, Failure> {
        let SetShards { packets, sets, .. } = &*self.shards;
        let known = self.membership_for(packet, user).await?;

        let refusal = match sets.call(packet.set(), call(known.number)).await {
            Err(failure) if failure == Refusal::NotRecipient.into() => failure,
            result => return result,
        };

        // The copy of the packet may not have arrived yet, or the user may have joined just now.
        let chat = match known.chat {
            PacketChat::Known(chat) => chat,
            PacketChat::Unknown => sets.call(packet.set(), GetChatOfPacket { packet }).await?.chat,
        };
        let current =
            packets.read_linearizable(|state| membership_in(state.rows, chat, user)).await?;
        if current == known.number {
            return Err(refusal);
        }

        sets.call(packet.set(), call(current)).await
    }
}

fn membership_in(
    rows: &dyn RowSource,
    chat: Option<ChatId>,
    user: UserId,
) -> Result<Option<u64>, LoadError> {
    match chat {
        Some(chat) => read::membership(rows, chat, user),
        None => Ok(None),
    }
}

fn may_see(view: &PacketView, user: UserId, membership: Option<u64>) -> bool {
    let terms = &view.packet.terms;
    view.packet.was_sent_to(membership)
        || terms.sender == user
        || terms.kind.is_recipient(user, false)
        || view.claimants().any(|claimant| claimant == user)
}

/// Whether nothing about a packet can change any more.
fn is_final(view: &PacketView) -> bool {
    matches!(view.progress.phase, PacketPhase::SoldOut | PacketPhase::Refunded)
        && view.shares.iter().all(Share::is_credited)
}

/// A packet with its claimed shares. Refuses: `PacketUnknown`, `NotRecipient`.
#[derive(bilrost::Message)]
pub(crate) struct GetPacket {
    #[bilrost(1)]
    packet: PacketId,
    #[bilrost(2)]
    user: UserId,
    #[bilrost(3)]
    membership: Option<u64>,
    #[bilrost(4)]
    may_have_share: bool,
}

impl GetPacket {
    /// Whether a possibly stale view will do. A user who has just opened the packet must see the
    /// share.
    fn is_recent_enough(&self, view: &PacketView) -> bool {
        !self.may_have_share
            || view.progress.phase != PacketPhase::Live
            || view.claimants().any(|claimant| claimant == self.user)
    }
}

impl SetCall for GetPacket {
    type Service = SetShards;
    type Reply = PacketView;
    const UNKNOWN_SET: failure::Refusal = PACKET_UNKNOWN;

    async fn run(self, shards: &SetShards) -> Result<PacketView, Failure> {
        let Self { packet, user, membership, .. } = self;
        let shard = &shards.packets;

        let stale =
            shard.read_bounded_stale(MAX_STALENESS, |state| read::packet(state.rows, packet));
        let view = match stale.await? {
            Some(view) if self.is_recent_enough(&view) => view,
            _ => read_current_packet(shards, packet).await?,
        };

        if !may_see(&view, user, membership) {
            return Err(Refusal::NotRecipient.into());
        }
        Ok(view)
    }
}

/// Reads a packet with all claims that were acknowledged. Refuses: `PacketUnknown`.
async fn read_current_packet(shards: &SetShards, packet: PacketId) -> Result<PacketView, Failure> {
    let shard = &shards.packets;
    if let Some(view) = shard.read_linearizable(|state| read::packet(state.rows, packet)).await? {
        return Ok(view);
    }

    wait_for_creation(shards, packet).await?;
    let view = shard.read_local(|state| read::packet(state.rows, packet))?;
    Ok(view.ok_or(Refusal::PacketUnknown)?)
}

/// The chat of a packet. Refuses: `PacketUnknown`.
#[derive(bilrost::Message)]
pub(crate) struct GetChatOfPacket {
    #[bilrost(1)]
    packet: PacketId,
}

#[derive(bilrost::Message)]
pub(crate) struct ChatOfPacket {
    /// `None` for a direct packet.
    #[bilrost(1)]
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
        let packet = read.await?.ok_or(Refusal::PacketUnknown)?;
        Ok(ChatOfPacket { chat: packet.terms.kind.chat() })
    }
}
