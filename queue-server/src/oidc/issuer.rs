//! One issuer: its published keys, and the exchange of a person's code for a token.
//!
//! Source: OpenID Connect Core 1.0 and Discovery 1.0; PKCE: RFC 7636.

use std::net::IpAddr;
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::time::Duration;

use http::header::{ACCEPT, CONTENT_TYPE};
use jsonwebtoken::errors::ErrorKind;
use jsonwebtoken::jwk::Jwk;
use jsonwebtoken::{DecodingKey, Validation};
use parking_lot::Mutex;
use percent_encoding::{NON_ALPHANUMERIC, utf8_percent_encode};
use serde::Deserialize;
use serde_json::Value;
use tercet_http_client::{Client, RequestBuilder};
use tercet_net::SharedBudget;
use tokio::time::Instant;

use super::config::{IssuerConfig, IssuerConfigError, check_url};
use super::identity::Identity;
use super::{OidcError, invalid, signatures};

/// Keys are fetched again at this age, so that a key that the issuer has revoked stops working.
pub(super) const REFRESH_AFTER: Duration = Duration::from_secs(300);
/// While the issuer does not answer, its keys are trusted up to this age.
const MAX_AGE: Duration = Duration::from_secs(86_400);
/// The issuer is not asked for its keys more often, whatever tokens arrive.
const MIN_FETCH_INTERVAL: Duration = Duration::from_secs(5);
const FETCH_TIMEOUT: Duration = Duration::from_secs(4);
/// By how much the clocks of the issuer and of this node may differ. Units: seconds.
const LEEWAY_S: u64 = 30;
/// The most sign-in codes that a node exchanges concurrently, in total and for one address.
const MAX_EXCHANGES: usize = 256;
const MAX_EXCHANGES_PER_ADDRESS: usize = 4;
const MAX_RESPONSE_BYTES: usize = 1024 * 1024;

/// An error of the HTTP client.
type HttpError = Box<dyn std::error::Error + Send + Sync>;

/// Why an issuer cannot be used. These texts are for the operator; clients only get
/// [`OidcError::Unreachable`].
#[derive(Debug, thiserror::Error)]
pub(super) enum IssuerError {
    #[error(transparent)]
    InsecureUrl(#[from] IssuerConfigError),
    /// The HTTP client cannot be built, for example because of the file `ca=`.
    #[error(transparent)]
    Client(HttpError),
    #[error("{}: {cause}", file.display())]
    UnreadableFile { file: PathBuf, cause: std::io::Error },
    #[error("{url}: {cause}")]
    Request { url: String, cause: HttpError },
    #[error("{url} answers {status}")]
    Status { url: String, status: http::StatusCode },
    #[error("{url}: {cause}")]
    MalformedDiscovery { url: String, cause: serde_json::Error },
    #[error("it calls itself {name:.200}; use exactly that URL")]
    OtherName { name: String },
    #[error("its key set has no member \"keys\"")]
    MalformedKeySet,
}

/// An `--oidc-issuer` names a file that cannot be used.
#[derive(Debug, thiserror::Error)]
#[error("--oidc-issuer {url}: {cause}")]
pub(crate) struct IssuerSetupError {
    url: String,
    cause: Box<IssuerError>,
}

/// The discovery document.
#[derive(Default, Deserialize)]
#[serde(default)]
struct Discovery {
    issuer: Option<String>,
    jwks_uri: String,
    authorization_endpoint: String,
    token_endpoint: String,
}

/// What an issuer has published.
struct Published {
    fetched_at: Instant,
    discovery: Discovery,
    keys: Vec<PublishedKey>,
}

struct PublishedKey {
    id: Option<String>,
    key: DecodingKey,
}

impl Published {
    /// The key with the id that a token names. A token may omit the id if the issuer has only one
    /// key.
    fn key(&self, id: Option<&str>) -> Option<&DecodingKey> {
        let found = match (id, &self.keys[..]) {
            (Some(_), keys) => keys.iter().find(|key| key.id.as_deref() == id)?,
            (None, [only]) => only,
            (None, _) => return None,
        };
        Some(&found.key)
    }
}

impl PublishedKey {
    /// Parses a JWK. Returns `None` for a key of an unknown kind, and for one that is meant for
    /// encryption.
    fn parse(json: &Value) -> Option<Self> {
        if json["use"] == "enc" {
            return None;
        }

        let jwk = Jwk::deserialize(json).ok()?;
        let key = DecodingKey::from_jwk(&jwk).ok()?;
        Some(Self { id: jwk.common.key_id, key })
    }
}

/// What a browser brings back from its sign-in.
#[derive(Deserialize)]
pub(crate) struct SignInCode {
    code: String,
    /// The secret whose hash the browser has sent to the issuer.
    verifier: String,
    redirect_uri: String,
}

/// An issuer that the operator has named.
pub(crate) struct Issuer {
    config: IssuerConfig,
    client: Client,
    published: Mutex<Option<Arc<Published>>>,
    /// When the keys were last fetched, with or without success. It is locked during a fetch.
    last_fetch: tokio::sync::Mutex<Option<Instant>>,
    exchanges: SharedBudget,
}

impl Issuer {
    pub(super) fn new(config: IssuerConfig) -> Result<Self, IssuerSetupError> {
        signatures::install();
        let client = build_client(&config).map_err(|cause| IssuerSetupError {
            url: config.url.clone(),
            cause: Box::new(cause),
        })?;

        Ok(Self {
            config,
            client,
            published: Mutex::default(),
            last_fetch: tokio::sync::Mutex::default(),
            exchanges: SharedBudget::new(MAX_EXCHANGES, MAX_EXCHANGES_PER_ADDRESS),
        })
    }

