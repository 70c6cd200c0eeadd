//! Draws the point `sweep` as an SVG image: a chart for each percentile of the time from send to
//! delivery, against the offered rate.

use std::collections::{BTreeMap, BTreeSet};

use clap::ValueEnum as _;
use tercet_load::plot::{self, Chart};

use crate::points::Point;
use crate::results::{PERCENTILES_MS, RATE, Results, Series, is_sustained};
use crate::servers::System;

/// The image, or `None` if no system has sustained a rate.
pub(crate) fn svg(results: &Results) -> Option<String> {
    let systems = System::value_variants().iter();
    let mut systems: Vec<_> = systems.map(|system| (system, sustained(results, *system))).collect();
    systems.retain(|(_, phases)| !phases.is_empty());
    let rates: BTreeSet<u64> =
        systems.iter().flat_map(|(_, phases)| phases.keys()).copied().collect();
    let charts = PERCENTILES_MS.map(|(title, figure)| {
        let lines = systems.iter().map(|(system, phases)| {
            let values = rates.iter().map(|rate| phases.get(rate)?.median(figure));
            (system.title().to_owned(), values.collect())
        });
        Chart { title: title.to_owned(), is_logarithmic: true, lines: lines.collect() }
    });
    let points: Vec<f64> = rates.iter().map(|rate| *rate as f64).collect();
    let axis = "offered messages per second; a line ends at the last rate that the system sustains";
    (!points.is_empty())
        .then(|| plot::svg("Time from send to delivery, ms", axis, &points, &charts))
}

/// The phases that a system has sustained without errors, by their offered rate.
fn sustained(results: &Results, system: System) -> BTreeMap<u64, &Series> {
    let phases = results.at(system, Point::Sweep);
    let phases = phases.filter_map(|series| Some((series.offered_per_s()?, series)));
    let is_sustained = |(offered, series): &(u64, &Series)| {
        series.errors() == 0 && is_sustained(series.median(RATE).unwrap_or(0.0), *offered)
    };
    phases.filter(is_sustained).collect()
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::results::tests::measurement;

    #[test]
    fn only_sustained_rates_are_drawn() {
        let image = |phases: &[(u64, f64)]| {
            svg(&Results::new(phases.iter().map(|(offered, per_s)| {
                let mut phase =
                    measurement(System::Rabbit, Point::Sweep, &offered.to_string(), *per_s, 1.0);
                phase.result.offered_per_s = Some(*offered);
                phase
            })))
        };
        assert_eq!(image(&[(1000, 900.0)]), None);
        let image = image(&[(1000, 999.0), (2000, 1500.0)]).expect("one rate is sustained");
        assert!(image.contains(">1000<") && !image.contains(">2000<"), "{image}");
        assert!(!image.contains("NaN") && !image.contains("inf"), "{image}");
    }
}
