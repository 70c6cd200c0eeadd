//! The attributes of a queue: ranges, defaults and changes.
//!
//! Source: CMQ documentation 406/5832 (CreateQueue); dead-letter policy and transactions: API 3.0
//! (`MaxReceiveCount`, `MaxTimeToLive`, `FirstQueryInterval`, `MaxQueryCount`).
//!
//! A *check* is a request to the producer to decide.

use std::collections::BTreeMap;

use tercet_machine::{ShardId, TimestampMs};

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

/// Defines [`Attributes`] and [`AttributeChanges`] from a table of name, type and default. An
/// optional attribute also names the encoding of its change.
macro_rules! attributes {
    ($($(#[$doc:meta])* $name:ident: $type:ty = $default:expr $(=> $encoding:ty)?;)+) => {
        /// The attributes of a queue.
        #[derive(Clone, Debug, PartialEq, Eq, bilrost::Message)]
        pub struct Attributes {
            /// Key-value pairs that clients store with the queue.
            pub metadata: Metadata,
            $($(#[$doc])* pub $name: $type,)+
            /// The tenants that have limits of their own.
            #[bilrost(tag(100))]
            pub tenants: BTreeMap<String, TenantLimits>,
            /// What takes precedence over the other fields; see [`Self::in_effect`].
            pub overrides: Vec<Override>,
        }

        /// Changes to the attributes of a queue. `None` leaves an attribute unchanged, and
        /// `Some(None)` removes a policy.
        #[derive(Clone, Debug, Default, PartialEq, Eq, bilrost::Message)]
        pub struct AttributeChanges {
            /// Keys of [`Attributes::metadata`] to set; `None` removes a key.
            #[bilrost(encoding(map<general, tercet_machine::Nested>))]
            pub metadata: BTreeMap<String, Option<String>>,
            /// The values that keys of the metadata must have before the change (compare-and-set).
            /// An empty value matches a missing key.
            pub expected_metadata: BTreeMap<String, String>,
            $($(#[$doc])* $(#[bilrost(encoding($encoding))])? pub $name: Option<$type>,)+
            /// Entries of [`Attributes::tenants`] to set; the default limits remove an entry.
            #[bilrost(tag(100))]
            pub tenants: BTreeMap<String, TenantLimits>,
            /// Overrides to set. Each replaces one of the same attribute.
            pub overrides: Vec<Override>,
            /// Overrides to remove. Their values do not matter.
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
                    overrides.retain(|it| !it.has_same_target(removed));
                }
                for new in changes.overrides {
                    overrides.retain(|it| !it.has_same_target(&new));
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

// A new attribute is appended. In queues that exist already, it has the value zero.
attributes! {
    /// Maximum of visible, leased, delayed and half messages together (CMQ: maxMsgHeapNum).
    max_messages: u64 = MAX_MESSAGES_DEFAULT;
    /// How long a receive waits by default. Used by the API servers. Units: seconds.
    polling_wait_s: u32 = 0;
    /// How long a lease lasts by default. Units: seconds.
    visibility_timeout_s: u32 = VISIBILITY_TIMEOUT_S_DEFAULT;
    /// Largest message: its body and its attributes.
    max_message_bytes: u32 = MAX_MESSAGE_BYTES_DEFAULT;
    /// How long a message stays after it became visible in this queue. Units: seconds.
    retention_s: u32 = RETENTION_S_DEFAULT;
    /// How long an acked message is kept, so that a rewind can deliver it again. 0 disables
    /// rewinds. Must not exceed the retention. Units: seconds.
    rewind_s: u32 = 0;
    /// How long a deduplication id is remembered, even if its message was consumed or rolled back
    /// meanwhile. A purge forgets the id. A window of 0 disables deduplication. Units: seconds.
    dedup_window_s: u32 = 0;
    /// Where messages go that cannot be consumed. Without a policy, they stay in the queue.
    dead_letter: Option<DeadLetterPolicy> = None => tercet_machine::Nested;
    /// How undecided half messages are checked with their producers. Without a policy, the queue
    /// refuses half messages; those that exist can still be committed, but are not checked any more.
    transaction: Option<TransactionPolicy> = None => tercet_machine::Nested;
    /// Whether every event of a message is recorded. Recorded events stay until they expire.
    trace: bool = false;
    /// Delay of a message that has none of its own. Units: seconds.
    delay_s: u32 = 0;
    /// Whether a receive takes several consecutive messages of a message group.
    group_batches: bool = false;
    /// Whether a deduplication id is compared only within its message group.
    dedup_per_group: bool = false;
    /// The most messages that consumers hold at a time, or 0 for no limit.
    max_in_flight: u32 = 0;
    /// The most deliveries in a period.
    max_rate: Rate = Rate::default();
    /// As `max_in_flight`, for each tenant. A message without a tenant counts for its message group,
    /// and one without either has no such limit.
    tenant_max_in_flight: u32 = 0;
    /// As `max_rate`, for each tenant.
    tenant_max_rate: Rate = Rate::default();
    /// How long a message waits after its lease has expired, or after it was released as failed.
    backoff: Backoff = Backoff::default();
    /// Whether nothing is delivered.
    is_paused: bool = false;
    /// Who has set the dead-letter policy; see [`crate::Flow::creator`].
    dead_letter_creator: Creator = Creator::default();
    /// Whether messages are deleted at the end of the retention although there is a dead-letter queue.
    drop_expired: bool = false;
    /// See [`crate::Flow::is_paused`].
    is_flow_paused: bool = false;
}

/// When undecided half messages are checked with their producers.
#[derive(Clone, Copy, Debug, PartialEq, Eq, bilrost::Message)]
pub struct TransactionPolicy {
    /// Time from the send to the first check; later intervals double, up to an hour. Units:
    /// seconds.
    pub first_check_s: u32,
    /// The interval doubles this many times. Then the checks go on at that pace.
    pub max_checks: u32,
}

/// When a message becomes a dead letter, and where it goes.
#[derive(Clone, Debug, PartialEq, Eq, bilrost::Message)]
pub struct DeadLetterPolicy {
    /// The shard of the dead-letter queue. `None`: the same as the source queue.
    pub shard: Option<ShardId>,
    /// Name of the dead-letter queue.
    pub queue: String,
    /// What is counted.
    pub count: DeadLetterCount,
    /// The number of receives or failures at which a message becomes a dead letter. For `Age`, the
    /// limit is the age in seconds, and must be less than the retention.
    pub limit: u32,
}

/// What a dead-letter policy counts.
#[derive(Clone, Copy, Debug, PartialEq, Eq, bilrost::Enumeration)]
pub enum DeadLetterCount {
    /// Receives (SQS, and CMQ's policy 0). The next receive passes the message over, and so moves
    /// it. Until then its last consumer can still ack it.
    Received = 0,
    /// Failed deliveries: the consumer released the message as failed, or its lease expired. The
    /// message moves when the last of them ends.
    Failed = 1,
    /// Seconds since the message became visible (CMQ's policy 1). A leased message moves when its
    /// lease ends.
    Age = 2,
    /// The end of the retention. It is the reason of a dead letter, and no policy can count it.
    Expired = 3,
}

impl DeadLetterPolicy {
    pub(crate) fn address(&self) -> QueueAddress {
        QueueAddress { shard: self.shard, queue: self.queue.clone() }
    }
}

impl Attributes {
    /// Checks the sizes, most durations and the dead-letter limit. `check_policies` checks the
    /// other attributes.
    ///
    /// Refuses: `MaxMessagesOutOfRange` through `DeadLetterLimitOutOfRange`, in that order.
    pub fn check(&self) -> Result<(), Refusal> {
        let message_bytes_range = MAX_MESSAGE_BYTES_LOWER_BOUND..=MAX_MESSAGE_BYTES_UPPER_BOUND;
        let age_range = MIN_DEAD_LETTER_AGE_S..=MAX_DEAD_LETTER_AGE_S;
        let limit_fits = |policy: &DeadLetterPolicy| match policy.count {
            DeadLetterCount::Age => {
                age_range.contains(&policy.limit) && policy.limit < self.retention_s
            }
            DeadLetterCount::Expired => false,
            DeadLetterCount::Received | DeadLetterCount::Failed => {
                (1..=MAX_DEAD_LETTER_LIMIT).contains(&policy.limit)
            }
        };
        Refusal::MaxMessagesOutOfRange.unless(
            (MAX_MESSAGES_LOWER_BOUND..=MAX_MESSAGES_UPPER_BOUND).contains(&self.max_messages),
        )?;
        Refusal::PollingWaitOutOfRange.unless(self.polling_wait_s <= MAX_POLLING_WAIT_S)?;
        Refusal::VisibilityTimeoutOutOfRange
            .unless(self.visibility_timeout_s <= MAX_VISIBILITY_TIMEOUT_S)?;
        Refusal::MaxMessageBytesOutOfRange
            .unless(message_bytes_range.contains(&self.max_message_bytes))?;
        Refusal::RetentionOutOfRange
            .unless((MIN_RETENTION_S..=MAX_RETENTION_S).contains(&self.retention_s))?;
        Refusal::RewindOutOfRange.unless(self.rewind_s <= self.retention_s)?;
        Refusal::DeadLetterLimitOutOfRange.unless(self.dead_letter.as_ref().is_none_or(limit_fits))
    }

    /// Checks the remaining attributes. This is separate from [`Self::check`] because other
    /// refusals take precedence over these.
    ///
    /// Refuses: `DedupWindowOutOfRange`, `TransactionOutOfRange`, `DelayInTransaction`,
    /// `DefaultDelayOutOfRange`, `MetadataOutOfRange`, `ShardOutOfRange`, `RateLimitOutOfRange`,
    /// `BackoffOutOfRange`, `TenantLimitsOutOfRange`, `OverrideOutOfRange`.
    pub fn check_policies(&self) -> Result<(), Refusal> {
        Refusal::DedupWindowOutOfRange.unless(self.dedup_window_s <= MAX_DEDUP_WINDOW_S)?;
        let is_valid = |policy: &TransactionPolicy| {
            let is_first_check_valid =
                (MIN_FIRST_CHECK_S..=MAX_FIRST_CHECK_S).contains(&policy.first_check_s);
            is_first_check_valid && (1..=MAX_TRANSACTION_CHECKS).contains(&policy.max_checks)
        };
        Refusal::TransactionOutOfRange.unless(self.transaction.as_ref().is_none_or(is_valid))?;
        Refusal::DelayInTransaction.unless(self.transaction.is_none() || self.delay_s == 0)?;
        Refusal::DefaultDelayOutOfRange.unless(self.delay_s <= MAX_DELAY_S)?;
        Refusal::MetadataOutOfRange.unless(self.metadata.is_valid())?;
        check_shard(self.dead_letter.as_ref().and_then(|policy| policy.shard))?;
        let own_rates = self.tenants.values().filter_map(|limits| limits.max_rate);
        Refusal::RateLimitOutOfRange
            .unless(own_rates.chain([self.max_rate, self.tenant_max_rate]).all(Rate::is_valid))?;
        Refusal::BackoffOutOfRange.unless(self.backoff.is_valid())?;
        let is_name = |name: &String| (1..=MAX_TENANT_BYTES).contains(&name.len());
        Refusal::TenantLimitsOutOfRange.unless(
            self.tenants.len() <= MAX_TENANTS_WITH_LIMITS && self.tenants.keys().all(is_name),
        )?;
        let is_valid = |it: &Override| it.has_valid_target() && it.control.is_valid();
        let of_tenants = self.overrides.iter().filter(|it| !it.tenant.is_empty()).count();
        Refusal::OverrideOutOfRange
            .unless(of_tenants <= MAX_TENANT_OVERRIDES && self.overrides.iter().all(is_valid))
    }

    /// These attributes with the values of their overrides.
    #[must_use]
    pub fn in_effect(&self) -> Self {
        let mut result = self.clone();
        for Override { tenant, control, .. } in std::mem::take(&mut result.overrides) {
            match control {
                _ if !tenant.is_empty() => {
                    let limits = result.tenants.entry(tenant).or_default();
                    *limits = control.applied_to(*limits).unwrap_or(*limits);
                }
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
        let overridden = self.overrides.iter().find_map(|it| match it.control {
            Control::Backoff(backoff) => Some(backoff),
            _ => None,
        });
        overridden.unwrap_or(self.backoff)
    }

    /// When the first override ends.
    pub(crate) fn next_override_end(&self) -> Option<TimestampMs> {
        self.overrides.iter().filter_map(|it| it.until).min()
    }

    /// What counts towards the metadata of a shard. Units: bytes.
    pub(crate) fn metadata_bytes(&self) -> usize {
        let tenants =
            self.tenants.keys().map(|name| name.len().saturating_add(TENANT_LIMITS_BYTES));
        let overrides = self.overrides.iter().map(Override::bytes);
        tenants.chain(overrides).fold(self.metadata.bytes(), usize::saturating_add)
    }

    pub(crate) fn has_tenant_limits(&self) -> bool {
        self.tenant_max_in_flight > 0 || self.tenant_max_rate.count > 0 || !self.tenants.is_empty()
    }

    /// Whether the state of `throttle` is the same for both.
    pub(crate) fn has_same_limits(&self, other: &Self) -> bool {
        let limits = |it: &Self| {
            (
                it.max_in_flight,
                it.max_rate,
                it.is_paused,
                it.tenant_max_in_flight,
                it.tenant_max_rate,
            )
        };
        limits(self) == limits(other)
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
        self.dead_letter.as_ref().is_some_and(|policy| match policy.count {
            DeadLetterCount::Received => attempts.received >= policy.limit,
            DeadLetterCount::Failed => attempts.failed >= policy.limit,
            DeadLetterCount::Age | DeadLetterCount::Expired => false,
        })
    }

    /// Age at which a message becomes a dead letter. Returns `None` unless the policy counts the
    /// age. Units: milliseconds.
    pub(crate) fn dead_letter_age_ms(&self) -> Option<u64> {
        let policy =
            self.dead_letter.as_ref().filter(|policy| policy.count == DeadLetterCount::Age);
        policy.map(|policy| u64::from(policy.limit).saturating_mul(1_000))
    }

    /// How long acked messages are kept; 0: not at all. Units: milliseconds.
    pub(crate) fn rewind_ms(&self) -> u64 {
        u64::from(self.rewind_s).saturating_mul(1_000)
    }
}
