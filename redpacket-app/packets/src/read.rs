//! Reads of single packets, users and chats, and the [`grab`] check.
//!
//! Claiming a share takes two steps. A grab only checks whether the user could get a share. An open
//! then claims the share through the Raft log.
//!
//! These functions read committed rows without a log entry. For a linearizable read, the caller
//! runs Raft's ReadIndex first.

use tercet_machine::{DecodeError, Key, Layout, LoadError, RowSource, TimestampMs, prefix_end};

use crate::chat::{Chat, ChatMember};
use crate::claim::{Claim, Credit, CreditState, Share};
use crate::counts::PacketCounts;
use crate::ids::{ChatId, PacketId, UserId};
use crate::limits::{MAX_CHAT_MEMBERS, MAX_SHARES};
use crate::login::{Login, UsernameOwner};
use crate::packet::{Packet, PacketProgress, PacketTerms};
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
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct PacketView {
    /// The id.
    pub id: PacketId,
    /// The packet.
    pub packet: Packet,
    /// Its progress.
    pub progress: PacketProgress,
    /// The claimed shares, beginning with number 1.
    pub shares: Vec<Share>,
}

impl PacketView {
    /// The user with the largest share, see [`PacketProgress::luckiest`].
    #[must_use]
    pub fn luckiest(&self) -> Option<UserId> {
        self.progress.luckiest(&self.packet)
    }

    /// All users with a share.
    pub fn holders(&self) -> impl Iterator<Item = UserId> {
        self.shares.iter().map(|share| share.user)
    }
}

