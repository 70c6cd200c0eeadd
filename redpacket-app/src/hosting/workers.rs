//! The background tasks of a set. They run while this node serves the set.
//!
//! | where | tasks |
//! |---|---|
//! | each node of the set | consumers of "credits" and "packet-paid"; audit |
//! | leader of the ledger shard | outbox relay, journal publisher, search for orphaned payments, sweep of the suspense account |
//! | leader of the packet shard | sweep of claims and refunds, dropping of old packets |
//!
//! While a restored set is suspended, only the audit and the monitoring of the queue run.

use std::fmt::Display;
use std::sync::Arc;
use std::time::Duration;

use futures::future::BoxFuture;
use redpacket_ledger::ORDER_EVENTS;
use tercet_backup::Restoration;
use tercet_client::Delivery;
use tercet_machine::OutboxStream;
use tercet_runtime::run_restarting;
use tokio::sync::watch;
use tokio::task::JoinSet;
use tokio::time::timeout;

use crate::app::App;
use crate::audit::retention;
use crate::limits::WORKER_CONCURRENCY;
use crate::packet::refunds::PacketRefunds;
use crate::packet::sweep::ClaimSweep;
use crate::pay::orphaned_payments::OrphanSearch;
use crate::pay::outbox_relay;
use crate::queues::{CREDITS, DEAD_WEBHOOKS, PACKET_PAID, Queues};
use crate::set::Set;
use crate::sets::SetShards;
use crate::tenpay::credit_worker::CreditWorker;
use crate::tenpay::journal_publisher::{JournalEncoder, JournalPublisher};

/// Pause after a consumer has failed.
const CONSUMER_RETRY_DELAY: Duration = Duration::from_secs(1);

/// Pause between two checks whether a suspended set has been activated.
const ACTIVATION_POLL: Duration = Duration::from_millis(250);

/// Starts the tasks of a set.
pub(super) fn start(
    app: &App,
    set: &Set,
    encode: JournalEncoder,
    restoration: Option<Restoration>,
    stop: &Stop,
) -> JoinSet<()> {
    let mut workers = Workers { tasks: JoinSet::new(), shards: &set.shards, stop };
    let config = &app.config;
    let Set { queues, pay, tenpay, .. } = set;
    let SetShards { ledger, packets, .. } = &*set.shards;

    // The default outbox stream carries packet payments; `ORDER_EVENTS` carries webhooks.
    for stream in [OutboxStream::default(), ORDER_EVENTS] {
        let ledger = Arc::clone(ledger);
        let queues = queues.clone();
        let webhooks = pay.webhooks.clone();
        workers.spawn("outbox relay", move |stop| {
            outbox_relay::relay(Arc::clone(&ledger), stream, queues.clone(), webhooks.clone(), stop)
        });
    }

    if let Some(topic) = &config.journal_topic {
        let publisher = JournalPublisher {
            shard: Arc::clone(ledger),
            queues: queues.clone(),
            topic: queues.name(topic),
            encode,
        };
        workers.spawn("journal publisher", move |stop| publisher.clone().run(stop));
    }

    let packet_creator = pay.packet_sender.packet_creator.clone();
    let search = OrphanSearch {
        shard: Arc::clone(ledger),
        packet_creator: packet_creator.clone(),
        payments: pay.orphaned_payments.clone(),
    };
    workers.spawn("search for orphans", move |stop| search.clone().run(stop));

    let auditor = Arc::clone(&set.auditor);
    workers.spawn_now("audit", move |stop| Arc::clone(&auditor).run(stop));

    let shard = Arc::clone(packets);
    let retention_ms = config.packet_retention_ms;
    let checkpoints = set.auditor.checkpoints();
    workers.spawn("retention of packets", move |stop| {
        retention::run(Arc::clone(&shard), retention_ms, checkpoints.clone(), stop)
    });

    let credit_worker = Arc::new(CreditWorker::new(tenpay, app.load.clone()));
    let sweep = ClaimSweep {
        shard: Arc::clone(packets),
        queues: queues.clone(),
        credit_status: tenpay.credit_status.clone(),
        credit_worker: Arc::clone(&credit_worker),
        refunds: PacketRefunds { ledger_writer: tenpay.ledger_writer.for_workers() },
        resend_after_ms: config.resend_after_ms,
    };
    workers.spawn("sweep of claims", move |stop| sweep.clone().run(stop));

    let suspended = Arc::clone(&tenpay.suspended);
    workers.spawn("sweep of the suspense account", move |stop| Arc::clone(&suspended).run(stop));

    workers.spawn_consumer(queues.clone(), CREDITS, move |delivery| {
        Arc::clone(&credit_worker).handle(delivery)
    });
    let packet_creator = Arc::new(packet_creator);
    workers.spawn_consumer(queues.clone(), PACKET_PAID, move |delivery| {
        Arc::clone(&packet_creator).handle(delivery)
    });

    let watched = queues.clone();
    workers.spawn_now("queue watch", move |stop| watched.clone().watch(restoration.clone(), stop));

    let queues = queues.clone();
    workers.spawn("creation of queues", move |stop| create_dead_webhooks(queues.clone(), stop));

    workers.tasks
}

