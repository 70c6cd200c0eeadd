//! Repairs damaged bodies (the payloads of queue messages) and damaged log entries with copies from
//! the other members. The quarantine is the list of bodies that wait for a repair.
//!
//! ```text
//!  wrong checksum ─> quarantine ─> fetch from a peer ─> check against the stored checksum ─> store
//! ```
//! A damaged entry is fetched at once when Raft reads it, either to apply it or to send it to a
//! follower.
//!
//! A leader that cannot repair a body transfers its leadership. A replica stops if all other
//! members have lacked the body for [`REPAIR_TIMEOUT`]. While another member is down, the replica
//! keeps waiting, and shows the damage in its status.

use std::collections::BTreeMap;
use std::sync::atomic::Ordering;
use std::sync::{Arc, Weak};
use std::time::Duration;

use bytes::Bytes;
use futures::future::{BoxFuture, join_all};
use tercet_machine::{BodyRef, Machine, Reader, ShardId};
use tercet_runtime::run_in_place;
use tokio::time::Instant;

use super::handle::RaftGroup;
use super::peer_queries::hello_members;
use super::retention::{flush, stop};
use super::status::ShardControl as _;
use crate::codec;
use crate::limits::{MAX_BODY_BYTES, MAX_MESSAGE_BYTES, MAX_REPAIRS_AT_ONCE};
use crate::log::RemoteLog;
use crate::net::{ConnectionClass, Request, Transport, call};
use crate::raft_types::Entry;
use crate::state::AppliedState;

/// How long a replica tries to repair a body or an entry that no member has.
const REPAIR_TIMEOUT: Duration = Duration::from_secs(10);
/// The pause between two attempts.
const RETRY_PAUSE: Duration = Duration::from_millis(100);
/// The timeout for one body from one peer.
const FETCH_BODY_TIMEOUT: Duration = Duration::from_millis(500);
/// The timeout for one entry, which may be large.
const FETCH_ENTRY_TIMEOUT: Duration = Duration::from_secs(2);

/// The result of fetching one body from the other members.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum FetchResult {
    /// A member sent the right bytes, and they are stored.
    Repaired,
    /// All other members answered, and none of them has the body.
    Missing,
    /// A member that may have the body did not answer, or its copy could not be stored.
    Unknown,
}

/// Whether no other member has any data: each is a learner that still waits for its snapshot.
fn is_only_copy<M: Machine>(shard: &RaftGroup<M>) -> bool {
    let status = shard.status();
    let mut others = status.members.iter().filter(|member| member.node != shard.0.node);
    status.voters == [shard.0.node] && others.all(|member| member.matched.unwrap_or(0) == 0)
}

/// Halts a replica with latent damage, so that it asks for a snapshot. It does so only if another
/// voter knows of no damage and has applied the entry `index`. Each replica records its own damage
/// before it asks the others, so if all are damaged, the last one to notice keeps serving.
async fn halt_if_another_is_intact<M: Machine>(shard: &RaftGroup<M>, index: u64) {
    let voters = shard.status().voters;
    for (node, hello) in hello_members(shard).await {
        if voters.contains(&node) && hello.is_some_and(|it| !it.is_damaged && it.applied >= index) {
            shard.0.state.rows.escalate_latent_damage();
        }
    }
}

/// Runs on every replica, and repairs the bodies in quarantine.
pub(super) async fn run<M: Machine>(shard: RaftGroup<M>) {
    let mut missing_since: Option<Instant> = None;
    let mut transferred_at: Option<Instant> = None;
    let mut cursor = 0_usize;
    let mut is_repairing = false;
    let mut applied_at_last_tick = 0;

    loop {
        let pause = async {
            if is_repairing {
                tokio::time::sleep(RETRY_PAUSE).await;
            } else {
                shard.0.ticker.tick().await;
            }
        };
        tokio::select! {
            () = pause => {}
            () = shard.wait_closed() => return,
        }
        if shard.0.proposals.is_closed() || shard.0.leadership.has_failed(&shard.0.raft) {
            return;
        }

        if shard.0.state.rows.latent_damage().is_some() && !shard.is_damaged() {
            halt_if_another_is_intact(&shard, applied_at_last_tick).await;
        }
        applied_at_last_tick = *shard.0.state.applied_index.borrow();

        let damaged = shard.0.state.rows.quarantine();
        is_repairing = !damaged.is_empty();
        let Some((_, reason)) = damaged.first() else {
            missing_since = None;
            continue;
        };
        if shard.0.state.recovery().is_recovered && is_only_copy(&shard) {
            drop_damaged_bodies(&shard, reason);
            continue;
        }

        // Round robin, so that unavailable bodies do not block the others.
        let from = cursor % damaged.len();
        let count = MAX_REPAIRS_AT_ONCE.min(damaged.len());
        let bodies: Vec<BodyRef> =
            damaged.iter().cycle().skip(from).take(count).map(|(body, _)| *body).collect();
        cursor = from + count;

        let fetched = join_all(bodies.iter().map(|body| repair_body(&shard, *body))).await;
        let repaired = fetched.iter().filter(|fetched| **fetched == FetchResult::Repaired).count();
        if repaired > 0 {
            shard.0.state.metadata.repairs.fetch_add(repaired as u64, Ordering::Relaxed);
            tracing::warn!(
                shard = shard.0.id.0,
                repaired,
                reason,
                "repaired damaged bodies from a peer"
            );
            // The flushed rows still point to the damaged bytes in the log. Without a new flush, a
            // crash would undo the repair.
            flush(&shard).await;
        }

        if !fetched.contains(&FetchResult::Missing) {
            missing_since = None;
        } else if let Some(since) = missing_since {
            if since.elapsed() > REPAIR_TIMEOUT && is_any_still_missing(&shard, &bodies, &fetched) {
                return stop(&shard, &format!("{reason}; no member has it")).await;
            }
        } else if has_caught_up(&shard).await {
            missing_since = Some(Instant::now());
        }

        // The next leader may be damaged too, so transfers must be rare.
        let may_transfer = transferred_at.is_none_or(|at| at.elapsed() > REPAIR_TIMEOUT);
        if repaired == 0 && may_transfer && shard.is_leader() {
            transferred_at = Some(Instant::now());
            tracing::error!(shard = shard.0.id.0, reason, "damaged: transferring the leadership");
            // A failed transfer is retried later, unless the replica has stopped by then.
            let _ = shard.transfer_leader(None).await;
        }
    }
}

