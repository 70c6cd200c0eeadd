//! The changes that turn the definitions of a server into those of a file, in an order in which
//! each finds the queues that it names.

use std::collections::{BTreeMap, BTreeSet};

use serde::Serialize;
use toml::Table;

use super::file::{
    Definitions, Metadata, QueueDefinition, ReservedKey, ScheduleDefinition,
    SubscriptionDefinition, TopicDefinition,
};

/// Why a file cannot be applied: it contradicts itself, or needs a change that the server cannot
/// make.
#[derive(Debug, thiserror::Error)]
pub(super) enum PlanError {
    #[error("{subject} needs the queue {queue}; add [queues.{queue:?}]")]
    QueueMissing { subject: String, queue: String },
    #[error("queue {queue} has {key}")]
    ReservedKey { queue: String, key: ReservedKey },
    #[error("queue {queue} needs both dead-letter-queue and dead-letter-after")]
    DeadLetterPolicyIncomplete { queue: String },
    #[error("queue {queue} has content-dedup, so its name must end with .fifo")]
    ContentDedupWithoutFifo { queue: String },
    #[error("schedule {name} of queue {queue} needs a cron and a body")]
    ScheduleIncomplete { queue: String, name: String },
    #[error("routing of topic {topic} cannot be changed; delete the topic first")]
    RoutingChanged { topic: String },
    #[error("{subject} needs either a queue or a url")]
    EndpointUnclear { subject: String },
    #[error("{subject} has a url whose path is hidden; give the whole one")]
    UrlRedacted { subject: String },
    #[error(
        "{subject} would have the same endpoint as subscription {other}, which SNS does not allow; \
         remove one of the two from the file, or delete {other} first if it exists"
    )]
    EndpointTaken { subject: String, other: String },
}

/// What a change does to its subject.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Action {
    Create,
    Update,
    Delete,
}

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
pub(super) struct Difference {
    pub(super) name: String,
    pub(super) before: Option<toml::Value>,
    pub(super) after: Option<toml::Value>,
}

impl<T: Serialize> Transition<T> {
    const fn new(before: Option<T>, after: Option<T>) -> Self {
        Self { before, after }
    }

    const fn action(&self) -> Action {
        match (&self.before, &self.after) {
            (None, _) => Action::Create,
            (_, None) => Action::Delete,
            _ => Action::Update,
        }
    }

    /// The settings that change. For a creation, these are the ones that differ from `defaults`.
    fn differences(&self, defaults: &T) -> Vec<Difference> {
        let Some(after) = &self.after else { return Vec::new() };
        let before = flat_settings(self.before.as_ref().unwrap_or(defaults));
        let after = flat_settings(after);

        let names: BTreeSet<&String> = before.keys().chain(after.keys()).collect();
        let changed = names.into_iter().filter(|name| before.get(*name) != after.get(*name));
        let differences = changed.map(|name| Difference {
            name: name.clone(),
            before: if self.before.is_some() { shown_value(&before, name) } else { None },
            after: shown_value(&after, name),
        });
        differences.collect()
    }
}

/// The value of a setting, as a plan shows it.
fn shown_value(settings: &Table, name: &str) -> Option<toml::Value> {
    match settings.get(name)? {
        toml::Value::String(url) if name == "url" => Some(without_secrets(url).into()),
        value => Some(value.clone()),
    }
}

/// Hides the user, the password and the query of a URL, because a plan ends up in the logs of CI.
fn without_secrets(url: &str) -> String {
    let (url, query) = match url.split_once('?') {
        Some((url, _query)) => (url, "?***"),
        None => (url, ""),
    };

    let (scheme, rest) = url.split_once("://").unwrap_or(("", url));
    let user = rest.split('/').next().and_then(|authority| authority.rfind('@'));
    match user {
        Some(at) => format!("{scheme}://***{}{query}", &rest[at..]),
        None => format!("{url}{query}"),
    }
}

impl Change {
    pub(super) const fn action(&self) -> Action {
        match self {
            Self::Queue(_, transition) => transition.action(),
            Self::Schedule { transition, .. } => transition.action(),
            Self::Topic(_, transition) => transition.action(),
            Self::Subscription { transition, .. } => transition.action(),
        }
    }

