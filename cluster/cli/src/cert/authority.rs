//! Creates a certificate authority and issues certificates with it. Files are replaced by rename,
//! so that a running node never reads half of one. Only the owner of the files can read them.

use std::fs::{self, DirBuilder, File};
use std::io::{ErrorKind, Write as _};
use std::os::unix::fs::{DirBuilderExt as _, OpenOptionsExt as _};
use std::path::Path;
use std::time::{Duration, SystemTime, UNIX_EPOCH};

use rcgen::{
    BasicConstraints, CertificateParams, DnType, ExtendedKeyUsagePurpose, IsCa, Issuer, KeyPair,
    KeyUsagePurpose, PublicKeyData as _,
};
use tercet_net::{AUTHORITY_FILE, CERTIFICATE_FILE, CertName, KEY_FILE};

use super::SECONDS_PER_DAY;
use crate::cluster_dir::NodeKind;
use crate::error::Error;
use crate::files::{is_present, sync_parent};

/// Default validity of a certificate.
pub(crate) const CERTIFICATE_DAYS: u32 = 365;
pub(crate) const AUTHORITY_KEY_FILE: &str = "ca.key";
/// Certificates are backdated by this much, because clocks differ.
const CLOCK_SKEW: Duration = Duration::from_secs(3600);
/// The name of an authority includes this many bytes of its public key.
const KEY_ID_BYTES: usize = 8;

/// Whether a directory contains an authority, and not just the remains of an interrupted `init`.
/// Fails if the directory cannot be examined.
pub(crate) fn is_complete(directory: &Path) -> Result<bool, Error> {
    is_present(&directory.join(AUTHORITY_KEY_FILE))
}

/// The name of a node in its certificate.
pub(crate) fn node_name(kind: NodeKind, number: u64) -> CertName {
    CertName::node(&kind.to_string(), number)
}

/// A certificate authority.
pub struct Authority {
    issuer: Issuer<'static, KeyPair>,
    /// The content of ca.crt: the certificate of this authority, and possibly those of other
    /// trusted authorities (PEM).
    trusted: String,
}

/// A certificate to be issued.
pub struct CertificateRequest<'a> {
    /// Whose it is.
    pub subject: &'a CertName,
    /// Other names and addresses by which callers connect.
    pub hosts: &'a [String],
    /// How long it is valid.
    pub days: u32,
}

impl Authority {
    /// Creates an authority that is valid for `days`. Fails if the directory already contains one,
    /// or cannot be read or written.
    pub fn init(directory: &Path, days: u32) -> Result<(), Error> {
        if is_complete(directory)? {
            let name = directory.display();
            let reason =
                format!("{name} already has a certificate authority; use another directory");
            return Err(Error::Other(reason));
        }

        let key = KeyPair::generate().map_err(Error::from_cause)?;
        let mut params = authority_params(&key);
        set_validity(&mut params, days);
        let certificate = params.self_signed(&key).map_err(Error::from_cause)?;

        create_directory(directory)?;
        // The key is written last, so that an interrupted `init` can be repeated.
        replace_file(directory, AUTHORITY_FILE, &certificate.pem())?;
        replace_file(directory, AUTHORITY_KEY_FILE, &key.serialize_pem())
    }

    /// Opens an authority. Fails if a file cannot be read, or the key is invalid.
    pub fn open(directory: &Path) -> Result<Self, Error> {
        let key = read_file(directory, AUTHORITY_KEY_FILE)?;
        let key = KeyPair::from_pem(&key).map_err(Error::from_cause)?;
        let trusted = read_file(directory, AUTHORITY_FILE)?;
        Ok(Self { issuer: Issuer::new(authority_params(&key), key), trusted })
    }

    /// Issues a certificate with a new key. Fails if a name is invalid, or a file cannot be
    /// written.
    pub fn issue(&self, directory: &Path, request: &CertificateRequest<'_>) -> Result<(), Error> {
        install(directory, &self.sign(request)?)
    }

    /// The content of ca.crt.
    pub(crate) fn trusted(&self) -> &str {
        &self.trusted
    }

