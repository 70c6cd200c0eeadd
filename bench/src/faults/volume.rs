//! A file system of its own for the data of a node, so that its disk can hang or fill up without
//! harm to anything else: an ext4 image in the cluster's directory, mounted through a loop device.

use std::fs::{self, File};
use std::os::unix::fs::MetadataExt as _;
use std::os::unix::process::CommandExt as _;
use std::path::{Path, PathBuf};
use std::process::{Command, Stdio};
use std::sync::mpsc::{self, RecvTimeoutError};
use std::time::{Duration, Instant};

use rustix::fs::{FallocateFlags, fallocate, statvfs};
use tercet_cli::cluster_dir::ClusterDir;
use tercet_cli::error::Error;
use tokio::io::AsyncReadExt as _;
use tokio::process::Child;
use tokio::task::{JoinHandle, spawn_blocking};
use tokio::time::sleep;

use crate::limits::POLL_INTERVAL;

/// The file that takes the free space of a volume.
pub(crate) const FILLER: &str = "filler";
const BLOCK_BYTES: u64 = 4096;
/// A disk is filled again at this interval, to take the space that the node frees.
const REFILL_INTERVAL: Duration = Duration::from_millis(250);
/// A node that has just run out of space has this long to exit.
const EXIT_WAIT: Duration = Duration::from_secs(1);
/// A process that has just exited may keep its file system busy for this long.
const UNMOUNT_TIMEOUT: Duration = Duration::from_secs(20);
/// Freezes the file system `$0` until stdin is closed. That also happens if this process is killed.
const FREEZE_SCRIPT: &str =
    r#"fsfreeze -f "$0" && { trap '' PIPE; echo; read _; fsfreeze -u "$0"; }"#;

/// The volume of a node. It need not exist.
#[derive(Clone, Debug)]
pub(crate) struct NodeVolume {
    image: PathBuf,
    mount_point: PathBuf,
}

/// A volume that accepts no writes until this is dropped.
#[derive(Debug)]
pub(super) struct FrozenVolume {
    script: Child,
}

/// A volume that is kept full until this is dropped.
#[derive(Debug)]
pub(super) struct FullVolume {
    /// Dropping this ends the task.
    keep_filling: mpsc::Sender<()>,
    task: JoinHandle<Result<(), Error>>,
}

impl NodeVolume {
    pub(crate) fn of(directory: &ClusterDir, node: &str) -> Self {
        let mount_point = directory.data(node);
        Self { image: mount_point.with_extension("disk"), mount_point }
    }

    /// Makes an empty file system and mounts it. The image takes only the space that is written.
    pub(crate) fn create(&self, mib: u64) -> Result<(), Error> {
        let Self { image, mount_point } = self;
        File::create_new(image)
            .and_then(|file| file.set_len(mib << 20))
            .map_err(Error::on(image))?;
        fs::create_dir(mount_point).map_err(Error::on(mount_point))?;
        run("mkfs.ext4 -q -F -m 0 -E lazy_itable_init=0,lazy_journal_init=0", &[image])?;
        self.mount()?;
        let lost_and_found = mount_point.join("lost+found");
        fs::remove_dir(&lost_and_found).map_err(Error::on(&lost_and_found))
    }

    /// Mounts the image. After a power failure, this replays the file system's journal.
    pub(super) fn mount(&self) -> Result<(), Error> {
        run("mount -o loop,noatime", &[&self.image, &self.mount_point])
    }

    /// Fails unless the volume is mounted. Otherwise a fault would hit the file system around it.
    fn require_mounted(&self) -> Result<(), Error> {
        let device =
            |path: &Path| fs::metadata(path).map(|file| file.dev()).map_err(Error::on(path));
        if device(&self.image)? == device(&self.mount_point)? {
            return Err(Error::Other(format!("{} is not mounted", self.mount_point.display())));
        }
        Ok(())
    }

    /// Makes every write hang.
    pub(super) async fn freeze(&self) -> Result<FrozenVolume, Error> {
        self.require_mounted()?;
        let mut command = tokio::process::Command::new("sh");
        command.args(["-c", FREEZE_SCRIPT]).arg(&self.mount_point).process_group(0);
        let script = command.stdin(Stdio::piped()).stdout(Stdio::piped()).spawn();
        let mut script = script.map_err(Error::on(Path::new("sh")))?;
        let is_frozen = match script.stdout.take() {
            Some(mut stdout) => stdout.read_u8().await.is_ok(),
            None => false,
        };
        let failed = || Error::Other(format!("fsfreeze of {} failed", self.mount_point.display()));
        is_frozen.then_some(FrozenVolume { script }).ok_or_else(failed)
    }

