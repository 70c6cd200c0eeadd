//! Dispatches the 23 actions of SQS, and checks the permission that each needs. The actions are
//! methods of [`SqsCall`] in the other files of this folder, beside the types of their parameters
//! and results. This file has the helpers that they share.

use std::time::Duration;

use axum::http::request::Parts;
use axum::http::uri::Authority;
use base64::Engine as _;
use base64::prelude::BASE64_STANDARD_NO_PAD;
use futures::FutureExt as _;
use futures::future::BoxFuture;
use serde::Serialize;
use sha2::{Digest as _, Sha256};
use tercet_proto::queue::v1::QueueAttributes;
use tercet_queue_core::{NameKind, is_queue_name};
use tercet_queue_directory::Permission;
use tokio::time::timeout;

use super::batch::Batch;
use super::chaos::Chaos;
use super::errors::{SqsError, SqsErrorKind, SqsResult};
use super::ids::queue_in_arn;
use super::params::QueueOnly;
use super::policy::PermissionParams;
use super::queue_attributes::{GetAttributesParams, SetAttributesParams};
use super::queues::ListParams;
use super::receive::ReceiveParams;
use super::request::EncodedParams;
use super::response::{EncodedResponse, SqsProtocol};
use super::send::SendParams;
use super::settle::SettleParams;
use super::signature::{BodyHash, forwarded, header};
use super::tags::TagParams;
use crate::service::{
    self, Caller, ExpectedRefusal, QueueService, RequiredPermission, ServiceError,
    ServiceOperation, ServiceResult,
};

use crate::sns::{ACCOUNT, arn};

/// Timeout of a call to the service, excluding a long poll. SDKs wait 30 s or more.
pub(super) const CALL_TIMEOUT: Duration = Duration::from_secs(10);

/// An authenticated call.
pub(super) struct SqsCall<'a> {
    pub(super) service: &'a QueueService,
    pub(super) caller: &'a Caller,
    pub(super) action: &'a str,
    pub(super) protocol: SqsProtocol,
    pub(super) request_id: &'a str,
    pub(super) parts: &'a Parts,
    pub(super) body_hash: &'a BodyHash,
    /// Whether the HTTP address uses TLS.
    pub(super) has_tls: bool,
    pub(super) region: &'a str,
    /// The key id in the signature. A server that accepts any key has not checked it.
    pub(super) key_id: &'a str,
    pub(super) chaos: Option<&'a Chaos>,
    /// How long the call has waited for admission.
    pub(super) throttled_for: Duration,
    /// How many times `tercet dev` was reset before the call began. It is always 0 on a real node.
    pub(super) earlier_resets: u64,
}

/// A running action. Each has a box of its own size, so the frequent ones use little memory.
pub(super) type ActionFuture<'a> = BoxFuture<'a, SqsResult<EncodedResponse>>;

/// Starts the action `$method` of a call, with the parameters that the method declares.
///
/// The second form is for an action on a queue URL. It also names the type of the parameters, and
/// the permission that the action needs on the queue.
macro_rules! action {
    ($call:ident.$method:ident($params:ident)) => {
        Box::pin(async move { Ok($call.encode(&$call.$method($params.decode()?).await?)) })
    };
    ($call:ident.$method:ident($params:ident: $type:ty), $permission:expr) => {
        Box::pin(async move {
            let mut params: $type = $params.decode()?;
            let url = params.queue_url.take();
            let queue = $call.queue_name(url.as_deref())?;
            $call.authorize($permission, queue).await?;

            if $call.earlier_resets > 0 {
                $call.service.restore_after_reset(queue).await?;
            }

            let error = match $call.$method(queue, params).await {
                Ok(result) => return Ok($call.encode(&result)),
                Err(error) => error,
            };
            Err($call.prefer_missing_queue(queue, error).boxed().await)
        })
    };
}
pub(super) use action;

