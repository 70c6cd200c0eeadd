//! The audit finds and names each kind of damage to the rows, also when it continues from a
//! checkpoint.

use std::collections::BTreeMap;

use bytes::Bytes;
use proptest::prelude::*;
use redpacket_ledger::limits::{AUDIT_STATEMENT_LINES, STATEMENT_TAIL_LINES};
use redpacket_ledger::{
    Account, AccountKey, AuditCheckpoint, ChecksumKind, CountKind, Currency, Discrepancy, Fen,
    HashedPage, IdempotencyKey, JournalEntry, JournalNumber, LedgerView, TransferId,
};
use tercet_machine::{Key, Layout};

use crate::buckets;
use crate::shard::{
    ANN, BEN, EVE, HERE, NOBODY, SHOP, Shard, THERE, UNLINKED, add_pending, credit, fund, hold,
    packet_id, pay, pending_key, share, tags, transfer,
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
        shard.apply(operation).expect("the operation succeeds");
    }
    // Enough lines for a row of the statement.
    for id in 100..100 + u128::from(STATEMENT_TAIL_LINES) {
        shard.apply(transfer(id, ANN, SHOP, 1)).expect("Ann has enough");
    }
    shard
}

/// Builds the shard above, damages its rows, and returns what an audit reports that continues from
/// `checkpoint`.
fn audit_from(checkpoint: AuditCheckpoint, damage: impl FnOnce(&mut Rows)) -> Vec<Discrepancy> {
    let mut shard = shard();
    let mut rows: Rows =
        shard.store.rows().map(|(key, value)| (key.clone(), value.clone())).collect();
    damage(&mut rows);
    shard.store.replace(rows, BTreeMap::new());
    shard.view().audit_since(checkpoint, &mut |_, _| Ok(())).expect("rows decode").discrepancies
}

/// What a full audit reports after `damage`. An audit that continues after the first entry must
/// find it too.
fn audit_after(damage: impl Fn(&mut Rows)) -> Vec<Discrepancy> {
    let reported = audit_from(AuditCheckpoint::default(), &damage);
    let continued = audit_from(Shard::with_accounts(HERE).audit().checkpoint, &damage);
    assert_eq!(continued.is_empty(), reported.is_empty(), "{continued:?} and {reported:?}");
    reported
}

/// The key of the row of the kind `tag` with the id `id`.
fn row_key(tag: u8, id: &impl Layout) -> Key {
    let mut key = vec![tag];
    key.extend_from_slice(&id.to_bytes());
    Key::from(key)
}

/// Decodes a row, changes it and writes it back.
fn change_row<T: Layout>(rows: &mut Rows, key: &Key, change: impl FnOnce(&mut T)) {
    let row = rows.get_mut(key).expect("the row is there");
    let mut value = T::from_bytes(row).expect("the row decodes");
    change(&mut value);
    *row = value.to_bytes();
}

/// Changes an entry but not the page's hash. Each page of this shard has only one entry, so the
/// entry's number is also the key of the page.
fn change_entry(rows: &mut Rows, number: JournalNumber, change: impl FnOnce(&mut JournalEntry)) {
    change_row::<HashedPage>(rows, &row_key(tags::JOURNAL, &number), |page| {
        let mut entries = page.entries().expect("the page decodes");
        assert_eq!(entries.len(), 1);
        change(&mut entries[0]);
        page.body = HashedPage::body_of(entries[0].at, &entries);
    });
}

fn customer(account: u128) -> AccountKey {
    AccountKey::Customer(redpacket_ledger::AccountId(account))
}

#[test]
fn intact_rows_have_no_discrepancies() {
    assert_eq!(audit_after(|_| ()), []);
}

