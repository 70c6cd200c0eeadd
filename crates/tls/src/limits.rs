//! Limits of certificate files.

use std::time::Duration;

/// Interval between checks of the certificate files.
pub const CERT_CHECK_INTERVAL: Duration = Duration::from_secs(1);
/// Maximum size of a certificate or key file.
pub(crate) const MAX_FILE_BYTES: u64 = 1024 * 1024;
