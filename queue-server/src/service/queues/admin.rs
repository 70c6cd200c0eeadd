//! Queue management: create, locate, get, update, purge and delete.

use tercet_machine::{RequestId, ShardId};
use tercet_proto::controls::setting_of_tag;
use tercet_proto::queue::v1::*;
use tercet_queue_core::limits::MAX_QUEUE_SHARDS;
use tercet_queue_core::{
    AttributeChanges, Attributes, Command, Creator, NameKind, QueueAddress, QueueStatus, Refusal,
    Reply, is_fifo, is_queue_name,
};
use tercet_queue_directory::{Assignment, DirectoryCommand};

use crate::service::access::author::Author;
use crate::service::access::caller::Caller;
use crate::service::access::resource_policy::{REDRIVE_ALLOW_POLICY, allows_dead_letters};
use crate::service::convert::{
    add_override_change, blocked_text, changes, counters, wire_attributes, wire_override,
};
use crate::service::error::{ServiceError, ServiceRefusal, ServiceResult};
use crate::service::leader::forwarding::{at_leader, in_shard};
use crate::service::leader::leader_call::WithAuthor;
use crate::service::leader::shard_leader::{ShardLeader, request_id};
use crate::service::queues::transport_policy::{denied_by, keeping_tls_policy};
use crate::service::state::QueueService;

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
    #[prost(message, required, tag = "3")]
    pub(in crate::service) author: Author,
}

/// Returns the shard of a queue or topic, and the address of its leader.
pub(in crate::service) async fn locate(
    service: &QueueService,
    call: LocateRequest,
) -> ServiceResult<LocateReply> {
    if !call.queue.is_empty() && !call.topic.is_empty() {
        return Err(ServiceRefusal::FieldUnusable.because("name a queue or a topic, not both"));
    }

    let (kind, name) = match call.topic.as_str() {
        "" => (NameKind::Queue, &call.queue),
        _ => (NameKind::Topic, &call.topic),
    };

    let route = service.router().resolve(kind, name).await?;
    let leader = service.node().replica().find_current_leader(route.shard.id()).await;
    Ok(LocateReply {
        shard: route.shard.id().0,
        revision: route.revision,
        leader: leader.map(|leader| leader.address).unwrap_or_default(),
    })
}

/// First assigns the name to a shard in the directory, and then creates the queue in that
/// shard. If the creation fails, the directory frees the name again.
pub(in crate::service) async fn create_queue(
    service: &QueueService,
    call: CreateQueueRequest,
    caller: &Caller,
) -> ServiceResult<CreateQueueReply> {
    if !is_queue_name(&call.queue) {
        return Err(Refusal::NameInvalid.into());
    }

    let queue = call.queue.clone();
    let changes = requested_changes(call.attributes.as_ref())?;
    let attributes = default_attributes(&queue).changed(changes);
    attributes.check()?;
    attributes.check_policies()?;
    let author = Author::of(caller, &service.node().quotas.teams())?;

    // A queue is preferably placed in the shard of its dead-letter queue.
    let policy = call.attributes.as_ref().and_then(|attributes| attributes.dead_letter.as_ref());
    let colocate_with = policy.map_or("", |policy| policy.queue.as_str());
    let Assignment { location, token } =
        service.router().place(NameKind::Queue, &queue, colocate_with).await?;
    // Fails early if the request id belongs to another shard.
    request_id(call.request, location.shard)?;

    let created =
        in_shard(service, location.shard, &FencedCreateQueue { call, token, author }).await;
    let is_newly_assigned = location.revision == token;
    if is_newly_assigned && matches!(created, Err(ServiceError::Refused { .. })) {
        report_unused(service, &queue, token).await;
    }
    created
}

pub(in crate::service) async fn create_queue_in(
    leader: ShardLeader<'_>,
    FencedCreateQueue { call, token, author }: FencedCreateQueue,
) -> ServiceResult<CreateQueueReply> {
    let ShardLeader { service, shard } = leader;
    let request = request_id(call.request, shard.id())?;

    // If the queue has migrated, the token is not valid in its new shard. The directory will soon
    // name that shard, so the caller retries.
    let has_migrated = shard.with_machine(|machine| machine.migrated_to(&call.queue).is_some())?;
    if has_migrated && shard.is_new(request) {
        return Err(ServiceError::Migrated { shard: None });
    }

    let mut changes = attribute_changes(call.attributes.as_ref(), author.creator())?;
    resolve_dead_letter_queue(service, &call.queue, &mut changes).await?;
    let attributes = default_attributes(&call.queue).changed(changes);
    let denied = denied_by(leader.service, NameKind::Queue, attributes.metadata.entries())?;
    let shown = wire_attributes(&attributes);

    let command = Command::CreateQueue { name: call.queue.clone(), attributes, token };
    let creation = leader.propose(request, &command);
    match keeping_tls_policy(leader, NameKind::Queue, &call.queue, denied, creation).await?.reply {
        Reply::Created { queue } => {
            warn_of_short_retention(&call.queue, &shown);
            Ok(CreateQueueReply { queue_id: queue.0, shard: shard.id().0 })
        }
        other => Err(other.into()),
    }
}

