//! Tests of the simulation itself. Each plants a bug from outside the servers, and the expected
//! invariants must report it. The bugs inside them are in `tests/mutants.patch`.

use std::time::Duration;

use redpacket_ledger::{
    Account, AccountId, BatchItem, Command, Effect, LedgerMachine, Operation, Refusal, Reply,
    ReplyBody, Transfer,
};
use redpacket_packets::{Notice, OpenPacket, PacketsMachine, SetId};
use tercet_machine::{
    Context, Interceptor, Key, Layout as _, Machine as _, Rows, ShardId, Writer, intercept,
};
use tokio::time::sleep;

use super::plan::Plan;
use super::run::run_plan;
use crate::harness::cluster::Cluster;
use crate::harness::nemesis::{Fault, inject_faults};
use crate::harness::node::Stop;
use crate::harness::seeds::assert_reported;

/// A bug that affects only some commands hits every nth log entry.
const TRIGGER_INTERVAL: u64 = 2;

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum LedgerBug {
    /// Acknowledges some transfers without booking them.
    LosesTransfers,
    /// Deletes the idempotency keys of transfers.
    ForgetsIds,
    /// Credits one fen more than it debits.
    CreatesMoney,
    /// Books one fen more than the client requested.
    BooksWrongAmounts,
    /// Confirms records from another shard without booking them.
    DropsIncomingPayments,
    /// Allows a balance to fall below zero.
    Overdraws,
    /// Books the first transfer of a chain although the chain is refused.
    BooksPartialChains,
    /// Acknowledges some credits of shares without booking them.
    DropsCredits,
    /// Does not store that the order of a refused send is used up.
    ForgetsRefusals,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum PacketBug {
    /// Gives a user another share each time the user opens the same packet.
    GivesSecondShares,
    /// Replies to an open with one fen more than the share.
    OverstatesShares,
    /// Confirms the notices about packets of other sets without applying them.
    DropsNotices,
    /// Creates no packet, and says that it exists.
    DropsPackets,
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
fn add_to_balance(machine: &mut LedgerMachine, rows: &mut Rows, account: AccountId, fen: i64) {
    // This writes the accounts that the machine has cached.
    machine.save(rows);
    let key = account_row_key(account);
    let Some(mut row) = rows.get(&key).and_then(|row| Account::from_bytes(row).ok()) else {
        return;
    };
    row.balance.0 += fen;
    rows.put(key, row.to_bytes());
}

impl LedgerBug {
    fn transfer(
        self,
        machine: &mut LedgerMachine,
        context: &Context,
        mut transfer: Transfer,
        rows: &mut Rows,
    ) -> Reply {
        if self == Self::BooksWrongAmounts {
            transfer.money.amount.0 += 1;
        }
        // To overdraw, lend the amount to the debit account for the duration of the transfer.
        let loan = if self == Self::Overdraws { transfer.money.amount.0 } else { 0 };
        add_to_balance(machine, rows, transfer.debit, loan);
        let command = Command::Batch(vec![BatchItem::single(Operation::Transfer(transfer))]);
        let reply = machine.apply(context, command, rows);
        add_to_balance(machine, rows, transfer.debit, -loan);
        add_to_balance(machine, rows, transfer.credit, i64::from(self == Self::CreatesMoney));
        if self == Self::ForgetsIds {
            let keys: Vec<Key> = rows.changes().map(|(key, _)| key.clone()).collect();
            keys.into_iter().filter(is_client_key_row).for_each(|key| rows.delete(key));
        }
        reply
    }
}

/// The reply to one operation that is not booked, as if it were.
fn pretend_booking(machine: &LedgerMachine, context: &Context) -> Reply {
    let first = machine.journal_end().0.next();
    Reply { at: context.now, first, body: ReplyBody::Batch(vec![Ok(Effect::Booked(first))]) }
}

impl Interceptor<LedgerMachine> for LedgerBug {
    fn apply(
        &self,
        machine: &mut LedgerMachine,
        context: &Context,
        command: Command,
        rows: &mut Rows,
    ) -> Reply {
        let Command::Batch(items) = &command else { return machine.apply(context, command, rows) };
        let first = items[0].operation.clone();
        let is_triggered = context.index.0.is_multiple_of(TRIGGER_INTERVAL);
        match (self, &first, items.len()) {
            (Self::LosesTransfers, Operation::Transfer(_), 1)
            | (Self::DropsCredits, Operation::CreditShare(_), 1)
                if is_triggered =>
            {
                pretend_booking(machine, context)
            }
            (Self::ForgetsRefusals, Operation::SettleOrCancel(_), 1) => {
                let body = ReplyBody::Batch(vec![Ok(Effect::Cancelled)]);
                Reply { body, ..pretend_booking(machine, context) }
            }
            (_, Operation::Transfer(transfer), 1) => {
                self.transfer(machine, context, *transfer, rows)
            }
            (Self::BooksPartialChains, ..) => {
                let reply = machine.apply(context, command, rows);
                if matches!(&reply.body, ReplyBody::Batch(it) if it[0] == Err(Refusal::LinkedFailed))
                {
                    machine.apply(context, Command::Single(first), rows);
                }
                reply
            }
            _ => machine.apply(context, command, rows),
        }
    }

    fn deliver(
        &self,
        machine: &mut LedgerMachine,
        context: &Context,
        source: ShardId,
        record: redpacket_ledger::LedgerRecord,
        rows: &mut Rows,
    ) -> Result<(), tercet_machine::RecordRejection> {
        if *self == Self::DropsIncomingPayments {
            return Ok(());
        }
        machine.deliver(context, source, record, rows)
    }
}

impl Interceptor<PacketsMachine> for PacketBug {
    fn apply(
        &self,
        machine: &mut PacketsMachine,
        context: &Context,
        command: redpacket_packets::Command,
        rows: &mut Rows,
    ) -> redpacket_packets::Reply {
        use redpacket_packets::{Command, Reply};

        let opened =
            if let Command::OpenPacket(open) = &command { Some(open.clone()) } else { None };
        if *self == Self::DropsPackets && matches!(command, Command::CreatePacket { .. }) {
            return Reply::Refused(redpacket_packets::Refusal::AlreadyExists);
        }
        let mut reply = machine.apply(context, command, rows);
        match (self, opened, &mut reply) {
            (Self::GivesSecondShares, Some(open), _) => rows.delete(claim_row_key(&open)),
            (Self::OverstatesShares, _, Reply::Opened(credit)) => credit.fen.0 += 1,
            _ => {}
        }
        reply
    }

    fn deliver(
        &self,
        machine: &mut PacketsMachine,
        context: &Context,
        source: ShardId,
        record: Notice,
        rows: &mut Rows,
    ) -> Result<(), tercet_machine::RecordRejection> {
        let is_about_chat = matches!(record, Notice::Chat { .. });
        if *self == Self::DropsNotices && !is_about_chat {
            return Ok(());
        }
        machine.deliver(context, source, record, rows)
    }
}

macro_rules! detects {
    ($($name:ident: $bug:expr, $expected:expr;)*) => {
        $(#[test]
        fn $name() {
            assert_reported(&$expected, |seed| {
                run_plan(Plan::quiet(seed), || intercept($bug), inject_faults)
            });
        })*
    };
}

detects! {
    lost_transfers: LedgerBug::LosesTransfers, ["lost"];
    forgotten_idempotency_keys: LedgerBug::ForgetsIds, ["duplicated", "retry"];
    created_money: LedgerBug::CreatesMoney, ["sum", "balance", "audit"];
    wrong_amounts: LedgerBug::BooksWrongAmounts, ["unrequested"];
    dropped_incoming_payments: LedgerBug::DropsIncomingPayments, ["cross-shard", "sum", "no flow"];
    overdrafts: LedgerBug::Overdraws, ["overdraft"];
    partial_chains: LedgerBug::BooksPartialChains, ["refused", "chain"];
    dropped_credits: LedgerBug::DropsCredits, ["credit", "refund"];
    forgotten_refusals: LedgerBug::ForgetsRefusals, ["outcome"];
    second_shares: PacketBug::GivesSecondShares, ["packet"];
    overstated_shares: PacketBug::OverstatesShares, ["open"];
    dropped_notices: PacketBug::DropsNotices, ["copy", "receipt", "totals"];
    paid_packets_that_are_not_created: PacketBug::DropsPackets, ["order"];
}

#[test]
fn synced_writes_that_all_disks_lose() {
    let lose_entries = async |cluster: &Cluster| {
        sleep(Duration::from_secs(3)).await;
        cluster.inject(Fault::Down { nodes: vec![1, 2, 3], stop: Stop::PowerFailure });
        let shard = SetId(0).ledger_shard();
        cluster.nodes().iter().for_each(|node| node.disk.lose_synced_entries(shard, 5));
        cluster.heal_all();
    };
    assert_reported(&["lost"], |seed| run_plan(Plan::quiet(seed), || (), lose_entries));
}
