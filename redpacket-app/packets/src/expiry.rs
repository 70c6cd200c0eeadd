//! Closes packets when they expire, and records the refund of their unclaimed money.
//!
//! The leader proposes a `Tick` for the packets that are due in the index of expiry times. The
//! command compares the expiry with the time of its log entry, as `OpenPacket` does, so both agree
//! on whether a packet has expired.

use bytes::Bytes;
use redpacket_types::PacketId;
use tercet_machine::{Layout, LoadError, RowSource, StoreFailure, TimestampMs};

use crate::claim::Refund;
use crate::command::{Command, Reply};
use crate::limits::MAX_TICK_PACKETS;
use crate::machine::CommandContext;
use crate::open::{read_progress, record_end};
use crate::packet::{Packet, PacketPhase, PacketProgress};
use crate::refusal::Refusal;
use crate::retention::put_progress;
use crate::rows::{self, ScanDirection};

/// Closes each listed packet that has expired, and returns the refunds.
pub(crate) fn tick(context: &mut CommandContext<'_>, packets: &[PacketId]) -> Reply {
    let mut refunds = Vec::new();
    for id in packets.iter().copied() {
        let Ok((packet, mut progress)) = read_packet(context, id) else { continue };
        if progress.phase == PacketPhase::Live && context.now() >= packet.expires() {
            refunds.push(close(context, id, &packet, &mut progress));
        }
    }
    Reply::Closed(refunds)
}

/// Marks that the ledger has booked the refund. Refuses: `PacketUnknown`, `NothingToRefund`.
pub(crate) fn mark_refunded(
    context: &mut CommandContext<'_>,
    id: PacketId,
) -> Result<Reply, Refusal> {
    let mut progress = read_progress(context, id)?;
    match progress.phase {
        PacketPhase::Live | PacketPhase::SoldOut => Err(Refusal::NothingToRefund),
        PacketPhase::Refunded => Ok(Reply::Done),
        PacketPhase::RefundPending => {
            progress.phase = PacketPhase::Refunded;
            context.counts.refund(progress.refund);
            context.rows.delete(rows::timed(rows::REFUND, progress.ended, id));
            put_progress(context, id, progress);
            Ok(Reply::Done)
        }
    }
}

/// A `Tick` for the packets that have expired at `now`, or `None` if there are none.
pub(crate) fn due(
    source: &dyn RowSource,
    now: TimestampMs,
) -> Result<Option<Command>, StoreFailure> {
    let from = rows::from_time(rows::EXPIRY, TimestampMs(0));
    let to = rows::from_time(rows::EXPIRY, now.plus(1));
    let packets =
        rows::scan(source, &from, &to, ScanDirection::Forward, MAX_TICK_PACKETS, |key, _| {
            TimestampMs::decode(key)?;
            PacketId::decode(key)
        });

    match packets {
        Ok(packets) if packets.is_empty() => Ok(None),
        Ok(packets) => Ok(Some(Command::Tick { packets })),
        Err(LoadError::Store(failure)) => Err(failure),
        Err(error @ (LoadError::Row { .. } | LoadError::Newer { .. })) => {
            Err(StoreFailure::new(error.to_string()))
        }
    }
}

/// The refund of a closed packet.
pub(crate) const fn refund_of(id: PacketId, packet: &Packet, progress: &PacketProgress) -> Refund {
    let PacketProgress { refund: fen, ended, .. } = *progress;
    let is_undone = packet.terms.is_orphaned();
    Refund { packet: id, payer: packet.terms.payer, fen, ended, is_undone }
}

/// Closes a live packet and returns its refund.
pub(crate) fn close(
    context: &mut CommandContext<'_>,
    id: PacketId,
    packet: &Packet,
    progress: &mut PacketProgress,
) -> Refund {
    progress.close(context.now());
    context.counts.close(progress.refund);

    context.rows.put(rows::progress(id), progress.to_bytes());
    context.rows.put(rows::timed(rows::REFUND, progress.ended, id), Bytes::new());
    record_end(context, id, packet, progress);
    refund_of(id, packet, progress)
}

/// Refuses: `PacketUnknown`.
pub(crate) fn read_packet(
    context: &CommandContext<'_>,
    id: PacketId,
) -> Result<(Packet, PacketProgress), Refusal> {
    let packet = rows::get(context.rows, &rows::packet(id)).ok_or(Refusal::PacketUnknown)?;
    Ok((packet, read_progress(context, id)?))
}
