//! The claims of a verified token.

use std::fmt;

use serde_json::{Map, Value};
use tercet_queue_directory::Trust;

use crate::service::Claims;

/// Longer names are truncated in sessions and in the audit log.
const MAX_NAME_CHARS: usize = 255;
/// A session has the claims by which its role trusts it, and as many others as fit into this size.
const MAX_SESSION_CLAIM_BYTES: usize = 1_024;
/// The claims that say that the issuer has verified `email`. Microsoft's Entra ID uses the second.
const EMAIL_PROOFS: [&str; 2] = ["email_verified", "xms_edov"];

/// Who has presented a token, according to its issuer.
#[derive(Clone, Debug)]
pub(crate) struct Identity(pub(super) Map<String, Value>);

impl Identity {
    /// The values of a claim that is a text, or a list of texts. An email address counts only if
    /// the issuer has verified it.
    pub(crate) fn values(&self, claim: &str) -> impl Iterator<Item = &str> + use<'_> {
        let values = match self.0.get(claim) {
            Some(_) if claim == "email" && !self.is_email_verified() => &[],
            Some(Value::Array(values)) => values.as_slice(),
            Some(value) => std::slice::from_ref(value),
            None => &[],
        };
        values.iter().filter_map(Value::as_str)
    }

    fn is_email_verified(&self) -> bool {
        let mut proofs = EMAIL_PROOFS.iter().filter_map(|claim| self.0.get(*claim));
        proofs.any(|proof| *proof == true || proof == "true")
    }

    /// The first value of a claim, or an empty text.
    pub(crate) fn value(&self, claim: &str) -> &str {
        self.values(claim).next().unwrap_or_default()
    }

    /// The name for sessions and the audit log: the verified email address, if there is one.
    /// Otherwise it is the subject, which may be only a number, followed by the name that the
    /// issuer gives.
    pub(super) fn name(&self) -> String {
        let given = ["preferred_username", "email", "name"]
            .iter()
            .find_map(|claim| self.0.get(*claim)?.as_str());
        let name = match (self.values("email").next(), given) {
            (Some(email), _) => email.to_owned(),
            (None, Some(given)) => format!("{} ({given})", self.value("sub")),
            (None, None) => self.value("sub").to_owned(),
        };

        let mut characters = name.chars().filter(|character| !character.is_control());
        let mut shown: String = characters.by_ref().take(MAX_NAME_CHARS).collect();
        if characters.next().is_some() {
            shown.push('…');
        }
        shown
    }

    pub(super) fn is_trusted_by(&self, trust: &Trust) -> bool {
        trust.admits(|claim| self.values(claim))
    }

    /// The claims that a session keeps: those that `trust` requires, and as many others as fit,
    /// because the role may later be changed to trust another claim.
    pub(super) fn claims_for(&self, trust: &Trust) -> Claims {
        let subject = self.values(&trust.claim).find(|value| trust.matches_subject(value));
        let needed = [
            ("iss", &*trust.issuer),
            ("aud", &trust.audience),
            (&trust.claim, subject.unwrap_or_default()),
        ];
        let usual = ["aud", "sub", "email", &trust.claim, "groups"];
        let names = usual.into_iter().chain(self.0.keys().map(String::as_str));
        let others = names.flat_map(|name| self.values(name).map(move |value| (name, value)));

        let mut claims = Claims::new();
        let mut bytes = 0;
        for (position, (name, value)) in needed.into_iter().chain(others).enumerate() {
            let size = serde_json::json!([name, value]).to_string().len();
            let fits = position < needed.len() || bytes + size <= MAX_SESSION_CLAIM_BYTES;
            let is_repeated =
                claims.get(name).is_some_and(|values| values.iter().any(|known| known == value));
            if fits && !is_repeated {
                claims.entry(name.to_owned()).or_default().push(value.to_owned());
                bytes += size;
            }
        }
        claims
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
        assert_eq!(identity.name(), "7 (ann@example.com)");
    }
}
