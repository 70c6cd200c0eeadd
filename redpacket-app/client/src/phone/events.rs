//! The event stream of a phone (server-sent events). Each event has the user's whole state.

use bytes::{Bytes, BytesMut};
use http_body_util::BodyExt as _;
use hyper::body::Incoming;

use super::error::PhoneError;
use super::replies::UserState;

/// An open event stream. Dropping it closes its connection.
#[derive(Debug)]
pub struct EventStream {
    body: Incoming,
    /// The start of the next line.
    buffer: BytesMut,
}

/// An event that has not been parsed.
#[derive(Clone, Debug)]
pub struct Event {
    json: Bytes,
}

impl Event {
    /// Parses the user's state.
    pub fn state(&self) -> Result<UserState, PhoneError> {
        serde_json::from_slice(&self.json).map_err(PhoneError::unknown)
    }
}

impl EventStream {
    pub(super) fn new(body: Incoming) -> Self {
        Self { body, buffer: BytesMut::new() }
    }

    /// Waits for the next event. Returns `None` when the stream has ended or broken; a phone then
    /// opens another one.
    pub async fn next(&mut self) -> Option<Event> {
        loop {
            while let Some(end) = self.buffer.iter().position(|byte| *byte == b'\n') {
                let line = self.buffer.split_to(end + 1).freeze();
                // The server writes each state in one line.
                if let Some(json) = line.strip_prefix(b"data:") {
                    return Some(Event { json: line.slice_ref(json) });
                }
            }
            if let Some(data) = self.body.frame().await?.ok()?.data_ref() {
                self.buffer.extend_from_slice(data);
            }
        }
    }
}
