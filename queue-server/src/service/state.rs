//! The state of the service: its parts. The operations in the modules above combine them.

use std::sync::{Arc, OnceLock, Weak};
use std::time::Duration;

use tokio::sync::Mutex;
use tokio::time::sleep;

use crate::node::Node;
use crate::service::error::{ServiceError, ServiceResult};
use crate::service::metrics::request_durations::RequestDurations;
use crate::service::parts::batchers::Batchers;
use crate::service::parts::duplicates::Duplicates;
use crate::service::parts::leaderless_shards::LeaderlessShards;
use crate::service::parts::load_shedding::LoadShedder;
use crate::service::parts::matchers::Matchers;
use crate::service::parts::name_locks::NameLocks;
use crate::service::parts::problem_list::{ProblemList, ShardScans};
use crate::service::parts::reached_limits::ReachedLimits;
use crate::service::parts::resets::Resets;
use crate::service::parts::router::Router;
use crate::service::parts::taps::Taps;
use crate::service::parts::waiters::Waiters;

/// How often the parts evict what they have cached about deleted queues and topics.
const PRUNE_INTERVAL: Duration = Duration::from_secs(60);

/// The service of this node.
#[derive(Clone)]
pub(crate) struct QueueService {
    parts: Arc<Parts>,
}

/// A [`QueueService`] that is not kept alive.
pub(super) struct WeakService {
    parts: Weak<Parts>,
}

struct Parts {
    router: Router,
    waiters: Arc<Waiters>,
    batchers: Batchers,
    matchers: Matchers,
    name_locks: NameLocks,
    leaderless_shards: LeaderlessShards,
    reached_limits: ReachedLimits,
    problem_list: Mutex<ProblemList>,
    shard_scans: ShardScans,
    taps: Taps,
    request_durations: RequestDurations,
    load_shedder: LoadShedder,
    duplicates: OnceLock<Duplicates>,
    resets: Resets,
}

impl QueueService {
    pub(crate) fn new(node: Arc<Node>) -> Self {
        let parts = Parts {
            waiters: Arc::default(),
            batchers: Batchers::default(),
            duplicates: OnceLock::new(),
            resets: Resets::default(),
            name_locks: NameLocks::default(),
            matchers: Matchers::new(Arc::clone(&node.pool)),
            leaderless_shards: LeaderlessShards::default(),
            reached_limits: ReachedLimits::default(),
            problem_list: Mutex::default(),
            shard_scans: ShardScans::default(),
            taps: Taps::default(),
            request_durations: RequestDurations::default(),
            load_shedder: LoadShedder::new(Arc::clone(&node.quotas)),
            router: Router::new(node),
        };
        Self { parts: Arc::new(parts) }
    }

    pub(crate) fn node(&self) -> &Arc<Node> {
        self.parts.router.node()
    }

    pub(in crate::service) fn name_locks(&self) -> &NameLocks {
        &self.parts.name_locks
    }

    pub(crate) fn request_durations(&self) -> &RequestDurations {
        &self.parts.request_durations
    }

    pub(crate) fn load_shedder(&self) -> &LoadShedder {
        &self.parts.load_shedder
    }

    /// Fails as not applied if the node is ending its waits and connections.
    pub(crate) fn check_not_closing(&self) -> ServiceResult<()> {
        if self.node().shutdown().is_closing() {
            return Err(ServiceError::not_applied("the node is stopping"));
        }
        Ok(())
    }

    /// Periodically evicts what belongs to deleted queues and topics, or is unused. It never ends.
    pub(crate) async fn prune(self) {
        loop {
            sleep(PRUNE_INTERVAL).await;
            self.node().prune();
            self.load_shedder().prune();
            self.leaderless_shards().prune();
            self.reached_limits().prune();
            self.taps().prune();
            self.matchers().prune(|shard| self.node().shard(shard));
        }
    }

    pub(super) fn downgrade(&self) -> WeakService {
        WeakService { parts: Arc::downgrade(&self.parts) }
    }

    /// From now on some deleted messages are delivered again. It is only for `tercet dev --chaos`.
    pub(crate) fn make_duplicates(&self, seed: u64) {
        self.parts.duplicates.get_or_init(|| Duplicates::new(seed));
    }

    pub(crate) fn resets(&self) -> &Resets {
        &self.parts.resets
    }

    pub(super) fn duplicates(&self) -> Option<&Duplicates> {
        self.parts.duplicates.get()
    }

    pub(super) fn router(&self) -> &Router {
        &self.parts.router
    }

    pub(super) fn batchers(&self) -> &Batchers {
        &self.parts.batchers
    }

    pub(super) fn waiters(&self) -> &Arc<Waiters> {
        &self.parts.waiters
    }

    pub(super) fn taps(&self) -> &Taps {
        &self.parts.taps
    }

    pub(super) fn matchers(&self) -> &Matchers {
        &self.parts.matchers
    }

    /// It is locked while a new list is made, so a node makes one at a time.
    pub(super) fn problem_list(&self) -> &Mutex<ProblemList> {
        &self.parts.problem_list
    }

    pub(super) fn shard_scans(&self) -> &ShardScans {
        &self.parts.shard_scans
    }

    pub(super) fn leaderless_shards(&self) -> &LeaderlessShards {
        &self.parts.leaderless_shards
    }

    pub(super) fn reached_limits(&self) -> &ReachedLimits {
        &self.parts.reached_limits
    }
}

impl WeakService {
    pub(super) fn upgrade(&self) -> Option<QueueService> {
        Some(QueueService { parts: self.parts.upgrade()? })
    }
}
