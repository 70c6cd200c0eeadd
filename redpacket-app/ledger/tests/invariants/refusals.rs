//! Tables of operations that the ledger must refuse, with the expected refusals. The refusals of
//! orders and passwords are tested in `orders.rs` and `passwords.rs`.

use bytes::Bytes;
use redpacket_ledger::limits::{
    MAX_AMOUNT_FEN, MAX_BALANCE_FEN, MAX_BATCH_ITEMS, MAX_CURRENCIES, MAX_DETAILS_BYTES,
    MAX_HOLD_MS, MAX_PENDING_CREDITS_PER_ACCOUNT, MAX_TICK_HOLDS,
};
use redpacket_ledger::{
    AccountId, AccountKey, BatchItem, Command, Currency, DueHold, Fingerprint, LedgerMachine,
    Money, Operation, OperationResult, PayPacket, PlaceOrder, RefundOrder, Refusal, ReplyBody,
    SetPasswordHash, TransferId,
};
use tercet_machine::{Layout, Machine as _, ShardId};

use crate::shard::{
    ANN, BEN, DAN, EVE, FROZEN, HERE, NOBODY, SHOP, Shard, THERE, UNFROZEN, UNLINKED, USD,
    add_pending, booked, credit, cross_shard_transfer, fund, hold, hold_for, limit, open, pay,
    place, post, refund, refund_order, refused, restrict, retry, retry_credit, settle, share,
    transfer, void, withdraw,
};

/// A shard with the state that the tables need. Order 1 paid for packet 1, order 9 is cancelled,
/// hold 10 is active, hold 11 is voided, packet 2 is refunded, and journal entry 5 put a share that
/// could not be credited into the suspense account.
fn shard() -> Shard {
    let mut shard = Shard::with_accounts(HERE);
    for operation in [
        pay(1, 1, ANN, 300),
        pay(2, 2, ANN, 50),
        refund(2, ANN, 50),
        settle(9),
        hold(10, ANN, BEN, 100, 60_000),
        hold(11, ANN, BEN, 100, 60_000),
        void(12, 11, ANN, BEN),
        credit(share(1, 1), ANN, NOBODY, HERE, 30),
        open(FRED, Currency::CNY),
        fund(13, FRED, 85),
        restrict(FRED, 100, FROZEN),
        open(GIL, Currency::CNY),
        fund(14, GIL, 200),
        limit(GIL, 50, 60),
        pay(15, 15, GIL, 30),
    ] {
        shard.apply(operation).expect("the operation succeeds");
    }
    shard
}

/// Frozen, with a balance of 85 fen and a maximum of 100.
const FRED: u128 = 8;
/// Limited to 50 fen per payment and 60 per day. Gil had 200 fen and has spent 30 of them.
const GIL: u128 = 9;

fn in_dollars(operation: Operation) -> Operation {
    match operation {
        Operation::Fund(mut body) => {
            body.money.currency = USD;
            Operation::Fund(body)
        }
        Operation::PayPacket(mut body) => {
            body.money.currency = USD;
            Operation::PayPacket(body)
        }
        Operation::CreditShare(mut body) => {
            body.money.currency = USD;
            Operation::CreditShare(body)
        }
        Operation::RetrySuspenseItem(mut body) => {
            body.currency = USD;
            Operation::RetrySuspenseItem(body)
        }
        other => other,
    }
}

fn with_long_details(operation: Operation) -> Operation {
    let Operation::PayPacket(mut body) = operation else { return operation };
    body.details = Bytes::from(vec![0; MAX_DETAILS_BYTES + 1]);
    Operation::PayPacket(body)
}

