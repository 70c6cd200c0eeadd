//! Chats, their members and their invitations. Only the first shard of packets stores them.
//!
//! Memberships and invitations get increasing numbers from one counter of that shard. A packet
//! stores the counter's value, and is for the memberships up to it. So a chat that reuses the id of
//! a deleted one has none of its packets or invitations.

use bytes::Bytes;
use tercet_machine::{Layout, Tagged, TimestampMs};

use crate::command::Reply;
use crate::ids::{ChatId, UserId};
use crate::limits::{INVITATION_LIFETIME_MS, MAX_CHAT_MEMBERS};
use crate::machine::CommandContext;
use crate::refusal::Refusal;
use crate::rows;

/// A chat. It is deleted when its last member leaves.
#[derive(Clone, Debug, PartialEq, Eq, bilrost::Message)]
pub struct Chat {
    /// The member who may remove others and replace the invitation.
    pub owner: UserId,
    /// When it was created.
    pub created: TimestampMs,
    /// Number of members.
    pub members: u32,
    /// The displayed name.
    pub name: String,
    /// The number of its only invitation. Servers derive the invitation's secret code from it.
    pub invitation: u64,
    /// When the invitation expires.
    pub invitation_expires: TimestampMs,
}

impl Tagged for Chat {}

/// The membership of a user in a chat.
#[derive(Clone, Copy, Debug, PartialEq, Eq, bilrost::Message)]
pub struct ChatMember {
    /// Its number. A user who joins again gets a new one.
    pub membership: u64,
    /// When it began.
    pub joined: TimestampMs,
}

impl Tagged for ChatMember {}

/// Creates a chat with its owner as first member. Refuses: `AlreadyExists` (with another owner or
/// name), `UserUnknown`.
pub(crate) fn create(
    context: &mut CommandContext<'_>,
    id: ChatId,
    owner: UserId,
    name: String,
) -> Result<Reply, Refusal> {
    if let Ok(existing) = get(context, id) {
        let is_same = existing.owner == owner && existing.name == name;
        return if is_same { Ok(Reply::Done) } else { Err(Refusal::AlreadyExists) };
    }
    context.check_user(owner)?;
    let (created, invitation) = (context.now(), next_number(context));
    let invitation_expires = created.plus(INVITATION_LIFETIME_MS);
    let chat = Chat { owner, created, members: 0, name, invitation, invitation_expires };
    add_member(context, id, chat, owner);
    context.counts.chats = context.counts.chats.saturating_add(1);
    Ok(Reply::Done)
}

/// Adds a user to a chat. Refuses: `UserUnknown`, `ChatUnknown`, `InvitationInvalid`, `ChatFull`.
pub(crate) fn join(
    context: &mut CommandContext<'_>,
    id: ChatId,
    user: UserId,
    invitation: u64,
) -> Result<Reply, Refusal> {
    context.check_user(user)?;
    let chat = get(context, id)?;
    if is_member(context, id, user) {
        return Ok(Reply::Done);
    }
    if invitation != chat.invitation || chat.invitation_expires <= context.now() {
        return Err(Refusal::InvitationInvalid);
    }
    if chat.members >= MAX_CHAT_MEMBERS {
        return Err(Refusal::ChatFull);
    }
    add_member(context, id, chat, user);
    Ok(Reply::Done)
}

/// Ends the user's membership, if there is one. Refuses: `SuccessorNeeded`.
pub(crate) fn leave(
    context: &mut CommandContext<'_>,
    id: ChatId,
    user: UserId,
    successor: Option<UserId>,
) -> Result<Reply, Refusal> {
    let Ok(mut chat) = get(context, id) else { return Ok(Reply::Done) };
    if chat.owner == user && chat.members > 1 {
        let successor = successor.filter(|next| *next != user && is_member(context, id, *next));
        chat.owner = successor.ok_or(Refusal::SuccessorNeeded)?;
    }
    delete_member(context, id, chat, user);
    Ok(Reply::Done)
}

/// Removes a member. The invitation is replaced even if the user is no member, because one who has
/// just left knows it too. Refuses: `ChatUnknown`, `NotOwner`, `SuccessorNeeded`.
pub(crate) fn remove(
    context: &mut CommandContext<'_>,
    id: ChatId,
    owner: UserId,
    user: UserId,
) -> Result<Reply, Refusal> {
    let mut chat = get_owned(context, id, owner)?;
    if user == owner {
        return Err(Refusal::SuccessorNeeded);
    }
    chat.invitation = next_number(context);
    delete_member(context, id, chat, user);
    Ok(Reply::Done)
}

/// Replaces the invitation by one with a full lifetime. Refuses: `ChatUnknown`, `NotOwner`.
pub(crate) fn replace_invitation(
    context: &mut CommandContext<'_>,
    id: ChatId,
    owner: UserId,
) -> Result<Reply, Refusal> {
    let mut chat = get_owned(context, id, owner)?;
    chat.invitation = next_number(context);
    chat.invitation_expires = context.now().plus(INVITATION_LIFETIME_MS);
    context.rows.put(rows::chat(id), chat.to_bytes());
    Ok(Reply::Done)
}

fn get(context: &CommandContext<'_>, id: ChatId) -> Result<Chat, Refusal> {
    rows::get(context.rows, &rows::chat(id)).ok_or(Refusal::ChatUnknown)
}

fn get_owned(context: &CommandContext<'_>, id: ChatId, owner: UserId) -> Result<Chat, Refusal> {
    Some(get(context, id)?).filter(|chat| chat.owner == owner).ok_or(Refusal::NotOwner)
}

fn is_member(context: &CommandContext<'_>, chat: ChatId, user: UserId) -> bool {
    context.rows.get(&rows::member(chat, user)).is_some()
}

fn next_number(context: &mut CommandContext<'_>) -> u64 {
    let last: u64 = rows::get(context.rows, &rows::chat_counter()).unwrap_or_default();
    let number = last.saturating_add(1);
    context.rows.put(rows::chat_counter(), number.to_bytes());
    number
}

fn add_member(context: &mut CommandContext<'_>, id: ChatId, mut chat: Chat, user: UserId) {
    let member = ChatMember { membership: next_number(context), joined: context.now() };
    chat.members = chat.members.saturating_add(1);
    context.rows.put(rows::chat(id), chat.to_bytes());
    context.rows.put(rows::member(id, user), member.to_bytes());
    context.rows.put(rows::chat_of(user, id), Bytes::new());
}

/// Stores `chat` without `user`, or deletes it if nobody is left.
fn delete_member(context: &mut CommandContext<'_>, id: ChatId, mut chat: Chat, user: UserId) {
    if is_member(context, id, user) {
        chat.members = chat.members.saturating_sub(1);
        context.rows.delete(rows::member(id, user));
        context.rows.delete(rows::chat_of(user, id));
    }
    if chat.members == 0 {
        context.rows.delete(rows::chat(id));
        context.counts.chats = context.counts.chats.saturating_sub(1);
    } else {
        context.rows.put(rows::chat(id), chat.to_bytes());
    }
}
