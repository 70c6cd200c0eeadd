//! `tercet apply` and `tercet export`: queues, schedules, topics and subscriptions in a file.
//!
//! ```text
//!  file ───┐
//!          ├─> plan ─> changes ─> the server
//!  server ─┘
//! ```
//!
//! The changes are separate calls. After a failure, the next `apply` makes the remaining ones.

mod checks;
mod file;
mod plan;

use std::collections::BTreeSet;
use std::path::{Path, PathBuf};

use futures::{StreamExt as _, TryStreamExt as _, stream};
use serde::Serialize;
use serde_json::json;
use tercet_client::{Client, SetQueueAttributesRequest, SubscriptionChange};
use tercet_proto::admin::v1::Role;
use tercet_proto::outcome::PERMISSION_DENIED;
use toml::Table;

pub use self::checks::DefinitionChecks;
pub(crate) use self::file::{DELIVERY_POLICY_KEY, Format, Scope, Signature};
use self::file::{
    Definitions, Metadata, QueueDefinition, ScheduleDefinition, SubscriptionDefinition,
    TopicDefinition,
};
use self::plan::{Action, Change, Difference, Transition, plan, settings};
use crate::admin;
use crate::cluster_dir::NodeKind;
use crate::connection;
use crate::error::Error;
use crate::limits::{CONCURRENT_READS, LIST_PAGE_SIZE};
use crate::losses;
use crate::output::{Confirmation, Output, Record, note, out, printable};
use crate::queue::all_queues;
use crate::schedule::readable_schedules;
use crate::target::{CommonOptions, all_pages};
use crate::topic::all_topics;

type ClientResult<T> = Result<T, tercet_client::Error>;

/// Options of `tercet apply`.
#[derive(Debug, clap::Args)]
pub(crate) struct ApplyOptions {
    /// The file, or - for standard input.
    #[arg(long, short)]
    file: PathBuf,
    /// Check the file's values and show the changes, but make none. Exits with 1 if there are
    /// changes. Permissions, access policies and quotas are checked only when the changes are made.
    #[arg(long)]
    dry_run: bool,
    /// Also delete all queues, schedules, topics and subscriptions that the file does not name.
    #[arg(long)]
    prune: bool,
    #[command(flatten)]
    confirmation: Confirmation,
}

/// Runs `tercet apply`.
pub(crate) async fn apply(
    options: &CommonOptions,
    apply: ApplyOptions,
    checks: DefinitionChecks,
) -> Result<bool, Error> {
    let wanted = read_file(&apply.file)?;
    let client = options.cluster.queue_client().await?;
    let changes = find_changes(&client, wanted.clone(), &apply.file, apply.prune).await?;
    checks.check(&wanted, &changes).map_err(Error::Cause)?;

    let reminders = wanted.queues.keys().map(|queue| crate::queue::note_overrides(&client, queue));
    stream::iter(reminders).buffered(CONCURRENT_READS).collect::<()>().await;
    if options.output == Output::Json {
        options.output.list(&changes.iter().map(record).collect::<Vec<_>>());
    } else {
        changes.iter().flat_map(diff).for_each(|line| out(&printable(&line)));
    }
    for change in &changes {
        if let Change::Queue(name, Transition { after: Some(after), .. }) = change {
            losses::warn_of_short_retention(name, &after.attributes());
        }
    }

    let deletions = changes.iter().filter(|change| change.action() == Action::Delete).count();
    let count = match changes.len() {
        0 => "no changes".to_owned(),
        1 => "1 change".to_owned(),
        count => format!("{count} changes"),
    };

    let losses = find_losses(&client, &changes, apply.dry_run).await?;
    if apply.dry_run {
        losses::warn(&losses);
        note(&format!("{count} to make"));
        return Ok(changes.is_empty());
    }

    if deletions > 0 {
        losses::warn(&losses);
        apply.confirmation.confirm(&format!(
            "Delete {deletions} of the listed resources? The messages of a queue are deleted with it."
        ))?;
    } else {
        losses::confirm(apply.confirmation, &losses)?;
    }

    make_changes(&client, &changes).await?;
    note(&format!("{count} made"));
    Ok(true)
}

