//! The place of a cluster's backups: a prefix in a bucket, or a directory.
//!
//! ```text
//!  backups/N                the manifest of backup N; written last, and only if it does not exist
//!  chunks/N/KEY-ID          a sealed chunk that backup N has stored
//!  reusable-from            a number: the chunks of earlier backups may be damaged, so no new backup uses them
//! ```
//! Invariant: a backup needs only its own chunks, and chunks that the backup before it needs.

use std::fmt;
use std::io;
use std::panic::AssertUnwindSafe;
use std::path::PathBuf;
use std::str::FromStr;
use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use futures::{FutureExt as _, TryFutureExt as _, TryStreamExt as _};
use object_store::local::LocalFileSystem;
use object_store::path::Path;
use object_store::prefix::PrefixStore;
use object_store::{ObjectStore, ObjectStoreExt as _, PutMode, RetryConfig};
use tokio::time::timeout;

use crate::bucket::settings_from_env;
use crate::error::{BackupError, NameError};
use crate::http::Connector;
use crate::limits::{
    MAX_HEADER_BYTES, MAX_OBJECT_BYTES, OPERATION_TIMEOUT, REQUEST_RETRIES, REQUEST_TIMEOUT,
    TRANSFER_RETRY_TIME,
};
use crate::manifest::{Header, decode_header, manifest_path};

/// The file by which a backup of an earlier format is recognised.
const OLD_MANIFEST: &str = "manifest.json";
/// The object with the value of [`Target::reusable_from`].
const REUSABLE_FROM: &str = "reusable-from";
/// The object with the value of [`Target::id`].
const ID: &str = "id";
/// The service of EC2 that is asked for credentials if no variable has them.
const METADATA_HOST: &str = "169.254.169.254";

/// The name of a target: `s3://BUCKET/PREFIX`, or a directory.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Location {
    /// A bucket of S3, or of a service with its API. The `AWS_` variables of the environment
    /// configure it.
    Bucket {
        /// Its name.
        bucket: String,
        /// The beginning of the names of all objects. It may be empty.
        prefix: String,
    },
    /// A directory.
    Directory(PathBuf),
}

impl Location {
    /// Parses the target of a server, which all nodes must reach. Errors: `RelativePath`,
    /// `Settings`, and those of [`Self::from_str`].
    pub fn parse_shared(text: &str) -> Result<Self, NameError> {
        let location: Self = text.parse()?;
        match &location {
            Self::Directory(path) if path.is_relative() => return Err(NameError::RelativePath),
            Self::Directory(_) => {}
            Self::Bucket { .. } => {
                settings_from_env()?;
            }
        }
        Ok(location)
    }
}

impl FromStr for Location {
    type Err = NameError;

    /// Errors: `Malformed`, `Prefix`.
    fn from_str(text: &str) -> Result<Self, NameError> {
        let Some((scheme, rest)) = text.split_once("://") else {
            // A mistyped bucket must not become a local folder.
            let lowercase = text.to_ascii_lowercase();
            if text.is_empty() || lowercase.starts_with("s3:") || lowercase.starts_with("s3//") {
                return Err(NameError::Malformed);
            }
            return Ok(Self::Directory(text.into()));
        };

        let (bucket, prefix) = rest.split_once('/').unwrap_or((rest, ""));
        let is_name =
            bucket.bytes().all(|byte| byte.is_ascii_alphanumeric() || b".-_".contains(&byte));
        if scheme != "s3" || bucket.is_empty() || !is_name {
            return Err(NameError::Malformed);
        }
        Ok(Self::Bucket { bucket: bucket.to_owned(), prefix: Path::parse(prefix)?.into() })
    }
}

impl fmt::Display for Location {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::Bucket { bucket, prefix } if prefix.is_empty() => write!(f, "s3://{bucket}"),
            Self::Bucket { bucket, prefix } => write!(f, "s3://{bucket}/{prefix}"),
            Self::Directory(path) => path.display().fmt(f),
        }
    }
}

/// An open target.
#[derive(Clone, Debug)]
pub struct Target {
    store: Arc<dyn ObjectStore>,
    /// The same store with longer retries; see [`Self::patient`].
    patient_store: Arc<dyn ObjectStore>,
    /// The time for one operation, with its retries.
    timeout: Duration,
    name: Arc<str>,
    /// `None` for a bucket.
    directory: Option<PathBuf>,
}

impl Target {
    /// Opens a target. A directory must exist. A bucket is not contacted yet. Errors: `Target`.
    pub fn open(location: &Location) -> Result<Self, BackupError> {
        Ok(Self {
            store: open_store(location, REQUEST_RETRIES, REQUEST_TIMEOUT)?,
            patient_store: open_store(location, usize::MAX, TRANSFER_RETRY_TIME)?,
            timeout: OPERATION_TIMEOUT,
            name: location.to_string().into(),
            directory: match location {
                Location::Directory(path) => Some(path.clone()),
                Location::Bucket { .. } => None,
            },
        })
    }

