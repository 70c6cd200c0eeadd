//! The calls of the API, one method each. All fail with a [`PhoneError`], which says whether the
//! call may have been applied.

use bytes::Bytes;
use http::Method;
use serde::Deserialize;
use serde::de::DeserializeOwned;
use serde_json::{Value, json};

use super::client::{ApiRequest, ApiResponse, PhoneClient};
use super::error::PhoneError;
use super::events::EventStream;
use super::hex_id::{hex, optional_hex};
use super::replies::{
    Balance, Chat, Claim, Grabbed, Member, OrderToPay, PacketDetails, PacketOrder, ReceivedList,
    Sent, SentList, Session, Settings, Statement, Timeline,
};
use super::requests::{NewPacket, Page, SignUp};
use crate::transfer::Id;

#[derive(Deserialize)]
struct Registered {
    token: String,
}

#[derive(Deserialize)]
struct Opened {
    claim: Claim,
}

#[derive(Deserialize)]
struct OrderPaid {
    is_arrived: bool,
}

#[derive(Deserialize)]
struct Account {
    has_pay_password: bool,
}

#[derive(Deserialize)]
struct Members {
    members: Vec<Member>,
}

/// Accounts and sessions.
impl PhoneClient {
    /// The server's settings.
    pub async fn settings(&self) -> Result<Settings, PhoneError> {
        self.send_request(&ApiRequest::get("/api/settings".to_owned(), None)).await?.parse()
    }

    /// Registers a user of a trusted program, and begins a session. A repeat only begins another
    /// session. A server with `--open-registration` needs no `credential`.
    pub async fn register(
        &self,
        credential: Option<&str>,
        user: Id,
        name: &str,
        fund_fen: i64,
    ) -> Result<Session, PhoneError> {
        let body = json!({ "user": hex(user), "name": name, "fund_fen": fund_fen });
        let request = ApiRequest::post("/api/register", credential, &body);
        let Registered { token } = self.send_request(&request).await?.parse()?;
        Ok(Session { user, token })
    }

    /// Creates an account with a username and a password, and begins a session.
    pub async fn sign_up(&self, account: &SignUp<'_>) -> Result<Session, PhoneError> {
        self.send_request(&ApiRequest::post("/api/sign-up", None, &json!(account))).await?.parse()
    }

    /// Begins a session.
    pub async fn sign_in(&self, username: &str, password: &str) -> Result<Session, PhoneError> {
        let body = json!({ "username": username, "password": password });
        self.send_request(&ApiRequest::post("/api/sign-in", None, &body)).await?.parse()
    }

    /// Ends a session.
    pub async fn sign_out(&self, session: &Session) -> Result<(), PhoneError> {
        self.post(session, "/api/sign-out", json!({})).await.map(drop)
    }

    /// Whether the user has set a payment password.
    pub async fn has_pay_password(&self, session: &Session) -> Result<bool, PhoneError> {
        let Account { has_pay_password } = self.get(session, "/api/account", "").await?.parse()?;
        Ok(has_pay_password)
    }

    /// Opens the user's event stream. Its state includes the newest packets of `chat`.
    pub async fn events(
        &self,
        session: &Session,
        chat: Option<Id>,
    ) -> Result<EventStream, PhoneError> {
        let path = format!("/api/events?user={}&chat={}", hex(session.user), optional_hex(chat));
        let request = ApiRequest { is_stream: true, ..ApiRequest::get(path, Some(&session.token)) };
        match self.send_request(&request).await? {
            ApiResponse::Stream(body) => Ok(EventStream::new(body)),
            ApiResponse::Complete(_) => Err(PhoneError::unknown("the response is not a stream")),
        }
    }
}

/// Chats. Each change has an id, so that its retries are applied once.
impl PhoneClient {
    /// Creates a chat with the user as its owner. A repeat changes nothing.
    pub async fn create_chat(
        &self,
        session: &Session,
        chat: Id,
        name: &str,
    ) -> Result<Chat, PhoneError> {
        let body = json!({ "chat": hex(chat), "name": name, "id": hex(rand::random()) });
        self.post(session, "/api/chats", body).await?.parse()
    }

    /// Joins a chat. A member sees and opens only the packets that are sent afterwards.
    pub async fn join_chat(
        &self,
        session: &Session,
        chat: Id,
        invitation: Id,
    ) -> Result<Chat, PhoneError> {
        let body =
            json!({ "chat": hex(chat), "invitation": hex(invitation), "id": hex(rand::random()) });
        self.post(session, "/api/join", body).await?.parse()
    }

