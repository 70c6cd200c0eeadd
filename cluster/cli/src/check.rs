//! `tercet check replicas`: checks that the replicas of each shard of the queue server are
//! equal, while the cluster is in use. Each replica hashes all its rows at the same log index.

use std::collections::BTreeMap;

use clap::Subcommand;
use tercet_admin::hex::to_hex;
use tercet_admin::replica_check::{self, ShardHashes};

use crate::admin;
use crate::cluster_dir::NodeKind;
use crate::error::Error;
use crate::limits::VERIFY_TIMEOUT;
use crate::output::Record;
use crate::target::CommonOptions;

/// Commands of `tercet check`.
#[derive(Debug, Subcommand)]
pub(crate) enum CheckCommand {
    /// Verify and compare the replicas of all queue shards, which pauses their writes for a moment.
    /// Exits with 1 if some differ, with 3 if not all could be compared.
    #[command(after_help = "Example: tercet check replicas")]
    Replicas,
}

/// Runs a command.
pub(crate) async fn run(options: &CommonOptions, command: CheckCommand) -> Result<bool, Error> {
    let CheckCommand::Replicas = command;

    let cluster = options.cluster.nodes().await?;
    let nodes = admin::connections(cluster.of(NodeKind::Queue))?;
    let hashes_by_shard =
        replica_check::compare(&nodes, VERIFY_TIMEOUT).await.map_err(Error::from_cause)?;

    let records: Vec<Record> =
        hashes_by_shard.iter().map(|(shard, hashes)| record(*shard, hashes)).collect();
    options.output.list(&records);
    are_all_equal(&hashes_by_shard)
}

/// Whether all replicas are equal. If no difference was found but some replicas could not be
/// compared, the answer is unknown and the result is an error.
fn are_all_equal(hashes_by_shard: &BTreeMap<u32, ShardHashes>) -> Result<bool, Error> {
    if hashes_by_shard.values().any(|replicas| replicas.difference().is_some()) {
        return Ok(false);
    }

    for (shard, replicas) in hashes_by_shard {
        if let Some(missing) = replicas.missing() {
            return Err(Error::Other(format!("shard {shard} not compared: {missing}")));
        }
    }
    if hashes_by_shard.is_empty() {
        return Err(Error::Other("the nodes hold no shard".to_owned()));
    }
    Ok(true)
}

fn record(shard: u32, replicas: &ShardHashes) -> Record {
    let result = match (replicas.difference(), replicas.missing()) {
        (Some((first, other)), _) => format!("DIFFERENT: nodes {first} and {other}"),
        (None, Some(missing)) => format!("not compared: {missing}"),
        (None, None) => "equal".to_owned(),
    };
    let hashes = replicas.hashes().map(|(node, hash)| format!("{node}: {}", to_hex(hash)));

    Record::default()
        .with("shard", shard)
        .with("replicas", replicas.replicas.len())
        .with("result", result)
        .with("index", replicas.index)
        .with("hashes", hashes.collect::<Vec<_>>())
        .wide()
}

#[cfg(test)]
mod tests {
    use tercet_admin::replica_check::ReplicaHash;

    use super::*;

    #[test]
    fn replicas_are_equal_or_different_only_if_they_were_compared() {
        // One byte represents the hash of each replica. 0 is a replica that was not compared.
        let replicas = |hashes: &[u8]| {
            let answer = |hash: &u8| match hash {
                0 => ReplicaHash::NotCompared("late".to_owned()),
                hash => ReplicaHash::Hash(vec![*hash; 32].into()),
            };
            let names = (1..).map(|node: u32| node.to_string());
            ShardHashes { index: 5, replicas: names.zip(hashes.iter().map(answer)).collect() }
        };
        let check = |shards: &[&[u8]], expected: Option<bool>, text: &str| {
            let hashes_by_shard: BTreeMap<u32, ShardHashes> =
                (1..).zip(shards.iter().map(|hashes| replicas(hashes))).collect();
            assert_eq!(are_all_equal(&hashes_by_shard).ok(), expected, "{shards:?}");
            let first =
                hashes_by_shard.first_key_value().map(|(shard, hashes)| record(*shard, hashes));
            let result = first.as_ref().map(|record| record.text("result")).unwrap_or_default();
            assert!(result.contains(text), "{result}");
        };
        check(&[&[7, 7]], Some(true), "equal");
        check(&[&[7, 8], &[7, 7]], Some(false), "DIFFERENT: nodes 1 and 2");
        check(&[&[7, 0], &[7, 7]], None, "not compared: node 2: late");
        check(&[&[7, 0], &[7, 8]], Some(false), "not compared");
        check(&[&[7, 8, 0]], Some(false), "DIFFERENT");
        check(&[], None, "");
    }
}
