//! Output of the commands: results go to stdout, notes, progress and questions to stderr.
//!
//! A command describes its result once, as [`Record`]s, and this module prints them as a table, as
//! a detailed view or as JSON. Each field has a name that ends with its unit (`oldest_ms`), a JSON
//! value for scripts and a text for people. Ids and receipts are strings in JSON, because
//! JavaScript rounds numbers above 2^53.

use std::collections::BTreeSet;
use std::io::{BufRead as _, ErrorKind, IsTerminal as _, Write as _, stderr, stdin};
use std::sync::{Mutex, MutexGuard, PoisonError};

use anstyle::{AnsiColor, Style};
use clap::ValueEnum;
use serde_json::{Map, Value};
use tercet_admin::hosts::NodeHosts;

use crate::error::Error;
use crate::safeguard;
use crate::units::{format_duration_ms, format_time_ms};

/// Unit suffixes of field names. Tables omit them, because their values include the unit.
const UNIT_SUFFIXES: [&str; 4] = ["_ms", "_s", "_us", "_fen"];
/// Without a terminal, only one in this many progress lines is printed.
const PROGRESS_INTERVAL: u32 = 5;

/// The style of a good result.
pub const GOOD: Style = AnsiColor::Green.on_default();
/// The style of a result that needs attention.
pub const WARNING: Style = AnsiColor::Yellow.on_default();
/// The style of a bad result.
pub const BAD: Style = AnsiColor::Red.on_default().bold();
const HEADER: Style = Style::new().bold();

/// Format of the results.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, ValueEnum)]
pub enum Output {
    /// Aligned columns.
    #[default]
    Text,
    /// A table with all columns.
    Wide,
    /// JSON with all fields.
    Json,
}

/// A field of a record.
#[derive(Clone, Debug, PartialEq)]
struct Field {
    name: &'static str,
    json: Value,
    text: String,
    is_wide: bool,
    /// Whether it belongs to a feature that is not in use.
    is_unused: bool,
}

impl Field {
    /// What stands before the value in the detailed view.
    fn label(&self) -> String {
        header(self.name).to_lowercase() + ":"
    }
}

/// A cell of a table.
struct Cell {
    text: String,
    is_number: bool,
}

/// The layout of a column of a table.
#[derive(Clone, Copy, Default)]
struct Column {
    /// In characters.
    width: usize,
    has_number: bool,
}

impl Column {
    fn pad(self, text: &str) -> String {
        let width = self.width;
        if self.has_number { format!("{text:>width$}") } else { format!("{text:<width$}") }
    }
}

/// A row of a table.
#[derive(Clone, Debug, Default, PartialEq)]
pub struct Record(Vec<Field>);

impl Record {
    /// Adds a field.
    #[must_use]
    pub fn with(self, name: &'static str, value: impl Into<Value>) -> Self {
        let json = value.into();
        let text = text_of(&json);
        self.with_text(name, json, text)
    }

    /// Adds a field with different values in tables and in JSON.
    #[must_use]
    pub fn with_text(
        mut self,
        name: &'static str,
        value: impl Into<Value>,
        text: impl Into<String>,
    ) -> Self {
        let json = value.into();
        self.0.push(Field { name, json, text: text.into(), is_wide: false, is_unused: false });
        self
    }

    /// Adds a duration in milliseconds.
    pub fn with_duration(self, name: &'static str, duration_ms: u64) -> Self {
        self.with_text(name, duration_ms, format_duration_ms(duration_ms))
    }

    /// Adds a duration in seconds.
    pub(crate) fn with_seconds(self, name: &'static str, seconds: Option<u32>) -> Self {
        let text = seconds.map(|seconds| format_duration_ms(u64::from(seconds) * 1000));
        self.with_text(name, seconds, text.unwrap_or_else(|| "-".to_owned()))
    }

    /// Adds a time in milliseconds of Unix time. 0 means that there is none, and is shown as `-`.
    pub fn with_time(self, name: &'static str, time_ms: u64) -> Self {
        let text = if time_ms == 0 { "-".to_owned() } else { format_time_ms(time_ms) };
        self.with_text(name, time_ms, text)
    }

    /// Marks the field that was added last, so that a table shows it only with `-o wide`.
    pub fn wide(mut self) -> Self {
        if let Some(field) = self.0.last_mut() {
            field.is_wide = true;
        }
        self
    }

