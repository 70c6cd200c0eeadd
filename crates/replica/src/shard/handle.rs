//! [`RaftGroup`], the handle through which a process proposes commands to a Raft group and reads
//! its state.
//!
//! The state is a state machine `M` in memory and its rows (key-value pairs) in the row store. A
//! `Host` wraps the state machine, and adds client sessions and the outbox, which carries records
//! to other shards. Other files of this module add further methods to `RaftGroup`.

use std::sync::{Arc, OnceLock};
use std::time::Duration;

use bytes::Bytes;
use openraft::async_runtime::watch::WatchReceiver as _;
use openraft::errors::{LinearizableReadError, RaftError};
use openraft::{Raft, ReadPolicy};
use parking_lot::{Mutex, RwLockReadGuard};
use tercet_machine::limits::{MAX_COMMAND_BYTES, MAX_DECODED_VALUES};
use tercet_machine::{
    Answer, Command, Destination, FeatureLevel, Host, Layout, Machine, OutboxStatus, OutboxStream,
    PendingRecord, RequestId, RowSource, ShardId, StoreFailure, SystemCommand, TimestampMs,
};
use tercet_runtime::run_in_place;
use tokio::sync::{OwnedSemaphorePermit, Semaphore, mpsc, oneshot, watch};
use tokio::task::JoinHandle;
use tokio::time::Instant;

use super::Urgency;
use super::errors::{Leader, ProposeError, ReadError};
use super::health::HealthState;
use super::leadership::Leadership;
use super::outbox_relay::OutboxBackoffs;
use super::proposer::{Proposal, ProposalResult, bytes_of};
use super::role_watch::RoleWatch;
use super::status::SnapshotError;
use super::write_pause::InFlightSlots;
use crate::clock::MachineClock;
use crate::limits::{
    BACKGROUND_LINGER, DEFERRED_LINGER, MAX_DELIVER_COMMAND_BYTES, MAX_OUTBOX_DELIVERY_BYTES,
};
use crate::log::ShardLog;
use crate::net::Transport;
use crate::raft_types::{Config, LogId};
use crate::state::{self, ApplyLoop, ChangeListener};
use crate::ticker::Ticker;

/// How often a scan checks whether the running flush has ended.
const FLUSH_POLL_INTERVAL: Duration = Duration::from_millis(2);

/// The error for writes to a recovered shard that has not been checked yet.
const READ_ONLY: &str =
    "the shard is read-only after a recovery: run `redpacket-app unlock`, which audits it first";

/// The reply to a command that is durable.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Applied<R> {
    /// The state machine's reply.
    pub reply: R,
    /// The command's position in the log.
    pub commit: Commit,
}

/// The reply to a command from [`RaftGroup::start_proposal`]. If it is dropped before the command
/// is in a log entry, the command is not applied.
pub struct PendingReply(oneshot::Receiver<ProposalResult>);

/// Where a committed command is stored.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Commit {
    /// The shard.
    pub shard: ShardId,
    /// Term of the entry.
    pub term: u64,
    /// Index of the entry.
    pub index: u64,
    /// The size of a majority: at least this many replicas had fsynced the entry.
    pub replicas: u32,
}

/// The applied state at one index, for the duration of a read.
pub struct View<'a, M> {
    /// The state machine.
    pub machine: &'a M,
    /// Its rows.
    pub rows: &'a dyn RowSource,
    /// The time of the state machine. On the leader it is the current time; on other members it is
    /// the timestamp of the last applied entry.
    pub now: TimestampMs,
    /// The last applied index.
    pub index: u64,
}

