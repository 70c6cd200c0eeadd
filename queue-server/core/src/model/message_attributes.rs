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
//! The server then *seals* both together; see [`crate::Command::sealed`]. So whoever splits a stored body
//! has opened it first.

use bytes::Bytes;
use tercet_machine::{Layout, Writer};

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
    let mut out = Writer::with_capacity(body.len().saturating_add(encoded.len()));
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
    let Some(body_bytes) =
        stored.len().checked_sub(usize::try_from(attribute_bytes).unwrap_or(usize::MAX))
    else {
        return (0, None);
    };
    (body_bytes, Vec::from_bytes(&stored.slice(body_bytes..)).ok())
}

/// The size of a body with the names, types and values of its attributes, as SQS counts it.
fn counted_bytes(body_bytes: usize, attributes: &[MessageAttribute]) -> u32 {
    let sizes =
        attributes.iter().flat_map(|it| [it.name.len(), it.data_type.len(), it.value.len()]);
    sizes.fold(body_bytes, usize::saturating_add).try_into().unwrap_or(u32::MAX)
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
        return Refusal::BodyTooLarge.unless(size <= max_bytes);
    }
    let (body_bytes, attributes) = decode(stored, attribute_bytes);
    Refusal::BodyEmpty.unless(body_bytes > 0)?;
    let bytes = counted_bytes(body_bytes, attributes.as_deref().unwrap_or_default());
    Refusal::BodyTooLarge.unless(bytes <= max_bytes)?;
    let fits = |attribute: &MessageAttribute| {
        (1..=MAX_ATTRIBUTE_NAME_BYTES).contains(&attribute.name.len())
            && attribute.data_type.len() <= MAX_ATTRIBUTE_NAME_BYTES
    };
    Refusal::HeadersOutOfRange.unless(
        attributes
            .is_some_and(|list| list.len() <= MAX_MESSAGE_ATTRIBUTES && list.iter().all(fits)),
    )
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
        let attributes = decode(stored, self.attribute_bytes).1.unwrap_or_default();
        wanted.iter().all(|wanted| {
            attributes.iter().any(|it| it.name == wanted.name && it.value == wanted.value)
        })
    }

    /// Splits the stored body of this message into its own body and its attributes.
    #[must_use]
    pub fn split_body(&self, stored: Bytes) -> (Bytes, Vec<MessageAttribute>) {
        split_stored(stored, self.attribute_bytes)
    }
}
