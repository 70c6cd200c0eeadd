//! Queue management: create, locate, get, update, purge and delete.
//!
//! A method with the suffix `_in` runs on the leader of one shard (see `forwarding.rs`). The
//! method without the suffix runs on any node, and calls that leader.

use tercet_machine::{RequestId, ShardId};
use tercet_proto::controls::setting_of_tag;
use tercet_proto::queue::v1::*;
use tercet_queue_core::{
    AttributeChanges, Attributes, Command, NameKind, QueueAddress, QueueMachine, Refusal, Reply,
    is_fifo, is_queue_name,
};
use tercet_queue_directory::Assignment;
use tercet_replica::RaftGroup;

use crate::service::calls::forwarding::request_id;
use crate::service::convert::{blocked_text, changes, counters, wire_attributes};
use crate::service::ensure_honoured;
use crate::service::error::{ServiceError, ServiceRefusal, ServiceResult};
use crate::service::{Caller, QueueService};

/// The deduplication interval of FIFO queues in SQS.
const FIFO_DEDUP_WINDOW_S: u32 = 300;

/// Reads the attributes of a queue. Only nodes send it.
#[derive(Clone, PartialEq, prost::Message)]
pub(in crate::service) struct GetAttributesRequest {
    #[prost(string, tag = "1")]
    pub(in crate::service) queue: String,
}

/// Creates a queue in the shard that the directory has assigned. Only nodes send it.
#[derive(Clone, PartialEq, prost::Message)]
pub(in crate::service) struct FencedCreateQueue {
    #[prost(message, required, tag = "1")]
    pub(in crate::service) call: CreateQueueRequest,
    /// See [`tercet_queue_directory::Assignment::token`].
    #[prost(uint64, tag = "2")]
    pub(in crate::service) token: u64,
}

impl QueueService {
    pub(in crate::service) async fn locate(
        &self,
        call: LocateRequest,
    ) -> ServiceResult<LocateReply> {
        ensure_honoured(
            call.queue.is_empty() || call.topic.is_empty(),
            "name a queue or a topic, not both",
        )?;
        let (kind, name) = match call.topic.as_str() {
            "" => (NameKind::Queue, &call.queue),
            _ => (NameKind::Topic, &call.topic),
        };
        let route = self.router().resolve(kind, name).await?;
        let leader = self.node().replica().find_current_leader(route.shard.id()).await;
        Ok(LocateReply {
            shard: route.shard.id().0,
            revision: route.revision,
            leader: leader.map(|leader| leader.address).unwrap_or_default(),
            cluster_id: self.node().cluster_id().unwrap_or_default(),
        })
    }

    /// First assigns the name to a shard in the directory, and then creates the queue in that
    /// shard. If the creation fails, the directory frees the name again.
    pub(in crate::service) async fn create_queue(
        &self,
        call: CreateQueueRequest,
    ) -> ServiceResult<CreateQueueReply> {
        if !is_queue_name(&call.queue) {
            return Err(Refusal::NameInvalid.into());
        }
        let queue = call.queue.clone();
        let changes = call.attributes.as_ref().map(changes).transpose()?.unwrap_or_default();
        let attributes = default_attributes(&queue).changed(changes);
        attributes.check().and_then(|()| attributes.check_policies())?;
        let policy =
            call.attributes.as_ref().and_then(|attributes| attributes.dead_letter.as_ref());
        let colocate_with = policy.map_or("", |policy| policy.queue.as_str());
        let Assignment { location, token } =
            self.router().place(NameKind::Queue, &queue, colocate_with).await?;
        // Fails early if the request id belongs to another shard.
        request_id(call.request, location.shard)?;
        let created = self.in_shard(location.shard, &FencedCreateQueue { call, token }).await;
        if location.revision == token && matches!(created, Err(ServiceError::Refused { .. })) {
            self.report_unused(&queue, token).await;
        }
        created
    }

    pub(crate) async fn create_default_queue(
        &self,
        caller: &Caller,
        name: &str,
    ) -> ServiceResult<()> {
        self.call(caller, CreateQueueRequest { queue: name.to_owned(), ..Default::default() })
            .await
            .map(drop)
    }

