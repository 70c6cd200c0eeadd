//! The claims of a verified token.

use std::fmt;

use serde_json::{Map, Value};
use tercet_queue_directory::Trust;

/// Longer names are cut in sessions and in the audit log.
const MAX_NAME_CHARS: usize = 255;

/// Who has shown a token, according to its issuer.
#[derive(Clone, Debug)]
pub(crate) struct Identity(pub(super) Map<String, Value>);

impl Identity {
    /// The values of a claim that is a text, or a list of texts. An email address counts only if the issuer
    /// has verified it.
    pub(crate) fn values(&self, claim: &str) -> impl Iterator<Item = &str> {
        let is_verified =
            self.0.get("email_verified").is_some_and(|it| *it == true || it == "true");
        let value = self.0.get(claim).filter(|_| claim != "email" || is_verified);
        let values = value.map(|it| it.as_array().map_or(std::slice::from_ref(it), Vec::as_slice));
        values.into_iter().flatten().filter_map(Value::as_str)
    }

    /// The first value of a claim, or an empty text.
    pub(crate) fn value(&self, claim: &str) -> &str {
        self.values(claim).next().unwrap_or_default()
    }

    /// The email address of a person, or else the subject.
    pub(super) fn name(&self) -> String {
        let name = self.values("email").next().unwrap_or_else(|| self.value("sub"));
        name.chars().filter(|it| !it.is_control()).take(MAX_NAME_CHARS).collect()
    }

    pub(super) fn is_trusted_by(&self, trust: &Trust) -> bool {
        self.value("iss") == trust.issuer
            && self.values("aud").any(|audience| audience == trust.audience)
            && self.values(&trust.claim).any(|value| trust.matches_subject(value))
    }
}

impl fmt::Display for Identity {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let audience = self.values("aud").take(4).collect::<Vec<_>>().join(" ");
        let is_unverified = self.0.contains_key("email") && self.value("email").is_empty();
        let email = if is_unverified { ", email not verified by the issuer" } else { "" };
        write!(f, "{} (issuer {}, audience {audience:.255}{email})", self.name(), self.value("iss"))
    }
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::*;

    #[test]
    fn a_role_needs_the_issuer_the_audience_and_the_subject() {
        let claims = json!({
            "iss": "i", "aud": ["a", "b"], "sub": "7", "groups": ["dev", "ops"], "email": "ann@example.com",
        });
        let identity = Identity(claims.as_object().cloned().unwrap_or_default());
        for (issuer, audience, claim, subject, is_trusted) in [
            ("i", "b", "sub", "7", true),
            ("i", "a", "groups", "ops", true),
            ("j", "a", "sub", "7", false),
            ("i", "c", "sub", "7", false),
            ("i", "a", "sub", "8", false),
            ("i", "a", "name", "*", false),
            ("i", "a", "email", "*@example.com", false),
        ] {
            let [issuer, audience, claim, subject] =
                [issuer, audience, claim, subject].map(str::to_owned);
            let trust = Trust { issuer, audience, claim, subject, max_session_s: 60 };
            assert_eq!(identity.is_trusted_by(&trust), is_trusted, "{trust:?}");
        }
    }
}
