//! Reads a backup without a node, for `tercet backup restore-queue` and `tercet backup verify`.

use std::collections::VecDeque;
use std::path::{Path, PathBuf};

use futures::future::BoxFuture;
use tercet_admin::NodeKind;
use tercet_backup::{Backup, FilePieces, QueueContents, ReadError, ShardReader, StoredMessage};
use tercet_machine::{FeatureLevel, Host, Machine, RowSource, ShardId, StoreFailure};
use tercet_queue_core::limits::MAX_LIST_ITEMS;
use tercet_queue_core::{
    MessageView, PeekState, QueueId, QueueMachine, SearchCursor, SearchFilter, SearchPage,
    SearchQuery,
};
use tercet_queue_directory::DirectoryMachine;
use tercet_replica::{open_backup_rows, verify_backup_files};

use crate::restore::shard_backup;
use crate::service::access::cluster_key::ClusterKeys;
use crate::service::access::data_keys::DataKeys;
use crate::service::convert::{stored_message, wire_attributes, wire_override};

type Rows = Box<dyn RowSource + Send + Sync>;

/// Why a queue cannot be read from a backup.
#[derive(Debug, thiserror::Error)]
enum ReadBackupError {
    #[error("the backup {backup} has no queue {name:?}")]
    QueueMissing { backup: String, name: String },
    #[error("the backup {backup} lacks queue shard {shard}")]
    ShardMissing { backup: String, shard: u32 },
    #[error(
        "the messages of the backup are encrypted under another cluster key; name the file of that time \
         with --cluster-key"
    )]
    WrongClusterKey,
    #[error(
        "the queue {name:?} was moving between two shards at the time of {backup}; use the backup before \
         it, or the one after it"
    )]
    Migrating { backup: String, name: String },
    #[error("{}: {error}", folder.display())]
    ScratchFolder { folder: PathBuf, error: std::io::Error },
    /// The files of a shard cannot be fetched, or its state machine does not load.
    #[error("{0}")]
    ShardUnreadable(Box<dyn std::error::Error + Send + Sync>),
    #[error(transparent)]
    Rows(#[from] StoreFailure),
    #[error("the body of message {0} cannot be read")]
    BodyUnreadable(u64),
}

/// Reads the shards of a backup with this server's state machines.
#[derive(Debug)]
pub struct StoredShards;

impl ShardReader for StoredShards {
    fn read_queue(
        &self,
        backup: Backup,
        name: String,
        cluster_keys: Vec<String>,
        scratch: PathBuf,
    ) -> BoxFuture<'static, Result<QueueContents, ReadError>> {
        Box::pin(async move {
            let contents = read_queue(&backup, &name, &cluster_keys, &scratch).await;
            contents.map_err(ReadError::from)
        })
    }

    fn can_decrypt(
        &self,
        backup: Backup,
        cluster_keys: Vec<String>,
        scratch: PathBuf,
    ) -> BoxFuture<'static, Result<bool, ReadError>> {
        Box::pin(async move {
            let opened = open_shard::<DirectoryMachine>(&backup, 0, &scratch).await;
            let (directory, _) = opened.map_err(ReadError::from)?;
            Ok(data_keys(&directory, &cluster_keys).is_some())
        })
    }

    fn verify_files(
        &self,
        pieces: FilePieces,
        scratch: PathBuf,
    ) -> BoxFuture<'static, std::io::Result<()>> {
        Box::pin(verify_backup_files(pieces, scratch))
    }
}

async fn read_queue(
    backup: &Backup,
    name: &str,
    cluster_keys: &[String],
    scratch: &Path,
) -> Result<QueueContents, ReadBackupError> {
    let not_found =
        || ReadBackupError::QueueMissing { backup: backup.to_string(), name: name.to_owned() };

    let (directory, _) = open_shard::<DirectoryMachine>(backup, 0, scratch).await?;
    let listed = directory.location(name).ok_or_else(not_found)?.shard.0;
    let keys = data_keys(&directory, cluster_keys).ok_or(ReadBackupError::WrongClusterKey)?;

    // A queue that was migrating may be in another shard than the directory says.
    let others = backup.shards.iter().filter(|it| it.kind == NodeKind::Queue).map(|it| it.shard);
    let others: Vec<u32> = others.filter(|shard| ![0, listed].contains(shard)).collect();

    for shard in std::iter::once(listed).chain(others) {
        let (machine, rows) = open_shard::<QueueMachine>(backup, shard, scratch).await?;
        if machine.is_split_by_migration(name) {
            return Err(ReadBackupError::Migrating {
                backup: backup.to_string(),
                name: name.to_owned(),
            });
        }

        if let Some(status) = machine.queue_id(name).and_then(|queue| machine.status(queue)) {
            return Ok(QueueContents {
                attributes: wire_attributes(&status.attributes),
                overrides: status.attributes.overrides.iter().map(wire_override).collect(),
                half_messages: status.counts.half,
                messages: Box::new(Messages::new(machine, rows, keys, status.queue)?),
            });
        }
    }
    Err(not_found())
}

