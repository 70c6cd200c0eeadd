//! The cluster epoch is the id of a cluster. It keeps out the nodes of other clusters, and the former
//! members of this one after a disaster recovery.
//!
//! A new cluster gets a random epoch. A recovery turns one surviving node into a cluster of its own,
//! and gives it a new one, of which only the *lineage* stays the same. Each frame between nodes
//! carries the sender's epoch. A blank node, which has no data yet, adopts the epoch of the
//! cluster that first writes to it.
//!
//! ```text
//!  members 1 2 3, never recovered     epoch 0-9c01d2e47b33
//!  node 3 is recovered alone          epoch 1-9c01d25f3a08, in every message of node 3
//!  blank node 4 is added by node 3    takes the epoch of the first vote, entry or snapshot
//! ```
//! A lost member still has its own votes, terms and entries. If it came back, it could become the
//! leader of node 3 and undo writes that were acknowledged since the recovery. So messages of
//! another epoch are refused. Only the status request `Hello` is answered, because it changes
//! nothing, and its response shows a lost member that the cluster was recovered without it.
//!
//! Invariant: a node that has any data never takes the epoch of a peer.

use std::str::FromStr;
use std::time::{Duration, Instant};
use std::{fmt, io};

use parking_lot::Mutex;

/// How many low bits of an epoch are random. The higher bits count the recoveries.
const RANDOM_BITS: u32 = 48;
/// A recovery draws the lower half of the random bits anew. The upper half is the lineage.
const RECOVERY_MASK: u64 = (1 << (RANDOM_BITS / 2)) - 1;
const LINEAGE_MASK: u64 = RECOVERY_MASK << (RANDOM_BITS / 2);
/// A refused node may call many times a second, so the warning is logged only this often.
const WARN_INTERVAL: Duration = Duration::from_secs(60);

/// The number of recoveries of a cluster, and a random id that changes with each.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub(crate) struct ClusterEpoch(u64);

tercet_machine::newtype!(ClusterEpoch(u64));

impl ClusterEpoch {
    /// The epoch of a node that has joined no cluster, or one without a directory.
    pub(crate) const NONE: Self = Self(0);

    /// The epoch of a new cluster. It is never [`Self::NONE`].
    pub(crate) const fn first(random: u64) -> Self {
        Self(random & ((1 << RANDOM_BITS) - 1) | 1)
    }

    pub(crate) const fn from_number(number: u64) -> Self {
        Self(number)
    }

    pub(crate) const fn number(self) -> u64 {
        self.0
    }

    /// The epoch after one more recovery.
    pub(crate) const fn next(self, random: u64) -> Self {
        let recoveries = self.recoveries().saturating_add(1);
        Self(recoveries << RANDOM_BITS | self.0 & LINEAGE_MASK | random & RECOVERY_MASK)
    }

    /// Whether `other` is this cluster after further recoveries.
    pub(crate) const fn is_before(self, other: Self) -> bool {
        let is_related = self.0 == Self::NONE.0 || (self.0 ^ other.0) & LINEAGE_MASK == 0;
        is_related && self.recoveries() < other.recoveries()
    }

    pub(crate) const fn recoveries(self) -> u64 {
        self.0 >> RANDOM_BITS
    }
}

impl fmt::Display for ClusterEpoch {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        if *self == Self::NONE {
            return f.write_str("none");
        }
        write!(f, "{}-{:012x}", self.recoveries(), self.0 & ((1 << RANDOM_BITS) - 1))
    }
}

impl FromStr for ClusterEpoch {
    type Err = ();

    fn from_str(text: &str) -> Result<Self, ()> {
        let (recoveries, random) = text.split_once('-').ok_or(())?;
        let (recoveries, random) = (recoveries.parse::<u16>(), u64::from_str_radix(random, 16));
        match (recoveries, random) {
            (Ok(recoveries), Ok(random)) if random >> RANDOM_BITS == 0 => {
                Ok(Self(u64::from(recoveries) << RANDOM_BITS | random))
            }
            _ => Err(()),
        }
    }
}

/// Why a request is not admitted.
#[derive(Debug, thiserror::Error)]
pub enum EpochError {
    #[error(
        "cluster epoch mismatch (this node {own}, the caller {peer}): \
         the nodes belong to different clusters, or one was recovered without the other; correct \
         the addresses, or empty the data directory of the superseded node and add it with a new \
         node id"
    )]
    Mismatch { own: String, peer: String },
    #[error("cannot store the cluster epoch: {0}")]
    Store(io::Error),
}

