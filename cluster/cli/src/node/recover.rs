//! `tercet recover`: gives up nodes that are lost for good, and continues each shard that has lost
//! its majority from its best survivor. The other shards serve meanwhile.
//!
//! ```text
//!  plan ─> confirm ─> every node gives up the lost ones ─> recover ─> add replicas ─> remove the lost nodes
//! ```
//! Once all nodes refuse the lost ones, no log of a shard without a majority grows any more. So the
//! survivors are chosen again after that step. The command can be repeated after an interruption.

use std::collections::BTreeSet;

use tercet_admin::placement::{DIRECTORY, REPLICAS};
use tercet_admin::recovery::{ShardLoss, Survivor, find_losses};
use tercet_proto::admin::v1::{GiveUpNodesRequest, RecoverShardRequest, Role, StatusReply};
use tercet_proto::rpc;

use super::commands::{leave_all_shards, stop_local};
use super::members::Members;
use super::placement::{
    apply_moves, is_given_up, live_nodes, spread_directory, wait_for_placement,
};
use crate::admin::{NodeView, responding};
use crate::cluster_dir::{ClusterFile, NodeEntry, NodeKind};
use crate::connection;
use crate::error::Error;
use crate::output::{Confirmation, Progress, Record, host_name, note, with_hosts};
use crate::queue::all_queues;
use crate::target::CommonOptions;
use crate::topic::all_topics;
use crate::units::format_time_ms;

/// Options of `tercet recover`.
#[derive(Debug, clap::Args)]
pub(crate) struct RecoverOptions {
    /// The nodes whose data is lost for good, by their hosts or numbers: queue nodes, or app nodes.
    /// They can never return.
    #[arg(long, value_name = "NODES", value_delimiter = ',', required = true)]
    lost: Vec<String>,
    /// Start a queue shard without any survivor again, empty. Its queues and topics are lost.
    #[arg(long)]
    abandon: bool,
    /// Only show what would be done, and what may be lost.
    #[arg(long)]
    dry_run: bool,
    #[command(flatten)]
    confirmation: Confirmation,
}

/// Runs the command.
pub(crate) async fn recover(
    options: &CommonOptions,
    recover: RecoverOptions,
) -> Result<bool, Error> {
    let cluster = options.cluster.nodes().await?;
    let lost = recover.lost.iter().map(|given| super::names::resolve(&cluster, given));
    let lost = lost.collect::<Result<Vec<_>, _>>()?;
    let kind = kind_of_all(&lost)?;

    let members = Members::of_kind(&cluster, kind);
    let views = members.statuses().await;
    let mut lost: BTreeSet<String> = lost.into_iter().collect();
    check_names(&cluster, &views, &lost)?;
    let losses = find_losses(&survivors(&views, &lost)?, &lost);
    // An interrupted run may have removed some of them.
    lost.retain(|node| views.iter().any(|view| view.node == *node) || is_member(&views, node));

    let mut report: Vec<String> = losses.iter().map(|loss| describe(kind, loss)).collect();
    if kind == NodeKind::Queue {
        report.extend(describe_lost_names(options, &losses).await);
    }
    let record = Record::default().with("lost_nodes", Vec::from_iter(lost.clone()));
    let record = record.with("may_be_lost", report.clone());
    let plan = match (report.is_empty(), lost.is_empty()) {
        (false, _) => with_hosts(&report.join("\n")),
        (true, false) => "every shard has kept its majority, so nothing is lost".to_owned(),
        (true, true) => "these nodes were given up and removed before".to_owned(),
    };

    let checked = check_survivors(kind, &losses, recover.abandon);
    if recover.dry_run && checked.is_ok() {
        options.output.result(&plan, &record.with("recovered", false));
        return Ok(true);
    }

    note(&plan);
    checked?;
    if !lost.is_empty() {
        let names = lost.iter().map(|node| host_name(node)).collect::<Vec<_>>().join(", ");
        recover.confirmation.confirm(&format!("Give up nodes {names} for ever?"))?;
        // The cluster forgets the hosts of these nodes, so the hint has their numbers.
        note(&format!(
            "if this is interrupted, continue with: tercet recover --lost {}",
            Vec::from_iter(lost.clone()).join(",")
        ));
        give_up(&members, &views, &lost).await?;
    }

    // No log of a shard without a majority grows any more, so the survivors are final now.
    let views = members.statuses().await;
    let statuses = survivors(&views, &lost)?;
    let announced = losses;
    let losses = find_losses(&statuses, &lost);
    check_is_announced(&losses, &announced)?;
    for loss in &losses {
        recover_shard(&members, &statuses, loss, &lost).await?;
    }

    let mut lines = vec![format!("shards recovered: {}", losses.len())];
    lines.extend(regrow(options, &cluster, kind, &lost).await?);
    if kind == NodeKind::App && losses.iter().any(|loss| loss.shard != DIRECTORY) {
        lines.push("the recovered sets are read-only; run: redpacket-app unlock".to_owned());
    }
    options.output.result(&lines.join("\n"), &record.with("recovered", true));
    Ok(true)
}

