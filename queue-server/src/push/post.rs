//! Sends POSTs to subscribers, over pooled connections. Only the status of a response counts.
//!
//! Redirects are not followed.

use std::collections::BTreeMap;
use std::error::Error as _;
use std::sync::Arc;
use std::time::Duration;

use base64::Engine as _;
use base64::prelude::BASE64_STANDARD;
use bytes::Bytes;
use http::header::{AUTHORIZATION, CONNECTION, HOST};
use http::{HeaderValue, Request, Response, Uri};
use http_body_util::{BodyExt as _, Full, Limited};
use hyper::body::Incoming;
use hyper_util::client::legacy::{self, Client};
use hyper_util::rt::TokioTimer;
use parking_lot::Mutex;
use percent_encoding::percent_decode_str;
use tokio::time::timeout;

use super::address_filter::AddressFilter;
use super::connector::Connector;
use super::destinations::Destinations;
use super::error::PostError;
use super::notification::Post;
use super::resolver::Resolver;
use super::tls_client::TlsClient;

/// The timeout of a push from name resolution to the response. CMQ uses about 15 s.
pub(super) const POST_TIMEOUT: Duration = Duration::from_secs(15);
/// The limit for the head of a response. A longer body is not read, and its connection is closed.
const MAX_RESPONSE_BYTES: usize = 16 * 1024;
/// How long a push waits for the body of its response, in order to keep the connection.
const BODY_TIMEOUT: Duration = Duration::from_millis(200);
/// How long an unused connection stays open. It is less than the 2 s of Gunicorn and the 5 s of
/// Node.js and Apache, so that no push uses a connection that the subscriber is just closing.
const IDLE_TIMEOUT: Duration = Duration::from_millis(1_500);
/// While more connections are open, each is closed after its push.
const MAX_KEPT_CONNECTIONS: usize = 512;
/// The most clients that are cached, one for each list of destinations.
const MAX_RESTRICTED_CLIENTS: usize = 32;

/// The HTTP client of a node. Clones share its connections.
#[derive(Clone)]
pub(crate) struct PushClient {
    pooled: Client<Connector, Full<Bytes>>,
    /// Opens a connection for each request.
    unpooled: Client<Connector, Full<Bytes>>,
    connector: Connector,
    /// Topics with listed destinations share no connection with others.
    restricted: Arc<Mutex<BTreeMap<Destinations, Self>>>,
}

/// Runs the tasks of the client's connections.
#[derive(Clone, Copy)]
struct Executor;

impl<F: Future<Output: Send> + Send + 'static> hyper::rt::Executor<F> for Executor {
    fn execute(&self, future: F) {
        tercet_runtime::spawn(future);
    }
}

impl PushClient {
    pub(super) fn new(filter: AddressFilter, tls: TlsClient, resolver: Resolver) -> Self {
        Self::over(Connector::new(filter, tls, resolver))
    }

    /// The client for a topic with these destinations.
    pub(super) fn restricted_to(&self, destinations: Destinations) -> Self {
        if !destinations.are_listed() {
            return self.clone();
        }

        let mut clients = self.restricted.lock();
        if clients.len() >= MAX_RESTRICTED_CLIENTS && !clients.contains_key(&destinations) {
            clients.pop_first();
        }

        let client = clients.entry(destinations).or_insert_with_key(|destinations| {
            Self::over(self.connector.restricted_to(destinations.clone()))
        });
        client.clone()
    }

    fn over(connector: Connector) -> Self {
        let mut builder = Client::builder(Executor);
        builder
            .pool_timer(TokioTimer::new())
            .pool_idle_timeout(IDLE_TIMEOUT)
            .http1_max_buf_size(MAX_RESPONSE_BYTES);

        let pooled = builder.build(connector.clone());
        let unpooled = builder.pool_max_idle_per_host(0).build(connector.clone());
        Self { pooled, unpooled, connector, restricted: Arc::default() }
    }

