//! What a shard does when it continues from an old copy, after a restore or a recovery.
//!
//! The two shards of a set continue from different moments, so they may disagree about the newest
//! packets. The ledger decides where the money is. Such a packet is *voided*: it is dropped at
//! once, and the server empties its escrow.
//!
//! Notices from and to a recovered shard may be lost. They carry no money and are not repaired, but
//! both sides remember it, so that their audits expect no complete copies.

use bytes::Bytes;
use redpacket_types::SetId;
use tercet_machine::{
    Count as _, Layout as _, LoadError, Resumption, RowSource, StoreFailure, TimestampMs,
};

use crate::claim::mark_credited;
use crate::command::Reply;
use crate::counts::PacketCounts;
use crate::expiry::{close, mark_refunded, read_packet};
use crate::machine::CommandContext;
use crate::notice::Notice;
use crate::packet::PacketPhase;
use crate::refusal::Refusal;
use crate::retention::{DroppedPackets, SettledPacket, drop_packet};
use crate::rows;

/// More memberships and invitations than a shard creates in a millisecond.
const CHAT_NUMBERS_PER_MS: u64 = 1000;

/// Skips the numbers of lost memberships and invitations, and tells the other sets of lost notices.
pub(crate) fn continue_from_copy(context: &mut CommandContext<'_>, resumption: Resumption) {
    let counter = context.now().0.saturating_mul(CHAT_NUMBERS_PER_MS);
    context.rows.put(rows::chat_counter(), counter.to_bytes());
    if !resumption.is_behind {
        return;
    }

    note_lost_notices(context);
    let own = context.entry.shard;
    let sets = (0..=u16::MAX).map(SetId);
    for set in sets.take_while(|set| set.packet_shard().0 <= resumption.shard_count) {
        if set.packet_shard() != own {
            Notice::Recovered.post(context, set);
        }
    }
}

/// Records that notices may have been lost, see [`has_all_notices`].
pub(crate) fn note_lost_notices(context: &mut CommandContext<'_>) {
    context.rows.put(rows::lost_notices(), Bytes::new());
}

/// Whether this shard has received all notices, and no other shard has forgotten one that it has
/// sent.
pub(crate) fn has_all_notices(source: &dyn RowSource) -> Result<bool, LoadError> {
    Ok(source.get(&rows::lost_notices())?.is_none())
}

/// See [`crate::Command::VoidPacket`].
pub(crate) fn void_packet(
    context: &mut CommandContext<'_>,
    listed: Option<SettledPacket>,
    audited: u64,
) -> Result<Reply, Refusal> {
    let mut dropped: DroppedPackets = rows::get(context.rows, &rows::dropped()).unwrap_or_default();

    if let Some(listed) = listed
        && let Ok((packet, mut progress)) = read_packet(context, listed.packet)
        && SettledPacket::of(listed.packet, &packet, &progress) == listed
    {
        // Only a settled packet can be dropped, so mark all its money as booked first.
        for share in 1..=listed.taken {
            mark_credited(context, listed.packet, share)?;
        }
        (_, progress) = read_packet(context, listed.packet)?;

        if progress.phase == PacketPhase::Live {
            close(context, listed.packet, &packet, &mut progress);
        }
        if progress.phase == PacketPhase::RefundPending {
            mark_refunded(context, listed.packet)?;
        }

        // `last_settled` stays, because packets that were settled earlier are not dropped yet.
        drop_packet(context, &listed, &mut dropped);
    }

    dropped.audited = audited;
    context.rows.put(rows::dropped(), dropped.to_bytes());
    Ok(Reply::Done)
}

/// Describes the work that becomes due when the shard is activated at `now`, one line for each
/// kind.
pub(crate) fn describe_resumption(
    counts: &PacketCounts,
    source: &dyn RowSource,
    now: TimestampMs,
) -> Result<Vec<String>, StoreFailure> {
    let from = rows::from_time(rows::EXPIRY, TimestampMs(0));
    let to = rows::from_time(rows::EXPIRY, now.plus(1));
    let mut expired = 0_u64;
    source.scan(&from, &to, &mut |_, _| {
        expired.increase(1);
        true
    })?;

    let PacketCounts { uncredited, refunds, fen, .. } = *counts;
    let lines = [
        (expired, "packets would expire, and their rest would be refunded".to_owned()),
        (refunds, format!("refunds of {} in all would be booked", fen.refunding)),
        (uncredited, format!("claimed shares of {} in all would be paid", fen.uncredited)),
    ];
    let lines = lines.into_iter().filter(|(count, _)| *count > 0);
    Ok(lines.map(|(count, what)| format!("{count} {what}")).collect())
}
