//! Chats, their members and their invitations. A chat's set stores them. Each other set
//! with members has a copy of the chat, and the memberships of its own users.
//!
//! Memberships and invitations get increasing numbers from one counter of that shard. A packet can
//! be opened by the memberships up to the newest one at the time of sending. So a chat that reuses
//! the id of a deleted chat inherits none of its packets or invitations.

use std::collections::{BTreeMap, BTreeSet};

use redpacket_types::{ChatId, SetId, UserId};
use tercet_machine::{Count as _, Layout, Tagged, TimestampMs};

use crate::command::Reply;
use crate::limits::{INVITATION_LIFETIME_MS, MAX_CHAT_MEMBERS};
use crate::machine::CommandContext;
use crate::notice::Notice;
use crate::packet::Audience;
use crate::refusal::Refusal;
use crate::rows;

/// A chat. It is deleted when its last member leaves.
#[derive(Clone, Debug, PartialEq, Eq, bilrost::Message)]
pub struct Chat {
    /// The member who may remove others and replace the invitation.
    #[bilrost(1)]
    pub owner: UserId,
    /// When it was created.
    #[bilrost(2)]
    pub created: TimestampMs,
    /// Number of members.
    #[bilrost(3)]
    pub members: u32,
    /// The displayed name.
    #[bilrost(4)]
    pub name: String,
    /// The number of its only invitation. Servers derive the invitation's secret code from it.
    #[bilrost(5)]
    pub invitation: u64,
    /// When the invitation expires.
    #[bilrost(6)]
    pub invitation_expires: TimestampMs,
    /// The number of the newest membership, which may have ended.
    #[bilrost(7)]
    pub last_membership: u64,
    /// When that membership began.
    #[bilrost(8)]
    pub last_joined: TimestampMs,
    /// The number of members in each set that has some.
    #[bilrost(9)]
    pub sets: BTreeMap<SetId, u32>,
}

impl Tagged for Chat {}

impl Chat {
    /// The audience of a packet that is sent now.
    #[must_use]
    pub fn audience(&self) -> Audience {
        Audience {
            last_membership: self.last_membership,
            sets: self.sets.keys().copied().collect(),
        }
    }
}

/// The membership of a user in a chat.
#[derive(Clone, Debug, PartialEq, Eq, bilrost::Message)]
pub struct ChatMember {
    /// Its number. A user who joins again gets a new one.
    #[bilrost(1)]
    pub membership: u64,
    /// When it began.
    #[bilrost(2)]
    pub joined: TimestampMs,
    /// The user's displayed name.
    #[bilrost(3)]
    pub name: String,
}

impl Tagged for ChatMember {}

/// A user who has joined or left a chat.
#[derive(Clone, Copy)]
struct MemberChange {
    user: UserId,
    /// The number of the new membership, or `None` if the user has left.
    membership: Option<u64>,
}

/// Creates a chat with its owner as first member. Refuses: `AlreadyExists` (with another owner or
/// name), `UserUnknown`.
pub(crate) fn create(
    context: &mut CommandContext<'_>,
    id: ChatId,
    name: String,
    owner: UserId,
    owner_name: String,
) -> Result<Reply, Refusal> {
    if let Ok(existing) = get(context, id) {
        let is_same = existing.owner == owner && existing.name == name;
        return if is_same { Ok(Reply::Done) } else { Err(Refusal::AlreadyExists) };
    }
    check_user(context, id, owner)?;

    let created = context.now();
    let invitation = next_number(context);
    let invitation_expires = created.plus(INVITATION_LIFETIME_MS);
    let chat = Chat {
        owner,
        created,
        members: 0,
        name,
        invitation,
        invitation_expires,
        last_membership: 0,
        last_joined: created,
        sets: BTreeMap::new(),
    };

    add_member(context, id, chat, owner, owner_name);
    context.counts.chats.increase(1);
    Ok(Reply::Done)
}

