//! The implementation of `tercet node` and `tercet shard`. A command changes the shards one
//! after another.
//!
//! Queue nodes and app nodes (payment server) are treated alike. Each replicates the directory of
//! its kind, and some of the other shards. A standby is a node that has no other shard. A drained
//! node leads only while no other can.

use std::collections::BTreeSet;
use std::time::Duration;

use tercet_admin::placement::{DIRECTORY, Placement, ReplicaMove};
use tercet_proto::admin::v1::DrainRequest;
use tercet_proto::rpc;
use tokio::time::{Instant, sleep};

use super::members::{Members, ShardChange, led_by};
use super::new_node::NewNode;
use super::placement::{
    ZoneRule, apply_moves, join_directory, leave_directory, replacement_moves, responding_nodes,
    spread_directory, wait_for_placement, warn_of_zones,
};
use super::{busy_queues, names, plan};
use crate::admin::{NodeView, missing_majority, placement};
use crate::cluster_dir::{ClusterFile, NodeEntry, NodeKind};
use crate::connection;
use crate::error::Error;
use crate::limits::{CHANGE_TIMEOUT, POLL_INTERVAL, STATUS_POLL_INTERVAL};
use crate::local;
use crate::output::{Output, Progress, Record, note, with_hosts};
use crate::target::CommonOptions;

/// Prints the result of a command about a node.
fn print_result(output: Output, node: &str, text: &str) {
    output.result(&with_hosts(text), &Record::default().with("node", node).with("result", text));
}

/// Adds a node to the directory and, unless it is a standby, gives it its share of the shards.
pub(super) async fn add(
    options: &CommonOptions,
    new_node: &NewNode,
    is_standby: bool,
    zones: ZoneRule,
) -> Result<bool, Error> {
    let known = options.cluster.nodes().await?;
    let members = Members::of_kind(&known, new_node.kind());
    check_majorities(&members, |shard| shard == DIRECTORY || !is_standby).await?;

    let (cluster, entry) = new_node.start(options, new_node.kind(), None).await?;
    let node = entry.node.as_str();
    let members = Members::of_node(&cluster, node)?;
    // This is checked before the node joins, because it may become a voter of the directory at
    // once.
    if !is_standby && let Err(error) = plan_arrival(&members, node, zones).await {
        if new_node.is_local() {
            stop_local(options, node).await?;
        }
        return Err(error);
    }

    join_directory(&members, &entry, &mut Progress::default()).await?;
    if !is_standby {
        rebalance_onto(&members, node, zones).await?;
    }

    let text = describe_shards(&members.statuses().await, node);
    print_result(options.output, node, &text);
    Ok(true)
}

/// Fails if a shard that `is_needed` has no majority, because its members could not be changed.
async fn check_majorities(
    members: &Members<'_>,
    is_needed: impl Fn(u32) -> bool,
) -> Result<(), Error> {
    let Some(missing) = missing_majority(&members.statuses().await) else { return Ok(()) };
    match missing.shards.iter().find(|shard| is_needed(**shard)) {
        None => Ok(()),
        Some(shard) => Err(Error::Other(format!(
            "shard {shard} has no majority, so its members cannot change; start its voters, or if \
             their disks are lost, run: {}",
            missing.command
        ))),
    }
}

/// The moves that spread the replicas over `node` and all nodes that have shards.
async fn plan_arrival(
    members: &Members<'_>,
    node: &str,
    zones: ZoneRule,
) -> Result<Vec<ReplicaMove>, Error> {
    let views = members.statuses().await;
    let placement = placement(&views);
    let mut nodes: BTreeSet<String> =
        placement.voters().intersection(&responding_nodes(&views)).cloned().collect();
    nodes.insert(node.to_owned());

    let moves = placement.rebalance(&nodes, None);
    zones.check(&placement, &moves)?;
    Ok(moves)
}

/// Spreads replicas and leaders over `node` and all nodes that have shards.
async fn rebalance_onto(members: &Members<'_>, node: &str, zones: ZoneRule) -> Result<(), Error> {
    let moves = plan_arrival(members, node, zones).await?;
    apply_moves(members, &moves, &mut Progress::default()).await?;
    spread_directory(members).await?;
    spread_leaders(members).await?;
    warn_of_zones(members).await;
    Ok(())
}

