//! `cluster/move` between moto, an emulator of AWS, and a node. The cases are in
//! `tests/sqs/test_move.py`.

use std::process::Command;

use tercet_tests::local::output_text;
use tercet_tests::repository::root;
use tercet_tests::single_node::SingleNode;

#[test]
fn a_move_from_moto_and_back_killed_halfway_loses_nothing() {
    let venv = Command::new(root().join("tests/sqs/venv")).output().expect("run the installer");
    assert!(venv.status.success(), "{}", output_text(&venv));
    let python = String::from_utf8_lossy(&venv.stdout).trim().to_owned();
    let node = SingleNode::with_local_key(&[]).wait_until_ready();
    // The program has its own deadlines, and ends the processes that it starts.
    let output = Command::new(python)
        .arg(root().join("tests/sqs/test_move.py"))
        .env("AWS_ENDPOINT_URL", format!("http://{}", node.http))
        .envs([("AWS_ACCESS_KEY_ID", "AKIDlocal"), ("AWS_SECRET_ACCESS_KEY", "local")])
        .envs([("AWS_REGION", "eu-west-1"), ("AWS_DEFAULT_REGION", "eu-west-1")])
        .envs([("AWS_CONFIG_FILE", "/dev/null"), ("no_proxy", "127.0.0.1,localhost")])
        .env_remove("AWS_PROFILE")
        .current_dir(node.path())
        .output()
        .expect("run Python");
    assert!(output.status.success(), "{}", output_text(&output));
}