pub(super) struct ShardInner<M: Machine> {
    pub id: ShardId,
    pub node: u64,
    pub raft: Raft<Config, ApplyLoop>,
    pub role_watch: RoleWatch,
    pub state: Arc<state::AppliedState<M>>,
    pub log: ShardLog,
    pub clock: Arc<MachineClock>,
    pub leadership: Arc<Leadership>,
    pub health: HealthState,
    pub ticker: Ticker,
    pub transport: Arc<dyn Transport>,
    pub proposals: mpsc::Sender<Proposal>,
    /// How long a command waits for others before an entry is made for it.
    pub linger: Duration,
    pub in_flight: InFlightSlots,
    /// The byte budget of queued proposals, one permit for each byte.
    pub waiting_bytes: Arc<Semaphore>,
    pub closed: watch::Sender<bool>,
    pub outbox_backoffs: OutboxBackoffs,
    /// Has one permit, which is held while a snapshot is sent to a halted member.
    pub snapshot_send_permit: Arc<Semaphore>,
    pub snapshot_error: Mutex<Option<SnapshotError>>,
    pub tasks: Mutex<Vec<JoinHandle<()>>>,
    /// See [`RaftGroup::set_timer_source`].
    pub timer_source: OnceLock<Box<dyn TimerSource<M>>>,
    pub expects_timer_source: bool,
}

/// Chooses a leader's commands for expired timers, with knowledge that the state machine lacks.
pub trait TimerSource<M: Machine>: Send + Sync {
    /// As [`Machine::due`]. It is called again if its rows were not in memory.
    ///
    /// Errors: a read of `rows` failed.
    fn next_command(
        &self,
        machine: &M,
        rows: &dyn RowSource,
        now: TimestampMs,
    ) -> Result<Option<M::Command>, StoreFailure>;

    /// The result of the last call of [`Self::next_command`] is used.
    fn confirm(&self);
}

/// A Raft group in this process. Cheap to clone.
pub struct RaftGroup<M: Machine>(pub(super) Arc<ShardInner<M>>);

impl<M: Machine> Clone for RaftGroup<M> {
    fn clone(&self) -> Self {
        Self(Arc::clone(&self.0))
    }
}

impl<M: Machine> RaftGroup<M> {
    /// The shard's id.
    #[must_use]
    pub fn id(&self) -> ShardId {
        self.0.id
    }

    /// Completes when this node does not lead, or has not heard from a majority for a while.
    pub async fn wait_until_cut_off(&self) {
        const CHECK_INTERVAL: Duration = Duration::from_millis(100);
        while self.is_leader() && !self.0.leadership.is_cut_off() {
            tokio::time::sleep(CHECK_INTERVAL).await;
        }
    }

    /// Replaces [`Machine::due`] as the source of commands. Only the first call has an effect.
    pub fn set_timer_source(&self, source: Box<dyn TimerSource<M>>) {
        let _ = self.0.timer_source.set(source);
    }

    /// Proposes a command on this node, which must lead, and waits until it is applied. After
    /// [`ProposeError::Unknown`] the command may have been applied; after any other error it was
    /// not.
    pub async fn propose(
        &self,
        request: RequestId,
        command: &M::Command,
    ) -> Result<Applied<M::Reply>, ProposeError> {
        self.wait_for_reply(self.start_proposal(request, command, None)?).await
    }

    /// The first half of [`Self::propose`]: queues a command for the log, behind all earlier ones.
    /// An error means that the command was not queued. `permit` is held until the command is
    /// applied or has failed, so that a caller can limit how much of its work is queued ahead of
    /// others.
    pub fn start_proposal(
        &self,
        request: RequestId,
        command: &M::Command,
        permit: Option<OwnedSemaphorePermit>,
    ) -> Result<PendingReply, ProposeError> {
        self.check_feature_level(command)?;
        self.enqueue(Urgency::Awaited, request, Command::Machine(command.to_bytes()), permit)
    }

    /// The second half of [`Self::propose`]: waits until the command is applied.
    ///
    /// # Errors
    /// After `Unknown` the command may have been applied. After any other error it was not.
    pub async fn wait_for_reply(
        &self,
        pending: PendingReply,
    ) -> Result<Applied<M::Reply>, ProposeError> {
        let (answer, log_id) = self.wait_for_encoded_reply(pending).await?;
        self.decode_answer(answer, log_id)
    }

