//! Encryption at rest. The leader *seals* each body before it proposes it, so the log, the rows,
//! snapshots and backups contain only ciphertext. The secrets and the URLs that the cluster stores
//! are sealed, too.
//!
//! ```text
//!  cluster key ──wraps──> data key ──with a random salt──> subkey ──with a counter──> sealed body
//!  (a file)               (in the directory)               (in memory)
//!
//!  sealed body:  id of the data key, 4 | salt, 12 | counter, 8 | AES-256-GCM of the body | tag, 16
//! ```
//!
//! Each process draws a salt of its own. So no nonce repeats under a key, whatever is restored or
//! restarted.

use std::collections::BTreeMap;
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};
use std::sync::{Arc, OnceLock};
use std::time::Duration;

use base64::Engine as _;
use base64::engine::general_purpose::STANDARD_NO_PAD;
use bytes::Bytes;
use parking_lot::RwLock;
use ring::aead::{AES_256_GCM, Aad, LessSafeKey, MAX_TAG_LEN, NONCE_LEN, Nonce, UnboundKey};
use ring::hkdf::{HKDF_SHA256, Salt};
use ring::hmac;
use tercet_machine::{BodyRef, Key, RowSource, RowVisitor, ScanRange, StoreFailure};
use tercet_queue_core::EncryptedSecret;
use tercet_queue_core::limits::SEAL_BYTES;
use tercet_queue_directory::WrappedKey;
use tokio::sync::watch;
use tokio::time::timeout;

use crate::service::access::cluster_key::ClusterKeys;
use crate::service::error::{ServiceError, ServiceResult};

/// The id of a data key, and a salt.
type SubkeyName = [u8; 16];

const HEADER_BYTES: usize = size_of::<SubkeyName>() + size_of::<u64>();
/// At this number the cache of subkeys is cleared. Each start of a node adds one.
const MAX_SUBKEYS: usize = 1_024;
/// A process draws a new salt after this many bodies. Source: the limits of AES-GCM in RFC 9001,
/// 6.6.
const MAX_BODIES_PER_SUBKEY: u64 = 1 << 23;
/// How long a call waits for the first data key of a new cluster.
const FIRST_KEY_TIMEOUT: Duration = Duration::from_secs(2);

const _: () = assert!(HEADER_BYTES + MAX_TAG_LEN == SEAL_BYTES);

/// A key for bodies. It is never printed.
#[derive(Clone, Copy)]
struct DataKey {
    id: u32,
    secret: [u8; 32],
}

impl DataKey {
    fn subkey(&self, name: &SubkeyName) -> LessSafeKey {
        let extracted = Salt::new(HKDF_SHA256, name).extract(&self.secret);
        let expanded = extracted.expand(&[b"tercet body"], &AES_256_GCM);
        LessSafeKey::new(UnboundKey::from(expanded.expect("one key is short enough for HKDF")))
    }
}

/// Seals under one subkey.
pub(crate) struct Sealer {
    key: DataKey,
    name: SubkeyName,
    cipher: LessSafeKey,
    count: AtomicU64,
}

impl Sealer {
    fn new(key: DataKey) -> Self {
        let mut name: SubkeyName = rand::random();
        name[..size_of::<u32>()].copy_from_slice(&key.id.to_be_bytes());
        Self { key, name, cipher: key.subkey(&name), count: AtomicU64::new(0) }
    }

    /// The sealed form of a body, which is [`SEAL_BYTES`] longer.
    pub(crate) fn seal(&self, body: &[u8]) -> Bytes {
        let counter = self.count.fetch_add(1, Ordering::Relaxed).to_be_bytes();
        let mut sealed = Vec::with_capacity(body.len() + SEAL_BYTES);
        for part in [&self.name[..], &counter, body] {
            sealed.extend_from_slice(part);
        }

        let text = &mut sealed[HEADER_BYTES..];
        let tag = self.cipher.seal_in_place_separate_tag(nonce(counter), Aad::empty(), text);
        sealed.extend_from_slice(tag.expect("a body is far below the limit of AES-GCM").as_ref());
        sealed.into()
    }

    /// The stored form of a secret.
    pub(crate) fn encrypt(&self, secret: &str) -> EncryptedSecret {
        EncryptedSecret::new(STANDARD_NO_PAD.encode(self.seal(secret.as_bytes())))
    }
}

