//! Checks that all replicas of a shard have the same state, by comparing hashes of their rows at
//! one log index.
//!
//! ```text
//!  1. leader: PauseWrites returns the index
//!  2. each member: Backup with hash_only takes a snapshot and confirms the index
//!  3. leader: ResumeWrites
//!  4. each member hashes its snapshot while it applies new entries
//! ```
//!
//! Replicas of a busy shard are never at the same index by chance, so writes are paused until each
//! member has taken its snapshot, which takes a few milliseconds. Clients wait meanwhile; no call
//! fails.

use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use bytes::Bytes;
use tokio::task::JoinSet;
use tokio::time::{Instant, timeout, timeout_at};
use tonic::{Code, Status, Streaming};

use tercet_proto::admin::v1::admin_client::AdminClient;
use tercet_proto::admin::v1::backups_client::BackupsClient;
use tercet_proto::admin::v1::{
    BackupPart, BackupRequest, PauseWritesRequest, ResumeWritesRequest, ShardStatus, StatusReply,
    StatusRequest,
};
use tercet_proto::credentials::Authorized;

use crate::health;

/// How long writes may stay paused in the first attempt, the second, and so on. The time grows, so
/// that slow members can reach the index.
const WRITE_PAUSE_TIMEOUTS: [Duration; 4] = [
    Duration::from_millis(250),
    Duration::from_millis(500),
    Duration::from_secs(1),
    Duration::from_secs(2),
];
/// Time between attempts, in which clients are served.
const RETRY_INTERVAL: Duration = Duration::from_millis(300);
/// Timeout of a status call.
const STATUS_TIMEOUT: Duration = Duration::from_secs(3);

/// Connections to all nodes, by name.
pub type Nodes = BTreeMap<String, Authorized>;

/// The status of each node, or the error.
type NodeStates = BTreeMap<String, Result<StatusReply, NodeError>>;

/// Why no replicas can be compared.
#[derive(Debug, thiserror::Error)]
pub enum CompareError {
    /// The list of nodes is empty.
    #[error("no nodes given")]
    NoNodes,
    /// No node responds.
    #[error("node {node}: {cause}")]
    Unreachable {
        /// The first node.
        node: String,
        /// Why its status cannot be read.
        cause: NodeError,
    },
    /// A leader refuses the credentials.
    #[error("{}", .0.message())]
    Denied(Status),
}

/// Why a node does not deliver its status, or the hash of a replica.
#[derive(Clone, Debug, thiserror::Error)]
pub enum NodeError {
    /// A call has failed.
    #[error("{}", .0.message())]
    Call(#[from] Status),
    /// The call for its status has timed out.
    #[error("no response within {} s", STATUS_TIMEOUT.as_secs())]
    StatusTimeout,
    /// The replica was still behind when the pause of the writes ended.
    #[error("did not reach the index in time")]
    IndexTimeout,
    /// The replica has taken no snapshot, or one at another index.
    #[error("did not confirm the index")]
    WrongIndex,
    /// The replica has taken its snapshot, but has not sent a hash.
    #[error("the stream ended without a hash")]
    NoHash,
}

/// The hash of one replica, or the reason why there is none.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum ReplicaHash {
    /// The hash of its rows.
    Hash(Bytes),
    /// The replica did not reach the index in time, or returned no hash. The text is the reason.
    NotCompared(String),
    /// The replica's node does not respond. The text is the reason.
    Unreachable(String),
}

/// The hashes of one shard.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct ShardHashes {
    /// The log index of all hashes.
    pub index: u64,
    /// The result for every member of the shard, by node.
    pub replicas: BTreeMap<String, ReplicaHash>,
}

impl ShardHashes {
    /// Nodes that returned a hash.
    pub fn hashes(&self) -> impl Iterator<Item = (&str, &Bytes)> {
        self.replicas.iter().filter_map(|(node, outcome)| match outcome {
            ReplicaHash::Hash(hash) => Some((node.as_str(), hash)),
            ReplicaHash::NotCompared(_) | ReplicaHash::Unreachable(_) => None,
        })
    }

    /// Two nodes that returned different hashes, if there are any.
    #[must_use]
    pub fn difference(&self) -> Option<(&str, &str)> {
        let (first, expected) = self.hashes().next()?;
        self.hashes().find(|(_, hash)| *hash != expected).map(|(other, _)| (first, other))
    }

    /// Why a replica was not compared, or `None` if all were.
    #[must_use]
    pub fn missing(&self) -> Option<String> {
        if self.replicas.is_empty() {
            return Some("its members are unknown".to_owned());
        }

        self.replicas.iter().find_map(|(node, outcome)| match outcome {
            ReplicaHash::Hash(_) => None,
            ReplicaHash::NotCompared(reason) | ReplicaHash::Unreachable(reason) => {
                Some(format!("node {node}: {reason}"))
            }
        })
    }

