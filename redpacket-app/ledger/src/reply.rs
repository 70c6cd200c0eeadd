//! Replies of a ledger shard.
//!
//! Invariant: a repeat of a successful operation gets the effect of its first application, if the
//! operation has an idempotency key.

use machine::{Layout, TimestampMs};

use crate::ids::JournalNumber;
use crate::limits::MAX_BATCH_ITEMS;
use crate::refusal::Refusal;
use crate::varint;

/// Bytes of a typical result: two tags, and a number below 2^35.
const RESULT_BYTES: usize = 7;
/// Upper bound on the size of a reply, not counting its results.
const HEADER_BYTES: usize = 32;

/// What an operation did. The journal entry with the given number has the details.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Layout)]
pub enum Effect {
    /// The money is in the credit account.
    #[layout(tag = 1)]
    Booked(#[layout(with = varint)] JournalNumber),
    /// The money was debited and is on its way to another group.
    #[layout(tag = 2)]
    Sent(#[layout(with = varint)] JournalNumber),
    /// The account could not be credited. The money waits in the suspense account for an operator.
    #[layout(tag = 3)]
    InSuspense(#[layout(with = varint)] JournalNumber),
    /// The money is reserved.
    #[layout(tag = 4)]
    Held,
    /// The hold ended without a payment.
    #[layout(tag = 5)]
    Voided,
    /// The order for a packet is cancelled, so it can no longer be paid.
    #[layout(tag = 6)]
    Cancelled,
    /// The account is open, or the order is placed.
    #[layout(tag = 7)]
    Opened,
    /// The account or the order is closed.
    #[layout(tag = 8)]
    Closed,
    /// The pending credit was added to its account's index, or was already in it.
    #[layout(tag = 9)]
    PendingCreditAdded,
    /// The pending credit was removed from its account's index, or was not in it.
    #[layout(tag = 10)]
    PendingCreditRemoved,
    /// The account's limits or password hash are set.
    #[layout(tag = 11)]
    Updated,
    /// The payment from another group could not be credited and is on its way back.
    #[layout(tag = 12)]
    Reversed(#[layout(with = varint)] JournalNumber),
    /// Stored for a hold that was posted, with the journal entry that `PostHold` booked. Never
    /// returned in a reply: a repeat of the hold gets [`Self::Held`].
    #[layout(tag = 13)]
    Posted(#[layout(with = varint)] JournalNumber),
    /// Stored for a refused operation if every repeat of it must be refused too. Never returned in
    /// a reply: a repeat gets the refusal as an error.
    #[layout(tag = 14)]
    Refused(Refusal),
    /// The account's count of payment password attempts was incremented or reset.
    #[layout(tag = 15)]
    Counted,
}

impl Effect {
    /// The journal entry that was booked under the same idempotency key, if there is one.
    #[must_use]
    pub const fn journal_number(self) -> Option<JournalNumber> {
        match self {
            Self::Booked(number)
            | Self::Sent(number)
            | Self::InSuspense(number)
            | Self::Reversed(number) => Some(number),
            // `Posted` is stored under the key of the hold, but its journal entry has the key of
            // the `PostHold` operation.
            _ => None,
        }
    }
}

/// The result of one operation.
pub type OperationResult = Result<Effect, Refusal>;

/// The reply to a command.
#[derive(Clone, Debug, PartialEq, Eq, Layout)]
#[layout(size_hint = Self::expected_bytes)]
pub struct Reply {
    /// Machine time of the command.
    #[layout(with = varint)]
    pub at: TimestampMs,
    /// The first journal number that this command could use. Lower numbers belong to earlier
    /// commands.
    #[layout(with = varint)]
    pub first: JournalNumber,
    /// The result.
    pub body: ReplyBody,
}

impl Reply {
    fn expected_bytes(&self) -> usize {
        let results = if let ReplyBody::Batch(results) = &self.body { results.len() } else { 1 };
        results.saturating_mul(RESULT_BYTES).saturating_add(HEADER_BYTES)
    }
}

/// The part of a reply that depends on the kind of command.
#[derive(Clone, Debug, PartialEq, Eq, Layout)]
pub enum ReplyBody {
    /// For a single operation, and for a command that is refused as a whole.
    #[layout(tag = 1)]
    Single(OperationResult),
    /// For a batch: one result for each item, in order.
    #[layout(tag = 2)]
    Batch(#[layout(max = MAX_BATCH_ITEMS)] Vec<OperationResult>),
    /// For [`crate::Command::Tick`]: the number of expired holds that it ended.
    #[layout(tag = 3)]
    Ticked(u32),
    /// For [`crate::Command::Published`]: the last published journal entry.
    #[layout(tag = 4)]
    Published(#[layout(with = varint)] JournalNumber),
}
