//! Recovery from the loss of a majority: one node continues alone with all its data, accepts new
//! members, and never exchanges entries with the lost ones.
//!
//! A recovery gives the node a new cluster epoch. Nodes refuse messages of another epoch, and the
//! lost nodes still have the old one.

use std::collections::BTreeMap;
use std::path::{Path, PathBuf};
use std::time::Duration;

use tercet_machine::{BodyRef, FeatureLevel, RequestId, ShardId};
use tercet_replica::{
    Inspection, MemberChange, MemberError, ProposeError, RaftGroup, Recovery, StartError,
};

use crate::loopback::{DEADLINE, LoopbackCluster, body, wait_for, write};
use crate::register::{
    Command, FENCE_COUNT_KEY, Register, decode_number, delivery_count_key, write_count_key,
};

const WRITABLE: ShardId = ShardId(1);
const READ_ONLY: ShardId = ShardId(2);
const SURVIVOR: u64 = 3;
const WRITES: u64 = 40;

/// The contents of all files below a directory.
fn read_files(directory: &Path) -> BTreeMap<PathBuf, Vec<u8>> {
    let mut files = BTreeMap::new();
    for item in std::fs::read_dir(directory).expect("the directory is readable") {
        let path = item.expect("the entry is readable").path();
        match path.is_dir() {
            true => files.extend(read_files(&path)),
            false => {
                let bytes = std::fs::read(&path).expect("the file is readable");
                files.insert(path, bytes);
            }
        }
    }
    files
}

/// Three stopped nodes with data. The tests treat nodes 1 and 2 as lost.
async fn cluster_after_majority_loss() -> LoopbackCluster {
    let mut cluster = LoopbackCluster::start(2).await;
    for number in 1..=WRITES {
        let command = Command::Write { client: 1, number, body: body(number) };
        cluster.propose(WRITABLE, &command).await.expect("the proposal is applied");
        if number == WRITES / 2 {
            // Half of the writes are in flushed rows, the rest only in the log.
            cluster.nodes[&SURVIVOR].replica.flush(WRITABLE, 5).await.expect("rows are flushed");
        }
    }
    cluster.propose(READ_ONLY, &write(2, 1)).await.expect("the proposal is applied");
    for id in [WRITABLE, READ_ONLY] {
        cluster.converge(id).await;
    }
    for node in [1, 2, SURVIVOR] {
        cluster.stop(node).await;
    }
    cluster
}

/// Makes the node the only member of its shards. The shard `READ_ONLY` becomes read-only.
pub(crate) async fn recover(directory: &Path) {
    let mut recovery =
        Recovery::begin(directory, FeatureLevel::LATEST).expect("the recovery begins");
    for id in recovery.shards() {
        recovery.recover::<Register>(id, id == READ_ONLY).await.expect("the shard is recovered");
    }
    assert_eq!(recovery.end().expect("the recovery completes").damaged, 0, "no body is damaged");
}

async fn propose(shard: &RaftGroup<Register>, command: &Command) -> Result<(), ProposeError> {
    shard.propose_via_leader(RequestId::NONE, command, DEADLINE).await.map(|_| ())
}

/// How often the write `number` of `client` was applied on this replica.
fn apply_count(shard: &RaftGroup<Register>, client: u32, number: u64) -> u64 {
    let count = shard.read_stale(|view| {
        view.rows.get(&write_count_key(client, number)).map(|row| decode_number(row.as_ref()))
    });
    count.expect("the replica is readable").expect("the row is readable")
}

