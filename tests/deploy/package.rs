//! The results of deploy/release: the tarball and the Debian package.
//! `tests/deploy/install-guide` installs the package.

use std::fs;
use std::path::{Path, PathBuf};
use std::process::Command;

use tercet_tests::local::binary;
use tercet_tests::repository::root;

use super::support::{is_installed, lint, run_ok};

/// Builds one kind of package from the binaries under test, and returns its path.
fn build_release(kind: &str, out: &Path) -> PathBuf {
    let binaries = binary("tercet").parent().expect("a directory").to_owned();
    let mut release = Command::new(root().join("deploy/release"));
    release.args(["--fast", "--only", kind, "--binaries"]).arg(binaries).arg(out);
    run_ok(&mut release).trim().into()
}

#[test]
fn the_programs_of_the_tarball_need_only_the_c_library() {
    let folder = tempfile::tempdir_in("/var/tmp").expect("a temporary directory");
    let tarball = build_release("tar", folder.path());
    let mut tar = Command::new("tar");
    run_ok(tar.args(["--strip-components=1", "-xzf"]).arg(tarball).arg("-C").arg(folder.path()));
    for name in ["tercet", "redpacket-app"] {
        let program = folder.path().join("bin").join(name);
        assert!(run_ok(Command::new(&program).env_clear().arg("--help")).contains("Usage"));
        let libraries = run_ok(Command::new("ldd").env_remove("LD_LIBRARY_PATH").arg(&program));
        for (name, path) in libraries.lines().filter_map(|line| line.trim().split_once(" => ")) {
            let is_glibc = ["libc.", "libm.", "libdl.", "librt.", "libpthread.", "libgcc_s."]
                .iter()
                .any(|prefix| name.starts_with(prefix));
            assert!(is_glibc || Path::new(path).starts_with(folder.path()), "{name}: {path}");
        }
    }
    check_licences(folder.path());
}

/// Checks that the file THIRD-PARTY has the licences of the crates, of the C and C++ sources in
/// them, of the web pages' libraries, and of each shared library in the package.
fn check_licences(prefix: &Path) {
    let text = fs::read(prefix.join("share/doc/tercet/THIRD-PARTY")).expect("the file is packed");
    let text = String::from_utf8_lossy(&text);
    for expected in [
        "Copyright (c) Tokio Contributors",
        ": rocksdb/LICENSE.Apache\n",
        "The LevelDB Authors",
        ": jemalloc/COPYING\n",
        "preact: preact.LICENSE\n",
        "uplot: uplot.LICENSE\n",
    ] {
        assert!(text.contains(expected), "THIRD-PARTY lacks {expected:?}");
    }
    for library in fs::read_dir(prefix.join("lib/tercet")).into_iter().flatten() {
        let name = library.expect("a directory entry").file_name();
        let name = name.to_string_lossy();
        assert!(text.contains(&format!("\n{name}")), "THIRD-PARTY lacks {name}");
    }
}

#[test]
fn the_debian_package_is_complete() {
    if !is_installed("dpkg-deb") {
        tercet_tests::skipped::report_skip("dpkg-deb is missing");
        return;
    }
    let folder = tempfile::tempdir_in("/var/tmp").expect("a temporary directory");
    let (install_root, scripts) = (folder.path().join("root"), folder.path().join("scripts"));
    let package = build_release("deb", folder.path());
    check_contents(&package);
    run_ok(Command::new("dpkg-deb").arg("--extract").arg(&package).arg(&install_root));
    run_ok(Command::new("dpkg-deb").arg("--control").arg(&package).arg(&scripts));
    check_licences(&install_root.join("usr"));

    for script in ["postinst", "prerm", "postrm"] {
        lint("shellcheck", &[scripts.join(script).to_str().expect("UTF-8")]);
    }
    // The maintainers have no mail address yet, and lintian reports that.
    let suppressed_tags = "bogus-mail-host,bogus-mail-host-in-debian-changelog";
    lint("lintian", &["--suppress-tags", suppressed_tags, package.to_str().expect("UTF-8")]);
}

fn check_contents(package: &Path) {
    let contents = run_ok(Command::new("dpkg-deb").arg("--contents").arg(package));
    for path in [
        "./usr/bin/redpacket-app",
        "./usr/bin/tercet",
        "./lib/systemd/system/tercet-queue.service",
        "./lib/systemd/system/tercet-app.service",
        "./usr/share/tercet/grafana/alerts.json",
        "./usr/share/doc/tercet/docs/operate/install.md",
        "./usr/share/doc/tercet/copyright",
        "./usr/share/bash-completion/completions/tercet",
        "./usr/share/man/man1/tercet.1.gz",
    ] {
        assert!(contents.contains(path), "{path} is not in the package:\n{contents}");
    }
    // Pushes to HTTPS subscribers need the public certificate authorities.
    let dependencies = run_ok(Command::new("dpkg-deb").arg("--field").arg(package).arg("Depends"));
    assert!(dependencies.contains("ca-certificates"), "{dependencies}");
}
