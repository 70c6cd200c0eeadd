//! Clients with plain gRPC stubs, which follow the recipe of `examples/bank`.
//!
//! Each attempt goes to a random node, and is repeated byte for byte. Producers die between their
//! steps, and for some transactions the checker cannot reach its database until the faults are
//! healed.

use std::cell::RefCell;
use std::collections::BTreeMap;
use std::rc::Rc;
use std::time::Duration;

use futures::future::join;
use rand::{random, random_ratio};
use tercet_proto::outcome::{Outcome, outcome_of};
use tercet_proto::queue::v1::*;
use tercet_proto::rpc::Rpc;
use tercet_queue_core::Refusal;

use super::plan::Feature;
use super::run::Run;
use crate::harness::system_calls::now;
use crate::harness::world::{Phase, pause};

pub(crate) const QUEUE: &str = "credits";
const LEASE_MS: u64 = 1_000;
/// During the faults, the checker decides no transaction whose number is a multiple of this.
const UNREACHABLE_INTERVAL: u64 = 2;

#[derive(Default)]
struct Transaction {
    /// What the producer's database says. The first decision stays.
    is_committed: Option<bool>,
    /// The first that a client has seen.
    message_id: Option<String>,
    is_delivered: bool,
    /// When an `Ack` of its message has succeeded.
    acked_at: Option<Duration>,
}

struct Bank {
    run: Rc<Run>,
    /// By their numbers, which are the bodies of their messages.
    transactions: RefCell<BTreeMap<u64, Transaction>>,
}

/// Ends after the faults, when each transaction is decided and each credit is delivered.
pub(crate) async fn keep_paying(run: Rc<Run>) {
    let bank = Bank { run, transactions: RefCell::default() };
    bank.create_queue().await;

    let payments = async {
        while bank.run.world.phase() < Phase::Healed {
            bank.pay().await;
            pause(100..900).await;
        }
        bank.drain().await;
    };
    tokio::select! {
        biased;
        () = payments => {}
        _ = join(bank.keep_checking(), bank.keep_crediting()) => {}
    }
}

impl Bank {
    fn report(&self, label: &str, text: &str) {
        self.run.world.report(format!("{label}: {QUEUE}: {text}"));
    }

    /// A queue that migrates forgets its decisions.
    fn migrates(&self) -> bool {
        self.run.plan.has(Feature::Migrations)
    }

    /// Repeats a call until it succeeds or is refused. Reports any refusal but the `expected` ones.
    async fn call<R: Rpc>(&self, request: &R, expected: &[Refusal]) -> Option<R::Reply> {
        let cluster = &self.run.cluster;
        loop {
            let status = match cluster.call(cluster.random_member(), request).await {
                Ok(reply) => return Some(reply),
                Err(status) => status,
            };
            pause(100..900).await;

            if let Outcome::Refused { number } = outcome_of(&status) {
                if !expected.iter().any(|refusal| refusal.number() == number) {
                    self.report("unexpected", &format!("{}: {}", R::NAME, status.message()));
                }
                return None;
            }
        }
    }

    async fn create_queue(&self) {
        let transaction = Some(TransactionPolicy { first_check_s: 1, max_checks: 1 });
        let attributes = Some(QueueAttributes { transaction, ..QueueAttributes::default() });
        let request = CreateQueueRequest { request: None, queue: QUEUE.into(), attributes };
        self.call(&request, &[Refusal::QueueExists]).await;
    }

    async fn pay(&self) {
        let number = self.run.world.next_number();
        let half = NewMessage { body: number.to_string().into(), half: true, ..Default::default() };
        let request = SendRequest {
            request: None,
            queue: QUEUE.into(),
            messages: vec![half],
            idempotency_key: number.to_string(),
        };

        // The first answer is sometimes lost.
        if random_ratio(1, 4) {
            self.call(&request, &[]).await;
        }
        let Some(sent) = self.call(&request, &[]).await else { return };
        self.check_message_id(number, &sent.message_ids[0]);

        // The producer may die before its transaction, or after it.
        if random_ratio(1, 6) {
            return;
        }
        let is_committed = self.decide(number, random_ratio(3, 4));
        if random() {
            self.confirm(sent.ids[0], is_committed).await;
        }
    }

    /// Returns the decision that holds.
    fn decide(&self, number: u64, is_commit: bool) -> bool {
        let mut transactions = self.transactions.borrow_mut();
        *transactions.entry(number).or_default().is_committed.get_or_insert(is_commit)
    }

