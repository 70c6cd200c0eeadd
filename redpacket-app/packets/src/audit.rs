//! The audit of one shard of packets. [`audit`] reads all rows. [`audit_since`] reads only the
//! packets that can have changed since an earlier audit.
//!
//! Both pass each packet with its shares to the caller, for the comparison with the ledger.

use redpacket_types::PacketId;
use tercet_machine::{Count as _, Layout, LoadError, RowSource, prefix_end};

use crate::counts::PacketCounts;
use crate::invariants::{self, ListedRows};
use crate::limits::{AUDIT_PAGE_PACKETS, MAX_VIOLATIONS};
use crate::lists::ListCursor;
use crate::packet::PacketPhase;
use crate::read::{self, PacketView};
use crate::retention;
use crate::rows::{self, ScanDirection};

/// Receives each audited packet. An error ends the audit.
type PacketVisitor<'a> = &'a mut dyn FnMut(&PacketView) -> Result<(), LoadError>;

/// The kinds of invariants.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Invariant {
    /// The amounts of a packet and the counts of the shard add up.
    Sums,
    /// Lists and indexes match the packets and claims.
    Lists,
    /// The user recorded as the luckiest of a packet is the one with the largest share.
    Luckiest,
}

/// The live packets that [`audit_since`] reads.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub enum LivePackets {
    /// All of them. A packet lives for a day, so they can be very many.
    #[default]
    All,
    /// Those with a share that is not credited. The others are read once they have ended.
    Uncredited,
}

/// A violated invariant.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct InvariantViolation {
    /// The packet, or `None` if the invariant is about the whole shard.
    pub packet: Option<PacketId>,
    /// The kind of invariant.
    pub invariant: Invariant,
    /// A description.
    pub what: &'static str,
}

/// The result of an audit.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct AuditReport {
    /// The counts of the shard. [`audit`] calculates them from the rows.
    pub counts: PacketCounts,
    /// The first [`MAX_VIOLATIONS`] violations.
    pub violations: Vec<InvariantViolation>,
    /// The number of all violations.
    pub violation_count: u64,
}

impl AuditReport {
    /// Whether there are no violations.
    #[must_use]
    pub const fn is_clean(&self) -> bool {
        self.violation_count == 0
    }

    /// Records the result of one check. If `is_satisfied` is false, a violation is added.
    pub(crate) fn check(
        &mut self,
        packet: Option<PacketId>,
        is_satisfied: bool,
        invariant: Invariant,
        what: &'static str,
    ) {
        if is_satisfied {
            return;
        }

        self.violation_count.increase(1);
        if self.violations.len() < MAX_VIOLATIONS {
            self.violations.push(InvariantViolation { packet, invariant, what });
        }
    }
}

/// Audits all rows of a shard, which must not change meanwhile.
///
/// Violations are returned in the report. Errors: the store fails, a row is damaged, or `visit`
/// fails.
pub fn audit(source: &dyn RowSource, visit: PacketVisitor<'_>) -> Result<AuditReport, LoadError> {
    let dropped = retention::dropped(source)?;
    let mut report = AuditReport { counts: dropped.counts, ..AuditReport::default() };
    let stored = read::counts(source)?;

    // What users have claimed in other sets outlives its receipts, so it cannot be recomputed.
    report.counts.imported = stored.imported;
    report.counts.imported_luckiest = stored.imported_luckiest;

    let luckiest = dropped.luckiest.saturating_add(stored.imported_luckiest);
    let mut listed = ListedRows { luckiest, recipients: 0 };
    visit_keys(source, &[rows::PACKET], &mut |id: PacketId| {
        let Some(view) = read_packet(&mut report, source, id)? else { return Ok(()) };
        listed.add(&view);
        check_packet(&mut report, source, &view)?;
        visit(&view)
    })?;

    visit_keys(source, &[rows::COPY], &mut |id| invariants::check_copy(&mut report, source, id))?;
    visit_keys(source, &[rows::RECEIPT], &mut |(id, user)| {
        invariants::check_receipt(&mut report, source, id, user)
    })?;
    invariants::check_users(&mut report, source)?;
    invariants::check_row_counts(&mut report, source, &dropped.counts, listed)?;

    let counts_match = stored == report.counts;
    report.check(None, counts_match, Invariant::Sums, "the stored counts differ from the rows");
    Ok(report)
}

