//! Signatures of pushes, according to the Standard Webhooks specification, so that subscribers can
//! verify them with its libraries.
//!
//! ```text
//!  webhook-id         the publisher's id or the message id; it is the same when a push is repeated
//!  webhook-timestamp  the time of sending in seconds; subscribers reject old requests
//!  webhook-signature  v1,BASE64(HMAC-SHA256(secret, id "." timestamp "." body)) per secret
//! ```
//!
//! A secret may be bound to a *publisher key*. It then signs only messages that the publisher has
//! signed with that key, so the permission to publish is not enough to cause a signed push. The two
//! are stored as one text, with a space between them. So nobody can remove the key and keep the
//! secret.
//!
//! Source: standardwebhooks.com.

use base64::Engine as _;
use base64::engine::general_purpose::STANDARD;
use hmac::{Hmac, KeyInit as _, Mac as _};
use sha2::Sha256;

/// By the specification, a secret is this prefix followed by the key in Base64.
const PREFIX: &str = "whsec_";

/// A new secret with a random key of 256 bits.
pub(crate) fn generate_secret() -> String {
    format!("{PREFIX}{}", STANDARD.encode(rand::random::<[u8; 32]>()))
}

/// Whether a subscriber may choose this secret. The specification asks for at least 24 bytes.
pub(crate) fn is_valid_secret(secret: &str) -> bool {
    key_of(secret).is_some_and(|key| (24..=32).contains(&key.len()))
}

/// Whether a publisher may choose this key.
pub(crate) fn is_valid_publisher_key(key: &str) -> bool {
    (16..=44).contains(&key.len()) && key.bytes().all(|byte| byte.is_ascii_graphic())
}

/// The stored form of a secret with its publisher key, which may be empty.
pub(crate) fn bind_secret(secret: &str, publisher_key: &str) -> String {
    format!("{secret} {publisher_key}").trim_end().to_owned()
}

/// Whether a stored secret is bound to a publisher key.
pub(crate) fn has_publisher_key(stored: &str) -> bool {
    let (_, publisher_key) = split_secret(stored);
    !publisher_key.is_empty()
}

/// The reverse of [`bind_secret`].
fn split_secret(stored: &str) -> (&str, &str) {
    stored.split_once(' ').unwrap_or((stored, ""))
}

/// Returns the secret in `stored` if it may sign this message. A secret with a publisher key may do
/// so only if `signature` proves that the publisher has signed the id and the body.
pub(super) fn secret_for<'a>(
    stored: &'a str,
    id: &str,
    body: &[u8],
    signature: &str,
) -> Option<&'a str> {
    let (secret, publisher_key) = split_secret(stored);
    if !publisher_key.is_empty() {
        let mac = Hmac::<Sha256>::new_from_slice(publisher_key.as_bytes()).ok()?;
        let mac = mac.chain_update(id).chain_update(".").chain_update(body);
        mac.verify_slice(&STANDARD.decode(signature).ok()?).ok()?;
    }
    Some(secret)
}

fn key_of(secret: &str) -> Option<Vec<u8>> {
    STANDARD.decode(secret.strip_prefix(PREFIX)?).ok()
}

/// The value of the header `webhook-signature`: one signature for each secret. A subscription has
/// two secrets while its secret is being rotated.
pub(super) fn signatures(secrets: &[String], id: &str, timestamp_s: u64, body: &[u8]) -> String {
    let signatures = secrets.iter().filter_map(|secret| signature(secret, id, timestamp_s, body));
    signatures.collect::<Vec<_>>().join(" ")
}

fn signature(secret: &str, id: &str, timestamp_s: u64, body: &[u8]) -> Option<String> {
    let mac = Hmac::<Sha256>::new_from_slice(&key_of(secret)?).ok()?;
    let mac = mac.chain_update(format!("{id}.{timestamp_s}.")).chain_update(body);
    Some(format!("v1,{}", STANDARD.encode(mac.finalize().into_bytes())))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_chosen_secret_has_the_prefix_and_24_to_32_bytes() {
        for (prefix, bytes, expected) in [
            (PREFIX, 24, true),
            (PREFIX, 32, true),
            (PREFIX, 23, false),
            (PREFIX, 33, false),
            ("", 32, false),
        ] {
            let secret = format!("{prefix}{}", STANDARD.encode(vec![7; bytes]));
            assert_eq!(is_valid_secret(&secret), expected, "{secret}");
        }
    }

    #[test]
    fn a_signature_matches_the_sample_of_the_specification() {
        // Source: the sample of the specification's libraries.
        let secret = "whsec_MfKQ9r8GKYqrTwjUPD8ILPZIo2LaLaSw".to_owned();
        let (id, body) = ("msg_p5jXN8AQM9LWM0D4loKWxJek", br#"{"test": 2432232314}"#);
        let signed = |secrets: &[String]| signatures(secrets, id, 1_614_265_330, body);
        let expected = "v1,g0hM9SsE+OTPJTGt/tmIKtSyZlE3uFJELVlNIOLJ1OE=";
        assert_eq!(signed(std::slice::from_ref(&secret)), expected);
        let (first_secret, second_secret) = (generate_secret(), generate_secret());
        assert!(first_secret != second_secret && first_secret.len() == PREFIX.len() + 44);
        let both = signed(&[first_secret, secret]);
        assert!(both.ends_with(&format!(" {expected}")) && both.len() == 2 * expected.len() + 1);
    }
}
