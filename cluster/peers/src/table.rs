//! A table of medians: one disturbed run does not change the median of three repeats.

use std::collections::BTreeMap;
use std::fmt::Write as _;

use crate::Measured;
use crate::points::Point;
use crate::servers::System;

/// For each phase: operations per second and the median latency, its duration, or the idle load.
pub(crate) fn medians(systems: &[System], measured: &[Measured]) -> String {
    let mut rows: BTreeMap<(Point, &str), BTreeMap<System, Vec<&Measured>>> = BTreeMap::new();
    for one in measured {
        let row = rows.entry((one.point, &one.result.phase)).or_default();
        row.entry(one.system).or_default().push(one);
    }
    let mut text = format!("{:<10}{:<38}", "point", "phase");
    // Writing to a string cannot fail.
    systems.iter().for_each(|system| _ = write!(text, "{:>26}", system.name()));
    for ((point, phase), row) in &rows {
        let _ = write!(text, "\n{:<10}{phase:<38}", point.name());
        for system in systems {
            let cell = row.get(system).map(|repeats| {
                let median = |figure: fn(&Measured) -> f64| {
                    median(repeats.iter().map(|one| figure(one)).collect())
                };
                if *point == Point::Idle {
                    let load =
                        |one: &Measured| one.result.costs.server_cpu_percent.unwrap_or(f64::NAN);
                    return format!("{:.2} % of a core", median(load));
                }
                let per_s = median(|one| one.result.per_s);
                if per_s == 0.0 {
                    return format!("{:.2} s", median(|one| one.result.secs));
                }
                let p50_ms = median(|one| one.result.p50_us as f64 / 1000.0);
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
        let measured = [(100.0, 4000), (900.0, 1000), (200.0, 2000)].map(|(per_s, p50_us)| {
            let result = PhaseResult { per_s, p50_us, ..PhaseResult::event("send") };
            Measured { system: System::Tercet, point: Point::Many, result }
        });
        let text = medians(&[System::Rabbit, System::Tercet], &measured);
        let row = text.lines().nth(1).expect("there is one row");
        assert!(row.starts_with("1024      send ") && row.ends_with(" 200/s, 2.00 ms"), "{text}");
    }
}
