//! The cluster id keeps out the nodes of other clusters, also those of the cluster from whose
//! backup this one was restored.
//!
//! A new cluster gets a random id, and each frame between nodes carries that of its sender. A blank
//! node, which has no data yet, adopts the id of the cluster that first writes to it. Messages with
//! another id are refused. Only the status request `Hello` is answered, because it changes nothing.
//!
//! Invariant: a node that has any data never adopts the id of a peer.

use std::num::ParseIntError;
use std::str::FromStr;
use std::time::{Duration, Instant};
use std::{fmt, io};

use parking_lot::Mutex;

/// A refused node may call many times a second, so the warning is logged only this often.
const WARN_INTERVAL: Duration = Duration::from_secs(60);

/// The random id of a cluster.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub(crate) struct ClusterId(u64);

tercet_machine::newtype!(ClusterId(u64));

impl ClusterId {
    /// The id of a node that has joined no cluster, or one without a directory.
    pub(crate) const NONE: Self = Self(0);

    /// The id of a new cluster. It is never [`Self::NONE`].
    pub(crate) const fn first(random: u64) -> Self {
        Self(random | 1)
    }

    pub(crate) const fn from_number(number: u64) -> Self {
        Self(number)
    }

    pub(crate) const fn number(self) -> u64 {
        self.0
    }
}

impl fmt::Display for ClusterId {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        if *self == Self::NONE {
            return f.write_str("none");
        }
        write!(f, "{:016x}", self.0)
    }
}

impl FromStr for ClusterId {
    type Err = ParseIntError;

    fn from_str(text: &str) -> Result<Self, Self::Err> {
        u64::from_str_radix(text, 16).map(Self)
    }
}

/// Why a request is not admitted.
#[derive(Debug, thiserror::Error)]
pub enum ClusterIdError {
    #[error(
        "cluster id mismatch (this node {own}, the caller {peer}): \
         the nodes belong to different clusters; correct the addresses"
    )]
    Mismatch { own: String, peer: String },
    #[error("cannot store the cluster id: {0}")]
    Store(io::Error),
}

/// Stores an id durably.
type StoreClusterId = dyn Fn(ClusterId) -> io::Result<()> + Send + Sync;

/// Has the cluster id of a running node, and checks the ids of incoming requests against it.
pub(crate) struct ClusterGuard {
    /// This node's id. It is `None` while the node is blank and has not joined a cluster.
    own: Mutex<Option<ClusterId>>,
    store: Box<StoreClusterId>,
    warned_at: Mutex<Option<Instant>>,
}

impl Default for ClusterGuard {
    /// A guard that stores nothing, for nodes that no other cluster can reach.
    fn default() -> Self {
        Self::new(Some(ClusterId::NONE), |_| Ok(()))
    }
}

impl ClusterGuard {
    /// `own` is this node's id, or `None` for a blank node. `store` is called when a blank node
    /// adopts the id of a cluster.
    pub(crate) fn new(
        own: Option<ClusterId>,
        store: impl Fn(ClusterId) -> io::Result<()> + Send + Sync + 'static,
    ) -> Self {
        Self { own: Mutex::new(own), store: Box::new(store), warned_at: Mutex::new(None) }
    }

    /// This node's id.
    pub(crate) fn own(&self) -> ClusterId {
        self.own.lock().unwrap_or_default()
    }

    /// Whether this node has no data and has not joined a cluster.
    pub(crate) fn is_blank(&self) -> bool {
        self.own.lock().is_none()
    }

    /// Whether a node with id `peer_cluster` can belong to this node's cluster.
    pub(crate) fn is_compatible(&self, peer_cluster: ClusterId) -> bool {
        self.own.lock().is_none_or(|own| own == peer_cluster)
    }

    /// Whether a node with id `peer_cluster` belongs to an unrelated cluster.
    pub(crate) fn is_stranger(&self, peer_cluster: ClusterId) -> bool {
        peer_cluster != ClusterId::NONE && !self.is_compatible(peer_cluster)
    }

