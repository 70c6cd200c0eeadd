//! Carries outbox records between simulated clusters. An outbox record is a message from one Raft
//! group to another, and each simulated cluster has one shard.
//!
//! A record goes to a random member of its target shard. That member forwards it to its leader over
//! its own cluster's network.

use std::collections::BTreeMap;
use std::sync::Arc;

use futures::future::BoxFuture;
use parking_lot::Mutex;
use rand::SeedableRng as _;
use rand::rngs::StdRng;
use rand::seq::IndexedRandom as _;
use tercet_machine::{DeliveryReply, ShardId, SystemCommand};

use crate::Urgency;
use crate::shard::{OutboxSink, ShardError};

/// Connects the running members of several shards.
pub struct OutboxNetwork(Mutex<OutboxRoutes>);

struct OutboxRoutes {
    rng: StdRng,
    members: BTreeMap<(ShardId, u64), Arc<dyn OutboxSink>>,
}

impl OutboxNetwork {
    /// Creates a network without members.
    #[must_use]
    pub fn new(seed: u64) -> Self {
        Self(Mutex::new(OutboxRoutes {
            rng: StdRng::seed_from_u64(seed),
            members: BTreeMap::new(),
        }))
    }

    pub(super) fn register(&self, shard: ShardId, node: u64, member: Arc<dyn OutboxSink>) {
        self.0.lock().members.insert((shard, node), member);
    }

    pub(super) fn unregister(&self, shard: ShardId, node: u64) {
        self.0.lock().members.remove(&(shard, node));
    }

    fn random_member(&self, target: ShardId) -> Option<Arc<dyn OutboxSink>> {
        let mut routes = self.0.lock();
        let OutboxRoutes { rng, members } = &mut *routes;
        let candidates: Vec<_> =
            members.range((target, 0)..=(target, u64::MAX)).map(|(_, member)| member).collect();
        candidates.choose(rng).map(|member| Arc::clone(member))
    }
}

impl OutboxSink for OutboxNetwork {
    fn deliver(
        &self,
        target: ShardId,
        deliver: SystemCommand,
        urgency: Urgency,
    ) -> BoxFuture<'_, Result<DeliveryReply, ShardError>> {
        Box::pin(async move {
            let member = self.random_member(target).ok_or(ShardError::NoLeader)?;
            member.deliver(target, deliver, urgency).await
        })
    }
}
