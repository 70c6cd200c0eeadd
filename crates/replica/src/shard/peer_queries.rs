//! Requests to other nodes. A [`Hello`] reports a node's applied index and supported
//! feature level, among others. The queries return `None` for a node that did not answer.

use std::time::Duration;

use bytes::Bytes;
use futures::future::join_all;
use tercet_machine::{Layout as _, Machine, ShardId};

use super::handle::RaftGroup;
use crate::cluster_clock::{ClockReport, ClusterClock};
use crate::net::{
    ConnectionClass, Hello, MembershipInfo, Request, ResponseError, Transport, TransportError,
    call, read_response,
};

const HELLO_TIMEOUT: Duration = Duration::from_millis(500);
const MEMBERSHIP_TIMEOUT: Duration = Duration::from_millis(500);
const CLOCK_TIMEOUT: Duration = Duration::from_secs(1);

impl<M: Machine> RaftGroup<M> {
    /// Sends a request to this shard on the node at `address`, and returns the response's body.
    pub(super) async fn call_peer(
        &self,
        class: ConnectionClass,
        address: &str,
        request: Request,
        time_limit: Duration,
    ) -> Result<Bytes, TransportError> {
        call(&*self.0.transport, class, address, request.encode(self.0.id), time_limit).await
    }
}

/// The id and the `Hello` of each other member.
pub(crate) async fn hello_members<M: Machine>(shard: &RaftGroup<M>) -> Vec<(u64, Option<Hello>)> {
    let members = shard.members().into_iter().filter(|(node, _)| *node != shard.0.node);
    join_all(members.map(|(node, address)| async move { (node, hello_at(shard, &address).await) }))
        .await
}

/// The `Hello` of the node at `address`.
pub(super) async fn hello_at<M: Machine>(shard: &RaftGroup<M>, address: &str) -> Option<Hello> {
    let hello = Request::Hello { node: shard.0.node };
    let body = shard.call_peer(ConnectionClass::Control, address, hello, HELLO_TIMEOUT).await;
    Hello::from_bytes(&body.ok()?).ok()
}

/// The membership according to the node at `address`. Also `None` if that node is not a member,
/// or leads a membership change.
pub(super) async fn membership_at<M: Machine>(
    shard: &RaftGroup<M>,
    address: &str,
) -> Option<MembershipInfo> {
    membership_of(&*shard.0.transport, shard.0.id, address).await
}

/// As [`membership_at`], for a shard that may have no replica on this node.
pub(crate) async fn membership_of(
    transport: &dyn Transport,
    shard: ShardId,
    address: &str,
) -> Option<MembershipInfo> {
    let request = Request::MembershipInfo.encode(shard);
    let body = call(transport, ConnectionClass::Control, address, request, MEMBERSHIP_TIMEOUT);
    MembershipInfo::from_bytes(&body.await.ok()?).ok()
}

/// What another node has of a shard.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum PeerReplica {
    /// It has no replica.
    Absent,
    /// It has a replica that does not count itself as a member, such as an empty one.
    NonMember,
    /// It has the replica of a member.
    Member,
    /// It has not answered in time, or cannot tell.
    Unknown,
}

/// Asks the node at `address` what it has of the shard.
pub(crate) async fn replica_at(
    transport: &dyn Transport,
    shard: ShardId,
    address: &str,
) -> PeerReplica {
    let request = Request::MembershipInfo.encode(shard);
    let response = transport.call(ConnectionClass::Control, address, request);
    let Ok(Ok(response)) = tokio::time::timeout(MEMBERSHIP_TIMEOUT, response).await else {
        return PeerReplica::Unknown;
    };

    match read_response(response) {
        Ok(_) => PeerReplica::Member,
        Err(ResponseError::NotOpen(_)) => PeerReplica::Absent,
        Err(ResponseError::NonMember(_)) => PeerReplica::NonMember,
        Err(_) => PeerReplica::Unknown,
    }
}

/// Exchanges clock reports with the node at `address`. Each side adopts the other's time if that is
/// more reliable than its own.
pub(crate) async fn exchange_clocks(
    transport: &dyn Transport,
    shard: ShardId,
    address: &str,
    clock: &ClusterClock,
) -> Option<ClockReport> {
    let request = Request::Clock(clock.report()).encode(shard);
    let body = call(transport, ConnectionClass::Control, address, request, CLOCK_TIMEOUT).await;

    let report = ClockReport::from_bytes(&body.ok()?).ok()?;
    clock.observe(report);
    Some(report)
}
