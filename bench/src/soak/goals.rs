//! What a soak test has measured, and the goals that this must meet.
//!
//! Goals use only *calm* samples, which no fault touches. They compare the *final window*, the last
//! sixth of the run, with the *baseline*. In an hour these are the last ten minutes, and minutes 2
//! to 5. Memory and disk fill slowly, so their last third is compared with their middle third.

use std::collections::BTreeMap;

use serde::Serialize;
use tercet_cli::cluster_dir::{NodeEntry, NodeKind};

use crate::faults::FaultRecord;
use crate::goal::Goal;

/// In a longer run the baseline stays where it is in a run of this length. Units: seconds.
const FULL_RUN_S: f64 = 3600.0;
/// The final window handles at least this share of the offered rate.
const MIN_RATE_RATIO: f64 = 0.95;
/// Processor time per operation changes by at most this share. A fall counts too: it shows that the
/// baseline is not typical, and could hide a rise.
const MAX_CPU_CHANGE: f64 = 0.25;
const MEDIAN_LATENCY_MS: Tolerance = Tolerance { factor: 1.25, slack: 1.0 };
const P99_LATENCY_MS: Tolerance = Tolerance { factor: 2.0, slack: 10.0 };
const MEMORY_MIB: Tolerance = Tolerance { factor: 1.1, slack: 16.0 };
/// The slack is two segments of the log.
const DISK_MIB: Tolerance = Tolerance { factor: 1.1, slack: 128.0 };
const DISK_GROWTH_MIB: Tolerance = Tolerance { factor: 1.25, slack: 128.0 };
/// The slack is a few ticks of the kernel's accounting.
pub(super) const IDLE_CORES: Tolerance = Tolerance { factor: 1.25, slack: 0.01 };

/// How far a figure may rise.
#[derive(Clone, Copy, Debug)]
pub(super) struct Tolerance {
    factor: f64,
    slack: f64,
}

impl Tolerance {
    pub(super) fn limit(self, before: f64) -> f64 {
        before * self.factor + self.slack
    }
}

