//! An operator who takes a permission away must choose what happens to the outbound flows that were
//! made with it: they are kept, or paused.

use tercet_proto::admin::v1::FlowChoice;
use tercet_proto::queue::v1::{ChangeFlowsRequest, Flow, FlowChange};
use tercet_queue_directory::{KeyPair, Permission};

use crate::service::access::permissions::RequiredPermission;
use crate::service::error::{ServiceError, ServiceRefusal, ServiceResult};
use crate::service::flows::changes::change_flows;
use crate::service::flows::list::{running_outbound_flows, source_name};
use crate::service::state::QueueService;

/// The text of an error is sent in a gRPC header, so it names at most this many flows.
const MAX_NAMED_FLOWS: usize = 8;

/// Whether a key pair has the permissions with which a flow is made.
pub(super) fn could_make(pair: &KeyPair, flow: &Flow) -> bool {
    let is_subscription = flow.source.contains('/');
    let on_source = if is_subscription { Permission::Subscribe } else { Permission::Manage };
    let targets = flow.queues.iter().map(String::as_str);
    RequiredPermission::routing(on_source, source_name(&flow.source), targets).check(pair).is_ok()
}

/// Applies a choice to the affected flows of `creator`. Returns whether it has paused any.
///
/// Refuses: `FlowsUndecided`. After the first pause, every error has an unknown outcome.
pub(super) async fn apply_choice(
    service: &QueueService,
    creator: &str,
    choice: FlowChoice,
    is_affected: impl Fn(&Flow) -> bool,
) -> ServiceResult<bool> {
    // To keep the flows, no shard has to be asked. So access can be revoked while a shard is down.
    if choice == FlowChoice::Keep {
        return Ok(false);
    }

    let mut flows = running_outbound_flows(service, creator).await.map_err(|error| {
        ServiceError::not_applied(format!(
            "cannot list the flows of {creator}: {error}; to go on without them, add --flows keep"
        ))
    })?;
    flows.retain(is_affected);
    if choice == FlowChoice::Unspecified && !flows.is_empty() {
        return Err(undecided(creator, &flows));
    }

    let mut has_paused = false;
    for Flow { source, .. } in flows {
        let pause =
            ChangeFlowsRequest { source, change: FlowChange::Pause.into(), ..Default::default() };
        match change_flows(service, pause).await {
            Ok(_) => has_paused = true,
            Err(error) if has_paused => return Err(error.after_partial_change()),
            Err(error) => return Err(error),
        }
    }
    Ok(has_paused)
}

fn undecided(creator: &str, flows: &[Flow]) -> ServiceError {
    let mut named: Vec<String> = flows.iter().take(MAX_NAMED_FLOWS).map(describe).collect();
    if flows.len() > named.len() {
        named.push(format!("and {} more", flows.len() - named.len()));
    }

    ServiceRefusal::FlowsUndecided.because(format!(
        "nothing was changed, because it has made flows that would go on: {}. Choose to keep or to pause them, \
         with --flows keep or --flows pause; see: tercet flow list --creator {creator}",
        named.join(", ")
    ))
}

fn describe(flow: &Flow) -> String {
    let target = [&flow.url].into_iter().chain(&flow.queues).find(|it| !it.is_empty());
    format!("{} to {:.80}", flow.source, target.unwrap_or(&flow.brings))
}
