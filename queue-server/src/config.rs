//! The command line of a queue node.

use std::collections::BTreeMap;
use std::net::SocketAddr;
use std::path::PathBuf;
use std::time::Duration;

use clap::Parser;
use tercet_admin::placement::REPLICAS;
use tercet_backup::limits::MIN_INTERVAL;
use tercet_backup::{BackupError, BackupKeys, BackupName, Location};
use tercet_config::parse_member;
use tercet_machine::FeatureLevel;
use tercet_monitoring::PublicAddress;
use tercet_net::{Listener, ListenerError, ListenerFlags, check_listeners};
use tercet_proto::controls::parse_duration;
use tercet_replica::RowStoreMemory;
use tercet_telemetry::TelemetryArgs;

use crate::oidc::IssuerConfig;

/// Why the settings of a node contradict each other, or are unsafe.
#[derive(Debug, thiserror::Error)]
pub(crate) enum ConfigError {
    #[error("node {0} is not among the members; add --member {0}=ADDRESS")]
    NotMember(u64),
    #[error("two --member flags have the same id; give each node its own")]
    DuplicateMember,
    #[error("--backup-with needs --backup-target")]
    NoBackupTarget,
    #[error("several --oidc-issuer flags have console=, but people can sign in at only one issuer")]
    SeveralConsoleIssuers,
    #[error(transparent)]
    UnsafeListener(#[from] ListenerError),
    #[error(
        "messages are encrypted, so the node needs --cluster-key: the file of the other nodes, or for a new \
         cluster a private file with the output of: openssl rand -hex 32"
    )]
    NoClusterKey,
}

/// Why the value of a flag is invalid.
#[derive(Debug, thiserror::Error)]
enum InvalidFlag {
    #[error("expected http[s]://HOST[:PORT][/PATH]")]
    BaseUrl,
    #[error("{0}")]
    Duration(Box<dyn std::error::Error + Send + Sync>),
    #[error("expected at least 1s")]
    TooShort,
    #[error("expected 3 or 5")]
    Replicas,
}

