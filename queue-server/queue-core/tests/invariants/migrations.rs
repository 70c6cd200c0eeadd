//! Migrations: a queue moves to another group with all its messages while clients use it.

use bytes::Bytes;
use machine::{
    DeliveryReply, EntryWriter, GroupId, Layout as _, LogIndex, Machine as _, MemoryStore,
    RequestId, SystemCommand,
};
use queue_core::limits::{DEAD_LETTER_RETRY_MS, MAX_LANES_PER_QUEUE};
use queue_core::{
    AssignLocation, Attributes, Command, DeadLetterCount, DeadLetterPolicy, DirectoryCommand,
    DirectoryMachine, DueWork, MessageId, MigrationPhase, NameKind, NewMessage, QueueId, Refusal,
    Reply, TransactionPolicy,
};

use crate::golden::hex;
use crate::group_transfers::lane;
use crate::test_group::{GROUP, START, TestGroup, message, policy, released};

pub(crate) const FAR: GroupId = GroupId(9);

/// Delivers the first records of each outbox stream to the other group. Returns whether any was
/// applied.
pub(crate) fn carry(
    from: &mut TestGroup,
    to: &mut TestGroup,
    max_bytes: usize,
    is_acknowledged: bool,
) -> bool {
    let mut has_migrated = false;
    let streams =
        from.host.outbox_status().into_iter().filter(|status| status.target.group == to.group);
    for status in streams.collect::<Vec<_>>() {
        let records = from
            .host
            .outbox_records(status.target, max_bytes, &from.store)
            .expect("rows can be read");
        let records = records.into_iter().map(|record| record.bytes).collect();
        let (source, stream, epoch) = (from.group, status.target.stream, from.host.outbox_epoch());
        let reply = to.run_system(SystemCommand::Deliver {
            source,
            stream,
            epoch,
            first: status.first,
            records,
        });
        let delivery = DeliveryReply::from_bytes(&reply).expect("reply is valid");
        assert_eq!(delivery.refused, None, "no record is rejected");
        if is_acknowledged {
            from.run_system(SystemCommand::Acknowledge {
                target: status.target,
                upto: delivery.applied,
            });
        }
        has_migrated |= delivery.applied >= status.first;
    }
    has_migrated
}

/// Applies one tick if something is due. Returns whether there was one.
pub(crate) fn tick_once(test: &mut TestGroup) -> bool {
    let command = test.machine().due(&test.store, test.now).expect("rows in memory can be read");
    command.is_some_and(|command| matches!(test.run(&command), Reply::Ticked { .. }))
}

/// Applies ticks and delivers records until nothing changes any more.
pub(crate) fn settle(near: &mut TestGroup, there: &mut TestGroup) {
    loop {
        let ticked = tick_once(near) | tick_once(there);
        if !(carry(near, there, 1 << 20, true) | carry(there, near, 1 << 20, true) | ticked) {
            return;
        }
    }
}

pub(crate) fn start(test: &mut TestGroup, to: GroupId) -> Reply {
    test.run(&Command::MigrateQueue { name: "orders".to_owned(), to })
}

pub(crate) fn phase(test: &TestGroup) -> Option<MigrationPhase> {
    test.machine().outgoing_migration("orders").map(|outgoing| outgoing.phase)
}

/// Continues until the source has reached a phase.
pub(crate) fn until(near: &mut TestGroup, there: &mut TestGroup, wanted: MigrationPhase) {
    for _ in 0..100 {
        if phase(near) == Some(wanted) {
            return;
        }
        if !carry(near, there, 1 << 20, true) && !carry(there, near, 1 << 20, true) {
            tick_once(near);
        }
    }
    panic!("the move does not come to {wanted:?}, it is at {:?}", phase(near));
}

fn groups(attributes: Attributes) -> (TestGroup, QueueId, TestGroup) {
    let (near, queue) = TestGroup::with_queue(attributes);
    let mut there = TestGroup::of(FAR);
    there.create("other", Attributes::default());
    (near, queue, there)
}

