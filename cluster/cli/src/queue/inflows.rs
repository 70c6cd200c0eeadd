//! `tercet queue inflows` and `cut`: what enters a queue without a send.

use tercet_proto::queue::v1::{CutInflowRequest, Inflow, ListInflowsRequest};
use tercet_proto::rpc;
use tonic::Status;

use crate::error::Error;
use crate::limits::LIST_PAGE_SIZE;
use crate::output::Record;
use crate::target::{CommonOptions, all_pages};

fn to_error(queue: &str, status: &Status) -> Error {
    Error::Other(format!("queue {queue}: {}", status.message()))
}

pub(super) async fn list(options: &CommonOptions, queue: &str) -> Result<(), Error> {
    let channel = &options.cluster.queue_channel().await?;
    let inflows = all_pages(|after| async move {
        let request = ListInflowsRequest { queue: queue.to_owned(), after, limit: LIST_PAGE_SIZE };
        let page = rpc::call(channel, &request).await?;
        Ok((page.inflows, page.next))
    });
    let inflows = inflows.await.map_err(|status| to_error(queue, &status))?;
    options.output.list(&inflows.into_iter().map(record).collect::<Vec<_>>());
    Ok(())
}

fn record(Inflow { source, dead_letters, creator, suspended }: Inflow) -> Record {
    Record::default()
        .with("source", source)
        .with("brings", if dead_letters { "dead letters" } else { "published messages" })
        .with("creator", if creator.is_empty() { "the operator" } else { &creator })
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
    let text = format!("nothing new flows from {} into queue {}", request.source, request.queue);
    options.output.result(
        &text,
        &Record::default().with("queue", request.queue).with("source", request.source),
    );
    Ok(())
}
