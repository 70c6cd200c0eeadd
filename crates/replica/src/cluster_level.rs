//! The feature level of the cluster, as one node knows it.
//!
//! ```text
//!  the directory's leader: all nodes support a higher level ─> it raises the directory
//!  a node learns the level from its replicas, and from each proposal or call that it gets
//!  a leader writes the level into its log before the next command
//! ```
//! Outbox records travel as proposals, so they carry the level too.
//!
//! Invariant: a command or a record is applied at a level at least as high as that of its sender.

use std::sync::atomic::{AtomicU32, Ordering};

use tercet_machine::{FeatureLevel, Machine};

use crate::ProposeError;

/// The cluster has a feature level that this process does not support.
#[derive(Clone, Copy, Debug, thiserror::Error)]
#[error(
    "the cluster has feature level {}, and this node supports only {}; upgrade it",
    .level.0,
    .supported.0
)]
pub struct UnsupportedLevel {
    level: FeatureLevel,
    supported: FeatureLevel,
}

/// The highest feature level that this node has seen in use. It never decreases.
#[derive(Debug)]
pub(crate) struct ClusterLevel {
    supported: FeatureLevel,
    current: AtomicU32,
}

impl Default for ClusterLevel {
    fn default() -> Self {
        Self::up_to(FeatureLevel::LATEST)
    }
}

impl ClusterLevel {
    pub(crate) const fn up_to(supported: FeatureLevel) -> Self {
        Self { supported, current: AtomicU32::new(FeatureLevel::FIRST.0) }
    }

    /// The highest level that this process supports.
    pub(crate) const fn supported(&self) -> FeatureLevel {
        self.supported
    }

    pub(crate) fn current(&self) -> FeatureLevel {
        FeatureLevel(self.current.load(Ordering::Acquire))
    }

    /// Records that a replica or another node uses `level`. Fails if this process does not support
    /// it.
    pub(crate) fn observe(&self, level: FeatureLevel) -> Result<(), UnsupportedLevel> {
        if level > self.supported {
            return Err(UnsupportedLevel { level, supported: self.supported });
        }

        if level > self.current() {
            self.current.fetch_max(level.0, Ordering::AcqRel);
        }
        Ok(())
    }

    /// Refuses a command that some node might not be able to apply.
    pub(crate) fn check<M: Machine>(&self, command: &M::Command) -> Result<(), ProposeError> {
        let FeatureLevel(required) = M::required_level(command);
        let FeatureLevel(current) = self.current();
        if required <= current {
            return Ok(());
        }

        Err(ProposeError::NotApplied(format!(
            "this needs feature level {required}, but the cluster has level {current} until every node \
             runs the newer release"
        )))
    }
}
