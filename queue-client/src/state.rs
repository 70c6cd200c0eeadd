//! State shared by all clones of a client: the nodes and leaders of the cluster, the sessions, and
//! a cache of routes. A route names the shard that stores a queue or topic.

use std::collections::BTreeMap;
use std::sync::atomic::{AtomicU32, Ordering};

use parking_lot::Mutex;
use tokio::time::Instant;

use crate::cluster::Cluster;
use crate::config::ClientConfig;
use crate::error::Error;
use crate::limits::{MAX_CACHED_ROUTES, PARTITION_COUNT_TTL};
use crate::session::Sessions;

/// The shared state of a client.
#[derive(Debug)]
pub(crate) struct ClientState {
    pub(crate) config: ClientConfig,
    pub(crate) cluster: Cluster,
    pub(crate) sessions: Sessions,
    routes: Mutex<BTreeMap<(NameKind, String), Route>>,
    /// Round-robin counter for partitions.
    round_robin: AtomicU32,
}

/// The cached location of a queue or topic.
#[derive(Clone, Copy, Debug)]
pub(crate) struct Route {
    pub(crate) shard: u32,
    /// The number of partitions. It is 1 for a queue that is not partitioned.
    pub(crate) partitions: u32,
    /// When the route was fetched, or its last refresh started.
    pub(crate) fetched_at: Instant,
}

/// The result of [`ClientState::cached_partition_count`].
pub(crate) struct CachedPartitionCount {
    pub(crate) partitions: u32,
    /// Whether the number is stale and this caller must start the refresh.
    pub(crate) must_refresh: bool,
}

/// Queues and topics have separate namespaces.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) enum NameKind {
    /// A queue.
    Queue,
    /// A topic.
    Topic,
}

impl ClientState {
    pub(crate) fn new(config: ClientConfig) -> Result<Self, Error> {
        let cluster = Cluster::new(&config)?;
        // Random, so that clients that start together use different partitions.
        let round_robin = AtomicU32::new(rand::random());
        Ok(Self {
            config,
            cluster,
            sessions: Sessions::default(),
            routes: Mutex::default(),
            round_robin,
        })
    }

    /// The cached location.
    pub(crate) fn route(&self, kind: NameKind, name: &str) -> Option<Route> {
        self.routes.lock().get(&(kind, name.to_owned())).copied()
    }

    /// Caches a location. A full cache is emptied: most of its names were probably deleted, and the
    /// others are located again.
    pub(crate) fn cache_route(&self, kind: NameKind, name: &str, route: Route) {
        let mut routes = self.routes.lock();
        if routes.len() >= MAX_CACHED_ROUTES {
            routes.clear();
        }
        routes.insert((kind, name.to_owned()), route);
    }

    /// The cached number of partitions of `queue`. If it is stale, `must_refresh` is set for the
    /// first caller only.
    pub(crate) fn cached_partition_count(&self, queue: &str) -> Option<CachedPartitionCount> {
        let mut routes = self.routes.lock();
        let route = routes.get_mut(&(NameKind::Queue, queue.to_owned()))?;
        let is_stale = route.fetched_at.elapsed() > PARTITION_COUNT_TTL;
        if is_stale {
            // Resetting the time ensures that only this caller starts a refresh.
            route.fetched_at = Instant::now();
        }
        Some(CachedPartitionCount { partitions: route.partitions, must_refresh: is_stale })
    }

    /// Updates the number of partitions.
    pub(crate) fn set_partition_count(&self, queue: &str, partitions: u32) {
        if let Some(route) = self.routes.lock().get_mut(&(NameKind::Queue, queue.to_owned())) {
            route.partitions = partitions;
        }
    }

    /// The next round-robin number.
    pub(crate) fn next_round_robin(&self) -> u32 {
        self.round_robin.fetch_add(1, Ordering::Relaxed)
    }

    /// Removes a queue from the cache, after it was created, changed or deleted.
    pub(crate) fn invalidate_queue_route(&self, queue: &str) {
        self.invalidate_route(NameKind::Queue, queue);
    }

    /// Removes a name from the cache.
    pub(crate) fn invalidate_route(&self, kind: NameKind, name: &str) {
        self.routes.lock().remove(&(kind, name.to_owned()));
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[tokio::test]
    async fn temporary_queues_do_not_grow_the_cache_of_routes() {
        let state = ClientState::new(ClientConfig::new(["node:1"])).expect("a valid address");
        let route = Route { shard: 1, partitions: 1, fetched_at: Instant::now() };
        for name in (0..2 * MAX_CACHED_ROUTES).map(|number| format!("reply-{number}")) {
            state.cache_route(NameKind::Queue, &name, route);
            assert!(state.route(NameKind::Queue, &name).is_some());
        }
        assert!(state.routes.lock().len() <= MAX_CACHED_ROUTES);
    }
}
