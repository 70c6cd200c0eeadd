//! Runs the demo's example shop beside a local cluster. The shop is a Node.js script that acts as a
//! merchant of the payment server.

use std::fs;
use std::path::PathBuf;

use rustix::process::Signal;
use tokio::process::Command;
use tokio::time::{Instant, sleep};

use super::launch::{spawn, tail};
use super::process::Process;
use crate::cluster_dir::ClusterDir;
use crate::error::Error;
use crate::limits::{POLL_INTERVAL, READY_TIMEOUT};

const NAME: &str = "shop";
const INTERPRETER: &str = "node";
/// The shop prints this and its address when its merchant is registered.
const READY_PREFIX: &str = "Tea shop: ";

fn script_file(directory: &ClusterDir) -> PathBuf {
    directory.path().join("shop.mjs")
}

fn pid_file(directory: &ClusterDir) -> PathBuf {
    directory.path().join("shop.pid")
}

/// Runs `script` against the first app node, and returns the shop's URL when it is ready. The shop
/// runs until [`super::stop_all`]. Fails if the cluster has no app node, or the shop does not
/// become ready.
pub async fn start_shop(directory: &ClusterDir, script: &str) -> Result<String, Error> {
    let cluster = directory.cluster()?;
    let app = cluster.app.first().ok_or(Error::NoApp)?;
    stop_shop(directory).await;

    let file = script_file(directory);
    let pid_file = pid_file(directory);
    let log = directory.log(NAME);
    fs::write(&file, script).map_err(Error::on(&file))?;
    // The log is emptied first, so that the address of an earlier shop is not taken for the new
    // one.
    fs::write(&log, "").map_err(Error::on(&log))?;

    let mut command = Command::new(INTERPRETER);
    command.arg(&file).arg(format!("http://{}", app.http));
    let mut child = spawn(&mut command, directory, &log)?;
    fs::write(&pid_file, child.id().unwrap_or(0).to_string()).map_err(Error::on(&pid_file))?;

    let until = Instant::now() + READY_TIMEOUT;
    while matches!(child.try_wait(), Ok(None)) && Instant::now() < until {
        let output = fs::read_to_string(&log).unwrap_or_default();
        if let Some(url) = output.lines().find_map(|line| line.strip_prefix(READY_PREFIX)) {
            return Ok(url.to_owned());
        }
        sleep(POLL_INTERVAL).await;
    }

    stop_shop(directory).await;
    Err(Error::Other(format!("its log ends with:\n{}", tail(&log))))
}

/// Stops the shop if it runs.
pub(super) async fn stop_shop(directory: &ClusterDir) {
    let pid = fs::read_to_string(pid_file(directory)).ok().and_then(|text| text.parse().ok());
    let Some(pid) = pid else { return };
    Process::new(NAME, pid, INTERPRETER, script_file(directory)).end(Signal::TERM).await;
    let _ = fs::remove_file(pid_file(directory));
}
