//! Transfers, batches and chains. A chain consists of linked items of a batch, which are applied as
//! a whole or not at all.

use redpacket_ledger::limits::MAX_JOURNAL_PAGE_ENTRIES;
use redpacket_ledger::{
    AccountKey, BatchItem, ChainHash, Command, Currency, Effect, Fen, HashedPage, JournalNumber,
    Refusal, ReplyBody,
};
use sha2::{Digest, Sha256};
use tercet_machine::{EntryWriter, Layout, LogIndex, RequestId, TimestampMs};

use crate::shard::{
    ANN, BEN, HERE, LINKED, NOBODY, SHOP, Shard, THERE, UNLINKED, add_pending, booked,
    cross_shard_transfer, fund, hold, pay, refused, share, transfer, withdraw,
};

#[test]
fn repeats_move_no_money() {
    let mut shard = Shard::with_accounts(HERE);
    let items = [
        (transfer(2, ANN, BEN, 300), booked(2)),
        (transfer(3, BEN, SHOP, 100), booked(3)),
        (withdraw(4, SHOP, 40), booked(4)),
    ];
    for round in 0..3 {
        shard.now += 1_000;
        let before = shard.audit();
        for (operation, result) in &items {
            assert_eq!(shard.apply(operation.clone()), *result);
        }
        if round > 0 {
            assert_eq!(shard.audit(), before);
        }
        assert_eq!((shard.balance(ANN), shard.balance(BEN), shard.balance(SHOP)), (700, 200, 60));
    }
    let issue = shard.account(AccountKey::Issue(Currency::CNY)).expect("money was issued");
    assert_eq!(issue.balance, Fen(-960));
    shard.check();
}

#[test]
fn a_refused_transfer_or_packet_stays_refused() {
    let mut shard = Shard::with_accounts(HERE);
    let insufficient = refused(Refusal::InsufficientFunds);
    let operations =
        [transfer(2, BEN, ANN, 10), withdraw(3, BEN, 10), hold(4, BEN, ANN, 10, 1_000)];
    let chain = || {
        vec![
            (LINKED, transfer(5, ANN, SHOP, 10)),
            (UNLINKED, cross_shard_transfer(6, BEN, ANN, THERE, 10)),
        ]
    };
    let packet = pay(7, 1, BEN, 10);
    for phase in ["unfunded", "funded"] {
        for operation in &operations {
            assert_eq!(shard.apply(operation.clone()), insufficient, "{phase}: {operation:?}");
        }
        let results = [refused(Refusal::LinkedFailed), insufficient];
        assert_eq!(shard.batch(chain()), results, "{phase}");
        if phase == "unfunded" {
            assert_eq!(shard.apply(packet.clone()), insufficient);
            shard.apply(fund(8, BEN, 100)).expect("Ben is funded");
        }
    }
    assert_eq!(shard.apply(transfer(2, BEN, ANN, 11)), refused(Refusal::IdReused));
    assert_eq!(shard.apply(packet), insufficient);
    assert_eq!(
        shard.apply(transfer(9, BEN, ANN, 10)),
        booked(3),
        "the transfer succeeds under another id"
    );
    shard.check();
}

