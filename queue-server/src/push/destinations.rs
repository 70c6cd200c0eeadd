//! The hosts and networks to which the subscriptions of a team may push, as its quotas list them.

use std::net::IpAddr;

use ipnet::IpNet;
use tercet_queue_directory::limits::MAX_PUSH_DESTINATIONS;

/// A host name has at most 253 characters.
const MAX_HOST_BYTES: usize = 253;

/// One entry of a list.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord)]
enum Destination {
    /// A name in lower case.
    Host(String),
    /// The names that end with this text, which begins with a dot.
    Domain(String),
    Network(IpNet),
}

impl Destination {
    fn parse(text: &str) -> Option<Self> {
        if let Ok(network) = text.parse() {
            return Some(Self::Network(network));
        }
        if let Ok(address) = text.parse::<IpAddr>() {
            return Some(Self::Network(address.into()));
        }

        let name = text.strip_prefix("*.").unwrap_or(text).to_ascii_lowercase();
        let has_valid_bytes =
            name.bytes().all(|byte| byte.is_ascii_alphanumeric() || b"-._".contains(&byte));
        if !has_valid_bytes || !(1..=MAX_HOST_BYTES).contains(&name.len()) {
            return None;
        }

        if text.starts_with('*') {
            Some(Self::Domain(format!(".{name}")))
        } else {
            Some(Self::Host(name))
        }
    }

    /// Whether this entry allows `host` at `address`. Without an address, whether it could.
    fn allows(&self, host: &str, address: Option<IpAddr>) -> bool {
        match self {
            Self::Host(name) => host.eq_ignore_ascii_case(name),
            Self::Domain(end) => host.to_ascii_lowercase().ends_with(end),
            Self::Network(network) => address.is_none_or(|it| network.contains(&it.to_canonical())),
        }
    }
}

/// Why the list of a quota is invalid.
#[derive(Debug, thiserror::Error)]
pub(crate) enum InvalidDestinations {
    #[error("a quota lists at most {MAX_PUSH_DESTINATIONS} hosts and networks")]
    TooMany,
    #[error("{0:.300?} is not a host, *.DOMAIN, an address or a network")]
    Malformed(String),
}

/// Checks the push destinations of a quota. Fails if there are too many, or if one is malformed.
pub(crate) fn check_destinations(entries: &[String]) -> Result<(), InvalidDestinations> {
    if entries.len() > MAX_PUSH_DESTINATIONS {
        return Err(InvalidDestinations::TooMany);
    }

    match entries.iter().find(|entry| Destination::parse(entry).is_none()) {
        Some(entry) => Err(InvalidDestinations::Malformed(entry.clone())),
        None => Ok(()),
    }
}

/// The lists of all quotas of a subscriber. Each must allow a push.
#[derive(Clone, Debug, Default, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) struct Destinations {
    lists: Vec<Vec<Destination>>,
    /// Whether what they list may be a private address.
    pub(super) may_be_private: bool,
}

impl Destinations {
    pub(crate) fn new<'a>(lists: impl Iterator<Item = &'a [String]>) -> Self {
        let lists: Vec<_> = lists
            .map(|list| list.iter().filter_map(|it| Destination::parse(it)).collect())
            .collect();
        Self { may_be_private: !lists.is_empty(), lists }
    }

    /// The destinations that both `self` and `other` allow.
    pub(crate) fn limited_by(mut self, other: Self) -> Self {
        self.lists.extend(other.lists);
        self
    }

    /// Whether an operator has given a list, even an empty one.
    pub(super) const fn are_listed(&self) -> bool {
        !self.lists.is_empty()
    }

    /// Whether a push to `host` at `address` is allowed. If the address is not known yet, returns
    /// whether some address would be allowed.
    pub(super) fn allow(&self, host: &str, address: Option<IpAddr>) -> bool {
        self.lists.iter().all(|list| list.iter().any(|entry| entry.allows(host, address)))
    }

    /// Whether pushes to a URL may be allowed, as far as one can tell without a name server.
    pub(crate) fn may_allow(&self, url: &str) -> bool {
        let uri = url.parse::<http::Uri>().unwrap_or_default();
        let host = uri.host().unwrap_or_default().trim_matches(['[', ']']);
        self.allow(host, host.parse().ok())
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn each_list_must_name_the_host_or_its_address() {
        let list = ["hooks.example.com", "*.shop.example", "10.1.0.0/16"].map(str::to_owned);
        let destinations = Destinations::new([&list[..]].into_iter());
        for (host, address, is_allowed) in [
            ("Hooks.example.com", "10.9.0.1", true),
            ("a.shop.example", "192.0.2.1", true),
            ("evilshop.example", "192.0.2.1", false),
            ("other.example", "10.1.2.3", true),
            ("other.example", "::ffff:10.1.2.3", true),
            ("other.example", "10.2.0.1", false),
        ] {
            assert_eq!(
                destinations.allow(host, address.parse().ok()),
                is_allowed,
                "{host} {address}"
            );
        }
        assert!(!destinations.may_allow("http://hooks.example.com@10.2.0.1/"));
        assert!(
            !Destinations::new([&list[..], &[]].into_iter()).may_allow("https://hooks.example.com")
        );
        assert!(Destinations::default().may_allow("https://anywhere.example"));
        assert!(check_destinations(&["https://hooks.example.com".to_owned()]).is_err());
    }
}
