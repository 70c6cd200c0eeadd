//! Retries the credits that a full wallet has refused. Their money waits in the *suspense account*
//! of the wallet's set, whichever set it came from.
//!
//! ```text
//!  suspense item ──sweep──> one message in "credits" ──worker── room in the wallet ──> book, ack
//!                                      ^─────── backoff ───────┴─ still full
//! ```
//!
//! The item is the durable record, and the message only triggers its booking. Each message has a
//! unique key, so the sweep can send it again and again, and a purge loses nothing.

use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};

use futures::future::join_all;
use redpacket_ledger::{
    JournalNumber, LedgerView, Obstacle, Operation, RetrySuspenseItem, SuspenseItem, TransferId,
};
use tercet_machine::{LoadError, RowSource};
use tokio::sync::watch;
use tokio::task::yield_now;
use tokio::time::{Instant, sleep};

use crate::failure::Failure;
use crate::ids::derive_id;
use crate::limits::{MAX_SEND_MESSAGES, SUSPENSE_SCAN_EVERY, SWEEP_EVERY, WORKER_CREDIT_TIMEOUT};
use crate::queues::Queues;
use crate::sets::LedgerShard;
use crate::tenpay::ledger_writer::LedgerWriter;

/// The suspense account of one set.
pub(crate) struct SuspendedCredits {
    shard: Arc<LedgerShard>,
    ledger_writer: LedgerWriter,
    queues: Queues,
    undeliverable: AtomicU64,
}

/// One pass over all items. New items have the highest numbers, so the same pass also finds them.
struct Scan {
    began: Instant,
    last: JournalNumber,
    undeliverable: u64,
}

impl Scan {
    fn new() -> Self {
        Self { began: Instant::now(), last: JournalNumber(0), undeliverable: 0 }
    }
}

impl SuspendedCredits {
    pub(super) const fn new(
        shard: Arc<LedgerShard>,
        ledger_writer: LedgerWriter,
        queues: Queues,
    ) -> Self {
        Self { shard, ledger_writer, queues, undeliverable: AtomicU64::new(0) }
    }

    /// The credits that cannot arrive unless an operator acts. Only the leader counts them.
    pub(crate) fn undeliverable(&self) -> u64 {
        self.undeliverable.load(Ordering::Relaxed)
    }

    /// Books an item, unless it is gone or has to wait for an operator. Errors: `NotApplied` while
    /// the wallet has no room.
    pub(super) async fn retry(&self, number: JournalNumber) -> Result<(), Failure> {
        let read = self.shard.read_linearizable(|state| read_item(state.rows, number));
        match self.shard.unless_stalled(read).await? {
            None | Some((_, Some(Obstacle::AccountUnusable | Obstacle::AmountTooLarge))) => Ok(()),
            Some((item, Some(Obstacle::AccountFull))) => {
                Err(Failure::NotApplied(format!("the wallet {:032x} is full", item.account.0)))
            }
            Some((item, None)) => self.book(number, &item).await,
        }
    }

    async fn book(&self, number: JournalNumber, item: &SuspenseItem) -> Result<(), Failure> {
        let retry = RetrySuspenseItem {
            id: TransferId(derive_id(&[b"suspense", &number.0.to_be_bytes()])),
            item: number,
            account: item.account,
            to_shard: self.shard.raft.id(),
            currency: item.money.currency,
        };
        let operation = Operation::RetrySuspenseItem(retry);
        self.ledger_writer.execute(operation, WORKER_CREDIT_TIMEOUT).await.map(drop)
    }

    /// Sweeps while this node leads the shard, until `stop`.
    pub(crate) async fn run(self: Arc<Self>, mut stop: watch::Receiver<bool>) {
        tokio::select! {
            () = self.keep_sweeping() => {}
            _ = stop.wait_for(|stopped| *stopped) => {}
        }
    }

    async fn keep_sweeping(&self) {
        let mut scan = Scan::new();
        loop {
            sleep(SWEEP_EVERY).await;

            let count = self.shard.raft.with_machine(|ledger| ledger.counts().suspense_items);
            let has_work = self.shard.raft.is_active_leader() && count.is_ok_and(|count| count > 0);
            if !has_work || scan.began.elapsed() >= SUSPENSE_SCAN_EVERY {
                scan = Scan::new();
            }

            if has_work && let Err(failure) = self.sweep(&mut scan).await {
                tracing::warn!(shard = self.shard.raft.id().0, %failure, "cannot read the suspense account");
            }
            self.undeliverable.store(scan.undeliverable, Ordering::Relaxed);
        }
    }

    /// Queues the items that `scan` has not seen yet.
    async fn sweep(&self, scan: &mut Scan) -> Result<(), Failure> {
        loop {
            let page = self.shard.read_local(|state| read_page(state.rows, scan.last))?;
            if page.is_empty() {
                return Ok(());
            }

            let mut numbers = Vec::new();
            for (number, obstacle) in page {
                scan.last = number;
                if matches!(obstacle, Some(Obstacle::AmountTooLarge | Obstacle::AccountUnusable)) {
                    scan.undeliverable += 1;
                } else {
                    numbers.push(number);
                }
            }

            if self.queues.is_unanswered() || self.queues.send_suspended(&numbers).await.is_err() {
                // What fails here is tried again by the next scan.
                join_all(numbers.into_iter().map(|number| self.retry(number))).await;
            }
            yield_now().await;
        }
    }
}

/// Reads an item, with the reason why its account cannot take it now, if there is one.
pub(super) fn read_item(
    rows: &dyn RowSource,
    number: JournalNumber,
) -> Result<Option<(SuspenseItem, Option<Obstacle>)>, LoadError> {
    let view = LedgerView::over(rows);
    let Some(item) = view.suspense_item(number)? else { return Ok(None) };
    Ok(Some((item, view.obstacle(&item)?)))
}

/// The numbers of the next items after `after`, each with its obstacle.
fn read_page(
    rows: &dyn RowSource,
    after: JournalNumber,
) -> Result<Vec<(JournalNumber, Option<Obstacle>)>, LoadError> {
    let view = LedgerView::over(rows);
    let items = view.suspense_items(after, MAX_SEND_MESSAGES)?;
    items.into_iter().map(|(number, item)| Ok((number, view.obstacle(&item)?))).collect()
}
