//! The incremental audit finds damage while the shard processes commands.

use std::cell::Cell;
use std::collections::BTreeMap;

use bytes::Bytes;
use ledger::{
    Account, AccountId, AccountKey, AuditSlice, Discrepancy, Fen, HashedPage, IncrementalAudit,
    JournalNumber, StoredResult,
};
use machine::{BodyRef, Layout, MemoryStore, RowSource, RowVisitor, ScanRange, StoreFailure};
use proptest::prelude::*;

use crate::audits::{Rows, change_row, row_key};
use crate::buckets;
use crate::shard::{
    ANN, BEN, HERE, SHOP, Shard, THERE, UNLINKED, cross_shard_transfer, fund, hold, pay, post,
    tags, transfer,
};

/// A shard with sixty journal entries. It has full statement rows, a packet and a cross-shard
/// transfer.
fn shard() -> Shard {
    let mut shard = Shard::with_accounts(HERE);
    for operation in [
        fund(2, BEN, 500),
        pay(4, 1, ANN, 300),
        cross_shard_transfer(5, ANN, BEN, THERE, 10),
        hold(6, BEN, ANN, 5, 1_000),
    ] {
        shard.apply(operation).expect("the operation succeeds");
    }
    shard.apply(post(7, 6, BEN, ANN, None)).expect("posted");
    for id in 100..155 {
        shard.apply(transfer(id, ANN, SHOP, 1)).expect("Ann has enough");
    }
    shard
}

/// Builds the shard above, damages its rows, and returns what the incremental audit reports.
fn audit_after(damage: impl FnOnce(&mut Rows)) -> Vec<Discrepancy> {
    let mut shard = shard();
    let mut rows: Rows =
        shard.store.rows().map(|(key, value)| (key.clone(), value.clone())).collect();
    damage(&mut rows);
    shard.store.replace(rows, BTreeMap::new());
    crate::shard::incremental_audit(&shard.store, 3).discrepancies
}

#[test]
fn every_kind_of_damage_is_found() {
    let ben = row_key(tags::ACCOUNT, &AccountKey::Customer(AccountId(BEN)));
    let wrong_checksum = |what| Discrepancy::ChecksumDiffers { what };
    assert_eq!(audit_after(|_| ()), []);
    assert_eq!(
        audit_after(|rows| change_row::<Account>(rows, &ben, |row| row.balance = Fen(1))),
        [wrong_checksum("balances")]
    );
    assert_eq!(
        audit_after(|rows| drop(rows.remove(&ben))),
        [wrong_checksum("balances"), wrong_checksum("statements")]
    );
    let statement_key = |rows: &Rows| {
        rows.keys()
            .find(|key| key.first() == Some(&tags::STATEMENT))
            .cloned()
            .expect("a statement has rows")
    };
    assert_eq!(
        audit_after(|rows| drop(rows.remove(&statement_key(rows)))),
        [wrong_checksum("statements")]
    );
    assert_eq!(
        audit_after(|rows| buckets::change(rows, 120, |bucket| bucket.truncate(1))),
        [wrong_checksum("transfers")]
    );
    let change_effect = |bucket: &mut Vec<(u8, StoredResult)>| {
        bucket[3].1.effect = ledger::Effect::Booked(JournalNumber(3));
    };
    assert_eq!(
        audit_after(|rows| buckets::change(rows, 120, change_effect)),
        [wrong_checksum("transfers")]
    );
    let page = JournalNumber(2);
    let change_entry = |rows: &mut Rows| {
        change_row::<HashedPage>(rows, &row_key(tags::JOURNAL, &page), |page| {
            let mut entries = page.entries().expect("the page decodes");
            entries[0].credit_balance = Fen(501);
            page.body = HashedPage::body_of(entries[0].at, &entries);
        });
    };
    assert_eq!(
        audit_after(change_entry),
        [Discrepancy::ChainBroken { last: page }, wrong_checksum("balances")]
    );
    let gap = audit_after(|rows| drop(rows.remove(&row_key(tags::JOURNAL, &page))));
    assert_eq!(
        gap.first(),
        Some(&Discrepancy::JournalGap { expected: page, found: JournalNumber(3) })
    );
    let negative =
        audit_after(|rows| change_row::<Account>(rows, &ben, |row| row.balance = Fen(-1)));
    assert!(matches!(negative.first(), Some(Discrepancy::BelowZero { .. })), "{negative:?}");
}

/// A row source that counts the journal entries that are read.
struct CountingSource<'a> {
    rows: &'a MemoryStore,
    entries_read: Cell<usize>,
}

