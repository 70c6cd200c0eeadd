//! Invalid requests to each API: every request is refused with the expected error code, and moves
//! no money.

use redpacket_client::phone::{NewPacket, PacketOrderState};
use redpacket_proto::ledger::v1::ledger_client::LedgerClient;
use redpacket_proto::ledger::v1::{CloseAccountRequest, GetAccountRequest, TransferRequest};
use redpacket_proto::pay::v1::merchants_client::MerchantsClient;
use redpacket_proto::pay::v1::{
    CloseOrderRequest, PlaceOrderRequest, RefundOrderRequest, RegisterMerchantRequest,
};
use serde_json::{Value, json};
use tonic::Request;
use tonic::transport::Channel;

use crate::codes::{
    ACCOUNT_UNKNOWN, AMOUNT_NOT_POSITIVE, AMOUNT_TOO_LARGE, BAD_FIELD, BAD_FORM, BAD_ID, BAD_KIND,
    BAD_TOKEN, BODY_TOO_LARGE, CODE_RESERVED, DEBIT_CLOSED, DEBIT_UNKNOWN, GREETING_TOO_LONG,
    ID_REUSED, INSUFFICIENT_FUNDS, MERCHANT_DIFFERS, NOT_RECIPIENT, ORDER_CLOSED, ORDER_UNKNOWN,
    ORDER_UNPAID, PACKET_EXPIRED, PACKET_PASSPHRASE_WRONG, PACKET_UNKNOWN, PAY_PASSWORD_COMMON,
    PAY_PASSWORD_MISSING, PAY_PASSWORD_WEAK, PAY_PASSWORD_WRONG, SAME_ACCOUNT, SHARE_ABOVE_LIMIT,
    SHARE_BELOW_ONE_FEN, TOO_MANY_SHARES, USER_UNKNOWN, from_ledger,
};
use crate::grpc_helpers::{OTHER_SET, assert_audit_passes, assert_refused, with_token};
use crate::http_api::hex_id;
use crate::node::{Node, id, start};
use crate::phone::{
    CHAT, acting_for, balance_fen, create_chat, direct_packet, lucky_packet, packet_of, phone_id,
    refusal, register,
};

const SENDER: u128 = 1;
const RECIPIENT: u128 = OTHER_SET + 2;
const STRANGER: u128 = 3;
/// A user with a closed account.
const CLOSED_USER: u128 = 4;
/// The packets of the fixture. The recipient has opened one of the two shares of `HALF_OPENED`.
/// `FOR_STRANGER` is a direct packet to the stranger, and `WITH_PASSPHRASE` needs a passphrase.
const HALF_OPENED: u128 = 0x500;
const EXPIRED: u128 = 0x600;
const FOR_STRANGER: u128 = 0x700;
const WITH_PASSPHRASE: u128 = 0x800;
/// The total amount of the four packets.
const SENT_FEN: i64 = 400;

/// Creates the users, a chat and the four packets. Returns the sender's token, and the amount of
/// the share that the recipient has opened.
async fn fixture(node: &Node, channel: &Channel) -> (String, i64) {
    let phone = node.phone();
    for user in [CLOSED_USER, STRANGER, RECIPIENT] {
        register(&phone, user, 0).await;
    }
    let sender = register(&phone, SENDER, 10_000).await;
    create_chat(&phone, SENDER, &[RECIPIENT, CLOSED_USER]).await;
    for packet in [
        lucky_packet(HALF_OPENED, 100, 2),
        NewPacket { lifetime_ms: 1, ..lucky_packet(EXPIRED, 100, 2) },
        direct_packet(FOR_STRANGER, STRANGER, 100),
        NewPacket { passphrase: "year".to_owned(), ..lucky_packet(WITH_PASSPHRASE, 100, 2) },
    ] {
        phone.send(&sender, &packet, "").await.expect("sent");
    }
    let share =
        phone.open(&acting_for(RECIPIENT), packet_of(SENDER, HALF_OPENED).to_be_bytes(), "").await;
    let share_fen = share.expect("opened").fen;
    let close = CloseAccountRequest { account: id(CLOSED_USER) };
    LedgerClient::new(channel.clone()).close_account(close).await.expect("closed");
    (sender.token, share_fen)
}

