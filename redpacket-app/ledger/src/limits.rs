//! All limits of the ledger. The assertions below prove that no sum overflows and that a full batch
//! fits into one command.

use tercet_machine::limits::{MAX_COMMAND_BYTES, MAX_OUTBOX_RECORD_BYTES, MAX_ROWS_PER_COMMAND};

/// Maximum amount of one entry: ten trillion yuan.
pub const MAX_AMOUNT_FEN: i64 = 1_000_000_000_000_000;
/// Maximum absolute value of a balance.
pub const MAX_BALANCE_FEN: i64 = 4_000_000_000_000_000_000;
/// Maximum number of operations in one batch.
pub const MAX_BATCH_ITEMS: usize = 8192;
/// Maximum number of rows that one operation reads.
pub const MAX_KEYS_PER_OPERATION: usize = 8;
/// Maximum bytes of an operation in a batch, without a packet's description or a merchant's texts.
pub const MAX_BATCH_ITEM_BYTES: usize = 256;
/// Maximum bytes of the description of a packet. The ledger only stores it.
pub const MAX_DETAILS_BYTES: usize = 4096;
/// Longest duration of a hold: 30 days.
pub const MAX_HOLD_MS: u64 = 30 * 24 * 3_600_000;
/// Longest time in which an order can be paid: 7 days.
pub const MAX_ORDER_LIFETIME_MS: u64 = 7 * 24 * 3_600_000;
/// Maximum bytes of a merchant's order or refund number.
pub const MAX_ORDER_NUMBER_BYTES: usize = 64;
/// Maximum bytes of the subject of an order.
pub const MAX_ORDER_SUBJECT_BYTES: usize = 127;
/// Maximum bytes of a merchant's name.
pub const MAX_MERCHANT_NAME_BYTES: usize = 128;
/// Maximum bytes of a merchant's return address.
pub const MAX_RETURN_URL_BYTES: usize = 512;
/// Maximum bytes of the address of a merchant's webhooks.
pub const MAX_WEBHOOK_URL_BYTES: usize = 512;
/// Maximum number of orders in one `ExpireOrders` command.
pub const MAX_EXPIRED_ORDERS: usize = 256;
/// Maximum bytes of the hash of a payment password.
pub const MAX_PASSWORD_HASH_BYTES: usize = 128;
/// Attempts at a payment password before the first delay. A correct password resets the counter.
pub const PASSWORD_FREE_ATTEMPTS: u32 = 5;
/// Delays before the attempts that follow [`PASSWORD_FREE_ATTEMPTS`]. The last delay repeats.
pub const PASSWORD_DELAYS_MS: [u64; 5] =
    [60_000, 5 * 60_000, 30 * 60_000, 3 * 3_600_000, 24 * 3_600_000];
/// Highest transfer code that a caller may use. The ledger uses the codes above it.
pub const MAX_CODE: u16 = 0xfeff;
/// Maximum number of claimed shares that wait to be booked to one account. For comparison, the
/// highest known number of packets that one user received in a day is 10,069.
pub const MAX_PENDING_CREDITS_PER_ACCOUNT: u32 = 16_384;
/// Maximum number of currencies in one shard.
pub const MAX_CURRENCIES: usize = 16;
/// Maximum number of expired holds that one `Tick` command ends.
pub const MAX_TICK_HOLDS: usize = 1024;
/// Maximum number of items in one `Repair` command.
pub const MAX_REPAIRS: usize = 256;
/// Maximum number of items that one read returns: statement lines, journal entries, orders or
/// suspense items.
pub const MAX_PAGE_ITEMS: usize = 1000;
/// Maximum number of journal entries in one row. Larger pages mean fewer rows, but more to read for
/// a single entry.
pub const MAX_JOURNAL_PAGE_ENTRIES: u8 = 32;
/// The newest lines of a statement are stored in the account's row. At this number of lines, they
/// move to a row of their own.
pub const STATEMENT_TAIL_LINES: u8 = 16;
/// Maximum bytes of the statement lines in the row of the account.
pub const STATEMENT_TAIL_BYTES: usize = 96;
/// Maximum number of lines that are read for one page of a filtered statement.
pub const MAX_STATEMENT_LINES_SCANNED: usize = 65_536;
/// Number of statement lines that an audit collects in memory before it compares them.
pub const AUDIT_STATEMENT_LINES: usize = 16_384;
/// Maximum number of discrepancies that the audit of a shard reports.
pub const MAX_DISCREPANCIES: usize = 64;

const _: () = assert!(MAX_BALANCE_FEN <= i64::MAX - MAX_AMOUNT_FEN);
const _: () = assert!(MAX_AMOUNT_FEN < MAX_BALANCE_FEN);
const _: () = assert!(MAX_BATCH_ITEMS * MAX_KEYS_PER_OPERATION <= MAX_ROWS_PER_COMMAND);
// A tick reads three rows for each hold: the hold and its two accounts.
const _: () = assert!(MAX_TICK_HOLDS * 3 <= MAX_ROWS_PER_COMMAND);
const _: () = assert!(MAX_BATCH_ITEMS * MAX_BATCH_ITEM_BYTES <= MAX_COMMAND_BYTES);
// The fields of `PlaceOrder` other than its two texts take less than 64 bytes.
const _: () =
    assert!(64 + MAX_ORDER_NUMBER_BYTES + MAX_ORDER_SUBJECT_BYTES <= MAX_BATCH_ITEM_BYTES);
const _: () = assert!(
    STATEMENT_TAIL_BYTES < 256
        && STATEMENT_TAIL_BYTES > 2 * redpacket_types::varint::MAX_VARINT_BYTES
);
const _: () = assert!(MAX_DETAILS_BYTES + MAX_BATCH_ITEM_BYTES <= MAX_OUTBOX_RECORD_BYTES);
