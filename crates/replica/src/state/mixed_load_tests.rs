//! A seeded load on real files: bodies of 1 byte to 1 MiB, shared ones, an old backlog, purges,
//! snapshots and restarts. Every body must stay right, and the space must follow what is live.

use std::collections::BTreeMap;

use bytes::Bytes;
use rand::rngs::StdRng;
use rand::{RngExt as _, SeedableRng as _};
use tercet_machine::{BodyRef, LogIndex, RowSource as _, Rows};

use super::tests::{TestStore, disk_bytes, id, open_rows, send};
use super::{Position, RowEngine as _, body_index};
use crate::log::LogOp;
use crate::volume::Volume;

const SEEDS: u64 = if cfg!(feature = "slow") { 6 } else { 2 };
const STEPS: usize = 150;
/// The row store takes at most twice its live bytes, plus this much for RocksDB's own files.
const SLACK_BYTES: u64 = 2 << 20;
/// Contents have ids from here on.
const FIRST_CONTENT: u64 = 1 << 40;

struct Load {
    store: TestStore,
    rng: StdRng,
    last_entry: u64,
    last_body: u64,
    /// The content and the bytes of each live body.
    live: BTreeMap<BodyRef, (BodyRef, Bytes)>,
}

impl Load {
    fn new(seed: u64) -> Self {
        let rng = StdRng::seed_from_u64(seed);
        Self { store: TestStore::new(), rng, last_entry: 0, last_body: 0, live: BTreeMap::new() }
    }

    fn commit(&mut self, changes: Rows, payload: Bytes) {
        self.last_entry += 1;
        self.store.append(self.last_entry, &payload);

        let position = Position { applied: Some(id(self.last_entry)), ..Position::default() };
        let entry = (LogIndex(self.last_entry), payload);
        self.store.rows.commit(Some(changes), &[entry], &position).expect("committed");
    }

    /// Adds a single body, or with `copies` that many which share their bytes.
    fn add(&mut self, size: usize, copies: Option<u64>) {
        let content = BodyRef(FIRST_CONTENT + self.last_entry);
        let bytes = Bytes::from(vec![self.rng.random(); size]);
        if let Some(copies) = copies {
            return self.share(content, bytes, copies);
        }

        self.last_body += 1;
        let mut changes = Rows::default();
        changes.keep_body(BodyRef(self.last_body), bytes.clone());
        self.live.insert(BodyRef(self.last_body), (BodyRef(self.last_body), bytes.clone()));
        self.commit(changes, bytes);
    }

    fn share(&mut self, content: BodyRef, bytes: Bytes, copies: u64) {
        let mut changes = Rows::default();
        for _ in 0..copies {
            self.last_body += 1;
            changes.share_body(BodyRef(self.last_body), content, bytes.clone());
            self.live.insert(BodyRef(self.last_body), (content, bytes.clone()));
        }
        self.commit(changes, bytes);
    }

    /// One more copy arrives from another shard, perhaps just after the others were consumed.
    fn add_late_copy(&mut self) {
        let shared = self.live.values().rev().find(|(content, _)| content.0 >= FIRST_CONTENT);
        let Some((content, bytes)) = shared.cloned() else { return };
        if self.rng.random() {
            self.consume(self.last_body.saturating_sub(50), 1.0);
        }
        self.share(content, bytes, 1);
    }

    /// Drops this share of the bodies from `first` on.
    fn consume(&mut self, first: u64, share: f64) {
        let mut changes = Rows::default();
        for (body, stored) in self.live.split_off(&BodyRef(first)) {
            if self.rng.random_bool(share) {
                changes.drop_body(body);
            } else {
                self.live.insert(body, stored);
            }
        }
        self.commit(changes, Bytes::from_static(b"delete"));
    }

    fn purge(&self) {
        self.store.rows.relocate_bodies(self.last_entry).expect("relocated");
        self.store.rows.checkpoint().expect("flushed");
        self.store.submit(LogOp::Purge { upto: id(self.last_entry) });
    }

