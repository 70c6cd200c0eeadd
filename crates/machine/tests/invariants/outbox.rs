//! Tests of the outbox and the inbox. Records between shards arrive once and in order. The
//! incarnation of a source rises when it is recovered, and the target then skips records of older
//! incarnations.

use bytes::Bytes;
use tercet_machine::{
    Answer, DeliveryReply, Destination, Layout as _, OutboxStream, RequestId, ShardId,
    SystemCommand,
};

use crate::counter::{CounterCommand, TestHost, command, number};

const SOURCE: ShardId = ShardId(1);
const TARGET: ShardId = ShardId(2);

fn post(host: &mut TestHost, target: Destination, record: u64) {
    host.apply(1, RequestId::NONE, &command(CounterCommand::Post(target, record)));
}

fn acknowledge(host: &mut TestHost, target: Destination, upto: u64) {
    host.apply_system(2, SystemCommand::Acknowledge { target, upto });
}

/// A recovery takes effect with the entry after it.
fn recover(host: &mut TestHost) {
    host.apply_system(1, SystemCommand::Recovered { shard_count: 2 });
    host.apply_system(1, SystemCommand::KeepAlive {});
}

/// The records that wait for `target`.
fn waiting(host: &TestHost, target: Destination) -> Vec<(u64, Bytes)> {
    let records =
        host.host.outbox_records(target, 1 << 20, &host.store).expect("memory does not fail");
    records.into_iter().map(|record| (record.sequence, record.bytes)).collect()
}

fn deliver(
    host: &mut TestHost,
    incarnation: u64,
    first: u64,
    records: &[u64],
) -> (u64, Option<String>) {
    deliver_on(host, OutboxStream(0), (incarnation, first), records)
}

fn deliver_on(
    host: &mut TestHost,
    stream: OutboxStream,
    (incarnation, first): (u64, u64),
    records: &[u64],
) -> (u64, Option<String>) {
    let records = records.iter().map(|record| number(*record)).collect();
    let deliver = SystemCommand::Deliver { source: SOURCE, stream, incarnation, first, records };
    match host.apply_system(5, deliver) {
        Answer::Reply(reply) => {
            let DeliveryReply { applied, refused } =
                DeliveryReply::from_bytes(&reply).expect("it decodes");
            (applied, refused)
        }
        Answer::Refused(refusal) => panic!("refused: {refusal}"),
    }
}

