//! The value of `--oidc-issuer`.

use std::net::IpAddr;
use std::path::PathBuf;
use std::str::FromStr;

/// An issuer of OpenID Connect, as an operator names it.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct IssuerConfig {
    /// The claim `iss` of its tokens.
    pub(crate) url: String,
    /// A certificate authority, besides those of the system.
    pub(super) ca: Option<PathBuf>,
    /// A bearer token for reading its keys. The file is read each time, because Kubernetes replaces
    /// it.
    pub(super) token: Option<PathBuf>,
    /// The URL of its keys, for when the URL in its discovery document cannot be reached.
    pub(super) keys: Option<String>,
    /// The client id of the console.
    pub(crate) console: Option<String>,
    /// The file with that client's secret, if it has one.
    pub(super) secret: Option<PathBuf>,
    /// The scopes for which the console asks, besides `openid` and `email`.
    pub(crate) scopes: Vec<String>,
}

/// Why the value of `--oidc-issuer`, or a URL that an issuer has published, cannot be used.
#[derive(Debug, thiserror::Error)]
pub enum IssuerConfigError {
    /// A word after the URL is not a known option.
    #[error("{0:?} is none of ca=, token=, keys=, console=, secret=, scope=")]
    UnknownOption(String),
    /// A URL has neither TLS nor a loopback host.
    #[error("{0:.300?} must begin with https://, unless it is on this machine")]
    InsecureUrl(String),
}

impl FromStr for IssuerConfig {
    type Err = IssuerConfigError;

    fn from_str(text: &str) -> Result<Self, IssuerConfigError> {
        let mut words = text.split_whitespace();
        let mut config =
            Self { url: words.next().unwrap_or_default().to_owned(), ..Self::default() };

        for word in words {
            match word.split_once('=') {
                Some(("ca", file)) => config.ca = Some(file.into()),
                Some(("token", file)) => config.token = Some(file.into()),
                Some(("keys", url)) => config.keys = Some(url.to_owned()),
                Some(("console", client)) => config.console = Some(client.to_owned()),
                Some(("secret", file)) => config.secret = Some(file.into()),
                Some(("scope", scope)) => config.scopes.push(scope.to_owned()),
                _ => return Err(IssuerConfigError::UnknownOption(word.to_owned())),
            }
        }

        check_url(config.keys.as_ref().unwrap_or(&config.url))?;
        Ok(config)
    }
}

/// Requires TLS or loopback. Whoever could change an issuer's keys in transit could assume its
/// roles.
pub(super) fn check_url(url: &str) -> Result<(), IssuerConfigError> {
    let uri = url.parse::<http::Uri>().unwrap_or_default();
    let host = uri.host().unwrap_or_default().trim_matches(['[', ']']);
    let is_loopback =
        host == "localhost" || host.parse::<IpAddr>().is_ok_and(|ip| ip.is_loopback());

    match uri.scheme_str() {
        Some("https") => Ok(()),
        Some("http") if is_loopback => Ok(()),
        _ => Err(IssuerConfigError::InsecureUrl(url.to_owned())),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn keys_come_over_tls_or_from_this_machine() {
        for (text, is_valid) in [
            ("https://id.example ca=/a token=/b console=tercet scope=groups", true),
            ("http://127.0.0.1:9000", true),
            ("kubernetes/serviceaccount keys=https://10.0.0.1/openid/v1/jwks", true),
            ("http://id.example", false),
            ("https://id.example keys=http://id.example/keys", false),
            ("https://id.example cert=/a", false),
            ("", false),
        ] {
            assert_eq!(text.parse::<IssuerConfig>().is_ok(), is_valid, "{text}");
        }
    }
}
