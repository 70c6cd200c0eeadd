//! `tercet backup`: copies all shards of the queue server and the payment server (the "app")
//! as they were at one instant.
//!
//! ```text
//!  snapshot  pause the writes of all shards ─> begin a copy of each ─> resume
//!  store     write files named by their checksums; link those that an older backup has
//! ```
//! The manifest is written last: a directory without it is not a backup.

mod snapshot;
mod store;

use std::path::{Path, PathBuf};

use clap::Subcommand;
use tercet_admin::backup::{Backup, BackupError, Manifest, NodeKind};

use self::store::{OlderBackup, ShardCopy, Store};
use crate::error::Error;
use crate::interrupt::interruption;
use crate::output::{Output, Progress, Record, note};
use crate::target::CommonOptions;

/// Commands of `tercet backup`.
#[derive(Debug, Subcommand)]
pub(crate) enum BackupCommand {
    /// Copy all shards into a new directory.
    #[command(after_help = "Examples:
  tercet backup create /backup/monday --server 10.0.0.1:7101 --server 10.0.0.1:8101
  tercet backup create /backup/tuesday --since /backup/monday")]
    Create {
        /// The new directory.
        directory: PathBuf,
        /// Older backup. Unchanged files are linked instead of copied; it can be deleted
        /// afterwards.
        #[arg(long, value_name = "DIR")]
        since: Option<PathBuf>,
    },
    /// Compare a backup with its checksums. Exits with 1 if it is damaged.
    #[command(after_help = "Example: tercet backup verify /backup/monday")]
    Verify {
        /// Directory of the backup.
        directory: PathBuf,
    },
    /// Print how to restore a backup. New, empty nodes load it when they start.
    #[command(after_help = "Example: tercet backup restore /backup/monday")]
    Restore {
        /// Directory of the backup.
        directory: PathBuf,
    },
}

/// Runs a command.
pub(crate) async fn run(options: &CommonOptions, command: BackupCommand) -> Result<bool, Error> {
    match command {
        BackupCommand::Create { directory, since } => {
            create(options, &directory, since.as_deref()).await?;
            Ok(true)
        }
        BackupCommand::Verify { directory } => verify(options.output, &directory),
        BackupCommand::Restore { directory } => {
            print_restore_steps(options.output, &directory, &Backup::open(&directory)?.manifest);
            Ok(true)
        }
    }
}

/// A URL is a valid relative path, and would become a local folder such as `s3:`.
fn check_new_directory(directory: &Path) -> Result<(), Error> {
    let name = directory.display().to_string();
    if name.contains("://") {
        return Err(Error::InvalidArgument(format!(
            "{name} is a URL; write the backup to a directory, and copy that to the bucket"
        )));
    }
    if directory.exists() {
        return Err(Error::Other(format!("{name} exists; choose a new directory")));
    }
    Ok(())
}

async fn create(
    options: &CommonOptions,
    directory: &Path,
    since: Option<&Path>,
) -> Result<(), Error> {
    let name = directory.display().to_string();
    check_new_directory(directory)?;
    let cluster = options.cluster.nodes().await?;
    let mut progress = Progress::default();
    let older = since.map(|since| OlderBackup::read(since, &mut progress)).transpose()?;
    let (copies, pause) = snapshot::begin_copies(&cluster, older.as_ref(), &progress).await?;
    let store = Store::create(directory, older)?;
    let (store, ShardCounts { queue, app }) = tokio::select! {
        written = write_backup(store, copies, progress) => written?,
        interrupted = interruption() => return Err(interrupted),
    };
    let record = Record::default()
        .with("directory", name.as_str())
        .with_text("queue_shards", queue_shards(queue), queue_shards_text(queue))
        .with("app_shards", app)
        .with_duration("pause_ms", crate::units::millis(pause))
        .with("received_bytes", store.received_bytes)
        .with("linked_bytes", store.linked_bytes);
    options.output.details(&record);
    if app == 0 {
        note("this backup has queue nodes only; to include app nodes, name one with --server");
    }
    Ok(())
}