/// Run a node of a cluster. Every message is stored on three nodes, and acknowledged when a
/// majority has fsynced it.
#[derive(Clone, Debug, Parser)]
#[command(
    name = "server",
    version,
    after_help = "Examples:
  tercet server --node 1 --data /var/lib/tercet --member 1=127.0.0.1:7101 --keyless --local-key
  tercet server --config /etc/tercet/queue/server.toml"
)]
pub struct Config {
    /// Id of this node, from 1. Never use it again after the node's data is lost.
    #[arg(long, value_parser = clap::value_parser!(u64).range(1..))]
    pub node: u64,
    /// Name of the cluster, which the console shows. Default: the address at which the console is
    /// opened.
    #[arg(long, value_name = "NAME")]
    pub cluster_name: Option<String>,
    /// Folder for the data of this node.
    #[arg(long)]
    pub data: PathBuf,
    /// Address for gRPC within the cluster: the other nodes, and operators.
    /// Default: this node's address among the members.
    #[arg(long)]
    pub grpc: SocketAddr,
    /// Address for the gRPC calls of applications, usually behind a load balancer. They need a key
    /// pair or a role, and no certificate. Default: none.
    #[arg(long)]
    pub public_grpc: Option<SocketAddr>,
    /// Address for HTTP: the APIs of SQS and CMQ, health, readiness, metrics and the console.
    /// Metrics need the bearer token in TERCET_METRICS_TOKEN.
    /// Default: the gRPC address, with a port that is 100 higher.
    #[arg(long)]
    pub http: SocketAddr,
    /// Address for CMQ's TCP protocol. Default: none.
    #[arg(long)]
    pub tcp: Option<SocketAddr>,
    /// Address of CMQ's TCP protocol that is advertised to clients. Once per node.
    /// Default: this node's own.
    #[arg(long = "tcp-route")]
    pub tcp_routes: Vec<String>,
    /// Push to HTTP subscribers at addresses of this kind, besides public ones. May be given more
    /// than once. `loopback` is for local clusters.
    #[arg(long, value_enum)]
    pub push_allow: Vec<PushAllow>,
    /// File with certificate authorities (PEM) that are trusted for https subscribers, besides the
    /// system's. May be given more than once.
    #[arg(long)]
    pub push_ca: Vec<PathBuf>,
    /// URL by which clients reach the cluster's HTTP address. The nodes probe it, and the links in
    /// notifications of SNS begin with it. Default: this node's own, which is not probed.
    #[arg(long, value_name = "URL", value_parser = parse_base_url)]
    pub public_url: Option<String>,
    /// Port at which the load balancer serves gRPC. `tercet run` finds it through the endpoint of
    /// SQS. Default: that of --public-grpc, or else of --grpc.
    #[arg(long, value_name = "PORT")]
    pub advertised_grpc_port: Option<u16>,
    /// URL that notifications of SNS name as the folder of their certificate, for libraries that
    /// demand a certain host. Default: /sns under the public URL.
    #[arg(long, value_name = "URL", value_parser = parse_base_url)]
    pub certificate_url: Option<String>,
    /// Accept the key pair AKIDlocal / local, with all permissions. For local clusters.
    #[arg(long)]
    pub local_key: bool,
    /// Accept gRPC calls without a key pair, with all permissions. For local clusters.
    #[arg(long)]
    pub keyless: bool,
    /// Serve HTTP and CMQ's TCP protocol without TLS on addresses that other machines can reach,
    /// for a trusted network or behind a proxy with TLS. With --proxy this also holds for
    /// --public-grpc, which then accepts only the proxies. --grpc always uses TLS there.
    #[arg(long)]
    pub plain: bool,
    /// Folder with the certificates ca.crt, tls.crt and tls.key. All listeners and all calls
    /// between nodes use TLS then, and callers need a certificate of this authority. Changed files
    /// are loaded again.
    #[arg(long)]
    pub tls: Option<PathBuf>,
    /// Listener that also accepts callers without a certificate; they need a key pair. May be given
    /// more than once.
    #[arg(long, value_enum, requires = "tls")]
    pub tls_open: Vec<OpenListener>,
    /// File with the operator's key pair, "AKID... SECRET", which has all permissions and also
    /// works without the directory. The same on every node; not all users may read it.
    #[arg(long)]
    pub operator_key: Option<PathBuf>,
    /// File with the cluster key, which protects all messages and stored secrets. The same on every
    /// node; not all users may read it. During a rotation it has a second line, with the new key.
    #[arg(long, value_name = "FILE")]
    pub cluster_key: Option<PathBuf>,
    /// An issuer of OpenID Connect whose tokens roles may trust: its URL, and then any of ca=FILE
    /// (its certificate authority), token=FILE (a bearer token, for Kubernetes), keys=URL (instead
    /// of the discovery), console=CLIENT_ID (people sign in to the console there), secret=FILE (of
    /// that client) and scope=NAME (a further scope), separated by spaces. Repeatable. Only one
    /// issuer may have console=.
    #[arg(long = "oidc-issuer", value_name = "ISSUER")]
    pub oidc_issuers: Vec<IssuerConfig>,
    /// Address or network of trusted proxies, such as 10.0.0.0/8. They may name their clients by
    /// the PROXY protocol or by X-Forwarded-* headers, and must do one of both. Repeatable.
    #[arg(long = "proxy", value_name = "NETWORK")]
    pub proxies: Vec<tercet_net::ProxyNetwork>,
    /// Calls per second that one key pair may make at this node; 0 = unlimited.
    #[arg(long, default_value_t = 0, value_name = "CALLS")]
    pub key_rate: u32,
    /// Accept SQS settings for a protection that Tercet lacks. They are stored and returned, and
    /// have no effect. By default they are refused. Repeatable.
    #[arg(long, value_enum, value_name = "PROTECTION")]
    pub ignore: Vec<Protection>,
    /// Initial member of the cluster, this node included: ID=GRPC_ADDRESS. Once per member.
    #[arg(long = "member", value_parser = parse_member, required = true)]
    pub members: Vec<(u64, String)>,
    /// Refuse new messages when the disk has fewer free bytes. Receives and acknowledgements
    /// continue. Default: a quarter of the disk, and at most 1 GiB.
    #[arg(long)]
    pub min_disk_free_bytes: Option<u64>,
    /// Memory for the cache and the write buffers of the stored rows of all shards.
    #[arg(long, default_value = "40", value_name = "MIB")]
    pub row_store_mib: RowStoreMemory,
    /// Start a new cluster from this backup, as TARGET@NUMBER. The same
    /// on every node. A node that was restored from it ignores the flag, and one with other data
    /// does not start. Remove the flag when all nodes have started:
    /// a node that loses its disk later must not start from the backup.
    #[arg(long, value_name = "BACKUP", value_parser = BackupName::parse_fixed)]
    pub restore: Option<BackupName>,
    /// Take backups to s3://BUCKET/PREFIX, which the AWS_ variables configure, or to the absolute
    /// path of a directory that all nodes share. The same on every node.
    #[arg(long, value_name = "TARGET", value_parser = Location::parse_shared)]
    pub backup_target: Option<Location>,
    /// Time from one backup to the next.
    #[arg(long, default_value = "5m", value_name = "DURATION", value_parser = parse_backup_time)]
    pub backup_interval: Duration,
    /// How far back a restore can go. Older backups are deleted.
    #[arg(long, default_value = "7d", value_name = "DURATION", value_parser = parse_backup_time)]
    pub backup_keep: Duration,
    /// gRPC address of a node of the payment server, which the backups then cover too. Repeatable.
    #[arg(long, value_name = "HOST:PORT")]
    pub backup_with: Vec<String>,
    /// File with the key that encrypts backups, in the form of a cluster key. The same on every
    /// node. Default: the cluster key.
    #[arg(long, value_name = "FILE")]
    pub backup_key: Option<PathBuf>,
    /// Milliseconds for which the node keeps serving after SIGTERM, while /readyz already fails. It
    /// must be longer than a load balancer needs to notice that.
    #[arg(long, default_value_t = 3_000, value_parser = clap::value_parser!(u64).range(..=20_000))]
    pub shutdown_delay_ms: u64,
    /// Highest feature level to use. Set it to that of the previous release to keep a rollback
    /// possible.
    #[arg(long, value_name = "LEVEL", value_parser = clap::value_parser!(u32).range(1..=i64::from(FeatureLevel::LATEST.0)))]
    pub max_feature_level: Option<u32>,
    /// For tests of upgrades only: claims the next feature level. No release can continue such
    /// data.
    #[arg(long, hide = true, conflicts_with = "max_feature_level")]
    pub imitate_next_release: bool,
    /// Milliseconds that a command waits for more commands to batch into its log entry. 0 gives the
    /// lowest latency.
    #[arg(long, default_value_t = 0, value_parser = clap::value_parser!(u64).range(..=1000))]
    pub linger_ms: u64,
    /// Multiplies Raft's timeouts, and the times after which a disk counts as slow or hanging. For
    /// slow disks and distant zones; a failover takes longer by the same factor.
    #[arg(long, default_value_t = 1, value_name = "FACTOR", value_parser = clap::value_parser!(u64).range(1..=tercet_replica::limits::MAX_TIMER_SCALE))]
    pub timer_scale: u64,
    /// Only check the settings, and exit. `tercet install` does that before it stops a node.
    #[arg(long, hide = true)]
    pub check: bool,
    /// The log and traces.
    #[command(flatten)]
    pub telemetry: TelemetryArgs,
    /// Number of shards for queues in a new cluster. The same on every node; `tercet shard add`
    /// adds more later.
    #[arg(long, default_value_t = 1, value_parser = clap::value_parser!(u32).range(1..=i64::from(tercet_queue_core::limits::MAX_QUEUE_SHARDS)))]
    pub shards: u32,
    /// Zone of this node, such as a rack or a data center. With three zones or more, no zone gets a
    /// majority of a shard's replicas.
    #[arg(long, value_name = "NAME", value_parser = tercet_replica::parse_zone)]
    pub zone: Option<String>,
    /// Replace a node that is down for this many seconds, preferably by a standby node; 0 =
    /// never. The same on every node.
    #[arg(long, default_value_t = 600, value_name = "SECONDS")]
    pub replace_after_s: u64,
    /// Replicas of each queue shard in a new cluster: 3 or 5. The same on every node; `tercet
    /// shard rebalance --replicas` changes it later.
    #[arg(long, default_value_t = REPLICAS, value_parser = parse_replicas)]
    pub replicas: usize,
    /// The node is the test server `tercet dev`, which may listen anywhere without TLS and keys.
    #[arg(skip)]
    pub is_dev: bool,
    /// The origins of the web pages that may call the test server.
    #[arg(skip)]
    pub cors: Vec<String>,
}

