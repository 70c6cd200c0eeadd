//! Notices: what a packet shard tells the packet shards of other sets, through its outbox.
//!
//! ```text
//!  set of a packet ── Sent, Dropped ──────> each other set with recipients: a copy of the packet
//!                  └─ Claimed, Luckiest ──> the user's home: a receipt, and the yearly totals
//!  set of a chat ──── Chat ───────────────> each other set with members: a copy of the chat
//! ```
//!
//! So a user's home answers all lists from its own rows. A copy has a packet's terms, but not its
//! progress: that would double the notices of each packet. No money depends on a notice.
//!
//! The notices from one set to another arrive in order. After a recovery one may arrive twice, or
//! be lost. A recovered source may also have forgotten a packet or a claim, which then happens
//! again at another time. The new one replaces the old one.

use bytes::Bytes;
use redpacket_types::{ChatId, Fen, PacketId, SetId, UserId};
use tercet_machine::{Count as _, Key, Layout as _, Tagged, TimestampMs};

use crate::chat::{self, Chat};
use crate::claim::Claim;
use crate::limits::{MAX_SHARE_FEN, MIN_SHARE_FEN};
use crate::machine::CommandContext;
use crate::packet::Packet;
use crate::recovery::note_lost_notices;
use crate::rows;
use crate::user::User;

/// A record of the outbox.
#[derive(Clone, Debug, PartialEq, Eq, bilrost::Oneof)]
pub enum Notice {
    /// A packet was sent to users of the target.
    #[bilrost(tag(1), message)]
    Sent {
        /// Its id.
        #[bilrost(1)]
        id: PacketId,
        /// The packet, without the sets of its audience.
        #[bilrost(2)]
        packet: Box<Packet>,
    },
    /// A user of the target has claimed a share.
    #[bilrost(tag(2), message)]
    Claimed {
        /// The packet.
        #[bilrost(1)]
        packet: PacketId,
        /// The user.
        #[bilrost(2)]
        user: UserId,
        /// The share.
        #[bilrost(3)]
        claim: Claim,
    },
    /// A packet is sold out, and a user of the target has its largest share.
    #[bilrost(tag(3), message)]
    Luckiest {
        /// The packet.
        #[bilrost(1)]
        packet: PacketId,
        /// The user.
        #[bilrost(2)]
        user: UserId,
        /// The year in which it counts.
        #[bilrost(3)]
        year: u16,
    },
    /// A packet was dropped.
    #[bilrost(tag(4), message)]
    Dropped {
        /// The packet.
        #[bilrost(1)]
        packet: PacketId,
        /// The target's users with a share, and when they claimed it.
        #[bilrost(2)]
        claims: Vec<(UserId, TimestampMs)>,
    },
    /// A chat has changed.
    #[bilrost(tag(5), message)]
    Chat {
        /// Its id.
        #[bilrost(1)]
        id: ChatId,
        /// The chat, or `None` if the target has no more members.
        #[bilrost(2)]
        chat: Option<Chat>,
        /// The user of the target who has joined or left.
        #[bilrost(3)]
        user: Option<UserId>,
        /// That user's membership, or `None` if it has ended.
        #[bilrost(4)]
        membership: Option<u64>,
    },
    /// The source was recovered, and may have forgotten notices.
    #[bilrost(tag(6), message)]
    Recovered,
}

tercet_machine::tagged_enum!(Notice::Dropped { packet, claims });
impl Tagged for Notice {}

/// A user's share of a packet of another set.
#[derive(Clone, Copy, Debug, PartialEq, Eq, bilrost::Message)]
pub struct Receipt {
    /// The share.
    #[bilrost(1)]
    pub claim: Claim,
    /// Whether it is known to be the largest one.
    #[bilrost(2)]
    pub is_luckiest: bool,
}

impl Tagged for Receipt {}

/// Why a shard rejects a notice.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum NoticeError {
    /// No packet can have a share of this amount. It could overflow a total.
    ShareOutOfRange(Fen),
}

impl core::fmt::Display for NoticeError {
    fn fmt(&self, f: &mut core::fmt::Formatter<'_>) -> core::fmt::Result {
        match self {
            Self::ShareOutOfRange(fen) => write!(f, "a share of {fen} is outside the limits"),
        }
    }
}

impl core::error::Error for NoticeError {}

impl Notice {
    /// Checks a notice from another shard before it is applied.
    pub(crate) fn check(&self) -> Result<(), NoticeError> {
        if let Self::Claimed { claim, .. } = self
            && !(MIN_SHARE_FEN..=MAX_SHARE_FEN).contains(&claim.fen.0)
        {
            return Err(NoticeError::ShareOutOfRange(claim.fen));
        }
        Ok(())
    }

    /// Posts the notice to another set.
    pub(crate) fn post(&self, context: &mut CommandContext<'_>, target: SetId) {
        context.rows.post(target.packet_shard(), self.to_bytes());
    }

