//! A transfer and its result.

/// An id of 128 bits, big-endian.
pub type Id = [u8; 16];

/// A payment from one account to another. Repeating it with the same id has no further effect.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Transfer {
    /// Idempotency key, stored forever.
    pub id: Id,
    /// The account that is debited.
    pub debit: Id,
    /// The account that is credited.
    pub credit: Id,
    /// Amount in fen (1/100 yuan). Must be positive.
    pub amount_fen: i64,
    /// A category that the caller chooses. The ledger stores it with the transfer.
    pub code: u16,
    /// What the payment is for; all zeros if unused.
    pub memo: Id,
}

/// The result of a transfer that was booked, now or by an earlier call with its id.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct TransferReceipt {
    /// Number of the transfer's entry in the journal of the payer's shard.
    pub journal: u64,
    /// True if the payer was debited and the money is still on its way to the payee's shard.
    pub is_in_transit: bool,
}
