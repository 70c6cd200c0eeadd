//! Migrates busy queues from the busiest shards to the idlest ones. The load of a queue is the
//! number of messages that are sent to it or acknowledged during a short sample.

use std::collections::BTreeMap;
use std::time::Duration;

use tercet_client::{Client, MigrationPhase};
use tokio::time::sleep;

use crate::admin::{placement, wait_for_statuses};
use crate::cluster_dir::ClusterFile;
use crate::error::Error;
use crate::limits::STATUS_POLL_INTERVAL;
use crate::output::{Progress, note};
use crate::status::fetch_queues;
use crate::target::CommonOptions;

const SAMPLE_TIME: Duration = Duration::from_secs(2);
/// A migration must lower the load of a shard by this many messages of the sample, and by a tenth.
/// Less may be chance.
const MIN_GAIN: u64 = 20;

#[derive(Clone, Debug, PartialEq, Eq)]
struct QueueLoad {
    queue: String,
    shard: u32,
    load: u64,
}

/// Returns the number of queues that have moved. A queue that cannot move now stays where it is.
pub(super) async fn spread(options: &CommonOptions, cluster: &ClusterFile) -> Result<usize, Error> {
    let views = wait_for_statuses(&cluster.queue).await;
    let before = fetch_queues(&cluster.queue, &views).await;
    let shards: Vec<u32> = placement(&views).shards.into_keys().collect();
    if before.is_empty() || shards.len() < 2 {
        return Ok(0);
    }

    sleep(SAMPLE_TIME).await;
    let before: BTreeMap<_, _> =
        before.into_iter().map(|queue| (queue.queue, queue.sent + queue.acked)).collect();
    let loads = fetch_queues(&cluster.queue, &views).await.into_iter().filter_map(|queue| {
        let load = (queue.sent + queue.acked).saturating_sub(*before.get(&queue.queue)?);
        Some(QueueLoad { queue: queue.queue, shard: queue.shard, load })
    });

    let migrations = plan(loads.collect(), &shards);
    if migrations.is_empty() {
        return Ok(0);
    }

    let client = options.cluster.queue_client().await?;
    let mut progress = Progress::default();
    let mut moved = 0;
    for (queue, to) in migrations {
        if migrate(&client, &queue, to, &mut progress).await? {
            moved += 1;
        }
    }
    Ok(moved)
}

/// Migrates a queue to the shard `to`, and waits for the end. Returns whether it has moved.
async fn migrate(
    client: &Client,
    queue: &str,
    to: u32,
    progress: &mut Progress,
) -> Result<bool, Error> {
    if let Err(error) = client.migrate_queue(queue, to).await {
        if matches!(error, tercet_client::Error::Unknown { .. }) {
            note(&format!(
                "queue {queue} may be moving: {error}; see: tercet queue migrate status {queue}"
            ));
        } else {
            note(&format!("queue {queue} was not moved: {error}"));
        }
        return Ok(false);
    }

    loop {
        let state = client.get_migration(queue).await.map_err(Error::queue(queue))?;
        match state.phase() {
            MigrationPhase::Done => {
                progress.note(&format!("queue {queue} moved from shard {} to {to}", state.from));
                return Ok(true);
            }
            MigrationPhase::Declined | MigrationPhase::Cancelled | MigrationPhase::Unspecified => {
                progress.note(&format!("queue {queue} was not moved. {}", state.declined));
                return Ok(false);
            }
            _ => progress.show(&format!("queue {queue}: {} messages to move", state.left)),
        }
        sleep(STATUS_POLL_INTERVAL).await;
    }
}

/// A queue that is worth a migration. The greatest is the best: first by its shard's load, then by
/// the gain.
#[derive(PartialEq, Eq, PartialOrd, Ord)]
struct Candidate {
    shard_load: u64,
    /// How much the higher of the two shards' loads falls.
    gain: u64,
    index: usize,
}

/// The queues to migrate, each with its new shard. No queue moves twice.
fn plan(mut queues: Vec<QueueLoad>, shards: &[u32]) -> Vec<(String, u32)> {
    let mut loads: BTreeMap<u32, u64> = shards.iter().map(|shard| (*shard, 0)).collect();
    queues.retain(|queue| queue.load > 0);
    for queue in &queues {
        loads.entry(queue.shard).and_modify(|load| *load += queue.load);
    }

    let mut migrations = Vec::new();
    while let Some((&to, &idlest)) = loads.iter().min_by_key(|(_, load)| **load) {
        let candidates = queues.iter().enumerate().filter_map(|(index, queue)| {
            let shard_load = *loads.get(&queue.shard)?;
            let gain = queue.load.min((shard_load - idlest).saturating_sub(queue.load));
            if gain < MIN_GAIN.max(shard_load / 10) {
                return None;
            }
            Some(Candidate { shard_load, gain, index })
        });
        let Some(Candidate { index, .. }) = candidates.max() else { break };

        let QueueLoad { queue, shard, load } = queues.swap_remove(index);
        loads.entry(shard).and_modify(|total| *total -= load);
        loads.insert(to, idlest + load);
        migrations.push((queue, to));
    }
    migrations
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_queue_moves_only_if_that_clearly_evens_out_the_shards() {
        // The shard and the load of the queues a, b, c and d, and the moves among three shards.
        let table: [(&[(u32, u64)], &str); 6] = [
            (&[(1, 900)], ""),
            (&[(1, 900), (1, 30)], ""),
            (&[(1, 5), (1, 5)], ""),
            (&[(1, 500), (2, 400), (3, 450)], ""),
            (&[(1, 500), (1, 400), (2, 300)], "b3"),
            (&[(1, 100), (1, 100), (1, 100), (9, 900)], "c2 b3"),
        ];
        for (loads, expected) in table {
            let queues = ('a'..).zip(loads).map(|(name, &(shard, load))| QueueLoad {
                queue: name.to_string(),
                shard,
                load,
            });
            let moves = plan(queues.collect(), &[1, 2, 3]);
            let moves: Vec<_> = moves.iter().map(|(queue, to)| format!("{queue}{to}")).collect();
            assert_eq!(moves.join(" "), expected, "{loads:?}");
        }
    }
}
