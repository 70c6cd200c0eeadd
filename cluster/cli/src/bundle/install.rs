//! `tercet install`: puts a bundle in place on its host, and starts the services.
//!
//! A bundle that does not fit the host changes nothing, and a node that does not start with it gets
//! its former files back. An interrupted command can be repeated.

use std::collections::BTreeSet;
use std::fs::{self, File, Permissions};
use std::io::{ErrorKind, Write as _};
use std::net::{IpAddr, Ipv4Addr, ToSocketAddrs as _, UdpSocket};
use std::os::unix::fs::{PermissionsExt as _, fchown};
use std::path::{Path, PathBuf};

use tempfile::NamedTempFile;
use tokio::time::{Instant, sleep};
use toml::{Table, Value};

use super::format::{Bundle, Files, HAPROXY_FOLDER, NodeBundle, QUEUE, SETTINGS_FILE, Server};
use super::programs::{run, run_with_variables};
use super::render::{BACKUP_KEY_FILE, OPERATOR_KEY_FILE, is_certificate_file, to_toml};
use super::{changes, encrypted_keys, load_balancer, revisions};
use crate::cert::authority::create_directory;
use crate::cluster_dir::{NodeKind, binary_name};
use crate::connection;
use crate::error::Error;
use crate::files::is_present;
use crate::limits::{INSTALL_NOTE_INTERVAL, INSTALL_TIMEOUT, LOG_TAIL_LINES, STATUS_POLL_INTERVAL};
use crate::output::{Record, note, remember_host};
use crate::target::CommonOptions;

const RESTORE_SETTING: &str = "restore";
/// A node reads these settings only when it starts for the first time, so a change needs no
/// restart.
const FIRST_START_SETTINGS: [&str; 2] = ["member", RESTORE_SETTING];
/// The file that marks a running node as outdated, from the first changed file until its restart.
const RESTART_MARKER: &str = "restart-needed";

/// Options of `tercet install`.
#[derive(Debug, clap::Args)]
pub(crate) struct InstallOptions {
    /// The bundle of this host, or - for standard input.
    bundle: PathBuf,
    /// Only show and check what would change. Only the installation itself finds out whether a node
    /// can stop, and whether it starts again.
    #[arg(long)]
    dry_run: bool,
    /// Install the bundle although its folder lacks a change that this host has. That change is
    /// undone.
    #[arg(long)]
    accept_outdated: bool,
    /// Start from this backup. The host must have no data, and all nodes must get the same backup.
    #[arg(long, value_name = "TARGET@NUMBER")]
    restore: Option<String>,
    /// Restart a node even if a shard stops meanwhile, as is needed in a cluster that does not
    /// work.
    #[arg(long)]
    force: bool,
    /// Install the bundle although the name of its host does not resolve to this machine, as behind
    /// NAT.
    #[arg(long)]
    any_host: bool,
    /// Store the keys as encrypted credentials of systemd, which only this host's TPM can open.
    /// Later installations keep that.
    #[arg(long)]
    encrypt_keys: bool,
    /// Only write the keys and the certificate of each node to DIR/queue and DIR/app, as for a
    /// container.
    #[arg(long, value_name = "DIR", conflicts_with_all = ["restore", "force", "encrypt_keys", "dry_run"])]
    unpack: Option<PathBuf>,
}

