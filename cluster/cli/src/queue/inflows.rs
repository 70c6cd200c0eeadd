//! `tercet queue inflows` and `cut`: what enters a queue without a send.

use std::time::Duration;

use tercet_proto::outcome::{Outcome, outcome_of};
use tercet_proto::queue::v1::{CutInflowRequest, Flow, ListFlowsRequest};
use tercet_proto::rpc;
use tonic::Status;

use crate::error::Error;
use crate::flow;
use crate::output::{Confirmation, Record, note};
use crate::target::CommonOptions;

/// How long the deletion of a queue waits for the list of its flows.
const WARNING_TIMEOUT: Duration = Duration::from_secs(2);
/// How many flows a warning names.
const MAX_NAMED_FLOWS: usize = 5;

fn to_error(queue: &str, status: &Status) -> Error {
    Error::Other(format!("queue {queue}: {}", status.message()))
}

pub(super) async fn list(options: &CommonOptions, queue: &str) -> Result<(), Error> {
    let channel = options.cluster.queue_channel().await?;
    let request = ListFlowsRequest { queue: queue.to_owned(), ..ListFlowsRequest::default() };
    let inflows = flow::list(&channel, request).await.map_err(|status| to_error(queue, &status))?;
    options.output.list(&inflows.iter().map(flow::record).collect::<Vec<_>>());
    Ok(())
}

/// What the deletion of a queue does to others, or `None` if nothing leads into it. Its own
/// schedules are deleted with it.
pub(super) async fn deletion_warning(options: &CommonOptions, queue: &str) -> Option<String> {
    let request = ListFlowsRequest { queue: queue.to_owned(), ..ListFlowsRequest::default() };
    let channel = options.cluster.queue_channel().await.ok()?;

    let mut flows = match tokio::time::timeout(WARNING_TIMEOUT, flow::list(&channel, request)).await
    {
        Ok(Ok(flows)) => flows,
        // If the queue is missing or forbidden, the deletion says so.
        Ok(Err(status)) if matches!(outcome_of(&status), Outcome::Refused { .. }) => return None,
        _ => {
            return Some(format!("it is not known in time whether others depend on queue {queue}"));
        }
    };

    // The source of a schedule begins with the name of its queue.
    flows.retain(|flow| !flow.source.starts_with(&format!("{queue}:")));
    if flows.is_empty() {
        return None;
    }
    Some(format!(
        "queue {queue} gets messages from {}. Without it, those of SNS subscriptions are dropped or \
         become dead letters, and others wait at their source; see: tercet queue inflows {queue}",
        first_sources(&flows)
    ))
}

fn first_sources(flows: &[Flow]) -> String {
    let names: Vec<_> = flows.iter().take(MAX_NAMED_FLOWS).map(|it| it.source.as_str()).collect();
    format!("{}{}", names.join(", "), if flows.len() > MAX_NAMED_FLOWS { " and more" } else { "" })
}

pub(super) async fn cut(
    options: &CommonOptions,
    queue: String,
    source: String,
    confirmation: Confirmation,
) -> Result<(), Error> {
    let channel = options.cluster.queue_channel().await?;

    let mut request =
        CutInflowRequest { queue: queue.clone(), source: source.clone(), dry_run: true };
    let deleted =
        rpc::call(&channel, &request).await.map_err(|status| to_error(&queue, &status))?.deleted;
    if deleted > 0 {
        note(&format!(
            "warning: with this change, {source} deletes up to {deleted} of its waiting messages"
        ));
    }
    confirmation.confirm(&format!("End the flow from {source} into {queue}?"))?;

    request.dry_run = false;
    rpc::call(&channel, &request).await.map_err(Error::change(&format!("queue {queue}")))?;

    let text = format!("nothing flows from {} into queue {}", request.source, request.queue);
    let record = Record::default()
        .with("queue", request.queue)
        .with("source", request.source)
        .with("deleted", deleted);
    options.output.result(&text, &record);
    Ok(())
}
