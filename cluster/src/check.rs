//! `tercet check replicas`: compares the hashes over all rows of every replica at one log index,
//! while the cluster is in use.

use std::collections::BTreeMap;

use clap::Subcommand;
use proto::replica_check::{self, GroupHashes};

use crate::admin;
use crate::cluster_dir::NodeKind;
use crate::error::Error;
use crate::ledger::hex;
use crate::limits::VERIFY_TIMEOUT;
use crate::output::Record;
use crate::target::CommonOptions;

/// Commands of `tercet check`.
#[derive(Debug, Subcommand)]
pub(crate) enum CheckCommand {
    /// Compare the replicas of all queue groups. Exits with 1 if some differ, with 3 if not all
    /// could be compared.
    #[command(after_help = "Example: tercet check replicas")]
    Replicas,
}

/// Runs a command.
pub(crate) async fn run(options: &CommonOptions, command: CheckCommand) -> Result<bool, Error> {
    let CheckCommand::Replicas = command;
    let cluster = options.cluster.nodes().await?;
    let nodes = admin::connections(cluster.of(NodeKind::Queue))?;
    let found = replica_check::compare(&nodes, VERIFY_TIMEOUT).await.map_err(Error::Other)?;
    let records: Vec<Record> = found.iter().map(|(group, hashes)| record(*group, hashes)).collect();
    options.output.list(&records);
    evaluate(&found)
}

/// Whether all replicas are equal. Errors: some were not compared, and none of the others differ.
fn evaluate(found: &BTreeMap<u32, GroupHashes>) -> Result<bool, Error> {
    if found.values().any(|replicas| replicas.difference().is_some()) {
        return Ok(false);
    }
    let missing = |(group, replicas): (&u32, &GroupHashes)| Some((*group, replicas.missing()?));
    match found.iter().find_map(missing) {
        Some((group, missing)) => {
            Err(Error::Other(format!("group {group} not compared: {missing}")))
        }
        None if found.is_empty() => Err(Error::Other("the nodes hold no group".to_owned())),
        None => Ok(true),
    }
}

fn record(group: u32, replicas: &GroupHashes) -> Record {
    let result = match (replicas.difference(), replicas.missing()) {
        (Some((one, other)), _) => format!("DIFFERENT: nodes {one} and {other}"),
        (None, Some(missing)) => format!("not compared: {missing}"),
        (None, None) => "equal".to_owned(),
    };
    let hashes = replicas.hashes().map(|(node, hash)| format!("{node}: {}", hex(hash)));
    Record::default()
        .with("group", group)
        .with("replicas", replicas.replicas.len())
        .with("result", result)
        .with("index", replicas.index)
        .with("hashes", hashes.collect::<Vec<_>>())
        .wide()
}

#[cfg(test)]
mod tests {
    use proto::replica_check::ReplicaHash;

    use super::*;

    #[test]
    fn replicas_are_equal_or_different_only_if_they_were_compared() {
        let replicas = |hashes: &[u8]| {
            let answer = |hash: &u8| match hash {
                0 => ReplicaHash::NotCompared("late".to_owned()),
                hash => ReplicaHash::Hash(vec![*hash; 32].into()),
            };
            let names = (1..).map(|node: u32| node.to_string());
            GroupHashes { index: 5, replicas: names.zip(hashes.iter().map(answer)).collect() }
        };
        let check = |groups: &[&[u8]], expected: Option<bool>, text: &str| {
            let found: BTreeMap<u32, GroupHashes> =
                (1..).zip(groups.iter().map(|hashes| replicas(hashes))).collect();
            assert_eq!(evaluate(&found).ok(), expected, "{groups:?}");
            let first = found.first_key_value().map(|(group, hashes)| record(*group, hashes));
            let shown = first.as_ref().map(|record| record.text("result")).unwrap_or_default();
            assert!(shown.contains(text), "{shown}");
        };
        check(&[&[7, 7]], Some(true), "equal");
        check(&[&[7, 8], &[7, 7]], Some(false), "DIFFERENT: nodes 1 and 2");
        check(&[&[7, 0], &[7, 7]], None, "not compared: node 2: late");
        check(&[&[7, 0], &[7, 8]], Some(false), "not compared");
        check(&[&[7, 8, 0]], Some(false), "DIFFERENT");
        check(&[], None, "");
    }
}