    /// Sets the listener for changed rows. Only the first call has an effect.
    pub fn set_change_listener(&self, listener: impl FnOnce() -> Arc<dyn ChangeListener>) {
        self.0.state.change_listener.get_or_init(listener);
    }

    /// The feature level of the last applied entry. It follows that of the cluster.
    #[must_use]
    pub fn feature_level(&self) -> FeatureLevel {
        self.0.state.feature_level()
    }

    /// Refuses a command that some node might not be able to apply.
    pub(super) fn check_feature_level(&self, command: &M::Command) -> Result<(), ProposeError> {
        self.0.state.metadata.level.check::<M>(command)
    }

    pub(super) fn decode_answer(
        &self,
        answer: Answer,
        log_id: LogId,
    ) -> Result<Applied<M::Reply>, ProposeError> {
        let commit = Commit {
            shard: self.0.id,
            term: log_id.leader_id.term,
            index: log_id.index,
            replicas: self.majority(),
        };
        Ok(Applied { reply: decode_reply(answer)?, commit })
    }

    /// Refuses commands that a halted or read-only shard does not accept, and unreadable records.
    fn check_accepts(&self, command: &Command) -> Result<(), ProposeError> {
        if let Some(reason) = self.halted() {
            return Err(ProposeError::NotApplied(reason));
        }
        if self.is_read_only() && !is_allowed_while_read_only::<M>(command) {
            return Err(not_applied(READ_ONLY));
        }

        // In the log, such a record would halt the shard. If it is refused, it stays in its
        // source's outbox.
        if let Command::System(command) = command
            && let Err(error) = tercet_machine::decode_records::<M>(command)
        {
            return Err(ProposeError::NotApplied(format!("a record does not decode: {error}")));
        }
        Ok(())
    }

    /// Why this replica is halted at an entry that it cannot apply. Returns `None` if it is not
    /// halted.
    pub(super) fn halted(&self) -> Option<String> {
        self.0.state.halted.lock().as_ref().map(ToString::to_string)
    }

    /// Whether this replica applies no entries, and serves no reads.
    #[must_use]
    pub fn is_halted(&self) -> bool {
        self.0.state.halted_at().is_some()
    }

    /// Whether the rows of this replica wait for a copy from another one.
    #[must_use]
    pub fn is_damaged(&self) -> bool {
        self.0.state.rows.damage().is_some()
    }

    /// Completes within a tick after [`Self::is_damaged`] has become true.
    pub async fn wait_damaged(&self) {
        while !self.is_damaged() {
            self.0.ticker.tick().await;
        }
    }

    /// Fails if the rows are damaged. They may then be empty ones that stand in for the real ones.
    pub(super) fn check_intact(&self) -> Result<(), StoreFailure> {
        match self.0.state.rows.damage() {
            Some(damage) => Err(StoreFailure::new(damage)),
            None => Ok(()),
        }
    }

    /// How many voters make a majority.
    fn majority(&self) -> u32 {
        let metrics = self.0.raft.server_metrics();
        let metrics = metrics.borrow_watched();
        let membership = metrics.membership_config.membership();
        // While members change, a voter may be in both sets.
        let voters = match membership.get_joint_config().as_slice() {
            [voters] => voters.len(),
            _ => membership.voter_ids().count(),
        };
        u32::try_from(voters / 2 + 1).unwrap_or(u32::MAX)
    }

    /// Proposes an encoded command.
    pub(crate) async fn submit(
        &self,
        request: RequestId,
        command: Command,
    ) -> Result<(Answer, LogId), ProposeError> {
        self.submit_with_urgency(Urgency::Awaited, request, command).await
    }

