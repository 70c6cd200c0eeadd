//! The full audit finds and names each kind of damage to the rows.

use std::collections::BTreeMap;

use bytes::Bytes;
use ledger::limits::STATEMENT_TAIL_LINES;
use ledger::{
    Account, AccountKey, Currency, Discrepancy, Fen, HashedPage, IdempotencyKey, JournalEntry,
    JournalNumber, LedgerView, StoredResult, TransferId,
};
use machine::{Key, Layout};

use crate::buckets;
use crate::shard::{
    ANN, BEN, EVE, HERE, NOBODY, SHOP, Shard, THERE, add_pending, credit, fund, hold, pay,
    pending_key, share, transfer,
};

type Rows = BTreeMap<Key, Bytes>;

fn shard() -> Shard {
    let mut shard = Shard::with_accounts(HERE);
    for operation in [
        fund(2, BEN, 500),
        hold(3, ANN, BEN, 30, 60_000),
        pay(4, 1, ANN, 400),
        add_pending(BEN, THERE, share(9, 1), 100),
        credit(share(1, 1), ANN, BEN, THERE, 100),
        credit(share(1, 2), ANN, NOBODY, HERE, 100),
    ] {
        shard.one(operation).expect("the operation succeeds");
    }
    // Enough lines for a row of the statement.
    for id in 100..100 + u128::from(STATEMENT_TAIL_LINES) {
        shard.one(transfer(id, ANN, SHOP, 1)).expect("Ann has enough");
    }
    shard
}

fn discrepancies(damage: impl FnOnce(&mut Rows)) -> Vec<Discrepancy> {
    let mut shard = shard();
    let mut rows: Rows =
        shard.store.rows().map(|(key, value)| (key.clone(), value.clone())).collect();
    damage(&mut rows);
    shard.store.replace(rows, BTreeMap::new());
    LedgerView::over(&shard.store).audit().expect("rows decode").discrepancies
}

fn key(tag: u8, name: &impl Layout) -> Key {
    let mut key = vec![tag];
    key.extend_from_slice(&name.to_bytes());
    Key::from(key)
}

fn change<T: Layout>(rows: &mut Rows, key: &Key, change: impl FnOnce(&mut T)) {
    let row = rows.get_mut(key).expect("the row is there");
    let mut value = T::from_bytes(row).expect("the row decodes");
    change(&mut value);
    *row = value.to_bytes();
}

/// Changes an entry but not the page's hash. In these shards, each page has the number of its only
/// entry.
fn change_entry(rows: &mut Rows, number: JournalNumber, change_it: impl FnOnce(&mut JournalEntry)) {
    change::<HashedPage>(rows, &key(0x14, &number), |page| {
        let mut entries = page.entries().expect("the page decodes");
        assert_eq!(entries.len(), 1);
        change_it(&mut entries[0]);
        page.body = HashedPage::body_of(entries[0].at, &entries);
    });
}

fn customer(account: u128) -> AccountKey {
    AccountKey::Customer(ledger::AccountId(account))
}

#[test]
fn intact_rows_have_no_discrepancies() {
    assert_eq!(discrepancies(|_| ()), []);
}

#[test]
fn a_changed_balance_is_found() {
    let found = discrepancies(|rows| {
        change::<Account>(rows, &key(0x10, &customer(BEN)), |account| account.balance = Fen(501));
    });
    assert_eq!(
        found,
        [
            Discrepancy::BalanceDiffers { account: customer(BEN), stored: Fen(501), summed: 500 },
            Discrepancy::SumsDiffer { currency: Currency::CNY },
            Discrepancy::SumNotZero { currency: Currency::CNY, sum: 1 },
        ]
    );
}

#[test]
fn a_changed_entry_breaks_the_balances_and_the_hash_chain() {
    let number = JournalNumber(2);
    let found = discrepancies(|rows| {
        change_entry(rows, number, |entry| entry.money.amount = Fen(501));
    });
    assert!(found.contains(&Discrepancy::ChainBroken { last: number }), "{found:?}");
    assert!(
        found.contains(&Discrepancy::RunningBalanceDiffers { account: customer(BEN), number }),
        "{found:?}"
    );
    let quiet = discrepancies(|rows| change_entry(rows, number, |entry| entry.code = 1));
    assert_eq!(quiet, [Discrepancy::ChainBroken { last: number }]);
}

#[test]
fn a_removed_entry_is_found() {
    let found = discrepancies(|rows| drop(rows.remove(&key(0x14, &JournalNumber(2)))));
    assert!(found.contains(&Discrepancy::JournalGap {
        expected: JournalNumber(2),
        found: JournalNumber(3)
    }));
    let found = discrepancies(|rows| drop(rows.remove(&key(0x14, &JournalNumber(21)))));
    assert!(
        found.contains(&Discrepancy::CountDiffers { what: "journal", stored: 21, counted: 20 }),
        "{found:?}"
    );
}

#[test]
fn a_changed_hash_breaks_the_chain() {
    let found = discrepancies(|rows| {
        change::<HashedPage>(rows, &key(0x14, &JournalNumber(3)), |page| {
            page.hash = ledger::ChainHash([9; 32]);
        });
    });
    // Neither this page's link to the previous page nor the next page's link to it is valid.
    assert_eq!(found, [3, 4].map(|last| Discrepancy::ChainBroken { last: JournalNumber(last) }));
}

