//! The refusals of limits, backoff, options of messages and schedules, each at its boundary.
//! `message_changes` has those of changes by id.

use bytes::Bytes;
use tercet_queue_core::limits::{
    MAX_BACKOFF_MS, MAX_DEDUP_ID_BYTES, MAX_DELAY_MS, MAX_FILTER_ATTRIBUTES, MAX_RATE_COUNT,
    MAX_RATE_PERIOD_S, MAX_SCHEDULE_BYTES, MAX_SCHEDULES_PER_QUEUE, MAX_SMALL_COMMAND_BYTES,
    MAX_TENANT_BYTES, MAX_TENANTS_WITH_LIMITS,
};
use tercet_queue_core::{
    AttributeChanges, Attributes, Backoff, Command, Header, NewMessage, Publication, QueueId, Rate,
    RedriveFilter, RedriveOptions, Refusal, Reply, Schedule, TenantLimits, TopicCommand,
    TransactionPolicy,
};

use crate::delivery_limits::{PAUSED, of_tenant};
use crate::message_options::with_key;
use crate::refusals::assert_refused;
use crate::schedules::schedule;
use crate::test_shard::{START, TestShard, message};
use crate::topics::{publication, publish_command, pushed, subscribe, with_topic};

fn check(test: &mut TestShard, command: &Command, expected: Option<Refusal>) {
    match expected {
        Some(refusal) => assert_refused(test, command, refusal),
        None => assert!(!matches!(test.run(command), Reply::Refused(_)), "{command:?}"),
    }
}

#[test]
fn limits_and_backoff_have_ranges() {
    let none = AttributeChanges::default;
    let mut table = Vec::new();
    for (count, period_s, is_valid) in [
        (MAX_RATE_COUNT, MAX_RATE_PERIOD_S, true),
        (MAX_RATE_COUNT + 1, 1, false),
        (1, MAX_RATE_PERIOD_S + 1, false),
        (1, 0, false),
        (0, 1, false),
    ] {
        let rate = Some(Rate { count, period_s });
        let places = [
            AttributeChanges { max_rate: rate, ..none() },
            AttributeChanges { tenant_max_rate: rate, ..none() },
            of_tenant("a", TenantLimits { max_rate: rate, ..PAUSED }),
        ];
        table.extend(places.map(|changes| (changes, is_valid, Refusal::RateLimitOutOfRange)));
    }
    for (min_ms, max_ms, is_valid) in
        [(1, MAX_BACKOFF_MS, true), (1, MAX_BACKOFF_MS + 1, false), (0, 1, false), (2, 1, false)]
    {
        let changes = AttributeChanges { backoff: Some(Backoff { min_ms, max_ms }), ..none() };
        table.push((changes, is_valid, Refusal::BackoffOutOfRange));
    }
    for (count, name_bytes, is_valid) in [
        (MAX_TENANTS_WITH_LIMITS, MAX_TENANT_BYTES, true),
        (MAX_TENANTS_WITH_LIMITS + 1, 1, false),
        (1, MAX_TENANT_BYTES + 1, false),
    ] {
        let tenants = (0..count).map(|number| (format!("{number:0name_bytes$}"), PAUSED)).collect();
        let changes = AttributeChanges { tenants, ..none() };
        table.push((changes, is_valid, Refusal::TenantLimitsOutOfRange));
    }
    table.push((of_tenant("", PAUSED), false, Refusal::TenantLimitsOutOfRange));
    for (changes, is_valid, refusal) in table {
        let (mut test, _) = TestShard::with_queue(Attributes::default());
        let attributes = Attributes::default().changed(changes.clone());
        for command in [
            Command::CreateQueue { name: "new".to_owned(), attributes, token: 0 },
            Command::SetQueueAttributes { name: "orders".to_owned(), changes },
        ] {
            check(&mut test, &command, (!is_valid).then_some(refusal));
        }
    }
}

