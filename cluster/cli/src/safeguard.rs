//! Keeps a command from acting on the wrong cluster. `target` selects the cluster, and refuses to
//! guess. Here a command that changes something says which cluster that is, and is refused if a
//! protected context was not named on its command line. The commands that it suggests act on the
//! same cluster.

use std::sync::{Mutex, OnceLock, PoisonError};

use clap::ArgMatches;

use crate::context::SavedContext;
use crate::error::Error;
use crate::output::note;

/// The last words of the commands that change nothing. Any other command counts as a change.
const READING_COMMANDS: [&str; 17] = [
    "audit",
    "check-stop",
    "describe",
    "export",
    "inflows",
    "inspect",
    "list",
    "peek",
    "replicas",
    "search",
    "settings",
    "show",
    "statement",
    "status",
    "support-bundle",
    "tail",
    "verify",
];

/// What a command does to its cluster.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Effect {
    /// It only reads.
    Reads,
    /// It may change something. A receive does, because it hides messages from their consumers.
    Changes,
}

impl Effect {
    /// The effect of a parsed command line.
    #[must_use]
    pub fn of(mut matches: &ArgMatches) -> Self {
        let mut last_word = "";
        while let Some((word, inner)) = matches.subcommand() {
            last_word = word;
            matches = inner;
        }

        let is_dry_run = matches!(matches.try_get_one::<bool>("dry_run"), Ok(Some(true)));
        // The dry run of a redrive is a job in the cluster, but it moves nothing.
        if is_dry_run || READING_COMMANDS.contains(&last_word) {
            Self::Reads
        } else {
            Self::Changes
        }
    }
}

// A process runs one command, which talks to one cluster.
static EFFECT: OnceLock<Effect> = OnceLock::new();
static CLUSTER_NAME: OnceLock<String> = OnceLock::new();
static FLAGS_OF_HINTS: OnceLock<String> = OnceLock::new();
static HOSTS_OF_URLS: Mutex<Vec<String>> = Mutex::new(Vec::new());

/// These commands do not act on the selected cluster.
const LOCAL_COMMANDS: [&str; 5] = ["context", "dev", "install", "cluster init", "cluster bundle"];

/// Called once, before the command runs.
pub(crate) fn set_effect(effect: Effect) {
    let _ = EFFECT.set(effect);
}

fn is_change() -> bool {
    EFFECT.get() == Some(&Effect::Changes)
}

/// Fails if the command changes something. Such a command must name the protected context `name`
/// with `--context`.
pub(crate) fn check_implied_protected_context(name: &str) -> Result<(), Error> {
    if is_change() {
        return Err(Error::Other(format!(
            "the context {name} is protected, so nothing was changed; if you mean that cluster, \
             repeat the command with --context {name}"
        )));
    }
    Ok(())
}

/// Remembers the selected cluster, and names it before a change. Only the first call has an effect.
pub(crate) fn announce(name: String) {
    CLUSTER_NAME.get_or_init(|| {
        if is_change() {
            note(&format!("cluster: {name}"));
        }
        name
    });
}

/// The name of the cluster, once it is selected.
pub(crate) fn cluster_name() -> Option<&'static str> {
    CLUSTER_NAME.get().map(String::as_str)
}

/// Notes the host of a queue's URL on the command line.
pub(crate) fn note_host_of_url(host: &str) {
    HOSTS_OF_URLS.lock().unwrap_or_else(PoisonError::into_inner).push(host.to_ascii_lowercase());
}

/// Fails if a URL on the command line may belong to another cluster than the implied context
/// `name`.
pub(crate) fn check_urls(name: &str, context: &SavedContext) -> Result<(), Error> {
    let hosts = HOSTS_OF_URLS.lock().unwrap_or_else(PoisonError::into_inner);
    match hosts.iter().find(|host| !context.is_at(host)) {
        Some(host) => Err(Error::Other(format!(
            "the URL names {host}, which may be another cluster than the context {name}; choose the \
             cluster with --context or --server"
        ))),
        None => Ok(()),
    }
}

/// Sets the flags without which a suggested command would act on another cluster.
pub(crate) fn set_flags_of_hints(flags: String) {
    let _ = FLAGS_OF_HINTS.set(flags);
}

/// Makes the commands that `text` suggests act on the selected cluster.
pub(crate) fn with_cluster_in_hints(text: &str) -> String {
    add_flags(text, FLAGS_OF_HINTS.get().map_or("", String::as_str))
}

/// Adds flags to each command of `tercet` that begins the text, or follows a colon or a backtick.
/// They follow the program's name, because it is not known where a command ends.
pub(crate) fn add_flags(text: &str, flags: &str) -> String {
    let mut parts = text.split("tercet ");
    let mut result = parts.next().unwrap_or_default().to_owned();

    for part in parts {
        let is_command = result.is_empty() || result.ends_with(": ") || result.ends_with('`');
        let is_local = LOCAL_COMMANDS.iter().any(|command| part.starts_with(command));
        let has_cluster = ["--context", "--server", "--dir"].iter().any(|flag| part.contains(flag));

        result.push_str("tercet ");
        if is_command && !is_local && !has_cluster && !flags.is_empty() {
            result.push_str(flags);
            result.push(' ');
        }
        result.push_str(part);
    }
    result
}
