//! Each message and each queue says why it waits.

use tercet_queue_core::limits::BLOCKING_RECEIVES;
use tercet_queue_core::{
    AttributeChanges, Attributes, Backoff, BlockedGroup, Command, MessageAction, MessageId,
    MigrationPhase, NewMessage, QueueId, QueueInspection, ReachedLimit, TenantLoad,
    TransactionPolicy, Wait,
};

use crate::delivery_limits::{PAUSED, of_tenant, per_second};
use crate::message_changes::{change, remote_address};
use crate::migrations::{REMOTE, deliver_outbox, run_until_idle, run_until_phase, start_migration};
use crate::test_shard::{START, TestShard, in_lane, message};

fn wait_of(test: &TestShard, id: MessageId) -> Option<Wait> {
    let found = test.machine().find_message(&test.store, id).expect("rows can be read").found;
    let found = found.expect("the message exists");
    let waits = test.machine().waits(&test.store, found.queue, found.state, &[found.message]);
    waits.expect("rows can be read")[0]
}

fn inspect(test: &TestShard, queue: QueueId) -> QueueInspection {
    test.machine().inspect(&test.store, queue).expect("rows can be read")
}

#[test]
fn visible_message_names_the_limit_that_holds_it_back() {
    let default = Attributes::default;
    let (in_flight, rate) =
        (ReachedLimit::InFlight(1), ReachedLimit::Rate(per_second(1), START.plus(1_000)));
    let unchanged = AttributeChanges::default;
    let pause = AttributeChanges { is_paused: Some(true), ..unchanged() };
    let table = [
        (default(), unchanged(), Wait::InLine),
        (Attributes { max_in_flight: 1, ..default() }, unchanged(), Wait::QueueLimit(in_flight)),
        (Attributes { max_rate: per_second(1), ..default() }, unchanged(), Wait::QueueLimit(rate)),
        (
            Attributes { tenant_max_in_flight: 1, ..default() },
            unchanged(),
            Wait::TenantLimit(in_flight),
        ),
        (
            Attributes { tenant_max_rate: per_second(1), ..default() },
            unchanged(),
            Wait::TenantLimit(rate),
        ),
        (
            Attributes { max_in_flight: 1, ..default() },
            pause,
            Wait::QueueLimit(ReachedLimit::Paused),
        ),
        (default(), of_tenant("a", PAUSED), Wait::TenantLimit(ReachedLimit::Paused)),
    ];
    for (attributes, changes, expected) in table {
        let (mut test, queue) = TestShard::with_queue(attributes);
        let ids = test.send_messages(queue, vec![in_lane("x", (4, "a", "")); 2]);
        test.receive(queue, 1, 60_000);
        test.set_attributes(changes);
        assert_eq!((wait_of(&test, ids[0]), wait_of(&test, ids[1])), (None, Some(expected)));
        assert_eq!(inspect(&test, queue).waits, [expected]);
    }
}

#[test]
fn invisible_message_names_what_it_waits_for() {
    let backoff = Backoff { min_ms: 5_000, max_ms: 5_000 };
    let (mut test, queue) = TestShard::with_queue(Attributes { backoff, ..Attributes::default() });
    let ids = test.send(queue, &[("failed", 0), ("released", 0), ("moved", 0), ("later", 9_000)]);
    let deliveries = test.receive(queue, 2, 60_000);
    test.release_failed(queue, deliveries[0].receipt, 0);
    test.release(queue, deliveries[1].receipt, 7_000);
    change(&mut test, queue, ids[2], &MessageAction::Move(remote_address("side")));
    let [backoff, released, later] = [5_000, 7_000, 9_000].map(|ms| START.plus(ms));
    let expected =
        [Wait::Backoff(backoff), Wait::Delayed(released), Wait::Moving, Wait::Delayed(later)];
    assert_eq!(ids.iter().filter_map(|id| wait_of(&test, *id)).collect::<Vec<_>>(), expected);
    let waits = inspect(&test, queue).waits;
    assert!(matches!(waits[..], [Wait::Delayed(_), Wait::Moving, Wait::Backoff(_)]), "{waits:?}");

    let transaction = Some(TransactionPolicy { first_check_s: 5, max_checks: 1 });
    let queue = test.create("half", Attributes { transaction, ..Attributes::default() });
    let id = test.send_messages(queue, vec![NewMessage { is_half: true, ..message("x", 0) }])[0];
    assert_eq!(wait_of(&test, id), Some(Wait::Uncommitted));
    assert_eq!(inspect(&test, queue).waits, [Wait::Uncommitted]);
}

