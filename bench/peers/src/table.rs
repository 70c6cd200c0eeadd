//! The results as a table in Markdown.

use tercet_load::queue::END_TO_END;

use crate::name;
use crate::points::Point;
use crate::results::{Figure, LOAD_CPU_US, PERCENTILES_MS, RATE, Results, SERVER_CPU_US, Series};
use crate::servers::System;

const HEADINGS: [&str; 14] = [
    "point",
    "phase",
    "system",
    "per second",
    "spread",
    "÷ RabbitMQ",
    "servers' CPU, µs",
    "÷ RabbitMQ",
    "load's CPU, µs",
    "p50, ms",
    "p99, ms",
    "p99.9, ms",
    "MiB",
    "errors",
];
/// The first columns have text, and the others figures.
const TEXT_COLUMNS: usize = 3;

/// A row of medians for each phase of each system. The point `long` shows its first and its last
/// interval.
pub(crate) fn markdown(results: &Results) -> String {
    let mut shown: Vec<&Series> =
        results.iter().filter(|series| is_shown(results, series)).collect();
    shown.sort_by_key(|series| {
        let is_same_phase =
            |other: &Series| (other.point, &other.phase) == (series.point, &series.phase);
        // The two intervals of a system stay together.
        let phase = results.iter().position(is_same_phase).filter(|_| series.point != Point::Long);
        (series.point, phase, series.system)
    });
    let mut rows = vec![HEADINGS.map(str::to_owned)];
    rows.extend(shown.into_iter().map(|series| row(results, series)));
    let widths: [usize; HEADINGS.len()] = std::array::from_fn(|column| {
        rows.iter().map(|row| row[column].chars().count()).max().unwrap_or(0)
    });
    let rule =
        |column| "-".repeat(widths[column] - 1) + if column < TEXT_COLUMNS { "-" } else { ":" };
    rows.insert(1, std::array::from_fn(rule));
    let line = |row: &[String; HEADINGS.len()]| {
        let cells = row.iter().zip(widths).enumerate().map(|(column, (cell, width))| {
            if column < TEXT_COLUMNS {
                format!("{cell:<width$}")
            } else {
                format!("{cell:>width$}")
            }
        });
        format!("| {} |\n", cells.collect::<Vec<_>>().join(" | "))
    };
    rows.iter().map(line).collect()
}

/// A line for each phase that had errors, with the last of them.
pub(crate) fn failures(results: &Results) -> String {
    let lines = results.iter().filter_map(|series| {
        let error = series.repeats.iter().rev().find_map(|result| result.last_error.as_ref())?;
        let point = name(&series.point);
        Some(format!("{}, point {point}, {}: {error}\n", series.system.title(), series.phase))
    });
    lines.collect()
}

fn is_shown(results: &Results, series: &Series) -> bool {
    let intervals =
        || results.at(series.system, Point::Long).filter(|other| other.median(RATE).is_some());
    let mut ends = intervals().next().into_iter().chain(intervals().last());
    series.point != Point::Long || series.errors() > 0 || ends.any(|end| end.phase == series.phase)
}

fn row(results: &Results, series: &Series) -> [String; HEADINGS.len()] {
    let rabbit = match series.point {
        _ if series.system.is_test_server() => None,
        Point::Fifo10 => results.find(System::Rabbit, Point::Batch10, END_TO_END),
        point => results.find(System::Rabbit, point, &series.phase),
    };
    let cell = |value: Option<f64>, digits: usize| {
        value.map(|value| format!("{value:.digits$}")).unwrap_or_default()
    };
    let ratio = |figure: Figure| {
        cell(rabbit.and_then(|rabbit| Some(series.median(figure)? / rabbit.median(figure)?)), 2)
    };
    let amount = match series.median(RATE) {
        None if series.errors() > 0 => "failed".to_owned(),
        None if series.point == Point::Idle => {
            cell(series.median(|result| result.costs.server_cpu_percent), 2) + " % of a core"
        }
        None => cell(series.median(|result| Some(result.secs)), 2) + " s",
        rate => cell(rate, 0),
    };
    // The processor time of a driver is not measured.
    let load_cpu_us = if series.system.has_driver() { None } else { series.median(LOAD_CPU_US) };
    let [p50, p99, p999] = PERCENTILES_MS.map(|(_, figure)| cell(series.median(figure), 2));
    [
        name(&series.point),
        series.phase.clone(),
        series.system.title().to_owned(),
        amount,
        spread(series),
        ratio(RATE),
        cell(series.median(SERVER_CPU_US), 0),
        ratio(SERVER_CPU_US),
        cell(load_cpu_us, 0),
        p50,
        p99,
        p999,
        cell(series.median(|result| result.costs.resident_mib.map(|mib| mib as f64)), 0),
        series.errors().to_string(),
    ]
}

/// The lowest and the highest rate of the repeats, or the same of an event's duration.
fn spread(series: &Series) -> String {
    if let [lowest, .., highest] = series.sorted(RATE)[..] {
        return format!("{lowest:.0} to {highest:.0}");
    }

    let is_event = series.median(RATE).is_none();
    match series.sorted(|result| Some(result.secs))[..] {
        [lowest, .., highest] if is_event && highest > 0.0 => {
            format!("{lowest:.2} to {highest:.2} s")
        }
        _ => String::new(),
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::results::tests::measurement;

    #[test]
    fn rows_have_medians_ratios_and_the_ends_of_the_long_point() {
        let table = [
            (System::TercetSqs, Point::Long, "first", 30.0, 1.0),
            (System::TercetSqs, Point::Long, "middle", 20.0, 1.0),
            (System::TercetSqs, Point::Long, "last", 10.0, 1.0),
            (System::TercetSqs, Point::Batch10, END_TO_END, 100.0, 40.0),
            (System::TercetSqs, Point::Batch10, END_TO_END, 900.0, 10.0),
            (System::TercetSqs, Point::Batch10, END_TO_END, 200.0, 20.0),
            (System::Rabbit, Point::Batch10, END_TO_END, 50.0, 80.0),
        ];
        let results = Results::new(table.map(|(system, point, phase, per_s, cpu_us)| {
            measurement(system, point, phase, per_s, cpu_us)
        }));
        let text = markdown(&results).replace(' ', "");
        let expected = [
            "|batch10|sendandreceive|RabbitMQ|50||1.00|80|1.00||2.00|9.00|30.00||0|",
            "|batch10|sendandreceive|Tercet,SQS|200|100to900|4.00|20|0.25||2.00|9.00|30.00||0|",
            "|long|first|Tercet,SQS|30|||1|||2.00|9.00|30.00||0|",
            "|long|last|Tercet,SQS|10|||1|||2.00|9.00|30.00||0|",
        ];
        assert_eq!(text.lines().skip(2).collect::<Vec<_>>(), expected);
    }
}
