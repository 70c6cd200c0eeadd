//! Checksums compare a value of every account or order with other rows, without memory for each id.
//!
//! A checksum is the sum of all values, each multiplied by a hash of its id. One side adds, the
//! other subtracts, so it must end at zero. This detects bugs and corruption; the hash chain of the
//! journal detects tampering.

use tercet_machine::mix_bits;

/// `value` times an odd hash of `id`, modulo 2^128.
pub(super) fn weighted(id: u128, value: i128) -> u128 {
    let halves = id.to_be_bytes();
    let hash = |seed: u64| {
        let halves = halves.as_chunks::<8>().0.iter();
        u128::from(halves.fold(seed, |hash, half| mix_bits(hash ^ u64::from_be_bytes(*half))))
    };
    let weight = hash(0x2545_f491_4f6c_dd1d) << 64 | hash(0x9e6c_63d0_876a_9a47) | 1;
    weight.wrapping_mul(value.cast_unsigned())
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
    /// The names of the checksums that are not zero.
    pub(super) fn differences(self) -> impl Iterator<Item = &'static str> {
        let named = [
            ("held amounts", self.held),
            ("incoming amounts", self.incoming),
            ("numbers of holds", self.holds),
            ("numbers of pending credits", self.pending_credits),
            ("numbers of packets", self.packets),
            ("statement lengths", self.statement_lines),
            ("statements", self.statement_rows),
            ("payments of orders", self.order_payments),
            ("refunds of orders", self.order_refunds),
        ];
        named.into_iter().filter(|(_, checksum)| checksum.sum != 0).map(|(name, _)| name)
    }
}