/// The messages that the changes would delete. Fails if the server would refuse the change of a
/// queue that exists.
async fn find_losses(
    client: &Client,
    changes: &[Change],
    is_dry_run: bool,
) -> Result<Vec<String>, Error> {
    let mut created = BTreeSet::new();
    let mut changed = BTreeSet::new();
    let mut all = Vec::new();
    for change in changes {
        match change {
            Change::Queue(name, Transition { before: None, .. }) => {
                created.insert(name);
                changed.insert(name);
            }
            // A second change closes a cycle of dead-letter queues.
            Change::Queue(name, _) if created.contains(name) => {}
            Change::Queue(name, Transition { after: None, .. }) => {
                all.extend(losses::of_queue_deletion(client, name).await?);
            }
            Change::Queue(name, Transition { before: Some(before), after: Some(after) }) => {
                let preview = queue_preview(name, before, after, &changed);
                // The metadata has the policy that says whose dead letters a queue takes.
                if before.metadata != after.metadata {
                    changed.insert(name);
                }

                match losses::of_queue_change(client, preview).await {
                    // A plan is often made with a key pair that may only read.
                    Err(tercet_client::Error::Refused { number: PERMISSION_DENIED, text })
                        if is_dry_run =>
                    {
                        note(&format!(
                            "warning: the change of queue {name} is denied to this key pair, so \
                             its losses are not counted: {text}"
                        ));
                    }
                    found => all.extend(found.map_err(Error::queue(name))?),
                }
            }
            Change::Topic(name, Transition { before: Some(_), after: Some(after) }) => {
                let retention_s = after.attributes().retention_s();
                all.extend(losses::of_topic_retention(client, name, retention_s).await?);
            }
            Change::Subscription {
                topic,
                name,
                transition: Transition { before: Some(before), after },
            } => {
                let may_drop = after.as_ref().is_none_or(|after| {
                    before.dead_letter_queue.is_some() && after.dead_letter_queue.is_none()
                });
                if may_drop {
                    all.extend(losses::of_waiting_copies(client, topic, name).await?);
                }
            }
            Change::Schedule { .. } | Change::Topic(..) | Change::Subscription { .. } => {}
        }
    }
    Ok(all)
}

/// Applies a file to the test server with this gRPC address, for `tercet dev --init`. Fails if the
/// file is invalid, or the server refuses a change.
pub async fn init_dev_server(file: &Path, address: String) -> Result<(), Error> {
    let wanted = read_file(file)?;
    connection::configure_for_dev()?;
    let client = Client::connect(connection::client_config([address]))
        .await
        .map_err(Error::call("connect"))?;

    make_changes(&client, &find_changes(&client, wanted, file, false).await?).await
}

/// Runs `tercet export`. It omits the defaults. Returns `false` if anything else is left out.
pub(crate) async fn export(options: &CommonOptions) -> Result<bool, Error> {
    let client = options.cluster.queue_client().await?;
    let leaderless = leaderless_shards(options).await?;
    let (mut definitions, is_all_read) =
        read_server(&client, None, &leaderless).await.map_err(Error::call("export"))?;

    for (name, topic) in &definitions.topics {
        if topic.subscriptions.values().any(SubscriptionDefinition::is_redacted) {
            return Err(Error::Other(format!(
                "the URLs of topic {name} are hidden; export with a key pair that may manage it"
            )));
        }
    }

    let left_out = remove_unwritable(&mut definitions);

    let queues = definitions
        .queues
        .iter()
        .map(|(name, queue)| (name.clone(), queue_table(name, queue).into()));
    let topics =
        definitions.topics.iter().map(|(name, topic)| (name.clone(), topic_table(topic).into()));
    let mut file = Table::new();
    add_section(&mut file, "queues", queues.collect());
    add_section(&mut file, "topics", topics.collect());

    let text =
        if options.output == Output::Json { json!(file).to_string() } else { file.to_string() };
    out(text.trim_end());

    for reason in &left_out {
        note(reason);
    }
    let is_complete = is_all_read && left_out.is_empty();
    if !is_complete {
        note("the export is incomplete; `apply --prune` with it would delete what is left out");
    }
    Ok(is_complete)
}

