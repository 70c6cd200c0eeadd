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

use redpacket_ledger::ORDER_EVENTS;
use tercet_backup::Restoration;
use tercet_client::Delivery;
use tercet_machine::OutboxStream;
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
    stop: &watch::Receiver<bool>,
) -> JoinSet<()> {
    let mut workers = Workers { tasks: JoinSet::new(), shards: &set.shards, stop };
    let config = &app.config;
    let Set { queues, pay, tenpay, .. } = set;
    let SetShards { ledger, packets, .. } = &*set.shards;

    // The default outbox stream carries packet payments; `ORDER_EVENTS` carries webhooks.
    for stream in [OutboxStream::default(), ORDER_EVENTS] {
        let relay = outbox_relay::relay(
            Arc::clone(ledger),
            stream,
            queues.clone(),
            pay.webhooks.clone(),
            stop.clone(),
        );
        workers.spawn(relay);
    }

    if let Some(topic) = &config.journal_topic {
        let publisher = JournalPublisher {
            shard: Arc::clone(ledger),
            queues: queues.clone(),
            topic: queues.name(topic),
            encode,
        };
        workers.spawn(publisher.run(stop.clone()));
    }

    let packet_creator = pay.packet_sender.packet_creator.clone();
    let search = OrphanSearch {
        shard: Arc::clone(ledger),
        packet_creator: packet_creator.clone(),
        payments: pay.orphaned_payments.clone(),
    };
    workers.spawn(search.run(stop.clone()));

    workers.tasks.spawn(Arc::clone(&set.auditor).run(stop.clone()));
    let checkpoints = set.auditor.checkpoints();
    workers.spawn(retention::run(
        Arc::clone(packets),
        config.packet_retention_ms,
        checkpoints,
        stop.clone(),
    ));

    let credit_worker = Arc::new(CreditWorker::new(tenpay, app.load.clone()));
    let sweep = ClaimSweep {
        shard: Arc::clone(packets),
        queues: queues.clone(),
        credit_status: tenpay.credit_status.clone(),
        credit_worker: Arc::clone(&credit_worker),
        refunds: PacketRefunds { ledger_writer: tenpay.ledger_writer.for_workers() },
        resend_after_ms: config.resend_after_ms,
    };
    workers.spawn(sweep.run(stop.clone()));
    workers.spawn(Arc::clone(&tenpay.suspended).run(stop.clone()));

    workers.spawn(consume(queues.clone(), CREDITS, stop.clone(), move |delivery| {
        Arc::clone(&credit_worker).handle(delivery)
    }));
    let packet_creator = Arc::new(packet_creator);
    workers.spawn(consume(queues.clone(), PACKET_PAID, stop.clone(), move |delivery| {
        Arc::clone(&packet_creator).handle(delivery)
    }));

    workers.tasks.spawn(queues.clone().watch(restoration, stop.clone()));

    let queues = queues.clone();
    let mut stopped = stop.clone();
    workers
        .spawn(async move { queues.create_queue(&queues.name(DEAD_WEBHOOKS), &mut stopped).await });

    workers.tasks
}

struct Workers<'a> {
    tasks: JoinSet<()>,
    shards: &'a Arc<SetShards>,
    stop: &'a watch::Receiver<bool>,
}

impl Workers<'_> {
    /// Starts a task as soon as the set is not suspended. An activated set is never suspended
    /// again.
    fn spawn(&mut self, task: impl Future<Output = ()> + Send + 'static) {
        let shards = Arc::clone(self.shards);
        let mut stop = self.stop.clone();
        let task = Box::pin(task);

        self.tasks.spawn(async move {
            while shards.may_be_restored() {
                if timeout(ACTIVATION_POLL, stop.wait_for(|stopped| *stopped)).await.is_ok() {
                    return;
                }
            }
            task.await;
        });
    }
}

/// Creates a queue if necessary, and consumes it until `stop`. After a failure it starts again.
async fn consume<H, W, E>(
    queues: Queues,
    purpose: &'static str,
    mut stop: watch::Receiver<bool>,
    handle: H,
) where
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
