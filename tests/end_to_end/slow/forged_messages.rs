//! Forged messages in the queues of the payment app. An attacker with the permission to send there
//! can neither move money nor block a payment.
//!
//! A red packet is money that is split into shares, and a user claims a share by opening the
//! packet. The app's queues trigger the creation of a paid packet, the credit of a share to its
//! owner's account, and a packet's expiry. Amounts are in fen (1/100 yuan).

use std::time::Duration;

use bytes::Bytes;
use redpacket_client::phone::{NewPacket, PacketKind, PhoneClient, Session};
use redpacket_ledger::{LedgerRecord, ShareId};
use redpacket_packets::{AccountId, Credit, Fen, PacketId, UserId};
use tercet_client::{Client, NewMessage};
use tercet_machine::{Layout as _, ShardId, TimestampMs};
use tercet_tests::local::LocalCluster;
use tercet_wait::Wait;

use crate::fixtures::{id, in_set, phone_client, register};

const TIMEOUT: Duration = Duration::from_secs(60);
/// A credit whose message is gone is sent again after this delay, and any other after ten times as
/// long.
const RESEND_AFTER: Duration = Duration::from_secs(4);
const SENDER: u128 = 1;
const OWNER: u128 = in_set(1, 2);
const THIEF: u128 = 3;
const INITIAL_BALANCE_FEN: i64 = 50_000;
const SHARE_FEN: i64 = 20_000;

async fn balance(phone: &PhoneClient, session: &Session) -> i64 {
    phone.balance(session).await.expect("get the balance").balance_fen
}

/// Waits until the queue is empty. The app drops invalid messages.
async fn wait_until_empty(queue_client: &Client, queue: &str) {
    let wait = Wait::up_to(TIMEOUT).every(Duration::from_millis(100));
    loop {
        let counters = queue_client.get_queue(queue).await.expect("get the queue").counters;
        let counters = counters.expect("counters");
        if (counters.visible, counters.leased, counters.delayed) == (0, 0, 0) {
            return;
        }
        wait.sleep(format!("forged messages remain in {queue}: {counters:?}")).await;
    }
}

/// Forged messages about the packet's first share and its payment, by queue.
fn forged_messages(packet: PacketId) -> [(&'static str, Vec<Bytes>); 2] {
    let share = |packet: PacketId, share: u32| ShareId { packet, share }.to_bytes();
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
async fn forged_and_lost_messages_neither_move_nor_hold_back_money() {
    let cluster = LocalCluster::empty();
    let resend = format!("--app-flag=--resend-after-ms={}", RESEND_AFTER.as_millis());
    cluster.run_ok(&["dev", "up", "--app", &resend]);
    // Make all credits pass through the queue.
    cluster.run_ok(&["degrade", "set", "credits=queued"]);
    let phone = phone_client(&cluster);
    let queue_client = cluster.client().await;
    let sender = register(&phone, SENDER, INITIAL_BALANCE_FEN).await;
    let owner = register(&phone, OWNER, INITIAL_BALANCE_FEN).await;
    let thief = register(&phone, THIEF, INITIAL_BALANCE_FEN).await;
    let request = NewPacket {
        order: 0x500_u128.to_be_bytes(),
        kind: PacketKind::Direct,
        recipients: vec![owner.user],
        total_fen: SHARE_FEN,
        shares: 1,
        ..NewPacket::default()
    };
    let packet = phone.send(&sender, &request, "").await.expect("send").packet;
    let forged = forged_messages(PacketId::new(u128::from_be_bytes(packet)));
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
        (&sender, INITIAL_BALANCE_FEN - SHARE_FEN),
        (&owner, INITIAL_BALANCE_FEN),
        (&thief, INITIAL_BALANCE_FEN),
    ] {
        assert_eq!(balance(&phone, user).await, expected, "{user:?}, before the open");
    }
    phone.open(&owner, packet, "").await.expect("open the packet");
    send_forged().await;
    let wait = Wait::up_to(TIMEOUT).every(Duration::from_millis(100));
    while balance(&phone, &owner).await != INITIAL_BALANCE_FEN + SHARE_FEN {
        wait.sleep("the owner was not credited").await;
    }
    for (user, expected) in
        [(&sender, INITIAL_BALANCE_FEN - SHARE_FEN), (&thief, INITIAL_BALANCE_FEN)]
    {
        assert_eq!(balance(&phone, user).await, expected, "{user:?}, after the open");
    }

    // A recovery of either server can lose the message of a credit, as this purge does.
    let second = NewPacket { order: 0x600_u128.to_be_bytes(), ..request };
    let second = phone.send(&sender, &second, "").await.expect("send").packet;
    cluster.run_ok(&["queue", "pause", "credits-0"]);
    let wait = Wait::up_to(9 * RESEND_AFTER).every(Duration::from_millis(100));
    phone.open(&owner, second, "").await.expect("open the packet");
    cluster.run_ok(&["queue", "purge", "credits-0", "--yes"]);
    // The queue of a busy set is never empty.
    let later =
        NewMessage { body: "later".into(), delay_ms: Some(600_000), ..NewMessage::default() };
    queue_client.send("credits-0", vec![later]).await.expect("send");
    cluster.run_ok(&["queue", "resume", "credits-0"]);
    while balance(&phone, &owner).await != INITIAL_BALANCE_FEN + 2 * SHARE_FEN {
        wait.sleep("the lost credit was not sent again soon").await;
    }
    tokio::task::block_in_place(|| cluster.run_ok(&["audit", "--full"]));
}
