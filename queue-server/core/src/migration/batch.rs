//! The part of a queue that one step of a migration sends, and how the leader selects it.
//!
//! A migration moves a queue to another shard in bounded steps, in the order below. At the
//! *cutover*, the source stops serving the queue (see `phases`). Deduplication ids are listed by
//! their packs (see `parts::dedup`). The leader reads the bodies and puts them into the batch,
//! because applying a command cannot read bodies.
//!
//! ```text
//!  dedup ids ──cutover──> received and half messages ──> visible and parked ──> delayed
//! ```

use std::collections::BTreeSet;
use std::ops::Range;

use bytes::Bytes;
use tercet_machine::{Count as _, StoreFailure};

use crate::commands::migration::{MigratingMessage, MigrationBatch};
use crate::limits::{max_migrated_before_opening, max_migration_dedup_ids, max_migration_messages};
use crate::migration::phases::{MigrationPhase, OutgoingMigration};
use crate::model::ids::MessageId;
use crate::model::position::lane_of;
use crate::parts::in_flight::Lease;
use crate::queue::state::{Queue, QueueParts};
use crate::shard::body_reader::{BodyForTick, BodyReader};
use crate::storage::keys::DedupPack;

/// The next step of a migration, unless it has to wait.
pub(crate) fn next_migration_batch(
    queue: &Queue,
    migration: &OutgoingMigration,
    bodies: &mut BodyReader,
) -> Result<Option<MigrationBatch>, StoreFailure> {
    let batch = MigrationBatch {
        step: migration.step,
        is_last_pack: true,
        packs: Vec::new(),
        messages: Vec::new(),
    };
    let mut builder = BatchBuilder { queue, bodies, batch, is_full: false };

    // The step that ends a phase may be empty.
    let ends_phase = match migration.phase {
        MigrationPhase::DedupIds => {
            builder.add_packs(migration.cursor)?;
            builder.batch.is_last_pack && queue.in_transit() == 0
        }
        MigrationPhase::Leases => {
            builder.add_messages_to_settle()?;
            !has_messages_to_settle(queue)
        }
        _ => {
            builder.add_backlog()?;
            queue.count() == 0
        }
    };

    let batch = builder.batch;
    if !ends_phase && batch.packs.is_empty() && batch.messages.is_empty() {
        return Ok(None);
    }
    Ok(Some(batch))
}

struct BatchBuilder<'a, 'store> {
    queue: &'a Queue,
    bodies: &'a mut BodyReader<'store>,
    batch: MigrationBatch,
    /// The batch or the tick is full. No further message is added, so none overtakes another.
    is_full: bool,
}

impl BatchBuilder<'_, '_> {
    /// Adds the packs of deduplication ids after the given one.
    fn add_packs(&mut self, (until, number): DedupPack) -> Result<(), StoreFailure> {
        let from = (until, number.saturating_add(1));
        let mut listed_ids = 0_usize;
        self.queue.parts().dedup.scan_packs(self.bodies.rows(), from, |pack, count| {
            self.batch.is_last_pack = listed_ids < max_migration_dedup_ids();
            if self.batch.is_last_pack {
                listed_ids.increase(count);
                self.batch.packs.push(pack);
            }
            self.batch.is_last_pack
        })
    }

    fn add_messages_to_settle(&mut self) -> Result<(), StoreFailure> {
        let queue = self.queue;
        let QueueParts { leases, half_messages, .. } = queue.parts();
        if leases.len() == 0 && half_messages.len() == 0 {
            return self.add_received_before();
        }

        // Other messages may precede a leased one in a batch of its group, and keep their places.
        let mut from = 0;
        for (seq, delivery) in leases.in_batches(0..u64::MAX).take(max_migration_messages()) {
            self.add_unleased(lane_of(seq), from..seq)?;
            self.add(queue.id_at(seq), |body| MigratingMessage::Leased { delivery, seq, body })?;
            from = seq;
        }

        if leases.in_batches(0..u64::MAX).next().is_some() {
            return Ok(());
        }

        for (delivery, Lease { seq, .. }) in leases.iter().take(max_migration_messages()) {
            self.add(queue.id_at(seq), |body| MigratingMessage::Leased { delivery, seq, body })?;
        }
        for (id, _) in half_messages.iter_from(MessageId(0)).take(max_migration_messages()) {
            self.add(id, |body| MigratingMessage::Half { id, body })?;
        }
        Ok(())
    }

