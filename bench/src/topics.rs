//! `tercet-bench topics`: what a publish to many queues costs, and how fast a distant subscriber is
//! served.

use std::path::PathBuf;
use std::sync::Arc;
use std::sync::atomic::{AtomicUsize, Ordering};
use std::time::Duration;

use tercet_cli::cluster_dir::{ClusterDir, NodeKind};
use tercet_cli::error::Error;
use tercet_cli::local::LocalClusterOptions;
use tercet_cli::{connection, output};
use tercet_client::{
    Client, ContentFormat, Endpoint, FilterKind, NewPublication, QueueAttributes, Subscription,
    TopicAttributes,
};
use tokio::io::{AsyncReadExt as _, AsyncWriteExt as _};
use tokio::net::{TcpListener, TcpStream};
use tokio::time::{Instant, sleep};

use crate::goal::Goal;
use crate::temporary_cluster::TemporaryCluster;

const QUEUES: usize = 100;
const BODY_BYTES: usize = 16 * 1024;
const PUBLISHES: u64 = 30;
/// Each publish is forwarded before the next one, so that they share nothing.
const PUBLISH_PAUSE: Duration = Duration::from_millis(333);
const MAX_KB_PER_PUBLISH: f64 = 250.0;

const PUSHES: usize = 20_000;
const PUBLISH_BATCH: usize = 100;
/// The body of a push. No header has this byte, so it marks the end of a request.
const PUSH_BODY: u8 = 7;
const SUBSCRIBER_DELAY: Duration = Duration::from_millis(200);
const PUSH_TIMEOUT: Duration = Duration::from_secs(30);
const MIN_PUSHES_PER_S: f64 = 1_000.0;

/// Publish 16 KiB to 100 queues in two shards, and then push to a subscriber that takes 200 ms.
///
/// Exits with 0 only if a publish takes at most 250 kB of traffic, and 1,000 pushes a second
/// arrive. All traffic on the loopback interface counts, so nothing else should use it.
#[derive(Clone, Debug, clap::Args)]
#[command(after_help = "Example: tercet-bench topics")]
pub(crate) struct TopicsBenchmark {
    /// Directory in which the cluster is made [default: $TMPDIR or /var/tmp].
    #[arg(long)]
    dir: Option<PathBuf>,
}

impl TopicsBenchmark {
    /// Prints the goals. Returns whether all are met.
    pub(crate) async fn run(self) -> Result<bool, Error> {
        let options =
            LocalClusterOptions { queue_shards: Some(2), ..LocalClusterOptions::default() };
        let cluster = TemporaryCluster { parent: self.dir, options, volume_mib: None };
        let goals = Box::pin(cluster.run(measure, |_| true)).await?;

        goals.iter().for_each(|goal| output::out(&goal.text()));
        Ok(goals.iter().all(|goal| goal.is_met))
    }
}

async fn measure(directory: &ClusterDir) -> Result<[Goal; 2], Error> {
    let config = connection::client_config(directory.cluster()?.addresses(NodeKind::Queue));
    let client = Client::new(config).map_err(Error::call("connect"))?;
    Ok([measure_traffic(&client).await?, measure_pushes(&client).await?])
}

async fn measure_traffic(client: &Client) -> Result<Goal, Error> {
    const TOPIC: &str = "to-queues";
    let queues: Vec<String> = (0..QUEUES).map(|number| format!("q{number}")).collect();
    for queue in &queues {
        let created = client.create_queue(queue, QueueAttributes::default()).await;
        created.map_err(Error::call("create a queue"))?;
    }
    create_topic(client, TOPIC, queues.iter().cloned().map(Endpoint::Queue).collect()).await?;

    let before = loopback_bytes()?;
    for _ in 0..PUBLISHES {
        publish(client, TOPIC, vec![0; BODY_BYTES], 1).await?;
        sleep(PUBLISH_PAUSE).await;
    }
    let bytes = (loopback_bytes()? - before) / PUBLISHES;

    for queue in &queues {
        let found = client.get_queue(queue).await.map_err(Error::call("read a queue"))?;
        let count = found.counters.unwrap_or_default().visible;
        if count != PUBLISHES {
            return Err(Error::Other(format!("queue {queue} has {count} of {PUBLISHES} messages")));
        }
    }
    Ok(Goal::at_most("traffic of a publish", bytes as f64 / 1000.0, MAX_KB_PER_PUBLISH, "kB"))
}

