//! AddPermission and RemovePermission, which edit the attribute `Policy`. The policy is stored and
//! returned. It grants nothing: access depends on the grants of key pairs and roles.

use serde::Deserialize;
use serde_json::{Map, Value, json};
use tercet_proto::queue::v1::{QueueAttributes, SetQueueAttributesRequest};
use tercet_queue_core::Refusal;

use super::actions::{SqsCall, is_label};
use super::errors::{SqsError, SqsErrorKind, SqsResult};
use super::params::{Text, texts};
use super::queue_attributes::{metadata_key, stored_attribute};
use super::request::decode_json;

const MAX_ACTIONS: usize = 7;
/// A policy is updated by compare-and-set, which is tried this often if other calls change it too.
pub(super) const MAX_ATTEMPTS: usize = 16;
/// Actions that AWS grants to other accounts.
const SHARED_ACTIONS: [&str; 12] = [
    "*",
    "ChangeMessageVisibility",
    "ChangeMessageVisibilityBatch",
    "DeleteMessage",
    "DeleteMessageBatch",
    "GetQueueAttributes",
    "GetQueueUrl",
    "ListDeadLetterSourceQueues",
    "PurgeQueue",
    "ReceiveMessage",
    "SendMessage",
    "SendMessageBatch",
];
/// Actions that AWS does not grant to other accounts.
const OWNER_ACTIONS: [&str; 9] = [
    "AddPermission",
    "CreateQueue",
    "DeleteQueue",
    "ListQueueTags",
    "ListQueues",
    "RemovePermission",
    "SetQueueAttributes",
    "TagQueue",
    "UntagQueue",
];

/// The parameters of AddPermission and RemovePermission.
#[derive(Default, Deserialize)]
#[serde(default, rename_all = "PascalCase")]
pub(super) struct PermissionParams {
    pub(super) queue_url: Option<String>,
    pub(super) topic_arn: Text,
    pub(super) label: Text,
    #[serde(rename = "AWSAccountIds")]
    accounts: Option<Vec<String>>,
    pub(super) actions: Option<Vec<String>>,
}

impl PermissionParams {
    /// The statement that allows the actions of `service` on the resource `arn`.
    pub(super) fn statement(&self, service: &str, arn: &str) -> SqsResult<Value> {
        let accounts = texts(&self.accounts);
        if accounts.is_empty() {
            return Err(SqsError::invalid_value("PrincipalId", "[]", "Unable to verify."));
        }

        let principals = accounts.iter().map(|account| format!("arn:aws:iam::{account}:root"));
        let actions = texts(&self.actions);
        let actions = actions.iter().map(|action| format!("{service}:{action}"));
        Ok(json!({
            "Sid": self.label.required("Label")?,
            "Effect": "Allow",
            "Principal": {"AWS": one_or_list(principals.collect())},
            "Action": one_or_list(actions.collect()),
            "Resource": arn,
        }))
    }
}

impl SqsCall<'_> {
    pub(super) async fn add_permission(
        &self,
        queue: &str,
        params: PermissionParams,
    ) -> SqsResult<()> {
        let label = params.label.required("Label")?;
        if !is_label(label) {
            let reason = "Can only include alphanumeric characters, hyphens, or underscores. 1 to \
                          80 in length.";
            return Err(SqsError::invalid_value("Label", label, reason));
        }
        check_actions(&texts(&params.actions))?;

        let statement = params.statement("SQS", &self.queue_arn(queue))?;
        self.replace_statement(queue, label, Some(statement)).await
    }

    pub(super) async fn remove_permission(
        &self,
        queue: &str,
        params: PermissionParams,
    ) -> SqsResult<()> {
        self.replace_statement(queue, params.label.required("Label")?, None).await
    }

    /// Adds `statement` to the queue's policy. With `None`, removes the statement that has this
    /// label.
    async fn replace_statement(
        &self,
        queue: &str,
        label: &str,
        statement: Option<Value>,
    ) -> SqsResult<()> {
        let key = metadata_key("Policy");
        for _ in 0..MAX_ATTEMPTS {
            let old_policy =
                stored_attribute(&self.read_attributes(queue).await?, "Policy").to_owned();
            let new_policy =
                edit_policy(&old_policy, &self.queue_arn(queue), label, statement.clone())?;

            let mut request = SetQueueAttributesRequest {
                queue: queue.to_owned(),
                expected_metadata: [(key.clone(), old_policy)].into(),
                ..Default::default()
            };
            match new_policy {
                Some(policy) => {
                    let metadata = [(key.clone(), policy)].into();
                    request.attributes = Some(QueueAttributes { metadata, ..Default::default() });
                }
                None => request.remove_metadata.push(key.clone()),
            }

            match self.call(request).await {
                Ok(_) => return Ok(()),
                Err(error) if error == Refusal::MetadataChanged.into() => {}
                Err(error) => return Err(error.into()),
            }
        }

        Err(SqsErrorKind::ServiceUnavailable.because("The policy keeps changing. Try again."))
    }
}

/// Adds `statement` or, with `None`, removes the statement that has this label. Returns the new
/// policy, or `None` if no statement is left.
fn edit_policy(
    policy: &str,
    arn: &str,
    label: &str,
    statement: Option<Value>,
) -> SqsResult<Option<String>> {
    let mut policy: Map<String, Value> = decode_json(policy.as_bytes())?;
    if policy.is_empty() {
        policy.insert("Version".to_owned(), "2008-10-17".into());
        policy.insert("Id".to_owned(), format!("{arn}/SQSDefaultPolicy").into());
    }

    let mut statements = take_statements(&mut policy);
    let position = statements.iter().position(|statement| statement["Sid"] == label);
    match (position, statement) {
        (None, Some(statement)) => statements.push(statement),
        (Some(position), None) => drop(statements.remove(position)),
        (Some(_), Some(_)) => {
            return Err(SqsError::invalid_value("Label", label, "Already exists."));
        }
        (None, None) => return Err(SqsError::invalid_value("Label", label, "can't find label.")),
    }

    if statements.is_empty() {
        return Ok(None);
    }
    policy.insert("Statement".to_owned(), statements.into());
    Ok(Some(Value::Object(policy).to_string()))
}

/// `Statement` is a list, or one statement by itself.
pub(super) fn take_statements(policy: &mut Map<String, Value>) -> Vec<Value> {
    match policy.remove("Statement") {
        Some(Value::Array(statements)) => statements,
        single => Vec::from_iter(single),
    }
}

fn check_actions(actions: &[&str]) -> SqsResult<()> {
    if actions.is_empty() {
        return Err(SqsError::missing("Actions"));
    }
    if actions.len() > MAX_ACTIONS {
        return Err(SqsErrorKind::OverLimit.because(format!(
            "{} Actions were found, maximum allowed is {MAX_ACTIONS}.",
            actions.len()
        )));
    }

    for action in actions {
        let reason = if OWNER_ACTIONS.contains(action) {
            "Only the queue owner is allowed to invoke this action."
        } else if SHARED_ACTIONS.contains(action) {
            continue;
        } else {
            "Please refer to the appropriate WSDL for a list of valid actions."
        };
        return Err(SqsError::invalid_value("ActionName", format!("SQS:{action}"), reason));
    }
    Ok(())
}

fn one_or_list(mut values: Vec<String>) -> Value {
    if values.len() == 1 { values.pop().into() } else { values.into() }
}
