//! Basic operation of three real nodes: proposals, reads, forwarding, restarts, leader transfer.

use std::time::Duration;

use bytes::Bytes;
use tercet_machine::{RequestId, SessionRefusal, ShardId};
use tercet_replica::{ProposeError, ReadError, Role};
use tokio::sync::oneshot;
use tokio::time::Instant;

use crate::loopback::{DEADLINE, LoopbackCluster, wait_for, write};
use crate::register::{Command, decode_number, register_key, write_count_key};

const SHARD: ShardId = ShardId(1);

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn read_returns_the_last_acknowledged_write() {
    let cluster = LoopbackCluster::start(1).await;
    let leader = cluster.leader(SHARD).await;
    let shard = cluster.shard(leader, SHARD);
    for number in 1..=20 {
        let applied = shard
            .propose(RequestId::NONE, &write(7, number))
            .await
            .expect("the leader accepts proposals");
        assert_eq!((applied.reply.index, applied.commit.replicas), (applied.commit.index, 2));
        let register = shard
            .read(|view| view.rows.get(&register_key(7)).map(|row| decode_number(row.as_ref())))
            .await
            .expect("the leader serves reads");
        assert_eq!(register, Ok(number));
    }
    cluster.converge(SHARD).await;
    cluster.stop_all().await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn open_scan_does_not_delay_applying() {
    let cluster = LoopbackCluster::start(1).await;
    cluster.propose(SHARD, &write(7, 1)).await.expect("the proposal is applied");
    let leader = cluster.leader(SHARD).await;
    let shard = cluster.shard(leader, SHARD).clone();
    let (signal_start, scan_started) = oneshot::channel();
    let (end_scan, scan_may_end) = oneshot::channel::<()>();
    let scan = tokio::task::spawn_blocking(move || {
        shard.scan(|rows, _| {
            signal_start.send(()).expect("the test waits");
            scan_may_end.blocking_recv().expect("the test ends the scan");
            rows.get(&register_key(7)).map(|row| decode_number(row.as_ref()))
        })
    });
    scan_started.await.expect("the scan begins");
    for number in 2..=20 {
        let applied =
            cluster.propose(SHARD, &write(7, number)).await.expect("the proposal is applied");
        assert_eq!(applied.reply.total, number);
    }
    end_scan.send(()).expect("the scan is open");
    let scanned = scan.await.expect("the scan does not panic").expect("the leader has rows");
    assert_eq!(scanned, Ok(1), "the scan sees the rows as they were when it began");
    cluster.converge(SHARD).await;
    cluster.stop_all().await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn follower_redirects_or_forwards_to_the_leader() {
    let cluster = LoopbackCluster::start(1).await;
    let (follower, leader) = (cluster.follower(SHARD).await, cluster.leader(SHARD).await);
    let shard = cluster.shard(follower, SHARD);
    match shard.propose(RequestId::NONE, &write(1, 1)).await {
        Err(ProposeError::NotLeader { leader: Some(reported) }) => {
            assert_eq!(reported.node, leader);
        }
        other => panic!("a follower accepted a proposal: {other:?}"),
    }
    let read = shard.read(|_| ()).await;
    assert!(matches!(read, Err(ReadError::NotLeader { leader: Some(_) })), "{read:?}");
    let applied =
        shard.propose_via_leader(RequestId::NONE, &write(1, 2), DEADLINE).await.expect("forwarded");
    wait_for("the follower applies too", || {
        (*shard.applied_index().borrow() >= applied.commit.index).then_some(())
    })
    .await;
    let apply_count = |number| {
        shard.read_stale(|view| {
            decode_number(view.rows.get(&write_count_key(1, number)).ok()?.as_ref()).into()
        })
    };
    assert_eq!((apply_count(1), apply_count(2)), (Ok(Some(0)), Ok(Some(1))));
    cluster.stop_all().await;
}

#[cfg(feature = "slow")]
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn data_survives_a_restart_of_all_nodes() {
    let mut cluster = LoopbackCluster::start(2).await;
    for id in cluster.shards.clone() {
        for number in 1..=50 {
            cluster.propose(id, &write(3, number)).await.expect("the proposal is applied");
        }
    }
    for node in 1..=3 {
        cluster.stop(node).await;
    }
    for node in 1..=3 {
        cluster.restart(node).await.expect("the node restarts");
    }
    for id in cluster.shards.clone() {
        assert_eq!(cluster.apply_once(id, &write(3, 51)).await, 51);
        cluster.converge(id).await;
    }
    cluster.stop_all().await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn stopping_leader_transfers_leadership() {
    let mut cluster = LoopbackCluster::start(1).await;
    let leader = cluster.leader(SHARD).await;
    cluster.propose(SHARD, &write(1, 1)).await.expect("the proposal is applied");
    let term = cluster.shard(leader, SHARD).status().term;
    let stopping = Instant::now();
    cluster.stop(leader).await;
    let new_leader = cluster.leader(SHARD).await;
    cluster
        .shard(new_leader, SHARD)
        .propose(RequestId::NONE, &write(1, 2))
        .await
        .expect("the next leader serves");
    let status = cluster.shard(new_leader, SHARD).status();
    assert_eq!(
        (status.role, status.term),
        (Role::Leader, term + 1),
        "one transfer, no further election"
    );
    assert!(stopping.elapsed() < Duration::from_secs(5), "took {:?}", stopping.elapsed());
    cluster.stop_all().await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn retry_after_a_leader_change_gets_the_cached_reply() {
    let mut cluster = LoopbackCluster::start(1).await;
    let leader = cluster.leader(SHARD).await;
    let shard = cluster.shard(leader, SHARD).clone();
    let session = cluster.nodes[&leader]
        .replica
        .open_session(SHARD, 5, Duration::from_secs(10))
        .await
        .expect("a session");
    let request = RequestId { session, sequence: 1, owner: 5, digest: 1 };
    let first = shard.propose(request, &write(9, 1)).await.expect("the proposal is applied");
    drop(shard);
    cluster.stop(leader).await;
    let new_leader = cluster.leader(SHARD).await;
    let shard = cluster.shard(new_leader, SHARD);
    let retry = shard.propose(request, &write(9, 1)).await.expect("the retry succeeds");
    assert_eq!(retry.reply, first.reply);
    let other_owner = shard.propose(RequestId { owner: 6, ..request }, &write(9, 1)).await;
    assert_eq!(other_owner, Err(ProposeError::Refused(SessionRefusal::RequestTooOld)));
    let apply_count = shard
        .read(|view| view.rows.get(&write_count_key(9, 1)).map(|row| decode_number(row.as_ref())))
        .await;
    assert_eq!(apply_count, Ok(Ok(1)), "applied once");
    cluster.stop_all().await;
}

#[cfg(feature = "slow")]
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn proposals_in_flight_share_entries_and_fsyncs() {
    const WRITES_PER_CLIENT: u64 = 200;
    const CLIENTS: u32 = 256;
    let cluster = LoopbackCluster::start(1).await;
    let leader = cluster.leader(SHARD).await;
    cluster.propose(SHARD, &write(0, 0)).await.expect("the warm-up write is applied");
    let fsyncs_before = cluster.nodes[&leader].replica.fsyncs().count;
    let started = Instant::now();
    let clients = (0..CLIENTS).map(|client| {
        let shard = cluster.shard(leader, SHARD).clone();
        tokio::spawn(async move {
            for number in 1..=WRITES_PER_CLIENT {
                let command = Command::Write { client, number, body: Bytes::from(vec![7; 1024]) };
                shard.propose(RequestId::NONE, &command).await.expect("the proposal is applied");
            }
        })
    });
    for client in clients.collect::<Vec<_>>() {
        client.await.expect("the client does not panic");
    }
    let tercet_replica::FsyncSummary { p50_us: p50, p99_us: p99, count: fsyncs } =
        cluster.nodes[&leader].replica.fsyncs();
    let commands = u64::from(CLIENTS) * WRITES_PER_CLIENT;
    let rate = commands * 1000
        / u64::try_from(started.elapsed().as_millis()).expect("the duration fits u64").max(1);
    eprintln!(
        "{rate} proposals/s of 1 KiB, {CLIENTS} in flight; {} fsyncs, p50 {p50} us, p99 {p99} us",
        fsyncs - fsyncs_before
    );
    assert!(fsyncs - fsyncs_before < commands / 4, "an fsync carries several proposals");
    cluster.converge(SHARD).await;
    cluster.stop_all().await;
}