/// Statistics of a user for one year, over the packets of one shard.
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
/// Refuses like `OpenPacket`: `PacketUnknown`, `UserUnknown`, `NotRecipient`, `SoldOut`, `Expired`.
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
    let Some(User { account, .. }) = self::user(source, user)? else {
        return Ok(GrabResult::Refused(Refusal::UserUnknown));
    };
    if let Some(claim) = rows::read::<Claim>(source, &rows::claim(id, user))? {
        return Ok(GrabResult::Claimed(Credit {
            packet: id,
            share: claim.share,
            fen: claim.fen,
            claimed: claim.claimed,
            payer: packet.terms.payer,
            user,
            payee: account,
        }));
    }
    if !packet.terms.kind.is_recipient(user, packet.was_sent_to(membership)) {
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

/// The terms of a packet.
pub fn terms(source: &dyn RowSource, id: PacketId) -> Result<Option<PacketTerms>, LoadError> {
    Ok(rows::read::<Packet>(source, &rows::packet(id))?.map(|packet| packet.terms))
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
    let packet = rows::read::<Packet>(source, &rows::packet(id))?;
    let (Some(packet), Some(user)) = (packet, user(source, share.user)?) else { return Ok(None) };
    let credit = Credit {
        packet: id,
        share: number,
        fen: share.fen,
        claimed: share.claimed,
        payer: packet.terms.payer,
        user: share.user,
        payee: user.account,
    };
    Ok(Some((credit, share.state)))
}

/// The claimed shares of a packet, in the order of their numbers.
pub(crate) fn shares(source: &dyn RowSource, id: PacketId) -> Result<Vec<Share>, LoadError> {
    let prefix = rows::prefix(rows::SHARE, id.bits());
    let range = (&*prefix, &*prefix_end(&prefix));
    let limit = usize::from(MAX_SHARES);
    rows::scan(source, range, ScanDirection::Forward, limit, |_, value| from_slice(value))
}

/// A user. The yearly totals include only the packets of this shard.
pub fn user(source: &dyn RowSource, id: UserId) -> Result<Option<User>, LoadError> {
    rows::read(source, &rows::user(id))
}

/// Several users, read with one call to the store.
pub fn users(source: &dyn RowSource, ids: &[UserId]) -> Result<Vec<Option<User>>, LoadError> {
    let keys: Vec<Key> = ids.iter().map(|id| rows::user(*id)).collect();
    let values = source.get_many(&keys)?;
    let decode = |(key, value): (&Key, Option<bytes::Bytes>)| {
        value.map(|value| rows::decode(key, &value)).transpose()
    };
    keys.iter().zip(values).map(decode).collect()
}

/// The login of a user.
pub fn login(source: &dyn RowSource, user: UserId) -> Result<Option<Login>, LoadError> {
    rows::read(source, &rows::login(user))
}

/// The user with this username.
pub fn user_named(source: &dyn RowSource, username: &str) -> Result<Option<UserId>, LoadError> {
    Ok(rows::read(source, &rows::username(username))?.map(|UsernameOwner(user)| user))
}

/// The number of a user's membership in a chat, or `None` if the user is not in it.
pub fn membership(
    source: &dyn RowSource,
    chat: ChatId,
    user: UserId,
) -> Result<Option<u64>, LoadError> {
    Ok(rows::read::<ChatMember>(source, &rows::member(chat, user))?.map(|member| member.membership))
}

/// A number that is at least that of each membership so far, and below those of all later ones.
pub fn last_membership(source: &dyn RowSource) -> Result<u64, LoadError> {
    Ok(rows::read(source, &rows::chat_counter())?.unwrap_or_default())
}

/// As [`last_membership`], for the members who were in a chat at an earlier `time`.
pub fn last_membership_at(
    source: &dyn RowSource,
    chat: ChatId,
    time: TimestampMs,
) -> Result<u64, LoadError> {
    let prefix = rows::prefix(rows::MEMBER, chat.0);
    let (range, limit) = ((&*prefix, &*prefix_end(&prefix)), MAX_CHAT_MEMBERS as usize);
    let members = rows::scan(source, range, ScanDirection::Forward, limit, |_, value| {
        from_slice::<ChatMember>(value)
    })?;
    let earlier = members.into_iter().filter(|member| member.joined <= time);
    Ok(earlier.map(|member| member.membership).max().unwrap_or(0))
}

/// The member who has been in a chat longest, apart from `user`.
pub fn successor(
    source: &dyn RowSource,
    chat: ChatId,
    user: UserId,
) -> Result<Option<UserId>, LoadError> {
    let prefix = rows::prefix(rows::MEMBER, chat.0);
    let (range, limit) = ((&*prefix, &*prefix_end(&prefix)), MAX_CHAT_MEMBERS as usize);
    let members = rows::scan(source, range, ScanDirection::Forward, limit, |key, value| {
        let (_, member) = <(ChatId, UserId)>::decode(key)?;
        Ok((from_slice::<ChatMember>(value)?.membership, member))
    })?;
    Ok(members.into_iter().filter(|(_, member)| *member != user).min().map(|(_, member)| member))
}

/// The counts of the shard.
pub fn counts(source: &dyn RowSource) -> Result<PacketCounts, LoadError> {
    Ok(rows::read(source, &rows::counts())?.unwrap_or_default())
}

/// A chat.
pub fn chat(source: &dyn RowSource, id: ChatId) -> Result<Option<Chat>, LoadError> {
    rows::read(source, &rows::chat(id))
}

/// The statistics of a user for `year`. Reads a row for each stored packet in which the user
/// had the largest share.
pub fn year(source: &dyn RowSource, id: UserId, year: u16) -> Result<YearView, LoadError> {
    let totals =
        user(source, id)?.and_then(|user| user.years.get(&year).copied()).unwrap_or_default();
    let luckiest = count_luckiest(source, &rows::luckiest_in(id, year))?;
    Ok(YearView { totals, luckiest })
}

/// The number of packets with a luckiest user under `prefix`, including dropped ones.
pub(crate) fn count_luckiest(source: &dyn RowSource, prefix: &[u8]) -> Result<u64, LoadError> {
    let mut sum = Ok(0_u64);
    source.scan(prefix, &prefix_end(prefix), &mut |key, value| {
        let count = if value.is_empty() { Ok(1) } else { from_slice::<u64>(value) };
        match (count, &mut sum) {
            (Ok(count), Ok(sum)) => *sum = sum.saturating_add(count),
            (Err(error), _) => sum = Err(LoadError::row(key, error)),
            (_, Err(_)) => {}
        }
        sum.is_ok()
    })?;
    sum
}

/// Decodes a value from a scan.
pub(crate) fn from_slice<T: Layout>(value: &[u8]) -> Result<T, DecodeError> {
    T::from_bytes(&bytes::Bytes::copy_from_slice(value))
}

pub(crate) fn read_packet(
    source: &dyn RowSource,
    id: PacketId,
) -> Result<Option<(Packet, PacketProgress)>, LoadError> {
    let packet = rows::read(source, &rows::packet(id))?;
    let progress = rows::read(source, &rows::progress(id))?;
    Ok(packet.zip(progress))
}
