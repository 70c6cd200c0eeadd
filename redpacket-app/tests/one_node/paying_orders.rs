//! Payment passwords, concurrent payments with one order, and payments after a return.

use std::time::Instant;

use proto::admin::v1::AuditRequest;
use proto::admin::v1::admin_client::AdminClient;
use proto::ledger::v1::ledger_client::LedgerClient;
use proto::ledger::v1::{RestrictAccountRequest, RetrySuspenseItemRequest};
use proto::outcome::{Outcome, outcome_of};
use proto::packet::v1::red_packet_client::RedPacketClient;
use proto::packet::v1::{BalanceRequest, PacketKind, RegisterUserRequest, SendPacketRequest};
use proto::pay::v1::merchants_client::MerchantsClient;
use proto::pay::v1::wallet_client::WalletClient;
use proto::pay::v1::{
    MoneyState, PayOrderRequest, PlaceOrderRequest, RefundOrderRequest, RegisterMerchantRequest,
    SetPayPasswordRequest,
};
use serde_json::json;
use tonic::Request;
use tonic::transport::Channel;

use crate::http_api;
use crate::node::{Node, START_DEADLINE, id, start};
use crate::pending_credits::wait_for_suspense_item;

const PASSWORD: &str = "135790";
/// Wrong passwords until a user must wait.
const GUESSES: usize = 5;

#[test]
fn packet_needs_the_payment_password_if_there_is_one() {
    let node = Node::start(&["--open-registration"]);
    let user = http_api::id;
    node.register(1, 1_000);
    node.register(2, 1_000);
    let chat = json!({ "user": user(1), "chat": user(9), "name": "chat" });
    assert_eq!(node.post("/api/chats", &chat, None).status, 200);
    assert_eq!(
        node.post("/api/join", &json!({ "user": user(2), "chat": user(9) }), None).status,
        200
    );
    let send = |user_number: u128, order: u128, password: &str| {
        let packet = json!({
            "user": user(user_number), "order": user(order), "kind": "lucky", "chat": user(9), "total_fen": 100, "shares": 1,
            "pay_password": password,
        });
        node.post("/api/send", &packet, None)
    };
    let balance =
        || node.get(&format!("/api/balance?user={}", user(1)), None).body["balance_fen"].as_i64();
    assert_eq!(send(1, 0x500, "").status, 200, "no password is set");
    assert_eq!(send(1, 0x600, "anything").status, 200, "a password in the request is ignored");
    let set = json!({ "user": user(1), "password": PASSWORD });
    assert_eq!(node.post("/api/pay-password", &set, None).status, 200);
    assert_eq!(send(1, 0x700, "").refusal(), (403, 20_029), "the password is required");
    assert_eq!(send(1, 0x700, "000000").refusal(), (403, 20_025));
    assert_eq!(balance(), Some(800), "nothing was paid");
    let sent = send(1, 0x700, PASSWORD);
    assert_eq!((sent.status, balance()), (200, Some(700)));
    assert_eq!(send(1, 0x700, PASSWORD).body, sent.body, "a repeat is the same payment");
    assert_eq!(
        send(1, 0x700, "").refusal(),
        (403, 20_029),
        "and needs the password like the first"
    );
    assert_eq!(send(2, 0x800, "").status, 200, "another user needs no password");
    let large = json!({ "user": user(1), "order": user(0x900), "kind": "lucky", "chat": user(9), "total_fen": 30_000, "shares": 1 });
    assert_eq!(
        node.post("/api/send", &large, None).refusal(),
        (400, 10),
        "invalid terms do not count as a password attempt"
    );
    for _ in 0..GUESSES {
        assert_eq!(send(1, 0x900, "111111").refusal(), (403, 20_025));
    }
    assert_eq!(send(1, 0x900, PASSWORD).refusal(), (403, 20_023), "locked out");
    assert_eq!(balance(), Some(700));
}

