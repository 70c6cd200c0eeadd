//! The two steps by which a user gets a share of a red packet, in the packet's set. A *grab* checks
//! whether a share is left and reserves nothing. An *open* claims a share and starts its *credit*,
//! the transfer into the user's wallet.
//!
//! ```text
//!  claim ── the ledger books the credit in time ──────────────────────────────> arrived
//!      └─── a peak, or a ledger that is slow or down ──> queue "credits" ─────> waiting
//! ```
//!
//! The claim is the durable record of a credit, so "waiting" is also true while the queue is down:
//! [`super::sweep`] finds every claim that is not booked.
//!
//! A popular packet gets far more opens than it has shares. Results that never change are answered
//! from local rows, and cached by the users' homes (see [`super::visits`]). Only an open that may
//! still get a share is written to the Raft log. A refusal that may be out of date is confirmed by
//! a linearizable read.

use std::sync::Arc;

use redpacket_ledger::LedgerView;
use redpacket_packets::read::{self, GrabResult};
use redpacket_packets::{
    Command, Credit, CreditState, OpenPacket, PacketId, Refusal, Reply, UserId,
};
use tokio::time::{Instant, sleep, timeout};
use tracing::Instrument as _;

use crate::failure::{self, Failure, unexpected};
use crate::limits::{
    COMMAND_TIMEOUT, IMMEDIATE_CREDIT_TIMEOUT, PACKET_CREATION_POLL_INTERVAL,
    PACKET_CREATION_TIMEOUT, QUEUE_CONFIRMATION_WAIT,
};
use crate::overload::LoadMonitor;
use crate::overload::degradation::Degradation;
use crate::packet::RedPacket;
use crate::queues::Queues;
use crate::sets::{PacketShard, SetCall, SetShards};
use crate::tenpay::credit_status::CreditStatusUpdater;
use crate::tenpay::ledger_writer::{Booking, LedgerWriter};

pub(super) const PACKET_UNKNOWN: failure::Refusal =
    failure::Refusal::Packets(Refusal::PacketUnknown);

/// What the packet's set knows about a credit.
#[derive(Clone, Copy, Debug, PartialEq, Eq, bilrost::Enumeration)]
pub(crate) enum CreditProgress {
    /// The claim is stored, and a worker will book its credit.
    Waiting = 0,
    /// It has left the escrow. Only the ledger of the user's set knows where it is now.
    LeftEscrow = 1,
    /// The ledger has just confirmed that the user's wallet has it.
    InWallet = 2,
}

/// The reply to a grab or an open.
#[derive(Clone, Debug, PartialEq, Eq, bilrost::Oneof)]
pub(crate) enum OpenOutcome {
    /// The user may open the packet. Only a grab has this reply.
    #[bilrost(tag(1), message)]
    Available {
        #[bilrost(1)]
        shares: u16,
        #[bilrost(2)]
        needs_passphrase: bool,
    },
    /// The user has this share. A grab does not look up the progress.
    #[bilrost(tag(2), message)]
    Claimed {
        #[bilrost(1)]
        credit: Credit,
        #[bilrost(2)]
        progress: CreditProgress,
    },
    /// The user has no share. `claimants` are all users with one, or none if the node has not
    /// applied all claims yet.
    #[bilrost(tag(3), message)]
    SoldOut {
        #[bilrost(1)]
        claimants: Vec<UserId>,
    },
}
tercet_machine::tagged_enum!(OpenOutcome::SoldOut { claimants });

/// Checks whether a share is left for a user. Refuses: as [`read::grab`].
#[derive(bilrost::Message)]
pub(crate) struct Grab {
    #[bilrost(1)]
    pub(super) packet: PacketId,
    #[bilrost(2)]
    pub(super) user: UserId,
    #[bilrost(3)]
    pub(super) membership: Option<u64>,
}

impl Grab {
    fn read_local(&self, shard: &PacketShard) -> Result<GrabResult, Failure> {
        let Self { packet, user, membership } = *self;
        shard.read_local(|state| read::grab(state.rows, packet, user, membership, state.now))
    }
}

impl SetCall for Grab {
    type Service = RedPacket;
    type Reply = OpenOutcome;
    const UNKNOWN_SET: failure::Refusal = PACKET_UNKNOWN;

