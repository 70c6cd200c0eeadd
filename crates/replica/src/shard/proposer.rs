//! The proposer: collects the commands of a shard into log entries and gives them to Raft.
//!
//! Commands that are ready at the same time share an entry. While the maximum number of entries is
//! in flight, new commands wait and share the next one. A command may also linger: it waits for a
//! limited time until others join it.
//!
//! Invariants: commands enter the log in the order in which they arrived. An entry is proposed only
//! while this node leads and the clock that stamps entries is running (see [`crate::clock`]).

use std::collections::VecDeque;
use std::sync::Arc;
use std::time::Duration;

use openraft::Raft;
use openraft::errors::{ClientWriteError, ForwardToLeader};
use openraft::raft::ClientWriteResult;
use tercet_machine::{
    Answer, Command, EntryWriter, Machine, RequestId, SystemCommand, TimestampMs,
};
use tokio::sync::{OwnedSemaphorePermit, Semaphore, mpsc, oneshot};
use tokio::task::yield_now;
use tokio::time::{Instant, timeout, timeout_at};

use super::errors::{Leader, ProposeError};
use super::handle::RaftGroup;
use super::leadership::Leadership;
use super::write_pause::InFlightSlots;
use crate::clock::MachineClock;
use crate::limits::{MAX_ENTRIES_IN_FLIGHT_BYTES, MAX_LINGERING_COMMANDS};
use crate::raft_types::{Config, LogId, Payload, WriteCallback};
use crate::rng;
use crate::state::{Applier, ApplyLoop};

/// Interval at which a waiting proposal checks whether this node still leads.
const LEADERSHIP_CHECK_INTERVAL: Duration = Duration::from_millis(5);

/// Each record of an outbox delivery is preceded by its length.
const RECORD_LENGTH_BYTES: usize = 4;
/// An upper bound of the size of any other system command.
const MAX_SYSTEM_COMMAND_BYTES: usize = 64;

pub(crate) type ProposalResult = Result<(Answer, LogId), ProposeError>;

/// A command that waits for its log entry.
pub(super) struct Proposal {
    pub request: RequestId,
    pub command: Command,
    pub reply: oneshot::Sender<ProposalResult>,
    /// This command's share of [`crate::limits::MAX_PROPOSALS_WAITING_BYTES`].
    pub waiting_bytes: OwnedSemaphorePermit,
    /// See [`crate::RaftGroup::start_proposal`].
    pub caller_permit: Option<OwnedSemaphorePermit>,
    /// When the command stops waiting for others to share its entry: its arrival plus its linger
    /// time.
    pub due: Instant,
}

/// Upper bound of the bytes that a command takes in an entry.
pub(super) fn bytes_of(command: &Command) -> usize {
    match command {
        Command::Machine(bytes) => bytes.len(),
        Command::System(SystemCommand::Deliver { records, .. }) => {
            records.iter().map(|record| record.len() + RECORD_LENGTH_BYTES).sum()
        }
        Command::System(_) => MAX_SYSTEM_COMMAND_BYTES,
    }
}

/// The commands that share one log entry.
#[derive(Default)]
struct Batch {
    entry: EntryWriter,
    /// One sender for each command, in the order of the entry.
    replies: Vec<oneshot::Sender<ProposalResult>>,
    caller_permits: Vec<OwnedSemaphorePermit>,
    /// The sum of [`bytes_of`] over the proposals.
    bytes: usize,
}

impl Batch {
    /// Adds a command of the proposer itself. Nobody waits for its answer.
    fn push_system(&mut self, command: SystemCommand) {
        self.entry.push(RequestId::NONE, &Command::System(command));
        let (reply, _) = oneshot::channel();
        self.replies.push(reply);
    }
}

/// The proposer of one shard.
pub(super) struct Proposer {
    pub raft: Raft<Config, ApplyLoop>,
    pub clock: Arc<MachineClock>,
    pub leadership: Arc<Leadership>,
    pub state: Arc<dyn Applier>,
    pub proposals: mpsc::Receiver<Proposal>,
    /// Received from `proposals`, and not in an entry yet.
    pub pending: VecDeque<Proposal>,
    pub in_flight: InFlightSlots,
}

impl Proposer {
    /// Runs until the shard closes, and starts again after a panic. The commands of the unfinished
    /// entry are then answered with `Unknown`, and the waiting ones keep their order.
    pub(super) async fn run<M: Machine>(mut self, shard: RaftGroup<M>) {
        let proposing = async {
            while shard.needs_restart("proposer", Box::pin(self.propose_entries())).await {}
        };

        tokio::select! {
            () = proposing => {}
            // Dropping the receiver makes later proposals fail with "the replica is stopping".
            () = shard.wait_closed() => {}
        }
    }

