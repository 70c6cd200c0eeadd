//! The audit reads all rows of one Raft group of packets and reports violated invariants.
//!
//! It also passes each packet with its shares to the caller, for the comparison with the ledger.

use machine::{Layout, LoadError, RowSource, prefix_end};

use crate::counts::PacketCounts;
use crate::ids::PacketId;
use crate::invariants;
use crate::limits::{AUDIT_PAGE_PACKETS, MAX_VIOLATIONS};
use crate::packet::{Packet, PacketPhase};
use crate::read::{PacketView, from_slice, shares};
use crate::rows::{self, ScanDirection};

/// The kinds of invariants.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Invariant {
    /// The amounts of a packet and the counts of the group add up.
    Sums,
    /// Lists and indexes match the packets and claims.
    Lists,
    /// The user recorded as the luckiest of a packet is the one with the largest share.
    Luckiest,
}

/// A violated invariant.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct InvariantViolation {
    /// The packet, or `None` if the invariant is about the whole group.
    pub packet: Option<PacketId>,
    /// The kind of invariant.
    pub invariant: Invariant,
    /// A description.
    pub what: &'static str,
}

/// The result of an audit.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct AuditReport {
    /// The counts calculated from the rows.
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
        (invariant, what): (Invariant, &'static str),
    ) {
        if is_satisfied {
            return;
        }
        self.violation_count = self.violation_count.saturating_add(1);
        if self.violations.len() < MAX_VIOLATIONS {
            self.violations.push(InvariantViolation { packet, invariant, what });
        }
    }
}

/// Audits the rows of a group, which must not change meanwhile, and calls `visit` for each packet.
pub fn audit(
    source: &dyn RowSource,
    visit: &mut dyn FnMut(&PacketView),
) -> Result<AuditReport, LoadError> {
    let mut report = AuditReport::default();
    let mut luckiest_rows = 0_u64;
    let end = prefix_end(&[rows::PACKET]);
    let mut from = vec![rows::PACKET];
    loop {
        let range = (&*from, &*end);
        let page =
            rows::scan(source, range, ScanDirection::Forward, AUDIT_PAGE_PACKETS, |key, value| {
                Ok((PacketId::decode(key)?, from_slice::<Packet>(value)?))
            })?;
        let Some((last, _)) = page.last() else { break };
        from = rows::after(&rows::packet(*last));
        for (id, packet) in page {
            let Some(progress) = rows::read(source, &rows::progress(id))? else {
                report.check(Some(id), false, (Invariant::Sums, "the packet has no progress row"));
                continue;
            };
            let view = PacketView { id, packet, progress, shares: shares(source, id)? };
            luckiest_rows = luckiest_rows.saturating_add(u64::from(view.luckiest().is_some()));
            invariants::check_packet(&mut report, &view);
            invariants::check_claims(&mut report, source, &view)?;
            invariants::check_indexes(&mut report, source, &view)?;
            add_to_counts(&mut report.counts, &view);
            visit(&view);
        }
    }
    invariants::check_users(&mut report, source)?;
    invariants::check_row_counts(&mut report, source, luckiest_rows)?;
    let stored = rows::read::<PacketCounts>(source, &rows::counts())?.unwrap_or_default();
    let counts_match = stored == report.counts;
    report.check(None, counts_match, (Invariant::Sums, "the stored counts differ from the rows"));
    Ok(report)
}

fn add_to_counts(counts: &mut PacketCounts, view: &PacketView) {
    counts.create(view.packet.terms.total);
    for share in &view.shares {
        counts.claim(share.fen);
        if share.is_credited() {
            counts.credit(share.fen);
        }
    }
    match view.progress.phase {
        PacketPhase::Live => {}
        PacketPhase::SoldOut => counts.sell_out(),
        PacketPhase::RefundPending => counts.close(view.progress.refund),
        PacketPhase::Refunded => {
            counts.close(view.progress.refund);
            counts.refund(view.progress.refund);
        }
    }
}
