//! Tests that the background audit of a ledger shard finds corrupted rows, and logs the ids of the
//! affected accounts and transfers.

use std::collections::BTreeMap;
use std::io::Write;
use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use ledger::{
    AccountId, AccountKey, Command, Currency, CustomerKind, ExternalTransfer, Fen, LedgerMachine,
    Money, OpenAccount, Operation, Transfer, TransferId,
};
use machine::{GroupId, Host, Key, Layout, LogIndex, MemoryStore, RowSource, TimestampMs};
use parking_lot::Mutex;
use replica::View;
use tokio::sync::watch;

use super::{AuditedShard, BackgroundAuditStatus, run};
use crate::failure::Failure;

const GROUP: GroupId = GroupId(3);
const ANN: u128 = 0xa22a_0001;
const BEN: u128 = 0xbe17_0002;
const PAYMENT: u128 = 0x7a7a_0009;
const DEADLINE: Duration = Duration::from_secs(30);
/// The first byte of the key of an account's row, and of a row of transfer ids.
const ACCOUNT_ROW_TAG: u8 = 0x10;
const TRANSFER_ROW_TAG: u8 = 0x11;

/// A shard in memory.
struct MemoryShard {
    store: MemoryStore,
    host: Host<LedgerMachine>,
}

impl AuditedShard for MemoryShard {
    fn group(&self) -> GroupId {
        GROUP
    }

    fn read<T>(&self, read: impl Fn(&View<'_, LedgerMachine>) -> T) -> Result<T, Failure> {
        Ok(read(&View {
            machine: self.host.machine(),
            rows: &self.store,
            now: TimestampMs(0),
            index: 0,
        }))
    }

    fn scan<T>(&self, scan: impl FnOnce(&dyn RowSource) -> T) -> Result<T, Failure> {
        Ok(scan(&self.store))
    }
}

/// A shard in which Ann has paid 30 of her 100 fen to Ben. `damage` then changes its rows.
fn shard(damage: impl FnOnce(&mut BTreeMap<Key, Bytes>)) -> MemoryShard {
    let mut store = MemoryStore::default();
    let mut host = store.host(GROUP).expect("an empty store loads");
    let open = |account| {
        Operation::OpenAccount(OpenAccount {
            account: AccountId(account),
            kind: CustomerKind::User,
            currency: Currency::CNY,
        })
    };
    let fund = ExternalTransfer {
        id: TransferId(1),
        account: AccountId(ANN),
        money: Money::cny(100),
        memo: 0,
    };
    let pay = Transfer {
        id: TransferId(PAYMENT),
        debit: AccountId(ANN),
        credit: AccountId(BEN),
        money: Money::cny(30),
        code: 0,
        memo: 0,
    };
    for (index, operation) in
        (1..).zip([open(ANN), open(BEN), Operation::Fund(fund), Operation::Transfer(pay)])
    {
        store
            .run(&mut host, LogIndex(index), TimestampMs(1_000), &Command::Single(operation))
            .expect("the command is applied");
    }
    let mut rows: BTreeMap<Key, Bytes> =
        store.rows().map(|(key, value)| (key.clone(), value.clone())).collect();
    damage(&mut rows);
    store.replace(rows, BTreeMap::new());
    MemoryShard { store, host }
}

/// Collects the log output of the audit.
#[derive(Clone, Default)]
struct LogBuffer(Arc<Mutex<Vec<u8>>>);

impl Write for LogBuffer {
    fn write(&mut self, bytes: &[u8]) -> std::io::Result<usize> {
        self.0.lock().extend_from_slice(bytes);
        Ok(bytes.len())
    }

    fn flush(&mut self) -> std::io::Result<()> {
        Ok(())
    }
}

/// Runs one complete audit of `shard`. Returns its status and the logged errors.
async fn run_audit(shard: MemoryShard) -> (BackgroundAuditStatus, Vec<String>) {
    let log = LogBuffer::default();
    let writer = log.clone();
    let subscriber = tracing_subscriber::fmt()
        .with_writer(move || writer.clone())
        .with_ansi(false)
        .with_max_level(tracing::Level::ERROR);
    let _guard = tracing::subscriber::set_default(subscriber.finish());
    let status = BackgroundAuditStatus::default();
    let (stop, stopped) = watch::channel(false);
    let auditing = run(Arc::new(shard), status.clone(), stopped);
    let watching = async {
        // Stopping loses no log line: `run` logs the details before it checks `stop`.
        while status.read().is_empty() {
            tokio::time::sleep(Duration::from_millis(5)).await;
        }
        stop.send_replace(true);
    };
    let audit_and_watch = async { tokio::join!(auditing, watching) };
    tokio::time::timeout(DEADLINE, audit_and_watch).await.expect("the audit ends in time");
    let text = String::from_utf8(log.0.lock().clone()).expect("the log is text");
    (status, text.lines().map(str::to_owned).collect())
}

fn account_row(account: u128) -> Key {
    let name = AccountKey::Customer(AccountId(account)).to_bytes();
    Key::from([&[ACCOUNT_ROW_TAG], name.as_ref()].concat())
}

#[tokio::test]
async fn consistent_shard_has_no_discrepancy() {
    let (status, errors) = run_audit(shard(|_| ())).await;
    assert_eq!(errors, Vec::<String>::new());
    assert!(status.read()[&GROUP].violations.values().all(|count| *count == 0));
}

#[tokio::test]
async fn discrepancy_is_logged_with_the_affected_ids() {
    type Damage = fn(&mut BTreeMap<Key, Bytes>);
    // The name of the case, the damage, the violated invariant, and the id that must be logged.
    let table: [(&str, Damage, u32, u128); 2] = [
        (
            "Ben's balance is one fen too high",
            |rows| {
                let row = rows.get_mut(&account_row(BEN)).expect("Ben has an account");
                let mut account = ledger::Account::from_bytes(row).expect("the row decodes");
                account.balance = Fen(31);
                *row = account.to_bytes();
            },
            2,
            BEN,
        ),
        (
            "a payment's id is lost",
            |rows| {
                // Ids that differ in their last six bits share a row.
                let id = (PAYMENT & !0x3f).to_be_bytes();
                let is_payment_row = |key: &Key| {
                    key.first() == Some(&TRANSFER_ROW_TAG)
                        && key.windows(id.len()).any(|part| part == id)
                };
                let key = rows
                    .keys()
                    .find(|key| is_payment_row(key))
                    .cloned()
                    .expect("the payment has a row");
                rows.remove(&key);
            },
            12,
            PAYMENT,
        ),
    ];
    for (name, damage, invariant, id) in table {
        let (status, errors) = run_audit(shard(damage)).await;
        assert!(status.read()[&GROUP].violations[&invariant] > 0, "{name}: {:?}", status.read());
        let names_the_id =
            |line: &String| line.contains(&format!("{id:x}")) && line.contains("group=3");
        assert!(errors.iter().any(names_the_id), "{name}: {id:x} is not named in {errors:#?}");
    }
}
