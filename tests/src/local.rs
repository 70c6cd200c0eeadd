//! A cluster of real processes for one test, controlled with `tercet dev`.
//!
//! The queue nodes (`tercet server`) are named 1, 2 and 3. The app nodes (`redpacket-app`, the
//! payment server) are named a1, a2 and a3. Dropping the cluster stops its processes and removes
//! its directory.

use std::fs;
use std::os::unix::process::CommandExt as _;
use std::path::Path;
use std::process::{Child, Command, Output, Stdio};
use std::time::Duration;

use rustix::process::{Pid, Signal, kill_process};
use serde_json::Value;
use tempfile::TempDir;
use tercet_client::{Client, ClientConfig};
use tercet_wait::{Wait, lazy};

pub use crate::programs::binary;

/// The timeout of each wait. It is generous, because the machine may be busy.
const TIMEOUT: Duration = Duration::from_secs(60);

/// A local cluster in a temporary directory.
pub struct LocalCluster {
    dir: TempDir,
    /// Stops the nodes when its standard input is closed, so also if the test is killed.
    watchdog: Child,
}

impl LocalCluster {
    /// Starts three queue nodes and waits until they are ready.
    #[must_use]
    pub fn start() -> Self {
        let cluster = Self::empty();
        cluster.run_ok(&["dev", "up"]);
        cluster
    }

    /// Starts three queue nodes and three app nodes, and waits until they are ready.
    #[must_use]
    pub fn start_with_app() -> Self {
        let cluster = Self::empty();
        cluster.run_ok(&["dev", "up", "--app"]);
        cluster
    }

