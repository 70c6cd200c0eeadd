//! The calls that manage topics and subscriptions, and publish messages. A topic and its
//! subscriptions are in one shard, and a method with the suffix `_in` runs on that shard's
//! leader (see `forwarding.rs`). Each subscription is stored as an internal queue.

use bytes::Bytes;
use subtle::ConstantTimeEq as _;
use tercet_proto::queue::v1::Subscription;
use tercet_proto::queue::v1::subscription::Endpoint;
use tercet_proto::queue::v1::*;
use tercet_queue_core::limits::MAX_PREFETCHED_COPIES;
use tercet_queue_core::{
    Command, EncryptedSecret, NameKind, PublishOptions, QueueId, QueueMachine, Refusal, Reply,
    SubscriptionChanges, SubscriptionEndpoint, SubscriptionState as State, SubscriptionStatus,
    TopicAttributes as Attributes, TopicChanges, TopicCommand, TopicId, is_fifo, is_topic_name,
    matches_search,
};
use tercet_queue_directory::{Assignment, Permission};
use tercet_replica::RaftGroup;
use tercet_telemetry::AuditKind;

use super::QueueService;
use super::calls::forwarding::request_id;
use super::convert::{self, ReplacedFields};
use super::ensure_honoured;
use super::error::{ServiceError, ServiceRefusal, ServiceResult};
use super::messages::send::durability;
use super::metrics::request_counters::CountedRequest;
use super::queues::lists::{page, page_limit};
use crate::push::{generate_secret, is_valid_secret};
use crate::service::{AuditEntry, Caller};
use crate::sns::{self, delivery_policy, links};

/// Creates a topic in the shard that the directory has assigned. Only nodes send it.
#[derive(Clone, PartialEq, prost::Message)]
pub(super) struct FencedCreateTopic {
    #[prost(message, required, tag = "1")]
    call: CreateTopicRequest,
    /// See [`tercet_queue_directory::Assignment::token`].
    #[prost(uint64, tag = "2")]
    token: u64,
}

/// The answer of a subscriber, which needs no key pair: a confirmation, or else a cancellation.
#[derive(Clone, PartialEq, prost::Message)]
pub(crate) struct SubscriberRequest {
    #[prost(string, tag = "1")]
    pub(crate) topic: String,
    /// The name of the subscription.
    #[prost(string, tag = "2")]
    pub(crate) name: String,
    /// The token in its link.
    #[prost(string, tag = "3")]
    pub(crate) token: String,
    /// Whether a confirmation forbids later cancellations.
    #[prost(bool, tag = "4")]
    pub(crate) is_authenticated: bool,
    #[prost(bool, tag = "5")]
    pub(crate) cancels: bool,
}

impl QueueService {
    pub(super) async fn create_topic(
        &self,
        call: CreateTopicRequest,
    ) -> ServiceResult<CreateTopicReply> {
        if !is_topic_name(&call.topic) {
            return Err(Refusal::NameInvalid.into());
        }
        ensure_honoured(i32::from(call.filter()) == call.filter, "filter has an unknown value")?;
        check_topic(call.attributes.as_ref())?;
        requested_attributes(&call).check(&call.topic)?;
        let Assignment { location, token } =
            self.router().place(NameKind::Topic, &call.topic, "").await?;
        // Fails early if the request id belongs to another shard.
        request_id(call.request, location.shard)?;
        self.in_shard(location.shard, &FencedCreateTopic { call, token }).await
    }

    pub(super) async fn create_topic_in(
        &self,
        shard: &RaftGroup<QueueMachine>,
        FencedCreateTopic { call, token }: FencedCreateTopic,
    ) -> ServiceResult<CreateTopicReply> {
        let request = request_id(call.request, shard.id())?;
        let attributes = requested_attributes(&call);
        let command = TopicCommand::Create { name: call.topic, attributes, token };
        match self.propose(shard, request, &Command::Topic(command)).await?.reply {
            Reply::TopicCreated { topic } => {
                Ok(CreateTopicReply { topic_id: topic.0, shard: shard.id().0 })
            }
            other => Err(other.into()),
        }
    }

