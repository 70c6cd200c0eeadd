//! Starts a node of a local cluster as a background process. Its command line is built from
//! cluster.json, and its output goes to a log file in the cluster's directory.

use std::fs::{self, File};
use std::io::{Read as _, Seek as _, SeekFrom};
use std::os::fd::{BorrowedFd, RawFd};
use std::path::{Path, PathBuf};
use std::process::Stdio;

use rustix::io::{FdFlags, fcntl_setfd};
use tercet_admin::{FORMAT_VERSION, IDENTITY_FILE, format_version_of};
use tercet_backup::Location;
use tokio::process::{Child, Command};

use crate::cert;
use crate::cluster_dir::{ClusterDir, ClusterFile, NodeEntry, NodeKind, binary_name};
use crate::error::Error;
use crate::files::if_present;
use crate::limits::{LOG_TAIL_BYTES, LOG_TAIL_LINES, SHARDS};

/// Environment variable with the target of scheduled backups.
const BACKUP_TARGET_VARIABLE: &str = "TERCET_BACKUP_TARGET";
/// Environment variable with the file of the backup key.
const BACKUP_KEY_VARIABLE: &str = "TERCET_BACKUP_KEY";
/// Environment variables that the nodes read, and that may be paths.
const PATH_VARIABLES: [&str; 3] = ["TERCET_RESTORE", BACKUP_TARGET_VARIABLE, BACKUP_KEY_VARIABLE];
/// Environment variable with the time for which a node keeps serving after SIGTERM.
const SHUTDOWN_DELAY_VARIABLE: &str = "TERCET_SHUTDOWN_DELAY_MS";
/// The first file descriptor after standard input, output and error.
const FIRST_INHERITED_FD: RawFd = 3;
/// Lists the file descriptors of the process that reads it.
const OPEN_FILES_DIR: &str = if cfg!(target_os = "linux") { "/proc/self/fd" } else { "/dev/fd" };

/// Starts a node and returns its process id. The node outlives this command.
pub(super) fn launch(
    directory: &ClusterDir,
    cluster: &ClusterFile,
    kind: NodeKind,
    entry: &NodeEntry,
) -> Result<u32, Error> {
    check_format_version(directory, cluster)?;
    let binary = binary(kind)?;

    let data = directory.data(&entry.node);
    fs::create_dir_all(&data).map_err(Error::on(&data))?;
    let security = Security {
        key: if_present(directory.operator_key())?,
        cluster_key: if_present(directory.cluster_key())?,
        certs: cert::node_certificates(directory, kind, entry)?,
    };

    let mut command = Command::new(&binary);
    set_variables(&mut command, cluster, &security)?;
    command.arg("server").args(arguments(cluster, kind, entry, &security)).arg("--data").arg(&data);

    let log = directory.log(&entry.node);
    let child = spawn(&mut command, directory, &log)?;
    child.id().ok_or_else(|| Error::NotReady {
        node: entry.node.clone(),
        what: "ended at once".to_owned(),
        tail: tail(&log),
    })
}

fn set_variables(
    command: &mut Command,
    cluster: &ClusterFile,
    security: &Security,
) -> Result<(), Error> {
    // The settings of a local cluster are in its directory.
    command.env_remove("TERCET_CONFIG");

    // Paths are made absolute, because the node has another working directory than this command.
    for variable in PATH_VARIABLES {
        let value = std::env::var_os(variable).unwrap_or_default();
        if let Ok(Location::Directory(_)) = value.to_string_lossy().parse() {
            let path = std::path::absolute(&value).map_err(Error::on(Path::new(&value)))?;
            command.env(variable, path);
        }
    }
    add_backup_settings(command, cluster, security);

    // A local cluster has no load balancer to wait for, unless the user sets the variable.
    if std::env::var_os(SHUTDOWN_DELAY_VARIABLE).is_none() {
        command.env(SHUTDOWN_DELAY_VARIABLE, "0");
    }
    Ok(())
}

/// One backup covers both servers, under the cluster key unless the user names another.
fn add_backup_settings(command: &mut Command, cluster: &ClusterFile, security: &Security) {
    let has_target_flag =
        cluster.queue_flags.iter().any(|flag| flag.starts_with("--backup-target"));
    if is_set(BACKUP_TARGET_VARIABLE) || has_target_flag {
        command.env("TERCET_BACKUP_WITH", cluster.addresses(NodeKind::App).join(","));
    }

    if let Some(key) = &security.cluster_key
        && !is_set(BACKUP_KEY_VARIABLE)
    {
        command.env(BACKUP_KEY_VARIABLE, key);
    }
}

fn is_set(variable: &str) -> bool {
    std::env::var_os(variable).is_some_and(|value| !value.is_empty())
}

