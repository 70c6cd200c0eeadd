//! The command line of a node.

use std::collections::BTreeMap;
use std::net::SocketAddr;
use std::path::PathBuf;

use clap::Parser;
use redpacket_ledger::Fen;
use redpacket_ledger::limits::MAX_BALANCE_FEN;
use redpacket_packets::limits::{MAX_SHARE_FEN, MAX_SHARES, MIN_SHARE_FEN};
use tercet_config::parse_member;
use tercet_machine::FeatureLevel;
use tercet_net::{Listener, ListenerError, ListenerFlags, ProxyNetwork, check_listeners};
use tercet_replica::RowStoreMemory;
use tercet_telemetry::TelemetryArgs;

use crate::access::admission::RequestRates;
use crate::access::passkeys::PublicOrigin;
use crate::access::programs::ProgramCredentials;
use crate::keys::{SecretError, SessionKeys};
use crate::limits::DEFAULT_PACKET_RETENTION_MS;
use crate::pay::PacketLimits;
use crate::tenpay::accounts::InitialLimits;

/// Default of `--user-rate`.
const DEFAULT_USER_RATE: u32 = 20;
const DAY_MS: u64 = 24 * 3_600_000;

/// Why the settings of a node contradict each other, or are unsafe.
#[derive(Debug, PartialEq, Eq, thiserror::Error)]
pub enum ConfigError {
    /// The node with this number is not among its own members.
    #[error("no --member names node {0} itself: add --member {0}=HOST:PORT")]
    NotMember(u64),
    /// Two members have the same number.
    #[error("two --member flags have the same number; give each node its own")]
    DuplicateMember,
    /// No amount is within the limits of a share.
    #[error("--min-share-fen is greater than --max-share-fen")]
    MinShareAboveMax,
    /// A listener must not bind to its address.
    #[error(transparent)]
    UnsafeListener(#[from] ListenerError),
}

/// Run a node of the payment server for red packets.
#[derive(Clone, Debug, Parser)]
#[command(name = "server", version)]
pub struct Config {
    /// Number of this node, from 1. Do not reuse the number of a node that has lost its data.
    #[arg(long, value_parser = clap::value_parser!(u64).range(1..))]
    pub node: u64,
    /// Data directory.
    #[arg(long)]
    pub data: PathBuf,
    /// Address for gRPC: programs, merchants, operators and the other nodes.
    /// Default: this node's address among the members.
    #[arg(long)]
    pub grpc: SocketAddr,
    /// Address for HTTP: the phone page, health checks and metrics. Metrics need the bearer token
    /// in TERCET_METRICS_TOKEN.
    /// Default: the gRPC address, with a port that is 100 higher.
    #[arg(long)]
    pub http: SocketAddr,
    /// Address at which browsers reach the phone page, such as `https://pay.example.com`. Passkeys
    /// and the payment links of orders need it. Passkeys are bound to its host name. Default: for
    /// an HTTP address on loopback, localhost with its port.
    #[arg(long)]
    pub origin: Option<PublicOrigin>,
    /// Initial member, as NODE=HOST:PORT with its gRPC address. Give this once for each member.
    #[arg(long = "member", value_parser = parse_member, required = true)]
    pub members: Vec<(u64, String)>,
    /// gRPC address of a queue node. Give this once for each node.
    #[arg(long = "queue", required = true)]
    pub queues: Vec<String>,
    /// Directory with ca.crt, tls.crt and tls.key. Enables TLS for both listeners and for
    /// connections to other nodes; clients need a certificate of that authority. Changed files are
    /// reloaded.
    #[arg(long)]
    pub tls: Option<PathBuf>,
    /// Listener that also accepts clients without a certificate, as `http` for phones. Can be given
    /// more than once.
    #[arg(long, value_enum, requires = "tls")]
    pub tls_open: Vec<TlsListener>,
    /// Serve HTTP without TLS on an address beyond loopback, for a trusted network or behind a
    /// proxy that terminates TLS. gRPC still uses TLS.
    #[arg(long)]
    pub plain: bool,
    /// Number of sets of a new cluster. Give the same to every node. Users stay in their set, so
    /// start with as many as the cluster may ever have nodes; add more with
    /// `redpacket-app set add`.
    #[arg(long, default_value_t = 2, value_parser = clap::value_parser!(u16).range(1..))]
    pub sets: u16,
    /// Number of nodes of each set of a new cluster.
    #[arg(long, default_value_t = tercet_admin::placement::REPLICAS)]
    pub replicas: usize,
    /// Zone of this node, such as a rack or a data centre. No zone gets a majority of a set.
    #[arg(long, default_value = "", value_parser = tercet_replica::parse_zone)]
    pub zone: String,
    /// Time that a command waits for others that can share its log entry, in milliseconds. 0 gives
    /// the lowest latency.
    #[arg(long, default_value_t = 0, value_parser = clap::value_parser!(u64).range(..=1000))]
    pub linger_ms: u64,
    /// Memory for the cache and the write buffers of the stored rows of all shards.
    // Accounts are accessed at random, and the write buffers merge all changes to an account
    // between two flushes into one write. So the default is larger than the queue's.
    #[arg(long, default_value = "320", value_name = "MIB")]
    pub row_store_mib: RowStoreMemory,
    /// Multiplies Raft's timeouts, and the times after which a disk counts as slow or hanging. For
    /// slow disks and distant zones; a failover takes longer by the same factor.
    #[arg(long, default_value_t = 1, value_name = "FACTOR", value_parser = clap::value_parser!(u64).range(1..=tercet_replica::limits::MAX_TIMER_SCALE))]
    pub timer_scale: u64,
    /// Refuse new accounts and payments when the disk has fewer free bytes. Opens, credits and
    /// refunds continue. Default: a quarter of the disk, and at most 1 GiB.
    #[arg(long)]
    pub min_disk_free_bytes: Option<u64>,
    /// Milliseconds for which the node keeps serving after SIGTERM, while /readyz already fails. It
    /// must be longer than a load balancer needs to notice that.
    #[arg(long, default_value_t = 3_000, value_parser = clap::value_parser!(u64).range(..=20_000))]
    pub shutdown_delay_ms: u64,
    /// Let everybody register with a funded wallet, and accept calls without a session token. For
    /// local clusters.
    #[arg(long)]
    pub open_registration: bool,
    /// File with the session key, which signs sessions and encrypts the key of the data. It needs
    /// at least 32 bytes and must be the same on every node. To replace it, give two, separated by
    /// a comma: the first is used, and both are accepted. Default: the variable TERCET_SESSION_KEY.
    #[arg(long)]
    pub session_key_file: Option<PathBuf>,
    /// File with the credential of a program, NAME.SECRET. The program may use the ledger's
    /// service, fund wallets and act for every user. Can be given more than once.
    #[arg(long = "program-key-file")]
    pub program_keys: Vec<PathBuf>,
    /// Lifetime of a session in days, counted from the sign-in.
    #[arg(long, default_value_t = 30, value_parser = clap::value_parser!(u32).range(1..=400))]
    pub session_days: u32,
    /// File with the key pair for the queue nodes: id and secret. Without it they must run with
    /// --keyless.
    #[arg(long)]
    pub queue_key: Option<PathBuf>,
    /// Publish the journal of each set to the topic NAME-SET of the queue. Each posting is
    /// delivered at least once.
    #[arg(long, value_name = "NAME")]
    pub journal_topic: Option<String>,
    /// Maximum requests per second from one user; 0: unlimited. Default: 20, or unlimited with
    /// --open-registration.
    #[arg(long)]
    pub user_rate: Option<u32>,
    /// Maximum requests per second from one address; 0: unlimited. Addresses of this machine are
    /// not limited.
    #[arg(long, default_value_t = 2000)]
    pub address_rate: u32,
    /// Maximum new users per minute from one address; 0: unlimited. Addresses of this machine are
    /// not limited.
    #[arg(long, default_value_t = 60)]
    pub address_new_users_per_minute: u32,
    /// Maximum sign-in attempts per minute from one address; 0: unlimited. Addresses of this
    /// machine are not limited.
    #[arg(long, default_value_t = 60)]
    pub address_sign_ins_per_minute: u32,
    /// Maximum new users per minute at this node; 0: unlimited.
    #[arg(long, default_value_t = 6000)]
    pub new_users_per_minute: u32,
    /// Network of trusted reverse proxies, such as 10.0.0.0/8. They give the client's address in
    /// X-Forwarded-For or by the PROXY protocol. Can be given more than once.
    #[arg(long = "proxy")]
    pub proxies: Vec<ProxyNetwork>,
    /// Largest average share of a new packet, in fen.
    #[arg(long, default_value_t = MAX_SHARE_FEN, value_parser = clap::value_parser!(i64).range(1..=MAX_SHARE_FEN))]
    pub max_share_fen: i64,
    /// Smallest average share of a new packet, in fen.
    #[arg(long, default_value_t = MIN_SHARE_FEN, value_parser = clap::value_parser!(i64).range(MIN_SHARE_FEN..=MAX_SHARE_FEN))]
    pub min_share_fen: i64,
    /// Maximum number of shares of a new packet.
    #[arg(long, default_value_t = MAX_SHARES, value_parser = clap::value_parser!(u16).range(1..=i64::from(MAX_SHARES)))]
    pub max_shares: u16,
    /// Largest payment of a new wallet, in fen; 0: unlimited. Programs can change the limit of a
    /// wallet.
    #[arg(long, default_value_t = 0, value_parser = clap::value_parser!(i64).range(0..=MAX_BALANCE_FEN))]
    pub max_payment_fen: i64,
    /// Maximum sum of a new wallet's payments within a day (China time), in fen; 0: unlimited.
    /// Programs can change the limit of a wallet.
    #[arg(long, default_value_t = 0, value_parser = clap::value_parser!(i64).range(0..=MAX_BALANCE_FEN))]
    pub max_day_fen: i64,
    /// gRPC address of a risk system, HOST:PORT. It approves each payment of an order or a packet.
    #[arg(long)]
    pub risk: Option<String>,
    /// Backup to restore into an empty node, as TARGET@NUMBER. Give all nodes of the new cluster,
    /// queue nodes included, the same backup. A node that was restored from it ignores the flag,
    /// and one with other data does not start. Remove this flag once all nodes have started: a node
    /// that loses its disk later must not start from the backup.
    #[arg(long, value_name = "BACKUP", value_parser = tercet_backup::BackupName::parse_fixed)]
    pub restore: Option<tercet_backup::BackupName>,
    /// File with the key that encrypts backups: the same as on the queue nodes. It decrypts the
    /// backup of --restore, and lets the queue nodes include this node in their backups.
    #[arg(long, value_name = "FILE")]
    pub backup_key: Option<PathBuf>,
    /// Highest feature level to use. Set it to that of the previous release to keep a rollback
    /// possible.
    #[arg(long, value_name = "LEVEL", value_parser = clap::value_parser!(u32).range(1..=i64::from(FeatureLevel::LATEST.0)))]
    pub max_feature_level: Option<u32>,
    /// For tests of upgrades only: claims the next feature level. No release can continue such
    /// data.
    #[arg(long, hide = true, conflicts_with = "max_feature_level")]
    pub imitate_next_release: bool,
    /// Only check the settings, and exit. `tercet install` does that before it stops a node.
    #[arg(long, hide = true)]
    pub check: bool,
    /// The log and traces.
    #[command(flatten)]
    pub telemetry: TelemetryArgs,
    /// Milliseconds after which an opened share that has not reached its wallet is sent to the
    /// queue. It is sent again when it has waited that much longer than the oldest message in the
    /// queue, and at the latest after ten times as long.
    #[arg(long, default_value_t = redpacket_packets::limits::CREDIT_RETRY_MS)]
    pub resend_after_ms: u64,
    /// Milliseconds after which the payment for a packet that was never created is refunded.
    #[arg(long, default_value_t = redpacket_packets::limits::MAX_LIFETIME_MS)]
    pub orphaned_after_ms: u64,
    /// Milliseconds for which a packet is kept after it has ended and all its money is booked. Then
    /// it is dropped with its claims. Statements and yearly totals stay. Default: 90 days.
    #[arg(long, default_value_t = DEFAULT_PACKET_RETENTION_MS)]
    pub packet_retention_ms: u64,
}

/// A listener that can accept clients without a certificate.
#[derive(Clone, Copy, Debug, PartialEq, Eq, clap::ValueEnum)]
pub enum TlsListener {
    /// gRPC. Other nodes still need a certificate.
    Grpc,
    /// The phone page, health checks and metrics.
    Http,
}

/// The keys and credentials that authenticate callers.
#[derive(Clone)]
pub(crate) struct Secrets {
    pub(crate) session_keys: SessionKeys,
    pub(crate) programs: ProgramCredentials,
}

impl Config {
    /// Checks the flags that depend on each other.
    ///
    /// # Errors
    ///
    /// Fails if they contradict each other, or if a listener would be unsafe at its address.
    pub fn validate(&self) -> Result<(), ConfigError> {
        let members = self.member_map();
        if !members.contains_key(&self.node) {
            return Err(ConfigError::NotMember(self.node));
        }
        if members.len() < self.members.len() {
            return Err(ConfigError::DuplicateMember);
        }
        if self.min_share_fen > self.max_share_fen {
            return Err(ConfigError::MinShareAboveMax);
        }

        let listeners = [
            Listener { flag: "--grpc", address: self.grpc, allows_plain: false },
            Listener { flag: "--http", address: self.http, allows_plain: true },
        ];
        let flags = ListenerFlags {
            has_tls: self.tls.is_some(),
            is_plain: self.plain,
            local_only: if self.open_registration { &["--open-registration"] } else { &[] },
        };
        Ok(check_listeners(&listeners, &flags)?)
    }

