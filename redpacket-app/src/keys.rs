//! The keys of the cluster. HKDF-SHA256 (RFC 5869) derives a separate one for each purpose.
//!
//! ```text
//!  session key: the operator's, replaceable ─┬─> session tokens, passkey ceremonies
//!                                            └─ encrypts ─> data key: in the directory, for ever
//!       order ids, payment passwords, invitations, merchants' keys and webhook secrets <─┘
//! ```
//!
//! Invariant: nothing that is stored, or that a merchant keeps, depends on a session key.
//!
//! A node may have several session keys. The first signs and encrypts, and all are accepted. They
//! never leave the node. Programs have credentials of their own, see `access::programs`.

#[cfg(test)]
use std::fs::Permissions;
use std::os::unix::fs::PermissionsExt as _;
use std::path::{Path, PathBuf};

use bytes::Bytes;
use hmac::{Hmac, KeyInit as _, Mac as _};
use ring::aead::{AES_256_GCM, Aad, LessSafeKey, NONCE_LEN, Nonce, UnboundKey};
use sha2::Sha256;

/// The environment variable with the session keys, if there is no file.
pub(crate) const SECRET_VARIABLE: &str = "TERCET_SESSION_KEY";
/// Minimum length of the cluster's secret and of a program's secret.
pub(crate) const MIN_SECRET_BYTES: usize = 32;

/// The block size of SHA-256.
const BLOCK_BYTES: usize = 64;

/// Why a session key or a program's credential cannot be used. The texts are for the operator.
#[derive(Debug, thiserror::Error)]
pub enum SecretError {
    /// Neither a file nor the environment has a session key.
    #[error(
        "there is no session key: create one with `openssl rand -hex 32`, and give it to \
         every node with --session-key-file or in the variable {SECRET_VARIABLE}"
    )]
    NoSessionKey,
    /// The file cannot be read.
    #[error("{file}: {source}")]
    Unreadable { file: PathBuf, source: std::io::Error },
    /// Other users may access the file. `mode` has its permission bits.
    #[error(
        "{file}: every user of this machine can read the secret (mode {mode:o}): run chmod 600 on it, and \
         replace the secret"
    )]
    WorldReadable { file: PathBuf, mode: u32 },
    /// The secret is too short. `origin` names its file or variable.
    #[error(
        "{origin}: the secret has {bytes} bytes, but needs at least {MIN_SECRET_BYTES}: create one with \
         `openssl rand -hex 32`"
    )]
    TooShort { origin: String, bytes: usize },
    /// A credential does not have the form `NAME.SECRET`.
    #[error(
        "{file}: a credential is the program's name, a dot and a secret, such as the output \
         of `echo \"reports.$(openssl rand -hex 32)\"`"
    )]
    MalformedCredential { file: PathBuf },
    /// An earlier file has a credential for the same program.
    #[error("{file}: there are two credentials for the program {name:?}: use another name")]
    DuplicateProgram { file: PathBuf, name: String },
}

/// A key for HMAC-SHA256.
#[derive(Clone)]
pub(crate) struct HmacKey([u8; BLOCK_BYTES]);

impl HmacKey {
    pub(crate) fn new(bytes: [u8; 32]) -> Self {
        // HMAC pads a key to its block size with zeros.
        let mut block = [0; BLOCK_BYTES];
        block.iter_mut().zip(bytes).for_each(|(byte, source_byte)| *byte = source_byte);
        Self(block)
    }

    fn mac(&self, parts: &[&[u8]]) -> Hmac<Sha256> {
        let mac = Hmac::<Sha256>::new(&self.0.into());
        parts.iter().fold(mac, hmac::Mac::chain_update)
    }

    /// The HMAC over the concatenated parts. Only the last part may have a variable length.
    pub(crate) fn sign(&self, parts: &[&[u8]]) -> [u8; 32] {
        self.mac(parts).finalize().into_bytes().into()
    }

    /// Compares a signature in constant time.
    pub(crate) fn verifies(&self, parts: &[&[u8]], signature: &[u8]) -> bool {
        self.mac(parts).verify_slice(signature).is_ok()
    }

    /// An id that only a holder of the key can compute: the first half of the HMAC.
    pub(crate) fn derive_id(&self, parts: &[&[u8]]) -> u128 {
        self.sign(parts).iter().take(16).fold(0, |id, byte| (id << 8) | u128::from(*byte))
    }

    /// HKDF's extract step, without a salt.
    fn extract(secret: &[u8]) -> Self {
        Self::new(Self::new([0; 32]).sign(&[secret]))
    }

