//! The changes that turn the definitions of a server into those of a file, in an order in which each
//! finds the queues that it names.

use std::collections::{BTreeMap, BTreeSet};

use serde::Serialize;
use toml::Table;

use super::file::{
    Definitions, Metadata, QueueDefinition, SubscriptionDefinition, TopicDefinition,
};

/// A definition before and after a change. One that is created has none before.
#[derive(Debug)]
pub(super) struct Transition<T> {
    pub(super) before: Option<T>,
    pub(super) after: Option<T>,
}

/// A change of one queue, topic or subscription.
#[derive(Debug)]
pub(super) enum Change {
    Queue(String, Transition<QueueDefinition>),
    Topic(String, Transition<TopicDefinition>),
    Subscription { topic: String, name: String, transition: Transition<SubscriptionDefinition> },
}

/// A setting with its old and its new value.
pub(super) type Difference = (String, Option<toml::Value>, Option<toml::Value>);

impl<T: Serialize> Transition<T> {
    const fn new(before: Option<T>, after: Option<T>) -> Self {
        Self { before, after }
    }

    const fn verb(&self) -> &'static str {
        match (&self.before, &self.after) {
            (None, _) => "create",
            (_, None) => "delete",
            _ => "update",
        }
    }

    /// A creation is compared with the `defaults`.
    fn differences(&self, defaults: &T) -> Vec<Difference> {
        let Some(after) = &self.after else { return Vec::new() };
        let (before, after) =
            (flat_settings(self.before.as_ref().unwrap_or(defaults)), flat_settings(after));
        let names: BTreeSet<&String> = before.keys().chain(after.keys()).collect();
        let changed = names.into_iter().filter(|name| before.get(*name) != after.get(*name));
        let old = |name: &String| before.get(name).filter(|_| self.before.is_some()).cloned();
        changed.map(|name| (name.clone(), old(name), after.get(name).cloned())).collect()
    }
}

impl Change {
    /// `create`, `update` or `delete`.
    pub(super) const fn verb(&self) -> &'static str {
        match self {
            Self::Queue(_, transition) => transition.verb(),
            Self::Topic(_, transition) => transition.verb(),
            Self::Subscription { transition, .. } => transition.verb(),
        }
    }

    pub(super) fn subject(&self) -> String {
        match self {
            Self::Queue(name, _) => format!("queue {name}"),
            Self::Topic(name, _) => format!("topic {name}"),
            Self::Subscription { topic, name, .. } => {
                format!("subscription {name} of topic {topic}")
            }
        }
    }

    pub(super) fn differences(&self) -> Vec<Difference> {
        match self {
            Self::Queue(name, transition) => {
                transition.differences(&QueueDefinition::default().completed(name))
            }
            Self::Topic(_, transition) => transition.differences(&TopicDefinition::default()),
            Self::Subscription { transition, .. } => {
                let format =
                    transition.after.as_ref().map(|after| after.format).unwrap_or_default();
                transition.differences(&SubscriptionDefinition::defaults_for(format))
            }
        }
    }
}

pub(super) fn settings(definition: &impl Serialize) -> Table {
    Table::try_from(definition).expect("a definition is a table")
}

/// The settings, with those of an inner table as `table.key`.
fn flat_settings(definition: &impl Serialize) -> Table {
    let flatten = |(name, value)| match value {
        toml::Value::Table(inner) => {
            inner.into_iter().map(|(key, value)| (format!("{name}.{key}"), value)).collect()
        }
        value => vec![(name, value)],
    };
    settings(definition).into_iter().flat_map(flatten).collect()
}

