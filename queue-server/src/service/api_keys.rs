//! Key pairs: created, listed, rotated, granted permissions, revoked.
//!
//! A secret is shown once, in the reply to the call that made it.

use std::time::Duration;

use proto::admin::v1::*;
use queue_core::{
    DirectoryCommand, DirectoryReply, Grant, KeyCommand, KeyPair, Permission, Secret,
};
use rand::Rng as _;
use rand::distr::Alphanumeric;

use super::QueueService;
use super::error::{ServiceError, ServiceResult};
use super::lists::page_limit;
use super::router::unexpected;

/// Characters of an id after `AKID`, and of a secret: as many as Tencent's have.
const RANDOM_CHARS: usize = 32;
const READ_TIMEOUT: Duration = Duration::from_secs(3);

impl QueueService {
    pub(super) async fn create_key(&self, call: CreateKeyRequest) -> ServiceResult<CreateKeyReply> {
        let (id, secret) = (format!("AKID{}", random_text()), random_text());
        let (grants, stored_secret) = (grants(call.grants), Secret::new(secret.clone()));
        self.change_key(KeyCommand::Create { id: id.clone(), secret: stored_secret, grants })
            .await?;
        Ok(CreateKeyReply { id, secret })
    }

    pub(super) async fn list_keys(&self, call: ListKeysRequest) -> ServiceResult<ListKeysReply> {
        let limit = page_limit(call.limit)?;
        let directory = self.router().directory()?;
        let read = |pairs: Vec<Key>| key_page(pairs, &call.after, limit);
        let pairs = directory.read_via_leader(READ_TIMEOUT, |view| {
            view.machine.key_pairs().map(to_wire_key).collect()
        });
        pairs.await.map(read).map_err(ServiceError::not_applied)
    }

    pub(super) async fn rotate_key(&self, call: RotateKeyRequest) -> ServiceResult<RotateKeyReply> {
        let RotateKeyRequest { id, overlap_ms } = call;
        let secret = random_text();
        let stored_secret = Secret::new(secret.clone());
        self.change_key(KeyCommand::Rotate { id, secret: stored_secret, overlap_ms }).await?;
        Ok(RotateKeyReply { secret })
    }

    pub(super) async fn grant_key(&self, call: GrantKeyRequest) -> ServiceResult<GrantKeyReply> {
        self.change_key(KeyCommand::Grant { id: call.id, grants: grants(call.grants) }).await?;
        Ok(GrantKeyReply {})
    }

    pub(super) async fn revoke_key(&self, call: RevokeKeyRequest) -> ServiceResult<RevokeKeyReply> {
        self.change_key(KeyCommand::Revoke { id: call.id }).await?;
        Ok(RevokeKeyReply {})
    }

    async fn change_key(&self, command: KeyCommand) -> ServiceResult<()> {
        match self.router().change(DirectoryCommand::Key(command)).await? {
            DirectoryReply::KeyDone(done) => Ok(done?),
            other => Err(unexpected(&other)),
        }
    }
}

fn random_text() -> String {
    rand::rng().sample_iter(Alphanumeric).take(RANDOM_CHARS).map(char::from).collect()
}

fn grants(list: Vec<KeyGrant>) -> Vec<Grant> {
    let permissions = |grant: &KeyGrant| {
        let given = [
            (grant.send, Permission::Send),
            (grant.receive, Permission::Receive),
            (grant.manage, Permission::Manage),
        ];
        given
            .into_iter()
            .filter(|(is_given, _)| *is_given)
            .map(|(_, permission)| permission as u8)
            .sum()
    };
    list.into_iter()
        .map(|grant| Grant { permissions: permissions(&grant), pattern: grant.pattern })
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

/// The page of keys that follows the id `after`, sorted by id.
fn key_page(keys: Vec<Key>, after: &str, limit: usize) -> ListKeysReply {
    let mut rest = keys.into_iter().filter(|key| key.id.as_str() > after);
    let keys: Vec<Key> = rest.by_ref().take(limit).collect();
    let last = keys.last().filter(|_| rest.next().is_some());
    let next = last.map(|key| key.id.clone()).unwrap_or_default();
    ListKeysReply { keys, next }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn pages_of_keys_hold_each_key_once() {
        let key = |id: &str| Key { id: id.to_owned(), ..Key::default() };
        let all = || ["a", "b", "c"].map(key).to_vec();
        let pages = [("", 2, "ab", "b"), ("b", 2, "c", ""), ("", 3, "abc", ""), ("c", 1, "", "")];
        for (after, limit, ids, next) in pages {
            let page = key_page(all(), after, limit);
            let found: String = page.keys.iter().map(|key| key.id.as_str()).collect();
            assert_eq!((found.as_str(), page.next.as_str()), (ids, next), "after {after:?}");
        }
    }
}
