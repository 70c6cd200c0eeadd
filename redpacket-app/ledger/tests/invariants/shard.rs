//! The test harness: a ledger shard with its rows in memory, a few named accounts, and short
//! constructors for operations.

use bytes::Bytes;
use redpacket_ledger::{
    Account, AccountId, AccountKey, AddPendingCredit, BatchItem, CloseOrder, Command, CreditShare,
    CrossShardTransfer, Currency, CustomerKind, Effect, ExternalTransfer, Fen, Hold, JournalNumber,
    LedgerMachine, LedgerView, Money, OpenAccount, Operation, OperationResult, OrderId, PacketId,
    PayOrder, PayPacket, PendingCreditKey, PlaceOrder, PostHold, RefundOrder, RefundPacket,
    Refusal, Reply, ReplyBody, RestrictAccount, RetrySuspenseItem, SetSpendingLimit, ShardAudit,
    ShareId, Transfer, TransferId, VoidHold,
};
use tercet_machine::{
    Answer as HostAnswer, EntryWriter, FeatureLevel, Host, Key, Layout, LogIndex, MemoryStore,
    RequestId, ShardId, SystemCommand, TimestampMs,
};

pub(crate) const HERE: ShardId = ShardId(1);
pub(crate) const THERE: ShardId = ShardId(2);
pub(crate) const ANN: u128 = 1;
pub(crate) const BEN: u128 = 2;
pub(crate) const SHOP: u128 = 3;
/// An account in US dollars.
pub(crate) const DAN: u128 = 4;
/// An account that is closed.
pub(crate) const EVE: u128 = 5;
/// An account that does not exist.
pub(crate) const NOBODY: u128 = 6;
pub(crate) const USD: Currency = Currency(840);

/// Values for `is_linked` in [`Shard::batch`]: whether an item forms a chain with the next one.
pub(crate) const LINKED: bool = true;
pub(crate) const UNLINKED: bool = false;
/// Values for `is_frozen` in [`restrict`].
pub(crate) const FROZEN: bool = true;
pub(crate) const UNFROZEN: bool = false;

/// The first byte of the key of each kind of row.
pub(crate) mod tags {
    pub(crate) const CLOCK: u8 = 0x07;
    pub(crate) const ACCOUNT: u8 = 0x10;
    pub(crate) const BUCKET: u8 = 0x11;
    pub(crate) const HOLD: u8 = 0x12;
    pub(crate) const DEADLINE: u8 = 0x13;
    pub(crate) const JOURNAL: u8 = 0x14;
    pub(crate) const PAID_PACKET: u8 = 0x15;
    pub(crate) const STATEMENT: u8 = 0x16;
    pub(crate) const PENDING_CREDIT: u8 = 0x17;
    pub(crate) const SUSPENSE_ITEM: u8 = 0x18;
    pub(crate) const STATE: u8 = 0x1f;
}

pub(crate) struct Shard {
    pub(crate) store: MemoryStore,
    pub(crate) host: Host<LedgerMachine>,
    shard: ShardId,
    index: u64,
    pub(crate) now: u64,
}

impl Shard {
    pub(crate) fn empty(shard: ShardId) -> Self {
        let store = MemoryStore::with_feature_level(FeatureLevel::LATEST);
        let host = store.host(shard).expect("an empty store loads");
        Self { store, host, shard, index: 0, now: 1_000 }
    }

    /// Loads a new shard from a copy of the rows of `other`, as a restart does.
    pub(crate) fn with_rows_of(other: &Self) -> Self {
        let store = other.store.clone();
        let host = store.host(other.shard).expect("the rows load");
        Self { store, host, ..*other }
    }

    /// A shard with the accounts above. Transfer 1 funded Ann with 1,000 fen.
    pub(crate) fn with_accounts(shard_id: ShardId) -> Self {
        let mut shard = Self::empty(shard_id);
        for operation in initial_accounts() {
            shard.apply(operation).expect("the operation succeeds");
        }
        shard
    }

    pub(crate) fn run(&mut self, command: &Command) -> ReplyBody {
        self.reply(command).body
    }

    pub(crate) fn reply(&mut self, command: &Command) -> Reply {
        self.index += 1;
        let now = TimestampMs(self.now);
        tercet_recorder::run(&mut self.store, &mut self.host, LogIndex(self.index), now, command)
            .expect("the command and its reply decode")
    }

