//! The incremental audit finds damage while the shard processes commands.

use std::cell::Cell;
use std::collections::BTreeMap;

use bytes::Bytes;
use ledger::{
    Account, AccountId, AccountKey, AuditSlice, Discrepancy, Fen, HashedPage, IncrementalAudit,
    JournalNumber, StoredResult,
};
use machine::{BodyRef, Key, Layout, MemoryStore, RowSource, StoreFailure};
use proptest::prelude::*;

use crate::buckets;
use crate::shard::{
    ANN, BEN, HERE, SHOP, Shard, THERE, cross_shard_transfer, fund, hold, pay, post, transfer,
};

type Rows = BTreeMap<Key, Bytes>;

/// Sixty entries: full statement rows, a packet and a cross-shard transfer.
fn shard() -> Shard {
    let mut shard = Shard::with_accounts(HERE);
    for operation in [
        fund(2, BEN, 500),
        pay(4, 1, ANN, 300),
        cross_shard_transfer(5, ANN, BEN, THERE, 10),
        hold(6, BEN, ANN, 5, 1_000),
    ] {
        shard.one(operation).expect("the operation succeeds");
    }
    shard.one(post(7, 6, BEN, ANN, None)).expect("posted");
    for id in 100..155 {
        shard.one(transfer(id, ANN, SHOP, 1)).expect("Ann has enough");
    }
    shard
}

fn key(tag: u8, name: &impl Layout) -> Key {
    Key::from([vec![tag], name.to_bytes().to_vec()].concat())
}

fn found(damage: impl FnOnce(&mut Rows)) -> Vec<Discrepancy> {
    let mut shard = shard();
    let mut rows: Rows =
        shard.store.rows().map(|(key, value)| (key.clone(), value.clone())).collect();
    damage(&mut rows);
    shard.store.replace(rows, BTreeMap::new());
    crate::shard::incremental_audit(&shard.store, 3).discrepancies
}

fn change<T: Layout>(rows: &mut Rows, key: &Key, change: impl FnOnce(&mut T)) {
    let row = rows.get_mut(key).expect("the row is there");
    let mut value = T::from_bytes(row).expect("the row decodes");
    change(&mut value);
    *row = value.to_bytes();
}

#[test]
fn every_kind_of_damage_is_found() {
    let ben = key(0x10, &AccountKey::Customer(AccountId(BEN)));
    let marks = |what| Discrepancy::ChecksumDiffers { what };
    assert_eq!(found(|_| ()), []);
    assert_eq!(
        found(|rows| change::<Account>(rows, &ben, |row| row.balance = Fen(1))),
        [marks("balances")]
    );
    assert_eq!(found(|rows| drop(rows.remove(&ben))), [marks("balances"), marks("statements")]);
    let chunk = |rows: &Rows| {
        rows.keys().find(|key| key.first() == Some(&0x16)).cloned().expect("a statement has rows")
    };
    assert_eq!(found(|rows| drop(rows.remove(&chunk(rows)))), [marks("statements")]);
    assert_eq!(
        found(|rows| buckets::change(rows, 120, |bucket| bucket.truncate(1))),
        [marks("transfers")]
    );
    let wrong = |bucket: &mut Vec<(u8, StoredResult)>| {
        bucket[3].1.effect = ledger::Effect::Booked(JournalNumber(3));
    };
    assert_eq!(found(|rows| buckets::change(rows, 120, wrong)), [marks("transfers")]);
    let page = JournalNumber(2);
    let entry = |rows: &mut Rows| {
        change::<HashedPage>(rows, &key(0x14, &page), |page| {
            let mut entries = page.entries().expect("the page decodes");
            entries[0].credit_balance = Fen(501);
            page.body = HashedPage::body_of(entries[0].at, &entries);
        });
    };
    assert_eq!(found(entry), [Discrepancy::ChainBroken { last: page }, marks("balances")]);
    let gap = found(|rows| drop(rows.remove(&key(0x14, &page))));
    assert_eq!(
        gap.first(),
        Some(&Discrepancy::JournalGap { expected: page, found: JournalNumber(3) })
    );
    let below = found(|rows| change::<Account>(rows, &ben, |row| row.balance = Fen(-1)));
    assert!(matches!(below.first(), Some(Discrepancy::BelowZero { .. })), "{below:?}");
}

/// A row source that counts the journal entries that are read.
struct Counting<'a> {
    rows: &'a MemoryStore,
    postings: Cell<usize>,
}

