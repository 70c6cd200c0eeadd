//! The finished rounds of a run: their file, their goals and their plot.

use std::fs::{self, File};
use std::io::{self, Write as _};
use std::path::Path;

use serde::{Deserialize, Serialize};
use tercet_cli::error::Error;
use tercet_load::messages::MessageSummary;
use tercet_load::plot::{self, Chart};

use crate::faults::FaultRecord;
use crate::goal::Goal;
use crate::limits::FIRST_SHARD;

const FILE: &str = "billion.json";
const PLOT: &str = "billion.svg";
/// The last third of the rounds may need this many times the CPU, memory and disk of the first.
const MAX_GROWTH: f64 = 1.25;
/// With fewer messages, the log is still growing to the size that a node keeps when the first third
/// ends.
const MIN_JUDGED_MESSAGES: u64 = 15_000_000;

/// A few seconds of a round.
#[derive(Clone, Copy, Debug, Default, Serialize, Deserialize)]
pub(super) struct Sample {
    pub(super) secs: f64,
    pub(super) sent: u64,
    pub(super) acknowledged: u64,
    pub(super) backlog: u64,
    /// Of all nodes together.
    pub(super) cpu_ms: u64,
    /// Of the largest node.
    pub(super) memory_mib: u64,
    /// Of the largest node.
    pub(super) disk_mib: u64,
}

impl Sample {
    /// One line for a terminal.
    pub(super) fn text(&self) -> String {
        if self.sent + self.acknowledged == 0 {
            return format!(
                "waiting for {} messages; those that a killed leader has leased come when their lease ends",
                self.backlog
            );
        }

        format!(
            "{:.0} sent and {:.0} acknowledged a second, backlog {}, memory {} MiB, disk {} MiB",
            self.sent as f64 / self.secs,
            self.acknowledged as f64 / self.secs,
            self.backlog,
            self.memory_mib,
            self.disk_mib
        )
    }
}

#[derive(Debug, Serialize, Deserialize)]
pub(super) struct Round {
    pub(super) messages: MessageSummary,
    pub(super) samples: Vec<Sample>,
}

#[derive(Debug, Default, Serialize, Deserialize)]
pub(super) struct History {
    /// Rounds can be compared only if this is the same in all.
    backlog: u64,
    kills: usize,
    leader_kills: usize,
    /// Nodes that have ended by themselves, or have not started again.
    node_errors: Vec<String>,
    rounds: Vec<Round>,
}

impl History {
    /// The history in `dir`, or an empty one. Errors: it cannot be read, or has another `backlog`.
    pub(super) fn load(dir: &Path, backlog: u64) -> Result<Self, Error> {
        let path = dir.join(FILE);
        if !path.exists() {
            return Ok(Self { backlog, ..Self::default() });
        }

        let read = fs::read(&path).and_then(|json| Ok(serde_json::from_slice(&json)?));
        let history: Self = read.map_err(Error::on(&path))?;
        if history.backlog != backlog {
            return Err(Error::InvalidArgument(format!(
                "the run in {} has --backlog {}; give that, or another --dir",
                dir.display(),
                history.backlog
            )));
        }
        Ok(history)
    }

    pub(super) fn save(&self, dir: &Path) -> Result<(), Error> {
        self.write_files(dir).map_err(Error::on(dir))
    }

    fn write_files(&self, dir: &Path) -> io::Result<()> {
        fs::write(dir.join(PLOT), self.svg())?;

        let new_path = dir.join(FILE).with_extension("new");
        let mut file = File::create(&new_path)?;
        file.write_all(&serde_json::to_vec(self)?)?;
        file.sync_all()?;
        fs::rename(new_path, dir.join(FILE))
    }

    pub(super) fn add(&mut self, round: Round, kills: Vec<FaultRecord>, crashes: Vec<String>) {
        self.rounds.push(round);
        self.kills += kills.len();
        self.leader_kills +=
            kills.iter().filter(|kill| kill.led_shards.contains(&FIRST_SHARD)).count();
        self.node_errors.extend(kills.into_iter().flat_map(|kill| kill.errors).chain(crashes));
    }

    /// The messages whose sends were confirmed.
    pub(super) fn messages(&self) -> u64 {
        self.total(|messages| messages.confirmed)
    }

    /// Whether the run has `wanted` messages, or has failed.
    pub(super) fn is_over(&self, wanted: u64) -> bool {
        self.messages() >= wanted || !self.accounting().is_met || !self.node_errors.is_empty()
    }

    pub(super) fn title(&self) -> String {
        // An empty `sum` would be -0.
        let secs = samples_of(&self.rounds).fold(0.0, |secs, sample| secs + sample.secs);
        let per_s = self.messages() as f64 / secs.max(1.0);
        format!(
            "{} messages in {:.1} minutes, {per_s:.0} a second, with {} kills",
            self.messages(),
            secs / 60.0,
            self.kills
        )
    }

    /// Whether CPU, memory and disk are judged.
    pub(super) fn is_long_enough(&self) -> bool {
        self.rounds.len() >= 3 && self.messages() >= MIN_JUDGED_MESSAGES
    }

