//! Installs a cluster on hosts with systemd, as `talosctl gen config` does.
//!
//! ```text
//!  operator's machine                                  each host
//!  tercet cluster init ───> folder ──> HOST.bundle ──> tercet install
//!  tercet cluster bundle ──────┘
//! ```
//! The commands on the left only write files; the operator chooses how a bundle gets to its host. A
//! bundle lacks the key of the certificate authority.

mod changes;
mod encrypted_keys;
mod folder;
mod format;
mod hosts;
mod install;
mod load_balancer;
mod new_authority;
mod programs;
mod render;
mod revisions;

use std::path::{Path, PathBuf};

use tercet_proto::admin::v1::{CreateKeyRequest, KeyGrant};

use self::folder::{Folder, Written};
use self::format::{APP, QUEUE, Server};
use self::hosts::{Hosts, Node, Tier, parse_host};
pub(crate) use self::install::{InstallOptions, flags_for_own_node, install};
use crate::cluster_dir::NodeKind;
use crate::connection::{self, CredentialFiles};
use crate::error::Error;
use crate::files::is_present;
use crate::key;
use crate::limits::MIN_HOSTS;
use crate::output::Record;
use crate::target::{ClusterOptions, CommonOptions};

/// The names of the payment server's queues and topics.
const APP_PATTERNS: [&str; 4] = ["credits-*", "journal-*", "packet-*", "webhooks-*"];

/// The nodes of a new server.
#[derive(Debug, clap::Args)]
struct NewNodes {
    /// Names or IPv4 addresses of the nodes' hosts, with commas; at least three. All hosts and your
    /// machine must reach them by these.
    #[arg(long, required = true, value_name = "HOSTS", value_delimiter = ',', value_parser = parse_host)]
    hosts: Vec<String>,
    /// The zone of each host, such as its rack, in the same order. The cluster then survives the
    /// loss of a zone.
    #[arg(long, value_name = "ZONES", value_delimiter = ',')]
    zones: Vec<String>,
}

/// Options of `tercet cluster init`.
#[derive(Debug, clap::Args)]
pub(crate) struct InitOptions {
    #[command(flatten)]
    nodes: NewNodes,
    /// New folder for all files. Keep it safe: it has the keys of the cluster.
    #[arg(long, value_name = "DIR")]
    out: PathBuf,
    /// Hosts that get the load balancer, with commas. Default: the first of --hosts.
    #[arg(long, value_name = "HOSTS", value_delimiter = ',', value_parser = parse_host)]
    load_balancer: Vec<String>,
    /// Install no load balancer, because you have your own.
    #[arg(long, conflicts_with = "load_balancer")]
    no_load_balancer: bool,
    /// Name under which clients reach the cluster. Default: that of the first load balancer, or
    /// else host.
    #[arg(long, value_name = "HOST", value_parser = parse_host)]
    endpoint: Option<String>,
    /// Your company's certificate for the endpoint: its chain, and then its private key (PEM).
    /// Browsers and SQS clients then need no ca.crt.
    #[arg(long, value_name = "FILE", conflicts_with = "no_load_balancer")]
    certificate: Option<PathBuf>,
    /// Name of your context for the cluster. Default: the name of the folder.
    #[arg(long)]
    name: Option<String>,
}

/// Options of `tercet cluster bundle`.
#[derive(Debug, clap::Args)]
pub(crate) struct BundleOptions {
    /// The folder of `tercet cluster init`.
    folder: PathBuf,
    /// Hosts that get a new node, with commas.
    #[arg(long, value_name = "HOSTS", value_delimiter = ',', value_parser = parse_host)]
    add: Vec<String>,
    /// The zone of each added host, if the cluster has zones.
    #[arg(long, value_name = "ZONES", value_delimiter = ',', requires = "add")]
    zones: Vec<String>,
    /// Hosts whose nodes leave, with commas. A host with a new disk is both removed and added.
    #[arg(long, value_name = "HOSTS", value_delimiter = ',', value_parser = parse_host)]
    remove: Vec<String>,
    /// Hosts that get the load balancer from now on, with commas.
    #[arg(long, value_name = "HOSTS", value_delimiter = ',', value_parser = parse_host)]
    load_balancer: Vec<String>,
    /// Name under which clients reach the queue from now on.
    #[arg(long, value_name = "HOST", value_parser = parse_host, conflicts_with = "app")]
    endpoint: Option<String>,
    /// A new certificate of your company for the load balancer: its chain, and then its private key
    /// (PEM).
    #[arg(long, value_name = "FILE")]
    certificate: Option<PathBuf>,
    /// Take a step in replacing the certificate authority. Install all bundles before the next
    /// step.
    #[arg(long, value_enum, value_name = "STEP")]
    new_authority: Option<new_authority::Step>,
    /// Change the hosts of the payment server instead of those of the queue.
    #[arg(long)]
    app: bool,
}

