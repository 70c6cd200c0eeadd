//! The gRPC contracts of the queue, and their generated code. The modules define what protobuf
//! cannot express: limits, credentials, outcomes, trace headers, and the text forms of message ids
//! and of the settings that control delivery.
//!
//! See `proto/README.md` for the services and for the outcomes of failed calls.

pub mod attributes;
mod books;
pub mod codec;
pub mod controls;
pub mod credentials;
pub mod grants;
pub mod ids;
pub mod limits;
pub mod outcome;
mod retention;
pub mod rpc;
pub mod sqs;
pub mod traces;

/// The trait that encodes and decodes protobuf messages.
pub use prost::Message;

/// Queues, topics and messages.
pub mod queue {
    /// Version 1.
    #[expect(clippy::allow_attributes, clippy::too_many_lines, reason = "generated code")]
    pub mod v1 {
        tonic::include_proto!("tercet.queue.v1");
    }
}

/// Administration.
pub mod admin {
    /// Version 1.
    #[expect(clippy::allow_attributes, clippy::too_many_lines, reason = "generated code")]
    pub mod v1 {
        tonic::include_proto!("tercet.admin.v1");
    }
}

/// All contracts as an encoded `google.protobuf.FileDescriptorSet`, for gRPC reflection.
pub const FILE_DESCRIPTOR_SET: &[u8] = tonic::include_file_descriptor_set!("tercet");
