//! No cost grows with history. Each state machine runs for a simulated month on the real row store.
//! Its commands, timers and periodic reads then visit as many rows as in the first hour, counting
//! the tombstones of deleted rows.
//!
//! A *round* is one minute of a workload. The first and the last hour have a round each minute, and
//! the month between them has one each hour.

mod ledger_workload;
mod packet_workload;
mod queue_workload;

use std::collections::BTreeMap;

use tempfile::TempDir;
use tercet_machine::{Machine, RowSource, ShardId, TimestampMs};
use tercet_replica::simulation::StoredMachine;

const SHARD: ShardId = ShardId(7);
/// The first byte of the keys of outbox records. They are not counted as stored rows: a relay
/// deletes them after their delivery, and a run has no other shard.
const OUTBOX_RECORD: u8 = 0x03;
const MINUTE_MS: u64 = 60_000;
/// No timer of a workload is longer, so the load is steady after this many rounds.
const WARM_UP_ROUNDS: u64 = 12;
/// Some rows are deleted before they reach RocksDB, and others afterwards.
const ROUNDS_PER_FLUSH: u64 = 3;

/// Visited rows, by the kind of call.
type Costs = BTreeMap<&'static str, u64>;

/// A state machine, its clock, and the rows that it has visited.
struct Run<M> {
    stored: StoredMachine<M>,
    _dir: TempDir,
    now: TimestampMs,
    /// The number of the current round.
    round: u64,
    costs: Costs,
    /// The planted bug: each scan passes all tombstones in its range.
    forgets_gaps: bool,
}

impl<M: Machine> Run<M> {
    fn new() -> Self {
        let dir = tempfile::tempdir().expect("a temporary directory");
        let stored = StoredMachine::create(dir.path(), SHARD).expect("the store opens");
        let now = TimestampMs(1_700_000_000_000);
        Self { stored, _dir: dir, now, round: 0, costs: Costs::new(), forgets_gaps: false }
    }

    fn count<T>(&mut self, kind: &'static str, call: impl FnOnce(&mut StoredMachine<M>) -> T) -> T {
        if self.forgets_gaps {
            self.stored.forget_gaps();
        }
        let before = self.stored.visited_rows();
        let result = call(&mut self.stored);
        *self.costs.entry(kind).or_default() += self.stored.visited_rows() - before;
        result
    }

    fn apply(&mut self, kind: &'static str, command: &M::Command) -> M::Reply {
        let now = self.now;
        self.count(kind, |stored| stored.apply(now, command)).expect("the command is applied")
    }

    fn read<T>(&mut self, kind: &'static str, read: impl FnOnce(&M, &dyn RowSource) -> T) -> T {
        self.count(kind, |stored| read(stored.machine(), stored.rows()))
    }

    /// Lets time pass, and applies the ticks that are due then, as a leader does.
    fn wait(&mut self, ms: u64) {
        self.now = self.now.plus(ms);
        let now = self.now;
        for _ in 0..100 {
            let due = self.read("due", |machine, rows| machine.due(rows, now));
            let Some(tick) = due.expect("the rows can be read") else { return };
            self.apply("tick", &tick);
        }
        panic!("the ticks do not end");
    }

    /// Runs rounds, one in each `period_ms`. Returns their costs.
    fn rounds(&mut self, count: u64, period_ms: u64, round: &impl Fn(&mut Self)) -> Costs {
        for _ in 0..count {
            let end = self.now.plus(period_ms);
            self.round += 1;
            round(self);
            self.wait(end.0 - self.now.0);
            if self.round.is_multiple_of(ROUNDS_PER_FLUSH) {
                self.stored.flush().expect("the memtable is flushed");
            }
        }
        std::mem::take(&mut self.costs)
    }

    /// The costs of an hour, and the number of rows after it.
    fn hour(&mut self, round: &impl Fn(&mut Self)) -> (Costs, u64) {
        self.rounds(WARM_UP_ROUNDS, MINUTE_MS, round);
        let (costs, mut rows) = (self.rounds(60, MINUTE_MS, round), 0);
        let counted = self.stored.rows().scan(&[], &[u8::MAX], &mut |key, _| {
            rows += u64::from(key[0] != OUTBOX_RECORD);
            true
        });
        counted.expect("the rows can be read");
        (costs, rows)
    }

    /// Checks the costs after a month. The calls in `scans` begin before deleted rows, so they must
    /// detect the planted bug. Returns the number of rows after the first and the last hour.
    fn check_month(mut self, scans: &[&str], round: impl Fn(&mut Self)) -> (u64, u64) {
        let (first, first_rows) = self.hour(&round);
        self.rounds(30 * 24, 60 * MINUTE_MS, &round);
        let (last, last_rows) = self.hour(&round);
        self.forgets_gaps = true;
        let planted = self.rounds(6, MINUTE_MS, &round);
        let report = format!("first hour {first:?}\nlast hour {last:?}\n6 planted {planted:?}");
        eprintln!("{report}\nrows: {first_rows}, then {last_rows}");
        for (kind, cost) in &last {
            assert!(is_level(first[kind], *cost), "the cost of {kind} has grown:\n{report}");
        }
        for kind in scans {
            assert!(!is_level(first[kind], 10 * planted[kind]), "{kind} sees no bug:\n{report}");
        }
        (first_rows, last_rows)
    }
}

/// Allows 5 % more, because rows are packed and paged by their numbers.
const fn is_level(first: u64, last: u64) -> bool {
    last * 100 <= first * 105
}

/// Spreads consecutive numbers over all keys, like the random ids of clients.
fn scatter(number: u64) -> u64 {
    number.wrapping_mul(0x9e37_79b9_7f4a_7c15)
}
