//! TLS towards web servers, which have certificates of public authorities, not of the cluster's.

use std::path::{Path, PathBuf};
use std::sync::Arc;

use tokio_rustls::TlsConnector;
use tokio_rustls::rustls::crypto::ring;
use tokio_rustls::rustls::pki_types::CertificateDer;
use tokio_rustls::rustls::pki_types::pem::PemObject as _;
use tokio_rustls::rustls::{ClientConfig, RootCertStore};

/// Files with the system's trusted certificate authorities. Debian and Alpine use the first path,
/// Fedora the second, and macOS the third.
const SYSTEM_ROOTS: [&str; 3] =
    ["/etc/ssl/certs/ca-certificates.crt", "/etc/pki/tls/certs/ca-bundle.crt", "/etc/ssl/cert.pem"];

/// The file with the authorities that the system trusts, if it has one.
#[must_use]
pub fn system_authorities() -> Option<&'static Path> {
    SYSTEM_ROOTS.iter().map(Path::new).find(|file| file.is_file())
}

/// A connector that trusts the system's authorities and those in `files` (PEM).
///
/// Errors: a file is unreadable or has no certificate. The text begins with its path.
pub fn web_connector(files: &[PathBuf]) -> Result<TlsConnector, String> {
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
    let builder = ClientConfig::builder_with_provider(Arc::new(ring::default_provider()));
    let builder =
        builder.with_safe_default_protocol_versions().map_err(|error| error.to_string())?;
    Ok(TlsConnector::from(Arc::new(builder.with_root_certificates(roots).with_no_client_auth())))
}

fn read_certificates(file: &Path) -> Result<Vec<CertificateDer<'static>>, String> {
    let certificates = CertificateDer::pem_file_iter(file).map_err(|error| error.to_string())?;
    certificates.collect::<Result<_, _>>().map_err(|error| error.to_string())
}