fn send(test: &mut TestGroup, queue: QueueId, messages: Vec<NewMessage>) -> Vec<MessageId> {
    match test.run(&Command::Send { queue, messages }) {
        Reply::Sent { ids, .. } => ids,
        other => panic!("unexpected other {other:?}"),
    }
}

fn grouped(body: &'static str) -> NewMessage {
    NewMessage { group: "g".to_owned(), ..message(body, 0) }
}

fn here(test: &TestGroup) -> QueueId {
    test.machine().queue_id("orders").expect("the queue exists")
}

#[test]
fn messages_of_every_state_migrate_and_receipts_stay_valid() {
    let attributes = Attributes { dedup_window_s: 600, ..Attributes::default() };
    let (mut near, queue, mut there) = groups(attributes);
    let known = NewMessage { dedup_id: "once".to_owned(), ..message("known", 0) };
    let ids = send(
        &mut near,
        queue,
        vec![message("out", 0), message("tried", 0), known.clone(), message("later", 9_000)],
    );
    let taken = near.receive(queue, 2, 60_000);
    assert_eq!(near.release(queue, taken[1].receipt, 0, true), released());
    let before = near.status(queue);
    assert_eq!(start(&mut near, FAR), Reply::Done);
    settle(&mut near, &mut there);
    let target = here(&there);
    assert_eq!(
        (phase(&near), near.remains()),
        (Some(MigrationPhase::Done), 0),
        "the source keeps only the redirect"
    );
    assert_eq!(there.counts(target), (2, 1, 1));
    let after = there.status(target);
    assert_eq!(
        (after.totals, after.attributes, after.created),
        (before.totals, before.attributes, before.created)
    );
    assert_eq!(there.machine().incoming_migration(target), None, "it is complete");
    assert_eq!(
        there.ack(target, &[taken[0].receipt]),
        [None],
        "the receipt is valid in the new group"
    );
    assert_eq!(send(&mut there, target, vec![known]), ids[2..3], "a repeated send is a duplicate");
    let again = there.receive(target, 9, 60_000);
    let bodies: Vec<String> = again.iter().map(|delivery| there.body(delivery.id)).collect();
    assert_eq!(bodies, ["tried", "known"]);
    assert_eq!((again[0].attempts.received, again[0].attempts.failed), (2, 1), "attempts are kept");
    assert!(again.iter().all(
        |delivery| delivery.receipt.0 & 0xfff_ffff_ffff > taken[1].receipt.0 & 0xfff_ffff_ffff
    ));
    there.pass(9_000);
    there.tick();
    assert_eq!(there.take(target, 9, 60_000), ["later"]);
}

#[test]
fn half_messages_migrate_and_can_be_decided() {
    let transaction = Some(TransactionPolicy { first_check_s: 5, max_checks: 3 });
    let (mut near, queue, mut there) = groups(Attributes { transaction, ..Attributes::default() });
    let half = |body| NewMessage { is_half: true, ..message(body, 0) };
    let ids = send(&mut near, queue, vec![half("yes"), half("no"), half("late")]);
    start(&mut near, FAR);
    settle(&mut near, &mut there);
    let target = here(&there);
    let confirm = |there: &mut TestGroup, ids: &[MessageId], is_commit| {
        there.run(&Command::Confirm { queue: target, ids: ids.to_vec(), is_commit })
    };
    assert_eq!(confirm(&mut there, &ids[..1], true), released());
    assert_eq!(confirm(&mut there, &ids[1..2], false), released());
    assert_eq!(confirm(&mut there, &ids[1..2], false), released(), "the same outcome");
    assert_eq!(there.take(target, 9, 1_000), ["yes"]);
    there.pass(5_000);
    let reply = there.run(&Command::TakeTransactionChecks { queue: target, count: 9 });
    assert!(
        matches!(reply, Reply::TransactionChecks { checks } if checks.len() == 1 && checks[0].id == ids[2])
    );
}

