//! The batching client of the payment server, which combines the transfers of concurrent callers
//! into one call. Each transfer is booked once although the ledger's leader is killed, and an error
//! affects only its own transfer. Amounts are in fen (1/100 yuan).

use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use redpacket_client::{
    BatchingClient, CallError, Endpoints, Id, Transfer, TransferReceipt, book_batch,
};
use redpacket_proto::ledger::v1::ledger_client::LedgerClient;
use redpacket_proto::ledger::v1::{
    AccountKind, FundRequest, GetAccountRequest, OpenAccountRequest,
};
use tercet_tests::local::LocalCluster;
use tokio::task::JoinSet;
use tonic::transport::Endpoint;

use crate::fixtures::in_set;

const TIMEOUT: Duration = Duration::from_secs(60);
const INITIAL_BALANCE_FEN: i64 = 100_000;
const TRANSFERS: u128 = 600;
const SAME_ACCOUNT: u16 = redpacket_ledger::Refusal::SameAccount.number();
const INSUFFICIENT_FUNDS: u16 = redpacket_ledger::Refusal::InsufficientFunds.number();
const ID_REUSED: u16 = redpacket_ledger::Refusal::IdReused.number();

const fn id(number: u128) -> Id {
    number.to_be_bytes()
}

/// The accounts are spread over both sets, so that a batch has payers and payees in each.
const fn account_id(number: u128) -> Id {
    id(in_set(if number.is_multiple_of(3) { 1 } else { 0 }, number))
}

const fn transfer(number: u128, debit: u128, credit: u128, amount_fen: i64) -> Transfer {
    Transfer {
        id: id(number),
        debit: account_id(debit),
        credit: account_id(credit),
        amount_fen,
        code: 0,
        memo: id(0),
    }
}

fn endpoints(cluster: &LocalCluster) -> Endpoints {
    let file = cluster.cluster_file();
    let nodes = file["app"].as_array().expect("list of nodes");
    let connection = |node: &serde_json::Value| {
        let address = node["grpc"].as_str().expect("address").to_owned();
        let endpoint = Endpoint::from_shared(format!("http://{address}")).expect("address");
        (address, endpoint.connect_lazy())
    };
    Endpoints::new(nodes.iter().map(connection).collect(), 0).expect("at least one node")
}

async fn open_account(endpoints: &Endpoints, account: u128, fund_fen: i64) {
    let account = Bytes::copy_from_slice(&account_id(account));
    let request = OpenAccountRequest {
        account: account.clone(),
        kind: AccountKind::User.into(),
        currency: 0,
    };
    let opened = endpoints.call(TIMEOUT, |channel| {
        let request = request.clone();
        async move { LedgerClient::new(channel).open_account(request).await }
    });
    opened.await.expect("open the account");
    if fund_fen > 0 {
        let request =
            FundRequest { id: account.clone(), account, amount_fen: fund_fen, currency: 0 };
        let funded = endpoints.call(TIMEOUT, |channel| {
            let request = request.clone();
            async move { LedgerClient::new(channel).fund(request).await }
        });
        funded.await.expect("fund the account");
    }
}

async fn balance(endpoints: &Endpoints, account: u128) -> i64 {
    let account = Bytes::copy_from_slice(&account_id(account));
    let reply = endpoints.call(TIMEOUT, |channel| {
        let request = GetAccountRequest { account: account.clone(), max_stale_ms: 0 };
        async move { LedgerClient::new(channel).get_account(request).await }
    });
    reply.await.expect("get the account").balance_fen
}

#[tokio::test(flavor = "multi_thread")]
async fn batched_transfers_are_booked_once_across_a_leader_failover() {
    let cluster = Arc::new(LocalCluster::start_with_app());
    let endpoints = Arc::new(endpoints(&cluster));
    // Accounts 1 to 4 pay, and accounts 5 to 8 receive.
    for account in 1..=8 {
        open_account(&endpoints, account, if account <= 4 { INITIAL_BALANCE_FEN } else { 0 }).await;
    }
    let client = BatchingClient::new(Arc::clone(&endpoints), TIMEOUT);
    let kill = {
        let cluster = Arc::clone(&cluster);
        tokio::task::spawn_blocking(move || {
            cluster.run_ok(&["dev", "kill", "ledger-leader", "--signal", "9"]);
        })
    };
    let mut callers = JoinSet::new();
    for number in 0..TRANSFERS {
        let client = client.clone();
        callers.spawn(async move {
            let transfer = transfer(1_000 + number, 1 + number % 4, 5 + number % 4, 1);
            let booked = client.transfer(transfer).await?;
            // A repeat books nothing and gets the same result.
            let repeated = client.transfer(transfer).await?;
            Ok::<_, CallError>((booked, repeated))
        });
    }
    for result in callers.join_all().await {
        let (booked, repeated) = result.expect("book the transfer");
        assert_eq!(booked.journal, repeated.journal);
    }
    kill.await.expect("kill the leader");
    let paid_per_account_fen = i64::try_from(TRANSFERS / 4).expect("fits");
    for account in 1..=4 {
        assert_eq!(
            balance(&endpoints, account).await,
            INITIAL_BALANCE_FEN - paid_per_account_fen,
            "account {account}"
        );
    }

    // Each transfer of a batch is refused on its own, with the same error as in a single call.
    let table = [
        (transfer(2_001, 1, 1, 1), Some(SAME_ACCOUNT)),
        (transfer(2_002, 1, 2, INITIAL_BALANCE_FEN * 10), Some(INSUFFICIENT_FUNDS)),
        (transfer(1_000, 1, 5, 2), Some(ID_REUSED)),
        (transfer(2_003, 1, 2, 7), None),
    ];
    let batch = book_batch(&endpoints, TIMEOUT, table.iter().map(|(transfer, _)| transfer))
        .await
        .expect("call");
    for ((transfer, refusal), result) in table.iter().zip(batch.transfers) {
        assert_eq!(result.err(), *refusal, "{transfer:?}");
        match (client.transfer(*transfer).await, refusal) {
            (Ok(TransferReceipt { journal, .. }), None) => assert!(journal > 0),
            (Err(CallError::Refused { number, text, .. }), Some(refusal)) => {
                assert!(number == *refusal && !text.is_empty(), "{transfer:?}: {number}, {text}");
            }
            (result, _) => panic!("{transfer:?}: {result:?}"),
        }
    }
    let final_balance = balance(&endpoints, 1).await;
    assert_eq!(
        final_balance,
        INITIAL_BALANCE_FEN - paid_per_account_fen - 7,
        "a refused transfer changed the balance"
    );
}
