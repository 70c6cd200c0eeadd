//! The parameters of the calls that have many.

use serde::{Deserialize, Serialize};

use crate::transfer::Id;

/// Who may open a packet, and how it is divided.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Deserialize, Serialize)]
#[serde(rename_all = "lowercase")]
pub enum PacketKind {
    /// One share for one user.
    Direct,
    /// Equal shares for the members of a chat.
    Equal,
    /// Shares of random size for the members of a chat.
    #[default]
    Lucky,
    /// One equal share for each named member of a chat.
    Exclusive,
}

/// A packet to send.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct NewPacket {
    /// The id of the payment. The packet's id is derived from it.
    pub order: Id,
    /// The kind of packet.
    pub kind: PacketKind,
    /// The chat that shows it. A direct packet has none.
    pub chat: Option<Id>,
    /// The recipient of a direct packet, or the members that an exclusive one names.
    pub recipients: Vec<Id>,
    /// The total: 1 to 20,000 fen for each share.
    pub total_fen: i64,
    /// The number of shares, 1 to 100.
    pub shares: u32,
    /// Shown above the packet.
    pub greeting: String,
    /// The name of the cover's picture; empty for the plain one.
    pub cover: String,
    /// The passphrase that opens it; empty for none.
    pub passphrase: String,
    /// How long it can be opened; 0 for 24 hours, which is also the maximum.
    pub lifetime_ms: u64,
}

/// Selects a page of a list. The default is the first page, with 20 items.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct Page<'a> {
    /// `next` of the previous page; empty for the first.
    pub cursor: &'a str,
    /// The number of items, at most 100; 0 for 20.
    pub limit: u32,
}

/// A new account.
#[derive(Clone, Copy, Default, Serialize)]
pub struct SignUp<'a> {
    /// The name for signing in.
    pub username: &'a str,
    /// The password for signing in.
    pub password: &'a str,
    /// The name that other users see.
    pub name: &'a str,
    /// 32 random hexadecimal digits, with which the user can reset a password.
    pub recovery_code: &'a str,
    /// The opening balance. More than 0 needs a server with `--open-registration`.
    pub fund_fen: i64,
}
