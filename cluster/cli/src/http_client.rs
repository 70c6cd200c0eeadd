//! Calls an HTTP server. Each request has a connection of its own.

use std::path::PathBuf;

use axum::http::header::HOST;
use axum::http::uri::Authority;
use axum::http::{HeaderName, HeaderValue, Method, Request, Response, StatusCode, Uri};
use bytes::Bytes;
use http_body_util::{BodyExt as _, Full, Limited};
use hyper_util::rt::TokioIo;
use tercet_tls::TlsConnector;
use tokio::io::{AsyncRead, AsyncWrite};
use tokio::net::TcpStream;

use crate::limits::MAX_HANDLER_RESPONSE_BYTES;

/// Where requests go.
#[derive(Clone)]
pub(crate) struct HttpTarget {
    url: Uri,
    headers: Vec<(HeaderName, HeaderValue)>,
    /// Set for `https`.
    tls: Option<TlsConnector>,
}

/// Parses an `http` or `https` URL.
pub(crate) fn parse_url(text: &str) -> Result<Uri, &'static str> {
    let url: Uri = text.parse().map_err(|_| "this is no URL")?;
    match url.authority() {
        Some(authority) if authority.as_str().contains('@') => {
            Err("give credentials in a header, not in the URL")
        }
        Some(authority) if !has_valid_address(authority) => Err("its host or its port is invalid"),
        Some(_) if matches!(url.scheme_str(), Some("http" | "https")) => Ok(url),
        _ => Err("give a URL that begins with http:// or https://"),
    }
}

fn has_valid_address(authority: &Authority) -> bool {
    let has_port = authority.as_str() != authority.host();
    !authority.host().is_empty() && (!has_port || authority.port_u16().is_some())
}

/// Parses `NAME: VALUE`.
pub(crate) fn parse_header(text: &str) -> Result<(HeaderName, HeaderValue), &'static str> {
    let parse =
        |(name, value): (&str, &str)| Some((name.parse().ok()?, value.trim().parse().ok()?));
    text.split_once(':').and_then(parse).ok_or("write it as 'NAME: VALUE'")
}

impl HttpTarget {
    /// `url` is from [`parse_url`]. The `authorities` are trusted beside those of the system.
    pub(crate) fn new(
        url: Uri,
        headers: Vec<(HeaderName, HeaderValue)>,
        authorities: &[PathBuf],
    ) -> Result<Self, String> {
        let has_tls = url.scheme_str() == Some("https");
        let tls = has_tls.then(|| tercet_tls::web_connector(authorities)).transpose()?;
        Ok(Self { url, headers, tls })
    }

    /// Posts JSON, and returns the response. It has no timeout.
    pub(crate) async fn post(&self, body: Bytes) -> Result<Response<Bytes>, String> {
        self.try_send(Method::POST, body).await.map_err(|error| with_causes(&*error))
    }

    /// Gets the URL. It has no timeout.
    pub(crate) async fn get(&self) -> Result<Response<Bytes>, String> {
        self.try_send(Method::GET, Bytes::new()).await.map_err(|error| with_causes(&*error))
    }

    /// The same with any method, and without the headers of the response.
    pub(crate) async fn send(
        &self,
        method: Method,
        body: Bytes,
    ) -> Result<(StatusCode, Bytes), String> {
        let response = self.try_send(method, body).await.map_err(|error| with_causes(&*error))?;
        Ok((response.status(), response.into_body()))
    }

    async fn try_send(&self, method: Method, body: Bytes) -> Result<Response<Bytes>, AnyError> {
        let authority = self.url.authority().ok_or("the URL has no host")?;
        let path = self.url.path_and_query().map_or_else(|| "/".to_owned(), ToString::to_string);
        let mut request = Request::builder()
            .method(method)
            .uri(path)
            .header(HOST, authority.as_str())
            .header("content-type", "application/json")
            .body(Full::new(body))?;
        request
            .headers_mut()
            .extend(self.headers.iter().cloned().collect::<axum::http::HeaderMap>());
        exchange(self.connect().await?, request).await
    }

    /// Opens a connection, and closes it again. It has no timeout.
    pub(crate) async fn probe(&self) -> Result<(), String> {
        self.connect().await.map(drop).map_err(|error| with_causes(&*error))
    }

    async fn connect(&self) -> Result<Box<dyn Connection>, AnyError> {
        let host = self.url.host().ok_or("the URL has no host")?.trim_matches(['[', ']']);
        let port = self.url.port_u16().unwrap_or(if self.tls.is_some() { 443 } else { 80 });
        let stream = TcpStream::connect((host, port)).await?;
        Ok(match &self.tls {
            Some(tls) => Box::new(tls.connect(host.to_owned().try_into()?, stream).await?),
            None => Box::new(stream),
        })
    }
}

trait Connection: AsyncRead + AsyncWrite + Unpin + Send {}

impl<T: AsyncRead + AsyncWrite + Unpin + Send> Connection for T {}

type AnyError = Box<dyn std::error::Error + Send + Sync>;

/// The errors of HTTP name a failure of TLS only in their causes.
fn with_causes(error: &dyn std::error::Error) -> String {
    let chain = std::iter::successors(Some(error), |&error| error.source());
    chain.map(ToString::to_string).collect::<Vec<_>>().join(": ")
}

async fn exchange(
    stream: Box<dyn Connection>,
    request: Request<Full<Bytes>>,
) -> Result<Response<Bytes>, AnyError> {
    let (mut sender, connection) =
        hyper::client::conn::http1::handshake(TokioIo::new(stream)).await?;
    let response = async move {
        let (head, body) = sender.send_request(request).await?.into_parts();
        Ok(Response::from_parts(
            head,
            Limited::new(body, MAX_HANDLER_RESPONSE_BYTES).collect().await?.to_bytes(),
        ))
    };
    // The connection ends when the response is read. Its errors show in the response.
    tokio::join!(response, connection).0
}
