//! A client of the phone's HTTP API, which `web/openapi.json` describes. One [`PhoneClient`] serves
//! any number of users: each call takes the user's [`Session`].
//!
//! The caller chooses the ids of users, chats and orders, so a repeated call has no further effect.
//! The first 16 bits of the id of a user or a chat are the number of its set. Amounts are in fen
//! (1/100 yuan), and times in milliseconds since the Unix epoch.

mod calls;
mod client;
mod connections;
mod error;
mod events;
mod hex_id;
mod replies;
mod requests;

pub use client::PhoneClient;
pub use error::PhoneError;
pub use events::{Event, EventStream};
pub use replies::{
    Balance, Chat, Claim, CreditState, Grabbed, Member, MerchantOrder, MerchantOrderState,
    OrderToPay, Packet, PacketDetails, PacketOrder, PacketOrderState, PacketState, Received,
    ReceivedList, Sent, SentList, Session, Settings, Statement, StatementLine, StatementLineKind,
    Timeline, TimelineItem, UserState, YearTotals,
};
pub use requests::{NewPacket, PacketKind, Page, SignUp};