    /// Unless `is_used`, the detailed view shows the field `name` only with `-o wide`.
    pub(crate) fn shown_if(mut self, name: &str, is_used: bool) -> Self {
        for field in self.0.iter_mut().filter(|field| field.name == name) {
            field.is_unused = !is_used;
        }
        self
    }

    /// Marks the values of all other fields as unknown: `-` in a table, and null in JSON.
    pub(crate) fn unknown_except(mut self, names: &[&str]) -> Self {
        for field in self.0.iter_mut().filter(|field| !names.contains(&field.name)) {
            field.json = Value::Null;
            field.text = text_of(&field.json);
        }
        self
    }

    /// Adds a remark in parentheses to the text of the field `name`.
    pub(crate) fn with_remark(mut self, name: &str, remark: &str) -> Self {
        for field in self.0.iter_mut().filter(|field| field.name == name) {
            field.text = format!("{} ({remark})", field.text);
        }
        self
    }

    /// The record as a JSON object.
    #[must_use]
    pub fn json(&self) -> Value {
        let fields = self.0.iter().map(|field| (field.name.to_owned(), field.json.clone()));
        Value::Object(fields.collect::<Map<_, _>>())
    }

    /// The text of a field.
    pub fn text(&self, name: &str) -> &str {
        let field = self.0.iter().find(|field| field.name == name);
        field.map(|field| field.text.as_str()).unwrap_or_default()
    }

    /// The record as text, with one `name: value` line for each field.
    pub(crate) fn details(&self, output: Output) -> String {
        let fields = self.0.iter().filter(|field| output == Output::Wide || !field.is_unused);
        let width = fields.clone().map(|field| field.label().len()).max().unwrap_or_default();

        let lines = fields.map(|field| {
            let line = format!("{:<width$}  {}", field.label(), printable(&field.text));
            line.trim_end().to_owned()
        });
        lines.collect::<Vec<_>>().join("\n")
    }
}

impl Output {
    /// Prints a list.
    pub fn list(self, records: &[Record]) {
        match self {
            Self::Json => out(&Value::from_iter(records.iter().map(Record::json)).to_string()),
            Self::Text | Self::Wide if records.is_empty() => note("nothing found"),
            Self::Text | Self::Wide => out(&self.table(records)),
        }
    }

    /// Prints the next records of a long list, as rows of a table or as one JSON object per line.
    /// The header of the table is printed only if `is_first` is true.
    /// Fails if standard output cannot be written.
    pub(crate) fn stream(self, records: &[Record], is_first: bool) -> std::io::Result<()> {
        let mut stdout = anstream::stdout().lock();
        if self == Self::Json {
            return records.iter().try_for_each(|record| writeln!(stdout, "{}", record.json()));
        }

        let table = self.table(records);
        if is_first {
            return writeln!(stdout, "{table}");
        }
        let (_header, rows) = table.split_once('\n').unwrap_or_default();
        writeln!(stdout, "{rows}")
    }

    /// Prints one record with all its fields.
    pub fn details(self, record: &Record) {
        if self == Self::Json {
            out(&record.json().to_string());
        } else {
            out(&record.details(self));
        }
    }

    /// Prints the result of a change: a sentence for people, a record for scripts.
    pub fn result(self, text: &str, record: &Record) {
        if self == Self::Json {
            out(&record.json().to_string());
        } else {
            out(&safeguard::with_cluster_in_hints(text));
        }
    }

    /// Aligned columns below a header. Numbers are aligned to the right.
    pub fn table(self, records: &[Record]) -> String {
        let Some(first) = records.first() else { return String::new() };

        let headers = self
            .shown_fields(first)
            .map(|field| Cell { text: header(field.name), is_number: false });
        let mut rows: Vec<Vec<Cell>> = vec![headers.collect()];
        for record in records {
            let cells = self.shown_fields(record).map(|field| Cell {
                text: printable(&field.text),
                is_number: field.json.is_number(),
            });
            rows.push(cells.collect());
        }

        let columns = columns_of(&rows);
        let lines = rows.iter().enumerate().map(|(row_index, row)| {
            let cells = row.iter().zip(&columns).map(|(cell, column)| column.pad(&cell.text));
            let line = cells.collect::<Vec<_>>().join("  ").trim_end().to_owned();
            if row_index == 0 { format!("{HEADER}{line}{HEADER:#}") } else { line }
        });
        lines.collect::<Vec<_>>().join("\n")
    }

    fn shown_fields(self, record: &Record) -> impl Iterator<Item = &Field> {
        record.0.iter().filter(move |field| self != Self::Text || !field.is_wide)
    }
}