impl SqsCall<'_> {
    #[rustfmt::skip]
    pub(super) fn run(&self, params: EncodedParams) -> SqsResult<ActionFuture<'_>> {
        use Permission::{Manage, Read, Receive, Send};
        let has_queue_path = || queue_in_path(self.parts.uri.path()).is_some();

        Ok(match self.action {
            "SendMessage" => action!(self.send_message(params: SendParams), Send),
            "SendMessageBatch" => action!(self.send_message_batch(params: Batch<_>), Send),
            "ReceiveMessage" => action!(self.receive_message(params: ReceiveParams), Receive),
            "DeleteMessage" => action!(self.delete_message(params: SettleParams), Receive),
            "DeleteMessageBatch" => action!(self.delete_message_batch(params: Batch<_>), Receive),
            "ChangeMessageVisibility" => action!(self.change_visibility(params: SettleParams), Receive),
            "ChangeMessageVisibilityBatch" => action!(self.change_visibility_batch(params: Batch<_>), Receive),
            "GetQueueAttributes" => action!(self.get_queue_attributes(params: GetAttributesParams), Read),
            "ListQueueTags" => action!(self.list_queue_tags(params: QueueOnly), Read),
            "ListDeadLetterSourceQueues" => action!(self.list_dead_letter_sources(params: ListParams), Read),
            "SetQueueAttributes" => action!(self.set_queue_attributes(params: SetAttributesParams), Manage),
            "PurgeQueue" => action!(self.purge_queue(params: QueueOnly), Manage),
            "DeleteQueue" => action!(self.delete_queue(params: QueueOnly), Manage),
            "TagQueue" => action!(self.tag_queue(params: TagParams), Manage),
            "UntagQueue" => action!(self.untag_queue(params: TagParams), Manage),
            "AddPermission" => action!(self.add_permission(params: PermissionParams), Manage),
            "RemovePermission" => action!(self.remove_permission(params: PermissionParams), Manage),
            "CreateQueue" if !has_queue_path() => action!(self.create_queue(params)),
            "ListQueues" if !has_queue_path() => action!(self.list_queues(params)),
            "GetQueueUrl" => action!(self.get_queue_url(params)),
            "StartMessageMoveTask" => action!(self.start_move_task(params)),
            "ListMessageMoveTasks" => action!(self.list_move_tasks(params)),
            "CancelMessageMoveTask" => action!(self.cancel_move_task(params)),
            action => return Err(SqsError::invalid_action(action)),
        })
    }

    pub(super) fn encode(&self, result: &impl Serialize) -> EncodedResponse {
        self.protocol.encode(self.action, result, self.request_id)
    }

    /// A missing queue takes precedence over invalid parameters. It is looked up only after a
    /// failure, which saves valid calls a round trip.
    async fn prefer_missing_queue(&self, queue: &str, error: SqsError) -> SqsError {
        if !is_parameter_error(&error) {
            return error;
        }

        match self.read_attributes(queue).await {
            Err(missing) if missing.kind == SqsErrorKind::QueueDoesNotExist => missing,
            // If the lookup fails, the call is still invalid, and a retry cannot help.
            _ => error,
        }
    }

    /// The name of the queue: the last segment of `url` or, without one, of the request's path.
    /// The host and the account in the URL are ignored.
    pub(super) fn queue_name<'a>(&'a self, url: Option<&'a str>) -> SqsResult<&'a str> {
        let url = match url {
            Some(url) if !url.is_empty() => url,
            _ => {
                queue_in_path(self.parts.uri.path()).ok_or_else(|| SqsError::missing("QueueUrl"))?
            }
        };

        match url.trim_end_matches('/').rsplit(['/', ':']).next() {
            Some(name) if is_queue_name(name) => Ok(name),
            _ => Err(SqsError::no_queue()),
        }
    }

    /// Identifies the call across the retries of an AWS SDK, which repeat its invocation id. The
    /// key is empty if the client sent no invocation id.
    pub(super) fn idempotency_key(&self) -> String {
        let invocation = header(self.parts, "amz-sdk-invocation-id");
        if invocation.is_empty() {
            return String::new();
        }

        // The query protocol may have its parameters in the URI.
        let uri = self.parts.uri.path_and_query().map_or("", |uri| uri.as_str());
        let mut digest = Sha256::new_with_prefix(self.body_hash);
        for part in [self.caller.name(), "\n", invocation, "\n", uri] {
            digest.update(part);
        }

        // Each key is stored for five minutes; 128 bits are enough.
        BASE64_STANDARD_NO_PAD.encode(&digest.finalize()[..16])
    }

    /// The idempotency key of a send or a publish. Under chaos there is none, so that a retry is a
    /// second message, as at AWS.
    pub(super) fn key_of_send(&self) -> String {
        if self.chaos.is_some() { String::new() } else { self.idempotency_key() }
    }

    /// Whether an AWS SDK says that this is not a retry.
    pub(super) fn is_first_attempt(&self) -> bool {
        header(self.parts, "amz-sdk-request").split(';').any(|field| field.trim() == "attempt=1")
    }

    pub(super) fn queue_url(&self, queue: &str) -> String {
        format!("{}/{ACCOUNT}/{queue}", self.server_url())
    }

    /// The scheme, host and port that the caller sees. Only trusted proxies can send
    /// `X-Forwarded-*`.
    pub(super) fn server_url(&self) -> String {
        let scheme = match forwarded(self.parts, "x-forwarded-proto") {
            scheme @ ("http" | "https") => scheme,
            _ if self.has_tls => "https",
            _ => "http",
        };

        let hosts = [forwarded(self.parts, "x-forwarded-host"), header(self.parts, "host")];
        let host = hosts.into_iter().find(|host| is_valid_host(host)).unwrap_or("localhost");
        format!("{scheme}://{host}")
    }

    pub(super) fn queue_arn(&self, queue: &str) -> String {
        arn("sqs", self.region, queue)
    }

    /// The ARN of a queue. It keeps the spelling that a client has `written`, if that still names
    /// this queue.
    pub(super) fn queue_arn_as(&self, written: Option<&str>, queue: &str) -> String {
        match written {
            Some(arn) if queue_in_arn(arn) == Some(queue) => arn.to_owned(),
            _ => self.queue_arn(queue),
        }
    }

    /// Checks that the caller has `permission` on the queue or topic `name`.
    pub(super) async fn authorize(&self, permission: Permission, name: &str) -> SqsResult<()> {
        self.authorize_grant(permission, name)?;

        let kind =
            if self.protocol == SqsProtocol::Sns { NameKind::Topic } else { NameKind::Queue };
        Ok(self.service.check_transport(self.caller, self.action, kind, permission, name).await?)
    }

    /// As [`Self::authorize`], for a queue that this call only names as a target.
    pub(super) fn authorize_grant(&self, permission: Permission, name: &str) -> SqsResult<()> {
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
    pub(super) fn call<O: ServiceOperation>(
        &self,
        request: O,
    ) -> impl Future<Output = ServiceResult<O::Reply>> {
        with_timeout(CALL_TIMEOUT, self.service.call(self.caller, request))
    }

    /// As [`Self::call`]. Returns `None` for the expected `refusal`, which is not logged as a failure.
    pub(super) async fn call_expecting<O: ServiceOperation>(
        &self,
        request: O,
        refusal: ExpectedRefusal,
    ) -> ServiceResult<Option<O::Reply>> {
        let caller = self.caller.expecting(refusal);
        match with_timeout(CALL_TIMEOUT, self.service.call(&caller, request)).await {
            Err(error) if caller.expects(&error) => Ok(None),
            result => result.map(Some),
        }
    }

    /// Reads the attributes of a queue. It checks no permission.
    pub(super) async fn read_attributes(&self, queue: &str) -> SqsResult<QueueAttributes> {
        Ok(with_timeout(CALL_TIMEOUT, service::queue_attributes(self.service, queue).boxed())
            .await?)
    }
}

