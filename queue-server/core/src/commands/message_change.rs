//! The command that deletes, retries or moves one message. `history::change_message` applies it.

use bytes::Bytes;
use tercet_machine::{Key, ShardId};

use crate::model::address::{QueueAddress, TransferTarget, check_shard};
use crate::model::delay::DelayKey;
use crate::model::ids::{MessageId, QueueId};
use crate::model::message::MessageRow;
use crate::model::refusal::Refusal;
use crate::storage::keys;

/// What is done with a message.
#[derive(Clone, Debug, PartialEq, Eq, bilrost::Oneof)]
pub enum MessageAction {
    /// Deletes it.
    #[bilrost(tag(1), message)]
    Delete,
    /// Makes it visible now. A dead letter returns to the queue that it came from.
    #[bilrost(tag(2), message)]
    Retry,
    /// Moves it to this queue.
    #[bilrost(3)]
    Move(QueueAddress),
}

tercet_machine::tagged_enum!(MessageAction::Delete);

/// Where the row of a message is.
#[derive(Clone, Copy, Debug, PartialEq, Eq, bilrost::Oneof)]
pub(crate) enum MessagePlace {
    #[bilrost(1)]
    Position(u64),
    #[bilrost(2)]
    Delayed(DelayKey),
    #[bilrost(tag(3), message)]
    Half,
}

tercet_machine::tagged_enum!(MessagePlace::Half);

/// A change of one message, from [`crate::QueueMachine::prepare_change`].
#[derive(Clone, Debug, PartialEq, Eq, bilrost::Message)]
pub struct MessageChange {
    #[bilrost(1)]
    pub(crate) id: MessageId,
    #[bilrost(2)]
    pub(crate) place: MessagePlace,
    #[bilrost(3)]
    pub(crate) action: MessageAction,
    /// The body, if the message goes to another shard. It is empty if a recovery has lost it.
    #[bilrost(4)]
    pub(crate) body: Option<Bytes>,
}

impl MessageAction {
    /// The queue to which a message of the shard `home` moves, if it does.
    pub(crate) fn target<'a>(
        &'a self,
        home: ShardId,
        row: &'a MessageRow,
    ) -> Option<TransferTarget<'a>> {
        let target = match self {
            Self::Delete => return None,
            Self::Move(address) => address.target(),
            Self::Retry => {
                if !row.is_dead_letter() {
                    return None;
                }
                let origin = row.origin.as_ref()?;
                TransferTarget { shard: Some(origin.shard), id: origin.queue, name: &origin.name }
            }
        };

        Some(TransferTarget { shard: target.shard.filter(|shard| *shard != home), ..target })
    }
}

impl MessageChange {
    /// Adds the keys to prefetch.
    pub(crate) fn keys(&self, queue: QueueId, prefetch: &mut Vec<Key>) {
        match self.place {
            MessagePlace::Position(seq) => keys::prefetch_message(queue, seq, prefetch),
            MessagePlace::Delayed(key) => prefetch.push(keys::delayed(queue, key)),
            MessagePlace::Half => prefetch.push(keys::half(queue, self.id)),
        }
    }

    pub(crate) fn body_bytes(&self) -> usize {
        self.body.as_ref().map_or(0, Bytes::len)
    }

    /// Refuses: `ShardOutOfRange`, `RedriveTargetMissing`.
    pub(crate) fn check(&self) -> Result<(), Refusal> {
        let MessageAction::Move(address) = &self.action else { return Ok(()) };
        check_shard(address.shard)?;
        if !address.is_valid() {
            return Err(Refusal::RedriveTargetMissing);
        }
        Ok(())
    }
}
