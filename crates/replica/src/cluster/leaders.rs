//! Finds the leader of any shard. A member asks its replica. Other nodes ask the members when they
//! need the leader, and remember it until a call to it fails.
//!
//! ```text
//!  lookup ─> the last known members ─ none names a leader ─> all nodes, at most once a second
//! ```
//! Concurrent lookups of a shard share their requests. Without a call there is no lookup.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;

use futures::StreamExt as _;
use futures::stream::FuturesUnordered;
use parking_lot::Mutex;
use tercet_machine::limits::MAX_SHARDS;
use tercet_machine::{
    Answer, Command, FeatureLevel, Layout as _, Machine, RequestId, ShardId, SystemCommand,
};
use tokio::sync::watch;
use tokio::time::{Instant, sleep, sleep_until};

use super::Shards;
use crate::net::{MembershipInfo, Transport};
use crate::node::RaftNode;
use crate::shard::{
    EncodedProposal, Leader, LeaderRequest, LeaderSource, OutboxSink as _, ProposalResult,
    ProposalTarget, ProposeError, Retries, ShardControl, ShardError, Urgency, ask_leader,
    decode_reply, membership_of, propose_at_leader,
};

/// The pause between two lookups of a shard, and that after a lookup without a result.
const LOOKUP_PAUSE: Duration = Duration::from_millis(20);
const FAILED_LOOKUP_PAUSE: Duration = Duration::from_millis(50);
/// The least time between two lookups of a shard that ask all nodes.
const SEARCH_INTERVAL: Duration = Duration::from_secs(1);
/// A leader counts as current for this long after a lookup. While its answer to a call is overdue,
/// it is looked up this often.
const CURRENT_FOR: Duration = Duration::from_millis(200);
/// For readiness a leader is looked up this often, and counts for this long after it was lost.
const READINESS_INTERVAL: Duration = Duration::from_millis(500);
const READINESS_GRACE: Duration = Duration::from_millis(1_500);

/// What this node knows about a shard of which it has no working replica.
#[derive(Default)]
pub(super) struct RemoteShard {
    /// The result of the last lookup that found a leader.
    leader: watch::Sender<Option<Leader>>,
    state: Mutex<LookupState>,
    /// Held during a lookup.
    turn: tokio::sync::Mutex<()>,
}

#[derive(Clone, Default)]
struct LookupState {
    /// No call to `leader` has failed since it was found.
    is_trusted: bool,
    /// The last lookup found no leader.
    has_failed: bool,
    /// It found one, but the members cannot serve calls.
    is_failing: bool,
    ended_at: Option<Instant>,
    /// Since when no leader has been found that can be reached.
    unreachable_since: Option<Instant>,
    searched_at: Option<Instant>,
    members: Arc<BTreeMap<u64, String>>,
    term: u64,
}

impl RemoteShard {
    /// The leader, if it is trusted and was looked up after `since`.
    fn trusted_leader(&self, since: Option<Instant>) -> Option<Leader> {
        let state = self.state.lock();
        if !state.is_trusted || state.ended_at < since {
            return None;
        }
        self.leader.borrow().clone()
    }
}

impl Shards {
    /// The leader according to the local replica. See [`crate::shard::ShardControl::known_leader`].
    fn local_leader(&self, id: ShardId) -> Option<Option<Leader>> {
        self.find(id).ok()?.known_leader()
    }

    fn remote(&self, id: ShardId) -> Arc<RemoteShard> {
        if let Some(known) = self.remote.read().get(&id) {
            return Arc::clone(known);
        }

        // An id that cannot exist gets no entry, so that callers cannot fill the map.
        if id.0 > MAX_SHARDS {
            return Arc::default();
        }
        Arc::clone(self.remote.write().entry(id).or_default())
    }

