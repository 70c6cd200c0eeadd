//! Carries the copies of a published message to another shard together, with their body once.
//!
//! ```text
//!  tick            copy for queue a, body │ copy for b │ copy for c
//!  outbox record   copy for queue a, body │ copy for b │ copy for c ──> each is accepted or rejected
//! ```
//! Invariant: in a tick or a record, an empty body stands for that of an earlier copy with the same
//! [content](crate::TopicOrigin::content). All copies of a topic use one stream, so they stay in
//! order.

use std::collections::{BTreeMap, BTreeSet};

use bytes::Bytes;
use tercet_machine::{Count as _, Destination, Layout as _, Rows, ShardId};

use crate::commands::due_work::DueWork;
use crate::commands::outbox_record::{OutboxRecord, TransferRecord};
use crate::limits::MAX_FAN_OUT_RECORD_BYTES;
use crate::model::ids::{MessageId, QueueId};
use crate::model::message::MessageRow;
use crate::shard::state::Queues;
use crate::transfer::route::stream_of;

/// The bodies that a tick or a record has had so far.
#[derive(Default)]
struct SeenBodies(BTreeMap<MessageId, Bytes>);

impl SeenBodies {
    fn fill_in(&mut self, row: &MessageRow, body: &mut Bytes) {
        let Some(content) = row.content() else { return };
        if !body.is_empty() {
            self.0.insert(content, body.clone());
        } else if let Some(seen) = self.0.get(&content) {
            body.clone_from(seen);
        }
    }
}

/// Gives each copy in a tick its body. If the first copy is gone, the others wait for the next
/// tick.
pub(crate) fn fill_in_bodies(queues: &Queues, items: &mut [DueWork], rows: &Rows) {
    let mut seen = SeenBodies::default();
    for item in items {
        let (queue, copies) = match item {
            DueWork::Forward { queue, seq, body: Some(body), .. } => (*queue, vec![(*seq, body)]),
            DueWork::ForwardBatch { queue, copies } => {
                (*queue, copies.iter_mut().map(|(seq, body)| (*seq, body)).collect())
            }
            _ => continue,
        };

        let Some(queue) = queues.get(queue) else { continue };
        for (seq, body) in copies {
            if let Some(row) = queue.message(seq, rows) {
                seen.fill_in(&row, body);
            }
        }
    }
}

/// The copies that a tick sends to other shards.
#[derive(Default)]
pub(crate) struct OutgoingCopies {
    /// The first batches of all subscriptions come first, then their second ones, and so on. So the
    /// copies of a message are neighbours.
    batches: BTreeMap<Destination, BTreeMap<(usize, QueueId), Vec<TransferRecord>>>,
    counts: BTreeMap<QueueId, usize>,
}

impl OutgoingCopies {
    /// Adds copies of one subscription that have to stay in one record.
    pub(super) fn add(&mut self, shard: ShardId, batch: Vec<TransferRecord>) {
        let Some(first) = batch.first() else { return };
        let to = Destination { shard, stream: stream_of(first) };
        let queue = first.source.queue;

        let count = self.counts.entry(queue).or_default();
        self.batches.entry(to).or_default().insert((*count, queue), batch);
        count.increase(1);
    }

    /// Puts the copies into the outbox, in as few records as their size allows.
    pub(crate) fn post(self, rows: &mut Rows) {
        for (to, batches) in self.batches {
            let mut record = RecordBuilder::default();
            for batch in batches.into_values() {
                if !record.fits(&batch) {
                    rows.post(to, std::mem::take(&mut record).finish());
                }
                record.add(batch);
            }
            rows.post(to, record.finish());
        }
    }
}

/// An outbox record of transfers.
#[derive(Default)]
pub(super) struct RecordBuilder {
    transfers: Vec<TransferRecord>,
    contents: BTreeSet<MessageId>,
    bytes: usize,
}

impl RecordBuilder {
    fn fits(&self, batch: &[TransferRecord]) -> bool {
        let sizes = batch.iter().map(|transfer| {
            let is_known = transfer.row.content().is_some_and(|it| self.contents.contains(&it));
            let omitted_bytes = if is_known { transfer.body.len() } else { 0 };
            bilrost::Message::encoded_len(transfer).minus(omitted_bytes)
        });

        self.transfers.is_empty() || sizes.fold(self.bytes, usize::plus) <= MAX_FAN_OUT_RECORD_BYTES
    }

    pub(super) fn add(&mut self, batch: Vec<TransferRecord>) {
        for mut transfer in batch {
            if transfer.row.content().is_some_and(|content| !self.contents.insert(content)) {
                transfer.body = Bytes::new();
            }
            self.bytes.increase(bilrost::Message::encoded_len(&transfer));
            self.transfers.push(transfer);
        }
    }

    pub(super) fn finish(self) -> Bytes {
        OutboxRecord::Transfer(self.transfers).to_bytes()
    }
}

/// Divides a record by its target queues, and gives each transfer its body.
pub(super) fn by_queue(
    transfers: Vec<TransferRecord>,
) -> impl Iterator<Item = Vec<TransferRecord>> {
    let mut seen = SeenBodies::default();
    let mut queues: BTreeMap<String, Vec<TransferRecord>> = BTreeMap::new();
    for mut transfer in transfers {
        seen.fill_in(&transfer.row, &mut transfer.body);
        queues.entry(transfer.name.clone()).or_default().push(transfer);
    }
    queues.into_values()
}
