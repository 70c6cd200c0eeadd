//! A rolling upgrade under load. The feature level rises with the last node, and a downgrade is
//! then refused.

use std::time::{Duration, Instant};

use machine::FeatureLevel;
use tests::local::{LocalCluster, output_text};

use crate::checked_load::CheckedLoad;

const TIMEOUT: Duration = Duration::from_secs(60);

/// The feature level of each replica, from `tercet cluster status`.
fn feature_levels(cluster: &LocalCluster) -> Vec<u64> {
    let status = cluster.run_json(&["cluster", "status"]);
    let nodes = status["nodes"].as_array().expect("list of nodes");
    let groups = nodes.iter().filter_map(|node| node["groups"].as_array()).flatten();
    groups.filter_map(|group| group["feature_level"].as_u64()).collect()
}

#[test]
fn rolling_upgrade_under_load_raises_the_feature_level_and_blocks_a_downgrade() {
    let cluster = LocalCluster::start(false);
    let load = CheckedLoad::start(&cluster);
    let (current, next) =
        (u64::from(FeatureLevel::LATEST.0), u64::from(FeatureLevel::LATEST.0) + 1);
    for node in ["1", "2", "3"] {
        assert!(
            feature_levels(&cluster).iter().all(|level| *level <= current),
            "the feature level rose before all nodes were upgraded"
        );
        cluster.run_ok(&["dev", "kill", node]);
        cluster.run_ok_with_env(
            &["dev", "start", node],
            &[("TERCET_MAX_FEATURE_LEVEL", &next.to_string())],
        );
    }
    let deadline = Instant::now() + TIMEOUT;
    while feature_levels(&cluster).len() < 9
        || feature_levels(&cluster).iter().any(|level| *level != next)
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
    let reason = format!("level {next}, but this release supports only up to {current}");
    assert!(!refused.status.success() && text.contains(&reason), "{text}");
    cluster.run_ok_with_env(
        &["dev", "start", "2"],
        &[("TERCET_MAX_FEATURE_LEVEL", &next.to_string())],
    );
    load.stop_and_check();
}