#[test]
fn source_redirects_after_the_cutover() {
    let (mut near, queue, mut there) = groups(Attributes::default());
    send(&mut near, queue, vec![message("a", 0), message("b", 0)]);
    let receipt = near.receive(queue, 1, 60_000)[0].receipt;
    start(&mut near, FAR);
    assert_eq!(start(&mut near, FAR), Reply::Refused(Refusal::QueueMigrating));
    send(&mut near, queue, vec![message("until the cutover", 0)]);
    until(&mut near, &mut there, MigrationPhase::Leases);
    let moved = [
        Command::Send { queue, messages: vec![message("c", 0)] },
        Command::Receive { queue, count: 1, lease_ms: None },
        Command::Ack { queue, receipts: vec![receipt] },
        Command::Purge { queue },
        Command::DeleteQueue { name: "orders".to_owned() },
        Command::CreateQueue { name: "orders".to_owned(), attributes: Attributes::default() },
        Command::MigrateQueue { name: "orders".to_owned(), to: FAR },
    ];
    for command in &moved {
        assert_eq!(near.run(command), Reply::Refused(Refusal::QueueMigrated), "{command:?}");
    }
    assert_eq!(
        near.run(&Command::CancelMigration { name: "orders".to_owned() }),
        Reply::Refused(Refusal::MigrationCutOver)
    );
    let (_, machine) = (near.machine().migrated_to("orders"), there.machine());
    assert_eq!(
        (near.machine().migrated_to("orders"), machine.queue_id("orders")),
        (Some(FAR), None),
        "not open yet"
    );
    assert!(machine.incoming_queue_id("orders").is_some());
    settle(&mut near, &mut there);
    for command in &moved {
        assert_eq!(
            near.run(command),
            Reply::Refused(Refusal::QueueMigrated),
            "{command:?}, when all has gone"
        );
    }
    let target = here(&there);
    assert_eq!(there.ack(target, &[receipt]), [None]);
    assert_eq!(there.take(target, 9, 1_000), ["b", "until the cutover"]);
}

#[test]
fn message_group_keeps_its_order_during_a_migration() {
    // Retained messages must not block the following ones.
    for rewind_s in [0, 60] {
        order_during_migration(rewind_s);
    }
}

fn order_during_migration(rewind_s: u32) {
    let (mut near, queue, mut there) = groups(Attributes { rewind_s, ..Attributes::default() });
    send(&mut near, queue, vec![grouped("1"), grouped("2"), grouped("3")]);
    let first = near.receive(queue, 1, 60_000)[0];
    send(&mut near, queue, vec![message("free", 0)]);
    start(&mut near, FAR);
    until(&mut near, &mut there, MigrationPhase::Backlog);
    carry(&mut near, &mut there, 1 << 20, true);
    let target = here(&there);
    send(&mut there, target, vec![grouped("4"), message("new", 0)]);
    assert_eq!(there.take(target, 9, 60_000), ["new"], "available messages are received at once");
    assert_eq!(there.ack(target, &[first.receipt]), [None]);
    assert_eq!(
        there.take(target, 9, 60_000),
        Vec::<String>::new(),
        "earlier ones have not arrived yet"
    );
    settle(&mut near, &mut there);
    assert_eq!(there.machine().incoming_migration(target), None);
    let mut order = Vec::new();
    loop {
        let taken = there.receive(target, 1, 60_000);
        let Some(delivery) = taken.first() else { break };
        order.push(there.body(delivery.id));
        assert_eq!(there.ack(target, &[delivery.receipt]), [None]);
    }
    order.retain(|body| body != "free");
    assert_eq!(order, ["2", "3", "4"]);
    let lanes = there.status(target).memory.lanes;
    assert!(rewind_s > 0 || lanes == 0, "deferred lanes are removed: {lanes}");
}