fn columns_of(rows: &[Vec<Cell>]) -> Vec<Column> {
    let count = rows.iter().map(Vec::len).max().unwrap_or_default();
    let mut columns = vec![Column::default(); count];

    for row in rows {
        for (column, cell) in columns.iter_mut().zip(row) {
            column.width = column.width.max(cell.text.chars().count());
            column.has_number |= cell.is_number;
        }
    }
    columns
}

/// Marks the columns that are empty in all records, so that a table shows them only with `-o wide`.
pub(crate) fn without_empty_columns(mut records: Vec<Record>) -> Vec<Record> {
    let fields = records.iter().flat_map(|record| &record.0);
    let used: BTreeSet<&'static str> =
        fields.filter(|field| field.text != "-").map(|field| field.name).collect();

    for field in records.iter_mut().flat_map(|record| &mut record.0) {
        field.is_wide |= !used.contains(field.name);
    }
    records
}

/// The header of a column: its name without the unit.
fn header(name: &str) -> String {
    let name = name.replace("_per_s", "/s").replace("_free_bytes", "_free");
    let name = UNIT_SUFFIXES.iter().find_map(|unit| name.strip_suffix(unit)).unwrap_or(&name);
    name.replace('_', " ").to_uppercase()
}

fn text_of(value: &Value) -> String {
    match value {
        Value::Null => "-".to_owned(),
        Value::String(text) if text.is_empty() => "-".to_owned(),
        Value::String(text) => text.clone(),
        Value::Bool(value) => if *value { "yes" } else { "no" }.to_owned(),
        Value::Array(values) if values.is_empty() => "-".to_owned(),
        Value::Array(values) => values.iter().map(text_of).collect::<Vec<_>>().join(", "),
        Value::Number(_) | Value::Object(_) => value.to_string(),
    }
}

/// Escapes control characters: names and bodies come from elsewhere and must not control the
/// terminal.
pub(crate) fn printable(text: &str) -> String {
    let mut escaped = String::with_capacity(text.len());
    for character in text.chars() {
        if character.is_control() {
            escaped.extend(character.escape_default());
        } else {
            escaped.push(character);
        }
    }
    escaped
}

/// The first failure of [`out`].
static OUTPUT_FAILURE: Mutex<Option<std::io::Error>> = Mutex::new(None);

/// Fails if a result could not be written, as to a file on a full disk.
pub(crate) fn check_written() -> Result<(), Error> {
    let failure = OUTPUT_FAILURE.lock().unwrap_or_else(PoisonError::into_inner).take();
    let Some(source) = failure else { return Ok(()) };

    let what = "the command has run, but its result cannot be written".to_owned();
    Err(Error::Io { what, source })
}

/// Prints a line of the result. Colours are removed unless stdout is a terminal.
pub fn out(text: &str) {
    let Err(error) = writeln!(anstream::stdout().lock(), "{text}") else { return };

    // A closed pipe ends the printing, not the command.
    if error.kind() != ErrorKind::BrokenPipe {
        OUTPUT_FAILURE.lock().unwrap_or_else(PoisonError::into_inner).get_or_insert(error);
    }
}

/// Prints a page. On a terminal it replaces the previous one.
pub(crate) fn page(text: &str) {
    if std::io::stdout().is_terminal() {
        let _ = write!(std::io::stdout().lock(), "\x1b[H\x1b[2J");
    }
    out(text);
}

/// Prints a note to stderr.
pub fn note(text: &str) {
    let text = with_hosts(&safeguard::with_cluster_in_hints(text));
    let _ = writeln!(anstream::stderr().lock(), "{text}");
}

/// The hosts of the nodes that this command has met.
static HOSTS: Mutex<NodeHosts> = Mutex::new(NodeHosts::new());

fn hosts() -> MutexGuard<'static, NodeHosts> {
    HOSTS.lock().unwrap_or_else(PoisonError::into_inner)
}

/// Makes the later output name this node by its host.
pub(crate) fn remember_host(node: &str, address: &str) {
    hosts().insert(node, address);
}

/// See [`NodeHosts::name`].
pub(crate) fn host_name(node: &str) -> String {
    hosts().name(node).to_owned()
}

/// See [`NodeHosts::add_to`].
pub(crate) fn with_hosts(text: &str) -> String {
    hosts().add_to(text)
}

/// Confirmation of a change that cannot be undone.
#[derive(Clone, Copy, Debug, clap::Args)]
pub struct Confirmation {
    /// Do not ask for confirmation.
    #[arg(long, short)]
    pub(crate) yes: bool,
}

