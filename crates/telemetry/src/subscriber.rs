//! The command-line flags for logging and for traces, and the `tracing` subscriber that they
//! configure.

use std::fmt::{self, Debug};
use std::fs::File;
use std::path::{Path, PathBuf};

use opentelemetry::trace::TracerProvider as _;
use opentelemetry_otlp::ExporterBuildError;
use tercet_proto::traces::TARGET;
use tracing::field::Field;
use tracing::level_filters::LevelFilter;
use tracing::{Event, Level, Subscriber};
use tracing_subscriber::filter::{FilterExt as _, Targets, filter_fn};
use tracing_subscriber::fmt::format::Writer;
use tracing_subscriber::fmt::{FmtContext, FormatEvent, FormatFields, MakeWriter};
use tracing_subscriber::layer::SubscriberExt as _;
use tracing_subscriber::registry::LookupSpan;
use tracing_subscriber::util::SubscriberInitExt as _;
use tracing_subscriber::{EnvFilter, Layer, Registry};

use crate::exporter::{SCOPE, tracer_provider};
use crate::log_writer::LogWriter;
use crate::{audit, journald};

/// Used if `RUST_LOG` is not set, empty or invalid.
const DEFAULT_FILTER: &str = "info,openraft=error";

/// The flags of both servers for the log and for traces.
#[derive(Clone, Debug, clap::Args)]
pub struct TelemetryArgs {
    /// Format of the log on stderr. RUST_LOG sets its level.
    #[arg(long, value_enum, default_value_t = LogFormat::Text)]
    pub log: LogFormat,
    /// Append the audit log to this file, as JSON lines. It may be renamed or deleted at any time.
    /// Default: it is part of the log.
    #[arg(long, value_name = "FILE")]
    pub audit_log: Option<PathBuf>,
    /// OpenTelemetry collector for traces (OTLP over gRPC). Default: no traces.
    #[arg(long, value_name = "http://HOST:PORT", value_parser = parse_endpoint)]
    pub otlp: Option<String>,
    /// Share of the requests without a `traceparent` that start a new trace, 0 to 1.
    #[arg(
        long,
        default_value_t = 0.01,
        requires = "otlp",
        value_parser = parse_share
    )]
    pub otlp_share: f64,
}

/// The format of the log.
#[derive(Clone, Copy, Debug, PartialEq, Eq, clap::ValueEnum)]
pub enum LogFormat {
    /// Lines of text.
    Text,
    /// One JSON object per line.
    Json,
}

/// A part of the telemetry cannot start.
#[derive(Debug, thiserror::Error)]
pub enum TelemetryError {
    /// The exporter of traces cannot be created.
    #[error("cannot export traces to {endpoint}: {reason}; correct --otlp or remove it")]
    Exporter {
        /// The collector.
        endpoint: String,
        /// The error of the exporter.
        reason: ExporterBuildError,
    },
    /// The audit log cannot be opened.
    #[error("cannot write the audit log {}: {error}", file.display())]
    AuditLog {
        /// Its path.
        file: PathBuf,
        /// The error of the operating system.
        error: std::io::Error,
    },
}

/// Why the value of a flag is invalid.
#[derive(Clone, Copy, Debug, PartialEq, Eq, thiserror::Error)]
enum FlagError {
    #[error("a user and a password are not supported")]
    Credentials,
    #[error("expected http://HOST:PORT; TLS is not supported, so run the collector nearby")]
    NotHttp,
    #[error("expected a number from 0 to 1")]
    NotShare,
}

type BoxedLayer = Box<dyn Layer<Registry> + Send + Sync>;

