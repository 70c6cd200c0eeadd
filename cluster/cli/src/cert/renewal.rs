//! Reports when certificates expire, and renews those of a local cluster.

use std::path::Path;

use tercet_net::{CERTIFICATE_FILE, CertName, CertReloader};

use super::SECONDS_PER_DAY;
use super::authority::{Authority, CERTIFICATE_DAYS, CertificateRequest};
use crate::admin;
use crate::cluster_dir::ClusterDir;
use crate::error::Error;
use crate::output::Record;
use crate::target::CommonOptions;

/// Nodes of a local cluster start with certificates that are valid for at least this time.
const MIN_LOCAL_DAYS: u32 = 30;

/// Days until the certificate in a directory expires. `None` if it is not valid.
fn days_left(directory: &Path) -> Option<u64> {
    let certificate = CertReloader::open(directory, None).ok()?;
    Some(whole_days(certificate.status().own_seconds_left))
}

const fn whole_days(seconds: u64) -> u64 {
    seconds / SECONDS_PER_DAY
}

fn needs_renewal(directory: &Path, within_days: u32) -> bool {
    // `days_left` does not detect a missing certificate, because a client's directory is valid with
    // only the trusted authorities in it.
    !directory.join(CERTIFICATE_FILE).exists()
        || days_left(directory).is_none_or(|left| left < u64::from(within_days))
}

/// Prints when the certificates of all nodes expire. Returns `true` if none expires soon.
pub(super) async fn status(options: &CommonOptions, within_days: u64) -> Result<bool, Error> {
    let cluster = options.cluster.nodes().await?;
    let entries: Vec<_> = cluster.nodes().map(|(_, entry)| entry.clone()).collect();

    let mut records = Vec::new();
    let mut are_all_valid = true;
    for view in admin::fetch_statuses(&entries).await {
        let certificate = view.reply.as_ref().ok().and_then(|status| status.certificate.as_ref());
        let certificate_days = certificate.map(|it| whole_days(it.seconds_left));
        let authority_days = certificate.map(|it| whole_days(it.authority_seconds_left));
        let balancer_days =
            certificate.and_then(|it| it.load_balancer_seconds_left).map(whole_days);
        let problem = match (&view.reply, certificate) {
            (Err(error), _) => error.to_string(),
            (Ok(_), Some(certificate)) => certificate.reload_error.clone(),
            (Ok(_), None) => String::new(),
        };

        let mut all_days = [certificate_days, authority_days, balancer_days].into_iter().flatten();
        are_all_valid &= problem.is_empty() && all_days.all(|days| days >= within_days);

        let record = Record::default()
            .with("node", view.node.as_str())
            .with("days_left", certificate_days)
            .with("authority_days_left", authority_days)
            .with("load_balancer_days_left", balancer_days)
            .with("problem", problem.as_str());
        records.push(record);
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
