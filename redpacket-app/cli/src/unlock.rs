//! `redpacket-app unlock`: makes recovered sets writable, if their books agree with the others.

use std::sync::atomic::{AtomicBool, Ordering};

use clap::Args;
use redpacket_proto::admin::v1::audits_client::AuditsClient;
use redpacket_proto::admin::v1::{UnlockReply, UnlockRequest};
use tercet_cli::cluster_dir::NodeKind;
use tercet_cli::error::Error;
use tercet_cli::output::Record;
use tercet_cli::target::CommonOptions;
use tercet_cli::{admin, connection};
use tercet_proto::outcome::{Outcome, outcome_of};

use crate::audit;

/// Options of `redpacket-app unlock`.
#[derive(Clone, Copy, Debug, Args)]
pub(crate) struct UnlockArgs {
    /// Book each difference in the way that is listed without this option.
    #[arg(long)]
    book: bool,
}

/// Runs the command, and returns `true` if no set stays read-only. It does not fail over to another
/// node, whose list would lack the differences that the first one has booked.
pub(crate) async fn run(options: &CommonOptions, args: UnlockArgs) -> Result<bool, Error> {
    let cluster = options.cluster.nodes().await?;
    let nodes = cluster.of(NodeKind::App);
    let statuses = nodes.iter().zip(admin::fetch_statuses(nodes).await);
    let (node, _) = statuses.min_by_key(|(_, view)| view.reply.is_err()).ok_or(Error::NoApp)?;

    let client = AuditsClient::new(connection::authorized(&node.grpc)?);
    let has_begun = AtomicBool::new(false);
    let call = |job: u64| {
        has_begun.store(job != 0, Ordering::Relaxed);
        let mut client = client.clone();
        async move { client.unlock(UnlockRequest { job, book: args.book }).await }
    };
    let reply = audit::follow(call, |reply| reply.audit.as_ref()).await;
    let reply = reply.map_err(|status| {
        // The job may go on even if a call that polls it is refused or does not arrive.
        let may_have_changed =
            has_begun.load(Ordering::Relaxed) || matches!(outcome_of(&status), Outcome::Unknown(_));
        if !may_have_changed {
            return Error::Other(format!("unlock: {}", status.message()));
        }

        // An unlock has many steps, and the node's error describes only the last one.
        let booked = if args.book { "booked differences and " } else { "" };
        Error::Other(format!(
            "unlock: {}; earlier steps may have {booked}made sets writable; it is safe to repeat \
             the command",
            status.message()
        ))
    })?;

    let is_writable = reply.read_only_sets.is_empty();
    let differences = reply.differences.iter().map(|it| format!("set {}: {}", it.set, it.text));
    let differences: Vec<String> = differences.collect();
    let violations = violations(&reply, args);
    let lines = [differences.as_slice(), &violations, &summary(&reply, args)].concat();

    let record = Record::default()
        .with("ok", is_writable)
        .with("unlocked_sets", reply.unlocked_sets)
        .with("read_only_sets", reply.read_only_sets)
        .with("difference_count", reply.difference_count)
        .with("differences", differences)
        .with("violations", violations);
    options.output.result(&lines.join("\n"), &record);
    Ok(is_writable)
}

/// A line for each invariant that the audit has found broken.
fn violations(reply: &UnlockReply, args: UnlockArgs) -> Vec<String> {
    let is_expected = !args.book && reply.difference_count > 0;
    let remark =
        if is_expected { ", as can be expected until the differences are booked" } else { "" };

    let broken = reply.audit.iter().flat_map(|audit| &audit.items).filter(|item| !item.ok);
    broken
        .map(|item| format!("invariant {} is broken{remark}: {}", item.number, item.detail))
        .collect()
}

fn summary(reply: &UnlockReply, args: UnlockArgs) -> Vec<String> {
    let mut lines = Vec::new();
    match reply.difference_count {
        0 => {}
        count if args.book => lines.push(format!("differences booked: {count}")),
        count => {
            lines
                .push(format!("differences: {count}; book them with: redpacket-app unlock --book"));
        }
    }

    lines.extend(reply.unlocked_sets.iter().map(|set| format!("set {set} is writable again")));
    lines.extend(reply.read_only_sets.iter().map(|set| format!("set {set} stays read-only")));
    if lines.is_empty() {
        lines.push("no set is read-only".to_owned());
    }
    lines
}
