//! Batches the operations of concurrent callers into one log entry of a ledger shard.
//!
//! A log entry costs a round trip to the majority and its fsyncs, regardless of its size. While a
//! batch is in flight, further requests queue up and share the next one, so a lone request is
//! proposed at once. Large batches gain little from waiting, so they are pipelined.
//!
//! The operations of a caller stay together and in order, and each caller gets only its own
//! results.

use std::sync::Arc;
use std::time::Duration;

use parking_lot::Mutex;
use redpacket_ledger::limits::MAX_BATCH_ITEMS;
use redpacket_ledger::{
    BatchItem, Command, Effect, JournalNumber, Operation, OperationResult, Reply, ReplyBody,
};
use tercet_machine::TimestampMs;
use tercet_runtime::needs_restart;
use tokio::sync::{OwnedSemaphorePermit, Semaphore, mpsc, oneshot};
use tokio::time::{Instant, timeout};

use crate::failure::{Failure, unexpected};
use crate::limits::{
    COMMAND_TIMEOUT, LARGE_BATCH_OPERATIONS, MAX_BATCH_BYTES, MAX_BATCH_REQUESTS_WAITING,
    MAX_BATCHES_IN_FLIGHT,
};
use crate::sets::LedgerShard;

/// Approximate size of an operation in the log, without the details of a packet.
const OPERATION_BYTES: usize = 96;

/// The ledger's answers to one caller.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) struct LedgerReply {
    /// One answer for each operation, in order.
    pub(crate) answers: Vec<OperationResult>,
    /// Index of the log entry.
    pub(crate) index: u64,
    /// Timestamp of the log entry.
    at: TimestampMs,
    /// Number of the first journal entry that the batch has written.
    first: JournalNumber,
}

impl LedgerReply {
    /// The answer to a single operation. Errors: the ledger's refusal.
    pub(crate) fn single(&self) -> Result<Effect, Failure> {
        match self.answers.first() {
            Some(answer) => Ok((*answer)?),
            None => Err(unexpected(self)),
        }
    }

    /// The time at which this batch has booked `effect`. Returns `None` if the effect has no
    /// journal entry, or if an earlier request with the same id has booked it.
    pub(crate) fn booked_at(&self, effect: Effect) -> Option<TimestampMs> {
        let number = effect.journal_number()?;
        if number >= self.first { Some(self.at) } else { None }
    }
}

/// The operations of one caller.
struct BatchRequest {
    items: Vec<BatchItem>,
    bytes: usize,
    reply: oneshot::Sender<Result<LedgerReply, Failure>>,
}

impl BatchRequest {
    /// Whether the last operation is marked as linked to the next one. Linked operations form a
    /// *chain* that succeeds or fails as a whole. Such a request must be the last of its batch;
    /// otherwise that operation would be linked to another caller's.
    fn has_open_chain(&self) -> bool {
        self.items.last().is_some_and(|item| item.is_linked)
    }

    /// Permits for a batch that begins with this request: a small batch takes all of them, so that
    /// no other batch is in flight with it.
    fn permits(&self) -> u32 {
        if self.items.len() < LARGE_BATCH_OPERATIONS { MAX_BATCHES_IN_FLIGHT } else { 1 }
    }
}

/// Submits operations to a ledger shard.
#[derive(Clone)]
pub(crate) struct LedgerBatcher {
    requests: mpsc::Sender<BatchRequest>,
    proposed_at: ProposedAt,
}

/// When the oldest batch was proposed, counting only those since the last answer. It is `None` if
/// no batch was proposed since then.
type ProposedAt = Arc<Mutex<Option<Instant>>>;

impl LedgerBatcher {
    /// Starts the background task of a shard; it ends with the last clone.
    pub(crate) fn start(shard: Arc<LedgerShard>) -> Self {
        let (requests, mut receiver) = mpsc::channel(MAX_BATCH_REQUESTS_WAITING);
        let proposed_at = ProposedAt::default();
        let batcher = Self { requests, proposed_at: Arc::clone(&proposed_at) };

        tercet_runtime::spawn(async move {
            while needs_restart("ledger batcher", run(&shard, &mut receiver, &proposed_at)).await {}
        });
        batcher
    }

    /// For how long a batch has been without an answer.
    pub(crate) fn waiting_for(&self) -> Duration {
        self.proposed_at.lock().map_or(Duration::ZERO, |since| since.elapsed())
    }