#[test]
fn changing_the_payment_password_counts_as_an_attempt() {
    const NEXT: &str = "246802";
    let node = Node::start(&["--open-registration"]);
    node.register(1, 0);
    let set = |current: &str, password: &str| {
        let change =
            json!({ "user": http_api::id(1), "current_password": current, "password": password });
        node.post("/api/pay-password", &change, None)
    };
    assert_eq!(set("", PASSWORD).status, 200);
    for _ in 1..GUESSES {
        assert_eq!(set("000000", NEXT).refusal(), (403, 20_025));
    }
    assert_eq!(set(PASSWORD, NEXT).status, 200, "one guess was left");
    assert_eq!(set("", PASSWORD).refusal(), (403, 20_029), "the current one is needed");
    assert_eq!(set(PASSWORD, NEXT).refusal(), (403, 20_025), "the previous password is now wrong");
    for _ in 1..GUESSES {
        assert_eq!(set("000000", PASSWORD).refusal(), (403, 20_025));
    }
    assert_eq!(set(NEXT, PASSWORD).refusal(), (403, 20_023), "locked out");
}

const GROUPS: [machine::GroupId; 2] = [machine::GroupId(1), machine::GroupId(2)];
const PAYER: u128 = 1;

fn shard_of(account: u128) -> machine::GroupId {
    ledger::shard_for(ledger::AccountId(account), &GROUPS)
}

struct Fixture {
    ledger_client: LedgerClient<Channel>,
    wallet: WalletClient<Channel>,
    phone: RedPacketClient<Channel>,
    order: bytes::Bytes,
}

impl Fixture {
    /// Pays until the result is final. Errors: number of the refusal.
    async fn pay(&mut self) -> Result<(), u16> {
        let until = Instant::now() + START_DEADLINE;
        let pay = PayOrderRequest {
            user: id(PAYER),
            order: self.order.clone(),
            password: PASSWORD.to_owned(),
        };
        loop {
            match self.wallet.pay_order(pay.clone()).await {
                Ok(reply) if reply.get_ref().state() == MoneyState::Arrived => return Ok(()),
                Err(status) => match outcome_of(&status) {
                    Outcome::Refused { number } => return Err(number),
                    other => assert!(Instant::now() < until, "an answer in time: {other:?}"),
                },
                Ok(_) => assert!(Instant::now() < until, "it arrives, or comes back, in time"),
            }
        }
    }

    async fn restrict(&mut self, account: u128, ceiling_fen: i64) {
        let (account, ceiling_fen) = (id(account), Some(ceiling_fen));
        let restrict = RestrictAccountRequest { account, ceiling_fen, frozen: None };
        self.ledger_client.restrict_account(restrict).await.expect("the maximum balance is set");
    }

    async fn balance(&mut self) -> i64 {
        self.phone
            .balance(BalanceRequest { user: id(PAYER) })
            .await
            .expect("a wallet")
            .into_inner()
            .balance_fen
    }
}