    pub(crate) const fn config(&self) -> &IssuerConfig {
        &self.config
    }

    /// Checks a token that names this issuer.
    pub(super) async fn verify(&self, token: &str) -> Result<Identity, OidcError> {
        let header = jsonwebtoken::decode_header(token)
            .map_err(|_| invalid("its header is malformed, or has no known algorithm"))?;
        let id = header.kid.as_deref();
        let published = self.published(|published| published.key(id).is_some()).await?;
        let key = published.key(id).ok_or_else(|| invalid("its issuer has no such key"))?;

        // The verifier refuses an algorithm that does not fit the key.
        let mut validation = Validation::new(header.alg);
        validation.set_issuer(&[&self.config.url]);
        validation.set_required_spec_claims(&["exp", "iss", "sub"]);
        validation.leeway = LEEWAY_S;
        validation.validate_nbf = true;
        // Each role has an audience of its own.
        validation.validate_aud = false;

        match jsonwebtoken::decode(token, key, &validation) {
            Ok(token) => Ok(Identity(token.claims)),
            Err(error) => Err(match error.kind() {
                ErrorKind::ExpiredSignature => OidcError::Expired,
                ErrorKind::ImmatureSignature => invalid("it is not valid yet"),
                ErrorKind::InvalidAlgorithm => {
                    invalid("its algorithm does not fit the key of its issuer")
                }
                ErrorKind::InvalidSignature => invalid("its signature is wrong"),
                _ => invalid("it needs the claims iss, sub and exp"),
            }),
        }
    }

    /// Fetches the issuer's keys into the cache. A failure is also logged.
    pub(super) async fn refresh(&self) -> Result<(), IssuerError> {
        let published = self.fetch().await.inspect_err(|error| self.log_failure(error))?;
        *self.published.lock() = Some(Arc::new(published));
        Ok(())
    }

    /// The URL at which a browser signs in. Fails with `Unreachable` if the issuer's discovery
    /// document cannot be fetched, or names a URL without TLS.
    pub(crate) async fn authorization_endpoint(&self) -> Result<String, OidcError> {
        let url = self.published(|_| true).await?.discovery.authorization_endpoint.clone();
        check_url(&url).map_err(|error| self.unreachable(&error.into()))?;
        Ok(url)
    }

