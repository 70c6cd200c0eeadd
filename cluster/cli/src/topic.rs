//! `tercet topic` and `tercet subscription`. A message that is published to a topic is delivered to
//! the queue or URL of each subscription that matches it.

use clap::Subcommand;
use serde_json::json;
use tercet_client::{
    Client, Endpoint, FilterKind, GetSubscriptionReply, GetTopicReply, NewPublication,
    Subscription, SubscriptionChange, TopicAttributes,
};
use tercet_proto::queue::v1::{MessageAttribute, TopicName};

use crate::definitions::{DELIVERY_POLICY_KEY, Format, Scope, Signature};
use crate::error::Error;
use crate::limits::LIST_PAGE_SIZE;
use crate::losses;
use crate::output::{Confirmation, Record, without_empty_columns};
use crate::queue::{
    Bodies, TraceOption, parse_name_value, print_sent, resolve_flag_pair, with_books,
};
use crate::target::{CommonOptions, all_pages};
use crate::units;

/// The heading in the help for what SNS does not have.
const CMQ_OPTIONS: &str = "Options of CMQ";

/// Commands of `tercet topic`.
#[derive(Debug, Subcommand)]
pub(crate) enum TopicCommand {
    /// Create a topic.
    #[command(after_help = "Example: tercet topic create news")]
    Create {
        /// Name of the topic.
        topic: String,
        /// Filter by routing keys instead of tags.
        #[arg(long, help_heading = CMQ_OPTIONS)]
        routing: bool,
        #[command(flatten)]
        attributes: TopicOptions,
    },
    /// List topics.
    #[command(after_help = "Example: tercet topic list new")]
    List {
        /// Only topics with this text in their names.
        #[arg(default_value = "", hide_default_value = true)]
        search: String,
    },
    /// Show the attributes and counters of a topic.
    #[command(after_help = "Example: tercet topic describe news")]
    Describe {
        /// Name of the topic.
        topic: String,
    },
    /// Change attributes of a topic. The others keep their values.
    #[command(after_help = "Example: tercet topic update news --retention 1h")]
    Update {
        /// Name of the topic.
        topic: String,
        #[command(flatten)]
        attributes: TopicOptions,
        #[command(flatten)]
        confirmation: Confirmation,
    },
    /// Delete a topic that has no subscriptions.
    #[command(after_help = "Example: tercet topic delete news")]
    Delete {
        /// Name of the topic.
        topic: String,
        #[command(flatten)]
        confirmation: Confirmation,
    },
    /// Publish messages from arguments, files or standard input.
    #[command(after_help = "Examples:
  tercet topic publish news 'kick-off' --attribute sport=football
  tercet topic publish news --lines --file results.txt")]
    Publish {
        /// Name of the topic.
        topic: String,
        #[command(flatten)]
        bodies: Bodies,
        /// Tag of the messages. Up to five.
        #[arg(long = "tag", value_name = "TAG", help_heading = CMQ_OPTIONS)]
        tags: Vec<String>,
        /// Routing key of the messages, for a topic created with --routing.
        #[arg(long, value_name = "KEY", default_value = "", hide_default_value = true)]
        #[arg(help_heading = CMQ_OPTIONS)]
        routing_key: String,
        /// Header of the messages. Repeatable.
        #[arg(long = "header", hide_short_help = true, value_name = "NAME=VALUE", value_parser = parse_name_value)]
        headers: Vec<(String, String)>,
        /// Attribute of the messages, of the type String. Repeatable.
        #[arg(long = "attribute", value_name = "NAME=VALUE", value_parser = parse_name_value)]
        attributes: Vec<(String, String)>,
        /// Message group. A FIFO topic needs it.
        #[arg(long, default_value = "", hide_default_value = true)]
        group: String,
        /// Deduplication id. A FIFO topic needs it, unless it was created with --content-dedup.
        #[arg(long, value_name = "ID", default_value = "", hide_default_value = true)]
        #[arg(conflicts_with = "lines")]
        dedup_id: String,
    },
}

/// Attributes of a topic.
#[derive(Clone, Copy, Debug, Default, clap::Args)]
pub(crate) struct TopicOptions {
    /// Maximum size of a message: its body and its attributes.
    #[arg(long, value_name = "BYTES")]
    max_message_bytes: Option<u32>,
    /// Messages that a subscription could not deliver within this time are deleted.
    #[arg(long, value_name = "DURATION", value_parser = units::seconds)]
    retention: Option<u32>,
    /// How notifications of SNS are signed.
    #[arg(long, value_enum)]
    signature: Option<Signature>,
    /// Derive a missing deduplication id from the body. Only for a FIFO topic.
    #[arg(long)]
    content_dedup: bool,
    /// Demand a deduplication id.
    #[arg(long, conflicts_with = "content_dedup")]
    no_content_dedup: bool,
    #[command(flatten)]
    trace: TraceOption,
}

