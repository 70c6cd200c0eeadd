//! The operations of the service. Most are implemented by the table of calls.

use std::time::Instant;

use futures::FutureExt as _;
use futures::stream::BoxStream;
use tercet_machine::ShardId;
use tercet_proto::admin::v1::*;
use tercet_proto::queue::v1::*;
use tercet_queue_core::NameKind;
use tercet_queue_directory::Permission;

use crate::service::access::conclusion::Access;
use crate::service::access::permissions::ServiceRequest;
use crate::service::calls::forwarding::NamedCall;
use crate::service::error::ServiceResult;
use crate::service::metrics::consumers::consumer_name;
use crate::service::{Caller, QueueService, Undelivered};

/// A request that any protocol may make with [`QueueService::call`].
pub(crate) trait ServiceOperation: ServiceRequest + Sized + Send {
    type Reply: Send;

    /// Whether the call may wait for messages. Its permission is then checked again at its end.
    const IS_POLL: bool = false;

    fn run(
        self,
        service: &QueueService,
        caller: &Caller,
    ) -> impl Future<Output = ServiceResult<Self::Reply>> + Send;

    /// Adds what the leader has to know about the caller.
    fn identify(&mut self, caller: &Caller) {
        let _ = caller;
    }

    /// The subject of the audit entry, for calls where only the reply names it.
    fn audit_subject_from_reply(reply: &Self::Reply) -> Option<String> {
        let _ = reply;
        None
    }

    /// Undoes a poll of `queue` whose reply the caller may no longer see.
    fn take_back(reply: Self::Reply, service: &QueueService, queue: String) {
        let _ = (reply, service, queue);
    }
}

impl ServiceOperation for ReceiveRequest {
    type Reply = ReceiveReply;

    const IS_POLL: bool = true;

    async fn run(self, service: &QueueService, _: &Caller) -> ServiceResult<ReceiveReply> {
        service.receive(self).await
    }

    fn identify(&mut self, caller: &Caller) {
        self.consumer = consumer_name(caller);
    }

    fn take_back(reply: ReceiveReply, service: &QueueService, queue: String) {
        drop(Undelivered::new(service, queue, reply.messages));
    }
}

impl ServiceOperation for TakeTransactionChecksRequest {
    type Reply = TakeTransactionChecksReply;

    const IS_POLL: bool = true;

    async fn run(self, service: &QueueService, _: &Caller) -> ServiceResult<Self::Reply> {
        service.take_transaction_checks(self).await
    }
}

impl ServiceOperation for BackupRequest {
    type Reply = BoxStream<'static, ServiceResult<BackupPart>>;

    async fn run(self, service: &QueueService, _: &Caller) -> ServiceResult<Self::Reply> {
        service.backup(self).await
    }
}

/// The server generates the id, so the audit entry takes it from the reply.
impl ServiceOperation for CreateKeyRequest {
    type Reply = CreateKeyReply;

    async fn run(self, service: &QueueService, _: &Caller) -> ServiceResult<CreateKeyReply> {
        service.create_key(self).await
    }

    fn audit_subject_from_reply(reply: &CreateKeyReply) -> Option<String> {
        Some(format!("key {}", reply.id))
    }
}

/// Any key pair may read the status, but the blocked messages name queues and topics.
impl ServiceOperation for StatusRequest {
    type Reply = StatusReply;

    async fn run(self, service: &QueueService, caller: &Caller) -> ServiceResult<StatusReply> {
        let mut reply = service.status()?;
        if !caller.may(Permission::Read, "") {
            reply.blocked.clear();
        }
        Ok(reply)
    }
}

impl QueueService {
    /// As [`Self::call`], for clients that connect to the leaders of queues directly: a call to
    /// another node fails with `NotLeader` and the address of the leader.
    pub(crate) async fn call_leader<O>(
        &self,
        caller: &Caller,
        mut operation: O,
    ) -> ServiceResult<<O as ServiceOperation>::Reply>
    where
        O: ServiceOperation + NamedCall<Reply = <O as ServiceOperation>::Reply>,
    {
        let (started, _in_flight) = (Instant::now(), self.node().shutdown().track());
        let admitted = Self::admit(caller, &mut operation);
        let access = Access::of(&operation);
        let result = match admitted.and_then(|()| self.direct_shard(&operation)) {
            Ok(Some(shard)) => match shard.led() {
                Some(shard) => operation.run_at_leader(self, shard).boxed().await,
                None => Err(self.router().redirect(shard.id()).await),
            },
            Ok(None) => operation.run(self, caller).boxed().await,
            Err(error) => Err(error),
        };
        let result = self.conclude::<O>(caller, access, result);
        self.request_durations().record(caller, <O as ServiceRequest>::NAME, started, &result);
        result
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
    /// retried requests. Any key suffices, because a session gives no access to a queue.
    ///
    /// Errors: `NotLeader`.
    pub(crate) async fn open_session(
        &self,
        caller: &Caller,
        OpenSessionRequest { shard }: OpenSessionRequest,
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
