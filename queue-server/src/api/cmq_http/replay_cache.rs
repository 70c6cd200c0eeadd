//! Signed requests and their responses, kept as long as their signatures are valid.
//!
//! An eavesdropper can replay a request, and Tencent's Python SDK resends one when it loses its
//! connection. Both get the response to the first request, which is applied once. When the cached
//! responses exceed their limit in bytes, the oldest are dropped. The signature of a dropped
//! response stays in the cache, so a repeat of that request is refused.
//!
//! Each node has its own cache. A send or publish that is repeated at another node is still applied
//! once, because it carries an idempotency key, which is replicated.

use std::collections::{BTreeMap, HashMap, VecDeque};
use std::sync::Arc;

use bytes::Bytes;
use parking_lot::Mutex;
use sha2::{Digest as _, Sha256};
use tercet_queue_core::limits::IDEMPOTENCY_WINDOW_S;
use tokio::sync::watch;

/// How much a request's `Timestamp` may differ from the node's clock. Unit: seconds.
pub(super) const MAX_CLOCK_SKEW_S: u64 = 120;
/// How long a signature stays in the cache after it has expired. The time of a request is checked
/// before the lookup, so a replay in the last valid instant must still find its entry.
const EXPIRY_MARGIN_S: u64 = 5;
/// Capacity in signatures. It is divided equally among callers, and one caller gets at most half.
/// It is small in unit tests, which fill it.
const MAX_SIGNATURES: usize = if cfg!(test) { 1 << 12 } else { 1 << 20 };
/// Bytes of the responses in the cache.
const MAX_RESPONSE_BYTES: usize = 64 * 1024 * 1024;

// An idempotency key must be remembered for as long as its request's signature is valid.
const _: () = assert!(2 * MAX_CLOCK_SKEW_S < IDEMPOTENCY_WINDOW_S as u64);

/// Identifies a request.
#[derive(Clone, Debug)]
pub(super) struct RequestKey {
    caller: Arc<str>,
    /// Hash of the caller's id and the signature, which covers the request's nonce and time.
    hash: [u8; 16],
    /// The last second at which the signature is valid.
    until_s: u64,
}

impl RequestKey {
    /// `signature` must be the decoded bytes, because one signature can be encoded in several ways.
    pub(super) fn new(caller: &str, signature: &[u8], timestamp_s: u64) -> Self {
        let digest = Sha256::new().chain_update(caller).chain_update([0]).chain_update(signature);
        let mut hash = [0; 16];
        hash.iter_mut().zip(digest.finalize()).for_each(|(slot, byte)| *slot = byte);
        let until_s = timestamp_s.saturating_add(MAX_CLOCK_SKEW_S);
        Self { caller: caller.into(), hash, until_s }
    }

    /// The idempotency key with which a send or publish is applied once, at any node.
    pub(super) fn idempotency_key(&self) -> String {
        format!("{:032x}", u128::from_be_bytes(self.hash))
    }
}

/// The signed requests of one node, with their responses.
#[derive(Default)]
pub(super) struct ReplayCache(Mutex<CachedRequests>);

#[derive(Default)]
struct CachedRequests {
    requests: HashMap<[u8; 16], CachedRequest>,
    /// Request hashes, by the last second at which their signatures are valid.
    by_expiry: BTreeMap<u64, Vec<[u8; 16]>>,
    /// The number of cached signatures of each caller.
    callers: BTreeMap<Arc<str>, usize>,
    /// Requests with a cached response, oldest first; some may have been removed.
    answered: VecDeque<[u8; 16]>,
    /// The total size of the cached responses.
    bytes: usize,
}

struct CachedRequest {
    caller: Arc<str>,
    response: CachedResponse,
}

#[derive(Clone)]
enum CachedResponse {
    Running(watch::Receiver<Option<Bytes>>),
    Completed(Bytes),
    Dropped,
}