fn kind_of_all(nodes: &[String]) -> Result<NodeKind, Error> {
    let has_app_node = nodes.iter().any(|node| NodeEntry::kind_of(node) == NodeKind::App);
    let has_queue_node = nodes.iter().any(|node| NodeEntry::kind_of(node) == NodeKind::Queue);
    match (has_app_node, has_queue_node) {
        (false, _) => Ok(NodeKind::Queue),
        (true, false) => Ok(NodeKind::App),
        (true, true) => Err(Error::InvalidArgument(
            "recover the queue nodes first, and the app nodes with a second command".to_owned(),
        )),
    }
}

/// Fails if a lost node is unknown. One that an earlier run has given up and removed is known.
fn check_names(
    cluster: &ClusterFile,
    views: &[NodeView],
    lost: &BTreeSet<String>,
) -> Result<(), Error> {
    let unknown = lost.iter().filter(|node| !is_member(views, node) && !is_given_up(views, node));
    for node in unknown {
        if let Err(error) = cluster.find(node) {
            // The operator may mean the node of the other server with the same number.
            let other = match node.strip_prefix('a') {
                Some(number) => number.to_owned(),
                None => format!("a{node}"),
            };
            return Err(match cluster.find(&other) {
                Ok(_) => Error::Other(format!("{error}; did you mean {other}?")),
                Err(_) => error,
            });
        }
    }
    Ok(())
}

/// The statuses of the nodes that are not lost. Fails unless exactly these respond, because a node
/// that is only down may have the most recent log.
fn survivors<'a>(
    views: &'a [NodeView],
    lost: &BTreeSet<String>,
) -> Result<Vec<&'a StatusReply>, Error> {
    for NodeView { node, reply } in views {
        match (reply, lost.contains(node)) {
            (Ok(_), true) => {
                let advice = "stop it if its data is really lost";
                return Err(Error::Other(format!("node {node} is running; {advice}")));
            }
            (Err(reason), false) => {
                let advice = "start it, or add it to --lost";
                return Err(Error::Other(format!("node {node} is down: {reason}; {advice}")));
            }
            (Ok(_), false) | (Err(_), true) => {}
        }
    }

    let statuses: Vec<&StatusReply> = responding(views).map(|(_, status)| status).collect();
    // A replica that was away may list a node that has left since. Or that node is new, and has the
    // most recent log.
    for replica in statuses.iter().flat_map(|status| &status.shards) {
        let mut voters = replica.members.iter().filter(|it| it.is_voter).map(|it| &it.node);
        let unknown =
            voters.find(|it| !lost.contains(*it) && views.iter().all(|view| view.node != **it));
        if let Some(node) = unknown {
            return Err(Error::Other(format!(
                "a replica of shard {} still counts on node {node}; if that node was removed, add it \
                 to --lost, and otherwise name it with --server",
                replica.shard
            )));
        }
    }

    if statuses.is_empty() {
        return Err(Error::Other("no node has survived; restore a backup".to_owned()));
    }
    check_stopped_replicas(&statuses, lost)?;
    Ok(statuses)
}

/// Fails if a shard has no survivor only because a replica with data has stopped. A restart of its
/// node may bring that data back.
fn check_stopped_replicas(statuses: &[&StatusReply], lost: &BTreeSet<String>) -> Result<(), Error> {
    for loss in find_losses(statuses, lost).iter().filter(|loss| loss.survivor.is_none()) {
        for status in statuses {
            let Some(replica) = super::plan::replica(status, loss.shard) else { continue };
            if replica.role() == Role::Stopped && replica.last_index > 0 && !replica.damaged {
                return Err(Error::Other(format!(
                    "node {} has data of shard {}, but that replica has stopped; restart the \
                     node, or stop it and add it to --lost",
                    status.node, loss.shard
                )));
            }
        }
    }
    Ok(())
}

/// Whether any replica lists `node` among the members of its shard.
fn is_member(views: &[NodeView], node: &str) -> bool {
    let replicas = responding(views).flat_map(|(_, status)| &status.shards);
    replicas.flat_map(|replica| &replica.members).any(|member| member.node == node)
}

