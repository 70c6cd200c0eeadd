//! Handles the requests of peers to one shard. The router has already checked the sender.
//!
//! Votes and entries are passed to Raft. This file also receives snapshots, and serves forwarded
//! proposals, read indexes, and data for repairs.

use std::sync::{Arc, Weak};
use std::time::Duration;

use bytes::Bytes;
use futures::StreamExt as _;
use futures::future::BoxFuture;
use futures::stream::BoxStream;
use openraft::Raft;
use openraft::async_runtime::watch::WatchReceiver as _;
use openraft::raft::{AppendEntriesRequest, AppendError, TransferLeaderRequest};
use parking_lot::Mutex;
use tercet_machine::{Answer, BodyRef, Command, Layout as _, Machine, SystemCommand};
use tercet_runtime::{run_blocking, run_in_place};
use tokio::sync::Semaphore;
use tokio::time::{Instant, sleep};

use super::append_window::AppendWindow;
use super::errors::{ProposeError, ShardError};
use super::handle::{RaftGroup, check_decodes};
use super::leadership::Leadership;
use super::membership::is_willing_to_lead;
use super::{discard, leader_balance};
use crate::codec;
use crate::net::{
    AppendResult, Hello, IncomingSnapshot, OfferDecision, PeerIdentity, ProposeResponse, Request,
    ShardRpc, TransferKey, write_append_result, write_install_response, write_vote_response,
};
use crate::raft_types::{Config, LogId, Snapshot, SnapshotMeta, Vote};
use crate::state::{ApplyLoop, SnapshotFile, shows_damage};

/// A snapshot transfer that receives nothing for this long is deleted.
const TRANSFER_IDLE_TIMEOUT: Duration = Duration::from_secs(60);
/// The refusal of a snapshot that cannot be stored is delayed by this time, because the sender
/// retries at once.
const REFUSAL_DELAY: Duration = Duration::from_secs(2);
/// The pause after an attempt to discard the rows, as a multiple of the time that it took.
const DISCARD_PAUSE_FACTOR: u32 = 4;

pub(super) struct RpcHandler<M: Machine> {
    shard: RaftGroup<M>,
    incoming: Arc<Mutex<Option<IncomingSnapshot>>>,
    /// Has one permit, which is held while a snapshot is installed, so that no other transfer
    /// touches its files.
    install_permit: Arc<Semaphore>,
    /// Has one permit, which is held while this replica tries to discard its rows, or verifies them
    /// for a peer.
    discard_permit: Arc<Semaphore>,
}

impl<M: Machine> RpcHandler<M> {
    pub(super) fn new(shard: RaftGroup<M>) -> Self {
        Self {
            shard,
            incoming: Arc::default(),
            install_permit: Arc::new(Semaphore::new(1)),
            discard_permit: Arc::new(Semaphore::new(1)),
        }
    }

    async fn handle_request(
        &self,
        peer: PeerIdentity,
        request: Request,
    ) -> Result<Bytes, ShardError> {
        let raft = &self.shard.0.raft;
        match request {
            Request::TransferLeader(transfer) if !self.accepts_transfer(&transfer).await => {
                Err(ShardError::MayNotLead)
            }
            Request::Vote(vote) | Request::PreVote(vote)
                if self.shard.0.log.is_behind_cleared(vote.last_log_id) =>
            {
                Err(ShardError::Protocol("the candidate lacks entries of a deleted replica"))
            }
            Request::Vote(_) | Request::PreVote(_) | Request::TransferLeader(_) => {
                call_raft(raft, request).await
            }
            Request::Append(heartbeat) => {
                let result = self.append(futures::stream::iter([heartbeat]).boxed()).next().await;
                result
                    .ok_or(ShardError::Protocol("the heartbeat was not answered"))?
                    .map(|result| write_append_result(&result))
            }
            Request::SnapshotOffer { id, files } => {
                let accepted = run_in_place(|| self.accept_offer(peer, id, files));
                if matches!(accepted, Err(ShardError::NoRoom { .. } | ShardError::Store(_))) {
                    sleep(REFUSAL_DELAY).await;
                }
                accepted
            }
            Request::VerifyCopy => self.vouch_for_copy().await,
            Request::SnapshotChunk { id, name, offset, chunk } => {
                run_in_place(|| self.write_chunk(peer, id, &name, offset, &chunk))
            }
            Request::SnapshotInstall { id, vote, meta } => {
                self.install_snapshot(peer, id, vote, meta).await
            }
            Request::Propose { level, request, urgency, is_system, command } => {
                if let Err(error) = self.shard.0.state.metadata.level.observe(level) {
                    let error = ProposeError::NotApplied(error.to_string());
                    return Ok(propose_response(&self.shard, Err(error)).to_bytes());
                }

                let command = if is_system {
                    Command::System(SystemCommand::from_bytes(&command)?)
                } else {
                    if let Err(error) = check_decodes::<M>(&command) {
                        return Ok(propose_response(&self.shard, Err(error)).to_bytes());
                    }
                    Command::Machine(command)
                };
                let answer = self.shard.submit_with_urgency(urgency, request, command).await;
                Ok(propose_response(&self.shard, answer).to_bytes())
            }
            Request::Hello { node } => Ok(self.hello(node).to_bytes()),
            Request::Health { node, disk, leader } => {
                Ok(self.shard.exchange_health(node, disk, leader).to_bytes())
            }
            Request::Clock(report) => {
                let clock = self.shard.0.clock.cluster_clock();
                clock.observe(report);
                Ok(clock.report().to_bytes())
            }
            Request::ReadIndex => Ok(self.shard.read_index().await?.to_bytes()),
            Request::Body { body } => Ok(self.intact_body(body)?.to_bytes()),
            Request::Entry { index } => Ok(self.committed_entry(index).to_bytes()),
            Request::MembershipInfo => self
                .shard
                .membership_info()
                .map(|info| info.to_bytes())
                .ok_or(ShardError::NonMember),
            Request::FetchSnapshot { node } => {
                self.shard.send_snapshot_to_halted(node).map(|()| Bytes::new())
            }
            Request::ClaimLeadership { node } => {
                leader_balance::grant(&self.shard, node).await.map(|()| Bytes::new())
            }
            Request::ForwardedCall { .. } => {
                Err(ShardError::Protocol("a forwarded call is not for a shard"))
            }
        }
    }

