//! Records in a packet's shard that a share is credited or queued. A *credit* is the ledger
//! transfer that pays an opened share into the user's wallet.
//!
//! The client sees "arrived" as soon as the ledger has booked the credit; the status is updated
//! afterwards. If that update is lost, the periodic sweep ([`crate::packet::sweep`]) queues the
//! credit, the ledger ignores the duplicate, and the queue's consumer updates the status. So these
//! updates have a low priority and share a log entry with other commands.

use std::sync::Arc;

use redpacket_ledger::ShareId;
use redpacket_packets::{Command, Credit, CreditState, PacketId, Reply, read};
use tercet_replica::Urgency;
use tercet_runtime::needs_restart;
use tokio::sync::{Semaphore, mpsc};

use crate::failure::{Failure, unexpected};
use crate::limits::{COMMAND_TIMEOUT, MAX_STATUS_UPDATES_IN_FLIGHT, MAX_STATUS_UPDATES_WAITING};
use crate::sets::PacketShard;

/// Reads and updates the status of credits.
#[derive(Clone)]
pub(crate) struct CreditStatusUpdater {
    shard: Arc<PacketShard>,
    background: mpsc::Sender<Command>,
}

impl CreditStatusUpdater {
    /// Starts the background task; it ends with the last clone.
    pub(crate) fn start(shard: Arc<PacketShard>) -> Self {
        let (background, mut updates) = mpsc::channel(MAX_STATUS_UPDATES_WAITING);
        let updater = Self { shard: Arc::clone(&shard), background };

        tercet_runtime::spawn(async move {
            while needs_restart("status of credits", run(&shard, &mut updates)).await {}
        });
        updater
    }

    /// The credit of a share with its status, or `None` if nobody has opened the share.
    pub(crate) async fn find(
        &self,
        share: ShareId,
    ) -> Result<Option<(Credit, CreditState)>, Failure> {
        let Ok(number) = u16::try_from(share.share) else { return Ok(None) };
        let packet = share.packet;
        let shard = &self.shard;

        let local = shard.read_local(|state| read::credit(state.rows, packet, number))?;
        if local.is_some() {
            return Ok(local);
        }

        // This replica may not have applied the claim yet.
        let read = shard.read_linearizable(|state| read::credit(state.rows, packet, number));
        shard.unless_stalled(read).await
    }

    /// Marks a credit as booked, in the background. If too many updates are waiting, this one is
    /// dropped, and the periodic sweep corrects the status later.
    pub(crate) fn mark_credited_later(&self, packet: PacketId, share: u16) {
        self.update_later(Command::MarkCredited { packet, share });
    }

    /// The same for a credit that the queue has confirmed.
    pub(crate) fn mark_queued_later(&self, packet: PacketId, share: u16) {
        self.update_later(Command::MarkQueued { packet, share });
    }

    fn update_later(&self, command: Command) {
        if self.background.try_send(command).is_err() {
            tracing::debug!("too many pending status updates; the sweep will retry");
        }
    }

    /// Marks a credit as booked.
    pub(crate) async fn mark_credited(&self, credit: &Credit) -> Result<(), Failure> {
        let Credit { packet, share, .. } = *credit;
        update(&self.shard, Urgency::Awaited, Command::MarkCredited { packet, share }).await
    }

    /// Marks a credit as queued.
    pub(crate) async fn mark_queued(&self, credit: &Credit) -> Result<(), Failure> {
        let Credit { packet, share, .. } = *credit;
        update(&self.shard, Urgency::Awaited, Command::MarkQueued { packet, share }).await
    }
}

/// Proposes the background updates, with a limit on how many are in flight.
async fn run(shard: &Arc<PacketShard>, updates: &mut mpsc::Receiver<Command>) {
    let in_flight = Arc::new(Semaphore::new(MAX_STATUS_UPDATES_IN_FLIGHT));
    while let Some(command) = updates.recv().await {
        let Ok(permit) = Arc::clone(&in_flight).acquire_owned().await else { return };

        let shard = Arc::clone(shard);
        tercet_runtime::spawn(async move {
            if let Err(failure) = update(&shard, Urgency::Deferred, command).await {
                tracing::debug!(%failure, "status update failed; the sweep will retry");
            }
            drop(permit);
        });
    }
}

async fn update(shard: &PacketShard, urgency: Urgency, command: Command) -> Result<(), Failure> {
    let proposal = shard.propose_with(urgency, &command, COMMAND_TIMEOUT);
    match shard.unless_stalled(proposal).await?.reply {
        Reply::Done => Ok(()),
        Reply::Refused(refusal) => Err(refusal.into()),
        other => Err(unexpected(&other)),
    }
}