#[test]
fn a_changed_balance_is_found() {
    let reported = audit_after(|rows| {
        change_row::<Account>(rows, &row_key(tags::ACCOUNT, &customer(BEN)), |account| {
            account.balance = Fen(501);
        });
    });
    assert_eq!(
        reported,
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
    let reported = audit_after(|rows| {
        change_entry(rows, number, |entry| entry.money.amount = Fen(501));
    });
    assert!(reported.contains(&Discrepancy::ChainBroken { last: number }), "{reported:?}");
    assert!(
        reported.contains(&Discrepancy::RunningBalanceDiffers { account: customer(BEN), number }),
        "{reported:?}"
    );
    let after_code_change = audit_after(|rows| change_entry(rows, number, |entry| entry.code = 1));
    assert_eq!(after_code_change, [Discrepancy::ChainBroken { last: number }]);
}

#[test]
fn a_removed_entry_is_found() {
    let reported =
        audit_after(|rows| drop(rows.remove(&row_key(tags::JOURNAL, &JournalNumber(2)))));
    assert!(reported.contains(&Discrepancy::JournalGap {
        expected: JournalNumber(2),
        found: JournalNumber(3)
    }));
    let reported =
        audit_after(|rows| drop(rows.remove(&row_key(tags::JOURNAL, &JournalNumber(21)))));
    assert!(
        reported.contains(&Discrepancy::CountDiffers {
            what: CountKind::Journal,
            stored: 21,
            counted: 20
        }),
        "{reported:?}"
    );
}

#[test]
fn a_changed_hash_breaks_the_chain() {
    let reported = audit_after(|rows| {
        change_row::<HashedPage>(rows, &row_key(tags::JOURNAL, &JournalNumber(3)), |page| {
            page.hash = redpacket_ledger::ChainHash([9; 32]);
        });
    });
    // Neither this page's link to the previous page nor the next page's link to it is valid.
    assert_eq!(reported, [3, 4].map(|last| Discrepancy::ChainBroken { last: JournalNumber(last) }));
}

#[test]
fn a_negative_balance_is_found() {
    let reported = audit_after(|rows| {
        change_row::<Account>(rows, &row_key(tags::ACCOUNT, &customer(BEN)), |account| {
            account.balance = Fen(-1);
        });
    });
    assert!(
        reported.contains(&Discrepancy::BelowZero { account: customer(BEN), available: Fen(-1) }),
        "{reported:?}"
    );
}

#[test]
fn a_lost_account_is_found() {
    let reported = audit_after(|rows| drop(rows.remove(&row_key(tags::ACCOUNT, &customer(BEN)))));
    assert!(
        reported.contains(&Discrepancy::AccountMissing { account: customer(BEN) }),
        "{reported:?}"
    );
}

#[test]
fn a_closed_account_with_money_is_found() {
    // The account has no entry, so only a full audit reads it.
    let reported = audit_from(AuditCheckpoint::default(), |rows| {
        change_row::<Account>(rows, &row_key(tags::ACCOUNT, &customer(EVE)), |account| {
            account.balance = Fen(5);
        });
    });
    assert!(
        reported
            .contains(&Discrepancy::ClosedNotEmpty { account: redpacket_ledger::AccountId(EVE) }),
        "{reported:?}"
    );
}

#[test]
fn lost_rows_of_an_account_are_found() {
    let hold = TransferId(3);
    let deadline_key = |rows: &Rows| {
        rows.keys()
            .find(|key| key.first() == Some(&tags::DEADLINE))
            .cloned()
            .expect("there is an active hold")
    };
    let statement_key = |rows: &Rows| {
        rows.keys()
            .find(|key| key.first() == Some(&tags::STATEMENT))
            .cloned()
            .expect("a statement has lines")
    };
    // The name of each wrong count, or the text of any other discrepancy.
    let describe = |reported: &[Discrepancy]| -> Vec<String> {
        reported
            .iter()
            .map(|discrepancy| match discrepancy {
                Discrepancy::ChecksumDiffers { what } => what.to_string(),
                Discrepancy::CountDiffers { what, .. } => what.to_string(),
                other => other.to_string(),
            })
            .collect()
    };
    let reported = audit_after(|rows| drop(rows.remove(&row_key(tags::HOLD, &hold))));
    assert_eq!(
        describe(&reported),
        [
            "deadlines",
            "held amounts",
            "incoming amounts",
            "numbers of holds",
            "holds",
            "currency 156: the stored sums do not match the balances"
        ]
    );
    let reported = audit_after(|rows| drop(rows.remove(&deadline_key(rows))));
    assert_eq!(describe(&reported), ["hold 3 has no deadline", "deadlines"]);
    let reported = audit_after(|rows| drop(rows.remove(&statement_key(rows))));
    let first = Discrepancy::StatementDiffers {
        account: redpacket_ledger::AccountId(ANN),
        number: JournalNumber(1),
    };
    assert_eq!(reported, [first, Discrepancy::ChecksumDiffers { what: ChecksumKind::Statements }]);
    let reported = audit_after(|rows| {
        drop(rows.remove(&row_key(tags::PENDING_CREDIT, &pending_key(BEN, THERE, share(9, 1)))));
    });
    assert_eq!(describe(&reported), ["numbers of pending credits", "pending credits"]);
    let reported = audit_after(|rows| {
        drop(rows.remove(&row_key(tags::PAID_PACKET, &packet_id(1))));
    });
    assert_eq!(describe(&reported), ["escrows", "paid packets", "packets"]);
    let reported =
        audit_after(|rows| drop(rows.remove(&row_key(tags::SUSPENSE_ITEM, &JournalNumber(5)))));
    assert_eq!(
        describe(&reported),
        ["suspense items", "currency 156: the suspense account has 100, its items add up to 0"]
    );
}

#[test]
fn a_lost_or_wrong_transfer_is_found() {
    let key = IdempotencyKey::Client(TransferId(2));
    let reported = audit_after(|rows| {
        buckets::change(rows, 2, |bucket| bucket.retain(|(last_byte, _)| *last_byte != 2));
    });
    let number = JournalNumber(2);
    assert_eq!(
        reported,
        [
            Discrepancy::TransferLost { key, number },
            Discrepancy::CountDiffers { what: CountKind::Transfers, stored: 21, counted: 20 },
        ]
    );
    assert_eq!(reported[0].to_string(), "transfer 2 is lost: journal entry 2 has no transfer");
    let reported = audit_after(|rows| {
        buckets::change(rows, 2, |bucket| {
            // Transfer 2 gets the result of transfer 1.
            let position_of = |id: u8| {
                bucket
                    .iter()
                    .position(|(last_byte, _)| *last_byte == id)
                    .expect("the result exists")
            };
            let (source, target) = (position_of(1), position_of(2));
            bucket[target].1 = bucket[source].1;
        });
    });
    assert_eq!(reported, [Discrepancy::TransferEntryDiffers { key }]);
}

#[test]
fn a_wrong_serial_number_is_found() {
    let number = JournalNumber(4);
    let reported = audit_after(|rows| change_entry(rows, number, |entry| entry.serial = 7));
    assert_eq!(
        reported,
        [Discrepancy::SerialGap { number }, Discrepancy::ChainBroken { last: number }]
    );
}

#[test]
fn a_damaged_row_is_an_error_and_not_a_discrepancy() {
    let mut shard = shard();
    let mut rows: Rows =
        shard.store.rows().map(|(key, value)| (key.clone(), value.clone())).collect();
    rows.insert(row_key(tags::ACCOUNT, &customer(BEN)), Bytes::from_static(&[77]));
    shard.store.replace(rows, BTreeMap::new());
    assert!(LedgerView::over(&shard.store).audit().is_err());
    assert!(shard.view().account(customer(BEN)).is_err());
}

#[test]
fn a_changed_escrow_or_running_balance_is_found() {
    let escrow = row_key(tags::ACCOUNT, &AccountKey::Escrow(packet_id(1)));
    let reported =
        audit_after(|rows| change_row::<Account>(rows, &escrow, |row| row.balance = Fen(201)));
    assert_eq!(reported[0], Discrepancy::ChecksumDiffers { what: ChecksumKind::Escrows });
    let (account, number) = (customer(BEN), JournalNumber(2));
    let reported =
        audit_after(|rows| change_entry(rows, number, |entry| entry.credit_balance = Fen(501)));
    assert!(reported.contains(&Discrepancy::RunningBalanceDiffers { account, number }));
}

#[test]
fn a_checkpoint_belongs_to_its_journal() {
    let (mut shard, checkpoint) = (Shard::with_accounts(HERE), shard().audit().checkpoint);
    assert_eq!(self::shard().view().has_checkpoint(&checkpoint), Ok(true));
    assert_eq!(shard.view().has_checkpoint(&checkpoint), Ok(false), "a shorter journal");
    for id in 100..130 {
        shard.apply(fund(id, ANN, 1)).expect("funded");
    }
    assert_eq!(shard.view().has_checkpoint(&checkpoint), Ok(false), "another journal");
}

#[test]
fn more_lines_than_the_audit_holds_in_memory_are_compared_in_parts() {
    let mut shard = Shard::with_accounts(HERE);
    for batch in 1..=u128::try_from(AUDIT_STATEMENT_LINES / 4096).expect("a small number") {
        let pair = |id| [transfer(2 * id, ANN, BEN, 1), transfer(2 * id + 1, BEN, ANN, 1)];
        let transfers = (batch * 2048..(batch + 1) * 2048).flat_map(pair);
        let results = shard.batch(transfers.map(|transfer| (UNLINKED, transfer)).collect());
        assert!(results.iter().all(Result::is_ok), "Ann has enough");
    }
    shard.check();
}

proptest! {
    #![proptest_config(ProptestConfig::with_cases(48))]

    #[test]
    fn audits_from_checkpoints_end_where_a_full_audit_ends(
        rounds in prop::collection::vec(prop::collection::vec(0_u8..6, 0..24), 1..12),
    ) {
        let mut shard = shard();
        let (mut checkpoint, mut id) = (AuditCheckpoint::default(), 1_000);
        for kinds in rounds {
            for kind in kinds {
                id += 1;
                // An operation may be refused. The audit must pass either way.
                let _ = shard.apply(match kind {
                    0 => fund(id, ANN, 5),
                    1 => transfer(id, ANN, BEN, 1),
                    2 => transfer(id, BEN, SHOP, 1),
                    3 => pay(id, id, ANN, 2),
                    4 => credit(share(id - 1, 1), ANN, BEN, HERE, 2),
                    _ => credit(share(id - 1, 1), ANN, BEN, THERE, 1),
                });
            }
            let audit = shard.view().audit_since(checkpoint, &mut |_, _| Ok(())).expect("rows");
            prop_assert_eq!(&audit.discrepancies, &[]);
            checkpoint = audit.checkpoint;
        }
        prop_assert_eq!(checkpoint, shard.audit().checkpoint);
    }
}
