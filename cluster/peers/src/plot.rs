//! Draws the point `sweep` as an SVG image: a chart for each percentile of the time from send to
//! delivery, against the offered rate. Both axes are logarithmic.

use clap::ValueEnum as _;

use crate::points::Point;
use crate::results::{Figure, PERCENTILES_MS, RATE, Results, Series, is_sustained};
use crate::servers::System;

/// The layout. Units: pixels.
const WIDTH: f64 = 840.0;
const HEIGHT: f64 = 350.0;
const LEFT: f64 = 56.0;
const TOP: f64 = 76.0;
const BOTTOM: f64 = HEIGHT - 46.0;
const CHART_WIDTH: f64 = 244.0;
const CHART_GAP: f64 = 20.0;
/// Between the side of a chart and its outermost marks.
const CHART_PADDING: f64 = 14.0;
/// Labels of rates that are closer than this are left out.
const MIN_LABEL_DISTANCE: f64 = 26.0;

/// The phases that a system sustained without errors, with their offered rates in ascending order.
type Line<'a> = (System, Vec<(u64, &'a Series)>);

/// The scales that all charts share.
struct Axes {
    /// All offered rates, in ascending order.
    rates: Vec<u64>,
    /// The powers of ten at the bottom and at the top. Units: milliseconds.
    low_power: f64,
    high_power: f64,
}