    /// A possibly stale local read is enough for "claimed" and "sold out", which never change, and
    /// for "available", which the open checks again.
    async fn run(self, red_packet: &RedPacket) -> Result<OpenOutcome, Failure> {
        let shard = &red_packet.shards.packets;

        // Any refusal but "sold out" may only mean that this replica is behind.
        let mut result = self.read_local(shard)?;
        if matches!(result, GrabResult::Refused(refusal) if refusal != Refusal::SoldOut) {
            shard.catch_up().await?;
            result = self.read_local(shard)?;
        }
        if matches!(result, GrabResult::Refused(Refusal::PacketUnknown)) {
            wait_for_creation(&red_packet.shards, self.packet).await?;
            result = self.read_local(shard)?;
        }

        match result {
            GrabResult::Available { shares, needs_passphrase } => {
                Ok(OpenOutcome::Available { shares, needs_passphrase })
            }
            GrabResult::Claimed(credit) => {
                Ok(OpenOutcome::Claimed { credit, progress: CreditProgress::Waiting })
            }
            GrabResult::Refused(refusal) => refuse(shard, self.packet, refusal),
        }
    }
}

/// Claims a share, or returns the one that the user has. Refuses: as [`Command::OpenPacket`].
#[derive(bilrost::Message)]
pub(crate) struct Open {
    #[bilrost(1)]
    pub(super) open: OpenPacket,
}

impl SetCall for Open {
    type Service = RedPacket;
    type Reply = OpenOutcome;
    const UNKNOWN_SET: failure::Refusal = PACKET_UNKNOWN;

    async fn run(self, red_packet: &RedPacket) -> Result<OpenOutcome, Failure> {
        let Self { open } = self;
        let OpenPacket { packet, user, membership, .. } = open;
        let opener = &red_packet.packet_opener;

        // Only an open that may still get a share is worth a log entry.
        let grab = Grab { packet, user, membership };
        match grab.run(red_packet).await? {
            OpenOutcome::Available { .. } => {}
            OpenOutcome::Claimed { credit, .. } => {
                let progress = opener.progress_of(&credit).await?;
                return Ok(OpenOutcome::Claimed { credit, progress });
            }
            sold_out @ OpenOutcome::SoldOut { .. } => return Ok(sold_out),
        }

        let command = Command::OpenPacket(open);
        match opener.shard.propose(&command, COMMAND_TIMEOUT).await?.reply {
            Reply::Opened(credit) => {
                Ok(OpenOutcome::Claimed { credit, progress: opener.settle(&credit).await })
            }
            Reply::Refused(refusal) => refuse(&opener.shard, packet, refusal),
            other => Err(unexpected(&other)),
        }
    }
}

/// Waits for a packet that is paid, but not created yet. If nobody has paid for it, this only
/// catches up. Afterwards the caller may refuse a packet that the local rows lack. Errors:
/// `NotApplied`.
pub(super) async fn wait_for_creation(shards: &SetShards, packet: PacketId) -> Result<(), Failure> {
    let SetShards { ledger, packets, .. } = shards;

    let payment =
        ledger.read_linearizable(|state| LedgerView::over(state.rows).paid_packet(packet));
    if payment.await?.is_none() {
        // The packet may have been created and emptied meanwhile.
        return packets.catch_up().await;
    }

    let deadline = Instant::now() + PACKET_CREATION_TIMEOUT;
    while packets.read_local(|state| read::packet(state.rows, packet))?.is_none() {
        if Instant::now() >= deadline {
            return Err(Failure::NotApplied("the packet is paid, but not created yet".to_owned()));
        }
        sleep(PACKET_CREATION_POLL_INTERVAL).await;
    }
    Ok(())
}

/// Turns a refusal into the result of the call. "Sold out" is a reply that lists the users with a
/// share, so that the caller's home can cache it.
fn refuse(shard: &PacketShard, packet: PacketId, refusal: Refusal) -> Result<OpenOutcome, Failure> {
    if refusal != Refusal::SoldOut {
        return Err(refusal.into());
    }

    let claimants = match shard.read_local(|state| read::packet(state.rows, packet))? {
        Some(view) if view.shares.len() == usize::from(view.packet.terms.shares) => {
            view.claimants().collect()
        }
        // This replica has not applied all claims yet, and an incomplete list must not be cached.
        _ => Vec::new(),
    };
    Ok(OpenOutcome::SoldOut { claimants })
}

