//! Deletes old backups, and the chunks that only they need. It takes no lock.
//!
//! Backups expire oldest first, and never the newest. A backup needs only its own chunks and those
//! that the one before it needs. So if the oldest backup does not need a chunk from before it, then
//! no later backup does, and none that is being written.

use std::collections::BTreeSet;
use std::time::Duration;

use futures::{StreamExt as _, TryStreamExt as _};

use crate::error::BackupError;
use crate::key::BackupKeys;
use crate::limits::{CONCURRENT_CHUNKS, MAX_EXPIRED_AT_ONCE};
use crate::manifest::{BackupShard, Chunk, Header, manifest_path};
use crate::reader::Backup;
use crate::target::{Target, number_in};

impl Target {
    /// Deletes the backups that are at least `keep` older than `newest`, and returns how many it
    /// has deleted. The most recent of those old backups is kept, so that the last backup before a
    /// long outage survives the outage.
    ///
    /// Errors: `Target`, if a request to the target fails.
    pub async fn expire(&self, newest: &Header, keep: Duration) -> Result<usize, BackupError> {
        let keep_ms = u64::try_from(keep.as_millis()).unwrap_or(u64::MAX);
        let cutoff_ms = newest.time_ms.saturating_sub(keep_ms);
        let mut numbers = self.numbers().await?;
        numbers.retain(|number| *number <= newest.number);

        let mut expired = 0;
        for (position, number) in numbers.iter().enumerate().skip(1).take(MAX_EXPIRED_AT_ONCE) {
            match self.header(*number).await {
                Ok(header) if header.time_ms <= cutoff_ms => expired = position,
                // Its time is in the future, so the clock was wrong. It is deleted when a later
                // backup expires.
                Ok(header) if header.time_ms > newest.time_ms => {}
                Ok(_) => break,
                Err(error @ BackupError::Target { .. }) => return Err(error),
                // Its header cannot be read. It is deleted when a later backup expires.
                Err(_) => {}
            }
        }

        for number in &numbers[..expired] {
            self.delete(&manifest_path(*number)).await?;
        }
        Ok(expired)
    }

    /// Deletes the chunks that only expired backups needed, and returns how many it has deleted.
    ///
    /// Errors: `Target`, if a request to the target fails.
    pub async fn sweep(&self, keys: &BackupKeys) -> Result<usize, BackupError> {
        let Some(oldest) = self.numbers().await?.first().copied() else { return Ok(0) };
        let backup = match Backup::read(self, oldest, keys).await {
            Ok(backup) => backup,
            Err(error @ BackupError::Target { .. }) => return Err(error),
            Err(error) => {
                tracing::info!(%error, "no chunks are deleted until the oldest backup has expired");
                return Ok(0);
            }
        };

        let needed: BTreeSet<String> =
            backup.shards.iter().flat_map(BackupShard::chunks).map(Chunk::path).collect();
        let mut unneeded = Vec::new();
        self.list("chunks", |path| {
            if number_in(path).is_some_and(|number| number <= oldest) && !needed.contains(path) {
                unneeded.push(path.to_owned());
            }
        })
        .await?;

        let count = unneeded.len();
        let deletions =
            futures::stream::iter(unneeded).map(|path| async move { self.delete(&path).await });
        deletions.buffer_unordered(CONCURRENT_CHUNKS).try_collect::<()>().await?;
        Ok(count)
    }

    /// Returns how many chunks of the backup `newest` are missing. If any is, the next backup is
    /// full, because it would need that chunk too.
    pub(crate) async fn check_chunks(
        &self,
        newest: u64,
        keys: &BackupKeys,
    ) -> Result<usize, BackupError> {
        let backup = Backup::read(self, newest, keys).await?;
        let copied = backup.shards.iter().filter(|shard| !shard.is_behind);
        let mut missing: BTreeSet<String> =
            copied.flat_map(BackupShard::chunks).map(Chunk::path).collect();
        self.list("chunks", |path| {
            missing.remove(path);
        })
        .await?;

        if !missing.is_empty() {
            self.set_reusable_from(newest + 1).await?;
        }
        Ok(missing.len())
    }
}