impl From<TopicOptions> for TopicAttributes {
    fn from(options: TopicOptions) -> Self {
        Self {
            max_message_bytes: options.max_message_bytes,
            retention_s: options.retention,
            trace: options.trace.into(),
            signature: options.signature.map(|signature| signature.wire().into()),
            content_dedup: resolve_flag_pair(options.content_dedup, options.no_content_dedup),
            ..Self::default()
        }
    }
}

/// Runs a command of `tercet topic`.
pub(crate) async fn run(options: &CommonOptions, command: TopicCommand) -> Result<bool, Error> {
    let client = options.cluster.queue_client().await?;
    let output = options.output;

    match command {
        TopicCommand::Create { topic, routing, attributes } => {
            let filter = if routing { FilterKind::Routing } else { FilterKind::Tags };
            let created = client.create_topic(&topic, filter, attributes.into()).await;
            let shard = created.map_err(Error::topic(&topic))?.shard;
            let text = format!("topic {topic} created in shard {shard}");
            output.result(&text, &Record::default().with("topic", topic).with("shard", shard));
        }
        TopicCommand::List { search } => {
            let topics = all_topics(&client, &search).await.map_err(Error::call("topic list"))?;
            let records = topics.into_iter().map(|topic| {
                Record::default().with("topic", topic.topic).with("shard", topic.shard)
            });
            output.list(&records.collect::<Vec<_>>());
        }
        TopicCommand::Describe { topic } => output.details(&describe(&client, &topic).await?),
        TopicCommand::Update { topic, attributes, confirmation } => {
            if let Some(retention_s) = attributes.retention {
                let losses = losses::of_topic_retention(&client, &topic, retention_s).await?;
                losses::confirm(confirmation, &losses)?;
            }

            let updated = client.set_topic_attributes(&topic, attributes.into()).await;
            updated.map_err(Error::topic(&topic))?;

            let record = describe(&client, &topic).await;
            output.details(&record.map_err(Error::after("the topic was changed"))?);
        }
        TopicCommand::Delete { topic, confirmation } => {
            confirmation.confirm(&format!("Delete topic {topic}?"))?;
            client.delete_topic(&topic).await.map_err(Error::topic(&topic))?;
            let text = format!("topic {topic} deleted");
            output.result(&text, &Record::default().with("topic", topic));
        }
        TopicCommand::Publish {
            topic,
            bodies,
            tags,
            routing_key,
            headers,
            attributes,
            group,
            dedup_id,
        } => {
            bodies.check_dedup_id(&dedup_id)?;
            if !routing_key.is_empty() {
                check_routes_by_key(&client, &topic).await?;
            }

            let headers = headers.into_iter().collect();
            let attributes =
                attributes.into_iter().map(|(name, value)| string_attribute(name, value)).collect();
            let template = NewPublication {
                headers,
                tags,
                routing_key,
                attributes,
                group,
                dedup_id,
                ..NewPublication::default()
            };

            let ids = bodies.send(|batch| {
                let messages = batch
                    .into_iter()
                    .map(|body| NewPublication { body, ..template.clone() })
                    .collect();
                let published = client.publish(&topic, messages);
                async {
                    let published = published.await.map_err(Error::topic(&topic))?;
                    Ok(published.message_ids)
                }
            });
            print_sent(output, "topic", &topic, &ids.await?);
        }
    }
    Ok(true)
}

/// The topics that have `search` in their names.
pub(crate) async fn all_topics(
    client: &Client,
    search: &str,
) -> Result<Vec<TopicName>, tercet_client::Error> {
    let topics = all_pages(|after| async move {
        let page = client.list_topics(search, &after, LIST_PAGE_SIZE).await?;
        Ok((page.topics, page.next))
    });
    topics.await
}

/// Fails if the topic filters by tags.
async fn check_routes_by_key(client: &Client, topic: &str) -> Result<(), Error> {
    let filter = client.get_topic(topic).await.map_err(Error::topic(topic))?.filter();
    if filter != FilterKind::Routing {
        let reason = format!("topic {topic} filters by tags; use --tag, not --routing-key");
        return Err(Error::InvalidArgument(reason));
    }
    Ok(())
}

