//! `tercet flow`: whatever moves messages without a call. A flow outlives the key pair or role that
//! has made it.

use clap::{Args, Subcommand, ValueEnum};
use tercet_proto::admin::v1::FlowChoice;
use tercet_proto::credentials::Authorized;
use tercet_proto::queue::v1::{ChangeFlowsRequest, Flow, FlowChange, ListFlowsRequest};
use tercet_proto::rpc;
use tonic::Status;

use crate::error::Error;
use crate::key;
use crate::limits::LIST_PAGE_SIZE;
use crate::output::{Confirmation, Record};
use crate::target::{CommonOptions, all_pages};

/// The source of a redrive is the name of its queue with this suffix.
const REDRIVE_SUFFIX: &str = ":redrive";

/// Commands of `tercet flow`.
#[derive(Debug, Subcommand)]
pub(crate) enum FlowCommand {
    /// List the flows of all teams. An outbound one leads to a URL or to another team.
    #[command(after_help = "Example: tercet flow list --creator role/orders")]
    List {
        /// Only those of this key pair, or of role/NAME. One that was deleted is named by its id.
        #[arg(long, value_name = "KEY")]
        creator: Option<String>,
    },
    /// Pause a subscription or a dead-letter policy. It keeps its messages. A redrive is cancelled.
    #[command(after_help = "Example: tercet flow pause news/to-billing")]
    Pause(Selection),
    /// Let a paused flow go on, with the messages that have waited.
    #[command(after_help = "Example: tercet flow resume news/to-billing")]
    Resume(Selection),
    /// Delete a paused subscription with the messages that wait in it, or a paused dead-letter
    /// policy, whose queue keeps its messages.
    #[command(after_help = "Example: tercet flow delete news/unknown")]
    Delete {
        /// The flow, as `tercet flow list` shows it.
        source: String,
        #[command(flatten)]
        confirmation: Confirmation,
    },
}

/// The flows to change.
#[derive(Debug, Args)]
#[group(required = true, multiple = false)]
pub(crate) struct Selection {
    /// The flow, as `tercet flow list` shows it.
    source: Option<String>,
    /// All outbound flows of this key pair, or of role/NAME.
    #[arg(long, value_name = "KEY")]
    creator: Option<String>,
}

/// The option of each command that takes a permission away.
#[derive(Clone, Copy, Debug, Args)]
pub(crate) struct FlowsOption {
    /// What happens to the flows to a URL or to another team that were made with a permission that
    /// ends. If there are any, the command lists them and needs this option. All other flows go on.
    #[arg(long, value_enum)]
    flows: Option<Choice>,
}

#[derive(Clone, Copy, Debug, ValueEnum)]
enum Choice {
    Keep,
    Pause,
}

impl FlowsOption {
    /// The value for a request.
    pub(crate) fn choice(self) -> i32 {
        let choice = match self.flows {
            None => FlowChoice::Unspecified,
            Some(Choice::Keep) => FlowChoice::Keep,
            Some(Choice::Pause) => FlowChoice::Pause,
        };
        choice.into()
    }
}

/// Runs a command.
pub(crate) async fn run(options: &CommonOptions, command: FlowCommand) -> Result<bool, Error> {
    let channel = options.cluster.queue_channel().await?;

    let (selection, change, done) = match command {
        FlowCommand::List { creator } => {
            let request =
                ListFlowsRequest { creator: id_of(&channel, creator).await?, ..Default::default() };
            let flows = list(&channel, request).await.map_err(Error::status("flow"))?;
            options.output.list(&flows.iter().map(record).collect::<Vec<_>>());
            return Ok(true);
        }
        FlowCommand::Pause(selection) => (selection, FlowChange::Pause, "paused"),
        FlowCommand::Resume(selection) => (selection, FlowChange::Resume, "resumed"),
        FlowCommand::Delete { source, confirmation } => {
            confirmation.confirm(&format!(
                "Delete the flow {source}? A subscription loses its waiting messages."
            ))?;
            (Selection { source: Some(source), creator: None }, FlowChange::Delete, "deleted")
        }
    };

    let request = ChangeFlowsRequest {
        source: selection.source.unwrap_or_default(),
        creator: id_of(&channel, selection.creator).await?,
        change: change.into(),
    };
    let sources = rpc::call(&channel, &request).await.map_err(Error::change("flow"))?.sources;

    let mut lines: Vec<String> =
        sources.iter().map(|source| describe_change(source, change, done)).collect();
    if lines.is_empty() {
        lines.push(format!("{} has made no outbound flow", request.creator));
    }

    options.output.result(&lines.join("\n"), &Record::default().with(done, sources));
    Ok(true)
}

fn describe_change(source: &str, change: FlowChange, done: &str) -> String {
    let is_cancelled = change == FlowChange::Pause && is_redrive(source);
    format!("{source} {}", if is_cancelled { "cancelled" } else { done })
}

/// Whether the flow with this source is a redrive, which a pause cancels.
pub(crate) fn is_redrive(source: &str) -> bool {
    source.ends_with(REDRIVE_SUFFIX)
}

async fn id_of(channel: &Authorized, creator: Option<String>) -> Result<String, Error> {
    match creator {
        Some(creator) => key::find_id(channel, creator).await,
        None => Ok(String::new()),
    }
}

/// All flows that `request` selects, from all pages.
pub(crate) async fn list(
    channel: &Authorized,
    request: ListFlowsRequest,
) -> Result<Vec<Flow>, Status> {
    let flows = all_pages(|after| {
        let request = ListFlowsRequest { after, limit: LIST_PAGE_SIZE, ..request.clone() };
        async move {
            let page = rpc::call(channel, &request).await?;
            Ok((page.flows, page.next))
        }
    });
    flows.await
}

/// The row of a flow, as `flow list` shows it.
pub(crate) fn record(flow: &Flow) -> Record {
    let targets = [&flow.url].into_iter().chain(&flow.queues).filter(|it| !it.is_empty());
    Record::default()
        .with("source", flow.source.as_str())
        .with("brings", flow.brings.as_str())
        .with("to", targets.cloned().collect::<Vec<_>>())
        .with("outbound", flow.outbound)
        .with("paused", flow.paused)
        .with("creator", flow.creator.as_str())
        .with("person", flow.creator_person.as_str())
        .with("changed_by", flow.changed_by.as_str())
        .wide()
}
