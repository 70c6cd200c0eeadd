//! `tercet backup restore-queue`: sends the messages that a queue had in a backup to a queue that
//! may be in use.
//!
//! The command can be repeated. A backup always lists its messages in the same order, and after
//! each batch the position in that list is stored in the queue's metadata. An idempotency key
//! covers the batch in between.

use std::path::PathBuf;

use md5::{Digest as _, Md5};
use serde::{Deserialize, Serialize};
use tercet_admin::hex::to_hex;
use tercet_backup::{Backup, BackupKeys, BackupName, ShardReader, StoredMessage};
use tercet_client::{Client, GetQueueReply, NewMessage, Override, QueueAttributes};
use tercet_proto::Message as _;
use tercet_proto::controls::{DELIVER_AT, UNIQUE_KEY, UNIQUE_MODE};
use tercet_proto::limits::MAX_MESSAGES_PER_CALL;
use tercet_proto::outcome::{
    DEAD_LETTER_QUEUE_MISSING, NAME_UNKNOWN, QUEUE_FULL, STORAGE_QUOTA_EXCEEDED,
};
use tokio::time::{Instant, sleep};

use super::cluster_key::ClusterKeyOption;
use crate::error::{Cause, Error};
use crate::limits::{RESTORE_ROOM_TIMEOUT, STATUS_POLL_INTERVAL};
use crate::output::{Confirmation, Progress, Record, note};
use crate::target::CommonOptions;
use crate::time::own_time_ms;
use crate::units::format_time_ms;

/// The key of the [`Checkpoint`] in the metadata of the target.
pub(crate) const CHECKPOINT_KEY: &str = "tercet.restore";
/// A batch ends before it would exceed this size.
const MAX_BATCH_BYTES: usize = 1024 * 1024;

/// The arguments of the command.
#[derive(Debug, clap::Args)]
pub(super) struct RestoreQueue {
    /// TARGET@NUMBER, or TARGET@latest.
    backup: BackupName,
    /// Name of the queue in the backup.
    queue: String,
    /// Send the messages to this queue instead. A queue that does not exist gets the settings in
    /// the backup.
    #[arg(long = "as", value_name = "NAME")]
    target: Option<String>,
    /// Send the messages although this backup was restored into the queue before.
    #[arg(long)]
    again: bool,
    #[command(flatten)]
    cluster_key: ClusterKeyOption,
    #[command(flatten)]
    confirmation: Confirmation,
}

/// How far the last restore into a queue has come.
#[derive(Debug, Default, Deserialize, Serialize)]
struct Checkpoint {
    /// The id of the backup, and the name of the queue in it.
    source: String,
    /// The target's count of purged messages. After another purge, a restore begins anew.
    purged: u64,
    /// The target's count of sent messages at the beginning. It tells two restores of one backup
    /// apart.
    sent_before: u64,
    has_created_queue: bool,
    sent: usize,
    /// The most messages in the next batch, if the queue has been full.
    batch_limit: Option<usize>,
    is_complete: bool,
}

impl Checkpoint {
    fn of(queue: &GetQueueReply) -> Option<Self> {
        let text = queue.attributes.as_ref()?.metadata.get(CHECKPOINT_KEY)?;
        let checkpoint: Self = serde_json::from_str(text).ok()?;
        if checkpoint.purged != queue.counters?.purged {
            return None;
        }
        Some(checkpoint)
    }

    fn added_to(&self, mut attributes: QueueAttributes) -> QueueAttributes {
        attributes.metadata.insert(CHECKPOINT_KEY.to_owned(), serde_json::json!(self).to_string());
        attributes
    }

    /// The idempotency key of the next batch.
    fn next_key(&self) -> String {
        format!("restore-{}-{}-{}", to_hex(&Md5::digest(&self.source)), self.sent_before, self.sent)
    }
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
        let name = self.target.as_ref().unwrap_or(&self.queue).as_str();
        if is_fifo(name) != is_fifo(&self.queue) {
            return Err(Error::InvalidArgument(
                "either both names end in .fifo, or none".to_owned(),
            ));
        }

        let client = options.cluster.queue_client().await?;
        let existing = find_queue(&client, name).await?;
        let earlier = existing.as_ref().and_then(Checkpoint::of);
        let backup = open_backup(self.backup, earlier.as_ref(), keys).await?;
        let source = format!("{} {}", backup.id(), self.queue);
        let earlier = earlier
            .filter(|earlier| earlier.source == source && !(self.again && earlier.is_complete));

        let record = Record::default().with("queue", name);
        if earlier.as_ref().is_some_and(|earlier| earlier.is_complete) {
            options.output.result(
                &format!("{name} is already restored from {backup}, so nothing was sent; to repeat that, add --again"),
                &record.with("messages", 0),
            );
            return Ok(());
        }

