//! The cryptography of all TLS connections.

use tokio_rustls::rustls::crypto::{CryptoProvider, ring};

/// The algorithms of ring. They include no post-quantum key exchange.
#[must_use]
#[expect(deprecated, reason = "the alternative, aws-lc-rs, is a second large C library to build")]
pub fn crypto_provider() -> CryptoProvider {
    ring::default_provider()
}