    /// Executes operations. The ledger's refusals are part of the reply, not errors. After
    /// `Unknown` the operations may still be executed, so repeat them with the same ids.
    pub(crate) async fn execute(
        &self,
        items: Vec<BatchItem>,
        max_wait: Duration,
    ) -> Result<LedgerReply, Failure> {
        let (reply, result) = oneshot::channel();
        let bytes = items.iter().map(encoded_bytes).sum();

        let execution = async {
            if self.requests.send(BatchRequest { items, bytes, reply }).await.is_err() {
                return Err(Failure::NotApplied("the node is stopping".to_owned()));
            }
            // From here on the operations may have been proposed.
            result
                .await
                .unwrap_or_else(|_| Err(Failure::Unknown("the node is stopping".to_owned())))
        };

        match timeout(max_wait, execution).await {
            Ok(result) => result,
            Err(_) => Err(Failure::Unknown("no reply in time".to_owned())),
        }
    }
}

/// Approximate size of an operation in the log.
fn encoded_bytes(item: &BatchItem) -> usize {
    let details = match &item.operation {
        Operation::PayPacket(pay) => pay.details.len(),
        Operation::PlaceOrder(place) => place.number.len() + place.subject.len(),
        Operation::SetMerchant(set) => {
            set.name.iter().chain(&set.return_url).chain(&set.webhook_url).map(String::len).sum()
        }
        _ => 0,
    };
    details + OPERATION_BYTES
}

/// Collects the waiting requests into batches and proposes them, until all senders are gone.
async fn run(
    shard: &Arc<LedgerShard>,
    requests: &mut mpsc::Receiver<BatchRequest>,
    proposed_at: &ProposedAt,
) {
    let in_flight = Arc::new(Semaphore::new(MAX_BATCHES_IN_FLIGHT as usize));
    let mut leftover = None;

    loop {
        let first = match leftover.take() {
            Some(first) => first,
            None => match requests.recv().await {
                Some(first) => first,
                None => return,
            },
        };

        let permits = Arc::clone(&in_flight).acquire_many_owned(first.permits());
        let Ok(permits) = permits.await else { return };

        // Yield, so that the callers of the previous batch can add their next requests to this one.
        tokio::task::yield_now().await;
        let (batch, not_in_batch) = collect(first, || requests.try_recv().ok());
        leftover = not_in_batch;

        if !batch.is_empty() {
            proposed_at.lock().get_or_insert_with(Instant::now);
            tercet_runtime::spawn(propose(
                Arc::clone(shard),
                batch,
                permits,
                Arc::clone(proposed_at),
            ));
        }
    }
}

/// Collects the requests that share a batch. Also returns the first one that does not fit.
fn collect(
    first: BatchRequest,
    mut next_request: impl FnMut() -> Option<BatchRequest>,
) -> (Vec<BatchRequest>, Option<BatchRequest>) {
    let mut batch = Vec::new();
    let mut items = 0;
    let mut bytes = 0;

    let mut candidate = Some(first);
    while let Some(request) = candidate.take().or_else(&mut next_request) {
        if request.reply.is_closed() {
            // The caller has given up, and nothing was proposed yet.
            continue;
        }

        let is_full = items + request.items.len() > MAX_BATCH_ITEMS
            || bytes + request.bytes > MAX_BATCH_BYTES;
        if is_full && !batch.is_empty() {
            return (batch, Some(request));
        }

        items += request.items.len();
        bytes += request.bytes;
        let is_last = request.has_open_chain();
        batch.push(request);
        if is_last {
            break;
        }
    }
    (batch, None)
}

/// Proposes one batch, and sends each caller its results.
async fn propose(
    shard: Arc<LedgerShard>,
    mut batch: Vec<BatchRequest>,
    permits: OwnedSemaphorePermit,
    proposed_at: ProposedAt,
) {
    let counts: Vec<usize> = batch.iter().map(|request| request.items.len()).collect();
    let items = batch.iter_mut().flat_map(|request| std::mem::take(&mut request.items)).collect();

    let applied = shard.propose(&Command::Batch(items), COMMAND_TIMEOUT).await;
    *proposed_at.lock() = None;
    drop(permits);

    let replies = applied.and_then(|applied| split(applied.reply, applied.commit.index, &counts));
    let replies: Vec<Result<LedgerReply, Failure>> = match replies {
        Ok(replies) => replies.into_iter().map(Ok).collect(),
        Err(failure) => batch.iter().map(|_| Err(failure.clone())).collect(),
    };
    for (request, reply) in batch.into_iter().zip(replies) {
        // The caller may have given up.
        let _ = request.reply.send(reply);
    }
}

