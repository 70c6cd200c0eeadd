//! TLS towards web servers, which have certificates of public authorities, not of the cluster's.

use std::path::{Path, PathBuf};
use std::sync::Arc;

use tokio_rustls::rustls::client::Resumption;
use tokio_rustls::rustls::client::danger::{
    HandshakeSignatureValid, ServerCertVerified, ServerCertVerifier,
};
use tokio_rustls::rustls::crypto::{self, WebPkiSupportedAlgorithms, ring};
use tokio_rustls::rustls::pki_types::pem::PemObject as _;
use tokio_rustls::rustls::pki_types::{CertificateDer, PrivateKeyDer, ServerName, UnixTime};
use tokio_rustls::rustls::sign::CertifiedKey;
use tokio_rustls::rustls::{
    ClientConfig, DigitallySignedStruct, Error, RootCertStore, SignatureScheme,
};
use webpki::EndEntityCert;

use crate::cert_files::not_after_s;

/// Files with the system's trusted certificate authorities. Debian and Alpine use the first path,
/// Fedora the second, and macOS the third.
const SYSTEM_ROOTS: [&str; 3] =
    ["/etc/ssl/certs/ca-certificates.crt", "/etc/pki/tls/certs/ca-bundle.crt", "/etc/ssl/cert.pem"];

/// The file with the authorities that the system trusts, if it has one.
#[must_use]
pub fn system_authorities() -> Option<&'static Path> {
    SYSTEM_ROOTS.iter().map(Path::new).find(|file| file.is_file())
}

/// The settings of a client that trusts the system's authorities and those in `files` (PEM).
///
/// Errors: a file is unreadable or has no certificate. The text begins with its path.
pub fn web_client_config(files: &[PathBuf]) -> Result<ClientConfig, String> {
    let mut roots = RootCertStore::empty();
    // Without a system file, public servers are not trusted.
    let system_roots = system_authorities().and_then(|file| read_certificates(file).ok());
    roots.add_parsable_certificates(system_roots.unwrap_or_default());
    for file in files {
        let failed = |reason: String| format!("{}: {reason}", file.display());
        let certificates = read_certificates(file).map_err(failed)?;
        if certificates.is_empty() {
            return Err(failed("the file contains no PEM certificate".to_owned()));
        }
        for authority in certificates {
            roots.add(authority).map_err(|error| failed(error.to_string()))?;
        }
    }
    trusting(roots)
}

fn trusting(roots: RootCertStore) -> Result<ClientConfig, String> {
    let builder = ClientConfig::builder_with_provider(Arc::new(ring::default_provider()));
    let builder =
        builder.with_safe_default_protocol_versions().map_err(|error| error.to_string())?;
    Ok(builder.with_root_certificates(roots).with_no_client_auth())
}

/// The settings of a client that only looks whether a web server works, and must send nothing secret. It checks the
/// name and the expiry of the certificate, but not its authority, which perhaps only the real clients know.
///
/// Errors: the library supports no version of TLS.
pub fn probe_client_config() -> Result<ClientConfig, String> {
    let mut config = trusting(RootCertStore::empty())?;
    let algorithms = ring::default_provider().signature_verification_algorithms;
    config.dangerous().set_certificate_verifier(Arc::new(AnyAuthority(algorithms)));
    // A resumed session shows no certificate.
    config.resumption = Resumption::disabled();
    Ok(config)
}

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
        check_leaf(leaf, name).map(|_| ServerCertVerified::assertion()).map_err(Error::General)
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

/// Checks the certificate of a web server: its chain and its private key, as PEM. Returns when it expires, in
/// seconds since the Unix epoch.
///
/// Errors: why no client would accept it for `host`, whatever its authority is.
pub fn check_web_certificate(pem: &str, host: &str) -> Result<u64, String> {
    let chain: Vec<_> = CertificateDer::pem_slice_iter(pem.as_bytes()).flatten().collect();
    let leaf = chain.first().ok_or("it has no certificate in the format PEM")?.clone();
    let key = PrivateKeyDer::from_pem_slice(pem.as_bytes()).map_err(|_| "it has no private key")?;
    CertifiedKey::from_der(chain, key, &ring::default_provider())
        .map_err(|error| format!("its key does not fit its first certificate: {error}"))?;

    let name = ServerName::try_from(host).map_err(|error| error.to_string())?;
    check_leaf(&leaf, &name)
}

fn check_leaf(leaf: &CertificateDer<'_>, name: &ServerName<'_>) -> Result<u64, String> {
    EndEntityCert::try_from(leaf)
        .and_then(|parsed| parsed.verify_is_valid_for_subject_name(name))
        .map_err(|_| format!("its certificate is not for the name {}", name.to_str()))?;

    let expiry_s = not_after_s(leaf).filter(|end| *end > UnixTime::now().as_secs());
    expiry_s.ok_or_else(|| "its certificate has expired".to_owned())
}

fn read_certificates(file: &Path) -> Result<Vec<CertificateDer<'static>>, String> {
    let certificates = CertificateDer::pem_file_iter(file).map_err(|error| error.to_string())?;
    certificates.collect::<Result<_, _>>().map_err(|error| error.to_string())
}
