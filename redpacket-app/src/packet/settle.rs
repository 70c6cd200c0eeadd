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

#[derive(Clone, Copy, Debug, PartialEq, Eq, bilrost::Enumeration)]
pub(crate) enum CreditStatus {
    /// The ledger has booked the credit, so the user can spend the money.
    Arrived = 1,
    /// The queue has stored the credit, and a worker will book it.
    Waiting = 2,
    /// Neither the ledger nor the queue has confirmed the credit.
    Unknown = 0,
}

/// Books the credit of a claim, or queues it if the ledger does not confirm it in time.
pub(crate) async fn book_or_enqueue<S: Future<Output = bool>, Q: Future<Output = bool>>(
    try_settle: impl FnOnce() -> S,
    try_enqueue: impl FnOnce() -> Q,
) -> CreditStatus {
    if try_settle().await {
        CreditStatus::Arrived
    } else if try_enqueue().await {
        CreditStatus::Waiting
    } else {
        CreditStatus::Unknown
    }
}

#[cfg(test)]
mod tests {
    use std::future::ready;

    use super::*;

    #[tokio::test]
    async fn credit_is_waiting_only_if_the_queue_has_confirmed_it() {
        let table = [
            // ledger succeeds, queue succeeds, expected status, calls of the queue
            (true, true, CreditStatus::Arrived, 0),
            (true, false, CreditStatus::Arrived, 0),
            (false, true, CreditStatus::Waiting, 1),
            (false, false, CreditStatus::Unknown, 1),
        ];
        for (ledger, queue, status, queue_calls) in table {
            let mut calls = 0;
            let try_enqueue = || {
                calls += 1;
                ready(queue)
            };
            assert_eq!(book_or_enqueue(|| ready(ledger), try_enqueue).await, status);
            assert_eq!(calls, queue_calls, "{status:?}");
        }
    }
}
