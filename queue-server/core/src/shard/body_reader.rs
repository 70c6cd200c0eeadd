//! Reads the bodies that a tick sends to other shards, because `apply` cannot read any.

use std::collections::BTreeSet;

use bytes::Bytes;
use tercet_machine::{RowSource, StoreFailure};

use crate::limits::{MAX_TICK_BYTES, MAX_TICK_SHARED_BYTES};
use crate::model::ids::MessageId;
use crate::model::message::MessageRow;

/// The result of reading a body.
pub(crate) enum BodyForTick<T> {
    Found(T),
    /// The tick has reached its byte limit. A later tick takes the message.
    TickFull,
    /// The body is missing, as after a recovery from a damaged replica. That is no error, because
    /// one would stop all ticks.
    Missing,
}

/// The store, and how many bytes of bodies one tick may still read from it.
pub(crate) struct BodyReader<'a> {
    rows: &'a dyn RowSource,
    bytes_left: usize,
    shared_bytes_left: usize,
    /// The shared bodies that the tick already contains.
    contents: BTreeSet<MessageId>,
}

impl<'a> BodyReader<'a> {
    pub(crate) const fn new(rows: &'a dyn RowSource) -> Self {
        Self {
            rows,
            bytes_left: MAX_TICK_BYTES,
            shared_bytes_left: MAX_TICK_SHARED_BYTES,
            contents: BTreeSet::new(),
        }
    }

    pub(crate) const fn rows(&self) -> &'a dyn RowSource {
        self.rows
    }

    pub(crate) const fn is_exhausted(&self) -> bool {
        self.bytes_left == 0
    }

    /// Reads a body. The last one may exceed the limit, so that a large body is never stuck.
    pub(crate) fn read(&mut self, id: MessageId) -> Result<BodyForTick<Bytes>, StoreFailure> {
        if self.is_exhausted() {
            return Ok(BodyForTick::TickFull);
        }

        let Some(body) = self.rows.body(id.body())? else { return Ok(BodyForTick::Missing) };
        self.bytes_left = self.bytes_left.saturating_sub(body.len());
        Ok(BodyForTick::Found(body))
    }

    /// Reads the body of a published message. It is empty if the tick has it already (see
    /// `transfer::fan_out`).
    pub(crate) fn read_copy(
        &mut self,
        row: &MessageRow,
    ) -> Result<BodyForTick<Bytes>, StoreFailure> {
        if row.content().is_some_and(|content| self.contents.contains(&content)) {
            let Some(left) = self.shared_bytes_left.checked_sub(row.body_bytes as usize) else {
                return Ok(BodyForTick::TickFull);
            };
            self.shared_bytes_left = left;
            return Ok(BodyForTick::Found(Bytes::new()));
        }

        let body = self.read(row.id)?;
        if matches!(body, BodyForTick::Found(_))
            && let Some(content) = row.content()
        {
            self.contents.insert(content);
        }
        Ok(body)
    }

    /// Reads the body of a message only if it goes to another shard.
    pub(crate) fn read_if(
        &mut self,
        is_remote: bool,
        id: MessageId,
    ) -> Result<BodyForTick<Option<Bytes>>, StoreFailure> {
        if !is_remote {
            return Ok(BodyForTick::Found(None));
        }

        Ok(match self.read(id)? {
            BodyForTick::Found(body) => BodyForTick::Found(Some(body)),
            BodyForTick::TickFull => BodyForTick::TickFull,
            BodyForTick::Missing => BodyForTick::Missing,
        })
    }
}
