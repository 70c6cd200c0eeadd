//! Lets `jsonwebtoken` check signatures with `ring`, which the server links anyway. Only algorithms
//! with public keys exist here, so no token can pass an issuer's public key off as a shared secret.

use jsonwebtoken::crypto::{CryptoProvider, JwtVerifier, KeyUtils};
use jsonwebtoken::errors::{ErrorKind, Result};
use jsonwebtoken::signature::{Error, Verifier};
use jsonwebtoken::{Algorithm, AlgorithmFamily, DecodingKey, DecodingKeyKind};
use ring::signature as ring_signature;
use ring::signature::{
    EcdsaVerificationAlgorithm, RsaParameters, RsaPublicKeyComponents, UnparsedPublicKey,
};

static PROVIDER: CryptoProvider = CryptoProvider {
    signer_factory: |_, _| Err(ErrorKind::InvalidAlgorithm.into()),
    verifier_factory: new_verifier,
    key_utils: KeyUtils::new_unimplemented(),
};

/// Must precede the first check of a token. Further calls do nothing.
pub(super) fn install() {
    let _ = PROVIDER.install_default();
}

enum PublicKey {
    Rsa(&'static RsaParameters, RsaPublicKeyComponents<Vec<u8>>),
    Ecdsa(UnparsedPublicKey<Vec<u8>>),
}

struct RingVerifier {
    algorithm: Algorithm,
    key: PublicKey,
}

#[expect(clippy::trivially_copy_pass_by_ref, reason = "the library calls it so")]
fn new_verifier(algorithm: &Algorithm, key: &DecodingKey) -> Result<Box<dyn JwtVerifier>> {
    let key = match algorithm {
        Algorithm::RS256 => rsa(&ring_signature::RSA_PKCS1_2048_8192_SHA256, key),
        Algorithm::RS384 => rsa(&ring_signature::RSA_PKCS1_2048_8192_SHA384, key),
        Algorithm::RS512 => rsa(&ring_signature::RSA_PKCS1_2048_8192_SHA512, key),
        Algorithm::PS256 => rsa(&ring_signature::RSA_PSS_2048_8192_SHA256, key),
        Algorithm::ES256 => ecdsa(&ring_signature::ECDSA_P256_SHA256_FIXED, key),
        Algorithm::ES384 => ecdsa(&ring_signature::ECDSA_P384_SHA384_FIXED, key),
        _ => None,
    };

    let key = key.ok_or(ErrorKind::InvalidAlgorithm)?;
    Ok(Box::new(RingVerifier { algorithm: *algorithm, key }))
}

fn rsa(parameters: &'static RsaParameters, key: &DecodingKey) -> Option<PublicKey> {
    let DecodingKeyKind::RsaModulusExponent { n, e } = key.kind() else { return None };
    // Some issuers write a sign byte, which ring refuses.
    let n = n.strip_prefix(&[0]).unwrap_or(n).to_vec();
    Some(PublicKey::Rsa(parameters, RsaPublicKeyComponents { n, e: e.clone() }))
}

fn ecdsa(curve: &'static EcdsaVerificationAlgorithm, key: &DecodingKey) -> Option<PublicKey> {
    if key.family() != AlgorithmFamily::Ec {
        return None;
    }

    let point = key.try_get_as_bytes().ok()?;
    Some(PublicKey::Ecdsa(UnparsedPublicKey::new(curve, point.to_vec())))
}

impl Verifier<Vec<u8>> for RingVerifier {
    fn verify(&self, message: &[u8], signature: &Vec<u8>) -> std::result::Result<(), Error> {
        let verified = match &self.key {
            PublicKey::Rsa(parameters, key) => key.verify(parameters, message, signature),
            PublicKey::Ecdsa(key) => key.verify(message, signature),
        };
        verified.map_err(|_| Error::new())
    }
}

impl JwtVerifier for RingVerifier {
    fn algorithm(&self) -> Algorithm {
        self.algorithm
    }
}
