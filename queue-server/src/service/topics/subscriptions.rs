//! The calls that add, change, list and remove the subscriptions of a topic. Each subscription is
//! stored as an internal queue.

use bytes::Bytes;
use subtle::ConstantTimeEq as _;
use tercet_proto::queue::v1::subscription::Endpoint;
use tercet_proto::queue::v1::*;
use tercet_queue_core::{
    Command, EncryptedSecret, NameKind, QueueId, QueueMachine, Refusal, Reply,
    SubscriptionAttributes, SubscriptionChanges, SubscriptionEndpoint, SubscriptionState as State,
    SubscriptionStatus, TopicCommand, is_url, matches_search,
};
use tercet_replica::RaftGroup;
use tercet_telemetry::{AuditKind, origin_of};
use tokio::sync::OwnedRwLockWriteGuard;

use crate::push::{
    bind_secret, generate_secret, has_publisher_key, is_valid_publisher_key, is_valid_secret,
};
use crate::service::access::author::Author;
use crate::service::convert::{self, ReplacedFields, TargetQueues};
use crate::service::error::{ServiceError, ServiceRefusal, ServiceResult};
use crate::service::leader::forwarding::{at_leader, at_leader_as};
use crate::service::leader::leader_call::WithAuthor;
use crate::service::leader::shard_leader::{ShardLeader, request_id};
use crate::service::queues::admin::{address_of, check_takes_dead_letters};
use crate::service::queues::inspection::{QueueSize, measure};
use crate::service::queues::lists::{page, page_limit};
use crate::service::state::QueueService;
use crate::service::topics::admin::{
    change_topic, invalid_delivery_policy, unify_topic_not_found, unknown_value,
};
use crate::service::topics::subscriber_limits::{check_guest_share, check_policy};
use crate::service::{AuditEntry, Caller};
use crate::sns::delivery_policy::DeliveryPolicy;
use crate::sns::{self, delivery_policy, links};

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

pub(in crate::service) async fn subscribe(
    service: &QueueService,
    call: SubscribeRequest,
    caller: &Caller,
) -> ServiceResult<SubscribeReply> {
    // The signing key is created now. Otherwise the first notification would have to wait for that.
    if call.subscription.as_ref().is_some_and(|it| it.format() == ContentFormat::Sns) {
        service.node().notifier.keys.wait().await;
    }
    at_leader_as(service, caller, call).await
}

/// Adds a subscription, which receives the messages published from now on.
pub(in crate::service) async fn subscribe_in(
    leader: ShardLeader<'_>,
    WithAuthor { call, author }: WithAuthor<SubscribeRequest>,
) -> ServiceResult<SubscribeReply> {
    let ShardLeader { service, shard } = leader;
    let request = request_id(call.request, shard.id())?;
    let mut requested = checked_subscription(call.subscription)?;
    let queues = find_target_queues(service, &requested).await?;

    let secret = match requested.secret.as_str() {
        "" => generate_secret(),
        given => bind_secret(given, &requested.publisher_key),
    };
    let secret = service.node().data_keys.sealer().await?.encrypt(&secret);
    let sealed_url = seal_url(service, &call.topic, &author, &mut requested).await?;

    let mut attributes = convert::subscription_attributes(requested, queues, secret)?;
    attributes.sealed_url = sealed_url.unwrap_or_default();
    attributes.creator = author.creator();
    attributes.guest_team = author.guest_team(&call.topic);

    let comparisons = check_policy(service, &call.topic, &attributes).await?;
    let _changing = begin_change(leader, &call.topic).await?;
    check_guest_share(leader, &author, &call.topic, &call.name, comparisons).await?;

    let topic = call.topic.clone();
    let name = call.name.clone();
    let notice = notice(shard, &topic, &name, attributes.state)?;
    let command = Command::Topic(TopicCommand::Subscribe { topic, name, attributes, notice });

    match leader.propose(request, &command).await.map_err(unify_topic_not_found)?.reply {
        Reply::Subscribed { queue } => {
            let secret = stored_secret(leader, |machine| machine.subscription_status(queue))?;
            Ok(SubscribeReply { subscription_id: queue.0, secret })
        }
        other => Err(other.into()),
    }
}