    /// Adds the keys of all rows that [`Self::apply`] may read.
    pub(crate) fn keys(&self, keys: &mut Vec<Key>) {
        match *self {
            Self::Sent { id, .. } => keys.extend([rows::copy(id), rows::dropped_copies(id.set())]),
            Self::Chat { .. } | Self::Recovered => {}
            Self::Claimed { packet, user, .. } => {
                keys.extend([rows::copy(packet), rows::receipt(packet, user), rows::user(user)]);
            }
            Self::Luckiest { packet, user, year } => {
                keys.extend([rows::receipt(packet, user), rows::luckiest_in(user, year)]);
            }
            Self::Dropped { packet, ref claims } => {
                keys.extend([rows::copy(packet), rows::dropped_copies(packet.set())]);
                keys.extend(claims.iter().map(|(user, _)| rows::receipt(packet, *user)));
            }
        }
    }

    /// Applies the notice in its target shard.
    pub(crate) fn apply(self, context: &mut CommandContext<'_>) {
        match self {
            Self::Sent { id, packet } => add_copy(context, id, &packet),
            Self::Claimed { packet, user, claim } => add_receipt(context, packet, user, claim),
            Self::Luckiest { packet, user, year } => mark_luckiest(context, packet, user, year),
            Self::Dropped { packet, claims } => drop_copy(context, packet, &claims),
            Self::Recovered => note_lost_notices(context),
            Self::Chat { id, chat, user, membership } => {
                match chat {
                    Some(chat) => context.rows.put(rows::chat_copy(id), chat.to_bytes()),
                    None => context.rows.delete(rows::chat_copy(id)),
                }
                if let Some(user) = user {
                    chat::set_membership(context, id, user, membership);
                }
            }
        }
    }
}

/// The creation time of the newest packet of `source` whose copy was dropped.
fn newest_dropped(context: &CommandContext<'_>, source: SetId) -> TimestampMs {
    rows::get(context.rows, &rows::dropped_copies(source)).unwrap_or_default()
}

fn add_copy(context: &mut CommandContext<'_>, id: PacketId, packet: &Packet) {
    // A packet that is not newer than a dropped one is a duplicate. If its copy were stored again,
    // its shares would count twice.
    if packet.created <= newest_dropped(context, id.set()) {
        return;
    }

    // A recovered source may create a packet again, at another time.
    if let Some(forgotten) = rows::get::<Packet>(context.rows, &rows::copy(id)) {
        context.rows.delete(rows::recipient_list_entry(&forgotten, id));
    }
    context.rows.put(rows::copy(id), packet.to_bytes());
    context.rows.put(rows::recipient_list_entry(packet, id), Bytes::new());
}

fn add_receipt(context: &mut CommandContext<'_>, packet: PacketId, id: UserId, claim: Claim) {
    let key = rows::receipt(packet, id);
    let is_known =
        rows::get::<Receipt>(context.rows, &key).is_some_and(|receipt| receipt.claim == claim);
    // Without a copy of the packet, nothing would ever list or delete the receipt.
    if is_known || context.rows.get(&rows::copy(packet)).is_none() {
        return;
    }
    let Some(mut user) = rows::get::<User>(context.rows, &rows::user(id)) else { return };

    // A recovered source may have forgotten an earlier claim of this user.
    delete_receipt(context, packet, id);
    user.count_received(claim.fen, claim.claimed);
    context.counts.imported.add(claim.fen);

    context.rows.put(rows::user(id), user.to_bytes());
    context.rows.put(key, Receipt { claim, is_luckiest: false }.to_bytes());
    context.rows.put(rows::listed(rows::RECEIVED, id.0, claim.claimed, packet), Bytes::new());
}

fn delete_receipt(context: &mut CommandContext<'_>, packet: PacketId, user: UserId) {
    let key = rows::receipt(packet, user);
    if let Some(Receipt { claim, .. }) = rows::get(context.rows, &key) {
        context.rows.delete(key);
        context.rows.delete(rows::listed(rows::RECEIVED, user.0, claim.claimed, packet));
    }
}

fn mark_luckiest(context: &mut CommandContext<'_>, packet: PacketId, user: UserId, year: u16) {
    let key = rows::receipt(packet, user);
    if let Some(receipt) = rows::get::<Receipt>(context.rows, &key)
        && !receipt.is_luckiest
    {
        context.rows.put(key, Receipt { is_luckiest: true, ..receipt }.to_bytes());
        context.count_luckiest(user, year);
        context.counts.imported_luckiest.increase(1);
    }
}

fn drop_copy(context: &mut CommandContext<'_>, id: PacketId, claims: &[(UserId, TimestampMs)]) {
    let Some(packet) = rows::get::<Packet>(context.rows, &rows::copy(id)) else { return };

    let newest = newest_dropped(context, id.set()).max(packet.created);
    context.rows.put(rows::dropped_copies(id.set()), newest.to_bytes());

    context.rows.delete(rows::copy(id));
    context.rows.delete(rows::recipient_list_entry(&packet, id));
    for (user, _) in claims {
        delete_receipt(context, id, *user);
    }
}
