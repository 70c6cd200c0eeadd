//! `tests/data/kept` writes a set of data, and checks it. `tests/data/README.md` describes it.

use tercet_tests::local::{binary, output_text, temp_dir};
use tercet_tests::repository::root;
use tokio::process::Command;

#[tokio::test]
async fn a_data_set_of_this_build_is_written_and_opens() {
    let programs = binary("tercet").parent().expect("a directory").to_owned();
    let sets = temp_dir();
    for action in ["write", "check"] {
        // The program has its own deadlines, and ends the processes that it starts.
        let mut kept = Command::new(root().join("tests/data/kept"));
        let output = kept.arg(action).arg(&programs).arg("--sets").arg(sets.path()).output().await;
        let output = output.expect("run tests/data/kept");
        assert!(output.status.success(), "{action}: {}", output_text(&output));
    }
}
