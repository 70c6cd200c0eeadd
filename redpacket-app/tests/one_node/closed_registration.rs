//! A node without `--open-registration`. Only a program, which is a trusted back-end service with
//! its own credential, may register users and bring money in.

use redpacket_proto::ledger::v1::ledger_client::LedgerClient;
use redpacket_proto::ledger::v1::{FundRequest, GetAccountRequest};
use redpacket_proto::packet::v1::red_packet_client::RedPacketClient;
use redpacket_proto::packet::v1::{BalanceRequest, RegisterUserRequest};
use redpacket_proto::pay::v1::TopUpRequest;
use redpacket_proto::pay::v1::wallet_client::WalletClient;
use tonic::transport::Channel;

use crate::codes::{BAD_TOKEN, FUNDING_CLOSED};
use crate::grpc_helpers::{assert_refused, with_token};
use crate::node::{PROGRAM_CREDENTIAL, id, start};

fn registration(user: u128, fund_fen: i64) -> RegisterUserRequest {
    RegisterUserRequest { user: id(user), name: format!("user {user}"), fund_fen }
}

/// Registers a user as a program. Returns the token of a new session.
async fn new_session(phone: &mut RedPacketClient<Channel>, user: u128) -> String {
    let reply = phone.register_user(with_token(PROGRAM_CREDENTIAL, registration(user, 0))).await;
    reply.expect("registered").into_inner().token
}

async fn balance(phone: &mut RedPacketClient<Channel>, user: u128, token: &str) -> i64 {
    let reply = phone.balance(with_token(token, BalanceRequest { user: id(user) })).await;
    reply.expect("the token belongs to the user").into_inner().balance_fen
}

#[tokio::test]
async fn only_its_user_can_use_a_wallet() {
    let (_node, channel) = start(&[]).await;
    let mut phone = RedPacketClient::new(channel.clone());
    assert_refused(
        phone.register_user(registration(1, 0)).await,
        BAD_TOKEN,
        "a registration by a stranger",
    );
    let (token, other_token) = (new_session(&mut phone, 1).await, new_session(&mut phone, 2).await);
    assert_eq!(balance(&mut phone, 1, &token).await, 0);
    for (what, wrong_token) in [
        ("no token", ""),
        ("another user's token", other_token.as_str()),
        ("a forged token", "forged"),
    ] {
        assert_refused(
            phone.balance(with_token(wrong_token, BalanceRequest { user: id(1) })).await,
            BAD_TOKEN,
            what,
        );
        // Members of a chat see each other's id and name, so these must not be enough to get a
        // token.
        assert_refused(
            phone.register_user(with_token(wrong_token, registration(1, 0))).await,
            BAD_TOKEN,
            what,
        );
    }
    assert_refused(
        phone.register_user(with_token(&token, registration(1, 0))).await,
        BAD_TOKEN,
        "a registration with the user's own token",
    );
    let new_token = new_session(&mut phone, 1).await;
    assert_eq!(balance(&mut phone, 1, &new_token).await, 0);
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
    let (_node, channel) = start(&[]).await;
    let (mut phone, mut wallet) =
        (RedPacketClient::new(channel.clone()), WalletClient::new(channel.clone()));
    let mut ledger_client = LedgerClient::new(channel);
    let token = new_session(&mut phone, 1).await;
    let top_up = || TopUpRequest { user: id(1), id: id(5), amount_fen: 20 };
    assert_refused(
        wallet.top_up(with_token(&token, top_up())).await,
        FUNDING_CLOSED,
        "a top-up by the user",
    );
    let fund = || FundRequest { id: id(6), account: id(1), amount_fen: 300, currency: 0 };
    assert_refused(
        ledger_client.fund(with_token(&token, fund())).await,
        BAD_TOKEN,
        "funding by the user",
    );
    assert_eq!(balance(&mut phone, 1, &token).await, 0);

    wallet.top_up(with_token(PROGRAM_CREDENTIAL, top_up())).await.expect("topped up by a program");
    for _ in 0..2 {
        ledger_client
            .fund(with_token(PROGRAM_CREDENTIAL, fund()))
            .await
            .expect("funded; the repeat has no effect");
    }
    assert_eq!(balance(&mut phone, 1, &token).await, 320);
    let funded = phone
        .register_user(with_token(PROGRAM_CREDENTIAL, registration(2, 4_000)))
        .await
        .expect("registered by a program");
    assert_eq!(balance(&mut phone, 2, &funded.into_inner().token).await, 4_000);
}