/// Runs `tercet install`.
pub(crate) async fn install(
    options: &CommonOptions,
    install: InstallOptions,
) -> Result<bool, Error> {
    let text = if install.bundle == Path::new("-") {
        std::io::read_to_string(std::io::stdin())
    } else {
        fs::read_to_string(&install.bundle)
    };
    let bundle = Bundle::parse(&text.map_err(Error::on(&install.bundle))?)?;
    if let Some(folder) = &install.unpack {
        return unpack(options, &bundle, folder);
    }

    check_host(&bundle, &install)?;
    if install.restore.is_some() && bundle.nodes().next().is_none() {
        note("this host runs no node, so --restore has no effect on it");
    }

    let nodes = prepare_nodes(&bundle, &install)?;
    let haproxy = match &bundle.load_balancer {
        Some(files) => Some(load_balancer::prepare(&bundle.host, files)?),
        None => None,
    };

    for node in &nodes {
        show_changes(node.server.unit, &bundle.host, &node.changes);
    }
    if let Some(files) = &haproxy {
        show_changes("haproxy", &bundle.host, &load_balancer::changes(files));
    }

    check_revisions(&bundle, &install)?;
    nodes.iter().try_for_each(NodeInstallation::check_settings)?;
    if install.dry_run {
        note("nothing was changed, because this is a dry run");
        return Ok(true);
    }

    create_public_folder(revisions::HOST_FOLDER)?;
    let mut records = Vec::new();
    for node in nodes {
        let result = node.run(install.force).await?;
        revisions::set_installed(&bundle.revisions)?;
        records.push(result_record(&bundle.host, node.server.unit, &node.name, result));
        if node.server.kind == NodeKind::Queue && encrypted_keys::are_needed(node.server) {
            note(
                "warning: the cluster key is on the same disk as the messages, so a copy of that disk shows them; add \
                 --encrypt-keys, or see docs/operate/encryption.md",
            );
        }
    }
    if let Some(files) = &haproxy {
        write_files(HAPROXY_FOLDER, files, None)?;
        run("systemctl", &["reload-or-restart", "haproxy"])?;
        revisions::set_installed(&bundle.revisions)?;
        records.push(result_record(&bundle.host, "haproxy", "", "reloaded"));
    }

    options.output.list(&records);
    Ok(true)
}

/// Fails unless root runs this command on the host of the bundle.
fn check_host(bundle: &Bundle, options: &InstallOptions) -> Result<(), Error> {
    if !rustix::process::geteuid().is_root() {
        return Err(Error::Other("run this command as root".to_owned()));
    }
    if !options.any_host && !addresses_of(&bundle.host)?.into_iter().any(is_own_address) {
        return Err(Error::Other(format!(
            "this bundle is for {}, which is another machine; install the bundle of this host, or add --any-host",
            bundle.host
        )));
    }
    Ok(())
}

fn prepare_nodes(
    bundle: &Bundle,
    options: &InstallOptions,
) -> Result<Vec<NodeInstallation>, Error> {
    let mut nodes = Vec::new();
    for (server, node) in bundle.nodes() {
        match NodeInstallation::prepare(server, &bundle.host, node, options) {
            Ok(node) => nodes.push(node),
            Err(error) => {
                // If the folder is outdated, that is the better explanation why its node does not
                // fit the data.
                check_revisions(bundle, options)?;
                return Err(error);
            }
        }
    }
    Ok(nodes)
}

fn result_record(host: &str, service: &str, node: &str, result: &str) -> Record {
    Record::default()
        .with("host", host)
        .with("service", service)
        .with("node", node)
        .with("result", result)
}

fn check_revisions(bundle: &Bundle, options: &InstallOptions) -> Result<(), Error> {
    if options.accept_outdated {
        return Ok(());
    }
    revisions::check(&revisions::installed()?, &bundle.revisions)
}

fn show_changes(service: &str, host: &str, changes: &[String]) {
    match changes {
        [] => note(&format!("{service} on {host}: no change")),
        _ => note(&format!("{service} on {host}:\n  {}", changes.join("\n  "))),
    }
}

/// The flags with which root on a queue node names the cluster of that node.
pub(crate) fn flags_for_own_node() -> Option<String> {
    let variables = changes::variables(&read_files(QUEUE.folder).ok()?);
    let address = variables.get("NODE_ADDRESS")?.as_str()?;
    Some(format!(
        "--server {address} --certs {} --key {}",
        QUEUE.folder,
        QUEUE.path(OPERATOR_KEY_FILE)
    ))
}

