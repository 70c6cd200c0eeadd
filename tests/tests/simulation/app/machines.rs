//! The real state machines of the ledger and of the red packets, wrapped so that a test can plant
//! one bug in them. The tests in `planted_bugs` use this to show that the simulation detects such
//! bugs.

use std::cell::Cell;

use bytes::Bytes;
use redpacket_ledger::{
    Account, AccountId, Effect, JournalNumber, LedgerMachine, Operation, Refusal, Reply, ReplyBody,
    Transfer,
};
use redpacket_packets::{Notice, OpenPacket, PacketsMachine};
use tercet_machine::{
    Context, Key, Layout as _, LoadError, Machine, RowSource, Rows, ShardId, StoreFailure,
    TimestampMs, Writer,
};

/// A bug that an invariant must detect.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum AppBug {
    /// The unchanged state machine.
    None,
    /// Acknowledges some transfers without booking them.
    LosesTransfers,
    /// Deletes the idempotency keys of transfers.
    ForgetsIds,
    /// Credits one fen more than it debits.
    CreatesMoney,
    /// Books one fen more than the client requested.
    BooksWrongAmounts,
    /// Confirms records from the other shard without booking them.
    DropsIncomingPayments,
    /// Allows a balance to fall below zero.
    Overdraws,
    /// Books the first transfer of an all-or-nothing batch although the batch is refused.
    BooksPartialChains,
    /// Acknowledges some credits of shares without booking them.
    DropsCredits,
    /// Gives a user another share each time the user opens the same packet.
    GivesSecondShares,
    /// Replies to an open with one fen more than the share.
    OverstatesShares,
    /// Confirms the notices about packets of other sets without applying them.
    DropsNotices,
    /// Writes a row that differs between replicas.
    Diverges,
}

/// A bug that affects only some commands hits every nth log entry.
const TRIGGER_INTERVAL: u64 = 3;

thread_local! {
    /// A simulation runs on one thread, so this applies to all its replicas.
    static BUG: Cell<AppBug> = const { Cell::new(AppBug::None) };
    /// State outside the log, for [`AppBug::Diverges`].
    static HIDDEN_STATE: Cell<u64> = const { Cell::new(0) };
}

/// Plants `bug` in all ledger and packet state machines on this thread.
pub(crate) fn plant(bug: AppBug) {
    BUG.set(bug);
}

fn is_planted(bug: AppBug) -> bool {
    BUG.get() == bug
}

// The next three functions repeat the stored layout of the row keys. If that layout changes, the
// tests of the planted bugs fail.

fn account_row_key(account: AccountId) -> Key {
    let mut key = Writer::with_capacity(18);
    key.u8(0x10);
    key.u8(1);
    key.u128(account.0);
    key.finish()
}

/// Whether a row stores idempotency keys that clients chose.
fn is_client_key_row(key: &Key) -> bool {
    matches!(key.as_ref(), [0x11, 0x01, ..])
}

fn claim_row_key(open: &OpenPacket) -> Key {
    let mut key = Writer::with_capacity(33);
    key.u8(0x22);
    key.u128(open.packet.bits());
    key.u128(open.user.0);
    key.finish()
}

/// Changes a balance without a journal entry.
fn add_to_balance(rows: &mut Rows, account: AccountId, fen: i64) {
    let key = account_row_key(account);
    let Some(mut row) = rows.get(&key).and_then(|row| Account::from_bytes(row).ok()) else {
        return;
    };
    row.balance.0 += fen;
    rows.put(key, row.to_bytes());
}

/// A ledger shard with the bug that is planted on this thread.
pub(crate) struct LedgerUnderTest(LedgerMachine);

impl LedgerUnderTest {
    pub(crate) const fn shard(&self) -> &LedgerMachine {
        &self.0
    }

    /// If the planted bug drops this command, returns the reply that pretends success.
    fn fake_reply(&self, context: &Context, command: &redpacket_ledger::Command) -> Option<Reply> {
        let is_dropped = match command {
            redpacket_ledger::Command::Single(Operation::Transfer(_)) => {
                is_planted(AppBug::LosesTransfers)
            }
            redpacket_ledger::Command::Single(Operation::CreditShare(_)) => {
                is_planted(AppBug::DropsCredits)
            }
            _ => false,
        };
        let first = JournalNumber(self.0.journal_end().0.0 + 1);
        let body = ReplyBody::Single(Ok(Effect::Booked(first)));
        (is_dropped && context.index.0.is_multiple_of(TRIGGER_INTERVAL)).then_some(Reply {
            at: context.now,
            first,
            body,
        })
    }

    fn transfer(&mut self, context: &Context, mut transfer: Transfer, rows: &mut Rows) -> Reply {
        let is_triggered = context.index.0.is_multiple_of(TRIGGER_INTERVAL);
        if is_planted(AppBug::BooksWrongAmounts) {
            transfer.money.amount.0 += 1;
        }
        // To overdraw, lend the amount to the debit account for the duration of the transfer.
        let overdraft =
            if is_planted(AppBug::Overdraws) && is_triggered { transfer.money.amount.0 } else { 0 };
        add_to_balance(rows, transfer.debit, overdraft);
        let reply = self.0.apply(
            context,
            redpacket_ledger::Command::Single(Operation::Transfer(transfer)),
            rows,
        );
        add_to_balance(rows, transfer.debit, -overdraft);
        if is_planted(AppBug::CreatesMoney)
            && is_triggered
            && matches!(reply.body, ReplyBody::Single(Ok(_)))
        {
            add_to_balance(rows, transfer.credit, 1);
        }
        reply
    }
}

