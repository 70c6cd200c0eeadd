//! The trait that a replicated state machine implements.
//!
//! Its durable state is a set of rows (key-value pairs). Committed commands are applied in batches:
//! first [`Machine::keys`] for each command, then one read of those rows, then [`Machine::apply`]
//! for each command, and finally [`Machine::save`].

use bytes::Bytes;

use crate::ids::{FeatureLevel, LogIndex, ShardId, TimestampMs};
use crate::key::{DenseKeyRange, Key};
use crate::layout::{DecodeError, Layout};
use crate::outbox::RecordRejection;
use crate::recovery::Resumption;
use crate::rows::{RowSource, Rows, StoreFailure};

/// Input of `apply` besides the command and the rows. It is equal on all replicas.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Context {
    /// The shard of this state machine.
    pub shard: ShardId,
    /// The index of the log entry.
    pub index: LogIndex,
    /// The time of the entry. It never decreases from entry to entry, unless
    /// [`Machine::CAN_SET_TIME_BACK`].
    pub now: TimestampMs,
    /// Random bits, different for each command. The leader draws them from its operating system; a
    /// client cannot choose them.
    pub seed: u64,
    /// The feature level of the cluster when this entry was written. Formats and behaviour of a
    /// higher level must not be used for it.
    pub feature_level: FeatureLevel,
}

/// A discontinuity in the time of a shard.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum TimeEvent {
    /// The time has jumped far ahead, and nobody knows whether so much time has passed. Work that
    /// cannot be undone should wait for [`Self::Accepted`]. The event may be repeated.
    Jumped {
        /// The time after the jump.
        to: TimestampMs,
    },
    /// An operator has accepted the current time as the true one.
    Accepted {
        /// How far the time was set back for that. Often 0.
        set_back_ms: u64,
    },
}

/// Why a state machine cannot be loaded from its rows.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum LoadError {
    /// The store failed.
    Store(StoreFailure),
    /// A row does not decode: it is damaged, or was written by a newer release.
    Row {
        /// The row's key in hexadecimal digits.
        key: String,
        /// Why it does not decode.
        error: DecodeError,
    },
    /// The shard's feature level is above that of this build.
    Newer {
        /// The shard's level.
        found: FeatureLevel,
        /// The level of this build.
        supported: FeatureLevel,
    },
}

impl LoadError {
    /// A row under `key` that does not decode.
    #[must_use]
    pub fn row(key: &[u8], error: DecodeError) -> Self {
        use core::fmt::Write as _;

        let mut hex = String::new();
        for byte in key {
            // Writing to a String cannot fail.
            let _ = write!(hex, "{byte:02x}");
        }
        Self::Row { key: hex, error }
    }
}

impl From<StoreFailure> for LoadError {
    fn from(failure: StoreFailure) -> Self {
        Self::Store(failure)
    }
}

impl core::fmt::Display for LoadError {
    fn fmt(&self, f: &mut core::fmt::Formatter<'_>) -> core::fmt::Result {
        match self {
            Self::Store(failure) => failure.fmt(f),
            Self::Row { key, error } => write!(f, "row {key} does not decode: {error}"),
            Self::Newer { found, supported } => write!(
                f,
                "the shard has feature level {}, this build supports up to {}: start the newer \
                 release again",
                found.0, supported.0
            ),
        }
    }
}

impl core::error::Error for LoadError {}