    pub(in crate::service) async fn create_queue_in(
        &self,
        shard: &RaftGroup<QueueMachine>,
        FencedCreateQueue { call, token }: FencedCreateQueue,
    ) -> ServiceResult<CreateQueueReply> {
        let request = request_id(call.request, shard.id())?;
        // The token is not valid at the target of a migration. The directory will soon name that.
        let has_migrated =
            shard.with_machine(|machine| machine.migrated_to(&call.queue).is_some())?;
        if has_migrated && shard.is_new(request) {
            return Err(ServiceError::Migrated { shard: None });
        }
        let changes = self.attribute_changes(call.attributes.as_ref()).await?;
        let attributes = default_attributes(&call.queue).changed(changes);
        let command = Command::CreateQueue { name: call.queue, attributes, token };
        match self.propose(shard, request, &command).await?.reply {
            Reply::Created { queue } => {
                Ok(CreateQueueReply { queue_id: queue.0, shard: shard.id().0 })
            }
            other => Err(other.into()),
        }
    }

    async fn attribute_changes(
        &self,
        attributes: Option<&QueueAttributes>,
    ) -> ServiceResult<AttributeChanges> {
        let mut changes = attributes.map(changes).transpose()?.unwrap_or_default();
        let mut tags = changes.metadata.keys().filter_map(|key| key.strip_prefix("tag:"));
        ensure_honoured(
            tags.all(|tag| setting_of_tag(tag).is_none()),
            "tags that begin with \"tercet:\" stand for attributes of the queue; set those",
        )?;
        if let Some(Some(policy)) = &mut changes.dead_letter {
            policy.shard = self.find_shard(&policy.queue).await?;
        }
        Ok(changes)
    }

    /// The shard of a target queue, such as a dead-letter queue. Returns `None` if there is no such
    /// queue. That is not an error here: the state machine refuses the command, and may have a more
    /// important reason to report than the missing queue.
    pub(in crate::service) async fn find_shard(
        &self,
        queue: &str,
    ) -> ServiceResult<Option<ShardId>> {
        match self.at_leader(GetQueueRequest { queue: queue.to_owned() }).await {
            Ok(reply) => Ok(Some(ShardId(reply.shard))),
            Err(error) if error.is(ServiceRefusal::QueueNotFound) => Ok(None),
            Err(error) => Err(error),
        }
    }

    /// The address of a target queue, such as a dead-letter queue. An empty name has none.
    pub(in crate::service) async fn address_of(
        &self,
        queue: &str,
    ) -> ServiceResult<Option<QueueAddress>> {
        if queue.is_empty() {
            return Ok(None);
        }
        let shard = self.find_shard(queue).await?;
        Ok(Some(QueueAddress { shard, queue: queue.to_owned() }))
    }

    pub(in crate::service) async fn get_queue_in(
        &self,
        shard: &RaftGroup<QueueMachine>,
        GetQueueRequest { queue: name }: GetQueueRequest,
    ) -> ServiceResult<GetQueueReply> {
        let lookup = shard.read(|view| {
            let status = view.machine.status(view.machine.queue_id(&name)?)?;
            let oldest = view.machine.oldest_visible(view.rows, status.queue);
            let unconsumed = view.machine.oldest_unconsumed(view.rows, status.queue);
            Some((status, oldest.and_then(|oldest| Ok((oldest, unconsumed?)))))
        });
        let Some((status, oldest_times)) = lookup.await? else {
            return Err(self.missing_queue_error(shard, &name, RequestId::NONE).await);
        };
        let (visible, unconsumed) = oldest_times?;
        Ok(GetQueueReply {
            queue: status.name.clone(),
            queue_id: status.queue.0,
            shard: shard.id().0,
            attributes: Some(wire_attributes(&status.attributes)),
            counters: Some(counters(&status.counts, &status.totals)),
            created_ms: status.created.0,
            modified_ms: status.modified.0,
            oldest_visible_ms: visible.map_or(0, |oldest| oldest.0),
            dead_letter_blocked: blocked_text(status.dead_letter_blocked),
            oldest_unconsumed_ms: unconsumed.map_or(0, |oldest| oldest.0),
            dead_letters_waiting: status.blocked_dead_letters.map_or(0, |blocked| blocked.waiting),
            dead_letter_blocked_since_ms: status
                .blocked_dead_letters
                .map_or(0, |blocked| blocked.since.0),
        })
    }

