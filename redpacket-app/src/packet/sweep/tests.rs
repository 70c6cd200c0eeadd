//! The sweep while one ledger shard is down.

use std::collections::BTreeMap;
use std::time::Duration;

use futures::future::try_join_all;
use redpacket_packets::{
    AccountId, Command, Fen, OpenPacket, OrderId, OrphanedPayment, PacketId, PacketTerms,
    PacketType, UserId,
};
use tempfile::TempDir;
use tercet_machine::{FeatureLevel, ShardId};
use tercet_replica::{RaftNode, RaftNodeConfig, RaftTimers, ScrubSchedule, system_wall_clock};
use tokio::net::TcpListener;
use tokio::time::timeout;

use super::*;
use crate::shard::{AppMachine, Shard};
use crate::shard_map::ShardMap;
use crate::tenpay::ledger_writer::{LedgerWriter, ledger_account};

const DOWN: ShardId = ShardId(1);
const HEALTHY: ShardId = ShardId(2);
/// If each of these refunds waited for its timeout, they would take four minutes.
const HANGING_REFUNDS: u128 = 1_000;
const DEADLINE: Duration = Duration::from_secs(60);

async fn open<M: AppMachine>(node: &RaftNode, shard: ShardId) -> Arc<Shard<M>> {
    let shard = node.add_shard(shard).await;
    Arc::new(Shard::new(shard.expect("the shard opens"), node.recent_fsyncs()))
}

/// One node. The shard [`DOWN`] commits nothing, because it is read-only.
async fn start(data: &TempDir) -> (RaftNode, Arc<ShardMap>) {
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
        tls: None,
    });
    let node = node.expect("the replica opens");
    let marker = data.path().join(format!("READONLY-{}", DOWN.0));
    std::fs::write(marker, "").expect("the file is written");
    let ledger = vec![open(&node, DOWN).await, open(&node, HEALTHY).await];
    let packets = vec![open(&node, ShardId(101)).await];
    (node, Arc::new(ShardMap::new(ledger, packets)))
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn refunds_that_hang_delay_neither_credits_nor_the_refunds_of_other_shards() {
    let data = tempfile::tempdir().expect("a folder can be made");
    let (_node, shards) = start(&data).await;
    let shard = shards.directory();
    let run = async |command: Command| shard.propose(&command, DEADLINE).await;
    let [unlucky, lucky] = [DOWN, HEALTHY].map(|shard_id| {
        let is_in_shard =
            |id: &u128| shards.ledger_shard(ledger_account(AccountId(*id))) == shard_id;
        (1..1_000).find(is_in_shard).expect("each shard has accounts")
    });
    for id in [unlucky, lucky] {
        let (user, account, name) = (UserId(id), AccountId(id), "somebody".to_owned());
        run(Command::RegisterUser { user, account, name }).await.expect("the shard serves");
    }
    let refund = |number: u128, id| {
        let (order, sender, payer) = (OrderId(number << 8), UserId(id), AccountId(id));
        run(Command::RefundOrphanedPayment(OrphanedPayment {
            order,
            sender,
            payer,
            total: Fen(5),
            fence: 0,
        }))
    };
    let hanging = (1..=HANGING_REFUNDS).map(|number| refund(number, unlucky));
    try_join_all(hanging).await.expect("the shard serves");
    refund(HANGING_REFUNDS + 1, lucky).await.expect("the shard serves");
    let first = shard.read_local(|state| sweep::pending_refunds(state.rows, None, SWEEP_BATCH));
    assert_eq!(first.expect("readable").len(), SWEEP_BATCH);

    let queue = TcpListener::bind("127.0.0.1:0").await.expect("a free port");
    let queue_address = queue.local_addr().expect("a bound address").to_string();
    let healthy = shards.ledger_by_shard(HEALTHY).expect("the shard exists");
    let tick = redpacket_ledger::LedgerMachine::time_command();
    let idle_index = healthy.propose(&tick, DEADLINE).await.expect("it serves").commit.index;
    let ledger_writer = LedgerWriter::start(Arc::clone(&shards)).for_workers();
    let sweep = ClaimSweep {
        shard: Arc::clone(shard),
        queues: Queues::new(&[queue_address], None, None).expect("a valid address"),
        credit_status: CreditStatusUpdater::start(Arc::clone(&shards)),
        refunds: PacketRefunds { ledger_writer },
        resend_after_ms: 1,
    };
    let (_stop, stopped) = watch::channel(false);
    tokio::spawn(sweep.run(stopped));

    // A claim that is made while the refunds hang.
    sleep(2 * SWEEP_EVERY).await;
    let order = OrderId((HANGING_REFUNDS + 2) << 8);
    let (packet, user) = (PacketId::of_order(order), UserId(unlucky));
    let terms = Box::new(PacketTerms {
        order,
        sender: UserId(lucky),
        payer: AccountId(lucky),
        kind: PacketType::Direct { recipient: user },
        total: Fen(5),
        shares: 1,
        greeting: String::new(),
        cover: String::new(),
        passphrase: None,
        lifetime_ms: 3_600_000,
    });
    run(Command::CreatePacket { packet, terms, fence: 0, last_membership: 0 })
        .await
        .expect("the shard serves");
    let open = OpenPacket { packet, user, membership: None, passphrase: None };
    run(Command::OpenPacket(open)).await.expect("the shard serves");
    timeout(DEADLINE, queue.accept()).await.expect("the credit is sent").expect("a connection");

    // Each sweep sends the last refund again, because the ledger does not know its payment. Several
    // are awaited, since the shard also writes a few entries of its own.
    let mut applied = healthy.raft.applied_index();
    let refunded = timeout(DEADLINE, applied.wait_for(|index| *index > idle_index + 2)).await;
    assert!(refunded.is_ok(), "the last refund does not reach its ledger shard");
}
