//! Tells a bundle of an outdated copy of the operator's folder from a current one, as Git does with
//! a push.
//!
//! Each change of the folder appends a *revision* to a list, and a bundle has the whole list. A
//! host refuses a bundle that lacks the revision which it has installed. The settings and the
//! secrets have a list each, because they are shared in different ways.

use std::collections::BTreeMap;
use std::fs;
use std::io::ErrorKind;
use std::path::Path;

use sha2::{Digest as _, Sha256};
use tercet_admin::hex::to_hex;

use super::render::to_toml;
use crate::cert::authority::replace_file;
use crate::error::Error;

const FILE: &str = "revisions";
/// The folder in which a host keeps the revisions of its last bundle.
pub(super) const HOST_FOLDER: &str = "/etc/tercet";
const HASH_DIGITS: usize = 16;

/// The lists by what they are about. A revision is its number and a hash of the content; the oldest
/// comes first.
pub(super) type Revisions = BTreeMap<String, Vec<String>>;

/// Adds a revision to the list in `folder`, unless the last one has this content. Returns the list.
pub(super) fn record(folder: &Path, content: &str) -> Result<Vec<String>, Error> {
    let mut list: Vec<String> = read_if_present(folder)?.lines().map(str::to_owned).collect();
    let mut hash = to_hex(&Sha256::digest(content));
    hash.truncate(HASH_DIGITS);

    if list.last().is_none_or(|last| !last.ends_with(&hash)) {
        list.push(format!("{} {hash}", list.len() + 1));
        replace_file(folder, FILE, &(list.join("\n") + "\n"))?;
    }
    Ok(list)
}

/// The keys, certificates and variables below a folder. Files that an editor or a desktop leaves
/// there do not count.
pub(super) fn secrets_in(folder: &Path) -> Result<String, Error> {
    let entries = fs::read_dir(folder).map_err(Error::on(folder))?;
    let mut paths: Vec<_> = entries.flatten().map(|entry| entry.path()).collect();
    paths.sort();

    let mut content = String::new();
    for path in paths {
        let extension = path.extension().and_then(|it| it.to_str());
        if path.is_dir() {
            content += &secrets_in(&path)?;
        } else if matches!(extension, Some("key" | "crt" | "pem" | "token" | "toml")) {
            content += &fs::read_to_string(&path).map_err(Error::on(&path))?;
        }
    }
    Ok(content)
}

/// The revisions that this host has installed. They are empty before its first installation.
pub(super) fn installed() -> Result<Revisions, Error> {
    toml::from_str(&read_if_present(Path::new(HOST_FOLDER))?).map_err(|_| {
        Error::Other(format!(
            "{HOST_FOLDER}/{FILE} is damaged, so it is not known whether this bundle is outdated; \
             if it is current, add --accept-outdated"
        ))
    })
}

pub(super) fn set_installed(revisions: &Revisions) -> Result<(), Error> {
    replace_file(Path::new(HOST_FOLDER), FILE, &to_toml(revisions)?)
}

/// Fails unless the folder of the `new` revisions has had the `installed` ones.
pub(super) fn check(installed: &Revisions, new: &Revisions) -> Result<(), Error> {
    for (part, list) in installed {
        let Some(last) = list.last() else { continue };
        if new.get(part).is_none_or(|list| !list.contains(last)) {
            return Err(Error::Other(format!(
                "this bundle is from an outdated folder, or of another cluster: it lacks a change of the {part} that \
                 this host has. Nothing was changed. Get the current folder, with both files `{FILE}`, and write the \
                 bundles again. If that folder is lost, add --accept-outdated"
            )));
        }
    }
    Ok(())
}

fn read_if_present(folder: &Path) -> Result<String, Error> {
    let path = folder.join(FILE);
    match fs::read_to_string(&path) {
        Err(error) if error.kind() == ErrorKind::NotFound => Ok(String::new()),
        result => result.map_err(Error::on(&path)),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Those of a folder that has had each of these letters as its content.
    fn after(contents: &str) -> Revisions {
        let folder = tempfile::tempdir().expect("a temporary directory");
        let lists = contents
            .chars()
            .map(|it| record(folder.path(), &it.to_string()).expect("it is written"));
        lists.map(|list| ("settings".to_owned(), list)).collect()
    }

    #[test]
    fn a_folder_is_outdated_however_often_it_was_changed_or_written() {
        for (installed, new, is_accepted) in [
            ("", "a", true),
            ("aaa", "a", true),
            ("ab", "aba", true),
            ("ab", "aaaa", false),
            ("ab", "acde", false),
            ("aba", "ab", false),
        ] {
            assert_eq!(
                check(&after(installed), &after(new)).is_ok(),
                is_accepted,
                "{installed} {new}"
            );
        }
    }
}
