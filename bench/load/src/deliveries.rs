//! Checks the deliveries of one SQS queue: adds delays, visibility timeouts and the order within
//! message groups to what [`MessageLog`] checks.
//!
//! A client does not see when a visibility timeout begins. It begins no earlier than the receive
//! did, and no earlier than the message was due. Only what contradicts this bound is an error.
//! All times count from the start of the run, on the client's monotonic clock.

use std::collections::HashMap;
use std::time::Duration;

use serde::Serialize;

use crate::messages::{MessageLog, MessageSummary};
use crate::sqs::SqsCallError;

/// Servers count whole milliseconds, on another clock than the client.
const CLOCK_TOLERANCE: Duration = Duration::from_millis(20);

/// A message as a consumer received it.
#[derive(Clone, Copy, Debug, Default)]
pub struct ObservedDelivery {
    /// The number of the message.
    pub number: u64,
    /// The id that the queue assigned, or 0.
    pub id: u64,
    /// The message of the same group that was confirmed before this one was sent, or 0.
    pub previous: u64,
    /// The start of its send, plus its delay.
    pub due_at: Duration,
    /// The start of the receive.
    pub requested_at: Duration,
    /// The end of the receive.
    pub received_at: Duration,
}

/// A delivery that the consumer may process.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct HeldDelivery {
    /// Whether no consumer has held the message before.
    pub is_first: bool,
    number: u64,
    hidden_until: Duration,
}

/// A message that was delivered, and is not certainly deleted.
#[derive(Clone, Copy, Debug, Default)]
struct InFlight {
    hidden_until: Duration,
    is_delete_started: bool,
    /// The next message of its group was delivered.
    is_followed: bool,
}

/// Errors that only a consumer of SQS can see.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize)]
pub struct DeliveryErrors {
    /// Deliveries before the end of the message's delay.
    pub before_delay: u64,
    /// Deliveries before the end of an earlier delivery's visibility timeout.
    pub before_visibility_timeout: u64,
    /// Deliveries before the group's previous message was deleted, or after its next one.
    pub out_of_order: u64,
    /// Bodies that differ from what was sent to this queue.
    pub corrupt: u64,
}

/// What became of the messages of a queue.
#[derive(Clone, Debug, PartialEq, Eq, Serialize)]
pub struct DeliverySummary {
    /// Losses and duplicates.
    #[serde(flatten)]
    pub messages: MessageSummary,
    /// Errors of time, order and content.
    #[serde(flatten)]
    pub errors: DeliveryErrors,
}

impl DeliverySummary {
    /// Whether there was no error of any kind, and the queue is empty.
    #[must_use]
    pub fn is_correct(&self) -> bool {
        self.messages.is_correct() && self.errors == DeliveryErrors::default()
    }
}

/// Accounts for the messages of one queue.
#[derive(Debug)]
pub struct DeliveryChecker {
    log: MessageLog,
    visibility_timeout: Duration,
    in_flight: HashMap<u64, InFlight>,
    errors: DeliveryErrors,
}

impl DeliveryChecker {
    /// For a queue with this visibility timeout.
    #[must_use]
    pub fn new(visibility_timeout: Duration) -> Self {
        let (log, errors) = (MessageLog::default(), DeliveryErrors::default());
        Self { log, visibility_timeout, in_flight: HashMap::new(), errors }
    }

    /// Returns the number of a message that is about to be sent.
    pub fn start_send(&mut self) -> u64 {
        self.log.start_send(1)
    }

    /// Records the result of a send: the id that the queue assigned, or 0 if it is not known.
    pub fn finish_send(&mut self, number: u64, result: &Result<u64, SqsCallError>) {
        match result {
            Ok(id) => self.log.confirm(number..number + 1, &[*id]),
            Err(SqsCallError::Refused(_)) => self.log.refuse(number),
            Err(SqsCallError::Unknown(_)) => {}
        }
    }

    /// Records a delivery. Returns `None` if its visibility timeout may have ended already. The
    /// consumer then drops it, because later deliveries may have overtaken it.
    pub fn deliver(&mut self, delivery: ObservedDelivery) -> Option<HeldDelivery> {
        let ObservedDelivery { number, id, previous, due_at, requested_at, received_at } = delivery;
        let now = received_at + CLOCK_TOLERANCE;
        let hidden_until = requested_at.max(due_at) + self.visibility_timeout;
        if now >= hidden_until {
            return None;
        }
        self.log.deliver(number, id);
        self.errors.before_delay += u64::from(now < due_at);
        if previous != 0 && !self.log.is_acknowledged(previous) {
            match self.in_flight.get_mut(&previous) {
                Some(earlier) if earlier.is_delete_started => earlier.is_followed = true,
                _ => self.errors.out_of_order += 1,
            }
        }
        let is_first = !self.in_flight.contains_key(&number);
        let message = self.in_flight.entry(number).or_default();
        self.errors.before_visibility_timeout += u64::from(now < message.hidden_until);
        self.errors.out_of_order += u64::from(message.is_followed);
        message.hidden_until = hidden_until;
        Some(HeldDelivery { is_first, number, hidden_until })
    }

    /// Records a delivery of a body that was not sent to this queue.
    pub fn deliver_corrupt(&mut self) {
        self.errors.corrupt += 1;
    }

    /// Records that a delete is about to be sent.
    pub fn start_delete(&mut self, held: HeldDelivery) {
        self.in_flight.entry(held.number).and_modify(|message| message.is_delete_started = true);
    }

