//! Invariant 1 between sets: two sets agree on the payments between them. Each counts them in a
//! clearing account for the other, so the comparison reads one row for each currency.
//!
//! Payments continue meanwhile. So this set is read before and after the other one, and the other's
//! counts must lie in between. The amounts are compared when no payment is in transit.

use std::collections::{BTreeMap, BTreeSet};

use futures::StreamExt as _;
use redpacket_ledger::{AccountBody, AccountKey, Currency, LedgerView};
use redpacket_packets::SetId;
use tercet_machine::{LoadError, ShardId};

use super::Report;
use crate::failure::Failure;
use crate::limits::{CLEARING_READ_ATTEMPTS, MAX_SETS_IN_FLIGHT};
use crate::sets::{LedgerShard, SetCall, SetShards};

/// A clearing account.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, bilrost::Message)]
pub(crate) struct ClearingAccount {
    #[bilrost(1)]
    pub(crate) sent: u64,
    #[bilrost(2)]
    pub(crate) received: u64,
    /// What the set owes to the other one.
    #[bilrost(3)]
    pub(crate) balance_fen: i64,
}

/// What one set has booked with another.
#[derive(Clone, Debug, Default, PartialEq, Eq, bilrost::Message)]
pub(crate) struct Clearing {
    #[bilrost(1)]
    pub(crate) accounts: BTreeMap<Currency, ClearingAccount>,
    /// The payments in the outbox.
    #[bilrost(2)]
    in_outbox: u64,
}

impl Clearing {
    /// The account of a currency. It is empty if there was no payment.
    pub(crate) fn account(&self, currency: Currency) -> ClearingAccount {
        self.accounts.get(&currency).copied().unwrap_or_default()
    }

    /// How many payments have left the outbox of this set, and are not booked in `other`.
    pub(crate) fn lost_in(&self, other: &Self) -> u64 {
        let sent: u64 = self.accounts.values().map(|account| account.sent).sum();
        let received: u64 = other.accounts.values().map(|account| account.received).sum();
        sent.saturating_sub(self.in_outbox).saturating_sub(received)
    }
}

/// Reads the clearing accounts for the shard `peer`.
#[derive(bilrost::Message)]
pub(crate) struct GetClearing {
    #[bilrost(1)]
    pub(crate) peer: ShardId,
}

impl SetCall for GetClearing {
    type Service = SetShards;
    type Reply = Clearing;

    async fn run(self, shards: &SetShards) -> Result<Clearing, Failure> {
        read(shards, self.peer).await
    }
}

/// Reads the accounts and the outbox as they were at one moment.
async fn read(shards: &SetShards, peer: ShardId) -> Result<Clearing, Failure> {
    let ledger = &shards.ledger;
    ledger.catch_up().await?;

    for _ in 0..CLEARING_READ_ATTEMPTS {
        let before = outbox_of(ledger, peer);
        let accounts = read_accounts(ledger, peer)?;
        let after = outbox_of(ledger, peer);
        // An empty outbox has no position that would reveal a payment that was sent and delivered
        // in between, so then the accounts are read twice.
        if before == after && (after.is_some() || accounts == read_accounts(ledger, peer)?) {
            return Ok(Clearing { accounts, in_outbox: after.map_or(0, |(_, waiting)| waiting) });
        }
        tokio::task::yield_now().await;
    }
    Err(Failure::NotApplied("the clearing accounts change too fast to be read".to_owned()))
}

/// The number of the first record for `peer`, and how many wait.
fn outbox_of(ledger: &LedgerShard, peer: ShardId) -> Option<(u64, u64)> {
    ledger.outbox_stream_to(peer).map(|stream| (stream.first, stream.waiting))
}

fn read_accounts(
    ledger: &LedgerShard,
    peer: ShardId,
) -> Result<BTreeMap<Currency, ClearingAccount>, Failure> {
    ledger.read_local(|state| {
        let mut accounts = BTreeMap::new();
        for (currency, _) in state.machine.sums() {
            if let Some(row) =
                LedgerView::over(state.rows).account(AccountKey::Clearing(peer, currency))?
                && let AccountBody::Clearing { sent, received } = row.body
            {
                let balance_fen = row.balance.0;
                accounts.insert(currency, ClearingAccount { sent, received, balance_fen });
            }
        }
        Ok::<_, LoadError>(accounts)
    })
}