    /// The action as the output names it.
    pub(super) const fn verb(&self) -> &'static str {
        match self.action() {
            Action::Create => "create",
            Action::Update => "update",
            Action::Delete => "delete",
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
    let mut flat = Table::new();
    for (name, value) in settings(definition) {
        if let toml::Value::Table(inner) = value {
            flat.extend(inner.into_iter().map(|(key, value)| (format!("{name}.{key}"), value)));
        } else {
            flat.insert(name, value);
        }
    }
    flat
}

/// Plans the changes that turn `current` into `wanted`. Nothing is deleted unless `prunes` is true.
pub(super) fn plan(
    mut current: Definitions,
    wanted: Definitions,
    prunes: bool,
) -> Result<Vec<Change>, PlanError> {
    // The queues that exist after the changes.
    let mut queues: BTreeSet<String> = wanted.queues.keys().cloned().collect();
    if !prunes {
        queues.extend(current.queues.keys().cloned());
    }
    for (name, queue) in &wanted.queues {
        check_queue(&queues, &format!("queue {name}"), queue.dead_letter_queue.as_deref())?;
    }

    let mut changes = plan_queues(&mut current.queues, &wanted.queues)?;
    for (topic, after) in wanted.topics {
        let before = current.topics.remove(&topic);
        changes.extend(plan_topic(&topic, before, after, &queues)?);
    }

    // What is left in `current` is not in the file.
    for (name, mut topic) in current.topics {
        changes.extend(deletions(&name, std::mem::take(&mut topic.subscriptions)));
        changes.push(Change::Topic(name, Transition::new(Some(topic), None)));
    }
    for (name, queue) in current.queues {
        changes.push(Change::Queue(name, Transition::new(Some(queue), None)));
    }

    changes.retain(|change| match change.action() {
        Action::Create => true,
        Action::Update => !change.differences().is_empty(),
        Action::Delete => prunes,
    });
    Ok(changes)
}

/// Fails if `subject` names a queue that is not among `queues`.
fn check_queue(
    queues: &BTreeSet<String>,
    subject: &str,
    queue: Option<&str>,
) -> Result<(), PlanError> {
    match queue {
        Some(queue) if !queues.contains(queue) => {
            Err(PlanError::QueueMissing { subject: subject.to_owned(), queue: queue.to_owned() })
        }
        _ => Ok(()),
    }
}

/// The change of a topic, and then those of its subscriptions.
fn plan_topic(
    topic: &str,
    mut before: Option<TopicDefinition>,
    mut after: TopicDefinition,
    queues: &BTreeSet<String>,
) -> Result<Vec<Change>, PlanError> {
    let wanted = std::mem::take(&mut after.subscriptions);
    let mut present = BTreeMap::new();
    if let Some(before) = &mut before {
        if before.routing != after.routing {
            return Err(PlanError::RoutingChanged { topic: topic.to_owned() });
        }
        present = std::mem::take(&mut before.subscriptions);
        after.arn = after.arn.or(before.arn.clone());
        keep_metadata(&before.metadata, &mut after.metadata);
    }
    let mut changes = vec![Change::Topic(topic.to_owned(), Transition::new(before, Some(after)))];

    // The subscriptions that the topic has after the changes so far.
    let mut reached = present.clone();
    for (name, after) in &wanted {
        let subject = format!("subscription {name} of topic {topic}");
        check_subscription(subject.clone(), present.get(name), after, queues)?;

        // A subscription that a program has made through SNS has a random name.
        let twin = present
            .iter()
            .find(|(other, before)| !wanted.contains_key(*other) && before.is_twin_of(after));
        let name = match twin {
            Some((other, _)) if !present.contains_key(name) => other.clone(),
            _ => name.clone(),
        };

        reached.remove(&name);
        if let Some((other, _)) = reached.iter().find(|(_, other)| other.is_twin_of(after)) {
            return Err(PlanError::EndpointTaken { subject, other: other.clone() });
        }
        reached.insert(name.clone(), after.clone());

        let before = present.remove(&name);
        let mut after = after.clone().completed();
        if let Some(before) = &before {
            keep_metadata(&before.metadata, &mut after.metadata);
        }
        let transition = Transition::new(before, Some(after));
        changes.push(Change::Subscription { topic: topic.to_owned(), name, transition });
    }

    changes.extend(deletions(topic, present));
    Ok(changes)
}

fn check_subscription(
    subject: String,
    before: Option<&SubscriptionDefinition>,
    after: &SubscriptionDefinition,
    queues: &BTreeSet<String>,
) -> Result<(), PlanError> {
    if after.queue.is_some() == after.url.is_some() {
        return Err(PlanError::EndpointUnclear { subject });
    }
    if after.is_redacted() {
        return Err(PlanError::UrlRedacted { subject });
    }

    // SNS allows a subscription to outlive its queue, and an export has it.
    let keeps_queue = before.is_some_and(|before| before.queue == after.queue);
    if !keeps_queue {
        check_queue(queues, &subject, after.queue.as_deref())?;
    }
    check_queue(queues, &subject, after.dead_letter_queue.as_deref())
}

/// Takes the wanted queues out of `current`.
fn plan_queues(
    current: &mut BTreeMap<String, QueueDefinition>,
    wanted: &BTreeMap<String, QueueDefinition>,
) -> Result<Vec<Change>, PlanError> {
    let mut existing: BTreeSet<String> = current.keys().cloned().collect();
    // A dead-letter queue comes before the queues that name it.
    let mut names: Vec<&String> = wanted.keys().collect();
    names.sort_by_cached_key(|name| dead_letter_depth(wanted, name));

    let mut changes = Vec::new();
    let mut later = Vec::new();
    for name in names {
        let mut after = wanted[name].clone().completed(name);
        check_settings(name, &after)?;

        let mut before = current.remove(name);
        let mut present_schedules = BTreeMap::new();
        if let Some(before) = &mut before {
            keep_metadata(&before.metadata, &mut after.metadata);
            present_schedules = std::mem::take(&mut before.schedules);
        }
        later.extend(plan_schedules(name, present_schedules, &after.schedules)?);

        // Queues that are each other's dead-letter queues get the last policy afterwards.
        if after.dead_letter_queue.as_ref().is_some_and(|queue| !existing.contains(queue)) {
            let complete = after.clone();
            after.dead_letter_queue = None;
            after.dead_letter_after = None;
            let transition = Transition::new(Some(after.clone()), Some(complete));
            later.push(Change::Queue(name.clone(), transition));
        }

        existing.insert(name.clone());
        changes.push(Change::Queue(name.clone(), Transition::new(before, Some(after))));
    }

    changes.append(&mut later);
    Ok(changes)
}

/// The length of the chain of dead-letter queues that begins with `name`. It is bounded, because of
/// cycles.
fn dead_letter_depth(queues: &BTreeMap<String, QueueDefinition>, name: &str) -> usize {
    let chain =
        std::iter::successors(Some(name), |name| queues.get(*name)?.dead_letter_queue.as_deref());
    chain.take(queues.len()).count()
}

fn check_settings(name: &str, queue: &QueueDefinition) -> Result<(), PlanError> {
    if let Err(key) = queue.check_keys() {
        return Err(PlanError::ReservedKey { queue: name.to_owned(), key });
    }
    if queue.dead_letter_queue.is_some() != queue.dead_letter_after.is_some() {
        return Err(PlanError::DeadLetterPolicyIncomplete { queue: name.to_owned() });
    }
    if queue.content_dedup && !name.ends_with(".fifo") {
        return Err(PlanError::ContentDedupWithoutFifo { queue: name.to_owned() });
    }
    Ok(())
}

fn plan_schedules(
    queue: &str,
    mut present: BTreeMap<String, ScheduleDefinition>,
    wanted: &BTreeMap<String, ScheduleDefinition>,
) -> Result<Vec<Change>, PlanError> {
    let mut changes = Vec::new();
    for (name, after) in wanted {
        if after.cron.is_empty() || after.body.is_empty() {
            return Err(PlanError::ScheduleIncomplete {
                queue: queue.to_owned(),
                name: name.clone(),
            });
        }
        let transition = Transition::new(present.remove(name), Some(after.completed()));
        changes.push(Change::Schedule { queue: queue.to_owned(), name: name.clone(), transition });
    }

    for (name, before) in present {
        let transition = Transition::new(Some(before), None);
        changes.push(Change::Schedule { queue: queue.to_owned(), name, transition });
    }
    Ok(changes)
}

/// Copies the keys that the file does not set from `before` to `after`, because programs store
/// metadata too.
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
                change.differences().iter().map(|it| format!(" +{}", it.name)).collect();
            format!("{} {}{names}", change.verb(), change.subject())
        };
        let changes = plan(current, parse(wanted)?, prunes).map_err(|error| error.to_string())?;
        Ok(changes.iter().map(describe).collect::<Vec<_>>().join("; "))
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