    /// Records the result of a delete. After the visibility timeout a success proves nothing: SQS
    /// accepts the receipt handle of a message that was received again, and ignores it.
    pub fn finish_delete(
        &mut self,
        held: HeldDelivery,
        result: &Result<(), SqsCallError>,
        now: Duration,
    ) {
        match result {
            Ok(()) if now + CLOCK_TOLERANCE < held.hidden_until => {
                self.in_flight.remove(&held.number);
                self.log.acknowledge(held.number, true);
            }
            Ok(()) | Err(SqsCallError::Unknown(_)) => self.log.acknowledge(held.number, false),
            Err(SqsCallError::Refused(_)) => {}
        }
    }

    /// Confirmed messages that no consumer has deleted yet.
    #[must_use]
    pub const fn outstanding(&self) -> u64 {
        self.log.outstanding()
    }

    /// Summarizes the run. `is_drained` is whether the queue is empty.
    #[must_use]
    pub fn summary(&self, is_drained: bool) -> DeliverySummary {
        let messages = self.log.counts(self.log.longest_closed_gap(), is_drained);
        DeliverySummary { messages, errors: self.errors }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// An event with the number of its message and its time in seconds. The visibility timeout is
    /// 30 s.
    #[derive(Clone, Copy, Debug)]
    enum Step {
        Receive(u64, u64),
        /// A receive that began at the first time and ended at the second.
        SlowReceive(u64, u64, u64),
        /// A delivery under another message id.
        ReceiveCopy(u64, u64),
        Delete(u64, u64),
        DeleteWithoutReply(u64),
        RefusedDelete(u64),
    }
    use Step::*;

    /// Messages 1 and 2 form a group, and are due after 5 s. Message 3 was refused. Returns the
    /// names of the errors.
    fn errors(steps: &[Step]) -> Vec<String> {
        let secs = Duration::from_secs;
        let (mut checker, mut held) = (DeliveryChecker::new(secs(30)), HashMap::new());
        let refused = || SqsCallError::Refused(String::new());
        for result in [Ok(1), Ok(2), Err(refused())] {
            let number = checker.start_send();
            checker.finish_send(number, &result);
        }
        for step in steps {
            let mut receive = |number, id, requested, received| {
                let delivery = ObservedDelivery {
                    number,
                    id,
                    previous: u64::from(number == 2),
                    due_at: secs(5),
                    requested_at: secs(requested),
                    received_at: secs(received),
                };
                held.extend(checker.deliver(delivery).map(|delivery| (number, delivery)));
                None
            };
            let delete = match *step {
                Receive(number, at) => receive(number, number, at, at),
                SlowReceive(number, from, to) => receive(number, number, from, to),
                ReceiveCopy(number, at) => receive(number, 99, at, at),
                Delete(number, at) => Some((number, Ok(()), at)),
                DeleteWithoutReply(number) => {
                    Some((number, Err(SqsCallError::Unknown(String::new())), 0))
                }
                RefusedDelete(number) => Some((number, Err(refused()), 0)),
            };
            if let Some((number, result, at)) = delete {
                checker.start_delete(held[&number]);
                checker.finish_delete(held[&number], &result, secs(at));
            }
        }
        let summary = checker.summary(true);
        let json = serde_json::to_value(&summary).expect("it is JSON");
        let names = "lost duplicated delivered_after_ack before_delay before_visibility_timeout \
                     out_of_order";
        let found: Vec<_> =
            names.split(' ').filter(|name| json[name] != 0).map(str::to_owned).collect();
        assert_eq!(summary.is_correct(), found.is_empty());
        found
    }

    #[test]
    fn each_planted_error_is_found_and_nothing_else() {
        let (first, second) = ([Receive(1, 5), Delete(1, 6)], [Receive(2, 90), Delete(2, 91)]);
        let table: [(&[&[Step]], &str); 14] = [
            (&[&first, &second], ""),
            (&[&first], "lost"),
            (&[&first, &[Receive(2, 90), RefusedDelete(2)]], "lost"),
            (&[&[Receive(1, 5), ReceiveCopy(1, 40), Delete(1, 41)], &second], "duplicated"),
            (&[&first, &second, &[Receive(3, 92)]], "duplicated"),
            (&[&first, &[Receive(1, 50)], &second], "delivered_after_ack"),
            (&[&[Receive(1, 4), Delete(1, 6)], &second], "before_delay"),
            (
                &[&[Receive(1, 5), Receive(1, 34), Delete(1, 35)], &second],
                "before_visibility_timeout",
            ),
            (&[&[Receive(1, 5), Receive(1, 35), Delete(1, 36)], &second], ""),
            (&[&[Receive(2, 5), Delete(2, 6), Receive(1, 7), Delete(1, 8)]], "out_of_order"),
            (
                &[&[Receive(1, 5), DeleteWithoutReply(1)], &second, &[Receive(1, 99)]],
                "out_of_order",
            ),
            (&[&[Receive(1, 5), DeleteWithoutReply(1)], &second], ""),
            // A late delete may be ignored.
            (&[&[Receive(1, 5), Delete(1, 36), Receive(1, 37), Delete(1, 38)], &second], ""),
            // A paused node responds long after it has leased the message.
            (&[&[Receive(1, 40), Delete(1, 41), SlowReceive(1, 5, 42)], &second], ""),
        ];
        for (steps, expected) in table {
            assert_eq!(errors(&steps.concat()).join(" "), expected, "{steps:?}");
        }
    }
}
