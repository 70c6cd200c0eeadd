//! One audit of a set. Each of its shards checks its own rows, and what it reads is compared with
//! the other shard.
//!
//! ```text
//!  snapshot of the packet shard   each packet that is open or newly settled ──> its escrow
//!  snapshot of the ledger shard   each new credit or refund ──> its packet
//! ```
//!
//! The shards cannot be read at the same moment while payments continue. But the order of writes is
//! fixed: a payment is booked before its packet is created, a *claim* (a user's share of a packet)
//! is stored before its *credit* (the transfer that pays it) is booked, and the credit is booked
//! before the claim is marked as credited. Each arrow above leads from an effect to its cause, and
//! the cause is read later. So money in transit causes no false alarm.

use redpacket_ledger::{
    AccountKey, IdempotencyKey, JournalEntry, JournalNumber, LedgerView, ShareId,
};
use redpacket_packets::read::{self, PacketView};
use redpacket_packets::{CreditState, LivePackets, PacketId, PacketPhase, SetId, retention};
use tercet_machine::{LoadError, RowSource, ShardId, TimestampMs};

use crate::audit::checkpoint::Checkpoint;
use crate::audit::report::{Report, ledger_invariant, packets_invariant};

/// The rows of both shards on this node. An error ends the audit.
pub(super) trait AuditedShards {
    /// Reads a snapshot of a shard, and its time. `scan` may take long, and may call the other
    /// methods.
    fn scan<T>(
        &self,
        shard_id: ShardId,
        scan: impl FnOnce(&dyn RowSource, TimestampMs) -> Result<T, LoadError>,
    ) -> Result<T, LoadError>;

    /// Reads a few current rows of a shard.
    fn read<T>(
        &self,
        shard_id: ShardId,
        read: impl Fn(&dyn RowSource) -> Result<T, LoadError>,
    ) -> Result<T, LoadError>;

    /// Waits until all shards have everything that was acknowledged before this call.
    fn catch_up(&self) -> Result<(), LoadError>;

    /// Reports that the audit has read `done` of the `total` packets or journal entries of a shard.
    fn show_progress(&self, shard_id: ShardId, done: u64, total: u64);
}

/// What an audit covers.
#[derive(Clone, Debug, Default)]
pub(super) struct AuditScope {
    pub(super) set: SetId,
    /// A claim that has been neither booked nor queued for this long is late.
    pub(super) late_after_ms: u64,
    pub(super) live: LivePackets,
}

struct Checker<'a, G> {
    shards: &'a G,
    scope: &'a AuditScope,
    report: Report,
    /// Whether the shards have caught up since the current snapshot was taken.
    has_caught_up: bool,
}

/// Audits what is not in `checkpoint`, and everything if the journals do not contain the
/// checkpoint. Returns the report, and the checkpoint for the next audit. That is the same one if
/// there is damage, so that the next audit finds it again.
pub(super) fn check(
    shards: &impl AuditedShards,
    scope: &AuditScope,
    mut checkpoint: Checkpoint,
) -> Result<(Report, Checkpoint), LoadError> {
    shards.catch_up()?;
    let ledger = scope.set.ledger_shard();
    let packets = scope.set.packet_shard();
    if !shards.read(ledger, |rows| LedgerView::over(rows).has_checkpoint(&checkpoint.ledger))? {
        tracing::warn!(shard = ledger.0, "the journal lacks the checkpoint; the audit is full");
        checkpoint = Checkpoint::default();
    }

    let mut checker = Checker { shards, scope, report: Report::new(), has_caught_up: false };
    let (audited, settled) = shards.scan(packets, |rows, now| {
        let settled = checker.check_packet_shard(packets, rows, now, checkpoint.settled)?;
        Ok((retention::dropped(rows)?.audited, settled))
    })?;

    // The snapshot of the ledger must include all entries of the packets that were settled.
    shards.catch_up()?;
    let from = checkpoint.ledger.clone();
    let reached = shards.scan(ledger, |rows, _| checker.check_ledger_shard(ledger, rows, from))?;
    let mut report = checker.report;

    // Invariant 4 for dropped packets: the journal still has the entries with which they were
    // compared. A recovery can lose them.
    if reached.last.0 < audited {
        let what = format!("ends at entry {}, dropped packets need {audited}", reached.last.0);
        report.is_journal_short = true;
        report.add_violation(4, format!("the journal of shard {} {what}", ledger.0));
    }

    let issued: i128 = reached.sums.values().map(|sums| -sums.issue).sum();
    report.add_note(1, format!("{issued} fen issued"));
    let suspended: i128 = reached.sums.values().map(|sums| sums.suspense).sum();
    if suspended != 0 {
        report.add_note(1, format!("{suspended} fen wait in suspense for their accounts"));
    }

    let next = Checkpoint { ledger: reached, settled: Some(settled) };
    let uncredited: u64 = report.counts.iter().map(|counts| counts.uncredited).sum();
    report.add_note(9, format!("{uncredited} claims not credited yet"));
    let checkpoint = if report.has_damage() { checkpoint } else { next };
    Ok((report, checkpoint))
}