    /// Takes all free space but `left_bytes`, again and again.
    pub(super) fn keep_full(self, left_bytes: u64) -> Result<FullVolume, Error> {
        self.require_mounted()?;
        let (keep_filling, stopped) = mpsc::channel();
        let task = spawn_blocking(move || {
            let mut filled = self.fill(left_bytes);
            while filled.is_ok()
                && stopped.recv_timeout(REFILL_INTERVAL) == Err(RecvTimeoutError::Timeout)
            {
                filled = self.fill(left_bytes);
            }
            filled.and(self.free())
        });
        Ok(FullVolume { keep_filling, task })
    }

    fn fill(&self, left_bytes: u64) -> Result<(), Error> {
        self.require_mounted()?;
        let path = self.mount_point.join(FILLER);
        let fill = || -> std::io::Result<()> {
            let filler = File::options().create(true).append(true).open(&path)?;
            let space = statvfs(&self.mount_point)?;
            let mut wanted = (space.f_bavail * space.f_frsize).saturating_sub(left_bytes);
            // The node writes meanwhile, and the file's own metadata needs space too.
            let mut step = wanted;
            while step >= BLOCK_BYTES {
                match fallocate(&filler, FallocateFlags::empty(), filler.metadata()?.len(), step) {
                    Ok(()) => wanted -= step,
                    Err(rustix::io::Errno::NOSPC) => step /= 2,
                    Err(errno) => return Err(errno.into()),
                }
                step = step.min(wanted);
            }
            Ok(())
        };
        match fill() {
            Err(error) if error.kind() == std::io::ErrorKind::StorageFull => Ok(()),
            result => result.map_err(Error::on(&path)),
        }
    }

    /// Frees the space that [`Self::fill`] took.
    fn free(&self) -> Result<(), Error> {
        let path = self.mount_point.join(FILLER);
        if path.exists() { fs::remove_file(&path).map_err(Error::on(&path)) } else { Ok(()) }
    }

    /// Thaws the volume if it is frozen.
    pub(crate) fn thaw(&self) {
        if self.require_mounted().is_ok() {
            // This fails if it is not frozen.
            let _ = run("fsfreeze -u", &[&self.mount_point]);
        }
    }

    /// Unmounts the volume if it is mounted. One that stays busy is detached, and that is an error:
    /// its image is still in use, and must not be mounted again.
    pub(crate) fn unmount(&self) -> Result<(), Error> {
        let deadline = Instant::now() + UNMOUNT_TIMEOUT;
        while self.require_mounted().is_ok() {
            match run("umount", &[&self.mount_point]) {
                Ok(()) => return self.detach_elsewhere(),
                Err(_) if Instant::now() < deadline => std::thread::sleep(POLL_INTERVAL),
                Err(error) => return run("umount --lazy", &[&self.mount_point]).and(Err(error)),
            }
        }
        Ok(())
    }

    /// A mount namespace that was made meanwhile has a copy of the mount. The next mount would
    /// share that file system, even after its power failure. Removing the mount point ends all
    /// copies.
    fn detach_elsewhere(&self) -> Result<(), Error> {
        let path = &self.mount_point;
        fs::remove_dir(path).and_then(|()| fs::create_dir(path)).map_err(Error::on(path))
    }
}

impl FullVolume {
    /// Returns when the volume has its space again.
    pub(super) async fn free(self) -> Result<(), Error> {
        drop(self.keep_filling);
        self.task.await.map_err(Error::call("fill a disk"))??;
        sleep(EXIT_WAIT).await;
        Ok(())
    }
}

impl FrozenVolume {
    /// Returns when the volume accepts writes again.
    pub(super) async fn thaw(mut self) -> Result<(), Error> {
        // Waiting closes the script's stdin.
        let status = self.script.wait().await.map_err(Error::on(Path::new("sh")))?;
        if status.success() { Ok(()) } else { Err(Error::Other(format!("fsfreeze -u: {status}"))) }
    }
}

/// Runs a command to its end. It blocks and has its own process group, so that an interrupt cannot
/// leave it half done.
fn run(line: &str, paths: &[&Path]) -> Result<(), Error> {
    let mut words = line.split(' ');
    let program = words.next().unwrap_or_default();
    let output = Command::new(program).args(words).args(paths).process_group(0).output();
    let output = output.map_err(Error::on(Path::new(program)))?;
    if output.status.success() {
        return Ok(());
    }
    Err(Error::call(line)(String::from_utf8_lossy(&output.stderr).trim()))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[tokio::test]
    async fn volume_that_is_not_mounted_is_neither_frozen_nor_filled() {
        let parent = tempfile::tempdir().expect("a temporary directory");
        let volume = NodeVolume::of(&ClusterDir::create(parent.path()).expect("a directory"), "1");
        File::create(&volume.image).expect("an image");
        fs::create_dir(&volume.mount_point).expect("a mount point");
        // The other calls would harm this machine if the guard were wrong.
        volume.require_mounted().expect_err("it is not mounted");
        assert!(volume.freeze().await.is_err() && volume.clone().keep_full(u64::MAX).is_err());
        assert!(volume.unmount().is_ok());
    }
}
