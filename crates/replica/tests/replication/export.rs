//! Exports for backups, and state hashes. A write pause holds a shard at one log index, so that all
//! replicas can be exported or compared at that index.

use std::collections::BTreeSet;
use std::time::Duration;

use bytes::Bytes;
use tercet_machine::{RequestId, ShardId};
use tercet_replica::{ExportPart, ExportStream};

use crate::loopback::{DEADLINE, LoopbackCluster};
use crate::register::Command;

const SHARD: ShardId = ShardId(1);
const MAX_PAUSE: Duration = Duration::from_secs(5);

fn write_with_body(number: u64) -> Command {
    Command::Write {
        client: 1,
        number,
        body: Bytes::from(vec![
            u8::try_from(number % 251).expect("the remainder fits a byte");
            4096
        ]),
    }
}

pub(crate) async fn collect_parts(mut export: ExportStream) -> Result<Vec<ExportPart>, String> {
    let mut parts = Vec::new();
    while let Some(part) = export.recv().await {
        parts.push(part.map_err(|error| error.to_string())?);
    }
    Ok(parts)
}

fn total_bytes(parts: &[ExportPart]) -> usize {
    parts.iter().map(|part| part.data.len()).sum()
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn paused_shard_is_exported_at_its_index_and_resumes() {
    let cluster = LoopbackCluster::start(1).await;
    for number in 0..50 {
        cluster.propose(SHARD, &write_with_body(number)).await.expect("the write succeeds");
    }
    let (leader, follower) = (cluster.leader(SHARD).await, cluster.follower(SHARD).await);
    let (leader, follower) = (&cluster.nodes[&leader].replica, &cluster.nodes[&follower].replica);
    assert!(
        follower.pause_writes(SHARD, MAX_PAUSE).await.is_err(),
        "only the leader can pause writes"
    );

    let index = leader.pause_writes(SHARD, MAX_PAUSE).await.expect("writes are paused");
    let (shard, command) = (cluster.shard(leader.node(), SHARD).clone(), write_with_body(50));
    let delayed_write =
        tokio::spawn(
            async move { shard.propose_via_leader(RequestId::NONE, &command, DEADLINE).await },
        );
    assert!(
        collect_parts(
            follower.export(SHARD, Some(index + 1), Vec::new()).expect("the node has the shard")
        )
        .await
        .is_err(),
        "the shard has not reached that index"
    );
    let mut export =
        follower.export(SHARD, Some(index), Vec::new()).expect("the node has the shard");
    let first = export.recv().await.expect("a first part").expect("the replica is at the index");
    assert_eq!(first, ExportPart { index, ..ExportPart::default() });
    assert!(!delayed_write.is_finished(), "a proposal waits during the pause");
    assert_eq!(
        leader.resume_writes(SHARD).await.ok(),
        Some(index),
        "no entry was added during the pause"
    );
    let applied =
        delayed_write.await.expect("the task does not panic").expect("applied after the pause");
    assert!(applied.commit.index > index);

    let parts = collect_parts(export).await.expect("the export completes");
    let last = parts.last().expect("there is a last part");
    assert_eq!((last.index, last.file.as_str(), last.hash.len()), (index, "", 0));
    assert!(total_bytes(&parts) > 50 * 4096, "the export includes the bodies in the log");

    // If the pause expires, the caller can detect it by the index.
    let index =
        leader.pause_writes(SHARD, Duration::from_millis(300)).await.expect("writes are paused");
    cluster.propose(SHARD, &write_with_body(51)).await.expect("the pause expires");
    assert!(leader.resume_writes(SHARD).await.expect("the node is the leader") > index);
    cluster.stop_all().await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn replicas_under_load_report_equal_hashes_at_one_index() {
    let cluster = LoopbackCluster::start(1).await;
    let leader = cluster.leader(SHARD).await;
    let shard = cluster.shard(leader, SHARD).clone();
    let writer = tokio::spawn(async move {
        for number in 0.. {
            if shard
                .propose_via_leader(RequestId::NONE, &write_with_body(number), DEADLINE)
                .await
                .is_err()
            {
                return;
            }
        }
    });
    let leader = &cluster.nodes[&leader].replica;
    for _ in 0..3 {
        let index = leader.pause_writes(SHARD, MAX_PAUSE).await.expect("writes are paused");
        let mut streams = Vec::new();
        for node in cluster.nodes.values() {
            let mut export =
                node.replica.export_hash(SHARD, Some(index)).expect("the node has the shard");
            let first = export.recv().await.expect("the export has a first part");
            assert_eq!(first.ok(), Some(ExportPart { index, ..ExportPart::default() }));
            streams.push(export);
        }
        assert_eq!(
            leader.resume_writes(SHARD).await.ok(),
            Some(index),
            "no entry was added during the pause"
        );
        let mut hashes = BTreeSet::new();
        for export in streams {
            let parts = collect_parts(export).await.expect("the export completes");
            assert!(
                parts.iter().all(|part| part.index == index && part.file.is_empty()),
                "a hash needs no files: {parts:?}"
            );
            hashes.extend(parts.into_iter().map(|part| part.hash));
        }
        assert!(
            hashes.len() == 1 && hashes.iter().all(|hash| hash.len() == 32),
            "the replicas are equal: {hashes:?}"
        );
    }
    assert!(!writer.is_finished(), "the writer ran during all three pauses");
    writer.abort();
    cluster.stop_all().await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn incremental_export_omits_known_chunks() {
    let cluster = LoopbackCluster::start(1).await;
    let large_write =
        |number| Command::Write { client: 1, number, body: Bytes::from(vec![7; 256 * 1024]) };
    for number in 0..96 {
        cluster.propose(SHARD, &large_write(number)).await.expect("the write succeeds");
    }
    let node = cluster.follower(SHARD).await;
    let export = |known| {
        collect_parts(
            cluster.nodes[&node]
                .replica
                .export(SHARD, None, known)
                .expect("the node has the shard"),
        )
    };
    let full = export(Vec::new()).await.expect("the export completes");
    let known: BTreeSet<Bytes> =
        full.iter().filter_map(|part| Some(part.chunk.as_ref()?.1.clone())).collect();
    for number in 96..100 {
        cluster.propose(SHARD, &large_write(number)).await.expect("the write succeeds");
    }
    let incremental = export(known.iter().cloned().collect()).await.expect("the export completes");
    let (full, incremental) = (total_bytes(&full), total_bytes(&incremental));
    eprintln!("{full} bytes, then {incremental}");
    assert!(full > 24 * 1024 * 1024 && incremental < full / 2, "{incremental} bytes after {full}");
    cluster.stop_all().await;
}
