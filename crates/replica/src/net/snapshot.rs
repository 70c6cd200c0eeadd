//! Snapshot transfers between nodes, in three steps.
//!
//! The sender offers a list of files, and the receiver answers how many bytes of each file it
//! already has from an earlier attempt. Then the sender sends the remaining bytes in chunks.
//! Finally it requests the installation.

use std::time::Duration;

use bytes::Bytes;
use openraft::errors::{NetworkError, StreamingError, Unreachable};
use openraft::raft::SnapshotResponse;
use tercet_machine::{Layout as _, ShardId, Writer};
use tercet_runtime::{run_blocking, run_in_place};
use tokio::sync::watch;
use tokio::time::{Instant, sleep, timeout};

use super::message::{
    Request, read_install_response, read_snapshot_progress, write_snapshot_progress,
};
use super::peer_identity::PeerIdentity;
use super::transport::{ConnectionClass, Transport, TransportError, call};
use crate::limits::{PURGE_INTERVAL, SNAPSHOT_CHUNK_BYTES};
use crate::log::{LogPins, Pinned};
use crate::raft_types::{Config, Snapshot, SnapshotMeta, Vote};
use crate::shard::ShardError;
use crate::state::{Position, SnapshotData, SnapshotFile, SnapshotReader, SnapshotWriter};
use crate::volume::Volume;

/// The shortest timeout of the last step. An installation opens a database and loads a state
/// machine, so it may take longer than a chunk.
const MIN_INSTALL_TIMEOUT: Duration = Duration::from_secs(60);
/// The longest pause after a failed transfer. In this time `retention` runs at least once.
const MAX_RETRY_PAUSE: Duration = PURGE_INTERVAL.saturating_mul(2);
/// How often a failed sender checks whether the other transfers of its shard have ended.
const OTHER_TRANSFERS_POLL_INTERVAL: Duration = Duration::from_millis(100);

/// A snapshot that is being received.
pub(crate) struct IncomingSnapshot {
    /// Only this peer may add to it.
    pub from: PeerIdentity,
    pub id: u64,
    pub files: Vec<SnapshotFile>,
    pub writer: SnapshotWriter,
}

/// Identifies a snapshot transfer.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) struct TransferKey {
    /// The sender.
    pub from: PeerIdentity,
    /// The snapshot's id.
    pub id: u64,
}

/// What a receiver does with an offer that arrives while a snapshot transfer is in progress.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum OfferDecision {
    /// It is the same snapshot, and the transfer resumes.
    Resume,
    /// It replaces the other snapshot.
    Replace,
}

impl OfferDecision {
    /// Decides about the `offered` snapshot while the `current` one is in transfer.
    /// Fails if another node tries to replace a transfer from the leader.
    pub(crate) fn of(
        current: TransferKey,
        offered: TransferKey,
        leader: Option<u64>,
    ) -> Result<Self, ShardError> {
        if current == offered {
            return Ok(Self::Resume);
        }

        let is_from_leader =
            leader.is_some_and(|leader| current.from == PeerIdentity::Node(leader));
        if current.from != offered.from && is_from_leader {
            return Err(ShardError::Snapshot("a snapshot transfer from the leader is in progress"));
        }
        Ok(Self::Replace)
    }
}

impl IncomingSnapshot {
    /// The sender and the snapshot's id, which each chunk must match.
    pub(crate) const fn key(&self) -> TransferKey {
        TransferKey { from: self.from, id: self.id }
    }

    /// The received bytes of each file, which the sender can skip.
    pub(crate) fn progress(&self) -> Bytes {
        let offsets: Vec<u64> =
            self.files.iter().map(|file| self.writer.received(&file.name)).collect();
        write_snapshot_progress(&offsets)
    }

    /// Syncs and returns the snapshot. Fails if it is not complete. This blocks the thread.
    pub(crate) fn finish(self) -> Result<SnapshotData, ShardError> {
        match self.files.iter().find(|file| self.writer.received(&file.name) != file.bytes) {
            Some(file) => Err(ShardError::IncompleteFile(file.name.clone())),
            None => self.writer.finish().map_err(ShardError::from),
        }
    }
}

/// What decides how long a leader keeps its log for the followers.
#[derive(Clone)]
pub(crate) struct LogRetention {
    pub pins: LogPins,
    /// Entries up to this index are purged even if a slow follower still needs them.
    pub purge_limit: watch::Receiver<u64>,
    pub volume: Volume,
}