impl RowSource for Counting<'_> {
    fn get(&self, key: &[u8]) -> Result<Option<Bytes>, StoreFailure> {
        self.rows.get(key)
    }

    fn scan(
        &self,
        from: &[u8],
        to: &[u8],
        visit: &mut dyn FnMut(&[u8], &[u8]) -> bool,
    ) -> Result<(), StoreFailure> {
        self.rows.scan(from, to, &mut |key, value| {
            if key.first() == Some(&0x14) {
                let page = HashedPage::from_bytes(&Bytes::copy_from_slice(value))
                    .expect("the page decodes");
                self.postings
                    .set(self.postings.get() + page.entries().expect("the entries decode").len());
            }
            visit(key, value)
        })
    }

    fn scan_back(
        &self,
        from: &[u8],
        to: &[u8],
        visit: &mut dyn FnMut(&[u8], &[u8]) -> bool,
    ) -> Result<(), StoreFailure> {
        self.rows.scan_back(from, to, visit)
    }

    fn body(&self, body: BodyRef) -> Result<Option<Bytes>, StoreFailure> {
        self.rows.body(body)
    }
}

#[test]
fn a_step_reads_no_more_entries_than_its_budget() {
    let mut shard = Shard::with_accounts(HERE);
    // The transfers of one command share pages.
    let answers = shard.batch((100..400).map(|id| (false, transfer(id, ANN, SHOP, 1))).collect());
    assert!(answers.iter().all(Result::is_ok), "Ann has enough");
    let (mut incremental_audit, budget, page) =
        (IncrementalAudit::default(), 64, usize::from(ledger::limits::MAX_JOURNAL_PAGE_ENTRIES));
    let round = loop {
        let rows = Counting { rows: &shard.store, postings: Cell::default() };
        let round = incremental_audit.advance(&rows, budget).expect("rows decode");
        assert!(
            rows.postings.get() < budget + page,
            "{} postings in a slice of {budget}",
            rows.postings.get()
        );
        if let Some(round) = round {
            break round;
        }
    };
    assert_eq!((round.discrepancies, round.entries), (vec![], 301));
}

#[test]
fn slices_find_what_a_full_audit_finds() {
    let mut shard = shard();
    let mut rows: Rows =
        shard.store.rows().map(|(key, value)| (key.clone(), value.clone())).collect();
    let ben = AccountKey::Customer(AccountId(BEN));
    change::<Account>(&mut rows, &key(0x10, &ben), |account| account.balance = Fen(1));
    shard.store.replace(rows, BTreeMap::new());
    let of = 7;
    let parts: Vec<_> = (0..of)
        .map(|index| {
            shard.view().audit_slice(AuditSlice { index, count: of }).expect("rows decode")
        })
        .collect();
    let naming = |discrepancies: &[Discrepancy]| {
        discrepancies
            .iter()
            .filter(|one| matches!(one, Discrepancy::BalanceDiffers { .. }))
            .copied()
            .collect::<Vec<_>>()
    };
    let whole = shard.audit();
    let named: Vec<_> = parts.iter().flat_map(|part| naming(&part.discrepancies)).collect();
    assert_eq!(named, naming(&whole.discrepancies));
    assert_eq!(named.len(), 1);
    let escrows: usize = parts.iter().map(|part| part.summary.escrows.len()).sum();
    assert_eq!(escrows, whole.summary.escrows.len());
}

proptest! {
    #![proptest_config(ProptestConfig::with_cases(96))]

    #[test]
    fn commands_between_two_steps_cause_no_discrepancy(
        items in prop::collection::vec((0_u8..6, 1_usize..4), 30..400),
        budget in 1_usize..9,
    ) {
        let mut shard = shard();
        let (mut incremental_audit, mut rounds) = (IncrementalAudit::default(), 0);
        let mut ids = 1_000_u128..;
        for (what, count) in items {
            for _ in 0..count {
                let id = ids.next().expect("the range is unbounded");
                let answer = match what {
                    0 => shard.one(fund(id, ANN, 5)),
                    1 => shard.one(transfer(id, ANN, BEN, 1)),
                    2 => shard.one(transfer(id, BEN, SHOP, 1)),
                    3 => shard.one(crate::shard::open(id, ledger::Currency::CNY)),
                    4 => shard.one(fund(id, id.saturating_sub(1), 1)),
                    _ => Ok(ledger::Effect::Opened),
                };
                let _ = answer;
            }
            if let Some(round) = incremental_audit.advance(&shard.store, budget).expect("rows decode") {
                prop_assert_eq!(round.discrepancies, []);
                incremental_audit = IncrementalAudit::default();
                rounds += 1;
            }
        }
        let last = loop {
            if let Some(round) = incremental_audit.advance(&shard.store, budget).expect("rows decode") {
                break round;
            }
        };
        prop_assert_eq!(last.discrepancies, []);
        prop_assert!(rounds < 400);
    }
}
