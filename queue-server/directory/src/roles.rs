//! Roles. A role has grants like a key pair, and is stored as one. But nobody has its secret:
//! whoever shows a token of an issuer that the role trusts gets a short-lived session.

use crate::limits::{MAX_ROLE_NAME_BYTES, MAX_SESSION_S, MAX_TRUST_TEXT_BYTES, MIN_SESSION_S};

/// What precedes the name of a role in its id.
pub const ROLE_PREFIX: &str = "role/";

/// The tokens of OpenID Connect that may assume a role.
#[derive(Clone, Debug, Default, PartialEq, Eq, bilrost::Message)]
pub struct Trust {
    /// The value that the claim `iss` of a token must have.
    #[bilrost(1)]
    pub issuer: String,
    /// A value that the claim `aud` of a token must contain.
    #[bilrost(2)]
    pub audience: String,
    /// The claim that names the subject, such as `sub`, `email` or `groups`.
    #[bilrost(3)]
    pub claim: String,
    /// A value of that claim. One `*` in it stands for any text.
    #[bilrost(4)]
    pub subject: String,
    /// The longest session. Units: seconds.
    #[bilrost(5)]
    pub max_session_s: u32,
}

impl Trust {
    /// Whether all fields are within their limits.
    #[must_use]
    pub fn is_valid(&self) -> bool {
        [&self.issuer, &self.audience, &self.claim, &self.subject]
            .iter()
            .all(|text| is_trust_text(text))
            && self.subject.matches('*').count() <= 1
            && (MIN_SESSION_S..=MAX_SESSION_S).contains(&self.max_session_s)
    }

    /// Whether it trusts a token. `values_of` returns the values of one of its claims.
    pub fn admits<'a, I: Iterator<Item = &'a str>>(&self, values_of: impl Fn(&str) -> I) -> bool {
        values_of("iss").next() == Some(&self.issuer)
            && values_of("aud").any(|audience| audience == self.audience)
            && values_of(&self.claim).any(|value| self.matches_subject(value))
    }

    /// Whether it trusts everybody whom `other` does.
    #[must_use]
    pub fn includes(&self, other: &Self) -> bool {
        self.issuer == other.issuer
            && self.audience == other.audience
            && self.claim == other.claim
            && self.matches_subject(&other.subject)
    }

    /// Whether a value of the claim is trusted.
    #[must_use]
    pub fn matches_subject(&self, value: &str) -> bool {
        match self.subject.split_once('*') {
            Some((start, end)) => value.strip_prefix(start).is_some_and(|rest| rest.ends_with(end)),
            None => value == self.subject,
        }
    }
}

fn is_trust_text(text: &str) -> bool {
    (1..=MAX_TRUST_TEXT_BYTES).contains(&text.len()) && !text.contains(char::is_control)
}

/// Whether `id` is `role/` and a name that IAM would accept.
pub(crate) fn is_role_id(id: &str) -> bool {
    let Some(name) = id.strip_prefix(ROLE_PREFIX) else { return false };
    (1..=MAX_ROLE_NAME_BYTES).contains(&name.len())
        && name.bytes().all(|byte| byte.is_ascii_alphanumeric() || b"+=,.@_-".contains(&byte))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_star_stands_for_any_text_between_its_neighbours() {
        for (subject, value, is_match) in [
            ("system:serviceaccount:shop:*", "system:serviceaccount:shop:web", true),
            ("system:serviceaccount:shop:*", "system:serviceaccount:shop2:web", false),
            ("*@example.com", "ann@example.com", true),
            ("*@example.com", "ann@example.com.evil", false),
            ("ab*ba", "aba", false),
            ("ann", "anne", false),
        ] {
            let trust = Trust { subject: subject.to_owned(), ..Trust::default() };
            assert_eq!(trust.matches_subject(value), is_match, "{subject} {value}");
        }
    }
}
