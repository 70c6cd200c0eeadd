//! The migrations of a shard in memory, and what they say about where a queue is.

use std::collections::{BTreeMap, BTreeSet};

use tercet_machine::{Layout as _, LoadError, RowSource, Rows, ShardId, TimestampMs, scan_kind};

use crate::migration::phases::{IncomingMigration, OutgoingMigration};
use crate::model::delay::SetBack;
use crate::model::ids::{DeliveryNumber, QueueId};
use crate::model::names::is_queue_name;
use crate::model::queue_kind::QueueKind;
use crate::model::refusal::Refusal;
use crate::queue::load::QueueRole;
use crate::queue::state::Queue;
use crate::shard::state::Queues;
use crate::storage::keys;

/// The migrations from and to one shard.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub(crate) struct Migrations {
    /// Migrations to other shards, by name. A finished one redirects to the new shard.
    pub(super) outgoing: BTreeMap<String, OutgoingMigration>,
    /// Migrations from other shards that have not finished.
    pub(super) incoming: BTreeMap<QueueId, IncomingMigration>,
}

/// Starts, continues and ends migrations. It borrows them and the queues for one command or record.
pub(crate) struct Migrator<'a> {
    pub(super) migrations: &'a mut Migrations,
    pub(super) queues: &'a mut Queues,
}

impl Migrations {
    /// Errors: the store failed, or a row is damaged or was written by a newer release.
    pub(crate) fn load(rows: &dyn RowSource) -> Result<Self, LoadError> {
        let mut loaded = Self::default();
        scan_kind(rows, keys::OUTGOING_MIGRATION, &mut |_, value| {
            let migration = OutgoingMigration::from_bytes(value)?;
            loaded.outgoing.insert(migration.name.clone(), migration);
            Ok(())
        })?;

        scan_kind(rows, keys::INCOMING_MIGRATION, &mut |mut key, value| {
            let migration = IncomingMigration::from_bytes(value)?;
            loaded.incoming.insert(QueueId::decode(&mut key)?, migration);
            key.end()
        })?;
        Ok(loaded)
    }

    /// The role of a queue that is being loaded, unless it belongs to a topic or a subscription.
    pub(crate) fn role_of(&self, id: QueueId, name: &str) -> QueueRole {
        let outgoing = self.outgoing.get(name).filter(|migration| migration.queue == id);
        QueueRole {
            kind: QueueKind::Named,
            end: None,
            is_cut_over: self.has_redirect_for(id),
            dedup_copy_target: outgoing.and_then(OutgoingMigration::dedup_copy_target),
            is_arriving: self.incoming.contains_key(&id),
            is_closed: self.is_closed(id),
        }
    }

    /// The last migration of the queue `name` to another shard.
    pub(crate) fn outgoing(&self, name: &str) -> Option<&OutgoingMigration> {
        self.outgoing.get(name)
    }

    /// The migration of a queue to this shard, until all messages have arrived.
    pub(crate) fn incoming(&self, id: QueueId) -> Option<IncomingMigration> {
        self.incoming.get(&id).copied()
    }

    /// The queues that are being migrated here.
    pub(crate) fn incoming_ids(&self) -> impl Iterator<Item = QueueId> {
        self.incoming.keys().copied()
    }

    /// The migrations that have something to send.
    pub(crate) fn sending(&self) -> impl Iterator<Item = &OutgoingMigration> {
        self.outgoing.values().filter(|migration| migration.phase.is_sending())
    }

    pub(crate) fn is_migrating_away(&self, id: QueueId) -> bool {
        self.outgoing
            .values()
            .any(|migration| migration.queue == id && migration.phase.is_running())
    }

    /// Whether a queue is being migrated here, and clients cannot use it yet.
    pub(super) fn is_closed(&self, id: QueueId) -> bool {
        self.incoming.get(&id).is_some_and(|migration| !migration.is_open)
    }

    /// Whether a queue is being migrated here from the shard `from`.
    pub(crate) fn is_arriving_from(&self, id: QueueId, from: ShardId) -> bool {
        self.incoming.get(&id).is_some_and(|migration| migration.from == from)
    }

    /// While a queue is being migrated here, the message of a delivery with a lower number may not
    /// have arrived.
    pub(crate) fn awaited_below(&self, id: QueueId) -> Option<DeliveryNumber> {
        Some(self.incoming.get(&id)?.awaited_below)
    }

    /// The id of the queue that the source of a migration knows as `target`. They differ if this
    /// shard has forgotten the queue, and created it again.
    pub(crate) fn local_id(&self, target: QueueId) -> QueueId {
        let renamed = self.incoming.iter().find(|(_, it)| it.forgotten_id == Some(target));
        renamed.map_or(target, |(id, _)| *id)
    }

    /// The ids that no new queue may get, because a redirect may still answer for them.
    pub(crate) fn reserved_ids(&self) -> BTreeSet<QueueId> {
        self.outgoing.values().map(|migration| migration.queue).collect()
    }

    /// The finished or cut-over migration of the queue `name`, if any. It redirects requests to the
    /// shard that owns the queue now.
    pub(crate) fn redirect(&self, name: &str) -> Option<&OutgoingMigration> {
        self.outgoing.get(name).filter(|migration| migration.phase.is_cut_over())
    }

    /// As [`Self::redirect`], by the id that the queue had here.
    fn has_redirect_for(&self, id: QueueId) -> bool {
        self.outgoing
            .values()
            .any(|migration| migration.queue == id && migration.phase.is_cut_over())
    }