    /// Exchanges the code of a sign-in for a token. Only the browser that began the sign-in knows
    /// the verifier. Fails with `Denied` if the issuer refuses the code, with `Unreachable` if it
    /// is down, and with `Throttled` if too many exchanges are running.
    pub(crate) async fn redeem(
        &self,
        code: &SignInCode,
        from: Option<IpAddr>,
    ) -> Result<String, OidcError> {
        let _permit =
            self.exchanges.of(&format!("{from:?}")).try_reserve(1).ok_or(OidcError::Throttled)?;
        let url = self.published(|_| true).await?.discovery.token_endpoint.clone();

        let client = self.config.console.as_deref().unwrap_or_default();
        let form = format!(
            "grant_type=authorization_code&client_id={}&code={}&code_verifier={}&redirect_uri={}",
            percent_encode(client),
            percent_encode(&code.code),
            percent_encode(&code.verifier),
            percent_encode(&code.redirect_uri),
        );
        let mut request = self
            .client
            .post(&url)
            .body(form)
            .header(CONTENT_TYPE, "application/x-www-form-urlencoded");
        if let Some(file) = &self.config.secret {
            let secret = read_line(file).map_err(|error| self.unreachable(&error))?;
            request = request.basic_auth(percent_encode(client), Some(percent_encode(&secret)));
        }

        let (status, reply) =
            send(&url, request).await.map_err(|error| self.unreachable(&error))?;
        // An issuer that is down or overloaded has not judged the sign-in.
        if status.is_server_error() || status == http::StatusCode::TOO_MANY_REQUESTS {
            return Err(self.unreachable(&IssuerError::Status { url, status }));
        }

        match reply["id_token"].as_str() {
            Some(token) => Ok(token.to_owned()),
            None => Err(OidcError::Denied(format!(
                "the issuer has refused the sign-in: {:.100}",
                reply["error"].to_string()
            ))),
        }
    }

    fn cached(&self) -> Option<Arc<Published>> {
        self.published.lock().clone().filter(|published| published.fetched_at.elapsed() < MAX_AGE)
    }

    /// The issuer's keys. They are fetched again if the cached ones are old, or not sufficient for
    /// the caller. A caller for which the cache is sufficient never waits for the fetch of another
    /// caller.
    async fn published(
        &self,
        is_sufficient: impl Fn(&Published) -> bool,
    ) -> Result<Arc<Published>, OidcError> {
        let mut last_fetch = match self.cached().filter(|cached| is_sufficient(cached)) {
            Some(cached) => match self.last_fetch.try_lock() {
                Ok(last_fetch) if cached.fetched_at.elapsed() >= REFRESH_AFTER => last_fetch,
                _ => return Ok(cached),
            },
            None => self.last_fetch.lock().await,
        };

        if last_fetch.is_none_or(|at| at.elapsed() >= MIN_FETCH_INTERVAL) {
            // The time is also set beforehand, in case this future is dropped during the fetch.
            *last_fetch = Some(Instant::now());
            let _ = self.refresh().await;
            *last_fetch = Some(Instant::now());
        }

        // Only a fresh key set proves that a key does not exist. If the set is older, the last
        // fetch has failed, and the issuer may have added the key since.
        let cached = self.cached().ok_or(OidcError::Unreachable)?;
        let is_fresh = cached.fetched_at.elapsed() < MIN_FETCH_INTERVAL;
        if is_sufficient(&cached) || is_fresh { Ok(cached) } else { Err(OidcError::Unreachable) }
    }

    async fn fetch(&self) -> Result<Published, IssuerError> {
        let needs_discovery = self.config.keys.is_none() || self.config.console.is_some();
        let discovery =
            if needs_discovery { self.fetch_discovery().await? } else { Discovery::default() };

        let key_set = self.get(self.config.keys.as_ref().unwrap_or(&discovery.jwks_uri)).await?;
        let keys = key_set["keys"].as_array().ok_or(IssuerError::MalformedKeySet)?;
        // A key of an unknown kind must not hide the others.
        let keys = keys.iter().filter_map(PublishedKey::parse).collect();
        Ok(Published { fetched_at: Instant::now(), discovery, keys })
    }

    async fn fetch_discovery(&self) -> Result<Discovery, IssuerError> {
        let url =
            format!("{}/.well-known/openid-configuration", self.config.url.trim_end_matches('/'));
        let document = self.get(&url).await?;
        let discovery: Discovery = serde_json::from_value(document)
            .map_err(|cause| IssuerError::MalformedDiscovery { url, cause })?;

        // Its tokens would have the other name, so none of them would be accepted.
        if let Some(name) = &discovery.issuer
            && *name != self.config.url
        {
            return Err(IssuerError::OtherName { name: name.replace(char::is_control, "") });
        }
        Ok(discovery)
    }

    async fn get(&self, url: &str) -> Result<Value, IssuerError> {
        let mut request = self.client.get(url);
        if let Some(file) = &self.config.token {
            request = request.bearer_auth(read_line(file)?);
        }

        let (status, body) = send(url, request).await?;
        if !status.is_success() {
            return Err(IssuerError::Status { url: url.to_owned(), status });
        }
        Ok(body)
    }

