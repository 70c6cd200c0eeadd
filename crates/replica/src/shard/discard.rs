//! Makes room for a snapshot that does not fit beside the outdated or damaged copy that it
//! replaces.
//!
//! ```text
//!  no room ─> would it fit without the old copy? ─> the other voters verify theirs ─> discard the old one
//! ```
//! The replica keeps its vote, its members and the entries that it has not applied. So it goes on
//! voting as before, and is halted like one with damaged rows (see `halt`).
//!
//! Invariant: rows are discarded only after a majority without this replica has verified copies
//! that are at least as new. A replica that may discard its own copy does not verify it for a peer.

use std::sync::Arc;
use std::time::Duration;

use futures::future::join_all;
use tercet_machine::{Layout as _, Machine, ShardId};
use tercet_runtime::{run_blocking, run_in_place};
use tokio::time::{Instant, sleep};

use super::errors::ShardError;
use super::handle::RaftGroup;
use super::peer_queries::hello_at;
use super::removal::membership_of_leader;
use crate::limits::SNAPSHOT_CHUNK_BYTES;
use crate::net::{ConnectionClass, Request};
use crate::raft_types::StoredMembership;

/// The timeout for a peer to verify its copy. The time to read the copy at
/// [`MIN_VERIFY_BYTES_PER_S`] is added.
const VERIFY_TIMEOUT: Duration = Duration::from_secs(60);
const MIN_VERIFY_BYTES_PER_S: u64 = 4 * 1024 * 1024;

/// The bytes that a snapshot may take once this replica's rows are gone, and the log has shrunk to
/// the bodies of the other shards.
pub(super) fn room_without_rows<M: Machine>(shard: &RaftGroup<M>) -> u64 {
    let rows = &shard.0.state.rows;
    let own = rows.footprint();
    let space = shard.0.state.metadata.volume.space();
    let log = &shard.0.log;

    // Entries that are not applied yet cannot be purged. Segments are deleted oldest first, so all
    // later segments stay too.
    let applied = *shard.0.state.applied_index.borrow();
    let mut kept_bytes = rows.live_log_bytes().saturating_sub(own.live_log_bytes);
    while kept_bytes < log.shared_bytes()
        && log.last_index_before_tail(kept_bytes, u64::MAX) > Some(applied)
    {
        kept_bytes += space.segment_bytes();
    }

    space.snapshot_room_without(own.file_bytes, log.shared_bytes().saturating_sub(kept_bytes))
}

/// Whether discarding the rows would let this replica take a snapshot of this size.
pub(super) fn would_help<M: Machine>(shard: &RaftGroup<M>, snapshot_bytes: u64) -> bool {
    let state = &shard.0.state;
    // The directory is small, and each call needs it.
    if shard.0.id == ShardId::DIRECTORY || state.rows.is_discarded() {
        return false;
    }
    // Without rows, a replica starts only if it knows of another member.
    if state.position.lock().membership.nodes().count() < 2 {
        return false;
    }
    // A replica that halted on a panic or on an entry of a newer release may be unable to load the
    // snapshot, so it keeps its rows.
    if shard.is_halted() && !shard.is_damaged() {
        return false;
    }

    snapshot_bytes <= room_without_rows(shard)
}

/// Fails unless a majority without this replica verifies copies that include the entry `applied`.
pub(super) async fn verify_other_copies<M: Machine>(
    shard: &RaftGroup<M>,
    applied: u64,
    snapshot_bytes: u64,
) -> Result<(), ShardError> {
    let members = membership_of_leader(shard).await.ok_or(ShardError::NoLeader)?;
    let mut peers = Vec::new();
    for (node, member) in members.nodes() {
        if *node != shard.0.node && members.voter_ids().any(|voter| voter == *node) {
            shard.0.transport.register_peer(*node, &member.addr);
            peers.push((*node, member.addr.as_str()));
        }
    }

    // A verification reads the whole copy, so it is not started unless a majority can succeed.
    let peers = with_entry(shard, peers, applied).await;
    check_majority(&members, &peers)?;

    let time_limit = VERIFY_TIMEOUT + Duration::from_secs(snapshot_bytes / MIN_VERIFY_BYTES_PER_S);
    let verifications = peers.into_iter().map(|(node, address)| async move {
        let index = verify_peer_copy(shard, node, address, time_limit).await?;
        if index < applied {
            return None;
        }
        Some((node, address))
    });
    let verified = join_all(verifications).await.into_iter().flatten().collect();

    // A peer that finished early may have died while the others were still verifying.
    check_majority(&members, &with_entry(shard, verified, applied).await)
}

/// Asks a peer to verify its copy. Returns the applied index of that copy, or `None` if the peer
/// fails.
async fn verify_peer_copy<M: Machine>(
    shard: &RaftGroup<M>,
    node: u64,
    address: &str,
    time_limit: Duration,
) -> Option<u64> {
    let sent = shard.call_peer(ConnectionClass::Snapshot, address, Request::VerifyCopy, time_limit);

    match sent.await {
        Ok(response) => u64::from_bytes(&response).ok(),
        Err(error) => {
            tracing::warn!(
                shard = shard.0.id.0,
                node = shard.describe(node),
                %error,
                "a peer cannot verify its copy"
            );
            None
        }
    }
}

/// Returns the peers that answer now, know of no damage, and have applied the entry `index`.
async fn with_entry<'a, M: Machine>(
    shard: &RaftGroup<M>,
    peers: Vec<(u64, &'a str)>,
    index: u64,
) -> Vec<(u64, &'a str)> {
    let mut found = Vec::new();
    for (node, address) in peers {
        let Some(hello) = hello_at(shard, address).await else { continue };
        if hello.applied >= index && !hello.is_damaged {
            found.push((node, address));
        }
    }
    found
}

fn check_majority(members: &StoredMembership, peers: &[(u64, &str)]) -> Result<(), ShardError> {
    for voters in members.membership().get_joint_config() {
        let verified_voters = peers.iter().filter(|(node, _)| voters.contains(node)).count();
        if verified_voters <= voters.len() / 2 {
            return Err(ShardError::Snapshot(
                "no majority of the other replicas has a verified copy",
            ));
        }
    }
    Ok(())
}

/// Reads all rows and bodies as for a snapshot, which verifies them. Returns their applied index.
pub(super) async fn verify_own_copy<M: Machine>(shard: &RaftGroup<M>) -> Result<u64, ShardError> {
    let rows = Arc::clone(&shard.0.state.rows);
    let (position, snapshot) = run_blocking(move || rows.checkpoint()).await??;
    let reader = run_blocking(move || snapshot.open()).await??;

    for file in &reader.files {
        let mut offset = 0;
        while offset < file.bytes {
            let began = Instant::now();
            let chunk_bytes =
                run_in_place(|| reader.read(&file.name, offset, SNAPSHOT_CHUNK_BYTES))?.len();
            offset += chunk_bytes as u64;

            // Throttle to half of the disk's time, so that clients are still served.
            sleep(began.elapsed()).await;
        }
    }

    shard.check_intact()?;
    Ok(position.applied.map_or(0, |id| id.index))
}
