//! The history of one run of the app simulation: the requests of the clients and the replies that
//! they received. `invariants` compares it with the journals at the end of the run.

use std::collections::BTreeMap;

use redpacket_client::phone::Claim;
use redpacket_ledger::{AccountKey, IdempotencyKey, JournalNumber};
use redpacket_packets::{PacketId, SetId, UserId};
use tercet_machine::ShardId;

/// A movement of money from the `debit` to the `credit` account, in fen (1/100 yuan).
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) struct Posting {
    pub(crate) debit: AccountKey,
    pub(crate) credit: AccountKey,
    pub(crate) fen: i64,
}

/// What a client has learnt from one call, with all its attempts.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Outcome {
    /// A phone does not learn the number.
    Booked(Option<JournalNumber>),
    /// No attempt was applied.
    Refused,
    /// An attempt may have been applied, or may be applied later.
    Unknown,
}

/// The key of a posting, in its shard.
pub(crate) type PostingKey = (ShardId, IdempotencyKey);

/// A requested posting, and the outcomes of all calls with its key.
#[derive(Clone, Debug)]
pub(crate) struct PostingRequest {
    pub(crate) posting: Posting,
    pub(crate) outcomes: Vec<Outcome>,
}

/// An attempt to pay for a red packet.
#[derive(Clone, Copy, Debug)]
pub(crate) struct PacketPurchase {
    pub(crate) total_fen: i64,
    pub(crate) shares: u16,
}

#[derive(Debug, Default)]
pub(crate) struct AppHistory {
    pub(crate) requests: BTreeMap<PostingKey, PostingRequest>,
    /// The keys of each chain of linked transfers. A chain is booked completely or not at all.
    pub(crate) chains: Vec<Vec<PostingKey>>,
    /// How many top-ups of each set's probing user were confirmed.
    pub(crate) top_ups: BTreeMap<SetId, usize>,
    pub(crate) purchases: BTreeMap<PacketId, PacketPurchase>,
    /// The packets of `purchases`, oldest first.
    pub(crate) purchased: Vec<PacketId>,
    /// The shares that each user received in the replies when opening a packet.
    pub(crate) opened: BTreeMap<(PacketId, UserId), Vec<Claim>>,
}

impl AppHistory {
    pub(crate) fn record(&mut self, key: PostingKey, posting: Posting, outcome: Outcome) {
        let new = PostingRequest { posting, outcomes: Vec::new() };
        self.requests.entry(key).or_insert(new).outcomes.push(outcome);
    }

    /// The number of calls that a client has given up.
    pub(crate) fn unknown_outcomes(&self) -> u64 {
        let outcomes = self.requests.values().flat_map(|request| &request.outcomes);
        outcomes.filter(|outcome| **outcome == Outcome::Unknown).count() as u64
    }
}
