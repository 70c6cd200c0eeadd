//! Store ids detect a data directory that was replaced by a blank one or by an older copy. A store
//! id is the random id that a data directory gets when it is created.
//!
//! A node with a replaced directory has forgotten what it acknowledged. A leader would notice that,
//! but after a restart of all nodes there is no leader, and the node could form a majority with a
//! lagging node that lacks the same entries. So each directory has a store id and a start counter,
//! and peers remember both:
//!
//! ```text
//!  STORE_IDS:   3 00005f3a77e1c0de 17      this node: node id, store id, start counter
//!               1 9b1c40d2aa07e613 4       its peers, as last seen
//!               2 c4410be95d20f8b7 9
//!               sum 1a2b3c4d               the checksum of the lines above
//! ```
//! Raft requests and responses carry the sender's identity (`from`), and the receiver's identity as
//! the sender remembers it (`to`). A copy that was made since the last start has the current
//! counter, so it is not detected.
//!
//! The counter increases once after each start, but only when a request arrives from a peer that
//! remembers the current value. So a refused directory, or a copy that runs beside its original,
//! never reaches the counter that its peers expect.
//!
//! A recovery *gives up* the nodes that are lost: their peers remember the highest counter for
//! them. So such a node is refused when it returns, and stops when it first reaches one of its
//! peers.
//!
//! A caller may belong to another cluster, because addresses are reused and all clusters have
//! similar node ids. So an unknown caller must not be able to stop a node. A node stops only if a
//! peer remembers its store id with a higher counter, or if its directory is new and a peer that it
//! called remembers another store id.

use std::collections::{BTreeMap, BTreeSet};
use std::path::{Path, PathBuf};
use std::time::{Duration, Instant};
use std::{fmt, io};

use parking_lot::Mutex;
use tercet_runtime::run_in_place;
use tokio::sync::watch;

use crate::data_dir::{damaged_file, read_file, replace_file};
use crate::errors::StartError;
use crate::limits::MAX_STORE_IDS;
use crate::rng;

const STORE_IDS: &str = "STORE_IDS";
/// A refused node may call many times a second, so the warning is logged only this often.
const WARN_INTERVAL: Duration = Duration::from_secs(60);

/// The identity of a data directory.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) struct StoreIdentity {
    pub node: u64,
    /// Random, chosen when the directory is created.
    pub store_id: u64,
    /// The start counter. It is 0 until the directory has data.
    pub starts: u64,
}

impl StoreIdentity {
    /// What is remembered of a node that was given up. No directory can have this identity.
    const fn given_up(node: u64) -> Self {
        Self { node, store_id: 0, starts: u64::MAX }
    }

    /// Whether `later` can be a later state of this directory. A directory without data may be
    /// replaced by any other.
    const fn can_become(self, later: Self) -> bool {
        self.starts == 0 || (self.store_id == later.store_id && self.starts <= later.starts)
    }

    fn parse(line: &str) -> Option<Self> {
        let mut words = line.split(' ');
        Some(Self {
            node: words.next()?.parse().ok()?,
            store_id: u64::from_str_radix(words.next()?, 16).ok()?,
            starts: words.next()?.parse().ok()?,
        })
    }
}

impl fmt::Display for StoreIdentity {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{} {:016x} {}", self.node, self.store_id, self.starts)
    }
}

type PeerStores = BTreeMap<u64, StoreIdentity>;

/// The kind of message that carried the identities. A response is trusted more than a request,
/// because this node chose the peer that it called.
#[derive(Clone, Copy, PartialEq, Eq)]
enum IdentitySource {
    Request,
    Response,
}

fn format_file(own: StoreIdentity, peers: &PeerStores) -> String {
    let lines: Vec<_> = [&own].into_iter().chain(peers.values()).map(ToString::to_string).collect();
    lines.join("\n")
}

/// Returns this node's identity and those of its peers, or `None` if the file is damaged.
fn parse_file(text: &str) -> Option<(StoreIdentity, PeerStores)> {
    let mut stores = text.lines().map(StoreIdentity::parse);
    let own = stores.next().flatten()?;
    let peers = stores.map(|peer| peer.map(|peer| (peer.node, peer))).collect::<Option<_>>()?;
    Some((own, peers))
}

