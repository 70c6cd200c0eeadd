//! Consumes the queue "packet-expiry": closes expired packets and refunds the unclaimed amount.
//!
//! The packet's group also closes expired packets itself. A packet is closed only once, by the
//! group or by this worker. In both cases the timestamp of the Raft log entry decides whether the
//! packet has expired, so a message that arrives early does no harm.

use std::sync::Arc;

use machine::Layout as _;
use packets::{Command, PacketId, Refusal, Reply};
use queue_client::Delivery;

use crate::failure::{Failure, unexpected};
use crate::limits::COMMAND_TIMEOUT;
use crate::queues::PACKET_EXPIRY;
use crate::shard_map::ShardMap;
use crate::tenpay::packet_refunds::PacketRefunds;

pub(crate) struct ExpiryWorker {
    pub(crate) shards: Arc<ShardMap>,
    pub(crate) refunds: PacketRefunds,
}

impl ExpiryWorker {
    /// Processes one message. After an error the queue delivers the message again.
    pub(crate) async fn handle(self: Arc<Self>, delivery: Delivery) -> Result<(), Failure> {
        let Ok(packet) = PacketId::from_bytes(&delivery.message.body) else {
            tracing::warn!(queue = PACKET_EXPIRY, "dropped a message without a packet");
            return Ok(());
        };
        let shard = self.shards.packet_for(packet);
        let command = Command::CloseExpired { packet };
        match shard.unless_stalled(shard.propose(&command, COMMAND_TIMEOUT)).await?.reply {
            Reply::Closed(refunds) => {
                // Book each refund in the ledger, and mark the packet as refunded.
                for refund in refunds {
                    self.refunds.settle(shard, &refund).await?;
                }
                Ok(())
            }
            Reply::Refused(Refusal::PacketUnknown) => {
                tracing::warn!(packet = packet.bits(), "dropped the expiry of an unknown packet");
                Ok(())
            }
            Reply::Refused(refusal) => Err(refusal.into()),
            other => Err(unexpected(&other)),
        }
    }
}
