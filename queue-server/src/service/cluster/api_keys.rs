//! The calls that create, list, rotate and revoke key pairs, and set their permissions.
//!
//! A key pair is an id and a secret with which a client authenticates. Key pairs are stored in the
//! directory, the shard that every node has a copy of.
//!
//! A secret is returned only once, in the reply to the call that generated it.

use rand::RngExt as _;
use rand::distr::Alphanumeric;
use tercet_machine::TimestampMs;
use tercet_proto::admin::v1::*;
use tercet_queue_directory::{
    DirectoryCommand, DirectoryReply, Grant, KeyCommand, KeyPair, KeyRefusal, Permission,
    ROLE_PREFIX, Trust as StoredTrust,
};

use crate::service::Caller;
use crate::service::cluster::flow_choice::{apply_choice, could_make};
use crate::service::error::{ServiceError, ServiceRefusal, ServiceResult};
use crate::service::parts::router::{DIRECTORY_TIMEOUT, unexpected_reply};
use crate::service::queues::lists::{page, page_limit};
use crate::service::state::QueueService;
use crate::sns::ACCOUNT;

/// The length of a secret, and of an id after its prefix `AKID`. Tencent Cloud uses the same
/// length.
const RANDOM_CHARS: usize = 32;
/// The default for the longest session of a role. Source: AWS IAM.
const DEFAULT_SESSION_S: u32 = 3_600;

pub(in crate::service) async fn create_key(
    service: &QueueService,
    call: CreateKeyRequest,
    caller: &Caller,
) -> ServiceResult<CreateKeyReply> {
    let id = format!("AKID{}", random_text());
    let secret = random_text();
    let expires = if call.expires_ms == 0 { None } else { Some(TimestampMs(call.expires_ms)) };

    let command = KeyCommand::Create {
        id: id.clone(),
        secret: service.node().data_keys.sealer().await?.encrypt(&secret),
        grants: from_wire_grants(call.grants),
        name: call.name,
        expires,
        by: caller.as_creator()?,
    };
    change_key(service, command).await?;
    Ok(CreateKeyReply { id, secret })
}

/// Refuses: `RoleInvalid`, also if this node does not know the issuer.
pub(in crate::service) async fn create_role(
    service: &QueueService,
    CreateRoleRequest { name, trust, grants }: CreateRoleRequest,
    caller: &Caller,
) -> ServiceResult<CreateRoleReply> {
    let defaults = StoredTrust {
        claim: "sub".to_owned(),
        max_session_s: DEFAULT_SESSION_S,
        ..Default::default()
    };
    let trust = changed_trust(service, defaults, trust.unwrap_or_default())?;

    let id = format!("{ROLE_PREFIX}{name}");
    let arn = format!("arn:aws:iam::{ACCOUNT}:{id}");
    let secret = service.node().data_keys.sealer().await?.encrypt(&random_text());

    let command = KeyCommand::CreateRole {
        id,
        secret,
        grants: from_wire_grants(grants),
        trust,
        by: caller.as_creator()?,
    };
    change_key(service, command).await?;
    Ok(CreateRoleReply { arn })
}

pub(in crate::service) async fn list_keys(
    service: &QueueService,
    call: ListKeysRequest,
) -> ServiceResult<ListKeysReply> {
    let limit = page_limit(call.limit)?;

    let directory = service.router().directory()?;
    let keys = directory.read_via_leader(DIRECTORY_TIMEOUT, |view| {
        view.machine.key_pairs().map(to_wire_key).collect()
    });
    let keys: Vec<Key> = keys.await.map_err(ServiceError::not_applied)?;

    let (keys, next) = page(keys, |key| &key.id, &call.after, limit);
    Ok(ListKeysReply { keys, next })
}