/// The identities of this node's data directory and of its peers'. The default is for a node
/// without a directory, and accepts every peer.
#[derive(Default)]
pub(crate) struct StoreIds {
    state: Mutex<StoreIdState>,
    /// Set to this node's identity when an accepted request carries it as `to`.
    remembered: watch::Sender<Option<StoreIdentity>>,
    /// The file's path. The mutex is locked while the file is written. The path is `None` if there
    /// is no file, and after [`Self::close`].
    path: Mutex<Option<PathBuf>>,
}

/// How a directory differs from what a peer remembers.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Mismatch {
    OlderCopy,
    OtherDirectory,
    GivenUp,
}

#[derive(Default)]
struct StoreIdState {
    own: Option<StoreIdentity>,
    peers: PeerStores,
    /// The peer that showed that this directory must not be used, and why.
    replaced: Option<(u64, Mismatch)>,
    warned_at: Option<Instant>,
    /// Receives the reason that stops the process. It is `None` while the shards are being opened,
    /// because they call [`StoreIds::check`] themselves.
    failed: Option<watch::Sender<Option<String>>>,
}

impl StoreIds {
    /// Reads the file, or creates it with a new store id.
    pub(crate) fn open(data_dir: &Path, node: u64) -> Result<Self, StartError> {
        let path = data_dir.join(STORE_IDS);
        let (own, peers) = match read_file(&path)? {
            Some(text) => parse_file(&text).ok_or_else(|| damaged_file(&path, "invalid lines"))?,
            None => {
                let own = StoreIdentity { node, store_id: rng::random_u64(), starts: 0 };
                replace_file(&path, &format_file(own, &PeerStores::new()))?;
                (own, PeerStores::new())
            }
        };

        let state = Mutex::new(StoreIdState { own: Some(own), peers, ..StoreIdState::default() });
        Ok(Self { state, remembered: watch::Sender::new(None), path: Mutex::new(Some(path)) })
    }

    /// The identities for a message to `node`: this node's own (`from`), and that of `node` as this
    /// node remembers it (`to`).
    pub(crate) fn for_peer(&self, node: u64) -> (Option<StoreIdentity>, Option<StoreIdentity>) {
        let state = self.state.lock();
        (state.own, state.peers.get(&node).copied())
    }

    /// Returns whether the identities in a request match. If they do not, only the status request
    /// `Hello` may be answered. Requests that are forwarded for a client carry no identities.
    pub(crate) fn on_request(
        &self,
        from: Option<StoreIdentity>,
        to: Option<StoreIdentity>,
    ) -> bool {
        let Some(from) = from else { return self.state.lock().replaced.is_none() };

        let matches = self.check_and_remember(from, to, IdentitySource::Request);
        if matches && to == self.state.lock().own {
            self.remembered.send_if_modified(|last| std::mem::replace(last, to) != to);
        }
        matches
    }

    /// Checks the identities in a response.
    pub(crate) fn on_response(&self, from: Option<StoreIdentity>, to: Option<StoreIdentity>) {
        if let Some(from) = from {
            self.check_and_remember(from, to, IdentitySource::Response);
        }
    }

    fn check_and_remember(
        &self,
        from: StoreIdentity,
        to: Option<StoreIdentity>,
        source: IdentitySource,
    ) -> bool {
        let mut state = self.state.lock();
        let before = state.peers.get(&from.node).copied();
        let matches = state.check_and_remember(from, to, source);
        let has_changed = state.peers.get(&from.node).copied() != before;
        drop(state);

        if has_changed && let Err(error) = run_in_place(|| self.write(0)) {
            // The next change writes the whole file again.
            tracing::warn!(%error, "cannot store the store ids of peers");
        }
        matches
    }

    /// Refuses these nodes from now on, also after a restart.
    pub(crate) fn give_up(&self, nodes: &BTreeSet<u64>) -> io::Result<()> {
        let identities = nodes.iter().map(|node| (*node, StoreIdentity::given_up(*node)));
        self.state.lock().peers.extend(identities);
        run_in_place(|| self.write(0))
    }

