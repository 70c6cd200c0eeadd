//! The certificate authority of a cluster, and `tercet cert`. Bundles, the Helm chart and local
//! clusters issue their certificates themselves.
//!
//! Each certificate has a directory with ca.crt, tls.crt and tls.key, which nodes and `--certs`
//! read. Only the owner can read keys.

pub mod authority;
mod renewal;

use std::path::PathBuf;
use std::time::Duration;

use clap::Subcommand;
use tercet_net::CertName;

use self::authority::{Authority, node_name};
use crate::cluster_dir::{ClusterDir, NodeEntry, NodeKind};
use crate::error::Error;
use crate::files::is_present;
use crate::target::CommonOptions;
use crate::units::{self, SECONDS_PER_DAY};

pub(crate) const AUTHORITY_DAYS: u32 = 3650;

/// Commands of `tercet cert`.
#[derive(Debug, Subcommand)]
pub(crate) enum CertCommand {
    /// Show when the certificates of all nodes expire. Exits with 1 if one expires soon.
    #[command(after_help = "Example: tercet cert status --within 60d")]
    Status {
        /// Exit with 1 if a certificate expires within this time.
        #[arg(long, default_value = "30d", value_name = "DURATION", value_parser = units::duration)]
        within: Duration,
    },
}

/// Runs a command.
pub(crate) async fn run(options: &CommonOptions, command: CertCommand) -> Result<bool, Error> {
    let CertCommand::Status { within } = command;
    renewal::status(options, within.as_secs() / SECONDS_PER_DAY).await
}

/// Creates the authority and the operator's certificate of a local cluster, unless they exist.
pub(crate) fn init_local(directory: &ClusterDir) -> Result<(), Error> {
    let authority = directory.authority();
    if !authority::is_complete(&authority)? {
        Authority::init(&authority, AUTHORITY_DAYS)?;
    }
    let operator = CertName::Client(CertName::OPERATOR.to_owned());
    renewal::issue_local(directory, &directory.operator_certs(), &operator)
}

/// The certificate directory of a node of a local cluster. The certificate is issued now if it is
/// missing or expires soon. Returns `None` if the cluster does not use TLS.
pub(crate) fn node_certificates(
    directory: &ClusterDir,
    kind: NodeKind,
    entry: &NodeEntry,
) -> Result<Option<PathBuf>, Error> {
    if !is_present(&directory.authority())? {
        return Ok(None);
    }

    let Ok(number) = entry.number().parse() else {
        return Err(Error::Other(format!("node {:?} has no number", entry.node)));
    };
    let certificates = directory.certs(&entry.node);
    renewal::issue_local(directory, &certificates, &node_name(kind, number))?;
    Ok(Some(certificates))
}
