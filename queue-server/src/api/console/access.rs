//! Authentication for the console.
//!
//! | listener | requirement |
//! |---|---|
//! | `tercet dev` without `--keys` | none |
//! | loopback, keyless | `Host` is a name of this machine, against DNS rebinding |
//! | loopback, with keys | a key pair that may manage everything |
//! | not loopback | such a key pair, sent over TLS that the node or a proxy terminates |
//!
//! Against CSRF, a POST must also come from the page's origin and have a JSON body, which a
//! cross-site form cannot send.

use std::net::IpAddr;
use std::sync::Arc;

use axum::http::{HeaderMap, HeaderValue, Method, StatusCode, Uri, header};
use axum::response::{IntoResponse, Response};
use tercet_proto::credentials::Credentials;
use tercet_queue_core::Permission;

use super::error::ConsoleError;
use crate::service::{Caller, KeyRing, RequiredPermission, ServiceError, ServiceRefusal};

/// Authenticates callers.
pub(super) struct AccessControl {
    /// Whether the listener is on loopback and needs no key pair.
    is_keyless_loopback: bool,
    /// Whether the listener uses TLS or has a loopback address.
    is_encrypted: bool,
    keys: Arc<KeyRing>,
}

/// Why a caller is refused, in the order of the checks.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Denied {
    /// The listener is on loopback, but `Host` names another machine.
    ForeignHost,
    /// The listener is reachable from other machines and has no TLS.
    Unencrypted,
    /// No key pair, or an invalid one.
    Key,
    /// The node cannot read the key pairs yet, so the pair may be valid.
    NotReady,
    /// The key pair may not manage everything.
    Permission,
    /// A change that does not come from the page itself.
    Origin,
    /// A change that is not JSON.
    ContentType,
}

impl AccessControl {
    pub(super) const fn new(
        is_keyless_loopback: bool,
        is_encrypted: bool,
        keys: Arc<KeyRing>,
    ) -> Self {
        Self { is_keyless_loopback, is_encrypted, keys }
    }

    /// Checks a request. Returns the caller's credentials, or `None` if this listener needs none.
    pub(super) fn check(
        &self,
        method: &Method,
        headers: &HeaderMap,
    ) -> Result<Option<Credentials>, Denied> {
        let credentials = if self.keys.accepts_any_key() {
            Ok(None)
        } else if self.is_keyless_loopback {
            check_loopback_host(headers).map(|()| None)
        } else {
            self.check_key(headers).map(Some)
        }?;
        if !matches!(*method, Method::GET | Method::HEAD) {
            check_origin(headers)?;
        }
        Ok(credentials)
    }

    fn check_key(&self, headers: &HeaderMap) -> Result<Credentials, Denied> {
        // The header can be forged, but a caller that does so only exposes its own secret.
        if !self.is_encrypted && header_text(headers, "x-forwarded-proto") != "https" {
            return Err(Denied::Unencrypted);
        }
        let credentials =
            Credentials::from_header(header_text(headers, header::AUTHORIZATION.as_str()));
        let credentials = credentials.ok_or(Denied::Key)?;
        let authorized = Caller::with_key(&self.keys, credentials.clone())
            .and_then(|caller| caller.authorize(&RequiredPermission::one(Permission::Manage, "")));
        authorized.map_err(|error| match error {
            ServiceError::NotApplied { .. } => Denied::NotReady,
            _ if error.is(ServiceRefusal::KeyWrong) => Denied::Key,
            _ => Denied::Permission,
        })?;
        Ok(credentials)
    }
}

fn header_text<'a>(headers: &'a HeaderMap, name: &str) -> &'a str {
    headers.get(name).and_then(|value| value.to_str().ok()).unwrap_or_default()
}

fn check_loopback_host(headers: &HeaderMap) -> Result<(), Denied> {
    let authority = header_text(headers, "host")
        .parse::<axum::http::uri::Authority>()
        .map_err(|_| Denied::ForeignHost)?;
    let host = authority.host().trim_matches(['[', ']']);
    let is_local_host = host.eq_ignore_ascii_case("localhost")
        || host.parse::<IpAddr>().is_ok_and(|address| address.to_canonical().is_loopback());
    if is_local_host { Ok(()) } else { Err(Denied::ForeignHost) }
}

/// Browsers send the origin of every POST. A request without an origin, or with a foreign one, does
/// not come from the console's page.
fn check_origin(headers: &HeaderMap) -> Result<(), Denied> {
    let site = header_text(headers, "sec-fetch-site");
    let origin = header_text(headers, "origin").parse::<Uri>().map_err(|_| Denied::Origin)?;
    let is_same_origin =
        origin.authority().is_some_and(|origin| origin.as_str() == header_text(headers, "host"));
    if !is_same_origin || !matches!(site, "" | "same-origin") {
        return Err(Denied::Origin);
    }
    let content_type =
        header_text(headers, "content-type").split(';').next().unwrap_or_default().trim();
    if content_type == "application/json" { Ok(()) } else { Err(Denied::ContentType) }
}

