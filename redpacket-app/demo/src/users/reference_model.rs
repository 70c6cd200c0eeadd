//! Reference model: the postings that each simulated user's account statement must contain.
//!
//! A posting is one line of a statement: the opening balance, the payment for a packet, or a share
//! received. The model is built only from the replies that the users received, so it is independent
//! of the servers' balances and audits.

use std::collections::BTreeMap;

use redpacket_client::Id;
use redpacket_client::phone::{Claim, CreditState, NewPacket, StatementLine, StatementLineKind};
use redpacket_ledger::{AccountId, OrderId};

use crate::sets::hex;

/// The kind of a posting and an id: the order id for a packet that was sent, or the packet id for a
/// share that was received.
type PostingKey = (StatementLineKind, Id);

/// A posting that a statement must contain.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
struct ExpectedPosting {
    /// Negative if the user paid. Units: fen.
    fen: i64,
    /// If this is `false`, the user received no reply, so the posting may or may not exist.
    is_certain: bool,
    /// When the share was opened. Milliseconds since the Unix epoch; 0 for other postings.
    opened_ms: u64,
    /// The share was credited later, through the queue. Meanwhile the phone showed "waiting".
    is_queued: bool,
}

/// The expected postings of every user.
#[derive(Clone, Debug, Default)]
pub(super) struct ReferenceModel {
    postings: BTreeMap<Id, BTreeMap<PostingKey, ExpectedPosting>>,
    /// The packets with a short lifetime.
    expiring: BTreeMap<Id, ExpiringPacket>,
}

#[derive(Clone, Copy, Debug)]
struct ExpiringPacket {
    sender: Id,
    total_fen: i64,
}

/// Totals over all users.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct PaymentTotals {
    /// Simulated users.
    pub users: usize,
    /// Red packets sent.
    pub packets: usize,
    /// Shares opened.
    pub shares: usize,
    /// Value of the opened shares. Units: fen.
    pub shares_fen: i64,
    /// Shares that were credited through the queue.
    pub queued: usize,
    /// Users that saw a share as "waiting" at least once.
    pub waiting_users: usize,
}

/// Differences between statements and the model.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct StatementDifferences {
    /// Postings that the statement lacks.
    pub missing: Vec<String>,
    /// Postings that the statement contains more than once.
    pub duplicate: Vec<String>,
    /// Wrong amounts, unexpected postings, and everything else.
    pub other: Vec<String>,
    /// One for each queued credit.
    pub waits: Vec<CreditWait>,
}

/// The time between the opening of a share and its credit.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct CreditWait {
    /// Milliseconds since the Unix epoch.
    pub opened_ms: u64,
    /// Milliseconds from the opening to the credit.
    pub wait_ms: u64,
}

impl StatementDifferences {
    /// Adds the differences of another statement.
    pub(super) fn add(&mut self, other_statement: Self) {
        self.missing.extend(other_statement.missing);
        self.duplicate.extend(other_statement.duplicate);
        self.other.extend(other_statement.other);
        self.waits.extend(other_statement.waits);
    }

    pub(super) fn longest_wait_ms(&self) -> u64 {
        self.waits.iter().map(|wait| wait.wait_ms).max().unwrap_or(0)
    }

    /// All differences, the missing postings first.
    pub fn iter(&self) -> impl Iterator<Item = &String> {
        self.missing.iter().chain(&self.duplicate).chain(&self.other)
    }
}

impl ReferenceModel {
    /// Records that a user was registered with an opening balance.
    pub(super) fn add_user(&mut self, user: Id, fen: i64) {
        self.insert(
            user,
            (StatementLineKind::Funded, Id::default()),
            ExpectedPosting::certain(fen),
        );
    }

    /// Records that a user sent a packet. `is_certain` is `false` if no reply came.
    pub(super) fn add_packet(&mut self, sender: Id, offer: &NewPacket, is_certain: bool) {
        let posting = ExpectedPosting { is_certain, ..ExpectedPosting::certain(-offer.total_fen) };
        self.insert(
            sender,
            (StatementLineKind::PacketSent, payment_id(sender, offer.order)),
            posting,
        );
    }

