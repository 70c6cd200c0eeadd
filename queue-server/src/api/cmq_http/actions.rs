//! The table of CMQ's actions, with the permission that each needs and the method that runs it.
//!
//! Names are case-insensitive: a Java SDK sends `ClearSUbscriptionFIlterTags`.

use tercet_proto::queue::v1::ListSubscriptionsRequest;
use tercet_queue_core::limits::MAX_SUBSCRIPTIONS_PER_TOPIC;
use tercet_queue_core::{NameKind, Permission};

use super::form::Parameter;
use super::params::Params;
use super::responses::Fields;
use crate::api::cmq::{Cmq, CmqResult, DisconnectSignal, codes, error_of};
use crate::service::{AuditEntry, Caller, RequiredPermission, ServiceOperation, choose_spelling};

/// An action of CMQ's API.
#[derive(Clone, Copy, Debug)]
pub(super) struct Action {
    pub(super) name: &'static str,
    /// Whether the action changes state, so that a replayed request must not run again.
    pub(super) is_change: bool,
    /// The permission that the action needs. With `None`, any permission on the resource is enough.
    permission: Option<Permission>,
    /// The parameter that names the queue or topic on which the permission is needed. If it is
    /// empty, the action needs the permission on all of them.
    pub(super) resource_param: &'static str,
}

/// A call of an action by an authorized caller.
pub(super) struct ActionCall<'a> {
    pub(super) params: Params<'a>,
    pub(super) cmq: &'a Cmq,
    pub(super) caller: &'a Caller,
    /// Derived from the signature, so that a repeated send or publish is stored once. Empty if the
    /// request is unsigned or only reads.
    pub(super) idempotency_key: &'a str,
    pub(super) client: DisconnectSignal,
}

macro_rules! actions {
    ($($name:ident $kind:ident: $permission:ident on $on:literal, $method:ident;)*) => {
        /// In order: API 2.0, the route queries of the TCP SDK, the additions of API 3.0, and this
        /// server's extensions.
        pub(super) const ACTIONS: &[Action] = &[$(Action {
            name: stringify!($name),
            is_change: is_change!($kind),
            permission: permission!($permission),
            resource_param: $on,
        }),*];

        impl ActionCall<'_> {
            /// Runs an authorized action.
            async fn run(&self, action: Action) -> CmqResult<Fields> {
                match action.name {
                    $(stringify!($name) => Box::pin(self.$method()).await,)*
                    other => Err(codes::ACTION.about(other)),
                }
            }
        }
    };
}

macro_rules! is_change {
    (changes) => {
        true
    };
    (reads) => {
        false
    };
}

macro_rules! permission {
    (any) => {
        None
    };
    (send) => {
        Some(Permission::Send)
    };
    (receive) => {
        Some(Permission::Receive)
    };
    (manage) => {
        Some(Permission::Manage)
    };
}

actions! {
    CreateQueue changes: manage on "queueName", create_queue;
    ListQueue reads: manage on "", list_queue;
    GetQueueAttributes reads: manage on "queueName", get_queue_attributes;
    SetQueueAttributes changes: manage on "queueName", set_queue_attributes;
    DeleteQueue changes: manage on "queueName", delete_queue;
    RewindQueue changes: manage on "queueName", rewind_queue;
    SendMessage changes: send on "queueName", send_message;
    BatchSendMessage changes: send on "queueName", batch_send_message;
    ReceiveMessage changes: receive on "queueName", receive_message;
    BatchReceiveMessage changes: receive on "queueName", batch_receive_message;
    DeleteMessage changes: receive on "queueName", delete_message;
    BatchDeleteMessage changes: receive on "queueName", batch_delete_message;
    CreateTopic changes: manage on "topicName", create_topic;
    SetTopicAttributes changes: manage on "topicName", set_topic_attributes;
    ListTopic reads: manage on "", list_topic;
    GetTopicAttributes reads: manage on "topicName", get_topic_attributes;
    DeleteTopic changes: manage on "topicName", delete_topic;
    PublishMessage changes: send on "topicName", publish_message;
    BatchPublishMessage changes: send on "topicName", batch_publish_message;
    Subscribe changes: manage on "topicName", subscribe;
    ListSubscriptionByTopic reads: manage on "topicName", list_subscription_by_topic;
    SetSubscriptionAttributes changes: manage on "topicName", set_subscription_attributes;
    GetSubscriptionAttributes reads: manage on "topicName", get_subscription_attributes;
    Unsubscribe changes: manage on "topicName", unsubscribe;
    ClearSubscriptionFilterTags changes: manage on "topicName", clear_subscription_filter_tags;
    QueryQueueRoute reads: any on "queueName", query_queue_route;
    QueryTopicRoute reads: any on "topicName", query_topic_route;
    ClearQueue changes: manage on "queueName", clear_queue;
    DescribeDeadLetterSourceQueues reads: manage on "deadLetterQueueName", describe_dead_letter_source_queues;
    UnbindDeadLetter changes: manage on "queueName", unbind_dead_letter;
    ConfirmTransaction changes: send on "queueName", confirm_transaction;
    QueryTransaction changes: send on "queueName", query_transaction;
    DescribeMessageTrace reads: manage on "queueName", describe_message_trace;
}