/// A listener that may accept callers without a certificate.
#[derive(Clone, Copy, Debug, PartialEq, Eq, clap::ValueEnum)]
pub enum OpenListener {
    /// gRPC; nodes still need a certificate.
    Grpc,
    /// The APIs of SQS and CMQ, metrics, the console.
    Http,
    /// CMQ's TCP protocol.
    Tcp,
}

/// A class of non-public addresses to which pushes can be allowed.
#[derive(Clone, Copy, Debug, PartialEq, Eq, clap::ValueEnum)]
pub enum PushAllow {
    /// Addresses of this machine.
    Loopback,
    /// Addresses of private networks.
    Private,
}

/// A protection that clients of SQS can ask for, and that Tercet does not give.
#[derive(Clone, Copy, Debug, PartialEq, Eq, clap::ValueEnum)]
pub enum Protection {
    /// A key of KMS. Messages are encrypted under the cluster's own keys.
    KmsKey,
    /// A policy with a statement that denies access. The one that demands TLS is always enforced.
    DenyPolicy,
}

impl Config {
    /// See [`Self::advertised_grpc_port`].
    pub(crate) fn grpc_port_for_clients(&self) -> u16 {
        self.advertised_grpc_port.unwrap_or(self.public_grpc.unwrap_or(self.grpc).port())
    }

