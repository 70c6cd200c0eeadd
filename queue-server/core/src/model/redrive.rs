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
    #[bilrost(1)]
    pub to: Option<QueueAddress>,
    /// Which messages are moved.
    #[bilrost(2)]
    pub filter: RedriveFilter,
    /// Maximum number of messages to move. `None` moves all that match.
    #[bilrost(3)]
    pub max_messages: Option<u64>,
    /// Maximum number of messages per second, or `None` for no limit.
    #[bilrost(4)]
    pub rate: Option<u32>,
    /// Only count the messages that match.
    #[bilrost(5)]
    pub is_dry_run: bool,
    /// An optional id that the caller chooses, to make the start idempotent. Starting a redrive
    /// with the id of a remembered one does nothing.
    #[bilrost(6)]
    pub id: String,
    /// Whether the redrive fails when a target does not exist. Otherwise it waits for the queue.
    #[bilrost(7)]
    pub fail_if_target_missing: bool,
    /// Patterns of the queues and topics to which messages may return, or `None` for all. Other
    /// messages stay.
    #[bilrost(tag(8), encoding(packed))]
    pub allowed_origins: Option<Vec<String>>,
    /// Who has started it.
    #[bilrost(9)]
    pub creator: Creator,
    /// Delete the messages that match, instead of moving them. `to` must be `None`.
    #[bilrost(10)]
    pub deletes: bool,
}

/// Which messages a redrive moves: those that match all conditions.
#[derive(Clone, Debug, Default, PartialEq, Eq, bilrost::Message)]
pub struct RedriveFilter {
    /// The message has this header.
    #[bilrost(1)]
    pub header: Option<Header>,
    /// It was sent before this time.
    #[bilrost(2)]
    pub sent_before: Option<TimestampMs>,
    /// It was sent at this time or later.
    #[bilrost(3)]
    pub sent_from: Option<TimestampMs>,
    /// It became a dead letter for this reason.
    #[bilrost(4)]
    pub reason: Option<DeadLetterCount>,
    /// It came from the queue with this name.
    #[bilrost(5)]
    pub origin: Option<String>,
    /// Minimum number of failures in the queue it came from. For a message that was sent directly
    /// to this queue, its failures here count.
    #[bilrost(6)]
    pub min_failed: u32,
    /// Minimum number of receives, counted in the same queue as `min_failed`.
    #[bilrost(7)]
    pub min_received: u32,
    /// It has attributes with these names and values. They are stored with the body, so only the
    /// leader checks them.
    #[bilrost(8)]
    pub attributes: Vec<Header>,
    /// It has this tenant, or it has none and this message group.
    #[bilrost(9)]
    pub tenant: Option<String>,
    /// It has this message group.
    #[bilrost(10)]
    pub group: Option<String>,
}

impl RedriveFilter {
    /// Whether messages in backoff match too. An operator who clears out a tenant or a group means
    /// those as well, and one of them may be what blocks the group.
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
    #[bilrost(1)]
    pub options: RedriveOptions,
    /// Its state.
    #[bilrost(2)]
    pub state: RedriveState,
    /// When it was started.
    #[bilrost(3)]
    pub started: TimestampMs,
    /// When it made the last step, or ended.
    #[bilrost(4)]
    pub changed: TimestampMs,
    /// Visible messages of the queue at the start.
    #[bilrost(5)]
    pub visible_at_start: u64,
    /// Messages that were scanned.
    #[bilrost(6)]
    pub scanned: u64,
    /// Scanned messages that matched.
    #[bilrost(7)]
    pub matched: u64,
    /// Matching messages that were moved, or deleted.
    #[bilrost(8)]
    pub moved: u64,
    /// Matching messages that their target queue does not accept. They are tried again after all
    /// others.
    #[bilrost(9)]
    pub blocked_messages: u64,
    /// Why the last of them could not move.
    #[bilrost(10)]
    pub blocked: Option<BlockedReason>,
    /// The position in the queue at which the next step continues. All lower positions were
    /// scanned.
    #[bilrost(11)]
    pub(crate) cursor: u64,
    /// When the next step is due.
    #[bilrost(12)]
    pub(crate) next_step_at: TimestampMs,
    /// The shard of the queue.
    #[bilrost(13)]
    pub(crate) home: ShardId,
    /// The queue's next delivery number at the start. Messages in transit with a lower number were
    /// sent by an earlier redrive.
    #[bilrost(14)]
    pub(crate) first_delivery: DeliveryNumber,
    /// How many messages had come into the queue at the start.
    #[bilrost(15)]
    pub(crate) entered_at_start: u64,
    /// Once it is done: messages that it could not scan, because they were delayed or in flight.
    #[bilrost(16)]
    pub left_invisible: u64,
    /// Once it is done: visible messages that remain although it has no filter. Most have no
    /// origin.
    #[bilrost(17)]
    pub left_visible: u64,
    /// The messages that it could not scan at the start, because they were invisible.
    #[bilrost(18)]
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
        if let Some(header) = &self.filter.header
            && !headers_fit(core::slice::from_ref(header))
        {
            return Err(Refusal::HeadersOutOfRange);
        }
        if self.filter.attributes.len() > MAX_FILTER_ATTRIBUTES {
            return Err(Refusal::HeadersOutOfRange);
        }

        check_shard(self.to.as_ref().and_then(|address| address.shard))
    }

    /// Refuses: `FilterUnusable`.
    pub(crate) fn check_filter(&self) -> Result<(), Refusal> {
        let RedriveFilter { origin, tenant, group, .. } = &self.filter;
        let has_long_name = origin.as_ref().is_some_and(|name| name.len() > MAX_ORIGIN_BYTES)
            || tenant.as_ref().is_some_and(|name| name.len() > MAX_TENANT_BYTES)
            || group.as_ref().is_some_and(|name| name.len() > MAX_MESSAGE_GROUP_BYTES);
        let deletes_and_moves = self.deletes && self.to.is_some();

        if has_long_name || deletes_and_moves {
            return Err(Refusal::FilterUnusable);
        }
        Ok(())
    }

    /// Refuses: `RateOutOfRange`.
    pub(crate) fn check_rate(&self) -> Result<(), Refusal> {
        let has_invalid_rate =
            self.rate.is_some_and(|rate| !(1..=MAX_REDRIVE_RATE).contains(&rate));
        if has_invalid_rate || self.max_messages == Some(0) {
            return Err(Refusal::RateOutOfRange);
        }
        Ok(())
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
        if self.state == RedriveState::Running { Some(self.next_step_at) } else { None }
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
        let max = match self.options.max_messages {
            Some(max) if !self.options.is_dry_run => max,
            _ => u64::MAX,
        };
        max.saturating_sub(self.moved)
    }
}
