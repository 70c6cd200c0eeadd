//! Decodes the requests of phones: from JSON and queries to the types of the state machines.
//!
//! The input is untrusted, so these functions are fuzzed. They depend on few other modules, so that
//! the fuzz targets can include this file.

use std::collections::BTreeSet;

use bytes::Bytes;
use redpacket_packets::limits::DEFAULT_LIFETIME_MS;
use redpacket_packets::lists::ListCursor;
use redpacket_packets::{
    ChatId, Fen, OrderId, PacketId, PacketPassphraseHash, PacketTerms, PacketType, UserId,
};
use serde::Deserialize;
use sha2::{Digest as _, Sha256};
use tercet_machine::Layout as _;

use crate::failure::RequestError;

/// A decoded field.
type Decoded<T> = Result<T, RequestError>;

/// The query of a `GET`. Each call uses some of the fields.
#[derive(Default, Deserialize)]
#[serde(default, deny_unknown_fields)]
pub(super) struct PhoneQuery {
    pub(super) user: String,
    pub(super) chat: String,
    pub(super) invitation: String,
    /// The content of a QR code.
    pub(super) text: String,
    pub(super) packet: String,
    pub(super) order: String,
    pub(super) cursor: String,
    pub(super) limit: u32,
    /// Whether the user may have a share of the packet.
    pub(super) opened: Option<bool>,
}

/// The body of a `POST`. Each call uses some of the fields.
#[derive(Default, Deserialize)]
#[serde(default, deny_unknown_fields)]
pub(super) struct PhoneCommand {
    pub(super) user: String,
    pub(super) name: String,
    pub(super) fund_fen: i64,
    pub(super) chat: String,
    pub(super) invitation: String,
    pub(super) member: String,
    /// The id of a change of a chat.
    pub(super) id: String,
    pub(super) packet: String,
    pub(super) passphrase: String,
}

/// The body of a request to send a packet.
#[derive(Default, Deserialize)]
#[serde(default, deny_unknown_fields)]
pub(super) struct NewPacket {
    pub(super) user: String,
    pub(super) order: String,
    kind: String,
    chat: String,
    recipients: Vec<String>,
    total_fen: i64,
    shares: u32,
    greeting: String,
    cover: String,
    passphrase: String,
    lifetime_ms: u64,
    pub(super) pay_password: String,
}

impl NewPacket {
    /// Everything that the sender has chosen. Refuses: `BadId`, `BadKind`, `BadField`.
    pub(super) fn terms(&self, sender: UserId) -> Decoded<PacketTerms> {
        let reference = OrderId(id(&self.order)?);
        Ok(PacketTerms {
            order: OrderId::of_sender(sender, reference),
            reference,
            sender,
            payer: sender.account(),
            kind: self.kind()?,
            total: Fen(self.total_fen),
            shares: u16::try_from(self.shares).map_err(|_| RequestError::BadField)?,
            greeting: self.greeting.clone(),
            cover: self.cover.clone(),
            passphrase: passphrase(&self.passphrase),
            lifetime_ms: if self.lifetime_ms == 0 { DEFAULT_LIFETIME_MS } else { self.lifetime_ms },
        })
    }

    fn kind(&self) -> Decoded<PacketType> {
        let recipients = self.recipients.iter().map(|recipient| user(recipient));
        let recipients = recipients.collect::<Decoded<Vec<_>>>()?;

        match (self.kind.as_str(), recipients.as_slice()) {
            ("direct", [recipient]) if self.chat.is_empty() => {
                Ok(PacketType::Direct { recipient: *recipient })
            }
            ("equal", []) => Ok(PacketType::GroupEqual { chat: chat(&self.chat)? }),
            ("lucky", []) => Ok(PacketType::GroupLucky { chat: chat(&self.chat)? }),
            ("exclusive", [_, ..]) => {
                let users = BTreeSet::from_iter(recipients);
                Ok(PacketType::Exclusive { chat: chat(&self.chat)?, users })
            }
            _ => Err(RequestError::BadKind),
        }
    }
}

/// An id of 32 hexadecimal digits. Refuses: `BadId`.
pub(super) fn id(digits: &str) -> Decoded<u128> {
    // The decoder would also accept 32 digits after "0x".
    if digits.len() != 32 {
        return Err(RequestError::BadId);
    }
    const_hex::decode_to_array(digits).map(u128::from_be_bytes).map_err(|_| RequestError::BadId)
}

/// An id, or `None` for the empty string. Refuses: `BadId`.
pub(super) fn optional_id(digits: &str) -> Decoded<Option<u128>> {
    if digits.is_empty() {
        return Ok(None);
    }
    id(digits).map(Some)
}

/// Refuses: `BadId`.
pub(super) fn user(digits: &str) -> Decoded<UserId> {
    id(digits).map(UserId)
}

/// Refuses: `BadId`.
pub(super) fn packet(digits: &str) -> Decoded<PacketId> {
    id(digits).map(PacketId::new)
}

/// Refuses: `BadId`.
pub(super) fn chat(digits: &str) -> Decoded<ChatId> {
    id(digits).map(ChatId)
}

/// The cursor of a page, or `None` for the first page. Refuses: `BadField`.
pub(super) fn cursor(digits: &str) -> Decoded<Option<ListCursor>> {
    if digits.is_empty() {
        return Ok(None);
    }
    let bytes = const_hex::decode(digits).map_err(|_| RequestError::BadField)?;
    ListCursor::from_bytes(&Bytes::from(bytes)).map(Some).map_err(|_| RequestError::BadField)
}

/// The hash of a packet's passphrase, or `None` if the passphrase is empty.
pub(super) fn passphrase(text: &str) -> Option<PacketPassphraseHash> {
    if text.is_empty() {
        return None;
    }
    Some(PacketPassphraseHash(Sha256::digest(text).into()))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn id_has_exactly_32_hexadecimal_digits() {
        assert_eq!(id("00000000000000000000000000000001"), Ok(1));
        for invalid in [
            "",
            "1",
            "g0000000000000000000000000000001",
            "+0000000000000000000000000000001",
            "000000000000000000000000000000001",
            "0x000000000000000000000000000001",
            "0x00000000000000000000000000000001",
        ] {
            assert_eq!(id(invalid), Err(RequestError::BadId), "{invalid}");
        }
    }

    #[test]
    fn cursor_has_a_time_and_a_packet() {
        assert!(matches!(cursor(&"00".repeat(24)), Ok(Some(_))));
        assert_eq!(cursor(""), Ok(None));
        for invalid in ["00ff10", &"0g".repeat(24)] {
            assert_eq!(cursor(invalid), Err(RequestError::BadField), "{invalid}");
        }
    }
}