    pub(crate) fn apply(&mut self, operation: Operation) -> OperationResult {
        match self.run(&Command::Single(operation)) {
            ReplyBody::Single(result) => result,
            other => panic!("one operation has one result, not {other:?}"),
        }
    }

    pub(crate) fn batch(&mut self, items: Vec<(bool, Operation)>) -> Vec<OperationResult> {
        let item = |(is_linked, operation)| BatchItem { is_linked, ..BatchItem::single(operation) };
        let items = items.into_iter().map(item).collect();
        match self.run(&Command::Batch(items)) {
            ReplyBody::Batch(results) => results,
            other => panic!("expected the results of a batch, not {other:?}"),
        }
    }

    /// Runs a system command and returns its reply.
    pub(crate) fn system(&mut self, system: SystemCommand) -> Bytes {
        self.index += 1;
        let mut entry = EntryWriter::default();
        entry.push(RequestId::NONE, &tercet_machine::Command::System(system));
        let entry = (LogIndex(self.index), entry.finish(TimestampMs(self.now), 0));
        let outcome = tercet_recorder::apply(&mut self.host, &[entry], &self.store)
            .expect("rows in memory can be read");
        self.store.commit(&outcome.rows);
        match outcome.answers.into_iter().flatten().next() {
            Some(HostAnswer::Reply(reply)) => reply,
            other => panic!("expected the reply to a system command, not {other:?}"),
        }
    }

    /// Applies a `Tick` for the expired holds, as the leader does. Returns how many holds it ended.
    pub(crate) fn tick(&mut self) -> u32 {
        use tercet_machine::Machine as _;
        let due = self
            .host
            .machine()
            .due(&self.store, TimestampMs(self.now))
            .expect("rows in memory can be read");
        due.map_or(0, |command| match self.run(&command) {
            ReplyBody::Ticked(ended) => ended,
            other => panic!("expected the count of a tick, not {other:?}"),
        })
    }

    /// All rows except the clock and the stored results. A refused operation must not change them.
    pub(crate) fn money_rows(&self) -> Vec<(Key, Bytes)> {
        self.all_rows().into_iter().filter(|(key, _)| key.first() != Some(&tags::BUCKET)).collect()
    }

    /// All rows except the clock. An operation without effect must not change them.
    pub(crate) fn all_rows(&self) -> Vec<(Key, Bytes)> {
        let rows = self.store.rows().filter(|(key, _)| key.as_ref() != [tags::CLOCK]);
        rows.map(|(key, value)| (key.clone(), value.clone())).collect()
    }

    pub(crate) fn view(&self) -> LedgerView<'_> {
        LedgerView::over(&self.store)
    }

    pub(crate) fn account(&self, key: AccountKey) -> Option<Account> {
        self.view().account(key).expect("account rows decode")
    }

    pub(crate) fn customer(&self, account: u128) -> Account {
        self.account(AccountKey::Customer(AccountId(account))).expect("the account is open")
    }

    pub(crate) fn balance(&self, account: u128) -> i64 {
        self.customer(account).balance.0
    }

    pub(crate) fn available(&self, account: u128) -> i64 {
        self.customer(account).available().0
    }

    pub(crate) fn escrow(&self, packet: u128) -> i64 {
        self.account(AccountKey::Escrow(packet_id(packet))).map_or(0, |account| account.balance.0)
    }

    pub(crate) fn audit(&self) -> ShardAudit {
        self.view().audit().expect("rows decode")
    }

    /// The result of an audit without the hash, which depends on where the journal's pages end.
    pub(crate) fn audited_totals(&self) -> impl PartialEq + std::fmt::Debug + use<> {
        let ShardAudit { discrepancies, checkpoint } = self.audit();
        (discrepancies, checkpoint.last, checkpoint.sums, checkpoint.sent, checkpoint.received)
    }

    /// Checks every invariant from the rows, and that the state in memory matches them.
    pub(crate) fn check(&self) {
        assert_eq!(self.audit().discrepancies, [], "the audit finds nothing");
        let reloaded: Host<LedgerMachine> = self.store.host(self.shard).expect("the rows load");
        assert_eq!(reloaded.machine(), self.host.machine(), "the state in memory matches the rows");
    }
}

