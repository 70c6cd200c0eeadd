//! Forged messages in the queues of the payment app. An attacker with the permission to send there
//! can neither move money nor block a payment.
//!
//! A red packet is money that is split into shares, and a user claims a share by opening the
//! packet. The app's queues trigger the creation of a paid packet, the credit of a share to its
//! owner's account, and a packet's expiry. Amounts are in fen (1/100 yuan).

use std::time::{Duration, Instant};

use bytes::Bytes;
use redpacket_ledger::{LedgerRecord, ShareId};
use redpacket_packets::{AccountId, Credit, Fen, PacketId, UserId};
use redpacket_proto::packet::v1::red_packet_client::RedPacketClient;
use redpacket_proto::packet::v1::{
    BalanceRequest, OpenRequest, PacketKind, RegisterUserRequest, SendPacketRequest,
};
use tercet_client::{Client, NewMessage};
use tercet_machine::{Layout as _, ShardId, TimestampMs};
use tercet_tests::local::LocalCluster;
use tonic::transport::{Channel, Endpoint};

use crate::fixtures::{id, in_set};

const TIMEOUT: Duration = Duration::from_secs(60);
const SENDER: u128 = 1;
const OWNER: u128 = in_set(1, 2);
const THIEF: u128 = 3;
const INITIAL_BALANCE_FEN: i64 = 50_000;
const SHARE_FEN: i64 = 20_000;

async fn balance(phone: &mut RedPacketClient<Channel>, user: u128) -> i64 {
    phone
        .balance(BalanceRequest { user: id(user) })
        .await
        .expect("get the balance")
        .into_inner()
        .balance_fen
}

/// Waits until the queue is empty. The app drops invalid messages.
async fn wait_until_empty(queue_client: &Client, queue: &str) {
    let deadline = Instant::now() + TIMEOUT;
    loop {
        let counters = queue_client.get_queue(queue).await.expect("get the queue").counters;
        let counters = counters.expect("counters");
        if (counters.visible, counters.leased, counters.delayed) == (0, 0, 0) {
            return;
        }
        assert!(Instant::now() < deadline, "forged messages remain in {queue}: {counters:?}");
        tokio::time::sleep(Duration::from_millis(100)).await;
    }
}

/// Forged messages about the packet's first share and its payment, by queue.
fn forged_messages(packet: PacketId) -> [(&'static str, Vec<Bytes>); 2] {
    let share = |packet: PacketId, share: u32| {
        ShareId { packet: redpacket_ledger::PacketId(packet.bits()), share }.to_bytes()
    };
    // A complete credit of the owner's share, with the thief as payee.
    let stolen_credit = Credit {
        packet,
        share: 1,
        fen: Fen(SHARE_FEN),
        claimed: TimestampMs(1),
        payer: AccountId(SENDER),
        user: UserId(THIEF),
    };
    let unknown_packet = PacketId::new(0x7700);
    let payment_record = |shard: u32, packet: PacketId| {
        let packet = redpacket_ledger::PacketId(packet.bits());
        LedgerRecord::PacketPaid { shard: ShardId(shard), packet }.to_bytes()
    };
    // A payment record followed by invalid terms. It must not cause a refund of a live packet.
    let invalid_terms = Bytes::from([payment_record(1, packet).as_ref(), &[0; 64]].concat());
    [
        (
            "credits-0",
            vec![
                share(packet, 1),
                bilrost::Message::encode_to_bytes(&stolen_credit),
                share(packet, 70_000),
                share(unknown_packet, 1),
                share(PacketId::new(in_set(1, 0x500)), 1),
                share(PacketId::new(in_set(9, 0x500)), 1),
                id(5),
            ],
        ),
        (
            "packet-paid-0",
            vec![
                payment_record(1, packet),
                payment_record(2, packet),
                payment_record(3, packet),
                payment_record(9, packet),
                payment_record(1, unknown_packet),
                invalid_terms,
                id(5),
            ],
        ),
    ]
}

#[tokio::test(flavor = "multi_thread")]
async fn forged_messages_move_no_money_and_are_dropped() {
    let cluster = LocalCluster::start_with_app();
    // Make all credits pass through the queue.
    cluster.run_ok(&["degrade", "set", "credits=queued"]);
    let file = cluster.cluster_file();
    let address = format!("http://{}", file["app"][0]["grpc"].as_str().expect("address"));
    let channel = Endpoint::try_from(address).expect("address").connect_lazy();
    let mut phone = RedPacketClient::new(channel);
    let queue_client = cluster.client().await;
    for user in [SENDER, OWNER, THIEF] {
        let name = format!("user {user}");
        let request = RegisterUserRequest { user: id(user), name, fund_fen: INITIAL_BALANCE_FEN };
        phone.register_user(request).await.expect("register");
    }
    let packet = SendPacketRequest {
        order: id(0x500),
        sender: id(SENDER),
        kind: PacketKind::Direct.into(),
        recipients: vec![id(OWNER)],
        total_fen: SHARE_FEN,
        shares: 1,
        ..SendPacketRequest::default()
    };
    let packet = phone.send_packet(packet).await.expect("send").into_inner().packet;
    let forged = forged_messages(PacketId::from_bytes(&packet).expect("an id"));
    let send_forged = async || {
        for (queue, bodies) in &forged {
            let message = |body: &Bytes| NewMessage { body: body.clone(), ..NewMessage::default() };
            queue_client.send(queue, bodies.iter().map(message).collect()).await.expect("send");
        }
        wait_until_empty(&queue_client, "credits-0").await;
        wait_until_empty(&queue_client, "packet-paid-0").await;
    };

    send_forged().await;
    for (user, expected) in [
        (SENDER, INITIAL_BALANCE_FEN - SHARE_FEN),
        (OWNER, INITIAL_BALANCE_FEN),
        (THIEF, INITIAL_BALANCE_FEN),
    ] {
        assert_eq!(balance(&mut phone, user).await, expected, "user {user}, before the open");
    }
    let open = OpenRequest { user: id(OWNER), packet, passphrase: String::new() };
    phone.open(open).await.expect("open the packet");
    send_forged().await;
    let deadline = Instant::now() + TIMEOUT;
    while balance(&mut phone, OWNER).await != INITIAL_BALANCE_FEN + SHARE_FEN {
        assert!(Instant::now() < deadline, "the owner was not credited");
        tokio::time::sleep(Duration::from_millis(100)).await;
    }
    for (user, expected) in
        [(SENDER, INITIAL_BALANCE_FEN - SHARE_FEN), (THIEF, INITIAL_BALANCE_FEN)]
    {
        assert_eq!(balance(&mut phone, user).await, expected, "user {user}, after the open");
    }
    tokio::task::block_in_place(|| cluster.run_ok(&["audit", "--full"]));
}
