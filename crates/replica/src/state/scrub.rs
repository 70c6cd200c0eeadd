//! Scrubbing of message bodies: reads them in the background, to find damage while other replicas
//! still have the bytes.
//!
//! Bodies in the log are part of its entries, which the log scrubs itself. For each damaged entry
//! the bodies in it are checked, and the damaged ones are quarantined (listed for repair from
//! another replica). Bodies in the store are read, so that RocksDB verifies its checksums. Damage
//! there stops the replica, as it does when a normal read finds it.

use std::collections::BTreeSet;

use rocksdb::{DB, ReadOptions};
use tercet_machine::StoreFailure;

use super::bodies::decode_body_ref;
use super::body_index;
use super::body_relocation::read_log_body;
use super::engine::StoreScrubStep;
use super::quarantine::Quarantine;
use super::tables::{BODIES, failed, family};
use crate::log::ShardLog;

/// Checks the bodies in these entries of the log.
pub(super) fn scrub_log_entries(
    db: &DB,
    log: &ShardLog,
    entries: &BTreeSet<u64>,
    quarantine: &Quarantine,
) -> Result<(), StoreFailure> {
    // The buffer may still have the bytes that the disk has lost.
    log.clear_read_buffer();
    body_index::visit(db, &mut |body, entry| {
        if entries.contains(&entry.location.index)
            && let Err(failure) = read_log_body(log, body, &entry)
            && body_index::find(db, body)?.is_some()
        {
            quarantine.add(body, entry, &failure);
        }
        Ok(())
    })
}

/// Reads about `max_bytes` of the bodies in the store, from body `from` on.
pub(super) fn scrub_stored(
    db: &DB,
    from: u64,
    max_bytes: u64,
) -> Result<StoreScrubStep, StoreFailure> {
    let mut options = ReadOptions::default();
    options.fill_cache(false);
    // Each step uses a new iterator, because a long-lived one would pin deleted files and memory.
    let mut bodies = db.raw_iterator_cf_opt(family(db, BODIES)?, options);
    let mut step = StoreScrubStep::default();
    bodies.seek(from.to_be_bytes());
    while let Some((key, value)) = bodies.item() {
        if step.bytes >= max_bytes {
            step.next = Some(decode_body_ref(key)?.0);
            break;
        }
        step.bytes += (key.len() + value.len()) as u64;
        bodies.next();
    }
    bodies.status().map_err(failed)?;
    Ok(step)
}