fn nonce(counter: [u8; 8]) -> Nonce {
    let mut bytes = [0; NONCE_LEN];
    bytes[NONCE_LEN - counter.len()..].copy_from_slice(&counter);
    Nonce::assume_unique_for_key(bytes)
}

/// The data keys that a node knows.
pub(crate) struct DataKeys {
    cluster_keys: ClusterKeys,
    /// The oldest first.
    keys: RwLock<Vec<DataKey>>,
    /// Made from the oldest key.
    hash_key: OnceLock<hmac::Key>,
    subkeys: RwLock<BTreeMap<SubkeyName, Arc<LessSafeKey>>>,
    sealer: watch::Sender<Option<Arc<Sealer>>>,
    /// The bodies that could not be opened since the start.
    unreadable: AtomicU64,
}

impl DataKeys {
    pub(crate) fn new(cluster_keys: ClusterKeys) -> Self {
        Self {
            cluster_keys,
            keys: RwLock::default(),
            hash_key: OnceLock::new(),
            subkeys: RwLock::default(),
            sealer: watch::Sender::new(None),
            unreadable: AtomicU64::new(0),
        }
    }

    pub(crate) const fn cluster_keys(&self) -> &ClusterKeys {
        &self.cluster_keys
    }

    /// Unwraps the keys that are new to this node. Returns whether it knows all of them now.
    pub(crate) fn learn(&self, wrapped: &[WrappedKey]) -> bool {
        let mut keys = self.keys.write();

        let mut knows_all = true;
        for WrappedKey { id, key } in wrapped {
            if keys.iter().any(|known| known.id == *id) {
                continue;
            }
            match self.unwrap_secret(key) {
                Some(secret) => keys.push(DataKey { id: *id, secret }),
                None => knows_all = false,
            }
        }

        if let Some(first) = wrapped.first()
            && let Some(oldest) = keys.iter().find(|key| key.id == first.id)
        {
            self.hash_key.get_or_init(|| hmac::Key::new(hmac::HMAC_SHA256, &oldest.secret));
        }
        knows_all
    }

    /// Returns `None` if none of this node's cluster keys has wrapped it.
    fn unwrap_secret(&self, wrapped: &EncryptedSecret) -> Option<[u8; 32]> {
        const_hex::decode_to_array(self.cluster_keys.decrypt(wrapped)?).ok()
    }

    /// All keys that this node knows, under its newest cluster key.
    pub(crate) fn wrap_all(&self) -> Vec<WrappedKey> {
        self.keys.read().iter().map(|key| self.wrap(key)).collect()
    }

    /// A new random key. It is not used before the directory has it.
    pub(crate) fn generate(&self) -> WrappedKey {
        self.wrap(&DataKey { id: rand::random(), secret: rand::random() })
    }

    fn wrap(&self, DataKey { id, secret }: &DataKey) -> WrappedKey {
        WrappedKey { id: *id, key: self.cluster_keys.encrypt(&const_hex::encode(secret)) }
    }

    /// Seals a secret that is stored together with its data key, so that key need not be in use
    /// yet.
    pub(crate) fn encrypt_under(
        &self,
        WrappedKey { id, key }: &WrappedKey,
        text: &str,
    ) -> Option<EncryptedSecret> {
        let secret = self.unwrap_secret(key)?;
        Some(Sealer::new(DataKey { id: *id, secret }).encrypt(text))
    }

    /// The id of the key that seals.
    pub(crate) fn current(&self) -> Option<u32> {
        self.sealer.borrow().as_ref().map(|sealer| sealer.key.id)
    }

    /// Seals with this key from now on, if it is known.
    pub(crate) fn activate(&self, id: u32) {
        if let Some(key) = self.find(id) {
            self.sealer.send_replace(Some(Arc::new(Sealer::new(key))));
        }
    }

    fn find(&self, id: u32) -> Option<DataKey> {
        self.keys.read().iter().find(|key| key.id == id).copied()
    }

    /// The sealer for one call. Errors: `NotApplied` while the cluster has no data key.
    pub(crate) async fn sealer(&self) -> ServiceResult<Arc<Sealer>> {
        if self.current().is_none() {
            let _ =
                timeout(FIRST_KEY_TIMEOUT, self.sealer.subscribe().wait_for(Option::is_some)).await;
        }

        let sealer = self.sealer.borrow().clone();
        let sealer = sealer.ok_or_else(|| ServiceError::not_applied(NO_DATA_KEY))?;

        // Activating the same key again draws a new salt.
        if sealer.count.load(Ordering::Relaxed) >= MAX_BODIES_PER_SUBKEY {
            self.activate(sealer.key.id);
        }
        Ok(sealer)
    }