    pub(crate) async fn submit_with_urgency(
        &self,
        urgency: Urgency,
        request: RequestId,
        command: Command,
    ) -> Result<(Answer, LogId), ProposeError> {
        self.wait_for_encoded_reply(self.enqueue(urgency, request, command, None)?).await
    }

    /// Checks a command and queues it for the proposer.
    fn enqueue(
        &self,
        urgency: Urgency,
        request: RequestId,
        command: Command,
        caller_permit: Option<OwnedSemaphorePermit>,
    ) -> Result<PendingReply, ProposeError> {
        check_size::<M>(&command)?;
        self.check_accepts(&command)?;
        if self.0.leadership.is_cut_off() || self.is_non_member() {
            return Err(ProposeError::NotLeader { leader: None });
        }

        let bytes = u32::try_from(bytes_of(&command)).unwrap_or(u32::MAX);
        let waiting_bytes = Arc::clone(&self.0.waiting_bytes)
            .try_acquire_many_owned(bytes)
            .map_err(|_| not_applied("too many bytes of commands are waiting"))?;

        let (reply, reply_receiver) = oneshot::channel();
        let due = Instant::now() + self.linger(urgency);
        let proposal = Proposal { request, command, reply, waiting_bytes, caller_permit, due };
        self.0.proposals.try_send(proposal).map_err(|error| match error {
            mpsc::error::TrySendError::Full(_) => not_applied("too many commands are waiting"),
            mpsc::error::TrySendError::Closed(_) => not_applied("the replica is stopping"),
        })?;
        Ok(PendingReply(reply_receiver))
    }

    /// How long a command waits for others to share its log entry.
    fn linger(&self, urgency: Urgency) -> Duration {
        match urgency {
            Urgency::Awaited => self.0.linger,
            Urgency::Background => BACKGROUND_LINGER,
            Urgency::Deferred => DEFERRED_LINGER,
        }
    }

    async fn wait_for_encoded_reply(&self, pending: PendingReply) -> ProposalResult {
        tokio::select! {
            biased;
            reply = pending.0 => {
                reply.unwrap_or_else(|_| unknown("the replica stopped, or the shard is halted"))
            }
            () = self.0.leadership.wait_until_cut_off() => {
                unknown("the leader has lost its majority")
            }
        }
    }