/// Removes what a file cannot hold, and returns a sentence about each such thing.
fn remove_unwritable(definitions: &mut Definitions) -> Vec<String> {
    let mut left_out = Vec::new();
    for (queue, definition) in &mut definitions.queues {
        for (name, _) in definition.schedules.extract_if(.., |_, schedule| schedule.is_binary) {
            left_out.push(format!(
                "schedule {name} of queue {queue} is left out, because its body or an attribute \
                 is not UTF-8"
            ));
        }
    }

    // `apply` would confirm such a subscription.
    for (topic, definition) in &mut definitions.topics {
        for (name, _) in definition.subscriptions.extract_if(.., |_, it| it.is_unconfirmed) {
            left_out.push(format!(
                "subscription {name} of topic {topic} is left out, because it is not confirmed"
            ));
        }
    }
    left_out
}

/// The queue shards that have no leader with a majority.
async fn leaderless_shards(options: &CommonOptions) -> Result<BTreeSet<u32>, Error> {
    let nodes = options.cluster.nodes().await?;
    let views = admin::wait_for_statuses(nodes.of(NodeKind::Queue)).await;

    let mut leaderless = admin::known_shards(&views);
    let replicas = admin::responding(&views).flat_map(|(_, status)| &status.shards);
    for leader in replicas.filter(|it| it.role() == Role::Leader && !it.cut_off) {
        leaderless.remove(&leader.shard);
    }
    Ok(leaderless)
}

fn queue_table(name: &str, queue: &QueueDefinition) -> Table {
    let mut schedules = Table::new();
    for (name, schedule) in &queue.schedules {
        let settings = without_defaults(schedule, &ScheduleDefinition::default());
        schedules.insert(name.clone(), settings.into());
    }

    let mut table = without_defaults(queue, &QueueDefinition::default().completed(name));
    add_section(&mut table, "schedules", schedules);
    table
}

fn topic_table(topic: &TopicDefinition) -> Table {
    let mut subscriptions = Table::new();
    for (name, subscription) in &topic.subscriptions {
        let defaults = SubscriptionDefinition::defaults_for(subscription.format);
        subscriptions.insert(name.clone(), without_defaults(subscription, &defaults).into());
    }

    let mut table = without_defaults(topic, &TopicDefinition::default());
    add_section(&mut table, "subscriptions", subscriptions);
    table
}

/// Adds a section to a table, unless the section is empty.
fn add_section(table: &mut Table, name: &str, section: Table) {
    if !section.is_empty() {
        table.insert(name.to_owned(), section.into());
    }
}

fn without_defaults<T: Serialize>(definition: &T, defaults: &T) -> Table {
    let defaults = settings(defaults);
    settings(definition)
        .into_iter()
        .filter(|(name, value)| defaults.get(name) != Some(value))
        .collect()
}

fn read_file(path: &Path) -> Result<Definitions, Error> {
    let text = if path == "-" {
        std::io::read_to_string(std::io::stdin())
    } else {
        std::fs::read_to_string(path)
    };
    toml::from_str(&text.map_err(Error::on(path))?).map_err(|error| invalid(path, error))
}

fn invalid(path: &Path, reason: impl std::fmt::Display) -> Error {
    Error::InvalidArgument(format!("{}: {}", path.display(), reason.to_string().trim_end()))
}

async fn find_changes(
    client: &Client,
    wanted: Definitions,
    path: &Path,
    prunes: bool,
) -> Result<Vec<Change>, Error> {
    let (current, _) = read_server(client, Some(&wanted), &BTreeSet::new())
        .await
        .map_err(Error::call("reading the present definitions"))?;
    plan(current, wanted, prunes).map_err(|reason| invalid(path, reason))
}

