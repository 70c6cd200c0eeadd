//! AWS Signature Version 4, in the `Authorization` header or presigned in the query string.
//!
//! Source: "Create a signed AWS API request" in the AWS IAM User Guide.

use std::fmt::Write as _;
use std::time::{Duration, UNIX_EPOCH};

use axum::http::request::Parts;
use hmac::{Hmac, KeyInit as _, Mac as _};
use percent_encoding::{AsciiSet, NON_ALPHANUMERIC, utf8_percent_encode};
use sha2::digest::Output;
use sha2::{Digest as _, Sha256};
use subtle::ConstantTimeEq as _;

use super::errors::{SqsError, SqsErrorKind, SqsResult};
use super::request::{FormPairs, parameter};

pub(super) const ALGORITHM: &str = "AWS4-HMAC-SHA256";
/// A signature is valid for this long before and after its timestamp. As at AWS, this applies to
/// presigned URLs too, regardless of `X-Amz-Expires`.
const MAX_CLOCK_SKEW_S: u64 = 15 * 60;

/// The characters that are percent-encoded in a canonical request: all but the unreserved ones.
const ENCODED: &AsciiSet = &NON_ALPHANUMERIC.remove(b'-').remove(b'_').remove(b'.').remove(b'~');
const ENCODED_IN_PATH: &AsciiSet = &ENCODED.remove(b'/');
/// Large enough for the canonical request of an SDK.
const TYPICAL_CANONICAL_BYTES: usize = 512;

/// The SHA-256 of a request's body.
pub(super) type BodyHash = Output<Sha256>;

/// The key that is derived from a secret for one day, region and service.
#[derive(Clone)]
pub(super) struct SigningKey(Hmac<Sha256>);

impl SigningKey {
    fn new(key: &[u8]) -> Self {
        Self(Hmac::new_from_slice(key).expect("HMAC accepts keys of any length"))
    }

    fn sign(&self, text: &str) -> Output<Sha256> {
        self.0.clone().chain_update(text).finalize().into_bytes()
    }
}

/// The parsed, not yet verified signature of a request.
#[derive(Debug)]
pub(super) struct SigV4<'a> {
    /// The key id and the scope.
    pub(super) credential: &'a str,
    pub(super) key_id: &'a str,
    /// The token of a session, or empty.
    pub(super) token: &'a str,
    pub(super) region: &'a str,
    pub(super) service: &'a str,
    /// `date/region/service/aws4_request`.
    scope: &'a str,
    timestamp: &'a str,
    signed_headers: &'a str,
    signature: &'a str,
    is_presigned: bool,
}

/// The value of a header; empty if it is absent or not ASCII.
pub(super) fn header<'a>(parts: &'a Parts, name: &str) -> &'a str {
    parts.headers.get(name).and_then(|value| value.to_str().ok()).unwrap_or_default()
}

/// The first value of an `X-Forwarded-*` header. Each proxy appends a value, so the first describes
/// the client's original request.
pub(super) fn forwarded<'a>(parts: &'a Parts, name: &str) -> &'a str {
    header(parts, name).split(',').next().unwrap_or_default().trim()
}

fn incomplete(message: impl Into<String>) -> SqsError {
    SqsErrorKind::IncompleteSignature.because(message)
}

fn mismatch(message: impl Into<String>) -> SqsError {
    SqsErrorKind::SignatureDoesNotMatch.because(message)
}