/// What differs between the workloads in goals and plots.
#[derive(Clone, Copy, Debug, Serialize)]
pub(super) struct WorkloadTerms {
    pub(super) name: &'static str,
    /// The operation that the rate counts.
    pub(super) operation: &'static str,
    /// What the two [`StepSample`]s of a sample measure.
    pub(super) steps: [&'static str; 2],
    /// How many steps one operation takes.
    pub(super) steps_per_operation: f64,
    /// Whether data stays for good, so that the disk grows.
    pub(super) keeps_journal: bool,
}

/// One kind of step, such as a send, during one sample.
#[derive(Clone, Copy, Debug, Default, Serialize)]
pub(super) struct StepSample {
    pub(super) count: u64,
    pub(super) p50_ms: f64,
    pub(super) p99_ms: f64,
    pub(super) slowest_ms: f64,
}

/// The measurements of a few seconds.
#[derive(Clone, Debug, Default, Serialize)]
pub(super) struct SoakSample {
    pub(super) start_s: f64,
    pub(super) end_s: f64,
    pub(super) steps: [StepSample; 2],
    /// Calls that failed after all their attempts.
    pub(super) failed_calls: u64,
    #[serde(skip_serializing_if = "Option::is_none")]
    pub(super) last_error: Option<String>,
    /// Messages that wait in all queues.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub(super) backlog: Option<u64>,
    /// Processor time of all nodes.
    pub(super) server_cpu_ms: u64,
    pub(super) client_cpu_ms: u64,
    /// Resident memory of each running node.
    pub(super) memory_mib: BTreeMap<String, u64>,
    pub(super) disk_mib: BTreeMap<String, u64>,
}

/// The processor load of all nodes without any client.
#[derive(Clone, Copy, Debug, Default, Serialize)]
pub(super) struct IdleLoad {
    pub(super) before_cores: f64,
    pub(super) after_cores: f64,
    /// Time from the end of the checks to the start of the second measurement.
    pub(super) waited_s: f64,
}

/// Everything that a soak test has measured.
#[derive(Clone, Debug, Serialize)]
pub(super) struct SoakHistory {
    pub(super) workload: WorkloadTerms,
    pub(super) secs: f64,
    /// Operations offered per second.
    pub(super) rate: f64,
    /// Samples are not calm for this long after the end of a fault.
    pub(super) recovery_s: f64,
    pub(super) idle: IdleLoad,
    /// Errors of nodes after the last fault.
    pub(super) node_errors: Vec<String>,
    pub(super) faults: Vec<FaultRecord>,
    pub(super) samples: Vec<SoakSample>,
}

fn unmeasured(name: &str) -> Goal {
    Goal::new(name, false, "too few samples between faults".to_owned())
}

/// A figure may rise only within its tolerance.
fn bounded(name: &str, figures: Option<(f64, f64)>, tolerance: Tolerance, unit: &str) -> Goal {
    let Some((before, after)) = figures else { return unmeasured(name) };
    let limit = tolerance.limit(before);
    let digits = if limit < 100.0 { 2 } else { 0 };
    let detail =
        format!("{before:.digits$} {unit}, then {after:.digits$}; at most {limit:.digits$}");
    Goal::new(name, after <= limit, detail)
}

impl SoakHistory {
    /// All goals but the accounting, which the workload adds.
    pub(super) fn goals(&self) -> Vec<Goal> {
        let full = self.secs.min(FULL_RUN_S);
        let baseline = self.calm(full / 60.0, full / 12.0);
        let last = self.calm(self.secs * 5.0 / 6.0, self.secs);
        let mut goals = vec![self.nodes_goal(), self.calls_goal(), self.rate_goal(&last)];
        goals.push(self.cpu_goal(&baseline, &last));
        for (index, step) in self.workload.steps.iter().enumerate() {
            let medians = |figure: fn(&StepSample) -> f64| {
                let of = |samples: &[&SoakSample]| {
                    median(samples.iter().map(|sample| figure(&sample.steps[index])))
                };
                of(&baseline).zip(of(&last))
            };
            let (p50, p99) = (medians(|step| step.p50_ms), medians(|step| step.p99_ms));
            goals.push(bounded(&format!("p50 of {step}"), p50, MEDIAN_LATENCY_MS, "ms"));
            goals.push(bounded(&format!("p99 of {step}"), p99, P99_LATENCY_MS, "ms"));
        }
        for kind in [NodeKind::Queue, NodeKind::App] {
            let mut nodes = self.samples.iter().flat_map(|sample| sample.disk_mib.keys());
            if nodes.any(|node| NodeEntry::kind_of(node) == kind) {
                goals.extend(self.size_goals(kind));
            }
        }
        let idle = Some((self.idle.before_cores, self.idle.after_cores));
        goals.push(bounded("idle load", idle, IDLE_CORES, "cores"));
        goals
    }

    /// Whether a fault or the recovery from it overlaps a sample.
    pub(super) fn touches(&self, fault: &FaultRecord, sample: &SoakSample) -> bool {
        sample.end_s > fault.start_s && sample.start_s < fault.end_s + self.recovery_s
    }

    /// The calm samples that have their middle in this span.
    fn calm(&self, from_s: f64, to_s: f64) -> Vec<&SoakSample> {
        let is_chosen = |sample: &&SoakSample| {
            (from_s..to_s).contains(&sample.start_s.midpoint(sample.end_s))
                && !self.faults.iter().any(|fault| self.touches(fault, sample))
        };
        self.samples.iter().filter(is_chosen).collect()
    }

    pub(super) fn operations(&self, sample: &SoakSample) -> f64 {
        (sample.steps[0].count + sample.steps[1].count) as f64 / self.workload.steps_per_operation
    }

    fn nodes_goal(&self) -> Goal {
        let errors = self.faults.iter().flat_map(|fault| &fault.errors).chain(&self.node_errors);
        let errors: Vec<&str> = errors.map(String::as_str).collect();
        let survived = format!("all run again after each of {} faults", self.faults.len());
        Goal::new(
            "nodes",
            errors.is_empty(),
            if errors.is_empty() { survived } else { errors.join("; ") },
        )
    }

