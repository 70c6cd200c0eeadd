//! Drops settled packets after `--packet-retention-ms`. The leader of each packet shard does this
//! after each audit, and only for packets that its audit has compared with the ledger. So nothing
//! is dropped unchecked, and a packet with a discrepancy stays for the operator.

use std::sync::Arc;

use redpacket_packets::{Reply, retention};
use tercet_replica::Urgency;
use tokio::sync::watch;

use crate::audit::Checkpoint;
use crate::failure::{Failure, unexpected};
use crate::limits::COMMAND_TIMEOUT;
use crate::sets::PacketShard;

/// Drops packets while this node leads the shard, until `stop`.
pub(crate) async fn run(
    shard: Arc<PacketShard>,
    retention_ms: u64,
    mut checkpoints: watch::Receiver<Checkpoint>,
    mut stop: watch::Receiver<bool>,
) {
    let dropping = async {
        while checkpoints.changed().await.is_ok() {
            let checkpoint = checkpoints.borrow_and_update().clone();
            if let Err(failure) = drop_due(&shard, retention_ms, &checkpoint).await {
                tracing::warn!(shard = shard.raft.id().0, %failure, "cannot drop old packets yet");
            }
        }
    };
    tokio::select! {
        () = dropping => {}
        _ = stop.wait_for(|stopped| *stopped) => {}
    }
}

async fn drop_due(
    shard: &PacketShard,
    retention_ms: u64,
    checkpoint: &Checkpoint,
) -> Result<(), Failure> {
    let settled = checkpoint.settled.unwrap_or(0);
    let audited = checkpoint.ledger.last.0;
    let mut previous = None;

    while shard.raft.is_active_leader() {
        let command = shard.read_local(|state| {
            retention::drop_command(state.rows, state.now.minus(retention_ms), settled, audited)
        })?;
        let Some(command) = command else { break };
        // The same command again means that the last one has dropped nothing.
        if previous.as_ref() == Some(&command) {
            break;
        }

        match shard.propose_with(Urgency::Background, &command, COMMAND_TIMEOUT).await?.reply {
            Reply::Done => previous = Some(command),
            other => return Err(unexpected(&other)),
        }
    }
    Ok(())
}
