//! Actions on queues: create, list, get, set, delete, clear, rewind, dead letters, route.
//!
//! Source: CMQ documentation 406/5832 to 5836; the parameters for dead letters, transactions and
//! traces are taken from CMQ's API 3.0, and spelled in lower camel case
//! (`docs/decisions/protocols.md`). The state machine chooses most defaults.

use tercet_proto::queue::v1::*;
use tercet_queue_core::{NameKind, matches_search};

use super::actions::ActionCall;
use super::params::PageParameters;
use super::responses::{self, Fields, ListItem};
use crate::api::cmq::{
    CmqResult, HEAP_MESSAGES, MAX_POLL_S, MESSAGE_BYTES, MESSAGE_BYTES_DEFAULT, QUERY_COUNT,
    QUERY_INTERVAL_S, RECEIVE_COUNT, RETENTION_S, REWIND_S, TIME_TO_LIVE_S, VISIBILITY_S,
    check_queue_name, codes, is_valid_new_name,
};

/// The latest Unix time to which a queue can be rewound.
const MAX_REWIND_TIMESTAMP_S: u64 = u32::MAX as u64;
/// The default `firstQueryInterval` of a transaction queue: the documentation has none, and the
/// demo of the Java SDK uses 5 seconds.
const DEFAULT_FIRST_CHECK_S: u32 = 5;
const DEFAULT_MAX_CHECKS: u32 = 10;
/// How many names one call reads from the service. The service's cursor is a name, but CMQ clients
/// give an offset, so a list is read from its beginning.
pub(super) const SERVICE_PAGE_SIZE: u32 = 1_000;

