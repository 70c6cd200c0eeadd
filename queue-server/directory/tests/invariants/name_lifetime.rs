//! The life of a name: the directory and three shards exchange outbox records, which the tests
//! deliver by hand. See `naming/records.rs` of `tercet-queue-core` for the protocol.

use std::ops::Range;

use proptest::prelude::*;
use tercet_machine::{
    Answer, DeliveryReply, EntryWriter, FeatureLevel, Host, Layout, LogIndex, Machine, MemoryStore,
    RequestId, ShardId, SystemCommand, TimestampMs,
};
use tercet_queue_core::{
    Attributes, Command, Creator, DeadLetterCount, DeadLetterPolicy, NameKind, NewMessage,
    QueueMachine, Refusal, Reply, Schedule, TopicAttributes, TopicCommand, TransactionPolicy,
};
use tercet_queue_directory::limits::NAME_CHECK_DELAY_MS;
use tercet_queue_directory::{
    AssignLocation, Assignment, DirectoryCommand, DirectoryMachine, DirectoryReply,
};

use crate::golden::hex;

/// The time at which a test starts.
const START: TimestampMs = TimestampMs(1_700_000_000_000);

/// A shard with any state machine.
struct Member<M: Machine> {
    id: ShardId,
    store: MemoryStore,
    host: Host<M>,
    now: TimestampMs,
    index: u64,
}

impl<M: Machine + PartialEq> Member<M> {
    fn new(id: ShardId) -> Self {
        let store = MemoryStore::with_feature_level(FeatureLevel::LATEST);
        Self { id, host: store.host(id).expect("empty store"), store, now: START, index: 0 }
    }

    fn run(&mut self, command: &M::Command) -> M::Reply {
        let reply = self.apply(&tercet_machine::Command::Machine(command.to_bytes()));
        M::Reply::from_bytes(&reply).expect("the reply is valid")
    }
}

/// What the tests do with the directory and with shards of queues alike.
trait AnyMember {
    fn apply(&mut self, command: &tercet_machine::Command) -> bytes::Bytes;
    fn advance_ms(&mut self, ms: u64);
    /// Applies one tick if something is due. Returns whether there was one.
    fn tick(&mut self) -> bool;
    /// A delivery for each stream with records for `to`.
    fn deliveries(&self, to: ShardId) -> Vec<SystemCommand>;
}

impl<M: Machine + PartialEq> AnyMember for Member<M> {
    fn apply(&mut self, command: &tercet_machine::Command) -> bytes::Bytes {
        self.index += 1;
        let mut entry = EntryWriter::default();
        entry.push(RequestId::NONE, command);
        let entries = [(LogIndex(self.index), entry.finish(self.now, 1))];
        let outcome = tercet_recorder::apply(&mut self.host, &entries, &self.store)
            .expect("rows in memory can be read");
        self.store.commit(&outcome.rows);
        let reloaded = self.store.host::<M>(self.id).expect("rows are valid");
        assert!(reloaded.machine() == self.host.machine(), "the state is a function of the rows");
        let answer = outcome.answers.into_iter().flatten().next();
        let Some(Answer::Reply(reply)) = answer else { panic!("unexpected answer {answer:?}") };
        reply
    }

    fn advance_ms(&mut self, ms: u64) {
        self.now = self.now.plus(ms);
    }

    fn tick(&mut self) -> bool {
        let due = self.host.machine().due(&self.store, self.now).expect("rows can be read");
        due.map(|command| self.run(&command)).is_some()
    }

    fn deliveries(&self, to: ShardId) -> Vec<SystemCommand> {
        let streams = self.host.outbox_status().into_iter();
        let delivery = |status: tercet_machine::OutboxStatus| {
            let records = self.host.outbox_records(status.target, 1 << 20, &self.store);
            let records = records.expect("rows can be read").into_iter();
            SystemCommand::Deliver {
                source: self.id,
                stream: status.target.stream,
                incarnation: self.host.outbox_incarnation(status.target),
                first: status.first,
                records: records.map(|record| record.bytes).collect(),
            }
        };
        streams.filter(|status| status.target.shard == to).map(delivery).collect()
    }
}

