//! The decoders of log segments: headers, records and footers.

#[path = "../../../crates/replica/src/log/cache.rs"]
mod cache;
#[path = "../../../crates/replica/src/log/engine.rs"]
pub(crate) mod engine;
#[path = "../../../crates/replica/src/log/read_buffer.rs"]
mod read_buffer;
mod segment;

pub(crate) use engine::BodyLocation;
pub(crate) use segment::fuzz;
