//! The two steps by which a user gets a share of a red packet. A *grab* checks whether a share is
//! left and reserves nothing. An *open* claims a share and starts its *credit*, the transfer into
//! the user's wallet.
//!
//! ```text
//!  open ─> cached final result (sold out, or this user's share) ─> answered by this node
//!    └───> packet's shard: draws the share, stores the claim ─> settle the credit: arrived | waiting | unknown
//! ```
//!
//! A popular packet gets far more opens than it has shares. Results that never change are answered
//! by any node; only an open that may still get a share is written to the Raft log. A refusal that
//! may be out of date is confirmed by a linearizable read.

use std::sync::Arc;
use std::time::Duration;

use parking_lot::Mutex;
use redpacket_packets::read::{GrabResult, grab};
use redpacket_packets::{
    CachedResult, Command, Credit, CreditState, OpenPacket, PacketId, PacketPassphraseHash,
    Refusal, Reply, ResultCache, UserId, read,
};
use tokio::time::Instant;

use crate::access::degradation::Degradation;
use crate::failure::{Failure, unexpected};
use crate::limits::{COMMAND_TIMEOUT, IMMEDIATE_CREDIT_TIMEOUT, MAX_MEMBERSHIP_STALENESS};
use crate::packet::directory::{membership_for, repair_copies};
use crate::packet::settle::{CreditStatus, book_or_enqueue};
use crate::queues::Queues;
use crate::shard_map::{PacketShard, ShardMap};
use crate::tenpay::credit_status::CreditStatusUpdater;
use crate::tenpay::ledger_writer::LedgerWriter;
use crate::tenpay::pending_credits::PendingCredits;
use crate::tenpay::settlement::SettlementState;

#[derive(Clone)]
pub(crate) struct PacketOpener {
    pub(crate) shards: Arc<ShardMap>,
    pub(crate) ledger_writer: LedgerWriter,
    pub(crate) queues: Queues,
    pub(crate) credit_status: CreditStatusUpdater,
    pub(crate) pending: PendingCredits,
    /// Results that can no longer change: claimed shares and sold-out packets.
    pub(crate) results: Arc<Mutex<ResultCache>>,
    pub(crate) degradation: Arc<Degradation>,
}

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
pub(crate) struct OpenAttempt {
    pub(crate) packet: PacketId,
    pub(crate) user: UserId,
    /// The request's priority level for load shedding.
    pub(crate) level: u32,
}

/// A user's share with the status of its credit.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) struct OpenedShare {
    pub(crate) credit: Credit,
    pub(crate) status: CreditStatus,
}

impl PacketOpener {
    /// Whether a share is left for the user. Reserves nothing. Refuses: as [`grab`]. Errors: `Busy`
    /// if the packet's shard is shedding requests of this priority level.
    pub(crate) async fn grab(
        &self,
        packet: PacketId,
        user: UserId,
        level: u32,
    ) -> Result<Grabbed, Failure> {
        if let Some(CachedResult::Ended(refusal)) = self.cached_result(packet, user) {
            return Err(refusal.into());
        }
        self.shards.packet_for(packet).downstream.check(level, Instant::now())?;
        match self.read_grab(packet, user).await?.0 {
            GrabResult::Available { shares, needs_passphrase } => {
                Ok(Grabbed::Available { shares, needs_passphrase })
            }
            GrabResult::Claimed(credit) => Ok(Grabbed::Claimed(credit)),
            GrabResult::Refused(refusal) => Err(refusal.into()),
        }
    }

    /// Claims a share. A repeated call returns the same share. Refuses: as [`Command::OpenPacket`].
    /// Errors: also `Busy`.
    pub(crate) async fn open(
        &self,
        attempt: OpenAttempt,
        passphrase: Option<PacketPassphraseHash>,
    ) -> Result<OpenedShare, Failure> {
        let OpenAttempt { packet, user, level } = attempt;
        match self.cached_result(packet, user) {
            Some(CachedResult::Claimed(credit)) => return self.existing_share(credit).await,
            Some(CachedResult::Ended(refusal)) => return Err(refusal.into()),
            None => {}
        }
        let shard = self.shards.packet_for(packet);
        shard.downstream.check(level, Instant::now())?;
        let (grabbed, membership) = self.read_grab(packet, user).await?;
        match grabbed {
            GrabResult::Claimed(credit) => return self.existing_share(credit).await,
            GrabResult::Refused(refusal) => return Err(refusal.into()),
            GrabResult::Available { .. } => {}
        }
        let open = Command::OpenPacket(OpenPacket { packet, user, membership, passphrase });
        match shard.propose_with_level(level, &open, COMMAND_TIMEOUT).await?.reply {
            Reply::Opened(credit) => {
                self.results.lock().insert_claim(&credit);
                let status = self.settle(&credit).await;
                Ok(OpenedShare { credit, status })
            }
            Reply::Refused(refusal) => {
                if refusal == Refusal::SoldOut {
                    self.cache_sold_out(shard, packet)?;
                }
                Err(refusal.into())
            }
            other => Err(unexpected(&other)),
        }
    }

