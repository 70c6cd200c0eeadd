//! Keeps the data keys of a node in sync with the directory, and rotates them.
//!
//! Each node also has the wrapped keys in a file. So it can read its messages before the directory
//! has a leader. And if the directory was recovered from a replica that lacks a key, the node can
//! restore that key.

use std::io::ErrorKind;
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::time::Duration;

use tercet_machine::RequestId;
use tercet_proto::admin::v1::{RotateDataKeyReply, RotateDataKeyRequest};
use tercet_queue_core::EncryptedSecret;
use tercet_queue_directory::{
    DirectoryCommand, DirectoryMachine, DirectoryReply, WrappedKey, WrappedKeys,
};
use tercet_replica::{RaftGroup, read_file, replace_file};
use tokio::time::sleep;

use crate::node::Node;
use crate::service::access::data_keys::DataKeys;
use crate::service::cluster::nodes::statuses;
use crate::service::error::{ServiceError, ServiceRefusal, ServiceResult};
use crate::service::parts::router::{DIRECTORY_TIMEOUT, unexpected_reply};
use crate::service::state::QueueService;
use crate::sns::Signer;

/// The file in the data directory. Each line has the id of a key, a space, and the wrapped key.
const FILE: &str = "data-keys";
/// A new key is used for sealing only after this time, in which all nodes learn it.
const ACTIVATION_DELAY: Duration = Duration::from_secs(5);
const RETRY_PAUSE: Duration = Duration::from_millis(50);

/// The directory has a data key that this node cannot unwrap.
#[derive(Debug, thiserror::Error)]
#[error(
    "the messages of this cluster are encrypted under another cluster key than this node has; give \
     it the file of the other nodes with --cluster-key. To restore a backup from before a rotation, \
     put the former key into that file, too"
)]
pub(crate) struct WrongClusterKey;

/// The task of a node for its data keys.
pub(crate) struct DataKeyKeeper {
    node: Arc<Node>,
    file: PathBuf,
    /// The revision of the directory's keys that this node has adopted last.
    revision: Option<u64>,
    /// Whether the file has keys that this node could not unwrap.
    has_foreign_file: bool,
    /// Whether an IO error has kept the node from reading the file at its start. The file is then
    /// not replaced, because it may have a key that the directory has lost.
    has_unread_file: bool,
}

impl DataKeyKeeper {
    /// Loads the keys that the node had when it stopped.
    pub(crate) fn new(node: Arc<Node>, data: &Path) -> Self {
        let file = data.join(FILE);
        let read = read_file(&file).inspect_err(|error| {
            let file = file.display();
            tracing::warn!(%file, %error, "cannot read the data keys; using the directory's");
        });
        // A damaged file is of no use, and is replaced.
        let has_unread_file =
            read.as_ref().is_err_and(|error| error.kind() != ErrorKind::InvalidData);
        let text = read.ok().flatten().unwrap_or_default();
        let saved: Vec<WrappedKey> = text.lines().filter_map(parse_line).collect();

        // If this node has missed a rotation of the cluster key, it can unwrap only the directory's
        // copies.
        let has_foreign_file = !node.data_keys.learn(&saved);
        if !has_foreign_file && let Some(newest) = saved.last() {
            node.data_keys.activate(newest.id);
        }

        Self { node, file, revision: None, has_foreign_file, has_unread_file }
    }

    /// Runs for as long as the node has the right cluster key.
    pub(crate) async fn run(mut self) -> WrongClusterKey {
        let directory = loop {
            match self.node.directory() {
                Some(directory) => break directory.clone(),
                None => sleep(RETRY_PAUSE).await,
            }
        };

        let mut applied = directory.applied_index();
        let mut wants_signer = self.node.notifier.keys.is_wanted();
        loop {
            applied.mark_unchanged();
            if *wants_signer.borrow_and_update()
                && let Err(error) = self.add_signing_key(&directory).await
            {
                tracing::warn!(%error, "cannot store the key that signs notifications");
            }

            match self.synchronize(&directory).await {
                Ok(Ok(())) => tokio::select! {
                    biased;
                    Ok(()) = applied.changed() => {}
                    _ = wants_signer.changed() => {}
                },
                Ok(Err(wrong)) => return wrong,
                Err(error) => {
                    tracing::debug!(%error, "cannot check the data keys; retrying");
                    sleep(RETRY_PAUSE).await;
                }
            }
        }
    }

