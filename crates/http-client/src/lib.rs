//! The HTTP client of backups, of OpenID Connect and of the command: `reqwest`, with the same settings for all.
//!
//! Pushes have a client of their own. It checks each address that it connects to, which a proxy would hide.

use std::error::Error;
use std::path::PathBuf;

use bytes::Bytes;
use http::Response;
use http_body_util::{BodyExt as _, Limited};
use reqwest::redirect::Policy;
pub use reqwest::{Client, ClientBuilder, RequestBuilder};
use reqwest::{NoProxy, Proxy};
use tower::BoxError;
use tower::util::MapResultLayer;

/// A proxy would look for these on its own machine.
const LOOPBACK: &str = "localhost,127.0.0.0/8,::1";

/// A client that trusts the system's authorities and those in the files `authorities`, and follows no redirect.
/// It calls `https` URLs through `HTTPS_PROXY`, unless `NO_PROXY` names their host.
///
/// Errors: a file or a variable is invalid.
pub fn builder(authorities: &[PathBuf]) -> Result<ClientBuilder, String> {
    let tls = tercet_tls::web_client_config(authorities)?;
    let builder = Client::builder().use_preconfigured_tls(tls).redirect(Policy::none()).no_proxy();
    let Some(url) = variable("HTTPS_PROXY") else { return Ok(builder) };

    // The URL may have a password.
    let proxy = Proxy::https(url).map_err(|_| "HTTPS_PROXY is invalid; write http://HOST:PORT")?;
    let exceptions = format!("{LOOPBACK},{}", variable("NO_PROXY").unwrap_or_default());
    Ok(builder.proxy(proxy.no_proxy(NoProxy::from_string(&exceptions))))
}

/// A client that only looks whether a server works; see [`tercet_tls::probe_client_config`]. It uses no proxy, and a
/// new connection for each request. It offers `protocol` in the handshake, such as "h2".
///
/// Errors: TLS cannot be set up.
pub fn probe_builder(protocol: &str) -> Result<ClientBuilder, String> {
    let mut tls = tercet_tls::probe_client_config()?;
    tls.alpn_protocols = vec![protocol.into()];
    let builder = Client::builder().use_preconfigured_tls(tls).redirect(Policy::none());
    Ok(builder.no_proxy().pool_max_idle_per_host(0))
}

fn variable(name: &str) -> Option<String> {
    let spellings = [name.to_owned(), name.to_ascii_lowercase()];
    spellings.iter().filter_map(|name| std::env::var(name).ok()).find(|value| !value.is_empty())
}

/// Sends a request, and reads a response of at most `max_bytes`.
///
/// Errors: a text with all causes. It lacks the URL, which may hold a token.
pub async fn fetch(request: RequestBuilder, max_bytes: usize) -> Result<Response<Bytes>, String> {
    let response = request.send().await.map_err(|error| with_causes(&error.without_url()))?;
    let (head, body) = Response::from(response).into_parts();

    let body =
        Limited::new(body, max_bytes).collect().await.map_err(|error| with_causes(&*error))?;
    Ok(Response::from_parts(head, body.to_bytes()))
}

/// Connects to the server of a URL as a client of `builder` would, and sends nothing.
///
/// Errors: as for [`fetch`].
pub async fn probe(url: &str, builder: ClientBuilder) -> Result<(), String> {
    const CONNECTED: &str = "the probe has connected";

    // The library has no call for this. So its connector fails where it would have succeeded.
    let hang_up =
        MapResultLayer::new(|opened: Result<_, BoxError>| opened.and(Err(CONNECTED.into())));
    let client = builder.connector_layer(hang_up).build().map_err(|error| error.to_string())?;

    match fetch(client.get(url), 0).await {
        Err(reason) if !reason.ends_with(CONNECTED) => Err(reason),
        _ => Ok(()),
    }
}

/// The errors of HTTP name a failure of TLS only in their causes.
fn with_causes(error: &dyn Error) -> String {
    let chain = std::iter::successors(Some(error), |&error| error.source());
    chain.map(ToString::to_string).collect::<Vec<_>>().join(": ")
}