        let cluster_keys = self.cluster_key.read(default_cluster_key)?;
        let scratch = tempfile::tempdir().map_err(Error::on(&std::env::temp_dir()))?;
        let contents = shard_reader.read_queue(
            backup.clone(),
            self.queue.clone(),
            cluster_keys,
            scratch.path().to_owned(),
        );
        let contents = contents.await.map_err(Error::from_cause)?;
        let mut messages = contents.messages.peekable();
        if messages.peek().is_none() {
            return Err(Error::Other(format!(
                "queue {:?} was empty at {}, the time of {backup}; try an earlier backup",
                self.queue,
                format_time_ms(backup.header.time_ms)
            )));
        }

        let checkpoint = match (earlier, existing) {
            (Some(earlier), _) => {
                note(&format!(
                    "continuing after {} messages; if the interruption was over five minutes ago, up to \
                     {MAX_MESSAGES_PER_CALL} are sent twice",
                    earlier.sent
                ));
                earlier
            }
            (None, Some(existing)) => confirm_existing(self.confirmation, &existing, source)?,
            (None, None) => {
                create_queue(&client, name, source, contents.attributes.clone()).await?
            }
        };
        if checkpoint.has_created_queue && checkpoint.sent == 0 {
            restore_overrides(&client, name, contents.overrides).await?;
        }

        let mut sender = Sender { client: &client, queue: name, checkpoint };
        sender.send_all(messages).await?;
        let count = sender.finish(&contents.attributes).await?;

        let noun = if count == 1 { "message" } else { "messages" };
        let text = format!("restored {count} {noun} of {} from {backup} into {name}", self.queue);
        options.output.result(&text, &record.with("messages", count));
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

async fn find_queue(client: &Client, name: &str) -> Result<Option<GetQueueReply>, Error> {
    match client.get_queue(name).await {
        Err(tercet_client::Error::Refused { number: NAME_UNKNOWN, .. }) => Ok(None),
        queue => queue.map(Some).map_err(Error::queue(name)),
    }
}

async fn open_backup(
    name: BackupName,
    earlier: Option<&Checkpoint>,
    keys: &BackupKeys,
) -> Result<Backup, Error> {
    // There may be a later backup by now than that of an interrupted run.
    let interrupted = match earlier {
        Some(earlier) if !earlier.is_complete => earlier.source.as_str(),
        _ => "",
    };
    let backup = Backup::open(&name.or_number_of(interrupted), keys).await?;

    for shard in &backup.header.lacks {
        note(&format!(
            "warning: the backup lacks {shard}; a queue there is from an earlier backup"
        ));
    }
    Ok(backup)
}

fn confirm_existing(
    confirmation: Confirmation,
    queue: &GetQueueReply,
    source: String,
) -> Result<Checkpoint, Error> {
    let counters = queue.counters.unwrap_or_default();
    confirmation.confirm(&format!(
        "Add the messages of the backup to queue {}, behind the {} that it has? Those that it still has, or has \
         delivered since the backup, are delivered again.",
        queue.queue,
        counters.stored()
    ))?;

    Ok(Checkpoint {
        source,
        purged: counters.purged,
        sent_before: counters.sent,
        ..Checkpoint::default()
    })
}

async fn create_queue(
    client: &Client,
    name: &str,
    source: String,
    attributes: QueueAttributes,
) -> Result<Checkpoint, Error> {
    let checkpoint = Checkpoint { source, has_created_queue: true, ..Checkpoint::default() };
    let dead_letters = attributes.dead_letter.clone().unwrap_or_default().queue;
    // The limits may have been lowered below what the queue had, so they are set after the copy.
    let attributes = QueueAttributes { max_messages: None, max_message_bytes: None, ..attributes };

    match client.create_queue(name, checkpoint.added_to(attributes)).await {
        Ok(_) => Ok(checkpoint),
        Err(tercet_client::Error::Refused { number: DEAD_LETTER_QUEUE_MISSING, .. }) => {
            Err(Error::Other(format!(
                "its dead-letter queue {dead_letters:?} does not exist; restore that first under the \
                 same name, or create it with: tercet queue create {dead_letters}"
            )))
        }
        Err(error) => Err(Error::queue(name)(error)),
    }
}

/// Gives a new queue the overrides that have not ended yet. Without a pause or a longer retention,
/// the restored messages might be delivered or expire at once.
async fn restore_overrides(
    client: &Client,
    queue: &str,
    mut overrides: Vec<Override>,
) -> Result<(), Error> {
    let now_ms = own_time_ms();
    overrides.retain(|it| it.until_ms == 0 || it.until_ms > now_ms);
    if overrides.is_empty() {
        return Ok(());
    }

    for change in &mut overrides {
        let left_ms = std::mem::take(&mut change.until_ms).saturating_sub(now_ms);
        change.duration_s = u32::try_from(left_ms.div_ceil(1_000)).unwrap_or(u32::MAX);
    }

    client.change_overrides(queue, overrides).await.map_err(Error::queue(queue))?;
    note(&format!(
        "the queue has its overrides again, which may pause it; see: tercet queue override {queue}"
    ));
    Ok(())
}

/// Sends the messages of the backup to the target queue, and records the progress.
struct Sender<'a> {
    client: &'a Client,
    queue: &'a str,
    checkpoint: Checkpoint,
}

