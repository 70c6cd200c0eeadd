//! Selects the cluster that a command talks to, and finds its nodes. The first of these that
//! applies is used:
//!
//! ```text
//!  1. --server HOST:PORT, --context NAME or --dir DIR (only one of them may be given)
//!  2. TERCET_SERVER, TERCET_CONTEXT or TERCET_DIR
//!  3. the current context, as chosen by `tercet context use`
//!  4. the local cluster in ./tercet-local, if there is one
//!  5. `tercet dev` on its default port
//! ```
//! The command never guesses between a context and a local server: 3 is refused if 4 or 5 exists
//! too.
//!
//! One node of a remote cluster is enough: the others are discovered through it.

use std::collections::{BTreeMap, BTreeSet};
use std::net::{Ipv4Addr, SocketAddr};
use std::path::PathBuf;
use std::sync::OnceLock;

use futures::future::join_all;
use tercet_admin::FORMAT_VERSION;
use tercet_admin::health::other_format_version;
use tercet_admin::problem_list::quoted;
use tercet_client::Client;
use tercet_proto::admin::v1::admin_client::AdminClient;
use tercet_proto::admin::v1::{StatusReply, StatusRequest};
use tercet_proto::credentials::Authorized;
use tokio::net::{TcpStream, lookup_host};
use tokio::time::timeout;

use crate::admin::{self, StatusError};
use crate::cluster_dir::{ClusterDir, ClusterFile, DEFAULT_DIR, NodeEntry, NodeKind};
use crate::connection::{self, CredentialFiles};
use crate::context::Contexts;
use crate::error::Error;
use crate::limits::{CALL_TIMEOUT, DEV_GRPC_PORT, DEV_PROBE_TIMEOUT, STATUS_TIMEOUT};
use crate::local;
use crate::output::{Output, remember_host};
use crate::safeguard;

/// The current context when the command began. `tercet context use` in another terminal must not
/// send the later steps of a long command to another cluster.
static CURRENT_CONTEXT: OnceLock<Option<String>> = OnceLock::new();

/// Options of every command.
#[derive(Clone, Debug, Default, clap::Args)]
pub struct CommonOptions {
    /// The cluster.
    #[command(flatten)]
    pub cluster: ClusterOptions,
    /// Format of the results.
    #[arg(short, long, value_enum, default_value_t, global = true)]
    pub output: Output,
}

/// Names a cluster, and the credentials for it.
#[derive(Clone, Debug, Default, clap::Args)]
#[command(next_help_heading = "Cluster")]
pub struct ClusterOptions {
    /// gRPC address of a node; the other nodes are discovered through it. Repeatable.
    /// [env: TERCET_SERVER, with commas]
    #[arg(long, value_name = "HOST:PORT", global = true)]
    pub(crate) server: Vec<String>,
    /// Cluster saved with `tercet context set` [env: TERCET_CONTEXT].
    #[arg(long, value_name = "NAME", global = true)]
    pub(crate) context: Option<String>,
    /// Directory of a local cluster [env: TERCET_DIR] [default: ./tercet-local].
    #[arg(long, value_name = "DIR", global = true)]
    pub(crate) dir: Option<PathBuf>,
    /// The certificate or key pair to use.
    #[command(flatten)]
    pub credentials: CredentialFiles,
}

/// Where the nodes of a cluster are listed.
#[derive(Debug, PartialEq)]
pub(crate) enum Location {
    Servers(Vec<String>),
    Context(String),
    /// The context of `tercet context use`. Nothing in the command or its environment names it.
    CurrentContext(String),
    Directory(PathBuf),
    /// The test server on its default port.
    Dev,
}

impl Location {
    /// What prompts and changes call the cluster.
    fn name(&self) -> String {
        match self {
            Self::Servers(servers) => servers.join(", "),
            Self::Context(name) | Self::CurrentContext(name) => name.clone(),
            Self::Directory(path) => path.display().to_string(),
            Self::Dev => "the test server".to_owned(),
        }
    }
}

