//! Invalid requests: each is refused with its number, and has no effect.

use proto::admin::v1::AuditRequest;
use proto::admin::v1::admin_client::AdminClient;
use proto::ledger::v1::ledger_client::LedgerClient;
use proto::ledger::v1::{CloseAccountRequest, GetAccountRequest, TransferRequest};
use proto::outcome::{Outcome, outcome_of};
use proto::packet::v1::red_packet_client::RedPacketClient;
use proto::packet::v1::{
    BalanceRequest, CreateChatRequest, GrabRequest, JoinChatRequest, OpenRequest, OrderRequest,
    OrderState, PacketKind, RegisterUserRequest, SendPacketRequest,
};
use proto::pay::v1::merchants_client::MerchantsClient;
use proto::pay::v1::wallet_client::WalletClient;
use proto::pay::v1::{
    CloseOrderRequest, PayOrderRequest, PlaceOrderRequest, RefundOrderRequest,
    RegisterMerchantRequest, SetPayPasswordRequest, WithdrawRequest,
};
use serde_json::{Value, json};
use tonic::transport::Channel;
use tonic::{Request, Status};

use crate::http_api;
use crate::node::{Node, id, start};

const CHAT: u128 = 9;
const SENDER: u128 = 1;
const RECIPIENT: u128 = 2;
const STRANGER: u128 = 3;
/// A user with a closed account.
const CLOSED: u128 = 4;
/// Packets: half opened, expired, for another user, and with a password.
const HALF: u128 = 0x500;
const EXPIRED: u128 = 0x600;
const FOREIGN: u128 = 0x700;
const PROTECTED: u128 = 0x800;
/// The sum of these packets.
const SENT_FEN: i64 = 400;

fn packet(order: u128) -> SendPacketRequest {
    SendPacketRequest {
        order: id(order),
        sender: id(SENDER),
        kind: PacketKind::GroupLucky.into(),
        chat: id(CHAT),
        total_fen: 100,
        shares: 2,
        ..SendPacketRequest::default()
    }
}

/// Creates users and these packets. Returns the sender's token and the recipient's share in fen.
async fn fixture(channel: &Channel) -> (String, i64) {
    let mut phone = RedPacketClient::new(channel.clone());
    let mut token = String::new();
    for (user, fund_fen) in [(CLOSED, 0), (STRANGER, 0), (RECIPIENT, 0), (SENDER, 10_000)] {
        let request =
            RegisterUserRequest { user: id(user), name: format!("user {user}"), fund_fen };
        token = phone.register_user(request).await.expect("registered").into_inner().token;
    }
    let chat = CreateChatRequest { chat: id(CHAT), name: "chat".to_owned(), owner: id(SENDER) };
    phone.create_chat(chat).await.expect("made");
    for user in [RECIPIENT, CLOSED] {
        phone.join_chat(JoinChatRequest { chat: id(CHAT), user: id(user) }).await.expect("joined");
    }
    let foreign = SendPacketRequest {
        kind: PacketKind::Direct.into(),
        chat: bytes::Bytes::new(),
        recipients: vec![id(STRANGER)],
        shares: 1,
        ..packet(FOREIGN)
    };
    let secret = SendPacketRequest { password: "year".to_owned(), ..packet(PROTECTED) };
    for sent in
        [packet(HALF), SendPacketRequest { lifetime_ms: 1, ..packet(EXPIRED) }, foreign, secret]
    {
        phone.send_packet(sent).await.expect("sent");
    }
    let open = OpenRequest { user: id(RECIPIENT), packet: id(HALF), password: String::new() };
    let taken = phone.open(open).await.expect("opened").into_inner().claim.expect("a share").fen;
    let close = CloseAccountRequest { account: id(CLOSED) };
    LedgerClient::new(channel.clone()).close_account(close).await.expect("closed");
    (token, taken)
}

