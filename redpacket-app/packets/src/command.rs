//! Commands, their replies, and the rows that each command may read.
//!
//! A duplicate of a command changes nothing and gets the first reply. There are five exceptions:
//!
//! - The reply of a `Tick` lists only the packets that this command closed.
//! - Each `MarkQueued` postpones the next retry of its credit.
//! - A `PutLogin` is refused once the login has been replaced again.
//! - A command for a packet is refused once the packet has been dropped.
//! - A change of a chat is applied again if its [`ChatChangeId`] is missing or forgotten. Otherwise
//!   it is refused with `NotMember` if its caller has left the chat since.

use redpacket_types::{AccountId, ChatId, Fen, OrderId, PacketId, UserId};
use tercet_machine::{Key, Tagged, TimestampMs};

use crate::chat_changes::{ChatChange, ChatChangeId};
use crate::claim::{Credit, Refund};
use crate::login::Login;
use crate::packet::{Audience, PacketPassphraseHash, PacketTerms, PacketType};
use crate::refusal::Refusal;
use crate::retention::SettledPacket;
use crate::rows;

/// An attempt to open a packet.
#[derive(Clone, Debug, PartialEq, Eq, bilrost::Message)]
pub struct OpenPacket {
    /// The packet.
    #[bilrost(1)]
    pub packet: PacketId,
    /// The user opening it.
    #[bilrost(2)]
    pub user: UserId,
    /// The user's [`crate::ChatMember::membership`] in the packet's chat, which the server has read
    /// in the user's home.
    #[bilrost(3)]
    pub membership: Option<u64>,
    /// The hash of the passphrase that the user entered.
    #[bilrost(4)]
    pub passphrase: Option<PacketPassphraseHash>,
    /// The user's displayed name.
    #[bilrost(5)]
    pub name: String,
}

/// A payment without a packet: the record that would have created the packet was lost.
#[derive(Clone, Copy, Debug, PartialEq, Eq, bilrost::Message)]
pub struct OrphanedPayment {
    /// The payment.
    #[bilrost(1)]
    pub order: OrderId,
    /// The sender of the packet.
    #[bilrost(2)]
    pub sender: UserId,
    /// The account that paid and will be refunded.
    #[bilrost(3)]
    pub payer: AccountId,
    /// The amount.
    #[bilrost(4)]
    pub total: Fen,
    /// As in [`Command::CreatePacket`].
    #[bilrost(5)]
    pub fence: u64,
}

impl OrphanedPayment {
    /// The missing packet.
    #[must_use]
    pub fn packet(&self) -> PacketId {
        PacketId::of_order(self.sender, self.order)
    }
}

