//! Prints results as tables or as lines of JSON, and writes them to files.

use std::fs;
use std::path::PathBuf;

use serde_json::{Value, json};
use tercet_cli::error::Error;
use tercet_cli::output::{self, Output, Record};

use super::period::Period;
use super::workload::Workload;
use crate::goal::Goal;

/// Where results go.
#[derive(Clone, Debug, clap::Args)]
pub(super) struct ReportSettings {
    /// Output format; json: a line for each row of the tables, then a summary.
    #[arg(short, long, value_enum, default_value_t)]
    output: Output,
    /// Also write the lines of JSON, and the plot if there is one, to this directory.
    #[arg(long, value_name = "DIR")]
    results: Option<PathBuf>,
}

/// The results so far.
#[derive(Debug)]
pub(super) struct Report {
    settings: ReportSettings,
    /// The name of the files without their extensions.
    name: String,
    lines: String,
}

/// Seconds with the same purpose.
#[derive(Clone, Debug)]
pub(super) struct Phase {
    pub(super) name: String,
    /// The requests that are offered, or the people who are present, in each second.
    pub(super) rates: Vec<u32>,
}

impl Phase {
    pub(super) fn steady(name: &str, rate: f64, secs: u32) -> Self {
        Self { name: name.to_owned(), rates: (0..secs).map(|_| whole(rate)).collect() }
    }

    /// The rates of all phases in a row.
    pub(super) fn rates(phases: &[Self]) -> Vec<u32> {
        phases.iter().flat_map(|phase| phase.rates.clone()).collect()
    }
}

/// A rate in whole requests.
#[expect(clippy::cast_possible_truncation, reason = "the cast saturates")]
pub(super) const fn whole(rate: f64) -> u32 {
    rate.round() as u32
}

impl Report {
    /// Fails if the directory for the results cannot be created.
    pub(super) fn new(settings: &ReportSettings, name: String) -> Result<Self, Error> {
        if let Some(directory) = &settings.results {
            fs::create_dir_all(directory).map_err(Error::on(directory))?;
        }
        Ok(Self { settings: settings.clone(), name, lines: String::new() })
    }

    /// Prints a table. In JSON each row has its name in the field `table`.
    pub(super) fn table(&mut self, name: &str, rows: &[Record]) {
        for row in rows {
            let mut line = row.json();
            line["table"] = name.into();
            self.line(&line);
        }
        if !rows.is_empty() {
            self.text(&format!("{}\n", self.settings.output.table(rows)));
        }
    }

    /// Prints the seconds of a run, and its phases. Returns the sum of each phase.
    pub(super) fn phases(
        &mut self,
        phases: &[Phase],
        mut seconds: &[Period],
        workload: &dyn Workload,
    ) -> Vec<Period> {
        let (mut second_rows, mut phase_rows, mut periods) = (Vec::new(), Vec::new(), Vec::new());
        for Phase { name, rates } in phases {
            let own = seconds.split_off(..rates.len()).unwrap_or_default();
            let row = Record::default().with("phase", name.as_str());
            for second in own {
                second_rows
                    .push(workload.describe(second, row.clone().with("second", second_rows.len())));
            }
            let period = Period::sum(own);
            phase_rows.push(workload.describe(&period, row));
            periods.push(period);
        }
        self.table("seconds", &second_rows);
        self.table("phases", &phase_rows);
        for (Phase { name, .. }, period) in phases.iter().zip(&periods) {
            if let Some(error) = period.total().last_error {
                self.text(&format!("The last error of phase {name}: {error}"));
            }
        }
        periods
    }

    /// Prints the goals and the `summary`, which is a JSON object, and writes the files. Returns
    /// whether all goals are met.
    pub(super) fn finish(
        mut self,
        goals: &[Goal],
        mut summary: Value,
        plot: Option<String>,
    ) -> Result<bool, Error> {
        let is_ok = goals.iter().all(|goal| goal.is_met);
        (summary["ok"], summary["goals"]) = (json!(is_ok), json!(goals));
        self.line(&summary);
        goals.iter().for_each(|goal| self.text(&goal.text()));
        self.write(".jsonl", &self.lines)?;
        plot.map_or(Ok(()), |plot| self.write(".svg", &plot))?;
        Ok(is_ok)
    }

    /// Writes a file whose name ends with `suffix`, if there is a directory for the results.
    pub(super) fn write(&self, suffix: &str, content: &str) -> Result<(), Error> {
        let Some(directory) = &self.settings.results else { return Ok(()) };
        let path = directory.join(format!("{}{suffix}", self.name));
        fs::write(&path, content).map_err(Error::on(&path))?;
        output::note(&format!("Written: {}", path.display()));
        Ok(())
    }

    /// Prints text, unless the output is JSON.
    pub(super) fn text(&self, text: &str) {
        if self.settings.output != Output::Json {
            output::out(text);
        }
    }

    fn line(&mut self, line: &Value) {
        let line = line.to_string();
        if self.settings.output == Output::Json {
            output::out(&line);
        }
        self.lines.extend([line.as_str(), "\n"]);
    }
}
