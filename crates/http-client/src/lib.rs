//! The HTTP client of backups, of OpenID Connect and of the command line: `reqwest`, with the same
//! settings for all.
//!
//! Pushes have a client of their own. It checks each address that it connects to, which a proxy
//! would hide.

use std::error::Error;
use std::path::PathBuf;

use bytes::Bytes;
use http::Response;
use http_body_util::{BodyExt as _, Limited};
use reqwest::redirect::Policy;
pub use reqwest::{Client, ClientBuilder, RequestBuilder};
use reqwest::{NoProxy, Proxy};
use tercet_tls::WebClientError;
use tower::BoxError;
use tower::util::MapResultLayer;

/// These hosts are never called through a proxy, which would look for them on its own machine.
const LOOPBACK: &str = "localhost,127.0.0.0/8,::1";

/// Why a client cannot be set up, or why its request has failed. The texts have all causes, but
/// never the URL, which may contain a token.
#[derive(Debug, thiserror::Error)]
pub enum HttpError {
    /// TLS cannot be set up, for example because a file of authorities is invalid.
    #[error(transparent)]
    Tls(#[from] WebClientError),
    /// `HTTPS_PROXY` is not a URL. The cause is left out, because the URL may contain a password.
    #[error("HTTPS_PROXY is invalid; write http://HOST:PORT")]
    InvalidProxy,
    /// The settings of the client are invalid.
    #[error("{0}")]
    Build(reqwest::Error),
    /// No response has arrived.
    #[error("{}", with_causes(.0))]
    Request(reqwest::Error),
    /// The body of the response is cut off or too large.
    #[error("{}", with_causes(.0.as_ref()))]
    Body(BoxError),
}

/// The error with which [`probe`] aborts a request once it has a connection.
#[derive(Debug, thiserror::Error)]
#[error("the probe has connected")]
struct Connected;

/// A client that trusts the system's authorities and those in the files `authorities`, and follows
/// no redirect. It calls `https` URLs through `HTTPS_PROXY`, unless `NO_PROXY` names their host.
///
/// Errors: `Tls`, `InvalidProxy`.
pub fn builder(authorities: &[PathBuf]) -> Result<ClientBuilder, HttpError> {
    let tls = tercet_tls::web_client_config(authorities)?;
    let builder = Client::builder().use_preconfigured_tls(tls).redirect(Policy::none()).no_proxy();
    let Some(url) = variable("HTTPS_PROXY") else { return Ok(builder) };

    let proxy = Proxy::https(url).map_err(|_| HttpError::InvalidProxy)?;
    let exceptions = format!("{LOOPBACK},{}", variable("NO_PROXY").unwrap_or_default());
    Ok(builder.proxy(proxy.no_proxy(NoProxy::from_string(&exceptions))))
}

/// A client for health checks only; see [`tercet_tls::probe_client_config`]. It uses no proxy, and
/// a new connection for each request. It offers `protocol` in the handshake, such as "h2".
///
/// Errors: `Tls`.
pub fn probe_builder(protocol: &str) -> Result<ClientBuilder, HttpError> {
    let mut tls = tercet_tls::probe_client_config()?;
    tls.alpn_protocols = vec![protocol.into()];

    let builder = Client::builder().use_preconfigured_tls(tls).redirect(Policy::none());
    Ok(builder.no_proxy().pool_max_idle_per_host(0))
}

/// The value of a variable of the environment, in upper or lower case. An empty one counts as
/// absent.
fn variable(name: &str) -> Option<String> {
    let spellings = [name.to_owned(), name.to_ascii_lowercase()];
    spellings.iter().filter_map(|name| std::env::var(name).ok()).find(|value| !value.is_empty())
}

/// Sends a request, and reads a response of at most `max_bytes`.
///
/// Errors: `Request`, `Body`.
pub async fn fetch(
    request: RequestBuilder,
    max_bytes: usize,
) -> Result<Response<Bytes>, HttpError> {
    let response = request.send().await.map_err(|error| HttpError::Request(error.without_url()))?;
    let (head, body) = Response::from(response).into_parts();

    let body = Limited::new(body, max_bytes).collect().await.map_err(HttpError::Body)?;
    Ok(Response::from_parts(head, body.to_bytes()))
}

/// Connects to the server of a URL as a client of `builder` would, and sends nothing.
///
/// Errors: `Build`, `Request`.
pub async fn probe(url: &str, builder: ClientBuilder) -> Result<(), HttpError> {
    // `reqwest` has no call that only connects. So its connector is made to fail where it would
    // succeed.
    let hang_up =
        MapResultLayer::new(|opened: Result<_, BoxError>| opened.and(Err(Connected.into())));
    let client = builder.connector_layer(hang_up).build().map_err(HttpError::Build)?;

    match fetch(client.get(url), 0).await {
        Ok(_) => Ok(()),
        Err(HttpError::Request(error)) if causes(&error).any(<dyn Error>::is::<Connected>) => {
            Ok(())
        }
        Err(error) => Err(error),
    }
}

/// An error and all its sources.
fn causes<'a>(error: &'a (dyn Error + 'static)) -> impl Iterator<Item = &'a (dyn Error + 'static)> {
    std::iter::successors(Some(error), |&error| error.source())
}

/// The text of an error with its sources. The errors of HTTP name a failure of TLS only there.
fn with_causes(error: &(dyn Error + 'static)) -> String {
    causes(error).map(ToString::to_string).collect::<Vec<_>>().join(": ")
}
