//! Processor time, written bytes and memory of processes, read from `/proc`.

use std::fmt::Write as _;
use std::fs;
use std::time::Instant;

use serde::{Deserialize, Serialize};

/// Linux counts processor time in hundredths of a second on every architecture that Rust supports.
const MS_PER_TICK: u64 = 10;

/// What processes have used since their start.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct ProcessUsage {
    cpu_ticks: u64,
    written_bytes: u64,
    /// The largest current and the largest peak resident memory among the processes.
    resident_kib: u64,
    peak_resident_kib: u64,
    processes: u64,
}

/// What the operations of a phase cost. A figure is absent if a process could not be read, or was
/// restarted meanwhile.
#[derive(Clone, Copy, Debug, Default, PartialEq, Serialize, Deserialize)]
pub struct ResourceCosts {
    /// Processor time of all servers. Units: milliseconds per 1,000 operations.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub server_cpu_ms_per_1000: Option<f64>,
    /// Mean load of one server. Units: percent of a core.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub server_cpu_percent: Option<f64>,
    /// Processor time of this process. Units: milliseconds per 1,000 operations.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub client_cpu_ms_per_1000: Option<f64>,
    /// Bytes that each server wrote to its disk per operation.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub written_bytes_per_operation: Option<f64>,
    /// Memory of the largest server at the end of the phase.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub resident_mib: Option<u64>,
    /// The most memory that a server has had since its start.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub peak_resident_mib: Option<u64>,
}

/// Measures what a phase costs. It holds the usage of the servers, and of this process as their
/// client, at the start of the phase.
#[derive(Clone, Debug)]
pub struct CostMeasurement {
    started: Instant,
    servers: Vec<u32>,
    servers_before: Option<ProcessUsage>,
    client_before: Option<ProcessUsage>,
}

impl ProcessUsage {
    /// Reads the usage of these processes. Returns `None` if there are none, or if one cannot be
    /// read.
    #[must_use]
    pub fn of(pids: &[u32]) -> Option<Self> {
        let mut usage = Self::default();
        for pid in pids {
            let read = |name: &str| fs::read_to_string(format!("/proc/{pid}/{name}")).ok();
            let status = read("status")?;
            usage.cpu_ticks += cpu_ticks(&read("stat")?)?;
            usage.written_bytes += field(&read("io")?, "write_bytes:")?;
            usage.resident_kib = usage.resident_kib.max(field(&status, "VmRSS:")?);
            usage.peak_resident_kib = usage.peak_resident_kib.max(field(&status, "VmHWM:")?);
            usage.processes += 1;
        }
        (usage.processes > 0).then_some(usage)
    }

    /// Processor time since the start of the processes, in milliseconds.
    #[must_use]
    pub const fn cpu_ms(&self) -> u64 {
        self.cpu_ticks * MS_PER_TICK
    }

    /// Memory of the largest process.
    #[must_use]
    pub const fn resident_mib(&self) -> u64 {
        self.resident_kib / 1024
    }

    /// The most memory that a process has had since its start or since [`Self::reset_peak`].
    #[must_use]
    pub const fn peak_resident_mib(&self) -> u64 {
        self.peak_resident_kib / 1024
    }

    /// Sets the peak memory of a process to its current memory. If that fails the peak stays, which
    /// is an upper bound.
    pub fn reset_peak(pid: u32) {
        let _ = fs::write(format!("/proc/{pid}/clear_refs"), "5");
    }

    /// Processor time since `before`, in milliseconds. Returns `None` if the counter has decreased,
    /// which means that a process was restarted.
    fn cpu_ms_since(&self, before: &Self) -> Option<u64> {
        Some(self.cpu_ticks.checked_sub(before.cpu_ticks)? * MS_PER_TICK)
    }
}

impl CostMeasurement {
    /// Starts to measure the servers with these process ids.
    #[must_use]
    pub fn start(servers: &[u32]) -> Self {
        Self {
            started: Instant::now(),
            servers: servers.to_vec(),
            servers_before: ProcessUsage::of(servers),
            client_before: ProcessUsage::of(&[std::process::id()]),
        }
    }

