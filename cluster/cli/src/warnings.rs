//! Warnings: what an operator should correct although the cluster is healthy.

use std::collections::{BTreeMap, BTreeSet};

use tercet_admin::Finding;
use tercet_proto::admin::v1::{PendingReplacement, StatusReply};

use crate::admin::{self, NodeView};
use crate::cluster_dir::{NodeEntry, NodeKind};
use crate::time::own_time_ms;

/// Maximum difference between a node's clock and the median of all clocks. Signed requests,
/// certificates and logs need correct clocks.
const MAX_CLOCK_SKEW_MS: u64 = 5_000;

/// The warnings about all nodes that respond.
pub(crate) fn warnings(views: &[NodeView]) -> Vec<Finding> {
    let responding: Vec<(&str, &StatusReply)> = admin::responding(views).collect();

    let mut warnings = Vec::new();
    warnings.extend(clock_warnings(&responding));
    warnings.extend(version_warning(&responding));
    for &(node, status) in &responding {
        warnings.extend(pending_replacements(&status.pending_replacements, views));
        if status.drained {
            warnings.push(Finding::new(
                format!("node {node} is drained"),
                format!("undo with: tercet node undrain {node}"),
            ));
        }
    }
    warnings
}

/// The warnings about nodes that are down and will be replaced automatically. The node that has
/// `reported` them may be out of date, so only those about nodes that are still in the cluster and
/// down are kept. A shard without a majority cannot replace a node.
fn pending_replacements(reported: &[PendingReplacement], views: &[NodeView]) -> Vec<Finding> {
    let views = views.iter().filter(|view| NodeEntry::kind_of(&view.node) == NodeKind::Queue);
    if reported.is_empty() || admin::missing_majority(views.clone()).is_some() {
        return Vec::new();
    }

    let down: Vec<&String> =
        views.filter(|view| view.reply.is_err()).map(|view| &view.node).collect();
    let current = reported.iter().filter(|pending| down.contains(&&pending.node));
    current.map(|pending| Finding::without_advice(pending.text.as_str())).collect()
}

/// A warning for each node with a clock that is far from the median. Of two medians, this machine's
/// clock chooses one.
fn clock_warnings(responding: &[(&str, &StatusReply)]) -> Vec<Finding> {
    let mut clocks: Vec<(u64, &str)> = responding
        .iter()
        .map(|(node, status)| (status.wall_ms, *node))
        .filter(|(wall_ms, _)| *wall_ms > 0)
        .collect();
    clocks.sort_unstable();

    let medians = [clocks.len().saturating_sub(1) / 2, clocks.len() / 2];
    let medians = medians
        .into_iter()
        .filter_map(|position| clocks.get(position))
        .map(|(wall_ms, _)| *wall_ms);
    let Some(median) = medians.min_by_key(|ms| ms.abs_diff(own_time_ms())) else {
        return Vec::new();
    };

    let skewed = clocks.iter().filter(|(wall_ms, _)| wall_ms.abs_diff(median) > MAX_CLOCK_SKEW_MS);
    skewed
        .map(|(wall_ms, node)| {
            let seconds = wall_ms.abs_diff(median) / 1000;
            let direction = if *wall_ms > median { "ahead" } else { "behind" };
            let reason = format!("node {node}: the clock is {seconds} s {direction}");
            Finding::new(reason, "check its time service")
        })
        .collect()
}

/// A warning if the nodes run different versions.
fn version_warning(responding: &[(&str, &StatusReply)]) -> Option<Finding> {
    let mut versions: BTreeMap<&str, BTreeSet<&str>> = BTreeMap::new();
    for (node, status) in responding {
        versions.entry(status.version.as_str()).or_default().insert(node);
    }
    if versions.len() <= 1 {
        return None;
    }

    let texts = versions.iter().map(|(version, nodes)| {
        let nodes: Vec<&str> = nodes.iter().copied().collect();
        format!("{version} on {}", nodes.join(", "))
    });
    let text = texts.collect::<Vec<_>>().join("; ");
    Some(Finding::new(format!("the nodes run different versions: {text}"), "finish the upgrade"))
}

#[cfg(test)]
mod tests {
    use super::*;

    const NOW_MS: u64 = 1_767_225_600_000;

    fn view(node: &str, change: impl FnOnce(&mut StatusReply)) -> NodeView {
        let mut status = StatusReply {
            node: node.to_owned(),
            version: "1".to_owned(),
            wall_ms: NOW_MS,
            ..StatusReply::default()
        };
        change(&mut status);
        NodeView { node: node.to_owned(), reply: Ok(status) }
    }

    fn pending(nodes: &[&str]) -> Vec<PendingReplacement> {
        let pending = nodes.iter().map(|node| PendingReplacement {
            node: (*node).to_owned(),
            text: format!("node {node} is gone"),
        });
        pending.collect()
    }

    fn check(change: impl FnOnce(&mut StatusReply), expected: &[&str]) {
        let down = admin::tests::down("4");
        let views = [view("1", |_| {}), view("2", |_| {}), view("3", change), down];
        let lines: Vec<String> = warnings(&views).iter().map(ToString::to_string).collect();
        assert_eq!(lines, expected);
    }

    #[test]
    fn of_two_clocks_the_one_that_differs_from_this_machine_is_blamed() {
        let clock = |node, ahead_ms: u64| view(node, |it| it.wall_ms = own_time_ms() + ahead_ms);
        let lines = warnings(&[clock("1", 1_200_000), clock("2", 0)]);
        assert!(matches!(&lines[..], [line] if line.reason.starts_with("node 1")), "{lines:?}");
    }

    #[test]
    fn a_warning_names_the_node_and_the_value() {
        check(|_| {}, &[]);
        check(|status| status.wall_ms = NOW_MS + 5_000, &[]);
        check(
            |status| status.wall_ms = NOW_MS + 90_000,
            &["node 3: the clock is 90 s ahead; check its time service"],
        );
        check(
            |status| status.version = "2".to_owned(),
            &["the nodes run different versions: 1 on 1, 2; 2 on 3; finish the upgrade"],
        );
        check(
            |status| status.drained = true,
            &["node 3 is drained; undo with: tercet node undrain 3"],
        );
        check(|status| status.pending_replacements = pending(&["4"]), &["node 4 is gone"]);
        check(|status| status.pending_replacements = pending(&["2", "4"]), &["node 4 is gone"]);
        check(|status| status.pending_replacements = pending(&["5"]), &[]);
        let without_majority = |status: &mut StatusReply| {
            status.pending_replacements = pending(&["2", "4"]);
            status.remote_shards = vec![2];
        };
        check(without_majority, &[]);
    }
}
