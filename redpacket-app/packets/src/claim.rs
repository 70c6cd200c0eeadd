//! Claimed shares, and the state of their credits. A share is the part of a packet that one user
//! gets.
//!
//! A claimed share has two rows. The [`Claim`] is keyed by packet and user. It never changes, and
//! provides the reply if the user opens the packet again. The [`Share`] is keyed by packet and
//! share number. It has the state of the credit, the transfer of the share to the user's account.
//!
//! ```text
//!  Waiting ──MarkQueued──> Queued ──MarkCredited──> CreditedFromQueue
//!     └─────MarkCredited─────> Credited
//! ```
//!
//! The share row is the source of truth for a credit; a message in the queue only triggers the
//! transfer in the ledger. Shares that are not credited are indexed by how long they have waited,
//! and the leader requeues any that have waited too long. `MarkQueued` restarts the wait.

use bytes::Bytes;
use redpacket_types::{AccountId, Fen, PacketId, TransferId, UserId, credit_id};
use tercet_machine::{Count as _, Layout, Tagged, TimestampMs};

use crate::command::Reply;
use crate::machine::CommandContext;
use crate::open::read_progress;
use crate::packet::Packet;
use crate::refusal::Refusal;
use crate::retention::put_progress;
use crate::rows;

/// Records which share a user got from a packet. It never changes.
#[derive(Clone, Copy, Debug, PartialEq, Eq, bilrost::Message)]
pub struct Claim {
    /// The number of the share, from 1.
    #[bilrost(1)]
    pub share: u16,
    /// The amount.
    #[bilrost(2)]
    pub fen: Fen,
    /// When the share was claimed.
    #[bilrost(3)]
    pub claimed: TimestampMs,
}

impl Tagged for Claim {}

/// The state of the credit of a share.
#[derive(Clone, Copy, Debug, PartialEq, Eq, bilrost::Enumeration)]
pub enum CreditState {
    /// Neither queued nor booked.
    Waiting = 1,
    /// In the queue.
    Queued = 2,
    /// Booked by the ledger without the queue.
    Credited = 3,
    /// Booked by the ledger after it was in the queue.
    CreditedFromQueue = 4,
}

bilrost::empty_state_via_for_overwrite!(CreditState);

impl CreditState {
    /// Whether the ledger has booked the credit.
    #[must_use]
    pub const fn is_credited(self) -> bool {
        matches!(self, Self::Credited | Self::CreditedFromQueue)
    }

    const fn after_booking(self) -> Self {
        match self {
            Self::Waiting | Self::Credited => Self::Credited,
            Self::Queued | Self::CreditedFromQueue => Self::CreditedFromQueue,
        }
    }
}

/// A claimed share.
#[derive(Clone, Debug, PartialEq, Eq, bilrost::Message)]
pub struct Share {
    /// The user with this share.
    #[bilrost(1)]
    pub user: UserId,
    /// The amount.
    #[bilrost(2)]
    pub fen: Fen,
    /// When it was claimed.
    #[bilrost(3)]
    pub claimed: TimestampMs,
    /// The state of the credit.
    #[bilrost(4)]
    pub state: CreditState,
    /// When the state was last set.
    #[bilrost(5)]
    pub since: TimestampMs,
    /// The user's displayed name.
    #[bilrost(6)]
    pub name: String,
}

impl Tagged for Share {}

impl Share {
    /// Whether the ledger has booked the credit.
    #[must_use]
    pub const fn is_credited(&self) -> bool {
        self.state.is_credited()
    }

    /// The claim of the share with this number.
    #[must_use]
    pub const fn claim(&self, number: u16) -> Claim {
        Claim { share: number, fen: self.fen, claimed: self.claimed }
    }
}

/// The credit of a claimed share, with everything that is needed to book it.
#[derive(Clone, Copy, Debug, PartialEq, Eq, bilrost::Message)]
pub struct Credit {
    /// The packet. Its escrow account is debited.
    #[bilrost(1)]
    pub packet: PacketId,
    /// The number of the share.
    #[bilrost(2)]
    pub share: u16,
    /// The amount.
    #[bilrost(3)]
    pub fen: Fen,
    /// When the share was claimed.
    #[bilrost(4)]
    pub claimed: TimestampMs,
    /// The account that paid for the packet. The packet's escrow account is in the same ledger
    /// shard.
    #[bilrost(5)]
    pub payer: AccountId,
    /// The user with this share.
    #[bilrost(6)]
    pub user: UserId,
}

impl Credit {
    pub(crate) const fn of(id: PacketId, packet: &Packet, user: UserId, claim: &Claim) -> Self {
        let Claim { share, fen, claimed } = *claim;
        Self { packet: id, share, fen, claimed, payer: packet.terms.payer, user }
    }

    /// The id of the transfer. Every retry uses the same id.
    #[must_use]
    pub fn id(&self) -> TransferId {
        credit_id(self.packet, self.share)
    }
}

/// The refund of a closed packet.
#[derive(Clone, Copy, Debug, PartialEq, Eq, bilrost::Message)]
pub struct Refund {
    /// The packet. Its escrow account is debited.
    #[bilrost(1)]
    pub packet: PacketId,
    /// The account that is credited.
    #[bilrost(2)]
    pub payer: AccountId,
    /// The amount.
    #[bilrost(3)]
    pub fen: Fen,
    /// When the packet was closed.
    #[bilrost(4)]
    pub ended: TimestampMs,
    /// True if the payment is undone as a whole, because the packet that it paid for was never
    /// created. False for the refund of an expired packet.
    #[bilrost(5)]
    pub is_undone: bool,
}

/// Marks that the credit is in the queue. A booked credit is not changed. Refuses: `ClaimUnknown`.
pub(crate) fn mark_queued(
    context: &mut CommandContext<'_>,
    id: PacketId,
    number: u16,
) -> Result<Reply, Refusal> {
    set_state(context, id, number, |_| CreditState::Queued)
}

/// Marks that the ledger has booked the credit. Refuses: `ClaimUnknown`.
pub(crate) fn mark_credited(
    context: &mut CommandContext<'_>,
    id: PacketId,
    number: u16,
) -> Result<Reply, Refusal> {
    set_state(context, id, number, CreditState::after_booking)
}

/// Changes the state of a share that is not credited yet, and restarts its wait.
fn set_state(
    context: &mut CommandContext<'_>,
    id: PacketId,
    number: u16,
    next_state: impl FnOnce(CreditState) -> CreditState,
) -> Result<Reply, Refusal> {
    let key = rows::share(id, number);
    let mut share = rows::get::<Share>(context.rows, &key).ok_or(Refusal::ClaimUnknown)?;
    if share.is_credited() {
        return Ok(Reply::Done);
    }
    let mut progress = read_progress(context, id)?;

    context.rows.delete(rows::uncredited(share.since, id, number));
    share.state = next_state(share.state);
    share.since = context.now();

    if share.is_credited() {
        context.counts.credit(&share);
        progress.credited.increase(1);
        put_progress(context, id, progress);
    } else {
        context.rows.put(rows::uncredited(share.since, id, number), Bytes::new());
    }
    context.rows.put(key, share.to_bytes());
    Ok(Reply::Done)
}
