//! The checks before and after every HTTP request, whatever its protocol: proxy headers, CORS and
//! cross-site requests, and the memory of the connection's read buffer.

use std::net::IpAddr;

use axum::extract::Request;
use axum::response::{IntoResponse as _, Response};
use http::uri::Authority;
use http::{HeaderMap, HeaderName, HeaderValue, Method, StatusCode, header};
use tercet_net::{SharedBudget, cross_site, foreign_site, is_own_host};

use super::HttpConnection;
use crate::api::limits::{KEY_SHARE_BYTES, REQUEST_BUDGET_BYTES};
use crate::api::sqs::Sqs;
use crate::config::Config;

/// Headers that count only if a trusted proxy has sent them.
static PROXY_HEADERS: [HeaderName; 2] =
    [HeaderName::from_static("x-forwarded-host"), HeaderName::from_static("x-forwarded-proto")];

pub(crate) struct Guard {
    config: Config,
    /// The budget for read buffers that have grown, shared among the owners of the connections.
    buffers: SharedBudget,
    /// The budget for a connection's first large request, from its arrival until it is answered.
    arrivals: SharedBudget,
}

/// The result of [`Guard::check`].
pub(crate) struct Checked {
    /// Set if the response needs CORS headers.
    pub(crate) cors: Option<CorsRequest>,
    /// A refusal, or the answer to a CORS preflight. If it is set, no protocol may see the request.
    pub(crate) early_response: Option<Response>,
}

/// A request of a web page whose origin is allowed.
pub(crate) struct CorsRequest {
    origin: HeaderValue,
    requested_headers: Option<HeaderValue>,
}

impl CorsRequest {
    fn allow(self, headers: &mut HeaderMap) {
        headers.insert(header::ACCESS_CONTROL_ALLOW_ORIGIN, self.origin);
        if let Some(names) = self.requested_headers {
            headers.insert(header::ACCESS_CONTROL_ALLOW_HEADERS, names);
        }

        for (name, value) in [
            ("access-control-allow-methods", "GET, POST"),
            ("access-control-allow-private-network", "true"),
            ("access-control-expose-headers", "*"),
            ("vary", "Origin"),
        ] {
            headers.insert(name, HeaderValue::from_static(value));
        }
    }
}

impl Guard {
    pub(crate) fn new(config: &Config) -> Self {
        Self {
            config: config.clone(),
            buffers: SharedBudget::new(REQUEST_BUDGET_BYTES, KEY_SHARE_BYTES),
            arrivals: SharedBudget::new(REQUEST_BUDGET_BYTES, KEY_SHARE_BYTES),
        }
    }

    /// Runs before a request is routed. It removes proxy headers that do not come from a trusted
    /// proxy.
    pub(crate) fn check(&self, connection: &HttpConnection, request: &mut Request) -> Checked {
        if !connection.peer.is_proxy() {
            for name in &PROXY_HEADERS {
                request.headers_mut().remove(name);
            }
        }

        let Some(origin) = self.allowed_origin(request) else {
            let refusal =
                self.refusal(request).map(|reason| (StatusCode::FORBIDDEN, reason).into_response());
            return Checked { cors: None, early_response: refusal };
        };

        let requested_headers =
            request.headers().get(header::ACCESS_CONTROL_REQUEST_HEADERS).cloned();
        let is_preflight = request.method() == Method::OPTIONS;
        let early_response =
            if is_preflight { Some(StatusCode::NO_CONTENT.into_response()) } else { None };
        Checked { cors: Some(CorsRequest { origin, requested_headers }), early_response }
    }

    /// Runs after a request is answered. `cors` is from [`Self::check`].
    pub(crate) fn finish(
        &self,
        connection: &HttpConnection,
        cors: Option<CorsRequest>,
        mut response: Response,
    ) -> Response {
        let HttpConnection { peer, read_buffer } = connection;
        if let Some(cors) = cors {
            cors.allow(response.headers_mut());
        }

        // A proxy's connection carries the requests of many callers, so none of them is charged for
        // the next.
        if let Some(owner) = peer.protection.owner()
            && !peer.is_proxy()
        {
            read_buffer.charge_arrivals(|| self.arrivals.of(owner));
        }

        // Only closing the connection frees a read buffer that has grown.
        let is_within_budget = read_buffer
            .charge_buffer(|| self.buffers.of(peer.protection.owner().unwrap_or_default()));
        if !is_within_budget {
            response.headers_mut().insert(header::CONNECTION, HeaderValue::from_static("close"));
        }
        response
    }