impl ClusterOptions {
    /// The directory for a local cluster.
    pub(crate) fn directory(&self) -> PathBuf {
        let from_environment = std::env::var_os("TERCET_DIR").map(PathBuf::from);
        self.dir.clone().or(from_environment).unwrap_or_else(|| DEFAULT_DIR.into())
    }

    /// The flags of this command that select its cluster and its credentials, for a shell.
    pub(crate) fn flags(&self) -> String {
        let CredentialFiles { key, certs } = &self.credentials;
        let mut flags: Vec<_> = self.server.iter().map(|it| ("server", it.clone())).collect();
        flags.extend(self.context.clone().map(|name| ("context", name)));
        for (flag, path) in [("dir", &self.dir), ("key", key), ("certs", certs)] {
            flags.extend(path.as_ref().map(|path| (flag, path.display().to_string())));
        }

        let flags = flags.iter().map(|(flag, value)| format!("--{flag} {}", quoted(value)));
        flags.collect::<Vec<_>>().join(" ")
    }

    fn location(
        &self,
        from_environment: Option<Location>,
        current_context: Option<String>,
        has_local_cluster: bool,
    ) -> Result<Location, Error> {
        let mut given = Vec::new();
        if !self.server.is_empty() {
            given.push(Location::Servers(self.server.clone()));
        }
        given.extend(self.context.clone().map(Location::Context));
        given.extend(self.dir.clone().map(Location::Directory));
        if given.len() > 1 {
            let reason = "--server, --context and --dir each name a cluster: use only one of them";
            return Err(Error::Other(reason.to_owned()));
        }

        if let Some(location) = given.pop().or(from_environment) {
            return Ok(location);
        }
        match (current_context, has_local_cluster) {
            (Some(context), true) => Err(ambiguity(
                &context,
                &format!("{DEFAULT_DIR} holds a local cluster"),
                &format!("--dir {DEFAULT_DIR}"),
            )),
            (Some(context), false) => Ok(Location::CurrentContext(context)),
            (None, true) => Ok(Location::Directory(DEFAULT_DIR.into())),
            (None, false) => Ok(Location::Dev),
        }
    }

    fn resolve(&self, contexts: &Contexts) -> Result<Location, Error> {
        let servers =
            variable("TERCET_SERVER").map(|it| it.split(',').map(str::to_owned).collect());
        let context = variable("TERCET_CONTEXT").map(Location::Context);
        let directory = variable("TERCET_DIR").map(|path| Location::Directory(path.into()));
        if context.is_some()
            && (servers.is_some() || directory.is_some())
            && !self.has_cluster_flag()
        {
            let reason = "TERCET_CONTEXT names a cluster, and so does TERCET_SERVER or TERCET_DIR; unset one";
            return Err(Error::Other(reason.to_owned()));
        }

        let from_environment = servers.map(Location::Servers).or(context).or(directory);
        let has_local_cluster = ClusterDir::has_cluster(DEFAULT_DIR.as_ref());
        let current = CURRENT_CONTEXT.get_or_init(|| contexts.current.clone()).clone();
        self.location(from_environment, current, has_local_cluster)
    }

    /// Selects the cluster, so that prompts can name it. Fails if it is not clear which one is
    /// meant, or if it is protected against this command.
    pub(crate) async fn select(&self) -> Result<Location, Error> {
        let contexts = Contexts::read()?;
        let location = self.resolve(&contexts)?;
        // Only the first selection is checked, and not each poll.
        if safeguard::cluster_name().is_some() {
            return Ok(location);
        }

        if let Location::Context(name) | Location::CurrentContext(name) = &location {
            let context = contexts.find(name)?;
            let dev = SocketAddr::from((Ipv4Addr::LOCALHOST, DEV_GRPC_PORT));
            if matches!(location, Location::CurrentContext(_))
                && is_other_test_server(dev, &context.servers).await
            {
                return Err(ambiguity(name, "a test server runs here", &format!("--server {dev}")));
            }
            if self.context.is_none() {
                safeguard::check_urls(name, context)?;
                if context.protected {
                    safeguard::check_implied_protected_context(name)?;
                }
            }
        }
        if let Location::Servers(servers) = &location
            && let Some(name) = contexts.protected_at(servers)
        {
            safeguard::check_implied_protected_context(name)?;
        }

        // Without flags, a suggested command would select the default cluster, which may be another
        // one.
        if Self::default().resolve(&contexts).is_ok_and(|it| it != Location::Dev) {
            safeguard::set_flags_of_hints(self.flags());
        }
        safeguard::announce(location.name());
        Ok(location)
    }

