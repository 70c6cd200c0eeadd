//! Calls one URL, such as that of a handler.

use std::path::PathBuf;

use axum::http::header::CONTENT_TYPE;
use axum::http::uri::Authority;
use axum::http::{HeaderMap, HeaderName, HeaderValue, Method, Response, Uri};
use bytes::Bytes;
use tercet_http_client::{Client, fetch};

use crate::error::Cause;
use crate::limits::MAX_HANDLER_RESPONSE_BYTES;

/// Where requests go.
#[derive(Clone)]
pub(crate) struct HttpTarget {
    url: Uri,
    client: Client,
    authorities: Vec<PathBuf>,
}

/// Why a URL or a header on the command line is invalid.
#[derive(Debug, PartialEq, Eq, thiserror::Error)]
pub(crate) enum ParseError {
    #[error("this is no URL")]
    NoUrl,
    #[error("give credentials in a header, not in the URL")]
    CredentialsInUrl,
    #[error("its host or its port is invalid")]
    InvalidAddress,
    #[error("give a URL that begins with http:// or https://")]
    NotHttp,
    #[error("write it as 'NAME: VALUE'")]
    InvalidHeader,
}

/// Why a URL could not be called.
#[derive(Debug, thiserror::Error)]
pub(crate) enum HttpError {
    /// The trusted certificates or the settings of the proxy are invalid.
    #[error(transparent)]
    Setup(Cause),
    /// The connection has failed, or the response is too large.
    #[error(transparent)]
    Request(Cause),
}

impl HttpError {
    fn setup(cause: impl Into<Cause>) -> Self {
        Self::Setup(cause.into())
    }

    fn request(cause: impl Into<Cause>) -> Self {
        Self::Request(cause.into())
    }
}

/// Parses an `http` or `https` URL.
pub(crate) fn parse_url(text: &str) -> Result<Uri, ParseError> {
    let Ok(url) = text.parse::<Uri>() else { return Err(ParseError::NoUrl) };
    let Some(authority) = url.authority() else { return Err(ParseError::NotHttp) };

    if authority.as_str().contains('@') {
        return Err(ParseError::CredentialsInUrl);
    }
    if !has_valid_address(authority) {
        return Err(ParseError::InvalidAddress);
    }
    if !matches!(url.scheme_str(), Some("http" | "https")) {
        return Err(ParseError::NotHttp);
    }
    Ok(url)
}

fn has_valid_address(authority: &Authority) -> bool {
    let has_port = authority.as_str() != authority.host();
    !authority.host().is_empty() && (!has_port || authority.port_u16().is_some())
}

/// Parses `NAME: VALUE`.
pub(crate) fn parse_header(text: &str) -> Result<(HeaderName, HeaderValue), ParseError> {
    let (name, value) = text.split_once(':').ok_or(ParseError::InvalidHeader)?;
    match (name.parse(), value.trim().parse()) {
        (Ok(name), Ok(value)) => Ok((name, value)),
        _ => Err(ParseError::InvalidHeader),
    }
}

impl HttpTarget {
    /// `url` is from [`parse_url`]. The `authorities` are trusted beside those of the system.
    pub(crate) fn new(
        url: Uri,
        headers: Vec<(HeaderName, HeaderValue)>,
        authorities: &[PathBuf],
    ) -> Result<Self, HttpError> {
        let mut all = HeaderMap::from_iter(headers);
        all.entry(CONTENT_TYPE).or_insert(HeaderValue::from_static("application/json"));

        // A request on a connection that the server has just closed would count as a failure of the
        // handler.
        let builder = tercet_http_client::builder(authorities).map_err(HttpError::setup)?;
        let builder = builder.pool_max_idle_per_host(0).default_headers(all);
        let client = builder.build().map_err(HttpError::setup)?;
        Ok(Self { url, client, authorities: authorities.to_vec() })
    }

    /// Sends JSON, and returns the response. It has no timeout.
    pub(crate) async fn send(
        &self,
        method: Method,
        body: Bytes,
    ) -> Result<Response<Bytes>, HttpError> {
        let request = self.client.request(method, self.url.to_string()).body(body);
        fetch(request, MAX_HANDLER_RESPONSE_BYTES).await.map_err(HttpError::request)
    }

    /// Opens a connection, and closes it again before the server gets a request. It has no timeout.
    pub(crate) async fn probe(&self) -> Result<(), HttpError> {
        let builder = tercet_http_client::builder(&self.authorities).map_err(HttpError::setup)?;
        tercet_http_client::probe(&self.url.to_string(), builder).await.map_err(HttpError::request)
    }
}
