//! Whether a flow may go on: a subscription, a dead-letter policy or a schedule. Each remembers the key pair
//! or role that made it, and the leader asks for its permissions whenever messages would move. So nothing
//! has to be told of a revocation, and a flow resumes by itself when the permission returns.

use tercet_queue_core::Flow;
use tercet_queue_directory::{DirectoryMachine, Permission};
use tercet_replica::RaftGroup;

use crate::node::Node;
use crate::service::access::permissions::RequiredPermission;

/// The permissions of key pairs and roles, as this node's directory has them.
#[derive(Clone, Copy)]
pub(crate) struct Rights<'a>(pub(crate) Option<&'a RaftGroup<DirectoryMachine>>);

impl<'a> Rights<'a> {
    pub(crate) fn of(node: &'a Node) -> Self {
        Self(node.directory())
    }

    /// Whether the key pair or role `id` has these permissions now. The empty id is the operator's.
    pub(crate) fn allow(self, id: &str, needed: &RequiredPermission<'_>) -> bool {
        let check = |directory: &RaftGroup<DirectoryMachine>| {
            let now = directory.current_time().ok()?;
            let allows = |machine: &DirectoryMachine| {
                let pair = machine.key_pair(id)?;
                Some(pair.expires.is_none_or(|expires| now < expires) && needed.check(pair).is_ok())
            };
            directory.with_machine(allows).ok()?
        };
        id.is_empty() || self.0.and_then(check) == Some(true)
    }

    /// Whether the creator of a flow could make it again.
    pub(crate) fn allow_flow(self, flow: &Flow<'_>) -> bool {
        flow.creator.is_empty() || self.allow(flow.creator, &needed_for(flow))
    }

    /// Whether `creator` could put a schedule of `queue` again.
    pub(crate) fn allow_schedule(self, creator: &str, queue: &str) -> bool {
        self.allow(creator, &RequiredPermission::manage(queue, Some([queue])))
    }
}

/// The permissions with which a flow is made.
pub(in crate::service) fn needed_for<'a>(flow: &Flow<'a>) -> RequiredPermission<'a> {
    let on_source =
        if flow.subscription.is_some() { Permission::Subscribe } else { Permission::Manage };
    RequiredPermission::routing(on_source, flow.source, flow.targets())
}
