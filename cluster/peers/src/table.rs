//! Prints the results as a table of medians over the repeats, so that one disturbed run out of
//! three does not distort a result.

use std::collections::BTreeMap;
use std::fmt::Write as _;

use crate::Measurement;
use crate::points::Point;
use crate::servers::System;

/// A table with a row for each phase of each point (test case), and a column for each system.
///
/// A cell shows operations per second and the median latency. For a phase without operations it
/// shows the duration, and for the idle point the processor load.
pub(crate) fn medians(systems: &[System], measurements: &[Measurement]) -> String {
    let mut rows: BTreeMap<(Point, &str), BTreeMap<System, Vec<&Measurement>>> = BTreeMap::new();
    for measurement in measurements {
        let row = rows.entry((measurement.point, &measurement.result.phase)).or_default();
        row.entry(measurement.system).or_default().push(measurement);
    }
    let mut text = format!("{:<10}{:<38}", "point", "phase");
    // Writing to a string cannot fail.
    systems.iter().for_each(|system| _ = write!(text, "{:>26}", system.name()));
    for ((point, phase), row) in &rows {
        let _ = write!(text, "\n{:<10}{phase:<38}", point.name());
        for system in systems {
            let cell = row.get(system).map(|repeats| {
                let median = |figure: fn(&Measurement) -> f64| {
                    median(repeats.iter().map(|measurement| figure(measurement)).collect())
                };
                if *point == Point::Idle {
                    let cpu_percent = |measurement: &Measurement| {
                        measurement.result.costs.server_cpu_percent.unwrap_or(f64::NAN)
                    };
                    return format!("{:.2} % of a core", median(cpu_percent));
                }
                let per_s = median(|measurement| measurement.result.per_s);
                if per_s == 0.0 {
                    return format!("{:.2} s", median(|measurement| measurement.result.secs));
                }
                let p50_ms = median(|measurement| measurement.result.p50_us as f64 / 1000.0);
                format!("{per_s:.0}/s, {p50_ms:.2} ms")
            });
            let _ = write!(text, "{:>26}", cell.unwrap_or_default());
        }
    }
    text + "\n"
}

/// The middle value; of an even number of values, the greater one of the two in the middle.
fn median(mut values: Vec<f64>) -> f64 {
    values.sort_by(f64::total_cmp);
    values.get(values.len() / 2).copied().unwrap_or_default()
}

#[cfg(test)]
mod tests {
    use tercet_bench::recorder::PhaseResult;

    use super::*;

    #[test]
    fn a_cell_has_the_medians_of_all_repeats() {
        let measurements = [(100.0, 4000), (900.0, 1000), (200.0, 2000)].map(|(per_s, p50_us)| {
            let result = PhaseResult { per_s, p50_us, ..PhaseResult::event("send") };
            Measurement { system: System::Tercet, point: Point::InFlight1024, result }
        });
        let text = medians(&[System::Rabbit, System::Tercet], &measurements);
        let row = text.lines().nth(1).expect("there is one row");
        assert!(row.starts_with("1024      send ") && row.ends_with(" 200/s, 2.00 ms"), "{text}");
    }
}
