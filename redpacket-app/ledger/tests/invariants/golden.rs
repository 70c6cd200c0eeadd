//! Compares the encodings of commands, replies, outbox records and rows with the fixed bytes in
//! `golden_bytes.rs`, so that no stored format changes by accident.

use bytes::Bytes;
use redpacket_ledger::{
    BatchItem, Command, DueHold, Effect, JournalNumber, LedgerRecord, Operation, PaymentId,
    Refusal, Reply, ReplyBody, TransferId,
};
use tercet_machine::{DenseKeyRange, Layout, Machine as _, TimestampMs};

use crate::golden_bytes::{COMMANDS, RECORDS, REPLIES, ROWS};
use crate::shard::{
    ANN, BEN, FROZEN, HERE, NOBODY, SHOP, Shard, THERE, UNFROZEN, UNLINKED, USD, add_pending,
    credit, cross_shard_transfer, fund, hex, hex_of, hold, hold_for, open, packet_id, pay,
    pending_key, post, refund, restrict, retry, settle, share, transfer, void, withdraw,
};

fn commands() -> Vec<Command> {
    let operations = [
        open(ANN, USD),
        Operation::CloseAccount(redpacket_ledger::AccountId(ANN)),
        fund(1, ANN, 1_000),
        withdraw(2, ANN, 10),
        transfer(3, ANN, BEN, 20),
        hold(4, ANN, BEN, 30, 60_000),
        post(5, 4, ANN, BEN, Some(25)),
        void(6, 4, ANN, BEN),
        pay(7, 8, ANN, 400),
        settle(7),
        credit(share(8, 1), ANN, BEN, THERE, 100),
        refund(8, ANN, 300),
        add_pending(BEN, HERE, share(8, 1), 100),
        Operation::RemovePendingCredit(pending_key(BEN, HERE, share(8, 1))),
        retry(9, 5, SHOP),
        cross_shard_transfer(10, ANN, BEN, THERE, 20),
        restrict(ANN, 5_000, FROZEN),
    ];
    let item =
        |is_linked, operation| BatchItem { is_linked, is_first_attempt: !is_linked, operation };
    let due = DueHold {
        hold: TransferId(4),
        debit: redpacket_ledger::AccountId(ANN),
        credit: redpacket_ledger::AccountKey::Customer(redpacket_ledger::AccountId(BEN)),
    };
    let others = [
        Command::Batch(vec![item(true, settle(1)), item(false, settle(2))]),
        Command::Tick(vec![due]),
        Command::Published(JournalNumber(0x0102)),
    ];
    operations.into_iter().map(Command::Single).chain(others).collect()
}

#[test]
fn commands_have_golden_bytes() {
    let actual: Vec<String> = commands().iter().map(hex).collect();
    assert_eq!(actual, COMMANDS);
    for (command, golden) in commands().into_iter().zip(COMMANDS) {
        let bytes: Vec<u8> = unhex(golden);
        assert_eq!(Command::from_bytes(&Bytes::from(bytes)), Ok(command));
    }
}

#[test]
fn replies_have_golden_bytes() {
    let number = JournalNumber(0x0102);
    let effects = [
        Effect::Booked(number),
        Effect::Sent(number),
        Effect::InSuspense(number),
        Effect::Held,
        Effect::Voided,
        Effect::Cancelled,
        Effect::Opened,
        Effect::Closed,
        Effect::PendingCreditAdded,
        Effect::PendingCreditRemoved,
        Effect::Updated,
        Effect::Reversed(number),
        Effect::Posted(number),
        Effect::Refused(Refusal::InsufficientFunds),
        Effect::Counted,
    ];
    let mut bodies: Vec<ReplyBody> =
        effects.into_iter().map(|effect| ReplyBody::Single(Ok(effect))).collect();
    bodies.push(ReplyBody::Single(Err(Refusal::InsufficientFunds)));
    bodies.push(ReplyBody::Batch(vec![Ok(Effect::Held), Err(Refusal::LinkedFailed)]));
    bodies.push(ReplyBody::Ticked(7));
    bodies.push(ReplyBody::Published(number));
    let (at, first) = (TimestampMs(1_700_000_000_000), JournalNumber(300));
    let replies: Vec<Reply> = bodies.into_iter().map(|body| Reply { at, first, body }).collect();
    let actual: Vec<String> = replies.iter().map(hex).collect();
    assert_eq!(actual, REPLIES);
    for (reply, golden) in replies.into_iter().zip(REPLIES) {
        assert_eq!(Reply::from_bytes(&Bytes::from(unhex(golden))), Ok(reply));
    }
}

fn payment(payment_id: PaymentId) -> LedgerRecord {
    LedgerRecord::Payment {
        source: HERE,
        payment_id,
        from: redpacket_ledger::AccountId(ANN),
        account: redpacket_ledger::AccountId(BEN),
        money: redpacket_ledger::Money::cny(100),
        code: 7,
        memo: 5,
        serial: 300,
        limit_day: 20_000,
    }
}

