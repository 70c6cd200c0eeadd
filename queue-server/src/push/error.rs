//! Why a post has failed.
//!
//! Errors never contain the subscriber's response, apart from its status code.

/// Why a notification was not delivered.
#[derive(Debug, thiserror::Error)]
pub(super) enum PostError {
    /// The endpoint is not an `http://` or `https://` URL with a host.
    #[error("the endpoint is not an http or https URL")]
    InvalidUrl,
    /// The address filter rejects all its addresses.
    #[error("the endpoint's address is not allowed; see --push-allow")]
    AddressNotAllowed,
    /// Name resolution or the connection failed.
    #[error("the endpoint cannot be reached: {0}")]
    Unreachable(String),
    /// Its certificate has an unknown issuer, or is for another host.
    #[error("the endpoint is not trusted: {0}")]
    Untrusted(String),
    /// Its status code is not 2xx.
    #[error("the endpoint answered {0}")]
    Status(u16),
    /// It did not answer in time.
    #[error("the endpoint did not answer in time")]
    TimedOut,
}
