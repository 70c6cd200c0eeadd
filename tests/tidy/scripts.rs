//! What the scripts say on a machine that lacks something, and that their patches still fit.

use std::fs::{self, File};
use std::os::unix::fs::{PermissionsExt as _, symlink};
use std::path::{Path, PathBuf};
use std::process::{Command, Output};
use std::time::SystemTime;

use tempfile::TempDir;
use tercet_tests::local::output_text;
use tercet_tests::repository::root;

/// What every machine has.
const BASIC_TOOLS: [&str; 16] = [
    "awk", "bash", "cat", "cut", "df", "dirname", "du", "env", "find", "flock", "grep", "mkdir",
    "sed", "touch", "tr", "uname",
];
/// The exit code of a script if something must be done by hand.
const EXIT_NOT_READY: i32 = 2;

/// An empty home folder, and a PATH with only the basic tools and the stubs of a test.
struct Machine {
    home: TempDir,
}

impl Machine {
    fn new() -> Self {
        let machine = Self { home: tempfile::tempdir().expect("a temporary folder") };
        fs::create_dir(machine.path("bin")).expect("create the folder");

        let path = std::env::var_os("PATH").expect("a PATH");
        for tool in BASIC_TOOLS {
            let mut candidates = std::env::split_paths(&path).map(|folder| folder.join(tool));
            let real = candidates.find(|file| file.exists()).expect("a basic tool");
            symlink(real, machine.path("bin").join(tool)).expect("link the tool");
        }
        machine
    }

    fn path(&self, name: &str) -> PathBuf {
        self.home.path().join(name)
    }

    /// Adds a program that only prints `text`.
    fn stub(&self, program: &str, text: &str) {
        let file = self.path("bin").join(program);
        // A link to a basic tool is replaced, not written through.
        let _ = fs::remove_file(&file);
        fs::write(&file, format!("#!/bin/sh\necho '{text}'\n")).expect("write the stub");
        fs::set_permissions(&file, fs::Permissions::from_mode(0o755)).expect("make it executable");
    }

    fn run(&self, folder: &Path, script: &str) -> Output {
        let mut bash = Command::new(self.path("bin/bash"));
        bash.args(["-euo", "pipefail", "-c", script]).current_dir(folder);
        bash.env_clear().env("HOME", self.home.path()).env("PATH", self.path("bin"));
        bash.output().expect("bash starts")
    }

    #[track_caller]
    fn assert_advises(&self, script: &str, expected: &[&str]) {
        let output = self.run(&root(), script);
        let text = output_text(&output);
        assert_eq!(output.status.code(), Some(EXIT_NOT_READY), "{text}");
        for advice in expected {
            assert!(text.contains(advice), "{advice:?} is not in:\n{text}");
        }
    }
}

#[test]
fn all_that_is_missing_is_named_at_once_in_the_words_of_the_system() {
    let table: [(&str, &[&str]); 5] = [
        ("apt-get", &["install -y --no-install-recommends g++ libc6-dev make", " chromium "]),
        ("dnf", &["dnf install -y gcc-c++ make", " chromium dejavu-sans-fonts "]),
        ("pacman", &["pacman -S --needed gcc make", " chromium ttf-dejavu "]),
        ("brew", &["brew install make", " chromium "]),
        ("zypper", &["use the package manager of your system", "Chromium"]),
    ];
    for (manager, expected) in table {
        let machine = Machine::new();
        machine.stub(manager, "");
        let toolchains = ["Rust is missing", "Python 3.15 with venv", "Node.js is missing"];
        machine.assert_advises("tests/run", &[expected, &toolchains].concat());
    }
}

#[test]
fn a_mac_gets_the_advice_of_apple_and_homebrew() {
    let machine = Machine::new();
    machine.stub("uname", "Darwin");

    machine.assert_advises("cluster/demo --keep", &["xcode-select --install", "brew install"]);
    machine.assert_advises("tests/run", &["the tests need Linux"]);
}

#[test]
fn an_old_rust_and_a_full_disk_are_reported_before_anything_is_installed() {
    let machine = Machine::new();
    machine.stub("rustc", "rustc 1.85.1 (4eb161250 2025-03-15)");
    machine.stub("df", "Filesystem Size Used Available\n/dev/vda 9000 8300 700");
    for program in ["cargo", "rustup", "dnf"] {
        machine.stub(program, "");
    }

    for script in ["cluster/demo", "tests/run"] {
        let expected = ["Rust is 1.85.1", "rustup update", "has 700 MB free", "dnf install"];
        machine.assert_advises(script, &expected);
    }
    assert!(!machine.path(".cache").exists());
}

