//! Results as JSON lines, and their medians over the repeats. With medians, one disturbed run out
//! of three does not distort a result.

use std::fs;
use std::path::PathBuf;

use clap::ValueEnum;
use serde_json::{Value, json};
use tercet_load::recorder::PhaseResult;

use crate::error::Error;
use crate::name;
use crate::points::Point;
use crate::servers::System;

/// A system sustains an offered rate if it consumes at least this share of it.
const SUSTAINED_SHARE: f64 = 0.95;

/// A result with its system and point.
pub(crate) struct Measurement {
    pub(crate) system: System,
    pub(crate) point: Point,
    pub(crate) result: PhaseResult,
}

/// The repeats of one phase of one system.
pub(crate) struct Series {
    pub(crate) system: System,
    pub(crate) point: Point,
    pub(crate) phase: String,
    pub(crate) repeats: Vec<PhaseResult>,
}

/// All results, in the order in which each series was first measured.
pub(crate) struct Results(Vec<Series>);

/// Reads one figure of a result, if the result has it.
pub(crate) type Figure = fn(&PhaseResult) -> Option<f64>;

/// Messages per second.
pub(crate) const RATE: Figure = |result| (result.operations > 0).then_some(result.per_s);
/// Processor time of all servers. Units: microseconds per message.
pub(crate) const SERVER_CPU_US: Figure =
    |result| result.costs.server_cpu_ms_per_1000.filter(|_| result.operations > 0);
/// Processor time of the load generator. Units: microseconds per message.
pub(crate) const LOAD_CPU_US: Figure =
    |result| result.costs.client_cpu_ms_per_1000.filter(|_| result.operations > 0);
/// The percentiles of latency, with their names. Units: milliseconds.
pub(crate) const PERCENTILES_MS: [(&str, Figure); 3] = [
    ("p50", |result| to_ms(result.p50_us)),
    ("p99", |result| to_ms(result.p99_us)),
    ("p99.9", |result| to_ms(result.p999_us)),
];

fn to_ms(us: u64) -> Option<f64> {
    (us > 0).then(|| us as f64 / 1000.0)
}

/// Whether a system that consumed `per_s` kept up with the offered rate.
pub(crate) fn is_sustained(per_s: f64, offered_per_s: u64) -> bool {
    per_s >= SUSTAINED_SHARE * offered_per_s as f64
}

impl Measurement {
    /// One line of a file of results.
    pub(crate) fn json(&self, repeat: u32) -> String {
        self.result.json(&[
            ("system", json!(name(&self.system))),
            ("point", json!(name(&self.point))),
            ("repeat", json!(repeat)),
        ])
    }

    fn parse(line: &str) -> Result<Self, String> {
        let json: Value = serde_json::from_str(line).map_err(|error| error.to_string())?;
        let label = |name: &str| json[name].as_str().unwrap_or_default();
        Ok(Self {
            system: System::from_str(label("system"), false)?,
            point: Point::from_str(label("point"), false)?,
            result: serde_json::from_value(json).map_err(|error| error.to_string())?,
        })
    }
}

impl Series {
    /// The middle value; of an even number of values, the greater one of the two in the middle.
    pub(crate) fn median(&self, figure: Figure) -> Option<f64> {
        let values = self.sorted(figure);
        values.get(values.len() / 2).copied()
    }

    /// The values of the repeats that have this figure, the lowest first.
    pub(crate) fn sorted(&self, figure: Figure) -> Vec<f64> {
        let mut values: Vec<f64> = self.repeats.iter().filter_map(figure).collect();
        values.sort_by(f64::total_cmp);
        values
    }

    /// The errors of all repeats.
    pub(crate) fn errors(&self) -> u64 {
        self.repeats.iter().map(|result| result.errors).sum()
    }

    /// Messages per second that an open loop offered.
    pub(crate) fn offered_per_s(&self) -> Option<u64> {
        self.repeats.first()?.offered_per_s
    }
}

impl Results {
    /// Reads files of results. Fails at the first invalid line.
    pub(crate) fn read(files: &[PathBuf]) -> Result<Self, Error> {
        let mut measurements = Vec::new();
        for file in files {
            let text = fs::read_to_string(file).map_err(Error::on(file))?;
            for (number, line) in (1..).zip(text.lines()) {
                let place = format!("{}:{number}", file.display());
                measurements.push(Measurement::parse(line).map_err(Error::call(&place))?);
            }
        }
        Ok(Self::new(measurements))
    }

    pub(crate) fn new(measurements: impl IntoIterator<Item = Measurement>) -> Self {
        let mut all: Vec<Series> = Vec::new();
        for Measurement { system, point, result } in measurements {
            let key = (system, point, &result.phase);
            match all.iter_mut().find(|series| (series.system, series.point, &series.phase) == key)
            {
                Some(series) => series.repeats.push(result),
                None => {
                    let phase = result.phase.clone();
                    all.push(Series { system, point, phase, repeats: vec![result] });
                }
            }
        }
        Self(all)
    }

    pub(crate) fn iter(&self) -> impl Iterator<Item = &Series> {
        self.0.iter()
    }

    /// The phases of a system at a point.
    pub(crate) fn at(&self, system: System, point: Point) -> impl Iterator<Item = &Series> {
        self.iter().filter(move |series| (series.system, series.point) == (system, point))
    }

    pub(crate) fn find(&self, system: System, point: Point, phase: &str) -> Option<&Series> {
        self.at(system, point).find(|series| series.phase == phase)
    }
}

#[cfg(test)]
pub(crate) mod tests {
    use tercet_load::process::ResourceCosts;

    use super::*;

    /// A phase of 20 s, after its way through a file of results.
    pub(crate) fn measurement(
        system: System,
        point: Point,
        phase: &str,
        per_s: f64,
        cpu_us: f64,
    ) -> Measurement {
        let result = PhaseResult {
            secs: 20.0,
            operations: 1,
            per_s,
            p50_us: 2000,
            p99_us: 9000,
            p999_us: 30_000,
            costs: ResourceCosts { server_cpu_ms_per_1000: Some(cpu_us), ..Default::default() },
            ..PhaseResult::event(phase)
        };
        let written = Measurement { system, point, result };
        let read = Measurement::parse(&written.json(1)).expect("the line is valid");
        assert_eq!((read.system, read.point, &read.result), (system, point, &written.result));
        read
    }
}
