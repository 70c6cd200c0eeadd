//! Orders of merchants: placed, paid, closed and refunded.

use bytes::Bytes;
use proptest::prelude::*;
use redpacket_ledger::limits::{
    MAX_AMOUNT_FEN, MAX_CODE, MAX_ORDER_LIFETIME_MS, MAX_ORDER_NUMBER_BYTES,
    MAX_PASSWORD_HASH_BYTES,
};
use redpacket_ledger::{
    AccountId, Command, Currency, Effect, EntryKind, Fen, JournalNumber, LedgerRecord, Merchant,
    Money, ORDER_EVENTS, Operation, OperationResult, Order, OrderId, OrderPayment, OrderState,
    PAYMENT_CODE, PasswordHash, Refusal, ReplyBody, SetMerchant, SetPasswordHash, StatementQuery,
    TransferId,
};
use tercet_machine::{Destination, Layout, Machine as _, OutboxStream, ShardId, TimestampMs};

use crate::cross_shard::ShardPair;
use crate::shard::{
    ANN, BEN, DAN, EVE, FROZEN, HERE, NOBODY, SHOP, Shard, THERE, UNFROZEN, booked, close_order,
    cross_shard_transfer, fund, hex, hold, limit, pay, pay_order, place, refund_order, refused,
    restrict, retry, transfer, withdraw,
};

const PLACED: OperationResult = Ok(Effect::Opened);
const CLOSED: OperationResult = Ok(Effect::Closed);
/// The destination of order events.
const ORDER_STREAM: Destination = Destination { shard: ShardId::OUTSIDE, stream: ORDER_EVENTS };
const AT_SHOP: (u128, ShardId) = (SHOP, HERE);
const BY_ANN: (u128, ShardId) = (ANN, HERE);

fn order(shard: &Shard, id: u128) -> Order {
    shard.view().order(OrderId(id)).expect("order rows decode").expect("the order is there")
}

fn refunded(shard: &Shard, id: u128) -> Option<i64> {
    match order(shard, id).state {
        OrderState::Paid(OrderPayment { refunded, .. }) => Some(refunded.0),
        _ => None,
    }
}

/// Order 1 is paid with 300 fen and 100 are refunded. Order 2 is open, order 3 is closed, and order
/// 4 has expired.
fn shard() -> Shard {
    let mut shard = Shard::with_accounts(HERE);
    shard.apply(place(4, SHOP, 50)).expect("placed");
    shard.now += 60_000;
    for operation in [
        place(1, SHOP, 300),
        pay_order(11, 1, ANN, AT_SHOP, 300),
        refund_order(12, 1, SHOP, BY_ANN, 100),
        place(2, SHOP, 200),
        place(3, SHOP, 200),
        close_order(3, SHOP),
        Operation::OpenAccount(redpacket_ledger::OpenAccount {
            account: AccountId(KIOSK),
            kind: redpacket_ledger::CustomerKind::Merchant,
            currency: Currency::CNY,
        }),
        fund(13, BEN, 500),
        limit(BEN, 150, 160),
    ] {
        shard.apply(operation).expect("the operation succeeds");
    }
    shard
}

/// Another merchant.
const KIOSK: u128 = 7;

fn with_lifetime(operation: Operation, lifetime_ms: u64) -> Operation {
    let Operation::PlaceOrder(mut body) = operation else { return operation };
    body.lifetime_ms = lifetime_ms;
    Operation::PlaceOrder(body)
}

fn with_long_number(operation: Operation) -> Operation {
    let long = Bytes::from(vec![b'9'; MAX_ORDER_NUMBER_BYTES + 1]);
    match operation {
        Operation::PlaceOrder(mut body) => {
            body.number = long;
            Operation::PlaceOrder(body)
        }
        Operation::RefundOrder(mut body) => {
            body.number = long;
            Operation::RefundOrder(body)
        }
        other => other,
    }
}

