//! The operations of the service, and how a protocol calls one. The table of calls implements them.

use futures::future::BoxFuture;
use futures::stream::BoxStream;
use tercet_proto::admin::v1::*;
use tercet_proto::queue::v1::*;
use tercet_proto::rpc::RequestMessage;
use tercet_queue_core::{NameKind, Refusal};
use tercet_queue_directory::Permission;

use super::request_ids::bind_request_id;
use crate::service::access::audit_log::Audit;
use crate::service::access::caller::{Caller, DEV_CALLER, Origin};
use crate::service::access::permissions::{ALL, RequiredPermission};
use crate::service::calls::authorized_call::AuthorizedCall;
use crate::service::cluster::backups;
use crate::service::error::ServiceResult;
use crate::service::leader::forwarding::{direct_shard, with_deadline};
use crate::service::leader::leader_call::LeaderCall;
use crate::service::leader::shard_leader::ShardLeader;
use crate::service::parts::call_log::CURRENT_CALL;
use crate::service::parts::load_shedding::{CallClass, CountedCall};
use crate::service::queues::admin::create_queue;
use crate::service::queues::transport_policy::{denied_without_tls, is_exempt, refuse_if_denied};
use crate::service::state::QueueService;

/// A request that any protocol may make with [`QueueService::call`].
pub(crate) trait ServiceOperation: RequestMessage {
    /// Whether the call may wait for messages. Its permission is then checked again at its end.
    const IS_POLL: bool = false;
    /// What the first name in its permission belongs to.
    const KIND: NameKind = NameKind::Queue;
    /// How early an overloaded node sheds the call.
    const CLASS: CallClass = CallClass::Other;

    /// What the caller's key pair must allow.
    fn permission(&self) -> RequiredPermission<'_>;

    /// The entry in the audit log. Administrative changes and looks at messages have one. Sends,
    /// receives and acknowledgements have none.
    fn audit(&self) -> Option<Audit> {
        None
    }

    /// The bytes that are equal in all attempts of one call. Leaves the request unchanged. See
    /// [`super::request_ids`].
    fn digest_input(&mut self) -> Vec<u8> {
        self.encode_to_vec()
    }

    /// Adds what the leader has to know about the caller.
    fn identify(&mut self, _caller: &Caller) {}

    /// Adds the UUIDs of messages, and their receipts, to the reply to a call for `name`.
    fn add_public_ids(_reply: &mut Self::Reply, _cluster_id: u64, _name: &str) {}

    /// Undoes a poll of `queue` whose reply the caller may no longer see.
    fn take_back(_reply: Self::Reply, _service: &QueueService, _queue: String) {}

    /// Runs the request on the node that was called, after the permission was checked.
    fn run(self, context: CallContext<'_>) -> impl Replying<Self>;
}

/// The future of the reply to `R`. Sends, receives and deletes return theirs unboxed. The rare
/// operations box theirs, so that the future of a protocol's call stays small.
pub(crate) trait Replying<R: RequestMessage>:
    Future<Output = ServiceResult<R::Reply>> + Send
{
}

impl<R: RequestMessage, F: Future<Output = ServiceResult<R::Reply>> + Send> Replying<R> for F {}

/// The node that was called, and its caller.
#[derive(Clone, Copy)]
pub(crate) struct CallContext<'a> {
    pub(super) service: &'a QueueService,
    pub(super) caller: &'a Caller,
}

impl QueueService {
    /// Runs an operation for a caller, and records it in the audit log if its request says so.
    pub(crate) async fn call<O: ServiceOperation>(
        &self,
        caller: &Caller,
        mut operation: O,
    ) -> ServiceResult<O::Reply> {
        let call = self.authorize(caller, &mut operation).await?;
        let resets = self.prepare_poll::<O>(&call).await?;

        let context = CallContext { service: self, caller };
        let result = CURRENT_CALL.scope(caller.origin.request_id, operation.run(context)).await;
        call.conclude::<O>(self.hide_reset::<O>(resets, result))
    }

    /// As [`Self::call`], for clients that connect to the leaders of queues directly: a call to
    /// another node fails with `NotLeader` and the address of the leader.
    pub(crate) async fn call_leader<O: ServiceOperation + LeaderCall>(
        &self,
        caller: &Caller,
        mut operation: O,
    ) -> ServiceResult<O::Reply> {
        let mut call = self.authorize(caller, &mut operation).await?;
        call.set_direct();
        let resets = self.prepare_poll::<O>(&call).await?;

        let result = match direct_shard(self, &operation) {
            Ok(Some(shard)) => match shard.led() {
                Some(shard) => {
                    self.leaderless_shards().remove(shard.id());
                    let leader = ShardLeader { service: self, shard };
                    with_deadline(shard, operation.wait(), operation.run_at_leader(leader)).await
                }
                None => Err(self.router().redirect(shard.id()).await),
            },
            Ok(None) => operation.run(CallContext { service: self, caller }).await,
            Err(error) => Err(error),
        };

        call.conclude::<O>(self.hide_reset::<O>(resets, result))
    }

