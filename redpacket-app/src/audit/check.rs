//! The checks of the full audit: they compare snapshots of the ledger with snapshots of the packet
//! groups, and do no IO. The parent module explains how the snapshots are taken. `INVARIANTS` lists
//! the twelve numbered invariants.
//!
//! A *claim* is a share of a packet that a user has opened, and its *credit* is the ledger transfer
//! that pays it. Until then the money is in the packet's *escrow* account, which is in the ledger
//! shard of the packet's payer.

use std::collections::BTreeMap;

use ledger::{
    AccountId, IdempotencyKey, PacketId as LedgerPacket, ShardAudit, ShardSummary, ShareId,
    reconcile, shard_for,
};
use machine::GroupId;
use packets::{CreditState, Invariant, PacketId, PacketPhase, Share};

use crate::audit::ledger_invariants::violated_invariant;
use crate::audit::snapshot::{PacketGroupSnapshot, PacketSnapshot};
use crate::ids::wallet_of;
use crate::limits::MAX_AUDIT_DETAILS;

#[derive(Debug, Default)]
pub(crate) struct Snapshots {
    /// The packet groups, read before the ledger.
    pub(crate) before: Vec<PacketGroupSnapshot>,
    pub(crate) ledger: BTreeMap<GroupId, ShardAudit>,
    /// The packet groups, read after the ledger.
    pub(crate) after: Vec<PacketGroupSnapshot>,
    /// A claim that has been neither booked nor queued for this long is late.
    pub(crate) late_after_ms: u64,
    /// All ledger shards are read-only.
    pub(crate) is_read_only: bool,
    /// The number of payments in the outboxes of read-only shards, by source and target shard.
    pub(crate) in_outbox: BTreeMap<(GroupId, GroupId), u64>,
}

/// The result for one invariant.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub(crate) struct InvariantResult {
    pub(crate) number: u32,
    pub(crate) name: &'static str,
    pub(crate) violations: u64,
    pub(crate) details: Vec<String>,
}

#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub(crate) struct FullAuditReport {
    pub(crate) items: Vec<InvariantResult>,
    /// Packets created.
    pub(crate) packets: u64,
    /// Fen paid for packets.
    pub(crate) fen_in: i64,
    /// Fen claimed or refunded.
    pub(crate) fen_out: i64,
    /// Credits booked immediately.
    pub(crate) credits_now: u64,
    /// Credits that went to the queue.
    pub(crate) credits_queued: u64,
    /// Longest time from a claim until it was marked as credited.
    pub(crate) longest_wait_ms: u64,
}

impl FullAuditReport {
    /// Adds the report of another slice. A slice is the part of all packets and accounts that one
    /// pass of the audit covers. The packet and fen totals are not added: every slice already
    /// reports them for the whole group.
    pub(crate) fn add(&mut self, slice: Self) {
        for (item, slice_item) in self.items.iter_mut().zip(slice.items) {
            item.violations += slice_item.violations;
            let is_new = |detail: &String| !item.details.contains(detail);
            let details: Vec<String> = slice_item.details.into_iter().filter(is_new).collect();
            item.details.extend(details);
        }
        self.credits_now += slice.credits_now;
        self.credits_queued += slice.credits_queued;
        self.longest_wait_ms = self.longest_wait_ms.max(slice.longest_wait_ms);
    }

    /// Whether all invariants hold.
    pub(crate) fn is_ok(&self) -> bool {
        self.items.iter().all(|item| item.violations == 0)
    }
}

/// The number and the text of each invariant.
const INVARIANTS: [(u32, &str); 12] = [
    (
        1,
        "the sum of all balances is the issued money, and shards agree on the payments between them",
    ),
    (2, "each balance is the sum of its journal entries, and the journal has no gaps"),
    (3, "no customer's balance is negative, holds included"),
    (4, "booked credits and claims that are marked as credited match, with user and amount"),
    (
        5,
        "claimed + left + refunded = total for each packet, with at most one claim per user and share",
    ),
    (6, "the escrow of an ended packet has only its uncredited claims"),
    (7, "only ended packets are refunded, once, and with the amount that was left"),
    (8, "the payment of each packet is in its escrow, credited or refunded"),
    (9, "every claim is booked or queued within the time of a retry"),
    (10, "lists and statements match the packets and the journal"),
    (11, "each packet has one luckiest share: the largest, and of equal ones the first"),
    (12, "every acknowledged transfer is stored, and no refused one"),
];

/// Amounts by the payer's shard and the packet. The shard is part of the key because payers on two
/// shards may use the same packet id, and neither shard can detect that.
type Amounts = BTreeMap<(GroupId, LedgerPacket), i64>;

