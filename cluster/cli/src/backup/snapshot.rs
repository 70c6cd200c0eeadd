//! Makes a backup consistent across shards: it begins a copy of every shard while the writes
//! of all shards are paused. The files are transferred later, after the pause.
//!
//! ```text
//!  each leader: PauseWrites ─> index     the writes are paused
//!  each source: Backup at that index   the first part confirms that the copy is at this index
//!  each leader: ResumeWrites ─> index  the same index: the pause lasted until all copies began
//! ```
//! Messages and payments in transit between shards are then in the same state as after a power
//! failure of the whole cluster, and are recovered in the same way.

use std::time::Duration;

use futures::future::{join_all, try_join_all};
use tercet_proto::admin::v1::backups_client::BackupsClient;
use tercet_proto::admin::v1::{BackupRequest, PauseWritesRequest, ResumeWritesRequest, Role};
use tercet_proto::credentials::Authorized;
use tokio::time::{Instant, sleep, timeout};
use tonic::{Code, Status};

use super::store::{OlderBackup, ShardCopy};
use crate::admin::{self, NodeView};
use crate::cluster_dir::{ClusterFile, NodeEntry, NodeKind};
use crate::connection;
use crate::error::Error;
use crate::limits::{FIRST_PAUSE_TIMEOUT, PAUSE_ATTEMPTS, STATUS_POLL_INTERVAL};
use crate::output::Progress;
use crate::units::millis;

/// Maximum size of a message in the stream of a copy.
const MAX_PART_BYTES: usize = 8 * 1024 * 1024;

/// How long the source of a copy may lag without applying an entry.
const SOURCE_STALL_TIMEOUT: Duration = Duration::from_secs(15);

/// A shard to copy.
struct ShardSource<'a> {
    kind: NodeKind,
    shard: u32,
    leader: &'a NodeEntry,
    /// The node from which the replica is copied.
    source: &'a NodeEntry,
}

impl ShardSource<'_> {
    fn name(&self) -> String {
        format!("{} shard {}", self.kind, self.shard)
    }
}

/// Begins a copy of every shard. Returns the copies and how long the writes were paused. A failed
/// attempt is repeated with a longer pause.
pub(super) async fn begin_copies(
    cluster: &ClusterFile,
    older: Option<&OlderBackup>,
    progress: &Progress,
) -> Result<(Vec<ShardCopy>, Duration), Error> {
    let mut max_pause = FIRST_PAUSE_TIMEOUT;
    for _ in 1..PAUSE_ATTEMPTS {
        match try_begin_copies(cluster, older, max_pause).await {
            Ok(result) => return Ok(result),
            // A shard may have got a new leader, or the pause was too short.
            Err(error @ Error::Call { .. }) => progress.note(&format!("{error}; trying again")),
            Err(error) => return Err(error),
        }
        sleep(FIRST_PAUSE_TIMEOUT).await;
        max_pause *= 2;
    }
    try_begin_copies(cluster, older, max_pause).await
}

