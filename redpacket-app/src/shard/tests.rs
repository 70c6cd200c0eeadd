//! A follower among three nodes on loopback must read everything that was acknowledged.

use std::collections::BTreeMap;
use std::net::TcpListener;

use redpacket_ledger::Command;
use tempfile::TempDir;
use tercet_machine::{FeatureLevel, ShardId, StoreFailure};
use tercet_replica::{RaftNode, RaftNodeConfig, RaftTimers, ScrubSchedule, system_wall_clock};

use super::*;

const SHARD: ShardId = ShardId(1);
const DEADLINE: Duration = Duration::from_secs(30);

struct Node {
    _replica: RaftNode,
    _data: TempDir,
    shard: Shard<LedgerMachine>,
}

async fn start(node: u64, listener: TcpListener, members: BTreeMap<u64, String>) -> Node {
    let data = tempfile::tempdir().expect("a folder can be made");
    let replica = RaftNode::open(RaftNodeConfig {
        node,
        data_dir: data.path().to_owned(),
        members,
        timers: RaftTimers::default(),
        linger: Duration::ZERO,
        wall: system_wall_clock(),
        max_feature_level: FeatureLevel::LATEST,
        scrub: ScrubSchedule::default(),
        zone: String::new(),
        shards_per_unit: 1,
        has_follower_reads: true,
        tls: None,
    });
    let replica = replica.expect("the replica opens");
    listener.set_nonblocking(true).expect("the listener becomes non-blocking");
    let listener = tokio::net::TcpListener::from_std(listener).expect("a listener");
    let connections = futures::stream::unfold(listener, async |listener| {
        let accepted = listener.accept().await.map(|(stream, _)| stream);
        Some((accepted, listener))
    });
    let server = tonic::transport::Server::builder().add_service(replica.service());
    tokio::spawn(server.serve_with_incoming(connections));
    let raft = replica.add_shard(SHARD).await.expect("the shard opens");
    Node { shard: Shard::new(raft, replica.recent_fsyncs()), _replica: replica, _data: data }
}

async fn start_cluster() -> Vec<Node> {
    let listeners: Vec<TcpListener> =
        (0..3).map(|_| TcpListener::bind("127.0.0.1:0").expect("a free port")).collect();
    let address =
        |listener: &TcpListener| listener.local_addr().expect("a bound address").to_string();
    let members: BTreeMap<u64, String> = (1..).zip(listeners.iter().map(address)).collect();
    let starting =
        (1..).zip(listeners).map(|(node, listener)| start(node, listener, members.clone()));
    futures::future::join_all(starting).await
}

/// A command that only advances the ledger's time.
fn tick() -> Command {
    LedgerMachine::time_command()
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn follower_reads_acknowledged_state_and_the_current_time_without_log_entries() {
    const READS: u64 = 40;
    let nodes = start_cluster().await;
    for node in &nodes {
        node.shard.propose(&tick(), DEADLINE).await.expect("the shard serves");
    }
    let follower = nodes.iter().map(|node| &node.shard).find(|shard| !shard.raft.is_leader());
    let follower = follower.expect("two of three nodes are followers");
    let applied = || *follower.raft.applied_index().borrow();
    let before = applied();
    for _ in 0..READS {
        let acknowledged = nodes[0]
            .shard
            .propose(&tick(), DEADLINE)
            .await
            .expect("the leader replies")
            .commit
            .index;
        follower.catch_up().await.expect("the follower catches up");
        assert!(applied() >= acknowledged, "the follower has applied the acknowledged entry");
    }
    // The reads added no log entries. The margin allows for the leader's own entries.
    assert!(
        applied() - before < READS + READS / 2,
        "{} entries for {READS} commands",
        applied() - before
    );

    // The time advances even without commands.
    let time = async || {
        follower
            .read_linearizable_with_time(|state| Ok::<_, Failure>(state.now))
            .await
            .expect("the follower catches up")
    };
    let (before, deadline) = (time().await, Instant::now() + DEADLINE);
    while time().await <= before {
        assert!(Instant::now() < deadline, "the time advances");
        sleep(Duration::from_millis(50)).await;
    }

    // The command is committed, so a failed read of its result must not be "not applied".
    let failure = LoadError::Store(StoreFailure::new("the disk fails".to_owned()));
    let read = follower.read_after_commit::<()>(applied(), |_| Err(failure.clone())).await;
    assert!(matches!(read, Err(Failure::Unknown(_))), "{read:?}");
}