/// Compares this set with each other one. A set that does not answer is noted, and is no violation.
pub(super) async fn compare(shards: &SetShards, report: &mut Report) {
    let peers = shards.sets.ids().filter(|peer| *peer != shards.id);
    let mut results = futures::stream::iter(peers)
        .map(|peer| async move { (peer, compare_with(shards, peer).await) })
        .buffered(MAX_SETS_IN_FLIGHT);

    while let Some((peer, result)) = results.next().await {
        match result {
            Ok(differences) => {
                for what in differences {
                    report.add_violation(1, format!("set {peer} {what}"));
                }
            }
            Err(failure) => {
                report.uncompared.insert(peer);
                report.add_note(1, format!("not compared with set {peer}: {failure}"));
            }
        }
    }
}

/// Describes how the set `peer` differs from this one.
async fn compare_with(shards: &SetShards, peer: SetId) -> Result<Vec<String>, Failure> {
    let before = read(shards, peer.ledger_shard()).await?;
    // If only the other set has payments, its audit finds them.
    if before.accounts.is_empty() {
        return Ok(Vec::new());
    }

    let other = shards.sets.call(peer, GetClearing { peer: shards.id.ledger_shard() }).await?;
    let after = read(shards, peer.ledger_shard()).await?;
    Ok(differences(&before, &other, &after))
}

/// How `other` differs from this set, which was read `before` and `after` it.
fn differences(before: &Clearing, other: &Clearing, after: &Clearing) -> Vec<String> {
    let mut differences = Vec::new();
    let lost = before.lost_in(other);
    if lost > 0 {
        differences.push(format!("lacks {lost} payments that have left the outbox"));
    }

    let currencies: BTreeSet<_> = after.accounts.keys().chain(other.accounts.keys()).collect();
    for currency in currencies {
        let before = before.account(*currency);
        let other = other.account(*currency);
        let after = after.account(*currency);

        if other.received > after.sent {
            differences
                .push(format!("has received {} payments, of {} sent", other.received, after.sent));
        }
        if before.received > other.sent {
            differences.push(format!(
                "has sent {} payments, of which {} arrived",
                other.sent, before.received
            ));
        }

        let is_at_rest = (before.sent, before.received) == (other.received, other.sent);
        let own = before.balance_fen;
        let owed = other.balance_fen;
        if is_at_rest && i128::from(own) + i128::from(owed) != 0 {
            differences.push(format!(
                "owes {owed} fen by its own books, and {} by these",
                -i128::from(own)
            ));
        }
    }
    differences
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn payments_in_transit_are_no_difference_and_lost_or_invented_ones_are() {
        let clearing = |(sent, received, balance_fen, in_outbox)| Clearing {
            accounts: [(Currency::CNY, ClearingAccount { sent, received, balance_fen })].into(),
            in_outbox,
        };
        // This set before, the other one, this set after, and the difference.
        let table = [
            ((5, 2, 30, 0), (2, 5, -30, 0), (5, 2, 30, 0), ""),
            ((5, 2, 30, 2), (3, 3, 7, 1), (5, 2, 30, 2), ""),
            ((5, 2, 30, 0), (2, 6, -40, 0), (6, 2, 40, 0), ""),
            ((5, 2, 30, 1), (2, 3, -10, 0), (5, 2, 30, 1), "lacks 1 payments"),
            ((5, 2, 30, 0), (2, 6, -40, 0), (5, 2, 30, 0), "has received 6"),
            ((5, 2, 30, 0), (1, 5, -35, 0), (5, 2, 30, 0), "has sent 1"),
            ((5, 2, 30, 0), (2, 5, -31, 0), (5, 2, 30, 0), "owes -31 fen"),
        ];
        for (before, other, after, expected) in table {
            let found = differences(&clearing(before), &clearing(other), &clearing(after));
            assert_eq!(found.len(), usize::from(!expected.is_empty()), "{other:?}: {found:?}");
            assert!(found.concat().starts_with(expected), "{found:?}");
        }
    }
}
