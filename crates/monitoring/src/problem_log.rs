//! Logs each problem when it begins, and when it ends.

use std::collections::BTreeMap;
use std::time::Duration;

use tercet_admin::problem_list::{CRITICAL, subject_of};
use tercet_proto::admin::v1::Problem;
use tracing::Level;

/// The time between two checks of the problems. A shorter problem may not be logged.
pub const PROBLEM_LOG_INTERVAL: Duration = Duration::from_secs(15);
/// One check logs at most this many beginnings, and this many ends. The next check logs the others.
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
        // A problem whose level has changed is logged as a new one.
        let mut ended = self.levels.clone();
        let mut begun = Vec::new();
        for problem in problems {
            if ended.remove(&problem.reason) != Some(level_of(problem)) {
                begun.push(problem);
            }
        }

        for problem in begun.into_iter().take(MAX_LINES) {
            log(level_of(problem), &problem.reason, "begun");
            self.levels.insert(problem.reason.clone(), level_of(problem));
        }

        // An end has the level of its beginning, so that a filter by level shows both or neither.
        for (reason, level) in ended.into_iter().take(MAX_LINES) {
            log(level, &reason, "ended");
            self.levels.remove(&reason);
        }
    }
}

/// The problems of single queues are only `INFO`, so that many of them cannot hide an incident
/// among the warnings.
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