    /// Generates the key that signs notifications, and stores it in the directory. Does nothing if
    /// the directory already has one, or if another node stores one first.
    async fn add_signing_key(&self, directory: &RaftGroup<DirectoryMachine>) -> ServiceResult<()> {
        if directory.with_machine(|it| it.data_keys().signing_key.is_some())? {
            return Ok(());
        }

        let read =
            directory.read_via_leader(DIRECTORY_TIMEOUT, |it| it.machine.data_keys().clone());
        let mut stored = read.await?;

        if stored.signing_key.is_none()
            && let Some(data_key) = stored.keys.last()
        {
            stored.signing_key = Some(new_signing_key(&self.node, data_key).await?);
            let command = DirectoryCommand::SetDataKeys(stored);
            directory.propose_via_leader(RequestId::NONE, &command, DIRECTORY_TIMEOUT).await?;
        }
        Ok(())
    }

    /// Learns the directory's keys, and gives it those that it lacks. The outer error is temporary,
    /// and the inner one is fatal.
    async fn synchronize(
        &mut self,
        directory: &RaftGroup<DirectoryMachine>,
    ) -> ServiceResult<Result<(), WrongClusterKey>> {
        if Some(directory.with_machine(|it| it.data_keys().revision)?) == self.revision {
            return Ok(Ok(()));
        }

        let keys = &self.node.data_keys;
        let mut stored = directory.with_machine(|it| it.data_keys().clone())?;
        if !keys.learn(&stored.keys) || !missing_keys(keys, &stored).is_empty() {
            // This node's replica may only be behind, so ask the leader.
            let read =
                directory.read_via_leader(DIRECTORY_TIMEOUT, |it| it.machine.data_keys().clone());
            stored = read.await?;
            // If the directory has no keys and the file has some that this node cannot unwrap, the
            // node stops. A new first key would overwrite the file, which may be the last copy of
            // the old keys.
            if !keys.learn(&stored.keys) || (stored.keys.is_empty() && self.has_foreign_file) {
                return Ok(Err(WrongClusterKey));
            }
        }

        let missing = missing_keys(keys, &stored);
        if !missing.is_empty() {
            stored.keys.extend(missing);
            // If another node was faster, the next round learns its keys.
            let command = DirectoryCommand::SetDataKeys(stored);
            directory.propose_via_leader(RequestId::NONE, &command, DIRECTORY_TIMEOUT).await?;
            return Ok(Ok(()));
        }

        self.adopt(&stored);
        Ok(Ok(()))
    }

    /// Saves the keys, and seals with the newest.
    fn adopt(&mut self, stored: &WrappedKeys) {
        self.revision = Some(stored.revision);

        let text: String = stored.keys.iter().map(format_line).collect();
        if !self.has_unread_file
            && read_file(&self.file).ok().flatten().as_ref() != Some(&text)
            && let Err(error) = replace_file(&self.file, &text)
        {
            tracing::warn!(%error, "cannot save the data keys; the directory has them");
        }

        let signing_key =
            stored.signing_key.as_ref().and_then(|it| self.node.data_keys.decrypt(it));
        if let Some(signer) = signing_key.as_deref().and_then(Signer::of) {
            self.node.notifier.keys.set(signer);
        }

        let Some(&WrappedKey { id: newest, .. }) = stored.keys.last() else { return };
        match self.node.data_keys.current() {
            None => self.node.data_keys.activate(newest),
            Some(current) if current == newest => {}
            Some(_) => {
                let node = Arc::clone(&self.node);
                tercet_runtime::spawn(async move {
                    sleep(ACTIVATION_DELAY).await;
                    node.data_keys.activate(newest);
                    tracing::info!(data_key = newest, "sealing with a new data key");
                });
            }
        }
    }
}

