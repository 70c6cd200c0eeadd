//! `redpacket-app unlock`: makes a recovered cluster writable, if its audit passes.

use redpacket_proto::admin::v1::UnlockRequest;
use redpacket_proto::admin::v1::audits_client::AuditsClient;
use tercet_cli::cluster_dir::NodeKind;
use tercet_cli::connection;
use tercet_cli::error::Error;
use tercet_cli::output::{Record, note};
use tercet_cli::target::CommonOptions;

use crate::audit;

/// Makes each node of the payment server run an audit, and accept writes again if it passes.
/// Returns `true` if the audits of all nodes that answered have passed. Fails only if no node
/// answered.
pub(crate) async fn run(options: &CommonOptions) -> Result<bool, Error> {
    let cluster = options.cluster.nodes().await?;
    let (mut last_error, mut all_passed) = (Error::NoApp, None);
    for node in cluster.of(NodeKind::App) {
        let client = AuditsClient::new(connection::authorized(&node.grpc)?);
        let call = |job| {
            let mut client = client.clone();
            async move { client.unlock(UnlockRequest { job }).await }
        };
        let reply = match audit::follow(call, |reply| reply.audit.as_ref()).await {
            Ok(reply) => reply,
            Err(status) => {
                let error = Error::call(&format!("node {}", node.node))(status.message());
                note(&format!("not unlocked: {error}"));
                last_error = error;
                continue;
            }
        };
        let audit = reply.audit.unwrap_or_default();
        audit::print(options.output, &audit);
        let has_passed = audit::audit_passed(&audit);
        let shards: Vec<String> = reply.unlocked.iter().map(u32::to_string).collect();
        let text = match (has_passed, shards.is_empty()) {
            (true, true) => "no shard is read-only".to_owned(),
            (true, false) => format!("shards {} accept commands again", shards.join(", ")),
            (false, _) => "the shards stay read-only".to_owned(),
        };
        let record = Record::default().with("node", node.node.as_str());
        let record = record.with("unlocked_shards", reply.unlocked).with("ok", has_passed);
        options.output.result(&format!("node {}: {text}", node.node), &record);
        all_passed = Some(all_passed.unwrap_or(true) && has_passed);
    }
    all_passed.ok_or(last_error)
}
