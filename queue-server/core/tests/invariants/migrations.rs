//! Migrations: a queue moves to another shard with all its messages while clients use it.
//!
//! The queue `orders` moves from the shard `local` to the shard `remote`. The shards exchange
//! outbox records, which the tests deliver by hand. At the *cutover*, the source stops serving the
//! queue. See `src/shard/migrations.rs` for the phases.

use bytes::Bytes;
use tercet_machine::{
    DeliveryReply, EntryWriter, Layout as _, LogIndex, Machine as _, RequestId, ShardId,
    SystemCommand,
};
use tercet_queue_core::limits::DEAD_LETTER_RETRY_MS;
use tercet_queue_core::{
    Attributes, Command, DeadLetterCount, DeadLetterPolicy, DueWork, MessageId, MigrationPhase,
    NewMessage, QueueId, Refusal, Reply, SettleAction, TopicCommand, TransactionPolicy,
};

use crate::golden::hex;
use crate::test_shard::{SHARD, TestShard, message, settled_ok, with_dead_letter_queue};

pub(crate) const REMOTE: ShardId = ShardId(9);

/// Delivers up to `max_bytes` of each outbox stream to the other shard. If `is_acknowledged` is
/// false, the sender keeps the records, and sends them again next time. Returns whether any record
/// was applied.
pub(crate) fn deliver_outbox_with(
    from: &mut TestShard,
    to: &mut TestShard,
    max_bytes: usize,
    is_acknowledged: bool,
) -> bool {
    let mut has_applied = false;
    let streams =
        from.host.outbox_status().into_iter().filter(|status| status.target.shard == to.shard);
    for status in streams.collect::<Vec<_>>() {
        let records = from
            .host
            .outbox_records(status.target, max_bytes, &from.store)
            .expect("rows can be read");
        let records = records.into_iter().map(|record| record.bytes).collect();
        let (source, stream, incarnation) =
            (from.shard, status.target.stream, from.host.outbox_incarnation(status.target));
        let reply = to.run_system(SystemCommand::Deliver {
            source,
            stream,
            incarnation,
            first: status.first,
            records,
        });
        let delivery = DeliveryReply::from_bytes(&reply).expect("reply is valid");
        let may_wait = to.host.recovery().is_recovered;
        assert!(may_wait || delivery.refused.is_none(), "{delivery:?}");
        if is_acknowledged {
            from.run_system(SystemCommand::Acknowledge {
                target: status.target,
                upto: delivery.applied,
            });
        }
        has_applied |= delivery.applied >= status.first;
    }
    has_applied
}

/// Delivers and acknowledges up to 1 MiB of each outbox stream. Returns whether any record was
/// applied.
pub(crate) fn deliver_outbox(from: &mut TestShard, to: &mut TestShard) -> bool {
    let is_acknowledged = true;
    deliver_outbox_with(from, to, 1 << 20, is_acknowledged)
}

/// Applies one tick if something is due. Returns whether there was one.
pub(crate) fn tick_once(test: &mut TestShard) -> bool {
    let command = test.machine().due(&test.store, test.now).expect("rows in memory can be read");
    command.is_some_and(|command| matches!(test.run(&command), Reply::Ticked { .. }))
}

/// Applies ticks and delivers records until nothing changes any more.
pub(crate) fn run_until_idle(local: &mut TestShard, remote: &mut TestShard) {
    loop {
        let ticked = tick_once(local) | tick_once(remote);
        if !(deliver_outbox(local, remote) | deliver_outbox(remote, local) | ticked) {
            return;
        }
    }
}

pub(crate) fn start_migration(test: &mut TestShard, to: ShardId) -> Reply {
    test.run(&Command::MigrateQueue { name: "orders".to_owned(), to })
}

pub(crate) fn phase(test: &TestShard) -> Option<MigrationPhase> {
    test.machine().outgoing_migration("orders").map(|outgoing| outgoing.phase)
}

/// Continues until the source has reached a phase.
pub(crate) fn run_until_phase(
    local: &mut TestShard,
    remote: &mut TestShard,
    wanted: MigrationPhase,
) {
    for _ in 0..100 {
        if phase(local) == Some(wanted) {
            return;
        }
        if !deliver_outbox(local, remote) && !deliver_outbox(remote, local) {
            tick_once(local);
        }
    }
    panic!("the migration did not reach {wanted:?}; its phase is {:?}", phase(local));
}