    fn calls_goal(&self) -> Goal {
        let calm = self.calm(0.0, self.secs);
        let failed: u64 = calm.iter().map(|sample| sample.failed_calls).sum();
        let error = calm.iter().rev().find_map(|sample| sample.last_error.as_ref());
        let error = error.map(|error| format!(", the last: {error}")).unwrap_or_default();
        Goal::new("calls", failed == 0, format!("{failed} failed between faults{error}"))
    }

    fn rate_goal(&self, last: &[&SoakSample]) -> Goal {
        if last.is_empty() {
            return unmeasured("rate");
        }
        let secs: f64 = last.iter().map(|sample| sample.end_s - sample.start_s).sum();
        let rate = last.iter().map(|sample| self.operations(sample)).sum::<f64>() / secs;
        let detail = format!("{rate:.0} a second at the end; {:.0} are offered", self.rate);
        Goal::new("rate", rate >= MIN_RATE_RATIO * self.rate, detail)
    }

    fn cpu_goal(&self, baseline: &[&SoakSample], last: &[&SoakSample]) -> Goal {
        let cpu_us = |samples: &[&SoakSample]| {
            let cpu_ms: u64 = samples.iter().map(|sample| sample.server_cpu_ms).sum();
            let operations: f64 = samples.iter().map(|sample| self.operations(sample)).sum();
            (operations > 0.0).then(|| cpu_ms as f64 * 1000.0 / operations)
        };
        let name = format!("CPU per {}", self.workload.operation);
        let Some((before, after)) = cpu_us(baseline).zip(cpu_us(last)) else {
            return unmeasured(&name);
        };
        let change = after / before - 1.0;
        let detail = format!("{before:.0} µs, then {after:.0}: {:+.0} %", change * 100.0);
        Goal::new(&name, change.abs() <= MAX_CPU_CHANGE, detail)
    }

    fn size_goals(&self, kind: NodeKind) -> [Goal; 2] {
        // The peak of the largest node in one third of the run.
        let peak = |third: f64, sizes: fn(&SoakSample) -> &BTreeMap<String, u64>| {
            let samples = self.calm(self.secs * (third - 1.0) / 3.0, self.secs * third / 3.0);
            let sizes = samples.into_iter().flat_map(sizes);
            let sizes = sizes.filter(|(node, _)| NodeEntry::kind_of(node) == kind);
            sizes.map(|(_, mib)| *mib).max().map(|mib| mib as f64)
        };
        let [middle, last] = [2.0, 3.0].map(|third| peak(third, |sample| &sample.memory_mib));
        let memory =
            bounded(&format!("memory of {kind} nodes"), middle.zip(last), MEMORY_MIB, "MiB");
        let [first, middle, last] =
            [1.0, 2.0, 3.0].map(|third| peak(third, |sample| &sample.disk_mib));
        let disk = if self.workload.keeps_journal {
            let growth = first.zip(middle).zip(last);
            let growth =
                growth.map(|((first, middle), last)| ((middle - first).max(0.0), last - middle));
            bounded(&format!("disk growth of {kind} nodes"), growth, DISK_GROWTH_MIB, "MiB")
        } else {
            bounded(&format!("disk of {kind} nodes"), middle.zip(last), DISK_MIB, "MiB")
        };
        [memory, disk]
    }
}

fn median(values: impl Iterator<Item = f64>) -> Option<f64> {
    let mut values: Vec<f64> = values.collect();
    values.sort_by(f64::total_cmp);
    values.get(values.len() / 2).copied()
}

#[cfg(test)]
pub(super) mod tests {
    use super::*;
    use crate::faults::Fault;

