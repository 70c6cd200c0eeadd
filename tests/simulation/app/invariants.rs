//! The invariants of the money, checked against the history and the final state of one run of the
//! app simulation. Each invariant is a function that returns its violations.
//!
//! A request with an unknown outcome may be booked once or not at all. An acknowledged request must
//! be booked.
//!
//! A shard holds a part of the accounts, and money between two shards passes through
//! their clearing accounts. A red packet's money waits in an escrow account. Each share that a user
//! claims is credited from there, and the remainder is refunded.

use std::collections::{BTreeMap, BTreeSet};

use redpacket_ledger::{AccountKey, Currency, IdempotencyKey, JournalEntry, PaymentId, ShareId};
use redpacket_packets::read::PacketView;
use redpacket_packets::{PacketId, SetId};
use tercet_machine::ShardId;

use super::accounts::{probing_user, shard_of};
use super::final_state::FinalState;
use super::history::{AppHistory, Outcome, Posting};
use super::notices;

const MAX_LISTED_VIOLATIONS: usize = 5;

/// Returns the violations. Each begins with a label such as "lost".
pub(crate) fn check(history: &AppHistory, final_state: &FinalState) -> Vec<String> {
    let mut violations = Vec::new();
    violations.extend(final_state.audit_findings.iter().map(|finding| format!("audit: {finding}")));
    for invariant in [
        no_lost_postings,
        no_lost_top_ups,
        no_duplicate_postings,
        retries_get_the_first_result,
        no_unrequested_postings,
        refused_requests_are_not_booked,
        chains_are_atomic,
        balances_sum_to_zero,
        balances_match_the_journal,
        no_overdrafts,
        cross_shard_payments_arrive_once,
        paid_packets_exist,
        packets_add_up,
        opens_match_the_claims,
        shares_are_credited_once,
        remainders_are_refunded_once,
        notices::packets_are_copied,
        notices::shares_have_receipts,
        notices::totals_match_the_packets,
        notices::chat_is_copied,
    ] {
        violations.extend(summarize(invariant(history, final_state)));
    }
    violations
}

fn journal_entries(final_state: &FinalState) -> impl Iterator<Item = (ShardId, &JournalEntry)> {
    final_state
        .shards
        .iter()
        .flat_map(|(shard_id, shard)| shard.journal.values().map(|entry| (*shard_id, entry)))
}

fn entries_by_key(final_state: &FinalState) -> BTreeMap<(ShardId, IdempotencyKey), &JournalEntry> {
    journal_entries(final_state).map(|(shard, entry)| ((shard, entry.key), entry)).collect()
}

fn no_lost_postings(history: &AppHistory, final_state: &FinalState) -> Vec<String> {
    let booked_entries = entries_by_key(final_state);
    let mut violations = Vec::new();
    for (&(shard, key), request) in &history.requests {
        let journal = &final_state.shards[&shard].journal;
        let lost = request.outcomes.iter().find(|outcome| match outcome {
            Outcome::Booked(Some(number)) => journal.get(number).is_none_or(|it| it.key != key),
            Outcome::Booked(None) => !booked_entries.contains_key(&(shard, key)),
            Outcome::Refused | Outcome::Unknown => false,
        });
        if let Some(outcome) = lost {
            violations.push(format!("lost: {key:?} of shard {} was {outcome:?}", shard.0));
        }
    }
    violations
}

/// Whether a probe has caused the posting. Its phone does not know the key.
fn is_top_up(shard: ShardId, entry: &JournalEntry) -> bool {
    let user = probing_user(SetId::of_shard(shard).expect("a ledger belongs to a set"));
    let debit = AccountKey::Issue(Currency::CNY);
    posting(entry) == Posting { debit, credit: AccountKey::Customer(user.account()), fen: 1 }
}

fn no_lost_top_ups(history: &AppHistory, final_state: &FinalState) -> Vec<String> {
    let mut violations = Vec::new();
    for (set, confirmed) in &history.top_ups {
        let shard = set.ledger_shard();
        let journal = final_state.shards[&shard].journal.values();
        let booked = journal.filter(|entry| is_top_up(shard, entry)).count();
        if booked < *confirmed {
            violations.push(format!("lost: set {set} has {booked} of {confirmed} top-ups"));
        }
    }
    violations
}

