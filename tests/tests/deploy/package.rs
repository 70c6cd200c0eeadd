//! The results of deploy/release: the tarball and the Debian package. The package's scripts run
//! against a temporary directory, never against this machine's own files.

use std::collections::BTreeMap;
use std::fs;
use std::os::unix::fs::PermissionsExt as _;
use std::path::{Path, PathBuf};
use std::process::Command;

use tercet_tests::local::binary;
use tercet_tests::repository::{read, root};

use super::support::{SECOND_MEMBER, assert_accepts_flags, is_installed, lint, run_ok, variables};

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
fn the_debian_package_is_complete_and_its_app_can_start() {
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
    check_session_key(&install_root, &scripts);

    for script in ["postinst", "postrm", "prerm"] {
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
        "./etc/tercet/queue.env",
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

/// Checks the key with which the app signs login sessions. The installation creates it, an upgrade
/// keeps it, the app starts with it, and a purge deletes it.
fn check_session_key(install_root: &Path, scripts: &Path) {
    // The real programs would change this machine, so stubs that do nothing replace them.
    let stubs = scripts.join("stubs");
    fs::create_dir(&stubs).expect("the folder can be made");
    for program in ["getent", "chown", "systemctl"] {
        let stub = stubs.join(program);
        fs::write(&stub, "#!/bin/sh\n").expect("the stub can be written");
        fs::set_permissions(&stub, fs::Permissions::from_mode(0o755))
            .expect("make the stub executable");
    }
    let path = format!("{}:{}", stubs.display(), std::env::var("PATH").expect("PATH is set"));
    let run = |script: &str, action: &str| {
        let mut command = Command::new("sh");
        run_ok(
            command
                .arg(scripts.join(script))
                .arg(action)
                .env("DPKG_ROOT", install_root)
                .env("PATH", &path),
        )
    };
    run("postinst", "configure");
    let file = install_root.join("etc/tercet/app-session.env");
    let key = fs::read_to_string(&file).expect("the key was created");
    assert_eq!(variables(&key)["TERCET_SESSION_KEY"].len(), 64);
    let mode = fs::metadata(&file).expect("the key file exists").permissions().mode() & 0o777;
    assert_eq!(mode, 0o640, "only the owner and the service's group may read the key");
    run("postinst", "configure");
    assert_eq!(
        fs::read_to_string(&file).expect("the key file exists"),
        key,
        "an upgrade must keep the key"
    );

    let variables = unit_environment(install_root);
    let flags = variables["TERCET_APP_FLAGS"].split_whitespace().chain(SECOND_MEMBER);
    assert_accepts_flags(tercet_tests::local::server("redpacket-app").args(flags).envs(&variables));
    run("postrm", "purge");
    assert!(!file.exists(), "a purge deletes the key");
}

/// The environment of the app's unit. Later files override earlier ones.
fn unit_environment(install_root: &Path) -> BTreeMap<String, String> {
    let unit = read("deploy/systemd/tercet-app.service");
    let files = unit.lines().filter_map(|line| line.strip_prefix("EnvironmentFile="));
    let texts = files.filter_map(|file| {
        let text = fs::read_to_string(install_root.join(file.trim_start_matches(['-', '/'])));
        // A leading minus marks a file as optional.
        assert!(text.is_ok() || file.starts_with('-'), "{file} is not installed");
        text.ok()
    });
    texts.flat_map(|text| variables(&text)).collect()
}