fn with_reserved_code(operation: Operation) -> Operation {
    match operation {
        Operation::Transfer(mut body) => {
            body.code = MAX_CODE + 1;
            Operation::Transfer(body)
        }
        Operation::Hold(mut body) => {
            body.code = PAYMENT_CODE;
            Operation::Hold(body)
        }
        Operation::CrossShardTransfer(mut body) => {
            body.transfer.code = PAYMENT_CODE;
            Operation::CrossShardTransfer(body)
        }
        other => other,
    }
}

fn password_hash(account: u128, previous: &str, password_hash: &'static str) -> Operation {
    let previous_hash = PasswordHash(Bytes::copy_from_slice(previous.as_bytes()));
    let previous = if previous.is_empty() {
        redpacket_ledger::Fingerprint::default()
    } else {
        previous_hash.fingerprint()
    };
    Operation::SetPasswordHash(SetPasswordHash {
        account: AccountId(account),
        previous,
        hash: Bytes::from_static(password_hash.as_bytes()),
    })
}

#[test]
fn refused_order_operations_change_nothing() {
    use Refusal as R;
    let table = [
        (place(1, SHOP, 301), R::IdReused),
        (with_lifetime(place(1, SHOP, 300), 1), R::IdReused),
        (place(9, NOBODY, 0), R::AmountNotPositive),
        (with_lifetime(place(9, NOBODY, MAX_AMOUNT_FEN + 1), 0), R::AmountTooLarge),
        (with_long_number(place(1, NOBODY, 0)), R::DetailsTooLarge),
        (with_lifetime(place(9, NOBODY, 1), 0), R::DurationInvalid),
        (with_lifetime(place(9, NOBODY, 1), MAX_ORDER_LIFETIME_MS + 1), R::DurationInvalid),
        (place(9, NOBODY, 1), R::AccountUnknown),
        (place(9, EVE, 1), R::AccountClosed),
        (place(9, DAN, 1), R::CurrencyMismatch),
        (place(9, ANN, 1), R::NotMerchant),
        (pay_order(11, 1, ANN, AT_SHOP, 301), R::IdReused),
        (pay_order(20, 8, NOBODY, (NOBODY, ShardId::DIRECTORY), 0), R::AmountNotPositive),
        (
            pay_order(20, 8, NOBODY, (NOBODY, ShardId::DIRECTORY), MAX_AMOUNT_FEN + 1),
            R::AmountTooLarge,
        ),
        (pay_order(20, 8, NOBODY, (NOBODY, ShardId::OUTSIDE), 1), R::ShardInvalid),
        (pay_order(20, 8, SHOP, AT_SHOP, 1), R::SameAccount),
        (pay_order(20, 8, NOBODY, AT_SHOP, 1), R::DebitUnknown),
        (pay_order(20, 8, ANN, (NOBODY, HERE), 5_000), R::CreditUnknown),
        (pay_order(20, 8, EVE, AT_SHOP, 1), R::DebitClosed),
        (pay_order(20, 8, ANN, (EVE, HERE), 5_000), R::CreditClosed),
        (pay_order(20, 8, DAN, AT_SHOP, 1), R::CurrencyMismatch),
        (pay_order(20, 8, ANN, AT_SHOP, 801), R::InsufficientFunds),
        (pay_order(20, 8, ANN, (SHOP, THERE), 801), R::InsufficientFunds),
        (pay_order(20, 8, BEN, AT_SHOP, 151), R::PaymentLimit),
        (pay_order(20, 8, ANN, AT_SHOP, 200), R::OrderUnknown),
        (pay_order(20, 2, ANN, (KIOSK, HERE), 200), R::MerchantDiffers),
        (pay_order(20, 1, ANN, AT_SHOP, 299), R::OrderDiffers),
        (pay_order(20, 1, ANN, AT_SHOP, 300), R::OrderPaid),
        (pay_order(20, 3, ANN, AT_SHOP, 200), R::OrderClosed),
        (pay_order(20, 4, ANN, AT_SHOP, 50), R::OrderClosed),
        (close_order(8, SHOP), R::OrderUnknown),
        (close_order(1, KIOSK), R::MerchantDiffers),
        (close_order(1, SHOP), R::OrderPaid),
        (refund_order(12, 1, SHOP, BY_ANN, 99), R::IdReused),
        (refund_order(20, 8, NOBODY, (ANN, ShardId::DIRECTORY), 0), R::AmountNotPositive),
        (
            with_long_number(refund_order(20, 8, NOBODY, (ANN, ShardId::DIRECTORY), 1)),
            R::DetailsTooLarge,
        ),
        (refund_order(20, 8, NOBODY, (ANN, ShardId::DIRECTORY), 1), R::ShardInvalid),
        (refund_order(20, 8, NOBODY, BY_ANN, 1), R::DebitUnknown),
        (refund_order(20, 8, EVE, BY_ANN, 1), R::DebitClosed),
        (refund_order(20, 8, DAN, BY_ANN, 1), R::CurrencyMismatch),
        (refund_order(20, 1, SHOP, BY_ANN, 201), R::RefundTooLarge),
        (refund_order(20, 8, SHOP, BY_ANN, 1), R::OrderUnknown),
        (refund_order(20, 1, BEN, BY_ANN, 1), R::MerchantDiffers),
        (refund_order(20, 1, SHOP, (BEN, HERE), 1), R::OrderDiffers),
        (refund_order(20, 1, SHOP, (ANN, THERE), 1), R::OrderDiffers),
        (refund_order(20, 2, SHOP, BY_ANN, 1), R::OrderUnpaid),
        (with_reserved_code(transfer(20, ANN, BEN, 1)), R::CodeReserved),
        (with_reserved_code(hold(20, ANN, BEN, 1, 1)), R::CodeReserved),
        (with_reserved_code(cross_shard_transfer(20, ANN, BEN, THERE, 1)), R::CodeReserved),
        (password_hash(NOBODY, "", ""), R::DetailsTooLarge),
        (password_hash(NOBODY, "", "v"), R::AccountUnknown),
        (password_hash(EVE, "", "v"), R::AccountClosed),
        (password_hash(ANN, "another", "v"), R::PasswordChanged),
    ];
    let mut shard = shard();
    for (operation, refusal) in table {
        let before = shard.all_rows();
        assert_eq!(shard.apply(operation.clone()), refused(refusal), "{operation:?}");
        assert_eq!(shard.all_rows(), before, "a refused item changes nothing: {operation:?}");
    }
    shard.check();
}

