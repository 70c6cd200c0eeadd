//! A red packet is stored in two rows. [`Packet`] has the terms, which never change.
//! [`PacketProgress`] is a small row that changes each time a user claims a share of the money.
//!
//! ```text
//!  Live ──last share──> SoldOut
//!    └───expiry───────> RefundPending ──refund booked──> Refunded
//! ```
//!
//! Invariant: claimed shares + `left` + `refund` = total. `left` is 0 unless the packet is live.

use std::collections::BTreeSet;

use redpacket_types::{AccountId, ChatId, Fen, OrderId, SetId, UserId};
use tercet_machine::{Count as _, Tagged, TimestampMs};

use crate::refusal::Refusal;

/// The recipients of a packet, and how the total is divided.
#[derive(Clone, Debug, PartialEq, Eq, bilrost::Oneof)]
pub enum PacketType {
    /// One share for one user.
    #[bilrost(tag(1), message)]
    Direct {
        /// The user.
        #[bilrost(1)]
        recipient: UserId,
    },
    /// Equal shares for the members of a chat.
    #[bilrost(tag(2), message)]
    GroupEqual {
        /// The chat.
        #[bilrost(1)]
        chat: ChatId,
    },
    /// Random shares for the members of a chat.
    #[bilrost(tag(3), message)]
    GroupLucky {
        /// The chat.
        #[bilrost(1)]
        chat: ChatId,
    },
    /// Equal shares for selected members of a chat, one each.
    #[bilrost(tag(4), message)]
    Exclusive {
        /// The chat. All members see the packet.
        #[bilrost(1)]
        chat: ChatId,
        /// The members that can open it.
        #[bilrost(2)]
        users: BTreeSet<UserId>,
    },
}

tercet_machine::tagged_enum!(PacketType::Direct { recipient });

impl PacketType {
    /// The chat that shows the packet.
    #[must_use]
    pub const fn chat(&self) -> Option<ChatId> {
        match self {
            Self::Direct { .. } => None,
            Self::GroupEqual { chat }
            | Self::GroupLucky { chat }
            | Self::Exclusive { chat, .. } => Some(*chat),
        }
    }

    /// Whether the shares are random.
    #[must_use]
    pub const fn is_lucky(&self) -> bool {
        matches!(self, Self::GroupLucky { .. })
    }

    /// Whether `user` can open the packet. `is_member` is whether the user is in
    /// [`PacketType::chat`].
    #[must_use]
    pub fn is_recipient(&self, user: UserId, is_member: bool) -> bool {
        match self {
            Self::Direct { recipient } => *recipient == user,
            Self::GroupEqual { .. } | Self::GroupLucky { .. } => is_member,
            Self::Exclusive { users, .. } => is_member && users.contains(&user),
        }
    }
}

/// The SHA-256 digest of a packet's passphrase, calculated by the server.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct PacketPassphraseHash(pub [u8; 32]);

tercet_machine::newtype!(PacketPassphraseHash([u8; 32]));

/// The terms of a packet: everything that is fixed when it is sent. A repeated `CreatePacket` must
/// have the same terms.
#[derive(Clone, Debug, PartialEq, Eq, bilrost::Message)]
pub struct PacketTerms {
    /// The order that paid for the packet.
    #[bilrost(1)]
    pub order: OrderId,
    /// The sender.
    #[bilrost(2)]
    pub sender: UserId,
    /// The account that paid, and that receives the refund.
    #[bilrost(3)]
    pub payer: AccountId,
    /// The recipients, and how the total is divided.
    #[bilrost(4)]
    pub kind: PacketType,
    /// The amount of the whole packet. It must be between 1 and 20,000 fen per share.
    #[bilrost(5)]
    pub total: Fen,
    /// Number of shares, 1 to 100.
    #[bilrost(6)]
    pub shares: u16,
    /// The greeting.
    #[bilrost(7)]
    pub greeting: String,
    /// The name of the cover picture; empty for the default.
    #[bilrost(8)]
    pub cover: String,
    /// The passphrase that is needed to open the packet.
    #[bilrost(9)]
    pub passphrase: Option<PacketPassphraseHash>,
    /// Time from creation to expiry.
    #[bilrost(10)]
    pub lifetime_ms: u64,
    /// The id under which the sender knows the order; see [`OrderId::of_sender`].
    #[bilrost(11)]
    pub reference: OrderId,
}