/// The directory is shard 0.
struct Cluster {
    directory: Member<DirectoryMachine>,
    shards: [Member<QueueMachine>; 3],
    /// All records from and to the directory, in hexadecimal digits.
    name_records: Vec<String>,
}

impl Cluster {
    fn new() -> Self {
        let shards = [1, 2, 3].map(|id| Member::new(ShardId(id)));
        Self { directory: Member::new(ShardId::DIRECTORY), shards, name_records: Vec::new() }
    }

    fn shard(&mut self, id: u32) -> &mut Member<QueueMachine> {
        &mut self.shards[id as usize - 1]
    }

    fn member(&mut self, id: u32) -> &mut dyn AnyMember {
        if id == 0 { &mut self.directory } else { self.shard(id) }
    }

    fn assign(&mut self, kind: NameKind, name: &str, shard: u32) -> Assignment {
        let (name, shards) = (name.to_owned(), vec![ShardId(shard)]);
        let command = AssignLocation { kind, name, shards, colocate_with: String::new() };
        match self.directory.run(&DirectoryCommand::AssignLocation(command)) {
            DirectoryReply::Location(Ok(assignment)) => assignment,
            other => panic!("unexpected reply {other:?}"),
        }
    }

    fn create_with(&mut self, name: &str, to: Assignment, attributes: Attributes) -> Reply {
        let command = Command::CreateQueue { name: name.to_owned(), attributes, token: to.token };
        self.shard(to.location.shard.0).run(&command)
    }

    fn create(&mut self, name: &str, shard: u32) {
        let assignment = self.assign(NameKind::Queue, name, shard);
        let reply = self.create_with(name, assignment, Attributes::default());
        assert!(matches!(reply, Reply::Created { .. }), "{reply:?}");
    }

    /// The shards that serve a queue with this name.
    fn holders(&self, name: &str) -> Vec<ShardId> {
        let has_queue =
            |shard: &&Member<QueueMachine>| shard.host.machine().queue_id(name).is_some();
        self.shards.iter().filter(has_queue).map(|shard| shard.id).collect()
    }

    fn run_at_holder(&mut self, name: &str, command: &Command) {
        for shard in self.holders(name) {
            self.shard(shard.0).run(command);
        }
    }

    fn delete(&mut self, name: &str) {
        self.run_at_holder(name, &Command::DeleteQueue { name: name.to_owned() });
    }

    fn migrate(&mut self, name: &str, to: u32) {
        self.run_at_holder(name, &Command::MigrateQueue { name: name.to_owned(), to: ShardId(to) });
    }

    /// The shard at which a lookup arrives, as in the server's router.
    fn route(&mut self, name: &str) -> Option<ShardId> {
        let location = self.directory.host.machine().location(name)?;
        let (mut shard, mut revision) = (location.shard, location.revision);
        loop {
            let machine = self.shard(shard.0).host.machine();
            let migration = machine.outgoing_migration(name).filter(|out| out.revision >= revision);
            match migration.zip(machine.migrated_to(name)) {
                Some((migration, to)) => (shard, revision) = (to, migration.revision + 1),
                None => return Some(shard),
            }
        }
    }

    /// Returns whether there were records.
    fn deliver(&mut self, from: u32, to: u32) -> bool {
        let deliveries = self.member(from).deliveries(ShardId(to));
        for delivery in &deliveries {
            let SystemCommand::Deliver { stream, records, .. } = delivery else { continue };
            if from == 0 || to == 0 {
                self.name_records.extend(records.iter().map(|record| hex(record)));
            }
            let reply = self.member(to).apply(&tercet_machine::Command::System(delivery.clone()));
            let reply = DeliveryReply::from_bytes(&reply).expect("the reply is valid");
            let may_wait = to > 0 && self.shard(to).host.recovery().is_recovered;
            assert!(may_wait || reply.refused.is_none(), "{reply:?}");
            let target = tercet_machine::Destination { shard: ShardId(to), stream: *stream };
            let acknowledge = SystemCommand::Acknowledge { target, upto: reply.applied };
            self.member(from).apply(&tercet_machine::Command::System(acknowledge));
        }
        !deliveries.is_empty()
    }