fn unpack(options: &CommonOptions, bundle: &Bundle, parent: &Path) -> Result<bool, Error> {
    let mut records = Vec::new();
    for (server, node) in bundle.nodes() {
        let folder = parent.join(server.kind.to_string());
        create_directory(&folder)?;

        let folder = folder.display().to_string();
        write_files(&folder, &node.files, None)?;
        let node = server.node_name(node.number);
        records.push(Record::default().with("node", node).with("folder", folder));
    }

    if records.is_empty() {
        return Err(Error::InvalidArgument(format!("{} runs no node", bundle.host)));
    }
    options.output.list(&records);
    Ok(true)
}

/// The installation of one server.
struct NodeInstallation {
    server: &'static Server,
    name: String,
    address: String,
    user_id: u32,
    settings: Table,
    files: Files,
    /// Whether a running node needs a restart.
    is_outdated: bool,
    /// Lines that tell the operator what will change.
    changes: Vec<String>,
}

/// The settings, files and data of a server that are on the host now.
pub(super) struct Installed {
    pub(super) settings: Table,
    pub(super) files: Files,
    pub(super) has_data: bool,
}

impl NodeInstallation {
    /// Works out what the host needs, and changes nothing. Fails if the bundle does not fit the
    /// host's data.
    fn prepare(
        server: &'static Server,
        host: &str,
        node: &NodeBundle,
        options: &InstallOptions,
    ) -> Result<Self, Error> {
        let user_id = run("id", &["-u", server.user]).ok().and_then(|id| id.trim().parse().ok());
        let user_id = user_id.ok_or_else(|| {
            let advice = "install Tercet's Debian package on this host first";
            Error::Other(format!("the user {} does not exist; {advice}", server.user))
        })?;

        let mut settings = node.settings.clone();
        add_proxies(&mut settings, &node.load_balancers)?;
        if let Some(backup) = &options.restore {
            settings.insert(RESTORE_SETTING.to_owned(), backup.clone().into());
        }

        let installed = Installed::read(server, &node.files)?;
        installed.check_data(server, &settings, &node.files)?;
        if installed.has_data && installed.loses_all_keys(BACKUP_KEY_FILE, &node.files) {
            return Err(Error::Other(format!(
                "the new {BACKUP_KEY_FILE} cannot read the present backups; keep the line of {}, and append the new key",
                server.path(BACKUP_KEY_FILE)
            )));
        }

        let mut files = node.files.clone();
        if options.encrypt_keys || encrypted_keys::are_in_use(server)? {
            encrypted_keys::encrypt(server, &mut settings, &mut files)?;
        }

        let is_outdated = installed.differs_from(&settings, &node.files);
        let mut changes = changes::of_settings(&installed.settings, &settings);
        changes.extend(changes::of_files(&installed.files, &node.files));
        if installed.settings.is_empty() {
            changes = vec!["a new node".to_owned()];
        } else if is_outdated {
            changes.push("this needs a restart".to_owned());
        }

        let name = server.node_name(node.number);
        let address = server.grpc_address(host);
        remember_host(&name, &address);
        Ok(Self { server, name, address, user_id, settings, files, is_outdated, changes })
    }

    /// Runs the installed server with `--check` on the new settings. Fails if it rejects them.
    fn check_settings(&self) -> Result<(), Error> {
        let arguments = ["server", "--check", "--config", "/dev/stdin"];
        let variables = changes::variables(&self.files);
        let checked = run_with_variables(
            binary_name(self.server.kind),
            &arguments,
            &to_toml(&self.settings)?,
            &variables,
        );

        let output = match checked {
            Ok(_) => return Ok(()),
            Err(Error::Call { reason, .. }) => reason,
            Err(error) => error.to_string(),
        };

        // The server adds its usage and the name of its input, which do not help here.
        let first_line = output.lines().next().unwrap_or_default();
        let reason = first_line.rsplit("/dev/stdin: ").next().unwrap_or(first_line);
        let reason = reason.trim_start_matches("error: ");
        Err(Error::Other(format!(
            "settings.toml, under [{}]: {reason}\nNothing was changed. Correct it, and write the bundles again",
            self.server.kind
        )))
    }