impl Tagged for PacketTerms {}

impl PacketTerms {
    /// Whether [`crate::Command::RefundOrphanedPayment`] created the packet. Such a packet has a
    /// lifetime of zero.
    #[must_use]
    pub const fn is_orphaned(&self) -> bool {
        self.lifetime_ms == 0
    }
}

/// Who sees a packet.
#[derive(Clone, Debug, Default, PartialEq, Eq, bilrost::Message)]
pub struct Audience {
    /// The newest membership in its chat when it was sent. Later members can neither see nor open
    /// it.
    #[bilrost(1)]
    pub last_membership: u64,
    /// The sets of the members, or of the recipient. A stored packet omits its own set.
    #[bilrost(2)]
    pub sets: BTreeSet<SetId>,
}

/// A packet.
#[derive(Clone, Debug, PartialEq, Eq, bilrost::Message)]
pub struct Packet {
    /// When it was created.
    #[bilrost(1)]
    pub created: TimestampMs,
    /// Its terms.
    #[bilrost(2)]
    pub terms: PacketTerms,
    /// Its position among all packets that the shard has created, from 1.
    #[bilrost(3)]
    pub number: u64,
    /// Who sees it.
    #[bilrost(4)]
    pub audience: Audience,
    /// The sender's displayed name.
    #[bilrost(5)]
    pub sender_name: String,
}

impl Tagged for Packet {}

impl Packet {
    /// Whether a member of the packet's chat with this membership had joined when it was sent.
    #[must_use]
    pub fn was_sent_to(&self, membership: Option<u64>) -> bool {
        membership.is_some_and(|membership| membership <= self.audience.last_membership)
    }

    /// Whether `user` can open the packet, which is stored in `own_set`.
    ///
    /// `membership` is read from the user's home, which may not know yet that it has ended. So the
    /// user's set must also be in the audience: a set without a copy of the packet could not store
    /// the receipt.
    pub(crate) fn admits(&self, own_set: SetId, user: UserId, membership: Option<u64>) -> bool {
        let is_known_in_users_set =
            user.set() == own_set || self.audience.sets.contains(&user.set());
        is_known_in_users_set && self.terms.kind.is_recipient(user, self.was_sent_to(membership))
    }

    /// Whether the list of its recipient or chat is in `own_set`, the packet's set.
    pub(crate) fn is_listed_in(&self, own_set: SetId) -> bool {
        match self.terms.kind {
            PacketType::Direct { recipient } => recipient.set() == own_set,
            PacketType::GroupEqual { .. }
            | PacketType::GroupLucky { .. }
            | PacketType::Exclusive { .. } => true,
        }
    }

    /// The time from which the packet cannot be opened.
    #[must_use]
    pub const fn expires(&self) -> TimestampMs {
        self.created.plus(self.terms.lifetime_ms)
    }
}

/// The phase of a packet.
#[derive(Clone, Copy, Debug, PartialEq, Eq, bilrost::Enumeration)]
pub enum PacketPhase {
    /// The packet has unclaimed shares and is not closed.
    Live = 1,
    /// All shares are claimed.
    SoldOut = 2,
    /// The packet was closed with money left, and the ledger has not booked the refund yet.
    RefundPending = 3,
    /// The packet was closed, and the ledger has booked the refund.
    Refunded = 4,
}

bilrost::empty_state_via_for_overwrite!(PacketPhase);

/// The largest claimed share. In a tie, the first one wins.
#[derive(Clone, Copy, Debug, PartialEq, Eq, bilrost::Message)]
pub struct LargestShare {
    /// The number of the share.
    #[bilrost(1)]
    pub share: u16,
    /// The amount.
    #[bilrost(2)]
    pub fen: Fen,
    /// The user with this share.
    #[bilrost(3)]
    pub user: UserId,
}

