//! The part of a queue that one step of a migration sends, and how the leader selects it.
//!
//! A migration moves a queue to another shard in bounded steps, in the order below. At
//! the *cutover*, the source stops serving the queue (see `migration`). Deduplication ids are
//! listed by their packs (see `dedup_store`). The leader reads
//! the bodies and puts them into the batch, because applying a command cannot read bodies.
//!
//! ```text
//!  dedup ids ──cutover──> received and half messages ──> ready messages ──> delayed ones
//! ```

use bytes::Bytes;
use tercet_machine::{Key, StoreFailure, TimestampMs, prefix_end};

use crate::delivery::dedup_store::key_count;
use crate::limits::{MAX_TICK_MIGRATIONS, max_migration_dedup_ids, max_migration_messages};
use crate::migration::state::{MigrationPhase, OutgoingMigration};
use crate::model::ids::{DeliveryNumber, MessageId, QueueId};
use crate::order::lanes::lane_of;
use crate::queue::state::Queue;
use crate::storage::keys;
use crate::storage::load::row_error;
use crate::timers::due_work::DueWork;
use crate::timers::work_finder::{BodyForTick, WorkFinder};

/// One step of a migration.
#[derive(Clone, Debug, PartialEq, Eq, bilrost::Message)]
pub struct MigrationBatch {
    /// The number of earlier steps. The batch is ignored if the migration has advanced since.
    pub step: u64,
    /// Whether `packs` ends with the last one that has to be sent.
    pub is_last_pack: bool,
    /// Packs of deduplication ids, in order.
    pub packs: Vec<(TimestampMs, u64)>,
    /// Messages, in the order in which they are sent.
    pub messages: Vec<MigratingMessage>,
}

/// A message of a migration batch, with its body.
#[derive(Clone, Debug, PartialEq, Eq, bilrost::Oneof)]
pub enum MigratingMessage {
    /// A visible message.
    #[bilrost(tag(1), message)]
    Ready {
        /// Its position.
        seq: u64,
        /// Its body.
        body: Bytes,
    },
    /// A delayed message.
    #[bilrost(tag(2), message)]
    Delayed {
        /// The queue's delay generation when the message was sent. A purge starts a new generation, so a
        /// message of an older generation was purged.
        generation: u32,
        /// When its delay ends.
        due: TimestampMs,
        /// Its id.
        id: MessageId,
        /// Its body.
        body: Bytes,
    },
    /// A leased message.
    #[bilrost(tag(3), message)]
    Leased {
        /// The delivery.
        delivery: DeliveryNumber,
        /// Its position.
        seq: u64,
        /// Its body.
        body: Bytes,
    },
    /// A half message.
    #[bilrost(tag(4), message)]
    Half {
        /// Its id.
        id: MessageId,
        /// Its body.
        body: Bytes,
    },
}

tercet_machine::tagged_enum!(MigratingMessage::Ready { seq, body });

impl MigratingMessage {
    /// Adds the keys to prefetch for the message.
    fn keys(&self, queue: QueueId, prefetch: &mut Vec<Key>) {
        match self {
            Self::Ready { seq, .. } | Self::Leased { seq, .. } => {
                keys::prefetch_message(queue, *seq, prefetch);
            }
            Self::Delayed { generation, due, id, .. } => {
                prefetch.push(keys::delayed(queue, *generation, *due, *id));
            }
            Self::Half { id, .. } => prefetch.push(keys::half(queue, *id)),
        }
    }

    pub(crate) const fn body(&self) -> &Bytes {
        match self {
            Self::Ready { body, .. }
            | Self::Delayed { body, .. }
            | Self::Leased { body, .. }
            | Self::Half { body, .. } => body,
        }
    }
}

impl MigrationBatch {
    /// Adds the keys to prefetch: the rows that `apply` may read.
    pub(crate) fn keys(&self, queue: QueueId, prefetch: &mut Vec<Key>) {
        prefetch.extend(self.packs.iter().map(|pack| keys::dedup_pack(queue, *pack)));
        self.messages.iter().for_each(|message| message.keys(queue, prefetch));
    }
}

