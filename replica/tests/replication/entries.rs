//! Laws of the road: which commands share an entry of the log.
//!
//! Why: an entry costs three nodes the same, whatever it holds.

use std::collections::BTreeSet;
use std::sync::Arc;
use std::time::Duration;

use futures::future::join_all;
use machine::{FeatureLevel, GroupId, RequestId};
use replica::AdmissionController;
use replica::limits::BACKGROUND_LINGER;
use replica::simulation::{OutboxNetwork, Plan, SimulatedCluster};
use tokio::time::{Instant, sleep};

use crate::loopback::{DEADLINE, write};
use crate::register::{Command, Register};

#[tokio::test(start_paused = true)]
async fn the_road_goes_on_when_who_was_patient_is_turned_away() {
    let cluster = SimulatedCluster::<Register>::start(1, 2).await.expect("the nodes start");
    let leader = cluster.leader().expect("somebody leads");
    let group = cluster.group(leader).expect("it runs");
    group.set_admission_controller(Arc::new(Notes));
    // While it waits for company the lead goes to another node.
    let command = write(1, 1);
    let patient = group.propose_with_priority(1, RequestId::NONE, &command, DEADLINE);
    let (_, handed) = tokio::join!(patient, cluster.transfer_leader(leader));
    handed.expect("it is handed over");
    sleep(BACKGROUND_LINGER * 2).await;
    let began = Instant::now();
    while let Err(error) = group.propose(RequestId::NONE, &write(1, 2)).await {
        assert!(began.elapsed() < DEADLINE, "it is never on the road again: {error:?}");
        // The other one hands the lead back.
        if let Some(other) = cluster.leader().filter(|other| *other != leader) {
            let _ = cluster.transfer_leader(other).await;
        }
        sleep(Duration::from_millis(50)).await;
    }
    for node in cluster.running() {
        cluster.kill(node).await;
    }
}

// One thread, as a busy machine has it: nobody else takes the road's task while clients propose.
#[tokio::test(flavor = "multi_thread", worker_threads = 1)]
async fn commands_that_are_ready_together_share_an_entry() {
    const CLIENTS: u32 = 32;
    let cluster = SimulatedCluster::<Register>::start(1, 1).await.expect("the node starts");
    let group = cluster.group(1).expect("the node runs");
    group.propose(RequestId::NONE, &write(0, 0)).await.expect("it leads");
    let proposed = tokio::spawn(async move {
        let clients = (1..=CLIENTS).map(|client| {
            let group = group.clone();
            tokio::spawn(async move { group.propose(RequestId::NONE, &write(client, 1)).await })
        });
        join_all(clients.collect::<Vec<_>>()).await
    });
    let applied = proposed.await.expect("the clients come together");
    let applied = applied
        .into_iter()
        .map(|applied| applied.expect("a client ends well").expect("it is applied"));
    let entries: BTreeSet<u64> = applied.map(|applied| applied.receipt.index).collect();
    // The runtime looks after its timers now and then, and the road may go on with what it has heard.
    assert!(entries.len() <= 4, "{CLIENTS} commands took {} entries", entries.len());
    cluster.kill(1).await;
}

#[tokio::test(start_paused = true)]
async fn an_acknowledgement_rides_with_the_next_entry_and_goes_alone_when_none_follows() {
    const RECORDS: u64 = 20;
    let mail = Arc::new(OutboxNetwork::new(1));
    let start = async |group: u32| {
        let plan =
            Plan { group: GroupId(group), seed: 1, members: 3, spares: 0, mail: Arc::clone(&mail) };
        SimulatedCluster::<Register>::start_as(plan).await.expect("the nodes start")
    };
    let (source, target) = (start(1).await, start(2).await);
    let group = source.leader().and_then(|leader| source.group(leader)).expect("somebody leads");
    let mut entries = Vec::new();
    for number in 1..=RECORDS {
        let post = Command::Post { target: GroupId(2), number };
        entries
            .push(group.propose(RequestId::NONE, &post).await.expect("it is posted").receipt.index);
        // Longer than a record is on its way, and not so long that its acknowledgement goes alone.
        sleep(BACKGROUND_LINGER * 4 / 5).await;
    }
    let made = entries.last().zip(entries.first()).map(|(last, first)| last - first);
    assert!(made.is_some_and(|made| made < RECORDS * 3 / 2), "{RECORDS} records: {entries:?}");
    let posted = Instant::now();
    while !group.outbox_status().is_empty() {
        assert!(posted.elapsed() < Duration::from_secs(1), "the last one is not let go");
        sleep(Duration::from_millis(1)).await;
    }
    for cluster in [source, target] {
        for node in cluster.running() {
            cluster.kill(node).await;
        }
    }
}

/// Lets everybody on, and takes who comes with a note for patient.
struct Notes;

impl AdmissionController for Notes {
    fn admit(&self, _: u64) -> bool {
        true
    }

    fn is_background(&self, priority: u64) -> bool {
        priority > 0
    }

    fn record_wait(&self, _: Duration) {}

    fn load_hint(&self) -> u64 {
        0
    }
}

#[tokio::test(start_paused = true)]
async fn who_is_patient_rides_from_any_node_and_goes_alone_after_a_while() {
    let cluster = SimulatedCluster::<Register>::start(1, 3).await.expect("the nodes start");
    let groups: Vec<_> =
        cluster.running().into_iter().filter_map(|node| cluster.group(node)).collect();
    for group in &groups {
        group.set_admission_controller(Arc::new(Notes));
    }
    // The rise of the group is an entry, too, and would take somebody along.
    while groups.iter().any(|group| group.feature_level() < FeatureLevel::LATEST) {
        sleep(Duration::from_millis(10)).await;
    }
    let command = write(1, 1);
    for (group, other) in groups.iter().zip(groups.iter().cycle().skip(1)) {
        let patient = group.propose_with_priority(1, RequestId::NONE, &command, DEADLINE);
        let hurried = async {
            sleep(BACKGROUND_LINGER / 2).await;
            other.propose_via_leader(RequestId::NONE, &command, DEADLINE).await
        };
        let (patient, hurried) = tokio::join!(patient, hurried);
        let (patient, hurried) =
            (patient.expect("it is applied").receipt, hurried.expect("it is applied").receipt);
        assert_eq!(patient.index, hurried.index, "they share an entry");
        let began = Instant::now();
        group
            .propose_with_priority(1, RequestId::NONE, &command, DEADLINE)
            .await
            .expect("it is applied");
        assert!(began.elapsed() >= BACKGROUND_LINGER, "nobody took it along");
    }
    for node in cluster.running() {
        cluster.kill(node).await;
    }
}
