//! Protects loopback listeners from cross-site request forgery (CSRF) and DNS rebinding.
//!
//! | header | checked for |
//! |---|---|
//! | `Host` | a name other than this machine's (DNS rebinding) |
//! | `Sec-Fetch-Site` | requests made by another site |
//! | `Origin` | the same, for browsers that do not send `Sec-Fetch-Site` |
//!
//! Only browsers send `Sec-Fetch-Site` and `Origin`, so these two checks do not affect other
//! programs.

use std::net::IpAddr;

use http::uri::Authority;
use http::{HeaderMap, Method, Request, Uri};

/// Checks the headers of a request. Returns the reason to reject it, or `None` if it is allowed.
#[must_use]
pub fn cross_site<B>(request: &Request<B>) -> Option<&'static str> {
    let headers = request.headers();
    // HAProxy's health checks have no `Host`. A browser always sends one.
    if !headers.contains_key("host") && matches!(request.uri().path(), "/readyz" | "/healthz") {
        return None;
    }

    if !is_own_host(header_text(headers, "host")) {
        return Some(
            "Host must be localhost or a loopback address; behind a proxy, start the server with --plain",
        );
    }
    if foreign_site(request) {
        return Some("a web page of another site may not call this server");
    }
    None
}

/// Whether a browser has marked the request as that of another site.
#[must_use]
pub fn foreign_site<B>(request: &Request<B>) -> bool {
    let headers = request.headers();
    let is_allowed = match header_text(headers, "sec-fetch-site") {
        "" => is_own_origin(headers),
        "same-origin" | "none" => true,
        // A user may follow a link from another site. The link must have no query string, because
        // that could carry the parameters of an API call.
        _ => {
            request.method() == Method::GET
                && header_text(headers, "sec-fetch-mode") == "navigate"
                && request.uri().query().is_none()
        }
    };
    !is_allowed
}

/// Whether `host`, with or without a port, is this machine.
#[must_use]
pub fn is_own_host(host: &str) -> bool {
    let Ok(authority) = host.parse::<Authority>() else { return false };
    let host = authority.host().trim_matches(['[', ']']);
    host.eq_ignore_ascii_case("localhost")
        || host.parse::<IpAddr>().is_ok_and(|address| address.to_canonical().is_loopback())
}

fn is_own_origin(headers: &HeaderMap) -> bool {
    let origin = header_text(headers, "origin");
    if origin.is_empty() {
        return true;
    }

    let Ok(uri) = origin.parse::<Uri>() else { return false };
    uri.authority().map(Authority::as_str) == Some(header_text(headers, "host"))
}

fn header_text<'a>(headers: &'a HeaderMap, name: &str) -> &'a str {
    headers.get(name).and_then(|value| value.to_str().ok()).unwrap_or_default()
}

#[cfg(test)]
mod tests {
    use super::*;

    const OWN: &str = "127.0.0.1:7201";

    #[test]
    fn only_probes_need_no_host() {
        for (path, is_served) in [("/readyz", true), ("/healthz", true), ("/metrics", false)] {
            let request = Request::get(path).body(()).expect("the sample is a request");
            assert_eq!(cross_site(&request).is_none(), is_served, "{path}");
        }
    }

    #[test]
    fn a_page_of_another_site_cannot_call_a_listener_on_loopback() {
        let table = [
            ("POST", "/?a=1", OWN, &[][..], true),
            ("GET", "/?a=1", "localhost:7201", &[][..], true),
            ("GET", "/?a=1", "[::1]:7201", &[][..], true),
            ("GET", "/", "evil.example:7201", &[][..], false),
            ("GET", "/", "127.0.0.1.evil.example", &[][..], false),
            ("GET", "/", "", &[][..], false),
            ("POST", "/", OWN, &[("origin", "http://127.0.0.1:7201")][..], true),
            ("POST", "/", OWN, &[("origin", "https://evil.example")][..], false),
            ("POST", "/", OWN, &[("origin", "http://127.0.0.1:9999")][..], false),
            ("POST", "/", OWN, &[("origin", "null")][..], false),
            ("POST", "/", OWN, &[("sec-fetch-site", "same-origin")][..], true),
            ("GET", "/", OWN, &[("sec-fetch-site", "none")][..], true),
            // An image, a link, a link with parameters, a form.
            ("GET", "/", OWN, &[("sec-fetch-site", "cross-site")][..], false),
            (
                "GET",
                "/",
                OWN,
                &[("sec-fetch-site", "cross-site"), ("sec-fetch-mode", "navigate")][..],
                true,
            ),
            (
                "GET",
                "/?a=1",
                OWN,
                &[("sec-fetch-site", "cross-site"), ("sec-fetch-mode", "navigate")][..],
                false,
            ),
            (
                "POST",
                "/",
                OWN,
                &[("sec-fetch-site", "same-site"), ("sec-fetch-mode", "navigate")][..],
                false,
            ),
        ];
        for (method, path, host, headers, is_served) in table {
            let mut request = Request::builder().method(method).uri(path).header("host", host);
            for (name, value) in headers {
                request = request.header(*name, *value);
            }
            let request = request.body(()).expect("the sample is a request");
            assert_eq!(cross_site(&request).is_none(), is_served, "{request:?}");
        }
    }
}