    /// Whether this node reaches the leader of a shard in which it has no working voter. The result
    /// is that of the last lookup; the next one runs in the background.
    pub(super) fn reaches_leader(self: &Arc<Self>, id: ShardId) -> bool {
        let remote = self.remote(id);
        let mut state = remote.state.lock();
        let is_due = state.ended_at.is_none_or(|at| at.elapsed() >= READINESS_INTERVAL);
        if is_due && remote.turn.try_lock().is_ok() {
            let shards = Arc::clone(self);
            let remote = Arc::clone(&remote);
            let had_failed = state.has_failed;
            tercet_runtime::spawn(async move {
                shards.look_up(id, &remote).await;
                // The next lookup may be far in the future. If this one has failed, calls must not
                // take that for a shard without a leader.
                remote.state.lock().has_failed &= had_failed;
            });
        }

        let Some(leader) = remote.leader.borrow().clone() else { return false };
        if state.is_trusted && !state.is_failing && !self.transport.is_link_broken(&leader.address)
        {
            state.unreachable_since = None;
            return true;
        }
        state.unreachable_since.get_or_insert_with(Instant::now).elapsed() < READINESS_GRACE
    }

    /// Whether the result of [`Self::reaches_leader`] is that of a recent lookup.
    pub(super) fn has_recent_lookup(&self, id: ShardId) -> bool {
        self.remote(id).state.lock().ended_at.is_some_and(|at| at.elapsed() < READINESS_GRACE)
    }

    /// With `since`, a leader that was looked up before that time is looked up again.
    async fn find_leader(&self, id: ShardId, since: Option<Instant>) -> Option<Leader> {
        if let Some(leader) = self.local_leader(id) {
            return leader;
        }

        let remote = self.remote(id);
        if let Some(leader) = remote.trusted_leader(since) {
            return Some(leader);
        }

        Box::pin(self.look_up(id, &remote)).await;
        remote.trusted_leader(None)
    }

    /// Returns when a lookup has ended, which may be that of another caller.
    async fn look_up(&self, id: ShardId, remote: &RemoteShard) {
        let ended_before = remote.state.lock().ended_at;
        let _turn = remote.turn.lock().await;
        let last = remote.state.lock().clone();
        if last.ended_at != ended_before {
            return;
        }

        if let Some(ended_at) = last.ended_at {
            let pause = if last.has_failed { FAILED_LOOKUP_PAUSE } else { LOOKUP_PAUSE };
            sleep_until(ended_at + pause).await;
        }

        let mut members = (*last.members).clone();
        if members.is_empty() {
            let topology = self.topology();
            let first = topology.unit_of(id).map_or(&[][..], |(_, unit)| &unit.first_members);
            members = self.nodes();
            members.retain(|node, _| first.contains(node));
        }

        let mut found = self.ask(id, &members, last.term).await;
        if found.leader_address().is_none()
            && last.searched_at.is_none_or(|at| at.elapsed() >= SEARCH_INTERVAL)
        {
            remote.state.lock().searched_at = Some(Instant::now());
            let mut others = self.nodes();
            others.retain(|node, _| !members.contains_key(node));
            found.merge(self.ask(id, &others, last.term).await);
        }

        self.record_lookup(id, remote, &found);
    }

    /// Stores the result of a lookup.
    fn record_lookup(&self, id: ShardId, remote: &RemoteShard, found: &MembershipInfo) {
        let leader = found
            .leader_address()
            .map(|(node, address)| Leader { node, address: address.to_owned() });
        tracing::debug!(shard = id.0, found.leader, found.is_failing, "looked up the leader");

        let mut state = remote.state.lock();
        state.is_trusted = leader.is_some();
        state.has_failed = leader.is_none();
        state.ended_at = Some(Instant::now());
        state.is_failing = found.is_failing;

        let is_reached = !found.is_failing
            && leader
                .as_ref()
                .is_some_and(|leader| !self.transport.is_link_broken(&leader.address));
        if is_reached {
            state.unreachable_since = None;
        } else if state.unreachable_since.is_none() {
            state.unreachable_since = state.ended_at;
        }

        if found.membership.log_id().is_some() {
            let members = found.membership.membership().nodes();
            state.members = Arc::new(members.map(|(id, node)| (*id, node.addr.clone())).collect());
        }
        if let Some(leader) = leader {
            state.term = found.term;
            self.transport.register_peer(leader.node, &leader.address);
            remote.leader.send_if_modified(|known| known.replace(leader.clone()) != Some(leader));
        }
    }