    /// The nodes that were given up.
    pub(crate) fn given_up(&self) -> BTreeSet<u64> {
        let state = self.state.lock();
        let peers =
            state.peers.values().filter(|peer| **peer == StoreIdentity::given_up(peer.node));
        peers.map(|peer| peer.node).collect()
    }

    /// Fails if a peer has shown that this directory was replaced.
    pub(crate) fn check(&self) -> Result<(), StartError> {
        match self.state.lock().error() {
            Some(error) => Err(error),
            None => Ok(()),
        }
    }

    /// From now on a replaced directory is reported to `failed`.
    pub(crate) fn report_to(&self, failed: watch::Sender<Option<String>>) {
        let mut state = self.state.lock();
        state.failed = Some(failed);
        state.report();
    }

    /// Increases the start counter, as soon as a peer that remembers its current value calls.
    pub(crate) async fn count_start(&self) -> io::Result<()> {
        let own = self.state.lock().own;
        let mut remembered = self.remembered.subscribe();
        // Cannot fail: `self` has the sender.
        let _ = remembered.wait_for(|last| last.is_some() && *last == own).await;
        run_in_place(|| self.write(1))
    }

    /// Waits for a write in progress, and prevents further ones.
    pub(crate) fn close(&self) {
        *self.path.lock() = None;
    }

    /// Writes the file, with the start counter increased by `added_starts`. Peers see the increased
    /// counter only after it is durable.
    fn write(&self, added_starts: u64) -> io::Result<()> {
        let path = self.path.lock();
        let state = self.state.lock();
        let (Some(path), Some(own)) = (path.as_ref(), state.own) else { return Ok(()) };

        let own = StoreIdentity { starts: own.starts + added_starts, ..own };
        let text = format_file(own, &state.peers);
        drop(state);

        replace_file(path, &text)?;
        self.state.lock().own = Some(own);
        Ok(())
    }
}

impl StoreIdState {
    /// Returns whether this node and the peer each still have the data directory that their
    /// counterpart remembers, and if so remembers the peer's identity. `from` is the peer's
    /// identity. `to` is this node's identity as the peer remembers it.
    fn check_and_remember(
        &mut self,
        from: StoreIdentity,
        to: Option<StoreIdentity>,
        source: IdentitySource,
    ) -> bool {
        let Some(own) = self.own else { return true };
        let is_response = source == IdentitySource::Response;
        let stored = self.peers.get(&from.node).copied();
        let peer_id_matches = stored.is_some_and(|stored| stored.store_id == from.store_id);
        // Another node may have had this address before.
        let to = to.filter(|to| to.node == own.node);
        let own_id_matches = to.is_some_and(|to| to.store_id == own.store_id);

        let is_given_up = to == Some(StoreIdentity::given_up(own.node));
        if is_given_up && (is_response || peer_id_matches) {
            self.set_replaced(from.node, Mismatch::GivenUp);
            return false;
        }

        if stored.is_some_and(|stored| !stored.can_become(from)) {
            // The peer's directory was replaced. If it is an older copy, no warning is needed: the
            // peer sees the higher counter in this node's next message, and stops by itself.
            if !peer_id_matches {
                self.warn(from.node);
            }
            return false;
        }

        if to.is_some_and(|to| !to.can_become(own)) {
            if own_id_matches {
                self.set_replaced(from.node, Mismatch::OlderCopy);
            } else if is_response && own.starts == 0 {
                self.set_replaced(from.node, Mismatch::OtherDirectory);
            } else {
                self.warn(from.node);
            }
            return false;
        }

        // An unknown caller is not remembered: it would lock out the real node with that id.
        let is_peer = is_response || own_id_matches || peer_id_matches;
        if is_peer && (stored.is_some() || self.peers.len() < MAX_STORE_IDS) {
            self.peers.insert(from.node, from);
        }
        self.replaced.is_none()
    }

    fn set_replaced(&mut self, by: u64, found: Mismatch) {
        if self.replaced.is_none() {
            self.replaced = Some((by, found));
            self.report();
        }
    }

    /// Logs a mismatch. It is only a warning, because both nodes may be healthy members of
    /// different clusters.
    fn warn(&mut self, node: u64) {
        if self.warned_at.is_none_or(|at| at.elapsed() > WARN_INTERVAL) {
            self.warned_at = Some(Instant::now());
            tracing::warn!(node, "refused a node: store id mismatch");
        }
    }

