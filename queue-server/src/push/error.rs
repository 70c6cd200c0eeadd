//! Why an HTTP POST to a subscriber has failed.
//!
//! Errors never contain the subscriber's response, apart from its status code.

/// Why a notification was not delivered.
#[derive(Clone, Debug, thiserror::Error)]
pub(super) enum PostError {
    /// The endpoint is not an `http://` or `https://` URL with a host.
    #[error("the endpoint is not an http or https URL")]
    InvalidUrl,
    /// The address filter rejects all addresses of the endpoint.
    #[error("the endpoint's address is not allowed; see --push-allow, and: tercet quota list")]
    AddressNotAllowed,
    /// Name resolution or the connection failed.
    #[error("the endpoint cannot be reached: {0}")]
    Unreachable(String),
    /// The endpoint's certificate has an unknown issuer, or is for another host.
    #[error("the endpoint is not trusted: {0}")]
    Untrusted(String),
    /// The status code of the response is not 2xx.
    #[error("the endpoint answered {0}")]
    Status(u16),
    /// The endpoint did not respond before the timeout.
    #[error("the endpoint did not answer in time")]
    TimedOut,
}

impl PostError {
    /// Whether SNS would not repeat the push.
    pub(super) const fn is_permanent(&self) -> bool {
        matches!(self, Self::Status(status) if *status < 500 && *status != 429)
    }
}
