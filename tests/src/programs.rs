//! Builds the programs that the tests start.
//!
//! Cargo builds only the programs of a test's own package. Without this module, a test would run
//! whatever program an earlier build has left in the target folder.

use std::path::{Path, PathBuf};
use std::process::Command;
use std::sync::LazyLock;

use serde_json::Value;

use crate::repository::root;

/// `tests/run` sets this variable to the folder of the programs that it has just built.
const BUILT_PROGRAMS_VARIABLE: &str = "TERCET_TEST_PROGRAMS";

/// The folder of the programs, or why they do not build.
static PROGRAMS: LazyLock<Result<PathBuf, String>> =
    LazyLock::new(|| match std::env::var_os(BUILT_PROGRAMS_VARIABLE) {
        Some(folder) => Ok(folder.into()),
        None => build_programs(),
    });

/// The path of a program of this workspace, built from the present sources. The first call in a
/// process waits for that build. Panics if it fails.
#[must_use]
pub fn binary(name: &str) -> PathBuf {
    let folder = PROGRAMS.as_ref().unwrap_or_else(|error| panic!("{error}"));
    let path = folder.join(name);
    assert!(path.exists(), "the workspace has no program {}", path.display());
    path
}

fn build_programs() -> Result<PathBuf, String> {
    let mut cargo = Command::new(std::env::var_os("CARGO").unwrap_or_else(|| "cargo".into()));
    // With the features of `cargo test`, what that has compiled is used again.
    cargo.args(["build", "--workspace", "--bins", "--features", "test-build"]);
    cargo.args(["--quiet", "--message-format", "json-render-diagnostics"]).current_dir(root());
    if !cfg!(debug_assertions) {
        cargo.arg("--release");
    }
    // Cargo has set these for the test. Some build scripts run again when they change.
    for (name, _) in std::env::vars_os() {
        let text = name.to_string_lossy();
        if text.starts_with("CARGO_PKG_") || text.starts_with("CARGO_MANIFEST_") {
            cargo.env_remove(name);
        }
    }

    let output = cargo.output().map_err(|error| format!("cannot run cargo: {error}"))?;
    if !output.status.success() {
        let errors = String::from_utf8_lossy(&output.stderr);
        return Err(format!("the programs do not build:\n{errors}"));
    }

    let messages = String::from_utf8_lossy(&output.stdout);
    let folder = messages.lines().find_map(program_folder);
    folder.ok_or_else(|| "cargo has named no program".to_owned())
}

/// The folder of the program that a message of cargo names, if it names one.
fn program_folder(message: &str) -> Option<PathBuf> {
    let message: Value = serde_json::from_str(message).ok()?;
    Some(Path::new(message["executable"].as_str()?).parent()?.to_owned())
}