/// The number of shards that hold queues, as the server's `--shards` counts them. `copies` is the
/// number of shards copied from queue nodes, which includes the directory shard.
const fn queue_shards(copies: usize) -> usize {
    copies.saturating_sub(1)
}

fn queue_shards_text(copies: usize) -> String {
    if copies == 0 {
        return "0".to_owned();
    }
    format!("{} and the directory shard", queue_shards(copies))
}

/// How many shards were copied from each kind of server.
struct ShardCounts {
    queue: usize,
    app: usize,
}

/// Writes all copies, then the manifest.
async fn write_backup(
    mut store: Store,
    copies: Vec<ShardCopy>,
    mut progress: Progress,
) -> Result<(Store, ShardCounts), Error> {
    let mut manifest = Manifest::default();
    for copy in copies {
        let is_queue = copy.kind == NodeKind::Queue;
        let shards = if is_queue { &mut manifest.queue } else { &mut manifest.app };
        shards.push(store.receive(copy, &mut progress).await?);
    }
    let counts = ShardCounts { queue: manifest.queue.len(), app: manifest.app.len() };
    store.finish(manifest)?;
    Ok((store, counts))
}

fn verify(output: Output, directory: &Path) -> Result<bool, Error> {
    let backup = match Backup::open(directory) {
        Ok(backup) => backup,
        Err(error) => {
            let text = error.to_string();
            output
                .result(&text, &Record::default().with("ok", false).with("problem", text.as_str()));
            return Ok(false);
        }
    };
    let (chunks, mut progress) = (backup.chunks(), Progress::default());
    let (mut bytes, mut damaged) = (0, 0);
    for chunk in chunks.values() {
        if let Err(error) = backup.check(chunk) {
            progress.note(&error.to_string());
            damaged += 1;
        }
        bytes += chunk.bytes;
        progress.show(&format!("{bytes} bytes checked"));
    }
    drop(progress);
    let queue = backup.manifest.queue.len();
    let record = Record::default()
        .with("ok", damaged == 0)
        .with_text("queue_shards", queue_shards(queue), queue_shards_text(queue))
        .with("app_shards", backup.manifest.app.len())
        .with("files", chunks.len())
        .with("damaged_files", damaged)
        .with_text("stored_bytes", bytes, format!("{bytes} (identical files are stored once)"));
    output.details(&record);
    Ok(damaged == 0)
}

fn print_restore_steps(output: Output, directory: &Path, manifest: &Manifest) {
    let directory = directory.display();
    let (queue, app) = (queue_shards(manifest.queue.len()), manifest.app.len());
    let app_flag = if app > 0 { " --app" } else { "" };
    let text = format!(
        "Restore this backup ({queue} queue shards, {app} app shards) into a new cluster:
  1. Check it:             tercet backup verify {directory}
  2. Copy it to every node of the new cluster.
  3. Start every node with empty data, the cluster key of the backup's time, and
     TERCET_RESTORE={directory} in its environment.
To rehearse it on this machine:
  mkdir NEW && cp -p cluster.key NEW/
  TERCET_RESTORE={directory} tercet dev up{app_flag} --keys --tls --dir NEW
A local cluster that was started without --keys has no such file; then leave out both flags."
    );
    let record = Record::default()
        .with("directory", directory.to_string())
        .with("queue_shards", queue)
        .with("app_shards", app)
        .with("environment", format!("TERCET_RESTORE={directory}"));
    output.result(&text, &record);
}

impl From<BackupError> for Error {
    fn from(error: BackupError) -> Self {
        Self::Other(error.to_string())
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_backup_needs_a_new_directory_and_not_a_url() {
        for (path, is_valid) in [("no-such/backup", true), ("s3://bucket/x", false), (".", false)] {
            assert_eq!(check_new_directory(Path::new(path)).is_ok(), is_valid, "{path}");
        }
    }

    #[test]
    fn the_directory_shard_is_not_counted_as_a_queue_shard() {
        assert_eq!(queue_shards_text(3), "2 and the directory shard");
        assert_eq!(queue_shards_text(0), "0");
    }
}
