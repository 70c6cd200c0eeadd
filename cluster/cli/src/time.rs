//! `tercet cluster accept-time`: an operator says that the system clocks of the nodes are right.

use tercet_proto::admin::v1::{AcceptTimeReply, AcceptTimeRequest};
use tercet_proto::rpc;

use crate::admin;
use crate::cluster_dir::NodeKind;
use crate::connection;
use crate::error::Error;
use crate::output::Record;
use crate::target::CommonOptions;

/// The queue nodes and the app nodes each have a time of their own.
pub(crate) async fn accept_time(options: &CommonOptions, is_app: bool) -> Result<bool, Error> {
    let cluster = options.cluster.nodes().await?;
    let (kind, name) = if is_app { (NodeKind::App, "app") } else { (NodeKind::Queue, "queue") };
    let nodes = cluster.of(kind);
    let views = admin::fetch_statuses(nodes).await;
    let responding = nodes.iter().zip(&views).find(|(_, view)| view.reply.is_ok());
    let (node, _) = responding.ok_or_else(|| Error::Other(format!("no {name} node responds")))?;
    let reply = rpc::call(&connection::authorized(&node.grpc)?, &AcceptTimeRequest {}).await;
    let AcceptTimeReply { former_ms, time_ms } =
        reply.map_err(|status| Error::call::<&str>("accept the time")(status.message()))?;
    let record = Record::default().with_time("former_time_ms", former_ms);
    options.output.details(&record.with_time("time_ms", time_ms));
    Ok(true)
}
