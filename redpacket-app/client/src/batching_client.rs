//! Batches the single transfers of concurrent callers into shared calls.
//!
//! One call is in flight at a time. Transfers that arrive meanwhile share the next one, so a lone
//! transfer is sent at once, and there is no timer.
//!
//! The transfers of a call are independent. If a transfer is refused or the shared call fails, the
//! transfer is retried in a call of its own. That call returns the text of a refusal, which a batch
//! omits, and it does not depend on the shards of the other transfers.

use std::sync::Arc;
use std::time::Duration;

use tokio::sync::{Semaphore, mpsc, oneshot};
use tokio::time::{Instant, timeout};

use crate::booking::{BatchResult, book, book_batch};
use crate::endpoints::{CallError, Endpoints};
use crate::limits::{
    FIRST_ATTEMPT_TIMEOUT, MAX_SINGLE_CALLS, MAX_TRANSFERS_PER_CALL, MAX_TRANSFERS_WAITING,
};
use crate::transfer::{Transfer, TransferReceipt};

struct QueuedTransfer {
    transfer: Transfer,
    reply: oneshot::Sender<Result<TransferReceipt, CallError>>,
}

/// Books single transfers. Clones share batches; the background task ends when the last clone is
/// dropped.
#[derive(Clone, Debug)]
pub struct BatchingClient {
    queue: mpsc::Sender<QueuedTransfer>,
}

impl BatchingClient {
    /// `call_timeout` limits each call with its retries. Must be called within a tokio runtime.
    #[must_use]
    pub fn new(endpoints: Arc<Endpoints>, call_timeout: Duration) -> Self {
        let (queue, transfers) = mpsc::channel(MAX_TRANSFERS_WAITING);
        let single_calls = Semaphore::new(MAX_SINGLE_CALLS);
        let sender = Arc::new(BatchSender { endpoints, call_timeout, single_calls });
        tokio::spawn(sender.run(transfers));
        Self { queue }
    }

    /// Books a transfer.
    ///
    /// # Errors
    ///
    /// [`CallError::Refused`] if the server rejects the transfer. After [`CallError::Unknown`] it
    /// may still be booked: repeat it with the same id.
    pub async fn transfer(&self, transfer: Transfer) -> Result<TransferReceipt, CallError> {
        let (reply, result) = oneshot::channel();
        let queued = QueuedTransfer { transfer, reply };
        self.queue.send(queued).await.map_err(|_| client_stopped())?;
        result.await.unwrap_or_else(|_| Err(client_stopped()))
    }
}

fn client_stopped() -> CallError {
    CallError::Unknown { reason: "the client has stopped".to_owned() }
}

/// The background task that sends the batches.
struct BatchSender {
    endpoints: Arc<Endpoints>,
    call_timeout: Duration,
    /// Limits the concurrent calls that retry one transfer each.
    single_calls: Semaphore,
}

impl BatchSender {
    async fn run(self: Arc<Self>, mut queue: mpsc::Receiver<QueuedTransfer>) {
        while let Some(first_transfer) = queue.recv().await {
            // Yield, so that the callers of the previous batch can queue their next transfers.
            tokio::task::yield_now().await;
            let mut batch = vec![first_transfer];
            while batch.len() < MAX_TRANSFERS_PER_CALL
                && let Ok(queued) = queue.try_recv()
            {
                batch.push(queued);
            }

            // Callers that have given up need no call.
            batch.retain(|queued| !queued.reply.is_closed());
            if !batch.is_empty() {
                self.send(batch).await;
            }
        }
    }

    async fn send(self: &Arc<Self>, batch: Vec<QueuedTransfer>) {
        let transfers = batch.iter().map(|queued| &queued.transfer);
        let timeout = self.call_timeout.min(FIRST_ATTEMPT_TIMEOUT);
        let results = book_batch(&self.endpoints, timeout, transfers).await;

        let (receipts, may_have_happened): (Vec<Option<TransferReceipt>>, bool) = match results {
            Ok(BatchResult { transfers, may_have_happened }) => {
                (transfers.into_iter().map(Result::ok).collect(), may_have_happened)
            }
            // One leaderless shard fails the whole call, so each transfer is retried alone.
            Err(_) => (vec![None; batch.len()], true),
        };

        for (queued, receipt) in batch.into_iter().zip(receipts) {
            if let Some(receipt) = receipt {
                // The caller may have given up.
                let _ = queued.reply.send(Ok(receipt));
            } else {
                tokio::spawn(Arc::clone(self).send_single(queued, may_have_happened));
            }
        }
    }

    /// Retries a transfer in a call of its own. `batch_may_have_happened` is true if the shared
    /// call may already have booked it.
    async fn send_single(self: Arc<Self>, queued: QueuedTransfer, batch_may_have_happened: bool) {
        let QueuedTransfer { transfer, mut reply } = queued;
        let booking = async {
            let start = Instant::now();
            let Ok(_permit) = timeout(self.call_timeout, self.single_calls.acquire()).await else {
                return Err(CallError::Unknown { reason: "too many calls in flight".to_owned() });
            };
            let time_left = self.call_timeout.saturating_sub(start.elapsed());
            book(&self.endpoints, time_left, &transfer).await
        };
        let result = tokio::select! {
            () = reply.closed() => return,
            result = booking => result,
        };

        let result = result.map_err(|error| match error {
            CallError::Refused { number, text, may_have_happened } => {
                let may_have_happened = may_have_happened || batch_may_have_happened;
                CallError::Refused { number, text, may_have_happened }
            }
            unknown @ CallError::Unknown { .. } => unknown,
        });
        let _ = reply.send(result);
    }
}

#[cfg(test)]
mod tests {
    use tokio::task::JoinSet;
    use tonic::transport::Endpoint;

    use super::*;

    #[tokio::test]
    async fn unreachable_server_fails_all_callers_within_their_timeout() {
        let call_timeout = Duration::from_millis(300);
        let channel = Endpoint::from_static("http://127.0.0.1:1").connect_lazy();
        let endpoints = Endpoints::new(vec![(String::new(), channel)], 0).expect("one endpoint");
        let client = BatchingClient::new(Arc::new(endpoints), call_timeout);
        let transfer = Transfer {
            id: [1; 16],
            debit: [2; 16],
            credit: [3; 16],
            amount_fen: 1,
            code: 0,
            memo: [0; 16],
        };
        let mut callers = JoinSet::new();
        // Run sequentially, these calls would take a hundred times their timeout.
        for _ in 0..100 * MAX_SINGLE_CALLS {
            let client = client.clone();
            callers.spawn(async move { client.transfer(transfer).await });
        }
        let results = timeout(50 * call_timeout, callers.join_all()).await.expect("in time");
        assert!(results.iter().all(|result| matches!(result, Err(CallError::Unknown { .. }))));
    }
}
