//! Authentication for the console.
//!
//! | listener | requirement |
//! |---|---|
//! | `tercet dev` without `--keys` | none |
//! | loopback, keyless | `Host` is a name of this machine, against DNS rebinding |
//! | loopback, with keys | a key pair; its grants decide what it sees |
//! | not loopback | a key pair, sent over TLS that the node or a trusted proxy terminates |
//!
//! The page's files are public. The page sends the key pair with each request.
//!
//! Against CSRF, a POST must also come from the page's origin and have a JSON body, which a
//! cross-site form cannot send.

use std::sync::Arc;

use axum::http::{HeaderMap, Method, StatusCode, Uri, header};
use axum::response::{IntoResponse, Response};
use tercet_net::is_own_host;
use tercet_proto::credentials::Credentials;

use super::error::ConsoleError;
use crate::service::{Caller, KeyError, KeyRing, Origin};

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
    /// No key pair.
    NoKey,
    /// The key pair is not accepted.
    Key(KeyError),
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

    /// Checks a request. Returns its caller, with credentials unless this listener needs none.
    pub(super) fn check(
        &self,
        method: &Method,
        headers: &HeaderMap,
        origin: Origin,
    ) -> Result<(Caller, Option<Credentials>), Denied> {
        let caller = if self.keys.accepts_any_key() {
            (Caller::keyless("dev", origin), None)
        } else if self.is_keyless_loopback {
            if !is_own_host(header_text(headers, "host")) {
                return Err(Denied::ForeignHost);
            }
            (Caller::keyless("loopback", origin), None)
        } else {
            self.check_key(headers, origin)?
        };

        if !matches!(*method, Method::GET | Method::HEAD) {
            check_origin(headers)?;
        }
        Ok(caller)
    }

    /// Checks a POST of the single sign-on, which has no credentials yet. It must be encrypted, and
    /// come from the page.
    pub(super) fn check_sign_in(&self, headers: &HeaderMap) -> Result<(), Denied> {
        self.check_encryption(headers)?;
        check_origin(headers)
    }

    fn check_encryption(&self, headers: &HeaderMap) -> Result<(), Denied> {
        let is_encrypted =
            self.is_encrypted || header_text(headers, "x-forwarded-proto") == "https";
        if is_encrypted { Ok(()) } else { Err(Denied::Unencrypted) }
    }

    fn check_key(
        &self,
        headers: &HeaderMap,
        origin: Origin,
    ) -> Result<(Caller, Option<Credentials>), Denied> {
        self.check_encryption(headers)?;

        let credentials =
            Credentials::from_header(header_text(headers, header::AUTHORIZATION.as_str()));
        let credentials = credentials.ok_or(Denied::NoKey)?;

        match self.keys.authenticate_secret(origin, &credentials) {
            Ok(caller) => Ok((caller, Some(credentials))),
            Err(error) => {
                self.keys.log_failure(origin, credentials.id(), &error.to_string());
                Err(Denied::Key(error))
            }
        }
    }
}

fn header_text<'a>(headers: &'a HeaderMap, name: &str) -> &'a str {
    headers.get(name).and_then(|value| value.to_str().ok()).unwrap_or_default()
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
                 --proxy that terminates TLS and sets X-Forwarded-Proto, or use an SSH tunnel",
            ),
            Self::NoKey => {
                (StatusCode::UNAUTHORIZED, "sign in with the id and secret of a key pair")
            }
            Self::Key(error @ KeyError::NotReady) => {
                return ConsoleError::unavailable(&error.to_string()).into_response();
            }
            Self::Key(error) => {
                return ConsoleError::refused(StatusCode::UNAUTHORIZED, &error.to_string())
                    .into_response();
            }
            Self::Origin => (StatusCode::FORBIDDEN, "changes must come from the console's page"),
            Self::ContentType => (StatusCode::FORBIDDEN, "changes must be sent as JSON"),
        };
        ConsoleError::refused(status, text).into_response()
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::service::pair;
    use crate::service::test_node::TestNode;
    use axum::http::HeaderValue;
    use tercet_queue_directory::{Grant, Permission};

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
        let admitted = AccessControl::new(is_keyless_loopback, false, keys()).check(
            method,
            &headers,
            Origin::LOCAL,
        );
        let admitted =
            admitted.map(|(caller, _)| assert_eq!(caller.has_key(), !is_keyless_loopback));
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
            ("https", String::new(), Err(Denied::NoKey)),
            ("https", "Basic !".to_owned(), Err(Denied::NoKey)),
            ("https", basic("AKIDall"), Err(Denied::NoKey)),
            ("https", basic("AKIDnone:s1"), Err(Denied::Key(KeyError::Unknown))),
            ("https", basic("AKIDall:s2"), Err(Denied::Key(KeyError::WrongSecret))),
            ("https", basic("AKIDsome:s2"), Ok(())),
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
        let checked = AccessControl::new(false, true, keys)
            .check(&Method::GET, &headers, Origin::LOCAL)
            .map(drop);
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