fn refused_for_ids_and_arguments() -> Vec<(Operation, Refusal)> {
    use Refusal as R;
    vec![
        (fund(1, ANN, 999), R::IdReused),
        (withdraw(1, ANN, 1_000), R::IdReused),
        (pay(1, 1, ANN, 299), R::IdReused),
        (pay(1, 3, ANN, 300), R::IdReused),
        (credit(share(1, 1), ANN, BEN, HERE, 30), R::IdReused),
        (hold(10, ANN, BEN, 99, 60_000), R::IdReused),
        (refund(2, ANN, 49), R::AlreadyRefunded),
        (refund(2, BEN, 50), R::AlreadyRefunded),
        (pay(9, 3, ANN, 10), R::OrderCancelled),
        (fund(20, ANN, 0), R::AmountNotPositive),
        (fund(20, ANN, -1), R::AmountNotPositive),
        (withdraw(20, ANN, 0), R::AmountNotPositive),
        (transfer(20, ANN, BEN, -5), R::AmountNotPositive),
        (hold(20, ANN, BEN, 0, 1), R::AmountNotPositive),
        (post(20, 10, ANN, BEN, Some(0)), R::AmountNotPositive),
        (pay(20, 3, ANN, 0), R::AmountNotPositive),
        (credit(share(1, 2), ANN, BEN, HERE, 0), R::AmountNotPositive),
        (refund(1, ANN, 0), R::AmountNotPositive),
        (add_pending(BEN, THERE, share(7, 1), 0), R::AmountNotPositive),
        (fund(20, ANN, MAX_AMOUNT_FEN + 1), R::AmountTooLarge),
        (transfer(20, ANN, BEN, i64::MAX), R::AmountTooLarge),
        (with_long_details(pay(20, 3, ANN, 10)), R::DetailsTooLarge),
        (hold(20, ANN, BEN, 10, 0), R::DurationInvalid),
        (hold(20, ANN, BEN, 10, MAX_HOLD_MS + 1), R::DurationInvalid),
        (hold_for(20, ANN, (BEN, ShardId::DIRECTORY), 10, 1), R::ShardInvalid),
        (retry_credit(20, 5, (BEN, ShardId::OUTSIDE)), R::ShardInvalid),
        (restrict(ANN, -1, UNFROZEN), R::LimitInvalid),
        (restrict(ANN, MAX_BALANCE_FEN + 1, UNFROZEN), R::LimitInvalid),
        (credit(share(1, 2), ANN, BEN, ShardId::DIRECTORY, 10), R::ShardInvalid),
        (credit(share(1, 2), ANN, BEN, ShardId::OUTSIDE, 10), R::ShardInvalid),
        (cross_shard_transfer(1, ANN, BEN, THERE, 10), R::IdReused),
        (cross_shard_transfer(20, ANN, BEN, THERE, 0), R::AmountNotPositive),
        (cross_shard_transfer(20, ANN, BEN, THERE, MAX_AMOUNT_FEN + 1), R::AmountTooLarge),
        (cross_shard_transfer(20, ANN, BEN, ShardId::DIRECTORY, 10), R::ShardInvalid),
        (cross_shard_transfer(20, ANN, BEN, ShardId::OUTSIDE, 10), R::ShardInvalid),
        (cross_shard_transfer(20, ANN, BEN, HERE, 10), R::ShardInvalid),
        (cross_shard_transfer(20, ANN, ANN, THERE, 10), R::SameAccount),
        (transfer(20, ANN, ANN, 10), R::SameAccount),
        (hold(20, ANN, ANN, 10, 1), R::SameAccount),
        (credit(share(3, 1), ANN, BEN, HERE, 10), R::PacketUnknown),
        (refund(3, ANN, 10), R::PacketUnknown),
        (post(20, 99, ANN, BEN, None), R::HoldUnknown),
        (post(20, 1, ANN, BEN, None), R::HoldUnknown),
        (void(20, 99, ANN, BEN), R::HoldUnknown),
        (post(20, 11, ANN, BEN, None), R::HoldEnded),
        (void(20, 11, ANN, BEN), R::HoldEnded),
        (post(20, 10, ANN, SHOP, None), R::HoldDiffers),
        (void(20, 10, BEN, ANN), R::HoldDiffers),
        (post(20, 10, ANN, BEN, Some(101)), R::AmountExceedsHold),
        (retry(20, 4, BEN), R::SuspenseItemUnknown),
    ]
}