/// Migrates `orders` to a new shard, and checks that it leaves nothing behind. Returns that shard,
/// and the id of the queue there.
pub(crate) fn migrate(local: &mut TestShard) -> (TestShard, QueueId) {
    let mut remote = TestShard::with_id(REMOTE);
    remote.now = local.now;
    start_migration(local, REMOTE);
    run_until_idle(local, &mut remote);
    assert_eq!(local.leftover_rows(), 0);
    let queue = remote.machine().queue_id("orders").expect("it has migrated");
    (remote, queue)
}

/// The source with its queue `orders`, and the target. The target has a queue already, so that the
/// migrated queue gets a different id.
fn two_shards(attributes: Attributes) -> (TestShard, QueueId, TestShard) {
    let (local, queue) = TestShard::with_queue(attributes);
    let mut remote = TestShard::with_id(REMOTE);
    remote.create("other", Attributes::default());
    (local, queue, remote)
}

fn grouped(body: &'static str) -> NewMessage {
    NewMessage { group: "g".to_owned(), ..message(body, 0) }
}

fn orders_id(test: &TestShard) -> QueueId {
    test.machine().queue_id("orders").expect("the queue exists")
}

#[test]
fn messages_of_every_state_migrate_and_receipts_stay_valid() {
    let attributes = Attributes { dedup_window_s: 600, ..Attributes::default() };
    let (mut local, queue, mut remote) = two_shards(attributes);
    let deduplicated = NewMessage { dedup_id: "once".to_owned(), ..message("known", 0) };
    let ids = local.send_messages(
        queue,
        vec![message("out", 0), message("tried", 0), deduplicated.clone(), message("later", 9_000)],
    );
    let deliveries = local.receive(queue, 2, 60_000);
    assert_eq!(local.release_failed(queue, deliveries[1].receipt, 0), settled_ok());
    let before = local.status(queue);
    assert_eq!(start_migration(&mut local, REMOTE), Reply::Done);
    run_until_idle(&mut local, &mut remote);
    let target = orders_id(&remote);
    assert_eq!(
        (phase(&local), local.leftover_rows()),
        (Some(MigrationPhase::Done), 0),
        "the source keeps only the redirect"
    );
    assert_eq!(remote.counts(target), (2, 1, 1));
    let delayed = remote.machine().find_message(&remote.store, ids[3]).expect("rows can be read");
    assert_eq!(delayed.found.map(|found| found.queue), Some(target), "it is found by its old id");
    let after = remote.status(target);
    assert_eq!(
        (after.totals, after.attributes, after.created),
        (before.totals, before.attributes, before.created)
    );
    assert_eq!(remote.machine().incoming_migration(target), None, "it is complete");
    assert_eq!(
        remote.ack(target, &[deliveries[0].receipt]),
        [None],
        "the receipt is valid in the new shard"
    );
    assert_eq!(
        remote.send_messages(target, vec![deduplicated]),
        ids[2..3],
        "a repeated send is a duplicate"
    );
    let again = remote.receive(target, 9, 60_000);
    let bodies: Vec<String> = again.iter().map(|delivery| remote.body(delivery.id)).collect();
    assert_eq!(bodies, ["tried", "known"]);
    assert_eq!((again[0].attempts.received, again[0].attempts.failed), (2, 1), "attempts are kept");
    assert!(
        again.iter().all(|delivery| delivery.receipt.0 & 0xfff_ffff_ffff
            > deliveries[1].receipt.0 & 0xfff_ffff_ffff)
    );
    remote.advance_ms(9_000);
    remote.tick();
    assert_eq!(remote.receive_bodies(target, 9, 60_000), ["later"]);
}

const WRONG_TIME_MS: u64 = 30 * 86_400_000;

#[test]
fn no_queue_leaves_a_shard_whose_time_is_far_ahead() {
    let (mut local, _, mut remote) = two_shards(Attributes::default());
    local.advance_ms(WRONG_TIME_MS);
    start_migration(&mut local, REMOTE);
    run_until_idle(&mut local, &mut remote);
    assert_eq!(phase(&local), Some(MigrationPhase::Rejected(Refusal::ShardTimesDiffer)));
}

