//! Makes the bundles and the configuration of Prometheus from the hosts, the settings and the
//! secrets.

use std::collections::BTreeMap;
use std::path::Path;

use serde::{Deserialize, Serialize};
use sha2::{Digest as _, Sha256};
use tercet_admin::hex::to_hex;
use tercet_net::{AUTHORITY_FILE, CERTIFICATE_FILE, CertName, KEY_FILE};
use tercet_tls::{WebCertificateError, check_web_certificate};
use toml::{Table, Value};

use super::format::{
    APP, Bundle, ENVIRONMENT_FILE, Files, HAPROXY_FILE, NodeBundle, QUEUE, Server,
};
use super::hosts::{Hosts, Node, Tier};
use crate::cert::authority::{Authority, CERTIFICATE_DAYS, CertificateRequest, node_name};
use crate::cluster_dir::NodeKind;
use crate::error::Error;
use crate::files::is_present;

pub(super) const BACKUP_KEY_FILE: &str = "backup.key";
pub(super) const METRICS_TOKEN_FILE: &str = "metrics.token";
pub(super) const PROGRAM_KEY_FILE: &str = "program.key";
/// The payment server's key pair for its queues.
pub(super) const QUEUE_KEY_FILE: &str = "app-queue.key";
pub(super) const OPERATOR_KEY_FILE: &str = "operator.key";
pub(super) const SECRET_VARIABLES_FILE: &str = "environment.toml";
pub(super) const HAPROXY_TEMPLATE: &str = include_str!("haproxy.cfg");
const HAPROXY_GRPC_TEMPLATE: &str = include_str!("haproxy-grpc.cfg");
/// Keeps each phone at one node, which has its place in line during a peak.
const HAPROXY_PHONE_AFFINITY: &str = "  balance hdr(authorization)\n  hash-type consistent\n";
/// The public gRPC port of a queue node. The load balancer uses another port, because it may run on
/// the same host.
const PUBLIC_GRPC_PORT: u16 = 7001;
/// As in [`HAPROXY_GRPC_TEMPLATE`].
const LOAD_BALANCER_GRPC_PORT: i64 = 7443;
/// As in [`HAPROXY_TEMPLATE`].
const LOAD_BALANCER_METRICS_PORT: u16 = 8405;
/// The payment server's key pair has a grant only for the topics of this journal.
const JOURNAL_TOPIC: &str = "journal";
/// Settings that only a flag of a command can give, with that flag.
const COMMAND_SETTINGS: [(&str, &str); 3] = [
    ("check", "tercet install --dry-run"),
    ("restore", "tercet install --restore"),
    ("zone", "--zones"),
];

/// The file `settings.toml`.
#[derive(Default, Serialize, Deserialize)]
#[serde(default, deny_unknown_fields)]
pub(super) struct Settings {
    queue: Table,
    app: Table,
    environment: BTreeMap<String, String>,
}

/// The inputs from which the bundles and the configuration of Prometheus are generated.
pub(super) struct Renderer<'a> {
    pub(super) hosts: &'a Hosts,
    pub(super) settings: &'a Settings,
    pub(super) authority: &'a Authority,
    /// The folder with the keys.
    pub(super) secrets: &'a Path,
}

