//! The words and the commands in the list of problems.

use tercet_admin::problem_list::{ProblemKind, quoted};
use tercet_proto::admin::v1::Problem;

/// A text names at most this many tenants or queues.
const MAX_NAMED: usize = 3;

/// A problem of a queue. `what` is the same for all problems of its kind.
pub(super) fn of_queue(kind: ProblemKind, queue: &str, what: &str) -> Problem {
    Problem { queue: queue.to_owned(), reason: format!("queue {queue}: {what}"), ..kind.problem() }
}

/// As [`of_queue`], for a topic.
pub(super) fn of_topic(kind: ProblemKind, topic: &str, what: &str) -> Problem {
    Problem { topic: topic.to_owned(), reason: format!("topic {topic}: {what}"), ..kind.problem() }
}

/// The line `tercet WORDS NAMES FLAGS` for a shell.
pub(super) fn command(words: &str, names: &[&str], flags: &[(&str, &str)]) -> String {
    let flags = flags.iter().map(|(flag, value)| {
        let separator = if value.starts_with('-') { '=' } else { ' ' };
        format!("--{flag}{separator}{}", quoted(value))
    });
    let quoted_names = names.iter().map(|name| quoted(name));

    // A name that looks like a flag must come after `--`.
    let arguments: Vec<String> = if names.iter().any(|name| name.starts_with('-')) {
        flags.chain(["--".to_owned()]).chain(quoted_names).collect()
    } else {
        quoted_names.chain(flags).collect()
    };
    format!("tercet {words} {}", arguments.join(" "))
}

/// Such as "1 message" or "2 messages".
pub(super) fn plural(count: u64, noun: &str) -> String {
    format!("{count} {noun}{}", if count == 1 { "" } else { "s" })
}

/// A duration in the largest unit of which it has at least two.
pub(super) fn duration(seconds: u64) -> String {
    let units = [(86_400, "day"), (3_600, "hour"), (60, "minute")];
    let (size, unit) =
        units.into_iter().find(|(size, _)| seconds >= 2 * size).unwrap_or((1, "second"));
    plural(seconds / size, unit)
}

/// Such as "a, b, c and 2 more".
pub(super) fn some_of<'a>(names: impl ExactSizeIterator<Item = &'a str>) -> String {
    let others = names.len().saturating_sub(MAX_NAMED);
    let named = names.take(MAX_NAMED).collect::<Vec<_>>().join(", ");
    if others == 0 { named } else { format!("{named} and {others} more") }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn no_name_is_taken_for_a_flag_or_run_by_the_shell() {
        for (queue, tenant, arguments) in [
            ("jobs", "acme", "jobs --group acme"),
            ("-y", "-x", "--group=-x -- -y"),
            ("jobs", "a'$(b)", r"jobs --group 'a'\''$(b)'"),
        ] {
            let line = command("queue resume", &[queue], &[("group", tenant)]);
            assert_eq!(line, format!("tercet queue resume {arguments}"));
        }
    }
}
