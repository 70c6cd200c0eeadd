//! Delivery of outbox records, the messages that one shard sends to another.

use std::sync::Arc;
use std::time::Duration;

use tercet_machine::{RequestId, ShardId};
use tercet_replica::ProposeError;
use tercet_replica::simulation::{ClusterSpec, OutboxNetwork, SimulatedCluster};
use tokio::time::sleep;

use crate::loopback::{DEADLINE, LoopbackCluster, wait_for};
use crate::register::{
    APPLIES_LEFT, Command, Register, UNREADABLE_RECORD, decode_number, delivery_count_key,
};

const SOURCE: ShardId = ShardId(1);
const TARGET: ShardId = ShardId(2);

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn records_are_delivered_exactly_once_across_leader_changes() {
    const RECORDS: u64 = 120;
    let mut cluster = LoopbackCluster::start(2).await;
    let mut unknown = Vec::new();
    for number in 1..=RECORDS {
        if number == RECORDS / 3 {
            let leader = cluster.leader(TARGET).await;
            cluster.stop(leader).await;
            cluster.restart(leader).await.expect("the node restarts");
        }
        if number == RECORDS / 2 {
            let leader = cluster.leader(SOURCE).await;
            cluster.nodes[&leader]
                .replica
                .transfer_leader(SOURCE, None)
                .await
                .expect("leadership is transferred");
        }

        // The restarted node takes its leadership back at any time.
        if let Err(error) = cluster.propose(SOURCE, &Command::Post { target: TARGET, number }).await
        {
            assert!(matches!(error, ProposeError::Unknown(_)), "{error}");
            unknown.push(number);
        }
    }
    let leader = cluster.leader(SOURCE).await;
    wait_for("the outbox is empty", || {
        cluster.shard(leader, SOURCE).outbox_status().is_empty().then_some(())
    })
    .await;
    let leader = cluster.leader(TARGET).await;
    let counts = cluster.shard(leader, TARGET).read(|view| {
        let count = |number| {
            view.rows
                .get(&delivery_count_key(SOURCE, number))
                .map(|row| decode_number(row.as_ref()))
        };
        (1..=RECORDS).map(count).collect::<Result<Vec<_>, _>>()
    });
    let counts = counts.await.expect("the replica is readable").expect("the rows are readable");
    assert!(unknown.len() < 5, "{unknown:?}");
    for (number, count) in (1..).zip(counts) {
        assert!(
            count == 1 || (count == 0 && unknown.contains(&number)),
            "record {number}: {count}"
        );
    }

    for id in [SOURCE, TARGET] {
        cluster.converge(id).await;
    }
    cluster.stop_all().await;
}

#[tokio::test(start_paused = true)]
async fn target_without_a_leader_does_not_delay_other_targets() {
    const LEADERLESS: ShardId = ShardId(3);
    let outbox_network = Arc::new(OutboxNetwork::new(7));
    let mut clusters = Vec::new();
    for shard in [SOURCE, TARGET, LEADERLESS] {
        let outbox_network = Arc::clone(&outbox_network);
        let spec = ClusterSpec { shard, seed: 7, members: 3, spares: 0, outbox_network };
        let cluster = SimulatedCluster::<Register>::start_with(spec).await;
        clusters.push(cluster.expect("the cluster starts"));
    }
    let (source, leaderless) = (&clusters[0], &clusters[2]);
    // The remaining member accepts deliveries, and then waits for a leader.
    let old_leader = leaderless.leader().expect("a leader is elected");
    leaderless.kill(old_leader % 3 + 1).await;
    leaderless.kill(old_leader).await;
    for target in [LEADERLESS, TARGET] {
        let post = Command::Post { target, number: 1 };
        source.propose(1, RequestId::NONE, &post, DEADLINE).await.expect("the record is posted");
        sleep(Duration::from_secs(1)).await;
    }
    let streams = source.shard(1).expect("the node is running").outbox_status();
    let waiting: Vec<ShardId> = streams.iter().map(|status| status.target.shard).collect();
    assert_eq!(waiting, [LEADERLESS]);
    for cluster in &clusters {
        for node in cluster.running() {
            cluster.kill(node).await;
        }
    }
}

#[tokio::test(start_paused = true)]
async fn halted_leader_delivers_no_records() {
    let outbox_network = Arc::new(OutboxNetwork::new(7));
    let start = async |shard| {
        let outbox_network = Arc::clone(&outbox_network);
        let spec = ClusterSpec { shard, seed: 7, members: 3, spares: 0, outbox_network };
        SimulatedCluster::<Register>::start_with(spec).await.expect("the cluster starts")
    };
    let source = start(SOURCE).await;
    let leader = source.leader().and_then(|node| source.shard(node)).expect("a leader");
    let post = Command::Post { target: TARGET, number: 1 };
    leader.propose(RequestId::NONE, &post).await.expect("the record is posted");
    APPLIES_LEFT.set(0);
    leader.propose(RequestId::NONE, &Command::PanicsAfterLimit).await.expect_err("it halts");
    drop(leader);

    let target = start(TARGET).await;
    let deliveries = async || {
        // Longer than the longest pause between two deliveries.
        sleep(Duration::from_secs(20)).await;
        let row = target.read(target.leader().expect("a leader"), |view| {
            view.rows.get(&delivery_count_key(SOURCE, 1)).expect("memory does not fail")
        });
        decode_number(row.await.expect("the leader is readable").as_ref())
    };
    assert_eq!(deliveries().await, 0);
    APPLIES_LEFT.set(3);
    for node in 1..=3 {
        source.kill(node).await;
        source.restart(node).await.expect("the node starts with a fixed release");
    }
    assert_eq!(deliveries().await, 1);
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn an_unreadable_record_waits_at_its_source_and_does_not_halt_the_target() {
    let cluster = LoopbackCluster::start(2).await;
    let post = Command::Post { target: TARGET, number: UNREADABLE_RECORD };
    cluster.propose(SOURCE, &post).await.expect("the record is posted");
    wait_for("the delivery is refused", || {
        let streams = cluster.nodes.values().flat_map(|node| node.shards[&SOURCE].outbox_backlog());
        streams.filter_map(|it| it.refused).find(|it| it.contains("a record does not decode"))
    })
    .await;
    assert!(cluster.nodes.values().all(|node| node.shards[&TARGET].status().halted.is_none()));
    cluster.stop_all().await;
}