/// Fails if all data of the cluster has another format version. Each node would refuse its own data
/// too, but the advice must be about the whole directory.
pub(crate) fn check_format_version(
    directory: &ClusterDir,
    cluster: &ClusterFile,
) -> Result<(), Error> {
    let identities = cluster.nodes().filter_map(|(_, entry)| {
        fs::read_to_string(directory.data(&entry.node).join(IDENTITY_FILE)).ok()
    });
    let versions: Vec<u8> = identities.filter_map(|text| format_version_of(&text)).collect();
    let Some(found) = versions.first() else { return Ok(()) };
    if versions.contains(&FORMAT_VERSION) {
        return Ok(());
    }

    Err(Error::Other(format!(
        "the cluster in {} has format version {found}, but this build reads only version \
         {FORMAT_VERSION}: use the build that wrote it, delete the directory, or choose another \
         with --dir",
        directory.path().display()
    )))
}

/// Starts a process that outlives this command, and appends its output to `log`.
pub(super) fn spawn(
    command: &mut Command,
    directory: &ClusterDir,
    log: &Path,
) -> Result<Child, Error> {
    let stdout = File::options().create(true).append(true).open(log).map_err(Error::on(log))?;
    let stderr = stdout.try_clone().map_err(Error::on(log))?;
    let program = PathBuf::from(command.as_std().get_program());
    close_inherited_on_exec().map_err(Error::on(Path::new(OPEN_FILES_DIR)))?;

    command
        .current_dir(directory.path())
        .stdin(Stdio::null())
        .stdout(stdout)
        .stderr(stderr)
        .process_group(0)
        .spawn()
        .map_err(Error::on(&program))
}

/// Marks all file descriptors of this process as close-on-exec. Otherwise a node that is started by
/// `flock LOCK tercet dev up` would inherit the lock and hold it until it stops.
fn close_inherited_on_exec() -> std::io::Result<()> {
    for entry in fs::read_dir(OPEN_FILES_DIR)? {
        let number = entry?.file_name().to_str().and_then(|name| name.parse::<RawFd>().ok());
        if let Some(number) = number.filter(|number| *number >= FIRST_INHERITED_FD) {
            #[expect(unsafe_code, reason = "inherited descriptors are known by number only")]
            // SAFETY: the descriptor is used for this call only, which fails if it was closed
            // meanwhile.
            let descriptor = unsafe { BorrowedFd::borrow_raw(number) };
            let _ = fcntl_setfd(descriptor, FdFlags::CLOEXEC);
        }
    }
    Ok(())
}

/// Files with which a node proves its identity and checks that of its callers.
#[derive(Default)]
struct Security {
    /// Its certificate, if the cluster uses TLS.
    certs: Option<PathBuf>,
    /// The operator's key pair, if the cluster requires keys.
    key: Option<PathBuf>,
    /// The key that encrypts the stored secrets, if the cluster has one.
    cluster_key: Option<PathBuf>,
}

/// The arguments of a node, except for its data directory.
fn arguments(
    cluster: &ClusterFile,
    kind: NodeKind,
    entry: &NodeEntry,
    security: &Security,
) -> Vec<String> {
    let mut arguments = Vec::new();
    let mut add = |name: &str, value: &str| arguments.extend([name.to_owned(), value.to_owned()]);
    add("--node", entry.number());
    add("--grpc", &entry.grpc);
    add("--http", &entry.http);
    if let Some(tcp) = &entry.tcp {
        add("--tcp", tcp);
    }
    if let Some(address) = &entry.public_grpc {
        add("--public-grpc", address);
    }
    for member in cluster.of(kind) {
        add("--member", &format!("{}={}", member.number(), member.grpc));
    }
    if let Some(certs) = &security.certs {
        add("--tls", &certs.display().to_string());
    }
    if let Some(zone) = cluster.zone_of(entry) {
        add("--zone", &zone);
    }

    match kind {
        NodeKind::Queue => {
            add("--shards", &cluster.queue_shards.unwrap_or(SHARDS).to_string());
            let tcp = cluster.queue.iter().filter_map(|node| node.tcp.as_deref());
            tcp.for_each(|tcp| add("--tcp-route", tcp));
            add("--push-allow", "loopback");
            if let Some(port) = cluster.grpc_port {
                add("--advertised-grpc-port", &port.to_string());
            }
            if let Some(key) = &security.cluster_key {
                add("--cluster-key", &key.display().to_string());
            }
            // Without --keys a local cluster accepts CMQ's key pair AKIDlocal / local, and gRPC
            // calls without one.
            match &security.key {
                Some(key) => add("--operator-key", &key.display().to_string()),
                None => arguments.extend(["--local-key", "--keyless"].map(str::to_owned)),
            }
        }
        NodeKind::App => {
            cluster.queue.iter().for_each(|node| add("--queue", &node.grpc));
            add("--sets", &cluster.sets.unwrap_or(SHARDS).to_string());
            add("--journal-topic", "journal");
            if let Some(key) = &security.key {
                add("--queue-key", &key.display().to_string());
            }
            // Users of a local cluster may register themselves and choose an initial balance.
            arguments.push("--open-registration".to_owned());
        }
    }

    let flags = if kind == NodeKind::Queue { &cluster.queue_flags } else { &cluster.app_flags };
    arguments.extend_from_slice(flags);
    arguments
}