/// The placement of the shards. Fails if no node reports it.
fn known_placement(views: &[NodeView]) -> Result<Placement, Error> {
    let placement = placement(views);
    if placement.shards.is_empty() {
        return Err(Error::Other("no leader of a shard responds".to_owned()));
    }
    Ok(placement)
}

/// The shards of a node as a sentence.
fn describe_shards(views: &[NodeView], node: &str) -> String {
    let placement = placement(views);
    let shards = placement.shards.iter().filter(|(_, members)| members.voters.contains(node));
    let shards: Vec<String> = shards.map(|(shard, _)| shard.to_string()).collect();
    if shards.is_empty() {
        format!("node {node} is a standby")
    } else {
        format!("node {node} holds shards {}", shards.join(", "))
    }
}

/// Gives a standby its share of the shards.
pub(super) async fn promote(
    options: &CommonOptions,
    node: &str,
    zones: ZoneRule,
) -> Result<bool, Error> {
    let cluster = options.cluster.nodes().await?;
    let members = Members::of_node(&cluster, node)?;
    // Fails early if no leader responds.
    known_placement(&members.statuses().await)?;

    rebalance_onto(&members, node, zones).await?;
    let text = describe_shards(&members.statuses().await, node);
    print_result(options.output, node, &text);
    Ok(true)
}

/// Moves all replicas off a node, and removes it from the cluster.
pub(super) async fn remove(
    options: &CommonOptions,
    node: &str,
    zones: ZoneRule,
) -> Result<bool, Error> {
    let cluster = options.cluster.nodes().await?;
    let members = Members::of_node(&cluster, node)?;
    check_majorities(&members, |_| true).await?;
    check_departure(&members, node, None, zones).await?;

    leave_all_shards(&members, node, None).await?;
    stop_local(options, node).await?;
    print_result(options.output, node, &format!("node {node} removed"));
    Ok(true)
}

/// Stops a removed node of a local cluster. Fails if the directory of that cluster cannot be read.
pub(super) async fn stop_local(options: &CommonOptions, node: &str) -> Result<(), Error> {
    match options.cluster.local() {
        Ok(directory) => local::remove_node(&directory, node).await,
        Err(Error::NotLocal) => Ok(()),
        Err(error) => Err(Error::after(&format!("node {node} is out of the cluster"))(error)),
    }
}

/// The placement, and the moves that take all replicas off `node`.
async fn plan_departure(
    members: &Members<'_>,
    node: &str,
    successor: Option<&str>,
) -> Result<(Placement, Vec<ReplicaMove>), Error> {
    let (views, placement) = wait_for_placement(members).await?;
    let moves = match successor {
        Some(successor) => replacement_moves(&placement, node, successor),
        None => placement.evacuate(node, &responding_nodes(&views)),
    };
    Ok((placement, moves))
}

/// Fails if [`leave_all_shards`] would break the rule for zones.
async fn check_departure(
    members: &Members<'_>,
    node: &str,
    successor: Option<&str>,
    zones: ZoneRule,
) -> Result<(), Error> {
    let (placement, moves) = plan_departure(members, node, successor).await?;
    zones.check(&placement, &moves)
}

/// Removes a node from every shard. Its replicas go to `successor`, or else to the
/// nodes with the fewest replicas.
pub(super) async fn leave_all_shards(
    members: &Members<'_>,
    node: &str,
    successor: Option<&str>,
) -> Result<(), Error> {
    let (_, moves) = plan_departure(members, node, successor).await?;
    apply_moves(members, &moves, &mut Progress::default()).await?;
    leave_directory(members, node, successor).await?;
    warn_of_zones(members).await;
    Ok(())
}