/// The changes. Without `prunes`, nothing is deleted. Fails with the reason if the file contradicts
/// itself, or needs a change that the server cannot make.
pub(super) fn plan(
    mut current: Definitions,
    wanted: Definitions,
    prunes: bool,
) -> Result<Vec<Change>, String> {
    let kept = current.queues.keys().filter(|_| !prunes);
    let queues: BTreeSet<String> = wanted.queues.keys().chain(kept).cloned().collect();
    let check_queue = |subject: &str, queue: &Option<String>| match queue {
        Some(queue) if !queues.contains(queue) => {
            Err(format!("{subject} needs the queue {queue}; add [queues.{queue:?}]"))
        }
        _ => Ok(()),
    };
    for (name, queue) in &wanted.queues {
        check_queue(&format!("queue {name}"), &queue.dead_letter_queue)?;
    }
    let mut changes = plan_queues(&mut current.queues, &wanted.queues)?;
    for (topic, mut after) in wanted.topics {
        let mut before = current.topics.remove(&topic);
        let mut present = before
            .as_mut()
            .map(|before| std::mem::take(&mut before.subscriptions))
            .unwrap_or_default();
        if let Some(before) = &before {
            if before.routing != after.routing {
                return Err(format!(
                    "routing of topic {topic} cannot be changed; delete the topic first"
                ));
            }
            after.arn = after.arn.or(before.arn.clone());
            keep_metadata(&before.metadata, &mut after.metadata);
        }
        let subscriptions = std::mem::take(&mut after.subscriptions);
        changes.push(Change::Topic(topic.clone(), Transition::new(before, Some(after))));
        for (name, after) in &subscriptions {
            let subject = format!("subscription {name} of topic {topic}");
            if after.queue.is_some() == after.url.is_some() {
                return Err(format!("{subject} needs either a queue or a url"));
            }
            check_queue(&subject, &after.queue)
                .and(check_queue(&subject, &after.dead_letter_queue))?;
            // A subscription that a program has made through SNS has a random name.
            let twin = present.iter().find(|(other, before)| {
                !subscriptions.contains_key(*other) && before.is_twin_of(after)
            });
            let name = twin
                .filter(|_| !present.contains_key(name))
                .map_or(name, |(other, _)| other)
                .clone();
            let (before, mut after) = (present.remove(&name), after.clone().completed());
            before.iter().for_each(|before| keep_metadata(&before.metadata, &mut after.metadata));
            changes.push(Change::Subscription {
                topic: topic.clone(),
                name,
                transition: Transition::new(before, Some(after)),
            });
        }
        changes.extend(deletions(&topic, present));
    }
    for (name, mut topic) in current.topics {
        changes.extend(deletions(&name, std::mem::take(&mut topic.subscriptions)));
        changes.push(Change::Topic(name, Transition::new(Some(topic), None)));
    }
    changes.extend(
        current
            .queues
            .into_iter()
            .map(|(name, queue)| Change::Queue(name, Transition::new(Some(queue), None))),
    );
    changes.retain(|change| match change.verb() {
        "delete" => prunes,
        "update" => !change.differences().is_empty(),
        _ => true,
    });
    Ok(changes)
}

/// Takes the wanted queues out of `current`.
fn plan_queues(
    current: &mut BTreeMap<String, QueueDefinition>,
    wanted: &BTreeMap<String, QueueDefinition>,
) -> Result<Vec<Change>, String> {
    let mut existing: BTreeSet<String> = current.keys().cloned().collect();
    let depth = |name: &String| {
        std::iter::successors(Some(name), |name| wanted.get(*name)?.dead_letter_queue.as_ref())
            .take(wanted.len())
            .count()
    };
    let mut names: Vec<&String> = wanted.keys().collect();
    names.sort_by_cached_key(|name| depth(name));
    let (mut changes, mut later) = (Vec::new(), Vec::new());
    for name in names {
        let (before, mut after) = (current.remove(name), wanted[name].clone().completed(name));
        if after.dead_letter_queue.is_some() != after.dead_letter_after.is_some() {
            return Err(format!("queue {name} needs both dead-letter-queue and dead-letter-after"));
        }
        if after.content_dedup && !name.ends_with(".fifo") {
            return Err(format!("queue {name} has content-dedup, so its name must end with .fifo"));
        }
        if before.as_ref().is_some_and(|before| before.partitions > after.partitions) {
            return Err(format!(
                "queue {name} has more than {} partitions, and cannot lose any",
                after.partitions
            ));
        }
        before.iter().for_each(|before| keep_metadata(&before.metadata, &mut after.metadata));
        // Queues that are each other's dead-letter queues get the last policy afterwards.
        if after.dead_letter_queue.as_ref().is_some_and(|queue| !existing.contains(queue)) {
            let complete = after.clone();
            (after.dead_letter_queue, after.dead_letter_after) = (None, None);
            later.push(Change::Queue(
                name.clone(),
                Transition::new(Some(after.clone()), Some(complete)),
            ));
        }
        existing.insert(name.clone());
        changes.push(Change::Queue(name.clone(), Transition::new(before, Some(after))));
    }
    changes.append(&mut later);
    Ok(changes)
}