    /// Records the id of a packet that was sent, if it has a short lifetime.
    pub(super) fn add_expiry(&mut self, sender: Id, offer: &NewPacket, packet: Id) {
        if offer.lifetime_ms > 0 {
            self.expiring.insert(packet, ExpiringPacket { sender, total_fen: offer.total_fen });
        }
    }

    /// Whether a packet has a short lifetime.
    pub(super) fn has_expiry(&self, packet: Id) -> bool {
        self.expiring.contains_key(&packet)
    }

    /// Expects that each packet with a short lifetime has refunded what was not opened. Returns the
    /// number of refunds.
    pub(super) fn expect_refunds(&mut self) -> usize {
        let mut opened_fen = BTreeMap::<Id, i64>::new();
        for ((kind, packet), posting) in self.postings.values().flatten() {
            if *kind == StatementLineKind::ShareReceived {
                *opened_fen.entry(*packet).or_default() += posting.fen;
            }
        }

        let mut refunds = 0;
        for (packet, ExpiringPacket { sender, total_fen }) in self.expiring.clone() {
            let fen = total_fen - opened_fen.get(&packet).copied().unwrap_or(0);
            // A packet that is empty must refund nothing, so any such posting has a wrong amount.
            let posting = ExpectedPosting { is_certain: fen != 0, ..ExpectedPosting::certain(fen) };
            self.insert(sender, (StatementLineKind::PacketRefunded, packet), posting);
            refunds += usize::from(fen != 0);
        }
        refunds
    }

    /// Records that a user opened a share.
    pub(super) fn add_share(&mut self, user: Id, packet: Id, claim: &Claim) {
        let posting = ExpectedPosting {
            opened_ms: claim.claimed_ms,
            is_queued: claim.credit == CreditState::Waiting,
            ..ExpectedPosting::certain(claim.fen)
        };
        self.insert(user, (StatementLineKind::ShareReceived, packet), posting);
    }

    fn insert(&mut self, user: Id, key: PostingKey, posting: ExpectedPosting) {
        self.postings.entry(user).or_default().insert(key, posting);
    }

    /// The simulated users.
    pub(super) fn users(&self) -> impl Iterator<Item = Id> {
        self.postings.keys().copied()
    }

    /// The user's shares that were credited through the queue: the packet and the amount in fen.
    pub(super) fn queued_shares(&self, user: Id) -> impl Iterator<Item = (Id, i64)> {
        let postings = self.postings.get(&user).into_iter().flatten();
        postings
            .filter(|(_, posting)| posting.is_queued)
            .map(|((_, packet), posting)| (*packet, posting.fen))
    }

    /// Adds up all postings.
    pub(super) fn totals(&self) -> PaymentTotals {
        let mut totals = PaymentTotals { users: self.postings.len(), ..PaymentTotals::default() };
        for user in self.postings.keys() {
            totals.waiting_users += usize::from(self.queued_shares(*user).next().is_some());
        }

        for ((kind, _), posting) in self.postings.values().flatten() {
            match kind {
                StatementLineKind::PacketSent => totals.packets += usize::from(posting.is_certain),
                StatementLineKind::ShareReceived => {
                    totals.shares += 1;
                    totals.shares_fen += posting.fen;
                    totals.queued += usize::from(posting.is_queued);
                }
                _ => {}
            }
        }
        totals
    }