    /// The plaintext of a sealed body. Returns `None` if this node lacks its key, or if it was
    /// changed.
    pub(crate) fn open(&self, sealed: &[u8]) -> Option<Bytes> {
        let opened = self.try_open(sealed);
        if opened.is_some() {
            return opened;
        }

        // The log line becomes ever rarer, so that many such bodies cannot flood the log.
        let count = self.unreadable.fetch_add(1, Ordering::Relaxed) + 1;
        if count.is_power_of_two() {
            tracing::error!(
                count,
                "cannot decrypt stored messages or secrets; they stay where they are"
            );
        }
        None
    }

    fn try_open(&self, sealed: &[u8]) -> Option<Bytes> {
        let (name, rest) = sealed.split_first_chunk()?;
        let (counter, ciphertext) = rest.split_first_chunk()?;

        let mut bytes = ciphertext.to_vec();
        let subkey = self.subkey(name)?;
        let length = subkey.open_in_place(nonce(*counter), Aad::empty(), &mut bytes).ok()?.len();
        bytes.truncate(length);
        Some(bytes.into())
    }

    fn subkey(&self, name: &SubkeyName) -> Option<Arc<LessSafeKey>> {
        if let Some(subkey) = self.subkeys.read().get(name) {
            return Some(Arc::clone(subkey));
        }

        let key = self.find(u32::from_be_bytes(*name.first_chunk()?))?;
        let subkey = Arc::new(key.subkey(name));

        let mut subkeys = self.subkeys.write();
        if subkeys.len() >= MAX_SUBKEYS {
            subkeys.clear();
        }
        subkeys.insert(*name, Arc::clone(&subkey));
        Some(subkey)
    }

    /// The reverse of [`Sealer::encrypt`].
    pub(crate) fn decrypt(&self, secret: &EncryptedSecret) -> Option<String> {
        let opened = self.try_open(&STANDARD_NO_PAD.decode(secret.ciphertext()).ok()?)?;
        String::from_utf8(opened.into()).ok()
    }

    /// A keyed hash, by which the state machine can compare two texts that it may not read. It is
    /// the same after each rotation.
    pub(crate) fn hash(&self, text: &str) -> Option<String> {
        let tag = hmac::sign(self.hash_key.get()?, text.as_bytes());
        Some(const_hex::encode(&tag.as_ref()[..16]))
    }

    /// As [`Self::hash`], for a number. Errors: `NotApplied` while the cluster has no data key.
    pub(crate) fn conceal(&self, number: u64) -> ServiceResult<u64> {
        let key = self.hash_key.get().ok_or_else(|| ServiceError::not_applied(NO_DATA_KEY))?;
        let tag = hmac::sign(key, &number.to_be_bytes());
        Ok(u64::from_be_bytes(*tag.as_ref().first_chunk().expect("a tag has 32 bytes")))
    }

    /// A view of `rows` in which the bodies are plaintext. One that cannot be opened is missing.
    pub(crate) fn opened<'a>(&'a self, rows: &'a dyn RowSource) -> OpenedRows<'a> {
        OpenedRows { rows, keys: self, lacks_key: AtomicBool::new(false) }
    }
}

/// Why a node is not ready, before it has learned the keys from the directory.
pub(crate) const NO_DATA_KEY: &str = "the node has not got the cluster's data key yet";

/// See [`DataKeys::opened`].
pub(crate) struct OpenedRows<'a> {
    rows: &'a dyn RowSource,
    keys: &'a DataKeys,
    lacks_key: AtomicBool,
}

impl OpenedRows<'_> {
    /// Whether a body was missing only because this node has not learned its data key yet.
    pub(crate) fn lacks_key(&self) -> bool {
        self.lacks_key.load(Ordering::Relaxed)
    }

    /// Errors: `NotApplied` if [`Self::lacks_key`], so that such a message is not reported as
    /// absent.
    pub(crate) fn check_keys(&self) -> ServiceResult<()> {
        if self.lacks_key() { Err(ServiceError::not_applied(NO_DATA_KEY)) } else { Ok(()) }
    }

    fn open(&self, sealed: &[u8]) -> Option<Bytes> {
        let opened = self.keys.open(sealed);
        if opened.is_some() {
            return opened;
        }

        let key_id = u32::from_be_bytes(*sealed.first_chunk()?);
        if self.keys.find(key_id).is_none() {
            self.lacks_key.store(true, Ordering::Relaxed);
        }
        None
    }
}