#[test]
fn group_is_blocked_by_a_message_that_keeps_failing() {
    for group_batches in [false, true] {
        let (mut test, queue) =
            TestShard::with_queue(Attributes { group_batches, ..Attributes::default() });
        let ids = test.send_messages(queue, vec![in_lane("x", (4, "", "g")); 3]);
        let behind = Wait::BehindInGroup(ids[0], START);
        for _ in 0..BLOCKING_RECEIVES {
            assert_eq!(test.machine().blocked_group_count(queue), 0);
            test.receive(queue, 1, 1_000);
            assert_eq!(wait_of(&test, ids[2]), Some(behind));
            assert_eq!(inspect(&test, queue).waits, [behind]);
            test.advance_ms(1_000);
            test.tick();
        }
        assert_eq!(
            [ids[0], ids[2]].map(|id| wait_of(&test, id)),
            [Some(Wait::InLine), Some(behind)]
        );
        let (group, first) = ("g".to_owned(), (ids[0], START));
        let blocked = BlockedGroup { group, first, received: BLOCKING_RECEIVES, waiting: 2 };
        assert_eq!(inspect(&test, queue).blocked_groups, [blocked]);
        change(&mut test, queue, ids[0], &MessageAction::Delete);
        let QueueInspection { waits, blocked_groups, .. } = inspect(&test, queue);
        assert_eq!((waits, blocked_groups), (vec![Wait::InLine], vec![]));
    }
}

#[test]
fn new_message_of_a_group_waits_for_a_migration() {
    let (mut local, queue) = TestShard::with_queue(Attributes::default());
    let mut remote = TestShard::with_id(REMOTE);
    local.send(queue, &[("old", 0)]);
    start_migration(&mut local, REMOTE);
    run_until_phase(&mut local, &mut remote, MigrationPhase::Backlog);
    deliver_outbox(&mut local, &mut remote);
    let queue = remote.machine().queue_id("orders").expect("it is open");
    let id = remote.send_messages(queue, vec![in_lane("new", (4, "", "g"))])[0];
    assert_eq!(wait_of(&remote, id), Some(Wait::BehindMigration));
    assert_eq!(inspect(&remote, queue).waits, [Wait::BehindMigration]);
}

#[test]
fn wait_behind_migrated_messages_is_listed_beside_that_of_another_group() {
    let (mut local, queue) = TestShard::with_queue(Attributes::default());
    let mut remote = TestShard::with_id(REMOTE);
    local.send_messages(queue, vec![in_lane("old", (4, "", "g"))]);
    start_migration(&mut local, REMOTE);
    run_until_phase(&mut local, &mut remote, MigrationPhase::Backlog);
    deliver_outbox(&mut local, &mut remote);
    let queue = remote.machine().queue_id("orders").expect("it is open");
    remote.send_messages(queue, vec![in_lane("new", (4, "", "g"))]);
    run_until_idle(&mut local, &mut remote);

    remote.send_messages(queue, vec![in_lane("other", (4, "", "h")); 2]);
    remote.receive(queue, 10, 60_000);

    let waits = inspect(&remote, queue).waits;
    assert!(matches!(waits[..], [Wait::BehindInGroup(..), Wait::BehindMigration]), "{waits:?}");
}

#[test]
fn busiest_tenants_come_first() {
    let attributes = Attributes { tenant_max_in_flight: 2, ..Attributes::default() };
    let (mut test, queue) = TestShard::with_queue(attributes);
    let lanes = [(4, "", "g"), (4, "", ""), (9, "a", ""), (4, "a", "h"), (0, "a", "")];
    test.send_messages(queue, lanes.map(|lane| in_lane("x", lane)).into());
    test.receive(queue, 9, 60_000);
    let load = |name: &str, visible, in_flight, limit| TenantLoad {
        name: name.to_owned(),
        visible,
        in_flight,
        retrying: 0,
        limit,
    };
    let QueueInspection { tenants, is_sampled, .. } = inspect(&test, queue);
    assert_eq!(tenants, [load("a", 1, 2, Some(ReachedLimit::InFlight(2))), load("g", 0, 1, None)]);
    assert!(!is_sampled);
}

#[test]
fn purged_message_in_transit_blocks_no_group_batch() {
    let (mut test, queue) =
        TestShard::with_queue(Attributes { group_batches: true, ..Attributes::default() });
    let send = |test: &mut TestShard| test.send_messages(queue, vec![in_lane("x", (4, "", "g"))]);
    let moved = send(&mut test)[0];
    change(&mut test, queue, moved, &MessageAction::Move(remote_address("side")));
    test.run(&Command::Purge { queue });
    let id = send(&mut test)[0];
    assert_eq!(wait_of(&test, id), Some(Wait::InLine));
}