    /// Compares a user's statement, newest line first, with the expected postings.
    pub(super) fn compare(&self, user: Id, statement: &[StatementLine]) -> StatementDifferences {
        let mut differences = StatementDifferences::default();
        let expected = self.postings.get(&user).cloned().unwrap_or_default();
        let mut unmatched = expected.clone();
        let mut refunds = BTreeMap::new();

        for line in statement {
            let id = match line.kind {
                StatementLineKind::Funded => Id::default(),
                StatementLineKind::PacketSent => line.transfer,
                _ => line.packet.unwrap_or_default(),
            };
            let description = describe(user, (line.kind, id), line.amount_fen);
            let is_expected = expected.contains_key(&(line.kind, id));

            if line.kind == StatementLineKind::PacketRefunded && !is_expected {
                // The audit checks the refunds that the model does not expect.
                if refunds.insert(id, line.amount_fen).is_some() {
                    differences.duplicate.push(description);
                }
                continue;
            }

            match unmatched.remove(&(line.kind, id)) {
                Some(posting) if posting.fen != line.amount_fen => {
                    differences.other.push(format!("{description}: expected {} fen", posting.fen));
                }
                Some(posting) if posting.is_queued => {
                    let wait_ms = line.booked_ms.saturating_sub(posting.opened_ms);
                    differences.waits.push(CreditWait { opened_ms: posting.opened_ms, wait_ms });
                }
                Some(_) => {}
                None if is_expected => {
                    differences.duplicate.push(description);
                }
                None => differences.other.push(format!("{description}: not expected")),
            }
        }

        let certain = unmatched.iter().filter(|(_, posting)| posting.is_certain);
        differences.missing.extend(certain.map(|(key, posting)| describe(user, *key, posting.fen)));

        let balance_fen = statement.first().map_or(0, |line| line.balance_fen);
        let sum_fen: i64 = statement.iter().map(|line| line.amount_fen).sum();
        if balance_fen != sum_fen {
            let user = hex(&user);
            differences.other.push(format!(
                "account {user}: the balance is {balance_fen} fen, its postings add up to {sum_fen}"
            ));
        }
        differences
    }
}

impl ExpectedPosting {
    const fn certain(fen: i64) -> Self {
        Self { fen, is_certain: true, opened_ms: 0, is_queued: false }
    }
}

/// The id under which a statement has the payment for a packet.
fn payment_id(sender: Id, order: Id) -> Id {
    let sender = AccountId(u128::from_be_bytes(sender)).owner();
    OrderId::of_sender(sender, OrderId(u128::from_be_bytes(order))).0.to_be_bytes()
}

fn describe(user: Id, (kind, id): PostingKey, fen: i64) -> String {
    let what = match kind {
        StatementLineKind::Funded => "opening balance".to_owned(),
        StatementLineKind::PacketSent => format!("payment of order {}", hex(&id)),
        StatementLineKind::ShareReceived => format!("share of packet {}", hex(&id)),
        StatementLineKind::PacketRefunded => format!("refund of packet {}", hex(&id)),
        other => format!("{other:?} {}", hex(&id)),
    };
    format!("account {}: {what}, {fen} fen", hex(&user))
}

#[cfg(test)]
mod tests {
    use super::*;

    const ANN: Id = [1; 16];
    const ORDER: Id = [7; 16];
    const UNANSWERED: Id = [8; 16];
    const PACKET: Id = [9; 16];

    /// Ann has 1,000 fen, sends 100, gets no answer to a second send, and opens a queued share.
    fn model() -> ReferenceModel {
        let mut model = ReferenceModel::default();
        model.add_user(ANN, 1000);
        for (order, is_certain) in [(ORDER, true), (UNANSWERED, false)] {
            let offer = NewPacket { order, total_fen: 100, shares: 2, ..NewPacket::default() };
            model.add_packet(ANN, &offer, is_certain);
        }
        let credit = CreditState::Waiting;
        model.add_share(ANN, PACKET, &Claim { fen: 60, claimed_ms: 5, credit, ..Claim::default() });
        model
    }

    /// A statement from its postings, oldest first.
    fn statement(postings: &[(StatementLineKind, Id, i64)]) -> Vec<StatementLine> {
        let mut balance_fen = 0;
        let mut lines = Vec::new();
        for (kind, id, amount_fen) in postings {
            balance_fen += amount_fen;
            lines.insert(
                0,
                StatementLine {
                    kind: *kind,
                    amount_fen: *amount_fen,
                    balance_fen,
                    transfer: payment_id(ANN, *id),
                    packet: Some(*id),
                    booked_ms: 25,
                    ..StatementLine::default()
                },
            );
        }
        lines
    }

    type ExpectedLine = (StatementLineKind, Id, i64);

