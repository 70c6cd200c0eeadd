//! The checks of an audit (see `audit.rs`). They compute the stored sums, lists and indexes again
//! from the rows of packets and shares, and report each difference.
//!
//! The rows may be damaged, so arithmetic on stored counts saturates.

use redpacket_types::{Fen, PacketId, UserId};
use tercet_machine::{Count as _, DecodeError, Key, Layout, LoadError, RowSource, prefix_end};

use crate::audit::{AuditReport, Invariant};
use crate::chat::{Chat, ChatMember};
use crate::claim::Share;
use crate::counts::PacketCounts;
use crate::create::OrderPacket;
use crate::limits::{MAX_SHARE_FEN, MAX_SHARES, MAX_YEARS, MIN_SHARE_FEN};
use crate::notice::Receipt;
use crate::packet::{LargestShare, Packet, PacketPhase};
use crate::read::{PacketView, count_luckiest, from_slice};
use crate::recovery::has_all_notices;
use crate::rows::{self, ScanDirection};
use crate::user::{User, YearTotals, year_of};

/// Checks a packet, its progress and its shares.
pub(crate) fn check_packet(report: &mut AuditReport, view: &PacketView) {
    let PacketView { packet, progress, shares, .. } = view;
    let terms = &packet.terms;
    let claimed: Fen = shares.iter().map(|share| share.fen).sum();
    let first_amount = shares.first().map(|share| share.fen);

    let has_left = progress.left > Fen::ZERO;
    let has_refund = progress.refund > Fen::ZERO;
    let is_valid_phase = match progress.phase {
        PacketPhase::Live => has_left && !has_refund && progress.taken < terms.shares,
        PacketPhase::SoldOut => !has_left && !has_refund && progress.taken == terms.shares,
        PacketPhase::RefundPending | PacketPhase::Refunded => !has_left && has_refund,
    };

    let checks = [
        (
            claimed.plus(progress.left).plus(progress.refund) == terms.total,
            "claimed, unclaimed and refunded amounts differ from the total",
        ),
        (
            shares.len() == usize::from(progress.taken),
            "the number of claimed shares differs from the progress",
        ),
        (progress.taken <= terms.shares, "more shares are claimed than the packet has"),
        (
            shares.iter().all(|share| (MIN_SHARE_FEN..=MAX_SHARE_FEN).contains(&share.fen.0)),
            "a share is below the minimum or above the maximum",
        ),
        (
            terms.kind.is_lucky() || shares.iter().all(|share| Some(share.fen) == first_amount),
            "the shares of a packet with equal shares differ",
        ),
        (
            shares.iter().filter(|share| share.is_credited()).count()
                == usize::from(progress.credited),
            "the number of credited shares differs from the progress",
        ),
        (
            progress.is_settled() == progress.settled.is_some(),
            "the time of settlement does not match the credits and the refund",
        ),
        (is_valid_phase, "the phase does not match the unclaimed and refunded amounts"),
        (
            shares.iter().all(|share| share.claimed < packet.expires()),
            "a share was claimed after the expiry",
        ),
    ];
    for (is_satisfied, what) in checks {
        report.check(Some(view.id), is_satisfied, Invariant::Sums, what);
    }

    let what = "the largest share is not the first one of the largest amount";
    report.check(Some(view.id), progress.largest == largest(shares), Invariant::Luckiest, what);
}

fn largest(shares: &[Share]) -> Option<LargestShare> {
    let mut largest: Option<LargestShare> = None;
    for (number, share) in (1_u16..).zip(shares) {
        if largest.is_none_or(|largest| share.fen > largest.fen) {
            largest = Some(LargestShare { share: number, fen: share.fen, user: share.user });
        }
    }
    largest
}