    /// The names and contents of the files of a certificate with a new key. Fails if a name is
    /// invalid.
    pub(crate) fn sign(
        &self,
        request: &CertificateRequest<'_>,
    ) -> Result<[(&'static str, String); 3], Error> {
        let CertificateRequest { subject, hosts, days } = request;
        if !subject.is_valid() {
            let reason = "a client name may contain only lower-case letters, digits and hyphens";
            return Err(Error::Other(reason.to_owned()));
        }
        if let Some(host) = hosts.iter().find(|host| is_reserved(host)) {
            let reason = "names in .tercet are reserved";
            return Err(Error::Other(format!("{host}: {reason}")));
        }

        let key = KeyPair::generate().map_err(Error::from_cause)?;
        let names: Vec<String> =
            std::iter::once(subject.dns()).chain(hosts.iter().cloned()).collect();
        let mut params = CertificateParams::new(names).map_err(Error::from_cause)?;
        params.distinguished_name.push(DnType::CommonName, subject.to_string());
        // Strict verifiers require this extension, for example that of Python since 3.13.
        params.use_authority_key_identifier_extension = true;
        params.key_usages = vec![KeyUsagePurpose::DigitalSignature];
        params.extended_key_usages = vec![ExtendedKeyUsagePurpose::ClientAuth];
        // A client with host names is a load balancer, which ends TLS under these names.
        if matches!(subject, CertName::Node { .. }) || !hosts.is_empty() {
            params.extended_key_usages.push(ExtendedKeyUsagePurpose::ServerAuth);
        }
        set_validity(&mut params, *days);

        let certificate = params.signed_by(&key, &self.issuer).map_err(Error::from_cause)?;
        Ok([
            (AUTHORITY_FILE, self.trusted.clone()),
            (KEY_FILE, key.serialize_pem()),
            (CERTIFICATE_FILE, certificate.pem()),
        ])
    }
}

/// The parameters of an authority's certificate. Its name is derived from its key, so `open` can
/// rebuild the issuer from the key alone.
fn authority_params(key: &KeyPair) -> CertificateParams {
    // The first byte of every key is the same.
    let id = key.der_bytes().iter().skip(1).take(KEY_ID_BYTES);
    let id: String = id.map(|byte| format!("{byte:02x}")).collect();

    let mut params = CertificateParams::default();
    params.distinguished_name.push(DnType::CommonName, format!("Tercet authority {id}"));
    params.is_ca = IsCa::Ca(BasicConstraints::Constrained(0));
    params.key_usages = vec![KeyUsagePurpose::KeyCertSign, KeyUsagePurpose::CrlSign];
    params
}

fn set_validity(params: &mut CertificateParams, days: u32) {
    let now = SystemTime::now().duration_since(UNIX_EPOCH).unwrap_or_default();
    let epoch = rcgen::date_time_ymd(1970, 1, 1);
    params.not_before = epoch + now.saturating_sub(CLOCK_SKEW);
    params.not_after = epoch + now + Duration::from_secs(u64::from(days) * SECONDS_PER_DAY);
}

/// Names in this domain identify the nodes and clients of a cluster.
fn is_reserved(host: &str) -> bool {
    host.trim_end_matches('.').to_ascii_lowercase().ends_with(".tercet")
}

pub(crate) fn read_file(directory: &Path, name: &str) -> Result<String, Error> {
    let path = directory.join(name);
    fs::read_to_string(&path).map_err(Error::on(&path))
}

/// Creates a directory and its parents, for their owner only.
pub(crate) fn create_directory(directory: &Path) -> Result<(), Error> {
    DirBuilder::new().recursive(true).mode(0o700).create(directory).map_err(Error::on(directory))
}

/// Installs the files of a certificate. A new directory is filled under a temporary name and then
/// renamed. In an existing directory, all files are written before the first is renamed. Between
/// those renames the key may not match the certificate. Running processes keep their old
/// certificate in that state, and the next `issue` repairs it.
fn install(directory: &Path, files: &[(&str, String)]) -> Result<(), Error> {
    if directory.exists() {
        for (name, text) in files {
            write_temporary(directory, name, text)?;
        }
        files.iter().try_for_each(|(name, _)| commit_temporary(directory, name))?;
        return sync_parent(&directory.join(CERTIFICATE_FILE));
    }

    let mut temporary = directory.as_os_str().to_owned();
    temporary.push(".new");
    let temporary = Path::new(&temporary);
    // An interrupted `issue` may have left this directory behind.
    ignore_missing(fs::remove_dir_all(temporary)).map_err(Error::on(temporary))?;

    create_directory(temporary)?;
    files.iter().try_for_each(|(name, text)| replace_file(temporary, name, text))?;
    fs::rename(temporary, directory).map_err(Error::on(directory))?;
    sync_parent(directory)
}

/// Replaces a file as a whole, and durably.
pub(crate) fn replace_file(directory: &Path, name: &str, text: &str) -> Result<(), Error> {
    write_temporary(directory, name, text)?;
    commit_temporary(directory, name)?;
    sync_parent(&directory.join(name))
}

/// Writes a file under its name with the suffix `.new`.
fn write_temporary(directory: &Path, name: &str, text: &str) -> Result<(), Error> {
    let temporary = directory.join(format!("{name}.new"));
    ignore_missing(fs::remove_file(&temporary)).map_err(Error::on(&temporary))?;
    let file = File::options().write(true).create_new(true).mode(0o600).open(&temporary);
    let mut file = file.map_err(Error::on(&temporary))?;
    file.write_all(text.as_bytes()).and_then(|()| file.sync_all()).map_err(Error::on(&temporary))
}

fn commit_temporary(directory: &Path, name: &str) -> Result<(), Error> {
    let path = directory.join(name);
    fs::rename(directory.join(format!("{name}.new")), &path).map_err(Error::on(&path))
}

fn ignore_missing(removed: std::io::Result<()>) -> std::io::Result<()> {
    match removed {
        Err(error) if error.kind() == ErrorKind::NotFound => Ok(()),
        removed => removed,
    }
}

#[cfg(test)]
mod tests {
    use std::os::unix::fs::PermissionsExt as _;

