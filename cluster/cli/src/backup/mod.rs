//! `tercet backup`: takes, lists and verifies the backups of a target, and restores from them. The
//! crate `tercet-backup` does the work, as it does for the backups that a cluster takes by itself.

mod cluster_key;
mod restore_queue;

use std::io::ErrorKind;
use std::path::PathBuf;
use std::time::Duration;

use clap::Subcommand;
use futures::StreamExt as _;
use tercet_admin::NodeKind;
use tercet_backup::limits::CONCURRENT_CHUNKS;
use tercet_backup::{
    Backup, BackupError, BackupKeys, BackupName, Cluster, CreateOptions, Created, FilePieces,
    Header, Location, NodeAddress, ShardReader, Target,
};

use self::cluster_key::ClusterKeyOption;
pub(crate) use self::restore_queue::CHECKPOINT_KEY;
use self::restore_queue::RestoreQueue;
use crate::connection;
use crate::error::Error;
use crate::files::if_present;
use crate::interrupt::interruption;
use crate::output::{Confirmation, Output, Progress, Record, note};
use crate::target::CommonOptions;
use crate::time::own_time_ms;
use crate::units::{self, format_bytes, format_duration_ms, format_time_ms};

const LACKS_CLUSTER_KEY: &str = "the files are intact, but the keys at hand do not decrypt the messages; \
                                 name the cluster key of the backup's time with --cluster-key";

/// `tercet backup` and its options.
#[derive(Debug, clap::Args)]
pub(crate) struct BackupArgs {
    #[command(subcommand)]
    command: BackupCommand,
    /// File with the key of the backups. Unless the nodes have --backup-key, that is the cluster
    /// key. A local cluster has its own.
    #[arg(long, env = "TERCET_BACKUP_KEY", value_name = "FILE", global = true)]
    backup_key: Option<PathBuf>,
}

#[derive(Debug, Subcommand)]
enum BackupCommand {
    /// Take a backup now, to S3 or to a directory. It stores only what the previous one there
    /// lacks. Exits with 1 if a shard was left out.
    #[command(after_help = "Examples:
  tercet backup create s3://backups/tercet --backup-key cluster.key
  tercet backup create /backup --server 10.0.0.1:7101 --server 10.0.0.1:8101")]
    Create {
        /// s3://BUCKET/PREFIX, which the AWS_ variables configure, or a directory.
        target: Location,
        /// Store everything anew, for example after `verify` has found damage.
        #[arg(long)]
        full: bool,
        /// Continue the backups of another cluster, which can then write no more to this target.
        /// Never use it in a rehearsal.
        #[arg(long)]
        take_over: bool,
        /// Afterwards, delete the backups that are not needed to go back this far.
        #[arg(long, value_name = "DURATION", value_parser = units::duration)]
        keep: Option<Duration>,
        #[command(flatten)]
        confirmation: Confirmation,
    },
    /// List the backups of a target, the newest last. This needs no key.
    #[command(after_help = "Example: tercet backup list s3://backups/tercet")]
    List {
        /// s3://BUCKET/PREFIX, or a directory.
        target: Location,
        /// List only this many of the newest.
        #[arg(long, value_name = "COUNT")]
        last: Option<usize>,
    },
    /// Read all of a backup, and check it. Exits with 1 unless it can be restored with the keys at
    /// hand.
    #[command(after_help = "Example: tercet backup verify s3://backups/tercet@42")]
    Verify {
        /// TARGET@NUMBER, or a target for its latest backup.
        backup: BackupName,
        #[command(flatten)]
        cluster_key: ClusterKeyOption,
    },
    /// Send the messages that a queue had in a backup to that queue again, or to another one.
    #[command(after_help = "Example: tercet backup restore-queue s3://backups/tercet@42 orders")]
    RestoreQueue(RestoreQueue),
}

/// Runs a command.
pub(crate) async fn run(
    options: &CommonOptions,
    args: BackupArgs,
    shard_reader: &dyn ShardReader,
) -> Result<bool, Error> {
    let local_key = match options.cluster.local() {
        Ok(directory) => if_present(directory.cluster_key())?,
        Err(_) => None,
    };
    let key_file = args.backup_key.clone().or_else(|| local_key.clone());
    let keys = BackupKeys::read(key_file.as_deref())?;

    match args.command {
        BackupCommand::Create { target, full, take_over, keep, confirmation } => {
            // App nodes need not have a key. Without one, the backup would use the published key of
            // local clusters.
            if key_file.is_none() && options.cluster.nodes().await?.queue.is_empty() {
                let advice = "name the file of the key for this backup with --backup-key";
                return Err(Error::InvalidArgument(advice.to_owned()));
            }

            let choices = CreateOptions { is_full: full, takes_over: false };
            let take_over = if take_over { Some(confirmation) } else { None };
            tokio::select! {
                created = Box::pin(create(options, &target, &keys, choices, take_over, keep)) => return created,
                interrupted = interruption() => return Err(interrupted),
            }
        }
        BackupCommand::List { target, last } => list(options.output, &target, last).await?,
        BackupCommand::Verify { backup, cluster_key } => {
            let cluster_keys = cluster_key.read(local_key.or(key_file))?;
            return verify(options.output, &backup.or_latest(), &keys, cluster_keys, shard_reader)
                .await;
        }
        BackupCommand::RestoreQueue(restore) => {
            tokio::select! {
                restored = restore.run(options, &keys, local_key.or(key_file), shard_reader) => restored?,
                interrupted = interruption() => return Err(interrupted),
            }
        }
    }
    Ok(true)
}