#[test]
fn deadlines_are_corrected_if_the_time_is_set_back_during_a_migration() {
    let (mut local, queue, mut remote) = two_shards(Attributes::default());
    let set_back = SystemCommand::AcceptTime { epoch: 1, set_back_to: Some(local.now) };
    let true_time = local.now;
    local.advance_ms(WRONG_TIME_MS);
    remote.now = local.now;
    local.send(queue, &[("leased", 0), ("delayed", 5_000)]);
    local.receive(queue, 1, 5_000);
    start_migration(&mut local, REMOTE);
    deliver_outbox(&mut local, &mut remote);
    remote.now = true_time;
    remote.run_system(set_back.clone());
    run_until_idle(&mut local, &mut remote);
    for (pause_ms, counts) in [(4_999, (0, 1, 1)), (1, (2, 0, 0))] {
        remote.advance_ms(pause_ms);
        remote.tick();
        assert_eq!(remote.counts(orders_id(&remote)), counts);
    }
    local.now = true_time;
    local.run_system(set_back);
    let started = local.machine().outgoing_migration("orders").map(|it| it.started);
    assert_eq!(started, Some(true_time), "a later migration must count as the last one");
}

#[test]
fn half_messages_migrate_and_can_be_decided() {
    let transaction = Some(TransactionPolicy { first_check_s: 5, max_checks: 3 });
    let (mut local, queue, mut remote) =
        two_shards(Attributes { transaction, ..Attributes::default() });
    let half = |body| NewMessage { is_half: true, ..message(body, 0) };
    let ids = local.send_messages(queue, vec![half("yes"), half("no"), half("late")]);
    start_migration(&mut local, REMOTE);
    run_until_idle(&mut local, &mut remote);
    let target = orders_id(&remote);
    let confirm = |remote: &mut TestShard, ids: &[MessageId], is_commit| {
        remote.run(&Command::Confirm { queue: target, ids: ids.to_vec(), is_commit })
    };
    assert_eq!(confirm(&mut remote, &ids[..1], true), settled_ok());
    assert_eq!(confirm(&mut remote, &ids[1..2], false), settled_ok());
    assert_eq!(confirm(&mut remote, &ids[1..2], false), settled_ok(), "the same outcome");
    assert_eq!(remote.receive_bodies(target, 9, 1_000), ["yes"]);
    remote.advance_ms(5_000);
    let reply = remote.run(&Command::TakeTransactionChecks { queue: target, count: 9 });
    assert!(
        matches!(reply, Reply::TransactionChecks { checks } if checks.len() == 1 && checks[0].id == ids[2])
    );
}

#[test]
fn messages_whose_bodies_are_lost_do_not_stall_a_migration() {
    let transaction = Some(TransactionPolicy { first_check_s: 5, max_checks: 3 });
    let transactional = Attributes { transaction, ..Attributes::default() };
    let half = NewMessage { is_half: true, ..message("half", 0) };
    // The attributes of the queue, the message that loses its body, and whether it is received.
    for (attributes, damaged, is_leased) in [
        (Attributes::default(), message("visible", 0), false),
        (Attributes::default(), message("leased", 0), true),
        (Attributes::default(), message("delayed", 9_000), false),
        (transactional, half, false),
    ] {
        let (mut local, queue, mut remote) = two_shards(attributes);
        let ids = local.send_messages(queue, vec![damaged, message("intact", 0)]);
        if is_leased {
            local.receive(queue, 1, 60_000);
        }
        local.lose_body(ids[0]);

        start_migration(&mut local, REMOTE);
        run_until_idle(&mut local, &mut remote);
        assert_eq!((phase(&local), local.leftover_rows()), (Some(MigrationPhase::Done), 0));

        let target = orders_id(&remote);
        assert_eq!((remote.counts(target), remote.status(target).totals.lost), ((1, 0, 0), 1));
        assert_eq!(remote.receive_bodies(target, 9, 1_000), ["intact"]);
    }
}