/// Looks up the queues that a subscription sends to. Refuses: `PermissionDenied` if its dead-letter
/// queue does not allow that.
async fn find_target_queues(
    service: &QueueService,
    subscription: &Subscription,
) -> ServiceResult<TargetQueues> {
    let [endpoint, dead_letters] = convert::target_queues(subscription);
    let queues = TargetQueues {
        endpoint: address_of(service, endpoint).await?,
        dead_letter: address_of(service, dead_letters).await?,
    };

    check_takes_dead_letters(service, dead_letters).await?;
    Ok(queues)
}

/// Changes the fields of a subscription that the call sets.
pub(in crate::service) async fn set_subscription_in(
    leader: ShardLeader<'_>,
    WithAuthor { call, author }: WithAuthor<SetSubscriptionRequest>,
) -> ServiceResult<SetSubscriptionReply> {
    let ShardLeader { service, shard } = leader;
    let mut requested = checked_subscription(call.subscription)?;
    if !call.set_filters && !requested.filters.is_empty() {
        return Err(ServiceRefusal::FieldUnusable.because("filters needs set_filters"));
    }
    if !call.set_dead_letter_queue && !requested.dead_letter_queue.is_empty() {
        return Err(
            ServiceRefusal::FieldUnusable.because("dead_letter_queue needs set_dead_letter_queue")
        );
    }
    let queues = find_target_queues(service, &requested).await?;
    if call.renew_secret && !requested.secret.is_empty() {
        let reason = "renew_secret generates a secret, so none may be given";
        return Err(ServiceRefusal::FieldUnusable.because(reason));
    }

    let sealer = service.node().data_keys.sealer().await?;
    let secret = new_secret(leader, &call.topic, &call.name, &requested, call.renew_secret).await?;
    let replaced = ReplacedFields {
        filters: call.set_filters,
        dead_letter: call.set_dead_letter_queue,
        secret: secret.map(|secret| sealer.encrypt(&secret)),
        remove_metadata: call.remove_metadata,
    };
    let sealed_url = seal_url(service, &call.topic, &author, &mut requested).await?;
    let mut changes = convert::subscription_changes(requested, queues, replaced);
    changes.sealed_url = sealed_url;

    let _changing = begin_change(leader, &call.topic).await?;
    if let Some(current) = check_owner(leader, &call.topic, &call.name, &author).await? {
        record_author(&mut changes, &current.attributes, &call.topic, &author);

        let changed = current.attributes.changed(changes.clone());
        if changes.filter_policy.is_some() || changes.filter_scope.is_some() {
            let comparisons = check_policy(service, &call.topic, &changed).await?;
            check_guest_share(leader, &author, &call.topic, &call.name, comparisons).await?;
            // The command sets both, so that the stored pair of policy and scope is always one that
            // was checked.
            changes.filter_scope = Some(changed.filter_scope);
            changes.filter_policy = Some(changed.filter_policy);
        }
    }

    let topic = call.topic.clone();
    let name = call.name.clone();
    let notice = notice(shard, &topic, &name, changes.state.unwrap_or_default())?;
    let command = TopicCommand::SetSubscription { topic, name, changes, notice };
    change_topic(leader, call.request, command).await?;

    let secret = if call.renew_secret {
        stored_secret(leader, |machine| find_subscription(machine, &call.topic, &call.name))?
    } else {
        String::new()
    };
    Ok(SetSubscriptionReply { secret })
}