/// Returns whether all shards were copied.
async fn create(
    options: &CommonOptions,
    location: &Location,
    keys: &BackupKeys,
    choices: CreateOptions,
    take_over: Option<Confirmation>,
    keep: Option<Duration>,
) -> Result<bool, Error> {
    let file = options.cluster.nodes().await?;
    let nodes = file.nodes().map(|(kind, entry)| NodeAddress {
        kind,
        node: entry.number().parse().ok(),
        grpc: entry.grpc.clone(),
    });
    let cluster = Cluster {
        nodes: nodes.collect(),
        connector: connection::connector(),
        credentials: connection::credentials(),
    };

    let target = Target::create(location)?;
    let created = create_or_take_over(&cluster, &target, keys, choices, take_over).await?;

    let header = &created.header;
    let record = record(&target.name_of(header.number), header);
    options.output.details(&record.with_duration("pause_ms", units::millis(created.pause)));
    for reason in &created.reasons {
        note(&format!("error: the backup was stored, but lacks {reason}"));
    }
    if header.app_shards == 0 && file.app.is_empty() {
        note("this backup has queue nodes only; to include app nodes, name one with --server");
    }

    match keep {
        Some(keep) if created.allows_expiry => {
            while target.expire(header, keep).await? > 0 {}
            target.sweep(keys).await?;
        }
        Some(_) => {
            note("no backup was deleted, because the cluster is held, or a shard has no copy");
        }
        None => {}
    }
    Ok(created.reasons.is_empty())
}

/// Takes a backup. If the target belongs to another cluster and `take_over` is given, it asks for
/// confirmation and then takes the target over.
async fn create_or_take_over(
    cluster: &Cluster,
    target: &Target,
    keys: &BackupKeys,
    choices: CreateOptions,
    take_over: Option<Confirmation>,
) -> Result<Created, Error> {
    let error = match tercet_backup::create(cluster, target, keys, choices).await {
        Ok(created) => return Ok(created),
        Err(error) => error,
    };
    let is_of_other_cluster =
        matches!(error, BackupError::OtherCluster(_) | BackupError::UnknownOwner { .. });
    let confirmation = match take_over {
        Some(confirmation) if is_of_other_cluster => confirmation,
        _ => return Err(error.into()),
    };

    let last_write = describe_last_write(target).await?;
    confirmation.confirm(&format!(
        "{last_write} If its cluster still runs, it can take no more backups there. Take the target over?"
    ))?;

    let choices = CreateOptions { takes_over: true, ..choices };
    Ok(tercet_backup::create(cluster, target, keys, choices).await?)
}

async fn describe_last_write(target: &Target) -> Result<String, Error> {
    let newest = target.numbers().await?.last().copied().unwrap_or_default();
    let Ok(header) = target.header(newest).await else {
        return Ok(format!("The last backup in {target} cannot be read."));
    };

    let age_ms = own_time_ms().saturating_sub(header.time_ms);
    let age = format_duration_ms(age_ms / 1000 * 1000);
    Ok(format!("Another cluster took its last backup to {target} {age} ago."))
}

/// The row of a backup. Only a wide table shows its cluster.
fn record(name: &str, header: &Header) -> Record {
    record_with_cluster(name, header).wide()
}

fn record_with_cluster(name: &str, header: &Header) -> Record {
    Record::default()
        .with("backup", name)
        .with("number", header.number)
        .wide()
        .with_time("time_ms", header.time_ms)
        .with("queue_shards", header.queue_shards)
        .with("app_shards", header.app_shards)
        .with_text("bytes", header.bytes, format_bytes(header.bytes))
        .with_text("new_bytes", header.new_bytes, format_bytes(header.new_bytes))
        .with("lacks", header.lacks.clone())
        .with("queue_level", header.queue_level)
        .wide()
        .with("app_level", header.app_level)
        .wide()
        .with("key", header.key.as_str())
        .wide()
        .with("cluster", header.cluster.as_str())
}

