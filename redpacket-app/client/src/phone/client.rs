//! Sends a phone's request to one of the nodes, and repeats it until its outcome is known.
//!
//! Invariant: a refused call is never repeated, and a missing reply never counts as "not applied".

use std::sync::Arc;
use std::sync::atomic::{AtomicUsize, Ordering};
use std::time::Duration;

use bytes::Bytes;
use http::header::{AUTHORIZATION, CONTENT_TYPE, HOST};
use http::{Method, Request, StatusCode};
use http_body_util::{BodyExt as _, Full};
use hyper::body::Incoming;
use tercet_client::Backoff;
use tercet_tls::Connector;
use tokio::time::{Instant, sleep, timeout_at};

use super::connections::ConnectionPool;
use super::error::PhoneError;
use crate::endpoints::NoEndpoints;
use crate::limits::{
    BACKOFF_CAP, BACKOFF_FIRST, DEFAULT_PHONE_TIMEOUT, FIRST_ATTEMPT_TIMEOUT, MAX_CALL_TIMEOUT,
};

/// Makes the calls of phones. Clones share their connections.
///
/// Calls go to one node until it fails, and then to the next. A call is repeated with the same ids
/// until the server replies or refuses, or until its timeout. If its future is dropped, the outcome
/// is unknown.
///
/// A call fails if the server refuses it, or if no attempt gets a valid reply before the timeout.
/// Its `PhoneError` says whether it may have been applied.
#[derive(Clone, Debug)]
pub struct PhoneClient {
    nodes: Arc<[ConnectionPool]>,
    /// The index of the node in use, modulo the number of nodes.
    current: Arc<AtomicUsize>,
    timeout: Duration,
    has_retries: bool,
}

/// A request of the API.
pub(super) struct ApiRequest<'a> {
    pub(super) method: Method,
    /// With the query.
    pub(super) path: String,
    /// A session token, or the credential of a program.
    pub(super) token: Option<&'a str>,
    /// JSON. Empty for a `GET`.
    pub(super) body: Bytes,
    /// Whether the response is an event stream.
    pub(super) is_stream: bool,
}

/// The body of a response with the status 200.
pub(super) enum ApiResponse {
    Complete(Bytes),
    Stream(Incoming),
}

impl PhoneClient {
    /// A client of the nodes with these HTTP addresses (host:port). It connects on first use, with
    /// TLS if `connector` has certificates. Fails if there is no address.
    pub fn new(addresses: Vec<String>, connector: &Connector) -> Result<Self, NoEndpoints> {
        if addresses.is_empty() {
            return Err(NoEndpoints);
        }

        let nodes =
            addresses.into_iter().map(|address| ConnectionPool::new(address, connector.clone()));
        Ok(Self {
            nodes: nodes.collect(),
            current: Arc::default(),
            timeout: DEFAULT_PHONE_TIMEOUT,
            has_retries: true,
        })
    }

    /// A client whose calls go to the node with this index, modulo the number of nodes, until that
    /// node fails.
    #[must_use]
    pub fn starting_at(&self, node: usize) -> Self {
        Self { current: Arc::new(AtomicUsize::new(node)), ..self.clone() }
    }

    /// A client whose calls end after `timeout`, including their retries. The default is 30 s.
    #[must_use]
    pub fn with_timeout(&self, timeout: Duration) -> Self {
        Self { timeout: timeout.min(MAX_CALL_TIMEOUT), ..self.clone() }
    }

    /// A client that sends each request once. It turns to the next node only if one accepts no
    /// connection.
    #[must_use]
    pub fn without_retries(&self) -> Self {
        Self { has_retries: false, ..self.clone() }
    }

    pub(super) async fn send_request(
        &self,
        request: &ApiRequest<'_>,
    ) -> Result<ApiResponse, PhoneError> {
        let deadline = Instant::now() + self.timeout;
        if self.has_retries {
            self.send_until_known(request, deadline).await
        } else {
            self.send_once(request, deadline).await
        }
    }

    async fn send_once(
        &self,
        request: &ApiRequest<'_>,
        deadline: Instant,
    ) -> Result<ApiResponse, PhoneError> {
        let mut nodes_left = self.nodes.len();
        loop {
            let index = self.current.load(Ordering::Relaxed);
            nodes_left -= 1;
            match self.attempt(index, request, deadline).await {
                Err(PhoneError::NotSent { .. }) if nodes_left > 0 => self.leave_node(index),
                result => return result,
            }
        }
    }

    async fn send_until_known(
        &self,
        request: &ApiRequest<'_>,
        deadline: Instant,
    ) -> Result<ApiResponse, PhoneError> {
        let mut backoff = Backoff::new(BACKOFF_FIRST, BACKOFF_CAP);
        let mut attempt_timeout = FIRST_ATTEMPT_TIMEOUT;
        let mut may_have_happened = false;

        loop {
            let index = self.current.load(Ordering::Relaxed);
            let attempt_deadline = deadline.min(Instant::now() + attempt_timeout);
            let error = match self.attempt(index, request, attempt_deadline).await {
                Ok(response) => return Ok(response),
                Err(error) => error,
            };

            if error == PhoneError::TimedOut {
                attempt_timeout = MAX_CALL_TIMEOUT.min(2 * attempt_timeout);
            }
            let pause = match error {
                PhoneError::NotApplied { retry_after: Some(pause), .. } => pause,
                _ => backoff.pause(rand::random()),
            };
            let time_left = deadline.saturating_duration_since(Instant::now());
            if error.refusal().is_some() || pause >= time_left {
                return Err(if may_have_happened { error.after_unknown_attempt() } else { error });
            }

            may_have_happened |= error.may_have_happened();
            // A node that names a time for the retry keeps the caller's place in its waiting room,
            // so the retry goes to the same node.
            if !matches!(error, PhoneError::NotApplied { retry_after: Some(_), .. }) {
                self.leave_node(index);
            }
            sleep(pause).await;
        }
    }

