//! The keys of all rows, and what several parts need to store theirs.

pub(crate) mod keys;
pub(crate) mod packed_messages;
pub(crate) mod pages;
pub(crate) mod scan;
