//! Reads and checks a directory of certificates.
//!
//! ```text
//!  ca.crt    trusted authorities (PEM, any number)
//!  tls.crt   the certificate, followed by intermediate ones
//!  tls.key   its private key
//! ```
//!
//! These are the names that Kubernetes uses for secrets of type `tls`, and that cert-manager
//! writes.

use std::fs;
use std::io::ErrorKind;
use std::os::unix::fs::{MetadataExt as _, PermissionsExt as _};
use std::path::{Path, PathBuf};
use std::sync::Arc;

use tokio_rustls::rustls::RootCertStore;
use tokio_rustls::rustls::pki_types::pem::PemObject as _;
use tokio_rustls::rustls::pki_types::{CertificateDer, PrivateKeyDer, UnixTime};
use webpki::{EndEntityCert, KeyUsage};

use crate::cert_name::CertName;
use crate::error::TlsError;
use crate::limits::MAX_FILE_BYTES;
use crate::provider::crypto_provider;

/// File of the trusted authorities.
pub const AUTHORITY_FILE: &str = "ca.crt";
/// File of the certificate.
pub const CERTIFICATE_FILE: &str = "tls.crt";
/// File of the private key.
pub const KEY_FILE: &str = "tls.key";

/// The content of a directory of certificates.
pub(crate) struct CertFiles {
    pub(crate) roots: Arc<RootCertStore>,
    /// This process's certificate. A client may have none.
    pub(crate) own: Option<OwnCert>,
    /// When `tls.crt` expires. Without that file, the same as `authority_expiry_s`. Unix time in
    /// seconds.
    pub(crate) own_expiry_s: u64,
    /// When the last authority expires. Unix time in seconds.
    pub(crate) authority_expiry_s: u64,
}

/// A certificate chain and its key.
pub(crate) struct OwnCert {
    pub(crate) chain: Vec<CertificateDer<'static>>,
    pub(crate) key: PrivateKeyDer<'static>,
}

/// The stamps of the three files, to detect changes. A missing file has none.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub(crate) struct FileStamps([Option<FileStamp>; 3]);

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
struct FileStamp {
    inode: u64,
    bytes: u64,
    modified_s: i64,
    /// The nanoseconds after `modified_s`.
    modified_ns: i64,
}

impl FileStamps {
    pub(crate) fn read(folder: &Path) -> Self {
        let paths = [authority_file(folder), folder.join(CERTIFICATE_FILE), folder.join(KEY_FILE)];
        Self(paths.map(|path| FileStamp::read(&path)))
    }
}

impl FileStamp {
    fn read(path: &Path) -> Option<Self> {
        let file = fs::metadata(path).ok()?;
        Some(Self {
            inode: file.ino(),
            bytes: file.len(),
            modified_s: file.mtime(),
            modified_ns: file.mtime_nsec(),
        })
    }
}

/// A client without a certificate may name its file of authorities in place of a directory.
fn authority_file(folder: &Path) -> PathBuf {
    if folder.is_file() { folder.to_owned() } else { folder.join(AUTHORITY_FILE) }
}

impl CertFiles {
    /// Reads a directory. `owner` is the node for which the certificate must be issued.
    /// Without it, `tls.crt` and `tls.key` are optional.
    ///
    /// Errors, in this order: unreadable files, an invalid certificate, a certificate of another
    /// node.
    pub(crate) fn read(folder: &Path, owner: Option<&CertName>) -> Result<Self, TlsError> {
        let authority = authority_file(folder);
        let authorities = read_certificates(&authority)?;
        let mut roots = RootCertStore::empty();
        for certificate in &authorities {
            roots.add(certificate.clone()).map_err(|error| TlsError::file(&authority, &error))?;
        }
        let authority_expiry_s = authorities
            .iter()
            .filter_map(|authority| not_after_s(authority))
            .max()
            .unwrap_or(u64::MAX);
        let roots = Arc::new(roots);

        let file = folder.join(CERTIFICATE_FILE);
        let key_file = folder.join(KEY_FILE);
        let has_own = owner.is_some() || is_present(&file)? || is_present(&key_file)?;
        if !has_own {
            return Ok(Self {
                roots,
                own: None,
                own_expiry_s: authority_expiry_s,
                authority_expiry_s,
            });
        }

        let chain = read_certificates(&file)?;
        let key = read_key(&key_file)?;
        verify_own(&file, &chain, &roots, owner)?;
        let own_expiry_s = chain.first().and_then(|leaf| not_after_s(leaf)).unwrap_or(u64::MAX);
        Ok(Self { roots, own: Some(OwnCert { chain, key }), own_expiry_s, authority_expiry_s })
    }
}