/// Checks all balances. Only the expired packet may have been refunded.
async fn assert_unchanged(node: &Node, channel: &Channel, share_fen: i64) {
    let phone = node.phone();
    for (user, min_fen, max_fen) in [
        (SENDER, 10_000 - SENT_FEN, 10_100 - SENT_FEN),
        (RECIPIENT, share_fen, share_fen),
        (STRANGER, 0, 0),
    ] {
        let balance_fen = balance_fen(&phone, user).await;
        assert!((min_fen..=max_fen).contains(&balance_fen), "user {user} has {balance_fen}");
    }
    let audit = assert_audit_passes(channel.clone()).await;
    assert_eq!(audit.packets, 4, "no further packet was created");
}

/// The body of a request to open or grab a packet.
fn open_body(user: u128, packet: u128, passphrase: &str) -> Value {
    json!({ "user": hex_id(user), "packet": hex_id(packet_of(SENDER, packet)), "passphrase": passphrase })
}

/// The body of a request to send a valid packet, with the members of `change` replaced.
fn send_body(change: &Value) -> Value {
    let mut body = json!({
        "user": hex_id(SENDER), "order": hex_id(0x900), "kind": "lucky", "chat": hex_id(CHAT),
        "total_fen": 100, "shares": 2,
    });
    for (name, value) in change.as_object().into_iter().flatten() {
        body[name] = value.clone();
    }
    body
}

/// A name, the path, the body, and the expected HTTP status and error code.
type InvalidRequest = (&'static str, &'static str, Value, u16, u16);

fn invalid_opens() -> Vec<InvalidRequest> {
    let table = [
        ("a packet for another user", RECIPIENT, FOR_STRANGER, "", 403, NOT_RECIPIENT),
        ("an expired packet", RECIPIENT, EXPIRED, "", 409, PACKET_EXPIRED),
        ("a wrong passphrase", RECIPIENT, WITH_PASSPHRASE, "guess", 403, PACKET_PASSPHRASE_WRONG),
        ("no passphrase", RECIPIENT, WITH_PASSPHRASE, "", 403, PACKET_PASSPHRASE_WRONG),
        ("a user outside the chat", STRANGER, HALF_OPENED, "", 403, NOT_RECIPIENT),
        ("an unknown user", 77, HALF_OPENED, "", 404, USER_UNKNOWN),
        ("an unknown packet", RECIPIENT, 0xabc00, "", 404, PACKET_UNKNOWN),
    ];
    let mut requests = Vec::from(table.map(|(what, user, packet, passphrase, status, code)| {
        (what, "/api/open", open_body(user, packet, passphrase), status, code)
    }));
    let foreign = open_body(RECIPIENT, FOR_STRANGER, "");
    requests.push(("a packet for another user", "/api/grab", foreign, 403, NOT_RECIPIENT));
    requests.push(("a body that is not an object", "/api/open", json!([1]), 400, BAD_FORM));
    requests
}