/// The secret to store for a change of a subscription, or `None` if its secret stays. If `renews`,
/// one is generated.
async fn new_secret(
    ShardLeader { service, shard }: ShardLeader<'_>,
    topic: &str,
    name: &str,
    requested: &Subscription,
    renews: bool,
) -> ServiceResult<Option<String>> {
    if !renews && requested.secret.is_empty() {
        return Ok(None);
    }

    let status = shard.read(|view| find_subscription(view.machine, topic, name)).await?;
    let current =
        status.and_then(|status| service.node().data_keys.decrypt(&status.attributes.secret));
    if current.as_deref().is_some_and(has_publisher_key) && requested.publisher_key.is_empty() {
        let reason =
            "the secret of this subscription belongs to its publisher, who has to change it";
        return Err(ServiceRefusal::FieldUnusable.because(reason));
    }

    let new = if renews {
        generate_secret()
    } else {
        bind_secret(&requested.secret, &requested.publisher_key)
    };
    // Storing the current secret again would displace the previous one.
    if current.as_ref() == Some(&new) { Ok(None) } else { Ok(Some(new)) }
}

pub(in crate::service) async fn unsubscribe_in(
    leader: ShardLeader<'_>,
    WithAuthor { call, author }: WithAuthor<UnsubscribeRequest>,
) -> ServiceResult<UnsubscribeReply> {
    let _changing = begin_change(leader, &call.topic).await?;
    check_owner(leader, &call.topic, &call.name, &author).await?;

    let command = TopicCommand::Unsubscribe { topic: call.topic, name: call.name };
    change_topic(leader, call.request, command).await?;
    Ok(UnsubscribeReply {})
}

/// Returns the subscription, if it exists. It may be changed by whoever manages its topic, by the
/// team of its creator, and by the consumers of its queue.
///
/// Refuses: `PermissionDenied`.
async fn check_owner(
    ShardLeader { service, shard }: ShardLeader<'_>,
    topic: &str,
    name: &str,
    author: &Author,
) -> ServiceResult<Option<SubscriptionStatus>> {
    let found = shard.read(|view| find_subscription(view.machine, topic, name)).await?;
    let Some(status) = found else { return Ok(None) };

    let SubscriptionAttributes { endpoint, creator, guest_team, .. } = &status.attributes;
    let guest_team = guest_team.as_deref().unwrap_or_default();
    if author.manages(topic)
        || author.has_made(&creator.credential, guest_team, &service.node().quotas.teams())
        || matches!(endpoint, SubscriptionEndpoint::Queue(to) if author.receives_from(&to.queue))
    {
        return Ok(Some(status));
    }
    Err(ServiceRefusal::PermissionDenied.because(format!(
        "another key pair or role has made this subscription, so the call needs the manage permission on \"{topic}\""
    )))
}

/// Records in `changes` who has made them.
///
/// The creator is replaced only when the endpoint changes. Otherwise any later change would hide
/// who has diverted the messages. If a guest sets a filter, the subscription counts against the
/// limits of the guest's team.
fn record_author(
    changes: &mut SubscriptionChanges,
    current: &SubscriptionAttributes,
    topic: &str,
    author: &Author,
) {
    let guest_team = author.guest_team(topic);
    let changed = current.changed(changes.clone());
    let has_new_endpoint = !changed.endpoint.is_same(&current.endpoint);
    let has_filter_of_guest =
        guest_team.is_some() && changed.filter_policy != current.filter_policy;
    let has_new_dead_letters = changed
        .dead_letter
        .is_some_and(|new| current.dead_letter.as_ref().is_none_or(|old| old.queue != new.queue));

    if has_new_endpoint || has_filter_of_guest {
        changes.guest_team = Some(guest_team);
    }
    if has_new_endpoint {
        changes.creator = Some(author.creator());
    }
    if has_new_dead_letters {
        changes.changed_by = Some(author.creator());
    }
}

/// Confirms or cancels a subscription for its subscriber. Returns the ARN of the topic, which may
/// be empty. Refuses: `LinkInvalid`, also if the topic does not exist.
pub(crate) async fn answer_subscriber(
    service: &QueueService,
    caller: &Caller,
    call: SubscriberRequest,
) -> ServiceResult<String> {
    // Anybody can call this, so an unknown name must cost no round trip.
    if service.router().resolve_locally(NameKind::Topic, &call.topic)?.is_none() {
        return Err(ServiceRefusal::LinkInvalid.into());
    }

    let action = if call.cancels { "CancelSubscription" } else { "ConfirmSubscription" };
    let subject = format!("{} of {}", call.name, call.topic);
    match at_leader(service, call).await {
        Ok(arn) => {
            AuditEntry::new(caller, action, &subject, AuditKind::Change).finish(None);
            Ok(arn)
        }
        Err(error) if error.is_missing() => Err(ServiceRefusal::LinkInvalid.into()),
        Err(error) => Err(error),
    }
}

