//! Encryption at rest: no disk may have a body in clear, and no rotation of a key may cost a
//! message.

use std::fs::OpenOptions;
use std::io::Write as _;
use std::os::unix::fs::OpenOptionsExt as _;
use std::rc::Rc;

use tercet_proto::admin::v1::RotateDataKeyRequest;

use super::run::Run;
use crate::harness::node::Stop;
use crate::harness::operator::outcome;
use crate::harness::server::CLUSTER_KEY_FILE;
use crate::harness::world::{Phase, World, pause};

/// The bodies of producers and publishers have the first text, those of schedules the second.
const MARKS: [&str; 2] = [r#""padding":"#, r#"{"due":"#];
const OLD_KEY: &str = "the-cluster-key-with-which-a-run-begins";
const NEW_KEY: &str = "the-cluster-key-with-which-a-run-ends";

/// Each node reads the file at its next start.
fn write_cluster_keys(world: &World, keys: &[&str]) {
    let mut options = OpenOptions::new();
    options.write(true).create(true).truncate(true).mode(0o600);
    let mut file = options.open(world.folder.join(CLUSTER_KEY_FILE)).expect("create the file");
    file.write_all(keys.join("\n").as_bytes()).expect("write the file");
}

/// Call this before the first node starts.
pub(crate) fn create_cluster_key(world: &World) {
    write_cluster_keys(world, &[OLD_KEY]);
}

/// The first step of a rotation: all nodes restart with both keys.
pub(crate) async fn add_cluster_key(run: &Run) -> Result<(), String> {
    write_cluster_keys(&run.world, &[OLD_KEY, NEW_KEY]);
    run.cluster.nodes().iter().for_each(|node| node.stop(Stop::Kill));
    run.cluster.wait_until_healthy().await
}

/// Rotates the data key again and again. After the first success the old cluster key is thrown
/// away, also for the nodes that have missed it.
pub(crate) async fn keep_rotating(run: Rc<Run>) {
    while run.world.phase() < Phase::Healed {
        pause(500..6_000).await;
        let result = run.cluster.call(run.cluster.random_member(), &RotateDataKeyRequest {}).await;
        run.world.log(format!("rotate the data key: {}", outcome(&result)));
        if result.is_ok() {
            write_cluster_keys(&run.world, &[NEW_KEY]);
        }
    }
}

/// Reports each disk with a body in clear.
pub(crate) fn check_disks(run: &Run) {
    for node in run.cluster.nodes().iter() {
        if let Some(mark) = MARKS.iter().find(|mark| node.disk.contains(mark.as_bytes())) {
            run.world.report(format!("plaintext: the disk of node {} has {mark}", node.id));
        }
    }
}