    /// Installs the node, and starts or restarts it if necessary. Returns the result in words, such
    /// as "restarted".
    async fn run(&self, is_forced: bool) -> Result<&'static str, Error> {
        let Server { unit, folder, .. } = *self.server;
        let is_running = is_active(unit)?;
        let must_start = !is_running || self.is_outdated;
        if is_running && must_start && !is_forced {
            self.wait_until_it_can_stop()?;
        }

        create_public_folder(folder)?;
        let former = read_files(folder)?;
        match self.apply(must_start).await {
            Err(error @ Error::NotReady { .. })
                if is_running && matches!(is_active(unit), Ok(false)) =>
            {
                self.go_back_to(&former)?;
                return Err(Error::Other(format!(
                    "{error}\nnode {} starts again with its former files",
                    self.name
                )));
            }
            result => result?,
        }

        // The backup is loaded. A node that loses its disk later must not load it again.
        let mut settings = self.settings.clone();
        if settings.remove(RESTORE_SETTING).is_some() {
            self.write_settings(&settings)?;
            return Ok("restored");
        }
        Ok(match (must_start, is_running) {
            (true, true) => "restarted",
            (true, false) => "started",
            (false, _) => "updated without a restart",
        })
    }

    fn go_back_to(&self, former: &Files) -> Result<(), Error> {
        write_files(self.server.folder, former, Some(self.user_id))?;
        for name in self.files.keys().filter(|name| !former.contains_key(*name)) {
            let path = PathBuf::from(self.server.path(name));
            fs::remove_file(&path).map_err(Error::on(&path))?;
        }
        encrypted_keys::update_unit(self.server)?;
        run("systemctl", &["restart", self.server.unit]).map(drop)
    }

    /// Writes the files, and waits until the node answers.
    async fn apply(&self, must_start: bool) -> Result<(), Error> {
        let Server { unit, folder, .. } = *self.server;
        let marker = PathBuf::from(self.server.path(RESTART_MARKER));
        if must_start {
            fs::write(&marker, "").map_err(Error::on(&marker))?;
        }

        write_files(folder, &self.files, Some(self.user_id))?;
        encrypted_keys::update_unit(self.server)?;
        self.write_settings(&self.settings)?;
        if encrypted_keys::are_in_use(self.server)? {
            encrypted_keys::remove_clear_keys(self.server)?;
        }

        run("systemctl", &["enable", unit])?;
        if must_start {
            run("systemctl", &["stop", unit])?;
            // If this fails, the wait below shows the log.
            let _ = run("systemctl", &["start", unit]);
            fs::remove_file(&marker).map_err(Error::on(&marker))?;
        }
        self.wait_until_it_answers().await
    }

    fn write_settings(&self, settings: &Table) -> Result<(), Error> {
        let header = "# Written by `tercet install`, which replaces it the next time.\n";
        let files =
            Files::from([(SETTINGS_FILE.to_owned(), header.to_owned() + &to_toml(settings)?)]);
        write_files(self.server.folder, &files, Some(self.user_id))
    }

    /// Runs `tercet node check-stop`. A process has only one identity, and each of the two servers
    /// needs its own, so the check is another process.
    fn wait_until_it_can_stop(&self) -> Result<(), Error> {
        let program = std::env::current_exe().map_err(Error::on(Path::new("tercet")))?;
        let wait = format!("--wait={}s", INSTALL_TIMEOUT.as_secs());
        let cluster = ["--server", &self.address, "--certs", self.server.folder];
        note(&format!("node {} needs a restart; checking that it can stop", self.name));
        let arguments = [&["node", "check-stop", &self.name, &wait], &cluster[..]].concat();

        run(&program.to_string_lossy(), &arguments).map(drop).map_err(|error| {
            Error::Other(format!(
                "{error}\nnode {} was left as it is; repair the cluster first, or add --force",
                self.name
            ))
        })
    }

    async fn wait_until_it_answers(&self) -> Result<(), Error> {
        let Server { unit, folder, .. } = *self.server;
        let is_restore = self.settings.contains_key(RESTORE_SETTING);
        let start = Instant::now();
        let mut next_note = start + INSTALL_NOTE_INTERVAL;

        loop {
            let Err(error) = connection::probe(&self.address, Path::new(folder)).await else {
                return Ok(());
            };
            if !is_active(unit).map_err(Error::after("the files are installed"))? {
                return Err(self.not_ready("has stopped".to_owned()));
            }
            // A restore takes as long as the backup needs.
            if !is_restore && start.elapsed() > INSTALL_TIMEOUT {
                return Err(self.not_ready(format!("does not answer ({error})")));
            }

            if Instant::now() >= next_note {
                note(&format!("waiting for node {}; see: journalctl --unit {unit}", self.name));
                next_note += INSTALL_NOTE_INTERVAL;
            }
            sleep(STATUS_POLL_INTERVAL).await;
        }
    }

    /// The error for a node that has not started, with the end of its log.
    fn not_ready(&self, what: String) -> Error {
        let lines = format!("--lines={LOG_TAIL_LINES}");
        let arguments = ["--no-pager", "--output=cat", &lines, "--unit", self.server.unit];
        let tail = run("journalctl", &arguments).unwrap_or_else(|error| error.to_string());
        Error::NotReady { node: self.name.clone(), what, tail: tail.trim_end().to_owned() }
    }
}

