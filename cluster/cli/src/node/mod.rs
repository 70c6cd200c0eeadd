//! `tercet node` and `tercet shard`: commands that change the members and leaders of shards.
//! `commands` implements them with these modules:
//!
//! ```text
//!  command ──> members    one change of one shard, repeated until its outcome is known
//!         ├──> placement  replicas move as `tercet_admin::placement` plans it
//!         └──> plan       pure decisions: whether a node may stop, which leaders move
//! ```
//! Every command can be repeated after it was interrupted: finished steps are skipped.

mod busy_queues;
mod commands;
mod members;
mod names;
mod new_node;
mod placement;
mod plan;
mod recover;
mod units;

use std::time::Duration;

use clap::Subcommand;

use self::new_node::NewNode;
use self::placement::ZoneRule;
pub(crate) use self::recover::{RecoverOptions, recover};
pub use self::units::{NewUnit, add_unit, list_units, move_unit};
use crate::cluster_dir::NodeKind;
use crate::error::Error;
use crate::output::{Confirmation, Record, with_hosts};
use crate::status::ClusterView;
use crate::target::CommonOptions;

/// Commands of `tercet node`.
#[derive(Debug, Subcommand)]
pub(crate) enum NodeCommand {
    /// List all nodes.
    #[command(after_help = "Example: tercet node list -o wide")]
    List,
    /// Add a node. It takes its share of the shards. In a local cluster, this also starts the node.
    #[command(after_help = "Examples:
  tercet node add --dir /var/tmp/test
  tercet node add --address queue4")]
    Add {
        #[command(flatten)]
        new: NewNode,
        /// Add it as a standby, without shards, until `node promote`.
        #[arg(long)]
        standby: bool,
        #[command(flatten)]
        zones: ZoneRule,
    },
    /// Give a standby node its share of the shards.
    #[command(after_help = "Example: tercet node promote queue4")]
    Promote {
        /// Host of the node. For a payment node, add its port, as in queue2:7401.
        node: String,
        #[command(flatten)]
        zones: ZoneRule,
    },
    /// Remove a node from all shards after other nodes have copied its replicas. In a local
    /// cluster, this also stops the node.
    #[command(after_help = "Example: tercet node remove queue2")]
    Remove {
        /// Host of the node. For a payment node, add its port, as in queue2:7401.
        node: String,
        #[command(flatten)]
        zones: ZoneRule,
        #[command(flatten)]
        confirmation: Confirmation,
    },
    /// Replace a lost node by a new, empty one.
    #[command(after_help = "Examples:
  tercet node replace 2 --dir /var/tmp/test
  tercet node replace queue2 --address queue5")]
    Replace {
        /// Host of the lost node. For a payment node, add its port, as in queue2:7401.
        node: String,
        #[command(flatten)]
        new: NewNode,
        #[command(flatten)]
        zones: ZoneRule,
        #[command(flatten)]
        confirmation: Confirmation,
    },
    /// Move all leaders away from a node. Until `node undrain`, even after a restart, it leads a
    /// shard only while no other node can.
    #[command(after_help = "Example: tercet node drain queue2")]
    Drain {
        /// Host of the node. For a payment node, add its port, as in queue2:7401.
        node: String,
    },
    /// Allow a drained node to lead shards again.
    #[command(after_help = "Example: tercet node undrain queue2")]
    Undrain {
        /// Host of the node. For a payment node, add its port, as in queue2:7401.
        node: String,
    },
    /// Check whether a node can stop now: every shard must keep a majority. Exits with 1 if not.
    #[command(after_help = "Example: tercet node check-stop queue2 --wait 5m")]
    CheckStop {
        /// The host. Both servers are checked if it runs both.
        node: String,
        /// Maximum time to wait until the node can stop. The check fails at once if the node is the
        /// only voter of a shard.
        #[arg(long, default_value = "0s", value_name = "DURATION", value_parser = crate::units::duration)]
        wait: Duration,
    },
}

/// Runs a command of `tercet node`.
pub(crate) async fn run(options: &CommonOptions, command: NodeCommand) -> Result<bool, Error> {
    match command {
        NodeCommand::List => {
            let view = ClusterView::fetch(&options.cluster.nodes().await?).await;
            options.output.list(&view.node_records(None));
            Ok(true)
        }
        NodeCommand::Add { new, standby, zones } => {
            commands::add(options, &new, standby, zones).await
        }
        NodeCommand::Promote { node, zones } => {
            commands::promote(options, &find(options, &node).await?, zones).await
        }
        NodeCommand::Remove { node, zones, confirmation } => {
            let node = find(options, &node).await?;
            confirmation.confirm(&with_hosts(&format!("Remove node {node} for good?")))?;
            commands::remove(options, &node, zones).await
        }
        NodeCommand::Replace { node, new, zones, confirmation } => {
            let node = find(options, &node).await?;
            confirmation.confirm(&with_hosts(&format!("Replace node {node} for good?")))?;
            commands::replace(options, &node, &new, zones).await
        }
        NodeCommand::Drain { node } => commands::drain(options, &find(options, &node).await?).await,
        NodeCommand::Undrain { node } => {
            commands::undrain(options, &find(options, &node).await?).await
        }
        NodeCommand::CheckStop { node, wait } => commands::check_stop(options, &node, wait).await,
    }
}