#[test]
fn frozen_accounts_neither_pay_nor_refund_orders() {
    let mut shard = shard();
    shard.apply(restrict(ANN, 0, FROZEN)).expect("frozen");
    assert_eq!(shard.apply(pay_order(20, 2, ANN, AT_SHOP, 200)), refused(Refusal::DebitFrozen));
    shard.apply(restrict(SHOP, 0, FROZEN)).expect("frozen");
    assert_eq!(shard.apply(refund_order(21, 1, SHOP, BY_ANN, 1)), refused(Refusal::DebitFrozen));
    shard.apply(restrict(ANN, 0, UNFROZEN)).expect("unfrozen");
    shard.apply(restrict(SHOP, 250, UNFROZEN)).expect("the maximum balance is set");
    assert_eq!(
        shard.apply(pay_order(20, 2, ANN, AT_SHOP, 200)),
        refused(Refusal::MaxBalanceExceeded)
    );
    shard.check();
}

#[test]
fn an_order_is_placed_and_paid_once() {
    let mut shard = Shard::with_accounts(HERE);
    for _ in 0..2 {
        assert_eq!(shard.apply(place(1, SHOP, 300)), PLACED);
        shard.now += 10;
    }
    for _ in 0..3 {
        assert_eq!(shard.apply(pay_order(11, 1, ANN, AT_SHOP, 300)), booked(2));
    }
    assert_eq!((shard.balance(ANN), shard.balance(SHOP)), (700, 300));
    assert_eq!(shard.apply(place(1, SHOP, 300)), PLACED, "a repeat gets the first result");
    let paid = OrderPayment {
        payer: AccountId(ANN),
        from: HERE,
        entry: JournalNumber(2),
        at: TimestampMs(1_020),
        refunded: Fen::ZERO,
    };
    assert_eq!(order(&shard, 1).state, OrderState::Paid(paid));
    let event = LedgerRecord::OrderPaid {
        shard: HERE,
        order: OrderId(1),
        merchant: AccountId(SHOP),
        payer: AccountId(ANN),
        money: Money::cny(300),
        at: TimestampMs(1_020),
        number: Bytes::from_static(b"1"),
    };
    let events =
        shard.host.outbox_records(ORDER_STREAM, 1 << 20, &shard.store).expect("records read");
    assert_eq!(
        events.iter().map(|record| record.bytes.clone()).collect::<Vec<_>>(),
        [event.to_bytes()]
    );
    shard.check();
}