/// The receiver of a snapshot.
pub(crate) struct SnapshotRecipient<'a> {
    pub shard: ShardId,
    pub transport: &'a dyn Transport,
    pub address: &'a str,
}

impl SnapshotRecipient<'_> {
    async fn send(
        &self,
        request: &Request,
        time_limit: Duration,
    ) -> Result<Bytes, StreamingError<Config>> {
        let response = call(
            self.transport,
            ConnectionClass::Snapshot,
            self.address,
            request.encode(self.shard),
            time_limit,
        )
        .await;
        response.map_err(|error| streaming_error(&error))
    }

    /// Checks that the node is reachable. An error response counts too, because a node without data
    /// answers with one.
    async fn check_reachable(&self, time_limit: Duration) -> Result<(), StreamingError<Config>> {
        let request = self.transport.call(
            ConnectionClass::Snapshot,
            self.address,
            Request::MembershipInfo.encode(self.shard),
        );

        let response = timeout(time_limit, request).await.unwrap_or_else(|_| {
            Err(TransportError::Broken {
                address: self.address.to_owned(),
                reason: "no response in time".to_owned(),
            })
        });
        response.map(drop).map_err(|error| streaming_error(&error))
    }
}

fn streaming_error(error: &TransportError) -> StreamingError<Config> {
    match error {
        TransportError::Unreachable { .. } => StreamingError::Unreachable(Unreachable::new(error)),
        TransportError::Broken { .. } => StreamingError::Network(NetworkError::new(error)),
    }
}

/// As [`send_snapshot`], for Raft, which repeats a failed attempt at once. It pins the entries that
/// the snapshot needs, and fails once the follower could no longer continue from the snapshot.
pub(super) async fn send_snapshot_paced(
    log: &LogRetention,
    to: &SnapshotRecipient<'_>,
    vote: Vote,
    snapshot: Snapshot<SnapshotData>,
    time_limit: Duration,
) -> Result<SnapshotResponse<Config>, StreamingError<Config>> {
    // Opening a snapshot reads the whole body index, so that is skipped while the receiver is down.
    to.check_reachable(time_limit).await?;

    let relocated = snapshot.snapshot.relocated_index;
    let last = snapshot.meta.last_log_id.map_or(0, |id| id.index);
    let pin = log.pins.pin(Pinned::Snapshot { relocated, last });
    let began = Instant::now();

    let mut purge_limit = log.purge_limit.clone();
    let sent = tokio::select! {
        biased;
        sent = send_snapshot(to, vote, snapshot, time_limit) => sent,
        Ok(_) = purge_limit.wait_for(|limit| *limit > last) => {
            Err(network_error(format!("the log is purged beyond the snapshot of entry {last}")))
        }
    };
    drop(pin);

    if sent.is_err() {
        pause_after_failure(log, began.elapsed()).await;
    }
    sent
}

/// Leaves a time in which no snapshot is open, after an attempt that has taken `attempt_time`.
///
/// The row store is not compacted while a snapshot is open. So receivers with full or hanging disks
/// could keep this node from ever freeing the space of deleted bodies. With several of them, the
/// pauses have to overlap. That delays a follower by up to `attempt_time`, so it is done only while
/// this node is short of space.
async fn pause_after_failure(log: &LogRetention, attempt_time: Duration) {
    let began = Instant::now();
    while log.pins.has_snapshot() && log.volume.space().is_short() && began.elapsed() < attempt_time
    {
        sleep(OTHER_TRANSFERS_POLL_INTERVAL).await;
    }

    sleep(attempt_time.min(MAX_RETRY_PAUSE)).await;
}

