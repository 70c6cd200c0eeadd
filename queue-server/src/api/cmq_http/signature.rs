//! Signatures, version 1: an HMAC over a request's parameters, host and path with the secret of a
//! key pair.
//!
//! Source: CMQ documentation 406/5906, and the behaviour of Tencent's SDKs
//! (`docs/decisions/protocols.md`).

use std::fmt::Write as _;

use base64::Engine as _;
use base64::engine::general_purpose::STANDARD;
use hmac::{Hmac, KeyInit as _, Mac as _};
use sha1::Sha1;
use sha2::Sha256;

use super::form::Parameter;

const SIGNATURE: &str = "Signature";

/// The parts of a request that its signature covers.
pub(super) struct Signed<'a> {
    pub(super) method: &'a str,
    /// The Host header, with the port.
    pub(super) host: &'a str,
    pub(super) path: &'a str,
    pub(super) pairs: &'a [Parameter],
}

impl Signed<'_> {
    /// Returns the request's signature if `secret` has produced it.
    pub(super) fn verify(&self, secret: &str) -> Option<Vec<u8>> {
        // A plus sign that a client did not encode arrives as a space.
        let signature = STANDARD.decode(self.value(SIGNATURE)?.replace(' ', "+")).ok()?;
        let is_sha256 = self.value("SignatureMethod") == Some("HmacSHA256");
        if is_valid_hmac(secret, &self.text(true), &signature, is_sha256) {
            return Some(signature);
        }

        // In a POST, the Python and PHP SDKs do not sign values that begin with '@', which once
        // marked a file upload. So the signature is also checked without those values.
        let has_at_values =
            self.method == "POST" && self.pairs.iter().any(|(_, value)| value.starts_with('@'));
        if has_at_values && is_valid_hmac(secret, &self.text(false), &signature, is_sha256) {
            return Some(signature);
        }
        None
    }

    fn value(&self, name: &str) -> Option<&str> {
        self.pairs.iter().find(|(key, _)| key == name).map(|(_, value)| value.as_str())
    }

    /// The text that the client has signed: method, host, path and the sorted parameters.
    fn text(&self, includes_at_values: bool) -> String {
        let mut pairs: Vec<&Parameter> = self
            .pairs
            .iter()
            .filter(|(name, value)| {
                name != SIGNATURE && (includes_at_values || !value.starts_with('@'))
            })
            .collect();
        pairs.sort_by_key(|(name, _)| name.as_bytes());

        let mut text = format!("{}{}{}?", self.method, self.host, self.path);
        for (index, (name, value)) in pairs.into_iter().enumerate() {
            let separator = if index == 0 { "" } else { "&" };
            // Writing to a String cannot fail.
            let _ = write!(text, "{separator}{}={value}", name.replace('_', "."));
        }
        text
    }
}

/// Whether `signature` is the HMAC of `text` with `secret`. The hash is SHA-256 or SHA-1.
pub(crate) fn is_valid_hmac(secret: &str, text: &str, signature: &[u8], is_sha256: bool) -> bool {
    let key = secret.as_bytes();
    // An HMAC takes keys of any length.
    if is_sha256 {
        Hmac::<Sha256>::new_from_slice(key)
            .is_ok_and(|mac| mac.chain_update(text).verify_slice(signature).is_ok())
    } else {
        Hmac::<Sha1>::new_from_slice(key)
            .is_ok_and(|mac| mac.chain_update(text).verify_slice(signature).is_ok())
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const SENT: &str = "Action=SendMessage&Nonce=2889712707386595659&RequestClient=SDK_Python_1.3&SecretId=AKIDx\
                        &Timestamp=1534154812&delaySeconds=0&msgBody=hello world&queueName=q1";

    fn check(method: &str, path: &str, query: &str, signature: &str, key: &str) -> bool {
        let mut pairs =
            super::super::form::parse(query.as_bytes(), b"").expect("the sample is well formed");
        pairs.push((SIGNATURE.to_owned(), signature.to_owned()));
        let signed = Signed { method, host: "127.0.0.1:8080", path, pairs: &pairs };
        signed.verify(key).is_some()
    }

    /// The signature of a text, by SHA-1.
    fn sign(text: &str) -> String {
        let mac = Hmac::<Sha1>::new_from_slice(b"key")
            .expect("a key of any length")
            .chain_update(text.as_bytes());
        STANDARD.encode(mac.finalize().into_bytes())
    }

    #[test]
    fn sdk_test_vectors_verify_and_modified_requests_do_not() {
        let sha1 = format!("{SENT}&SignatureMethod=HmacSHA1");
        let sha256 = format!("{SENT}&SignatureMethod=HmacSHA256");
        let (short, long) =
            ("FrZwOhIr9A1sqMVzTMHSrbr+LKc=", "ZjOYrxQiIKcyVU47bzOiiiSnBkzcF+8DoQwJtvOdQyM=");
        let path = "/v2/index.php";
        let table = [
            ("POST", path, sha1.as_str(), short, "key", true),
            ("POST", path, &sha1, "FrZwOhIr9A1sqMVzTMHSrbr LKc=", "key", true),
            ("POST", path, &sha256, long, "key", true),
            ("GET", path, &sha1, short, "key", false),
            ("POST", "/", &sha1, short, "key", false),
            ("POST", path, &sha1, short, "keys", false),
            ("POST", path, &sha1, long, "key", false),
            ("POST", path, &sha1, "", "key", false),
            ("POST", path, &sha1, "?", "key", false),
            ("POST", path, &sha1.replace("q1", "q2"), short, "key", false),
        ];
        for (method, path, query, signature, key, expected) in table {
            assert_eq!(
                check(method, path, query, signature, key),
                expected,
                "{method} {path} {signature} {key}"
            );
        }
    }

    #[test]
    fn the_signed_text_follows_the_quirks_of_the_sdks() {
        let post = "POST127.0.0.1:8080/?Action=S&a.b=1&m.1=x&m.10=y&m.2=z";
        let full = "POST127.0.0.1:8080/?Action=S&body=@home";
        let without_body = "POST127.0.0.1:8080/?Action=S";
        let get = "GET127.0.0.1:8080/?Action=S";
        let table = [
            ("POST", "m.10=y&a_b=1&m.2=z&Action=S&m.1=x", post, true),
            ("POST", "Action=S&body=@home", full, true),
            ("POST", "Action=S&body=@home", without_body, true),
            ("GET", "Action=S&body=@home", get, false),
            ("POST", "Action=S&body=home", without_body, false),
        ];
        for (method, query, text, expected) in table {
            assert_eq!(check(method, "/", query, &sign(text), "key"), expected, "{method} {query}");
        }
    }
}
