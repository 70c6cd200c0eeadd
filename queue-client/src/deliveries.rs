//! A stream of messages with credit-based flow control.
//!
//! A credit allows the server to push one message. The consumer grants credits, and the server
//! pushes that many messages without further calls. Small grants are batched while the server has
//! enough credits left. The stream ends when its node stops leading the queue's shard. The
//! consumer must then open a new stream.

use std::sync::Arc;
use std::time::Duration;

use futures::future::BoxFuture;
use parking_lot::Mutex;
use tercet_proto::outcome::{self, Hint, Outcome, QUEUE_MIGRATED, outcome_of};
use tercet_proto::queue::v1::{ConsumeReply, ConsumeRequest, Message};
use tokio::sync::mpsc;
use tokio::time::Instant;
use tokio_stream::wrappers::ReceiverStream;
use tonic::{Status, Streaming};

use crate::client::{Client, millis};
use crate::error::Error;
use crate::node::{Node, new_request, reply_before};
use crate::retry_loop::{CallTarget, RetryableCall};
use crate::timeouts::{Deadlines, NodeTimeouts};

/// Grants that wait to be sent.
const MAX_GRANTS_WAITING: usize = 16;

/// An open stream of leased messages, which are acknowledged like received ones. When the stream is
/// dropped, undelivered messages become visible at once, and delivered ones when their leases
/// expire.
#[derive(Debug)]
pub struct Deliveries {
    grants: mpsc::Sender<ConsumeRequest>,
    replies: Streaming<ConsumeReply>,
    credits: Mutex<Credits>,
    timeouts: Arc<NodeTimeouts>,
}

/// Credits of a stream.
///
/// Invariant: `withheld` is 0 or less than `at_server`. So the server never runs out of credits
/// while some are withheld.
///
/// The arithmetic saturates, because the application chooses the grants and the server the
/// messages.
#[derive(Debug)]
struct Credits {
    /// Credits that the server has left.
    at_server: u32,
    /// Granted, but not sent yet.
    withheld: u32,
}

impl Credits {
    /// Counts received messages. Returns the credits to send now.
    fn use_up(&mut self, messages: usize) -> u32 {
        self.at_server = self.at_server.saturating_sub(u32::try_from(messages).unwrap_or(u32::MAX));
        self.take_due()
    }

    /// Adds credits. Returns the credits to send now.
    fn grant(&mut self, credits: u32) -> u32 {
        self.withheld = self.withheld.saturating_add(credits);
        self.take_due()
    }

    /// Takes the withheld credits if it is time to send them. Otherwise returns 0.
    fn take_due(&mut self) -> u32 {
        if self.withheld < self.at_server {
            return 0;
        }

        let due = std::mem::take(&mut self.withheld);
        self.at_server = self.at_server.saturating_add(due);
        due
    }

    /// Withholds credits again, after they could not be sent.
    fn take_back(&mut self, credits: u32) {
        self.at_server = self.at_server.saturating_sub(credits);
        self.withheld = self.withheld.saturating_add(credits);
    }
}

fn grant_request(credits: u32) -> ConsumeRequest {
    ConsumeRequest { credits, ..ConsumeRequest::default() }
}

impl Deliveries {
    /// The next messages, or `None` if the server has ended the stream. Cancel-safe.
    ///
    /// Errors: `NotApplied`, if the connection failed or the node is no longer the leader;
    /// `Refused`, if too many credits were granted. In both cases, open a new stream.
    pub async fn next(&mut self) -> Result<Option<Vec<Message>>, Error> {
        match self.replies.message().await {
            Ok(reply) => {
                self.timeouts.record_reply();
                let messages = reply.map(|reply| reply.messages);
                self.record_received(messages.as_ref().map_or(0, Vec::len));
                Ok(messages)
            }
            Err(status) => Err(match outcome_of(&status) {
                Outcome::Refused { number } if number != QUEUE_MIGRATED => {
                    Error::Refused { number, text: status.message().to_owned() }
                }
                // Leased messages are redelivered, so no outcome is in doubt.
                Outcome::Refused { .. } | Outcome::NotApplied(_) | Outcome::Unknown(_) => {
                    Error::NotApplied { reason: status.message().to_owned() }
                }
            }),
        }
    }

