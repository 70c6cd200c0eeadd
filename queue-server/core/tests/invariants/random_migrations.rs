//! Uses a queue while it migrates back and forth, with steps in any order, repeated outbox records
//! and reloads: no message may be lost, duplicated, leased twice, or delivered before an earlier
//! one of its message group.

use std::collections::BTreeMap;

use proptest::prelude::{ProptestConfig, Strategy, any, prop_oneof, proptest};
use tercet_machine::TimestampMs;
use tercet_queue_core::{
    Attributes, Command, DeliveryNumber, MessageId, NewMessage, QueueId, Reply, SettleAction,
    Settlement,
};

use crate::migrations::{REMOTE, deliver_outbox_with, run_until_idle, start_migration, tick_once};
use crate::test_shard::{SHARD, TestShard, message, settled_ok};

const LEASE_MS: u64 = 5_000;

#[derive(Clone, Debug)]
enum Step {
    /// The number of the message group (0 for none), and the delay in milliseconds.
    Send(u8, u64),
    Receive(u32),
    Ack(usize),
    AckLate(usize),
    Release(usize, u64),
    Migrate,
    Cancel,
    /// Applies one tick, in the remote shard if true.
    Tick(bool),
    /// Delivers outbox records.
    Deliver {
        is_back: bool,
        is_single: bool,
        is_acknowledged: bool,
    },
    Advance(u64),
}

fn steps() -> impl Strategy<Value = Vec<Step>> {
    let step = prop_oneof![
        6 => (0_u8..3, prop_oneof![3 => 0_u64..1, 1 => 1_u64..9_000]).prop_map(|(group, delay)| Step::Send(group, delay)),
        5 => (1_u32..4).prop_map(Step::Receive),
        4 => any::<usize>().prop_map(Step::Ack),
        2 => any::<usize>().prop_map(Step::AckLate),
        2 => (any::<usize>(), 0_u64..3_000).prop_map(|(pick, delay)| Step::Release(pick, delay)),
        2 => proptest::prelude::Just(Step::Migrate),
        1 => proptest::prelude::Just(Step::Cancel),
        6 => any::<bool>().prop_map(Step::Tick),
        9 => (any::<bool>(), any::<bool>(), any::<bool>())
            .prop_map(|(is_back, is_single, is_acknowledged)| Step::Deliver { is_back, is_single, is_acknowledged }),
        1 => (1_u64..6_000).prop_map(Step::Advance),
    ];
    proptest::collection::vec(step, 1..120)
}

/// What a client can expect of a message that it has sent.
struct SentMessage {
    group: u8,
    /// When it becomes visible.
    due: TimestampMs,
    number: u64,
    lease: Option<(DeliveryNumber, TimestampMs)>,
    is_acked: bool,
}

struct Simulation {
    shards: [TestShard; 2],
    expected: BTreeMap<MessageId, SentMessage>,
    receipts: Vec<(MessageId, DeliveryNumber)>,
    sent: u64,
}

impl Simulation {
    fn new() -> Self {
        let (local, _) = TestShard::with_queue(Attributes::default());
        let remote = TestShard::with_id(REMOTE);
        Self { shards: [local, remote], expected: BTreeMap::new(), receipts: Vec::new(), sent: 0 }
    }

    /// The index of the shard in which the queue can be used now, if any, and its id there.
    fn owner(&self) -> Option<(usize, QueueId)> {
        let found: Vec<_> = (0..2)
            .filter_map(|at| Some((at, self.shards[at].machine().queue_id("orders")?)))
            .collect();
        assert!(found.len() <= 1, "only one shard accepts commands");
        found.first().copied()
    }

    fn now(&self) -> TimestampMs {
        self.shards[0].now
    }

    fn step(&mut self, step: &Step) {
        match *step {
            Step::Send(group, delay_ms) => self.send(group, delay_ms),
            Step::Receive(count) => self.receive(count),
            Step::Ack(pick) => self.ack(pick),
            Step::AckLate(pick) => self.ack_late(pick),
            Step::Release(pick, delay_ms) => self.release(pick, delay_ms),
            Step::Migrate => {
                if let Some((at, _)) = self.owner() {
                    start_migration(&mut self.shards[at], if at == 0 { REMOTE } else { SHARD });
                }
            }
            Step::Cancel => {
                let cancel = Command::CancelMigration { name: "orders".to_owned() };
                self.shards.iter_mut().for_each(|test| drop(test.run(&cancel)));
            }
            Step::Tick(at) => drop(tick_once(&mut self.shards[usize::from(at)])),
            Step::Deliver { is_back, is_single, is_acknowledged } => {
                let [local, remote] = &mut self.shards;
                let (from, to) = if is_back { (remote, local) } else { (local, remote) };
                deliver_outbox_with(from, to, if is_single { 0 } else { 1 << 20 }, is_acknowledged);
            }
            Step::Advance(ms) => self.shards.iter_mut().for_each(|test| test.advance_ms(ms)),
        }
    }