    /// Logs the cause for the operator, and returns the error for the client.
    fn unreachable(&self, error: &IssuerError) -> OidcError {
        self.log_failure(error);
        OidcError::Unreachable
    }

    fn log_failure(&self, error: &IssuerError) {
        let reason = error.to_string();
        tracing::warn!(issuer = self.config.url, reason, "cannot use an issuer of OpenID Connect");
    }
}

/// Builds the HTTP client. It also reads the files with secrets once, so that a wrong path fails at
/// the start.
fn build_client(config: &IssuerConfig) -> Result<Client, IssuerError> {
    let builder = tercet_http_client::builder(config.ca.as_slice())
        .map_err(|error| IssuerError::Client(error.into()))?;
    let client = builder
        .timeout(FETCH_TIMEOUT)
        .build()
        .map_err(|error| IssuerError::Client(error.into()))?;

    for file in config.token.iter().chain(&config.secret) {
        read_line(file)?;
    }
    Ok(client)
}

/// Returns the status and the body of the response. A body that is not JSON becomes `null`.
async fn send(
    url: &str,
    request: RequestBuilder,
) -> Result<(http::StatusCode, Value), IssuerError> {
    check_url(url)?;

    let request = request.header(ACCEPT, "application/json, application/jwk-set+json");
    let response = tercet_http_client::fetch(request, MAX_RESPONSE_BYTES).await;
    let response = response
        .map_err(|error| IssuerError::Request { url: url.to_owned(), cause: error.into() })?;
    Ok((response.status(), serde_json::from_slice(response.body()).unwrap_or_default()))
}

fn read_line(file: &Path) -> Result<String, IssuerError> {
    let text = std::fs::read_to_string(file)
        .map_err(|cause| IssuerError::UnreadableFile { file: file.to_owned(), cause })?;
    Ok(text.trim().to_owned())
}

fn percent_encode(text: &str) -> String {
    utf8_percent_encode(text, NON_ALPHANUMERIC).to_string()
}

#[cfg(test)]
mod tests {
    use axum::Router;
    use axum::extract::Path as UrlPath;
    use axum::routing::post;
    use tokio::net::TcpListener;

    use super::*;

    /// An issuer whose discovery document, without any key, was fetched `age` ago.
    fn issuer_with_cache(url: &str, token_endpoint: String, age: Duration) -> Issuer {
        let issuer = Issuer::new(url.parse().expect("the URL is valid")).expect("it has no files");
        let discovery = Discovery { token_endpoint, ..Discovery::default() };
        let published = Published { fetched_at: Instant::now() - age, discovery, keys: Vec::new() };
        *issuer.published.lock() = Some(Arc::new(published));
        issuer
    }

    /// Starts a server that answers a POST to `/STATUS` with that status, and knows no other route.
    async fn start_server() -> String {
        let listener = TcpListener::bind("127.0.0.1:0").await.expect("a port is free");
        let url = format!("http://{}", listener.local_addr().expect("it has an address"));
        let router = Router::new().route("/{status}", post(answer_with_status));
        tokio::spawn(axum::serve(listener, router).into_future());
        url
    }

    async fn answer_with_status(UrlPath(status): UrlPath<u16>) -> http::StatusCode {
        http::StatusCode::from_u16(status).expect("it is a status")
    }

    #[tokio::test]
    async fn an_issuer_that_is_down_has_not_refused_a_sign_in() {
        let url = start_server().await;
        let code =
            SignInCode { code: "c".into(), verifier: "v".into(), redirect_uri: String::new() };

        for (status, is_refused) in [(400, true), (429, false), (503, false)] {
            let issuer = issuer_with_cache(&url, format!("{url}/{status}"), Duration::ZERO);
            let error = issuer.redeem(&code, None).await.expect_err("there is no token");
            assert_eq!(matches!(error, OidcError::Denied(_)), is_refused, "{status}: {error}");
        }
    }

    #[tokio::test]
    async fn a_key_is_not_unknown_if_the_fetch_for_it_has_failed() {
        let url = start_server().await;
        let issuer = issuer_with_cache(&url, String::new(), MIN_FETCH_INTERVAL);

        let published = issuer.published(|published| published.key(Some("new")).is_some()).await;
        assert_eq!(published.err(), Some(OidcError::Unreachable));
    }
}
