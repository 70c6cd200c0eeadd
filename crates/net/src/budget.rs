//! Limits on the resources that the clients of a listener may use. Most budgets count the bytes of
//! request bodies or of responses. Others count connections.
//!
//! A [`SharedBudget`] limits each caller to a part of the total, its *share*, so that no caller can
//! starve the others. A caller must also leave as much of the total free as it uses itself, so a
//! few callers together cannot take all of it. Nothing waits for a budget: the request is rejected,
//! and the client retries.

use std::collections::BTreeMap;
use std::net::{IpAddr, Ipv6Addr};
use std::sync::Arc;
use std::sync::atomic::{AtomicUsize, Ordering};

use parking_lot::Mutex;

/// A limited number of bytes. Clones take from the same budget.
#[derive(Clone, Debug)]
pub struct Budget {
    used: Arc<AtomicUsize>,
    max_bytes: usize,
    /// If this budget is one caller's share of a `SharedBudget`, the total budget of all callers.
    /// Bytes are then taken from both.
    total: Option<Arc<Budget>>,
}

/// Tells budgets apart while they exist. Clones have the same id.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) struct BudgetId(usize);

/// Bytes that are reserved in a budget. They are freed on drop.
#[derive(Debug)]
pub struct BudgetPermit {
    budget: Budget,
    bytes: usize,
}

/// A budget of which each caller can take only its share.
#[derive(Debug)]
pub struct SharedBudget {
    total: Arc<Budget>,
    share_bytes: usize,
    shares: Mutex<Shares>,
}

#[derive(Debug, Default)]
struct Shares {
    by_caller: BTreeMap<String, Budget>,
    /// Unused shares are removed when the map reaches this size. It is twice the size after the
    /// last removal, so that the cost for each new caller is constant on average.
    prune_at: usize,
}

impl Budget {
    /// A budget of `max_bytes` bytes.
    #[must_use]
    pub fn new(max_bytes: usize) -> Self {
        Self { used: Arc::default(), max_bytes, total: None }
    }

    /// Reserves `bytes`. Returns `None` if the budget has fewer left.
    #[must_use]
    pub fn try_reserve(&self, bytes: usize) -> Option<BudgetPermit> {
        if !self.reserve_bytes(bytes) {
            return None;
        }
        Some(BudgetPermit { budget: self.clone(), bytes })
    }

    /// Bytes that are reserved at the moment.
    #[must_use]
    pub fn used_bytes(&self) -> usize {
        self.used.load(Ordering::Relaxed)
    }

    pub(crate) fn id(&self) -> BudgetId {
        BudgetId(Arc::as_ptr(&self.used).addr())
    }

    /// Reserves `bytes` in this budget and in the total, or in neither.
    fn reserve_bytes(&self, bytes: usize) -> bool {
        let Some(used) = self.reserve_with_headroom(bytes, 0) else { return false };

        // A caller must leave as much of the total free as it uses itself.
        if let Some(total) = &self.total
            && total.reserve_with_headroom(bytes, used).is_none()
        {
            self.used.fetch_sub(bytes, Ordering::Relaxed);
            return false;
        }
        true
    }

    /// Reserves `bytes` in this budget alone, if `headroom` bytes stay free. Returns the bytes in
    /// use afterwards. Reserving nothing always succeeds.
    fn reserve_with_headroom(&self, bytes: usize, headroom: usize) -> Option<usize> {
        let max_bytes = self.max_bytes.saturating_sub(headroom);
        let before = self.used.try_update(Ordering::Relaxed, Ordering::Relaxed, |used| {
            let after = used.checked_add(bytes)?;
            if after <= max_bytes || bytes == 0 { Some(after) } else { None }
        });
        Some(before.ok()? + bytes)
    }

    fn free(&self, bytes: usize) {
        self.used.fetch_sub(bytes, Ordering::Relaxed);
        if let Some(total) = &self.total {
            total.free(bytes);
        }
    }
}

impl BudgetPermit {
    /// An empty permit.
    #[must_use]
    pub fn empty(budget: &Budget) -> Self {
        Self { budget: budget.clone(), bytes: 0 }
    }