/// Gives the replicas of `node` to a new one, and removes `node` from the cluster.
pub(super) async fn replace(
    options: &CommonOptions,
    node: &str,
    new_node: &NewNode,
    zones: ZoneRule,
) -> Result<bool, Error> {
    let known = options.cluster.nodes().await?;
    check_majorities(&Members::of_node(&known, node)?, |_| true).await?;

    let kind = NodeEntry::kind_of(node);
    let (cluster, entry) = new_node.start(options, kind, Some(node)).await?;
    let members = Members::of_node(&cluster, node)?;
    if members.address(node)? == entry.grpc {
        replace_in_place(&members, node, &entry, zones).await?;
    } else {
        join_directory(&members, &entry, &mut Progress::default()).await?;
        // The zone of a node is known only once it runs. If that breaks the rule, the node stays a
        // standby.
        check_departure(&members, node, Some(&entry.node), zones).await?;
        leave_all_shards(&members, node, Some(&entry.node)).await?;
    }

    stop_local(options, node).await?;
    let text = format!("node {} ({}) replaced node {node}", entry.node, entry.grpc);
    print_result(options.output, &entry.node, &text);
    Ok(true)
}

/// Replaces a node whose host has come back with an empty disk. Two members never have one address,
/// so the old one leaves all shards before the new one joins any.
async fn replace_in_place(
    members: &Members<'_>,
    node: &str,
    successor: &NodeEntry,
    zones: ZoneRule,
) -> Result<(), Error> {
    let NodeEntry { node: name, grpc, .. } = successor;
    let app = if NodeEntry::kind_of(node) == NodeKind::App { " --app" } else { "" };
    if name == node {
        return Err(Error::Other(format!(
            "node {node} itself answers at {grpc}, so nothing is left to replace there. If an earlier replacement \
             was interrupted, finish it with: tercet node add{app} --address {grpc}"
        )));
    }
    if !responding_nodes(&members.statuses().await).contains(name) {
        return Err(Error::Other(format!(
            "no new node {name} answers at {grpc}; start one there with a number that no node ever had"
        )));
    }

    let (placement, moves) = plan_departure(members, node, Some(name)).await?;
    zones.check(&placement, &moves)?;

    let is_voter = members.shard_members(DIRECTORY).await?.voters.contains(node);
    for shard in moves.iter().map(|it| it.shard).chain([DIRECTORY]) {
        members.change(shard, ShardChange::RemoveLost { node }).await?;
    }
    note(&format!(
        "node {node} removed. If this command is interrupted now, continue with: tercet node add{app} \
         --address {grpc}"
    ));

    let progress = &mut Progress::default();
    join_directory(members, successor, progress).await?;
    if is_voter {
        members.change(DIRECTORY, ShardChange::Promote { node: name }).await?;
    }
    apply_moves(members, &moves, progress).await?;

    // An interrupted command may have taken the old node out of further shards.
    let (views, placement) = wait_for_placement(members).await?;
    apply_moves(members, &placement.regrow(&responding_nodes(&views)), progress).await
}

pub(super) async fn transfer_leader(
    options: &CommonOptions,
    shard: u32,
    to: Option<&str>,
    is_app: bool,
) -> Result<bool, Error> {
    let cluster = options.cluster.nodes().await?;
    let to = match to {
        Some(to) if is_app => Some(names::resolve_among(&cluster.app, to)?),
        Some(to) => Some(names::resolve(&cluster, to)?),
        None => None,
    };
    let to = to.as_deref();

    let leader = transfer_candidates(&cluster, to, is_app)?.transfer_leader(shard, to).await?;
    print_result(options.output, &leader, &format!("node {leader} leads shard {shard}"));
    Ok(true)
}

/// The nodes among which a leader is transferred. Fails if `to` is not one of them.
fn transfer_candidates<'a>(
    cluster: &'a ClusterFile,
    to: Option<&str>,
    is_app: bool,
) -> Result<Members<'a>, Error> {
    let kind = if is_app || cluster.queue.is_empty() {
        NodeKind::App
    } else {
        to.map_or(NodeKind::Queue, NodeEntry::kind_of)
    };
    let members = Members::of_kind(cluster, kind);
    if let Some(to) = to {
        members.address(to)?;
    }
    Ok(members)
}

