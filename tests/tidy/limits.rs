//! The table of limits in docs/concepts/guarantees.md has the values of the constants in the code.

use regex_lite::Regex;
use tercet_machine::limits::{MAX_SESSIONS, MAX_SHARDS, SESSION_IDLE_MS};
use tercet_proto::limits::{
    MAX_BODY_BYTES_PER_CALL, MAX_MESSAGES_PER_CALL, MAX_REPLY_BYTES, MAX_WAIT_MS,
};
use tercet_queue_core::limits::*;
use tercet_queue_directory::limits::MAX_NAMES;

use crate::assert_no_violations;

const PAGE_PATH: &str = "docs/concepts/guarantees.md";

/// The start of a row's first column, and the numbers of its second column in their order. Units:
/// bytes and seconds.
type ExpectedRow = (&'static str, Vec<String>);

/// Builds an [`ExpectedRow`] from integers of any type.
macro_rules! row {
    ($item:literal, $($value:expr),+) => {
        ($item, vec![$($value.to_string()),+])
    };
}

/// A row is listed more than once if one of its numbers describes several constants.
fn expected_rows() -> Vec<ExpectedRow> {
    vec![
        row!("name", MAX_NAME_CHARS, MAX_TOPIC_NAME_CHARS),
        row!("message body", MAX_MESSAGE_BYTES_DEFAULT, MAX_PUBLICATION_BYTES_DEFAULT),
        row!("message body", MAX_MESSAGE_BYTES_UPPER_BOUND, MAX_PUBLICATION_BYTES_DEFAULT),
        row!(
            "filter policy",
            MAX_FILTER_POLICY_BYTES,
            MAX_FILTER_KEYS,
            MAX_FILTER_COMPLEXITY,
            MAX_FILTER_POLICIES_PER_TOPIC
        ),
        row!("call", MAX_BATCH, MAX_SEND_BYTES),
        row!("call", MAX_MESSAGES_PER_CALL, MAX_BODY_BYTES_PER_CALL),
        row!("reply to a receive", MAX_REPLY_BYTES),
        row!("headers", MAX_HEADERS, MAX_HEADER_NAME_BYTES, MAX_HEADER_VALUE_BYTES),
        row!("attributes", MAX_MESSAGE_ATTRIBUTES),
        row!("tenant", MAX_TENANT_BYTES),
        row!("tenant", MAX_MESSAGE_GROUP_BYTES),
        row!("tenant", MAX_DEDUP_ID_BYTES),
        row!("metadata", MAX_METADATA_KEYS, MAX_METADATA_BYTES_PER_QUEUE, MAX_METADATA_BYTES),
        row!("delay", MAX_DELAY_MS / 1_000, MAX_DELAY_S),
        row!("visibility timeout", MAX_LEASE_MS / 1_000, MAX_IN_FLIGHT_PER_QUEUE, MAX_IN_FLIGHT),
        row!("wait", MAX_POLLING_WAIT_S),
        row!("wait", MAX_WAIT_MS / 1_000),
        row!("messages per queue", MAX_MESSAGES_DEFAULT, MAX_MESSAGES_UPPER_BOUND),
        row!("retention", RETENTION_S_DEFAULT, MAX_RETENTION_S),
        row!("lanes", MAX_LANES, MAX_LANES / 2),
        row!("messages in the life", MAX_MESSAGES_PER_QUEUE_LIFE),
        row!("rate", MAX_RATE_COUNT, MAX_RATE_PERIOD_S),
        row!("backoff", MAX_BACKOFF_MS / 1_000),
        row!("limits of single tenants", MAX_TENANTS_WITH_LIMITS),
        row!("schedules", MAX_SCHEDULES_PER_QUEUE, MAX_SCHEDULE_BYTES),
        row!("names of queues", MAX_NAMES),
        row!("shards", MAX_QUEUE_SHARDS, MAX_SHARDS / 2),
        row!("per shard", MAX_QUEUES, MAX_TOPICS, MAX_SUBSCRIPTIONS, MAX_SUBSCRIPTIONS_PER_TOPIC),
        row!("sessions", MAX_SESSIONS, SESSION_IDLE_MS / 1_000),
    ]
}

/// The numbers in a text, converted to bytes and seconds.
fn numbers(text: &str) -> Vec<String> {
    let quantity = Regex::new(r"(\d[\d,]*) ?(\w*)").expect("the pattern is valid");
    let mut numbers = Vec::new();
    for found in quantity.captures_iter(text) {
        let number: u64 = found[1].replace(',', "").parse().expect("the number fits");
        let factor: u64 = match found[2].trim_end_matches('s') {
            "KiB" => 1 << 10,
            "MiB" => 1 << 20,
            "GiB" => 1 << 30,
            "minute" => 60,
            "hour" => 3_600,
            "day" => 86_400,
            _ => 1,
        };
        numbers.push((number * factor).to_string());
    }
    numbers
}

fn check_limits(page: &str, expected: &[ExpectedRow]) -> Vec<String> {
    let section = page.lines().skip_while(|line| *line != "## Limits");
    // The first two lines of the table are its header.
    let table = section.skip_while(|line| !line.starts_with('|')).skip(2);
    let rows: Vec<(&str, &str)> =
        table.map_while(|line| line.strip_prefix("| ")?.split_once(" | ")).collect();
    let mut violations = Vec::new();
    for (start, values) in expected {
        let row = rows.iter().find(|(item, _)| item.starts_with(*start));
        let found = row.map(|(_, limit)| numbers(limit)).unwrap_or_default();
        if found != *values {
            let (found, values) = (found.join(", "), values.join(", "));
            violations.push(format!("{PAGE_PATH}: `{start}` has [{found}], the code [{values}]"));
        }
    }
    for (item, _) in rows {
        if !expected.iter().any(|(start, _)| item.starts_with(*start)) {
            violations.push(format!("{PAGE_PATH}: `{item}` is not compared with a constant"));
        }
    }
    violations
}

#[test]
fn table_of_limits_matches_the_constants() {
    assert_no_violations(&check_limits(
        &tercet_tests::repository::read(PAGE_PATH),
        &expected_rows(),
    ));
}

#[test]
fn detects_wrong_missing_and_unchecked_limits() {
    let page = "## Limits\n\n| item | limit |\n|---|---|\n\
                | size of a call | 1,000 messages, 2 KiB |\n| delay | 2 hours |\n| new | 7 |\n\n\
                | other table | 1 |\n";
    let rows = [row!("size", 1_000, 2_048), row!("delay", 3_600), row!("lease", 60)];
    let expected = [
        "docs/concepts/guarantees.md: `delay` has [7200], the code [3600]",
        "docs/concepts/guarantees.md: `lease` has [], the code [60]",
        "docs/concepts/guarantees.md: `new` is not compared with a constant",
    ];
    assert_eq!(check_limits(page, &rows), expected);
}