fn string_attribute(name: String, value: String) -> MessageAttribute {
    MessageAttribute { name, data_type: "String".to_owned(), value: value.into() }
}

async fn describe(client: &Client, topic: &str) -> Result<Record, Error> {
    let topic = client.get_topic(topic).await.map_err(Error::topic(topic))?;
    Ok(topic_record(&topic))
}

fn topic_record(topic: &GetTopicReply) -> Record {
    let attributes = topic.attributes.clone().unwrap_or_default();
    let filter = if topic.filter() == FilterKind::Routing { "routing keys" } else { "tags" };
    Record::default()
        .with("topic", topic.topic.as_str())
        .with("shard", topic.shard)
        .with_time("created_ms", topic.created_ms)
        .with("filter", filter)
        .shown_if("filter", topic.filter() == FilterKind::Routing)
        .with("subscriptions", topic.subscriptions)
        .with("published", topic.published)
        .with("waiting", topic.waiting)
        .with("max_message_bytes", attributes.max_message_bytes)
        .with_seconds("retention_s", attributes.retention_s)
        .with("trace", attributes.trace)
        .with("content_dedup", attributes.content_dedup)
        .shown_if("content_dedup", topic.topic.ends_with(".fifo"))
        .with("signature", json!(Signature::of(attributes.signature())))
        .with("delivery_policy", attributes.metadata.get(DELIVERY_POLICY_KEY).map(String::as_str))
}

/// Commands of `tercet subscription`.
#[derive(Debug, Subcommand)]
pub(crate) enum SubscriptionCommand {
    /// Deliver new messages of a topic to a queue or a URL.
    #[command(after_help = "Examples:
  tercet subscription create news sport --queue sport --filter-policy '{\"sport\": [\"chess\"]}'
  tercet subscription create news shop --url https://shop.example/inbox")]
    Create {
        /// Name of the topic.
        topic: String,
        /// Name of the subscription.
        name: String,
        #[command(flatten)]
        delivery: DeliveryOptions,
    },
    /// List the subscriptions of a topic.
    #[command(after_help = "Example: tercet subscription list news")]
    List {
        /// Name of the topic.
        topic: String,
        /// Only subscriptions with this text in their names.
        #[arg(default_value = "", hide_default_value = true)]
        search: String,
    },
    /// Show a subscription.
    #[command(after_help = "Example: tercet subscription describe news sport")]
    Describe {
        /// Name of the topic.
        topic: String,
        /// Name of the subscription.
        name: String,
    },
    /// Change the filters, the format or the dead-letter queue of a subscription.
    #[command(after_help = "Example: tercet subscription update news sport --format sns-raw")]
    Update {
        /// Name of the topic.
        topic: String,
        /// Name of the subscription.
        name: String,
        /// New tags or patterns of routing keys. They replace the present ones.
        #[arg(long = "filter", value_name = "FILTER", help_heading = CMQ_OPTIONS)]
        filters: Option<Vec<String>>,
        /// New queue for messages that cannot be delivered. It must exist already; an empty name
        /// removes it.
        #[arg(long, value_name = "QUEUE", required_unless_present_any = ["filters", "format", "filter_policy", "filter_scope"])]
        dead_letter_queue: Option<String>,
        #[command(flatten)]
        sns: SnsOptions,
        #[command(flatten)]
        confirmation: Confirmation,
    },
    /// Delete a subscription. It still delivers its waiting messages, unless that fails for a
    /// minute. A paused one keeps them, until `tercet flow resume` or `tercet flow delete`.
    #[command(after_help = "Example: tercet subscription delete news sport")]
    Delete {
        /// Name of the topic.
        topic: String,
        /// Name of the subscription.
        name: String,
        #[command(flatten)]
        confirmation: Confirmation,
    },
    /// Print a new secret for the signatures of webhooks. The old secret stays valid for a day.
    #[command(after_help = "Example: tercet subscription rotate-secret news shop")]
    RotateSecret {
        /// Name of the topic.
        topic: String,
        /// Name of the subscription.
        name: String,
    },
}

/// What a subscription delivers, and where.
#[derive(Clone, Debug, clap::Args)]
pub(crate) struct DeliveryOptions {
    /// Deliver to this queue.
    #[arg(long, value_name = "QUEUE", required_unless_present = "url", conflicts_with = "url")]
    queue: Option<String>,
    /// Deliver to this URL by POST.
    #[arg(long, value_name = "URL")]
    url: Option<String>,
    /// Tag, or pattern of routing keys. Up to five; by default all messages are delivered.
    #[arg(long = "filter", value_name = "FILTER", help_heading = CMQ_OPTIONS)]
    filters: Vec<String>,
    /// Queue for messages that cannot be delivered. It must exist already. By default they are
    /// deleted and counted.
    #[arg(long, value_name = "QUEUE", default_value = "", hide_default_value = true)]
    dead_letter_queue: String,
    #[command(flatten)]
    sns: SnsOptions,
}