    /// HKDF's expand step, for the first block of output.
    fn derive_key(&self, purpose: &str) -> Self {
        Self::new(self.sign(&[purpose.as_bytes(), &[1]]))
    }
}

/// Keys for one purpose. The first signs, and the signatures of all are accepted.
#[derive(Clone)]
pub(crate) struct SigningKeys {
    current: HmacKey,
    others: Vec<HmacKey>,
}

impl SigningKeys {
    pub(crate) fn sign(&self, parts: &[&[u8]]) -> [u8; 32] {
        self.current.sign(parts)
    }

    pub(crate) fn verifies(&self, parts: &[&[u8]], signature: &[u8]) -> bool {
        self.all().any(|key| key.verifies(parts, signature))
    }

    fn all(&self) -> impl Iterator<Item = &HmacKey> {
        std::iter::once(&self.current).chain(&self.others)
    }

    fn derive_keys(&self, purpose: &str) -> Self {
        let others = self.others.iter().map(|key| key.derive_key(purpose)).collect();
        Self { current: self.current.derive_key(purpose), others }
    }
}

/// The random key of a cluster's data. It is never printed.
#[derive(Clone, Copy)]
pub(crate) struct DataKey([u8; 32]);

impl DataKey {
    pub(crate) fn random() -> Self {
        Self(rand::random())
    }
}

/// The decrypted data key.
pub(crate) struct UnwrappedKey {
    pub(crate) key: DataKey,
    /// Whether it was encrypted under the first session key.
    pub(crate) is_current: bool,
    /// The session key under which it was encrypted.
    pub(crate) wrapped_by: Fingerprint,
}

/// The public name of a session key.
pub(crate) type Fingerprint = [u8; 4];

fn fingerprint_of(root: &HmacKey) -> Fingerprint {
    let [a, b, c, d, ..] = root.sign(&[b"tercet fingerprint", &[1]]);
    [a, b, c, d]
}

/// The session keys that the operator has given to this node.
#[derive(Clone)]
pub(crate) struct SessionKeys {
    roots: SigningKeys,
}

impl SessionKeys {
    fn new(current: &str, others: &[&str]) -> Self {
        let others = others.iter().map(|secret| HmacKey::extract(secret.as_bytes())).collect();
        Self { roots: SigningKeys { current: HmacKey::extract(current.as_bytes()), others } }
    }

    /// Reads the keys from `file`, or else takes `env_secret`, the value of [`SECRET_VARIABLE`].
    /// Commas or line breaks separate them. With `--open-registration` they are optional. Errors:
    /// `NoSessionKey`; as [`read_secret`] and [`check_secret`].
    pub(crate) fn read(
        file: Option<&Path>,
        env_secret: Option<String>,
        is_open_registration: bool,
    ) -> Result<Self, SecretError> {
        let (text, origin) = match (file, env_secret) {
            (Some(file), _) => (read_secret(file)?, file.display().to_string()),
            (None, Some(text)) => (text.trim().to_owned(), SECRET_VARIABLE.to_owned()),
            (None, None) if is_open_registration => return Ok(Self::new("", &[])),
            (None, None) => return Err(SecretError::NoSessionKey),
        };

        let secrets: Vec<&str> = text.split([',', '\n']).map(str::trim).collect();
        for secret in &secrets {
            check_secret(secret, &origin)?;
        }

        let (current, others) = secrets.split_first().expect("a split has at least one part");
        Ok(Self::new(current, others))
    }

    /// Encrypts the data key under the first key, which replaces the key `retired`. The result
    /// consists of the nonce, the AES-256-GCM ciphertext with its tag, and `retired`.
    pub(crate) fn wrap(&self, DataKey(key): DataKey, retired: Fingerprint) -> Bytes {
        let nonce: [u8; NONCE_LEN] = rand::random();
        let mut bytes = key.to_vec();
        cipher_of(&self.roots.current)
            .seal_in_place_append_tag(Nonce::assume_unique_for_key(nonce), Aad::empty(), &mut bytes)
            .expect("a key is short");
        [&nonce[..], &bytes, &retired].concat().into()
    }

    /// Whether this node's first key is the one that was replaced last. A node that has missed a
    /// rotation must not undo it.
    pub(crate) fn is_retired_in(&self, wrapped: &[u8]) -> bool {
        wrapped.ends_with(&fingerprint_of(&self.roots.current))
    }

