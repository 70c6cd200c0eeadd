//! The RSA key that signs the notifications of SNS, and its certificate.
//!
//! The first node that needs the key generates it. It is stored in the directory, sealed like a
//! message.

use bytes::Bytes;
use rand::rngs::SysRng;
use rsa::pkcs1::EncodeRsaPublicKey as _;
use rsa::traits::PrivateKeyParts as _;
use rsa::{BoxedUint, Pkcs1v15Sign, PrivateKey};
use sha1::Sha1;
use sha2::{Digest as _, Sha256};

const KEY_BITS: usize = 2_048;
const PUBLIC_EXPONENT: u32 = 65_537;
const HEXADECIMAL: u32 = 16;

/// An RSA key with its certificate. Its methods block for a millisecond or more.
pub(crate) struct Signer {
    /// The name of the certificate's file, in AWS's form. Verifiers cache a certificate by its
    /// name.
    pub(super) file: String,
    /// Self-signed, in PEM.
    pub(super) certificate: String,
    key: SigningKey,
}

struct SigningKey {
    private: PrivateKey,
    public_der: Vec<u8>,
}

impl Signer {
    /// A new secret key, as the text of its two primes. This blocks for some tenths of a second.
    pub(crate) fn generate_key() -> String {
        let key = PrivateKey::new_with_exp(&mut SysRng, KEY_BITS, PUBLIC_EXPONENT.into());
        let key = key.expect("the size and the exponent are valid");

        let primes: Vec<_> =
            key.primes().iter().map(|prime| prime.to_string_radix_vartime(HEXADECIMAL)).collect();
        primes.join(" ")
    }

    /// Returns `None` unless the text is from [`Self::generate_key`].
    pub(crate) fn of(key: &str) -> Option<Self> {
        let primes =
            key.split(' ').map(|text| BoxedUint::from_str_radix_vartime(text, HEXADECIMAL).ok());
        let private =
            PrivateKey::from_primes(primes.collect::<Option<_>>()?, PUBLIC_EXPONENT.into()).ok()?;

        let public_der = private.to_public_key().to_pkcs1_der().ok()?.into_vec();
        let fingerprint = const_hex::encode(Sha256::digest(&public_der));
        let file = format!("SimpleNotificationService-{fingerprint:.32}.pem");
        let key = SigningKey { private, public_der };

        let mut params = rcgen::CertificateParams::default();
        params.distinguished_name.push(rcgen::DnType::CommonName, "Tercet notifications");
        Some(Self { file, certificate: params.self_signed(&key).ok()?.pem(), key })
    }

    /// Signs a hash. Returns `None` unless it has the length of SHA-1 or of SHA-256.
    pub(super) fn sign(&self, hash: &[u8]) -> Option<Bytes> {
        let padding = match hash.len() {
            length if length == Sha1::output_size() => Pkcs1v15Sign::new::<Sha1>(),
            length if length == Sha256::output_size() => Pkcs1v15Sign::new::<Sha256>(),
            _ => return None,
        };
        Some(self.key.sign_hash(padding, hash).into())
    }
}

impl SigningKey {
    /// The random numbers blind the computation, so that its time does not reveal the key.
    fn sign_hash(&self, padding: Pkcs1v15Sign, hash: &[u8]) -> Vec<u8> {
        self.private.sign_with_rng(&mut SysRng, padding, hash).expect("the hash fits the padding")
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
    fn another_node_verifies_a_signature_with_the_stored_key() {
        let stored = Signer::generate_key();
        let [signer, other] = [(); 2].map(|()| Signer::of(&stored).expect("it is a key"));
        assert_eq!(signer.certificate, other.certificate);
        assert_eq!(signer.key.private.n().bit_width(), 2_048);
        for (hash, algorithm) in [
            (Sha1::digest("text").to_vec(), &RSA_PKCS1_2048_8192_SHA1_FOR_LEGACY_USE_ONLY),
            (Sha256::digest("text").to_vec(), &RSA_PKCS1_2048_8192_SHA256),
        ] {
            let signature = signer.sign(&hash).expect("it is a hash");
            let key = UnparsedPublicKey::new(algorithm, &other.key.public_der);
            assert!(
                key.verify(b"text", &signature).is_ok() && key.verify(b"next", &signature).is_err()
            );
        }
        assert_eq!(signer.sign(b"no hash"), None);
    }
}
