//! Whether a flow may go on: a subscription, a dead-letter policy, a schedule or a redrive. Each remembers the
//! key pair or role that made it, and the leader asks for its permissions whenever messages would move. So nothing
//! has to be told of a revocation, and a flow resumes by itself when the permission returns.

use tercet_queue_core::{Flow, RedriveOptions};
use tercet_queue_directory::{DirectoryMachine, KeyPair, Permission};
use tercet_replica::RaftGroup;

use crate::node::Node;
use crate::service::access::permissions::RequiredPermission;
use crate::service::error::{ServiceError, ServiceResult};

/// The permissions of key pairs and roles, as this node's directory has them.
#[derive(Clone, Copy)]
pub(crate) struct Rights<'a>(pub(crate) Option<&'a RaftGroup<DirectoryMachine>>);

impl<'a> Rights<'a> {
    pub(crate) fn of(node: &'a Node) -> Self {
        Self(node.directory())
    }

    /// Whether the key pair or role `id`, or one that has taken its flows over, has these permissions now. The
    /// empty id is the operator's.
    pub(crate) fn allow(self, id: &str, needed: &RequiredPermission<'_>) -> bool {
        self.check(id, needed) == Some(true)
    }

    /// As [`Self::allow`]. Returns `None` if the directory cannot be read.
    fn check(self, id: &str, needed: &RequiredPermission<'_>) -> Option<bool> {
        if id.is_empty() {
            return Some(true);
        }

        let directory = self.0?;
        let now = directory.current_time().ok()?;
        let is_allowed = directory.with_machine(|machine| {
            let successors = machine.key_pairs().filter(|pair| pair.answers_for(id));
            let mut pairs = machine.key_pair(id).into_iter().chain(successors);
            pairs.any(|pair| pair.expires.is_none_or(|end| now < end) && needed.check(pair).is_ok())
        });
        is_allowed.ok()
    }

    /// Whether `caller` has the permissions itself. The empty id is the operator's.
    pub(crate) fn allow_caller(self, caller: &str, needed: &RequiredPermission<'_>) -> bool {
        caller.is_empty() || self.test(caller, |pair| needed.check(pair).is_ok())
    }

    /// Whether the flows of `creator` are those of `caller`.
    pub(crate) fn owns(self, caller: &str, creator: &str) -> bool {
        caller == creator || self.test(caller, |pair| pair.answers_for(creator))
    }

    /// The name that an operator has given the key pair `id`.
    pub(crate) fn name_of(self, id: &str) -> Option<String> {
        self.0?.with_machine(|machine| Some(machine.key_pair(id)?.name.clone())).ok()?
    }

    fn test(self, id: &str, test: impl FnOnce(&KeyPair) -> bool) -> bool {
        let tested =
            self.0.map(|it| it.with_machine(|machine| machine.key_pair(id).is_some_and(test)));
        matches!(tested, Some(Ok(true)))
    }

    /// Whether the creator of a flow could make it again.
    pub(crate) fn allow_flow(self, flow: &Flow<'_>) -> bool {
        flow.creator.is_empty() || self.allow(flow.creator, &needed_for(flow))
    }

    /// Whether the creator of a flow has certainly lost its permissions. Errors: `NotApplied` while
    /// this node cannot read its directory, for example during a repair.
    pub(crate) fn is_revoked(self, flow: &Flow<'_>) -> ServiceResult<bool> {
        match self.check(flow.creator, &needed_for(flow)) {
            Some(is_allowed) => Ok(!is_allowed),
            None => Err(ServiceError::not_applied("this node cannot read the key pairs now")),
        }
    }

    /// Whether the creator of a redrive could start it again, for a message that moves to `target`. For one
    /// that is deleted, that is `source`.
    pub(crate) fn allow_redrive(
        self,
        options: &RedriveOptions,
        source: &str,
        target: &str,
    ) -> bool {
        let allow = |needed| self.allow(&options.creator, &needed);
        if options.to.is_some() {
            return allow(RequiredPermission::manage(source, Some([target])));
        }
        let reads_content =
            options.filter.header.is_some() || !options.filter.attributes.is_empty();
        let on_source =
            if reads_content || options.deletes { Permission::Manage } else { Permission::Operate };
        allow(RequiredPermission::one(on_source, source))
            && (allow(RequiredPermission::one(Permission::Operate, target))
                || allow(RequiredPermission::one(Permission::Send, target)))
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