impl RowSource for CountingSource<'_> {
    fn get(&self, key: &[u8]) -> Result<Option<Bytes>, StoreFailure> {
        self.rows.get(key)
    }

    fn scan_range(&self, range: ScanRange<'_>, visit: RowVisitor<'_>) -> Result<(), StoreFailure> {
        self.rows.scan_range(range, &mut |key, value| {
            if !range.is_descending && key.first() == Some(&tags::JOURNAL) {
                let page = HashedPage::from_bytes(&Bytes::copy_from_slice(value))
                    .expect("the page decodes");
                self.entries_read.set(
                    self.entries_read.get() + page.entries().expect("the entries decode").len(),
                );
            }
            visit(key, value)
        })
    }

    fn body(&self, body: BodyRef) -> Result<Option<Bytes>, StoreFailure> {
        self.rows.body(body)
    }
}

#[test]
fn a_step_reads_no_more_entries_than_its_budget() {
    let mut shard = Shard::with_accounts(HERE);
    // The transfers of one command share pages.
    let results =
        shard.batch((100..400).map(|id| (UNLINKED, transfer(id, ANN, SHOP, 1))).collect());
    assert!(results.iter().all(Result::is_ok), "Ann has enough");
    let (mut incremental_audit, budget, page) =
        (IncrementalAudit::default(), 64, usize::from(ledger::limits::MAX_JOURNAL_PAGE_ENTRIES));
    let report = loop {
        let rows = CountingSource { rows: &shard.store, entries_read: Cell::default() };
        let report = incremental_audit.advance(&rows, budget).expect("rows decode");
        assert!(
            rows.entries_read.get() < budget + page,
            "{} entries were read with a budget of {budget}",
            rows.entries_read.get()
        );
        if let Some(report) = report {
            break report;
        }
    };
    assert_eq!((report.discrepancies, report.entries), (vec![], 301));
}

#[test]
fn slices_find_what_a_full_audit_finds() {
    let mut shard = shard();
    let mut rows: Rows =
        shard.store.rows().map(|(key, value)| (key.clone(), value.clone())).collect();
    let ben = AccountKey::Customer(AccountId(BEN));
    change_row::<Account>(&mut rows, &row_key(tags::ACCOUNT, &ben), |account| {
        account.balance = Fen(1);
    });
    shard.store.replace(rows, BTreeMap::new());
    let slice_count = 7;
    let slice_audits: Vec<_> = (0..slice_count)
        .map(|index| {
            shard.view().audit_slice(AuditSlice { index, count: slice_count }).expect("rows decode")
        })
        .collect();
    let wrong_balances = |discrepancies: &[Discrepancy]| {
        discrepancies
            .iter()
            .filter(|discrepancy| matches!(discrepancy, Discrepancy::BalanceDiffers { .. }))
            .copied()
            .collect::<Vec<_>>()
    };
    let full_audit = shard.audit();
    let from_slices: Vec<_> =
        slice_audits.iter().flat_map(|audit| wrong_balances(&audit.discrepancies)).collect();
    assert_eq!(from_slices, wrong_balances(&full_audit.discrepancies));
    assert_eq!(from_slices.len(), 1);
    let escrows: usize = slice_audits.iter().map(|audit| audit.summary.escrows.len()).sum();
    assert_eq!(escrows, full_audit.summary.escrows.len());
}

proptest! {
    #![proptest_config(ProptestConfig::with_cases(96))]

    #[test]
    fn commands_between_two_steps_cause_no_discrepancy(
        items in prop::collection::vec((0_u8..6, 1_usize..4), 30..400),
        budget in 1_usize..9,
    ) {
        let mut shard = shard();
        let (mut incremental_audit, mut completed_audits) = (IncrementalAudit::default(), 0);
        let mut ids = 1_000_u128..;
        for (operation_kind, count) in items {
            for _ in 0..count {
                let id = ids.next().expect("the range is unbounded");
                // An operation may be refused. The audit must succeed either way.
                let _ = match operation_kind {
                    0 => shard.apply(fund(id, ANN, 5)),
                    1 => shard.apply(transfer(id, ANN, BEN, 1)),
                    2 => shard.apply(transfer(id, BEN, SHOP, 1)),
                    3 => shard.apply(crate::shard::open(id, ledger::Currency::CNY)),
                    4 => shard.apply(fund(id, id.saturating_sub(1), 1)),
                    _ => Ok(ledger::Effect::Opened),
                };
            }
            let report = incremental_audit.advance(&shard.store, budget).expect("rows decode");
            if let Some(report) = report {
                prop_assert_eq!(report.discrepancies, []);
                incremental_audit = IncrementalAudit::default();
                completed_audits += 1;
            }
        }
        let last = loop {
            let report = incremental_audit.advance(&shard.store, budget).expect("rows decode");
            if let Some(report) = report {
                break report;
            }
        };
        prop_assert_eq!(last.discrepancies, []);
        prop_assert!(completed_audits < 400);
    }
}
