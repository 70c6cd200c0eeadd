//! Checks the help of a program, for its tests.

use clap::Command;
use clap::error::ErrorKind;

/// The subcommands that lack a description or an example, and the examples that are invalid.
#[must_use]
pub fn faults_of_help(program: &Command) -> Vec<String> {
    let (mut faults, mut commands) = (Vec::new(), vec![(program.get_name().to_owned(), program)]);
    while let Some((path, command)) = commands.pop() {
        commands.extend(
            command.get_subcommands().map(|sub| (format!("{path} {}", sub.get_name()), sub)),
        );
        let help = command.get_after_help().map(ToString::to_string).unwrap_or_default();
        let examples: Vec<&str> =
            help.lines().filter_map(|line| line.get(line.find(&path)?..)).collect();
        if command.get_about().is_none() || (examples.is_empty() && !command.has_subcommands()) {
            faults.push(format!("{path} has no description or no example"));
        }
        for example in examples.into_iter().filter(|_| !command.has_subcommands()) {
            let parsed = program.clone().try_get_matches_from(shell_words(example));
            // The file can have what is required.
            let has_file = |error: &clap::Error| {
                error.kind() == ErrorKind::MissingRequiredArgument && example.contains("--config")
            };
            faults.extend(
                parsed
                    .err()
                    .filter(|error| !has_file(error))
                    .map(|error| format!("{example}: {error}")),
            );
        }
    }
    faults
}

/// The arguments that a shell passes. A text in single quotes is one word, and a redirection is none.
fn shell_words(line: &str) -> Vec<String> {
    let command = line.split(" > ").next().unwrap_or_default();
    let mut is_quoted = false;
    let words = command.split(|character: char| {
        is_quoted ^= character == '\'';
        character.is_whitespace() && !is_quoted
    });
    words.filter(|word| !word.is_empty()).map(|word| word.replace('\'', "")).collect()
}