    pub(super) async fn get_topic_in(
        &self,
        shard: &RaftGroup<QueueMachine>,
        call: GetTopicRequest,
    ) -> ServiceResult<GetTopicReply> {
        let lookup =
            shard.read(|view| view.machine.topic_status(view.machine.topic_id(&call.topic)?));
        let status = lookup.await?.ok_or_else(ServiceError::topic_not_found)?;
        Ok(convert::topic(status, shard.id()))
    }

    pub(super) async fn set_topic_in(
        &self,
        shard: &RaftGroup<QueueMachine>,
        call: SetTopicAttributesRequest,
    ) -> ServiceResult<SetTopicAttributesReply> {
        check_topic(call.attributes.as_ref())?;
        let changes =
            convert::topic_changes(call.attributes.unwrap_or_default(), call.remove_metadata);
        let changes = TopicChanges { expected_metadata: call.expected_metadata, ..changes };
        let command = TopicCommand::Set { name: call.topic, changes };
        self.change_topic(shard, call.request, command).await?;
        Ok(SetTopicAttributesReply {})
    }

    pub(super) async fn delete_topic_in(
        &self,
        shard: &RaftGroup<QueueMachine>,
        call: DeleteTopicRequest,
    ) -> ServiceResult<DeleteTopicReply> {
        self.change_topic(shard, call.request, TopicCommand::Delete { name: call.topic }).await?;
        Ok(DeleteTopicReply {})
    }

    /// Adds a subscription, which receives the messages published from now on.
    pub(super) async fn subscribe_in(
        &self,
        shard: &RaftGroup<QueueMachine>,
        call: SubscribeRequest,
    ) -> ServiceResult<SubscribeReply> {
        let request = request_id(call.request, shard.id())?;
        let requested = checked_subscription(call.subscription)?;
        let [endpoint, dead_letters] = convert::target_queues(&requested);
        let queues = [self.address_of(endpoint).await?, self.address_of(dead_letters).await?];
        let secret = self.new_secret(&requested)?;
        let attributes = convert::subscription_attributes(requested, queues, secret)?;
        let (topic, name) = (call.topic.clone(), call.name.clone());
        let notice = notice(shard, &topic, &name, attributes.state)?;
        let command = Command::Topic(TopicCommand::Subscribe { topic, name, attributes, notice });
        match self.propose(shard, request, &command).await.map_err(unify_topic_not_found)?.reply {
            Reply::Subscribed { queue } => {
                let secret = self.stored_secret(shard, &call.topic, &call.name)?;
                Ok(SubscribeReply { subscription_id: queue.0, secret })
            }
            other => Err(other.into()),
        }
    }

    pub(super) async fn set_subscription_in(
        &self,
        shard: &RaftGroup<QueueMachine>,
        call: SetSubscriptionRequest,
    ) -> ServiceResult<SetSubscriptionReply> {
        let requested = checked_subscription(call.subscription)?;
        ensure_honoured(
            call.set_filters || requested.filters.is_empty(),
            "filters needs set_filters",
        )?;
        ensure_honoured(
            call.set_dead_letter_queue || requested.dead_letter_queue.is_empty(),
            "dead_letter_queue needs set_dead_letter_queue",
        )?;
        let [endpoint, dead_letters] = convert::target_queues(&requested);
        let queues = [self.address_of(endpoint).await?, self.address_of(dead_letters).await?];
        ensure_honoured(
            !call.renew_secret || requested.secret.is_empty(),
            "renew_secret generates a secret, so none may be given",
        )?;
        // Without a cluster key, a push could not be signed.
        self.new_secret(&requested)?;
        let secret = if call.renew_secret {
            Some(generate_secret())
        } else if requested.secret.is_empty() {
            None
        } else {
            // Storing the current secret again would displace the previous one.
            let current =
                shard.read(|view| find_subscription(view.machine, &call.topic, &call.name));
            let current = current.await?.map(|status| status.attributes.secret);
            let current = current.and_then(|secret| self.node().cluster_keys.decrypt(&secret));
            Some(requested.secret.clone()).filter(|secret| Some(secret) != current.as_ref())
        };
        let replaced = ReplacedFields {
            filters: call.set_filters,
            dead_letter: call.set_dead_letter_queue,
            secret: secret.map(|secret| self.node().cluster_keys.encrypt(&secret)).transpose()?,
            remove_metadata: call.remove_metadata,
        };
        let changes = convert::subscription_changes(requested, queues, replaced);
        let (topic, name) = (call.topic.clone(), call.name.clone());
        let notice = notice(shard, &topic, &name, changes.state.unwrap_or_default())?;
        let command = TopicCommand::SetSubscription { topic, name, changes, notice };
        self.change_topic(shard, call.request, command).await?;
        let secret = if call.renew_secret {
            self.stored_secret(shard, &call.topic, &call.name)?
        } else {
            String::new()
        };
        Ok(SetSubscriptionReply { secret })
    }