    /// Reserves more bytes. Returns false, and reserves none, if the budget is exhausted.
    pub fn grow(&mut self, bytes: usize) -> bool {
        if !self.budget.reserve_bytes(bytes) {
            return false;
        }
        self.bytes += bytes;
        true
    }

    /// Frees everything above `bytes`.
    pub fn shrink_to(&mut self, bytes: usize) {
        let excess = self.bytes.saturating_sub(bytes);
        if excess > 0 {
            self.budget.free(excess);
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
        Self { total: Arc::new(Budget::new(max_bytes)), share_bytes, shares: Mutex::default() }
    }

    /// The whole budget, for callers without a limit of their own.
    #[must_use]
    pub fn whole(&self) -> Budget {
        (*self.total).clone()
    }

    /// The share of the caller with this name.
    #[must_use]
    pub fn of(&self, caller: &str) -> Budget {
        let mut shares = self.shares.lock();
        if let Some(share) = shares.by_caller.get(caller) {
            return share.clone();
        }

        // A share is unused if only the map refers to it.
        if shares.by_caller.len() >= shares.prune_at {
            shares.by_caller.retain(|_, share| Arc::strong_count(&share.used) > 1);
            shares.prune_at = 2 * shares.by_caller.len();
        }

        let share = Budget {
            used: Arc::default(),
            max_bytes: self.share_bytes,
            total: Some(Arc::clone(&self.total)),
        };
        shares.by_caller.insert(caller.to_owned(), share.clone());
        share
    }

    /// The share of an IP address, for callers that have not authenticated.
    #[must_use]
    pub fn of_address(&self, address: Option<IpAddr>) -> Budget {
        match address {
            Some(address) => self.of(&client_key(address).to_string()),
            None => self.of(""),
        }
    }
}

/// The address by which a client is counted. For IPv6 it is the /64 network, because one customer
/// usually owns all of it.
pub(crate) fn client_key(address: IpAddr) -> IpAddr {
    match address.to_canonical() {
        IpAddr::V6(address) if !address.is_loopback() => {
            IpAddr::V6(Ipv6Addr::from(u128::from(address) >> 64 << 64))
        }
        address => address,
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn each_caller_is_limited_by_its_share_and_by_the_total() {
        let shares = SharedBudget::new(100, 40);
        let (one, two, three) = (shares.of("one"), shares.of("two"), shares.of("three"));
        let permit = one.try_reserve(40).expect("its share");
        assert!(
            one.try_reserve(1).is_none() && shares.of("one").try_reserve(1).is_none(),
            "the share is exhausted"
        );
        assert!(two.try_reserve(31).is_none(), "a caller leaves as much free as it uses");
        let others = [two.try_reserve(30), three.try_reserve(15)];
        assert!(others.iter().all(Option::is_some));
        assert!(three.try_reserve(1).is_none() && shares.of("four").try_reserve(7).is_some());
        assert_eq!(three.used_bytes(), 15, "a failed request takes nothing");
        drop(permit);
        assert!(three.try_reserve(20).is_some());
        drop((one, two, three, others));
        assert_eq!(shares.whole().used_bytes(), 0);
    }

    #[test]
    fn unused_shares_are_removed_and_used_ones_kept() {
        let budget = SharedBudget::new(100, 40);
        let _permit = budget.of("active").try_reserve(40).expect("the share is unused");
        for caller in 0..100 {
            assert!(budget.of(&caller.to_string()).try_reserve(1).is_some());
        }
        assert!(budget.shares.lock().by_caller.len() <= 2);
        assert_eq!(budget.of("active").used_bytes(), 40);
    }

    #[test]
    fn addresses_of_one_network_have_one_share() {
        let budget = SharedBudget::new(100, 40);
        let share_of = |text: &str| budget.of_address(Some(text.parse().expect("an address")));
        for (address, same_client, other_client) in [
            ("10.0.0.1", "::ffff:10.0.0.1", "10.0.0.2"),
            ("2001:db8::1", "2001:db8::2", "2001:db8:0:1::1"),
        ] {
            let _permit = share_of(address).try_reserve(40).expect("the share is unused");
            assert!(share_of(same_client).try_reserve(1).is_none(), "{same_client}");
            assert!(share_of(other_client).try_reserve(1).is_some(), "{other_client}");
        }
    }
}
