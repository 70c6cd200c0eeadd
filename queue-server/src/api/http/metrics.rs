//! The Prometheus metrics of a queue node. `docs/reference/metrics.md` lists them.
//!
//! The number of series is bounded by the limits on queues and topics.

use tercet_machine::ShardId;
use tercet_monitoring::{add_health_metrics, add_node_metrics, shard_label};
use tercet_proto::admin::v1::QuotaStatus;
use tercet_queue_core::{
    Departure, QueueMachine, QueueStatus, QueueTotals, SubscriptionStatus, TopicStatus,
};
use tercet_queue_directory::DirectoryMachine;
use tercet_queue_directory::limits::MAX_NAMES;
use tercet_replica::RaftGroup;
use tercet_telemetry::{Labels, MetricsPage, seconds};

use crate::node::Node;
use crate::service::cluster::problems::health_and_problems;
use crate::service::metrics::request_counters::{CountedRequest, RequestCounts};
use crate::service::{self, QueueService};

/// A queue or a topic at the time of the scrape.
struct Sample<S> {
    labels: Labels,
    status: S,
    requests: RequestCounts,
}

struct QueueReading {
    status: QueueStatus,
    /// The age of the oldest message that is visible, in flight or in backoff.
    oldest_age_ms: u64,
}

type QueueSample = Sample<QueueReading>;

/// The page in Prometheus' text format.
pub(super) async fn render(service: &QueueService) -> String {
    let (health, problems) = health_and_problems(service).await;
    let node = service.node();
    let tls = node.tls_listeners();

    let mut page = MetricsPage::new("tercet");
    add_node_metrics(
        &mut page,
        node.replica(),
        &tls.identity,
        &[&tls.grpc, &tls.public_grpc, &tls.http, &tls.tcp],
    );
    add_health_metrics(&mut page, &health, &problems);

    let help = "Duration of the requests that clients sent to this node";
    page.register("request_duration_seconds", help, service.request_durations().0.clone());
    let help = "Calls that this node refused or delayed because of overload";
    page.counter("requests_shed", help, service.load_shedder().shed_calls());
    let help =
        "Receives and deletes of SQS that waited because of overload or a key pair's rate limit";
    page.counter("requests_delayed", help, service.load_shedder().delayed_calls());
    let help = "RSA signatures that this node has made for notifications of SNS";
    page.counter("notification_signatures", help, node.notifier.signature_count());

    let names =
        node.directory().and_then(|shard| shard.with_machine(DirectoryMachine::name_count).ok());
    page.gauge("names", "Names of queues and topics in use", names.unwrap_or(0) as u64);
    page.gauge("names_limit", "The most names that a cluster can have", MAX_NAMES as u64);

    let shards = node.shards();
    let queues: Vec<_> = shards.iter().flat_map(|shard| read_queues(node, shard)).collect();
    let topics: Vec<_> = shards.iter().flat_map(|shard| read_topics(node, shard)).collect();
    add_queue_gauges(&mut page, &queues);
    add_queue_counters(&mut page, &queues);
    add_topics(&mut page, &topics);
    add_subscriptions(&mut page, &shards);
    add_blocked(&mut page, &shards);
    add_timer_lag(&mut page, &shards);
    add_quotas(&mut page, service::quota_statuses(service).unwrap_or_default());

    page.encode()
}

fn read_queues(node: &Node, shard: &RaftGroup<QueueMachine>) -> Vec<QueueSample> {
    let queues = shard.read_stale(|view| {
        let samples = view.machine.queue_names().filter_map(|(queue, name)| {
            let oldest = view.machine.oldest_unconsumed(view.rows, queue).ok().flatten();
            let oldest_age_ms = oldest.map_or(0, |oldest| view.now.since(oldest));
            Some(Sample {
                labels: queue_labels(name, shard.id()),
                status: QueueReading { status: view.machine.status(queue)?, oldest_age_ms },
                requests: node.request_counters().of(shard.id(), queue.0),
            })
        });
        samples.collect()
    });
    queues.unwrap_or_default()
}