    /// The directory of the selected local cluster. Fails if the selected cluster is remote or does
    /// not exist.
    pub(crate) fn local(&self) -> Result<ClusterDir, Error> {
        match self.resolve(&Contexts::read()?)? {
            Location::Directory(directory) => ClusterDir::open(&directory),
            _ => Err(Error::NotLocal),
        }
    }

    /// The nodes of the cluster. Fails if there is no such cluster, if no node responds, or if
    /// the cluster has another format version.
    pub async fn nodes(&self) -> Result<ClusterFile, Error> {
        match self.select().await? {
            Location::Directory(path) => {
                let directory = ClusterDir::open(&path)?;
                let cluster = directory.cluster()?;
                local::check_format_version(&directory, &cluster)?;

                // The user has not named this cluster, and may mean another one.
                let is_implied = self.dir.is_none() && path.as_os_str() == DEFAULT_DIR;
                if is_implied && local::is_stopped(&directory, &cluster) {
                    return Err(Error::Other(format!(
                        "the local cluster in {DEFAULT_DIR} is stopped; start it with `tercet dev \
                         up`, delete the directory, or name a cluster with --server or --context"
                    )));
                }
                Ok(cluster)
            }
            Location::Servers(servers) => {
                connection::configure(&CredentialFiles::default())?;
                discover(&servers).await
            }
            Location::Context(name) | Location::CurrentContext(name) => {
                let contexts = Contexts::read()?;
                let context = contexts.find(&name)?;
                connection::configure(&context.credentials)?;
                discover(&context.servers).await
            }
            Location::Dev => {
                connection::configure_for_dev()?;
                discover(&[format!("127.0.0.1:{DEV_GRPC_PORT}")]).await.map_err(|error| {
                    if let Some(flags) = crate::bundle::flags_for_own_node() {
                        return Error::Other(format!(
                            "no cluster is named; for that of this host, add: {flags}"
                        ));
                    }
                    Error::Other(format!(
                        "{error}; start a test server with `tercet dev`, or name a cluster with \
                         --server, --context or --dir"
                    ))
                })
            }
        }
    }

    /// A connection to the first queue node that can be reached.
    pub(crate) async fn queue_channel(&self) -> Result<Authorized, Error> {
        let cluster = self.nodes().await?;
        let mut last_error = Err(Error::Other("the cluster has no queue nodes".to_owned()));
        for node in cluster.of(NodeKind::Queue) {
            match connection::connected(&node.grpc).await {
                Ok(channel) => return Ok(channel),
                Err(error) => last_error = Err(error),
            }
        }
        last_error
    }

    /// A client of the cluster's queues.
    pub(crate) async fn queue_client(&self) -> Result<Client, Error> {
        let Location::Servers(servers) = self.select().await? else {
            return client_of(self.nodes().await?.addresses(NodeKind::Queue));
        };

        connection::configure(&CredentialFiles::default())?;
        match discover(&servers).await {
            Ok(nodes) => client_of(nodes.addresses(NodeKind::Queue)),
            Err(_) if is_public_address(&servers[0]).await => client_of(servers),
            Err(error) => Err(error),
        }
    }

    /// Whether a flag or a variable names the cluster.
    pub(crate) fn names_cluster(&self) -> bool {
        let mut variables = ["TERCET_SERVER", "TERCET_CONTEXT", "TERCET_DIR"]
            .into_iter()
            .filter_map(std::env::var_os);
        self.has_cluster_flag() || variables.any(|value| !value.is_empty())
    }