impl Renderer<'_> {
    /// The bundle of each host.
    pub(super) fn bundles(&self) -> Result<BTreeMap<String, Bundle>, Error> {
        let mut bundles = BTreeMap::new();
        for (server, tier) in self.hosts.tiers() {
            for node in &tier.nodes {
                let bundle = bundle_of(&mut bundles, &node.host);
                let node = Some(self.node(server, tier, node)?);
                match server.kind {
                    NodeKind::Queue => bundle.queue = node,
                    NodeKind::App => bundle.app = node,
                }
            }
            for host in &tier.load_balancers {
                let files = self.load_balancer(server, tier, host)?;
                bundle_of(&mut bundles, host).load_balancer = Some(files);
            }
        }
        Ok(bundles)
    }

    /// Fails if `bundles` would fail once the server `replaced` has a new web certificate. Returns
    /// advice for each other web certificate that has expired.
    pub(super) fn check(&self, replaced: Option<NodeKind>) -> Result<Vec<String>, Error> {
        let mut expired = Vec::new();
        for (server, tier) in self.hosts.tiers() {
            for node in &tier.nodes {
                self.node(server, tier, node)?;
            }
            if replaced == Some(server.kind) || tier.load_balancers.is_empty() {
                continue;
            }

            for host in &tier.load_balancers {
                self.load_balancer(server, tier, host)?;
            }
            if is_present(&self.secrets.join(server.web_certificate_file))? {
                let certificate = self.secret(server.web_certificate_file)?;
                if let Err(reason) = check_web_certificate(&certificate, &tier.endpoint) {
                    expired.push(certificate_advice(server, &reason));
                }
            }
        }
        Ok(expired)
    }

    fn secret(&self, name: &str) -> Result<String, Error> {
        let path = self.secrets.join(name);
        std::fs::read_to_string(&path).map_err(Error::on(&path))
    }

    fn certificate(&self, subject: &CertName, host: &str, tier: &Tier) -> Result<Files, Error> {
        let mut hosts = vec![host.to_owned(), tier.endpoint.clone()];
        // Clients of gRPC may still use the name of a load balancer that was the endpoint.
        hosts.extend_from_slice(&tier.load_balancers);
        hosts.sort();
        hosts.dedup();

        let request = CertificateRequest { subject, hosts: &hosts, days: CERTIFICATE_DAYS };
        let files = self.authority.sign(&request)?.into_iter();
        Ok(files.map(|(name, text)| (name.to_owned(), text)).collect())
    }

    fn node(&self, server: &Server, tier: &Tier, node: &Node) -> Result<NodeBundle, Error> {
        let subject = node_name(server.kind, node.number);
        let mut files = self.certificate(&subject, &node.host, tier)?;
        for (_, file) in key_files(server) {
            files.insert((*file).to_owned(), self.secret(file)?);
        }
        files.insert(ENVIRONMENT_FILE.to_owned(), self.environment(server, node)?);

        let fixed = fixed_settings(server, tier, node);
        let (mut settings, given) = match server.kind {
            NodeKind::Queue => (self.queue_defaults(), &self.settings.queue),
            NodeKind::App => (self.app_defaults(tier), &self.settings.app),
        };
        check_settings(server, given, &fixed)?;
        settings.extend(given.clone());
        settings.extend(fixed);

        let load_balancers = tier.load_balancers.clone();
        Ok(NodeBundle { number: node.number, load_balancers, settings, files })
    }

    fn queue_defaults(&self) -> Table {
        let tier = &self.hosts.queue;
        let given = &self.settings.queue;
        let mut settings = table([
            ("tls-open", vec!["http", "grpc"].into()),
            ("cluster-name", self.hosts.name.clone().into()),
            ("public-url", public_url(&QUEUE, tier).into()),
        ]);

        if has_load_balancer(tier) {
            settings.insert("advertised-grpc-port".to_owned(), LOAD_BALANCER_GRPC_PORT.into());
        }
        if let Some(app) = &self.hosts.app
            && given.contains_key("backup-target")
        {
            settings.insert("backup-with".to_owned(), app.grpc_addresses(&APP).into());
        }
        if let Some((_, port)) = given.get("tcp").and_then(|tcp| tcp.as_str()?.rsplit_once(':')) {
            let routes = tier.nodes.iter().map(|node| format!("{}:{port}", node.host));
            settings.insert("tcp-route".to_owned(), routes.collect::<Vec<_>>().into());
        }
        settings
    }

    fn app_defaults(&self, tier: &Tier) -> Table {
        table([
            ("tls-open", vec!["http", "grpc"].into()),
            ("origin", public_url(&APP, tier).into()),
            ("queue", self.hosts.queue.grpc_addresses(&QUEUE).into()),
        ])
    }

    /// The `EnvironmentFile` of the systemd unit.
    fn environment(&self, server: &Server, node: &Node) -> Result<String, Error> {
        let secret: BTreeMap<String, String> =
            read_toml(&self.secrets.join(SECRET_VARIABLES_FILE))?;
        let mut variables = BTreeMap::from([
            ("TERCET_METRICS_TOKEN", self.secret(METRICS_TOKEN_FILE)?.trim().to_owned()),
            // For the check before a stop.
            ("NODE_NAME", server.node_name(node.number)),
            ("NODE_ADDRESS", server.grpc_address(&node.host)),
        ]);

        if let Some((name, _)) =
            self.settings.environment.iter().find(|(name, value)| is_secret(name, value))
        {
            return Err(Error::Other(format!(
                "settings.toml is meant for Git; move the variable {name} to secrets/{SECRET_VARIABLES_FILE}"
            )));
        }
        for (name, value) in self.settings.environment.iter().chain(&secret) {
            let is_name = name.starts_with(|first: char| first.is_ascii_alphabetic())
                && name.chars().all(|it| it.is_ascii_alphanumeric() || it == '_');
            let is_free = !name.starts_with("TERCET_") && !variables.contains_key(name.as_str());
            if !is_name || !is_free || value.contains(char::is_control) {
                return Err(Error::Other(format!(
                    "settings.toml: the variable {name:?} cannot be set; write the settings of Tercet under \
                     [queue] or [app], and each variable once, on one line"
                )));
            }
            variables.insert(name, value.clone());
        }

        Ok(lines(variables.iter().map(|(name, value)| {
            let escaped = value.replace('\\', "\\\\").replace('"', "\\\"");
            format!("{name}=\"{escaped}\"")
        })))
    }

    fn load_balancer(&self, server: &Server, tier: &Tier, host: &str) -> Result<Files, Error> {
        let files = self.certificate(&CertName::Client("load-balancer".to_owned()), host, tier)?;
        let own: String = [CERTIFICATE_FILE, KEY_FILE]
            .iter()
            .filter_map(|name| files.get(*name).cloned())
            .collect();
        // Phones never trust the cluster's own authority.
        let has_web_certificate = is_present(&self.secrets.join(server.web_certificate_file))?;
        let certificate = if has_web_certificate || server.kind == NodeKind::App {
            self.secret(server.web_certificate_file)?
        } else {
            own.clone()
        };

        // The certificates of both servers may have expired, and a command replaces only one.
        let expiry_s = match check_web_certificate(&certificate, &tier.endpoint) {
            Ok(expiry_s) | Err(WebCertificateError::Expired(expiry_s)) => expiry_s,
            Err(reason) => return Err(Error::Other(certificate_advice(server, &reason))),
        };

        let servers = tier.nodes.iter().map(|Node { number, host, .. }| {
            // This name is in each node's certificate, also if the host is known only by its
            // address.
            let name = node_name(server.kind, *number).dns();
            format!("  server {host} {host}:{} verifyhost {name}", server.http_port)
        });
        let authorization = format!("Bearer {}", self.secret(METRICS_TOKEN_FILE)?.trim());
        let mut config = HAPROXY_TEMPLATE
            .replace("@EXPIRY@", &expiry_s.to_string())
            .replace("@TOKEN_HASH@", &to_hex(&Sha256::digest(authorization)).to_uppercase())
            + &lines(servers);

        if server.kind == NodeKind::Queue {
            config += HAPROXY_GRPC_TEMPLATE;
            config += &lines(tier.nodes.iter().map(|Node { host, .. }| {
                format!("  server {host} {host}:{PUBLIC_GRPC_PORT} track tercet/{host}")
            }));
        } else {
            config += HAPROXY_PHONE_AFFINITY;
        }

        Ok(Files::from([
            (HAPROXY_FILE.to_owned(), config),
            ("tercet.pem".to_owned(), certificate),
            ("tercet-metrics.pem".to_owned(), own),
            ("tercet-ca.crt".to_owned(), self.authority.trusted().to_owned()),
        ]))
    }

    /// One scrape job, or an empty text if there are no hosts. Its name includes the cluster's
    /// name, so that one Prometheus can load the files of several clusters.
    fn scrape_job<'a>(
        &self,
        job: &str,
        hosts: impl Iterator<Item = &'a String>,
        port: u16,
    ) -> String {
        let targets = lines(hosts.map(|host| format!("          - {host}:{port}")));
        if targets.is_empty() {
            return String::new();
        }

        // A string of JSON is also one of YAML.
        let cluster = serde_json::json!(self.hosts.name);
        let name = serde_json::json!(format!("{job}-{}", self.hosts.name));
        format!(
            "  - job_name: {name}
    scrape_interval: 10s
    scheme: https
    tls_config:
      ca_file: {AUTHORITY_FILE}
    authorization:
      credentials_file: {METRICS_TOKEN_FILE}
    static_configs:
      - labels:
          job: {job}
          cluster: {cluster}
        targets:
{targets}"
        )
    }

    /// A file for Prometheus's `scrape_config_files`, and the files that it names.
    pub(super) fn prometheus(&self) -> Result<Files, Error> {
        let mut jobs = String::new();
        for (server, tier) in self.hosts.tiers() {
            let hosts = tier.nodes.iter().map(|node| &node.host);
            jobs += &self.scrape_job(server.unit, hosts, server.http_port);
        }
        let load_balancers = self.hosts.tiers().flat_map(|(_, tier)| &tier.load_balancers);
        jobs +=
            &self.scrape_job("tercet-load-balancer", load_balancers, LOAD_BALANCER_METRICS_PORT);

        Ok(Files::from([
            ("scrape.yml".to_owned(), format!("scrape_configs:\n{jobs}")),
            (AUTHORITY_FILE.to_owned(), self.authority.trusted().to_owned()),
            (METRICS_TOKEN_FILE.to_owned(), self.secret(METRICS_TOKEN_FILE)?),
        ]))
    }
}

