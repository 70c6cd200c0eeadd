//! The API keys of merchants, and which users can see a merchant's order.

use redpacket_client::phone::MerchantOrderState;
use redpacket_proto::pay::v1::merchants_client::MerchantsClient;
use redpacket_proto::pay::v1::{
    CloseOrderRequest, PlaceOrderRequest, RegisterMerchantReply, RegisterMerchantRequest,
};
use tercet_proto::outcome::{Outcome, outcome_of};
use tonic::transport::Channel;
use tonic::{Response, Status};

use crate::codes::{BAD_TOKEN, ORDER_UNKNOWN, from_ledger};
use crate::grpc_helpers::with_token;
use crate::node::{PROGRAM_CREDENTIAL, id, start};
use crate::phone::{self, acting_for, phone_id};

const PASSWORD: &str = "135790";

/// The error code of a refusal, or `None` if the call succeeded.
fn error_code<T>(answer: Result<Response<T>, Status>) -> Option<u16> {
    match outcome_of(&answer.err()?) {
        Outcome::Refused { number } => Some(number),
        other => panic!("no refusal: {other:?}"),
    }
}

async fn register(
    merchants: &mut MerchantsClient<Channel>,
    merchant: u128,
    renew_keys: bool,
) -> RegisterMerchantReply {
    let request = RegisterMerchantRequest {
        merchant: id(merchant),
        name: "Tea shop".to_owned(),
        renew_keys,
        ..Default::default()
    };
    merchants
        .register_merchant(with_token(PROGRAM_CREDENTIAL, request))
        .await
        .expect("registered")
        .into_inner()
}

fn place(merchant: u128, number: &str) -> PlaceOrderRequest {
    PlaceOrderRequest {
        merchant: id(merchant),
        number: number.to_owned(),
        amount_fen: 300,
        subject: "tea".to_owned(),
        lifetime_ms: 0,
    }
}

#[tokio::test]
async fn new_key_of_a_merchant_invalidates_only_its_previous_one() {
    let (_node, channel) = start(&["--proxy", "127.0.0.0/8", "--address-rate", "1"]).await;
    let mut merchants = MerchantsClient::new(channel);
    let (first_keys, other_keys) =
        (register(&mut merchants, 0x51, false).await, register(&mut merchants, 0x52, false).await);
    assert_eq!(
        register(&mut merchants, 0x51, false).await,
        first_keys,
        "a repeat returns the same keys"
    );
    let renewed = register(&mut merchants, 0x51, true).await;
    assert!(renewed.key != first_keys.key && renewed.webhook_secret != first_keys.webhook_secret);
    assert_eq!(register(&mut merchants, 0x51, false).await, renewed);
    for (what, merchant, key, expected_code) in [
        ("the previous key", 0x51, &first_keys.key, Some(BAD_TOKEN)),
        ("the new key", 0x51, &renewed.key, None),
        ("the other merchant's own key", 0x52, &other_keys.key, None),
        ("the new key for another merchant", 0x52, &renewed.key, Some(BAD_TOKEN)),
        ("a program's credential", 0x51, &PROGRAM_CREDENTIAL.to_owned(), Some(BAD_TOKEN)),
    ] {
        let placed = merchants.place_order(with_token(key, place(merchant, "A-1"))).await;
        assert_eq!(error_code(placed), expected_code, "{what}");
    }

    // The rate limit of an address applies to merchants too.
    let calls = (0..20).map(|_| {
        let (mut merchants, mut request) =
            (merchants.clone(), with_token(&other_keys.key, place(0x52, "A-1")));
        request.metadata_mut().insert("x-forwarded-for", "192.0.2.1".parse().expect("ASCII"));
        async move { merchants.place_order(request).await.map_err(|status| outcome_of(&status)) }
    });
    let replies = futures::future::join_all(calls).await;
    assert!(replies.iter().any(|reply| matches!(reply, Err(Outcome::NotApplied(_)))));
}

#[tokio::test]
async fn paid_order_is_visible_only_to_its_payer() {
    let (node, channel) = start(&["--open-registration"]).await;
    let mut merchants = MerchantsClient::new(channel);
    let phone = node.phone();
    let payer = phone::register(&phone, 1, 1_000).await;
    phone::register(&phone, 2, 1_000).await;
    phone.set_pay_password(&payer, "", PASSWORD).await.expect("set");
    let key = register(&mut merchants, 0x51, false).await.key;
    let mut orders = Vec::new();
    for number in ["1000", "1001"] {
        let order =
            merchants.place_order(with_token(&key, place(0x51, number))).await.expect("placed");
        orders.push(phone_id(&order.get_ref().order));
    }
    for user in [1, 2] {
        let shown = phone.order_to_pay(&acting_for(user), orders[0]).await.expect("shown");
        assert_eq!(shown.order.state, MerchantOrderState::Open, "user {user}");
        assert_eq!(shown.has_password, user == 1);
    }
    // Repeat the payment until the money has arrived in the merchant's account.
    while !phone.pay(&payer, orders[0], PASSWORD).await.expect("paid") {}
    let close =
        CloseOrderRequest { merchant: id(0x51), number: "1001".to_owned(), ..Default::default() };
    merchants.close_order(with_token(&key, close)).await.expect("closed");
    let unknown = Err(Some(from_ledger(ORDER_UNKNOWN)));
    for (user, order, expected) in [
        (1, orders[0], Ok(MerchantOrderState::Paid)),
        (2, orders[0], unknown),
        (1, orders[1], unknown),
        (2, 77_u128.to_be_bytes(), unknown),
    ] {
        let shown = phone.order_to_pay(&acting_for(user), order).await;
        let state = shown.map(|shown| shown.order.state).map_err(|error| error.refusal());
        assert_eq!(state, expected, "user {user}");
    }
}