impl TelemetryArgs {
    /// Starts the log, the audit log and, with `--otlp`, the export of traces. Call it once, inside
    /// a tokio runtime. The collector is not contacted before the first span ends.
    ///
    /// Fails if the audit log cannot be opened, or if the exporter of traces cannot be created. The
    /// ordinary log is started even then.
    pub fn start(&self, service: &'static str, node: u64) -> Result<(), TelemetryError> {
        let mut layers =
            self.optional_layers(service, node).inspect_err(|_| start_log(self.log))?;
        if layers.is_empty() {
            start_log(self.log);
            return Ok(());
        }

        // With a file of its own, the audit log stays out of the ordinary log.
        let has_audit_file = self.audit_log.is_some();
        let is_logged = filter_fn(move |event| !has_audit_file || event.target() != audit::TARGET);
        let log = log_layer(self.log, LogWriter::start(std::io::stderr()));
        layers.push(log.with_filter(log_filter().and(is_logged)).boxed());
        tracing_subscriber::registry().with(layers).init();
        Ok(())
    }

    /// The layers for `--otlp` and `--audit-log`.
    fn optional_layers(
        &self,
        service: &'static str,
        node: u64,
    ) -> Result<Vec<BoxedLayer>, TelemetryError> {
        let mut layers = Vec::new();
        if let Some(endpoint) = &self.otlp {
            layers.push(self.trace_layer(endpoint, service, node)?);
        }
        if let Some(path) = &self.audit_log {
            layers.push(audit_layer(path)?);
        }
        Ok(layers)
    }

    fn trace_layer(
        &self,
        endpoint: &str,
        service: &'static str,
        node: u64,
    ) -> Result<BoxedLayer, TelemetryError> {
        let provider = tracer_provider(endpoint, self.otlp_share, service, node)
            .map_err(|reason| TelemetryError::Exporter { endpoint: endpoint.to_owned(), reason })?;

        // Events and the spans of libraries are not exported: their fields may contain user data.
        let own_spans = filter_fn(|metadata| metadata.is_span() && metadata.target() == TARGET);
        let traces = tracing_opentelemetry::layer()
            .with_tracer(provider.tracer(SCOPE))
            .with_location(false)
            .with_target(false)
            .with_threads(false)
            .with_tracked_inactivity(false)
            .with_filter(own_spans.with_max_level_hint(LevelFilter::INFO));
        opentelemetry::global::set_tracer_provider(provider);
        Ok(traces.boxed())
    }
}

fn audit_layer(path: &Path) -> Result<BoxedLayer, TelemetryError> {
    let file = AuditFile(path.to_owned());
    file.open().map_err(|error| TelemetryError::AuditLog { file: path.to_owned(), error })?;

    let layer = tracing_subscriber::fmt::layer().with_writer(LogWriter::start(file));
    let layer = layer.json().flatten_event(true).with_level(false).with_target(false);
    Ok(layer.with_filter(Targets::new().with_target(audit::TARGET, Level::INFO)).boxed())
}

/// It is opened for each line, so that rotating it needs no signal.
struct AuditFile(PathBuf);

impl AuditFile {
    fn open(&self) -> std::io::Result<File> {
        File::options().create(true).append(true).open(&self.0)
    }
}

impl std::io::Write for AuditFile {
    /// A line that cannot be written to the file goes to stderr.
    fn write(&mut self, line: &[u8]) -> std::io::Result<usize> {
        let written = self.open().and_then(|mut file| file.write_all(line));
        if written.is_err() {
            std::io::stderr().write_all(line)?;
        }
        Ok(line.len())
    }

    fn flush(&mut self) -> std::io::Result<()> {
        Ok(())
    }
}

/// Starts the log without traces. Call it once.
pub fn start_log(format: LogFormat) {
    let log = log_layer(format, LogWriter::start(std::io::stderr()));
    tracing_subscriber::registry().with(log).with(log_filter()).init();
}

/// Starts a log that has only warnings and errors, unless `RUST_LOG` is set.
pub fn start_quiet_log() {
    let filter = std::env::var(EnvFilter::DEFAULT_ENV);
    let filter = parse_log_filter(filter.as_deref().unwrap_or("warn,openraft=error"));
    let log = log_layer(LogFormat::Text, LogWriter::start(std::io::stderr()));
    tracing_subscriber::registry().with(log).with(filter).init();
}

