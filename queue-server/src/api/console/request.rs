//! The context of the console's handlers. [`Console`] is the state that all requests share, and
//! [`ConsoleRequest`] adds the authenticated caller of one request.

use std::ops::Deref;
use std::sync::Arc;
use std::time::Instant;

use axum::{Extension, Json};
use serde_json::Value;
use tercet_proto::credentials::Credentials;
use tercet_queue_directory::Permission;
use tokio::sync::Mutex;
use tokio::time::timeout;

use super::access::AccessControl;
use super::error::ConsoleError;
use super::limits::{CALL_TIMEOUT, MAX_REQUEST_BYTES};
use super::peers::NodeConnections;
use crate::api::http::BodyBuffers;
use crate::config::Config;
use crate::service::{Caller, KeyRing, QueueService, ServiceError, ServiceOperation};

/// The extractor that gives a handler its authenticated request.
pub(super) type Authenticated = Extension<Arc<ConsoleRequest>>;
/// The result of a handler.
pub(super) type JsonResult = Result<Json<Value>, ConsoleError>;

/// The state that all requests share.
pub(crate) struct Console {
    pub(super) service: QueueService,
    pub(super) access: AccessControl,
    pub(super) buffers: BodyBuffers,
    pub(super) connections: NodeConnections,
    /// Whether the node is `tercet dev`.
    pub(super) is_test_server: bool,
    pub(super) cluster_name: Option<String>,
    /// See [`Config::public_url`].
    pub(super) public_url: Option<String>,
    /// The cached response of `/console/api/cluster`, and when it was computed.
    pub(super) snapshot: Mutex<Option<(Instant, Value)>>,
    /// Held while an audit runs. Only one may run at a time, because it reads every row.
    pub(super) audit: Mutex<()>,
}

/// An authenticated request.
pub(super) struct ConsoleRequest {
    pub(super) console: Arc<Console>,
    pub(super) caller: Caller,
    /// Passed on in calls to other nodes.
    pub(super) credentials: Option<Credentials>,
}

impl Deref for ConsoleRequest {
    type Target = Console;

    fn deref(&self) -> &Console {
        &self.console
    }
}

impl Console {
    pub(crate) fn new(service: QueueService, keys: Arc<KeyRing>, config: &Config) -> Self {
        let is_loopback = config.http.ip().is_loopback();
        let is_keyless_loopback = is_loopback && config.keyless && config.operator_key.is_none();
        let listeners = service.node().tls_listeners();
        let is_encrypted = is_loopback || config.is_dev || !listeners.http.is_plain();
        let connections = NodeConnections::new(listeners.identity.connector());

        Self {
            access: AccessControl::new(is_keyless_loopback, is_encrypted, keys),
            service,
            buffers: BodyBuffers::new(MAX_REQUEST_BYTES),
            connections,
            is_test_server: config.is_dev,
            cluster_name: config.cluster_name.clone(),
            public_url: config.public_url.clone(),
            snapshot: Mutex::default(),
            audit: Mutex::default(),
        }
    }
}

impl ConsoleRequest {
    /// The caller as the page shows it.
    pub(super) fn caller_json(&self) -> Value {
        let pair = self.caller.with_pair(|pair| (pair.id.clone(), pair.name.clone()));
        let (id, name) = pair.ok().flatten().unwrap_or_default();
        let name = match self.caller.session() {
            Some(session) => session.subject.clone(),
            None => name,
        };

        let is_admin = self.caller.may(Permission::Manage, "");
        serde_json::json!({"id": id, "name": name, "is_admin": is_admin})
    }

    /// Calls the service with the caller's permissions. After a timeout the outcome is unknown.
    pub(super) async fn call<O: ServiceOperation>(
        &self,
        operation: O,
    ) -> Result<O::Reply, ConsoleError> {
        let reply = timeout(CALL_TIMEOUT, self.service.call(&self.caller, operation)).await;
        let reply = reply.map_err(|_| ServiceError::unknown("the call timed out"))?;
        Ok(reply?)
    }
}
