//! The event stream of a phone (server-sent events). It has the user's whole state, and then what
//! changes.

use bytes::BytesMut;
use http_body_util::BodyExt as _;
use hyper::body::Incoming;

use super::replies::{Balance, Received, TimelineItem, UserState};

/// An open event stream. Dropping it closes its connection.
#[derive(Debug)]
pub struct EventStream {
    body: Incoming,
    /// The start of the next event.
    buffer: BytesMut,
    bytes_read: usize,
}

/// An event that the server sends to a phone.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Event {
    /// The first event of a stream. It comes again if the phone falls behind, or joins or leaves a
    /// chat.
    State(UserState),
    /// A packet is new, has ended, or has a new claim.
    Packet(TimelineItem),
    /// A share of the user is new, or its credit has another state.
    Received(Received),
    /// The user's money has changed.
    Balance(Balance),
    /// A sign of life, or an event that this client does not read.
    Other,
}

impl Event {
    /// The server writes the name and the data in one line each.
    fn parse(block: &str) -> serde_json::Result<Self> {
        match block.split_once("\ndata:") {
            Some(("event: state", data)) => serde_json::from_str(data).map(Self::State),
            Some(("event: packet", data)) => serde_json::from_str(data).map(Self::Packet),
            Some(("event: received", data)) => serde_json::from_str(data).map(Self::Received),
            Some(("event: balance", data)) => serde_json::from_str(data).map(Self::Balance),
            _ => Ok(Self::Other),
        }
    }
}

impl EventStream {
    pub(super) fn new(body: Incoming) -> Self {
        Self { body, buffer: BytesMut::new(), bytes_read: 0 }
    }

    /// Waits for the next event. Returns `None` when the stream has ended or broken; a phone then
    /// opens another one.
    pub async fn next(&mut self) -> Option<Event> {
        loop {
            if let Some(end) = self.buffer.windows(2).position(|bytes| bytes == b"\n\n") {
                let block = self.buffer.split_to(end + 2);
                self.bytes_read += block.len();
                return Event::parse(str::from_utf8(&block).ok()?).ok();
            }

            if let Some(data) = self.body.frame().await?.ok()?.data_ref() {
                self.buffer.extend_from_slice(data);
            }
        }
    }

    /// The size of all events so far.
    #[must_use]
    pub const fn bytes_read(&self) -> usize {
        self.bytes_read
    }
}
