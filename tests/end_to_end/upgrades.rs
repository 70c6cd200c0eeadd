//! A rolling upgrade under load.
//!
//! A cluster's feature level is the version of the commands and stored formats that it may use.
//! The level rises when the last node is upgraded, and an older release then refuses to start. The
//! test imitates a newer release with a hidden setting.

use std::process::Command;
use std::time::Duration;

use tercet_machine::FeatureLevel;
use tercet_tests::local::{LocalCluster, binary, output_text, temp_dir};
use tercet_tests::single_node::free_ports;
use tercet_wait::Wait;

use crate::checked_load::CheckedLoad;

const TIMEOUT: Duration = Duration::from_secs(60);
/// Each of the three nodes has a replica of three shards.
const REPLICAS: usize = 9;
const NEXT_RELEASE: [(&str, &str); 1] = [("TERCET_IMITATE_NEXT_RELEASE", "true")];

/// The feature level of each replica, from `tercet cluster status`.
fn feature_levels(cluster: &LocalCluster) -> Vec<u64> {
    let status = cluster.run_json(&["cluster", "status"]);
    let nodes = status["nodes"].as_array().expect("list of nodes");
    let shards = nodes.iter().filter_map(|node| node["shards"].as_array()).flatten();
    shards.filter_map(|shard| shard["feature_level"].as_u64()).collect()
}

fn wait_for_level(cluster: &LocalCluster, level: u64) {
    let wait = Wait::up_to(TIMEOUT).every(Duration::from_millis(100));
    loop {
        let levels = feature_levels(cluster);
        if levels == [level; REPLICAS] {
            return;
        }
        wait.sleep_blocking(format_args!("the feature level did not rise: {levels:?}"));
    }
}

#[cfg(feature = "slow")]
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
        cluster.run_ok_with_env(&["dev", "start", node], &NEXT_RELEASE);
    }
    wait_for_level(&cluster, new_level);
    // The older release refuses to start and names the reason. The newer one starts.
    cluster.run_ok(&["dev", "kill", "2"]);
    let refused = cluster.run(&["dev", "start", "2"]);
    let text = output_text(&refused);
    let reason = format!("level {new_level}, but this release supports only up to {old_level}");
    assert!(!refused.status.success() && text.contains(&reason), "{text}");
    cluster.run_ok_with_env(&["dev", "start", "2"], &NEXT_RELEASE);
    load.stop_and_check();
}

#[cfg(feature = "slow")]
#[test]
fn an_older_release_gets_neither_a_place_in_an_upgraded_cluster_nor_its_backup() {
    let cluster = LocalCluster::empty();
    cluster.run_ok_with_env(&["dev", "up"], &NEXT_RELEASE);
    let new_level = u64::from(FeatureLevel::LATEST.0) + 1;
    wait_for_level(&cluster, new_level);

    // A node that has not started yet may turn out to be of any release.
    let address = format!("127.0.0.1:{}", free_ports()[0]);
    let mut add = Command::new("timeout");
    add.arg("4").arg(binary("tercet")).args(["node", "add", "--address", &address]);
    let output = add.arg("--dir").arg(cluster.path()).output().expect("run tercet");
    assert_eq!(output.status.code(), Some(124), "it must wait: {}", output_text(&output));
    let status = cluster.run_json(&["cluster", "status"]).to_string();
    assert!(!status.contains(&address), "{status}");

    let folder = temp_dir();
    let target = folder.path().join("backups").display().to_string();
    assert_eq!(cluster.run_json(&["backup", "create", &target])["queue_level"], new_level);
    let data = folder.path().join("data");
    let mut server = Command::new(binary("tercet"));
    server.args(["server", "--node=1", "--plain", "--keyless", "--http=127.0.0.1:0"]);
    server.args([format!("--grpc={address}"), format!("--member=1={address}")]);
    server.args(["--restore", &target, "--data"]).arg(&data);
    let refused = output_text(&server.output().expect("run tercet"));
    assert!(refused.contains("a backup from before the upgrade"), "{refused}");
    assert!(!data.exists(), "another backup could not be restored here");
}

#[test]
fn no_setting_claims_a_level_that_the_release_lacks() {
    for program in ["tercet", "redpacket-app"] {
        for level in [0, FeatureLevel::LATEST.0 + 1] {
            let mut server = Command::new(binary(program));
            let output = server.args(["server", &format!("--max-feature-level={level}")]).output();
            let refused = output_text(&output.expect("run the server"));
            assert!(refused.contains(&format!("{level} is not in 1..=")), "{refused}");
        }
    }
}