/// Checks that each share of a packet has one claim with the same contents.
pub(crate) fn check_claims(
    report: &mut AuditReport,
    source: &dyn RowSource,
    view: &PacketView,
) -> Result<(), LoadError> {
    let keys: Vec<Key> = view.shares.iter().map(|share| rows::claim(view.id, share.user)).collect();
    let mut claims_match = true;
    for ((number, share), value) in (1_u16..).zip(&view.shares).zip(source.get_many(&keys)?) {
        claims_match = claims_match && value == Some(share.claim(number).to_bytes());
    }
    let what = "a share differs from the claim of its user";
    report.check(Some(view.id), claims_match, Invariant::Sums, what);

    let prefix = rows::prefix(rows::CLAIM, view.id.bits());
    let end = prefix_end(&prefix);
    let limit = usize::from(MAX_SHARES).plus(1);
    let claims = rows::scan(source, &prefix, &end, ScanDirection::Forward, limit, |_, _| Ok(()))?;
    let what = "the packet has more claims than claimed shares";
    report.check(Some(view.id), claims.len() == view.shares.len(), Invariant::Sums, what);
    Ok(())
}

/// Checks that each list and index contains the packet and its shares if and only if it should.
pub(crate) fn check_indexes(
    report: &mut AuditReport,
    source: &dyn RowSource,
    view: &PacketView,
) -> Result<(), LoadError> {
    let id = view.id;
    let PacketView { packet, progress, .. } = view;

    // Each key, and whether its row must exist.
    let mut expected = vec![
        (rows::timed(rows::EXPIRY, packet.expires(), id), progress.phase == PacketPhase::Live),
        (
            rows::timed(rows::REFUND, progress.ended, id),
            progress.phase == PacketPhase::RefundPending,
        ),
        (rows::listed(rows::SENT, packet.terms.sender.0, packet.created, id), true),
        (rows::recipient_list_entry(packet, id), packet.is_listed_in(id.set())),
    ];
    if let Some(settled) = progress.settled {
        expected.push((rows::settled(settled.number, id), true));
    }
    if let Some(user) = view.luckiest() {
        expected.push((rows::luckiest(user, year_of(progress.ended), id), user.set() == id.set()));
    }
    for (number, share) in (1_u16..).zip(&view.shares) {
        let received = rows::listed(rows::RECEIVED, share.user.0, share.claimed, id);
        expected.push((received, share.user.set() == id.set()));
        expected.push((rows::uncredited(share.since, id, number), !share.is_credited()));
    }

    let (keys, should_exist): (Vec<Key>, Vec<bool>) = expected.into_iter().unzip();
    let stored_rows = source.get_many(&keys)?;
    let is_satisfied =
        stored_rows.iter().zip(should_exist).all(|(row, expected)| row.is_some() == expected);
    let what = "a list or index does not match the packet";
    report.check(Some(id), is_satisfied, Invariant::Lists, what);

    let order = source.get(&rows::order(packet.terms.order))?;
    let is_satisfied = order == Some(OrderPacket(id).to_bytes());
    report.check(
        Some(id),
        is_satisfied,
        Invariant::Lists,
        "the order does not refer to the packet",
    );
    Ok(())
}

/// Checks that the copy of a packet is in the list of its recipient or chat.
pub(crate) fn check_copy(
    report: &mut AuditReport,
    source: &dyn RowSource,
    id: PacketId,
) -> Result<(), LoadError> {
    let copy: Packet = rows::read_existing(source, &rows::copy(id))?;
    let is_listed = source.get(&rows::recipient_list_entry(&copy, id))?.is_some();
    report.check(Some(id), is_listed, Invariant::Lists, "the copy is in no list");
    Ok(())
}

/// Checks that a receipt has a copy of its packet, and is in the list of its user.
pub(crate) fn check_receipt(
    report: &mut AuditReport,
    source: &dyn RowSource,
    id: PacketId,
    user: UserId,
) -> Result<(), LoadError> {
    let Receipt { claim, .. } = rows::read_existing(source, &rows::receipt(id, user))?;
    let keys = [rows::copy(id), rows::listed(rows::RECEIVED, user.0, claim.claimed, id)];
    let is_satisfied =
        source.get_many(&keys)?.iter().all(Option::is_some) || !has_all_notices(source)?;
    let what = "a receipt has no copy, or is in no list";
    report.check(Some(id), is_satisfied, Invariant::Lists, what);
    Ok(())
}