#[test]
fn migration_completes_when_the_queue_has_no_free_lane() {
    let (mut near, queue, mut there) = groups(Attributes::default());
    let alone =
        |group: &str, delay_ms| NewMessage { group: group.to_owned(), ..message("x", delay_ms) };
    send(&mut near, queue, vec![alone("out", 0), alone("waiting", 0), alone("delayed", 5_000)]);
    near.receive(queue, 1, 60_000);
    start(&mut near, FAR);
    carry(&mut near, &mut there, 1 << 20, true);
    let target = there.machine().incoming_queue_id("orders").expect("it is on its way");
    there.insert_rows((1..=MAX_LANES_PER_QUEUE).map(|number| lane(target, number)));
    settle(&mut near, &mut there);
    assert_eq!((phase(&near), near.remains()), (Some(MigrationPhase::Done), 0));
    assert_eq!(
        (there.machine().incoming_migration(target), there.counts(target)),
        (None, (1, 1, 1))
    );
}

#[test]
fn full_incoming_queue_does_not_block_its_migration() {
    let (mut near, queue, mut there) =
        groups(Attributes { max_messages: 2, ..Attributes::default() });
    let source = near.create("source", policy("orders", DeadLetterCount::Failed, 1));
    send(&mut near, source, vec![message("letter", 0)]);
    send(&mut near, queue, vec![grouped("1"), grouped("2")]);
    start(&mut near, FAR);
    until(&mut near, &mut there, MigrationPhase::Backlog);
    carry(&mut near, &mut there, 1 << 20, true);
    let target = here(&there);
    // Full of messages that wait for earlier ones of their message group.
    send(&mut there, target, vec![grouped("3"), grouped("4")]);
    let dead = near.receive(source, 1, 60_000)[0];
    assert_eq!(near.release(source, dead.receipt, 0, true), released());
    let (delivery, seq, body) = (dead.receipt, dead.seq, Some(Bytes::from_static(b"letter")));
    let letter =
        Command::Tick { items: vec![DueWork::Lease { queue: source, delivery, seq, body }] };
    assert_eq!(near.run(&letter), Reply::Ticked { applied: 1, readied: vec![] }, "it moves first");
    settle(&mut near, &mut there);
    assert_eq!(
        (phase(&near), there.machine().incoming_migration(target)),
        (Some(MigrationPhase::Done), None)
    );
    let mut order = Vec::new();
    while let Some(delivery) = there.receive(target, 1, 60_000).pop() {
        order.push(there.body(delivery.id));
        assert_eq!(there.ack(target, &[delivery.receipt]), [None]);
    }
    order.retain(|body| body != "letter");
    assert_eq!(order, ["1", "2", "3", "4"]);
}

#[test]
fn unavailable_queue_migrates_before_the_backlog_of_another() {
    let (mut near, queue, mut there) = groups(Attributes::default());
    let hot =
        near.create("hot", Attributes { max_message_bytes: 1 << 20, ..Attributes::default() });
    let large = NewMessage { body: Bytes::from(vec![b'x'; 1 << 20]), ..NewMessage::default() };
    send(&mut near, hot, vec![large; 15]);
    send(&mut near, queue, vec![message("out", 0), message("waits", 0)]);
    near.receive(queue, 1, 60_000);
    // The backlog of the first queue is larger than a tick when the other one is cut over.
    for name in ["hot", "orders"] {
        assert_eq!(
            near.run(&Command::MigrateQueue { name: name.to_owned(), to: FAR }),
            Reply::Done
        );
        assert!(
            carry(&mut near, &mut there, 1 << 20, true)
                && carry(&mut there, &mut near, 1 << 20, true)
        );
        assert!(
            tick_once(&mut near) && near.machine().migrated_to(name) == Some(FAR),
            "{name} is cut"
        );
    }
    assert!(tick_once(&mut near) && near.machine().messages_left_to_migrate("hot") > 4);
    assert_eq!(phase(&near), Some(MigrationPhase::Backlog), "it is open for use where it goes");
}

