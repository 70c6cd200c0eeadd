//! Tests of holds and of frozen accounts. A hold reserves money until it is posted (paid), voided
//! (cancelled) or expired. A `Tick` command releases the money of expired holds.

use redpacket_ledger::{
    AccountId, AccountKey, AccountStatus, Effect, Fen, IdempotencyKey, JournalNumber, Operation,
    Refusal, RestrictAccount, SetSpendingLimit, TransferId,
};

use crate::shard::{
    ANN, BEN, FROZEN, HERE, SHOP, Shard, UNFROZEN, booked, hold, post, refused, restrict, transfer,
    void,
};

#[test]
fn held_money_is_not_available_and_can_be_posted_in_part() {
    let mut shard = Shard::with_accounts(HERE);
    assert_eq!(shard.apply(hold(2, ANN, BEN, 800, 1_000)), Ok(Effect::Held));
    assert_eq!((shard.balance(ANN), shard.available(ANN)), (1_000, 200));
    assert_eq!(shard.apply(transfer(3, ANN, SHOP, 201)), refused(Refusal::InsufficientFunds));
    shard.check();
    assert_eq!(shard.apply(post(4, 2, ANN, BEN, Some(300))), booked(2));
    assert_eq!((shard.balance(ANN), shard.available(ANN), shard.balance(BEN)), (700, 700, 300));
    assert_eq!(shard.apply(post(4, 2, ANN, BEN, Some(300))), booked(2));
    assert_eq!(
        shard.apply(hold(2, ANN, BEN, 800, 1_000)),
        Ok(Effect::Held),
        "a repeated hold gets its first result"
    );
    let stored =
        shard.view().transfer(IdempotencyKey::Client(TransferId(2))).expect("transfer rows decode");
    assert_eq!(
        stored.map(|stored| stored.effect),
        Some(Effect::Posted(JournalNumber(2))),
        "the stored effect refers to the journal entry"
    );
    assert_eq!(shard.apply(post(5, 2, ANN, BEN, None)), refused(Refusal::HoldEnded));
    assert_eq!(shard.apply(void(6, 2, ANN, BEN)), refused(Refusal::HoldEnded));
    shard.check();
}

#[test]
fn incoming_holds_count_towards_the_maximum_balance() {
    let mut shard = Shard::with_accounts(HERE);
    shard.apply(restrict(BEN, 100, UNFROZEN)).expect("the maximum balance is set");
    assert_eq!(shard.apply(hold(2, ANN, BEN, 60, 1_000)), Ok(Effect::Held));
    assert_eq!(shard.apply(transfer(3, ANN, BEN, 41)), refused(Refusal::MaxBalanceExceeded));
    assert_eq!(shard.apply(hold(7, ANN, BEN, 41, 1_000)), refused(Refusal::MaxBalanceExceeded));
    assert_eq!(shard.apply(transfer(8, ANN, BEN, 40)), booked(2));
    assert_eq!(
        shard.apply(post(4, 2, ANN, BEN, None)),
        booked(3),
        "the hold already counted towards the limit"
    );
    assert_eq!(shard.apply(transfer(5, ANN, BEN, 1)), refused(Refusal::MaxBalanceExceeded));
    shard.apply(restrict(BEN, 0, UNFROZEN)).expect("the maximum balance is removed");
    assert_eq!(shard.apply(transfer(6, ANN, BEN, 1)), booked(4));
    shard.check();
}

#[test]
fn changing_one_limit_keeps_the_others() {
    let mut shard = Shard::with_accounts(HERE);
    let account = AccountId(ANN);
    let restrict = |max_balance: Option<i64>, is_frozen| {
        Operation::RestrictAccount(RestrictAccount {
            account,
            max_balance: max_balance.map(Fen),
            is_frozen,
            id: None,
        })
    };
    let limit = |max_payment: Option<i64>, max_day: Option<i64>, is_initial| {
        let (max_payment, max_day) = (max_payment.map(Fen), max_day.map(Fen));
        Operation::SetSpendingLimit(SetSpendingLimit {
            account,
            max_payment,
            max_day,
            is_initial,
            id: None,
        })
    };
    for (change, max_balance, status) in [
        (restrict(None, Some(true)), 0, AccountStatus::Frozen),
        (restrict(Some(5_000), None), 5_000, AccountStatus::Frozen),
        (restrict(None, Some(false)), 5_000, AccountStatus::Open),
    ] {
        assert_eq!(shard.apply(change.clone()), Ok(Effect::Updated));
        let customer = *shard.customer(ANN).customer().expect("a customer's account");
        assert_eq!((customer.max_balance.0, customer.status), (max_balance, status), "{change:?}");
    }
    for (change, limits) in [
        (limit(Some(50), None, true), (50, 0)),
        (limit(Some(60), Some(70), true), (50, 0)),
        (limit(None, Some(80), false), (50, 80)),
        (limit(Some(0), None, false), (0, 80)),
    ] {
        assert_eq!(shard.apply(change.clone()), Ok(Effect::Updated));
        let spending_limit =
            shard.view().spending_limit(account).expect("rows decode").expect("it is set");
        assert_eq!((spending_limit.max_payment.0, spending_limit.max_day.0), limits, "{change:?}");
    }
    shard.check();
}