#[tokio::test]
async fn order_can_be_paid_again_after_the_payment_was_returned() {
    let (_node, channel) = start(&["--open-registration"]).await;
    let merchant =
        (0x51_u128..).find(|account| shard_of(*account) != shard_of(PAYER)).expect("endless");
    let (mut phone, mut wallet) =
        (RedPacketClient::new(channel.clone()), WalletClient::new(channel.clone()));
    let register =
        RegisterUserRequest { user: id(PAYER), name: "payer".to_owned(), fund_fen: 1_000 };
    phone.register_user(register).await.expect("registered");
    let set = SetPayPasswordRequest {
        user: id(PAYER),
        current_password: String::new(),
        password: PASSWORD.to_owned(),
    };
    wallet.set_pay_password(set).await.expect("set");
    let mut merchants = MerchantsClient::new(channel.clone());
    let request = RegisterMerchantRequest { merchant: id(merchant), ..Default::default() };
    let key = merchants.register_merchant(request).await.expect("registered").into_inner().key;
    let place = PlaceOrderRequest {
        merchant: id(merchant),
        number: "A-1".to_owned(),
        amount_fen: 300,
        subject: "tea".to_owned(),
        lifetime_ms: 0,
    };
    let mut place = Request::new(place);
    place.metadata_mut().insert("authorization", format!("Bearer {key}").parse().expect("ASCII"));
    let order = merchants.place_order(place).await.expect("placed").into_inner().order;
    let mut fixture =
        Fixture { ledger_client: LedgerClient::new(channel.clone()), wallet, phone, order };

    fixture.restrict(merchant, 10).await;
    for attempt in 1..=2 {
        assert_eq!(
            fixture.pay().await,
            Err(21_035),
            "attempt {attempt}: the merchant's account is full"
        );
        assert_eq!(fixture.balance().await, 1_000, "attempt {attempt}: the money came back");
    }
    fixture.restrict(merchant, 0).await;
    assert_eq!(fixture.pay().await, Ok(()), "the same payer pays the same order");
    assert_eq!(fixture.balance().await, 700);
    assert_eq!(fixture.pay().await, Ok(()), "a repeat has the first result");
    assert_eq!(fixture.balance().await, 700, "and pays nothing");

    // A refund that the payer's account cannot take is suspended until an operator books it.
    let mut refund_state = async || {
        let mut refund = Request::new(RefundOrderRequest {
            merchant: id(merchant),
            number: "A-1".to_owned(),
            refund: "R-1".to_owned(),
            amount_fen: 100,
            ..RefundOrderRequest::default()
        });
        let bearer = format!("Bearer {key}").parse().expect("ASCII");
        refund.metadata_mut().insert("authorization", bearer);
        merchants.refund_order(refund).await.expect("refunded").into_inner().state()
    };
    fixture.restrict(PAYER, 700).await;
    assert_ne!(refund_state().await, MoneyState::Arrived);
    let (group, number) = wait_for_suspense_item(&mut fixture.ledger_client, PAYER).await;
    assert_eq!(refund_state().await, MoneyState::Suspended);
    fixture.restrict(PAYER, 0).await;
    let retry = RetrySuspenseItemRequest { id: id(7), group, number, account: bytes::Bytes::new() };
    fixture.ledger_client.retry_suspense_item(retry).await.expect("the refund is booked");
    assert_eq!(fixture.balance().await, 800);
    assert_eq!(refund_state().await, MoneyState::Arrived);

    let audit =
        AdminClient::new(channel).audit(AuditRequest {}).await.expect("audited").into_inner();
    assert!(audit.ok, "{:?}", audit.items);
}

/// Orders that two payers use at the same time.
const RACES: u128 = 8;
/// Refusal of a packet group: the id is used with other contents.
const TAKEN: u16 = 3;

#[tokio::test]
async fn only_one_of_two_payers_with_the_same_order_is_debited() {
    let (_node, channel) = start(&["--open-registration"]).await;
    let other = (2_u128..).find(|user| shard_of(*user) != shard_of(PAYER)).expect("endless");
    let mut phone = RedPacketClient::new(channel.clone());
    for user in [PAYER, other] {
        let register =
            RegisterUserRequest { user: id(user), name: format!("user {user}"), fund_fen: 1_000 };
        phone.register_user(register).await.expect("registered");
    }
    let send = |order: u128, sender: u128, recipient: u128| {
        let packet = SendPacketRequest {
            order: id(order),
            sender: id(sender),
            kind: PacketKind::Direct.into(),
            recipients: vec![id(recipient)],
            total_fen: 10,
            shares: 1,
            ..SendPacketRequest::default()
        };
        let mut phone = phone.clone();
        async move { phone.send_packet(packet).await }
    };
    let mut left = [1_000_i64; 2];
    for order in (1..=RACES).map(|number| number << 8) {
        let (one, two) = tokio::join!(send(order, PAYER, other), send(order, other, PAYER));
        let sent = [one, two].map(|answer| match answer {
            Ok(_) => true,
            Err(status) => {
                assert_eq!(outcome_of(&status), Outcome::Refused { number: TAKEN }, "{status}");
                false
            }
        });
        assert_ne!(sent[0], sent[1], "exactly one payer gets order {order:x}");
        left = [0, 1].map(|place| left[place] - 10 * i64::from(sent[place]));
    }
    for (user, left) in [PAYER, other].into_iter().zip(left) {
        let balance =
            phone.balance(BalanceRequest { user: id(user) }).await.expect("a wallet").into_inner();
        assert_eq!(balance.balance_fen, left, "user {user}");
    }
    let audit =
        AdminClient::new(channel).audit(AuditRequest {}).await.expect("audited").into_inner();
    assert!(audit.ok, "{:?}", audit.items);
}