impl<'a> SigV4<'a> {
    /// Extracts the signature from a request. Fails with `MissingAuthentication` if there is none,
    /// and with `IncompleteSignature` if it is malformed.
    pub(super) fn parse(parts: &'a Parts, query: &'a FormPairs) -> SqsResult<Self> {
        let authorization = header(parts, "authorization");
        let is_presigned = authorization.is_empty();
        let (algorithm, fields) = if is_presigned {
            let Some(algorithm) = parameter(query, "X-Amz-Algorithm") else {
                return Err(SqsErrorKind::MissingAuthentication
                    .because("Request is missing Authentication Token"));
            };
            (algorithm, "")
        } else {
            authorization.split_once(' ').unwrap_or((authorization, ""))
        };
        if algorithm != ALGORITHM {
            return Err(incomplete(format!("The request must be signed with {ALGORITHM}.")));
        }

        // The header has three fields of the form `name=value`. A presigned URL has them as
        // parameters.
        let mut fields = fields.split(',').flat_map(str::split_ascii_whitespace);
        let fields: [_; 3] = std::array::from_fn(|_| fields.next()?.split_once('='));
        let field = |name: &str| {
            let value = if is_presigned {
                parameter(query, &format!("X-Amz-{name}"))
            } else {
                fields.iter().flatten().find(|(key, _)| *key == name).map(|(_, value)| *value)
            };
            value.ok_or_else(|| incomplete(format!("Authorization requires '{name}' parameter.")))
        };

        let credential = field("Credential")?;
        let (key_id, scope) = credential.split_once('/').unwrap_or_default();
        let mut scope_parts = scope.split('/');
        let [_, Some(region), Some(service), Some("aws4_request"), None] =
            std::array::from_fn(|_| scope_parts.next())
        else {
            return Err(incomplete("Credential must be keyid/date/region/service/aws4_request."));
        };

        let timestamp = if is_presigned { field("Date")? } else { header(parts, "x-amz-date") };
        let signed_headers = field("SignedHeaders")?;
        let signature = field("Signature")?;
        let token = match header(parts, "x-amz-security-token") {
            "" => parameter(query, "X-Amz-Security-Token").unwrap_or_default(),
            token => token,
        };

        Ok(Self {
            credential,
            key_id,
            token,
            region,
            service,
            scope,
            timestamp,
            signed_headers,
            signature,
            is_presigned,
        })
    }

    /// The id under which the key ring looks up the signer: the token of a session, or the id of a
    /// key pair.
    pub(super) const fn signer(&self) -> &'a str {
        if self.token.is_empty() { self.key_id } else { self.token }
    }

    /// Checks the signed headers and the scope, which needs neither the secret nor the body.
    pub(super) fn check_claims(&self, parts: &Parts) -> SqsResult<()> {
        self.signed_s()?;

        // If `x-amz-target` were not signed, an attacker could replace the action of a request.
        let required_headers = [
            ("host", true),
            ("x-amz-date", !self.is_presigned),
            ("x-amz-target", parts.headers.contains_key("x-amz-target")),
        ];
        for (name, is_required) in required_headers {
            if is_required && !self.signed_headers.split(';').any(|signed| signed == name) {
                return Err(incomplete(format!("'{name}' must be a 'SignedHeader'.")));
            }
        }
        // Repeated names could make the canonical request much larger than the request itself.
        if !self.signed_headers.split(';').is_sorted_by(|before, after| before < after) {
            return Err(incomplete("SignedHeaders must be sorted and name each header once."));
        }

        if header(parts, "x-amz-content-sha256") == "UNSIGNED-PAYLOAD" {
            return Err(mismatch("The body must be signed: UNSIGNED-PAYLOAD is not accepted."));
        }
        if !["sqs", "sns", "sts"].contains(&self.service) {
            return Err(mismatch("Credential should be scoped to correct service: 'sqs'."));
        }
        if self.scope.split('/').next() != self.timestamp.get(..8) {
            return Err(mismatch("Date in Credential scope does not match X-Amz-Date."));
        }
        Ok(())
    }

    /// The time of the signature, in seconds since the Unix epoch.
    pub(super) fn signed_s(&self) -> SqsResult<u64> {
        parse_timestamp(self.timestamp).ok_or_else(|| {
            incomplete("X-Amz-Date must be present and have the form yyyymmddThhmmssZ.")
        })
    }

    /// What the client has signed, if it addressed `host`.
    pub(super) fn string_to_sign(
        &self,
        parts: &Parts,
        query: &FormPairs,
        host: &str,
        body_hash: &BodyHash,
    ) -> String {
        let mut text = String::with_capacity(TYPICAL_CANONICAL_BYTES);
        text.extend([parts.method.as_str(), "\n"]);
        text.extend(utf8_percent_encode(parts.uri.path(), ENCODED_IN_PATH));
        text.extend(["\n", &canonical_query(query), "\n"]);
        for name in self.signed_headers.split(';') {
            text.extend([name, ":"]);
            match name {
                "host" => text.push_str(host),
                _ => write_header_values(&mut text, parts, name),
            }
            text.push('\n');
        }
        text.extend(["\n", self.signed_headers, "\n"]);
        let _ = write!(text, "{}", const_hex::display(&body_hash));

        let request_hash = Sha256::digest(&text);
        // The string to sign reuses the buffer of the canonical request.
        text.clear();
        text.extend([ALGORITHM, "\n", self.timestamp, "\n", self.scope, "\n"]);
        let _ = write!(text, "{}", const_hex::display(&request_hash));
        text
    }

    /// Derives the key for this signature's scope.
    pub(super) fn signing_key(&self, secret: &str) -> SigningKey {
        let initial_key = SigningKey::new(format!("AWS4{secret}").as_bytes());
        self.scope.split('/').fold(initial_key, |key, part| SigningKey::new(&key.sign(part)))
    }

    /// Whether `key` gives this signature. The comparison takes constant time.
    pub(super) fn is_signed_with(&self, string_to_sign: &str, key: &SigningKey) -> bool {
        let mut hex = const_hex::Buffer::<32>::new();
        let expected = hex.format(&key.sign(string_to_sign).into());
        expected.as_bytes().ct_eq(self.signature.as_bytes()).into()
    }
}

