//! Keeps the TLS configuration of a directory of certificates up to date.
//!
//! The files are checked for changes at most once a second. New files are used for new connections
//! if they are valid; otherwise an error is logged and the previous certificates stay in use.

use std::fmt::{self, Debug, Formatter};
use std::path::{Path, PathBuf};
use std::sync::{Arc, OnceLock};
use std::time::{Duration, Instant};

use parking_lot::{Mutex, RwLock};
use tokio_rustls::rustls::client::Resumption;
use tokio_rustls::rustls::pki_types::UnixTime;
use tokio_rustls::rustls::server::{
    NoServerSessionStorage, VerifierBuilderError, WebPkiClientVerifier,
};
use tokio_rustls::rustls::time_provider::TimeProvider;
use tokio_rustls::rustls::{ClientConfig, Error, ServerConfig};

use crate::cert_files::{CERTIFICATE_FILE, CertFiles, FileStamps, OwnCert};
use crate::cert_name::CertName;
use crate::error::TlsError;
use crate::limits::CERT_CHECK_INTERVAL;
use crate::protocol::Protocol;
use crate::provider::crypto_provider;

/// The certificates of one directory.
pub struct CertReloader {
    folder: PathBuf,
    expected_name: Option<CertName>,
    configs: RwLock<Arc<TlsConfigs>>,
    state: Mutex<ReloadState>,
    clock: Arc<Clock>,
}

/// The time against which the certificates of peers are checked. By default it is the system's.
#[derive(Default)]
struct Clock(OnceLock<Box<dyn Fn() -> u64 + Send + Sync>>);

impl TimeProvider for Clock {
    fn current_time(&self) -> Option<UnixTime> {
        Some(match self.0.get() {
            Some(now_ms) => UnixTime::since_unix_epoch(Duration::from_millis(now_ms())),
            None => UnixTime::now(),
        })
    }
}

impl Debug for Clock {
    fn fmt(&self, f: &mut Formatter<'_>) -> fmt::Result {
        f.write_str("Clock")
    }
}

/// Result of the last check of the files.
struct ReloadState {
    checked_at: Instant,
    stamps: FileStamps,
    renewed: u64,
    reload_error: Option<String>,
}

/// TLS configurations made from the files.
pub(crate) struct TlsConfigs {
    client: Arc<ClientConfig>,
    /// One configuration for each protocol, with and without accepting anonymous clients.
    servers: Vec<ListenerConfig>,
    own_expiry_s: u64,
    authority_expiry_s: u64,
}

/// The configuration for one kind of listener.
struct ListenerConfig {
    protocol: Protocol,
    allows_anonymous: bool,
    config: Arc<ServerConfig>,
}

/// Why rustls rejects the files for a listener.
#[derive(Debug, thiserror::Error)]
enum ServerConfigError {
    #[error(transparent)]
    Authorities(#[from] VerifierBuilderError),
    #[error(transparent)]
    Certificate(#[from] Error),
}

/// Expiry and reload state of certificates.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct CertStatus {
    /// Seconds until the certificate or its authority expires, or 0 after that.
    pub seconds_left: u64,
    /// Seconds until the certificate expires.
    pub own_seconds_left: u64,
    /// Seconds until the last trusted authority expires.
    pub authority_seconds_left: u64,
    /// Number of reloads since the start.
    pub renewed: u64,
    /// If the newest files are invalid and not in use, the reason.
    pub reload_error: Option<String>,
}

/// The seconds that a certificate has left by the system clock, or 0 if it has expired. `expiry_s`
/// is in seconds since the Unix epoch.
#[must_use]
pub fn seconds_until(expiry_s: u64) -> u64 {
    expiry_s.saturating_sub(UnixTime::now().as_secs())
}

impl CertReloader {
    /// Loads a directory, or only a file of authorities. `expected_name` is the node for which the
    /// certificate must be issued.
    ///
    /// Fails if a file is unreadable or invalid, if other users can read the private key, or if the
    /// certificate is for another node.
    pub fn open(folder: &Path, expected_name: Option<CertName>) -> Result<Arc<Self>, TlsError> {
        let stamps = FileStamps::read(folder);
        let clock = Arc::default();
        let configs = TlsConfigs::read(folder, expected_name.as_ref(), &clock)?;

        let state =
            ReloadState { checked_at: Instant::now(), stamps, renewed: 0, reload_error: None };
        let configs = RwLock::new(Arc::new(configs));
        Ok(Arc::new(Self {
            folder: folder.to_owned(),
            expected_name,
            configs,
            state: Mutex::new(state),
            clock,
        }))
    }

    /// From now on, checks the certificates of peers at the time that `now_ms` returns, in
    /// milliseconds since the Unix epoch. Only the first call has an effect.
    pub fn use_clock(&self, now_ms: impl Fn() -> u64 + Send + Sync + 'static) {
        self.clock.0.get_or_init(|| Box::new(now_ms));
    }

    /// The current state.
    pub fn status(&self) -> CertStatus {
        let configs = self.configs();
        let state = self.state.lock();

        let own_seconds_left = seconds_until(configs.own_expiry_s);
        let authority_seconds_left = seconds_until(configs.authority_expiry_s);
        let seconds_left = own_seconds_left.min(authority_seconds_left);
        CertStatus {
            seconds_left,
            own_seconds_left,
            authority_seconds_left,
            renewed: state.renewed,
            reload_error: state.reload_error.clone(),
        }
    }

