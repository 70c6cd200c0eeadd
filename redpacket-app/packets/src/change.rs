//! Maps a changed row to the data that a client has to read again, so that servers can notify
//! clients.

use bytes::Bytes;
use redpacket_types::{ChatId, PacketId, UserId};
use tercet_machine::{Layout, Reader, TimestampMs};

use crate::rows;

/// Data that a client shows, and that has changed. Clients must be notified in the order of the
/// variants: changes of what a user may see come first.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub enum Change {
    /// A session of the user may have ended.
    Login(UserId),
    /// The user has joined or left a chat.
    Memberships(UserId),
    /// The name of a chat, or the number of its members.
    Chat(ChatId),
    /// A packet is new, has entered another phase, or was dropped.
    Packet(PacketId),
    /// The share of a user.
    Claim(PacketId, UserId),
}

impl Change {
    /// The change that writes or deletes the row with this key, or `None` if no client shows that
    /// row.
    #[must_use]
    pub fn of_row(key: &[u8]) -> Option<Self> {
        let (tag, rest) = key.split_first()?;
        match *tag {
            rows::LOGIN => decode(rest).map(Self::Login),
            rows::CHAT_OF => decode(rest).map(Self::Memberships),
            rows::CHAT | rows::CHAT_COPY => decode(rest).map(Self::Chat),
            rows::PACKET | rows::COPY => decode(rest).map(Self::Packet),
            // Each change of the phase adds the packet to one of these indexes, or removes it.
            rows::EXPIRY | rows::REFUND => {
                decode(rest).map(|(_, packet): (TimestampMs, _)| Self::Packet(packet))
            }
            rows::CLAIM | rows::RECEIPT => decode(rest).map(|(id, user)| Self::Claim(id, user)),
            _ => None,
        }
    }
}

/// Decodes the beginning of a key.
fn decode<T: Layout>(key: &[u8]) -> Option<T> {
    T::decode(&mut Reader::new(Bytes::copy_from_slice(key))).ok()
}
