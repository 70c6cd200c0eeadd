//! Errors in certificate files. Their texts never contain key material.

/// An error in a directory of certificates.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
pub enum TlsError {
    /// A file is unreadable or not a PEM file of the expected kind.
    #[error("{file}: {reason}")]
    File {
        /// Path of the file.
        file: String,
        /// What is wrong with the file.
        reason: String,
    },
    /// Other users can read the private key.
    #[error("{file}: other users can read this private key (mode {mode:o}); run: chmod 600 {file}")]
    KeyWorldReadable {
        /// Path of the file.
        file: String,
        /// Its permissions.
        mode: u32,
    },
    /// The certificate has expired, is from another authority or does not match the key.
    #[error("{file}: invalid certificate: {reason}")]
    Certificate {
        /// Path of the file.
        file: String,
        /// What is wrong with the file.
        reason: String,
    },
    /// The certificate is for another node.
    #[error("{file}: the certificate is for {found}, expected {wanted}")]
    NameMismatch {
        /// Path of the file.
        file: String,
        /// The expected name.
        wanted: String,
        /// The names in the certificate.
        found: String,
    },
}

impl TlsError {
    pub(crate) fn file(file: &std::path::Path, reason: &(impl ToString + ?Sized)) -> Self {
        Self::File { file: file.display().to_string(), reason: reason.to_string() }
    }

    pub(crate) fn certificate(file: &std::path::Path, reason: &(impl ToString + ?Sized)) -> Self {
        Self::Certificate { file: file.display().to_string(), reason: reason.to_string() }
    }
}
