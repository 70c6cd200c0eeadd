//! One audit of all shards. Each shard checks its own rows, and what it reads is compared with the
//! other shards.
//!
//! ```text
//!  snapshot of each packet shard   each packet that is open or newly settled ──> its escrow
//!  snapshot of each ledger shard   each new credit or refund ──> its packet
//!                                  each new payment from another shard ──> that shard
//! ```
//!
//! The shards cannot be read at the same moment while payments continue. But the order of writes is
//! fixed: a payment is booked before its packet is created, a *claim* (a user's share of a packet)
//! is stored before its *credit* (the transfer that pays it) is booked, and the credit is booked
//! before the claim is marked as credited. Each arrow above leads from an effect to its cause, and
//! the cause is read later. So money in transit causes no false alarm.

use std::collections::BTreeMap;

use redpacket_ledger::{
    AccountKey, Discrepancy, IdempotencyKey, JournalEntry, JournalNumber, LedgerView, ShareId,
    shard_for,
};
use redpacket_packets::read::{self, PacketView};
use redpacket_packets::{AccountId, CreditState, PacketId, PacketPhase, retention};
use tercet_machine::{LoadError, RowSource, ShardId, TimestampMs};

use crate::audit::checkpoint::Checkpoint;
use crate::audit::report::{Report, ledger_invariant, packets_invariant};
use crate::ids::wallet_of;
use crate::tenpay::ledger_writer::{ledger_account, ledger_packet};

/// The rows of all shards on this node. An error ends the audit.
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
    pub(super) ledger_shards: Vec<ShardId>,
    pub(super) packet_shards: Vec<ShardId>,
    /// A claim that has been neither booked nor queued for this long is late.
    pub(super) late_after_ms: u64,
    /// Set if all ledger shards are read-only: the number of payments in their outboxes, by source
    /// and target shard.
    pub(super) in_outbox: Option<BTreeMap<(ShardId, ShardId), u64>>,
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
    for (shard_id, shard) in checkpoint.ledger.clone() {
        if !shards.read(shard_id, |rows| LedgerView::over(rows).has_checkpoint(&shard))? {
            tracing::warn!(
                shard = shard_id.0,
                "the journal lacks the checkpoint; the audit is full"
            );
            checkpoint = Checkpoint::default();
        }
    }
    let mut checker = Checker { shards, scope, report: Report::new(), has_caught_up: false };
    let (mut next, mut audited) = (Checkpoint::default(), Vec::new());
    for shard in scope.packet_shards.iter().copied() {
        let settled = checkpoint.settled.get(&shard).copied();
        let settled = shards.scan(shard, |rows, now| {
            audited.extend(retention::dropped(rows)?.audited);
            checker.check_packet_shard(shard, rows, now, settled)
        })?;
        next.settled.insert(shard, settled);
    }
    // The snapshots of the ledger must include all entries of the packets that were settled.
    shards.catch_up()?;
    for shard in scope.ledger_shards.iter().copied() {
        let from = checkpoint.ledger.get(&shard).cloned().unwrap_or_default();
        let reached =
            shards.scan(shard, |rows, _| checker.check_ledger_shard(shard, rows, from))?;
        next.ledger.insert(shard, reached);
    }
    checker.check_journal_ends(&next, &audited);
    checker.check_payment_counts(&next);
    let mut report = checker.report;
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
    let (ledger, packet) = (LedgerView::over(rows), ledger_packet(view.id));
    let fen_of = |key| Ok(ledger.entry_of(key)?.map(|entry| entry.money.amount.0));
    // A live packet may have more claims by now.
    let is_live = view.progress.phase == PacketPhase::Live;
    let shares = if is_live { view.packet.terms.shares } else { view.progress.taken };
    let credit = |share| fen_of(IdempotencyKey::Credit(ShareId { packet, share }));
    Ok(BookedAmounts {
        escrow: ledger.account(AccountKey::Escrow(packet))?.map_or(0, |escrow| escrow.balance.0),
        credits: (1..=u32::from(shares)).map(credit).collect::<Result<_, LoadError>>()?,
        refund: fen_of(IdempotencyKey::Refund(packet))?,
    })
}

