//! Packed messages: up to 32 consecutive messages of the default lane (those without priority,
//! tenant or message group) share one row, a *pack*, if they are *plain*: they have a body, but no
//! headers, attributes or delay. Within a pack, messages with consecutive ids and the same send
//! time and size are stored as one *run*.
//!
//! ```text
//!  positions of the default lane   │ 32 │ 32 │ 32 │ ...              a pack each
//!  row of a pack: runs             offset u8 | count u8 | first id | sent u64 | body bytes u32
//! ```
//!
//! Most messages are plain and are consumed soon. With one row for each of them, a third of the
//! time to apply a command was spent on rows.
//!
//! The row of a pack is not rewritten when a message is removed. It is deleted together with the
//! other packs of its page (4096 positions, see `message_index`), once that page has no message
//! left.

use tercet_machine::{Count as _, DecodeError, Layout, Rows, TimestampMs};

use crate::limits::PACK_SIZE;
use crate::model::ids::{MessageId, QueueId};
use crate::model::message::MessageRow;
use crate::storage::keys::{self, pack_of, pack_offset};

/// Consecutive messages that were sent at the same time and have the same size.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
struct PackedRun {
    offset: u8,
    count: u8,
    first: MessageId,
    sent: TimestampMs,
    body_bytes: u32,
}

tercet_machine::layout!(struct PackedRun { offset, count, first, sent, body_bytes });

/// The messages of a pack.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub(crate) struct MessagePack(Vec<PackedRun>);

tercet_machine::layout!(struct MessagePack(list), version = 1, check = check_messages);

fn check_messages(pack: &MessagePack) -> Result<(), DecodeError> {
    check_runs(pack.0.iter().map(|run| (run.offset, run.count)), "run of messages")
}

impl PackedRun {
    fn end(&self) -> u8 {
        self.offset.plus(self.count)
    }

    fn continues_with(&self, next: &Self) -> bool {
        self.end() == next.offset
            && self.first.plus(u64::from(self.count)) == next.first
            && self.sent == next.sent
            && self.body_bytes == next.body_bytes
    }
}

impl MessagePack {
    /// Appends a message after all others.
    fn append(&mut self, seq: u64, row: &MessageRow) {
        let new = PackedRun {
            offset: pack_offset(seq),
            count: 1,
            first: row.id,
            sent: row.sent,
            body_bytes: row.body_bytes,
        };

        match self.0.last_mut() {
            Some(last) if last.continues_with(&new) => last.count.increase(1),
            _ => self.0.push(new),
        }
    }

    /// The message that was packed at `seq`.
    pub(crate) fn message(&self, seq: u64) -> Option<MessageRow> {
        let offset = pack_offset(seq);
        let run = self.0.iter().find(|run| (run.offset..run.end()).contains(&offset))?;
        let id = run.first.plus(u64::from(offset.minus(run.offset)));
        Some(MessageRow::plain(id, run.sent, run.body_bytes))
    }

    /// The position and time of the first message that was packed at `seq` or after it.
    pub(crate) fn first_from(&self, seq: u64) -> Option<(u64, TimestampMs)> {
        let offset = pack_offset(seq);
        let run = self.0.iter().find(|run| run.end() > offset)?;
        let steps = run.offset.max(offset).minus(offset);
        Some((seq.plus(u64::from(steps)), run.sent))
    }
}

/// The pack to which new messages are appended. It is kept in memory, so that a send need not read
/// its row.
///
/// Invariant: after each batch of log entries, the stored row equals this copy in memory.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub(crate) struct OpenPack {
    number: u64,
    pack: MessagePack,
    has_row: bool,
    is_dirty: bool,
}

impl OpenPack {
    pub(crate) const fn load(number: u64, pack: MessagePack) -> Self {
        Self { number, pack, has_row: true, is_dirty: false }
    }

    /// Appends a message at the next position.
    pub(crate) fn append(&mut self, queue: QueueId, seq: u64, row: &MessageRow, rows: &mut Rows) {
        if self.number != pack_of(seq) {
            self.write_if_dirty(queue, rows);
            *self = Self { number: pack_of(seq), ..Self::default() };
        }
        self.pack.append(seq, row);
        self.is_dirty = true;
    }

    /// The pack with this number, if it is the open one.
    pub(crate) fn get(&self, number: u64) -> Option<&MessagePack> {
        if self.number != number || self.pack.0.is_empty() {
            return None;
        }
        Some(&self.pack)
    }

    fn write_if_dirty(&mut self, queue: QueueId, rows: &mut Rows) {
        if !self.is_dirty {
            return;
        }

        let key = keys::pack(queue, self.number);
        if self.has_row {
            rows.put(key, self.pack.to_bytes());
        } else {
            rows.add(key, self.pack.to_bytes());
        }

        self.has_row = true;
        self.is_dirty = false;
    }

    /// Writes the pack at the end of a batch, and closes it if `next_position` is in another pack.
    pub(crate) fn write(&mut self, queue: QueueId, next_position: u64, rows: &mut Rows) {
        self.write_if_dirty(queue, rows);
        if self.number != pack_of(next_position) {
            *self = Self::default();
        }
    }

    /// Deletes the row of the pack `number`, which has no message left. It may be the open pack.
    pub(crate) fn delete(&mut self, queue: QueueId, number: u64, rows: &mut Rows) {
        let is_open = self.get(number).is_some();
        if !is_open || self.has_row {
            rows.delete(keys::pack(queue, number));
        }
        if is_open {
            *self = Self::default();
        }
    }
}

/// Checks that runs, each an offset in the pack and a count, are in order and within the pack.
/// `what` names them in the error.
pub(crate) fn check_runs(
    runs: impl Iterator<Item = (u8, u8)>,
    what: &'static str,
) -> Result<(), DecodeError> {
    let mut previous_end = 0;
    for (offset, count) in runs {
        let end = offset.saturating_add(count);
        if count == 0 || offset < previous_end || u64::from(end) > PACK_SIZE {
            return Err(DecodeError::Invalid(what));
        }
        previous_end = end;
    }
    Ok(())
}