async fn try_begin_copies(
    cluster: &ClusterFile,
    older: Option<&OlderBackup>,
    max_pause: Duration,
) -> Result<(Vec<ShardCopy>, Duration), Error> {
    let (queue, app) =
        futures::join!(admin::fetch_statuses(&cluster.queue), admin::fetch_statuses(&cluster.app));
    let mut shards = shard_sources(NodeKind::Queue, cluster, &queue, older)?;
    shards.extend(shard_sources(NodeKind::App, cluster, &app, older)?);
    try_join_all(shards.iter().map(wait_for_source)).await?;
    // Connects before the pause, to keep it short. Each copy has its own connection, because the
    // copies are read one after another.
    let connect = |entry: &NodeEntry| {
        let address = entry.grpc.clone();
        async move { connection::connected(&address).await.map(BackupsClient::new) }
    };
    let mut leaders = try_join_all(shards.iter().map(|shard| connect(shard.leader))).await?;
    let sources = try_join_all(shards.iter().map(|shard| connect(shard.source))).await?;
    let known_chunks = |shard: &ShardSource<'_>| {
        older.map(|older| older.known_chunks(shard.kind, shard.shard)).unwrap_or_default()
    };
    let known: Vec<_> = shards.iter().map(known_chunks).collect();

    let began = Instant::now();
    let timeout_ms = millis(max_pause);
    let pause_indexes =
        join_all(shards.iter().zip(&mut leaders).map(|(shard, leader)| async move {
            let reply =
                leader.pause_writes(PauseWritesRequest { shard: shard.shard, timeout_ms }).await;
            reply.map(|reply| reply.into_inner().index).map_err(to_shard_error(shard.name()))
        }));
    let pause_indexes: Result<Vec<u64>, Error> = pause_indexes.await.into_iter().collect();
    let copies = match &pause_indexes {
        Ok(pause_indexes) => {
            let copies = shards.iter().zip(sources).zip(pause_indexes.iter().zip(known));
            let copies = copies.map(|((shard, source), (index, known))| {
                let request = BackupRequest {
                    shard: shard.shard,
                    index: *index,
                    known,
                    hash_only: false,
                    format_version: tercet_admin::FORMAT_VERSION.into(),
                };
                begin_copy(shard, source, request)
            });
            timeout(max_pause, try_join_all(copies)).await.unwrap_or_else(|_| Err(pause_expired()))
        }
        Err(_) => Ok(Vec::new()),
    };
    // The writes are resumed also after an error.
    let resume_indexes =
        join_all(shards.iter().zip(&mut leaders).map(|(shard, leader)| async move {
            let reply = leader.resume_writes(ResumeWritesRequest { shard: shard.shard }).await;
            reply.map(|reply| reply.into_inner().index).map_err(to_shard_error(shard.name()))
        }));
    let resume_indexes: Result<Vec<u64>, Error> = resume_indexes.await.into_iter().collect();
    let (pause, pause_indexes, copies) = (began.elapsed(), pause_indexes?, copies?);
    let (queue, app) =
        futures::join!(admin::fetch_statuses(&cluster.queue), admin::fetch_statuses(&cluster.app));
    // The copy of a directory may list a shard that was added before the pause.
    if admin::known_shards(&queue).len() + admin::known_shards(&app).len() > shards.len() {
        return Err(Error::call("backup")("a shard was added meanwhile"));
    }
    if pause_indexes == resume_indexes? { Ok((copies, pause)) } else { Err(pause_expired()) }
}

/// Waits until the source has applied what the leader has committed by now. After a heavy load a
/// follower can be further behind than any pause is long. Fails if the source makes no progress.
async fn wait_for_source(shard: &ShardSource<'_>) -> Result<(), Error> {
    let status_at = async |node: &NodeEntry| {
        let status = admin::fetch_statuses(std::slice::from_ref(node)).await.pop()?.reply.ok()?;
        status.shards.into_iter().find(|replica| replica.shard == shard.shard)
    };
    let committed = status_at(shard.leader).await.map_or(0, |leader| leader.committed_index);
    let (mut applied, mut advanced) = (0, Instant::now());
    loop {
        match status_at(shard.source).await {
            Some(source) if source.applied_index >= committed => return Ok(()),
            Some(source) if source.applied_index > applied => {
                (applied, advanced) = (source.applied_index, Instant::now());
            }
            _ if advanced.elapsed() > SOURCE_STALL_TIMEOUT => {
                let reason = format!("node {} does not catch up", shard.source.node);
                return Err(Error::call(&shard.name())(reason));
            }
            _ => {}
        }
        sleep(STATUS_POLL_INTERVAL).await;
    }
}

fn pause_expired() -> Error {
    Error::call("backup")("a shard resumed its writes before all copies had begun")
}

fn to_shard_error(shard: String) -> impl FnOnce(Status) -> Error {
    move |status| match status.code() {
        Code::PermissionDenied | Code::Unauthenticated => Error::Other(status.message().to_owned()),
        _ => Error::call::<&str>(&shard)(status.message()),
    }
}

