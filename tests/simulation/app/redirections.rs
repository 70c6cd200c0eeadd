//! A wallet cannot take a share, and an operator books it to another account. One node misses all
//! that, and then learns of the packet long before it learns of the booking.
//!
//! Invariant: no node says that the share has arrived, and in the end each says where it went.
//!
//! In a second scenario the wallet gets room instead, and the share arrives without an operator.

use std::rc::Rc;
use std::time::Duration;

use bytes::Bytes;
use redpacket_client::Id;
use redpacket_client::phone::{CreditState, NewPacket, PacketKind, Session};
use redpacket_packets::{SetId, UserId};
use redpacket_proto::ledger::v1::ledger_client::LedgerClient;
use redpacket_proto::ledger::v1::{
    BatchRequest, BatchTransfer, FundRequest, ListSuspenseItemsRequest, RestrictAccountRequest,
    RetrySuspenseItemRequest, TransferRequest,
};
use tokio::time::{Instant, sleep};
use tonic::transport::Channel;

use super::packet_workload::{phone_client, register};
use super::plan::Plan;
use crate::harness::admin::channel;
use crate::harness::cluster::Cluster;
use crate::harness::nemesis::{Fault, Links};
use crate::harness::seeds::assert_holds;
use crate::harness::server::Server;
use crate::harness::world::{Report, Summary, run_world};

const SET: SetId = SetId(0);
const SENDER: UserId = UserId(1);
const RECIPIENT: UserId = UserId(2);
const LAGGING_NODE: u64 = 3;
/// The ledger's entries before the share. They need seconds on a throttled link.
const BATCHES: usize = 40;
const TRANSFERS_PER_BATCH: usize = 100;
/// Time for an election, or for a sweep.
const SETTLING_TIME: Duration = Duration::from_secs(5);
const CATCH_UP_TIMEOUT: Duration = Duration::from_secs(30);

fn bytes(id: u128) -> Bytes {
    Bytes::copy_from_slice(&id.to_be_bytes())
}

struct Scenario {
    cluster: Rc<Cluster>,
    ledger: LedgerClient<Channel>,
    sender: Session,
    recipient: Session,
}

impl Scenario {
    /// Registers both users. The sender has money, and the recipient's wallet takes none.
    async fn start(cluster: Rc<Cluster>) -> Self {
        cluster.wait_until_healthy().await.expect("a start without faults");
        let phone = phone_client([1]);
        let sender = register(&phone, SENDER).await.expect("a registration");
        let recipient = register(&phone, RECIPIENT).await.expect("a registration");
        let ledger = LedgerClient::new(channel(Server::App.grpc_address(1)));
        let mut scenario = Self { cluster, ledger, sender, recipient };
        let id = scenario.next_id();
        let fund = FundRequest { id, account: bytes(SENDER.0), amount_fen: 100, currency: 0 };
        scenario.ledger.fund(fund).await.expect("a funding");
        let account = bytes(RECIPIENT.0);
        let restrict = RestrictAccountRequest {
            account,
            ceiling_fen: Some(1),
            frozen: None,
            ..Default::default()
        };
        scenario.ledger.restrict_account(restrict).await.expect("a restriction");
        scenario
    }

    fn next_id(&self) -> Bytes {
        bytes(self.cluster.world.next_number().into())
    }

    /// Makes the ledger's log long. The ledger refuses these transfers, and stores that.
    async fn fill_ledger(&mut self) {
        for _ in 0..BATCHES {
            let transfers = (0..TRANSFERS_PER_BATCH).map(|_| {
                let transfer = TransferRequest {
                    id: self.next_id(),
                    debit: bytes(RECIPIENT.0),
                    credit: bytes(SENDER.0),
                    amount_fen: 1,
                    ..TransferRequest::default()
                };
                BatchTransfer { transfer: Some(transfer), linked: false }
            });
            let batch = BatchRequest { transfers: transfers.collect(), ..BatchRequest::default() };
            self.ledger.batch(batch).await.expect("a batch");
        }
    }

