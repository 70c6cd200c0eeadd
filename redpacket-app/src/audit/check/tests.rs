//! Tests the checks of the full audit on hand-made snapshots. Money in transit must not be
//! reported, and each violation must be reported under the number of its invariant.
//!
//! The audit reads the packet groups, then the ledger, then the packet groups again. A share is
//! *claimed* in its packet group, then *booked* in the ledger, and finally *marked* as credited in
//! the packet group. Until it is booked, the ledger holds its money in the packet's escrow.

use ledger::{Currency, Discrepancy, Fen as LedgerFen, PaymentSummary};
use machine::TimestampMs;
use packets::{AuditReport, Fen, InvariantViolation, PacketCounts, UserId};

use super::*;

const PACKET: u128 = 0x100;
const PAYER: u128 = 1;
const LATE_AFTER_MS: u64 = 1000;

/// A share of user 7 that was claimed at the time `claimed`, and has had `state` since the time
/// `since`.
fn share(fen: i64, state: CreditState, claimed: u64, since: u64) -> Share {
    Share {
        user: UserId(7),
        fen: Fen(fen),
        claimed: TimestampMs(claimed),
        state,
        since: TimestampMs(since),
    }
}

/// A group with one packet of 100 fen.
fn group(phase: PacketPhase, refund: i64, shares: Vec<Share>) -> PacketGroupSnapshot {
    let payer = packets::AccountId(PAYER);
    let stored = PacketSnapshot { payer, total: Fen(100), phase, refund: Fen(refund), shares };
    let report = AuditReport {
        counts: PacketCounts { packets: 1, ..PacketCounts::default() },
        ..AuditReport::default()
    };
    PacketGroupSnapshot {
        report,
        packets: [(PacketId::new(PACKET), stored)].into(),
        now: TimestampMs(5000),
    }
}

/// A ledger shard that holds `escrow` fen for the packet. `credited` is the amount booked for share
/// 1, and `refunded` the amount refunded to the payer.
fn shard(escrow: i64, credited: Option<i64>, refunded: Option<i64>) -> ShardAudit {
    let packet = LedgerPacket(PACKET);
    let mut summary = ShardSummary::default();
    summary.escrows.extend((escrow > 0).then_some((packet, LedgerFen(escrow))));
    summary.credits.extend(credited.map(|fen| (ShareId { packet, share: 1 }, LedgerFen(fen))));
    summary.refunds.extend(refunded.map(|fen| (packet, LedgerFen(fen))));
    ShardAudit { discrepancies: Vec::new(), summary }
}

fn snapshots(
    before: PacketGroupSnapshot,
    shard: ShardAudit,
    after: PacketGroupSnapshot,
) -> Snapshots {
    Snapshots {
        before: vec![before],
        ledger: [(GroupId(1), shard)].into(),
        after: vec![after],
        late_after_ms: LATE_AFTER_MS,
        is_read_only: false,
        in_outbox: BTreeMap::new(),
    }
}

/// Asserts that exactly the invariants with the numbers in `broken` are reported as violated.
fn assert_broken(what: &str, snapshots: &Snapshots, broken: &[u32]) {
    let report = check(snapshots);
    let reported: Vec<u32> =
        report.items.iter().filter(|item| item.violations > 0).map(|item| item.number).collect();
    assert_eq!(reported, broken, "{what}: {:?}", report.items);
    assert_eq!(report.is_ok(), broken.is_empty(), "{what}");
}

