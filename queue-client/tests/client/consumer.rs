//! The consumer: leases last as long as the work, failed messages are retried later, and failing
//! nodes do not end it.

use std::sync::Arc;
use std::time::Duration;

use tercet_client::{Client, ClientConfig, Consumer, ConsumerConfig, Delivery, Error};
use tercet_proto::outcome;
use tokio::sync::{Notify, Semaphore, mpsc, watch};
use tokio::task::JoinHandle;
use tokio::time::Instant;
use tonic::Code;

use crate::fake::{Node, Scripted, TIMEOUT, client, with_test_timeout};

/// Unknown key pair or wrong secret. The consumer treats it as temporary, because a new key pair
/// may not have reached every node yet.
const KEY_WRONG: u16 = outcome::API_REFUSALS + 27;

const CONCURRENCY: usize = 4;

const CONFIG: ConsumerConfig = ConsumerConfig {
    lease: Duration::from_secs(60),
    wait: TIMEOUT,
    retry_first: Duration::from_millis(100),
    retry_cap: Duration::from_secs(1),
};

/// The lease time in tests that extend leases. It is long enough that, even on a busy machine, the
/// reply to an extension arrives within half of it.
const LEASE: Duration = Duration::from_secs(2);

/// A running consumer and the means to stop it.
struct RunningConsumer {
    stop: watch::Sender<bool>,
    task: JoinHandle<Result<(), Error>>,
}

impl RunningConsumer {
    fn start<W>(
        node: &Node,
        config: ConsumerConfig,
        handler: impl Fn(Delivery) -> W + Send + Sync + 'static,
    ) -> Self
    where
        W: Future<Output = Result<(), &'static str>> + Send + 'static,
    {
        Self::with_client(&client(&[node]), config, handler)
    }

    fn with_client<W>(
        client: &Client,
        config: ConsumerConfig,
        handler: impl Fn(Delivery) -> W + Send + Sync + 'static,
    ) -> Self
    where
        W: Future<Output = Result<(), &'static str>> + Send + 'static,
    {
        let (stop, stopped) = watch::channel(false);
        let consumer = Consumer::new(client, "q", config);
        Self {
            stop,
            task: tokio::spawn(async move { consumer.run(handler, CONCURRENCY, stopped).await }),
        }
    }

    async fn stop(self) {
        self.stop.send_replace(true);
        with_test_timeout(self.task)
            .await
            .expect("join the task")
            .expect("the consumer stops without an error");
    }
}

/// A client with a short attempt timeout.
fn client_with_timeout(node: &Node, attempt_timeout: Duration) -> Client {
    let config = ClientConfig { attempt_timeout, ..ClientConfig::new([node.address_text()]) };
    Client::new(config).expect("create the client")
}

#[tokio::test]
async fn processed_messages_are_acknowledged() {
    let node = Node::start();
    for receipt in 1..=9 {
        node.add_message(receipt, 0);
    }
    let running = RunningConsumer::start(&node, CONFIG, |_| async { Ok(()) });
    let mut acked: Vec<u64> =
        node.wait_for_calls("Ack", 9).await.iter().map(|ack| ack.numbers[0]).collect();
    acked.sort_unstable();
    assert_eq!(acked, (1..=9).collect::<Vec<_>>());
    running.stop().await;
    assert!(node.calls("Release").is_empty());
}

#[tokio::test]
async fn lease_is_extended_for_as_long_as_the_work_takes() {
    let node = Node::start();
    node.add_message(1, 0);
    // This refusal concerns the key pair, not the lease.
    node.script(
        "Extend",
        Scripted::Fail(outcome::refused(
            Code::Unauthenticated,
            KEY_WRONG,
            "the key pair is not known",
        )),
    );
    let (resume, done) = (Arc::new(Notify::new()), Arc::new(Notify::new()));
    let config = ConsumerConfig { lease: LEASE, ..CONFIG };
    let running = RunningConsumer::start(&node, config, {
        let (resume, done) = (Arc::clone(&resume), Arc::clone(&done));
        move |delivery| {
            let (resume, done) = (Arc::clone(&resume), Arc::clone(&done));
            async move {
                resume.notified().await;
                assert!(!delivery.lease.is_lost(), "the lease was lost despite extensions");
                done.notify_one();
                Ok(())
            }
        }
    });
    let extensions = node.wait_for_calls("Extend", 3).await;
    assert!(extensions.iter().all(|extend| extend.numbers == [1]));
    resume.notify_one();
    with_test_timeout(done.notified()).await;
    assert_eq!(node.wait_for_calls("Ack", 1).await[0].numbers, [1]);
    running.stop().await;
}