    /// On a test server that was reset, creates the queue of a running worker again before its
    /// poll. Returns the number of resets so far.
    async fn prepare_poll<O: ServiceOperation>(
        &self,
        call: &AuthorizedCall<'_>,
    ) -> ServiceResult<u64> {
        if !O::IS_POLL || self.resets().count() == 0 {
            return Ok(0);
        }

        let resets = self.resets().wait_until_done().await;
        self.restore_after_reset(call.name()).await?;
        Ok(resets)
    }

    /// A poll whose queue a reset has deleted ends empty.
    fn hide_reset<O: ServiceOperation>(
        &self,
        resets: u64,
        result: ServiceResult<O::Reply>,
    ) -> ServiceResult<O::Reply> {
        match result {
            Err(_) if O::IS_POLL && self.resets().count() != resets => Ok(O::Reply::default()),
            result => result,
        }
    }

    /// Creates a queue again if it had consumers before a reset. A worker that creates its own
    /// queue at its start, as Celery does, would crash if the queue vanished.
    pub(crate) fn restore_after_reset<'a>(
        &'a self,
        queue: &'a str,
    ) -> BoxFuture<'a, ServiceResult<()>> {
        Box::pin(async move {
            // Other calls wait until the queue exists.
            let mut consumed = self.resets().consumed_queues.lock().await;
            let Some(attributes) = consumed.on_use(queue) else { return Ok(()) };

            let request = CreateQueueRequest {
                request: None,
                queue: queue.to_owned(),
                attributes: Some(attributes),
            };
            match create_queue(self, request, &Caller::keyless(DEV_CALLER, Origin::LOCAL)).await {
                Err(error) if !error.is_refusal(Refusal::QueueExists) => Err(error),
                _ => Ok(()),
            }
        })
    }

    /// As [`Self::call`], for a backup, which has a stream in place of a reply.
    pub(crate) async fn call_backup(
        &self,
        caller: &Caller,
        request: BackupRequest,
    ) -> ServiceResult<BoxStream<'static, ServiceResult<BackupPart>>> {
        let permission = RequiredPermission::one(Permission::Manage, ALL);
        let mut call = AuthorizedCall::new(self, caller, "BackupRequest", &permission)?;
        // A comparison of replicas is not a backup, so it is not audited.
        if !request.hash_only {
            call.audit(Audit::Change, &request);
        }

        let parts = backups::backup(self, request).await;
        call.finish(parts.as_ref().err());
        parts
    }

    /// Creates a queue with the default attributes for a caller.
    pub(crate) async fn create_default_queue(
        &self,
        caller: &Caller,
        name: &str,
    ) -> ServiceResult<()> {
        let request = CreateQueueRequest { queue: name.to_owned(), ..Default::default() };
        self.call(caller, request).await?;
        Ok(())
    }

    /// Refuses a call without TLS if the policy of its queue or topic denies that. Refuses:
    /// `PermissionDenied`.
    pub(crate) async fn check_transport(
        &self,
        caller: &Caller,
        operation: &str,
        kind: NameKind,
        permission: Permission,
        name: &str,
    ) -> ServiceResult<()> {
        if is_exempt(caller, permission) {
            return Ok(());
        }

        let denied = denied_without_tls(self, kind, name).await?;
        refuse_if_denied(caller, operation, permission, name, denied)
    }

    /// Counts a call for the queue or topic `name` as running, unless it will only wait for a
    /// leader.
    pub(crate) fn count_as_load(
        &self,
        caller: &Caller,
        kind: NameKind,
        name: &str,
    ) -> Option<CountedCall> {
        let leaderless = self.leaderless_shards();
        if !leaderless.is_empty() {
            // A call without a route may wait for any shard: a list needs all of them, and a new
            // name needs the directory.
            let route = self.router().resolve_locally(kind, name).ok()??;
            if leaderless.contains(route.shard.id()) {
                return None;
            }
        }
        Some(self.load_shedder().begin(caller))
    }

    /// Checks the caller's permission, and binds the request to the caller.
    async fn authorize<'a, O: ServiceOperation>(
        &'a self,
        caller: &'a Caller,
        operation: &mut O,
    ) -> ServiceResult<AuthorizedCall<'a>> {
        let needed = operation.permission();
        let mut call = AuthorizedCall::new(self, caller, O::NAME, &needed)?;
        let audit = operation.audit();

        // The first name belongs to the call's own kind, and all further ones are target queues.
        let kinds = std::iter::once(O::KIND).chain(std::iter::repeat(NameKind::Queue));
        for ((permission, name), kind) in needed.list().iter().zip(kinds) {
            self.check_transport(caller, O::NAME, kind, *permission, name).await?;
            // A call that shows bodies counts as a receive.
            if audit == Some(Audit::Read) {
                self.check_transport(caller, O::NAME, kind, Permission::Receive, name).await?;
            }
        }

        if let Some(audit) = audit {
            call.audit(audit, &*operation);
        }

        if O::HAS_REQUEST_ID {
            bind_request_id(operation, caller.session_owner(), |it| {
                self.node().data_keys.conceal(it)
            })?;
        }
        operation.identify(caller);

        if !O::IS_POLL {
            call.set_load(self.count_as_load(caller, O::KIND, call.name()));
        }
        Ok(call)
    }
}
