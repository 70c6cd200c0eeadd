//! The calls that create, read, change and delete topics.

use std::fmt::Display;

use tercet_proto::queue::v1::*;
use tercet_queue_core::{
    Command, NameKind, Refusal, Reply, TopicAttributes as Attributes, TopicChanges, TopicCommand,
    is_topic_name,
};
use tercet_queue_directory::Assignment;

use crate::service::convert;
use crate::service::error::{ServiceError, ServiceRefusal, ServiceResult};
use crate::service::leader::forwarding::{at_leader, in_shard};
use crate::service::leader::shard_leader::{ShardLeader, request_id};
use crate::service::queues::transport_policy::{denied_by, keeping_tls_policy};
use crate::service::state::QueueService;
use crate::sns::delivery_policy;

/// Creates a topic in the shard that the directory has assigned. Only nodes send it.
#[derive(Clone, PartialEq, prost::Message)]
pub(in crate::service) struct FencedCreateTopic {
    #[prost(message, required, tag = "1")]
    call: CreateTopicRequest,
    /// See [`tercet_queue_directory::Assignment::token`].
    #[prost(uint64, tag = "2")]
    token: u64,
}

/// First assigns the name to a shard in the directory, and then creates the topic in that shard.
pub(in crate::service) async fn create_topic(
    service: &QueueService,
    call: CreateTopicRequest,
) -> ServiceResult<CreateTopicReply> {
    if !is_topic_name(&call.topic) {
        return Err(Refusal::NameInvalid.into());
    }
    requested_attributes(&call)?.check(&call.topic)?;

    let Assignment { location, token } =
        service.router().place(NameKind::Topic, &call.topic, "").await?;
    // Fails early if the request id belongs to another shard.
    request_id(call.request, location.shard)?;

    in_shard(service, location.shard, &FencedCreateTopic { call, token }).await
}

pub(in crate::service) async fn create_topic_in(
    leader: ShardLeader<'_>,
    FencedCreateTopic { call, token }: FencedCreateTopic,
) -> ServiceResult<CreateTopicReply> {
    let shard = leader.shard;
    let request = request_id(call.request, shard.id())?;
    let attributes = requested_attributes(&call)?;
    let denied = denied_by(leader.service, NameKind::Topic, attributes.metadata.entries())?;

    let command =
        Command::Topic(TopicCommand::Create { name: call.topic.clone(), attributes, token });
    let creation = leader.propose(request, &command);
    match keeping_tls_policy(leader, NameKind::Topic, &call.topic, denied, creation).await?.reply {
        Reply::TopicCreated { topic } => {
            Ok(CreateTopicReply { topic_id: topic.0, shard: shard.id().0 })
        }
        other => Err(other.into()),
    }
}

pub(in crate::service) async fn get_topic_in(
    leader: ShardLeader<'_>,
    call: GetTopicRequest,
) -> ServiceResult<GetTopicReply> {
    let shard = leader.shard;
    let lookup = shard.read(|view| view.machine.topic_status(view.machine.topic_id(&call.topic)?));
    let status = lookup.await?.ok_or_else(ServiceError::topic_not_found)?;
    Ok(convert::topic(status, shard.id()))
}

pub(in crate::service) async fn set_topic_in(
    leader: ShardLeader<'_>,
    call: SetTopicAttributesRequest,
) -> ServiceResult<SetTopicAttributesReply> {
    check_topic(call.attributes.as_ref())?;
    let metadata = call.attributes.iter().flat_map(|attributes| &attributes.metadata);
    let denied = denied_by(leader.service, NameKind::Topic, metadata)?;

    let changes = convert::topic_changes(call.attributes.unwrap_or_default(), call.remove_metadata);
    let changes = TopicChanges { expected_metadata: call.expected_metadata, ..changes };

    let command = TopicCommand::Set { name: call.topic.clone(), changes };
    let change = change_topic(leader, call.request, command);
    keeping_tls_policy(leader, NameKind::Topic, &call.topic, denied, change).await?;
    Ok(SetTopicAttributesReply {})
}

