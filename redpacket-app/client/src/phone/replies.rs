//! The replies of the API.

use serde::Deserialize;

use super::hex_id::{id, optional_id};
use super::requests::PacketKind;
use crate::transfer::Id;

/// A signed-in user.
#[derive(Clone, PartialEq, Eq, Deserialize)]
pub struct Session {
    /// The user. The user's wallet is the account with the same id.
    #[serde(deserialize_with = "id")]
    pub user: Id,
    /// The session token. A trusted program may use its credential instead.
    pub token: String,
}

/// Leaves the token out.
impl std::fmt::Debug for Session {
    fn fmt(&self, formatter: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        formatter.debug_struct("Session").field("user", &self.user).finish_non_exhaustive()
    }
}

/// What a phone needs to know before it signs in.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Deserialize)]
pub struct Settings {
    /// The number of sets.
    pub sets: u16,
    /// Whether users may fund their own wallets.
    pub can_top_up: bool,
}

/// The money of a user.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Deserialize)]
pub struct Balance {
    /// The booked balance.
    pub balance_fen: i64,
    /// The part of it that cannot be spent now.
    pub held_fen: i64,
    /// The claimed shares that are not credited yet.
    pub pending_fen: i64,
    /// The number of these shares.
    pub pending_credits: u32,
    /// The credits that wait because the wallet cannot take them.
    pub suspended_fen: i64,
}

/// A chat.
#[derive(Clone, Debug, PartialEq, Eq, Deserialize)]
pub struct Chat {
    /// Its id.
    #[serde(deserialize_with = "id")]
    pub chat: Id,
    /// Its name.
    pub name: String,
    /// The number of members.
    pub members: u32,
    /// The member who may remove others and replace the invitation.
    #[serde(deserialize_with = "id")]
    pub owner: Id,
    /// The secret code with which users join, unless it has expired.
    #[serde(deserialize_with = "optional_id")]
    pub invitation: Option<Id>,
}

/// A member of a chat.
#[derive(Clone, Debug, PartialEq, Eq, Deserialize)]
pub struct Member {
    /// The user.
    #[serde(deserialize_with = "id")]
    pub user: Id,
    /// The user's name.
    pub name: String,
}

/// A packet that is paid for.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Deserialize)]
pub struct Sent {
    /// Its id.
    #[serde(deserialize_with = "id")]
    pub packet: Id,
    /// Whether it can be opened. If not, it is created in a moment.
    pub is_sent: bool,
    /// When it expires; 0 until it can be opened.
    pub expires_ms: u64,
}

/// The state of a packet's payment.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Deserialize)]
#[serde(rename_all = "lowercase")]
pub enum PacketOrderState {
    /// No payment was received so far.
    Absent,
    /// The money is in escrow, and the packet cannot be opened yet.
    Paid,
    /// The packet was sent. It may have sold out or expired since.
    Sent,
    /// It was cancelled before money moved, and can never be paid.
    Cancelled,
    /// The unclaimed money was refunded.
    Refunded,
}

/// The payment of a packet.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Deserialize)]
pub struct PacketOrder {
    /// The state.
    pub state: PacketOrderState,
    /// The packet, once it is paid for.
    #[serde(deserialize_with = "optional_id")]
    pub packet: Option<Id>,
    /// The amount paid.
    pub total_fen: i64,
    /// The amount refunded.
    pub refunded_fen: i64,
    /// When it was paid; 0 if it was not.
    pub paid_ms: u64,
}

/// Whether the money of a share is in the user's wallet.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Deserialize)]
#[serde(rename_all = "lowercase")]
pub enum CreditState {
    /// It is booked and can be spent.
    Arrived,
    /// It waits in a queue and will be booked later.
    Waiting,
    /// The wallet could not take it, and an operator has booked it to another account.
    Redirected,
    /// The reply does not include the state. That is so for a grab, and for the share of another
    /// user.
    #[default]
    #[serde(rename = "")]
    Untold,
}