async fn measure_pushes(client: &Client) -> Result<Goal, Error> {
    const TOPIC: &str = "to-url";
    let listener = TcpListener::bind("127.0.0.1:0").await.map_err(Error::call("listen"))?;
    let address = listener.local_addr().map_err(Error::call("listen"))?;
    let accepted = Arc::new(AtomicUsize::new(0));
    tokio::spawn(serve(listener, Arc::clone(&accepted)));
    create_topic(client, TOPIC, vec![Endpoint::Url(format!("http://{address}/"))]).await?;

    let began = Instant::now();
    for _ in 0..PUSHES / PUBLISH_BATCH {
        publish(client, TOPIC, vec![PUSH_BODY], PUBLISH_BATCH).await?;
    }
    while accepted.load(Ordering::Relaxed) < PUSHES && began.elapsed() < PUSH_TIMEOUT {
        sleep(SUBSCRIBER_DELAY).await;
    }

    let rate = accepted.load(Ordering::Relaxed) as f64 / began.elapsed().as_secs_f64();
    let detail = format!("{rate:.0} a second; at least {MIN_PUSHES_PER_S}");
    Ok(Goal::new("pushes", rate >= MIN_PUSHES_PER_S, detail))
}

async fn create_topic(client: &Client, topic: &str, endpoints: Vec<Endpoint>) -> Result<(), Error> {
    let created = client.create_topic(topic, FilterKind::Tags, TopicAttributes::default()).await;
    created.map_err(Error::call("create a topic"))?;

    for (number, endpoint) in endpoints.into_iter().enumerate() {
        let subscription = Subscription {
            endpoint: Some(endpoint),
            format: ContentFormat::Simplified.into(),
            ..Subscription::default()
        };
        let subscribed = client.subscribe(topic, &format!("s{number}"), subscription).await;
        subscribed.map_err(Error::call("subscribe"))?;
    }
    Ok(())
}

async fn publish(client: &Client, topic: &str, body: Vec<u8>, count: usize) -> Result<(), Error> {
    let message = NewPublication { body: body.into(), ..NewPublication::default() };
    client.publish(topic, vec![message; count]).await.map(drop).map_err(Error::call("publish"))
}

async fn serve(listener: TcpListener, accepted: Arc<AtomicUsize>) {
    while let Ok((stream, _)) = listener.accept().await {
        tokio::spawn(respond(stream, Arc::clone(&accepted)));
    }
}

async fn respond(mut stream: TcpStream, accepted: Arc<AtomicUsize>) -> std::io::Result<()> {
    let mut buffer = [0; 4096];
    while let count @ 1.. = stream.read(&mut buffer).await? {
        if buffer[count - 1] == PUSH_BODY {
            sleep(SUBSCRIBER_DELAY).await;
            stream.write_all(b"HTTP/1.1 204 No Content\r\n\r\n").await?;
            accepted.fetch_add(1, Ordering::Relaxed);
        }
    }
    Ok(())
}

/// All bytes that have crossed the loopback interface, with the headers of their packets.
fn loopback_bytes() -> Result<u64, Error> {
    const DEVICES: &str = "/proc/net/dev";
    let table = std::fs::read_to_string(DEVICES).map_err(Error::call(DEVICES))?;
    let counters = table.lines().find_map(|line| line.trim_start().strip_prefix("lo:"));
    let bytes = counters.and_then(|counters| counters.split_whitespace().next()?.parse().ok());
    bytes.ok_or_else(|| Error::Other(format!("{DEVICES} lists no loopback interface")))
}