impl ActionCall<'_> {
    fn queue(&self) -> CmqResult<String> {
        let queue = self.params.required("queueName")?;
        check_queue_name(queue)?;
        Ok(queue.to_owned())
    }

    pub(super) async fn create_queue(&self) -> CmqResult<Fields> {
        let queue = self.params.required("queueName")?;
        let attributes = self.attributes()?;
        if !is_valid_new_name(queue) {
            return Err(codes::QUEUE_NAME.into());
        }

        let max_message_bytes = attributes.max_message_bytes.or(Some(MESSAGE_BYTES_DEFAULT));
        let attributes = QueueAttributes { max_message_bytes, ..attributes };
        let call = CreateQueueRequest {
            queue: queue.to_owned(),
            attributes: Some(attributes),
            ..CreateQueueRequest::default()
        };
        let created = self.call(NameKind::Queue, call).await?;

        let id = responses::id("queue", created.shard, created.queue_id);
        Ok(Fields::from_iter([("queueId".to_owned(), id.into())]))
    }

    pub(super) async fn list_queue(&self) -> CmqResult<Fields> {
        let page = self.params.page()?;

        let mut items = Vec::new();
        let mut after = String::new();
        let mut total = 0;
        loop {
            let search = page.search.clone();
            let call =
                ListQueuesRequest { search, after, limit: SERVICE_PAGE_SIZE, ..Default::default() };
            let reply = self.call(NameKind::Queue, call).await?;
            items.extend(reply.queues.into_iter().map(queue_item));
            total = reply.total.max(total);
            after = reply.next;
            if after.is_empty() || items.len() >= page.offset + page.limit {
                return Ok(responses::list("queue", total, select_page(items, &page)));
            }
        }
    }

    pub(super) async fn get_queue_attributes(&self) -> CmqResult<Fields> {
        let call = GetQueueRequest { queue: self.queue()? };
        Ok(responses::queue(&self.call(NameKind::Queue, call).await?))
    }

    /// Responds with the new attributes.
    pub(super) async fn set_queue_attributes(&self) -> CmqResult<Fields> {
        let queue = self.params.required("queueName")?;
        let attributes = self.attributes()?;
        check_queue_name(queue)?;

        self.set_attributes(queue, attributes).await?;
        let call = GetQueueRequest { queue: queue.to_owned() };
        // The change is already applied, so a failure here is reported as an unknown outcome.
        match self.call(NameKind::Queue, call).await {
            Ok(reply) => Ok(responses::queue(&reply)),
            Err(error) => {
                tracing::debug!(
                    queue,
                    error = %error.message(),
                    "cannot read the attributes of a queue after changing them"
                );
                Err(codes::UNKNOWN.into())
            }
        }
    }

    async fn set_attributes(&self, queue: &str, attributes: QueueAttributes) -> CmqResult<()> {
        let call = SetQueueAttributesRequest {
            queue: queue.to_owned(),
            attributes: Some(attributes),
            ..Default::default()
        };
        self.call(NameKind::Queue, call).await.map(drop)
    }

    pub(super) async fn delete_queue(&self) -> CmqResult<Fields> {
        let call = DeleteQueueRequest { request: None, queue: self.queue()? };
        self.call(NameKind::Queue, call).await.map(|_| Fields::new())
    }

    pub(super) async fn clear_queue(&self) -> CmqResult<Fields> {
        let call = PurgeQueueRequest { request: None, queue: self.queue()? };
        self.call(NameKind::Queue, call).await.map(|_| Fields::new())
    }

    pub(super) async fn rewind_queue(&self) -> CmqResult<Fields> {
        let queue = self.params.required("queueName")?;
        let to_s = self.params.number("startConsumeTime", &(0..=MAX_REWIND_TIMESTAMP_S))?;
        let to_ms = to_s.ok_or_else(|| codes::MISSING_PARAMETER.about("startConsumeTime"))? * 1_000;
        check_queue_name(queue)?;

        let call = RewindRequest { request: None, queue: queue.to_owned(), to_ms };
        self.call(NameKind::Queue, call).await.map(|_| Fields::new())
    }

    pub(super) async fn describe_dead_letter_source_queues(&self) -> CmqResult<Fields> {
        let queue = self.params.required("deadLetterQueueName")?;
        let page = self.params.page()?;
        self.cmq.check_queue_exists(queue).await?;

        let mut items = Vec::new();
        let mut after = String::new();
        loop {
            let queue = queue.to_owned();
            let call = ListDeadLetterSourcesRequest {
                queue,
                after,
                limit: SERVICE_PAGE_SIZE,
                scope: None,
            };
            let reply = self.call(NameKind::Queue, call).await?;
            let matching = reply
                .queues
                .into_iter()
                .filter(|source| matches_search(&source.queue, &page.search));
            items.extend(matching.map(queue_item));
            after = reply.next;
            if after.is_empty() {
                let total = u32::try_from(items.len()).unwrap_or(u32::MAX);
                return Ok(responses::list("queue", total, select_page(items, &page)));
            }
        }
    }

    pub(super) async fn unbind_dead_letter(&self) -> CmqResult<Fields> {
        // A policy without a queue removes the current policy.
        let dead_letter = Some(DeadLetterPolicy::default());
        let attributes = QueueAttributes { dead_letter, ..QueueAttributes::default() };
        self.set_attributes(&self.queue()?, attributes).await.map(|()| Fields::new())
    }

    /// Returns the addresses of the TCP protocol. They are the same for all queues, because every
    /// node serves every queue.
    pub(super) async fn query_queue_route(&self) -> CmqResult<Fields> {
        self.cmq.check_queue_exists(&self.queue()?).await?;
        self.routes()
    }

    pub(super) fn routes(&self) -> CmqResult<Fields> {
        let addresses = self.cmq.tcp_addresses.clone();
        if addresses.is_empty() {
            return Err(codes::ACTION.about("for routes without --tcp"));
        }
        Ok(Fields::from_iter([("addr".to_owned(), addresses.into())]))
    }

    fn attributes(&self) -> CmqResult<QueueAttributes> {
        let params = &self.params;
        Ok(QueueAttributes {
            max_messages: params.number("maxMsgHeapNum", &HEAP_MESSAGES)?,
            poll_wait_s: params.number_u32("pollingWaitSeconds", &(0..=MAX_POLL_S))?,
            lease_s: params.number_u32("visibilityTimeout", &VISIBILITY_S)?,
            max_message_bytes: params.number_u32("maxMsgSize", &MESSAGE_BYTES)?,
            retention_s: params.number_u32("msgRetentionSeconds", &RETENTION_S)?,
            rewind_s: params.number_u32("rewindSeconds", &REWIND_S)?,
            dead_letter: self.dead_letter()?,
            transaction: self.transaction()?,
            trace: params.flag("trace")?,
            ..QueueAttributes::default()
        })
    }

    /// Parses the dead-letter policy. With `policy=0` a message becomes a dead letter after
    /// `maxReceiveCount` receives, with `policy=1` when it is `maxTimeToLive` seconds old.
    fn dead_letter(&self) -> CmqResult<Option<DeadLetterPolicy>> {
        let params = &self.params;
        let Some(queue) = params.text("deadLetterQueueName") else {
            // The other parameters of a policy require a dead-letter queue.
            let policy_parameters = ["policy", "maxReceiveCount", "maxTimeToLive"];
            if policy_parameters.iter().any(|name| params.text(name).is_some()) {
                return Err(codes::MISSING_PARAMETER.about("deadLetterQueueName"));
            }
            return Ok(None);
        };

        let (count, name, range) = match params.number("policy", &(0..=1))?.unwrap_or(0) {
            0 => (DeadLetterCount::Received, "maxReceiveCount", RECEIVE_COUNT),
            _ => (DeadLetterCount::Age, "maxTimeToLive", TIME_TO_LIVE_S),
        };
        let unused =
            if count == DeadLetterCount::Age { "maxReceiveCount" } else { "maxTimeToLive" };
        params.refuse(unused, "belongs to the other policy")?;

        let max_times =
            params.number_u32(name, &range)?.ok_or_else(|| codes::MISSING_PARAMETER.about(name))?;
        Ok(Some(DeadLetterPolicy { queue: queue.to_owned(), count: count.into(), max_times }))
    }

    fn transaction(&self) -> CmqResult<Option<TransactionPolicy>> {
        let params = &self.params;
        let is_enabled = params.flag("transaction")?;
        if is_enabled != Some(true) {
            params.refuse("firstQueryInterval", "needs transaction=1")?;
            params.refuse("maxQueryCount", "needs transaction=1")?;
        }

        let Some(is_enabled) = is_enabled else { return Ok(None) };
        let first_check_s = params.number_u32("firstQueryInterval", &QUERY_INTERVAL_S)?;
        let max_checks = params.number_u32("maxQueryCount", &QUERY_COUNT)?;

        // An interval of 0 removes the policy.
        let first_check_s =
            if is_enabled { first_check_s.unwrap_or(DEFAULT_FIRST_CHECK_S) } else { 0 };
        let max_checks = max_checks.unwrap_or(DEFAULT_MAX_CHECKS);
        Ok(Some(TransactionPolicy { first_check_s, max_checks }))
    }
}

fn queue_item(queue: QueueName) -> ListItem {
    let id = responses::id("queue", queue.shard, queue.queue_id);
    ListItem { id, name: queue.queue, fields: Fields::new() }
}

pub(super) fn select_page(items: Vec<ListItem>, page: &PageParameters) -> Vec<ListItem> {
    items.into_iter().skip(page.offset).take(page.limit).collect()
}
