//! Ids in JSON and in URLs: 32 hexadecimal digits. Where an id is optional, "" means none.

use serde::de::Error as _;
use serde::{Deserialize as _, Deserializer};

use crate::transfer::Id;

pub(super) fn hex(id: Id) -> String {
    const_hex::encode(id)
}

pub(super) fn optional_hex(id: Option<Id>) -> String {
    id.map(hex).unwrap_or_default()
}

pub(super) fn id<'de, D: Deserializer<'de>>(input: D) -> Result<Id, D::Error> {
    optional_id(input)?.ok_or_else(|| D::Error::custom("an id is empty"))
}

pub(super) fn optional_id<'de, D: Deserializer<'de>>(input: D) -> Result<Option<Id>, D::Error> {
    match <&str>::deserialize(input)? {
        "" => Ok(None),
        digits => const_hex::decode_to_array(digits).map(Some).map_err(D::Error::custom),
    }
}
