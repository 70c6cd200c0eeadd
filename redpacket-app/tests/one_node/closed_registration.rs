//! A node without `--open-registration`. Only a program, which is a trusted back-end service with
//! its own credential, may register users and bring money in.

use redpacket_client::phone::Session;
use redpacket_proto::ledger::v1::ledger_client::LedgerClient;
use redpacket_proto::ledger::v1::{FundRequest, GetAccountRequest};

use crate::codes::{BAD_TOKEN, FUNDING_CLOSED};
use crate::grpc_helpers::{assert_refused, with_token};
use crate::http_api::hex_id;
use crate::node::{PROGRAM_CREDENTIAL, id, start};
use crate::phone::{acting_for, balance_fen, refusal, register};

#[tokio::test]
async fn only_its_user_can_use_a_wallet() {
    let (node, channel) = start(&[]).await;
    let phone = node.phone();
    let session = register(&phone, 1, 0).await;
    let other = register(&phone, 2, 0).await;
    phone.balance(&session).await.expect("the token belongs to the user");
    for (what, token) in [
        ("no token", None),
        ("another user's token", Some(other.token.as_str())),
        ("a forged token", Some("forged")),
    ] {
        let balance = node.get(&format!("/api/balance?user={}", hex_id(1)), token);
        assert_eq!(balance.status_and_code(), (401, BAD_TOKEN), "{what}");
        // Members of a chat see each other's id and name, so these must not be enough to get a
        // token.
        let registered = phone.register(token, session.user, "user 1", 0).await;
        assert_eq!(refusal(registered), Some(BAD_TOKEN), "{what}");
    }
    let Session { user, token } = session;
    let registered = phone.register(Some(&token), user, "user 1", 0).await;
    assert_eq!(refusal(registered), Some(BAD_TOKEN), "a registration with the user's own token");
    let registered = phone.register(None, 3_u128.to_be_bytes(), "user 3", 0).await;
    assert_eq!(refusal(registered), Some(BAD_TOKEN), "a registration by a stranger");
    let new_session = register(&phone, 1, 0).await;
    phone.balance(&new_session).await.expect("the new token belongs to the user");
    let account = GetAccountRequest { account: id(1), max_stale_ms: 0 };
    let mut ledger_client = LedgerClient::new(channel);
    assert_refused(
        ledger_client.get_account(with_token(&token, account.clone())).await,
        BAD_TOKEN,
        "a call to the ledger with a user's token",
    );
    ledger_client
        .get_account(with_token(PROGRAM_CREDENTIAL, account))
        .await
        .expect("a program may use the ledger");
}

#[tokio::test]
async fn only_programs_can_fund_a_wallet() {
    let (node, channel) = start(&[]).await;
    let phone = node.phone();
    let mut ledger_client = LedgerClient::new(channel);
    let session = register(&phone, 1, 0).await;
    let top_up = 5_u128.to_be_bytes();
    let by_user = phone.top_up(&session, top_up, 20).await;
    assert_eq!(refusal(by_user), Some(FUNDING_CLOSED), "a top-up by the user");
    let fund = || FundRequest { id: id(6), account: id(1), amount_fen: 300, currency: 0 };
    assert_refused(
        ledger_client.fund(with_token(&session.token, fund())).await,
        BAD_TOKEN,
        "funding by the user",
    );
    assert_eq!(balance_fen(&phone, 1).await, 0);

    phone.top_up(&acting_for(1), top_up, 20).await.expect("topped up by a program");
    for _ in 0..2 {
        ledger_client
            .fund(with_token(PROGRAM_CREDENTIAL, fund()))
            .await
            .expect("funded; the repeat has no effect");
    }
    assert_eq!(balance_fen(&phone, 1).await, 320);
    register(&phone, 2, 4_000).await;
    assert_eq!(balance_fen(&phone, 2).await, 4_000);
}