/// Checks the totals of users and the member counts and the counter of chats.
pub(crate) fn check_users(
    report: &mut AuditReport,
    source: &dyn RowSource,
) -> Result<(), LoadError> {
    let mut totals = YearTotals::default();
    let mut has_all_years = true;
    let users = visit_rows(source, rows::USER, from_slice::<User>, &mut |user| {
        // Totals are kept for `MAX_YEARS` years. If a user has that many, older totals may have
        // been deleted, and the sums cannot be compared.
        has_all_years = has_all_years && user.years.len() < MAX_YEARS;
        for year in user.years.values() {
            totals = totals.plus(*year);
        }
    })?;

    let mut members = 0_u64;
    let mut last_number = 0;
    let mut sets_match = true;
    let chats = visit_rows(source, rows::CHAT, from_slice::<Chat>, &mut |chat| {
        members = members.saturating_add(u64::from(chat.members));
        last_number = last_number.max(chat.invitation).max(chat.last_membership);
        sets_match &= chat.sets.values().copied().fold(0, u32::saturating_add) == chat.members;
    })?;
    let member_rows = visit_rows(source, rows::MEMBER, from_slice::<ChatMember>, &mut |member| {
        last_number = last_number.max(member.membership);
    })?;
    report.counts.users = users;
    report.counts.chats = chats;

    let counter: u64 = rows::read(source, &rows::chat_counter())?.unwrap_or(0);
    let what = "a membership or invitation is above the counter";
    report.check(None, last_number <= counter, Invariant::Lists, what);

    let totals_match = totals_match_counts(&totals, &report.counts);
    let what = "the totals of the users differ from the packets and claims";
    report.check(None, totals_match || !has_all_years, Invariant::Sums, what);

    let what = "the member counts of the chats differ from the members";
    report.check(None, member_rows == members && sets_match, Invariant::Lists, what);

    let lists_match = row_count(source, rows::CHAT_OF)? == members_at_home(source)?;
    let what = "the users' lists of chats differ from the members";
    report.check(None, lists_match || !has_all_notices(source)?, Invariant::Lists, what);
    Ok(())
}

/// Whether the sum of all users' totals matches the counts of the shard. Users of this set have
/// received the shard's claims, without the exported shares, and with the imported ones.
fn totals_match_counts(totals: &YearTotals, counts: &PacketCounts) -> bool {
    let PacketCounts { exported, imported, .. } = counts;
    totals.sent == counts.packets
        && totals.sent_fen == counts.fen.sent
        && totals.received.saturating_add(exported.shares)
            == counts.claims.saturating_add(imported.shares)
        && totals.received_fen.plus(exported.fen) == counts.fen.claimed.plus(imported.fen)
}

/// The memberships of this set's users, according to the chats and the copies of chats.
fn members_at_home(source: &dyn RowSource) -> Result<u64, LoadError> {
    // The shard does not store the number of its set, but the id of any of its users has it.
    let end = prefix_end(&[rows::USER]);
    let first = rows::scan(source, &[rows::USER], &end, ScanDirection::Forward, 1, |key, _| {
        UserId::decode(key)
    })?;
    let Some(home) = first.first().map(|user| user.set()) else { return Ok(0) };

    let mut members = 0_u64;
    for tag in [rows::CHAT, rows::CHAT_COPY] {
        visit_rows(source, tag, from_slice::<Chat>, &mut |chat| {
            members = members.saturating_add(chat.sets.get(&home).copied().unwrap_or(0).into());
        })?;
    }
    Ok(members)
}

