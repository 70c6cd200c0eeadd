//! State shared by all clones of a client: the nodes and leaders of the cluster, the sessions, and
//! a cache of routes. A route names the shard that stores a queue or topic.

use std::collections::BTreeMap;

use parking_lot::Mutex;

use crate::cluster::Cluster;
use crate::config::ClientConfig;
use crate::error::Error;
use crate::limits::MAX_CACHED_ROUTES;
use crate::session::Sessions;

/// The shared state of a client.
#[derive(Debug)]
pub(crate) struct ClientState {
    pub(crate) config: ClientConfig,
    pub(crate) cluster: Cluster,
    pub(crate) sessions: Sessions,
    /// The shard of each name.
    routes: Mutex<BTreeMap<(NameKind, String), u32>>,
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
        Ok(Self { config, cluster, sessions: Sessions::default(), routes: Mutex::default() })
    }

    /// The cached shard of a name.
    pub(crate) fn route(&self, kind: NameKind, name: &str) -> Option<u32> {
        self.routes.lock().get(&(kind, name.to_owned())).copied()
    }

    /// Caches a location. A full cache is emptied: most of its names were probably deleted, and the
    /// others are located again.
    pub(crate) fn cache_route(&self, kind: NameKind, name: &str, shard: u32) {
        let mut routes = self.routes.lock();
        if routes.len() >= MAX_CACHED_ROUTES {
            routes.clear();
        }
        routes.insert((kind, name.to_owned()), shard);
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
        for name in (0..2 * MAX_CACHED_ROUTES).map(|number| format!("reply-{number}")) {
            state.cache_route(NameKind::Queue, &name, 1);
            assert!(state.route(NameKind::Queue, &name).is_some());
        }
        assert!(state.routes.lock().len() <= MAX_CACHED_ROUTES);
    }
}
