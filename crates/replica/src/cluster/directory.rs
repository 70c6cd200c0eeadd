//! Keeps the [`Topology`] in the directory: the first shards of a new cluster, the shards that an
//! operator adds, and the zones.
//!
//! ```text
//!  a new cluster   at most five voters initialize the directory ─> its leader adds the other
//!                  nodes as learners ─> asks all for their zones ─> lists the first shards
//! ```

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use std::time::Duration;

use tercet_machine::limits::{MAX_SHARDS, MAX_ZONE_BYTES};
use tercet_machine::placement::{Candidate, place_unit};
use tercet_machine::{Command, Machine, RequestId, ShardId, SystemCommand, Topology, Unit};
use tercet_runtime::spawn_restarting;
use tokio::time::sleep;

use crate::Urgency;
use crate::data_dir::{check_no_restore_pending, delete_leftovers};
use crate::errors::StartError;
use crate::limits::MIN_REPLICAS;
use crate::node::{RaftNode, RaftNodeConfig};
use crate::shard::{
    MemberChange, MemberError, OutboxSink as _, RaftGroup, ShardControl as _, ShardError,
    decode_reply, hello_members,
};

/// The timeout of a change of the topology, or of a linearizable read of it.
const TIMEOUT: Duration = Duration::from_secs(3);
const RETRY_PAUSE: Duration = Duration::from_millis(100);

/// The name of a zone is too long, or has a character that is not allowed.
#[derive(Clone, Copy, Debug, PartialEq, Eq, thiserror::Error)]
#[error("expected at most {MAX_ZONE_BYTES} letters, digits, '-', '_' and '.'")]
pub struct InvalidZone;

/// Checks the name of a zone on a command line. The empty text is no zone.
///
/// Fails if it is longer than `MAX_ZONE_BYTES`, or has a character other than ASCII letters,
/// digits, `-`, `_` and `.`.
pub fn parse_zone(text: &str) -> Result<String, InvalidZone> {
    let has_allowed_bytes =
        text.bytes().all(|byte| byte.is_ascii_alphanumeric() || b"-_.".contains(&byte));
    if text.len() > MAX_ZONE_BYTES || !has_allowed_bytes {
        return Err(InvalidZone);
    }
    Ok(text.to_owned())
}

/// Chooses the members of the first `count` units of a new cluster.
pub(crate) fn place_units(nodes: &mut [Candidate<u64>], count: u32, replicas: usize) -> Vec<Unit> {
    (0..count).map(|_| Unit { first_members: place_unit(nodes, replicas) }).collect()
}

impl RaftNode {
    /// Opens the directory, before any other shard. A new cluster gets `initial_units` units with
    /// `replicas` replicas each. Later both are ignored.
    ///
    /// # Errors
    /// `RestoreIncomplete` if a restore was interrupted, and the errors of [`Self::add_shard`].
    pub async fn open_directory<D: Machine>(
        self: &Arc<Self>,
        initial_units: u32,
        replicas: usize,
    ) -> Result<RaftGroup<D>, StartError> {
        check_no_restore_pending(&self.config.data_dir)?;
        delete_leftovers(&self.config.data_dir)?;

        let directory: RaftGroup<D> = self.add_shard(ShardId::DIRECTORY).await?;
        let config = self.config.clone();
        let keeper = Keeper { directory: directory.clone(), config, initial_units, replicas };
        spawn_restarting("topology", Arc::new(keeper), |keeper| async move {
            tokio::select! {
                () = keeper.run() => {}
                () = keeper.directory.wait_closed() => {}
            }
        });
        Ok(directory)
    }

    /// The shards and zones according to this node's directory, which may lag.
    #[must_use]
    pub fn topology(&self) -> Arc<Topology> {
        self.shards.topology()
    }

    /// The number of shards without the directory. It may lag, and is 0 until the cluster has
    /// formed and this node has joined it.
    #[must_use]
    pub fn shard_count(&self) -> u32 {
        self.topology().shard_count()
    }

    /// As [`Self::shard_count`], with a linearizable read.
    ///
    /// # Errors
    /// `Read` if the directory is halted or its leader does not answer within three seconds, and
    /// `NotOpen` before it is opened.
    pub async fn current_shard_count(&self) -> Result<u32, ShardError> {
        let directory = self.shards.find(ShardId::DIRECTORY)?;
        Ok(directory.current_topology(TIMEOUT).await?.shard_count())
    }

