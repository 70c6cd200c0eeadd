//! Admission control: every request of a phone passes it before it is processed.
//!
//! It has the rate limits of users and addresses, the operator's degradation, and the
//! [waiting room](super::waiting_room). No request waits in it.

use std::net::{IpAddr, Ipv6Addr};
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};

use parking_lot::Mutex;
use redpacket_packets::UserId;
use tercet_proto::child_span;
use tokio::sync::OwnedSemaphorePermit;
use tokio::time::Instant;

use crate::access::waiting_room::{Visit, WaitingRoom};
use crate::failure::Failure;
use crate::limits::{BUSY_RETRY_AFTER_MS, MAX_REQUESTS_IN_FLIGHT, RATE_BURST};
use crate::overload::degradation::Degradation;
use crate::overload::rate_limits::KeyedRateLimiter;
use crate::overload::{LoadMonitor, RequestClass, RunningRequest};

/// A request that is being processed, until this is dropped.
pub(crate) struct AdmittedRequest {
    _running: RunningRequest,
    /// See [`crate::sets::Sets::permit_to_wait`].
    _wait_permit: Option<OwnedSemaphorePermit>,
}

impl AdmittedRequest {
    /// Keeps a permit for as long as the request is processed.
    pub(crate) fn with_wait_permit(self, permit: Option<OwnedSemaphorePermit>) -> Self {
        Self { _wait_permit: permit, ..self }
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
    if key.is_loopback() { None } else { Some(key) }
}

/// The operator's rate limits. 0 means no limit.
#[derive(Clone, Copy, Debug)]
pub(crate) struct RequestRates {
    pub(crate) user_per_s: u32,
    pub(crate) address_per_s: u32,
    pub(crate) address_new_users_per_minute: u32,
    pub(crate) new_users_per_minute: u32,
    pub(crate) address_sign_ins_per_minute: u32,
}

/// Admission control of a node.
pub(crate) struct AdmissionControl {
    load: LoadMonitor,
    waiting_room: Mutex<WaitingRoom>,
    /// The requests of each class that were refused for lack of capacity.
    shed: [AtomicU64; RequestClass::NAMES.len()],
    users: KeyedRateLimiter<UserId>,
    addresses: KeyedRateLimiter<IpAddr>,
    new_users_by_address: KeyedRateLimiter<IpAddr>,
    new_users: KeyedRateLimiter<()>,
    sign_ins_by_address: KeyedRateLimiter<IpAddr>,
    degradation: Arc<Degradation>,
}

impl AdmissionControl {
    pub(crate) fn new(
        rates: RequestRates,
        load: LoadMonitor,
        degradation: Arc<Degradation>,
    ) -> Self {
        Self {
            load,
            waiting_room: Mutex::new(WaitingRoom::new(Instant::now())),
            shed: Default::default(),
            users: KeyedRateLimiter::per_second(rates.user_per_s, RATE_BURST),
            addresses: KeyedRateLimiter::per_second(rates.address_per_s, RATE_BURST),
            new_users_by_address: KeyedRateLimiter::per_minute(rates.address_new_users_per_minute),
            new_users: KeyedRateLimiter::per_minute(rates.new_users_per_minute),
            sign_ins_by_address: KeyedRateLimiter::per_minute(rates.address_sign_ins_per_minute),
            degradation,
        }
    }

    /// Counts a request of `address`. Errors: `Busy` if the address has reached its rate limit.
    pub(crate) fn check_address(&self, address: IpAddr) -> Result<(), Failure> {
        let Some(key) = rate_limit_key(address) else { return Ok(()) };
        self.addresses.check(&key)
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
        let Some(key) = address.and_then(rate_limit_key) else { return Ok(()) };
        self.sign_ins_by_address.check(&key)
    }

    /// Admits a request. `subject` is the id of the packet or order that it is about, or empty.
    /// Errors: `Busy`.
    pub(crate) fn admit(
        &self,
        class: RequestClass,
        user: UserId,
        subject: &str,
    ) -> Result<AdmittedRequest, Failure> {
        let _span = child_span!("access.enter");
        self.users.check(&user)?;
        self.degradation.check(class)?;

        let running = self.load.begin_request();
        if let Some(after_ms) = self.time_to_wait_ms(Visit::new(class, user, subject)) {
            self.shed[class as usize].fetch_add(1, Ordering::Relaxed);
            self.load.record_refusal();
            return Err(Failure::Busy { after_ms });
        }
        Ok(AdmittedRequest { _running: running, _wait_permit: None })
    }

    /// When the client should retry, or `None` if the request is admitted. A request without a
    /// `visit` bypasses the waiting room.
    fn time_to_wait_ms(&self, visit: Option<Visit>) -> Option<u64> {
        if self.load.running() > MAX_REQUESTS_IN_FLIGHT {
            return Some(BUSY_RETRY_AFTER_MS);
        }

        let delay = self.load.delay();
        let entered = self.waiting_room.lock().enter(visit?, delay, Instant::now());
        match entered {
            Ok(()) => None,
            Err(wait) => Some(u64::try_from(wait.as_millis()).unwrap_or(u64::MAX)),
        }
    }

    /// The requests of each class that were refused for lack of capacity since the start.
    pub(crate) fn shed(&self) -> impl Iterator<Item = u64> {
        self.shed.iter().map(|count| count.load(Ordering::Relaxed))
    }
}

#[cfg(test)]
mod tests {
    use clap::Parser as _;

    use super::*;
    use crate::config::Config;

    fn admission(flags: &str) -> AdmissionControl {
        let line = format!(
            "redpacket-app --node 1 --data d --grpc 127.0.0.1:1 --http 127.0.0.1:2 \
             --member 1=127.0.0.1:1 --queue 127.0.0.1:4 {flags}"
        );
        let config = Config::try_parse_from(line.split_whitespace()).expect("the flags are valid");
        AdmissionControl::new(
            config.request_rates(),
            LoadMonitor::new(),
            Arc::new(Degradation::load(&config.data)),
        )
    }

    #[tokio::test]
    async fn registrations_are_limited_by_address_and_in_total() {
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

    #[tokio::test]
    async fn sign_ins_are_limited_by_address() {
        let admission = admission("--address-sign-ins-per-minute 3");
        let accepted = |address: &str| {
            (0..9).filter(|_| admission.check_sign_in(address.parse().ok()).is_ok()).count()
        };
        assert_eq!((accepted("192.0.2.1"), accepted("192.0.2.2")), (3, 3));
    }

    #[tokio::test]
    async fn requests_are_limited_by_address() {
        let admission = admission("--address-rate 1");
        let accepted = |host: u8| {
            (0..9).filter(|_| admission.check_address([192, 0, 2, host].into()).is_ok()).count()
        };
        // The burst size is two seconds' worth of requests.
        assert_eq!([1, 2, 1].map(accepted), [2, 2, 0]);
    }
}