/// Fails with `refusal` if a lookup has found the queue or topic, and succeeds if it is missing.
/// Any other error of the lookup is passed on.
pub(in crate::service) fn refuse_existing(
    lookup: ServiceResult<()>,
    refusal: Refusal,
) -> ServiceResult<()> {
    match lookup {
        Ok(()) => Err(refusal.into()),
        Err(error) if error.is_missing() => Ok(()),
        Err(error) => Err(error),
    }
}

fn requested_changes(attributes: Option<&QueueAttributes>) -> Result<AttributeChanges, Refusal> {
    match attributes {
        Some(attributes) => changes(attributes),
        None => Ok(AttributeChanges::default()),
    }
}

/// Converts and checks the attributes of a request.
pub(in crate::service) fn attribute_changes(
    attributes: Option<&QueueAttributes>,
    creator: Creator,
) -> ServiceResult<AttributeChanges> {
    let mut changes = requested_changes(attributes)?;

    let mut tags = changes.metadata.keys().filter_map(|key| key.strip_prefix("tag:"));
    if tags.any(|tag| setting_of_tag(tag).is_some()) {
        let reason =
            "tags that begin with \"tercet:\" stand for attributes of the queue; set those";
        return Err(ServiceRefusal::FieldUnusable.because(reason));
    }

    changes.dead_letter_creator = match changes.dead_letter {
        Some(Some(_)) => Some(creator),
        // When the policy is removed, its creator is cleared too.
        Some(None) => Some(Creator::default()),
        None => None,
    };
    Ok(changes)
}

/// Looks up the shard of a new dead-letter queue of `queue`.
///
/// Refuses: `PermissionDenied` if the `RedriveAllowPolicy` of that queue does not allow `queue`.
async fn resolve_dead_letter_queue(
    service: &QueueService,
    queue: &str,
    changes: &mut AttributeChanges,
) -> ServiceResult<()> {
    let Some(Some(policy)) = &mut changes.dead_letter else { return Ok(()) };

    let target = find_queue(service, &policy.queue).await?;
    if !takes_dead_letters(target.as_ref(), Some(queue)) {
        let text = format!(
            "the RedriveAllowPolicy of {} does not allow dead letters of {queue}",
            policy.queue
        );
        return Err(ServiceRefusal::PermissionDenied.because(text));
    }

    policy.shard = target.map(|target| ShardId(target.shard));
    Ok(())
}

/// For a dry run, places a new dead-letter queue of `queue` in a shard other than `shard`. Then
/// only its name is checked.
pub(in crate::service) fn assume_dead_letter_queue(
    shard: ShardId,
    queue: &str,
    changes: &mut AttributeChanges,
) {
    if let Some(Some(policy)) = &mut changes.dead_letter
        && policy.queue != queue
    {
        policy.shard = Some(other_shard(shard));
    }
}

/// Any shard of queues except `shard`. It need not exist.
pub(in crate::service) const fn other_shard(shard: ShardId) -> ShardId {
    ShardId(shard.0 % MAX_QUEUE_SHARDS + 1)
}

/// Checks the dead-letter queue of a subscription, if it names one. Refuses: `PermissionDenied`.
pub(in crate::service) async fn check_takes_dead_letters(
    service: &QueueService,
    queue: &str,
) -> ServiceResult<()> {
    if queue.is_empty() {
        return Ok(());
    }

    let target = find_queue(service, queue).await?;
    if !takes_dead_letters(target.as_ref(), None) {
        let text = format!("the RedriveAllowPolicy of {queue} does not allow dead letters");
        return Err(ServiceRefusal::PermissionDenied.because(text));
    }
    Ok(())
}

/// Returns `false` only if `target` exists, and its `RedriveAllowPolicy` does not allow `source`.
/// See [`allows_dead_letters`].
fn takes_dead_letters(target: Option<&GetQueueReply>, source: Option<&str>) -> bool {
    if let Some(target) = target
        && let Some(attributes) = &target.attributes
        && let Some(policy) = attributes.metadata.get(REDRIVE_ALLOW_POLICY)
    {
        return allows_dead_letters(policy, source);
    }
    true
}

