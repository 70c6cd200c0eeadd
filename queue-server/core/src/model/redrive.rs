//! Redrives: jobs that move messages out of a queue, normally dead letters back to where they came
//! from. A job can also delete the messages that match, such as all of one tenant.
//!
//! ```text
//!  start ──> Running ──ticks──> Done
//!               │  cursor ──────────────>     the job is a row, so a new leader continues it
//!               ├──stop──> Stopped
//!               └──a target is missing──> Failed, if the options request it
//! ```
//!
//! This module has the options and the state of a redrive, and `redrive_job` runs it. Only messages
//! that were enqueued before the start are moved. Otherwise a message that fails again would be
//! redriven forever.

use tercet_machine::{ShardId, Tagged, TimestampMs};

use crate::limits::{
    MAX_FILTER_ATTRIBUTES, MAX_MESSAGE_GROUP_BYTES, MAX_ORIGIN_BYTES, MAX_REDRIVE_RATE,
    MAX_TENANT_BYTES,
};
use crate::model::address::{BlockedReason, QueueAddress, check_shard};
use crate::model::attributes::DeadLetterCount;
use crate::model::flow::Creator;
use crate::model::ids::DeliveryNumber;
use crate::model::message::{Header, headers_fit};
use crate::model::refusal::Refusal;

/// What a redrive does.
#[derive(Clone, Debug, Default, PartialEq, Eq, bilrost::Message)]
pub struct RedriveOptions {
    /// The target queue. If it is `None`, each message returns to the queue it came from, and a
    /// message that was sent directly to this queue stays.
    pub to: Option<QueueAddress>,
    /// Which messages are moved.
    pub filter: RedriveFilter,
    /// Maximum number of messages to move. `None` moves all that match.
    pub max_messages: Option<u64>,
    /// Maximum number of messages per second, or `None` for no limit.
    pub rate: Option<u32>,
    /// Only count the messages that match.
    pub is_dry_run: bool,
    /// An optional id that the caller chooses, to make the start idempotent. Starting a redrive
    /// with the id of a remembered one does nothing.
    pub id: String,
    /// Whether the redrive fails when a target does not exist. Otherwise it waits for the queue.
    pub fail_if_target_missing: bool,
    /// Patterns of the queues and topics to which messages may return, or `None` for all. Other
    /// messages stay.
    #[bilrost(encoding(packed))]
    pub allowed_origins: Option<Vec<String>>,
    /// Who has started it.
    pub creator: Creator,
    /// Delete the messages that match, instead of moving them. `to` must be `None`.
    pub deletes: bool,
}

/// Which messages a redrive moves: those that match all conditions.
#[derive(Clone, Debug, Default, PartialEq, Eq, bilrost::Message)]
pub struct RedriveFilter {
    /// The message has this header.
    pub header: Option<Header>,
    /// It was sent before this time.
    pub sent_before: Option<TimestampMs>,
    /// It was sent at this time or later.
    pub sent_from: Option<TimestampMs>,
    /// It became a dead letter for this reason.
    pub reason: Option<DeadLetterCount>,
    /// It came from the queue with this name.
    pub origin: Option<String>,
    /// Minimum number of failures in the queue it came from. For a message that was sent directly
    /// to this queue, its failures here count.
    pub min_failed: u32,
    /// Minimum number of receives, counted in the same queue as `min_failed`.
    pub min_received: u32,
    /// It has attributes with these names and values. They are stored with the body, so only the
    /// leader checks them.
    pub attributes: Vec<Header>,
    /// It has this tenant, or it has none and this message group.
    pub tenant: Option<String>,
    /// It has this message group.
    pub group: Option<String>,
}

impl RedriveFilter {
    /// Whether messages in backoff match too. Whoever clears out a tenant or a group means those as
    /// well, and one of them may be what blocks the group.
    pub(crate) const fn includes_parked(&self) -> bool {
        self.tenant.is_some() || self.group.is_some()
    }
}

/// The state of a redrive.
#[derive(Clone, Copy, Debug, PartialEq, Eq, bilrost::Enumeration)]
pub enum RedriveState {
    /// Ticks move messages.
    Running = 1,
    /// All messages that match were moved, or as many as requested.
    Done = 2,
    /// It was stopped.
    Stopped = 3,
    /// A target does not exist.
    Failed = 4,
}

bilrost::empty_state_via_for_overwrite!(RedriveState);

