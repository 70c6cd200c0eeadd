//! Replies of a ledger shard.
//!
//! Invariant: a repeat of a successful operation gets the effect of its first application, if the
//! operation has an idempotency key.

use redpacket_types::varint;
use tercet_machine::{Tagged, TimestampMs};

use crate::ids::JournalNumber;
use crate::refusal::Refusal;

/// What an operation did. The journal entry with the given number has the details.
#[derive(Clone, Copy, Debug, PartialEq, Eq, bilrost::Oneof)]
pub enum Effect {
    /// The money is in the credit account.
    #[bilrost(1)]
    Booked(JournalNumber),
    /// The money was debited and is on its way to another shard.
    #[bilrost(2)]
    Sent(JournalNumber),
    /// The account could not be credited. The money waits in the suspense account until a server or
    /// an operator retries the credit.
    #[bilrost(3)]
    InSuspense(JournalNumber),
    /// The money is reserved.
    #[bilrost(tag(4), message)]
    Held,
    /// The hold ended without a payment.
    #[bilrost(tag(5), message)]
    Voided,
    /// The order for a packet is cancelled, so it can no longer be paid.
    #[bilrost(tag(6), message)]
    Cancelled,
    /// The account is open, or the order is placed.
    #[bilrost(tag(7), message)]
    Opened,
    /// The account or the order is closed.
    #[bilrost(tag(8), message)]
    Closed,
    /// The pending credit was added to its account's index, or was already in it.
    #[bilrost(tag(9), message)]
    PendingCreditAdded,
    /// The pending credit was removed from its account's index, or was not in it.
    #[bilrost(tag(10), message)]
    PendingCreditRemoved,
    /// The account's limits, password hash or merchant settings are set.
    #[bilrost(tag(11), message)]
    Updated,
    /// The payment from another shard could not be credited and is on its way back.
    #[bilrost(12)]
    Reversed(JournalNumber),
    /// Stored for a hold that was posted, with the journal entry that `PostHold` booked. Never
    /// returned in a reply: a repeat of the hold gets [`Self::Held`].
    #[bilrost(13)]
    Posted(JournalNumber),
    /// Stored for a refused operation if every repeat of it must be refused too. Never returned in
    /// a reply: a repeat gets the refusal as an error.
    #[bilrost(14)]
    Refused(Refusal),
    /// The count of wrong attempts at a password is reset.
    #[bilrost(tag(15), message)]
    Counted,
}

tercet_machine::layout!(enum Effect {
    1 => Booked(number with varint),
    2 => Sent(number with varint),
    3 => InSuspense(number with varint),
    4 => Held,
    5 => Voided,
    6 => Cancelled,
    7 => Opened,
    8 => Closed,
    9 => PendingCreditAdded,
    10 => PendingCreditRemoved,
    11 => Updated,
    12 => Reversed(number with varint),
    13 => Posted(number with varint),
    14 => Refused(refusal),
    15 => Counted,
});
tercet_machine::tagged_enum!(Effect::Held);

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
#[derive(Clone, Debug, PartialEq, Eq, bilrost::Message)]
pub struct Reply {
    /// Machine time of the command.
    #[bilrost(1)]
    pub at: TimestampMs,
    /// The first journal number that this command could use. Lower numbers belong to earlier
    /// commands.
    #[bilrost(2)]
    pub first: JournalNumber,
    /// The result.
    #[bilrost(3)]
    pub body: ReplyBody,
}

impl Tagged for Reply {}

/// The part of a reply that depends on the kind of command.
#[derive(Clone, Debug, PartialEq, Eq, bilrost::Oneof)]
pub enum ReplyBody {
    /// For a single operation, and for a command that is refused as a whole.
    #[bilrost(tag(1), encoding(tercet_machine::Nested))]
    Single(OperationResult),
    /// For a batch: one result for each item, in order.
    #[bilrost(tag(2), encoding(packed<tercet_machine::Nested>))]
    Batch(Vec<OperationResult>),
    /// For [`crate::Command::Tick`] and [`crate::Command::ExpireOrders`]: the number of holds or
    /// orders that it ended.
    #[bilrost(3)]
    Ticked(u32),
    /// For [`crate::Command::Published`]: the last published journal entry.
    #[bilrost(4)]
    Published(JournalNumber),
    /// For [`crate::Command::Repair`]: how many of its items are booked.
    #[bilrost(5)]
    Repaired(u32),
}

tercet_machine::tagged_enum!(ReplyBody::Ticked(number));