fn read_topics(node: &Node, shard: &RaftGroup<QueueMachine>) -> Vec<Sample<TopicStatus>> {
    let topics = shard.read_stale(|view| {
        let samples = view.machine.topic_names().filter_map(|(topic, name)| {
            Some(Sample {
                labels: [vec![("topic", name.to_owned())], shard_label(shard.id())].concat(),
                status: view.machine.topic_status(topic)?,
                requests: node.request_counters().of(shard.id(), topic.0),
            })
        });
        samples.collect()
    });
    topics.unwrap_or_default()
}

fn queue_labels(name: &str, shard: ShardId) -> Labels {
    let mut labels = vec![("queue", name.to_owned())];
    labels.extend(shard_label(shard));
    labels
}

fn series<S, V>(samples: &[Sample<S>], value: impl Fn(&S) -> V) -> Vec<(Labels, V)> {
    samples.iter().map(|sample| (sample.labels.clone(), value(&sample.status))).collect()
}

fn add_queue_gauge(
    page: &mut MetricsPage,
    queues: &[QueueSample],
    name: &str,
    help: &str,
    value: fn(&QueueStatus) -> u64,
) {
    page.gauges(name, help, series(queues, |queue| value(&queue.status)));
}

fn add_queue_gauges(page: &mut MetricsPage, queues: &[QueueSample]) {
    add_queue_gauge(
        page,
        queues,
        "queue_messages_visible",
        "Messages that can be received",
        |queue| queue.counts.visible,
    );
    add_queue_gauge(
        page,
        queues,
        "queue_messages_in_flight",
        "Messages that were received and are not deleted yet",
        |queue| queue.counts.leased,
    );
    add_queue_gauge(
        page,
        queues,
        "queue_messages_delayed",
        "Messages with a delay, in backoff, or waiting for the dead-letter queue",
        |queue| queue.counts.delayed,
    );
    add_queue_gauge(
        page,
        queues,
        "queue_messages_half",
        "Half messages that wait for a commit",
        |queue| queue.counts.half,
    );
    add_queue_gauge(
        page,
        queues,
        "queue_messages_rewindable",
        "Messages kept for a rewind",
        |queue| queue.counts.rewindable,
    );

    page.gauges(
        "queue_oldest_message_age_seconds",
        "Age of the oldest message that is visible, in flight or in backoff",
        series(queues, |queue| seconds(queue.oldest_age_ms)),
    );
}

fn add_queue_counter(
    page: &mut MetricsPage,
    queues: &[QueueSample],
    name: &str,
    help: &str,
    value: fn(&QueueStatus) -> u64,
) {
    page.counters(name, help, series(queues, |queue| value(&queue.status)));
}

fn add_queue_counters(page: &mut MetricsPage, queues: &[QueueSample]) {
    add_queue_counter(page, queues, "queue_messages_sent", "Messages sent", |queue| {
        queue.totals.sent
    });
    add_queue_counter(page, queues, "queue_messages_received", "Deliveries", |queue| {
        queue.totals.received
    });
    add_queue_counter(
        page,
        queues,
        "queue_messages_entered",
        "Messages that were sent, came from a topic or another queue, or were rewound",
        |queue| queue.totals.entered(),
    );
    add_queue_counter(page, queues, "queue_messages_redelivered", "Repeated deliveries", |queue| {
        queue.totals.redelivered
    });
    add_queue_counter(
        page,
        queues,
        "queue_conflicting_decisions",
        "Commits of half messages that were rolled back, and rollbacks of committed ones",
        |queue| queue.totals.conflicting_decisions,
    );
    add_queue_counter(page, queues, "queue_sent_bytes", "Size of the bodies sent", |queue| {
        queue.totals.sent_bytes
    });

    let left =
        queues.iter().flat_map(|sample| departures(&sample.labels, sample.status.status.totals));
    page.counters("queue_messages_left", "Messages that have left the queue, by reason", left);
    add_requests(page, "queue_", queues);
}

/// One series for each reason. To limit the number of series, a rare reason appears only once it
/// has occurred.
fn departures(labels: &Labels, totals: QueueTotals) -> Vec<(Labels, u64)> {
    let mut series = Vec::new();
    for reason in Departure::ALL {
        let count = totals.left(reason);
        let is_always_shown = matches!(
            reason,
            Departure::Acked | Departure::DeadLettered | Departure::Expired | Departure::GivenUp
        );
        if count > 0 || is_always_shown {
            let mut labels = labels.clone();
            labels.push(("reason", reason.name().to_owned()));
            series.push((labels, count));
        }
    }
    series
}