#[tokio::test]
async fn a_lost_lease_is_reported_and_finished_work_is_acknowledged_late() {
    let node = Node::start();
    node.add_message(1, 0);
    node.state.expired_receipts.lock().push(1);
    let lost = Arc::new(Notify::new());
    let config = ConsumerConfig { lease: LEASE, ..CONFIG };
    let running = RunningConsumer::start(&node, config, {
        let lost = Arc::clone(&lost);
        move |mut delivery| {
            let lost = Arc::clone(&lost);
            async move {
                delivery.lease.lost().await;
                lost.notify_one();
                Ok(())
            }
        }
    });
    with_test_timeout(lost.notified()).await;
    running.stop().await;
    assert_eq!((node.calls("Ack").len(), node.calls("Release").len()), (1, 0));
    assert_eq!(node.calls("Extend").len(), 1, "a lost lease was extended again");
}

#[tokio::test]
async fn a_lease_presumed_lost_is_still_acknowledged() {
    let node = Node::start();
    node.add_message(1, 0);
    node.script("Extend", Scripted::Hang);
    let config = ConsumerConfig { lease: Duration::from_millis(200), ..CONFIG };
    let running = RunningConsumer::start(&node, config, |mut delivery| async move {
        delivery.lease.lost().await;
        Ok(())
    });
    assert_eq!(node.wait_for_calls("Ack", 1).await[0].numbers, [1]);
    running.stop().await;
}

#[tokio::test]
async fn the_lease_of_a_late_message_is_extended_at_once() {
    let node = Node::start();
    node.add_message(1, 0);
    node.state.expired_receipts.lock().push(1);
    // The first receive leases the message but never replies. Its retry delivers the message when
    // half of the lease has already passed.
    node.script("Receive", Scripted::LeaseAndHang);
    let config = ConsumerConfig { lease: 2 * LEASE, wait: LEASE / 2, ..CONFIG };
    let (lost, mut waits) = mpsc::unbounded_channel();
    let running = RunningConsumer::with_client(
        &client_with_timeout(&node, LEASE / 2),
        config,
        move |mut delivery| {
            let (lost, started) = (lost.clone(), Instant::now());
            async move {
                delivery.lease.lost().await;
                lost.send(started.elapsed()).map_err(|_| "the test has ended")
            }
        },
    );
    let waited = with_test_timeout(waits.recv()).await.expect("the lease is lost");
    assert!(waited < LEASE, "{waited:?}");
    running.stop().await;
}

#[tokio::test]
async fn failed_work_is_released_with_a_growing_pause() {
    let node = Node::start();
    node.add_message(1, 0);
    node.add_message(2, 2);
    node.add_message(3, 60);
    let running = RunningConsumer::start(&node, CONFIG, |_| async { Err("handler failed") });
    let mut releases = node.wait_for_calls("Release", 3).await;
    running.stop().await;
    releases.sort_unstable_by_key(|release| release.numbers[0]);
    for (release, longest_ms) in releases.iter().zip([100, 400, 1000]) {
        assert!(
            release.failed && (longest_ms / 2..=longest_ms).contains(&release.delay_ms),
            "{release:?} of {longest_ms} ms"
        );
    }
    assert!(node.calls("Ack").is_empty());
}

#[tokio::test]
async fn panic_fails_one_message_and_no_other() {
    let node = Node::start();
    for receipt in 1..=3 {
        node.add_message(receipt, 0);
    }
    let running = RunningConsumer::start(&node, CONFIG, |delivery| async move {
        assert_ne!(delivery.message.id, 2, "a bad message");
        Ok(())
    });
    assert!(
        node.wait_for_calls("Release", 1)
            .await
            .iter()
            .all(|release| release.failed && release.numbers == [2])
    );
    node.wait_for_calls("Ack", 2).await;
    running.stop().await;
}

#[tokio::test]
async fn dead_node_does_not_end_the_consumer() {
    let mut node = Node::start();
    let running = RunningConsumer::start(&node, CONFIG, |_| async { Ok(()) });
    for receipt in 1..=3 {
        node.wait_for_calls("Receive", 1).await;
        node.kill();
        node.add_message(receipt, 0);
        node.restart();
        let acked = node.wait_for_calls("Ack", usize::try_from(receipt).expect("fits")).await;
        assert_eq!(acked.last().map(|ack| ack.numbers.clone()), Some(vec![receipt]));
    }
    running.stop().await;
}

