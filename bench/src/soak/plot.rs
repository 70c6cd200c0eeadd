//! Draws a soak test as one SVG image: charts above each other that share the time axis. Each fault
//! is a grey band with a letter.

use std::collections::{BTreeMap, BTreeSet};

use tercet_load::plot::{Chart, LEFT, RIGHT, TITLE_HEIGHT, XAxis, begin, round_up, text};

use super::goals::{SoakHistory, SoakSample};
use crate::faults::Fault;

/// The layout. Units: pixels.
const HEADER_HEIGHT: f64 = 62.0;
const CHART_HEIGHT: f64 = 84.0;
const FOOTER_HEIGHT: f64 = 28.0;

/// The image of a run.
pub(super) fn svg(run: &SoakHistory) -> String {
    let charts = charts(run);
    let bottom = HEADER_HEIGHT + charts.len() as f64 * (TITLE_HEIGHT + CHART_HEIGHT);
    let height = bottom + FOOTER_HEIGHT;
    let (rate, operation, faults) = (run.rate, run.workload.operation, run.faults.len());
    let title = format!("{rate:.0} {operation}s a second for {}, {faults} faults", time(run.secs));
    let mut parts = begin(height, &title);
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
    let middle = |sample: &SoakSample| x(run, sample.start_s.midpoint(sample.end_s));
    let axis = XAxis {
        points: run.samples.iter().map(middle).collect(),
        bands: run
            .faults
            .iter()
            .map(|fault| (x(run, fault.start_s), x(run, fault.end_s)))
            .collect(),
        has_dots: false,
    };
    for (index, chart) in charts.iter().enumerate() {
        let top = HEADER_HEIGHT + TITLE_HEIGHT + index as f64 * (TITLE_HEIGHT + CHART_HEIGHT);
        chart.draw(&axis, top, CHART_HEIGHT, &mut parts);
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

fn x(run: &SoakHistory, at_s: f64) -> f64 {
    LEFT + (RIGHT - LEFT) * (at_s / run.secs).min(1.0)
}

fn time(secs: f64) -> String {
    if secs >= 120.0 { format!("{:.0} minutes", secs / 60.0) } else { format!("{secs:.0} s") }
}

const fn letter(fault: Fault) -> &'static str {
    match fault {
        Fault::Kill => "K",
        Fault::HangingDisk => "H",
        Fault::Restart => "R",
        Fault::LowDisk => "L",
        Fault::Pause => "P",
        Fault::FullDisk => "F",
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
