//! Settled packets are dropped with all their rows, and are never created again.

use redpacket_packets::limits::MAX_DROP_PACKETS;
use redpacket_packets::retention::{self, SettledPacket};
use redpacket_packets::{Audience, Command, PacketTerms, Refusal, Reply, UserId, read};

use crate::shard::{TestShard, lucky, open, orphaned_payment};

fn drop_anyway(packet: redpacket_packets::PacketId, taken: u16) -> Command {
    let packets = vec![SettledPacket { packet, taken, luckiest: None }];
    Command::DropPackets { packets, audited: 0 }
}

#[test]
fn rows_do_not_grow_with_dropped_packets_and_totals_stay() {
    let mut shard = TestShard::with_users(2);
    let years = |shard: &TestShard| {
        [1, 2].map(|user| read::year(&shard.store, UserId(user), 2026).expect("rows"))
    };
    let mut numbers = 1..;
    let rows = [MAX_DROP_PACKETS, 3 * MAX_DROP_PACKETS + 1].map(|count| {
        for number in numbers.by_ref().take(count) {
            shard.settle(number);
        }
        let before = years(&shard);
        shard.advance(1);
        shard.drop_settled();
        assert_eq!(years(&shard), before);
        shard.check();
        shard.store.rows().count()
    });
    assert_eq!(rows[0], rows[1]);
    let counts = shard.host.machine().counts();
    assert_eq!(counts.dropped, counts.packets);
    assert_eq!(years(&shard).iter().map(|year| year.luckiest).sum::<u64>(), counts.packets);
}

#[test]
fn a_packet_stays_until_all_its_money_is_booked() {
    for is_refund_last in [false, true] {
        let mut shard = TestShard::with_users(2);
        let packet = shard.send(PacketTerms { lifetime_ms: 2, ..lucky(1, 300, 3) });
        shard.open(packet, 2).expect("a share is left");
        let mut last =
            [Command::MarkRefunded { packet }, Command::MarkCredited { packet, share: 1 }];
        if is_refund_last {
            last.reverse();
        }
        let first =
            [Command::MarkQueued { packet, share: 1 }, Command::Tick { packets: vec![packet] }];
        for command in first.into_iter().chain(last) {
            shard.advance(1);
            shard.drop_settled();
            shard.run(&drop_anyway(packet, 1));
            assert_eq!(shard.host.machine().counts().dropped, 0, "before {command:?}");
            shard.run(&command);
            shard.check();
        }
        let too_young = retention::drop_command(&shard.store, shard.now, 1, 0);
        assert_eq!(too_young, Ok(None));
        let not_audited = retention::drop_command(&shard.store, shard.now.plus(1), 0, 0);
        assert_eq!(not_audited, Ok(None));
        shard.run(&drop_anyway(packet, 0));
        assert_eq!(shard.host.machine().counts().dropped, 0, "the share was not declared");
        shard.advance(1);
        shard.drop_settled();
        assert_eq!(read::packet(&shard.store, packet), Ok(None));
        shard.check();
    }
}

#[test]
fn late_commands_for_a_dropped_packet_change_nothing() {
    let mut shard = TestShard::with_users(2);
    let packet = shard.settle(1);
    shard.advance(1);
    shard.drop_settled();
    let before = shard.store.clone();
    let terms = Box::new(lucky(1, 100, 2));
    for (command, refusal) in [
        (
            Command::CreatePacket { packet, terms, fence: 0, audience: Audience::default() },
            Refusal::CreationTooLate,
        ),
        (Command::RefundOrphanedPayment(orphaned_payment(1, 100)), Refusal::CreationTooLate),
        (open(packet, 2), Refusal::PacketUnknown),
        (Command::MarkQueued { packet, share: 1 }, Refusal::ClaimUnknown),
        (Command::MarkCredited { packet, share: 1 }, Refusal::ClaimUnknown),
        (Command::MarkRefunded { packet }, Refusal::PacketUnknown),
    ] {
        assert_eq!(shard.expect_refusal(&command), refusal, "{command:?}");
    }
    assert_eq!(shard.run(&Command::Tick { packets: vec![packet] }), Reply::Closed(vec![]));
    assert_eq!(shard.run(&drop_anyway(packet, 2)), Reply::Done);
    assert!(shard.store.rows().eq(before.rows()));
    shard.send(lucky(2, 100, 2));
    shard.check();
}