    /// Checks the id of a request. `writes` is true if the request stores something on this
    /// node. A blank node accepts any id, and adopts the id of the first request that writes.
    /// Fails for another cluster's id, or if the adopted id cannot be stored.
    pub(crate) fn admit(
        &self,
        peer_cluster: ClusterId,
        writes: bool,
    ) -> Result<(), ClusterIdError> {
        let mut own = self.own.lock();
        match *own {
            Some(cluster_id) if cluster_id == peer_cluster => Ok(()),
            Some(cluster_id) => {
                self.warn(cluster_id, peer_cluster);
                Err(ClusterIdError::Mismatch {
                    own: cluster_id.to_string(),
                    peer: peer_cluster.to_string(),
                })
            }
            None if !writes => Ok(()),
            None => {
                if peer_cluster != ClusterId::NONE {
                    (self.store)(peer_cluster).map_err(ClusterIdError::Store)?;
                    tracing::info!(cluster_id = %peer_cluster, "joining a cluster");
                }
                *own = Some(peer_cluster);
                Ok(())
            }
        }
    }

    /// Makes a blank node part of a new cluster. Call this before the node stores its first data,
    /// so that it cannot adopt the id of another cluster later. Another node keeps its id.
    pub(crate) fn adopt_first_id(&self, id: ClusterId) -> Result<(), ClusterIdError> {
        if self.is_blank() { self.admit(id, true) } else { Ok(()) }
    }

    fn warn(&self, own: ClusterId, peer_cluster: ClusterId) {
        let mut warned_at = self.warned_at.lock();
        if warned_at.is_none_or(|at| at.elapsed() > WARN_INTERVAL) {
            *warned_at = Some(Instant::now());
            tracing::warn!(%own, %peer_cluster, "refused a node with another cluster id");
        }
    }
}

#[cfg(test)]
mod tests {
    use std::sync::Arc;

    use super::*;

    #[test]
    fn blank_node_joins_only_the_first_cluster() {
        let cluster_id = ClusterId::first(5);
        for (first, second) in [
            (ClusterId::NONE, cluster_id),
            (cluster_id, ClusterId::NONE),
            (cluster_id, ClusterId::first(7)),
        ] {
            let stored = Arc::new(Mutex::new(Vec::new()));
            let store = Arc::clone(&stored);
            let cluster_guard = Arc::new(ClusterGuard::new(None, move |cluster_id| {
                store.lock().push(cluster_id);
                Ok(())
            }));
            assert!(cluster_guard.admit(second, false).is_ok(), "a read-only request");
            assert!(
                cluster_guard.is_blank()
                    && cluster_guard.is_compatible(first)
                    && cluster_guard.is_compatible(second)
            );
            assert!(cluster_guard.admit(first, true).is_ok());
            assert!(
                !cluster_guard.is_blank()
                    && cluster_guard.is_compatible(first)
                    && !cluster_guard.is_compatible(second)
            );
            assert!(cluster_guard.admit(first, true).is_ok());
            let refused = cluster_guard.admit(second, true).expect_err("it is another cluster");
            assert!(refused.to_string().contains("id mismatch"), "{refused}");
            assert_eq!(cluster_guard.own(), first);
            let expected: Vec<_> =
                [first].into_iter().filter(|first| *first != ClusterId::NONE).collect();
            assert_eq!(*stored.lock(), expected, "id none is the default, and is not stored");
        }
    }

    #[test]
    fn id_is_not_adopted_if_it_cannot_be_stored() {
        let cluster_guard = Arc::new(ClusterGuard::new(None, |_| Err(io::Error::other("full"))));
        assert!(cluster_guard.admit(ClusterId::first(1), true).is_err());
        assert!(cluster_guard.admit(ClusterId::NONE, true).is_ok(), "the node is still blank");
    }
}