#[test]
fn purge_drops_messages_that_have_not_arrived_yet() {
    let (mut near, queue, mut there) = groups(Attributes::default());
    send(&mut near, queue, vec![message("old", 0), message("held", 0), message("delayed", 5_000)]);
    let held = near.receive(queue, 1, 60_000)[0];
    start(&mut near, FAR);
    until(&mut near, &mut there, MigrationPhase::Backlog);
    carry(&mut near, &mut there, 1 << 20, true);
    let target = here(&there);
    assert_eq!(there.machine().incoming_migration(target).map(|incoming| incoming.left), Some(2));
    there.run(&Command::Purge { queue: target });
    send(&mut there, target, vec![message("new", 0)]);
    settle(&mut near, &mut there);
    assert_eq!((there.counts(target), there.status(target).totals.purged), ((1, 1, 0), 2));
    assert_eq!(there.ack(target, &[held.receipt]), [None]);
    assert_eq!(there.take(target, 9, 1_000), ["new"]);
}

#[test]
fn rejected_or_cancelled_migration_leaves_the_queue() {
    let (mut near, queue, mut there) = groups(Attributes::default());
    there.create("orders", Attributes::default());
    send(&mut near, queue, vec![message("a", 0)]);
    start(&mut near, FAR);
    settle(&mut near, &mut there);
    assert_eq!(phase(&near), Some(MigrationPhase::Rejected(Refusal::QueueExists)));
    there.run(&Command::DeleteQueue { name: "orders".to_owned() });
    let cancel = Command::CancelMigration { name: "orders".to_owned() };
    assert_eq!(near.run(&cancel), Reply::Refused(Refusal::MigrationMissing));
    // Before and after the answer.
    for steps in [0, 2] {
        start(&mut near, FAR);
        if steps > 0 {
            until(&mut near, &mut there, MigrationPhase::DedupIds);
        }
        assert_eq!(near.run(&cancel), Reply::Done);
        settle(&mut near, &mut there);
        assert_eq!(phase(&near), Some(MigrationPhase::Cancelled));
        assert_eq!(
            (there.machine().queue_id("orders"), there.machine().incoming_queue_id("orders")),
            (None, None)
        );
        assert_eq!(there.remains(), 0, "the target has no rows");
    }
    start(&mut near, FAR);
    near.run(&Command::DeleteQueue { name: "orders".to_owned() });
    settle(&mut near, &mut there);
    assert_eq!(
        (there.machine().incoming_queue_id("orders"), there.remains(), near.remains()),
        (None, 0, 0)
    );
}

#[test]
fn rejected_migration_does_not_cancel_another_one() {
    let (mut near, _, mut there) = groups(Attributes::default());
    near.create("bills", Attributes::default());
    there.create("orders", Attributes::default());
    let mut entry = EntryWriter::default();
    for name in ["bills", "orders"] {
        let command = Command::MigrateQueue { name: name.to_owned(), to: FAR };
        entry.push(RequestId::NONE, &machine::Command::Machine(command.to_bytes()));
    }
    let outcome = near.host.apply(&[(LogIndex(1_000), entry.finish(near.now, 1))], &near.store);
    near.store.commit(&outcome.expect("rows can be read").rows);
    settle(&mut near, &mut there);
    assert_eq!(phase(&near), Some(MigrationPhase::Rejected(Refusal::QueueExists)));
    assert_eq!(near.machine().migrated_to("bills"), Some(FAR));
}