    pub(super) async fn unsubscribe_in(
        &self,
        shard: &RaftGroup<QueueMachine>,
        call: UnsubscribeRequest,
    ) -> ServiceResult<UnsubscribeReply> {
        let command = TopicCommand::Unsubscribe { topic: call.topic, name: call.name };
        self.change_topic(shard, call.request, command).await?;
        Ok(UnsubscribeReply {})
    }

    /// Confirms or cancels a subscription for its subscriber. Returns the ARN of the topic, which may
    /// be empty. Refuses: `LinkInvalid`, also if the topic does not exist.
    pub(crate) async fn answer_subscriber(
        &self,
        caller: &Caller,
        call: SubscriberRequest,
    ) -> ServiceResult<String> {
        // Anybody can call this, so an unknown name must cost no round trip.
        self.router()
            .resolve_locally(NameKind::Topic, &call.topic)?
            .ok_or(ServiceRefusal::LinkInvalid)?;
        let action = if call.cancels { "CancelSubscription" } else { "ConfirmSubscription" };
        let subject = format!("{} of {}", call.name, call.topic);
        let answer = self.at_leader(call).await;
        if answer.is_ok() {
            AuditEntry::new(caller, action, &subject, AuditKind::Change).finish(None);
        }
        answer.map_err(
            |error| if error.is_missing() { ServiceRefusal::LinkInvalid.into() } else { error },
        )
    }

    pub(super) async fn answer_subscriber_in(
        &self,
        shard: &RaftGroup<QueueMachine>,
        SubscriberRequest { topic, name, token, is_authenticated, cancels }: SubscriberRequest,
    ) -> ServiceResult<String> {
        let lookup = shard.read(|view| {
            let status = find_subscription(view.machine, &topic, &name)?;
            Some((view.machine.topic_attributes(status.topic)?.arn.clone(), status.attributes))
        });
        let (arn, current) = lookup.await?.ok_or(ServiceRefusal::LinkInvalid)?;
        let key = sns::metadata_key(links::AUTHENTICATED);
        let is_protected = current.metadata.entries().contains_key(&key);
        let state = if cancels { State::Cancelled } else { State::Confirmed };
        let is_right = |secret: String| {
            links::token(&name, &secret, cancels).as_bytes().ct_eq(token.as_bytes()).into()
        };
        // A subscription that an operator has named stays until an operator removes it.
        let may_cancel =
            sns::is_random_uuid(&name) && !is_protected && current.state != State::Pending;
        let is_entitled = self.node().cluster_keys.decrypt(&current.secret).is_some_and(is_right)
            && (!cancels || may_cancel);
        if !(is_entitled
            && current.is_of_sns()
            && matches!(current.endpoint, SubscriptionEndpoint::Http { .. }))
        {
            return Err(ServiceRefusal::LinkInvalid.into());
        }
        let protects = is_authenticated && !is_protected;
        if state != current.state || protects {
            let metadata = protects.then(|| (key, Some(true.to_string()))).into_iter().collect();
            let changes =
                SubscriptionChanges { state: Some(state), metadata, ..Default::default() };
            let notice = notice(shard, &topic, &name, state)?;
            let command = TopicCommand::SetSubscription { topic, name, changes, notice };
            self.change_topic(shard, None, command).await?;
        }
        Ok(arn)
    }

