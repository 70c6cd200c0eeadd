//! Totals over all users, chats and packets of one shard. They are the only state that the
//! state machine keeps in memory.
//!
//! Invariant: `left` + `claimed` + `refunding` + `refunded` = `sent`.

use redpacket_types::{Fen, PacketId};
use tercet_machine::{Count as _, Tagged};

use crate::claim::{CreditState, Share};
use crate::packet::PacketPhase;
use crate::read::PacketView;

/// The amounts of all packets of a shard.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, bilrost::Message)]
pub struct PacketAmounts {
    /// The total of all packets ever created.
    #[bilrost(1)]
    pub sent: Fen,
    /// The unclaimed money in live packets: those that are neither sold out nor closed.
    #[bilrost(2)]
    pub left: Fen,
    /// The total of all claimed shares.
    #[bilrost(3)]
    pub claimed: Fen,
    /// The part of `claimed` that the ledger has not booked.
    #[bilrost(4)]
    pub uncredited: Fen,
    /// Refunds that the ledger has not booked.
    #[bilrost(5)]
    pub refunding: Fen,
    /// Booked refunds.
    #[bilrost(6)]
    pub refunded: Fen,
}

/// Shares whose packet and user are in different sets.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, bilrost::Message)]
pub struct ForeignShares {
    /// Their number.
    #[bilrost(1)]
    pub shares: u64,
    /// Their amount.
    #[bilrost(2)]
    pub fen: Fen,
}

impl ForeignShares {
    pub(crate) fn add(&mut self, fen: Fen) {
        self.shares.increase(1);
        self.fen = self.fen.plus(fen);
    }
}

/// The counts of a shard.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, bilrost::Message)]
pub struct PacketCounts {
    /// Registered users.
    #[bilrost(1)]
    pub users: u64,
    /// Chats.
    #[bilrost(2)]
    pub chats: u64,
    /// Packets ever created.
    #[bilrost(3)]
    pub packets: u64,
    /// Live packets.
    #[bilrost(4)]
    pub live: u64,
    /// Claimed shares.
    #[bilrost(5)]
    pub claims: u64,
    /// Claimed shares that the ledger has not credited.
    #[bilrost(6)]
    pub uncredited: u64,
    /// Refunds that the ledger has not booked.
    #[bilrost(7)]
    pub refunds: u64,
    /// The totals in fen.
    #[bilrost(8)]
    pub fen: PacketAmounts,
    /// Packets that were ever settled.
    #[bilrost(9)]
    pub settled: u64,
    /// Packets that were dropped. They are still part of the other counts.
    #[bilrost(10)]
    pub dropped: u64,
    /// Shares that were credited after they were in the queue.
    #[bilrost(11)]
    pub credited_from_queue: u64,
    /// The longest time from a claim until it was marked as credited.
    #[bilrost(12)]
    pub longest_wait_ms: u64,
    /// The part of the claimed shares that users of other sets have.
    #[bilrost(13)]
    pub exported: ForeignShares,
    /// What users of this set have claimed from packets of other sets.
    #[bilrost(14)]
    pub imported: ForeignShares,
    /// How many of those were the largest share of their packet.
    #[bilrost(15)]
    pub imported_luckiest: u64,
}

impl Tagged for PacketCounts {}

impl PacketCounts {
    /// Counts a new packet.
    pub(crate) fn create(&mut self, total: Fen) {
        self.packets.increase(1);
        self.live.increase(1);
        self.fen.sent = self.fen.sent.plus(total);
        self.fen.left = self.fen.left.plus(total);
    }

    /// Counts a claimed share.
    pub(crate) fn claim(&mut self, packet: PacketId, &Share { user, fen, .. }: &Share) {
        if user.set() != packet.set() {
            self.exported.add(fen);
        }

        self.claims.increase(1);
        self.uncredited.increase(1);
        self.fen.left = self.fen.left.minus(fen);
        self.fen.claimed = self.fen.claimed.plus(fen);
        self.fen.uncredited = self.fen.uncredited.plus(fen);
    }

    /// Counts a claimed share that the ledger has paid to its user.
    pub(crate) fn credit(&mut self, share: &Share) {
        self.uncredited.decrease(1);
        self.fen.uncredited = self.fen.uncredited.minus(share.fen);

        if share.state == CreditState::CreditedFromQueue {
            self.credited_from_queue.increase(1);
        }
        self.longest_wait_ms = self.longest_wait_ms.max(share.since.since(share.claimed));
    }

    /// Counts a packet that has sold out: all its shares are claimed.
    pub(crate) fn sell_out(&mut self) {
        self.live.decrease(1);
    }

    /// Counts a packet that was closed. Its unclaimed money becomes a pending refund.
    pub(crate) fn close(&mut self, refund: Fen) {
        self.live.decrease(1);
        self.refunds.increase(1);
        self.fen.left = self.fen.left.minus(refund);
        self.fen.refunding = self.fen.refunding.plus(refund);
    }

    /// Counts a pending refund that the ledger has booked.
    pub(crate) fn refund(&mut self, fen: Fen) {
        self.refunds.decrease(1);
        self.fen.refunding = self.fen.refunding.minus(fen);
        self.fen.refunded = self.fen.refunded.plus(fen);
    }

    /// Counts a packet that has become settled.
    pub(crate) fn settle(&mut self) {
        self.settled.increase(1);
    }

    /// Counts a packet that was dropped.
    pub(crate) fn drop_packet(&mut self) {
        self.dropped.increase(1);
    }

    /// Counts everything that has happened to a packet so far.
    pub(crate) fn add_packet(&mut self, view: &PacketView) {
        self.create(view.packet.terms.total);
        for share in &view.shares {
            self.claim(view.id, share);
            if share.is_credited() {
                self.credit(share);
            }
        }

        if view.progress.settled.is_some() {
            self.settle();
        }
        match view.progress.phase {
            PacketPhase::Live => {}
            PacketPhase::SoldOut => self.sell_out(),
            PacketPhase::RefundPending => self.close(view.progress.refund),
            PacketPhase::Refunded => {
                self.close(view.progress.refund);
                self.refund(view.progress.refund);
            }
        }
    }
}
