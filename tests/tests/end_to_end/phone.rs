//! Runs the payment app's web page for phones and the example shop in Chromium. The steps of each
//! story are listed in `tests/phone/run.js`.

use std::process::Command;

use tercet_tests::local::{LocalCluster, binary};

/// Runs a story against a new cluster, and then audits the money.
fn run_story(story: &str) {
    let root = tercet_tests::repository::root();
    let installed = Command::new(root.join("tests/web/install")).status();
    assert!(installed.expect("the script runs").success(), "cannot install the web packages");
    let cluster = LocalCluster::start_with_app();
    let mut node = Command::new("node");
    node.arg(root.join("tests/phone/run.js")).arg(binary("tercet")).arg(cluster.path()).arg(story);
    let output = node.output().expect("node runs");
    let [stdout, stderr] = [&output.stdout, &output.stderr].map(|out| String::from_utf8_lossy(out));
    assert!(output.status.success() && stdout.ends_with("all steps passed\n"), "{stdout}{stderr}");
    cluster.run_ok(&["audit", "--full"]);
}

#[test]
fn phones_sign_up_and_send_and_open_packets() {
    run_story("packets");
}

#[cfg(feature = "slow")]
#[test]
fn phones_pay_once_and_buy_at_a_shop() {
    run_story("payments");
}

#[cfg(feature = "slow")]
#[test]
fn users_manage_their_passkeys_sessions_and_passwords() {
    run_story("accounts");
}

#[test]
fn phones_show_credits_as_waiting_until_they_are_booked() {
    run_story("credits");
}
