//! Escrows of packets, pending credits and suspense items within one shard.
//!
//! An escrow is the account that holds the money of a packet. A pending credit is a claimed share
//! that is not booked yet. A suspense item is money that could not be credited.

use bytes::Bytes;
use redpacket_ledger::{
    AccountId, Effect, Fen, IdempotencyKey, JournalNumber, LedgerRecord, Operation, OrderId,
    PaidPacket, Refusal,
};
use tercet_machine::{Layout, ShardId, TimestampMs};

use crate::shard::{
    ANN, BEN, EVE, HERE, NOBODY, SHOP, Shard, add_pending, booked, credit, open, packet_id, pay,
    pending_key, refund, refused, retry, settle, share, transfer,
};

#[test]
fn a_packet_is_paid_once_and_sends_one_record() {
    let mut shard = Shard::with_accounts(HERE);
    for _ in 0..3 {
        assert_eq!(shard.apply(pay(2, 1, ANN, 400)), booked(2));
    }
    assert_eq!((shard.balance(ANN), shard.escrow(1)), (600, 400));
    let records =
        shard.host.outbox_records(ShardId::OUTSIDE, 1 << 20, &shard.store).expect("records read");
    let records: Vec<_> =
        records.iter().map(|record| LedgerRecord::from_bytes(&record.bytes)).collect();
    assert_eq!(records, [Ok(LedgerRecord::PacketPaid { shard: HERE, packet: packet_id(1) })]);
    let mut paid = PaidPacket {
        packet: packet_id(1),
        order: OrderId(2),
        payer: AccountId(ANN),
        left: Fen(400),
        paid: TimestampMs(shard.now),
        details: Bytes::from_static(b"good luck"),
    };
    let paid_packet =
        |shard: &Shard| shard.view().paid_packet(packet_id(1)).expect("its rows decode");
    assert_eq!(paid_packet(&shard), Some(paid.clone()));
    shard.apply(credit(share(1, 1), ANN, BEN, HERE, 100)).expect("the credit is booked");
    paid.left = Fen(300);
    assert_eq!(paid_packet(&shard), Some(paid));
    shard.check();
    shard.apply(refund(1, ANN, 300)).expect("the rest is refunded");
    assert_eq!(paid_packet(&shard), None, "the row of an empty packet is deleted");
    shard.check();
}

#[test]
fn an_unpaid_order_is_cancelled_permanently() {
    let mut shard = Shard::with_accounts(HERE);
    shard.apply(pay(2, 1, ANN, 400)).expect("the packet is paid");
    assert_eq!(shard.apply(settle(2)), booked(2));
    assert_eq!(shard.apply(settle(3)), Ok(Effect::Cancelled));
    assert_eq!(shard.apply(settle(3)), Ok(Effect::Cancelled));
    assert_eq!(shard.apply(pay(3, 5, ANN, 10)), refused(Refusal::OrderCancelled));
    let stored =
        shard.view().transfer(IdempotencyKey::Order(OrderId(3))).expect("transfer rows decode");
    assert_eq!(stored.map(|stored| stored.effect), Some(Effect::Cancelled));
    shard.check();
}

#[test]
fn shares_are_credited_and_the_rest_is_refunded_once() {
    let mut shard = Shard::with_accounts(HERE);
    shard.apply(pay(2, 1, ANN, 400)).expect("the packet is paid");
    assert_eq!(shard.apply(credit(share(1, 1), ANN, BEN, HERE, 100)), booked(3));
    assert_eq!(
        shard.apply(credit(share(1, 2), ANN, ANN, HERE, 50)),
        booked(4),
        "the payer can claim a share"
    );
    assert_eq!(shard.apply(refund(1, ANN, 150)), booked(5));
    assert_eq!(shard.apply(refund(1, ANN, 150)), booked(5));
    assert_eq!(
        shard.apply(Operation::CloseAccount(AccountId(ANN))),
        refused(Refusal::HasLivePackets)
    );
    assert_eq!(
        shard.apply(credit(share(1, 3), ANN, SHOP, HERE, 100)),
        booked(6),
        "a credit may come after the refund"
    );
    assert_eq!(
        shard.apply(credit(share(1, 4), ANN, SHOP, HERE, 1)),
        refused(Refusal::InsufficientEscrow)
    );
    assert_eq!((shard.balance(ANN), shard.balance(BEN), shard.balance(SHOP)), (800, 100, 100));
    assert_eq!(shard.customer(ANN).customer().map(|customer| customer.packets), Some(0));
    shard.check();
}

#[test]
fn old_paid_packets_are_read_in_pages() {
    let mut shard = Shard::with_accounts(HERE);
    for packet in 1..=5 {
        shard.now += 10;
        shard.apply(pay(packet + 100, packet, ANN, 50)).expect("the packet is paid");
    }
    let until = TimestampMs(shard.now - 10);
    shard.apply(refund(2, ANN, 50)).expect("the packet is refunded");
    shard.apply(credit(share(3, 1), ANN, BEN, HERE, 20)).expect("the credit is booked");
    let (mut after, mut actual) = (None, Vec::new());
    for page_number in 1..=3 {
        let (packets, cursor) =
            shard.view().paid_packets(after, until, 2).expect("its rows decode");
        actual.extend(packets.into_iter().map(|paid| (paid.packet, paid.left, paid.order)));
        assert_eq!(cursor.is_none(), page_number == 3);
        after = cursor;
    }
    let expected = [(1, 50), (3, 30), (4, 50)];
    assert_eq!(
        actual,
        expected.map(|(packet, fen)| (packet_id(packet), Fen(fen), OrderId(packet + 100)))
    );
}

