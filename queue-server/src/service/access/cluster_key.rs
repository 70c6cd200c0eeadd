//! The cluster key, under which the data keys are stored; see [`super::data_keys`].
//!
//! ```text
//!  fingerprint of the key, 8 hex digits | Base64(nonce, 12 bytes | AES-256-GCM of the secret)
//! ```
//!
//! The key is a file outside the data directory, so neither the disks nor a backup reveal a message or a
//! secret. During a rotation the file has two lines, the old key and then the new one.

use std::sync::LazyLock;

use base64::Engine as _;
use base64::engine::general_purpose::STANDARD_NO_PAD;
use ring::aead::{AES_256_GCM, Aad, LessSafeKey, NONCE_LEN, Nonce, UnboundKey};
use sha2::{Digest as _, Sha256};
use tercet_queue_core::EncryptedSecret;

use crate::config::Config;
use crate::service::access::key_file::{KeyFileError, read_private};

const MIN_KEY_CHARS: usize = 32;

/// The published key of nodes that give every local caller all permissions anyway.
pub(crate) static LOCAL_CLUSTER_KEY: LazyLock<ClusterKeys> =
    LazyLock::new(|| ClusterKeys(vec![ClusterKey::new("local")]));

/// The keys of a node. There is at least one. The last encrypts, and all decrypt.
#[derive(Clone)]
pub(crate) struct ClusterKeys(Vec<ClusterKey>);

#[derive(Clone)]
struct ClusterKey {
    fingerprint: String,
    cipher: LessSafeKey,
    signing_seed: [u8; 32],
}

impl ClusterKey {
    fn new(text: &str) -> Self {
        let derive =
            |purpose: &str| Sha256::new().chain_update(purpose).chain_update(text).finalize();
        let key = UnboundKey::new(&AES_256_GCM, &derive("key\n")).expect("a hash has 256 bits");
        Self {
            fingerprint: format!("{:.8x}", derive("fingerprint\n")),
            cipher: LessSafeKey::new(key),
            signing_seed: derive("signing\n").into(),
        }
    }
}

impl ClusterKeys {
    /// Reads the file of `--cluster-key`. A valid configuration lacks one only in a local cluster.
    pub(crate) fn read(config: &Config) -> Result<Self, KeyFileError> {
        let Some(file) = &config.cluster_key else { return Ok(LOCAL_CLUSTER_KEY.clone()) };
        let text = read_private(file)?;
        let invalid = |reason| Err(KeyFileError::Invalid { file: file.clone(), reason });
        let paths = file.canonicalize().ok().zip(config.data.canonicalize().ok());
        if paths.is_some_and(|(file, data)| file.starts_with(data)) {
            return invalid("it must be outside the data directory");
        }
        let lines: Vec<&str> = text.split_whitespace().collect();
        if lines.is_empty() || lines.iter().any(|line| line.len() < MIN_KEY_CHARS) {
            return invalid("it is not a cluster key; create one with: tercet key init");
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
        let (nonce, mut bytes) = (rand::random::<[u8; NONCE_LEN]>(), secret.as_bytes().to_vec());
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

    /// For each key, the secret from which the key for notifications of SNS is derived.
    pub(crate) fn signing_seeds(&self) -> impl Iterator<Item = [u8; 32]> {
        self.0.iter().map(|key| key.signing_seed)
    }

    fn key_of<'a>(&self, secret: &'a EncryptedSecret) -> Option<(&LessSafeKey, &'a str)> {
        let text = secret.ciphertext();
        self.0.iter().find_map(|key| Some((&key.cipher, text.strip_prefix(&key.fingerprint)?)))
    }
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