/// Reads all definitions. With `wanted`, a queue that it lacks is only listed.
///
/// Warns of what it cannot read: all in the `leaderless` shards, and schedules that the key pair
/// may not read. Also returns whether it has read everything.
async fn read_server(
    client: &Client,
    wanted: Option<&Definitions>,
    leaderless: &BTreeSet<u32>,
) -> ClientResult<(Definitions, bool)> {
    let mut queues = all_queues(client, "").await?;
    let lacking = queues.extract_if(.., |listed| leaderless.contains(&listed.shard));
    let mut left_out: Vec<String> = lacking.map(|it| format!("queue {}", it.queue)).collect();
    let queues = stream::iter(queues).map(|listed| async move {
        if wanted.is_some_and(|wanted| !wanted.queues.contains_key(&listed.queue)) {
            return Ok((listed.queue, (QueueDefinition::default(), true)));
        }
        read_queue(client, &listed.queue).await.map(|queue| (listed.queue, queue))
    });

    let mut topics = all_topics(client, "").await?;
    let lacking = topics.extract_if(.., |listed| leaderless.contains(&listed.shard));
    left_out.extend(lacking.map(|listed| format!("topic {}", listed.topic)));
    let topics = stream::iter(topics).map(|listed| async move {
        read_topic(client, &listed.topic).await.map(|topic| (listed.topic, topic))
    });

    for name in &left_out {
        note(&format!("warning: {name} is left out, because its shard has no leader"));
    }

    let queues: Vec<_> = queues.buffered(CONCURRENT_READS).try_collect().await?;
    let has_all_schedules = queues.iter().all(|(_, (_, is_readable))| *is_readable);
    let definitions = Definitions {
        queues: queues.into_iter().map(|(name, (queue, _))| (name, queue)).collect(),
        topics: topics.buffered(CONCURRENT_READS).try_collect().await?,
    };
    Ok((definitions, left_out.is_empty() && has_all_schedules))
}

/// Also returns whether the key pair may read the queue's schedules.
async fn read_queue(client: &Client, name: &str) -> ClientResult<(QueueDefinition, bool)> {
    let mut queue = QueueDefinition::of(client.get_queue(name).await?);
    let Some(schedules) = readable_schedules(client, name).await? else {
        return Ok((queue, false));
    };

    let schedules = schedules.into_iter().filter_map(|it| it.schedule);
    queue.schedules = schedules.map(ScheduleDefinition::of).collect();
    Ok((queue, true))
}

async fn read_topic(client: &Client, name: &str) -> ClientResult<TopicDefinition> {
    let mut topic = TopicDefinition::of(client.get_topic(name).await?);

    let listed = all_pages(|after| async move {
        let page = client.list_subscriptions(name, "", (&after, LIST_PAGE_SIZE)).await;
        page.map(|page| (page.subscriptions, page.next))
    });
    for listed in listed.await? {
        let subscription = client.get_subscription(name, &listed.name).await?.subscription;
        let definition = SubscriptionDefinition::of(subscription.unwrap_or_default());
        topic.subscriptions.insert(listed.name, definition);
    }
    Ok(topic)
}

async fn make_changes(client: &Client, changes: &[Change]) -> Result<(), Error> {
    for (made, change) in changes.iter().enumerate() {
        let reason = match Box::pin(make_change(client, change)).await {
            Ok(()) => continue,
            Err(tercet_client::Error::Refused { text, .. }) => text,
            Err(error @ tercet_client::Error::Unknown { .. }) => {
                return Err(Error::Other(format!(
                    "the call to {} {} may have succeeded: {error}; {made} of {} changes were \
                     made before it; apply the file again",
                    change.verb(),
                    change.subject(),
                    changes.len()
                )));
            }
            Err(error) => error.to_string(),
        };
        return Err(Error::Other(format!(
            "cannot {} {}: {reason}; {made} of {} changes were made",
            change.verb(),
            change.subject(),
            changes.len()
        )));
    }
    Ok(())
}

