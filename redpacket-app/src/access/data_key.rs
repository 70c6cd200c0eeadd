//! Gets the cluster's data key from the directory; see [`crate::keys`]. The first node to start
//! creates it.

use std::time::Duration;

use bytes::Bytes;
use redpacket_packets::directory::{DirectoryCommand, DirectoryMachine};
use tokio::time::sleep;

use crate::failure::Failure;
use crate::keys::{DataKey, Fingerprint, SessionKeys};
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
     nodes, or of the backup. A cluster that began without a key (--open-registration) cannot get \
     one later. To replace a key, see docs/payments/operate.md"
)]
pub struct WrongSessionKey;

fn stored(directory: &Directory) -> Result<Bytes, Failure> {
    directory.read_machine(|state| state.machine.wrapped_key().clone())
}

/// Returns the data key. It waits for the directory's leader only if this node's replica does not
/// have the key.
pub(crate) async fn load(
    directory: &Directory,
    session_keys: &SessionKeys,
) -> Result<DataKey, WrongSessionKey> {
    loop {
        if let Ok(wrapped) = stored(directory)
            && let Some(unwrapped) = session_keys.unwrap(&wrapped)
        {
            return Ok(unwrapped.key);
        }

        match read_or_create(directory, session_keys).await {
            Ok(wrapped) => {
                let unwrapped = session_keys.unwrap(&wrapped).ok_or(WrongSessionKey)?;
                return Ok(unwrapped.key);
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
        let wrapped = session_keys.wrap(DataKey::random(), Fingerprint::default());
        replace(directory, Bytes::new(), wrapped).await?;
        // Another node may have stored its key first.
        directory.catch_up().await?;
    }
    stored(directory)
}

async fn replace(directory: &Directory, previous: Bytes, wrapped: Bytes) -> Result<(), Failure> {
    let command = DirectoryCommand::StoreKey { previous, wrapped };
    directory.propose(&command, COMMAND_TIMEOUT).await.map(drop)
}

/// Encrypts the data key under this node's first session key, once the directory has a leader.
///
/// It returns only if this node has started from an outdated replica, and the other nodes have
/// meanwhile switched to a session key that this one lacks.
pub(crate) async fn maintain(directory: &Directory, session_keys: &SessionKeys) -> WrongSessionKey {
    while let Err(failure) = rewrap(directory, session_keys).await {
        tracing::debug!(%failure, "cannot check the data key; retrying");
        sleep(CHECK_INTERVAL).await;
    }

    if stored(directory).is_ok_and(|wrapped| session_keys.unwrap(&wrapped).is_none()) {
        return WrongSessionKey;
    }
    std::future::pending().await
}

async fn rewrap(directory: &Directory, session_keys: &SessionKeys) -> Result<(), Failure> {
    directory.catch_up().await?;
    let previous = stored(directory)?;
    let Some(unwrapped) = session_keys.unwrap(&previous) else { return Ok(()) };
    if unwrapped.is_current {
        return Ok(());
    }

    if session_keys.is_retired_in(&previous) {
        tracing::warn!(
            "the first session key of this node was replaced; give it the keys as NEW,OLD"
        );
        return Ok(());
    }

    tracing::info!("encrypting the data key under the first session key");
    replace(directory, previous, session_keys.wrap(unwrapped.key, unwrapped.wrapped_by)).await
}