/// A deterministic state machine with a set of rows as its state.
///
/// Invariant: what a state machine keeps in memory is a function of its rows. Loading the rows
/// after [`Machine::save`] gives an equal state machine. The rows after an entry do not depend on
/// how the entries before it were batched.
pub trait Machine: Sized + Send + Sync + 'static {
    /// A command. If a committed command does not decode, a newer release must have written it, and
    /// the shard stops applying entries (it halts).
    type Command: Layout + Send + Sync + 'static;
    /// The reply to a command. A rejection is a reply too.
    type Reply: Layout + Send + Sync + 'static;
    /// What other shards send to this one through their outboxes, or `()`. A committed record that
    /// does not decode halts the shard, as a command does.
    type Record: Layout;

    /// The key range that contains most of the rows, if its keys are numbered consecutively. The
    /// store packs the rows of this range.
    ///
    /// Invariant: this never changes. It decides how rows are stored, so existing rows would not be
    /// found after a change.
    const DENSE_KEYS: Option<DenseKeyRange> = None;

    /// Whether an operator can set a wrong time back. Otherwise a time that is ahead runs slower
    /// until it is right.
    const CAN_SET_TIME_BACK: bool = false;

    /// Whether a recovered shard is read-only until [`crate::SystemCommand::Unlock`].
    const IS_CHECKED_AFTER_RECOVERY: bool = false;

    /// Whether the timers of a restored shard run before it is activated. The machine must then
    /// itself delay what cannot be undone.
    const RUNS_TIMERS_BEFORE_ACTIVATION: bool = false;

    /// Whether a read-only shard accepts `command`, because it repairs what a recovery has lost.
    fn is_repair(command: &Self::Command) -> bool {
        let _ = command;
        false
    }

    /// The feature level that introduced `command`. A cluster with a lower level rejects the
    /// command. A replica that runs a build with a lower level halts the shard.
    fn required_level(command: &Self::Command) -> FeatureLevel {
        let _ = command;
        FeatureLevel::FIRST
    }

    /// Loads the state machine from its rows. Errors: the store failed, or a row does not decode.
    fn load(rows: &dyn RowSource) -> Result<Self, LoadError>;

    /// Declares the rows that `command` may read. They are read from the store with one call for
    /// the whole batch.
    ///
    /// This is called before any command of the batch is applied. The keys must therefore be
    /// sufficient even if earlier commands of the batch change the state.
    fn keys(&self, command: &Self::Command, keys: &mut Vec<Key>);

    /// Applies a command. Always ends with a reply, for any input.
    fn apply(&mut self, context: &Context, command: Self::Command, rows: &mut Rows) -> Self::Reply;

    /// Whether a reply only tells the leader to prepare the command again. Nothing has changed
    /// then, and the request id stays unused.
    fn is_provisional(reply: &Self::Reply) -> bool {
        let _ = reply;
        false
    }

    /// Writes state that is in memory and not in the rows yet. Called once for each batch.
    fn save(&mut self, rows: &mut Rows);

    /// Whether nobody waits for an outbox record of this machine. Its delivery and its
    /// acknowledgement are then delayed for a moment, to be batched into the log entries of other
    /// commands.
    #[must_use]
    fn can_defer(record: &Bytes) -> bool {
        let _ = record;
        false
    }

    /// Declares the rows that [`Machine::deliver`] may read for `record`.
    fn record_keys(&self, record: &Self::Record, keys: &mut Vec<Key>) {
        let _ = (record, keys);
    }

    /// Applies a record that shard `source` has sent to this shard through its outbox. An error
    /// rejects the record, and its text is returned to the source. The source keeps the record and
    /// sends it again later.
    fn deliver(
        &mut self,
        context: &Context,
        source: ShardId,
        record: Self::Record,
        rows: &mut Rows,
    ) -> Result<(), RecordRejection> {
        let _ = (context, source, record, rows);
        Err("this state machine accepts no records".into())
    }

    /// Returns a command that handles timers that have expired at `now`, or `None` if there are
    /// none. One command covers a limited number of timers. Only the leader calls this, and
    /// proposes the command. `apply` checks the timers again at the time of the entry.
    ///
    /// Errors: the store failed.
    fn due(
        &self,
        rows: &dyn RowSource,
        now: TimestampMs,
    ) -> Result<Option<Self::Command>, StoreFailure> {
        let _ = (rows, now);
        Ok(None)
    }

    /// Adapts the state to a [`TimeEvent`]. It may write rows, but can read none.
    fn handle_time_event(&mut self, context: &Context, event: TimeEvent, rows: &mut Rows) {
        let _ = (context, event, rows);
    }

    /// Whether expiry and overdue schedules are suspended since a [`TimeEvent::Jumped`].
    fn is_expiry_suspended(&self) -> bool {
        false
    }

    /// Continues from a copy, before the first new command. It may write rows, but can read none.
    ///
    /// Clients may still have ids from entries that the copy lacks. Nothing new may get one of
    /// them.
    fn continue_from_copy(&mut self, context: &Context, resumption: Resumption, rows: &mut Rows) {
        let _ = (context, resumption, rows);
    }

    /// Ends the suspension of a restored shard, for the command `tercet cluster release`. It may
    /// write rows, but can read none.
    fn activate(&mut self, context: &Context, rows: &mut Rows) {
        let _ = (context, rows);
    }

    /// What a restored shard would do by itself if its suspension ended at `now`, in lines for an
    /// operator.
    ///
    /// Errors: the store failed.
    fn describe_activation(
        &self,
        rows: &dyn RowSource,
        now: TimestampMs,
    ) -> Result<Vec<String>, StoreFailure> {
        let _ = (rows, now);
        Ok(Vec::new())
    }
}
