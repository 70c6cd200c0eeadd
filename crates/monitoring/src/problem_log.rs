//! Logs each problem when it begins, and when it ends.

use std::collections::BTreeMap;
use std::time::Duration;

use tercet_admin::problem_list::{CRITICAL, subject_of};
use tercet_proto::admin::v1::Problem;
use tracing::Level;

/// The usual time between two checks of the problems. A shorter problem may not be logged.
pub const PROBLEM_LOG_INTERVAL: Duration = Duration::from_secs(15);
/// A check that finds a new critical problem logs nothing, and is repeated after this time. An
/// election is over by then.
const CONFIRMATION_DELAY: Duration = Duration::from_secs(3);
/// One check logs at most this many beginnings, and this many ends. The next check logs the others.
const MAX_LINES: usize = 50;

/// The problems whose beginnings were logged.
#[derive(Debug, Default)]
pub struct ProblemLog {
    /// By their reasons.
    levels: BTreeMap<String, Level>,
    /// The last check has found a new critical problem, and has logged nothing.
    is_confirming: bool,
}

impl ProblemLog {
    /// Logs how `problems` differ from the last ones. Returns the time until the next check.
    #[must_use]
    pub fn update(&mut self, problems: &[Problem]) -> Duration {
        let mut changed = problems.iter().filter(|problem| self.has_changed(problem));
        let is_alarming = changed.any(|problem| level_of(problem) == Level::ERROR);

        self.is_confirming = is_alarming && !self.is_confirming;
        if self.is_confirming {
            return CONFIRMATION_DELAY;
        }

        self.log_changes(problems);
        PROBLEM_LOG_INTERVAL
    }

    /// Whether a problem is new, or has another level than when it was logged.
    fn has_changed(&self, problem: &Problem) -> bool {
        self.levels.get(&problem.reason) != Some(&level_of(problem))
    }

    fn log_changes(&mut self, problems: &[Problem]) {
        let mut ended = self.levels.clone();
        let mut changed = Vec::new();
        for problem in problems {
            ended.remove(&problem.reason);
            if self.has_changed(problem) {
                changed.push(problem);
            }
        }

        for problem in changed.into_iter().take(MAX_LINES) {
            let level = level_of(problem);
            match self.levels.insert(problem.reason.clone(), level) {
                None => log(level, &problem.reason, "begun"),
                Some(Level::ERROR) => log(Level::ERROR, &problem.reason, "ceased to be critical"),
                Some(_) => log(level, &problem.reason, "become critical"),
            }
        }

        // An end has the problem's last level, so that a filter by level does not hide it.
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

#[cfg(test)]
mod tests {
    use tercet_admin::problem_list::ProblemKind;

    use super::*;

    fn problem(kind: ProblemKind) -> Problem {
        Problem { reason: "no leader".to_owned(), ..kind.problem() }
    }

    #[test]
    fn an_outage_is_logged_only_if_a_second_check_finds_it() {
        let outage = &[problem(ProblemKind::Unavailable)][..];
        let warning = &[problem(ProblemKind::Degraded)][..];
        // What a check finds, the time until the next one, and the level that is logged then.
        let checks = [
            (outage, CONFIRMATION_DELAY, None, "it may be an election"),
            (&[], PROBLEM_LOG_INTERVAL, None, "it was one"),
            (warning, PROBLEM_LOG_INTERVAL, Some(Level::WARN), "a warning is logged at once"),
            (outage, CONFIRMATION_DELAY, Some(Level::WARN), "it may have become critical"),
            (outage, PROBLEM_LOG_INTERVAL, Some(Level::ERROR), "it has"),
            (outage, PROBLEM_LOG_INTERVAL, Some(Level::ERROR), "it lasts"),
            (&[], PROBLEM_LOG_INTERVAL, None, "it has ended"),
        ];

        let mut log = ProblemLog::default();
        for (problems, pause, level, why) in checks {
            assert_eq!(log.update(problems), pause, "{why}");
            assert_eq!(log.levels.get("no leader").copied(), level, "{why}");
        }
    }
}
