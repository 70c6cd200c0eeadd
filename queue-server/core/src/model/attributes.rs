//! The attributes of a queue: ranges, defaults and changes.
//!
//! Source: CMQ documentation 406/5832 (CreateQueue); dead-letter policy and transactions: API 3.0
//! (`MaxReceiveCount`, `MaxTimeToLive`, `FirstQueryInterval`, `MaxQueryCount`).
//!
//! A *check* is a request to the producer to decide.

use std::collections::BTreeMap;

use tercet_machine::{Count as _, ShardId, TimestampMs};

use crate::limits::{
    MAX_DEAD_LETTER_AGE_S, MAX_DEAD_LETTER_LIMIT, MAX_DEDUP_WINDOW_S, MAX_DELAY_S,
    MAX_FIRST_CHECK_S, MAX_MESSAGE_BYTES_DEFAULT, MAX_MESSAGE_BYTES_LOWER_BOUND,
    MAX_MESSAGE_BYTES_UPPER_BOUND, MAX_MESSAGES_DEFAULT, MAX_MESSAGES_LOWER_BOUND,
    MAX_MESSAGES_UPPER_BOUND, MAX_POLLING_WAIT_S, MAX_RETENTION_S, MAX_TRANSACTION_CHECKS,
    MAX_VISIBILITY_TIMEOUT_S, MIN_DEAD_LETTER_AGE_S, MIN_FIRST_CHECK_S, MIN_RETENTION_S,
    RETENTION_S_DEFAULT, VISIBILITY_TIMEOUT_S_DEFAULT,
};
use crate::limits::{
    MAX_TENANT_BYTES, MAX_TENANT_OVERRIDES, MAX_TENANTS_WITH_LIMITS, TENANT_LIMITS_BYTES,
};
use crate::model::address::{QueueAddress, check_shard};
use crate::model::attempts::DeliveryAttempts;
use crate::model::controls::{Backoff, Rate, TenantLimits};
use crate::model::flow::Creator;
use crate::model::metadata::Metadata;
use crate::model::overrides::{Control, Override};
use crate::model::refusal::Refusal;