#[test]
fn source_redirects_after_the_cutover() {
    let (mut local, queue, mut remote) = two_shards(Attributes::default());
    local.send_messages(queue, vec![message("a", 0), message("b", 0)]);
    let receipt = local.receive(queue, 1, 60_000)[0].receipt;
    start_migration(&mut local, REMOTE);
    assert_eq!(start_migration(&mut local, REMOTE), Reply::Refused(Refusal::QueueMigrating));
    local.send_messages(queue, vec![message("until the cutover", 0)]);
    run_until_phase(&mut local, &mut remote, MigrationPhase::Leases);
    let commands = [
        Command::Send { queue, messages: vec![message("c", 0)] },
        Command::Receive { queue, count: 1, lease_ms: None },
        Command::settle_each(queue, [receipt], SettleAction::Ack),
        Command::Purge { queue },
        Command::Topic(TopicCommand::PauseFlow { queue, is_paused: true }),
        Command::DeleteQueue { name: "orders".to_owned() },
        Command::CreateQueue {
            name: "orders".to_owned(),
            attributes: Attributes::default(),
            token: 0,
        },
        Command::MigrateQueue { name: "orders".to_owned(), to: REMOTE },
    ];
    for command in &commands {
        assert_eq!(local.run(command), Reply::Refused(Refusal::QueueMigrated), "{command:?}");
    }
    assert_eq!(
        local.run(&Command::CancelMigration { name: "orders".to_owned() }),
        Reply::Refused(Refusal::MigrationCutOver)
    );
    let machine = remote.machine();
    assert_eq!(
        (local.machine().migrated_to("orders"), machine.queue_id("orders")),
        (Some(REMOTE), None),
        "not open yet"
    );
    assert!(machine.incoming_queue_id("orders").is_some());
    run_until_idle(&mut local, &mut remote);
    for command in &commands {
        assert_eq!(
            local.run(command),
            Reply::Refused(Refusal::QueueMigrated),
            "{command:?}, after the migration has ended"
        );
    }
    let target = orders_id(&remote);
    assert_eq!(remote.ack(target, &[receipt]), [None]);
    assert_eq!(remote.receive_bodies(target, 9, 1_000), ["b", "until the cutover"]);
}

#[test]
fn message_group_keeps_its_order_during_a_migration() {
    // Retained messages must not block the following ones.
    for rewind_s in [0, 60] {
        order_during_migration(rewind_s);
    }
}

fn order_during_migration(rewind_s: u32) {
    let (mut local, queue, mut remote) =
        two_shards(Attributes { rewind_s, ..Attributes::default() });
    local.send_messages(queue, vec![grouped("1"), grouped("2"), grouped("3")]);
    let first = local.receive(queue, 1, 60_000)[0];
    local.send_messages(queue, vec![message("free", 0)]);
    start_migration(&mut local, REMOTE);
    run_until_phase(&mut local, &mut remote, MigrationPhase::Backlog);
    deliver_outbox(&mut local, &mut remote);
    let target = orders_id(&remote);
    remote.send_messages(target, vec![grouped("4"), message("new", 0)]);
    assert_eq!(
        remote.receive_bodies(target, 9, 60_000),
        ["new"],
        "available messages are received at once"
    );
    assert_eq!(remote.ack(target, &[first.receipt]), [None]);
    assert_eq!(
        remote.receive_bodies(target, 9, 60_000),
        Vec::<String>::new(),
        "earlier ones have not arrived yet"
    );
    run_until_idle(&mut local, &mut remote);
    assert_eq!(remote.machine().incoming_migration(target), None);
    let mut order = Vec::new();
    loop {
        let deliveries = remote.receive(target, 1, 60_000);
        let Some(delivery) = deliveries.first() else { break };
        order.push(remote.body(delivery.id));
        assert_eq!(remote.ack(target, &[delivery.receipt]), [None]);
    }
    order.retain(|body| body != "free");
    assert_eq!(order, ["2", "3", "4"]);
    let lanes = remote.status(target).memory.lanes;
    assert!(rewind_s > 0 || lanes == 0, "deferred lanes are removed: {lanes}");
}

#[test]
fn migration_completes_when_the_queue_has_no_free_lane() {
    let (mut local, queue, mut remote) = two_shards(Attributes::default());
    let in_group =
        |group: &str, delay_ms| NewMessage { group: group.to_owned(), ..message("x", delay_ms) };
    local.send_messages(
        queue,
        vec![in_group("out", 0), in_group("waiting", 0), in_group("delayed", 5_000)],
    );
    local.receive(queue, 1, 60_000);
    start_migration(&mut local, REMOTE);
    deliver_outbox(&mut local, &mut remote);
    let target = remote.machine().incoming_queue_id("orders").expect("the migration has started");
    // A send would get only one of these lanes.
    remote.set_lane_limit(3);
    run_until_idle(&mut local, &mut remote);
    assert_eq!((phase(&local), local.leftover_rows()), (Some(MigrationPhase::Done), 0));
    assert_eq!(
        (remote.machine().incoming_migration(target), remote.counts(target)),
        (None, (1, 1, 1))
    );
}

