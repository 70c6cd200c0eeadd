//! The invariants of notices. Once all outboxes are empty, each set has a copy of each packet and
//! chat of its users, and their receipts and totals match the packets of all sets.

use std::collections::BTreeMap;

use redpacket_packets::read::{self, PacketView};
use redpacket_packets::{Chat, PacketId, PacketTerms, Receipt, SetId, UserId, YearTotals, lists};
use tercet_machine::{LoadError, RowSource};

use super::accounts::{CHAT, users_of};
use super::final_state::FinalState;
use super::history::AppHistory;

/// What a set stores for its users.
#[derive(Clone, Debug, Default)]
pub(crate) struct Home {
    copies: BTreeMap<PacketId, PacketTerms>,
    receipts: BTreeMap<(PacketId, UserId), Receipt>,
    /// The totals of all years, and how often the user was the luckiest.
    totals: BTreeMap<UserId, (YearTotals, u64)>,
    chat: Option<Chat>,
    memberships: BTreeMap<UserId, u64>,
    /// The memberships of the users of all sets, if this is the chat's set.
    members: BTreeMap<UserId, u64>,
}

impl Home {
    pub(crate) fn read(
        rows: &dyn RowSource,
        set: SetId,
        packets: &BTreeMap<PacketId, PacketView>,
    ) -> Result<Self, LoadError> {
        let mut home = Self { chat: read::chat_in(rows, set, CHAT)?, ..Self::default() };
        let members = lists::members(rows, CHAT, None, usize::MAX)?;
        home.members.extend(members.into_iter().map(|(user, member)| (user, member.membership)));
        for id in packets.keys().copied().filter(|id| id.set() != set) {
            home.copies.extend(read::packet_in(rows, set, id)?.map(|copy| (id, copy.terms)));
            for user in users_of(set) {
                home.receipts.extend(read::receipt(rows, id, user)?.map(|it| ((id, user), it)));
            }
        }
        for user in users_of(set) {
            home.memberships.extend(read::membership(rows, CHAT, user)?.map(|it| (user, it)));
            let (totals, luckiest) = home.totals.entry(user).or_default();
            for (year, of_year) in read::user(rows, user)?.into_iter().flat_map(|user| user.years) {
                *totals = totals.plus(of_year);
                *luckiest += read::year(rows, user, year)?.luckiest;
            }
        }
        Ok(home)
    }
}

pub(crate) fn packets_are_copied(_: &AppHistory, state: &FinalState) -> Vec<String> {
    let mut violations = Vec::new();
    for (set, home) in &state.homes {
        for (id, PacketView { packet, .. }) in &state.packets {
            let copy = home.copies.get(id);
            if copy != packet.audience.sets.contains(set).then_some(&packet.terms) {
                violations.push(format!("copy: set {set} has {copy:?} of {packet:?}"));
            }
        }
    }
    violations
}

pub(crate) fn shares_have_receipts(_: &AppHistory, state: &FinalState) -> Vec<String> {
    let mut receipts: BTreeMap<_, _> =
        state.homes.values().flat_map(|home| home.receipts.clone()).collect();
    let mut violations = Vec::new();
    for (id, view) in &state.packets {
        for (number, share) in (1..).zip(&view.shares).filter(|(_, it)| it.user.set() != id.set()) {
            let is_luckiest = view.luckiest() == Some(share.user);
            let receipt = receipts.remove(&(*id, share.user));
            if receipt != Some(Receipt { claim: share.claim(number), is_luckiest }) {
                violations.push(format!("receipt: {share:?} of {id:?} has {receipt:?}"));
            }
        }
    }
    violations.extend(receipts.keys().map(|key| format!("receipt: {key:?} has no share")));
    violations
}

pub(crate) fn totals_match_the_packets(_: &AppHistory, state: &FinalState) -> Vec<String> {
    let mut violations = Vec::new();
    for (user, stored) in state.homes.values().flat_map(|home| &home.totals) {
        let views = || state.packets.values();
        let sent = || views().map(|view| &view.packet.terms).filter(|terms| terms.sender == *user);
        let shares = || views().flat_map(|view| &view.shares).filter(|share| share.user == *user);
        let totals = YearTotals {
            sent: sent().count() as u64,
            sent_fen: sent().map(|terms| terms.total).sum(),
            received: shares().count() as u64,
            received_fen: shares().map(|share| share.fen).sum(),
        };
        let expected =
            (totals, views().filter(|view| view.luckiest() == Some(*user)).count() as u64);
        if *stored != expected {
            violations.push(format!("totals: {user:?} has {stored:?} instead of {expected:?}"));
        }
    }
    violations
}

pub(crate) fn chat_is_copied(_: &AppHistory, state: &FinalState) -> Vec<String> {
    let Some(original) = state.homes.get(&CHAT.set()) else { return Vec::new() };
    let mut violations = Vec::new();
    for (set, Home { chat, memberships, .. }) in &state.homes {
        let mut members = original.members.clone();
        members.retain(|user, _| user.set() == *set);
        if *memberships != members || *chat != original.chat.clone().filter(|_| !members.is_empty())
        {
            violations
                .push(format!("chat: set {set} has {chat:?} and {memberships:?} for {members:?}"));
        }
    }
    violations
}
