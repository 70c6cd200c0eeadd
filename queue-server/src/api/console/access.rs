//! Authentication for the console.
//!
//! ```text
//!  loopback, without keys   `Host` must be a name of this machine, against DNS rebinding
//!  loopback, with keys      a key pair that may manage everything
//!  other addresses          the same, over TLS of the node or of a proxy
//!  POST, in all cases       from the page itself: same origin, and JSON, which no form of another site can send
//! ```

use std::net::IpAddr;
use std::sync::Arc;

use axum::http::{HeaderMap, HeaderValue, Method, StatusCode, Uri, header};
use axum::response::{IntoResponse, Response};
use proto::credentials::Credentials;
use queue_core::Right;

use super::error::ConsoleError;
use crate::service::{Caller, KeyRing, RequiredPermission, ServiceRefusal};

/// Authenticates callers.
pub(super) struct Guard {
    is_local: bool,
    /// Whether nobody else can read the requests: the listener uses TLS, or has a loopback address.
    is_encrypted: bool,
    keys: Arc<KeyRing>,
}

/// Why a caller is refused. Order = precedence.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Denied {
    /// Another host's name, at a loopback address.
    Foreign,
    /// No TLS, at an address that others can reach.
    InTheClear,
    /// No key pair, or an invalid one.
    Key,
    /// The key pair may not manage everything.
    Right,
    /// A change that does not come from the page itself.
    Origin,
    /// A change that is not JSON.
    Content,
}

impl Guard {
    pub(super) const fn new(is_local: bool, is_encrypted: bool, keys: Arc<KeyRing>) -> Self {
        Self { is_local, is_encrypted, keys }
    }

    /// Returns the credentials of the caller; `None`: none are needed.
    pub(super) fn admit(
        &self,
        method: &Method,
        headers: &HeaderMap,
    ) -> Result<Option<Credentials>, Denied> {
        let shown = if self.is_local {
            is_own_name(headers).map(|()| None)
        } else {
            self.key_shown(headers).map(Some)
        }?;
        if !matches!(*method, Method::GET | Method::HEAD) {
            is_from_the_page(headers)?;
        }
        Ok(shown)
    }

    fn key_shown(&self, headers: &HeaderMap) -> Result<Credentials, Denied> {
        // A caller that lies about the proxy exposes only its own secret.
        if !self.is_encrypted && text(headers, "x-forwarded-proto") != "https" {
            return Err(Denied::InTheClear);
        }
        let shown = Credentials::from_header(text(headers, header::AUTHORIZATION.as_str()));
        let shown = shown.ok_or(Denied::Key)?;
        let caller = Caller::with_key(&self.keys, shown.clone()).map_err(|_| Denied::Key)?;
        let authorized = caller.authorize(&RequiredPermission::one(Right::Manage, ""));
        authorized.map_err(|error| {
            if error.is(ServiceRefusal::KeyWrong) { Denied::Key } else { Denied::Right }
        })?;
        Ok(shown)
    }
}

fn text<'a>(headers: &'a HeaderMap, name: &str) -> &'a str {
    headers.get(name).and_then(|value| value.to_str().ok()).unwrap_or_default()
}

/// The host's name without its port.
fn is_own_name(headers: &HeaderMap) -> Result<(), Denied> {
    let authority =
        text(headers, "host").parse::<axum::http::uri::Authority>().map_err(|_| Denied::Foreign)?;
    let host = authority.host().trim_matches(['[', ']']);
    let is_own = host.eq_ignore_ascii_case("localhost")
        || host.parse::<IpAddr>().is_ok_and(|address| address.to_canonical().is_loopback());
    if is_own { Ok(()) } else { Err(Denied::Foreign) }
}

/// Browsers send the origin of every POST. A request without one, or with another, does not come
/// from the page.
fn is_from_the_page(headers: &HeaderMap) -> Result<(), Denied> {
    let site = text(headers, "sec-fetch-site");
    let origin = text(headers, "origin").parse::<Uri>().map_err(|_| Denied::Origin)?;
    let is_same = origin.authority().is_some_and(|origin| origin.as_str() == text(headers, "host"));
    if !is_same || !matches!(site, "" | "same-origin") {
        return Err(Denied::Origin);
    }
    let content = text(headers, "content-type").split(';').next().unwrap_or_default().trim();
    if content == "application/json" { Ok(()) } else { Err(Denied::Content) }
}

