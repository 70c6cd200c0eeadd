//! The operations of the service, and how a protocol calls one. The table of calls implements them.

use futures::future::BoxFuture;
use futures::stream::BoxStream;
use tercet_machine::ShardId;
use tercet_proto::admin::v1::*;
use tercet_proto::queue::v1::*;
use tercet_proto::rpc::RequestMessage;
use tercet_queue_core::NameKind;
use tercet_queue_directory::Permission;

use super::leader_call::{LeaderCall, LeaderContext};
use super::request_ids::bind_request_id;
use crate::service::access::admitted_call::AdmittedCall;
use crate::service::access::audit_log::Audit;
use crate::service::access::permissions::{ALL, RequiredPermission};
use crate::service::error::ServiceResult;
use crate::service::{Caller, QueueService};

/// The future of the reply to a request of type `R`. Without the box, each caller's future would be
/// as large as the largest operation.
pub(crate) type ReplyFuture<'a, R> = BoxFuture<'a, ServiceResult<<R as RequestMessage>::Reply>>;

/// A request that any protocol may make with [`QueueService::call`].
pub(crate) trait ServiceOperation: RequestMessage {
    /// Whether the call may wait for messages. Its permission is then checked again at its end.
    const IS_POLL: bool = false;

    /// What the caller's key pair must allow.
    fn permission(&self) -> RequiredPermission<'_>;

    /// The entry in the audit log. Administrative changes and looks at messages have one. Sends,
    /// receives and acknowledgements have none.
    fn audit(&self) -> Option<Audit> {
        None
    }

    /// The subject of the audit entry, for calls where only the reply names it.
    fn audit_subject_from_reply(_reply: &Self::Reply) -> Option<String> {
        None
    }

    /// The bytes that are equal in all attempts of one call. Leaves the request unchanged. See
    /// [`super::request_ids`].
    fn digest_input(&mut self) -> Vec<u8> {
        self.encode_to_vec()
    }

    /// Adds what the leader has to know about the caller.
    fn identify(&mut self, _caller: &Caller) {}

    /// Undoes a poll of `queue` whose reply the caller may no longer see.
    fn take_back(_reply: Self::Reply, _service: &QueueService, _queue: String) {}

    /// Runs the request on the node that was called, after the permission was checked.
    fn run(self, context: CallContext<'_>) -> ReplyFuture<'_, Self>;
}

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
        let call = self.admit(caller, &mut operation)?;
        let result = operation.run(CallContext { service: self, caller }).await;
        call.conclude::<O>(result)
    }

    /// As [`Self::call`], for clients that connect to the leaders of queues directly: a call to
    /// another node fails with `NotLeader` and the address of the leader.
    pub(crate) async fn call_leader<O: ServiceOperation + LeaderCall>(
        &self,
        caller: &Caller,
        mut operation: O,
    ) -> ServiceResult<O::Reply> {
        let call = self.admit(caller, &mut operation)?;
        let result = match self.direct_shard(&operation) {
            Ok(Some(shard)) => match shard.led() {
                Some(shard) => {
                    operation.run_at_leader(LeaderContext { service: self, shard }).await
                }
                None => Err(self.router().redirect(shard.id()).await),
            },
            Ok(None) => operation.run(CallContext { service: self, caller }).await,
            Err(error) => Err(error),
        };
        call.conclude::<O>(result)
    }

    /// As [`Self::call`], for a backup, which has a stream in place of a reply.
    pub(crate) async fn call_backup(
        &self,
        caller: &Caller,
        request: BackupRequest,
    ) -> ServiceResult<BoxStream<'static, ServiceResult<BackupPart>>> {
        let permission = RequiredPermission::one(Permission::Manage, ALL);
        let mut call = AdmittedCall::admit(self, caller, "BackupRequest", &permission)?;
        // A comparison of replicas is not a backup, so it is not audited.
        if !request.hash_only {
            call.audit(Audit::Change(format!("shard {}", request.shard)));
        }
        let parts = self.backup(request).await;
        call.finish(parts.as_ref().err());
        parts
    }

    /// Checks the caller's permission, and binds the request to the caller.
    fn admit<'a, O: ServiceOperation>(
        &'a self,
        caller: &'a Caller,
        operation: &mut O,
    ) -> ServiceResult<AdmittedCall<'a>> {
        let mut call = AdmittedCall::admit(self, caller, O::NAME, &operation.permission())?;
        if let Some(audit) = operation.audit() {
            call.audit(audit);
        }
        if O::HAS_REQUEST_ID {
            bind_request_id(operation, caller.session_owner());
        }
        operation.identify(caller);
        Ok(call)
    }

    /// Any key pair may read the status, but the blocked messages name queues and topics.
    pub(super) fn status_for(&self, caller: &Caller) -> ServiceResult<StatusReply> {
        let mut reply = self.status()?;
        if !caller.may(Permission::Read, ALL) {
            reply.blocked.clear();
        }
        Ok(reply)
    }

    /// Fails with `QueueNotFound` unless the queue exists. Checks no permission.
    pub(crate) async fn check_queue_exists(&self, queue: &str) -> ServiceResult<()> {
        self.queue_attributes(queue).await.map(drop)
    }

    /// Like [`Self::check_queue_exists`], for a topic.
    pub(crate) async fn check_topic_exists(&self, topic: &str) -> ServiceResult<()> {
        self.at_leader(GetTopicRequest { topic: topic.to_owned() }).await.map(drop)
    }

    /// Fails with `NotLeader` unless this node leads the queue's shard.
    pub(crate) async fn check_local_leader(&self, queue: &str) -> ServiceResult<()> {
        let route = self.router().resolve(NameKind::Queue, queue).await?;
        let is_served_here = route.shard.led().is_some();
        if is_served_here { Ok(()) } else { Err(self.router().redirect(route.shard.id()).await) }
    }

    /// Opens a session for the caller in a shard. The shard uses the session to recognise
    /// retried requests.
    ///
    /// Errors: `NotLeader`.
    pub(super) async fn open_session(
        &self,
        OpenSessionRequest { shard }: OpenSessionRequest,
        caller: &Caller,
    ) -> ServiceResult<OpenSessionReply> {
        let (id, owner) = (ShardId(shard), caller.session_owner());
        let session = if id == ShardId::DIRECTORY {
            self.router().directory()?.open_session(owner).await
        } else {
            match self.router().existing_shard(id).await?.replica {
                Some(shard) => shard.open_session(owner).await,
                None => return Err(self.router().redirect(id).await),
            }
        };
        Ok(OpenSessionReply { session: session?, shard })
    }
}