    /// Reads a body for a peer that repairs its copy. Returns `None` if this replica lacks it, or
    /// if it is damaged here too. The peer stops if all members give that answer, so any other
    /// failure is returned as an error.
    fn intact_body(&self, body: BodyRef) -> Result<Option<Bytes>, ShardError> {
        self.shard.check_intact()?;

        match self.shard.read_bodies(|rows| rows.body(body)) {
            Err(failure) if shows_damage(&failure) => Ok(None),
            read => Ok(read?),
        }
    }

    /// The encoded entry at `index`, if it is committed and in the log.
    fn committed_entry(&self, index: u64) -> Option<Bytes> {
        // Only committed entries are equal on all members. The commit index is taken from the log
        // and not from Raft, because after a snapshot was installed, the log can still have
        // uncommitted entries of a former leader below Raft's commit index.
        let committed = self.shard.0.log.state().committed?;
        if index > committed.index {
            return None;
        }

        let entry = self.shard.0.log.entry(index)?;
        Some(codec::Frame::of(&entry).join())
    }

    /// A node that has stepped down refuses a transfer to itself, unless it is drained and the
    /// leader is unfit to lead too. It must still accept the announcement of a transfer to another
    /// node.
    async fn accepts_transfer(&self, transfer: &TransferLeaderRequest<Config>) -> bool {
        let leadership = &self.shard.0.leadership;
        if *transfer.to_node_id() != self.shard.0.node || leadership.may_lead() {
            return true;
        }

        // An unfit leader turns to a drained node only if no other can take over.
        let leader = transfer.from_leader().leader_id.node_id;
        leadership.is_drained() && !is_willing_to_lead(&self.shard, leader).await
    }

    /// Starts or resumes a snapshot transfer, and returns how many bytes of each file have arrived.
    /// Only one snapshot is received at a time.
    fn accept_offer(
        &self,
        from: PeerIdentity,
        id: u64,
        files: Vec<SnapshotFile>,
    ) -> Result<Bytes, ShardError> {
        let leader = self.shard.leader().map(|leader| leader.node);
        let mut incoming = self.incoming.lock();
        if self.install_permit.available_permits() == 0 {
            return Err(ShardError::Snapshot("a snapshot is being installed"));
        }

        let offered = TransferKey { from, id };
        if let Some(transfer) = incoming.as_ref()
            && OfferDecision::of(transfer.key(), offered, leader)? == OfferDecision::Resume
        {
            return Ok(transfer.progress());
        }
        *incoming = None;

        let bytes = files.iter().map(|file| file.bytes).fold(0, u64::saturating_add);
        let writer = self.make_room(bytes).and_then(|()| Ok(self.shard.0.state.rows.receive()?));
        let mut writer = writer.inspect_err(|error| self.shard.record_snapshot_error(error))?;

        // No chunk is sent for an empty file.
        for file in files.iter().filter(|file| file.bytes == 0) {
            writer.append(&file.name, &[])?;
        }

        let transfer = incoming.insert(IncomingSnapshot { from, id, files, writer });
        tercet_runtime::spawn(delete_when_idle(Arc::downgrade(&self.incoming), from, id));
        Ok(transfer.progress())
    }