#[test]
fn an_old_node_js_is_reported() {
    let machine = Machine::new();
    machine.stub("node", "v18.20.4");
    machine.stub("npm", "");

    for script in ["cluster/demo --keep", "tests/run"] {
        machine.assert_advises(script, &["Node.js is 18.20.4", "need 26 or later"]);
    }
}

#[test]
fn libclang_is_found_outside_the_folders_of_debian() {
    for (setting, library) in [
        ("", "llvm/libclang.so.20.1"),
        ("LIBCLANG_PATH=$HOME/own", "own/libclang.dylib"),
        ("LIBCLANG_PATH=$HOME/own/libclang-19.so.1", "own/libclang-19.so.1"),
    ] {
        let machine = Machine::new();
        machine.stub("llvm-config", &machine.path("llvm").to_string_lossy());
        let library = machine.path(library);
        fs::create_dir(library.parent().expect("a folder")).expect("create the folder");
        File::create(library.with_file_name("libclang-cpp.so.20.1")).expect("create the decoy");
        File::create(&library).expect("create the library");

        let script = format!("source cluster/setup.sh; {setting} find_libclang");
        let found = output_text(&machine.run(&root(), &script));
        assert_eq!(Path::new(found.trim()), library);
    }
}

#[test]
fn sources_count_as_changed_after_another_checkout_has_used_the_target_folder() {
    let machine = Machine::new();
    for checkout in ["first", "second"] {
        fs::create_dir(machine.path(checkout)).expect("create the checkout");
        symlink(root().join("cluster"), machine.path(checkout).join("cluster")).expect("link");
    }

    for (checkout, is_changed) in
        [("first", false), ("first", false), ("second", true), ("first", true)]
    {
        let source = File::create(machine.path(checkout).join("lib.rs")).expect("create a source");
        source.set_modified(SystemTime::UNIX_EPOCH).expect("set its time");

        let script = "source cluster/setup.sh; claim_target_folder";
        let output = machine.run(&machine.path(checkout), script);
        assert!(output.status.success(), "{}", output_text(&output));

        let modified = source.metadata().and_then(|file| file.modified()).expect("its time");
        assert_eq!(modified > SystemTime::UNIX_EPOCH, is_changed, "{checkout}");
    }
}

#[test]
fn a_target_folder_that_another_checkout_is_using_is_refused() {
    let machine = Machine::new();
    let target = machine.path(".cache/tercet/target");
    fs::create_dir_all(&target).expect("create the folder");
    fs::write(target.join("checkout"), "/another/checkout\n").expect("name its owner");
    let owner = File::open(target.join("checkout")).expect("open the file");
    owner.lock_shared().expect("lock it");

    let script = "source cluster/setup.sh; claim_target_folder";
    machine.assert_advises(script, &["/another/checkout is using", "CARGO_TARGET_DIR="]);
}

#[test]
fn help_and_unknown_options_are_answered_before_anything_else() {
    let machine = Machine::new();
    for script in ["cluster/demo", "tests/run", "tests/simulate"] {
        let help = machine.run(&root(), &format!("{script} --help"));
        let text = output_text(&help);
        assert!(help.status.success() && text.contains(script), "{text}");

        machine.assert_advises(&format!("{script} --kep"), &["unknown option --kep"]);
    }
}

#[test]
fn the_patches_fit_the_code() {
    for patch in ["tests/mutants.patch", "tests/data/next-release.patch"] {
        let mut command = Command::new("patch");
        command.args(["--dry-run", "--force", "-p1", "-i", patch]).current_dir(root());
        let output = command.output().expect("the program patch is installed");
        let text = output_text(&output);
        assert!(output.status.success(), "{text}renew {patch} as tests/README.md describes");
    }
}

#[cfg(feature = "clients")]
#[test]
fn each_planted_bug_has_a_scenario() {
    let output = Command::new(root().join("tests/mutants")).arg("--check").output();
    let output = output.expect("Python starts");
    assert!(output.status.success(), "{}", output_text(&output));
}