/// The options of a subscription that SNS has, too.
#[derive(Clone, Debug, clap::Args)]
pub(crate) struct SnsOptions {
    /// What the subscriber gets. By default a URL gets the notification of SNS, and a queue gets
    /// the body.
    #[arg(long, value_enum)]
    format: Option<Format>,
    /// Filter policy of SNS that messages must match; an empty one removes it.
    #[arg(long, value_name = "JSON")]
    filter_policy: Option<String>,
    /// What the filter policy looks at. By default the attributes.
    #[arg(long, value_enum)]
    filter_scope: Option<Scope>,
}

impl From<SnsOptions> for Subscription {
    fn from(options: SnsOptions) -> Self {
        Self {
            format: options.format.map_or(0, |format| format.wire().into()),
            filter_policy: options.filter_policy,
            filter_scope: options.filter_scope.map_or(0, |scope| scope.wire().into()),
            ..Self::default()
        }
    }
}

impl DeliveryOptions {
    /// The format that was asked for, or that of SNS for a URL.
    fn format(&self) -> Option<Format> {
        match self.sns.format {
            None if self.url.is_some() => Some(Format::Sns),
            format => format,
        }
    }
}

impl From<DeliveryOptions> for Subscription {
    fn from(options: DeliveryOptions) -> Self {
        let format = options.format();
        Self {
            endpoint: options.queue.map(Endpoint::Queue).or(options.url.map(Endpoint::Url)),
            filters: options.filters,
            dead_letter_queue: options.dead_letter_queue,
            strategy: format.map_or(0, |format| format.default_retries().wire().into()),
            ..SnsOptions { format, ..options.sns }.into()
        }
    }
}

/// Runs a command of `tercet subscription`.
pub(crate) async fn run_subscription(
    options: &CommonOptions,
    command: SubscriptionCommand,
) -> Result<bool, Error> {
    let client = options.cluster.queue_client().await?;
    let output = options.output;

    match command {
        SubscriptionCommand::Create { topic, name, delivery } => {
            let is_webhook =
                delivery.url.is_some() && !delivery.format().is_some_and(Format::is_of_sns);
            let created = client.subscribe(&topic, &name, delivery.into()).await;
            let created = created.map_err(Error::topic(&topic))?;
            let secret = if is_webhook { Some(created.secret) } else { None };

            let mut text = format!("subscription {name} of topic {topic} created");
            if let Some(secret) = &secret {
                text += &format!("\nsecret for the signatures of webhooks: {secret}");
            }
            let record = Record::default().with("subscription", name).with("secret", secret);
            output.result(&text, &record);
        }
        SubscriptionCommand::List { topic, search } => {
            let all =
                all_subscriptions(&client, &topic, &search).await.map_err(Error::topic(&topic))?;
            let records =
                all.iter().map(|(name, reply)| subscription_record(name, reply)).collect();
            output.list(&without_empty_columns(records));
        }
        SubscriptionCommand::Describe { topic, name } => {
            let reply = client.get_subscription(&topic, &name).await;
            let reply = reply.map_err(Error::topic(&topic))?;
            output.details(&with_books(
                subscription_record(&name, &reply),
                &reply.counters.unwrap_or_default(),
            ));
        }
        SubscriptionCommand::Update {
            topic,
            name,
            filters,
            dead_letter_queue,
            sns,
            confirmation,
        } => {
            if dead_letter_queue.as_deref() == Some("") {
                let losses = losses::of_waiting_copies(&client, &topic, &name).await?;
                losses::confirm(confirmation, &losses)?;
            }

            let change = SubscriptionChange {
                subscription: sns.into(),
                filters,
                dead_letter_queue,
                remove_metadata: Vec::new(),
            };
            let updated = client.set_subscription(&topic, &name, change).await;
            updated.map_err(Error::topic(&topic))?;

            let text = format!("subscription {name} of topic {topic} updated");
            output.result(&text, &Record::default().with("subscription", name));
        }
        SubscriptionCommand::Delete { topic, name, confirmation } => {
            let current =
                client.get_subscription(&topic, &name).await.map_err(Error::topic(&topic))?;
            let loss = describe_waiting_messages(&current);
            confirmation.confirm(&format!("Delete subscription {name} of topic {topic}?{loss}"))?;

            client.unsubscribe(&topic, &name).await.map_err(Error::topic(&topic))?;
            let text = format!("subscription {name} of topic {topic} deleted{loss}");
            output.result(&text, &Record::default().with("subscription", name));
        }
        SubscriptionCommand::RotateSecret { topic, name } => {
            let secret = client.renew_secret(&topic, &name).await.map_err(Error::topic(&topic))?;
            output.result(&secret, &Record::default().with("secret", secret.as_str()));
        }
    }
    Ok(true)
}