#[test]
fn a_first_attempt_is_final_only_without_pending_credits() {
    let mut shard = Shard::with_accounts(HERE);
    let first_attempt = |operation| {
        Command::Batch(vec![BatchItem { is_first_attempt: true, ..BatchItem::single(operation) }])
    };
    let reply_with = |result| ReplyBody::Batch(vec![result]);
    let (insufficient, until_credited) =
        (Refusal::InsufficientFunds, Refusal::InsufficientUntilCredited);
    assert_eq!(
        shard.run(&first_attempt(transfer(2, BEN, ANN, 10))),
        reply_with(refused(insufficient))
    );
    shard.apply(pay(3, 1, ANN, 30)).expect("paid");
    shard.apply(add_pending(BEN, HERE, share(1, 1), 30)).expect("the pending credit is added");
    assert_eq!(
        shard.run(&first_attempt(transfer(2, BEN, ANN, 10))),
        reply_with(refused(insufficient)),
        "the stored refusal is returned"
    );
    assert_eq!(
        shard.run(&first_attempt(transfer(4, BEN, ANN, 10))),
        reply_with(refused(until_credited))
    );
    assert_eq!(
        shard.run(&first_attempt(transfer(5, BEN, ANN, 10))),
        reply_with(refused(until_credited))
    );
    assert_eq!(
        shard.apply(transfer(5, BEN, ANN, 10)),
        refused(insufficient),
        "the second try is final"
    );
    shard.apply(crate::shard::credit(share(1, 1), ANN, BEN, HERE, 30)).expect("credited");
    assert_eq!(shard.apply(transfer(4, BEN, ANN, 10)), booked(4));
    assert_eq!(shard.apply(transfer(5, BEN, ANN, 10)), refused(insufficient));
    shard.check();
}

#[test]
fn each_operation_of_a_batch_has_its_own_result() {
    let mut shard = Shard::with_accounts(HERE);
    let results = shard.batch(vec![
        (UNLINKED, transfer(2, ANN, BEN, 300)),
        (UNLINKED, transfer(3, ANN, NOBODY, 1)),
        (UNLINKED, transfer(4, BEN, SHOP, 301)),
        (UNLINKED, transfer(2, ANN, BEN, 300)),
        (UNLINKED, transfer(5, BEN, SHOP, 300)),
    ]);
    let refusals = (refused(Refusal::CreditUnknown), refused(Refusal::InsufficientFunds));
    assert_eq!(results, [booked(2), refusals.0, refusals.1, booked(2), booked(3)]);
    shard.check();
}

#[test]
fn a_linked_chain_is_applied_as_a_whole_or_not_at_all() {
    let linked_failed = || refused(Refusal::LinkedFailed);
    let mut shard = Shard::with_accounts(HERE);
    shard.apply(transfer(9, ANN, BEN, 1)).expect("done before the chain");
    let before = shard.audit();
    let table = [
        (
            vec![
                (LINKED, transfer(2, ANN, BEN, 300)),
                (LINKED, transfer(30, BEN, SHOP, 999)),
                (UNLINKED, pay(4, 1, ANN, 1)),
            ],
            vec![linked_failed(), refused(Refusal::InsufficientFunds), linked_failed()],
        ),
        (
            vec![(LINKED, transfer(2, ANN, BEN, 300)), (LINKED, pay(4, 1, ANN, 5))],
            vec![linked_failed(), refused(Refusal::ChainUnterminated)],
        ),
        (
            vec![
                (LINKED, transfer(9, ANN, BEN, 1)),
                (LINKED, pay(4, 1, ANN, 5)),
                (UNLINKED, fund(31, NOBODY, 1)),
            ],
            vec![booked(2), linked_failed(), refused(Refusal::CreditUnknown)],
        ),
        (
            // A duplicate in the failed chain has no effect either.
            vec![
                (LINKED, transfer(2, ANN, BEN, 3)),
                (LINKED, transfer(2, ANN, BEN, 3)),
                (UNLINKED, fund(32, NOBODY, 1)),
            ],
            vec![linked_failed(), linked_failed(), refused(Refusal::CreditUnknown)],
        ),
    ];
    for (items, results) in table {
        assert_eq!(shard.batch(items), results);
        assert_eq!(shard.audit(), before);
        assert!(shard.host.outbox_status().is_empty(), "no record of a failed chain is sent");
        shard.check();
    }
    let results = shard.batch(vec![
        (UNLINKED, fund(20, BEN, 5)),
        (LINKED, transfer(2, ANN, BEN, 300)),
        (LINKED, pay(4, 1, BEN, 301)),
        (UNLINKED, transfer(3, BEN, SHOP, 5)),
        (UNLINKED, transfer(5, ANN, NOBODY, 1)),
    ]);
    assert_eq!(
        results,
        [booked(3), booked(4), booked(5), booked(6), refused(Refusal::CreditUnknown)]
    );
    assert_eq!((shard.balance(ANN), shard.balance(BEN), shard.balance(SHOP)), (699, 0, 5));
    assert_eq!(shard.host.outbox_status().len(), 1);
    shard.check();
}

