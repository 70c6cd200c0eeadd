//! Reads of single packets, users and chats, and the [`grab`] check.
//!
//! Claiming a share takes two steps. A grab only checks whether the user could get a share. An open
//! then claims the share through the Raft log.
//!
//! These functions read committed rows without a log entry. For a linearizable read, the caller
//! runs Raft's ReadIndex first. Every function fails with a [`LoadError`] if the store fails or a
//! row is damaged.

use redpacket_types::{ChatId, PacketId, SetId, UserId};
use tercet_machine::{DecodeError, Layout, LoadError, RowSource, TimestampMs, prefix_end};

use crate::chat::Chat;
use crate::claim::{Claim, Credit, CreditState, Share};
use crate::counts::PacketCounts;
use crate::limits::{MAX_CHAT_MEMBERS, MAX_SHARES};
use crate::lists;
use crate::login::Login;
use crate::notice::Receipt;
use crate::packet::{Audience, Packet, PacketProgress};
use crate::refusal::Refusal;
use crate::rows::{self, ScanDirection};
use crate::user::{User, YearTotals};

/// The result of a grab: the read-only check before an open.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum GrabResult {
    /// The user can try to open the packet.
    Available {
        /// Number of unclaimed shares.
        shares: u16,
        /// Whether a passphrase is needed.
        needs_passphrase: bool,
    },
    /// The user already has this share.
    Claimed(Credit),
    /// The user cannot open the packet.
    Refused(Refusal),
}

/// A packet with its claimed shares.
#[derive(Clone, Debug, PartialEq, Eq, bilrost::Message)]
pub struct PacketView {
    /// The id.
    #[bilrost(1)]
    pub id: PacketId,
    /// The packet.
    #[bilrost(2)]
    pub packet: Packet,
    /// Its progress.
    #[bilrost(3)]
    pub progress: PacketProgress,
    /// The claimed shares, beginning with number 1.
    #[bilrost(4)]
    pub shares: Vec<Share>,
}

impl PacketView {
    /// The user with the largest share, see [`PacketProgress::luckiest`].
    #[must_use]
    pub fn luckiest(&self) -> Option<UserId> {
        self.progress.luckiest(&self.packet)
    }

    /// All users with a share.
    pub fn claimants(&self) -> impl Iterator<Item = UserId> {
        self.shares.iter().map(|share| share.user)
    }
}

/// Statistics of a user for one year.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct YearView {
    /// Counts and amounts.
    pub totals: YearTotals,
    /// Number of packets in which the user had the largest share.
    pub luckiest: u64,
}

/// Checks whether `user` could open the packet `id` at `now`. It reserves nothing. `membership` is
/// as in [`crate::OpenPacket`].
///
/// Refuses like `OpenPacket`: `PacketUnknown`, `NotRecipient`, `SoldOut`, `Expired`.
pub fn grab(
    source: &dyn RowSource,
    id: PacketId,
    user: UserId,
    membership: Option<u64>,
    now: TimestampMs,
) -> Result<GrabResult, LoadError> {
    let Some((packet, progress)) = read_packet(source, id)? else {
        return Ok(GrabResult::Refused(Refusal::PacketUnknown));
    };
    if let Some(claim) = rows::read::<Claim>(source, &rows::claim(id, user))? {
        return Ok(GrabResult::Claimed(Credit::of(id, &packet, user, &claim)));
    }

    if !packet.admits(id.set(), user, membership) {
        return Ok(GrabResult::Refused(Refusal::NotRecipient));
    }
    if let Err(refusal) = progress.check_available(&packet, now) {
        return Ok(GrabResult::Refused(refusal));
    }

    let shares = progress.shares_left(&packet);
    Ok(GrabResult::Available { shares, needs_passphrase: packet.terms.passphrase.is_some() })
}

/// A packet with its claimed shares.
pub fn packet(source: &dyn RowSource, id: PacketId) -> Result<Option<PacketView>, LoadError> {
    let Some((packet, progress)) = read_packet(source, id)? else { return Ok(None) };
    Ok(Some(PacketView { id, packet, progress, shares: shares(source, id)? }))
}

/// A packet without its progress, as the set `home` stores it: its own, or a copy.
pub fn packet_in(
    source: &dyn RowSource,
    home: SetId,
    id: PacketId,
) -> Result<Option<Packet>, LoadError> {
    rows::read(source, &rows::packet_in(home, id))
}

/// The share that a user of this set has of a packet of another set.
pub fn receipt(
    source: &dyn RowSource,
    id: PacketId,
    user: UserId,
) -> Result<Option<Receipt>, LoadError> {
    rows::read(source, &rows::receipt(id, user))
}

/// The credit of a share and its state, if the share is claimed.
pub fn credit(
    source: &dyn RowSource,
    id: PacketId,
    number: u16,
) -> Result<Option<(Credit, CreditState)>, LoadError> {
    let Some(share) = rows::read::<Share>(source, &rows::share(id, number))? else {
        return Ok(None);
    };
    let Some(packet) = rows::read::<Packet>(source, &rows::packet(id))? else { return Ok(None) };

    let credit = Credit::of(id, &packet, share.user, &share.claim(number));
    Ok(Some((credit, share.state)))
}