    /// Merges the answers of `nodes`. It does not wait for the rest after a leader has named itself
    /// or two nodes have named one. Leaders of terms before `term` are ignored.
    async fn ask(&self, id: ShardId, nodes: &BTreeMap<u64, String>, term: u64) -> MembershipInfo {
        let others = nodes.iter().filter(|(node, _)| **node != self.node);
        let mut answers: FuturesUnordered<_> = others
            .map(|(node, address)| async move {
                self.transport.register_peer(*node, address);
                Some((*node, membership_of(&*self.transport, id, address).await?))
            })
            .collect();

        let mut merged = MembershipInfo::default();
        let mut witnesses = 0;
        while let Some(answer) = answers.next().await {
            let Some((node, mut info)) = answer else { continue };
            if info.term < term {
                info.leader = None;
            }

            witnesses += match info.leader {
                Some(leader) if leader == node => 2,
                Some(_) => 1,
                None => 0,
            };
            merged.merge(info);
            if witnesses >= 2 {
                break;
            }
        }
        merged
    }

    /// Proposes a command to the leader of any shard, and retries while the error is `NotLeader`.
    pub(super) async fn propose(
        &self,
        id: ShardId,
        request: RequestId,
        command: Command,
        deadline: Duration,
    ) -> Result<Answer, ProposeError> {
        let proposal = EncodedProposal { urgency: Urgency::Awaited, request, command };
        self.propose_encoded(id, proposal, deadline).await
    }

    /// As [`Self::propose`], with any urgency.
    pub(super) async fn propose_encoded(
        &self,
        id: ShardId,
        proposal: EncodedProposal,
        deadline: Duration,
    ) -> Result<Answer, ProposeError> {
        let (answer, _) = propose_at_leader(&self.any_shard(id), proposal, deadline).await?;
        Ok(answer)
    }

    const fn any_shard(&self, id: ShardId) -> AnyShard<'_> {
        AnyShard { shards: self, id }
    }
}

/// A shard of which this node may or may not be a member. That can change between two attempts.
struct AnyShard<'a> {
    shards: &'a Shards,
    id: ShardId,
}

impl AnyShard<'_> {
    /// The local replica, unless other nodes may know the leader better.
    fn informed_replica(&self) -> Option<Arc<dyn ShardControl>> {
        self.shards.find(self.id).ok().filter(|replica| replica.known_leader().is_some())
    }

    /// Looks up the leader again and again, unless other callers do. Never completes.
    async fn keep_looking_up(&self, remote: &RemoteShard, first_pause: Duration) {
        sleep(first_pause).await;
        loop {
            let since = Instant::now();
            sleep(CURRENT_FOR).await;
            if remote.state.lock().ended_at < Some(since) {
                Box::pin(self.shards.look_up(self.id, remote)).await;
            }
        }
    }
}

impl LeaderSource for AnyShard<'_> {
    fn node(&self) -> u64 {
        self.shards.node
    }

    fn transport(&self) -> &dyn Transport {
        &*self.shards.transport
    }

    async fn find_leader(&self) -> Option<Leader> {
        let leader = self.shards.find_leader(self.id, None).await?;
        self.shards.transport.register_peer(leader.node, &leader.address);
        Some(leader)
    }

    fn forget_leader(&self, node: u64) {
        if let Ok(replica) = self.shards.find(self.id) {
            replica.check_membership();
        }
        if let Some(remote) = self.shards.remote.read().get(&self.id) {
            let mut state = remote.state.lock();
            if remote.leader.borrow().as_ref().is_some_and(|leader| leader.node == node) {
                state.is_trusted = false;
            }
        }
    }

    async fn wait_for_other_leader(&self, node: u64, expected: Duration) {
        if let Some(replica) = self.informed_replica() {
            return replica.wait_for_other_leader(node).await;
        }

        let remote = self.shards.remote(self.id);
        let mut known = remote.leader.subscribe();
        let other_leader = known.wait_for(|known| known.as_ref().is_some_and(|it| it.node != node));
        tokio::select! {
            biased;
            () = async { drop(other_leader.await) } => {}
            () = self.keep_looking_up(&remote, expected) => {}
        }
    }

    async fn wait_for_leader_change(&self) {
        match self.informed_replica() {
            Some(replica) => replica.wait_for_leader_change().await,
            None => std::future::pending().await,
        }
    }
}