/// The state of a request in the cache.
pub(super) enum Replay {
    /// The request is new and must be run.
    First(PendingRequest),
    /// The request is still running. Its response arrives on this channel.
    InProgress(watch::Receiver<Option<Bytes>>),
    /// The request has ended. The response is `None` if it was dropped from the cache.
    Answered(Option<Bytes>),
    /// The caller has too many signatures in the cache.
    TooMany,
}

/// A request that is running. Dropping it without a response leaves its outcome unknown.
pub(super) struct PendingRequest {
    replay_cache: Arc<ReplayCache>,
    hash: Option<[u8; 16]>,
    response: watch::Sender<Option<Bytes>>,
}

impl ReplayCache {
    /// Looks up a request, and registers it if it is new. A request without a key is always new and
    /// is not cached.
    pub(super) fn begin(self: &Arc<Self>, request_key: Option<RequestKey>, now_s: u64) -> Replay {
        let (response, receiver) = watch::channel(None);
        let pending =
            |hash| Replay::First(PendingRequest { replay_cache: Arc::clone(self), hash, response });
        let Some(RequestKey { caller, hash, until_s }) = request_key else { return pending(None) };
        let mut state = self.0.lock();
        state.remove_expired(now_s);
        if let Some(cached) = state.requests.get(&hash) {
            return match cached.response.clone() {
                CachedResponse::Running(response) => Replay::InProgress(response),
                CachedResponse::Completed(response) => Replay::Answered(Some(response)),
                CachedResponse::Dropped => Replay::Answered(None),
            };
        }
        let share = MAX_SIGNATURES / state.callers.len().max(2);
        let count = state.callers.entry(Arc::clone(&caller)).or_default();
        if *count >= share {
            return Replay::TooMany;
        }
        *count += 1;
        state
            .requests
            .insert(hash, CachedRequest { caller, response: CachedResponse::Running(receiver) });
        state.by_expiry.entry(until_s).or_default().push(hash);
        pending(Some(hash))
    }
}

impl CachedRequests {
    /// Removes signatures that expired more than [`EXPIRY_MARGIN_S`] before the second `now_s`.
    fn remove_expired(&mut self, now_s: u64) {
        let end_s = now_s.saturating_sub(EXPIRY_MARGIN_S);
        while let Some(expired) = self.by_expiry.first_entry().filter(|entry| *entry.key() < end_s)
        {
            for hash in expired.remove() {
                let Some(CachedRequest { caller, response }) = self.requests.remove(&hash) else {
                    continue;
                };
                if let CachedResponse::Completed(response) = response {
                    self.bytes = self.bytes.saturating_sub(response.len());
                }
                if let Some(count) = self.callers.get_mut(&caller) {
                    *count = count.saturating_sub(1);
                    if *count == 0 {
                        self.callers.remove(&caller);
                    }
                }
            }
        }
    }

    fn store_response(&mut self, hash: [u8; 16], response: Bytes) {
        let Some(cached) = self.requests.get_mut(&hash) else { return };
        self.bytes += response.len();
        cached.response = CachedResponse::Completed(response);
        self.answered.push_back(hash);
        while let Some(oldest) = self.answered.front().copied() {
            let response = self.requests.get_mut(&oldest).map(|cached| &mut cached.response);
            match response {
                Some(response @ CachedResponse::Completed(_))
                    if self.bytes > MAX_RESPONSE_BYTES =>
                {
                    if let CachedResponse::Completed(dropped) =
                        std::mem::replace(response, CachedResponse::Dropped)
                    {
                        self.bytes = self.bytes.saturating_sub(dropped.len());
                    }
                }
                Some(CachedResponse::Completed(_)) => return,
                _ => {}
            }
            self.answered.pop_front();
        }
    }
}

impl PendingRequest {
    /// Sends the response to all waiting clients, and caches it.
    pub(super) fn end(mut self, response: &Bytes) {
        self.response.send_replace(Some(response.clone()));
        if let Some(hash) = self.hash.take() {
            self.replay_cache.0.lock().store_response(hash, response.clone());
        }
    }

