//! The messages and bytes that a command adds, as a quota counts them.

use std::iter::repeat_n;

use tercet_machine::Count as _;

use crate::commands::command::{Command, NewMessage};
use crate::commands::topic_command::TopicCommand;
use crate::limits::{MAX_PUBLISH_BYTES, MESSAGE_OVERHEAD_BYTES};
use crate::model::ids::QueueId;

/// A number of messages, and their bytes as a quota counts them.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct MessageVolume {
    /// The number of messages.
    pub count: u64,
    /// The bytes, with [`MESSAGE_OVERHEAD_BYTES`] for each message.
    pub bytes: u64,
}

impl MessageVolume {
    pub(crate) fn plus_message(self, bytes: usize) -> Self {
        let bytes = MESSAGE_OVERHEAD_BYTES.plus(bytes as u64);
        Self { count: self.count.plus(1), bytes: self.bytes.plus(bytes) }
    }

    fn of_sizes(sizes: impl Iterator<Item = usize>) -> Self {
        sizes.fold(Self::default(), Self::plus_message)
    }
}

impl Command {
    /// The messages that a send or a publish brings, and the bytes of their copies for the
    /// subscriptions that are counted. Returns `None` for other commands.
    #[must_use]
    pub fn volume(&self, is_counted: &dyn Fn(QueueId) -> bool) -> Option<MessageVolume> {
        match self {
            Self::Send { messages, .. } | Self::SendWithKey { messages, .. } => {
                Some(MessageVolume::of_sizes(messages.iter().map(NewMessage::size)))
            }
            Self::Merged { commands } => commands
                .iter()
                .filter_map(|it| it.volume(is_counted))
                .reduce(|sum, next| MessageVolume {
                    count: sum.count.plus(next.count),
                    bytes: sum.bytes.plus(next.bytes),
                }),
            Self::RunSchedule { run, .. } => {
                Some(MessageVolume::default().plus_message(run.message.size()))
            }
            Self::Topic(TopicCommand::Publish { messages, options, .. }) => {
                let copies = messages.iter().zip(&options.matches.recipients);
                let copies = MessageVolume::of_sizes(copies.flat_map(|(message, to)| {
                    repeat_n(message.size(), to.queues.iter().filter(|it| is_counted(**it)).count())
                }));

                // A larger publish is refused, and stores nothing.

                let bytes = copies.bytes.min(MAX_PUBLISH_BYTES as u64);
                Some(MessageVolume { count: messages.len() as u64, bytes })
            }
            _ => None,
        }
    }
}