/// The shard of a target queue, such as a dead-letter queue. Returns `None` if there is no such
/// queue. That is not an error here: the state machine refuses the command, and may have a more
/// important reason to report than the missing queue.
pub(in crate::service) async fn find_shard(
    service: &QueueService,
    queue: &str,
) -> ServiceResult<Option<ShardId>> {
    Ok(find_queue(service, queue).await?.map(|reply| ShardId(reply.shard)))
}

async fn find_queue(service: &QueueService, queue: &str) -> ServiceResult<Option<GetQueueReply>> {
    match at_leader(service, GetQueueRequest { queue: queue.to_owned() }).await {
        Ok(reply) => Ok(Some(reply)),
        Err(error) if error.is(ServiceRefusal::QueueNotFound) => Ok(None),
        Err(error) => Err(error),
    }
}

/// The address of a target queue, such as a dead-letter queue. An empty name has none.
pub(in crate::service) async fn address_of(
    service: &QueueService,
    queue: &str,
) -> ServiceResult<Option<QueueAddress>> {
    if queue.is_empty() {
        return Ok(None);
    }
    let shard = find_shard(service, queue).await?;
    Ok(Some(QueueAddress { shard, queue: queue.to_owned() }))
}

pub(in crate::service) async fn get_queue_in(
    leader: ShardLeader<'_>,
    GetQueueRequest { queue: name }: GetQueueRequest,
) -> ServiceResult<GetQueueReply> {
    let shard = leader.shard;
    let lookup = shard.read(|view| {
        let status = view.machine.status(view.machine.queue_id(&name)?)?;
        let oldest = view.machine.oldest_visible(view.rows, status.queue);
        let unconsumed = view.machine.oldest_unconsumed(view.rows, status.queue);
        Some((status, view.now, oldest, unconsumed))
    });
    let Some((status, now, visible, unconsumed)) = lookup.await? else {
        return Err(leader.missing_queue_error(&name, RequestId::NONE).await);
    };
    let visible = visible?;
    let unconsumed = unconsumed?;

    let dead_letter_blocked = if status.attributes.is_flow_paused {
        format!("the policy is paused; resume it with: tercet flow resume {name}")
    } else {
        blocked_text(status.dead_letter_blocked)
    };

    Ok(GetQueueReply {
        now_ms: now.0,
        restored_from: leader.service.node().restored_from.get().cloned().unwrap_or_default(),
        queue: status.name.clone(),
        queue_id: status.queue.0,
        shard: shard.id().0,
        attributes: Some(wire_attributes(&status.attributes)),
        counters: Some(counters(&status.counts, &status.totals)),
        created_ms: status.created.0,
        modified_ms: status.modified.0,
        oldest_visible_ms: visible.map_or(0, |oldest| oldest.0),
        dead_letter_blocked,
        oldest_unconsumed_ms: unconsumed.map_or(0, |oldest| oldest.0),
        dead_letters_waiting: status.blocked_dead_letters.map_or(0, |blocked| blocked.waiting),
        dead_letter_blocked_since_ms: status
            .blocked_dead_letters
            .map_or(0, |blocked| blocked.since.0),
        overrides: status.attributes.overrides.iter().map(wire_override).collect(),
    })
}

/// The attributes of a queue as its leader has applied them. Unlike `GetQueue` this needs no
/// quorum round trip and reads no rows, so it may precede every send. It checks no permission.
///
/// Refuses: `QueueNotFound`.
pub(crate) async fn queue_attributes(
    service: &QueueService,
    queue: &str,
) -> ServiceResult<QueueAttributes> {
    at_leader(service, GetAttributesRequest { queue: queue.to_owned() }).await
}

/// The wait in seconds of a receive that names none. It is read from this node's replica of the
/// queue, if there is one.
pub(crate) fn local_default_wait_s(service: &QueueService, queue: &str) -> Option<u32> {
    let route = service.router().resolve_locally(NameKind::Queue, queue).ok()??;
    route.shard.with_machine(|machine| {
        let attributes = machine.attributes(machine.queue_id(queue)?)?;
        Some(attributes.polling_wait_s)
    })?
}

/// The attributes in effect, with overrides. They are read from this node's replica of the queue,
/// if there is one.
pub(crate) fn local_attributes(service: &QueueService, queue: &str) -> Option<Attributes> {
    let route = service.router().resolve_locally(NameKind::Queue, queue).ok()??;
    route.shard.with_machine(|it| it.attributes(it.queue_id(queue)?).map(Attributes::in_effect))?
}

