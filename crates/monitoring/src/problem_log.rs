//! Logs each problem when it begins, and when it ends.

use std::collections::BTreeMap;
use std::time::Duration;

use tercet_admin::problem_list::{CRITICAL, WARNING};
use tercet_proto::admin::v1::Problem;

/// The time between two looks at the problems. A shorter problem may leave no line.
pub const PROBLEM_LOG_INTERVAL: Duration = Duration::from_secs(15);
/// So many beginnings, and so many ends, are logged at one look. The others follow at the next.
const MAX_LINES: usize = 50;

/// The problems whose beginnings were logged.
#[derive(Debug, Default)]
pub struct ProblemLog {
    /// By their reasons.
    severities: BTreeMap<String, String>,
}

impl ProblemLog {
    /// Logs how `problems` differ from the last ones.
    pub fn update(&mut self, problems: &[Problem]) {
        let mut ended = self.severities.clone();
        let begun: Vec<&Problem> = problems
            .iter()
            .filter(|it| ended.remove(&it.reason).as_ref() != Some(&it.severity))
            .collect();

        for Problem { kind, severity, reason, .. } in begun.into_iter().take(MAX_LINES) {
            match severity.as_str() {
                CRITICAL => tracing::error!(kind, reason, "a problem has begun"),
                WARNING => tracing::warn!(kind, reason, "a problem has begun"),
                _ => tracing::info!(kind, reason, "a problem has begun"),
            }
            self.severities.insert(reason.clone(), severity.clone());
        }

        for reason in ended.keys().take(MAX_LINES) {
            tracing::info!(reason, "a problem has ended");
            self.severities.remove(reason);
        }
    }
}