#[test]
fn order_events_do_not_block_paid_packets() {
    let mut shard = Shard::with_accounts(HERE);
    for operation in [
        place(1, SHOP, 300),
        pay_order(11, 1, ANN, AT_SHOP, 300),
        refund_order(12, 1, SHOP, BY_ANN, 100),
        pay(13, 1, ANN, 400),
    ] {
        shard.apply(operation).expect("the operation succeeds");
    }
    let records_per_stream = [OutboxStream::default(), ORDER_EVENTS].map(|stream| {
        let target = Destination { shard: ShardId::OUTSIDE, stream };
        shard.host.outbox_records(target, 1 << 20, &shard.store).expect("records read").len()
    });
    assert_eq!(records_per_stream, [1, 2]);
    shard.check();
}

#[test]
fn an_order_expires() {
    let mut shard = Shard::with_accounts(HERE);
    shard.apply(place(1, SHOP, 300)).expect("placed");
    shard.now += 59_999;
    assert_eq!(order(&shard, 1).state_at(TimestampMs(shard.now)), OrderState::Open);
    shard.now += 1;
    let end = TimestampMs(shard.now);
    assert_eq!(order(&shard, 1).state_at(end), OrderState::Closed(end));
    assert_eq!(shard.apply(pay_order(11, 1, ANN, AT_SHOP, 300)), refused(Refusal::OrderClosed));
    assert_eq!(shard.apply(close_order(1, SHOP)), CLOSED);
    assert_eq!(shard.balance(ANN), 1_000);
    shard.check();
}

#[test]
fn refunds_never_exceed_the_payment() {
    let mut shard = Shard::with_accounts(HERE);
    let items = [
        (place(1, SHOP, 300), PLACED, None),
        (pay_order(11, 1, ANN, AT_SHOP, 300), booked(2), Some(0)),
        (fund(12, SHOP, 500), booked(3), Some(0)),
        (refund_order(21, 1, SHOP, BY_ANN, 100), booked(4), Some(100)),
        (refund_order(21, 1, SHOP, BY_ANN, 100), booked(4), Some(100)),
        (refund_order(22, 1, SHOP, BY_ANN, 201), refused(Refusal::RefundTooLarge), Some(100)),
        (refund_order(22, 1, SHOP, BY_ANN, 200), booked(5), Some(300)),
        (refund_order(23, 1, SHOP, BY_ANN, 1), refused(Refusal::RefundTooLarge), Some(300)),
        (close_order(1, SHOP), refused(Refusal::OrderPaid), Some(300)),
    ];
    for (operation, expected, expected_refunded) in items {
        assert_eq!(shard.apply(operation.clone()), expected, "{operation:?}");
        assert_eq!(refunded(&shard, 1), expected_refunded, "{operation:?}");
        shard.check();
    }
    assert_eq!((shard.balance(ANN), shard.balance(SHOP)), (1_000, 500));
    let lines = shard
        .view()
        .statement(AccountId(ANN), &StatementQuery { limit: 9, ..StatementQuery::default() })
        .expect("a statement");
    let kinds: Vec<(EntryKind, i64)> =
        lines.lines.iter().map(|line| (line.kind, line.change.0)).collect();
    use EntryKind::{Funded, Payment};
    assert_eq!(kinds, [(Payment, 200), (Payment, 100), (Payment, -300), (Funded, 1_000)]);
}

