//! The directory is the packet shard that stores users, chats and chat members. The other packet
//! shards hold copies of the users. This test checks that a shard that lacks the copies gets them when
//! it needs them.

use std::collections::BTreeMap;
use std::time::Duration;

use redpacket_packets::read::GrabResult;
use redpacket_packets::{AccountId, Fen, OrderId, PacketTerms, PacketType, Refusal};
use tercet_machine::{FeatureLevel, ShardId};
use tercet_replica::{RaftNode, RaftNodeConfig, RaftTimers, ScrubSchedule, system_wall_clock};

use super::*;
use crate::packet::details::read_details;
use crate::packet::open::read_grab_linearizable;
use crate::shard::Shard;

const CHAT: ChatId = ChatId(9);
const OTHER_SHARD: ShardId = ShardId(102);

async fn start(data: &std::path::Path) -> (RaftNode, Arc<ShardMap>) {
    let replica = RaftNode::open(RaftNodeConfig {
        node: 1,
        data_dir: data.to_owned(),
        members: BTreeMap::from([(1, "127.0.0.1:1".to_owned())]),
        timers: RaftTimers::default(),
        linger: Duration::ZERO,
        wall: system_wall_clock(),
        max_feature_level: FeatureLevel::LATEST,
        scrub: ScrubSchedule::default(),
        zone: String::new(),
        shards_per_unit: 1,
        tls: None,
    });
    let replica = replica.expect("the replica opens");
    let ledger = replica.add_shard(ShardId(1)).await.expect("the shard opens");
    let ledger = vec![Arc::new(Shard::new(ledger, replica.recent_fsyncs()))];
    let mut packets = Vec::new();
    for id in [ShardId(101), OTHER_SHARD] {
        let shard = replica.add_shard(id).await.expect("the shard opens");
        packets.push(Arc::new(Shard::new(shard, replica.recent_fsyncs())));
    }
    replica.start_serving();
    (replica, Arc::new(ShardMap::new(ledger, packets)))
}

#[tokio::test]
async fn chat_members_can_send_see_and_grab_in_a_shard_that_lacks_their_copies() {
    let data = tempfile::tempdir().expect("a folder can be made");
    let (_replica, shards) = start(data.path()).await;
    let [owner, sender, opener, reader, stranger] = [1, 2, 3, 4, 5].map(UserId);
    let register =
        |user: UserId| Command::RegisterUser { user, account: AccountId(user.0), name: "n".into() };
    let mut commands = [owner, sender, opener, reader, stranger].map(register).to_vec();
    commands.push(Command::CreateChat { chat: CHAT, owner, name: "chat".into() });
    commands.extend([sender, opener, reader].map(|user| Command::JoinChat {
        chat: CHAT,
        user,
        invitation: 1,
    }));
    // Write to the directory only, so that the other shard has no copies.
    for command in &commands {
        propose(shards.directory(), command).await.expect("the directory accepts it");
    }

    let mut ids = (1..).map(|number| PacketId::new(number << 8));
    let packet = ids
        .find(|id| shards.packet_for(*id).raft.id() == OTHER_SHARD)
        .expect("some packet id maps to the other shard");
    let terms = Box::new(PacketTerms {
        order: OrderId(packet.bits()),
        sender,
        payer: AccountId(sender.0),
        kind: PacketType::GroupLucky { chat: CHAT },
        total: Fen(100),
        shares: 2,
        greeting: String::new(),
        cover: String::new(),
        passphrase: None,
        lifetime_ms: 3_600_000,
    });
    let (shard, create) = (
        shards.packet_for(packet),
        Command::CreatePacket { packet, terms, fence: 0, last_membership: u64::MAX },
    );
    assert_eq!(propose(shard, &create).await, Err(Refusal::UserUnknown.into()));
    repair_copies(&shards, shard, &[sender]).await.expect("the copies are repaired");
    let created = shard.propose(&create, COMMAND_TIMEOUT).await.expect("the shard replies").reply;
    assert!(matches!(created, Reply::Created { .. }), "{created:?}");

    let grabbed = read_grab_linearizable(&shards, packet, opener).await;
    assert!(matches!(grabbed, Ok((GrabResult::Available { shares: 2, .. }, _))), "{grabbed:?}");
    read_details(&shards, packet, reader).await.expect("a member sees the packet");
    let refused = read_grab_linearizable(&shards, packet, stranger).await;
    assert_eq!(refused, Ok((GrabResult::Refused(Refusal::NotRecipient), None)));
    assert_eq!(read_details(&shards, packet, stranger).await, Err(Refusal::NotRecipient.into()));
}
