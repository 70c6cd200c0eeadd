//! The policy of a queue or topic can deny calls without TLS. That part is copied into the
//! directory, so that the node that gets a call can check it locally.
//!
//! Invariant: the directory is never less strict than the stored policy. So a new denial is written
//! to the directory before the change, and a denial that ends is removed from it afterwards.
//!
//! After a recovery or a restore, the directory and a shard continue from different moments. So the
//! directory marks the affected names as unconfirmed, and calls without TLS read their stored
//! policy. The leader of each shard periodically copies what is unconfirmed or missing.

use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use futures::FutureExt as _;
use tercet_proto::queue::v1::{GetQueueRequest, GetTopicRequest};
use tercet_queue_core::{NameKind, QueueMachine, is_queue_name, is_topic_name};
use tercet_queue_directory::{DirectoryCommand, Permission};
use tercet_telemetry::AuditKind;
use tokio::task::yield_now;
use tokio::time::sleep;

use crate::config::Protection;
use crate::service::access::audit_log::AuditEntry;
use crate::service::access::caller::Caller;
use crate::service::access::permissions::ALL;
use crate::service::access::resource_policy::{
    ALLOW_POLICY_FORM, Denials, POLICY_FORM, REDRIVE_ALLOW_POLICY, is_malformed_allow_policy,
    is_malformed_policy, policy_key,
};
use crate::service::error::{ServiceError, ServiceRefusal, ServiceResult};
use crate::service::leader::forwarding::at_leader;
use crate::service::leader::shard_leader::ShardLeader;
use crate::service::parts::router::DIRECTORY_TIMEOUT;
use crate::service::state::QueueService;

/// How often a leader compares the policies of its shard with the directory.
const REPAIR_INTERVAL: Duration = Duration::from_secs(5);

/// Whether no policy can deny this caller a `permission`. Whoever manages the whole cluster can
/// still manage each queue and topic.
pub(in crate::service) fn is_exempt(caller: &Caller, permission: Permission) -> bool {
    if caller.origin.has_tls || !caller.has_key() {
        return true;
    }

    let is_about_settings = matches!(permission, Permission::Read | Permission::Manage);
    is_about_settings && caller.may(Permission::Manage, ALL)
}

/// Refuses a call with `PermissionDenied`, and audits that, if its `permission` is in the bit set
/// `denied`.
pub(in crate::service) fn refuse_if_denied(
    caller: &Caller,
    operation: &str,
    permission: Permission,
    name: &str,
    denied: u8,
) -> ServiceResult<()> {
    if denied & permission as u8 == 0 {
        return Ok(());
    }

    let denial = ServiceRefusal::PermissionDenied
        .because(format!("the policy of {name} denies this call without TLS; connect with TLS"));
    AuditEntry::new(caller, operation, name, AuditKind::Failure).finish(Some(&denial));
    Err(denial)
}

/// What the local directory denies without TLS, as a bit set. Returns `None` if it does not know.
///
/// Fails if the directory cannot be read.
pub(in crate::service) fn listed_denials(
    service: &QueueService,
    kind: NameKind,
    name: &str,
) -> ServiceResult<Option<u8>> {
    let Some(directory) = service.node().directory() else { return Ok(Some(0)) };
    Ok(directory.with_machine(|machine| machine.denied_without_tls(kind, name))?)
}

/// The permissions on a queue or topic that only calls with TLS may use, as a bit set.
///
/// Errors: `NotApplied` if the local directory does not know them, and the shard does not answer.
pub(in crate::service) async fn denied_without_tls(
    service: &QueueService,
    kind: NameKind,
    name: &str,
) -> ServiceResult<u8> {
    match listed_denials(service, kind, name)? {
        Some(listed) => Ok(listed),
        // Boxed, so that the future of a call stays small.
        None => read_from_shard(service, kind, name).boxed().await,
    }
}

