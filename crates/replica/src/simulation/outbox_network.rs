//! Carries outbox records between simulated clusters, and loses some records and replies. An outbox
//! record is a message from one Raft group to another, and each simulated cluster has one shard.
//!
//! A record goes to a random member of its target shard. That member forwards it to its leader over
//! its own cluster's network.

use std::collections::BTreeMap;
use std::sync::Arc;

use futures::future::BoxFuture;
use parking_lot::Mutex;
use rand::rngs::StdRng;
use rand::{Rng as _, SeedableRng as _};
use tercet_machine::{DeliveryReply, ShardId, SystemCommand};

use crate::shard::{OutboxSink, ShardError};

/// Connects the running members of several shards.
pub struct OutboxNetwork(Mutex<OutboxRoutes>);

struct OutboxRoutes {
    rng: StdRng,
    members: BTreeMap<(ShardId, u64), Arc<dyn OutboxSink>>,
    loss_per_mille: u32,
}

/// The random choices for one delivery.
struct DeliveryPlan {
    member: Arc<dyn OutboxSink>,
    is_lost: bool,
    is_reply_lost: bool,
}

impl OutboxNetwork {
    /// Creates a network without members and without loss.
    #[must_use]
    pub fn new(seed: u64) -> Self {
        Self(Mutex::new(OutboxRoutes {
            rng: StdRng::seed_from_u64(seed),
            members: BTreeMap::new(),
            loss_per_mille: 0,
        }))
    }

    /// Sets how many of 1,000 deliveries are lost, and how many of 1,000 replies.
    pub fn set_loss(&self, loss_per_mille: u32) {
        self.0.lock().loss_per_mille = loss_per_mille;
    }

    pub(super) fn register(&self, shard: ShardId, node: u64, member: Arc<dyn OutboxSink>) {
        self.0.lock().members.insert((shard, node), member);
    }

    pub(super) fn unregister(&self, shard: ShardId, node: u64) {
        self.0.lock().members.remove(&(shard, node));
    }

    fn plan_delivery(&self, target: ShardId) -> Option<DeliveryPlan> {
        let mut routes = self.0.lock();
        let OutboxRoutes { rng, members, loss_per_mille } = &mut *routes;
        let candidates: Vec<_> =
            members.range((target, 0)..=(target, u64::MAX)).map(|(_, member)| member).collect();
        let member = Arc::clone(candidates.get(rng.random_range(0..candidates.len().max(1)))?);
        let mut is_lost = || rng.random_range(0..1_000) < *loss_per_mille;
        Some(DeliveryPlan { member, is_lost: is_lost(), is_reply_lost: is_lost() })
    }
}

impl OutboxSink for OutboxNetwork {
    fn deliver(
        &self,
        target: ShardId,
        deliver: SystemCommand,
    ) -> BoxFuture<'_, Result<DeliveryReply, ShardError>> {
        Box::pin(async move {
            let Some(plan) = self.plan_delivery(target) else {
                return Err(ShardError::NoLeader);
            };
            if plan.is_lost {
                return Err(ShardError::Protocol("the records were lost"));
            }
            let reply = plan.member.deliver(target, deliver).await;
            if plan.is_reply_lost { Err(ShardError::Protocol("the reply was lost")) } else { reply }
        })
    }
}
