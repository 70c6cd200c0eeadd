//! A bundle: all that one host needs, in one TOML file. It contains secrets.

use std::collections::BTreeMap;

use serde::{Deserialize, Serialize};
use toml::Table;

use super::revisions::Revisions;
use crate::cluster_dir::NodeKind;
use crate::error::Error;

/// The settings of a server, in its folder.
pub(super) const SETTINGS_FILE: &str = "server.toml";
/// The variables of a server's systemd unit, in its folder.
pub(super) const ENVIRONMENT_FILE: &str = "environment";
pub(super) const HAPROXY_FOLDER: &str = "/etc/haproxy";
pub(super) const HAPROXY_FILE: &str = "haproxy.cfg";

/// The contents of files, by their names.
pub(super) type Files = BTreeMap<String, String>;

#[derive(Default, Serialize, Deserialize)]
#[serde(deny_unknown_fields, rename_all = "kebab-case")]
pub(super) struct Bundle {
    pub(super) host: String,
    #[serde(default)]
    pub(super) revisions: Revisions,
    pub(super) queue: Option<NodeBundle>,
    pub(super) app: Option<NodeBundle>,
    /// The files of `HAProxy`.
    pub(super) load_balancer: Option<Files>,
}

/// What one server on the host needs.
#[derive(Serialize, Deserialize)]
#[serde(deny_unknown_fields, rename_all = "kebab-case")]
pub(super) struct NodeBundle {
    pub(super) number: u64,
    /// The host resolves these names for `--proxy`, because the operator's machine may see other
    /// addresses.
    pub(super) load_balancers: Vec<String>,
    pub(super) settings: Table,
    pub(super) files: Files,
}

impl Bundle {
    /// Fails if `text` is no bundle. The parser's error is left out, because it could quote a key.
    pub(super) fn parse(text: &str) -> Result<Self, Error> {
        if let Ok(bundle) = toml::from_str::<Self>(text)
            && bundle.is_valid()
        {
            return Ok(bundle);
        }

        let advice = "use a file from the folder `bundles` that `tercet cluster init` has written";
        Err(Error::InvalidArgument(format!(
            "this is not a complete bundle of this release; {advice}"
        )))
    }

    /// Whether it installs something, and writes no file outside the folder of its service.
    fn is_valid(&self) -> bool {
        let has_role = self.nodes().next().is_some() || self.load_balancer.is_some();
        let folders = self.nodes().map(|(_, node)| &node.files).chain(&self.load_balancer);
        let mut names = folders.flat_map(Files::keys);
        has_role && names.all(|name| !name.contains('/') && !name.starts_with('.'))
    }

    pub(super) fn nodes(&self) -> impl Iterator<Item = (&'static Server, &NodeBundle)> {
        let nodes = [(&QUEUE, &self.queue), (&APP, &self.app)];
        nodes.into_iter().filter_map(|(server, node)| Some((server, node.as_ref()?)))
    }
}

/// Where the Debian package and its systemd units expect one of the two servers.
pub(super) struct Server {
    pub(super) kind: NodeKind,
    pub(super) unit: &'static str,
    pub(super) user: &'static str,
    /// The folder with its settings, keys and certificate.
    pub(super) folder: &'static str,
    pub(super) data: &'static str,
    /// The file without which its data cannot be read.
    pub(super) data_key_file: &'static str,
    /// The secret with the company's certificate for its load balancers.
    pub(super) web_certificate_file: &'static str,
    pub(super) grpc_port: u16,
    pub(super) http_port: u16,
}

pub(super) static QUEUE: Server = Server {
    kind: NodeKind::Queue,
    unit: "tercet-queue",
    user: "tercet",
    folder: "/etc/tercet/queue",
    data: "/var/lib/tercet/queue",
    data_key_file: "cluster.key",
    web_certificate_file: "endpoint.pem",
    grpc_port: 7101,
    http_port: 7201,
};

pub(super) static APP: Server = Server {
    kind: NodeKind::App,
    unit: "tercet-app",
    user: "tercet-app",
    folder: "/etc/tercet/app",
    data: "/var/lib/tercet/app",
    data_key_file: "session.key",
    web_certificate_file: "site.pem",
    grpc_port: 7401,
    http_port: 7501,
};

impl Server {
    /// What the commands call the node.
    pub(super) fn node_name(&self, number: u64) -> String {
        match self.kind {
            NodeKind::Queue => number.to_string(),
            NodeKind::App => format!("a{number}"),
        }
    }

    pub(super) fn grpc_address(&self, host: &str) -> String {
        format!("{host}:{}", self.grpc_port)
    }

    /// The path of a file in the server's folder.
    pub(super) fn path(&self, file: &str) -> String {
        format!("{}/{file}", self.folder)
    }
}