    /// A good run: 1,000 messages a second, and 29 faults in which every figure is bad.
    pub(in crate::soak) fn good_run(secs: f64) -> SoakHistory {
        let fault = |number: u32| FaultRecord {
            fault: Fault::HangingDisk,
            node: "1".to_owned(),
            led_shards: vec![1],
            start_s: secs * f64::from(number) / 30.0,
            end_s: secs * (f64::from(number) + 1.0 / 6.0) / 30.0,
            errors: Vec::new(),
        };
        let sample = |number: u64| {
            let harm = if number >= 12 && number % 12 < 4 { number } else { 1 };
            let (count, ms) = (10_000 / harm, 5.0 * harm as f64);
            let sizes = |mib: u64| BTreeMap::from([("1".to_owned(), mib), ("2".to_owned(), 50)]);
            SoakSample {
                start_s: secs * number as f64 / 360.0,
                end_s: secs * (number + 1) as f64 / 360.0,
                steps: [StepSample { count, p50_ms: ms, p99_ms: 4.0 * ms, slowest_ms: ms }; 2],
                failed_calls: harm - 1,
                server_cpu_ms: 5_000,
                memory_mib: sizes(100 + number.min(100) + harm),
                disk_mib: sizes(13 * number.min(100)),
                ..SoakSample::default()
            }
        };
        SoakHistory {
            workload: WorkloadTerms {
                name: "messages",
                operation: "message",
                steps: ["send", "delivery"],
                steps_per_operation: 2.0,
                keeps_journal: false,
            },
            secs,
            rate: 3_600_000.0 / secs,
            recovery_s: secs / 120.0,
            idle: IdleLoad { before_cores: 0.02, after_cores: 0.02, waited_s: 0.0 },
            node_errors: Vec::new(),
            faults: (1..30).map(fault).collect(),
            samples: (0..360).map(sample).collect(),
        }
    }

    /// Changes each sample. The second argument is the share of the run that has passed, in 360ths.
    fn each(run: &mut SoakHistory, change: fn(&mut SoakSample, u64)) {
        run.samples.iter_mut().zip(0..).for_each(|(sample, number)| change(sample, number));
    }

    fn set(sizes: &mut BTreeMap<String, u64>, mib: u64) {
        sizes.insert("2".to_owned(), mib);
    }

    #[test]
    fn each_planted_decline_misses_its_goal_and_no_other() {
        type Decline = fn(&mut SoakHistory);
        let table: [(&str, Decline); 15] = [
            ("", |_| {}),
            ("", |run| each(run, |sample, at| sample.server_cpu_ms += 3 * at)),
            ("CPU per message", |run| each(run, |sample, at| sample.server_cpu_ms += 5 * at)),
            ("CPU per message", |run| each(run, |sample, at| sample.server_cpu_ms -= 5 * at)),
            // A step after five minutes of an hour, and a slow rise.
            ("p50 of delivery", |run| {
                each(run, |sample, at| sample.steps[1].p50_ms += if at > 30 { 9.0 } else { 0.0 });
            }),
            ("p50 of send", |run| {
                each(run, |sample, at| sample.steps[0].p50_ms += at as f64 / 99.0);
            }),
            ("p99 of send", |run| each(run, |sample, at| sample.steps[0].p99_ms += at as f64)),
            ("memory of queue nodes", |run| {
                each(run, |sample, at| set(&mut sample.memory_mib, 99 + at));
            }),
            ("disk of queue nodes", |run| {
                each(run, |sample, at| set(&mut sample.disk_mib, 9 * at));
            }),
            ("", |run| {
                run.workload.keeps_journal = true;
                each(run, |sample, at| set(&mut sample.disk_mib, 20 * at));
            }),
            ("disk growth of queue nodes", |run| {
                run.workload.keeps_journal = true;
                each(run, |sample, at| set(&mut sample.disk_mib, at * at));
            }),
            ("idle load", |run| run.idle.after_cores = 0.1),
            ("rate", |run| run.rate *= 1.1),
            ("calls", |run| run.samples[200].failed_calls = 1),
            ("nodes", |run| run.faults[3].errors.push("node 2 ended by itself".to_owned())),
        ];
        for (row, (expected, decline)) in table.into_iter().enumerate() {
            for secs in [3600.0, 360.0] {
                let mut run = good_run(secs);
                decline(&mut run);
                let missed: Vec<_> = run.goals().into_iter().filter(|goal| !goal.is_met).collect();
                let names: Vec<_> = missed.iter().map(|goal| goal.name.as_str()).collect();
                assert_eq!(names.join(", "), expected, "row {row}, {secs} s: {missed:?}");
            }
        }
    }

    #[test]
    fn run_without_calm_samples_shows_nothing() {
        let run = SoakHistory { recovery_s: 3600.0, ..good_run(3600.0) };
        let met: Vec<_> =
            run.goals().into_iter().filter(|goal| goal.is_met).map(|goal| goal.name).collect();
        assert_eq!(met, ["nodes", "calls", "idle load"]);
    }
}
