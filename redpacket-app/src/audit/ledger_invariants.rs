//! Maps each discrepancy that the ledger's audit can find to the number of the invariant that it
//! violates. Reports and metrics use these numbers. `INVARIANTS` in [`super::check`] lists all of
//! them; these concern the ledger:
//!
//! - 1: the balances add up to the issued money, and shards agree on their payments.
//! - 2: each balance is the sum of its journal entries, and the journal has no gaps.
//! - 3: no customer's balance is negative.
//! - 10: the statements match the journal.
//! - 12: every acknowledged transfer is stored, and no refused one.

use ledger::Discrepancy;

/// Invariants that can be checked with the rows of one shard.
pub(crate) const SHARD_INVARIANTS: [u32; 5] = [1, 2, 3, 10, 12];

pub(crate) fn violated_invariant(discrepancy: &Discrepancy) -> u32 {
    match discrepancy {
        Discrepancy::ChecksumDiffers { what: "statements" }
        | Discrepancy::AccountCountDiffers {
            what: "statement line" | "statement lines" | "statement entries",
            ..
        } => 10,
        // A transfer's id is stored without its journal entry, or the entry without the id.
        Discrepancy::TransferEntryDiffers { .. }
        | Discrepancy::TransferLost { .. }
        | Discrepancy::ChecksumDiffers { what: "transfers" }
        | Discrepancy::CountDiffers { what: "transfers", .. } => 12,
        Discrepancy::SumNotZero { .. }
        | Discrepancy::SumsDiffer { .. }
        | Discrepancy::SuspenseDiffers { .. }
        | Discrepancy::AmountNotPositive { .. }
        | Discrepancy::ClearingDiffers { .. }
        | Discrepancy::PaymentDiffers { .. }
        | Discrepancy::OrderDiffers { .. }
        | Discrepancy::SerialGap { .. } => 1,
        Discrepancy::JournalGap { .. }
        | Discrepancy::ChainBroken { .. }
        | Discrepancy::RunningBalanceDiffers { .. }
        | Discrepancy::BalanceDiffers { .. }
        | Discrepancy::ChecksumDiffers { .. }
        | Discrepancy::AccountMissing { .. }
        | Discrepancy::AccountCountDiffers { .. }
        | Discrepancy::CountDiffers { .. }
        | Discrepancy::HoldWithoutDeadline { .. }
        | Discrepancy::ClosedNotEmpty { .. } => 2,
        Discrepancy::BelowZero { .. } => 3,
    }
}
