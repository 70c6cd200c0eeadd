//! Unlocks the sets that are read-only because they continue from an old copy.
//!
//! ```text
//!  compare the payments with each other set ─> compare the set's ledger with its packets
//!  ─> audit ─> unlock the set if nothing differs
//! ```
//!
//! An operator decides whether the differences are only listed, or booked. Every step can be
//! repeated, and the next unlock finds what an interrupted one has left.

pub(crate) mod packets;
pub(crate) mod payments;

use std::sync::Arc;

use redpacket_packets::SetId;
use tercet_replica::RaftNode;

use self::packets::VoidPacket;
use crate::audit::Report;
use crate::audit::cluster::{JobProgress, audit_set};
use crate::failure::Failure;
use crate::limits::{MAX_LISTED_DIFFERENCES, MAX_UNLOCK_AUDITS};
use crate::sets::{GetReadOnly, ReadOnly, Sets};

/// Something that a recovered set has lost.
#[derive(Clone, Debug)]
pub(crate) struct Difference {
    pub(crate) set: SetId,
    /// What differs, and how it is booked.
    pub(crate) text: String,
}

/// The result of an unlock.
#[derive(Clone, Debug, Default)]
pub(crate) struct Unlocking {
    /// The sum of the last audits of the recovered sets.
    pub(crate) report: Report,
    /// The first differences.
    pub(crate) differences: Vec<Difference>,
    pub(crate) difference_count: u64,
    pub(crate) unlocked: Vec<SetId>,
    pub(crate) read_only: Vec<SetId>,
}

/// One unlock of all recovered sets.
pub(crate) struct Unlock {
    pub(crate) sets: Arc<Sets>,
    pub(crate) replica: Arc<RaftNode>,
    /// Whether the differences are booked.
    pub(crate) books: bool,
    pub(crate) progress: JobProgress,
}

impl Unlock {
    /// Errors: a set does not answer. Then the others cannot be compared with it.
    pub(crate) async fn run(self) -> Result<Unlocking, Failure> {
        let ids = self.sets.current_ids().await?;
        let mut recovered = Vec::new();
        for &set in &ids {
            let ReadOnly { shards } =
                self.sets.call(set, GetReadOnly {}).await.map_err(|failure| {
                    Failure::NotApplied(format!(
                        "all sets must answer, and set {set} does not: {failure}"
                    ))
                })?;
            recovered.extend((!shards.is_empty()).then_some((set, shards)));
        }
        let mut result = Unlocking { report: Report::new(), ..Unlocking::default() };
        // The payments of all sets come first: an audit compares its set with the other recovered ones.
        let mut unbooked = Vec::new();
        for &(set, _) in &recovered {
            for &peer in ids.iter().filter(|peer| **peer != set) {
                self.progress.send_replace(format!("set {set}: comparing it with set {peer}"));
                let texts = payments::reconcile(&self.sets, set, peer, self.books).await?;
                unbooked.extend((!self.books && !texts.is_empty()).then_some(set));
                for text in texts {
                    result.add(set, text);
                }
            }
        }
        for (set, shards) in recovered {
            let mut report = self.audit(set, &mut result).await?;
            for &peer in ids.iter().filter(|peer| **peer != set) {
                for text in payments::compare_amounts(&self.sets, set, peer).await? {
                    report.add_violation(1, text);
                }
            }

            if report.is_ok() && report.uncompared.is_empty() && !unbooked.contains(&set) {
                // The packet shard is first. If this is interrupted, it queues its unpaid claims,
                // so the next audit does not report them as late.
                for shard in shards {
                    self.replica.unlock(shard).await?;
                }
                tracing::info!(set = set.0, "the recovered set is writable again");
                result.unlocked.push(set);
            } else {
                result.read_only.push(set);
            }
            result.report.add_set(set, report);
        }
        Ok(result)
    }

    /// Audits a set. If differences are booked, it voids the packets that differ and audits again.
    async fn audit(&self, set: SetId, result: &mut Unlocking) -> Result<Report, Failure> {
        let mut report = audit_set(&self.sets, set, false, &self.progress).await?;
        for _ in 1..MAX_UNLOCK_AUDITS {
            let differing = report.differing_packets.iter().copied().map(Some);
            let packets: Vec<_> =
                differing.chain(report.is_journal_short.then_some(None)).collect();
            for &packet in &packets {
                let voided = self.sets.call(set, VoidPacket { packet, books: self.books }).await?;
                result.add(set, voided.text);
            }
            if packets.is_empty() || !self.books {
                break;
            }
            let next = audit_set(&self.sets, set, false, &self.progress).await?;
            let is_stuck = next.differing_packets == report.differing_packets;
            report = next;
            if is_stuck {
                break;
            }
        }
        Ok(report)
    }
}

impl Unlocking {
    fn add(&mut self, set: SetId, text: String) {
        self.difference_count += 1;
        if self.differences.len() < MAX_LISTED_DIFFERENCES {
            self.differences.push(Difference { set, text });
        }
    }
}