    /// A channel on which the response arrives.
    pub(super) fn subscribe(&self) -> watch::Receiver<Option<Bytes>> {
        self.response.subscribe()
    }
}

impl Drop for PendingRequest {
    fn drop(&mut self) {
        if let Some(hash) = self.hash.take()
            && let Some(cached) = self.replay_cache.0.lock().requests.get_mut(&hash)
        {
            cached.response = CachedResponse::Dropped;
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const NOW: u64 = 1_700_000_000;

    fn begin(replay_cache: &Arc<ReplayCache>, caller: &str, number: usize, now_s: u64) -> Replay {
        replay_cache.begin(Some(RequestKey::new(caller, &number.to_be_bytes(), NOW)), now_s)
    }

    fn first(replay_cache: &Arc<ReplayCache>, caller: &str, number: usize) -> PendingRequest {
        match begin(replay_cache, caller, number, NOW) {
            Replay::First(pending) => pending,
            _ => panic!("{number} of {caller} is new"),
        }
    }

    #[tokio::test]
    async fn a_repeat_gets_the_first_response_while_the_signature_is_valid() {
        let replay_cache = Arc::new(ReplayCache::default());
        let pending = first(&replay_cache, "a", 1);
        assert!(matches!(begin(&replay_cache, "a", 1, NOW), Replay::InProgress(_)));
        pending.end(&Bytes::from_static(b"yes"));
        let is_yes = |begun| matches!(begun, Replay::Answered(Some(response)) if response == "yes");
        assert!(is_yes(begin(&replay_cache, "a", 1, NOW)));
        assert!(is_yes(begin(&replay_cache, "a", 1, NOW + MAX_CLOCK_SKEW_S)));
        drop(first(&replay_cache, "b", 1));
        assert!(matches!(begin(&replay_cache, "b", 1, NOW), Replay::Answered(None)));
        // The clock can advance between the check of a request's time and its lookup.
        let expired_s = NOW + MAX_CLOCK_SKEW_S + 1;
        assert!(is_yes(begin(&replay_cache, "a", 1, expired_s)));
        let removed_s = expired_s + EXPIRY_MARGIN_S;
        assert!(matches!(begin(&replay_cache, "a", 1, removed_s), Replay::First(_)));
    }

    #[tokio::test]
    async fn a_caller_over_its_share_is_refused_and_takes_nothing_from_others() {
        let replay_cache = Arc::new(ReplayCache::default());
        for number in 0..MAX_SIGNATURES / 2 {
            first(&replay_cache, "greedy", number).end(&Bytes::new());
        }
        assert!(matches!(begin(&replay_cache, "greedy", MAX_SIGNATURES, NOW), Replay::TooMany));
        first(&replay_cache, "modest", 1);
        assert!(matches!(begin(&replay_cache, "greedy", 0, NOW), Replay::Answered(Some(_))));
    }

    #[tokio::test]
    async fn the_oldest_responses_are_evicted_and_their_signatures_kept() {
        let replay_cache = Arc::new(ReplayCache::default());
        for number in 0..3 {
            first(&replay_cache, "a", number).end(&Bytes::from(vec![b'x'; MAX_RESPONSE_BYTES / 2]));
        }
        assert!(matches!(begin(&replay_cache, "a", 0, NOW), Replay::Answered(None)));
        assert!(matches!(begin(&replay_cache, "a", 2, NOW), Replay::Answered(Some(_))));
        assert_eq!(replay_cache.0.lock().bytes, MAX_RESPONSE_BYTES / 2 * 2);
        replay_cache.0.lock().remove_expired(u64::MAX);
        let state = replay_cache.0.lock();
        assert_eq!((state.requests.len(), state.callers.len(), state.bytes), (0, 0, 0));
    }
}