    fn error(&self) -> Option<StartError> {
        self.replaced.map(|(by, found)| match found {
            Mismatch::OlderCopy => StartError::DataDirReplaced { by, found: "an older copy of" },
            Mismatch::OtherDirectory => StartError::DataDirReplaced { by, found: "different from" },
            Mismatch::GivenUp => StartError::GivenUp { by },
        })
    }

    fn report(&self) {
        if let (Some(error), Some(failed)) = (self.error(), &self.failed) {
            failed.send_replace(Some(error.to_string()));
        }
    }
}

#[cfg(test)]
mod tests {
    use std::fs;

    use futures::FutureExt as _;

    use super::*;

    /// A node with all shards open.
    struct Running {
        ids: StoreIds,
        node: u64,
        failed: watch::Receiver<Option<String>>,
    }

    fn start(work: &Path, dir: &str, node: u64) -> Running {
        let dir = work.join(dir);
        fs::create_dir_all(&dir).expect("a directory");
        let ids = StoreIds::open(&dir, node).expect("it opens");
        let (sender, failed) = watch::channel(None);
        ids.report_to(sender);
        Running { ids, node, failed }
    }

    impl Running {
        /// Sends a request and receives the response. Returns whether it was accepted.
        fn calls(&self, other: &Self) -> bool {
            let (from, to) = self.ids.for_peer(other.node);
            let is_accepted = other.ids.on_request(from, to);
            let (from, to) = other.ids.for_peer(self.node);
            self.ids.on_response(from, to);
            is_accepted
        }

        /// Increases the start counter if that is possible now, and returns whether it was.
        fn try_count_start(&self) -> bool {
            self.ids.count_start().now_or_never().is_some_and(|written| written.is_ok())
        }

        /// Both call each other twice, because a first call comes from an unknown node.
        fn handshake(&self, other: &Self) {
            for _ in 0..2 {
                assert!(self.calls(other) && other.calls(self), "the identities match");
            }
        }
    }

    /// Nodes 1 and 2 of a cluster, with data.
    fn cluster(work: &Path, one: &str, two: &str) -> (Running, Running) {
        let (one, two) = (start(work, one, 1), start(work, two, 2));
        one.handshake(&two);
        assert!(one.try_count_start() && two.try_count_start());
        one.handshake(&two);
        (one, two)
    }

    #[test]
    fn a_later_caller_without_the_counter_does_not_prevent_its_increase() {
        let work = tempfile::tempdir().expect("a temporary directory");
        let (one, _two) = cluster(work.path(), "1", "2");
        assert!(start(work.path(), "3", 3).calls(&one), "a new node is accepted");
        assert!(one.try_count_start(), "node 2 has called with the current counter");
    }

    #[test]
    fn blank_directory_and_older_copy_are_refused_at_every_start() {
        let work = tempfile::tempdir().expect("a temporary directory");
        let file = work.path().join("1").join(STORE_IDS);
        let run = || {
            let (one, two) = (start(work.path(), "1", 1), start(work.path(), "2", 2));
            assert!(!one.try_count_start(), "no peer has called yet");
            one.handshake(&two);
            assert!(
                one.try_count_start() && !one.try_count_start(),
                "no peer has the new counter yet"
            );
            one.handshake(&two);
        };
        run();
        let older = fs::read_to_string(&file).expect("the file");
        run();
        let two = start(work.path(), "2", 2);
        for (copy, what) in [(None, "different from"), (Some(older), "an older copy")] {
            fs::remove_file(&file).expect("the directory is lost");
            if let Some(copy) = copy {
                fs::write(&file, copy).expect("and replaced");
            }
            for _ in 0..5 {
                let (caller, called) = (start(work.path(), "1", 1), start(work.path(), "1", 1));
                assert!(!caller.calls(&two) && !two.calls(&called), "{what}");
                // A blank node stops only when a response shows the mismatch, so it must call too.
                assert!(!called.calls(&two), "{what}");
                for refused in [caller, called] {
                    let error = refused.ids.check().expect_err("detected").to_string();
                    assert!(error.contains("node 2") && error.contains(what), "{error}");
                    assert_eq!(refused.failed.borrow().as_ref(), Some(&error), "the process stops");
                    assert!(!refused.try_count_start(), "it never catches up");
                }
            }
        }
        assert!(two.ids.check().is_ok(), "the peer continues");
    }