fn invalid_sends() -> Vec<InvalidRequest> {
    let table = [
        (
            "a closed account",
            json!({ "user": hex_id(CLOSED_USER) }),
            409,
            from_ledger(DEBIT_CLOSED),
        ),
        (
            "an order id with another amount",
            json!({ "order": hex_id(HALF_OPENED), "total_fen": 101 }),
            409,
            from_ledger(ID_REUSED),
        ),
        ("no order id", json!({ "order": "" }), 400, BAD_ID),
        ("an id of eight bytes", json!({ "order": "0000000000000900" }), 400, BAD_ID),
        ("a share below one fen", json!({ "total_fen": 1 }), 400, SHARE_BELOW_ONE_FEN),
        ("a share above the limit", json!({ "total_fen": 40_001 }), 400, SHARE_ABOVE_LIMIT),
        ("too many shares", json!({ "shares": 101 }), 400, TOO_MANY_SHARES),
        ("a number of shares that is out of range", json!({ "shares": u32::MAX }), 400, BAD_FIELD),
        ("an unknown kind of packet", json!({ "kind": "loud" }), 400, BAD_KIND),
        ("a direct packet without a recipient", json!({ "kind": "direct" }), 400, BAD_KIND),
        ("a long greeting", json!({ "greeting": "g".repeat(1 << 15) }), 400, GREETING_TOO_LONG),
        ("an oversized body", json!({ "greeting": "long".repeat(50_000) }), 413, BODY_TOO_LARGE),
    ];
    Vec::from(
        table.map(|(what, change, status, code)| {
            (what, "/api/send", send_body(&change), status, code)
        }),
    )
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn invalid_http_requests_are_refused_without_effect() {
    let (node, channel) = start(&["--open-registration"]).await;
    let (token, share_fen) = fixture(&node, &channel).await;
    for (what, path, body, status, code) in [invalid_opens(), invalid_sends()].concat() {
        let answer = node.post(path, &body, None);
        assert_eq!(answer.status_and_code(), (status, code), "{what}: {answer:?}");
        assert_eq!(answer.body["outcome"], "refused", "{what}");
    }
    assert_eq!(
        node.request("POST", "/api/send", "{\"user\":", &[]).status_and_code(),
        (400, BAD_FORM),
        "broken JSON"
    );
    for forged in ["forged", &token[1..], token.as_str()] {
        for path in ["/api/grab", "/api/open"] {
            let answer = node.post(path, &open_body(RECIPIENT, HALF_OPENED, ""), Some(forged));
            assert_eq!(answer.status_and_code(), (401, BAD_TOKEN), "{path}: {forged}");
        }
    }
    // Only the payer sees a payment.
    for (user, expected) in [
        (SENDER, PacketOrderState::Sent),
        (RECIPIENT, PacketOrderState::Absent),
        (STRANGER, PacketOrderState::Absent),
    ] {
        let order = node.phone().order(&acting_for(user), HALF_OPENED.to_be_bytes()).await;
        assert_eq!(order.expect("a reply").state, expected, "user {user}");
    }
    let repeated = node.post("/api/open", &open_body(RECIPIENT, HALF_OPENED, ""), None);
    assert_eq!(
        repeated.body["claim"]["fen"].as_i64(),
        Some(share_fen),
        "a repeated open returns the same share"
    );
    assert_unchanged(&node, &channel, share_fen).await;
}

#[tokio::test]
async fn invalid_ledger_requests_are_refused_without_effect() {
    let (node, channel) = start(&["--open-registration"]).await;
    let (_, share_fen) = fixture(&node, &channel).await;
    let mut ledger_client = LedgerClient::new(channel.clone());
    let pay = |number: u128, debit: u128, credit: u128, amount_fen: i64| TransferRequest {
        id: id(number),
        debit: id(debit),
        credit: id(credit),
        amount_fen,
        ..TransferRequest::default()
    };
    let table = [
        (
            "an id of eight bytes",
            TransferRequest { id: id(1).slice(..8), ..pay(1, SENDER, RECIPIENT, 5) },
            BAD_ID,
        ),
        ("an amount of zero", pay(1, SENDER, RECIPIENT, 0), AMOUNT_NOT_POSITIVE),
        ("a negative amount", pay(1, SENDER, RECIPIENT, -5), AMOUNT_NOT_POSITIVE),
        ("an amount above the maximum", pay(1, SENDER, RECIPIENT, i64::MAX), AMOUNT_TOO_LARGE),
        ("to itself", pay(1, SENDER, SENDER, 5), SAME_ACCOUNT),
        ("from an unknown account", pay(70, 77, RECIPIENT, 5), DEBIT_UNKNOWN),
        ("from a closed account", pay(71, CLOSED_USER, RECIPIENT, 5), DEBIT_CLOSED),
        ("more than the balance", pay(1, SENDER, RECIPIENT, 1_000_000), INSUFFICIENT_FUNDS),
        (
            "a code that is reserved for the ledger",
            TransferRequest { code: 0xff01, ..pay(2, SENDER, RECIPIENT, 5) },
            CODE_RESERVED,
        ),
    ];
    for (what, transfer, number) in table {
        assert_refused(ledger_client.transfer(transfer).await, number, what);
    }
    let unknown = GetAccountRequest { account: id(77), max_stale_ms: 0 };
    assert_refused(ledger_client.get_account(unknown).await, ACCOUNT_UNKNOWN, "an unknown account");
    let too_stale = GetAccountRequest { account: id(SENDER), max_stale_ms: u64::MAX };
    assert_refused(
        ledger_client.get_account(too_stale).await,
        BAD_FIELD,
        "a staleness above the maximum",
    );
    assert_unchanged(&node, &channel, share_fen).await;
}

const PASSWORD: &str = "135790";

/// Places an order as merchant 0x51, and asserts that invalid calls of merchants are refused.
/// Returns the id of the order and the merchant's key.
async fn place_order_and_try_invalid_calls(
    merchants: &mut MerchantsClient<Channel>,
) -> (bytes::Bytes, String) {
    let mut keys = Vec::new();
    for merchant in [0x51_u128, 0x52] {
        let request = RegisterMerchantRequest {
            merchant: id(merchant),
            name: "Tea shop".to_owned(),
            ..Default::default()
        };
        keys.push(merchants.register_merchant(request).await.expect("registered").into_inner().key);
    }
    let place = |amount_fen: i64| PlaceOrderRequest {
        merchant: id(0x51),
        number: "A-1".to_owned(),
        amount_fen,
        subject: "tea".to_owned(),
        lifetime_ms: 0,
    };
    let placed = merchants.place_order(with_token(&keys[0], place(300))).await.expect("placed");
    let order = placed.into_inner().order;
    assert_refused(
        merchants.place_order(with_token(&keys[1], place(300))).await,
        BAD_TOKEN,
        "another merchant's key",
    );
    assert_refused(merchants.place_order(Request::new(place(300))).await, BAD_TOKEN, "no key");
    assert_refused(
        merchants.place_order(with_token(&keys[0], place(301))).await,
        from_ledger(ID_REUSED),
        "an order number with another amount",
    );
    let long_number = PlaceOrderRequest { number: "9".repeat(65), ..place(300) };
    assert_refused(
        merchants.place_order(with_token(&keys[0], long_number)).await,
        crate::codes::MERCHANT_NUMBER_INVALID,
        "a number too long",
    );
    let foreign =
        CloseOrderRequest { merchant: id(0x52), order: order.clone(), number: String::new() };
    assert_refused(
        merchants.close_order(with_token(&keys[1], foreign)).await,
        from_ledger(MERCHANT_DIFFERS),
        "another merchant's order",
    );
    let refund = RefundOrderRequest {
        merchant: id(0x51),
        order: order.clone(),
        refund: "R-1".to_owned(),
        amount_fen: 1,
        ..RefundOrderRequest::default()
    };
    assert_refused(
        merchants.refund_order(with_token(&keys[0], refund)).await,
        from_ledger(ORDER_UNPAID),
        "a refund of what was not paid",
    );
    (order, keys.remove(0))
}

#[tokio::test]
async fn invalid_payment_requests_are_refused_without_effect() {
    let (node, channel) = start(&["--open-registration"]).await;
    let (_, share_fen) = fixture(&node, &channel).await;
    let mut merchants = MerchantsClient::new(channel.clone());
    let phone = node.phone();
    let sender = acting_for(SENDER);
    let recipient = acting_for(RECIPIENT);
    let (order, key) = place_order_and_try_invalid_calls(&mut merchants).await;
    let order_id = phone_id(&order);

    let paid = phone.pay(&sender, order_id, PASSWORD).await;
    assert_eq!(refusal(paid), Some(PAY_PASSWORD_MISSING), "no payment password yet");
    for (password, number) in [
        ("12345", PAY_PASSWORD_WEAK),
        ("abcdef", PAY_PASSWORD_WEAK),
        ("", PAY_PASSWORD_WEAK),
        ("123456", PAY_PASSWORD_COMMON),
        ("900131", PAY_PASSWORD_COMMON),
    ] {
        let set = phone.set_pay_password(&sender, "", password).await;
        assert_eq!(refusal(set), Some(number), "{password}");
    }
    for session in [&sender, &recipient] {
        phone.set_pay_password(session, "", PASSWORD).await.expect("set");
    }
    let unknown = 77_u128.to_be_bytes();
    for (what, session, order, password, code) in [
        ("a wrong payment password", &sender, order_id, "000000", PAY_PASSWORD_WRONG),
        ("an unknown order", &sender, unknown, PASSWORD, from_ledger(ORDER_UNKNOWN)),
        ("more than the balance", &recipient, order_id, PASSWORD, from_ledger(INSUFFICIENT_FUNDS)),
    ] {
        assert_eq!(refusal(phone.pay(session, order, password).await), Some(code), "{what}");
    }
    let withdrawn = phone.withdraw(&recipient, 5_u128.to_be_bytes(), 10_000, PASSWORD).await;
    assert_eq!(refusal(withdrawn), Some(from_ledger(INSUFFICIENT_FUNDS)), "more than the balance");
    let close = CloseOrderRequest { merchant: id(0x51), order, number: String::new() };
    merchants.close_order(with_token(&key, close)).await.expect("closed");
    let paid = phone.pay(&sender, order_id, PASSWORD).await;
    assert_eq!(refusal(paid), Some(from_ledger(ORDER_CLOSED)), "a closed order");
    assert_unchanged(&node, &channel, share_fen).await;
}