    /// Applies ticks and delivers records until nothing changes any more.
    fn run_until_idle(&mut self) {
        self.run_until_idle_among(0..4);
    }

    /// As [`Self::run_until_idle`]. The records for other members stay in the outboxes.
    fn run_until_idle_among(&mut self, members: Range<u32>) {
        for _ in 0..1_000 {
            let mut is_busy = false;
            for from in members.clone() {
                is_busy |= self.member(from).tick();
                members.clone().for_each(|to| is_busy |= self.deliver(from, to));
            }
            if !is_busy {
                return;
            }
        }
        panic!("the shards never come to rest");
    }

    fn wait_a_minute(&mut self) {
        self.run_until_idle();
        (0..4).for_each(|id| self.member(id).advance_ms(NAME_CHECK_DELAY_MS));
        self.run_until_idle();
    }

    /// The keys of all rows, except those of the hosts and the one of each state machine itself.
    fn leftovers(&self) -> Vec<String> {
        let keys = |store: &MemoryStore, own: u8| -> Vec<String> {
            let keys = store.rows().map(|(key, _)| key);
            keys.filter(|key| key[0] >= 0x10 && key[0] != own).map(|key| hex(key)).collect()
        };
        let in_shards = self.shards.iter().flat_map(|shard| keys(&shard.store, 0x10));
        in_shards.chain(keys(&self.directory.store, 0x24)).collect()
    }
}

#[test]
fn names_of_deleted_and_never_created_queues_and_topics_are_freed() {
    let mut cluster = Cluster::new();
    cluster.assign(NameKind::Queue, "Never", 1);
    cluster.assign(NameKind::Topic, "never", 2);
    for (name, shard) in [("orders", 1), ("mails", 2), ("moved", 1)] {
        cluster.create(name, shard);
    }
    let token = cluster.assign(NameKind::Topic, "news", 3).token;
    let (name, attributes) = ("news".to_owned(), TopicAttributes::default());
    cluster.shard(3).run(&Command::Topic(TopicCommand::Create { name, attributes, token }));
    for shard in [2, 3] {
        cluster.migrate("moved", shard);
        cluster.wait_a_minute();
    }
    assert_eq!(cluster.directory.host.machine().name_count(), 4, "the live ones stay");

    for name in ["mails", "orders", "moved"] {
        cluster.delete(name);
    }
    cluster.shard(3).run(&Command::Topic(TopicCommand::Delete { name: "news".to_owned() }));
    cluster.wait_a_minute();
    assert_eq!(cluster.leftovers(), [""; 0]);
}

#[test]
fn a_create_that_arrives_after_its_name_was_freed_is_refused() {
    let mut cluster = Cluster::new();
    let late = cluster.assign(NameKind::Queue, "orders", 1);
    let token = cluster.assign(NameKind::Topic, "news", 1).token;
    cluster.wait_a_minute();
    cluster.create("orders", 2);
    let fenced = Reply::Refused(Refusal::TokenFenced);
    assert_eq!(cluster.create_with("orders", late, Attributes::default()), fenced);
    let (name, attributes) = ("news".to_owned(), TopicAttributes::default());
    let create = Command::Topic(TopicCommand::Create { name, attributes, token });
    assert_eq!(cluster.shard(1).run(&create), fenced);
}

