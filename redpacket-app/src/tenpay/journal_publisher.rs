//! Publishes the journal of a ledger shard to a topic, for other systems. Only the shard's leader
//! publishes. A *posting* is one entry of the journal.
//!
//! ```text
//!  postings after the published position ──> topic ──> store the new position in the shard
//! ```
//!
//! The position is stored in the shard, so the next leader continues there. Each posting is
//! published at least once, in order; subscribers recognize a duplicate by its journal number.
//! Without subscribers the position does not advance, so the first subscriber gets the whole
//! journal.

use std::sync::Arc;

use bytes::Bytes;
use redpacket_ledger::{Command, JournalNumber, JournalPage, LedgerView};
use tercet_machine::LoadError;
use tercet_replica::Urgency;
use tokio::sync::watch;

use crate::failure::Failure;
use crate::limits::{
    COMMAND_TIMEOUT, JOURNAL_MESSAGE_POSTINGS, JOURNAL_RETRY_AFTER, MAX_JOURNAL_MESSAGES,
};
use crate::queues::Queues;
use crate::sets::LedgerShard;

/// Encodes a page of postings as a message. The second argument is the number of the last posting
/// in the whole journal.
pub(crate) type JournalEncoder = fn(&JournalPage, JournalNumber) -> Bytes;

/// Publishes the journal of one shard.
#[derive(Clone)]
pub(crate) struct JournalPublisher {
    pub(crate) shard: Arc<LedgerShard>,
    pub(crate) queues: Queues,
    pub(crate) topic: String,
    pub(crate) encode: JournalEncoder,
}

impl JournalPublisher {
    /// Publishes while this node leads the shard, until `stop`.
    pub(crate) async fn run(self, mut stop: watch::Receiver<bool>) {
        let mut applied = self.shard.raft.applied_index();
        let mut has_failed = false;
        let mut has_topic = false;

        loop {
            tokio::select! {
                // After a failure, wait for the full retry delay even if new postings arrive.
                () = self.shard.wait_for_outbox(&mut applied), if !has_failed => {}
                () = tokio::time::sleep(JOURNAL_RETRY_AFTER), if has_failed => {}
                _ = stop.wait_for(|stopped| *stopped) => return,
            }

            has_failed = false;
            while self.shard.raft.is_active_leader() && !*stop.borrow() {
                if !has_topic {
                    has_topic = self.queues.create_topic(&self.topic).await.is_ok();
                }
                match self.publish_next().await {
                    Ok(true) => {}
                    Ok(false) => break,
                    Err(reason) => {
                        let shard = self.shard.raft.id().0;
                        tracing::debug!(shard, %reason, "cannot publish the journal; retrying");
                        has_failed = true;
                        has_topic = false;
                        break;
                    }
                }
            }
        }
    }

    /// Publishes the next messages. Returns false if there are none.
    async fn publish_next(&self) -> Result<bool, Failure> {
        let (pages, journal_end) = self.shard.read_local(|state| {
            let (journal_end, _) = state.machine.journal_end();
            let view = LedgerView::over(state.rows);
            let pages = next_pages(&view, state.machine.published(), journal_end)?;
            Ok::<_, LoadError>((pages, journal_end))
        })?;
        let Some((page_end, _)) = pages.last().and_then(|page| page.entries.last()) else {
            return Ok(false);
        };

        let bodies = pages.iter().map(|page| (self.encode)(page, journal_end)).collect();
        let key = routing_key(self.shard.raft.id().0);
        self.queues.publish(&self.topic, &key, bodies).await?;

        // Once the publisher has caught up, storing the position is not urgent, so it can share a
        // log entry with a later command.
        let urgency = if *page_end == journal_end { Urgency::Background } else { Urgency::Awaited };
        let command = Command::Published(*page_end);
        self.shard.propose_with(urgency, &command, COMMAND_TIMEOUT).await?;
        Ok(true)
    }
}

/// The key by which subscriptions select a shard's journal.
fn routing_key(shard: u32) -> String {
    format!("journal.{shard}")
}

/// Reads the postings after `published`, one page for each message. `journal_end` is the number of
/// the last posting in the journal.
fn next_pages(
    view: &LedgerView<'_>,
    published: JournalNumber,
    journal_end: JournalNumber,
) -> Result<Vec<JournalPage>, LoadError> {
    let mut pages = Vec::new();
    let mut position = published;
    while position < journal_end && pages.len() < MAX_JOURNAL_MESSAGES {
        let page = view.journal(position.next(), JOURNAL_MESSAGE_POSTINGS)?;
        let Some((page_end, _)) = page.entries.last() else { break };
        position = *page_end;
        pages.push(page);
    }
    Ok(pages)
}
