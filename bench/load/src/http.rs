//! A client of HTTP/1.1 that costs little enough that the servers are what gets measured. The
//! caller encodes the request, and each call in flight has a keep-alive connection of its own.

use std::ops::Range;
use std::time::{Duration, Instant};
use std::{fmt, io};

use bytes::Bytes;
use parking_lot::Mutex;
use tercet_tls::{Connector, Protocol, Stream};
use tokio::io::{AsyncReadExt as _, AsyncWriteExt as _};
use tokio::time::timeout;

/// An idle connection is not used after this time, because an app node closes it after 20 s.
const MAX_IDLE: Duration = Duration::from_secs(15);
const MAX_RESPONSE_HEADERS: usize = 32;
/// Room for the first read of a response. One message of 1 KiB fits.
const FIRST_READ_BYTES: usize = 4096;

type Connection = Box<dyn Stream>;

/// A complete response.
#[derive(Clone, Debug)]
pub struct HttpResponse {
    /// The status code.
    pub status: u16,
    /// The body.
    pub body: Bytes,
}

/// Why a request has no response.
#[derive(Debug)]
pub enum HttpError {
    /// There was no connection, so the request has no effect.
    NotSent(io::Error),
    /// The response did not arrive in time.
    TimedOut,
    /// The connection broke, or the response is invalid.
    Broken(io::Error),
}

impl fmt::Display for HttpError {
    fn fmt(&self, formatter: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::NotSent(error) => write!(formatter, "cannot connect: {error}"),
            Self::TimedOut => formatter.write_str("no response in time"),
            Self::Broken(error) => error.fmt(formatter),
        }
    }
}

/// The connections to one address.
pub struct ConnectionPool {
    address: String,
    /// Connections with the time of their last use, the most recent one last.
    idle: Mutex<Vec<(Connection, Instant)>>,
}

impl fmt::Debug for ConnectionPool {
    fn fmt(&self, formatter: &mut fmt::Formatter<'_>) -> fmt::Result {
        formatter.debug_tuple("ConnectionPool").field(&self.address).finish()
    }
}

impl ConnectionPool {
    /// A pool without connections.
    #[must_use]
    pub fn new(address: String) -> Self {
        Self { address, idle: Mutex::default() }
    }

    /// The server's host and port.
    pub fn address(&self) -> &str {
        &self.address
    }

    /// Sends an encoded request once. Connecting may take `limit`, and the response `limit` plus
    /// `wait`, the time for which a long poll may wait.
    pub async fn call(
        &self,
        connector: &Connector,
        request: &str,
        limit: Duration,
        wait: Duration,
    ) -> Result<HttpResponse, HttpError> {
        let idle = self.idle.lock().pop().filter(|(_, used)| used.elapsed() < MAX_IDLE);
        let mut stream = match idle {
            Some((stream, _)) => stream,
            None => {
                let connected = timeout(limit, connect(connector, &self.address)).await;
                connected.unwrap_or_else(|late| Err(late.into())).map_err(HttpError::NotSent)?
            }
        };
        match timeout(limit + wait, exchange(&mut stream, request)).await {
            Ok(Ok((response, is_closing))) => {
                if !is_closing {
                    self.idle.lock().push((stream, Instant::now()));
                }
                Ok(response)
            }
            Ok(Err(error)) => {
                // The node may have been restarted, which has closed its other connections too.
                self.idle.lock().clear();
                Err(HttpError::Broken(error))
            }
            Err(_) => Err(HttpError::TimedOut),
        }
    }

    /// Closes the connections that are too old to be used.
    pub fn close_idle(&self) {
        self.idle.lock().retain(|(_, used)| used.elapsed() < MAX_IDLE);
    }
}

/// Requests `path` on a new connection.
pub async fn get(
    connector: &Connector,
    address: &str,
    path: &str,
    limit: Duration,
) -> Result<HttpResponse, HttpError> {
    let request = format!("GET {path} HTTP/1.1\r\nhost: {address}\r\n\r\n");
    ConnectionPool::new(address.to_owned()).call(connector, &request, limit, Duration::ZERO).await
}

/// What the headers of a response say.
struct ResponseHead {
    status: u16,
    /// The place of the body in the response.
    body: Range<usize>,
    is_closing: bool,
}

/// The future is boxed, because a TLS handshake is large and would be a part of every call's.
fn connect<'a>(
    connector: &'a Connector,
    address: &'a str,
) -> impl Future<Output = io::Result<Connection>> + 'a {
    Box::pin(connector.stream(address, Protocol::Http))
}

/// Sends a request and reads the response, which must state its length. Also returns whether the
/// server closes the connection.
async fn exchange(stream: &mut Connection, request: &str) -> io::Result<(HttpResponse, bool)> {
    stream.write_all(request.as_bytes()).await?;
    stream.flush().await?;
    let mut bytes = Vec::with_capacity(FIRST_READ_BYTES);
    let ResponseHead { status, body, is_closing } = loop {
        read_more(stream, &mut bytes).await?;
        if let Some(head) = parse_head(&bytes)? {
            break head;
        }
    };
    bytes.try_reserve(body.end.saturating_sub(bytes.len()))?;
    while bytes.len() < body.end {
        read_more(stream, &mut bytes).await?;
    }
    Ok((HttpResponse { status, body: Bytes::from(bytes).slice(body) }, is_closing))
}

async fn read_more(stream: &mut Connection, bytes: &mut Vec<u8>) -> io::Result<()> {
    match stream.read_buf(bytes).await? {
        0 => Err(io::ErrorKind::UnexpectedEof.into()),
        _ => Ok(()),
    }
}

/// Returns `None` if the headers are incomplete.
fn parse_head(bytes: &[u8]) -> io::Result<Option<ResponseHead>> {
    let mut headers = [httparse::EMPTY_HEADER; MAX_RESPONSE_HEADERS];
    let mut response = httparse::Response::new(&mut headers);
    let httparse::Status::Complete(start) = response.parse(bytes).map_err(io::Error::other)? else {
        return Ok(None);
    };
    let header = |name: &str| {
        let found = response.headers.iter().find(|header| header.name.eq_ignore_ascii_case(name));
        found.and_then(|header| str::from_utf8(header.value).ok())
    };
    let length = header("content-length").and_then(|length| length.parse::<usize>().ok());
    let length = length.ok_or_else(|| io::Error::other("the response has no content-length"))?;
    Ok(Some(ResponseHead {
        status: response.code.unwrap_or(0),
        body: start..start.saturating_add(length),
        is_closing: header("connection") == Some("close"),
    }))
}