/// When a packet became settled, see [`PacketProgress::is_settled`].
#[derive(Clone, Copy, Debug, PartialEq, Eq, bilrost::Message)]
pub struct Settled {
    /// Its position among all settled packets of the shard, from 1.
    #[bilrost(1)]
    pub number: u64,
    /// The time.
    #[bilrost(2)]
    pub at: TimestampMs,
}

/// The part of a packet that changes.
#[derive(Clone, Copy, Debug, PartialEq, Eq, bilrost::Message)]
pub struct PacketProgress {
    /// Number of claimed shares.
    #[bilrost(1)]
    pub taken: u16,
    /// The amount that can still be claimed.
    #[bilrost(2)]
    pub left: Fen,
    /// The unclaimed amount that goes back to the payer, whether or not the ledger has booked it.
    #[bilrost(3)]
    pub refund: Fen,
    /// The phase.
    #[bilrost(4)]
    pub phase: PacketPhase,
    /// When the packet was sold out or closed; 0 while it is live.
    #[bilrost(5)]
    pub ended: TimestampMs,
    /// The largest share so far.
    #[bilrost(6)]
    pub largest: Option<LargestShare>,
    /// Number of claimed shares that the ledger has credited.
    #[bilrost(7)]
    pub credited: u16,
    /// Set once the last of the packet's money is marked as booked.
    #[bilrost(8)]
    pub settled: Option<Settled>,
}

impl Tagged for PacketProgress {}

impl PacketProgress {
    /// The progress of a new packet.
    #[must_use]
    pub const fn new(total: Fen) -> Self {
        Self {
            taken: 0,
            left: total,
            refund: Fen::ZERO,
            phase: PacketPhase::Live,
            ended: TimestampMs(0),
            largest: None,
            credited: 0,
            settled: None,
        }
    }

    /// Whether the packet has ended, and the ledger has booked all its credits and its refund.
    #[must_use]
    pub const fn is_settled(&self) -> bool {
        matches!(self.phase, PacketPhase::SoldOut | PacketPhase::Refunded)
            && self.credited == self.taken
    }

    /// Number of unclaimed shares, even if the packet is closed.
    #[must_use]
    pub fn shares_left(&self, packet: &Packet) -> u16 {
        packet.terms.shares.minus(self.taken)
    }

    /// Checks that a share can be claimed at `now`. Refuses: `SoldOut`, `Expired`.
    ///
    /// Invariant: once a packet returns one of these refusals, it always returns the same one.
    /// `SoldOut` is checked first, so it does not turn into `Expired` later.
    pub fn check_available(&self, packet: &Packet, now: TimestampMs) -> Result<(), Refusal> {
        if self.phase == PacketPhase::SoldOut {
            return Err(Refusal::SoldOut);
        }
        if self.phase != PacketPhase::Live || now >= packet.expires() {
            return Err(Refusal::Expired);
        }
        Ok(())
    }

    /// Assigns the next share to `user` and returns its number.
    pub(crate) fn claim(
        &mut self,
        packet: &Packet,
        user: UserId,
        fen: Fen,
        now: TimestampMs,
    ) -> u16 {
        self.taken.increase(1);
        self.left = self.left.minus(fen);
        if self.largest.is_none_or(|largest| fen > largest.fen) {
            self.largest = Some(LargestShare { share: self.taken, fen, user });
        }

        if self.shares_left(packet) == 0 {
            assert!(self.left == Fen::ZERO, "the last share must take all remaining money");
            self.phase = PacketPhase::SoldOut;
            self.ended = now;
        }
        self.taken
    }

    /// Closes a live packet. The unclaimed money becomes the refund.
    pub(crate) const fn close(&mut self, now: TimestampMs) {
        self.refund = self.left;
        self.left = Fen::ZERO;
        self.phase = PacketPhase::RefundPending;
        self.ended = now;
    }

    /// The user with the largest share. Returns `None` unless the packet has at least two random
    /// shares and all of them are claimed.
    #[must_use]
    pub fn luckiest(&self, packet: &Packet) -> Option<UserId> {
        let has_several_random_shares = packet.terms.kind.is_lucky() && packet.terms.shares > 1;
        if !has_several_random_shares || self.phase != PacketPhase::SoldOut {
            return None;
        }
        self.largest.map(|largest| largest.user)
    }
}
