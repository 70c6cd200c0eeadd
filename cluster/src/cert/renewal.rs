//! Renewal of certificates before they expire. The names of a certificate are stored beside it, so
//! it can be issued again.

use std::fs;
use std::path::{Path, PathBuf};

use tls::{CERTIFICATE_FILE, CertName, CertReloader};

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

fn is_due(directory: &Path, within_days: u32) -> bool {
    // A client can have authorities without a certificate.
    !directory.join(CERTIFICATE_FILE).exists()
        || days_left(directory).is_none_or(|left| left < u64::from(within_days))
}

/// Renews a certificate if it is due. Returns whether it was.
fn renew_one(authority: &Authority, directory: &Path, within_days: u32) -> Result<bool, Error> {
    if !is_due(directory, within_days) {
        return Ok(false);
    }
    let path = directory.join(NAMES_FILE);
    let text = fs::read_to_string(&path).map_err(Error::on(&path))?;
    let mut names = text.lines();
    let subject = names.next().and_then(CertName::read).ok_or_else(|| {
        Error::Other(format!("{}: the first line is not a valid name", path.display()))
    })?;
    let hosts: Vec<String> = names.map(str::to_owned).collect();
    let days = CERTIFICATE_DAYS;
    authority.issue(directory, &CertificateRequest { subject: &subject, hosts: &hosts, days })?;
    Ok(true)
}

/// Renews all certificates that are due. Errors: some could not be renewed; the others are.
pub(super) fn renew(
    output: Output,
    authority: &Authority,
    directories: &[PathBuf],
    within_days: u32,
) -> Result<bool, Error> {
    let mut records = Vec::new();
    for directory in directories {
        let name = directory.display().to_string();
        match renew_one(authority, directory, within_days) {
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
        let all = directories.len();
        return Err(Error::Other(format!("{failed} of {all} certificates were not renewed")));
    }
    Ok(true)
}

/// The directories of all certificates of a local cluster.
pub(super) fn local_directories(local: &ClusterDir) -> Result<Vec<PathBuf>, Error> {
    let cluster = local.cluster()?;
    let nodes = cluster.nodes().map(|(_, node)| local.certs(&node.node));
    Ok(nodes.chain([local.operator_certs()]).filter(|directory| directory.exists()).collect())
}

/// Prints when the certificates of all nodes expire; `true` if none expires soon.
pub(super) async fn status(options: &CommonOptions, within_days: u32) -> Result<bool, Error> {
    let cluster = options.cluster.nodes().await?;
    let entries: Vec<_> = cluster.nodes().map(|(_, entry)| entry.clone()).collect();
    let (mut records, mut is_good) = (Vec::new(), true);
    for view in admin::fetch_statuses(&entries).await {
        let certificate = view.reply.as_ref().ok().and_then(|status| status.certificate.as_ref());
        let days = |seconds: u64| seconds / SECONDS_PER_DAY;
        let own = certificate.map(|certificate| days(certificate.seconds_left));
        let authority = certificate.map(|certificate| days(certificate.authority_seconds_left));
        let problem = match (&view.reply, certificate) {
            (Err(reason), _) => reason.as_str(),
            (Ok(_), Some(certificate)) => certificate.reload_error.as_str(),
            (Ok(_), None) => "",
        };
        let is_valid = |days: Option<u64>| days.is_none_or(|days| days >= within_days.into());
        is_good &= problem.is_empty() && is_valid(own) && is_valid(authority);
        let record = Record::default().with("node", view.node.as_str()).with("days_left", own);
        records.push(record.with("authority_days_left", authority).with("problem", problem));
    }
    options.output.list(&records);
    Ok(is_good)
}

/// Issues a certificate in a local cluster if there is none, or if it expires soon.
pub(super) fn issue_local(
    local: &ClusterDir,
    directory: &Path,
    subject: &CertName,
) -> Result<(), Error> {
    if !is_due(directory, MIN_LOCAL_DAYS) {
        return Ok(());
    }
    let hosts = ["127.0.0.1", "::1", "localhost"].map(str::to_owned);
    let request = CertificateRequest { subject, hosts: &hosts, days: CERTIFICATE_DAYS };
    Authority::open(&local.authority())?.issue(directory, &request)
}

#[cfg(test)]
mod tests {
    use tls::KEY_FILE;

    use super::*;

    #[test]
    fn a_certificate_that_expires_soon_is_renewed_under_its_names() {
        let directory = tempfile::tempdir().expect("a temporary directory");
        let (ca, out) = (directory.path().join("ca"), directory.path().join("q2"));
        Authority::init(&ca, 3650).expect("an authority");
        let authority = Authority::open(&ca).expect("the authority");
        let (subject, hosts) = (CertName::node("queue", 2), ["10.0.0.2".to_owned()]);
        let request = CertificateRequest { subject: &subject, hosts: &hosts, days: 10 };
        authority.issue(&out, &request).expect("a certificate");
        let read = |name: &str| fs::read_to_string(out.join(name)).expect("a file");
        let (before, names) = (read(CERTIFICATE_FILE), read(NAMES_FILE));
        assert!(!renew_one(&authority, &out, 5).expect("it is valid for longer"));
        assert_eq!(read(CERTIFICATE_FILE), before);
        assert!(renew_one(&authority, &out, 30).expect("it is renewed"));
        assert_ne!(read(CERTIFICATE_FILE), before);
        assert_eq!(read(NAMES_FILE), names);
        assert!(
            CertReloader::open(&out, Some(subject.clone())).is_ok() && days_left(&out) > Some(300)
        );
        // The state after an interrupted renewal.
        fs::remove_file(out.join(KEY_FILE)).expect("the key is removed");
        assert!(is_due(&out, 1) && renew_one(&authority, &out, 1).expect("it is renewed"));
        assert!(CertReloader::open(&out, Some(subject)).is_ok());
    }

    #[test]
    fn one_failed_renewal_does_not_prevent_the_others() {
        let directory = tempfile::tempdir().expect("a temporary directory");
        let [ca, missing, out] = ["ca", "missing", "ops"].map(|name| directory.path().join(name));
        Authority::init(&ca, 3650).expect("an authority");
        let authority = Authority::open(&ca).expect("the authority");
        let subject = CertName::Client("ops".to_owned());
        let request = CertificateRequest { subject: &subject, hosts: &[], days: 10 };
        authority.issue(&out, &request).expect("a certificate");
        let renewed = renew(Output::Text, &authority, &[missing, out.clone()], 30);
        assert!(renewed.is_err_and(|error| error.to_string().starts_with("1 of 2")));
        assert!(days_left(&out) > Some(300));
    }
}
