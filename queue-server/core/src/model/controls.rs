//! The attributes that control delivery: limits, pauses and backoff. `throttle` enforces the
//! limits.

use tercet_machine::{Count as _, mix_bits};

use crate::limits::{MAX_BACKOFF_MS, MAX_RATE_COUNT, MAX_RATE_PERIOD_S};

/// At most `count` deliveries in any span of one period. The default is no limit.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, bilrost::Message)]
pub struct Rate {
    /// Deliveries, or 0 for no limit.
    #[bilrost(1)]
    pub count: u32,
    /// The period in which `count` deliveries are allowed. Units: seconds.
    #[bilrost(2)]
    pub period_s: u32,
}

/// How long a message waits after a failed delivery. The default is not at all.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, bilrost::Message)]
pub struct Backoff {
    /// The first wait, or 0 for none. Units: milliseconds.
    #[bilrost(1)]
    pub min_ms: u32,
    /// The longest wait. Units: milliseconds.
    #[bilrost(2)]
    pub max_ms: u32,
}

/// The limits of one tenant. A field that is `None` has the same value as for all other tenants.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, bilrost::Message)]
pub struct TenantLimits {
    /// See [`crate::Attributes::tenant_max_in_flight`].
    #[bilrost(1)]
    pub max_in_flight: Option<u32>,
    /// See [`crate::Attributes::tenant_max_rate`].
    #[bilrost(2)]
    pub max_rate: Option<Rate>,
    /// Whether none of its messages is delivered.
    #[bilrost(3)]
    pub is_paused: bool,
}

impl Rate {
    pub(crate) fn is_valid(self) -> bool {
        self == Self::default()
            || ((1..=MAX_RATE_COUNT).contains(&self.count)
                && (1..=MAX_RATE_PERIOD_S).contains(&self.period_s))
    }

    pub(crate) fn period_ms(self) -> u64 {
        u64::from(self.period_s).saturating_mul(1_000)
    }
}

impl Backoff {
    pub(crate) fn is_valid(self) -> bool {
        self == Self::default()
            || (self.min_ms > 0 && (self.min_ms..=MAX_BACKOFF_MS).contains(&self.max_ms))
    }

    /// The wait after `failures` failed deliveries, from 1 on. It doubles with each failure. Jitter
    /// adds up to a quarter; at the longest wait it subtracts up to a fifth instead. Units:
    /// milliseconds.
    pub(crate) fn wait_ms(self, failures: u32, seed: u64) -> u64 {
        let min = u64::from(self.min_ms);
        let max = u64::from(self.max_ms);
        let doubled = min.saturating_mul(2_u64.saturating_pow(failures.saturating_sub(1)));

        let high = doubled.saturating_add(doubled / 4).min(max);
        let low = high.minus(high / 5).max(min);
        let jitter = mix_bits(seed).checked_rem(high.saturating_sub(low).plus(1));
        low.plus(jitter.unwrap_or(0))
    }
}