pub(in crate::service) async fn answer_subscriber_in(
    leader: ShardLeader<'_>,
    SubscriberRequest { topic, name, token, is_authenticated, cancels }: SubscriberRequest,
) -> ServiceResult<String> {
    let ShardLeader { service, shard } = leader;
    let lookup = shard.read(|view| {
        let status = find_subscription(view.machine, &topic, &name)?;
        Some((view.machine.topic_attributes(status.topic)?.arn.clone(), status.attributes))
    });
    let (arn, current) = lookup.await?.ok_or(ServiceRefusal::LinkInvalid)?;

    let key = sns::metadata_key(links::AUTHENTICATED);
    let is_protected = current.metadata.entries().contains_key(&key);
    let has_right_token = service.node().data_keys.decrypt(&current.secret).is_some_and(|secret| {
        links::token(&name, &secret, cancels).as_bytes().ct_eq(token.as_bytes()).into()
    });
    // A subscriber can cancel only a subscription with a generated name. One that an operator has
    // named must be removed by an operator.
    let may_cancel = sns::is_random_uuid(&name) && !is_protected && current.state != State::Pending;
    let has_links =
        current.is_of_sns() && matches!(current.endpoint, SubscriptionEndpoint::Http { .. });
    if !has_right_token || !has_links || (cancels && !may_cancel) {
        return Err(ServiceRefusal::LinkInvalid.into());
    }

    let state = if cancels { State::Cancelled } else { State::Confirmed };
    let protects = is_authenticated && !is_protected;
    if state != current.state || protects {
        let mut changes = SubscriptionChanges { state: Some(state), ..Default::default() };
        if protects {
            changes.metadata.insert(key, Some(true.to_string()));
        }

        let _changing = begin_change(leader, &topic).await?;
        let notice = notice(shard, &topic, &name, state)?;
        let command = TopicCommand::SetSubscription { topic, name, changes, notice };
        change_topic(leader, None, command).await?;
    }
    Ok(arn)
}

/// Returns the sealed URL of a subscription, if it has one. It replaces the URL in `subscription`
/// by what may be stored unencrypted: the host, and a hash by which the state machine tells two
/// URLs apart.
///
/// Refuses: `EndpointInvalid`, `PermissionDenied`.
async fn seal_url(
    service: &QueueService,
    topic: &str,
    author: &Author,
    subscription: &mut Subscription,
) -> ServiceResult<Option<EncryptedSecret>> {
    let Some(Endpoint::Url(url)) = &mut subscription.endpoint else { return Ok(None) };
    if !is_url(url) {
        return Err(Refusal::EndpointInvalid.into());
    }

    let subscriber = author.guest_team(topic).unwrap_or_else(|| topic.to_owned());
    if !service.node().quotas.push_destinations(topic, &subscriber).may_allow(url) {
        return Err(ServiceRefusal::PermissionDenied.because(format!(
            "the quota for this subscriber of {topic} allows no pushes to {}; see: tercet quota list",
            origin_of(url)
        )));
    }

    let keys = &service.node().data_keys;
    let sealed = keys.sealer().await?.encrypt(url);
    *url = format!("{:.200}/{}", origin_of(url), keys.hash(url).unwrap_or_default());
    Ok(Some(sealed))
}

/// A subscription as its manager sees it.
fn wire_subscription(
    service: &QueueService,
    mut status: SubscriptionStatus,
) -> GetSubscriptionReply {
    if let SubscriptionEndpoint::Http { url } = &mut status.attributes.endpoint
        && let Some(opened) = service.node().data_keys.decrypt(&status.attributes.sealed_url)
    {
        *url = opened;
    }

    let source = format!("{}/{}", status.topic_name, status.name);
    let mut reply = convert::subscription(status);
    if reply.paused {
        reply.blocked = format!("paused; resume it with: tercet flow resume {source}");
    }
    reply
}

