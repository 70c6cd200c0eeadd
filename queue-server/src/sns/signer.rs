//! The RSA key that signs the notifications of SNS, and its certificate.
//!
//! The key is derived from the cluster key. So all nodes have the same one, and no disk or backup
//! holds it. The derivation takes about a tenth of a second, and runs at the first use.

use std::num::NonZeroUsize;
use std::sync::OnceLock;

use base64::Engine as _;
use base64::prelude::BASE64_STANDARD;
use lru::LruCache;
use num_bigint_dig::prime::next_prime;
use parking_lot::Mutex;
use rsa::pkcs1::EncodeRsaPublicKey as _;
use rsa::rand_core::OsRng;
use rsa::{BigUint, Pkcs1v15Sign, RsaPrivateKey};
use sha1::Sha1;
use sha2::{Digest as _, Sha256};

const PUBLIC_EXPONENT: u32 = 65_537;
/// A prime has 1024 bits.
const HASHES_PER_PRIME: u8 = 4;
/// The subscribers of a topic get the same signature, and a repeated delivery does too. An entry
/// takes about 500 bytes.
const CACHED_SIGNATURES: NonZeroUsize = NonZeroUsize::new(8_192).expect("it is not 0");

/// Its methods block for a millisecond or more.
pub(super) struct Signer {
    seed: [u8; 32],
    /// The name of the certificate's file, in AWS's form.
    pub(super) file: String,
    key: OnceLock<SigningKey>,
    certificate: OnceLock<String>,
    /// Signatures by the hash that they sign.
    signatures: Mutex<LruCache<Vec<u8>, String>>,
}

struct SigningKey {
    private: RsaPrivateKey,
    public_der: Vec<u8>,
}

impl Signer {
    pub(super) fn new(seed: [u8; 32]) -> Self {
        let file = format!("SimpleNotificationService-{:.32x}.pem", Sha256::digest(seed));
        let signatures = Mutex::new(LruCache::sparse(CACHED_SIGNATURES));
        Self { seed, file, key: OnceLock::new(), certificate: OnceLock::new(), signatures }
    }

    /// The signature in Base64, with SHA-256 or else SHA-1.
    pub(super) fn sign(&self, text: &str, is_sha256: bool) -> String {
        let (padding, hash) = if is_sha256 {
            (Pkcs1v15Sign::new::<Sha256>(), Sha256::digest(text).to_vec())
        } else {
            (Pkcs1v15Sign::new::<Sha1>(), Sha1::digest(text).to_vec())
        };
        if let Some(signature) = self.signatures.lock().get(&hash) {
            return signature.clone();
        }
        let signature = BASE64_STANDARD.encode(self.key().sign_hash(padding, &hash));
        self.signatures.lock().put(hash, signature.clone());
        signature
    }

    /// The self-signed certificate, in PEM.
    pub(super) fn certificate(&self) -> &str {
        self.certificate.get_or_init(|| {
            let mut params = rcgen::CertificateParams::default();
            params.distinguished_name.push(rcgen::DnType::CommonName, "Tercet notifications");
            params.self_signed(self.key()).expect("the parameters are valid").pem()
        })
    }

    fn key(&self) -> &SigningKey {
        let prime = |number: u32| {
            let hash = |part| {
                Sha256::new_with_prefix(self.seed)
                    .chain_update(number.to_be_bytes())
                    .chain_update([part])
                    .finalize()
            };
            let mut bytes: Vec<u8> = (0..HASHES_PER_PRIME).flat_map(hash).collect();
            // With two leading ones, the product has all its bits.
            bytes[0] |= 0xc0;
            next_prime(&BigUint::from_bytes_be(&bytes))
        };
        self.key.get_or_init(|| {
            // One prime in 65,537 does not fit the exponent.
            let attempt = |n| {
                RsaPrivateKey::from_p_q(prime(2 * n), prime(2 * n + 1), PUBLIC_EXPONENT.into()).ok()
            };
            let private = (0..u32::MAX / 2).find_map(attempt).expect("nearly all primes fit");
            let public_der =
                private.to_public_key().to_pkcs1_der().expect("the key is valid").into_vec();
            SigningKey { private, public_der }
        })
    }
}

impl SigningKey {
    /// The random numbers blind the computation, so that its time does not reveal the key.
    fn sign_hash(&self, padding: Pkcs1v15Sign, hash: &[u8]) -> Vec<u8> {
        self.private.sign_with_rng(&mut OsRng, padding, hash).expect("the hash fits the padding")
    }
}

impl rcgen::PublicKeyData for SigningKey {
    fn der_bytes(&self) -> &[u8] {
        &self.public_der
    }

    fn algorithm(&self) -> &'static rcgen::SignatureAlgorithm {
        &rcgen::PKCS_RSA_SHA256
    }
}

impl rcgen::SigningKey for SigningKey {
    fn sign(&self, message: &[u8]) -> Result<Vec<u8>, rcgen::Error> {
        Ok(self.sign_hash(Pkcs1v15Sign::new::<Sha256>(), &Sha256::digest(message)))
    }
}

#[cfg(test)]
mod tests {
    use ring::signature::{
        RSA_PKCS1_2048_8192_SHA1_FOR_LEGACY_USE_ONLY, RSA_PKCS1_2048_8192_SHA256, UnparsedPublicKey,
    };

    use super::*;

    #[test]
    fn another_node_verifies_a_signature_with_the_key_of_the_same_seed() {
        let (signer, other) = (Signer::new([7; 32]), Signer::new([7; 32]));
        assert_eq!(signer.certificate(), other.certificate());
        for (is_sha256, algorithm) in [
            (false, &RSA_PKCS1_2048_8192_SHA1_FOR_LEGACY_USE_ONLY),
            (true, &RSA_PKCS1_2048_8192_SHA256),
        ] {
            let signature = BASE64_STANDARD.decode(signer.sign("text", is_sha256)).expect("Base64");
            let key = UnparsedPublicKey::new(algorithm, &other.key().public_der);
            assert!(
                key.verify(b"text", &signature).is_ok() && key.verify(b"next", &signature).is_err()
            );
        }
    }
}
