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

use crate::health;
use tercet_proto::admin::v1::admin_client::AdminClient;
use tercet_proto::admin::v1::backups_client::BackupsClient;
use tercet_proto::admin::v1::{
    BackupPart, BackupRequest, PauseWritesRequest, ResumeWritesRequest, ShardStatus, StatusReply,
    StatusRequest,
};
use tercet_proto::credentials::Authorized;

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
type NodeStates = BTreeMap<String, Result<StatusReply, String>>;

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
        let missing = self.replicas.iter().find_map(|(node, outcome)| match outcome {
            ReplicaHash::Hash(_) => None,
            ReplicaHash::NotCompared(reason) | ReplicaHash::Unreachable(reason) => {
                Some(format!("node {node}: {reason}"))
            }
        });
        missing.or_else(|| self.replicas.is_empty().then(|| "its members are unknown".to_owned()))
    }

    /// Whether every replica on a responding node was compared.
    #[must_use]
    pub fn is_complete(&self) -> bool {
        self.hashes().next().is_some()
            && !self.replicas.values().any(|outcome| matches!(outcome, ReplicaHash::NotCompared(_)))
    }
}

/// Compares the replicas of all shards on these nodes, and gives up after the time `within`. Fails
/// if no node responds, or if permission is denied.
pub async fn compare(
    nodes: &Nodes,
    within: Duration,
) -> Result<BTreeMap<u32, ShardHashes>, String> {
    let until = Instant::now() + within;
    // A shard with a mismatch is not compared again. A later attempt might not reach the diverged
    // replica, and would then hide the mismatch.
    let is_done = |result: &ShardHashes| result.is_complete() || result.difference().is_some();
    let mut results: BTreeMap<u32, ShardHashes> = BTreeMap::new();
    for pause_timeout in WRITE_PAUSE_TIMEOUTS {
        let states = read_states(nodes).await;
        for shard in shards(&states)? {
            if !results.get(&shard).is_some_and(is_done) {
                results.insert(
                    shard,
                    compare_shard(nodes, &states, shard, (pause_timeout, until)).await?,
                );
            }
        }
        if results.values().all(is_done) || Instant::now() + RETRY_INTERVAL > until {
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
    let timed_out = || Err(format!("no response within {} s", STATUS_TIMEOUT.as_secs()));
    for_each_node(nodes.clone(), |node| async move {
        let request = async { AdminClient::new(node).status(StatusRequest {}).await };
        let outcome = timeout(STATUS_TIMEOUT, request).await;
        outcome.map_or_else(
            |_| timed_out(),
            |outcome| {
                outcome.map(tonic::Response::into_inner).map_err(|status| message_of(&status))
            },
        )
    })
    .await
}

fn message_of(status: &Status) -> String {
    status.message().to_owned()
}

/// The shards of all nodes. Errors: no node responds.
fn shards(states: &NodeStates) -> Result<BTreeSet<u32>, String> {
    let responding = || states.values().filter_map(|state| state.as_ref().ok());
    if responding().next().is_none() {
        let reason = states
            .iter()
            .find_map(|(node, state)| Some(format!("node {node}: {}", state.as_ref().err()?)));
        return Err(reason.unwrap_or_else(|| "no nodes given".to_owned()));
    }
    Ok(health::known_shards(responding()))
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
    (pause_timeout, until): (Duration, Instant),
) -> Result<ShardHashes, String> {
    let leader = health::leader(replicas(states, shard));
    // Without a leader, any replica has the list of members.
    let replica_with_members = leader.or_else(|| replicas(states, shard).next());
    let (mut result, mut responding) = (ShardHashes::default(), Nodes::new());
    for member in replica_with_members.iter().flat_map(|(_, replica)| &replica.members) {
        let name = member.node.clone();
        let reason = match (nodes.get(&name), states.get(&name)) {
            (Some(node), Some(Ok(_))) => {
                responding.insert(name, node.clone());
                continue;
            }
            (_, Some(Err(reason))) => reason.clone(),
            _ => "not among the given nodes".to_owned(),
        };
        result.replicas.insert(name, ReplicaHash::Unreachable(reason));
    }
    let responding_names: Vec<String> = responding.keys().cloned().collect();
    let reason = match leader.and_then(|(node, _)| nodes.get(node)) {
        None => "the shard has no leader".to_owned(),
        Some(leader) => {
            match timeout_at(
                until,
                collect_hashes(
                    BackupsClient::new(leader.clone()),
                    responding,
                    shard,
                    pause_timeout,
                ),
            )
            .await
            {
                Ok(Ok((index, replicas))) => {
                    result.index = index;
                    result.replicas.extend(replicas);
                    return Ok(result);
                }
                Ok(Err(status))
                    if matches!(status.code(), Code::PermissionDenied | Code::Unauthenticated) =>
                {
                    return Err(message_of(&status));
                }
                Ok(Err(status)) => message_of(&status),
                Err(_) => "no hash in time".to_owned(),
            }
        }
    };
    result.replicas.extend(
        responding_names.into_iter().map(|name| (name, ReplicaHash::NotCompared(reason.clone()))),
    );
    Ok(result)
}

/// Pauses writes, has each member take a snapshot, and resumes writes. Returns the log index of the
/// snapshots and their hashes. Fails if writes cannot be paused.
async fn collect_hashes(
    mut leader: BackupsClient<Authorized>,
    members: Nodes,
    shard: u32,
    pause_timeout: Duration,
) -> Result<(u64, BTreeMap<String, ReplicaHash>), Status> {
    let timeout_ms = u64::try_from(pause_timeout.as_millis()).unwrap_or(u64::MAX);
    let index =
        leader.pause_writes(PauseWritesRequest { shard, timeout_ms }).await?.into_inner().index;
    let streams = for_each_node(members, |member| async move {
        let stream =
            timeout(pause_timeout, start_hash(BackupsClient::new(member), shard, index)).await;
        stream.unwrap_or_else(|_| Err("did not reach the index in time".to_owned()))
    });
    let streams = streams.await;
    // Writes are resumed even if members have failed. The reply is ignored: a member that returns a
    // hash has confirmed the index, so its hash is valid even if the pause timed out.
    let _ = leader.resume_writes(ResumeWritesRequest { shard }).await;
    let result = for_each_node(streams, |parts| async move {
        match parts {
            Ok(parts) => {
                receive_hash(parts).await.map_or_else(ReplicaHash::NotCompared, ReplicaHash::Hash)
            }
            Err(reason) => ReplicaHash::NotCompared(reason),
        }
    });
    Ok((index, result.await))
}

/// Starts hashing at a member. Returns once the member has confirmed the index.
async fn start_hash(
    mut member: BackupsClient<Authorized>,
    shard: u32,
    index: u64,
) -> Result<Streaming<BackupPart>, String> {
    let request = BackupRequest { shard, index, hash_only: true, ..BackupRequest::default() };
    let mut parts =
        member.backup(request).await.map_err(|status| message_of(&status))?.into_inner();
    let first = parts.message().await.map_err(|status| message_of(&status))?;
    first
        .filter(|first| first.index == index)
        .map(|_| parts)
        .ok_or_else(|| "did not confirm the index".to_owned())
}

/// Waits for the hash.
async fn receive_hash(mut parts: Streaming<BackupPart>) -> Result<Bytes, String> {
    while let Some(part) = parts.message().await.map_err(|status| message_of(&status))? {
        if !part.hash.is_empty() {
            return Ok(part.hash);
        }
    }
    Err("the stream ended without a hash".to_owned())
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
        let down = |reason: &str| Err(reason.to_owned());
        let status = |shards: &[u32]| {
            let shard = |shard: &u32| ShardStatus { shard: *shard, ..ShardStatus::default() };
            Ok(StatusReply {
                shards: shards.iter().map(shard).collect(),
                remote_shards: vec![7],
                ..StatusReply::default()
            })
        };
        let states = |states: Vec<Result<StatusReply, String>>| -> NodeStates {
            (1..).map(|node: u32| node.to_string()).zip(states).collect()
        };
        assert_eq!(
            shards(&states(vec![status(&[0, 2]), down("gone"), status(&[1])])),
            Ok([0, 1, 2, 7].into())
        );
        assert_eq!(shards(&states(vec![down("gone")])), Err("node 1: gone".to_owned()));
        assert!(shards(&states(Vec::new())).is_err());
    }
}