impl Action {
    /// Finds an action by its name.
    pub(super) fn named(name: &str) -> CmqResult<Self> {
        let action = ACTIONS.iter().find(|action| action.name.eq_ignore_ascii_case(name));
        action.copied().ok_or_else(|| codes::ACTION.about(name))
    }

    /// Whether the action may wait for messages.
    pub(super) fn is_long_poll(self) -> bool {
        matches!(self.name, "ReceiveMessage" | "BatchReceiveMessage" | "QueryTransaction")
    }

    /// Resolves the case-insensitive names in the parameters, checks the permission on the resolved
    /// names, and runs the action.
    pub(super) async fn execute(
        self,
        cmq: &Cmq,
        caller: &Caller,
        mut pairs: Vec<Parameter>,
        idempotency_key: &str,
        client: DisconnectSignal,
    ) -> CmqResult<Fields> {
        for name in [self.resource_param].into_iter().chain(self.target_param()) {
            let kind = if name == "topicName" { NameKind::Topic } else { NameKind::Queue };
            if let Some(value) = value_mut(&mut pairs, name) {
                *value = cmq.exact_name(kind, value).await?;
            }
        }
        self.authorize(caller, &Params::new(&pairs))?;
        if self.resource_param == "topicName" && self.permission == Some(Permission::Manage) {
            match_subscription(cmq, caller, &mut pairs).await?;
        }
        ActionCall { params: Params::new(&pairs), cmq, caller, idempotency_key, client }
            .run(self)
            .await
    }

    /// Checks the permission before the other parameters are read. The TCP SDK requests a route
    /// before it sends and before it receives, so a route query accepts any permission.
    pub(super) fn authorize(self, caller: &Caller, params: &Params<'_>) -> CmqResult<()> {
        let resource = if self.resource_param.is_empty() {
            ""
        } else {
            params.required(self.resource_param)?
        };
        let required = match self.permission {
            None => RequiredPermission::AnyOn(resource),
            Some(permission) => {
                let mut needed = vec![(permission, resource)];
                // A target queue needs the send permission; a URL needs none.
                let target = self.target_param().and_then(|name| params.text(name));
                let target = target.filter(|target| !target.contains("://"));
                needed.extend(target.map(|target| (Permission::Send, target)));
                RequiredPermission::All(needed)
            }
        };
        caller.authorize(&required).map_err(|error| {
            // A denied change never reaches the service, so it is written to the audit log here.
            if self.permission == Some(Permission::Manage) && self.is_change {
                let subject = match params.text("subscriptionName") {
                    Some(subscription) => format!("{subscription} of {resource}"),
                    None => resource.to_owned(),
                };
                let audit = AuditEntry::new(caller.name(), self.name, subject);
                audit.finish::<()>(&Err(error.clone()), None);
            }
            error_of(&error, NameKind::Queue)
        })
    }

    /// The parameter that may name a queue to which messages will be sent.
    fn target_param(self) -> Option<&'static str> {
        match self.name {
            "CreateQueue" | "SetQueueAttributes" => Some("deadLetterQueueName"),
            "Subscribe" | "SetSubscriptionAttributes" => Some("endpoint"),
            _ => None,
        }
    }
}

/// The value that [`Params`] reads for a name: the last one.
fn value_mut<'a>(pairs: &'a mut [Parameter], name: &str) -> Option<&'a mut String> {
    let pair = pairs.iter_mut().rfind(|(key, _)| key == name && !name.is_empty());
    pair.map(|(_, value)| value)
}

/// Resolves the case-insensitive name of a subscription.
async fn match_subscription(cmq: &Cmq, caller: &Caller, pairs: &mut [Parameter]) -> CmqResult<()> {
    let topic = Params::new(pairs).required("topicName")?.to_owned();
    let Some(name) = value_mut(pairs, "subscriptionName") else { return Ok(()) };
    let limit = u32::try_from(MAX_SUBSCRIPTIONS_PER_TOPIC).unwrap_or(u32::MAX);
    let call =
        ListSubscriptionsRequest { topic, search: name.clone(), after: String::new(), limit };
    // Errors are ignored here: the action reports a missing topic after it has validated its
    // parameters.
    if let Ok(reply) = cmq.call(caller, NameKind::Topic, call).await {
        let names = reply.subscriptions.into_iter().map(|entry| entry.name).collect();
        *name = choose_spelling(name, names).map_err(|error| error_of(&error, NameKind::Topic))?;
    }
    Ok(())
}

impl ActionCall<'_> {
    pub(super) async fn call<O: ServiceOperation>(
        &self,
        kind: NameKind,
        operation: O,
    ) -> CmqResult<O::Reply> {
        self.cmq.call(self.caller, kind, operation).await
    }
}