#[test]
fn a_refund_to_a_closed_account_becomes_a_suspense_item() {
    let mut shard = Shard::with_accounts(HERE);
    for operation in [
        place(1, SHOP, 1_000),
        pay_order(11, 1, ANN, AT_SHOP, 1_000),
        restrict(ANN, 1, UNFROZEN),
        refund_order(21, 1, SHOP, BY_ANN, 300),
        withdraw(22, ANN, 300),
        Operation::CloseAccount(AccountId(ANN)),
    ] {
        shard.apply(operation).expect("the operation succeeds");
    }
    assert_eq!(
        shard.apply(refund_order(23, 1, SHOP, BY_ANN, 700)),
        Ok(Effect::InSuspense(JournalNumber(5)))
    );
    assert_eq!(refunded(&shard, 1), Some(1_000));
    shard.check();
    shard.apply(retry(24, 5, BEN)).expect("the retry credits the account");
    assert_eq!(shard.balance(BEN), 700);
    shard.check();
}

#[test]
fn an_order_is_paid_once_from_another_shard() {
    let mut pair = ShardPair::new();
    let remote_shop = (SHOP, THERE);
    pair.at(THERE).apply(place(1, SHOP, 40)).expect("placed");
    pair.at(THERE).apply(place(2, SHOP, 40)).expect("placed");
    pair.at(HERE).apply(fund(5, BEN, 100)).expect("funded");
    pair.at(HERE).apply(fund(6, ANN, 500)).expect("funded");
    pair.at(HERE).apply(limit(ANN, 50, 90)).expect("limited");
    // Two customers pay at once. The second payment is returned.
    assert!(matches!(
        pair.at(HERE).apply(pay_order(11, 1, ANN, remote_shop, 40)),
        Ok(Effect::Sent(_))
    ));
    assert!(matches!(
        pair.at(HERE).apply(pay_order(12, 1, BEN, remote_shop, 40)),
        Ok(Effect::Sent(_))
    ));
    // One payment has a wrong amount, one exceeds the daily limit, and one is for an order that is
    // closed before the payment arrives.
    assert!(matches!(
        pair.at(HERE).apply(pay_order(13, 2, ANN, remote_shop, 39)),
        Ok(Effect::Sent(_))
    ));
    assert_eq!(
        pair.at(HERE).apply(pay_order(14, 2, ANN, remote_shop, 40)),
        refused(Refusal::DayLimit)
    );
    assert!(matches!(
        pair.at(HERE).apply(pay_order(15, 2, BEN, remote_shop, 40)),
        Ok(Effect::Sent(_))
    ));
    pair.at(THERE).apply(close_order(2, SHOP)).expect("closed");
    pair.check();
    for _ in 0..3 {
        pair.deliver_all();
        pair.check();
    }
    assert_eq!((pair.at(HERE).balance(ANN), pair.at(HERE).balance(BEN)), (560, 100));
    assert_eq!(pair.at(THERE).balance(SHOP), 40);
    let OrderState::Paid(paid) = order(pair.at(THERE), 1).state else { panic!("it is paid") };
    assert_eq!((paid.payer, paid.from), (AccountId(ANN), HERE));
    // Then refund to an account at its maximum balance, and to a closed account.
    pair.at(HERE).apply(restrict(ANN, 1, UNFROZEN)).expect("the maximum balance is set");
    let by_ann = (ANN, HERE);
    assert!(matches!(
        pair.at(THERE).apply(refund_order(21, 1, SHOP, by_ann, 30)),
        Ok(Effect::Sent(_))
    ));
    pair.deliver_all();
    assert_eq!(pair.at(HERE).balance(ANN), 590);
    pair.check();
    pair.at(HERE).apply(crate::shard::refund(1, ANN, 900)).expect("the packet is refunded");
    pair.at(HERE).apply(withdraw(30, ANN, 1_490)).expect("the whole balance is withdrawn");
    pair.at(HERE).apply(Operation::CloseAccount(AccountId(ANN))).expect("closed");
    assert!(matches!(
        pair.at(THERE).apply(refund_order(22, 1, SHOP, by_ann, 10)),
        Ok(Effect::Sent(_))
    ));
    for _ in 0..2 {
        pair.deliver_all();
        pair.check();
    }
    assert_eq!(
        pair.at(HERE).view().suspense_items(JournalNumber(0), 9).expect("rows decode").len(),
        1,
        "the refund is in the suspense account"
    );
    assert_eq!(pair.at(THERE).balance(SHOP), 0);
}

