//! Checks the help of a program, for its tests.

use clap::Command;
use clap::error::ErrorKind;

/// The subcommands that lack a description or an example, and the examples that are invalid.
#[must_use]
pub fn faults_of_help(program: &Command) -> Vec<String> {
    let mut faults = Vec::new();
    let mut commands = vec![(program.get_name().to_owned(), program)];

    while let Some((path, command)) = commands.pop() {
        for subcommand in command.get_subcommands() {
            commands.push((format!("{path} {}", subcommand.get_name()), subcommand));
        }

        let help = command.get_after_help().map(ToString::to_string).unwrap_or_default();
        let examples: Vec<&str> =
            help.lines().filter_map(|line| line.get(line.find(&path)?..)).collect();
        if command.get_about().is_none() || (examples.is_empty() && !command.has_subcommands()) {
            faults.push(format!("{path} has no description or no example"));
        }

        if !command.has_subcommands() {
            faults.extend(examples.iter().filter_map(|example| fault_of_example(program, example)));
        }
    }
    faults
}

fn fault_of_example(program: &Command, example: &str) -> Option<String> {
    let error = program.clone().try_get_matches_from(shell_words(example)).err()?;

    // A configuration file can supply the required arguments.
    if error.kind() == ErrorKind::MissingRequiredArgument && example.contains("--config") {
        return None;
    }
    Some(format!("{example}: {error}"))
}

/// The arguments that a shell passes. A text in single quotes is one word, and a redirection is
/// none.
fn shell_words(line: &str) -> Vec<String> {
    let command = line.split(" > ").next().unwrap_or_default();
    let mut is_quoted = false;
    let words = command.split(|character: char| {
        is_quoted ^= character == '\'';
        character.is_whitespace() && !is_quoted
    });
    words.filter(|word| !word.is_empty()).map(|word| word.replace('\'', "")).collect()
}