impl WorkFinder<'_> {
    /// Adds one batch each for a limited number of migrations. Those in the `Leases` phase come
    /// first, since their queue is unavailable; then those that have waited longest.
    pub(crate) fn add_migrations(&mut self) -> Result<(), StoreFailure> {
        let machine = self.machine;
        let migrations = machine.outgoing.values().filter(|migration| migration.phase.is_sending());
        let mut migrations: Vec<&OutgoingMigration> = migrations.collect();
        migrations.sort_by_key(|migration| {
            (migration.phase != MigrationPhase::Leases, migration.changed)
        });
        let limit = self.items.len().saturating_add(MAX_TICK_MIGRATIONS);
        for migration in migrations {
            if self.items.len() >= limit {
                break;
            }
            let Some(queue) = machine.queues.get(&migration.queue) else { continue };
            let batch = self.migration_batch(queue, migration)?;
            // The step that ends a phase may be empty.
            let is_empty = batch.packs.is_empty() && batch.messages.is_empty();
            let ends_phase = match migration.phase {
                MigrationPhase::DedupIds => batch.is_last_pack && queue.in_transit.is_empty(),
                MigrationPhase::Leases => !queue.has_messages_to_settle(),
                _ => queue.count() == 0,
            };
            if !is_empty || ends_phase {
                self.items.push(DueWork::Migrate { queue: queue.id, batch });
            }
        }
        Ok(())
    }

    fn migration_batch(
        &mut self,
        queue: &Queue,
        migration: &OutgoingMigration,
    ) -> Result<MigrationBatch, StoreFailure> {
        let step = migration.step;
        let (packs, messages) = (Vec::new(), Vec::new());
        let mut batch = MigrationBatch { step, is_last_pack: true, packs, messages };
        match migration.phase {
            MigrationPhase::DedupIds => self.add_packs(queue, migration, &mut batch)?,
            MigrationPhase::Leases => self.add_leased_and_half(queue, &mut batch)?,
            _ => self.add_ready_and_delayed(queue, &mut batch)?,
        }
        Ok(batch)
    }

    /// Adds the packs of deduplication ids after the cursor.
    fn add_packs(
        &self,
        queue: &Queue,
        migration: &OutgoingMigration,
        batch: &mut MigrationBatch,
    ) -> Result<(), StoreFailure> {
        let (until, number) = migration.cursor;
        let from = keys::dedup_pack(queue.id, (until, number.saturating_add(1)));
        let (mut failure, mut listed_ids) = (None, 0_usize);
        self.rows.scan(&from, &prefix_end(&keys::dedup_packs(queue.id)), &mut |key, value| {
            match keys::read_dedup_pack(key).and_then(|pack| Ok((pack, key_count(value)?))) {
                Ok((pack, count)) if listed_ids < max_migration_dedup_ids() => {
                    listed_ids = listed_ids.saturating_add(count.max(1));
                    batch.packs.push(pack);
                }
                Ok(_) => {
                    batch.is_last_pack = false;
                    return false;
                }
                Err(error) => failure = Some(row_error(key, error)),
            }
            failure.is_none()
        })?;
        failure.map_or(Ok(()), Err)
    }

    fn add_leased_and_half(
        &mut self,
        queue: &Queue,
        batch: &mut MigrationBatch,
    ) -> Result<(), StoreFailure> {
        if queue.leases.len() == 0 && queue.half_messages.len() == 0 {
            return self.add_received_before(queue, batch);
        }
        if !self.add_group_batches(queue, batch)? {
            return Ok(());
        }
        let other_leases =
            queue.leases.iter().filter(|(_, lease)| !queue.batch_leases.contains_key(&lease.seq));
        for (delivery, lease) in other_leases.take(max_migration_messages()) {
            let seq = lease.seq;
            let message = |body| MigratingMessage::Leased { delivery, seq, body };
            if !self.add_message(queue.index.id(seq), batch, message)? {
                return Ok(());
            }
        }
        for (id, _) in queue.half_messages.iter_from(MessageId(0)).take(max_migration_messages()) {
            if !self.add_message(id, batch, |body| MigratingMessage::Half { id, body })? {
                break;
            }
        }
        Ok(())
    }

    /// Adds the visible messages that were received before, because their last consumers can still
    /// ack them. In a message group, the messages before such a one come first.
    fn add_received_before(
        &mut self,
        queue: &Queue,
        batch: &mut MigrationBatch,
    ) -> Result<(), StoreFailure> {
        let mut from = 0;
        for seq in queue.visible_redeliveries() {
            let lane = lane_of(seq);
            let first =
                if queue.is_message_group(lane) { queue.visible_span(lane, from).0 } else { seq };
            from = seq.saturating_add(1);
            for seq in
                queue.index.list_ready((first, from), max_migration_messages().saturating_add(1))
            {
                let message = |body| MigratingMessage::Ready { seq, body };
                if !self.add_message(queue.index.id(seq), batch, message)? {
                    return Ok(());
                }
            }
        }
        Ok(())
    }

    /// Adds the leased messages of message groups, if the queue has group batches. Visible messages
    /// that precede a leased one in its message group are added before it, so that the target
    /// appends them in the same order. Returns false if the batch or the tick is full.
    fn add_group_batches(
        &mut self,
        queue: &Queue,
        batch: &mut MigrationBatch,
    ) -> Result<bool, StoreFailure> {
        let mut from = 0;
        for (&seq, &delivery) in &queue.batch_leases {
            let preceding_range = (queue.visible_span(lane_of(seq), from).0.min(seq), seq);
            // List one more than fits, to detect a full batch.
            for seq in
                queue.index.list_ready(preceding_range, max_migration_messages().saturating_add(1))
            {
                let message = |body| MigratingMessage::Ready { seq, body };
                if !self.add_message(queue.index.id(seq), batch, message)? {
                    return Ok(false);
                }
            }
            let message = |body| MigratingMessage::Leased { delivery, seq, body };
            if !self.add_message(queue.index.id(seq), batch, message)? {
                return Ok(false);
            }
            from = seq;
        }
        Ok(true)
    }

    fn add_ready_and_delayed(
        &mut self,
        queue: &Queue,
        batch: &mut MigrationBatch,
    ) -> Result<(), StoreFailure> {
        for seq in queue.visible_for_migration(max_migration_messages()) {
            let message = |body| MigratingMessage::Ready { seq, body };
            if !self.add_message(queue.index.id(seq), batch, message)? {
                return Ok(());
            }
        }
        if queue.lanes.visible() > 0 {
            return Ok(());
        }
        let generation = queue.counters.delay_generation;
        for (due, id) in self.list_delayed(queue, generation)? {
            let message = |body| MigratingMessage::Delayed { generation, due, id, body };
            if !self.add_message(id, batch, message)? {
                break;
            }
        }
        Ok(())
    }

    fn list_delayed(
        &self,
        queue: &Queue,
        generation: u32,
    ) -> Result<Vec<(TimestampMs, MessageId)>, StoreFailure> {
        let from = keys::delayed_generation(queue.id, generation);
        let to = keys::delayed_generation(queue.id, generation.saturating_add(1));
        let (mut delayed, mut failure) = (Vec::new(), None);
        self.rows.scan(&from, &to, &mut |key, _| match keys::read_delayed(key) {
            Ok((_, due, id)) => {
                delayed.push((due, id));
                delayed.len() < max_migration_messages()
            }
            Err(error) => {
                failure = Some(row_error(key, error));
                false
            }
        })?;
        failure.map_or(Ok(delayed), Err)
    }

    /// Adds a message with its body. Returns false if the batch or the tick is full.
    fn add_message(
        &mut self,
        id: MessageId,
        batch: &mut MigrationBatch,
        message: impl FnOnce(Bytes) -> MigratingMessage,
    ) -> Result<bool, StoreFailure> {
        if batch.messages.len() >= max_migration_messages() {
            return Ok(false);
        }
        match self.read_body(id)? {
            BodyForTick::Found(body) => batch.messages.push(message(body)),
            BodyForTick::Missing => {}
            BodyForTick::TickFull => return Ok(false),
        }
        Ok(true)
    }
}

impl Queue {
    /// Whether a client may still ack, commit or roll back a message.
    pub(crate) fn has_messages_to_settle(&self) -> bool {
        self.leases.len() > 0
            || self.half_messages.len() > 0
            || self.visible_redeliveries().next().is_some()
    }

    fn visible_redeliveries(&self) -> impl Iterator<Item = u64> {
        self.attempts.keys().copied().filter(|seq| self.is_visible(*seq))
    }

    /// Up to `count` visible messages. Those of deferred lanes come last, since they were sent
    /// later.
    fn visible_for_migration(&self, count: usize) -> Vec<u64> {
        let (regular, deferred) =
            (self.lanes.visible_lanes(false, 0), self.lanes.visible_lanes(true, 0));
        self.list_visible(regular.chain(deferred), 0, count)
    }
}
