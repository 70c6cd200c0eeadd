//! The calls that set, list and delete quotas.

use tercet_proto::admin::v1::{
    self as wire, DeleteQuotaReply, DeleteQuotaRequest, ListQuotasReply, ListQuotasRequest,
    QuotaStatus, SetQuotaReply, SetQuotaRequest,
};
use tercet_queue_core::{matches_pattern, pattern_prefix};
use tercet_queue_directory::{
    DirectoryCommand, DirectoryMachine, DirectoryReply, Permission, Quota,
};

use crate::service::calls::router::{DIRECTORY_TIMEOUT, unexpected_reply};
use crate::service::error::{ServiceRefusal, ServiceResult};
use crate::service::{Caller, QueueService};

impl QueueService {
    pub(in crate::service) async fn set_quota(
        &self,
        call: SetQuotaRequest,
    ) -> ServiceResult<SetQuotaReply> {
        let wire::Quota { pattern, max_queues, max_stored_bytes, max_sends_per_s } =
            call.quota.ok_or(ServiceRefusal::ValueMissing)?;
        let quota = Quota { pattern, max_queues, max_stored_bytes, max_sends_per_s };
        self.change_quotas(DirectoryCommand::SetQuota(quota)).await.map(|()| SetQuotaReply {})
    }

    pub(in crate::service) async fn delete_quota(
        &self,
        call: DeleteQuotaRequest,
    ) -> ServiceResult<DeleteQuotaReply> {
        self.change_quotas(DirectoryCommand::DeleteQuota(call.pattern))
            .await
            .map(|()| DeleteQuotaReply {})
    }

    async fn change_quotas(&self, command: DirectoryCommand) -> ServiceResult<()> {
        match self.router().propose(command).await? {
            DirectoryReply::Done(result) => result?,
            other => return Err(unexpected_reply(&other)),
        }
        self.load_quotas();
        Ok(())
    }

    /// Lists the quotas that have a name in common with a grant of the caller.
    pub(in crate::service) async fn list_quotas(
        &self,
        _: ListQuotasRequest,
        caller: &Caller,
    ) -> ServiceResult<ListQuotasReply> {
        let mut scope = None;
        caller.set_scope(&mut scope, Permission::Read)?;
        self.router().directory()?.read_via_leader(DIRECTORY_TIMEOUT, |_| ()).await?;
        let overlap = |one: &str, other: &str| {
            matches_pattern(one, pattern_prefix(other))
                || matches_pattern(other, pattern_prefix(one))
        };
        let mut quotas = self.quota_statuses()?;
        if let Some(scope) = scope {
            let is_own =
                |quota: &wire::Quota| scope.patterns.iter().any(|own| overlap(own, &quota.pattern));
            quotas.retain(|status| status.quota.as_ref().is_some_and(is_own));
        }
        Ok(ListQuotasReply { quotas })
    }

    /// All quotas with their use, as this node knows them.
    pub(crate) fn quota_statuses(&self) -> ServiceResult<Vec<QuotaStatus>> {
        let directory = self.router().directory()?;
        let now = directory.current_time()?;
        let status = |machine: &DirectoryMachine, quota: &Quota| {
            let Quota { pattern, max_queues, max_stored_bytes, max_sends_per_s } = quota.clone();
            let queues = machine.queue_count(&pattern, now);
            let meters = self.node().quotas.meters.lock();
            let used = meters.get(&pattern).map(|meter| (meter.stored_bytes(), meter.sends_per_s));
            let (stored_bytes, sends_per_s) = used.unwrap_or_default();
            let quota =
                Some(wire::Quota { pattern, max_queues, max_stored_bytes, max_sends_per_s });
            QuotaStatus { quota, queues, stored_bytes, sends_per_s }
        };
        Ok(directory.with_machine(|machine| {
            machine.quotas().map(|quota| status(machine, quota)).collect()
        })?)
    }

    /// Tells the directory that `queue` does not exist, so that its quotas have room for another one
    /// and topics stop waiting for it. If this fails, that happens a minute later, with its name.
    /// `token` is that of the name before the call that has left it unused.
    pub(in crate::service) async fn report_unused(&self, queue: &str, token: u64) {
        if self.check_queue_exists(queue).await.is_err_and(|error| error.is_missing()) {
            let command = DirectoryCommand::ReportUnused { name: queue.to_owned(), token };
            let _ = self.router().propose(command).await;
        }
    }
}
