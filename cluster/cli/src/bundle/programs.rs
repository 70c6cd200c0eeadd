//! Runs the programs of a host, such as `systemctl`.

use std::io::Write as _;
use std::path::Path;
use std::process::{Command, Stdio};

use toml::Table;

use crate::error::Error;

/// Runs a program, and returns its output. If it exits with a failure, the error is a `Call` with
/// that output as its reason.
pub(super) fn run(program: &str, arguments: &[&str]) -> Result<String, Error> {
    run_with_input(program, arguments, "")
}

/// As [`run`]. The input must fit into a pipe.
pub(super) fn run_with_input(
    program: &str,
    arguments: &[&str],
    input: &str,
) -> Result<String, Error> {
    run_with_variables(program, arguments, input, &Table::new())
}

/// As [`run_with_input`], with further variables in the environment.
pub(super) fn run_with_variables(
    program: &str,
    arguments: &[&str],
    input: &str,
    variables: &Table,
) -> Result<String, Error> {
    let mut command = Command::new(program);
    command.envs(variables.iter().filter_map(|(name, value)| Some((name, value.as_str()?))));
    command.args(arguments).env_remove("TERCET_KEY");
    command.stdin(Stdio::piped()).stdout(Stdio::piped()).stderr(Stdio::piped());
    let mut child = command.spawn().map_err(Error::on(Path::new(program)))?;

    if let Some(mut stdin) = child.stdin.take() {
        // If the program has ended already, its own error says more.
        let _ = stdin.write_all(input.as_bytes());
    }
    let output = child.wait_with_output().map_err(Error::on(Path::new(program)))?;

    let text = String::from_utf8_lossy(&output.stdout).into_owned();
    if output.status.success() {
        return Ok(text);
    }
    let reason = text + &String::from_utf8_lossy(&output.stderr);
    let what = format!("{program} {}", arguments.join(" "));
    Err(Error::Call { what, reason: reason.trim().to_owned() })
}