impl Sender<'_> {
    /// Sends one batch after another, which keeps the order. Each run cuts the same batches.
    async fn send_all(
        &mut self,
        messages: impl Iterator<Item = Result<StoredMessage, impl Into<Cause>>>,
    ) -> Result<(), Error> {
        self.save(QueueAttributes::default()).await?;

        let mut progress = Progress::default();
        let mut messages = messages.skip(self.checkpoint.sent).fuse();
        let mut pending = Vec::new();

        loop {
            while first_batch(&pending) == pending.len()
                && let Some(stored) = messages.next()
            {
                pending.push(stored.map_err(Error::from_cause)?);
            }
            if pending.is_empty() {
                return Ok(());
            }

            let count = self.send(&pending[..first_batch(&pending)]).await?;
            pending.drain(..count);
            progress.show(&format!("{} messages", self.checkpoint.sent));
        }
    }

    /// Sends as many of the first messages as the queue accepts, and returns their number. The size
    /// of a batch is halved while the queue is full, and doubled after a success.
    async fn send(&mut self, batch: &[StoredMessage]) -> Result<usize, Error> {
        let deadline = Instant::now() + RESTORE_ROOM_TIMEOUT;
        loop {
            let count = match self.checkpoint.batch_limit {
                Some(limit) => limit.clamp(1, batch.len()),
                None => batch.len(),
            };
            let messages = batch[..count].iter().map(|it| new_message(it, own_time_ms())).collect();

            match self.client.send_with_key(self.queue, self.checkpoint.next_key(), messages).await
            {
                Ok(_) => {
                    self.checkpoint.sent += count;
                    self.checkpoint.batch_limit =
                        if count < batch.len() { Some(2 * count) } else { None };
                    self.save(QueueAttributes::default()).await?;
                    return Ok(count);
                }
                Err(error) if !is_full(&error) || Instant::now() > deadline => {
                    return Err(self.interrupted_by(error));
                }
                Err(_) if count == 1 => sleep(STATUS_POLL_INTERVAL).await,
                Err(_) => {
                    self.checkpoint.batch_limit = Some(count / 2);
                    self.save(QueueAttributes::default()).await?;
                }
            }
        }
    }

    /// Gives a new queue the limits of the `original`. Returns how many messages all runs have
    /// sent.
    async fn finish(mut self, original: &QueueAttributes) -> Result<usize, Error> {
        let mut limits = QueueAttributes::default();
        if self.checkpoint.has_created_queue {
            limits.max_messages = original.max_messages;
            limits.max_message_bytes = original.max_message_bytes;
        }

        self.checkpoint.is_complete = true;
        self.save(limits).await?;
        Ok(self.checkpoint.sent)
    }

    /// Stores the checkpoint together with a change of attributes.
    async fn save(&self, change: QueueAttributes) -> Result<(), Error> {
        let saved = self.client.set_queue_attributes(self.queue, self.checkpoint.added_to(change));
        saved.await.map(drop).map_err(|error| self.interrupted_by(error))
    }

    fn interrupted_by(&self, error: tercet_client::Error) -> Error {
        Error::Other(format!(
            "{}; when that is cured, run this command again",
            Error::queue(self.queue)(error)
        ))
    }
}

/// How many of the first messages fit into one call.
fn first_batch(messages: &[StoredMessage]) -> usize {
    let mut bytes = 0;
    for (count, stored) in messages.iter().enumerate() {
        bytes += stored.message.encoded_len();
        if count == MAX_MESSAGES_PER_CALL || (count > 0 && bytes > MAX_BATCH_BYTES) {
            return count;
        }
    }
    messages.len()
}

/// Whether the queue or its quota is full.
const fn is_full(error: &tercet_client::Error) -> bool {
    matches!(
        error,
        tercet_client::Error::Refused { number: QUEUE_FULL | STORAGE_QUOTA_EXCEEDED, .. }
    )
}

/// Converts a stored message for sending. It leaves out the deduplication id and the unique key,
/// because the target would otherwise drop messages that the original queue had.
fn new_message(StoredMessage { message, due_ms }: &StoredMessage, now_ms: u64) -> NewMessage {
    let message = message.clone();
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