#[test]
fn a_password_hash_is_replaced_only_with_the_fingerprint_of_the_previous_one() {
    let mut shard = Shard::with_accounts(HERE);
    let stored_hash =
        |shard: &Shard| shard.view().password_hash(AccountId(ANN)).expect("rows decode");
    assert_eq!(stored_hash(&shard), None);
    let long = SetPasswordHash {
        account: AccountId(ANN),
        previous: redpacket_ledger::Fingerprint::default(),
        hash: Bytes::from(vec![0; MAX_PASSWORD_HASH_BYTES + 1]),
    };
    let table = [
        (password_hash(ANN, "", "one"), Ok(Effect::Updated), Some("one")),
        (password_hash(ANN, "", "one"), Ok(Effect::Updated), Some("one")),
        (password_hash(ANN, "", "two"), refused(Refusal::PasswordChanged), Some("one")),
        (password_hash(ANN, "one", "two"), Ok(Effect::Updated), Some("two")),
        (password_hash(ANN, "one", "three"), refused(Refusal::PasswordChanged), Some("two")),
        (Operation::SetPasswordHash(long), refused(Refusal::DetailsTooLarge), Some("two")),
    ];
    for (operation, expected, expected_hash) in table {
        assert_eq!(shard.apply(operation), expected);
        assert_eq!(
            stored_hash(&shard).map(|hash| hash.0),
            expected_hash.map(|text| Bytes::from_static(text.as_bytes()))
        );
    }
    shard.check();
}

/// The expected encodings of five commands, two outbox records and three rows.
const GOLDEN: [&str; 10] = [
    "8d013a4d38051000000000000000000000000000000001051000000000000000000000000000000003050604d803049c0004e0d3020501310503746561",
    "8d0154515205100000000000000000000000000000000b0510000000000000000000000000000000010510000000000000000000000000000000010510000000000000000000000000000000030402050604d803049c00",
    "8d01265524051000000000000000000000000000000001051000000000000000000000000000000003",
    "8d0158595605100000000000000000000000000000000c0510000000000000000000000000000000010510000000000000000000000000000000030510000000000000000000000000000000010402050604c800049c0005023132",
    "8d01175d15051000000000000000000000000000000001090176",
    "0d470401051000000000000000000000000000000001051000000000000000000000000000000003051000000000000000000000000000000001050604d803049c0004c8db02050131",
    "113c0401051000000000000000000000000000000001051000000000000000000000000000000003050604c800049c0004c80004c8db0205013105023132",
    "051000000000000000000000000000000003050604d803049c0004c8db0204a8b0060501310503746561051f0d1d0510000000000000000000000000000000010401040204c8db0204c800",
    "0510000000000000000000000000000000030506049002049c0004c8db0204a8b0060501330503746561050408c8db02",
    "010176",
];

#[test]
fn commands_records_and_rows_have_golden_bytes() {
    let operations = [
        place(1, SHOP, 300),
        pay_order(11, 1, ANN, (SHOP, THERE), 300),
        close_order(1, SHOP),
        refund_order(12, 1, SHOP, (ANN, THERE), 100),
        password_hash(ANN, "", "v"),
    ];
    let mut actual = Vec::new();
    for operation in operations {
        let command = Command::Single(operation);
        assert_eq!(Command::from_bytes(&command.to_bytes()), Ok(command.clone()));
        actual.push(hex(&command));
    }
    let mut shard = shard();
    for record in
        shard.host.outbox_records(ORDER_STREAM, 1 << 20, &shard.store).expect("records read")
    {
        assert!(LedgerRecord::from_bytes(&record.bytes).is_ok());
        actual.push(crate::shard::hex_of(&record.bytes));
    }
    shard.apply(password_hash(ANN, "", "v")).expect("set");
    let row = shard.view().password_hash(AccountId(ANN)).expect("rows decode").expect("it is set");
    actual.extend([hex(&order(&shard, 1)), hex(&order(&shard, 3)), hex(&row)]);
    assert_eq!(actual, GOLDEN);
}