#[test]
fn full_incoming_queue_does_not_block_its_migration() {
    let (mut local, queue, mut remote) =
        two_shards(Attributes { max_messages: 2, ..Attributes::default() });
    let source =
        local.create("source", with_dead_letter_queue("orders", DeadLetterCount::Failed, 1));
    local.send_messages(source, vec![message("letter", 0)]);
    local.send_messages(queue, vec![grouped("1"), grouped("2")]);
    start_migration(&mut local, REMOTE);
    run_until_phase(&mut local, &mut remote, MigrationPhase::Backlog);
    deliver_outbox(&mut local, &mut remote);
    let target = orders_id(&remote);
    // Fill the target queue with messages that wait for earlier ones of their message group.
    remote.send_messages(target, vec![grouped("3"), grouped("4")]);
    let dead = local.receive(source, 1, 60_000)[0];
    assert_eq!(local.release_failed(source, dead.receipt, 0), settled_ok());
    let (seq, body) = (dead.seq, Some(Bytes::from_static(b"letter")));
    let letter = Command::Tick { items: vec![DueWork::DeadLetter { queue: source, seq, body }] };
    assert_eq!(
        local.run(&letter),
        Reply::Ticked { applied: 1, readied: vec![] },
        "the dead letter is sent before the backlog"
    );
    run_until_idle(&mut local, &mut remote);
    assert_eq!(
        (phase(&local), remote.machine().incoming_migration(target)),
        (Some(MigrationPhase::Done), None)
    );
    let mut order = Vec::new();
    while let Some(delivery) = remote.receive(target, 1, 60_000).pop() {
        order.push(remote.body(delivery.id));
        assert_eq!(remote.ack(target, &[delivery.receipt]), [None]);
    }
    order.retain(|body| body != "letter");
    assert_eq!(order, ["1", "2", "3", "4"]);
}

#[test]
fn unavailable_queue_migrates_before_the_backlog_of_another() {
    let (mut local, queue, mut remote) = two_shards(Attributes::default());
    let hot =
        local.create("hot", Attributes { max_message_bytes: 1 << 20, ..Attributes::default() });
    let large = NewMessage { body: Bytes::from(vec![b'x'; 1 << 20]), ..NewMessage::default() };
    local.send_messages(hot, vec![large; 15]);
    local.send_messages(queue, vec![message("out", 0), message("waits", 0)]);
    local.receive(queue, 1, 60_000);
    // When `orders` is cut over, `hot` still has more backlog than one tick can move.
    for name in ["hot", "orders"] {
        assert_eq!(
            local.run(&Command::MigrateQueue { name: name.to_owned(), to: REMOTE }),
            Reply::Done
        );
        assert!(deliver_outbox(&mut local, &mut remote) && deliver_outbox(&mut remote, &mut local));
        assert!(
            tick_once(&mut local) && local.machine().migrated_to(name) == Some(REMOTE),
            "{name} is cut over"
        );
    }
    assert!(tick_once(&mut local) && local.machine().messages_left_to_migrate("hot") > 4);
    assert_eq!(phase(&local), Some(MigrationPhase::Backlog), "the queue was opened at the target");
}

#[test]
fn purge_drops_messages_that_have_not_arrived_yet() {
    let (mut local, queue, mut remote) = two_shards(Attributes::default());
    local.send_messages(
        queue,
        vec![message("old", 0), message("held", 0), message("delayed", 5_000)],
    );
    let leased = local.receive(queue, 1, 60_000)[0];
    start_migration(&mut local, REMOTE);
    run_until_phase(&mut local, &mut remote, MigrationPhase::Backlog);
    deliver_outbox(&mut local, &mut remote);
    let target = orders_id(&remote);
    assert_eq!(remote.machine().incoming_migration(target).map(|incoming| incoming.left), Some(2));
    remote.run(&Command::Purge { queue: target });
    remote.send_messages(target, vec![message("new", 0)]);
    run_until_idle(&mut local, &mut remote);
    assert_eq!((remote.counts(target), remote.status(target).totals.purged), ((1, 0, 0), 3));
    assert_eq!(remote.ack(target, &[leased.receipt]), [Some(Refusal::StaleReceipt)]);
    assert_eq!(remote.receive_bodies(target, 9, 1_000), ["new"]);
}