    const fn has_cluster_flag(&self) -> bool {
        !self.server.is_empty() || self.context.is_some() || self.dir.is_some()
    }
}

/// The value of an environment variable, unless it is empty.
fn variable(name: &str) -> Option<String> {
    std::env::var(name).ok().filter(|value| !value.is_empty())
}

/// A client of these addresses, with the chosen credentials.
pub(crate) fn client_of(
    addresses: impl IntoIterator<Item = impl Into<String>>,
) -> Result<Client, Error> {
    let mut config = connection::client_config(addresses);
    config.call_timeout = CALL_TIMEOUT;
    Client::new(config).map_err(Error::call("connect"))
}

/// Whether `address` is the public gRPC address of a node. That address serves the queues, but not
/// the `Admin` service that lists the nodes.
async fn is_public_address(address: &str) -> bool {
    let Ok(channel) = connection::authorized(address) else { return false };
    let reply = timeout(STATUS_TIMEOUT, AdminClient::new(channel).status(StatusRequest {})).await;
    matches!(reply, Ok(Err(status)) if status.code() == tonic::Code::Unimplemented)
}

/// The error for a command that could mean the current `context`, or what `other_flag` selects.
fn ambiguity(context: &str, other: &str, other_flag: &str) -> Error {
    Error::Other(format!(
        "the current context is {context}, and {other}; choose one with --context {context} or \
         {other_flag}, or leave the context with: tercet context use --none"
    ))
}

/// Whether a test server listens at `address`, and is not one of `servers`.
async fn is_other_test_server(address: SocketAddr, servers: &[String]) -> bool {
    let probe = async {
        if TcpStream::connect(address).await.is_err() {
            return false;
        }

        for server in servers {
            let mut resolved = lookup_host(server.as_str()).await.into_iter().flatten();
            if resolved.any(|it| it.port() == address.port() && is_of_this_machine(it)) {
                return false;
            }
        }

        connection::accepts_test_key(&address.to_string()).await
    };

    // Something listens and does not answer, as a test server does that is stopped in its terminal.
    timeout(DEV_PROBE_TIMEOUT, probe).await.unwrap_or(true)
}

/// Only an address of this machine can be bound.
fn is_of_this_machine(address: SocketAddr) -> bool {
    std::net::UdpSocket::bind((address.ip(), 0)).is_ok()
}

/// Collects all pages of a list. `fetch_page` gets a cursor, which is empty for the first page. It
/// returns the items and the next cursor, which is empty after the last page.
pub(crate) async fn all_pages<T, E, F>(fetch_page: impl Fn(String) -> F) -> Result<Vec<T>, E>
where
    F: Future<Output = Result<(Vec<T>, String), E>>,
{
    let mut items = Vec::new();
    let mut after = String::new();
    loop {
        let (page_items, next) = fetch_page(after).await?;
        items.extend(page_items);
        if next.is_empty() {
            return Ok(items);
        }
        after = next;
    }
}

/// Discovers the nodes of a cluster again on each poll. While discovery fails, the last known list
/// of nodes is used.
#[derive(Debug)]
pub(crate) struct PolledCluster<'a> {
    options: &'a ClusterOptions,
    nodes: ClusterFile,
}

impl<'a> PolledCluster<'a> {
    pub(crate) async fn new(options: &'a ClusterOptions) -> Result<Self, Error> {
        Ok(Self { options, nodes: options.nodes().await? })
    }

    /// Refreshes the list of nodes and returns it.
    pub(crate) async fn nodes(&mut self) -> &ClusterFile {
        if let Ok(now) = self.options.nodes().await {
            let before = std::mem::take(&mut self.nodes);
            self.nodes = ClusterFile {
                queue: current_or_previous(before.queue, now.queue),
                app: current_or_previous(before.app, now.app),
                ..now
            };
        }
        &self.nodes
    }
}