    /// Adds the messages that were received before, because their last consumers can still ack
    /// them. In a message group, the messages before such a one come first.
    fn add_received_before(&mut self) -> Result<(), StoreFailure> {
        let mut from = 0;
        for seq in received_before(self.queue).take(max_migration_messages()) {
            let lane = lane_of(seq);
            let first = if self.queue.is_message_group(lane) { from } else { seq };
            from = seq.saturating_add(1);
            self.add_unleased(lane, first..from)?;
        }
        Ok(())
    }

    fn add_backlog(&mut self) -> Result<(), StoreFailure> {
        let QueueParts { lanes, parked, delays, .. } = self.queue.parts();

        // The messages of deferred lanes were sent later. Such a lane has parked ones only if its
        // regular lane is gone.
        let regular = parked.lanes().chain(lanes.visible_lanes(false, 0));
        let mut visited = BTreeSet::new();
        for lane in regular.chain(lanes.visible_lanes(true, 0)) {
            if self.is_full {
                return Ok(());
            }
            if visited.insert(lane) {
                self.add_unleased(lane, 0..u64::MAX)?;
            }
        }

        if visited.is_empty() {
            for key in delays.list_first(self.bodies.rows(), max_migration_messages())? {
                self.add(key.id, |body| MigratingMessage::Delayed { key, body })?;
            }
        }
        Ok(())
    }

    /// Adds the visible and the parked messages of a lane within `span`.
    fn add_unleased(&mut self, lane: u32, span: Range<u64>) -> Result<(), StoreFailure> {
        // One message more than fits is listed, so that `add` notices when the batch is full.
        for seq in self.queue.list_unleased(lane, span, max_migration_messages().plus(1)) {
            self.add(self.queue.id_at(seq), |body| MigratingMessage::Unleased { seq, body })?;
        }
        Ok(())
    }

    /// Adds a message with its body, unless the batch or the tick is full. A message whose body is
    /// lost is added with an empty one, because the migration ends only when the queue is empty.
    fn add(
        &mut self,
        id: MessageId,
        message: impl FnOnce(Bytes) -> MigratingMessage,
    ) -> Result<(), StoreFailure> {
        self.is_full |= self.batch.messages.len() >= max_migration_messages();
        if self.is_full {
            return Ok(());
        }

        match self.bodies.read(id)? {
            BodyForTick::Found(body) => self.batch.messages.push(message(body)),
            BodyForTick::Missing => self.batch.messages.push(message(Bytes::new())),
            BodyForTick::TickFull => self.is_full = true,
        }
        Ok(())
    }
}

/// Whether the queue has messages that must arrive before it is opened, because a client may
/// still ack, commit or roll them back.
pub(super) fn has_messages_to_settle(queue: &Queue) -> bool {
    queue.parts().leases.len() > 0
        || queue.parts().half_messages.len() > 0
        || received_before(queue).next().is_some()
}

/// The visible and the parked messages that were received before. If there are very many, they
/// would keep the queue closed for long. Then none is listed, and they are sent with the backlog.
fn received_before(queue: &Queue) -> impl Iterator<Item = u64> {
    let attempts = queue.parts().attempts;
    let count = if attempts.len() <= max_migrated_before_opening() { usize::MAX } else { 0 };
    let seqs = attempts.iter().map(|(seq, _)| seq).take(count);
    seqs.filter(|seq| queue.is_unleased(*seq))
}
