//! Renews certificates before they expire, and reports when they do. The subject and the host names
//! of a certificate are stored in a file beside it, so that it can be issued again under the same
//! names.

use std::fs;
use std::path::{Path, PathBuf};

use tercet_net::{CERTIFICATE_FILE, CertName, CertReloader};

use super::SECONDS_PER_DAY;
use super::authority::{Authority, CERTIFICATE_DAYS, CertificateRequest, NAMES_FILE};
use crate::admin;
use crate::cluster_dir::ClusterDir;
use crate::error::Error;
use crate::output::{Output, Record, note};
use crate::target::CommonOptions;

/// Nodes of a local cluster start with certificates that are valid for at least this time.
const MIN_LOCAL_DAYS: u32 = 30;

/// Days until the certificate in a directory expires. `None` if it is not valid.
fn days_left(directory: &Path) -> Option<u64> {
    let certificate = CertReloader::open(directory, None).ok()?;
    Some(certificate.status().own_seconds_left / SECONDS_PER_DAY)
}

fn needs_renewal(directory: &Path, within_days: u32) -> bool {
    // `days_left` does not detect a missing certificate, because a client's directory is valid with
    // only the trusted authorities in it.
    !directory.join(CERTIFICATE_FILE).exists()
        || days_left(directory).is_none_or(|left| left < u64::from(within_days))
}

/// Renews a certificate if it is invalid or expires within `within_days`. Returns whether it was
/// renewed.
fn renew_if_needed(
    authority: &Authority,
    directory: &Path,
    within_days: u32,
) -> Result<bool, Error> {
    if !needs_renewal(directory, within_days) {
        return Ok(false);
    }
    let path = directory.join(NAMES_FILE);
    let text = fs::read_to_string(&path).map_err(Error::on(&path))?;
    let mut names = text.lines();
    let subject = names.next().and_then(CertName::parse).ok_or_else(|| {
        Error::Other(format!("{}: the first line is not a valid name", path.display()))
    })?;
    let hosts: Vec<String> = names.map(str::to_owned).collect();
    let days = CERTIFICATE_DAYS;
    authority.issue(directory, &CertificateRequest { subject: &subject, hosts: &hosts, days })?;
    Ok(true)
}

/// Renews the certificates in `directories` that need it. If one cannot be renewed, the rest still
/// are, and the result is an error.
pub(super) fn renew(
    output: Output,
    authority: &Authority,
    directories: &[PathBuf],
    within_days: u32,
) -> Result<bool, Error> {
    let mut records = Vec::new();
    for directory in directories {
        let name = directory.display().to_string();
        match renew_if_needed(authority, directory, within_days) {
            Ok(is_renewed) => {
                let left = days_left(directory);
                let record = Record::default().with("directory", name);
                records.push(record.with("renewed", is_renewed).with("days_left", left));
            }
            Err(error) => note(&format!("{name}: not renewed: {error}")),
        }
    }
    output.list(&records);
    let failed = directories.len() - records.len();
    if failed > 0 {
        let total = directories.len();
        return Err(Error::Other(format!("{failed} of {total} certificates were not renewed")));
    }
    Ok(true)
}

/// The directories of all certificates of a local cluster.
pub(super) fn local_directories(local: &ClusterDir) -> Result<Vec<PathBuf>, Error> {
    let cluster = local.cluster()?;
    let nodes = cluster.nodes().map(|(_, node)| local.certs(&node.node));
    Ok(nodes.chain([local.operator_certs()]).filter(|directory| directory.exists()).collect())
}