    /// Decrypts the data key. Returns `None` if none of these keys has encrypted it.
    pub(crate) fn unwrap(&self, wrapped: &[u8]) -> Option<UnwrappedKey> {
        let (wrapped, _) = wrapped.split_last_chunk::<{ size_of::<Fingerprint>() }>()?;
        let (nonce, ciphertext) = wrapped.split_first_chunk()?;

        self.roots.all().enumerate().find_map(|(position, root)| {
            let mut bytes = ciphertext.to_vec();
            let nonce = Nonce::assume_unique_for_key(*nonce);
            let key = cipher_of(root).open_in_place(nonce, Aad::empty(), &mut bytes).ok()?;
            Some(UnwrappedKey {
                key: DataKey(*key.first_chunk()?),
                is_current: position == 0,
                wrapped_by: fingerprint_of(root),
            })
        })
    }
}

fn cipher_of(root: &HmacKey) -> LessSafeKey {
    let key = UnboundKey::new(&AES_256_GCM, &root.sign(&[b"tercet data key", &[1]]));
    LessSafeKey::new(key.expect("a hash has 256 bits"))
}

/// The keys of the cluster, by purpose.
#[derive(Clone)]
pub(crate) struct ClusterKeys {
    pub(crate) sessions: SigningKeys,
    pub(crate) passkeys: SigningKeys,
    pub(crate) merchants: HmacKey,
    pub(crate) webhooks: HmacKey,
    pub(crate) orders: HmacKey,
    pub(crate) invitations: HmacKey,
    pub(crate) payment_passwords: HmacKey,
}

impl ClusterKeys {
    pub(crate) fn new(session_keys: &SessionKeys, DataKey(data_key): DataKey) -> Self {
        let root = HmacKey::extract(&data_key);
        Self {
            sessions: session_keys.roots.derive_keys("tercet session tokens"),
            passkeys: session_keys.roots.derive_keys("tercet passkey ceremonies"),
            merchants: root.derive_key("tercet merchants' keys"),
            webhooks: root.derive_key("tercet webhooks"),
            orders: root.derive_key("tercet order ids"),
            invitations: root.derive_key("tercet invitations"),
            payment_passwords: root.derive_key("tercet payment passwords"),
        }
    }

    /// The keys of a cluster that has only this secret.
    #[cfg(test)]
    pub(crate) fn derived_from(secret: &[u8]) -> Self {
        let session_keys = SessionKeys::new(&String::from_utf8_lossy(secret), &[]);
        Self::new(&session_keys, DataKey(HmacKey::extract(secret).sign(&[])))
    }
}

/// Reads a file with a secret, without surrounding white space. Errors: `Unreadable`,
/// `WorldReadable`.
pub(crate) fn read_secret(file: &Path) -> Result<String, SecretError> {
    let unreadable = |source| SecretError::Unreadable { file: file.to_owned(), source };

    let mode = std::fs::metadata(file).map_err(unreadable)?.permissions().mode() & 0o777;
    // The file may be group-readable: secrets are mounted that way for users other than root.
    if mode & 0o007 != 0 {
        return Err(SecretError::WorldReadable { file: file.to_owned(), mode });
    }

    Ok(std::fs::read_to_string(file).map_err(unreadable)?.trim().to_owned())
}

/// Writes a file with a secret that only its owner can read.
#[cfg(test)]
pub(crate) fn write_secret(file: &Path, text: &str) {
    std::fs::write(file, text).expect("the file is written");
    std::fs::set_permissions(file, Permissions::from_mode(0o600)).expect("its mode is set");
}

/// Checks the length of a secret. `origin` names its file or variable. Errors: `TooShort`.
pub(crate) fn check_secret(secret: &str, origin: &str) -> Result<(), SecretError> {
    if secret.len() < MIN_SECRET_BYTES {
        return Err(SecretError::TooShort { origin: origin.to_owned(), bytes: secret.len() });
    }
    Ok(())
}

#[cfg(test)]
mod tests {
    use super::*;

    fn hex(bytes: &[u8]) -> String {
        bytes.iter().map(|byte| format!("{byte:02x}")).collect()
    }

