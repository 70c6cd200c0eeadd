//! A node without a majority cannot confirm that its data is current. It refuses to read a balance,
//! unless the caller allows a stale result with `max_stale_ms`.

use std::time::Duration;

use redpacket_proto::ledger::v1::GetAccountRequest;
use redpacket_proto::ledger::v1::ledger_client::LedgerClient;
use tercet_proto::outcome::{Outcome, outcome_of};
use tercet_tests::local::LocalCluster;
use tercet_wait::Wait;
use tokio::task::JoinSet;
use tonic::Status;
use tonic::transport::{Channel, Endpoint};

use crate::fixtures::{id, phone_client, register};

const TIMEOUT: Duration = Duration::from_secs(60);
/// A node returns a result or an error within this time.
const CALL_TIMEOUT: Duration = Duration::from_secs(15);
/// There are enough users that each shard of the ledger has some.
const USERS: u128 = 8;
const BALANCE_FEN: i64 = 500;
/// The `max_stale_ms` of a linearizable read.
const LINEARIZABLE: u64 = 0;
const HOUR_MS: u64 = 3_600_000;

async fn balance(node: &Channel, user: u128, max_stale_ms: u64) -> Result<i64, Status> {
    let request = GetAccountRequest { account: id(user), max_stale_ms };
    LedgerClient::new(node.clone())
        .get_account(request)
        .await
        .map(|reply| reply.into_inner().balance_fen)
}

#[tokio::test]
async fn without_a_majority_only_stale_reads_succeed() {
    let cluster = LocalCluster::start_with_app();
    let file = cluster.cluster_file();
    let address = file["app"][0]["grpc"].as_str().expect("address").to_owned();
    let node = Endpoint::try_from(format!("http://{address}"))
        .expect("address")
        .timeout(CALL_TIMEOUT)
        .connect_lazy();
    let phone = phone_client(&cluster);
    for user in 1..=USERS {
        register(&phone, user, BALANCE_FEN).await;
        assert_eq!(
            balance(&node, user, LINEARIZABLE).await.expect("read with a majority"),
            BALANCE_FEN
        );
    }
    for app_node in ["a2", "a3"] {
        cluster.run_ok(&["dev", "kill", app_node]);
    }
    for user in 1..=USERS {
        let stale = balance(&node, user, HOUR_MS).await.expect("stale read");
        assert_eq!(stale, BALANCE_FEN, "user {user}");
    }
    // The reads run concurrently, because each waits for a majority until its deadline. The last
    // one needs a majority because the data is older than 1 ms.
    let mut reads = JoinSet::new();
    for (user, max_stale_ms) in (1..=USERS).map(|user| (user, LINEARIZABLE)).chain([(1, 1)]) {
        let node = node.clone();
        reads.spawn(async move { (user, max_stale_ms, balance(&node, user, max_stale_ms).await) });
    }
    for (user, max_stale_ms, result) in reads.join_all().await {
        let read = format!("user {user}, max_stale_ms {max_stale_ms}");
        let status = result.expect_err(&read);
        assert!(matches!(outcome_of(&status), Outcome::NotApplied(_)), "{read}: {status}");
    }
    cluster.run_ok(&["dev", "start", "a2"]);
    let wait = Wait::up_to(TIMEOUT);
    for user in 1..=USERS {
        while !matches!(balance(&node, user, LINEARIZABLE).await, Ok(BALANCE_FEN)) {
            wait.check("reads still fail with two of three nodes");
        }
    }
}
