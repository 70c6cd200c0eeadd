//! The key pair of a client, sent with each call as `authorization: Basic BASE64(id ":" secret)`.
//! For a role, the id is `role/NAME`, and the secret is a token of an issuer that the role trusts.
//!
//! Secrets are sent only over TLS or to loopback addresses, and are never printed.

use std::fmt::{self, Debug, Formatter};
use std::net::IpAddr;
use std::os::unix::fs::PermissionsExt as _;
use std::path::{Path, PathBuf};
use std::sync::{Arc, Mutex, PoisonError};
use std::time::{Duration, Instant};

use base64::Engine as _;
use base64::engine::general_purpose::STANDARD;
use tonic::metadata::AsciiMetadataValue;
use tonic::service::Interceptor;
use tonic::service::interceptor::InterceptedService;
use tonic::transport::Channel;
use tonic::{Request, Status};

use crate::outcome::{self, Hint};
use crate::traces;

/// The header with the credentials.
pub const AUTHORIZATION: &str = "authorization";
const SCHEME: &str = "Basic ";
/// The id of a role is this and its name.
pub const ROLE_PREFIX: &str = "role/";
/// How often a file with credentials is read again, at most.
const RELOAD_INTERVAL: Duration = Duration::from_secs(1);

/// A channel that adds credentials to each call.
pub type Authorized = InterceptedService<Channel, CallCredentials>;

/// Why a key file cannot be used.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
#[error("{file}: {reason}")]
pub struct KeyFileError {
    /// Path of the file.
    pub file: String,
    /// What is wrong with the file.
    pub reason: String,
}

impl KeyFileError {
    fn new(file: &Path, reason: impl fmt::Display) -> Self {
        Self { file: file.display().to_string(), reason: reason.to_string() }
    }
}

/// A key pair, or a role and a token for it. Credentials from a file are reloaded when the file
/// changes.
#[derive(Clone, Eq)]
pub struct Credentials {
    id: String,
    secret: String,
    source: Option<Source>,
}

#[derive(Clone, PartialEq, Eq)]
enum Source {
    KeyFile(PathBuf),
    TokenFile(PathBuf),
}

impl PartialEq for Credentials {
    fn eq(&self, other: &Self) -> bool {
        self.id == other.id && self.secret == other.secret
    }
}

impl Credentials {
    /// Creates a key pair.
    #[must_use]
    pub fn new(id: impl Into<String>, secret: impl Into<String>) -> Self {
        Self { id: id.into(), secret: secret.into(), source: None }
    }

    /// Reads a file that contains the id and the secret, separated by white space. Fails if the
    /// file is unreadable or malformed, or if users outside its owner and group have access to it.
    pub fn read(file: &Path) -> Result<Self, KeyFileError> {
        let metadata = std::fs::metadata(file).map_err(|error| KeyFileError::new(file, error))?;
        let mode = metadata.permissions().mode() & 0o777;
        if mode & 0o007 != 0 {
            let text =
                format!("other users can read this key file (mode {mode:o}); set its mode to 600");
            return Err(KeyFileError::new(file, text));
        }

        let text = std::fs::read_to_string(file).map_err(|error| KeyFileError::new(file, error))?;
        match text.split_whitespace().collect::<Vec<_>>()[..] {
            [id, secret] => {
                Ok(Self { source: Some(Source::KeyFile(file.to_owned())), ..Self::new(id, secret) })
            }
            _ => {
                Err(KeyFileError::new(file, "expected a key id and a secret, separated by a space"))
            }
        }
    }

    /// Assumes a role, given by its name or its ARN, with the OIDC token in a file. Kubernetes
    /// keeps such a file up to date. Fails if it is unreadable or empty.
    pub fn of_role(role: &str, token_file: &Path) -> Result<Self, KeyFileError> {
        let token = match std::fs::read_to_string(token_file) {
            Ok(text) if !text.trim().is_empty() => text.trim().to_owned(),
            Ok(_) => return Err(KeyFileError::new(token_file, "it has no token")),
            Err(error) => return Err(KeyFileError::new(token_file, error)),
        };

        let name = role.rsplit('/').next().unwrap_or(role);
        let source = Some(Source::TokenFile(token_file.to_owned()));
        Ok(Self { id: format!("{ROLE_PREFIX}{name}"), secret: token, source })
    }