fn read_subscriptions(machine: &QueueMachine) -> Vec<SubscriptionStatus> {
    let named = machine.topic_names().flat_map(|(topic, _)| machine.subscription_names(topic));
    named.filter_map(|(queue, _)| machine.subscription_status(queue)).collect()
}

fn add_subscriptions(page: &mut MetricsPage, shards: &[RaftGroup<QueueMachine>]) {
    let mut entered = Vec::new();
    let mut waiting = Vec::new();
    let mut left = Vec::new();
    for shard in shards {
        for status in shard.with_machine(read_subscriptions).unwrap_or_default() {
            let SubscriptionStatus { topic_name, name, counts, totals, .. } = status;
            let mut labels = vec![("topic", topic_name), ("subscription", name)];
            labels.extend(shard_label(shard.id()));

            entered.push((labels.clone(), totals.entered()));
            left.extend(departures(&labels, totals));
            waiting.push((labels, counts.visible + counts.leased + counts.delayed));
        }
    }

    page.counters(
        "subscription_messages_entered",
        "Messages that were published or redriven to the subscription",
        entered,
    );
    page.gauges(
        "subscription_messages_waiting",
        "Messages that the subscription has yet to deliver",
        waiting,
    );
    page.counters(
        "subscription_messages_left",
        "Messages that have left the subscription, by reason",
        left,
    );
}

fn add_topics(page: &mut MetricsPage, topics: &[Sample<TopicStatus>]) {
    let published = series(topics, |topic| topic.published);
    page.counters("topic_messages_published", "Messages published", published);
    let waiting = series(topics, |topic| topic.waiting);
    page.gauges("topic_messages_waiting", "Messages that wait for delivery", waiting);
    let subscriptions = series(topics, |topic| topic.subscriptions as u64);
    page.gauges("topic_subscriptions", "Subscriptions of the topic", subscriptions);
    add_requests(page, "topic_", topics);
}

fn add_quotas(page: &mut MetricsPage, statuses: Vec<QuotaStatus>) {
    let mut uses = Vec::new();
    let mut limits = Vec::new();
    for status in statuses {
        let quota = status.quota.unwrap_or_default();
        for (resource, used, limit) in [
            ("queues", status.queues, quota.max_queues),
            ("stored_bytes", status.stored_bytes, quota.max_stored_bytes),
            ("sends_per_second", status.sends_per_s, quota.max_sends_per_s),
        ] {
            let labels = vec![("quota", quota.pattern.clone()), ("resource", resource.to_owned())];
            if let Some(limit) = limit {
                limits.push((labels.clone(), limit));
            }
            uses.push((labels, used));
        }
    }

    page.gauges("quota_used", "What the queues and topics of a quota use", uses);
    page.gauges("quota_limit", "What a quota allows", limits);
}

/// Adds the request counters with names that begin with `prefix`.
fn add_requests<S>(page: &mut MetricsPage, prefix: &str, samples: &[Sample<S>]) {
    for (request, name, help) in CountedRequest::ALL {
        if name.starts_with(prefix) {
            let counts = samples
                .iter()
                .map(|sample| (sample.labels.clone(), sample.requests[request as usize]));
            page.counters(name, help, counts);
        }
    }
}

/// Adds how late the timers of each queue are, for the shards that this node leads. The queues of
/// subscriptions count towards their topic.
fn add_timer_lag(page: &mut MetricsPage, shards: &[RaftGroup<QueueMachine>]) {
    let mut lags = Vec::new();
    for shard in shards.iter().filter(|shard| shard.is_leader()) {
        let late = shard.read_stale(|view| view.machine.timer_lags(view.now)).unwrap_or_default();
        let labelled = late.into_iter().map(|(name, lag_ms)| {
            ([vec![("name", name)], shard_label(shard.id())].concat(), seconds(lag_ms))
        });
        lags.extend(labelled);
    }

    let help = "How long the earliest delay, visibility timeout, backoff or schedule of a queue or topic has been overdue";
    page.gauges("timer_lag_seconds", help, lags);
}

