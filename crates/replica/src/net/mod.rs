//! The replication protocol between nodes, over any transport.
//!
//! ```text
//!  openraft ─> Peer ─> Transport (gRPC or simulated) ─> ShardRouter ─> RpcHandler ─> openraft
//! ```
//! `Peer` is the client side for one shard and one other node. On that node `ShardRouter` checks
//! the sender and finds the shard, and the shard's `RpcHandler` handles the request.

mod append_stream;
mod catch_up;
mod commit_notifier;
mod congestion;
mod grpc;
mod heartbeat_acks;
mod heartbeat_sender;
mod link;
mod link_monitor;
mod log_id_checks;
mod membership_info;
mod message;
mod multiplexer;
mod peer;
mod peer_identity;
mod purge_limit;
mod router;
mod service;
mod snapshot;
mod transport;
mod tunnel;
mod vectored;

pub(crate) use catch_up::CatchUpThrottle;
pub(crate) use grpc::GrpcHandler;
pub use grpc::{GrpcTransport, NodeTls};
pub(crate) use heartbeat_acks::{HeartbeatAcks, TermLeader};
pub use link::LinkFault;
pub(crate) use link::Links;
pub(crate) use link_monitor::monitor_links;
pub(crate) use membership_info::MembershipInfo;
pub(crate) use message::{
    AppendResult, Hello, LeaderHealth, PeerHealth, ProposeResponse, Request, ResponseError,
    read_response, write_append_result, write_install_response, write_vote_response,
};
pub(crate) use peer::Peers;
pub(crate) use peer_identity::PeerIdentity;
pub use router::ForwardedCallHandler;
pub(crate) use router::{ShardRouter, ShardRpc};
pub use service::ReplicationService;
pub(crate) use snapshot::{
    IncomingSnapshot, LogRetention, OfferDecision, SnapshotRecipient, TransferKey, send_snapshot,
};
#[cfg(feature = "simulation")]
pub(crate) use transport::ResponseStream;
pub(crate) use transport::call;
pub use transport::{ConnectionClass, PeerTraffic, Transport, TransportError};
pub use vectored::VectoredMessage;

/// The generated gRPC code.
#[expect(clippy::allow_attributes, clippy::too_many_lines, reason = "generated code")]
pub mod wire {
    tonic::include_proto!("tercet.replica.v1");
}
