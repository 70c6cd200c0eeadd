//! How a packet's money is divided into shares: the limits and the fairness of the random amounts.

use proptest::prelude::*;
use redpacket_packets::limits::{MAX_SHARE_FEN, MAX_SHARES};
use redpacket_packets::{Fen, bounds, draw_equal, draw_lucky};

/// Draws all shares of a packet.
fn draw_all(total: i64, shares: u16, seed: u64) -> Vec<i64> {
    let mut left = Fen(total);
    let mut drawn = Vec::new();
    for shares_left in (1..=shares).rev() {
        let fen = draw_lucky(
            left,
            shares_left,
            seed.wrapping_mul(31).wrapping_add(u64::from(shares_left)),
        );
        let (min, max) = bounds(left, shares_left);
        assert!(
            min <= fen && fen <= max,
            "{fen} was drawn from {left} with {shares_left} shares left"
        );
        left = left.minus(fen);
        drawn.push(fen.0);
    }
    assert_eq!(left, Fen::ZERO, "the last share takes all remaining money");
    drawn
}

proptest! {
    #[test]
    fn every_share_is_within_the_limits(
        shares in 1..=MAX_SHARES,
        millionths in 0_i64..=1_000_000,
        seed: u64,
    ) {
        let (min, max) = (i64::from(shares), i64::from(shares) * MAX_SHARE_FEN);
        let total = min + (max - min) * millionths / 1_000_000;
        let drawn = draw_all(total, shares, seed);
        prop_assert_eq!(drawn.iter().sum::<i64>(), total);
        prop_assert!(drawn.iter().all(|fen| (1..=MAX_SHARE_FEN).contains(fen)));
        prop_assert_eq!(drawn, draw_all(total, shares, seed));
    }
}

#[test]
fn bounds_leave_a_valid_amount_for_the_remaining_shares() {
    let table = [
        // left, shares, min, max
        (100, 10, 1, 20),
        (10, 10, 1, 1),
        (11, 10, 1, 2),
        (7, 1, 7, 7),
        (40_000, 2, 20_000, 20_000),
        (39_999, 2, 19_999, 20_000),
        (30_000, 2, 10_000, 20_000),
        (2_000_000, 100, 20_000, 20_000),
        (1_990_000, 100, 10_000, 20_000),
    ];
    for (left, shares, min, max) in table {
        assert_eq!(
            bounds(Fen(left), shares),
            (Fen(min), Fen(max)),
            "{left} fen in {shares} shares"
        );
    }
}

#[test]
fn a_draw_is_uniform_within_its_bounds() {
    // 100 fen in 10 shares: 1..=20, so each amount is expected 10,000 times in 200,000 draws.
    let mut histogram = [0_u32; 21];
    for seed in 0..200_000_u64 {
        let fen = draw_lucky(Fen(100), 10, seed);
        histogram[usize::try_from(fen.0).expect("a draw is positive")] += 1;
    }
    assert_eq!(histogram[0], 0);
    let expected = 10_000.0;
    let chi_squared: f64 =
        histogram[1..].iter().map(|count| (f64::from(*count) - expected).powi(2) / expected).sum();
    // 19 degrees of freedom: a fair generator exceeds 43.8 once in a thousand runs.
    assert!(chi_squared < 43.8, "chi squared {chi_squared}");
}

#[test]
fn every_share_has_the_same_mean() {
    const ROUNDS: u64 = 20_000;
    for (total, shares) in [(10_000, 10_u16), (2_000, 4), (100_000, 100)] {
        let mut sums = vec![0_i64; usize::from(shares)];
        for seed in 0..ROUNDS {
            for (sum, fen) in sums.iter_mut().zip(draw_all(total, shares, seed)) {
                *sum += fen;
            }
        }
        let mean = total / i64::from(shares);
        for (position, sum) in sums.iter().enumerate() {
            let share_mean = sum / i64::try_from(ROUNDS).expect("few rounds");
            let deviation = (share_mean - mean).abs();
            assert!(
                deviation * 100 <= mean * 6,
                "share {position} of {shares}: {share_mean}, not {mean}"
            );
        }
    }
}

#[test]
fn equal_shares_are_equal() {
    let mut left = Fen(700);
    for shares_left in (1..=7).rev() {
        assert_eq!(draw_equal(left, shares_left), Fen(100));
        left = left.minus(Fen(100));
    }
    assert_eq!(left, Fen::ZERO);
}
