//! The parts of the state machine, and how it is rebuilt from its rows, for example when a replica
//! starts.
//!
//! Loading reads no bodies and almost no rows of messages, so it is fast even with a long backlog.
//! It reads summaries instead: two rows for each page of 4096 messages, one with the positions that
//! are ready and one with the message ids (see `message_index`). It also reads the
//! unique keys, a row for each parked message, and the deduplication keys of the last five minutes.
//! `keys` lists all kinds of rows.

use tercet_machine::{LoadError, RowSource};

use crate::migration::state::{Migrations, Migrator};
use crate::model::ids::QueueId;
use crate::model::refusal::Refusal;
use crate::queue::load::UNKNOWN_QUEUE;
use crate::queue::state::Queue;
use crate::shard::state::Queues;
use crate::storage::keys;
use crate::topic::state::{TopicCommands, Topics};
use crate::transfer::redrive_job::Redrives;
use crate::transfer::route::Router;

/// All queues and topics of one shard.
///
/// Invariant: its state is a function of its rows. The rows of messages, and bodies, are not in
/// memory.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct QueueMachine {
    pub(super) queues: Queues,
    pub(super) migrations: Migrations,
    pub(super) redrives: Redrives,
    pub(super) topics: Topics,
}

impl QueueMachine {
    /// Errors: the store failed, or a row is damaged or was written by a newer release.
    pub(super) fn from_rows(rows: &dyn RowSource) -> Result<Self, LoadError> {
        let topics = Topics::load(rows)?;
        let redrives = Redrives::load(rows)?;
        let migrations = Migrations::load(rows)?;

        // The queues come last, because topics and migrations decide whether a name resolves to a
        // queue.
        let queues =
            Queues::load(rows, |id, name| topics.complete_role(id, migrations.role_of(id, name)))?;
        if let Some(id) = migrations.incoming_ids().find(|id| queues.get(*id).is_none()) {
            return Err(LoadError::row(&keys::incoming_migration(id), UNKNOWN_QUEUE));
        }

        Ok(Self { queues, migrations, redrives, topics })
    }

    /// A queue that is neither deleted nor migrated. Refuses: `QueueMissing`, `QueueMigrated`.
    pub(super) fn find_live(&self, id: QueueId) -> Result<&Queue, Refusal> {
        self.migrations.find_live(&self.queues, id)
    }

    pub(super) const fn migrator(&mut self) -> Migrator<'_> {
        Migrator::new(&mut self.migrations, &mut self.queues)
    }

    pub(super) const fn router(&self) -> Router<'_> {
        Router::new(&self.queues, &self.migrations)
    }

    pub(super) const fn topic_commands(&mut self) -> TopicCommands<'_> {
        TopicCommands::new(&mut self.topics, &mut self.queues, &self.migrations, &mut self.redrives)
    }
}