/// The keys of the messages, if the cluster keys open them.
fn data_keys(directory: &DirectoryMachine, cluster_keys: &[String]) -> Option<DataKeys> {
    let cluster_keys: Vec<&str> = cluster_keys.iter().map(String::as_str).collect();
    let keys = DataKeys::new(ClusterKeys::of(&cluster_keys));
    if keys.learn(&directory.data_keys().keys) { Some(keys) } else { None }
}

async fn open_shard<M: Machine>(
    backup: &Backup,
    shard: u32,
    scratch: &Path,
) -> Result<(M, Rows), ReadBackupError> {
    let Some(entry) = backup.shard(NodeKind::Queue, shard) else {
        return Err(ReadBackupError::ShardMissing { backup: backup.to_string(), shard });
    };

    let folder = scratch.join(shard.to_string());
    if let Err(error) = std::fs::create_dir(&folder) {
        return Err(ReadBackupError::ScratchFolder { folder, error });
    }
    let rows = open_backup_rows(&shard_backup(backup, entry), &folder).await;
    let rows = rows.map_err(|error| ReadBackupError::ShardUnreadable(error.into()))?;

    // This refuses the rows of a newer release.
    let host = Host::load(ShardId(shard), &*rows, FeatureLevel::LATEST);
    let host = host.map_err(|error| ReadBackupError::ShardUnreadable(error.into()))?;
    Ok((host.into_machine(), rows))
}

/// The messages of a queue. Those that were received before come first, because they are the oldest
/// of their groups. The visible ones follow, and then those that were sent with a delay.
struct Messages {
    machine: QueueMachine,
    rows: Rows,
    keys: DataKeys,
    queue: QueueId,
    /// The next messages.
    page: VecDeque<MessageView>,
    /// Where the search continues after them.
    next: Option<(PeekState, Option<SearchCursor>)>,
}

impl Messages {
    fn new(
        machine: QueueMachine,
        rows: Rows,
        keys: DataKeys,
        queue: QueueId,
    ) -> Result<Self, StoreFailure> {
        let next = Some((PeekState::Visible, None));
        let mut messages = Self { machine, rows, keys, queue, page: VecDeque::new(), next };

        let mut received = Vec::new();
        for state in [PeekState::Leased, PeekState::Delayed] {
            let mut after = None;
            loop {
                let page = messages.search(state, after)?;
                // Those without a position were sent with a delay, and are listed last.
                let has_all =
                    page.next.is_none() || page.messages.iter().any(|view| view.position.is_none());
                received.extend(page.messages.into_iter().filter(|view| view.position.is_some()));
                after = page.next;
                if has_all {
                    break;
                }
            }
        }

        received.sort_by_key(|view| view.position);
        messages.page = received.into();
        Ok(messages)
    }

    fn search(
        &self,
        state: PeekState,
        after: Option<SearchCursor>,
    ) -> Result<SearchPage, StoreFailure> {
        let query = SearchQuery { state, filter: &SearchFilter::default() };
        self.machine.search(&*self.rows, self.queue, query, after, MAX_LIST_ITEMS)
    }

    fn try_next(&mut self) -> Result<Option<StoredMessage>, ReadBackupError> {
        loop {
            if let Some(view) = self.page.pop_front() {
                return self.read_body(view).map(Some);
            }

            let Some((state, after)) = self.next else { return Ok(None) };
            let page = self.search(state, after)?;
            self.next = match (page.next, state) {
                (Some(cursor), _) => Some((state, Some(cursor))),
                (None, PeekState::Visible) => Some((PeekState::Delayed, None)),
                (None, _) => None,
            };

            // The delayed messages with a position were received before, and so were listed at the
            // start.
            let messages = page.messages.into_iter();
            self.page = messages
                .filter(|view| state == PeekState::Visible || view.position.is_none())
                .collect();
        }
    }

    fn read_body(&self, view: MessageView) -> Result<StoredMessage, ReadBackupError> {
        let id = view.message.id;
        let body = self.keys.opened(&*self.rows).body(id.body())?;
        let body = body.ok_or(ReadBackupError::BodyUnreadable(id.0))?;

        // Only a message that was sent with a delay keeps its due time.
        let due_ms = match (view.until, view.position) {
            (Some(until), None) => until.0,
            _ => 0,
        };
        Ok(StoredMessage { message: stored_message(view.message, view.attempts, body), due_ms })
    }
}

impl Iterator for Messages {
    type Item = Result<StoredMessage, ReadError>;

    fn next(&mut self) -> Option<Self::Item> {
        self.try_next().map_err(ReadError::from).transpose()
    }
}