    fn cached_result(&self, packet: PacketId, user: UserId) -> Option<CachedResult> {
        self.results.lock().get(packet, user)
    }

    /// The state of the packet for this user, and the user's membership in its chat. A possibly
    /// stale local read is enough for "claimed" and "sold out", which never change, and for
    /// "available", which the open checks again. Other refusals are confirmed by a linearizable read.
    async fn read_grab(
        &self,
        packet: PacketId,
        user: UserId,
    ) -> Result<(GrabResult, Option<u64>), Failure> {
        let shard = self.shards.packet_for(packet);
        let membership =
            membership_for(&self.shards, packet, user, MAX_MEMBERSHIP_STALENESS).await?;
        let answer =
            shard.read_local(|state| grab(state.rows, packet, user, membership, state.now))?;
        match answer {
            GrabResult::Available { .. } | GrabResult::Claimed(_) => Ok((answer, membership)),
            GrabResult::Refused(Refusal::SoldOut) => {
                self.cache_sold_out(shard, packet)?;
                Ok((answer, membership))
            }
            GrabResult::Refused(_) => read_grab_linearizable(&self.shards, packet, user).await,
        }
    }

    /// Caches that a packet is sold out, once this node has applied all of its claims.
    fn cache_sold_out(&self, shard: &PacketShard, packet: PacketId) -> Result<(), Failure> {
        let view = shard.read_local(|state| read::packet(state.rows, packet))?;
        if let Some(view) =
            view.filter(|view| view.shares.len() == usize::from(view.packet.terms.shares))
        {
            self.results.lock().insert_ended(packet, Refusal::SoldOut, view.holders());
        }
        Ok(())
    }

    /// A share that the user already has, with the current status of its credit. If the credit is
    /// neither booked nor queued, this call tries again to book it.
    async fn existing_share(&self, credit: Credit) -> Result<OpenedShare, Failure> {
        let shard = self.shards.packet_for(credit.packet);
        let view = shard.read_local(|state| read::packet(state.rows, credit.packet))?;
        let index = usize::from(credit.share).saturating_sub(1);
        let share = view.and_then(|view| view.shares.get(index).copied());
        let status = match share.map(|share| share.state) {
            Some(CreditState::Credited | CreditState::CreditedFromQueue) => CreditStatus::Arrived,
            Some(CreditState::Queued) => CreditStatus::Waiting,
            Some(CreditState::Waiting) | None => self.settle(&credit).await,
        };
        Ok(OpenedShare { credit, status })
    }
}

/// The current state of the packet for this user, and the user's membership, from linearizable
/// reads. If the packet's shard lacks the user, the user is copied from the directory shard first.
pub(super) async fn read_grab_linearizable(
    shards: &ShardMap,
    packet: PacketId,
    user: UserId,
) -> Result<(GrabResult, Option<u64>), Failure> {
    let shard = shards.packet_for(packet);
    shard.catch_up().await?;
    let membership = membership_for(shards, packet, user, Duration::ZERO).await?;
    let read = || shard.read_local(|state| grab(state.rows, packet, user, membership, state.now));
    if read()? == GrabResult::Refused(Refusal::UserUnknown) {
        repair_copies(shards, shard, &[user]).await?;
        shard.catch_up().await?;
    }
    Ok((read()?, membership))
}

impl PacketOpener {
    async fn settle(&self, credit: &Credit) -> CreditStatus {
        book_or_enqueue(move || self.try_settle(credit), move || self.try_enqueue(credit)).await
    }

    /// Tries to book the credit. Returns whether it was settled within a short timeout.
    async fn try_settle(&self, credit: &Credit) -> bool {
        if self.degradation.has_queued_credits() {
            return false;
        }
        let is_settled = match self.ledger_writer.credit(credit, IMMEDIATE_CREDIT_TIMEOUT).await {
            Ok(state) => state == SettlementState::Settled,
            Err(failure) => {
                if matches!(failure, Failure::Refused(_)) {
                    let (packet, share) = (credit.packet.bits(), credit.share);
                    tracing::error!(packet, share, %failure, "the ledger refuses a credit");
                }
                false
            }
        };
        if is_settled {
            self.credit_status.mark_credited_later(credit.packet, credit.share);
        }
        is_settled
    }

    /// Sends the credit to the queue. Returns whether the queue has confirmed it.
    async fn try_enqueue(&self, credit: &Credit) -> bool {
        // Add the credit to the index of pending credits in the background. No money depends on
        // that index, so the reply need not wait for it.
        let (credit_status, pending) = (self.credit_status.clone(), self.pending.clone());
        let owned_credit = *credit;
        tokio::spawn(async move { pending.add_to_index(&owned_credit).await });
        match self.queues.send_credit(credit).await {
            Ok(()) => {
                // Mark the credit as queued only after the queue has confirmed it, because this
                // status makes a repeated open return "waiting".
                tokio::spawn(async move {
                    if let Err(failure) = credit_status.mark_queued(&owned_credit).await {
                        tracing::debug!(%failure, "status update failed; the sweep will retry");
                    }
                });
                true
            }
            Err(failure) => {
                tracing::warn!(%failure, "the queue does not confirm a credit");
                false
            }
        }
    }
}
