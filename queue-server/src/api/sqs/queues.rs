//! The SQS actions that create, look up, list, purge and delete queues.

use std::collections::BTreeMap;

use serde::{Deserialize, Serialize};
use serde_json::{Value, json};
use tercet_proto::queue::v1::*;
use tercet_queue_core::{Refusal, is_fifo, is_queue_name};
use tercet_queue_directory::Permission;

use super::actions::SqsCall;
use super::control_tags::{self, is_control_tag};
use super::errors::{SqsError, SqsResult};
use super::ids::{page_start, page_token};
use super::params::{Entries, Number, QueueOnly, Scalar, Text};
use super::queue_attributes::parse_bool;
use super::tags::add_queue_tags;

const MAX_PAGE_SIZE: u32 = 1_000;

/// The parameters of CreateQueue and GetQueueUrl.
#[derive(Default, Deserialize)]
#[serde(default, rename_all = "PascalCase")]
pub(super) struct QueueParams {
    queue_name: Text,
    attributes: Entries<Scalar>,
    #[serde(rename = "tags")]
    tags: Entries<Scalar>,
    /// The spelling of the query protocol, and of some clients.
    #[serde(rename = "Tags")]
    other_tags: Entries<Scalar>,
}

/// The parameters of ListQueues and ListDeadLetterSourceQueues.
#[derive(Default, Deserialize)]
#[serde(default, rename_all = "PascalCase")]
pub(super) struct ListParams {
    pub(super) queue_url: Option<String>,
    queue_name_prefix: Text,
    max_results: Number,
    next_token: Text,
}

#[derive(Serialize)]
#[serde(rename_all = "PascalCase")]
pub(super) struct ListResult {
    #[serde(skip_serializing_if = "Vec::is_empty")]
    queue_urls: Vec<String>,
    /// AWS's name for the sources of a dead-letter queue. It sends this list even if it is empty.
    #[serde(rename = "queueUrls", skip_serializing_if = "Option::is_none")]
    source_urls: Option<Vec<String>>,
    #[serde(skip_serializing_if = "Option::is_none")]
    next_token: Option<String>,
}