    /// Reads the keys and credentials. `env_secret` is the value of `TERCET_SESSION_KEY`.
    pub(crate) fn secrets(&self, env_secret: Option<String>) -> Result<Secrets, SecretError> {
        let file = self.session_key_file.as_deref();
        let session_keys = SessionKeys::read(file, env_secret, self.open_registration)?;
        Ok(Secrets { session_keys, programs: ProgramCredentials::read(&self.program_keys)? })
    }

    pub(crate) const fn packet_limits(&self) -> PacketLimits {
        let Self { min_share_fen, max_share_fen, max_shares, .. } = *self;
        PacketLimits { min_share_fen, max_share_fen, max_shares }
    }

    pub(crate) const fn initial_limits(&self) -> InitialLimits {
        InitialLimits { max_payment: Fen(self.max_payment_fen), max_day: Fen(self.max_day_fen) }
    }

    /// `--origin`, or its default.
    pub(crate) fn public_origin(&self) -> Option<PublicOrigin> {
        if self.origin.is_some() {
            return self.origin.clone();
        }
        if !self.is_http_local() {
            return None;
        }

        let scheme = if self.tls.is_some() { "https" } else { "http" };
        format!("{scheme}://localhost:{}", self.http.port()).parse().ok()
    }

    /// Whether only browsers on this machine use the HTTP listener. With `--plain`, a listener on
    /// loopback may be behind a proxy.
    pub(crate) const fn is_http_local(&self) -> bool {
        self.http.ip().is_loopback() && !self.plain
    }