/// Checks all balances. Only the expired packet may have been refunded.
async fn assert_unchanged(channel: &Channel, taken: i64) {
    let mut phone = RedPacketClient::new(channel.clone());
    for (user, least, most) in [
        (SENDER, 10_000 - SENT_FEN, 10_100 - SENT_FEN),
        (RECIPIENT, taken, taken),
        (STRANGER, 0, 0),
    ] {
        let seen = phone
            .balance(BalanceRequest { user: id(user) })
            .await
            .expect("a wallet")
            .into_inner()
            .balance_fen;
        assert!((least..=most).contains(&seen), "user {user} has {seen}");
    }
    let audit = AdminClient::new(channel.clone())
        .audit(AuditRequest {})
        .await
        .expect("audited")
        .into_inner();
    assert!(audit.ok, "{:?}", audit.items);
    assert_eq!(audit.packets, 4, "no packet came into being");
}

fn refused<T>(answer: Result<T, Status>, number: u16, what: &str) {
    let Err(status) = answer else { panic!("{what} is done") };
    assert_eq!(outcome_of(&status), Outcome::Refused { number }, "{what}: {status}");
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn invalid_http_requests_are_refused_without_effect() {
    let (node, channel) = start(&["--open-registration"]).await;
    let (token, taken) = fixture(&channel).await;
    let user = http_api::id;
    let command = |user_number: u128, packet: u128, password: &str| json!({ "user": user(user_number), "packet": user(packet), "password": password });
    let send = |order: u128, change: Value| {
        let mut body = json!({ "user": user(SENDER), "order": user(order), "kind": "lucky", "chat": user(CHAT), "total_fen": 100, "shares": 2 });
        for (name, value) in change.as_object().into_iter().flatten() {
            body[name] = value.clone();
        }
        body
    };
    let giant = json!({ "user": user(RECIPIENT), "greeting": "long".repeat(50_000) });
    let table: [(&str, &str, Value, u16, u64); 14] = [
        ("a foreign packet", "/api/grab", command(RECIPIENT, FOREIGN, ""), 403, 18),
        ("a foreign packet", "/api/open", command(RECIPIENT, FOREIGN, ""), 403, 18),
        ("a packet that is over", "/api/open", command(RECIPIENT, EXPIRED, ""), 409, 21),
        ("a wrong password", "/api/open", command(RECIPIENT, PROTECTED, "guess"), 403, 19),
        ("no password", "/api/open", command(RECIPIENT, PROTECTED, ""), 403, 19),
        ("no packet", "/api/open", command(RECIPIENT, 0xabc00, ""), 404, 1),
        (
            "a closed account",
            "/api/send",
            send(0x900, json!({ "user": user(CLOSED) })),
            409,
            21_024,
        ),
        ("a replayed order", "/api/send", send(HALF, json!({ "total_fen": 101 })), 409, 21_004),
        ("a share of no fen", "/api/send", send(0x900, json!({ "total_fen": 1 })), 400, 9),
        ("a share of too much", "/api/send", send(0x900, json!({ "total_fen": 40_001 })), 400, 10),
        ("too many shares", "/api/send", send(0x900, json!({ "shares": 101 })), 400, 8),
        ("no kind of packet", "/api/send", send(0x900, json!({ "kind": "loud" })), 400, 20_003),
        ("another form", "/api/open", json!([1]), 400, 20_020),
        ("a giant", "/api/send", giant, 413, 20_021),
    ];
    for (what, path, body, status, refusal) in table {
        let answer = node.post(path, &body, None);
        assert_eq!(answer.refusal(), (status, refusal), "{what}: {answer:?}");
        assert_eq!(answer.body["outcome"], "refused", "{what}");
    }
    assert_eq!(
        node.ask("POST", "/api/send", "{\"user\":", &[]).refusal(),
        (400, 20_020),
        "broken JSON"
    );
    for forged in ["forged", &token[1..], token.as_str()] {
        let answer = node.post("/api/open", &command(RECIPIENT, HALF, ""), Some(forged));
        assert_eq!(answer.refusal(), (401, 20_004), "a forged token, or another user's");
    }
    let again = node.post("/api/open", &command(RECIPIENT, HALF, ""), None);
    assert_eq!(
        again.body["claim"]["fen"].as_i64(),
        Some(taken),
        "a second grab gets the share of the first"
    );
    assert_unchanged(&channel, taken).await;
}

#[tokio::test]
async fn invalid_packet_requests_are_refused_without_effect() {
    let (_node, channel) = start(&["--open-registration"]).await;
    let (token, taken) = fixture(&channel).await;
    let mut phone = RedPacketClient::new(channel.clone());
    let table = [
        ("a foreign packet", RECIPIENT, FOREIGN, "", 18),
        ("a packet that is over", RECIPIENT, EXPIRED, "", 21),
        ("a wrong password", RECIPIENT, PROTECTED, "guess", 19),
        ("a chat of others", STRANGER, HALF, "", 18),
        ("nobody", 77, HALF, "", 14),
        ("no packet", RECIPIENT, 0xabc00, "", 1),
    ];
    for (what, user, packet, password, number) in table {
        let open =
            OpenRequest { user: id(user), packet: id(packet), password: password.to_owned() };
        refused(phone.open(open).await, number, what);
    }
    let new = packet(0x900);
    let table = [
        ("a closed account", SendPacketRequest { sender: id(CLOSED), ..new.clone() }, 21_024),
        ("a replayed order", SendPacketRequest { total_fen: 101, ..packet(HALF) }, 21_004),
        ("a giant", SendPacketRequest { greeting: "g".repeat(1 << 15), ..new.clone() }, 5),
        ("half an id", SendPacketRequest { order: id(1).slice(..8), ..new.clone() }, 20_001),
        (
            "more shares than there are",
            SendPacketRequest { shares: u32::MAX, ..new.clone() },
            20_002,
        ),
        (
            "a direct packet for many",
            SendPacketRequest { kind: PacketKind::Direct.into(), ..new },
            20_003,
        ),
    ];
    for (what, send, number) in table {
        refused(phone.send_packet(send).await, number, what);
    }
    for forged in [token.as_str(), "forged"] {
        let mut request = Request::new(GrabRequest { user: id(RECIPIENT), packet: id(HALF) });
        let bearer = format!("Bearer {forged}").parse().expect("ASCII");
        request.metadata_mut().insert("authorization", bearer);
        refused(phone.grab(request).await, 20_004, "a forged token, or another user's");
    }
    let open = OpenRequest { user: id(RECIPIENT), packet: id(HALF), password: String::new() };
    let again = phone.open(open).await.expect("opened").into_inner().claim.expect("a share");
    assert_eq!(again.fen, taken, "a second grab gets the share of the first");
    let mut state = async |sender: u128| {
        let reply = phone.order(OrderRequest { order: id(HALF), sender: id(sender) }).await;
        reply.expect("reply").into_inner().state()
    };
    assert_eq!(state(SENDER).await, OrderState::Sent);
    // Enough users that some are in the sender's shard.
    for other in RECIPIENT..=20 {
        assert_eq!(state(other).await, OrderState::Absent, "a payment is shown to its payer alone");
    }
    assert_unchanged(&channel, taken).await;
}

#[tokio::test]
async fn invalid_ledger_requests_are_refused_without_effect() {
    let (_node, channel) = start(&["--open-registration"]).await;
    let (_, taken) = fixture(&channel).await;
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
            "half an id",
            TransferRequest { id: id(1).slice(..8), ..pay(1, SENDER, RECIPIENT, 5) },
            20_001,
        ),
        ("nothing", pay(1, SENDER, RECIPIENT, 0), 7),
        ("less than nothing", pay(1, SENDER, RECIPIENT, -5), 7),
        ("everything", pay(1, SENDER, RECIPIENT, i64::MAX), 8),
        ("to itself", pay(1, SENDER, SENDER, 5), 13),
        ("from nobody", pay(1, 77, RECIPIENT, 5), 21),
        ("from a closed account", pay(1, CLOSED, RECIPIENT, 5), 24),
        ("more than there is", pay(1, SENDER, RECIPIENT, 1_000_000), 34),
        (
            "a word of the ledger's own",
            TransferRequest { code: 0xff01, ..pay(2, SENDER, RECIPIENT, 5) },
            52,
        ),
    ];
    for (what, transfer, number) in table {
        refused(ledger_client.transfer(transfer).await, number, what);
    }
    let unknown = GetAccountRequest { account: id(77), max_stale_ms: 0 };
    refused(ledger_client.get_account(unknown).await, 20, "nobody");
    let ancient = GetAccountRequest { account: id(SENDER), max_stale_ms: u64::MAX };
    refused(ledger_client.get_account(ancient).await, 20_002, "any age");
    assert_unchanged(&channel, taken).await;
}