/// Gives up the damaged bodies of the only replica that is left after a recovery.
fn drop_damaged_bodies<M: Machine>(shard: &RaftGroup<M>, reason: &str) {
    match run_in_place(|| shard.0.state.drop_damaged_bodies()) {
        Ok(count) => tracing::error!(
            shard = shard.0.id.0,
            count,
            reason,
            "bodies are damaged, and no other replica is left; they are lost"
        ),
        Err(error) => tracing::warn!(shard = shard.0.id.0, %error, "cannot drop damaged bodies"),
    }
}

/// Whether this replica has applied all committed entries. A replica that lags or is halted may
/// still need a body that the other members have already deleted. That is no reason to stop it.
async fn has_caught_up<M: Machine>(shard: &RaftGroup<M>) -> bool {
    shard.halted().is_none() && shard.read_via_leader(REPAIR_TIMEOUT, |_| ()).await.is_ok()
}

/// Whether a body that no member has is still in quarantine.
fn is_any_still_missing<M: Machine>(
    shard: &RaftGroup<M>,
    bodies: &[BodyRef],
    fetched: &[FetchResult],
) -> bool {
    let quarantined = shard.0.state.rows.quarantine();
    bodies.iter().zip(fetched).any(|(body, fetched)| {
        *fetched == FetchResult::Missing && quarantined.iter().any(|(other, _)| other == body)
    })
}

/// Tries the other members until one sends the right bytes.
async fn repair_body<M: Machine>(shard: &RaftGroup<M>, body: BodyRef) -> FetchResult {
    let mut outcome = FetchResult::Missing;
    for (_, address) in shard.members().into_iter().filter(|(node, _)| *node != shard.0.node) {
        let request = Request::Body { body };
        let sent = shard.call_peer(ConnectionClass::Bulk, &address, request, FETCH_BODY_TIMEOUT);
        let Ok(response) = sent.await else {
            outcome = FetchResult::Unknown;
            continue;
        };

        let Some(bytes) = read_optional_bytes(response, MAX_BODY_BYTES) else { continue };
        match shard.0.state.rows.repair(body, &bytes) {
            Ok(true) => return FetchResult::Repaired,
            Ok(false) => tracing::warn!(
                shard = shard.0.id.0,
                body = body.0,
                address,
                "a peer sent a body with the wrong checksum"
            ),
            Err(failure) => {
                tracing::error!(shard = shard.0.id.0, %failure, "cannot store a repaired body");
                outcome = FetchResult::Unknown;
            }
        }
    }
    outcome
}

/// Decodes the bytes that a peer sent. Returns `None` if the peer does not have them, or the
/// response is invalid.
fn read_optional_bytes(response: Bytes, max_bytes: usize) -> Option<Bytes> {
    let mut input = Reader::new(response);
    let is_present = input.bool().ok()?;
    if !is_present {
        return None;
    }

    input.bytes().ok().filter(|bytes| bytes.len() <= max_bytes)
}

/// Fetches damaged log entries from the other members.
pub(super) struct PeerLogReader<M: Machine> {
    pub id: ShardId,
    pub node: u64,
    /// Weak, because the state owns the log that owns this.
    pub state: Weak<AppliedState<M>>,
    /// The nodes that this one was started with. They are used until a membership has been applied.
    pub seed_nodes: BTreeMap<u64, String>,
    pub transport: Arc<dyn Transport>,
}

impl<M: Machine> PeerLogReader<M> {
    fn addresses(&self) -> Vec<String> {
        let applied = self.state.upgrade().map(|state| state.position.lock().membership.clone());
        let members = match applied {
            Some(membership) if membership.nodes().next().is_some() => {
                membership.nodes().map(|(node, member)| (*node, member.addr.clone())).collect()
            }
            _ => self.seed_nodes.clone(),
        };

        members
            .into_iter()
            .filter(|(node, _)| *node != self.node)
            .map(|(_, address)| address)
            .collect()
    }

    async fn fetch_from(&self, address: &str, index: u64) -> Option<Entry> {
        let request = Request::Entry { index }.encode(self.id);
        let response =
            call(&*self.transport, ConnectionClass::Bulk, address, request, FETCH_ENTRY_TIMEOUT)
                .await
                .ok()?;

        let entry = codec::read_entry(&read_optional_bytes(response, MAX_MESSAGE_BYTES)?).ok()?;
        if entry.log_id.index == index { Some(entry) } else { None }
    }
}

impl<M: Machine> RemoteLog for PeerLogReader<M> {
    fn fetch(&self, index: u64) -> BoxFuture<'_, Option<Entry>> {
        Box::pin(async move {
            let until = Instant::now() + REPAIR_TIMEOUT;
            while Instant::now() < until {
                for address in self.addresses() {
                    if let Some(entry) = self.fetch_from(&address, index).await {
                        tracing::warn!(
                            shard = self.id.0,
                            index,
                            address,
                            "fetched a damaged entry from a peer"
                        );
                        return Some(entry);
                    }
                }
                tokio::time::sleep(RETRY_PAUSE).await;
            }
            None
        })
    }
}
