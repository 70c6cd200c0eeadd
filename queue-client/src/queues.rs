//! The client's calls that create, list, change, migrate and delete queues. Each queue is stored in
//! one shard, and a migration moves it to another shard while it is in use.

use tercet_proto::queue::v1::{
    CancelMigrationRequest, CreateQueueReply, CreateQueueRequest, DeleteQueueRequest,
    GetMigrationReply, GetMigrationRequest, GetQueueReply, GetQueueRequest, ListQueuesReply,
    ListQueuesRequest, MigrateQueueRequest, Override, PurgeQueueRequest, QueueAttributes,
    SetQueueAttributesReply, SetQueueAttributesRequest,
};

use crate::client::Client;
use crate::error::Error;
use crate::retry_loop::CallTarget;

/// The directory: the shard that maps the names of queues and topics to their shards.
pub(crate) const DIRECTORY: CallTarget<'static> = CallTarget::Shard(DIRECTORY_SHARD);
pub(crate) const DIRECTORY_SHARD: u32 = 0;

impl Client {
    /// Creates a queue. Absent attributes get their defaults.
    ///
    /// Errors: `Refused`, if the name is invalid or taken, if an attribute is out of range, if the
    /// dead-letter queue does not exist, or if a limit on the number of queues is reached.
    pub async fn create_queue(
        &self,
        queue: &str,
        attributes: QueueAttributes,
    ) -> Result<CreateQueueReply, Error> {
        self.state().invalidate_queue_route(queue);
        let call = CreateQueueRequest {
            request: None,
            queue: queue.to_owned(),
            attributes: Some(attributes),
        };
        self.run(call, DIRECTORY).await
    }

    /// Lists the queues that have `search` in their name, sorted by name. `after` is the `next`
    /// field of the previous page, or empty for the first page.
    ///
    /// Errors: `Refused`, if `limit` is too large.
    pub async fn list_queues(
        &self,
        search: &str,
        after: &str,
        limit: u32,
    ) -> Result<ListQueuesReply, Error> {
        let call = ListQueuesRequest {
            search: search.to_owned(),
            after: after.to_owned(),
            limit,
            ..ListQueuesRequest::default()
        };
        self.run(call, DIRECTORY).await
    }

    /// The attributes and counters of a queue.
    ///
    /// Errors: `Refused`, if the queue does not exist.
    pub async fn get_queue(&self, queue: &str) -> Result<GetQueueReply, Error> {
        self.run(GetQueueRequest { queue: queue.to_owned() }, CallTarget::Queue(queue)).await
    }

    /// Changes the attributes that are set in `attributes`. Returns all attributes of the queue.
    ///
    /// Errors: `Refused`, if the queue or its new dead-letter queue does not exist, or if an
    /// attribute is out of range.
    pub async fn set_queue_attributes(
        &self,
        queue: &str,
        attributes: QueueAttributes,
    ) -> Result<QueueAttributes, Error> {
        self.update_queue(queue, attributes, Vec::new()).await
    }

    /// As [`Self::set_queue_attributes`], and removes these keys from the metadata.
    ///
    /// Errors: as for [`Self::set_queue_attributes`].
    pub async fn update_queue(
        &self,
        queue: &str,
        attributes: QueueAttributes,
        remove_metadata: Vec<String>,
    ) -> Result<QueueAttributes, Error> {
        let call = SetQueueAttributesRequest {
            queue: queue.to_owned(),
            attributes: Some(attributes),
            remove_metadata,
            ..SetQueueAttributesRequest::default()
        };
        Ok(Box::pin(self.run(call, CallTarget::Queue(queue))).await?.attributes.unwrap_or_default())
    }

    /// Sets overrides, and removes those with an empty value. An override takes precedence over its
    /// attribute, also when that is set again. [`Self::get_queue`] lists them.
    ///
    /// Errors: `Refused`, if the queue does not exist, or if an override is invalid.
    pub async fn change_overrides(
        &self,
        queue: &str,
        overrides: Vec<Override>,
    ) -> Result<(), Error> {
        let call = SetQueueAttributesRequest {
            queue: queue.to_owned(),
            overrides,
            ..SetQueueAttributesRequest::default()
        };
        Box::pin(self.run(call, CallTarget::Queue(queue))).await.map(drop)
    }

    /// Tells which messages a change of attributes and overrides would delete. It changes nothing.
    ///
    /// Errors: `Refused`, if the change itself would be refused.
    pub async fn preview_queue_change(
        &self,
        change: SetQueueAttributesRequest,
    ) -> Result<SetQueueAttributesReply, Error> {
        let queue = change.queue.clone();
        let call = SetQueueAttributesRequest { dry_run: true, ..change };
        Box::pin(self.run(call, CallTarget::Queue(&queue))).await
    }

    /// Deletes a queue with all its messages.
    ///
    /// Errors: `Refused`, if the queue does not exist.
    pub async fn delete_queue(&self, queue: &str) -> Result<(), Error> {
        self.run(DeleteQueueRequest { request: None, queue: queue.to_owned() }, DIRECTORY).await?;
        self.state().invalidate_queue_route(queue);
        Ok(())
    }

    /// Starts migrating a queue to another shard. The migration runs in the background.
    ///
    /// Errors: `Refused`, if the queue or the shard does not exist, if the queue is in that shard
    /// already, or while it has a migration or a redrive.
    pub async fn migrate_queue(&self, queue: &str, shard: u32) -> Result<(), Error> {
        let call = MigrateQueueRequest { request: None, queue: queue.to_owned(), shard };
        self.run(call, CallTarget::Queue(queue)).await.map(drop)
    }

    /// Cancels a migration. This is possible until the new shard starts to serve the queue.
    ///
    /// Errors: `Refused`, if the queue is not migrating, or if the new shard already serves it.
    pub async fn cancel_migration(&self, queue: &str) -> Result<(), Error> {
        let call = CancelMigrationRequest { request: None, queue: queue.to_owned() };
        self.run(call, CallTarget::Queue(queue)).await.map(drop)
    }

    /// The state of the last migration of a queue.
    ///
    /// Errors: only those that every call has; see [`Error`]. An unknown queue gets an empty reply.
    pub async fn get_migration(&self, queue: &str) -> Result<GetMigrationReply, Error> {
        self.run(GetMigrationRequest { queue: queue.to_owned() }, CallTarget::Anywhere).await
    }

    /// Deletes all messages, including the leased ones. Returns their number.
    ///
    /// Errors: `Refused`, if the queue does not exist.
    pub async fn purge_queue(&self, queue: &str) -> Result<u64, Error> {
        let call = PurgeQueueRequest { request: None, queue: queue.to_owned() };
        Ok(self.run(call, CallTarget::Queue(queue)).await?.purged)
    }
}
