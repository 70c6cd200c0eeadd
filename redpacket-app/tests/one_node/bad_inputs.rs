//! Invalid requests to each API: every request is refused with the expected error code, and moves
//! no money.

use redpacket_proto::ledger::v1::ledger_client::LedgerClient;
use redpacket_proto::ledger::v1::{CloseAccountRequest, GetAccountRequest, TransferRequest};
use redpacket_proto::packet::v1::red_packet_client::RedPacketClient;
use redpacket_proto::packet::v1::{
    BalanceRequest, CreateChatRequest, GrabRequest, OpenRequest, OrderRequest, OrderState,
    PacketKind, RegisterUserRequest, SendPacketRequest,
};
use redpacket_proto::pay::v1::merchants_client::MerchantsClient;
use redpacket_proto::pay::v1::wallet_client::WalletClient;
use redpacket_proto::pay::v1::{
    CloseOrderRequest, PayOrderRequest, PlaceOrderRequest, RefundOrderRequest,
    RegisterMerchantRequest, SetPayPasswordRequest, WithdrawRequest,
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
use crate::grpc_helpers::{
    OTHER_SET, assert_audit_passes, assert_refused, join_request, with_token,
};
use crate::http_api::hex_id;
use crate::node::{id, start};

const CHAT: u128 = 9;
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

/// Creates the users, a chat and the four packets. Returns the sender's token, and the amount of
/// the share that the recipient has opened.
async fn fixture(channel: &Channel) -> (String, i64) {
    let mut phone = RedPacketClient::new(channel.clone());
    let mut token = String::new();
    for (user, fund_fen) in [(CLOSED_USER, 0), (STRANGER, 0), (RECIPIENT, 0), (SENDER, 10_000)] {
        let request =
            RegisterUserRequest { user: id(user), name: format!("user {user}"), fund_fen };
        token = phone.register_user(request).await.expect("registered").into_inner().token;
    }
    let chat = CreateChatRequest { chat: id(CHAT), name: "chat".to_owned(), owner: id(SENDER) };
    let created = phone.create_chat(chat).await.expect("created");
    for user in [RECIPIENT, CLOSED_USER] {
        phone.join_chat(join_request(&created, user)).await.expect("joined");
    }
    let foreign = SendPacketRequest {
        kind: PacketKind::Direct.into(),
        chat: bytes::Bytes::new(),
        recipients: vec![id(STRANGER)],
        shares: 1,
        ..packet(FOR_STRANGER)
    };
    let secret = SendPacketRequest { passphrase: "year".to_owned(), ..packet(WITH_PASSPHRASE) };
    for sent in [
        packet(HALF_OPENED),
        SendPacketRequest { lifetime_ms: 1, ..packet(EXPIRED) },
        foreign,
        secret,
    ] {
        phone.send_packet(sent).await.expect("sent");
    }
    let open =
        OpenRequest { user: id(RECIPIENT), packet: id(HALF_OPENED), passphrase: String::new() };
    let share_fen =
        phone.open(open).await.expect("opened").into_inner().claim.expect("a share").fen;
    let close = CloseAccountRequest { account: id(CLOSED_USER) };
    LedgerClient::new(channel.clone()).close_account(close).await.expect("closed");
    (token, share_fen)
}

/// Checks all balances. Only the expired packet may have been refunded.
async fn assert_unchanged(channel: &Channel, share_fen: i64) {
    let mut phone = RedPacketClient::new(channel.clone());
    for (user, min_fen, max_fen) in [
        (SENDER, 10_000 - SENT_FEN, 10_100 - SENT_FEN),
        (RECIPIENT, share_fen, share_fen),
        (STRANGER, 0, 0),
    ] {
        let balance_fen = phone
            .balance(BalanceRequest { user: id(user) })
            .await
            .expect("a wallet")
            .into_inner()
            .balance_fen;
        assert!((min_fen..=max_fen).contains(&balance_fen), "user {user} has {balance_fen}");
    }
    let audit = assert_audit_passes(channel.clone()).await;
    assert_eq!(audit.packets, 4, "no further packet was created");
}

/// The body of a request to open or grab a packet.
fn open_body(user: u128, packet: u128, passphrase: &str) -> Value {
    json!({ "user": hex_id(user), "packet": hex_id(packet), "passphrase": passphrase })
}

/// Each row has a name, the path, the body, and the expected HTTP status and error code.
fn invalid_http_requests() -> [(&'static str, &'static str, Value, u16, u16); 14] {
    let send_body = |order: u128, change: Value| {
        let mut body = json!({
            "user": hex_id(SENDER), "order": hex_id(order), "kind": "lucky", "chat": hex_id(CHAT),
            "total_fen": 100, "shares": 2,
        });
        for (name, value) in change.as_object().into_iter().flatten() {
            body[name] = value.clone();
        }
        body
    };
    let oversized = json!({ "user": hex_id(RECIPIENT), "greeting": "long".repeat(50_000) });
    [
        (
            "a packet for another user",
            "/api/grab",
            open_body(RECIPIENT, FOR_STRANGER, ""),
            403,
            NOT_RECIPIENT,
        ),
        (
            "a packet for another user",
            "/api/open",
            open_body(RECIPIENT, FOR_STRANGER, ""),
            403,
            NOT_RECIPIENT,
        ),
        ("an expired packet", "/api/open", open_body(RECIPIENT, EXPIRED, ""), 409, PACKET_EXPIRED),
        (
            "a wrong passphrase",
            "/api/open",
            open_body(RECIPIENT, WITH_PASSPHRASE, "guess"),
            403,
            PACKET_PASSPHRASE_WRONG,
        ),
        (
            "no passphrase",
            "/api/open",
            open_body(RECIPIENT, WITH_PASSPHRASE, ""),
            403,
            PACKET_PASSPHRASE_WRONG,
        ),
        ("an unknown packet", "/api/open", open_body(RECIPIENT, 0xabc00, ""), 404, PACKET_UNKNOWN),
        (
            "a closed account",
            "/api/send",
            send_body(0x900, json!({ "user": hex_id(CLOSED_USER) })),
            409,
            from_ledger(DEBIT_CLOSED),
        ),
        (
            "an order id with another amount",
            "/api/send",
            send_body(HALF_OPENED, json!({ "total_fen": 101 })),
            409,
            from_ledger(ID_REUSED),
        ),
        (
            "a share below one fen",
            "/api/send",
            send_body(0x900, json!({ "total_fen": 1 })),
            400,
            SHARE_BELOW_ONE_FEN,
        ),
        (
            "a share above the limit",
            "/api/send",
            send_body(0x900, json!({ "total_fen": 40_001 })),
            400,
            SHARE_ABOVE_LIMIT,
        ),
        (
            "too many shares",
            "/api/send",
            send_body(0x900, json!({ "shares": 101 })),
            400,
            TOO_MANY_SHARES,
        ),
        (
            "an unknown kind of packet",
            "/api/send",
            send_body(0x900, json!({ "kind": "loud" })),
            400,
            BAD_KIND,
        ),
        ("a body that is not an object", "/api/open", json!([1]), 400, BAD_FORM),
        ("an oversized body", "/api/send", oversized, 413, BODY_TOO_LARGE),
    ]
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn invalid_http_requests_are_refused_without_effect() {
    let (node, channel) = start(&["--open-registration"]).await;
    let (token, share_fen) = fixture(&channel).await;
    for (what, path, body, status, code) in invalid_http_requests() {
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
        let answer = node.post("/api/open", &open_body(RECIPIENT, HALF_OPENED, ""), Some(forged));
        assert_eq!(answer.status_and_code(), (401, BAD_TOKEN), "a forged token, or another user's");
    }
    let repeated = node.post("/api/open", &open_body(RECIPIENT, HALF_OPENED, ""), None);
    assert_eq!(
        repeated.body["claim"]["fen"].as_i64(),
        Some(share_fen),
        "a repeated open returns the same share"
    );
    assert_unchanged(&channel, share_fen).await;
}

#[tokio::test]
async fn invalid_packet_requests_are_refused_without_effect() {
    let (_node, channel) = start(&["--open-registration"]).await;
    let (token, share_fen) = fixture(&channel).await;
    let mut phone = RedPacketClient::new(channel.clone());
    let table = [
        ("a packet for another user", RECIPIENT, FOR_STRANGER, "", NOT_RECIPIENT),
        ("an expired packet", RECIPIENT, EXPIRED, "", PACKET_EXPIRED),
        ("a wrong passphrase", RECIPIENT, WITH_PASSPHRASE, "guess", PACKET_PASSPHRASE_WRONG),
        ("a user outside the chat", STRANGER, HALF_OPENED, "", NOT_RECIPIENT),
        ("an unknown user", 77, HALF_OPENED, "", USER_UNKNOWN),
        ("an unknown packet", RECIPIENT, 0xabc00, "", PACKET_UNKNOWN),
    ];
    for (what, user, packet, passphrase, code) in table {
        let open =
            OpenRequest { user: id(user), packet: id(packet), passphrase: passphrase.to_owned() };
        assert_refused(phone.open(open).await, code, what);
    }
    let valid = packet(0x900);
    let table = [
        (
            "a closed account",
            SendPacketRequest { sender: id(CLOSED_USER), ..valid.clone() },
            from_ledger(DEBIT_CLOSED),
        ),
        (
            "an order id with another amount",
            SendPacketRequest { total_fen: 101, ..packet(HALF_OPENED) },
            from_ledger(ID_REUSED),
        ),
        (
            "an oversized greeting",
            SendPacketRequest { greeting: "g".repeat(1 << 15), ..valid.clone() },
            GREETING_TOO_LONG,
        ),
        (
            "an id of eight bytes",
            SendPacketRequest { order: id(1).slice(..8), ..valid.clone() },
            BAD_ID,
        ),
        (
            "a number of shares that is out of range",
            SendPacketRequest { shares: u32::MAX, ..valid.clone() },
            BAD_FIELD,
        ),
        (
            "a direct packet without a recipient",
            SendPacketRequest { kind: PacketKind::Direct.into(), ..valid },
            BAD_KIND,
        ),
    ];
    for (what, send, code) in table {
        assert_refused(phone.send_packet(send).await, code, what);
    }
    for forged in [token.as_str(), "forged"] {
        let request =
            with_token(forged, GrabRequest { user: id(RECIPIENT), packet: id(HALF_OPENED) });
        assert_refused(phone.grab(request).await, BAD_TOKEN, "a forged token, or another user's");
    }
    let open =
        OpenRequest { user: id(RECIPIENT), packet: id(HALF_OPENED), passphrase: String::new() };
    let repeated = phone.open(open).await.expect("opened").into_inner().claim.expect("a share");
    assert_eq!(repeated.fen, share_fen, "a repeated open returns the same share");
    let mut state = async |sender: u128| {
        let reply = phone.order(OrderRequest { order: id(HALF_OPENED), sender: id(sender) }).await;
        reply.expect("reply").into_inner().state()
    };
    assert_eq!(state(SENDER).await, OrderState::Sent);
    for other_user in [RECIPIENT, STRANGER] {
        assert_eq!(state(other_user).await, OrderState::Absent, "only the payer sees a payment");
    }
    assert_unchanged(&channel, share_fen).await;
}

#[tokio::test]
async fn invalid_ledger_requests_are_refused_without_effect() {
    let (_node, channel) = start(&["--open-registration"]).await;
    let (_, share_fen) = fixture(&channel).await;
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
    assert_unchanged(&channel, share_fen).await;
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
    let (_node, channel) = start(&["--open-registration"]).await;
    let (_, share_fen) = fixture(&channel).await;
    let mut merchants = MerchantsClient::new(channel.clone());
    let mut wallet = WalletClient::new(channel.clone());
    let (order, key) = place_order_and_try_invalid_calls(&mut merchants).await;

    let pay = |user: u128, order: &bytes::Bytes, password: &str| PayOrderRequest {
        user: id(user),
        order: order.clone(),
        password: password.to_owned(),
    };
    assert_refused(
        wallet.pay_order(pay(SENDER, &order, PASSWORD)).await,
        PAY_PASSWORD_MISSING,
        "no payment password yet",
    );
    for (password, number) in [
        ("12345", PAY_PASSWORD_WEAK),
        ("abcdef", PAY_PASSWORD_WEAK),
        ("", PAY_PASSWORD_WEAK),
        ("123456", PAY_PASSWORD_COMMON),
        ("900131", PAY_PASSWORD_COMMON),
    ] {
        let set = SetPayPasswordRequest {
            user: id(SENDER),
            current_password: String::new(),
            password: password.to_owned(),
        };
        assert_refused(wallet.set_pay_password(set).await, number, "a weak password");
    }
    for user in [SENDER, RECIPIENT] {
        let set = SetPayPasswordRequest {
            user: id(user),
            current_password: String::new(),
            password: PASSWORD.to_owned(),
        };
        wallet.set_pay_password(set).await.expect("set");
    }
    assert_refused(
        wallet.pay_order(pay(SENDER, &order, "000000")).await,
        PAY_PASSWORD_WRONG,
        "a wrong payment password",
    );
    assert_refused(
        wallet.pay_order(pay(SENDER, &id(77), PASSWORD)).await,
        from_ledger(ORDER_UNKNOWN),
        "an unknown order",
    );
    assert_refused(
        wallet.pay_order(pay(RECIPIENT, &order, PASSWORD)).await,
        from_ledger(INSUFFICIENT_FUNDS),
        "more than the balance",
    );
    let withdrawal = WithdrawRequest {
        user: id(RECIPIENT),
        id: id(5),
        amount_fen: 10_000,
        password: PASSWORD.to_owned(),
    };
    assert_refused(
        wallet.withdraw(withdrawal).await,
        from_ledger(INSUFFICIENT_FUNDS),
        "more than the balance",
    );
    let close =
        CloseOrderRequest { merchant: id(0x51), order: order.clone(), number: String::new() };
    merchants.close_order(with_token(&key, close)).await.expect("closed");
    assert_refused(
        wallet.pay_order(pay(SENDER, &order, PASSWORD)).await,
        from_ledger(ORDER_CLOSED),
        "a closed order",
    );
    assert_unchanged(&channel, share_fen).await;
}
