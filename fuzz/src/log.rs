//! The decoders of log segments: headers, records and footers.

#[path = "../../replica/src/log/cache.rs"]
mod cache;
#[path = "../../replica/src/log/engine.rs"]
pub(crate) mod engine;
#[path = "../../replica/src/log/read_buffer.rs"]
mod read_buffer;
mod segment;

pub(crate) use engine::BodyLocation;
pub(crate) use segment::fuzz;