pub(crate) fn initial_accounts() -> Vec<Operation> {
    vec![
        open(ANN, Currency::CNY),
        open(BEN, Currency::CNY),
        Operation::OpenAccount(OpenAccount {
            account: AccountId(SHOP),
            kind: CustomerKind::Merchant,
            currency: Currency::CNY,
        }),
        open(DAN, USD),
        open(EVE, Currency::CNY),
        Operation::CloseAccount(AccountId(EVE)),
        fund(1, ANN, 1_000),
    ]
}

pub(crate) fn booked(number: u64) -> OperationResult {
    Ok(Effect::Booked(JournalNumber(number)))
}

pub(crate) fn refused(refusal: Refusal) -> OperationResult {
    Err(refusal)
}

/// The packet with this number. The lowest byte of its id is zero.
pub(crate) const fn packet_id(number: u128) -> PacketId {
    PacketId::new(number << 8)
}

pub(crate) const fn share(packet: u128, share: u32) -> ShareId {
    ShareId { packet: packet_id(packet), share }
}

pub(crate) fn open(account: u128, currency: Currency) -> Operation {
    Operation::OpenAccount(OpenAccount {
        account: AccountId(account),
        kind: CustomerKind::User,
        currency,
    })
}

pub(crate) fn external_transfer(id: u128, account: u128, fen: i64) -> ExternalTransfer {
    ExternalTransfer {
        id: TransferId(id),
        account: AccountId(account),
        money: Money::cny(fen),
        memo: 0,
    }
}

pub(crate) fn fund(id: u128, account: u128, fen: i64) -> Operation {
    Operation::Fund(external_transfer(id, account, fen))
}

pub(crate) fn withdraw(id: u128, account: u128, fen: i64) -> Operation {
    Operation::Withdraw(external_transfer(id, account, fen))
}

pub(crate) fn transfer(id: u128, debit: u128, credit: u128, fen: i64) -> Operation {
    let (debit, credit) = (AccountId(debit), AccountId(credit));
    Operation::Transfer(Transfer {
        id: TransferId(id),
        debit,
        credit,
        money: Money::cny(fen),
        code: 7,
        memo: 0,
    })
}

pub(crate) fn cross_shard_transfer(
    id: u128,
    debit: u128,
    credit: u128,
    to_shard: ShardId,
    fen: i64,
) -> Operation {
    let Operation::Transfer(transfer) = transfer(id, debit, credit, fen) else {
        panic!("wrong operation type")
    };
    Operation::CrossShardTransfer(CrossShardTransfer { transfer, to_shard })
}

pub(crate) fn restrict(account: u128, max_balance: i64, is_frozen: bool) -> Operation {
    Operation::RestrictAccount(RestrictAccount {
        account: AccountId(account),
        max_balance: Some(Fen(max_balance)),
        is_frozen: Some(is_frozen),
        id: None,
    })
}

/// Sets the spending limits of an account.
pub(crate) fn limit(account: u128, max_payment: i64, max_day: i64) -> Operation {
    Operation::SetSpendingLimit(SetSpendingLimit {
        account: AccountId(account),
        max_payment: Some(Fen(max_payment)),
        max_day: Some(Fen(max_day)),
        is_initial: false,
        id: None,
    })
}

pub(crate) fn hold(id: u128, debit: u128, credit: u128, fen: i64, hold_ms: u64) -> Operation {
    hold_for(id, debit, (credit, HERE), fen, hold_ms)
}

/// A hold for an account in `to_shard`.
pub(crate) fn hold_for(
    id: u128,
    debit: u128,
    (credit, to_shard): (u128, ShardId),
    fen: i64,
    hold_ms: u64,
) -> Operation {
    let (debit, credit) = (AccountId(debit), AccountId(credit));
    Operation::Hold(Hold {
        id: TransferId(id),
        debit,
        credit,
        to_shard,
        money: Money::cny(fen),
        hold_ms,
        code: 9,
        memo: 0,
    })
}

pub(crate) fn post(id: u128, hold: u128, debit: u128, credit: u128, fen: Option<i64>) -> Operation {
    let (debit, credit) = (AccountId(debit), AccountKey::Customer(AccountId(credit)));
    Operation::PostHold(PostHold {
        id: TransferId(id),
        hold: TransferId(hold),
        debit,
        credit,
        amount: fen.map(Fen),
    })
}

