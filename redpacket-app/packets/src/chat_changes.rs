//! Applies each change of a chat once.
//!
//! A phone repeats a request that got no reply. The first attempt may be stuck in the network, and
//! arrive after the user's next change. A late `LeaveChat` would then remove a member who has
//! joined again.
//!
//! So the shard keeps the ids of each user's latest changes. They take one row for each user, which
//! stays as long as the user does.

use redpacket_types::{ChatId, UserId};
use tercet_machine::{Layout as _, Tagged};

use crate::command::Reply;
use crate::limits::MAX_CHAT_CHANGE_IDS;
use crate::machine::CommandContext;
use crate::refusal::Refusal;
use crate::{chat, rows};

/// The id of one change of a chat. All attempts of that change have the same.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct ChatChangeId(pub u128);

tercet_machine::newtype!(ChatChangeId(u128));

/// The latest changes that one user has made to the chats of this shard.
#[derive(Clone, Debug, Default, PartialEq, Eq, bilrost::Message)]
struct LatestChanges {
    /// The oldest comes first.
    #[bilrost(1)]
    ids: Vec<ChatChangeId>,
}

impl Tagged for LatestChanges {}

/// A change of a chat that has an id.
#[derive(Clone, Copy)]
pub(crate) struct ChatChange {
    pub(crate) chat: ChatId,
    pub(crate) caller: UserId,
    pub(crate) id: ChatChangeId,
    /// Whether the caller leaves the chat.
    pub(crate) is_departure: bool,
}

impl ChatChange {
    /// Whether the caller has made this change before.
    pub(crate) fn is_applied(self, context: &CommandContext<'_>) -> bool {
        self.latest(context).ids.contains(&self.id)
    }

    /// A server shows the chat after each change but a departure. It cannot do that for a caller
    /// who has left since, who needs a final reply all the same. Refuses: `NotMember`.
    pub(crate) fn reply_to_repeat(self, context: &CommandContext<'_>) -> Result<Reply, Refusal> {
        if self.is_departure || chat::is_member(context, self.chat, self.caller) {
            Ok(Reply::Done)
        } else {
            Err(Refusal::NotMember)
        }
    }

    /// Records the change, and forgets the caller's oldest if there are too many.
    pub(crate) fn record(self, context: &mut CommandContext<'_>) {
        let mut latest = self.latest(context);
        if latest.ids.len() >= MAX_CHAT_CHANGE_IDS {
            latest.ids.remove(0);
        }

        latest.ids.push(self.id);
        context.rows.put(rows::chat_changes(self.caller), latest.to_bytes());
    }

    fn latest(self, context: &CommandContext<'_>) -> LatestChanges {
        rows::get(context.rows, &rows::chat_changes(self.caller)).unwrap_or_default()
    }
}