fn retries_get_the_first_result(history: &AppHistory, _: &FinalState) -> Vec<String> {
    let mut violations = Vec::new();
    for ((_, key), request) in &history.requests {
        let mut known = request.outcomes.iter().filter(|outcome| **outcome != Outcome::Unknown);
        if known.next().is_some_and(|first| known.any(|later| later != first)) {
            violations.push(format!("retry: {key:?} has got {:?}", request.outcomes));
        }
    }
    violations
}

fn no_duplicate_postings(_: &AppHistory, final_state: &FinalState) -> Vec<String> {
    let mut seen = BTreeSet::new();
    let duplicates =
        journal_entries(final_state).filter(|(shard, entry)| !seen.insert((*shard, entry.key)));
    duplicates
        .map(|(shard, entry)| format!("duplicated: {:?} is twice in shard {}", entry.key, shard.0))
        .collect()
}

fn no_unrequested_postings(history: &AppHistory, final_state: &FinalState) -> Vec<String> {
    let mut violations = Vec::new();
    for (shard, entry) in journal_entries(final_state) {
        let is_requested = match entry.key {
            _ if is_top_up(shard, entry) => true,
            // The servers request these, and the invariants of packets check them.
            IdempotencyKey::Credit(_) | IdempotencyKey::Refund(_) => true,
            // `cross_shard_payments_arrive_once` checks these.
            IdempotencyKey::IncomingShare(..)
            | IdempotencyKey::IncomingTransfer(..)
            | IdempotencyKey::Reversal(..)
            | IdempotencyKey::IncomingReversal(..) => true,
            key => history
                .requests
                .get(&(shard, key))
                .is_some_and(|request| request.posting == posting(entry)),
        };
        if !is_requested {
            violations.push(format!("unrequested: {entry:?} in shard {}", shard.0));
        }
    }
    violations
}

const fn posting(entry: &JournalEntry) -> Posting {
    Posting { debit: entry.debit, credit: entry.credit, fen: entry.money.amount.0 }
}

fn refused_requests_are_not_booked(history: &AppHistory, final_state: &FinalState) -> Vec<String> {
    let booked_entries = entries_by_key(final_state);
    let refused = history
        .requests
        .iter()
        .filter(|(_, request)| request.outcomes.iter().all(|it| *it == Outcome::Refused));
    let booked = refused.filter(|(key, _)| booked_entries.contains_key(key));
    booked
        .map(|((shard, key), request)| {
            format!(
                "refused: {key:?} is booked in shard {} despite {:?}",
                shard.0, request.outcomes
            )
        })
        .collect()
}

fn chains_are_atomic(history: &AppHistory, final_state: &FinalState) -> Vec<String> {
    let booked_entries = entries_by_key(final_state);
    let mut violations = Vec::new();
    for chain in &history.chains {
        let booked = chain.iter().filter(|key| booked_entries.contains_key(key)).count();
        if booked != 0 && booked != chain.len() {
            violations.push(format!("chain: {booked} of {chain:?} are booked"));
        }
    }
    violations
}

/// Double-entry bookkeeping: the balances of each shard sum to zero. The clearing accounts of all
/// shards together also sum to zero.
fn balances_sum_to_zero(_: &AppHistory, final_state: &FinalState) -> Vec<String> {
    let (mut violations, mut clearing_sum) = (Vec::new(), 0);
    for (shard_id, shard) in &final_state.shards {
        let sum: i64 = shard.accounts.values().map(|account| account.balance.0).sum();
        if sum != 0 {
            violations.push(format!("sum: the balances of shard {} add up to {sum}", shard_id.0));
        }
        let clearing =
            shard.accounts.iter().filter(|(key, _)| matches!(key, AccountKey::Clearing(..)));
        clearing_sum += clearing.map(|(_, account)| account.balance.0).sum::<i64>();
    }
    if clearing_sum != 0 {
        violations.push(format!("sum: {clearing_sum} fen are left in the clearing accounts"));
    }
    violations
}

fn balances_match_the_journal(_: &AppHistory, final_state: &FinalState) -> Vec<String> {
    let mut violations = Vec::new();
    for (shard_id, shard) in &final_state.shards {
        let mut sums: BTreeMap<AccountKey, i64> = BTreeMap::new();
        for entry in shard.journal.values() {
            *sums.entry(entry.debit).or_default() -= entry.money.amount.0;
            *sums.entry(entry.credit).or_default() += entry.money.amount.0;
        }
        for (key, sum) in sums {
            let balance = shard.accounts.get(&key).map(|account| account.balance.0);
            if balance != Some(sum) {
                violations.push(format!(
                    "balance: {key:?} of shard {} is {balance:?}, its postings sum to {sum}",
                    shard_id.0
                ));
            }
        }
    }
    violations
}

