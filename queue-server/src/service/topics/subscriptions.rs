//! The calls that add, change, list and remove the subscriptions of a topic. Each subscription is
//! stored as an internal queue.

use crate::service::access::flows::{Rights, needed_for};
use crate::service::leader::leader_call::WithCreator;
use crate::service::parts::matchers::run_on;
use bytes::Bytes;
use subtle::ConstantTimeEq as _;
use tercet_proto::queue::v1::Subscription;
use tercet_proto::queue::v1::subscription::Endpoint;
use tercet_proto::queue::v1::*;
use tercet_queue_core::FilterScope;
use tercet_queue_core::{
    BlockedReason, Command, EncryptedSecret, NameKind, QueueId, QueueMachine, Refusal, Reply,
    SubscriptionChanges, SubscriptionEndpoint, SubscriptionState as State, SubscriptionStatus,
    TopicCommand, is_url, matches_search,
};
use tercet_queue_directory::Permission;
use tercet_replica::RaftGroup;
use tercet_telemetry::AuditKind;
use tokio::sync::OwnedRwLockWriteGuard;

use crate::push::{
    bind_secret, generate_secret, is_valid_publisher_key, is_valid_secret, split_secret,
};
use crate::service::convert::{self, ReplacedFields};
use crate::service::ensure_honoured;
use crate::service::error::{ServiceError, ServiceRefusal, ServiceResult};
use crate::service::leader::forwarding::at_leader;
use crate::service::leader::shard_leader::ShardLeader;
use crate::service::leader::shard_leader::request_id;
use crate::service::queues::admin::{address_of, check_takes_dead_letters};
use crate::service::queues::inspection::{QueueSize, measure};
use crate::service::queues::lists::{page, page_limit};
use crate::service::state::QueueService;
use crate::service::topics::admin::change_topic;
use crate::service::topics::admin::{invalid_delivery_policy, unify_topic_not_found};
use crate::service::{AuditEntry, Caller, RequiredPermission};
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

