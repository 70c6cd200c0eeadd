//! The gRPC contracts of the payment server, and their generated code. See `proto/README.md`.

/// Accounts and transfers.
pub mod ledger {
    /// Version 1.
    #[expect(clippy::allow_attributes, clippy::too_many_lines, reason = "generated code")]
    pub mod v1 {
        tonic::include_proto!("redpacket.ledger.v1");
    }
}

/// Orders and payments.
pub mod pay {
    /// Version 1.
    #[expect(clippy::allow_attributes, clippy::too_many_lines, reason = "generated code")]
    pub mod v1 {
        tonic::include_proto!("redpacket.pay.v1");
    }
}

/// Audits and degradation.
pub mod admin {
    /// Version 1.
    #[expect(clippy::allow_attributes, clippy::too_many_lines, reason = "generated code")]
    pub mod v1 {
        tonic::include_proto!("redpacket.admin.v1");
    }
}

/// All contracts as an encoded `google.protobuf.FileDescriptorSet`, for gRPC reflection.
pub const FILE_DESCRIPTOR_SET: &[u8] = tonic::include_file_descriptor_set!("redpacket");