pub(in crate::service) async fn get_attributes_in(
    leader: ShardLeader<'_>,
    GetAttributesRequest { queue: name }: GetAttributesRequest,
) -> ServiceResult<QueueAttributes> {
    let shard = leader.shard;
    let (queue, request) = leader.resolve_ids(&name, None).await?;

    match shard.with_machine(|machine| machine.attributes(queue).cloned())? {
        Some(attributes) => Ok(wire_attributes(&attributes)),
        None => Err(leader.missing_queue_error(&name, request).await),
    }
}

/// Changes the attributes and overrides of a queue. A dry run only reports what the change would
/// delete.
pub(in crate::service) async fn set_queue_in(
    leader: ShardLeader<'_>,
    WithAuthor { call, author }: WithAuthor<SetQueueAttributesRequest>,
) -> ServiceResult<SetQueueAttributesReply> {
    let ShardLeader { service, shard } = leader;
    let request = request_id(call.request, shard.id())?;
    let metadata = call.attributes.iter().flat_map(|attributes| &attributes.metadata);
    let denied = denied_by(service, NameKind::Queue, metadata)?;

    if call.assume_dead_letter_queue && !call.dry_run {
        let reason = "assume_dead_letter_queue needs dry_run";
        return Err(ServiceRefusal::FieldUnusable.because(reason));
    }

    let mut changes = attribute_changes(call.attributes.as_ref(), author.creator())?;
    if call.assume_dead_letter_queue {
        assume_dead_letter_queue(shard.id(), &call.queue, &mut changes);
    } else {
        resolve_dead_letter_queue(service, &call.queue, &mut changes).await?;
    }

    changes.metadata.extend(call.remove_metadata.into_iter().map(|key| (key, None)));
    changes.expected_metadata = call.expected_metadata;
    let now = shard.read_stale(|view| view.now)?;
    for change in call.overrides {
        add_override_change(&mut changes, change, now)?;
    }

    if call.dry_run {
        return preview_change(leader, &call.queue, changes).await;
    }

    let changes_attempts = changes.dead_letter.is_some()
        || changes.backoff.is_some()
        || changes.retention_s.is_some()
        || changes.visibility_timeout_s.is_some();
    let command = Command::SetQueueAttributes { name: call.queue.clone(), changes };
    let change = leader.propose_change(request, &command);
    keeping_tls_policy(leader, NameKind::Queue, &call.queue, denied, change).await?;

    let status = shard.with_machine(|machine| machine.status(machine.queue_id(&call.queue)?));
    let status = status.map_err(|error| ServiceError::from(error).after_change())?;
    // The change is applied, even if the queue has been deleted or has migrated since.
    let attributes = status.map(|status| wire_attributes(&status.attributes));

    if let Some(attributes) = &attributes
        && changes_attempts
    {
        warn_of_short_retention(&call.queue, attributes);
    }
    Ok(SetQueueAttributesReply { attributes, would_delete: String::new() })
}

/// The reply to a dry run. It makes the checks of the change itself, in the same order.
async fn preview_change(
    leader: ShardLeader<'_>,
    name: &str,
    changes: AttributeChanges,
) -> ServiceResult<SetQueueAttributesReply> {
    leader
        .check(&Command::SetQueueAttributes { name: name.to_owned(), changes: changes.clone() })?;

    let shard = leader.shard;
    let lookup = shard.read(|view| {
        let status = view.machine.status(view.machine.queue_id(name)?)?;
        Some((status, view.machine.check_attribute_changes(shard.id(), name, changes.clone())))
    });
    let Some((status, checked)) = lookup.await? else {
        return Err(leader.missing_queue_error(name, RequestId::NONE).await);
    };
    let (_, new) = checked?;

    // During a migration some messages are still in another shard, so the loss cannot be counted.
    if status.counts.arriving > 0 && new.deletes_sooner_than(&status.attributes) {
        return Err(Refusal::QueueMigrating.into());
    }

    let would_delete = describe_losses(leader, &status, &new)?;
    Ok(SetQueueAttributesReply { attributes: Some(wire_attributes(&new)), would_delete })
}

