//! The problems in `tercet cluster status`: what needs attention, as the console and the alerts
//! have it.

use tercet_admin::problem_list::{self, CRITICAL, ProblemKind};
use tercet_proto::admin::v1::{ListProblemsReply, ListProblemsRequest, Problem};
use tercet_proto::rpc;

use crate::cluster_dir::{NodeEntry, NodeKind};
use crate::error::Error;
use crate::output::{BAD, Output, Record, WARNING, host_name, printable};
use crate::status::ClusterView;
use crate::target::CommonOptions;
use crate::{admin, safeguard, settings};

/// All problems, sorted by urgency. The command checks the health of the nodes itself, because none
/// may respond, and the queue server knows nothing of the payment server. A queue node supplies the
/// other problems.
pub(crate) async fn fetch(options: &CommonOptions, view: &ClusterView) -> Vec<Problem> {
    let mut problems = problem_list::of_cluster(&view.health);

    match ask_queue_node(view, options.output != Output::Text).await {
        Ok(list) => {
            let unlisted = list.total.saturating_sub(list.problems.len() as u64);
            for problem in list.problems.into_iter().filter(|it| !is_about_health(it)) {
                if problems.iter().all(|known| known.reason != problem.reason) {
                    problems.push(problem);
                }
            }
            if unlisted > 0 {
                problems.push(warning(format!("{unlisted} less urgent problems are not listed")));
            }
        }
        Err(error) => {
            // Any of them may be critical.
            let unknown = warning(format!("the problems of the queues are not known: {error}"));
            problems.push(Problem { severity: CRITICAL.to_owned(), ..unknown });
        }
    }

    for kind in [NodeKind::Queue, NodeKind::App] {
        problems.extend(compare_settings(view, kind).await);
    }
    problem_list::sort(&mut problems);

    let flags = options.cluster.flags();
    for problem in &mut problems {
        problem.advice = safeguard::add_flags(&problem.advice, &flags);
        if !flags.is_empty() {
            // Only the first word is replaced, because the rest may contain the name of a tenant.
            problem.command = problem.command.replacen("tercet", &format!("tercet {flags}"), 1);
        }
    }

    problems
}

/// Finds an installation that was not finished. The nodes of a local cluster are not installed.
async fn compare_settings(view: &ClusterView, kind: NodeKind) -> Option<Problem> {
    let nodes = admin::responding(&view.nodes).map(|(node, _)| node);
    let installed =
        nodes.filter(|node| NodeEntry::kind_of(node) == kind && host_name(node) != *node);
    let names =
        settings::differing(installed.filter_map(|node| view.addresses.get(node)).collect()).await;

    if names.is_empty() {
        return None;
    }

    Some(Problem {
        advice: "Install the current bundles on all hosts.".to_owned(),
        command: "tercet cluster settings".to_owned(),
        ..warning(format!("the {kind} nodes differ in {}", names.join(", ")))
    })
}

fn is_about_health(problem: &Problem) -> bool {
    let kinds = [ProblemKind::Unavailable, ProblemKind::Unreachable, ProblemKind::Degraded];
    kinds.iter().any(|kind| kind.matches(problem))
}

fn warning(reason: String) -> Problem {
    Problem { reason, ..ProblemKind::ClusterWarning.problem() }
}

/// Asks a responding queue node for its list. The node with the fewest replicas that are cut off
/// knows most.
async fn ask_queue_node(view: &ClusterView, ungrouped: bool) -> Result<ListProblemsReply, Error> {
    let nodes = view.nodes.iter().filter(|it| NodeEntry::kind_of(&it.node) == NodeKind::Queue);
    let responding = nodes.filter_map(|node| {
        let shards = &node.reply.as_ref().ok()?.shards;
        Some((shards.iter().filter(|shard| shard.cut_off).count(), view.addresses.get(&node.node)?))
    });
    let Some((_, address)) = responding.min() else { return Ok(ListProblemsReply::default()) };

    let channel = crate::connection::authorized(address)?;
    rpc::call(&channel, &ListProblemsRequest { ungrouped }).await.map_err(Error::status(address))
}

/// A problem as the page of `cluster status` shows it.
pub(crate) fn paragraph(problem: &Problem) -> String {
    let Problem { severity, reason, details, advice, command, .. } = problem;
    let colour = if severity == CRITICAL { BAD } else { WARNING };
    let body = [details, advice, command].into_iter().filter(|line| !line.is_empty());
    let body: Vec<String> = body.map(|line| format!("\n  {}", printable(line))).collect();
    format!("{colour}{severity}{colour:#}: {}{}", printable(reason), body.concat())
}

/// A problem for scripts.
pub(crate) fn record(problem: &Problem) -> Record {
    Record::default()
        .with("kind", problem.kind.as_str())
        .with("severity", problem.severity.as_str())
        .with("queue", problem.queue.as_str())
        .with("topic", problem.topic.as_str())
        .with("reason", problem.reason.as_str())
        .with("details", problem.details.as_str())
        .with("advice", problem.advice.as_str())
        .with("command", problem.command.as_str())
}