    /// A linearizable read on the leader: it sees every write that was acknowledged before the
    /// call. Fails with `NotLeader` unless a majority confirms this node's leadership, and with
    /// `Stopped` if the replica is halted or stopping.
    pub async fn read<T>(&self, read: impl Fn(&View<'_, M>) -> T) -> Result<T, ReadError> {
        self.check_not_halted()?;

        match confirm_leadership(&self.0.raft, &self.0.leadership).await {
            Ok(true) => self.read_stale(read),
            Err(RaftError::APIError(LinearizableReadError::ForwardToLeader(_))) => {
                Err(ReadError::NotLeader { leader: self.leader() })
            }
            Ok(false) | Err(RaftError::APIError(LinearizableReadError::QuorumNotEnough(_))) => {
                Err(ReadError::NotLeader { leader: None })
            }
            Err(other) => Err(ReadError::Stopped(other.to_string())),
        }
    }

    /// The index that a replica must have applied for a linearizable read that starts now.
    pub(crate) async fn read_index(&self) -> Result<u64, ReadError> {
        self.read(|view| view.index).await
    }

    /// The reply that this replica has stored for an earlier attempt of the request. Returns `None`
    /// if the request is new, if it is so old that its reply is no longer stored, or if the reply
    /// cannot be read. So `None` does not prove that the request was never applied.
    pub fn cached_reply(&self, request: RequestId) -> Option<M::Reply> {
        let reply = self.with_host(|host, rows| host.cached_reply(request, rows)).ok().flatten()?;
        M::Reply::from_bytes(&reply).ok()
    }

    /// Whether the request is new to this replica: it would be applied, and not be answered from
    /// its session as a duplicate.
    #[must_use]
    pub fn is_new(&self, request: RequestId) -> bool {
        self.0.state.read_host().is_new(request)
    }

    /// Reads this replica's state, which may lack acknowledged writes. Fails on a non-member.
    ///
    /// `read` runs under the shard's lock, and never waits for the disk there. If it needs rows
    /// that are not in memory, it sees them as missing, and runs again when they are loaded. So it
    /// must have no side effects. This applies to all reads with a [`View`].
    pub fn read_stale<T>(&self, read: impl Fn(&View<'_, M>) -> T) -> Result<T, ReadError> {
        self.check_readable()?;

        self.with_host(|host, rows| {
            self.check_has_rows()?;
            let index = *self.0.state.applied_index.borrow();
            Ok(read(&View { machine: host.machine(), rows, now: self.now(host), index }))
        })
    }

    /// As [`Self::read_stale`], for long scans. It reads a snapshot of the rows, so later entries
    /// are applied meanwhile. Blocks the calling thread.
    ///
    /// # Errors
    /// `Stopped` if the replica is halted or its rows cannot be read, and `NotLeader` on a
    /// non-member.
    pub fn scan<T>(
        &self,
        scan: impl FnOnce(&dyn RowSource, TimestampMs) -> T,
    ) -> Result<T, ReadError> {
        self.check_readable()?;

        let mut host = self.0.state.read_host();
        // The snapshot begins with a flush, which must not wait for the previous one under the
        // lock.
        while self.0.state.rows.is_flushing() {
            RwLockReadGuard::unlocked(&mut host, || std::thread::sleep(FLUSH_POLL_INTERVAL));
        }
        self.check_has_rows()?;

        let now = self.now(&host);
        // `read_snapshot` takes `FnMut` closures, so what they consume is wrapped in `Option`. The
        // lock on the host is unlocked as soon as the snapshot exists.
        let mut host = Some(host);
        let mut scan = Some(scan);
        let mut scanned = None;
        let read = &mut |rows: &dyn RowSource| {
            scanned = scan.take().map(|scan| scan(rows, now));
            Ok(())
        };
        let snapshot = self.0.state.rows.read_snapshot(&mut || drop(host.take()), read);

        let failure =
            snapshot.err().unwrap_or_else(|| StoreFailure::new("no rows were read".to_owned()));
        scanned.ok_or_else(|| ReadError::Stopped(failure.to_string()))
    }

    /// Reads bodies without the shard's lock. They may be newer than the result of an earlier read.
    /// Other tasks continue on another thread meanwhile.
    pub fn read_bodies<T>(&self, read: impl FnOnce(&dyn RowSource) -> T) -> T {
        run_in_place(|| read(&*self.0.state.rows))
    }

    #[cfg(test)]
    pub(crate) fn state(&self) -> &state::AppliedState<M> {
        &self.0.state
    }

    /// The time of the state machine. On the leader it is the current time; on other members it is
    /// the timestamp of the last applied entry.
    fn now(&self, host: &Host<M>) -> TimestampMs {
        if self.is_leader() { self.0.clock.now().max(host.now()) } else { host.now() }
    }

    /// The time of the state machine, or the cluster time if that is later. Unlike
    /// [`View::now`], it also advances on a follower of an idle shard, so it is the time by which
    /// credentials expire. Fails as [`Self::read_stale`] does.
    pub fn current_time(&self) -> Result<TimestampMs, ReadError> {
        let machine_time = self.read_stale(|view| view.now)?;
        Ok(machine_time.max(TimestampMs(self.0.clock.cluster_clock().now_ms())))
    }

    /// A cheaper [`Self::read_stale`] for lookups that need neither the rows nor the time.
    ///
    /// # Errors
    /// `Stopped` if the replica is halted, and `NotLeader` on a non-member.
    pub fn with_machine<T>(&self, read: impl FnOnce(&M) -> T) -> Result<T, ReadError> {
        self.check_readable()?;
        Ok(read(self.0.state.read_host().machine()))
    }

    /// The rows may have been discarded while a read waited for the lock, so call this under it.
    fn check_has_rows(&self) -> Result<(), ReadError> {
        if self.0.state.rows.is_discarded() {
            return Err(ReadError::Stopped("this replica waits for a snapshot".to_owned()));
        }
        Ok(())
    }

    pub(super) fn check_not_halted(&self) -> Result<(), ReadError> {
        match self.halted() {
            Some(reason) => Err(ReadError::Stopped(reason)),
            None => Ok(()),
        }
    }

    fn check_readable(&self) -> Result<(), ReadError> {
        self.check_not_halted()?;
        if self.is_non_member() {
            return Err(ReadError::NotLeader { leader: self.leader() });
        }
        Ok(())
    }

    /// Whether this node leads. The result may be stale.
    #[must_use]
    pub fn is_leader(&self) -> bool {
        self.0.leadership.is_leader(&self.0.raft)
    }

    /// The leader, as this node sees it.
    #[must_use]
    pub fn leader(&self) -> Option<Leader> {
        self.0.leadership.leader(&self.0.raft)
    }

    /// Whether this node is known not to be a member: the members have reported a membership
    /// without it.
    #[must_use]
    pub fn is_non_member(&self) -> bool {
        self.0.leadership.is_non_member()
    }

    /// The ids and addresses of the members.
    #[must_use]
    pub fn members(&self) -> Vec<(u64, String)> {
        let metrics = self.0.raft.server_metrics();
        let metrics = metrics.borrow_watched();
        metrics
            .membership_config
            .membership()
            .nodes()
            .map(|(node, member)| (*node, member.addr.clone()))
            .collect()
    }

    /// The ids of the members that vote.
    pub(super) fn voters(&self) -> Vec<u64> {
        let metrics = self.0.raft.server_metrics();
        let metrics = metrics.borrow_watched();
        metrics.membership_config.membership().voter_ids().collect()
    }

    /// Whether this node leads, has applied all entries of earlier terms, and accepts writes.
    #[must_use]
    pub fn is_active_leader(&self) -> bool {
        self.is_leader()
            && !self.is_read_only()
            && self.0.clock.is_running()
            && self.0.state.halted_at().is_none()
    }

    /// Whether the shard refuses writes, because it was recovered and not checked yet.
    #[must_use]
    pub fn is_read_only(&self) -> bool {
        self.0.state.recovery().is_read_only
    }

    /// Whether the shard was restored from a backup, and an operator has not activated it yet.
    #[must_use]
    pub fn is_restored(&self) -> bool {
        self.0.state.recovery().is_restored
    }

    /// While `declines`, no leader chooses this replica as its successor. If it leads, it
    /// accepts even a drained node as its own successor. It still campaigns, because it may be the
    /// only one that can win.
    pub fn decline_leadership(&self, declines: bool) {
        self.0.leadership.set_unusable(declines);
    }

    /// Watches the last applied index. A receiver does not see every value.
    ///
    /// A receiver also wakes when this leader regains its majority. So a task that works only while
    /// [`Self::is_leader`] is true can wait for this alone.
    #[must_use]
    pub fn applied_index(&self) -> watch::Receiver<u64> {
        self.0.state.applied_index.subscribe()
    }

    /// The outbox streams that have records.
    #[must_use]
    pub fn outbox_status(&self) -> Vec<OutboxStatus> {
        self.0.state.read_host().outbox_status()
    }

    /// The next records of an outbox stream that leaves the cluster ([`ShardId::OUTSIDE`]). The
    /// process delivers such records itself.
    ///
    /// # Errors
    /// Fails if the rows with the records cannot be read.
    pub fn outside_records(
        &self,
        stream: OutboxStream,
    ) -> Result<Vec<PendingRecord>, StoreFailure> {
        let target = Destination { shard: ShardId::OUTSIDE, stream };
        self.with_host(|host, rows| host.outbox_records(target, MAX_OUTBOX_DELIVERY_BYTES, rows))
    }

    /// As [`Self::read_stale`], but `read` gets the host, and it also runs on a halted replica.
    pub(super) fn with_host<T>(&self, read: impl Fn(&Host<M>, &dyn RowSource) -> T) -> T {
        self.0.state.read(read)
    }

    /// Runs a background task until it ends or the shard closes.
    pub(super) async fn until_closed(&self, task: impl Future<Output = ()>) {
        tokio::select! {
            () = task => {}
            () = self.wait_closed() => {}
        }
    }
}

/// Whether a command changes no data, or only repairs it.
fn is_allowed_while_read_only<M: Machine>(command: &Command) -> bool {
    match command {
        Command::System(command) => matches!(
            command,
            SystemCommand::SetFeatureLevel { .. }
                | SystemCommand::Unlock {}
                | SystemCommand::Activate {}
        ),
        Command::Machine(bytes) => M::Command::from_bytes(bytes).is_ok_and(|it| M::is_repair(&it)),
    }
}

/// Refuses a command that is too large to be stored, or to be decoded.
fn check_size<M: Machine>(command: &Command) -> Result<(), ProposeError> {
    let max_bytes = match command {
        Command::Machine(_) => MAX_COMMAND_BYTES,
        Command::System(_) => MAX_DELIVER_COMMAND_BYTES,
    };
    if bytes_of(command) > max_bytes {
        return Err(not_applied("the command is larger than a log entry may be"));
    }

    // Each value takes at least a byte, so a smaller command cannot have too many.
    if let Command::Machine(bytes) = command
        && bytes.len() > MAX_DECODED_VALUES
    {
        check_decodes::<M>(bytes)?;
    }
    Ok(())
}

/// Refuses a command that does not decode. In the log, it would halt the shard.
pub(super) fn check_decodes<M: Machine>(command: &Bytes) -> Result<(), ProposeError> {
    match M::Command::from_bytes(command) {
        Ok(_) => Ok(()),
        Err(error) => Err(not_applied(&format!("the command does not decode: {error}"))),
    }
}

/// The reply in the answer to a command.
pub(crate) fn decode_reply<R: Layout>(answer: Answer) -> Result<R, ProposeError> {
    match answer {
        Answer::Refused(refusal) => Err(ProposeError::Refused(refusal)),
        Answer::Reply(reply) => R::from_bytes(&reply)
            .map_err(|error| ProposeError::Unknown(format!("the reply does not decode: {error}"))),
    }
}

/// Confirms this node's leadership with a majority, and waits until the read index is applied.
/// Returns false if no majority answered in time, or no route to one works.
async fn confirm_leadership(
    raft: &Raft<Config, ApplyLoop>,
    leadership: &Leadership,
) -> Result<bool, RaftError<Config, LinearizableReadError<Config>>> {
    // A confirmation sends heartbeats, and the members would take this leader for a working one.
    if leadership.is_silent() {
        return Ok(false);
    }

    let started = Instant::now();
    // Boxed: openraft's futures nest so deeply that callers would reach the compiler's recursion
    // limit.
    let applied = Box::pin(raft.ensure_linearizable(ReadPolicy::ReadIndex)).await?;
    // openraft may have counted an old response as a new one; see `HeartbeatAcks`.
    Ok(leadership.is_confirmed(raft, applied.log_id().leader_id, started).await)
}

fn not_applied(reason: &str) -> ProposeError {
    ProposeError::NotApplied(reason.to_owned())
}

pub(super) fn unknown<T>(reason: &str) -> Result<T, ProposeError> {
    Err(ProposeError::Unknown(reason.to_owned()))
}
