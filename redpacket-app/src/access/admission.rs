//! Admission control: every request of a phone passes it before it is processed.
//!
//! It has the rate limits of users and addresses, the operator's degradation, and the
//! [load shedder](super::load_shedding). No request waits in it.

use std::net::{IpAddr, Ipv6Addr};
use std::sync::Arc;

use redpacket_packets::UserId;
use tercet_proto::child_span;
use tokio::sync::OwnedSemaphorePermit;

use crate::access::degradation::Degradation;
use crate::access::load_shedding::{LoadShedder, RequestClass, RunningRequest};
use crate::access::rate_limits::KeyedRateLimiter;
use crate::config::Config;
use crate::failure::Failure;
use crate::limits::{MAX_REQUESTS_IN_FLIGHT, RATE_BURST};

/// A request that is being processed. Dropping it frees its permit.
pub(crate) struct AdmittedRequest {
    _running: RunningRequest,
    /// See [`crate::sets::Sets::permit_to_wait`].
    _waiting: Option<OwnedSemaphorePermit>,
}

impl AdmittedRequest {
    /// Holds a second permit for as long as the request is processed.
    pub(crate) fn holding(self, waiting: Option<OwnedSemaphorePermit>) -> Self {
        Self { _waiting: waiting, ..self }
    }
}

/// The key under which an address is rate-limited. Returns `None` for a loopback address, which is
/// not limited.
fn rate_limit_key(address: IpAddr) -> Option<IpAddr> {
    // Normalize as the connection limiter does: an IPv4 address that is mapped into IPv6 counts as
    // IPv4. An IPv6 address counts by its /64 prefix, because one customer has at least that range.
    let key = match address.to_canonical() {
        IpAddr::V6(address) if !address.is_loopback() => {
            IpAddr::V6(Ipv6Addr::from(u128::from(address) >> 64 << 64))
        }
        address => address,
    };
    (!key.is_loopback()).then_some(key)
}

/// Admission control of a node.
pub(crate) struct AdmissionControl {
    pub(crate) shedder: LoadShedder,
    users: KeyedRateLimiter<UserId>,
    addresses: KeyedRateLimiter<IpAddr>,
    new_users_by_address: KeyedRateLimiter<IpAddr>,
    new_users: KeyedRateLimiter<()>,
    sign_ins_by_address: KeyedRateLimiter<IpAddr>,
    degradation: Arc<Degradation>,
}

impl AdmissionControl {
    pub(crate) fn new(config: &Config, degradation: Arc<Degradation>) -> Self {
        Self {
            shedder: LoadShedder::default(),
            users: KeyedRateLimiter::per_second(config.user_rate(), RATE_BURST),
            addresses: KeyedRateLimiter::per_second(config.address_rate, RATE_BURST),
            new_users_by_address: KeyedRateLimiter::per_minute(config.address_new_users_per_minute),
            new_users: KeyedRateLimiter::per_minute(config.new_users_per_minute),
            sign_ins_by_address: KeyedRateLimiter::per_minute(config.address_sign_ins_per_minute),
            degradation,
        }
    }

    /// Counts a request of `address`. Errors: `Busy` if the address has reached its rate limit.
    pub(crate) fn check_address(&self, address: IpAddr) -> Result<(), Failure> {
        rate_limit_key(address).map_or(Ok(()), |key| self.addresses.check(&key))
    }

    /// Counts the registration of a new user. It has limits of its own, because users are kept
    /// forever. Errors: `Busy`.
    pub(crate) fn check_new_user(&self, address: Option<IpAddr>) -> Result<(), Failure> {
        // Check the address first, so that an address at its limit does not use up the node's
        // limit.
        if let Some(key) = address.and_then(rate_limit_key) {
            self.new_users_by_address.check(&key)?;
        }
        self.new_users.check(&())
    }

    /// Counts an attempt to sign in or to recover an account. Errors: `Busy`.
    pub(crate) fn check_sign_in(&self, address: Option<IpAddr>) -> Result<(), Failure> {
        address.and_then(rate_limit_key).map_or(Ok(()), |key| self.sign_ins_by_address.check(&key))
    }

    /// Admits a request. Errors: `Busy`.
    pub(crate) fn admit(
        &self,
        class: RequestClass,
        user: UserId,
    ) -> Result<AdmittedRequest, Failure> {
        let _span = child_span!("access.enter");
        self.users.check(&user)?;
        self.degradation.check(class)?;
        self.shedder.check(class, user)?;
        let running = self.shedder.begin(class, MAX_REQUESTS_IN_FLIGHT)?;
        Ok(AdmittedRequest { _running: running, _waiting: None })
    }
}

#[cfg(test)]
mod tests {
    use clap::Parser as _;

    use super::*;

    fn admission(flags: &str) -> AdmissionControl {
        let line = format!(
            "redpacket-app --node 1 --data d --grpc 127.0.0.1:1 --http 127.0.0.1:2 \
             --member 1=127.0.0.1:1 --queue 127.0.0.1:4 {flags}"
        );
        let config = Config::try_parse_from(line.split_whitespace()).expect("the flags are valid");
        AdmissionControl::new(&config, Arc::new(Degradation::load(&config.data)))
    }

    #[test]
    fn registrations_are_limited_by_address_and_in_total() {
        let admission = admission("--address-new-users-per-minute 3 --new-users-per-minute 8");
        let accepted_registrations = |address: &str, count: usize| {
            let address = address.parse().ok();
            (0..count).filter(|_| admission.check_new_user(address).is_ok()).count()
        };
        assert_eq!(accepted_registrations("192.0.2.1", 9), 3);
        assert_eq!(
            accepted_registrations("2001:db8::1", 2) + accepted_registrations("2001:db8::2", 2),
            3,
            "addresses of one /64 network share a limit"
        );
        assert_eq!(
            accepted_registrations("192.0.2.2", 9),
            2,
            "the node's limit of eight is reached"
        );
        assert_eq!(
            accepted_registrations("127.0.0.1", 9),
            0,
            "loopback addresses count towards the total too"
        );
    }

    #[test]
    fn sign_ins_are_limited_by_address() {
        let admission = admission("--address-sign-ins-per-minute 3");
        let accepted = |address: &str| {
            (0..9).filter(|_| admission.check_sign_in(address.parse().ok()).is_ok()).count()
        };
        assert_eq!((accepted("192.0.2.1"), accepted("192.0.2.2")), (3, 3));
    }

    #[test]
    fn requests_are_limited_by_address() {
        let admission = admission("--address-rate 1");
        let accepted = |host: u8| {
            (0..9).filter(|_| admission.check_address([192, 0, 2, host].into()).is_ok()).count()
        };
        // The burst size is two seconds' worth of requests.
        assert_eq!([1, 2, 1].map(accepted), [2, 2, 0]);
    }
}
