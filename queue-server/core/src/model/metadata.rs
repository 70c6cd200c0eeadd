//! The metadata of a queue: key-value pairs that clients store with it, such as tags and policies.
//! The state machine does not interpret them.

use std::collections::BTreeMap;
use std::sync::Arc;

use tercet_machine::Count as _;

use crate::limits::{MAX_METADATA_BYTES_PER_QUEUE, MAX_METADATA_KEY_BYTES, MAX_METADATA_KEYS};

/// Keys and their values. The map is behind an `Arc`, because the attributes of a queue are cloned
/// for every receive.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Metadata {
    entries: Arc<BTreeMap<String, String>>,
    bytes: usize,
}

impl From<BTreeMap<String, String>> for Metadata {
    fn from(entries: BTreeMap<String, String>) -> Self {
        let bytes = entries.iter().map(|(key, value)| key.len().plus(value.len())).sum();
        Self { entries: Arc::new(entries), bytes }
    }
}

tercet_machine::proxied!(
    Metadata as BTreeMap<String, String>,
    General,
    |metadata| metadata.entries().clone(),
    |entries| Some(entries.into())
);

impl Metadata {
    /// The keys and their values.
    #[must_use]
    pub fn entries(&self) -> &BTreeMap<String, String> {
        &self.entries
    }

    /// The bytes of all keys and values.
    pub(crate) const fn bytes(&self) -> usize {
        self.bytes
    }

    pub(crate) fn is_valid(&self) -> bool {
        self.entries.len() <= MAX_METADATA_KEYS
            && self.bytes <= MAX_METADATA_BYTES_PER_QUEUE
            && self.entries.keys().all(|key| (1..=MAX_METADATA_KEY_BYTES).contains(&key.len()))
    }

    /// Whether the keys have the expected values. A missing key has the empty value.
    pub(crate) fn matches(&self, expected: &BTreeMap<String, String>) -> bool {
        expected
            .iter()
            .all(|(key, value)| self.entries.get(key).map_or("", String::as_str) == value)
    }

    /// This metadata with `changes` applied. A value of `None` removes its key.
    pub(crate) fn changed(&self, changes: BTreeMap<String, Option<String>>) -> Self {
        let mut entries = self.entries().clone();
        for (key, value) in changes {
            match value {
                Some(value) => entries.insert(key, value),
                None => entries.remove(&key),
            };
        }
        entries.into()
    }
}
