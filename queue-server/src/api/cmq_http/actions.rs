//! The table of CMQ's actions, with the permission that each needs and the method that runs it.
//!
//! Names are case-insensitive: a Java SDK sends `ClearSUbscriptionFIlterTags`.

use tercet_proto::queue::v1::ListSubscriptionsRequest;
use tercet_queue_core::NameKind;
use tercet_queue_core::limits::MAX_SUBSCRIPTIONS_PER_TOPIC;
use tercet_queue_directory::Permission;

use super::form::Parameter;
use super::params::Params;
use super::responses::Fields;
use crate::api::cmq::{Cmq, CmqResult, DisconnectSignal, codes, error_of};
use crate::service::{Caller, RequiredPermission, ServiceOperation, choose_spelling};

/// An action of CMQ's API.
#[derive(Clone, Copy, Debug)]
pub(super) struct Action {
    pub(super) name: &'static str,
    /// Whether the action changes state.
    is_change: bool,
    /// The permission that the action needs.
    permission: Permission,
    /// The parameter that names the queue or topic on which the permission is needed. If it is
    /// empty, the action lists those on which the caller has one.
    pub(super) resource_param: &'static str,
}

/// A call of an action by an authorized caller.
pub(super) struct ActionCall<'a> {
    pub(super) params: Params<'a>,
    pub(super) cmq: &'a Cmq,
    pub(super) caller: &'a Caller,
    /// Derived from the signature, so that a repeated send or publish is stored once. Empty if the
    /// request is unsigned, or has a small nonce.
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
            permission: Permission::$permission,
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

actions! {
    CreateQueue changes: Manage on "queueName", create_queue;
    ListQueue reads: Read on "", list_queue;
    GetQueueAttributes reads: Read on "queueName", get_queue_attributes;
    SetQueueAttributes changes: Manage on "queueName", set_queue_attributes;
    DeleteQueue changes: Manage on "queueName", delete_queue;
    RewindQueue changes: Manage on "queueName", rewind_queue;
    SendMessage changes: Send on "queueName", send_message;
    BatchSendMessage changes: Send on "queueName", batch_send_message;
    ReceiveMessage changes: Receive on "queueName", receive_message;
    BatchReceiveMessage changes: Receive on "queueName", batch_receive_message;
    DeleteMessage changes: Receive on "queueName", delete_message;
    BatchDeleteMessage changes: Receive on "queueName", batch_delete_message;
    CreateTopic changes: Manage on "topicName", create_topic;
    SetTopicAttributes changes: Manage on "topicName", set_topic_attributes;
    ListTopic reads: Read on "", list_topic;
    GetTopicAttributes reads: Read on "topicName", get_topic_attributes;
    DeleteTopic changes: Manage on "topicName", delete_topic;
    PublishMessage changes: Send on "topicName", publish_message;
    BatchPublishMessage changes: Send on "topicName", batch_publish_message;
    Subscribe changes: Subscribe on "topicName", subscribe;
    ListSubscriptionByTopic reads: Read on "topicName", list_subscription_by_topic;
    SetSubscriptionAttributes changes: Subscribe on "topicName", set_subscription_attributes;
    GetSubscriptionAttributes reads: Read on "topicName", get_subscription_attributes;
    Unsubscribe changes: Subscribe on "topicName", unsubscribe;
    ClearSubscriptionFilterTags changes: Subscribe on "topicName", clear_subscription_filter_tags;
    QueryQueueRoute reads: Read on "queueName", query_queue_route;
    QueryTopicRoute reads: Read on "topicName", query_topic_route;
    ClearQueue changes: Manage on "queueName", clear_queue;
    DescribeDeadLetterSourceQueues reads: Read on "deadLetterQueueName", describe_dead_letter_source_queues;
    UnbindDeadLetter changes: Manage on "queueName", unbind_dead_letter;
    ConfirmTransaction changes: Send on "queueName", confirm_transaction;
    QueryTransaction changes: Send on "queueName", query_transaction;
    DescribeMessageTrace reads: Manage on "queueName", describe_message_trace;
}

impl Action {
    /// Finds an action by its name.
    pub(super) fn named(name: &str) -> CmqResult<Self> {
        let action = ACTIONS.iter().find(|action| action.name.eq_ignore_ascii_case(name));
        action.copied().ok_or_else(|| codes::ACTION.about(name))
    }

    /// Whether the action changes a queue, a topic or a subscription. A replay of it must not run.
    pub(super) const fn is_administrative_change(self) -> bool {
        self.is_change && !matches!(self.permission, Permission::Send | Permission::Receive)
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
        if self.resource_param == "topicName" && self.permission != Permission::Send {
            match_subscription(cmq, caller, &mut pairs).await?;
        }

        let call = ActionCall { params: Params::new(&pairs), cmq, caller, idempotency_key, client };
        call.run(self).await
    }

    /// Checks the permission before the other parameters are read. The TCP SDK requests a route
    /// before it sends and before it receives, so a route query accepts any permission.
    pub(super) fn authorize(self, caller: &Caller, params: &Params<'_>) -> CmqResult<()> {
        if self.resource_param.is_empty() {
            return Ok(());
        }

        let mut needed = vec![(self.permission, params.required(self.resource_param)?)];
        // A target queue needs the send permission; a URL needs none.
        if let Some(target) = self.target_param().and_then(|name| params.text(name))
            && !target.contains("://")
        {
            needed.push((Permission::Send, target));
        }

        let authorized = caller.authorize(self.name, &RequiredPermission::All(needed));
        authorized.map_err(|error| error_of(&error, NameKind::Queue))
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
    let reply = match cmq.call(caller, NameKind::Topic, call).await {
        Ok(reply) => reply,
        // With an unresolved name, the action could report an existing subscription as missing.
        Err(error) if [codes::THROTTLED.code, codes::UNKNOWN.code].contains(&error.code) => {
            return Err(error);
        }
        // The action reports a missing topic itself, after it has validated its parameters.
        Err(_) => return Ok(()),
    };

    let names = reply.subscriptions.into_iter().map(|entry| entry.name).collect();
    *name = choose_spelling(name, names).map_err(|error| error_of(&error, NameKind::Topic))?;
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