#[test]
fn target_applies_each_record_once_and_in_order() {
    // Input: the incarnation, the first sequence number and the records of a delivery.
    // Expected: the last applied number, the reason for a rejection, the sum of received records.
    type Case = (u64, u64, &'static [u64], u64, Option<String>, u64);
    let table: [Case; 10] = [
        (1, 1, &[10, 20], 2, None, 30),
        (1, 1, &[10, 20], 2, None, 30),
        (1, 2, &[20, 30], 3, None, 60),
        (1, 5, &[50], 3, Some("record 4 is missing".to_owned()), 60),
        (1, u64::MAX, &[50], 3, Some("record 4 is missing".to_owned()), 60),
        (1, 4, &[], 3, None, 60),
        (1, 4, &[1, 13, 2], 4, Some("record 13 is rejected".to_owned()), 61),
        (2, 1, &[100], 1, None, 161),
        (1, 5, &[7], 5, None, 161),
        (2, 2, &[1000], 2, None, 1161),
    ];
    let mut host = TestHost::new();
    for (step, (incarnation, first, records, applied, refused, sum)) in
        table.into_iter().enumerate()
    {
        assert_eq!(
            deliver(&mut host, incarnation, first, records),
            (applied, refused),
            "step {step}"
        );
        assert_eq!(host.received(), sum, "step {step}");
        host.reload();
    }
}

#[test]
fn source_keeps_each_record_until_it_is_acknowledged() {
    let (mut host, target) = (TestHost::new(), Destination::from(TARGET));
    for record in [4, 5, 6] {
        post(&mut host, target, record);
    }
    post(&mut host, SOURCE.into(), 1);
    assert_eq!(waiting(&host, target), [(1, number(4)), (2, number(5)), (3, number(6))]);
    for (upto, first) in [(1, 2), (1, 2), (0, 2), (2, 3)] {
        acknowledge(&mut host, target, upto);
        host.reload();
        assert_eq!(waiting(&host, target).first().map(|record| record.0), Some(first), "{upto}");
    }
    acknowledge(&mut host, target, 99);
    assert_eq!(waiting(&host, target), [], "numbers above the last record are ignored");
    post(&mut host, target, 7);
    assert_eq!(waiting(&host, target), [(4, number(7))], "the sequence has no gap");
    let status = host.host.outbox_status();
    let status: Vec<_> = status.iter().map(|status| (status.target, status.waiting)).collect();
    assert_eq!(status, [(SOURCE.into(), 1), (target, 1)]);
}

#[test]
fn delivery_is_limited_by_bytes_but_never_empty() {
    let mut host = TestHost::new();
    for record in 0..5 {
        post(&mut host, TARGET.into(), record);
    }
    for (max_bytes, count) in [(0, 1), (8, 1), (16, 2), (1000, 5)] {
        let records = host.host.outbox_records(TARGET, max_bytes, &host.store);
        assert_eq!(records.expect("memory does not fail").len(), count, "{max_bytes} bytes");
    }
}

#[test]
fn rejected_record_delays_only_its_own_stream() {
    let [first, second, third] = [1, 2, 3].map(OutboxStream);
    let mut host = TestHost::new();
    let rejected = Some("record 13 is rejected".to_owned());
    assert_eq!(deliver_on(&mut host, first, (1, 1), &[13]), (0, rejected.clone()));
    assert_eq!(deliver_on(&mut host, second, (1, 1), &[5, 6]), (2, None));
    host.reload();
    assert_eq!(
        deliver_on(&mut host, first, (1, 1), &[13]),
        (0, rejected),
        "each stream has its own sequence numbers"
    );
    assert_eq!(
        deliver_on(&mut host, second, (1, 1), &[5, 6]),
        (2, None),
        "duplicates are detected per stream"
    );
    assert_eq!(host.received(), 11);
    assert_eq!(
        deliver_on(&mut host, third, (2, 1), &[1]),
        (1, None),
        "a newer incarnation is accepted"
    );
    assert_eq!(
        deliver_on(&mut host, second, (1, 3), &[7]),
        (3, None),
        "another stream may still have records from before the recovery"
    );
    host.reload();
    assert_eq!(deliver_on(&mut host, second, (1, 3), &[7]), (3, None), "after a restart");
    assert_eq!(deliver_on(&mut host, second, (2, 1), &[9]), (1, None));
    assert_eq!(host.received(), 28);
}

#[test]
fn streams_to_one_shard_have_separate_records() {
    let mut host = TestHost::new();
    let [first, second] =
        [1, 2].map(|stream| Destination { shard: TARGET, stream: OutboxStream(stream) });
    for (target, record) in [(first, 4), (second, 5), (first, 6)] {
        post(&mut host, target, record);
    }
    acknowledge(&mut host, second, 1);
    host.reload();
    let status = host.host.outbox_status();
    let status: Vec<_> = status.iter().map(|status| (status.target, status.waiting)).collect();
    assert_eq!(status, [(first, 2)]);
    assert_eq!(waiting(&host, first), [(1, number(4)), (2, number(6))]);
    assert!(host.host.has_outbox_records());
    acknowledge(&mut host, first, 2);
    assert!(!host.host.has_outbox_records());
}

#[test]
fn recovered_source_repeats_no_waiting_record_and_no_new_one_is_taken_for_a_lost_one() {
    let (mut host, to) = (TestHost::new(), Destination::from(TARGET));
    for record in [4, 5, 6] {
        post(&mut host, to, record);
    }
    acknowledge(&mut host, to, 1);
    // The source has lost that it posted 70, which the target has applied.
    let mut target = TestHost::new();
    assert_eq!(deliver(&mut target, 1, 1, &[4, 5, 6, 70]), (4, None));
    host.apply_system(1, SystemCommand::Recovered { shard_count: 2 });
    post(&mut host, to, 800);
    host.reload();
    assert_eq!(waiting(&host, to), [(2, number(5)), (3, number(6))]);
    assert_eq!(deliver(&mut target, host.host.outbox_incarnation(to), 2, &[5, 6]).1, None);
    acknowledge(&mut host, to, 3);
    assert_eq!(waiting(&host, to), [(4, number(800))]);
    assert_eq!(deliver(&mut target, host.host.outbox_incarnation(to), 4, &[800]), (4, None));
    assert_eq!(target.received(), 4 + 5 + 6 + 70 + 800);
}

#[test]
fn source_that_is_recovered_again_repeats_no_record() {
    let (mut host, to) = (TestHost::new(), Destination::from(TARGET));
    let mut target = TestHost::new();

    // Each record arrives, but the next recovery loses its acknowledgement.
    let mut incarnation = 1;
    for (sequence, record) in [(1, 4), (2, 50), (3, 600)] {
        post(&mut host, to, record);
        assert_eq!(deliver(&mut target, incarnation, sequence, &[record]), (sequence, None));
        recover(&mut host);
        host.reload();
        // A stream without records has the present incarnation.
        incarnation = host.host.outbox_incarnation(SOURCE);
    }
    recover(&mut host);
    post(&mut host, to, 7_000);

    for (sequence, record) in [(1, 4), (2, 50), (3, 600), (4, 7_000)] {
        host.reload();
        assert_eq!(waiting(&host, to), [(sequence, number(record))]);
        let reply = deliver(&mut target, host.host.outbox_incarnation(to), sequence, &[record]);
        assert_eq!(reply, (sequence, None));
        acknowledge(&mut host, to, sequence);
    }
    assert_eq!(target.received(), 7_654);
    assert_eq!(host.host.outbox_incarnation(to), host.host.outbox_incarnation(SOURCE));
}

#[test]
fn recovered_target_counts_a_gap_and_goes_on() {
    let mut host = TestHost::new();
    assert_eq!(deliver(&mut host, 1, 1, &[1]), (1, None));
    host.apply_system(1, SystemCommand::Recovered { shard_count: 2 });
    assert_eq!(deliver(&mut host, 1, 4, &[20]), (4, None));
    host.reload();
    assert_eq!((host.received(), host.host.recovery().lost_records), (21, 2));
}