    /// The attributes of a queue as its leader has applied them. Unlike `GetQueue` this needs no
    /// quorum round trip and reads no rows, so it may precede every send. It checks no permission.
    ///
    /// Refuses: `QueueNotFound`.
    pub(crate) async fn queue_attributes(&self, queue: &str) -> ServiceResult<QueueAttributes> {
        self.at_leader(GetAttributesRequest { queue: queue.to_owned() }).await
    }

    /// The wait of a receive that names none, by this node's replica of the queue, if it has one.
    pub(crate) fn local_default_wait_s(&self, queue: &str) -> Option<u32> {
        let route = self.router().resolve_locally(NameKind::Queue, queue).ok()??;
        let wait_s = |machine: &QueueMachine| {
            Some(machine.attributes(machine.queue_id(queue)?)?.polling_wait_s)
        };
        route.shard.with_machine(wait_s)?
    }

    pub(in crate::service) async fn get_attributes_in(
        &self,
        shard: &RaftGroup<QueueMachine>,
        GetAttributesRequest { queue: name }: GetAttributesRequest,
    ) -> ServiceResult<QueueAttributes> {
        let (queue, request) = self.resolve_ids(shard, &name, None).await?;
        match shard.with_machine(|machine| machine.attributes(queue).cloned())? {
            Some(attributes) => Ok(wire_attributes(&attributes)),
            None => Err(self.missing_queue_error(shard, &name, request).await),
        }
    }

    pub(in crate::service) async fn set_queue_in(
        &self,
        shard: &RaftGroup<QueueMachine>,
        call: SetQueueAttributesRequest,
    ) -> ServiceResult<SetQueueAttributesReply> {
        let request = request_id(call.request, shard.id())?;
        let mut changes = self.attribute_changes(call.attributes.as_ref()).await?;
        changes.metadata.extend(call.remove_metadata.into_iter().map(|key| (key, None)));
        changes.expected_metadata = call.expected_metadata;
        let name = call.queue.clone();
        self.propose_change(shard, request, &Command::SetQueueAttributes { name, changes }).await?;
        let status = shard.with_machine(|machine| machine.status(machine.queue_id(&call.queue)?));
        let status = status.map_err(|error| ServiceError::from(error).after_change())?;
        // The change is applied, even if the queue has been deleted or has migrated since.
        let attributes = status.map(|status| wire_attributes(&status.attributes));
        Ok(SetQueueAttributesReply { attributes })
    }

    pub(in crate::service) async fn purge_queue_in(
        &self,
        shard: &RaftGroup<QueueMachine>,
        call: PurgeQueueRequest,
    ) -> ServiceResult<PurgeQueueReply> {
        let (queue, request) = self.resolve_ids(shard, &call.queue, call.request).await?;
        match self.propose(shard, request, &Command::Purge { queue }).await?.reply {
            Reply::Purged { messages } => Ok(PurgeQueueReply { purged: messages }),
            other => Err(other.into()),
        }
    }

    /// Deletes the queue, and then tells the directory that its name is unused.
    pub(in crate::service) async fn delete_queue(
        &self,
        call: DeleteQueueRequest,
    ) -> ServiceResult<DeleteQueueReply> {
        let queue = call.queue.clone();
        // After this read the local directory has the latest token of the name.
        self.router().resolve_fresh(NameKind::Queue, &queue).await?;
        let token = self.router().directory()?.with_machine(|directory| directory.token(&queue))?;
        let deleted = self.at_leader(call).await?;
        if let Some(token) = token {
            self.report_unused(&queue, token).await;
        }
        Ok(deleted)
    }

    pub(in crate::service) async fn delete_queue_in(
        &self,
        shard: &RaftGroup<QueueMachine>,
        call: DeleteQueueRequest,
    ) -> ServiceResult<DeleteQueueReply> {
        let request = request_id(call.request, shard.id())?;
        self.propose_change(shard, request, &Command::DeleteQueue { name: call.queue }).await?;
        Ok(DeleteQueueReply {})
    }
}

/// SQS clients treat every queue with a name ending in `.fifo` as a FIFO queue. Such a queue
/// therefore gets the FIFO defaults, in every protocol.
fn default_attributes(queue: &str) -> Attributes {
    let defaults = Attributes::default();
    if is_fifo(queue) {
        Attributes { group_batches: true, dedup_window_s: FIFO_DEDUP_WINDOW_S, ..defaults }
    } else {
        defaults
    }
}
