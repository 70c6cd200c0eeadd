//! A node that cannot write to its disk exits at once with code 70. The other nodes keep serving.

use std::io::{BufRead as _, BufReader};
use std::process::{ChildStderr, Command, Stdio};
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::Duration;

use bytes::Bytes;
use rustix::process::{Pid, Resource, Rlimit, prlimit};
use tercet_client::{NewMessage, QueueAttributes};
use tercet_tests::local::LocalCluster;

use crate::fixtures::KillOnDrop;

const QUEUE: &str = "kept";
const TIMEOUT: Duration = Duration::from_secs(30);

/// Restarts a node with the same command line. `SIGXFSZ` is ignored, so that a write beyond the
/// file size limit fails instead of killing the process. The log goes to a pipe, because the limit
/// would also stop a log file.
fn restart_with_piped_log(
    cluster: &LocalCluster,
    name: &str,
) -> (KillOnDrop, BufReader<ChildStderr>) {
    let file = cluster.cluster_file();
    let nodes = file["queue"].as_array().expect("list of nodes");
    let node = nodes.iter().find(|node| node["node"] == name).expect("the node is in the file");
    let args =
        std::fs::read(format!("/proc/{}/cmdline", node["pid"])).expect("read the command line");
    let args = String::from_utf8(args).expect("UTF-8");
    cluster.run_ok(&["dev", "kill", name]);
    let mut command = Command::new("sh");
    command
        .args(["-c", "trap '' XFSZ; exec \"$0\" \"$@\""])
        .args(args.trim_end_matches('\0').split('\0'));
    let mut child =
        command.current_dir(cluster.path()).stderr(Stdio::piped()).spawn().expect("start the node");
    let log = child.stderr.take().expect("stderr is piped");
    (KillOnDrop(child), BufReader::new(log))
}

/// Reads the log up to a line that contains `text`, and returns that line. Returns `None` if the
/// log ends first. The lines are printed, because no file has them if the test fails.
fn read_until(log: &mut BufReader<ChildStderr>, text: &str) -> Option<String> {
    let mut lines = log.lines().map_while(Result::ok).inspect(|line| eprintln!("{line}"));
    lines.find(|line| line.contains(text))
}

#[tokio::test(flavor = "multi_thread")]
async fn node_exits_with_code_70_when_writes_fail() {
    let cluster = LocalCluster::start();
    let client = cluster.client().await;
    client.create_queue(QUEUE, QueueAttributes::default()).await.expect("create the queue");
    let stop = Arc::new(AtomicBool::new(false));
    let producer = tokio::spawn({
        let stop = Arc::clone(&stop);
        async move {
            while !stop.load(Ordering::Relaxed) {
                let message =
                    NewMessage { body: Bytes::from_static(b"kept"), ..NewMessage::default() };
                client.send(QUEUE, vec![message]).await.expect("send with two nodes left");
            }
        }
    });
    let result = tokio::task::spawn_blocking(move || {
        let (mut node, mut log) = restart_with_piped_log(&cluster, "2");
        read_until(&mut log, "serving").expect("the node starts serving");
        let pid = i32::try_from(node.0.id()).ok().and_then(Pid::from_raw).expect("valid pid");
        // With a file size limit of one byte, each further write to a file fails.
        let limit = Rlimit { current: Some(1), maximum: Some(1) };
        prlimit(Some(pid), Resource::Fsize, limit).expect("set the file size limit");
        let line = read_until(&mut log, "the replica has failed")
            .expect("the log has the reason for the exit");
        (node.0.wait().expect("wait for the node").code(), line, cluster)
    });
    let result = tokio::time::timeout(TIMEOUT, result).await.expect("the node exits in time");
    let (code, line, _cluster) = result.expect("join the task");
    assert_eq!(code, Some(70), "{line}");
    stop.store(true, Ordering::Relaxed);
    producer.await.expect("join the producer");
}