/// Both times are seconds since the Unix epoch.
pub(super) fn check_time(signed_s: u64, now_s: u64) -> SqsResult<()> {
    if signed_s + MAX_CLOCK_SKEW_S < now_s {
        let [timestamp, limit, now] =
            [signed_s, now_s - MAX_CLOCK_SKEW_S, now_s].map(format_timestamp);
        return Err(mismatch(format!(
            "Signature expired: {timestamp} is now earlier than {limit} ({now} - 15 min.)"
        )));
    }

    if signed_s > now_s + MAX_CLOCK_SKEW_S {
        let [timestamp, limit, now] =
            [signed_s, now_s + MAX_CLOCK_SKEW_S, now_s].map(format_timestamp);
        return Err(mismatch(format!(
            "Signature not yet current: {timestamp} is still later than {limit} ({now} + 15 \
             min.)"
        )));
    }
    Ok(())
}

#[cfg(test)]
pub(super) fn signature_of(string_to_sign: &str, key: &SigningKey) -> String {
    const_hex::encode(key.sign(string_to_sign))
}

/// The parameters of the query without the signature, encoded and sorted.
fn canonical_query(query: &FormPairs) -> String {
    let mut pairs: Vec<(String, String)> = query
        .iter()
        .filter(|(name, _)| name != "X-Amz-Signature")
        .map(|(name, value)| (percent_encode(name), percent_encode(value)))
        .collect();
    pairs.sort_unstable();

    let pairs: Vec<_> = pairs.iter().map(|(name, value)| format!("{name}={value}")).collect();
    pairs.join("&")
}

fn percent_encode(text: &str) -> String {
    utf8_percent_encode(text, ENCODED).to_string()
}

/// Writes the values of a header with commas between them, and with single spaces.
fn write_header_values(text: &mut String, parts: &Parts, name: &str) {
    for (index, value) in parts.headers.get_all(name).iter().enumerate() {
        if index > 0 {
            text.push(',');
        }

        let value = String::from_utf8_lossy(value.as_bytes());
        for (index, word) in value.split_ascii_whitespace().enumerate() {
            if index > 0 {
                text.push(' ');
            }
            text.push_str(word);
        }
    }
}

/// Seconds since the Unix epoch of `yyyymmddThhmmssZ`.
fn parse_timestamp(text: &str) -> Option<u64> {
    // RFC 3339 has the same characters, with separators between them.
    let mut extended = *b"yyyy-mm-ddThh:mm:ssZ";
    let places = extended.iter_mut().filter(|byte| !b"-:".contains(byte));
    for (place, byte) in places.zip(text.as_bytes().first_chunk::<16>()?) {
        *place = *byte;
    }

    let time = humantime::parse_rfc3339(str::from_utf8(&extended).ok()?).ok()?;
    Some(time.duration_since(UNIX_EPOCH).ok()?.as_secs())
}

pub(super) fn format_timestamp(time_s: u64) -> String {
    let time = humantime::format_rfc3339_seconds(UNIX_EPOCH + Duration::from_secs(time_s));
    time.to_string().replace(['-', ':'], "")
}

#[cfg(test)]
mod tests {
    use axum::http::Request;

    use super::super::request::parse_form;
    use super::*;

