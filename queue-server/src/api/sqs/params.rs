//! The types of parameters that clients write in more than one way. In all requests a member that
//! is `null` counts as absent.

use std::collections::BTreeMap;
use std::fmt::Formatter;
use std::marker::PhantomData;
use std::ops::RangeInclusive;

use serde::de::{Error, IgnoredAny, MapAccess, SeqAccess, Unexpected, Visitor};
use serde::{Deserialize, Deserializer};
use serde_json::Value;

use super::errors::{SqsError, SqsResult};

/// The parameters of an action that needs only its queue.
#[derive(Deserialize)]
#[serde(rename_all = "PascalCase")]
pub(super) struct QueueOnly {
    pub(super) queue_url: Option<String>,
}

/// A text that may be absent.
#[derive(Default, Deserialize)]
pub(super) struct Text(Option<String>);

impl Text {
    pub(super) fn get(&self) -> Option<&str> {
        self.0.as_deref()
    }

    /// An empty text counts as absent.
    pub(super) fn non_empty(&self) -> Option<&str> {
        self.get().filter(|text| !text.is_empty())
    }

    /// Fails if the parameter `name` is absent or empty.
    pub(super) fn required(&self, name: &str) -> SqsResult<&str> {
        self.non_empty().ok_or_else(|| SqsError::missing(name))
    }

    /// An absent text is empty.
    pub(super) fn into_string(self) -> String {
        self.0.unwrap_or_default()
    }
}

/// The text of a string, a number or a boolean.
#[derive(Deserialize)]
#[serde(try_from = "Value")]
pub(super) struct Scalar(pub(super) String);

/// A value is `null`, a list or a map.
#[derive(Debug, thiserror::Error)]
#[error("expected a string or a number")]
pub(super) struct NotScalar;

impl TryFrom<Value> for Scalar {
    type Error = NotScalar;

    fn try_from(value: Value) -> Result<Self, Self::Error> {
        match value {
            Value::String(text) => Ok(Self(text)),
            Value::Number(_) | Value::Bool(_) => Ok(Self(value.to_string())),
            Value::Null | Value::Array(_) | Value::Object(_) => Err(NotScalar),
        }
    }
}

/// A number that may be absent, or be given as a text.
#[derive(Default, Deserialize)]
pub(super) struct Number(Option<Scalar>);

impl Number {
    /// `reason` is the error text for a value outside `range`.
    pub(super) fn within(
        &self,
        name: &str,
        range: RangeInclusive<u32>,
        reason: &str,
    ) -> SqsResult<Option<u32>> {
        let Some(Scalar(text)) = &self.0 else { return Ok(None) };
        match text.parse() {
            Ok(number) if range.contains(&number) => Ok(Some(number)),
            _ => Err(SqsError::invalid_value(name, text, reason)),
        }
    }
}

/// A map in the order of its keys. An absent map is empty.
pub(super) struct Entries<T>(pub(super) BTreeMap<String, T>);

impl<T> Default for Entries<T> {
    fn default() -> Self {
        Self(BTreeMap::new())
    }
}

impl Entries<Scalar> {
    pub(super) fn texts(&self) -> BTreeMap<&str, String> {
        self.0.iter().map(|(key, Scalar(text))| (key.as_str(), text.clone())).collect()
    }
}

impl<'de, T: Deserialize<'de>> Deserialize<'de> for Entries<T> {
    fn deserialize<D: Deserializer<'de>>(deserializer: D) -> Result<Self, D::Error> {
        deserializer.deserialize_option(EntriesVisitor(PhantomData))
    }
}

struct EntriesVisitor<T>(PhantomData<T>);

impl<'de, T: Deserialize<'de>> Visitor<'de> for EntriesVisitor<T> {
    type Value = Entries<T>;

    fn expecting(&self, formatter: &mut Formatter<'_>) -> std::fmt::Result {
        formatter.write_str("a map")
    }

    fn visit_none<E>(self) -> Result<Entries<T>, E> {
        Ok(Entries::default())
    }

    fn visit_some<D: Deserializer<'de>>(self, deserializer: D) -> Result<Entries<T>, D::Error> {
        deserializer.deserialize_any(self)
    }

    /// PHP encodes an empty map as an empty list.
    fn visit_seq<A: SeqAccess<'de>>(self, mut list: A) -> Result<Entries<T>, A::Error> {
        match list.next_element()? {
            Some(IgnoredAny) => Err(Error::invalid_type(Unexpected::Seq, &self)),
            None => Ok(Entries::default()),
        }
    }

    fn visit_map<A: MapAccess<'de>>(self, mut map: A) -> Result<Entries<T>, A::Error> {
        let mut entries = BTreeMap::new();
        while let Some((key, value)) = map.next_entry::<String, Option<T>>()? {
            if let Some(value) = value {
                entries.insert(key, value);
            }
        }
        Ok(Entries(entries))
    }
}

/// The texts of a list. An absent list is empty.
pub(super) fn texts(list: &Option<Vec<String>>) -> Vec<&str> {
    list.iter().flatten().map(String::as_str).collect()
}

#[cfg(test)]
mod tests {
    use super::super::request::decode_json;
    use super::*;

    #[derive(Default, Deserialize)]
    #[serde(default)]
    struct Params {
        text: Text,
        number: Number,
        map: Entries<Scalar>,
    }

    #[test]
    fn parameters_are_read_as_clients_write_them() {
        let read = |body: &str| {
            let Params { text, number, map } = decode_json(body.as_bytes())?;
            Ok(format!("{:?} {:?} {:?}", text.get(), number.within("N", 1..=9, "R")?, map.texts()))
        };
        for (body, expected) in [
            ("", Ok("None None {}")),
            (r#" {"text":null,"number":null,"map":null,"other":[{}]}"#, Ok("None None {}")),
            (r#"{"text":"","number":"7","map":[]}"#, Ok(r#"Some("") Some(7) {}"#)),
            (
                r#"{"number":7,"map":{"b":true,"a":1,"c":null}}"#,
                Ok(r#"None Some(7) {"a": "1", "b": "true"}"#),
            ),
            (r#"{"number":-1}"#, Err("Value -1 for parameter N")),
            (r#"{"number":1.5}"#, Err("Value 1.5 for parameter N")),
            (r#"{"text":1}"#, Err("text: invalid type")),
            (r#"{"map":[1]}"#, Err("map: invalid type")),
            (r#"{"map":{"a":{}}}"#, Err("map.a: expected a string")),
            ("{} x", Err("trailing characters")),
        ] {
            match (read(body), expected) {
                (Ok(read), Ok(expected)) => assert_eq!(read, expected),
                (Err(SqsError { message, .. }), Err(expected)) if message.contains(expected) => {}
                (read, _) => panic!("{body}: {read:?}"),
            }
        }
    }
}
