//! Decides how much money a user gets when opening a packet. That amount is the user's share.
//!
//! Shares are not calculated in advance, so a packet stores no list of them. The next share depends
//! only on the remaining amount, the number of remaining shares and a random seed. The expected
//! value of a share is about the remaining amount divided by the remaining shares. That is not true
//! if this mean is above half of [`MAX_SHARE_FEN`]: the limit then cuts off the largest draws, and
//! early users get less than late ones.

use redpacket_types::Fen;
use tercet_machine::mix_bits;

use crate::limits::{MAX_SHARE_FEN, MIN_SHARE_FEN};

/// The generator SplitMix64.
struct SplitMix(u64);

impl SplitMix {
    const fn next(&mut self) -> u64 {
        self.0 = self.0.wrapping_add(0x9e37_79b9_7f4a_7c15);
        mix_bits(self.0)
    }

    /// A uniform number in `0..=max`, by rejection sampling with a bit mask. Fewer than half of the
    /// samples are rejected.
    const fn up_to(&mut self, max: u64) -> u64 {
        let mask = match max.checked_ilog2() {
            Some(highest_bit) => u64::MAX >> 63_u32.saturating_sub(highest_bit),
            None => 0,
        };

        loop {
            let number = self.next() & mask;
            if number <= max {
                return number;
            }
        }
    }
}

/// The minimum and maximum of the next share. `left` is the unclaimed amount, and `shares` is the
/// number of unclaimed shares.
///
/// A share is at most twice the mean, so that early and late users can expect about the same
/// amount. Both bounds also leave an amount that can be divided into the remaining shares.
///
/// Invariant: if `shares <= left <= shares * MAX_SHARE_FEN` is true before the share is taken, it
/// is also true for the amount and the shares that remain.
#[must_use]
pub fn bounds(left: Fen, shares: u16) -> (Fen, Fen) {
    let count = i64::from(shares).max(1);
    let later_shares = count.saturating_sub(1);
    if later_shares == 0 {
        return (left, left);
    }

    // The later shares must be able to take all that is left, and each needs the minimum.
    let max_for_later = later_shares.saturating_mul(MAX_SHARE_FEN);
    let min_for_later = later_shares.saturating_mul(MIN_SHARE_FEN);
    let twice_mean = left.0.saturating_mul(2).checked_div(count).unwrap_or(left.0);

    let min = left.0.saturating_sub(max_for_later).max(MIN_SHARE_FEN);
    let max = twice_mean.min(left.0.saturating_sub(min_for_later)).min(MAX_SHARE_FEN);
    (Fen(min), Fen(max))
}

/// The next share of a packet with random shares: uniform within [`bounds`]. The last share gets
/// the whole remaining amount.
#[must_use]
pub fn draw_lucky(left: Fen, shares: u16, seed: u64) -> Fen {
    let (min, max) = bounds(left, shares);
    let max_extra = u64::try_from(max.minus(min).0);
    assert!(max_extra.is_ok(), "{left} cannot be divided into {shares} shares");

    let extra = i64::try_from(SplitMix(seed).up_to(max_extra.unwrap_or(0)));
    min.plus(Fen(extra.unwrap_or(0)))
}

/// The next share of a packet with equal shares. Invariant: `left` is a multiple of `shares`.
#[must_use]
pub fn draw_equal(left: Fen, shares: u16) -> Fen {
    Fen(left.0.checked_div(i64::from(shares)).unwrap_or(0))
}
