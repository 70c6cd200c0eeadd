//! A cluster with closed registration: only programs bring money in.

use proto::ledger::v1::ledger_client::LedgerClient;
use proto::ledger::v1::{FundRequest, GetAccountRequest};
use proto::outcome::{Outcome, outcome_of};
use proto::packet::v1::red_packet_client::RedPacketClient;
use proto::packet::v1::{BalanceRequest, RegisterUserRequest};
use proto::pay::v1::TopUpRequest;
use proto::pay::v1::wallet_client::WalletClient;
use tonic::transport::Channel;
use tonic::{Request, Response, Status};

use crate::node::{PROGRAM, id, start};

const BAD_TOKEN: u16 = 20_004;
const FUNDING_CLOSED: u16 = 20_005;

/// A request with `token`; empty: without one.
fn showing<T>(token: &str, body: T) -> Request<T> {
    let mut request = Request::new(body);
    if !token.is_empty() {
        request
            .metadata_mut()
            .insert("authorization", format!("Bearer {token}").parse().expect("ASCII"));
    }
    request
}

fn refused<T>(answer: Result<Response<T>, Status>, number: u16, what: &str) {
    let Err(status) = answer else { panic!("{what} is done") };
    assert_eq!(outcome_of(&status), Outcome::Refused { number }, "{what}: {status}");
}

fn register(user: u128, fund_fen: i64) -> RegisterUserRequest {
    RegisterUserRequest { user: id(user), name: format!("user {user}"), fund_fen }
}

/// Registers a user as a program. Returns the token of a new session.
async fn session(phone: &mut RedPacketClient<Channel>, user: u128) -> String {
    let reply = phone.register_user(showing(PROGRAM, register(user, 0))).await;
    reply.expect("registered").into_inner().token
}

async fn balance(phone: &mut RedPacketClient<Channel>, user: u128, token: &str) -> i64 {
    let reply = phone.balance(showing(token, BalanceRequest { user: id(user) })).await;
    reply.expect("the right user").into_inner().balance_fen
}

#[tokio::test]
async fn only_its_user_can_use_a_wallet() {
    let (_node, channel) = start(&[]).await;
    let mut phone = RedPacketClient::new(channel.clone());
    refused(phone.register_user(register(1, 0)).await, BAD_TOKEN, "a registration by a stranger");
    let (token, other) = (session(&mut phone, 1).await, session(&mut phone, 2).await);
    assert_eq!(balance(&mut phone, 1, &token).await, 0);
    for (what, shown) in
        [("no token", ""), ("another user's token", other.as_str()), ("a forged token", "forged")]
    {
        refused(
            phone.balance(showing(shown, BalanceRequest { user: id(1) })).await,
            BAD_TOKEN,
            what,
        );
        // Members of a chat can see each other's id and name.
        refused(phone.register_user(showing(shown, register(1, 0))).await, BAD_TOKEN, what);
    }
    refused(phone.register_user(showing(&token, register(1, 0))).await, BAD_TOKEN, "a renewal");
    let again = session(&mut phone, 1).await;
    assert_eq!(balance(&mut phone, 1, &again).await, 0);
    let account = GetAccountRequest { account: id(1), max_stale_ms: 0 };
    let mut ledger_client = LedgerClient::new(channel);
    refused(
        ledger_client.get_account(showing(&token, account.clone())).await,
        BAD_TOKEN,
        "the ledger, for a user",
    );
    ledger_client.get_account(showing(PROGRAM, account)).await.expect("a program");
}

#[tokio::test]
async fn only_programs_can_fund_a_wallet() {
    let (_node, channel) = start(&[]).await;
    let (mut phone, mut wallet) =
        (RedPacketClient::new(channel.clone()), WalletClient::new(channel.clone()));
    let mut ledger_client = LedgerClient::new(channel);
    let token = session(&mut phone, 1).await;
    let top_up = || TopUpRequest { user: id(1), id: id(5), amount_fen: 20 };
    refused(wallet.top_up(showing(&token, top_up())).await, FUNDING_CLOSED, "a top-up by the user");
    let fund = || FundRequest { id: id(6), account: id(1), amount_fen: 300, currency: 0 };
    refused(ledger_client.fund(showing(&token, fund())).await, BAD_TOKEN, "funding by the user");
    assert_eq!(balance(&mut phone, 1, &token).await, 0);

    wallet.top_up(showing(PROGRAM, top_up())).await.expect("topped up by a program");
    for _ in 0..2 {
        ledger_client.fund(showing(PROGRAM, fund())).await.expect("funded, once");
    }
    assert_eq!(balance(&mut phone, 1, &token).await, 320);
    let funded = phone
        .register_user(showing(PROGRAM, register(2, 4_000)))
        .await
        .expect("registered by a program");
    assert_eq!(balance(&mut phone, 2, &funded.into_inner().token).await, 4_000);
}
