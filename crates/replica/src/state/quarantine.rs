//! Tracks damaged message bodies until they are repaired from another replica.
//!
//! One damaged disk block must not stop a replica. Each body has a checksum, and the other replicas
//! have copies of it.

use std::collections::BTreeMap;

use parking_lot::Mutex;
use tercet_machine::{BodyRef, StoreFailure};

use super::bodies::BodyIndexEntry;
use crate::limits::MAX_QUARANTINED_BODIES;

/// The damaged bodies of one replica, each with its entry in the body index and its error.
#[derive(Default)]
pub(super) struct Quarantine(Mutex<BTreeMap<BodyRef, (BodyIndexEntry, String)>>);

impl Quarantine {
    pub(super) fn add(&self, body: BodyRef, entry: BodyIndexEntry, failure: &StoreFailure) {
        let mut bodies = self.0.lock();
        // Stores at most one body more than the limit, which is enough to detect an overflow.
        if bodies.len() <= MAX_QUARANTINED_BODIES {
            bodies.entry(body).or_insert_with(|| (entry, failure.0.clone()));
        }
    }

    pub(super) fn list(&self) -> Vec<(BodyRef, String)> {
        self.0.lock().iter().map(|(body, (_, reason))| (*body, reason.clone())).collect()
    }

    /// An error if there is too much damage to repair single bodies.
    pub(super) fn overflow(&self) -> Option<String> {
        let bodies = self.0.lock();
        let (_, reason) =
            bodies.values().next().filter(|_| bodies.len() > MAX_QUARANTINED_BODIES)?;
        Some(format!(
            "more than {MAX_QUARANTINED_BODIES} bodies are damaged, for example: {reason}"
        ))
    }

    /// Whether `bytes` are the original bytes of a damaged body. Returns `None` if the body is not
    /// in quarantine.
    pub(super) fn matches(&self, body: BodyRef, bytes: &[u8]) -> Option<bool> {
        self.0.lock().get(&body).map(|(entry, _)| entry.matches(bytes))
    }

    /// Removes a body that is repaired or deleted.
    pub(super) fn remove(&self, body: BodyRef) {
        self.0.lock().remove(&body);
    }
}