    const TIMESTAMP: &str = "20260102T030405Z";
    const SIGNED_S: u64 = 1_767_323_045;
    const AUTHORIZATION: &str = "AWS4-HMAC-SHA256 \
        Credential=AKIDlocal/20260102/us-east-1/sqs/aws4_request, \
        SignedHeaders=content-type;host;x-amz-date;x-amz-target, \
        Signature=b4bcd945fae4c872e10ea3379a0b8913e203606c8cdb73643664c9b33428fb09";

    fn post(authorization: &str) -> Parts {
        let request = Request::post("/")
            .header("content-type", "application/x-amz-json-1.0")
            .header("x-amz-date", TIMESTAMP)
            .header("x-amz-target", "AmazonSQS.GetQueueUrl")
            .header("authorization", authorization);
        request.body(()).expect("a request").into_parts().0
    }

    /// The expected values were computed by botocore.
    #[test]
    fn signatures_match_those_of_the_aws_sdk() {
        let presigned = Request::get(
            "/000000000001/q?Action=ReceiveMessage&Version=2012-11-05&\
             MessageAttributeName.1=a%20b&X-Amz-Algorithm=AWS4-HMAC-SHA256&\
             X-Amz-Credential=AKIDlocal%2F20260102%2Fus-east-1%2Fsqs%2Faws4_request&\
             X-Amz-Date=20260102T030405Z&X-Amz-Expires=600&X-Amz-SignedHeaders=host&\
             X-Amz-Signature=70cfc0874d5cca2f63e83fbd0c57621bc520b201b794fe61ab2a144188dddc39",
        );
        let table = [
            (
                post(AUTHORIZATION),
                r#"{"QueueName":"q"}"#,
                "f54054e00542e27cb7551aea34d6c084c7e643b2c4388ee22b15edf750504422",
            ),
            (
                presigned.body(()).expect("a request").into_parts().0,
                "",
                "f395d9984b67d5e0cf79670ed1d37a5ad8ed43b232dc7220eb6eb061e1099019",
            ),
        ];
        for (parts, body, expected) in table {
            let query = parse_form(parts.uri.query().unwrap_or("").as_bytes()).expect("a query");
            let signature = SigV4::parse(&parts, &query).expect("the signature is well-formed");
            assert_eq!(signature.check_claims(&parts), Ok(()));
            let text =
                signature.string_to_sign(&parts, &query, "127.0.0.1:8080", &Sha256::digest(body));
            assert!(text.ends_with(expected), "{text}");
            assert!(signature.is_signed_with(&text, &signature.signing_key("local")));
            assert!(!signature.is_signed_with(&text, &signature.signing_key("other")));
        }
    }

    #[test]
    fn claims_and_the_time_are_checked() {
        use SqsErrorKind::{IncompleteSignature, SignatureDoesNotMatch};
        let check = |authorization: &str, now_s| {
            let (parts, query) = (post(authorization), Vec::new());
            let signature = SigV4::parse(&parts, &query)?;
            signature.check_claims(&parts)?;
            check_time(signature.signed_s()?, now_s)
        };
        for (from, to, expected) in [
            ("us-east-1", "anywhere", None),
            (", ", ",", None),
            ("HMAC", "ECDSA", Some(IncompleteSignature)),
            ("/aws4_request", "", Some(IncompleteSignature)),
            ("Signature=", "S=", Some(IncompleteSignature)),
            (";host", "", Some(IncompleteSignature)),
            (";host", ";host;host", Some(IncompleteSignature)),
            (";x-amz-date", "", Some(IncompleteSignature)),
            (";x-amz-target", "", Some(IncompleteSignature)),
            ("/sqs/", "/s3/", Some(SignatureDoesNotMatch)),
            ("/20260102/", "/20260101/", Some(SignatureDoesNotMatch)),
        ] {
            let checked = check(&AUTHORIZATION.replace(from, to), SIGNED_S);
            assert_eq!(checked.err().map(|error| error.kind), expected, "{from} -> {to}");
        }
        assert_eq!(check(AUTHORIZATION, SIGNED_S + 900), Ok(()));
        assert_eq!(check(AUTHORIZATION, SIGNED_S - 900), Ok(()));
        assert!(check(AUTHORIZATION, SIGNED_S - 901).is_err());
        let expired = "Signature expired: 20260102T030405Z is now earlier than 20260102T030406Z \
                       (20260102T031906Z - 15 min.)";
        assert_eq!(check(AUTHORIZATION, SIGNED_S + 901), Err(mismatch(expired)));
    }
}