    /// Fails over to the next node. If several calls fail on the same node, only the first advances
    /// the index. Otherwise the index could wrap around to the failed node again.
    fn leave_node(&self, index: usize) {
        let next = index.wrapping_add(1);
        let _ = self.current.compare_exchange(index, next, Ordering::Relaxed, Ordering::Relaxed);
    }

    async fn attempt(
        &self,
        index: usize,
        request: &ApiRequest<'_>,
        deadline: Instant,
    ) -> Result<ApiResponse, PhoneError> {
        let node = &self.nodes[index % self.nodes.len()];
        let encoded = request.encode(node.address()).map_err(PhoneError::not_sent)?;
        let mut connection = timeout_at(deadline, node.take())
            .await
            .map_err(|_| PhoneError::not_sent("no connection in time"))??;

        let response = timeout_at(deadline, connection.send(encoded))
            .await
            .map_err(|_| PhoneError::TimedOut)??;
        let status = response.status();
        if request.is_stream && status == StatusCode::OK {
            return Ok(ApiResponse::Stream(response.into_body()));
        }

        let body = timeout_at(deadline, response.into_body().collect())
            .await
            .map_err(|_| PhoneError::TimedOut)?
            .map_err(PhoneError::unknown)?
            .to_bytes();
        node.put_back(connection);

        if status == StatusCode::OK {
            Ok(ApiResponse::Complete(body))
        } else {
            Err(PhoneError::from_response(status, &body))
        }
    }
}

impl ApiRequest<'_> {
    fn encode(&self, host: &str) -> Result<Request<Full<Bytes>>, http::Error> {
        let mut request =
            Request::builder().method(&self.method).uri(&self.path).header(HOST, host);
        if let Some(token) = self.token {
            request = request.header(AUTHORIZATION, format!("Bearer {token}"));
        }
        if !self.body.is_empty() {
            request = request.header(CONTENT_TYPE, "application/json");
        }
        request.body(Full::new(self.body.clone()))
    }
}

#[cfg(test)]
mod tests {
    use tokio::io::{AsyncReadExt as _, AsyncWriteExt as _};
    use tokio::net::TcpListener;

    use super::*;

    const OK: (u16, &str) = (200, r#"{"sets":2,"can_top_up":false}"#);
    const REFUSED: (u16, &str) = (409, r#"{"outcome":"refused","refusal":7,"text":"no"}"#);
    const NOT_APPLIED: (u16, &str) = (503, r#"{"outcome":"not-applied","text":"starting"}"#);
    const BUSY: (u16, &str) =
        (429, r#"{"outcome":"not-applied","text":"busy","retry_after_ms":3600000}"#);
    const UNKNOWN: (u16, &str) = (504, r#"{"outcome":"unknown","text":"lost"}"#);
    const FROM_PROXY: (u16, &str) = (503, "no backend");

    /// A node that accepts one connection, and gives these responses on it.
    async fn node(responses: Vec<(u16, &'static str)>) -> String {
        let listener = TcpListener::bind("127.0.0.1:0").await.expect("a port is free");
        let address = listener.local_addr().expect("it has an address").to_string();
        tokio::spawn(async move {
            let (mut stream, _) = listener.accept().await.expect("the client connects");
            for (status, body) in responses {
                let mut request = Vec::new();
                while !request.ends_with(b"\r\n\r\n") {
                    let Ok(byte) = stream.read_u8().await else { return };
                    request.push(byte);
                }
                let response =
                    format!("HTTP/1.1 {status} \r\ncontent-length: {}\r\n\r\n{body}", body.len());
                stream.write_all(response.as_bytes()).await.expect("the client reads");
            }
            std::future::pending::<()>().await;
        });
        address
    }

    fn client(addresses: Vec<String>) -> PhoneClient {
        PhoneClient::new(addresses, &Connector::default()).expect("there is an address")
    }

    fn refused(may_have_happened: bool) -> PhoneError {
        PhoneError::Refused { number: 7, status: 409, text: "no".to_owned(), may_have_happened }
    }

    #[tokio::test]
    async fn call_is_repeated_on_one_connection_until_its_outcome_is_known() {
        let busy = PhoneError::NotApplied {
            reason: "busy".to_owned(),
            retry_after: Some(Duration::from_secs(3600)),
        };
        for (responses, expected) in [
            (vec![NOT_APPLIED, UNKNOWN, OK], Ok(2)),
            (vec![NOT_APPLIED, REFUSED, OK], Err(refused(false))),
            (vec![UNKNOWN, NOT_APPLIED, REFUSED], Err(refused(true))),
            (vec![FROM_PROXY, REFUSED], Err(refused(true))),
            (vec![BUSY, OK], Err(busy)),
            (vec![UNKNOWN, BUSY, OK], Err(PhoneError::unknown("busy"))),
        ] {
            let settings = client(vec![node(responses.clone()).await]).settings().await;
            assert_eq!(settings.map(|settings| settings.sets), expected, "{responses:?}");
        }
    }

    #[tokio::test]
    async fn without_retries_only_a_request_that_was_not_sent_goes_to_the_next_node() {
        let addresses = vec!["127.0.0.1:1".to_owned(), node(vec![UNKNOWN, OK]).await];
        let client = client(addresses).without_retries();
        assert_eq!(client.settings().await, Err(PhoneError::unknown("lost")));
        assert!(client.settings().await.is_ok());
        let silent = client.with_timeout(Duration::from_millis(50)).settings().await;
        assert_eq!(silent, Err(PhoneError::TimedOut));
    }
}