pub(in crate::service) async fn list_subscriptions(
    service: &QueueService,
    call: ListSubscriptionsRequest,
    caller: &Caller,
) -> ServiceResult<ListSubscriptionsReply> {
    let teams = service.node().quotas.teams();
    let author = Author::of(caller, &teams)?;
    let is_manager = author.manages(&call.topic);

    let mut reply = at_leader(service, call).await?;
    for entry in &mut reply.subscriptions {
        if !is_manager && !author.has_made(&entry.creator, &entry.guest_team, &teams) {
            redact_url(&mut entry.subscription);
        }
    }
    Ok(reply)
}

pub(in crate::service) async fn get_subscription(
    service: &QueueService,
    call: GetSubscriptionRequest,
    caller: &Caller,
) -> ServiceResult<GetSubscriptionReply> {
    let teams = service.node().quotas.teams();
    let author = Author::of(caller, &teams)?;
    let is_manager = author.manages(&call.topic);

    let mut reply = at_leader(service, call).await?;
    if !is_manager && !author.has_made(&reply.creator, &reply.guest_team, &teams) {
        redact_url(&mut reply.subscription);
    }
    Ok(reply)
}

pub(in crate::service) async fn list_subscriptions_in(
    leader: ShardLeader<'_>,
    call: ListSubscriptionsRequest,
) -> ServiceResult<ListSubscriptionsReply> {
    let shard = leader.shard;
    let limit = page_limit(call.limit)?;

    let lookup = shard.read(|view| {
        let topic = view.machine.topic_id(&call.topic)?;
        let names = view.machine.subscription_names(topic);
        let matching = names.filter(|(_, name)| matches_search(name, &call.search));
        let entries =
            matching.map(|(queue, name)| list_entry(leader.service, view.machine, queue, name));
        Some(entries.collect::<Vec<_>>())
    });

    let names = lookup.await?.ok_or_else(ServiceError::topic_not_found)?;
    let total = u32::try_from(names.len()).unwrap_or(u32::MAX);
    let (subscriptions, next) = page(names, |entry| &entry.name, &call.after, limit);
    Ok(ListSubscriptionsReply { total, subscriptions, next })
}

/// A subscription in a list. Its filter policy is left out.
fn list_entry(
    service: &QueueService,
    machine: &QueueMachine,
    queue: QueueId,
    name: &str,
) -> SubscriptionName {
    let status = machine.subscription_status(queue);
    let shown = status.map(|status| wire_subscription(service, status)).unwrap_or_default();

    SubscriptionName {
        name: name.to_owned(),
        subscription_id: queue.0,
        subscription: shown.subscription.map(|it| Subscription { filter_policy: None, ..it }),
        creator: shown.creator,
        guest_team: shown.guest_team,
    }
}

pub(in crate::service) async fn get_subscription_in(
    leader: ShardLeader<'_>,
    call: GetSubscriptionRequest,
) -> ServiceResult<GetSubscriptionReply> {
    let shard = leader.shard;
    let lookup = shard.read(|view| {
        let topic = view.machine.topic_attributes(view.machine.topic_id(&call.topic)?)?;
        Some((topic.metadata.clone(), find_subscription(view.machine, &call.topic, &call.name)))
    });
    let (of_topic, status) = lookup.await?.ok_or_else(ServiceError::topic_not_found)?;
    let status = status.ok_or(Refusal::SubscriptionMissing)?;

    let own = &status.attributes;
    let delivery_policy = match own.endpoint {
        SubscriptionEndpoint::Http { .. } => {
            DeliveryPolicy::effective(own.strategy, own.metadata.entries(), of_topic.entries())
                .describe()
        }
        SubscriptionEndpoint::Queue(_) => String::new(),
    };

    let size = if call.measure_bytes {
        measure(leader, status.queue).await?
    } else {
        QueueSize::default()
    };
    Ok(GetSubscriptionReply {
        delivery_policy,
        stored_bytes: size.bytes,
        stored_bytes_sampled: size.is_sampled,
        ..wire_subscription(leader.service, status)
    })
}