fn refused_for_account_state() -> Vec<(Operation, Refusal)> {
    use Refusal as R;
    vec![
        (Operation::CloseAccount(AccountId(NOBODY)), R::AccountUnknown),
        (add_pending(NOBODY, THERE, share(7, 1), 1), R::AccountUnknown),
        (restrict(NOBODY, 1, FROZEN), R::AccountUnknown),
        (restrict(EVE, 1, FROZEN), R::AccountClosed),
        (cross_shard_transfer(20, NOBODY, BEN, THERE, 10), R::DebitUnknown),
        (cross_shard_transfer(20, EVE, BEN, THERE, 10), R::DebitClosed),
        (cross_shard_transfer(20, FRED, BEN, THERE, 10), R::DebitFrozen),
        (cross_shard_transfer(20, DAN, BEN, THERE, 10), R::CurrencyMismatch),
        (cross_shard_transfer(20, ANN, BEN, THERE, 601), R::InsufficientFunds),
        (withdraw(20, FRED, 10), R::DebitFrozen),
        (transfer(20, FRED, BEN, 10), R::DebitFrozen),
        (hold(20, FRED, BEN, 10, 1), R::DebitFrozen),
        (pay(20, 3, FRED, 10), R::DebitFrozen),
        (fund(20, FRED, 16), R::MaxBalanceExceeded),
        (transfer(20, ANN, FRED, 16), R::MaxBalanceExceeded),
        (hold(20, ANN, FRED, 16, 1), R::MaxBalanceExceeded),
        (retry(20, 5, FRED), R::MaxBalanceExceeded),
        (withdraw(20, NOBODY, 10), R::DebitUnknown),
        (transfer(20, NOBODY, BEN, 10), R::DebitUnknown),
        (pay(20, 3, NOBODY, 10), R::DebitUnknown),
        (fund(20, NOBODY, 10), R::CreditUnknown),
        (transfer(20, ANN, NOBODY, 10), R::CreditUnknown),
        (retry(20, 5, NOBODY), R::CreditUnknown),
        (open(EVE, Currency::CNY), R::AccountClosed),
        (add_pending(EVE, THERE, share(7, 1), 1), R::AccountClosed),
        (transfer(20, EVE, BEN, 10), R::DebitClosed),
        (withdraw(20, EVE, 10), R::DebitClosed),
        (pay(20, 3, EVE, 10), R::DebitClosed),
        (transfer(20, ANN, EVE, 10), R::CreditClosed),
        (retry(20, 5, EVE), R::CreditClosed),
        (open(ANN, USD), R::AccountDiffers),
        (open(SHOP, Currency::CNY), R::AccountDiffers),
        (transfer(20, ANN, DAN, 10), R::CurrencyMismatch),
        (in_dollars(fund(20, ANN, 10)), R::CurrencyMismatch),
        (in_dollars(pay(20, 3, ANN, 10)), R::CurrencyMismatch),
        (in_dollars(credit(share(1, 2), ANN, DAN, HERE, 10)), R::CurrencyMismatch),
        (in_dollars(retry(20, 5, DAN)), R::CurrencyMismatch),
        (retry(20, 5, DAN), R::CurrencyMismatch),
        (add_pending(DAN, THERE, share(7, 1), 1), R::CurrencyMismatch),
        (pay(20, 1, ANN, 10), R::PacketExists),
        (credit(share(1, 2), BEN, BEN, HERE, 10), R::PayerDiffers),
        (refund(1, BEN, 10), R::PayerDiffers),
        (credit(share(1, 2), ANN, BEN, HERE, 271), R::InsufficientEscrow),
        (credit(share(1, 2), ANN, BEN, THERE, 271), R::InsufficientEscrow),
        (credit(share(2, 1), ANN, BEN, HERE, 1), R::InsufficientEscrow),
        (refund(1, ANN, 271), R::InsufficientEscrow),
        (withdraw(20, ANN, 601), R::InsufficientFunds),
        (transfer(20, ANN, BEN, 601), R::InsufficientFunds),
        (hold(20, ANN, BEN, 601, 1), R::InsufficientFunds),
        (pay(20, 3, ANN, 601), R::InsufficientFunds),
        (Operation::CloseAccount(AccountId(ANN)), R::HasHolds),
        (limit(ANN, -1, 0), R::LimitInvalid),
        (limit(ANN, 0, MAX_BALANCE_FEN + 1), R::LimitInvalid),
        (limit(NOBODY, 1, 1), R::AccountUnknown),
        (limit(EVE, 1, 1), R::AccountClosed),
        (pay(20, 3, GIL, 51), R::PaymentLimit),
        (pay(20, 3, GIL, 31), R::DayLimit),
    ]
}

#[test]
fn refused_operations_move_no_money() {
    let initial = shard();
    assert_eq!(initial.available(ANN), 600);
    for (operation, refusal) in
        refused_for_ids_and_arguments().into_iter().chain(refused_for_account_state())
    {
        // A refusal may be stored under the operation's id, so each case gets a fresh copy.
        let mut shard = Shard::with_rows_of(&initial);
        assert_eq!(shard.apply(operation.clone()), refused(refusal), "{operation:?}");
        assert_eq!(shard.money_rows(), initial.money_rows(), "{operation:?}");
        assert_eq!(shard.apply(operation.clone()), refused(refusal), "a repeat: {operation:?}");
        shard.check();
    }
}

