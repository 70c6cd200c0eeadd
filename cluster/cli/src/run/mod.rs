//! `tercet run`: feeds the messages of a queue to an AWS Lambda handler, as an event source mapping
//! does.
//!
//! ```text
//!  queue ──receive──> worker ──event──> process ── Lambda's Runtime API ──> your handler
//!    ^                  │        └────> or an HTTP service
//!    └── delete what has succeeded
//! ```
//!
//! It is an ordinary consumer: limits, backoff and dead letters come from the queue.

mod endpoint;
mod error;
mod event;
mod handler;
mod own_user;
mod runtime;
mod worker;

use std::ffi::OsString;
use std::path::PathBuf;
use std::sync::Arc;
use std::time::{Duration, Instant};

use axum::http::{HeaderName, HeaderValue, Uri};
use clap::{ArgGroup, value_parser};
use tercet_client::Client;
use tercet_proto::sqs::DEFAULT_REGION;
use tokio::sync::watch;
use tokio::task::JoinSet;

use self::handler::Handler;
use self::runtime::Function;
use self::worker::{Mapping, Worker};
use crate::error::Error;
use crate::http_client::{HttpTarget, parse_header, parse_url};
use crate::interrupt::interruption;
use crate::output::note;
use crate::target::CommonOptions;
use crate::units::{self, UnitError};

/// A signal to a process group also reaches wrappers such as npx, which pass it on. So signals
/// within this time of the first count as that one.
const SIGNAL_ECHO_TIME: Duration = Duration::from_secs(1);
/// How often the settings of the queue are read again.
const SETTINGS_INTERVAL: Duration = Duration::from_secs(10);

/// Options of `tercet run`.
#[derive(Debug, clap::Args)]
#[command(group(ArgGroup::new("handler").required(true).args(["command", "url"])))]
pub(crate) struct RunOptions {
    /// Name of the queue.
    queue: String,
    /// The most messages in one event.
    #[arg(long, default_value_t = 10, value_name = "MESSAGES", value_parser = value_parser!(u16).range(1..=10_000))]
    batch_size: u16,
    /// How long to wait for more messages after the first one of a batch, up to 5m.
    #[arg(long, default_value = "0s", value_name = "DURATION", value_parser = parse_window)]
    batch_window: Duration,
    /// How many events are handled at a time. Each gets a process or a request of its own.
    #[arg(long, default_value_t = 1, value_name = "COUNT", value_parser = value_parser!(u16).range(1..=1_000))]
    concurrency: u16,
    /// How long one event may take. Then its messages have failed, and its process is replaced.
    /// Messages stay invisible for at least this long, also those that fail sooner.
    #[arg(long, default_value = "30s", value_name = "DURATION", value_parser = parse_timeout)]
    timeout: Duration,
    /// Post each event to this URL instead of running a command. A 2xx response is a success,
    /// unless it reports an error as Lambda does.
    #[arg(long, value_parser = parse_url)]
    url: Option<Uri>,
    /// A header of these requests. Repeatable.
    #[arg(long = "header", requires = "url", conflicts_with = "command", value_name = "NAME: VALUE", value_parser = parse_header)]
    headers: Vec<(HeaderName, HeaderValue)>,
    /// Trust the certificate authorities in this PEM file for --url, beside the system's.
    /// Repeatable.
    #[arg(long, requires = "url", conflicts_with = "command", value_name = "FILE")]
    url_ca: Vec<PathBuf>,
    /// A Lambda runtime and its arguments, such as: python -m awslambdaric app.handler
    #[arg(last = true)]
    command: Vec<OsString>,
}

fn parse_window(text: &str) -> Result<Duration, UnitError> {
    let window = units::duration(text).map_err(UnitError::duration)?;
    if window > Duration::from_mins(5) {
        return Err(UnitError::OutOfRange("at most 5m"));
    }
    Ok(window)
}

