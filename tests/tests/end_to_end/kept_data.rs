//! The data directories and backups of all releases. `tests/data/README.md` describes them.

use std::process::Command;

use tercet_tests::local::{binary, output_text};
use tercet_tests::repository::root;

#[test]
fn data_directories_and_backups_of_every_release_open() {
    let programs = binary("tercet").parent().expect("a directory").to_owned();
    // The program has its own deadlines, and ends the processes that it starts.
    let output = Command::new(root().join("tests/data/kept")).arg("check").arg(programs).output();
    let output = output.expect("run tests/data/kept");
    assert!(output.status.success(), "{}", output_text(&output));
}