/// Audits the packets that are not settled, and those after the first `settled` ones. A
/// settled packet never changes. The rows must not change meanwhile.
///
/// Errors: as for [`audit`].
pub fn audit_since(
    source: &dyn RowSource,
    settled: u64,
    live: LivePackets,
    visit: PacketVisitor<'_>,
) -> Result<AuditReport, LoadError> {
    let mut report = AuditReport::default();

    // The keys of these three indexes have a time or a number, and then the packet.
    let live_index = [rows::EXPIRY];
    if live == LivePackets::All {
        check_indexed_packets(&mut report, source, &live_index, visit)?;
    }
    check_indexed_packets(&mut report, source, &[rows::REFUND], visit)?;
    check_indexed_packets(&mut report, source, &rows::settled_after(settled), visit)?;

    // Any other packet is checked at its first uncredited share, so that it is counted once.
    visit_keys(source, &[rows::UNCREDITED], &mut |(key, number): (ListCursor, u16)| {
        let Some(view) = read_packet(&mut report, source, key.packet)? else { return Ok(()) };
        let was_checked = match view.progress.phase {
            PacketPhase::Live => live == LivePackets::All,
            PacketPhase::RefundPending => true,
            PacketPhase::SoldOut | PacketPhase::Refunded => false,
        };
        if was_checked || first_uncredited_share(&view) != Some(number) {
            return Ok(());
        }

        check_packet(&mut report, source, &view)?;
        visit(&view)
    })?;

    let stored = read::counts(source)?;
    if live == LivePackets::Uncredited {
        // Not all live packets were read, so these two counts cannot be compared.
        report.counts.live = stored.live;
        report.counts.fen.left = stored.fen.left;
    }

    let counts_match = unsettled(&stored) == unsettled(&report.counts);
    let what = "the stored counts differ from the packets that are not settled";
    report.check(None, counts_match, Invariant::Sums, what);
    Ok(AuditReport { counts: stored, ..report })
}

/// Checks each packet in an index, from the key `from` on.
fn check_indexed_packets(
    report: &mut AuditReport,
    source: &dyn RowSource,
    from: &[u8],
    visit: PacketVisitor<'_>,
) -> Result<(), LoadError> {
    visit_keys(source, from, &mut |(_, id): (u64, PacketId)| {
        let Some(view) = read_packet(report, source, id)? else { return Ok(()) };
        check_packet(report, source, &view)?;
        visit(&view)
    })
}

/// The number of the first share that the ledger has not credited.
fn first_uncredited_share(view: &PacketView) -> Option<u16> {
    let (number, _) = (1..).zip(&view.shares).find(|(_, share)| !share.is_credited())?;
    Some(number)
}

/// The numbers and amounts of what is not settled.
fn unsettled(counts: &PacketCounts) -> impl PartialEq + use<> {
    let PacketCounts { live, uncredited, refunds, fen, .. } = *counts;
    ([live, uncredited, refunds], [fen.left, fen.uncredited, fen.refunding])
}

fn read_packet(
    report: &mut AuditReport,
    source: &dyn RowSource,
    id: PacketId,
) -> Result<Option<PacketView>, LoadError> {
    let view = read::packet(source, id)?;
    let what = "the row of the packet or of its progress is missing";
    report.check(Some(id), view.is_some(), Invariant::Sums, what);
    Ok(view)
}

fn check_packet(
    report: &mut AuditReport,
    source: &dyn RowSource,
    view: &PacketView,
) -> Result<(), LoadError> {
    report.counts.add_packet(view);
    invariants::check_packet(report, view);
    invariants::check_claims(report, source, view)?;
    invariants::check_indexes(report, source, view)
}

/// Visits the keys from `from` on that have the same tag, a page at a time.
fn visit_keys<K: Layout + Copy>(
    source: &dyn RowSource,
    from: &[u8],
    visit: &mut dyn FnMut(K) -> Result<(), LoadError>,
) -> Result<(), LoadError> {
    let tag = from.get(..1).unwrap_or_default();
    let end = prefix_end(tag);
    let mut from = from.to_vec();

    loop {
        let page = rows::scan(
            source,
            &from,
            &end,
            ScanDirection::Forward,
            AUDIT_PAGE_PACKETS,
            |key, _| K::decode(key),
        )?;
        for key in &page {
            visit(*key)?;
        }

        match page.last() {
            Some(last) if page.len() == AUDIT_PAGE_PACKETS => {
                from = rows::after(&[tag, &last.to_bytes()].concat());
            }
            _ => return Ok(()),
        }
    }
}