    /// Checks the files periodically, so that errors are logged without a new connection. Never
    /// returns.
    pub async fn watch(self: Arc<Self>) {
        loop {
            tokio::time::sleep(CERT_CHECK_INTERVAL).await;
            drop(self.configs());
        }
    }

    pub(crate) fn client(&self) -> Arc<ClientConfig> {
        Arc::clone(&self.configs().client)
    }

    /// The configuration for a listener. Returns `None` if the directory has no certificate.
    pub fn server(&self, protocol: Protocol, allows_anonymous: bool) -> Option<Arc<ServerConfig>> {
        let configs = self.configs();
        let server = configs.servers.iter().find(|server| {
            server.protocol == protocol && server.allows_anonymous == allows_anonymous
        })?;
        Some(Arc::clone(&server.config))
    }

    /// The newest valid configuration.
    fn configs(&self) -> Arc<TlsConfigs> {
        self.reload_if_changed();
        Arc::clone(&self.configs.read())
    }

    fn reload_if_changed(&self) {
        let mut state = self.state.lock();
        if state.checked_at.elapsed() < CERT_CHECK_INTERVAL {
            return;
        }
        state.checked_at = Instant::now();

        // The stamps are read before the contents. If a file changes between the two reads, the
        // next check sees a new stamp and reloads it.
        let stamps = FileStamps::read(&self.folder);
        if stamps == state.stamps {
            return;
        }

        state.stamps = stamps;
        match TlsConfigs::read(&self.folder, self.expected_name.as_ref(), &self.clock) {
            Ok(configs) => {
                let days = seconds_until(configs.own_expiry_s) / 86_400;
                tracing::info!(folder = %self.folder.display(), days, "certificates reloaded");
                *self.configs.write() = Arc::new(configs);
                state.renewed += 1;
                state.reload_error = None;
            }
            Err(error) => {
                let error = error.to_string();
                if state.reload_error.as_ref() != Some(&error) {
                    tracing::error!(
                        error,
                        "the new certificates are invalid; the previous ones stay in use"
                    );
                }
                state.reload_error = Some(error);
                // The same files may be valid later, for example after the clock was corrected.
                // Clearing the stamps makes the next check read them again.
                state.stamps = FileStamps::default();
            }
        }
    }
}

impl Debug for CertReloader {
    fn fmt(&self, f: &mut Formatter<'_>) -> fmt::Result {
        f.debug_struct("CertReloader")
            .field("folder", &self.folder)
            .field("expected_name", &self.expected_name)
            .finish_non_exhaustive()
    }
}

impl TlsConfigs {
    fn read(
        folder: &Path,
        expected_name: Option<&CertName>,
        clock: &Arc<Clock>,
    ) -> Result<Self, TlsError> {
        let files = CertFiles::read(folder, expected_name)?;
        let file = folder.join(CERTIFICATE_FILE);
        let client = client_config(&files, Arc::clone(clock))
            .map_err(|error| TlsError::certificate(&file, &error))?;

        let mut servers = Vec::new();
        if let Some(own) = &files.own {
            for allows_anonymous in [false, true] {
                let config = server_config(&files, own, allows_anonymous, Arc::clone(clock))
                    .map_err(|error| TlsError::certificate(&file, &error))?;
                for protocol in Protocol::ALL {
                    let mut config = config.clone();
                    config.alpn_protocols = protocol.alpn();
                    servers.push(ListenerConfig {
                        protocol,
                        allows_anonymous,
                        config: Arc::new(config),
                    });
                }
            }
        }

        Ok(Self {
            client: Arc::new(client),
            servers,
            own_expiry_s: files.own_expiry_s,
            authority_expiry_s: files.authority_expiry_s,
        })
    }
}

fn client_config(files: &CertFiles, clock: Arc<Clock>) -> Result<ClientConfig, Error> {
    let builder = ClientConfig::builder_with_details(Arc::new(crypto_provider()), clock);
    let builder = builder
        .with_safe_default_protocol_versions()?
        .with_root_certificates(Arc::clone(&files.roots));
    let mut config = match &files.own {
        Some(own) => builder.with_client_auth_cert(own.chain.clone(), own.key.clone_key())?,
        None => builder.with_no_client_auth(),
    };

    // Without session resumption, each connection verifies the certificates again. Connections are
    // long-lived, so the cost is small.
    config.resumption = Resumption::disabled();
    Ok(config)
}

fn server_config(
    files: &CertFiles,
    own: &OwnCert,
    allows_anonymous: bool,
    clock: Arc<Clock>,
) -> Result<ServerConfig, ServerConfigError> {
    let provider = Arc::new(crypto_provider());
    let verifier = WebPkiClientVerifier::builder_with_provider(
        Arc::clone(&files.roots),
        Arc::clone(&provider),
    );
    let verifier = if allows_anonymous { verifier.allow_unauthenticated() } else { verifier };
    let verifier = verifier.build()?;

    let mut config = ServerConfig::builder_with_details(provider, clock)
        .with_safe_default_protocol_versions()?
        .with_client_cert_verifier(verifier)
        .with_single_cert(own.chain.clone(), own.key.clone_key())?;

    // A resumed session would accept a certificate that has expired since.
    config.session_storage = Arc::new(NoServerSessionStorage {});
    config.send_tls13_tickets = 0;
    Ok(config)
}