impl RowSource for OpenedRows<'_> {
    fn get(&self, key: &[u8]) -> Result<Option<Bytes>, StoreFailure> {
        self.rows.get(key)
    }

    fn get_many(&self, keys: &[Key]) -> Result<Vec<Option<Bytes>>, StoreFailure> {
        self.rows.get_many(keys)
    }

    fn scan_range(&self, range: ScanRange<'_>, visit: RowVisitor<'_>) -> Result<(), StoreFailure> {
        self.rows.scan_range(range, visit)
    }

    fn body(&self, body: BodyRef) -> Result<Option<Bytes>, StoreFailure> {
        Ok(self.rows.body(body)?.and_then(|sealed| self.open(&sealed)))
    }

    fn bodies(&self, bodies: &[BodyRef]) -> Result<Vec<Option<Bytes>>, StoreFailure> {
        let sealed = self.rows.bodies(bodies)?.into_iter();
        Ok(sealed.map(|sealed| self.open(&sealed?)).collect())
    }
}

#[cfg(test)]
mod tests {
    use tercet_queue_core::limits::MAX_SECRET_BYTES;

    use super::*;

    async fn add_key(keys: &DataKeys) -> Arc<Sealer> {
        let key = keys.generate();
        assert!(keys.learn(std::slice::from_ref(&key)));
        keys.activate(key.id);
        keys.sealer().await.expect("there is a key")
    }

    #[tokio::test]
    async fn a_body_opens_after_both_rotations_and_only_unchanged() {
        let keys = DataKeys::new(ClusterKeys::of(&["old", "new"]));
        let sealer = add_key(&keys).await;
        let sealed = sealer.seal(b"body");
        assert_eq!(sealed.len(), 4 + SEAL_BYTES);
        assert_ne!(sealer.seal(b"body")[HEADER_BYTES..], sealed[HEADER_BYTES..]);
        add_key(&keys).await;

        let later = DataKeys::new(ClusterKeys::of(&["new"]));
        assert!(later.learn(&keys.wrap_all()));
        assert_eq!(later.open(&sealed).as_deref(), Some(&b"body"[..]));
        assert_eq!(later.hash("url"), keys.hash("url"));
        assert!(!DataKeys::new(ClusterKeys::of(&["old"])).learn(&keys.wrap_all()));
        for position in 0..sealed.len() {
            let mut changed = sealed.to_vec();
            changed[position] ^= 1;
            assert_eq!((later.open(&changed), later.open(&sealed[..position])), (None, None));
        }
    }

    #[tokio::test]
    async fn a_digest_cannot_be_computed_without_the_key() {
        let [one, other] = [(); 2].map(|()| DataKeys::new(ClusterKeys::of(&["key"])));
        assert!(one.conceal(7).is_err());
        add_key(&one).await;
        add_key(&other).await;
        let concealed = one.conceal(7).ok();
        assert_ne!(concealed, other.conceal(7).ok());
        add_key(&one).await;
        assert_eq!(concealed, one.conceal(7).ok());
    }

    #[tokio::test]
    async fn a_subkey_is_replaced_before_its_limit() {
        let keys = DataKeys::new(ClusterKeys::of(&["key"]));
        let first = add_key(&keys).await;
        first.count.store(MAX_BODIES_PER_SUBKEY, Ordering::Relaxed);
        keys.sealer().await.expect("there is a key");
        assert_ne!(keys.sealer().await.expect("there is a key").name, first.name);
    }

    #[tokio::test]
    async fn the_longest_secret_can_be_stored() {
        let keys = DataKeys::new(ClusterKeys::of(&["key"]));
        let secret = crate::push::bind_secret(&crate::push::generate_secret(), &"k".repeat(44));
        let stored = add_key(&keys).await.encrypt(&secret);
        assert!(stored.ciphertext().len() <= MAX_SECRET_BYTES);
        assert_eq!(keys.decrypt(&stored), Some(secret));
    }
}
