//! [`ApiService`] implements all gRPC services, each in its own module. The server listens before
//! the node's services have started, so every call gets the [`App`] through [`ApiService::app`].

use std::sync::Arc;

use tercet_replica::RaftNode;
use tonic::Status;

use super::convert::app_status;
use crate::api::health::OpenedCell;
use crate::app::{App, AppCell, started};

#[derive(Clone)]
pub(super) struct ApiService {
    app_cell: AppCell,
    pub(super) opened: OpenedCell,
    /// The fingerprints of the keys of `--backup-key`.
    pub(super) backup_keys: Arc<[String]>,
}

impl ApiService {
    pub(super) fn new(app_cell: AppCell) -> Self {
        Self { app_cell, opened: OpenedCell::default(), backup_keys: Arc::default() }
    }

    /// Lets the service report the status of a node whose services have not started yet.
    pub(super) fn with_status_of(self, opened: OpenedCell) -> Self {
        Self { opened, ..self }
    }

    /// Lets the status list the keys with which the node can restore a backup.
    pub(super) fn with_backup_keys(self, keys: &tercet_backup::BackupKeys) -> Self {
        Self { backup_keys: keys.fingerprints().into(), ..self }
    }

    /// The node's services. Errors: "not applied" while the node is starting.
    pub(super) fn app(&self) -> Result<&Arc<App>, Status> {
        started(&self.app_cell).map_err(app_status)
    }

    /// The node's replicas. They are open before its services start, which may need a recovery of
    /// the directory. Errors: as [`Self::app`].
    pub(super) fn replica(&self) -> Result<&Arc<RaftNode>, Status> {
        match self.opened.get() {
            Some(node) => Ok(&node.replica),
            None => Ok(&self.app()?.replica),
        }
    }
}