/// The filter from `RUST_LOG`. The audit log passes it at any level.
fn log_filter() -> EnvFilter {
    let filter = parse_log_filter(&std::env::var(EnvFilter::DEFAULT_ENV).unwrap_or_default());
    let audit = format!("{}=info", audit::TARGET);
    filter.add_directive(audit.parse().expect("a target and a level are a directive"))
}

/// Parses a filter, and extends it so that the spans for trace export stay out of the log. Without
/// a collector, this disables those spans entirely.
fn parse_log_filter(text: &str) -> EnvFilter {
    // An empty filter would hide all events, even errors.
    if !text.trim().is_empty()
        && let Ok(filter) = EnvFilter::try_new(format!("{text},{TARGET}=off"))
    {
        return filter;
    }
    EnvFilter::try_new(format!("{DEFAULT_FILTER},{TARGET}=off")).unwrap_or_default()
}

/// The layer that writes the log. It uses no colours, because the log is mostly read from files.
fn log_layer<S, W>(format: LogFormat, writer: W) -> Box<dyn Layer<S> + Send + Sync>
where
    S: Subscriber + for<'span> LookupSpan<'span>,
    W: for<'writer> MakeWriter<'writer> + Send + Sync + 'static,
{
    let layer = tracing_subscriber::fmt::layer().with_writer(writer).with_ansi(false);
    match format {
        LogFormat::Text => layer.map_event_format(LineFormat).boxed(),
        LogFormat::Json => layer.json().map_event_format(LineFormat).boxed(),
    }
}

/// A format that adds the priority for journald. It writes nothing for the events that
/// [`is_stop_error`] selects. `RUST_LOG` cannot select them, because their modules also log real
/// errors.
struct LineFormat<F>(F);

impl<S, N, F> FormatEvent<S, N> for LineFormat<F>
where
    S: Subscriber + for<'span> LookupSpan<'span>,
    N: for<'writer> FormatFields<'writer> + 'static,
    F: FormatEvent<S, N>,
{
    fn format_event(
        &self,
        context: &FmtContext<'_, S, N>,
        mut writer: Writer<'_>,
        event: &Event<'_>,
    ) -> fmt::Result {
        if is_stop_error(event) {
            return Ok(());
        }

        writer.write_str(journald::prefix(*event.metadata().level()))?;
        self.0.format_event(context, writer, event)
    }
}

/// Whether the event is openraft's error about a request or a heartbeat for a stopped shard.
/// If a failure has stopped the shard, openraft logs that failure in another event.
///
/// openraft logs these errors as text only, so there is no kind to match on.
fn is_stop_error(event: &Event<'_>) -> bool {
    let metadata = event.metadata();
    let Some(module) = metadata.target().strip_prefix("openraft::") else { return false };
    if *metadata.level() != Level::ERROR {
        return false;
    }

    let mut message = String::new();
    event.record(&mut |field: &Field, value: &dyn Debug| {
        if field.name() == "message" {
            message = format!("{value:?}");
        }
    });

    let is_clean_stop = message.ends_with(": raft stopped");
    match module {
        "raft::stream_append" => is_clean_stop,
        // openraft logs the cause of "failed to receive" in a separate event.
        "raft::raft_inner" => {
            is_clean_stop || message.starts_with("failed to receive from RaftCore: ")
        }
        "core::heartbeat::worker" => message.contains(" to RaftCore; when:"),
        _ => false,
    }
}

fn parse_endpoint(text: &str) -> Result<String, FlagError> {
    match text.strip_prefix("http://") {
        Some(address) if address.contains('@') => Err(FlagError::Credentials),
        Some(address) if !address.is_empty() => Ok(text.to_owned()),
        _ => Err(FlagError::NotHttp),
    }
}