#[test]
fn transfer_ids_and_packet_ids_do_not_collide() {
    let mut shard = Shard::with_accounts(HERE);
    let packet = 2;
    let order = packet_id(packet).bits();
    shard.apply(transfer(2, ANN, BEN, 1)).expect("each kind of id has its own key space");
    assert_eq!(shard.apply(pay(order, packet, ANN, 10)), booked(3));
    assert_eq!(shard.apply(credit(share(packet, 2), ANN, BEN, HERE, 5)), booked(4));
    assert_eq!(shard.apply(refund(packet, ANN, 5)), booked(5));
    shard.check();
}

#[test]
fn a_pending_credit_is_in_the_index_until_it_is_booked() {
    let mut shard = Shard::with_accounts(HERE);
    shard.apply(pay(2, 1, ANN, 400)).expect("the packet is paid");
    for number in [2, 1] {
        shard.now += 10;
        assert_eq!(
            shard.apply(add_pending(BEN, HERE, share(1, number), 100)),
            Ok(Effect::PendingCreditAdded)
        );
        assert_eq!(
            shard.apply(add_pending(BEN, HERE, share(1, number), 100)),
            Ok(Effect::PendingCreditAdded)
        );
    }
    let keys = |shard: &Shard| -> Vec<_> {
        let credits = shard.view().pending_credits(AccountId(BEN)).expect("rows decode");
        credits.into_iter().map(|(key, _)| key).collect()
    };
    assert_eq!(
        keys(&shard),
        [pending_key(BEN, HERE, share(1, 2)), pending_key(BEN, HERE, share(1, 1))],
        "the oldest credit is listed first"
    );
    shard.apply(credit(share(1, 2), ANN, BEN, HERE, 100)).expect("the credit is booked");
    assert_eq!(keys(&shard), [pending_key(BEN, HERE, share(1, 1))]);
    assert_eq!(
        shard.apply(add_pending(BEN, HERE, share(1, 2), 100)),
        booked(3),
        "a booked credit is not added to the index"
    );
    assert_eq!(keys(&shard).len(), 1);
    assert_eq!(shard.host.machine().counts().pending_credits, 1);
    shard.check();
}

#[test]
fn a_suspense_item_can_be_retried_once() {
    let mut shard = Shard::with_accounts(HERE);
    shard.apply(pay(2, 1, ANN, 400)).expect("the packet is paid");
    let to_nobody = credit(share(1, 1), ANN, NOBODY, HERE, 100);
    assert_eq!(shard.apply(to_nobody.clone()), Ok(Effect::InSuspense(JournalNumber(3))));
    assert_eq!(
        shard.apply(credit(share(1, 2), ANN, EVE, HERE, 50)),
        Ok(Effect::InSuspense(JournalNumber(4)))
    );
    let suspended =
        shard.view().suspense_items(JournalNumber(0), 10).expect("suspense rows decode");
    let reasons: Vec<_> = suspended
        .iter()
        .map(|(number, credit)| (number.0, credit.account.0, credit.reason))
        .collect();
    assert_eq!(reasons, [(3, NOBODY, Refusal::CreditUnknown), (4, EVE, Refusal::CreditClosed)]);
    assert_eq!(shard.host.machine().counts().suspense_items, 2);
    assert_eq!(suspended_fen(&shard, EVE), 50);
    shard.check();
    assert_eq!(shard.apply(retry(20, 3, NOBODY)), refused(Refusal::CreditUnknown));
    shard.apply(open(NOBODY, redpacket_ledger::Currency::CNY)).expect("the account is opened");
    assert_eq!(shard.apply(retry(20, 3, NOBODY)), booked(5));
    assert_eq!(shard.apply(retry(20, 3, NOBODY)), booked(5));
    assert_eq!(shard.apply(retry(21, 3, NOBODY)), refused(Refusal::SuspenseItemUnknown));
    assert_eq!(shard.apply(retry(22, 4, BEN)), booked(6), "an item can be paid to another account");
    assert_eq!((shard.balance(NOBODY), shard.balance(BEN)), (100, 50));
    assert_eq!(
        shard.apply(to_nobody),
        Ok(Effect::InSuspense(JournalNumber(3))),
        "the first result is kept"
    );
    assert_eq!(shard.host.machine().counts().suspense_items, 0);
    assert_eq!(suspended_fen(&shard, EVE), 0);
    shard.check();
}

fn suspended_fen(shard: &Shard, account: u128) -> i64 {
    shard.view().suspended_amount(redpacket_ledger::AccountId(account)).expect("rows decode").0
}