const CASES: u32 = if cfg!(feature = "slow") { 256 } else { 32 };

proptest! {
    #![proptest_config(ProptestConfig { cases: CASES, failure_persistence: None, ..ProptestConfig::default() })]

    /// Places, pays, closes and refunds orders at random over two shards with delayed delivery.
    /// Each order must be paid at most once, and no money may be lost.
    #[test]
    fn random_orders_conserve_all_money(
        items in proptest::collection::vec((0_u8..9, 1_u128..6, 0_u128..4, 1_i64..120), 1..60),
    ) {
        let mut pair = ShardPair::new();
        pair.at(HERE).apply(fund(5, BEN, 400)).expect("funded");
        for (id, (kind, number, payer_number, fen)) in (1_000_u128..).zip(items) {
            let payer = if payer_number % 2 == 0 { ANN } else { BEN };
            let payer_shard = if payer_number < 2 { HERE } else { THERE };
            // Orders 1 to 3 belong to the merchant here, 4 and 5 to the one there. All are for 60
            // fen.
            let merchant_shard = if number < 4 { HERE } else { THERE };
            // An operation may be refused. No money may be lost either way.
            let apply = |pair: &mut ShardPair, shard, operation| {
                let _ = pair.at(shard).apply(operation);
            };
            match kind {
                0 | 1 => apply(&mut pair, merchant_shard, place(number, SHOP, 60)),
                2..=4 => {
                    // Now and then the amount is wrong.
                    let fen = if fen == 7 { 61 } else { 60 };
                    let payment_id = 100 + 10 * number + payer_number;
                    let payment = pay_order(payment_id, number, payer, (SHOP, merchant_shard), fen);
                    apply(&mut pair, payer_shard, payment);
                }
                5 => {
                    let stored = pair.at(merchant_shard).view().order(OrderId(number));
                    let stored = stored.expect("rows decode");
                    if let Some(Order { state: OrderState::Paid(paid), .. }) = stored {
                        let paid_by = (paid.payer.0, paid.from);
                        let refund = refund_order(id, number, SHOP, paid_by, fen / 2 + 1);
                        apply(&mut pair, merchant_shard, refund);
                    }
                }
                6 if fen < 20 => apply(&mut pair, merchant_shard, close_order(number, SHOP)),
                7 => apply(&mut pair, payer_shard, fund(id, payer, fen)),
                _ => pair.deliver_all(),
            }
            for shard in [HERE, THERE] {
                pair.at(shard).now += u64::try_from(fen).expect("positive") * 50;
            }
        }
        for _ in 0..3 {
            pair.deliver_all();
        }
        pair.check();
        prop_assert_eq!(pair.in_transit(), 0);
    }
}

#[test]
fn orders_of_a_merchant_are_listed_newest_first_in_pages() {
    let mut shard = shard();
    shard.apply(place(9, KIOSK, 10)).expect("placed");
    shard.apply(place(4, SHOP, 50)).expect("a repeat is listed once");
    let page = |merchant, after: Option<u128>| -> Vec<u128> {
        let after = after.map(|id| (order(&shard, id).placed, OrderId(id)));
        let orders = shard.view().orders_of(AccountId(merchant), after, 3).expect("rows decode");
        orders.iter().map(|(id, _)| id.0).collect()
    };
    assert_eq!((page(SHOP, None), page(SHOP, Some(1))), (vec![3, 2, 1], vec![4]));
    assert_eq!((page(KIOSK, None), page(ANN, None)), (vec![9], vec![]));
}

/// The orders that the outbox reports as expired.
fn expired(shard: &Shard) -> Vec<u128> {
    let records = shard.host.outbox_records(ORDER_STREAM, 1 << 20, &shard.store).expect("read");
    let order = |bytes: &Bytes| match LedgerRecord::from_bytes(bytes) {
        Ok(LedgerRecord::OrderExpired { order, .. }) => Some(order.0),
        _ => None,
    };
    records.iter().filter_map(|record| order(&record.bytes)).collect()
}