#[test]
fn dead_letters_find_a_queue_that_was_created_again_in_another_shard() {
    // The shards of the dead-letter queue before and after. The source is in shard 1.
    for (old, new) in [(1, 2), (2, 3), (2, 1)] {
        let mut cluster = Cluster::new();
        cluster.create("dead", old);
        let (shard, queue) = (Some(ShardId(old)), "dead".to_owned());
        let policy = DeadLetterPolicy { shard, queue, count: DeadLetterCount::Failed, limit: 1 };
        let attributes = Attributes { dead_letter: Some(policy), ..Attributes::default() };
        let assignment = cluster.assign(NameKind::Queue, "orders", 1);
        let Reply::Created { queue } = cluster.create_with("orders", assignment, attributes) else {
            panic!("the queue is created")
        };
        cluster.delete("dead");
        cluster.wait_a_minute();
        cluster.create("dead", new);
        let message = NewMessage { body: "x".into(), ..NewMessage::default() };
        cluster.shard(1).run(&Command::Send { queue, messages: vec![message] });
        cluster.shard(1).run(&Command::Receive { queue, count: 1, lease_ms: Some(1) });
        (0..2).for_each(|_| cluster.wait_a_minute());
        let machine = cluster.shard(new).host.machine();
        let dead = machine.queue_id("dead").and_then(|dead| machine.status(dead));
        assert_eq!(dead.map(|dead| dead.counts.visible), Some(1), "from {old} to {new}");

        cluster.delete("dead");
        cluster.delete("orders");
        cluster.wait_a_minute();
        assert_eq!(cluster.leftovers(), [""; 0]);
        if (old, new) == (1, 2) {
            // Deleted, Check, Unused, Locate, Located and Freed.
            for golden in [
                "0906090464656164",
                "310f050d0904646561640480cf94febb30",
                "0d0d0904646561640480cf94febb30",
                "1106050464656164",
                "310a0d080504646561640402",
                "3116091405046465616404e0a398febb3004e0a398febb30",
            ] {
                let records = &cluster.name_records;
                assert!(records.contains(&golden.to_owned()), "{golden} in {records:?}");
            }
        }
    }
}

#[test]
fn directory_keeps_the_last_location_in_any_order_of_updates() {
    // The queue migrates from shard 1 to shard 2, and back. Each shard reports its arrival.
    for (reporters, expected) in [([2, 1], 1), ([1, 2], 1), ([2, 2], 2)] {
        let mut cluster = Cluster::new();
        cluster.create("orders", 1);
        let first = cluster.directory.host.machine().location("orders").expect("it has a location");
        for to in [2, 1] {
            cluster.migrate("orders", to);
            cluster.run_until_idle_among(1..3);
            assert_eq!(cluster.holders("orders"), [ShardId(to)]);
        }
        for shard in reporters {
            cluster.deliver(shard, 0);
        }
        let last = cluster.directory.host.machine().location("orders").expect("it has a location");
        assert_eq!(last.shard, ShardId(expected), "{reporters:?}");
        assert!(last.revision > first.revision, "a migration raises the revision of the location");
    }
}

#[derive(Clone, Copy, Debug)]
enum Step {
    Assign {
        shard: u32,
    },
    /// Creates the queue with any earlier assignment: the node was slow.
    Create {
        age: usize,
    },
    Delete,
    Migrate {
        to: u32,
    },
    /// Only the records between these shards flow, so that others are overtaken.
    Exchange(u32, u32),
    /// The clocks of the shards drift apart.
    Advance(u32),
}

fn step() -> impl Strategy<Value = Step> {
    prop_oneof![
        2 => (1..4_u32).prop_map(|shard| Step::Assign { shard }),
        3 => (0..3_usize).prop_map(|age| Step::Create { age }),
        1 => Just(Step::Delete),
        3 => (1..4_u32).prop_map(|to| Step::Migrate { to }),
        14 => (0..4_u32, 1..4_u32).prop_map(|(one, other)| Step::Exchange(one, other)),
        2 => Just(Step::Advance(0)),
        1 => (1..4_u32).prop_map(Step::Advance),
    ]
}

