//! Makes the ticks of each shard take teams in turn. The state machine knows no teams.

use std::sync::Arc;

use parking_lot::Mutex;
use tercet_machine::{RowSource, StoreFailure, TimestampMs};
use tercet_queue_core::{Command, QueueMachine, TeamTurns};
use tercet_replica::{Replicas, TimerSource};

use crate::service::parts::quotas::Quotas;

/// The ticks of one shard.
struct TickTurns {
    quotas: Arc<Quotas>,
    turns: Mutex<TeamTurns>,
    /// The turns after the tick that was found last.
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
        machine.next_tick(rows, now, &mut turns, |name| teams.of(name).unwrap_or_default())
    }

    fn confirm(&self) {
        *self.turns.lock() = std::mem::take(&mut self.next_turns.lock());
    }
}

/// Serves the present and the future replicas of a node. It ends with the node.
pub(crate) async fn take_teams_in_turn(mut replicas: Replicas<QueueMachine>, quotas: Arc<Quotas>) {
    loop {
        for shard in replicas.borrow_and_update().values() {
            let turns = TickTurns {
                quotas: Arc::clone(&quotas),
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