async fn find(options: &CommonOptions, given: &str) -> Result<String, Error> {
    names::resolve(&options.cluster.nodes().await?, given)
}

/// Commands of `tercet shard`.
#[derive(Debug, Subcommand)]
pub(crate) enum ShardCommand {
    /// List all shards with their leaders and members.
    #[command(after_help = "Example: tercet shard list")]
    List,
    /// Add a shard for queues while the cluster runs. New queues are placed in it, and `shard
    /// rebalance` moves busy ones there.
    #[command(after_help = "Example: tercet shard add --count 2")]
    Add {
        /// Number of shards to add.
        #[arg(long, default_value_t = 1, value_parser = clap::value_parser!(u32).range(1..))]
        count: u32,
        /// Its members, the preferred leader first [default: the nodes with the fewest replicas].
        #[arg(long, value_name = "NODES", value_delimiter = ',')]
        on: Vec<String>,
    },
    /// Move the replicas of a queue shard to other nodes.
    #[command(after_help = "Example: tercet shard move 2 --to queue4,queue5,queue6")]
    Move {
        /// Number of the shard.
        #[arg(value_parser = clap::value_parser!(u32).range(1..))]
        shard: u32,
        /// Its new members, the leader first.
        #[arg(long, value_name = "NODES", value_delimiter = ',', required = true)]
        to: Vec<String>,
    },
    /// Move the leader of a shard to another node.
    #[command(after_help = "Example: tercet shard transfer-leader 1 --to queue3")]
    TransferLeader {
        /// Number of the shard.
        shard: u32,
        /// Host of the node [default: the one with the longest log that has a working link and is
        /// not drained].
        #[arg(long, value_name = "NODE")]
        to: Option<String>,
        /// The shard belongs to the app. Queue and app number their shards separately.
        #[arg(long)]
        app: bool,
    },
    /// Spread the replicas and leaders evenly over the nodes and zones, and busy queues over the
    /// shards. Standby nodes get no replicas.
    #[command(after_help = "Example: tercet shard rebalance --replicas 5")]
    Rebalance {
        /// New number of replicas of each shard, 3 or 5.
        #[arg(long, value_name = "REPLICAS", value_parser = parse_replicas)]
        replicas: Option<usize>,
        /// Migrate no queue.
        #[arg(long)]
        keep_queues: bool,
        /// Rebalance the sets of the app instead.
        #[arg(long)]
        app: bool,
    },
}

#[derive(Debug, thiserror::Error)]
#[error("a shard has 3 or 5 replicas")]
struct InvalidReplicas;

fn parse_replicas(text: &str) -> Result<usize, InvalidReplicas> {
    match text.parse() {
        Ok(replicas @ (3 | 5)) => Ok(replicas),
        _ => Err(InvalidReplicas),
    }
}

/// Runs a command of `tercet shard`.
pub(crate) async fn run_shard(
    options: &CommonOptions,
    command: ShardCommand,
) -> Result<bool, Error> {
    match command {
        ShardCommand::List => {
            let view = ClusterView::fetch(&options.cluster.nodes().await?).await;
            options.output.list(&view.shard_records());
            Ok(true)
        }
        ShardCommand::TransferLeader { shard, to, app } => {
            commands::transfer_leader(options, shard, to.as_deref(), app).await
        }
        ShardCommand::Add { count, on } => {
            let cluster = options.cluster.nodes().await?;
            let mut records = Vec::new();
            for _ in 0..count {
                let NewUnit { number, nodes } = match add_unit(&cluster, NodeKind::Queue, &on).await
                {
                    Ok(unit) => unit,
                    Err(error) if records.is_empty() => return Err(error),
                    Err(error) => {
                        let done = format!("{} of {count} shards were added", records.len());
                        return Err(Error::after(&done)(error));
                    }
                };
                records.push(Record::default().with("shard", number + 1).with("voters", nodes));
            }
            options.output.list(&records);
            Ok(true)
        }
        ShardCommand::Move { shard, to } => {
            move_unit(&options.cluster.nodes().await?, NodeKind::Queue, shard - 1, &to).await?;
            let text = format!("shard {shard} is on nodes {}", to.join(", "));
            let record = Record::default().with("shard", shard).with("voters", to);
            options.output.result(&text, &record);
            Ok(true)
        }
        ShardCommand::Rebalance { replicas, keep_queues, app } => {
            let kind = if app { NodeKind::App } else { NodeKind::Queue };
            commands::rebalance(options, kind, replicas, keep_queues).await
        }
    }
}