#[test]
fn rejected_or_cancelled_migration_leaves_the_queue() {
    let (mut local, queue, mut remote) = two_shards(Attributes::default());
    remote.create("orders", Attributes::default());
    local.send_messages(queue, vec![message("a", 0)]);
    start_migration(&mut local, REMOTE);
    run_until_idle(&mut local, &mut remote);
    assert_eq!(phase(&local), Some(MigrationPhase::Rejected(Refusal::QueueExists)));
    remote.run(&Command::DeleteQueue { name: "orders".to_owned() });
    let cancel = Command::CancelMigration { name: "orders".to_owned() };
    assert_eq!(local.run(&cancel), Reply::Refused(Refusal::MigrationMissing));
    // Cancel before and after the target has answered.
    for has_answered in [false, true] {
        start_migration(&mut local, REMOTE);
        if has_answered {
            run_until_phase(&mut local, &mut remote, MigrationPhase::DedupIds);
        }
        assert_eq!(local.run(&cancel), Reply::Done);
        run_until_idle(&mut local, &mut remote);
        assert_eq!(phase(&local), Some(MigrationPhase::Cancelled));
        assert_eq!(
            (remote.machine().queue_id("orders"), remote.machine().incoming_queue_id("orders")),
            (None, None)
        );
        assert_eq!(remote.leftover_rows(), 0, "the target has no rows");
    }
    start_migration(&mut local, REMOTE);
    local.run(&Command::DeleteQueue { name: "orders".to_owned() });
    run_until_idle(&mut local, &mut remote);
    assert_eq!(
        (
            remote.machine().incoming_queue_id("orders"),
            remote.leftover_rows(),
            local.leftover_rows()
        ),
        (None, 0, 0)
    );
}

#[test]
fn rejected_migration_does_not_cancel_another_one() {
    let (mut local, _, mut remote) = two_shards(Attributes::default());
    local.create("bills", Attributes::default());
    remote.create("orders", Attributes::default());
    let mut entry = EntryWriter::default();
    for name in ["bills", "orders"] {
        let command = Command::MigrateQueue { name: name.to_owned(), to: REMOTE };
        entry.push(RequestId::NONE, &tercet_machine::Command::Machine(command.to_bytes()));
    }
    let outcome = local.host.apply(&[(LogIndex(1_000), entry.finish(local.now, 1))], &local.store);
    local.store.commit(&outcome.expect("rows can be read").rows);
    run_until_idle(&mut local, &mut remote);
    assert_eq!(phase(&local), Some(MigrationPhase::Rejected(Refusal::QueueExists)));
    assert_eq!(local.machine().migrated_to("bills"), Some(REMOTE));
}

#[test]
fn queue_can_migrate_back_and_the_redirect_ends() {
    let (mut local, queue, mut remote) = two_shards(Attributes::default());
    let ids = local.send_messages(queue, vec![message("a", 0), message("b", 0)]);
    let receipt = local.receive(queue, 1, 60_000)[0].receipt;
    for _ in 0..2 {
        start_migration(&mut local, REMOTE);
        run_until_idle(&mut local, &mut remote);
        start_migration(&mut remote, SHARD);
        run_until_idle(&mut local, &mut remote);
        assert_eq!(
            (local.machine().migrated_to("orders"), remote.machine().migrated_to("orders")),
            (None, Some(SHARD))
        );
    }
    let home = orders_id(&local);
    assert_ne!(home, queue);
    assert_eq!(local.ack(home, &[receipt]), [None]);
    assert_eq!(local.receive(home, 9, 1_000)[0].id, ids[1]);
    assert_eq!(
        local.run(&Command::Purge { queue }),
        Reply::Refused(Refusal::QueueMissing),
        "queue ids are not reused"
    );
}

#[test]
fn messages_for_a_migrated_queue_follow_it() {
    let (mut local, queue, mut remote) = two_shards(Attributes::default());
    let policy = |shard| DeadLetterPolicy {
        shard,
        queue: "orders".to_owned(),
        count: DeadLetterCount::Failed,
        limit: 1,
    };
    let source = local
        .create("source", Attributes { dead_letter: Some(policy(None)), ..Attributes::default() });
    let far = remote.create(
        "far",
        Attributes { dead_letter: Some(policy(Some(SHARD))), ..Attributes::default() },
    );
    local.send_messages(source, vec![message("near", 0)]);
    remote.send_messages(far, vec![message("far", 0)]);
    start_migration(&mut local, REMOTE);
    run_until_idle(&mut local, &mut remote);
    for (test, queue) in [(&mut local, source), (&mut remote, far)] {
        let receipt = test.receive(queue, 1, 1_000)[0].receipt;
        assert_eq!(test.release_failed(queue, receipt, 0), settled_ok());
    }
    run_until_idle(&mut local, &mut remote);
    let target = orders_id(&remote);
    let mut bodies = remote.receive_bodies(target, 9, DEAD_LETTER_RETRY_MS);
    bodies.sort();
    assert_eq!(bodies, ["far", "near"]);
    assert_eq!(local.machine().queue_id("orders"), None);
    assert_ne!(target, queue);
}