    /// A directory without nodes, for tests that run `dev up` with their own options.
    #[must_use]
    pub fn empty() -> Self {
        let dir = temp_dir();
        let mut watchdog = Command::new("sh");
        watchdog.args(["-c", r#"read -r _; "$0" dev down --dir "$1" && rm -rf "$1""#]);
        // A timeout kills the process group of the test.
        watchdog.arg(binary("tercet")).arg(dir.path()).process_group(0);
        watchdog.stdin(Stdio::piped()).stdout(Stdio::null()).stderr(Stdio::null());
        Self { dir, watchdog: watchdog.spawn().expect("start the watchdog") }
    }

    fn run_program(&self, program: &str, args: &[&str], env: &[(&str, &str)]) -> Output {
        let mut command = Command::new(binary(program));
        command.args(args).arg("--dir").arg(self.path()).envs(env.iter().copied());
        command.output().unwrap_or_else(|error| panic!("cannot run {program}: {error}"))
    }

    /// Runs a command of `tercet` or of `redpacket-app` on this cluster.
    #[must_use]
    pub fn run(&self, args: &[&str]) -> Output {
        self.run_program(program_of(args), args, &[])
    }

    /// Runs `tercet` and returns its standard output. Panics if it fails.
    #[track_caller]
    pub fn run_ok(&self, args: &[&str]) -> String {
        self.run_ok_with_env(args, &[])
    }

    /// Like [`Self::run_ok`], but sets environment variables. Nodes that the command starts inherit
    /// them.
    #[track_caller]
    pub fn run_ok_with_env(&self, args: &[&str], env: &[(&str, &str)]) -> String {
        let output = self.run_program(program_of(args), args, env);
        assert!(output.status.success(), "tercet {args:?} failed: {}", output_text(&output));
        String::from_utf8_lossy(&output.stdout).into_owned()
    }

    /// Runs `tercet` with `-o json` and parses its output. Ignores the exit code, because
    /// `cluster status` of an unhealthy cluster prints a result and exits with 1.
    #[must_use]
    #[track_caller]
    pub fn run_json(&self, args: &[&str]) -> Value {
        let output = self.run(&[args, &["-o", "json"]].concat());
        serde_json::from_slice(&output.stdout).unwrap_or_else(|error| {
            panic!("tercet {args:?} printed no JSON ({error}): {}", output_text(&output))
        })
    }

    /// Runs the demo in this cluster's directory.
    #[must_use]
    pub fn demo(&self, args: &[&str]) -> Output {
        self.run_program("redpacket-demo", args, &[])
    }

    /// Runs `tercet-bench` on this cluster.
    #[must_use]
    pub fn bench(&self, args: &[&str]) -> Output {
        self.run_program("tercet-bench", args, &[])
    }

    /// Runs `tercet-bench`. Panics if it fails.
    #[track_caller]
    pub fn bench_ok(&self, args: &[&str]) {
        let output = self.bench(args);
        assert!(output.status.success(), "tercet-bench {args:?} failed: {}", output_text(&output));
    }

    /// Connects a new client to the queue nodes.
    pub async fn client(&self) -> Client {
        let config = ClientConfig::new(self.queue_addresses());
        Client::connect(config).await.expect("connect to the cluster")
    }

    /// Waits until `tercet cluster status` succeeds. A restarted node first has to catch up.
    #[track_caller]
    pub fn wait_until_healthy(&self) {
        let wait = Wait::up_to(TIMEOUT).every(Duration::from_millis(100));
        loop {
            let health = self.run(&["cluster", "status", "--wait=0s"]);
            if health.status.success() {
                return;
            }
            wait.sleep_blocking(lazy(|| format!("still unhealthy: {}", output_text(&health))));
        }
    }

    /// The cluster's directory.
    #[must_use]
    pub fn path(&self) -> &Path {
        self.dir.path()
    }

    /// The current content of `cluster.json`, which lists the nodes, their addresses and pids.
    #[must_use]
    pub fn cluster_file(&self) -> Value {
        let file = fs::read(self.path().join("cluster.json")).expect("read cluster.json");
        serde_json::from_slice(&file).expect("parse cluster.json")
    }

    /// Kills the leader of the first queue shard. Returns the node's name once its process has
    /// exited.
    #[must_use]
    pub fn kill_leader(&self) -> String {
        self.kill("leader", "queue")
    }

    /// Kills the leader of the first ledger shard. Returns the node's name once its process has
    /// exited.
    #[must_use]
    pub fn kill_ledger_leader(&self) -> String {
        self.kill("ledger-leader", "app")
    }

    /// Runs `tercet dev kill` on `target`. `node_list` is the key in `cluster.json`, "queue" or
    /// "app", under which the killed node is listed.
    fn kill(&self, target: &str, node_list: &str) -> String {
        let file = self.cluster_file();
        let nodes = file[node_list].as_array().expect("nodes in cluster.json");
        self.run_ok(&["dev", "kill", target, "--signal", "9"]);
        let has_exited = |node: &&Value| !Path::new(&format!("/proc/{}", node["pid"])).exists();
        let wait = Wait::up_to(TIMEOUT).every(Duration::from_millis(2));
        loop {
            if let Some(node) = nodes.iter().find(has_exited) {
                return node["node"].as_str().expect("node name").to_owned();
            }
            wait.sleep_blocking("the killed process did not exit");
        }
    }

    /// The gRPC addresses of the queue nodes.
    #[must_use]
    pub fn queue_addresses(&self) -> Vec<String> {
        let file = self.cluster_file();
        let nodes = file["queue"].as_array().expect("queue nodes in cluster.json");
        nodes.iter().filter_map(|node| node["grpc"].as_str().map(str::to_owned)).collect()
    }
}

/// Prints the end of each node's log. The directory does not outlive its test.
fn print_logs(dir: &Path) {
    const LINES: usize = 12;
    let files = std::fs::read_dir(dir).into_iter().flatten().flatten().map(|entry| entry.path());
    let mut logs: Vec<_> = files.filter(|path| path.extension() == Some("log".as_ref())).collect();
    logs.sort();
    for log in logs {
        let text = std::fs::read_to_string(&log).unwrap_or_default();
        let lines: Vec<&str> = text.lines().collect();
        eprintln!("--- {}", log.display());
        for line in &lines[lines.len().saturating_sub(LINES)..] {
            eprintln!("{line:.300}");
        }
    }
}

impl Drop for LocalCluster {
    fn drop(&mut self) {
        if std::thread::panicking() {
            print_logs(self.dir.path());
        }
        // `wait` closes the standard input first.
        if !self.watchdog.wait().is_ok_and(|status| status.success()) {
            eprintln!("the cluster in {} did not stop", self.dir.path().display());
        }
    }
}

/// The program that has this command.
fn program_of(args: &[&str]) -> &'static str {
    match args.first() {
        Some(&("account" | "ledger" | "audit" | "degrade" | "set" | "unlock")) => "redpacket-app",
        _ => "tercet",
    }
}

/// The command that starts a node of `tercet` or of `redpacket-app`.
#[must_use]
pub fn server(program: &str) -> Command {
    let mut command = Command::new(binary(program));
    command.arg("server");
    command
}

/// A temporary directory on a real disk. `/tmp` may be in memory, where fsync does nothing.
#[must_use]
pub fn temp_dir() -> TempDir {
    let dir = tempfile::Builder::new().prefix("tercet-test-").tempdir_in("/var/tmp");
    dir.expect("create a temporary directory")
}

/// Sends a signal to a process.
pub fn signal(pid: u32, signal: Signal) {
    let pid = i32::try_from(pid).ok().and_then(Pid::from_raw).expect("valid pid");
    kill_process(pid, signal).expect("send the signal");
}

/// The standard output of a command, followed by its standard error.
#[must_use]
pub fn output_text(output: &Output) -> String {
    String::from_utf8_lossy(&[&output.stdout[..], &output.stderr].concat()).into_owned()
}