    /// The size limit of a topic, by this node's replica if it has one. It checks no permission.
    pub(crate) async fn topic_size_limit(&self, topic: &str) -> ServiceResult<u32> {
        let limit = |machine: &QueueMachine| {
            Some(machine.topic_attributes(machine.topic_id(topic)?)?.max_message_bytes)
        };
        let route = self.router().resolve(NameKind::Topic, topic).await?;
        if let Some(limit) = route.shard.with_machine(limit).flatten() {
            return Ok(limit);
        }
        let reply = self.at_leader(GetTopicRequest { topic: topic.to_owned() }).await?;
        Ok(reply.attributes.unwrap_or_default().max_message_bytes())
    }

    /// A subscription of a queue needs no secret, so it works without a cluster key.
    fn new_secret(&self, subscription: &Subscription) -> ServiceResult<EncryptedSecret> {
        if !subscription.secret.is_empty() {
            return self.node().cluster_keys.encrypt(&subscription.secret);
        }
        let secret = self.node().cluster_keys.encrypt(&generate_secret());
        let is_pushed = matches!(subscription.endpoint, Some(Endpoint::Url(_)));
        if is_pushed { secret } else { Ok(secret.unwrap_or_default()) }
    }

    pub(super) async fn list_subscriptions(
        &self,
        call: ListSubscriptionsRequest,
        caller: &Caller,
    ) -> ServiceResult<ListSubscriptionsReply> {
        let is_manager = caller.may(Permission::Manage, &call.topic);
        let mut reply = self.at_leader(call).await?;
        let subscriptions =
            reply.subscriptions.iter_mut().filter_map(|entry| entry.subscription.as_mut());
        subscriptions.filter(|_| !is_manager).for_each(redact_url);
        Ok(reply)
    }

    pub(super) async fn get_subscription(
        &self,
        call: GetSubscriptionRequest,
        caller: &Caller,
    ) -> ServiceResult<GetSubscriptionReply> {
        let is_manager = caller.may(Permission::Manage, &call.topic);
        let mut reply = self.at_leader(call).await?;
        reply.subscription.iter_mut().filter(|_| !is_manager).for_each(redact_url);
        Ok(reply)
    }

    pub(super) async fn list_subscriptions_in(
        &self,
        shard: &RaftGroup<QueueMachine>,
        call: ListSubscriptionsRequest,
    ) -> ServiceResult<ListSubscriptionsReply> {
        let limit = page_limit(call.limit)?;
        let lookup = shard.read(|view| {
            let topic = view.machine.topic_id(&call.topic)?;
            let names = view.machine.subscription_names(topic);
            let matching = names.filter(|(_, name)| matches_search(name, &call.search));
            let entry = |(queue, name): (QueueId, &str)| SubscriptionName {
                name: name.to_owned(),
                subscription_id: queue.0,
                subscription: view
                    .machine
                    .subscription_status(queue)
                    .and_then(|status| convert::subscription(status).subscription)
                    .map(|listed| Subscription { filter_policy: None, ..listed }),
            };
            Some(matching.map(entry).collect::<Vec<_>>())
        });
        let names = lookup.await?.ok_or_else(ServiceError::topic_not_found)?;
        let total = u32::try_from(names.len()).unwrap_or(u32::MAX);
        let (subscriptions, next) = page(names, |entry| &entry.name, (&call.after, limit));
        Ok(ListSubscriptionsReply { total, subscriptions, next })
    }

    pub(super) async fn get_subscription_in(
        &self,
        shard: &RaftGroup<QueueMachine>,
        call: GetSubscriptionRequest,
    ) -> ServiceResult<GetSubscriptionReply> {
        let lookup = shard.read(|view| {
            let topic = view.machine.topic_id(&call.topic);
            topic.map(|_| find_subscription(view.machine, &call.topic, &call.name))
        });
        let lookup = lookup.await?.ok_or_else(ServiceError::topic_not_found)?;
        Ok(convert::subscription(lookup.ok_or(Refusal::SubscriptionMissing)?))
    }