/// Sends a snapshot and waits until it is installed. The caller must pin the log. `time_limit`
/// applies to each small request. A chunk gets the [`Transport::transfer_timeout`], so a receiver
/// whose disk hangs continues where it was.
pub(crate) async fn send_snapshot(
    to: &SnapshotRecipient<'_>,
    vote: Vote,
    snapshot: Snapshot<SnapshotData>,
    time_limit: Duration,
) -> Result<SnapshotResponse<Config>, StreamingError<Config>> {
    let Snapshot { meta, snapshot } = snapshot;
    let opened = run_blocking(move || snapshot.open()).await.map_err(network_error)?;
    let reader = opened.map_err(network_error)?;
    let id = snapshot_id(&meta, &reader.files);

    // Raft's own retry would begin again with a newer snapshot. So a transfer is resumed here, as
    // long as each attempt starts further on than the one before.
    let mut resumed_at = None;
    let mut failure = None;
    loop {
        let offer = Request::SnapshotOffer { id, files: reader.files.clone() };
        let progress = to.send(&offer, time_limit).await?;
        let offsets =
            read_snapshot_progress(progress, reader.files.len()).map_err(network_error)?;

        let received = Some(offsets.iter().copied().fold(0, u64::saturating_add));
        if let Some(error) = failure.take()
            && received <= resumed_at
        {
            return Err(error);
        }
        resumed_at = received;

        let chunk_time_limit = to.transport.transfer_timeout(time_limit);
        match send_files(to, id, &reader, &offsets, chunk_time_limit).await {
            Ok(()) => break,
            Err(error) => failure = Some(error),
        }
    }

    let install = Request::SnapshotInstall { id, vote, meta };
    let response = to.send(&install, time_limit.max(MIN_INSTALL_TIMEOUT)).await?;
    let vote = read_install_response(response).map_err(network_error)?;
    Ok(SnapshotResponse::new(vote))
}

/// Sends each file from its offset on.
async fn send_files(
    to: &SnapshotRecipient<'_>,
    id: u64,
    reader: &SnapshotReader,
    offsets: &[u64],
    time_limit: Duration,
) -> Result<(), StreamingError<Config>> {
    for (file, mut offset) in reader.files.iter().zip(offsets.iter().copied()) {
        while offset < file.bytes {
            let chunk = run_in_place(|| reader.read(&file.name, offset, SNAPSHOT_CHUNK_BYTES));
            let chunk = chunk.map_err(network_error)?;
            let name = file.name.clone();
            let sent = chunk.len() as u64;
            to.send(&Request::SnapshotChunk { id, name, offset, chunk }, time_limit).await?;
            offset += sent;
        }
    }
    Ok(())
}

/// An id from the snapshot's position and the names and sizes of its files, so that a transfer
/// resumes only with the same files.
fn snapshot_id(meta: &SnapshotMeta, files: &[SnapshotFile]) -> u64 {
    let position = Position { applied: meta.last_log_id, membership: meta.last_membership.clone() };
    let mut out = Writer::default();
    position.encode(&mut out);
    for file in files {
        out.str(&file.name);
        out.u64(file.bytes);
    }

    let bytes = out.finish();
    u64::from(crc32fast::hash(&bytes)) << 32 | (bytes.len() as u64 & 0xffff_ffff)
}

fn network_error(error: impl std::fmt::Display) -> StreamingError<Config> {
    StreamingError::Network(NetworkError::from_string(error.to_string()))
}

#[cfg(test)]
mod tests {
    use std::collections::BTreeMap;
    use std::pin::pin;

    use futures::future::{BoxFuture, join};
    use futures::stream::BoxStream;
    use parking_lot::Mutex;

    use super::super::message::{write_install_response, write_response};
    use super::super::transport::ResponseStream;
    use super::super::vectored::VectoredMessage;
    use super::*;
    use crate::raft_types::LogId;

    /// A receiver of one file. The connection breaks after each chunk that it stores.
    struct BreakingTransport {
        received: Mutex<u64>,
        /// No chunk is stored beyond this offset.
        capacity: u64,
    }

    fn broken() -> TransportError {
        TransportError::Broken { address: "peer:1".to_owned(), reason: "reset".to_owned() }
    }

    impl Transport for BreakingTransport {
        fn call(
            &self,
            _: ConnectionClass,
            _: &str,
            request: Bytes,
        ) -> BoxFuture<'static, Result<Bytes, TransportError>> {
            let mut received = self.received.lock();
            let response = match Request::decode(request).expect("a request").1 {
                Request::SnapshotOffer { .. } => Ok(write_snapshot_progress(&[*received])),
                Request::SnapshotChunk { offset, chunk, .. } => {
                    assert_eq!(offset, *received, "no byte is sent twice");
                    *received = self.capacity.min(offset + chunk.len() as u64);
                    Err(broken())
                }
                Request::SnapshotInstall { vote, .. } => Ok(write_install_response(&vote)),
                _ => Ok(Bytes::new()),
            };
            Box::pin(std::future::ready(response.map(|body| write_response(Ok::<_, &str>(body)))))
        }

