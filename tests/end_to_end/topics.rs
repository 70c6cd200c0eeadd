//! Topics deliver to the subscriptions with a matching filter: to queues in any shard, and to HTTP
//! endpoints, including those that fail and recover.

use std::sync::Arc;
use std::sync::atomic::{AtomicU16, Ordering};
use std::time::Duration;

use bytes::Bytes;
use tercet_client::{
    Client, ContentFormat, Endpoint, Error, FilterKind, Message, NewPublication, QueueAttributes,
    Receive, RetryStrategy, Subscription, TopicAttributes,
};
use tercet_tests::local::LocalCluster;
use tercet_wait::Wait;
use tokio::io::{AsyncReadExt as _, AsyncWriteExt as _};
use tokio::net::{TcpListener, TcpStream};
use tokio::sync::mpsc;

use crate::fixtures::bodies;

pub(crate) fn publication(body: &str, tags: &[&str]) -> NewPublication {
    let tags = tags.iter().map(|tag| (*tag).to_owned()).collect();
    NewPublication {
        body: Bytes::copy_from_slice(body.as_bytes()),
        tags,
        ..NewPublication::default()
    }
}

pub(crate) async fn receive_at_least(client: &Client, queue: &str, count: usize) -> Vec<Message> {
    let mut received = Vec::new();
    while received.len() < count {
        let options = Receive {
            max_messages: count.min(128),
            wait: Duration::from_secs(30),
            ..Receive::default()
        };
        let messages = client.receive(queue, options).await.expect("receive");
        assert!(!messages.is_empty(), "{queue}: expected {count} messages, got {}", received.len());
        received.extend(messages);
    }
    received
}

pub(crate) fn queue_subscription(queue: &str, filters: &[&str]) -> Subscription {
    Subscription {
        endpoint: Some(Endpoint::Queue(queue.to_owned())),
        filters: filters.iter().map(|filter| (*filter).to_owned()).collect(),
        ..Subscription::default()
    }
}

async fn tags_select_subscriptions(client: &Client) {
    client
        .create_topic("news", FilterKind::Tags, TopicAttributes::default())
        .await
        .expect("create the topic");
    let refused = client.publish("news", vec![publication("unmatched", &[])]).await;
    assert!(
        matches!(refused, Err(Error::Refused { .. })),
        "published without subscribers: {refused:?}"
    );
    // Several queues, so that they are in more than one shard.
    for queue in ["all", "sport", "chess", "go"] {
        client.create_queue(queue, QueueAttributes::default()).await.expect("create the queue");
    }
    client.subscribe("news", "all", queue_subscription("all", &[])).await.expect("subscribe");
    for queue in ["sport", "chess", "go"] {
        client
            .subscribe("news", queue, queue_subscription(queue, &[queue]))
            .await
            .expect("subscribe");
    }
    let reply = client
        .publish("news", vec![publication("plain", &[]), publication("goal", &["sport", "go"])])
        .await;
    let ids = reply.expect("publish").ids;
    let all = receive_at_least(client, "all", 2).await;
    assert_eq!(bodies(&all), ["plain", "goal"]);
    let published = all[1].published.as_ref().expect("the message has its topic");
    assert_eq!((published.topic.as_str(), published.id), ("news", ids[1]));
    assert_eq!(bodies(&receive_at_least(client, "sport", 1).await), ["goal"]);
    assert_eq!(bodies(&receive_at_least(client, "go", 1).await), ["goal"]);
    let options = Receive { max_messages: 10, wait: Duration::ZERO, ..Receive::default() };
    assert!(client.receive("chess", options).await.expect("receive").is_empty());
    assert!(client.delete_topic("news").await.is_err(), "deleted a topic with subscriptions");
}

async fn routing_keys_select_subscriptions(client: &Client) {
    client
        .create_topic("routes", FilterKind::Routing, TopicAttributes::default())
        .await
        .expect("create the topic");
    for queue in ["star", "hash"] {
        client.create_queue(queue, QueueAttributes::default()).await.expect("create the queue");
    }
    client
        .subscribe("routes", "star", queue_subscription("star", &["1.*.0"]))
        .await
        .expect("subscribe");
    client
        .subscribe("routes", "hash", queue_subscription("hash", &["1.#.0"]))
        .await
        .expect("subscribe");
    let with_routing_key = |body: &str, key: &str| NewPublication {
        routing_key: key.to_owned(),
        ..publication(body, &[])
    };
    client
        .publish(
            "routes",
            vec![with_routing_key("near", "1.2.0"), with_routing_key("far", "1.2.3.4.0")],
        )
        .await
        .expect("publish");
    assert_eq!(bodies(&receive_at_least(client, "star", 1).await), ["near"]);
    assert_eq!(bodies(&receive_at_least(client, "hash", 2).await), ["near", "far"]);
}

/// The status with which a [`WebhookReceiver`] never responds.
pub(crate) const NO_RESPONSE: u16 = 0;

/// An HTTP endpoint that records its requests. A test can change the status of its responses.
pub(crate) struct WebhookReceiver {
    pub(crate) url: String,
    pub(crate) status: Arc<AtomicU16>,
    posts: mpsc::UnboundedReceiver<String>,
}