/// The settings of a node that the bundle decides, and the operator cannot change.
fn fixed_settings(server: &Server, tier: &Tier, node: &Node) -> Table {
    let mut fixed = Table::new();
    for (setting, file) in key_files(server) {
        fixed.insert((*setting).to_owned(), server.path(file).into());
    }

    let members = tier
        .nodes
        .iter()
        .map(|member| (member.number.to_string(), server.grpc_address(&member.host).into()));
    fixed.extend(table([
        ("node", node.number.cast_signed().into()),
        ("data", server.data.into()),
        ("grpc", format!("0.0.0.0:{}", server.grpc_port).into()),
        ("http", format!("0.0.0.0:{}", server.http_port).into()),
        ("tls", server.folder.into()),
        ("member", members.collect::<Table>().into()),
    ]));

    if server.kind == NodeKind::Queue {
        fixed.insert("public-grpc".to_owned(), format!("0.0.0.0:{PUBLIC_GRPC_PORT}").into());
    }
    if let Some(zone) = &node.zone {
        fixed.insert("zone".to_owned(), zone.clone().into());
    }
    fixed
}

fn certificate_advice(server: &Server, reason: &WebCertificateError) -> String {
    let flags = if server.kind == NodeKind::App { "--app --certificate" } else { "--certificate" };
    format!("secrets/{}: {reason}; give a new one with {flags}", server.web_certificate_file)
}

