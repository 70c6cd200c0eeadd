//! What both sides of a handshake share: its timeout, and the text for its failure.

use std::io::Error as IoError;
use std::time::Duration;

use tokio_rustls::rustls::{AlertDescription, CertificateError, Error, InvalidMessage};

/// Timeout of a handshake, for client and server.
pub const HANDSHAKE_TIMEOUT: Duration = Duration::from_secs(5);

/// The alerts with which rustls rejects a certificate. `DecryptError` reports a wrong signature,
/// as from another authority with the same name.
const CERTIFICATE_ALERTS: [AlertDescription; 9] = [
    AlertDescription::AccessDenied,
    AlertDescription::BadCertificate,
    AlertDescription::BadCertificateStatusResponse,
    AlertDescription::CertificateExpired,
    AlertDescription::CertificateRevoked,
    AlertDescription::CertificateUnknown,
    AlertDescription::DecryptError,
    AlertDescription::UnknownCA,
    AlertDescription::UnsupportedCertificate,
];

/// Describes a failed handshake.
#[must_use]
pub fn describe(error: &IoError) -> String {
    let tls_error = error.get_ref().and_then(|inner| inner.downcast_ref::<Error>());
    match tls_error {
        Some(Error::InvalidMessage(InvalidMessage::InvalidContentType)) => {
            "the peer does not use TLS, which this address requires".to_owned()
        }
        Some(Error::NoCertificatesPresented) => {
            "the peer has no certificate, which this address requires".to_owned()
        }
        Some(Error::InvalidCertificate(why)) => match why {
            CertificateError::Expired | CertificateError::ExpiredContext { .. } => {
                "the peer's certificate has expired".to_owned()
            }
            CertificateError::UnknownIssuer => {
                "the peer's certificate is from an unknown authority".to_owned()
            }
            CertificateError::NotValidForName | CertificateError::NotValidForNameContext { .. } => {
                "the peer's certificate is for another name".to_owned()
            }
            other => format!("the peer's certificate is invalid: {other}"),
        },
        Some(Error::AlertReceived(AlertDescription::CertificateRequired)) => {
            "the peer requires a client certificate".to_owned()
        }
        Some(Error::AlertReceived(alert)) if CERTIFICATE_ALERTS.contains(alert) => {
            format!("the peer rejected the certificate: {alert:?}")
        }
        Some(Error::AlertReceived(alert)) => format!("the peer sent the TLS alert {alert:?}"),
        Some(other) => other.to_string(),
        None => error.to_string(),
    }
}

#[cfg(test)]
mod tests {
    use super::{AlertDescription, Error, IoError, describe};

    #[test]
    fn only_certificate_alerts_are_described_as_a_rejected_certificate() {
        let table = [
            (AlertDescription::UnknownCA, "the peer rejected the certificate"),
            (AlertDescription::DecryptError, "the peer rejected the certificate"),
            (AlertDescription::NoApplicationProtocol, "the peer sent the TLS alert"),
            (AlertDescription::ProtocolVersion, "the peer sent the TLS alert"),
        ];
        for (alert, expected) in table {
            let text = describe(&IoError::other(Error::AlertReceived(alert)));
            assert!(text.starts_with(expected), "{text}");
        }
    }
}
