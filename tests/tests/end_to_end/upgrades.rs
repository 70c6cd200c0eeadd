//! A rolling upgrade under load.
//!
//! A shard's feature level is the version of the commands and stored formats that it may use.
//! The level rises when the last node is upgraded, and an older release then refuses to start. The
//! test imitates a newer release with `TERCET_MAX_FEATURE_LEVEL`.

use std::time::{Duration, Instant};

use tercet_machine::FeatureLevel;
use tercet_tests::local::{LocalCluster, output_text};

use crate::checked_load::CheckedLoad;

const TIMEOUT: Duration = Duration::from_secs(60);
/// Each of the three nodes has a replica of three shards.
const REPLICAS: usize = 9;

/// The feature level of each replica, from `tercet cluster status`.
fn feature_levels(cluster: &LocalCluster) -> Vec<u64> {
    let status = cluster.run_json(&["cluster", "status"]);
    let nodes = status["nodes"].as_array().expect("list of nodes");
    let shards = nodes.iter().filter_map(|node| node["shards"].as_array()).flatten();
    shards.filter_map(|shard| shard["feature_level"].as_u64()).collect()
}

#[test]
fn rolling_upgrade_under_load_raises_the_feature_level_and_blocks_a_downgrade() {
    let cluster = LocalCluster::start();
    let load = CheckedLoad::start(&cluster);
    let (old_level, new_level) =
        (u64::from(FeatureLevel::LATEST.0), u64::from(FeatureLevel::LATEST.0) + 1);
    for node in ["1", "2", "3"] {
        assert!(
            feature_levels(&cluster).iter().all(|level| *level <= old_level),
            "the feature level rose before all nodes were upgraded"
        );
        cluster.run_ok(&["dev", "kill", node]);
        cluster.run_ok_with_env(
            &["dev", "start", node],
            &[("TERCET_MAX_FEATURE_LEVEL", &new_level.to_string())],
        );
    }
    let deadline = Instant::now() + TIMEOUT;
    while feature_levels(&cluster).len() < REPLICAS
        || feature_levels(&cluster).iter().any(|level| *level != new_level)
    {
        assert!(
            Instant::now() < deadline,
            "the feature level did not rise: {:?}",
            feature_levels(&cluster)
        );
        std::thread::sleep(Duration::from_millis(100));
    }
    // The older release refuses to start and names the reason. The newer one starts.
    cluster.run_ok(&["dev", "kill", "2"]);
    let refused = cluster.run(&["dev", "start", "2"]);
    let text = output_text(&refused);
    let reason = format!("level {new_level}, but this release supports only up to {old_level}");
    assert!(!refused.status.success() && text.contains(&reason), "{text}");
    cluster.run_ok_with_env(
        &["dev", "start", "2"],
        &[("TERCET_MAX_FEATURE_LEVEL", &new_level.to_string())],
    );
    load.stop_and_check();
}