/// A claimed share.
#[derive(Clone, Debug, Default, PartialEq, Eq, Deserialize)]
pub struct Claim {
    /// The user.
    #[serde(deserialize_with = "id")]
    pub user: Id,
    /// The user's name, only in [`PacketDetails`].
    pub name: String,
    /// The number of the share, from 1, in the order of the claims.
    pub share: u32,
    /// The amount.
    pub fen: i64,
    /// When it was opened.
    pub claimed_ms: u64,
    /// The state of its credit.
    pub credit: CreditState,
    /// Why the credit waits, if that is not just a matter of time: `wallet-full` or
    /// `needs-operator`.
    pub reason: String,
    /// The id of the credit in the ledger.
    #[serde(deserialize_with = "id")]
    pub credit_id: Id,
}

/// A share is left, or the user has one. "Sold out" and "expired" are refusals.
#[derive(Clone, Debug, PartialEq, Eq, Deserialize)]
pub struct Grabbed {
    /// The shares that are left now.
    pub shares_left: u32,
    /// The user's share, if it was taken before.
    pub claim: Option<Claim>,
    /// Whether an open needs a passphrase.
    pub has_passphrase: bool,
}

/// The state of a packet.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Deserialize)]
#[serde(rename_all = "kebab-case")]
pub enum PacketState {
    /// Shares are left.
    Live,
    /// All shares are taken.
    SoldOut,
    /// It has expired, and the rest is being refunded.
    Expired,
    /// It has expired, and the rest was refunded.
    Refunded,
    /// Only in lists: the packet is in another set than the user.
    #[default]
    Unknown,
}

/// A packet.
#[derive(Clone, Debug, Default, PartialEq, Eq, Deserialize)]
pub struct Packet {
    /// Its id.
    #[serde(deserialize_with = "id")]
    pub packet: Id,
    /// The id of its payment.
    #[serde(deserialize_with = "id")]
    pub order: Id,
    /// The sender.
    #[serde(deserialize_with = "id")]
    pub sender: Id,
    /// The sender's name.
    pub sender_name: String,
    /// The kind of packet.
    pub kind: PacketKind,
    /// The chat that shows it. A direct packet has none.
    #[serde(deserialize_with = "optional_id")]
    pub chat: Option<Id>,
    /// The total.
    pub total_fen: i64,
    /// The amount that is not claimed.
    pub left_fen: i64,
    /// The number of shares.
    pub shares: u32,
    /// The shares that are not claimed.
    pub shares_left: u32,
    /// The text above the packet.
    pub greeting: String,
    /// The name of the cover's picture.
    pub cover: String,
    /// Whether an open needs a passphrase.
    pub has_passphrase: bool,
    /// The state.
    pub state: PacketState,
    /// When it was sent.
    pub created_ms: u64,
    /// When it expires.
    pub expires_ms: u64,
}

/// A packet and its claims.
#[derive(Clone, Debug, Default, PartialEq, Eq, Deserialize)]
pub struct PacketDetails {
    /// The packet.
    pub packet: Packet,
    /// In the order in which they were claimed.
    pub claims: Vec<Claim>,
    /// The number of the largest share. 0 while shares are left, and for equal or single shares.
    pub luckiest_share: u32,
}

/// What a user sent or received in one year.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Deserialize)]
pub struct YearTotals {
    /// The year, in China Standard Time.
    pub year: u16,
    /// Packets sent, or shares received.
    pub count: u64,
    /// Their total.
    pub fen: i64,
    /// How often the user received the largest share of a packet.
    pub luckiest: u64,
}

/// A page of the packets that a user has sent.
#[derive(Clone, Debug, PartialEq, Eq, Deserialize)]
pub struct SentList {
    /// Newest first.
    pub packets: Vec<Packet>,
    /// The cursor of the next page; empty after the last.
    pub next: String,
    /// Newest first, and only on the first page.
    pub years: Vec<YearTotals>,
}

/// A share that a user has received.
#[derive(Clone, Debug, PartialEq, Eq, Deserialize)]
pub struct Received {
    /// The packet.
    #[serde(deserialize_with = "id")]
    pub packet: Id,
    /// The sender's name.
    pub sender_name: String,
    /// The share.
    pub claim: Claim,
    /// Whether it was the largest.
    pub is_luckiest: bool,
}