impl Installed {
    /// Reads the settings, and the files with the names of `wanted`. Fails if one cannot be read,
    /// or if the host has data and its settings are damaged.
    fn read(server: &Server, wanted: &Files) -> Result<Self, Error> {
        let mut files = Files::new();
        for name in wanted.keys().map(String::as_str).chain([SETTINGS_FILE, RESTART_MARKER]) {
            let path = PathBuf::from(server.path(name));
            let text = match fs::read_to_string(&path) {
                Ok(text) => Some(text),
                Err(error) if error.kind() == ErrorKind::NotFound => {
                    encrypted_keys::decrypt(server, name)?
                }
                Err(error) => return Err(Error::on(&path)(error)),
            };
            if let Some(text) = text {
                files.insert(name.to_owned(), text);
            }
        }

        let has_data = contains_data(Path::new(server.data))?;
        let settings = files.remove(SETTINGS_FILE).unwrap_or_default().parse::<Table>();
        if has_data && settings.is_err() {
            return Err(Error::Other(format!(
                "{} is damaged, so it is not known which node's data is in {}. Nothing was \
                 changed. If this bundle is for that node, delete the file, and repeat this command",
                server.path(SETTINGS_FILE),
                server.data
            )));
        }
        Ok(Self { settings: settings.unwrap_or_default(), files, has_data })
    }

    /// Fails if the host has data that a node with these settings and files cannot continue.
    pub(super) fn check_data(
        &self,
        server: &Server,
        settings: &Table,
        files: &Files,
    ) -> Result<(), Error> {
        if !self.has_data {
            return Ok(());
        }

        let owner = if self.loses_all_keys(server.data_key_file, files) {
            format!("another cluster, whose {} this bundle would overwrite", server.data_key_file)
        } else if let Some(number) = self.settings.get("node")
            && settings.get("node") != Some(number)
        {
            format!("node {number}, and this bundle is for another node")
        } else if let Some(backup) = settings.get(RESTORE_SETTING)
            && self.settings.get(RESTORE_SETTING) != Some(backup)
        {
            "this node, and a backup can be restored only into an empty one. If it has been restored already, \
             go on with the next host".to_owned()
        } else {
            return Ok(());
        };

        let Server { data, unit, .. } = server;
        Err(Error::Other(format!(
            "{data} has the data of {owner}. Nothing was changed. If that data is no longer needed, run \
             `systemctl stop {unit}`, move the folder away, and repeat this command"
        )))
    }