    const FUNDED: ExpectedLine = (StatementLineKind::Funded, [0; 16], 1000);
    const SENT: ExpectedLine = (StatementLineKind::PacketSent, ORDER, -100);
    const RECEIVED: ExpectedLine = (StatementLineKind::ShareReceived, PACKET, 60);
    const REFUNDED: ExpectedLine = (StatementLineKind::PacketRefunded, PACKET, 40);

    #[test]
    fn differences_are_missing_duplicate_or_other_postings() {
        let unanswered = (StatementLineKind::PacketSent, UNANSWERED, -100);
        let unexpected = (StatementLineKind::ShareReceived, ORDER, 60);
        let wrong_amount = (StatementLineKind::ShareReceived, PACKET, 59);
        // Each row has a statement and the expected numbers of missing, duplicate and other
        // postings.
        let table: [(&[ExpectedLine], usize, usize, usize); 9] = [
            (&[FUNDED, SENT, RECEIVED], 0, 0, 0),
            (&[FUNDED, SENT, RECEIVED, REFUNDED], 0, 0, 0),
            (&[FUNDED, SENT, unanswered, RECEIVED], 0, 0, 0),
            (&[FUNDED, SENT], 1, 0, 0),
            (&[], 3, 0, 0),
            (&[FUNDED, SENT, RECEIVED, RECEIVED], 0, 1, 0),
            (&[FUNDED, SENT, RECEIVED, REFUNDED, REFUNDED], 0, 1, 0),
            (&[FUNDED, SENT, RECEIVED, unexpected], 0, 0, 1),
            (&[FUNDED, SENT, wrong_amount], 0, 0, 1),
        ];
        for (postings, missing, duplicate, other) in table {
            let differences = model().compare(ANN, &statement(postings));
            let counts =
                (differences.missing.len(), differences.duplicate.len(), differences.other.len());
            assert_eq!(counts, (missing, duplicate, other), "{postings:?}: {differences:?}");
        }
    }

    #[test]
    fn expected_refund_is_the_remainder_of_its_packet() {
        let wrong_amount = (StatementLineKind::PacketRefunded, PACKET, 41);
        // Each row has the total of the packet, of which 60 fen were opened, and its refunds.
        let table: [(i64, &[ExpectedLine], [usize; 3]); 6] = [
            (100, &[REFUNDED], [0, 0, 0]),
            (100, &[], [1, 0, 0]),
            (100, &[REFUNDED, REFUNDED], [0, 1, 0]),
            (100, &[wrong_amount], [0, 0, 1]),
            (60, &[], [0, 0, 0]),
            (60, &[REFUNDED], [0, 0, 1]),
        ];
        for (total_fen, refunds, expected) in table {
            let mut model = model();
            model.expiring.insert(PACKET, ExpiringPacket { sender: ANN, total_fen });
            assert_eq!(model.expect_refunds(), usize::from(total_fen > 60));
            let found =
                model.compare(ANN, &statement(&[&[FUNDED, SENT, RECEIVED], refunds].concat()));
            let counts = [found.missing.len(), found.duplicate.len(), found.other.len()];
            assert_eq!(counts, expected, "{total_fen} {refunds:?}");
        }
    }

    #[test]
    fn balance_that_is_not_the_sum_of_its_postings_is_a_difference() {
        let mut lines = statement(&[FUNDED, SENT, RECEIVED]);
        assert_eq!(model().compare(ANN, &lines).longest_wait_ms(), 20);
        lines[0].balance_fen += 1;
        let differences = model().compare(ANN, &lines).other;
        assert!(
            matches!(&differences[..], [difference] if difference.contains("961 fen")),
            "{differences:?}"
        );
    }

    #[test]
    fn totals_count_only_calls_that_got_a_reply() {
        let expected = PaymentTotals {
            users: 1,
            packets: 1,
            shares: 1,
            shares_fen: 60,
            queued: 1,
            waiting_users: 1,
        };
        assert_eq!(model().totals(), expected);
        assert_eq!(model().queued_shares(ANN).collect::<Vec<_>>(), [(PACKET, 60)]);
    }
}
