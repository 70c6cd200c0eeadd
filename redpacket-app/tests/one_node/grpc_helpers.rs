//! Helpers that the tests of the gRPC APIs share.

use redpacket_proto::admin::v1::degradation_client::DegradationClient;
use redpacket_proto::admin::v1::{
    AuditReply, AuditRequest, DegradeRequest, audits_client::AuditsClient,
};
use tercet_machine::ShardId;
use tercet_proto::outcome::{Outcome, outcome_of};
use tonic::transport::Channel;
use tonic::{Request, Status};

/// Small ids are in set 0. With this added, they are in the other set that a node has by default.
pub(crate) const OTHER_SET: u128 = 1 << 112;

/// The ledger shard that holds an account.
pub(crate) fn shard_of(account: u128) -> ShardId {
    redpacket_packets::SetId::of(account).ledger_shard()
}

/// A request with a bearer token. If `token` is empty, the request has no authorization header.
pub(crate) fn with_token<T>(token: &str, message: T) -> Request<T> {
    let mut request = Request::new(message);
    if !token.is_empty() {
        let bearer = format!("Bearer {token}").parse().expect("the token is ASCII");
        request.metadata_mut().insert("authorization", bearer);
    }
    request
}

/// Asserts that a call was refused with the error `code`. `what` names the case.
pub(crate) fn assert_refused<T>(result: Result<T, Status>, code: u16, what: &str) {
    let Err(status) = result else { panic!("{what}: the call succeeded") };
    assert_eq!(outcome_of(&status), Outcome::Refused { number: code }, "{what}: {status}");
}

/// Changes a degradation setting, such as `lists=off`.
pub(crate) async fn degrade(channel: Channel, setting: &str) -> Result<(), Status> {
    let request = DegradeRequest { settings: vec![setting.to_owned()] };
    DegradationClient::new(channel).degrade(request).await.map(|_| ())
}

/// Runs the node's audit from its checkpoint and then in full, asserts that both find no error, and
/// returns the last report.
pub(crate) async fn assert_audit_passes(channel: Channel) -> AuditReply {
    let mut admin = AuditsClient::new(channel);
    let mut run = async |full| {
        let mut job = 0;
        loop {
            let reply = admin.audit(AuditRequest { full, job, set: None }).await;
            match reply.expect("the audit runs").into_inner() {
                running if running.job != 0 => job = running.job,
                audit => break audit,
            }
        }
    };
    let continued = run(false).await;
    assert!(continued.ok, "{:?}", continued.items);
    let audit = run(true).await;
    assert!(audit.ok, "{:?}", audit.items);
    audit
}
