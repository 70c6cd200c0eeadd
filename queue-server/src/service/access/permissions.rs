//! The permissions that requests need. The table of calls names them for each request.
//!
//! | permission | requests |
//! |---|---|
//! | send | send, publish; commit and roll back half (transactional) messages |
//! | receive | receive; acknowledge, extend and nack received messages |
//! | read | settings, counts and lists, but no message; every other permission includes it |
//! | subscribe | subscribe to a topic; change and remove one's own subscriptions |
//! | operate | overrides, such as a pause; pause schedules; inspect; redrive to the sources |
//! | manage | those two, and everything else; requests about all queues, keys or nodes need it on the name "" |
//!
//! A request that routes messages to another queue (dead letters, a subscription, a redrive) needs
//! the permission to send there, too.

use tercet_proto::queue::v1::NameScope;
use tercet_queue_core::matches_pattern;
use tercet_queue_directory::Permission::{Manage, Send};
use tercet_queue_directory::{KeyPair, Permission};

use crate::service::error::{ServiceError, ServiceRefusal, ServiceResult};

/// The resource name for permissions on all queues, keys and nodes.
pub(in crate::service) const ALL: &str = "";
const MAX_SHOWN_NAME_BYTES: usize = 200;
// A poll's receipts, and its second check of the permission, use the shown name of its queue.
const _: () = assert!(tercet_queue_core::limits::MAX_NAME_CHARS <= MAX_SHOWN_NAME_BYTES);