    /// The addresses at which clients reach the cluster through its load balancer. The nodes probe
    /// them.
    pub(crate) fn public_addresses(&self) -> Vec<PublicAddress> {
        let Some(url) = &self.public_url else { return Vec::new() };
        let mut addresses = vec![PublicAddress::Http(url.clone())];

        let uri = url.parse::<http::Uri>().unwrap_or_default();
        if let (Some(host), Some(port)) = (uri.host(), self.advertised_grpc_port)
            && uri.scheme_str() == Some("https")
        {
            addresses.push(PublicAddress::Grpc(format!("{host}:{port}")));
        }
        addresses
    }

    /// Checks the flags that depend on each other. Fails if they contradict each other, or are
    /// unsafe.
    pub(crate) fn validate(&self) -> Result<(), ConfigError> {
        let members = self.members();
        if !members.contains_key(&self.node) {
            return Err(ConfigError::NotMember(self.node));
        }
        if members.len() < self.members.len() {
            return Err(ConfigError::DuplicateMember);
        }
        if self.backup_target.is_none() && !self.backup_with.is_empty() {
            return Err(ConfigError::NoBackupTarget);
        }
        if self.oidc_issuers.iter().filter(|issuer| issuer.console.is_some()).count() > 1 {
            return Err(ConfigError::SeveralConsoleIssuers);
        }

        let flags = ListenerFlags {
            has_tls: self.tls.is_some(),
            is_plain: self.plain,
            local_only: &self.local_only_flags(),
        };
        check_listeners(&self.listeners(), &flags)?;

        let is_local = self.keyless || self.local_key;
        if self.cluster_key.is_none() && !is_local {
            return Err(ConfigError::NoClusterKey);
        }
        Ok(())
    }

    fn listeners(&self) -> Vec<Listener> {
        let mut listeners = vec![
            Listener { flag: "--grpc", address: self.grpc, allows_plain: false },
            Listener { flag: "--http", address: self.http, allows_plain: true },
        ];

        if let Some(address) = self.tcp {
            listeners.push(Listener { flag: "--tcp", address, allows_plain: true });
        }
        if let Some(address) = self.public_grpc {
            listeners.push(Listener {
                flag: "--public-grpc",
                address,
                allows_plain: self.has_tls_proxy(),
            });
        }
        listeners
    }

