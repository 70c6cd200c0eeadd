//! `tercet cluster settings`: the settings with which the nodes are running.

use std::collections::{BTreeMap, BTreeSet};

use futures::future::join_all;
use tercet_proto::admin::v1::GetSettingsRequest;
use tercet_proto::rpc;

use crate::cluster_dir::NodeKind;
use crate::connection;
use crate::error::Error;
use crate::output::{Record, host_name, note};
use crate::target::CommonOptions;

/// The settings in which the nodes of a cluster may differ.
const OF_ONE_NODE: [&str; 13] = [
    "audit-log",
    "config",
    "data",
    "grpc",
    "http",
    "member",
    "node",
    "proxy",
    "public-grpc",
    "restore",
    "tcp",
    "tls",
    "zone",
];

/// Values by the names of their flags.
type Settings = BTreeMap<String, String>;

/// Prints each value of each setting. Returns `false` if a node has not answered.
pub(crate) async fn show(options: &CommonOptions) -> Result<bool, Error> {
    let cluster = options.cluster.nodes().await?;
    let mut records = Vec::new();
    let mut is_complete = true;

    for kind in [NodeKind::Queue, NodeKind::App] {
        let nodes = cluster.of(kind);
        let replies = join_all(nodes.iter().map(|node| fetch(&node.grpc))).await;

        let mut answers = Vec::new();
        for (entry, reply) in nodes.iter().zip(replies) {
            match reply {
                Ok(settings) => answers.push((host_name(&entry.node), settings)),
                Err(error) => note(&format!("node {} is left out: {error}", entry.node)),
            }
        }

        is_complete &= answers.len() == nodes.len();
        records.extend(compare(kind, &answers, nodes.len()));
    }

    options.output.list(&records);
    Ok(is_complete)
}

/// The settings that differ between the nodes at these addresses, although they should not. A node
/// that does not tell its settings is left out.
pub(crate) async fn differing(addresses: Vec<&String>) -> Vec<String> {
    let answers = join_all(addresses.into_iter().map(|address| fetch(address))).await;
    let all: Vec<Settings> = answers.into_iter().flatten().collect();

    let mut names: BTreeSet<&String> = all.iter().flat_map(Settings::keys).collect();
    // A key has another path on a host that stores it encrypted.
    names.retain(|name| !OF_ONE_NODE.contains(&name.as_str()) && !name.contains("-key"));
    names.retain(|name| all.iter().any(|settings| settings.get(*name) != all[0].get(*name)));
    names.into_iter().cloned().collect()
}

async fn fetch(address: &str) -> Result<Settings, Error> {
    let channel = connection::connected(address).await?;
    let reply =
        rpc::call(&channel, &GetSettingsRequest {}).await.map_err(Error::status("settings"))?;
    Ok(reply.settings.into_iter().collect())
}

/// `answers` has the host and the settings of those among `node_count` nodes that have answered.
fn compare(kind: NodeKind, answers: &[(String, Settings)], node_count: usize) -> Vec<Record> {
    let names: BTreeSet<&String> =
        answers.iter().flat_map(|(_, settings)| settings.keys()).collect();
    let mut records = Vec::new();

    for name in names {
        let mut hosts_by_value: BTreeMap<Option<&str>, Vec<&str>> = BTreeMap::new();
        for (host, settings) in answers {
            hosts_by_value.entry(settings.get(name).map(String::as_str)).or_default().push(host);
        }

        for (value, hosts) in hosts_by_value {
            let text = if hosts.len() == node_count { "all".to_owned() } else { hosts.join(",") };
            let record =
                Record::default().with("server", kind.to_string()).with("setting", name.as_str());
            records.push(record.with_text("nodes", hosts, text).with("value", value));
        }
    }
    records
}