/// Checks after each step that a live queue is in one shard and is found there, and at the end that
/// its deletion leaves no row.
fn run_steps(steps: &[Step]) {
    let (mut cluster, mut assignments) = (Cluster::new(), Vec::new());
    for step in steps {
        match *step {
            Step::Assign { shard } => assignments.push(cluster.assign(NameKind::Queue, "q", shard)),
            Step::Create { age } => {
                if let Some(assignment) = assignments.iter().rev().nth(age) {
                    cluster.create_with("q", *assignment, Attributes::default());
                }
            }
            Step::Delete => cluster.delete("q"),
            Step::Migrate { to } => cluster.migrate("q", to),
            Step::Exchange(one, other) => {
                for (from, to) in [(one, other), (other, one), (one, other)] {
                    cluster.member(from).tick();
                    cluster.deliver(from, to);
                }
            }
            Step::Advance(id) => cluster.member(id).advance_ms(NAME_CHECK_DELAY_MS),
        }
        let holders = cluster.holders("q");
        assert!(holders.len() <= 1, "the queue is in {holders:?}");
        assert!(holders.is_empty() || cluster.route("q") == Some(holders[0]));
    }
    cluster.run_until_idle();
    cluster.delete("q");
    cluster.wait_a_minute();
    assert_eq!(cluster.leftovers(), [""; 0]);
}

#[test]
fn a_redirect_is_removed_although_its_shard_reports_after_the_name_was_freed() {
    use Step::{Advance, Assign, Create, Delete, Exchange, Migrate};
    let there = [Migrate { to: 1 }, Exchange(2, 1), Exchange(1, 2)];
    let back = [Migrate { to: 2 }, Exchange(1, 2), Exchange(1, 2)];
    let created = [Assign { shard: 2 }, Create { age: 0 }];
    let freed = [Assign { shard: 1 }, Advance(0), Delete, Exchange(0, 2)];
    for end in [&[][..], &[Assign { shard: 1 }], &[Assign { shard: 3 }, Create { age: 0 }]] {
        run_steps(&[&created[..], &there, &back, &freed, end].concat());
    }
}

const CASES: u32 = if cfg!(feature = "slow") { 256 } else { 16 };

proptest! {
    #![proptest_config(ProptestConfig { cases: CASES, max_shrink_iters: 20_000, failure_persistence: None, ..ProptestConfig::default() })]

    #[test]
    fn a_live_queue_is_in_one_shard_and_is_found_whatever_is_delayed(
        steps in prop::collection::vec(step(), 1..250),
    ) {
        run_steps(&steps);
    }
}

impl<M: Machine + PartialEq> Member<M> {
    /// Continues from an earlier copy.
    fn recover(&mut self, copy: MemoryStore) {
        (self.host, self.store) = (copy.host(self.id).expect("rows are valid"), copy);
        self.advance_ms(1);
        for command in [SystemCommand::Recovered { shard_count: 3 }, SystemCommand::Unlock {}] {
            self.apply(&tercet_machine::Command::System(command));
        }
    }
}

#[test]
fn a_recovered_directory_learns_the_names_and_migrations_that_it_has_lost() {
    let mut cluster = Cluster::new();
    cluster.create("moved", 1);
    let copy = cluster.directory.store.clone();
    cluster.create("late", 2);
    cluster.migrate("moved", 3);
    cluster.wait_a_minute();
    cluster.directory.recover(copy);
    cluster.wait_a_minute();
    let location = |name| cluster.directory.host.machine().location(name).map(|it| it.shard.0);
    assert_eq!((location("late"), location("moved")), (Some(2), Some(3)));
    cluster.delete("late");
    cluster.delete("moved");
    cluster.wait_a_minute();
    assert_eq!(cluster.leftovers(), [""; 0]);
}

#[test]
fn the_names_that_a_recovered_shard_has_lost_are_freed() {
    let mut cluster = Cluster::new();
    cluster.create("kept", 1);
    let copy = cluster.shard(1).store.clone();
    cluster.create("lost", 1);
    cluster.wait_a_minute();
    cluster.shard(1).recover(copy);
    cluster.wait_a_minute();
    assert_eq!((cluster.route("kept"), cluster.route("lost")), (Some(ShardId(1)), None));
}

impl Cluster {
    fn send_in(&mut self, shard: u32, name: &str, body: &'static str) {
        let queue = self.shard(shard).host.machine().queue_id(name).expect("the shard has it");
        // The body is also the message group.
        let group = body.to_owned();
        let messages = vec![NewMessage { body: body.into(), group, ..NewMessage::default() }];
        let reply = self.shard(shard).run(&Command::Send { queue, messages });
        assert!(matches!(reply, Reply::Sent { .. }), "{reply:?}");
    }

