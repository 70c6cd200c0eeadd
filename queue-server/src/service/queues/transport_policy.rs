//! The policy of a queue or topic can deny calls without TLS. That part is copied into the directory, so that
//! the node that gets a call can check it locally.
//!
//! Invariant: the directory is never less strict than the stored policy. So a new denial is written to the
//! directory before the change, and a denial that ends is removed from it afterwards.

use tercet_queue_core::{NameKind, QueueMachine};
use tercet_queue_directory::DirectoryCommand;

use crate::config::Protection;
use crate::service::access::resource_policy::{Denials, policy_key};
use crate::service::error::{ServiceError, ServiceRefusal, ServiceResult};
use crate::service::leader::shard_leader::ShardLeader;
use crate::service::parts::router::DIRECTORY_TIMEOUT;
use crate::service::state::QueueService;

/// Runs `change`, which creates, changes or deletes a queue or topic, and updates the directory to
/// match. `denied` is what the new policy denies; see [`denied_by`].
///
/// Fails as `change` does. If the directory cannot be written, the call is not applied before the
/// change, and has an unknown outcome after it.
pub(in crate::service) async fn keeping_tls_policy<T>(
    leader: ShardLeader<'_>,
    kind: NameKind,
    name: &str,
    denied: u8,
    change: impl Future<Output = ServiceResult<T>>,
) -> ServiceResult<T> {
    let ShardLeader { service, shard } = leader;

    // Changes of one name run one at a time. Otherwise a second change could see a denial that is
    // in the directory and not yet in the shard, and remove it.
    let _changing = service.name_locks().of(name).lock().await;

    let directory = service.router().directory()?;
    let mut listed = directory.with_machine(|machine| machine.needs_tls(kind, name))?;
    let before = shard.with_machine(|machine| denied_in(machine, kind, name))?;
    if denied != 0 {
        // The local directory may lack a denial, which this write must not remove.
        let current =
            directory.read_via_leader(DIRECTORY_TIMEOUT, |view| view.machine.needs_tls(kind, name));
        listed = denied | current.await.map_err(ServiceError::not_applied)?;
        require_tls(service, kind, name, listed).await.map_err(ServiceError::not_applied)?;
    }

    let result = change.await;

    // After any other error the change may still be applied, so the directory stays as strict as it is.
    if matches!(result, Ok(_) | Err(ServiceError::Refused { .. })) {
        let stored = shard.with_machine(|machine| denied_in(machine, kind, name));
        let stored = stored.map_err(|error| ServiceError::from(error).after_change())?;
        let stored = stored.unwrap_or(0);
        // Without a new denial, `listed` is from the local directory, which may be stale.
        if stored != listed || (denied == 0 && stored != before.unwrap_or(0)) {
            let copied = Box::pin(copy_to_directory(leader, kind, name)).await;
            copied.map_err(ServiceError::after_change)?;
        }
    }
    result
}

/// Makes the directory demand exactly what the stored policy does. Does nothing if the queue or
/// topic is in another shard, because only that shard knows its policy.
async fn copy_to_directory(
    leader: ShardLeader<'_>,
    kind: NameKind,
    name: &str,
) -> ServiceResult<()> {
    // The read is linearizable, because a deposed leader can refuse a change too.
    let stored = leader.shard.read(|view| denied_in(view.machine, kind, name)).await?;
    if stored.is_none() && !owns_name(leader, kind, name).await? {
        return Ok(());
    }

    require_tls(leader.service, kind, name, stored.unwrap_or(0)).await
}

/// Whether a queue or topic that this shard does not have cannot be in another shard either.
async fn owns_name(leader: ShardLeader<'_>, kind: NameKind, name: &str) -> ServiceResult<bool> {
    let has_migration = leader.shard.with_machine(|machine| {
        machine.migrated_to(name).is_some() || machine.incoming_queue_id(name).is_some()
    })?;
    if kind == NameKind::Queue && has_migration {
        return Ok(false);
    }

    match leader.service.router().resolve_fresh(kind, name).await {
        Ok(route) => Ok(route.shard.id() == leader.shard.id()),
        Err(error) if error.is_missing() => Ok(false),
        Err(error) => Err(error),
    }
}

/// Stores in the directory which permissions on a queue or topic need TLS, as a bit set.
async fn require_tls(
    service: &QueueService,
    kind: NameKind,
    name: &str,
    permissions: u8,
) -> ServiceResult<()> {
    let command = DirectoryCommand::RequireTls { kind, name: name.to_owned(), permissions };
    service.router().propose(command).await?;
    Ok(())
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

    if denials.has_others && !service.node().ignored_protections.contains(&Protection::DenyPolicy) {
        let reason = "Tercet enforces no Deny statement but the one for aws:SecureTransport false";
        return Err(ServiceRefusal::FieldUnusable.because(reason));
    }
    Ok(denials.without_tls)
}

/// What the stored policy of a queue or topic denies without TLS, as a bit set. Returns `None` if
/// the queue or topic is not in this shard.
fn denied_in(machine: &QueueMachine, kind: NameKind, name: &str) -> Option<u8> {
    let metadata = match kind {
        NameKind::Queue => &machine.attributes(machine.queue_id(name)?)?.metadata,
        NameKind::Topic => &machine.topic_attributes(machine.topic_id(name)?)?.metadata,
    };

    let policy = metadata.entries().get(policy_key(kind));
    Some(policy.map_or(0, |policy| Denials::of(policy).without_tls))
}