impl Machine for LedgerUnderTest {
    type Command = redpacket_ledger::Command;
    type Reply = Reply;

    fn load(rows: &dyn RowSource) -> Result<Self, LoadError> {
        LedgerMachine::load(rows).map(Self)
    }

    fn keys(&self, command: &Self::Command, keys: &mut Vec<Key>) {
        self.0.keys(command, keys);
    }

    fn apply(&mut self, context: &Context, command: Self::Command, rows: &mut Rows) -> Reply {
        if let Some(fake_reply) = self.fake_reply(context, &command) {
            return fake_reply;
        }
        let reply = match command {
            redpacket_ledger::Command::Single(Operation::Transfer(transfer)) => {
                self.transfer(context, transfer, rows)
            }
            redpacket_ledger::Command::Batch(items) if is_planted(AppBug::BooksPartialChains) => {
                let first = items.first().map(|item| item.operation.clone());
                let reply = self.0.apply(context, redpacket_ledger::Command::Batch(items), rows);
                let refusal = Err(Refusal::LinkedFailed);
                let is_refused =
                    matches!(&reply.body, ReplyBody::Batch(results) if results.contains(&refusal));
                if let Some(operation) = first.filter(|_| is_refused) {
                    self.0.apply(context, redpacket_ledger::Command::Single(operation), rows);
                }
                reply
            }
            command => self.0.apply(context, command, rows),
        };
        if is_planted(AppBug::Diverges) {
            HIDDEN_STATE.set(HIDDEN_STATE.get() + 1);
            rows.put(
                Bytes::from_static(&[0xee]),
                Bytes::copy_from_slice(&HIDDEN_STATE.get().to_be_bytes()),
            );
        }
        reply
    }

    fn save(&mut self, rows: &mut Rows) {
        self.0.save(rows);
        if is_planted(AppBug::ForgetsIds) {
            let keys: Vec<Key> =
                rows.changes().map(|(key, _)| key.clone()).filter(is_client_key_row).collect();
            keys.into_iter().for_each(|key| rows.delete(key));
        }
    }

    fn record_keys(&self, record: &Bytes, keys: &mut Vec<Key>) {
        self.0.record_keys(record, keys);
    }

    fn deliver(
        &mut self,
        context: &Context,
        source: ShardId,
        record: &Bytes,
        rows: &mut Rows,
    ) -> Result<(), String> {
        if is_planted(AppBug::DropsIncomingPayments) {
            return Ok(());
        }
        self.0.deliver(context, source, record, rows)
    }

    fn due(
        &self,
        rows: &dyn RowSource,
        now: TimestampMs,
    ) -> Result<Option<Self::Command>, StoreFailure> {
        self.0.due(rows, now)
    }
}

/// A packet shard with the bug that is planted on this thread.
pub(crate) struct PacketsUnderTest(PacketsMachine);

impl PacketsUnderTest {
    pub(crate) const fn shard(&self) -> &PacketsMachine {
        &self.0
    }
}

impl Machine for PacketsUnderTest {
    type Command = redpacket_packets::Command;
    type Reply = redpacket_packets::Reply;

    fn load(rows: &dyn RowSource) -> Result<Self, LoadError> {
        PacketsMachine::load(rows).map(Self)
    }

    fn keys(&self, command: &Self::Command, keys: &mut Vec<Key>) {
        self.0.keys(command, keys);
    }

    fn apply(
        &mut self,
        context: &Context,
        command: Self::Command,
        rows: &mut Rows,
    ) -> redpacket_packets::Reply {
        if let redpacket_packets::Command::OpenPacket(open) = &command
            && is_planted(AppBug::GivesSecondShares)
        {
            rows.delete(claim_row_key(open));
        }
        let mut reply = self.0.apply(context, command, rows);
        if let redpacket_packets::Reply::Opened(credit) = &mut reply
            && is_planted(AppBug::OverstatesShares)
        {
            credit.fen.0 += 1;
        }
        reply
    }

    fn save(&mut self, rows: &mut Rows) {
        self.0.save(rows);
    }

    fn record_keys(&self, record: &Bytes, keys: &mut Vec<Key>) {
        self.0.record_keys(record, keys);
    }

    fn deliver(
        &mut self,
        context: &Context,
        source: ShardId,
        record: &Bytes,
        rows: &mut Rows,
    ) -> Result<(), String> {
        if is_planted(AppBug::DropsNotices)
            && !matches!(Notice::from_bytes(record), Ok(Notice::Chat { .. }))
        {
            return Ok(());
        }
        self.0.deliver(context, source, record, rows)
    }

    fn due(
        &self,
        rows: &dyn RowSource,
        now: TimestampMs,
    ) -> Result<Option<Self::Command>, StoreFailure> {
        self.0.due(rows, now)
    }
}
