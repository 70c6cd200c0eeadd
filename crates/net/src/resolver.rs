//! Resolves the names of other nodes, and remembers their addresses.
//!
//! A server opens connections at any time, such as for its first delivery to a peer, or after an
//! election. These must not depend on DNS. So each connection asks the system's resolver, and takes
//! the last known addresses if that fails or is slow. RFC 8767 calls this "serving stale data".

use std::collections::BTreeMap;
use std::io;
use std::net::SocketAddr;

use parking_lot::Mutex;
use tokio::net::lookup_host;
use tokio::time::{Instant, timeout};

use crate::limits::{MAX_REMEMBERED_NAMES, STALE_ADDRESS_DELAY};

static KNOWN_NAMES: KnownNames = KnownNames::new();

/// The socket addresses of `address` (host:port). Fails if the name has never been resolved, and
/// does not resolve now.
pub(crate) async fn resolve(address: String) -> io::Result<Vec<SocketAddr>> {
    if let Ok(literal) = address.parse() {
        return Ok(vec![literal]);
    }

    let name = address.clone();
    let lookup = async move { Ok(lookup_host(name).await?.collect()) };
    KNOWN_NAMES.resolve(address, lookup).await
}

/// The last successful lookup of each name.
struct KnownNames(Mutex<BTreeMap<String, KnownName>>);

struct KnownName {
    addresses: Vec<SocketAddr>,
    resolved_at: Instant,
    /// A later lookup has failed, and that has been logged.
    is_stale: bool,
}

impl KnownNames {
    const fn new() -> Self {
        Self(Mutex::new(BTreeMap::new()))
    }

    async fn resolve(
        &'static self,
        name: String,
        lookup: impl Future<Output = io::Result<Vec<SocketAddr>>> + Send + 'static,
    ) -> io::Result<Vec<SocketAddr>> {
        let known = self.0.lock().get(&name).map(|known| known.addresses.clone());

        // The task outlives the wait, so that a late result serves the next connection.
        let lookup = tercet_runtime::spawn(async move {
            let result = lookup.await;
            match &result {
                Ok(addresses) => self.remember(name, addresses.clone()),
                Err(error) => self.mark_stale(&name, error),
            }
            result
        });

        let Some(known) = known else { return lookup.await? };
        match timeout(STALE_ADDRESS_DELAY, lookup).await {
            Ok(Ok(Ok(addresses))) => Ok(addresses),
            _ => Ok(known),
        }
    }

    fn remember(&self, name: String, addresses: Vec<SocketAddr>) {
        let mut names = self.0.lock();
        if names.get(&name).is_some_and(|known| known.is_stale) {
            tracing::info!(name, "the name resolves again");
        }
        names.insert(name, KnownName { addresses, resolved_at: Instant::now(), is_stale: false });

        if names.len() > MAX_REMEMBERED_NAMES
            && let Some((oldest, _)) = names.iter().min_by_key(|(_, known)| known.resolved_at)
        {
            let oldest = oldest.clone();
            names.remove(&oldest);
        }
    }

    fn mark_stale(&self, name: &str, error: &io::Error) {
        let mut names = self.0.lock();
        let Some(known) = names.get_mut(name) else { return };
        if known.is_stale {
            return;
        }

        known.is_stale = true;
        tracing::warn!(
            name,
            %error,
            addresses = ?known.addresses,
            "the name does not resolve; using its last known addresses"
        );
    }
}

#[cfg(test)]
mod tests {
    use std::time::Duration;

    use tokio::time::sleep;

    use super::*;

    const SOON: Duration = Duration::from_millis(10);
    const LATE: Duration = Duration::from_secs(5);

    /// Resolves `name` with a lookup that ends after `delay`. The addresses differ in their ports.
    async fn resolve_port(
        names: &'static KnownNames,
        name: &str,
        delay: Duration,
        found: Option<u16>,
    ) -> Option<u16> {
        let lookup = async move {
            sleep(delay).await;
            let port = found.ok_or(io::ErrorKind::NotFound)?;
            Ok(vec![SocketAddr::from(([127, 0, 0, 1], port))])
        };
        let addresses = names.resolve(name.to_owned(), lookup).await.ok()?;
        Some(addresses[0].port())
    }

    #[tokio::test(start_paused = true)]
    async fn the_last_address_serves_while_lookups_fail_or_are_slow() {
        static NAMES: KnownNames = KnownNames::new();
        // The delay and the result of a lookup, and the port that the connection takes.
        let steps = [
            ("an unknown name", SOON, None, None),
            ("the first lookup is awaited", LATE, Some(1), Some(1)),
            ("a failure", SOON, None, Some(1)),
            ("a resolver that hangs", LATE, None, Some(1)),
            ("the host has moved", SOON, Some(2), Some(2)),
            ("a slow resolver", LATE, Some(3), Some(2)),
            ("its late result", LATE, Some(3), Some(3)),
        ];
        for (step, delay, found, expected) in steps {
            assert_eq!(resolve_port(&NAMES, "queue1", delay, found).await, expected, "{step}");
            sleep(LATE).await;
        }
    }

    #[tokio::test(start_paused = true)]
    async fn the_oldest_name_is_forgotten() {
        static NAMES: KnownNames = KnownNames::new();
        for number in 0..=MAX_REMEMBERED_NAMES {
            resolve_port(&NAMES, &format!("queue{number}"), SOON, Some(1)).await;
        }

        assert_eq!(resolve_port(&NAMES, "queue0", SOON, None).await, None);
        assert_eq!(resolve_port(&NAMES, "queue1", SOON, None).await, Some(1));
    }
}
