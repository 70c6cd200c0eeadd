//! The duplicates of `tercet dev --chaos`: some deletes only seem to succeed, and their messages
//! are delivered again. This is done in the service, so that it affects all protocols, and
//! `tercet run` too.

use std::cmp::Reverse;
use std::collections::BTreeSet;

use parking_lot::Mutex;
use rand::rngs::StdRng;
use rand::seq::SliceRandom as _;
use rand::{RngExt as _, SeedableRng as _};
use tercet_proto::controls::UNIQUE_KEY;
use tercet_proto::queue::v1::Message;
use tercet_queue_core::{Command, SettleAction, is_fifo};

/// One of this many deleted messages is delivered again.
const DUPLICATE_ODDS: u32 = 4;
/// The most deliveries that are remembered.
const MAX_DELIVERIES: usize = 100_000;

/// Decides which messages are delivered again.
pub(in crate::service) struct Duplicates {
    seed: u64,
    state: Mutex<State>,
}

struct State {
    rng: StdRng,
    /// The deliveries that may be repeated.
    deliveries: BTreeSet<u64>,
}

impl State {
    fn new(seed: u64) -> Self {
        Self { rng: StdRng::seed_from_u64(seed), deliveries: BTreeSet::new() }
    }
}

impl Duplicates {
    pub(in crate::service) fn new(seed: u64) -> Self {
        Self { seed, state: Mutex::new(State::new(seed)) }
    }

    /// Resets the random generator to its seed.
    pub(in crate::service) fn restart(&self) {
        *self.state.lock() = State::new(self.seed);
    }

    /// Shuffles the messages of a receive from a standard queue, and notes which of them may be
    /// duplicated.
    pub(in crate::service) fn after_receive(&self, queue: &str, messages: &mut [Message]) {
        // Every queue keeps the order within a message group. Only gRPC can give a standard queue
        // groups.
        if is_fifo(queue) || messages.iter().any(|message| !message.group.is_empty()) {
            return;
        }

        let mut state = self.state.lock();
        messages.shuffle(&mut state.rng);
        messages.sort_by_key(|message| Reverse(message.priority));

        for message in messages.iter() {
            // A duplicate would take its unique key back, and a later send with that key would be
            // dropped.
            let has_unique_key = message.attributes.iter().any(|it| it.name == UNIQUE_KEY);
            if !has_unique_key {
                state.deliveries.insert(message.delivery_number);
            }
        }
        while state.deliveries.len() > MAX_DELIVERIES {
            state.deliveries.pop_first();
        }
    }

    /// Turns some deletes of a command into returns.
    pub(in crate::service) fn before_settle(&self, command: &mut Command) {
        let Command::Settle { settlements, .. } = command else { return };
        let mut state = self.state.lock();

        for settlement in settlements {
            let is_delete = matches!(settlement.action, SettleAction::Ack | SettleAction::AckLate);
            if is_delete
                && state.deliveries.remove(&settlement.receipt.0)
                && state.rng.random_ratio(1, DUPLICATE_ODDS)
            {
                settlement.action = SettleAction::Return;
            }
        }
    }
}
