//! The rules for retries, with scripted leaders and a paused clock.

use std::collections::VecDeque;

use futures::future::BoxFuture;
use futures::stream::BoxStream;
use parking_lot::Mutex;
use tokio::sync::watch;

use super::*;
use crate::net::{ResponseStream, VectoredMessage};

const THIS_NODE: u64 = 1;
const TIME_LIMIT: Duration = Duration::from_secs(2);

/// What becomes of one message.
#[derive(Clone, Copy, Debug)]
enum Fate {
    Answer(&'static str),
    /// The leader answers, and is deposed.
    LastAnswer(&'static str),
    Unreachable,
    Broken,
    /// The leader hangs, and is replaced after this many seconds.
    Hang(u64),
}

/// A cluster whose leaders meet the messages with `fates`. The last fate repeats.
struct Script {
    fates: Mutex<VecDeque<Fate>>,
    leader: watch::Sender<u64>,
    /// The addresses of the messages.
    sent_to: Mutex<Vec<String>>,
    forgotten: Mutex<Vec<u64>>,
}

impl Script {
    fn new(fates: &[Fate]) -> Self {
        Self {
            fates: Mutex::new(fates.iter().copied().collect()),
            leader: watch::Sender::new(2),
            sent_to: Mutex::default(),
            forgotten: Mutex::default(),
        }
    }

    fn next_fate(&self) -> Fate {
        let mut fates = self.fates.lock();
        let fate = fates[0];
        if fates.len() > 1 {
            fates.pop_front();
        }
        fate
    }
}

/// A response with the status byte for success.
fn response(text: &str) -> Bytes {
    [&[0], text.as_bytes()].concat().into()
}

impl Transport for Script {
    fn call(
        &self,
        _: ConnectionClass,
        address: &str,
        _: Bytes,
    ) -> BoxFuture<'static, Result<Bytes, TransportError>> {
        let address = address.to_owned();
        self.sent_to.lock().push(address.clone());
        let fate = self.next_fate();
        let leader = self.leader.clone();
        let reason = String::new();
        Box::pin(async move {
            match fate {
                Fate::Answer(text) => Ok(response(text)),
                Fate::LastAnswer(text) => {
                    leader.send_modify(|node| *node += 1);
                    Ok(response(text))
                }
                Fate::Unreachable => Err(TransportError::Unreachable { address, reason }),
                Fate::Broken => Err(TransportError::Broken { address, reason }),
                Fate::Hang(seconds) => {
                    sleep(Duration::from_secs(seconds)).await;
                    leader.send_modify(|node| *node += 1);
                    std::future::pending().await
                }
            }
        })
    }

    fn stream(
        &self,
        _: ConnectionClass,
        _: &str,
        _: BoxStream<'static, VectoredMessage>,
    ) -> BoxFuture<'static, Result<ResponseStream, TransportError>> {
        Box::pin(std::future::pending())
    }

    fn wait_until_gone(&self, _: &str) -> BoxFuture<'static, ()> {
        Box::pin(std::future::pending())
    }
}

impl LeaderSource for Script {
    fn node(&self) -> u64 {
        THIS_NODE
    }

    fn transport(&self) -> &dyn Transport {
        self
    }

    async fn find_leader(&self) -> Option<Leader> {
        let node = *self.leader.borrow();
        Some(Leader { node, address: format!("n{node}") })
    }

    fn forget_leader(&self, node: u64) {
        self.forgotten.lock().push(node);
    }

    async fn wait_for_other_leader(&self, node: u64, _: Duration) {
        drop(self.leader.subscribe().wait_for(|leader| *leader != node).await);
    }

    async fn wait_for_leader_change(&self) {
        drop(self.leader.subscribe().changed().await);
    }
}

/// A request whose responses and errors are words.
#[derive(Default)]
struct Probe {
    is_repeatable: bool,
    wait: Duration,
}

impl LeaderRequest for Probe {
    type Reply = ();
    type Error = String;

    fn message(&self, _: Duration) -> LeaderMessage {
        let level = tercet_machine::FeatureLevel::FIRST;
        LeaderMessage::forwarded_call(level, Bytes::new(), Duration::from_secs(60), Duration::ZERO)
    }

    fn decode_response(&self, _: &Leader, response: Bytes) -> Result<(), String> {
        if response == "done" { Ok(()) } else { Err(String::from_utf8_lossy(&response).into()) }
    }