#[test]
fn a_frozen_account_pays_only_earlier_holds() {
    let mut shard = Shard::with_accounts(HERE);
    shard.apply(hold(2, ANN, BEN, 60, 1_000)).expect("held");
    for _ in 0..2 {
        assert_eq!(shard.apply(restrict(ANN, 0, FROZEN)), Ok(Effect::Updated));
    }
    assert_eq!(shard.apply(transfer(3, ANN, BEN, 1)), refused(Refusal::DebitFrozen));
    assert_eq!(shard.apply(hold(6, ANN, BEN, 1, 1_000)), refused(Refusal::DebitFrozen));
    assert_eq!(shard.apply(post(4, 2, ANN, BEN, Some(10))), booked(2));
    assert_eq!(
        shard.apply(transfer(5, BEN, ANN, 10)),
        booked(3),
        "a frozen account can be credited"
    );
    shard.apply(restrict(ANN, 0, UNFROZEN)).expect("unfrozen");
    assert_eq!(shard.apply(transfer(7, ANN, BEN, 1)), booked(4));
    shard.check();
}

#[test]
fn a_voided_hold_pays_nothing() {
    let mut shard = Shard::with_accounts(HERE);
    shard.apply(hold(2, ANN, BEN, 800, 1_000)).expect("held");
    assert_eq!(shard.apply(void(3, 2, ANN, BEN)), Ok(Effect::Voided));
    assert_eq!(shard.apply(void(3, 2, ANN, BEN)), Ok(Effect::Voided));
    assert_eq!((shard.available(ANN), shard.balance(BEN)), (1_000, 0));
    shard.check();
}

#[test]
fn a_hold_expires_at_its_deadline_and_a_tick_releases_the_money() {
    let mut shard = Shard::with_accounts(HERE);
    shard.apply(hold(2, ANN, BEN, 800, 1_000)).expect("held");
    shard.apply(hold(3, ANN, SHOP, 50, 5_000)).expect("held");
    shard.now += 999;
    assert_eq!(shard.tick(), 0);
    shard.now += 1;
    assert_eq!(shard.apply(post(4, 2, ANN, BEN, None)), refused(Refusal::HoldEnded));
    assert_eq!(shard.available(ANN), 150, "the money is held until the tick");
    shard.check();
    assert_eq!(shard.tick(), 1);
    assert_eq!(shard.available(ANN), 950);
    assert_eq!(shard.tick(), 0);
    assert_eq!(shard.view().hold(TransferId(2)), Ok(None));
    assert_eq!(shard.apply(post(4, 2, ANN, BEN, None)), refused(Refusal::HoldEnded));
    assert!(shard.view().hold(TransferId(3)).is_ok_and(|hold| hold.is_some()));
    shard.check();
}

#[test]
fn a_tick_skips_holds_that_have_not_expired() {
    use redpacket_ledger::{Command, DueHold, ReplyBody};
    let mut shard = Shard::with_accounts(HERE);
    shard.apply(hold(2, ANN, BEN, 800, 1_000)).expect("held");
    let due = |hold, debit, credit| DueHold {
        hold: TransferId(hold),
        debit: AccountId(debit),
        credit: AccountKey::Customer(AccountId(credit)),
    };
    let early_tick = Command::Tick(vec![due(2, ANN, BEN)]);
    assert_eq!(shard.run(&early_tick), ReplyBody::Ticked(0), "the hold has not expired yet");
    shard.now += 1_000;
    let mismatched = Command::Tick(vec![due(2, ANN, SHOP), due(9, ANN, BEN)]);
    assert_eq!(shard.run(&mismatched), ReplyBody::Ticked(0));
    assert_eq!(
        shard.run(&Command::Tick(vec![due(2, ANN, BEN), due(2, ANN, BEN)])),
        ReplyBody::Ticked(1)
    );
    shard.check();
}