    /// Leaves a chat.
    pub async fn leave_chat(&self, session: &Session, chat: Id) -> Result<(), PhoneError> {
        let body = json!({ "chat": hex(chat), "id": hex(rand::random()) });
        self.post(session, "/api/leave", body).await.map(drop)
    }

    /// A chat of which the user is a member.
    pub async fn chat(&self, session: &Session, chat: Id) -> Result<Chat, PhoneError> {
        self.get(session, "/api/chat", &format!("&chat={}", hex(chat))).await?.parse()
    }

    /// The first 100 members of a chat.
    pub async fn members(&self, session: &Session, chat: Id) -> Result<Vec<Member>, PhoneError> {
        let query = format!("&chat={}", hex(chat));
        let Members { members } = self.get(session, "/api/members", &query).await?.parse()?;
        Ok(members)
    }

    /// The packets that were sent to a chat since the user joined it.
    pub async fn timeline(
        &self,
        session: &Session,
        chat: Id,
        page: Page<'_>,
    ) -> Result<Timeline, PhoneError> {
        let query = format!("&chat={}{}", hex(chat), page_query(page));
        self.get(session, "/api/timeline", &query).await?.parse()
    }
}

/// Packets.
impl PhoneClient {
    /// Pays for a packet and sends it. `pay_password` is empty if the user has none.
    pub async fn send(
        &self,
        session: &Session,
        packet: &NewPacket,
        pay_password: &str,
    ) -> Result<Sent, PhoneError> {
        let recipients: Vec<String> = packet.recipients.iter().copied().map(hex).collect();
        let body = json!({
            "order": hex(packet.order),
            "kind": packet.kind,
            "chat": optional_hex(packet.chat),
            "recipients": recipients,
            "total_fen": packet.total_fen,
            "shares": packet.shares,
            "greeting": packet.greeting,
            "cover": packet.cover,
            "passphrase": packet.passphrase,
            "lifetime_ms": packet.lifetime_ms,
            "pay_password": pay_password,
        });
        self.post(session, "/api/send", body).await?.parse()
    }

    /// The state of a packet's payment.
    pub async fn order(&self, session: &Session, order: Id) -> Result<PacketOrder, PhoneError> {
        self.get(session, "/api/order", &format!("&order={}", hex(order))).await?.parse()
    }

    /// Checks whether a share is left. Reserves nothing.
    pub async fn grab(&self, session: &Session, packet: Id) -> Result<Grabbed, PhoneError> {
        self.post(session, "/api/grab", json!({ "packet": hex(packet) })).await?.parse()
    }

    /// Claims a share. A repeat gets the same share. `passphrase` is empty if the packet has none.
    pub async fn open(
        &self,
        session: &Session,
        packet: Id,
        passphrase: &str,
    ) -> Result<Claim, PhoneError> {
        let body = json!({ "packet": hex(packet), "passphrase": passphrase });
        let Opened { claim } = self.post(session, "/api/open", body).await?.parse()?;
        Ok(claim)
    }

    /// A packet with its claims, for a user who has just opened it.
    pub async fn packet(&self, session: &Session, packet: Id) -> Result<PacketDetails, PhoneError> {
        let query = format!("&packet={}&opened=true", hex(packet));
        self.get(session, "/api/packet", &query).await?.parse()
    }

    /// As [`Self::packet`], for a user who has not just opened it. The reply may be a second old,
    /// and costs the servers less.
    pub async fn look_at(
        &self,
        session: &Session,
        packet: Id,
    ) -> Result<PacketDetails, PhoneError> {
        let query = format!("&packet={}&opened=false", hex(packet));
        self.get(session, "/api/packet", &query).await?.parse()
    }

    /// The packets that the user has sent.
    pub async fn sent(&self, session: &Session, page: Page<'_>) -> Result<SentList, PhoneError> {
        self.get(session, "/api/sent", &page_query(page)).await?.parse()
    }

    /// The shares that the user has received.
    pub async fn received(
        &self,
        session: &Session,
        page: Page<'_>,
    ) -> Result<ReceivedList, PhoneError> {
        self.get(session, "/api/received", &page_query(page)).await?.parse()
    }
}