    /// Succeeds if the subscriber responds with 2xx.
    pub(super) async fn post(&self, endpoint: &str, content: Post) -> Result<(), PostError> {
        let uri: Uri = endpoint.parse().map_err(|_| PostError::InvalidUrl)?;
        let mut request = build_request(&uri, content)?;
        if self.connector.open_connections() > MAX_KEPT_CONNECTIONS {
            request.headers_mut().insert(CONNECTION, HeaderValue::from_static("close"));
        }

        let response = timeout(POST_TIMEOUT, self.send(request)).await;
        let response = response.map_err(|_| PostError::TimedOut)?.map_err(|it| post_error(&it))?;
        let status = response.status();

        // The body is read only so that the connection can be reused.
        let body = Limited::new(response.into_body(), MAX_RESPONSE_BYTES);
        let _ = timeout(BODY_TIMEOUT, body.collect()).await;

        if status.is_success() { Ok(()) } else { Err(PostError::Status(status.as_u16())) }
    }

    /// A subscriber may close a kept connection at any time. That is no failure of a push, so the
    /// request is repeated once, on a new connection.
    async fn send(
        &self,
        request: Request<Full<Bytes>>,
    ) -> Result<Response<Incoming>, legacy::Error> {
        match self.pooled.request(request.clone()).await {
            Err(error) if is_closed_connection(&error) => self.unpooled.request(request).await,
            result => result,
        }
    }
}

/// Whether a connection was open, and has ended without a response.
fn is_closed_connection(error: &legacy::Error) -> bool {
    let cause = error.source().and_then(|cause| cause.downcast_ref::<hyper::Error>());
    !error.is_connect() && cause.is_none_or(|cause| !cause.is_parse())
}

fn post_error(error: &legacy::Error) -> PostError {
    let cause = error.source().unwrap_or(error);
    match cause.downcast_ref::<PostError>() {
        Some(of_connector) => of_connector.clone(),
        None => PostError::Unreachable(cause.to_string()),
    }
}

fn build_request(
    uri: &Uri,
    Post { headers, body }: Post,
) -> Result<Request<Full<Bytes>>, PostError> {
    let authority = uri.authority().ok_or(PostError::InvalidUrl)?.as_str();
    let (user, host) = authority.rsplit_once('@').unwrap_or(("", authority));
    // Unlike `as_str`, `to_string` adds the slash that a URL such as `http://host?query` lacks.
    let path = uri.path_and_query().map_or_else(|| "/".to_owned(), ToString::to_string);
    let scheme = uri.scheme_str().ok_or(PostError::InvalidUrl)?;

    let mut request = Request::post(format!("{scheme}://{host}{path}")).header(HOST, host);
    if !user.is_empty() {
        request = request.header(AUTHORIZATION, basic_authorization(user));
    }
    for (name, value) in headers {
        request = request.header(name, value);
    }

    request.body(Full::new(body)).map_err(|_| PostError::InvalidUrl)
}

/// The header for the part `USER[:PASSWORD]` of a URL.
fn basic_authorization(user: &str) -> String {
    let mut credentials: Vec<u8> = percent_decode_str(user).collect();
    if !user.contains(':') {
        credentials.push(b':');
    }
    format!("Basic {}", BASE64_STANDARD.encode(credentials))
}

#[cfg(test)]
mod tests {
    use std::sync::atomic::{AtomicUsize, Ordering};

    use futures::future::join_all;
    use tokio::io::{AsyncReadExt as _, AsyncWriteExt as _};
    use tokio::net::{TcpListener, UdpSocket};

    use super::*;
    use crate::config::PushAllow;

    fn client(resolver: Resolver) -> PushClient {
        let tls = TlsClient::new(&[]).expect("there is no file to read");
        PushClient::new(AddressFilter::new(&[PushAllow::Loopback]), tls, resolver)
    }

    /// Starts a subscriber with one answer to all requests. Returns its URL and its connections.
    async fn start_subscriber(answer: String) -> (String, Arc<AtomicUsize>) {
        let listener = TcpListener::bind("127.0.0.1:0").await.expect("a port is free");
        let url = format!("http://{}/", listener.local_addr().expect("it has an address"));
        let connections = Arc::new(AtomicUsize::new(0));
        let counter = Arc::clone(&connections);
        tokio::spawn(async move {
            while let Ok((mut stream, _)) = listener.accept().await {
                counter.fetch_add(1, Ordering::Relaxed);
                let answer = answer.clone();
                tokio::spawn(async move {
                    while stream.read(&mut [0; 4096]).await.is_ok_and(|bytes| bytes > 0) {
                        let _ = stream.write_all(answer.as_bytes()).await;
                    }
                });
            }
        });
        (url, connections)
    }