    /// Allows the server to push `credits` more messages. Grants are sent once the server has used
    /// half of its credits, so granting single messages is cheap.
    ///
    /// Errors: `NotApplied`, if the stream has ended.
    pub async fn grant(&self, credits: u32) -> Result<(), Error> {
        // Reserved first, so that a caller that gives up here loses no credits.
        let Ok(permit) = self.grants.reserve().await else {
            return Err(Error::NotApplied { reason: "the stream has ended".to_owned() });
        };

        let due = self.credits.lock().grant(credits);
        if due > 0 {
            permit.send(grant_request(due));
        }
        Ok(())
    }

    /// Counts received messages, and sends the withheld credits if they are due.
    fn record_received(&self, messages: usize) {
        let mut credits = self.credits.lock();
        let due = credits.use_up(messages);
        // If the channel is full, the grants in it will bring more messages, and their arrival
        // triggers another try.
        if due > 0 && self.grants.try_send(grant_request(due)).is_err() {
            credits.take_back(due);
        }
    }
}

impl Client {
    /// Opens a stream of messages with an initial grant of `credits`. If `lease` is `None`, the
    /// queue's lease time applies.
    ///
    /// Errors: `Refused`, if the queue does not exist, or if `credits` is more than 10,000.
    pub async fn consume(
        &self,
        queue: &str,
        credits: u32,
        lease: Option<Duration>,
    ) -> Result<Deliveries, Error> {
        let lease_ms = lease.map(millis);
        let request = ConsumeRequest { queue: queue.to_owned(), credits, lease_ms };
        let mut open = OpenStream { request, deliveries: None };
        let options = self.options(Instant::now());
        self.state().retry(&mut open, CallTarget::Queue(queue), options).await?;
        Ok(open.deliveries.expect("a successful attempt stores its stream"))
    }
}

/// The call that opens a stream. It needs no request id, because opening a stream leases no message
/// by itself.
struct OpenStream {
    request: ConsumeRequest,
    deliveries: Option<Deliveries>,
}

impl RetryableCall for OpenStream {
    fn attempt<'a>(
        &'a mut self,
        node: &'a Node,
        deadlines: Deadlines,
    ) -> BoxFuture<'a, Result<(), Status>> {
        Box::pin(async move {
            self.deliveries = Some(open_stream(node, &self.request, deadlines.attempt).await?);
            Ok(())
        })
    }
}

async fn open_stream(
    node: &Node,
    request: &ConsumeRequest,
    until: Instant,
) -> Result<Deliveries, Status> {
    let (grants, requests) = mpsc::channel(MAX_GRANTS_WAITING);
    if grants.try_send(request.clone()).is_err() {
        return Err(outcome::not_applied("the stream ended before it began", Hint::default()));
    }

    // Without a deadline: the stream lasts as long as it is read.
    let mut client = node.stream_client();
    let replies =
        reply_before(client.consume(new_request(ReceiverStream::new(requests))), until).await?;

    let credits = Mutex::new(Credits { at_server: request.credits, withheld: 0 });
    Ok(Deliveries {
        grants,
        replies: replies.into_inner(),
        credits,
        timeouts: Arc::clone(node.timeouts()),
    })
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Simulates a stream that starts with `window` credits and delivers `messages` one by one. The
    /// consumer grants one credit after each of the first `granted` messages. Returns how often
    /// credits were sent.
    fn grants_sent(window: u32, messages: u32, granted: u32) -> u32 {
        let (mut credits, mut server_credits, mut grants_sent) =
            (Credits { at_server: window, withheld: 0 }, window, 0);
        for number in 0..messages {
            assert!(
                server_credits > 0,
                "window {window}: the server waits at message {number} though credits were granted"
            );
            server_credits -= 1;
            for due in [credits.use_up(1), if number < granted { credits.grant(1) } else { 0 }] {
                server_credits += due;
                grants_sent += u32::from(due > 0);
            }
        }
        grants_sent
    }

    #[test]
    fn credits_are_sent_in_bulk_except_for_a_window_of_one() {
        for (window, expected) in [(1, 100), (2, 100), (4, 50), (10, 20), (100, 2)] {
            assert_eq!(grants_sent(window, 100, 100), expected, "window {window}");
        }
    }

    #[test]
    fn withheld_credits_are_sent_eventually() {
        for window in 1..40 {
            for granted in 0..80 {
                grants_sent(window, window + granted, granted);
            }
        }
    }
}