#[test]
fn money_in_transit_is_not_reported() {
    use CreditState::{Credited, Queued, Waiting};
    let live = |shares: Vec<Share>| group(PacketPhase::Live, 0, shares);
    let claim = |state| vec![share(40, state, 4500, 4600)];
    let empty_group =
        PacketGroupSnapshot { now: TimestampMs(5000), ..PacketGroupSnapshot::default() };
    assert_broken("untouched", &snapshots(live(vec![]), shard(100, None, None), live(vec![])), &[]);
    assert_broken(
        "paid, not created",
        &snapshots(empty_group.clone(), shard(100, None, None), empty_group.clone()),
        &[],
    );
    assert_broken(
        "created after the ledger was read",
        &snapshots(empty_group.clone(), shard(0, None, None), live(vec![])),
        &[],
    );
    assert_broken(
        "claimed, not booked",
        &snapshots(live(claim(Waiting)), shard(100, None, None), live(claim(Waiting))),
        &[],
    );
    assert_broken(
        "booked, not marked",
        &snapshots(live(vec![]), shard(60, Some(40), None), live(claim(Queued))),
        &[],
    );
    assert_broken(
        "marked later",
        &snapshots(live(claim(Waiting)), shard(100, None, None), live(claim(Credited))),
        &[],
    );
    let closed = group(PacketPhase::RefundPending, 100, vec![]);
    let refunded = group(PacketPhase::Refunded, 100, vec![]);
    assert_broken(
        "refunded, not marked",
        &snapshots(live(vec![]), shard(0, None, Some(100)), closed),
        &[],
    );
    assert_broken(
        "marked refunded",
        &snapshots(refunded.clone(), shard(0, None, Some(100)), refunded),
        &[],
    );
    assert_broken(
        "refunded, never created",
        &snapshots(empty_group.clone(), shard(0, None, Some(100)), empty_group),
        &[],
    );
}

#[test]
fn violation_is_reported_with_its_invariant() {
    use CreditState::{Credited, Queued, Waiting};
    let live = |shares: Vec<Share>| group(PacketPhase::Live, 0, shares);
    let claim = |state, since| vec![share(40, state, since, since)];
    let marked = || live(claim(Credited, 4500));
    assert_broken(
        "marked, not booked",
        &snapshots(marked(), shard(100, None, None), marked()),
        &[4],
    );
    assert_broken(
        "booked with another amount",
        &snapshots(marked(), shard(59, Some(41), None), marked()),
        &[4],
    );
    assert_broken(
        "booked, not claimed",
        &snapshots(live(vec![]), shard(60, Some(40), None), live(vec![])),
        &[4],
    );
    for (is_from_other_shard, payee, broken) in
        [(false, 7, &[][..]), (false, 8, &[4]), (true, 7, &[]), (true, 8, &[4])]
    {
        let key = ShareId { packet: LedgerPacket(PACKET), share: 1 };
        let key = if is_from_other_shard {
            IdempotencyKey::IncomingShare(GroupId(1), key)
        } else {
            IdempotencyKey::Credit(key)
        };
        let mut shard = shard(60, Some(40), None);
        shard.summary.payees.insert(key, AccountId(payee));
        let what = format!("credited to account {payee}, claimed by user 7");
        assert_broken(&what, &snapshots(marked(), shard, marked()), broken);
    }
    assert_broken("a fen lost", &snapshots(marked(), shard(59, Some(40), None), marked()), &[8]);
    assert_broken(
        "a fen too many",
        &snapshots(marked(), shard(61, Some(40), None), marked()),
        &[8],
    );
    assert_broken(
        "refunded while live",
        &snapshots(live(vec![]), shard(0, None, Some(100)), live(vec![])),
        &[7],
    );
    let refunded = || group(PacketPhase::Refunded, 100, vec![]);
    assert_broken(
        "marked refunded, not booked",
        &snapshots(refunded(), shard(100, None, None), refunded()),
        &[6],
    );
    let waiting = |state| live(claim(state, 3000));
    assert_broken(
        "late and not queued",
        &snapshots(waiting(Waiting), shard(100, None, None), waiting(Waiting)),
        &[9],
    );
    assert_broken(
        "late and queued",
        &snapshots(waiting(Queued), shard(100, None, None), waiting(Queued)),
        &[],
    );

    for (violated, invariant) in
        [(Invariant::Sums, 5), (Invariant::Lists, 10), (Invariant::Luckiest, 11)]
    {
        let mut broken = live(vec![]);
        broken.report.violations.push(InvariantViolation {
            packet: None,
            invariant: violated,
            what: "a violation",
        });
        assert_broken(
            "invariant of a packet group",
            &snapshots(live(vec![]), shard(100, None, None), broken),
            &[invariant],
        );
    }
    let key = ledger::IdempotencyKey::Client(ledger::TransferId(1));
    let account = ledger::AccountKey::Customer(AccountId(PAYER));
    for (discrepancy, invariant) in [
        (Discrepancy::SumNotZero { currency: Currency::CNY, sum: 1 }, 1),
        (Discrepancy::ChecksumDiffers { what: "balances" }, 2),
        (Discrepancy::BelowZero { account, available: LedgerFen(-1) }, 3),
        (Discrepancy::ChecksumDiffers { what: "statements" }, 10),
        (Discrepancy::ChecksumDiffers { what: "transfers" }, 12),
        (Discrepancy::TransferEntryDiffers { key }, 12),
    ] {
        let mut inconsistent = shard(100, None, None);
        inconsistent.discrepancies.push(discrepancy);
        assert_broken(
            "invariant of a shard",
            &snapshots(live(vec![]), inconsistent, live(vec![])),
            &[invariant],
        );
    }
}