const PASSWORD: &str = "135790";

#[tokio::test]
async fn invalid_payment_requests_are_refused_without_effect() {
    let (_node, channel): (Node, Channel) = start(&["--open-registration"]).await;
    let (_, taken) = fixture(&channel).await;
    let (mut merchants, mut wallet) =
        (MerchantsClient::new(channel.clone()), WalletClient::new(channel.clone()));
    let mut keys = Vec::new();
    for merchant in [0x51_u128, 0x52] {
        let request = RegisterMerchantRequest { merchant: id(merchant), ..Default::default() };
        keys.push(merchants.register_merchant(request).await.expect("registered").into_inner().key);
    }
    let place = |amount_fen: i64| PlaceOrderRequest {
        merchant: id(0x51),
        number: "A-1".to_owned(),
        amount_fen,
        subject: "tea".to_owned(),
        lifetime_ms: 0,
    };
    let placed = merchants.place_order(keyed(&keys[0], place(300))).await.expect("placed");
    let order = placed.into_inner().order;
    refused(
        merchants.place_order(keyed(&keys[1], place(300))).await,
        20_004,
        "another merchant's key",
    );
    refused(merchants.place_order(Request::new(place(300))).await, 20_004, "no key");
    refused(merchants.place_order(keyed(&keys[0], place(301))).await, 21_004, "a replayed number");
    let long = PlaceOrderRequest { number: "9".repeat(33), ..place(300) };
    refused(merchants.place_order(keyed(&keys[0], long)).await, 20_002, "a number too long");
    let foreign =
        CloseOrderRequest { merchant: id(0x52), order: order.clone(), number: String::new() };
    refused(
        merchants.close_order(keyed(&keys[1], foreign)).await,
        21_045,
        "another merchant's order",
    );
    let refund = RefundOrderRequest {
        merchant: id(0x51),
        order: order.clone(),
        refund: "R-1".to_owned(),
        amount_fen: 1,
        ..RefundOrderRequest::default()
    };
    refused(
        merchants.refund_order(keyed(&keys[0], refund)).await,
        21_049,
        "a refund of what was not paid",
    );

    let pay = |user: u128, order: &bytes::Bytes, password: &str| PayOrderRequest {
        user: id(user),
        order: order.clone(),
        password: password.to_owned(),
    };
    refused(
        wallet.pay_order(pay(SENDER, &order, PASSWORD)).await,
        20_024,
        "no payment password yet",
    );
    for (password, number) in [
        ("12345", 20_026),
        ("abcdef", 20_026),
        ("", 20_026),
        ("123456", 20_034),
        ("900131", 20_034),
    ] {
        let set = SetPayPasswordRequest {
            user: id(SENDER),
            current_password: String::new(),
            password: password.to_owned(),
        };
        refused(wallet.set_pay_password(set).await, number, "a weak password");
    }
    for user in [SENDER, RECIPIENT] {
        let set = SetPayPasswordRequest {
            user: id(user),
            current_password: String::new(),
            password: PASSWORD.to_owned(),
        };
        wallet.set_pay_password(set).await.expect("set");
    }
    refused(
        wallet.pay_order(pay(SENDER, &order, "000000")).await,
        20_025,
        "a wrong payment password",
    );
    refused(wallet.pay_order(pay(SENDER, &id(77), PASSWORD)).await, 21_044, "no order");
    refused(wallet.pay_order(pay(RECIPIENT, &order, PASSWORD)).await, 21_034, "more than there is");
    let out = WithdrawRequest {
        user: id(RECIPIENT),
        id: id(5),
        amount_fen: 10_000,
        password: PASSWORD.to_owned(),
    };
    refused(wallet.withdraw(out).await, 21_034, "more than there is");
    let close =
        CloseOrderRequest { merchant: id(0x51), order: order.clone(), number: String::new() };
    merchants.close_order(keyed(&keys[0], close)).await.expect("closed");
    refused(wallet.pay_order(pay(SENDER, &order, PASSWORD)).await, 21_048, "a closed order");
    assert_unchanged(&channel, taken).await;
}

fn keyed<T>(key: &str, body: T) -> Request<T> {
    let mut request = Request::new(body);
    request.metadata_mut().insert("authorization", format!("Bearer {key}").parse().expect("ASCII"));
    request
}
