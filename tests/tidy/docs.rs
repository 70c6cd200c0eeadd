//! Links in Markdown files resolve, quotes are true, and ARCHITECTURE.md lists every crate.
//!
//! External links are not checked, because the tests run without a network.

use std::collections::BTreeSet;

use regex_lite::Regex;

use crate::assert_no_violations;
use crate::repository::{SourceFile, WorkspaceCrate, crates, files, find, samples};

/// Captures the target of `[text](target)` or `[name]: target`. The first alternative consumes
/// inline code without capturing, so that a link inside it is ignored.
const LINK_PATTERN: &str = r"`[^`]*`|\]\(<?([^\s)>]+)|^\s*\[[^\]]+\]: +<?([^\s>]+)";

fn check_links(files: &[SourceFile]) -> Vec<String> {
    let link = Regex::new(LINK_PATTERN).expect("the pattern is valid");
    let mut violations = Vec::new();
    for file in files.iter().filter(|file| file.extension() == "md") {
        for (line, text) in prose_lines(&file.text).filter(|(_, text)| text.contains(']')) {
            for target in link.captures_iter(text).filter_map(|link| link.get(1).or(link.get(2))) {
                if !is_valid_link(files, &file.path, target.as_str()) {
                    let problem = format!("broken link {}", target.as_str());
                    violations.push(file.violation(line, &problem));
                }
            }
        }
    }
    violations
}

/// The numbered lines outside code blocks.
fn prose_lines(text: &str) -> impl Iterator<Item = (usize, &str)> {
    let mut is_in_code_block = false;
    (1..).zip(text.lines()).filter(move |(_, line)| {
        let is_fence = line.trim_start().starts_with("```") || line.trim_start().starts_with("~~~");
        is_in_code_block ^= is_fence;
        !is_in_code_block && !is_fence
    })
}

fn is_valid_link(files: &[SourceFile], from: &str, target: &str) -> bool {
    if target.contains("://") || target.starts_with("mailto:") {
        return true;
    }
    let (path, anchor) = target.split_once('#').unwrap_or((target, ""));
    let Some(path) = resolve(from, path) else { return false };
    if anchor.is_empty() {
        files.iter().any(|file| file.is_under(&path))
    } else {
        find(files, &path).is_some_and(|file| anchors(&file.text).contains(anchor))
    }
}

/// Resolves a link in the file `from` to a path relative to the root. Returns `None` if the link
/// leaves the repository.
fn resolve(from: &str, link: &str) -> Option<String> {
    if link.is_empty() {
        return Some(from.to_owned());
    }
    let mut parts: Vec<&str> = from.split('/').collect();
    parts.truncate(if link.starts_with('/') { 0 } else { parts.len() - 1 });
    for part in link.split('/') {
        match part {
            "" | "." => {}
            ".." => {
                parts.pop()?;
            }
            part => parts.push(part),
        }
    }
    Some(parts.join("/"))
}

/// The anchors that GitHub generates for the headings. Repeated headings are numbered.
fn anchors(text: &str) -> BTreeSet<String> {
    let mut anchors = BTreeSet::new();
    for (_, line) in prose_lines(text).filter(|(_, line)| line.starts_with('#')) {
        let Some(title) = line.trim_start_matches('#').strip_prefix(' ') else { continue };
        let mut slug = title.trim().to_lowercase().replace(' ', "-");
        slug.retain(|character| character.is_alphanumeric() || matches!(character, '-' | '_'));
        let (mut anchor, mut repeats) = (slug.clone(), 0);
        while !anchors.insert(anchor) {
            repeats += 1;
            anchor = format!("{slug}-{repeats}");
        }
    }
    anchors
}

fn check_architecture(text: &str, crates: &[WorkspaceCrate]) -> Vec<String> {
    let directories = crates.iter().map(|member| format!("`{}`", member.directory));
    let missing = directories.filter(|directory| !text.contains(directory));
    missing.map(|directory| format!("ARCHITECTURE.md: the crate {directory} is missing")).collect()
}

/// A block of code after `<!-- quoted from: PATH -->` must be a part of that file.
fn check_quotes(files: &[SourceFile]) -> Vec<String> {
    let pattern = r"(?s)<!-- quoted from: (\S+) -->\s*```[^\n]*\n(.*?)```";
    let pattern = Regex::new(pattern).expect("the pattern is valid");

    let mut violations = Vec::new();
    for page in files.iter().filter(|file| file.extension() == "md") {
        for quote in pattern.captures_iter(&page.text) {
            let source = find(files, &quote[1]);
            if !source.is_some_and(|source| source.text.contains(&quote[2])) {
                violations.push(format!("{}: a quote is not in {}", page.path, &quote[1]));
            }
        }
    }
    violations
}

#[test]
fn quotes_are_true() {
    assert_no_violations(&check_quotes(&files()));
}

#[test]
fn detects_an_outdated_quote() {
    let page = "<!-- quoted from: a.py -->\n```python\nold()\n```\n";
    let files = samples(&[("page.md", page), ("a.py", "new()\n")]);
    assert_eq!(check_quotes(&files), ["page.md: a quote is not in a.py"]);
}

#[test]
fn links_resolve() {
    assert_no_violations(&check_links(&files()));
}

#[test]
fn architecture_page_lists_every_crate() {
    let text = tercet_tests::repository::read("ARCHITECTURE.md");
    assert_no_violations(&check_architecture(&text, &crates()));
}

#[test]
fn detects_broken_links() {
    let guide = "# How to add a `command`\n```\n# not a heading\n```\n## Twice\n## Twice\n";
    let valid = "[a](docs/guide.md), [b](docs), [c](docs/), [d](./docs/../src/a.rs \"title\")\n\
                 [e](https://example.org/x) [f](mailto:a@example.org) `[g](gone.md)`\n\
                 [h](docs/guide.md#how-to-add-a-command) [i](docs/guide.md#twice-1)\n\
                 ```\n[j](gone.md)\n```\n[k]: <docs/guide.md>\n# Here\n[`l`](#here)\n";
    let broken = "[a](../README.md) [b](/docs/guide.md) [c](docs/guide.md)\n[d]: gone.md\n\
                  [e](../../README.md) [`f`](#nowhere)\n[g](guide.md#not-a-heading) [h](../doc)";
    let files = samples(&[
        ("README.md", valid),
        ("docs/guide.md", guide),
        ("docs/more.md", broken),
        ("src/a.rs", ""),
    ]);
    let expected = [
        "docs/more.md:1: broken link docs/guide.md",
        "docs/more.md:2: broken link gone.md",
        "docs/more.md:3: broken link ../../README.md",
        "docs/more.md:3: broken link #nowhere",
        "docs/more.md:4: broken link guide.md#not-a-heading",
        "docs/more.md:4: broken link ../doc",
    ];
    assert_eq!(check_links(&files), expected);
}

#[test]
fn detects_a_crate_missing_from_the_architecture_page() {
    let crates =
        ["replica", "crates/machine", "cluster"].map(|name| WorkspaceCrate::sample(name, &[], &[]));
    let violations = check_architecture("**`replica`** runs `crates/machine`.", &crates);
    assert_eq!(violations, ["ARCHITECTURE.md: the crate `cluster` is missing"]);
}