#[test]
fn queue_can_migrate_back_and_the_redirect_ends() {
    let (mut near, queue, mut there) = groups(Attributes::default());
    let ids = send(&mut near, queue, vec![message("a", 0), message("b", 0)]);
    let receipt = near.receive(queue, 1, 60_000)[0].receipt;
    for _ in 0..2 {
        start(&mut near, FAR);
        settle(&mut near, &mut there);
        start(&mut there, GROUP);
        settle(&mut near, &mut there);
        assert_eq!(
            (near.machine().migrated_to("orders"), there.machine().migrated_to("orders")),
            (None, Some(GROUP))
        );
    }
    let home = here(&near);
    assert_ne!(home, queue);
    assert_eq!(near.ack(home, &[receipt]), [None]);
    assert_eq!(near.receive(home, 9, 1_000)[0].id, ids[1]);
    assert_eq!(
        near.run(&Command::Purge { queue }),
        Reply::Refused(Refusal::QueueMissing),
        "queue ids are not reused"
    );
}

#[test]
fn messages_for_a_migrated_queue_follow_it() {
    let (mut near, queue, mut there) = groups(Attributes::default());
    let policy = |group| DeadLetterPolicy {
        group,
        queue: "orders".to_owned(),
        count: DeadLetterCount::Failed,
        limit: 1,
    };
    let source = near
        .create("source", Attributes { dead_letter: Some(policy(None)), ..Attributes::default() });
    let far = there.create(
        "far",
        Attributes { dead_letter: Some(policy(Some(GROUP))), ..Attributes::default() },
    );
    send(&mut near, source, vec![message("near", 0)]);
    send(&mut there, far, vec![message("far", 0)]);
    start(&mut near, FAR);
    settle(&mut near, &mut there);
    for (test, queue) in [(&mut near, source), (&mut there, far)] {
        let receipt = test.receive(queue, 1, 1_000)[0].receipt;
        assert_eq!(test.release(queue, receipt, 0, true), released());
    }
    settle(&mut near, &mut there);
    let target = here(&there);
    let mut bodies = there.take(target, 9, DEAD_LETTER_RETRY_MS);
    bodies.sort();
    assert_eq!(bodies, ["far", "near"]);
    assert_eq!(near.machine().queue_id("orders"), None);
    assert_ne!(target, queue);
}

#[test]
fn dead_letters_of_a_migrated_queue_find_their_queue() {
    let policy = DeadLetterPolicy {
        group: None,
        queue: "dead".to_owned(),
        count: DeadLetterCount::Failed,
        limit: 1,
    };
    let mut near = TestGroup::new();
    let dead = near.create("dead", Attributes::default());
    let queue =
        near.create("orders", Attributes { dead_letter: Some(policy), ..Attributes::default() });
    let mut there = TestGroup::of(FAR);
    send(&mut near, queue, vec![message("poison", 0)]);
    start(&mut near, FAR);
    settle(&mut near, &mut there);
    let target = here(&there);
    let receipt = there.receive(target, 1, 1_000)[0].receipt;
    there.release(target, receipt, 0, true);
    settle(&mut near, &mut there);
    assert_eq!(near.take(dead, 9, 1_000), ["poison"]);
}

#[test]
fn deleted_incoming_queue_drops_messages_that_still_arrive() {
    let (mut near, queue, mut there) = groups(Attributes::default());
    send(&mut near, queue, vec![message("a", 0), message("b", 0)]);
    start(&mut near, FAR);
    until(&mut near, &mut there, MigrationPhase::Backlog);
    carry(&mut near, &mut there, 1 << 20, true);
    assert_eq!(there.run(&Command::DeleteQueue { name: "orders".to_owned() }), Reply::Done);
    let anew = there.create("orders", Attributes::default());
    settle(&mut near, &mut there);
    assert_eq!((there.counts(anew), there.remains(), near.remains()), ((0, 0, 0), 0, 0));
    assert_eq!(
        there.store.bodies().map(|(_, body)| body.clone()).collect::<Vec<Bytes>>(),
        Vec::<Bytes>::new()
    );
}