/// Verifies this process's own certificate in the same way as a peer with the same authorities.
fn verify_own(
    file: &Path,
    chain: &[CertificateDer<'static>],
    roots: &RootCertStore,
    owner: Option<&CertName>,
) -> Result<(), TlsError> {
    let (leaf, intermediates) = chain
        .split_first()
        .ok_or_else(|| TlsError::certificate(file, "it contains no certificate"))?;

    // A node is also a TLS server, so its certificate must be valid for that use too.
    let mut usages = vec![KeyUsage::client_auth()];
    if owner.is_some() {
        usages.push(KeyUsage::server_auth());
    }
    for usage in usages {
        verify_chain(leaf, intermediates, roots, usage)
            .map_err(|error| TlsError::certificate(file, &describe(&error)))?;
    }

    let Some(owner) = owner else { return Ok(()) };
    let names = names(leaf);
    if names.contains(owner) {
        return Ok(());
    }

    let found: Vec<String> = names.iter().map(ToString::to_string).collect();
    let found =
        if found.is_empty() { "no name of this cluster".to_owned() } else { found.join(", ") };
    Err(TlsError::NameMismatch {
        file: file.display().to_string(),
        wanted: owner.to_string(),
        found,
    })
}

fn verify_chain(
    leaf: &CertificateDer<'_>,
    intermediates: &[CertificateDer<'_>],
    roots: &RootCertStore,
    usage: KeyUsage,
) -> Result<(), webpki::Error> {
    let algorithms = crypto_provider().signature_verification_algorithms.all;
    let end_entity = EndEntityCert::try_from(leaf)?;
    end_entity.verify_for_usage(
        algorithms,
        &roots.roots,
        intermediates,
        UnixTime::now(),
        usage,
        None,
        None,
    )?;
    Ok(())
}

/// Describes a certificate error for operators.
fn describe(error: &webpki::Error) -> String {
    match error {
        webpki::Error::CertExpired { not_after, .. } => {
            let since_s = UnixTime::now().as_secs().saturating_sub(not_after.as_secs());
            format!("expired {} hours ago", since_s / 3600)
        }
        webpki::Error::CertNotValidYet { .. } => "not valid yet".to_owned(),
        webpki::Error::UnknownIssuer => "its authority is not in ca.crt".to_owned(),
        other => format!("{other:?}"),
    }
}

/// The names in a certificate that this cluster uses.
#[must_use]
pub fn names(certificate: &CertificateDer<'_>) -> Vec<CertName> {
    let Ok(parsed) = EndEntityCert::try_from(certificate) else { return Vec::new() };
    parsed.valid_dns_names().filter_map(CertName::parse).collect()
}

/// Whether an optional file is there. A broken link counts, so that reading it reports the error.
fn is_present(file: &Path) -> Result<bool, TlsError> {
    match fs::symlink_metadata(file) {
        Ok(_) => Ok(true),
        // The parent is not a directory if a client has named its file of authorities.
        Err(error) if matches!(error.kind(), ErrorKind::NotFound | ErrorKind::NotADirectory) => {
            Ok(false)
        }
        Err(error) => Err(TlsError::file(file, &error)),
    }
}

fn read_file(file: &Path) -> Result<Vec<u8>, TlsError> {
    let length = fs::metadata(file).map_err(|error| TlsError::file(file, &error))?.len();
    if length > MAX_FILE_BYTES {
        return Err(TlsError::file(file, &format!("too large for a PEM file: {length} bytes")));
    }
    fs::read(file).map_err(|error| TlsError::file(file, &error))
}

fn read_certificates(file: &Path) -> Result<Vec<CertificateDer<'static>>, TlsError> {
    let certificates =
        CertificateDer::pem_slice_iter(&read_file(file)?).collect::<Result<Vec<_>, _>>();
    let certificates = certificates.map_err(|error| TlsError::file(file, &error))?;
    if certificates.is_empty() {
        Err(TlsError::file(file, "it contains no certificate"))
    } else {
        Ok(certificates)
    }
}

fn read_key(file: &Path) -> Result<PrivateKeyDer<'static>, TlsError> {
    let metadata = fs::metadata(file).map_err(|error| TlsError::file(file, &error))?;
    let mode = metadata.permissions().mode() & 0o777;
    // Group access is allowed: Kubernetes mounts secrets that way for users other than root.
    if mode & 0o007 != 0 {
        return Err(TlsError::KeyWorldReadable { file: file.display().to_string(), mode });
    }

    // The parser's error is not logged: it could contain a part of the key.
    PrivateKeyDer::from_pem_slice(&read_file(file)?)
        .map_err(|_| TlsError::file(file, "it contains no private key"))
}

/// When a certificate expires, in Unix seconds. webpki checks that time, but does not expose it.
pub(crate) fn not_after_s(certificate: &[u8]) -> Option<u64> {
    let certificate: x509_cert::Certificate = x509_cert::der::Decode::from_der(certificate).ok()?;
    Some(certificate.tbs_certificate().validity().not_after.to_unix_duration().as_secs())
}
