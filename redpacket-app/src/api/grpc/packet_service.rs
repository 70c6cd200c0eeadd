//! The gRPC service `RedPacket`, for phones. A *grab* checks whether a packet has a share left, and
//! an *open* claims it.
//!
//! Each method first passes admission control. The `_admitted` guard holds the request's permit
//! until the method returns.

use std::sync::Arc;
use std::time::Duration;

use redpacket_packets::{ChatId, OrderId, UserId};
use redpacket_proto::packet::v1::red_packet_server::RedPacket;
use redpacket_proto::packet::v1::{
    BalanceReply, BalanceRequest, CreateChatReply, CreateChatRequest, GetChatReply, GetChatRequest,
    GetPacketReply, GetPacketRequest, GrabReply, GrabRequest, JoinChatReply, JoinChatRequest,
    LeaveChatReply, LeaveChatRequest, ListChatReply, ListChatRequest, ListReceivedReply,
    ListReceivedRequest, ListSentReply, ListSentRequest, OpenReply, OpenRequest, OrderReply,
    OrderRequest, RegisterUserReply, RegisterUserRequest, RemoveFromChatReply,
    RemoveFromChatRequest, ReplaceInvitationReply, ReplaceInvitationRequest, SendPacketReply,
    SendPacketRequest, StatementReply, StatementRequest,
};
use tercet_proto::traces;
use tokio::time::Instant;
use tonic::{Request, Response, Status};

use super::convert::{self, Reply, packet_status, reply, wire_cursor, wire_id};
use super::service::ApiService;
use super::{decode, encode_packet as encode};
use crate::access::admission::AdmittedRequest;
use crate::access::load_shedding::RequestClass;
use crate::failure::{RequestError, after_commit};
use crate::ids::wallet_of;
use crate::packet::chats::{ChatAction, InvitationCode};
use crate::packet::lists;
use crate::packet::users::name_of;
use crate::packet::visits::{Grabbed, Tap};
use crate::pay::packet_order;
use crate::sets::Set;

#[tonic::async_trait]
impl RedPacket for ApiService {
    async fn register_user(
        &self,
        request: Request<RegisterUserRequest>,
    ) -> Reply<RegisterUserReply> {
        let app = self.app()?;
        convert::check_address(app, &request).map_err(packet_status)?;
        let token = convert::token(&request).map(str::to_owned);
        app.sessions.check_program(token.as_deref()).map_err(packet_status)?;
        let RegisterUserRequest { user, name, fund_fen } = request.into_inner();
        let user = decode::user(&user).map_err(packet_status)?;
        let set = app.sets.home(user.set()).await.map_err(packet_status)?;
        let _admitted = app.admission.admit(RequestClass::List, user).map_err(packet_status)?;
        app.check_funding(fund_fen, token.as_deref()).map_err(packet_status)?;
        set.register(user, &name, fund_fen).await.map_err(packet_status)?;
        let session = set.logins.begin_session(user, "", |_| Ok(())).await;
        let token = app.sessions.issue(&session.map_err(after_commit).map_err(packet_status)?);
        Ok(Response::new(RegisterUserReply { account: wire_id(wallet_of(user).0), token }))
    }

    async fn create_chat(&self, request: Request<CreateChatRequest>) -> Reply<CreateChatReply> {
        let (_admitted, owner, set) =
            self.admit(&request, |request| &request.owner, RequestClass::List).await?;
        let CreateChatRequest { chat, name, .. } = request.into_inner();
        let chat = decode::chat(&chat).map_err(packet_status)?;
        let owner_name = name_of(&set.shards, owner).await.map_err(packet_status)?;
        if !set.shards.sets.exists(chat.set()).await.map_err(packet_status)? {
            return Err(packet_status(RequestError::SetUnknown));
        }
        let view = set.chats.act(chat, owner, ChatAction::Create { name, owner_name }).await;
        reply(view.map(|view| CreateChatReply { chat: Some(encode::chat(chat, view)) }))
    }

    async fn get_chat(&self, request: Request<GetChatRequest>) -> Reply<GetChatReply> {
        let (_admitted, user, set) =
            self.admit(&request, |request| &request.user, RequestClass::List).await?;
        let GetChatRequest { chat, invitation, .. } = request.into_inner();
        let chat = decode::chat(&chat).map_err(packet_status)?;
        let code = (!invitation.is_empty()).then(|| decode::id(&invitation)).transpose();
        let code = code.map_err(packet_status)?.map(InvitationCode);
        let view = set.chats.act(chat, user, ChatAction::Read { code }).await;
        reply(view.map(|view| GetChatReply { chat: Some(encode::chat(chat, view)) }))
    }

    async fn join_chat(&self, request: Request<JoinChatRequest>) -> Reply<JoinChatReply> {
        let (_admitted, user, set) =
            self.admit(&request, |request| &request.user, RequestClass::List).await?;
        let JoinChatRequest { chat, invitation, .. } = request.into_inner();
        let chat = decode::chat(&chat).map_err(packet_status)?;
        let code = InvitationCode(decode::id(&invitation).map_err(packet_status)?);
        let name = name_of(&set.shards, user).await.map_err(packet_status)?;
        let view = set.chats.act(chat, user, ChatAction::Join { code, name }).await;
        reply(view.map(|view| JoinChatReply { chat: Some(encode::chat(chat, view)) }))
    }