    /// Copies messages to every subscription with a matching filter, atomically.
    pub(super) async fn publish_in(
        &self,
        shard: &RaftGroup<QueueMachine>,
        call: PublishRequest,
    ) -> ServiceResult<PublishReply> {
        let request = request_id(call.request, shard.id())?;
        let topic = match shard.with_machine(|machine| machine.topic_id(&call.topic))? {
            Some(topic) => topic,
            // A new leader may not have applied the creation of the topic yet.
            None => match shard.read(|view| view.machine.topic_id(&call.topic)).await? {
                Some(topic) => topic,
                None => {
                    let missing = ServiceError::topic_not_found();
                    let topic = (NameKind::Topic, call.topic.as_str());
                    let has_request_id = request != tercet_machine::RequestId::NONE;
                    return Err(self
                        .confirm_missing(shard.id(), topic, has_request_id, missing)
                        .await);
                }
            },
        };
        shard.check_disk_space().map_err(ServiceError::not_applied)?;
        let bytes = call.messages.iter().map(|message| message.body.len() as u64).sum();
        let counters = self.node().request_counters();
        counters.count(shard.id(), topic.0, CountedRequest::publish(call.messages.len()));
        counters.add(shard.id(), topic.0, CountedRequest::PublishBytes, bytes);
        let content_dedup = shard.with_machine(|machine| {
            machine.topic_attributes(topic).is_some_and(|topic| topic.content_dedup)
        })?;
        let options = PublishOptions {
            key: call.idempotency_key,
            allows_unmatched: call.allow_unmatched,
            ..self.publish_options(shard, topic, call.messages.len()).await?
        };
        let is_fifo = is_fifo(&call.topic);
        let messages = call
            .messages
            .into_iter()
            .map(|message| convert::publication(message, content_dedup, is_fifo));
        let command =
            TopicCommand::Publish { topic, messages: messages.collect::<Result<_, _>>()?, options };
        let applied = self.propose(shard, request, &Command::Topic(command)).await?;
        match applied.reply {
            Reply::Published { ids, sequences, sent } => Ok(PublishReply {
                ids: ids.into_iter().map(|id| id.0).collect(),
                durability: Some(durability(applied.commit)),
                sequences,
                sent_ms: sent.into_iter().map(|time| time.0).collect(),
            }),
            other => Err(other.into()),
        }
    }

    /// Looks up the queues that a publish of `count` messages may reach.
    async fn publish_options(
        &self,
        shard: &RaftGroup<QueueMachine>,
        topic: TopicId,
        count: usize,
    ) -> ServiceResult<PublishOptions> {
        let (mut options, mut elsewhere) = (PublishOptions::default(), Vec::new());
        shard.with_machine(|machine| {
            for queue in machine.endpoint_queues(topic) {
                match queue.local {
                    Some(id) if is_fifo(queue.name) => options.deduplicating.push(id),
                    None if queue.is_optional => {
                        elsewhere.push((queue.subscription, queue.name.to_owned()));
                    }
                    _ => {}
                }
            }
        })?;
        options.deduplicating.truncate(MAX_PREFETCHED_COPIES / count.max(1));
        if !elsewhere.is_empty() {
            self.router().directory()?.with_machine(|directory| {
                elsewhere.retain(|(_, name)| !directory.is_queue_expected(name));
            })?;
        }
        // The local directory may lag. In doubt the message waits for its queue.
        let lookups = elsewhere.iter().map(|(subscription, name)| async move {
            matches!(self.find_shard(name).await, Ok(None)).then_some(*subscription)
        });
        options.missing = futures::future::join_all(lookups).await.into_iter().flatten().collect();
        Ok(options)
    }

    async fn change_topic(
        &self,
        shard: &RaftGroup<QueueMachine>,
        request: Option<RequestId>,
        command: TopicCommand,
    ) -> ServiceResult<()> {
        let request = request_id(request, shard.id())?;
        self.propose_change(shard, request, &Command::Topic(command))
            .await
            .map_err(unify_topic_not_found)
    }

    /// The secret that signs the pushes of a subscription. Each attempt of a call generates a new
    /// secret, but only the secret of the first applied attempt is stored. The reply therefore takes it
    /// from the state machine. It is empty if the subscription was removed meanwhile.
    fn stored_secret(
        &self,
        shard: &RaftGroup<QueueMachine>,
        topic: &str,
        name: &str,
    ) -> ServiceResult<String> {
        let lookup = shard.with_machine(|machine| find_subscription(machine, topic, name));
        let status = lookup.map_err(|error| ServiceError::from(error).after_change())?;
        Ok(status
            .and_then(|status| self.node().cluster_keys.decrypt(&status.attributes.secret))
            .unwrap_or_default())
    }
}