    #[test]
    fn nodes_of_another_cluster_are_refused_and_stop_no_node() {
        let work = tempfile::tempdir().expect("a temporary directory");
        let (their_one, their_two) = cluster(work.path(), "their-1", "their-2");
        let (one, two) = (start(work.path(), "1", 1), start(work.path(), "2", 2));
        assert!(!their_one.calls(&two) && !their_two.calls(&one), "we reuse their addresses");
        one.handshake(&two);
        assert!(one.try_count_start() && two.try_count_start());
        one.handshake(&two);
        assert!(!one.calls(&their_two) && !their_two.calls(&one), "they reuse our address");
        let three = start(work.path(), "their-3", 3);
        their_one.handshake(&three);
        assert!(three.try_count_start() && three.calls(&their_one));
        assert!(!one.calls(&three) && !three.calls(&one), "a node id that only they have");
        for node in [one, two, their_one, their_two, three] {
            assert!(node.ids.check().is_ok(), "node {} continues", node.node);
        }
    }

    #[test]
    fn new_cluster_starts_once_the_old_one_at_its_addresses_is_gone() {
        let work = tempfile::tempdir().expect("a temporary directory");
        let (_, their_two) = cluster(work.path(), "their-1", "their-2");
        let one = start(work.path(), "1", 1);
        assert!(!one.calls(&their_two) && one.ids.check().is_err(), "it looks like a lost disk");
        cluster(work.path(), "1", "2");
    }

    #[test]
    fn running_copy_does_not_stop_the_original() {
        let work = tempfile::tempdir().expect("a temporary directory");
        let (one, two) = cluster(work.path(), "1", "2");
        fs::create_dir(work.path().join("copy")).expect("a directory");
        fs::copy(work.path().join("1").join(STORE_IDS), work.path().join("copy").join(STORE_IDS))
            .expect("copied");
        let copy = start(work.path(), "copy", 1);
        for _ in 0..2 {
            assert!(copy.calls(&two) && !copy.try_count_start(), "no peer calls the copy");
        }
        one.handshake(&two);
        assert!(one.try_count_start() && one.calls(&two));
        assert!(!copy.calls(&two) && copy.ids.check().is_err(), "the original is newer now");
        assert!(one.ids.check().is_ok());
    }

    #[test]
    fn directory_without_data_may_be_replaced() {
        let work = tempfile::tempdir().expect("a temporary directory");
        let two = start(work.path(), "2", 2);
        for dir in ["1", "another-1"] {
            start(work.path(), dir, 1).handshake(&two);
        }
    }

    #[test]
    fn request_without_identities_or_for_another_node_is_accepted() {
        let work = tempfile::tempdir().expect("a temporary directory");
        let one = start(work.path(), "1", 1);
        assert!(one.ids.on_request(None, None), "a forwarded request");
        let store = |node| Some(StoreIdentity { node, store_id: 7, starts: 7 });
        assert!(one.ids.on_request(store(2), store(3)), "node 3 had this address before");
        assert!(!one.try_count_start() && one.ids.check().is_ok());
        one.handshake(&start(work.path(), "2", 2));
    }

    #[test]
    fn damaged_file_is_detected() {
        let work = tempfile::tempdir().expect("a temporary directory");
        let (one, two) = (start(work.path(), "1", 1), start(work.path(), "2", 2));
        one.handshake(&two);
        let file = work.path().join("2").join(STORE_IDS);
        let intact = fs::read_to_string(&file).expect("the file");
        assert_eq!(intact.lines().count(), 3, "{intact}");
        for damaged in [
            intact.replacen(" 0\n", " 7\n", 1),
            String::new(),
            intact[..intact.len() / 2].to_owned(),
        ] {
            fs::write(&file, &damaged).expect("written");
            let error =
                StoreIds::open(&work.path().join("2"), 2).err().expect("refused").to_string();
            assert!(error.contains("damaged"), "{damaged:?}: {error}");
        }
    }
}
