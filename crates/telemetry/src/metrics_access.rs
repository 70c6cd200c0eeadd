//! Authentication for `/metrics`, which shares its listener with the public HTTP APIs.
//!
//! Prometheus uses a separate token, because all other credentials grant more than read access to
//! the metrics. The peer's address is not used: behind a proxy, all requests come from loopback.

use std::fmt;

use subtle::ConstantTimeEq as _;

const TOKEN_VARIABLE: &str = "TERCET_METRICS_TOKEN";
const MIN_TOKEN_BYTES: usize = 32;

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
    /// except in a local cluster, where every caller has all permissions anyway. Fails, with a
    /// message for the operator, if the token is too short.
    pub fn from_env(is_local_cluster: bool) -> Result<Self, String> {
        Self::new(&std::env::var(TOKEN_VARIABLE).unwrap_or_default(), is_local_cluster)
    }

    fn new(token: &str, is_local_cluster: bool) -> Result<Self, String> {
        let token = Some(token.trim().to_owned()).filter(|token| !token.is_empty());
        if token.as_ref().is_some_and(|token| token.len() < MIN_TOKEN_BYTES) {
            return Err(format!(
                "{TOKEN_VARIABLE} needs at least {MIN_TOKEN_BYTES} bytes; create a token with: \
                 openssl rand -hex 32"
            ));
        }
        Ok(Self { token, is_local_cluster })
    }

    /// Checks the `Authorization` header of a request. On failure, returns the body for the 401
    /// response.
    pub fn check(&self, authorization: Option<&str>) -> Result<(), &'static str> {
        let bearer = authorization.and_then(|header| header.strip_prefix("Bearer "));
        let matches_bearer = |token: &str| {
            bearer.is_some_and(|bearer| bearer.as_bytes().ct_eq(token.as_bytes()).into())
        };
        match &self.token {
            Some(token) if matches_bearer(token) => Ok(()),
            Some(_) => Err("send the metrics token as: Authorization: Bearer TOKEN\n"),
            None if self.is_local_cluster => Ok(()),
            None => Err("metrics are disabled; start the node with TERCET_METRICS_TOKEN\n"),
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