    pub(super) fn goals(&self) -> Vec<Goal> {
        let mut nodes =
            vec![format!("{} of {} kills struck the leader", self.leader_kills, self.kills)];
        nodes.extend_from_slice(&self.node_errors);
        let mut goals = vec![
            self.accounting(),
            Goal::new("nodes", self.node_errors.is_empty(), nodes.join("; ")),
        ];

        if self.is_long_enough() {
            goals.push(self.stays_level("CPU", "µs for a message", cpu_us_per_message));
            goals.push(
                self.stays_level("memory", "MiB", |rounds| {
                    peak(rounds, |sample| sample.memory_mib)
                }),
            );
            goals.push(
                self.stays_level("disk", "MiB", |rounds| peak(rounds, |sample| sample.disk_mib)),
            );
        }
        goals
    }

    fn accounting(&self) -> Goal {
        let mut detail = format!(
            "{} missing, {} doubled, {} delivered after their acknowledgement",
            self.total(|messages| messages.lost),
            self.total(|messages| messages.duplicated),
            self.total(|messages| messages.delivered_after_ack)
        );
        if self.rounds.iter().any(|round| !round.messages.is_drained) {
            detail.push_str("; the last round has ended early");
        }
        Goal::new("accounting", self.rounds.iter().all(|round| round.messages.is_correct()), detail)
    }

    fn stays_level(&self, name: &str, unit: &str, measure: fn(&[Round]) -> f64) -> Goal {
        let third = self.rounds.len() / 3;
        let first = measure(&self.rounds[..third]);
        let last = measure(&self.rounds[self.rounds.len() - third..]);
        let detail = format!("{first:.1} {unit} in the first third, {last:.1} in the last");
        Goal::new(name, last <= first * MAX_GROWTH, detail)
    }

    fn total(&self, count: fn(&MessageSummary) -> u64) -> u64 {
        self.rounds.iter().map(|round| count(&round.messages)).sum()
    }

    fn svg(&self) -> String {
        let mut minutes = Vec::new();
        let mut millions = Vec::new();
        let mut cpu_us = Vec::new();
        let mut elapsed_s = 0.0;
        let mut acknowledged = 0;
        for round in self.rounds.chunks(1) {
            for sample in samples_of(round) {
                elapsed_s += sample.secs;
                minutes.push(elapsed_s / 60.0);
                acknowledged += sample.acknowledged;
                millions.push(acknowledged as f64 / 1e6);
                cpu_us.push(cpu_us_per_message(round));
            }
        }

        let samples = samples_of(&self.rounds);
        let charts = [
            chart("messages acknowledged, millions", millions),
            chart("backlog, millions", samples.clone().map(|it| it.backlog as f64 / 1e6)),
            chart("CPU of all nodes for a message, µs, mean of a round", cpu_us),
            chart(
                "memory of the largest node, MiB",
                samples.clone().map(|it| it.memory_mib as f64),
            ),
            chart("disk of the largest node, MiB", samples.map(|it| it.disk_mib as f64)),
        ];
        plot::time_series(&self.title(), "minutes", &minutes, &charts)
    }
}

fn samples_of(rounds: &[Round]) -> impl Iterator<Item = &Sample> + Clone {
    rounds.iter().flat_map(|round| &round.samples)
}

fn cpu_us_per_message(rounds: &[Round]) -> f64 {
    let cpu_ms: u64 = samples_of(rounds).map(|sample| sample.cpu_ms).sum();
    let messages: u64 = samples_of(rounds).map(|sample| sample.sent).sum();
    cpu_ms as f64 * 1000.0 / messages.max(1) as f64
}

fn peak(rounds: &[Round], value: fn(&Sample) -> u64) -> f64 {
    samples_of(rounds).map(value).max().unwrap_or(0) as f64
}

fn chart(title: &str, values: impl IntoIterator<Item = f64>) -> Chart {
    let line = (String::new(), values.into_iter().map(Some).collect());
    Chart { title: title.to_owned(), is_logarithmic: false, lines: vec![line] }
}

#[cfg(test)]
mod tests {
    use std::time::Duration;

    use tercet_load::messages::MessageLog;

    use super::*;

    fn round(sample: Sample, lost: u64) -> Round {
        let empty = MessageLog::default().counts(Duration::ZERO, true);
        let messages = MessageSummary { confirmed: MIN_JUDGED_MESSAGES, lost, ..empty };
        Round { messages, samples: vec![sample] }
    }

    #[test]
    fn a_last_round_that_loses_a_message_or_needs_more_misses_its_goal() {
        let level =
            Sample { sent: 100, cpu_ms: 100, memory_mib: 100, disk_mib: 100, ..Sample::default() };
        for (last, expected) in [
            (round(level, 0), ""),
            (round(level, 1), "accounting"),
            (round(Sample { cpu_ms: 130, ..level }, 0), "CPU"),
            (round(Sample { memory_mib: 130, ..level }, 0), "memory"),
            (round(Sample { disk_mib: 130, ..level }, 0), "disk"),
        ] {
            let history = History {
                rounds: vec![round(level, 0), round(level, 0), last],
                ..History::default()
            };
            let missed = history.goals().into_iter().filter(|goal| !goal.is_met);
            assert_eq!(missed.map(|goal| goal.name).collect::<String>(), expected);
        }
    }

    #[test]
    fn the_time_axis_of_a_long_run_has_even_steps() {
        let sample = Sample { secs: 10.0, ..Sample::default() };
        let hour = Round { samples: vec![sample; 360], ..round(sample, 0) };
        let image = History { rounds: vec![hour], ..History::default() }.svg();

        let middle = plot::LEFT.midpoint(plot::RIGHT);
        let label = image.lines().find(|line| line.ends_with(">30</text>")).expect("minute 30");
        assert!(label.contains(&format!(r#"x="{middle:.1}""#)), "{label}");
    }
}