    async fn propose_entries(&mut self) {
        let bytes_in_flight = Arc::new(Semaphore::new(MAX_ENTRIES_IN_FLIGHT_BYTES));

        while self.collect().await {
            let Some(slot) = self.in_flight.acquire().await else { return };
            if !self.wait_until_writable().await {
                self.refuse_pending();
                continue;
            }

            // tokio runs the most recently woken task first. Without this yield a busy node would
            // make one entry for each command.
            yield_now().await;
            let (Batch { entry, replies, caller_permits, bytes }, now) = self.take_batch();
            if replies.is_empty() {
                continue;
            }

            let bytes = u32::try_from(bytes.min(MAX_ENTRIES_IN_FLIGHT_BYTES)).unwrap_or(u32::MAX);
            let Ok(bytes_permit) = Arc::clone(&bytes_in_flight).acquire_many_owned(bytes).await
            else {
                return;
            };

            let payload = Payload::new(entry.finish(now, rng::random_u64()));
            let on_complete = WriteCallback::new(move |result| {
                drop((slot, bytes_permit, caller_permits));
                send_replies(result, replies);
            });
            if let Err(fatal) = self.raft.client_write_ff(payload, Some(on_complete)).await {
                // Raft dropped the callback with its senders, so the callers get `Unknown`.
                self.leadership.report_fatal(&fatal);
                return;
            }
        }
    }

    /// Answers all pending commands with `NotLeader`.
    fn refuse_pending(&mut self) {
        let leader = self.leadership.leader(&self.raft);
        for proposal in self.pending.drain(..) {
            // The caller may have gone away.
            let _ = proposal.reply.send(Err(ProposeError::NotLeader { leader: leader.clone() }));
        }
    }

    /// Takes as many waiting commands as fit into one entry. Returns them with the entry's
    /// timestamp.
    fn take_batch(&mut self) -> (Batch, TimestampMs) {
        let mut batch = Batch::default();
        let (now, announcement) = self.clock.stamp();

        // A new feature level and a jump of the time come before the commands that depend on them.
        let level = self.state.metadata.level.current();
        if level > self.state.feature_level() {
            batch.push_system(SystemCommand::SetFeatureLevel { level });
        }
        if let Some(announcement) = announcement {
            batch.push_system(announcement);
        }

        while let Some(proposal) =
            self.pending.pop_front().or_else(|| self.proposals.try_recv().ok())
        {
            if proposal.reply.is_closed() {
                // The caller has given up, so the command need not be applied.
                continue;
            }

            let command_bytes = bytes_of(&proposal.command);
            // A command that has just arrived may have brought a higher level.
            if !batch.entry.has_room(command_bytes) || self.state.metadata.level.current() > level {
                self.pending.push_front(proposal);
                break;
            }

            batch.bytes += command_bytes;
            batch.entry.push(proposal.request, &proposal.command);
            batch.replies.push(proposal.reply);
            batch.caller_permits.extend(proposal.caller_permit);
            drop(proposal.waiting_bytes);
        }

        (batch, now)
    }

    /// Waits for one command, and then for more until the first of them is due. Returns false if
    /// the shard is closed.
    async fn collect(&mut self) -> bool {
        if self.pending.is_empty() {
            let Some(first) = self.proposals.recv().await else { return false };
            self.pending.push_back(first);
        }

        while self.pending.len() < MAX_LINGERING_COMMANDS
            && let Some(due) = self.pending.iter().map(|proposal| proposal.due).min()
            && due > Instant::now()
        {
            match timeout_at(due, self.proposals.recv()).await {
                Ok(Some(proposal)) => self.pending.push_back(proposal),
                Ok(None) => return false,
                Err(_) => break,
            }
        }
        true
    }

    /// Waits until this leader can propose. Its clock must be running, because an entry with an
    /// outdated timestamp would create message leases that end at once. And a majority must have
    /// answered recently, or Raft would reject the entry. Returns false if this node does not lead.
    async fn wait_until_writable(&self) -> bool {
        let mut running = self.clock.running();
        loop {
            if !self.leadership.is_leader(&self.raft) {
                return false;
            }
            if *running.borrow_and_update() && self.leadership.has_lease(&self.raft) {
                return true;
            }
            // The loop checks again both after a change and after the timeout.
            let _ = timeout(LEADERSHIP_CHECK_INTERVAL, running.changed()).await;
        }
    }
}

fn send_replies(result: ClientWriteResult<Config>, replies: Vec<oneshot::Sender<ProposalResult>>) {
    match result.map_err(|error| propose_error(&error)) {
        Ok(response) => {
            for (sender, answer) in replies.into_iter().zip(response.data.0) {
                // The caller may have gone away.
                let _ = sender.send(Ok((answer, response.log_id)));
            }
        }
        Err(error) => {
            for sender in replies {
                let _ = sender.send(Err(error.clone()));
            }
        }
    }
}

fn propose_error(error: &ClientWriteError<Config>) -> ProposeError {
    match error {
        ClientWriteError::ForwardToLeader(forward) => {
            ProposeError::NotLeader { leader: leader_of(forward) }
        }
        ClientWriteError::LogEntryDiscarded(_) => {
            ProposeError::Unknown("the leader changed while the command was in flight".to_owned())
        }
        other => ProposeError::Unknown(other.to_string()),
    }
}

fn leader_of(forward: &ForwardToLeader<Config>) -> Option<Leader> {
    let (node, member) = forward.leader_id.zip(forward.leader_node.as_ref())?;
    Some(Leader { node, address: member.addr.clone() })
}
