//! Pays a share that a user has just opened, and determines the status that the reply reports. The
//! payment is called a *credit*, and it is *settled* once the money is in the user's wallet.
//!
//! ```text
//!  ledger books it in time ─────────> arrived
//!        │ not in time
//!  queue stores the credit ─────────> waiting
//!        │ no confirmation
//!        └──────────────────────────> unknown
//! ```
//!
//! After "unknown" the phone repeats the request. Even if it does not, the share is paid, because
//! [`super::sweep`] finds every unpaid claim.

use packets::Credit;

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum CreditStatus {
    /// The ledger has booked the credit, so the user can spend the money.
    Arrived,
    /// The queue has stored the credit, and a worker will book it.
    Waiting,
    /// Neither the ledger nor the queue has confirmed the credit.
    Unknown,
}

/// Books credits at once.
pub(crate) trait ImmediateCredit {
    /// Tries to book the credit. Returns whether it was settled within a short timeout.
    fn try_settle(&self, credit: &Credit) -> impl Future<Output = bool> + Send;
}

/// Queues credits.
pub(crate) trait QueuedCredit {
    /// Sends the credit to the queue. Returns whether the queue has confirmed it.
    fn try_enqueue(&self, credit: &Credit) -> impl Future<Output = bool> + Send;
}

/// Books the credit of a claim, or queues it if the ledger does not confirm it in time.
pub(crate) async fn book_or_enqueue(
    credit: &Credit,
    ledger: &impl ImmediateCredit,
    queue: &impl QueuedCredit,
) -> CreditStatus {
    if ledger.try_settle(credit).await {
        CreditStatus::Arrived
    } else if queue.try_enqueue(credit).await {
        CreditStatus::Waiting
    } else {
        CreditStatus::Unknown
    }
}

#[cfg(test)]
mod tests {
    use std::sync::atomic::{AtomicU32, Ordering};

    use machine::TimestampMs;
    use packets::{AccountId, Fen, PacketId, UserId};

    use super::*;

    /// A fake of both the ledger and the queue. It counts its calls.
    struct FakeService {
        succeeds: bool,
        calls: AtomicU32,
    }

    impl FakeService {
        fn new(succeeds: bool) -> Self {
            Self { succeeds, calls: AtomicU32::new(0) }
        }

        fn call(&self) -> bool {
            self.calls.fetch_add(1, Ordering::Relaxed);
            self.succeeds
        }
    }

    impl ImmediateCredit for FakeService {
        async fn try_settle(&self, _: &Credit) -> bool {
            self.call()
        }
    }

    impl QueuedCredit for FakeService {
        async fn try_enqueue(&self, _: &Credit) -> bool {
            self.call()
        }
    }

    #[tokio::test]
    async fn credit_is_waiting_only_if_the_queue_has_confirmed_it() {
        let credit = Credit {
            packet: PacketId::new(0x100),
            share: 1,
            fen: Fen(5),
            claimed: TimestampMs(1),
            payer: AccountId(1),
            user: UserId(2),
            payee: AccountId(2),
        };
        let table = [
            // ledger succeeds, queue succeeds, expected status, calls of the queue
            (true, true, CreditStatus::Arrived, 0),
            (true, false, CreditStatus::Arrived, 0),
            (false, true, CreditStatus::Waiting, 1),
            (false, false, CreditStatus::Unknown, 1),
        ];
        for (ledger, queue, status, queue_calls) in table {
            let (ledger, queue) = (FakeService::new(ledger), FakeService::new(queue));
            assert_eq!(book_or_enqueue(&credit, &ledger, &queue).await, status);
            assert_eq!(queue.calls.load(Ordering::Relaxed), queue_calls, "{status:?}");
        }
    }
}