    /// Whether every replica on a responding node was compared.
    #[must_use]
    pub fn is_complete(&self) -> bool {
        self.hashes().next().is_some()
            && !self.replicas.values().any(|outcome| matches!(outcome, ReplicaHash::NotCompared(_)))
    }

    /// Whether another attempt is pointless. A shard with a mismatch is not compared again: a later
    /// attempt might not reach the diverged replica, and would then hide the mismatch.
    fn is_final(&self) -> bool {
        self.is_complete() || self.difference().is_some()
    }
}

/// Compares the replicas of all shards on these nodes, and gives up after the time `within`. Fails
/// if no node responds, or if permission is denied.
pub async fn compare(
    nodes: &Nodes,
    within: Duration,
) -> Result<BTreeMap<u32, ShardHashes>, CompareError> {
    let until = Instant::now() + within;
    let mut results: BTreeMap<u32, ShardHashes> = BTreeMap::new();

    for pause_timeout in WRITE_PAUSE_TIMEOUTS {
        let states = read_states(nodes).await;
        for shard in shards(&states)? {
            if !results.get(&shard).is_some_and(ShardHashes::is_final) {
                let hashes = compare_shard(nodes, &states, shard, pause_timeout, until).await?;
                results.insert(shard, hashes);
            }
        }

        if results.values().all(ShardHashes::is_final) || Instant::now() + RETRY_INTERVAL > until {
            break;
        }
        tokio::time::sleep(RETRY_INTERVAL).await;
    }
    Ok(results)
}

/// Runs `work` for many nodes concurrently.
async fn for_each_node<T, U, F>(
    nodes: impl IntoIterator<Item = (String, T)>,
    work: impl Fn(T) -> F,
) -> BTreeMap<String, U>
where
    U: Send + 'static,
    F: Future<Output = U> + Send + 'static,
{
    let mut tasks = JoinSet::new();
    for (node, input) in nodes {
        let work = work(input);
        tasks.spawn(async move { (node, work.await) });
    }
    tasks.join_all().await.into_iter().collect()
}

/// The status of all nodes. This also connects to them, so that no write pause waits for a
/// connection.
async fn read_states(nodes: &Nodes) -> NodeStates {
    for_each_node(nodes.clone(), |node| async move {
        let request = async { AdminClient::new(node).status(StatusRequest {}).await };
        match timeout(STATUS_TIMEOUT, request).await {
            Ok(reply) => Ok(reply?.into_inner()),
            Err(_elapsed) => Err(NodeError::StatusTimeout),
        }
    })
    .await
}

/// The shards of all nodes. Errors: no node responds.
fn shards(states: &NodeStates) -> Result<BTreeSet<u32>, CompareError> {
    if states.values().any(Result::is_ok) {
        return Ok(health::known_shards(states.values().flatten()));
    }

    match states.first_key_value() {
        Some((node, Err(cause))) => {
            Err(CompareError::Unreachable { node: node.clone(), cause: cause.clone() })
        }
        _ => Err(CompareError::NoNodes),
    }
}

/// The replicas of a shard.
fn replicas(states: &NodeStates, shard: u32) -> impl Iterator<Item = (&str, &ShardStatus)> {
    let responding =
        states.iter().filter_map(|(node, state)| Some((node.as_str(), state.as_ref().ok()?)));
    responding.filter_map(move |(node, status)| {
        Some((node, status.shards.iter().find(|replica| replica.shard == shard)?))
    })
}

/// Compares the replicas of one shard. Errors: permission is denied.
async fn compare_shard(
    nodes: &Nodes,
    states: &NodeStates,
    shard: u32,
    pause_timeout: Duration,
    until: Instant,
) -> Result<ShardHashes, CompareError> {
    let leader = health::leader(replicas(states, shard));
    // Without a leader, any replica has the list of members.
    let replica_with_members = leader.or_else(|| replicas(states, shard).next());

    let mut result = ShardHashes::default();
    let mut responding = Nodes::new();
    for member in replica_with_members.iter().flat_map(|(_, replica)| &replica.members) {
        let name = member.node.clone();
        let reason = match (nodes.get(&name), states.get(&name)) {
            (Some(node), Some(Ok(_))) => {
                responding.insert(name, node.clone());
                continue;
            }
            (_, Some(Err(error))) => error.to_string(),
            _ => "not among the given nodes".to_owned(),
        };
        result.replicas.insert(name, ReplicaHash::Unreachable(reason));
    }

    let responding_names: Vec<String> = responding.keys().cloned().collect();
    let failure = if let Some(leader) = leader.and_then(|(node, _)| nodes.get(node)) {
        let collect =
            collect_hashes(BackupsClient::new(leader.clone()), responding, shard, pause_timeout);
        match timeout_at(until, collect).await {
            Ok(Ok(hashes)) => {
                result.index = hashes.index;
                result.replicas.extend(hashes.replicas);
                return Ok(result);
            }
            Ok(Err(status)) if is_denied(&status) => return Err(CompareError::Denied(status)),
            Ok(Err(status)) => status.message().to_owned(),
            Err(_elapsed) => "no hash in time".to_owned(),
        }
    } else {
        "the shard has no leader".to_owned()
    };

    for name in responding_names {
        result.replicas.insert(name, ReplicaHash::NotCompared(failure.clone()));
    }
    Ok(result)
}

