//! A *position* (`seq`) locates a message in its queue. Its upper bits are the number of a *lane*:
//! the ordered list of the messages with one priority, tenant and message group.

use tercet_machine::TimestampMs;

use crate::limits::LANE_NUMBER_BITS;

/// The number of the default lane.
pub(crate) const DEFAULT_LANE: u32 = 0;

/// A lower bound for the position and the enqueue time of the visible messages of a lane. The
/// message itself may be gone. No message of the lane expires earlier than this one would.
#[derive(Clone, Copy, Debug, PartialEq, Eq, bilrost::Message)]
pub(crate) struct OldestMessage {
    #[bilrost(1)]
    pub(crate) seq: u64,
    /// The enqueue time, or 0 until the next tick has read it from the row of the message.
    #[bilrost(2)]
    pub(crate) enqueued: TimestampMs,
}

/// The lane of a position.
pub(crate) fn lane_of(seq: u64) -> u32 {
    u32::try_from(seq >> LANE_NUMBER_BITS).unwrap_or(u32::MAX)
}

/// The first position of a lane.
pub(crate) fn lane_start(lane: u32) -> u64 {
    u64::from(lane) << LANE_NUMBER_BITS
}

/// The first position after a lane. It saturates for the last possible lane, which a caller may
/// name.
pub(crate) fn lane_end(lane: u32) -> u64 {
    lane_start(lane).saturating_add(1 << LANE_NUMBER_BITS)
}

/// The lane of a position, and its number in the lane. As two columns of a packed map they take
/// fewer bits than the position.
pub(crate) const fn split_position(seq: u64) -> [u64; 2] {
    [seq >> LANE_NUMBER_BITS, seq & ((1 << LANE_NUMBER_BITS) - 1)]
}

/// The reverse of [`split_position`].
pub(crate) const fn join_position([lane, number]: [u64; 2]) -> u64 {
    lane << LANE_NUMBER_BITS | number
}