        fn stream(
            &self,
            _: ConnectionClass,
            _: &str,
            _: BoxStream<'static, VectoredMessage>,
        ) -> BoxFuture<'static, Result<ResponseStream, TransportError>> {
            Box::pin(std::future::ready(Err(broken())))
        }

        fn wait_until_gone(&self, _: &str) -> BoxFuture<'static, ()> {
            Box::pin(std::future::ready(()))
        }
    }

    #[tokio::test]
    async fn transfer_is_resumed_as_long_as_it_advances() {
        let file = Bytes::from(vec![7; 3 * SNAPSHOT_CHUNK_BYTES]);
        for (capacity, is_installed) in [(u64::MAX, true), (SNAPSHOT_CHUNK_BYTES as u64, false)] {
            let snapshot = SnapshotData::of_memory(BTreeMap::from([("a".into(), file.clone())]));
            let snapshot = Snapshot { meta: SnapshotMeta::default(), snapshot };
            let transport = &BreakingTransport { received: Mutex::new(0), capacity };
            let to = SnapshotRecipient { shard: ShardId(1), transport, address: "peer:1" };
            let vote = Vote::new_committed(1, 1);
            let sent = send_snapshot(&to, vote, snapshot, Duration::from_secs(30)).await;
            assert_eq!(sent.is_ok(), is_installed, "{sent:?}");
        }
    }

    /// A receiver whose disk hangs. It is reachable, and answers no offer.
    struct HangingTransport;

    impl Transport for HangingTransport {
        fn call(
            &self,
            _: ConnectionClass,
            _: &str,
            request: Bytes,
        ) -> BoxFuture<'static, Result<Bytes, TransportError>> {
            match Request::decode(request).expect("a request").1 {
                Request::MembershipInfo => Box::pin(std::future::ready(Ok(Bytes::new()))),
                _ => Box::pin(std::future::pending()),
            }
        }

        fn stream(
            &self,
            _: ConnectionClass,
            _: &str,
            _: BoxStream<'static, VectoredMessage>,
        ) -> BoxFuture<'static, Result<ResponseStream, TransportError>> {
            Box::pin(std::future::pending())
        }

        fn wait_until_gone(&self, _: &str) -> BoxFuture<'static, ()> {
            Box::pin(std::future::pending())
        }
    }

    fn retention(pins: &LogPins, volume: Volume) -> LogRetention {
        LogRetention { pins: pins.clone(), purge_limit: watch::channel(0).1, volume }
    }

    #[tokio::test(start_paused = true)]
    async fn transfer_ends_when_the_log_is_purged_beyond_its_snapshot() {
        let vote = Vote::new_committed(1, 1);
        let last_log_id = Some(LogId::new(vote.leader_id, 20));
        let meta = SnapshotMeta { last_log_id, ..SnapshotMeta::default() };
        let snapshot = SnapshotData::of_memory(BTreeMap::from([("a".into(), Bytes::new())]));
        let snapshot = Snapshot { meta, snapshot };

        let pins = LogPins::default();
        let (announcer, purge_limit) = watch::channel(0);
        let log = LogRetention { purge_limit, ..retention(&pins, Volume::unlimited()) };
        let transport = &HangingTransport;
        let to = SnapshotRecipient { shard: ShardId(1), transport, address: "peer:1" };
        let time_limit = Duration::from_secs(600);
        let mut attempt = pin!(send_snapshot_paced(&log, &to, vote, snapshot, time_limit));

        announcer.send_replace(20);
        timeout(Duration::from_secs(10), &mut attempt).await.expect_err("entry 21 is in the log");

        announcer.send_replace(21);
        let sent = timeout(2 * MAX_RETRY_PAUSE, attempt).await.expect("the transfer ends");
        assert!(sent.is_err() && pins.is_empty(), "{sent:?}");
    }

    #[tokio::test(start_paused = true)]
    async fn snapshot_stays_closed_for_a_while_after_a_failed_attempt() {
        let time_limit = Duration::from_secs(10);
        let file = Bytes::from(vec![7; 10]);
        let snapshot = SnapshotData::of_memory(BTreeMap::from([("a".into(), file.clone())]));
        let snapshot = Snapshot { meta: SnapshotMeta::default(), snapshot };
        let transport = &HangingTransport;
        let to = SnapshotRecipient { shard: ShardId(1), transport, address: "peer:1" };
        let pins = LogPins::default();
        let vote = Vote::new_committed(1, 1);
        let log = retention(&pins, Volume::unlimited());
        let mut attempt = pin!(send_snapshot_paced(&log, &to, vote, snapshot, time_limit));

        timeout(Duration::from_secs(1), &mut attempt).await.expect_err("the offer is waiting");
        assert!(!pins.is_empty(), "the log may be purged during the transfer");

        let early = timeout(time_limit, &mut attempt).await;
        assert!(early.is_err(), "Raft would open the snapshot again at once");
        assert!(pins.is_empty(), "the log is still pinned");
        assert!(file.is_unique(), "the snapshot is still open");
        attempt.await.expect_err("the receiver has not answered");
    }

    /// Sends snapshots from a full volume to a hanging receiver for ever, as Raft does.
    async fn keep_sending(pins: &LogPins, delay: Duration) {
        sleep(delay).await;

        let transport = &HangingTransport;
        let to = SnapshotRecipient { shard: ShardId(1), transport, address: "peer:1" };
        let log = retention(pins, Volume::from_fn(|| (0, 1 << 30)));
        let time_limit = Duration::from_secs(10);
        loop {
            let snapshot = SnapshotData::of_memory(BTreeMap::from([("a".into(), Bytes::new())]));
            let snapshot = Snapshot { meta: SnapshotMeta::default(), snapshot };
            let vote = Vote::new_committed(1, 1);
            let attempt = send_snapshot_paced(&log, &to, vote, snapshot, time_limit);
            attempt.await.expect_err("the receiver has not answered");
        }
    }

    #[tokio::test(start_paused = true)]
    async fn two_hanging_receivers_leave_time_for_a_compaction() {
        let pins = LogPins::default();
        let senders =
            join(keep_sending(&pins, Duration::ZERO), keep_sending(&pins, Duration::from_secs(5)));

        let find_gap = async {
            sleep(Duration::from_secs(30)).await;
            while !pins.is_empty() {
                sleep(PURGE_INTERVAL).await;
            }
        };
        tokio::select! {
            _ = senders => {}
            found = timeout(Duration::from_secs(60), find_gap) => {
                found.expect("a snapshot is open at each run of `retention`");
            }
        }
    }

    #[tokio::test(start_paused = true)]
    async fn a_sender_with_enough_space_does_not_wait_for_other_transfers() {
        let pins = LogPins::default();
        let _other_transfer = pins.pin(Pinned::Snapshot { relocated: 0, last: 1 });

        let began = Instant::now();
        pause_after_failure(&retention(&pins, Volume::unlimited()), Duration::from_secs(600)).await;
        assert_eq!(began.elapsed(), MAX_RETRY_PAUSE);
    }

    #[test]
    fn only_the_leader_replaces_its_own_transfer() {
        let (one, two, anonymous) =
            (PeerIdentity::Node(1), PeerIdentity::Node(2), PeerIdentity::Anonymous);
        let table = [
            // in progress, offered, leader, expected
            ((one, 7), (one, 7), Some(1), Some(OfferDecision::Resume)),
            ((one, 7), (one, 8), Some(1), Some(OfferDecision::Replace)),
            ((one, 7), (two, 7), Some(1), None),
            ((one, 7), (two, 8), Some(1), None),
            ((one, 7), (two, 7), Some(2), Some(OfferDecision::Replace)),
            ((one, 7), (two, 7), None, Some(OfferDecision::Replace)),
            ((two, 7), (one, 7), Some(1), Some(OfferDecision::Replace)),
            ((anonymous, 7), (anonymous, 7), Some(1), Some(OfferDecision::Resume)),
            ((anonymous, 7), (anonymous, 8), Some(1), Some(OfferDecision::Replace)),
        ];
        for (current, offered, leader, expected) in table {
            let current = TransferKey { from: current.0, id: current.1 };
            let offered = TransferKey { from: offered.0, id: offered.1 };
            assert_eq!(
                OfferDecision::of(current, offered, leader).ok(),
                expected,
                "{current:?} {offered:?} {leader:?}"
            );
        }
    }
}