/// Defines [`Attributes`] and [`AttributeChanges`] from a table. A line has the attribute's tag in
/// each of the two, its name, its type and its default. An optional attribute also names the
/// encoding of its change.
macro_rules! attributes {
    ($(
        $(#[$doc:meta])*
        ($tag:literal, $change_tag:literal) $name:ident: $type:ty = $default:expr $(=> $encoding:ty)?;
    )+) => {
        /// The attributes of a queue.
        #[derive(Clone, Debug, PartialEq, Eq, bilrost::Message)]
        pub struct Attributes {
            /// Key-value pairs that clients store with the queue.
            #[bilrost(1)]
            pub metadata: Metadata,
            $($(#[$doc])* #[bilrost($tag)] pub $name: $type,)+
            /// The tenants that have limits of their own.
            #[bilrost(tag(100))]
            pub tenants: BTreeMap<String, TenantLimits>,
            /// What takes precedence over the other fields; see [`Self::in_effect`].
            #[bilrost(101)]
            pub overrides: Vec<Override>,
        }

        /// Changes to the attributes of a queue. `None` leaves an attribute unchanged, and
        /// `Some(None)` removes a policy.
        #[derive(Clone, Debug, Default, PartialEq, Eq, bilrost::Message)]
        pub struct AttributeChanges {
            /// Keys of [`Attributes::metadata`] to set; `None` removes a key.
            #[bilrost(tag(1), encoding(map<general, tercet_machine::Nested>))]
            pub metadata: BTreeMap<String, Option<String>>,
            /// The values that keys of the metadata must have before the change (compare-and-set).
            /// An empty value matches a missing key.
            #[bilrost(2)]
            pub expected_metadata: BTreeMap<String, String>,
            $(
                $(#[$doc])*
                #[bilrost(tag($change_tag) $(, encoding($encoding))?)]
                pub $name: Option<$type>,
            )+
            /// Entries of [`Attributes::tenants`] to set; the default limits remove an entry.
            #[bilrost(tag(100))]
            pub tenants: BTreeMap<String, TenantLimits>,
            /// Overrides to set. Each replaces one of the same attribute.
            #[bilrost(101)]
            pub overrides: Vec<Override>,
            /// Overrides to remove. Their values do not matter.
            #[bilrost(102)]
            pub removed_overrides: Vec<Override>,
        }

        impl Default for Attributes {
            fn default() -> Self {
                Self {
                    metadata: Metadata::default(),
                    tenants: BTreeMap::new(),
                    overrides: Vec::new(),
                    $($name: $default,)+
                }
            }
        }

        impl Attributes {
            /// These attributes with `changes` applied.
            #[must_use]
            pub fn changed(&self, changes: AttributeChanges) -> Self {
                let mut tenants = self.tenants.clone();
                tenants.extend(changes.tenants);
                tenants.retain(|_, limits| *limits != TenantLimits::default());

                let mut overrides = self.overrides.clone();
                for removed in &changes.removed_overrides {
                    overrides.retain(|old| !old.has_same_target(removed));
                }
                for new in changes.overrides {
                    overrides.retain(|old| !old.has_same_target(&new));
                    overrides.push(new);
                }

                Self {
                    tenants,
                    overrides,
                    metadata: self.metadata.changed(changes.metadata),
                    $($name: changes.$name.unwrap_or_else(|| Clone::clone(&self.$name)),)+
                }
            }
        }
    };
}

// A new attribute takes the next free tags. In queues that exist already, it has the value zero.
attributes! {
    /// Maximum of visible, leased, delayed and half messages together (CMQ: maxMsgHeapNum).
    (2, 3) max_messages: u64 = MAX_MESSAGES_DEFAULT;
    /// How long a receive waits by default. Used by the API servers. Units: seconds.
    (3, 4) polling_wait_s: u32 = 0;
    /// How long a lease lasts by default. Units: seconds.
    (4, 5) visibility_timeout_s: u32 = VISIBILITY_TIMEOUT_S_DEFAULT;
    /// Largest message: its body and its attributes.
    (5, 6) max_message_bytes: u32 = MAX_MESSAGE_BYTES_DEFAULT;
    /// How long a message stays after it became visible in this queue. Units: seconds.
    (6, 7) retention_s: u32 = RETENTION_S_DEFAULT;
    /// How long an acked message is kept, so that a rewind can deliver it again. 0 disables
    /// rewinds. Must not exceed the retention. Units: seconds.
    (7, 8) rewind_s: u32 = 0;
    /// How long a deduplication id is remembered, even if its message was consumed or rolled back
    /// meanwhile. A purge forgets the id. A window of 0 disables deduplication. Units: seconds.
    (8, 9) dedup_window_s: u32 = 0;
    /// Where messages go that cannot be consumed. Without a policy, they stay in the queue.
    (9, 10) dead_letter: Option<DeadLetterPolicy> = None => tercet_machine::Nested;
    /// How undecided half messages are checked with their producers. Without a policy, the queue
    /// refuses half messages. The policy cannot be removed while any half message is undecided.
    (10, 11) transaction: Option<TransactionPolicy> = None => tercet_machine::Nested;
    /// Whether every event of a message is recorded. Recorded events stay until they expire.
    (11, 12) trace: bool = false;
    /// Delay of a message that has none of its own. Units: seconds.
    (12, 13) delay_s: u32 = 0;
    /// Whether a receive takes several consecutive messages of a message group.
    (13, 14) group_batches: bool = false;
    /// Whether a deduplication id is compared only within its message group.
    (14, 15) dedup_per_group: bool = false;
    /// The most messages that are in flight at a time, or 0 for no limit.
    (15, 16) max_in_flight: u32 = 0;
    /// The most deliveries in a period.
    (16, 17) max_rate: Rate = Rate::default();
    /// As `max_in_flight`, for each tenant. A message without a tenant counts for its message
    /// group, and one without either has no such limit.
    (17, 18) tenant_max_in_flight: u32 = 0;
    /// As `max_rate`, for each tenant.
    (18, 19) tenant_max_rate: Rate = Rate::default();
    /// How long a message waits after its lease has expired, or after it was nacked as failed.
    (19, 20) backoff: Backoff = Backoff::default();
    /// Whether nothing is delivered.
    (20, 21) is_paused: bool = false;
    /// Who has set the dead-letter policy; see [`crate::Flow::creator`].
    (21, 22) dead_letter_creator: Creator = Creator::default();
    /// Whether messages are deleted at the end of the retention although there is a dead-letter
    /// queue.
    (22, 23) drop_expired: bool = false;
    /// See [`crate::Flow::is_paused`].
    (23, 24) is_flow_paused: bool = false;
}

/// When undecided half messages are checked with their producers.
#[derive(Clone, Copy, Debug, PartialEq, Eq, bilrost::Message)]
pub struct TransactionPolicy {
    /// Time from the send to the first check; later intervals double, up to an hour. Units:
    /// seconds.
    #[bilrost(1)]
    pub first_check_s: u32,
    /// The interval doubles this many times. Then the checks go on at that pace.
    #[bilrost(2)]
    pub max_checks: u32,
}

/// When a message becomes a dead letter, and where it goes.
#[derive(Clone, Debug, PartialEq, Eq, bilrost::Message)]
pub struct DeadLetterPolicy {
    /// The shard of the dead-letter queue. `None`: the same as the source queue.
    #[bilrost(1)]
    pub shard: Option<ShardId>,
    /// Name of the dead-letter queue.
    #[bilrost(2)]
    pub queue: String,
    /// What is counted.
    #[bilrost(3)]
    pub count: DeadLetterCount,
    /// The number of receives or failures at which a message becomes a dead letter. For `Age`, the
    /// limit is the age in seconds, and must be less than the retention.
    #[bilrost(4)]
    pub limit: u32,
}

/// What a dead-letter policy counts.
#[derive(Clone, Copy, Debug, PartialEq, Eq, bilrost::Enumeration)]
pub enum DeadLetterCount {
    /// Receives (SQS, and CMQ's policy 0). The next receive skips the message, and so moves
    /// it. Until then its last consumer can still ack it.
    Received = 0,
    /// Failed deliveries: the consumer nacked the message as failed, or its lease expired. The
    /// message moves when the last of them ends.
    Failed = 1,
    /// Seconds since the message became visible (CMQ's policy 1). A leased message moves when its
    /// lease ends.
    Age = 2,
    /// The end of the retention. It is the reason of a dead letter, and no policy can count it.
    Expired = 3,
}

impl TransactionPolicy {
    fn is_valid(self) -> bool {
        (MIN_FIRST_CHECK_S..=MAX_FIRST_CHECK_S).contains(&self.first_check_s)
            && (1..=MAX_TRANSACTION_CHECKS).contains(&self.max_checks)
    }
}

impl DeadLetterPolicy {
    pub(crate) fn address(&self) -> QueueAddress {
        QueueAddress { shard: self.shard, queue: self.queue.clone() }
    }

    /// Whether the limit is in range for a queue with this retention.
    fn has_valid_limit(&self, retention_s: u32) -> bool {
        match self.count {
            DeadLetterCount::Received | DeadLetterCount::Failed => {
                (1..=MAX_DEAD_LETTER_LIMIT).contains(&self.limit)
            }
            DeadLetterCount::Age => {
                (MIN_DEAD_LETTER_AGE_S..=MAX_DEAD_LETTER_AGE_S).contains(&self.limit)
                    && self.limit < retention_s
            }
            DeadLetterCount::Expired => false,
        }
    }
}

impl Attributes {
    /// Checks the sizes, most durations and the dead-letter limit. `check_policies` checks the
    /// other attributes.
    ///
    /// Refuses: `MaxMessagesOutOfRange` through `DeadLetterLimitOutOfRange`, in that order.
    pub fn check(&self) -> Result<(), Refusal> {
        if !(MAX_MESSAGES_LOWER_BOUND..=MAX_MESSAGES_UPPER_BOUND).contains(&self.max_messages) {
            return Err(Refusal::MaxMessagesOutOfRange);
        }
        if self.polling_wait_s > MAX_POLLING_WAIT_S {
            return Err(Refusal::PollingWaitOutOfRange);
        }
        if self.visibility_timeout_s > MAX_VISIBILITY_TIMEOUT_S {
            return Err(Refusal::VisibilityTimeoutOutOfRange);
        }
        let message_bytes_range = MAX_MESSAGE_BYTES_LOWER_BOUND..=MAX_MESSAGE_BYTES_UPPER_BOUND;
        if !message_bytes_range.contains(&self.max_message_bytes) {
            return Err(Refusal::MaxMessageBytesOutOfRange);
        }

        // The retention also bounds the rewind, and the age of a dead letter.
        if !(MIN_RETENTION_S..=MAX_RETENTION_S).contains(&self.retention_s) {
            return Err(Refusal::RetentionOutOfRange);
        }
        if self.rewind_s > self.retention_s {
            return Err(Refusal::RewindOutOfRange);
        }
        if let Some(policy) = &self.dead_letter
            && !policy.has_valid_limit(self.retention_s)
        {
            return Err(Refusal::DeadLetterLimitOutOfRange);
        }
        Ok(())
    }

    /// Checks the remaining attributes. This is separate from [`Self::check`] because other
    /// refusals take precedence over these.
    ///
    /// Refuses: `DedupWindowOutOfRange`, `TransactionOutOfRange`, `DelayInTransaction`,
    /// `DefaultDelayOutOfRange`, `MetadataOutOfRange`, `ShardOutOfRange`, `RateLimitOutOfRange`,
    /// `BackoffOutOfRange`, `TenantLimitsOutOfRange`, `OverrideOutOfRange`.
    pub fn check_policies(&self) -> Result<(), Refusal> {
        if self.dedup_window_s > MAX_DEDUP_WINDOW_S {
            return Err(Refusal::DedupWindowOutOfRange);
        }

        if let Some(policy) = self.transaction {
            if !policy.is_valid() {
                return Err(Refusal::TransactionOutOfRange);
            }
            if self.delay_s > 0 {
                return Err(Refusal::DelayInTransaction);
            }
        }

        if self.delay_s > MAX_DELAY_S {
            return Err(Refusal::DefaultDelayOutOfRange);
        }
        if !self.metadata.is_valid() {
            return Err(Refusal::MetadataOutOfRange);
        }
        if let Some(policy) = &self.dead_letter {
            check_shard(policy.shard)?;
        }

        self.check_controls()?;
        self.check_overrides()
    }

    /// Checks the rates, the backoff, and the limits of tenants.
    fn check_controls(&self) -> Result<(), Refusal> {
        let tenant_rates = self.tenants.values().filter_map(|limits| limits.max_rate);
        if !tenant_rates.chain([self.max_rate, self.tenant_max_rate]).all(Rate::is_valid) {
            return Err(Refusal::RateLimitOutOfRange);
        }
        if !self.backoff.is_valid() {
            return Err(Refusal::BackoffOutOfRange);
        }

        let has_invalid_name =
            self.tenants.keys().any(|name| !(1..=MAX_TENANT_BYTES).contains(&name.len()));
        if self.tenants.len() > MAX_TENANTS_WITH_LIMITS || has_invalid_name {
            return Err(Refusal::TenantLimitsOutOfRange);
        }
        Ok(())
    }

    fn check_overrides(&self) -> Result<(), Refusal> {
        let of_tenants = self.overrides.iter().filter(|entry| !entry.tenant.is_empty()).count();
        let are_valid =
            self.overrides.iter().all(|entry| entry.has_valid_target() && entry.control.is_valid());
        if of_tenants > MAX_TENANT_OVERRIDES || !are_valid {
            return Err(Refusal::OverrideOutOfRange);
        }
        Ok(())
    }

    /// These attributes with the values of their overrides.
    #[must_use]
    pub fn in_effect(&self) -> Self {
        let mut result = self.clone();
        for Override { tenant, control, .. } in std::mem::take(&mut result.overrides) {
            if !tenant.is_empty() {
                let limits = result.tenants.entry(tenant).or_default();
                *limits = control.applied_to(*limits).unwrap_or(*limits);
                continue;
            }

            match control {
                Control::Paused(is_paused) => result.is_paused = is_paused,
                Control::MaxInFlight(count) => result.max_in_flight = count,
                Control::MaxRate(rate) => result.max_rate = rate,
                Control::TenantMaxInFlight(count) => result.tenant_max_in_flight = count,
                Control::TenantMaxRate(rate) => result.tenant_max_rate = rate,
                Control::Backoff(backoff) => result.backoff = backoff,
                Control::Retention(seconds) => result.retention_s = seconds.max(self.retention_s),
            }
        }
        result
    }

    /// The backoff of [`Self::in_effect`], without a copy of the rest.
    pub(crate) fn backoff_in_effect(&self) -> Backoff {
        let overridden = self.overrides.iter().find_map(|entry| match entry.control {
            Control::Backoff(backoff) => Some(backoff),
            _ => None,
        });
        overridden.unwrap_or(self.backoff)
    }

    /// When the first override ends.
    pub(crate) fn next_override_end(&self) -> Option<TimestampMs> {
        self.overrides.iter().filter_map(|entry| entry.until).min()
    }

    /// What counts towards the metadata of a shard. Units: bytes.
    pub(crate) fn metadata_bytes(&self) -> usize {
        let tenants = self.tenants.keys().map(|name| name.len().plus(TENANT_LIMITS_BYTES));
        let overrides = self.overrides.iter().map(Override::bytes);
        tenants.chain(overrides).fold(self.metadata.bytes(), usize::plus)
    }

    pub(crate) fn has_tenant_limits(&self) -> bool {
        self.tenant_max_in_flight > 0 || self.tenant_max_rate.count > 0 || !self.tenants.is_empty()
    }

    /// Whether the state of `throttle` is the same for both.
    pub(crate) fn has_same_limits(&self, other: &Self) -> bool {
        self.max_in_flight == other.max_in_flight
            && self.max_rate == other.max_rate
            && self.is_paused == other.is_paused
            && self.tenant_max_in_flight == other.tenant_max_in_flight
            && self.tenant_max_rate == other.tenant_max_rate
            && self.tenants == other.tenants
            && self.overrides == other.overrides
    }

    /// The same attributes, without the shard of the dead-letter queue if that shard is `home`.
    pub(crate) fn relative_to(mut self, home: ShardId) -> Self {
        if let Some(policy) = &mut self.dead_letter {
            policy.shard = policy.shard.filter(|shard| *shard != home);
        }
        self
    }

    pub(crate) fn visibility_timeout_ms(&self) -> u64 {
        u64::from(self.visibility_timeout_s).saturating_mul(1_000)
    }

    /// The retention in effect.
    pub(crate) fn retention_ms(&self) -> u64 {
        let overridden = self.overrides.iter().find_map(Override::retention_s);
        u64::from(overridden.unwrap_or(0).max(self.retention_s)).saturating_mul(1_000)
    }

    /// Whether messages become dead letters at the end of the retention, instead of being deleted.
    #[must_use]
    pub const fn expires_to_dead_letters(&self) -> bool {
        self.dead_letter.is_some() && !self.drop_expired
    }

    /// The name of the dead-letter queue.
    pub(crate) fn dead_letter_queue(&self) -> Option<&str> {
        self.dead_letter.as_ref().map(|policy| policy.queue.as_str())
    }

    /// Whether these attributes delete an old message that `other` would keep.
    #[must_use]
    pub fn deletes_sooner_than(&self, other: &Self) -> bool {
        self.retention_ms() < other.retention_ms()
            || (other.expires_to_dead_letters() && !self.expires_to_dead_letters())
    }

    /// Whether a message that has used up its attempts waits for the next receive.
    pub(crate) fn counts_receives(&self) -> bool {
        self.dead_letter.as_ref().is_some_and(|policy| policy.count == DeadLetterCount::Received)
    }

    /// Whether a message with these attempts is not delivered again.
    pub(crate) fn has_exhausted_attempts(&self, attempts: &DeliveryAttempts) -> bool {
        let Some(policy) = &self.dead_letter else { return false };
        match policy.count {
            DeadLetterCount::Received => attempts.received >= policy.limit,
            DeadLetterCount::Failed => attempts.failed >= policy.limit,
            DeadLetterCount::Age | DeadLetterCount::Expired => false,
        }
    }

    /// Age at which a message becomes a dead letter. Returns `None` unless the policy counts the
    /// age. Units: milliseconds.
    pub(crate) fn dead_letter_age_ms(&self) -> Option<u64> {
        let policy = self.dead_letter.as_ref()?;
        if policy.count != DeadLetterCount::Age {
            return None;
        }
        Some(u64::from(policy.limit).saturating_mul(1_000))
    }

    /// How long acked messages are kept; 0: not at all. Units: milliseconds.
    pub(crate) fn rewind_ms(&self) -> u64 {
        u64::from(self.rewind_s).saturating_mul(1_000)
    }
}