    /// Adds a unit that begins with the shard `first`. The first of `members` is its preferred
    /// leader. Any node can do this, and a repeated call changes nothing. Fails with `Invalid` if
    /// the request is refused, and with `Unknown` if the directory cannot be reached.
    pub async fn add_shards(&self, first: ShardId, members: &[u64]) -> Result<(), MemberError> {
        let directory = self.shards.find(ShardId::DIRECTORY).map_err(unknown_outcome)?;

        // After this read the local directory has every node that was added before the call.
        directory.current_topology(TIMEOUT).await.map_err(unknown_outcome)?;
        check_members(members, &self.shards.nodes())?;
        // A new shard would not be suspended like the restored ones.
        if directory.status().recovery.is_restored {
            return Err(MemberError::Invalid(
                "the cluster is held after a restore; first run: tercet cluster release".to_owned(),
            ));
        }

        let shards_per_unit = self.config.shards_per_unit;
        let unit = Unit { first_members: members.to_vec() };
        let add = SystemCommand::AddUnits { first, shards_per_unit, units: vec![unit.clone()] };
        let add = Command::System(add);
        let added = self.shards.propose(ShardId::DIRECTORY, RequestId::NONE, add, TIMEOUT).await;
        added.and_then(decode_reply::<bool>).map_err(unknown_outcome)?;

        // The topology shows the result, also if an earlier call has added the unit.
        let topology = directory.current_topology(TIMEOUT).await.map_err(unknown_outcome)?;
        let next = topology.shard_count() + 1;
        match topology.unit_of(first) {
            Some((number, listed))
                if *listed == unit && number * shards_per_unit + 1 == first.0 =>
            {
                Ok(())
            }
            _ if first.0 == next => {
                Err(MemberError::Invalid(format!("a cluster has at most {MAX_SHARDS} shards")))
            }
            _ => Err(MemberError::Invalid(format!("the next shard is {next}, not {}", first.0))),
        }
    }
}

fn unknown_outcome(error: impl Into<ShardError>) -> MemberError {
    MemberError::Unknown(error.into().to_string())
}

/// Checks the first members of a new unit against the `nodes` of the cluster.
fn check_members(members: &[u64], nodes: &BTreeMap<u64, String>) -> Result<(), MemberError> {
    if let Some(node) = members.iter().find(|node| !nodes.contains_key(node)) {
        return Err(MemberError::Invalid(format!(
            "node {node} is not in the cluster; add it first"
        )));
    }

    let required = MIN_REPLICAS.min(nodes.len()).max(1);
    let distinct = members.iter().collect::<BTreeSet<_>>().len();
    if distinct < members.len() || distinct < required {
        return Err(MemberError::Invalid(format!(
            "a shard needs at least {required} different nodes"
        )));
    }
    Ok(())
}

/// The task that makes this node's changes to the topology.
struct Keeper<D: Machine> {
    directory: RaftGroup<D>,
    config: RaftNodeConfig,
    initial_units: u32,
    replicas: usize,
}

impl<D: Machine> Keeper<D> {
    async fn run(&self) {
        let mut applied = self.directory.applied_index();
        loop {
            applied.mark_unchanged();
            let topology = self.directory.topology();
            let changed = if topology.units.is_empty() && self.directory.is_leader() {
                self.list_first_shards().await
            } else if let Some(command) = self.zone_change(&topology) {
                self.propose(command).await
            } else if applied.changed().await.is_ok() {
                continue;
            } else {
                return;
            };

            if let Err(error) = changed {
                tracing::debug!(%error, "cannot change the topology yet");
            }
            sleep(RETRY_PAUSE).await;
        }
    }

    /// Each node records its own zone, and the leader forgets those of nodes that have left.
    fn zone_change(&self, topology: &Topology) -> Option<SystemCommand> {
        let node = self.config.node;
        let zone = &self.config.zone;
        let is_recorded = topology.zones.get(&node).map_or("", String::as_str) == zone;
        if is_recorded && (topology.zones.is_empty() || !self.directory.is_leader()) {
            return None;
        }

        let members: BTreeMap<u64, String> = self.directory.members().into_iter().collect();
        if !is_recorded {
            if !members.contains_key(&node) || self.directory.is_non_member() {
                return None;
            }
            return Some(SystemCommand::SetZone { node, zone: zone.clone() });
        }

        let gone = topology.zones.keys().find(|node| !members.contains_key(node))?;
        Some(SystemCommand::SetZone { node: *gone, zone: String::new() })
    }

    async fn list_first_shards(&self) -> Result<bool, ShardError> {
        // A leader that has just restarted may not have applied the entries that list them.
        if !self.directory.current_topology(TIMEOUT).await?.units.is_empty() {
            return Ok(false);
        }

        for (node, address) in self.config.members.clone() {
            self.directory.change_member(MemberChange::Add { node, address }).await?;
        }

        let mut nodes = vec![Candidate::empty(self.config.node, self.config.zone.clone())];
        for (node, hello) in hello_members(&self.directory).await {
            let hello = hello.ok_or(ShardError::Protocol("a node does not answer"))?;
            nodes.push(Candidate::empty(node, hello.zone));
        }
        nodes.sort_by_key(|candidate| candidate.node);

        let units = place_units(&mut nodes, self.initial_units, self.replicas);
        let shards_per_unit = self.config.shards_per_unit;
        self.propose(SystemCommand::AddUnits { first: ShardId(1), shards_per_unit, units }).await
    }

    /// Returns whether the command has changed the topology.
    async fn propose(&self, command: SystemCommand) -> Result<bool, ShardError> {
        let answer = self
            .directory
            .submit_via_leader(Urgency::Awaited, Command::System(command), TIMEOUT)
            .await?;
        Ok(decode_reply(answer)?)
    }
}
