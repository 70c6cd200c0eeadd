//! Fair queuing in front of a shard's log. It limits the work that one party has proposed, and that
//! is not applied yet. A party is a team, or a queue or topic without one.
//!
//! A party's further commands wait here, in the order of their arrival. So any command waits behind
//! at most [`MAX_WORK`] of each other party, or behind one larger command.

use std::collections::BTreeMap;
use std::sync::Arc;

use parking_lot::Mutex;
use tercet_machine::{Layout as _, RequestId, ShardId};
use tercet_queue_core::{Command, QueueMachine};
use tercet_replica::limits::{MAX_PROPOSALS_WAITING, MAX_PROPOSALS_WAITING_BYTES};
use tercet_replica::{PendingReply, ProposeError, RaftGroup};
use tokio::sync::{OwnedMutexGuard, Semaphore};

/// The most unapplied work of a party, in plain messages. Applying it takes about 10 ms.
const MAX_WORK: usize = 4_096;
/// The least work that a command is charged. So a party has at most an eighth of the waiting
/// commands.
const MIN_WORK: usize = MAX_WORK / (MAX_PROPOSALS_WAITING / 8);
/// The bytes that are charged as one message. So a party has at most an eighth of the waiting
/// bytes.
const BYTES_PER_MESSAGE: usize = MAX_PROPOSALS_WAITING_BYTES / 8 / MAX_WORK;

/// The turns of all parties in all shards.
#[derive(Default)]
pub(super) struct Turns {
    by_shard: Mutex<BTreeMap<ShardId, BTreeMap<String, Arc<Turn>>>>,
}

/// Lets the commands of one party into a shard's log.
pub(super) struct Turn {
    /// Held by the command that is next.
    first: tokio::sync::Mutex<()>,
    work: Arc<Semaphore>,
    creating: Arc<tokio::sync::Mutex<()>>,
}

impl Turns {
    pub(super) fn of(&self, shard: ShardId, party: &str) -> Arc<Turn> {
        let mut by_shard = self.by_shard.lock();
        let turns = by_shard.entry(shard).or_default();
        if let Some(turn) = turns.get(party) {
            return Arc::clone(turn);
        }

        let turn = Arc::new(Turn {
            first: tokio::sync::Mutex::default(),
            work: Arc::new(Semaphore::new(MAX_WORK)),
            creating: Arc::default(),
        });
        turns.insert(party.to_owned(), Arc::clone(&turn));
        turn
    }

    /// Evicts the parties without a command.
    pub(super) fn prune(&self) {
        for turns in self.by_shard.lock().values_mut() {
            turns.retain(|_, turn| {
                Arc::strong_count(turn) > 1 || turn.work.available_permits() < MAX_WORK
            });
        }
    }
}

impl Turn {
    /// Waits until the party's earlier creations have their replies. Keep the guard from the check
    /// of the team's share until the reply, so that the next check counts this creation.
    pub(super) async fn begin_creation(&self) -> OwnedMutexGuard<()> {
        Arc::clone(&self.creating).lock_owned().await
    }

    /// Waits until the party is below its limit, and queues a command for the log. `work` is that
    /// of [`QueueMachine::work_of`].
    pub(super) async fn propose(
        &self,
        shard: &RaftGroup<QueueMachine>,
        request: RequestId,
        command: &Command,
        work: usize,
    ) -> Result<PendingReply, ProposeError> {
        let work = work.max(command.size_hint() / BYTES_PER_MESSAGE);
        let work = u32::try_from(work.clamp(MIN_WORK, MAX_WORK)).unwrap_or(u32::MAX);

        let in_turn = async {
            let _first = self.first.lock().await;
            tokio::select! {
                biased;
                permit = Arc::clone(&self.work).acquire_many_owned(work) => {
                    shard.start_proposal(request, command, permit.ok())
                }
                // Otherwise this would wait behind the earlier commands until the network is
                // repaired.
                () = shard.wait_until_cut_off() => Err(ProposeError::NotLeader { leader: None }),
            }
        };

        // If tokio made this task yield, it would lose its place, and a producer's sends would be
        // reordered.
        tokio::task::unconstrained(in_turn).await
    }
}