    /// The costs of the given number of operations.
    #[must_use]
    pub fn finish(&self, operations: u64) -> ResourceCosts {
        // Counts stay far below 2^53, up to which f64 is exact.
        let per_operation = |total: u64| total as f64 / operations.max(1) as f64;
        let now = ProcessUsage::of(&self.servers);
        let server_usage = now.zip(self.servers_before);
        let client_usage = ProcessUsage::of(&[std::process::id()]).zip(self.client_before);
        let cpu_ms = |(now, before): (ProcessUsage, ProcessUsage)| {
            now.cpu_ms_since(&before).map(|ms| per_operation(ms) * 1000.0)
        };
        let written = |(now, before): (ProcessUsage, ProcessUsage)| {
            let bytes = now.written_bytes.checked_sub(before.written_bytes)?;
            Some(per_operation(bytes / now.processes))
        };
        let percent = |(now, before): (ProcessUsage, ProcessUsage)| {
            let cpu_secs = now.cpu_ms_since(&before)? as f64 / 1000.0 / now.processes as f64;
            Some(100.0 * cpu_secs / self.started.elapsed().as_secs_f64())
        };
        ResourceCosts {
            server_cpu_ms_per_1000: server_usage.and_then(cpu_ms),
            server_cpu_percent: server_usage.and_then(percent),
            client_cpu_ms_per_1000: client_usage.and_then(cpu_ms),
            written_bytes_per_operation: server_usage.and_then(written),
            resident_mib: now.map(|now| now.resident_mib()),
            peak_resident_mib: now.map(|now| now.peak_resident_mib()),
        }
    }
}

impl ResourceCosts {
    /// The costs as a suffix for a line of terminal output. Empty if nothing was measured.
    pub(crate) fn text(&self) -> String {
        let mut text = String::new();
        // Writing to a string cannot fail.
        if let Some(ms) = self.server_cpu_ms_per_1000 {
            let _ = write!(text, "; servers: {ms:.1} ms CPU per 1,000");
        }
        if let Some(bytes) = self.written_bytes_per_operation {
            let _ = write!(text, ", {bytes:.0} bytes written each");
        }
        if let Some(mib) = self.resident_mib {
            let _ = write!(text, ", {mib} MiB");
        }
        if let Some(ms) = self.client_cpu_ms_per_1000 {
            let _ = write!(text, "; load: {ms:.1} ms CPU per 1,000");
        }
        text
    }
}

/// Adds user and system time, fields 14 and 15 of `/proc/PID/stat`. Fields are counted from the
/// last `)`, because the process name in field 2 may contain spaces and parentheses.
fn cpu_ticks(stat: &str) -> Option<u64> {
    let mut fields = stat.rsplit(')').next()?.split_whitespace().skip(11);
    let mut next_number = || fields.next()?.parse::<u64>().ok();
    Some(next_number()? + next_number()?)
}

/// The number after `name` in a file with lines of the form `name number`.
fn field(file: &str, name: &str) -> Option<u64> {
    file.lines().find_map(|line| line.strip_prefix(name)?.split_whitespace().next()?.parse().ok())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn fields_are_found_behind_a_process_name_with_brackets() {
        let stat = "42 (a ) b) S 1 42 42 0 -1 4194304 100 0 0 0 7 5 0 0 20 0 1 0 9 1 1";
        assert_eq!((cpu_ticks(stat), cpu_ticks("42 (x")), (Some(12), None));
        assert_eq!(field("VmSize:  9 kB\nVmRSS:\t  1234 kB\n", "VmRSS:"), Some(1234));
        assert_eq!(field("VmSize:  9 kB\n", "VmRSS:"), None);
    }

    #[test]
    fn own_process_can_be_read_and_a_missing_one_has_no_figures() {
        assert!(
            ProcessUsage::of(&[std::process::id()]).is_some_and(|usage| usage.resident_kib > 0)
        );
        let costs = CostMeasurement::start(&[u32::MAX]).finish(1);
        assert!(
            costs.client_cpu_ms_per_1000.is_some() && costs.resident_mib.is_none(),
            "{costs:?}"
        );
    }

    #[test]
    fn restarted_process_has_no_processor_time() {
        let usage = |cpu_ticks| ProcessUsage { cpu_ticks, ..ProcessUsage::default() };
        assert_eq!(usage(300).cpu_ms_since(&usage(200)), Some(1000));
        assert_eq!(usage(1).cpu_ms_since(&usage(200)), None);
    }
}