/// Starts the credits of the claims of one set.
#[derive(Clone)]
pub(super) struct PacketOpener {
    pub(super) shard: Arc<PacketShard>,
    pub(super) ledger_writer: LedgerWriter,
    pub(super) queues: Queues,
    pub(super) credit_status: CreditStatusUpdater,
    pub(super) degradation: Arc<Degradation>,
    pub(super) load: LoadMonitor,
}

impl PacketOpener {
    /// The progress of an earlier claim. If its credit is neither booked nor queued, this call
    /// tries again to book it.
    async fn progress_of(&self, credit: &Credit) -> Result<CreditProgress, Failure> {
        let stored =
            self.shard.read_local(|state| read::credit(state.rows, credit.packet, credit.share))?;

        Ok(match stored.map(|(_, state)| state) {
            Some(CreditState::Credited | CreditState::CreditedFromQueue) => {
                CreditProgress::LeftEscrow
            }
            Some(CreditState::Queued) => CreditProgress::Waiting,
            Some(CreditState::Waiting) | None => self.settle(credit).await,
        })
    }

    /// Books a credit, or sends it to the queue. In a peak the reply waits for neither, unless the
    /// queue is down.
    async fn settle(&self, credit: &Credit) -> CreditProgress {
        let is_in_peak = self.load.is_in_peak();
        let skips_ledger = (is_in_peak && !self.queues.is_unanswered())
            || self.ledger_writer.is_slow()
            || self.degradation.has_queued_credits();
        if !skips_ledger && let Some(progress) = self.try_book(credit).await {
            return progress;
        }

        let enqueued = tercet_runtime::spawn(self.clone().enqueue(*credit).in_current_span());
        if !is_in_peak {
            // A caller who sees "waiting" should find the credit in the queue. The send continues
            // after a timeout.
            let _ = timeout(QUEUE_CONFIRMATION_WAIT, enqueued).await;
        }
        CreditProgress::Waiting
    }

    /// Tries to book the credit. Returns `None` if it has not left the escrow within a short
    /// timeout.
    async fn try_book(&self, credit: &Credit) -> Option<CreditProgress> {
        match self.ledger_writer.credit(credit, IMMEDIATE_CREDIT_TIMEOUT).await {
            Ok(Booking::Settled) => {
                self.credit_status.mark_credited_later(credit.packet, credit.share);
                Some(CreditProgress::InWallet)
            }
            Ok(Booking::Suspended) => {
                self.credit_status.mark_credited_later(credit.packet, credit.share);
                Some(CreditProgress::LeftEscrow)
            }
            // The user's home sees the credit arrive, so the reply need not wait.
            Ok(Booking::Sent { index }) => {
                drop(tercet_runtime::spawn(self.clone().follow_delivery(*credit, index)));
                Some(CreditProgress::LeftEscrow)
            }
            Err(failure) => {
                if matches!(failure, Failure::Refused(_)) {
                    let packet = credit.packet.bits();
                    let share = credit.share;
                    tracing::error!(packet, share, %failure, "the ledger refuses a credit");
                }
                None
            }
        }
    }

    /// Marks a credit for another set once it is delivered, and queues it if that takes long.
    async fn follow_delivery(self, credit: Credit, index: u64) {
        if self.ledger_writer.wait_delivered(&credit, index, IMMEDIATE_CREDIT_TIMEOUT).await {
            self.credit_status.mark_credited_later(credit.packet, credit.share);
        } else {
            self.enqueue(credit).await;
        }
    }

    /// Sends the credit to the queue. The sweep does so later if this fails.
    async fn enqueue(self, credit: Credit) {
        match self.queues.send_credit(&credit).await {
            Ok(()) => self.credit_status.mark_queued_later(credit.packet, credit.share),
            Err(failure) => tracing::warn!(%failure, "the queue does not confirm a credit"),
        }
    }
}
