//! Reads the state at the end of a run of the app simulation: the journals and balances of each
//! ledger shard, and the red packets. They are read from the disks of the leaders. `invariants`
//! checks the result.

use std::collections::BTreeMap;

use futures::future::try_join_all;
use redpacket_ledger::{
    Account, AccountKey, JournalEntry, JournalNumber, LedgerMachine, LedgerView,
};
use redpacket_packets::read::{self, PacketView};
use redpacket_packets::{PacketId, SetId};
use tercet_machine::{LoadError, Machine as _, RowSource, ShardId};
use tercet_proto::admin::v1::{OutboxStatusRequest, QueuesRequest};
use tonic::Status;

use super::notices::Home;
use super::run::Run;
use crate::harness::admin::ClusterStatus;
use crate::harness::seeds::Counts;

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

impl FinalState {
    /// Counts the postings as confirmed, and the packets and their claims as delivered.
    pub(crate) fn counts(&self) -> Counts {
        Counts {
            confirmed: self.shards.values().map(|shard| shard.journal.len() as u64).sum(),
            delivered: self.packets.values().map(|view| 1 + view.shares.len() as u64).sum(),
            ..Counts::default()
        }
    }
}

/// The rows of each shard at its leader.
struct Leaders<'a> {
    run: &'a Run,
    status: ClusterStatus,
}

impl<'a> Leaders<'a> {
    async fn find(run: &'a Run) -> Self {
        Self { run, status: run.app.status().await }
    }

    fn read<T>(
        &self,
        shard: ShardId,
        read: impl FnOnce(&dyn RowSource) -> Result<T, LoadError>,
    ) -> Result<T, String> {
        let leader = self.status.leader(shard.0).map(|(node, _)| self.run.app.node(node));
        let rows = leader.and_then(|node| node.disk.rows(shard));
        let rows = rows.ok_or_else(|| format!("progress: shard {} has no leader", shard.0))?;
        read(&*rows).map_err(|error| format!("rows: shard {}: {error}", shard.0))
    }
}

/// Whether any record waits in an outbox.
async fn has_outbox_records(run: &Run) -> Result<bool, Status> {
    let calls = run.app.members().into_iter().map(|it| run.app.call(it, &OutboxStatusRequest {}));
    let mut backlogs = try_join_all(calls).await?.into_iter().flat_map(|reply| reply.pairs);
    Ok(backlogs.any(|backlog| backlog.waiting > 0))
}

async fn has_messages(run: &Run) -> Result<bool, Status> {
    let calls = run.queue.members().into_iter().map(|it| run.queue.call(it, &QueuesRequest {}));
    let mut queues = try_join_all(calls).await?.into_iter().flat_map(|reply| reply.queues);
    Ok(queues.any(|queue| queue.visible + queue.leased + queue.delayed > 0))
}

/// Fails while work is left: a hold, a record in an outbox, a message, a packet that can be opened,
/// a credit or a refund.
pub(crate) async fn check_idle(run: &Run) -> Result<(), String> {
    // Work moves from the ledgers through the queues to the packets, so it cannot pass these
    // checks.
    if has_outbox_records(run).await.unwrap_or(true) {
        return Err("an outbox has records".to_owned());
    }
    if has_messages(run).await.unwrap_or(true) {
        return Err("a queue has messages".to_owned());
    }
    let leaders = Leaders::find(run).await;
    for set in run.plan.sets() {
        let holds = leaders.read(set.ledger_shard(), LedgerMachine::load)?.counts().holds;
        let counts = leaders.read(set.packet_shard(), read::counts)?;
        if holds + counts.live + counts.uncredited > 0 || counts.fen.refunding.0 > 0 {
            return Err(format!("set {set} has {holds} holds, and {counts:?}"));
        }
    }
    // The last credits may have caused notices.
    if has_outbox_records(run).await.unwrap_or(true) {
        Err("notices wait".to_owned())
    } else {
        Ok(())
    }
}

/// Reads all shards and packets. Call it once [`check_idle`] has passed.
pub(crate) async fn read_all(run: &Run) -> Result<FinalState, String> {
    let leaders = Leaders::find(run).await;
    let mut state = FinalState::default();
    for set in run.plan.sets() {
        let (shard, discrepancies) =
            leaders.read(set.ledger_shard(), |rows| read_shard(&LedgerView::over(rows)))?;
        state.shards.insert(set.ledger_shard(), shard);
        let report = leaders.read(set.packet_shard(), |rows| {
            redpacket_packets::audit(rows, &mut |view| {
                state.packets.insert(view.id, view.clone());
                Ok(())
            })
        })?;
        let violations = report.violations.iter().map(|violation| format!("{violation:?}"));
        let findings = discrepancies.into_iter().chain(violations);
        state.audit_findings.extend(findings.map(|finding| format!("set {set}: {finding}")));
    }
    for set in run.plan.sets() {
        let home =
            leaders.read(set.packet_shard(), |rows| Home::read(rows, set, &state.packets))?;
        state.homes.insert(set, home);
    }
    Ok(state)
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