async fn change_members(
    shard: &RaftGroup<Register>,
    cluster: &LoopbackCluster,
    change: MemberChange,
) {
    let deadline = tokio::time::Instant::now() + DEADLINE;
    while let Err(error) =
        cluster.nodes[&SURVIVOR].replica.change_member(shard.id(), change.clone()).await
    {
        assert!(tokio::time::Instant::now() < deadline, "{change:?}: {error}");
        tokio::time::sleep(Duration::from_millis(20)).await;
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn inspection_changes_nothing_and_rejects_a_data_dir_in_use() {
    let mut cluster = cluster_after_majority_loss().await;
    let directory = cluster.data_dir(SURVIVOR);
    let before = read_files(&directory);
    let inspection =
        Inspection::read(&directory, FeatureLevel::LATEST).expect("the inspection succeeds");
    let again =
        Inspection::read(&directory, FeatureLevel::LATEST).expect("the inspection succeeds");
    assert!(before == read_files(&directory), "the inspection changed a file");
    assert_eq!(inspection, again);
    assert_eq!((inspection.node, inspection.refusal()), (SURVIVOR, None));
    let writable = &inspection.shards[0];
    assert!(
        writable.last.1 >= WRITES
            && writable.committed >= writable.applied
            && writable.applied >= WRITES / 2,
        "{writable:?}"
    );
    assert_eq!(writable.members.keys().copied().collect::<Vec<_>>(), [1, 2, 3]);
    assert!(inspection.to_string().contains("may be lost"), "{inspection}");

    cluster.restart(SURVIVOR).await.expect("the node starts as before");
    let refused = Inspection::read(&directory, FeatureLevel::LATEST)
        .expect_err("the data directory is in use");
    assert!(matches!(refused, StartError::InUse), "{refused}");
    assert!(matches!(
        Recovery::begin(&directory, FeatureLevel::LATEST).err(),
        Some(StartError::InUse)
    ));
    cluster.stop_all().await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn recovered_node_keeps_its_data_and_accepts_new_members() {
    let mut cluster = cluster_after_majority_loss().await;
    recover(&cluster.data_dir(SURVIVOR)).await;
    cluster.restart(SURVIVOR).await.expect("the recovered node starts");
    let (writable, read_only) =
        (cluster.shard(SURVIVOR, WRITABLE).clone(), cluster.shard(SURVIVOR, READ_ONLY).clone());
    wait_for("the node is the leader", || {
        (writable.is_leader() && read_only.is_leader()).then_some(())
    })
    .await;
    assert_eq!(writable.status().members.len(), 1);
    for shard in [&writable, &read_only] {
        let fence_count = shard.read_stale(|view| {
            view.rows.get(&FENCE_COUNT_KEY).map(|row| decode_number(row.as_ref()))
        });
        assert_eq!(fence_count, Ok(Ok(1)), "the id sequences are advanced once");
    }
    for number in 1..=WRITES {
        assert_eq!(apply_count(&writable, 1, number), 1, "write {number}");
        let stored = writable
            .read_stale(|view| view.rows.body(BodyRef(number)))
            .expect("the replica is readable");
        assert_eq!(stored, Ok(Some(body(number))), "body {number}");
    }
    propose(&writable, &write(1, WRITES + 1)).await.expect("the shard accepts writes");
    propose(&writable, &Command::Post { target: READ_ONLY, number: 7 })
        .await
        .expect("the record is posted");

    // A read-only shard accepts no command, no outbox record and no new member.
    assert!(read_only.status().is_read_only && !writable.status().is_read_only);
    let refused = propose(&read_only, &write(2, 2)).await.expect_err("the shard is read-only");
    assert!(
        matches!(&refused, ProposeError::NotApplied(reason) if reason.contains("read-only")),
        "{refused}"
    );
    drop((writable, read_only));
    cluster.stop(SURVIVOR).await;
    cluster.restart(SURVIVOR).await.expect("the node restarts");
    let (writable, read_only) =
        (cluster.shard(SURVIVOR, WRITABLE).clone(), cluster.shard(SURVIVOR, READ_ONLY).clone());
    wait_for("the node is the leader", || {
        (writable.is_leader() && read_only.is_leader()).then_some(())
    })
    .await;
    assert!(read_only.status().is_read_only, "read-only mode survives a restart");
    assert_eq!(read_only.read(|_| ()).await, Ok(()), "reads still work");
    cluster.start_spare(4).await;
    let add = MemberChange::Add { node: 4, address: cluster.address(4) };
    let refused = cluster.nodes[&SURVIVOR].replica.change_member(READ_ONLY, add.clone()).await;
    assert_eq!(refused, Err(MemberError::ReadOnly));
    assert_eq!(apply_count(&read_only, 2, 2), 0);
    cluster.nodes[&SURVIVOR].replica.clear_read_only(READ_ONLY).expect("read-only mode ends");
    propose(&read_only, &write(2, 2)).await.expect("the shard accepts writes again");
    let delivery_count = || {
        read_only.read_stale(|view| {
            view.rows.get(&delivery_count_key(WRITABLE, 7)).map(|row| decode_number(row.as_ref()))
        })
    };
    wait_for("the record is delivered", || (delivery_count() == Ok(Ok(1))).then_some(())).await;

    for shard in [&writable, &read_only] {
        change_members(shard, &cluster, add.clone()).await;
        change_members(shard, &cluster, MemberChange::Promote { node: 4 }).await;
        cluster.converge(shard.id()).await;
        assert_eq!(shard.status().voters, [SURVIVOR, 4]);
    }
    assert_eq!(
        cluster.nodes[&4].replica.cluster_epoch(),
        cluster.nodes[&SURVIVOR].replica.cluster_epoch()
    );
    drop((writable, read_only));
    cluster.stop(4).await;
    cluster.restart(4).await.expect("the new member restarts");
    cluster.stop(SURVIVOR).await;
    cluster.restart(SURVIVOR).await.expect("the recovered node restarts");
    assert!(!cluster.shard(SURVIVOR, READ_ONLY).status().is_read_only, "the shard stays writable");
    for id in [WRITABLE, READ_ONLY] {
        cluster.leader(id).await;
        cluster.converge(id).await;
    }
    cluster.stop_all().await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn returning_lost_members_are_rejected_and_change_nothing() {
    let mut cluster = cluster_after_majority_loss().await;
    recover(&cluster.data_dir(SURVIVOR)).await;
    cluster.restart(SURVIVOR).await.expect("the recovered node starts");
    let writable = cluster.shard(SURVIVOR, WRITABLE).clone();
    wait_for("the node is the leader", || writable.is_leader().then_some(())).await;
    let refused = cluster.restart(1).await.expect_err("the node belongs to the old epoch");
    assert!(matches!(refused, StartError::Superseded { .. }), "{refused}");
    propose(&writable, &write(3, 1)).await.expect("the shard accepts writes");
    drop(writable);
    cluster.stop(SURVIVOR).await;

    // While the recovered node is down, the lost nodes form a majority of the old epoch.
    for node in [1, 2] {
        cluster.restart(node).await.expect("no running node rejects the old epoch");
    }
    let old_shard = cluster.shard(1, WRITABLE).clone();
    for number in 1..=WRITES {
        propose(&old_shard, &write(4, number)).await.expect("two of three are a majority");
    }
    cluster.restart(SURVIVOR).await.expect("the recovered node ignores the old epoch");
    let writable = cluster.shard(SURVIVOR, WRITABLE).clone();
    // Both sides run at the same time, and the old leader sends its entries to the recovered node.
    for number in 1..=WRITES {
        propose(&writable, &write(3, number)).await.expect("the shard accepts writes");
        propose(&old_shard, &write(4, WRITES + number))
            .await
            .expect("the old majority accepts writes");
    }
    assert_eq!(
        (
            apply_count(&writable, 3, WRITES),
            apply_count(&writable, 4, 1),
            apply_count(&writable, 4, WRITES + 1)
        ),
        (1, 0, 0)
    );
    assert_eq!((apply_count(&old_shard, 3, 1), apply_count(&old_shard, 3, WRITES)), (0, 0));
    assert!(
        writable.is_leader() && writable.status().members.len() == 1,
        "{:?}",
        writable.status()
    );
    drop((writable, old_shard));
    cluster.stop_all().await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn interrupted_recovery_blocks_the_start_until_it_is_repeated() {
    let mut cluster = cluster_after_majority_loss().await;
    let directory = cluster.data_dir(SURVIVOR);
    let mut recovery =
        Recovery::begin(&directory, FeatureLevel::LATEST).expect("the recovery begins");
    recovery
        .recover::<Register>(WRITABLE, false)
        .await
        .expect("one of the two shards is recovered");
    drop(recovery);
    let refused = cluster.restart(SURVIVOR).await.expect_err("the recovery is incomplete");
    assert!(matches!(refused, StartError::RecoveryInterrupted), "{refused}");
    assert!(
        Inspection::read(&directory, FeatureLevel::LATEST)
            .expect("the inspection succeeds")
            .is_interrupted
    );
    recover(&directory).await;
    cluster.restart(SURVIVOR).await.expect("the recovered node starts");
    let writable = cluster.shard(SURVIVOR, WRITABLE).clone();
    wait_for("the node is the leader", || writable.is_leader().then_some(())).await;
    assert_eq!((apply_count(&writable, 1, 1), apply_count(&writable, 1, WRITES)), (1, 1));
    drop(writable);
    cluster.stop(SURVIVOR).await;
    let refused = Inspection::read(&directory, FeatureLevel::LATEST)
        .expect("the inspection succeeds")
        .refusal();
    assert!(
        refused.is_some_and(|refusal| refusal.contains("only member")),
        "a second recovery is refused"
    );
    assert!(matches!(
        Recovery::begin(&directory, FeatureLevel::LATEST).err(),
        Some(StartError::Recover(_))
    ));
    cluster.stop_all().await;
}
