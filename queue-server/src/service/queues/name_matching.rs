//! Finds queues and topics for protocols with case-insensitive names.

use tercet_proto::queue::v1::GetTopicRequest;
use tercet_queue_core::{NameKind, is_queue_name};

use crate::service::error::{ServiceError, ServiceRefusal, ServiceResult};
use crate::service::leader::forwarding::at_leader;
use crate::service::parts::router::DIRECTORY_TIMEOUT;
use crate::service::queues::admin::check_queue_exists;
use crate::service::state::QueueService;

/// Resolves the name of a queue or topic, ignoring case, by the rules of [`choose_spelling`].
/// Checks no permission.
///
/// An exact name is found in this node's replicas, without waiting.
///
/// Refuses: `NameAmbiguous`.
pub(crate) async fn match_name(
    service: &QueueService,
    kind: NameKind,
    name: &str,
) -> ServiceResult<String> {
    if !is_queue_name(name) {
        return Ok(name.to_owned());
    }

    let directory = service.router().directory()?;
    let local_spellings = directory
        .with_machine(|machine| machine.spellings(kind, name))
        .map_err(ServiceError::not_applied)?;
    if local_spellings == [name] || exists_locally(service, kind, name)? {
        return Ok(name.to_owned());
    }

    let current_spellings = directory
        .read_via_leader(DIRECTORY_TIMEOUT, |view| view.machine.spellings(kind, name))
        .await;

    // The directory keeps the names of deleted queues and topics for a minute.
    let mut existing = Vec::new();
    for spelling in current_spellings.map_err(ServiceError::not_applied)? {
        let exists = match kind {
            NameKind::Queue => check_queue_exists(service, &spelling).await,
            NameKind::Topic => check_topic_exists(service, &spelling).await,
        };
        match exists {
            Ok(()) => existing.push(spelling),
            Err(error) if error.is(ServiceRefusal::QueueNotFound) => {}
            Err(error) => return Err(error),
        }
    }

    choose_spelling(name, existing)
}

/// Fails with `QueueNotFound` unless the topic exists. Checks no permission.
pub(crate) async fn check_topic_exists(service: &QueueService, topic: &str) -> ServiceResult<()> {
    at_leader(service, GetTopicRequest { topic: topic.to_owned() }).await.map(drop)
}

fn exists_locally(service: &QueueService, kind: NameKind, name: &str) -> ServiceResult<bool> {
    let Some(route) = service.router().resolve_locally(kind, name)? else { return Ok(false) };

    let exists = route.shard.with_machine(|machine| match kind {
        NameKind::Queue => machine.queue_id(name).is_some(),
        NameKind::Topic => machine.topic_id(name).is_some(),
    });
    Ok(exists.unwrap_or(false))
}

/// Chooses the existing name that `name` refers to. An exact match wins. Otherwise it is the only
/// name that differs from `name` just in case. Without any match, `name` is returned unchanged.
///
/// Refuses: `NameAmbiguous`.
pub(crate) fn choose_spelling(name: &str, mut existing: Vec<String>) -> ServiceResult<String> {
    existing.retain(|other| other.eq_ignore_ascii_case(name));
    if existing.is_empty() || existing.iter().any(|other| other == name) {
        return Ok(name.to_owned());
    }
    if existing.len() > 1 {
        return Err(ServiceRefusal::NameAmbiguous.into());
    }

    Ok(existing.remove(0))
}
