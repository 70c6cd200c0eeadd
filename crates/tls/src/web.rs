//! TLS towards web servers, which have certificates of public authorities, not of the cluster's.

use std::path::{Path, PathBuf};
use std::sync::Arc;

use tokio_rustls::rustls::client::Resumption;
use tokio_rustls::rustls::client::danger::{
    HandshakeSignatureValid, ServerCertVerified, ServerCertVerifier,
};
use tokio_rustls::rustls::crypto::{self, WebPkiSupportedAlgorithms};
use tokio_rustls::rustls::pki_types::pem::{self, PemObject as _};
use tokio_rustls::rustls::pki_types::{
    CertificateDer, InvalidDnsNameError, PrivateKeyDer, ServerName, UnixTime,
};
use tokio_rustls::rustls::sign::CertifiedKey;
use tokio_rustls::rustls::{
    ClientConfig, DigitallySignedStruct, Error, RootCertStore, SignatureScheme,
};
use webpki::EndEntityCert;

use crate::cert_files::not_after_s;
use crate::provider::crypto_provider;

/// Files with the system's trusted certificate authorities. Debian and Alpine use the first path,
/// Fedora the second, and macOS the third.
const SYSTEM_ROOTS: [&str; 3] =
    ["/etc/ssl/certs/ca-certificates.crt", "/etc/pki/tls/certs/ca-bundle.crt", "/etc/ssl/cert.pem"];

/// Why the settings of a client cannot be made.
#[derive(Debug, thiserror::Error)]
pub enum WebClientError {
    /// A file of authorities cannot be read, or is not in the format PEM.
    #[error("{}: {error}", file.display())]
    Unreadable {
        /// Its path.
        file: PathBuf,
        /// The cause.
        error: pem::Error,
    },
    /// A file of authorities has no certificate.
    #[error("{}: the file contains no PEM certificate", .0.display())]
    NoCertificate(PathBuf),
    /// A certificate in a file cannot be an authority.
    #[error("{}: {error}", file.display())]
    InvalidAuthority {
        /// The path of the file.
        file: PathBuf,
        /// The cause.
        error: Error,
    },
    /// The library supports no version of TLS.
    #[error("{0}")]
    Unsupported(Error),
}

/// Why no client would accept the certificate of a web server.
#[derive(Debug, thiserror::Error)]
pub enum WebCertificateError {
    /// The text has no certificate.
    #[error("it has no certificate in the format PEM")]
    NoCertificate,
    /// The text has no private key. The parser's error is left out, because it could contain a part
    /// of one.
    #[error("it has no private key")]
    NoPrivateKey,
    /// The key belongs to another certificate.
    #[error("its key does not fit its first certificate: {0}")]
    KeyMismatch(Error),
    /// The expected host is neither a DNS name nor an IP address.
    #[error("{0}")]
    InvalidHost(InvalidDnsNameError),
    /// The certificate is not valid for this name.
    #[error("its certificate is not for the name {0}")]
    WrongName(String),
    /// The certificate has expired at this time, in seconds since the Unix epoch.
    #[error("its certificate has expired")]
    Expired(u64),
}

/// The file with the authorities that the system trusts, if it has one.
#[must_use]
pub fn system_authorities() -> Option<&'static Path> {
    SYSTEM_ROOTS.iter().map(Path::new).find(|file| file.is_file())
}

/// The settings of a client that trusts the system's authorities and those in `files` (PEM). Fails
/// if one of `files` is unreadable, or has no certificate or an invalid one.
pub fn web_client_config(files: &[PathBuf]) -> Result<ClientConfig, WebClientError> {
    let mut roots = RootCertStore::empty();
    // Without a system file, public servers are not trusted.
    if let Some(file) = system_authorities() {
        match read_certificates(file) {
            Ok(certificates) => {
                roots.add_parsable_certificates(certificates);
            }
            // This is not fatal, because many clusters call no public server.
            Err(error) => tracing::warn!(
                file = %file.display(),
                %error,
                "cannot read the system's certificate authorities, so public servers are not trusted"
            ),
        }
    }

    for file in files {
        let certificates = read_certificates(file)
            .map_err(|error| WebClientError::Unreadable { file: file.clone(), error })?;
        if certificates.is_empty() {
            return Err(WebClientError::NoCertificate(file.clone()));
        }
        for authority in certificates {
            roots
                .add(authority)
                .map_err(|error| WebClientError::InvalidAuthority { file: file.clone(), error })?;
        }
    }
    trusting(roots)
}

