//! Payments by users: the payment password, two payers that use the same order id, and paying again
//! after a payment was returned. A payment is returned if the payee is in another ledger shard and
//! that shard refuses it.

use redpacket_client::Id;
use redpacket_client::phone::{PhoneClient, PhoneError};
use redpacket_proto::ledger::v1::ledger_client::LedgerClient;
use redpacket_proto::ledger::v1::{
    CloseAccountRequest, RestrictAccountRequest, RetrySuspenseItemRequest, WithdrawRequest,
};
use redpacket_proto::pay::v1::merchants_client::MerchantsClient;
use redpacket_proto::pay::v1::{
    MoneyState, PlaceOrderRequest, RefundOrderRequest, RegisterMerchantRequest,
};
use serde_json::json;
use tercet_wait::Wait;
use tonic::transport::Channel;

use crate::codes::{
    LOCKED_OUT, MAX_BALANCE_EXCEEDED, PAY_PASSWORD_NEEDED, PAY_PASSWORD_WRONG, SHARE_ABOVE_LIMIT,
    from_ledger,
};
use crate::grpc_helpers::{OTHER_SET, assert_audit_passes, with_token};
use crate::http_api::hex_id;
use crate::node::{Node, WAIT_TIMEOUT, id, start};
use crate::pending_credits::wait_for_suspense_item;
use crate::phone::{acting_for, balance_fen, direct_packet, phone_id, register};

const PASSWORD: &str = "135790";
/// After this many wrong passwords, a user is locked out for a while.
const MAX_GUESSES: usize = 5;

#[test]
fn packet_needs_the_payment_password_if_there_is_one() {
    let node = Node::start(&["--open-registration"]);
    node.register(1, 1_000);
    node.register(2, 1_000);
    crate::chats::create_chat(&node, &[2]);
    let send = |user: u128, order: u128, password: &str| {
        let packet = json!({
            "user": hex_id(user), "order": hex_id(order), "kind": "lucky", "chat": hex_id(9),
            "total_fen": 100, "shares": 1, "pay_password": password,
        });
        node.post("/api/send", &packet, None)
    };
    let balance =
        || node.get(&format!("/api/balance?user={}", hex_id(1)), None).body["balance_fen"].as_i64();
    assert_eq!(send(1, 0x500, "").status, 200, "no password is set");
    assert_eq!(send(1, 0x600, "anything").status, 200, "a password in the request is ignored");
    let set = json!({ "user": hex_id(1), "password": PASSWORD });
    assert_eq!(node.post("/api/pay-password", &set, None).status, 200);
    assert_eq!(
        send(1, 0x700, "").status_and_code(),
        (403, PAY_PASSWORD_NEEDED),
        "the password is required"
    );
    assert_eq!(send(1, 0x700, "000000").status_and_code(), (403, PAY_PASSWORD_WRONG));
    assert_eq!(balance(), Some(800), "nothing was paid");
    let sent = send(1, 0x700, PASSWORD);
    assert_eq!((sent.status, balance()), (200, Some(700)));
    assert_eq!(send(1, 0x700, PASSWORD).body, sent.body, "a repeat is the same payment");
    assert_eq!(send(1, 0x700, "").body, sent.body, "a repeat needs no password");
    assert_eq!(send(2, 0x800, "").status, 200, "another user needs no password");
    let large = json!({
        "user": hex_id(1), "order": hex_id(0x900), "kind": "lucky", "chat": hex_id(9),
        "total_fen": 30_000, "shares": 1,
    });
    assert_eq!(
        node.post("/api/send", &large, None).status_and_code(),
        (400, SHARE_ABOVE_LIMIT),
        "invalid terms do not count as a password attempt"
    );
    for _ in 0..MAX_GUESSES {
        assert_eq!(send(1, 0x900, "111111").status_and_code(), (403, PAY_PASSWORD_WRONG));
    }
    assert_eq!(send(1, 0x900, PASSWORD).status_and_code(), (403, LOCKED_OUT), "locked out");
    assert_eq!(balance(), Some(700));
}

#[test]
fn changing_the_payment_password_counts_as_an_attempt() {
    const NEW_PASSWORD: &str = "246802";
    let node = Node::start(&["--open-registration"]);
    node.register(1, 0);
    let set = |current: &str, password: &str| {
        let change =
            json!({ "user": hex_id(1), "current_password": current, "password": password });
        node.post("/api/pay-password", &change, None)
    };
    assert_eq!(set("", PASSWORD).status, 200);
    for _ in 1..MAX_GUESSES {
        assert_eq!(set("000000", NEW_PASSWORD).status_and_code(), (403, PAY_PASSWORD_WRONG));
    }
    assert_eq!(set(PASSWORD, NEW_PASSWORD).status, 200, "one guess was left");
    assert_eq!(
        set("", PASSWORD).status_and_code(),
        (403, PAY_PASSWORD_NEEDED),
        "the current one is needed"
    );
    assert_eq!(
        set(PASSWORD, NEW_PASSWORD).status_and_code(),
        (403, PAY_PASSWORD_WRONG),
        "the previous password is now wrong"
    );
    for _ in 1..MAX_GUESSES {
        assert_eq!(set("000000", PASSWORD).status_and_code(), (403, PAY_PASSWORD_WRONG));
    }
    assert_eq!(set(NEW_PASSWORD, PASSWORD).status_and_code(), (403, LOCKED_OUT), "locked out");
}

