//! This node's replica of one shard. The rest of the server proposes commands and
//! reads state through it.
//!
//! | read | returns |
//! |---|---|
//! | `read_local` | what this node has applied |
//! | `read_bounded_stale` | a state with bounded staleness |
//! | `read_linearizable` | everything that was acknowledged before the call |
//! | `read_linearizable_with_time` | the same, with the current time of the shard |
//!
//! Every replica answers every read. For a linearizable read a follower requests the leader's
//! commit index and waits until it has applied that entry; concurrent reads share one such request.
//! A read writes nothing to the Raft log, so a read-only shard can be read too.
//!
//! Most commands have idempotency keys, so it is safe to retry them until they get a reply or time
//! out. See [`AppMachine::is_repeatable`] for the others.
//!
//! State machines have no clock. The *time of a shard* is the timestamp that its leader wrote into
//! the last applied log entry.

use std::collections::BTreeMap;
use std::sync::atomic::{AtomicU64, Ordering};
use std::time::Duration;

use bytes::Bytes;
use redpacket_ledger::LedgerMachine;
use redpacket_packets::PacketsMachine;
use redpacket_packets::directory::{DirectoryCommand, DirectoryMachine};
use redpacket_packets::limits::MAX_NAME_BYTES;
use tercet_machine::{
    LoadError, Machine, OutboxStatus, RequestId, RowSource, ShardId, TimestampMs,
};
use tercet_monitoring::Proposal;
use tercet_replica::{Applied, Fsyncs, RaftGroup, Urgency, View};
use tokio::sync::{Mutex, Semaphore, watch};
use tokio::time::{Instant, sleep, timeout};

use crate::failure::{Failure, after_commit};
use crate::limits::{
    ATTEMPT_TIMEOUT, COMMAND_RETRY_DELAY, OUTBOX_POLL, READ_TIMEOUT, SET_LEADER_TIMEOUT,
    STALLED_AFTER, TIME_REFRESH_EVERY, TIME_REFRESH_TIMEOUT,
};
use crate::retry_budget::RetryBudget;

/// A state machine of the payment app.
pub(crate) trait AppMachine: Machine {
    /// A command without any effect. A follower proposes it to get a log entry with the current
    /// time, see [`Shard::refresh_time`].
    fn time_command() -> Self::Command;

    /// Refuses a command that is above a limit of size.
    fn check_sizes(command: &Self::Command) -> Result<(), Failure>;

    /// Whether a command may be proposed again although it may have been applied.
    ///
    /// The first attempt may arrive long after the second has succeeded. So this is false for a
    /// command that would then undo the caller's later changes.
    fn is_repeatable(command: &Self::Command) -> bool;
}

impl AppMachine for LedgerMachine {
    fn time_command() -> redpacket_ledger::Command {
        redpacket_ledger::Command::Tick(Vec::new())
    }

    fn check_sizes(command: &Self::Command) -> Result<(), Failure> {
        Ok(command.check_sizes()?)
    }

    fn is_repeatable(command: &Self::Command) -> bool {
        command.is_repeatable()
    }
}

impl AppMachine for PacketsMachine {
    fn time_command() -> redpacket_packets::Command {
        redpacket_packets::Command::Tick { packets: Vec::new() }
    }

    fn check_sizes(command: &Self::Command) -> Result<(), Failure> {
        Ok(command.check_sizes()?)
    }

    /// This server gives each change of a chat an id.
    fn is_repeatable(_: &Self::Command) -> bool {
        true
    }
}

impl AppMachine for DirectoryMachine {
    fn time_command() -> DirectoryCommand {
        // An empty key is not stored.
        DirectoryCommand::StoreKey { previous: Bytes::new(), wrapped: Bytes::new() }
    }

    fn check_sizes(command: &DirectoryCommand) -> Result<(), Failure> {
        match command {
            DirectoryCommand::ClaimUsername(claim) if claim.username.len() > MAX_NAME_BYTES => {
                Err(redpacket_packets::Refusal::BadName.into())
            }
            _ => Ok(()),
        }
    }

    /// A username keeps its first owner, and a key names the one that it replaces.
    fn is_repeatable(_: &DirectoryCommand) -> bool {
        true
    }
}

