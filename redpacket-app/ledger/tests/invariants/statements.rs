//! Account statements and reads of the journal.

use proptest::prelude::*;
use redpacket_ledger::limits::{
    MAX_JOURNAL_PAGE_ENTRIES, STATEMENT_TAIL_BYTES, STATEMENT_TAIL_LINES,
};
use redpacket_ledger::{
    AccountId, Command, EntryKind, Fen, JournalNumber, ReplyBody, StatementOrder, StatementQuery,
};
use tercet_machine::TimestampMs;

use crate::shard::{
    ANN, BEN, HERE, SHOP, Shard, UNLINKED, credit, fund, open, pay, refund, share, tags, transfer,
    withdraw,
};

/// The journal number, the change and the new balance of a statement line.
type LineValues = (u64, i64, i64);

/// All pages of Ann's statement.
fn pages(shard: &Shard, order: StatementOrder, limit: usize) -> Vec<Vec<LineValues>> {
    query_pages(shard, &StatementQuery { order, limit, ..StatementQuery::default() })
}

fn query_pages(shard: &Shard, query: &StatementQuery) -> Vec<Vec<LineValues>> {
    let (mut pages, mut cursor) = (Vec::new(), None);
    loop {
        let query = StatementQuery { cursor, ..query.clone() };
        let page = shard.view().statement(AccountId(ANN), &query).expect("statement rows decode");
        pages.push(
            page.lines.iter().map(|line| (line.number.0, line.change.0, line.balance.0)).collect(),
        );
        cursor = page.next;
        if cursor.is_none() {
            return pages;
        }
    }
}

#[test]
fn pages_of_a_statement_contain_each_entry_once() {
    let mut shard = Shard::with_accounts(HERE);
    for id in 2..7 {
        shard.apply(transfer(id, ANN, BEN, 10)).expect("paid");
        shard
            .apply(transfer(id + 100, BEN, SHOP, 1))
            .expect("a transfer that does not involve Ann");
    }
    let all_lines = [
        (1, 1_000, 1_000),
        (2, -10, 990),
        (4, -10, 980),
        (6, -10, 970),
        (8, -10, 960),
        (10, -10, 950),
    ];
    for limit in 1..8 {
        assert_eq!(
            pages(&shard, StatementOrder::OldestFirst, limit).concat(),
            all_lines,
            "limit {limit}"
        );
        let mut newest = pages(&shard, StatementOrder::NewestFirst, limit).concat();
        newest.reverse();
        assert_eq!(newest, all_lines, "limit {limit}");
    }
    assert_eq!(
        pages(&shard, StatementOrder::NewestFirst, 4),
        [
            vec![(10, -10, 950), (8, -10, 960), (6, -10, 970), (4, -10, 980)],
            vec![(2, -10, 990), (1, 1_000, 1_000)],
        ]
    );
    let unknown_account = shard
        .view()
        .statement(AccountId(99), &StatementQuery { limit: 5, ..StatementQuery::default() })
        .expect("an empty read succeeds");
    assert_eq!((unknown_account.lines.len(), unknown_account.next), (0, None));
}

#[test]
fn the_journal_is_read_in_ranges_with_hashes() {
    let mut shard = Shard::with_accounts(HERE);
    for id in 2..7 {
        shard.apply(transfer(id, ANN, BEN, 10)).expect("paid");
    }
    let page = shard.view().journal(JournalNumber(3), 2).expect("journal rows decode");
    assert_eq!(page.entries.iter().map(|(number, _)| number.0).collect::<Vec<_>>(), [3, 4]);
    assert_eq!(page.hashes.iter().map(|(last, _)| last.0).collect::<Vec<_>>(), [3, 4]);
    let past_the_end = shard.view().journal(JournalNumber(30), 2).expect("an empty read succeeds");
    assert!(past_the_end.entries.is_empty() && past_the_end.hashes.is_empty());
}

/// A shard in which each round adds six kinds of lines to Ann's statement. The rounds are ten
/// milliseconds apart.
fn shard_with_rounds(rounds: u64) -> Shard {
    let mut shard = Shard::with_accounts(HERE);
    for round in 0..rounds {
        shard.now += 10;
        let id = u128::from(round) * 10 + 10;
        for operation in [
            fund(id, ANN, 100),
            transfer(id + 1, ANN, BEN, 5),
            pay(id + 2, id, ANN, 50),
            credit(share(id, 1), ANN, ANN, HERE, 20),
            refund(id, ANN, 30),
            withdraw(id + 3, ANN, 1),
            transfer(id + 4, BEN, SHOP, 1),
        ] {
            shard.apply(operation).expect("the operation succeeds");
        }
    }
    shard
}

#[test]
fn a_statement_is_filtered_by_time_and_kind() {
    let shard = shard_with_rounds(20);
    let all_lines = pages(&shard, StatementOrder::OldestFirst, 1_000).concat();
    assert_eq!(all_lines.len(), 121);
    assert!(
        all_lines.len() > 2 * usize::from(STATEMENT_TAIL_LINES),
        "older lines are in separate rows"
    );
    let of_kind = |kind| {
        let query = StatementQuery { kinds: vec![kind], limit: 7, ..StatementQuery::default() };
        query_pages(&shard, &query)
            .concat()
            .into_iter()
            .map(|(_, change, _)| change)
            .collect::<Vec<_>>()
    };
    let table = [
        (EntryKind::Funded, 100),
        (EntryKind::Transfer, -5),
        (EntryKind::Packet, -50),
        (EntryKind::Credit, 20),
        (EntryKind::Refund, 30),
        (EntryKind::Withdrawn, -1),
    ];
    for (kind, change) in table {
        let mut expected = vec![change; 20];
        expected.extend((kind == EntryKind::Funded).then_some(1_000));
        assert_eq!(of_kind(kind), expected, "{kind:?}");
    }
    assert_eq!(of_kind(EntryKind::Reversal), Vec::<i64>::new());
    // Round `n` is at `1_010 + 10 * n` milliseconds, and has six lines. Ann's first top-up is at
    // 1,000.
    for (from, before, rounds) in
        [(1_010, 1_020, 1), (1_011, 1_041, 3), (1_200, 9_999, 1), (1_201, 9_999, 0), (0, 1_010, 0)]
    {
        let query = StatementQuery {
            from: Some(TimestampMs(from)),
            before: Some(TimestampMs(before)),
            limit: 4,
            ..StatementQuery::default()
        };
        for order in [StatementOrder::NewestFirst, StatementOrder::OldestFirst] {
            let lines = query_pages(&shard, &StatementQuery { order, ..query.clone() }).concat();
            assert_eq!(lines.len(), rounds * 6 + usize::from(from == 0), "{from} to {before}");
        }
    }
}

