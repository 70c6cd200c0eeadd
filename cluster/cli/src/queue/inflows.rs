//! `tercet queue inflows` and `cut`: what enters a queue without a send.

use std::time::Duration;

use tercet_proto::credentials::Authorized;
use tercet_proto::outcome::{Outcome, outcome_of};
use tercet_proto::queue::v1::{CutInflowRequest, Inflow, ListInflowsRequest};
use tercet_proto::rpc;
use tonic::Status;

use crate::error::Error;
use crate::limits::LIST_PAGE_SIZE;
use crate::output::Record;
use crate::target::{CommonOptions, all_pages};

/// How long the deletion of a key pair or a queue waits for the list of its flows.
const WARNING_TIMEOUT: Duration = Duration::from_secs(2);
/// How many flows a warning names.
const MAX_NAMED_FLOWS: usize = 5;

fn to_error(queue: &str, status: &Status) -> Error {
    Error::Other(format!("queue {queue}: {}", status.message()))
}

pub(super) async fn list(options: &CommonOptions, queue: &str) -> Result<(), Error> {
    let channel = options.cluster.queue_channel().await?;
    let request = ListInflowsRequest { queue: queue.to_owned(), ..ListInflowsRequest::default() };
    let inflows = read(&channel, request).await.map_err(|status| to_error(queue, &status))?;
    options.output.list(&inflows);
    Ok(())
}

/// The subscriptions, dead-letter policies and schedules of a key pair or role.
pub(crate) async fn made_by(channel: &Authorized, id: &str) -> Result<Vec<Record>, Status> {
    read(channel, ListInflowsRequest { creator: id.to_owned(), ..ListInflowsRequest::default() })
        .await
}

/// A sentence for the deletion of a key pair or role that has flows, or an empty text. A shard that is down must
/// not keep anybody from revoking a key, so an error only changes the sentence.
pub(crate) async fn suspension_warning(channel: &Authorized, id: &str) -> String {
    let listed = tokio::time::timeout(WARNING_TIMEOUT, made_by(channel, id)).await;
    let what = match listed {
        Ok(Ok(flows)) if flows.is_empty() => return String::new(),
        Ok(Ok(flows)) => first_sources(&flows),
        _ => "what it has set up".to_owned(),
    };
    format!(
        "\nThis suspends {what}, unless another key pair or role takes over: tercet key hand-over {id} NEW"
    )
}

/// What the deletion of a queue does to others, or `None` if nothing leads into it. Its own schedules
/// are deleted with it.
pub(super) async fn deletion_warning(options: &CommonOptions, queue: &str) -> Option<String> {
    let request = ListInflowsRequest { queue: queue.to_owned(), ..ListInflowsRequest::default() };
    let channel = options.cluster.queue_channel().await.ok()?;
    let mut flows = match tokio::time::timeout(WARNING_TIMEOUT, read(&channel, request)).await {
        Ok(Ok(flows)) => flows,
        // If the queue is missing or forbidden, the deletion says so.
        Ok(Err(status)) if matches!(outcome_of(&status), Outcome::Refused { .. }) => return None,
        _ => {
            return Some(format!("it is not known in time whether others depend on queue {queue}"));
        }
    };
    flows.retain(|flow| !flow.text("source").starts_with(&format!("{queue}:")));
    (!flows.is_empty()).then(|| {
        format!(
            "queue {queue} gets messages from {}. Without it, those of SNS subscriptions are dropped or \
             become dead letters, and others wait at their source; see: tercet queue inflows {queue}",
            first_sources(&flows)
        )
    })
}

fn first_sources(flows: &[Record]) -> String {
    let names: Vec<_> = flows.iter().take(MAX_NAMED_FLOWS).map(|it| it.text("source")).collect();
    format!("{}{}", names.join(", "), if flows.len() > MAX_NAMED_FLOWS { " and more" } else { "" })
}

async fn read(channel: &Authorized, request: ListInflowsRequest) -> Result<Vec<Record>, Status> {
    let inflows = all_pages(|after| {
        let request = ListInflowsRequest { after, limit: LIST_PAGE_SIZE, ..request.clone() };
        async move {
            let page = rpc::call(channel, &request).await?;
            Ok::<_, Status>((page.inflows, page.next))
        }
    });
    Ok(inflows.await?.into_iter().map(record).collect())
}

fn record(Inflow { source, brings, creator, suspended }: Inflow) -> Record {
    Record::default()
        .with("source", source)
        .with("brings", brings)
        .with("creator", creator)
        .with("suspended", suspended)
}

pub(super) async fn cut(
    options: &CommonOptions,
    queue: String,
    source: String,
) -> Result<(), Error> {
    let channel = options.cluster.queue_channel().await?;
    let request = CutInflowRequest { queue, source };
    rpc::call(&channel, &request).await.map_err(|status| to_error(&request.queue, &status))?;
    let text = format!("nothing flows from {} into queue {}", request.source, request.queue);
    options.output.result(
        &text,
        &Record::default().with("queue", request.queue).with("source", request.source),
    );
    Ok(())
}