/// A command to a shard of packets. The shard can check only its own users, so servers check that a
/// user of another set exists.
///
/// The "Refuses" lists name variants of [`Refusal`]. Those of [`Command::check_sizes`] come first.
#[derive(Clone, Debug, PartialEq, Eq, bilrost::Oneof)]
pub enum Command {
    /// Registers a user. Refuses: `AlreadyExists`.
    #[bilrost(tag(1), message)]
    RegisterUser {
        /// The user.
        #[bilrost(1)]
        user: UserId,
        /// The displayed name.
        #[bilrost(2)]
        name: String,
    },
    /// Creates a chat with its owner as first member. Refuses: `AlreadyExists`, `UserUnknown`.
    #[bilrost(tag(2), message)]
    CreateChat {
        /// The chat.
        #[bilrost(1)]
        chat: ChatId,
        /// The first member.
        #[bilrost(2)]
        owner: UserId,
        /// The displayed name.
        #[bilrost(3)]
        name: String,
        /// The owner's displayed name.
        #[bilrost(4)]
        owner_name: String,
        /// Identifies the repeats of this change.
        #[bilrost(5)]
        id: Option<ChatChangeId>,
    },
    /// Adds a user to a chat. Refuses: `UserUnknown`, `ChatUnknown`, `InvitationInvalid`,
    /// `ChatFull`.
    #[bilrost(tag(3), message)]
    JoinChat {
        /// The chat.
        #[bilrost(1)]
        chat: ChatId,
        /// The user.
        #[bilrost(2)]
        user: UserId,
        /// The [`crate::Chat::invitation`] whose code the user has shown.
        #[bilrost(3)]
        invitation: u64,
        /// The user's displayed name.
        #[bilrost(4)]
        name: String,
        /// Identifies the repeats of this change.
        #[bilrost(5)]
        id: Option<ChatChangeId>,
    },
    /// Creates a packet after it was paid for. Refuses: `AlreadyExists`, `CreationTooLate`; the
    /// refusals of [`crate::check_terms`]; `UserUnknown`.
    #[bilrost(tag(4), message)]
    CreatePacket {
        /// The packet.
        #[bilrost(1)]
        packet: PacketId,
        /// The terms of the packet.
        #[bilrost(2)]
        terms: Box<PacketTerms>,
        /// The number of packets that the shard had created before the server saw money in the
        /// packet's escrow. See [`crate::retention`].
        #[bilrost(3)]
        fence: u64,
        /// The members of its chat when it was paid for. Not used for a direct packet.
        #[bilrost(4)]
        audience: Audience,
    },
    /// Claims a share of the packet's money. A user that already has a share gets it again.
    /// Refuses: `PacketUnknown`, `UserUnknown`, `NotRecipient`, `WrongPassphrase`, `SoldOut`,
    /// `Expired`.
    #[bilrost(5)]
    OpenPacket(OpenPacket),
    /// Marks that the credit of a share (its transfer to the user's account) is in the message
    /// queue. Refuses: `ClaimUnknown`.
    #[bilrost(tag(6), message)]
    MarkQueued {
        /// The packet.
        #[bilrost(1)]
        packet: PacketId,
        /// The number of the share.
        #[bilrost(2)]
        share: u16,
    },
    /// Marks that the ledger has booked the credit of a share. Refuses: `ClaimUnknown`.
    #[bilrost(tag(7), message)]
    MarkCredited {
        /// The packet.
        #[bilrost(1)]
        packet: PacketId,
        /// The number of the share.
        #[bilrost(2)]
        share: u16,
    },
    /// Marks that the ledger has booked the refund. Refuses: `PacketUnknown`, `NothingToRefund`.
    #[bilrost(tag(8), message)]
    MarkRefunded {
        /// The packet.
        #[bilrost(1)]
        packet: PacketId,
    },
    /// Drops the listed packets that are settled.
    #[bilrost(tag(9), message)]
    DropPackets {
        /// The packets.
        #[bilrost(1)]
        packets: Vec<SettledPacket>,
        /// See [`crate::retention::DroppedPackets::audited`].
        #[bilrost(2)]
        audited: u64,
    },
    /// Closes the listed packets that have expired.
    #[bilrost(tag(10), message)]
    Tick {
        /// The packets.
        #[bilrost(1)]
        packets: Vec<PacketId>,
    },
    /// Creates a closed packet for a payment that has none, so that the payment is refunded. An
    /// existing packet is not changed. Refuses: `AlreadyExists`, `CreationTooLate`,
    /// `ShareBelowOneFen`, `ShareAboveLimit`, `UserUnknown`.
    #[bilrost(11)]
    RefundOrphanedPayment(OrphanedPayment),
    /// Writes the next revision of a user's login. Refuses: `UserUnknown`, `LoginChanged`.
    #[bilrost(tag(12), message)]
    PutLogin {
        /// The user.
        #[bilrost(1)]
        user: UserId,
        /// The login.
        #[bilrost(2)]
        login: Box<Login>,
    },
    /// Ends a user's own membership. Refuses: `SuccessorNeeded`.
    #[bilrost(tag(13), message)]
    LeaveChat {
        /// The chat.
        #[bilrost(1)]
        chat: ChatId,
        /// The user.
        #[bilrost(2)]
        user: UserId,
        /// The member who becomes the owner, if the user is the owner.
        #[bilrost(3)]
        successor: Option<UserId>,
        /// Identifies the repeats of this change.
        #[bilrost(4)]
        id: Option<ChatChangeId>,
    },
    /// Removes a member and replaces the invitation, which keeps its expiry. Refuses:
    /// `ChatUnknown`, `NotOwner`, `SuccessorNeeded`.
    #[bilrost(tag(14), message)]
    RemoveFromChat {
        /// The chat.
        #[bilrost(1)]
        chat: ChatId,
        /// The caller.
        #[bilrost(2)]
        owner: UserId,
        /// The member.
        #[bilrost(3)]
        user: UserId,
        /// Identifies the repeats of this change.
        #[bilrost(4)]
        id: Option<ChatChangeId>,
    },
    /// Replaces the invitation of a chat. Refuses: `ChatUnknown`, `NotOwner`.
    #[bilrost(tag(15), message)]
    ReplaceInvitation {
        /// The chat.
        #[bilrost(1)]
        chat: ChatId,
        /// The caller.
        #[bilrost(2)]
        owner: UserId,
        /// Identifies the repeats of this change.
        #[bilrost(3)]
        id: Option<ChatChangeId>,
    },
    /// Ends and drops a packet about which the ledger disagrees after a recovery. Does not drop it
    /// if more shares were claimed in the meantime. A read-only shard accepts only this command.
    #[bilrost(tag(16), message)]
    VoidPacket {
        /// The packet, or `None` if this shard has none.
        #[bilrost(1)]
        packet: Option<SettledPacket>,
        /// Replaces [`crate::retention::DroppedPackets::audited`], even if it is lower.
        #[bilrost(2)]
        audited: u64,
    },
}

