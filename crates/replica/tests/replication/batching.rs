//! Tests which commands share a log entry. That matters because most of the cost of replication is
//! per entry.
//!
//! A background command is one that no caller waits for. It lingers (is delayed) for up to
//! `BACKGROUND_LINGER`, so that it can share the next entry.

use std::collections::BTreeSet;
use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use futures::future::join_all;
use tercet_machine::limits::ENTRY_SOFT_LIMIT_BYTES;
use tercet_machine::{RequestId, ShardId};
use tercet_replica::Urgency;
use tercet_replica::limits::BACKGROUND_LINGER;
use tercet_replica::simulation::{ClusterSpec, OutboxNetwork, SimulatedCluster};
use tercet_wait::Wait;
use tokio::time::{Instant, sleep};

use crate::loopback::{DEADLINE, write};
use crate::register::{Command, Register};

#[tokio::test(start_paused = true)]
async fn proposer_survives_a_leader_change_while_a_background_command_lingers() {
    let cluster = SimulatedCluster::<Register>::start(1, 2).await.expect("the cluster starts");
    let leader = cluster.leader().expect("a leader is elected");
    let shard = cluster.shard(leader).expect("the node is running");
    // Leadership moves while the command lingers.
    let command = write(1, 1);
    let background =
        shard.propose_with_urgency(Urgency::Background, RequestId::NONE, &command, DEADLINE);
    let (_, transferred) = tokio::join!(background, cluster.transfer_leader(leader));
    transferred.expect("leadership is transferred");
    sleep(BACKGROUND_LINGER * 2).await;
    let wait = Wait::up_to(DEADLINE).every(Duration::from_millis(50));
    while let Err(error) = shard.propose(RequestId::NONE, &write(1, 2)).await {
        // Transfer leadership back.
        if let Some(other) = cluster.leader().filter(|other| *other != leader) {
            let _ = cluster.transfer_leader(other).await;
        }
        wait.sleep(format!("the proposer is stuck: {error:?}")).await;
    }
    for node in cluster.running() {
        cluster.kill(node).await;
    }
}

#[tokio::test(start_paused = true)]
async fn commands_enter_the_log_in_the_order_of_their_arrival() {
    let cluster = SimulatedCluster::<Register>::start(1, 1).await.expect("the node starts");
    let shard = cluster.shard(1).expect("the node is running");
    shard.propose(RequestId::NONE, &write(0, 0)).await.expect("the node is the leader");
    // Two large commands do not fit into one entry, but a later small one would.
    let commands = [ENTRY_SOFT_LIMIT_BYTES / 2, ENTRY_SOFT_LIMIT_BYTES / 2, 1, 1]
        .map(|bytes| Command::Write { client: 1, number: 1, body: Bytes::from(vec![0; bytes]) });
    let proposals = commands.iter().map(|command| shard.propose(RequestId::NONE, command));
    let results = join_all(proposals).await.into_iter();
    let totals: Vec<u64> =
        results.map(|result| result.expect("the proposal is applied").reply.total).collect();
    assert_eq!(totals, [2, 3, 4, 5]);
    cluster.kill(1).await;
}

// With one thread, as on a busy machine, the proposer cannot run while the clients propose.
#[tokio::test(flavor = "multi_thread", worker_threads = 1)]
async fn concurrent_commands_share_an_entry() {
    const CLIENTS: u32 = 32;
    let cluster = SimulatedCluster::<Register>::start(1, 1).await.expect("the node starts");
    let shard = cluster.shard(1).expect("the node is running");
    shard.propose(RequestId::NONE, &write(0, 0)).await.expect("the node is the leader");
    let proposed = tokio::spawn(async move {
        let clients = (1..=CLIENTS).map(|client| {
            let shard = shard.clone();
            tokio::spawn(async move { shard.propose(RequestId::NONE, &write(client, 1)).await })
        });
        join_all(clients.collect::<Vec<_>>()).await
    });
    let applied = proposed.await.expect("the clients finish");
    let applied = applied.into_iter().map(|applied| {
        applied.expect("the client does not panic").expect("the proposal is applied")
    });
    let entries: BTreeSet<u64> = applied.map(|applied| applied.commit.index).collect();
    // The runtime polls its timers from time to time, which can start an entry early.
    assert!(entries.len() <= 4, "{CLIENTS} commands took {} entries", entries.len());
    cluster.kill(1).await;
}

#[tokio::test(start_paused = true)]
async fn outbox_acknowledgement_shares_the_next_entry_or_gets_its_own() {
    const RECORDS: u64 = 20;
    let outbox_network = Arc::new(OutboxNetwork::new(1));
    let start = async |shard: u32| {
        let spec = ClusterSpec {
            shard: ShardId(shard),
            seed: 1,
            members: 3,
            spares: 0,
            outbox_network: Arc::clone(&outbox_network),
        };
        SimulatedCluster::<Register>::start_with(spec).await.expect("the cluster starts")
    };
    let (source, target) = (start(1).await, start(2).await);
    let shard =
        source.leader().and_then(|leader| source.shard(leader)).expect("a leader is elected");
    let mut entries = Vec::new();
    for number in 1..=RECORDS {
        let post = Command::Post { target: ShardId(2), number };
        entries.push(
            shard.propose(RequestId::NONE, &post).await.expect("the record is posted").commit.index,
        );
        // Longer than the delivery of a record, shorter than the linger of its acknowledgement.
        sleep(BACKGROUND_LINGER * 4 / 5).await;
    }
    let entry_span = entries.last().zip(entries.first()).map(|(last, first)| last - first);
    assert!(
        entry_span.is_some_and(|entry_span| entry_span < RECORDS * 3 / 2),
        "{RECORDS} records: {entries:?}"
    );
    let wait = Wait::up_to(Duration::from_secs(1)).every(Duration::from_millis(1));
    while !shard.outbox_status().is_empty() {
        wait.sleep("the last record is never acknowledged").await;
    }
    for cluster in [source, target] {
        for node in cluster.running() {
            cluster.kill(node).await;
        }
    }
}

#[tokio::test(start_paused = true)]
async fn background_command_from_any_node_shares_the_next_entry_or_gets_its_own() {
    let cluster = SimulatedCluster::<Register>::start(1, 3).await.expect("the cluster starts");
    let shards: Vec<_> =
        cluster.running().into_iter().filter_map(|node| cluster.shard(node)).collect();
    let command = write(1, 1);
    // Every node must have found the leader, or a retry would delay its background command.
    for shard in &shards {
        shard
            .propose_via_leader(RequestId::NONE, &command, DEADLINE)
            .await
            .expect("the proposal is applied");
    }
    for (shard, other) in shards.iter().zip(shards.iter().cycle().skip(1)) {
        let background =
            shard.propose_with_urgency(Urgency::Background, RequestId::NONE, &command, DEADLINE);
        let urgent = async {
            sleep(BACKGROUND_LINGER / 2).await;
            other.propose_via_leader(RequestId::NONE, &command, DEADLINE).await
        };
        let (background, urgent) = tokio::join!(background, urgent);
        let (background, urgent) = (
            background.expect("the proposal is applied").commit,
            urgent.expect("the proposal is applied").commit,
        );
        assert_eq!(background.index, urgent.index, "both commands share an entry");
        let started = Instant::now();
        shard
            .propose_with_urgency(Urgency::Background, RequestId::NONE, &command, DEADLINE)
            .await
            .expect("the proposal is applied");
        assert!(started.elapsed() >= BACKGROUND_LINGER, "a single background command lingers");
    }
    for node in cluster.running() {
        cluster.kill(node).await;
    }
}