pub(in crate::service) async fn rotate_key(
    service: &QueueService,
    call: RotateKeyRequest,
    caller: &Caller,
) -> ServiceResult<RotateKeyReply> {
    let RotateKeyRequest { id, overlap_ms } = call;
    let secret = random_text();
    let stored_secret = service.node().data_keys.sealer().await?.encrypt(&secret);
    let is_role = id.starts_with(ROLE_PREFIX);

    let command =
        KeyCommand::Rotate { id, secret: stored_secret, overlap_ms, by: caller.as_creator()? };
    change_key(service, command).await?;

    // The secret of a role only signs its sessions, and is never shown.
    Ok(RotateKeyReply { secret: if is_role { String::new() } else { secret } })
}

/// Replaces the grants of a key pair or role. Refuses: `KeyMissing`, `FlowsUndecided`, and grants
/// that are invalid.
pub(in crate::service) async fn grant_key(
    service: &QueueService,
    call: GrantKeyRequest,
    caller: &Caller,
) -> ServiceResult<GrantKeyReply> {
    let choice = call.flows();
    let grants = from_wire_grants(call.grants);
    let before = find_key(service, &call.id).await?;
    let mut after = before.clone();
    after.regrant(grants.clone())?;
    let by = caller.as_creator()?;

    // If permissions are taken away, the choice applies to the flows that needed them.
    let mut has_paused = false;
    if !after.includes(&before) {
        has_paused = apply_choice(service, &call.id, choice, |flow| {
            could_make(&before, flow) && !could_make(&after, flow)
        })
        .await?;
    }

    let command = KeyCommand::Grant { id: call.id, grants, by };
    change_key_after_choice(service, command, has_paused).await?;
    Ok(GrantKeyReply {})
}

pub(in crate::service) async fn update_key(
    service: &QueueService,
    UpdateKeyRequest { id, name, expires_ms }: UpdateKeyRequest,
    caller: &Caller,
) -> ServiceResult<UpdateKeyReply> {
    let expires = expires_ms.map(TimestampMs);
    let command = KeyCommand::Update { id, name, expires, by: caller.as_creator()? };
    change_key(service, command).await?;
    Ok(UpdateKeyReply {})
}

/// Deletes a key pair or role. Refuses: `KeyMissing`, `FlowsUndecided`.
pub(in crate::service) async fn revoke_key(
    service: &QueueService,
    call: RevokeKeyRequest,
) -> ServiceResult<RevokeKeyReply> {
    find_key(service, &call.id).await?;
    let has_paused = apply_choice(service, &call.id, call.flows(), |_| true).await?;
    change_key_after_choice(service, KeyCommand::Revoke { id: call.id }, has_paused).await?;
    Ok(RevokeKeyReply {})
}

/// Refuses: `RoleInvalid`, `KeyMissing`, `FlowsUndecided`.
pub(in crate::service) async fn update_role(
    service: &QueueService,
    call: UpdateRoleRequest,
    caller: &Caller,
) -> ServiceResult<UpdateRoleReply> {
    let id = format!("{ROLE_PREFIX}{}", call.name);
    let choice = call.flows();
    let before = find_key(service, &id).await?.trust.unwrap_or_default();
    let trust = changed_trust(service, before.clone(), call.trust.unwrap_or_default())?;
    let by = caller.as_creator()?;

    let mut has_paused = false;
    if !trust.includes(&before) {
        has_paused = apply_choice(service, &id, choice, |_| true).await?;
    }

    change_key_after_choice(service, KeyCommand::SetTrust { id, trust, by }, has_paused).await?;
    Ok(UpdateRoleReply {})
}

