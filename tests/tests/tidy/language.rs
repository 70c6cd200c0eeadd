//! Limits that keep names and comments in plain technical English, in tests too.
//!
//! Comments that treat nodes and files as people are hard to read. Two kinds of words reveal them
//! and can be counted: pronouns for people, and verbs of speech. For comparison, the projects
//! restate and openraft have 2 to 4 of each kind in 10,000 words of comments.

use std::collections::{BTreeMap, BTreeSet, HashSet};
use std::sync::LazyLock;

use regex_lite::Regex;

use crate::assert_no_violations;
use crate::repository::{SourceFile, files, samples};

/// A list of words and phrases, and how many of them 10,000 words of comments may contain.
struct WordLimit {
    phrases: &'static [&'static str],
    max_per_10_000: usize,
}

const PRONOUNS: WordLimit = WordLimit {
    phrases: &["who", "whom", "whoever", "whose", "whatever", "whichever"],
    max_per_10_000: 6,
};
const SPEECH_VERBS: WordLimit = WordLimit {
    phrases: &[
        "told", "tells", "asked", "asks", "says", "said", "believed", "knows", "lets", "let go",
        "goes on", "stands", "is so",
    ],
    max_per_10_000: 8,
};

const MAX_DUPLICATE_TYPES_PERCENT: usize = 8;
/// By convention, many modules have their own type of these names.
const CONVENTIONAL_TYPES: [&str; 4] = ["Args", "Config", "Error", "Options"];

const MAX_COLUMNS: usize = 100;
const MAX_LONG_LINES_PERCENT: usize = 1;

/// Words that no identifier, file name or metric name may contain.
const RETIRED_WORDS: &str = include_str!("retired-words.txt");
/// Names of other products and of Linux's API that contain a retired word.
const FOREIGN_NAMES: [&str; 3] = ["ZooKeeper", "SealFlags", "fcntl_add_seals"];

