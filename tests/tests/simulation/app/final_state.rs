//! Reads the state at the end of a run of the app simulation: the journals and balances of each
//! ledger shard, and the red packets. All reads are linearizable. `invariants` checks the result.

use std::collections::BTreeMap;
use std::time::Duration;

use redpacket_ledger::{Account, AccountKey, JournalEntry, JournalNumber, LedgerView};
use redpacket_packets::read::PacketView;
use redpacket_packets::{PacketId, SetId};
use tercet_machine::{LoadError, Machine, RowSource, ShardId};
use tercet_replica::View;

use super::environment::Environment;
use super::harness::ClusterHarness;
use super::notices::Home;

const READ_TIMEOUT: Duration = Duration::from_secs(1);
const JOURNAL_PAGE_ENTRIES: usize = 1_000;

#[derive(Clone, Debug, Default)]
pub(crate) struct ShardState {
    pub(crate) journal: BTreeMap<JournalNumber, JournalEntry>,
    pub(crate) accounts: BTreeMap<AccountKey, Account>,
}

#[derive(Clone, Debug, Default)]
pub(crate) struct FinalState {
    pub(crate) shards: BTreeMap<ShardId, ShardState>,
    pub(crate) packets: BTreeMap<PacketId, PacketView>,
    pub(crate) homes: BTreeMap<SetId, Home>,
    /// Findings of the app's own audits.
    pub(crate) audit_findings: Vec<String>,
}

/// Makes a linearizable read. Returns `None` if there is no leader or the read fails.
pub(crate) async fn read_from_leader<M: Machine, T>(
    harness: &ClusterHarness<M>,
    read: impl Fn(&View<'_, M>) -> T,
) -> Option<T> {
    let leader = harness.cluster.leader()?;
    tokio::time::timeout(READ_TIMEOUT, harness.cluster.read(leader, read)).await.ok()?.ok()
}

/// Whether all work is done. No money is reserved by a hold, no record waits in a shard's outbox,
/// no packet can still be opened, no credit or refund is pending, and the queues are empty.
pub(crate) async fn is_idle(env: &Environment) -> bool {
    // Work moves from the ledgers through the queues to the packets, so it cannot pass these checks.
    for set in &env.sets {
        let holds = read_from_leader(&set.ledger, |view| view.machine.shard().counts().holds).await;
        if holds != Some(0) || !is_outbox_empty(&set.ledger) {
            return false;
        }
    }
    if !env.queues.are_empty().await {
        return false;
    }
    let has_no_work = |counts: redpacket_packets::PacketCounts| {
        counts.live == 0 && counts.uncredited == 0 && counts.fen.refunding.0 == 0
    };
    for set in &env.sets {
        let counts = read_from_leader(&set.packets, |view| *view.machine.shard().counts()).await;
        if !counts.is_some_and(has_no_work) || !is_outbox_empty(&set.packets) {
            return false;
        }
    }
    true
}

fn is_outbox_empty<M: Machine>(harness: &ClusterHarness<M>) -> bool {
    let leader = harness.cluster.leader().and_then(|leader| harness.cluster.shard(leader));
    leader.is_some_and(|leader| leader.outbox_status().is_empty())
}

/// Reads all shards and packets. Call it once [`is_idle`] holds.
pub(crate) async fn read_all(env: &Environment) -> Result<FinalState, String> {
    let mut final_state = FinalState::default();
    for shard_id in env.ledger_shards() {
        let result =
            read_from_leader(env.ledger(shard_id), |view| read_shard(&LedgerView::over(view.rows)))
                .await;
        let result = result.ok_or("progress: a shard cannot be read after healing")?;
        let (shard, discrepancies) = result.map_err(|error| error.to_string())?;
        final_state.audit_findings.extend(
            discrepancies.into_iter().map(|finding| format!("shard {}: {finding}", shard_id.0)),
        );
        final_state.shards.insert(shard_id, shard);
    }
    for set in &env.sets {
        let (report, views) = read_packets(env, set.id, |rows| {
            let mut views = Vec::new();
            let report = redpacket_packets::audit(rows, &mut |view| {
                views.push((view.id, view.clone()));
                Ok(())
            })?;
            Ok((report, views))
        })
        .await?;
        let findings =
            report.violations.iter().map(|it| format!("packets of set {}: {it:?}", set.id));
        final_state.audit_findings.extend(findings);
        final_state.packets.extend(views);
    }
    for set in &env.sets {
        let home = read_packets(env, set.id, |rows| Home::read(rows, set.id, &final_state.packets))
            .await?;
        final_state.homes.insert(set.id, home);
    }
    Ok(final_state)
}

async fn read_packets<T>(
    env: &Environment,
    set: SetId,
    read: impl Fn(&dyn RowSource) -> Result<T, LoadError>,
) -> Result<T, String> {
    let result = read_from_leader(env.packets(set), |view| read(view.rows)).await;
    let result = result.ok_or("progress: the packets cannot be read after healing")?;
    result.map_err(|error| error.to_string())
}

/// Returns the state of a shard, and the discrepancies that the ledger's own audit finds in it.
fn read_shard(view: &LedgerView<'_>) -> Result<(ShardState, Vec<String>), LoadError> {
    let mut shard = ShardState::default();
    let mut next_number = JournalNumber(1);
    loop {
        let page = view.journal(next_number, JOURNAL_PAGE_ENTRIES)?;
        let Some((last, _)) = page.entries.last() else { break };
        next_number = last.next();
        shard.journal.extend(page.entries);
    }
    let journal_accounts = shard.journal.values().flat_map(|entry| [entry.debit, entry.credit]);
    for key in journal_accounts {
        if !shard.accounts.contains_key(&key)
            && let Some(account) = view.account(key)?
        {
            shard.accounts.insert(key, account);
        }
    }
    let discrepancies = view.audit()?.discrepancies;
    Ok((shard, discrepancies.iter().map(ToString::to_string).collect()))
}