    /// Whether the new version of the key file `name` contains none of the installed keys.
    fn loses_all_keys(&self, name: &str, files: &Files) -> bool {
        let (Some(old), Some(new)) = (self.files.get(name), files.get(name)) else { return false };
        keys_in(old).is_disjoint(&keys_in(new))
    }

    /// Whether a node that runs with what is installed needs a restart for these settings and
    /// files.
    pub(super) fn differs_from(&self, settings: &Table, files: &Files) -> bool {
        let mut keys = files.iter().filter(|(name, _)| !is_certificate_file(name));
        self.files.contains_key(RESTART_MARKER)
            || lasting_settings(&self.settings) != lasting_settings(settings)
            || keys.any(|(name, text)| self.files.get(name) != Some(text))
    }
}

/// Whether a data folder exists and has content. Fails if it cannot be read.
fn contains_data(folder: &Path) -> Result<bool, Error> {
    if !is_present(folder)? {
        return Ok(false);
    }

    for entry in fs::read_dir(folder).map_err(Error::on(folder))? {
        // The root of a new file system has this entry.
        if entry.map_err(Error::on(folder))?.file_name() != "lost+found" {
            return Ok(true);
        }
    }
    Ok(false)
}

/// The settings that a node reads at every start.
fn lasting_settings(settings: &Table) -> Table {
    let mut settings = settings.clone();
    settings.retain(|name, _| !FIRST_START_SETTINGS.contains(&name));
    settings
}

fn keys_in(text: &str) -> BTreeSet<&str> {
    text.split([',', '\n']).map(str::trim).filter(|key| !key.is_empty()).collect()
}

/// Adds the addresses from which these load balancers connect to the setting `proxy`.
fn add_proxies(settings: &mut Table, load_balancers: &[String]) -> Result<(), Error> {
    let mut addresses = BTreeSet::new();
    for host in load_balancers {
        addresses.extend(addresses_of(host)?);
    }
    // A load balancer on this machine may find the node at any of the machine's addresses.
    if addresses.iter().copied().any(is_own_address) {
        addresses.insert(Ipv4Addr::LOCALHOST.into());
    }

    let mut proxies = match settings.remove("proxy") {
        Some(Value::Array(given)) => given,
        given => Vec::from_iter(given),
    };
    proxies.extend(addresses.iter().map(|address| address.to_string().into()));
    settings.insert("proxy".to_owned(), proxies.into());
    Ok(())
}

fn addresses_of(host: &str) -> Result<Vec<IpAddr>, Error> {
    let resolved = (host, 0).to_socket_addrs().into_iter().flatten();
    let addresses: Vec<IpAddr> = resolved.map(|it| it.ip()).filter(IpAddr::is_ipv4).collect();
    if addresses.is_empty() {
        let advice = "add it to DNS or to /etc/hosts";
        return Err(Error::Other(format!("{host} has no IPv4 address on this machine; {advice}")));
    }
    Ok(addresses)
}

/// Only an address of this machine can be bound.
fn is_own_address(address: IpAddr) -> bool {
    UdpSocket::bind((address, 0)).is_ok()
}

/// Creates a folder that the service's user can enter. Each file in it has its own, stricter mode.
fn create_public_folder(folder: &str) -> Result<(), Error> {
    let folder = Path::new(folder);
    fs::create_dir_all(folder).map_err(Error::on(folder))?;
    fs::set_permissions(folder, Permissions::from_mode(0o755)).map_err(Error::on(folder))
}

/// Whether a service runs. One that waits for its next start after a failure does not. Fails if
/// systemd does not answer, which `systemctl is-active` would not tell from a stopped service.
fn is_active(unit: &str) -> Result<bool, Error> {
    let state = run("systemctl", &["show", "--value", "--property=ActiveState", unit])?;
    Ok(matches!(state.trim(), "active" | "reloading" | "refreshing"))
}