/// The image, or `None` if no system has sustained a rate.
pub(crate) fn svg(results: &Results) -> Option<String> {
    let lines = System::value_variants().iter().map(|system| line(results, *system));
    let lines: Vec<Line<'_>> = lines.filter(|(_, phases)| !phases.is_empty()).collect();
    let axes = Axes::of(&lines)?;
    let legend = lines.iter().map(|(system, _)| {
        format!(r#"<tspan fill="{}">● {}</tspan>"#, colour(*system), system.title())
    });
    let caption =
        "offered messages per second; a line ends at the last rate that the system sustains";
    let mut parts = vec![
        format!(
            r##"<svg xmlns="http://www.w3.org/2000/svg" width="{WIDTH}" height="{HEIGHT}" viewBox="0 0 {WIDTH} {HEIGHT}" font-family="sans-serif" font-size="12" fill="#222">"##
        ),
        r#"<rect width="100%" height="100%" fill="white"/>"#.to_owned(),
        text(LEFT, 22.0, r#"font-size="15" font-weight="bold""#, "Time from send to delivery, ms"),
        text(LEFT, 44.0, "", &legend.collect::<Vec<_>>().join("\u{2003}")),
        text(WIDTH.midpoint(LEFT), HEIGHT - 10.0, r#"text-anchor="middle""#, caption),
    ];
    for ms in axes.grid_ms() {
        parts.push(text(LEFT - 6.0, axes.y(ms) + 4.0, r#"text-anchor="end""#, &ms.to_string()));
    }
    for (index, (title, figure)) in (0..).zip(PERCENTILES_MS) {
        let left = LEFT + f64::from(index) * (CHART_WIDTH + CHART_GAP);
        parts.push(format!(r#"<g transform="translate({left})">"#));
        parts.push(text(0.0, TOP - 8.0, r#"font-weight="bold""#, title));
        axes.draw(&mut parts);
        lines.iter().for_each(|line| draw_line(line, figure, &axes, &mut parts));
        parts.push("</g>".to_owned());
    }
    parts.push("</svg>\n".to_owned());
    Some(parts.join("\n"))
}

fn line(results: &Results, system: System) -> Line<'_> {
    let phases = results.at(system, Point::Sweep);
    let mut phases: Vec<_> =
        phases.filter_map(|series| Some((series.offered_per_s()?, series))).collect();
    phases.retain(|(offered, series)| {
        series.errors() == 0 && is_sustained(series.median(RATE).unwrap_or(0.0), *offered)
    });
    phases.sort_by_key(|(offered, _)| *offered);
    (system, phases)
}

fn draw_line((system, phases): &Line<'_>, figure: Figure, axes: &Axes, parts: &mut Vec<String>) {
    let place = |(rate, series): &(u64, &Series)| {
        Some(format!("{:.1},{:.1}", axes.x(*rate), axes.y(series.median(figure)?)))
    };
    let places: Vec<String> = phases.iter().filter_map(place).collect();
    let style = format!(r#"fill="none" stroke="{}" stroke-linecap="round""#, colour(*system));
    parts.push(format!(r#"<polyline {style} stroke-width="1.6" points="{}"/>"#, places.join(" ")));
    // A line of no length with round caps is a dot.
    parts.push(format!(r#"<path {style} stroke-width="6" d="M{}h0"/>"#, places.join("h0M")));
}

impl Axes {
    fn of(lines: &[Line<'_>]) -> Option<Self> {
        let phases = || lines.iter().flat_map(|(_, phases)| phases);
        let mut rates: Vec<u64> = phases().map(|(rate, _)| *rate).collect();
        rates.sort_unstable();
        rates.dedup();
        let latencies = || {
            phases()
                .flat_map(|(_, series)| PERCENTILES_MS.map(|(_, ms)| series.median(ms)))
                .flatten()
        };
        let low_power = latencies().reduce(f64::min)?.log10().floor();
        let high_power = latencies().reduce(f64::max)?.log10().ceil().max(low_power + 1.0);
        Some(Self { rates, low_power, high_power })
    }

    fn x(&self, rate: u64) -> f64 {
        let [low, rate, high] =
            [self.rates[0], rate, self.rates[self.rates.len() - 1]].map(|rate| (rate as f64).ln());
        let share = if high > low { (rate - low) / (high - low) } else { 0.5 };
        CHART_PADDING + share * (CHART_WIDTH - 2.0 * CHART_PADDING)
    }

    fn y(&self, ms: f64) -> f64 {
        BOTTOM - (BOTTOM - TOP) * (ms.log10() - self.low_power) / (self.high_power - self.low_power)
    }

    /// The latencies that have a grid line: 1, 3, 10, 30 and so on.
    fn grid_ms(&self) -> impl Iterator<Item = f64> {
        let powers = (0..).map(|step| self.low_power + f64::from(step));
        let values = powers.flat_map(|power| [1.0, 3.0].map(|digit| digit * 10_f64.powf(power)));
        let top_ms = 10_f64.powf(self.high_power);
        values.take_while(move |ms| *ms <= top_ms).map(|ms| (ms * 1000.0).round() / 1000.0)
    }

    /// Draws the grid of a chart and the labels of its rates.
    fn draw(&self, parts: &mut Vec<String>) {
        let mut grid: Vec<String> =
            self.grid_ms().map(|ms| format!("M0 {:.1}H{CHART_WIDTH}", self.y(ms))).collect();
        let mut last_x = f64::MIN;
        for rate in &self.rates {
            let x = self.x(*rate);
            if x - last_x >= MIN_LABEL_DISTANCE {
                let label = if *rate < 1000 {
                    rate.to_string()
                } else {
                    format!("{}k", *rate as f64 / 1000.0)
                };
                parts.push(text(x, BOTTOM + 16.0, r#"text-anchor="middle""#, &label));
                grid.push(format!("M{x:.1} {TOP}V{BOTTOM}"));
                last_x = x;
            }
        }
        parts.push(format!(r##"<path stroke="#ddd" d="{}"/>"##, grid.concat()));
    }
}

/// From the palette of Okabe and Ito, which readers with colour blindness can tell apart.
const fn colour(system: System) -> &'static str {
    match system {
        System::Rabbit => "#d55e00",
        System::NatsAlways => "#cc79a7",
        System::NatsDefault => "#e69f00",
        System::Tercet => "#009e73",
        System::TercetSqs => "#0072b2",
        System::TercetSqsTls => "#56b4e9",
    }
}

fn text(x: f64, y: f64, attributes: &str, content: &str) -> String {
    format!(r#"<text x="{x:.1}" y="{y:.1}" {attributes}>{content}</text>"#)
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
        assert!(image.contains(">1k<") && !image.contains(">2k<"), "{image}");
        assert!(!image.contains("NaN") && !image.contains("inf"), "{image}");
    }
}