/// A redrive, and its row.
#[derive(Clone, Debug, PartialEq, Eq, bilrost::Message)]
pub struct RedriveJob {
    /// What it does.
    pub options: RedriveOptions,
    /// Its state.
    pub state: RedriveState,
    /// When it was started.
    pub started: TimestampMs,
    /// When it made the last step, or ended.
    pub changed: TimestampMs,
    /// Visible messages of the queue at the start.
    pub visible_at_start: u64,
    /// Messages that were scanned.
    pub scanned: u64,
    /// Scanned messages that matched.
    pub matched: u64,
    /// Matching messages that were moved, or deleted.
    pub moved: u64,
    /// Matching messages that their target queue does not accept. They are tried again after all
    /// others.
    pub blocked_messages: u64,
    /// Why the last of them could not move.
    pub blocked: Option<BlockedReason>,
    /// The position in the queue at which the next step continues. All lower positions were
    /// scanned.
    pub(crate) cursor: u64,
    /// When the next step is due.
    pub(crate) next_step_at: TimestampMs,
    /// The shard of the queue.
    pub(crate) home: ShardId,
    /// The queue's next delivery number at the start. Messages in transit with a lower number were
    /// sent by an earlier redrive.
    pub(crate) first_delivery: DeliveryNumber,
    /// How many messages had come into the queue at the start.
    pub(crate) entered_at_start: u64,
    /// Once it is done: messages that it could not look at, because they were delayed or in flight.
    pub left_invisible: u64,
    /// Once it is done: visible messages that it has left although it has no filter. Most have no origin.
    pub left_visible: u64,
    /// The messages that it could not reach at the start.
    pub(crate) invisible_at_start: u64,
}

impl Tagged for RedriveJob {}

/// The row with the redrives before the last one, newest first.
#[derive(Debug, bilrost::Message)]
pub(crate) struct EarlierRedrives(pub(crate) Vec<RedriveJob>);

impl Tagged for EarlierRedrives {}

impl RedriveOptions {
    /// Refuses, in this order: `HeadersOutOfRange`, `ShardOutOfRange`.
    pub(crate) fn check(&self) -> Result<(), Refusal> {
        let fits = |header: &Header| headers_fit(core::slice::from_ref(header));
        Refusal::HeadersOutOfRange.unless(self.filter.header.as_ref().is_none_or(fits))?;
        Refusal::HeadersOutOfRange.unless(self.filter.attributes.len() <= MAX_FILTER_ATTRIBUTES)?;
        check_shard(self.to.as_ref().and_then(|address| address.shard))
    }

    /// Refuses: `FilterUnusable`.
    pub(crate) fn check_filter(&self) -> Result<(), Refusal> {
        let RedriveFilter { origin, tenant, group, .. } = &self.filter;
        let limits = [
            (origin, MAX_ORIGIN_BYTES),
            (tenant, MAX_TENANT_BYTES),
            (group, MAX_MESSAGE_GROUP_BYTES),
        ];
        let fits = limits.iter().all(|(name, max)| name.as_ref().is_none_or(|it| it.len() <= *max));
        Refusal::FilterUnusable.unless(fits && !(self.deletes && self.to.is_some()))
    }

    /// Refuses: `RateOutOfRange`.
    pub(crate) fn check_rate(&self) -> Result<(), Refusal> {
        let fits = self.rate.is_none_or(|rate| (1..=MAX_REDRIVE_RATE).contains(&rate));
        Refusal::RateOutOfRange.unless(fits && self.max_messages != Some(0))
    }
}

impl RedriveJob {
    pub(crate) const fn new(
        options: RedriveOptions,
        home: ShardId,
        first_delivery: DeliveryNumber,
        visible_at_start: u64,
        now: TimestampMs,
    ) -> Self {
        Self {
            options,
            state: RedriveState::Running,
            started: now,
            changed: now,
            visible_at_start,
            scanned: 0,
            matched: 0,
            moved: 0,
            blocked_messages: 0,
            blocked: None,
            cursor: 0,
            next_step_at: now,
            home,
            first_delivery,
            entered_at_start: 0,
            left_invisible: 0,
            left_visible: 0,
            invisible_at_start: 0,
        }
    }

    /// When the next step is due. Returns `None` if the job has ended.
    pub(crate) fn due(&self) -> Option<TimestampMs> {
        (self.state == RedriveState::Running).then_some(self.next_step_at)
    }

    /// Fails the job if a target is missing and the options forbid waiting for it.
    pub(crate) fn fail_if_target_missing(&mut self) {
        if self.options.fail_if_target_missing && self.blocked == Some(BlockedReason::QueueMissing)
        {
            self.state = RedriveState::Failed;
        }
    }

    /// Starts the scan again. It counts the remaining messages anew, so the counters go back to the
    /// number of moved messages.
    pub(crate) const fn restart_scan(&mut self) {
        self.cursor = 0;
        self.scanned = self.moved;
        self.matched = self.moved;
    }

    /// How many messages may still be moved.
    pub(crate) fn remaining_moves(&self) -> u64 {
        let max =
            self.options.max_messages.filter(|_| !self.options.is_dry_run).unwrap_or(u64::MAX);
        max.saturating_sub(self.moved)
    }
}
