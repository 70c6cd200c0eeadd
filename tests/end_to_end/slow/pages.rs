//! Runs the code blocks of the README and of the site, with `tests/sqs/test_pages.py`.

use tercet_tests::local::{binary, output_text};

use crate::sqs::{install, program};

#[test]
fn the_pages_work_as_written() {
    install("tests/web/install");
    let mut reader = program(&install("tests/sqs/venv"), "test_pages.py");
    let output = reader.env("TERCET_PROGRAM", binary("tercet")).output().expect("run Python");
    assert!(output.status.success(), "{}", output_text(&output));
}