    /// Fails unless a snapshot of this size fits. If it would fit without the old rows, this begins
    /// to discard them, so that a later offer succeeds.
    fn make_room(&self, bytes: u64) -> Result<(), ShardError> {
        if self.shard.0.state.rows.is_discarded() {
            // The other shards purge the rest of the log only as the space becomes short.
            return check_room(bytes, discard::room_without_rows(&self.shard));
        }

        let fits = check_room(bytes, self.room());
        if fits.is_err() && discard::would_help(&self.shard, bytes) {
            self.start_discard(bytes);
        }
        fits
    }

    fn room(&self) -> u64 {
        self.shard.0.state.metadata.volume.space().snapshot_room()
    }

    fn start_discard(&self, snapshot_bytes: u64) {
        let Ok(permit) = Arc::clone(&self.discard_permit).try_acquire_owned() else { return };
        let handler = Self {
            shard: self.shard.clone(),
            incoming: Arc::clone(&self.incoming),
            install_permit: Arc::clone(&self.install_permit),
            discard_permit: Arc::clone(&self.discard_permit),
        };

        tercet_runtime::spawn(async move {
            let shard = handler.shard.0.id.0;
            let began = Instant::now();
            tokio::select! {
                discarded = handler.discard_rows(snapshot_bytes) => match discarded {
                    Ok(()) => tracing::warn!(shard, "deleted the old rows to make room for a snapshot"),
                    Err(reason) => tracing::warn!(shard, %reason, "cannot make room for a snapshot"),
                },
                () = handler.shard.wait_closed() => {}
            }

            // The peers should not spend most of their time on verifications.
            drop(handler);
            sleep(began.elapsed() * DISCARD_PAUSE_FACTOR).await;
            drop(permit);
        });
    }

    async fn discard_rows(&self, snapshot_bytes: u64) -> Result<(), ShardError> {
        let applied = *self.shard.0.state.applied_index.borrow();
        discard::verify_other_copies(&self.shard, applied, snapshot_bytes).await?;
        self.shard.0.log.wait_durable(applied).await?;

        run_in_place(|| {
            // No transfer begins while this is locked.
            let incoming = self.incoming.lock();
            if incoming.is_some()
                || self.install_permit.available_permits() == 0
                || self.shard.snapshot_error().is_none()
                || !discard::would_help(&self.shard, snapshot_bytes)
            {
                return Err(ShardError::Snapshot("deleting the old rows would no longer help"));
            }
            Ok(self.shard.0.state.discard_rows(applied)?)
        })
    }

    /// Verifies this replica's copy for a peer that wants to discard its own.
    async fn vouch_for_copy(&self) -> Result<Bytes, ShardError> {
        // A replica holds the permit while it tries to discard its own rows. So two replicas cannot
        // both discard theirs, each relying on the other's copy.
        let permit = self.discard_permit.try_acquire();
        let _permit = permit
            .map_err(|_| ShardError::Snapshot("this replica is busy with another discard"))?;
        Ok(discard::verify_own_copy(&self.shard).await?.to_bytes())
    }

    fn write_chunk(
        &self,
        from: PeerIdentity,
        id: u64,
        name: &str,
        offset: u64,
        chunk: &Bytes,
    ) -> Result<Bytes, ShardError> {
        let mut incoming = self.incoming.lock();
        let Some(transfer) =
            incoming.as_mut().filter(|transfer| transfer.key() == TransferKey { from, id })
        else {
            return Err(ShardError::Snapshot("no such snapshot transfer"));
        };
        if !transfer.files.iter().any(|file| contains_chunk(file, name, offset, chunk)) {
            return Err(ShardError::Snapshot("the chunk lies outside the offered files"));
        }
        if transfer.writer.received(name) != offset {
            return Err(ShardError::Snapshot("a snapshot chunk is out of order"));
        }

        let written = check_room(chunk.len() as u64, self.room())
            .and_then(|()| Ok(transfer.writer.append(name, chunk)?));
        if let Err(error) = &written {
            self.shard.record_snapshot_error(error);
            *incoming = None;
        }
        written.map(|()| Bytes::new())
    }

