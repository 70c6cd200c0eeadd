//! `tercet kubernetes`: the program of the Helm chart's admin pod. The chart turns its values into
//! a plan, and this command carries it out.
//!
//! ```text
//!  plan ─┬─> secrets   keys and certificates, checked every few minutes ──> api
//!        └─> cluster   members, the app's key pair and roles, once for each plan
//! ```
//!
//! Invariant: each step first looks at what exists, so the command can be ended and repeated at any
//! time.

mod api;
mod cluster;
mod plan;
mod secrets;

use std::path::{Path, PathBuf};
use std::process::Stdio;

use self::api::Api;
use self::plan::Plan;
use crate::error::Error;
use crate::interrupt::interruption;
use crate::limits::{PLAN_RETRY_INTERVAL, SECRETS_CHECK_INTERVAL};
use crate::output::note;
use crate::target::CommonOptions;

/// Exists in the directory while the plan is carried out. The pod's readiness probe looks for it.
const READY_FILE: &str = "ready";

/// Options of `tercet kubernetes`.
#[derive(Debug, clap::Args)]
pub(crate) struct KubernetesOptions {
    /// The JSON file that the chart has made of its values.
    plan: PathBuf,
    /// Directory in memory. It gets the operator's certificate in `operator`, and the file `ready`.
    #[arg(long, value_name = "DIR")]
    state: PathBuf,
    /// Directory with the token, the namespace and ca.crt of the pod's service account.
    #[arg(long, value_name = "DIR")]
    service_account: PathBuf,
}

/// Runs until SIGTERM.
pub(crate) async fn run(options: &CommonOptions, pod: KubernetesOptions) -> Result<bool, Error> {
    let text = std::fs::read(&pod.plan).map_err(Error::on(&pod.plan))?;
    let plan = serde_json::from_slice(&text).map_err(Error::call(&path_text(&pod.plan)))?;
    let api = Api::new(&pod.service_account)?;

    tokio::select! {
        result = Box::pin(follow(options, &api, &plan, &pod.state)) => result,
        _ = interruption() => Ok(true),
    }
}

/// Carries the plan out, and then keeps its secrets. Returns only if `state` cannot be written.
async fn follow(
    options: &CommonOptions,
    api: &Api,
    plan: &Plan,
    state: &Path,
) -> Result<bool, Error> {
    let ready = state.join(READY_FILE);
    let mut is_cluster_done = false;
    let mut last_report = String::new();

    loop {
        let mut result = secrets::reconcile(api, plan, state).await;
        // Later the operator may change the cluster by hand, as when removing a node.
        if result.is_ok() && !is_cluster_done {
            result = Box::pin(cluster::reconcile(options, api, plan)).await;
            is_cluster_done = result.is_ok();
        }

        let (report, pause) = match result {
            Ok(()) => {
                std::fs::write(&ready, "").map_err(Error::on(&ready))?;
                ("ready".to_owned(), SECRETS_CHECK_INTERVAL)
            }
            Err(error) => {
                if ready.exists() {
                    std::fs::remove_file(&ready).map_err(Error::on(&ready))?;
                }
                (format!("not ready: {error}"), PLAN_RETRY_INTERVAL)
            }
        };

        if report != last_report {
            note(&report);
            last_report = report;
        }
        tokio::time::sleep(pause).await;
    }
}

/// Runs another command of `tercet`, and returns its output. As a process of its own, it can fail
/// and be repeated like an operator's command.
async fn tercet(arguments: &[&str]) -> Result<String, Error> {
    let what = format!("tercet {}", arguments.join(" "));
    let program = std::env::current_exe().map_err(Error::call(&what))?;
    let mut command = tokio::process::Command::new(program);
    command.args(arguments).stdin(Stdio::null()).kill_on_drop(true);
    let output = command.output().await.map_err(Error::call(&what))?;

    let printed = String::from_utf8_lossy(&output.stdout).into_owned();
    if output.status.success() {
        return Ok(printed);
    }
    let reason = printed + String::from_utf8_lossy(&output.stderr).as_ref();
    Err(Error::Call { what, reason: reason.trim().to_owned() })
}

fn path_text(path: &Path) -> String {
    path.display().to_string()
}