    async fn confirm(&self, id: u64, commit: bool) {
        let request =
            ConfirmHalfRequest { request: None, queue: QUEUE.into(), ids: vec![id], commit };
        let expected: &[_] = if self.migrates() { &[Refusal::DecisionUnknown] } else { &[] };
        self.call(&request, expected).await;
    }

    async fn keep_checking(&self) {
        let request = TakeTransactionChecksRequest {
            request: None,
            queue: QUEUE.into(),
            max_messages: 100,
            wait_ms: 2_000,
        };
        loop {
            for half in self.call(&request, &[]).await.unwrap_or_default().messages {
                let number = number_of(&half);
                self.check_message_id(number, &half.message_id);

                let is_healed = self.run.world.phase() == Phase::Healed;
                if is_healed || !number.is_multiple_of(UNREACHABLE_INTERVAL) {
                    self.confirm(half.id, self.decide(number, false)).await;
                }
            }
            pause(200..900).await;
        }
    }

    async fn keep_crediting(&self) {
        loop {
            let request = ReceiveRequest {
                queue: QUEUE.into(),
                max_messages: 3,
                wait_ms: Some(2_000),
                lease_ms: Some(LEASE_MS),
                idempotency_key: self.run.world.next_number().to_string(),
                ..ReceiveRequest::default()
            };
            let began = now();
            for message in self.call(&request, &[]).await.unwrap_or_default().messages {
                self.check_delivery(&message, began);
                self.ack(message).await;
            }
            pause(1..200).await;
        }
    }

    /// Some acknowledgements come late, and some twice.
    async fn ack(&self, message: Message) {
        if random_ratio(1, 6) {
            pause(LEASE_MS..2 * LEASE_MS).await;
        }

        let number = number_of(&message);
        let request =
            AckRequest { request: None, queue: QUEUE.into(), receipts: vec![message.receipt] };
        // An abandoned attempt of a receive may have taken the message.
        if self.call(&request, &[Refusal::ReceivedAgain, Refusal::QueueMigrating]).await.is_none() {
            return;
        }

        self.transactions.borrow_mut().entry(number).or_default().acked_at = Some(now());
        if random_ratio(1, 4) {
            self.call(&request, &[Refusal::QueueMigrating]).await;
        }
    }

    fn check_message_id(&self, number: u64, message_id: &str) {
        let mut transactions = self.transactions.borrow_mut();
        let transaction = transactions.entry(number).or_default();
        let first = transaction.message_id.get_or_insert_with(|| message_id.to_owned());
        if first != message_id && !self.run.cluster.may_have_time_jumps() {
            self.report("duplicate", &format!("{number} is stored as {first} and as {message_id}"));
        }
    }

    /// `began` is the start of the receive.
    fn check_delivery(&self, message: &Message, began: Duration) {
        let number = number_of(message);
        self.check_message_id(number, &message.message_id);

        let mut transactions = self.transactions.borrow_mut();
        let transaction = transactions.entry(number).or_default();
        transaction.is_delivered = true;
        if transaction.is_committed != Some(true) {
            self.report("uncommitted", &format!("{number} is delivered"));
        }

        let was_acked = transaction.acked_at.is_some_and(|time| time <= began);
        if was_acked && !self.run.cluster.may_have_time_jumps() {
            self.report("redelivered", &format!("{number} comes again after its Ack"));
        }
    }

    /// The transactions that are undecided, or committed and not delivered.
    fn unfinished(&self) -> Vec<u64> {
        let transactions = self.transactions.borrow();
        let unfinished = transactions.iter().filter(|(_, transaction)| {
            transaction.is_committed != Some(false) && !transaction.is_delivered
        });
        unfinished.map(|(number, _)| *number).collect()
    }

    async fn is_drained(&self) -> bool {
        if !self.unfinished().is_empty() {
            return false;
        }

        let reply = self.call(&GetQueueRequest { queue: QUEUE.into() }, &[]).await;
        let counters = reply.and_then(|reply| reply.counters).unwrap_or_default();
        counters.half + counters.visible + counters.leased + counters.arriving == 0
    }

    async fn drain(&self) {
        let drained = self.run.world.wait_for(async || self.is_drained().await.then_some(())).await;
        let unfinished = self.unfinished();
        if !unfinished.is_empty() {
            self.report("lost", &format!("{unfinished:?} are not checked, or not delivered"));
        } else if drained.is_none() {
            self.report("progress", "the queue does not drain after the faults");
        }
    }
}

fn number_of(message: &Message) -> u64 {
    String::from_utf8_lossy(&message.body).parse().expect("a number")
}
