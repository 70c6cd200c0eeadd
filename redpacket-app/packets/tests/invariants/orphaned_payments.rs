//! Refunds of orphaned payments. A payment is orphaned if its packet was never created, because
//! the outbox record for it was lost. `RefundOrphanedPayment` then creates a closed packet instead.

use redpacket_packets::limits::DEFAULT_LIFETIME_MS;
use redpacket_packets::{Audience, Command, Fen, PacketId, Refund, Refusal, Reply, read, sweep};
use tercet_machine::Machine;

use crate::shard::{SENDER, TestShard, account, lucky, orphaned_payment};

#[test]
fn an_orphaned_payment_is_refunded_once_even_if_its_record_arrives_late() {
    let mut shard = TestShard::with_users(2);
    let lost_terms = lucky(1, 1_000_000, 100);
    let packet = PacketId::of_order(SENDER, lost_terms.order);
    let refund_command = Command::RefundOrphanedPayment(orphaned_payment(1, 1_000_000));
    let (ended, created) = (shard.now, Reply::Created { created: shard.now, expires: shard.now });
    assert_eq!(shard.run(&refund_command), created);
    shard.advance(5);
    assert_eq!(shard.run(&refund_command), created, "a repeat changes nothing");

    let late_create = Command::CreatePacket {
        packet,
        terms: Box::new(lost_terms),
        fence: 0,
        audience: Audience::default(),
    };
    assert_eq!(shard.expect_refusal(&late_create), Refusal::AlreadyExists);
    assert_eq!(
        shard.open(packet, 2),
        Err(Refusal::NotRecipient),
        "the intended recipient gets no share"
    );
    assert_eq!(shard.open(packet, SENDER.0), Err(Refusal::Expired), "the sender gets no share");
    let view = read::packet(&shard.store, packet).expect("rows").expect("the packet");
    assert!(view.packet.terms.is_orphaned());

    let refund =
        Refund { packet, payer: account(SENDER), fen: Fen(1_000_000), ended, is_undone: true };
    assert_eq!(sweep::pending_refunds(&shard.store, None, 9).expect("rows"), [refund]);
    assert_eq!(
        shard.host.machine().due(&shard.store, shard.now),
        Ok(None),
        "the packet is not in the index of expiry times"
    );
    shard.check();
    assert_eq!(shard.run(&Command::MarkRefunded { packet }), Reply::Done);
    assert_eq!(shard.run(&refund_command), created);
    assert_eq!(sweep::pending_refunds(&shard.store, None, 9).expect("rows"), []);
    shard.check();
}

#[test]
fn an_existing_packet_is_not_changed() {
    let mut shard = TestShard::with_users(2);
    let packet = shard.send(lucky(1, 300, 3));
    let created = shard.now;
    shard.advance(5);
    let existing = Reply::Created { created, expires: created.plus(DEFAULT_LIFETIME_MS) };
    assert_eq!(shard.run(&Command::RefundOrphanedPayment(orphaned_payment(1, 300))), existing);
    assert!(shard.open(packet, 2).is_ok());
    shard.check();
}
