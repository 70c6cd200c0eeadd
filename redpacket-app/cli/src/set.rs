//! `redpacket-app set`: adds, lists and moves sets. The planner and the calls are those of
//! `tercet shard`.

use clap::Subcommand;
use tercet_admin::placement::Placement;
use tercet_cli::cluster_dir::NodeKind;
use tercet_cli::error::Error;
use tercet_cli::node::{NewUnit, add_unit, list_units, move_unit};
use tercet_cli::output::Record;
use tercet_cli::target::CommonOptions;

#[derive(Debug, Subcommand)]
pub(crate) enum SetCommand {
    /// List the sets with their leaders and members.
    #[command(after_help = "Example: redpacket-app set list")]
    List,
    /// Add a set while the cluster runs. It takes new users.
    #[command(after_help = "Example: redpacket-app set add --on a4,a5,a6")]
    Add {
        /// Its members, the preferred leader first [default: the nodes with the fewest replicas].
        #[arg(long, value_name = "NODES", value_delimiter = ',')]
        on: Vec<String>,
    },
    /// Move a set to other nodes while it is in use.
    #[command(after_help = "Example: redpacket-app set move 1 --to a4,a5,a6")]
    Move {
        /// Number of the set, from 0.
        set: u32,
        /// Its new members, the leader first.
        #[arg(long, value_name = "NODES", value_delimiter = ',', required = true)]
        to: Vec<String>,
    },
}

pub(crate) async fn run(options: &CommonOptions, command: SetCommand) -> Result<bool, Error> {
    let cluster = options.cluster.nodes().await?;
    let (set, nodes) = match command {
        SetCommand::List => {
            let placement = list_units(&cluster, NodeKind::App).await?;
            options.output.list(&set_records(&placement));
            return Ok(true);
        }
        SetCommand::Add { on } => {
            let NewUnit { number, nodes } = add_unit(&cluster, NodeKind::App, &on).await?;
            (number, nodes)
        }
        SetCommand::Move { set, to } => {
            move_unit(&cluster, NodeKind::App, set, &to).await?;
            (set, to)
        }
    };

    let text = format!("set {set} is on nodes {}", nodes.join(", "));
    options.output.result(&text, &Record::default().with("set", set).with("voters", nodes));
    Ok(true)
}

/// Each set is a ledger shard and the packet shard after it.
fn set_records(placement: &Placement) -> Vec<Record> {
    let shards: Vec<_> = placement.shards.iter().collect();
    let (sets, _incomplete) = shards.as_chunks::<2>();

    let records = sets.iter().map(|[(shard, ledger), (_, packets)]| {
        let voters: Vec<_> = ledger.voters.union(&packets.voters).cloned().collect();
        let zones: Vec<_> = voters.iter().map(|node| placement.zone(node).to_owned()).collect();
        Record::default()
            .with("set", placement.unit_of(**shard))
            .with("ledger_leader", ledger.leader.as_str())
            .with("packets_leader", packets.leader.as_str())
            .with("voters", voters)
            .with("zones", zones)
            .wide()
    });
    records.collect()
}