#[test]
fn outbox_records_have_golden_bytes() {
    let records = [
        LedgerRecord::PacketPaid { shard: HERE, packet: packet_id(8) },
        payment(PaymentId::Share(share(8, 1))),
        payment(PaymentId::Transfer(TransferId(9))),
        payment(PaymentId::Reversal(TransferId(9))),
    ];
    let actual: Vec<String> = records.iter().map(hex).collect();
    assert_eq!(actual, RECORDS);
    for (record, golden) in records.into_iter().zip(RECORDS) {
        assert_eq!(LedgerRecord::from_bytes(&Bytes::from(unhex(golden))), Ok(record));
    }
}

#[test]
fn rows_have_golden_bytes() {
    let mut shard = Shard::empty(HERE);
    for operation in [
        open(ANN, redpacket_ledger::Currency::CNY),
        open(BEN, redpacket_ledger::Currency::CNY),
        fund(1, ANN, 1_000),
        hold(4, ANN, BEN, 30, 60_000),
        hold_for(12, ANN, (BEN, THERE), 30, 60_000),
        hold(5, ANN, BEN, 30, 60_000),
        post(6, 5, ANN, BEN, None),
        pay(7, 8, ANN, 400),
        add_pending(BEN, THERE, share(9, 1), 100),
        credit(share(8, 1), ANN, BEN, THERE, 100),
        credit(share(8, 2), ANN, NOBODY, HERE, 100),
        settle(10),
        cross_shard_transfer(11, ANN, BEN, THERE, 20),
        restrict(BEN, 5_000, UNFROZEN),
    ] {
        shard.apply(operation).expect("the operation succeeds");
    }
    // Enough transfers to move the oldest lines of both statements into rows of their own.
    shard.batch((0..17).map(|id| (UNLINKED, transfer(100 + id, ANN, BEN, 1))).collect());
    // The tags of the ledger begin at 0x10. Lower tags belong to the host of the state machine.
    let ledger_rows =
        shard.store.rows().filter(|(key, _)| key.first().is_some_and(|tag| *tag >= 0x10));
    let actual: Vec<String> =
        ledger_rows.map(|(key, value)| format!("{} {}", hex_of(key), hex_of(value))).collect();
    assert_eq!(actual, ROWS);
}

fn unhex(text: &str) -> Vec<u8> {
    let byte = |at: usize| {
        u8::from_str_radix(&text[at..at + 2], 16).expect("the golden bytes are hexadecimal")
    };
    (0..text.len()).step_by(2).map(byte).collect()
}

#[test]
fn refusal_numbers_never_change() {
    // The names from number 1 on. A new refusal is appended.
    let golden = "\
        BatchTooLarge LinkedFailed ChainUnterminated IdReused AlreadyRefunded OrderCancelled \
        AmountNotPositive AmountTooLarge DetailsTooLarge DurationInvalid LimitInvalid \
        ShardInvalid SameAccount PacketUnknown HoldUnknown HoldEnded HoldDiffers \
        AmountExceedsHold SuspenseItemUnknown AccountUnknown DebitUnknown CreditUnknown \
        AccountClosed DebitClosed CreditClosed DebitFrozen AccountDiffers TooManyCurrencies \
        CurrencyMismatch PacketExists PayerDiffers TooManyPendingCredits InsufficientEscrow \
        InsufficientFunds MaxBalanceExceeded BalanceLimit HasHolds HasPendingCredits \
        HasLivePackets BalanceNotZero PaymentLimit DayLimit NotMerchant OrderUnknown \
        MerchantDiffers OrderDiffers OrderPaid OrderClosed OrderUnpaid RefundTooLarge \
        PasswordChanged CodeReserved InsufficientUntilCredited PasswordLocked PasswordWrong";
    for (number, name) in (1..).zip(golden.split(' ')) {
        let actual = Refusal::from_number(number).map(|refusal| format!("{refusal:?}"));
        assert_eq!(actual.as_deref(), Some(name), "{number}");
    }
    assert_eq!(golden.split(' ').count(), Refusal::ALL.len());
}

#[test]
fn entry_kind_numbers_never_change() {
    use redpacket_ledger::EntryKind as K;
    let golden = [
        K::Funded,
        K::Withdrawn,
        K::Transfer,
        K::Packet,
        K::Credit,
        K::Refund,
        K::Reversal,
        K::Payment,
    ];
    assert_eq!(golden.map(|kind| kind as u8), [0, 1, 2, 3, 4, 5, 6, 7]);
    assert_eq!(K::ALL, golden, "a stored number is decoded by its position");
}

#[test]
fn dense_key_range_never_changes() {
    assert_eq!(
        redpacket_ledger::LedgerMachine::DENSE_KEYS,
        Some(DenseKeyRange { first_byte: 0x14, key_bytes: 9, is_append_only: true })
    );
}
