//! Completes the configuration of `HAProxy` on its host, so that it follows the names of the nodes.
//!
//! Its own resolver knows neither `/etc/hosts` nor search domains. So the host finds out how each
//! name resolves. Each node also gets its present address, with which `HAProxy` serves after a
//! power failure, before DNS is back.

use std::fs;
use std::net::Ipv4Addr;
use std::path::Path;

use super::format::{Files, HAPROXY_FILE, HAPROXY_FOLDER};
use super::programs::run;
use super::render::HAPROXY_TEMPLATE;
use crate::error::Error;
use crate::files::is_present;
use crate::output::note;

const SERVER: &str = "  server ";
const RESOLVERS: &str = "resolvers dns
  parse-resolv-conf
  timeout resolve 5s
  # A node keeps its last address while DNS fails. The health checks decide whether it gets calls.
  hold nx 20d
  hold other 20d
  hold refused 20d
  hold timeout 20d
";

/// The files of a bundle, as this host needs them. Fails if it cannot be the load balancer.
pub(super) fn prepare(host: &str, files: &Files) -> Result<Files, Error> {
    check_haproxy(host)?;

    let mut config = String::new();
    let mut knows_any_node = false;
    for line in files.get(HAPROXY_FILE).into_iter().flat_map(|text| text.lines()) {
        let Some(node) = line.strip_prefix(SERVER).and_then(|rest| rest.split(' ').next()) else {
            config += &format!("{line}\n");
            continue;
        };

        if let Some(completed) = with_address(line, node) {
            knows_any_node = true;
            config += &format!("{completed}\n");
        } else {
            note(&format!(
                "warning: {node} has no address; install this bundle again when it has one"
            ));
            config += &format!("{line} resolvers dns\n");
        }
    }
    if !knows_any_node {
        return Err(Error::Other(
            "no node has an IPv4 address on this host; check DNS. Nothing was changed".to_owned(),
        ));
    }

    let mut files = files.clone();
    files.insert(HAPROXY_FILE.to_owned(), config + RESOLVERS);
    check_files(&files)?;
    Ok(files)
}

/// Lets `HAProxy` check a copy of the files. If invalid files were installed, it would keep serving
/// with its old configuration, and fail only at its next start.
fn check_files(files: &Files) -> Result<(), Error> {
    let copy = tempfile::tempdir_in(HAPROXY_FOLDER).map_err(Error::on(HAPROXY_FOLDER.as_ref()))?;
    let folder = copy.path().display().to_string();
    for (name, text) in files {
        fs::write(copy.path().join(name), text.replace(HAPROXY_FOLDER, &folder))
            .map_err(Error::on(copy.path()))?;
    }
    run("/usr/sbin/haproxy", &["-c", "-f", &format!("{folder}/{HAPROXY_FILE}")]).map(drop)
}

/// Completes the line of the node on `host`. Returns `None` if that name does not resolve.
fn with_address(line: &str, host: &str) -> Option<String> {
    if host.parse::<Ipv4Addr>().is_ok() {
        return Some(line.to_owned());
    }

    let (address, full_name) = look_up(&["ahostsv4", host])?;
    let is_in_dns = look_up(&["--service=files", "ahostsv4", host]).is_none()
        && look_up(&["--service=dns", "ahostsv4", host]).is_some();
    if !is_in_dns {
        return Some(format!("{line} init-addr libc,{address}"));
    }

    // An alias stays, because it may later lead elsewhere.
    let is_alias = host.contains('.') && !full_name.starts_with(host);
    let name = if is_alias { host } else { &full_name };
    let line = line.replace(&format!(" {host}:"), &format!(" {name}:"));
    Some(format!("{line} init-addr {address} resolvers dns resolve-prefer ipv4"))
}

/// The first address and the canonical name that `getent` prints.
fn look_up(arguments: &[&str]) -> Option<(Ipv4Addr, String)> {
    let output = run("getent", arguments).ok()?;
    let mut words = output.split_whitespace();
    Some((words.next()?.parse().ok()?, words.nth(1)?.to_owned()))
}

/// The lines of the configuration that these files remove and add, and the other files that they
/// replace.
pub(super) fn changes(new: &Files) -> Vec<String> {
    let mut changes = Vec::new();
    for (name, new) in new {
        let old = fs::read_to_string(format!("{HAPROXY_FOLDER}/{name}")).unwrap_or_default();
        if name == HAPROXY_FILE && old.lines().next() == new.lines().next() {
            changes.extend(missing_lines(&old, new).map(|line| format!("- {line}")));
            changes.extend(missing_lines(new, &old).map(|line| format!("+ {line}")));
        } else if old != *new {
            changes.push(format!("{name}: replaced"));
        }
    }
    changes
}

fn missing_lines<'a>(text: &'a str, other: &'a str) -> impl Iterator<Item = &'a str> {
    text.lines().filter(|line| other.lines().all(|it| it != *line)).map(str::trim)
}

/// Fails if `HAProxy` is missing, or serves something else.
fn check_haproxy(host: &str) -> Result<(), Error> {
    let file = format!("{HAPROXY_FOLDER}/{HAPROXY_FILE}");
    if !is_present(Path::new(&file))? {
        let advice = "install it with: apt-get install haproxy";
        return Err(Error::Other(format!(
            "{host} is a load balancer, and lacks HAProxy; {advice}"
        )));
    }

    let text = fs::read_to_string(&file).map_err(Error::on(Path::new(&file)))?;
    let is_ours = text.lines().next() == HAPROXY_TEMPLATE.lines().next();
    let mut keywords = text.lines().filter_map(|line| line.split_whitespace().next());
    if !is_ours && keywords.any(|keyword| matches!(keyword, "listen" | "frontend")) {
        return Err(Error::Other(format!(
            "{file} serves something else, and would be replaced; choose another host with `tercet cluster \
             bundle --load-balancer`, or empty that file"
        )));
    }
    Ok(())
}