/// Chooses between the previous and the newly discovered nodes of one kind. If none of them
/// responds, discovery yields only addresses without names, and the previous list is kept.
fn current_or_previous(before: Vec<NodeEntry>, now: Vec<NodeEntry>) -> Vec<NodeEntry> {
    let are_all_unnamed = !now.is_empty() && now.iter().all(|entry| entry.node == entry.grpc);
    if are_all_unnamed && !before.is_empty() { before } else { now }
}

/// All nodes that the nodes at these addresses report. Fails if none of them responds.
async fn discover(servers: &[String]) -> Result<ClusterFile, Error> {
    let entries: Vec<NodeEntry> = servers.iter().map(|server| entry(server, server)).collect();
    let mut replies = join_all(entries.iter().map(admin::fetch_status)).await;
    if has_silent_kind(servers, &replies) {
        replies = join_all(entries.iter().map(admin::wait_for_status)).await;
    }
    check_format_version(replies.iter().flatten())?;

    let mut cluster = ClusterFile::default();
    let mut reasons = Vec::new();
    let mut unreachable = Vec::new();
    let mut are_members_known = false;
    let mut needs_valid_key = false;
    let mut is_declined = false;
    for (reply, server) in replies.into_iter().zip(servers) {
        match reply {
            Ok(status) => {
                are_members_known |= status.shards.iter().any(|shard| !shard.members.is_empty());
                add_reported_nodes(&mut cluster, &status, server);
            }
            Err(error) => {
                needs_valid_key |= error.needs_valid_key();
                is_declined |= error.is_declined();
                reasons.push(format!("{server}: {error}"));
                unreachable.push(server);
            }
        }
    }

    if cluster.nodes().next().is_none() {
        let reason = reasons.join("; ");
        if needs_valid_key {
            return Err(Error::Other(format!("{reason}; name a valid one with --key FILE")));
        }
        if is_declined {
            return Err(Error::Other(reason));
        }
        return Err(Error::Other(format!("no node responds: {reason}")));
    }

    cluster.app.iter().for_each(|node| connection::mark_as_app(&node.grpc));
    add_unreachable(&mut cluster, &unreachable, are_members_known);
    Ok(cluster)
}

/// Whether the queue nodes or the payment nodes among `servers` may all have missed a poll. One
/// node of a kind reports the others, so a command need not wait for those. The kind of a silent
/// server is known only by its port.
fn has_silent_kind(servers: &[String], replies: &[Result<StatusReply, StatusError>]) -> bool {
    let mut known_ports = BTreeSet::new();
    for (server, reply) in servers.iter().zip(replies) {
        let Ok(status) = reply else { continue };
        known_ports.insert(port_of(server));
        for member in status.shards.iter().flat_map(|shard| &shard.members) {
            known_ports.insert(port_of(&member.grpc));
        }
    }

    servers.iter().any(|server| !known_ports.contains(&port_of(server)))
}

/// Fails if all these nodes have another format version. A command would misread their replies. If
/// only some have, the commands must work, so that health can name those nodes.
fn check_format_version<'a>(statuses: impl Iterator<Item = &'a StatusReply>) -> Result<(), Error> {
    let versions: Option<Vec<u32>> = statuses.map(other_format_version).collect();
    let Some(found) = versions.as_deref().and_then(<[u32]>::first) else { return Ok(()) };
    Err(Error::Other(format!(
        "the nodes have format version {found}, but this build has version {FORMAT_VERSION}: use \
         the tercet of the nodes' build"
    )))
}

