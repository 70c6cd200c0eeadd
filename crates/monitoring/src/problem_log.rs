//! Logs each problem when it begins, and when it ends.

use std::collections::BTreeMap;
use std::time::Duration;

use tercet_admin::problem_list::{CRITICAL, subject_of};
use tercet_proto::admin::v1::Problem;
use tracing::Level;

/// The time between two looks at the problems. A shorter problem may leave no line.
pub const PROBLEM_LOG_INTERVAL: Duration = Duration::from_secs(15);
/// So many beginnings, and so many ends, are logged at one look. The others follow at the next.
const MAX_LINES: usize = 50;

/// The problems whose beginnings were logged.
#[derive(Debug, Default)]
pub struct ProblemLog {
    /// By their reasons.
    levels: BTreeMap<String, Level>,
}

impl ProblemLog {
    /// Logs how `problems` differ from the last ones.
    pub fn update(&mut self, problems: &[Problem]) {
        let mut ended = self.levels.clone();
        let begun: Vec<&Problem> =
            problems.iter().filter(|it| ended.remove(&it.reason) != Some(level_of(it))).collect();

        for problem in begun.into_iter().take(MAX_LINES) {
            log(level_of(problem), &problem.reason, "begun");
            self.levels.insert(problem.reason.clone(), level_of(problem));
        }

        // Whoever sees a beginning also sees its end.
        for (reason, level) in ended.into_iter().take(MAX_LINES) {
            log(level, &reason, "ended");
            self.levels.remove(&reason);
        }
    }
}

/// Many idle queues must not hide an incident from whoever reads only the warnings.
fn level_of(problem: &Problem) -> Level {
    if problem.severity == CRITICAL {
        Level::ERROR
    } else if subject_of(problem).is_empty() {
        Level::WARN
    } else {
        Level::INFO
    }
}

fn log(level: Level, reason: &str, event: &str) {
    match level {
        Level::ERROR => tracing::error!(reason, "a problem has {event}"),
        Level::WARN => tracing::warn!(reason, "a problem has {event}"),
        _ => tracing::info!(reason, "a problem has {event}"),
    }
}
