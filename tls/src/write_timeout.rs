//! Fails a write that is blocked for too long.

use std::future::Future as _;
use std::io::{Error, ErrorKind};
use std::pin::Pin;
use std::task::{Context, Poll, ready};
use std::time::Duration;

use tokio::time::{Sleep, sleep};

/// Timeout of a blocked write.
#[derive(Debug)]
pub struct WriteTimeout {
    timeout: Duration,
    end: Option<Pin<Box<Sleep>>>,
}

impl WriteTimeout {
    /// `timeout`: time after which a blocked write fails.
    #[must_use]
    pub const fn new(timeout: Duration) -> Self {
        Self { timeout, end: None }
    }

    /// Returns the outcome of a write, or a timeout if it has been pending for too long.
    pub fn timed<T>(
        &mut self,
        outcome: Poll<Result<T, Error>>,
        context: &mut Context<'_>,
    ) -> Poll<Result<T, Error>> {
        if outcome.is_ready() {
            self.end = None;
            return outcome;
        }
        let timeout = self.timeout;
        let end = self.end.get_or_insert_with(|| Box::pin(sleep(timeout)));
        ready!(end.as_mut().poll(context));
        Poll::Ready(Err(Error::from(ErrorKind::TimedOut)))
    }
}
