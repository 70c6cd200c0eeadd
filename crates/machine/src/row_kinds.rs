//! Rows whose keys begin with one byte that tells their kind.

use bytes::Bytes;

use crate::contract::LoadError;
use crate::key::{Key, prefix_end};
use crate::layout::{DecodeError, Reader, Writer};
use crate::rows::RowSource;

/// The key that consists of a kind and a name.
#[must_use]
pub fn key_with_name(kind: u8, name: &str) -> Key {
    let mut key = Writer::with_capacity(name.len().saturating_add(1));
    key.u8(kind);
    key.raw(name.as_bytes());
    key.finish()
}

/// Calls `load` for each row of a kind, with the rest of its key (after the first byte) and its
/// value.
pub fn scan_kind(
    rows: &dyn RowSource,
    kind: u8,
    load: &mut dyn FnMut(Reader, &Bytes) -> Result<(), DecodeError>,
) -> Result<(), LoadError> {
    let mut failure = None;
    rows.scan(&[kind], &prefix_end(&[kind]), &mut |key, value| {
        let mut rest = Reader::new(Bytes::copy_from_slice(key));
        let loaded = rest.u8().and_then(|_| load(rest, &Bytes::copy_from_slice(value)));
        failure = loaded.err().map(|error| LoadError::row(key, error));
        failure.is_none()
    })?;
    failure.map_or(Ok(()), Err)
}

/// Reads the rest of a key as text.
pub fn read_name(mut key: Reader) -> Result<String, DecodeError> {
    let name = key.raw(key.left())?;
    String::from_utf8(name.to_vec()).map_err(|_| DecodeError::Invalid("UTF-8"))
}