/// Spreads replicas and leaders over the nodes that have shards, and then busy queues over the
/// shards.
pub(super) async fn rebalance(
    options: &CommonOptions,
    kind: NodeKind,
    replicas: Option<usize>,
    keep_queues: bool,
) -> Result<bool, Error> {
    let cluster = options.cluster.nodes().await?;
    let members = Members::of_kind(&cluster, kind);
    let views = members.statuses().await;
    let placement = known_placement(&views)?;
    let mut nodes = placement.voters();
    let responding = responding_nodes(&views);

    if let Some(replicas) = replicas {
        if replicas > nodes.len() {
            let advice = "promote a standby with: tercet node promote NODE";
            let count = nodes.len();
            return Err(Error::Other(format!(
                "{replicas} replicas need {replicas} nodes, but only {count} hold shards; {advice}"
            )));
        }
        if let Some(down) = nodes.iter().find(|node| !responding.contains(*node)) {
            let advice = format!("start it, or run: tercet node replace {down}");
            return Err(Error::Other(format!("node {down} is down; {advice}")));
        }
    }

    // Replicas on a node that is down are not moved. That is the task of `node replace`.
    nodes.retain(|node| responding.contains(node));
    let moves = placement.rebalance(&nodes, replicas);
    apply_moves(&members, &moves, &mut Progress::default()).await?;
    spread_directory(&members).await?;
    let replicas = moves.len();
    let leaders = spread_leaders(&members).await?;
    warn_of_zones(&members).await;

    let mut text = format!("{replicas} replicas and {leaders} leaders moved");
    let mut record =
        Record::default().with("replicas_moved", replicas).with("leaders_moved", leaders);
    if kind == NodeKind::Queue && !keep_queues {
        let queues = busy_queues::spread(options, &cluster).await?;
        text = format!("{text}; {queues} queues moved");
        record = record.with("queues_moved", queues);
    }

    options.output.result(&text, &record);
    Ok(true)
}

/// Spreads the leaders over the nodes. Returns the number of transfers. After a failure it skips
/// that pair of nodes, makes the other transfers, and then fails.
async fn spread_leaders(members: &Members<'_>) -> Result<usize, Error> {
    let transfers = plan::leader_transfers(&members.statuses().await);

    let mut failed_pairs = BTreeSet::new();
    for plan::LeaderTransfer { shard, from, to } in &transfers {
        // Each further attempt between these two nodes would wait for its whole timeout too.
        if failed_pairs.contains(&(from, to)) {
            continue;
        }

        match members.transfer_leader(*shard, Some(to)).await {
            Ok(_) => note(&format!("shard {shard}: leader moved from node {from} to node {to}")),
            Err(error) => {
                note(&format!("warning: no leader moves from node {from} to node {to}: {error}"));
                failed_pairs.insert((from, to));
            }
        }
    }

    if !failed_pairs.is_empty() {
        return Err(Error::Other(
            "the replicas are in place, but not all leaders; repair the fault above, and run: \
             tercet shard rebalance (with --app for payment nodes)"
                .to_owned(),
        ));
    }
    Ok(transfers.len())
}

/// Prints whether the nodes of a host may stop now.
pub(super) async fn check_stop(
    options: &CommonOptions,
    given: &str,
    wait: Duration,
) -> Result<bool, Error> {
    let cluster = options.cluster.nodes().await?;
    if !cluster.nodes().any(|(_, node)| names::is_meant(node, given)) {
        // This fails with the list of the known nodes.
        Members::of_node(&cluster, given)?;
        return Ok(false);
    }

    for nodes in [&cluster.queue, &cluster.app] {
        if !nodes.iter().any(|node| names::is_meant(node, given)) {
            continue;
        }
        let node = names::resolve_among(nodes, given)?;
        if !check_stop_of(options, &cluster, &node, wait).await? {
            return Ok(false);
        }
    }
    Ok(true)
}

