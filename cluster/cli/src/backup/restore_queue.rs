//! `tercet backup restore-queue`: sends the messages that a queue had in a backup to a new queue.
//!
//! The command can be repeated. The new queue's metadata name the backup, and its count of sent messages
//! tells where to continue, because a backup always lists its messages in the same order.

use std::path::PathBuf;

use tercet_backup::{Backup, BackupKeys, BackupName, ShardReader, StoredMessage};
use tercet_client::{Client, NewMessage, QueueAttributes};
use tercet_proto::Message as _;
use tercet_proto::controls::{DELIVER_AT, UNIQUE_KEY, UNIQUE_MODE};
use tercet_proto::limits::MAX_MESSAGES_PER_CALL;
use tercet_proto::outcome::{DEAD_LETTER_QUEUE_MISSING, NAME_UNKNOWN};

use super::cluster_key::ClusterKeyOption;
use crate::error::Error;
use crate::output::{Progress, Record, note};
use crate::target::CommonOptions;
use crate::time::own_time_ms;
use crate::units::format_time_ms;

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
    #[command(flatten)]
    cluster_key: ClusterKeyOption,
}

impl RestoreQueue {
    /// `default_cluster_key` is the file to use without `--cluster-key`.
    pub(super) async fn run(
        self,
        options: &CommonOptions,
        keys: &BackupKeys,
        default_cluster_key: Option<PathBuf>,
        shard_reader: &dyn ShardReader,
    ) -> Result<(), Error> {
        let name = self.new_name.as_str();
        if is_fifo(name) != is_fifo(&self.queue) {
            return Err(Error::InvalidArgument(
                "either both names end in .fifo, or none".to_owned(),
            ));
        }
        let client = options.cluster.queue_client().await?;
        let existing = Existing::find(&client, name).await?;
        // There may be a later backup by now than that of the interrupted run.
        let interrupted =
            existing.as_ref().filter(|it| it.is_incomplete).map_or("", |it| it.source.as_str());
        let backup = Backup::open(&self.backup.or_number_of(interrupted), keys).await?;
        for shard in &backup.header.lacks {
            note(&format!(
                "warning: the backup lacks {shard}; a queue there is from an earlier backup"
            ));
        }
        let cluster_keys = self.cluster_key.read(default_cluster_key)?;
        let scratch = tempfile::tempdir().map_err(Error::on(&std::env::temp_dir()))?;
        let contents = shard_reader.read_queue(
            backup.clone(),
            self.queue.clone(),
            cluster_keys,
            scratch.path().to_owned(),
        );
        let contents = contents.await.map_err(Error::Other)?;
        let source = format!("{} {}", backup.id(), self.queue);
        let mut messages = contents.messages.peekable();
        let mut attributes = contents.attributes;
        // They may have been lowered below what the queue had, so they are set after the copy.
        let limits = QueueAttributes {
            max_messages: attributes.max_messages.take(),
            max_message_bytes: attributes.max_message_bytes.take(),
            ..QueueAttributes::default()
        };
        let earlier = match existing {
            Some(existing) if existing.source != source => {
                return Err(Error::Other(format!(
                    "queue {name:?} exists; choose a new name with --as"
                )));
            }
            Some(existing) if existing.is_incomplete => existing.sent,
            Some(_) => {
                let record = Record::default().with("queue", name).with("messages", 0);
                options
                    .output
                    .result(&format!("{name} is already restored from {backup}"), &record);
                return Ok(());
            }
            None if messages.peek().is_none() => {
                return Err(Error::Other(format!(
                    "queue {:?} was empty at {}, the time of {backup}; try an earlier backup",
                    self.queue,
                    format_time_ms(backup.header.time_ms)
                )));
            }
            None => {
                create_queue(&client, name, source, attributes).await?;
                0
            }
        };
        let mut sender = Sender { client: &client, queue: name, earlier, sent: 0 };
        sender.send_all(messages.skip(earlier)).await?;
        client
            .update_queue(name, limits, vec![INCOMPLETE_KEY.to_owned()])
            .await
            .map_err(Error::queue(name))?;
        let count = earlier + sender.sent;
        let noun = if count == 1 { "message" } else { "messages" };
        let text = format!("restored {count} {noun} of {} from {backup} into {name}", self.queue);
        options
            .output
            .result(&text, &Record::default().with("queue", name).with("messages", sender.sent));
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

/// The queue that has the new name, perhaps from an earlier run.
struct Existing {
    /// The backup and the queue from which it is restored. Empty for any other queue.
    source: String,
    is_incomplete: bool,
    sent: usize,
}

impl Existing {
    async fn find(client: &Client, name: &str) -> Result<Option<Self>, Error> {
        let queue = match client.get_queue(name).await {
            Err(tercet_client::Error::Refused { number: NAME_UNKNOWN, .. }) => return Ok(None),
            queue => queue.map_err(Error::queue(name))?,
        };
        let mut metadata = queue.attributes.unwrap_or_default().metadata;
        Ok(Some(Self {
            source: metadata.remove(SOURCE_KEY).unwrap_or_default(),
            is_incomplete: metadata.contains_key(INCOMPLETE_KEY),
            sent: usize::try_from(queue.counters.unwrap_or_default().sent).unwrap_or(usize::MAX),
        }))
    }
}

async fn create_queue(
    client: &Client,
    name: &str,
    source: String,
    mut attributes: QueueAttributes,
) -> Result<(), Error> {
    attributes.metadata.insert(SOURCE_KEY.to_owned(), source);
    attributes.metadata.insert(INCOMPLETE_KEY.to_owned(), "true".to_owned());
    let dead_letters = attributes.dead_letter.clone().unwrap_or_default().queue;
    match client.create_queue(name, attributes).await {
        Err(tercet_client::Error::Refused { number: DEAD_LETTER_QUEUE_MISSING, .. }) => {
            Err(Error::Other(format!(
                "its dead-letter queue {dead_letters:?} does not exist; restore that first under the \
                 same name, or create it with: tercet queue create {dead_letters}"
            )))
        }
        created => created.map(drop).map_err(Error::queue(name)),
    }
}

/// Fills the new queue.
struct Sender<'a> {
    client: &'a Client,
    queue: &'a str,
    /// The messages that earlier runs have sent.
    earlier: usize,
    /// Those of this run.
    sent: usize,
}

impl Sender<'_> {
    /// Sends one batch after another, which keeps the order.
    async fn send_all(
        &mut self,
        messages: impl Iterator<Item = Result<StoredMessage, String>>,
    ) -> Result<(), Error> {
        let mut progress = Progress::default();
        let mut batch = Vec::new();
        let mut batch_bytes = 0;
        for stored in messages {
            let message = new_message(stored.map_err(Error::Other)?, own_time_ms());
            let bytes = message.encoded_len();
            if !batch.is_empty()
                && (batch.len() == MAX_MESSAGES_PER_CALL || batch_bytes + bytes > MAX_BATCH_BYTES)
            {
                self.send(std::mem::take(&mut batch)).await?;
                batch_bytes = 0;
                progress.show(&format!("{} messages", self.earlier + self.sent));
            }
            batch.push(message);
            batch_bytes += bytes;
        }
        if !batch.is_empty() {
            self.send(batch).await?;
        }
        self.check_count().await
    }