impl ProposalTarget for AnyShard<'_> {
    fn cluster_level(&self) -> FeatureLevel {
        self.shards.level.current()
    }

    fn shard(&self) -> ShardId {
        self.id
    }

    async fn propose_here(
        &self,
        proposal: &EncodedProposal,
        time_limit: Duration,
    ) -> Option<ProposalResult> {
        self.informed_replica()?.propose_here(proposal, time_limit).await
    }
}

impl RaftNode {
    /// Runs a request at the leader of any shard, which may be this node. It finds the leader,
    /// gives an attempt up when the leader changes, and retries while that is safe and `retries`
    /// has time left. See also [`Retries::is_in_doubt`].
    ///
    /// Errors: that of the last attempt. If `retries` is then in doubt, the request may have been
    /// applied, whatever the error says.
    pub async fn ask_leader<R: LeaderRequest>(
        &self,
        id: ShardId,
        request: &mut R,
        retries: &mut Retries,
    ) -> Result<R::Reply, R::Error> {
        ask_leader(&self.shards.any_shard(id), request, retries).await
    }

    /// Opens a client session in any shard, for the caller `owner`. A session deduplicates retried
    /// requests. Returns its id for [`RequestId`]. `deadline` includes the wait for a leader.
    ///
    /// # Errors
    /// After `Unknown` a session may have been opened that nobody will use. The call can be
    /// repeated.
    pub async fn open_session(
        &self,
        shard: ShardId,
        owner: u64,
        deadline: Duration,
    ) -> Result<u64, ProposeError> {
        // 0 means "no session".
        let id = crate::rng::random_u64().max(1);
        let command = Command::System(SystemCommand::OpenSession { id, owner });
        decode_reply(self.shards.propose(shard, RequestId::NONE, command, deadline).await?)
    }

    /// The leader of any shard, which may be this node. It may be out of date until a request to
    /// it fails. After `NoLeader`, pause and try again.
    pub async fn find_leader(&self, id: ShardId) -> Result<Leader, ShardError> {
        self.shards.find_leader(id, None).await.ok_or(ShardError::NoLeader)
    }

    /// As [`Self::find_leader`], for redirecting a client. This node would not learn of a redirect
    /// to the wrong node, so it looks the leader up again unless the last lookup is recent.
    ///
    /// Fails with `NoLeader` if no leader is found.
    pub async fn find_current_leader(&self, id: ShardId) -> Result<Leader, ShardError> {
        let since = Instant::now().checked_sub(CURRENT_FOR);
        self.shards.find_leader(id, since).await.ok_or(ShardError::NoLeader)
    }

    /// Whether a shard has had a working leader a moment ago. Only the first call after the loss of
    /// a leader may wait for a lookup.
    pub async fn has_working_leader(&self, id: ShardId) -> bool {
        if !self.may_have_leader(id) {
            return false;
        }

        match self.shards.any_shard(id).informed_replica() {
            Some(replica) => !replica.status().health.is_cut_off,
            None => {
                let is_found = self.find_current_leader(id).await.is_ok();
                is_found && !self.shards.remote(id).state.lock().is_failing
            }
        }
    }

    /// False while a shard is known to have no leader. It is then looked up in the background.
    #[must_use]
    pub fn may_have_leader(&self, id: ShardId) -> bool {
        if let Some(leader) = self.shards.local_leader(id) {
            return leader.is_some();
        }

        let remote = self.shards.remote(id);
        let has_failed = remote.state.lock().has_failed;
        if has_failed && remote.turn.try_lock().is_ok() {
            let shards = Arc::clone(&self.shards);
            tercet_runtime::spawn(async move { shards.look_up(id, &remote).await });
        }
        !has_failed
    }

    /// As [`crate::RaftGroup::propose_via_leader`], for any shard with the state machine `M`.
    ///
    /// After `Unknown` the command may have been applied. Fails with `NotApplied` if the command
    /// needs a higher feature level than the cluster has.
    pub async fn propose_in<M: Machine>(
        &self,
        id: ShardId,
        request: RequestId,
        command: &M::Command,
        deadline: Duration,
    ) -> Result<M::Reply, ProposeError> {
        self.shards.level.check::<M>(command)?;
        let command = Command::Machine(command.to_bytes());
        decode_reply(self.shards.propose(id, request, command, deadline).await?)
    }
}