/// Adds the servers that did not respond and that no node has reported.
///
/// Such a server may be a queue node or an app node (payment server). A responding node reports all
/// members of its own kind, so an unreported server must be of the other kind. The exception is a
/// new cluster: its shards have no members until all its nodes have started. Then the server is
/// taken to be of the kind that responded.
fn add_unreachable(cluster: &mut ClusterFile, servers: &[&String], are_members_known: bool) {
    let lacks_queue = cluster.queue.is_empty();
    let lacks_app = cluster.app.is_empty();
    let is_app = if are_members_known { lacks_app } else { lacks_queue };
    let ports: Vec<Option<String>> = cluster.nodes().map(|(_, node)| port_of(&node.grpc)).collect();

    for server in servers {
        // With the port of the others it is of their kind, and has not joined yet or has left.
        if are_members_known && ports.contains(&port_of(server)) {
            continue;
        }
        if cluster.nodes().all(|(_, node)| node.grpc != **server) && (lacks_queue || lacks_app) {
            let list = if is_app { &mut cluster.app } else { &mut cluster.queue };
            list.push(entry(server, server));
        }
    }
}

fn port_of(address: &str) -> Option<String> {
    address.rsplit_once(':').map(|(_, port)| port.to_owned())
}

fn entry(name: &str, grpc: &str) -> NodeEntry {
    NodeEntry { node: name.to_owned(), grpc: grpc.to_owned(), ..NodeEntry::default() }
}

/// Adds a node that responded at `server`, and the members of its shards.
fn add_reported_nodes(cluster: &mut ClusterFile, status: &StatusReply, server: &str) {
    let mut addresses: BTreeMap<String, String> = BTreeMap::new();
    for member in status.shards.iter().flat_map(|shard| &shard.members) {
        addresses.insert(member.node.clone(), member.grpc.clone());
    }
    addresses.entry(status.node.clone()).or_insert_with(|| server.to_owned());

    // A payment node must not name the nodes that get the key pair.
    let kind =
        if connection::is_app(server) { NodeKind::App } else { NodeEntry::kind_of(&status.node) };
    let list = cluster.of_mut(kind);
    for (node, grpc) in addresses {
        if !list.iter().any(|listed| listed.node == node) {
            remember_host(&node, &grpc);
            list.push(entry(&node, &grpc));
        }
    }

    // Sorting by length first puts node 10 after node 9.
    list.sort_by_key(|entry| (entry.node.len(), entry.node.clone()));
}

#[cfg(test)]
mod tests {
    use tercet_proto::admin::v1::{Member, ShardStatus};

    use super::*;

    #[test]
    fn discovery_waits_only_if_no_node_of_a_kind_responds() {
        let member = Member { grpc: "three:3".to_owned(), ..Member::default() };
        let shard = ShardStatus { members: vec![member], ..ShardStatus::default() };
        let status = StatusReply { shards: vec![shard], ..StatusReply::default() };
        let replies = [Ok(status), Err(StatusError::TimedOut)];

        for (silent, expected) in [("two:1", false), ("three:3", false), ("one:2", true)] {
            let servers = ["one:1", silent].map(str::to_owned);
            assert_eq!(has_silent_kind(&servers, &replies), expected, "{silent}");
        }
    }

    #[test]
    fn an_unreachable_server_of_a_new_queue_cluster_is_a_queue_node() {
        for (server, are_members_known, expected) in
            [("two:1", false, (2, 0)), ("two:2", true, (1, 1)), ("two:1", true, (1, 0))]
        {
            let queue = vec![entry("1", "one:1")];
            let mut cluster = ClusterFile { queue, ..ClusterFile::default() };
            add_unreachable(&mut cluster, &[&server.to_owned()], are_members_known);
            assert_eq!((cluster.queue.len(), cluster.app.len()), expected);
        }
    }

    #[test]
    fn a_cluster_of_another_build_is_refused() {
        let own = u32::from(FORMAT_VERSION);
        for (versions, is_accepted) in
            [(vec![0, 0], false), (vec![own + 1], false), (vec![0, own], true), (vec![], true)]
        {
            let statuses: Vec<StatusReply> = versions
                .iter()
                .map(|version| StatusReply { format_version: *version, ..StatusReply::default() })
                .collect();
            assert_eq!(check_format_version(statuses.iter()).is_ok(), is_accepted, "{versions:?}");
        }
    }

