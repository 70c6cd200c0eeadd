//! Benchmark of batches of transfers, and of the bytes of rows per transfer.
//!
//! Run `cargo bench --bench ledger_apply`. Add `-- NAME` for only the cases with NAME in their
//! name. The time to read and commit rows in memory is reported separately.
//!
//! This does not measure a cluster: there is no log, network or disk.
#![expect(clippy::print_stdout, reason = "a benchmark prints its results")]

use std::cell::Cell;
use std::time::{Duration, Instant};

use bytes::Bytes;
use redpacket_ledger::{
    AccountId, BatchItem, Command, Currency, CustomerKind, ExternalTransfer, LedgerMachine, Money,
    OpenAccount, Operation, Transfer, TransferId,
};
use tercet_machine::{
    BodyRef, EntryWriter, FeatureLevel, Host, Key, Layout, LogIndex, MemoryStore, RequestId,
    RowSource, RowVisitor, ScanRange, ShardId, StoreFailure, TimestampMs, mix_bits,
};

const BATCH_TRANSFERS: u64 = 8_000;
const ROUNDS: u64 = 24;
/// The first byte of the key of an account's row.
const ACCOUNT_ROW_TAG: u8 = 0x10;

/// A store in memory that measures the time of its batched reads.
struct TimedStore<'a> {
    store: &'a MemoryStore,
    reading: Cell<Duration>,
}

impl RowSource for TimedStore<'_> {
    fn get(&self, key: &[u8]) -> Result<Option<Bytes>, StoreFailure> {
        self.store.get(key)
    }

    fn get_many(&self, keys: &[Key]) -> Result<Vec<Option<Bytes>>, StoreFailure> {
        let start = Instant::now();
        let rows = self.store.get_many(keys);
        self.reading.set(self.reading.get() + start.elapsed());
        rows
    }

    fn scan_range(&self, range: ScanRange<'_>, visit: RowVisitor<'_>) -> Result<(), StoreFailure> {
        self.store.scan_range(range, visit)
    }

    fn body(&self, body: BodyRef) -> Result<Option<Bytes>, StoreFailure> {
        self.store.body(body)
    }
}

struct Shard {
    store: MemoryStore,
    host: Host<LedgerMachine>,
    index: u64,
}

/// The cost of a series of batches.
#[derive(Default)]
struct Cost {
    applying: Vec<Duration>,
    reading: Duration,
    committing: Duration,
    rows: u64,
    row_bytes: u64,
    account_bytes: u64,
    entry_bytes: u64,
}

impl Shard {
    fn with_accounts(accounts: u64) -> Self {
        let store = MemoryStore::with_feature_level(FeatureLevel::LATEST);
        let host = store.host(ShardId(1)).expect("an empty store loads");
        let mut shard = Self { store, host, index: 0 };
        let mut cost = Cost::default();
        for first in (0..accounts).step_by(4_000) {
            let mut items = Vec::new();
            for number in first..accounts.min(first + 4_000) {
                let (account, money) = (account(number), Money::cny(1_000_000_000));
                let kind = CustomerKind::User;
                items.push(Operation::OpenAccount(OpenAccount {
                    account,
                    kind,
                    currency: Currency::CNY,
                }));
                let id = TransferId(u128::from(number) | 1 << 100);
                items.push(Operation::Fund(ExternalTransfer { id, account, money, memo: 0 }));
            }
            shard.apply(&batch(items), &mut cost);
        }
        shard
    }

    fn apply(&mut self, command: &Command, cost: &mut Cost) {
        self.index += 1;
        let mut entry = EntryWriter::default();
        entry.push(RequestId::NONE, &tercet_machine::Command::Machine(command.to_bytes()));
        let entry = entry.finish(TimestampMs(1_700_000_000_000 + self.index), self.index);
        cost.entry_bytes += entry.len() as u64;
        let source = TimedStore { store: &self.store, reading: Cell::default() };
        let start = Instant::now();
        let outcome = self
            .host
            .apply(&[(LogIndex(self.index), entry)], &source)
            .expect("rows in memory can be read");
        cost.applying.push(start.elapsed() - source.reading.get());
        cost.reading += source.reading.get();
        let start = Instant::now();
        self.store.commit(&outcome.rows);
        cost.committing += start.elapsed();
        for (key, value) in outcome.rows.changes() {
            let bytes = (key.len() + value.map_or(0, Bytes::len)) as u64;
            cost.rows += 1;
            cost.row_bytes += bytes;
            cost.account_bytes += if key.first() == Some(&ACCOUNT_ROW_TAG) { bytes } else { 0 };
        }
    }
}