impl<G: AuditedShards> Checker<'_, G> {
    /// Reads rows of a shard that include the causes of everything in the current snapshot.
    fn read_later<T>(
        &mut self,
        shard: ShardId,
        read: impl Fn(&dyn RowSource) -> Result<T, LoadError>,
    ) -> Result<T, LoadError> {
        if !std::mem::replace(&mut self.has_caught_up, true) {
            self.shards.catch_up()?;
        }
        self.shards.read(shard, read)
    }

    fn shard_of(&self, payer: AccountId) -> ShardId {
        shard_for(ledger_account(payer), &self.scope.ledger_shards)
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
        let mut done = 0;
        let mut visit = |view: &PacketView| {
            done += 1;
            self.shards.show_progress(shard, done, total);
            self.check_packet(view, now)
        };
        let audit = match settled {
            Some(settled) => redpacket_packets::audit_since(rows, settled, &mut visit)?,
            None => redpacket_packets::audit(rows, &mut visit)?,
        };
        for violation in &audit.violations {
            let subject = violation.packet.map_or_else(
                || format!("shard {}", shard.0),
                |packet| format!("packet {:032x}", packet.bits()),
            );
            let detail = format!("{subject}: {}", violation.what);
            self.report.add_violation(packets_invariant(violation.invariant), detail);
        }
        self.report.counts.push(audit.counts);
        Ok(audit.counts.settled)
    }

    /// Invariants 4, 6, 8 and 9: what a packet marks as booked is booked, its payment is the sum of
    /// its escrow, credits and refund, and no claim has waited too long.
    fn check_packet(&mut self, view: &PacketView, now: TimestampMs) -> Result<(), LoadError> {
        let (id, terms, progress) = (view.id.bits(), &view.packet.terms, &view.progress);
        let shard = self.shard_of(terms.payer);
        let BookedAmounts { escrow, credits, refund } =
            self.read_later(shard, |rows| read_booked(rows, view))?;
        for ((number, share), booked) in (1..).zip(&view.shares).zip(&credits) {
            let (number, fen): (u16, _) = (number, share.fen);
            if share.is_credited() && *booked != Some(fen.0) {
                let what = format!("is marked as credited with {fen}, booked {booked:?}");
                self.report.add_violation(4, format!("share {number} of {id:032x} {what}"));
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
            self.report.add_violation(6, format!("{id:032x} {what}"));
        }
        let credited: i64 = credits.iter().flatten().sum();
        if escrow + credited + refunded != terms.total.0 {
            let what = format!("{escrow} in escrow, {credited} credited, {refunded} refunded");
            self.report.add_violation(8, format!("{id:032x} holds {}: {what}", terms.total));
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
        let (view, start) = (LedgerView::over(rows), from.last.0);
        let total = view.last_entry()?.0.saturating_sub(start);
        let audit = view.audit_since(from, &mut |number, entry| {
            self.shards.show_progress(shard, number.0.saturating_sub(start), total);
            self.check_entry(shard, number, entry)
        })?;
        for discrepancy in &audit.discrepancies {
            let detail = format!("shard {}: {discrepancy}", shard.0);
            self.report.add_violation(ledger_invariant(discrepancy), detail);
        }
        Ok(audit.checkpoint)
    }

    fn check_entry(
        &mut self,
        shard: ShardId,
        number: JournalNumber,
        entry: &JournalEntry,
    ) -> Result<(), LoadError> {
        if let Some((source, _)) = entry.received_payment()
            && !self.read_later(source, |rows| LedgerView::over(rows).has_sent(shard, entry))?
        {
            let differs =
                Discrepancy::PaymentDiffers { source, target: shard, serial: entry.serial };
            self.report.add_violation(ledger_invariant(&differs), differs.to_string());
        }
        match entry.key {
            IdempotencyKey::Credit(share) => {
                self.check_credit((shard, number), shard, share, entry)
            }
            IdempotencyKey::IncomingShare(source, share) => {
                self.check_credit((shard, number), source, share, entry)
            }
            IdempotencyKey::Refund(packet) => self.check_refund(shard, packet, entry),
            _ => Ok(()),
        }
    }

    /// Invariant 4: a credit from an escrow in the shard `source` has a claim with the same user
    /// and amount, unless its packet was dropped after an audit had checked that.
    fn check_credit(
        &mut self,
        (shard, number): (ShardId, JournalNumber),
        source: ShardId,
        ShareId { packet, share }: ShareId,
        entry: &JournalEntry,
    ) -> Result<(), LoadError> {
        let id = PacketId::new(packet.0);
        let packet_shard = redpacket_packets::shard_for(id, &self.scope.packet_shards);
        let claim = self.read_later(packet_shard, |rows| {
            u16::try_from(share).map_or(Ok(None), |share| read::credit(rows, id, share))
        })?;
        let claim = claim.map(|(claim, _)| claim);
        let fen = entry.money.amount.0;
        let what = match (claim.filter(|claim| self.shard_of(claim.payer) == source), entry.credit)
        {
            (Some(claim), _) if claim.fen.0 != fen => {
                format!("is booked with {fen}, claimed {}", claim.fen.0)
            }
            (Some(claim), AccountKey::Customer(payee)) if payee != wallet_of(claim.user) => {
                format!(
                    "was claimed by user {:032x} and credited to account {:032x}",
                    claim.user.0, payee.0
                )
            }
            (Some(_), _) => return Ok(()),
            (None, _) => {
                let dropped = self.read_later(packet_shard, retention::dropped)?;
                if dropped.audited.get(&shard).is_some_and(|last| number.0 <= *last) {
                    return Ok(());
                }
                format!("is booked with {fen}, and is not claimed")
            }
        };
        self.report.add_violation(4, format!("share {share} of {:032x} {what}", packet.0));
        Ok(())
    }

    /// Invariant 7: a refund belongs to a closed packet, and has its unclaimed amount. A refund
    /// without a packet of this payer returns a payment whose packet could not be created, or its
    /// packet was dropped.
    fn check_refund(
        &mut self,
        shard: ShardId,
        packet: redpacket_ledger::PacketId,
        entry: &JournalEntry,
    ) -> Result<(), LoadError> {
        let id = PacketId::new(packet.0);
        let packet_shard = redpacket_packets::shard_for(id, &self.scope.packet_shards);
        let view = self.read_later(packet_shard, |rows| read::packet(rows, id))?;
        let view = view.filter(|view| self.shard_of(view.packet.terms.payer) == shard);
        let fen = entry.money.amount.0;
        // Only a closed packet has a refund other than zero.
        if let Some(PacketView { progress, .. }) = view.filter(|view| view.progress.refund.0 != fen)
        {
            let what = format!("{:032x} was refunded {fen}, it is {:?}", packet.0, progress.phase);
            self.report.add_violation(7, what);
        }
        Ok(())
    }

    /// Invariant 4 for dropped packets: the journals still have the entries with which they were
    /// compared. A recovery can lose them.
    fn check_journal_ends(&mut self, next: &Checkpoint, audited: &[(ShardId, u64)]) {
        for (shard_id, needed) in audited {
            let last = next.ledger.get(shard_id).map_or(0, |shard| shard.last.0);
            if last < *needed {
                let what = format!("ends at entry {last}, dropped packets need {needed}");
                self.report.add_violation(4, format!("the journal of shard {} {what}", shard_id.0));
            }
        }
    }

    /// Invariant 1, if all shards are read-only: every sent payment was received or is in the
    /// outbox. Writable shards cannot be compared in this way, because they change between their
    /// snapshots.
    fn check_payment_counts(&mut self, next: &Checkpoint) {
        let mut in_transit: BTreeMap<(ShardId, ShardId), u64> = BTreeMap::new();
        for (source, shard) in &next.ledger {
            for ((target, currency), sent) in &shard.sent {
                let received = next.ledger.get(target);
                let received = received.and_then(|shard| shard.received.get(&(*source, *currency)));
                *in_transit.entry((*source, *target)).or_default() +=
                    sent.saturating_sub(received.copied().unwrap_or(0));
            }
        }
        let sums = next.ledger.values().flat_map(|shard| shard.sums.values());
        let issued: i128 = sums.map(|sums| -sums.issue).sum();
        let count: u64 = in_transit.values().sum();
        let note = format!("{issued} fen issued, {count} credits in transit between shards");
        self.report.add_note(1, note);
        let Some(in_outbox) = &self.scope.in_outbox else { return };
        for ((source, target), missing) in in_transit {
            let waiting = in_outbox.get(&(source, target)).copied().unwrap_or(0);
            if missing > waiting {
                let (source, target) = (source.0, target.0);
                let what = format!("of shard {source}, which has {waiting} in its outbox");
                self.report
                    .add_violation(1, format!("shard {target} lacks {missing} payments {what}"));
            }
        }
    }
}

#[cfg(test)]
mod tests;
