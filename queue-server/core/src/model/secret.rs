//! Secrets of key pairs and of webhooks, as the state machines store them.

use core::fmt::{self, Debug, Formatter};

use crate::limits::MAX_SECRET_BYTES;

/// A secret that the server has encrypted. It is never printed.
#[derive(Clone, Default, PartialEq, Eq, bilrost::Message)]
pub struct EncryptedSecret(String);

impl EncryptedSecret {
    /// Wraps a ciphertext.
    #[must_use]
    pub const fn new(ciphertext: String) -> Self {
        Self(ciphertext)
    }

    /// The ciphertext, which the state machines do not interpret.
    #[must_use]
    pub fn ciphertext(&self) -> &str {
        &self.0
    }

    /// Whether the ciphertext has a length that can be stored.
    #[must_use]
    pub fn is_valid(&self) -> bool {
        (1..=MAX_SECRET_BYTES).contains(&self.0.len())
    }
}

impl Debug for EncryptedSecret {
    fn fmt(&self, f: &mut Formatter<'_>) -> fmt::Result {
        f.write_str("EncryptedSecret(..)")
    }
}