#[test]
fn dead_letters_of_a_migrated_queue_find_their_queue() {
    let policy = DeadLetterPolicy {
        shard: None,
        queue: "dead".to_owned(),
        count: DeadLetterCount::Failed,
        limit: 1,
    };
    let mut local = TestShard::new();
    let dead = local.create("dead", Attributes::default());
    let queue =
        local.create("orders", Attributes { dead_letter: Some(policy), ..Attributes::default() });
    let mut remote = TestShard::with_id(REMOTE);
    local.send_messages(queue, vec![message("poison", 0)]);
    start_migration(&mut local, REMOTE);
    run_until_idle(&mut local, &mut remote);
    let target = orders_id(&remote);
    let receipt = remote.receive(target, 1, 1_000)[0].receipt;
    remote.release_failed(target, receipt, 0);
    run_until_idle(&mut local, &mut remote);
    assert_eq!(local.receive_bodies(dead, 9, 1_000), ["poison"]);
}

#[test]
fn deleted_incoming_queue_drops_messages_that_still_arrive() {
    let (mut local, queue, mut remote) = two_shards(Attributes::default());
    local.send_messages(queue, vec![message("a", 0), message("b", 0)]);
    start_migration(&mut local, REMOTE);
    run_until_phase(&mut local, &mut remote, MigrationPhase::Backlog);
    deliver_outbox(&mut local, &mut remote);
    assert_eq!(remote.run(&Command::DeleteQueue { name: "orders".to_owned() }), Reply::Done);
    let recreated = remote.create("orders", Attributes::default());
    run_until_idle(&mut local, &mut remote);
    assert_eq!(
        (remote.counts(recreated), remote.leftover_rows(), local.leftover_rows()),
        ((0, 0, 0), 0, 0)
    );
    assert_eq!(
        remote.store.bodies().map(|(_, body)| body.clone()).collect::<Vec<Bytes>>(),
        Vec::<Bytes>::new()
    );
}

#[test]
fn migration_refusals_are_checked_in_order() {
    let (mut local, queue, mut remote) = two_shards(Attributes::default());
    let migrate = |name: &str, to| Command::MigrateQueue { name: name.to_owned(), to: ShardId(to) };
    let table = [
        (migrate("a b", 0), Refusal::NameInvalid),
        (migrate("nowhere", 0), Refusal::QueueMissing),
        (migrate("orders", 0), Refusal::ShardOutOfRange),
        (migrate("orders", 256), Refusal::ShardOutOfRange),
        (migrate("orders", SHARD.0), Refusal::MigrationToSameShard),
    ];
    for (command, expected) in table {
        assert_eq!(local.run(&command), Reply::Refused(expected), "{command:?}");
    }
    start_migration(&mut local, REMOTE);
    let changes = tercet_queue_core::AttributeChanges {
        retention_s: Some(60),
        ..tercet_queue_core::AttributeChanges::default()
    };
    let set = Command::SetQueueAttributes { name: "orders".to_owned(), changes };
    assert_eq!(local.run(&set), Reply::Refused(Refusal::QueueMigrating));
    local.send_messages(queue, vec![message("a", 0)]);
    run_until_phase(&mut local, &mut remote, MigrationPhase::Backlog);
    deliver_outbox(&mut local, &mut remote);
    assert_eq!(
        start_migration(&mut remote, SHARD),
        Reply::Refused(Refusal::QueueMigrating),
        "it is not complete yet"
    );
}