    /// The `Origin` of a request, if `--cors` allows it.
    fn allowed_origin(&self, request: &Request) -> Option<HeaderValue> {
        let origin = request.headers().get(header::ORIGIN)?;
        let is_allowed = self.config.cors.iter().any(|allowed| allowed == "*" || origin == allowed);
        if is_allowed { Some(origin.clone()) } else { None }
    }

    /// Why a request that may come from a web page is refused. A server with keys beyond loopback
    /// needs no such check, and with `--plain` a proxy may forward any host name.
    fn refusal(&self, request: &Request) -> Option<String> {
        if self.config.is_dev {
            return self.dev_refusal(request).map(|reason| format!("{reason}\n"));
        }

        if !self.config.http.ip().is_loopback()
            || self.config.plain
            || returns_from_sign_on(request)
        {
            return None;
        }
        cross_site(request).map(|reason| format!("{reason}\n"))
    }

    /// As [`Self::refusal`], for the test server. Programs may call it by any name, such as that of
    /// a container.
    fn dev_refusal(&self, request: &Request) -> Option<&'static str> {
        let path = request.uri().path();
        let is_post = request.method() == Method::POST;
        let has_origin = !header_text(request, "origin").is_empty();

        // A page can choose its `User-Agent`, but not its `Origin`.
        let is_browser = header_text(request, "user-agent").starts_with("Mozilla/") || has_origin;
        // SQS takes a signed request on any path.
        let is_for_console = path.starts_with("/console") && !Sqs::recognizes(request);
        // A browser marks the request for an image as cross-site only for `localhost` and for TLS.
        let may_be_image = is_browser
            && header_text(request, "sec-fetch-site").is_empty()
            && !is_post
            && request.uri().query().is_some()
            && !is_for_console;
        if foreign_site(request) || may_be_image {
            return Some("a web page may call this server only if --cors names its origin");
        }

        // A browser sends `Origin` with every POST, so a POST without it comes from a program.
        let is_program = is_post && !has_origin;
        let is_public = !self.config.http.ip().is_loopback() && !is_browser;
        let is_probe = matches!(path, "/healthz" | "/readyz");
        if is_program || is_public || is_probe || self.is_safe_host(header_text(request, "host")) {
            return None;
        }
        Some(
            "this host name may belong to a web page; if it is the server's, start it with --advertise NAME",
        )
    }

    /// Whether the `Host` of a request cannot belong to a web site that uses DNS rebinding.
    fn is_safe_host(&self, authority: &str) -> bool {
        let host = host_name(authority).unwrap_or_default();
        is_own_host(authority)
|| host.ends_with(".localhost")
|| host.parse::<IpAddr>().is_ok()
|| self.config.members.iter().any(|(_, own)| host_name(own).as_ref() == Some(&host))
// No web site has a name without a dot.
|| !host.contains('.')
    }
}

/// The value of a header; empty if it is absent or not ASCII.
fn header_text<'a>(request: &'a Request, name: &str) -> &'a str {
    request.headers().get(name).and_then(|value| value.to_str().ok()).unwrap_or("")
}

/// The host of `HOST[:PORT]`, in lowercase.
fn host_name(authority: &str) -> Option<String> {
    Some(authority.parse::<Authority>().ok()?.host().to_ascii_lowercase())
}

/// Whether a browser may be coming back from an issuer, with the code of a single sign-on in the
/// query. It gets only the console's page, which checks that it has begun that sign-on.
fn returns_from_sign_on(request: &Request) -> bool {
    request.method() == Method::GET
        && request.uri().path() == "/console"
        && !Sqs::recognizes(request)
}
