//! Resolves the names of other nodes, and remembers their addresses.
//!
//! A server opens connections at any time, such as for its first delivery to a peer, or after an
//! election. These must not depend on DNS. So each connection asks the system's resolver, and takes
//! the last known addresses if that fails or is slow. They never expire, because a name server that
//! has lost its zone denies the name as well.

use std::collections::BTreeMap;
use std::io;
use std::net::SocketAddr;

use parking_lot::Mutex;
use tokio::net::lookup_host;
use tokio::task::AbortHandle;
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

#[derive(Clone)]
struct KnownName {
    addresses: Vec<SocketAddr>,
    resolved_at: Instant,
    /// A later lookup has failed, and that has been logged.
    is_stale: bool,
    /// The task of the last lookup.
    lookup: Option<AbortHandle>,
}

impl KnownName {
    fn is_being_looked_up(&self) -> bool {
        self.lookup.as_ref().is_some_and(|task| !task.is_finished())
    }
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
        // A lookup that hangs keeps a thread of the pool that storage also uses.
        let known = self.0.lock().get(&name).cloned();
        if let Some(known) = &known
            && known.is_being_looked_up()
        {
            return Ok(known.addresses.clone());
        }

        // The task outlives the wait, so that a late result serves the next connection.
        let task = tercet_runtime::spawn(self.record(name.clone(), lookup));
        let Some(known) = known else { return task.await? };
        if let Some(entry) = self.0.lock().get_mut(&name) {
            entry.lookup = Some(task.abort_handle());
        }

        match timeout(STALE_ADDRESS_DELAY, task).await {
            Ok(Ok(Ok(addresses))) => Ok(addresses),
            _ => Ok(known.addresses),
        }
    }

    /// Records the result of a lookup, and returns it.
    async fn record(
        &self,
        name: String,
        lookup: impl Future<Output = io::Result<Vec<SocketAddr>>>,
    ) -> io::Result<Vec<SocketAddr>> {
        let result = lookup.await;
        match &result {
            Ok(addresses) => self.remember(name, addresses.clone()),
            Err(error) => self.mark_stale(&name, error),
        }
        result
    }

    fn remember(&self, name: String, addresses: Vec<SocketAddr>) {
        let mut names = self.0.lock();
        if names.get(&name).is_some_and(|known| known.is_stale) {
            tracing::info!(name, "the name resolves again");
        }
        let resolved_at = Instant::now();
        names.insert(name, KnownName { addresses, resolved_at, is_stale: false, lookup: None });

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
    async fn a_known_name_has_one_lookup_at_a_time() {
        static NAMES: KnownNames = KnownNames::new();
        resolve_port(&NAMES, "queue1", SOON, Some(1)).await;
        resolve_port(&NAMES, "queue1", LATE, None).await;

        assert_eq!(resolve_port(&NAMES, "queue1", SOON, Some(2)).await, Some(1));
        sleep(LATE).await;
        assert_eq!(resolve_port(&NAMES, "queue1", SOON, Some(2)).await, Some(2));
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
