//! The state machine of one ledger shard. It implements [`Machine`], through which a replica
//! applies commands and delivers payments from other shards. The operations themselves are methods
//! of [`Transaction`].
//!
//! Invariant: memory does not grow with accounts or transfers.

use tercet_machine::{
    Context, Count as _, DenseKeyRange, Key, LoadError, Machine, RowSource, Rows, ShardId,
    StoreFailure, TimestampMs,
};

use crate::command::{Command, DueHold};
use crate::cross_shard::LedgerRecord;
use crate::hold::HoldAccounts;
use crate::ids::{JournalNumber, TransferId};
use crate::journal::ChainHash;
use crate::limits::MAX_TICK_HOLDS;
use crate::money::Currency;
use crate::order_expiry::DueOrders;
use crate::reply::{Reply, ReplyBody};
use crate::state::{BalanceSums, LedgerCounts, State};
use crate::transaction::{BatchCache, Transaction};
use crate::{cross_shard, rows};

/// One shard of the ledger. Its methods return only what is kept in memory. To read accounts and
/// other rows, use [`crate::LedgerView`].
#[derive(Debug, Default, PartialEq, Eq)]
pub struct LedgerMachine {
    state: State,
    /// Empty between batches.
    cache: BatchCache,
}

impl LedgerMachine {
    /// The last journal entry, and the hash of the journal up to it.
    #[must_use]
    pub const fn journal_end(&self) -> (JournalNumber, ChainHash) {
        (self.state.last, self.state.hash)
    }

    /// The last journal entry that the servers have published to the journal topic.
    #[must_use]
    pub const fn published(&self) -> JournalNumber {
        self.state.published
    }

    /// The sums of all balances by currency.
    pub fn sums(&self) -> impl Iterator<Item = (Currency, BalanceSums)> {
        self.state.sums.iter().map(|(currency, sums)| (*currency, *sums))
    }

    /// How many accounts, packets, holds and other records the shard has.
    #[must_use]
    pub const fn counts(&self) -> LedgerCounts {
        self.state.counts
    }

    /// Up to `MAX_TICK_HOLDS` holds (reservations of money) that have expired at `now`.
    fn due_holds(
        &self,
        rows: &dyn RowSource,
        now: TimestampMs,
    ) -> Result<Vec<DueHold>, StoreFailure> {
        let mut due = Vec::new();
        if self.state.counts.holds == 0 {
            return Ok(due);
        }

        let from = rows::deadline(TimestampMs(0), TransferId(0));
        let to = rows::deadline(now.plus(1), TransferId(0));
        let scanned = rows::scan(rows, from.as_slice(), to.as_slice(), &mut |key, accounts| {
            let (_, hold): (TimestampMs, TransferId) = key;
            let HoldAccounts { debit, credit } = accounts;
            due.push(DueHold { hold, debit, credit });
            Ok(due.len() < MAX_TICK_HOLDS)
        });

        match scanned {
            Ok(()) => Ok(due),
            Err(LoadError::Store(failure)) => Err(failure),
            Err(error) => Err(StoreFailure::new(error.to_string())),
        }
    }
}

impl Machine for LedgerMachine {
    type Command = Command;
    type Reply = Reply;
    type Record = LedgerRecord;

    const DENSE_KEYS: Option<DenseKeyRange> = Some(rows::JOURNAL_PAGES);

    const IS_CHECKED_AFTER_RECOVERY: bool = true;

    fn is_repair(command: &Command) -> bool {
        matches!(command, Command::Repair(_))
    }

    fn load(rows: &dyn RowSource) -> Result<Self, LoadError> {
        State::load(rows).map(|state| Self { state, cache: BatchCache::default() })
    }

    fn keys(&self, command: &Command, keys: &mut Vec<Key>) {
        command.keys(keys);
    }

    fn apply(&mut self, context: &Context, command: Command, rows: &mut Rows) -> Reply {
        let at = context.now;
        let first = self.state.last.next();
        if let Err(refusal) = command.check_sizes() {
            return Reply { at, first, body: ReplyBody::Single(Err(refusal)) };
        }

        let mut transaction = Transaction::begin(context, &mut self.state, &mut self.cache, rows);
        let body = match command {
            Command::Single(operation) => {
                // Only the items of a batch can be marked as first attempts.
                let is_first_attempt = false;
                ReplyBody::Single(transaction.apply(&operation, is_first_attempt))
            }
            Command::Batch(items) => ReplyBody::Batch(transaction.apply_batch(&items)),
            Command::Tick(due) => ReplyBody::Ticked(transaction.tick(&due)),
            Command::ExpireOrders(due) => ReplyBody::Ticked(transaction.expire_orders(&due)),
            Command::Repair(repairs) => ReplyBody::Repaired(transaction.repair(&repairs)),
            Command::Published(number) => {
                self.state.published = self.state.published.max(number.min(self.state.last));
                ReplyBody::Published(self.state.published)
            }
        };
        Reply { at, first, body }
    }

    fn save(&mut self, rows: &mut Rows) {
        self.cache.write(&mut self.state, rows);
        rows.encode(rows::state().as_slice(), &self.state);
    }

    fn record_keys(&self, record: &LedgerRecord, keys: &mut Vec<Key>) {
        cross_shard::record_keys(record, keys);
    }

    fn deliver(
        &mut self,
        context: &Context,
        source: ShardId,
        record: LedgerRecord,
        rows: &mut Rows,
    ) -> Result<(), tercet_machine::RecordRejection> {
        let mut transaction = Transaction::begin(context, &mut self.state, &mut self.cache, rows);
        Ok(transaction.receive(source, &record)?)
    }

    fn due(&self, rows: &dyn RowSource, now: TimestampMs) -> Result<Option<Command>, StoreFailure> {
        let due = self.due_holds(rows, now)?;
        if due.is_empty() {
            return Ok(DueOrders::find(&self.state, rows, now)?.map(Command::ExpireOrders));
        }
        Ok(Some(Command::Tick(due)))
    }

    fn describe_activation(
        &self,
        rows: &dyn RowSource,
        now: TimestampMs,
    ) -> Result<Vec<String>, StoreFailure> {
        let from = rows::deadline(TimestampMs(0), TransferId(0));
        let to = rows::deadline(now.plus(1), TransferId(0));
        let mut holds = 0_u64;
        rows.scan(from.as_slice(), to.as_slice(), &mut |_, _| {
            holds.increase(1);
            true
        })?;
        let orders = DueOrders::count_open(&self.state, rows, now)?;
        let unpublished = self.state.last.0.minus(self.state.published.0);

        let lines = [
            (holds, "holds would expire"),
            (orders, "open orders would expire, each with a webhook to its merchant"),
            (unpublished, "journal entries would be published, if there is a journal topic"),
        ];
        let lines = lines.into_iter().filter(|(count, _)| *count > 0);
        Ok(lines.map(|(count, what)| format!("{count} {what}")).collect())
    }
}
