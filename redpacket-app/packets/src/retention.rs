//! Drops packets some time after they were settled. A packet is *settled* when it has ended and the
//! ledger has booked all its credits and its refund. Only settled packets are dropped.
//!
//! All rows of the packet are deleted, and so are its copies in other sets. Its amounts stay in the
//! counts of the shard and in the totals of its users. The ledger keeps the journal, and the
//! packet's empty escrow account.
//!
//! A dropped packet must never be created again. A server creates a packet only after it has seen
//! money in the escrow, but its command may arrive much later. So the command carries a *fence*:
//! the number of packets that the shard had created before the server saw the money. If the packet
//! was created and dropped meanwhile, its number is above the fence, and the command is refused.

use bytes::Bytes;
use redpacket_types::{PacketId, UserId};
use tercet_machine::{Count as _, Key, Layout, LoadError, RowSource, Tagged, TimestampMs};

use crate::claim::Share;
use crate::command::{Command, Reply};
use crate::counts::PacketCounts;
use crate::limits::{MAX_DROP_PACKETS, MAX_SHARES};
use crate::machine::CommandContext;
use crate::notice::Notice;
use crate::packet::{Packet, PacketProgress, Settled};
use crate::read::{self, PacketView};
use crate::refusal::Refusal;
use crate::rows::{self, ScanDirection};
use crate::user::year_of;

/// What remains of all dropped packets of a shard.
#[derive(Clone, Debug, Default, PartialEq, Eq, bilrost::Message)]
pub struct DroppedPackets {
    /// Their part of the counts of the shard.
    #[bilrost(1)]
    pub counts: PacketCounts,
    /// How many of them had a luckiest user of this set.
    #[bilrost(2)]
    pub luckiest: u64,
    /// The highest [`Packet::number`].
    #[bilrost(3)]
    pub last_number: u64,
    /// The highest [`Settled::number`]. The search for more packets to drop begins after it.
    #[bilrost(4)]
    pub last_settled: u64,
    /// An audit had compared the set's journal with these packets up to this journal entry. No
    /// later entry pays from a dropped packet.
    #[bilrost(5)]
    pub audited: u64,
}

impl Tagged for DroppedPackets {}

/// A packet to drop. The other fields are needed to compute the keys of its rows.
#[derive(Clone, Copy, Debug, PartialEq, Eq, bilrost::Message)]
pub struct SettledPacket {
    /// The packet.
    #[bilrost(1)]
    pub packet: PacketId,
    /// The number of claimed shares.
    #[bilrost(2)]
    pub taken: u16,
    /// The luckiest user, and the year in whose totals the packet counts. It is `None` if there is
    /// no luckiest user, or if that user's home is another set.
    #[bilrost(3)]
    pub luckiest: Option<(UserId, u16)>,
}

impl SettledPacket {
    /// Describes a packet in its current state.
    #[must_use]
    pub fn of(id: PacketId, packet: &Packet, progress: &PacketProgress) -> Self {
        let luckiest = match progress.luckiest(packet) {
            Some(user) if user.set() == id.set() => Some((user, year_of(progress.ended))),
            _ => None,
        };
        Self { packet: id, taken: progress.taken, luckiest }
    }

    /// Adds the keys of the rows that are read when the packet is dropped.
    pub(crate) fn add_keys(&self, keys: &mut Vec<Key>) {
        keys.extend([rows::packet(self.packet), rows::progress(self.packet)]);
        keys.extend((1..=self.taken.min(MAX_SHARES)).map(|share| rows::share(self.packet, share)));
        if let Some((user, year)) = self.luckiest {
            keys.push(rows::luckiest_in(user, year));
        }
    }
}

/// What remains of the dropped packets. Errors: the store fails, or the row is damaged.
pub fn dropped(source: &dyn RowSource) -> Result<DroppedPackets, LoadError> {
    Ok(rows::read(source, &rows::dropped())?.unwrap_or_default())
}

/// A command that drops the oldest packets that were settled before `before`, or `None` if there
/// are none. An audit has checked the first `settled` packets, and no others are dropped. `audited`
/// is as in [`DroppedPackets`].
///
/// Errors: the store fails, or a row is damaged.
pub fn drop_command(
    source: &dyn RowSource,
    before: TimestampMs,
    settled: u64,
    audited: u64,
) -> Result<Option<Command>, LoadError> {
    let from = rows::settled_after(dropped(source)?.last_settled.min(settled));
    let to = rows::settled_after(settled);
    let keys =
        rows::scan(source, &from, &to, ScanDirection::Forward, MAX_DROP_PACKETS, |key, _| {
            <(u64, PacketId)>::decode(key)
        })?;

    // The index is in the order of settlement, so the first packet that is too new ends the search.
    let mut packets = Vec::new();
    for (_, id) in keys {
        let Some((packet, progress)) = read::read_packet(source, id)? else { break };
        if progress.settled.is_none_or(|settled| settled.at >= before) {
            break;
        }
        packets.push(SettledPacket::of(id, &packet, &progress));
    }

    if packets.is_empty() {
        return Ok(None);
    }
    Ok(Some(Command::DropPackets { packets, audited }))
}

