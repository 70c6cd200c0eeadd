//! SQS's message move tasks, which move messages out of a dead-letter queue. The service calls such
//! a task a redrive.

use base64::Engine as _;
use base64::prelude::BASE64_STANDARD;
use serde::{Deserialize, Serialize};
use serde_json::{Value, json};
use tercet_proto::queue::v1::*;
use tercet_queue_core::{Refusal, is_fifo};
use tercet_queue_directory::Permission;

use super::actions::SqsCall;
use super::errors::{SqsError, SqsErrorKind, SqsResult};
use super::ids::{decode_json, queue_in_arn};
use super::params::{Number, Text};
use crate::service::{self, ServiceError, ServiceResult};
use crate::sns::{random_uuid, uuid_of};

/// The parameters of the three actions.
#[derive(Default, Deserialize)]
#[serde(default, rename_all = "PascalCase")]
pub(super) struct MoveTaskParams {
    source_arn: Text,
    destination_arn: Text,
    max_number_of_messages_per_second: Number,
    max_results: Number,
    task_handle: Text,
}

#[derive(Serialize)]
#[serde(rename_all = "PascalCase")]
pub(super) struct MoveTasksResult {
    #[serde(skip_serializing_if = "Vec::is_empty")]
    results: Vec<Value>,
}