impl WebhookReceiver {
    pub(crate) async fn listen(status: u16) -> Self {
        let listener = TcpListener::bind("127.0.0.1:0").await.expect("bind a port");
        let url = format!("http://{}/inbox", listener.local_addr().expect("address"));
        let status = Arc::new(AtomicU16::new(status));
        let (sender, posts) = mpsc::unbounded_channel();
        let shared_status = Arc::clone(&status);
        tokio::spawn(async move {
            while let Ok((stream, _)) = listener.accept().await {
                tokio::spawn(respond(stream, Arc::clone(&shared_status), sender.clone()));
            }
        });
        Self { url, status, posts }
    }

    /// Waits for the next request. The timeout is long, because a push that was in flight when its
    /// leader died is repeated only after its lease of 30 s.
    pub(crate) async fn next(&mut self) -> String {
        let post = tokio::time::timeout(Duration::from_secs(60), self.posts.recv()).await;
        post.expect("a request arrives in time").expect("the endpoint is running")
    }

    /// Takes the requests that have arrived.
    pub(crate) fn take_arrived(&mut self) -> Vec<String> {
        std::iter::from_fn(|| self.posts.try_recv().ok()).collect()
    }
}

/// Reads one request and responds to it.
async fn respond(
    mut stream: TcpStream,
    status: Arc<AtomicU16>,
    posts: mpsc::UnboundedSender<String>,
) {
    let mut request_bytes = Vec::new();
    let mut buffer = [0_u8; 4096];
    let text = loop {
        let Ok(count) = stream.read(&mut buffer).await else { return };
        if count == 0 {
            return;
        }
        request_bytes.extend_from_slice(&buffer[..count]);
        let text = String::from_utf8_lossy(&request_bytes).into_owned();
        let Some((head, body)) = text.split_once("\r\n\r\n") else { continue };
        let length = head.to_ascii_lowercase().lines().find_map(|line| {
            line.strip_prefix("content-length:")
                .and_then(|length| length.trim().parse::<usize>().ok())
        });
        if body.len() >= length.unwrap_or(0) {
            break text;
        }
    };
    // Read the status first: once the test sees the request, it may change the status.
    let status = status.load(Ordering::Relaxed);
    // The test may have ended.
    let _ = posts.send(text);
    match status {
        NO_RESPONSE => std::future::pending().await,
        status => {
            let response = format!("HTTP/1.1 {status} x\r\ncontent-length: 0\r\n\r\n");
            let _ = stream.write_all(response.as_bytes()).await;
        }
    }
}

pub(crate) fn url_subscription(url: &str, format: ContentFormat) -> Subscription {
    Subscription {
        endpoint: Some(Endpoint::Url(url.to_owned())),
        strategy: RetryStrategy::ExponentialDecay.into(),
        format: format.into(),
        ..Subscription::default()
    }
}

async fn hanging_endpoint_delays_no_other_push(client: &Client) {
    let (mut healthy, mut failing, hanging) = (
        WebhookReceiver::listen(204).await,
        WebhookReceiver::listen(500).await,
        WebhookReceiver::listen(NO_RESPONSE).await,
    );
    client
        .create_topic("push", FilterKind::Tags, TopicAttributes::default())
        .await
        .expect("create the topic");
    let subscribe = |name: &'static str, url: String, format| async move {
        client.subscribe("push", name, url_subscription(&url, format)).await.expect("subscribe")
    };
    subscribe("hanging", hanging.url.clone(), ContentFormat::Json).await;
    subscribe("failing", failing.url.clone(), ContentFormat::Json).await;
    subscribe("healthy", healthy.url.clone(), ContentFormat::Simplified).await;
    let id =
        client.publish("push", vec![publication("hello", &["a", "b"])]).await.expect("publish").ids
            [0];

    let post = healthy.next().await;
    assert!(
        post.starts_with("POST /inbox HTTP/1.1\r\n") && post.ends_with("\r\n\r\nhello"),
        "{post}"
    );
    assert!(
        post.contains(&format!("x-cmq-message-id: {id}"))
            && post.contains("x-cmq-message-tag: a, b"),
        "{post}"
    );

    let failed = failing.next().await;
    assert!(
        failed.contains(&format!("\"msgId\":\"{id}\"")) && failed.contains("\"msgBody\":\"hello\""),
        "{failed}"
    );
    failing.status.store(200, Ordering::Relaxed);
    assert!(failing.next().await.contains("hello"), "the failed push must be retried");
    let wait = Wait::up_to(Duration::from_secs(60));
    loop {
        let waiting =
            client.get_subscription("push", "failing").await.expect("get the subscription").waiting;
        if waiting == 0 {
            break;
        }
        wait.check("the delivered push is still pending");
        tokio::task::yield_now().await;
    }
    let waiting =
        client.get_subscription("push", "hanging").await.expect("get the subscription").waiting;
    assert_eq!(waiting, 1, "the undelivered push must stay pending");
    client.unsubscribe("push", "hanging").await.expect("unsubscribe");
}

#[tokio::test(flavor = "multi_thread")]
async fn publications_reach_each_matching_subscription() {
    let cluster = LocalCluster::start();
    let client = cluster.client().await;
    tags_select_subscriptions(&client).await;
    routing_keys_select_subscriptions(&client).await;
    hanging_endpoint_delays_no_other_push(&client).await;
}
