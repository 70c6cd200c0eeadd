//! The conversions between protobuf messages and the queue's commands.

#[path = "../../../queue-server/src/service/convert/mod.rs"]
pub(crate) mod convert;