    async fn install_snapshot(
        &self,
        from: PeerIdentity,
        id: u64,
        vote: Vote,
        meta: SnapshotMeta,
    ) -> Result<Bytes, ShardError> {
        if !self.shard.0.log.agrees_with_leader(&vote, meta.last_log_id.into_iter()) {
            return Err(ShardError::Snapshot("the snapshot conflicts with committed entries"));
        }

        let permit = Arc::clone(&self.install_permit)
            .try_acquire_owned()
            .map_err(|_| ShardError::Snapshot("a snapshot is being installed"))?;
        let finished_transfer =
            self.incoming.lock().take_if(|transfer| transfer.key() == TransferKey { from, id });
        let transfer =
            finished_transfer.ok_or(ShardError::Snapshot("no such snapshot transfer"))?;

        let shard = self.shard.clone();
        // The installation runs in its own task, so that it finishes even if the sender gives up.
        let installed = tercet_runtime::spawn(async move {
            let finished = run_blocking(move || transfer.finish()).await?;
            let data = finished.inspect_err(|error| shard.record_snapshot_error(error))?;

            let last = meta.last_log_id;
            let snapshot = Snapshot { meta, snapshot: data };
            let installed = shard.0.raft.install_full_snapshot(vote, snapshot.clone());
            let response = installed.await?;

            // Raft answers with another vote if it does not accept the sender as its leader.
            if response.vote == vote {
                // Raft ignores a snapshot that is not ahead of its log. A halted replica needs the
                // snapshot even then, so it is also passed to the apply loop directly.
                shard.continue_from(snapshot).await?;

                // An empty snapshot has no last index to wait for.
                if let Some(last) = last {
                    wait_for_log(&shard, last.index).await?;
                }
            }

            *shard.0.snapshot_error.lock() = None;
            drop(permit);
            Ok::<_, ShardError>(response)
        });
        installed.await?.map(|response| write_install_response(&response.vote))
    }

    fn hello(&self, node: u64) -> Hello {
        let applied = *self.shard.0.state.applied_index.borrow();
        let metrics = self.shard.0.raft.metrics();
        let metrics = metrics.borrow_watched();
        let membership = metrics.membership_config.membership();
        let matched = metrics.replication.as_ref().and_then(|replication| replication.get(&node));

        Hello {
            is_initialized: membership.nodes().next().is_some()
                || self.shard.is_non_member()
                || self.shard.0.log.state().cleared.is_some(),
            is_voter: membership.voter_ids().any(|voter| voter == node),
            is_unfit_to_lead: self.shard.0.leadership.is_unusable()
                || self.shard.is_halted()
                || self.shard.is_damaged(),
            acknowledged: matched.and_then(|id| id.as_ref().map(|id| id.index)),
            max_feature_level: self.shard.0.state.metadata.level.supported(),
            cluster_id: self.shard.0.state.metadata.cluster_guard.own(),
            applied,
            zone: self.shard.0.state.metadata.zone.to_string(),
            is_damaged: self.shard.is_damaged()
                || self.shard.0.state.rows.latent_damage().is_some(),
            is_drained: self.shard.0.leadership.is_drained(),
        }
    }
}

impl<M: Machine> ShardRpc for RpcHandler<M> {
    fn has_member(&self, node: u64) -> Option<bool> {
        self.shard.has_member(node)
    }

    fn handle(
        &self,
        peer: PeerIdentity,
        request: Request,
    ) -> BoxFuture<'_, Result<Bytes, ShardError>> {
        Box::pin(self.handle_request(peer, request))
    }

    fn append(
        &self,
        requests: BoxStream<'static, AppendEntriesRequest<Config>>,
    ) -> BoxStream<'static, Result<AppendResult, ShardError>> {
        let log = self.shard.0.log.clone();
        let leadership = Arc::clone(&self.shard.0.leadership);
        let requests = requests.take_while(move |request| {
            let entries = request.entries.iter().map(|entry| entry.log_id);
            let ids = request.prev_log_id.into_iter().chain(entries);
            std::future::ready(
                !leadership.is_ignored(&request.vote) && log.agrees_with_leader(&request.vote, ids),
            )
        });
        append(&self.shard.0.raft, Arc::clone(&self.shard.0.leadership), requests.boxed())
    }
}

const fn check_room(needed_bytes: u64, room_bytes: u64) -> Result<(), ShardError> {
    if needed_bytes > room_bytes {
        return Err(ShardError::NoRoom { lacking_bytes: needed_bytes - room_bytes });
    }
    Ok(())
}