/// This node's replica of one shard.
pub(crate) struct Shard<M: Machine> {
    pub raft: RaftGroup<M>,
    /// Fsyncs of this node's log, for traces.
    fsyncs: Fsyncs,
    retry_budget: RetryBudget,
    /// Number of linearizable reads that have begun.
    reads_begun: AtomicU64,
    /// Linearizable reads are numbered by `reads_begun`. Reads up to this number began before the
    /// last successful request for the leader's commit index, so they need not send another one.
    reads_covered: Mutex<u64>,
    /// When the last successful request for the leader's commit index began. The local state
    /// includes everything that was acknowledged before that time.
    caught_up_at: parking_lot::Mutex<Option<Instant>>,
    /// When this node last refreshed the shard's time.
    time_refreshed_at: Mutex<Option<Instant>>,
    /// The shard is stalled while this is its last applied index. See [`Self::unless_stalled`].
    stalled_at: AtomicU64,
    /// Has one permit, for the one background task that may probe a stalled shard.
    probe: Semaphore,
    /// For each target of the outbox, the oldest record when a wait for it last timed out.
    stalled_deliveries: parking_lot::Mutex<BTreeMap<ShardId, u64>>,
}

impl<M: AppMachine> Shard<M> {
    pub(crate) fn new(raft: RaftGroup<M>, fsyncs: Fsyncs) -> Self {
        Self {
            raft,
            fsyncs,
            retry_budget: RetryBudget::new(Instant::now()),
            reads_begun: AtomicU64::new(0),
            reads_covered: Mutex::new(0),
            caught_up_at: parking_lot::Mutex::default(),
            time_refreshed_at: Mutex::default(),
            stalled_at: AtomicU64::new(u64::MAX),
            probe: Semaphore::new(1),
            stalled_deliveries: parking_lot::Mutex::default(),
        }
    }

    /// A circuit breaker for background `work` that waits for this shard. Workers serve both
    /// shards of a set, and would otherwise all end up waiting for the one that is down.
    ///
    /// The work is dropped if the shard applies nothing for `STALLED_AFTER`. Until the shard
    /// applies an entry again, one caller at a time may try it, and the others fail at once. The
    /// failure is `Unknown`, so the work must be safe to repeat.
    pub(crate) async fn unless_stalled<T>(
        &self,
        work: impl Future<Output = Result<T, Failure>>,
    ) -> Result<T, Failure> {
        let mut work = Box::pin(work);
        let applied = self.raft.applied_index();

        loop {
            let index = *applied.borrow();
            let is_stalled = self.stalled_at.load(Ordering::Relaxed) == index;
            let _probe_permit = if is_stalled {
                Some(self.probe.try_acquire().map_err(|_| self.stalled_failure())?)
            } else {
                None
            };

            if let Ok(result) = timeout(STALLED_AFTER, &mut work).await {
                return result;
            }

            // A shard that has applied something meanwhile is only slow, so the wait goes on.
            if *applied.borrow() == index {
                self.stalled_at.store(index, Ordering::Relaxed);
                return Err(self.stalled_failure());
            }
        }
    }

    fn stalled_failure(&self) -> Failure {
        Failure::Unknown(format!("shard {} does not commit", self.raft.id().0))
    }

    /// Proposes a command to the leader, and retries it until there is a reply, `timeout` has
    /// passed, or the shard has been down for longer than an election takes. After an unknown
    /// outcome, only a repeatable command is retried.
    ///
    /// A refusal by the state machine is part of the reply, not an error. An oversized command is
    /// refused with an error, and never reaches the log. Errors: `Unknown` if any attempt may have
    /// been committed, and otherwise `NotApplied`.
    pub(crate) async fn propose(
        &self,
        command: &M::Command,
        timeout: Duration,
    ) -> Result<Applied<M::Reply>, Failure> {
        self.propose_with(Urgency::Awaited, command, timeout).await
    }

    /// As [`Self::propose`], for a command that may be background work.
    pub(crate) async fn propose_with(
        &self,
        urgency: Urgency,
        command: &M::Command,
        timeout: Duration,
    ) -> Result<Applied<M::Reply>, Failure> {
        M::check_sizes(command)?;

        let began = std::time::Instant::now();
        let applied = self.propose_with_retries(urgency, command, timeout).await;

        let index = applied.as_ref().ok().map(|applied| applied.commit.index);
        Proposal { shard: self.raft.id(), index, began, fsyncs: &self.fsyncs }.record();
        applied
    }