/// The secret that signs the pushes of a subscription. Each attempt of a call generates a new
/// secret, but only the secret of the first applied attempt is stored. The reply therefore takes it
/// from the state machine. It is empty if the subscription was removed meanwhile, or has a
/// publisher key: the repeat of an old call must not show a secret that the publisher has stored
/// since.
fn stored_secret(
    leader: ShardLeader<'_>,
    find: impl FnOnce(&QueueMachine) -> Option<SubscriptionStatus>,
) -> ServiceResult<String> {
    let ShardLeader { service, shard } = leader;
    let lookup = shard.with_machine(find);
    let status = lookup.map_err(|error| ServiceError::from(error).after_change())?;
    let Some(status) = status else { return Ok(String::new()) };

    match service.node().data_keys.decrypt(&status.attributes.secret) {
        Some(secret) if !has_publisher_key(&secret) => Ok(secret),
        _ => Ok(String::new()),
    }
}

/// Takes the lock under which the subscriptions of a topic are changed. Keep the guard until the
/// change is applied. Returns `None` if this shard has no such topic.
pub(in crate::service) async fn begin_change(
    leader: ShardLeader<'_>,
    topic: &str,
) -> ServiceResult<Option<OwnedRwLockWriteGuard<()>>> {
    let ShardLeader { service, shard } = leader;
    let Some(topic) = shard.with_machine(|machine| machine.topic_id(topic))? else {
        return Ok(None);
    };
    Ok(Some(service.matchers().begin_change(shard.id(), topic).await))
}

/// Checks the fields of a subscription. Refuses: `FieldUnusable`, `EndpointInvalid`.
pub(in crate::service) fn checked_subscription(
    subscription: Option<Subscription>,
) -> ServiceResult<Subscription> {
    let wire = subscription.unwrap_or_default();

    // The getters of protobuf turn an unknown value into the default, so that differs from the raw
    // field.
    if i32::from(wire.strategy()) != wire.strategy {
        return Err(unknown_value("strategy"));
    }
    if i32::from(wire.format()) != wire.format {
        return Err(unknown_value("format"));
    }
    if i32::from(wire.state()) != wire.state {
        return Err(unknown_value("state"));
    }
    if i32::from(wire.filter_scope()) != wire.filter_scope {
        return Err(unknown_value("filter_scope"));
    }

    // A change would take an empty name for an absent endpoint, and keep the old one.
    if matches!(&wire.endpoint, Some(Endpoint::Queue(queue)) if queue.is_empty()) {
        return Err(Refusal::EndpointInvalid.into());
    }

    delivery_policy::of_subscription(&wire.metadata).map_err(invalid_delivery_policy)?;

    if !wire.secret.is_empty() && !is_valid_secret(&wire.secret) {
        let reason = "secret must be whsec_ followed by 24 to 32 bytes in base64";
        return Err(ServiceRefusal::FieldUnusable.because(reason));
    }
    if !wire.publisher_key.is_empty()
        && (!is_valid_publisher_key(&wire.publisher_key) || wire.secret.is_empty())
    {
        let reason = "publisher_key must be 16 to 44 visible ASCII characters, and needs a secret";
        return Err(ServiceRefusal::FieldUnusable.because(reason));
    }
    Ok(wire)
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

/// Hides all of a URL but its host, because the rest may contain a secret.
fn redact_url(subscription: &mut Option<Subscription>) {
    if let Some(Subscription { endpoint: Some(Endpoint::Url(url)), .. }) = subscription {
        *url = format!("{}/***", origin_of(url));
    }
}

fn find_subscription(
    machine: &QueueMachine,
    topic: &str,
    name: &str,
) -> Option<SubscriptionStatus> {
    let queue = machine.subscription_queue(machine.topic_id(topic)?, name)?;
    machine.subscription_status(queue)
}
