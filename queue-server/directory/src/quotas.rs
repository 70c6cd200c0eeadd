//! Quotas: limits for all queues and topics with names that match a pattern.
//!
//! The directory enforces the number of queues. The other limits span shards, so the leaders of the
//! shards enforce them before they propose a command.

use std::collections::BTreeMap;

use tercet_machine::{Layout as _, LoadError, RowSource, Rows, Tagged, key_with_name, scan_kind};
use tercet_queue_core::is_pattern;

use crate::command::DirectoryRefusal;
use crate::limits::{MAX_PUSH_DESTINATIONS, MAX_QUOTAS};

/// The first byte of the row key of a quota.
const ROW: u8 = 0x25;

/// The limits for a pattern. `None` is no limit.
#[derive(Clone, Debug, Default, PartialEq, Eq, bilrost::Message)]
pub struct Quota {
    /// A name, or a prefix followed by `*`.
    #[bilrost(1)]
    pub pattern: String,
    /// The number of queues with names that match the pattern.
    #[bilrost(2)]
    pub max_queues: Option<u64>,
    /// Bytes of the stored messages, each with
    /// [`tercet_queue_core::limits::MESSAGE_OVERHEAD_BYTES`].
    #[bilrost(3)]
    pub max_stored_bytes: Option<u64>,
    /// Messages that are sent or published in a second.
    #[bilrost(4)]
    pub max_sends_per_s: Option<u64>,
    /// The hosts and networks to which its subscriptions may push. The server interprets them.
    #[bilrost(tag(5), encoding(packed))]
    pub push_to: Option<Vec<String>>,
}

impl Tagged for Quota {}

/// All quotas, by their patterns.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub(crate) struct Quotas(BTreeMap<String, Quota>);

impl Quotas {
    pub(crate) fn load(rows: &dyn RowSource) -> Result<Self, LoadError> {
        let mut quotas = BTreeMap::new();
        scan_kind(rows, ROW, &mut |_, value| {
            let quota = Quota::from_bytes(value)?;
            quotas.insert(quota.pattern.clone(), quota);
            Ok(())
        })?;
        Ok(Self(quotas))
    }

    pub(crate) fn all(&self) -> impl Iterator<Item = &Quota> {
        self.0.values()
    }

    /// Creates or replaces a quota. Refuses: `QuotaInvalid`.
    pub(crate) fn set(&mut self, quota: Quota, rows: &mut Rows) -> Result<(), DirectoryRefusal> {
        let is_one_too_many = self.0.len() >= MAX_QUOTAS && !self.0.contains_key(&quota.pattern);
        let has_too_many_destinations =
            quota.push_to.as_ref().is_some_and(|list| list.len() > MAX_PUSH_DESTINATIONS);
        if !is_pattern(&quota.pattern) || is_one_too_many || has_too_many_destinations {
            return Err(DirectoryRefusal::QuotaInvalid);
        }

        rows.put(key_with_name(ROW, &quota.pattern), quota.to_bytes());
        self.0.insert(quota.pattern.clone(), quota);
        Ok(())
    }

    /// Refuses: `QuotaMissing`.
    pub(crate) fn delete(
        &mut self,
        pattern: &str,
        rows: &mut Rows,
    ) -> Result<(), DirectoryRefusal> {
        self.0.remove(pattern).ok_or(DirectoryRefusal::QuotaMissing)?;
        rows.delete(key_with_name(ROW, pattern));
        Ok(())
    }
}