/// What may be lost of a shard, as a sentence.
fn describe(kind: NodeKind, ShardLoss { shard, survivor }: &ShardLoss) -> String {
    let Some(Survivor { node, last_index, time_ms }) = survivor else {
        let advice = advice_without_survivor(kind, *shard);
        return format!("shard {shard} has no survivor, and all its data is lost; {advice}");
    };

    let what = match (kind, *shard) {
        (NodeKind::Queue, DIRECTORY) => {
            "new shards, and changes of key pairs, roles, quotas and data keys; a revoked key may \
             work again"
        }
        (NodeKind::App, DIRECTORY) => "new sets and nodes",
        (NodeKind::Queue, _) => {
            "messages that were sent or moved to the shard, and changes of queues; deleted messages \
             may return"
        }
        (NodeKind::App, _) => "accounts, payments and red packets",
    };
    format!(
        "shard {shard} continues from node {node}, with its entries up to {last_index} ({}). What \
         was acknowledged later may be lost: {what}",
        format_time_ms(*time_ms)
    )
}

/// A line for each queue and topic of the shards without a survivor. The directory still knows
/// them.
async fn describe_lost_names(options: &CommonOptions, losses: &[ShardLoss]) -> Vec<String> {
    let dead = losses.iter().filter(|loss| loss.survivor.is_none());
    let dead: BTreeSet<u32> = dead.map(|loss| loss.shard).collect();
    if dead.is_empty() || dead.contains(&DIRECTORY) {
        return Vec::new();
    }

    match list_names(options).await {
        Ok(names) => {
            let lost = names.into_iter().filter(|(shard, _)| dead.contains(shard));
            lost.map(|(shard, name)| format!("{name} is lost with shard {shard}")).collect()
        }
        Err(error) => vec![format!("the lost queues and topics cannot be named: {error}")],
    }
}

/// All queues and topics, each after its shard.
async fn list_names(options: &CommonOptions) -> Result<Vec<(u32, String)>, Error> {
    let client = options.cluster.queue_client().await?;
    let listed = futures::try_join!(all_queues(&client, ""), all_topics(&client, ""));
    let (queues, topics) = listed.map_err(Error::call("list"))?;

    let queues = queues.into_iter().map(|it| (it.shard, format!("queue {}", it.queue)));
    let topics = topics.into_iter().map(|it| (it.shard, format!("topic {}", it.topic)));
    Ok(queues.chain(topics).collect())
}

const fn can_be_abandoned(kind: NodeKind, shard: u32) -> bool {
    matches!(kind, NodeKind::Queue) && shard != DIRECTORY
}

const fn advice_without_survivor(kind: NodeKind, shard: u32) -> &'static str {
    if can_be_abandoned(kind, shard) {
        "--abandon starts it empty, and its queues can then be restored from a backup"
    } else {
        "restore the cluster from a backup"
    }
}

/// Fails if a shard has no survivor, and may not be abandoned.
fn check_survivors(kind: NodeKind, losses: &[ShardLoss], may_abandon: bool) -> Result<(), Error> {
    let mut dead = losses.iter().filter(|loss| loss.survivor.is_none()).map(|loss| loss.shard);
    let Some(shard) = dead.find(|shard| !may_abandon || !can_be_abandoned(kind, *shard)) else {
        return Ok(());
    };
    let advice = advice_without_survivor(kind, shard);
    Err(Error::Other(format!("shard {shard} has no survivor; {advice}")))
}

/// Fails if a shard has no survivor now, unless the operator was told that its data is lost.
fn check_is_announced(losses: &[ShardLoss], announced: &[ShardLoss]) -> Result<(), Error> {
    match losses.iter().find(|loss| loss.survivor.is_none() && !announced.contains(loss)) {
        Some(loss) => Err(Error::Other(format!(
            "shard {} had a survivor when this command began, and has none now, so no shard was \
             recovered; check the nodes, and repeat the command",
            loss.shard
        ))),
        None => Ok(()),
    }
}

/// Makes every responding node refuse the `lost` ones for ever.
async fn give_up(
    members: &Members<'_>,
    views: &[NodeView],
    lost: &BTreeSet<String>,
) -> Result<(), Error> {
    let request = GiveUpNodesRequest { nodes: lost.iter().cloned().collect() };
    for (node, _) in responding(views) {
        let reply = rpc::call(&connection::authorized(members.address(node)?)?, &request).await;
        reply.map_err(|status| Error::Other(format!("node {node}: {}", status.message())))?;
    }
    Ok(())
}