/// Lexers for the other languages. A match is a comment, a string or a name.
static C_LEXER: LazyLock<Regex> = LazyLock::new(|| lexer(r"//.*|/\*(?s:.*?)\*/", r"`[^`]*`"));
static PYTHON_LEXER: LazyLock<Regex> =
    LazyLock::new(|| lexer(r"#.*", r#""""(?s:.*?)"""|'''(?s:.*?)'''"#));
// In a shell script, `$#` and `${name#prefix}` do not start a comment.
static SHELL_LEXER: LazyLock<Regex> = LazyLock::new(|| lexer(r"(?m:^|[ \t])#.*", r"\\."));

fn lexer(comment: &str, other_strings: &str) -> Regex {
    let strings = r#""(?:\\.|[^"\\\n])*"|'(?:\\.|[^'\\\n])*'"#;
    let pattern = format!(r"(?<comment>{comment})|{other_strings}|{strings}|(?<name>\w+)");
    Regex::new(&pattern).expect("the pattern is valid")
}

/// The comments or the names of a file that is not Rust, with their line numbers. `group` is
/// "comment" or "name".
fn captures<'a>(file: &'a SourceFile, group: &str) -> Vec<(usize, &'a str)> {
    let interpreter = file.text.lines().next().filter(|line| line.starts_with("#!")).unwrap_or("");
    let lexer = match file.extension() {
        "js" | "mjs" | "cjs" | "proto" => &C_LEXER,
        "py" => &PYTHON_LEXER,
        "sh" => &SHELL_LEXER,
        "" if interpreter.contains("python") => &PYTHON_LEXER,
        "" if interpreter.contains("sh") => &SHELL_LEXER,
        _ => return Vec::new(),
    };
    let newlines: Vec<usize> = file.text.match_indices('\n').map(|(offset, _)| offset).collect();
    let line_of = |offset| newlines.partition_point(|newline| *newline < offset) + 1;
    let matches = lexer.captures_iter(&file.text).filter_map(|captures| captures.name(group));
    matches.map(|capture| (line_of(capture.start()), capture.as_str())).collect()
}

/// The comments of a Rust or protobuf file, with their line numbers.
fn comments(file: &SourceFile) -> Vec<(usize, &str)> {
    if file.extension() == "proto" {
        let comments = captures(file, "comment").into_iter();
        comments.map(|(line, comment)| (line, comment.trim_start_matches('/'))).collect()
    } else {
        file.rust().comments.iter().map(|(line, comment)| (*line, comment.as_str())).collect()
    }
}

/// The identifiers of a source file, and all `snake_case` words of any file, with line numbers.
///
/// The `snake_case` words cover the metrics, log fields and variables that occur in strings,
/// dashboards and documents.
fn names(file: &SourceFile) -> Vec<(usize, &str)> {
    let identifiers = file.rust().tokens.iter().filter(|token| token.is_word());
    let mut names: Vec<_> = identifiers.map(|token| (token.line, token.text.as_str())).collect();
    names.extend(captures(file, "name"));
    for (line, text) in (1..).zip(file.text.lines()).filter(|(_, text)| text.contains('_')) {
        names.extend(words(text).filter(|word| word.contains('_')).map(|word| (line, word)));
    }
    names
}

fn words(text: &str) -> impl Iterator<Item = &str> {
    text.split(|character: char| !character.is_alphanumeric() && character != '_')
        .filter(|word| !word.is_empty())
}

/// Splits a name or a path at punctuation, digits and the capitals of camel case.
fn name_parts(name: &str) -> impl Iterator<Item = &str> {
    let (bytes, mut start) = (name.as_bytes(), 0);
    let is_lower = move |at: usize| bytes.get(at).is_some_and(u8::is_ascii_lowercase);
    (0..=bytes.len()).filter_map(move |at| {
        let is_letter = bytes.get(at).is_some_and(u8::is_ascii_alphabetic);
        let starts_word = !is_lower(at) && at > start && (is_lower(at - 1) || is_lower(at + 1));
        if is_letter && !starts_word {
            return None;
        }
        let part = name.get(start..at);
        start = if is_letter { at } else { at + 1 };
        part.filter(|part| !part.is_empty())
    })
}

fn is_vendored(file: &SourceFile) -> bool {
    file.has_parent("vendor") || file.path.ends_with(".min.js") || file.stem() == "package-lock"
}

/// If `count / total` exceeds `max / per`, returns the source locations in `places`, followed by a
/// summary. Otherwise returns no violations.
fn check_ratio(
    what: &str,
    (count, total): (usize, usize),
    (max, per): (usize, usize),
    mut places: Vec<String>,
) -> Vec<String> {
    eprintln!("{what}: {count} of {total}, limit {}", max * total / per);
    if count * per <= max * total {
        return Vec::new();
    }
    places.push(format!("{what}: {count} of {total} is more than {max} in {per}"));
    places
}

fn check_words(files: &[SourceFile], limit: &WordLimit) -> Vec<String> {
    let phrases: Vec<String> = limit.phrases.iter().map(|phrase| format!(" {phrase} ")).collect();
    let (mut total, mut places) = (0, Vec::new());
    for file in files {
        for (line, comment) in comments(file) {
            total += comment.split_whitespace().count();
            let text = format!(" {} ", words(comment).collect::<Vec<_>>().join(" ").to_lowercase());
            for phrase in phrases.iter().flat_map(|phrase| text.matches(phrase.as_str())) {
                places.push(file.violation(line, phrase.trim()));
            }
        }
    }
    let what = format!("\"{}\" and similar words in comments", limit.phrases[0]);
    check_ratio(&what, (places.len(), total), (limit.max_per_10_000, 10_000), places)
}

fn check_duplicate_types(files: &[SourceFile]) -> Vec<String> {
    let mut definitions: BTreeMap<&str, BTreeMap<&str, String>> = BTreeMap::new();
    for file in files {
        for pair in file.rust().tokens.windows(2) {
            let name = pair[1].text.as_str();
            if matches!(pair[0].text.as_str(), "struct" | "enum" | "trait")
                && pair[1].is_word()
                && !CONVENTIONAL_TYPES.contains(&name)
            {
                let place = file.violation(pair[1].line, name);
                definitions.entry(name).or_default().insert(&file.path, place);
            }
        }
    }
    let total = definitions.len();
    definitions.retain(|_, by_file| by_file.len() > 1);
    let count = definitions.len();
    let places = definitions.into_values().flat_map(BTreeMap::into_values).collect();
    check_ratio(
        "type names in two files",
        (count, total),
        (MAX_DUPLICATE_TYPES_PERCENT, 100),
        places,
    )
}

fn check_long_lines(files: &[SourceFile]) -> Vec<String> {
    let (mut total, mut places) = (0, Vec::new());
    for file in files.iter().filter(|file| file.extension() == "rs") {
        for (line, text) in (1..).zip(file.text.lines()) {
            total += 1;
            let columns = text.chars().count();
            if columns > MAX_COLUMNS {
                places.push(file.violation(line, &format!("{columns} columns")));
            }
        }
    }
    check_ratio("long lines", (places.len(), total), (MAX_LONG_LINES_PERCENT, 100), places)
}

fn check_retired_words(files: &[SourceFile], word_list: &str) -> Vec<String> {
    let retired: BTreeSet<&str> = word_list.lines().filter(|line| !line.starts_with('#')).collect();
    // Most names occur many times, so those that have passed are not checked again.
    let mut clean_names = HashSet::from(FOREIGN_NAMES);
    let mut violations = Vec::new();
    for file in files {
        let mut found = BTreeSet::new();
        for (line, name) in [(1, file.path.as_str())].into_iter().chain(names(file)) {
            if clean_names.contains(name) {
                continue;
            }
            let mut parts = name_parts(name).map(str::to_ascii_lowercase);
            if let Some(word) = parts.find(|part| retired.contains(part.as_str())) {
                found.insert((line, name, word));
            } else {
                clean_names.insert(name);
            }
        }
        for (line, name, word) in found {
            violations.push(file.violation(line, &format!("retired word \"{word}\" in {name}")));
        }
    }
    violations
}

#[test]
fn names_and_comments_are_within_the_bounds() {
    let files: Vec<_> = files().into_iter().filter(|file| !is_vendored(file)).collect();
    let violations = [
        check_words(&files, &PRONOUNS),
        check_words(&files, &SPEECH_VERBS),
        check_duplicate_types(&files),
        check_long_lines(&files),
        check_retired_words(&files, RETIRED_WORDS),
    ];
    assert_no_violations(&violations.concat());
}

#[test]
fn detects_too_many_pronouns_and_verbs_of_speech() {
    let sample_files = |filler_words: usize| {
        samples(&[
            ("a.rs", "/// Whoever leads is told,\nconst WHO: &str = \"// who said\"; // goes on."),
            ("b.proto", "message Who {} // The whole of it.\n// (Whose?)"),
            ("c.md", "// who"),
            ("d.rs", &format!("//{}", " word".repeat(filler_words))),
        ])
    };
    let expected = [
        "a.rs:1: whoever",
        "b.proto:2: whose",
        "\"who\" and similar words in comments: 2 of 3333 is more than 6 in 10000",
    ];
    assert_eq!(check_words(&sample_files(3_322), &PRONOUNS), expected);
    assert_no_violations(&check_words(&sample_files(3_323), &PRONOUNS));
    assert_eq!(
        check_words(&sample_files(2_488), &SPEECH_VERBS)[..2],
        ["a.rs:1: told", "a.rs:2: goes on"]
    );
    assert_no_violations(&check_words(&sample_files(2_489), &SPEECH_VERBS));
}

#[test]
fn detects_too_many_duplicate_types() {
    let sample_files = |unique_types: usize| {
        let unique: Vec<_> = (0..unique_types).map(|number| format!("struct T{number};")).collect();
        samples(&[
            ("a.rs", "pub struct Node;\nenum Error {}\nmod inner { struct T0; }\nstruct T0;"),
            ("b.rs", "// struct T0\npub(crate) trait Node {}\nenum Error {}"),
            ("c.rs", &unique[1..].concat()),
        ])
    };
    let expected =
        ["a.rs:1: Node", "b.rs:2: Node", "type names in two files: 1 of 12 is more than 8 in 100"];
    assert_eq!(check_duplicate_types(&sample_files(11)), expected);
    assert_no_violations(&check_duplicate_types(&sample_files(12)));
}

#[test]
fn detects_too_many_long_lines() {
    let sample_files = |empty_lines: usize| {
        let text =
            format!("//{}\n//{}\n{}", "é".repeat(98), "e".repeat(99), "\n".repeat(empty_lines));
        samples(&[("a.rs", &text), ("b.md", &"e".repeat(200))])
    };
    let expected = ["a.rs:2: 101 columns", "long lines: 1 of 99 is more than 1 in 100"];
    assert_eq!(check_long_lines(&sample_files(97)), expected);
    assert_no_violations(&check_long_lines(&sample_files(98)));
}

#[test]
fn detects_retired_words_in_names_of_all_languages() {
    let files = samples(&[
        ("a.rs", "// widget\nfn widgetry(a: HTTPWidgetPool) { m!(\"a widget\", WIDGET2); }"),
        ("b.rs", "\nconst METRIC: &str = \"tercet_widget_total\";"),
        ("c.js", "/* widget\n*/ let a = `widget\n`, b = 'widget'; // widget\nconst myWidget = 1;"),
        ("d.py", "\"\"\"widget\n\"\"\"\nprint('widget') # widget\nwidget = 1"),
        ("e", "#!/usr/bin/env python3\n# widget\ndef widget(): pass"),
        ("f", "#!/usr/bin/env bash\necho \"widget\" # widget\necho $# && widget=1"),
        ("g.proto", "// widget\nmessage GetWidget {}"),
        ("h.yaml", "summary: a widget\nexpr: tercet_widget_bytes > 0"),
        ("src/widget/i.png", ""),
    ]);
    let expected = [
        "a.rs:2: retired word \"widget\" in HTTPWidgetPool",
        "a.rs:2: retired word \"widget\" in WIDGET2",
        "b.rs:2: retired word \"widget\" in tercet_widget_total",
        "c.js:4: retired word \"widget\" in myWidget",
        "d.py:4: retired word \"widget\" in widget",
        "e:3: retired word \"widget\" in widget",
        "f:3: retired word \"widget\" in widget",
        "g.proto:2: retired word \"widget\" in GetWidget",
        "h.yaml:2: retired word \"widget\" in tercet_widget_bytes",
        "src/widget/i.png:1: retired word \"widget\" in src/widget/i.png",
    ];
    assert_eq!(check_retired_words(&files, "# a comment\nwidget\n"), expected);
}

#[test]
fn retired_word_list_applies_except_to_foreign_and_vendored_names() {
    let files = samples(&[("a.rs", "struct ZooKeeper;\nstruct LogKeeper;")]);
    let expected = ["a.rs:2: retired word \"keeper\" in LogKeeper"];
    assert_eq!(check_retired_words(&files, RETIRED_WORDS), expected);
    let files = samples(&[("web/vendor/a.js", ""), ("web/a.min.js", ""), ("web/a.js", "")]);
    assert_eq!(files.iter().map(is_vendored).collect::<Vec<_>>(), [true, true, false]);
}
