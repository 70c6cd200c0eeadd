//! Copies what the policy of a queue or topic denies to calls without TLS into the directory, where the node
//! that gets a call can read it.
//!
//! Invariant: the directory is never less strict than the stored policy. So it learns of a new denial before
//! the change, and of the end of one afterwards.

use tercet_queue_core::{NameKind, QueueMachine};
use tercet_queue_directory::DirectoryCommand;

use crate::config::Protection;
use crate::service::access::resource_policy::{Denials, policy_key};
use crate::service::error::{ServiceError, ServiceResult, ensure_honoured};
use crate::service::leader::shard_leader::ShardLeader;
use crate::service::state::QueueService;

/// Runs `change`, which creates, changes or deletes a queue or topic. `denied` is what the policy that it
/// sets denies; see [`denied_by`].
pub(in crate::service) async fn keeping_tls_policy<T>(
    ShardLeader { service, shard }: ShardLeader<'_>,
    kind: NameKind,
    name: &str,
    denied: u8,
    change: impl Future<Output = ServiceResult<T>>,
) -> ServiceResult<T> {
    // Another change would take a new denial, which is not stored yet, for one that has ended.
    let _changing = service.name_locks().of(name).lock().await;
    let router = service.router();
    let require = |permissions| {
        router.propose(DirectoryCommand::RequireTls { kind, name: name.to_owned(), permissions })
    };
    let mut listed =
        router.directory()?.with_machine(|directory| directory.needs_tls(kind, name))?;
    if denied != 0 {
        listed |= denied;
        require(listed).await.map_err(ServiceError::not_applied)?;
    }
    let result = change.await;
    if matches!(result, Ok(_) | Err(ServiceError::Refused { .. })) {
        let stored = shard.with_machine(|machine| denied_in(machine, kind, name));
        let stored = stored.map_err(|error| ServiceError::from(error).after_change())?;
        if stored != listed {
            require(stored).await.map_err(ServiceError::after_change)?;
        }
    }
    result
}

/// What the policy among these entries of the metadata denies without TLS, as a bit set.
///
/// Refuses a policy with another `Deny`, unless the node ignores those.
pub(in crate::service) fn denied_by<'a>(
    service: &QueueService,
    kind: NameKind,
    metadata: impl IntoIterator<Item = (&'a String, &'a String)>,
) -> ServiceResult<u8> {
    let policy = metadata.into_iter().find(|(key, _)| *key == policy_key(kind));
    let denials = policy.map(|(_, policy)| Denials::of(policy)).unwrap_or_default();
    ensure_honoured(
        !denials.has_others || service.node().ignored_protections.contains(&Protection::DenyPolicy),
        "Tercet enforces no Deny statement but the one for aws:SecureTransport false",
    )?;
    Ok(denials.without_tls)
}

fn denied_in(machine: &QueueMachine, kind: NameKind, name: &str) -> u8 {
    let metadata = match kind {
        NameKind::Queue => {
            machine.queue_id(name).and_then(|id| machine.attributes(id)).map(|it| &it.metadata)
        }
        NameKind::Topic => machine
            .topic_id(name)
            .and_then(|id| machine.topic_attributes(id))
            .map(|it| &it.metadata),
    };
    let policy = metadata.and_then(|metadata| metadata.entries().get(policy_key(kind)));
    policy.map_or(0, |policy| Denials::of(policy).without_tls)
}
