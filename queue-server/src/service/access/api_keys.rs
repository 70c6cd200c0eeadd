//! The calls that create, list, rotate and revoke key pairs, and set their permissions.
//!
//! A key pair is an id and a secret with which a client authenticates. Key pairs are stored in the
//! directory, the shard that every node has a copy of.
//!
//! A secret is returned only once, in the reply to the call that generated it.

use rand::Rng as _;
use rand::distr::Alphanumeric;
use tercet_proto::admin::v1::*;
use tercet_queue_core::{
    DirectoryCommand, DirectoryReply, Grant, KeyCommand, KeyPair, Permission, Secret,
};

use crate::service::QueueService;
use crate::service::calls::router::{DIRECTORY_TIMEOUT, unexpected_reply};
use crate::service::error::{ServiceError, ServiceResult};
use crate::service::queues::lists::{page, page_limit};

/// The length of a secret, and of an id after its prefix `AKID`. Tencent Cloud uses the same
/// length.
const RANDOM_CHARS: usize = 32;

impl QueueService {
    pub(in crate::service) async fn create_key(
        &self,
        call: CreateKeyRequest,
    ) -> ServiceResult<CreateKeyReply> {
        let (id, secret) = (format!("AKID{}", random_text()), random_text());
        let (grants, stored_secret) = (from_wire_grants(call.grants), Secret::new(secret.clone()));
        self.change_key(KeyCommand::Create { id: id.clone(), secret: stored_secret, grants })
            .await?;
        Ok(CreateKeyReply { id, secret })
    }

    pub(in crate::service) async fn list_keys(
        &self,
        call: ListKeysRequest,
    ) -> ServiceResult<ListKeysReply> {
        let limit = page_limit(call.limit)?;
        let directory = self.router().directory()?;
        let keys = directory.read_via_leader(DIRECTORY_TIMEOUT, |view| {
            view.machine.key_pairs().map(to_wire_key).collect()
        });
        let keys: Vec<Key> = keys.await.map_err(ServiceError::not_applied)?;
        let (keys, next) = page(keys, |key| &key.id, (&call.after, limit));
        Ok(ListKeysReply { keys, next })
    }

    pub(in crate::service) async fn rotate_key(
        &self,
        call: RotateKeyRequest,
    ) -> ServiceResult<RotateKeyReply> {
        let RotateKeyRequest { id, overlap_ms } = call;
        let secret = random_text();
        let stored_secret = Secret::new(secret.clone());
        self.change_key(KeyCommand::Rotate { id, secret: stored_secret, overlap_ms }).await?;
        Ok(RotateKeyReply { secret })
    }

    pub(in crate::service) async fn grant_key(
        &self,
        call: GrantKeyRequest,
    ) -> ServiceResult<GrantKeyReply> {
        self.change_key(KeyCommand::Grant { id: call.id, grants: from_wire_grants(call.grants) })
            .await?;
        Ok(GrantKeyReply {})
    }

    pub(in crate::service) async fn revoke_key(
        &self,
        call: RevokeKeyRequest,
    ) -> ServiceResult<RevokeKeyReply> {
        self.change_key(KeyCommand::Revoke { id: call.id }).await?;
        Ok(RevokeKeyReply {})
    }

    async fn change_key(&self, command: KeyCommand) -> ServiceResult<()> {
        match self.router().propose(DirectoryCommand::Key(command)).await? {
            DirectoryReply::KeyDone(result) => Ok(result?),
            other => Err(unexpected_reply(&other)),
        }
    }
}

fn random_text() -> String {
    rand::rng().sample_iter(Alphanumeric).take(RANDOM_CHARS).map(char::from).collect()
}

fn from_wire_grants(grants: Vec<KeyGrant>) -> Vec<Grant> {
    let permission_bits = |grant: &KeyGrant| {
        let flags = [
            (grant.send, Permission::Send),
            (grant.receive, Permission::Receive),
            (grant.manage, Permission::Manage),
        ];
        flags
            .into_iter()
            .filter(|(is_set, _)| *is_set)
            .map(|(_, permission)| permission as u8)
            .sum()
    };
    grants
        .into_iter()
        .map(|grant| Grant { permissions: permission_bits(&grant), pattern: grant.pattern })
        .collect()
}

fn to_wire_key(pair: &KeyPair) -> Key {
    let grant = |grant: &Grant| KeyGrant {
        pattern: grant.pattern.clone(),
        send: grant.permissions & Permission::Send as u8 != 0,
        receive: grant.permissions & Permission::Receive as u8 != 0,
        manage: grant.permissions & Permission::Manage as u8 != 0,
    };
    Key {
        id: pair.id.clone(),
        grants: pair.grants.iter().map(grant).collect(),
        created_ms: pair.created.0,
        rotated_ms: pair.rotated.0,
    }
}
