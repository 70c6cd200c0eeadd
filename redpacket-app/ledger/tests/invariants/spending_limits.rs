//! Spending limits: how much an account may pay for packets and orders, per payment and per day.

use proptest::prelude::*;
use redpacket_ledger::{
    AccountId, Command, Effect, Fen, Operation, RefundPacket, Refusal, SpendingLimit,
};
use tercet_machine::{Layout, TimestampMs};

use crate::cross_shard::ShardPair;
use crate::shard::{
    ANN, BEN, HERE, LINKED, SHOP, Shard, THERE, UNFROZEN, UNLINKED, booked, fund, hex, hold, limit,
    pay, pay_order, place, refund, refused, restrict, settle, transfer, withdraw,
};

const HOUR_MS: u64 = 3_600_000;
/// A midnight in China.
const MIDNIGHT: u64 = 100 * 24 * HOUR_MS - 8 * HOUR_MS;

fn spent(shard: &Shard, account: u128) -> i64 {
    let spending_limit = shard.view().spending_limit(AccountId(account)).expect("rows decode");
    spending_limit.map_or(0, |spending_limit| spending_limit.spent_on(TimestampMs(shard.now)).0)
}

#[test]
fn a_day_begins_at_midnight_in_china() {
    let mut shard = Shard::with_accounts(HERE);
    shard.apply(limit(ANN, 0, 100)).expect("the limit is set");
    let table = [
        // Hours since midnight, order, fen, result, spent on that day.
        (0, 11, 60, Ok(()), 60),
        (23, 12, 41, Err(Refusal::DayLimit), 60),
        (23, 15, 40, Ok(()), 100),
        (23, 13, 1, Err(Refusal::DayLimit), 100),
        (24, 16, 1, Ok(()), 1),
        (49, 14, 100, Ok(()), 100),
    ];
    for (hours, order, fen, expected, expected_spent) in table {
        shard.now = MIDNIGHT + hours * HOUR_MS;
        assert_eq!(
            shard.apply(pay(order, order, ANN, fen)).map(drop),
            expected,
            "{order} at {hours}"
        );
        assert_eq!(spent(&shard, ANN), expected_spent, "{order} at {hours}");
    }
    shard.check();
}

#[test]
fn repeats_and_refunds_do_not_change_the_spent_amount() {
    let mut shard = Shard::with_accounts(HERE);
    shard.apply(limit(ANN, 50, 60)).expect("the limit is set");
    for _ in 0..3 {
        assert_eq!(shard.apply(pay(11, 11, ANN, 50)), booked(2));
    }
    assert_eq!(spent(&shard, ANN), 50);
    shard.apply(refund(11, ANN, 50)).expect("the refund succeeds");
    assert_eq!(shard.apply(pay(12, 12, ANN, 11)), refused(Refusal::DayLimit));
    shard.now += 48 * HOUR_MS;
    assert_eq!(shard.apply(pay(12, 12, ANN, 11)), refused(Refusal::DayLimit), "a late copy");
    assert_eq!(shard.apply(pay(13, 13, ANN, 11)), booked(4));
    assert_eq!(shard.apply(settle(13)), booked(4));
    shard.check();
}

#[test]
fn a_reversed_payment_does_not_count() {
    let mut pair = ShardPair::new();
    pair.at(THERE).apply(restrict(SHOP, 1, UNFROZEN)).expect("the maximum balance is set");
    for order in 1..=3 {
        pair.at(THERE).apply(place(order, SHOP, 80)).expect("placed");
    }
    let order = |id, order| pay_order(id, order, ANN, (SHOP, THERE), 80);
    let here = pair.at(HERE);
    here.now = MIDNIGHT + 23 * HOUR_MS;
    here.apply(fund(50, ANN, 1_000)).expect("funded");
    here.apply(order(11, 1)).expect("sent before the limit is set, so it does not count");
    here.apply(limit(ANN, 0, 100)).expect("the limit is set");
    here.apply(order(12, 2)).expect("sent");
    here.apply(pay(13, 13, ANN, 5)).expect("paid");
    assert_eq!((spent(here, ANN), here.apply(order(14, 3))), (85, refused(Refusal::DayLimit)));
    pair.deliver_all();
    assert_eq!(spent(pair.at(HERE), ANN), 5, "both were reversed; only one had counted");
    pair.at(HERE).apply(order(14, 3)).expect("the reversed payments no longer count");
    // A payment reversed on the next day does not count for that day.
    pair.at(HERE).now += 2 * HOUR_MS;
    pair.at(HERE).apply(pay(15, 15, ANN, 90)).expect("a new day has begun");
    pair.deliver_all();
    assert_eq!(spent(pair.at(HERE), ANN), 90);
    pair.check();
}

