//! Message attributes: typed values that may be binary and as large as a body.
//!
//! ```text
//!  stored body:   the message's own body | encoded attributes
//!                                        └─ `attribute_bytes` in the command and in the row
//! ```
//!
//! They are stored after the body, so rows stay small, and they follow the body to other queues and
//! shards. They are appended before the command is proposed, not when it is applied,
//! because a stored body has to be one contiguous slice of its log entry.
//!
//! The server then *seals* (encrypts) both together; see [`crate::Command::sealed`]. So a stored
//! body must be decrypted before it is split.

use bytes::Bytes;
use tercet_machine::{Count as _, Layout, Writer};

use crate::limits::{MAX_ATTRIBUTE_NAME_BYTES, MAX_MESSAGE_ATTRIBUTES, SEAL_BYTES};
use crate::model::message::{Header, MessageRow};
use crate::model::refusal::Refusal;

/// A typed value of a message.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct MessageAttribute {
    /// Its name.
    pub name: String,
    /// Its type, which the state machine does not interpret.
    pub data_type: String,
    /// Its value.
    pub value: Bytes,
}

tercet_machine::layout!(struct MessageAttribute { name, data_type, value });

impl MessageAttribute {
    fn is_within_limits(&self) -> bool {
        (1..=MAX_ATTRIBUTE_NAME_BYTES).contains(&self.name.len())
            && self.data_type.len() <= MAX_ATTRIBUTE_NAME_BYTES
    }

    /// The bytes of its name, its type and its value.
    fn size(&self) -> usize {
        self.name.len().plus(self.data_type.len()).plus(self.value.len())
    }
}

/// Appends attributes to a body. Returns the body for a command, and its `attribute_bytes`.
#[must_use]
pub fn append_attributes(
    body: Bytes,
    attributes: impl IntoIterator<Item = MessageAttribute>,
) -> (Bytes, u32) {
    let attributes: Vec<MessageAttribute> = attributes.into_iter().collect();
    if attributes.is_empty() {
        return (body, 0);
    }

    let encoded = attributes.to_bytes();
    let mut out = Writer::with_capacity(body.len().plus(encoded.len()));
    out.raw(&body);
    out.raw(&encoded);
    (out.finish(), u32::try_from(encoded.len()).unwrap_or(u32::MAX))
}

/// Splits a stored body. Returns the size of the message's own body, and the attributes. The
/// attributes are `None` if they cannot be decoded.
fn decode(stored: &Bytes, attribute_bytes: u32) -> (usize, Option<Vec<MessageAttribute>>) {
    if attribute_bytes == 0 {
        return (stored.len(), Some(Vec::new()));
    }

    let attribute_bytes = usize::try_from(attribute_bytes).unwrap_or(usize::MAX);
    let Some(body_bytes) = stored.len().checked_sub(attribute_bytes) else { return (0, None) };
    (body_bytes, Vec::from_bytes(&stored.slice(body_bytes..)).ok())
}

/// The size of a body with the names, types and values of its attributes, as SQS counts it.
fn counted_bytes(body_bytes: usize, attributes: &[MessageAttribute]) -> u32 {
    let bytes = attributes.iter().map(MessageAttribute::size).fold(body_bytes, usize::plus);
    u32::try_from(bytes).unwrap_or(u32::MAX)
}

/// The size of a body that is not sealed yet, as the limit of a queue counts it.
pub(crate) fn size_before_sealing(stored: &Bytes, attribute_bytes: u32) -> u32 {
    let (body_bytes, attributes) = decode(stored, attribute_bytes);
    counted_bytes(body_bytes, &attributes.unwrap_or_default())
}

/// The length of a stored body without its seal. `sealed_size` is set if it has one.
pub(crate) const fn plain_len(stored: &Bytes, sealed_size: Option<u32>) -> usize {
    if sealed_size.is_some() { stored.len().saturating_sub(SEAL_BYTES) } else { stored.len() }
}

/// Checks a body with its attributes. A sealed one was checked before, so only its `sealed_size` is
/// compared with `max_bytes`.
///
/// Refuses: `BodyEmpty`, `BodyTooLarge`, `HeadersOutOfRange`.
pub(crate) fn check_body(
    stored: &Bytes,
    attribute_bytes: u32,
    sealed_size: Option<u32>,
    max_bytes: u32,
) -> Result<(), Refusal> {
    if let Some(size) = sealed_size {
        if size > max_bytes {
            return Err(Refusal::BodyTooLarge);
        }
        return Ok(());
    }

    let (body_bytes, attributes) = decode(stored, attribute_bytes);
    if body_bytes == 0 {
        return Err(Refusal::BodyEmpty);
    }
    if counted_bytes(body_bytes, attributes.as_deref().unwrap_or_default()) > max_bytes {
        return Err(Refusal::BodyTooLarge);
    }

    let Some(attributes) = attributes else { return Err(Refusal::HeadersOutOfRange) };
    if attributes.len() > MAX_MESSAGE_ATTRIBUTES
        || !attributes.iter().all(MessageAttribute::is_within_limits)
    {
        return Err(Refusal::HeadersOutOfRange);
    }
    Ok(())
}

/// Splits a stored body into the message's own body and its attributes.
pub(crate) fn split_stored(
    mut stored: Bytes,
    attribute_bytes: u32,
) -> (Bytes, Vec<MessageAttribute>) {
    let (body_bytes, attributes) = decode(&stored, attribute_bytes);
    stored.truncate(body_bytes);
    (stored, attributes.unwrap_or_default())
}

impl MessageRow {
    /// Whether the stored body of this message has all the attributes `wanted`, by name and value.
    pub(crate) fn has_attributes(&self, stored: &Bytes, wanted: &[Header]) -> bool {
        let (_, attributes) = decode(stored, self.attribute_bytes);
        let attributes = attributes.unwrap_or_default();
        wanted.iter().all(|wanted| {
            attributes.iter().any(|found| found.name == wanted.name && found.value == wanted.value)
        })
    }

    /// Splits the stored body of this message into its own body and its attributes.
    #[must_use]
    pub fn split_body(&self, stored: Bytes) -> (Bytes, Vec<MessageAttribute>) {
        split_stored(stored, self.attribute_bytes)
    }
}
