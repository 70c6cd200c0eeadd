//! Which cluster a command acts on, and what it says before it does.

use std::path::Path;
use std::process::Command;

use tercet_tests::local::{LocalCluster, binary, output_text, temp_dir};

/// Runs `tercet` in `home` without naming a cluster. Returns whether it succeeded, and all that it
/// printed.
fn run_in(home: &Path, line: &str, env: &[(&str, &str)]) -> (bool, String) {
    let mut command = Command::new(binary("tercet"));
    command.args(line.split(' ')).current_dir(home).env_clear().env("HOME", home);
    let output = command.envs(env.iter().copied()).output().expect("run tercet");
    (output.status.success(), output_text(&output))
}

#[test]
fn a_change_names_its_cluster_and_spares_a_protected_one() {
    let cluster = LocalCluster::empty();
    cluster.run_ok(&["dev", "up", "--nodes", "1"]);
    let home = temp_dir();
    let save = format!("context set prod --server {}", cluster.queue_addresses()[0]);
    let check = |steps: &[(&str, bool, &str)], env: &[(&str, &str)]| {
        for (line, succeeds, expected) in steps {
            let (has_succeeded, text) = run_in(home.path(), line, env);
            assert!(has_succeeded == *succeeds && text.contains(expected), "{line}: {text}");
        }
    };
    check(&[(&save, true, "saved"), ("context use prod", true, "switched")], &[]);
    // A test server of the developer may run on this machine, so the context is named.
    let prod = [("TERCET_CONTEXT", "prod")];
    let url = "https://queue-lb/000000000000/dead";
    check(
        &[
            ("queue create dead", true, "cluster: prod"),
            (
                &format!(
                    "queue create orders --dead-letter-queue {url} --dead-letter-after 3 --context prod"
                ),
                true,
                "",
            ),
            ("queue send arn:aws:sqs:us-east-1:000000000000:orders kept", true, "cluster: prod"),
            ("queue purge orders", false, "[prod] Delete all messages of queue orders?"),
            ("node remove 1", false, "[prod] Remove node 1 for good?"),
            ("queue receive http://127.0.0.1:1/0/orders --ack", false, "may be another cluster"),
            (&format!("queue delete {url} --yes"), false, "the URL names queue-lb"),
            (
                &format!("queue delete {url} --context prod"),
                false,
                "queue dead gets messages from orders.",
            ),
            ("context protect prod", true, "protected"),
            (&save, true, "saved"),
            ("queue receive orders --ack", false, "repeat the command with --context prod"),
            ("queue purge orders --yes", false, "is protected"),
            (&save.replace("context set prod", "queue purge orders --yes"), false, "is protected"),
            ("queue peek orders", true, "kept"),
            ("queue receive orders --ack --context prod", true, "kept"),
            ("context protect prod --off", true, "not protected"),
            ("queue delete dead --yes", true, "queue dead gets messages from orders."),
        ],
        &prod,
    );
    assert!(!run_in(home.path(), "queue list", &prod).1.contains("cluster: "));

    check(
        &[
            (&save.replace("prod", "staging"), true, "saved"),
            ("queue pause orders --context staging", true, "cluster: staging"),
            (
                "cluster status --context staging",
                true,
                "tercet --context staging queue resume orders",
            ),
            ("queue peek gone --context staging", false, ": tercet --context staging queue create"),
        ],
        &prod,
    );
    check(&[("queue list", false, "unset one")], &[prod[0], ("TERCET_SERVER", "127.0.0.1:1")]);

    std::os::unix::fs::symlink(cluster.path(), home.path().join("tercet-local")).expect("link");
    check(
        &[
            ("queue list", false, "choose one with --context prod or --dir ./tercet-local"),
            ("context use --none", true, "no context"),
            ("queue create local", true, "cluster: ./tercet-local"),
        ],
        &[],
    );
}

#[test]
fn a_refused_step_to_a_new_authority_changes_nothing() {
    let home = temp_dir();
    assert!(run_in(home.path(), "cluster init --hosts a,b,c --out prod", &[]).0);
    let settings = home.path().join("prod/settings.toml");
    let trusted = home.path().join("prod/secrets/ca/ca.crt");

    for step in ["trust", "sign", "finish"] {
        let line = format!("cluster bundle prod --new-authority {step}");
        let before = std::fs::read_to_string(&trusted).expect("read the authority");
        std::fs::write(&settings, "queue.node = 7").expect("write the settings");
        let (_, text) = run_in(home.path(), &line, &[]);
        assert!(text.contains("node cannot be set"), "{step}: {text}");
        assert_eq!(
            std::fs::read_to_string(&trusted).expect("read the authority"),
            before,
            "{step}"
        );

        std::fs::write(&settings, "").expect("write the settings");
        let (has_succeeded, text) = run_in(home.path(), &line, &[]);
        assert!(has_succeeded, "{step}: {text}");
    }
}

#[test]
fn a_new_cluster_does_not_take_over_the_context_of_one_whose_folder_has_moved() {
    let home = temp_dir();
    let (_, text) = run_in(home.path(), "cluster init --hosts a,b,c --out prod", &[]);
    assert!(text.contains("cannot reach the cluster while a is down"), "{text}");
    std::fs::rename(home.path().join("prod"), home.path().join("safe")).expect("move the folder");
    let (_, text) = run_in(home.path(), "cluster init --hosts d,e,f --out prod", &[]);
    assert!(text.contains("belongs to another cluster"), "{text}");
    assert!(run_in(home.path(), "cluster bundle safe", &[]).0);
}

#[test]
fn a_refused_start_leaves_a_local_cluster_usable() {
    let cluster = LocalCluster::empty();
    cluster.run_ok(&["dev", "up", "--nodes", "1"]);

    let text = output_text(&cluster.run(&["dev", "up", "--tls", "--keys"]));
    assert!(text.contains("already running"), "{text}");
    assert!(!cluster.path().join("cluster.key").exists());
    cluster.run_ok(&["queue", "list"]);

    cluster.run_ok(&["dev", "down"]);
    for change in ["--keys", "--nodes=2"] {
        let text = output_text(&cluster.run(&["dev", "up", "--tls", change]));
        assert!(text.contains("of an existing cluster cannot change"), "{text}");
    }
    let text = output_text(&cluster.run(&["dev", "up"]));
    assert!(text.contains("at any node that is up: http://"), "{text}");
}

#[cfg(target_os = "linux")]
#[test]
fn a_result_that_cannot_be_written_is_a_failure() {
    let home = temp_dir();
    let full_disk = std::fs::File::options().write(true).open("/dev/full").expect("open it");

    let mut command = Command::new(binary("tercet"));
    command.args(["context", "list", "-o", "json"]).env_clear().env("HOME", home.path());
    let output = command.stdout(full_disk).output().expect("run tercet");
    assert_eq!(output.status.code(), Some(3), "{}", output_text(&output));
}
