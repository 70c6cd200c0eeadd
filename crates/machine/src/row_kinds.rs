//! Rows whose keys begin with one byte that tells their kind.

use bytes::Bytes;

use crate::contract::LoadError;
use crate::count::Count as _;
use crate::key::{Key, prefix_end};
use crate::layout::{DecodeError, Reader, Writer};
use crate::rows::RowSource;

/// The key that consists of a kind and a name.
#[must_use]
pub fn key_with_name(kind: u8, name: &str) -> Key {
    let mut key = Writer::with_capacity(name.len().plus(1));
    key.u8(kind);
    key.raw(name.as_bytes());
    key.finish()
}

/// Calls `load` for each row of a kind, with the rest of its key (after the first byte) and its
/// value.
///
/// Errors: the store failed, or `load` did.
pub fn scan_kind(
    rows: &dyn RowSource,
    kind: u8,
    load: &mut dyn FnMut(Reader, &Bytes) -> Result<(), DecodeError>,
) -> Result<(), LoadError> {
    let mut result = Ok(());
    rows.scan(&[kind], &prefix_end(&[kind]), &mut |key, value| {
        let mut rest = Reader::new(Bytes::copy_from_slice(key));
        let loaded = rest.u8().and_then(|_kind| load(rest, &Bytes::copy_from_slice(value)));
        result = loaded.map_err(|error| LoadError::row(key, error));
        result.is_ok()
    })?;
    result
}

/// Reads the rest of a key as text. Errors: it is not UTF-8.
pub fn read_name(mut key: Reader) -> Result<String, DecodeError> {
    let name = key.raw(key.left())?;
    String::from_utf8(name.to_vec()).map_err(|_| DecodeError::Invalid("UTF-8"))
}
