//! Refusals: the reasons why a command is not applied. Their numbers are part of the public API.

tercet_machine::refusals! {
    /// Why a command was not applied. It changed nothing. If several refusals apply, every replica
    /// returns the same one.
    pub enum Refusal;

    CountOutOfRange = 1, "the batch is empty or has too many entries; a call takes 1 to 128 messages";
    NameInvalid = 2, "the name must be 1 to 80 (of a topic: 256) letters, digits, '-' or '_', and may end with .fifo";
    QueueMissing = 3, "the queue does not exist";
    QueueExists = 4, "a queue with this name already exists";
    MaxMessagesOutOfRange = 5, "max_messages must be 1 to 1,000,000,000";
    PollingWaitOutOfRange = 6, "the wait of a receive must be at most 30 seconds";
    VisibilityTimeoutOutOfRange = 7, "the visibility timeout of a queue must be at most 12 hours";
    MaxMessageBytesOutOfRange = 8, "max_message_bytes must be 1,024 to 1,048,576";
    RetentionOutOfRange = 9, "the retention must be 1 minute to 15 days, and for a topic at most 1 day";
    RewindOutOfRange = 10, "rewind_s exceeds the retention";
    DeadLetterLimitOutOfRange = 11, "the limit of the dead-letter policy is out of range";
    DeadLetterQueueIsItself = 12, "a queue cannot be its own dead-letter queue";
    DeadLetterQueueMissing = 13, "the dead-letter queue does not exist";
    TooManyQueues = 14, "the maximum number of queues is reached";
    DelayOutOfRange = 15, "the delay exceeds the limit of 400 days";
    LeaseOutOfRange = 16, "the visibility timeout is out of range";
    BodyEmpty = 17, "the message has no body";
    BodyTooLarge = 18, "the body and the attributes of the message exceed the limit of the queue";
    HeadersOutOfRange = 19, "the message has too many headers or attributes, or one that is too long or has no name";
    SendTooLarge = 20, "the batch of messages is too large";
    QueueFull = 21, "the queue is full";
    TooManyLeased = 23, "too many messages were received and not acked";
    StaleReceipt = 24, "the receipt handle is unknown, or its visibility timeout has ended";
    NumbersExhausted = 25, "ids are exhausted, or the shard id is too large";
    PriorityOutOfRange = 26, "the priority must be 0 to 9";
    TenantOutOfRange = 27, "the tenant name is longer than 128 bytes";
    MessageGroupOutOfRange = 28, "the message group name is longer than 128 bytes";
    DedupIdOutOfRange = 29, "the deduplication id, the unique key or the idempotency key is longer than 128 bytes";
    DedupWindowOutOfRange = 30, "the deduplication window must be at most 1 day";
    TooManyLanes = 31, "the queues of this shard hold too many message groups, tenants and unique keys: consume messages, or move a queue to another shard";
    IdempotencyKeyReused = 33, "the idempotency key was used for another send: choose a new key for each send";
    TransactionOutOfRange = 35, "the transaction policy is out of range";
    DelayInTransaction = 36, "a transactional queue accepts no delayed messages";
    NotTransactional = 37, "the queue has no transaction policy: set its attribute `transaction`";
    TooManyHalfMessages = 38, "too many half messages are waiting for a commit or rollback";
    DecisionUnknown = 39, "the outcome is unknown: no half message with this id waits, and the queue remembers no decision about it; if its transaction has committed, send it again";
    AlreadyRolledBack = 40, "the half message was already rolled back, and will never be delivered: if its transaction has committed, send it again";
    RewindOff = 41, "the queue retains no acked messages, so it cannot be rewound";
    RewindPositionChanged = 42, "the queue changed while the rewind was prepared: try again";
    LeaseExpired = 43, "the visibility timeout has ended, and the message is still in the queue";
    ReceivedAgain = 44, "the visibility timeout has ended, and the message was received again";
    MessageMissing = 45, "the message is not in the queue";
    LeaseTooLong = 46, "the visibility timeout would end more than 12 hours after the receive";
    DefaultDelayOutOfRange = 47, "delay_s must be 0 to 900";
    MetadataOutOfRange = 48, "metadata allows 256 keys of 1 to 1024 bytes, and 128 KiB in all (of a subscription: 16 KiB)";
    CommandTooLarge = 49, "a value of the request is far longer than its limit";
    ShardOutOfRange = 50, "this shard cannot hold queues";
    TopicMissing = 51, "the topic does not exist";
    TopicExists = 52, "a topic with this name already exists";
    TooManyTopics = 53, "the maximum number of topics is reached";
    TopicHasSubscriptions = 54, "the topic has subscriptions: delete them first";
    SubscriptionMissing = 55, "the subscription does not exist";
    SubscriptionExists = 56, "the topic already has a subscription with this name, or an SNS subscription to this endpoint";
    TagsOutOfRange = 57, "there are too many tags, or one is empty or too long";
    BindingKeysOutOfRange = 58, "there are too many binding keys, or one is empty, too long or has too many dots";
    RoutingKeyOutOfRange = 59, "the routing key is too long or has too many dots";
    EndpointInvalid = 60, "the endpoint is neither an http URL nor a queue name";
    EndpointQueueMissing = 61, "the queue of the endpoint does not exist";
    TooManySubscriptions = 62, "the maximum number of subscriptions is reached";
    NoSubscription = 63, "the topic has no subscription";
    NothingMatches = 64, "a message matches no subscription";
    PublishTooLarge = 65, "the messages are too many or too large for the number of matching subscriptions: publish fewer in one call";
    MetadataChanged = 66, "the metadata does not have the expected values: read it again";
    TooMuchMetadata = 67, "the shard has too much metadata and too many filter policies: remove some";
    RedriveRunning = 70, "the queue is already being redriven; wait for that redrive, or cancel it";
    RedriveMissing = 71, "the queue is not being redriven";
    RateOutOfRange = 72, "the redrive rate is out of range, or max_messages is 0";
    RedriveToItself = 73, "messages cannot be moved to their own queue";
    RedriveTargetMissing = 74, "the target queue does not exist";
    FilterUnusable = 75, "a redrive does not support this filter";
    RedriveIdOutOfRange = 76, "the id of the redrive is longer than 128 bytes";
    QueueMigrated = 80, "the queue was migrated to another shard";
    QueueMigrating = 81, "the queue is being migrated";
    MigrationToSameShard = 82, "the queue is already in this shard";
    MigrationMissing = 83, "the queue is not being migrated";
    MigrationCutOver = 84, "the migration cannot be cancelled after the cutover";
    TokenFenced = 85, "the creation took too long, and the name was freed meanwhile: try again";
    ShardTimesDiffer = 86, "the time of the queue's shard is far ahead of the other's: see the health of the cluster";
    ArnInvalid = 90, "the ARN of a topic must have the form arn:PARTITION:sns:REGION:ACCOUNT:NAME, with its own name";
    FilterPolicyInvalid = 91, "the filter policy is invalid";
    TooManyFilterPolicies = 92, "a topic has at most 200 filter policies";
    FiltersTooCostly = 93, "the messages have too many values for the filter policies of the topic: publish fewer or smaller ones, or simplify the policies";
    EndpointNotFifo = 94, "a FIFO topic delivers only to queues, and a FIFO queue takes only FIFO topics and the dead letters of FIFO queues";
    MessageGroupMissing = 95, "a message of a FIFO topic needs a message group";
    DedupIdMissing = 96, "a message of a FIFO topic needs a deduplication id, unless the topic derives it from the body";
    TopicNotFifo = 97, "only a FIFO topic has message groups and deduplication";
    ProtocolUnknown = 98, "a message can have other bodies only for sqs, http and https";
    NotConfirmable = 99, "only a subscription of a URL with a format of SNS is confirmed, and only once";
    RateLimitOutOfRange = 100, "a rate is 1 to 1,000,000 deliveries in a period of one second to one day";
    BackoffOutOfRange = 101, "a backoff starts at 1 ms or more, and ends between that and one day";
    TenantLimitsOutOfRange = 102, "at most 100 tenants have limits of their own, and each has a name of 1 to 128 bytes";
    ScheduleOutOfRange = 103, "a queue has at most 1,000 schedules, each with at most 8 KiB of body and attributes";
    ScheduleMissing = 104, "the queue has no schedule with this name";
    ScheduleNotDue = 105, "the schedule is not due, or was changed";
    MessageInTransit = 106, "the message is on its way to another queue: look for it there";
    MessageUncommitted = 107, "the transaction of this half message may have committed: decide it with `tercet message commit` or `tercet message rollback`";
    TargetFull = 108, "the target queue is full";
    TopicChanged = 109, "the subscriptions of the topic have changed during the publish: try again";
    OverrideOutOfRange = 110, "overrides have the ranges of their attributes; the tenants of a queue have at most 100; a tenant has a name of up to 128 bytes, and only paused, max-in-flight and max-rate";
    AlreadyCommitted = 111, "the half message was already committed, so it cannot be rolled back";
    TransactionsUndecided = 112, "the queue has half messages, so it needs its transaction policy: commit them or roll them back first";
    OverrideDropsMessages = 113, "an override of the retention must be at least the queue's own, and cannot end by itself, because that would delete messages: give it no duration";
}

#[cfg(test)]
mod tests {
    use super::Refusal;
    use tercet_machine::Layout;

    #[test]
    fn every_refusal_has_its_own_number_and_text() {
        let mut texts: Vec<String> = Vec::new();
        assert!(Refusal::ALL.is_sorted_by(|before, after| before < after), "sorted by precedence");
        for refusal in Refusal::ALL {
            assert_eq!(Refusal::from_bytes(&refusal.to_bytes()), Ok(*refusal));
            assert!(!texts.contains(&refusal.to_string()), "{refusal} is used twice");
            texts.push(refusal.to_string());
        }
    }
}