fn no_overdrafts(_: &AppHistory, final_state: &FinalState) -> Vec<String> {
    let mut violations = Vec::new();
    for (shard_id, shard) in &final_state.shards {
        let mut balances: BTreeMap<AccountKey, i64> = BTreeMap::new();
        for entry in shard.journal.values() {
            *balances.entry(entry.credit).or_default() += entry.money.amount.0;
            let balance = balances.entry(entry.debit).or_default();
            *balance -= entry.money.amount.0;
            let may_be_negative =
                matches!(entry.debit, AccountKey::Issue(_) | AccountKey::Clearing(..));
            if *balance < 0 && !may_be_negative {
                violations.push(format!(
                    "overdraft: {:?} of shard {} fell to {balance}",
                    entry.debit, shard_id.0
                ));
            }
        }
    }
    violations
}

/// For each payment, the amount that left one shard equals the amount that arrived in the other.
fn cross_shard_payments_arrive_once(_: &AppHistory, final_state: &FinalState) -> Vec<String> {
    let mut in_transit: BTreeMap<(ShardId, ShardId, PaymentId), i64> = BTreeMap::new();
    for (shard, entry) in journal_entries(final_state) {
        let (to_shard, from_shard) = (clearing_shard(entry.credit), clearing_shard(entry.debit));
        let (payment, sign) = match (entry.key, to_shard, from_shard) {
            (IdempotencyKey::Credit(share), Some(to), _) => {
                ((shard, to, PaymentId::Share(share)), 1)
            }
            (IdempotencyKey::Client(id), Some(to), _) => ((shard, to, PaymentId::Transfer(id)), 1),
            (IdempotencyKey::Reversal(_, id), Some(to), _) => {
                ((shard, to, PaymentId::Reversal(id)), 1)
            }
            (IdempotencyKey::IncomingShare(from, share), ..) => {
                ((from, shard, PaymentId::Share(share)), -1)
            }
            (IdempotencyKey::IncomingTransfer(from, id), ..) => {
                ((from, shard, PaymentId::Transfer(id)), -1)
            }
            (IdempotencyKey::IncomingReversal(from, id), ..) => {
                ((from, shard, PaymentId::Reversal(id)), -1)
            }
            _ => continue,
        };
        *in_transit.entry(payment).or_default() += sign * entry.money.amount.0;
    }
    let unbalanced = in_transit.into_iter().filter(|(_, fen)| *fen != 0);
    unbalanced
        .map(|((from, to, payment_id), fen)| {
            format!(
                "cross-shard: {fen} fen of {payment_id:?} are in transit from {} to {}",
                from.0, to.0
            )
        })
        .collect()
}

/// The other shard, if `key` is a clearing account.
const fn clearing_shard(key: AccountKey) -> Option<ShardId> {
    if let AccountKey::Clearing(shard, Currency::CNY) = key { Some(shard) } else { None }
}

fn paid_packets_exist(_: &AppHistory, final_state: &FinalState) -> Vec<String> {
    let orders =
        journal_entries(final_state).filter_map(|(_, entry)| match (entry.key, entry.credit) {
            (IdempotencyKey::Order(_), AccountKey::Escrow(packet)) => {
                Some((packet, entry.money.amount.0))
            }
            _ => None,
        });
    let paid: BTreeMap<PacketId, i64> = orders.collect();
    let mut violations = Vec::new();
    for (packet, total) in &paid {
        let created = final_state.packets.get(packet).map(|view| view.packet.terms.total.0);
        if created != Some(*total) {
            violations.push(format!(
                "order: {packet:?} was paid with {total}, but created with {created:?}"
            ));
        }
    }
    let unpaid = final_state.packets.keys().filter(|packet| !paid.contains_key(packet));
    violations.extend(unpaid.map(|packet| format!("order: {packet:?} exists, but is not paid")));
    violations
}

