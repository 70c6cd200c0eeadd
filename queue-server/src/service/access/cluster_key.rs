//! The cluster key, under which the data keys are stored; see [`super::data_keys`].
//!
//! ```text
//!  fingerprint of the key, 8 hex digits | Base64(nonce, 12 bytes | AES-256-GCM of the secret)
//! ```
//!
//! The key is a file outside the data directory, so neither that nor a backup reveals a message or
//! a secret. During a rotation the file has two lines, the old key and then the new one.

use std::os::unix::fs::MetadataExt as _;
use std::path::Path;
use std::sync::LazyLock;

use base64::Engine as _;
use base64::engine::general_purpose::STANDARD_NO_PAD;
use ring::aead::{AES_256_GCM, Aad, LessSafeKey, NONCE_LEN, Nonce, UnboundKey};
use sha2::{Digest as _, Sha256};
use tercet_queue_core::EncryptedSecret;

use crate::config::Config;
use crate::service::access::key_file::{InvalidKeyFile, KeyFileError, read_private};

const MIN_KEY_CHARS: usize = 32;

/// The well-known key of local clusters, whose nodes give every local caller all permissions
/// anyway.
pub(crate) static LOCAL_CLUSTER_KEY: LazyLock<ClusterKeys> =
    LazyLock::new(|| ClusterKeys(vec![ClusterKey::new("local")]));

/// The keys of a node. There is at least one. The last encrypts, and all decrypt.
#[derive(Clone)]
pub(crate) struct ClusterKeys(Vec<ClusterKey>);

#[derive(Clone)]
struct ClusterKey {
    fingerprint: String,
    cipher: LessSafeKey,
}

impl ClusterKey {
    fn new(text: &str) -> Self {
        let key =
            UnboundKey::new(&AES_256_GCM, &derive("key\n", text)).expect("a hash has 256 bits");
        Self {
            fingerprint: const_hex::encode(&derive("fingerprint\n", text)[..4]),
            cipher: LessSafeKey::new(key),
        }
    }
}

fn derive(purpose: &str, key: &str) -> sha2::digest::Output<Sha256> {
    Sha256::new().chain_update(purpose).chain_update(key).finalize()
}

impl ClusterKeys {
    /// Reads the file of `--cluster-key`. Only a local cluster may run without one, and then gets
    /// the well-known key.
    ///
    /// Fails if the file is unreadable, is open to other users, is inside the data directory, or
    /// contains no valid key.
    pub(crate) fn read(config: &Config) -> Result<Self, KeyFileError> {
        let Some(file) = &config.cluster_key else { return Ok(LOCAL_CLUSTER_KEY.clone()) };
        let text = read_private(file)?;

        if let (Ok(real_file), Ok(data)) = (file.canonicalize(), config.data.canonicalize())
            && real_file.starts_with(data)
        {
            return Err(InvalidKeyFile::InsideData.of(file));
        }

        let lines: Vec<&str> = text.split_whitespace().collect();
        if lines.is_empty() || lines.iter().any(|line| line.len() < MIN_KEY_CHARS) {
            return Err(InvalidKeyFile::NoClusterKey.of(file));
        }

        if device_of(file) == device_of(&config.data) {
            tracing::warn!(
                file = %file.display(),
                "the cluster key is on the same file system as the data, so a copy of that disk shows all messages; \
                 see docs/operate/encryption.md"
            );
        }
        Ok(Self::of(&lines))
    }

    pub(in crate::service) fn of(texts: &[&str]) -> Self {
        Self(texts.iter().map(|text| ClusterKey::new(text)).collect())
    }

    fn newest(&self) -> &ClusterKey {
        self.0.last().expect("a node has a cluster key")
    }

    /// The public names of the keys. The last is that of the key that encrypts.
    pub(crate) fn fingerprints(&self) -> Vec<String> {
        self.0.iter().map(|key| key.fingerprint.clone()).collect()
    }

    pub(crate) fn encrypt(&self, secret: &str) -> EncryptedSecret {
        let ClusterKey { fingerprint, cipher, .. } = self.newest();
        let nonce: [u8; NONCE_LEN] = rand::random();
        let mut bytes = secret.as_bytes().to_vec();
        cipher
            .seal_in_place_append_tag(Nonce::assume_unique_for_key(nonce), Aad::empty(), &mut bytes)
            .expect("a secret is short");

        let text = STANDARD_NO_PAD.encode([&nonce[..], &bytes].concat());
        EncryptedSecret::new(format!("{fingerprint}{text}"))
    }

    /// Returns `None` if another key has encrypted the secret.
    pub(crate) fn decrypt(&self, secret: &EncryptedSecret) -> Option<String> {
        let (cipher, text) = self.key_of(secret)?;
        let mut bytes = STANDARD_NO_PAD.decode(text).ok()?;
        let (nonce, rest) = bytes.split_first_chunk_mut::<NONCE_LEN>()?;

        let plain = cipher.open_in_place(Nonce::assume_unique_for_key(*nonce), Aad::empty(), rest);
        str::from_utf8(plain.ok()?).ok().map(str::to_owned)
    }

    fn key_of<'a>(&self, secret: &'a EncryptedSecret) -> Option<(&LessSafeKey, &'a str)> {
        let text = secret.ciphertext();
        self.0.iter().find_map(|key| Some((&key.cipher, text.strip_prefix(&key.fingerprint)?)))
    }
}

/// The file system that has a path, or will have it.
fn device_of(path: &Path) -> Option<u64> {
    let path = std::path::absolute(path).ok()?;
    path.ancestors().find_map(|folder| Some(folder.metadata().ok()?.dev()))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_secret_is_decrypted_only_with_its_key() {
        let stored = ClusterKeys::of(&["older", "old"]).encrypt("secret");
        assert_ne!(ClusterKeys::of(&["old"]).encrypt("secret"), stored, "nonces differ");
        assert_eq!(ClusterKeys::of(&["old", "new"]).decrypt(&stored).as_deref(), Some("secret"));
        assert_eq!(ClusterKeys::of(&["older", "new"]).decrypt(&stored), None);
    }
}