/// A further line that says what becomes of the waiting messages of a deleted subscription. Empty
/// if none wait.
fn describe_waiting_messages(subscription: &GetSubscriptionReply) -> String {
    let waiting = subscription.waiting;
    if waiting == 0 {
        String::new()
    } else if subscription.paused {
        format!("\nIt is paused, so its {waiting} waiting messages stay; see: tercet flow list")
    } else {
        format!("\nThose of its {waiting} waiting messages that it cannot deliver are dropped.")
    }
}

/// The subscriptions that have `search` in their names.
pub(crate) async fn all_subscriptions(
    client: &Client,
    topic: &str,
    search: &str,
) -> Result<Vec<(String, GetSubscriptionReply)>, tercet_client::Error> {
    let names = all_pages(|after| async move {
        let page = client.list_subscriptions(topic, search, (&after, LIST_PAGE_SIZE)).await?;
        Ok::<_, tercet_client::Error>((page.subscriptions, page.next))
    });

    let mut found = Vec::new();
    for subscription in names.await? {
        match client.get_subscription(topic, &subscription.name).await {
            Ok(reply) => found.push((subscription.name, reply)),
            // It was deleted after it was listed.
            Err(error) if error.is_call_refused() => {}
            Err(error) => return Err(error),
        }
    }
    Ok(found)
}

fn subscription_record(name: &str, reply: &GetSubscriptionReply) -> Record {
    let subscription = reply.subscription.clone().unwrap_or_default();
    let format = Format::of(subscription.format());
    let is_pushed = matches!(subscription.endpoint, Some(Endpoint::Url(_)));
    // A queue gets the bare body in every format but one.
    let is_raw = format != Format::Sns && !(is_pushed && format == Format::Cmq);

    let filter_policy = subscription.filter_policy().to_owned();
    let filter_scope =
        if filter_policy.is_empty() { None } else { Some(Scope::of(subscription.filter_scope())) };
    let has_filters = !subscription.filters.is_empty();

    let state =
        subscription.state().as_str_name().trim_start_matches("SUBSCRIPTION_STATE_").to_lowercase();
    let endpoint = match subscription.endpoint {
        Some(Endpoint::Queue(queue)) => format!("queue {queue}"),
        Some(Endpoint::Url(url)) => url,
        None => String::new(),
    };

    Record::default()
        .with("subscription", name)
        .with("delivers_to", endpoint)
        .with("filter_policy", filter_policy)
        .with("filter_scope", json!(filter_scope))
        .with("filters", subscription.filters)
        .shown_if("filters", has_filters)
        .with("raw_delivery", is_raw)
        .with("waiting", reply.waiting)
        .with("undeliverable", reply.given_up)
        .with("blocked", reply.blocked.as_str())
        .with("dead_letter_queue", subscription.dead_letter_queue)
        .with("state", state)
        .with("delivery_policy", reply.delivery_policy.as_str())
        .wide()
        .shown_if("delivery_policy", is_pushed)
        .with("format", json!(format))
        .wide()
        .shown_if("format", is_pushed && !format.is_of_sns())
        .with("creator", reply.creator.as_str())
        .wide()
        .with_time("created_ms", reply.created_ms)
        .wide()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_subscription_shows_where_it_delivers_and_what_waits() {
        let subscription = Subscription {
            endpoint: Some(Endpoint::Queue("all".to_owned())),
            filters: vec!["a".to_owned(), "b".to_owned()],
            ..Subscription::default()
        };
        let reply = GetSubscriptionReply {
            subscription: Some(subscription),
            waiting: 3,
            ..GetSubscriptionReply::default()
        };
        let json = subscription_record("sport", &reply).json();
        assert_eq!((&json["delivers_to"], &json["waiting"]), (&json!("queue all"), &json!(3)));
        assert_eq!(json["filters"], json!(["a", "b"]));
    }
}