/// What the stored policy denies without TLS, as a bit set. It is empty for a missing name.
async fn read_from_shard(service: &QueueService, kind: NameKind, name: &str) -> ServiceResult<u8> {
    let metadata = match kind {
        NameKind::Queue if is_queue_name(name) => {
            let reply = at_leader(service, GetQueueRequest { queue: name.to_owned() }).await;
            reply.map(|reply| reply.attributes.unwrap_or_default().metadata)
        }
        NameKind::Topic if is_topic_name(name) => {
            let reply = at_leader(service, GetTopicRequest { topic: name.to_owned() }).await;
            reply.map(|reply| reply.attributes.unwrap_or_default().metadata)
        }
        // The permission of a call for the whole cluster names a pattern.
        _ => return Ok(0),
    };

    match metadata {
        Ok(metadata) => {
            Ok(metadata.get(policy_key(kind)).map_or(0, |policy| Denials::of(policy).without_tls))
        }
        Err(error) if error.is_missing() => Ok(0),
        Err(error) => Err(ServiceError::not_applied(error)),
    }
}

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
    let mut listed = directory.with_machine(|machine| machine.denied_without_tls(kind, name))?;
    let before = shard.with_machine(|machine| denied_in(machine, kind, name))?;
    if denied != 0 {
        // The local directory may lack a denial, which this write must not remove.
        let current = directory
            .read_via_leader(DIRECTORY_TIMEOUT, |view| view.machine.denied_without_tls(kind, name));
        let current = match current.await.map_err(ServiceError::not_applied)? {
            Some(current) => current,
            // The read is linearizable, because the write below confirms its result.
            None => shard.read(|view| denied_in(view.machine, kind, name)).await?.unwrap_or(0),
        };

        let both = denied | current;
        require_tls(service, kind, name, both).await.map_err(ServiceError::not_applied)?;
        listed = Some(both);
    }

    let result = change.await;

    // After any other error the change may still be applied, so the directory stays as strict as it
    // is.
    if matches!(result, Ok(_) | Err(ServiceError::Refused { .. })) {
        let stored = shard.with_machine(|machine| denied_in(machine, kind, name));
        let stored = stored.map_err(|error| ServiceError::from(error).after_change())?;
        let stored = stored.unwrap_or(0);
        let is_listed_wrongly = listed.is_some_and(|listed| listed != stored);
        // Without a new denial, `listed` is from the local directory, which may be stale.
        if is_listed_wrongly || (denied == 0 && stored != before.unwrap_or(0)) {
            let copied = Box::pin(copy_to_directory(leader, kind, name)).await;
            copied.map_err(ServiceError::after_change)?;
        }
    }
    result
}

/// Copies the denials that the directory lacks from the shards that this node leads. It never ends.
pub(crate) async fn repair_tls_policies(service: QueueService) {
    loop {
        sleep(REPAIR_INTERVAL).await;

        for shard in service.node().shards() {
            if !shard.is_leader() {
                continue;
            }

            let leader = ShardLeader { service: &service, shard: &shard };
            if let Err(error) = copy_missing_denials(leader).await {
                tracing::warn!(
                    shard = shard.id().0,
                    %error,
                    "cannot make sure that the directory knows which policies demand TLS; will retry"
                );
            }
        }
    }
}

/// Copies the denials that the directory lacks or has not confirmed. A confirmed entry that is
/// stricter than the policy stays, because a change with an unknown outcome may still be applied.
async fn copy_missing_denials(leader: ShardLeader<'_>) -> ServiceResult<()> {
    let shard = leader.shard.id();
    let unconfirmed: Vec<_> = leader.service.router().directory()?.with_machine(|directory| {
        let names = directory.names_with_unconfirmed_tls(shard);
        names.map(|(kind, name)| (kind, name.to_owned())).collect()
    })?;
    if !unconfirmed.is_empty() {
        tracing::info!(
            shard = shard.0,
            names = unconfirmed.len(),
            "telling the directory again which policies demand TLS; calls without TLS are slower meanwhile"
        );
    }

    let mut names = leader.shard.with_machine(names_with_policy)?;
    names.extend(unconfirmed);
    for (kind, name) in names {
        if needs_copy(leader, kind, &name)? {
            let _changing = leader.service.name_locks().of(&name).lock().await;
            Box::pin(copy_to_directory(leader, kind, &name)).await?;
        }

        // Parsing thousands of policies at once would delay other calls on this thread.
        yield_now().await;
    }
    Ok(())
}

