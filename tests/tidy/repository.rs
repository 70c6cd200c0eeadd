//! Reads the repository's files and the crates of its workspace, as input for the rules.

use std::cell::OnceCell;
use std::collections::BTreeSet;
use std::fs;
use std::path::Path;
use std::process::Command;

use serde_json::Value;
use tercet_tests::repository::root;

use crate::rust_source::RustSource;

/// Directories that tools create.
const SKIPPED_DIRECTORIES: [&str; 4] = [".git", "__pycache__", "node_modules", "target"];

pub(crate) struct SourceFile {
    /// Relative to the root of the repository.
    pub(crate) path: String,
    /// Empty for a binary file.
    pub(crate) text: String,
    rust: OnceCell<RustSource>,
}

impl SourceFile {
    pub(crate) fn new(path: &str, text: &str) -> Self {
        Self { path: path.to_owned(), text: text.to_owned(), rust: OnceCell::new() }
    }

    /// The file's tokens and comments, which are empty unless this is a Rust file. Panics if a Rust
    /// file cannot be split into tokens.
    pub(crate) fn rust(&self) -> &RustSource {
        self.rust.get_or_init(|| {
            let text = if self.extension() == "rs" { &self.text } else { "" };
            RustSource::lex(text).unwrap_or_else(|error| panic!("{}:{error}", self.path))
        })
    }

    /// The file name up to its first dot.
    pub(crate) fn stem(&self) -> &str {
        self.path.rsplit('/').next().and_then(|name| name.split('.').next()).unwrap_or_default()
    }

    pub(crate) fn extension(&self) -> &str {
        Path::new(&self.path).extension().and_then(|text| text.to_str()).unwrap_or_default()
    }

    /// Whether the file is below this path.
    pub(crate) fn is_under(&self, directory: &str) -> bool {
        Path::new(&self.path).starts_with(directory)
    }

    /// Whether any of the file's parent directories has this name.
    pub(crate) fn has_parent(&self, name: &str) -> bool {
        self.path.rsplit('/').skip(1).any(|part| part == name)
    }

    /// Whether the file belongs to tests.
    pub(crate) fn is_test(&self) -> bool {
        self.has_parent("tests") || self.stem() == "tests" || self.stem().ends_with("_tests")
    }

    pub(crate) fn violation(&self, line: usize, problem: &str) -> String {
        format!("{}:{line}: {problem}", self.path)
    }
}

/// All files of the repository, sorted by path. Symbolic links are not followed.
pub(crate) fn files() -> Vec<SourceFile> {
    let (mut files, mut directories) = (Vec::new(), vec![root()]);
    while let Some(directory) = directories.pop() {
        for entry in fs::read_dir(&directory).expect("the directory is readable") {
            let entry = entry.expect("the directory entry is readable");
            let file_type = entry.file_type().expect("the file type is readable");
            if file_type.is_file() {
                let bytes = fs::read(entry.path()).expect("the file is readable");
                let text = str::from_utf8(&bytes).unwrap_or_default();
                files.push(SourceFile::new(&relative(&entry.path()), text));
            } else if file_type.is_dir()
                && !SKIPPED_DIRECTORIES.iter().any(|name| entry.file_name() == *name)
            {
                directories.push(entry.path());
            }
        }
    }
    files.sort_by(|left, right| left.path.cmp(&right.path));
    files
}

/// Builds files from (path, text) pairs, for the tests of the rules.
pub(crate) fn samples(files: &[(&str, &str)]) -> Vec<SourceFile> {
    files.iter().map(|(path, text)| SourceFile::new(path, text)).collect()
}

pub(crate) fn find<'a>(files: &'a [SourceFile], path: &str) -> Option<&'a SourceFile> {
    files.iter().find(|file| file.path == path)
}

fn relative(path: &Path) -> String {
    let path = path.strip_prefix(root()).expect("the path is in the repository");
    path.to_string_lossy().into_owned()
}

