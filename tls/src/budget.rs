//! Byte budgets shared by all connections of a listener, for request bodies and for responses.
//!
//! A request is decoded when it is complete, so many large, incomplete requests could exhaust
//! memory. A request never waits for budget: it is rejected as not applied, and the client retries.

use std::collections::BTreeMap;
use std::net::IpAddr;
use std::sync::Arc;
use std::sync::atomic::{AtomicUsize, Ordering};

use parking_lot::Mutex;

use crate::per_ip_limiter::client_key;

/// A limited number of bytes. Clones share it.
#[derive(Clone, Debug)]
pub struct Budget {
    held: Arc<AtomicUsize>,
    max_bytes: usize,
    /// If this budget is one caller's share of a `SharedBudget`, the total budget of all callers.
    /// Bytes are then taken from both.
    whole: Option<Arc<Budget>>,
}

/// Bytes taken from a budget; returned on drop.
#[derive(Debug)]
pub struct BudgetPermit {
    budget: Budget,
    bytes: usize,
}

/// A budget with a quota for each caller.
#[derive(Debug)]
pub struct SharedBudget {
    whole: Arc<Budget>,
    share_bytes: usize,
    callers: Mutex<BTreeMap<String, Budget>>,
}

impl Budget {
    /// A budget of `max_bytes` bytes.
    #[must_use]
    pub fn new(max_bytes: usize) -> Self {
        Self { held: Arc::default(), max_bytes, whole: None }
    }

    /// Takes `bytes`. `None`: the budget is exhausted.
    #[must_use]
    pub fn hold(&self, bytes: usize) -> Option<BudgetPermit> {
        self.take(bytes).then(|| BudgetPermit { budget: self.clone(), bytes })
    }

    /// Bytes taken at the moment.
    #[must_use]
    pub fn held(&self) -> usize {
        self.held.load(Ordering::Relaxed)
    }

    fn take(&self, bytes: usize) -> bool {
        let add = |held: usize| held.checked_add(bytes).filter(|held| *held <= self.max_bytes);
        let is_taken = self.held.fetch_update(Ordering::Relaxed, Ordering::Relaxed, add).is_ok();
        if is_taken && self.whole.as_ref().is_some_and(|whole| !whole.take(bytes)) {
            self.held.fetch_sub(bytes, Ordering::Relaxed);
            return false;
        }
        is_taken
    }

    fn release(&self, bytes: usize) {
        self.held.fetch_sub(bytes, Ordering::Relaxed);
        if let Some(whole) = &self.whole {
            whole.release(bytes);
        }
    }
}

impl BudgetPermit {
    /// An empty permit.
    #[must_use]
    pub fn empty(budget: &Budget) -> Self {
        Self { budget: budget.clone(), bytes: 0 }
    }

    /// Takes more bytes. Returns false, and takes none, if the budget is exhausted.
    pub fn grow(&mut self, bytes: usize) -> bool {
        let is_taken = self.budget.take(bytes);
        self.bytes += if is_taken { bytes } else { 0 };
        is_taken
    }

    /// Releases everything above `bytes`.
    pub(crate) fn shrink_to(&mut self, bytes: usize) {
        let excess = self.bytes.saturating_sub(bytes);
        if excess > 0 {
            self.budget.release(excess);
            self.bytes -= excess;
        }
    }
}

impl Drop for BudgetPermit {
    fn drop(&mut self) {
        self.shrink_to(0);
    }
}

impl SharedBudget {
    /// A budget of `max_bytes` bytes, of which each caller can take `share_bytes`.
    #[must_use]
    pub fn new(max_bytes: usize, share_bytes: usize) -> Self {
        Self { whole: Arc::new(Budget::new(max_bytes)), share_bytes, callers: Mutex::default() }
    }

    /// The whole budget, for callers without a limit of their own.
    #[must_use]
    pub fn whole(&self) -> Budget {
        (*self.whole).clone()
    }

    /// The share of the caller with this name.
    #[must_use]
    pub fn of(&self, caller: &str) -> Budget {
        let mut callers = self.callers.lock();
        if let Some(share) = callers.get(caller) {
            return share.clone();
        }
        // Unused shares are dropped, to bound the map.
        callers.retain(|_, share| Arc::strong_count(&share.held) > 1);
        let (whole, max_bytes) = (Some(Arc::clone(&self.whole)), self.share_bytes);
        let share = Budget { held: Arc::default(), max_bytes, whole };
        callers.insert(caller.to_owned(), share.clone());
        share
    }

    /// The share of an IP address, for callers that have not authenticated.
    #[must_use]
    pub fn of_address(&self, address: Option<IpAddr>) -> Budget {
        self.of(&address.map_or_else(String::new, |address| client_key(address).to_string()))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn each_caller_is_limited_by_its_share_and_by_the_total() {
        let shares = SharedBudget::new(100, 40);
        let (one, two, three) = (shares.of("one"), shares.of("two"), shares.of("three"));
        let held = one.hold(40).expect("its share");
        assert!(
            one.hold(1).is_none() && shares.of("one").hold(1).is_none(),
            "the share is exhausted"
        );
        let others = [two.hold(40), three.hold(20)];
        assert!(others.iter().all(Option::is_some));
        assert!(three.hold(1).is_none(), "the total is exhausted before its share");
        assert_eq!(three.held(), 20, "a failed request takes nothing");
        drop(held);
        assert!(three.hold(20).is_some());
        drop((one, two, three, others));
        assert_eq!(shares.whole().held(), 0);
        let _next = shares.of("four");
        assert_eq!(shares.callers.lock().len(), 1, "callers without calls are forgotten");
    }

    #[test]
    fn addresses_of_one_network_have_one_share() {
        let shares = SharedBudget::new(100, 40);
        let of = |text: &str| shares.of_address(Some(text.parse().expect("an address")));
        let _held = of("2001:db8::1").hold(40).expect("its share");
        assert!(of("2001:db8::2").hold(1).is_none());
        assert!(of("2001:db8:0:1::1").hold(1).is_some());
    }
}