/// The queues and topics of a shard that have a policy.
fn names_with_policy(machine: &QueueMachine) -> BTreeSet<(NameKind, String)> {
    let queues = machine.queue_names().map(|(_, name)| (NameKind::Queue, name));
    let topics = machine.topic_names().map(|(_, name)| (NameKind::Topic, name));

    let mut names = BTreeSet::new();
    for (kind, name) in queues.chain(topics) {
        if metadata_in(machine, kind, name).is_some_and(|it| it.contains_key(policy_key(kind))) {
            names.insert((kind, name.to_owned()));
        }
    }
    names
}

/// Whether the stored policy may deny something that the local directory does not list.
fn needs_copy(leader: ShardLeader<'_>, kind: NameKind, name: &str) -> ServiceResult<bool> {
    let router = leader.service.router();
    let stored = leader.shard.with_machine(|machine| denied_in(machine, kind, name))?;
    let listed =
        router.directory()?.with_machine(|machine| machine.denied_without_tls(kind, name))?;
    if let Some(listed) = listed
        && stored.unwrap_or(0) & !listed == 0
    {
        return Ok(false);
    }

    // After a recovery, two shards may have this name. Only the one that gets the calls counts.
    let route = router.resolve_locally(kind, name)?;
    Ok(route.is_some_and(|route| route.shard.id() == leader.shard.id()))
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
/// Refuses a malformed policy, and one with another `Deny`, unless the node ignores those.
pub(in crate::service) fn denied_by<'a>(
    service: &QueueService,
    kind: NameKind,
    metadata: impl IntoIterator<Item = (&'a String, &'a String)>,
) -> ServiceResult<u8> {
    let denials = denials_among(kind, metadata)?;
    if denials.has_others && !service.node().ignored_protections.contains(&Protection::DenyPolicy) {
        let reason = "Tercet enforces no Deny statement but the one for aws:SecureTransport false";
        return Err(ServiceRefusal::FieldUnusable.because(reason));
    }
    Ok(denials.without_tls)
}

/// The denials of the policy among these entries of the metadata. Refuses: `FieldUnusable` if it or
/// a `RedriveAllowPolicy` is malformed, because its author may rely on what it denies.
pub(in crate::service) fn denials_among<'a>(
    kind: NameKind,
    metadata: impl IntoIterator<Item = (&'a String, &'a String)>,
) -> ServiceResult<Denials> {
    let mut denials = Denials::default();
    for (key, policy) in metadata {
        if key == policy_key(kind) {
            if is_malformed_policy(policy) {
                return Err(invalid_metadata(key, POLICY_FORM));
            }
            denials = Denials::of(policy);
        } else if key == REDRIVE_ALLOW_POLICY && is_malformed_allow_policy(policy) {
            return Err(invalid_metadata(key, ALLOW_POLICY_FORM));
        }
    }
    Ok(denials)
}

fn invalid_metadata(key: &str, form: &str) -> ServiceError {
    ServiceRefusal::FieldUnusable.because(format!("the metadata {key:?} is invalid: {form}"))
}

/// What the stored policy of a queue or topic denies without TLS, as a bit set. Returns `None` if
/// the queue or topic is not in this shard.
fn denied_in(machine: &QueueMachine, kind: NameKind, name: &str) -> Option<u8> {
    let policy = metadata_in(machine, kind, name)?.get(policy_key(kind));
    Some(policy.map_or(0, |policy| Denials::of(policy).without_tls))
}

fn metadata_in<'a>(
    machine: &'a QueueMachine,
    kind: NameKind,
    name: &str,
) -> Option<&'a BTreeMap<String, String>> {
    let metadata = match kind {
        NameKind::Queue => &machine.attributes(machine.queue_id(name)?)?.metadata,
        NameKind::Topic => &machine.topic_attributes(machine.topic_id(name)?)?.metadata,
    };
    Some(metadata.entries())
}