#[test]
fn the_first_failing_check_decides_the_refusal() {
    use Refusal as R;
    let table = [
        (with_long_details(pay(9, 1, NOBODY, -1)), R::DetailsTooLarge),
        (fund(1, NOBODY, 0), R::IdReused),
        (pay(9, 1, NOBODY, -1), R::OrderCancelled),
        (transfer(20, NOBODY, NOBODY, -1), R::AmountNotPositive),
        (pay(20, 1, NOBODY, MAX_AMOUNT_FEN + 1), R::AmountTooLarge),
        (hold(20, NOBODY, NOBODY, 1, 0), R::DurationInvalid),
        (credit(share(3, 1), BEN, BEN, ShardId::DIRECTORY, 1), R::ShardInvalid),
        (transfer(20, NOBODY, NOBODY, 1), R::SameAccount),
        (post(20, 11, BEN, ANN, Some(500)), R::HoldEnded),
        (post(20, 10, BEN, ANN, Some(500)), R::HoldDiffers),
        (retry(20, 4, NOBODY), R::SuspenseItemUnknown),
        (transfer(20, NOBODY, EVE, 1), R::DebitUnknown),
        (transfer(20, EVE, NOBODY, 1), R::CreditUnknown),
        (transfer(20, EVE, DAN, 1), R::DebitClosed),
        (transfer(20, FRED, EVE, 5_000), R::CreditClosed),
        (transfer(20, FRED, DAN, 5_000), R::DebitFrozen),
        (transfer(20, ANN, FRED, 5_000), R::InsufficientFunds),
        (transfer(20, ANN, DAN, 5_000), R::CurrencyMismatch),
        (pay(20, 1, ANN, 5_000), R::PacketExists),
        (credit(share(1, 2), BEN, BEN, HERE, 5_000), R::PayerDiffers),
        (limit(NOBODY, -1, 0), R::LimitInvalid),
        (pay(20, 3, GIL, 171), R::InsufficientFunds),
        (pay(20, 3, GIL, 60), R::PaymentLimit),
    ];
    let initial = shard();
    for (operation, refusal) in table {
        let mut shard = Shard::with_rows_of(&initial);
        assert_eq!(shard.apply(operation.clone()), refused(refusal), "{operation:?}");
    }
}

#[test]
fn an_account_can_be_closed_only_when_it_is_empty() {
    let close = || Operation::CloseAccount(AccountId(BEN));
    let mut shard = Shard::with_accounts(HERE);
    let table: Vec<(Vec<Operation>, OperationResult)> = vec![
        (
            vec![transfer(20, ANN, BEN, 10), hold(21, ANN, BEN, 10, 1_000)],
            refused(Refusal::HasHolds),
        ),
        (
            vec![add_pending(BEN, THERE, share(7, 1), 1), void(22, 21, ANN, BEN)],
            refused(Refusal::HasPendingCredits),
        ),
        (
            vec![
                pay(23, 3, BEN, 10),
                Operation::RemovePendingCredit(crate::shard::pending_key(BEN, THERE, share(7, 1))),
            ],
            refused(Refusal::HasLivePackets),
        ),
        (vec![refund(3, BEN, 10)], refused(Refusal::BalanceNotZero)),
        (vec![withdraw(24, BEN, 10)], Ok(redpacket_ledger::Effect::Closed)),
        (vec![], Ok(redpacket_ledger::Effect::Closed)),
    ];
    for (setup, expected) in table {
        for operation in setup {
            shard.apply(operation).expect("the operation succeeds");
        }
        assert_eq!(shard.apply(close()), expected);
        shard.check();
    }
}

#[test]
fn currencies_and_pending_credits_are_limited() {
    let mut shard = Shard::empty(HERE);
    for number in 0..MAX_CURRENCIES {
        let code = u16::try_from(number).expect("few currencies");
        assert_eq!(
            shard.apply(open(number as u128, Currency(code))),
            Ok(redpacket_ledger::Effect::Opened)
        );
    }
    assert_eq!(shard.apply(open(99, Currency(999))), refused(Refusal::TooManyCurrencies));
    assert_eq!(shard.apply(open(99, Currency(3))), Ok(redpacket_ledger::Effect::Opened));

    let mut shard = Shard::with_accounts(HERE);
    let credits: Vec<_> = (0..MAX_PENDING_CREDITS_PER_ACCOUNT)
        .map(|n| (UNLINKED, add_pending(BEN, THERE, share(7, n), 1)))
        .collect();
    for items in credits.chunks(MAX_BATCH_ITEMS) {
        assert!(shard.batch(items.to_vec()).iter().all(Result::is_ok));
    }
    let one_more = add_pending(BEN, THERE, share(8, 0), 1);
    assert_eq!(shard.apply(one_more.clone()), refused(Refusal::TooManyPendingCredits));
    assert_eq!(shard.apply(add_pending(BEN, THERE, share(7, 0), 2)), refused(Refusal::IdReused));
    shard
        .apply(Operation::RemovePendingCredit(crate::shard::pending_key(BEN, THERE, share(7, 0))))
        .expect("the pending credit is removed");
    assert_eq!(shard.apply(one_more), Ok(redpacket_ledger::Effect::PendingCreditAdded));
    shard.check();
}