/// Options of `tercet cluster add-payments`.
#[derive(Debug, clap::Args)]
pub(crate) struct AddPaymentsOptions {
    /// The folder of `tercet cluster init`.
    folder: PathBuf,
    #[command(flatten)]
    nodes: NewNodes,
    /// Hosts that get the load balancer of the phone page, with commas.
    #[arg(long, required = true, value_name = "HOSTS", value_delimiter = ',', value_parser = parse_host)]
    load_balancer: Vec<String>,
    /// Public name of the phone page. Passkeys are bound to it, so it cannot change later.
    #[arg(long, value_name = "HOST", value_parser = parse_host)]
    site: String,
    /// File with a certificate for that name that phones trust: its chain, and then its private key
    /// (PEM).
    #[arg(long, value_name = "FILE")]
    certificate: PathBuf,
}

impl NewNodes {
    fn tier(&self, endpoint: String, load_balancers: Vec<String>) -> Result<Tier, Error> {
        let distinct: std::collections::BTreeSet<&String> = self.hosts.iter().collect();
        if distinct.len() < self.hosts.len().max(MIN_HOSTS) {
            return Err(Error::InvalidArgument(format!(
                "--hosts must name at least {MIN_HOSTS} different hosts, each once; on one machine, run: \
                 tercet dev up"
            )));
        }

        let mut tier = Tier::new(endpoint, load_balancers);
        tier.add(&self.hosts, &self.zones)?;
        Ok(tier)
    }
}

/// Runs `tercet cluster init`.
pub(crate) fn init(options: &CommonOptions, init: InitOptions) -> Result<bool, Error> {
    let first_host = init.nodes.hosts.first().cloned().unwrap_or_default();
    let mut load_balancers = init.load_balancer;
    if load_balancers.is_empty() && !init.no_load_balancer {
        load_balancers.push(first_host.clone());
    }
    let endpoint = init.endpoint.or_else(|| load_balancers.first().cloned()).unwrap_or(first_host);

    let name = init.name.or_else(|| Some(init.out.file_name()?.to_str()?.to_owned()));
    let Some(name) = name.filter(|name| !name.is_empty()) else {
        return Err(Error::InvalidArgument("name the context with --name".to_owned()));
    };

    let hosts = Hosts { name, queue: init.nodes.tier(endpoint, load_balancers)?, app: None };
    hosts.check()?;
    let certificate =
        init.certificate.map(|file| read_certificate(&file, &hosts.queue)).transpose()?;

    let folder = Folder::create(init.out, &hosts)?;
    if let Some(certificate) = certificate {
        folder.set_certificate(&QUEUE, &certificate)?;
    }
    let written = folder.write(&hosts)?;

    let Tier { endpoint, nodes, .. } = &hosts.queue;
    let mut change = Change::default();
    if nodes.iter().any(|node| node.host == *endpoint) {
        change.warnings.push(format!(
            "clients cannot reach the cluster while {endpoint} is down. For production, name all hosts in \
             --load-balancer, and a DNS name for them in --endpoint"
        ));
    }
    report(options, &folder, &hosts, &written, &change);
    Ok(true)
}

