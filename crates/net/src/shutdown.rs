//! The order in which a server ends its connections at SIGTERM.
//!
//! ```text
//!  serving ─> announced ──────────────> closing ─────────────────────────────> exit
//!             /readyz fails, and calls  HTTP and TCP accept no connections;
//!             are served as before      waits end; calls in flight finish
//! ```

use std::sync::Arc;
use std::time::Duration;

use http::header::CONNECTION;
use http::{HeaderValue, Response};
use tokio::sync::watch;
use tokio::time::{sleep, timeout};

use crate::limits::FINISH_TIMEOUT;

#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord)]
enum Phase {
    #[default]
    Serving,
    Announced,
    Closing,
}

/// The progress of a server's shutdown. Clones share it.
#[derive(Clone, Debug, Default)]
pub struct Shutdown(Arc<ShutdownState>);

#[derive(Debug, Default)]
struct ShutdownState {
    phase: watch::Sender<Phase>,
    /// Each [`InFlight`] is a receiver.
    in_flight: watch::Sender<()>,
}

/// A call or a connection for which the shutdown waits, until this value is dropped.
#[derive(Debug)]
pub struct InFlight {
    _receiver: watch::Receiver<()>,
}

impl Shutdown {
    /// Announces the shutdown, and gives load balancers `delay` to notice it.
    pub async fn announce(&self, delay: Duration) {
        tracing::info!("stopping: the node is not ready, and serves for another {delay:?}");
        self.0.phase.send_replace(Phase::Announced);
        sleep(delay).await;
    }

    /// Ends long polls and connections, and waits for a limited time until nothing is in flight.
    pub async fn close(&self) {
        self.0.phase.send_replace(Phase::Closing);
        if timeout(FINISH_TIMEOUT, self.0.in_flight.closed()).await.is_err() {
            let count = self.0.in_flight.receiver_count();
            tracing::warn!(count, "calls or connections did not end within {FINISH_TIMEOUT:?}");
        }
    }

    /// Makes [`Self::close`] wait for the returned value.
    #[must_use]
    pub fn track(&self) -> InFlight {
        InFlight { _receiver: self.0.in_flight.subscribe() }
    }

    /// Whether the server must report that it is not ready.
    #[must_use]
    pub fn is_announced(&self) -> bool {
        *self.0.phase.borrow() >= Phase::Announced
    }

    /// After the announcement, makes an HTTP response close its connection. A busy client then
    /// reconnects elsewhere in time, and sends no request on a connection that is just being
    /// closed.
    pub fn mark_response<B>(&self, mut response: Response<B>) -> Response<B> {
        if self.is_announced() {
            response.headers_mut().insert(CONNECTION, HeaderValue::from_static("close"));
        }
        response
    }

    /// Whether the server has begun to end its long polls and connections.
    #[must_use]
    pub fn is_closing(&self) -> bool {
        *self.0.phase.borrow() >= Phase::Closing
    }

    /// Completes when [`Self::is_announced`] becomes true.
    pub fn announced(&self) -> impl Future<Output = ()> + Send + use<> {
        self.clone().reached(Phase::Announced)
    }

    /// Completes when [`Self::is_closing`] becomes true.
    pub fn closing(&self) -> impl Future<Output = ()> + Send + use<> {
        self.clone().reached(Phase::Closing)
    }

    async fn reached(self, phase: Phase) {
        // Cannot fail: `self` has the sender.
        let _ = self.0.phase.subscribe().wait_for(|current| *current >= phase).await;
    }
}
