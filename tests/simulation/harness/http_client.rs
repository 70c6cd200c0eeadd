//! HTTP connections to one node, which are kept open between requests.

use std::cell::RefCell;
use std::net::SocketAddr;
use std::time::Duration;

use bytes::Bytes;
use http::header::HOST;
use http::{Request, Response, StatusCode};
use http_body_util::{BodyExt as _, Full};
use hyper::client::conn::http1::{SendRequest, handshake};
use hyper_util::rt::TokioIo;
use tercet_runtime::TcpStream;
use tokio::time::timeout;

/// `timeout connect` and `timeout check` of the documented HAProxy.
const CONNECT_TIMEOUT: Duration = Duration::from_secs(1);
const CHECK_TIMEOUT: Duration = Duration::from_secs(1);

/// Why a request has no response.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum NoResponse {
    /// Nothing was sent.
    NoConnection,
    Broken,
}

pub(crate) struct HttpClient {
    address: SocketAddr,
    idle: RefCell<Vec<SendRequest<Full<Bytes>>>>,
}

impl HttpClient {
    pub(crate) fn new(address: SocketAddr) -> Self {
        Self { address, idle: RefCell::default() }
    }

    /// Dropping the future closes the connection.
    pub(crate) async fn send(
        &self,
        request: Request<Bytes>,
    ) -> Result<Response<Bytes>, NoResponse> {
        let mut connection = self.connection().await.ok_or(NoResponse::NoConnection)?;
        let response = connection.send_request(request.map(Full::new)).await;
        let (head, body) = response.map_err(|_| NoResponse::Broken)?.into_parts();
        let body = body.collect().await.map_err(|_| NoResponse::Broken)?;
        self.idle.borrow_mut().push(connection);
        Ok(Response::from_parts(head, body.to_bytes()))
    }

    async fn connection(&self) -> Option<SendRequest<Full<Bytes>>> {
        loop {
            let Some(mut connection) = self.idle.borrow_mut().pop() else { break };
            if connection.ready().await.is_ok() {
                return Some(connection);
            }
        }
        let stream = timeout(CONNECT_TIMEOUT, TcpStream::connect(self.address)).await.ok()?.ok()?;
        let (connection, driver) = handshake(TokioIo::new(stream)).await.ok()?;
        tercet_runtime::spawn(driver);
        Some(connection)
    }

    pub(crate) fn close_idle_connections(&self) {
        self.idle.take();
    }
}

/// Asks `/readyz` on a new connection. The error says why the node is not ready.
pub(crate) async fn check_ready(address: SocketAddr) -> Result<(), String> {
    check_ready_at(address, "/readyz").await
}

/// As [`check_ready`], with another path, such as that of a single set.
pub(crate) async fn check_ready_at(address: SocketAddr, path: &str) -> Result<(), String> {
    let request = Request::get(path).header(HOST, address.to_string()).body(Bytes::new());
    let client = HttpClient::new(address);
    match timeout(CHECK_TIMEOUT, client.send(request.expect("the request is valid"))).await {
        Ok(Ok(response)) if response.status() == StatusCode::OK => Ok(()),
        Ok(Ok(response)) => Err(String::from_utf8_lossy(response.body()).replace('\n', "; ")),
        Ok(Err(_)) | Err(_) => Err("no response".to_owned()),
    }
}