/// Continues a shard from its survivor. Without one, the node with the fewest replicas starts it
/// empty.
async fn recover_shard(
    members: &Members<'_>,
    statuses: &[&StatusReply],
    ShardLoss { shard, survivor }: &ShardLoss,
    lost: &BTreeSet<String>,
) -> Result<(), Error> {
    let emptiest = statuses.iter().min_by_key(|status| status.shards.len()).map(|it| &it.node);
    let Some(node) = survivor.as_ref().map(|it| &it.node).or(emptiest) else { return Ok(()) };

    let lost = lost.iter().cloned().collect();
    let request = RecoverShardRequest { shard: *shard, lost, abandon: survivor.is_none() };
    let reply = rpc::call(&connection::authorized(members.address(node)?)?, &request).await;
    reply.map_err(|status| {
        Error::Other(format!("shard {shard}: {}; repeat the command", status.message()))
    })?;

    members.shard_members(*shard).await?;
    note(&format!("shard {shard} has a leader again, on node {node}"));
    Ok(())
}

/// Gives the shards their replicas back, and removes the lost nodes. Returns what is left to do.
async fn regrow(
    options: &CommonOptions,
    cluster: &ClusterFile,
    kind: NodeKind,
    lost: &BTreeSet<String>,
) -> Result<Vec<String>, Error> {
    let members = Members::of_kind(cluster, kind);
    let (_, placement) = wait_for_placement(&members).await?;
    let nodes = live_nodes(&members).await?;
    spread_directory(&members).await?;
    apply_moves(&members, &placement.regrow(&nodes), &mut Progress::default()).await?;

    let mut steps = Vec::new();
    if nodes.len() < REPLICAS {
        let count = nodes.len();
        let flag = if kind == NodeKind::App { " --app" } else { "" };
        steps.push(format!(
            "only {count} of {REPLICAS} nodes are left, so the next loss may be final; add nodes \
             with: tercet node add{flag}"
        ));
    }

    for node in lost {
        if nodes.len() >= REPLICAS {
            leave_all_shards(&members, node, None).await?;
        }
        if is_member(&members.statuses().await, node) && nodes.len() < REPLICAS {
            steps.push(format!("then run: tercet node remove {node}"));
        } else if members.address(node).is_ok() {
            stop_local(options, node).await?;
        }
    }
    Ok(steps)
}

#[cfg(test)]
mod tests {
    use tercet_proto::admin::v1::{Member, ShardStatus};

    use super::*;
    use crate::cluster_dir::tests::sample;

    /// Node 1 has given up node 7, and its replica counts on node 4, which is not in the cluster.
    fn views() -> [NodeView; 1] {
        let voter =
            |node: &str| Member { node: node.to_owned(), is_voter: true, ..Member::default() };
        let replica =
            ShardStatus { members: vec![voter("1"), voter("4")], ..ShardStatus::default() };
        let status = StatusReply {
            shards: vec![replica],
            given_up_nodes: vec!["7".to_owned()],
            ..StatusReply::default()
        };
        [NodeView { node: "1".to_owned(), reply: Ok(status) }]
    }

    #[test]
    fn a_lost_node_must_be_known() {
        let mut cluster = sample();
        cluster.app[0].node = "a5".to_owned();
        for (node, expected) in [
            ("1", None),
            ("4", None),
            ("7", None),
            ("9", Some("the nodes are: 1, a5")),
            ("5", Some("did you mean a5?")),
        ] {
            let error = check_names(&cluster, &views(), &[node.to_owned()].into()).err();
            let error = error.map(|error| error.to_string());
            assert_eq!(error.is_some(), expected.is_some(), "{node}: {error:?}");
            assert!(error.zip(expected).is_none_or(|(error, end)| error.ends_with(end)), "{node}");
        }
    }

    #[test]
    fn a_voter_that_was_not_asked_must_be_named_as_lost() {
        let views = views();
        let error = survivors(&views, &BTreeSet::new()).expect_err("node 4 may have a longer log");
        assert!(error.to_string().contains("still counts on node 4"), "{error}");
        assert!(survivors(&views, &["4".to_owned()].into()).is_ok());
    }

    #[test]
    fn a_stopped_replica_is_not_taken_for_a_node_without_data() {
        for (last_index, damaged, has_data) in
            [(9, false, true), (9, true, false), (0, false, false)]
        {
            let role = tercet_proto::admin::v1::Role::Stopped.into();
            let replica =
                ShardStatus { shard: 1, role, last_index, damaged, ..ShardStatus::default() };
            let status = StatusReply { shards: vec![replica], ..StatusReply::default() };
            let views = [NodeView { node: "1".to_owned(), reply: Ok(status) }];

            let result = survivors(&views, &BTreeSet::new());
            assert_eq!(result.is_err(), has_data, "{last_index} {damaged}: {result:?}");
        }
    }
}
