//! `tercet backup restore-queue`: sends the messages that a queue had in a backup to a new queue.
//!
//! The command can be repeated. The new queue's metadata name the backup, and its count of sent messages
//! tells where to continue, because a backup always lists its messages in the same order.

use std::path::PathBuf;

use tercet_backup::{
    Backup, BackupKeys, BackupName, LOCAL_KEY, QueueReader, StoredMessage, read_key_file,
};
use tercet_client::{Client, NewMessage, QueueAttributes};
use tercet_proto::Message as _;
use tercet_proto::controls::{DELIVER_AT, UNIQUE_KEY, UNIQUE_MODE};
use tercet_proto::limits::MAX_MESSAGES_PER_CALL;
use tercet_proto::outcome::NAME_UNKNOWN;

use crate::error::Error;
use crate::output::{Progress, Record, note};
use crate::target::CommonOptions;
use crate::time::own_time_ms;

/// The key in the new queue's metadata whose value names the backup and the queue.
const SOURCE_KEY: &str = "tercet.restored-from";
/// The key that the metadata have until all messages are sent.
const INCOMPLETE_KEY: &str = "tercet.restore-incomplete";
/// A batch ends before it would exceed this size.
const MAX_BATCH_BYTES: usize = 1024 * 1024;

/// The arguments of the command.
#[derive(Debug, clap::Args)]
pub(super) struct RestoreQueue {
    /// TARGET@NUMBER, or TARGET@latest.
    backup: BackupName,
    /// Name of the queue in the backup.
    queue: String,
    /// Name of the new queue. Send nothing to it until the command has ended.
    #[arg(long = "as", value_name = "NAME")]
    new_name: String,
    /// File with the cluster key of the backup's time, if that is not the backup key.
    #[arg(long, value_name = "FILE")]
    cluster_key: Option<PathBuf>,
}

impl RestoreQueue {
    /// `default_cluster_key` is the file to use without `--cluster-key`.
    pub(super) async fn run(
        self,
        options: &CommonOptions,
        keys: &BackupKeys,
        default_cluster_key: Option<PathBuf>,
        read_queue: QueueReader,
    ) -> Result<(), Error> {
        let name = self.new_name.as_str();
        if is_fifo(name) != is_fifo(&self.queue) {
            return Err(Error::InvalidArgument(
                "either both names end in .fifo, or none".to_owned(),
            ));
        }
        let client = options.cluster.queue_client().await?;
        let backup = Backup::open(&self.backup, keys).await?;
        for shard in &backup.header.lacks {
            note(&format!(
                "warning: the backup lacks {shard}; a queue there is from an earlier backup"
            ));
        }
        let cluster_keys = match self.cluster_key.or(default_cluster_key) {
            Some(file) => read_key_file(&file)?,
            None => vec![LOCAL_KEY.to_owned()],
        };
        let scratch = tempfile::tempdir().map_err(Error::on(&std::env::temp_dir()))?;
        let contents =
            read_queue(backup.clone(), self.queue.clone(), cluster_keys, scratch.path().to_owned());
        let contents = contents.await.map_err(Error::Other)?;
        let source = format!("{} {}", backup.id(), self.queue);
        let Some(earlier) = prepare_queue(&client, name, &source, contents.attributes).await?
        else {
            let record = Record::default().with("queue", name).with("messages", 0);
            options.output.result(&format!("{name} is already restored from {backup}"), &record);
            return Ok(());
        };
        let sent = send_all(&client, name, contents.messages.skip(earlier)).await?;
        let unchanged = QueueAttributes::default();
        client
            .update_queue(name, unchanged, vec![INCOMPLETE_KEY.to_owned()])
            .await
            .map_err(Error::queue(name))?;
        let text = format!(
            "restored {} messages of {} from {backup} into {name}",
            earlier + sent,
            self.queue
        );
        options.output.result(&text, &Record::default().with("queue", name).with("messages", sent));
        if contents.half_messages > 0 {
            note(&format!(
                "{} messages of undecided transactions were left out",
                contents.half_messages
            ));
        }
        Ok(())
    }
}

fn is_fifo(name: &str) -> bool {
    name.rsplit_once('.').is_some_and(|(_, suffix)| suffix == "fifo")
}

/// Creates the new queue, unless an earlier run has. Returns how many messages it has got, or `None` if it has all.
async fn prepare_queue(
    client: &Client,
    name: &str,
    source: &str,
    mut attributes: QueueAttributes,
) -> Result<Option<usize>, Error> {
    match client.get_queue(name).await {
        Err(tercet_client::Error::Refused { number: NAME_UNKNOWN, .. }) => {
            attributes.metadata.insert(SOURCE_KEY.to_owned(), source.to_owned());
            attributes.metadata.insert(INCOMPLETE_KEY.to_owned(), "true".to_owned());
            client.create_queue(name, attributes).await.map_err(Error::queue(name))?;
            Ok(Some(0))
        }
        Err(error) => Err(Error::queue(name)(error)),
        Ok(queue) => {
            let metadata = queue.attributes.unwrap_or_default().metadata;
            if metadata.get(SOURCE_KEY).is_none_or(|found| found != source) {
                return Err(Error::Other(format!(
                    "queue {name:?} exists; choose a new name with --as"
                )));
            }
            let sent =
                usize::try_from(queue.counters.unwrap_or_default().sent).unwrap_or(usize::MAX);
            Ok(metadata.contains_key(INCOMPLETE_KEY).then_some(sent))
        }
    }
}

/// Sends one batch after another, which keeps the order. Returns the number of messages.
async fn send_all(
    client: &Client,
    name: &str,
    messages: impl Iterator<Item = Result<StoredMessage, String>>,
) -> Result<usize, Error> {
    let mut progress = Progress::default();
    let mut sent = 0;
    let mut batch = Vec::new();
    let mut batch_bytes = 0;
    for stored in messages {
        let message = new_message(stored.map_err(Error::Other)?, own_time_ms());
        let bytes = message.encoded_len();
        if !batch.is_empty()
            && (batch.len() == MAX_MESSAGES_PER_CALL || batch_bytes + bytes > MAX_BATCH_BYTES)
        {
            sent += send(client, name, std::mem::take(&mut batch)).await?;
            batch_bytes = 0;
            progress.show(&format!("{sent} messages"));
        }
        batch.push(message);
        batch_bytes += bytes;
    }
    if !batch.is_empty() {
        sent += send(client, name, batch).await?;
    }
    Ok(sent)
}

async fn send(client: &Client, name: &str, batch: Vec<NewMessage>) -> Result<usize, Error> {
    let count = batch.len();
    let sent = client.send(name, batch).await.map_err(Error::queue(name));
    sent.map_err(|error| Error::Other(format!("{error}; to continue, run this command again")))?;
    Ok(count)
}

/// It has no deduplication id and no unique key: the new queue would drop messages that the old one had.
fn new_message(StoredMessage { message, due_ms }: StoredMessage, now_ms: u64) -> NewMessage {
    let mut attributes = message.attributes;
    attributes.retain(|attribute| {
        ![DELIVER_AT, UNIQUE_KEY, UNIQUE_MODE].contains(&attribute.name.as_str())
    });
    NewMessage {
        body: message.body,
        delay_ms: Some(due_ms.saturating_sub(now_ms)),
        headers: message.headers,
        priority: Some(message.priority),
        tenant: message.tenant,
        group: message.group,
        dedup_id: String::new(),
        half: false,
        attributes,
    }
}
