//! Transfers to queues of other shards. A *transfer* moves one message to another queue
//! (see `local`). To another shard it goes as an outbox record, and it is *in transit* until
//! that shard has accepted or rejected it. Meanwhile a lease without a consumer keeps it invisible.
//!
//! ```text
//!  in its queue ──sent──> in transit ──accepted──> removed from the source queue
//!                             └────────rejected──> stays in the source queue, is retried
//! ```
//!
//! The message keeps its position until the other shard has answered. So its queue
//! still counts it, can record why it was rejected, and can retry it under the policy that is
//! current then. The body is stored in one shard at a time; it travels with the record and comes
//! back with a rejection.
//!
//! While the target rejects dead letters or forwarded messages, only one is sent at a time. A
//! redrive pauses after a rejection instead.

use bytes::Bytes;
use tercet_machine::{Context, Destination, Layout as _, OutboxStream, Rows, ShardId};

use crate::commands::outbox_record::{OutboxRecord, TransferCause, TransferRecord, TransferSource};
use crate::limits::MAX_ACCEPTED_PER_RECORD;
use crate::model::address::BlockedReason;
use crate::model::ids::QueueId;
use crate::queue::transfers::Transit;
use crate::shard::outbox::outbox_stream;
use crate::transfer::fan_out::{RecordBuilder, by_queue};
use crate::transfer::local::Transfers;
use crate::transfer::redrive_job::Redrives;
use crate::transfer::route::stream_of;

impl Transfers<'_> {
    /// Accepts or rejects the messages of a record from the shard `from`, and answers their sender.
    pub(crate) fn handle_record(
        &mut self,
        context: &Context,
        from: ShardId,
        records: Vec<TransferRecord>,
        redrives: &mut Redrives,
        rows: &mut Rows,
    ) {
        for records in by_queue(records) {
            let Some(first) = records.first() else { continue };
            if self.router().local_queue(&first.target()).is_none()
                && let Some(shard) = self.migrations.next_hop(self.queues, &first.name)
            {
                let to = Destination { shard, stream: outbox_stream(&first.name) };
                pass_on(to, records, rows);
            } else {
                self.take_in(context, from, records, redrives, rows);
            }
        }
    }

    /// Stores messages for one queue. After the first rejection all are rejected, so that they stay
    /// in order.
    fn take_in(
        &mut self,
        context: &Context,
        from: ShardId,
        records: Vec<TransferRecord>,
        redrives: &mut Redrives,
        rows: &mut Rows,
    ) {
        let mut rejection = None;
        for record in records {
            let admission = match rejection {
                Some(reason) => Err(reason),
                None => self.router().admit(from, &record, rows),
            };
            let stream = stream_of(&record);
            let TransferRecord { source, mut row, body, .. } = record;

            match admission {
                Ok(id) => {
                    self.queues.renumber_if_doubtful(context, id, &mut row, rows);
                    row.keep_body(body, rows);
                    self.queues.change(id, |queue| {
                        Transit::of(queue).arrive(
                            context.now,
                            QueueId::default(),
                            source.cause,
                            row,
                            rows,
                        );
                    });
                    self.accept_transfer(context, stream, source, rows);
                }
                Err(reason) => {
                    rejection = Some(reason);
                    // A redirect may have led the message back to its own shard.
                    if source.shard == context.shard {
                        self.undo_transfer(context, source, reason, body, redrives, rows);
                    } else {
                        let to = Destination { shard: source.shard, stream };
                        rows.post(to, OutboxRecord::Rejected { source, reason, body }.to_bytes());
                    }
                }
            }
        }
    }

    /// Answers that a message was accepted.
    fn accept_transfer(
        &mut self,
        context: &Context,
        stream: OutboxStream,
        source: TransferSource,
        rows: &mut Rows,
    ) {
        if source.shard == context.shard {
            return self.finish_transfer(context, source, rows);
        }

        let to = Destination { shard: source.shard, stream };
        // Consecutive acceptances are batched into one outbox record.
        if let Some(last_record) = rows.last_post(to)
            && let Ok(OutboxRecord::Accepted(mut sources)) = OutboxRecord::from_bytes(last_record)
            && sources.len() < MAX_ACCEPTED_PER_RECORD
        {
            sources.push(source);
            *last_record = OutboxRecord::Accepted(sources).to_bytes();
            return;
        }
        rows.post(to, OutboxRecord::Accepted(vec![source]).to_bytes());
    }

    /// Removes a message that another shard has accepted. Does nothing if the message
    /// is no longer in transit, because it has expired or was erased with its queue.
    pub(crate) fn finish_transfer(
        &mut self,
        context: &Context,
        source: TransferSource,
        rows: &mut Rows,
    ) {
        self.queues.change(source.queue, |queue| {
            Transit::of(queue).finish_transfer(context, source, rows);
        });
        self.queues.forget_if_erased(source.queue, rows);
    }

    /// Takes back a message that another shard has rejected.
    pub(crate) fn undo_transfer(
        &mut self,
        context: &Context,
        source: TransferSource,
        reason: BlockedReason,
        body: Bytes,
        redrives: &mut Redrives,
        rows: &mut Rows,
    ) {
        let returned = self.queues.change(source.queue, |queue| {
            Transit::of(queue).undo_transfer(context.now, source, reason, body, rows)
        });

        if let Some(seq) = returned.flatten()
            && source.cause == TransferCause::Redrive
        {
            redrives.retry_rejected(context.now, source, seq, reason, rows);
        }
    }
}

/// Sends messages on to the shard in which their queue is now.
fn pass_on(to: Destination, mut records: Vec<TransferRecord>, rows: &mut Rows) {
    // The id is not valid in the other shard.
    for record in &mut records {
        record.id = QueueId::default();
    }

    let mut passed_on = RecordBuilder::default();
    passed_on.add(records);
    rows.post(to, passed_on.finish());
}