/// The text files in a folder. Fails if one cannot be read, because the return to the former files
/// would delete it.
fn read_files(folder: &str) -> Result<Files, Error> {
    let folder = Path::new(folder);
    let mut files = Files::new();
    for entry in fs::read_dir(folder).map_err(Error::on(folder))? {
        let entry = entry.map_err(Error::on(folder))?;
        let Ok(name) = entry.file_name().into_string() else { continue };

        let text = match fs::read_to_string(entry.path()) {
            Ok(text) => text,
            Err(error) if is_no_text_file(&error) => continue,
            Err(error) => return Err(Error::on(&entry.path())(error)),
        };
        files.insert(name, text);
    }
    Ok(files)
}

fn is_no_text_file(error: &std::io::Error) -> bool {
    matches!(error.kind(), ErrorKind::NotFound | ErrorKind::IsADirectory | ErrorKind::InvalidData)
}

/// Writes files that only `owner`, or else root, can read. All are complete before the first
/// replaces its predecessor, so that a certificate and its key change at nearly the same time.
fn write_files(folder: &str, files: &Files, owner: Option<u32>) -> Result<(), Error> {
    let folder = Path::new(folder);
    let mut written = Vec::new();
    for (name, text) in files {
        let path = folder.join(name);
        let file = write_temporary(folder, text, owner).map_err(Error::on(&path))?;
        written.push((file, path));
    }

    for (file, path) in written {
        file.persist(&path).map_err(|error| Error::on(&path)(error.error))?;
    }
    File::open(folder).and_then(|folder| folder.sync_all()).map_err(Error::on(folder))
}

fn write_temporary(
    folder: &Path,
    text: &str,
    owner: Option<u32>,
) -> std::io::Result<NamedTempFile> {
    let mut file = NamedTempFile::new_in(folder)?;
    file.write_all(text.as_bytes())?;
    fchown(file.as_file(), owner, None)?;
    file.as_file().sync_all()?;
    Ok(file)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn what_cannot_be_read_is_not_taken_for_missing() {
        for name in ["data", "cluster.key.cred"] {
            let directory = tempfile::tempdir().expect("a temporary directory");
            let folder: &'static str = directory.path().display().to_string().leak();
            let data: &'static str = format!("{folder}/data").leak();
            let server = Server { folder, data, ..QUEUE };
            let wanted = Files::from([("cluster.key".to_owned(), "new".to_owned())]);
            assert!(Installed::read(&server, &wanted).is_ok_and(|installed| !installed.has_data));

            let path = directory.path().join(name);
            std::os::unix::fs::symlink(&path, &path).expect("a link to itself");
            assert!(Installed::read(&server, &wanted).is_err(), "{name}");
            assert!(read_files(folder).is_err(), "{name}");
        }
    }

    #[tokio::test]
    async fn a_node_whose_state_is_unknown_is_left_as_it_is() {
        let directory = tempfile::tempdir().expect("a temporary directory");
        let folder: &'static str = directory.path().display().to_string().leak();
        // Every call of `systemctl` fails with this unit.
        let server = Server { folder, unit: "--no-such-option", ..QUEUE };
        let node = NodeInstallation {
            server: Box::leak(Box::new(server)),
            name: "1".to_owned(),
            address: "127.0.0.1:1".to_owned(),
            user_id: rustix::process::geteuid().as_raw(),
            settings: Table::new(),
            files: Files::new(),
            is_outdated: true,
            changes: Vec::new(),
        };

        assert!(Box::pin(node.run(false)).await.is_err());
        assert_eq!(fs::read_dir(folder).expect("the folder is read").count(), 0);
    }

    #[test]
    fn damaged_settings_are_replaced_only_on_a_host_without_data() {
        let directory = tempfile::tempdir().expect("a temporary directory");
        let folder: &'static str = directory.path().display().to_string().leak();
        let data: &'static str = format!("{folder}/data").leak();
        let server = Server { folder, data, ..QUEUE };
        fs::write(server.path(SETTINGS_FILE), "node = 2\n[").expect("the file is written");
        assert!(Installed::read(&server, &Files::new()).is_ok());

        fs::create_dir_all(format!("{data}/log")).expect("the folder is created");
        assert!(Installed::read(&server, &Files::new()).is_err());
    }
}
