//! `tercet cluster accept-time`: an operator says that the system clocks of the nodes are right.
//!
//! Nodes that have all started with the same wrong time cannot notice it. So the command, and the
//! status, compare their clocks with that of the operator's machine.

use std::time::{Duration, Instant, UNIX_EPOCH};

use tercet_admin::Finding;
use tercet_admin::health::cluster_time_ms;
use tercet_proto::admin::v1::{AcceptTimeReply, AcceptTimeRequest};
use tercet_proto::rpc;

use crate::admin::{self, NodeView};
use crate::cluster_dir::NodeKind;
use crate::connection;
use crate::error::Error;
use crate::output::{self, Record};
use crate::status::ClusterView;
use crate::target::CommonOptions;
use crate::units::format_time_ms;

/// A node whose clock differs from this machine's by more than this has another time.
const MAX_DIFFERENCE_MS: u64 = 120_000;
/// How long the command waits for the shards to follow.
const FOLLOW_TIMEOUT: Duration = Duration::from_secs(10);
const POLL_INTERVAL: Duration = Duration::from_millis(250);

/// Makes the queue nodes or the app nodes accept their system clocks. Each kind has a cluster time
/// of its own.
///
/// Fails if no such node responds, or if their clocks differ from this machine's and `is_forced` is
/// false.
pub(crate) async fn accept_time(
    options: &CommonOptions,
    is_app: bool,
    is_forced: bool,
) -> Result<bool, Error> {
    let cluster = options.cluster.nodes().await?;
    let kind = if is_app { NodeKind::App } else { NodeKind::Queue };
    let nodes = cluster.of(kind);
    let views = admin::wait_for_statuses(nodes).await;
    let responding = nodes.iter().zip(&views).find(|(_, view)| view.reply.is_ok());
    let (node, _) = responding.ok_or_else(|| Error::Other(format!("no {kind} node responds")))?;
    if !is_forced {
        check_system_clocks(&views, own_time_ms())?;
    }

    let reply = rpc::call(&connection::authorized(&node.grpc)?, &AcceptTimeRequest {}).await;
    let AcceptTimeReply { former_ms, time_ms } = reply.map_err(Error::change("accept the time"))?;

    let began = Instant::now();
    while ClusterView::fetch(&cluster).await.problems_of_time(kind).next().is_some() {
        if began.elapsed() > FOLLOW_TIMEOUT {
            output::note("some node or shard has another time still; see: tercet cluster status");
            break;
        }
        tokio::time::sleep(POLL_INTERVAL).await;
    }

    let text = format!(
        "the time is {}, and was {}; whatever is too old by it expires now",
        format_time_ms(time_ms),
        format_time_ms(former_ms)
    );
    let record = Record::default().with_time("former_time_ms", former_ms);
    options.output.result(&text, &record.with_time("time_ms", time_ms));
    Ok(true)
}

/// The time of this machine in milliseconds since the Unix epoch.
pub(crate) fn own_time_ms() -> u64 {
    UNIX_EPOCH.elapsed().map_or(0, |time| time.as_secs() * 1_000)
}

const fn is_near(first_ms: u64, second_ms: u64) -> bool {
    first_ms.abs_diff(second_ms) <= MAX_DIFFERENCE_MS
}

/// Fails unless the time that the cluster would take, the median of its clocks, is near `own_ms`.
fn check_system_clocks(nodes: &[NodeView], own_ms: u64) -> Result<(), Error> {
    let mut clocks: Vec<u64> = admin::responding(nodes).map(|(_, it)| it.wall_ms).collect();
    clocks.sort_unstable();

    match clocks.get(clocks.len() / 2) {
        Some(&median_ms) if !is_near(median_ms, own_ms) => Err(Error::InvalidArgument(format!(
            "the nodes' clocks say {}, but this machine's says {}, and a wrong time lets messages \
             expire; correct the clocks, or if the nodes are right, add --force",
            format_time_ms(median_ms),
            format_time_ms(own_ms)
        ))),
        _ => Ok(()),
    }
}

/// A warning if no node accepts a request that is signed at `own_ms`.
pub(crate) fn own_clock_warning(nodes: &[NodeView], own_ms: u64) -> Option<Finding> {
    let times = admin::responding(nodes).flat_map(|(_, it)| [it.wall_ms, cluster_time_ms(it)]);
    let nearest_ms = times.min_by_key(|time_ms| time_ms.abs_diff(own_ms))?;
    if is_near(nearest_ms, own_ms) {
        return None;
    }

    let reason = format!(
        "the clocks of all nodes differ from this machine's: they say {}, and may refuse signed \
         requests",
        format_time_ms(nearest_ms)
    );
    Some(Finding::new(reason, "check the time services"))
}

#[cfg(test)]
mod tests {
    use tercet_proto::admin::v1::StatusReply;

    use super::*;

    const NOW_MS: u64 = 1_767_225_600_000;
    const HOUR_MS: u64 = 3_600_000;

    /// Nodes with these system clocks, whose cluster time is `time_ms`.
    fn nodes(time_ms: u64, clocks_ms: [u64; 3]) -> [NodeView; 3] {
        clocks_ms.map(|wall_ms| {
            let clock_offset_ms = wall_ms.wrapping_sub(time_ms).cast_signed();
            let status = StatusReply { wall_ms, clock_offset_ms, ..StatusReply::default() };
            NodeView { node: "1".to_owned(), reply: Ok(status) }
        })
    }

    #[test]
    fn a_cluster_with_another_time_than_this_machine_gets_a_warning() {
        let wrong_ms = NOW_MS + HOUR_MS;
        assert_eq!(own_clock_warning(&nodes(NOW_MS, [wrong_ms; 3]), NOW_MS + 5_000), None);
        let warning = own_clock_warning(&nodes(wrong_ms, [wrong_ms; 3]), NOW_MS);
        assert!(warning.is_some_and(|it| it.reason.contains("2026-01-01T01:00:00")));
    }

    #[test]
    fn a_time_that_this_machine_does_not_have_is_not_accepted() {
        let wrong_ms = NOW_MS + HOUR_MS;
        assert!(check_system_clocks(&nodes(wrong_ms, [NOW_MS, wrong_ms, NOW_MS]), NOW_MS).is_ok());
        assert!(check_system_clocks(&nodes(NOW_MS, [NOW_MS, wrong_ms, wrong_ms]), NOW_MS).is_err());
    }
}
