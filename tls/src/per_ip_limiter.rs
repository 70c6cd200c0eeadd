//! Limits how much of a resource each IP address holds, so that no client can use all of it. The
//! caller decides what a unit is, for example a connection or a handshake.

use std::collections::BTreeMap;
use std::net::{IpAddr, Ipv6Addr};
use std::sync::Arc;

use parking_lot::Mutex;

/// Counters by IP address.
#[derive(Clone, Debug)]
pub struct PerIpLimiter {
    counts: Arc<Mutex<BTreeMap<IpAddr, usize>>>,
    max_per_address: usize,
    /// Whether loopback connections are counted. Otherwise they are unlimited, since a local proxy
    /// may forward many clients.
    is_loopback_counted: bool,
}

/// The units that a client holds; returned on drop.
#[derive(Debug)]
pub struct PerIpPermit(Option<(PerIpLimiter, IpAddr, usize)>);

impl PerIpLimiter {
    /// Allows `max_per_address` units for each IP address.
    #[must_use]
    pub fn new(max_per_address: usize, is_loopback_counted: bool) -> Self {
        Self { counts: Arc::default(), max_per_address, is_loopback_counted }
    }

    /// Takes one unit. `None`: the address has reached its limit.
    #[must_use]
    pub fn enter(&self, address: IpAddr) -> Option<PerIpPermit> {
        let client = client_key(address);
        let is_counted = !client.is_loopback() || self.is_loopback_counted;
        let mut permit = PerIpPermit(is_counted.then(|| (self.clone(), client, 0)));
        permit.grow(1).then_some(permit)
    }
}

impl PerIpPermit {
    /// Takes `more` units. Returns false, and takes none, if the limit would be exceeded.
    #[must_use]
    pub fn grow(&mut self, more: usize) -> bool {
        let Some((per_ip, client, held)) = &mut self.0 else { return true };
        let mut counts = per_ip.counts.lock();
        let count = counts.get(client).copied().unwrap_or(0).saturating_add(more);
        if count > per_ip.max_per_address {
            return false;
        }
        counts.insert(*client, count);
        *held += more;
        true
    }
}

impl Drop for PerIpPermit {
    fn drop(&mut self) {
        let Some((per_ip, client, held)) = self.0.take() else { return };
        let mut counts = per_ip.counts.lock();
        match counts.get_mut(&client) {
            Some(count) if *count > held => *count -= held,
            _ => drop(counts.remove(&client)),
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

    const LIMIT: usize = 20;

    #[test]
    fn each_address_is_limited_and_permits_are_returned() {
        let per_ip = PerIpLimiter::new(LIMIT, false);
        let enter = |address: &str| per_ip.enter(address.parse().expect("an address"));
        for (one, same, other) in [
            ("10.0.0.1", "::ffff:10.0.0.1", "10.0.0.2"),
            ("2606:2800:220:1::1", "2606:2800:220:1:ffff::9", "2606:2800:220:2::1"),
        ] {
            let mut permits: Vec<PerIpPermit> = (0..LIMIT).filter_map(|_| enter(one)).collect();
            assert_eq!(permits.len(), LIMIT);
            assert!(enter(same).is_none() && enter(other).is_some(), "{one}");
            permits.pop();
            assert!(enter(same).is_some(), "{one}");
        }
        assert!(per_ip.counts.lock().is_empty(), "no counter is left");
    }

    #[test]
    fn loopback_is_limited_only_if_configured() {
        let entered = |is_loopback_counted, address: &str| {
            let per_ip = PerIpLimiter::new(LIMIT, is_loopback_counted);
            let permits: Vec<PerIpPermit> = (0..=LIMIT)
                .filter_map(|_| per_ip.enter(address.parse().expect("an address")))
                .collect();
            permits.len()
        };
        for address in ["127.0.0.1", "::1"] {
            assert_eq!(entered(false, address), LIMIT + 1, "{address}");
            assert_eq!(entered(true, address), LIMIT, "{address}");
        }
    }
}
