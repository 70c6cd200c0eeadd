//! Which invariant a discrepancy of the ledger violates.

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
        // An idempotency key without its effect, or the reverse.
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