    /// The key pair or the role that the SDKs of AWS would take from the environment, if there is
    /// one. Fails as [`Self::of_role`] does.
    pub fn from_aws_environment() -> Result<Option<Self>, KeyFileError> {
        if let Some(id) = variable("AWS_ACCESS_KEY_ID")
            && let Some(secret) = variable("AWS_SECRET_ACCESS_KEY")
        {
            return Ok(Some(Self::new(variable("AWS_SESSION_TOKEN").unwrap_or(id), secret)));
        }

        match (variable("AWS_ROLE_ARN"), variable("AWS_WEB_IDENTITY_TOKEN_FILE")) {
            (Some(role), Some(file)) => Self::of_role(&role, Path::new(&file)).map(Some),
            _ => Ok(None),
        }
    }

    /// Reads the file again, if there is one. This can fail briefly while the file is replaced.
    fn reload(&self) -> Result<Self, KeyFileError> {
        match &self.source {
            Some(Source::KeyFile(file)) => Self::read(file),
            Some(Source::TokenFile(file)) => Self::of_role(&self.id, file),
            None => Ok(self.clone()),
        }
    }

    /// Parses the value of an `authorization` header. Returns `None` if it is malformed.
    #[must_use]
    pub fn from_header(value: &str) -> Option<Self> {
        let decoded = STANDARD.decode(value.strip_prefix(SCHEME)?).ok()?;
        let text = String::from_utf8(decoded).ok()?;
        let (id, secret) = text.split_once(':')?;
        Some(Self::new(id, secret))
    }

    /// The value of the `authorization` header.
    #[must_use]
    pub fn header(&self) -> String {
        format!("{SCHEME}{}", STANDARD.encode(format!("{}:{}", self.id, self.secret)))
    }

    /// The public id.
    #[must_use]
    pub fn id(&self) -> &str {
        &self.id
    }

    /// The secret.
    #[must_use]
    pub fn secret(&self) -> &str {
        &self.secret
    }
}

impl Debug for Credentials {
    fn fmt(&self, f: &mut Formatter<'_>) -> fmt::Result {
        f.debug_struct("Credentials").field("id", &self.id).finish_non_exhaustive()
    }
}

fn variable(name: &str) -> Option<String> {
    std::env::var(name).ok().filter(|value| !value.is_empty())
}

/// The `authorization` header of credentials that may change.
#[derive(Debug)]
struct CurrentHeader {
    credentials: Credentials,
    /// It is marked as sensitive, so that it is not printed.
    value: AsciiMetadataValue,
    reload_at: Instant,
    /// Whether the last reload has failed. Only the first failure in a row is logged.
    has_reload_failed: bool,
}

impl CurrentHeader {
    fn new(credentials: Credentials) -> Self {
        let mut value = AsciiMetadataValue::try_from(credentials.header())
            .expect("Base64 is valid in a header");
        value.set_sensitive(true);
        Self { credentials, value, reload_at: Instant::now(), has_reload_failed: false }
    }

    fn get(&mut self) -> AsciiMetadataValue {
        if self.credentials.source.is_some() && Instant::now() >= self.reload_at {
            match self.credentials.reload() {
                Ok(credentials) => *self = Self::new(credentials),
                Err(error) if !self.has_reload_failed => {
                    tracing::warn!(%error, "cannot reload the credentials; the previous ones stay in use");
                    self.has_reload_failed = true;
                }
                Err(_) => {}
            }
            self.reload_at = Instant::now() + RELOAD_INTERVAL;
        }
        self.value.clone()
    }
}

/// Adds the key pair and the current trace to each call.
#[derive(Clone, Debug)]
pub struct CallCredentials {
    header: Option<Arc<Mutex<CurrentHeader>>>,
    /// Whether the secret may be sent: the connection uses TLS or goes to a loopback address.
    is_secure: bool,
}

impl CallCredentials {
    /// An interceptor for calls to the node at `address`. `is_encrypted` is true if the connection
    /// uses TLS.
    #[must_use]
    pub fn new(credentials: Option<&Credentials>, address: &str, is_encrypted: bool) -> Self {
        let header = credentials
            .map(|credentials| Arc::new(Mutex::new(CurrentHeader::new(credentials.clone()))));
        Self { header, is_secure: is_encrypted || is_loopback_address(address) }
    }
}