    async fn leave_chat(&self, request: Request<LeaveChatRequest>) -> Reply<LeaveChatReply> {
        let (_admitted, user, set) =
            self.admit(&request, |request| &request.user, RequestClass::List).await?;
        let chat = decode::chat(&request.get_ref().chat).map_err(packet_status)?;
        reply(set.chats.leave(chat, user).await.map(|()| LeaveChatReply {}))
    }

    async fn remove_from_chat(
        &self,
        request: Request<RemoveFromChatRequest>,
    ) -> Reply<RemoveFromChatReply> {
        let (_admitted, owner, set) =
            self.admit(&request, |request| &request.owner, RequestClass::List).await?;
        let chat = decode::chat(&request.get_ref().chat).map_err(packet_status)?;
        let member = decode::user(&request.get_ref().member).map_err(packet_status)?;
        let view = set.chats.act(chat, owner, ChatAction::Remove { member }).await;
        reply(view.map(|view| RemoveFromChatReply { chat: Some(encode::chat(chat, view)) }))
    }

    async fn replace_invitation(
        &self,
        request: Request<ReplaceInvitationRequest>,
    ) -> Reply<ReplaceInvitationReply> {
        let (_admitted, owner, set) =
            self.admit(&request, |request| &request.owner, RequestClass::List).await?;
        let chat = decode::chat(&request.get_ref().chat).map_err(packet_status)?;
        let view = set.chats.act(chat, owner, ChatAction::ReplaceInvitation).await;
        reply(view.map(|view| ReplaceInvitationReply { chat: Some(encode::chat(chat, view)) }))
    }

    async fn send_packet(&self, request: Request<SendPacketRequest>) -> Reply<SendPacketReply> {
        let (_admitted, _, set) =
            self.admit(&request, |request| &request.sender, RequestClass::Send).await?;
        let mut request = request.into_inner();
        let password = std::mem::take(&mut request.pay_password);
        let terms = decode::terms(request).map_err(packet_status)?;
        let span = tercet_proto::child_span!("pay.send");
        let sent = traces::run(span, set.send_packet(terms, &password)).await;
        reply(sent.map(|sent| SendPacketReply {
            packet: wire_id(sent.packet.bits()),
            state: encode::paid_state(sent.expires.is_some()).into(),
            expires_ms: sent.expires.map_or(0, |expires| expires.0),
        }))
    }

    async fn grab(&self, request: Request<GrabRequest>) -> Reply<GrabReply> {
        let (_admitted, user, set) =
            self.admit(&request, |request| &request.user, RequestClass::Grab).await?;
        let packet = decode::packet(&request.get_ref().packet).map_err(packet_status)?;
        let span = tercet_proto::child_span!("packet.grab");
        let result = traces::run(span, set.grab(Tap { packet, user })).await;
        reply(result.map(|result| match result {
            Grabbed::Available { shares, needs_passphrase } => GrabReply {
                shares_left: u32::from(shares),
                claim: None,
                has_passphrase: needs_passphrase,
            },
            Grabbed::Claimed(credit) => {
                GrabReply { claim: Some(encode::claimed_share(&credit)), ..GrabReply::default() }
            }
        }))
    }

    async fn open(&self, request: Request<OpenRequest>) -> Reply<OpenReply> {
        let app = self.app()?;
        let (_admitted, user, set) =
            self.admit(&request, |request| &request.user, RequestClass::Open).await?;
        let OpenRequest { packet, passphrase, .. } = request.into_inner();
        let packet = decode::packet(&packet).map_err(packet_status)?;
        if !passphrase.is_empty() {
            if app.guesses.is_locked(&user, Instant::now()) {
                return Err(packet_status(RequestError::LockedOut));
            }
            // Count the guess before the passphrase is compared, so that concurrent or cancelled
            // requests allow no additional guesses.
            app.guesses.count(user, Instant::now());
        }
        let tap = Tap { packet, user };
        let span = tercet_proto::child_span!("packet.open");
        let opened = traces::run(span, set.open(tap, decode::passphrase(&passphrase))).await;
        let wrong_passphrase = redpacket_packets::Refusal::WrongPassphrase.into();
        let is_wrong = opened.as_ref().is_err_and(|failure| *failure == wrong_passphrase);
        if !passphrase.is_empty() && !is_wrong {
            app.guesses.uncount(&user);
        }
        reply(opened.map(|opened| OpenReply { claim: Some(encode::opened_share(&opened)) }))
    }

    async fn get_packet(&self, request: Request<GetPacketRequest>) -> Reply<GetPacketReply> {
        // The reply also shows whether a credit has arrived, so this call has the priority of a
        // grab instead of that of a list.
        let (_admitted, user, set) =
            self.admit(&request, |request| &request.user, RequestClass::Grab).await?;
        let packet = decode::packet(&request.get_ref().packet).map_err(packet_status)?;
        let details = set.packet_details(packet, user).await;
        reply(details.map(|details| encode::details(&details)))
    }

