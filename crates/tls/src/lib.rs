//! Certificate files, their reloading, and outgoing connections with or without TLS.

mod cert_files;
mod cert_name;
mod cert_reloader;
mod connector;
mod dialer;
mod error;
mod handshake;
mod limits;
mod protocol;
mod provider;
mod web;

pub use cert_files::{AUTHORITY_FILE, CERTIFICATE_FILE, KEY_FILE, names};
pub use cert_name::CertName;
pub use cert_reloader::{CertReloader, CertStatus, seconds_until};
pub use connector::{Connector, HandshakeError};
pub use dialer::{Dialer, Dialing, Stream};
pub use error::TlsError;
pub use handshake::{HANDSHAKE_TIMEOUT, describe};
pub use limits::CERT_CHECK_INTERVAL;
pub use protocol::Protocol;
pub use provider::crypto_provider;
pub use web::{
    WebCertificateError, WebClientError, check_web_certificate, probe_client_config,
    system_authorities, web_client_config,
};