    async fn propose_with_retries(
        &self,
        urgency: Urgency,
        command: &M::Command,
        timeout: Duration,
    ) -> Result<Applied<M::Reply>, Failure> {
        let deadline = Instant::now() + timeout;
        let is_repeatable = M::is_repeatable(command);
        let mut may_have_happened = false;

        loop {
            let time_left = deadline.saturating_duration_since(Instant::now());
            let attempt_timeout =
                if is_repeatable { time_left.min(ATTEMPT_TIMEOUT) } else { time_left };
            let proposed =
                self.raft.propose_with_urgency(urgency, RequestId::NONE, command, attempt_timeout);
            let failure = match proposed.await {
                Ok(applied) => {
                    self.retry_budget.deposit();
                    return Ok(applied);
                }
                Err(error) => Failure::from(error),
            };
            may_have_happened |= matches!(failure, Failure::Unknown(_));
            if may_have_happened && !is_repeatable {
                return Err(failure);
            }

            let is_hopeless = self.raft.unavailable_for() >= SET_LEADER_TIMEOUT
                || (self.raft.is_read_only() && !M::is_repair(command));
            if is_hopeless || !self.wait_for_retry(deadline).await {
                return Err(if may_have_happened { after_commit(failure) } else { failure });
            }
        }
    }

    /// Waits until the retry budget allows another attempt. Returns false if no time is left for
    /// one, because it would only turn "not applied" into "unknown".
    async fn wait_for_retry(&self, deadline: Instant) -> bool {
        while Instant::now() + COMMAND_RETRY_DELAY < deadline {
            sleep(COMMAND_RETRY_DELAY).await;

            let now = Instant::now();
            if now + COMMAND_RETRY_DELAY < deadline && self.retry_budget.withdraw(now) {
                return true;
            }
        }
        false
    }