fn is_denied(status: &Status) -> bool {
    matches!(status.code(), Code::PermissionDenied | Code::Unauthenticated)
}

/// Pauses writes, has each member take a snapshot, and resumes writes. Returns the log index of the
/// snapshots and their hashes. Fails if writes cannot be paused.
async fn collect_hashes(
    mut leader: BackupsClient<Authorized>,
    members: Nodes,
    shard: u32,
    pause_timeout: Duration,
) -> Result<ShardHashes, Status> {
    let timeout_ms = u64::try_from(pause_timeout.as_millis()).unwrap_or(u64::MAX);
    let paused = leader.pause_writes(PauseWritesRequest { shard, timeout_ms }).await?;
    let index = paused.into_inner().index;

    let streams = for_each_node(members, |member| async move {
        let start = start_hash(BackupsClient::new(member), shard, index);
        timeout(pause_timeout, start).await.unwrap_or(Err(NodeError::IndexTimeout))
    })
    .await;

    // Writes are resumed even if members have failed. The reply is ignored: a member that returns a
    // hash has confirmed the index, so its hash is valid even if the pause timed out.
    let _ = leader.resume_writes(ResumeWritesRequest { shard }).await;

    let replicas = for_each_node(streams, |parts| async move {
        let hash = match parts {
            Ok(parts) => receive_hash(parts).await,
            Err(error) => Err(error),
        };
        match hash {
            Ok(hash) => ReplicaHash::Hash(hash),
            Err(error) => ReplicaHash::NotCompared(error.to_string()),
        }
    })
    .await;
    Ok(ShardHashes { index, replicas })
}

/// Starts hashing at a member. Returns once the member has confirmed the index.
async fn start_hash(
    mut member: BackupsClient<Authorized>,
    shard: u32,
    index: u64,
) -> Result<Streaming<BackupPart>, NodeError> {
    let request = BackupRequest { shard, index, hash_only: true, ..BackupRequest::default() };
    let mut parts = member.backup(request).await?.into_inner();

    match parts.message().await? {
        Some(first) if first.index == index => Ok(parts),
        _ => Err(NodeError::WrongIndex),
    }
}

/// Waits for the hash.
async fn receive_hash(mut parts: Streaming<BackupPart>) -> Result<Bytes, NodeError> {
    while let Some(part) = parts.message().await? {
        if !part.hash.is_empty() {
            return Ok(part.hash);
        }
    }
    Err(NodeError::NoHash)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn differences_and_missing_replicas_are_reported() {
        let hash = |byte: u8| ReplicaHash::Hash(Bytes::from(vec![byte; 32]));
        let not_compared = || ReplicaHash::NotCompared("late".to_owned());
        let unreachable = || ReplicaHash::Unreachable("down".to_owned());
        // Columns: hashes, two nodes that differ, a replica is missing, the result is complete.
        let table = [
            (vec![hash(1), hash(1), hash(1)], None, false, true),
            (vec![hash(1), hash(1), hash(2)], Some(("1", "3")), false, true),
            (vec![hash(1), hash(1), unreachable()], None, true, true),
            (vec![hash(1), hash(2), unreachable()], Some(("1", "2")), true, true),
            (vec![not_compared(), hash(1), hash(1)], None, true, false),
            (vec![unreachable(), unreachable()], None, true, false),
            (vec![], None, true, false),
        ];
        for (replicas, difference, is_replica_missing, is_complete) in table {
            let replicas = (1..).map(|node: u32| node.to_string()).zip(replicas).collect();
            let result = ShardHashes { index: 7, replicas };
            assert_eq!(result.difference(), difference, "{result:?}");
            assert_eq!(
                (result.missing().is_some(), result.is_complete()),
                (is_replica_missing, is_complete),
                "{result:?}"
            );
        }
    }

    #[test]
    fn shards_come_from_the_responding_nodes() {
        let down = |reason: &str| Err(NodeError::Call(Status::unavailable(reason)));
        let status = |shards: &[u32]| {
            let shard = |shard: &u32| ShardStatus { shard: *shard, ..ShardStatus::default() };
            Ok(StatusReply {
                shards: shards.iter().map(shard).collect(),
                remote_shards: vec![7],
                ..StatusReply::default()
            })
        };
        let shards_of = |states: Vec<Result<StatusReply, NodeError>>| {
            let states = (1..).map(|node: u32| node.to_string()).zip(states).collect();
            shards(&states).map_err(|error| error.to_string())
        };
        assert_eq!(
            shards_of(vec![status(&[0, 2]), down("gone"), status(&[1])]),
            Ok([0, 1, 2, 7].into())
        );
        assert_eq!(shards_of(vec![down("gone")]), Err("node 1: gone".to_owned()));
        assert!(shards_of(Vec::new()).is_err());
    }
}