/// Whether a variable looks like a secret. A value with `@` may be the URL of a proxy, with its
/// password.
fn is_secret(variable: &str, value: &str) -> bool {
    ["_KEY", "_SECRET", "_TOKEN", "_PASSWORD"].iter().any(|end| variable.ends_with(end))
        || value.contains('@')
}

/// Whether clients come through a load balancer, which may be the operator's own.
fn has_load_balancer(tier: &Tier) -> bool {
    !tier.load_balancers.is_empty() || tier.nodes.iter().all(|node| node.host != tier.endpoint)
}

/// The address at which clients reach a server.
pub(super) fn public_url(server: &Server, tier: &Tier) -> String {
    if has_load_balancer(tier) {
        format!("https://{}", tier.endpoint)
    } else {
        format!("https://{}:{}", tier.endpoint, server.http_port)
    }
}

/// Whether a running node loads this file again by itself.
pub(super) fn is_certificate_file(name: &str) -> bool {
    [AUTHORITY_FILE, CERTIFICATE_FILE, KEY_FILE].contains(&name)
}

pub(super) fn to_toml(value: &impl Serialize) -> Result<String, Error> {
    toml::to_string_pretty(value).map_err(Error::from_cause)
}

/// The secrets that a server gets, with the settings that name them.
pub(super) const fn key_files(server: &Server) -> &'static [(&'static str, &'static str)] {
    match server.kind {
        NodeKind::Queue => &[
            ("cluster-key", "cluster.key"),
            ("backup-key", BACKUP_KEY_FILE),
            ("operator-key", OPERATOR_KEY_FILE),
        ],
        NodeKind::App => &[
            ("session-key-file", "session.key"),
            ("backup-key", BACKUP_KEY_FILE),
            ("program-key-file", PROGRAM_KEY_FILE),
            ("queue-key", QUEUE_KEY_FILE),
        ],
    }
}

