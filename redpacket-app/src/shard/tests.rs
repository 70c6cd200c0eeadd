//! Tests of shards on three nodes that replicate over loopback.
//!
//! A follower must read everything that was acknowledged. A calling node must learn from the
//! leader's replies which priority levels the leader rejects under overload, and then reject
//! ("shed") such requests itself.

use std::collections::BTreeMap;
use std::net::TcpListener;

use redpacket_ledger::Command;
use tempfile::TempDir;
use tercet_machine::{FeatureLevel, ShardId, StoreFailure};
use tercet_replica::{
    AdmissionController as _, RaftNode, RaftNodeConfig, RaftTimers, ScrubSchedule,
    system_wall_clock,
};

use super::*;
use crate::access::load_shedding::{RequestClass, level};

/// The shard that a test overloads, and a shard that stays idle.
const HOT: ShardId = ShardId(1);
const COLD: ShardId = ShardId(2);
const DEADLINE: Duration = Duration::from_secs(30);

struct Node {
    _replica: RaftNode,
    _data: TempDir,
    shards: BTreeMap<ShardId, Arc<Shard<LedgerMachine>>>,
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
    let mut shards = BTreeMap::new();
    for shard in [HOT, COLD] {
        shards.insert(
            shard,
            Arc::new(Shard::new(
                replica.add_shard(shard).await.expect("the shard opens"),
                replica.recent_fsyncs(),
            )),
        );
    }
    Node { _replica: replica, _data: data, shards }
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
        node.shards[&HOT].propose(&tick(), DEADLINE).await.expect("the shard serves");
    }
    let follower =
        nodes.iter().map(|node| &node.shards[&HOT]).find(|shard| !shard.raft.is_leader());
    let follower = follower.expect("two of three nodes are followers");
    let applied = || *follower.raft.applied_index().borrow();
    let before = applied();
    for _ in 0..READS {
        let acknowledged = nodes[0].shards[&HOT]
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
    let failure = LoadError::Store(StoreFailure("the disk fails".to_owned()));
    let read = follower.read_after_commit::<()>(applied(), |_| Err(failure.clone())).await;
    assert!(matches!(read, Err(Failure::Unknown(_))), "{read:?}");
}

/// Simulates many opens with a long queueing delay at the leader.
fn overload(leader: &Shard<LedgerMachine>) {
    for user in 0..2000 {
        leader.downstream.admit(u64::from(level(RequestClass::Open, user, 0)));
    }
    for _ in 0..2000 {
        leader.downstream.record_wait(Duration::from_millis(500));
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn caller_sheds_requests_that_an_overloaded_leader_would_reject() {
    let nodes = start_cluster().await;
    for node in &nodes {
        for shard in node.shards.values() {
            shard.propose(&tick(), DEADLINE).await.expect("the shard serves");
        }
    }
    let is_leader = |node: &&Node| node.shards[&HOT].raft.is_leader();
    let (leader, caller) =
        (nodes.iter().find(is_leader), nodes.iter().find(|node| !is_leader(node)));
    let (leader, caller) = (leader.expect("a leader"), caller.expect("a follower"));
    let (hot, cold) = (&caller.shards[&HOT], &caller.shards[&COLD]);
    // The last of the 128 levels of opens, which are the class just before grabs.
    let low_priority = 128 * RequestClass::Grab as u32 - 1;
    assert_eq!(hot.downstream.check(low_priority, Instant::now()), Ok(()), "nothing is shed");

    overload(&leader.shards[&HOT]);
    let rejected = hot.propose_with_level(low_priority, &tick(), DEADLINE).await;
    assert!(matches!(rejected, Err(Failure::Busy { .. })), "the leader rejects it: {rejected:?}");
    assert!(
        hot.downstream.check(low_priority, Instant::now()).is_err(),
        "the caller rejects further requests itself"
    );
    overload(&leader.shards[&HOT]);
    hot.propose(&tick(), DEADLINE).await.expect("level 0 is never shed");
    assert!(
        hot.downstream.check(low_priority, Instant::now()).is_err(),
        "replies report the limit too"
    );
    cold.propose_with_level(low_priority, &tick(), DEADLINE)
        .await
        .expect("another shard is not affected");
    assert_eq!(
        (cold.downstream.check(low_priority, Instant::now()), hot.downstream.shed()),
        (Ok(()), 2)
    );

    // After windows without a delay, a reply reports that everything is accepted again.
    let deadline = Instant::now() + DEADLINE;
    while hot.downstream.check(low_priority, Instant::now()).is_err() {
        assert!(Instant::now() < deadline, "the leader recovers");
        for _ in 0..2000 {
            leader.shards[&HOT].downstream.record_wait(Duration::ZERO);
        }
        hot.propose(&tick(), DEADLINE).await.expect("level 0 is never shed");
    }
    hot.propose_with_level(low_priority, &tick(), DEADLINE).await.expect("it is accepted");
}