    /// The same target, with retries that outlast an outage of minutes, for use during a transfer.
    /// The first requests are retried only briefly, so that a wrong setting shows at once.
    pub(crate) fn patient(&self) -> Self {
        Self {
            store: Arc::clone(&self.patient_store),
            timeout: OPERATION_TIMEOUT + TRANSFER_RETRY_TIME,
            ..self.clone()
        }
    }

    /// As [`Self::open`], but creates a missing directory. Fails with `Target` if that is not
    /// possible.
    pub fn create(location: &Location) -> Result<Self, BackupError> {
        if let Location::Directory(path) = location {
            std::fs::create_dir_all(path).map_err(|error| target_error(location, &error))?;
        }
        Self::open(location)
    }

    /// The numbers of its backups, the oldest first.
    ///
    /// Errors: `Target`; `Invalid` or `OtherFormatVersion` if it is a backup with an earlier
    /// layout.
    pub async fn numbers(&self) -> Result<Vec<u64>, BackupError> {
        let mut numbers = Vec::new();
        match &self.directory {
            Some(directory) => {
                let read = numbers_in_folder(directory.join("backups")).map_err(|error| {
                    object_store::Error::Generic { store: "backup", source: error.into() }
                });
                numbers = self.run("backups", read).await?;
            }
            None => self.list("backups", |path| numbers.extend(number_in(path))).await?,
        }
        if numbers.is_empty() {
            self.check_old_format().await?;
        }

        numbers.sort_unstable();
        Ok(numbers)
    }

    /// The header of a backup. It needs no key, and so it is not verified.
    ///
    /// Errors: `Target`, `Damaged`, `OtherFormatVersion`.
    pub async fn header(&self, number: u64) -> Result<Header, BackupError> {
        let path = manifest_path(number);
        let object = Path::from(path.as_str());
        let read = async {
            let range = self.store.get_range(&object, 0..MAX_HEADER_BYTES).await;
            // A store refuses every range of an empty object. That is damage, not an outage.
            let is_empty = matches!(range, Err(object_store::Error::Generic { .. }))
                && self.store.head(&object).await.is_ok_and(|meta| meta.size == 0);
            if is_empty { Ok(Bytes::new()) } else { range }
        };

        let bytes = self.run(&path, read).await?;
        decode_header(&self.name_of(number), &bytes)
    }

    /// The name by which an operator selects a backup.
    #[must_use]
    pub fn name_of(&self, number: u64) -> String {
        format!("{self}@{number}")
    }

    /// A random number that the first caller stores. So nodes can tell whether they see the same
    /// directory.
    pub(crate) async fn id(&self) -> Result<u64, BackupError> {
        if let Err(BackupError::Damaged { .. }) = self.get(ID).await {
            self.put(ID, rand::random::<u64>().to_string().into_bytes(), PutMode::Create).await?;
        }
        Ok(String::from_utf8_lossy(&self.get(ID).await?).parse().unwrap_or(0))
    }

    /// The lowest number of a backup whose chunks a new backup may use. Returns `None` if the
    /// object with that number is damaged.
    pub(crate) async fn reusable_from(&self) -> Result<Option<u64>, BackupError> {
        match self.get(REUSABLE_FROM).await {
            Ok(bytes) => Ok(String::from_utf8_lossy(&bytes).trim().parse().ok()),
            // It is missing, so no chunk was ever distrusted.
            Err(BackupError::Damaged { .. }) => Ok(Some(0)),
            Err(error) => Err(error),
        }
    }

    pub(crate) async fn set_reusable_from(&self, number: u64) -> Result<(), BackupError> {
        self.put(REUSABLE_FROM, number.to_string().into_bytes(), PutMode::Overwrite).await
    }

    /// Visits the path of each object in a folder and below it.
    pub(crate) async fn list(
        &self,
        folder: &str,
        mut visit: impl FnMut(&str),
    ) -> Result<(), BackupError> {
        let mut objects = self.store.list(Some(&Path::from(folder)));
        while let Some(object) = self.run(folder, objects.try_next()).await? {
            visit(object.location.as_ref());
        }
        Ok(())
    }

    /// Errors: `Damaged` if the object is missing.
    pub(crate) async fn get(&self, path: &str) -> Result<Bytes, BackupError> {
        let read = async {
            let object = self.store.get(&Path::from(path)).await?;
            if object.meta.size > MAX_OBJECT_BYTES {
                let source = "the object is larger than any part of a backup".into();
                return Err(object_store::Error::Generic { store: "backup", source });
            }
            object.bytes().await
        };
        self.run(path, read).await
    }

    /// Errors: `Overtaken` if the object exists, and `mode` forbids that.
    pub(crate) async fn put(
        &self,
        path: &str,
        bytes: Vec<u8>,
        mode: PutMode,
    ) -> Result<(), BackupError> {
        self.run(path, self.store.put_opts(&Path::from(path), bytes.into(), mode.into()))
            .await
            .map(drop)
    }