/// The numbers of list entries that must exist for the packets that an audit has read.
#[derive(Clone, Copy)]
pub(crate) struct ListedRows {
    /// Packets in which a user of this set had the largest share, including dropped packets and
    /// those of other sets.
    pub(crate) luckiest: u64,
    /// Packets in the list of a chat or recipient.
    pub(crate) recipients: u64,
}

impl ListedRows {
    pub(crate) fn add(&mut self, view: &PacketView) {
        let set = view.id.set();
        let is_luckiest_here = view.luckiest().is_some_and(|user| user.set() == set);
        if is_luckiest_here {
            self.luckiest = self.luckiest.saturating_add(1);
        }
        if view.packet.is_listed_in(set) {
            self.recipients.increase(1);
        }
    }
}

/// Checks the number of rows of each kind. [`check_indexes`] finds missing rows. This function
/// finds extra rows that have no packet or claim.
pub(crate) fn check_row_counts(
    report: &mut AuditReport,
    source: &dyn RowSource,
    dropped: &PacketCounts,
    ListedRows { luckiest, recipients }: ListedRows,
) -> Result<(), LoadError> {
    let counts = report.counts;
    let packets = counts.packets.saturating_sub(dropped.packets);
    let claims = counts.claims.saturating_sub(dropped.claims);
    let settled = counts.settled.saturating_sub(dropped.settled);
    let exported = counts.exported.shares.saturating_sub(dropped.exported.shares);
    let received =
        claims.saturating_sub(exported).saturating_add(row_count(source, rows::RECEIPT)?);

    let table = [
        (rows::ORDER, packets, "an order has no packet"),
        (rows::PROGRESS, packets, "a progress row has no packet"),
        (rows::CLAIM, claims, "a claim has no share"),
        (rows::SHARE, claims, "a share has no packet"),
        (rows::EXPIRY, counts.live, "the index of expiry times has a packet that is not live"),
        (rows::UNCREDITED, counts.uncredited, "the index of uncredited shares has an extra row"),
        (rows::REFUND, counts.refunds, "the index of pending refunds has an extra row"),
        (rows::SETTLED, settled, "the index of settled packets has an extra row"),
        (rows::SENT, packets, "a list of sent packets has an extra row"),
        (rows::RECEIVED, received, "a list of received shares has an extra row"),
    ];
    for (tag, count, what) in table {
        report.check(None, row_count(source, tag)? == count, Invariant::Lists, what);
    }

    let is_satisfied = count_luckiest(source, &[rows::LUCKIEST])? == luckiest;
    let what = "the lists of luckiest users differ from the packets";
    report.check(None, is_satisfied, Invariant::Luckiest, what);

    let recipient_list_rows =
        row_count(source, rows::DIRECT_TO)?.saturating_add(row_count(source, rows::OF_CHAT)?);
    let what = "a list of a chat or recipient has an extra row";
    let expected = recipients.saturating_add(row_count(source, rows::COPY)?);
    report.check(None, recipient_list_rows == expected, Invariant::Lists, what);
    Ok(())
}

/// Calls `visit` for every value under `tag` and returns the number of rows.
fn visit_rows<T>(
    source: &dyn RowSource,
    tag: u8,
    parse: fn(&[u8]) -> Result<T, DecodeError>,
    visit: &mut dyn FnMut(T),
) -> Result<u64, LoadError> {
    let mut count = 0_u64;
    let mut failure = None;
    source.scan(&[tag], &prefix_end(&[tag]), &mut |key, value| {
        match parse(value) {
            Ok(value) => visit(value),
            Err(error) => failure = Some(LoadError::row(key, error)),
        }
        count.increase(1);
        failure.is_none()
    })?;

    match failure {
        Some(error) => Err(error),
        None => Ok(count),
    }
}

fn row_count(source: &dyn RowSource, tag: u8) -> Result<u64, LoadError> {
    visit_rows(source, tag, |_| Ok(()), &mut |()| {})
}