/// Runs `tercet cluster bundle`.
pub(crate) fn update(options: &CommonOptions, update: &BundleOptions) -> Result<bool, Error> {
    let (folder, mut hosts) = Folder::open(&update.folder)?;
    let (server, tier) = match (update.app, &mut hosts.app) {
        (false, _) => (&QUEUE, &mut hosts.queue),
        (true, Some(tier)) => (&APP, tier),
        (true, None) => {
            let advice = "add it with: tercet cluster add-payments";
            return Err(Error::Other(format!("this cluster has no payment server; {advice}")));
        }
    };

    let removed = tier.remove(&update.remove)?;
    let is_new_cluster = tier.nodes.is_empty();
    let added = tier.add(&update.add, &update.zones)?;
    if !update.load_balancer.is_empty() {
        tier.load_balancers.clone_from(&update.load_balancer);
    }
    if let Some(endpoint) = &update.endpoint {
        tier.endpoint.clone_from(endpoint);
    }

    let certificate =
        update.certificate.as_ref().map(|file| read_certificate(file, tier)).transpose()?;

    let mut change = if is_new_cluster {
        Change::restore()
    } else {
        Change::of_members(server, &removed, &added)
    };
    for host in update.remove.iter().filter(|host| !update.add.contains(host)) {
        if tier.load_balancers.contains(host) || tier.endpoint == *host {
            change.warnings.push(format!(
                "clients still connect to {host}; if that host is gone, name another with \
                 --load-balancer and --endpoint"
            ));
        }
    }

    // A refused command must leave the secrets as they are.
    let replaced = certificate.is_some().then_some(server.kind);
    let expired = folder.check(&hosts, replaced)?;
    if certificate.is_none() && !expired.is_empty() {
        return Err(Error::Other(expired.join("\n")));
    }
    change.warnings.extend(expired);

    if let Some(step) = update.new_authority {
        new_authority::take_step(&folder, step)?;
    }
    if let Some(certificate) = certificate {
        folder.set_certificate(server, &certificate)?;
    }

    let written = folder.write(&hosts)?;
    report(options, &folder, &hosts, &written, &change);
    Ok(true)
}

/// Runs `tercet cluster add-payments`.
pub(crate) async fn add_payments(
    options: &CommonOptions,
    payments: AddPaymentsOptions,
) -> Result<bool, Error> {
    let (folder, mut hosts) = Folder::open(&payments.folder)?;
    if hosts.app.is_some() {
        let advice = "change its hosts with: tercet cluster bundle --app";
        return Err(Error::Other(format!("this cluster has a payment server; {advice}")));
    }

    let tier = payments.nodes.tier(payments.site, payments.load_balancer)?;
    let certificate = read_certificate(&payments.certificate, &tier)?;
    let warnings = folder.check(&hosts, None)?;
    hosts.app = Some(tier);
    hosts.check()?;

    create_app_key_pair(&folder, &hosts).await?;
    folder.create_app_secrets()?;
    folder.set_certificate(&APP, &certificate)?;
    let written = folder.write(&hosts)?;
    report(options, &folder, &hosts, &written, &Change { warnings, ..Change::default() });
    Ok(true)
}

/// Fails unless the load balancers of `tier` can use the file.
fn read_certificate(file: &Path, tier: &Tier) -> Result<String, Error> {
    if tier.load_balancers.is_empty() {
        return Err(Error::InvalidArgument("--certificate needs a --load-balancer".to_owned()));
    }

    let pem = std::fs::read_to_string(file).map_err(Error::on(file))?;
    match tercet_tls::check_web_certificate(&pem, &tier.endpoint) {
        Ok(_) => Ok(pem),
        Err(reason) => Err(Error::InvalidArgument(format!("{}: {reason}", file.display()))),
    }
}

/// Creates the payment server's key pair in the folder's cluster, unless an interrupted command has
/// done so.
async fn create_app_key_pair(folder: &Folder, hosts: &Hosts) -> Result<(), Error> {
    let file = folder.secret(render::QUEUE_KEY_FILE);
    if is_present(&file)? {
        if std::fs::metadata(&file).map_err(Error::on(&file))?.len() > 0 {
            return Ok(());
        }
        // An interrupted command has left the file empty.
        std::fs::remove_file(&file).map_err(Error::on(&file))?;
    }

    // The folder names the cluster, so its context may be protected.
    crate::safeguard::announce(hosts.name.clone());
    connection::configure(&CredentialFiles {
        key: Some(folder.secret(render::OPERATOR_KEY_FILE)),
        certs: Some(folder.operator()),
    })?;
    let cluster =
        ClusterOptions { server: hosts.queue.grpc_addresses(&QUEUE), ..Default::default() };

    let grants = APP_PATTERNS.map(app_grant).into();
    let request = CreateKeyRequest { grants, name: "payment server".to_owned(), expires_ms: 0 };
    key::create(&cluster.queue_channel().await?, &request, Some(&file)).await?;
    Ok(())
}

fn app_grant(pattern: &str) -> KeyGrant {
    KeyGrant {
        pattern: pattern.to_owned(),
        send: true,
        receive: true,
        manage: true,
        ..KeyGrant::default()
    }
}

