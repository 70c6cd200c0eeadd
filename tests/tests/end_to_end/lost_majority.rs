//! Without a majority, a node returns no possibly stale balance unless the caller allows it.

use std::time::{Duration, Instant};

use proto::ledger::v1::GetAccountRequest;
use proto::ledger::v1::ledger_client::LedgerClient;
use proto::outcome::{Outcome, outcome_of};
use proto::packet::v1::RegisterUserRequest;
use proto::packet::v1::red_packet_client::RedPacketClient;
use tests::local::LocalCluster;
use tokio::task::JoinSet;
use tonic::Status;
use tonic::transport::{Channel, Endpoint};

use crate::fixtures::id;

const TIMEOUT: Duration = Duration::from_secs(60);
/// A node returns a result or an error within this time.
const CALL_TIMEOUT: Duration = Duration::from_secs(15);
/// Enough users that each ledger group has some.
const USERS: u128 = 8;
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
    let cluster = LocalCluster::start(true);
    let file = cluster.cluster_file();
    let address = file["app"][0]["grpc"].as_str().expect("address").to_owned();
    let node = Endpoint::try_from(format!("http://{address}"))
        .expect("address")
        .timeout(CALL_TIMEOUT)
        .connect_lazy();
    for user in 1..=USERS {
        let request =
            RegisterUserRequest { user: id(user), name: format!("user {user}"), fund_fen: 500 };
        let deadline = Instant::now() + TIMEOUT;
        while let Err(status) =
            RedPacketClient::new(node.clone()).register_user(request.clone()).await
        {
            assert!(Instant::now() < deadline, "cannot register the user: {status}");
        }
        assert_eq!(balance(&node, user, 0).await.expect("read with a majority"), 500);
    }
    for dead in ["a2", "a3"] {
        cluster.run_ok(&["dev", "kill", dead]);
    }
    for user in 1..=USERS {
        let stale = balance(&node, user, HOUR_MS).await.expect("stale read");
        assert_eq!(stale, 500, "user {user}");
    }
    // Concurrently, because each read waits for a majority until its deadline.
    let mut reads = JoinSet::new();
    for user in 1..=USERS {
        let node = node.clone();
        reads.spawn(async move { (user, balance(&node, user, 0).await) });
    }
    for (user, result) in reads.join_all().await {
        let status = result.expect_err("a linearizable read needs a majority");
        assert!(matches!(outcome_of(&status), Outcome::NotApplied(_)), "user {user}: {status}");
    }
    let recent = balance(&node, 1, 1).await.expect_err("the data is older than 1 ms");
    assert!(matches!(outcome_of(&recent), Outcome::NotApplied(_)), "{recent}");
    cluster.run_ok(&["dev", "start", "a2"]);
    let deadline = Instant::now() + TIMEOUT;
    for user in 1..=USERS {
        while !matches!(balance(&node, user, 0).await, Ok(500)) {
            assert!(Instant::now() < deadline, "reads still fail with two of three nodes");
        }
    }
}
