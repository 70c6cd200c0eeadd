//! Sends one POST to a subscriber. It resolves the host, connects to an address that the filter
//! allows, verifies the certificate for `https`, and reads only the status of the response.
//!
//! Redirects are not followed, because they would bypass the address filter.

use std::net::SocketAddr;
use std::time::Duration;

use base64::Engine as _;
use base64::prelude::BASE64_STANDARD;
use bytes::Bytes;
use http::header::{AUTHORIZATION, HOST};
use http::{Request, Uri};
use http_body_util::Full;
use hyper::client::conn::http1;
use hyper_util::rt::TokioIo;
use percent_encoding::percent_decode_str;
use tercet_runtime::TcpStream;
use tokio::io::{AsyncRead, AsyncWrite};
use tokio::net::lookup_host;

use super::address_filter::AddressFilter;
use super::error::PostError;
use super::notification::Post;
use super::tls_client::TlsClient;

/// The timeout of a push from name resolution to the response. CMQ uses about 15 s.
pub(super) const POST_TIMEOUT: Duration = Duration::from_secs(15);

/// Succeeds if the subscriber responds with 2xx.
pub(super) async fn post(
    endpoint: &str,
    content: Post,
    filter: &AddressFilter,
    tls: &TlsClient,
) -> Result<(), PostError> {
    let posting = connect_and_send(endpoint, content, filter, tls);
    tokio::time::timeout(POST_TIMEOUT, posting).await.unwrap_or(Err(PostError::TimedOut))
}

async fn connect_and_send(
    endpoint: &str,
    content: Post,
    filter: &AddressFilter,
    tls: &TlsClient,
) -> Result<(), PostError> {
    let uri: Uri = endpoint.parse().map_err(|_| PostError::InvalidUrl)?;
    let request = build_request(&uri, content)?;
    let host =
        uri.host().ok_or(PostError::InvalidUrl)?.trim_start_matches('[').trim_end_matches(']');
    let is_secure = match uri.scheme_str() {
        Some("http") => false,
        Some("https") => true,
        _ => return Err(PostError::InvalidUrl),
    };
    let port = uri.port_u16().unwrap_or(if is_secure { 443 } else { 80 });
    let stream = connect(host, port, filter).await?;
    if is_secure {
        send(tls.handshake(host, stream).await?, request).await
    } else {
        send(stream, request).await
    }
}

/// Sends a request over a connection. Succeeds if the status of the response is 2xx.
async fn send(
    stream: impl AsyncRead + AsyncWrite + Unpin,
    request: Request<Full<Bytes>>,
) -> Result<(), PostError> {
    let unreachable = |error: hyper::Error| PostError::Unreachable(error.to_string());
    let (mut sender, connection) =
        http1::handshake::<_, Full<Bytes>>(TokioIo::new(stream)).await.map_err(unreachable)?;
    let answer = async {
        let response = sender.send_request(request).await.map_err(unreachable)?;
        match response.status() {
            status if status.is_success() => Ok(()),
            status => Err(PostError::Status(status.as_u16())),
        }
    };
    let mut answer = std::pin::pin!(answer);
    tokio::select! {
        answer = &mut answer => answer,
        // The connection has closed. The response is complete, or fails now.
        _ = connection => answer.await,
    }
}

/// Connects to the first of the endpoint's addresses that is allowed and reachable.
async fn connect(host: &str, port: u16, filter: &AddressFilter) -> Result<TcpStream, PostError> {
    let unreachable = |error: std::io::Error| PostError::Unreachable(error.to_string());
    let addresses: Vec<SocketAddr> =
        lookup_host((host, port)).await.map_err(unreachable)?.collect();
    let mut last_error = PostError::AddressNotAllowed;
    for address in addresses.into_iter().filter(|address| filter.allows(*address)) {
        match TcpStream::connect(address).await {
            Ok(stream) => return Ok(stream),
            Err(error) => last_error = unreachable(error),
        }
    }
    Err(last_error)
}

fn build_request(
    uri: &Uri,
    Post { headers, body }: Post,
) -> Result<Request<Full<Bytes>>, PostError> {
    let authority = uri.authority().ok_or(PostError::InvalidUrl)?.as_str();
    let (user, host) = authority.rsplit_once('@').unwrap_or(("", authority));
    // Unlike `as_str`, `to_string` adds the slash that a URL such as `http://host?query` lacks.
    let path = uri.path_and_query().map_or_else(|| "/".to_owned(), ToString::to_string);
    let mut request = Request::post(path).header(HOST, host);
    if !user.is_empty() {
        let credentials: Vec<u8> =
            percent_decode_str(user).chain((!user.contains(':')).then_some(b':')).collect();
        request =
            request.header(AUTHORIZATION, format!("Basic {}", BASE64_STANDARD.encode(credentials)));
    }
    let request =
        headers.into_iter().fold(request, |request, (name, value)| request.header(name, value));
    request.body(Full::new(body)).map_err(|_| PostError::InvalidUrl)
}

#[cfg(test)]
mod tests {
    use super::*;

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
            assert_eq!(request.uri().to_string(), target, "{url}");
            assert_eq!((header(HOST), header(AUTHORIZATION)), (Some("h"), authorization), "{url}");
        }
    }
}
