//! Chats. The members of a chat see its packets and can open them.
//!
//! Like users, chats are copied to every shard of packets, so that opening a packet needs only
//! one shard. Members cannot leave a chat, so a user that may open a packet may still do so when
//! the request is repeated.

use bytes::Bytes;
use tercet_machine::{Layout, Tagged, TimestampMs};

use crate::command::Reply;
use crate::ids::{ChatId, UserId};
use crate::limits::MAX_CHAT_MEMBERS;
use crate::machine::CommandContext;
use crate::refusal::Refusal;
use crate::rows;
use crate::user::check_name;

/// A chat.
#[derive(Clone, Debug, PartialEq, Eq, bilrost::Message)]
pub struct Chat {
    /// The creator and first member.
    pub owner: UserId,
    /// When it was created.
    pub created: TimestampMs,
    /// Number of members.
    pub members: u32,
    /// The displayed name.
    pub name: String,
}

impl Tagged for Chat {}

/// The membership of a user in a chat.
#[derive(Clone, Copy, Debug, PartialEq, Eq, bilrost::Message)]
pub struct ChatMember {
    /// When the user joined.
    pub joined: TimestampMs,
}

impl Tagged for ChatMember {}

/// Creates a chat with its owner as first member. Refuses: `AlreadyExists` (with another owner or
/// name), `BadName`, `UserUnknown`.
pub(crate) fn create(
    context: &mut CommandContext<'_>,
    id: ChatId,
    owner: UserId,
    name: String,
) -> Result<Reply, Refusal> {
    let key = rows::chat(id);
    if let Some(existing) = rows::get::<Chat>(context.rows, &key) {
        let is_same = existing.owner == owner && existing.name == name;
        return if is_same { Ok(Reply::Done) } else { Err(Refusal::AlreadyExists) };
    }
    check_name(&name)?;
    context.check_user(owner)?;
    context.rows.put(key, Chat { owner, created: context.now(), members: 1, name }.to_bytes());
    add_member(context, id, owner);
    context.counts.chats = context.counts.chats.saturating_add(1);
    Ok(Reply::Done)
}

/// Adds a user to a chat. Refuses: `UserUnknown`, `ChatUnknown`, `ChatFull`.
pub(crate) fn join(
    context: &mut CommandContext<'_>,
    id: ChatId,
    user: UserId,
) -> Result<Reply, Refusal> {
    context.check_user(user)?;
    let key = rows::chat(id);
    let mut chat = rows::get::<Chat>(context.rows, &key).ok_or(Refusal::ChatUnknown)?;
    if context.is_member(id, user) {
        return Ok(Reply::Done);
    }
    if chat.members >= MAX_CHAT_MEMBERS {
        return Err(Refusal::ChatFull);
    }
    chat.members = chat.members.saturating_add(1);
    context.rows.put(key, chat.to_bytes());
    add_member(context, id, user);
    Ok(Reply::Done)
}

fn add_member(context: &mut CommandContext<'_>, chat: ChatId, user: UserId) {
    context.rows.put(rows::member(chat, user), ChatMember { joined: context.now() }.to_bytes());
    context.rows.put(rows::chat_of(user, chat), Bytes::new());
}