/// Adds a subscription, which receives the messages published from now on.
pub(in crate::service) async fn subscribe_in(
    leader: ShardLeader<'_>,
    WithCreator { call, creator }: WithCreator<SubscribeRequest>,
) -> ServiceResult<SubscribeReply> {
    let ShardLeader { service, shard } = leader;
    let request = request_id(call.request, shard.id())?;
    let mut requested = checked_subscription(call.subscription)?;
    let [endpoint, dead_letters] = convert::target_queues(&requested);
    let queues = [address_of(service, endpoint).await?, address_of(service, dead_letters).await?];
    check_takes_dead_letters(service, dead_letters).await?;
    let secret = match requested.secret.as_str() {
        "" => generate_secret(),
        given => bind_secret(given, &requested.publisher_key),
    };
    let secret = service.node().data_keys.sealer().await?.encrypt(&secret);
    let sealed_url = seal_url(service, &call.topic, &mut requested).await?;
    let mut attributes = convert::subscription_attributes(requested, queues, secret)?;
    attributes.sealed_url = sealed_url.unwrap_or_default();
    attributes.creator = creator;
    check_policy(service, &call.topic, attributes.filter_scope, &attributes.filter_policy).await?;
    let _changing = begin_change(leader, &call.topic).await?;
    let (topic, name) = (call.topic.clone(), call.name.clone());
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

pub(in crate::service) async fn set_subscription_in(
    leader: ShardLeader<'_>,
    WithCreator { call, creator }: WithCreator<SetSubscriptionRequest>,
) -> ServiceResult<SetSubscriptionReply> {
    let ShardLeader { service, shard } = leader;
    let mut requested = checked_subscription(call.subscription)?;
    ensure_honoured(call.set_filters || requested.filters.is_empty(), "filters needs set_filters")?;
    ensure_honoured(
        call.set_dead_letter_queue || requested.dead_letter_queue.is_empty(),
        "dead_letter_queue needs set_dead_letter_queue",
    )?;
    let [endpoint, dead_letters] = convert::target_queues(&requested);
    let queues = [address_of(service, endpoint).await?, address_of(service, dead_letters).await?];
    check_takes_dead_letters(service, dead_letters).await?;
    ensure_honoured(
        !call.renew_secret || requested.secret.is_empty(),
        "renew_secret generates a secret, so none may be given",
    )?;
    let sealer = service.node().data_keys.sealer().await?;
    let mut secret = None;
    if call.renew_secret || !requested.secret.is_empty() {
        let current = shard.read(|view| find_subscription(view.machine, &call.topic, &call.name));
        let current = current.await?.map(|status| status.attributes.secret);
        let current = current.and_then(|secret| service.node().data_keys.decrypt(&secret));
        let is_bound = current.as_ref().is_some_and(|it| !split_secret(it).1.is_empty());
        ensure_honoured(
            !is_bound || !requested.publisher_key.is_empty(),
            "the secret of this subscription belongs to its publisher, who has to change it",
        )?;
        let new = match call.renew_secret {
            true => generate_secret(),
            false => bind_secret(&requested.secret, &requested.publisher_key),
        };
        // Storing the current secret again would displace the previous one.
        secret = Some(new).filter(|new| Some(new) != current.as_ref());
    }
    let replaced = ReplacedFields {
        filters: call.set_filters,
        dead_letter: call.set_dead_letter_queue,
        secret: secret.map(|secret| sealer.encrypt(&secret)),
        remove_metadata: call.remove_metadata,
    };
    let sealed_url = seal_url(service, &call.topic, &mut requested).await?;
    let mut changes = convert::subscription_changes(requested, queues, replaced);
    changes.sealed_url = sealed_url;
    let _changing = begin_change(leader, &call.topic).await?;
    if let Some(current) = check_owner(leader, &call.topic, &call.name, &creator).await? {
        changes.creator = creator_after(service, &current, &changes, creator)?;
    }
    if changes.filter_policy.is_some() || changes.filter_scope.is_some() {
        // The command has both, so that the stored policy is always one that was checked.
        let current = shard.read(|view| find_subscription(view.machine, &call.topic, &call.name));
        let current =
            current.await?.map(|it| (it.attributes.filter_scope, it.attributes.filter_policy));
        let (scope, policy) = current.unwrap_or((FilterScope::Body, String::new()));
        let scope = *changes.filter_scope.get_or_insert(scope);
        let policy = changes.filter_policy.get_or_insert(policy);
        check_policy(service, &call.topic, scope, policy).await?;
    }
    let (topic, name) = (call.topic.clone(), call.name.clone());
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

pub(in crate::service) async fn unsubscribe_in(
    leader: ShardLeader<'_>,
    WithCreator { call, creator }: WithCreator<UnsubscribeRequest>,
) -> ServiceResult<UnsubscribeReply> {
    let _changing = begin_change(leader, &call.topic).await?;
    let current = check_owner(leader, &call.topic, &call.name, &creator).await?;
    let rights = Rights::of(leader.service.node());
    let command = match current {
        // Nobody could let its messages go on afterwards.
        Some(status) if rights.is_revoked(&status.attributes.flow(&call.topic, &call.name))? => {
            TopicCommand::DropSubscription { queue: status.queue }
        }
        _ => TopicCommand::Unsubscribe { topic: call.topic, name: call.name },
    };
    change_topic(leader, call.request, command).await?;
    Ok(UnsubscribeReply {})
}

/// Returns the subscription, if it exists. Only the manager of its topic and its own creator may change it.
/// Once that has lost its permission, so may whoever could subscribe the same queue.
///
/// Refuses: `PermissionDenied`.
async fn check_owner(
    ShardLeader { service, shard }: ShardLeader<'_>,
    topic: &str,
    name: &str,
    caller: &str,
) -> ServiceResult<Option<SubscriptionStatus>> {
    let found = shard.read(|view| find_subscription(view.machine, topic, name)).await?;
    let Some(status) = found else { return Ok(None) };
    let (rights, flow) = (Rights::of(service.node()), status.attributes.flow(topic, name));
    let is_orphan = || flow.endpoint.is_some() && !rights.allow_flow(&flow);
    if rights.owns(caller, flow.creator)
        || rights.allow_caller(caller, &RequiredPermission::one(Permission::Manage, topic))
        || (is_orphan() && rights.allow_caller(caller, &needed_for(&flow)))
    {
        return Ok(Some(status));
    }
    Err(ServiceRefusal::PermissionDenied.because(format!(
        "another key pair or role has made this subscription, so the call needs the manage permission on \"{topic}\""
    )))
}

/// The new creator of a subscription, if it changes: whoever gives it a new target, or changes it while it is
/// suspended, takes it over. Refuses: `PermissionDenied` if a new target would leave it suspended.
fn creator_after(
    service: &QueueService,
    current: &SubscriptionStatus,
    changes: &SubscriptionChanges,
    caller: String,
) -> ServiceResult<Option<String>> {
    let rights = Rights::of(service.node());
    let changed = current.attributes.changed(changes.clone());
    let flow = changed.flow(&current.topic_name, &current.name);
    let has_new_target = changes.endpoint.is_some() || matches!(changes.dead_letter, Some(Some(_)));
    if !has_new_target && !rights.is_revoked(&flow)? {
        return Ok(None);
    }
    if rights.allow_caller(&caller, &needed_for(&flow)) {
        return Ok(Some(caller));
    }
    let text = "a new target needs the send permission on each queue of the subscription";
    if has_new_target { Err(ServiceRefusal::PermissionDenied.because(text)) } else { Ok(None) }
}

/// Confirms or cancels a subscription for its subscriber. Returns the ARN of the topic, which may
/// be empty. Refuses: `LinkInvalid`, also if the topic does not exist.
pub(crate) async fn answer_subscriber(
    service: &QueueService,
    caller: &Caller,
    call: SubscriberRequest,
) -> ServiceResult<String> {
    // Anybody can call this, so an unknown name must cost no round trip.
    service
        .router()
        .resolve_locally(NameKind::Topic, &call.topic)?
        .ok_or(ServiceRefusal::LinkInvalid)?;
    let action = if call.cancels { "CancelSubscription" } else { "ConfirmSubscription" };
    let subject = format!("{} of {}", call.name, call.topic);
    let answer = at_leader(service, call).await;
    if answer.is_ok() {
        AuditEntry::new(caller, action, &subject, AuditKind::Change).finish(None);
    }
    answer.map_err(
        |error| if error.is_missing() { ServiceRefusal::LinkInvalid.into() } else { error },
    )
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
    let state = if cancels { State::Cancelled } else { State::Confirmed };
    let is_right = |secret: String| {
        links::token(&name, &secret, cancels).as_bytes().ct_eq(token.as_bytes()).into()
    };
    // A subscription that an operator has named stays until an operator removes it.
    let may_cancel = sns::is_random_uuid(&name) && !is_protected && current.state != State::Pending;
    let is_entitled = service.node().data_keys.decrypt(&current.secret).is_some_and(is_right)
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
        let changes = SubscriptionChanges { state: Some(state), metadata, ..Default::default() };
        let _changing = begin_change(leader, &topic).await?;
        let notice = notice(shard, &topic, &name, state)?;
        let command = TopicCommand::SetSubscription { topic, name, changes, notice };
        change_topic(leader, None, command).await?;
    }
    Ok(arn)
}

/// Returns the sealed URL of a subscription, if it has one, and leaves in its place what may be stored in
/// clear: the host, and a hash by which the state machine tells two URLs apart.
///
/// Refuses: `EndpointInvalid`, `PermissionDenied`.
async fn seal_url(
    service: &QueueService,
    topic: &str,
    subscription: &mut Subscription,
) -> ServiceResult<Option<EncryptedSecret>> {
    let Some(Endpoint::Url(url)) = &mut subscription.endpoint else { return Ok(None) };
    if !is_url(url) {
        return Err(Refusal::EndpointInvalid.into());
    }
    if !service.node().quotas.push_destinations(topic).may_allow(url) {
        return Err(ServiceRefusal::PermissionDenied.because(format!(
            "the quota of {topic} allows no pushes to {}; see: tercet quota list",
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
    let flow = status.attributes.flow(&status.topic_name, &status.name);
    let suspended = !Rights::of(service.node()).allow_flow(&flow);
    let mut reply = GetSubscriptionReply { suspended, ..convert::subscription(status) };
    if suspended {
        reply.blocked = BlockedReason::RightEnded.to_string();
    }
    reply
}

pub(in crate::service) async fn list_subscriptions(
    service: &QueueService,
    call: ListSubscriptionsRequest,
    caller: &Caller,
) -> ServiceResult<ListSubscriptionsReply> {
    let is_manager = caller.may(Permission::Manage, &call.topic);
    let mut reply = at_leader(service, call).await?;
    let rights = Rights::of(service.node());
    let of_others = reply
        .subscriptions
        .iter_mut()
        .filter(|it| !is_manager && !rights.owns(caller.name(), &it.creator));
    of_others.filter_map(|entry| entry.subscription.as_mut()).for_each(redact_url);
    Ok(reply)
}

pub(in crate::service) async fn get_subscription(
    service: &QueueService,
    call: GetSubscriptionRequest,
    caller: &Caller,
) -> ServiceResult<GetSubscriptionReply> {
    let is_manager = caller.may(Permission::Manage, &call.topic);
    let mut reply = at_leader(service, call).await?;
    if !is_manager && !Rights::of(service.node()).owns(caller.name(), &reply.creator) {
        reply.subscription.iter_mut().for_each(redact_url);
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
        let entry = |(queue, name): (QueueId, &str)| {
            let status = view.machine.subscription_status(queue);
            let shown = status.map(|it| wire_subscription(leader.service, it)).unwrap_or_default();
            SubscriptionName {
                name: name.to_owned(),
                subscription_id: queue.0,
                subscription: shown
                    .subscription
                    .map(|it| Subscription { filter_policy: None, ..it }),
                creator: shown.creator,
            }
        };
        Some(matching.map(entry).collect::<Vec<_>>())
    });
    let names = lookup.await?.ok_or_else(ServiceError::topic_not_found)?;
    let total = u32::try_from(names.len()).unwrap_or(u32::MAX);
    let (subscriptions, next) = page(names, |entry| &entry.name, (&call.after, limit));
    Ok(ListSubscriptionsReply { total, subscriptions, next })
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
/// from the state machine. It is empty if the subscription was removed meanwhile, or has a publisher
/// key: the repeat of an old call must not show a secret that the publisher has stored since.
fn stored_secret(
    leader: ShardLeader<'_>,
    find: impl FnOnce(&QueueMachine) -> Option<SubscriptionStatus>,
) -> ServiceResult<String> {
    let ShardLeader { service, shard } = leader;
    let lookup = shard.with_machine(find);
    let status = lookup.map_err(|error| ServiceError::from(error).after_change())?;
    Ok(status
        .and_then(|status| service.node().data_keys.decrypt(&status.attributes.secret))
        .filter(|stored| split_secret(stored).1.is_empty())
        .unwrap_or_default())
}

/// Waits until the subscriptions of a topic may change. Keep the result until they have.
pub(super) async fn begin_change(
    leader: ShardLeader<'_>,
    topic: &str,
) -> ServiceResult<Option<OwnedRwLockWriteGuard<()>>> {
    let ShardLeader { service, shard } = leader;
    let Some(topic) = shard.with_machine(|machine| machine.topic_id(topic))? else {
        return Ok(None);
    };
    Ok(Some(service.matchers().begin_change(shard.id(), topic).await))
}

/// The state machine stores a policy without reading it. Refuses: `FilterPolicyInvalid`.
async fn check_policy(
    service: &QueueService,
    topic: &str,
    scope: FilterScope,
    policy: &str,
) -> ServiceResult<()> {
    if policy.is_empty() {
        return Ok(());
    }
    let node = service.node();
    let policy = policy.to_owned();
    let party = node.quotas.party_of(topic);
    let checked = run_on(&node.pool, &party, move || scope.check_policy(&policy)).await?;
    checked.map_err(|reason| ServiceError::Refused {
        number: Refusal::FilterPolicyInvalid.number(),
        text: format!("{}: {reason}", Refusal::FilterPolicyInvalid),
    })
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
    delivery_policy::of_subscription(&wire.metadata).map_err(invalid_delivery_policy)?;
    ensure_honoured(
        wire.secret.is_empty() || is_valid_secret(&wire.secret),
        "secret must be whsec_ followed by 24 to 32 bytes in base64",
    )?;
    ensure_honoured(
        wire.publisher_key.is_empty()
            || (is_valid_publisher_key(&wire.publisher_key) && !wire.secret.is_empty()),
        "publisher_key must be 16 to 44 visible ASCII characters, and needs a secret",
    )?;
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

/// The scheme and the host of a URL. Its other parts often hold a token.
pub(in crate::service) fn origin_of(url: &str) -> String {
    let scheme = if url.starts_with("https:") { "https" } else { "http" };
    let uri = url.parse::<http::Uri>().unwrap_or_default();
    format!("{scheme}://{}", uri.host().unwrap_or("***"))
}

fn redact_url(subscription: &mut Subscription) {
    if let Some(Endpoint::Url(url)) = &mut subscription.endpoint {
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