    /// Lifetime of a session, in milliseconds.
    pub(crate) fn session_ms(&self) -> u64 {
        u64::from(self.session_days) * DAY_MS
    }

    /// The requests per second that one user may make, or 0 for no limit.
    #[must_use]
    pub fn user_rate(&self) -> u32 {
        self.user_rate.unwrap_or(if self.open_registration { 0 } else { DEFAULT_USER_RATE })
    }

    pub(crate) fn request_rates(&self) -> RequestRates {
        RequestRates {
            user_per_s: self.user_rate(),
            address_per_s: self.address_rate,
            address_new_users_per_minute: self.address_new_users_per_minute,
            new_users_per_minute: self.new_users_per_minute,
            address_sign_ins_per_minute: self.address_sign_ins_per_minute,
        }
    }

    /// The highest feature level that this process supports.
    #[must_use]
    pub fn supported_feature_level(&self) -> FeatureLevel {
        let latest = FeatureLevel::LATEST.0 + u32::from(self.imitate_next_release);
        FeatureLevel(self.max_feature_level.unwrap_or(latest))
    }

    /// The members by number.
    #[must_use]
    pub fn member_map(&self) -> BTreeMap<u64, String> {
        self.members.iter().cloned().collect()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const LOCAL_COMMAND_LINE: &str = "redpacket-app --data d --grpc 127.0.0.1:1 \
        --http 127.0.0.1:2 --queue 127.0.0.1:4 --member 1=127.0.0.1:1 --open-registration --node 1";

    fn parse(line: &str) -> Config {
        Config::try_parse_from(line.split_whitespace()).expect("the flags are valid")
    }

    #[test]
    fn contradictory_flags_are_refused_with_a_reason() {
        let other_node = LOCAL_COMMAND_LINE.replace("--node 1", "--node 2");
        for (line, flags, reason) in [
            (LOCAL_COMMAND_LINE, "", None),
            (&other_node, "", Some("names node 2 itself")),
            (LOCAL_COMMAND_LINE, "--member 1=127.0.0.1:3", Some("the same number")),
            (LOCAL_COMMAND_LINE, "--min-share-fen 9 --max-share-fen 9", None),
            (LOCAL_COMMAND_LINE, "--min-share-fen 9 --max-share-fen 8", Some("--min-share-fen")),
        ] {
            let result = parse(&format!("{line} {flags}")).validate();
            let problem = result.err().map(|error| error.to_string());
            assert_eq!(problem.is_some(), reason.is_some(), "{flags}: {problem:?}");
            assert!(problem.unwrap_or_default().contains(reason.unwrap_or_default()), "{flags}");
        }
    }

    #[test]
    fn defaults_fit_a_local_cluster() {
        let config =
            parse(&format!("{LOCAL_COMMAND_LINE} --member 2=127.0.0.1:3 --queue 127.0.0.1:5"));
        assert_eq!(config.member_map().len(), 2);
        assert_eq!((config.queues.len(), config.sets), (2, 2));
        assert_eq!((config.user_rate(), config.address_rate), (0, 2000));
        assert_eq!(config.initial_limits(), InitialLimits::default());
        let negative = format!("{LOCAL_COMMAND_LINE} --max-day-fen=-1");
        assert!(Config::try_parse_from(negative.split_whitespace()).is_err());
        let without_open_registration =
            parse(&LOCAL_COMMAND_LINE.replace(" --open-registration", ""));
        assert_eq!(
            (without_open_registration.user_rate(), without_open_registration.validate()),
            (DEFAULT_USER_RATE, Ok(()))
        );
    }

    #[test]
    fn listeners_beyond_loopback_need_tls_and_refuse_open_registration() {
        let common = "redpacket-app --node 1 --data d --member 1=127.0.0.1:1 --queue 127.0.0.1:4";
        let (local, reachable) = ("127.0.0.1:1", "10.0.0.1:1");
        for (grpc, http, flags, is_valid) in [
            (local, local, "--open-registration", true),
            (local, reachable, "--open-registration --plain", false),
            (reachable, local, "--open-registration --tls d", false),
            (local, reachable, "", false),
            (local, reachable, "--plain", true),
            (local, reachable, "--tls d", true),
            (reachable, local, "--plain", false),
            (reachable, reachable, "--tls d --plain", true),
        ] {
            let line = format!("{common} --grpc {grpc} --http {http} {flags}");
            let problem = parse(&line).validate().err();
            assert_eq!(problem.is_none(), is_valid, "{line}: {problem:?}");
        }
        let command = <Config as clap::CommandFactory>::command();
        let is_local = |arg: &&clap::Arg| {
            arg.get_help().is_some_and(|help| help.to_string().contains("For local clusters"))
        };
        let flags: Vec<_> =
            command.get_arguments().filter(is_local).filter_map(clap::Arg::get_long).collect();
        assert_eq!(
            flags,
            ["open-registration"],
            "validate must check each flag that is only for local clusters"
        );
    }

    #[test]
    fn there_is_at_least_one_set() {
        for count in [0, 1] {
            let line = format!("{LOCAL_COMMAND_LINE} --sets {count}");
            assert_eq!(Config::try_parse_from(line.split_whitespace()).is_ok(), count > 0);
        }
    }
}
