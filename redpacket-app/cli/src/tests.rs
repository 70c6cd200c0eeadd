//! The command line accepts what scripts use, and what its help shows.

use super::command_line;

/// Command lines that scripts use.
const SCRIPT_COMMAND_LINES: &str = "
    unlock
    unlock --book
    account describe 0000000000000000000000000000000a
    account statement 0000000000000000000000000000000a -n 5 --since -1h --until -1m --oldest-first
    account freeze 0000000000000000000000000000000a
    account unfreeze 0000000000000000000000000000000a
    account set-limit 0000000000000000000000000000000a 12.34
    account close 0000000000000000000000000000000a --yes
    ledger audit
    ledger suspense list
    ledger suspense retry 1 77 --account 0000000000000000000000000000000a
    audit --full -o json
    degrade set lists=off grabs=500 credits=queued --node a1
    degrade status";

fn parse(line: &str) -> Result<clap::ArgMatches, clap::Error> {
    command_line().no_binary_name(true).try_get_matches_from(line.split_whitespace())
}

#[test]
fn command_lines_of_scripts_are_understood() {
    command_line().debug_assert();
    for line in SCRIPT_COMMAND_LINES.lines().skip(1) {
        parse(line).unwrap_or_else(|error| panic!("{line}: {error}"));
    }
}

#[test]
fn contradictions_and_missing_values_are_refused() {
    for line in [
        "account describe 7",
        "account set-limit 0000000000000000000000000000000a 1.234",
        "degrade set",
    ] {
        assert!(parse(line).is_err(), "{line:?}");
    }
}

#[test]
fn every_command_has_a_description_and_valid_examples() {
    assert_eq!(tercet_cli::faults_of_help(&command_line()), [""; 0]);
}