impl Interceptor for CallCredentials {
    fn call(&mut self, mut request: Request<()>) -> Result<Request<()>, Status> {
        if let Some(value) = traces::traceparent().and_then(|value| value.parse().ok()) {
            request.metadata_mut().insert(traces::TRACEPARENT, value);
        }

        let Some(header) = &self.header else { return Ok(request) };
        if !self.is_secure {
            let text = "sending a key pair to another machine requires TLS; configure certificates";
            return Err(outcome::not_applied(text, Hint::default()));
        }

        let value = header.lock().unwrap_or_else(PoisonError::into_inner).get();
        request.metadata_mut().insert(AUTHORIZATION, value);
        Ok(request)
    }
}

/// Whether an address (HOST:PORT or a URL) is a loopback address.
#[must_use]
pub fn is_loopback_address(address: &str) -> bool {
    // In a URL, the text before `@` is a user name and a password, not the host.
    if address.contains('@') {
        return false;
    }

    let address = address.split_once("://").map_or(address, |(_, host)| host);
    let host = address.rsplit_once(':').map_or(address, |(host, _)| host);
    let ip = host.trim_start_matches('[').trim_end_matches(']').parse::<IpAddr>();
    host.eq_ignore_ascii_case("localhost") || ip.is_ok_and(|ip| ip.to_canonical().is_loopback())
}

#[cfg(test)]
mod tests {
    use std::fs::Permissions;

    use super::*;

    #[test]
    fn only_a_valid_header_yields_a_key_pair() {
        for secret in ["very secret", "", "with:colon", "ünicode"] {
            let credentials = Credentials::new("AKIDx", secret);
            assert_eq!(Credentials::from_header(&credentials.header()), Some(credentials));
        }
        // Source: RFC 7617.
        let pinned = Credentials::new("Aladdin", "open sesame");
        assert_eq!(pinned.header(), "Basic QWxhZGRpbjpvcGVuIHNlc2FtZQ==");
        for bad in ["", "Basic", "Basic !", "Basic QUtJRA==", "Bearer QTpi", "QTpi"] {
            assert_eq!(Credentials::from_header(bad), None, "{bad}");
        }
    }

    #[test]
    fn a_secret_is_sent_over_tls_or_within_this_machine_and_never_printed() {
        let credentials = Credentials::new("AKIDx", "very secret");
        for (address, is_encrypted, is_sent) in [
            ("127.0.0.1:7101", false, true),
            ("http://[::1]:7101", false, true),
            ("localhost:7101", false, true),
            ("10.0.0.1:7101", false, false),
            ("queue.example:7101", false, false),
            ("localhost.example:7101", false, false),
            ("localhost:7101@queue.example", false, false),
            ("10.0.0.1:7101", true, true),
        ] {
            let mut interceptor = CallCredentials::new(Some(&credentials), address, is_encrypted);
            let debug_text = format!("{credentials:?} {interceptor:?}");
            assert!(!debug_text.contains("very") && !debug_text.contains("Basic"), "{debug_text}");
            let request = interceptor.call(Request::new(()));
            assert_eq!(request.is_ok(), is_sent, "{address} {is_encrypted}");
            if let Ok(request) = request {
                let header =
                    request.metadata().get(AUTHORIZATION).expect("the request has the header");
                assert_eq!(header.to_str().ok(), Some(credentials.header().as_str()));
            }
            let mut anonymous = CallCredentials::new(None, address, is_encrypted);
            assert!(anonymous.call(Request::new(())).is_ok_and(|sent| sent.metadata().is_empty()));
        }
    }

    #[test]
    fn a_key_file_holds_an_id_and_a_secret() {
        let folder = tempfile::tempdir().expect("a temporary folder can be made");
        let file = folder.path().join("key");
        for (text, is_valid) in [
            ("AKIDx s\n", true),
            ("AKIDx\ns", true),
            ("AKIDx", false),
            ("a b c", false),
            ("", false),
        ] {
            std::fs::write(&file, text).expect("the file can be written");
            let set_mode = |mode| std::fs::set_permissions(&file, Permissions::from_mode(mode));
            set_mode(0o644).expect("the mode can be set");
            assert!(Credentials::read(&file).is_err(), "others can read it");
            set_mode(0o640).expect("the mode can be set");
            assert_eq!(
                Credentials::read(&file).ok(),
                is_valid.then(|| Credentials::new("AKIDx", "s")),
                "{text:?}"
            );
        }
    }
}
