//! Runs the payment app's web page for phones and the example shop in Chromium. The steps are
//! listed in `tests/phone/run.js`.

use std::process::Command;

use tercet_tests::local::{LocalCluster, binary};

#[test]
fn phones_and_a_shop_use_every_screen() {
    let root = tercet_tests::repository::root();
    let installed = Command::new(root.join("tests/web/install")).status();
    assert!(installed.expect("the script runs").success(), "cannot install the web packages");
    let cluster = LocalCluster::start_with_app();
    let mut node = Command::new("node");
    node.arg(root.join("tests/phone/run.js")).arg(binary("tercet")).arg(cluster.path());
    let output = node.output().expect("node runs");
    let [stdout, stderr] = [&output.stdout, &output.stderr].map(|out| String::from_utf8_lossy(out));
    assert!(output.status.success() && stdout.ends_with("all steps passed\n"), "{stdout}{stderr}");
    cluster.run_ok(&["audit", "--full"]);
}
