//! The names of a shard's queues, and the tokens and revisions by which the directory orders their
//! changes. See `directory_records`.
//!
//! Dead-letter policies, subscriptions and dead letters store the shard of a queue. If that queue
//! is deleted and created again in another shard, the old shard learns the new one from the
//! directory, and passes messages on until the name is freed.

use std::collections::BTreeMap;

use tercet_machine::{Context, Layout as _, Rows, ShardId, TimestampMs};

use crate::model::ids::QueueId;
use crate::model::refusal::Refusal;
use crate::shard::state::Queues;
use crate::storage::keys;

impl Queues {
    /// The id of the queue `name`.
    pub(crate) fn id_of(&self, name: &str) -> Option<QueueId> {
        self.names.get(name).copied()
    }

    /// The queues that clients can use by name.
    pub(crate) const fn names(&self) -> &BTreeMap<String, QueueId> {
        &self.names
    }

    /// Lets clients find a queue by its name.
    pub(crate) fn register_name(&mut self, name: String, id: QueueId) {
        self.names.insert(name, id);
    }

    pub(crate) fn unregister_name(&mut self, name: &str) {
        self.names.remove(name);
    }

    /// The shard in which the directory has located the queue `name`, which is not here.
    pub(crate) fn located(&self, name: &str) -> Option<ShardId> {
        self.located.get(name).copied()
    }

    pub(crate) fn put_located(&mut self, name: String, shard: ShardId, rows: &mut Rows) {
        rows.put(keys::located(&name), shard.to_bytes());
        self.located.insert(name, shard);
    }

    pub(crate) fn forget_located(&mut self, name: &str, rows: &mut Rows) {
        if self.located.remove(name).is_some() {
            rows.delete(keys::located(name));
        }
    }

    /// Checks the fencing token of a create. Refuses: `TokenFenced`.
    pub(crate) const fn check_token(&self, token: u64) -> Result<(), Refusal> {
        if token < self.row.min_token {
            return Err(Refusal::TokenFenced);
        }
        Ok(())
    }

    /// Refuses every later create with this token or a lower one.
    pub(crate) fn fence(&mut self, token: u64, rows: &mut Rows) {
        self.change_row(rows, |row| row.min_token = row.min_token.max(token.saturating_add(1)));
    }

    /// Advances the Lamport clock to a token or a revision.
    pub(crate) fn observe_revision(&mut self, revision: u64, rows: &mut Rows) {
        self.change_row(rows, |row| row.last_revision = row.last_revision.max(revision));
    }

    /// A revision that is greater than `after`, and than all that this shard has seen.
    pub(crate) fn next_revision(&mut self, context: &Context, after: u64, rows: &mut Rows) -> u64 {
        let revision = self.row.last_revision.max(after).saturating_add(1).max(context.now.0);
        self.observe_revision(revision, rows);
        revision
    }

    /// A revision that is not less than any that this shard has seen. It does not advance the
    /// clock.
    pub(crate) fn current_revision(&self, now: TimestampMs) -> u64 {
        self.row.last_revision.max(now.0)
    }
}