    async fn list_sent(&self, request: Request<ListSentRequest>) -> Reply<ListSentReply> {
        let (_admitted, user, set) =
            self.admit(&request, |request| &request.user, RequestClass::List).await?;
        let ListSentRequest { cursor, limit, .. } = request.into_inner();
        let page = convert::page(&cursor, limit).map_err(packet_status)?;
        let page = lists::sent(&set.shards, user, page).map_err(packet_status)?;
        let years = if cursor.is_empty() { lists::years(&set.shards, user) } else { Ok(vec![]) };
        let years = encode::sent_years(&years.map_err(packet_status)?);
        let packets = page.items.iter();
        let packets = packets.map(|(position, item)| encode::item(position.packet, item));
        let (packets, next) = (packets.collect(), wire_cursor(page.next));
        Ok(Response::new(ListSentReply { packets, next, years }))
    }

    async fn list_received(
        &self,
        request: Request<ListReceivedRequest>,
    ) -> Reply<ListReceivedReply> {
        let (_admitted, user, set) =
            self.admit(&request, |request| &request.user, RequestClass::List).await?;
        let ListReceivedRequest { cursor, limit, .. } = request.into_inner();
        let page = convert::page(&cursor, limit).map_err(packet_status)?;
        let page = lists::received(&set.shards, user, page).map_err(packet_status)?;
        let years = if cursor.is_empty() { lists::years(&set.shards, user) } else { Ok(vec![]) };
        let years = encode::received_years(&years.map_err(packet_status)?);
        let received = page.items.iter();
        let received =
            received.map(|(position, item)| encode::received(position.packet, user, item));
        let (received, next) = (received.collect(), wire_cursor(page.next));
        Ok(Response::new(ListReceivedReply { received, next, years }))
    }

    async fn list_chat(&self, request: Request<ListChatRequest>) -> Reply<ListChatReply> {
        let (_admitted, user, set) =
            self.admit(&request, |request| &request.user, RequestClass::List).await?;
        let ListChatRequest { chat, cursor, limit, .. } = request.into_inner();
        let chat = ChatId(decode::id(&chat).map_err(packet_status)?);
        let page = convert::page(&cursor, limit).map_err(packet_status)?;
        lists::check_member(&set.shards, chat, user).await.map_err(packet_status)?;
        let page = lists::of_chat(&set.shards, chat, user, page).map_err(packet_status)?;
        let packets = page.items.iter();
        let packets = packets.map(|(position, item)| encode::item(position.packet, item));
        let (packets, next) = (packets.collect(), wire_cursor(page.next));
        Ok(Response::new(ListChatReply { packets, next }))
    }

    async fn balance(&self, request: Request<BalanceRequest>) -> Reply<BalanceReply> {
        let (_admitted, user, set) =
            self.admit(&request, |request| &request.user, RequestClass::Money).await?;
        reply(set.accounts.read(wallet_of(user)).await.map(|view| BalanceReply {
            balance_fen: view.balance.booked,
            held_fen: view.balance.held,
            pending_fen: view.balance.pending,
            pending_credits: view.balance.pending_credits,
        }))
    }

    async fn statement(&self, request: Request<StatementRequest>) -> Reply<StatementReply> {
        let (_admitted, user, set) =
            self.admit(&request, |request| &request.user, RequestClass::Money).await?;
        let StatementRequest { cursor, limit, .. } = request.into_inner();
        let limit = decode::limit(limit, redpacket_packets::limits::MAX_PAGE_ITEMS)
            .map_err(packet_status)?;
        let cursor = (cursor > 0).then_some(redpacket_ledger::JournalNumber(cursor));
        let query = redpacket_ledger::StatementQuery {
            cursor,
            limit,
            ..redpacket_ledger::StatementQuery::default()
        };
        let page = set.accounts.statement(wallet_of(user), &query, Duration::ZERO).await;
        reply(page.map(|page| encode::statement(&page)))
    }

    async fn order(&self, request: Request<OrderRequest>) -> Reply<OrderReply> {
        let (_admitted, sender, set) =
            self.admit(&request, |request| &request.sender, RequestClass::Money).await?;
        let order = OrderId(decode::id(&request.get_ref().order).map_err(packet_status)?);
        let status = packet_order::find(&set.shards, order, sender).await;
        reply(status.map(|status| encode::order(&status)))
    }
}

impl ApiService {
    /// Admits a phone's request, and returns its permit, its user and the user's home.
    /// `user_field` selects the
    /// field that names the user.
    pub(super) async fn admit<T: Sync>(
        &self,
        request: &Request<T>,
        user_field: impl Fn(&T) -> &bytes::Bytes + Send,
        class: RequestClass,
    ) -> Result<(AdmittedRequest, UserId, Arc<Set>), Status> {
        let user = decode::user(user_field(request.get_ref())).map_err(packet_status)?;
        let admitted = convert::admit(self.app()?, request, class, user).await;
        let (admitted, set) = admitted.map_err(packet_status)?;
        Ok((admitted, user, set))
    }
}