fn trusting(roots: RootCertStore) -> Result<ClientConfig, WebClientError> {
    let builder = ClientConfig::builder_with_provider(Arc::new(crypto_provider()));
    let builder =
        builder.with_safe_default_protocol_versions().map_err(WebClientError::Unsupported)?;
    Ok(builder.with_root_certificates(roots).with_no_client_auth())
}

/// The settings of a client for health checks, which must send nothing secret. It checks the name
/// and the expiry of the certificate. It does not check the authority, which perhaps only the real
/// clients know.
///
/// Errors: `Unsupported`.
pub fn probe_client_config() -> Result<ClientConfig, WebClientError> {
    let mut config = trusting(RootCertStore::empty())?;
    let algorithms = crypto_provider().signature_verification_algorithms;
    config.dangerous().set_certificate_verifier(Arc::new(AnyAuthority(algorithms)));
    // A resumed session shows no certificate.
    config.resumption = Resumption::disabled();
    Ok(config)
}

/// Accepts a certificate of any authority, if it has the right name and has not expired.
#[derive(Debug)]
struct AnyAuthority(WebPkiSupportedAlgorithms);

impl ServerCertVerifier for AnyAuthority {
    fn verify_server_cert(
        &self,
        leaf: &CertificateDer<'_>,
        _intermediates: &[CertificateDer<'_>],
        name: &ServerName<'_>,
        _ocsp_response: &[u8],
        _now: UnixTime,
    ) -> Result<ServerCertVerified, Error> {
        check_leaf(leaf, name).map_err(|error| Error::General(error.to_string()))?;
        Ok(ServerCertVerified::assertion())
    }

    fn verify_tls12_signature(
        &self,
        message: &[u8],
        leaf: &CertificateDer<'_>,
        signature: &DigitallySignedStruct,
    ) -> Result<HandshakeSignatureValid, Error> {
        crypto::verify_tls12_signature(message, leaf, signature, &self.0)
    }

    fn verify_tls13_signature(
        &self,
        message: &[u8],
        leaf: &CertificateDer<'_>,
        signature: &DigitallySignedStruct,
    ) -> Result<HandshakeSignatureValid, Error> {
        crypto::verify_tls13_signature(message, leaf, signature, &self.0)
    }

    fn supported_verify_schemes(&self) -> Vec<SignatureScheme> {
        self.0.supported_schemes()
    }
}

/// Checks the certificate of the web server `host`, whatever its authority is. `pem` has the chain
/// and the private key. Returns when it expires, in seconds since the Unix epoch. Fails if the
/// certificate or the key is missing, if they do not match, or if the certificate has expired or is
/// for another host.
pub fn check_web_certificate(pem: &str, host: &str) -> Result<u64, WebCertificateError> {
    let chain: Vec<_> = CertificateDer::pem_slice_iter(pem.as_bytes()).flatten().collect();
    let leaf = chain.first().ok_or(WebCertificateError::NoCertificate)?.clone();
    let key = PrivateKeyDer::from_pem_slice(pem.as_bytes())
        .map_err(|_| WebCertificateError::NoPrivateKey)?;
    CertifiedKey::from_der(chain, key, &crypto_provider())
        .map_err(WebCertificateError::KeyMismatch)?;

    let name = ServerName::try_from(host).map_err(WebCertificateError::InvalidHost)?;
    check_leaf(&leaf, &name)
}

/// Checks the name and the expiry of a certificate, and returns the expiry in Unix seconds.
fn check_leaf(
    leaf: &CertificateDer<'_>,
    name: &ServerName<'_>,
) -> Result<u64, WebCertificateError> {
    EndEntityCert::try_from(leaf)
        .and_then(|parsed| parsed.verify_is_valid_for_subject_name(name))
        .map_err(|_| WebCertificateError::WrongName(name.to_str().into_owned()))?;

    match not_after_s(leaf) {
        Some(expiry_s) if expiry_s > UnixTime::now().as_secs() => Ok(expiry_s),
        expiry_s => Err(WebCertificateError::Expired(expiry_s.unwrap_or(0))),
    }
}

fn read_certificates(file: &Path) -> Result<Vec<CertificateDer<'static>>, pem::Error> {
    CertificateDer::pem_file_iter(file)?.collect()
}
