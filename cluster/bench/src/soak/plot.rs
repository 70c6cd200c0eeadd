//! Draws a soak test as one SVG image: charts above each other that share the time axis. Each fault
//! is a grey band with a letter.

use std::collections::{BTreeMap, BTreeSet};

use super::faults::NodeFault;
use super::goals::{SoakHistory, SoakSample};

/// The layout. Units: pixels.
const WIDTH: f64 = 840.0;
const LEFT: f64 = 56.0;
const RIGHT: f64 = WIDTH - 16.0;
const HEADER_HEIGHT: f64 = 62.0;
const TITLE_HEIGHT: f64 = 28.0;
const CHART_HEIGHT: f64 = 84.0;
const FOOTER_HEIGHT: f64 = 28.0;
/// From the palette of Okabe and Ito, which readers with colour blindness can tell apart.
const COLOURS: [&str; 6] = ["#0072b2", "#d55e00", "#009e73", "#cc79a7", "#e69f00", "#56b4e9"];

struct Chart {
    title: String,
    is_logarithmic: bool,
    /// Each line has a name, and a value for each sample. It has gaps where values are absent.
    lines: Vec<(String, Vec<Option<f64>>)>,
}

/// The image of a run.
pub(super) fn svg(run: &SoakHistory) -> String {
    let charts = charts(run);
    let bottom = HEADER_HEIGHT + charts.len() as f64 * (TITLE_HEIGHT + CHART_HEIGHT);
    let height = bottom + FOOTER_HEIGHT;
    let mut parts = vec![
        format!(
            r##"<svg xmlns="http://www.w3.org/2000/svg" width="{WIDTH}" height="{height}" viewBox="0 0 {WIDTH} {height}" font-family="sans-serif" font-size="12" fill="#222">"##
        ),
        r#"<rect width="100%" height="100%" fill="white"/>"#.to_owned(),
    ];
    let (rate, operation, faults) = (run.rate, run.workload.operation, run.faults.len());
    let title = format!("{rate:.0} {operation}s a second for {}, {faults} faults", time(run.secs));
    parts.push(text(LEFT, 20.0, r#"font-size="15" font-weight="bold""#, &title));
    let keys = run
        .faults
        .iter()
        .map(|record| format!("{}: {}", letter(record.fault), record.fault.name()));
    let keys: Vec<String> = keys.collect::<BTreeSet<_>>().into_iter().collect();
    parts.push(text(LEFT, 39.0, "", &keys.join(", ")));
    for record in &run.faults {
        let (from, to) = (x(run, record.start_s), x(run, record.end_s));
        parts.push(text(
            from.midpoint(to),
            HEADER_HEIGHT - 2.0,
            r#"text-anchor="middle""#,
            letter(record.fault),
        ));
    }
    for (index, chart) in charts.iter().enumerate() {
        let top = HEADER_HEIGHT + TITLE_HEIGHT + index as f64 * (TITLE_HEIGHT + CHART_HEIGHT);
        chart.draw(run, top, &mut parts);
    }
    let unit_s = if run.secs >= 600.0 { 60.0 } else { 1.0 };
    let step_s = round_up(run.secs / unit_s / 6.0) * unit_s;
    for at_s in (0..).map(|tick| f64::from(tick) * step_s).take_while(|at_s| *at_s <= run.secs) {
        let anchor = if at_s + step_s > run.secs { "end" } else { "middle" };
        let label = format!("{} {}", at_s / unit_s, if unit_s > 1.0 { "min" } else { "s" });
        parts.push(text(
            x(run, at_s),
            bottom + 18.0,
            &format!(r#"text-anchor="{anchor}""#),
            &label,
        ));
    }
    parts.push("</svg>\n".to_owned());
    parts.join("\n")
}

fn charts(run: &SoakHistory) -> Vec<Chart> {
    let line = |name: &str, value: &dyn Fn(&SoakSample) -> Option<f64>| {
        (name.to_owned(), run.samples.iter().map(value).collect::<Vec<_>>())
    };
    let chart = |title: &str, is_logarithmic, lines| Chart {
        title: title.to_owned(),
        is_logarithmic,
        lines,
    };
    let by_node = |sizes: fn(&SoakSample) -> &BTreeMap<String, u64>| {
        let nodes: BTreeSet<&String> =
            run.samples.iter().flat_map(|sample| sizes(sample).keys()).collect();
        let of = |node: &String| {
            line(&format!("node {node}"), &|sample| sizes(sample).get(node).map(|mib| *mib as f64))
        };
        nodes.into_iter().map(of).collect::<Vec<_>>()
    };
    let (operation, positive) = (run.workload.operation, |ms: f64| (ms > 0.0).then_some(ms));
    let rate = line("", &|sample| Some(run.operations(sample) / (sample.end_s - sample.start_s)));
    let mut charts = vec![chart(&format!("{operation}s a second"), false, vec![rate])];
    for (index, step) in run.workload.steps.iter().enumerate() {
        let p50 = line("p50", &|sample| positive(sample.steps[index].p50_ms));
        let p99 = line("p99", &|sample| positive(sample.steps[index].p99_ms));
        charts.push(chart(&format!("latency of {step}, ms"), true, vec![p50, p99]));
    }
    let cpu = line("", &|sample| {
        let is_calm = !run.faults.iter().any(|fault| run.touches(fault, sample));
        let operations = positive(run.operations(sample)).filter(|_| is_calm)?;
        Some(sample.server_cpu_ms as f64 * 1000.0 / operations)
    });
    charts.push(chart(
        &format!("CPU of all nodes per {operation} between faults, µs"),
        false,
        vec![cpu],
    ));
    charts.push(chart("memory, MiB", false, by_node(|sample| &sample.memory_mib)));
    charts.push(chart("disk, MiB", false, by_node(|sample| &sample.disk_mib)));
    if run.samples.iter().any(|sample| sample.backlog.is_some()) {
        let backlog = line("", &|sample| sample.backlog.map(|count| count as f64));
        charts.push(chart("messages in all queues", false, vec![backlog]));
    }
    charts
}

impl Chart {
    /// The values of the grid lines, from the bottom of the chart to its top.
    fn grid(&self) -> Vec<f64> {
        let values = || self.lines.iter().flat_map(|(_, values)| values).flatten().copied();
        let max = values().fold(1.0, f64::max);
        if self.is_logarithmic {
            let low = values().fold(max / 10.0, f64::min).max(0.1).log10().floor();
            let powers = (0..).map(|power| 10_f64.powf(low + f64::from(power)));
            return powers.take_while(|value| *value < max * 10.0).collect();
        }
        let step = round_up(max / 4.0);
        (0..).map(|line| f64::from(line) * step).take_while(|value| *value < max + step).collect()
    }

    fn draw(&self, run: &SoakHistory, top: f64, parts: &mut Vec<String>) {
        let scale = |value: f64| if self.is_logarithmic { value.log10() } else { value };
        let grid = self.grid();
        let (low, high) = (scale(grid[0]), scale(grid[grid.len() - 1]));
        let y = |value: f64| top + CHART_HEIGHT * ((high - scale(value)) / (high - low)).min(1.0);
        let band =
            |from: f64, to: f64| format!("M{from:.1} {top}H{to:.1}v{CHART_HEIGHT}H{from:.1}z");
        let bands = run.faults.iter().map(|fault| band(x(run, fault.start_s), x(run, fault.end_s)));
        parts.push(format!(r##"<path fill="#e6e6e6" d="{}"/>"##, bands.collect::<String>()));
        for value in grid {
            parts.push(format!(r##"<path stroke="#ccc" d="M{LEFT} {:.1}H{RIGHT}"/>"##, y(value)));
            let label = ((value * 100.0).round() / 100.0).to_string();
            parts.push(text(
                LEFT - 5.0,
                y(value) + 4.0,
                r#"text-anchor="end" font-size="11""#,
                &label,
            ));
        }
        parts.push(text(LEFT, top - 7.0, r#"font-weight="bold""#, &self.title));
        let mut legend = Vec::new();
        for ((name, values), colour) in self.lines.iter().zip(COLOURS.iter().cycle()) {
            let (mut path, mut has_gap) = (Vec::new(), true);
            for (sample, value) in run.samples.iter().zip(values) {
                let at = x(run, sample.start_s.midpoint(sample.end_s));
                let start = if has_gap { "M" } else { " " };
                path.extend(value.map(|value| format!("{start}{at:.1},{:.1}", y(value))));
                has_gap = value.is_none();
            }
            let style = r#"fill="none" stroke-width="1.3" stroke-linejoin="round""#;
            parts.push(format!(r#"<path {style} stroke="{colour}" d="{}"/>"#, path.concat()));
            legend.push(format!(r#"<tspan fill="{colour}">{name}</tspan>"#));
        }
        parts.push(text(RIGHT, top - 7.0, r#"text-anchor="end""#, &legend.join("\u{2003}")));
    }
}

fn x(run: &SoakHistory, at_s: f64) -> f64 {
    LEFT + (RIGHT - LEFT) * (at_s / run.secs).min(1.0)
}

fn text(x: f64, y: f64, attributes: &str, content: &str) -> String {
    format!(r#"<text x="{x:.1}" y="{y:.1}" {attributes}>{content}</text>"#)
}

fn time(secs: f64) -> String {
    if secs >= 120.0 { format!("{:.0} minutes", secs / 60.0) } else { format!("{secs:.0} s") }
}

/// The next of 1, 2, 5, 10, 20 and so on.
fn round_up(value: f64) -> f64 {
    let power = 10_f64.powf(value.log10().floor());
    [1.0, 2.0, 5.0].into_iter().find(|digit| digit * power >= value).unwrap_or(10.0) * power
}

const fn letter(fault: NodeFault) -> &'static str {
    match fault {
        NodeFault::Kill => "K",
        NodeFault::HangingDisk => "H",
        NodeFault::Restart => "R",
        NodeFault::LowDisk => "L",
        NodeFault::Pause => "P",
        NodeFault::FullDisk => "F",
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::soak::goals::tests::good_run;

    #[test]
    fn image_of_an_hour_is_small_and_marks_each_fault() {
        let image = svg(&good_run(3600.0));
        assert!(image.len() < 80_000, "{} bytes", image.len());
        assert_eq!(image.matches(">H</text>").count(), 29);
        assert!(image.contains(">60 min<") && image.contains("H: hanging-disk"));
    }

    #[test]
    fn run_in_which_nothing_succeeded_has_an_image() {
        let samples = vec![SoakSample { end_s: 1.0, ..SoakSample::default() }];
        let image = svg(&SoakHistory { samples, ..good_run(1.0) });
        assert!(!image.contains("NaN") && !image.contains("inf"), "{image}");
    }
}
