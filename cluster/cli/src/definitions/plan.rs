//! The changes that turn the definitions of a server into those of a file, in an order in which each
//! finds the queues that it names.

use std::collections::{BTreeMap, BTreeSet};

use serde::Serialize;
use toml::Table;

use super::file::{
    Definitions, Metadata, QueueDefinition, ScheduleDefinition, SubscriptionDefinition,
    TopicDefinition,
};

/// A definition before and after a change. One that is created has none before.
#[derive(Debug)]
pub(super) struct Transition<T> {
    pub(super) before: Option<T>,
    pub(super) after: Option<T>,
}

/// A change of one queue, schedule, topic or subscription.
#[derive(Debug)]
pub(super) enum Change {
    Queue(String, Transition<QueueDefinition>),
    Schedule { queue: String, name: String, transition: Transition<ScheduleDefinition> },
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
        let shown = |name: &str, value: Option<toml::Value>| match value {
            Some(toml::Value::String(url)) if name == "url" => Some(without_secrets(&url).into()),
            value => value,
        };
        changed
            .map(|it| (it.clone(), shown(it, old(it)), shown(it, after.get(it).cloned())))
            .collect()
    }
}

/// Hides the user, the password and the query of a URL, because a plan ends up in the logs of CI.
fn without_secrets(url: &str) -> String {
    let (url, query) = url.split_once('?').map_or((url, ""), |(url, _)| (url, "?***"));
    let (scheme, rest) = url.split_once("://").unwrap_or(("", url));
    let user = rest.split('/').next().and_then(|authority| authority.rfind('@'));
    match user {
        Some(at) => format!("{scheme}://***{}{query}", &rest[at..]),
        None => format!("{url}{query}"),
    }
}

