//! Fails a write that is blocked for too long.

use std::future::Future as _;
use std::io::{Error, ErrorKind};
use std::pin::Pin;
use std::task::{Context, Poll, ready};
use std::time::Duration;

use tokio::time::{Sleep, sleep};

/// Timeout of a blocked write.
#[derive(Debug)]
pub(crate) struct WriteTimeout {
    timeout: Duration,
    deadline: Option<Pin<Box<Sleep>>>,
}

impl WriteTimeout {
    /// A blocked write fails after `timeout`.
    pub(crate) const fn new(timeout: Duration) -> Self {
        Self { timeout, deadline: None }
    }

    /// Returns the outcome of a write, or a timeout if it has been pending for too long.
    pub(crate) fn check<T>(
        &mut self,
        outcome: Poll<Result<T, Error>>,
        context: &mut Context<'_>,
    ) -> Poll<Result<T, Error>> {
        if outcome.is_ready() {
            self.deadline = None;
            return outcome;
        }

        let timeout = self.timeout;
        let deadline = self.deadline.get_or_insert_with(|| Box::pin(sleep(timeout)));
        ready!(deadline.as_mut().poll(context));
        Poll::Ready(Err(Error::from(ErrorKind::TimedOut)))
    }
}
