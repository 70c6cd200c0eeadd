//! The calls that set, list and delete quotas.

use tercet_proto::admin::v1::{
    self as wire, DeleteQuotaReply, DeleteQuotaRequest, ListQuotasReply, ListQuotasRequest,
    QuotaStatus, SetQuotaReply, SetQuotaRequest,
};
use tercet_queue_core::{matches_pattern, pattern_prefix};
use tercet_queue_directory::{DirectoryCommand, DirectoryReply, Permission, Quota};

use crate::push::check_destinations;
use crate::service::Caller;
use crate::service::error::{ServiceRefusal, ServiceResult};
use crate::service::parts::quotas::QuotaUse;
use crate::service::parts::quotas::monitor::load_quotas;
use crate::service::parts::router::{DIRECTORY_TIMEOUT, unexpected_reply};
use crate::service::state::QueueService;

pub(in crate::service) async fn set_quota(
    service: &QueueService,
    call: SetQuotaRequest,
) -> ServiceResult<SetQuotaReply> {
    let wire::Quota { pattern, max_queues, max_stored_bytes, max_sends_per_s, push_to } =
        call.quota.ok_or(ServiceRefusal::ValueMissing)?;
    let push_to = push_to.map(|destinations| destinations.entries);
    check_destinations(push_to.as_deref().unwrap_or_default())
        .map_err(|error| ServiceRefusal::QuotaInvalid.because(error))?;

    let quota = Quota { pattern, max_queues, max_stored_bytes, max_sends_per_s, push_to };
    change_quotas(service, DirectoryCommand::SetQuota(quota)).await?;
    Ok(SetQuotaReply {})
}

pub(in crate::service) async fn delete_quota(
    service: &QueueService,
    call: DeleteQuotaRequest,
) -> ServiceResult<DeleteQuotaReply> {
    change_quotas(service, DirectoryCommand::DeleteQuota(call.pattern)).await?;
    Ok(DeleteQuotaReply {})
}

async fn change_quotas(service: &QueueService, command: DirectoryCommand) -> ServiceResult<()> {
    match service.router().propose(command).await? {
        DirectoryReply::Done(result) => result?,
        other => return Err(unexpected_reply(&other)),
    }

    load_quotas(service.node());
    Ok(())
}

/// Lists the quotas that have a name in common with a grant of the caller.
pub(in crate::service) async fn list_quotas(
    service: &QueueService,
    _: ListQuotasRequest,
    caller: &Caller,
) -> ServiceResult<ListQuotasReply> {
    let mut scope = None;
    caller.set_scope(&mut scope, &[Permission::Read])?;

    // After this read, the local directory has every change that was acknowledged before the call.
    service.router().directory()?.read_via_leader(DIRECTORY_TIMEOUT, |_| ()).await?;

    let mut quotas = quota_statuses(service)?;
    if let Some(scope) = scope {
        quotas.retain(|status| {
            let Some(quota) = &status.quota else { return false };
            scope.patterns.iter().any(|own| patterns_overlap(own, &quota.pattern))
        });
    }
    Ok(ListQuotasReply { quotas })
}

/// Whether some name matches both patterns.
fn patterns_overlap(one: &str, other: &str) -> bool {
    matches_pattern(one, pattern_prefix(other)) || matches_pattern(other, pattern_prefix(one))
}

/// All quotas with their use, as this node knows them. Errors: `NotApplied` if it cannot read its
/// directory.
pub(crate) fn quota_statuses(service: &QueueService) -> ServiceResult<Vec<QuotaStatus>> {
    let directory = service.router().directory()?;
    let now = directory.current_time()?;

    let statuses = directory.with_machine(|machine| {
        let statuses = machine.quotas().map(|quota| {
            let queues = machine.queue_count(&quota.pattern, now);
            let QuotaUse { stored_bytes, sends_per_s } =
                service.node().quotas.use_of(&quota.pattern);
            QuotaStatus {
                quota: Some(wire_quota(quota.clone())),
                queues,
                stored_bytes,
                sends_per_s,
            }
        });
        statuses.collect()
    });
    Ok(statuses?)
}

fn wire_quota(quota: Quota) -> wire::Quota {
    let Quota { pattern, max_queues, max_stored_bytes, max_sends_per_s, push_to } = quota;
    let push_to = push_to.map(|entries| wire::PushDestinations { entries });
    wire::Quota { pattern, max_queues, max_stored_bytes, max_sends_per_s, push_to }
}