    /// Reads a state that includes everything acknowledged before this call. Errors: `NotApplied`.
    pub(crate) async fn read_linearizable<T, E: Into<Failure>>(
        &self,
        read: impl Fn(&View<'_, M>) -> Result<T, E>,
    ) -> Result<T, Failure> {
        self.catch_up().await?;
        self.read_local(read)
    }

    /// As [`Self::read_linearizable`], for results that depend on the current time.
    pub(crate) async fn read_linearizable_with_time<T, E: Into<Failure>>(
        &self,
        read: impl Fn(&View<'_, M>) -> Result<T, E>,
    ) -> Result<T, Failure> {
        self.refresh_time().await;
        self.read_linearizable(read).await
    }

    /// Makes sure that this node has the current time of the shard. A follower gets it only from
    /// log entries, and the last one may be hours old.
    pub(crate) async fn refresh_time(&self) {
        if self.raft.is_leader() {
            return;
        }

        let mut refreshed = self.time_refreshed_at.lock().await;
        if refreshed.is_some_and(|at| at.elapsed() <= TIME_REFRESH_EVERY) {
            return;
        }
        *refreshed = Some(Instant::now());

        let command = M::time_command();
        let proposed =
            self.raft.propose_via_leader(RequestId::NONE, &command, TIME_REFRESH_TIMEOUT).await;
        if let Err(error) = proposed {
            // A shard that accepts no commands keeps its old time, and the read uses that.
            tracing::debug!(shard = self.raft.id().0, %error, "cannot refresh the time");
        }
    }

    /// Reads a state that includes everything that was acknowledged more than `max_age` ago.
    /// Errors: `NotApplied`.
    pub(crate) async fn read_bounded_stale<T, E: Into<Failure>>(
        &self,
        max_age: Duration,
        read: impl Fn(&View<'_, M>) -> Result<T, E>,
    ) -> Result<T, Failure> {
        let called = Instant::now();
        if !self.has_caught_up(called, max_age) {
            // A request for the commit index that is under way may be recent enough.
            self.catch_up_unless(|| self.has_caught_up(called, max_age)).await?;
        }
        self.read_local(read)
    }

    /// Whether this node has applied everything that was acknowledged `max_age` before `at`.
    fn has_caught_up(&self, at: Instant, max_age: Duration) -> bool {
        self.caught_up_at.lock().is_some_and(|began| at.duration_since(began) < max_age)
    }

    /// Reads what this node has applied. Errors: `NotApplied` if the shard has halted.
    pub(crate) fn read_local<T, E: Into<Failure>>(
        &self,
        read: impl Fn(&View<'_, M>) -> Result<T, E>,
    ) -> Result<T, Failure> {
        self.read_machine(read)?.map_err(Into::into)
    }

    /// As [`Self::read_local`], for a read that cannot fail.
    pub(crate) fn read_machine<T>(&self, read: impl Fn(&View<'_, M>) -> T) -> Result<T, Failure> {
        Ok(self.raft.read_stale(read)?)
    }

    /// Reads a snapshot of the local rows while later entries are applied. This blocks the thread.
    /// Errors: as [`Self::read_local`].
    pub(crate) fn scan<T>(
        &self,
        scan: impl FnOnce(&dyn RowSource, TimestampMs) -> T,
    ) -> Result<T, Failure> {
        Ok(self.raft.scan(scan)?)
    }

    /// Waits until this node has applied everything that was acknowledged before this call. Errors:
    /// `NotApplied`.
    pub(crate) async fn catch_up(&self) -> Result<(), Failure> {
        self.catch_up_unless(|| false).await
    }

    /// As [`Self::catch_up`], but sends no request if `is_enough` returns true once the requests of
    /// earlier reads have ended.
    async fn catch_up_unless(&self, is_enough: impl Fn() -> bool) -> Result<(), Failure> {
        let read_number = self.reads_begun.fetch_add(1, Ordering::SeqCst) + 1;

        let mut covered =
            timeout(READ_TIMEOUT, self.reads_covered.lock()).await.map_err(|_| behind_leader())?;
        if *covered >= read_number || is_enough() {
            return Ok(());
        }

        // This request also covers the reads that have begun while this one waited for the lock.
        let last_covered_read = self.reads_begun.load(Ordering::SeqCst);
        let began = Instant::now();
        self.raft.read_via_leader(READ_TIMEOUT, |_| ()).await?;

        *covered = last_covered_read;
        *self.caught_up_at.lock() = Some(began);
        Ok(())
    }

    /// Waits until the outbox should be checked again, at most for `OUTBOX_POLL`. On the leader the
    /// wait ends as soon as an entry is applied, because that entry may have added records.
    pub(crate) async fn wait_for_outbox(&self, applied: &mut watch::Receiver<u64>) {
        if self.raft.is_active_leader() {
            // The caller checks the outbox after a timeout too.
            let _ = timeout(OUTBOX_POLL, applied.changed()).await;
        } else {
            sleep(OUTBOX_POLL).await;
        }
    }

    /// Waits until `target` has applied the records that the outbox had for it after the entry at
    /// `index`. Returns false after `max_wait`. Once a wait has timed out, later calls return false
    /// at once until the target has made progress.
    pub(crate) async fn wait_delivered(
        &self,
        index: u64,
        target: ShardId,
        max_wait: Duration,
    ) -> bool {
        let mut applied = self.raft.applied_index();
        if self.wait_applied(index).await.is_err() {
            return false;
        }

        let Some(before) = self.outbox_stream_to(target) else { return true };
        if self.stalled_deliveries.lock().get(&target) == Some(&before.first) {
            return false;
        }

        let delivered = async {
            let end = before.first + before.waiting;
            while self.outbox_stream_to(target).is_some_and(|now| now.first < end) {
                applied.changed().await.ok()?;
            }
            Some(())
        };
        let is_delivered = timeout(max_wait, delivered).await == Ok(Some(()));
        if !is_delivered {
            self.stalled_deliveries.lock().insert(target, before.first);
        }
        is_delivered
    }

    /// The outbox's stream to `target`, or `None` if no record waits for it.
    pub(crate) fn outbox_stream_to(&self, target: ShardId) -> Option<OutboxStatus> {
        self.raft.outbox_status().into_iter().find(|stream| stream.target.shard == target)
    }

    /// Reads the local state after the command at `index`. That command has been committed, so each
    /// failure is `Unknown`.
    pub(crate) async fn read_after_commit<T>(
        &self,
        index: u64,
        read: impl Fn(&View<'_, M>) -> Result<T, LoadError>,
    ) -> Result<T, Failure> {
        self.wait_applied(index).await.map_err(after_commit)?;
        self.read_local(read).map_err(after_commit)
    }

    /// Waits until this node has applied the entry at `index`. Errors: `NotApplied`.
    pub(crate) async fn wait_applied(&self, index: u64) -> Result<(), Failure> {
        match timeout(READ_TIMEOUT, self.raft.wait_applied(index)).await {
            Ok(Ok(())) => Ok(()),
            _ => Err(behind_leader()),
        }
    }
}

fn behind_leader() -> Failure {
    Failure::NotApplied("this node is behind the leader".to_owned())
}

#[cfg(test)]
mod tests;