/// Stores an epoch durably.
type StoreEpoch = dyn Fn(ClusterEpoch) -> io::Result<()> + Send + Sync;

/// Holds the cluster epoch of a running node, and checks the epochs of incoming requests against
/// it.
pub(crate) struct EpochGuard {
    /// This node's epoch. It is `None` while the node is blank and has not joined a cluster.
    own: Mutex<Option<ClusterEpoch>>,
    store: Box<StoreEpoch>,
    warned_at: Mutex<Option<Instant>>,
}

impl Default for EpochGuard {
    /// A guard that stores nothing, for nodes that no other cluster can reach.
    fn default() -> Self {
        Self::new(Some(ClusterEpoch::NONE), |_| Ok(()))
    }
}

impl EpochGuard {
    /// `own` is this node's epoch, or `None` for a blank node. `store` is called when a blank node
    /// adopts the epoch of a cluster.
    pub(crate) fn new(
        own: Option<ClusterEpoch>,
        store: impl Fn(ClusterEpoch) -> io::Result<()> + Send + Sync + 'static,
    ) -> Self {
        Self { own: Mutex::new(own), store: Box::new(store), warned_at: Mutex::new(None) }
    }

    /// This node's epoch.
    pub(crate) fn own(&self) -> ClusterEpoch {
        self.own.lock().unwrap_or_default()
    }

    /// Whether this node has no data and has not joined a cluster.
    pub(crate) fn is_blank(&self) -> bool {
        self.own.lock().is_none()
    }

    /// Whether a node with epoch `peer_epoch` can belong to this node's cluster.
    pub(crate) fn is_compatible(&self, peer_epoch: ClusterEpoch) -> bool {
        self.own.lock().is_none_or(|own| own == peer_epoch)
    }

    /// Whether a node with epoch `peer_epoch` belongs to an unrelated cluster.
    pub(crate) fn is_stranger(&self, peer_epoch: ClusterEpoch) -> bool {
        let own = self.own();
        peer_epoch != ClusterEpoch::NONE
            && !self.is_compatible(peer_epoch)
            && !own.is_before(peer_epoch)
            && !peer_epoch.is_before(own)
    }

    /// Whether a recovery to epoch `peer_epoch` has made this node's data obsolete.
    pub(crate) fn is_superseded_by(&self, peer_epoch: ClusterEpoch) -> bool {
        self.own.lock().is_some_and(|own| own.is_before(peer_epoch))
    }

    /// Checks the epoch of a request. `writes` is true if the request stores something on this
    /// node. A blank node accepts any epoch, and adopts the epoch of the first request that writes.
    /// Fails for another cluster's epoch, or if the adopted epoch cannot be stored.
    pub(crate) fn admit(&self, peer_epoch: ClusterEpoch, writes: bool) -> Result<(), EpochError> {
        let mut own = self.own.lock();
        match *own {
            Some(cluster_epoch) if cluster_epoch == peer_epoch => Ok(()),
            Some(cluster_epoch) => {
                self.warn(cluster_epoch, peer_epoch);
                Err(EpochError::Mismatch {
                    own: cluster_epoch.to_string(),
                    peer: peer_epoch.to_string(),
                })
            }
            None if !writes => Ok(()),
            None => {
                if peer_epoch != ClusterEpoch::NONE {
                    (self.store)(peer_epoch).map_err(EpochError::Store)?;
                    tracing::info!(cluster_epoch = %peer_epoch, "joining a cluster");
                }
                *own = Some(peer_epoch);
                Ok(())
            }
        }
    }

    /// Makes a blank node part of a new cluster. Call this before the node stores its first data, so
    /// that it cannot adopt the epoch of another cluster later. Another node keeps its epoch.
    pub(crate) fn adopt_initial_epoch(&self, epoch: ClusterEpoch) -> Result<(), EpochError> {
        if self.is_blank() { self.admit(epoch, true) } else { Ok(()) }
    }

