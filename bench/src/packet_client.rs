//! A client of the red-packet API. Every call is repeated with the same ids until its outcome is
//! known.
//!
//! The caller chooses the ids of users, chats and orders, so that a repeated call has no further
//! effect.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;

use parking_lot::Mutex;
use redpacket_cli::app::{CallError, Endpoints, app_endpoints, reconnect};
pub(crate) use redpacket_client::Id;
use redpacket_proto::packet::v1::red_packet_client::RedPacketClient;
use redpacket_proto::packet::v1::{
    Claim, CreateChatRequest, GetPacketReply, GetPacketRequest, GrabRequest, JoinChatRequest,
    ListReceivedRequest, OpenRequest, PacketKind, RegisterUserRequest, SendPacketRequest,
    StatementLine, StatementRequest,
};
use redpacket_proto::pay::v1::SetPayPasswordRequest;
use redpacket_proto::pay::v1::wallet_client::WalletClient;
use tercet_cli::error::Error;
use tonic::Request;
use tonic::metadata::{Ascii, MetadataValue};

/// Lines of one page of an account statement; the API allows no more.
const STATEMENT_PAGE_LINES: u32 = 100;

/// The text on each packet.
pub(crate) const GREETING: &str = "Good luck in the new year";

/// The parameters with which a user sends a red packet.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) struct PacketOffer {
    /// The id of the order that pays for the packet.
    pub(crate) order: Id,
    /// The user that pays.
    pub(crate) sender: Id,
    /// How the money is divided.
    pub(crate) kind: PacketKind,
    /// The chat that receives the packet. Only its members may open it.
    pub(crate) chat: Id,
    /// The total amount. Units: fen.
    pub(crate) total_fen: i64,
    /// The number of shares.
    pub(crate) shares: u32,
    /// How long the packet can be opened. 0 means the default of 24 hours.
    pub(crate) lifetime_ms: u64,
}

/// Calls the API for any number of users.
#[derive(Debug)]
pub(crate) struct PacketClient {
    endpoints: Endpoints,
    timeout: Duration,
    /// The session token of each registered user.
    tokens: Arc<Mutex<BTreeMap<Id, MetadataValue<Ascii>>>>,
}

impl PacketClient {
    /// A client of the payment servers at `addresses`. `timeout` limits each call, including its
    /// retries. Fails if there is no address, or if one is invalid.
    pub(crate) fn new(addresses: Vec<String>, timeout: Duration) -> Result<Self, Error> {
        Ok(Self { endpoints: app_endpoints(addresses, 0)?, timeout, tokens: Arc::default() })
    }

    /// Another client that shares the users' session tokens, but has its own connections. Its calls
    /// go to the node with index `first_node` first.
    pub(crate) fn new_connection(
        &self,
        first_node: usize,
        timeout: Duration,
    ) -> Result<Self, Error> {
        let endpoints = reconnect(&self.endpoints, first_node)?;
        Ok(Self { endpoints, timeout, tokens: Arc::clone(&self.tokens) })
    }

    /// Registers a user with an opening balance, and stores the session's token.
    pub(crate) async fn register(
        &self,
        user: Id,
        name: &str,
        fund_fen: i64,
    ) -> Result<(), CallError> {
        let request = RegisterUserRequest { user: bytes(user), name: name.to_owned(), fund_fen };
        let registered = self.endpoints.call(self.timeout, |channel| {
            let request = request.clone();
            async move { RedPacketClient::new(channel).register_user(request).await }
        });
        let token = registered.await?.token;
        if let Ok(token) = MetadataValue::try_from(format!("Bearer {token}")) {
            self.tokens.lock().insert(user, token);
        }
        Ok(())
    }

    /// Sets a user's first payment password.
    pub(crate) async fn set_pay_password(&self, user: Id, password: &str) -> Result<(), CallError> {
        // A repeated call finds the password set, and needs it as the current one.
        let (current_password, password) = (password.to_owned(), password.to_owned());
        let request = SetPayPasswordRequest { user: bytes(user), current_password, password };
        let set = self.endpoints.call(self.timeout, |channel| {
            let request = self.with_session(user, request.clone());
            async move { WalletClient::new(channel).set_pay_password(request).await }
        });
        set.await.map(drop)
    }

    /// The value of the header `authorization` in a user's requests.
    pub(crate) fn authorization(&self, user: Id) -> String {
        let tokens = self.tokens.lock();
        tokens.get(&user).and_then(|token| token.to_str().ok()).unwrap_or_default().to_owned()
    }

    /// Creates a chat. Returns the code of its invitation.
    pub(crate) async fn create_chat(
        &self,
        chat: Id,
        name: &str,
        owner: Id,
    ) -> Result<Id, CallError> {
        let request =
            CreateChatRequest { chat: bytes(chat), name: name.to_owned(), owner: bytes(owner) };
        let created = self.endpoints.call(self.timeout, |channel| {
            let request = self.with_session(owner, request.clone());
            async move { RedPacketClient::new(channel).create_chat(request).await }
        });
        let code = created.await?.chat.unwrap_or_default().invitation;
        code.as_ref().try_into().map_err(|_| unknown_outcome("the chat has no invitation"))
    }

