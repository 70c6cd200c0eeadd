//! The problems in `tercet cluster status`: what needs attention, as the console and the alerts have it.

use tercet_admin::problem_list::{self, ProblemKind};
use tercet_proto::admin::v1::{ListProblemsReply, ListProblemsRequest, Problem};
use tercet_proto::rpc;

use crate::cluster_dir::{NodeEntry, NodeKind};
use crate::error::Error;
use crate::output::{BAD, Output, Record, WARNING, printable};
use crate::safeguard;
use crate::status::ClusterView;
use crate::target::CommonOptions;

/// All problems. The command judges the nodes by itself, because none may answer, and the queue knows nothing of the
/// payment server. A queue node adds the rest.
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
            problems.push(warning(format!("the problems of the queues are not known: {error}")));
        }
    }
    problem_list::sort(&mut problems);

    let flags = options.cluster.flags();
    for problem in &mut problems {
        problem.advice = safeguard::add_flags(&problem.advice, &flags);
        if !flags.is_empty() {
            // Only the beginning is looked at, because the rest may have the name of a tenant.
            problem.command = problem.command.replacen("tercet", &format!("tercet {flags}"), 1);
        }
    }
    problems
}

fn is_about_health(problem: &Problem) -> bool {
    let kinds = [ProblemKind::Unavailable, ProblemKind::Unreachable, ProblemKind::Degraded];
    kinds.iter().any(|kind| kind.matches(problem))
}

fn warning(reason: String) -> Problem {
    Problem { reason, ..ProblemKind::ClusterWarning.problem() }
}

/// The list of a queue node that answers. One that is cut off knows least, so it comes last.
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

pub(crate) fn paragraph(problem: &Problem) -> String {
    let Problem { severity, reason, details, advice, command, .. } = problem;
    let colour = if severity == "critical" { BAD } else { WARNING };
    let body = [details, advice, command].into_iter().filter(|line| !line.is_empty());
    let body: Vec<String> = body.map(|line| format!("\n  {}", printable(line))).collect();
    format!("{colour}{severity}{colour:#}: {}{}", printable(reason), body.concat())
}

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
