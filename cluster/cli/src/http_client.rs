//! Calls one URL, such as that of a handler.

use std::path::PathBuf;

use axum::http::header::CONTENT_TYPE;
use axum::http::uri::Authority;
use axum::http::{HeaderMap, HeaderName, HeaderValue, Method, Response, Uri};
use bytes::Bytes;
use tercet_http_client::{Client, fetch};

use crate::limits::MAX_HANDLER_RESPONSE_BYTES;

/// Where requests go.
#[derive(Clone)]
pub(crate) struct HttpTarget {
    url: Uri,
    client: Client,
    authorities: Vec<PathBuf>,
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
        let mut all = HeaderMap::from_iter(headers);
        all.entry(CONTENT_TYPE).or_insert(HeaderValue::from_static("application/json"));

        // A request on a connection that the server has just closed would count as a failure of the handler.
        let builder = tercet_http_client::builder(authorities)?.pool_max_idle_per_host(0);
        let client = builder.default_headers(all).build().map_err(|error| error.to_string())?;
        Ok(Self { url, client, authorities: authorities.to_vec() })
    }

    /// Sends JSON, and returns the response. It has no timeout.
    pub(crate) async fn send(
        &self,
        method: Method,
        body: Bytes,
    ) -> Result<Response<Bytes>, String> {
        let request = self.client.request(method, self.url.to_string()).body(body);
        fetch(request, MAX_HANDLER_RESPONSE_BYTES).await
    }

    /// Opens a connection, and closes it again before the server gets a request. It has no timeout.
    pub(crate) async fn probe(&self) -> Result<(), String> {
        tercet_http_client::probe(
            &self.url.to_string(),
            tercet_http_client::builder(&self.authorities)?,
        )
        .await
    }
}
