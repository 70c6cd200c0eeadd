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
use tercet_machine::ShardId;
use tercet_replica::RaftNode;

use self::packets::VoidPacket;
use crate::audit::Report;
use crate::audit::cluster::{JobProgress, audit_set};
use crate::failure::{Failure, reason_of};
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
    /// Whether the differences are booked, or only listed.
    pub(crate) books_differences: bool,
    pub(crate) progress: JobProgress,
}

impl Unlock {
    /// Compares the recovered sets with all others, and unlocks those in which nothing differs.
    ///
    /// Fails if a set does not answer, because the others cannot be compared with it. The failure
    /// is `Unknown` if a difference may have been booked, or a shard was unlocked.
    pub(crate) async fn run(self) -> Result<Unlocking, Failure> {
        let ids = self.sets.current_ids().await?;
        let recovered = self.recovered_sets(&ids).await?;

        let mut has_unlocked = false;
        let result = self.unlock_sets(&ids, recovered, &mut has_unlocked).await;
        if has_unlocked || self.books_differences {
            // The command of the operator says what may have been changed.
            result.map_err(|failure| Failure::Unknown(reason_of(failure)))
        } else {
            result
        }
    }

    /// Compares the `recovered` sets with the sets `ids`, and unlocks them if nothing differs.
    /// Sets `has_unlocked` as soon as one shard is writable again.
    async fn unlock_sets(
        &self,
        ids: &[SetId],
        recovered: Vec<(SetId, Vec<ShardId>)>,
        has_unlocked: &mut bool,
    ) -> Result<Unlocking, Failure> {
        let mut result = Unlocking { report: Report::new(), ..Unlocking::default() };

        // Reconcile the payments of all sets before any audit, because an audit compares its set
        // with the other recovered ones.
        let mut sets_with_unbooked = Vec::new();
        for &(set, _) in &recovered {
            for &peer in ids.iter().filter(|peer| **peer != set) {
                self.progress.send_replace(format!("set {set}: comparing it with set {peer}"));
                let differences =
                    payments::reconcile(&self.sets, set, peer, self.books_differences).await?;

                if !self.books_differences && !differences.is_empty() {
                    sets_with_unbooked.push(set);
                }
                for text in differences {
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

            let can_unlock = report.is_ok()
                && report.uncompared.is_empty()
                && !sets_with_unbooked.contains(&set);
            if can_unlock {
                // The packet shard is first. If this is interrupted, it queues its unpaid claims,
                // so the next audit does not report them as late.
                for shard in shards {
                    self.replica.unlock(shard).await?;
                    *has_unlocked = true;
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

    /// The sets among `ids` that have read-only shards, each with those shards.
    async fn recovered_sets(&self, ids: &[SetId]) -> Result<Vec<(SetId, Vec<ShardId>)>, Failure> {
        let mut recovered = Vec::new();
        for &set in ids {
            let ReadOnly { shards } =
                self.sets.call(set, GetReadOnly {}).await.map_err(|failure| {
                    Failure::NotApplied(format!(
                        "all sets must answer, and set {set} does not: {failure}"
                    ))
                })?;
            if !shards.is_empty() {
                recovered.push((set, shards));
            }
        }
        Ok(recovered)
    }

    /// Audits a set. If differences are booked, it voids the packets that differ and audits again.
    async fn audit(&self, set: SetId, result: &mut Unlocking) -> Result<Report, Failure> {
        let mut report = audit_set(&self.sets, set, false, &self.progress).await?;
        for _ in 1..MAX_UNLOCK_AUDITS {
            // `None` stands for all dropped packets whose entries the journal has lost.
            let mut packets: Vec<_> = report.differing_packets.iter().copied().map(Some).collect();
            if report.is_journal_short {
                packets.push(None);
            }

            for &packet in &packets {
                let call = VoidPacket { packet, books_differences: self.books_differences };
                let voided = self.sets.call(set, call).await?;
                result.add(set, voided.text);
            }
            if packets.is_empty() || !self.books_differences {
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