    #[test]
    fn keys_are_derived_with_hkdf_and_differ_by_purpose() {
        // Source: RFC 4231, test case 1: HMAC-SHA256 with a key of 20 bytes 0x0b.
        let mut key = [0; 32];
        key[..20].fill(0x0b);
        assert_eq!(
            hex(&HmacKey::new(key).sign(&[b"Hi ", b"There"])),
            "b0344c61d8db38535ca8afceaf0bf12b881dc200c9833da726e9376c2e32cff7"
        );
        // Source: RFC 5869, test case 3: no salt and no info, the first block.
        let root = HmacKey::new(HmacKey::new([0; 32]).sign(&[&[0x0b; 22]]));
        assert_eq!(
            hex(&root.sign(&[b"", &[1]])),
            "8da4e775a563c18f715f802a063c5a31b8a11f5c5ee1879ec3454e5f3c738d2d"
        );
        let signatures_of = |keys: &ClusterKeys| {
            [&keys.sessions.current, &keys.merchants, &keys.webhooks, &keys.orders]
                .map(|key| key.sign(&[b"the same"]))
        };
        let ours = ClusterKeys::derived_from(b"one");
        let theirs = ClusterKeys::derived_from(b"other");
        let signatures: std::collections::BTreeSet<_> =
            signatures_of(&ours).into_iter().chain(signatures_of(&theirs)).collect();
        assert_eq!(signatures.len(), 8);
        assert!(ours.orders.verifies(&[b"a", b"b"], &ours.orders.sign(&[b"ab"])));
        assert!(!ours.orders.verifies(&[b"ab"], &ours.sessions.sign(&[b"ab"])));
        let id = ours.orders.derive_id(&[b"a"]).to_be_bytes();
        assert_eq!(id, ours.orders.sign(&[b"a"])[..16]);
    }

    #[test]
    fn a_rotation_keeps_the_data_key_and_ends_sessions_only_with_the_old_key() {
        let data_key = DataKey::random();
        let [old, both, new] = [("old", &[][..]), ("new", &["old"]), ("new", &[])]
            .map(|(current, others)| SessionKeys::new(current, others));
        let wrapped = old.wrap(data_key, Fingerprint::default());
        assert!(new.unwrap(&wrapped).is_none() && old.unwrap(&wrapped[1..]).is_none());
        let unwrapped = both.unwrap(&wrapped).expect("it has the old key");
        assert!(!unwrapped.is_current);
        let wrapped = both.wrap(unwrapped.key, unwrapped.wrapped_by);
        assert!(old.is_retired_in(&wrapped) && !both.is_retired_in(&wrapped));
        let unwrapped = new.unwrap(&wrapped).expect("the new key has wrapped it");
        assert!(unwrapped.is_current && unwrapped.key.0 == data_key.0);

        let [old, both, new] = [old, both, new].map(|keys| ClusterKeys::new(&keys, data_key));
        let token = old.sessions.sign(&[]);
        assert!(both.sessions.verifies(&[], &token) && !new.sessions.verifies(&[], &token));
        assert_eq!(old.orders.sign(&[]), new.orders.sign(&[]));
    }

    #[test]
    fn short_missing_or_readable_secret_is_refused_with_instructions() {
        let folder = tempfile::tempdir().expect("a folder can be made");
        let file = folder.path().join("key");
        let valid_secret = "0123456789abcdef0123456789abcdef";
        write_secret(&file, &format!("{valid_secret}\n"));
        let read = |file: Option<&Path>, env_secret: Option<&str>, is_open_registration| {
            SessionKeys::read(file, env_secret.map(str::to_owned), is_open_registration)
                .map_err(|error| error.to_string())
                .map(|keys| ClusterKeys::new(&keys, DataKey::random()).sessions.sign(&[]))
        };
        let expected = Ok(ClusterKeys::derived_from(valid_secret.as_bytes()).sessions.sign(&[]));
        assert_eq!(read(Some(&file), None, false), expected);
        assert_eq!(read(Some(&file), Some("short"), false), expected, "the file has precedence");
        assert_eq!(read(None, Some(valid_secret), false), expected);
        assert!(read(None, None, true).is_ok(), "open registration needs no key");
        for (env_secret, is_open_registration, expected) in [
            (None, false, "there is no session key"),
            (Some(""), false, "has 0 bytes"),
            (Some(""), true, "has 0 bytes"),
            (Some(&valid_secret[1..]), false, "has 31 bytes"),
        ] {
            let error = read(None, env_secret, is_open_registration).expect_err("it is refused");
            assert!(error.contains(expected) && error.contains("openssl rand"), "{error}");
        }
        assert!(read(Some(&folder.path().join("none")), Some(valid_secret), false).is_err());
        std::fs::set_permissions(&file, Permissions::from_mode(0o644)).expect("its mode is set");
        let error = read(Some(&file), None, false).expect_err("the file is readable by all users");
        assert!(error.contains("mode 644"), "{error}");
    }
}