/// The claimed shares and the refund of a packet add up to its total, and no user has two shares.
fn packets_add_up(history: &AppHistory, final_state: &FinalState) -> Vec<String> {
    let mut violations = Vec::new();
    for (id, view) in &final_state.packets {
        let Some(purchase) = history.purchases.get(id) else { continue };
        let claimed: i64 = view.shares.iter().map(|share| share.fen.0).sum();
        let refund = view.progress.refund.0;
        if claimed + refund != purchase.total_fen {
            violations.push(format!(
                "packet: {id:?} has {} fen, but {claimed} are claimed and {refund} refunded",
                purchase.total_fen
            ));
        }
        let users: BTreeSet<_> = view.claimants().collect();
        if users.len() != view.shares.len() {
            violations.push(format!("packet: a user has two shares of {id:?}"));
        }
        if view.shares.len() > usize::from(purchase.shares)
            || view.shares.iter().any(|share| share.fen.0 < 1)
        {
            violations.push(format!("packet: {id:?} has too many shares, or an empty one"));
        }
    }
    violations
}

/// Each share in a reply to an open is stored as a claim of that user, with that amount.
fn opens_match_the_claims(history: &AppHistory, final_state: &FinalState) -> Vec<String> {
    let mut violations = Vec::new();
    for ((packet, user), credits) in &history.opened {
        let claim = |number: u32| {
            let position = (number as usize).checked_sub(1)?;
            final_state.packets.get(packet)?.shares.get(position)
        };
        for credit in credits {
            if claim(credit.share)
                .is_none_or(|share| share.user != *user || share.fen.0 != credit.fen)
            {
                violations
                    .push(format!("open: {user:?} got {credit:?}, but there is no such claim"));
            }
        }
    }
    violations
}

/// Each claimed share of a packet, with the posting that credits it in the packet's set.
fn credits_of(view: &PacketView) -> impl Iterator<Item = (ShareId, Posting)> {
    let packet = view.id;
    (1_u32..).zip(&view.shares).map(move |(share, row)| {
        let credit = match row.user.set() {
            home if home == packet.set() => AccountKey::Customer(row.user.account()),
            home => AccountKey::Clearing(home.ledger_shard(), Currency::CNY),
        };
        let posting = Posting { debit: AccountKey::Escrow(packet), credit, fen: row.fen.0 };
        (ShareId { packet, share }, posting)
    })
}

fn shares_are_credited_once(_: &AppHistory, final_state: &FinalState) -> Vec<String> {
    let credits = journal_entries(final_state).filter_map(|(shard, entry)| match entry.key {
        IdempotencyKey::Credit(share) => Some(((shard, share), posting(entry))),
        _ => None,
    });
    let mut credits: BTreeMap<(ShardId, ShareId), Posting> = credits.collect();
    let mut violations = Vec::new();
    for view in final_state.packets.values() {
        let shard = shard_of(view.packet.terms.payer);
        for (share, due) in credits_of(view) {
            let credit = credits.remove(&(shard, share));
            if credit != Some(due) {
                violations.push(format!("credit: {share:?} needs {due:?}, and has {credit:?}"));
            }
        }
    }
    violations.extend(
        credits
            .into_keys()
            .map(|(_, share)| format!("credit: {share:?} is credited, but not claimed")),
    );
    violations
}

fn remainders_are_refunded_once(_: &AppHistory, final_state: &FinalState) -> Vec<String> {
    let refunds = journal_entries(final_state).filter_map(|(_, entry)| match entry.key {
        IdempotencyKey::Refund(packet) => Some((packet, entry.money.amount.0)),
        _ => None,
    });
    let mut refunds: BTreeMap<PacketId, i64> = refunds.collect();
    let mut violations = Vec::new();
    for view in final_state.packets.values() {
        let (owed, refund) = (view.progress.refund.0, refunds.remove(&view.id).unwrap_or(0));
        if owed != refund {
            violations
                .push(format!("refund: {:?} owes {owed}, but {refund} were refunded", view.id));
        }
    }
    violations
        .extend(refunds.into_keys().map(|packet| format!("refund: {packet:?} does not exist")));
    for (shard_id, shard) in &final_state.shards {
        let escrows = shard
            .accounts
            .iter()
            .filter(|(key, row)| matches!(key, AccountKey::Escrow(_)) && row.balance.0 != 0);
        violations.extend(escrows.map(|(key, row)| {
            format!("refund: {key:?} of shard {} still holds {}", shard_id.0, row.balance)
        }));
    }
    violations
}

/// Shortens the violations of one invariant to a few examples and a count.
fn summarize(mut violations: Vec<String>) -> Vec<String> {
    let omitted = violations.len().saturating_sub(MAX_LISTED_VIOLATIONS);
    violations.truncate(MAX_LISTED_VIOLATIONS);
    violations.extend((omitted > 0).then(|| format!("and {omitted} more")));
    violations
}