#[test]
fn equal_packet_ids_of_two_payers_are_distinguished() {
    let groups = [GroupId(1), GroupId(2)];
    let payer_shard = shard_for(AccountId(PAYER), &groups);
    let other_shard =
        groups.into_iter().find(|group| *group != payer_shard).expect("there are two");
    let live = group(PacketPhase::Live, 0, vec![]);
    for (what, other_audit) in
        [("not yet returned", shard(70, None, None)), ("returned", shard(0, None, Some(70)))]
    {
        let shards = [(payer_shard, shard(100, None, None)), (other_shard, other_audit)].into();
        let snapshots = Snapshots {
            before: vec![live.clone()],
            ledger: shards,
            after: vec![live.clone()],
            ..Snapshots::default()
        };
        assert_broken(what, &snapshots, &[]);
    }
}

#[test]
fn totals_distinguish_immediate_and_queued_credits() {
    let shares = vec![
        share(10, CreditState::Credited, 100, 120),
        share(10, CreditState::CreditedFromQueue, 100, 700),
        share(10, CreditState::Queued, 4900, 4950),
    ];
    let report = check(&Snapshots {
        after: vec![group(PacketPhase::Live, 0, shares)],
        ..Snapshots::default()
    });
    assert_eq!((report.packets, report.credits_now, report.credits_queued), (1, 1, 2));
    assert_eq!(report.longest_wait_ms, 600);
}

#[test]
fn payments_between_read_only_shards_are_checked_exactly() {
    let (sender, receiver) = (GroupId(1), GroupId(2));
    let payments =
        |count| PaymentSummary { count, sum: i128::from(count) * 5, ..PaymentSummary::default() };
    // The audit of a shard that has sent `count` payments to `peer`, or received them from it.
    let shard_audit = |peer, is_sender: bool, count| {
        let mut audit = shard(0, None, None);
        let (pair, sum) = ((peer, Currency::CNY), i64::try_from(count).expect("small") * 5);
        let by_peer = if is_sender { &mut audit.summary.sent } else { &mut audit.summary.received };
        by_peer.insert(pair, payments(count));
        audit.summary.clearing.insert(pair, LedgerFen(if is_sender { sum } else { -sum }));
        audit
    };
    let table = [
        // Each row has the numbers of payments that were sent, received and are still in the
        // outbox, whether the shards are read-only, and the violated invariants.
        (3, 3, 0, true, &[][..]),
        // The missing payment is in the outbox.
        (3, 2, 1, true, &[]),
        // The missing payment is lost.
        (3, 2, 0, true, &[1]),
        (3, 2, 0, false, &[]),
        (2, 3, 0, false, &[]),
        (2, 3, 0, true, &[1]),
    ];
    for (sent, received, in_outbox, is_read_only, broken) in table {
        let shards = [
            (sender, shard_audit(receiver, true, sent)),
            (receiver, shard_audit(sender, false, received)),
        ]
        .into();
        let in_outbox = [((sender, receiver), in_outbox)].into();
        let snapshots =
            Snapshots { ledger: shards, is_read_only, in_outbox, ..Snapshots::default() };
        assert_broken(
            &format!("{sent} sent, {received} received, read-only: {is_read_only}"),
            &snapshots,
            broken,
        );
    }
}
