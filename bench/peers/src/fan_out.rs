//! The point `sns`: a topic delivers each message to ten queues, first raw and then as a signed
//! notification. An operation is one delivery.

use std::sync::atomic::{AtomicBool, Ordering};
use std::time::Duration;

use futures::future::try_join_all;
use serde_json::json;
use tercet_load::process::CostMeasurement;
use tercet_load::recorder::{PhaseResult, Recorder};
use tercet_load::sqs::{SqsCallError, SqsClient};
use tokio::sync::Semaphore;
use tokio::time::sleep;

pub(crate) const RAW: &str = "raw";
pub(crate) const SIGNED: &str = "signed";

const QUEUES: u32 = 10;
const PUBLISHERS: usize = 64;
const CONSUMERS_PER_QUEUE: usize = 64;
/// The publishers wait for the consumers when this many deliveries are outstanding.
const MAX_OUTSTANDING: u32 = 200 * QUEUES;
const POLL_WAIT: Duration = Duration::from_secs(1);

/// One phase, with a topic and queues of its own.
pub(crate) struct FanOut<'a> {
    client: &'a SqsClient,
    phase: &'static str,
    topic_arn: String,
    queue_urls: Vec<String>,
    outstanding: Semaphore,
    is_publishing: AtomicBool,
    is_consuming: AtomicBool,
    recorder: Recorder,
}

impl<'a> FanOut<'a> {
    /// `phase` is [`RAW`] or [`SIGNED`].
    pub(crate) async fn create(
        client: &'a SqsClient,
        phase: &'static str,
    ) -> Result<Self, SqsCallError> {
        let topic_arn = client.create_topic(phase).await?;
        let mut queue_urls = Vec::new();
        for number in 0..QUEUES {
            let name = format!("{phase}-{number}");
            queue_urls.push(client.create_queue(&name, &json!({})).await?);
            let parameters = [
                ("TopicArn", topic_arn.as_str()),
                ("Protocol", "sqs"),
                ("Endpoint", &format!("arn:aws:sqs:us-east-1:000000000000:{name}")),
                ("Attributes.entry.1.key", "RawMessageDelivery"),
                ("Attributes.entry.1.value", &(phase == RAW).to_string()),
            ];
            client.call_sns("Subscribe", &parameters).await?;
        }
        Ok(Self {
            client,
            phase,
            topic_arn,
            queue_urls,
            outstanding: Semaphore::new(MAX_OUTSTANDING as usize),
            is_publishing: AtomicBool::new(true),
            is_consuming: AtomicBool::new(true),
            recorder: Recorder::default(),
        })
    }

    /// Publishes `body` for `duration`, and ends when all copies are deleted.
    pub(crate) async fn measure(
        &self,
        body: &str,
        duration: Duration,
        servers: &[u32],
    ) -> Result<PhaseResult, SqsCallError> {
        self.recorder.restart();
        let costs = CostMeasurement::start(servers);
        let publish = async {
            let publishers = try_join_all((0..PUBLISHERS).map(|_| self.publish(body)));
            let timer = async {
                sleep(duration).await;
                self.is_publishing.store(false, Ordering::Relaxed);
                Ok(())
            };
            tokio::try_join!(publishers, timer)?;
            drop(self.outstanding.acquire_many(MAX_OUTSTANDING).await);
            self.is_consuming.store(false, Ordering::Relaxed);
            Ok(costs.finish(self.recorder.operations()))
        };
        let urls = self.queue_urls.iter().flat_map(|url| [url; CONSUMERS_PER_QUEUE]);
        let (costs, _) =
            tokio::try_join!(publish, try_join_all(urls.map(|url| self.consume(url))))?;
        Ok(PhaseResult { costs, ..self.recorder.result(self.phase) })
    }

    async fn publish(&self, body: &str) -> Result<(), SqsCallError> {
        while self.is_publishing.load(Ordering::Relaxed) {
            let permits = self.outstanding.acquire_many(QUEUES).await;
            permits.expect("it is never closed").forget();
            let parameters = [("TopicArn", self.topic_arn.as_str()), ("Message", body)];
            self.client.call_sns("Publish", &parameters).await?;
        }
        Ok(())
    }

    async fn consume(&self, url: &str) -> Result<(), SqsCallError> {
        while self.is_consuming.load(Ordering::Relaxed) {
            for message in self.client.receive(url, 1, POLL_WAIT).await?.0 {
                if message.body.contains(r#""Signature":"#) != (self.phase == SIGNED) {
                    self.recorder.fail(&"a delivery has the wrong format");
                }
                self.client.delete(url, &message.receipt_handle).await?;
                self.recorder.count(1);
                self.outstanding.add_permits(1);
            }
        }
        Ok(())
    }
}