#[test]
fn migration_is_refused_in_precedence() {
    let (mut near, queue, mut there) = groups(Attributes::default());
    let order = |name: &str, to| Command::MigrateQueue { name: name.to_owned(), to: GroupId(to) };
    let table = [
        (order("a b", 0), Refusal::NameInvalid),
        (order("nowhere", 0), Refusal::QueueMissing),
        (order("orders", 0), Refusal::GroupOutOfRange),
        (order("orders", 256), Refusal::GroupOutOfRange),
        (order("orders", GROUP.0), Refusal::MigrationToSameGroup),
    ];
    for (command, expected) in table {
        assert_eq!(near.run(&command), Reply::Refused(expected), "{command:?}");
    }
    start(&mut near, FAR);
    let changes = queue_core::AttributeChanges {
        retention_s: Some(60),
        ..queue_core::AttributeChanges::default()
    };
    let set = Command::SetQueueAttributes { name: "orders".to_owned(), changes };
    assert_eq!(near.run(&set), Reply::Refused(Refusal::QueueMigrating));
    send(&mut near, queue, vec![message("a", 0)]);
    until(&mut near, &mut there, MigrationPhase::Backlog);
    carry(&mut near, &mut there, 1 << 20, true);
    assert_eq!(
        start(&mut there, GROUP),
        Reply::Refused(Refusal::QueueMigrating),
        "it is not complete yet"
    );
}

/// The records for the directory.
fn directory_records(test: &TestGroup) -> Vec<SystemCommand> {
    let streams = test
        .host
        .outbox_status()
        .into_iter()
        .filter(|status| status.target.group == GroupId::DIRECTORY);
    let deliver = |status: machine::OutboxStatus| {
        let records = test
            .host
            .outbox_records(status.target, 1 << 20, &test.store)
            .expect("rows can be read");
        let records = records.into_iter().map(|record| record.bytes).collect();
        let (source, stream, epoch) = (test.group, status.target.stream, test.host.outbox_epoch());
        SystemCommand::Deliver { source, stream, epoch, first: status.first, records }
    };
    streams.map(deliver).collect()
}

#[test]
fn directory_keeps_the_last_location_in_any_order_of_updates() {
    let (mut near, _, mut there) = groups(Attributes::default());
    start(&mut near, FAR);
    settle(&mut near, &mut there);
    there.pass(5);
    near.pass(5);
    start(&mut there, GROUP);
    settle(&mut near, &mut there);
    let (first, second) = (directory_records(&there), directory_records(&near));
    assert_eq!((first.len(), second.len()), (1, 1));
    for (words, expected) in
        [([&first, &second], GROUP), ([&second, &first], GROUP), ([&first, &first], FAR)]
    {
        let mut store = MemoryStore::default();
        let mut host = store.host::<DirectoryMachine>(GroupId::DIRECTORY).expect("empty store");
        let (name, groups) = ("orders".to_owned(), vec![GROUP]);
        let place =
            AssignLocation { kind: NameKind::Queue, name, groups, colocate_with: String::new() };
        store
            .run(&mut host, LogIndex(1), START, &DirectoryCommand::AssignLocation(place))
            .expect("a location is assigned");
        for (index, word) in (2..).zip(words.into_iter().flatten()) {
            let mut entry = EntryWriter::default();
            entry.push(RequestId::NONE, &machine::Command::System(word.clone()));
            let outcome = host
                .apply(&[(LogIndex(index), entry.finish(START, 1))], &store)
                .expect("rows can be read");
            store.commit(&outcome.rows);
        }
        let place = host.machine().location("orders").expect("it has a position");
        assert_eq!(place.group, expected);
        assert!(place.epoch > 1, "commands with the old id are refused");
        let reloaded = store.host::<DirectoryMachine>(GroupId::DIRECTORY).expect("rows are valid");
        assert_eq!(reloaded.machine(), host.machine());
    }
}

