//! Compares the journals of all shards: what one shard sent must be what the other one received.
//!
//! An audit of a shard returns a summary. The serial numbers of payments make the comparison exact
//! although the shards are read at different times. A payment that is in both journals must be
//! equal in both. One that is only in the sender's journal is in transit. One that is only in the
//! receiver's journal was sent after the sender's audit.

use std::collections::BTreeMap;

use machine::GroupId;

use crate::account::AccountKey;
use crate::audit::AuditSlice;
use crate::cross_shard::PaymentId;
use crate::discrepancy::Discrepancy;
use crate::idempotency::IdempotencyKey;
use crate::ids::{AccountId, PacketId, ShareId};
use crate::journal::JournalEntry;
use crate::money::{Currency, Fen, Money};
use crate::state::BalanceSums;

/// What the audit of one shard collects for the comparison with other shards and with the packets.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct ShardSummary {
    /// Sums of balances by currency.
    pub sums: BTreeMap<Currency, BalanceSums>,
    /// Balances of the clearing accounts.
    pub clearing: BTreeMap<(GroupId, Currency), Fen>,
    /// Balances of escrows that are not empty.
    pub escrows: BTreeMap<PacketId, Fen>,
    /// Refunds of packets.
    pub refunds: BTreeMap<PacketId, Fen>,
    /// Shares that were paid from escrows of this shard, also to other shards.
    pub credits: BTreeMap<ShareId, Fen>,
    /// The account of this shard that received each share. The key is `Credit` if the escrow is in
    /// this shard, and `IncomingShare` if it is in another.
    pub payees: BTreeMap<IdempotencyKey, AccountId>,
    /// The payments that this shard sent, by target group and currency.
    pub sent: BTreeMap<(GroupId, Currency), PaymentSummary>,
    /// The payments that this shard received, by source group and currency.
    pub received: BTreeMap<(GroupId, Currency), PaymentSummary>,
    /// The amounts that could not be credited, by source group and payment.
    pub suspense_items: BTreeMap<(GroupId, PaymentId), Fen>,
}

/// The payments of one currency from one shard to another.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct PaymentSummary {
    /// The number of payments, which equals the last serial number.
    pub count: u64,
    /// The sum of the payments in fen.
    pub sum: i128,
    /// The payments by serial number. Only those in the [`AuditSlice`] of this audit are listed.
    pub payments: BTreeMap<u64, (PaymentId, Fen)>,
}

impl PaymentSummary {
    fn add(&mut self, payment: PaymentId, amount: Fen, slice: AuditSlice) {
        self.count = self.count.saturating_add(1);
        self.sum = self.sum.saturating_add(i128::from(amount.0));
        if slice.contains(u128::from(self.count)) {
            self.payments.insert(self.count, (payment, amount));
        }
    }
}

impl ShardSummary {
    /// Adds a journal entry, and returns whether its serial number is correct: the next in its
    /// sequence for a payment between shards, and 0 for any other entry. Payments outside `slice`
    /// are only counted and summed.
    pub(crate) fn add(&mut self, entry: &JournalEntry, slice: AuditSlice) -> bool {
        let Money { amount, currency } = entry.money;
        match entry.key {
            IdempotencyKey::Refund(packet) if slice.contains(packet.0) => {
                self.refunds.insert(packet, amount);
            }
            IdempotencyKey::Credit(share) if slice.contains(share.packet.0) => {
                self.credits.insert(share, amount);
            }
            _ => {}
        }
        if let IdempotencyKey::Credit(share) | IdempotencyKey::IncomingShare(_, share) = entry.key
            && let AccountKey::Customer(payee) = entry.credit
            && slice.contains(share.packet.0)
        {
            self.payees.insert(entry.key, payee);
        }
        let (payment, summary) = match cross_shard_payment(entry) {
            Some((payment, Direction::Sent(target))) => {
                (payment, self.sent.entry((target, currency)).or_default())
            }
            Some((payment, Direction::Received(source))) => {
                (payment, self.received.entry((source, currency)).or_default())
            }
            None => return entry.serial == 0,
        };
        summary.add(payment, amount, slice);
        summary.count == entry.serial
    }
}