/// Deletes the transfer `id` of the peer `from` if that has given up, so that its space is free
/// again.
async fn delete_when_idle(
    incoming: Weak<Mutex<Option<IncomingSnapshot>>>,
    from: PeerIdentity,
    id: u64,
) {
    let mut last_progress = None;
    loop {
        sleep(TRANSFER_IDLE_TIMEOUT).await;

        let Some(incoming) = incoming.upgrade() else { return };
        // The lock is held while a chunk is written.
        let Some(mut incoming) = incoming.try_lock() else { continue };
        let Some(transfer) =
            incoming.as_ref().filter(|transfer| transfer.key() == TransferKey { from, id })
        else {
            return;
        };

        let progress = Some(transfer.progress());
        if progress == last_progress {
            return run_in_place(|| *incoming = None);
        }
        last_progress = progress;
    }
}

/// Passes a vote or a leader transfer to Raft.
async fn call_raft(raft: &Raft<Config, ApplyLoop>, request: Request) -> Result<Bytes, ShardError> {
    match request {
        Request::Vote(vote) => Ok(write_vote_response(&raft.vote(vote).await?)),
        Request::PreVote(vote) => Ok(write_vote_response(&raft.pre_vote(vote).await?)),
        Request::TransferLeader(transfer) => raft
            .handle_transfer_leader(transfer)
            .await?
            .map(|()| Bytes::new())
            .map_err(|error| ShardError::Raft(error.to_string())),
        _ => Err(ShardError::Protocol("not a request for Raft")),
    }
}

fn append(
    raft: &Raft<Config, ApplyLoop>,
    leadership: Arc<Leadership>,
    requests: BoxStream<'static, AppendEntriesRequest<Config>>,
) -> BoxStream<'static, Result<AppendResult, ShardError>> {
    let window = Arc::new(AppendWindow::default());
    let admitting = Arc::clone(&window);
    let admitted = requests.then(move |request| {
        let window = Arc::clone(&admitting);
        async move {
            window.admit(&request).await;
            request
        }
    });

    let results = raft.stream_append(admitted).map(move |result| {
        window.record_answer();
        // Raft has accepted the sender as its leader, and restarted its election timeout.
        if matches!(result, Ok(Ok(_) | Err(AppendError::Conflict { .. }))) {
            leadership.set_leader_heard();
        }
        result.map_err(ShardError::from)
    });
    // openraft's stream panics if it is polled after its end, which the transport may do.
    results.fuse().boxed()
}

/// Waits until the log has durably reached index `last`, the end of an installed snapshot. Raft
/// reports the installation earlier. If the node acknowledged the snapshot then and crashed, its
/// log would end before an acknowledged index, and it would fail the rejoin check.
async fn wait_for_log<M: Machine>(shard: &RaftGroup<M>, last: u64) -> Result<(), ShardError> {
    let mut closed = shard.0.closed.subscribe();
    tokio::select! {
        reached = shard.0.log.wait_synced(last) => reached.map_err(ShardError::from),
        _ = closed.wait_for(|closed| *closed) => Err(ShardError::Stopping),
    }
}

/// Whether a chunk of the file `name` lies within `file`. The offset comes from a peer, so the end
/// of the chunk may overflow.
fn contains_chunk(file: &SnapshotFile, name: &str, offset: u64, chunk: &[u8]) -> bool {
    file.name == name && offset.checked_add(chunk.len() as u64).is_some_and(|end| end <= file.bytes)
}

fn propose_response<M: Machine>(
    shard: &RaftGroup<M>,
    result: Result<(Answer, LogId), ProposeError>,
) -> ProposeResponse {
    // A node without a replica keeps sending to its last leader until that says `NotLeader`. So a
    // former leader must not answer with a reason of its own, such as a halt.
    let cannot_lead = shard.0.proposals.is_closed() || !shard.is_leader();

    match result {
        Ok((answer, log_id)) => ProposeResponse::Applied { answer, log_id },
        Err(ProposeError::Unknown(reason)) => ProposeResponse::Unknown(reason),
        Err(ProposeError::NotLeader { .. }) => ProposeResponse::NotLeader,
        Err(ProposeError::NotApplied(_)) if cannot_lead => ProposeResponse::NotLeader,
        Err(ProposeError::NotApplied(reason)) => ProposeResponse::NotApplied(reason),
        Err(ProposeError::Refused(refusal)) => ProposeResponse::NotApplied(refusal.to_string()),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_chunk_must_lie_within_its_file() {
        let file = SnapshotFile { name: "a".to_owned(), bytes: 10 };
        for (name, offset, expected) in [
            ("a", 0, true),
            ("a", 6, true),
            ("a", 7, false),
            ("b", 0, false),
            ("a", u64::MAX, false),
        ] {
            assert_eq!(contains_chunk(&file, name, offset, b"four"), expected, "{name} {offset}");
        }
    }
}
