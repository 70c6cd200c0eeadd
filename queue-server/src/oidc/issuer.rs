//! One issuer: its published keys, and the exchange of a person's code for a token.
//!
//! Source: OpenID Connect Core 1.0 and Discovery 1.0; PKCE: RFC 7636.

use std::net::IpAddr;
use std::path::Path;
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

use super::config::{IssuerConfig, check_url};
use super::identity::Identity;
use super::{OidcError, invalid, signatures};

/// Keys are read again at this age, so that one that the issuer has withdrawn stops working.
pub(super) const REFRESH_AFTER: Duration = Duration::from_secs(300);
/// While the issuer does not answer, its keys are trusted up to this age.
const MAX_AGE: Duration = Duration::from_secs(86_400);
/// The issuer is not asked for its keys more often, whatever tokens arrive.
const MIN_FETCH_INTERVAL: Duration = Duration::from_secs(5);
const FETCH_TIMEOUT: Duration = Duration::from_secs(4);
/// By how much the clocks of the issuer and of this node may differ. Units: seconds.
const LEEWAY_S: u64 = 30;
/// The codes that a node exchanges at one time, and those of one address.
const MAX_EXCHANGES: usize = 256;
const MAX_EXCHANGES_PER_ADDRESS: usize = 4;
const MAX_RESPONSE_BYTES: usize = 1024 * 1024;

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
    at: Instant,
    discovery: Discovery,
    /// Each with its id.
    keys: Vec<(Option<String>, DecodingKey)>,
}

