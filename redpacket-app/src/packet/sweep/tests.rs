//! The sweep while the ledger shard of its set is down.

use std::collections::BTreeMap;
use std::time::Duration;

use futures::future::try_join_all;
use redpacket_packets::{
    Audience, Command, Fen, OpenPacket, OrderId, OrphanedPayment, PacketId, PacketTerms,
    PacketType, SetId, UserId,
};
use tempfile::TempDir;
use tercet_machine::{FeatureLevel, ShardId};
use tercet_replica::{RaftNode, RaftNodeConfig, RaftTimers, ScrubSchedule, system_wall_clock};
use tokio::net::TcpListener;
use tokio::time::timeout;

use super::*;
use crate::overload::LoadMonitor;
use crate::queues;
use crate::sets::{SetShards, Sets};
use crate::shard::{AppMachine, Shard};
use crate::tenpay::Tenpay;
use crate::tenpay::accounts::InitialLimits;

const SET: SetId = SetId(0);
/// If each of these refunds waited for its timeout, they would take four minutes.
const HANGING_REFUNDS: u128 = 1_000;
const DEADLINE: Duration = Duration::from_secs(60);

async fn open<M: AppMachine>(node: &RaftNode, shard: ShardId) -> Arc<Shard<M>> {
    let shard = node.add_shard(shard).await;
    Arc::new(Shard::new(shard.expect("the shard opens"), node.recent_fsyncs()))
}

/// One node. Its ledger shard commits nothing, because it is read-only.
async fn start(data: &TempDir) -> Arc<SetShards> {
    let node = RaftNode::open(RaftNodeConfig {
        node: 1,
        data_dir: data.path().to_owned(),
        members: BTreeMap::from([(1, "127.0.0.1:1".to_owned())]),
        timers: RaftTimers::default(),
        linger: Duration::ZERO,
        wall: system_wall_clock(),
        max_feature_level: FeatureLevel::LATEST,
        scrub: ScrubSchedule::default(),
        zone: String::new(),
        shards_per_unit: 1,
        has_follower_reads: true,
        tls: None,
    });
    let node = Arc::new(node.expect("the replica opens"));
    let marker = data.path().join(format!("READONLY-{}", SET.ledger_shard().0));
    std::fs::write(marker, "").expect("the file is written");
    let ledger = open(&node, SET.ledger_shard()).await;
    let packets = open(&node, SET.packet_shard()).await;
    let directory = open(&node, ShardId::DIRECTORY).await;
    Arc::new(SetShards {
        id: SET,
        ledger,
        packets,
        sets: Arc::new(Sets::new(node, directory)),
        is_given_up: Default::default(),
    })
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn refunds_that_hang_do_not_delay_credits() {
    let data = tempfile::tempdir().expect("a folder can be made");
    let shards = start(&data).await;
    let shard = &shards.packets;
    let run = async |command: Command| shard.propose(&command, DEADLINE).await;
    let (sender, user) = (UserId(1), UserId(2));
    for user in [sender, user] {
        let name = "somebody".to_owned();
        run(Command::RegisterUser { user, name }).await.expect("the shard serves");
    }
    let refund = |number: u128| {
        let (order, payer) = (OrderId(number << 8), sender.account());
        run(Command::RefundOrphanedPayment(OrphanedPayment {
            order,
            sender,
            payer,
            total: Fen(5),
            fence: 0,
        }))
    };
    let hanging = (1..=HANGING_REFUNDS).map(refund);
    try_join_all(hanging).await.expect("the shard serves");
    let first = shard.read_local(|state| sweep::pending_refunds(state.rows, None, SWEEP_BATCH));
    assert_eq!(first.expect("readable").len(), SWEEP_BATCH);

    let queue = TcpListener::bind("127.0.0.1:0").await.expect("a free port");
    let queue_address = queue.local_addr().expect("a bound address").to_string();
    let client = queues::connect(&[queue_address], None, None).expect("a valid address");
    let queues = Queues::new(client, SET);
    let tenpay = Tenpay::start(&shards, &queues, InitialLimits::default());
    let sweep = ClaimSweep {
        shard: Arc::clone(shard),
        queues,
        credit_status: tenpay.credit_status.clone(),
        credit_worker: Arc::new(CreditWorker::new(&tenpay, LoadMonitor::new())),
        refunds: PacketRefunds { ledger_writer: tenpay.ledger_writer.for_workers() },
        resend_after_ms: 1,
    };
    let (_stop, stopped) = watch::channel(false);
    tokio::spawn(sweep.run(stopped));

    // A claim that is made while the refunds hang.
    sleep(2 * SWEEP_EVERY).await;
    let order = OrderId((HANGING_REFUNDS + 1) << 8);
    let packet = PacketId::of_order(sender, order);
    let terms = Box::new(PacketTerms {
        order,
        reference: redpacket_packets::OrderId::default(),
        sender,
        payer: sender.account(),
        kind: PacketType::Direct { recipient: user },
        total: Fen(5),
        shares: 1,
        greeting: String::new(),
        cover: String::new(),
        passphrase: None,
        lifetime_ms: 3_600_000,
    });
    run(Command::CreatePacket { packet, terms, fence: 0, audience: Audience::default() })
        .await
        .expect("the shard serves");
    let open = OpenPacket {
        packet,
        user,
        membership: None,
        passphrase: None,
        name: "somebody".to_owned(),
    };
    run(Command::OpenPacket(open)).await.expect("the shard serves");
    timeout(DEADLINE, queue.accept()).await.expect("the credit is sent").expect("a connection");
}