/// What all ledger shards have booked for packets.
#[derive(Default)]
struct BookedAmounts {
    /// The credit of each share.
    credits: BTreeMap<(GroupId, ShareId), i64>,
    /// The sum of the credits of each packet.
    credited: Amounts,
    escrows: Amounts,
    refunds: Amounts,
}

struct Checker<'a> {
    snapshots: &'a Snapshots,
    groups: Vec<GroupId>,
    booked: BookedAmounts,
    report: FullAuditReport,
}

pub(crate) fn check(snapshots: &Snapshots) -> FullAuditReport {
    let items = INVARIANTS
        .map(|(number, name)| InvariantResult { number, name, ..InvariantResult::default() })
        .into();
    let (groups, report) = (
        snapshots.ledger.keys().copied().collect(),
        FullAuditReport { items, ..FullAuditReport::default() },
    );
    let mut checker = Checker { snapshots, groups, booked: booked_amounts(snapshots), report };
    checker.check_ledger();
    checker.check_packet_groups();
    checker.check_credits();
    checker.check_refunds();
    checker.check_escrows();
    checker.check_late_claims();
    checker.add_totals();
    checker.report
}

fn booked_amounts(snapshots: &Snapshots) -> BookedAmounts {
    let mut booked = BookedAmounts::default();
    for (group, ShardAudit { summary, .. }) in &snapshots.ledger {
        for (share, fen) in &summary.credits {
            booked.credits.insert((*group, *share), fen.0);
            *booked.credited.entry((*group, share.packet)).or_default() += fen.0;
        }
        booked
            .escrows
            .extend(summary.escrows.iter().map(|(packet, fen)| ((*group, *packet), fen.0)));
        booked
            .refunds
            .extend(summary.refunds.iter().map(|(packet, fen)| ((*group, *packet), fen.0)));
    }
    booked
}

fn find_packet(groups: &[PacketGroupSnapshot], packet: LedgerPacket) -> Option<&PacketSnapshot> {
    let packet = PacketId::new(packet.0);
    groups.iter().find_map(|group| group.packets.get(&packet))
}

fn all_packets(
    groups: &[PacketGroupSnapshot],
) -> impl Iterator<Item = (LedgerPacket, &PacketSnapshot)> {
    groups
        .iter()
        .flat_map(|group| &group.packets)
        .map(|(id, packet)| (LedgerPacket(id.bits()), packet))
}

fn numbered_shares(packet: &PacketSnapshot) -> impl Iterator<Item = (u32, &Share)> {
    (1..).zip(&packet.shares)
}

impl<'a> Checker<'a> {
    /// The shard of the account that paid for a packet.
    fn payer_shard(&self, packet: &PacketSnapshot) -> GroupId {
        shard_for(AccountId(packet.payer.0), &self.groups)
    }

