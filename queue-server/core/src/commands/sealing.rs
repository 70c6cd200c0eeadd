//! Sealing: the leader encrypts the bodies of a command before it proposes it. The state machine
//! stores and moves them without reading them, and its limits count what the leader has measured
//! before.

use bytes::Bytes;

use crate::commands::command::{Command, NewMessage};
use crate::commands::topic_command::{Publication, TopicCommand};
use crate::model::message_attributes::size_before_sealing;

impl Command {
    /// Whether it contains a body, which [`Self::sealed`] would encrypt.
    #[must_use]
    pub fn has_bodies(&self) -> bool {
        if let Self::Merged { commands } = self {
            return commands.iter().any(Self::has_bodies);
        }
        matches!(
            self,
            Self::Send { .. }
                | Self::SendWithKey { .. }
                | Self::PutSchedule { .. }
                | Self::RunSchedule { .. }
                | Self::Topic(
                    TopicCommand::Publish { .. }
                        | TopicCommand::Subscribe { .. }
                        | TopicCommand::SetSubscription { .. }
                )
        )
    }

    /// The command with its bodies encrypted by `seal`, which adds [`crate::limits::SEAL_BYTES`] to
    /// each. Call [`Self::check_sizes`] first, because nobody can check the attributes afterwards.
    #[must_use]
    pub fn sealed(mut self, seal: impl Fn(&[u8]) -> Bytes) -> Self {
        self.seal_bodies(&seal);
        self
    }

    fn seal_bodies(&mut self, seal: &impl Fn(&[u8]) -> Bytes) {
        match self {
            Self::Merged { commands } => {
                for command in commands {
                    command.seal_bodies(seal);
                }
            }
            Self::Send { messages, .. } | Self::SendWithKey { messages, .. } => {
                for message in messages {
                    seal_message(message, seal);
                }
            }
            Self::RunSchedule { run, .. } => seal_message(&mut run.message, seal),
            Self::PutSchedule { schedule, .. } => {
                schedule.sealed_size =
                    Some(size_before_sealing(&schedule.body, schedule.attribute_bytes));
                schedule.body = seal(&schedule.body);
            }
            Self::Topic(TopicCommand::Publish { messages, .. }) => {
                for message in messages {
                    seal_publication(message, seal);
                }
            }
            Self::Topic(
                TopicCommand::Subscribe { notice, .. }
                | TopicCommand::SetSubscription { notice, .. },
            ) if !notice.is_empty() => *notice = seal(notice),
            _ => {}
        }
    }
}

fn seal_message(message: &mut NewMessage, seal: impl Fn(&[u8]) -> Bytes) {
    message.sealed_size = Some(size_before_sealing(&message.body, message.attribute_bytes));
    message.body = seal(&message.body);
}

fn seal_publication(message: &mut Publication, seal: impl Fn(&[u8]) -> Bytes) {
    let sizes = message.bodies().map(|body| size_before_sealing(body, message.attribute_bytes));
    message.sealed_size = sizes.max();

    for body in message.protocol_bodies.values_mut().chain([&mut message.body]) {
        *body = seal(body);
    }
}