/// What the payer's shard has booked for a packet, in fen.
struct BookedAmounts {
    escrow: i64,
    /// The credit of each share, beginning with number 1.
    credits: Vec<Option<i64>>,
    refund: Option<i64>,
}

fn read_booked(rows: &dyn RowSource, view: &PacketView) -> Result<BookedAmounts, LoadError> {
    let ledger = LedgerView::over(rows);
    let packet = view.id;
    // A live packet may have more claims by now.
    let is_live = view.progress.phase == PacketPhase::Live;
    let shares = if is_live { view.packet.terms.shares } else { view.progress.taken };
    let credits = (1..=u32::from(shares))
        .map(|share| booked_fen(&ledger, IdempotencyKey::Credit(ShareId { packet, share })));

    Ok(BookedAmounts {
        escrow: ledger.account(AccountKey::Escrow(packet))?.map_or(0, |escrow| escrow.balance.0),
        credits: credits.collect::<Result<_, _>>()?,
        refund: booked_fen(&ledger, IdempotencyKey::Refund(packet))?,
    })
}

fn booked_fen(ledger: &LedgerView<'_>, key: IdempotencyKey) -> Result<Option<i64>, LoadError> {
    Ok(ledger.entry_of(key)?.map(|entry| entry.money.amount.0))
}