/// Adds a user to a chat. Refuses: `UserUnknown`, `ChatUnknown`, `InvitationInvalid`, `ChatFull`.
pub(crate) fn join(
    context: &mut CommandContext<'_>,
    id: ChatId,
    user: UserId,
    name: String,
    invitation: u64,
) -> Result<Reply, Refusal> {
    check_user(context, id, user)?;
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

    add_member(context, id, chat, user, name);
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
    if !is_member(context, id, user) {
        return Ok(Reply::Done);
    }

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
    put(context, id, &chat, None);
    Ok(Reply::Done)
}

fn get(context: &CommandContext<'_>, id: ChatId) -> Result<Chat, Refusal> {
    rows::get(context.rows, &rows::chat(id)).ok_or(Refusal::ChatUnknown)
}

/// Refuses: `ChatUnknown`, `NotOwner`.
fn get_owned(context: &CommandContext<'_>, id: ChatId, owner: UserId) -> Result<Chat, Refusal> {
    let chat = get(context, id)?;
    if chat.owner != owner {
        return Err(Refusal::NotOwner);
    }
    Ok(chat)
}

pub(crate) fn is_member(context: &CommandContext<'_>, chat: ChatId, user: UserId) -> bool {
    context.rows.get(&rows::member(chat, user)).is_some()
}

/// Takes the number for a new membership or invitation from the shard's counter.
fn next_number(context: &mut CommandContext<'_>) -> u64 {
    let last: u64 = rows::get(context.rows, &rows::chat_counter()).unwrap_or_default();
    let number = last.saturating_add(1);
    context.rows.put(rows::chat_counter(), number.to_bytes());
    number
}

/// Refuses: `UserUnknown`, for a user of the chat's own set.
fn check_user(context: &CommandContext<'_>, chat: ChatId, user: UserId) -> Result<(), Refusal> {
    if user.set() == chat.set() { context.check_user(user) } else { Ok(()) }
}

fn add_member(
    context: &mut CommandContext<'_>,
    id: ChatId,
    mut chat: Chat,
    user: UserId,
    name: String,
) {
    let member = ChatMember { membership: next_number(context), joined: context.now(), name };
    chat.last_membership = member.membership;
    chat.last_joined = member.joined;
    chat.members.increase(1);
    chat.sets.entry(user.set()).or_default().increase(1);

    context.rows.put(rows::member(id, user), member.to_bytes());
    put(context, id, &chat, Some(MemberChange { user, membership: Some(member.membership) }));
}

fn delete_member(context: &mut CommandContext<'_>, id: ChatId, mut chat: Chat, user: UserId) {
    if !is_member(context, id, user) {
        return put(context, id, &chat, None);
    }

    chat.members.decrease(1);
    chat.sets.entry(user.set()).and_modify(|in_set| in_set.decrease(1));
    chat.sets.retain(|_, in_set| *in_set > 0);

    context.rows.delete(rows::member(id, user));
    put(context, id, &chat, Some(MemberChange { user, membership: None }));
}

/// Stores a chat, or deletes it if nobody is left, and notifies the sets of its members.
fn put(context: &mut CommandContext<'_>, id: ChatId, chat: &Chat, change: Option<MemberChange>) {
    if chat.members == 0 {
        context.rows.delete(rows::chat(id));
        context.counts.chats.decrease(1);
    } else {
        context.rows.put(rows::chat(id), chat.to_bytes());
    }

    // The set of a user who has left is notified even if it has no other members.
    let changed_set = change.map(|change| change.user.set());
    let sets: BTreeSet<SetId> = chat.sets.keys().copied().chain(changed_set).collect();
    for set in sets {
        let (user, membership) = match change {
            Some(change) if change.user.set() == set => (Some(change.user), change.membership),
            _ => (None, None),
        };

        if set != id.set() {
            let copy = if chat.sets.contains_key(&set) { Some(chat.clone()) } else { None };
            Notice::Chat { id, chat: copy, user, membership }.post(context, set);
        } else if let Some(user) = user {
            set_membership(context, id, user, membership);
        }
    }
}

/// Stores or deletes a membership in the user's home.
pub(crate) fn set_membership(
    context: &mut CommandContext<'_>,
    chat: ChatId,
    user: UserId,
    membership: Option<u64>,
) {
    match membership {
        Some(membership) => context.rows.put(rows::chat_of(user, chat), membership.to_bytes()),
        None => context.rows.delete(rows::chat_of(user, chat)),
    }
}
