//! All limits of the ledger. The assertions below prove that no sum overflows and that a full batch
//! fits into one command.

use machine::limits::{COMMAND_BYTES_MAX, OUTBOX_RECORD_BYTES_MAX, ROWS_PER_COMMAND_MAX};

/// Maximum amount of one entry: ten trillion yuan.
pub const AMOUNT_FEN_MAX: i64 = 1_000_000_000_000_000;
/// Maximum absolute value of a balance.
pub const BALANCE_FEN_MAX: i64 = 4_000_000_000_000_000_000;
/// Operations of one batch.
pub const BATCH_ITEMS_MAX: usize = 8192;
/// Rows that one operation reads.
pub const KEYS_PER_OPERATION_MAX: usize = 8;
/// Fewest bytes of an operation in a batch: two flags, a tag and one 128-bit id.
pub const BATCH_ITEM_BYTES_MIN: usize = 19;
/// Operations that fit into a command. More than a batch may have, so that a batch that is too
/// large is refused instead of failing to decode.
pub const BATCH_ITEMS_DECODED_MAX: usize = COMMAND_BYTES_MAX / BATCH_ITEM_BYTES_MIN;
/// Maximum bytes of an operation in a batch, without the description of a packet.
pub const BATCH_ITEM_BYTES_MAX: usize = 256;
/// Bytes of the description of a packet. The ledger only stores it.
pub const DETAILS_BYTES_MAX: usize = 4096;
/// Longest duration of a hold: 30 days.
pub const HOLD_MS_MAX: u64 = 30 * 24 * 3_600_000;
/// Longest time in which an order can be paid: 7 days.
pub const ORDER_MS_MAX: u64 = 7 * 24 * 3_600_000;
/// Bytes of a merchant's order or refund number.
pub const ORDER_NUMBER_BYTES_MAX: usize = 32;
/// Bytes of the subject of an order.
pub const ORDER_SUBJECT_BYTES_MAX: usize = 127;
/// Bytes of the hash of a payment password.
pub const PASSWORD_HASH_BYTES_MAX: usize = 128;
/// Attempts at a payment password before the first delay. The count restarts after a match.
pub const PASSWORD_FREE_ATTEMPTS: u32 = 5;
/// Delay before the next attempt, for each attempt after the free ones. The last delay repeats.
pub const PASSWORD_DELAYS_MS: [u64; 5] =
    [60_000, 5 * 60_000, 30 * 60_000, 3 * 3_600_000, 24 * 3_600_000];
/// Highest transfer code that a caller may use. The ledger uses the codes above it.
pub const CODE_MAX: u16 = 0xfeff;
/// Pending credits of one account. The most packets that one user received in a day were 10,069.
pub const PENDING_CREDITS_PER_ACCOUNT_MAX: u32 = 16_384;
/// Currencies of the accounts of one shard.
pub const CURRENCIES_MAX: usize = 16;
/// Holds that one tick ends.
pub const TICK_HOLDS_MAX: usize = 1024;
/// Rows of one page of a read.
pub const PAGE_MAX: usize = 1000;
/// Journal entries of one row. Larger pages mean fewer rows, but more to read for a single entry.
pub const JOURNAL_PAGE_ENTRIES_MAX: u8 = 32;
/// Newest lines of a statement that are stored in the row of the account.
pub const STATEMENT_ROW_LINES: u8 = 16;
/// Bytes of these lines.
pub const STATEMENT_ROW_BYTES: usize = 96;
/// Lines that are read for one page of a filtered statement.
pub const STATEMENT_LINES_SCANNED_MAX: usize = 65_536;

const _: () = assert!(BALANCE_FEN_MAX <= i64::MAX - AMOUNT_FEN_MAX);
const _: () = assert!(AMOUNT_FEN_MAX < BALANCE_FEN_MAX);
const _: () = assert!(BATCH_ITEMS_MAX * KEYS_PER_OPERATION_MAX <= ROWS_PER_COMMAND_MAX);
const _: () = assert!(TICK_HOLDS_MAX * 3 <= ROWS_PER_COMMAND_MAX);
const _: () = assert!(BATCH_ITEMS_MAX < BATCH_ITEMS_DECODED_MAX);
const _: () = assert!(BATCH_ITEMS_MAX * BATCH_ITEM_BYTES_MAX <= COMMAND_BYTES_MAX);
const _: () =
    assert!(64 + ORDER_NUMBER_BYTES_MAX + ORDER_SUBJECT_BYTES_MAX <= BATCH_ITEM_BYTES_MAX);
const _: () =
    assert!(STATEMENT_ROW_BYTES < 256 && STATEMENT_ROW_BYTES > 2 * crate::varint::VARINT_BYTES_MAX);
const _: () = assert!(DETAILS_BYTES_MAX + BATCH_ITEM_BYTES_MAX <= OUTBOX_RECORD_BYTES_MAX);
