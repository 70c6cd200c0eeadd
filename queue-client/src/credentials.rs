//! The credentials of a client.

pub use tercet_proto::credentials::Credentials;
use tercet_proto::credentials::KeyFileError;

use crate::error::Error;

impl From<KeyFileError> for Error {
    fn from(error: KeyFileError) -> Self {
        Self::NotApplied { reason: error.to_string() }
    }
}
