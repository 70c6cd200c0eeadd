//! A set of the payment app loses its majority, and continues from a survivor that lacks payments
//! to and from the other set. Amounts are in fen.

use std::time::Duration;

use redpacket_proto::ledger::v1::ledger_client::LedgerClient;
use redpacket_proto::ledger::v1::{
    AccountKind, FundRequest, GetAccountRequest, OpenAccountRequest, TransferRequest,
};
use tercet_proto::outcome::{Outcome, outcome_of};
use tercet_tests::local::{LocalCluster, output_text};
use tercet_wait::Wait;
use tonic::Status;
use tonic::transport::{Channel, Endpoint};

use crate::fixtures::{id, in_set};

const TIMEOUT: Duration = Duration::from_secs(60);
const ANN: u128 = in_set(0, 1);
const BEN: u128 = in_set(1, 1);
const CAI: u128 = in_set(1, 2);

/// Repeats a call until it succeeds.
async fn retry<T>(call: impl AsyncFn() -> Result<T, Status>) -> T {
    let wait = Wait::up_to(TIMEOUT).every(Duration::from_millis(100));
    loop {
        match call().await {
            Ok(reply) => return reply,
            Err(status) => wait.sleep(status).await,
        }
    }
}

struct Ledger(LedgerClient<Channel>);

impl Ledger {
    fn at(cluster: &LocalCluster, name: &str) -> Self {
        let file = cluster.cluster_file();
        let mut nodes = file["app"].as_array().expect("list of nodes").iter();
        let node = nodes.find(|node| node["node"] == name).expect("the node exists");
        let address = format!("http://{}", node["grpc"].as_str().expect("an address"));
        Self(LedgerClient::new(Endpoint::try_from(address).expect("an address").connect_lazy()))
    }

    async fn open(&self, account: u128) -> Result<(), Status> {
        let kind = AccountKind::User.into();
        let open = OpenAccountRequest { account: id(account), kind, currency: 0 };
        self.0.clone().open_account(open).await?;
        let fund =
            FundRequest { id: id(account), account: id(account), amount_fen: 1_000, currency: 0 };
        self.0.clone().fund(fund).await.map(drop)
    }

    /// The amount is also a part of the id.
    async fn transfer(&self, payer: u128, payee: u128, fen: u8) -> Result<(), Status> {
        let request = TransferRequest {
            id: id(1_000 + u128::from(fen)),
            debit: id(payer),
            credit: id(payee),
            amount_fen: fen.into(),
            ..TransferRequest::default()
        };
        self.0.clone().transfer(request).await.map(drop)
    }

    async fn wait_for_balance(&self, account: u128, fen: i64) {
        retry(async || {
            let request = GetAccountRequest { account: id(account), max_stale_ms: 0 };
            let found = self.0.clone().get_account(request).await?.into_inner().balance_fen;
            let differs = || Status::aborted(format!("{account:x} has {found}, not {fen}"));
            (found == fen).then_some(()).ok_or_else(differs)
        })
        .await;
    }
}

fn members(cluster: &LocalCluster, set: usize) -> [String; 3] {
    let voters = cluster.run_json(&["set", "list"])[set]["voters"].take();
    serde_json::from_value(voters).expect("three names")
}

#[tokio::test(flavor = "multi_thread")]
async fn a_recovered_set_is_read_only_until_its_lost_payments_are_booked() {
    let cluster = LocalCluster::empty();
    cluster.run_ok(&["dev", "up", "--app", "--app-nodes", "6", "--sets", "2", "--nodes", "1"]);
    cluster.wait_until_healthy();
    let [survivor, first_lost, second_lost] = members(&cluster, 0);
    let ledger = Ledger::at(&cluster, &members(&cluster, 1)[0]);
    for account in [ANN, BEN, CAI] {
        retry(async || ledger.open(account).await).await;
    }
    retry(async || ledger.transfer(ANN, BEN, 1).await).await;
    ledger.wait_for_balance(BEN, 1_001).await;
    Ledger::at(&cluster, &survivor).wait_for_balance(ANN, 999).await;

    cluster.run_ok(&["dev", "kill", &survivor]);
    retry(async || ledger.transfer(ANN, BEN, 20).await).await;
    retry(async || ledger.transfer(CAI, ANN, 100).await).await;
    ledger.wait_for_balance(BEN, 1_021).await;
    ledger.wait_for_balance(ANN, 1_079).await;
    cluster.run_ok(&["dev", "kill", &first_lost]);
    cluster.run_ok(&["dev", "kill", &second_lost]);
    retry(async || ledger.transfer(BEN, ANN, 4).await).await;
    // It does not become ready without its majority.
    drop(cluster.run(&["dev", "start", &survivor]));
    let unlock = cluster.run(&["unlock"]);
    assert!(!unlock.status.success(), "a set does not answer: {}", output_text(&unlock));
    cluster.run_ok(&["recover", "--lost", &format!("{first_lost},{second_lost}"), "--yes"]);

    ledger.wait_for_balance(ANN, 999).await;
    let status = ledger.transfer(ANN, BEN, 2).await.expect_err("the set is read-only");
    assert!(status.message().contains("read-only"), "{status}");
    assert!(matches!(outcome_of(&status), Outcome::NotApplied { .. }), "{status}");
    retry(async || ledger.transfer(BEN, CAI, 7).await).await;
    assert!(output_text(&cluster.run(&["cluster", "status"])).contains("read-only"));
    for _ in 0..2 {
        let listed = cluster.run(&["unlock"]);
        let text = output_text(&listed);
        assert_eq!(listed.status.code(), Some(1), "{text}");
        for expected in [
            "20 fen to set 1; take it from the issue account",
            &format!("100 fen from set 1; return it to account {CAI:032x}"),
            "differences: 2;",
            "set 0 stays read-only",
        ] {
            assert!(text.contains(expected), "{text}");
        }
    }

    let booked = cluster.run_ok(&["unlock", "--book"]);
    assert!(booked.contains("differences booked: 2\nset 0 is writable again"), "{booked}");
    assert!(cluster.run_ok(&["unlock"]).contains("no set is read-only"));
    retry(async || ledger.transfer(ANN, BEN, 2).await).await;
    // The operator has lost 20 fen, and nobody else anything.
    for (account, fen) in [(ANN, 1_001), (BEN, 1_012), (CAI, 1_007)] {
        ledger.wait_for_balance(account, fen).await;
    }
    let audit = cluster.run_ok(&["audit"]);
    assert!(audit.starts_with("ok: "), "{audit}");
}