impl IntoResponse for Denied {
    fn into_response(self) -> Response {
        let (status, text) = match self {
            Self::ForeignHost => {
                (StatusCode::FORBIDDEN, "open this console as localhost or by its loopback address")
            }
            Self::Unencrypted => (
                StatusCode::FORBIDDEN,
                "the console accepts a key pair only over TLS; start the node with --tls, or use a \
                 proxy that terminates TLS and sets X-Forwarded-Proto, or use an SSH tunnel",
            ),
            Self::Key => (StatusCode::UNAUTHORIZED, "sign in with the id and secret of a key pair"),
            Self::NotReady => {
                let text = "the node is not ready to check key pairs; retry";
                return ConsoleError::unavailable(text).into_response();
            }
            Self::Permission => (StatusCode::FORBIDDEN, "the key pair needs the grant *=manage"),
            Self::Origin => (StatusCode::FORBIDDEN, "changes must come from the console's page"),
            Self::ContentType => (StatusCode::FORBIDDEN, "changes must be sent as JSON"),
        };
        let mut response = ConsoleError::refused(status, text).into_response();
        if self == Self::Key {
            let challenge =
                HeaderValue::from_static("Basic realm=\"Tercet console: key id and secret\"");
            response.headers_mut().insert(header::WWW_AUTHENTICATE, challenge);
        }
        response
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::service::pair;
    use crate::service::test_node::TestNode;
    use tercet_queue_core::Grant;

    fn keys() -> Arc<KeyRing> {
        let partial_grants =
            vec![Grant { pattern: "or*".to_owned(), permissions: Permission::Manage as u8 }];
        Arc::new(KeyRing::of(vec![
            pair("AKIDall", "s1", vec![Grant::everything()]),
            pair("AKIDsome", "s2", partial_grants),
        ]))
    }

    fn check(
        is_keyless_loopback: bool,
        method: &Method,
        header_lines: &[(&'static str, &str)],
        expected: Result<(), Denied>,
    ) {
        let mut headers = HeaderMap::new();
        for (name, value) in header_lines {
            headers.insert(*name, HeaderValue::from_str(value).expect("the sample is a header"));
        }
        let admitted =
            AccessControl::new(is_keyless_loopback, false, keys()).check(method, &headers);
        // All samples with a key pair have the same one.
        let expected =
            expected.map(|()| (!is_keyless_loopback).then(|| Credentials::new("AKIDall", "s1")));
        assert_eq!(admitted, expected, "{header_lines:?}");
    }

    #[test]
    fn on_loopback_only_local_host_names_are_accepted() {
        for local_host in
            ["127.0.0.1:7201", "localhost:7201", "LOCALHOST", "[::1]:7201", "127.8.0.1"]
        {
            check(true, &Method::GET, &[("host", local_host)], Ok(()));
        }
        for foreign in ["example.org", "127.0.0.1.example.org:7201", "10.0.0.1", "", "local host"] {
            check(true, &Method::GET, &[("host", foreign)], Err(Denied::ForeignHost));
        }
        check(true, &Method::GET, &[], Err(Denied::ForeignHost));
    }

    #[test]
    fn other_addresses_need_a_key_pair_over_tls() {
        let basic = |text: &str| {
            use base64::Engine as _;
            format!("Basic {}", base64::engine::general_purpose::STANDARD.encode(text))
        };
        let table = [
            ("http", basic("AKIDall:s1"), Err(Denied::Unencrypted)),
            ("https", String::new(), Err(Denied::Key)),
            ("https", "Basic !".to_owned(), Err(Denied::Key)),
            ("https", basic("AKIDall"), Err(Denied::Key)),
            ("https", basic("AKIDnone:s1"), Err(Denied::Key)),
            ("https", basic("AKIDall:s2"), Err(Denied::Key)),
            ("https", basic("AKIDsome:s2"), Err(Denied::Permission)),
            ("https", basic("AKIDall:s1"), Ok(())),
        ];
        for (scheme, given, expected) in table {
            let header_lines = [
                ("host", "queue.example.org"),
                ("x-forwarded-proto", scheme),
                ("authorization", &given),
            ];
            check(false, &Method::GET, &header_lines, expected);
        }
    }

    #[tokio::test(flavor = "multi_thread")]
    async fn a_starting_node_does_not_reject_a_key_pair_as_wrong() {
        let (node, _) = TestNode::starting();
        let keys = Arc::new(KeyRing::new(Arc::clone(node.service.node()), None, false, 0));
        // The credentials are `AKIDx:s`.
        let basic = HeaderValue::from_static("Basic QUtJRHg6cw==");
        let headers = HeaderMap::from_iter([(header::AUTHORIZATION, basic)]);
        let checked = AccessControl::new(false, true, keys).check(&Method::GET, &headers);
        let response = checked.expect_err("the pair cannot be checked").into_response();
        assert_eq!(response.status(), StatusCode::SERVICE_UNAVAILABLE);
        assert!(!response.headers().contains_key(header::WWW_AUTHENTICATE));
    }

    #[test]
    fn a_change_must_come_from_the_page() {
        let table = [
            ("http://127.0.0.1:7201", "", "application/json", Ok(())),
            ("http://127.0.0.1:7201", "same-origin", "application/json; charset=utf-8", Ok(())),
            ("", "", "application/json", Err(Denied::Origin)),
            ("null", "", "application/json", Err(Denied::Origin)),
            ("http://127.0.0.1:9999", "", "application/json", Err(Denied::Origin)),
            ("https://evil.example", "cross-site", "application/json", Err(Denied::Origin)),
            ("http://127.0.0.1:7201", "same-site", "application/json", Err(Denied::Origin)),
            ("http://127.0.0.1:7201", "", "text/plain", Err(Denied::ContentType)),
            (
                "http://127.0.0.1:7201",
                "",
                "application/x-www-form-urlencoded",
                Err(Denied::ContentType),
            ),
        ];
        for (origin, site, content_type, expected) in table {
            let mut header_lines = vec![
                ("host", "127.0.0.1:7201"),
                ("origin", origin),
                ("content-type", content_type),
            ];
            if !site.is_empty() {
                header_lines.push(("sec-fetch-site", site));
            }
            check(true, &Method::POST, &header_lines, expected);
        }
    }
}
