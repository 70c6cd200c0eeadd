//! The cluster key, under which the secrets of key pairs and subscriptions are stored.
//!
//! ```text
//!  fingerprint of the key, 8 hex digits | Base64(nonce, 12 bytes | AES-256-GCM of the secret)
//! ```
//!
//! The key is a file outside the data directory, so neither the disks nor a backup reveal a secret.

use std::path::PathBuf;
use std::sync::LazyLock;

use base64::Engine as _;
use base64::engine::general_purpose::STANDARD_NO_PAD;
use ring::aead::{AES_256_GCM, Aad, LessSafeKey, NONCE_LEN, Nonce, UnboundKey};
use sha2::{Digest as _, Sha256};
use tercet_queue_core::EncryptedSecret;

use crate::config::Config;
use crate::service::access::key_file::{KeyFileError, read_private};
use crate::service::error::{ServiceRefusal, ServiceResult};

const MIN_KEY_CHARS: usize = 32;

/// The published key of nodes that give every local caller all permissions anyway.
pub(crate) static LOCAL_CLUSTER_KEY: LazyLock<ClusterKeys> =
    LazyLock::new(|| ClusterKeys(vec![ClusterKey::new("local")]));

/// The keys of a node. The first encrypts, and all decrypt.
#[derive(Clone, Default)]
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
    /// Reads the files of `--cluster-key`.
    pub(crate) fn read(config: &Config) -> Result<Self, KeyFileError> {
        if config.cluster_keys.is_empty() && (config.keyless || config.local_key) {
            return Ok(LOCAL_CLUSTER_KEY.clone());
        }
        let data = config.data.canonicalize().ok();
        let read = |file: &PathBuf| {
            let text = read_private(file)?;
            let invalid = |reason| Err(KeyFileError::Invalid { file: file.clone(), reason });
            if file
                .canonicalize()
                .ok()
                .zip(data.as_ref())
                .is_some_and(|(file, data)| file.starts_with(data))
            {
                return invalid("it must be outside the data directory");
            }
            if text.trim().len() < MIN_KEY_CHARS || text.trim().contains(char::is_whitespace) {
                return invalid("it is not a cluster key; create one with: tercet key init");
            }
            Ok(ClusterKey::new(text.trim()))
        };
        config.cluster_keys.iter().map(read).collect::<Result<_, _>>().map(Self)
    }

    /// Refuses: `NoClusterKey`.
    pub(crate) fn encrypt(&self, secret: &str) -> ServiceResult<EncryptedSecret> {
        let ClusterKey { fingerprint, cipher, .. } =
            self.0.first().ok_or(ServiceRefusal::NoClusterKey)?;
        let (nonce, mut bytes) = (rand::random::<[u8; NONCE_LEN]>(), secret.as_bytes().to_vec());
        cipher
            .seal_in_place_append_tag(Nonce::assume_unique_for_key(nonce), Aad::empty(), &mut bytes)
            .expect("a secret is short");
        let text = STANDARD_NO_PAD.encode([&nonce[..], &bytes].concat());
        Ok(EncryptedSecret::new(format!("{fingerprint}{text}")))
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

    /// Whether one of these keys has encrypted the secret.
    pub(crate) fn can_decrypt(&self, secret: &EncryptedSecret) -> bool {
        self.key_of(secret).is_some()
    }

    fn key_of<'a>(&self, secret: &'a EncryptedSecret) -> Option<(&LessSafeKey, &'a str)> {
        let text = secret.ciphertext();
        self.0.iter().find_map(|key| Some((&key.cipher, text.strip_prefix(&key.fingerprint)?)))
    }
}

#[cfg(test)]
mod tests {
    use tercet_queue_core::limits::MAX_SECRET_BYTES;

    use super::*;

    #[test]
    fn a_secret_is_decrypted_only_with_its_key() {
        let keys =
            |texts: &[&str]| ClusterKeys(texts.iter().map(|text| ClusterKey::new(text)).collect());
        let secret = crate::push::generate_secret();
        let stored = keys(&["old"]).encrypt(&secret).expect("there is a key");
        assert!(stored.ciphertext().len() <= MAX_SECRET_BYTES);
        assert_ne!(keys(&["old"]).encrypt(&secret).as_ref(), Ok(&stored), "nonces differ");
        assert_eq!(keys(&["new", "old"]).decrypt(&stored), Some(secret));
        assert_eq!(keys(&["new"]).decrypt(&stored), None);
        assert_eq!(keys(&[]).encrypt("x"), Err(ServiceRefusal::NoClusterKey.into()));
    }
}
