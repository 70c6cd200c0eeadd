//! The key under which the messages in a backup are encrypted.

use std::path::PathBuf;

use tercet_backup::{LOCAL_KEY, read_key_file};

use crate::error::Error;

#[derive(Debug, clap::Args)]
pub(super) struct ClusterKeyOption {
    /// File with the cluster key of the backup's time, if that is not the backup key.
    #[arg(long, env = "TERCET_CLUSTER_KEY", value_name = "FILE")]
    cluster_key: Option<PathBuf>,
}

impl ClusterKeyOption {
    /// Reads the keys of the named file, or else those of `default`.
    pub(super) fn read(self, default: Option<PathBuf>) -> Result<Vec<String>, Error> {
        match self.cluster_key.or(default) {
            Some(file) => Ok(read_key_file(&file)?),
            None => Ok(vec![LOCAL_KEY.to_owned()]),
        }
    }
}
