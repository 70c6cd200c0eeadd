//! Reads rows outside `apply`.

use tercet_machine::{DecodeError, LoadError, RowSource, StoreFailure};

/// The failure of a read that finds a row which cannot be decoded.
pub(crate) fn row_error(key: &[u8], error: DecodeError) -> StoreFailure {
    StoreFailure::new(LoadError::row(key, error).to_string())
}

/// Calls `visit` with the key and the value of each row within `from..to`, for as long as it
/// returns true. Errors: the store failed, or `visit` has found a damaged row.
pub(crate) fn scan_rows(
    rows: &dyn RowSource,
    from: &[u8],
    to: &[u8],
    mut visit: impl FnMut(&[u8], &[u8]) -> Result<bool, DecodeError>,
) -> Result<(), StoreFailure> {
    let mut failure = None;
    rows.scan(from, to, &mut |key, value| {
        visit(key, value).unwrap_or_else(|error| {
            failure = Some(row_error(key, error));
            false
        })
    })?;

    match failure {
        Some(failure) => Err(failure),
        None => Ok(()),
    }
}
