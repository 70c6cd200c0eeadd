//! The HTTP address of a node: one function decides which protocol answers a request.
//!
//! ```text
//!  request ─> guard ─┬─> SQS and SNS
//!                    └─> router: CMQ, the console, probes and metrics
//! ```

use std::sync::Arc;

use axum::Router;
use axum::extract::Request;
use axum::response::Response;
use futures::FutureExt as _;
use tercet_net::{Acceptor, ConnectionLimiter, Incoming, Shutdown, TcpListener};

use super::http::{Checked, Guard, HttpConnection};
use super::limits::CONNECTION_TIMEOUTS;
use super::sqs::Sqs;

/// All protocols of the HTTP address.
pub(crate) struct HttpApi {
    pub(crate) guard: Guard,
    pub(crate) sqs: Sqs,
    pub(crate) others: Router,
}

impl HttpApi {
    /// Accepts and serves connections until the shutdown.
    pub(crate) async fn serve(
        self,
        listener: TcpListener,
        acceptor: Acceptor,
        limiter: ConnectionLimiter,
        shutdown: Shutdown,
    ) {
        let incoming = Incoming::new(listener, acceptor, limiter, CONNECTION_TIMEOUTS);
        let api = Arc::new(self);

        let served = incoming.serve_each(&shutdown, |stream| {
            let api = Arc::clone(&api);
            let shutdown = shutdown.clone();
            async move {
                let connection = HttpConnection::new(stream.peer().clone());
                let respond = |request| api.respond(&connection, request);
                connection.serve(stream, respond, &shutdown).await;
            }
        });
        served.await;
    }

    /// Answers one request. The futures are boxed, so that the task of an idle connection does not
    /// reserve the memory of a request.
    pub(super) fn respond<'a>(
        &'a self,
        connection: &'a HttpConnection,
        mut request: Request,
    ) -> impl Future<Output = Response> + Send + 'a {
        let Checked { cors, early_response } = self.guard.check(connection, &mut request);
        let response = match early_response {
            Some(response) => std::future::ready(response).boxed(),
            None if Sqs::recognizes(&request) => self.sqs.serve(connection, request).boxed(),
            None => self.route(connection, request).boxed(),
        };
        response.map(|response| self.guard.finish(connection, cors, response))
    }

    /// Routes a request whose head does not show that it is for SQS.
    async fn route(&self, connection: &HttpConnection, request: Request) -> Response {
        match self.sqs.recognize_unsigned(connection, request).await {
            Ok(request) => self.sqs.serve(connection, request).boxed().await,
            Err(request) => connection.route(&self.others, request).await,
        }
    }
}