/// A page of the shares that a user has received.
#[derive(Clone, Debug, PartialEq, Eq, Deserialize)]
pub struct ReceivedList {
    /// Newest first.
    pub received: Vec<Received>,
    /// The cursor of the next page; empty after the last.
    pub next: String,
    /// Newest first, and only on the first page.
    pub years: Vec<YearTotals>,
}

/// A packet in a chat.
#[derive(Clone, Debug, PartialEq, Eq, Deserialize)]
pub struct TimelineItem {
    /// The packet.
    pub packet: Packet,
    /// Whether the user is one of its recipients.
    pub is_for_user: bool,
}

/// A page of the packets that were sent to a chat since the user joined it.
#[derive(Clone, Debug, PartialEq, Eq, Deserialize)]
pub struct Timeline {
    /// Newest first.
    pub items: Vec<TimelineItem>,
    /// The cursor of the next page; empty after the last.
    pub next: String,
}

/// Everything that a phone shows.
#[derive(Clone, Debug, PartialEq, Eq, Deserialize)]
pub struct UserState {
    /// `None` until the node has the user's wallet.
    pub balance: Option<Balance>,
    /// The newest shares that the user has received.
    pub received: Vec<Received>,
    /// The newest packets that the user has sent.
    pub sent: Vec<Packet>,
    /// The newest packets of the stream's chat, if it has one.
    pub timeline: Option<Timeline>,
}

/// What a line of a statement is about.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum StatementLineKind {
    /// A top-up.
    #[default]
    Funded,
    /// A withdrawal.
    Withdrawn,
    /// A transfer to or from another account.
    Transfer,
    /// The payment for a packet.
    PacketSent,
    /// The credit of a share.
    ShareReceived,
    /// The refund of an expired packet.
    PacketRefunded,
    /// A transfer that the recipient's set has refused.
    Returned,
    /// The payment of a merchant's order.
    OrderPaid,
    /// A refund of such an order.
    OrderRefunded,
}

/// One line of a statement.
#[derive(Clone, Debug, Default, PartialEq, Eq, Deserialize)]
pub struct StatementLine {
    /// The journal number: ascending, with gaps for the postings of other accounts.
    pub number: u64,
    /// What it is about.
    pub kind: StatementLineKind,
    /// The amount; negative for a debit.
    pub amount_fen: i64,
    /// The balance after it.
    pub balance_fen: i64,
    /// When it was booked.
    pub booked_ms: u64,
    /// The id of the transfer. For the payment of a packet it is the id of the order.
    #[serde(deserialize_with = "id")]
    pub transfer: Id,
    /// The packet that it belongs to.
    #[serde(deserialize_with = "optional_id")]
    pub packet: Option<Id>,
}

/// A page of a statement.
#[derive(Clone, Debug, PartialEq, Eq, Deserialize)]
pub struct Statement {
    /// Newest first.
    pub lines: Vec<StatementLine>,
    /// The cursor of the next page; 0 after the last.
    pub next: u64,
}

/// The state of a merchant's order.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Deserialize)]
#[serde(rename_all = "lowercase")]
pub enum MerchantOrderState {
    /// It can be paid.
    Open,
    /// It was not paid, and never will be.
    Closed,
    /// It is paid.
    Paid,
}

/// A merchant's order.
#[derive(Clone, Debug, PartialEq, Eq, Deserialize)]
pub struct MerchantOrder {
    /// Its id.
    #[serde(deserialize_with = "id")]
    pub order: Id,
    /// The merchant's name.
    pub merchant_name: String,
    /// The merchant's order number.
    pub number: String,
    /// The price.
    pub amount_fen: i64,
    /// A description of the purchase.
    pub subject: String,
    /// The state.
    pub state: MerchantOrderState,
    /// When it was paid; 0 if it was not.
    pub paid_ms: u64,
    /// Where the page leads after the payment; empty for the wallet.
    pub return_url: String,
}

/// A merchant's order as its payer sees it.
#[derive(Clone, Debug, PartialEq, Eq, Deserialize)]
pub struct OrderToPay {
    /// The order.
    pub order: MerchantOrder,
    /// Whether the user has a payment password.
    pub has_password: bool,
}