async fn list(output: Output, location: &Location, last: Option<usize>) -> Result<(), Error> {
    let target = &Target::open(location)?;
    let numbers = target.numbers().await?;
    let skipped = last.map_or(0, |last| numbers.len().saturating_sub(last));
    let headers = futures::stream::iter(numbers.into_iter().skip(skipped))
        .map(|number| target.header(number));
    let mut headers = headers.buffered(CONCURRENT_CHUNKS);

    let mut found = Vec::new();
    while let Some(header) = headers.next().await {
        match header {
            Ok(header) => found.push(header),
            Err(error @ BackupError::Target { .. }) => return Err(error.into()),
            Err(error) => note(&format!("warning: {error}")),
        }
    }

    let has_one_cluster = found.windows(2).all(|pair| pair[0].cluster == pair[1].cluster);
    let to_record = if has_one_cluster { record } else { record_with_cluster };
    let records: Vec<Record> =
        found.iter().map(|header| to_record(&target.name_of(header.number), header)).collect();
    output.list(&records);
    Ok(())
}

/// Returns whether the backup can be restored with these keys.
async fn verify(
    output: Output,
    name: &BackupName,
    keys: &BackupKeys,
    cluster_keys: Vec<String>,
    shard_reader: &dyn ShardReader,
) -> Result<bool, Error> {
    let backup = match Backup::open(name, keys).await {
        Err(error @ (BackupError::Damaged { .. } | BackupError::OtherFormatVersion { .. })) => {
            let text = error.to_string();
            let record = Record::default().with("ok", false).with("problem", text.as_str());
            output.result(&text, &record);
            return Ok(false);
        }
        result => result?,
    };

    let mut problems = find_damage(&backup, shard_reader).await?;
    if problems.is_empty() && backup.shard(NodeKind::Queue, 0).is_some() {
        let scratch = scratch_dir()?;
        let can_decrypt =
            shard_reader.can_decrypt(backup.clone(), cluster_keys, scratch.path().to_owned());
        if !can_decrypt.await.map_err(Error::from_cause)? {
            problems.push(LACKS_CLUSTER_KEY.to_owned());
        }
    }

    let missing = backup.missing_shards();
    if !missing.is_empty() {
        problems.push(no_copy(&backup, &missing));
    }

    let mut record = record(&backup.to_string(), &backup.header).with("ok", problems.is_empty());
    if !problems.is_empty() {
        record = record.with("problem", problems.join("; "));
    }
    output.details(&record);

    for shard in backup.shards.iter().filter(|shard| shard.is_behind) {
        let time = format_time_ms(shard.time_ms);
        note(&format!(
            "warning: {} shard {} is restored as it was at {time}",
            shard.kind, shard.shard
        ));
    }
    if backup.header.app_shards > 0 {
        note("the payment nodes also need their old session key, which is not checked");
    }
    Ok(problems.is_empty())
}

/// Describes the first damage in each shard.
async fn find_damage(
    backup: &Backup,
    shard_reader: &dyn ShardReader,
) -> Result<Vec<String>, Error> {
    let mut problems = Vec::new();
    for shard in &backup.shards {
        let name = format!("{} shard {}", shard.kind, shard.shard);
        let pieces = with_progress(backup.files(shard)(0), name.clone());
        let scratch = scratch_dir()?;
        match shard_reader.verify_files(pieces, scratch.path().to_owned()).await {
            Ok(()) => {}
            Err(error) if error.kind() == ErrorKind::InvalidData => {
                problems.push(format!("{name}: {error}"));
            }
            Err(error) => return Err(Error::Other(format!("{name}: {error}"))),
        }
    }

    if !problems.is_empty() {
        note(
            "later backups share the damaged parts; store them anew with: tercet backup create TARGET --full",
        );
    }
    Ok(problems)
}

fn with_progress(pieces: FilePieces, shard: String) -> FilePieces {
    let mut progress = Progress::default();
    let mut checked_bytes = 0;
    Box::pin(pieces.inspect(move |piece| {
        checked_bytes += piece.as_ref().map_or(0, |(_, bytes)| bytes.len() as u64);
        progress.show(&format!("{shard}: {} checked", format_bytes(checked_bytes)));
    }))
}

fn scratch_dir() -> Result<tempfile::TempDir, Error> {
    tempfile::tempdir().map_err(Error::on(&std::env::temp_dir()))
}

fn no_copy(backup: &Backup, shards: &[String]) -> String {
    format!(
        "the backup {backup} has no copy of {}, so only single queues can be restored from it",
        shards.join(", ")
    )
}

impl From<BackupError> for Error {
    fn from(error: BackupError) -> Self {
        Self::from_cause(error)
    }
}