#[test]
fn commands_of_a_log_entry_share_journal_pages() {
    let mut shard = Shard::with_accounts(HERE);
    let transfer_count = 2 * u128::from(MAX_JOURNAL_PAGE_ENTRIES) + 3;
    shard
        .batch((0..transfer_count).map(|id| (UNLINKED, transfer(100 + id, ANN, BEN, 3))).collect());
    let mut entry = EntryWriter::default();
    for id in [2, 3] {
        let command = Command::Single(transfer(id, ANN, BEN, 4));
        entry.push(RequestId::NONE, &tercet_machine::Command::Machine(command.to_bytes()));
    }
    let entries = [(LogIndex(90), entry.finish(TimestampMs(5_000), 0))];
    let outcome = shard.host.apply(&entries, &shard.store).expect("rows in memory can be read");
    shard.store.commit(&outcome.rows);
    let page = shard.view().journal(JournalNumber(1), 1_000).expect("the journal reads");
    assert_eq!(page.entries.len(), 70);
    let ends: Vec<u64> = page.hashes.iter().map(|(last, _)| last.0).collect();
    assert_eq!(ends, [1, 33, 65, 68, 70]);
    let (mut previous, mut first) = ([0; 32], 1_u64);
    for (last, stored) in &page.hashes {
        let in_page =
            page.entries.iter().filter(|(number, _)| (first..=last.0).contains(&number.0));
        let in_page: Vec<_> = in_page.map(|(_, entry)| *entry).collect();
        let body = HashedPage::body_of(in_page[0].at, &in_page);
        let hash = Sha256::new()
            .chain_update(previous)
            .chain_update(first.to_be_bytes())
            .chain_update(body);
        previous = hash.finalize().into();
        assert_eq!(*stored, ChainHash(previous));
        first = last.0 + 1;
    }
    assert_eq!(shard.host.machine().journal_end(), (JournalNumber(70), ChainHash(previous)));
    shard.check();
}

#[test]
fn a_reply_shows_whether_an_earlier_command_booked_its_effect() {
    let mut shard = Shard::with_accounts(HERE);
    shard.now = 2_000;
    let command = Command::Single(transfer(2, ANN, BEN, 3));
    let reply = shard.reply(&command);
    assert_eq!((reply.at, reply.first), (TimestampMs(2_000), JournalNumber(2)));
    let repeat = shard.reply(&command);
    assert_eq!((repeat.body, repeat.first), (reply.body, JournalNumber(3)));
}

#[test]
fn counts_and_sums_follow_the_rows() {
    let mut shard = Shard::with_accounts(HERE);
    shard.apply(pay(2, 1, ANN, 100)).expect("the packet is paid");
    let machine = shard.host.machine();
    assert_eq!((machine.counts().accounts, machine.counts().packets), (5, 1));
    let (_, sums) = machine
        .sums()
        .find(|(currency, _)| *currency == Currency::CNY)
        .expect("there are sums for yuan");
    assert_eq!((sums.issue, sums.customers, sums.escrow, sums.total()), (-1_000, 900, 100, 0));
    let credit = crate::shard::credit(share(1, 1), ANN, BEN, HERE, 100);
    assert_eq!(shard.apply(credit), Ok(Effect::Booked(JournalNumber(3))));
    assert_eq!(shard.host.machine().counts().packets, 0);
    shard.check();
}