impl IntoResponse for Denied {
    fn into_response(self) -> Response {
        let (status, text) = match self {
            Self::Foreign => (
                StatusCode::FORBIDDEN,
                "this console is called localhost, or by its loopback address",
            ),
            Self::InTheClear => (
                StatusCode::FORBIDDEN,
                "the console asks for a key here, and only over TLS: give the node certificates with --tls, or put a proxy \
                 in front that ends TLS and says X-Forwarded-Proto, or listen on loopback and come through a tunnel",
            ),
            Self::Key => (StatusCode::UNAUTHORIZED, "a key pair is needed"),
            Self::Right => (StatusCode::FORBIDDEN, "the key pair may not manage every queue"),
            Self::Origin => (StatusCode::FORBIDDEN, "changes come from the console's own page"),
            Self::Content => (StatusCode::FORBIDDEN, "changes are JSON"),
        };
        let mut response = ConsoleError::denied(status, text).into_response();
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
    use queue_core::Grant;

    fn keys() -> Arc<KeyRing> {
        let some = vec![Grant { pattern: "or*".to_owned(), rights: Right::Manage as u8 }];
        Arc::new(KeyRing::of(vec![
            pair("AKIDall", "s1", vec![Grant::everything()]),
            pair("AKIDsome", "s2", some),
        ]))
    }

    fn check(
        is_local: bool,
        method: &Method,
        lines: &[(&'static str, &str)],
        expected: Result<(), Denied>,
    ) {
        let mut headers = HeaderMap::new();
        for (name, value) in lines {
            headers.insert(*name, HeaderValue::from_str(value).expect("the sample is a header"));
        }
        let admitted = Guard::new(is_local, false, keys()).admit(method, &headers);
        // All samples with a key pair have the same one.
        let expected = expected.map(|()| (!is_local).then(|| Credentials::new("AKIDall", "s1")));
        assert_eq!(admitted, expected, "{lines:?}");
    }

    #[test]
    fn on_loopback_only_this_machine_s_own_names_are_answered() {
        for own in ["127.0.0.1:7201", "localhost:7201", "LOCALHOST", "[::1]:7201", "127.8.0.1"] {
            check(true, &Method::GET, &[("host", own)], Ok(()));
        }
        for foreign in ["example.org", "127.0.0.1.example.org:7201", "10.0.0.1", "", "local host"] {
            check(true, &Method::GET, &[("host", foreign)], Err(Denied::Foreign));
        }
        check(true, &Method::GET, &[], Err(Denied::Foreign));
    }

    #[test]
    fn elsewhere_a_key_is_needed_and_never_in_the_clear() {
        let basic = |text: &str| {
            use base64::Engine as _;
            format!("Basic {}", base64::engine::general_purpose::STANDARD.encode(text))
        };
        let table = [
            ("http", basic("AKIDall:s1"), Err(Denied::InTheClear)),
            ("https", String::new(), Err(Denied::Key)),
            ("https", "Basic !".to_owned(), Err(Denied::Key)),
            ("https", basic("AKIDall"), Err(Denied::Key)),
            ("https", basic("AKIDnone:s1"), Err(Denied::Key)),
            ("https", basic("AKIDall:s2"), Err(Denied::Key)),
            ("https", basic("AKIDsome:s2"), Err(Denied::Right)),
            ("https", basic("AKIDall:s1"), Ok(())),
        ];
        for (scheme, given, expected) in table {
            let lines = [
                ("host", "queue.example.org"),
                ("x-forwarded-proto", scheme),
                ("authorization", &given),
            ];
            check(false, &Method::GET, &lines, expected);
        }
    }

    #[test]
    fn an_act_comes_from_the_page_itself() {
        let table = [
            ("http://127.0.0.1:7201", "", "application/json", Ok(())),
            ("http://127.0.0.1:7201", "same-origin", "application/json; charset=utf-8", Ok(())),
            ("", "", "application/json", Err(Denied::Origin)),
            ("null", "", "application/json", Err(Denied::Origin)),
            ("http://127.0.0.1:9999", "", "application/json", Err(Denied::Origin)),
            ("https://evil.example", "cross-site", "application/json", Err(Denied::Origin)),
            ("http://127.0.0.1:7201", "same-site", "application/json", Err(Denied::Origin)),
            ("http://127.0.0.1:7201", "", "text/plain", Err(Denied::Content)),
            (
                "http://127.0.0.1:7201",
                "",
                "application/x-www-form-urlencoded",
                Err(Denied::Content),
            ),
        ];
        for (origin, site, content, expected) in table {
            let mut lines =
                vec![("host", "127.0.0.1:7201"), ("origin", origin), ("content-type", content)];
            if !site.is_empty() {
                lines.push(("sec-fetch-site", site));
            }
            check(true, &Method::POST, &lines, expected);
        }
    }
}
