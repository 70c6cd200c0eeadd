//! The leader's policy for the ticks of a shard: teams take turns, and flows must stay within their
//! quotas. It is here because the state machine knows no teams, no quotas and no keys.

use std::sync::Arc;

use bytes::Bytes;
use parking_lot::Mutex;
use tercet_machine::{RowSource, StoreFailure, TimestampMs};
use tercet_queue_core::limits::{MESSAGE_OVERHEAD_BYTES, SEAL_BYTES};
use tercet_queue_core::{Command, MessageVolume, QueueMachine, TeamTurns, TickPolicy};
use tercet_replica::{Replicas, TimerSource};

use crate::service::access::data_keys::DataKeys;
use crate::service::parts::quotas::Quotas;

/// The ticks of one shard.
struct TickTurns {
    quotas: Arc<Quotas>,
    data_keys: Arc<DataKeys>,
    turns: Mutex<TeamTurns>,
    /// The turns after the tick that was found last. They replace `turns` when that tick is
    /// confirmed.
    next_turns: Mutex<TeamTurns>,
}

impl TimerSource<QueueMachine> for TickTurns {
    fn next_command(
        &self,
        machine: &QueueMachine,
        rows: &dyn RowSource,
        now: TimestampMs,
    ) -> Result<Option<Command>, StoreFailure> {
        let teams = self.quotas.teams();
        let mut turns = self.next_turns.lock();
        turns.clone_from(&self.turns.lock());

        // The queues without a team count as one.
        machine.next_tick(rows, now, &mut turns, |name| teams.of(name).unwrap_or_default(), self)
    }

    fn confirm(&self) {
        *self.turns.lock() = std::mem::take(&mut self.next_turns.lock());
    }
}

impl TickPolicy for TickTurns {
    fn open(&self, stored: &Bytes) -> Option<Bytes> {
        self.data_keys.open(stored)
    }

    fn is_metered(&self, source: &str, target: &str) -> bool {
        self.quotas.meters_flow(source, target)
    }

    fn has_room(&self, source: &str, target: &str) -> bool {
        self.quotas.admit_flow(source, target, MessageVolume::default())
    }

    fn admit(&self, source: &str, target: &str, stored_bytes: &[u32]) -> bool {
        let plain_bytes =
            stored_bytes.iter().map(|it| u64::from(*it).saturating_sub(SEAL_BYTES as u64));
        let count = stored_bytes.len() as u64;
        let bytes = plain_bytes.sum::<u64>() + count * MESSAGE_OVERHEAD_BYTES;

        self.quotas.admit_flow(source, target, MessageVolume { count, bytes })
    }
}

/// Installs the policy in each present and future replica of a node. It ends with the node.
pub(crate) async fn take_teams_in_turn(
    mut replicas: Replicas<QueueMachine>,
    quotas: Arc<Quotas>,
    data_keys: Arc<DataKeys>,
) {
    loop {
        for shard in replicas.borrow_and_update().values() {
            let turns = TickTurns {
                quotas: Arc::clone(&quotas),
                data_keys: Arc::clone(&data_keys),
                turns: Mutex::default(),
                next_turns: Mutex::default(),
            };
            shard.set_timer_source(Box::new(turns));
        }

        if replicas.changed().await.is_err() {
            return;
        }
    }
}