    #[test]
    fn one_node_is_enough_to_discover_the_others() {
        let member = |node: &str| Member {
            node: node.to_owned(),
            grpc: format!("h{node}:1"),
            ..Member::default()
        };
        let shard = ShardStatus {
            members: ["1", "2", "10"].map(member).to_vec(),
            ..ShardStatus::default()
        };
        let status =
            StatusReply { node: "7".to_owned(), shards: vec![shard], ..StatusReply::default() };
        let mut cluster = ClusterFile::default();
        add_reported_nodes(&mut cluster, &status, "seven:1");
        add_reported_nodes(&mut cluster, &status, "seven:1");
        let found: Vec<_> =
            cluster.queue.iter().map(|node| (node.node.as_str(), node.grpc.as_str())).collect();
        assert_eq!(found, [("1", "h1:1"), ("2", "h2:1"), ("7", "seven:1"), ("10", "h10:1")]);
        assert!(cluster.app.is_empty());
    }

    #[test]
    fn nodes_keep_their_names_while_none_of_their_kind_answers() {
        let (silent, one, two) = (entry("h1:1", "h1:1"), entry("1", "h1:1"), entry("2", "h2:1"));
        let both = || vec![one.clone(), two.clone()];
        assert_eq!(current_or_previous(both(), vec![silent.clone()]), both());
        let removed = vec![two.clone()];
        assert_eq!(current_or_previous(both(), removed.clone()), removed);
        assert_eq!(current_or_previous(vec![silent.clone()], both()), both());
        assert_eq!(current_or_previous(Vec::new(), vec![silent.clone()]), [silent]);
        assert!(current_or_previous(both(), Vec::new()).is_empty());
    }

    #[test]
    fn a_flag_comes_before_the_environment_and_the_current_context() {
        let empty = tempfile::tempdir().expect("a temporary directory");
        let name = |name: &str| Some(name.to_owned());
        let server = ClusterOptions { server: vec!["h:1".to_owned()], ..ClusterOptions::default() };
        let context = ClusterOptions { context: name("a"), ..ClusterOptions::default() };
        let dir = ClusterOptions { dir: Some(empty.path().into()), ..ClusterOptions::default() };
        let locate = |options: &ClusterOptions| {
            options.location(name("env").map(Location::Context), name("current"), true)
        };
        assert_eq!(locate(&server).ok(), Some(Location::Servers(vec!["h:1".to_owned()])));
        assert_eq!(locate(&context).ok(), Some(Location::Context("a".to_owned())));
        assert_eq!(locate(&dir).ok(), Some(Location::Directory(empty.path().into())));
        let none = ClusterOptions::default();
        assert_eq!(locate(&none).ok(), Some(Location::Context("env".to_owned())));
        let both = ClusterOptions { context: name("a"), ..server };
        let error = locate(&both).expect_err("two clusters are named");
        assert!(error.to_string().contains("only one"), "{error}");
    }

    #[test]
    fn the_command_does_not_guess_between_a_context_and_a_local_cluster() {
        let current = || Some("prod".to_owned());
        for (context, has_local_cluster, expected) in [
            (None, false, Some(Location::Dev)),
            (None, true, Some(Location::Directory(DEFAULT_DIR.into()))),
            (current(), false, current().map(Location::CurrentContext)),
            (current(), true, None),
        ] {
            let location = ClusterOptions::default().location(None, context, has_local_cluster);
            assert_eq!(location.ok(), expected);
        }
    }

    #[tokio::test]
    async fn a_polled_cluster_keeps_its_nodes_while_the_named_one_is_down() {
        // Port 1 refuses connections.
        let options =
            ClusterOptions { server: vec!["127.0.0.1:1".to_owned()], ..ClusterOptions::default() };
        assert!(PolledCluster::new(&options).await.is_err());
        let nodes = ClusterFile {
            queue: vec![entry("1", "127.0.0.1:1"), entry("2", "h2:1")],
            ..ClusterFile::default()
        };
        let mut polled = PolledCluster { options: &options, nodes: nodes.clone() };
        assert_eq!(polled.nodes().await, &nodes);
    }
}