    /// Lets the recipient open a packet.
    async fn suspend_share(&self) -> Id {
        let packet = NewPacket {
            order: 0x500_u128.to_be_bytes(),
            kind: PacketKind::Direct,
            recipients: vec![RECIPIENT.0.to_be_bytes()],
            total_fen: 10,
            shares: 1,
            ..NewPacket::default()
        };
        let phone = phone_client([1, 2]);
        let packet = phone.send(&self.sender, &packet, "").await.expect("a send").packet;
        phone.open(&self.recipient, packet, "").await.expect("an open");
        sleep(SETTLING_TIME).await;
        packet
    }

    /// Books a suspended share to the sender.
    async fn redirect_share(&mut self) -> Id {
        let packet = self.suspend_share().await;
        let shard = SET.ledger_shard().0;
        let list = ListSuspenseItemsRequest { shard, after: 0, limit: 0 };
        let items = self.ledger.list_suspense_items(list).await.expect("a list").into_inner().items;
        let retry = RetrySuspenseItemRequest {
            id: self.next_id(),
            shard,
            number: items[0].number,
            account: bytes(SENDER.0),
        };
        self.ledger.retry_suspense_item(retry).await.expect("a booking");
        sleep(SETTLING_TIME).await;
        packet
    }

    /// Repeats the open at a node, until that says where the share went.
    async fn check_opens(&self, node: u64, packet: Id) {
        let world = &self.cluster.world;
        let phone = phone_client([node]);
        let deadline = Instant::now() + CATCH_UP_TIMEOUT;
        while Instant::now() < deadline {
            match phone.open(&self.recipient, packet, "").await.map(|claim| claim.credit) {
                Ok(CreditState::Redirected) => return,
                Ok(CreditState::Arrived) => {
                    return world.report(format!("arrival: node {node} denies the redirection"));
                }
                _ => sleep(Duration::from_millis(20)).await,
            }
        }
        world.report(format!("progress: node {node} does not tell of the redirection"));
    }

    /// Each node is cut off in turn while the share waits, so the ledger changes its leader.
    async fn make_room(mut self) {
        self.suspend_share().await;
        for node in 1..=3 {
            let others = (1..=3).filter(|other| *other != node).collect();
            self.cluster.inject(Fault::Links(Links::cut(vec![node], others)));
            sleep(SETTLING_TIME).await;
            self.cluster.heal_all();
        }
        sleep(SETTLING_TIME).await;

        let restrict = RestrictAccountRequest {
            account: bytes(RECIPIENT.0),
            ceiling_fen: Some(100),
            frozen: None,
            ..Default::default()
        };
        self.ledger.restrict_account(restrict).await.expect("a higher limit");
        sleep(CATCH_UP_TIMEOUT).await;

        let balance = phone_client([1, 2, 3]).balance(&self.recipient).await.expect("a wallet");
        if balance.balance_fen != 10 {
            self.cluster.world.report(format!("progress: a wallet with room has {balance:?}"));
        }
    }

    async fn redirect(mut self) {
        self.cluster.inject(Fault::Links(Links::cut(vec![LAGGING_NODE], vec![1, 2])));
        sleep(SETTLING_TIME).await;
        self.fill_ledger().await;
        let packet = self.redirect_share().await;
        self.cluster.heal_all();
        self.cluster.inject(Fault::Links(Links::throttled(vec![LAGGING_NODE], vec![1, 2])));
        for node in [LAGGING_NODE, 1, 2] {
            self.check_opens(node, packet).await;
        }
    }
}

fn run_scenario(seed: u64, run: impl AsyncFnOnce(Scenario) + Send + 'static) -> Report {
    run_world(seed, String::new(), async move |world| {
        let plan = Plan::quiet(seed);
        let _queue = Cluster::start(&world, plan.queue);
        run(Scenario::start(Cluster::start(&world, plan.app)).await).await;
        Summary::default()
    })
}

#[test]
fn a_node_that_lags_does_not_say_that_a_redirected_share_has_arrived() {
    assert_holds(2, |seed| run_scenario(seed, Scenario::redirect));
}

#[test]
fn a_share_arrives_once_when_its_wallet_has_room() {
    assert_holds(1, |seed| run_scenario(seed, Scenario::make_room));
}
