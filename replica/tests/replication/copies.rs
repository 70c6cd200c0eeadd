//! Laws of copies: a group stands still while a copy of it is begun, goes on, and sends no piece that is known. To compare
//! replicas takes no files.

use std::collections::BTreeSet;
use std::time::Duration;

use bytes::Bytes;
use machine::{GroupId, RequestId};
use replica::{ExportPart, ExportStream};

use crate::loopback::{DEADLINE, Loopback};
use crate::register::Command;

const GROUP: GroupId = GroupId(1);
const LONG: Duration = Duration::from_secs(5);

fn write(number: u64) -> Command {
    Command::Write {
        client: 1,
        number,
        body: Bytes::from(vec![u8::try_from(number % 251).expect("small"); 4096]),
    }
}

/// All parts. Errors: as the copy says.
async fn read(mut copy: ExportStream) -> Result<Vec<ExportPart>, String> {
    let mut parts = Vec::new();
    while let Some(part) = copy.recv().await {
        parts.push(part?);
    }
    Ok(parts)
}

fn bytes(parts: &[ExportPart]) -> usize {
    parts.iter().map(|part| part.data.len()).sum()
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_group_that_stands_still_is_copied_at_its_index_and_goes_on() {
    let cluster = Loopback::start(1).await;
    for number in 0..50 {
        cluster.propose(GROUP, &write(number)).await.expect("written");
    }
    let (leader, follower) = (cluster.leader(GROUP).await, cluster.follower(GROUP).await);
    let (leader, follower) = (&cluster.nodes[&leader].replica, &cluster.nodes[&follower].replica);
    assert!(follower.pause_writes(GROUP, LONG).await.is_err(), "it does not lead");

    let index = leader.pause_writes(GROUP, LONG).await.expect("it stands");
    let (group, late) = (cluster.group(leader.node(), GROUP).clone(), write(50));
    let late =
        tokio::spawn(
            async move { group.propose_via_leader(RequestId::NONE, &late, DEADLINE).await },
        );
    assert!(
        read(follower.export(GROUP, Some(index + 1), Vec::new()).expect("served")).await.is_err(),
        "it is not there"
    );
    let mut copy = follower.export(GROUP, Some(index), Vec::new()).expect("served");
    let first = copy.recv().await.expect("it begins").expect("it stands there");
    assert_eq!(first, ExportPart { index, ..ExportPart::default() });
    assert!(!late.is_finished(), "what is sent meanwhile waits");
    assert_eq!(leader.resume_writes(GROUP).await, Ok(index), "nothing has happened");
    let late = late.await.expect("the task ends well").expect("and is done afterwards");
    assert!(late.receipt.index > index);

    let parts = read(copy).await.expect("it is whole");
    let last = parts.last().expect("there is a last part");
    assert_eq!((last.index, last.file.as_str(), last.hash.len()), (index, "", 32));
    assert!(bytes(&parts) > 50 * 4096, "with the bodies that lie in the log");

    // A standstill that ended too early is seen.
    let index = leader.pause_writes(GROUP, Duration::from_millis(300)).await.expect("it stands");
    cluster.propose(GROUP, &write(51)).await.expect("it goes on by itself");
    assert!(leader.resume_writes(GROUP).await.expect("it leads") > index);
    cluster.stop_all().await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn replicas_that_are_written_to_tell_their_hashes_at_one_index() {
    let cluster = Loopback::start(1).await;
    let leader = cluster.leader(GROUP).await;
    let group = cluster.group(leader, GROUP).clone();
    let writer = tokio::spawn(async move {
        for number in 0.. {
            if group.propose_via_leader(RequestId::NONE, &write(number), DEADLINE).await.is_err() {
                return;
            }
        }
    });
    let leader = &cluster.nodes[&leader].replica;
    for _ in 0..3 {
        let index = leader.pause_writes(GROUP, LONG).await.expect("it stands");
        let mut begun = Vec::new();
        for node in cluster.nodes.values() {
            let mut hash = node.replica.export_hash(GROUP, Some(index)).expect("served");
            let first = hash.recv().await.expect("it begins");
            assert_eq!(first, Ok(ExportPart { index, ..ExportPart::default() }));
            begun.push(hash);
        }
        assert_eq!(leader.resume_writes(GROUP).await, Ok(index), "nothing has happened");
        let mut told = BTreeSet::new();
        for hash in begun {
            let parts = read(hash).await.expect("it is whole");
            assert!(
                parts.iter().all(|part| part.index == index && part.file.is_empty()),
                "no file comes: {parts:?}"
            );
            told.extend(parts.into_iter().map(|part| part.hash));
        }
        assert!(
            told.len() == 1 && told.iter().all(|hash| hash.len() == 32),
            "the replicas are equal: {told:?}"
        );
    }
    assert!(!writer.is_finished(), "it writes all the while");
    writer.abort();
    cluster.stop_all().await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_later_copy_of_the_same_replica_sends_what_is_new() {
    let cluster = Loopback::start(1).await;
    let big = |number| Command::Write { client: 1, number, body: Bytes::from(vec![7; 256 * 1024]) };
    for number in 0..96 {
        cluster.propose(GROUP, &big(number)).await.expect("written");
    }
    let node = cluster.follower(GROUP).await;
    let copy =
        |known| read(cluster.nodes[&node].replica.export(GROUP, None, known).expect("served"));
    let whole = copy(Vec::new()).await.expect("it is whole");
    let known: BTreeSet<Bytes> =
        whole.iter().filter_map(|part| Some(part.chunk.as_ref()?.1.clone())).collect();
    for number in 96..100 {
        cluster.propose(GROUP, &big(number)).await.expect("written");
    }
    let more = copy(known.iter().cloned().collect()).await.expect("it is whole");
    let (whole, more) = (bytes(&whole), bytes(&more));
    eprintln!("{whole} bytes, then {more}");
    assert!(whole > 24 * 1024 * 1024 && more < whole / 2, "{more} bytes after {whole}");
    cluster.stop_all().await;
}