/// What a key pair must be allowed to do.
#[derive(Clone, Debug)]
pub(crate) enum RequiredPermission<'a> {
    /// Any valid key pair will do.
    AnyKey,
    /// As [`Self::All`] with one element, but without an allocation.
    One((Permission, &'a str)),
    /// Each of these permissions, on the queue or topic that is named with it.
    All(Vec<(Permission, &'a str)>),
}

impl PartialEq for RequiredPermission<'_> {
    fn eq(&self, other: &Self) -> bool {
        self.list() == other.list()
    }
}

impl<'a> RequiredPermission<'a> {
    pub(crate) const fn one(permission: Permission, name: &'a str) -> Self {
        Self::One((permission, name))
    }

    /// Each permission with its name. The first name is what the request is about.
    pub(in crate::service) fn list(&self) -> &[(Permission, &'a str)] {
        match self {
            Self::AnyKey => &[],
            Self::One(permission) => std::slice::from_ref(permission),
            Self::All(permissions) => permissions,
        }
    }

    /// The permission to manage `name`, and to send to each target. Empty targets are ignored.
    pub(in crate::service) fn manage<const N: usize>(
        name: &'a str,
        targets: Option<[&'a str; N]>,
    ) -> Self {
        Self::routing(Manage, name, targets.into_iter().flatten())
    }

    /// A permission on `name`, and that to send to each target. Empty targets are ignored.
    pub(in crate::service) fn routing(
        permission: Permission,
        name: &'a str,
        targets: impl Iterator<Item = &'a str>,
    ) -> Self {
        let sends = targets.filter(|target| !target.is_empty()).map(|target| (Send, target));
        Self::All([(permission, name)].into_iter().chain(sends).collect())
    }

    /// Refuses: `PermissionDenied`, with the first missing permission in its text.
    pub(crate) fn check(&self, pair: &KeyPair) -> ServiceResult<()> {
        match self.list().iter().find(|(permission, name)| !pair.allows(*permission, name)) {
            Some((permission, name)) => Err(denial(*permission, name)),
            None => Ok(()),
        }
    }

    /// The queue or topic that the request is about, in the form in which users write it.
    pub(in crate::service) fn shown_name(&self) -> &str {
        shown(self.list().first().map_or(ALL, |(_, name)| name))
    }
}

/// The name comes from the request and has not been validated, so its length is limited.
fn shown(name: &str) -> &str {
    if name == ALL { "*" } else { &name[..name.floor_char_boundary(MAX_SHOWN_NAME_BYTES)] }
}

/// The refusal for a key pair that lacks a permission on a name.
pub(in crate::service) fn denial(permission: Permission, name: &str) -> ServiceError {
    let permission = format!("{permission:?}").to_lowercase();
    let name = shown(name).escape_debug();
    ServiceRefusal::PermissionDenied
        .because(format!("the key pair lacks the {permission} permission on \"{name}\""))
}

/// Whether the scope of a request includes a name.
pub(in crate::service) fn is_in_scope(scope: Option<&NameScope>, name: &str) -> bool {
    scope.is_none_or(|scope| scope.patterns.iter().any(|pattern| matches_pattern(pattern, name)))
}

#[cfg(test)]
mod tests {
    use tercet_proto::queue::v1::subscription::Endpoint;
    use tercet_proto::queue::v1::*;
    use tercet_queue_directory::Grant;
    use tercet_queue_directory::Permission::Receive;

    use super::*;
    use crate::service::ServiceOperation as _;
    use crate::service::access::key_ring::pair;

    #[test]
    fn messages_flow_only_into_queues_to_which_the_caller_may_send() {
        let policy = |queue: &str| DeadLetterPolicy {
            queue: queue.to_owned(),
            ..DeadLetterPolicy::default()
        };
        let update = |dead_letters: &str| SetQueueAttributesRequest {
            queue: "a".to_owned(),
            attributes: Some(QueueAttributes {
                dead_letter: Some(policy(dead_letters)),
                ..QueueAttributes::default()
            }),
            ..SetQueueAttributesRequest::default()
        };
        let subscribe = |endpoint, dead_letters: &str| SubscribeRequest {
            topic: "a".to_owned(),
            subscription: Some(Subscription {
                endpoint,
                dead_letter_queue: dead_letters.to_owned(),
                ..Subscription::default()
            }),
            ..SubscribeRequest::default()
        };
        let redrive = |target: &str| StartRedriveRequest {
            queue: "a".to_owned(),
            target: target.to_owned(),
            ..StartRedriveRequest::default()
        };
        let manage = RequiredPermission::one(Manage, "a");
        let both = RequiredPermission::All(vec![(Manage, "a"), (Send, "b")]);
        let (url, queue) = (Endpoint::Url("http://h".to_owned()), Endpoint::Queue("b".to_owned()));
        let subscriber = RequiredPermission::one(Permission::Subscribe, "a");
        let sender = RequiredPermission::All(vec![(Permission::Subscribe, "a"), (Send, "b")]);
        assert_eq!(update("").permission(), manage);
        assert_eq!(update("b").permission(), both);
        assert_eq!(subscribe(Some(url.clone()), "").permission(), subscriber);
        assert_eq!(subscribe(Some(url), "b").permission(), sender);
        assert_eq!(subscribe(Some(queue), "").permission(), sender);
        assert_eq!(redrive("").permission(), RequiredPermission::one(Permission::Operate, "a"));
        assert_eq!(redrive("b").permission(), both);
        assert_eq!(StartRedriveRequest { delete: true, ..redrive("") }.permission(), manage);
        let grant = |pattern: &str, permission: Permission| Grant {
            pattern: pattern.to_owned(),
            permissions: permission as u8,
        };
        for (grants, expected) in [
            (vec![grant("a", Manage)], false),
            (vec![grant("b", Send)], false),
            (vec![grant("a", Manage), grant("b", Receive)], false),
            (vec![grant("a", Manage), grant("b", Send)], true),
        ] {
            let key = pair("AKIDx", "s", grants.clone());
            assert_eq!(both.check(&key).is_ok(), expected, "{grants:?}");
        }
    }

    #[test]
    fn any_permission_on_a_name_is_enough_to_locate_it() {
        for permissions in [Send as u8, Receive as u8, Manage as u8] {
            let key = pair("AKIDx", "s", vec![Grant { pattern: "a".to_owned(), permissions }]);
            assert!(
                RequiredPermission::one(Permission::Read, "a").check(&key).is_ok(),
                "{permissions}"
            );
            assert!(
                RequiredPermission::one(Permission::Read, "b").check(&key).is_err(),
                "{permissions}"
            );
        }
    }
}