    async fn send(&mut self, batch: Vec<NewMessage>) -> Result<(), Error> {
        self.check_count().await?;
        let count = batch.len();
        let sent = self.client.send(self.queue, batch).await.map_err(Error::queue(self.queue));
        sent.map_err(|error| {
            Error::Other(format!("{error}; to continue, run this command again"))
        })?;
        self.sent += count;
        Ok(())
    }

    /// Fails if somebody else sends to the queue too, such as a second run of this command.
    async fn check_count(&self) -> Result<(), Error> {
        let name = self.queue;
        let found = Existing::find(self.client, name).await?;
        if found.is_some_and(|found| found.sent == self.earlier + self.sent) {
            return Ok(());
        }
        let problem =
            format!("another run of this command, or another client, sends to queue {name:?}");
        if self.sent == 0 {
            return Err(Error::Other(format!("{problem}; this run has sent nothing")));
        }
        // The count no longer tells where to continue, so no later run may do that.
        let unchanged = QueueAttributes::default();
        let disowned = self.client.update_queue(name, unchanged, vec![SOURCE_KEY.to_owned()]).await;
        disowned.map_err(Error::queue(name))?;
        Err(Error::Other(format!(
            "{problem}, so it may have messages twice; delete it, and run this command again"
        )))
    }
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
        first_check_s: None,
        attributes,
    }
}