/// Prints when the certificates of all nodes expire. Returns `true` if none expires soon.
pub(super) async fn status(options: &CommonOptions, within_days: u32) -> Result<bool, Error> {
    let cluster = options.cluster.nodes().await?;
    let entries: Vec<_> = cluster.nodes().map(|(_, entry)| entry.clone()).collect();
    let (mut records, mut are_all_valid) = (Vec::new(), true);
    for view in admin::fetch_statuses(&entries).await {
        let certificate = view.reply.as_ref().ok().and_then(|status| status.certificate.as_ref());
        let days = |seconds: u64| seconds / SECONDS_PER_DAY;
        let certificate_days = certificate.map(|certificate| days(certificate.seconds_left));
        let authority_days =
            certificate.map(|certificate| days(certificate.authority_seconds_left));
        let problem = match (&view.reply, certificate) {
            (Err(reason), _) => reason.as_str(),
            (Ok(_), Some(certificate)) => certificate.reload_error.as_str(),
            (Ok(_), None) => "",
        };
        let lasts_long_enough =
            |days: Option<u64>| days.is_none_or(|days| days >= within_days.into());
        are_all_valid &= problem.is_empty()
            && lasts_long_enough(certificate_days)
            && lasts_long_enough(authority_days);
        let record =
            Record::default().with("node", view.node.as_str()).with("days_left", certificate_days);
        records.push(record.with("authority_days_left", authority_days).with("problem", problem));
    }
    options.output.list(&records);
    Ok(are_all_valid)
}

/// Issues a certificate in a local cluster if there is none, or if it expires soon.
pub(super) fn issue_local(
    local: &ClusterDir,
    directory: &Path,
    subject: &CertName,
) -> Result<(), Error> {
    if !needs_renewal(directory, MIN_LOCAL_DAYS) {
        return Ok(());
    }
    let hosts = ["127.0.0.1", "::1", "localhost"].map(str::to_owned);
    let request = CertificateRequest { subject, hosts: &hosts, days: CERTIFICATE_DAYS };
    Authority::open(&local.authority())?.issue(directory, &request)
}

#[cfg(test)]
mod tests {
    use tercet_net::KEY_FILE;

    use super::*;

    #[test]
    fn a_certificate_that_expires_soon_is_renewed_under_its_names() {
        let directory = tempfile::tempdir().expect("a temporary directory");
        let (ca, certs) = (directory.path().join("ca"), directory.path().join("q2"));
        Authority::init(&ca, 3650).expect("an authority");
        let authority = Authority::open(&ca).expect("the authority");
        let (subject, hosts) = (CertName::node("queue", 2), ["10.0.0.2".to_owned()]);
        let request = CertificateRequest { subject: &subject, hosts: &hosts, days: 10 };
        authority.issue(&certs, &request).expect("a certificate");
        let read = |name: &str| fs::read_to_string(certs.join(name)).expect("a file");
        let (before, names) = (read(CERTIFICATE_FILE), read(NAMES_FILE));
        assert!(!renew_if_needed(&authority, &certs, 5).expect("it is valid for longer"));
        assert_eq!(read(CERTIFICATE_FILE), before);
        assert!(renew_if_needed(&authority, &certs, 30).expect("it is renewed"));
        assert_ne!(read(CERTIFICATE_FILE), before);
        assert_eq!(read(NAMES_FILE), names);
        assert!(
            CertReloader::open(&certs, Some(subject.clone())).is_ok()
                && days_left(&certs) > Some(300)
        );
        // The state after an interrupted renewal.
        fs::remove_file(certs.join(KEY_FILE)).expect("the key is removed");
        assert!(
            needs_renewal(&certs, 1)
                && renew_if_needed(&authority, &certs, 1).expect("it is renewed")
        );
        assert!(CertReloader::open(&certs, Some(subject)).is_ok());
    }

    #[test]
    fn one_failed_renewal_does_not_prevent_the_others() {
        let directory = tempfile::tempdir().expect("a temporary directory");
        let [ca, missing, certs] = ["ca", "missing", "ops"].map(|name| directory.path().join(name));
        Authority::init(&ca, 3650).expect("an authority");
        let authority = Authority::open(&ca).expect("the authority");
        let subject = CertName::Client("ops".to_owned());
        let request = CertificateRequest { subject: &subject, hosts: &[], days: 10 };
        authority.issue(&certs, &request).expect("a certificate");
        let renewed = renew(Output::Text, &authority, &[missing, certs.clone()], 30);
        assert!(renewed.is_err_and(|error| error.to_string().starts_with("1 of 2")));
        assert!(days_left(&certs) > Some(300));
    }
}
