//! Sends one POST to a subscriber. It resolves the host, connects to an address that the filter
//! allows, verifies the certificate for `https`, and reads only the status of the response.
//!
//! Redirects are not followed, because they would bypass the address filter.

use std::net::SocketAddr;
use std::time::Duration;

use bytes::Bytes;
use http::header::{CONTENT_TYPE, HOST, USER_AGENT};
use http::{Request, Uri};
use http_body_util::Full;
use hyper::client::conn::http1;
use hyper_util::rt::TokioIo;
use tokio::io::{AsyncRead, AsyncWrite};
use tokio::net::{TcpStream, lookup_host};

use super::address_filter::AddressFilter;
use super::error::PostError;
use super::notification::Notification;
use super::signature::signatures;
use super::tls_client::TlsClient;

/// The timeout of a push from name resolution to the response. CMQ uses about 15 s.
pub(super) const POST_TIMEOUT: Duration = Duration::from_secs(15);
/// CMQ's user agent, which subscribers may check.
const CMQ_USER_AGENT: &str = "Qcloud Notification Service Agent";

/// Posts a notification, signed with `secrets`. Succeeds if the subscriber responds with 2xx.
pub(super) async fn post(
    endpoint: &str,
    signed: (&Notification, &[String]),
    filter: &AddressFilter,
    tls: &TlsClient,
) -> Result<(), PostError> {
    let posting = connect_and_send(endpoint, signed, filter, tls);
    tokio::time::timeout(POST_TIMEOUT, posting).await.unwrap_or(Err(PostError::TimedOut))
}

async fn connect_and_send(
    endpoint: &str,
    signed: (&Notification, &[String]),
    filter: &AddressFilter,
    tls: &TlsClient,
) -> Result<(), PostError> {
    let uri: Uri = endpoint.parse().map_err(|_| PostError::InvalidUrl)?;
    let request = build_request(&uri, signed)?;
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
    (notification, secrets): (&Notification, &[String]),
) -> Result<Request<Full<Bytes>>, PostError> {
    let authority = uri.authority().ok_or(PostError::InvalidUrl)?;
    // The part before an @ is user information and does not belong in `Host`.
    let host = authority.as_str().rsplit('@').next().unwrap_or_default();
    // Unlike `as_str`, `to_string` adds the slash that a URL such as `http://host?query` lacks.
    let path = uri.path_and_query().map_or_else(|| "/".to_owned(), ToString::to_string);
    let (id, content) = (notification.message_id.to_string(), notification.content());
    let webhook_id = notification.webhook_id();
    let sent_s = tercet_replica::system_wall_nanos() / 1_000_000_000;
    let mut request = Request::post(path)
        .header(HOST, host)
        .header(CONTENT_TYPE, notification.content_type())
        .header(USER_AGENT, CMQ_USER_AGENT)
        .header("x-cmq-request-id", &id)
        .header("x-cmq-message-id", &id)
        .header("webhook-id", &webhook_id)
        .header("webhook-timestamp", sent_s)
        .header("webhook-signature", signatures(secrets, &webhook_id, sent_s, &content));
    if let Some(tags) = notification.tag_header() {
        request = request.header("x-cmq-message-tag", tags);
    }
    request.body(Full::new(content)).map_err(|_| PostError::InvalidUrl)
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::push::signature::generate_secret;

    #[test]
    fn the_request_target_begins_with_a_slash() {
        let notification = Notification {
            topic: "t".to_owned(),
            subscription: "s".to_owned(),
            message_id: 7,
            tags: Vec::new(),
            headers: Vec::new(),
            published_ms: 1,
            body: Bytes::new(),
            is_simplified: true,
        };
        for (url, target) in
            [("http://h", "/"), ("http://h/p?a=1", "/p?a=1"), ("http://h?a=1", "/?a=1")]
        {
            let uri: Uri = url.parse().expect("the URL is valid");
            let request = build_request(&uri, (&notification, &[])).expect("the request is valid");
            assert_eq!(request.uri().to_string(), target, "{url}");
        }
    }

    #[test]
    fn a_push_is_signed_over_its_id_time_and_content() {
        let notification = Notification {
            topic: "t".to_owned(),
            subscription: "s".to_owned(),
            message_id: 7,
            tags: Vec::new(),
            headers: Vec::new(),
            published_ms: 1,
            body: Bytes::from_static(b"hello"),
            is_simplified: false,
        };
        let (uri, secrets) = (Uri::from_static("http://example.org/"), [generate_secret()]);
        let request = build_request(&uri, (&notification, &secrets[..])).expect("the URL is valid");
        let header = |name: &str| request.headers()[name].to_str().expect("the value is text");
        let sent_s: u64 = header("webhook-timestamp").parse().expect("the time is a number");
        assert!(sent_s.abs_diff(tercet_replica::system_wall_nanos() / 1_000_000_000) < 60);
        assert_eq!(header("webhook-id"), "7");
        let expected = signatures(&secrets, "7", sent_s, &notification.content());
        assert_eq!(header("webhook-signature"), expected);
    }
}