#[test]
fn a_payment_for_a_packet_that_was_never_created_does_not_count() {
    let mut shard = Shard::with_accounts(HERE);
    shard.apply(limit(ANN, 0, 60)).expect("the limit is set");
    shard.apply(pay(11, 11, ANN, 60)).expect("paid");
    let Operation::RefundPacket(body) = refund(11, ANN, 60) else { panic!("wrong operation type") };
    shard
        .apply(Operation::RefundPacket(RefundPacket { is_undone: true, ..body }))
        .expect("the refund succeeds");
    assert_eq!((spent(&shard, ANN), shard.balance(ANN)), (0, 1_000));
    shard.check();
}

#[test]
fn a_limit_ignores_transfers_holds_and_withdrawals_and_can_be_removed() {
    let mut shard = Shard::with_accounts(HERE);
    shard.apply(pay(11, 11, ANN, 100)).expect("there is no limit yet");
    assert_eq!(shard.apply(limit(ANN, 10, 10)), Ok(Effect::Updated));
    for other in [
        transfer(20, ANN, BEN, 100),
        hold(21, ANN, BEN, 100, 1_000),
        withdraw(22, ANN, 100),
        fund(23, ANN, 100),
    ] {
        shard.apply(other).expect("the limit does not apply to this operation");
    }
    assert_eq!(shard.apply(pay(12, 12, ANN, 11)), refused(Refusal::PaymentLimit));
    shard.apply(pay(14, 14, ANN, 10)).expect("exactly the limit is allowed");
    shard.apply(limit(ANN, 0, 15)).expect("the limit is changed");
    assert_eq!(
        shard.apply(pay(13, 13, ANN, 6)),
        refused(Refusal::DayLimit),
        "today's payments count towards the new limit"
    );
    shard.apply(limit(ANN, 0, 0)).expect("the limit is removed");
    shard.apply(pay(15, 15, ANN, 300)).expect("there is no limit");
    shard.check();
}

#[test]
fn a_failed_chain_does_not_count() {
    let mut shard = Shard::with_accounts(HERE);
    shard.apply(limit(ANN, 0, 100)).expect("the limit is set");
    let results =
        shard.batch(vec![(LINKED, pay(11, 11, ANN, 60)), (UNLINKED, pay(12, 12, ANN, 60))]);
    assert_eq!(results, [refused(Refusal::LinkedFailed), refused(Refusal::DayLimit)]);
    assert_eq!((spent(&shard, ANN), shard.balance(ANN)), (0, 1_000));
    let results =
        shard.batch(vec![(LINKED, pay(13, 13, ANN, 60)), (UNLINKED, pay(14, 14, ANN, 40))]);
    assert!(results.iter().all(Result::is_ok), "{results:?}");
    assert_eq!(spent(&shard, ANN), 100);
    shard.check();
}

#[test]
fn the_command_and_the_row_have_golden_bytes() {
    let Operation::SetSpendingLimit(body) = limit(ANN, 5, 6) else {
        panic!("wrong operation type")
    };
    let command = Command::Single(Operation::SetSpendingLimit(body));
    assert_eq!(hex(&command), format!("8d011849160510{ANN:032x}040a040c"));
    assert_eq!(Command::from_bytes(&command.to_bytes()), Ok(command));
    let row = SpendingLimit { max_payment: Fen(5), max_day: Fen(6), day: 7, spent: Fen(8) };
    assert_eq!(hex(&row), "040a040c04070410");
    assert_eq!(SpendingLimit::from_bytes(&row.to_bytes()), Ok(row));
}

proptest! {
    #![proptest_config(ProptestConfig { failure_persistence: None, ..ProptestConfig::default() })]

    #[test]
    fn the_limit_of_a_day_is_never_exceeded(
        items in proptest::collection::vec((0_u64..30, 1_i64..80, 0_i64..3), 1..40),
    ) {
        let mut shard = Shard::with_accounts(HERE);
        shard.now = MIDNIGHT;
        shard.apply(limit(ANN, 50, 120)).expect("the limit is set");
        let mut paid_per_day = std::collections::BTreeMap::<u64, i64>::new();
        for (number, (hours, fen, kind)) in (100_u128..).zip(items) {
            shard.now += hours * HOUR_MS;
            let is_packet = kind > 0;
            let operation = if is_packet {
                pay(number, number, ANN, fen)
            } else {
                transfer(number, ANN, BEN, fen)
            };
            if shard.apply(operation).is_ok() && is_packet {
                prop_assert!(fen <= 50);
                *paid_per_day.entry((shard.now + 8 * HOUR_MS) / (24 * HOUR_MS)).or_default() += fen;
            }
        }
        prop_assert!(paid_per_day.values().all(|paid| *paid <= 120), "{paid_per_day:?}");
        let escrows: i64 = paid_per_day.values().sum();
        prop_assert_eq!(shard.balance(ANN) + shard.balance(BEN) + escrows, 1_000);
        shard.check();
    }
}
