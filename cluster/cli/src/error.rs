//! Why a command failed, in one line for the operator. A negative result ("not healthy") is an exit
//! code, not an error.

use std::io;
use std::path::{Path, PathBuf};

use tercet_proto::outcome::{DEAD_LETTER_QUEUE_MISSING, NAME_UNKNOWN, Outcome, outcome_of};

/// An error of a library or of another crate, which a command only prints.
pub type Cause = Box<dyn std::error::Error + Send + Sync>;

/// Why a command failed.
#[derive(Debug, thiserror::Error)]
pub enum Error {
    /// The directory has no cluster.json.
    #[error("no cluster in {0}; name the folder of yours with --dir, or start one with: tercet dev up --dir {0}", dir.display())]
    NoCluster {
        /// The directory.
        dir: PathBuf,
    },
    /// The command works only on a local cluster, and another one is selected.
    #[error("this command needs a local cluster: name its directory with --dir")]
    NotLocal,
    /// `dev up` while the cluster is running.
    #[error("the cluster in {} is already running (node {node}, pid {pid})", dir.display())]
    ClusterRunning {
        /// The directory.
        dir: PathBuf,
        /// A running node.
        node: String,
        /// Its process.
        pid: u32,
    },
    /// The cluster has no node of that name.
    #[error("node {node:?} not found; the nodes are: {known}")]
    NodeNotFound {
        /// The given name.
        node: String,
        /// The names of all nodes.
        known: String,
    },
    /// The node is not running.
    #[error("node {node} is not running; start it with: tercet dev start {node}")]
    NodeNotRunning {
        /// The node.
        node: String,
    },
    /// The node is running.
    #[error(
        "node {node} is already running (pid {pid}); if you have just stopped it, try again in a moment"
    )]
    NodeRunning {
        /// The node.
        node: String,
        /// Its process.
        pid: u32,
    },
    /// The process of a killed node still has its files open.
    #[error("node {node} was killed, and its process has not ended yet (pid {pid})")]
    NodeStillExiting {
        /// The node.
        node: String,
        /// Its process.
        pid: u32,
    },
    /// The shard has no leader.
    #[error("{shard} has no leader")]
    NoLeader {
        /// The shard.
        shard: &'static str,
    },
    /// A node did not become ready.
    #[error("node {node} {what}; the end of its log:\n{tail}")]
    NotReady {
        /// The node.
        node: String,
        /// What happened instead.
        what: String,
        /// The last lines of its log.
        tail: String,
    },
    /// No node of the payment server is known. Such nodes cannot be discovered through queue nodes.
    #[error("no app node is known; name one with --server, or start a local cluster with --app")]
    NoApp,
    /// A server has refused a value from the command line.
    #[error("{0}")]
    InvalidArgument(String),
    /// A call to the cluster failed.
    #[error("{what}: {reason}")]
    Call {
        /// The call.
        what: String,
        /// The reason.
        reason: String,
    },
    /// An operation of the operating system failed.
    #[error("{what}: {source}")]
    Io {
        /// The file or the operation.
        what: String,
        /// The cause.
        source: io::Error,
    },
    /// The command was interrupted.
    #[error("interrupted")]
    Interrupted,
    /// A library or another crate has failed, and its error says all that the operator needs.
    #[error(transparent)]
    Cause(Cause),
    /// Any other reason, as a sentence for the operator. No code looks at it.
    #[error("{0}")]
    Other(String),
}

impl Error {
    /// For `map_err`: an error that is printed as it is.
    pub fn from_cause(cause: impl Into<Cause>) -> Self {
        Self::Cause(cause.into())
    }

    /// For `map_err`: a failed gRPC call about `what`.
    pub fn status(what: &str) -> impl Fn(tonic::Status) -> Self + Copy {
        move |status| Self::Call { what: what.to_owned(), reason: status.message().to_owned() }
    }

    /// For `map_err`: a failed gRPC call that changes `what`. The error says so if the change may
    /// have been made.
    pub(crate) fn change(what: &str) -> impl Fn(tonic::Status) -> Self + Copy {
        move |status| {
            let mut reason = status.message().to_owned();
            if matches!(outcome_of(&status), Outcome::Unknown(_)) {
                reason.push_str("; the outcome is unknown, so the change may have been made");
            }
            Self::Call { what: what.to_owned(), reason }
        }
    }

    /// For `map_err`: a step has failed after a change was made, which `done` describes. Without
    /// this, the error would read as if the change itself had failed.
    pub fn after(done: &str) -> impl FnOnce(Self) -> Self + use<> {
        let done = done.to_owned();
        move |error| Self::Other(format!("{done}, but a later step has failed: {error}"))
    }

    /// For `map_err`: a failed operation on a file.
    pub fn on(path: &Path) -> impl FnOnce(io::Error) -> Self + use<> {
        let what = path.display().to_string();
        |source| Self::Io { what, source }
    }

    /// For `map_err`: a failed call.
    pub fn call<E: ToString>(what: &str) -> impl FnOnce(E) -> Self + use<E> {
        let what = what.to_owned();
        move |error| Self::Call { what, reason: error.to_string() }
    }

    /// For `map_err`: a failed call about a queue.
    pub(crate) fn queue(name: &str) -> impl FnOnce(tercet_client::Error) -> Self + use<> {
        Self::of_queue_or_topic("queue", name)
    }

    /// For `map_err`: a failed call about a topic.
    pub(crate) fn topic(name: &str) -> impl FnOnce(tercet_client::Error) -> Self + use<> {
        Self::of_queue_or_topic("topic", name)
    }

    fn of_queue_or_topic(
        kind: &'static str,
        name: &str,
    ) -> impl FnOnce(tercet_client::Error) -> Self + use<> {
        let name = name.to_owned();
        move |error| {
            Self::Other(match error {
                tercet_client::Error::Refused { number: NAME_UNKNOWN, .. } => format!(
                    "{kind} {name:?} not found; create it with: tercet {kind} create {name}"
                ),
                tercet_client::Error::Refused { number: DEAD_LETTER_QUEUE_MISSING, text } => {
                    format!("{kind} {name:?}: {text}; create it with: tercet queue create NAME")
                }
                tercet_client::Error::Refused { text, .. } => format!("{kind} {name:?}: {text}"),
                error => format!("{kind} {name:?}: {error}"),
            })
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_error_for_an_unknown_queue_shows_the_command_that_creates_it() {
        let refused = |number| tercet_client::Error::Refused { number, text: "is full".to_owned() };
        let error = Error::queue("orders")(refused(NAME_UNKNOWN)).to_string();
        assert_eq!(
            error,
            r#"queue "orders" not found; create it with: tercet queue create orders"#
        );
        assert_eq!(Error::topic("news")(refused(7)).to_string(), r#"topic "news": is full"#);
        let error = Error::topic("news")(refused(DEAD_LETTER_QUEUE_MISSING)).to_string();
        assert!(error.ends_with("; create it with: tercet queue create NAME"), "{error}");
    }
}
