//! CMQ's errors and limits, as both of its protocols use them.

#[path = "../../../../queue-server/src/api/cmq/errors.rs"]
mod errors;
#[path = "../../../../queue-server/src/api/cmq/limits.rs"]
mod limits;

pub(crate) use errors::{CmqCode, CmqError, CmqResult, codes};
pub(crate) use limits::*;
