//! A call is charged with what it takes when decoded, for as long as it lasts.

use std::future::poll_fn;
use std::io::Write as _;
use std::net::TcpStream;

use bytes::Bytes;
use serde_json::json;
use tercet_proto::Message as _;
use tercet_proto::admin::v1::backups_client::BackupsClient;
use tercet_proto::admin::v1::{BackupRequest, PauseWritesRequest};
use tokio::task::block_in_place;
use tonic::Status;
use tonic::client::GrpcService as _;
use tonic::codegen::http;

use crate::codes::{BAD_ID, BAD_NAME, BODY_TOO_LARGE};
use crate::grpc_helpers::assert_refused;
use crate::http_api::hex_id;
use crate::node::{Node, start};
use crate::phone::{CHAT, refusal, register};

const LEDGER_SHARD: u32 = 1;
const PACKET_SHARD: u32 = 2;

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_message_that_would_decode_to_much_more_is_refused_before_it_is_decoded() {
    let (node, mut channel) = start(&[]).await;
    let before = node.peak_bytes();
    // An empty item has 2 bytes, and 32 when decoded. Encoding millions of them would block the
    // connection for longer than its keepalive allows, so the bytes of one are repeated.
    let item = BackupRequest { known: vec![Bytes::new()], ..BackupRequest::default() };
    let message = item.encode_to_vec().repeat(4 << 20);
    let length = u32::try_from(message.len()).expect("a message's length has 32 bits");
    let body = axum::body::Body::from([&[0][..], &length.to_be_bytes(), &message].concat());
    let call = http::Request::post(format!("http://{}/tercet.admin.v1.Backups/Backup", node.grpc))
        .header("content-type", "application/grpc")
        .body(tonic::body::Body::new(body))
        .expect("a request");
    poll_fn(|context| channel.poll_ready(context)).await.expect("the connection is open");
    let response = channel.call(call).await.expect("the connection stays open");
    let status = Status::from_header_map(response.headers()).expect("a status");
    assert_refused::<()>(Err(status), BODY_TOO_LARGE, "8 MiB");
    let growth = node.peak_bytes() - before;
    assert!(growth < 64 << 20, "{growth} bytes");
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn waiting_calls_of_a_user_count_towards_the_share_of_that_user_alone() {
    let (node, channel) = start(&["--open-registration"]).await;
    node.wait_until_ready();
    let phone = node.phone();
    let ann = register(&phone, 1, 100).await;
    let ben = register(&phone, 2, 100).await;
    // The calls wait at the ledger. A pause ends by itself, so it is renewed.
    let pause = PauseWritesRequest { shard: LEDGER_SHARD, timeout_ms: 10_000 };
    let mut operator = BackupsClient::new(channel);
    operator.pause_writes(pause).await.expect("paused");
    let renewal = tokio::spawn(async move {
        loop {
            let _ = operator.pause_writes(pause).await;
        }
    });
    // This call is never shed, and its id is refused before admission control. So it gets the
    // status 429 only if there is no memory for it.
    let large = json!({ "user": "2".repeat(65_000) });
    let post = |token| node.post("/api/pay-password", &large, Some(token));
    let mut calls = Vec::new();
    block_in_place(|| {
        node.wait_until("the user's share is used up", || {
            for _ in 0..8 {
                calls.push(begin_large_top_up(&node, &ann.token, calls.len() as u128 + 1));
            }
            post(&ann.token).status == 429
        });
        assert_eq!(
            post(&ben.token).status_and_code(),
            (400, BAD_ID),
            "another user's call is read"
        );
    });
    renewal.abort();
}

/// Sends a top-up of 60 kB for user 1, and reads no response. Unlike a send, it is not shed on a
/// busy machine.
fn begin_large_top_up(node: &Node, token: &str, id: u128) -> TcpStream {
    let body = json!({ "user": hex_id(1), "id": hex_id(id), "amount_fen": 1 });
    let body = format!("{body}{}", " ".repeat(60_000));
    let request = format!(
        "POST /api/top-up HTTP/1.1\r\nhost: localhost\r\nauthorization: Bearer {token}\r\n\
         content-type: application/json\r\ncontent-length: {}\r\n\r\n{body}",
        body.len()
    );
    let mut stream = TcpStream::connect(&node.http).expect("connect");
    // The node may close the connection of a body that it has no room for.
    let _ = stream.write_all(request.as_bytes());
    stream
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
    let phone = node.phone();
    let session = register(&phone, 1, 0).await;
    // A command that is proposed to this shard gets no reply.
    let pause = PauseWritesRequest { shard: PACKET_SHARD, timeout_ms: 10_000 };
    BackupsClient::new(channel).pause_writes(pause).await.expect("paused");
    let created = phone.create_chat(&session, CHAT.to_be_bytes(), &"x".repeat(60_000)).await;
    assert_eq!(refusal(created), Some(BAD_NAME));
}