impl Change {
    /// `create`, `update` or `delete`.
    pub(super) const fn verb(&self) -> &'static str {
        match self {
            Self::Queue(_, transition) => transition.verb(),
            Self::Schedule { transition, .. } => transition.verb(),
            Self::Topic(_, transition) => transition.verb(),
            Self::Subscription { transition, .. } => transition.verb(),
        }
    }

    pub(super) fn subject(&self) -> String {
        match self {
            Self::Queue(name, _) => format!("queue {name}"),
            Self::Schedule { queue, name, .. } => format!("schedule {name} of queue {queue}"),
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
            Self::Schedule { transition, .. } => {
                transition.differences(&ScheduleDefinition::default())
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
            if after.is_redacted() {
                return Err(format!(
                    "{subject} has a url whose path is hidden; give the whole one"
                ));
            }
            // SNS allows a subscription to outlive its queue, and an export has it.
            let is_kept = present.get(name).is_some_and(|before| before.queue == after.queue);
            check_queue(&subject, &after.queue.clone().filter(|_| !is_kept))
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
        let (mut before, mut after) = (current.remove(name), wanted[name].clone());
        after = after.completed(name);
        after.check_keys().map_err(|reason| format!("queue {name} has {reason}"))?;
        if after.dead_letter_queue.is_some() != after.dead_letter_after.is_some() {
            return Err(format!("queue {name} needs both dead-letter-queue and dead-letter-after"));
        }
        if after.content_dedup && !name.ends_with(".fifo") {
            return Err(format!("queue {name} has content-dedup, so its name must end with .fifo"));
        }
        before.iter().for_each(|before| keep_metadata(&before.metadata, &mut after.metadata));
        let present = before.as_mut().map(|before| std::mem::take(&mut before.schedules));
        later.extend(plan_schedules(name, present.unwrap_or_default(), &after.schedules)?);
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

fn plan_schedules(
    queue: &str,
    mut present: BTreeMap<String, ScheduleDefinition>,
    wanted: &BTreeMap<String, ScheduleDefinition>,
) -> Result<Vec<Change>, String> {
    let change = |name, before, after| Change::Schedule {
        queue: queue.to_owned(),
        name,
        transition: Transition::new(before, after),
    };
    let mut changes = Vec::new();
    for (name, after) in wanted {
        if after.cron.is_empty() || after.body.is_empty() {
            return Err(format!("schedule {name} of queue {queue} needs a cron and a body"));
        }
        changes.push(change(name.clone(), present.remove(name), Some(after.completed())));
    }
    changes.extend(present.into_iter().map(|(name, before)| change(name, Some(before), None)));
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
    fn limits_and_schedules_follow_the_file() {
        let daily = "schedules.s = {cron = '@daily', body = 'b', attributes.k = 'v'}";
        let created = "create schedule s of queue a +attributes.k +body +cron";
        for (current, wanted, prunes, expected) in [
            ("max-rate = '60/m'", "max-rate = '60/60s'\nmax-in-flight = 'none'", true, ""),
            (
                "max-in-flight = 5",
                "backoff = '1s..1m'",
                false,
                "update queue a +backoff +max-in-flight",
            ),
            ("paused = true", "", false, "update queue a +paused"),
            ("", "tenants.u = 'default'", true, ""),
            ("tenants.t = 'max-rate=1/s'", "", false, "update queue a +tenants.t"),
            ("", daily, false, created),
            (daily, &daily.replace(".k", ".'k:String'"), true, ""),
            (
                daily,
                &daily.replace("@daily", "@hourly"),
                false,
                "update schedule s of queue a +cron",
            ),
            (daily, "", false, ""),
            (daily, "", true, "delete schedule s of queue a"),
        ] {
            let [current, wanted] = [current, wanted].map(|text| format!("[queues.a]\n{text}"));
            assert_eq!(changes(&current, &wanted, prunes).as_deref(), Ok(expected), "{wanted}");
        }
    }

    #[test]
    fn an_update_names_only_the_tenants_that_change() {
        let parse = |text| toml::from_str::<QueueDefinition>(text).expect("a valid definition");
        let before = parse("tenants = {same = 'paused', gone = 'max-rate=1/s'}");
        let after = parse("tenants = {same = 'paused', new = 'paused'}");
        let update = after.update_of(&before);
        let tenants: Vec<_> =
            update.tenants.iter().map(|(name, it)| format!("{name} {it}")).collect();
        assert_eq!(tenants, ["gone default", "new paused"]);
    }

    #[test]
    fn an_error_points_to_the_line_of_its_setting() {
        for setting in ["delay = 5", "max-rate = 'fast'", "visibility = '1s'", "tags = 1"] {
            let file = format!("[queues.a]\ntrace = true\n{setting}");
            let error = toml::from_str::<Definitions>(&file).expect_err(setting).to_string();
            assert!(error.contains("line 3"), "{error}");
        }
    }

    #[test]
    fn a_plan_shows_no_password_and_no_query() {
        assert_eq!(without_secrets("https://u:pw@host/a@b?token=1"), "https://***@host/a@b?***");
        assert_eq!(without_secrets("http://host/a@b"), "http://host/a@b");
    }

    #[test]
    fn a_file_that_cannot_be_applied_is_refused_before_any_change() {
        for (current, wanted, expected) in [
            ("", "queues.a.visibility = '1s'", "unknown field `visibility`"),
            ("", "queues.a.delay = 5", "a text with a unit"),
            ("", "queues.a.dead-letter-after = 5", "needs both"),
            ("", "queues.a.content-dedup = true", ".fifo"),
            ("", "queues.a.max-in-flight = 0", "is not a limit"),
            ("", "queues.a.max-rate = '10'", "is not a rate"),
            ("", "queues.a.tags.'tercet:max-rate' = '1/s'", "use the setting max-rate"),
            ("", "queues.a.tags.'Tercet:tenant:t' = 'paused'", r#"use the setting tenants."t""#),
            ("", "queues.a.tags.'tercet.paused' = 'true'", "use the setting paused"),
            ("", "queues.a.tags.'tercet:rate' = '1/s'", "use one of drop-expired, max-in-flight, "),
            ("", "queues.a.metadata.'spelling:x' = '1'", "the server's own"),
            ("", "queues.a.schedules.s.cron = '@daily'", "needs a cron and a body"),
            ("queues.b = {}", "topics.t.subscriptions.s.queue = 'b'", "needs the queue b"),
            ("", "topics.t.subscriptions.s = {}", "either a queue or a url"),
            ("", "topics.t.subscriptions.s.url = 'http://host/***'", "is hidden"),
            ("topics.t = {}", "topics.t.routing = true", "cannot be changed"),
        ] {
            let error = changes(current, wanted, true).expect_err(wanted);
            assert!(error.contains(expected), "{error}");
        }
    }
}