/// A member of the workspace.
pub(crate) struct WorkspaceCrate {
    pub(crate) name: String,
    /// Relative to the root of the repository.
    pub(crate) directory: String,
    /// Normal and build dependencies.
    pub(crate) dependencies: BTreeSet<String>,
    pub(crate) dev_dependencies: BTreeSet<String>,
}

impl WorkspaceCrate {
    /// A crate in a directory of the same name, for the tests of the rules.
    pub(crate) fn sample(name: &str, dependencies: &[&str], dev_dependencies: &[&str]) -> Self {
        let to_set = |names: &[&str]| names.iter().map(|name| (*name).to_owned()).collect();
        Self {
            name: name.to_owned(),
            directory: name.to_owned(),
            dependencies: to_set(dependencies),
            dev_dependencies: to_set(dev_dependencies),
        }
    }

    pub(crate) fn violation(&self, problem: &str) -> String {
        format!("{}/Cargo.toml: {problem}", self.directory)
    }
}

/// The members of the workspace, from `cargo metadata`.
pub(crate) fn crates() -> Vec<WorkspaceCrate> {
    let output = Command::new(std::env::var_os("CARGO").unwrap_or_else(|| "cargo".into()))
        .args(["metadata", "--format-version", "1", "--offline", "--no-deps"])
        .current_dir(root())
        .output()
        .expect("cargo starts");
    assert!(output.status.success(), "{}", String::from_utf8_lossy(&output.stderr));
    let metadata: Value = serde_json::from_slice(&output.stdout).expect("cargo prints JSON");
    let text = |value: &Value| value.as_str().expect("the field is a string").to_owned();
    let workspace_root = text(&metadata["workspace_root"]);
    let to_crate = |package: &Value| {
        let dependencies = |is_dev: bool| {
            let declared =
                package["dependencies"].as_array().expect("a list of dependencies").iter();
            let selected = declared.filter(|dependency| (dependency["kind"] == "dev") == is_dev);
            selected.map(|dependency| text(&dependency["name"])).collect()
        };
        let manifest = text(&package["manifest_path"]);
        let directory = Path::new(&manifest).strip_prefix(&workspace_root).ok();
        let directory = directory.and_then(Path::parent).expect("the crate is in the workspace");
        WorkspaceCrate {
            name: text(&package["name"]),
            directory: directory.to_string_lossy().into_owned(),
            dependencies: dependencies(false),
            dev_dependencies: dependencies(true),
        }
    };
    metadata["packages"].as_array().expect("a list of packages").iter().map(to_crate).collect()
}

/// Every rule holds for an empty list of files or crates, so this test checks that both are read.
#[test]
fn all_files_and_crates_are_read() {
    let (files, crates) = (files(), crates());
    let this_file = find(&files, "tests/tidy/repository.rs").expect("this file is read");
    assert_eq!(this_file.text, include_str!("repository.rs"));
    for member in &crates {
        let manifest = format!("{}/Cargo.toml", member.directory);
        assert!(find(&files, &manifest).is_some(), "{manifest} is not read");
    }
    let ledger = crates.iter().find(|member| member.name == "redpacket-ledger").expect("a member");
    assert_eq!(ledger.directory, "redpacket-app/ledger");
    assert!(
        ledger.dependencies.contains("tercet-machine") && !ledger.dependencies.contains("proptest")
    );
    assert!(ledger.dev_dependencies.contains("proptest"));
}

#[test]
fn paths_are_matched_by_whole_names() {
    for (path, is_test) in [
        ("crates/replica/src/clock.rs", false),
        ("tests/deploy/main.rs", true),
        ("ledger/src/hold/tests.rs", true),
        ("ledger/src/hold_tests.rs", true),
        ("ledger/src/contests.rs", false),
    ] {
        assert_eq!(SourceFile::new(path, "").is_test(), is_test, "{path}");
    }
    let file = SourceFile::new("queue-server/src/api/grpc.rs", "");
    assert!(file.is_under("queue-server") && file.has_parent("api"));
    assert!(!file.is_under("queue") && !file.has_parent("ap") && !file.has_parent("grpc.rs"));
}
