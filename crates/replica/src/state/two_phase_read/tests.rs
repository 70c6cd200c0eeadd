//! Reads in a shard of one node, with the real log and row store.

use std::cell::Cell;
use std::collections::BTreeMap;
use std::sync::mpsc;
use std::time::Duration;

use tempfile::TempDir;
use tercet_machine::{Context, FeatureLevel, LoadError, RequestId, Rows, ShardId};
use tokio::sync::oneshot;

use super::*;
use crate::limits::TAIL_CACHE_BYTES;
use crate::{RaftGroup, RaftNode, RaftNodeConfig, RaftTimers, ScrubSchedule, system_wall_clock};

const DEADLINE: Duration = Duration::from_secs(60);
const BODY_BYTES: usize = 512 * 1024;

/// Stores numbered rows, and a body with the first of them. An empty body deletes them.
struct Put {
    first: u32,
    count: u32,
    body: Bytes,
}

tercet_machine::layout!(struct Put { first, count, body });

struct Store;

fn key(number: u32) -> Key {
    [[0x10].as_slice(), &number.to_be_bytes()].concat().into()
}

fn value(number: u32) -> Bytes {
    number.to_be_bytes().repeat(25).into()
}

impl Machine for Store {
    type Command = Put;
    type Reply = bool;
    type Record = ();

    fn load(_: &dyn RowSource) -> Result<Self, LoadError> {
        Ok(Self)
    }

    fn keys(&self, _: &Put, _: &mut Vec<Key>) {}

    fn apply(&mut self, _: &Context, Put { first, count, body }: Put, rows: &mut Rows) -> bool {
        let numbers = first..first + count;
        if body.is_empty() {
            numbers.for_each(|number| rows.delete(key(number)));
            rows.drop_body(BodyRef(first.into()));
        } else {
            numbers.for_each(|number| rows.put(key(number), value(number)));
            rows.keep_body(BodyRef(first.into()), body);
        }
        true
    }

    fn save(&mut self, _: &mut Rows) {}
}

async fn start(data: &TempDir) -> (RaftNode, RaftGroup<Store>) {
    let node = RaftNode::open(RaftNodeConfig {
        node: 1,
        data_dir: data.path().to_owned(),
        members: BTreeMap::from([(1, "127.0.0.1:1".to_owned())]),
        timers: RaftTimers::default(),
        linger: Duration::ZERO,
        wall: system_wall_clock(),
        max_feature_level: FeatureLevel::LATEST,
        scrub: ScrubSchedule::default(),
        zone: String::new(),
        shards_per_unit: 1,
        has_follower_reads: false,
        tls: None,
    });
    let node = node.expect("the replica opens");
    let shard = node.add_shard(ShardId(1)).await.expect("the shard opens");
    (node, shard)
}

async fn put(shard: &RaftGroup<Store>, first: u32, count: u32, body: Bytes) {
    let command = Put { first, count, body };
    let applied = shard.propose_via_leader(RequestId::NONE, &command, DEADLINE).await;
    applied.expect("the shard commits");
}

fn body(number: u32) -> Bytes {
    number.to_be_bytes().repeat(BODY_BYTES / 4).into()
}

#[tokio::test(flavor = "multi_thread", worker_threads = 1)]
async fn the_shard_commits_while_a_read_waits_for_the_disk() {
    let data = tempfile::tempdir().expect("a folder can be made");
    let (_node, shard) = start(&data).await;
    // The first bodies leave the cache of the log.
    for number in (0..).take(2 * TAIL_CACHE_BYTES / BODY_BYTES) {
        put(&shard, number, 1, body(number)).await;
    }
    let ((is_blocked, blocked), (unblock, unblocked)) = (oneshot::channel(), mpsc::channel());
    let reader = shard.clone();
    // The read runs on the only worker of the runtime, which the commits need too.
    let read = tokio::spawn(async move {
        memory_only::BEFORE_DISK_READ.set(Some(Box::new(move || {
            is_blocked.send(()).expect("the test waits");
            unblocked.recv_timeout(DEADLINE).expect("the shard commits meanwhile");
        })));
        reader.read_stale(|view| {
            [0, 1].map(|number| match view.rows.get(&key(number))? {
                Some(_) => view.rows.body(BodyRef(number.into())).map(Some),
                None => Ok(None),
            })
        })
    });
    blocked.await.expect("the read needs the disk");
    put(&shard, 100, 1, body(100)).await;
    put(&shard, 0, 1, Bytes::new()).await;
    unblock.send(()).expect("the read still waits");
    let read = read.await.expect("no panic").expect("the shard is readable");
    assert!(read == [Ok(None), Ok(Some(Some(body(1))))], "one message is deleted, one is intact");
}

#[tokio::test(flavor = "multi_thread", worker_threads = 1)]
async fn rows_on_disk_are_loaded_in_a_few_attempts_and_rows_in_memory_in_one() {
    const ROWS: u32 = 20_000;
    type Read = fn(&dyn RowSource) -> Result<Vec<Bytes>, StoreFailure>;
    fn scan(rows: &dyn RowSource, is_descending: bool) -> Result<Vec<Bytes>, StoreFailure> {
        let (mut values, from, to) = (Vec::new(), key(0), key(ROWS));
        rows.scan_range(ScanRange { from: &from, to: &to, is_descending }, &mut |_, value| {
            values.push(Bytes::copy_from_slice(value));
            true
        })?;
        Ok(values)
    }
    let sample = || (0..ROWS).step_by(100);
    let table: [(&str, Read, Vec<u32>); 4] = [
        ("scan", |rows| scan(rows, false), (0..ROWS).collect()),
        ("scan back", |rows| scan(rows, true), (0..ROWS).rev().collect()),
        (
            "get",
            |rows| (0..ROWS).step_by(100).filter_map(|n| rows.get(&key(n)).transpose()).collect(),
            sample().collect(),
        ),
        (
            "get many",
            |rows| {
                let keys: Vec<Key> = (0..ROWS).step_by(100).map(key).collect();
                Ok(rows.get_many(&keys)?.into_iter().flatten().collect())
            },
            sample().collect(),
        ),
    ];
    for (name, read, numbers) in table {
        let data = tempfile::tempdir().expect("a folder can be made");
        let (_node, shard) = start(&data).await;
        put(&shard, 0, ROWS, body(0)).await;
        let expected: Vec<Bytes> = numbers.into_iter().map(value).collect();
        let attempts = || {
            let attempts = Cell::new(0);
            let values = shard.read_stale(|view| {
                attempts.set(attempts.get() + 1);
                read(view.rows)
            });
            assert!(values.expect("the shard is readable") == Ok(expected.clone()), "{name}");
            attempts.get()
        };
        assert_eq!(attempts(), 1, "{name} in the memtable");
        shard.state().rows.checkpoint().expect("the rows are written to files");
        let cold = attempts();
        assert!((2..16).contains(&cold), "{name} on disk: {cold} attempts");
        assert_eq!(attempts(), 1, "{name} in the block cache");
    }
}
