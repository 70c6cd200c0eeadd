//! Refuses a subscription that is too costly when it is made or changed, so that no publish fails because of it.

use tercet_queue_core::limits::{MAX_GUEST_COMPARISONS, MAX_GUEST_SUBSCRIPTIONS};
use tercet_queue_core::{Refusal, SubscriptionAttributes};

use crate::service::access::author::Author;
use crate::service::error::{ServiceError, ServiceResult};
use crate::service::leader::shard_leader::ShardLeader;
use crate::service::parts::matchers::run_on;
use crate::service::state::QueueService;

/// Returns the comparisons of a policy. The state machine stores it without reading it. Refuses:
/// `FilterPolicyInvalid`.
pub(super) async fn check_policy(
    service: &QueueService,
    topic: &str,
    subscription: &SubscriptionAttributes,
) -> ServiceResult<usize> {
    if subscription.filter_policy.is_empty() {
        return Ok(0);
    }

    let node = service.node();
    let party = node.quotas.party_of(subscription.subscriber(topic));
    let scope = subscription.filter_scope;
    let policy = subscription.filter_policy.clone();
    run_on(&node.pool, &party, move || scope.check_policy(&policy))
        .await?
        .map_err(|reason| invalid(&reason))
}

/// Checks that a guest stays within its limits if its subscription `name` has so many comparisons. Refuses:
/// `TooManySubscriptions`, `FilterPolicyInvalid`.
pub(super) async fn check_guest_share(
    ShardLeader { service, shard }: ShardLeader<'_>,
    author: &Author,
    topic: &str,
    name: &str,
    comparisons: usize,
) -> ServiceResult<()> {
    let Some(team) = author.guest_team(topic) else { return Ok(()) };
    let node = service.node();
    let teams = node.quotas.teams();

    let policies: Vec<_> = shard.with_machine(|machine| {
        let all = machine.topic_id(topic).into_iter().flat_map(|id| machine.subscription_names(id));
        let others = all
            .filter(|(_, other)| *other != name)
            .filter_map(|(queue, _)| machine.subscription_attributes(queue));
        let own = others.filter(|it| {
            it.guest_team
                .as_ref()
                .is_some_and(|team| author.has_made(&it.creator.credential, team, &teams))
        });
        own.map(|it| (it.filter_scope, it.filter_policy.clone())).collect()
    })?;
    if policies.len() >= MAX_GUEST_SUBSCRIPTIONS {
        let text = format!(
            "a team that does not manage a topic may have {MAX_GUEST_SUBSCRIPTIONS} subscriptions of it"
        );
        return Err(ServiceError::Refused { number: Refusal::TooManySubscriptions.number(), text });
    }
    if comparisons == 0 {
        return Ok(());
    }

    let party = node.quotas.party_of(&team);
    let counted = run_on(&node.pool, &party, move || {
        policies.iter().filter_map(|(scope, policy)| scope.check_policy(policy).ok()).sum::<usize>()
    });

    let total = comparisons + counted.await?;
    if total > MAX_GUEST_COMPARISONS {
        return Err(invalid(&format!(
            "your team's policies on this topic would have {total} patterns together, and may have \
             {MAX_GUEST_COMPARISONS}; all exact values of a key count as one"
        )));
    }
    Ok(())
}

fn invalid(reason: &str) -> ServiceError {
    let refusal = Refusal::FilterPolicyInvalid;
    ServiceError::Refused { number: refusal.number(), text: format!("{refusal}: {reason}") }
}