/// The dry run of a queue's change. The `changed` queues are created or get new metadata before it.
fn queue_preview(
    name: &str,
    before: &QueueDefinition,
    after: &QueueDefinition,
    changed: &BTreeSet<&String>,
) -> SetQueueAttributesRequest {
    let attributes = after.update_of(before);
    let target = after.dead_letter_queue.as_ref();
    SetQueueAttributesRequest {
        queue: name.to_owned(),
        remove_metadata: removed_keys(before.attributes().metadata, &attributes.metadata),
        attributes: Some(attributes),
        assume_dead_letter_queue: target.is_some_and(|target| changed.contains(target)),
        ..SetQueueAttributesRequest::default()
    }
}

/// The keys of the metadata that a change removes.
fn removed_keys(before: Metadata, after: &Metadata) -> Vec<String> {
    before.into_keys().filter(|key| !after.contains_key(key)).collect()
}

async fn make_change(client: &Client, change: &Change) -> ClientResult<()> {
    match change {
        Change::Queue(name, Transition { after: None, .. }) => client.delete_queue(name).await,
        Change::Queue(name, Transition { before: None, after: Some(after) }) => {
            client.create_queue(name, after.attributes()).await.map(drop)
        }
        Change::Queue(name, Transition { before: Some(before), after: Some(after) }) => {
            let attributes = after.update_of(before);
            let removed = removed_keys(before.attributes().metadata, &attributes.metadata);
            client.update_queue(name, attributes, removed).await.map(drop)
        }

        Change::Schedule { queue, name, transition: Transition { after: None, .. } } => {
            client.delete_schedule(queue, name).await
        }
        Change::Schedule { queue, name, transition: Transition { after: Some(after), .. } } => {
            client.put_schedule(queue, after.schedule(name)).await.map(drop)
        }

        Change::Topic(name, Transition { after: None, .. }) => client.delete_topic(name).await,
        Change::Topic(name, Transition { before: None, after: Some(after) }) => {
            client.create_topic(name, after.filter_kind(), after.attributes()).await.map(drop)
        }
        Change::Topic(name, Transition { before: Some(before), after: Some(after) }) => {
            let attributes = after.attributes();
            let removed = removed_keys(before.attributes().metadata, &attributes.metadata);
            client.update_topic(name, attributes, removed).await
        }

        Change::Subscription { topic, name, transition: Transition { after: None, .. } } => {
            client.unsubscribe(topic, name).await
        }
        Change::Subscription {
            topic,
            name,
            transition: Transition { before: None, after: Some(after) },
        } => {
            client.subscribe(topic, name, after.subscription()).await?;
            if after.url.is_some() && !after.format.is_of_sns() {
                note(&format!(
                    "get the secret of its webhooks with: tercet subscription rotate-secret {topic} {name}"
                ));
            }
            Ok(())
        }
        Change::Subscription {
            topic,
            name,
            transition: Transition { before: Some(before), after: Some(after) },
        } => {
            let mut subscription = after.subscription();
            // The server refuses to be given a queue that has been deleted.
            if after.queue.is_some() && after.queue == before.queue {
                subscription.endpoint = None;
            }

            let change = SubscriptionChange {
                filters: Some(subscription.filters.clone()),
                dead_letter_queue: Some(subscription.dead_letter_queue.clone()),
                remove_metadata: removed_keys(
                    before.subscription().metadata,
                    &subscription.metadata,
                ),
                subscription,
            };
            client.set_subscription(topic, name, change).await
        }
    }
}

/// The lines that show a change.
fn diff(change: &Change) -> Vec<String> {
    let mut lines = vec![format!("{} {}", change.verb(), change.subject())];
    for Difference { name, before, after } in change.differences() {
        lines.extend(before.map(|value| format!("  - {name} = {value}")));
        lines.extend(after.map(|value| format!("  + {name} = {value}")));
    }
    lines
}

fn record(change: &Change) -> Record {
    let settings = change.differences().into_iter().map(|Difference { name, before, after }| {
        (name, json!({"before": before, "after": after}))
    });
    Record::default()
        .with("action", change.verb())
        .with("subject", change.subject())
        .with("settings", settings.collect::<serde_json::Map<_, _>>())
}