/// The path of the server's binary, which must be in the same directory as this program.
pub(crate) fn binary(kind: NodeKind) -> Result<PathBuf, Error> {
    let this_program = std::env::current_exe()
        .map_err(|source| Error::Io { what: "path of this program".to_owned(), source })?;
    let path = this_program.with_file_name(binary_name(kind));
    if path.is_file() {
        return Ok(path);
    }

    let path = path.display();
    let name = binary_name(kind);
    let reason = format!("{path} not found; build it with: cargo build --release -p {name}");
    Err(Error::Other(reason))
}

/// The last lines of a log.
pub(crate) fn tail(log: &Path) -> String {
    let text = read_end(log).unwrap_or_else(|error| format!("{}: {error}", log.display()));
    let lines: Vec<&str> = text.lines().collect();
    let last_lines = &lines[lines.len().saturating_sub(LOG_TAIL_LINES)..];
    last_lines.iter().map(|line| format!("  {line}")).collect::<Vec<_>>().join("\n")
}

/// The last [`LOG_TAIL_BYTES`] of a file.
fn read_end(path: &Path) -> std::io::Result<String> {
    let mut file = File::open(path)?;
    let length = file.metadata()?.len();
    file.seek(SeekFrom::Start(length.saturating_sub(LOG_TAIL_BYTES)))?;

    let mut bytes = Vec::new();
    file.read_to_end(&mut bytes)?;
    Ok(String::from_utf8_lossy(&bytes).into_owned())
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::cluster_dir::tests::sample;

    #[test]
    fn nodes_get_their_number_addresses_members_and_shards() {
        let cluster = sample();
        let arguments =
            |kind, entry| arguments(&cluster, kind, entry, &Security::default()).join(" ");
        assert_eq!(
            arguments(NodeKind::Queue, &cluster.queue[0]),
            "--node 1 --grpc 127.0.0.1:100 --http 127.0.0.1:101 --tcp 127.0.0.1:102 \
             --member 1=127.0.0.1:100 --shards 2 --tcp-route 127.0.0.1:102 \
             --push-allow loopback --local-key --keyless"
        );
        assert_eq!(
            arguments(NodeKind::App, &cluster.app[0]),
            "--node 1 --grpc 127.0.0.1:200 --http 127.0.0.1:201 --member 1=127.0.0.1:200 \
             --queue 127.0.0.1:100 --sets 2 --journal-topic journal \
             --open-registration"
        );
    }

    #[test]
    fn further_flags_reach_the_nodes_of_their_kind() {
        let (queue_flags, app_flags) = (vec!["--q=1".to_owned()], vec!["--a=2".to_owned()]);
        let cluster = ClusterFile { queue_flags, app_flags, ..sample() };
        for ((kind, entry), flag) in cluster.nodes().zip(["--q=1", "--a=2"]) {
            let arguments = arguments(&cluster, kind, entry, &Security::default());
            assert_eq!(arguments.last().map(String::as_str), Some(flag));
        }
    }

    #[test]
    fn nodes_of_a_secured_cluster_get_certificates_and_keys() {
        let cluster = sample();
        let security = Security {
            certs: Some("/c".into()),
            key: Some("/k".into()),
            cluster_key: Some("/s".into()),
        };
        for (kind, entry, key) in [
            (NodeKind::Queue, &cluster.queue[0], "--cluster-key /s --operator-key /k"),
            (NodeKind::App, &cluster.app[0], "--queue-key /k"),
        ] {
            let text = arguments(&cluster, kind, entry, &security).join(" ");
            assert!(text.contains("--tls /c") && text.contains(key), "{text}");
            assert!(!text.contains("--keyless") && !text.contains("--local-key"), "{text}");
        }
    }

    #[test]
    fn a_started_process_inherits_no_open_file() {
        let directory = tempfile::tempdir().expect("a temporary directory");
        let lock = File::create(directory.path().join("inherited")).expect("a file");
        fcntl_setfd(&lock, FdFlags::empty()).expect("new processes inherit it");
        let open_files = || {
            let output = std::process::Command::new("ls").args(["-l", "/proc/self/fd"]).output();
            String::from_utf8_lossy(&output.expect("ls runs").stdout).into_owned()
        };
        assert!(open_files().contains("inherited"));
        close_inherited_on_exec().expect("the descriptors are listed");
        assert!(!open_files().contains("inherited"));
    }

    #[test]
    fn the_tail_of_a_log_is_its_last_lines() {
        let directory = tempfile::tempdir().expect("a temporary directory");
        let log = directory.path().join("1.log");
        assert!(tail(&log).contains("No such file"));
        let lines: Vec<String> = (1..=100).map(|number| format!("line {number}")).collect();
        fs::write(&log, lines.join("\n")).expect("the log is written");
        assert_eq!(tail(&log).lines().count(), LOG_TAIL_LINES);
        assert!(tail(&log).ends_with("  line 100"));
    }
}