    #[tokio::test]
    async fn pushes_share_their_connections() {
        let answer = "HTTP/1.1 200 OK\r\ncontent-length: 2\r\n\r\nok".to_owned();
        let (url, connections) = start_subscriber(answer).await;
        let client = client(Resolver::default());
        for _ in 0..50 {
            client.post(&url, Post::default()).await.expect("the subscriber accepts it");
        }
        // A connection returns to the pool a moment after its response.
        assert!(connections.load(Ordering::Relaxed) <= 5, "{connections:?}");
    }

    #[tokio::test]
    async fn a_subscriber_that_closes_its_connections_unannounced_gets_each_push() {
        let listener = TcpListener::bind("127.0.0.1:0").await.expect("a port is free");
        let url = format!("http://{}/", listener.local_addr().expect("it has an address"));
        tokio::spawn(async move {
            while let Ok((mut stream, _)) = listener.accept().await {
                tokio::spawn(async move {
                    let _ = stream.read(&mut [0; 4096]).await;
                    let _ = stream.write_all(b"HTTP/1.1 204 No Content\r\n\r\n").await;
                    // It closes just when the next request arrives.
                    let _ = stream.read(&mut [0; 4096]).await;
                });
            }
        });
        let client = client(Resolver::default());
        for _ in 0..20 {
            client.post(&url, Post::default()).await.expect("the subscriber accepts it");
        }
    }

    #[tokio::test]
    async fn a_response_is_read_only_up_to_a_limit() {
        let padding = "x".repeat(4 * MAX_RESPONSE_BYTES);
        for (answer, is_delivered) in [
            (format!("HTTP/1.1 200 OK\r\nx-long: {padding}\r\ncontent-length: 0\r\n\r\n"), false),
            (format!("HTTP/1.1 200 OK\r\ncontent-length: 999999999\r\n\r\n{padding}"), true),
            ("HTTP/1.1 200 OK\r\ncontent-length: 9\r\n\r\nnever".to_owned(), true),
        ] {
            let (url, _) = start_subscriber(answer).await;
            let posted = client(Resolver::default()).post(&url, Post::default()).await;
            assert_eq!(posted.is_ok(), is_delivered, "{posted:?}");
        }
    }

    #[test]
    fn a_name_server_that_is_down_takes_no_thread_and_delays_no_other_subscriber() {
        let mut builder = tokio::runtime::Builder::new_multi_thread();
        let runtime = builder.max_blocking_threads(1).enable_all().build().expect("it starts");
        runtime.block_on(async {
            let silent = UdpSocket::bind("127.0.0.1:0").await.expect("a port is free");
            let client = client(Resolver::with_name_server(silent.local_addr().expect("bound")));
            let (url, _) = start_subscriber("HTTP/1.1 204 No Content\r\n\r\n".to_owned()).await;
            let hanging =
                (0..600).map(|_| client.post("http://hook.example.com/", Post::default()));
            let others = async {
                silent.recv(&mut [0; 512]).await.expect("the name is looked up");
                tercet_runtime::run_blocking(|| ()).await.expect("storage has its thread");
                client.post(&url, Post::default()).await.expect("the subscriber accepts it");
            };
            tokio::select! {
                _ = join_all(hanging) => panic!("the others have waited for the name server"),
                () = others => {}
            }
            let queries = std::iter::from_fn(|| silent.try_recv(&mut [0; 512]).ok()).count();
            assert!(queries < 30, "{queries} queries for one name");
        });
    }

    #[test]
    fn a_url_becomes_the_target_the_host_and_the_credentials() {
        for (url, target, authorization) in [
            ("http://h", "/", None),
            ("http://h?a=1", "/?a=1", None),
            ("http://u:p%40@h/p?a=1", "/p?a=1", Some("Basic dTpwQA==")),
        ] {
            let uri: Uri = url.parse().expect("the URL is valid");
            let request = build_request(&uri, Post::default()).expect("the request is valid");
            let header = |name| request.headers().get(name).and_then(|value| value.to_str().ok());
            assert_eq!(request.uri().to_string(), format!("http://h{target}"), "{url}");
            assert_eq!((header(HOST), header(AUTHORIZATION)), (Some("h"), authorization), "{url}");
        }
    }
}
