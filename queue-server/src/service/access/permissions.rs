//! The permissions that requests need, and their subjects in the audit log. The table of calls
//! names them for each request.
//!
//! | permission | requests |
//! |---|---|
//! | send | send, publish; commit and roll back half (transactional) messages |
//! | receive | receive; acknowledge, extend and release received messages |
//! | read | settings, counts and lists, but no message; every other permission includes it |
//! | manage | everything else; requests about all queues, keys or nodes need it on the name "" |
//!
//! A request that routes messages to another queue (dead letters, a subscription, a redrive) needs
//! the permission to send there, too.
//!
//! `audit` marks requests that the audit log records: administrative changes and looks at
//! messages, but not sends, receives and acknowledgements. `id` marks requests that may carry a request id, and defines what
//! its digest covers (see [`crate::service::calls::request_ids`]).
//!
//! Invariant: the subject of an audit entry holds names and numbers, never an address or a secret.

use tercet_proto::Message as _;
use tercet_proto::admin::v1::*;
use tercet_proto::queue::v1::*;
use tercet_queue_core::matches_pattern;
use tercet_queue_directory::{KeyPair, Permission};

use crate::service::calls::request_ids::{contents, set_owner};
use crate::service::error::{ServiceError, ServiceRefusal, ServiceResult};

use Permission::{Manage, Send};
use tercet_proto::admin::v1::SetQuotaRequest;
use tercet_proto::queue::v1::NameScope;
use tercet_telemetry::AuditKind;

/// The resource name for permissions on all queues, keys and nodes.
pub(in crate::service) const ALL: &str = "";
const MAX_SHOWN_NAME_BYTES: usize = 200;

/// What a key pair must be allowed to do.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) enum RequiredPermission<'a> {
    /// Any valid key pair will do.
    AnyKey,
    /// Each of these permissions, on the queue or topic that is named with it.
    All(Vec<(Permission, &'a str)>),
}

impl<'a> RequiredPermission<'a> {
    pub(crate) fn one(permission: Permission, name: &'a str) -> Self {
        Self::All(vec![(permission, name)])
    }

    /// The permission to manage `name`, and to send to each target. Empty targets are ignored.
    pub(in crate::service) fn manage<const N: usize>(
        name: &'a str,
        targets: Option<[&'a str; N]>,
    ) -> Self {
        let targets = targets.into_iter().flatten().filter(|target| !target.is_empty());
        Self::All([(Manage, name)].into_iter().chain(targets.map(|to| (Send, to))).collect())
    }

    /// Refuses: `PermissionDenied`, with the first missing permission in its text.
    pub(crate) fn check(&self, pair: &KeyPair) -> ServiceResult<()> {
        let Self::All(permissions) = self else { return Ok(()) };
        match permissions.iter().find(|(permission, name)| !pair.allows(*permission, name)) {
            Some((permission, name)) => Err(denial(*permission, name)),
            None => Ok(()),
        }
    }

    /// As [`Self::name`], in the form in which users write it.
    pub(in crate::service) fn shown_name(&self) -> &str {
        shown(self.name())
    }

    /// The queue or topic that the request is about.
    pub(in crate::service) fn name(&self) -> &str {
        match self {
            Self::AnyKey => ALL,
            Self::All(permissions) => permissions.first().map_or(ALL, |(_, name)| name),
        }
    }
}

/// The name comes from the request and has not been validated, so its length is limited.
fn shown(name: &str) -> &str {
    if name == ALL { "*" } else { &name[..name.floor_char_boundary(MAX_SHOWN_NAME_BYTES)] }
}

/// The refusal for a key pair that lacks a permission on a name.
pub(in crate::service) fn denial(permission: Permission, name: &str) -> ServiceError {
    let (permission, name) = (format!("{permission:?}").to_lowercase(), shown(name).escape_debug());
    ServiceRefusal::PermissionDenied
        .because(format!("the key pair lacks the {permission} permission on \"{name}\""))
}

/// Whether the scope of a request includes a name.
pub(in crate::service) fn is_in_scope(scope: Option<&NameScope>, name: &str) -> bool {
    scope.is_none_or(|scope| scope.patterns.iter().any(|pattern| matches_pattern(pattern, name)))
}

/// A request to the service.
pub(crate) trait ServiceRequest {
    /// The name of the type.
    const NAME: &'static str;
    /// What a successful call is in the audit log, if it has an [`Self::audit_subject`].
    const AUDIT_KIND: AuditKind = AuditKind::Change;

    fn permission(&self) -> RequiredPermission<'_>;

    /// The subject of the audit entry, or `None` if the request is not audited.
    fn audit_subject(&self) -> Option<String> {
        None
    }

    /// Adds the caller and a digest of the request to the request id, if the request has one.
    fn set_request_owner(&mut self, owner: u64) {
        let _ = owner;
    }
}

/// Any key suffices: a Kubernetes pod uses this request to check whether it can stop safely, and
/// should not need a privileged key.
impl ServiceRequest for StatusRequest {
    const NAME: &'static str = "StatusRequest";

    fn permission(&self) -> RequiredPermission<'_> {
        RequiredPermission::AnyKey
    }
}

impl ServiceRequest for LocateRequest {
    const NAME: &'static str = "LocateRequest";

    fn permission(&self) -> RequiredPermission<'_> {
        let name = if self.topic.is_empty() { &self.queue } else { &self.topic };
        RequiredPermission::one(Permission::Read, name)
    }
}