impl Published {
    /// A token without an id of a key needs an issuer with only one.
    fn key(&self, id: Option<&str>) -> Option<&DecodingKey> {
        let is_meant = |(own, _): &&(Option<String>, _)| {
            id.map_or(self.keys.len() == 1, |_| own.as_deref() == id)
        };
        self.keys.iter().find(is_meant).map(|(_, key)| key)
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
    /// When the keys were last asked for. It is locked while that lasts.
    asked: tokio::sync::Mutex<Option<Instant>>,
    exchanges: SharedBudget,
}

impl Issuer {
    pub(super) fn new(config: IssuerConfig) -> Result<Self, String> {
        signatures::install();
        let with_flag = |reason| format!("--oidc-issuer {}: {reason}", config.url);
        let client = tercet_http_client::builder(config.ca.as_slice()).map_err(with_flag)?;
        let client =
            client.timeout(FETCH_TIMEOUT).build().map_err(|it| with_flag(it.to_string()))?;
        for file in config.token.iter().chain(&config.secret) {
            read_line(file).map_err(with_flag)?;
        }
        Ok(Self {
            config,
            client,
            published: Mutex::default(),
            asked: tokio::sync::Mutex::default(),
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
        let published = self.published(|it| it.key(id).is_some()).await?;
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

    /// Reads its keys. A failure is logged, and the error is a text for the operator.
    pub(super) async fn contact(&self) -> Result<(), String> {
        let published = self.fetch().await.map_err(|reason| {
            self.unreachable(&reason);
            format!("cannot read the keys of the issuer {}: {reason}", self.config.url)
        })?;
        *self.published.lock() = Some(Arc::new(published));
        Ok(())
    }

    /// Where a browser goes to sign in.
    pub(crate) async fn authorization_endpoint(&self) -> Result<String, OidcError> {
        let url = self.published(|_| true).await?.discovery.authorization_endpoint.clone();
        check_url(&url).map_err(|reason| self.unreachable(&reason))?;
        Ok(url)
    }

    /// Exchanges the code of a sign-in for a token. Only the browser that began it knows the verifier.
    pub(crate) async fn redeem(
        &self,
        code: &SignInCode,
        from: Option<IpAddr>,
    ) -> Result<String, OidcError> {
        let _permit =
            self.exchanges.of(&format!("{from:?}")).hold(1).ok_or(OidcError::Throttled)?;
        let url = self.published(|_| true).await?.discovery.token_endpoint.clone();
        let client = self.config.console.as_deref().unwrap_or_default();
        let encode = |text: &str| utf8_percent_encode(text, NON_ALPHANUMERIC).to_string();
        let form = format!(
            "grant_type=authorization_code&client_id={}&code={}&code_verifier={}&redirect_uri={}",
            encode(client),
            encode(&code.code),
            encode(&code.verifier),
            encode(&code.redirect_uri),
        );
        let mut request = self
            .client
            .post(&url)
            .body(form)
            .header(CONTENT_TYPE, "application/x-www-form-urlencoded");
        if let Some(file) = &self.config.secret {
            let secret = read_line(file).map_err(|reason| self.unreachable(&reason))?;
            request = request.basic_auth(encode(client), Some(encode(&secret)));
        }
        let (_, reply) = send(&url, request).await.map_err(|it| self.unreachable(&it))?;
        let refusal = || {
            OidcError::Denied(format!(
                "the issuer has refused the sign-in: {:.100}",
                reply["error"].to_string()
            ))
        };
        reply["id_token"].as_str().map(str::to_owned).ok_or_else(refusal)
    }

    fn cached(&self) -> Option<Arc<Published>> {
        self.published.lock().clone().filter(|it| it.at.elapsed() < MAX_AGE)
    }

    /// The keys, read again if they are old or not `enough`. Whoever has enough does not wait for the read of
    /// another caller.
    async fn published(
        &self,
        enough: impl Fn(&Published) -> bool,
    ) -> Result<Arc<Published>, OidcError> {
        let mut asked = match self.cached().filter(|it| enough(it)) {
            Some(cached) => match self.asked.try_lock() {
                Ok(asked) if cached.at.elapsed() >= REFRESH_AFTER => asked,
                _ => return Ok(cached),
            },
            None => self.asked.lock().await,
        };
        if asked.is_none_or(|at| at.elapsed() >= MIN_FETCH_INTERVAL) {
            *asked = Some(Instant::now());
            let _ = self.contact().await;
            *asked = Some(Instant::now());
        }
        // If the last read has failed, a key that is missing may still be the issuer's.
        let is_current = |it: &Published| it.at.elapsed() < 2 * MIN_FETCH_INTERVAL;
        self.cached().filter(|it| enough(it) || is_current(it)).ok_or(OidcError::Unreachable)
    }

    async fn fetch(&self) -> Result<Published, String> {
        let mut discovery = Discovery::default();
        if self.config.keys.is_none() || self.config.console.is_some() {
            let url = format!(
                "{}/.well-known/openid-configuration",
                self.config.url.trim_end_matches('/')
            );
            discovery = serde_json::from_value(self.get(&url).await?)
                .map_err(|it| format!("{url}: {it}"))?;
        }
        // Its tokens have that name, so none of them would be accepted.
        if let Some(name) = discovery.issuer.as_ref().filter(|name| **name != self.config.url) {
            let name = name.replace(char::is_control, "");
            return Err(format!("it calls itself {name:.200}; use exactly that URL"));
        }
        let set = self.get(self.config.keys.as_ref().unwrap_or(&discovery.jwks_uri)).await?;
        // A key of an unknown kind must not hide the others.
        let key = |key: &Value| {
            let key = Jwk::deserialize(key).ok().filter(|_| key["use"] != "enc")?;
            Some((key.common.key_id.clone(), DecodingKey::from_jwk(&key).ok()?))
        };
        let keys = set["keys"].as_array().ok_or("its key set has no member \"keys\"")?;
        Ok(Published { at: Instant::now(), discovery, keys: keys.iter().filter_map(key).collect() })
    }

    async fn get(&self, url: &str) -> Result<Value, String> {
        let mut request = self.client.get(url);
        if let Some(file) = &self.config.token {
            request = request.bearer_auth(read_line(file)?);
        }
        let (status, body) = send(url, request).await?;
        if status.is_success() { Ok(body) } else { Err(format!("{url} answers {status}")) }
    }

    fn unreachable(&self, reason: &str) -> OidcError {
        tracing::warn!(issuer = self.config.url, reason, "cannot use an issuer of OpenID Connect");
        OidcError::Unreachable
    }
}

async fn send(url: &str, request: RequestBuilder) -> Result<(http::StatusCode, Value), String> {
    check_url(url)?;
    let request = request.header(ACCEPT, "application/json, application/jwk-set+json");
    let response = tercet_http_client::fetch(request, MAX_RESPONSE_BYTES).await;
    let response = response.map_err(|reason| format!("{url}: {reason}"))?;
    Ok((response.status(), serde_json::from_slice(response.body()).unwrap_or_default()))
}

fn read_line(file: &Path) -> Result<String, String> {
    let text =
        std::fs::read_to_string(file).map_err(|error| format!("{}: {error}", file.display()))?;
    Ok(text.trim().to_owned())
}