    /// Asserts that only one shard has the queue, that lookups end there, and that its name can be
    /// freed. Returns that shard and the number of the queue's messages.
    fn only_copy(&mut self, name: &str) -> (u32, usize) {
        self.wait_a_minute();
        let holders = self.holders(name);
        assert_eq!(holders, Vec::from_iter(self.route(name)));
        let bodies = self.shard(holders[0].0).store.bodies().count();
        self.delete(name);
        self.wait_a_minute();
        assert_eq!(self.leftovers(), [""; 0]);
        (holders[0].0, bodies)
    }
}

#[test]
fn a_queue_that_a_recovery_brings_back_is_merged_into_the_one_that_has_its_name() {
    type Lost = fn(&mut Cluster);
    // What shard 1 forgets, where the queue is afterwards, and its messages.
    let table: [(Lost, (u32, usize)); 5] = [
        (|cluster| cluster.migrate("q", 2), (2, 3)),
        (
            |cluster| {
                cluster.migrate("q", 2);
                cluster.run_until_idle();
                cluster.migrate("q", 3);
            },
            (3, 3),
        ),
        (|cluster| cluster.delete("q"), (1, 2)),
        (
            |cluster| {
                cluster.delete("q");
                cluster.wait_a_minute();
                cluster.create("q", 2);
            },
            (2, 2),
        ),
        (
            |cluster| {
                cluster.migrate("q", 2);
                cluster.run_until_idle();
                cluster.delete("q");
                cluster.wait_a_minute();
            },
            (1, 2),
        ),
    ];
    for (case, (lose, expected)) in table.into_iter().enumerate() {
        for is_directory_recovered in [false, true] {
            let mut cluster = Cluster::new();
            cluster.create("q", 1);
            cluster.send_in(1, "q", "old");
            let copy = cluster.shard(1).store.clone();
            let directory = cluster.directory.store.clone();
            (0..4).for_each(|id| cluster.member(id).advance_ms(1));
            lose(&mut cluster);
            cluster.wait_a_minute();
            cluster.shard(1).recover(copy);
            if is_directory_recovered {
                cluster.directory.recover(directory);
            }
            // As from a subscription, which knows only the old shard.
            cluster.send_in(1, "q", "new");
            assert_eq!(cluster.only_copy("q"), expected, "{case}, {is_directory_recovered}");
        }
    }
}

#[test]
fn a_stray_takes_its_name_again_when_the_other_queue_is_deleted() {
    let mut cluster = Cluster::new();
    cluster.create("q", 1);
    let copy = cluster.shard(1).store.clone();
    cluster.migrate("q", 2);
    cluster.wait_a_minute();
    cluster.delete("q");
    cluster.shard(1).recover(copy);
    assert_eq!(cluster.only_copy("q"), (1, 0));
}

#[test]
fn a_name_that_is_created_again_after_the_directory_has_lost_it_keeps_its_messages() {
    let mut cluster = Cluster::new();
    let copy = cluster.directory.store.clone();
    cluster.create("q", 1);
    cluster.send_in(1, "q", "old");
    cluster.wait_a_minute();
    cluster.directory.recover(copy);
    cluster.create("q", 2);
    assert_eq!(cluster.only_copy("q"), (2, 1));
}

#[test]
fn a_stray_is_merged_into_a_message_group_that_began_during_the_migration() {
    let mut cluster = Cluster::new();
    cluster.create("q", 1);
    cluster.send_in(1, "q", "old");
    let copy = cluster.shard(1).store.clone();
    cluster.migrate("q", 2);
    while cluster.holders("q") != [ShardId(2)] {
        _ = cluster.deliver(1, 2) || cluster.deliver(2, 1) || cluster.shard(1).tick();
    }
    cluster.send_in(2, "q", "new");
    cluster.wait_a_minute();
    cluster.shard(1).recover(copy);
    cluster.send_in(1, "q", "new");
    assert_eq!(cluster.only_copy("q"), (2, 4));
}

