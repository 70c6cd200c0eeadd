//! A shard that continues from an old copy voids packets, and gives no number out again.

use redpacket_packets::retention::{self, SettledPacket};
use redpacket_packets::{Command, Notice, PacketId, PacketTerms, Reply, SetId, read};
use tercet_machine::{EntryWriter, Layout as _, LogIndex, Machine as _, RequestId, SystemCommand};

use crate::shard::{CHAT, SENDER, TestShard, lucky};

fn as_it_is(shard: &TestShard, id: PacketId) -> Command {
    let view = read::packet(&shard.store, id).expect("rows").expect("the packet exists");
    let packet = Some(SettledPacket::of(id, &view.packet, &view.progress));
    Command::VoidPacket { packet, audited: 3 }
}

#[test]
fn a_packet_is_voided_in_each_phase() {
    for (opens, has_expired) in [(0, false), (1, false), (2, false), (0, true), (1, true)] {
        let mut shard = TestShard::with_users(2);
        let earlier = shard.settle(1);
        let packet = shard.send(PacketTerms { lifetime_ms: 2, ..lucky(2, 300, 2) });
        for user in 1..=opens {
            shard.open(packet, user).expect("a share is left");
        }
        shard.advance(2);
        if has_expired {
            shard.run(&Command::Tick { packets: vec![packet] });
        }
        let void = as_it_is(&shard, packet);
        for _ in 0..2 {
            assert_eq!(shard.run(&void), Reply::Done);
            assert_eq!(read::packet(&shard.store, packet), Ok(None));
            shard.check();
        }
        assert_eq!(retention::dropped(&shard.store).map(|dropped| dropped.audited), Ok(3));
        shard.drop_settled();
        assert_eq!(
            read::packet(&shard.store, earlier),
            Ok(None),
            "older packets are still dropped"
        );
        shard.check();
    }
}

#[test]
fn a_packet_with_a_new_claim_is_not_voided() {
    let mut shard = TestShard::with_users(2);
    let packet = shard.send(lucky(1, 300, 3));
    let void = as_it_is(&shard, packet);
    shard.open(packet, 2).expect("a share is left");
    shard.run(&void);
    assert_eq!(shard.host.machine().counts().uncredited, 1);
    let lines =
        shard.host.machine().describe_activation(&shard.store, shard.now.plus(u64::from(u32::MAX)));
    let lines = lines.expect("rows");
    assert!(
        lines[0].starts_with("1 packets would") && lines[1].starts_with("1 claimed"),
        "{lines:?}"
    );
}

#[test]
fn a_recovered_shard_skips_invitations_and_tells_the_other_sets() {
    let mut shard = TestShard::with_users(2);
    let mut entry = EntryWriter::default();
    let recovered = SystemCommand::Recovered { shard_count: 6 };
    entry.push(RequestId::NONE, &tercet_machine::Command::System(recovered));
    shard.index += 1;
    let entry = (LogIndex(shard.index), entry.finish(shard.now, 0));
    let applied = tercet_recorder::apply(&mut shard.host, &[entry], &shard.store).expect("rows");
    shard.store.commit(&applied.rows);
    assert!(shard.host.recovery().is_read_only);

    assert_eq!(
        shard.run(&Command::ReplaceInvitation { chat: CHAT, owner: SENDER, id: None }),
        Reply::Done
    );
    let chat = read::chat_in(&shard.store, shard.set, CHAT).expect("rows").expect("a chat");
    assert!(chat.invitation > shard.now.0);
    let targets: Vec<_> = shard.host.outbox_status().iter().map(|it| it.target.shard).collect();
    assert_eq!(targets, [1, 2].map(|set| SetId(set).packet_shard()));
    let records = shard.host.outbox_records(targets[0], usize::MAX, &shard.store).expect("rows");
    assert_eq!(Notice::from_bytes(&records[0].bytes), Ok(Notice::Recovered));
    shard.check();
}
