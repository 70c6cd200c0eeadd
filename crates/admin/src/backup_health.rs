//! The state of a cluster's scheduled backups, from the statuses of its nodes.

use std::collections::BTreeSet;

use tercet_proto::admin::v1::{BackupStatus, StatusReply};

use crate::finding::Finding;
use crate::health::cluster_time_ms;

/// A backup is overdue after this many intervals, and [`GRACE_MS`].
const MISSED_INTERVALS: u64 = 2;
const GRACE_MS: u64 = 60_000;

/// The scheduled backups of a cluster.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct BackupHealth {
    /// The status of the node that takes them, with the last backup that any node knows of.
    pub status: BackupStatus,
    /// The age of that backup. If there is none, the time for which the nodes have been running.
    pub age_ms: u64,
}

impl BackupHealth {
    /// Returns `None` if no node has a target.
    pub(crate) fn of<'a>(nodes: impl Iterator<Item = &'a StatusReply> + Clone) -> Option<Self> {
        let schedulers = nodes.filter_map(|node| Some((node, node.backup.as_ref()?)));
        let (node, active) =
            schedulers.clone().max_by_key(|(_, backup)| (backup.active, backup.last_ms))?;
        // A backup that cannot be restored leaves `last_ms` unchanged. Only the active node knows
        // what it lacks, so that node wins a tie.
        let (_, last) =
            schedulers.clone().max_by_key(|(_, backup)| (backup.last_ms, backup.active))?;

        let age_ms = match last.last_number {
            0 => schedulers.map(|(node, _)| node.uptime_ms).max()?,
            _ => cluster_time_ms(node).saturating_sub(last.last_ms),
        };

        let BackupStatus { last_number, last_ms, lacks, .. } = last.clone();
        Some(Self {
            status: BackupStatus { last_number, last_ms, lacks, ..active.clone() },
            age_ms,
        })
    }

    /// The age from which the last backup is overdue.
    #[must_use]
    pub const fn max_age_ms(&self) -> u64 {
        self.status.interval_ms.saturating_mul(MISSED_INTERVALS).saturating_add(GRACE_MS)
    }

    /// The warnings contain no figure that keeps changing, because they are also labels of a
    /// metric.
    pub(crate) fn warnings(&self) -> Vec<Finding> {
        const SEE_RUNBOOK: &str = "see docs/runbooks/backups.md";

        let mut warnings = Vec::new();
        if self.age_ms > self.max_age_ms() {
            let advice = if !self.status.error.is_empty() {
                SEE_RUNBOOK
            } else if !self.status.active {
                "no node with a --backup-target leads the lowest working shard"
            } else if self.status.lacks.is_empty() {
                "the next one is still running, so check the speed of the target"
            } else {
                "the later ones cannot be restored"
            };
            warnings.push(Finding::new("the backup is overdue", advice));
        } else if !self.status.error.is_empty() {
            warnings.push(Finding::new("the last attempt of a backup has failed", SEE_RUNBOOK));
        }

        if !self.status.lacks.is_empty() {
            let shards = self.status.lacks.join(", ");
            warnings.push(Finding::new(
                format!("the last backup lacks {shards}"),
                "start the nodes, or recover the shards",
            ));
        }
        if !self.status.expiry_error.is_empty() {
            warnings.push(Finding::new("old backups cannot be deleted", SEE_RUNBOOK));
        }
        warnings
    }
}

/// What is wrong with the targets of the queue nodes.
pub(crate) fn warnings_of_targets<'a>(
    nodes: impl Iterator<Item = &'a StatusReply> + Clone,
) -> Vec<Finding> {
    if nodes.clone().all(|node| node.backup.is_none()) {
        return vec![Finding::new(
            "the cluster takes no backups",
            "set backup-target, as docs/operate/backup.md shows",
        )];
    }

    let mut warnings = Vec::new();
    let mut directories = BTreeSet::new();
    for StatusReply { node, backup, .. } in nodes {
        match backup {
            Some(backup) if backup.directory_id != 0 => {
                directories.insert(backup.directory_id);
            }
            Some(_) => {}
            None => {
                let reason =
                    format!("node {node} has no backup-target, so backups end while it leads");
                let warning = Finding::new(reason, "compare the nodes with");
                warnings.push(warning.with_command("tercet cluster settings"));
            }
        }
    }

    if directories.len() > 1 {
        warnings.push(Finding::new(
            "the nodes do not share the folder of the backups, so a backup is lost with its node",
            "mount one file system there on all nodes, or use a bucket",
        ));
    }
    warnings
}

#[cfg(test)]
mod tests {
    use super::*;

    fn text_of(warnings: &[Finding]) -> String {
        warnings.iter().map(ToString::to_string).collect()
    }

    fn node(active: bool, last_number: u64, error: &str) -> StatusReply {
        let backup = BackupStatus {
            interval_ms: 60_000,
            active,
            last_number,
            last_ms: last_number * 60_000,
            error: error.to_owned(),
            ..BackupStatus::default()
        };
        StatusReply {
            wall_ms: 630_000,
            uptime_ms: 5_000,
            backup: Some(backup),
            ..StatusReply::default()
        }
    }

    #[test]
    fn backups_that_are_missing_or_on_a_nodes_own_disk_are_a_problem() {
        for (directories, expected) in [
            ([None, None], "takes no backups"),
            ([Some(0), None], "has no backup-target"),
            ([Some(7), Some(8)], "do not share"),
            ([Some(7), Some(0)], ""),
        ] {
            let nodes = directories.map(|id| StatusReply {
                backup: id
                    .map(|directory_id| BackupStatus { directory_id, ..BackupStatus::default() }),
                ..StatusReply::default()
            });
            let text = text_of(&warnings_of_targets(nodes.iter()));
            assert!(text.contains(expected) && text.is_empty() == expected.is_empty(), "{text}");
        }
    }

    #[test]
    fn an_idle_node_does_not_hide_what_the_last_backup_lacks() {
        let mut active = node(true, 10, "");
        active.backup.as_mut().expect("it has a target").lacks = vec!["queue shard 2".to_owned()];
        let nodes = [active, node(false, 10, "")];

        let health = BackupHealth::of(nodes.iter()).expect("backups are scheduled");
        let text = text_of(&health.warnings());
        assert!(text.contains("lacks queue shard 2"), "{text}");
    }

    #[test]
    fn the_age_is_that_of_the_last_backup_that_any_node_knows_of() {
        for (nodes, age_ms, warning) in [
            ([node(true, 10, ""), node(false, 3, "long ago")], 30_000, ""),
            ([node(true, 0, "away"), node(false, 9, "")], 90_000, "the last attempt"),
            ([node(true, 7, "away"), node(false, 0, "")], 210_000, "the backup is overdue"),
            (
                [node(true, 7, ""), node(false, 0, "")],
                210_000,
                "the backup is overdue; the next one",
            ),
            ([node(false, 7, ""), node(false, 0, "")], 210_000, "the backup is overdue; no node"),
            ([node(true, 0, ""), node(false, 0, "")], 5_000, ""),
        ] {
            let health = BackupHealth::of(nodes.iter()).expect("backups are scheduled");
            let text = text_of(&health.warnings());
            assert_eq!(health.age_ms, age_ms);
            assert!(text.starts_with(warning) && text.is_empty() == warning.is_empty(), "{text}");
        }
        assert_eq!(BackupHealth::of([StatusReply::default()].iter()), None);
    }
}