fn parse_timeout(text: &str) -> Result<Duration, UnitError> {
    let timeout = units::duration(text).map_err(UnitError::duration)?;
    if timeout.is_zero() || timeout > Duration::from_hours(11) {
        return Err(UnitError::OutOfRange("more than 0s, and at most 11h"));
    }
    Ok(timeout)
}

/// Runs until SIGINT or SIGTERM, and then finishes the events that have begun. A second signal ends
/// it at once.
pub(crate) async fn run(options: &CommonOptions, run: RunOptions) -> Result<bool, Error> {
    let RunOptions { queue, batch_size, batch_window, concurrency, timeout, .. } = run;
    let target = run.url.map(|url| HttpTarget::new(url, run.headers, &run.url_ca));
    let target = target.transpose().map_err(|error| Error::InvalidArgument(error.to_string()))?;

    let client = endpoint::connect(&options.cluster).await?;
    let current = read_visibility_timeout(&client, &queue).await.map_err(Error::queue(&queue))?;
    let (updates, visibility_timeout) = watch::channel(current);
    tokio::spawn(follow_visibility_timeout(client.clone(), queue.clone(), updates));

    let region = std::env::var("AWS_REGION").unwrap_or_else(|_| DEFAULT_REGION.to_owned());
    let function =
        Arc::new(Function { name: queue.clone(), region: region.clone(), command: run.command });
    let mapping = Arc::new(Mapping {
        client,
        queue,
        region,
        batch_size: batch_size.into(),
        batch_window,
        timeout,
        visibility_timeout,
    });

    let (stop, stopping) = watch::channel(false);
    let mut workers = JoinSet::new();
    for _ in 0..concurrency {
        let handler = match &target {
            Some(target) => Handler::Service { target: target.clone(), has_answered: false },
            None => Handler::Process { function: Arc::clone(&function), runtime: None },
        };
        workers.spawn(Worker::new(Arc::clone(&mapping), handler, stopping.clone()).run());
    }

    note(&format!("handling the messages of queue {}; press Ctrl-C to stop", mapping.queue));
    supervise(workers, &stop).await
}

async fn read_visibility_timeout(
    client: &Client,
    queue: &str,
) -> Result<Duration, tercet_client::Error> {
    let attributes = client.get_queue(queue).await?.attributes.unwrap_or_default();
    Ok(Duration::from_secs(attributes.lease_s().into()))
}

/// Reads the queue's visibility timeout again and again. While the queue cannot be read, as in an
/// overload, the last value stays.
async fn follow_visibility_timeout(
    client: Client,
    queue: String,
    updates: watch::Sender<Duration>,
) {
    while !updates.is_closed() {
        tokio::time::sleep(SETTINGS_INTERVAL).await;
        if let Ok(current) = read_visibility_timeout(&client, &queue).await {
            updates.send_replace(current);
        }
    }
}

/// Waits for the workers. If one fails, the others are stopped as at a signal.
async fn supervise(
    mut workers: JoinSet<Result<(), Error>>,
    stop: &watch::Sender<bool>,
) -> Result<bool, Error> {
    let mut result = Ok(true);
    let mut first_signal_at: Option<Instant> = None;
    let mut signal = Box::pin(interruption());

    loop {
        tokio::select! {
            ended = workers.join_next() => {
                let Some(ended) = ended else { return result };
                if let Err(error) = ended.map_err(Error::call("a worker")).flatten() {
                    stop.send_replace(true);
                    result = result.and(Err(error));
                }
            }
            interrupted = &mut signal => {
                match first_signal_at {
                    Some(first) if Instant::now() > first + SIGNAL_ECHO_TIME => return Err(interrupted),
                    Some(_) => {}
                    None => note("stopping after the events that have begun"),
                }
                stop.send_replace(true);
                first_signal_at.get_or_insert_with(Instant::now);
                signal = Box::pin(interruption());
            }
        }
    }
}