    /// Whether the queue `name` has migrated from here, and has not been deleted since.
    pub(crate) fn has_migrated(&self, name: &str) -> bool {
        self.redirect(name).is_some_and(|migration| !migration.is_name_freed)
    }

    /// A queue that is neither deleted nor migrated. Refuses: `QueueMissing`, `QueueMigrated`.
    pub(crate) fn find_live<'a>(
        &self,
        queues: &'a Queues,
        id: QueueId,
    ) -> Result<&'a Queue, Refusal> {
        match queues.live(id) {
            Some(queue) => Ok(queue),
            None if self.has_redirect_for(id) => Err(Refusal::QueueMigrated),
            None => Err(Refusal::QueueMissing),
        }
    }

    /// The id of the queue `name`. Refuses: `NameInvalid`, `QueueMissing`, `QueueMigrated`.
    pub(crate) fn find_queue(&self, queues: &Queues, name: &str) -> Result<QueueId, Refusal> {
        if !is_queue_name(name) {
            return Err(Refusal::NameInvalid);
        }

        match queues.id_of(name) {
            Some(id) => Ok(id),
            None if self.redirect(name).is_some() => Err(Refusal::QueueMigrated),
            None => Err(Refusal::QueueMissing),
        }
    }

    /// Whether the queue `name` is in this shard, or was migrated from here and has a redirect.
    pub(crate) fn has_queue_or_redirect(&self, queues: &Queues, name: &str) -> bool {
        queues.id_of(name).is_some() || self.redirect(name).is_some()
    }

    /// The id of the queue `name` if it is being migrated here and cannot be used yet.
    pub(crate) fn incoming_queue_id(&self, queues: &Queues, name: &str) -> Option<QueueId> {
        let closed = self.incoming.iter().rev().filter(|(_, migration)| !migration.is_open);
        closed
            .map(|(id, _)| *id)
            .find(|id| queues.live(*id).is_some_and(|queue| queue.name() == name))
    }

    /// The id of the queue `name`, even if it is being migrated here and cannot be used yet.
    pub(crate) fn named_or_incoming(&self, queues: &Queues, name: &str) -> Option<QueueId> {
        queues.id_of(name).or_else(|| self.incoming_queue_id(queues, name))
    }

    /// The shard to which messages for the queue `name` are passed on, if it is not here.
    pub(crate) fn next_hop(&self, queues: &Queues, name: &str) -> Option<ShardId> {
        match self.redirect(name) {
            Some(migration) => Some(migration.to),
            None => queues.located(name),
        }
    }
}

impl<'a> Migrator<'a> {
    pub(crate) const fn new(migrations: &'a mut Migrations, queues: &'a mut Queues) -> Self {
        Self { migrations, queues }
    }

    /// Stores a migration to another shard. If its name was freed and it has ended, it is deleted
    /// instead.
    pub(super) fn put_outgoing(&mut self, migration: OutgoingMigration, rows: &mut Rows) {
        self.queues.copy_dedup_ids_to(migration.queue, migration.dedup_copy_target());
        if migration.is_name_freed && !migration.phase.is_running() {
            return self.remove_redirect(&migration.name, rows);
        }

        rows.put(keys::outgoing_migration(&migration.name), migration.to_bytes());
        self.migrations.outgoing.insert(migration.name.clone(), migration);
    }

    /// Removes the record of the last migration of the queue `name`.
    pub(super) fn remove_redirect(&mut self, name: &str, rows: &mut Rows) {
        if self.migrations.outgoing.remove(name).is_some() {
            rows.delete(keys::outgoing_migration(name));
        }
    }

    /// Removes the record of the last migration of the queue `name`, or has it removed when the
    /// migration ends.
    pub(crate) fn free_name(&mut self, name: &str, rows: &mut Rows) {
        if let Some(migration) = self.migrations.outgoing.get(name).cloned() {
            self.put_outgoing(OutgoingMigration { is_name_freed: true, ..migration }, rows);
        }
    }

    pub(super) fn put_incoming(
        &mut self,
        id: QueueId,
        migration: IncomingMigration,
        rows: &mut Rows,
    ) {
        rows.put(keys::incoming_migration(id), migration.to_bytes());
        self.migrations.incoming.insert(id, migration);
    }

    pub(super) fn forget_incoming(&mut self, id: QueueId, rows: &mut Rows) {
        if self.migrations.incoming.remove(&id).is_some() {
            rows.delete(keys::incoming_migration(id));
        }
    }

    /// As [`Queues::remove`], for a queue that may be the target of a migration.
    pub(crate) fn remove_queue(&mut self, now: TimestampMs, id: QueueId, rows: &mut Rows) {
        self.forget_incoming(id, rows);
        self.queues.remove(now, id, rows);
    }

    /// Corrects the times of migrations after the time was set back, because the last migration of
    /// a queue is found by its start.
    pub(crate) fn set_time_back(&mut self, now: TimestampMs, set_back: SetBack, rows: &mut Rows) {
        let misdated =
            self.migrations.outgoing.values().filter(|migration| migration.started > now);
        for mut migration in misdated.cloned().collect::<Vec<_>>() {
            migration.started = set_back.correct(migration.started);
            migration.changed = set_back.correct(migration.changed);
            self.put_outgoing(migration, rows);
        }
    }
}