/// The wallet.
impl PhoneClient {
    /// The user's balance and pending credits.
    pub async fn balance(&self, session: &Session) -> Result<Balance, PhoneError> {
        self.get(session, "/api/balance", "").await?.parse()
    }

    /// A page of the user's statement. `cursor` is 0 for the first page. `limit` is at most 100; 0
    /// selects 20.
    pub async fn statement(
        &self,
        session: &Session,
        cursor: u64,
        limit: u32,
    ) -> Result<Statement, PhoneError> {
        let query = format!("&cursor={cursor}&limit={limit}");
        self.get(session, "/api/statement", &query).await?.parse()
    }

    /// Sets the payment password. A repeat finds it set, so for the first password pass it as
    /// `current_password` too.
    pub async fn set_pay_password(
        &self,
        session: &Session,
        current_password: &str,
        password: &str,
    ) -> Result<(), PhoneError> {
        let body = json!({ "current_password": current_password, "password": password });
        self.post(session, "/api/pay-password", body).await.map(drop)
    }

    /// Adds money to the wallet, once for each `id`. This needs the credential of a trusted program
    /// as the token, or a server with `--open-registration`.
    pub async fn top_up(
        &self,
        session: &Session,
        id: Id,
        amount_fen: i64,
    ) -> Result<(), PhoneError> {
        let body = json!({ "id": hex(id), "amount_fen": amount_fen });
        self.post(session, "/api/top-up", body).await.map(drop)
    }

    /// Withdraws money from the wallet, once for each `id`.
    pub async fn withdraw(
        &self,
        session: &Session,
        id: Id,
        amount_fen: i64,
        pay_password: &str,
    ) -> Result<(), PhoneError> {
        let body = json!({ "id": hex(id), "amount_fen": amount_fen, "password": pay_password });
        self.post(session, "/api/withdraw", body).await.map(drop)
    }

    /// A merchant's order that is open, or that the user has paid.
    pub async fn order_to_pay(
        &self,
        session: &Session,
        order: Id,
    ) -> Result<OrderToPay, PhoneError> {
        self.get(session, "/api/pay", &format!("&order={}", hex(order))).await?.parse()
    }

    /// Pays a merchant's order, once. Returns whether the money has arrived. If not, it has left
    /// the wallet, and arrives or comes back by itself.
    pub async fn pay(
        &self,
        session: &Session,
        order: Id,
        pay_password: &str,
    ) -> Result<bool, PhoneError> {
        let body = json!({ "order": hex(order), "password": pay_password });
        let OrderPaid { is_arrived } = self.post(session, "/api/pay", body).await?.parse()?;
        Ok(is_arrived)
    }
}

impl PhoneClient {
    /// `query` has the parameters besides the user, each after a `&`.
    async fn get(
        &self,
        session: &Session,
        path: &str,
        query: &str,
    ) -> Result<ApiResponse, PhoneError> {
        let path = format!("{path}?user={}{query}", hex(session.user));
        self.send_request(&ApiRequest::get(path, Some(&session.token))).await
    }

    /// `body` is an object with the members besides the user.
    async fn post(
        &self,
        session: &Session,
        path: &str,
        mut body: Value,
    ) -> Result<ApiResponse, PhoneError> {
        body["user"] = hex(session.user).into();
        self.send_request(&ApiRequest::post(path, Some(&session.token), &body)).await
    }
}

impl<'a> ApiRequest<'a> {
    fn get(path: String, token: Option<&'a str>) -> Self {
        Self { method: Method::GET, path, token, body: Bytes::new(), is_stream: false }
    }

    fn post(path: &str, token: Option<&'a str>, body: &Value) -> Self {
        let body = body.to_string().into();
        Self { method: Method::POST, path: path.to_owned(), token, body, is_stream: false }
    }
}

impl ApiResponse {
    fn parse<T: DeserializeOwned>(self) -> Result<T, PhoneError> {
        match self {
            Self::Complete(body) => serde_json::from_slice(&body).map_err(invalid_reply),
            Self::Stream(_) => Err(PhoneError::unknown("the response is a stream")),
        }
    }
}

fn invalid_reply(error: impl std::fmt::Display) -> PhoneError {
    PhoneError::unknown(format!("the reply is invalid: {error}"))
}

fn page_query(page: Page<'_>) -> String {
    format!("&cursor={}&limit={}", page.cursor, page.limit)
}
