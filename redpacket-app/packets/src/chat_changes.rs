//! Applies each change of a chat once.
//!
//! A phone repeats a request that got no reply. The first attempt may be stuck in the network, and
//! arrive after the user's next change. A late `LeaveChat` would then remove a member who has
//! joined again.
//!
//! So the shard keeps the ids of each user's latest changes. They take one row for each user, which
//! stays as long as the user does.

use redpacket_types::UserId;
use tercet_machine::{Layout as _, Tagged};

use crate::limits::MAX_CHAT_CHANGE_IDS;
use crate::machine::CommandContext;
use crate::rows;

/// The id of one change of a chat. All attempts of that change have the same.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct ChatChangeId(pub u128);

tercet_machine::newtype!(ChatChangeId(u128));

/// The latest changes that one user has made to the chats of this shard.
#[derive(Clone, Debug, Default, PartialEq, Eq, bilrost::Message)]
struct ChatChanges {
    /// The oldest comes first.
    #[bilrost(1)]
    ids: Vec<ChatChangeId>,
}

impl Tagged for ChatChanges {}

/// Whether `caller` has made this change before.
pub(crate) fn is_applied(context: &CommandContext<'_>, caller: UserId, id: ChatChangeId) -> bool {
    get(context, caller).ids.contains(&id)
}

/// Records a change, and forgets the oldest if there are too many.
pub(crate) fn record(context: &mut CommandContext<'_>, caller: UserId, id: ChatChangeId) {
    let mut changes = get(context, caller);
    if changes.ids.len() >= MAX_CHAT_CHANGE_IDS {
        changes.ids.remove(0);
    }

    changes.ids.push(id);
    context.rows.put(rows::chat_changes(caller), changes.to_bytes());
}

fn get(context: &CommandContext<'_>, caller: UserId) -> ChatChanges {
    rows::get(context.rows, &rows::chat_changes(caller)).unwrap_or_default()
}
