//! A sweep is a periodic scan by the leader for credits and refunds that the ledger has not booked.
//! A credit is the transfer of a claimed share to its user's account.
//!
//! A credit normally reaches the ledger through a message queue, but a server can crash before it
//! sends the message. The leader therefore sends overdue credits to the queue, and pending refunds
//! directly to the ledger. It repeats this until they are marked as booked. Repetitions are
//! harmless, because the ledger books each transfer id once.
//!
//! Each function reads at most `limit` items, and never more than [`MAX_SWEEP_ITEMS`]. It fails
//! with a [`LoadError`] if the store fails, or if a row is damaged or missing.

use redpacket_types::PacketId;
use tercet_machine::{Key, Layout, LoadError, RowSource, TimestampMs, prefix_end};

use crate::claim::{Credit, CreditState, Refund, Share};
use crate::expiry::refund_of;
use crate::limits::MAX_SWEEP_ITEMS;
use crate::lists::ListCursor;
use crate::packet::{Packet, PacketProgress};
use crate::rows::{self, ScanDirection};

/// A position in the index of uncredited shares, which is ordered by age.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct UncreditedCursor {
    since: TimestampMs,
    packet: PacketId,
    share: u16,
}

tercet_machine::layout!(struct UncreditedCursor { since, packet, share });

/// Credits that are not booked and have waited since `older_than` or longer, oldest first. The wait
/// begins with the claim, and begins again each time the credit is marked as queued.
///
/// Mark them as queued after queueing them, otherwise the next sweep returns them again.
pub fn uncredited(
    source: &dyn RowSource,
    older_than: TimestampMs,
    limit: usize,
) -> Result<Vec<Credit>, LoadError> {
    read_credits(source, &uncredited_shares(source, None, older_than, limit)?)
}

/// Scans up to `limit` uncredited shares after the cursor `after`, and returns the credits that
/// were never queued. Also returns the next cursor, or `None` if no share was read.
///
/// While the ledger is unavailable, the index fills with shares that are already queued. The cursor
/// saves reading them again in every sweep. The index is ordered by the time of the log entry,
/// which never decreases. So the cursor can miss only a share that is claimed later in the cursor's
/// own millisecond, and [`uncredited`] finds that share.
pub fn unqueued(
    source: &dyn RowSource,
    after: Option<UncreditedCursor>,
    older_than: TimestampMs,
    limit: usize,
) -> Result<(Vec<Credit>, Option<UncreditedCursor>), LoadError> {
    let mut shares = uncredited_shares(source, after, older_than, limit)?;
    let next_cursor = shares.last().map(|(cursor, _)| *cursor);
    shares.retain(|(_, share)| share.state == CreditState::Waiting);
    Ok((read_credits(source, &shares)?, next_cursor))
}

fn uncredited_shares(
    source: &dyn RowSource,
    after: Option<UncreditedCursor>,
    older_than: TimestampMs,
    limit: usize,
) -> Result<Vec<(UncreditedCursor, Share)>, LoadError> {
    let from = match after {
        Some(cursor) => rows::after(&rows::uncredited(cursor.since, cursor.packet, cursor.share)),
        None => vec![rows::UNCREDITED],
    };
    let to = rows::from_time(rows::UNCREDITED, older_than.plus(1));
    let limit = limit.min(MAX_SWEEP_ITEMS);
    let cursors = rows::scan(source, &from, &to, ScanDirection::Forward, limit, |key, _| {
        UncreditedCursor::decode(key)
    })?;

    let keys: Vec<Key> =
        cursors.iter().map(|cursor| rows::share(cursor.packet, cursor.share)).collect();
    let shares = rows::read_all::<Share>(source, &keys)?;
    Ok(cursors.into_iter().zip(shares).collect())
}

fn read_credits(
    source: &dyn RowSource,
    shares: &[(UncreditedCursor, Share)],
) -> Result<Vec<Credit>, LoadError> {
    let keys: Vec<Key> = shares.iter().map(|(cursor, _)| rows::packet(cursor.packet)).collect();
    let packets = rows::read_all::<Packet>(source, &keys)?;

    let credits = shares.iter().zip(&packets).map(|((cursor, share), packet)| {
        Credit::of(cursor.packet, packet, share.user, &share.claim(cursor.share))
    });
    Ok(credits.collect())
}

/// Refunds that are not booked, oldest first, starting after the cursor `after`.
pub fn pending_refunds(
    source: &dyn RowSource,
    after: Option<ListCursor>,
    limit: usize,
) -> Result<Vec<Refund>, LoadError> {
    let from = match after {
        Some(cursor) => rows::after(&rows::timed(rows::REFUND, cursor.at, cursor.packet)),
        None => vec![rows::REFUND],
    };
    let to = prefix_end(&[rows::REFUND]);
    let limit = limit.min(MAX_SWEEP_ITEMS);
    let ids = rows::scan(source, &from, &to, ScanDirection::Forward, limit, |key, _| {
        ListCursor::decode(key).map(|cursor| cursor.packet)
    })?;

    let packets = rows::read_all::<Packet>(source, &keys_of(&ids, rows::packet))?;
    let progress = rows::read_all::<PacketProgress>(source, &keys_of(&ids, rows::progress))?;
    let refunds = ids.iter().zip(packets.iter().zip(&progress));
    Ok(refunds.map(|(id, (packet, progress))| refund_of(*id, packet, progress)).collect())
}

fn keys_of(ids: &[PacketId], key: fn(PacketId) -> Key) -> Vec<Key> {
    ids.iter().copied().map(key).collect()
}