const PAYER: u128 = 1;

struct Fixture {
    ledger_client: LedgerClient<Channel>,
    phone: PhoneClient,
    order: Id,
}

impl Fixture {
    /// Repeats the payment until its result is final. Returns the error code if it is refused.
    async fn pay(&self) -> Result<(), u16> {
        let wait = Wait::up_to(WAIT_TIMEOUT);
        loop {
            match self.phone.pay(&acting_for(PAYER), self.order, PASSWORD).await {
                Ok(true) => return Ok(()),
                Err(PhoneError::Refused { number, .. }) => return Err(number),
                other => {
                    wait.check(format_args!("the result is final in time: {other:?}"));
                }
            }
        }
    }

    /// A `ceiling_fen` of 0 removes the limit.
    async fn set_max_balance(&mut self, account: u128, ceiling_fen: i64) {
        let (account, ceiling_fen) = (id(account), Some(ceiling_fen));
        let restrict =
            RestrictAccountRequest { account, ceiling_fen, frozen: None, ..Default::default() };
        self.ledger_client.restrict_account(restrict).await.expect("the maximum balance is set");
    }

    async fn balance(&self) -> i64 {
        balance_fen(&self.phone, PAYER).await
    }
}

#[tokio::test]
async fn order_can_be_paid_again_after_the_payment_was_returned() {
    let (node, channel) = start(&["--open-registration"]).await;
    let merchant = OTHER_SET + 0x51;
    let phone = node.phone();
    let payer = register(&phone, PAYER, 1_000).await;
    phone.set_pay_password(&payer, "", PASSWORD).await.expect("set");
    let mut merchants = MerchantsClient::new(channel.clone());
    let request = RegisterMerchantRequest {
        merchant: id(merchant),
        name: "Tea shop".to_owned(),
        ..Default::default()
    };
    let key = merchants.register_merchant(request).await.expect("registered").into_inner().key;
    let place = PlaceOrderRequest {
        merchant: id(merchant),
        number: "A-1".to_owned(),
        amount_fen: 300,
        subject: "tea".to_owned(),
        lifetime_ms: 0,
    };
    let order =
        merchants.place_order(with_token(&key, place)).await.expect("placed").into_inner().order;
    let mut fixture = Fixture {
        ledger_client: LedgerClient::new(channel.clone()),
        phone,
        order: phone_id(&order),
    };

    fixture.set_max_balance(merchant, 10).await;
    for attempt in 1..=2 {
        assert_eq!(
            fixture.pay().await,
            Err(from_ledger(MAX_BALANCE_EXCEEDED)),
            "attempt {attempt}: the merchant's account is full"
        );
        assert_eq!(fixture.balance().await, 1_000, "attempt {attempt}: the money came back");
    }
    fixture.set_max_balance(merchant, 0).await;
    assert_eq!(fixture.pay().await, Ok(()), "the same payer pays the same order");
    assert_eq!(fixture.balance().await, 700);
    assert_eq!(fixture.pay().await, Ok(()), "a repeat has the first result");
    assert_eq!(fixture.balance().await, 700, "a repeat pays nothing");

    // A refund to a closed account becomes a suspense item: the ledger keeps the money until an
    // operator books it to another account.
    let mut refund_state = async || {
        let refund = RefundOrderRequest {
            merchant: id(merchant),
            number: "A-1".to_owned(),
            refund: "R-1".to_owned(),
            amount_fen: 100,
            ..RefundOrderRequest::default()
        };
        merchants
            .refund_order(with_token(&key, refund))
            .await
            .expect("refunded")
            .into_inner()
            .state()
    };
    let withdraw =
        WithdrawRequest { id: id(6), account: id(PAYER), amount_fen: 700, ..Default::default() };
    fixture.ledger_client.withdraw(withdraw).await.expect("the account is emptied");
    let close = CloseAccountRequest { account: id(PAYER) };
    fixture.ledger_client.close_account(close).await.expect("the account is closed");
    assert_ne!(refund_state().await, MoneyState::Arrived);
    let (shard, number) = wait_for_suspense_item(&mut fixture.ledger_client, PAYER).await;
    assert_eq!(refund_state().await, MoneyState::Suspended);
    let retry = RetrySuspenseItemRequest { id: id(7), shard, number, account: id(merchant) };
    fixture.ledger_client.retry_suspense_item(retry).await.expect("the refund is booked");
    assert_eq!(refund_state().await, MoneyState::Redirected);

    assert_audit_passes(channel).await;
}

#[tokio::test]
async fn neighbouring_order_ids_and_those_of_other_users_do_not_collide() {
    let (node, channel) = start(&["--open-registration"]).await;
    let other_payer = 2;
    let phone = node.phone();
    let first_payer = register(&phone, PAYER, 1_000).await;
    let second_payer = register(&phone, other_payer, 1_000).await;
    for order in 1..=8 {
        let first_packet = direct_packet(order, other_payer, 10);
        let second_packet = direct_packet(order, PAYER, 10);
        let (first, second) = tokio::join!(
            phone.send(&first_payer, &first_packet, ""),
            phone.send(&second_payer, &second_packet, "")
        );
        assert_ne!(first.expect("sent").packet, second.expect("sent").packet);
    }
    for user in [PAYER, other_payer] {
        assert_eq!(balance_fen(&phone, user).await, 1_000 - 8 * 10, "user {user}");
    }
    assert_audit_passes(channel).await;
}