/// Fails with an unknown outcome if `call` takes longer than `limit`.
///
/// This is not an `async fn`, because the future of one would store `call` twice.
pub(super) fn with_timeout<T>(
    limit: Duration,
    call: impl Future<Output = ServiceResult<T>>,
) -> impl Future<Output = ServiceResult<T>> {
    timeout(limit, call).map(|result| match result {
        Ok(reply) => reply,
        Err(_) => Err(ServiceError::unknown("the leader of the queue did not respond in time")),
    })
}

/// A host name has at most 253 characters, and a port may follow it.
fn is_valid_host(host: &str) -> bool {
    host.len() < 260 && host.parse::<Authority>().is_ok()
}

fn is_parameter_error(error: &SqsError) -> bool {
    error.kind.status() == axum::http::StatusCode::BAD_REQUEST
        && error.kind != SqsErrorKind::QueueDoesNotExist
}

/// Whether `text` can be the id of a batch entry or the label of a permission.
pub(super) fn is_label(text: &str) -> bool {
    (1..=80).contains(&text.len())
        && text.bytes().all(|byte| byte.is_ascii_alphanumeric() || b"-_".contains(&byte))
}

/// The name in the path of a queue's URL: `/ACCOUNT/NAME`, or ElasticMQ's `/queue/NAME`.
pub(super) fn queue_in_path(path: &str) -> Option<&str> {
    let (account, name) = path.trim_matches('/').split_once('/')?;
    let is_account = account == "queue" || account.bytes().all(|byte| byte.is_ascii_digit());
    if is_account && !name.contains('/') { Some(name) } else { None }
}