#[test]
fn an_order_that_is_open_at_its_deadline_is_reported_once() {
    let mut shard = shard();
    assert_eq!((shard.tick(), expired(&shard)), (1, vec![4]));
    shard.now += 59_999;
    assert_eq!(shard.tick(), 0);
    let due = shard.host.machine().due(&shard.store, TimestampMs(shard.now + 1));
    let due = due.expect("rows decode").expect("orders 1 to 3 are due");
    assert_eq!(shard.run(&due), ReplyBody::Ticked(0), "the entry's time decides");
    shard = Shard::with_rows_of(&shard);
    shard.now += 1;
    assert_eq!([(); 2].map(|()| shard.run(&due)), [1, 0].map(ReplyBody::Ticked));
    assert_eq!(expired(&shard), [4, 2], "paid and closed orders do not expire");
    assert_eq!(shard.host.machine().due(&shard.store, TimestampMs(u64::MAX)), Ok(None));
    shard.check();
}

#[test]
fn an_order_that_is_placed_after_the_leaders_scan_is_not_skipped() {
    let mut shard = Shard::with_accounts(HERE);
    shard.apply(place(1, SHOP, 10)).expect("placed");
    let due = shard.host.machine().due(&shard.store, TimestampMs(shard.now + 60_000));
    shard.apply(with_lifetime(place(2, SHOP, 10), 5)).expect("placed");
    shard.now += 60_000;
    shard.run(&due.expect("rows decode").expect("order 1 is due"));
    assert_eq!((shard.tick(), expired(&shard)), (1, vec![1, 2]));
}

#[test]
fn a_merchant_keeps_the_fields_that_are_not_set() {
    let mut shard = Shard::with_accounts(HERE);
    let set = |merchant, name: Option<&str>, return_url: Option<&str>, webhook_url| {
        let [name, return_url, webhook_url] =
            [name, return_url, webhook_url].map(|text| text.map(str::to_owned));
        Operation::SetMerchant(SetMerchant {
            merchant: AccountId(merchant),
            name,
            return_url,
            webhook_url,
            renew_keys: false,
            id: None,
        })
    };
    let long = "x".repeat(513);
    for (operation, expected) in [
        (set(SHOP, Some("Tea"), Some("a"), Some("w")), Ok(Effect::Updated)),
        (set(SHOP, None, Some("b"), None), Ok(Effect::Updated)),
        (set(ANN, Some("Ann"), None, None), refused(Refusal::NotMerchant)),
        (set(SHOP, Some(&long[..129]), None, None), refused(Refusal::DetailsTooLarge)),
        (set(SHOP, None, Some(&long), None), refused(Refusal::DetailsTooLarge)),
    ] {
        assert_eq!(shard.apply(operation), expected);
    }
    let row = Merchant {
        name: "Tea".to_owned(),
        return_url: "b".to_owned(),
        webhook_url: "w".to_owned(),
        key_generation: 0,
    };
    assert_eq!(hex(&row), "0503546561050162050177", "the golden bytes");
    assert_eq!(shard.view().merchant(AccountId(SHOP)), Ok(row));
}

#[test]
fn a_renewal_of_keys_with_an_id_is_applied_once() {
    let mut shard = Shard::with_accounts(HERE);
    for (id, generation) in [(Some(901), 1), (Some(902), 2), (Some(901), 2), (None, 3), (None, 4)] {
        let renewal = SetMerchant {
            merchant: AccountId(SHOP),
            name: None,
            return_url: None,
            webhook_url: None,
            renew_keys: true,
            id: id.map(TransferId),
        };
        assert_eq!(shard.apply(Operation::SetMerchant(renewal)), Ok(Effect::Updated));

        let row = shard.view().merchant(AccountId(SHOP)).expect("the row decodes");
        assert_eq!(row.key_generation, generation, "after {id:?}");
    }

    let row = Merchant { key_generation: 4, ..Merchant::default() };
    assert_eq!(hex(&row), "1004", "the golden bytes");
}