/// What the operator has to do besides an installation of all bundles.
#[derive(Debug, Default, PartialEq)]
struct Change {
    /// The hosts that need their bundles before the commands. Empty means all.
    first_hosts: Vec<String>,
    install_flags: &'static str,
    commands: Vec<String>,
    warnings: Vec<String>,
}

impl Change {
    fn restore() -> Self {
        Self {
            install_flags: " --restore TARGET@NUMBER",
            commands: vec!["tercet cluster release".to_owned()],
            warnings: vec![
                "all nodes are new; without --restore they begin an empty cluster".to_owned(),
            ],
            ..Self::default()
        }
    }

    fn of_members(server: &Server, removed: &[Node], added: &[Node]) -> Self {
        let flags = if server.kind == NodeKind::App { "--app --address" } else { "--address" };

        let mut removed = removed.iter();
        let mut commands = Vec::new();
        for node in added {
            commands.push(match removed.next() {
                Some(old) => format!(
                    "tercet node replace {} {flags} {}",
                    name_in_commands(server, old),
                    node.host
                ),
                None => format!("tercet node add {flags} {}", node.host),
            });
        }
        commands.extend(
            removed.map(|old| format!("tercet node remove {}", name_in_commands(server, old))),
        );

        let first_hosts = added.iter().map(|node| node.host.clone()).collect();
        Self { first_hosts, commands, ..Self::default() }
    }

    /// The command that installs the bundle of a host.
    fn install_command(&self, folder: &Folder, host: &str) -> String {
        let flags = self.install_flags;
        let path = folder.path().display();
        format!("ssh root@{host} tercet install -{flags} < {path}/bundles/{host}.bundle")
    }

    /// All commands that the operator runs next, in their order.
    fn steps(&self, folder: &Folder, context: &str, hosts: &[String]) -> Vec<String> {
        let (first, rest): (Vec<_>, Vec<_>) = hosts
            .iter()
            .partition(|host| self.first_hosts.is_empty() || self.first_hosts.contains(host));

        let mut steps = Vec::new();
        steps.extend(first.into_iter().map(|host| self.install_command(folder, host)));
        steps.extend(self.commands.iter().map(|command| format!("{command} --context {context}")));
        steps.extend(rest.into_iter().map(|host| self.install_command(folder, host)));
        steps.push(format!("tercet cluster status --wait 2m --context {context}"));
        steps
    }
}

/// How the suggested commands name a node. A bare host name means that host's queue node, so a
/// payment node is named with its port.
fn name_in_commands(server: &Server, node: &Node) -> String {
    match server.kind {
        NodeKind::Queue => node.host.clone(),
        NodeKind::App => server.grpc_address(&node.host),
    }
}

/// Prints what was written, and the next steps.
fn report(
    options: &CommonOptions,
    folder: &Folder,
    hosts: &Hosts,
    written: &Written,
    change: &Change,
) {
    let path = folder.path().display();
    let steps = change.steps(folder, &hosts.name, &written.hosts);
    let endpoint = render::public_url(&QUEUE, &hosts.queue);
    let clients =
        if folder.secret(QUEUE.web_certificate_file).exists() { "gRPC clients" } else { "clients" };
    let usage = if written.is_current_context { "in use" } else { "saved" };
    let balancers = hosts.tiers().flat_map(|(_, tier)| tier.load_balancers.clone());
    let balancers = balancers.collect::<Vec<_>>().join(", ");
    let haproxy =
        if balancers.is_empty() { String::new() } else { format!(", and HAProxy on {balancers}") };

    let text = format!(
        "The bundles are written, with certificates for a year. The context {} is {usage}.
  endpoint    {endpoint}; {clients} need {path}/ca.crt
  settings    {path}/settings.toml
  Prometheus  {path}/prometheus/scrape.yml
Keep {path} in Git, which leaves out the secrets. Keep {path}/secrets in a safe place: without it, no message and no
backup can be read.

With Tercet's package installed on each host{haproxy}, run:
  {}",
        hosts.name,
        steps.join("\n  ")
    );

    let record = Record::default().with("context", hosts.name.as_str()).with("endpoint", endpoint);
    options.output.result(&text, &record.with("hosts", written.hosts.clone()).with("steps", steps));
    for warning in &change.warnings {
        crate::output::note(&format!("warning: {warning}"));
    }
}

#[cfg(test)]
mod tests;
