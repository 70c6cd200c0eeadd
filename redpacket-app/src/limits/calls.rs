//! Limits of a single call. They are in a separate file so that the fuzz targets can include them.

/// Size of a transfer in a packed batch.
pub(crate) const PACKED_TRANSFER_BYTES: usize = 80;
/// Default page size.
pub(crate) const PAGE_DEFAULT: u32 = 20;
/// Maximum page size of the ledger service.
pub(crate) const LEDGER_PAGE_MAX: u32 = 1000;
/// Default time in which an order can be paid.
pub(crate) const ORDER_MS_DEFAULT: u64 = 2 * 3_600_000;

const _: () = assert!(LEDGER_PAGE_MAX as usize <= ledger::limits::PAGE_MAX);
const _: () = assert!(PAGE_DEFAULT as usize <= packets::limits::PAGE_ITEMS_MAX);
const _: () = assert!(ORDER_MS_DEFAULT <= ledger::limits::ORDER_MS_MAX);