#[tokio::test]
async fn messages_are_received_only_for_free_slots() {
    let node = Node::start();
    for receipt in 1..=20 {
        node.add_message(receipt, 0);
    }
    let (started, gate) = (Arc::new(Semaphore::new(0)), Arc::new(Semaphore::new(0)));
    let running = RunningConsumer::start(&node, CONFIG, {
        let (started, gate) = (Arc::clone(&started), Arc::clone(&gate));
        move |_| {
            let (started, gate) = (Arc::clone(&started), Arc::clone(&gate));
            async move {
                started.add_permits(1);
                gate.acquire().await.map_err(|_| "the semaphore is closed")?.forget();
                Ok(())
            }
        }
    });
    with_test_timeout(started.acquire_many(4)).await.expect("four handlers start").forget();
    assert_eq!(
        node.calls("Receive").iter().map(|receive| receive.numbers[0]).collect::<Vec<_>>(),
        [4]
    );
    gate.add_permits(1);
    with_test_timeout(started.acquire()).await.expect("the next handler starts").forget();
    assert_eq!(started.available_permits(), 0);
    assert_eq!(node.calls("Receive")[1].numbers, [1]);
    gate.add_permits(19);
    node.wait_for_calls("Ack", 20).await;
    running.stop().await;
    assert!(node.calls("Receive").iter().all(|receive| receive.numbers[0] <= 4));
}

#[tokio::test]
async fn stop_releases_received_messages() {
    let node = Node::start();
    node.add_message(7, 0);
    node.script("Receive", Scripted::LeaseAndHang);
    let running = RunningConsumer::start(&node, CONFIG, |_| async { Ok(()) });
    node.wait_for_calls("Receive", 1).await;
    running.stop().await;
    let releases = node.calls("Release");
    assert_eq!((releases.len(), releases[0].numbers.clone()), (1, vec![7]));
    assert!(!releases[0].failed && releases[0].delay_ms == 0, "{releases:?}");
}

#[tokio::test]
async fn stop_waits_for_running_handlers() {
    let node = Node::start();
    node.add_message(1, 0);
    let (started, resume) = (Arc::new(Notify::new()), Arc::new(Notify::new()));
    let running = RunningConsumer::start(&node, CONFIG, {
        let (started, resume) = (Arc::clone(&started), Arc::clone(&resume));
        move |_| {
            let (started, resume) = (Arc::clone(&started), Arc::clone(&resume));
            async move {
                started.notify_one();
                resume.notified().await;
                Ok(())
            }
        }
    });
    with_test_timeout(started.notified()).await;
    running.stop.send_replace(true);
    // Stopping cancels the second poll, but not the handler.
    node.wait_for_calls("Receive", 2).await;
    assert!(!running.task.is_finished());
    resume.notify_one();
    running.stop().await;
    assert_eq!(node.calls("Ack").len(), 1);
}

#[tokio::test]
async fn stop_does_not_wait_for_a_node_that_is_down() {
    let mut node = Node::start();
    let running =
        RunningConsumer::with_client(&client_with_timeout(&node, LEASE / 4), CONFIG, |_| async {
            Ok(())
        });
    node.wait_for_calls("Receive", 1).await;
    node.kill();
    running.stop().await;
}

#[tokio::test]
async fn a_consumer_never_polls_without_waiting() {
    let node = Node::start();
    let running = RunningConsumer::start(
        &node,
        ConsumerConfig { wait: Duration::ZERO, ..CONFIG },
        |_| async { Ok(()) },
    );
    assert!(
        node.wait_for_calls("Receive", 1).await[0].delay_ms > 0,
        "the poll must wait at the node"
    );
    running.stop().await;
}

#[tokio::test]
async fn dropping_the_stop_sender_stops_the_consumer() {
    let node = Node::start();
    let running = RunningConsumer::start(&node, CONFIG, |_| async { Ok(()) });
    node.wait_for_calls("Receive", 1).await;
    drop(running.stop);
    with_test_timeout(running.task)
        .await
        .expect("join the task")
        .expect("the consumer stops without an error");
}

#[tokio::test]
async fn a_refused_receive_ends_the_consumer() {
    let node = Node::start();
    node.script("Receive", Scripted::Fail(outcome::refused(Code::NotFound, 4, "no such queue")));
    let running = RunningConsumer::start(&node, CONFIG, |_| async { Ok(()) });
    let result = with_test_timeout(running.task).await.expect("join the task");
    assert_eq!(result, Err(Error::Refused { number: 4, text: "no such queue".to_owned() }));
}

#[tokio::test]
async fn a_temporary_refusal_does_not_end_the_consumer() {
    let node = Node::start();
    let refusal =
        |number| Scripted::Fail(outcome::refused(Code::FailedPrecondition, number, "not now"));
    node.script("OpenSession", refusal(outcome::TOO_MANY_SESSIONS));
    node.script("Receive", refusal(outcome::TOO_MANY_LEASED));
    node.script("Receive", refusal(KEY_WRONG));
    node.add_message(1, 0);
    let running = RunningConsumer::start(&node, CONFIG, |_| async { Ok(()) });
    node.wait_for_calls("Ack", 1).await;
    running.stop().await;
}