    fn warn(&self, own: ClusterEpoch, peer_epoch: ClusterEpoch) {
        let mut warned_at = self.warned_at.lock();
        if warned_at.is_none_or(|at| at.elapsed() > WARN_INTERVAL) {
            *warned_at = Some(Instant::now());
            tracing::warn!(%own, %peer_epoch, "refused a node with another cluster epoch");
        }
    }
}

#[cfg(test)]
mod tests {
    use std::sync::Arc;

    use super::*;

    #[test]
    fn epoch_round_trips_as_text() {
        let first = ClusterEpoch::NONE.next(u64::MAX);
        assert_eq!(first.to_string(), "1-000000ffffff");
        assert_eq!(first.next(0x5f3a).to_string(), "2-000000005f3a");
        for cluster_epoch in [ClusterEpoch::first(7), first, first.next(7)] {
            assert_eq!(cluster_epoch.to_string().parse(), Ok(cluster_epoch));
            assert_eq!(ClusterEpoch::from_number(cluster_epoch.number()), cluster_epoch);
        }
        for bad in ["", "none", "1", "1-", "x-1", "70000-1", "1-1000000000000"] {
            assert_eq!(bad.parse::<ClusterEpoch>(), Err(()), "{bad:?}");
        }
    }

    #[test]
    fn epochs_are_ordered_by_the_number_of_recoveries() {
        let (first, sibling) = (ClusterEpoch::NONE.next(1), ClusterEpoch::NONE.next(2));
        assert!(ClusterEpoch::NONE.is_before(first) && first.is_before(first.next(0)));
        assert!(
            !first.is_before(ClusterEpoch::NONE)
                && !first.is_before(sibling)
                && !first.is_before(first)
        );
    }

    #[test]
    fn another_cluster_is_a_stranger_however_often_it_was_recovered() {
        let own = ClusterEpoch::first(0x9c01_d2e4_7b33);
        let foreign = ClusterEpoch::first(0x1234_5678_9abc);
        let guard = EpochGuard::new(Some(own), |_| Ok(()));
        for stranger in [foreign, foreign.next(7), foreign.next(7).next(8)] {
            assert!(guard.is_stranger(stranger) && !guard.is_superseded_by(stranger), "{stranger}");
        }
        assert!(!guard.is_stranger(own.next(7)) && guard.is_superseded_by(own.next(7)));
    }

    #[test]
    fn blank_node_joins_only_the_first_cluster() {
        let cluster_epoch = ClusterEpoch::NONE.next(5);
        for (first, second) in [
            (ClusterEpoch::NONE, cluster_epoch),
            (cluster_epoch, ClusterEpoch::NONE),
            (cluster_epoch, ClusterEpoch::NONE.next(6)),
        ] {
            let stored = Arc::new(Mutex::new(Vec::new()));
            let store = Arc::clone(&stored);
            let epoch_guard = Arc::new(EpochGuard::new(None, move |cluster_epoch| {
                store.lock().push(cluster_epoch);
                Ok(())
            }));
            assert!(!epoch_guard.is_superseded_by(cluster_epoch), "a blank node has lost nothing");
            assert!(epoch_guard.admit(second, false).is_ok(), "a read-only request");
            assert!(
                epoch_guard.is_blank()
                    && epoch_guard.is_compatible(first)
                    && epoch_guard.is_compatible(second)
            );
            assert!(epoch_guard.admit(first, true).is_ok());
            assert!(
                !epoch_guard.is_blank()
                    && epoch_guard.is_compatible(first)
                    && !epoch_guard.is_compatible(second)
            );
            assert!(epoch_guard.admit(first, true).is_ok());
            let refused = epoch_guard.admit(second, true).expect_err("it is another cluster");
            assert!(refused.to_string().contains("epoch mismatch"), "{refused}");
            assert_eq!(epoch_guard.own(), first);
            let expected: Vec<_> =
                [first].into_iter().filter(|first| *first != ClusterEpoch::NONE).collect();
            assert_eq!(*stored.lock(), expected, "epoch none is the default, and is not stored");
        }
    }

    #[test]
    fn epoch_is_not_adopted_if_it_cannot_be_stored() {
        let epoch_guard = Arc::new(EpochGuard::new(None, |_| Err(io::Error::other("full"))));
        assert!(epoch_guard.admit(ClusterEpoch::NONE.next(1), true).is_err());
        assert!(epoch_guard.admit(ClusterEpoch::NONE, true).is_ok(), "the node is still blank");
    }
}