/// Splits the answers of a batch among its callers. `counts` has the number of operations of each
/// caller.
fn split(reply: Reply, index: u64, counts: &[usize]) -> Result<Vec<LedgerReply>, Failure> {
    let Reply { at, first, body } = reply;
    let answers = match body {
        ReplyBody::Batch(answers) => answers,
        ReplyBody::Single(Err(refusal)) => return Err(refusal.into()),
        other => return Err(unexpected(&other)),
    };

    if let [_] = counts {
        return Ok(vec![LedgerReply { answers, index, at, first }]);
    }

    let mut answers = answers.into_iter();
    let replies = counts.iter().map(|&count| {
        let answers = answers.by_ref().take(count).collect();
        LedgerReply { answers, index, at, first }
    });
    Ok(replies.collect())
}

#[cfg(test)]
mod tests {
    use redpacket_ledger::OrderId;

    use super::*;

    type Receiver = oneshot::Receiver<Result<LedgerReply, Failure>>;

    fn request(count: usize, is_linked: bool) -> (BatchRequest, Receiver) {
        let (reply, receiver) = oneshot::channel();
        let item =
            BatchItem { is_linked, ..BatchItem::single(Operation::SettleOrCancel(OrderId(1))) };
        (BatchRequest { items: vec![item; count], bytes: count * OPERATION_BYTES, reply }, receiver)
    }

    #[test]
    fn requests_share_a_batch_until_it_is_full_or_a_chain_is_open() {
        const HALF: usize = MAX_BATCH_ITEMS / 2;
        type Requests = &'static [(usize, bool)];
        let table: [(Requests, usize, bool); 5] = [
            // Each row has the queued requests as `(operations, ends in an open chain)`, the number
            // of requests in the first batch, and whether a request was taken from the queue but
            // did not fit.
            (&[(1, false), (2, false), (3, false)], 3, false),
            (&[(HALF, false), (HALF, false), (1, false)], 2, true),
            (&[(1, false), (2, true), (3, false)], 2, false),
            (&[(MAX_BATCH_ITEMS + 1, false), (1, false)], 1, true),
            (&[(1, false)], 1, false),
        ];
        for (requests, size, has_leftover) in table {
            let (queue, _receivers): (Vec<BatchRequest>, Vec<Receiver>) =
                requests.iter().map(|(count, is_open)| request(*count, *is_open)).unzip();
            let mut queue = queue.into_iter();
            let first = queue.next().expect("every row has a request");
            let (batch, leftover) = collect(first, || queue.next());
            assert_eq!((batch.len(), leftover.is_some()), (size, has_leftover), "{requests:?}");
        }
    }

    #[test]
    fn only_large_batches_overlap() {
        for (count, concurrent_batches) in
            [(LARGE_BATCH_OPERATIONS - 1, 0), (LARGE_BATCH_OPERATIONS, 1), (MAX_BATCH_ITEMS, 1)]
        {
            let (request, _receiver) = request(count, false);
            assert_eq!(
                MAX_BATCHES_IN_FLIGHT - request.permits(),
                concurrent_batches,
                "{count} operations"
            );
        }
    }

    #[test]
    fn request_of_a_caller_that_has_given_up_is_not_proposed() {
        let ((cancelled, receiver), (active, _receiver)) = (request(1, false), request(1, false));
        drop(receiver);
        let mut rest = vec![active];
        assert_eq!(collect(cancelled, || rest.pop()).0.len(), 1);
    }

    #[test]
    fn each_caller_gets_the_answers_to_its_own_operations() {
        let (at, first) = (TimestampMs(7), JournalNumber(5));
        let booked = |number| Ok(Effect::Booked(JournalNumber(number)));
        let body = ReplyBody::Batch(vec![
            booked(5),
            Err(redpacket_ledger::Refusal::SameAccount),
            booked(2),
        ]);
        let replies = split(Reply { at, first, body }, 9, &[1, 0, 2]).expect("a batch's reply");
        let counts: Vec<usize> = replies.iter().map(|reply| reply.answers.len()).collect();
        assert_eq!(counts, [1, 0, 2]);
        assert_eq!(replies[0].booked_at(Effect::Booked(first)), Some(at));
        assert_eq!(
            replies[2].booked_at(Effect::Booked(JournalNumber(2))),
            None,
            "an earlier batch booked this transfer, so its time is not known"
        );
    }
}
