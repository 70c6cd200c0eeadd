//! The Debian package: what it holds, what it asks for, and what it does when it is configured.
//!
//! Must never: install it, or run its scripts where they reach this machine's own files.

use std::collections::BTreeMap;
use std::fs;
use std::os::unix::fs::PermissionsExt as _;
use std::path::{Path, PathBuf};
use std::process::Command;

use tests::local::binary;
use tests::repository::{read, root};

use super::support::{SECOND_MEMBER, assert_accepts_flags, is_installed, lint, run_ok, variables};

#[test]
fn the_package_holds_what_it_shall_and_its_app_can_start() {
    if !is_installed("dpkg-deb") {
        eprintln!("dpkg-deb is missing; the package is not built here");
        return;
    }
    let folder = tempfile::tempdir_in("/var/tmp").expect("a temporary folder can be made");
    let (out, installed, scripts) =
        (folder.path().join("out"), folder.path().join("root"), folder.path().join("scripts"));
    let binaries = binary("tercet").parent().expect("a binary lies in a folder").to_owned();
    run_ok(Command::new(root().join("deploy/debian/build")).arg(&binaries).arg(&out));
    let package = fs::read_dir(&out)
        .expect("it is there")
        .next()
        .expect("a package")
        .expect("its name")
        .path();
    holds_what_it_shall(&package);
    run_ok(Command::new("dpkg-deb").arg("--extract").arg(&package).arg(&installed));
    run_ok(Command::new("dpkg-deb").arg("--control").arg(&package).arg(&scripts));
    draws_a_session_key_once(&installed, &scripts);

    for script in ["postinst", "postrm", "prerm"] {
        lint("shellcheck", &[scripts.join(script).to_str().expect("UTF-8")]);
    }
    // Its maintainers have no address yet.
    let known = "bogus-mail-host,bogus-mail-host-in-debian-changelog";
    lint("lintian", &["--suppress-tags", known, package.to_str().expect("UTF-8")]);
}

fn holds_what_it_shall(package: &Path) {
    let listed = run_ok(Command::new("dpkg-deb").arg("--contents").arg(package));
    for path in [
        "./usr/bin/queue-server",
        "./usr/bin/redpacket-app",
        "./usr/bin/tercet",
        "./lib/systemd/system/tercet-queue.service",
        "./lib/systemd/system/tercet-app.service",
        "./etc/tercet/queue.env",
        "./usr/share/doc/tercet/operations.md",
        "./usr/share/doc/tercet/copyright",
        "./usr/share/bash-completion/completions/tercet",
        "./usr/share/man/man1/tercet.1.gz",
    ] {
        assert!(listed.contains(path), "{path} is not in the package:\n{listed}");
    }
    // Without the system's authorities no https subscriber is believed; the image needs them as well.
    let needs = run_ok(Command::new("dpkg-deb").arg("--field").arg(package).arg("Depends"));
    let image = read("deploy/container/Containerfile");
    let image = image.rsplit("\nFROM ").next().expect("the image that is kept");
    assert!(
        needs.contains("ca-certificates")
            && image.contains("install -y --no-install-recommends ca-certificates")
    );
}

/// The key is there once the package is configured, an upgrade keeps it, and with it the app takes its command line.
fn draws_a_session_key_once(installed: &Path, scripts: &Path) {
    // What the scripts do besides belongs to root, and to this machine.
    let stubs = scripts.join("stubs");
    fs::create_dir(&stubs).expect("the folder can be made");
    for program in ["getent", "chown", "systemctl"] {
        let stub = stubs.join(program);
        fs::write(&stub, "#!/bin/sh\n").expect("the stub can be written");
        fs::set_permissions(&stub, fs::Permissions::from_mode(0o755)).expect("its mode can be set");
    }
    let path = format!("{}:{}", stubs.display(), std::env::var("PATH").expect("there is a path"));
    let run = |script: &str, deed: &str| {
        let mut command = Command::new("sh");
        run_ok(
            command
                .arg(scripts.join(script))
                .arg(deed)
                .env("DPKG_ROOT", installed)
                .env("PATH", &path),
        )
    };
    run("postinst", "configure");
    let file = installed.join("etc/tercet/app-session.env");
    let drawn = fs::read_to_string(&file).expect("the key was drawn");
    assert_eq!(variables(&drawn)["TERCET_SESSION_KEY"].len(), 64);
    let mode = fs::metadata(&file).expect("it is there").permissions().mode() & 0o777;
    assert_eq!(mode, 0o640, "the service's group may read it, and nobody else");
    run("postinst", "configure");
    assert_eq!(fs::read_to_string(&file).expect("it is there"), drawn, "an upgrade keeps it");

    let variables = told_by_the_unit(installed);
    let flags = variables["TERCET_APP_FLAGS"].split_whitespace().chain(SECOND_MEMBER);
    assert_accepts_flags(Command::new(binary("redpacket-app")).args(flags).envs(&variables));
    run("postrm", "purge");
    assert!(!file.exists(), "nothing is left of a package that is purged");
}

/// What the app's unit reads from its files, of which the later count more.
fn told_by_the_unit(installed: &Path) -> BTreeMap<String, String> {
    let unit = read("deploy/systemd/tercet-app.service");
    let files = unit.lines().filter_map(|line| line.strip_prefix("EnvironmentFile="));
    let files = files.map(|file| installed.join(file.trim_start_matches(['-', '/'])));
    let texts =
        files.map(|file: PathBuf| fs::read_to_string(file).expect("the unit's file is there"));
    texts.flat_map(|text| variables(&text)).collect()
}