impl SqsCall<'_> {
    pub(super) async fn start_move_task(&self, params: MoveTaskParams) -> SqsResult<Value> {
        let source = self.source_queue(params.source_arn.required("SourceArn")?).await?;
        if service::dead_letter_sources(self.service, source).await?.is_empty() {
            return Err(SqsError::invalid(
                "Source queue must be configured as a Dead Letter Queue.",
            ));
        }

        let target = match params.destination_arn.non_empty() {
            Some(arn) => self.existing_queue("DestinationArn", arn, Permission::Send).await?,
            None => "",
        };
        if !target.is_empty() && is_fifo(target) != is_fifo(source) {
            return Err(SqsError::invalid("The source and destination must be of the same type."));
        }

        let reason = "Must be between 1 and 500, if provided.";
        let rate = params.max_number_of_messages_per_second.within(
            "MaxNumberOfMessagesPerSecond",
            1..=500,
            reason,
        )?;

        // The id derives from the idempotency key, so an SDK's retry gets the same task instead of
        // an error.
        let id = match self.idempotency_key().as_str() {
            "" => random_uuid(),
            key => uuid_of(key),
        };
        let request = StartRedriveRequest {
            queue: source.to_owned(),
            target: target.to_owned(),
            rate: rate.unwrap_or(0),
            id: id.clone(),
            fail_if_target_missing: true,
            ..Default::default()
        };
        match self.call(request).await {
            Ok(_) => Ok(json!({"TaskHandle": self.task_handle(source, &id)})),
            Err(error) if error == Refusal::RedriveRunning.into() => Err(SqsError::invalid(
                "There is already a task running. Only one active task is allowed for a source \
                 queue arn at a given time.",
            )),
            Err(error) => Err(error.into()),
        }
    }

    pub(super) async fn list_move_tasks(
        &self,
        params: MoveTaskParams,
    ) -> SqsResult<MoveTasksResult> {
        let source = self
            .existing_queue("SourceArn", params.source_arn.required("SourceArn")?, Permission::Read)
            .await?;

        let reason = "Must be between 1 and 10, if provided.";
        let limit = params.max_results.within("MaxResults", 1..=10, reason)?.unwrap_or(1);

        let tasks = self.read_tasks(source).await?;
        let tasks = tasks.iter().take(limit as usize).map(|task| self.task_json(source, task));
        Ok(MoveTasksResult { results: tasks.collect() })
    }

    pub(super) async fn cancel_move_task(&self, params: MoveTaskParams) -> SqsResult<Value> {
        let handle = decode_json(params.task_handle.required("TaskHandle")?).unwrap_or_default();
        let (Some(id), Some(arn)) = (handle["taskId"].as_str(), handle["sourceArn"].as_str())
        else {
            return Err(SqsError::invalid("Value for parameter TaskHandle is invalid."));
        };

        let source = self.source_queue(arn).await?;
        let request = StopRedriveRequest { request: None, queue: source.into(), id: id.into() };
        // A task that is not running is no error yet. Its status below decides the response.
        let has_stopped = match self.call(request).await {
            Ok(_) => true,
            Err(error) if error == Refusal::RedriveMissing.into() => false,
            Err(error) => return Err(error.into()),
        };

        // Once the task is stopped, an error must not claim that nothing was changed.
        let mut tasks = self.read_tasks(source).await;
        if has_stopped {
            tasks = tasks.map_err(ServiceError::after_change);
        }

        match tasks?.iter().find(|task| task.id == id) {
            Some(task) if task.stopped => {
                Ok(json!({"ApproximateNumberOfMessagesMoved": task.moved}))
            }
            Some(_) => Err(SqsError::invalid("Only active tasks can be cancelled.")),
            None => Err(SqsErrorKind::ResourceNotFound.because("Task does not exist.")),
        }
    }

    async fn source_queue<'a>(&self, arn: &'a str) -> SqsResult<&'a str> {
        self.existing_queue("SourceArn", arn, Permission::Operate).await
    }

    /// Returns the queue in `arn`, after checking the caller's permission and that the queue
    /// exists.
    async fn existing_queue<'a>(
        &self,
        parameter: &str,
        arn: &'a str,
        permission: Permission,
    ) -> SqsResult<&'a str> {
        let Some(queue) = queue_in_arn(arn) else {
            return Err(SqsError::invalid_value(parameter, arn, "It is not the ARN of a queue."));
        };
        self.authorize(permission, queue).await?;

        self.read_attributes(queue)
            .await
            .map_err(|error| error.or_if_no_queue(|| missing_resource(parameter)))?;
        Ok(queue)
    }

    /// The tasks of a source queue, newest first. Dry runs and deletions are omitted.
    async fn read_tasks(&self, source: &str) -> ServiceResult<Vec<GetRedriveReply>> {
        let mut newest = self.call(GetRedriveRequest { queue: source.to_owned() }).await?;
        let earlier = std::mem::take(&mut newest.earlier);
        let tasks = [newest].into_iter().chain(earlier);
        Ok(tasks.filter(|task| !task.none && !task.dry_run && !task.delete).collect())
    }

    /// Uses AWS's format, because tools parse and construct task handles.
    fn task_handle(&self, source: &str, id: &str) -> String {
        let id = json!(id);
        let arn = json!(self.queue_arn(source));
        BASE64_STANDARD.encode(format!(r#"{{"taskId":{id},"sourceArn":{arn}}}"#))
    }

    fn task_json(&self, source: &str, task: &GetRedriveReply) -> Value {
        let status = match task {
            GetRedriveReply { ended: false, .. } => "RUNNING",
            GetRedriveReply { stopped: true, .. } => "CANCELLED",
            GetRedriveReply { failed: true, .. } => "FAILED",
            GetRedriveReply { left_visible: 1.., .. } => "FAILED",
            _ => "COMPLETED",
        };

        let failure = if task.failed {
            Some(SqsErrorKind::QueueDoesNotExist.query_code().to_owned())
        } else {
            task.left_behind().map(|left| format!("Messages were left behind: {left}."))
        };

        let handle = if task.ended { None } else { Some(self.task_handle(source, &task.id)) };
        let destination =
            if task.target.is_empty() { None } else { Some(self.queue_arn(&task.target)) };
        let rate = if task.rate > 0 { Some(task.rate) } else { None };

        let mut members = json!({
            "TaskHandle": handle,
            "Status": status,
            "SourceArn": self.queue_arn(source),
            "DestinationArn": destination,
            "MaxNumberOfMessagesPerSecond": rate,
            "ApproximateNumberOfMessagesMoved": task.moved,
            "ApproximateNumberOfMessagesToMove": task.visible_at_start,
            "FailureReason": failure,
            "StartedTimestamp": task.started_ms,
        });
        if let Some(members) = members.as_object_mut() {
            members.retain(|_, member| !member.is_null());
        }
        members
    }
}

fn missing_resource(parameter: &str) -> SqsError {
    SqsErrorKind::ResourceNotFound.because(format!(
        "The resource that you specified for the {parameter} parameter doesn't exist."
    ))
}