    /// Whether named proxies terminate the TLS of clients. A gRPC call carries its secret, so
    /// `--plain` alone does not exempt `--public-grpc` from TLS.
    pub(crate) const fn has_tls_proxy(&self) -> bool {
        self.plain && !self.proxies.is_empty()
    }

    /// The given flags that are for local clusters only.
    fn local_only_flags(&self) -> Vec<&'static str> {
        let flags = [
            ("--keyless", self.keyless),
            ("--local-key", self.local_key),
            ("--push-allow loopback", self.push_allow.contains(&PushAllow::Loopback)),
        ];
        flags.into_iter().filter(|(_, is_given)| *is_given).map(|(flag, _)| flag).collect()
    }

    /// Reads the keys that encrypt backups, from `--backup-key` or else from `--cluster-key`. Fails
    /// if that file cannot be used.
    pub(crate) fn backup_keys(&self) -> Result<BackupKeys, BackupError> {
        BackupKeys::read(self.backup_key.as_deref().or(self.cluster_key.as_deref()))
    }

    /// The highest feature level (the set of commands and formats) that this node may use.
    #[must_use]
    pub fn max_feature_level(&self) -> FeatureLevel {
        let latest = FeatureLevel::LATEST.0 + u32::from(self.imitate_next_release);
        FeatureLevel(self.max_feature_level.unwrap_or(latest))
    }

    /// All configured addresses of the nodes.
    #[must_use]
    pub fn nodes(&self) -> Vec<String> {
        let own = [self.grpc, self.http]
            .into_iter()
            .chain(self.tcp)
            .chain(self.public_grpc)
            .map(|address| address.to_string());
        own.chain(self.members().into_values()).collect()
    }

    /// The members by id.
    #[must_use]
    pub fn members(&self) -> BTreeMap<u64, String> {
        self.members.iter().cloned().collect()
    }

    /// The addresses of CMQ's TCP protocol for clients.
    #[must_use]
    pub fn tcp_routes(&self) -> Vec<String> {
        if self.tcp_routes.is_empty() {
            self.tcp.iter().map(SocketAddr::to_string).collect()
        } else {
            self.tcp_routes.clone()
        }
    }

    /// The node's name in status and cluster files.
    #[must_use]
    pub fn name(&self) -> String {
        self.node.to_string()
    }
}

fn parse_base_url(text: &str) -> Result<String, InvalidFlag> {
    let uri = text.parse::<http::Uri>().unwrap_or_default();
    if !matches!(uri.scheme_str(), Some("http" | "https")) || uri.query().is_some() {
        return Err(InvalidFlag::BaseUrl);
    }
    Ok(text.trim_end_matches('/').to_owned())
}

fn parse_backup_time(text: &str) -> Result<Duration, InvalidFlag> {
    let time = parse_duration(text).map_err(|cause| InvalidFlag::Duration(cause.into()))?;
    if time < MIN_INTERVAL {
        return Err(InvalidFlag::TooShort);
    }
    Ok(time)
}