pub(in crate::service) async fn delete_topic_in(
    leader: ShardLeader<'_>,
    call: DeleteTopicRequest,
) -> ServiceResult<DeleteTopicReply> {
    let deletion =
        change_topic(leader, call.request, TopicCommand::Delete { name: call.topic.clone() });
    keeping_tls_policy(leader, NameKind::Topic, &call.topic, 0, deletion).await?;
    Ok(DeleteTopicReply {})
}

/// The largest message of a topic, in bytes. It is read from this node's replica if there is one,
/// and otherwise from the leader. It checks no permission.
pub(crate) async fn topic_size_limit(service: &QueueService, topic: &str) -> ServiceResult<u32> {
    let route = service.router().resolve(NameKind::Topic, topic).await?;
    let local = route.shard.with_machine(|machine| {
        Some(machine.topic_attributes(machine.topic_id(topic)?)?.max_message_bytes)
    });
    if let Some(limit) = local.flatten() {
        return Ok(limit);
    }

    let reply = at_leader(service, GetTopicRequest { topic: topic.to_owned() }).await?;
    Ok(reply.attributes.unwrap_or_default().max_message_bytes())
}

pub(super) async fn change_topic(
    leader: ShardLeader<'_>,
    request: Option<RequestId>,
    command: TopicCommand,
) -> ServiceResult<()> {
    let shard = leader.shard;
    let request = request_id(request, shard.id())?;
    leader.propose_change(request, &Command::Topic(command)).await.map_err(unify_topic_not_found)
}

fn check_topic(attributes: Option<&TopicAttributes>) -> ServiceResult<()> {
    let Some(wire) = attributes else { return Ok(()) };
    if wire.signature.is_some() && convert::signature(wire.signature()).is_none() {
        return Err(unknown_value("signature"));
    }

    delivery_policy::of_topic(&wire.metadata).map_err(invalid_delivery_policy)?;
    Ok(())
}

/// The refusal of an enum value that this release does not know.
pub(super) fn unknown_value(field: &str) -> ServiceError {
    ServiceRefusal::FieldUnusable.because(format!("{field} has an unknown value"))
}

pub(super) fn invalid_delivery_policy(reason: impl Display) -> ServiceError {
    ServiceRefusal::FieldUnusable.because(format!("the delivery policy is invalid: {reason}"))
}

/// Checks and converts the attributes of a new topic. The leader does this again, because the node
/// that has forwarded the call may run a newer release.
pub(in crate::service) fn requested_attributes(
    call: &CreateTopicRequest,
) -> ServiceResult<Attributes> {
    if i32::from(call.filter()) != call.filter {
        return Err(unknown_value("filter"));
    }
    check_topic(call.attributes.as_ref())?;

    let changes = convert::topic_changes(call.attributes.clone().unwrap_or_default(), Vec::new());
    let filter = convert::filter_kind(call.filter());
    Ok(Attributes { filter, ..Attributes::default() }.changed(changes))
}

/// Replaces the state machine's `TopicMissing` by the error that routing returns for an unknown
/// topic, so that clients see one error number for both.
pub(super) fn unify_topic_not_found(error: ServiceError) -> ServiceError {
    if error == Refusal::TopicMissing.into() { ServiceError::topic_not_found() } else { error }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn an_enum_value_of_a_newer_release_is_not_taken_for_the_default() {
        for (filter, signature, is_accepted) in
            [(1, Some(1), true), (99, None, false), (1, Some(99), false)]
        {
            let attributes = Some(TopicAttributes { signature, ..TopicAttributes::default() });
            let call = CreateTopicRequest { filter, attributes, ..CreateTopicRequest::default() };
            assert_eq!(requested_attributes(&call).is_ok(), is_accepted, "{call:?}");
        }
    }
}