    /// Replaces the rows by their own snapshot. Returns its size.
    fn copy(&self) -> u64 {
        let rows = &self.store.rows;
        let reader = rows.checkpoint().expect("a checkpoint").1.open().expect("opened");
        let received = send(&reader, rows, u64::MAX).expect("sent").finish().expect("complete");
        rows.install(&received).expect("installed");
        reader.files.iter().map(|file| file.bytes).sum()
    }

    fn restart(self) -> Self {
        let TestStore { engine, rows, dir } = self.store;
        drop(rows);
        let rows = open_rows(&dir.path().join("rows"), &engine);
        Self { store: TestStore { engine, rows, dir }, ..self }
    }

    fn check_bodies(&self) {
        for body in (1..=self.last_body).map(BodyRef) {
            let stored = self.store.rows.body(body).expect("intact");
            assert!(stored.as_ref() == self.live.get(&body).map(|(_, bytes)| bytes), "{body:?}");
        }
    }

    fn check_space(&self) {
        let rows = &self.store.rows;
        while rows.reclaim_space(&Volume::unlimited()).expect("compacted") {}

        let mut indexed_bytes = 0;
        let visited = body_index::visit(&rows.db(), &mut |_, entry| {
            indexed_bytes += u64::from(entry.location.bytes);
            Ok(())
        });
        assert_eq!(visited.map(|()| indexed_bytes), Ok(rows.live_log_bytes()));

        let contents: BTreeMap<_, _> = self.live.values().cloned().collect();
        let live_bytes: u64 = contents.values().map(|bytes| bytes.len() as u64).sum();
        assert!(indexed_bytes <= live_bytes, "{indexed_bytes} bytes in the log for {live_bytes}");

        let used_bytes = disk_bytes(&self.store.dir.path().join("rows"));
        assert!(used_bytes <= 2 * live_bytes + SLACK_BYTES, "{used_bytes} bytes for {live_bytes}");
    }
}

#[test]
fn bodies_stay_right_and_the_space_follows_them() {
    for seed in 0..SEEDS {
        let mut load = Load::new(seed);
        load.add(200, None);

        for _ in 0..STEPS {
            let size = 1 << load.rng.random_range(0..=20);
            let copies = load.rng.random_range(2..20);
            match load.rng.random_range(0..30) {
                0..8 => load.add(size, None),
                8..14 => load.add(size, Some(copies)),
                14..17 => load.add_late_copy(),
                17..21 => load.consume(load.last_body / 2, 0.7),
                21..23 => drop(load.store.rows.flusher.start().expect("flushed")),
                23 => load.purge(),
                24 => drop(load.copy()),
                25 => load = load.restart(),
                26..28 => load.check_bodies(),
                _ => load.check_space(),
            }
        }
        load.check_bodies();

        load.consume(0, 1.0);
        load.check_space();
        assert_eq!(load.store.counts(), (0, 0), "seed {seed}");
    }
}

#[test]
fn a_snapshot_has_a_published_body_once() {
    let mut load = Load::new(0);
    (0..300).for_each(|_| load.add(50_000, Some(40)));
    assert_eq!(load.store.rows.live_log_bytes(), 15_000_000);

    let snapshot_bytes = load.copy();
    assert!(snapshot_bytes < 16_000_000, "{snapshot_bytes}");
}

#[test]
fn large_bodies_that_pass_do_not_enlarge_the_small_ones_that_wait() {
    let mut load = Load::new(0);
    (0..50).for_each(|_| load.add(200, None));
    for _ in 0..50 {
        load.add(100_000, None);
        load.consume(load.last_body, 1.0);
    }

    assert_eq!(load.store.rows.live_log_bytes(), 50 * 200);
    assert_eq!(load.restart().store.rows.live_log_bytes(), 50 * 200);
}
