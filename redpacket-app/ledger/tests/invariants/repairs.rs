//! A shard continues from an old copy, and books the payments again that only the other shard
//! knows.

use proptest::prelude::*;
use redpacket_ledger::limits::MAX_REPAIRS;
use redpacket_ledger::{
    AccountId, AccountKey, Command, Currency, Effect, JournalNumber, LedgerMachine, LostPayment,
    Money, Operation, PaymentId, Refusal, Repair, ReplyBody, TransferId, UNKNOWN_ACCOUNT,
};
use tercet_machine::{Machine as _, SystemCommand, TimestampMs};

use crate::cross_shard::ShardPair;
use crate::shard::{
    ANN, BEN, HERE, NOBODY, SHOP, Shard, THERE, credit, cross_shard_transfer, hex, hold, pay,
    place, refund, refused, share,
};

const ISSUE: AccountKey = AccountKey::Issue(Currency::CNY);

/// Runs `work`, delivers its payments, and lets [`HERE`] forget all that.
fn lose(pair: &mut ShardPair, work: impl FnOnce(&mut ShardPair)) {
    let copy = Shard::with_rows_of(pair.at(HERE));
    work(pair);
    pair.deliver_all();
    pair.deliver_all();
    *pair.at(HERE) = copy;
    pair.at(HERE).system(SystemCommand::Recovered { shard_count: 2 });
}

fn lost(id: PaymentId, serial: u64, fen: i64) -> LostPayment {
    let (payer, payee) = (UNKNOWN_ACCOUNT, UNKNOWN_ACCOUNT);
    LostPayment { peer: THERE, id, serial, money: Money::cny(fen), code: 0, memo: 0, payer, payee }
}

const fn transfer_id(id: u128) -> PaymentId {
    PaymentId::Transfer(TransferId(id))
}

/// Books the repairs, and repeats the command, which must change nothing.
fn repair(pair: &mut ShardPair, repairs: &[Repair]) {
    let command = Command::Repair(repairs.to_vec());
    let all = ReplyBody::Repaired(u32::try_from(repairs.len()).expect("a few repairs"));
    assert!(LedgerMachine::is_repair(&command));
    assert_eq!(pair.at(HERE).run(&command), all);
    let rows = pair.at(HERE).all_rows();
    assert_eq!(pair.at(HERE).run(&command), all);
    assert_eq!(pair.at(HERE).all_rows(), rows);
    pair.check();
}

fn issued(shard: &Shard) -> i64 {
    shard.account(ISSUE).map_or(0, |issue| -issue.balance.0)
}

#[test]
fn a_lost_transfer_is_the_operators_loss_and_its_id_is_used_up() {
    let (mut pair, transfer) = (ShardPair::new(), cross_shard_transfer(7, ANN, BEN, THERE, 60));
    lose(&mut pair, |pair| assert!(pair.at(HERE).apply(transfer.clone()).is_ok()));
    repair(&mut pair, &[Repair::Sent(lost(transfer_id(7), 1, 60))]);
    assert_eq!((pair.at(HERE).balance(ANN), issued(pair.at(HERE))), (100, 1_060));
    assert_eq!(pair.at(HERE).apply(transfer), refused(Refusal::IdReused));
}

#[test]
fn a_lost_share_is_taken_from_its_escrow_once() {
    let (mut pair, paid) = (ShardPair::new(), credit(share(1, 1), ANN, BEN, THERE, 900));
    lose(&mut pair, |pair| assert!(pair.at(HERE).apply(paid.clone()).is_ok()));
    let payment = lost(PaymentId::Share(share(1, 1)), 1, 900);
    repair(&mut pair, &[Repair::Sent(LostPayment { payer: AccountId(ANN), ..payment })]);
    assert_eq!((pair.at(HERE).escrow(1), issued(pair.at(HERE))), (0, 1_000));
    assert_eq!(pair.at(HERE).apply(paid), Ok(Effect::Sent(JournalNumber(3))));
}

#[test]
fn a_lost_credit_and_a_lost_refund_are_booked_once() {
    let mut pair = ShardPair::new();
    pair.at(HERE).system(SystemCommand::Recovered { shard_count: 2 });
    let Operation::CreditShare(share) = credit(share(1, 1), ANN, BEN, HERE, 300) else {
        unreachable!()
    };
    let Operation::RefundPacket(rest) = refund(1, ANN, 600) else { unreachable!() };
    repair(&mut pair, &[Repair::Credit(share), Repair::Refund(rest)]);
    assert_eq!(pair.at(HERE).escrow(1), 0);
    assert_eq!([ANN, BEN].map(|account| pair.at(HERE).balance(account)), [700, 300]);
}

#[test]
fn a_lost_packet_with_a_paid_share_cannot_be_sent_again() {
    let mut pair = ShardPair::new();
    lose(&mut pair, |pair| {
        for operation in [pay(8, 9, ANN, 50), credit(share(9, 1), ANN, BEN, THERE, 20)] {
            assert!(pair.at(HERE).apply(operation).is_ok());
        }
    });
    repair(&mut pair, &[Repair::Sent(lost(PaymentId::Share(share(9, 1)), 1, 20))]);
    assert_eq!(pair.at(HERE).apply(pay(8, 9, ANN, 50)), refused(Refusal::PacketExists));
}

