//! A shard's dealings with the directory, which assigns names to shards and frees them again. The
//! directory's own state machine is in `tercet-queue-directory`.

pub(crate) mod records;
pub(crate) mod release;