pub(crate) fn void(id: u128, hold: u128, debit: u128, credit: u128) -> Operation {
    let (debit, credit) = (AccountId(debit), AccountKey::Customer(AccountId(credit)));
    Operation::VoidHold(VoidHold { id: TransferId(id), hold: TransferId(hold), debit, credit })
}

/// Pays for a packet.
pub(crate) fn pay(order: u128, packet: u128, payer: u128, fen: i64) -> Operation {
    Operation::PayPacket(PayPacket {
        order: OrderId(order),
        packet: packet_id(packet),
        payer: AccountId(payer),
        money: Money::cny(fen),
        details: Bytes::from_static(b"good luck"),
    })
}

pub(crate) fn settle(order: u128) -> Operation {
    Operation::SettleOrCancel(OrderId(order))
}

/// Pays a share of a packet to `account`.
pub(crate) fn credit(
    share: ShareId,
    payer: u128,
    account: u128,
    to_shard: ShardId,
    fen: i64,
) -> Operation {
    let (payer, account) = (AccountId(payer), AccountId(account));
    Operation::CreditShare(CreditShare { share, payer, account, to_shard, money: Money::cny(fen) })
}

/// Refunds the rest of a packet.
pub(crate) fn refund(packet: u128, payer: u128, fen: i64) -> Operation {
    Operation::RefundPacket(RefundPacket {
        packet: packet_id(packet),
        payer: AccountId(payer),
        money: Money::cny(fen),
        is_undone: false,
    })
}

pub(crate) fn pending_key(account: u128, source: ShardId, share: ShareId) -> PendingCreditKey {
    PendingCreditKey { account: AccountId(account), source, share }
}

pub(crate) fn add_pending(account: u128, source: ShardId, share: ShareId, fen: i64) -> Operation {
    Operation::AddPendingCredit(AddPendingCredit {
        key: pending_key(account, source, share),
        money: Money::cny(fen),
    })
}

/// Pays the suspense item that journal entry `item` created to an account in this shard.
pub(crate) fn retry(id: u128, item: u64, account: u128) -> Operation {
    retry_credit(id, item, (account, HERE))
}

/// Retries a suspense item with an account in `to_shard`.
pub(crate) fn retry_credit(id: u128, item: u64, (account, to_shard): (u128, ShardId)) -> Operation {
    Operation::RetrySuspenseItem(RetrySuspenseItem {
        id: TransferId(id),
        item: JournalNumber(item),
        account: AccountId(account),
        to_shard,
        currency: Currency::CNY,
    })
}

/// Creates an order that expires after a minute.
pub(crate) fn place(order: u128, merchant: u128, fen: i64) -> Operation {
    Operation::PlaceOrder(PlaceOrder {
        order: OrderId(order),
        merchant: AccountId(merchant),
        money: Money::cny(fen),
        lifetime_ms: 60_000,
        number: Bytes::from(order.to_string()),
        subject: Bytes::from_static(b"tea"),
    })
}

/// Pays an order of a merchant in `to_shard`.
pub(crate) fn pay_order(
    id: u128,
    order: u128,
    payer: u128,
    (merchant, to_shard): (u128, ShardId),
    fen: i64,
) -> Operation {
    let (payer, merchant) = (AccountId(payer), AccountId(merchant));
    let (id, order) = (TransferId(id), OrderId(order));
    Operation::PayOrder(PayOrder { id, order, payer, merchant, to_shard, money: Money::cny(fen) })
}

pub(crate) fn close_order(order: u128, merchant: u128) -> Operation {
    Operation::CloseOrder(CloseOrder { order: OrderId(order), merchant: AccountId(merchant) })
}

pub(crate) fn refund_order(
    id: u128,
    order: u128,
    merchant: u128,
    (payer, to_shard): (u128, ShardId),
    fen: i64,
) -> Operation {
    Operation::RefundOrder(RefundOrder {
        id: TransferId(id),
        order: OrderId(order),
        merchant: AccountId(merchant),
        payer: AccountId(payer),
        to_shard,
        money: Money::cny(fen),
        number: Bytes::from(id.to_string()),
    })
}

/// Encodes a value as hexadecimal digits.
pub(crate) fn hex(value: &impl Layout) -> String {
    hex_of(&value.to_bytes())
}

pub(crate) fn hex_of(bytes: &[u8]) -> String {
    bytes.iter().map(|byte| format!("{byte:02x}")).collect()
}
