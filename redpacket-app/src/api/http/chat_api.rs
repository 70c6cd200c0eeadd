//! Chats in the phone API: members, invitations and timelines.

use redpacket_packets::{ChatChangeId, ChatId, UserId};

use super::call::{Admitted, HttpCall};
use super::decode::{self, PhoneCommand, PhoneQuery};
use super::json::{self, JsonReply, empty_reply, id_to_hex, list, object};
use super::packet_api::page_request;
use crate::failure::{Failure, RequestError};
use crate::overload::RequestClass;
use crate::packet::chats::{ChatAction, InvitationCode, ListMembers};
use crate::packet::lists;
use crate::packet::timeline::read_timeline;
use crate::packet::users::name_of;
use crate::set::Set;

/// Runs an action of `user`, and replies with the chat as it is afterwards.
async fn act(
    set: &Set,
    chat: ChatId,
    user: UserId,
    action: ChatAction,
    id: ChatChangeId,
) -> JsonReply {
    let view = set.red_packet.chats.act(chat, user, action, id).await?;
    json::reply(json::chat_details(chat, view))
}

/// The id of a request. If it has none, a random one still makes this node's own retries safe.
/// Refuses: `BadId`.
fn change_id(command: &PhoneCommand) -> Result<ChatChangeId, RequestError> {
    let id = decode::optional_id(&command.id)?;
    Ok(ChatChangeId(id.unwrap_or_else(rand::random)))
}

pub(super) async fn create_chat(call: HttpCall) -> JsonReply {
    let command: PhoneCommand = call.body()?;
    let Admitted { _permit, user: owner, set } =
        call.admit(&command.user, RequestClass::List).await?;
    let chat = decode::chat(&command.chat)?;
    let id = change_id(&command)?;

    let owner_name = name_of(&set.shards, owner).await?;
    if !set.shards.sets.exists(chat.set()).await? {
        return Err(RequestError::SetUnknown.into());
    }

    act(&set, chat, owner, ChatAction::Create { name: command.name, owner_name }, id).await
}

pub(super) async fn chat(call: HttpCall) -> JsonReply {
    let query: PhoneQuery = call.query()?;
    let Admitted { _permit, user, set } = call.admit(&query.user, RequestClass::List).await?;
    let chat = decode::chat(&query.chat)?;
    let code = decode::optional_id(&query.invitation)?.map(InvitationCode);

    act(&set, chat, user, ChatAction::Read { code }, ChatChangeId::default()).await
}

pub(super) async fn join_chat(call: HttpCall) -> JsonReply {
    let command: PhoneCommand = call.body()?;
    let Admitted { _permit, user, set } = call.admit(&command.user, RequestClass::List).await?;
    let chat = decode::chat(&command.chat)?;
    let code = InvitationCode(decode::id(&command.invitation)?);

    let name = name_of(&set.shards, user).await?;
    act(&set, chat, user, ChatAction::Join { code, name }, change_id(&command)?).await
}

pub(super) async fn leave_chat(call: HttpCall) -> JsonReply {
    let command: PhoneCommand = call.body()?;
    let Admitted { _permit, user, set } = call.admit(&command.user, RequestClass::List).await?;
    let chat = decode::chat(&command.chat)?;

    set.red_packet.chats.leave(chat, user, change_id(&command)?).await?;
    empty_reply()
}

pub(super) async fn remove_from_chat(call: HttpCall) -> JsonReply {
    let command: PhoneCommand = call.body()?;
    let Admitted { _permit, user: owner, set } =
        call.admit(&command.user, RequestClass::List).await?;
    let chat = decode::chat(&command.chat)?;
    let member = decode::user(&command.member)?;

    act(&set, chat, owner, ChatAction::Remove { member }, change_id(&command)?).await
}

pub(super) async fn replace_invitation(call: HttpCall) -> JsonReply {
    let command: PhoneCommand = call.body()?;
    let Admitted { _permit, user: owner, set } =
        call.admit(&command.user, RequestClass::List).await?;
    let chat = decode::chat(&command.chat)?;

    act(&set, chat, owner, ChatAction::ReplaceInvitation, change_id(&command)?).await
}

/// Parses the `chat` parameter of a timeline and checks membership. Returns `None` for the value
/// "direct", which selects the user's direct packets. Refuses: `BadId`, `NotMember`.
pub(super) async fn timeline_chat(
    set: &Set,
    user: UserId,
    chat: &str,
) -> Result<Option<ChatId>, Failure> {
    if chat == "direct" {
        return Ok(None);
    }
    let chat = decode::chat(chat)?;
    lists::check_member(&set.shards, chat, user).await?;
    Ok(Some(chat))
}

pub(super) async fn timeline(call: HttpCall) -> JsonReply {
    let query: PhoneQuery = call.query()?;
    let Admitted { _permit, user, set } = call.admit(&query.user, RequestClass::List).await?;
    let page = page_request(&query)?;

    let chat = timeline_chat(&set, user, &query.chat).await?;
    json::reply(json::timeline(read_timeline(&set.shards, user, chat, page)?, user))
}

pub(super) async fn qr_code(call: HttpCall) -> JsonReply {
    let query: PhoneQuery = call.query()?;
    let _admitted = call.admit(&query.user, RequestClass::List).await?;
    json::reply(object! { svg: json::qr_svg(&query.text)? })
}

pub(super) async fn chats(call: HttpCall) -> JsonReply {
    let query: PhoneQuery = call.query()?;
    let Admitted { _permit, user, set } = call.admit(&query.user, RequestClass::List).await?;
    let after = decode::optional_id(&query.cursor)?.map(ChatId);

    let chats = lists::chats(&set.shards, user, after)?;
    let next = json::next_id_cursor(&chats, |(chat, _)| chat.0);
    json::reply(object! { chats: list(chats, json::chat), next: next })
}

pub(super) async fn members(call: HttpCall) -> JsonReply {
    let query: PhoneQuery = call.query()?;
    let Admitted { _permit, user, set } = call.admit(&query.user, RequestClass::List).await?;
    let chat = decode::chat(&query.chat)?;
    let after = decode::optional_id(&query.cursor)?.map(UserId);

    lists::check_member(&set.shards, chat, user).await?;
    let members = set.shards.sets.call(chat.set(), ListMembers { chat, after }).await?.members;

    let next = json::next_id_cursor(&members, |(user, _)| user.0);
    let members = list(members, |(user, name)| object! { user: id_to_hex(user.0), name: name });
    json::reply(object! { members: members, next: next })
}