impl ServiceRequest for BackupRequest {
    const NAME: &'static str = "BackupRequest";

    fn permission(&self) -> RequiredPermission<'_> {
        RequiredPermission::one(Manage, ALL)
    }

    /// A comparison of replicas is not a backup, so it is not audited.
    fn audit_subject(&self) -> Option<String> {
        (!self.hash_only).then(|| format!("shard {}", self.shard))
    }
}

impl ServiceRequest for SetQuotaRequest {
    const NAME: &'static str = "SetQuotaRequest";

    fn permission(&self) -> RequiredPermission<'_> {
        RequiredPermission::one(Manage, ALL)
    }

    fn audit_subject(&self) -> Option<String> {
        Some(self.quota.as_ref().map(|quota| quota.pattern.clone()).unwrap_or_default())
    }
}

impl ServiceRequest for StartRedriveRequest {
    const NAME: &'static str = "StartRedriveRequest";

    /// Without a target each message goes back to the queue that it came from, if the caller may
    /// send there.
    fn permission(&self) -> RequiredPermission<'_> {
        RequiredPermission::manage(&self.queue, Some([self.target.as_str()]))
    }

    /// A dry run changes nothing.
    fn audit_subject(&self) -> Option<String> {
        let to = if self.target.is_empty() { "their sources" } else { self.target.as_str() };
        (!self.dry_run).then(|| format!("{} to {to}", self.queue))
    }

    fn set_request_owner(&mut self, owner: u64) {
        set_owner!(self: StartRedriveRequest, all, owner);
    }
}

impl ServiceRequest for ChangeMessagesRequest {
    const NAME: &'static str = "ChangeMessagesRequest";

    /// A dead letter returns to the queue that it came from only if the caller may send there.
    fn permission(&self) -> RequiredPermission<'_> {
        RequiredPermission::manage(&self.queue, Some([self.target.as_str()]))
    }

    fn audit_subject(&self) -> Option<String> {
        let (first, count) = (self.ids.first().map_or("", String::as_str), self.ids.len());
        Some(format!("{}: {:?} {count} from {first:.36} on", self.queue, self.change()))
    }
}

impl ServiceRequest for PutScheduleRequest {
    const NAME: &'static str = "PutScheduleRequest";

    fn permission(&self) -> RequiredPermission<'_> {
        RequiredPermission::manage(&self.queue, Some([self.queue.as_str()]))
    }

    fn audit_subject(&self) -> Option<String> {
        let name = self.schedule.as_ref().map_or("", |schedule| &schedule.name);
        Some(format!("{name:.80} of {}", self.queue))
    }
}

pub(in crate::service) fn dead_letter_queue(attributes: &QueueAttributes) -> [&str; 1] {
    [attributes.dead_letter.as_ref().map_or("", |policy| policy.queue.as_str())]
}

#[cfg(test)]
mod tests {
    use tercet_proto::queue::v1::subscription::Endpoint;
    use tercet_queue_directory::Grant;
    use tercet_queue_directory::Permission::Receive;

    use super::*;
    use crate::service::access::key_ring::pair;

    #[test]
    fn messages_flow_only_into_queues_to_which_the_caller_may_send() {
        let policy = |queue: &str| DeadLetterPolicy {
            queue: queue.to_owned(),
            ..DeadLetterPolicy::default()
        };
        let create = |dead_letters: &str| CreateQueueRequest {
            queue: "a".to_owned(),
            attributes: Some(QueueAttributes {
                dead_letter: Some(policy(dead_letters)),
                ..QueueAttributes::default()
            }),
            ..CreateQueueRequest::default()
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
        assert_eq!(CreateQueueRequest { attributes: None, ..create("") }.permission(), manage);
        assert_eq!(create("").permission(), manage);
        assert_eq!(create("b").permission(), both);
        assert_eq!(subscribe(Some(url.clone()), "").permission(), manage);
        assert_eq!(subscribe(Some(url), "b").permission(), both);
        assert_eq!(subscribe(Some(queue), "").permission(), both);
        assert_eq!(redrive("").permission(), manage);
        assert_eq!(redrive("b").permission(), both);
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
    fn an_audit_subject_holds_names_and_numbers_and_no_address() {
        let name = || "orders".to_owned();
        let endpoint = Some(Endpoint::Url("https://user:secret@h/p".to_owned()));
        let subscribe = SubscribeRequest {
            topic: "news".to_owned(),
            name: "all".to_owned(),
            subscription: Some(Subscription { endpoint, ..Subscription::default() }),
            request: None,
        };
        let redrive = |dry_run| StartRedriveRequest {
            queue: name(),
            dry_run,
            ..StartRedriveRequest::default()
        };
        let backup = |hash_only| BackupRequest { shard: 2, hash_only, ..BackupRequest::default() };
        let table = [
            (PurgeQueueRequest { queue: name(), request: None }.audit_subject(), Some("orders")),
            (GetQueueRequest { queue: name() }.audit_subject(), None),
            (SendRequest { queue: name(), ..SendRequest::default() }.audit_subject(), None),
            (RevokeKeyRequest { id: "AKIDx".to_owned() }.audit_subject(), Some("key AKIDx")),
            (subscribe.audit_subject(), Some("all of news")),
            (redrive(false).audit_subject(), Some("orders to their sources")),
            (redrive(true).audit_subject(), None),
            (backup(false).audit_subject(), Some("shard 2")),
            (backup(true).audit_subject(), None),
        ];
        for (subject, expected) in table {
            assert_eq!(subject.as_deref(), expected);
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