/// The claimed shares of a packet, in the order of their numbers.
pub fn shares(source: &dyn RowSource, id: PacketId) -> Result<Vec<Share>, LoadError> {
    let prefix = rows::prefix(rows::SHARE, id.bits());
    let end = prefix_end(&prefix);
    let limit = usize::from(MAX_SHARES);
    rows::scan(source, &prefix, &end, ScanDirection::Forward, limit, |_, value| from_slice(value))
}

/// A user of this set.
pub fn user(source: &dyn RowSource, id: UserId) -> Result<Option<User>, LoadError> {
    rows::read(source, &rows::user(id))
}

/// The login of a user.
pub fn login(source: &dyn RowSource, user: UserId) -> Result<Option<Login>, LoadError> {
    rows::read(source, &rows::login(user))
}

/// The number of a membership, or `None` if the user is not in the chat. `source` must have the
/// rows of the user's home.
pub fn membership(
    source: &dyn RowSource,
    chat: ChatId,
    user: UserId,
) -> Result<Option<u64>, LoadError> {
    rows::read(source, &rows::chat_of(user, chat))
}

/// Whether a user of any set is in a chat of this set.
pub fn is_member(source: &dyn RowSource, chat: ChatId, user: UserId) -> Result<bool, LoadError> {
    Ok(source.get(&rows::member(chat, user))?.is_some())
}

/// The members of a chat of this set who had joined at `time`.
pub fn audience_at(
    source: &dyn RowSource,
    chat: ChatId,
    time: TimestampMs,
) -> Result<Audience, LoadError> {
    let mut audience = Audience::default();
    for (user, member) in lists::scan_members(source, chat, None, MAX_CHAT_MEMBERS as usize)? {
        if member.joined <= time {
            audience.last_membership = audience.last_membership.max(member.membership);
            audience.sets.insert(user.set());
        }
    }
    Ok(audience)
}

/// The member who has been in a chat longest, apart from `user`.
pub fn successor(
    source: &dyn RowSource,
    chat: ChatId,
    user: UserId,
) -> Result<Option<UserId>, LoadError> {
    let members = lists::scan_members(source, chat, None, MAX_CHAT_MEMBERS as usize)?;
    let others = members.into_iter().filter(|(other, _)| *other != user);
    Ok(others.min_by_key(|(_, member)| member.membership).map(|(other, _)| other))
}

/// The counts of the shard.
pub fn counts(source: &dyn RowSource) -> Result<PacketCounts, LoadError> {
    Ok(rows::read(source, &rows::counts())?.unwrap_or_default())
}

/// A chat as the set `home` stores it: its own, or the copy of one with members in `home`.
pub fn chat_in(source: &dyn RowSource, home: SetId, id: ChatId) -> Result<Option<Chat>, LoadError> {
    let key = if id.set() == home { rows::chat(id) } else { rows::chat_copy(id) };
    rows::read(source, &key)
}

/// The statistics of a user for `year`. Reads a row for each stored packet in which the user
/// had the largest share.
pub fn year(source: &dyn RowSource, id: UserId, year: u16) -> Result<YearView, LoadError> {
    let totals =
        user(source, id)?.and_then(|user| user.years.get(&year).copied()).unwrap_or_default();
    let luckiest = count_luckiest(source, &rows::luckiest_in(id, year))?;
    Ok(YearView { totals, luckiest })
}

/// The number of packets with a luckiest user under `prefix`, including dropped packets and those
/// of other sets.
pub(crate) fn count_luckiest(source: &dyn RowSource, prefix: &[u8]) -> Result<u64, LoadError> {
    let mut sum = 0_u64;
    let mut failure = None;
    source.scan(prefix, &prefix_end(prefix), &mut |key, value| {
        // An index row has no value, and stands for one packet. Any other row is a count.
        let count = if value.is_empty() { Ok(1) } else { from_slice::<u64>(value) };
        match count {
            Ok(count) => sum = sum.saturating_add(count),
            Err(error) => failure = Some(LoadError::row(key, error)),
        }
        failure.is_none()
    })?;

    match failure {
        Some(error) => Err(error),
        None => Ok(sum),
    }
}

/// Decodes a value from a scan.
pub(crate) fn from_slice<T: Layout>(value: &[u8]) -> Result<T, DecodeError> {
    T::from_bytes(&bytes::Bytes::copy_from_slice(value))
}

/// Both rows of a packet, or `None` if one is missing.
pub(crate) fn read_packet(
    source: &dyn RowSource,
    id: PacketId,
) -> Result<Option<(Packet, PacketProgress)>, LoadError> {
    let packet = rows::read(source, &rows::packet(id))?;
    let progress = rows::read(source, &rows::progress(id))?;
    Ok(packet.zip(progress))
}