    /// Joins a chat.
    pub(crate) async fn join_chat(
        &self,
        chat: Id,
        user: Id,
        invitation: Id,
    ) -> Result<(), CallError> {
        let request =
            JoinChatRequest { chat: bytes(chat), user: bytes(user), invitation: bytes(invitation) };
        let joined = self.endpoints.call(self.timeout, |channel| {
            let request = self.with_session(user, request.clone());
            async move { RedPacketClient::new(channel).join_chat(request).await }
        });
        joined.await.map(drop)
    }

    /// Pays for a packet and sends it. Returns its id. `pay_password` is empty if the sender has none.
    pub(crate) async fn send(
        &self,
        offer: &PacketOffer,
        pay_password: &str,
    ) -> Result<Id, CallError> {
        let request = SendPacketRequest {
            order: bytes(offer.order),
            sender: bytes(offer.sender),
            kind: offer.kind.into(),
            chat: bytes(offer.chat),
            total_fen: offer.total_fen,
            shares: offer.shares,
            greeting: GREETING.to_owned(),
            pay_password: pay_password.to_owned(),
            lifetime_ms: offer.lifetime_ms,
            ..SendPacketRequest::default()
        };
        let sent = self.endpoints.call(self.timeout, |channel| {
            let request = self.with_session(offer.sender, request.clone());
            async move { RedPacketClient::new(channel).send_packet(request).await }
        });
        let packet = sent.await?.packet;
        let invalid = |_| unknown_outcome(&format!("the packet's id has {} bytes", packet.len()));
        packet.as_ref().try_into().map_err(invalid)
    }

    /// Opens a packet. Returns the user's share.
    pub(crate) async fn open(&self, user: Id, packet: Id) -> Result<Claim, CallError> {
        let opened = self.endpoints.call(self.timeout, |channel| {
            let request =
                OpenRequest { user: bytes(user), packet: bytes(packet), passphrase: String::new() };
            let request = self.with_session(user, request);
            async move { RedPacketClient::new(channel).open(request).await }
        });
        opened.await?.claim.ok_or_else(|| unknown_outcome("the reply to an open has no claim"))
    }

    /// Returns the number of shares that are left in a packet.
    pub(crate) async fn grab(&self, user: Id, packet: Id) -> Result<u32, CallError> {
        let grabbed = self.endpoints.call(self.timeout, |channel| {
            let request =
                self.with_session(user, GrabRequest { user: bytes(user), packet: bytes(packet) });
            async move { RedPacketClient::new(channel).grab(request).await }
        });
        grabbed.await.map(|reply| reply.shares_left)
    }

    /// Reads a packet with its claims, which are the shares that users have opened.
    pub(crate) async fn get_packet(
        &self,
        user: Id,
        packet: Id,
    ) -> Result<GetPacketReply, CallError> {
        let reply = self.endpoints.call(self.timeout, |channel| {
            let request = self
                .with_session(user, GetPacketRequest { user: bytes(user), packet: bytes(packet) });
            async move { RedPacketClient::new(channel).get_packet(request).await }
        });
        reply.await
    }

    /// Requests the list of packets that a user has opened, and discards the reply.
    pub(crate) async fn list_received(&self, user: Id) -> Result<(), CallError> {
        let listed = self.endpoints.call(self.timeout, |channel| {
            let request = ListReceivedRequest { user: bytes(user), ..Default::default() };
            let request = self.with_session(user, request);
            async move { RedPacketClient::new(channel).list_received(request).await }
        });
        listed.await.map(drop)
    }

    /// A user's whole account statement, newest line first.
    pub(crate) async fn statement(&self, user: Id) -> Result<Vec<StatementLine>, CallError> {
        let (mut lines, mut cursor) = (Vec::new(), 0);
        loop {
            let page = self.endpoints.call(self.timeout, |channel| {
                let request =
                    StatementRequest { user: bytes(user), cursor, limit: STATEMENT_PAGE_LINES };
                let request = self.with_session(user, request);
                async move { RedPacketClient::new(channel).statement(request).await }
            });
            let page = page.await?;
            lines.extend(page.lines);
            cursor = page.next;
            if cursor == 0 {
                return Ok(lines);
            }
        }
    }

    /// Wraps `message` in a request that carries the user's session token.
    fn with_session<T>(&self, user: Id, message: T) -> Request<T> {
        let mut request = Request::new(message);
        if let Some(token) = self.tokens.lock().get(&user) {
            request.metadata_mut().insert("authorization", token.clone());
        }
        request
    }
}

fn unknown_outcome(reason: &str) -> CallError {
    CallError::Unknown { reason: reason.to_owned() }
}

/// An id as a byte field of a request.
pub(crate) fn bytes<B: From<Vec<u8>>>(id: Id) -> B {
    B::from(id.to_vec())
}

/// An id as 32 hexadecimal digits.
pub(crate) fn hex(id: &Id) -> String {
    format!("{:032x}", u128::from_be_bytes(*id))
}
