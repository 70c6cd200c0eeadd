//! The background tasks of a node. They run until the node stops.
//!
//! | where | tasks |
//! |---|---|
//! | every node | consumers of "credits" and "packet-paid"; audit |
//! | leader of a ledger shard | outbox relay, journal publisher, search for orphaned payments |
//! | leader of a packet shard | sweep of claims and refunds, dropping of old packets |
//!
//! A shard that is down does not delay the work for the others, see
//! [`crate::shard::Shard::unless_stalled`].

use std::fmt::Display;
use std::sync::Arc;
use std::time::Duration;

use redpacket_ledger::ORDER_EVENTS;
use tercet_client::Delivery;
use tercet_machine::OutboxStream;
use tokio::sync::watch;
use tokio::task::JoinSet;

use crate::app::App;
use crate::limits::WORKER_CONCURRENCY;
use crate::packet::retention;
use crate::packet::sweep::ClaimSweep;
use crate::pay::orphaned_payments::OrphanSearch;
use crate::queues::{CREDITS, DEAD_WEBHOOKS, PACKET_PAID, Queues};
use crate::tenpay::credit_worker::CreditWorker;
use crate::tenpay::journal_publisher::{JournalEncoder, JournalPublisher};
use crate::tenpay::outbox_relay;
use crate::tenpay::packet_refunds::PacketRefunds;
use crate::tenpay::pending_credits::PendingCredits;

/// Pause after a consumer has failed.
const CONSUMER_RETRY_DELAY: Duration = Duration::from_secs(1);

/// Starts the tasks of a node.
pub(crate) fn start(app: &App, stop: &watch::Receiver<bool>) -> JoinSet<()> {
    let mut workers = JoinSet::new();
    let opener = &app.packet_opener;
    let queues = &opener.queues;
    for shard in app.shards.ledger_shards() {
        // The default outbox stream carries packet payments; `ORDER_EVENTS` carries webhooks.
        for stream in [OutboxStream::default(), ORDER_EVENTS] {
            let (queues, webhooks) = (queues.clone(), app.webhooks.clone());
            let shard = Arc::clone(shard);
            workers.spawn(outbox_relay::relay(shard, stream, queues, webhooks, stop.clone()));
        }
        let search = OrphanSearch {
            shard: Arc::clone(shard),
            packet_creator: app.packet_sender.packet_creator.clone(),
            payments: app.orphaned_payments.clone(),
        };
        workers.spawn(search.run(stop.clone()));
    }
    workers.spawn(Arc::clone(&app.auditor).run(stop.clone()));
    for shard in app.shards.packet_shards().cloned() {
        let checkpoints = app.auditor.checkpoints();
        workers.spawn(retention::run(shard, app.packet_retention_ms, checkpoints, stop.clone()));
    }
    let ledger_writer = opener.ledger_writer.for_workers();
    let new_refunds = || PacketRefunds { ledger_writer: ledger_writer.clone() };
    for shard in app.shards.packet_shards() {
        let sweep = ClaimSweep {
            shard: Arc::clone(shard),
            queues: queues.clone(),
            credit_status: opener.credit_status.clone(),
            refunds: new_refunds(),
            resend_after_ms: app.resend_after_ms,
        };
        workers.spawn(sweep.run(stop.clone()));
    }
    let credit_worker = Arc::new(CreditWorker {
        ledger_writer: ledger_writer.clone(),
        credit_status: opener.credit_status.clone(),
        pending: PendingCredits::new(Arc::clone(&app.shards), ledger_writer.clone()),
    });
    workers.spawn(consume(queues.clone(), CREDITS, stop.clone(), move |delivery| {
        Arc::clone(&credit_worker).handle(delivery)
    }));
    let packet_creator = Arc::new(app.packet_sender.packet_creator.clone());
    workers.spawn(consume(queues.clone(), PACKET_PAID, stop.clone(), move |delivery| {
        Arc::clone(&packet_creator).handle(delivery)
    }));
    let (queues, mut stopped) = (queues.clone(), stop.clone());
    workers.spawn(async move { queues.create_queue(DEAD_WEBHOOKS, &mut stopped).await });
    workers
}

/// Starts publishing the journal of each shard to a topic.
pub(crate) fn start_journal_publishers(
    workers: &mut JoinSet<()>,
    app: &App,
    (topic, encode): (&str, JournalEncoder),
    stop: &watch::Receiver<bool>,
) {
    for shard in app.shards.ledger_shards() {
        let publisher = JournalPublisher {
            shard: Arc::clone(shard),
            queues: app.packet_opener.queues.clone(),
            topic: topic.to_owned(),
            encode,
        };
        workers.spawn(publisher.run(stop.clone()));
    }
}

/// Creates a queue if necessary, and consumes it until `stop`. After a failure it starts again.
async fn consume<H, W, E>(
    queues: Queues,
    queue: &'static str,
    mut stop: watch::Receiver<bool>,
    handle: H,
) where
    H: Fn(Delivery) -> W + Clone + Send + Sync + 'static,
    W: Future<Output = Result<(), E>> + Send + 'static,
    E: Display + Send + 'static,
{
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