#[test]
fn issued_money_is_limited() {
    let mut shard = Shard::with_accounts(HERE);
    let amounts_to_fill =
        u128::try_from(MAX_BALANCE_FEN / MAX_AMOUNT_FEN).expect("a positive limit");
    let results = shard.batch(
        (0..amounts_to_fill).map(|n| (UNLINKED, fund(100 + n, BEN, MAX_AMOUNT_FEN))).collect(),
    );
    // Ann already received 1,000 fen.
    assert_eq!(results.last(), Some(&refused(Refusal::BalanceLimit)));
    assert!(results.iter().rev().skip(1).all(Result::is_ok));
    let last = booked(u64::try_from(amounts_to_fill).expect("fits in u64") + 1);
    assert_eq!(shard.apply(fund(50, BEN, MAX_AMOUNT_FEN - 1_000)), last);
    assert_eq!(shard.apply(fund(51, ANN, 1)), refused(Refusal::BalanceLimit));
    shard.check();
}

#[test]
fn a_command_that_is_too_large_is_refused() {
    let item = BatchItem::single(settle(1));
    let mut shard = Shard::with_accounts(HERE);
    let before = shard.all_rows();
    let reply = ReplyBody::Single(refused(Refusal::BatchTooLarge));
    assert_eq!(shard.run(&Command::Batch(vec![item; MAX_BATCH_ITEMS + 1])), reply);
    let credit = AccountKey::Customer(AccountId(2));
    let due = DueHold { hold: TransferId(1), debit: AccountId(1), credit };
    assert_eq!(shard.run(&Command::Tick(vec![due; MAX_TICK_HOLDS + 1])), reply);
    assert_eq!(shard.all_rows(), before);
}

#[test]
fn an_oversized_field_is_refused_before_any_row_is_read() {
    let large = || Bytes::from(vec![b'x'; 1 << 20]);
    let (
        Operation::PayPacket(payment),
        Operation::PlaceOrder(order),
        Operation::RefundOrder(refund),
    ) = (pay(1, 1, ANN, 300), place(1, SHOP, 1), refund_order(1, 1, SHOP, (ANN, HERE), 1))
    else {
        panic!("the constructors return these operations");
    };
    let password = SetPasswordHash {
        account: AccountId(ANN),
        previous: Fingerprint::default(),
        hash: large(),
    };
    let mut shard = shard();
    let before = shard.all_rows();
    // These are all fields of variable size. Order 1 is paid, so its stored result is not compared.
    for operation in [
        Operation::PayPacket(PayPacket { details: large(), ..payment }),
        Operation::PlaceOrder(PlaceOrder { number: large(), ..order.clone() }),
        Operation::PlaceOrder(PlaceOrder { subject: large(), ..order }),
        Operation::RefundOrder(RefundOrder { number: large(), ..refund }),
        Operation::SetPasswordHash(password),
    ] {
        let items = [fund(99, ANN, 1), operation.clone()].map(BatchItem::single);
        for command in [Command::Single(operation), Command::Batch(items.into())] {
            let mut keys = Vec::new();
            LedgerMachine::default().keys(&command, &mut keys);
            assert_eq!((keys.len(), command.check_sizes()), (0, Err(Refusal::DetailsTooLarge)));
            assert_eq!(shard.run(&command), ReplyBody::Single(refused(Refusal::DetailsTooLarge)));
        }
    }
    assert_eq!(shard.all_rows(), before);
}

#[test]
fn refusals_are_numbered_without_gaps() {
    for (number, refusal) in (1..).zip(Refusal::ALL) {
        assert_eq!(refusal.number(), number, "{refusal:?}");
        assert_eq!(Refusal::from_bytes(&refusal.to_bytes()), Ok(*refusal));
        assert!(!refusal.to_string().is_empty());
    }
    assert_eq!(Refusal::ALL.len(), 55);
    for number in [0_u16, 56, u16::MAX] {
        assert!(Refusal::from_bytes(&Bytes::copy_from_slice(&number.to_be_bytes())).is_err());
    }
}

#[test]
fn an_unknown_currency_is_refused() {
    let mut shard = Shard::with_accounts(HERE);
    let Operation::Fund(mut body) = fund(20, ANN, 1) else { return };
    body.money = Money { currency: Currency(1), ..body.money };
    assert_eq!(shard.apply(Operation::Fund(body)), refused(Refusal::CurrencyMismatch));
}