/// The getters of protobuf would turn an unknown value into the default.
fn checked_subscription(subscription: Option<Subscription>) -> ServiceResult<Subscription> {
    let wire = subscription.unwrap_or_default();
    ensure_honoured(i32::from(wire.strategy()) == wire.strategy, "strategy has an unknown value")?;
    ensure_honoured(i32::from(wire.format()) == wire.format, "format has an unknown value")?;
    ensure_honoured(i32::from(wire.state()) == wire.state, "state has an unknown value")?;
    ensure_honoured(
        i32::from(wire.filter_scope()) == wire.filter_scope,
        "filter_scope has an unknown value",
    )?;
    // Without a scope, the current one may be the body, for which more policies are valid.
    let scope =
        convert::filter_scope(wire.filter_scope()).unwrap_or(tercet_queue_core::FilterScope::Body);
    scope.check_policy(wire.filter_policy()).map_err(|reason| ServiceError::Refused {
        number: Refusal::FilterPolicyInvalid.number(),
        text: format!("{}: {reason}", Refusal::FilterPolicyInvalid),
    })?;
    delivery_policy::of_subscription(&wire.metadata).map_err(invalid_delivery_policy)?;
    ensure_honoured(
        wire.secret.is_empty() || is_valid_secret(&wire.secret),
        "secret must be whsec_ followed by 24 to 32 bytes in base64",
    )?;
    Ok(wire)
}

fn check_topic(attributes: Option<&TopicAttributes>) -> ServiceResult<()> {
    let Some(wire) = attributes else { return Ok(()) };
    let is_known = wire.signature.is_none() || convert::signature(wire.signature()).is_some();
    ensure_honoured(is_known, "signature has an unknown value")?;
    delivery_policy::of_topic(&wire.metadata).map(drop).map_err(invalid_delivery_policy)
}

fn invalid_delivery_policy(reason: String) -> ServiceError {
    ServiceRefusal::FieldUnusable
        .because("the delivery policy is invalid: ".to_owned() + &{ reason })
}

/// The text that tells a subscriber the state of its subscription.
fn notice(
    shard: &RaftGroup<QueueMachine>,
    topic: &str,
    name: &str,
    state: State,
) -> ServiceResult<Bytes> {
    let arn = shard.with_machine(|machine| {
        Some(machine.topic_attributes(machine.topic_id(topic)?)?.arn.clone())
    })?;
    let arn = sns::topic_arn(&arn.unwrap_or_default(), sns::DEFAULT_REGION, topic);
    Ok(links::notice(state, &arn, name).into())
}

/// Leaves only the scheme and the host of a URL. Its other parts often hold a token.
fn redact_url(subscription: &mut Subscription) {
    if let Some(Endpoint::Url(url)) = &mut subscription.endpoint {
        let uri = url.parse::<http::Uri>().unwrap_or_default();
        *url =
            format!("{}://{}/***", uri.scheme_str().unwrap_or("http"), uri.host().unwrap_or("***"));
    }
}

fn requested_attributes(call: &CreateTopicRequest) -> Attributes {
    let changes = convert::topic_changes(call.attributes.clone().unwrap_or_default(), Vec::new());
    let filter = convert::filter_kind(call.filter());
    Attributes { filter, ..Attributes::default() }.changed(changes)
}

/// Replaces the state machine's `TopicMissing` by the error that routing returns for an unknown
/// topic, so that clients see one error number for both.
fn unify_topic_not_found(error: ServiceError) -> ServiceError {
    if error == Refusal::TopicMissing.into() { ServiceError::topic_not_found() } else { error }
}

fn find_subscription(
    machine: &QueueMachine,
    topic: &str,
    name: &str,
) -> Option<SubscriptionStatus> {
    let queue = machine.subscription_queue(machine.topic_id(topic)?, name)?;
    machine.subscription_status(queue)
}