/// Refuses a setting that the bundle would not honour.
fn check_settings(server: &Server, given: &Table, fixed: &Table) -> Result<(), Error> {
    if let Some((name, flag)) = COMMAND_SETTINGS.iter().find(|(name, _)| given.contains_key(*name))
    {
        return Err(refused_setting(server, name, &format!("use {flag}")));
    }
    if given.get("journal-topic").is_some_and(|topic| topic.as_str() != Some(JOURNAL_TOPIC)) {
        let advice = format!("the server may use only {JOURNAL_TOPIC:?}");
        return Err(refused_setting(server, "this journal-topic", &advice));
    }
    if let Some(name) = given.keys().find(|name| fixed.contains_key(*name)) {
        return Err(refused_setting(server, name, "the bundle decides it"));
    }
    Ok(())
}

fn refused_setting(server: &Server, name: &str, advice: &str) -> Error {
    Error::Other(format!("settings.toml: {name} cannot be set under [{}]; {advice}", server.kind))
}

fn bundle_of<'a>(bundles: &'a mut BTreeMap<String, Bundle>, host: &str) -> &'a mut Bundle {
    bundles
        .entry(host.to_owned())
        .or_insert_with(|| Bundle { host: host.to_owned(), ..Bundle::default() })
}

fn table<const N: usize>(entries: [(&str, Value); N]) -> Table {
    entries.into_iter().map(|(name, value)| (name.to_owned(), value)).collect()
}

fn lines(lines: impl Iterator<Item = String>) -> String {
    lines.map(|line| line + "\n").collect()
}

/// Reads a TOML file. A syntax error names the line but does not quote it, because it may contain a
/// secret.
pub(super) fn read_toml<T: serde::de::DeserializeOwned>(file: &Path) -> Result<T, Error> {
    let text = std::fs::read_to_string(file).map_err(Error::on(file))?;
    toml::from_str(&text).map_err(|error| {
        let before = error.span().and_then(|span| text.get(..span.start)).unwrap_or_default();
        let line = before.matches('\n').count() + 1;
        Error::Other(format!("{}, line {line}: {}", file.display(), error.message()))
    })
}
