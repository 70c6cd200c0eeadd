//! The RSA key that signs the notifications of SNS, and its certificate.
//!
//! The key is derived from the cluster key. So all nodes have the same one, and no disk or backup
//! holds it. The derivation takes some hundredths of a second, and runs at the first use.
//!
//! The modulus of 2,048 bits has three primes, which makes a signature cheaper. A verifier sees
//! no difference. Source: RFC 8017, section 3. OpenSSL allows as many for this size.

use std::sync::OnceLock;

use bytes::Bytes;
use num_bigint_dig::prime::next_prime;
use rsa::pkcs1::EncodeRsaPublicKey as _;
use rsa::rand_core::OsRng;
use rsa::{BigUint, Pkcs1v15Sign, RsaPrivateKey};
use sha1::Sha1;
use sha2::{Digest as _, Sha256};

const PUBLIC_EXPONENT: u32 = 65_537;
const PRIME_BITS: [usize; 3] = [683, 683, 682];
const HASHES_PER_PRIME: u8 = 3;

/// Its methods block for a millisecond or more.
pub(super) struct Signer {
    seed: [u8; 32],
    /// The name of the certificate's file, in AWS's form.
    pub(super) file: String,
    key: OnceLock<SigningKey>,
    certificate: OnceLock<String>,
}

struct SigningKey {
    private: RsaPrivateKey,
    public_der: Vec<u8>,
}

impl Signer {
    pub(super) fn new(seed: [u8; 32]) -> Self {
        // Verifiers keep a certificate by its name, so another derivation needs another name.
        let name = Sha256::new_with_prefix(seed).chain_update("three primes").finalize();
        let file = format!("SimpleNotificationService-{name:.32x}.pem");
        Self { seed, file, key: OnceLock::new(), certificate: OnceLock::new() }
    }

    /// Signs a hash. Returns `None` unless it has the length of SHA-1 or of SHA-256.
    pub(super) fn sign(&self, hash: &[u8]) -> Option<Bytes> {
        let padding = match hash.len() {
            length if length == Sha1::output_size() => Pkcs1v15Sign::new::<Sha1>(),
            length if length == Sha256::output_size() => Pkcs1v15Sign::new::<Sha256>(),
            _ => return None,
        };
        Some(self.key().sign_hash(padding, hash).into())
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
        self.key.get_or_init(|| {
            // One prime in 65,537 does not fit the exponent.
            let private = (0..u32::MAX).find_map(|attempt| self.derive_key(attempt));
            let private = private.expect("nearly all primes fit");
            let public_der =
                private.to_public_key().to_pkcs1_der().expect("the key is valid").into_vec();
            SigningKey { private, public_der }
        })
    }

    fn derive_key(&self, attempt: u32) -> Option<RsaPrivateKey> {
        let primes = (0..).zip(PRIME_BITS).map(|(number, bits)| self.prime(attempt, number, bits));
        RsaPrivateKey::from_primes(primes.collect(), PUBLIC_EXPONENT.into()).ok()
    }

    fn prime(&self, attempt: u32, number: u8, bits: usize) -> BigUint {
        let hashes = (0..HASHES_PER_PRIME).flat_map(|part| {
            Sha256::new_with_prefix(self.seed)
                .chain_update(attempt.to_be_bytes())
                .chain_update([number, part])
                .finalize()
        });
        let mut bytes: Vec<u8> = hashes.collect();
        // With three leading ones in each prime, the product has all its bits.
        bytes[0] |= 0xe0;
        next_prime(&(BigUint::from_bytes_be(&bytes) >> (8 * bytes.len() - bits)))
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
    use rsa::traits::PublicKeyParts as _;

    use super::*;

    #[test]
    fn another_node_verifies_a_signature_with_the_key_of_the_same_seed() {
        let (signer, other) = (Signer::new([7; 32]), Signer::new([7; 32]));
        assert_eq!(signer.certificate(), other.certificate());
        assert_eq!(signer.key().private.n().bits(), 2_048);
        for (hash, algorithm) in [
            (Sha1::digest("text").to_vec(), &RSA_PKCS1_2048_8192_SHA1_FOR_LEGACY_USE_ONLY),
            (Sha256::digest("text").to_vec(), &RSA_PKCS1_2048_8192_SHA256),
        ] {
            let signature = signer.sign(&hash).expect("it is a hash");
            let key = UnparsedPublicKey::new(algorithm, &other.key().public_der);
            assert!(
                key.verify(b"text", &signature).is_ok() && key.verify(b"next", &signature).is_err()
            );
        }
        assert_eq!(signer.sign(b"no hash"), None);
    }

    /// If the key changes, the name must change too.
    #[test]
    fn the_key_and_its_name_are_as_before() {
        let signer = Signer::new([7; 32]);
        let key = format!("{:.16x}", Sha256::digest(&signer.key().public_der));
        assert_eq!(
            [signer.file, key],
            ["SimpleNotificationService-a1ff3ded65651ef150241310e0452493.pem", "a3fb71581e0cef32"]
        );
    }
}