/// A new key for the notifications of SNS, sealed under `data_key`.
async fn new_signing_key(node: &Node, data_key: &WrappedKey) -> ServiceResult<EncryptedSecret> {
    let key = node.pool.run("", Signer::generate_key).await;
    let sealed = key.and_then(|key| node.data_keys.encrypt_under(data_key, &key));
    sealed.ok_or_else(|| ServiceError::not_applied("cannot generate a signing key"))
}

fn format_line(WrappedKey { id, key }: &WrappedKey) -> String {
    format!("{id} {}\n", key.ciphertext())
}

fn parse_line(line: &str) -> Option<WrappedKey> {
    let (id, key) = line.split_once(' ')?;
    Some(WrappedKey { id: id.parse().ok()?, key: EncryptedSecret::new(key.to_owned()) })
}

/// The keys that the directory has to get: those that only this node has, or the first of a new
/// cluster.
fn missing_keys(keys: &DataKeys, stored: &WrappedKeys) -> Vec<WrappedKey> {
    let mut missing = keys.wrap_all();
    missing.retain(|known| stored.keys.iter().all(|key| key.id != known.id));
    if stored.keys.is_empty() && missing.is_empty() {
        missing.push(keys.generate());
    }
    missing
}

/// Adds a data key, and wraps all of them under this node's newest cluster key.
///
/// Refuses: `ClusterKeyMissing`, `TooManyDataKeys`.
pub(in crate::service) async fn rotate_data_key(
    service: &QueueService,
    _: RotateDataKeyRequest,
) -> ServiceResult<RotateDataKeyReply> {
    let keys = &service.node().data_keys;
    let directory = service.router().directory()?;
    let read = directory.read_via_leader(DIRECTORY_TIMEOUT, |it| it.machine.data_keys().clone());
    let mut stored = read.await?;
    if !keys.learn(&stored.keys) {
        return Err(ServiceError::not_applied(WrongClusterKey));
    }

    let cluster_key = keys.cluster_keys().fingerprints().pop().unwrap_or_default();
    let changes_cluster_key =
        stored.keys.iter().any(|it| !it.key.ciphertext().starts_with(&cluster_key));
    if changes_cluster_key {
        check_all_nodes_have(service, &cluster_key).await?;
    }

    let wrapped = keys.wrap_all();
    for key in &mut stored.keys {
        if let Some(again) = wrapped.iter().find(|it| it.id == key.id) {
            key.clone_from(again);
        }
    }

    let newest = keys.generate();
    // Whoever has the former cluster key may have the signing key too.
    if changes_cluster_key && stored.signing_key.is_some() {
        stored.signing_key = Some(new_signing_key(service.node(), &newest).await?);
    }
    stored.keys.push(newest);

    let data_keys = u32::try_from(stored.keys.len()).unwrap_or(u32::MAX);
    match service.router().propose(DirectoryCommand::SetDataKeys(stored)).await? {
        DirectoryReply::Done(result) => result?,
        other => return Err(unexpected_reply(&other)),
    }

    Ok(RotateDataKeyReply {
        data_keys,
        cluster_key,
        cluster_key_changed: changes_cluster_key,
        active_in_ms: ACTIVATION_DELAY.as_secs() * 1_000,
    })
}

/// Checks that every node has a cluster key, because one without it would stop. Refuses:
/// `ClusterKeyMissing`.
async fn check_all_nodes_have(service: &QueueService, fingerprint: &str) -> ServiceResult<()> {
    for (peer, status) in statuses(service, DIRECTORY_TIMEOUT).await {
        let problem = match status {
            Ok(status) if status.cluster_keys.iter().any(|it| it == fingerprint) => continue,
            Ok(_) => "lacks the new cluster key; append it to its file, and restart the node",
            Err(_) => "does not respond, so it may lack the new cluster key; start or remove it",
        };
        return Err(
            ServiceRefusal::ClusterKeyMissing.because(format!("node {} {problem}", peer.node))
        );
    }
    Ok(())
}
