//! The key of a cluster's backups. It encrypts them, and a queue node that has it may ask all nodes
//! for their files.
//!
//! ```text
//!  sealed object:  random nonce, 12 bytes | AES-256-GCM | tag, 16 bytes
//! ```

use std::os::unix::fs::PermissionsExt as _;
use std::path::Path;
use std::sync::Arc;

use bytes::Bytes;
use ring::aead::{AES_256_GCM, Aad, LessSafeKey, MAX_TAG_LEN, NONCE_LEN, Nonce, UnboundKey};
use ring::digest::{Digest, SHA256, digest};
use tercet_proto::credentials::Credentials;

use crate::error::BackupError;

/// The published key of local clusters, which give every caller all permissions anyway.
pub const LOCAL_KEY: &str = "local";
/// The id in the credentials of a backup.
pub(crate) const CREDENTIALS_ID: &str = "backup";
const MIN_KEY_CHARS: usize = 32;
/// A node looks at only this many of a caller's keys.
const MAX_PROVED_KEYS: usize = 4;
const FINGERPRINT_BYTES: usize = 4;

/// Reads a key file, which has the form of a cluster key's: one key on each line, the newest last.
///
/// Errors: `Invalid` if it cannot be read, is open to other users, or has no key of the minimum
/// length.
pub fn read_key_file(file: &Path) -> Result<Vec<String>, BackupError> {
    let metadata = std::fs::metadata(file).map_err(|error| invalid_key_file(file, &error))?;
    // The group may read it, as it must for a mounted secret of Kubernetes.
    if metadata.permissions().mode() & 0o007 != 0 {
        return Err(invalid_key_file(file, &"other users have access to it; run chmod 600 on it"));
    }

    let text = std::fs::read_to_string(file).map_err(|error| invalid_key_file(file, &error))?;
    let keys: Vec<String> = text.split_whitespace().map(str::to_owned).collect();
    if keys.is_empty() || keys.iter().any(|key| key.len() < MIN_KEY_CHARS) {
        let reason = format!("expected a key of at least {MIN_KEY_CHARS} characters");
        return Err(invalid_key_file(file, &reason));
    }
    Ok(keys)
}

fn invalid_key_file(file: &Path, reason: &dyn std::fmt::Display) -> BackupError {
    BackupError::Invalid(format!("the key file {}: {reason}", file.display()))
}

/// One key. It is never printed.
pub(crate) struct BackupKey {
    /// The public name of the key. A cluster key with the same text has the same fingerprint.
    pub(crate) fingerprint: String,
    cipher: LessSafeKey,
    /// Proves the key to a node.
    secret: String,
}

impl BackupKey {
    fn new(text: &str) -> Self {
        let key = UnboundKey::new(&AES_256_GCM, derive("backup key", text).as_ref());
        Self {
            fingerprint: const_hex::encode(
                &derive("fingerprint", text).as_ref()[..FINGERPRINT_BYTES],
            ),
            cipher: LessSafeKey::new(key.expect("a hash has 256 bits")),
            secret: const_hex::encode(derive("backup credentials", text)),
        }
    }

    /// Encrypts `plain`. It can be opened only with the same `context`.
    pub(crate) fn seal(&self, context: &[u8], plain: &[Bytes]) -> Vec<u8> {
        let nonce: [u8; NONCE_LEN] = rand::random();
        let length: usize = plain.iter().map(Bytes::len).sum();
        let mut sealed = Vec::with_capacity(NONCE_LEN + length + MAX_TAG_LEN);
        sealed.extend_from_slice(&nonce);
        for piece in plain {
            sealed.extend_from_slice(piece);
        }

        let nonce = Nonce::assume_unique_for_key(nonce);
        let tag = self.cipher.seal_in_place_separate_tag(
            nonce,
            Aad::from(context),
            &mut sealed[NONCE_LEN..],
        );
        sealed
            .extend_from_slice(tag.expect("an object is far below the limit of AES-GCM").as_ref());
        sealed
    }

    /// Returns `None` if the bytes or their context were changed.
    pub(crate) fn open(&self, context: &[u8], sealed: Bytes) -> Option<Bytes> {
        let mut bytes = Vec::from(sealed);
        let (nonce, text) = bytes.split_first_chunk_mut::<NONCE_LEN>()?;
        let nonce = Nonce::assume_unique_for_key(*nonce);
        let length = self.cipher.open_in_place(nonce, Aad::from(context), text).ok()?.len();
        Some(Bytes::from(bytes).slice(NONCE_LEN..NONCE_LEN + length))
    }
}

fn derive(purpose: &str, text: &str) -> Digest {
    digest(&SHA256, format!("{purpose}\n{text}").as_bytes())
}

/// The keys of a node or a command, the newest last. There are several during a rotation.
#[derive(Clone, Default)]
pub struct BackupKeys(Arc<[BackupKey]>);

impl BackupKeys {
    /// The keys with these texts.
    pub fn of(texts: &[impl AsRef<str>]) -> Self {
        Self(texts.iter().map(|text| BackupKey::new(text.as_ref())).collect())
    }

    /// Reads the keys in `file`. Without a file, the only key is [`LOCAL_KEY`]. Errors: as
    /// [`read_key_file`].
    pub fn read(file: Option<&Path>) -> Result<Self, BackupError> {
        match file {
            Some(file) => Ok(Self::of(&read_key_file(file)?)),
            None => Ok(Self::of(&[LOCAL_KEY])),
        }
    }

    /// The public names of the keys.
    #[must_use]
    pub fn fingerprints(&self) -> Vec<String> {
        self.0.iter().map(|key| key.fingerprint.clone()).collect()
    }

    /// The credentials that prove to a node that the caller has these keys. They do not reveal the
    /// keys.
    #[must_use]
    pub fn credentials(&self) -> Credentials {
        let secrets: Vec<&str> = self.0.iter().map(|key| key.secret.as_str()).collect();
        Credentials::new(CREDENTIALS_ID, secrets.join(","))
    }

    /// Whether `given` proves one of these keys, and the gRPC method at `path` is one that a backup
    /// needs.
    #[must_use]
    pub fn admits(&self, path: &str, given: &Credentials) -> bool {
        if given.id() != CREDENTIALS_ID {
            return false;
        }

        let is_needed = path.starts_with("/tercet.admin.v1.Backups/")
            || path == "/tercet.admin.v1.Admin/Status";
        is_needed
            && given
                .secret()
                .rsplit(',')
                .take(MAX_PROVED_KEYS)
                .any(|secret| self.has_secret(secret))
    }

    fn has_secret(&self, secret: &str) -> bool {
        // Hashes are compared, so that the time of a comparison tells nothing about a secret.
        let hash = derive("comparison", secret);
        self.0.iter().any(|key| derive("comparison", &key.secret).as_ref() == hash.as_ref())
    }

    pub(crate) fn find(&self, fingerprint: &str) -> Result<&BackupKey, BackupError> {
        let key = self.0.iter().find(|key| key.fingerprint == fingerprint);
        key.ok_or_else(|| BackupError::WrongKey(fingerprint.to_owned()))
    }

    pub(crate) fn newest_first(&self) -> impl Iterator<Item = &BackupKey> {
        self.0.iter().rev()
    }
}

impl std::fmt::Debug for BackupKeys {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.debug_list().entries(self.fingerprints()).finish()
    }
}
