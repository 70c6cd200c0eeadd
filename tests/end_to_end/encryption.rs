//! Encryption at rest, with real files: what a thief of a disk or a backup finds, and the rotation
//! of both keys.

use std::fs;
use std::os::unix::fs::PermissionsExt as _;
use std::path::Path;
use std::process::Command;

use tercet_tests::local::{LocalCluster, binary, output_text, temp_dir};
use tercet_tests::single_node::SingleNode;
use tercet_wait::wait_until;

/// Each body, attribute and URL of the test has this text.
const MARK: &str = "classified";
const OLD_KEY: &str = "the-cluster-key-before-the-rotation";
const NEW_KEY: &str = "the-cluster-key-after-the-rotation";

fn write_keys(file: &Path, keys: &[&str]) {
    fs::write(file, keys.join("\n")).expect("write the key file");
    fs::set_permissions(file, fs::Permissions::from_mode(0o600)).expect("set the file mode");
}

/// The files below `folder` that have this text.
fn files_with(folder: &Path, text: &str) -> Vec<String> {
    let mut found = Vec::new();
    for path in fs::read_dir(folder).expect("list the folder").flatten().map(|it| it.path()) {
        if path.is_dir() {
            found.extend(files_with(&path, text));
        } else if String::from_utf8_lossy(&fs::read(&path).unwrap_or_default()).contains(text) {
            found.push(path.display().to_string());
        }
    }
    found
}

#[track_caller]
fn run(cluster: &LocalCluster, line: &str) -> String {
    cluster.run_ok(&line.split(' ').collect::<Vec<_>>())
}

fn restart(cluster: &LocalCluster, node: &str) {
    run(cluster, &format!("dev kill {node}"));
    run(cluster, &format!("dev start {node}"));
    cluster.wait_until_healthy();
}

/// Stores a mark on each way that a body can take.
fn store_marks(cluster: &LocalCluster) {
    for line in [
        "queue create dead-in-clear",
        "queue create kept",
        "queue create copies",
        "queue create failing --dead-letter-queue dead-in-clear --dead-letter-after 1",
        "queue create ordered.fifo",
        "topic create news",
        r#"subscription create news copy --queue copies --filter-scope body --filter-policy {"kg":[1]}"#,
        "subscription create news hook --url http://user:classified@127.0.0.1:9/classified",
        r#"topic publish news {"kg":1,"classified":1} {"kg":2,"classified":2} --attribute a=classified"#,
        "queue send kept classified-old --attribute classified=classified",
        "queue send kept classified-late --delay 10m",
        "queue send ordered.fifo classified --group g --dedup-id 1",
        "queue send failing classified-dead",
        "queue receive failing --visibility-timeout 1s",
        "schedule create copies report --cron @yearly --body classified-report",
        "schedule run copies report",
    ] {
        run(cluster, line);
    }
    wait_until("the dead letter and the copy arrive", || {
        let _ = cluster.run(&["queue", "receive", "failing"]);
        run(cluster, "queue peek dead-in-clear").contains("classified-dead")
            && run(cluster, "queue peek copies").contains(r#""classified":1"#)
    });
}

#[cfg(feature = "slow")]
#[test]
fn no_file_has_a_body_and_all_stays_readable_when_both_keys_are_rotated() {
    let (cluster, outside) = (LocalCluster::empty(), temp_dir());
    let key_file = outside.path().join("cluster.key");
    let backup = outside.path().join("backup");
    write_keys(&key_file, &[OLD_KEY]);
    run(&cluster, &format!("dev up --queue-flag=--cluster-key={}", key_file.display()));
    store_marks(&cluster);
    run(
        &cluster,
        &format!("backup create {} --backup-key {}", backup.display(), key_file.display()),
    );

    write_keys(&key_file, &[OLD_KEY, NEW_KEY]);
    assert!(run(&cluster, "key rotate-data").contains("The cluster key is unchanged"));
    restart(&cluster, "1");
    let node_1 = &cluster.queue_addresses()[0];
    let early =
        Command::new(binary("tercet")).args(["key", "rotate-data", "--server", node_1]).output();
    let early = output_text(&early.expect("run tercet"));
    assert!(early.contains("lacks the new cluster key"), "{early}");
    restart(&cluster, "2");
    restart(&cluster, "3");
    assert!(run(&cluster, "key rotate-data").contains("The cluster key is replaced"));
    write_keys(&key_file, &[NEW_KEY]);
    run(&cluster, "dev down");
    run(&cluster, "dev up");
    run(&cluster, "queue send kept classified-new");
    let received = run(&cluster, "queue receive kept -n 10 -o json");
    assert!(
        received.contains("classified-old") && received.contains("classified-new"),
        "{received}"
    );
    assert!(run(&cluster, "schedule list copies -o json").contains("classified-report"));
    assert!(run(&cluster, "subscription list news -o json").contains("127.0.0.1:9/classified"));
    let copies = run(&cluster, "queue peek copies");
    assert!(copies.contains("classified-report") && !copies.contains(r#""kg":2"#), "{copies}");

    run(&cluster, "dev down");
    assert!(!files_with(cluster.path(), "dead-in-clear").is_empty(), "the search finds names");
    assert_eq!(files_with(&backup, "dead-in-clear"), [""; 0], "a backup hides the names, too");
    for folder in [cluster.path(), &backup] {
        for secret in [MARK, OLD_KEY, NEW_KEY] {
            assert_eq!(files_with(folder, secret), [""; 0], "{secret}");
        }
    }
    restore_with_the_former_key(&backup, &key_file);
}

fn restore_with_the_former_key(backup: &Path, key_file: &Path) {
    let flags = [
        format!("--restore={}", backup.display()),
        format!("--cluster-key={}", key_file.display()),
    ];
    let flags = [flags[0].as_str(), &flags[1]];
    let mut refusing = SingleNode::keyless(&flags);
    assert!(
        !refusing.wait_for_exit() && refusing.log().contains("it is the cluster key of that time")
    );

    // As docs/operate/backup.md says.
    let restored = LocalCluster::empty();
    write_keys(&restored.path().join("cluster.key"), &[OLD_KEY, NEW_KEY]);
    let source = backup.display().to_string();
    restored.run_ok_with_env(&["dev", "up", "--keys", "--tls"], &[("TERCET_RESTORE", &source)]);
    assert!(run(&restored, "queue receive kept --wait 20s").contains("classified-old"));
}

#[test]
fn no_backup_is_taken_under_a_key_with_which_the_payment_nodes_could_not_restore_it() {
    let folder = temp_dir();
    let key_file = folder.path().join("other.key");
    write_keys(&key_file, &[OLD_KEY]);
    let flag = format!("--app-flag=--backup-key={}", key_file.display());
    let cluster = LocalCluster::empty();
    cluster.run_ok(&["dev", "up", "--app", "--nodes", "1", "--keys", &flag]);
    let target = folder.path().join("backups");
    let refused = output_text(&cluster.run(&["backup", "create", target.to_str().expect("UTF-8")]));
    assert!(refused.contains("node a1 has the backup key"), "{refused}");
}
