//! Says what an installation changes. It names the keys and the variables that differ, and never
//! shows them.

use std::collections::BTreeSet;

use toml::{Table, Value};

use super::format::{ENVIRONMENT_FILE, Files};

/// A line for each setting that differs.
pub(super) fn of_settings(old: &Table, new: &Table) -> Vec<String> {
    let lines = differing(old, new)
        .map(|name| format!("{name}: {} -> {}", show(old.get(name)), show(new.get(name))));
    lines.collect()
}

/// A line for each of the `new` files that differs, and for each such variable.
pub(super) fn of_files(old: &Files, new: &Files) -> Vec<String> {
    let names =
        new.keys().filter(|name| *name != ENVIRONMENT_FILE && old.get(*name) != new.get(*name));
    let mut lines: Vec<String> = names.map(|name| format!("{name}: replaced")).collect();

    let old = variables(old);
    let new = variables(new);
    for name in differing(&old, &new) {
        let change = match (old.contains_key(name), new.contains_key(name)) {
            (false, _) => "added",
            (_, false) => "removed",
            _ => "changed",
        };
        lines.push(format!("the variable {name}: {change}"));
    }
    lines
}

/// The variables of a server. Their file is also valid TOML.
pub(super) fn variables(files: &Files) -> Table {
    files.get(ENVIRONMENT_FILE).and_then(|text| text.parse().ok()).unwrap_or_default()
}

fn differing<'a>(old: &'a Table, new: &'a Table) -> impl Iterator<Item = &'a String> {
    let names: BTreeSet<&String> = old.keys().chain(new.keys()).collect();
    names.into_iter().filter(|name| old.get(*name) != new.get(*name))
}

fn show(value: Option<&Value>) -> String {
    value.map_or_else(|| "not set".to_owned(), Value::to_string)
}
