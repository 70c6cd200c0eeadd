//! Caches those results of opening a packet that can never change: a user's share, and the refusal
//! of a packet that has ended (sold out or expired). A request that hits the cache needs no entry
//! in the Raft log.
//!
//! A popular packet gets hundreds of opens within a second. All but the first few are refused, and
//! these refusals are final. The cache is not replicated; after a miss, the open goes through the
//! log.

use std::collections::{BTreeMap, BTreeSet, VecDeque};

use redpacket_types::{PacketId, UserId};

use crate::claim::Credit;
use crate::limits::{MAX_CACHED_CLAIMS, MAX_CACHED_PACKETS};
use crate::refusal::Refusal;

/// A final result of an open.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum CachedResult {
    /// The user has this share.
    Claimed(Credit),
    /// The packet has ended, and the user has no share.
    Ended(Refusal),
}

/// A map with a maximum size. The oldest entries are removed first.
#[derive(Debug)]
struct BoundedMap<K, V> {
    entries: BTreeMap<K, V>,
    /// The keys in the order of their insertion.
    keys: VecDeque<K>,
    capacity: usize,
}

impl<K: Ord + Copy, V> BoundedMap<K, V> {
    const fn new(capacity: usize) -> Self {
        Self { entries: BTreeMap::new(), keys: VecDeque::new(), capacity }
    }

    fn insert(&mut self, key: K, value: V) {
        if self.entries.insert(key, value).is_some() {
            return;
        }

        self.keys.push_back(key);
        if self.entries.len() > self.capacity
            && let Some(oldest) = self.keys.pop_front()
        {
            self.entries.remove(&oldest);
        }
    }
}

#[derive(Debug)]
struct EndedPacket {
    refusal: Refusal,
    /// The users with a share. The refusal does not apply to them.
    claimants: BTreeSet<UserId>,
}

/// Final results of opens.
#[derive(Debug)]
pub struct ResultCache {
    ended: BoundedMap<PacketId, EndedPacket>,
    claims: BoundedMap<(PacketId, UserId), Credit>,
}

impl Default for ResultCache {
    fn default() -> Self {
        Self::new(MAX_CACHED_PACKETS, MAX_CACHED_CLAIMS)
    }
}

impl ResultCache {
    /// A cache for at most `max_packets` ended packets and `max_claims` claims.
    #[must_use]
    pub const fn new(max_packets: usize, max_claims: usize) -> Self {
        Self { ended: BoundedMap::new(max_packets), claims: BoundedMap::new(max_claims) }
    }

    /// The final result of an open of `packet` by `user`, if it is known.
    ///
    /// Invariant: a user with a share is never refused.
    #[must_use]
    pub fn get(&self, packet: PacketId, user: UserId) -> Option<CachedResult> {
        if let Some(credit) = self.claims.entries.get(&(packet, user)) {
            return Some(CachedResult::Claimed(*credit));
        }

        let ended = self.ended.entries.get(&packet)?;
        if ended.claimants.contains(&user) {
            return None;
        }
        Some(CachedResult::Ended(ended.refusal))
    }

    /// Adds the share of a committed open.
    pub fn insert_claim(&mut self, credit: &Credit) {
        self.claims.insert((credit.packet, credit.user), *credit);
    }

    /// Adds an ended packet if `refusal` is final, and otherwise does nothing. `claimants` are all
    /// users with a share. The caller must read them after it got the refusal: an earlier list
    /// could miss a user, and the cache would then refuse a user that has a share.
    pub fn insert_ended(
        &mut self,
        packet: PacketId,
        refusal: Refusal,
        claimants: impl IntoIterator<Item = UserId>,
    ) {
        if refusal.is_final() {
            let claimants = claimants.into_iter().collect();
            self.ended.insert(packet, EndedPacket { refusal, claimants });
        }
    }
}