/// The direction of a payment between shards.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Direction {
    Sent(GroupId),
    Received(GroupId),
}

/// The payment between shards that an entry books, if it books one.
pub(crate) const fn cross_shard_payment(entry: &JournalEntry) -> Option<(PaymentId, Direction)> {
    match (entry.key, entry.credit) {
        (IdempotencyKey::Credit(share), AccountKey::Clearing(target, _)) => {
            Some((PaymentId::Share(share), Direction::Sent(target)))
        }
        (IdempotencyKey::Client(id), AccountKey::Clearing(target, _)) => {
            Some((PaymentId::Transfer(id), Direction::Sent(target)))
        }
        (IdempotencyKey::Reversal(_, id), AccountKey::Clearing(target, _)) => {
            Some((PaymentId::Reversal(id), Direction::Sent(target)))
        }
        (IdempotencyKey::IncomingShare(source, share), _) => {
            Some((PaymentId::Share(share), Direction::Received(source)))
        }
        (IdempotencyKey::IncomingTransfer(source, id), _) => {
            Some((PaymentId::Transfer(id), Direction::Received(source)))
        }
        (IdempotencyKey::IncomingReversal(source, id), _) => {
            Some((PaymentId::Reversal(id), Direction::Received(source)))
        }
        _ => None,
    }
}

/// The result of comparing all shards.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Reconciliation {
    /// The violated invariants.
    pub discrepancies: Vec<Discrepancy>,
    /// Payments that have left their shard and not arrived, by source and target.
    pub in_transit: BTreeMap<(GroupId, GroupId), Vec<(PaymentId, Fen)>>,
    /// Money issued by all shards. It is the sum of customers, escrows, suspense accounts and
    /// payments in transit.
    pub issued: BTreeMap<Currency, i128>,
}

/// Compares the summaries of all shards. A payment to a group without a summary counts as in
/// transit.
#[must_use]
pub fn reconcile(shards: &BTreeMap<GroupId, ShardSummary>) -> Reconciliation {
    let mut result = Reconciliation::default();
    for (group, summary) in shards {
        for (currency, sums) in &summary.sums {
            let issued = result.issued.entry(*currency).or_default();
            *issued = issued.saturating_sub(sums.issue);
        }
        check_clearing(*group, summary, &mut result);
        for ((target, currency), sent) in &summary.sent {
            let received =
                shards.get(target).and_then(|target| target.received.get(&(*group, *currency)));
            let last_received_serial = received.map_or(0, |received| received.count);
            let in_transit = result.in_transit.entry((*group, *target)).or_default();
            for (serial, payment) in &sent.payments {
                let counterpart = received.and_then(|received| received.payments.get(serial));
                if *serial > last_received_serial {
                    in_transit.push(*payment);
                } else if counterpart != Some(payment) {
                    let (source, target, serial) = (*group, *target, *serial);
                    let discrepancy = Discrepancy::PaymentDiffers { source, target, serial };
                    result.discrepancies.push(discrepancy);
                }
            }
        }
    }
    result.in_transit.retain(|_, payments| !payments.is_empty());
    result
}

/// Checks that the balance of each clearing account is what was sent, less what was received.
fn check_clearing(group: GroupId, summary: &ShardSummary, result: &mut Reconciliation) {
    let mut expected_balances: BTreeMap<(GroupId, Currency), i128> = BTreeMap::new();
    for (peer, sent) in &summary.sent {
        let balance = expected_balances.entry(*peer).or_default();
        *balance = balance.saturating_add(sent.sum);
    }
    for (peer, received) in &summary.received {
        let balance = expected_balances.entry(*peer).or_default();
        *balance = balance.saturating_sub(received.sum);
    }
    let mut report = |(peer, currency)| {
        result.discrepancies.push(Discrepancy::ClearingDiffers { group, peer, currency });
    };
    for (peer, stored) in &summary.clearing {
        if expected_balances.remove(peer).unwrap_or_default() != i128::from(stored.0) {
            report(*peer);
        }
    }
    // What remains are payments for which there is no clearing account.
    expected_balances.into_keys().for_each(report);
}