fn parse_replicas(text: &str) -> Result<usize, InvalidFlag> {
    match text.parse() {
        Ok(replicas @ (3 | 5)) => Ok(replicas),
        _ => Err(InvalidFlag::Replicas),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn config(args: &[&str]) -> Config {
        let required_flags = [
            "queue-server",
            "--node",
            "1",
            "--data",
            "d",
            "--http",
            "127.0.0.1:2",
            "--tcp",
            "127.0.0.1:3",
            "--cluster-key",
            "k",
        ];
        Config::try_parse_from(required_flags.iter().chain(args)).expect("the flags are valid")
    }

    #[test]
    fn public_grpc_needs_tls_at_the_node_or_at_a_named_proxy() {
        for (flags, is_valid) in [
            ("", false),
            ("--plain", false),
            ("--proxy 10.0.0.9", false),
            ("--tls d --keyless", false),
            ("--tls d", true),
            ("--plain --proxy 10.0.0.9", true),
        ] {
            let line = format!(
                "--grpc 127.0.0.1:1 --member 1=127.0.0.1:1 --public-grpc 10.0.0.1:4 {flags}"
            );
            let config = config(&line.split_whitespace().collect::<Vec<_>>());
            assert_eq!(config.validate().is_ok(), is_valid, "{flags}");
        }
    }

    #[test]
    fn flags_for_local_clusters_are_refused_when_one_listener_is_reachable() {
        let command = <Config as clap::CommandFactory>::command();
        let is_local = |arg: &&clap::Arg| {
            arg.get_help().is_some_and(|help| {
                help.to_string().to_lowercase().replace('\n', " ").contains("for local clusters")
            })
        };
        let flags: Vec<String> = command
            .get_arguments()
            .filter(is_local)
            .filter_map(|arg| arg.get_long().map(|long| format!("--{long}")))
            .collect();
        assert_eq!(flags, ["--push-allow", "--local-key", "--keyless"]);
        for flag in &flags {
            let value = (flag == "--push-allow").then_some("loopback");
            let given: Vec<&str> = std::iter::once(flag.as_str()).chain(value).collect();
            for address in ["127.0.0.1:1", "10.0.0.1:1"] {
                for listener in ["--grpc", "--http", "--tcp"] {
                    let mut config = config(
                        &[&["--grpc", "127.0.0.1:1", "--member", "1=127.0.0.1:1"], &given[..]]
                            .concat(),
                    );
                    (config.tls, config.plain) = (Some("d".into()), true);
                    let listener_address = match listener {
                        "--grpc" => &mut config.grpc,
                        "--http" => &mut config.http,
                        _ => config.tcp.as_mut().expect("it is given"),
                    };
                    *listener_address = address.parse().expect("an address");
                    let problem = config.validate().err().map(|error| error.to_string());
                    assert_eq!(problem.is_none(), address.starts_with("127"), "{flag} {listener}");
                    let text = problem.unwrap_or_else(|| format!("{flag} {listener}"));
                    assert!(text.contains(flag.as_str()) && text.contains(listener), "{text}");
                }
            }
        }
    }

    #[test]
    fn grpc_needs_tls_beyond_loopback_even_with_plain() {
        for (flags, is_valid) in [
            (&["--grpc", "10.0.0.1:1"][..], false),
            (&["--grpc", "10.0.0.1:1", "--plain"], false),
            (&["--grpc", "10.0.0.1:1", "--tls", "d"], true),
            (&["--grpc", "10.0.0.1:1", "--tls", "d", "--plain"], true),
        ] {
            let args = [flags, &["--member", "1=10.0.0.1:1"]].concat();
            assert_eq!(config(&args).validate().is_ok(), is_valid, "{flags:?}");
        }
    }

    #[test]
    fn members_include_the_node_and_have_distinct_ids() {
        for (members, is_valid) in [
            (&["1=127.0.0.1:1"][..], true),
            (&["2=127.0.0.1:2", "1=127.0.0.1:1"], true),
            (&["2=127.0.0.1:2"], false),
            (&["1=127.0.0.1:1", "1=127.0.0.1:2"], false),
        ] {
            let members = members.iter().flat_map(|member| ["--member", *member]);
            let args: Vec<&str> = ["--grpc", "127.0.0.1:1"].into_iter().chain(members).collect();
            assert_eq!(config(&args).validate().is_ok(), is_valid, "{args:?}");
        }
    }

    #[test]
    fn only_one_issuer_is_for_the_console() {
        for (second, is_valid) in
            [("https://b.example", true), ("https://b.example console=b", false)]
        {
            let node = ["--grpc", "127.0.0.1:1", "--member", "1=127.0.0.1:1"];
            let issuers = ["--oidc-issuer", "https://a.example console=a", "--oidc-issuer", second];
            assert_eq!(config(&[node, issuers].concat()).validate().is_ok(), is_valid, "{second}");
        }
    }
}
