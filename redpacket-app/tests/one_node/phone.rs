//! Helpers for the tests that use the typed client of the phone's API.

use redpacket_client::phone::{NewPacket, PacketKind, PhoneClient, PhoneError, Session};
use redpacket_packets::{OrderId, PacketId, UserId};

use crate::node::{Node, PROGRAM_CREDENTIAL, WAIT_TIMEOUT};

/// The chat that [`create_chat`] creates.
pub(crate) const CHAT: u128 = 9;

impl Node {
    /// A client that sends each request once.
    pub(crate) fn phone(&self) -> PhoneClient {
        self.phone_with_retries().without_retries()
    }

    pub(crate) fn phone_with_retries(&self) -> PhoneClient {
        let client = PhoneClient::new(vec![self.http.clone()], &Default::default());
        client.expect("there is an address").with_timeout(WAIT_TIMEOUT)
    }
}

/// Acts for a user with the credential of a program.
pub(crate) fn acting_for(user: u128) -> Session {
    Session { user: user.to_be_bytes(), token: PROGRAM_CREDENTIAL.to_owned() }
}

/// Registers a user as a program.
pub(crate) async fn register(phone: &PhoneClient, user: u128, fund_fen: i64) -> Session {
    let name = format!("user {user}");
    let session = phone.register(Some(PROGRAM_CREDENTIAL), user.to_be_bytes(), &name, fund_fen);
    session.await.expect("registered")
}

/// Creates [`CHAT`], which `members` then join.
pub(crate) async fn create_chat(phone: &PhoneClient, owner: u128, members: &[u128]) {
    let chat = phone.create_chat(&acting_for(owner), CHAT.to_be_bytes(), "chat").await;
    let chat = chat.expect("created");
    let invitation = chat.invitation.expect("a new chat has an invitation");
    for (count, member) in (2..).zip(members) {
        let joined = phone.join_chat(&acting_for(*member), chat.chat, invitation).await;
        assert_eq!(joined.expect("joined").members, count);
    }
}

/// The order that the servers derive from the id that its sender has chosen.
pub(crate) fn order_of(sender: u128, reference: u128) -> u128 {
    OrderId::of_sender(UserId(sender), OrderId(reference)).0
}

/// The packet that `sender` gets for an order id.
pub(crate) fn packet_of(sender: u128, reference: u128) -> u128 {
    PacketId::of_order(UserId(sender), OrderId(order_of(sender, reference))).bits()
}

/// A packet with random shares for [`CHAT`].
pub(crate) fn lucky_packet(order: u128, total_fen: i64, shares: u32) -> NewPacket {
    NewPacket {
        order: order.to_be_bytes(),
        kind: PacketKind::Lucky,
        chat: Some(CHAT.to_be_bytes()),
        total_fen,
        shares,
        ..NewPacket::default()
    }
}

/// A packet for one user.
pub(crate) fn direct_packet(order: u128, recipient: u128, total_fen: i64) -> NewPacket {
    NewPacket {
        order: order.to_be_bytes(),
        kind: PacketKind::Direct,
        recipients: vec![recipient.to_be_bytes()],
        total_fen,
        shares: 1,
        ..NewPacket::default()
    }
}

/// The booked balance of a user.
pub(crate) async fn balance_fen(phone: &PhoneClient, user: u128) -> i64 {
    phone.balance(&acting_for(user)).await.expect("a wallet").balance_fen
}

/// The error code of a refusal, or `None` if the call succeeded. Panics after any other error.
#[track_caller]
pub(crate) fn refusal<T>(result: Result<T, PhoneError>) -> Option<u16> {
    let error = result.err()?;
    Some(error.refusal().unwrap_or_else(|| panic!("no refusal: {error}")))
}

/// An id in a gRPC reply, as the phone's client takes it.
pub(crate) fn phone_id(id: &[u8]) -> redpacket_client::Id {
    id.try_into().expect("an id has 16 bytes")
}
