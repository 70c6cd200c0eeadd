//! Secrets of key pairs and of webhooks.

use std::fmt::{self, Debug, Formatter};

use crate::limits::MAX_SECRET_BYTES;

/// A secret. It is never printed.
#[derive(Clone, Default, PartialEq, Eq, bilrost::Message)]
pub struct Secret(String);

impl Secret {
    /// Wraps a secret.
    #[must_use]
    pub const fn new(text: String) -> Self {
        Self(text)
    }

    /// The secret itself, to compute or check a signature.
    #[must_use]
    pub fn expose(&self) -> &str {
        &self.0
    }

    pub(crate) fn is_valid(&self) -> bool {
        (1..=MAX_SECRET_BYTES).contains(&self.0.len())
    }
}

impl Debug for Secret {
    fn fmt(&self, f: &mut Formatter<'_>) -> fmt::Result {
        f.write_str("Secret(..)")
    }
}
