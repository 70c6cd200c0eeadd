//! Refuses a subscription that is too costly when it is made or changed, so that no publish fails
//! because of it later.
//!
//! A *guest* is a subscriber that does not manage the topic.

use std::fmt::Display;

use tercet_queue_core::limits::{GUEST_SHARES, MAX_GUEST_COMPARISONS, MAX_GUEST_SUBSCRIPTIONS};
use tercet_queue_core::{Refusal, SubscriptionAttributes};

use crate::service::access::author::Author;
use crate::service::error::{ServiceError, ServiceResult};
use crate::service::leader::shard_leader::ShardLeader;
use crate::service::parts::matchers::run_on;
use crate::service::state::QueueService;

/// Checks a filter policy, and returns the number of its comparisons. The leader does this, because
/// the state machine stores a policy without reading it. Refuses: `FilterPolicyInvalid`.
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
    let checked = run_on(&node.pool, &party, move || scope.check_policy(&policy)).await?;
    checked.map_err(invalid_policy)
}

/// Checks that a guest, and all guests together, stay within their limits if the subscription
/// `name` has this many `comparisons`.
///
/// Refuses: `TooManySubscriptions`, `FilterPolicyInvalid`.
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

    let mut own = Vec::new();
    let mut all = Vec::new();
    shard.with_machine(|machine| {
        let names =
            machine.topic_id(topic).into_iter().flat_map(|id| machine.subscription_names(id));
        for (queue, _) in names.filter(|(_, other)| *other != name) {
            let Some(other) = machine.subscription_attributes(queue) else { continue };
            let Some(its_team) = &other.guest_team else { continue };
            if author.has_made(&other.creator.credential, its_team, &teams) {
                own.push(other.clone());
            }
            all.push(other.clone());
        }
    })?;

    run_on(&node.pool, &node.quotas.party_of(&team), move || {
        check_shares(&own, comparisons, 1, "a team that does not manage a topic")?;
        check_shares(&all, comparisons, GUEST_SHARES, "all teams that do not manage a topic")
    })
    .await?
}

/// Checks that `who` may have one more subscription besides the `others`.
fn check_shares(
    others: &[SubscriptionAttributes],
    comparisons: usize,
    shares: usize,
    who: &str,
) -> ServiceResult<()> {
    let max_subscriptions = shares * MAX_GUEST_SUBSCRIPTIONS;
    if others.len() >= max_subscriptions {
        let text = format!(
            "{who} may have {max_subscriptions} subscriptions of it; its owner can make more"
        );
        return Err(ServiceError::Refused { number: Refusal::TooManySubscriptions.number(), text });
    }
    if comparisons == 0 {
        return Ok(());
    }

    let counts =
        others.iter().filter_map(|it| it.filter_scope.check_policy(&it.filter_policy).ok());
    let total = comparisons + counts.sum::<usize>();
    let max_total = shares * MAX_GUEST_COMPARISONS;
    if total > max_total {
        return Err(invalid_policy(format!(
            "the policies of {who} would have {total} patterns together, and may have {max_total}; all exact \
             values of a key count as one"
        )));
    }
    Ok(())
}

pub(in crate::service) fn invalid_policy(reason: impl Display) -> ServiceError {
    let refusal = Refusal::FilterPolicyInvalid;
    ServiceError::Refused { number: refusal.number(), text: format!("{refusal}: {reason}") }
}
