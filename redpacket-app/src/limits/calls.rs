//! Limits of a single call. They are in a separate file so that the fuzz targets can include them.

/// Size of one transfer in a packed batch, the fixed-size encoding that `ledger.proto` defines.
pub(crate) const PACKED_TRANSFER_BYTES: usize = 80;
/// Number of items in a page if the request gives no limit.
pub(crate) const DEFAULT_PAGE_ITEMS: u32 = 20;
/// Maximum number of items in a page that the ledger's gRPC service returns.
pub(crate) const MAX_LEDGER_PAGE: u32 = 1000;
/// Default time in which an order can be paid.
pub(crate) const DEFAULT_ORDER_LIFETIME_MS: u64 = 2 * 3_600_000;

const _: () = assert!(MAX_LEDGER_PAGE as usize <= redpacket_ledger::limits::MAX_PAGE_ITEMS);
const _: () = assert!(DEFAULT_PAGE_ITEMS as usize <= redpacket_packets::limits::MAX_PAGE_ITEMS);
const _: () = assert!(DEFAULT_ORDER_LIFETIME_MS <= redpacket_ledger::limits::MAX_ORDER_LIFETIME_MS);
