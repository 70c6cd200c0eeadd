//! [`ApiService`] implements all gRPC services, each in its own module. The server listens before
//! the node's services have started, so every call gets the [`App`] through [`ApiService::app`].

use std::sync::Arc;

use tercet_proto::outcome::{Hint, not_applied};
use tonic::Status;

use crate::app::{App, AppCell};

#[derive(Clone)]
pub(crate) struct ApiService {
    app_cell: AppCell,
}

impl ApiService {
    pub(crate) const fn new(app_cell: AppCell) -> Self {
        Self { app_cell }
    }

    /// The node's services. Errors: "not applied" while the node is starting.
    pub(in crate::api) fn app(&self) -> Result<&Arc<App>, Status> {
        self.app_cell.get().ok_or_else(|| not_applied("the node is starting", Hint::default()))
    }
}