/// All records of a migration in their order, including those for the directory.
pub(crate) fn migration_records(local: &mut TestShard, remote: &mut TestShard) -> Vec<String> {
    let mut records_in_hex = Vec::new();
    loop {
        for test in [&*local, &*remote] {
            for status in test.host.outbox_status() {
                let records = test
                    .host
                    .outbox_records(status.target, 1 << 20, &test.store)
                    .expect("rows can be read");
                records_in_hex.extend(
                    records
                        .iter()
                        .map(|record| hex(&record.bytes))
                        .filter(|record| !records_in_hex.contains(record))
                        .collect::<Vec<_>>(),
                );
            }
        }
        let has_delivered = deliver_outbox(local, remote) | deliver_outbox(remote, local);
        if !has_delivered && !tick_once(local) {
            return records_in_hex;
        }
    }
}

#[test]
fn format_of_migration_records_and_rows_is_stable() {
    let (mut local, queue, mut remote) =
        two_shards(Attributes { dedup_window_s: 60, ..Attributes::default() });
    let deduplicated = NewMessage { dedup_id: "d".to_owned(), ..message("x", 0) };
    local.send_messages(queue, vec![deduplicated, message("y", 0)]);
    local.receive(queue, 1, 60_000);
    start_migration(&mut local, REMOTE);
    let row = |test: &TestShard, kind: u8| {
        let found = test.store.rows().find(|(key, _)| key.first() == Some(&kind));
        found.map(|(key, value)| format!("{} {}", hex(key), hex(value)))
    };
    assert_eq!(
        row(&local, 0x2c).as_deref(),
        Some(
            "2c6f7264657273 040105066f72646572730409050205000480cf94febb300480cf94febb300c040c80cf94febb30"
        )
    );
    let is_acknowledged = false;
    deliver_outbox_with(&mut local, &mut remote, 1 << 20, is_acknowledged);
    assert_eq!(row(&remote, 0x2d).as_deref(), Some("2d00000002 04070c80cf94febb30"));
    let golden = [
        "051305066f7264657273050904090481cf94febb30",
        "090425020402",
        "090e0d0c040405066f72646572730402",
        "09301d2e040205020500051c0482fffefefe80fffe050480cf94febb300480cf94febb30040114040501790480cf94febb30",
        "093419320402052e050e050c09016407a7aea98d5bdc70d0051305110481fffefefe80fffe050880cf94febb3004e0a398febb300801",
        "0937213504020480ffbefffefe0204010506040208011802051f040104e0a398febb3004010c01050900e0a398febb30040104e0a398febb30",
        "0940093e040405066f726465727305110880c1d62e081e0480ff3e04808b14083c0480cf94febb300480cf94febb30080108c7ad95dea29ea4c3b90480cf94febb30",
        "094e1d4c040205200d1e0481fffefefefe0204e0a398febb30050904010880cf94febb3004e0d302051c0481fffefefe80fffe050480cf94febb300480cf94febb30040114040501780480cf94febb30",
    ];
    let mut records = migration_records(&mut local, &mut remote);
    // Records that two shards send at the same time have no order.
    records.sort();
    assert_eq!(records, golden);
}

/// `tercet backup restore-queue` reads one instant of all shards. It takes the first that has the
/// queue.
#[test]
fn at_each_instant_one_shard_has_the_whole_queue_or_says_that_it_is_split() {
    #[derive(Clone, Copy, Debug, PartialEq)]
    enum Found {
        Split,
        Messages(u64),
    }
    fn find(test: &TestShard) -> Option<Found> {
        if test.machine().is_split_by_migration("orders") {
            return Some(Found::Split);
        }
        let (visible, leased, _) = test.counts(test.machine().queue_id("orders")?);
        Some(Found::Messages(visible + leased))
    }
    for is_target_slow in [false, true] {
        let (mut local, queue, mut remote) = two_shards(Attributes::default());
        local.send(queue, &[("a", 0), ("b", 0), ("c", 0)]);
        local.receive(queue, 1, 60_000);
        start_migration(&mut local, REMOTE);
        let mut found = Vec::new();
        loop {
            found.push(find(&local).or(find(&remote)));
            let of_target = find(&remote);
            assert!(
                matches!(of_target, None | Some(Found::Split | Found::Messages(3))),
                "{of_target:?}"
            );
            let has_moved = (is_target_slow && tick_once(&mut local))
                || deliver_outbox_with(&mut local, &mut remote, 1, true)
                || deliver_outbox(&mut remote, &mut local)
                || tick_once(&mut local);
            if !has_moved {
                break;
            }
        }
        found.dedup();
        assert_eq!(found, [Found::Messages(3), Found::Split, Found::Messages(3)].map(Some));
    }
}
