//! Tracks damaged message bodies until they are repaired from another replica.
//!
//! One damaged disk block must not stop a replica. Each body has a checksum, and the other replicas
//! have copies of it.

use std::collections::BTreeMap;

use parking_lot::Mutex;
use tercet_machine::{BodyRef, StoreFailure};

use super::bodies::BodyIndexEntry;
use crate::limits::MAX_QUARANTINED_BODIES;

/// The damaged bodies of one replica.
#[derive(Default)]
pub(super) struct Quarantine(Mutex<BTreeMap<BodyRef, DamagedBody>>);

struct DamagedBody {
    /// Its entry in the body index, which has the checksum of the original bytes.
    entry: BodyIndexEntry,
    /// The error of the read that has found the damage.
    reason: String,
}

impl Quarantine {
    pub(super) fn add(&self, body: BodyRef, entry: BodyIndexEntry, failure: &StoreFailure) {
        let mut bodies = self.0.lock();
        // Stores at most one body more than the limit, which is enough to detect an overflow.
        if bodies.len() <= MAX_QUARANTINED_BODIES {
            bodies
                .entry(body)
                .or_insert_with(|| DamagedBody { entry, reason: failure.message.clone() });
        }
    }

    pub(super) fn list(&self) -> Vec<(BodyRef, String)> {
        self.0.lock().iter().map(|(body, damaged)| (*body, damaged.reason.clone())).collect()
    }

    /// Describes the damage if there is too much of it to repair the bodies one by one.
    pub(super) fn overflow(&self) -> Option<String> {
        let bodies = self.0.lock();
        if bodies.len() <= MAX_QUARANTINED_BODIES {
            return None;
        }

        let reason = &bodies.values().next()?.reason;
        Some(format!(
            "more than {MAX_QUARANTINED_BODIES} bodies are damaged, for example: {reason}"
        ))
    }

    /// Whether `bytes` are the original bytes of a damaged body. Returns `None` if the body is not
    /// in quarantine.
    pub(super) fn matches(&self, body: BodyRef, bytes: &[u8]) -> Option<bool> {
        self.0.lock().get(&body).map(|damaged| damaged.entry.matches(bytes))
    }

    /// Removes a body that is repaired or deleted.
    pub(super) fn remove(&self, body: BodyRef) {
        self.0.lock().remove(&body);
    }
}