#[test]
fn a_negative_balance_is_found() {
    let found = discrepancies(|rows| {
        change::<Account>(rows, &key(0x10, &customer(BEN)), |account| account.balance = Fen(-1));
    });
    assert!(
        found.contains(&Discrepancy::BelowZero { account: customer(BEN), available: Fen(-1) }),
        "{found:?}"
    );
}

#[test]
fn a_lost_account_is_found() {
    let found = discrepancies(|rows| drop(rows.remove(&key(0x10, &customer(BEN)))));
    assert!(found.contains(&Discrepancy::AccountMissing { account: customer(BEN) }), "{found:?}");
}

#[test]
fn a_closed_account_with_money_is_found() {
    let found = discrepancies(|rows| {
        change::<Account>(rows, &key(0x10, &customer(EVE)), |account| account.balance = Fen(5));
    });
    assert!(
        found.contains(&Discrepancy::ClosedNotEmpty { account: ledger::AccountId(EVE) }),
        "{found:?}"
    );
}

#[test]
fn lost_rows_of_an_account_are_found() {
    let hold = TransferId(3);
    let deadline = |rows: &Rows| {
        rows.keys()
            .find(|key| key.first() == Some(&0x13))
            .cloned()
            .expect("there is an active hold")
    };
    let statement = |rows: &Rows| {
        rows.keys().find(|key| key.first() == Some(&0x16)).cloned().expect("a statement has lines")
    };
    let what = |found: &[Discrepancy]| -> Vec<String> {
        found
            .iter()
            .map(|one| match one {
                Discrepancy::AccountCountDiffers { what, .. }
                | Discrepancy::CountDiffers { what, .. } => (*what).to_owned(),
                other => other.to_string(),
            })
            .collect()
    };
    let found = discrepancies(|rows| drop(rows.remove(&key(0x12, &hold))));
    assert_eq!(what(&found), ["deadlines", "held", "holds", "incoming", "holds", "holds"]);
    let found = discrepancies(|rows| drop(rows.remove(&deadline(rows))));
    assert_eq!(what(&found), ["hold 3 has no deadline", "deadlines"]);
    let found = discrepancies(|rows| drop(rows.remove(&statement(rows))));
    assert_eq!(what(&found), ["statement entries", "statement lines"]);
    let found =
        discrepancies(|rows| drop(rows.remove(&key(0x17, &pending_key(BEN, THERE, share(9, 1))))));
    assert_eq!(what(&found), ["pending credits", "pending credits"]);
    let found = discrepancies(|rows| drop(rows.remove(&key(0x15, &ledger::PacketId(1)))));
    assert_eq!(what(&found), ["paid packets"]);
    let found = discrepancies(|rows| drop(rows.remove(&key(0x18, &JournalNumber(5)))));
    assert_eq!(
        what(&found),
        ["suspense items", "currency 156: the suspense account has 100, its items add up to 0"]
    );
}

#[test]
fn a_lost_or_wrong_transfer_is_found() {
    let own = IdempotencyKey::Client(TransferId(2));
    let is_own = |(end, _): &(u8, StoredResult)| *end == 2;
    let found =
        discrepancies(|rows| buckets::change(rows, 2, |bucket| bucket.retain(|one| !is_own(one))));
    let number = JournalNumber(2);
    assert_eq!(
        found,
        [
            Discrepancy::CountDiffers { what: "transfers", stored: 21, counted: 20 },
            Discrepancy::TransferLost { key: own, number }
        ]
    );
    assert_eq!(found[1].to_string(), "transfer 2 is lost: journal entry 2 has no transfer");
    let found = discrepancies(|rows| {
        buckets::change(rows, 2, |bucket| {
            let booked = |bucket: &mut Vec<(u8, StoredResult)>, end| {
                bucket.iter().position(|one| one.0 == end)
            };
            let (other, own) =
                (booked(bucket, 1).expect("it is there"), booked(bucket, 2).expect("it is there"));
            bucket[own].1 = bucket[other].1;
        });
    });
    assert_eq!(found, [Discrepancy::TransferEntryDiffers { key: own }]);
}

#[test]
fn a_wrong_serial_number_is_found() {
    let number = JournalNumber(4);
    let found = discrepancies(|rows| change_entry(rows, number, |entry| entry.serial = 7));
    assert_eq!(
        found,
        [Discrepancy::SerialGap { number }, Discrepancy::ChainBroken { last: number }]
    );
}

#[test]
fn a_damaged_row_is_an_error_and_not_a_discrepancy() {
    let mut shard = shard();
    let mut rows: Rows =
        shard.store.rows().map(|(key, value)| (key.clone(), value.clone())).collect();
    rows.insert(key(0x10, &customer(BEN)), Bytes::from_static(&[77]));
    shard.store.replace(rows, BTreeMap::new());
    assert!(LedgerView::over(&shard.store).audit().is_err());
    assert!(shard.view().account(customer(BEN)).is_err());
}