tercet_machine::tagged_enum!(Command::MarkRefunded { packet });
impl Tagged for Command {}

impl Command {
    /// Describes the command, if it changes a chat and has an id.
    pub(crate) fn chat_change(&self) -> Option<ChatChange> {
        match *self {
            Self::CreateChat { chat, owner: caller, id, .. }
            | Self::JoinChat { chat, user: caller, id, .. }
            | Self::RemoveFromChat { chat, owner: caller, id, .. }
            | Self::ReplaceInvitation { chat, owner: caller, id } => {
                Some(ChatChange { chat, caller, id: id?, is_departure: false })
            }
            Self::LeaveChat { chat, user: caller, id, .. } => {
                Some(ChatChange { chat, caller, id: id?, is_departure: true })
            }
            _ => None,
        }
    }

    /// Adds the keys of all rows that the command may read.
    pub(crate) fn keys(&self, keys: &mut Vec<Key>) {
        if self.check_sizes().is_err() {
            return;
        }

        if let Some(ChatChange { chat, caller, .. }) = self.chat_change() {
            keys.extend([rows::chat_changes(caller), rows::member(chat, caller)]);
        }

        match self {
            Self::RegisterUser { user, .. } => keys.push(rows::user(*user)),
            Self::CreateChat { chat, owner, .. } => {
                keys.extend([rows::chat(*chat), rows::user(*owner), rows::chat_counter()]);
            }
            Self::JoinChat { chat, user, .. } | Self::RemoveFromChat { chat, user, .. } => {
                keys.extend([rows::chat(*chat), rows::user(*user), rows::member(*chat, *user)]);
                keys.push(rows::chat_counter());
            }
            Self::LeaveChat { chat, user, successor, .. } => {
                keys.extend([rows::chat(*chat), rows::member(*chat, *user)]);
                keys.extend(successor.map(|successor| rows::member(*chat, successor)));
            }
            Self::ReplaceInvitation { chat, .. } => {
                keys.extend([rows::chat(*chat), rows::chat_counter()]);
            }
            Self::CreatePacket { packet, terms, .. } => {
                keys.extend([rows::packet(*packet), rows::order(terms.order)]);
                keys.extend([rows::user(terms.sender), rows::dropped()]);
                if let PacketType::Direct { recipient } = terms.kind {
                    keys.push(rows::user(recipient));
                }
            }
            Self::OpenPacket(open) => {
                keys.extend([
                    rows::packet(open.packet),
                    rows::progress(open.packet),
                    rows::user(open.user),
                    rows::claim(open.packet, open.user),
                ]);
            }
            Self::MarkQueued { packet, share } | Self::MarkCredited { packet, share } => {
                keys.extend([rows::share(*packet, *share), rows::progress(*packet)]);
            }
            Self::MarkRefunded { packet } => keys.push(rows::progress(*packet)),
            Self::DropPackets { packets, .. } => {
                keys.push(rows::dropped());
                for packet in packets {
                    packet.add_keys(keys);
                }
            }
            Self::VoidPacket { packet, .. } => {
                keys.push(rows::dropped());
                if let Some(packet) = packet {
                    packet.add_keys(keys);
                }
            }
            Self::Tick { packets } => {
                for packet in packets {
                    keys.extend([rows::packet(*packet), rows::progress(*packet)]);
                }
            }
            Self::PutLogin { user, .. } => keys.extend([rows::user(*user), rows::login(*user)]),
            Self::RefundOrphanedPayment(payment) => {
                keys.extend([
                    rows::packet(payment.packet()),
                    rows::order(payment.order),
                    rows::user(payment.sender),
                    rows::dropped(),
                ]);
            }
        }
    }
}

/// The reply to a command.
#[derive(Clone, Debug, PartialEq, Eq, bilrost::Oneof)]
pub enum Reply {
    /// Nothing was changed.
    #[bilrost(0)]
    Refused(Refusal),
    /// The change was made, now or by an earlier command.
    #[bilrost(tag(1), message)]
    Done,
    /// The packet was created, now or by an earlier command.
    #[bilrost(tag(2), message)]
    Created {
        /// When it was created.
        #[bilrost(1)]
        created: TimestampMs,
        /// When it expires.
        #[bilrost(2)]
        expires: TimestampMs,
    },
    /// The user has this share.
    #[bilrost(3)]
    Opened(Credit),
    /// The refunds of the closed packets.
    #[bilrost(4)]
    Closed(Vec<Refund>),
}

tercet_machine::tagged_enum!(Reply::Done);
impl Tagged for Reply {}
