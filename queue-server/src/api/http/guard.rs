//! What precedes and follows every HTTP request, whatever its protocol: the headers of proxies, the
//! requests of web pages, and the buffer that a connection keeps.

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
    /// The large buffers of open connections, by their owners.
    buffers: SharedBudget,
    /// The same for connections with their first large request, until it is answered.
    arrivals: SharedBudget,
}

/// A request of a web page whose origin is allowed.
pub(crate) struct CorsRequest {
    origin: HeaderValue,
    requested_headers: Option<HeaderValue>,
}

impl CorsRequest {
    fn allow(self, headers: &mut HeaderMap) {
        headers.insert(header::ACCESS_CONTROL_ALLOW_ORIGIN, self.origin);
        let allowed = |names| (header::ACCESS_CONTROL_ALLOW_HEADERS, names);
        headers.extend(self.requested_headers.map(allowed));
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
        let budget = || SharedBudget::new(REQUEST_BUDGET_BYTES, KEY_SHARE_BYTES);
        Self { config: config.clone(), buffers: budget(), arrivals: budget() }
    }

    /// Precedes a request. If it returns a response, no protocol may see the request.
    pub(crate) fn check(
        &self,
        connection: &HttpConnection,
        request: &mut Request,
    ) -> (Option<CorsRequest>, Option<Response>) {
        if !connection.peer.is_proxy() {
            PROXY_HEADERS.iter().for_each(|name| drop(request.headers_mut().remove(name)));
        }
        let is_allowed =
            |origin: &&HeaderValue| self.config.cors.iter().any(|one| one == "*" || *origin == one);
        let Some(origin) = request.headers().get(header::ORIGIN).filter(is_allowed).cloned() else {
            let refuse = |reason| (StatusCode::FORBIDDEN, reason).into_response();
            return (None, self.refusal(request).map(refuse));
        };
        let requested_headers =
            request.headers().get(header::ACCESS_CONTROL_REQUEST_HEADERS).cloned();
        let is_preflight = request.method() == Method::OPTIONS;
        let response = is_preflight.then(|| StatusCode::NO_CONTENT.into_response());
        (Some(CorsRequest { origin, requested_headers }), response)
    }

    /// Follows a request. `cors` is the result of [`Self::check`].
    pub(crate) fn finish(
        &self,
        HttpConnection { peer, read_buffer }: &HttpConnection,
        cors: Option<CorsRequest>,
        mut response: Response,
    ) -> Response {
        if let Some(cors) = cors {
            cors.allow(response.headers_mut());
        }
        // A proxy's connection carries the requests of many callers.
        if let Some(owner) = peer.protection.owner().filter(|_| !peer.is_proxy()) {
            read_buffer.charge_arrivals(|| self.arrivals.of(owner));
        }
        if !read_buffer
            .charge_buffer(|| self.buffers.of(peer.protection.owner().unwrap_or_default()))
        {
            response.headers_mut().insert(header::CONNECTION, HeaderValue::from_static("close"));
        }
        response
    }

    /// Why a request that may come from a web page is refused. A server with keys beyond loopback
    /// needs no such check, and with `--plain` a proxy may forward any host name.
    fn refusal(&self, request: &Request) -> Option<String> {
        if self.config.is_dev {
            return self.dev_refusal(request).map(|reason| format!("{reason}\n"));
        }
        let is_checked = self.config.http.ip().is_loopback()
            && !self.config.plain
            && !returns_from_sign_on(request);
        is_checked.then(|| cross_site(request)).flatten().map(|reason| format!("{reason}\n"))
    }

    /// Programs may call the test server by any name, such as that of a container.
    fn dev_refusal(&self, request: &Request) -> Option<&'static str> {
        let text =
            |name| request.headers().get(name).and_then(|value| value.to_str().ok()).unwrap_or("");
        let path = request.uri().path();
        // A page can choose its `User-Agent`, but not its `Origin`.
        let is_browser = text("user-agent").starts_with("Mozilla/") || !text("origin").is_empty();
        // A browser names the origin of every POST. It marks an image as cross-site only for
        // `localhost` and for TLS.
        let is_program = request.method() == Method::POST && text("origin").is_empty();
        let may_be_image = is_browser
            && text("sec-fetch-site").is_empty()
            && request.method() != Method::POST
            && request.uri().query().is_some()
            && !path.starts_with("/console");
        if foreign_site(request) || may_be_image {
            return Some("a web page may call this server only if --cors names its origin");
        }
        let name_of =
            |address: &str| Some(address.parse::<Authority>().ok()?.host().to_ascii_lowercase());
        let host = name_of(text("host")).unwrap_or_default();
        let is_known = is_own_host(text("host"))
            || host.ends_with(".localhost")
            || host.parse::<IpAddr>().is_ok()
            || self.config.members.iter().any(|(_, own)| name_of(own).as_ref() == Some(&host));
        // No web site has a name without a dot.
        let is_public = !self.config.http.ip().is_loopback() && !is_browser;
        let is_safe = is_known || is_program || is_public || !host.contains('.');
        (!is_safe && !matches!(path, "/healthz" | "/readyz"))
            .then_some("this host name may belong to a web page; if it is the server's, start it with --advertise NAME")
    }
}

/// Whether a browser may be coming back from an issuer, with the code of a single sign-on in the query. It gets
/// only the console's page, which checks that it has begun that sign-on.
fn returns_from_sign_on(request: &Request) -> bool {
    request.method() == Method::GET
        && request.uri().path() == "/console"
        && !Sqs::recognizes(request)
}