async fn check_stop_of(
    options: &CommonOptions,
    cluster: &ClusterFile,
    node: &str,
    wait: Duration,
) -> Result<bool, Error> {
    let members = Members::of_node(cluster, node)?;

    let until = Instant::now() + wait;
    loop {
        let views = members.statuses().await;
        let reasons = plan::stop_blockers(&views, node);
        let is_safe = reasons.is_empty();
        if is_safe || Instant::now() >= until || plan::is_only_voter(&views, node) {
            let text = if is_safe {
                format!("node {node} can stop")
            } else {
                format!("node {node} must not stop now\n  {}", reasons.join("\n  "))
            };
            let record = Record::default().with("node", node).with("can_stop", is_safe);
            options.output.result(&with_hosts(&text), &record.with("reasons", reasons));
            return Ok(is_safe);
        }
        sleep(STATUS_POLL_INTERVAL).await;
    }
}

pub(super) async fn undrain(options: &CommonOptions, node: &str) -> Result<bool, Error> {
    let cluster = options.cluster.nodes().await?;
    set_drained(&Members::of_node(&cluster, node)?, node, false).await?;
    let text = format!("node {node} can lead shards again, and will take its share back by itself");
    print_result(options.output, node, &text);
    Ok(true)
}

async fn set_drained(members: &Members<'_>, node: &str, drained: bool) -> Result<(), Error> {
    let channel = connection::authorized(members.address(node)?)?;
    rpc::call(&channel, &DrainRequest { drained }).await.map_err(Error::change("drain"))?;
    Ok(())
}

/// Moves the leadership of all shards away from a node. Returns `false` if the other nodes could
/// not take it over.
pub(super) async fn drain(options: &CommonOptions, node: &str) -> Result<bool, Error> {
    let cluster = options.cluster.nodes().await?;
    let members = Members::of_node(&cluster, node)?;
    let reasons = plan::drain_blockers(&members.statuses().await, node);
    if !reasons.is_empty() {
        let text = format!("node {node} must not be drained now\n  {}", reasons.join("\n  "));
        print_result(options.output, node, &text);
        return Ok(false);
    }

    set_drained(&members, node, true).await?;

    // A drained node chooses the successors itself, because it knows which of its links work.
    let until = Instant::now() + CHANGE_TIMEOUT;
    loop {
        let Some(shards) = led_by(&members.statuses().await, node) else {
            return Err(Error::Other(format!(
                "node {node} is marked as drained, but no longer responds, so it may still lead \
                 shards; see: tercet cluster status"
            )));
        };
        if shards.is_empty() {
            print_result(options.output, node, &format!("node {node} is drained"));
            return Ok(true);
        }
        if Instant::now() > until {
            return Err(Error::Other(format!(
                "node {node} is marked as drained, but still leads shards {shards:?} until another \
                 node can take them; see: tercet cluster status"
            )));
        }
        sleep(POLL_INTERVAL).await;
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_leader_of_an_app_shard_moves_only_to_an_app_node() {
        let nodes = |name: &str| vec![NodeEntry { node: name.to_owned(), ..NodeEntry::default() }];
        let cluster = ClusterFile { queue: nodes("3"), app: nodes("a3"), ..ClusterFile::default() };
        // The last column is whether the app nodes are chosen, or `None` for an error.
        for (to, is_app, expected) in [
            (Some("3"), true, None),
            (Some("3"), false, Some(false)),
            (Some("a3"), true, Some(true)),
            (Some("a3"), false, Some(true)),
            (None, true, Some(true)),
            (None, false, Some(false)),
        ] {
            let members = transfer_candidates(&cluster, to, is_app).ok();
            assert_eq!(
                members.map(|members| members.address("a3").is_ok()),
                expected,
                "{to:?} {is_app}"
            );
        }
    }

    #[tokio::test]
    async fn a_local_cluster_that_cannot_be_read_is_not_taken_for_a_remote_one() {
        let directory = tempfile::tempdir().expect("a temporary directory");
        std::fs::write(directory.path().join("cluster.json"), "{").expect("the file is written");
        let mut options = CommonOptions::default();
        options.cluster.dir = Some(directory.path().to_owned());

        assert!(stop_local(&options, "1").await.is_err());
    }
}
