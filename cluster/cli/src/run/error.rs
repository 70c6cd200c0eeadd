//! Why a handler is not ready, or has failed a whole event.

use std::ffi::OsString;
use std::io;
use std::process::ExitStatus;
use std::time::Duration;

use axum::http::StatusCode;
use bytes::Bytes;

use crate::http_client::HttpError;

/// A failure of a handler. In the texts, "it" is the handler.
#[derive(Debug, thiserror::Error)]
pub(super) enum HandlerError {
    #[error("it has timed out after {}", humantime::format_duration(*.0))]
    TimedOut(Duration),

    // The start of a process.
    #[error("cannot listen on loopback: {0}")]
    Listen(io::Error),
    #[error("there is no command")]
    NoCommand,
    #[error("cannot start {}: {source}", program.display())]
    Spawn { program: OsString, source: io::Error },
    /// It has the process's own description of the error.
    #[error("it cannot be loaded: {0}")]
    InitFailed(String),
    #[error("it has not asked for an event within a minute; is it a Lambda runtime?")]
    NeverAsked,

    // A running process.
    #[error("it has not asked for an event")]
    NotIdle,
    #[error("it has closed its connection")]
    Disconnected,
    #[error("it has asked for the next event without a response")]
    ResponseSkipped,
    /// It has the process's own description of the error.
    #[error("{0}")]
    Raised(String),
    #[error("its process has ended with {0}")]
    Exited(ExitStatus),
    #[error("its process is lost: {0}")]
    Lost(io::Error),

    // An HTTP service.
    #[error("it accepts no connection")]
    NoConnection,
    #[error(transparent)]
    Http(#[from] HttpError),
    #[error("it has answered {0}")]
    Status(StatusCode),
    #[error("it has reported an error: {:.300}", String::from_utf8_lossy(.0))]
    ErrorResponse(Bytes),

    // The response to an event.
    #[error("its response is no valid JSON: {0}")]
    ResponseNotJson(serde_json::Error),
    #[error("batchItemFailures is no list")]
    FailuresNotList,
    #[error("an itemIdentifier in batchItemFailures is no messageId of the event")]
    UnknownItem,
}