/// Programs store metadata, too, so a key stays unless the file has it.
fn keep_metadata(before: &Metadata, after: &mut Metadata) {
    *after = before.clone().into_iter().chain(std::mem::take(after)).collect();
}

fn deletions(
    topic: &str,
    subscriptions: BTreeMap<String, SubscriptionDefinition>,
) -> impl Iterator<Item = Change> {
    subscriptions.into_iter().map(|(name, before)| Change::Subscription {
        topic: topic.to_owned(),
        name,
        transition: Transition::new(Some(before), None),
    })
}

#[cfg(test)]
mod tests {
    use super::*;

    /// The changes, each with the names of its settings.
    fn changes(current: &str, wanted: &str, prunes: bool) -> Result<String, String> {
        let parse = |text| toml::from_str::<Definitions>(text).map_err(|error| error.to_string());
        let mut current = parse(current)?;
        current.queues.iter_mut().for_each(|(name, queue)| *queue = queue.clone().completed(name));
        let subscriptions =
            current.topics.values_mut().flat_map(|topic| topic.subscriptions.values_mut());
        subscriptions.for_each(|subscription| *subscription = subscription.clone().completed());
        let describe = |change: &Change| {
            let names: String =
                change.differences().iter().map(|(name, ..)| format!(" +{name}")).collect();
            format!("{} {}{names}", change.verb(), change.subject())
        };
        Ok(plan(current, parse(wanted)?, prunes)?
            .iter()
            .map(describe)
            .collect::<Vec<_>>()
            .join("; "))
    }

    #[test]
    fn a_plan_has_the_differences_in_a_possible_order() {
        let policy = |from: &str, to: &str| {
            format!("queues.{from} = {{dead-letter-queue = '{to}', dead-letter-after = 2}}\n")
        };
        let both = "+dead-letter-after +dead-letter-queue";
        let subscribed = |name: &str, rest: &str| {
            format!("queues.q = {{}}\ntopics.t.subscriptions.{name} = {{queue = 'q'{rest}}}")
        };
        for (current, wanted, prunes, expected) in [
            ("queues.a = {}", "queues.a.retention = '96h'", true, String::new()),
            (
                "queues.a = {delay = '1s', tags.k = 'v', metadata.k = 'v'}",
                "queues.a = {}",
                false,
                "update queue a +delay +tags.k".to_owned(),
            ),
            (
                "",
                &(policy("a", "b") + "queues.b = {}"),
                false,
                format!("create queue b; create queue a {both}"),
            ),
            (
                "",
                &(policy("a", "b") + &policy("b", "a")),
                false,
                format!("create queue a; create queue b {both}; update queue a {both}"),
            ),
            (&subscribed("s", ""), "", false, String::new()),
            (
                &subscribed("s", ""),
                "",
                true,
                "delete subscription s of topic t; delete topic t; delete queue q".to_owned(),
            ),
            (
                &subscribed("random", ""),
                &subscribed("s", ", format = 'sns-raw'"),
                true,
                "update subscription random of topic t +format".to_owned(),
            ),
            (
                &subscribed("s", r#", filter-policy = '{ "a": [1] }'"#),
                &subscribed("s", ", filter-policy.a = [1]"),
                true,
                String::new(),
            ),
        ] {
            assert_eq!(changes(current, wanted, prunes), Ok(expected), "{wanted}");
        }
    }

    #[test]
    fn a_file_that_cannot_be_applied_is_refused_before_any_change() {
        for (current, wanted, expected) in [
            ("", "queues.a.visibility = '1s'", "unknown field `visibility`"),
            ("", "queues.a.delay = 5", "a text with a unit"),
            ("", "queues.a.dead-letter-after = 5", "needs both"),
            ("", "queues.a.content-dedup = true", ".fifo"),
            ("queues.b = {}", "topics.t.subscriptions.s.queue = 'b'", "needs the queue b"),
            ("", "topics.t.subscriptions.s = {}", "either a queue or a url"),
            ("queues.a.partitions = 2", "queues.a = {}", "cannot lose"),
            ("topics.t = {}", "topics.t.routing = true", "cannot be changed"),
        ] {
            let error = changes(current, wanted, true).expect_err(wanted);
            assert!(error.contains(expected), "{error}");
        }
    }
}
