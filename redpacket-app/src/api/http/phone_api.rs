//! The API of the phone page: packets and chats. Where a gRPC method exists, the HTTP handler calls
//! it, so both protocols share rules, sessions and admission control.

use redpacket_packets::{ChatId, UserId};
use redpacket_proto::packet::v1::red_packet_server::RedPacket as _;
use redpacket_proto::packet::v1::{
    BalanceRequest, CreateChatRequest, GetChatRequest, GetPacketRequest, GrabRequest,
    JoinChatRequest, LeaveChatRequest, ListReceivedRequest, ListSentRequest, OpenRequest,
    OrderRequest, OrderState, RegisterUserRequest, RemoveFromChatRequest, ReplaceInvitationRequest,
    SendPacketRequest,
};
use serde::Deserialize;

use super::json::{self, JsonReply, id, list, object, to_hex};
use super::request::{Get, Post};
use crate::access::load_shedding::RequestClass;
use crate::api::grpc::{convert, decode};
use crate::failure::Failure;
use crate::packet::chats::ListMembers;
use crate::packet::lists;
use crate::packet::timeline::read_timeline;
use crate::sets::Set;

/// The query of a `GET`. Each call uses some of the fields.
#[derive(Clone, Debug, Default, Deserialize)]
#[serde(default)]
pub(super) struct PhoneQuery {
    pub(super) user: String,
    pub(super) chat: String,
    invitation: String,
    /// The content of a QR code.
    text: String,
    packet: String,
    order: String,
    cursor: String,
    limit: u32,
}

/// The body of a `POST`. Each call uses some of the fields.
#[derive(Default, Deserialize)]
#[serde(default)]
pub(super) struct PhoneCommand {
    user: String,
    name: String,
    fund_fen: i64,
    chat: String,
    invitation: String,
    member: String,
    packet: String,
    passphrase: String,
}

#[derive(Default, Deserialize)]
#[serde(default)]
pub(super) struct NewPacket {
    user: String,
    order: String,
    kind: String,
    chat: String,
    recipients: Vec<String>,
    total_fen: i64,
    shares: u32,
    greeting: String,
    cover: String,
    passphrase: String,
    lifetime_ms: u64,
    pay_password: String,
}

pub(super) async fn register(Post(call, command): Post<PhoneCommand>) -> JsonReply {
    let request = RegisterUserRequest {
        user: id(&command.user),
        name: command.name,
        fund_fen: command.fund_fen,
    };
    let reply = call.api.register_user(call.grpc_request(request)).await?.into_inner();
    json::reply(object! { account: to_hex(&reply.account), token: reply.token })
}

pub(super) async fn balance(Get(call, query): Get<PhoneQuery>) -> JsonReply {
    let request = BalanceRequest { user: id(&query.user) };
    let reply = call.api.balance(call.grpc_request(request)).await?.into_inner();
    json::reply(object! {
        balance_fen: reply.balance_fen, held_fen: reply.held_fen,
        pending_fen: reply.pending_fen,
        pending_credits: reply.pending_credits,
    })
}

pub(super) async fn create_chat(Post(call, command): Post<PhoneCommand>) -> JsonReply {
    let request =
        CreateChatRequest { chat: id(&command.chat), name: command.name, owner: id(&command.user) };
    let reply = call.api.create_chat(call.grpc_request(request)).await?.into_inner();
    json::reply(json::chat_details(reply.chat))
}

pub(super) async fn join_chat(Post(call, command): Post<PhoneCommand>) -> JsonReply {
    let request = JoinChatRequest {
        chat: id(&command.chat),
        user: id(&command.user),
        invitation: id(&command.invitation),
    };
    let reply = call.api.join_chat(call.grpc_request(request)).await?.into_inner();
    json::reply(json::chat_details(reply.chat))
}

pub(super) async fn leave_chat(Post(call, command): Post<PhoneCommand>) -> JsonReply {
    let request = LeaveChatRequest { chat: id(&command.chat), user: id(&command.user) };
    call.api.leave_chat(call.grpc_request(request)).await?;
    json::reply(serde_json::Map::new())
}

pub(super) async fn remove_from_chat(Post(call, command): Post<PhoneCommand>) -> JsonReply {
    let request = RemoveFromChatRequest {
        chat: id(&command.chat),
        owner: id(&command.user),
        member: id(&command.member),
    };
    let reply = call.api.remove_from_chat(call.grpc_request(request)).await?.into_inner();
    json::reply(json::chat_details(reply.chat))
}

pub(super) async fn replace_invitation(Post(call, command): Post<PhoneCommand>) -> JsonReply {
    let request = ReplaceInvitationRequest { chat: id(&command.chat), owner: id(&command.user) };
    let reply = call.api.replace_invitation(call.grpc_request(request)).await?.into_inner();
    json::reply(json::chat_details(reply.chat))
}

