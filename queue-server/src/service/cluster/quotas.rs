//! The calls that set, list and delete quotas.

use tercet_proto::admin::v1::{
    self as wire, DeleteQuotaReply, DeleteQuotaRequest, ListQuotasReply, ListQuotasRequest,
    QuotaStatus, SetQuotaReply, SetQuotaRequest,
};
use tercet_queue_core::{matches_pattern, pattern_prefix};
use tercet_queue_directory::{
    DirectoryCommand, DirectoryMachine, DirectoryReply, Permission, Quota,
};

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
        .map_err(|text| ServiceRefusal::QuotaInvalid.because(text))?;
    let quota = Quota { pattern, max_queues, max_stored_bytes, max_sends_per_s, push_to };
    change_quotas(service, DirectoryCommand::SetQuota(quota)).await.map(|()| SetQuotaReply {})
}

pub(in crate::service) async fn delete_quota(
    service: &QueueService,
    call: DeleteQuotaRequest,
) -> ServiceResult<DeleteQuotaReply> {
    change_quotas(service, DirectoryCommand::DeleteQuota(call.pattern))
        .await
        .map(|()| DeleteQuotaReply {})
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
    service.router().directory()?.read_via_leader(DIRECTORY_TIMEOUT, |_| ()).await?;
    let overlap = |one: &str, other: &str| {
        matches_pattern(one, pattern_prefix(other)) || matches_pattern(other, pattern_prefix(one))
    };
    let mut quotas = quota_statuses(service)?;
    if let Some(scope) = scope {
        let is_own =
            |quota: &wire::Quota| scope.patterns.iter().any(|own| overlap(own, &quota.pattern));
        quotas.retain(|status| status.quota.as_ref().is_some_and(is_own));
    }
    Ok(ListQuotasReply { quotas })
}

/// All quotas with their use, as this node knows them.
pub(crate) fn quota_statuses(service: &QueueService) -> ServiceResult<Vec<QuotaStatus>> {
    let directory = service.router().directory()?;
    let now = directory.current_time()?;
    let status = |machine: &DirectoryMachine, quota: &Quota| {
        let Quota { pattern, max_queues, max_stored_bytes, max_sends_per_s, push_to } =
            quota.clone();
        let push_to = push_to.map(|entries| wire::PushDestinations { entries });
        let queues = machine.queue_count(&pattern, now);
        let QuotaUse { stored_bytes, sends_per_s } = service.node().quotas.use_of(&pattern);
        let quota =
            Some(wire::Quota { pattern, max_queues, max_stored_bytes, max_sends_per_s, push_to });
        QuotaStatus { quota, queues, stored_bytes, sends_per_s }
    };
    Ok(directory
        .with_machine(|machine| machine.quotas().map(|quota| status(machine, quota)).collect())?)
}
