//! The permissions of a [`KeyGrant`] as text, such as `orders*=send,receive`.

use std::fmt;
use std::str::FromStr;

use crate::admin::v1::KeyGrant;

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
        write!(f, "{}={}", self.pattern, given.map(|(name, _)| name).collect::<Vec<_>>().join(","))
    }
}

impl FromStr for KeyGrant {
    type Err = String;

    /// The list of permissions may be empty. The error is a text for the user.
    fn from_str(text: &str) -> Result<Self, String> {
        const NAMES: &str = "read, send, receive, subscribe, operate, manage";
        let (pattern, names) = text
            .split_once('=')
            .ok_or("write PATTERN=PERMISSIONS, such as 'orders*=send,receive'")?;
        let mut grant = Self { pattern: pattern.to_owned(), ..Self::default() };
        for wanted in names.split(',').filter(|_| !names.is_empty()) {
            let found = grant.permissions_mut().into_iter().find(|(name, _)| *name == wanted);
            *found.ok_or_else(|| format!("{wanted:?} is not one of {NAMES}"))?.1 = true;
        }
        Ok(grant)
    }
}