/// All records of a migration in their order, including those for the directory.
fn migration_records(near: &mut TestGroup, there: &mut TestGroup) -> Vec<String> {
    let mut seen = Vec::new();
    loop {
        for test in [&*near, &*there] {
            for status in test.host.outbox_status() {
                let records = test
                    .host
                    .outbox_records(status.target, 1 << 20, &test.store)
                    .expect("rows can be read");
                seen.extend(
                    records
                        .iter()
                        .map(|record| hex(&record.bytes))
                        .filter(|word| !seen.contains(word))
                        .collect::<Vec<_>>(),
                );
            }
        }
        let carried = carry(near, there, 1 << 20, true) | carry(there, near, 1 << 20, true);
        if !carried && !tick_once(near) {
            return seen;
        }
    }
}

#[test]
fn format_of_migration_records_and_rows_is_stable() {
    let (mut near, queue, mut there) =
        groups(Attributes { dedup_window_s: 60, ..Attributes::default() });
    let known = NewMessage { dedup_id: "d".to_owned(), ..message("x", 0) };
    send(&mut near, queue, vec![known, message("y", 0)]);
    near.receive(queue, 1, 60_000);
    start(&mut near, FAR);
    let row = |test: &TestGroup, kind: u8| {
        let found = test.store.rows().find(|(key, _)| key.first() == Some(&kind));
        found.map(|(key, value)| format!("{} {}", hex(key), hex(value)))
    };
    let now = "0000018bcfe56800";
    let outgoing = format!(
        "2c6f7264657273 01000000 0100000006 6f7264657273 00000009 01 {now} {now} 0000000000000000 00000000
         0000000000000004 0000000000000000 0000000000000000 0000000000000000"
    );
    assert_eq!(row(&near, 0x2c).map(|row| plain(&row)), Some(plain(&outgoing)));
    carry(&mut near, &mut there, 1 << 20, false);
    let incoming = format!("2d00000002 01 00000007 00 0000000000000000 {now} 00");
    assert_eq!(row(&there, 0x2d).map(|row| plain(&row)), Some(plain(&incoming)));
    let row = |count| {
        format!(
            "01 070000100000000{count} {now} {now} 00000001 00000000 00000000 00 00 04 00000000 00000000 00000000 0000000000000000"
        )
    };
    let totals = format!(
        "0000000000000002 {z} 0000000000000001 {z}{z}{z}{z}{z} 0000000000000002 {z}{z}{z}{z}{z}{z}{z}{z}",
        z = "0".repeat(16)
    );
    let golden = [
        format!(
            "02 0000000000000004 00000006 6f7264657273 0000000005f5e100 00000000 0000001e 00010000 00054600 00000000
             0000003c 000000 00000000 00 00 00000000 {now} {now} 0000000000000000 0000000000000001"
        ),
        "03 0000000000000004 00000006 6f7264657273 00000002".to_owned(),
        "06 00000002 00000001 0000018bcfe65260 0000000000000000 01 01 00000000 00000001 64 01 0700001000000001 0000000000000000".to_owned(),
        format!("07 00000002 03 0000100000000001 0000018bcfe65260 00000001 00000000 {now} 0000ea60 00 {} 00000001 78", row(1)),
        format!("08 00000002 0000100000100000 0000000000000001 {totals} 0000000000000001 0000018bcfe65260 0000000000000001 0000000000000000"),
        "01 00000006 6f7264657273 00000009 0000018bcfe56801".to_owned(),
        format!("07 00000002 01 00000000 00000000 0000000000000000 {} 00000001 79", row(2)),
        "09 00000002".to_owned(),
    ];
    let mut records = migration_records(&mut near, &mut there);
    let mut golden: Vec<String> = golden.iter().map(|word| plain(word)).collect();
    // Records that two groups send at the same time have no order.
    records.sort();
    golden.sort();
    assert_eq!(records, golden);
}

fn plain(text: &str) -> String {
    text.replace([' ', '\n'], "")
}
