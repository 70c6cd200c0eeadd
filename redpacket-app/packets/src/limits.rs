//! The limits of packets, users and chats. They are not configurable: the reply to a command
//! depends on them, so all replicas must use the same values.

/// Minimum amount of a share (the part of a packet that one user gets), in fen.
pub const MIN_SHARE_FEN: i64 = 1;
/// Maximum amount of a share in fen: 200 yuan.
pub const MAX_SHARE_FEN: i64 = 20_000;
/// Maximum number of shares of a packet.
pub const MAX_SHARES: u16 = 100;
/// Maximum total amount of a packet in fen.
pub const MAX_TOTAL_FEN: i64 = MAX_SHARE_FEN * MAX_SHARES as i64;
/// Maximum bytes of a greeting (UTF-8).
pub const MAX_GREETING_BYTES: usize = 128;
/// Maximum bytes of the name of a cover picture.
pub const MAX_COVER_BYTES: usize = 64;
/// Maximum bytes of the name of a user or chat (UTF-8).
pub const MAX_NAME_BYTES: usize = 64;
/// Maximum number of members of a chat.
pub const MAX_CHAT_MEMBERS: u32 = 500;
/// Lifetime of an invitation to a chat: 7 days.
pub const INVITATION_LIFETIME_MS: u64 = 7 * 24 * 3_600_000;
/// Number of a user's latest changes of chats whose repeats a shard recognizes.
pub const MAX_CHAT_CHANGE_IDS: usize = 32;
/// Maximum number of passkeys of a user.
pub const MAX_PASSKEYS: usize = 10;
/// Maximum number of sessions of a user.
pub const MAX_SESSIONS: usize = 20;
/// Maximum bytes of each hash, key and device name in a login. An RSA key takes up to 2 KiB.
pub const MAX_LOGIN_FIELD_BYTES: usize = 4096;

/// Default lifetime of a packet: 24 hours.
pub const DEFAULT_LIFETIME_MS: u64 = 24 * 3_600_000;
/// Maximum lifetime of a packet.
pub const MAX_LIFETIME_MS: u64 = DEFAULT_LIFETIME_MS;
/// Minimum lifetime of a packet.
pub const MIN_LIFETIME_MS: u64 = 1;
/// How long the ledger may take to pay out a claimed share before the share is queued again.
pub const CREDIT_RETRY_MS: u64 = 60_000;

/// Maximum number of packets closed by one `Tick`.
pub const MAX_TICK_PACKETS: usize = 256;
/// Maximum number of packets dropped by one `DropPackets`.
pub const MAX_DROP_PACKETS: usize = 64;
/// Maximum number of items in a page of a list.
pub const MAX_PAGE_ITEMS: usize = 100;
/// Maximum number of claims or refunds read by one sweep (see [`crate::sweep`]).
pub const MAX_SWEEP_ITEMS: usize = 1024;
/// Number of years for which a user has totals. The oldest year is deleted first.
pub const MAX_YEARS: usize = 32;
/// Offset from UTC of the time zone in which yearly totals are counted: China, UTC+8.
pub const YEAR_ZONE_MS: u64 = 8 * 3_600_000;

/// Maximum number of sold-out or expired packets in a [`crate::ResultCache`].
pub const MAX_CACHED_PACKETS: usize = 16_384;
/// Maximum number of claims in a [`crate::ResultCache`].
pub const MAX_CACHED_CLAIMS: usize = 65_536;
/// Number of packets that an audit reads at a time.
pub const AUDIT_PAGE_PACKETS: usize = 256;
/// Maximum number of violations in an audit report. Further ones are only counted.
pub const MAX_VIOLATIONS: usize = 100;

const _: () = assert!(MIN_SHARE_FEN >= 1 && MIN_SHARE_FEN < MAX_SHARE_FEN);
// The lowest byte of a transfer id is the number of a share (from 1), or 0xff for the refund.
const _: () = assert!(MAX_SHARES >= 1 && MAX_SHARES < 0xff);
const _: () = assert!(MIN_LIFETIME_MS >= 1 && DEFAULT_LIFETIME_MS <= MAX_LIFETIME_MS);
const _: () = assert!(CREDIT_RETRY_MS < DEFAULT_LIFETIME_MS);
// Tick reads two rows per packet.
const _: () = assert!(2 * MAX_TICK_PACKETS <= tercet_machine::limits::MAX_ROWS_PER_COMMAND);
const _: () = assert!(
    MAX_DROP_PACKETS * (MAX_SHARES as usize + 4) <= tercet_machine::limits::MAX_ROWS_PER_COMMAND
);

/// Maximum bytes of the encrypted data key.
pub const MAX_WRAPPED_KEY_BYTES: usize = 256;
