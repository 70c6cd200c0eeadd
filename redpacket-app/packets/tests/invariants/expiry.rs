//! Expiry and refunds of packets. The leader proposes a `Tick`, which closes expired packets.

use redpacket_packets::limits::{DEFAULT_LIFETIME_MS, MAX_TICK_PACKETS};
use redpacket_packets::lists::ListCursor;
use redpacket_packets::{
    Command, Fen, PacketId, PacketPhase, Refund, Refusal, Reply, audit, read, sweep,
};
use tercet_machine::{Machine, TimestampMs};

use crate::shard::{SENDER, START, TestShard, account, lucky};

/// The `Tick` that the leader would propose now.
fn due(shard: &TestShard) -> Option<Command> {
    shard.host.machine().due(&shard.store, shard.now).expect("rows")
}

fn phase(shard: &TestShard, packet: PacketId) -> PacketPhase {
    read::packet(&shard.store, packet).expect("rows").expect("the packet").progress.phase
}

#[test]
fn an_open_at_the_expiry_is_refused_with_or_without_a_tick() {
    for with_tick in [false, true] {
        let mut shard = TestShard::with_users(3);
        let packet = shard.send(lucky(1, 300, 3));
        shard.advance(DEFAULT_LIFETIME_MS - 1);
        assert!(shard.open(packet, 2).is_ok(), "before the expiry");
        assert_eq!(due(&shard), None);
        shard.advance(1);
        let tick = due(&shard).expect("the packet is due");
        if with_tick {
            assert!(matches!(shard.run(&tick), Reply::Closed(refunds) if refunds.len() == 1));
        }
        assert_eq!(shard.open(packet, 3), Err(Refusal::Expired));
        assert!(shard.open(packet, 2).is_ok(), "a claimed share is kept");
        shard.check();
    }
}

#[test]
fn a_tick_closes_only_expired_packets() {
    let mut shard = TestShard::with_users(2);
    let packet = shard.send(lucky(1, 300, 3));
    let early_tick = Command::Tick { packets: vec![packet, PacketId::new(0xde00)] };
    assert_eq!(shard.run(&early_tick), Reply::Closed(vec![]));
    assert_eq!(phase(&shard, packet), PacketPhase::Live);
    shard.check();
}

#[test]
fn a_refund_is_pending_until_it_is_marked() {
    let mut shard = TestShard::with_users(2);
    let packet = shard.send(lucky(1, 300, 3));
    let claimed = shard.open(packet, 2).expect("a share is left").fen;
    shard.advance(DEFAULT_LIFETIME_MS);
    let (payer, fen, ended) = (account(SENDER), Fen(300).minus(claimed), shard.now);
    let refund = Refund { packet, payer, fen, ended, is_undone: false };
    let closed = Reply::Closed(vec![refund]);
    assert_eq!(shard.run(&Command::Tick { packets: vec![packet, packet] }), closed);
    shard.advance(1);
    assert_eq!(sweep::pending_refunds(&shard.store, None, 9).expect("rows"), [refund]);
    let cursor = Some(ListCursor { at: refund.ended, packet });
    assert_eq!(sweep::pending_refunds(&shard.store, cursor, 9).expect("rows"), []);
    for _ in 0..2 {
        assert_eq!(shard.run(&Command::MarkRefunded { packet }), Reply::Done);
        shard.check();
    }
    assert_eq!(phase(&shard, packet), PacketPhase::Refunded);
    assert_eq!(due(&shard), None);
}

#[test]
fn a_sold_out_packet_never_expires() {
    let mut shard = TestShard::with_users(3);
    let packet = shard.send(lucky(1, 100, 1));
    shard.open(packet, 2).expect("a share is left");
    shard.advance(DEFAULT_LIFETIME_MS);
    assert_eq!(due(&shard), None);
    assert_eq!(shard.open(packet, 3), Err(Refusal::SoldOut));
    assert_eq!(shard.expect_refusal(&Command::MarkRefunded { packet }), Refusal::NothingToRefund);
    shard.check();
}

#[test]
fn a_tick_closes_a_limited_number_of_packets() {
    let mut shard = TestShard::with_users(1);
    let count = u128::try_from(MAX_TICK_PACKETS).expect("a small number") + 3;
    for number in 1..=count {
        shard.send(lucky(number, 100, 1));
    }
    shard.advance(DEFAULT_LIFETIME_MS);
    let mut closed = Vec::new();
    while let Some(tick) = due(&shard) {
        match shard.run(&tick) {
            Reply::Closed(refunds) => closed.push(refunds.len()),
            other => panic!("unexpected reply to a tick: {other:?}"),
        }
    }
    assert_eq!(closed, [MAX_TICK_PACKETS, 3]);
    shard.check();
}

#[test]
fn the_audit_calculates_the_escrow_balance() {
    let mut shard = TestShard::with_users(3);
    let packet = shard.send(lucky(1, 300, 3));
    let escrow = |shard: &TestShard| {
        let fen = audit(&shard.store, &mut |_| Ok(())).expect("rows").counts.fen;
        fen.left.plus(fen.uncredited).plus(fen.refunding)
    };
    let first_share = shard.open(packet, 2).expect("a share is left").fen;
    shard.open(packet, 3).expect("a share is left");
    assert_eq!(escrow(&shard), Fen(300));
    shard.run(&Command::MarkCredited { packet, share: 1 });
    assert_eq!(escrow(&shard), Fen(300).minus(first_share));
    shard.advance(DEFAULT_LIFETIME_MS);
    shard.run(&Command::Tick { packets: vec![packet] });
    assert_eq!(escrow(&shard), Fen(300).minus(first_share));
    shard.run(&Command::MarkRefunded { packet });
    shard.run(&Command::MarkCredited { packet, share: 2 });
    assert_eq!(escrow(&shard), Fen::ZERO);
    shard.check();
}

#[test]
fn the_lifetime_begins_with_the_log_entry() {
    let mut shard = TestShard::with_users(1);
    let created = shard.now;
    let mut terms = lucky(1, 100, 1);
    terms.lifetime_ms = 5;
    let packet = shard.send(terms);
    let view = read::packet(&shard.store, packet).expect("rows").expect("the packet");
    assert_eq!((created, view.packet.expires()), (START, TimestampMs(START.0 + 5)));
}