fn batch(operations: Vec<Operation>) -> Command {
    Command::Batch(operations.into_iter().map(BatchItem::single).collect())
}

/// Hashes `number` with SplitMix64.
fn pseudorandom_id(number: u64) -> u128 {
    u128::from(mix_bits(number.wrapping_add(0x9e37_79b9_7f4a_7c15))) << 64
        | u128::from(mix_bits(number))
}

fn account(number: u64) -> AccountId {
    AccountId(pseudorandom_id(number))
}

/// The order of ids: ascending, as from `app_client::IdGenerator`, or random.
#[derive(Clone, Copy, PartialEq, Eq)]
enum Ids {
    Ascending,
    Random,
}

/// Runs one case and prints its line. `accounts_of` returns the debit and the credit account for
/// the number of a transfer.
fn measure(name: &str, ids: Ids, accounts: u64, accounts_of: impl Fn(u64) -> (u64, u64)) {
    let filters: Vec<String> =
        std::env::args().skip(1).filter(|filter| !filter.starts_with('-')).collect();
    if !filters.iter().all(|filter| name.contains(filter)) {
        return;
    }
    let mut shard = Shard::with_accounts(accounts);
    let mut cost = Cost::default();
    for round in 0..ROUNDS {
        let transfers = (0..BATCH_TRANSFERS).map(|position| {
            let number = round * BATCH_TRANSFERS + position;
            let (debit, credit) = accounts_of(number);
            Operation::Transfer(Transfer {
                id: TransferId(if ids == Ids::Ascending {
                    1 << 120 | u128::from(number)
                } else {
                    pseudorandom_id(number ^ 1 << 50)
                }),
                debit: account(debit),
                credit: account(credit),
                money: Money::cny(100 + i64::try_from(number % 900).expect("small")),
                code: 7,
                memo: 0,
            })
        });
        shard.apply(&batch(transfers.collect()), &mut cost);
    }
    cost.applying.sort_unstable();
    let count = ROUNDS * BATCH_TRANSFERS;
    let rate = |time: Duration| BATCH_TRANSFERS as u128 * 1_000_000 / time.as_micros().max(1);
    let nanos_per_transfer = |time: Duration| time.as_nanos() / u128::from(count);
    println!(
        "{name:<20} {:>9}/s best {:>9}/s median | read {:>5} ns commit {:>5} ns | {:>4} bytes of rows, {:>3} of them \
         accounts, {:>3}.{:02} rows | entry {:>3} bytes",
        rate(cost.applying[0]),
        rate(cost.applying[cost.applying.len() / 2]),
        nanos_per_transfer(cost.reading),
        nanos_per_transfer(cost.committing),
        cost.row_bytes / count,
        cost.account_bytes / count,
        cost.rows / count,
        cost.rows * 100 / count % 100,
        cost.entry_bytes / count,
    );
}

fn main() {
    let random_pair = |number: u64, accounts: u64| {
        let debit =
            u64::try_from(pseudorandom_id(number) & 0xffff_ffff).expect("32 bits") % accounts;
        (debit, (debit + 1 + number % (accounts - 1)) % accounts)
    };
    measure("64 accounts", Ids::Ascending, 64, |number| random_pair(number, 64));
    measure("64, random ids", Ids::Random, 64, |number| random_pair(number, 64));
    measure("200,000 accounts", Ids::Ascending, 200_000, |number| random_pair(number, 200_000));
    measure("one hot account", Ids::Ascending, 200_000, |number| {
        (1 + random_pair(number, 199_999).0, 0)
    });
}