#[test]
fn later_payments_wait_until_a_lost_one_is_booked() {
    let mut pair = ShardPair::new();
    let send = |pair: &mut ShardPair, id| {
        assert!(pair.at(THERE).apply(cross_shard_transfer(id, ANN, BEN, HERE, 30)).is_ok());
    };
    lose(&mut pair, |pair| send(pair, 7));
    send(&mut pair, 8);
    let (first, records) = pair.outbox(THERE);
    let reply = pair.deliver(THERE, first, records);
    assert!(reply.refused.is_some_and(|reason| reason.contains("payment 1 was lost")));
    let payment = LostPayment { payer: AccountId(ANN), ..lost(transfer_id(7), 1, 30) };
    repair(&mut pair, &[Repair::Received(payment)]);
    pair.deliver_all();
    assert_eq!((pair.at(THERE).balance(ANN), pair.at(HERE).balance(BEN)), (70, 30));
    assert_eq!(pair.in_transit(), 0);
}

#[test]
fn a_lost_reversal_costs_nothing() {
    let mut pair = ShardPair::new();
    lose(&mut pair, |pair| {
        assert!(pair.at(THERE).apply(cross_shard_transfer(7, ANN, NOBODY, HERE, 30)).is_ok());
    });
    let reversal = lost(PaymentId::Reversal(TransferId(7)), 1, 30);
    repair(&mut pair, &[Repair::Sent(reversal), Repair::Returned(lost(transfer_id(7), 1, 30))]);
    assert_eq!((pair.at(THERE).balance(ANN), issued(pair.at(HERE))), (100, 1_000));
}

#[test]
fn a_repair_out_of_order_or_beyond_a_limit_changes_nothing() {
    let mut shard = Shard::with_accounts(HERE);
    let rows = shard.all_rows();
    for payment in [lost(transfer_id(7), 2, 30), lost(transfer_id(7), 1, 0)] {
        let repairs = [Repair::Sent, Repair::Received, Repair::Returned].map(|kind| kind(payment));
        assert_eq!(shard.run(&Command::Repair(repairs.to_vec())), ReplyBody::Repaired(0));
    }
    let too_many = vec![Repair::Sent(lost(transfer_id(7), 1, 30)); MAX_REPAIRS + 1];
    let refusal = ReplyBody::Single(refused(Refusal::BatchTooLarge));
    assert_eq!(shard.run(&Command::Repair(too_many)), refusal);
    assert_eq!(shard.all_rows(), rows);
}

#[test]
fn a_repair_has_golden_bytes() {
    let payment = LostPayment { code: 7, memo: 5, ..lost(transfer_id(9), 3, 30) };
    let repairs = [Repair::Sent, Repair::Received, Repair::Returned].map(|kind| kind(payment));
    let actual = repairs.map(|repair| hex(&Command::Repair(vec![repair])));
    assert_eq!(actual, crate::golden_bytes::REPAIRS);
}

#[test]
fn a_held_shard_says_what_would_expire() {
    let mut shard = Shard::with_accounts(HERE);
    for operation in [hold(2, ANN, BEN, 10, 500), place(3, SHOP, 10), place(4, SHOP, 10)] {
        assert!(shard.apply(operation).is_ok());
    }
    for (now, expected) in [(1_000, "1 journal"), (2_000, "1 holds"), (99_000, "2 open orders")] {
        let lines = shard.host.machine().describe_activation(&shard.store, TimestampMs(now));
        let lines = lines.expect("rows in memory can be read");
        assert!(lines.iter().any(|line| line.starts_with(expected)), "{lines:?}");
    }
}

const CASES: u32 = if cfg!(feature = "slow") { 256 } else { 32 };

proptest! {
    #![proptest_config(ProptestConfig::with_cases(CASES))]

    /// Each transfer is from `HERE` or to it. The payers of `THERE` get their money back.
    #[test]
    fn lost_transfers_are_accounted_for(transfers in prop::collection::vec((any::<bool>(), 1..10_i64), 0..10)) {
        let mut pair = ShardPair::new();
        let (mut sent, mut received) = (Vec::new(), Vec::new());
        lose(&mut pair, |pair| {
            for (id, &(is_from_here, fen)) in (10..).zip(&transfers) {
                let (from, to, list) =
                    if is_from_here { (HERE, THERE, &mut sent) } else { (THERE, HERE, &mut received) };
                assert!(pair.at(from).apply(cross_shard_transfer(id, ANN, BEN, to, fen)).is_ok());
                list.push(lost(transfer_id(id), list.len() as u64 + 1, fen));
            }
        });
        let loss: i64 = sent.iter().map(|payment| payment.money.amount.0).sum();
        let received = received.into_iter().map(|it| LostPayment { payer: AccountId(ANN), ..it });
        let repairs = sent.into_iter().map(Repair::Sent).chain(received.map(Repair::Received));
        repair(&mut pair, &repairs.collect::<Vec<_>>());
        pair.deliver_all();
        pair.check();
        prop_assert_eq!(pair.in_transit(), 0);
        prop_assert_eq!([pair.at(THERE).balance(ANN), pair.at(THERE).balance(BEN)], [100, loss]);
        prop_assert_eq!(issued(pair.at(HERE)), 1_000 + loss);
    }
}
