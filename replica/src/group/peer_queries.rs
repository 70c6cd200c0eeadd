//! Requests for the state of other nodes. A [`Hello`] reports a node's applied index, wall clock
//! and supported feature level, among others. The functions return `None` for a node that did not
//! answer.

use std::time::Duration;

use futures::future::join_all;
use machine::{Layout as _, Machine};

use super::handle::Group;
use crate::net::{ConnectionClass, Hello, MembershipInfo, Request, call};

const HELLO_TIMEOUT: Duration = Duration::from_millis(500);
const MEMBERSHIP_TIMEOUT: Duration = Duration::from_millis(300);

/// The id and the `Hello` of each other member.
pub(super) async fn hello_members<M: Machine>(group: &Group<M>) -> Vec<(u64, Option<Hello>)> {
    let members = group.members().into_iter().filter(|(node, _)| *node != group.0.node);
    join_all(members.map(|(node, address)| async move { (node, hello_at(group, &address).await) }))
        .await
}

/// The `Hello` of the node at `address`.
pub(super) async fn hello_at<M: Machine>(group: &Group<M>, address: &str) -> Option<Hello> {
    let hello = Request::Hello { node: group.0.node }.encode(group.0.id);
    let body = call(&*group.0.transport, ConnectionClass::Control, address, hello, HELLO_TIMEOUT)
        .await
        .ok()?;
    Hello::from_bytes(&body).ok()
}

/// The membership according to the node at `address`. Also `None` if that node is not a member,
/// or leads a membership change.
pub(super) async fn membership_at<M: Machine>(
    group: &Group<M>,
    address: &str,
) -> Option<MembershipInfo> {
    let request = Request::MembershipInfo.encode(group.0.id);
    let body =
        call(&*group.0.transport, ConnectionClass::Control, address, request, MEMBERSHIP_TIMEOUT)
            .await
            .ok()?;
    MembershipInfo::from_bytes(&body).ok()
}