fn parse_share(text: &str) -> Result<f64, FlagError> {
    match text.parse() {
        Ok(share) if (0.0..=1.0).contains(&share) => Ok(share),
        _ => Err(FlagError::NotShare),
    }
}

#[cfg(test)]
mod tests {
    use clap::Parser;

    use super::*;

    #[derive(Parser)]
    struct CommandLine {
        #[command(flatten)]
        telemetry: TelemetryArgs,
    }

    #[test]
    fn an_empty_or_invalid_log_filter_means_the_default() {
        for (text, level) in [
            ("", LevelFilter::INFO),
            ("replica=loud", LevelFilter::INFO),
            ("warn", LevelFilter::WARN),
        ] {
            assert_eq!(parse_log_filter(text).max_level_hint(), Some(level), "{text:?}");
        }
    }

    #[test]
    fn the_audit_log_is_written_at_any_level() {
        // Setting a variable is unsafe, so the test runs itself again in a process that has it.
        if std::env::var("RUST_LOG").as_deref() != Ok("warn") {
            let program = std::env::current_exe().expect("the test has a path");
            let output = std::process::Command::new(program)
                .arg("the_audit_log_is_written_at_any_level")
                .env("RUST_LOG", "warn")
                .output();
            let text =
                String::from_utf8(output.expect("the test runs").stdout).expect("it is text");
            assert!(text.contains(" 1 passed"), "{text}");
            return;
        }

        tracing::subscriber::with_default(
            tracing_subscriber::registry().with(log_filter()),
            || {
                assert!(tracing::enabled!(target: audit::TARGET, Level::INFO));
                assert!(!tracing::enabled!(target: "replica", Level::INFO));
            },
        );
    }

    #[test]
    fn only_the_errors_of_a_clean_stop_are_skipped() {
        const INNER: &str = "openraft::raft::raft_inner";
        const APPEND: &str = "openraft::raft::stream_append";
        const HEARTBEAT: &str = "openraft::core::heartbeat::worker";
        for format in [LogFormat::Text, LogFormat::Json] {
            let (reader, writer) = std::io::pipe().expect("a pipe can be made");
            let log = log_layer(format, std::sync::Arc::new(writer));
            tracing::subscriber::with_default(tracing_subscriber::registry().with(log), || {
                tracing::error!(target: INNER, "recv_msg: error: raft stopped");
                tracing::error!(target: INNER, "failed to receive from RaftCore: None");
                tracing::error!(target: APPEND, "stream_append: RaftCore stopped: raft stopped");
                tracing::error!(target: HEARTBEAT, "failed to send it to RaftCore; when:(send)");
                tracing::error!(target: INNER, "kept: recv_msg: error: panicked");
                tracing::error!(target: APPEND, "kept: RaftCore stopped: panicked");
                tracing::error!(target: "replica", "kept: raft stopped");
            });
            let text = std::io::read_to_string(reader).expect("the log is text");
            assert_eq!((text.lines().count(), text.matches("kept").count()), (3, 3), "{text}");
        }
    }

    #[test]
    fn flags_are_validated() {
        for (flags, expected) in [
            ("", Some(LogFormat::Text)),
            ("--log text", Some(LogFormat::Text)),
            ("--log json", Some(LogFormat::Json)),
            ("--log xml", None),
            ("--otlp http://collector:4317 --otlp-share 1", Some(LogFormat::Text)),
            ("--otlp 127.0.0.1:4317", None),
            ("--otlp https://collector:4317", None),
            ("--otlp http://", None),
            ("--otlp http://collector:4317 --otlp-share 1.1", None),
            ("--otlp http://collector:4317 --otlp-share NaN", None),
            ("--otlp-share 0.5", None),
        ] {
            let words = std::iter::once("server").chain(flags.split_whitespace());
            let parsed = CommandLine::try_parse_from(words);
            assert_eq!(parsed.ok().map(|line| line.telemetry.log), expected, "{flags}");
        }
    }
}
