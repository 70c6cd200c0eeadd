//! A subscription that is paused whenever its creator loses the permission to send to its queue,
//! and then resumed.

use std::rc::Rc;
use std::time::Duration;

use tercet_client::Credentials;
use tercet_proto::admin::v1::{CreateKeyRequest, FlowChoice, GrantKeyRequest, KeyGrant};
use tercet_proto::queue::v1::{ChangeFlowsRequest, FlowChange};
use tokio::time::sleep;

use super::history::{Call, Outcome};
use super::queues::{Queue, Topic, subscribe_with};
use super::run::Run;
use super::sdk::queue_arn;
use super::workload::call_any_node;
use crate::harness::world::{Phase, pause};

/// Without faults, all nodes know of a change of the directory after this time.
const PROPAGATION_TIME: Duration = Duration::from_millis(500);

fn grant(name: &str, permissions: &str) -> KeyGrant {
    format!("{name}={permissions}").parse().expect("the grant is valid")
}

/// Subscribes [`Queue::Guest`] with a key pair of its own.
pub(crate) async fn subscribe_as_guest(run: &Run) -> Result<(), String> {
    let (topic, queue) = (Topic::Offers.name(), Queue::Guest.name());
    let grants = vec![grant(topic, "subscribe"), grant(queue, "send")];
    let request = CreateKeyRequest { grants, ..CreateKeyRequest::default() };
    let key = run.cluster.call(1, &request).await.map_err(|status| status.to_string())?;
    sleep(PROPAGATION_TIME).await;
    let sdk = run.sdk().with_key(Credentials::new(&key.id, &key.secret));
    subscribe_with(&sdk, topic, queue_arn(queue), &[]).await?;
    run.guest_key.replace(key.id);
    Ok(())
}

async fn set_permissions(run: &Run, permissions: &str) -> Call {
    let request = GrantKeyRequest {
        id: run.guest_key.borrow().clone(),
        grants: vec![grant(Queue::Guest.name(), permissions)],
        flows: FlowChoice::Pause.into(),
    };
    call_any_node(run, &request).await
}

async fn resume(run: &Run) -> Call {
    let request = ChangeFlowsRequest {
        creator: run.guest_key.borrow().clone(),
        change: FlowChange::Resume.into(),
        ..ChangeFlowsRequest::default()
    };
    call_any_node(run, &request).await
}

/// Takes the permission away and gives it back. After a fault, an earlier resumption may be applied
/// late, so only the pauses before the first fault are recorded.
pub(crate) async fn keep_revoking(run: Rc<Run>) {
    let mut is_certain = true;
    while run.world.phase() < Phase::Healed {
        let revoked = set_permissions(&run, "").await;
        is_certain &= revoked.outcome == Outcome::Applied && !run.world.has_had_faults();
        pause(1_000..4_000).await;

        let granted = set_permissions(&run, "send").await;
        let resumed = resume(&run).await;
        if is_certain {
            run.history.borrow_mut().flow_pauses.push(revoked.ended..resumed.began);
        }

        is_certain &= granted.outcome == Outcome::Applied && resumed.outcome == Outcome::Applied;
        pause(1_000..4_000).await;
    }
    run.world.clients.run(keep_resuming(Rc::clone(&run)));
}

/// A pause with an unknown outcome may be applied much later.
async fn keep_resuming(run: Rc<Run>) {
    loop {
        resume(&run).await;
        sleep(Duration::from_secs(3)).await;
    }
}