    fn send(&mut self, group: u8, delay_ms: u64) {
        let Some((at, queue)) = self.owner() else { return };
        let name = if group == 0 { String::new() } else { group.to_string() };
        // A delayed message has no position until its delay ends.
        let (group, name) = if delay_ms > 0 { (0, String::new()) } else { (group, name) };
        let sent = self.shards[at].run(&Command::Send {
            queue,
            messages: vec![NewMessage { group: name, ..message("x", delay_ms) }],
        });
        let Reply::Sent { ids, .. } = sent else { panic!("unexpected reply {sent:?}") };
        self.sent += 1;
        let due = self.now().plus(delay_ms);
        let expected = SentMessage { group, due, number: self.sent, lease: None, is_acked: false };
        assert!(self.expected.insert(ids[0], expected).is_none(), "ids are unique");
    }

    fn receive(&mut self, count: u32) {
        let Some((at, queue)) = self.owner() else { return };
        let now = self.now();
        for delivery in self.shards[at].receive(queue, count, LEASE_MS) {
            let expected =
                self.expected.get(&delivery.id).expect("only sent messages are received");
            assert!(!expected.is_acked, "acked messages are not received again");
            assert!(expected.due <= now, "the delay has ended");
            assert!(
                expected.lease.is_none_or(|(_, until)| until <= now),
                "no message is leased twice"
            );
            assert!(
                expected.lease.is_none_or(|(former, _)| former < delivery.receipt),
                "receipts only grow"
            );
            let (group, number) = (expected.group, expected.number);
            let is_before = |other: &SentMessage| {
                other.group == group && other.number < number && !other.is_acked
            };
            assert!(
                group == 0 || !self.expected.values().any(is_before),
                "message groups keep their order"
            );
            if let Some(expected) = self.expected.get_mut(&delivery.id) {
                expected.lease = Some((delivery.receipt, now.plus(LEASE_MS)));
            }
            self.receipts.push((delivery.id, delivery.receipt));
        }
    }

    /// Selects one of the receipts so far. Returns its message, the receipt, and whether it must be
    /// valid.
    fn pick(&self, pick: usize) -> Option<(MessageId, DeliveryNumber, bool)> {
        let (id, receipt) = *self.receipts.get(pick.checked_rem(self.receipts.len())?)?;
        let expected = self.expected.get(&id)?;
        let is_live =
            expected.lease.is_some_and(|(last, until)| last == receipt && self.now() < until);
        Some((id, receipt, is_live && !expected.is_acked))
    }

    fn ack(&mut self, pick: usize) {
        let (Some((at, queue)), Some((id, receipt, is_valid))) = (self.owner(), self.pick(pick))
        else {
            return;
        };
        let result = self.shards[at].ack(queue, &[receipt]);
        assert_eq!(result[0].is_none(), is_valid, "a receipt is valid as long as its lease");
        if let Some(expected) = self.expected.get_mut(&id).filter(|_| is_valid) {
            expected.is_acked = true;
        }
    }

    /// Acks a message with its last receipt, which holds even if the lease has ended.
    fn ack_late(&mut self, pick: usize) {
        let (Some((at, queue)), Some((id, ..))) = (self.owner(), self.pick(pick)) else { return };
        let expected = self.expected.get_mut(&id).expect("it was sent");
        let (receipt, _) = expected.lease.expect("it was received");
        let settlement = Settlement { receipt, message: Some(id), action: SettleAction::AckLate };
        let reply = self.shards[at].run(&Command::Settle { queue, settlements: vec![settlement] });
        assert_eq!(reply == settled_ok(), !expected.is_acked, "{reply:?}");
        expected.is_acked = true;
    }

    fn release(&mut self, pick: usize, delay_ms: u64) {
        let (Some((at, queue)), Some((id, receipt, is_valid))) = (self.owner(), self.pick(pick))
        else {
            return;
        };
        self.shards[at].release(queue, receipt, delay_ms);
        let now = self.now();
        if let Some(expected) = self.expected.get_mut(&id).filter(|_| is_valid) {
            (expected.lease, expected.due) = (Some((receipt, now)), now.plus(delay_ms));
        }
    }

    /// Completes everything that is pending, and receives all remaining messages.
    fn finish(&mut self) {
        let [local, remote] = &mut self.shards;
        run_until_idle(local, remote);
        local.advance_ms(60_000);
        remote.advance_ms(60_000);
        run_until_idle(local, remote);
        let rest = self.expected.values().filter(|expected| !expected.is_acked).count();
        let (at, queue) = self.owner().expect("the migration ends");
        let counts = self.shards[at].counts(queue);
        assert_eq!(
            counts,
            (u64::try_from(rest).expect("few"), 0, 0),
            "nothing is lost or duplicated"
        );
        let mut left = rest;
        while left > 0 {
            let before = self.receipts.len();
            self.receive(16);
            assert!(self.receipts.len() > before, "all remaining messages can be received");
            for pick in before..self.receipts.len() {
                self.ack(pick);
            }
            left = left.saturating_sub(self.receipts.len() - before);
        }
        assert_eq!(
            self.shards.iter().map(TestShard::leftover_rows).sum::<usize>(),
            0,
            "nothing remains anywhere"
        );
    }
}

const CASES: u32 = if cfg!(feature = "slow") { 300 } else { 8 };

proptest! {
    #![proptest_config(ProptestConfig { cases: CASES, failure_persistence: None, ..ProptestConfig::default() })]

    #[test]
    fn queue_in_use_loses_and_duplicates_nothing_during_a_migration(steps in steps()) {
        let mut simulation = Simulation::new();
        for step in &steps {
            simulation.step(step);
        }
        simulation.finish();
    }
}