#[test]
fn a_shard_that_has_forgotten_the_arrival_of_a_queue_does_not_take_it_from_where_it_is_now() {
    for (route, expected) in [(&[2][..], (2, 0)), (&[2, 3], (3, 1)), (&[2, 1], (1, 1))] {
        let mut cluster = Cluster::new();
        cluster.create("q", 1);
        cluster.send_in(1, "q", "old");
        let copy = cluster.shard(2).store.clone();
        for shard in route {
            cluster.migrate("q", *shard);
            cluster.wait_a_minute();
        }
        cluster.shard(2).recover(copy);
        assert_eq!(cluster.only_copy("q"), expected, "{route:?}");
    }
}

#[test]
fn the_name_of_a_forgotten_queue_is_kept_while_its_source_is_away() {
    let mut cluster = Cluster::new();
    cluster.create("q", 3);
    let copy = cluster.shard(2).store.clone();
    cluster.migrate("q", 2);
    cluster.run_until_idle();
    cluster.shard(2).recover(copy);
    for _ in 0..2 {
        cluster.run_until_idle_among(0..3);
        (0..4).for_each(|id| cluster.member(id).advance_ms(NAME_CHECK_DELAY_MS));
    }
    cluster.run_until_idle_among(0..3);
    assert_eq!(cluster.route("q"), Some(ShardId(2)));
    assert_eq!(cluster.only_copy("q"), (2, 0));
}

#[test]
fn a_merge_keeps_half_messages_and_schedules_unless_they_are_those_of_an_old_copy() {
    for is_old_copy in [false, true] {
        let mut cluster = Cluster::new();
        let directory = cluster.directory.store.clone();
        let assignment = cluster.assign(NameKind::Queue, "q", 1);
        let transaction = Some(TransactionPolicy { first_check_s: 3_600, max_checks: 3 });
        let attributes = Attributes { transaction, ..Attributes::default() };
        cluster.create_with("q", assignment, attributes.clone());
        let queue = cluster.shard(1).host.machine().queue_id("q").expect("it was created");
        let half = NewMessage { body: "half".into(), is_half: true, ..NewMessage::default() };
        let reply = cluster.shard(1).run(&Command::Send { queue, messages: vec![half] });
        let Reply::Sent { ids, .. } = reply else { panic!("unexpected reply {reply:?}") };
        let put = Command::PutSchedule { queue, schedule: schedule_without_runs() };
        assert_eq!(cluster.shard(1).run(&put), Reply::Done);
        cluster.wait_a_minute();
        if is_old_copy {
            let copy = cluster.shard(1).store.clone();
            cluster.shard(1).run(&Command::Confirm { queue, ids, is_commit: false });
            cluster.shard(1).run(&Command::DeleteSchedule { queue, name: "nightly".to_owned() });
            cluster.migrate("q", 2);
            cluster.wait_a_minute();
            cluster.shard(1).recover(copy);
        } else {
            cluster.directory.recover(directory);
            let assignment = cluster.assign(NameKind::Queue, "q", 2);
            cluster.create_with("q", assignment, attributes);
        }
        cluster.wait_a_minute();
        assert_eq!(cluster.holders("q"), [ShardId(2)]);
        let merged = cluster.shard(2);
        let machine = merged.host.machine();
        let schedules = machine.schedules(machine.queue_id("q").expect("it is here")).count();
        let kept = usize::from(!is_old_copy);
        assert_eq!((merged.store.bodies().count(), schedules), (kept, kept), "{is_old_copy}");
    }
}

fn schedule_without_runs() -> Schedule {
    Schedule {
        name: "nightly".to_owned(),
        cron: "c".to_owned(),
        time_zone: "z".to_owned(),
        body: "x".into(),
        attribute_bytes: 0,
        group: String::new(),
        next: None,
        last: None,
        revision: 0,
        is_suspended: false,
        skips_next: false,
        is_paused: false,
        sealed_size: None,
        creator: Creator::default(),
    }
}
