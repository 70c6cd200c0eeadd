//! Relays the outbox of a ledger shard to the queue. Only the shard's leader relays.
//!
//! ```text
//!  outbox ─┬─ paid packets ─> queue "packet-paid" ─> acknowledged in the shard
//!          └─ order events ─> merchants' webhooks ─> acknowledged in the shard
//! ```
//!
//! This is the transactional outbox pattern. An outbox record is written in the same log entry as
//! the payment that it reports, so a paid packet is always created, and a merchant is notified
//! unless the queue refuses the webhook. Packets and orders use separate streams of the outbox, so
//! that an unavailable webhook topic does not delay packets.

use std::sync::Arc;

use redpacket_ledger::LedgerRecord;
use tercet_machine::{Layout as _, OutboxStream};
use tokio::sync::watch;
use tokio::time::sleep;

use crate::failure::Failure;
use crate::limits::OUTBOX_POLL;
use crate::pay::WebhookPublisher;
use crate::queues::Queues;
use crate::sets::LedgerShard;

/// A round with this many records is followed by the next one at once.
const MIN_BACKLOG_RECORDS: usize = 32;

/// Relays one stream while this node leads the shard, until `stop`.
pub(crate) async fn relay(
    shard: Arc<LedgerShard>,
    stream: OutboxStream,
    queues: Queues,
    webhooks: WebhookPublisher,
    mut stop: watch::Receiver<bool>,
) {
    loop {
        tokio::select! {
            // No request waits for these records, and each round costs four log entries.
            () = sleep(OUTBOX_POLL) => {}
            _ = stop.wait_for(|stopped| *stopped) => return,
        }

        while shard.raft.is_active_leader() && !*stop.borrow() {
            match relay_next(&shard, stream, &queues, &webhooks).await {
                Ok(true) => {}
                Ok(false) => break,
                Err(reason) => {
                    let shard = shard.raft.id().0;
                    tracing::warn!(shard, stream = stream.0, %reason, "cannot relay the outbox; retrying");
                    break;
                }
            }
        }
    }
}

/// Relays the next records. Returns whether they were so many that more may be waiting.
async fn relay_next(
    shard: &LedgerShard,
    stream: OutboxStream,
    queues: &Queues,
    webhooks: &WebhookPublisher,
) -> Result<bool, Failure> {
    let records = shard.raft.outside_records(stream)?;
    let Some(last_sequence) = records.last().map(|record| record.sequence) else {
        return Ok(false);
    };
    let is_backlog = records.len() >= MIN_BACKLOG_RECORDS;

    let mut order_events = Vec::new();
    let mut paid_packets = Vec::new();
    for record in records {
        match LedgerRecord::from_bytes(&record.bytes) {
            Ok(
                order @ (LedgerRecord::OrderPaid { .. }
                | LedgerRecord::OrderRefunded { .. }
                | LedgerRecord::OrderExpired { .. }),
            ) => {
                order_events.push(order);
            }
            // The remaining records are paid packets. One that cannot be decoded goes to the queue
            // too, and the consumer logs it.
            _ => paid_packets.push(record.bytes),
        }
    }

    queues.send_paid_packets(paid_packets).await?;
    webhooks.publish(order_events).await?;
    shard.raft.acknowledge_outside(stream, last_sequence).await?;
    Ok(is_backlog)
}
