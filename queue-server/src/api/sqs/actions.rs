//! Dispatches the 23 actions of SQS, and checks the permission that each needs. The actions are
//! methods of [`SqsCall`] in the other files of this folder. This file has the helpers that they
//! share.

use std::time::Duration;

use futures::FutureExt as _;
use serde_json::Value;
use tercet_proto::queue::v1::QueueAttributes;
use tercet_queue_core::{Permission, is_queue_name};
use tokio::time::timeout;

use super::errors::{SqsError, SqsErrorKind, SqsResult};
use super::ids::{ACCOUNT, arn};
use super::request::SqsParams;
use crate::service::{
    Caller, QueueService, RequiredPermission, ServiceError, ServiceOperation, ServiceResult,
};

/// Timeout of a call to the service, excluding a long poll. SDKs wait 30 s or more.
pub(super) const CALL_TIMEOUT: Duration = Duration::from_secs(10);

/// An authenticated call.
pub(super) struct SqsCall<'a> {
    pub(super) service: &'a QueueService,
    pub(super) caller: &'a Caller,
    pub(super) action: &'a str,
    pub(super) params: SqsParams<'a>,
    /// Scheme, host and port as the caller sees them.
    pub(super) endpoint: &'a str,
    pub(super) region: &'a str,
    /// The queue in the path of the request.
    pub(super) path_queue: Option<&'a str>,
    /// The value of the header `X-Amzn-Trace-Id`, or empty.
    pub(super) trace_header: &'a str,
    /// A key that is the same for all retries of this call. It is empty if the client sent no
    /// invocation id.
    pub(super) idempotency_key: &'a str,
}

/// Defines the dispatch for actions on a queue URL. A line reads `action: permission, method`.
macro_rules! queue_actions {
    ($($action:literal: $permission:expr, $method:ident;)*) => {
        impl SqsCall<'_> {
            pub(super) fn is_queue_action(action: &str) -> bool {
                matches!(action, $($action)|*)
            }

            async fn run_on_queue(&self, action: &str, queue: &str) -> SqsResult<Value> {
                match action {
                    $($action => {
                        self.authorize($permission, queue)?;
                        self.$method(queue).await
                    })*
                    _ => Err(SqsError::invalid_action(action)),
                }
            }
        }
    };
}

queue_actions! {
    "SendMessage": Permission::Send, send_message;
    "SendMessageBatch": Permission::Send, send_message_batch;
    "ReceiveMessage": Permission::Receive, receive_message;
    "DeleteMessage": Permission::Receive, delete_message;
    "DeleteMessageBatch": Permission::Receive, delete_message_batch;
    "ChangeMessageVisibility": Permission::Receive, change_visibility;
    "ChangeMessageVisibilityBatch": Permission::Receive, change_visibility_batch;
    "GetQueueAttributes": Permission::Read, get_queue_attributes;
    "ListQueueTags": Permission::Read, list_queue_tags;
    "ListDeadLetterSourceQueues": Permission::Read, list_dead_letter_sources;
    "SetQueueAttributes": Permission::Manage, set_queue_attributes;
    "PurgeQueue": Permission::Manage, purge_queue;
    "DeleteQueue": Permission::Manage, delete_queue;
    "TagQueue": Permission::Manage, tag_queue;
    "UntagQueue": Permission::Manage, untag_queue;
    "AddPermission": Permission::Manage, add_permission;
    "RemovePermission": Permission::Manage, remove_permission;
}

impl SqsCall<'_> {
    pub(super) async fn run(&self) -> SqsResult<Value> {
        let action = self.action;
        match action {
            "CreateQueue" if self.path_queue.is_none() => self.create_queue().await,
            "ListQueues" if self.path_queue.is_none() => self.list_queues().await,
            "GetQueueUrl" => self.get_queue_url().await,
            "StartMessageMoveTask" => self.start_move_task().await,
            "ListMessageMoveTasks" => self.list_move_tasks().await,
            "CancelMessageMoveTask" => self.cancel_move_task().await,
            _ if Self::is_queue_action(action) => {
                let queue = self.queue_name()?;
                let result = self.run_on_queue(action, queue).await;
                // A missing queue takes precedence over invalid parameters. It is looked up only
                // after a failure, which saves valid calls a round trip.
                if result.as_ref().is_err_and(is_parameter_error) {
                    self.read_attributes(queue).await?;
                }
                result
            }
            _ => Err(SqsError::invalid_action(action)),
        }
    }

    /// The name of the queue: the last segment of `QueueUrl` or, without that parameter, of the
    /// request's path. The host and the account in the URL are ignored.
    fn queue_name(&self) -> SqsResult<&str> {
        let url = self.params.non_empty("QueueUrl")?.or(self.path_queue);
        let url = url.ok_or_else(|| SqsError::missing("QueueUrl"))?;
        let name = url.trim_end_matches('/').rsplit(['/', ':']).next();
        name.filter(|name| is_queue_name(name)).ok_or_else(SqsError::no_queue)
    }

    pub(super) fn queue_url(&self, queue: &str) -> String {
        format!("{}/{ACCOUNT}/{queue}", self.endpoint)
    }

    pub(super) fn queue_arn(&self, queue: &str) -> String {
        arn("sqs", self.region, queue)
    }

    /// Checks that the caller has `permission` on the queue or topic `name`.
    pub(super) fn authorize(&self, permission: Permission, name: &str) -> SqsResult<()> {
        let authorized =
            self.caller.authorize(self.action, &RequiredPermission::one(permission, name));
        authorized.map_err(|error| match SqsError::from(error) {
            SqsError { kind: kind @ SqsErrorKind::AccessDenied, .. } => kind.because(format!(
                "Access to the resource {name} is denied. The key pair {} needs the {} permission on \
                 it; see: tercet key grant",
                self.caller.name(),
                format!("{permission:?}").to_lowercase(),
            )),
            other => other,
        })
    }

    /// Calls the service with the caller's permissions.
    pub(super) async fn call<O: ServiceOperation>(&self, request: O) -> ServiceResult<O::Reply> {
        with_timeout(CALL_TIMEOUT, self.service.call(self.caller, request)).await
    }

    /// Reads the attributes of a queue. It checks no permission.
    pub(super) async fn read_attributes(&self, queue: &str) -> SqsResult<QueueAttributes> {
        Ok(with_timeout(CALL_TIMEOUT, self.service.queue_attributes(queue).boxed()).await?)
    }
}

pub(super) async fn with_timeout<T>(
    limit: Duration,
    call: impl Future<Output = ServiceResult<T>>,
) -> ServiceResult<T> {
    let timed_out =
        |_| Err(ServiceError::unknown("the leader of the queue did not respond in time"));
    timeout(limit, call).await.unwrap_or_else(timed_out)
}

fn is_parameter_error(error: &SqsError) -> bool {
    error.kind.status() == axum::http::StatusCode::BAD_REQUEST
        && error.kind != SqsErrorKind::QueueDoesNotExist
}

/// Whether `text` can be the id of a batch entry or the label of a permission.
pub(super) fn is_label(text: &str) -> bool {
    let is_allowed = |byte: u8| byte.is_ascii_alphanumeric() || b"-_".contains(&byte);
    (1..=80).contains(&text.len()) && text.bytes().all(is_allowed)
}
