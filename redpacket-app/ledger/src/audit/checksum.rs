//! Checksums compare a value of every account or order with other rows, without memory for each id.
//!
//! A checksum is the sum of all values, each multiplied by a hash of its id. One side adds, the
//! other subtracts, so it must end at zero. This detects bugs and corruption; the hash chain of the
//! journal detects tampering.

use tercet_machine::mix_bits;

use crate::discrepancy::ChecksumKind;

/// `value` times an odd hash of `id`, modulo 2^128.
pub(super) fn weighted(id: u128, value: i128) -> u128 {
    let high = u128::from(hash(id, 0x2545_f491_4f6c_dd1d));
    let low = u128::from(hash(id, 0x9e6c_63d0_876a_9a47));
    let weight = high << 64 | low | 1;
    weight.wrapping_mul(value.cast_unsigned())
}

fn hash(id: u128, seed: u64) -> u64 {
    let bytes = id.to_be_bytes();
    let (halves, _) = bytes.as_chunks::<8>();
    halves.iter().fold(seed, |hash, half| mix_bits(hash ^ u64::from_be_bytes(*half)))
}

#[derive(Clone, Copy, Debug, Default)]
pub(super) struct Checksum {
    sum: u128,
}

impl Checksum {
    pub(super) fn add(&mut self, id: u128, value: impl Into<i128>) {
        self.sum = self.sum.wrapping_add(weighted(id, value.into()));
    }

    pub(super) fn subtract(&mut self, id: u128, value: impl Into<i128>) {
        self.sum = self.sum.wrapping_sub(weighted(id, value.into()));
    }
}

/// The journal and the open rows add, and the rows of accounts and orders subtract.
#[derive(Clone, Copy, Debug, Default)]
pub(super) struct Checksums {
    pub(super) held: Checksum,
    pub(super) incoming: Checksum,
    pub(super) holds: Checksum,
    pub(super) pending_credits: Checksum,
    pub(super) packets: Checksum,
    /// The numbers of lines that the accounts state.
    pub(super) statement_lines: Checksum,
    /// The numbers of lines that are stored.
    pub(super) statement_rows: Checksum,
    pub(super) order_payments: Checksum,
    pub(super) order_refunds: Checksum,
}

impl Checksums {
    /// The checksums that are not zero.
    pub(super) fn differences(self) -> impl Iterator<Item = ChecksumKind> {
        let checksums = [
            (ChecksumKind::HeldAmounts, self.held),
            (ChecksumKind::IncomingAmounts, self.incoming),
            (ChecksumKind::Holds, self.holds),
            (ChecksumKind::PendingCredits, self.pending_credits),
            (ChecksumKind::Packets, self.packets),
            (ChecksumKind::StatementLengths, self.statement_lines),
            (ChecksumKind::Statements, self.statement_rows),
            (ChecksumKind::OrderPayments, self.order_payments),
            (ChecksumKind::OrderRefunds, self.order_refunds),
        ];
        checksums.into_iter().filter(|(_, checksum)| checksum.sum != 0).map(|(kind, _)| kind)
    }
}
