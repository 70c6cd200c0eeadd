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
    /// The caller's own classification.
    pub code: u16,
    /// What the payment is for; all zeros if unused.
    pub memo: Id,
}

/// The result of a transfer that was booked, now or by an earlier call with its id.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct TransferReceipt {
    /// Number of the posting in the journal of the payer's group.
    pub journal: u64,
    /// The debit is booked; the credit is on its way to another group.
    pub is_in_transit: bool,
}