    /// The packet that was paid for in the ledger shard `group`, from the `after` snapshots.
    fn packet_of(&self, (group, packet): (GroupId, LedgerPacket)) -> Option<&'a PacketSnapshot> {
        let snapshots: &'a Snapshots = self.snapshots;
        find_packet(&snapshots.after, packet).filter(|packet| self.payer_shard(packet) == group)
    }

    fn add_violation(&mut self, number: u32, detail: String) {
        if let Some(item) = self.report.items.iter_mut().find(|item| item.number == number) {
            item.violations += 1;
            if item.details.len() < MAX_AUDIT_DETAILS {
                item.details.push(detail);
            }
        }
    }

    /// Adds information to the result of an invariant without counting a violation.
    fn add_note(&mut self, number: u32, detail: String) {
        if let Some(item) = self.report.items.iter_mut().find(|item| item.number == number) {
            item.details.push(detail);
        }
    }

    /// Invariants 1, 2, 3, 10 and 12: reports the discrepancies within each ledger shard and those
    /// between the shards.
    fn check_ledger(&mut self) {
        for (group, audit) in &self.snapshots.ledger {
            for discrepancy in &audit.discrepancies {
                self.add_violation(
                    violated_invariant(discrepancy),
                    format!("shard {}: {discrepancy}", group.0),
                );
            }
        }
        let summaries: BTreeMap<GroupId, ShardSummary> = self
            .snapshots
            .ledger
            .iter()
            .map(|(group, audit)| (*group, audit.summary.clone()))
            .collect();
        let reconciliation = reconcile(&summaries);
        for discrepancy in &reconciliation.discrepancies {
            self.add_violation(violated_invariant(discrepancy), discrepancy.to_string());
        }
        if self.snapshots.is_read_only {
            self.check_payments_between_shards();
        }
        let issued: i128 = reconciliation.issued.values().sum();
        let in_transit: usize = reconciliation.in_transit.values().map(Vec::len).sum();
        self.add_note(
            1,
            format!("{issued} fen issued, {in_transit} credits in transit between shards"),
        );
    }

    /// Invariant 1, checked only if all shards are read-only: every received payment was sent, and
    /// every sent one was received or is in the outbox. Writable shards cannot be compared in this
    /// way, because they change between their snapshots.
    fn check_payments_between_shards(&mut self) {
        let shards = &self.snapshots.ledger;
        let summary_of = |group: &GroupId| shards.get(group).map(|audit| &audit.summary);
        let mut not_received: BTreeMap<(GroupId, GroupId), u64> = BTreeMap::new();
        let mut violations = Vec::new();
        for (group, audit) in shards {
            for ((source, currency), received) in &audit.summary.received {
                let sent = summary_of(source)
                    .and_then(|summary| summary.sent.get(&(*group, *currency)))
                    .map_or(0, |payments| payments.count);
                if received.count > sent {
                    let (here, source) = (group.0, source.0);
                    let count = received.count;
                    violations.push(format!(
                        "shard {here} received {count} payments of shard {source}, which has sent {sent}"
                    ));
                }
            }
            for ((target, currency), sent) in &audit.summary.sent {
                let received = summary_of(target)
                    .and_then(|summary| summary.received.get(&(*group, *currency)))
                    .map_or(0, |payments| payments.count);
                *not_received.entry((*group, *target)).or_default() +=
                    sent.count.saturating_sub(received);
            }
        }
        for ((source, target), missing) in not_received {
            let in_outbox = self.snapshots.in_outbox.get(&(source, target)).copied().unwrap_or(0);
            if missing > in_outbox {
                let (source, target) = (source.0, target.0);
                violations.push(format!(
                    "shard {target} lacks {missing} payments of shard {source}, which has {in_outbox} in its outbox"
                ));
            }
        }
        violations.into_iter().for_each(|detail| self.add_violation(1, detail));
    }

    /// Invariants 5, 10 and 11: reports the violations that each packet group has found in its own
    /// rows.
    fn check_packet_groups(&mut self) {
        for group in &self.snapshots.after {
            for violation in &group.report.violations {
                let packet = violation
                    .packet
                    .map_or_else(String::new, |packet| format!("packet {:032x}: ", packet.bits()));
                let number = match violation.invariant {
                    Invariant::Sums => 5,
                    Invariant::Lists => 10,
                    Invariant::Luckiest => 11,
                };
                self.add_violation(number, format!("{packet}{}", violation.what));
            }
        }
    }

    /// Invariant 4: every claim that is marked as credited is booked, and every booked credit has a
    /// claim with the same user and amount.
    fn check_credits(&mut self) {
        for (packet, stored) in all_packets(&self.snapshots.before) {
            let group = self.payer_shard(stored);
            for (number, share) in numbered_shares(stored).filter(|(_, share)| share.is_credited())
            {
                let booked =
                    self.booked.credits.get(&(group, ShareId { packet, share: number })).copied();
                if booked != Some(share.fen.0) {
                    let what = format!(
                        "share {number} of {:032x} is marked as credited with {}, booked {booked:?}",
                        packet.0, share.fen
                    );
                    self.add_violation(4, what);
                }
            }
        }
        for ((group, share), fen) in self.booked.credits.clone() {
            let ShareId { packet, share: number } = share;
            let index = usize::try_from(number).unwrap_or(usize::MAX).wrapping_sub(1);
            let claim = self.packet_of((group, packet)).and_then(|stored| stored.shares.get(index));
            if claim.map(|share| share.fen.0) != Some(fen) {
                self.add_violation(
                    4,
                    format!(
                        "share {number} of {:032x} is booked with {fen}, claimed {:?}",
                        packet.0,
                        claim.map(|share| share.fen.0)
                    ),
                );
            }
            let payee = self.payee_of(group, share);
            if let (Some(claim), Some(payee)) = (claim, payee)
                && payee != wallet_of(claim.user)
            {
                self.add_violation(
                    4,
                    format!(
                        "share {number} of {:032x} was claimed by user {:032x} and credited to account {:032x}",
                        packet.0, claim.user.0, payee.0
                    ),
                );
            }
        }
    }

    /// The account to which a share was credited. `group` is the payer's shard. Returns `None` if
    /// the money is still on its way to another shard, or is in the suspense account because the
    /// user's account could not take it.
    fn payee_of(&self, group: GroupId, share: ShareId) -> Option<AccountId> {
        let payees_of = |audit: &'a ShardAudit| &audit.summary.payees;
        let payees = self.snapshots.ledger.get(&group).map(payees_of);
        let local = payees.and_then(|payees| payees.get(&IdempotencyKey::Credit(share)));
        let incoming = IdempotencyKey::IncomingShare(group, share);
        let remote = || {
            self.snapshots.ledger.values().map(payees_of).find_map(|payees| payees.get(&incoming))
        };
        local.or_else(remote).copied()
    }

    /// Invariants 6 and 7: every booked refund belongs to an ended packet, and every packet that is
    /// marked as refunded has a booked refund of its unclaimed amount.
    fn check_refunds(&mut self) {
        let mut orphaned = 0_u64;
        for ((group, packet), fen) in self.booked.refunds.clone() {
            match self.packet_of((group, packet)) {
                Some(stored)
                    if matches!(
                        stored.phase,
                        PacketPhase::RefundPending | PacketPhase::Refunded
                    ) && stored.refund.0 == fen => {}
                Some(stored) => self.add_violation(
                    7,
                    format!("{:032x} was refunded {fen}, it is {:?}", packet.0, stored.phase),
                ),
                None => orphaned += 1,
            }
        }
        if orphaned > 0 {
            self.add_note(
                7,
                format!("{orphaned} payments refunded because their packets could not be created"),
            );
        }
        for (packet, stored) in all_packets(&self.snapshots.before) {
            let refunded = self
                .booked
                .refunds
                .get(&(self.payer_shard(stored), packet))
                .copied()
                .unwrap_or_default();
            let is_correct = match stored.phase {
                PacketPhase::Refunded => refunded == stored.refund.0,
                PacketPhase::SoldOut => refunded == 0,
                PacketPhase::Live | PacketPhase::RefundPending => true,
            };
            if !is_correct {
                self.add_violation(
                    6,
                    format!(
                        "{:032x} has ended with {} unclaimed, refunded {refunded}",
                        packet.0, stored.refund
                    ),
                );
            }
        }
    }

    /// Invariant 8, and a part of 6: payment = escrow + credits + refund for each packet.
    fn check_escrows(&mut self) {
        for (packet, stored) in all_packets(&self.snapshots.before) {
            let key = (self.payer_shard(stored), packet);
            let amount_in = |amounts: &Amounts| amounts.get(&key).copied().unwrap_or_default();
            let (escrow, credited, refunded) = (
                amount_in(&self.booked.escrows),
                amount_in(&self.booked.credited),
                amount_in(&self.booked.refunds),
            );
            if escrow + credited + refunded != stored.total.0 {
                let what = format!(
                    "{:032x} holds {}: {escrow} in escrow, {credited} credited, {refunded} refunded",
                    packet.0, stored.total
                );
                self.add_violation(8, what);
            }
        }
        let being_created =
            self.booked.escrows.keys().filter(|key| self.packet_of(**key).is_none()).count();
        if being_created > 0 {
            self.add_note(8, format!("{being_created} paid packets are being created"));
        }
    }

    /// Invariant 9: no claim has waited too long without being booked or queued.
    fn check_late_claims(&mut self) {
        let mut uncredited = 0_u64;
        for group in &self.snapshots.after {
            let late_before = group.now.minus(self.snapshots.late_after_ms);
            for (id, packet) in &group.packets {
                for (number, share) in
                    numbered_shares(packet).filter(|(_, share)| !share.is_credited())
                {
                    uncredited += 1;
                    if share.state == CreditState::Waiting && share.since < late_before {
                        self.add_violation(
                            9,
                            format!(
                                "share {number} of {:032x} has waited since {}",
                                id.bits(),
                                share.since.0
                            ),
                        );
                    }
                }
            }
        }
        self.add_note(9, format!("{uncredited} claims not credited yet"));
    }

    fn add_totals(&mut self) {
        for group in &self.snapshots.after {
            let counts = &group.report.counts;
            self.report.packets += counts.packets;
            self.report.fen_in += counts.fen.sent.0;
            self.report.fen_out += counts.fen.claimed.0 + counts.fen.refunded.0;
            for share in group.packets.values().flat_map(|packet| &packet.shares) {
                match share.state {
                    CreditState::Waiting => {}
                    CreditState::Credited => self.report.credits_now += 1,
                    CreditState::Queued | CreditState::CreditedFromQueue => {
                        self.report.credits_queued += 1;
                    }
                }
                if share.is_credited() {
                    self.report.longest_wait_ms =
                        self.report.longest_wait_ms.max(share.since.since(share.claimed));
                }
            }
        }
    }
}

#[cfg(test)]
mod tests;
