//! This build opens the data of all releases. `tests/data/README.md` describes the sets.

use std::path::Path;

use tercet_tests::local::{binary, output_text, temp_dir};
use tercet_tests::repository::root;
use tokio::process::Command;

async fn run_kept(action: &str, sets: &Path) {
    let programs = binary("tercet").parent().expect("a directory").to_owned();
    // The program has its own deadlines, and ends the processes that it starts.
    let mut kept = Command::new(root().join("tests/data/kept"));
    let output = kept.arg(action).arg(programs).arg("--sets").arg(sets).output().await;
    let output = output.expect("run tests/data/kept");
    assert!(output.status.success(), "{action}: {}", output_text(&output));
}

#[tokio::test]
async fn the_data_directories_and_backups_of_all_releases_open() {
    run_kept("check", &root().join("tests/data")).await;
}

#[tokio::test]
async fn this_build_can_write_the_set_of_the_next_release() {
    run_kept("write", temp_dir().path()).await;
}