/// `trust` with the fields that are set in `changes`. Refuses: `RoleInvalid`.
fn changed_trust(
    service: &QueueService,
    mut trust: StoredTrust,
    changes: Trust,
) -> ServiceResult<StoredTrust> {
    for (field, value) in [
        (&mut trust.issuer, changes.issuer),
        (&mut trust.audience, changes.audience),
        (&mut trust.claim, changes.claim),
        (&mut trust.subject, changes.subject),
    ] {
        if !value.is_empty() {
            *field = value;
        }
    }
    if changes.max_session_s > 0 {
        trust.max_session_s = changes.max_session_s;
    }

    let known = &service.node().oidc_issuers;
    if !known.contains(&trust.issuer) {
        return Err(ServiceRefusal::RoleInvalid.because(format!(
            "the nodes trust {known:?}, and not {:.255?}; start them with --oidc-issuer URL",
            trust.issuer
        )));
    }
    if !trust.is_valid() {
        return Err(ServiceRefusal::RoleInvalid.into());
    }
    Ok(trust)
}

/// Refuses: `KeyMissing`.
async fn find_key(service: &QueueService, id: &str) -> ServiceResult<KeyPair> {
    let directory = service.router().directory()?;
    let pair =
        directory.read_via_leader(DIRECTORY_TIMEOUT, |view| view.machine.key_pair(id).cloned());
    Ok(pair.await.map_err(ServiceError::not_applied)?.ok_or(KeyRefusal::KeyMissing)?)
}

async fn change_key(service: &QueueService, command: KeyCommand) -> ServiceResult<()> {
    match service.router().propose(DirectoryCommand::Key(command)).await? {
        DirectoryReply::KeyDone(result) => Ok(result?),
        other => Err(unexpected_reply(&other)),
    }
}

/// As [`change_key`]. If the call `has_paused` flows, its error must not say that nothing changed.
async fn change_key_after_choice(
    service: &QueueService,
    command: KeyCommand,
    has_paused: bool,
) -> ServiceResult<()> {
    let changed = change_key(service, command).await;
    if has_paused { changed.map_err(ServiceError::after_partial_change) } else { changed }
}

fn random_text() -> String {
    rand::rng().sample_iter(Alphanumeric).take(RANDOM_CHARS).map(char::from).collect()
}

fn from_wire_grants(grants: Vec<KeyGrant>) -> Vec<Grant> {
    grants
        .into_iter()
        .map(|grant| Grant { permissions: permission_bits(&grant), pattern: grant.pattern })
        .collect()
}

fn permission_bits(grant: &KeyGrant) -> u8 {
    let flags = [
        (grant.send, Permission::Send),
        (grant.receive, Permission::Receive),
        (grant.manage, Permission::Manage),
        (grant.read, Permission::Read),
        (grant.subscribe, Permission::Subscribe),
        (grant.operate, Permission::Operate),
    ];

    let mut bits = 0;
    for (is_set, permission) in flags {
        if is_set {
            bits |= permission as u8;
        }
    }
    bits
}

fn to_wire_grant(grant: &Grant) -> KeyGrant {
    KeyGrant {
        pattern: grant.pattern.clone(),
        send: grant.permissions & Permission::Send as u8 != 0,
        receive: grant.permissions & Permission::Receive as u8 != 0,
        manage: grant.permissions & Permission::Manage as u8 != 0,
        read: grant.permissions & Permission::Read as u8 != 0,
        subscribe: grant.permissions & Permission::Subscribe as u8 != 0,
        operate: grant.permissions & Permission::Operate as u8 != 0,
    }
}

fn to_wire_key(pair: &KeyPair) -> Key {
    Key {
        id: pair.id.clone(),
        grants: pair.grants.iter().map(to_wire_grant).collect(),
        created_ms: pair.created.0,
        rotated_ms: pair.rotated.0,
        name: pair.name.clone(),
        creator: pair.creator.credential.clone(),
        creator_person: pair.creator.person.clone(),
        changed_by: pair.changed_by.clone(),
        expires_ms: pair.expires.map_or(0, |expires| expires.0),
        last_used_ms: pair.last_used.map_or(0, |used| used.0),
        trust: pair.trust.clone().map(|it| Trust {
            issuer: it.issuer,
            audience: it.audience,
            claim: it.claim,
            subject: it.subject,
            max_session_s: it.max_session_s,
        }),
    }
}