#[test]
fn options_of_a_message_have_ranges() {
    let (mut test, topic) = with_topic();
    subscribe(&mut test, "news", "all", pushed());
    let queue = test.create("orders", Attributes::default());
    let table = [
        (9, MAX_DELAY_MS, MAX_DEDUP_ID_BYTES, None),
        (10, 0, 0, Some(Refusal::PriorityOutOfRange)),
        (9, MAX_DELAY_MS + 1, 0, Some(Refusal::DelayOutOfRange)),
        (9, 0, MAX_DEDUP_ID_BYTES + 1, Some(Refusal::DedupIdOutOfRange)),
    ];
    for (priority, delay_ms, key_bytes, expected) in table {
        let (deliver_at, unique_key) = (START.plus(delay_ms), "k".repeat(key_bytes));
        let sent = with_key(&unique_key, NewMessage { priority, deliver_at, ..message("x", 0) });
        check(&mut test, &Command::Send { queue, messages: vec![sent] }, expected);
        let priority = Some(priority);
        let published = Publication { priority, deliver_at, unique_key, ..publication("x", &[]) };
        check(&mut test, &Command::Topic(publish_command(topic, vec![published])), expected);
    }
    let transaction = Some(TransactionPolicy { first_check_s: 5, max_checks: 1 });
    let queue = test.create("half", Attributes { transaction, ..Attributes::default() });
    let messages = vec![NewMessage { deliver_at: START.plus(1), ..message("x", 0) }];
    assert_refused(&mut test, &Command::Send { queue, messages }, Refusal::DelayInTransaction);
}

#[test]
fn unique_key_counts_as_a_lane() {
    let (mut test, queue) = TestShard::with_queue(Attributes::default());
    test.set_lane_limit(4);
    for (key, expected) in
        [("a", None), ("b", None), ("c", Some(Refusal::TooManyLanes)), ("a", None)]
    {
        let messages = vec![with_key(key, message("x", 0))];
        check(&mut test, &Command::Send { queue, messages }, expected);
    }
}

#[test]
fn filter_of_a_redrive_has_a_limited_number_of_attributes() {
    let (mut test, queue) = TestShard::with_queue(Attributes::default());
    for (count, expected) in [
        (MAX_FILTER_ATTRIBUTES + 1, Some(Refusal::HeadersOutOfRange)),
        (MAX_FILTER_ATTRIBUTES, None),
    ] {
        let attributes = vec![Header { name: "n".to_owned(), value: "v".to_owned() }; count];
        let filter = RedriveFilter { attributes, ..RedriveFilter::default() };
        let options = RedriveOptions { filter, ..RedriveOptions::default() };
        check(&mut test, &Command::Topic(TopicCommand::Redrive { queue, options }), expected);
    }
}

#[test]
fn schedules_have_ranges() {
    let (mut test, queue) = TestShard::with_queue(Attributes::default());
    let small = test.create("small", Attributes { max_message_bytes: 1_024, ..Default::default() });
    let sized = |bytes| Schedule { body: Bytes::from(vec![b'x'; bytes]), ..schedule("0") };
    let long_cron = Schedule { cron: "*".repeat(MAX_SMALL_COMMAND_BYTES), ..sized(1) };
    let table = [
        (queue, schedule("no name"), Some(Refusal::NameInvalid)),
        (queue, schedule("s.fifo"), Some(Refusal::NameInvalid)),
        (queue, sized(MAX_SCHEDULE_BYTES + 1), Some(Refusal::ScheduleOutOfRange)),
        (
            queue,
            Schedule { group: "g".repeat(129), ..sized(1) },
            Some(Refusal::MessageGroupOutOfRange),
        ),
        (queue, long_cron, Some(Refusal::CommandTooLarge)),
        (QueueId(99), sized(1), Some(Refusal::QueueMissing)),
        (queue, sized(0), Some(Refusal::BodyEmpty)),
        (small, sized(1_025), Some(Refusal::BodyTooLarge)),
        (queue, sized(MAX_SCHEDULE_BYTES), None),
    ];
    for (queue, schedule, expected) in table {
        check(&mut test, &Command::PutSchedule { queue, schedule }, expected);
    }
    let put =
        |number: usize| Command::PutSchedule { queue, schedule: schedule(&number.to_string()) };
    for number in 1..MAX_SCHEDULES_PER_QUEUE {
        assert_eq!(test.run_without_reload(&put(number)), Reply::Done);
    }
    let delete = Command::DeleteSchedule { queue, name: "0".to_owned() };
    check(&mut test, &put(MAX_SCHEDULES_PER_QUEUE), Some(Refusal::ScheduleOutOfRange));
    check(&mut test, &put(0), None);
    check(&mut test, &delete, None);
    check(&mut test, &delete, Some(Refusal::ScheduleMissing));
    check(&mut test, &put(MAX_SCHEDULES_PER_QUEUE), None);
}
