//! Tests of backups: two shards exchange records, are copied while they run, and are restored from
//! the copies.
//!
//! If both shards are copied at the same instant, each record arrives exactly once. Copies from two
//! different instants lose or repeat records, even if the outbox deletes nothing in between. That
//! is why all shards pause while a backup is taken. The test tries every pair of instants.

use tercet_machine::{
    Answer, DeliveryReply, Layout as _, MemoryStore, OutboxStream, RequestId, ShardId,
    SystemCommand,
};

use crate::counter::{CounterCommand, TestHost, command};

const SOURCE: ShardId = ShardId(1);
const TARGET: ShardId = ShardId(2);
/// The record that the source sends after it was restored.
const AFTER_RESTORE: u64 = 1_000_000;

/// Two shards, and the last sequence number that the target has reported as applied.
struct ShardPair {
    source: TestHost,
    target: TestHost,
    applied: u64,
}

impl ShardPair {
    fn post(&mut self, record: u64) {
        let post = CounterCommand::Post(TARGET.into(), record);
        self.source.apply(1, RequestId::NONE, &command(post));
    }

    fn deliver(&mut self) {
        let host = &self.source.host;
        let records =
            host.outbox_records(TARGET, 1 << 20, &self.source.store).expect("memory does not fail");
        let Some(first) = records.first().map(|record| record.sequence) else { return };
        let deliver = SystemCommand::Deliver {
            source: SOURCE,
            stream: OutboxStream(0),
            incarnation: host.outbox_incarnation(TARGET),
            first,
            records: records.into_iter().map(|record| record.bytes).collect(),
        };
        match self.target.apply_system(1, deliver) {
            Answer::Reply(reply) => {
                self.applied = DeliveryReply::from_bytes(&reply).expect("it decodes").applied;
            }
            Answer::Refused(refusal) => panic!("refused: {refusal}"),
        }
    }

    fn acknowledge(&mut self) {
        let acknowledge = SystemCommand::Acknowledge { target: TARGET.into(), upto: self.applied };
        self.source.apply_system(1, acknowledge);
    }
}

/// Copies of both shards, and the sum of the records that were posted before.
struct CopiedPair {
    source: MemoryStore,
    target: MemoryStore,
    posted: u64,
}

/// Runs a script and copies both shards after each step.
/// If `acknowledges` is false, the source never deletes a record.
fn run_and_copy(acknowledges: bool) -> Vec<CopiedPair> {
    let mut pair = ShardPair { source: TestHost::new(), target: TestHost::new(), applied: 0 };
    let (mut posted, mut copies) = (0, Vec::new());
    // The letters mean post, deliver and acknowledge.
    for step in "p p d a p d p a d p a p d a".split(' ') {
        match step {
            "p" => {
                let record = 10_u64.pow(u32::try_from(copies.len() % 6).expect("small"));
                pair.post(record);
                posted += record;
            }
            "d" => pair.deliver(),
            _ if acknowledges => pair.acknowledge(),
            _ => {}
        }
        let (source, target) = (pair.source.store.clone(), pair.target.store.clone());
        copies.push(CopiedPair { source, target, posted });
    }
    copies
}

/// Restores the source of one copy and the target of another. Returns whether each record arrives
/// once.
fn is_exactly_once(source: &CopiedPair, target: &CopiedPair) -> bool {
    let restore = |store: &MemoryStore| {
        let mut host = TestHost::new();
        host.store = store.clone();
        host.index = 1000;
        host.reload();
        host
    };
    let (source_host, target_host) = (restore(&source.source), restore(&target.target));
    let mut pair = ShardPair { source: source_host, target: target_host, applied: 0 };
    pair.post(AFTER_RESTORE);
    for _ in 0..3 {
        pair.deliver();
        pair.acknowledge();
    }
    pair.target.received() == source.posted + AFTER_RESTORE
}

#[test]
fn shards_copied_at_one_instant_neither_lose_nor_repeat_records() {
    for acknowledges in [true, false] {
        for (step, copies) in run_and_copy(acknowledges).iter().enumerate() {
            assert!(is_exactly_once(copies, copies), "step {step}, acknowledges: {acknowledges}");
        }
    }
}

#[test]
fn shards_copied_at_two_instants_lose_or_repeat_records() {
    for (acknowledges, is_older_target_safe) in [(true, false), (false, true)] {
        let copies = run_and_copy(acknowledges);
        let all_exactly_once = |selects_pair: &dyn Fn(usize, usize) -> bool| {
            let pairs = (0..copies.len())
                .flat_map(|source| (0..copies.len()).map(move |target| (source, target)));
            pairs
                .filter(|(source, target)| selects_pair(*source, *target))
                .all(|(source, target)| is_exactly_once(&copies[source], &copies[target]))
        };
        assert_eq!(
            all_exactly_once(&|source, target| target < source),
            is_older_target_safe,
            "acknowledges: {acknowledges}"
        );
        // The target has records that the restored source never sent, and ignores the new ones with
        // the same numbers.
        assert!(
            !all_exactly_once(&|source, target| source < target),
            "acknowledges: {acknowledges}"
        );
    }
}