/// Tells a worker to stop, by becoming true.
type Stop = watch::Receiver<bool>;

/// Each worker is started again after a panic.
struct Workers<'a> {
    tasks: JoinSet<()>,
    shards: &'a Arc<SetShards>,
    stop: &'a Stop,
}

impl Workers<'_> {
    /// Starts a worker, even while the set is suspended.
    fn spawn_now<F>(&mut self, name: &'static str, run: impl Fn(Stop) -> F + Send + 'static)
    where
        F: Future<Output = ()> + Send + 'static,
    {
        let name = format!("{name} of set {}", self.shards.id.0);
        let stop = self.stop.clone();
        self.tasks.spawn(async move { run_restarting(&name, stop, run).await });
    }

    /// Starts a worker as soon as the set is not suspended. An activated set is never suspended
    /// again.
    fn spawn<F>(&mut self, name: &'static str, run: impl Fn(Stop) -> F + Send + 'static)
    where
        F: Future<Output = ()> + Send + 'static,
    {
        let shards = Arc::clone(self.shards);
        self.spawn_now(name, move |stop| {
            let task = Box::pin(run(stop.clone()));
            run_when_active(Arc::clone(&shards), stop, task)
        });
    }

    /// As [`Self::spawn`], for a consumer of the set's queue for `purpose`.
    fn spawn_consumer<H, W, E>(&mut self, queues: Queues, purpose: &'static str, handle: H)
    where
        H: Fn(Delivery) -> W + Clone + Send + Sync + 'static,
        W: Future<Output = Result<(), E>> + Send + 'static,
        E: Display + Send + 'static,
    {
        self.spawn(purpose, move |stop| consume(queues.clone(), purpose, stop, handle.clone()));
    }
}

async fn run_when_active(shards: Arc<SetShards>, mut stop: Stop, task: BoxFuture<'static, ()>) {
    while shards.may_be_restored() {
        if timeout(ACTIVATION_POLL, stop.wait_for(|stopped| *stopped)).await.is_ok() {
            return;
        }
    }
    task.await;
}

async fn create_dead_webhooks(queues: Queues, mut stop: Stop) {
    queues.create_queue(&queues.name(DEAD_WEBHOOKS), &mut stop).await;
}

/// Creates a queue if necessary, and consumes it until `stop`. After a failure it starts again.
async fn consume<H, W, E>(queues: Queues, purpose: &'static str, mut stop: Stop, handle: H)
where
    H: Fn(Delivery) -> W + Clone + Send + Sync + 'static,
    W: Future<Output = Result<(), E>> + Send + 'static,
    E: Display + Send + 'static,
{
    let queue = &queues.name(purpose);
    while !*stop.borrow() {
        queues.create_queue(queue, &mut stop).await;

        let consumer = queues.consumer(queue);
        if let Err(error) = consumer.run(handle.clone(), WORKER_CONCURRENCY, stop.clone()).await {
            tracing::warn!(queue, %error, "cannot consume the queue; retrying");
            tokio::select! {
                () = tokio::time::sleep(CONSUMER_RETRY_DELAY) => {}
                _ = stop.wait_for(|stopped| *stopped) => return,
            }
        }
    }
}