    /// An object that is missing counts as deleted.
    pub(crate) async fn delete(&self, path: &str) -> Result<(), BackupError> {
        match self.run(path, self.store.delete(&Path::from(path))).await {
            Err(BackupError::Damaged { .. }) => Ok(()),
            result => result,
        }
    }

    pub(crate) fn damaged(&self, path: &str, reason: &str) -> BackupError {
        BackupError::Damaged { object: format!("{self}/{path}"), reason: reason.to_owned() }
    }

    /// Runs an operation on the object at `path`, within its timeout.
    async fn run<T>(
        &self,
        path: &str,
        operation: impl Future<Output = object_store::Result<T>>,
    ) -> Result<T, BackupError> {
        let operation = timeout(self.timeout, AssertUnwindSafe(operation).catch_unwind());
        let reason = match operation.await {
            Ok(Ok(Ok(value))) => return Ok(value),
            Ok(Ok(Err(object_store::Error::NotFound { .. }))) => {
                return Err(self.damaged(path, "it is missing"));
            }
            Ok(Ok(Err(object_store::Error::AlreadyExists { .. }))) => {
                return Err(BackupError::Overtaken(self.to_string()));
            }
            Ok(Ok(Err(error))) if lacks_credentials(&error) => {
                format!("{error}; outside EC2, set AWS_ACCESS_KEY_ID and AWS_SECRET_ACCESS_KEY")
            }
            Ok(Ok(Err(error))) => error.to_string(),
            Ok(Err(_panic)) => "the request cannot be built; check the AWS_ variables".to_owned(),
            Err(_elapsed) => format!("no answer about {path} within {} s", self.timeout.as_secs()),
        };

        Err(BackupError::Target { target: self.to_string(), reason })
    }

    /// Fails if the target has the earlier layout, in which each backup had a directory of its own.
    async fn check_old_format(&self) -> Result<(), BackupError> {
        let text = match self.get(OLD_MANIFEST).await {
            Err(BackupError::Damaged { .. }) => return Ok(()),
            result => result?,
        };

        let manifest: serde_json::Value = serde_json::from_slice(&text).unwrap_or_default();
        let version =
            manifest["format"].as_str().and_then(|text| text.strip_prefix("tercet-backup-"));
        match version.and_then(|version| version.parse().ok()) {
            Some(tercet_admin::FORMAT_VERSION) => Err(BackupError::Invalid(format!(
                "the backup {self} has an earlier layout: use the build that wrote it"
            ))),
            Some(found) => Err(BackupError::OtherFormatVersion { name: self.to_string(), found }),
            None => Ok(()),
        }
    }
}

fn open_store(
    location: &Location,
    max_retries: usize,
    retry_timeout: Duration,
) -> Result<Arc<dyn ObjectStore>, BackupError> {
    match location {
        Location::Bucket { bucket, prefix } => {
            let retries = RetryConfig { max_retries, retry_timeout, ..RetryConfig::default() };
            let store = settings_from_env()
                .map_err(|error| target_error(location, &error))?
                .with_bucket_name(bucket)
                .with_retry(retries)
                .with_http_connector(Connector)
                .build()
                .map_err(|error| target_error(location, &error))?;

            let prefix = Path::parse(prefix).map_err(|error| target_error(location, &error))?;
            Ok(Arc::new(PrefixStore::new(store, prefix)))
        }
        Location::Directory(path) => {
            std::fs::read_dir(path).map_err(|error| target_error(location, &error))?;
            let store = LocalFileSystem::new_with_prefix(path)
                .map_err(|error| target_error(location, &error))?;
            Ok(Arc::new(store.with_fsync(true).with_automatic_cleanup(true)))
        }
    }
}

fn target_error(location: &Location, cause: &dyn fmt::Display) -> BackupError {
    BackupError::Target { target: location.to_string(), reason: cause.to_string() }
}

impl fmt::Display for Target {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(&self.name)
    }
}

/// The numbers of the manifests in a local folder.
///
/// The listing of `object_store` silently omits a file whose metadata cannot be read. A restore
/// would then take an older backup for the latest, and a sweep would delete chunks that are needed.
async fn numbers_in_folder(folder: PathBuf) -> io::Result<Vec<u64>> {
    let mut entries = match tokio::fs::read_dir(folder).await {
        Err(error) if error.kind() == io::ErrorKind::NotFound => return Ok(Vec::new()),
        entries => entries?,
    };

    let mut numbers = Vec::new();
    while let Some(entry) = entries.next_entry().await? {
        if let Ok(number) = entry.file_name().to_string_lossy().parse::<u64>() {
            numbers.push(number);
        }
    }
    Ok(numbers)
}

/// The number of the backup that has written the object at `path`.
pub(crate) fn number_in(path: &str) -> Option<u64> {
    path.split('/').nth(1)?.parse().ok()
}

/// Whether a request has failed while it asked EC2 for credentials. `object_store` has no kind of
/// error for that, and only its text names the host.
fn lacks_credentials(error: &object_store::Error) -> bool {
    error.to_string().contains(METADATA_HOST)
}