/// What a queue would lose with `new` attributes, as a text for the user. It is empty if nothing is
/// lost.
fn describe_losses(
    leader: ShardLeader<'_>,
    status: &QueueStatus,
    new: &Attributes,
) -> ServiceResult<String> {
    let mut losses = Vec::new();

    let dropped = leader
        .shard
        .read_stale(|view| view.machine.preview_expiry(view.rows, status.queue, new, view.now))??;
    if dropped.count > 0 {
        let bound = if dropped.is_lower_bound { "at least " } else { "" };
        losses.push(format!(
            "{bound}{} of its messages, which are past the retention or near its end",
            dropped.count
        ));
    } else if dropped.is_lower_bound {
        losses.push(
            "any messages that have outlived the retention; it has too many to check".to_owned(),
        );
    }

    if new.rewind_s < status.attributes.rewind_s && status.counts.rewindable > 0 {
        losses.push(format!(
            "up to {} of the messages that it keeps for a rewind",
            status.counts.rewindable
        ));
    }

    Ok(losses.join(", and "))
}

/// Logs the warning, because the replies of SQS and CMQ have no field for one.
fn warn_of_short_retention(queue: &str, attributes: &QueueAttributes) {
    if let Some(warning) = attributes.retention_warning() {
        tracing::warn!(queue, "{warning}");
    }
}

pub(in crate::service) async fn purge_queue_in(
    leader: ShardLeader<'_>,
    call: PurgeQueueRequest,
) -> ServiceResult<PurgeQueueReply> {
    let (queue, request) = leader.resolve_ids(&call.queue, call.request).await?;
    match leader.propose(request, &Command::Purge { queue }).await?.reply {
        Reply::Purged { messages } => {
            leader.service.reached_limits().forget(&call.queue);
            Ok(PurgeQueueReply { purged: messages })
        }
        other => Err(other.into()),
    }
}

/// Deletes the queue, and then tells the directory that its name is unused.
pub(in crate::service) async fn delete_queue(
    service: &QueueService,
    call: DeleteQueueRequest,
) -> ServiceResult<DeleteQueueReply> {
    let queue = call.queue.clone();
    // After this read the local directory has the latest token of the name.
    service.router().resolve_fresh(NameKind::Queue, &queue).await?;
    let token = service.router().directory()?.with_machine(|directory| directory.token(&queue))?;

    let deleted = at_leader(service, call).await?;
    if let Some(token) = token {
        report_unused(service, &queue, token).await;
    }
    Ok(deleted)
}

pub(in crate::service) async fn delete_queue_in(
    leader: ShardLeader<'_>,
    call: DeleteQueueRequest,
) -> ServiceResult<DeleteQueueReply> {
    let shard = leader.shard;
    let request = request_id(call.request, shard.id())?;

    let command = Command::DeleteQueue { name: call.queue.clone() };
    let deletion = leader.propose_change(request, &command);
    keeping_tls_policy(leader, NameKind::Queue, &call.queue, 0, deletion).await?;

    leader.service.reached_limits().forget(&call.queue);
    Ok(DeleteQueueReply {})
}

/// SQS clients treat every queue with a name ending in `.fifo` as a FIFO queue. Such a queue
/// therefore gets the FIFO defaults, in every protocol.
pub(in crate::service) fn default_attributes(queue: &str) -> Attributes {
    let defaults = Attributes::default();
    if is_fifo(queue) {
        Attributes { group_batches: true, dedup_window_s: FIFO_DEDUP_WINDOW_S, ..defaults }
    } else {
        defaults
    }
}

/// Fails with `QueueNotFound` unless the queue exists. Checks no permission.
pub(crate) async fn check_queue_exists(service: &QueueService, queue: &str) -> ServiceResult<()> {
    queue_attributes(service, queue).await.map(drop)
}

/// Fails with `NotLeader` unless this node leads the queue's shard.
pub(crate) async fn check_local_leader(service: &QueueService, queue: &str) -> ServiceResult<()> {
    let route = service.router().resolve(NameKind::Queue, queue).await?;
    if route.shard.led().is_none() {
        return Err(service.router().redirect(route.shard.id()).await);
    }
    Ok(())
}

/// Tells the directory that `queue` does not exist, so that it no longer counts against its quotas,
/// and topics stop waiting for it. A failure is ignored, because the directory frees the name a
/// minute later anyway.
///
/// `token` is the name's token from before the deletion or the failed creation. The directory
/// ignores the report if the name has been assigned again since.
pub(in crate::service) async fn report_unused(service: &QueueService, queue: &str, token: u64) {
    if check_queue_exists(service, queue).await.is_err_and(|error| error.is_missing()) {
        let command = DirectoryCommand::ReportUnused { name: queue.to_owned(), token };
        let _ = service.router().propose(command).await;
    }
}