pub(super) async fn send(Post(call, packet): Post<NewPacket>) -> JsonReply {
    let request = SendPacketRequest {
        order: id(&packet.order),
        sender: id(&packet.user),
        kind: json::packet_kind(&packet.kind).into(),
        chat: id(&packet.chat),
        recipients: packet.recipients.iter().map(|user| id(user)).collect(),
        total_fen: packet.total_fen,
        shares: packet.shares,
        greeting: packet.greeting,
        cover: packet.cover,
        passphrase: packet.passphrase,
        lifetime_ms: packet.lifetime_ms,
        pay_password: packet.pay_password,
    };
    let reply = call.api.send_packet(call.grpc_request(request)).await?.into_inner();
    let is_sent = reply.state() == OrderState::Sent;
    json::reply(object! {
        packet: to_hex(&reply.packet), is_sent: is_sent, expires_ms: reply.expires_ms,
    })
}

pub(super) async fn order(Get(call, query): Get<PhoneQuery>) -> JsonReply {
    let request = OrderRequest { order: id(&query.order), sender: id(&query.user) };
    let reply = call.api.order(call.grpc_request(request)).await?.into_inner();
    json::reply(json::order(&reply))
}

pub(super) async fn grab(Post(call, command): Post<PhoneCommand>) -> JsonReply {
    let request = GrabRequest { user: id(&command.user), packet: id(&command.packet) };
    let reply = call.api.grab(call.grpc_request(request)).await?.into_inner();
    json::reply(json::grab(reply))
}

pub(super) async fn open(Post(call, command): Post<PhoneCommand>) -> JsonReply {
    let request = OpenRequest {
        user: id(&command.user),
        packet: id(&command.packet),
        passphrase: command.passphrase,
    };
    let reply = call.api.open(call.grpc_request(request)).await?.into_inner();
    json::reply(object! { claim: reply.claim.map(json::claim) })
}

pub(super) async fn packet(Get(call, query): Get<PhoneQuery>) -> JsonReply {
    let request = GetPacketRequest { user: id(&query.user), packet: id(&query.packet) };
    let reply = call.api.get_packet(call.grpc_request(request)).await?.into_inner();
    json::reply(json::details(reply))
}

pub(super) async fn sent(Get(call, query): Get<PhoneQuery>) -> JsonReply {
    let request = ListSentRequest {
        user: id(&query.user),
        cursor: json::cursor(&query.cursor)?,
        limit: query.limit,
    };
    let reply = call.api.list_sent(call.grpc_request(request)).await?.into_inner();
    let packets = list(reply.packets, json::packet);
    let years = list(reply.years, json::year);
    json::reply(object! { packets: packets, next: to_hex(&reply.next), years: years })
}

pub(super) async fn received(Get(call, query): Get<PhoneQuery>) -> JsonReply {
    let request = ListReceivedRequest {
        user: id(&query.user),
        cursor: json::cursor(&query.cursor)?,
        limit: query.limit,
    };
    let reply = call.api.list_received(call.grpc_request(request)).await?.into_inner();
    let received = list(reply.received, json::received);
    let years = list(reply.years, json::year);
    json::reply(object! { received: received, next: to_hex(&reply.next), years: years })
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
    let chat = decode::chat(&id(chat))?;
    lists::check_member(&set.shards, chat, user).await?;
    Ok(Some(chat))
}

pub(super) async fn timeline(Get(call, query): Get<PhoneQuery>) -> JsonReply {
    let (_admitted, user, set) = call.admit(&query.user, RequestClass::List).await?;
    let page = convert::page(&json::cursor(&query.cursor)?, query.limit)?;
    let chat = timeline_chat(&set, user, &query.chat).await?;
    json::reply(json::timeline(read_timeline(&set.shards, user, chat, page)?, user))
}

pub(super) async fn chat(Get(call, query): Get<PhoneQuery>) -> JsonReply {
    let request = GetChatRequest {
        chat: id(&query.chat),
        user: id(&query.user),
        invitation: id(&query.invitation),
    };
    let reply = call.api.get_chat(call.grpc_request(request)).await?.into_inner();
    json::reply(json::chat_details(reply.chat))
}

pub(super) async fn qr_code(Get(call, query): Get<PhoneQuery>) -> JsonReply {
    let (_admitted, ..) = call.admit(&query.user, RequestClass::List).await?;
    json::reply(object! { svg: json::qr_svg(&query.text)? })
}

pub(super) async fn chats(Get(call, query): Get<PhoneQuery>) -> JsonReply {
    let (_admitted, user, set) = call.admit(&query.user, RequestClass::List).await?;
    let chats = lists::chats(&set.shards, user, json::id_cursor(&query.cursor)?.map(ChatId))?;
    let next = json::next_id_cursor(&chats, |(chat, _)| chat.0);
    json::reply(object! { chats: list(chats, json::chat), next: next })
}

pub(super) async fn members(Get(call, query): Get<PhoneQuery>) -> JsonReply {
    let (_admitted, user, set) = call.admit(&query.user, RequestClass::List).await?;
    let (chat, after) = (decode::chat(&id(&query.chat))?, json::id_cursor(&query.cursor)?);
    lists::check_member(&set.shards, chat, user).await?;
    let page = ListMembers { chat, after: after.map(UserId) };
    let members = set.shards.sets.call(chat.set(), page).await?.members;
    let next = json::next_id_cursor(&members, |(user, _)| user.0);
    let members: Vec<_> = members
        .iter()
        .map(|(user, name)| object! { user: json::id_to_hex(user.0), name: name })
        .collect();
    json::reply(object! { members: members, next: next })
}
