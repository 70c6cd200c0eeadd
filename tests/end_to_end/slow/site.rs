//! The references match the code, and the documentation site builds with working links.

use std::process::Command;

use tercet_tests::local::{binary, output_text, temp_dir};
use tercet_tests::repository::root;
use tercet_tests::skipped::report_skip;

/// Exit code of `docs/build` on a machine where mdBook cannot be installed.
const EXIT_NO_MDBOOK: i32 = 2;

#[test]
fn the_references_match_the_code() {
    let programs = binary("tercet").parent().expect("a directory").to_owned();
    let output = Command::new(root().join("docs/generate")).arg("--check").arg(programs).output();
    let output = output.expect("run docs/generate");
    assert!(output.status.success(), "{}", output_text(&output));
}

#[test]
fn the_site_has_every_page_and_no_broken_link() {
    let site = temp_dir();
    let run = |script: &str| {
        Command::new(root().join(script)).arg(site.path()).output().expect("run the script")
    };
    let built = run("docs/build");
    if built.status.code() == Some(EXIT_NO_MDBOOK) {
        report_skip("the documentation site: mdBook is missing, and cannot be installed");
        return;
    }
    assert!(built.status.success(), "{}", output_text(&built));
    let checked = run("tests/docs/check-site");
    assert!(checked.status.success(), "{}", output_text(&checked));
}
