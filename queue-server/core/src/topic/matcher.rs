//! Finds the subscriptions that messages match. Only the leader does that, outside the state
//! machine, and puts the result into the command. So a costly filter delays no replica, and no
//! restart.
//!
//! ```text
//!  Topics ──copy──> TopicFilters ──compile──> TopicMatcher ──messages──> Matches
//! ```

use std::collections::BTreeMap;

use crate::commands::topic_command::{Matches, Publication, Recipients};
use crate::limits::MAX_GUEST_FILTER_STEPS;
use crate::model::filter::keys::FilterKind;
use crate::model::filter::policy::FilterScope;
use crate::model::filter::{Filter, FilterBudget, FilterInput};
use crate::model::ids::{QueueId, TopicId};
use crate::model::topic::Topic;
use crate::topic::state::Topics;

/// A copy of the filters of a topic's confirmed subscriptions.
#[derive(Clone, Debug)]
pub struct TopicFilters {
    revision: u64,
    kind: FilterKind,
    subscriptions: Vec<SubscriptionFilter>,
}

#[derive(Clone, Debug)]
struct SubscriptionFilter {
    queue: QueueId,
    protocol: &'static str,
    /// Tags or binding keys.
    keys: Vec<String>,
    scope: FilterScope,
    policy: String,
    is_of_guest: bool,
}

/// The compiled filters of one revision of a topic.
#[derive(Clone, Debug)]
pub struct TopicMatcher {
    revision: u64,
    subscriptions: Vec<CompiledFilter>,
}

#[derive(Clone, Debug)]
struct CompiledFilter {
    queue: QueueId,
    protocol: &'static str,
    filter: Filter,
    is_of_guest: bool,
}

impl Topics {
    /// The filters of a topic, or `None` if it does not exist.
    pub(crate) fn filters(&self, topic: TopicId) -> Option<TopicFilters> {
        let Topic { definition, subscriptions } = self.by_id.get(&topic)?;
        let subscriptions = subscriptions.values().filter_map(|queue| {
            let subscription = self.subscriptions.get(queue).filter(|it| it.is_confirmed())?;
            let attributes = &subscription.attributes;
            Some(SubscriptionFilter {
                queue: *queue,
                protocol: attributes.endpoint.protocol(),
                keys: attributes.filters.clone(),
                scope: attributes.filter_scope,
                policy: attributes.filter_policy.clone(),
                is_of_guest: attributes.guest_team.is_some(),
            })
        });

        Some(TopicFilters {
            revision: definition.revision,
            kind: definition.attributes.filter,
            subscriptions: subscriptions.collect(),
        })
    }
}

impl TopicFilters {
    /// The size of all filter policies. The time for [`Self::compile`] is proportional to it.
    #[must_use]
    pub fn policy_bytes(&self) -> usize {
        self.subscriptions.iter().map(|it| it.policy.len()).sum()
    }

    /// Compiles the filters. The leader stores no invalid policy; one would match nothing.
    #[must_use]
    pub fn compile(self) -> TopicMatcher {
        let compiled = self.subscriptions.into_iter().filter_map(|it| {
            let policy = it.scope.compile(&it.policy).ok()?;
            let filter = Filter::All(vec![self.kind.compile(&it.keys), policy]);
            Some(CompiledFilter {
                queue: it.queue,
                protocol: it.protocol,
                filter,
                is_of_guest: it.is_of_guest,
            })
        });
        TopicMatcher { revision: self.revision, subscriptions: compiled.collect() }
    }
}

impl TopicMatcher {
    /// See [`crate::QueueMachine::topic_revision`].
    #[must_use]
    pub const fn revision(&self) -> u64 {
        self.revision
    }

    /// Matches messages, unless that takes more than `max_steps`. A step visits one value, or reads
    /// [`crate::limits::FILTER_BYTES_PER_STEP`] of it.
    #[must_use]
    pub fn find_matches(&self, messages: &[Publication], max_steps: usize) -> Matches {
        self.find_within(messages, &FilterBudget::new(max_steps), &BTreeMap::new())
    }

    /// As [`Self::find_matches`], but guests can neither delay a publish nor make it fail. Their
    /// filters have equal shares of [`MAX_GUEST_FILTER_STEPS`]. One that needs more gets the
    /// message, so that none is lost.
    #[must_use]
    pub fn find_matches_with_own_steps(
        &self,
        messages: &[Publication],
        max_steps: usize,
    ) -> Matches {
        let share = MAX_GUEST_FILTER_STEPS.checked_div(self.guests().count()).unwrap_or(0);
        let of_guests = self.guests().map(|it| (it.queue, FilterBudget::new(share))).collect();
        self.find_within(messages, &FilterBudget::new(max_steps), &of_guests)
    }

    /// Whether a guest has a filter.
    #[must_use]
    pub fn has_guests(&self) -> bool {
        self.guests().any(|it| it.filter.comparisons() > 0)
    }

    fn guests(&self) -> impl Iterator<Item = &CompiledFilter> {
        self.subscriptions.iter().filter(|it| it.is_of_guest)
    }

    fn find_within(
        &self,
        messages: &[Publication],
        budget: &FilterBudget,
        of_guests: &BTreeMap<QueueId, FilterBudget>,
    ) -> Matches {
        let mut recipients: Vec<_> =
            messages.iter().map(|it| self.recipients(it, budget, of_guests)).collect();
        if budget.is_exceeded() {
            recipients.clear();
        }

        Matches { revision: self.revision, recipients, is_too_costly: budget.is_exceeded() }
    }

    fn recipients(
        &self,
        message: &Publication,
        budget: &FilterBudget,
        of_guests: &BTreeMap<QueueId, FilterBudget>,
    ) -> Recipients {
        let Publication { tags, routing_key, attribute_bytes, .. } = message;
        // Each body is parsed once.
        let mut inputs: BTreeMap<Option<&str>, FilterInput> = BTreeMap::new();
        let mut queues = Vec::new();
        for CompiledFilter { queue, protocol, filter, .. } in &self.subscriptions {
            let has_own_body = message.protocol_bodies.contains_key(*protocol);
            let body_key = if has_own_body { Some(*protocol) } else { None };
            let input = inputs.entry(body_key).or_insert_with(|| {
                FilterInput::new(
                    tags,
                    routing_key,
                    message.body_for(protocol),
                    *attribute_bytes,
                    budget,
                )
            });

            let share = of_guests.get(queue);
            if filter.matches(input, share.unwrap_or(budget))
                || share.is_some_and(FilterBudget::is_exceeded)
            {
                queues.push(*queue);
            }
        }
        Recipients { queues }
    }
}
