//! A call is charged with what it takes when decoded, for as long as it lasts.

use bytes::Bytes;
use redpacket_proto::packet::v1::red_packet_client::RedPacketClient;
use redpacket_proto::packet::v1::{
    BalanceRequest, CreateChatRequest, PacketKind, SendPacketRequest,
};
use serde_json::json;
use tercet_proto::admin::v1::backups_client::BackupsClient;
use tercet_proto::admin::v1::{BackupRequest, PauseWritesRequest};
use tercet_proto::outcome::{Outcome, outcome_of};
use tokio::task::JoinSet;

use crate::codes::{BAD_ID, BAD_NAME, BODY_TOO_LARGE};
use crate::grpc_helpers::{assert_refused, with_token};
use crate::http_api::hex_id;
use crate::node::{Node, WAIT_TIMEOUT, id, start};

const PACKET_SHARD: u32 = 2;

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_message_that_would_decode_to_much_more_is_refused_before_it_is_decoded() {
    let (node, channel) = start(&[]).await;
    let before = node.peak_bytes();
    // An empty item has 2 bytes, and 32 when decoded.
    let request =
        BackupRequest { shard: 1, known: vec![Bytes::new(); 4 << 20], ..BackupRequest::default() };
    assert_refused(BackupsClient::new(channel).backup(request).await, BODY_TOO_LARGE, "8 MiB");
    let growth = node.peak_bytes() - before;
    assert!(growth < 64 << 20, "{growth} bytes");
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn waiting_calls_of_a_user_count_towards_the_share_of_that_user_alone() {
    let (node, channel) = start(&["--open-registration"]).await;
    node.wait_until_ready();
    let [ann, ben] = [1, 2].map(|user| node.register(user, 100));
    let mut operator = BackupsClient::new(channel.clone());
    // The calls wait at the ledger for their payment.
    for shard in [1, 2] {
        operator
            .pause_writes(PauseWritesRequest { shard, timeout_ms: 10_000 })
            .await
            .expect("paused");
    }
    let mut calls = JoinSet::new();
    for order in 1..=80 {
        // Without a payment password this field is ignored.
        let request = SendPacketRequest {
            order: id(order << 8),
            sender: id(1),
            kind: PacketKind::Direct.into(),
            recipients: vec![id(2)],
            total_fen: 1,
            shares: 1,
            pay_password: "x".repeat(60_000),
            ..SendPacketRequest::default()
        };
        let (mut phone, ann) = (RedPacketClient::new(channel.clone()), ann.clone());
        calls.spawn(async move {
            loop {
                match phone.send_packet(with_token(&ann, request.clone())).await {
                    // On a busy machine, many sends at once are shed.
                    Err(status) if status.message().starts_with("overloaded") => {
                        tokio::time::sleep(std::time::Duration::from_millis(50)).await;
                    }
                    reply => return reply,
                }
            }
        });
    }
    let first = tokio::time::timeout(WAIT_TIMEOUT, calls.join_next()).await.expect("in time");
    let status = first.expect("a call").expect("no panic").expect_err("no call can complete");
    assert!(matches!(outcome_of(&status), Outcome::NotApplied(_)), "{status}");
    assert!(status.message().contains("too many request bytes"), "{status}");
    let request = BalanceRequest { user: Bytes::from(vec![2; 65_000]) };
    let balance = RedPacketClient::new(channel).balance(with_token(&ben, request)).await;
    assert_refused(balance, BAD_ID, "the call of another user is read");
}

#[test]
fn a_json_body_is_charged_with_its_decoded_size() {
    let node = Node::start(&["--open-registration"]);
    let token = node.register(1, 0);
    let post = |credential| {
        let body = json!({ "user": hex_id(1), "session": "others", "credential": credential });
        node.post("/api/sign-out", &body, Some(&token)).status
    };
    assert_eq!(post(json!("x".repeat(60_000))), 200);
    assert_eq!(post(json!(vec![json!({ "a": 0 }); 7_500])), 429);
}

#[tokio::test]
async fn an_oversized_command_never_reaches_the_log() {
    let (node, channel) = start(&["--open-registration"]).await;
    node.wait_until_ready();
    node.register(1, 0);
    // A command that is proposed to this shard gets no reply.
    let pause = PauseWritesRequest { shard: PACKET_SHARD, timeout_ms: 10_000 };
    BackupsClient::new(channel.clone()).pause_writes(pause).await.expect("paused");
    let request = CreateChatRequest { chat: id(9), name: "x".repeat(60_000), owner: id(1) };
    assert_refused(RedPacketClient::new(channel).create_chat(request).await, BAD_NAME, "a name");
}
