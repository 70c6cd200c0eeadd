//! The permissions of a [`KeyGrant`] as text, such as `orders*=send,receive`.

use std::fmt;
use std::str::FromStr;

use crate::admin::v1::KeyGrant;

/// Why a text is not a grant.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
pub enum GrantError {
    /// It has no `=`.
    #[error("write PATTERN=PERMISSIONS, such as 'orders*=send,receive'")]
    Malformed,
    /// It names a permission that does not exist.
    #[error("{0:?} is not one of read, send, receive, subscribe, operate, manage")]
    UnknownPermission(String),
}

impl KeyGrant {
    fn permissions_mut(&mut self) -> [(&'static str, &mut bool); 6] {
        [
            ("read", &mut self.read),
            ("send", &mut self.send),
            ("receive", &mut self.receive),
            ("subscribe", &mut self.subscribe),
            ("operate", &mut self.operate),
            ("manage", &mut self.manage),
        ]
    }
}

impl fmt::Display for KeyGrant {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let mut grant = self.clone();
        let given = grant.permissions_mut().into_iter().filter(|(_, is_given)| **is_given);
        let names: Vec<_> = given.map(|(name, _)| name).collect();
        write!(f, "{}={}", self.pattern, names.join(","))
    }
}

impl FromStr for KeyGrant {
    type Err = GrantError;

    /// The list of permissions may be empty.
    fn from_str(text: &str) -> Result<Self, GrantError> {
        let (pattern, names) = text.split_once('=').ok_or(GrantError::Malformed)?;
        let mut grant = Self { pattern: pattern.to_owned(), ..Self::default() };
        if names.is_empty() {
            return Ok(grant);
        }

        for wanted in names.split(',') {
            let found = grant.permissions_mut().into_iter().find(|(name, _)| *name == wanted);
            let Some((_, is_given)) = found else {
                return Err(GrantError::UnknownPermission(wanted.to_owned()));
            };
            *is_given = true;
        }
        Ok(grant)
    }
}