impl Confirmation {
    /// Whether there is a terminal for the prompt.
    pub(crate) fn is_possible() -> bool {
        stdin().is_terminal()
    }

    /// Prompts on a terminal. Fails if the answer is no, or there is no terminal.
    pub fn confirm(self, question: &str) -> Result<(), Error> {
        if self.yes {
            return Ok(());
        }

        let question = match safeguard::cluster_name() {
            Some(cluster) => format!("[{cluster}] {question}"),
            None => question.to_owned(),
        };
        if !Self::is_possible() {
            return Err(Error::Other(format!("{question} Confirm it with --yes")));
        }

        let _ = write!(stderr().lock(), "{question} [y/N] ");
        let mut answer = String::new();
        let _ = stdin().lock().read_line(&mut answer);
        if matches!(answer.trim().to_lowercase().as_str(), "y" | "yes") {
            Ok(())
        } else {
            Err(Error::Other("nothing was changed".to_owned()))
        }
    }
}

/// Shows progress as one line on stderr that is overwritten again and again. If stderr is not a
/// terminal, every few updates are printed as ordinary lines.
#[derive(Debug)]
pub struct Progress {
    is_terminal: bool,
    updates: u32,
}

impl Default for Progress {
    fn default() -> Self {
        Self { is_terminal: stderr().is_terminal(), updates: 0 }
    }
}

impl Progress {
    /// Replaces the progress line.
    pub fn show(&mut self, text: &str) {
        if self.is_terminal {
            let _ = write!(stderr().lock(), "\r\x1b[K{}", with_hosts(text));
        } else if self.updates.is_multiple_of(PROGRESS_INTERVAL) {
            note(text);
        }
        self.updates += 1;
    }

    /// Prints a line that later progress does not overwrite.
    pub fn note(&self, text: &str) {
        self.clear();
        note(text);
    }

    fn clear(&self) {
        if self.is_terminal {
            let _ = write!(stderr().lock(), "\r\x1b[K");
        }
    }
}

impl Drop for Progress {
    fn drop(&mut self) {
        self.clear();
    }
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::*;

    fn records() -> Vec<Record> {
        let record = |queue: &str, visible: u64, oldest_ms| {
            let record = Record::default().with("queue", queue).with("visible", visible);
            record.with_duration("oldest_ms", oldest_ms).with("acked", 9).wide()
        };
        vec![record("orders", 7, 61_000), record("\x1b[2Jx", 12_000, 0)]
    }

    #[test]
    fn tables_are_aligned_and_escape_control_characters() {
        let plain =
            |output: Output| anstream::adapter::strip_str(&output.table(&records())).to_string();
        let expected = "\
QUEUE       VISIBLE  OLDEST
orders            7   1m 1s
\\u{1b}[2Jx    12000      0s";
        assert_eq!(plain(Output::Text), expected);
        assert!(plain(Output::Wide).lines().all(|line| line.ends_with(['D', '9'])));
        assert_eq!(Output::Text.table(&[]), "");
    }

    #[test]
    fn details_show_one_field_on_each_line_and_json_keeps_numbers() {
        let record = records().remove(0);
        assert_eq!(
            record.details(Output::Text),
            "queue:    orders\nvisible:  7\noldest:   1m 1s\nacked:    9"
        );
        assert_eq!(
            record.json(),
            json!({"queue": "orders", "visible": 7, "oldest_ms": 61_000, "acked": 9})
        );
    }

    #[test]
    fn a_column_is_hidden_if_it_is_empty_in_all_rows() {
        let record = |group: &str| Record::default().with("id", "a").with("group", group);
        for (groups, is_shown) in [(["", ""], false), (["", "g"], true)] {
            let table = Output::Text.table(&without_empty_columns(groups.map(record).into()));
            assert_eq!(table.contains("GROUP"), is_shown, "{table}");
        }
    }

    #[test]
    fn a_header_omits_the_unit_unless_it_is_a_rate() {
        assert_eq!(["oldest_ms", "in_per_s"].map(header), ["OLDEST", "IN/S"]);
    }

    #[test]
    fn nothing_is_destroyed_without_a_confirmation() {
        assert!(Confirmation { yes: true }.confirm("Delete it?").is_ok());
        if !Confirmation::is_possible() {
            let refused = Confirmation { yes: false }
                .confirm("Delete it?")
                .expect_err("there is no terminal for the prompt");
            assert!(refused.to_string().contains("--yes"), "{refused}");
        }
    }
}