/// Stores the progress of a packet. If the packet has just become settled, it is added to the index
/// of settled packets.
pub(crate) fn put_progress(
    context: &mut CommandContext<'_>,
    id: PacketId,
    mut progress: PacketProgress,
) {
    if progress.settled.is_none() && progress.is_settled() {
        context.counts.settle();
        let number = context.counts.settled;
        progress.settled = Some(Settled { number, at: context.now() });
        context.rows.put(rows::settled(number, id), Bytes::new());
    }
    context.rows.put(rows::progress(id), progress.to_bytes());
}

/// Checks that no packet above `fence` was dropped. Refuses: `CreationTooLate`.
pub(crate) fn check_fence(context: &CommandContext<'_>, fence: u64) -> Result<(), Refusal> {
    let dropped = rows::get::<DroppedPackets>(context.rows, &rows::dropped()).unwrap_or_default();
    if dropped.last_number > fence { Err(Refusal::CreationTooLate) } else { Ok(()) }
}

/// Drops each listed packet that is settled.
pub(crate) fn drop_packets(
    context: &mut CommandContext<'_>,
    packets: &[SettledPacket],
    audited: u64,
) -> Reply {
    let before = rows::get::<DroppedPackets>(context.rows, &rows::dropped()).unwrap_or_default();
    let mut dropped = before.clone();
    for listed in packets {
        if let Some(settled) = drop_packet(context, listed, &mut dropped) {
            dropped.last_settled = dropped.last_settled.max(settled.number);
        }
    }

    if dropped != before {
        dropped.audited = dropped.audited.max(audited);
        context.rows.put(rows::dropped(), dropped.to_bytes());
    }
    Reply::Done
}

/// Drops a packet if it is settled, and adds it to `dropped`.
pub(crate) fn drop_packet(
    context: &mut CommandContext<'_>,
    listed: &SettledPacket,
    dropped: &mut DroppedPackets,
) -> Option<Settled> {
    let (view, settled) = read_settled(context, listed)?;

    delete_rows(context, &view, settled);
    if let Some((user, year)) = listed.luckiest {
        context.count_luckiest(user, year);
        context.rows.delete(rows::luckiest(user, year, view.id));
        dropped.luckiest.increase(1);
    }

    context.counts.drop_packet();
    dropped.counts.add_packet(&view);
    dropped.counts.drop_packet();
    dropped.last_number = dropped.last_number.max(view.packet.number);
    Some(settled)
}

/// Reads a settled packet. Returns `None` if it is missing, is not settled, or has other rows than
/// the command has declared.
fn read_settled(
    context: &CommandContext<'_>,
    listed: &SettledPacket,
) -> Option<(PacketView, Settled)> {
    let id = listed.packet;
    let packet = rows::get::<Packet>(context.rows, &rows::packet(id))?;
    let progress = rows::get::<PacketProgress>(context.rows, &rows::progress(id))?;
    let settled = progress.settled?;
    if SettledPacket::of(id, &packet, &progress) != *listed {
        return None;
    }

    let shares = (1..=listed.taken.min(MAX_SHARES))
        .map(|share| rows::get::<Share>(context.rows, &rows::share(id, share)))
        .collect::<Option<_>>()?;
    Some((PacketView { id, packet, progress, shares }, settled))
}

/// Deletes the rows of a packet and its shares, and notifies the sets that have a copy.
fn delete_rows(context: &mut CommandContext<'_>, view: &PacketView, settled: Settled) {
    let id = view.id;
    let packet = &view.packet;

    let of_packet = [
        rows::packet(id),
        rows::progress(id),
        rows::order(packet.terms.order),
        rows::settled(settled.number, id),
        rows::listed(rows::SENT, packet.terms.sender.0, packet.created, id),
        rows::recipient_list_entry(packet, id),
    ];
    for key in of_packet {
        context.rows.delete(key);
    }

    for (number, share) in (1..).zip(&view.shares) {
        context.rows.delete(rows::share(id, number));
        context.rows.delete(rows::claim(id, share.user));
        context.rows.delete(rows::listed(rows::RECEIVED, share.user.0, share.claimed, id));
    }

    for set in packet.audience.sets.iter().copied() {
        let shares = view.shares.iter().filter(|share| share.user.set() == set);
        let claims = shares.map(|share| (share.user, share.claimed)).collect();
        Notice::Dropped { packet: id, claims }.post(context, set);
    }
}
