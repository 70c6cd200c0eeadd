//! Reads a shard's journal as a stream: existing postings first, then new ones. A *posting* is one
//! entry of the ledger's journal.
//!
//! Postings are numbered without gaps, so a reader that stores the last number can continue on any
//! node and misses nothing.

use std::sync::Arc;

use redpacket_ledger::{
    JournalNumber, JournalPage, LedgerView, StatementOrder, StatementPage, StatementQuery,
};
use tokio::sync::watch;

use crate::failure::Failure;
use crate::limits::MAX_WATCH_LINES;
use crate::sets::LedgerShard;

/// A position in a shard's journal.
pub(crate) struct JournalCursor {
    shard: Arc<LedgerShard>,
    /// Changes whenever this node applies a log entry.
    applied: watch::Receiver<u64>,
    /// The first posting that has not been returned yet.
    next: JournalNumber,
}

impl JournalCursor {
    /// Begins with the posting `from`.
    pub(crate) fn new(shard: Arc<LedgerShard>, from: JournalNumber) -> Self {
        let applied = shard.raft.applied_index();
        Self { shard, applied, next: from.max(JournalNumber(1)) }
    }

    /// Waits for the next postings. Returns up to `limit` of them, together with the number of the
    /// journal's last posting. Errors: `NotApplied`.
    pub(crate) async fn read(
        &mut self,
        limit: usize,
    ) -> Result<(JournalPage, JournalNumber), Failure> {
        self.wait_for_posting().await?;

        let next = self.next;
        let (page, journal_end) = self.shard.read_local(|state| {
            let page = LedgerView::over(state.rows).journal(next, limit);
            page.map(|page| (page, state.machine.journal_end().0))
        })?;

        if let Some((number, _)) = page.entries.last() {
            self.next = number.next();
        }
        Ok((page, journal_end))
    }

    /// Waits until there is a next posting.
    async fn wait_for_posting(&mut self) -> Result<(), Failure> {
        loop {
            self.applied.mark_unchanged();
            if self.shard.read_machine(|state| state.machine.journal_end().0)? >= self.next {
                return Ok(());
            }

            tokio::select! {
                Ok(()) = self.applied.changed() => {}
                () = self.shard.raft.wait_closed() => {
                    return Err(Failure::NotApplied("the shard has left this node".to_owned()));
                }
            }
        }
    }
}

/// Waits until the journal has advanced, and returns the new lines of an account's statement. The
/// page is empty if the new postings concern other accounts only.
pub(crate) async fn next_statement_lines(
    shard: &LedgerShard,
    account: redpacket_ledger::AccountId,
    cursor: &mut JournalCursor,
) -> Result<StatementPage, Failure> {
    cursor.wait_for_posting().await?;

    let query = StatementQuery {
        order: StatementOrder::OldestFirst,
        cursor: Some(cursor.next),
        limit: MAX_WATCH_LINES,
        ..StatementQuery::default()
    };
    let (page, journal_end) = shard.read_local(|state| {
        let page = LedgerView::over(state.rows).statement(account, &query);
        page.map(|page| (page, state.machine.journal_end().0))
    })?;

    cursor.next = page.next.unwrap_or_else(|| journal_end.next());
    Ok(page)
}