    fn error_for(&self, reason: NoResponse) -> String {
        if reason.is_lost() { "lost" } else { "not sent" }.to_owned()
    }

    fn classify(error: &String) -> ErrorClass {
        match error.as_str() {
            "not leader" => ErrorClass::NotLeader,
            "unknown" => ErrorClass::Unknown,
            _ => ErrorClass::Final,
        }
    }

    fn is_repeatable(&self) -> bool {
        self.is_repeatable
    }

    fn wait(&self) -> Duration {
        self.wait
    }

    fn shorten_wait(&mut self, waited: Duration) {
        self.wait -= waited;
    }
}

#[tokio::test(start_paused = true)]
async fn only_a_repeatable_request_is_sent_again_after_it_may_have_been_applied() {
    // The first fate; the results of a request that is not repeatable and of one that is; whether
    // the outcome was in doubt; whether the leader is forgotten.
    let table = [
        (Fate::Answer("refused"), ["refused", "refused"], false, false),
        (Fate::Answer("not leader"), ["done", "done"], false, true),
        (Fate::Unreachable, ["done", "done"], false, true),
        (Fate::Broken, ["lost", "done"], true, true),
        (Fate::Hang(1), ["lost", "done"], true, true),
        (Fate::Answer("unknown"), ["unknown", "unknown"], true, true),
        (Fate::LastAnswer("unknown"), ["unknown", "done"], true, true),
    ];
    for (fate, results, is_in_doubt, is_forgotten) in table {
        for (is_repeatable, expected) in [false, true].into_iter().zip(results) {
            let script = Script::new(&[fate, Fate::Answer("done")]);
            let mut request = Probe { is_repeatable, ..Probe::default() };
            let mut retries = Retries::within(TIME_LIMIT);
            let result = ask_leader(&script, &mut request, &mut retries).await;
            assert_eq!(result.err().as_deref().unwrap_or("done"), expected, "{fate:?}");
            assert_eq!(retries.is_in_doubt(), is_in_doubt, "{fate:?}");
            assert_eq!(*script.forgotten.lock() == [2], is_forgotten, "{fate:?}");
        }
    }
}

#[tokio::test(start_paused = true)]
async fn retries_end_just_before_the_deadline() {
    let script = Script::new(&[Fate::Unreachable]);
    let began_at = Instant::now();
    let result = ask_leader(&script, &mut Probe::default(), &mut Retries::within(TIME_LIMIT)).await;
    assert_eq!(result, Err("not sent".to_owned()));
    assert!((TIME_LIMIT - MAX_PAUSE..TIME_LIMIT).contains(&began_at.elapsed()));
    assert!(script.sent_to.lock().len() < 25, "the pauses grow");
}

#[tokio::test(start_paused = true)]
async fn no_retry_follows_a_pause_that_has_outlasted_the_deadline() {
    let script = Script::new(&[Fate::Answer("not leader"), Fate::Broken]);
    let mut request = Probe::default();
    let mut retries = Retries::within(TIME_LIMIT);

    let (result, ()) = tokio::join!(
        ask_leader(&script, &mut request, &mut retries),
        tokio::time::advance(TIME_LIMIT)
    );

    assert_eq!(result, Err("not leader".to_owned()));
    assert!(!retries.is_in_doubt());
}

#[tokio::test(start_paused = true)]
async fn without_retries_there_is_one_attempt() {
    let script = Script::new(&[Fate::Unreachable, Fate::Answer("done")]);
    let result = ask_leader(&script, &mut Probe::default(), &mut Retries::none()).await;
    assert_eq!(result, Err("not sent".to_owned()));
}

#[tokio::test(start_paused = true)]
async fn a_long_poll_continues_at_each_new_leader_for_the_rest_of_its_wait() {
    let script = Script::new(&[Fate::Hang(8), Fate::Hang(8), Fate::Answer("done")]);
    let mut request = Probe { is_repeatable: true, wait: Duration::from_secs(20) };
    let result = ask_leader(&script, &mut request, &mut Retries::within(TIME_LIMIT)).await;
    assert_eq!(result, Ok(()));
    assert_eq!(request.wait, Duration::from_secs(4));
    assert_eq!(*script.sent_to.lock(), ["n2", "n3", "n4"]);
}
