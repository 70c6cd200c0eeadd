//! Expiry and refunds of packets. The leader proposes a `Tick`, which closes expired packets.

use redpacket_packets::limits::{DEFAULT_LIFETIME_MS, MAX_TICK_PACKETS};
use redpacket_packets::lists::ListCursor;
use redpacket_packets::{
    Command, Fen, PacketId, PacketPhase, Refund, Refusal, Reply, audit, read, sweep,
};
use tercet_machine::{Machine, TimestampMs};

use crate::group::{SENDER, START, TestGroup, account, lucky};

/// The `Tick` that the leader would propose now.
fn due(group: &TestGroup) -> Option<Command> {
    group.host.machine().due(&group.store, group.now).expect("rows")
}

fn phase(group: &TestGroup, packet: PacketId) -> PacketPhase {
    read::packet(&group.store, packet).expect("rows").expect("the packet").progress.phase
}

#[test]
fn an_open_at_the_expiry_is_refused_with_or_without_a_tick() {
    for with_tick in [false, true] {
        let mut group = TestGroup::with_users(3);
        let packet = group.send(lucky(1, 300, 3));
        group.advance(DEFAULT_LIFETIME_MS - 1);
        assert!(group.open(packet, 2).is_ok(), "before the expiry");
        assert_eq!(due(&group), None);
        group.advance(1);
        let tick = due(&group).expect("the packet is due");
        if with_tick {
            assert!(matches!(group.run(&tick), Reply::Closed(refunds) if refunds.len() == 1));
        }
        assert_eq!(group.open(packet, 3), Err(Refusal::Expired));
        assert!(group.open(packet, 2).is_ok(), "a claimed share is kept");
        group.check();
    }
}

#[test]
fn a_tick_closes_only_expired_packets() {
    let mut group = TestGroup::with_users(2);
    let packet = group.send(lucky(1, 300, 3));
    let early_tick = Command::Tick { packets: vec![packet, PacketId::new(0xde00)] };
    assert_eq!(group.run(&early_tick), Reply::Closed(vec![]));
    assert_eq!(phase(&group, packet), PacketPhase::Live);
    group.check();
}

#[test]
fn a_refund_is_pending_until_it_is_marked() {
    let mut group = TestGroup::with_users(2);
    let packet = group.send(lucky(1, 300, 3));
    let claimed = group.open(packet, 2).expect("a share is left").fen;
    group.advance(DEFAULT_LIFETIME_MS);
    let (payer, fen, ended) = (account(SENDER), Fen(300).minus(claimed), group.now);
    let refund = Refund { packet, payer, fen, ended, is_undone: false };
    let closed = Reply::Closed(vec![refund]);
    assert_eq!(group.run(&Command::Tick { packets: vec![packet, packet] }), closed);
    group.advance(1);
    assert_eq!(sweep::pending_refunds(&group.store, None, 9).expect("rows"), [refund]);
    let cursor = Some(ListCursor { at: refund.ended, packet });
    assert_eq!(sweep::pending_refunds(&group.store, cursor, 9).expect("rows"), []);
    for _ in 0..2 {
        assert_eq!(group.run(&Command::MarkRefunded { packet }), Reply::Done);
        group.check();
    }
    assert_eq!(phase(&group, packet), PacketPhase::Refunded);
    assert_eq!(due(&group), None);
}

#[test]
fn a_sold_out_packet_never_expires() {
    let mut group = TestGroup::with_users(3);
    let packet = group.send(lucky(1, 100, 1));
    group.open(packet, 2).expect("a share is left");
    group.advance(DEFAULT_LIFETIME_MS);
    assert_eq!(due(&group), None);
    assert_eq!(group.open(packet, 3), Err(Refusal::SoldOut));
    assert_eq!(group.expect_refusal(&Command::MarkRefunded { packet }), Refusal::NothingToRefund);
    group.check();
}

#[test]
fn a_tick_closes_a_limited_number_of_packets() {
    let mut group = TestGroup::with_users(1);
    let count = u128::try_from(MAX_TICK_PACKETS).expect("a small number") + 3;
    for number in 1..=count {
        group.send(lucky(number, 100, 1));
    }
    group.advance(DEFAULT_LIFETIME_MS);
    let mut closed = Vec::new();
    while let Some(tick) = due(&group) {
        match group.run(&tick) {
            Reply::Closed(refunds) => closed.push(refunds.len()),
            other => panic!("unexpected reply to a tick: {other:?}"),
        }
    }
    assert_eq!(closed, [MAX_TICK_PACKETS, 3]);
    group.check();
}

#[test]
fn the_audit_calculates_the_escrow_balance() {
    let mut group = TestGroup::with_users(3);
    let packet = group.send(lucky(1, 300, 3));
    let escrow = |group: &TestGroup| {
        let fen = audit(&group.store, &mut |_| Ok(())).expect("rows").counts.fen;
        fen.left.plus(fen.uncredited).plus(fen.refunding)
    };
    let first_share = group.open(packet, 2).expect("a share is left").fen;
    group.open(packet, 3).expect("a share is left");
    assert_eq!(escrow(&group), Fen(300));
    group.run(&Command::MarkCredited { packet, share: 1 });
    assert_eq!(escrow(&group), Fen(300).minus(first_share));
    group.advance(DEFAULT_LIFETIME_MS);
    group.run(&Command::Tick { packets: vec![packet] });
    assert_eq!(escrow(&group), Fen(300).minus(first_share));
    group.run(&Command::MarkRefunded { packet });
    group.run(&Command::MarkCredited { packet, share: 2 });
    assert_eq!(escrow(&group), Fen::ZERO);
    group.check();
}

#[test]
fn the_lifetime_begins_with_the_log_entry() {
    let mut group = TestGroup::with_users(1);
    let created = group.now;
    let mut terms = lucky(1, 100, 1);
    terms.lifetime_ms = 5;
    let packet = group.send(terms);
    let view = read::packet(&group.store, packet).expect("rows").expect("the packet");
    assert_eq!((created, view.packet.expires()), (START, TimestampMs(START.0 + 5)));
}