/// Begins a copy. Returns when it is at the requested index.
async fn begin_copy(
    shard: &ShardSource<'_>,
    source: BackupsClient<Authorized>,
    request: BackupRequest,
) -> Result<ShardCopy, Error> {
    let mut source = source.max_decoding_message_size(MAX_PART_BYTES);
    let index = request.index;
    let mut parts =
        source.backup(request).await.map_err(to_shard_error(shard.name()))?.into_inner();
    let first = parts.message().await.map_err(to_shard_error(shard.name()))?;
    if first.is_none_or(|part| part.index != index || !part.file.is_empty()) {
        let node = &shard.source.node;
        let reason = format!("node {node} did not begin its copy at index {index}");
        return Err(Error::call(&shard.name())(reason));
    }
    Ok(ShardCopy { kind: shard.kind, shard: shard.shard, node: shard.source.node.clone(), parts })
}

/// The leader and the source node of every shard of one kind of server. Fails if no node responds,
/// or if a shard has no leader.
fn shard_sources<'a>(
    kind: NodeKind,
    cluster: &'a ClusterFile,
    views: &[NodeView],
    older: Option<&OlderBackup>,
) -> Result<Vec<ShardSource<'a>>, Error> {
    let nodes = cluster.of(kind);
    let shards = admin::known_shards(views);
    if shards.is_empty() && !nodes.is_empty() {
        let addresses: Vec<&str> = nodes.iter().map(|entry| entry.grpc.as_str()).collect();
        let reason = format!("no {kind} node responds at {}", addresses.join(", "));
        return Err(Error::Other(reason));
    }
    let entry = |name: &str| nodes.iter().find(|entry| entry.node == name);
    let source = |shard| {
        let no_leader = || Error::call(&format!("{kind} shard {shard}"))("it has no leader");
        let leader = admin::leader_of(views, shard).ok_or_else(no_leader)?;
        let leader = entry(&leader).ok_or_else(no_leader)?;
        let previous_node = older.and_then(|older| older.node(kind, shard));
        let source = source_node(views, shard, previous_node).and_then(entry).unwrap_or(leader);
        Ok(ShardSource { kind, shard, leader, source })
    };
    shards.into_iter().map(source).collect()
}

/// Node, shard and role of every replica.
fn replicas(views: &[NodeView]) -> impl Iterator<Item = (&str, u32, Role)> {
    admin::responding(views).flat_map(|(node, status)| {
        status.shards.iter().map(move |shard| (node, shard.shard, shard.role()))
    })
}

/// The node to copy from. The source of the older backup is preferred, because most of its files
/// are unchanged. Otherwise a follower, because a replica applies nothing while it is copied.
fn source_node<'a>(
    views: &'a [NodeView],
    shard: u32,
    previous_node: Option<&str>,
) -> Option<&'a str> {
    let find = |is_match: &dyn Fn(&str, Role) -> bool| {
        let found = replicas(views).find(|(node, id, role)| *id == shard && is_match(node, *role));
        found.map(|(node, _, _)| node)
    };
    let can_serve = |role| matches!(role, Role::Follower | Role::Leader);
    let previous_source = find(&|node, role| Some(node) == previous_node && can_serve(role));
    previous_source.or_else(|| find(&|_, role| role == Role::Follower))
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::status::tests::view;

    #[test]
    fn the_source_is_the_node_of_the_older_backup_or_else_a_follower() {
        let mut views = vec![
            view("1", Role::Leader, 9),
            view("2", Role::Follower, 9),
            view("3", Role::Follower, 9),
            view("5", Role::Learner, 9),
        ];
        views.push(NodeView { node: "4".to_owned(), reply: Err("down".to_owned()) });
        for (shard, previous_node, expected) in [
            (1, None, Some("2")),
            (1, Some("3"), Some("3")),
            (1, Some("1"), Some("1")),
            (1, Some("4"), Some("2")),
            (1, Some("5"), Some("2")),
            (2, None, None),
        ] {
            assert_eq!(
                source_node(&views, shard, previous_node),
                expected,
                "{shard} {previous_node:?}"
            );
        }
    }
}