impl SqsCall<'_> {
    /// Succeeds for an existing queue if it has the given attributes.
    pub(super) async fn create_queue(&self, params: QueueParams) -> SqsResult<Value> {
        let queue = params.queue_name.required("QueueName")?;
        let given = params.attributes.texts();
        let wants_fifo = given.get("FifoQueue").and_then(|text| parse_bool(text)) == Some(true);
        if !is_queue_name(queue) || wants_fifo != is_fifo(queue) {
            return Err(SqsError::invalid(if wants_fifo {
                "The name of a FIFO queue can only include alphanumeric characters, hyphens, or \
                 underscores, must end with .fifo suffix and be 1 to 80 in length."
            } else {
                "Can only include alphanumeric characters, hyphens, or underscores. 1 to 80 in \
                 length"
            }));
        }

        // The permission to read is enough to repeat the creation of an existing queue. For a new
        // queue, the service checks further permissions.
        self.authorize(Permission::Read, queue).await?;

        let defaults = QueueAttributes::default();
        let change = self.parse_change(queue, &given, &defaults).await?;
        let mut attributes = change.applied_to(defaults);
        let tags = params.other_tags.texts().into_iter().chain(params.tags.texts());
        let tags: BTreeMap<_, _> = tags.collect();
        add_queue_tags(&mut attributes, tags.clone(), queue)?;

        let request = CreateQueueRequest {
            queue: queue.into(),
            attributes: Some(attributes),
            ..Default::default()
        };
        let created =
            self.call_expecting(request, |it| it.is_refusal(Refusal::QueueExists)).await?;
        if created.is_none() {
            let current = self.read_attributes(queue).await?;
            let wanted = change.applied_to(current.clone());
            self.check_same_attributes(queue, &given, &current, &wanted)?;

            // AWS ignores the tags here. But a limit that is silently ignored would protect
            // nothing.
            for (key, value) in tags.into_iter().filter(|(key, _)| is_control_tag(key)) {
                control_tags::check_same(&current, key, &value)?;
            }
        }
        Ok(json!({"QueueUrl": self.queue_url(queue)}))
    }

    pub(super) async fn get_queue_url(&self, params: QueueParams) -> SqsResult<Value> {
        let queue = params.queue_name.required("QueueName")?;
        if !is_queue_name(queue) {
            return Err(SqsError::no_queue());
        }

        self.authorize(Permission::Read, queue).await?;
        self.read_attributes(queue).await?;
        Ok(json!({"QueueUrl": self.queue_url(queue)}))
    }

    pub(super) async fn list_queues(&self, params: ListParams) -> SqsResult<ListResult> {
        let prefix = params.queue_name_prefix.get().unwrap_or_default();
        let mut page = Self::begin_page(&params)?;
        while let Some(cursor) = page.cursor.take() {
            let request = ListQueuesRequest {
                prefix: prefix.to_owned(),
                after: cursor,
                limit: MAX_PAGE_SIZE,
                ..Default::default()
            };
            let reply = self.call(request).await?;
            self.extend_page(&mut page, reply.queues, reply.next);
        }
        Ok(self.end_page(page))
    }

    pub(super) async fn list_dead_letter_sources(
        &self,
        queue: &str,
        params: ListParams,
    ) -> SqsResult<ListResult> {
        self.read_attributes(queue).await?;

        let mut page = Self::begin_page(&params)?;
        while let Some(cursor) = page.cursor.take() {
            let request = ListDeadLetterSourcesRequest {
                queue: queue.to_owned(),
                after: cursor,
                limit: MAX_PAGE_SIZE,
                scope: None,
            };
            let reply = self.call(request).await?;
            self.extend_page(&mut page, reply.queues, reply.next);
        }

        let ListResult { queue_urls, next_token, .. } = self.end_page(page);
        Ok(ListResult { queue_urls: Vec::new(), source_urls: Some(queue_urls), next_token })
    }

    fn begin_page(params: &ListParams) -> SqsResult<QueueUrlPage> {
        let reason = "MaxResults must be an integer between 1 and 1000.";
        let limit = params.max_results.within("MaxResults", 1..=MAX_PAGE_SIZE, reason)?;
        Ok(QueueUrlPage {
            names: Vec::new(),
            limit: limit.unwrap_or(MAX_PAGE_SIZE) as usize,
            wants_token: limit.is_some(),
            cursor: Some(page_start(params.next_token.non_empty())?),
        })
    }

    fn extend_page(&self, page: &mut QueueUrlPage, queues: Vec<QueueName>, next: String) {
        let names = queues.into_iter().map(|name| name.queue);
        page.names.extend(names);

        let is_complete = next.is_empty() || page.names.len() > page.limit;
        page.cursor = if is_complete { None } else { Some(next) };
    }

    fn end_page(&self, mut page: QueueUrlPage) -> ListResult {
        let has_token = page.wants_token && page.names.len() > page.limit;
        page.names.truncate(page.limit);

        let next_token = match page.names.last() {
            Some(last) if has_token => Some(page_token(last)),
            _ => None,
        };
        let queue_urls = page.names.iter().map(|name| self.queue_url(name)).collect();
        ListResult { queue_urls, source_urls: None, next_token }
    }

    pub(super) async fn purge_queue(&self, queue: &str, _: QueueOnly) -> SqsResult<()> {
        self.call(PurgeQueueRequest { request: None, queue: queue.to_owned() }).await?;
        Ok(())
    }

    pub(super) async fn delete_queue(&self, queue: &str, _: QueueOnly) -> SqsResult<()> {
        self.call(DeleteQueueRequest { request: None, queue: queue.to_owned() }).await?;
        Ok(())
    }
}

/// A page that is being collected. One name more than the limit shows that another page follows.
struct QueueUrlPage {
    names: Vec<String>,
    limit: usize,
    /// AWS returns a token only if `MaxResults` was given.
    wants_token: bool,
    /// The cursor at which the service's list continues, or `None` once this page is complete.
    cursor: Option<String>,
}