/// Adds the messages that wait because their target queue is missing or full.
fn add_blocked(page: &mut MetricsPage, shards: &[RaftGroup<QueueMachine>]) {
    let mut counts = Vec::new();
    let mut ages = Vec::new();
    for shard in shards {
        let blocked = shard.read_stale(|view| (view.now, view.machine.blocked()));
        let Ok((now, sources)) = blocked else { continue };
        for source in sources {
            let labels = match source.topic {
                Some(topic) => {
                    let names = vec![("topic", topic), ("subscription", source.name)];
                    [names, shard_label(shard.id())].concat()
                }
                None => queue_labels(&source.name, shard.id()),
            };
            counts.push((labels.clone(), source.waiting));
            ages.push((labels, seconds(now.since(source.since))));
        }
    }

    page.gauges("blocked_messages", "Messages that wait for a missing or full queue", counts);
    page.gauges("blocked_age_seconds", "Time since these messages were blocked", ages);
}

#[cfg(test)]
mod tests {
    use crate::service::Origin;
    use std::time::Duration;

    use tercet_proto::queue::v1::*;
    use tokio::time::{Instant, sleep};

    use super::render;
    use crate::service::test_node::TestNode;
    use crate::service::{Caller, ServiceOperation};

    async fn run<O: ServiceOperation>(node: &TestNode, operation: O) {
        let result = node.service.call(&Caller::keyless("test", Origin::LOCAL), operation).await;
        assert_eq!(result.err(), None, "{}", O::NAME);
    }

    /// The value of a series, or 0 if the page does not have it.
    fn value(page: &str, metric: &str, labels: &str) -> f64 {
        let series = format!("{metric}{{{labels}}} ");
        let text = page.lines().find_map(|line| line.strip_prefix(series.as_str()));
        text.map_or(0.0, |text| text.parse().expect("the value is a number"))
    }

    #[tokio::test(flavor = "multi_thread")]
    async fn gauges_show_the_messages_that_wait_for_a_deleted_queue() {
        let node = TestNode::start().await;
        let (target, queue, topic) = (|| "gone".to_owned(), || "q".to_owned(), || "t".to_owned());
        run(&node, CreateQueueRequest { queue: target(), ..Default::default() }).await;
        let count = DeadLetterCount::Failed.into();
        let dead_letter = Some(DeadLetterPolicy { queue: target(), count, max_times: 1 });
        let attributes = Some(QueueAttributes { dead_letter, ..Default::default() });
        run(&node, CreateQueueRequest { queue: queue(), attributes, ..Default::default() }).await;
        run(&node, CreateTopicRequest { topic: topic(), ..Default::default() }).await;
        let endpoint = Some(subscription::Endpoint::Queue(target()));
        let subscription = Some(Subscription { endpoint, ..Default::default() });
        let name = "s".to_owned();
        run(&node, SubscribeRequest { request: None, topic: topic(), name, subscription }).await;
        run(&node, DeleteQueueRequest { request: None, queue: target() }).await;
        assert!(
            !render(&node.service).await.contains("\ntercet_blocked_"),
            "nothing is blocked yet"
        );

        let messages = vec![NewPublication { body: "x".into(), ..Default::default() }; 2];
        run(&node, PublishRequest { topic: topic(), messages, ..Default::default() }).await;
        let messages = vec![NewMessage { body: "x".into(), ..Default::default() }];
        run(&node, SendRequest { queue: queue(), messages, ..Default::default() }).await;
        // The message becomes a dead letter when this lease ends.
        let (max_messages, lease_ms) = (1, Some(100));
        let receive =
            ReceiveRequest { queue: queue(), max_messages, lease_ms, ..Default::default() };
        run(&node, receive).await;

        let deadline = Instant::now() + Duration::from_secs(20);
        for (labels, waiting) in
            [(r#"queue="q",shard="1""#, 1), (r#"topic="t",subscription="s",shard="1""#, 2)]
        {
            let page = loop {
                let page = render(&node.service).await;
                if value(&page, "tercet_blocked_age_seconds", labels) > 0.0 {
                    break page;
                }
                assert!(Instant::now() < deadline, "{labels} is not blocked:\n{page}");
                sleep(Duration::from_millis(10)).await;
            };
            let expected = format!("tercet_blocked_messages{{{labels}}} {waiting}");
            assert!(page.lines().any(|line| line == expected), "no {expected} in:\n{page}");
            assert!(value(&page, "tercet_blocked_age_seconds", labels) < 60.0, "{page}");
        }
    }
}
