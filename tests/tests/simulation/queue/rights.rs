//! A subscription whose creator keeps losing and regaining the permission to send to its queue.

use std::rc::Rc;
use std::time::Duration;

use tercet_client::Credentials;
use tercet_proto::admin::v1::{CreateKeyRequest, GrantKeyRequest, KeyGrant};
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
    let id = run.guest_key.borrow().clone();
    let request = GrantKeyRequest { id, grants: vec![grant(Queue::Guest.name(), permissions)] };
    call_any_node(run, &request).await
}

/// Takes the permission away and gives it back. A leader that is cut off from the directory learns of
/// neither, so only the suspensions before the first fault are recorded.
pub(crate) async fn keep_revoking(run: Rc<Run>) {
    while run.world.phase() < Phase::Healed {
        let revoked = set_permissions(&run, "").await;
        let is_certain = revoked.outcome == Outcome::Applied;
        sleep(PROPAGATION_TIME).await;
        let is_certain = is_certain && !run.world.has_had_faults();
        pause(1_000..4_000).await;
        let granted = set_permissions(&run, "send").await;
        if is_certain {
            let suspension = revoked.ended + PROPAGATION_TIME..granted.began;
            run.history.borrow_mut().suspensions.push(suspension);
        }
        pause(1_000..4_000).await;
    }
    run.world.clients.run(keep_granting(Rc::clone(&run)));
}

/// A revocation with an unknown outcome may be applied much later.
async fn keep_granting(run: Rc<Run>) {
    loop {
        set_permissions(&run, "send").await;
        sleep(Duration::from_secs(3)).await;
    }
}