    use tercet_net::CertReloader;

    use super::*;

    fn request<'a>(subject: &'a CertName, days: u32) -> CertificateRequest<'a> {
        CertificateRequest { subject, hosts: &[], days }
    }

    #[test]
    fn a_certificate_is_valid_for_its_subject_only() {
        let directory = tempfile::tempdir().expect("a temporary directory");
        let (ca, certs) = (directory.path().join("ca"), directory.path().join("q2"));
        Authority::init(&ca, 30).expect("an authority");
        assert!(Authority::init(&ca, 30).is_err(), "an existing authority must not be overwritten");
        let authority = Authority::open(&ca).expect("the authority");
        let node_2 = CertName::node("queue", 2);
        let hosts = ["127.0.0.1".to_owned(), "queue-2.example".to_owned()];
        let with_hosts = CertificateRequest { hosts: &hosts, ..request(&node_2, 10) };
        authority.issue(&certs, &with_hosts).expect("a certificate");
        let certificate = CertReloader::open(&certs, Some(node_2.clone())).expect("it is valid");
        let seconds_left = certificate.status().seconds_left;
        assert!((9 * 86_400..=10 * 86_400).contains(&seconds_left), "{seconds_left}");
        assert!(CertReloader::open(&certs, Some(CertName::node("queue", 3))).is_err());
        assert!(CertReloader::open(&certs, Some(CertName::node("app", 2))).is_err());
        for file in [ca.join(AUTHORITY_KEY_FILE), certs.join(KEY_FILE)] {
            let mode = fs::metadata(&file).expect("a file").permissions().mode() & 0o777;
            assert_eq!(mode, 0o600, "{}", file.display());
        }
        // A certificate expires with its authority at the latest.
        authority.issue(&certs, &request(&node_2, 90)).expect("a certificate");
        let left =
            CertReloader::open(&certs, Some(node_2)).expect("it is valid").status().seconds_left;
        assert!(left <= 30 * 86_400, "{left}");
    }

    #[test]
    fn an_interrupted_issue_is_repeated() {
        let directory = tempfile::tempdir().expect("a temporary directory");
        let [ca, certs, temporary] = ["ca", "q3", "q3.new"].map(|name| directory.path().join(name));
        Authority::init(&ca, 30).expect("an authority");
        fs::create_dir(&temporary).expect("a directory");
        fs::write(temporary.join(KEY_FILE), "half").expect("half a key");
        let subject = CertName::node("queue", 3);
        let authority = Authority::open(&ca).expect("the authority");
        authority.issue(&certs, &request(&subject, 10)).expect("a certificate");
        assert!(CertReloader::open(&certs, Some(subject)).is_ok() && !temporary.exists());
    }

    #[test]
    fn a_client_has_a_plain_name_and_cannot_act_as_a_node() {
        let directory = tempfile::tempdir().expect("a temporary directory");
        let (ca, certs) = (directory.path().join("ca"), directory.path().join("ops"));
        Authority::init(&ca, 30).expect("an authority");
        let authority = Authority::open(&ca).expect("the authority");
        for (name, is_valid) in
            [("ops", true), ("Ops", false), ("", false), ("1.queue.node", false), ("a b", false)]
        {
            let subject = CertName::Client(name.to_owned());
            assert_eq!(authority.issue(&certs, &request(&subject, 1)).is_ok(), is_valid, "{name}");
        }
        assert!(CertReloader::open(&certs, None).is_ok());
        assert!(CertReloader::open(&certs, Some(CertName::node("queue", 1))).is_err());
    }

    #[test]
    fn a_key_that_cannot_be_read_is_not_replaced() {
        let directory = tempfile::tempdir().expect("a temporary directory");
        let key = directory.path().join(AUTHORITY_KEY_FILE);
        std::os::unix::fs::symlink(&key, &key).expect("a link to itself");

        assert!(Authority::init(directory.path(), 30).is_err());
        assert!(key.is_symlink());
    }
}
