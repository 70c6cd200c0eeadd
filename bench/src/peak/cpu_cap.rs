//! Caps the processor time of processes, each in a cgroup of its own. So a small machine can run
//! many nodes as if each had a slow processor, and still has room for the load.
//!
//! Invariant: dropping the caps returns the processes to their former cgroups, and removes the new.

use std::path::{Path, PathBuf};
use std::{fs, io};

use tercet_cli::error::Error;
use tercet_cli::output;

/// A process that has used its quota stops until the period ends. With the default of 100 ms, these
/// stops would be most of each latency. Units: microseconds.
const PERIOD_US: f64 = 10_000.0;
/// The kernel's smallest quota is 1 ms.
pub(super) const MIN_CORES: f64 = 0.1;

/// The cgroup hierarchy that has the controller `cpu`.
#[derive(Clone, Debug, PartialEq, Eq)]
struct Hierarchy {
    root: PathBuf,
    is_v2: bool,
}

impl Hierarchy {
    /// Finds it in the content of `/proc/mounts`. A controller that version 1 uses is absent from
    /// version 2.
    fn find(mounts: &str) -> Option<Self> {
        let parse = |line: &str| match line.split(' ').collect::<Vec<_>>()[..] {
            [_, root, "cgroup", options, ..] if has_cpu(options) => Some((false, root.into())),
            [_, root, "cgroup2", ..] => Some((true, root.into())),
            _ => None,
        };
        mounts.lines().filter_map(parse).min().map(|(is_v2, root)| Self { root, is_v2 })
    }

    /// The directory of a process's cgroup, from the content of `/proc/PID/cgroup`.
    fn group_of(&self, cgroups: &str) -> Option<PathBuf> {
        cgroups.lines().find_map(|line| {
            let (controllers, path) = line.split_once(':')?.1.split_once(":/")?;
            let is_wanted = if self.is_v2 { controllers.is_empty() } else { has_cpu(controllers) };
            is_wanted.then(|| self.root.join(path))
        })
    }
}

fn has_cpu(list: &str) -> bool {
    list.split(',').any(|name| name == "cpu")
}

/// Cgroups with equal caps.
#[derive(Debug)]
pub(super) struct CpuCaps {
    hierarchy: Hierarchy,
    groups: Vec<PathBuf>,
    /// Each capped process with its former cgroup.
    processes: Vec<(u32, PathBuf)>,
}

impl CpuCaps {
    /// Creates `count` empty cgroups that may each use `cores`. Fails if that is not permitted.
    pub(super) fn create(count: usize, cores: f64) -> Result<Self, Error> {
        let mounts = fs::read_to_string("/proc/mounts").unwrap_or_default();
        let hierarchy =
            Hierarchy::find(&mounts).ok_or_else(|| cannot_cap("no cgroup is mounted"))?;
        let Hierarchy { root, is_v2 } = hierarchy.clone();
        let mut caps = Self { hierarchy, groups: Vec::new(), processes: Vec::new() };
        if is_v2 {
            write(&root, "cgroup.subtree_control", "+cpu")?;
        }
        let quota_us = (cores * PERIOD_US).round();
        for number in 1..=count {
            let group = root.join(format!("tercet-bench-{}-{number}", std::process::id()));
            fs::create_dir(&group).map_err(failed_on(&group))?;
            caps.groups.push(group.clone());
            if is_v2 {
                write(&group, "cpu.max", &format!("{quota_us} {PERIOD_US}"))?;
            } else {
                write(&group, "cpu.cfs_period_us", &PERIOD_US.to_string())?;
                write(&group, "cpu.cfs_quota_us", &quota_us.to_string())?;
            }
        }
        Ok(caps)
    }

    /// Moves each process into one of the cgroups, with all its threads.
    pub(super) fn apply(&mut self, pids: impl Iterator<Item = u32>) -> Result<(), Error> {
        for (pid, group) in pids.zip(&self.groups) {
            let path = PathBuf::from(format!("/proc/{pid}/cgroup"));
            let cgroups = fs::read_to_string(&path).map_err(failed_on(&path))?;
            // In a container the former cgroup may be outside of the mount.
            let former = self.hierarchy.group_of(&cgroups).filter(|former| former.exists());
            write(group, "cgroup.procs", &pid.to_string())?;
            self.processes.push((pid, former.unwrap_or_else(|| self.hierarchy.root.clone())));
        }
        Ok(())
    }
}

impl Drop for CpuCaps {
    fn drop(&mut self) {
        for (pid, former) in &self.processes {
            // The process may have ended. Any other failure shows when its cgroup is removed.
            let _ = write(former, "cgroup.procs", &pid.to_string());
        }
        for group in &self.groups {
            if let Err(error) = fs::remove_dir(group) {
                output::note(&format!("error: cannot remove {}: {error}", group.display()));
            }
        }
    }
}

fn write(group: &Path, file: &str, value: &str) -> Result<(), Error> {
    let path = group.join(file);
    fs::write(&path, value).map_err(failed_on(&path))
}

fn failed_on(path: &Path) -> impl FnOnce(io::Error) -> Error {
    move |error| cannot_cap(&format!("{}: {error}", path.display()))
}

fn cannot_cap(reason: &str) -> Error {
    Error::Other(format!(
        "cannot cap the nodes' processor time: {reason}; run as root on a machine with the cgroup \
         controller cpu, or without caps: --cores 0"
    ))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn cpu_controller_is_found_in_either_version() {
        let v1 = "cgroup2 /c/unified cgroup2 rw 0 0\ncgroup /c/cpuset cgroup rw,cpuset 0 0\n\
                  cgroup /c/cpu cgroup rw,cpu,cpuacct 0 0";
        let cgroups = "3:cpuset:/a\n1:cpu,cpuacct:/b\n0::/user.slice/d";
        for (mounts, expected) in [
            (v1, Some("/c/cpu/b")),
            ("cgroup2 /c cgroup2 rw 0 0", Some("/c/user.slice/d")),
            ("proc /proc proc rw 0 0", None),
        ] {
            let group = Hierarchy::find(mounts).and_then(|found| found.group_of(cgroups));
            assert_eq!(group, expected.map(PathBuf::from));
        }
    }
}