#[test]
fn account_rows_and_memory_do_not_grow_with_transfers_or_accounts() {
    let largest_row = |shard: &Shard, tag: u8| {
        let rows = shard.store.rows().filter(|(key, _)| key.first() == Some(&tag));
        rows.map(|(_, value)| value.len()).max().expect("there is such a row")
    };
    let mut shard = Shard::with_accounts(HERE);
    let max_account_bytes = largest_row(&shard, tags::ACCOUNT) + STATEMENT_TAIL_BYTES;
    let state_bytes = largest_row(&shard, tags::STATE);
    for id in 1_000..1_200 {
        shard.apply(open(id, redpacket_ledger::Currency::CNY)).expect("the account is new");
        shard.apply(transfer(id, ANN, id, 1)).expect("the balance is sufficient");
    }
    assert!(largest_row(&shard, tags::ACCOUNT) <= max_account_bytes);
    assert!(largest_row(&shard, tags::STATE) <= state_bytes + 4, "only its numbers get longer");
    // This also checks that the state row is all that the shard has in memory.
    shard.check();
}

#[test]
fn past_balances_are_available() {
    let shard = shard_with_rounds(20);
    let balance_at = |ms| {
        shard.view().balance_at(AccountId(ANN), TimestampMs(ms)).expect("statement rows decode")
    };
    assert_eq!(
        (balance_at(1_000), balance_at(1_001), balance_at(1_010)),
        (Fen(0), Fen(1_000), Fen(1_000))
    );
    for round in 0..20 {
        // Each round changes the balance by 100 - 5 - 50 + 20 + 30 - 1 fen.
        assert_eq!(
            balance_at(1_011 + 10 * round),
            Fen(1_000 + 94 * (i64::try_from(round).expect("fits in i64") + 1))
        );
    }
    assert_eq!(balance_at(u64::MAX), Fen(shard.balance(ANN)));
}

proptest! {
    #![proptest_config(ProptestConfig::with_cases(48))]

    #[test]
    fn queries_match_a_scan_of_the_journal(
        batches in prop::collection::vec((1_usize..90, 0_u64..4, 0_u128..3), 1..12),
        window in (0_u64..40, 0_u64..40),
        kinds in prop::sample::subsequence(EntryKind::ALL.to_vec(), 0..3),
        (limit, is_newest_first) in (1_usize..40, any::<bool>()),
    ) {
        let mut shard = Shard::with_accounts(HERE);
        let mut ids = 100_u128..;
        for (count, pause, operation_kind) in batches {
            shard.now += pause;
            let items = (0..count).map(|_| {
                let id = ids.next().expect("the range is unbounded");
                let operation = match operation_kind {
                    0 => fund(id, ANN, 3),
                    1 => transfer(id, ANN, BEN, 1),
                    _ => transfer(id, BEN, SHOP, 1),
                };
                (UNLINKED, operation)
            });
            shard.batch(items.collect());
        }
        let journal = shard.view().journal(JournalNumber(1), 1_000).expect("the journal reads").entries;
        prop_assert!(journal.len() <= 1_000 && journal.len() <= 90 * 12 + usize::from(MAX_JOURNAL_PAGE_ENTRIES));
        let (from, before) = (TimestampMs(1_000 + window.0), TimestampMs(1_000 + window.1));
        let mut expected: Vec<u64> = journal
            .iter()
            .filter(|(_, entry)| entry.change_of(AccountId(ANN)).is_some() && entry.at >= from && entry.at < before)
            .filter(|(_, entry)| kinds.is_empty() || kinds.contains(&entry.kind()))
            .map(|(number, _)| number.0)
            .collect();
        let order = if is_newest_first { StatementOrder::NewestFirst } else { StatementOrder::OldestFirst };
        if is_newest_first {
            expected.reverse();
        }
        let query = StatementQuery { order, from: Some(from), before: Some(before), kinds, cursor: None, limit };
        let lines = query_pages(&shard, &query).concat();
        let actual: Vec<u64> = lines.into_iter().map(|(number, ..)| number).collect();
        prop_assert_eq!(actual, expected);
        shard.check();
    }
}

#[test]
fn the_published_position_never_decreases_or_exceeds_the_journal() {
    let mut shard = Shard::with_accounts(HERE);
    for id in 2..5 {
        shard.apply(transfer(id, ANN, BEN, 10)).expect("paid");
    }
    // Entry 1 funded Ann.
    for (requested, expected) in [(2, 2), (1, 2), (9, 4), (0, 4)] {
        let body = shard.run(&Command::Published(JournalNumber(requested)));
        assert_eq!(body, ReplyBody::Published(JournalNumber(expected)), "{requested}");
        shard.check();
    }
}
