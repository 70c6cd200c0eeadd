//! Gets the cluster's data key from the directory; see [`super::keys`]. The first node to start creates it.

use std::time::Duration;

use bytes::Bytes;
use redpacket_packets::directory::{DirectoryCommand, DirectoryMachine};
use tokio::time::sleep;

use super::keys::{DataKey, SessionKeys};
use crate::failure::Failure;
use crate::limits::COMMAND_TIMEOUT;
use crate::shard::Shard;

const RETRY_PAUSE: Duration = Duration::from_millis(50);
/// The pause while the directory has no leader.
const CHECK_INTERVAL: Duration = Duration::from_secs(1);

type Directory = Shard<DirectoryMachine>;

/// None of this node's session keys decrypts the data key.
#[derive(Debug, thiserror::Error)]
#[error(
    "the session key of this node is not that of the cluster's data; give it the key of the other \
     nodes, or of the backup. To replace a key, give both, as NEW,OLD: see docs/operate/payments.md. \
     Data that was written without a key, with --open-registration, cannot get one later"
)]
pub(crate) struct WrongSessionKey;

fn stored(directory: &Directory) -> Result<Bytes, Failure> {
    directory.read_machine(|state| state.machine.wrapped_key().clone())
}

/// Returns the data key. It waits for the directory's leader only if this node's replica does not have it.
pub(crate) async fn load(
    directory: &Directory,
    session_keys: &SessionKeys,
) -> Result<DataKey, WrongSessionKey> {
    loop {
        if let Some(unwrapped) = stored(directory).ok().and_then(|it| session_keys.unwrap(&it)) {
            return Ok(unwrapped.key);
        }
        match read_or_create(directory, session_keys).await {
            Ok(wrapped) => {
                return session_keys.unwrap(&wrapped).map(|it| it.key).ok_or(WrongSessionKey);
            }
            Err(failure) => tracing::debug!(%failure, "cannot read the data key; retrying"),
        }
        sleep(RETRY_PAUSE).await;
    }
}

async fn read_or_create(
    directory: &Directory,
    session_keys: &SessionKeys,
) -> Result<Bytes, Failure> {
    directory.catch_up().await?;
    if stored(directory)?.is_empty() {
        replace(directory, Bytes::new(), session_keys.wrap(DataKey::random())).await?;
        directory.catch_up().await?;
    }
    stored(directory)
}

async fn replace(directory: &Directory, previous: Bytes, wrapped: Bytes) -> Result<(), Failure> {
    let command = DirectoryCommand::StoreKey { previous, wrapped };
    directory.propose(&command, COMMAND_TIMEOUT).await.map(drop)
}

/// Encrypts the data key under this node's first session key, once the directory has a leader, and then keeps
/// it readable for this node. It ends only if this node has started from an old replica, and the others have
/// meanwhile gone over to a key that it lacks.
pub(crate) async fn maintain(directory: &Directory, session_keys: &SessionKeys) -> WrongSessionKey {
    let key = loop {
        match rewrap(directory, session_keys).await {
            Ok(Some(key)) => break key,
            Ok(None) => return WrongSessionKey,
            Err(failure) => tracing::debug!(%failure, "cannot check the data key; retrying"),
        }
        sleep(CHECK_INTERVAL).await;
    };
    // A node that has missed a rotation starts with a retired key in the first place.
    let mut applied = directory.raft.applied_index();
    loop {
        match stored(directory) {
            Ok(previous) if session_keys.unwrap(&previous).is_none() => {
                tracing::warn!(
                    "another node has a first session key that this node lacks; give all nodes the same keys"
                );
                if let Err(failure) = replace(directory, previous, session_keys.wrap(key)).await {
                    tracing::debug!(%failure, "cannot encrypt the data key again; retrying");
                }
            }
            _ if applied.changed().await.is_err() => return std::future::pending().await,
            _ => {}
        }
        sleep(CHECK_INTERVAL).await;
    }
}

/// Returns the data key, or `None` if no session key decrypts it.
async fn rewrap(
    directory: &Directory,
    session_keys: &SessionKeys,
) -> Result<Option<DataKey>, Failure> {
    directory.catch_up().await?;
    let previous = stored(directory)?;
    let Some(unwrapped) = session_keys.unwrap(&previous) else { return Ok(None) };
    if !unwrapped.is_current {
        tracing::info!("encrypting the data key under the first session key");
        replace(directory, previous, session_keys.wrap(unwrapped.key)).await?;
    }
    Ok(Some(unwrapped.key))
}
