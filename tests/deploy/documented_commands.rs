//! Each command of our programs in the documents has valid subcommands, flags and
//! values. Required arguments may be missing, because the text often only names a command.

use std::collections::BTreeSet;
use std::process::Command;

use tercet_tests::local::{binary, output_text};
use tercet_tests::repository::{read, root};

/// The paths of the Markdown files for users, relative to the root.
fn documents() -> Vec<String> {
    let mut paths = vec![];
    let site = ["docs", "docs/concepts", "docs/develop", "docs/operate", "docs/payments"];
    for dir in [".", "docs/decisions", "proto", "tests"].into_iter().chain(site) {
        let entries = std::fs::read_dir(root().join(dir)).expect("list the directory");
        let names = entries.filter_map(|entry| entry.ok()?.file_name().into_string().ok());
        let names = names.filter(|name| name.ends_with(".md") && name != "CHANGELOG.md");
        paths.extend(names.map(|name| format!("{dir}/{name}")));
    }
    paths
}

/// The code spans of a Markdown text, and the lines of its code blocks.
fn code_snippets(markdown: &str) -> Vec<String> {
    let mut code = Vec::new();
    for (index, part) in markdown.split("```").enumerate() {
        // The parts alternate between prose and code blocks.
        if index % 2 == 0 {
            code.extend(part.split('`').skip(1).step_by(2).map(str::to_owned));
        } else {
            code.extend(part.replace("\\\n", " ").lines().map(str::to_owned));
        }
    }
    code
}

/// The words of a command of our programs, with sample values for its placeholders.
fn command_words(code: &str) -> Option<Vec<String>> {
    let mut open_quote = None;
    let words = code.split(|c: char| {
        match open_quote {
            Some(open) if c == open => open_quote = None,
            None if c == '\'' || c == '"' => open_quote = Some(c),
            _ => {}
        }
        open_quote.is_none() && c.is_whitespace()
    });
    let is_shell_syntax = |word: &str| word.starts_with(['<', '>', '|', '#', '&', ';', '…']);
    let words: Vec<String> = words
        .filter(|word| !word.is_empty())
        .skip_while(|word| *word == "$" || word.contains('='))
        .take_while(|word| !is_shell_syntax(word) && *word != "--" && !word.contains("[@]"))
        .map(|word| sample_value(word.trim_matches(['\'', '"'])))
        .collect();

    // A setting, such as `tercet = true` for pytest, is no command.
    if words.get(1).is_some_and(|word| word == "=") {
        return None;
    }
    ["tercet", "redpacket-app", "tercet-bench"].contains(&words.first()?.as_str()).then_some(words)
}

/// Replaces a placeholder such as `QUEUE` or `$NODE` by a valid value. Keeps any other word.
fn sample_value(word: &str) -> String {
    match word {
        "ACCOUNT" => "1".repeat(32),
        "DURATION" => "1s".to_owned(),
        _ if word.starts_with(|c: char| c.is_ascii_uppercase() || c == '$') => "1".to_owned(),
        _ => word.to_owned(),
    }
}

/// Parses a command without running it. With `--help` appended, the parser checks all other words
/// and then only prints the help.
fn parse(words: &[String]) -> Result<(), String> {
    let output = Command::new(binary(&words[0])).args(&words[1..]).arg("--help").output();
    let output = output.expect("run the command");
    if output.status.success() { Ok(()) } else { Err(output_text(&output)) }
}

#[test]
fn commands_in_the_documents_parse() {
    let (mut checked, mut errors) = (BTreeSet::new(), Vec::new());
    for path in documents() {
        for words in code_snippets(&read(&path)).iter().filter_map(|code| command_words(code)) {
            if checked.insert(words.clone())
                && let Err(error) = parse(&words)
            {
                errors.push(format!("{path}: {}: {error}", words.join(" ")));
            }
        }
    }
    assert!(checked.len() > 50, "only {} commands were found", checked.len());
    assert!(errors.is_empty(), "{}", errors.join("\n"));
}

#[test]
fn invalid_commands_are_detected() {
    for (markdown, is_valid) in [
        ("Run `tercet queue migrate start QUEUE\n--to SHARD`.", true),
        ("```sh\n$ A=b tercet key create --grant 'a*=send' > key # --comment\n```", true),
        ("`tercet queue make orders`", false),
        ("```sh\ntercet queue create orders \\\n  --parts 3\n```", false),
        ("`tercet node check-stop 1 --wait soon`", false),
        ("`tercet-bench rinse`", false),
    ] {
        let words = code_snippets(markdown).iter().find_map(|code| command_words(code));
        assert_eq!(parse(&words.expect("a command")).is_ok(), is_valid, "{markdown}");
    }
}
