//! `tercet support-bundle`: one file with what is needed to analyse a problem. It contains no keys,
//! bodies or environment variables.

use std::path::Path;

use futures::future::join_all;
use serde_json::{Value, json};
use tercet_proto::admin::v1::{OutboxBacklog, OutboxStatusRequest};
use tokio::time::timeout;

use crate::admin;
use crate::cluster_dir::{NodeEntry, NodeKind};
use crate::error::Error;
use crate::limits::STATUS_TIMEOUT;
use crate::local;
use crate::output::Record;
use crate::status::ClusterView;
use crate::target::CommonOptions;

/// Writes the file.
pub(crate) async fn run(options: &CommonOptions, file: &Path) -> Result<bool, Error> {
    let cluster = options.cluster.nodes().await?;
    let outbox_backlog =
        join_all(cluster.of(NodeKind::Queue).iter().map(outbox_backlog)).await.concat();

    let directory = options.cluster.local().ok();
    let nodes = cluster.nodes().map(|(_, entry)| {
        let log = directory.as_ref().map(|directory| local::log_tail(&directory.log(&entry.node)));
        json!({"node": entry.node, "grpc": entry.grpc, "log": log})
    });
    let text = json!({
        "version": env!("CARGO_PKG_VERSION"),
        "status": ClusterView::fetch(&cluster).await.json(),
        "nodes": nodes.collect::<Vec<_>>(),
        "outbox": outbox_backlog,
    });

    std::fs::write(file, format!("{text:#}\n")).map_err(Error::on(file))?;
    let name = file.display().to_string();
    let text = format!("{name} written; it contains no keys and no messages");
    options.output.result(&text, &Record::default().with("file", name));
    Ok(true)
}

/// The records that wait in the outboxes of a node for delivery to other shards. Empty if the
/// node does not respond, which the status in the bundle shows.
async fn outbox_backlog(entry: &NodeEntry) -> Vec<Value> {
    let call =
        async { admin::client(&entry.grpc).ok()?.outbox_status(OutboxStatusRequest {}).await.ok() };
    let reply = timeout(STATUS_TIMEOUT, call).await.ok().flatten();
    let backlogs = reply.map(tonic::Response::into_inner).unwrap_or_default().pairs;

    backlogs.iter().map(|backlog| backlog_json(&entry.node, backlog)).collect()
}

fn backlog_json(node: &str, backlog: &OutboxBacklog) -> Value {
    json!({
        "node": node,
        "source": backlog.source,
        "target": backlog.target,
        "waiting": backlog.waiting,
        "refused": backlog.refused,
    })
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::admin::tests::silent;

    #[tokio::test]
    async fn a_node_that_hangs_does_not_delay_the_bundle() {
        let (_listener, node) = silent();
        let backlog = timeout(STATUS_TIMEOUT * 4, outbox_backlog(&node)).await;
        assert_eq!(backlog.ok(), Some(Vec::new()));
    }
}