impl<G: AuditedShards> Checker<'_, G> {
    /// Reads rows of a shard that include the causes of everything in the current snapshot.
    fn read_later<T>(
        &mut self,
        shard: ShardId,
        read: impl Fn(&dyn RowSource) -> Result<T, LoadError>,
    ) -> Result<T, LoadError> {
        if !self.has_caught_up {
            self.has_caught_up = true;
            self.shards.catch_up()?;
        }
        self.shards.read(shard, read)
    }

    /// Invariants 5, 10 and 11, which the shard checks in its own rows. `settled` is from the
    /// checkpoint, and its next value is returned.
    fn check_packet_shard(
        &mut self,
        shard: ShardId,
        rows: &dyn RowSource,
        now: TimestampMs,
        settled: Option<u64>,
    ) -> Result<u64, LoadError> {
        self.has_caught_up = false;
        let counts = read::counts(rows)?;
        let total = counts.packets.saturating_sub(counts.dropped.max(settled.unwrap_or(0)));
        let live = self.scope.live;

        let mut done = 0;
        let mut visit = |view: &PacketView| {
            done += 1;
            self.shards.show_progress(shard, done, total);
            self.check_packet(view, now)
        };
        let audit = match settled {
            Some(settled) => redpacket_packets::audit_since(rows, settled, live, &mut visit)?,
            None => redpacket_packets::audit(rows, &mut visit)?,
        };

        for violation in &audit.violations {
            let subject = match violation.packet {
                Some(packet) => format!("packet {:032x}", packet.bits()),
                None => format!("shard {}", shard.0),
            };
            let detail = format!("{subject}: {}", violation.what);
            self.report.add_violation(packets_invariant(violation.invariant), detail);
        }
        self.report.counts.push(audit.counts);
        Ok(audit.counts.settled)
    }

    /// Invariants 4, 6, 8 and 9: what a packet marks as booked is booked, its payment is the sum of
    /// its escrow, credits and refund, and no claim has waited too long.
    fn check_packet(&mut self, view: &PacketView, now: TimestampMs) -> Result<(), LoadError> {
        let PacketView { packet, progress, .. } = view;
        let terms = &packet.terms;
        let id = view.id.bits();
        let shard = self.scope.set.ledger_shard();
        let BookedAmounts { escrow, credits, refund } =
            self.read_later(shard, |rows| read_booked(rows, view))?;

        for ((number, share), booked) in (1_u16..).zip(&view.shares).zip(&credits) {
            let fen = share.fen;
            if share.is_credited() && *booked != Some(fen.0) {
                let what = format!("is marked as credited with {fen}, booked {booked:?}");
                let detail = format!("share {number} of {id:032x} {what}");
                self.report.add_difference(4, view.id, detail);
            }

            let late_before = now.minus(self.scope.late_after_ms);
            if share.state == CreditState::Waiting && share.since < late_before {
                let what = format!("has waited since {}", share.since.0);
                self.report.add_violation(9, format!("share {number} of {id:032x} {what}"));
            }
        }

        let refunded = refund.unwrap_or(0);
        let has_ended = matches!(progress.phase, PacketPhase::SoldOut | PacketPhase::Refunded);
        if has_ended && refunded != progress.refund.0 {
            let what = format!("has ended with {} unclaimed, refunded {refunded}", progress.refund);
            self.report.add_difference(6, view.id, format!("{id:032x} {what}"));
        }

        let credited: i64 = credits.iter().flatten().sum();
        if escrow + credited + refunded != terms.total.0 {
            let what = format!("{escrow} in escrow, {credited} credited, {refunded} refunded");
            let detail = format!("{id:032x} holds {}: {what}", terms.total);
            self.report.add_difference(8, view.id, detail);
        }
        Ok(())
    }

    /// Invariants 1, 2, 3, 10 and 12, which the shard checks in its own rows.
    fn check_ledger_shard(
        &mut self,
        shard: ShardId,
        rows: &dyn RowSource,
        from: redpacket_ledger::AuditCheckpoint,
    ) -> Result<redpacket_ledger::AuditCheckpoint, LoadError> {
        self.has_caught_up = false;
        let view = LedgerView::over(rows);
        let start = from.last.0;
        let total = view.last_entry()?.0.saturating_sub(start);

        let audit = view.audit_since(from, &mut |number, entry| {
            self.shards.show_progress(shard, number.0.saturating_sub(start), total);
            self.check_entry(number, entry)
        })?;

        for discrepancy in &audit.discrepancies {
            let detail = format!("shard {}: {discrepancy}", shard.0);
            self.report.add_violation(ledger_invariant(discrepancy), detail);
        }
        Ok(audit.checkpoint)
    }

    fn check_entry(
        &mut self,
        number: JournalNumber,
        entry: &JournalEntry,
    ) -> Result<(), LoadError> {
        match entry.key {
            IdempotencyKey::Credit(share) => self.check_credit(number, share, entry),
            IdempotencyKey::Refund(packet) => self.check_refund(packet, entry),
            _ => Ok(()),
        }
    }

    /// Invariant 4: a credit has a claim with the same amount and the same user, or the
    /// user's set, unless its packet was dropped after an audit had checked that.
    fn check_credit(
        &mut self,
        number: JournalNumber,
        ShareId { packet, share }: ShareId,
        entry: &JournalEntry,
    ) -> Result<(), LoadError> {
        let packet_shard = self.scope.set.packet_shard();
        let claim = self.read_later(packet_shard, |rows| match u16::try_from(share) {
            Ok(share) => read::credit(rows, packet, share),
            Err(_) => Ok(None),
        })?;
        let claim = claim.map(|(claim, _)| claim);

        let fen = entry.money.amount.0;
        let what = match (claim, entry.credit) {
            (Some(claim), _) if claim.fen.0 != fen => {
                format!("is booked with {fen}, claimed {}", claim.fen.0)
            }
            (Some(claim), AccountKey::Customer(payee)) if payee != claim.user.account() => {
                format!(
                    "was claimed by user {:032x} and credited to account {:032x}",
                    claim.user.0, payee.0
                )
            }
            (Some(claim), AccountKey::Clearing(target, _))
                if target != claim.user.set().ledger_shard() =>
            {
                format!("was claimed in set {} and sent to shard {}", claim.user.set(), target.0)
            }
            (Some(_), _) => return Ok(()),
            (None, _) => {
                let dropped = self.read_later(packet_shard, retention::dropped)?;
                if number.0 <= dropped.audited && self.is_dropped(packet)? {
                    return Ok(());
                }
                format!("is booked with {fen}, and is not claimed")
            }
        };

        self.report.add_difference(
            4,
            packet,
            format!("share {share} of {:032x} {what}", packet.bits()),
        );
        Ok(())
    }

    /// Invariant 7: a refund belongs to a closed packet, and has its unclaimed amount. A refund
    /// without a packet is that of a dropped one.
    fn check_refund(&mut self, packet: PacketId, entry: &JournalEntry) -> Result<(), LoadError> {
        let packet_shard = self.scope.set.packet_shard();
        let view = self.read_later(packet_shard, |rows| read::packet(rows, packet))?;
        let fen = entry.money.amount.0;

        match view {
            // Only a closed packet has a refund other than zero.
            Some(PacketView { progress, .. }) if progress.refund.0 != fen => {
                let what = format!(
                    "{:032x} was refunded {fen}, it is {:?}",
                    packet.bits(),
                    progress.phase
                );
                self.report.add_difference(7, packet, what);
            }
            None if entry.debit_balance.0 > 0 && !self.is_dropped(packet)? => {
                let what = format!("{:032x} was refunded in part, and is missing", packet.bits());
                self.report.add_difference(7, packet, what);
            }
            _ => {}
        }
        Ok(())
    }

    /// Whether a packet is missing, and its escrow is empty.
    fn is_dropped(&mut self, packet: PacketId) -> Result<bool, LoadError> {
        let set = self.scope.set;
        let stored =
            self.read_later(set.packet_shard(), |rows| read::packet_in(rows, set, packet))?;
        if stored.is_some() {
            return Ok(false);
        }

        let escrow = self.shards.read(set.ledger_shard(), |rows| {
            LedgerView::over(rows).account(AccountKey::Escrow(packet))
        })?;
        Ok(escrow.is_none_or(|escrow| escrow.balance.0 == 0))
    }
}

#[cfg(test)]
mod tests;
