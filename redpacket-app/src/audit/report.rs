//! The result of an audit, by the number of each invariant. Reports and metrics use these numbers.

use std::collections::BTreeSet;

use redpacket_ledger::{ChecksumKind, CountKind, Discrepancy};
use redpacket_packets::{Invariant, PacketCounts, PacketId, SetId};

use crate::limits::{MAX_AUDIT_DETAILS, MAX_DIFFERING_PACKETS};

/// The number and the text of each invariant.
const INVARIANTS: [(u32, &str); 12] = [
    (1, "the sum of all balances is the issued money, and sets agree on the payments between them"),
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

/// The invariant that is violated only for a while: a late claim is booked in the end.
const LATE_CLAIMS: u32 = 9;

/// The result for one invariant.
#[derive(Clone, Debug, Default, PartialEq, Eq, bilrost::Message)]
pub(crate) struct InvariantResult {
    #[bilrost(1)]
    pub(crate) number: u32,
    #[bilrost(2)]
    pub(crate) violations: u64,
    #[bilrost(3)]
    pub(crate) details: Vec<String>,
}

impl InvariantResult {
    /// The text of the invariant.
    pub(crate) fn name(&self) -> &'static str {
        INVARIANTS.iter().find(|(number, _)| *number == self.number).map_or("", |(_, name)| name)
    }
}

/// The result of the audit of one set, or the sum of several.
#[derive(Clone, Debug, Default, PartialEq, Eq, bilrost::Message)]
pub(crate) struct Report {
    #[bilrost(1)]
    pub(crate) items: Vec<InvariantResult>,
    /// The counts of each packet shard.
    #[bilrost(2)]
    pub(crate) counts: Vec<PacketCounts>,
    /// The first packets about which the two shards of a set disagree.
    #[bilrost(3)]
    pub(crate) differing_packets: BTreeSet<PacketId>,
    /// Whether the journal ends before entries that dropped packets were compared with.
    #[bilrost(4)]
    pub(crate) is_journal_short: bool,
    /// The sets that did not answer for the comparison of the clearing accounts.
    #[bilrost(5)]
    pub(crate) uncompared: BTreeSet<SetId>,
}

impl Report {
    pub(crate) fn new() -> Self {
        let items =
            INVARIANTS.map(|(number, _)| InvariantResult { number, ..InvariantResult::default() });
        Self { items: items.into(), ..Self::default() }
    }

    /// Adds the report of a set. The details of violations come before all notes.
    pub(crate) fn add_set(&mut self, set: SetId, report: Self) {
        self.counts.extend(report.counts);
        for (sum, item) in self.items.iter_mut().zip(report.items) {
            let at = if item.violations > 0 { 0 } else { sum.details.len() };
            let details = item.details.into_iter().map(|detail| format!("set {set}: {detail}"));
            sum.details.splice(at..at, details);
            sum.details.truncate(2 * MAX_AUDIT_DETAILS);
            sum.violations += item.violations;
        }
    }

    /// Whether all invariants hold.
    pub(crate) fn is_ok(&self) -> bool {
        self.items.iter().all(|item| item.violations == 0)
    }

    /// Whether there is a violation that will not go away by itself.
    pub(super) fn has_damage(&self) -> bool {
        self.items.iter().any(|item| item.violations > 0 && item.number != LATE_CLAIMS)
    }

    pub(crate) fn add_violation(&mut self, number: u32, detail: String) {
        if let Some(item) = self.items.iter_mut().find(|item| item.number == number) {
            item.violations += 1;
            if item.details.len() < MAX_AUDIT_DETAILS {
                item.details.push(detail);
            }
        }
    }

    /// Adds a violation that shows that the ledger and the packet shard disagree about a packet.
    pub(super) fn add_difference(&mut self, number: u32, packet: PacketId, detail: String) {
        self.add_violation(number, detail);
        if self.differing_packets.len() < MAX_DIFFERING_PACKETS {
            self.differing_packets.insert(packet);
        }
    }

    /// Adds information to the result of an invariant without counting a violation.
    pub(super) fn add_note(&mut self, number: u32, detail: String) {
        if let Some(item) = self.items.iter_mut().find(|item| item.number == number) {
            item.details.push(detail);
        }
    }
}

/// The number of an invariant that a packet shard checks in its own rows.
pub(super) const fn packets_invariant(invariant: Invariant) -> u32 {
    match invariant {
        Invariant::Sums => 5,
        Invariant::Lists => 10,
        Invariant::Luckiest => 11,
    }
}

/// The number of the invariant that a discrepancy in a ledger shard violates.
pub(super) fn ledger_invariant(discrepancy: &Discrepancy) -> u32 {
    match discrepancy {
        Discrepancy::StatementDiffers { .. }
        | Discrepancy::ChecksumDiffers {
            what: ChecksumKind::Statements | ChecksumKind::StatementLengths,
        } => 10,
        // A transfer's id is stored without its journal entry, or the entry without the id.
        Discrepancy::TransferEntryDiffers { .. }
        | Discrepancy::TransferLost { .. }
        | Discrepancy::CountDiffers { what: CountKind::Transfers, .. } => 12,
        Discrepancy::SumNotZero { .. }
        | Discrepancy::SumsDiffer { .. }
        | Discrepancy::SuspenseDiffers { .. }
        | Discrepancy::AmountNotPositive { .. }
        | Discrepancy::OrderDiffers { .. }
        | Discrepancy::ChecksumDiffers {
            what: ChecksumKind::OrderPayments | ChecksumKind::OrderRefunds,
        }
        | Discrepancy::SerialGap { .. } => 1,
        Discrepancy::JournalGap { .. }
        | Discrepancy::ChainBroken { .. }
        | Discrepancy::RunningBalanceDiffers { .. }
        | Discrepancy::BalanceDiffers { .. }
        | Discrepancy::ChecksumDiffers { .. }
        | Discrepancy::AccountMissing { .. }
        | Discrepancy::CountDiffers { .. }
        | Discrepancy::HoldWithoutDeadline { .. }
        | Discrepancy::ClosedNotEmpty { .. } => 2,
        Discrepancy::BelowZero { .. } => 3,
    }
}
