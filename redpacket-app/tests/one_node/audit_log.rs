//! The lines of the audit log: who made which call, from where, and with which outcome.

use redpacket_proto::ledger::v1::{FollowJournalRequest, ledger_client::LedgerClient};
use serde_json::{Value, json};
use tempfile::NamedTempFile;
use tercet_proto::admin::v1::admin_client::AdminClient;
use tercet_proto::admin::v1::backups_client::BackupsClient;
use tercet_proto::admin::v1::members_client::MembersClient;
use tercet_proto::admin::v1::{
    AddMemberRequest, BackupRequest, DrainRequest, PauseWritesRequest, PromoteMemberRequest,
    RemoveMemberRequest, ResumeWritesRequest, TransferLeaderRequest,
};

use crate::node::{Node, start};

/// A client behind the proxy at 127.0.0.1.
const CLIENT: &str = "203.0.113.7";

/// Waits until the log has a line for each `[caller, operation, subject, outcome]` from `address`.
/// The details stand for a subject of `*`.
fn assert_logged(node: &Node, log: &NamedTempFile, address: &str, expected: &[[&str; 4]]) {
    for expected in expected {
        node.wait_until(&format!("the log has {expected:?}"), || {
            let text = std::fs::read_to_string(log).expect("the log can be read");
            text.lines().filter_map(|line| serde_json::from_str::<Value>(line).ok()).any(|line| {
                let [caller, operation, subject, outcome] = *expected;
                let details = line["details"].as_str().unwrap_or_default();
                line["caller"] == caller
                    && line["operation"] == operation
                    && line["outcome"] == outcome
                    && (line["subject"] == subject
                        || (line["subject"] == "*" && details.contains(subject)))
                    && line["address"] == address
            })
        });
    }
}

#[test]
fn sign_ins_and_changes_of_credentials_are_logged_without_secrets() {
    let log = NamedTempFile::new().expect("a file can be made");
    let path = log.path().to_str().expect("UTF-8");
    let node = Node::start(&["--audit-log", path, "--proxy", "127.0.0.1/32"]);
    let post = |path: &str, token: &str, body: Value| {
        let headers = [("x-forwarded-for", CLIENT), ("authorization", &format!("Bearer {token}"))];
        node.request("POST", path, &body.to_string(), &headers).body
    };
    let [code, second_code, third_code] = ["a", "b", "c"].map(|digit| digit.repeat(32));
    let form = |password: &str| {
        json!({
            "username": "ann", "name": "Ann", "password": password, "recovery_code": code,
            "new_recovery_code": second_code,
        })
    };
    post("/api/sign-up", "", form("secret: the first"));
    post("/api/sign-in", "", form("secret: a guess"));
    post("/api/sign-in", "", form("secret: the first"));
    let session = post("/api/recover", "", form("secret: the second"));
    let [user, token] = ["user", "token"].map(|field| session[field].as_str().expect("a session"));
    post("/api/recover", "", form("secret: a guess"));
    let change = json!({
        "user": user, "password": "secret: the second", "new_password": "secret: the third",
        "recovery_code": second_code, "new_recovery_code": third_code, "pay_password": "246802",
    });
    post("/api/account/password", token, change.clone());
    post("/api/account/pay-password", token, change.clone());
    post("/api/account/password", "secret-forged", change);

    let ann = &format!("user {user}");
    assert_logged(
        &node,
        &log,
        CLIENT,
        &[
            [ann, "SignUp", ann, "done"],
            ["", "SignIn", ann, "refused"],
            [ann, "SignIn", ann, "done"],
            [ann, "Recover", ann, "done"],
            ["", "Recover", ann, "refused"],
            [ann, "ChangePassword", ann, "done"],
            [ann, "ResetPayPassword", ann, "done"],
            ["", "/api/account/password", "", "refused"],
        ],
    );
    let text = std::fs::read_to_string(&log).expect("the log can be read");
    for secret in ["secret", token, &code, &second_code, &third_code] {
        assert!(!text.contains(secret), "{secret}");
    }
}

#[tokio::test]
async fn calls_of_operators_and_failed_authentications_are_logged() {
    let log = NamedTempFile::new().expect("a file can be made");
    let (node, channel) = start(&["--audit-log", log.path().to_str().expect("UTF-8")]).await;
    node.wait_until_ready();
    let (shard, node_name) = (1, || "x".to_owned());
    let mut backups = BackupsClient::new(channel.clone());
    backups.pause_writes(PauseWritesRequest { shard, timeout_ms: 10_000 }).await.expect("paused");
    let backup = BackupRequest { shard, hash_only: true, ..BackupRequest::default() };
    backups.backup(backup).await.expect("it begins");
    backups.resume_writes(ResumeWritesRequest { shard }).await.expect("resumed");
    let mut members = MembersClient::new(channel.clone());
    let add = AddMemberRequest { shard, node: node_name(), grpc: String::new() };
    assert!(members.add_member(add).await.is_err());
    assert!(
        members.promote_member(PromoteMemberRequest { shard, node: node_name() }).await.is_err()
    );
    assert!(
        members
            .remove_member(RemoveMemberRequest { shard, node: node_name(), ..Default::default() })
            .await
            .is_err()
    );
    members.drain(DrainRequest { drained: false }).await.expect("stored");
    let transfer = TransferLeaderRequest { shard, to: node_name() };
    assert!(AdminClient::new(channel.clone()).transfer_leader(transfer).await.is_err());
    assert!(
        LedgerClient::new(channel).follow_journal(FollowJournalRequest::default()).await.is_err()
    );

    assert_logged(
        &node,
        &log,
        "127.0.0.1",
        &[
            ["loopback", "PauseWrites", "shard=1 timeout_ms=10000", "done"],
            ["loopback", "Backup", "hash_only=true", "done"],
            ["loopback", "ResumeWrites", "shard=1", "done"],
            ["loopback", "AddMember", "shard=1 node=x", "refused"],
            ["loopback", "PromoteMember", "shard=1 node=x", "refused"],
            ["loopback", "RemoveMember", "shard=1 node=x", "refused"],
            ["loopback", "Drain", "drained=false", "done"],
            ["loopback", "TransferLeader", "shard=1 to=x", "refused"],
            ["", "/redpacket.ledger.v1.Ledger/FollowJournal", "", "refused"],
        ],
    );
}
