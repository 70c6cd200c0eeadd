//! Authentication for `/metrics`, which shares its listener with the public HTTP APIs.
//!
//! Prometheus uses a separate token, because all other credentials grant more than read access to
//! the metrics. The peer's address is not used: behind a proxy, all requests come from loopback.

use std::fmt;

use subtle::ConstantTimeEq as _;

const TOKEN_VARIABLE: &str = "TERCET_METRICS_TOKEN";
const MIN_TOKEN_BYTES: usize = 32;

/// The token in `TERCET_METRICS_TOKEN` is too short.
#[derive(Clone, Copy, Debug, PartialEq, Eq, thiserror::Error)]
#[error(
    "{TOKEN_VARIABLE} needs at least {MIN_TOKEN_BYTES} bytes; create a token with: openssl rand \
     -hex 32"
)]
pub struct ShortMetricsToken;

/// Why a request may not read the metrics. The text is the body of the 401 response.
#[derive(Clone, Copy, Debug, PartialEq, Eq, thiserror::Error)]
pub enum MetricsDenied {
    /// The token is missing or wrong.
    #[error("send the metrics token as: Authorization: Bearer TOKEN\n")]
    WrongToken,
    /// The node has no token.
    #[error("metrics are disabled; start the node with TERCET_METRICS_TOKEN\n")]
    Disabled,
}

/// Decides which requests may read the metrics.
#[derive(Clone)]
pub struct MetricsAccess {
    token: Option<String>,
    is_local_cluster: bool,
}

/// Hides the token.
impl fmt::Debug for MetricsAccess {
    fn fmt(&self, formatter: &mut fmt::Formatter<'_>) -> fmt::Result {
        formatter.debug_struct("MetricsAccess").finish_non_exhaustive()
    }
}

impl MetricsAccess {
    /// Reads the token from `TERCET_METRICS_TOKEN`. Without a token the metrics are disabled,
    /// except in a local cluster, where every caller has all permissions anyway. Fails if the token
    /// is too short.
    pub fn from_env(is_local_cluster: bool) -> Result<Self, ShortMetricsToken> {
        Self::new(&std::env::var(TOKEN_VARIABLE).unwrap_or_default(), is_local_cluster)
    }

    fn new(token: &str, is_local_cluster: bool) -> Result<Self, ShortMetricsToken> {
        let token = token.trim();
        if token.is_empty() {
            return Ok(Self { token: None, is_local_cluster });
        }
        if token.len() < MIN_TOKEN_BYTES {
            return Err(ShortMetricsToken);
        }
        Ok(Self { token: Some(token.to_owned()), is_local_cluster })
    }

    /// Checks the `Authorization` header of a request. Fails if the token is missing or wrong, or
    /// if the metrics are disabled.
    pub fn check(&self, authorization: Option<&str>) -> Result<(), MetricsDenied> {
        let Some(token) = &self.token else {
            return if self.is_local_cluster { Ok(()) } else { Err(MetricsDenied::Disabled) };
        };

        match authorization.and_then(|header| header.strip_prefix("Bearer ")) {
            Some(bearer) if bearer.as_bytes().ct_eq(token.as_bytes()).into() => Ok(()),
            _ => Err(MetricsDenied::WrongToken),
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const TOKEN: &str = "0123456789abcdef0123456789abcdef";

    #[test]
    fn metrics_need_the_token_unless_a_local_cluster_has_none() {
        let bearer = format!("Bearer {TOKEN}");
        for (token, is_local_cluster, header, is_allowed) in [
            (TOKEN, false, Some(bearer.clone()), true),
            (TOKEN, false, Some(bearer.replace('0', "1")), false),
            (TOKEN, false, Some(format!("{bearer}0")), false),
            (TOKEN, false, Some("Bearer ".to_owned()), false),
            (TOKEN, false, None, false),
            (TOKEN, true, None, false),
            ("", false, Some("Bearer ".to_owned()), false),
            ("", false, None, false),
            ("", true, None, true),
        ] {
            let access = MetricsAccess::new(token, is_local_cluster).expect("the token is valid");
            assert_eq!(access.check(header.as_deref()).is_ok(), is_allowed, "{token} {header:?}");
        }
        assert!(MetricsAccess::new("short", false).is_err());
    }
}
