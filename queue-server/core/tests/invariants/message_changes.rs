//! A message is deleted, retried or moved by its id, in any state.

use tercet_queue_core::limits::{MAX_BATCH, MAX_IN_TRANSIT, MAX_SEARCH_ROWS};
use tercet_queue_core::{
    Attributes, Command, DeadLetterCount, EventKind, MessageAction, MessageId, NewMessage,
    PeekState, QueueAddress, QueueId, Refusal, Reply, TransactionPolicy, UniqueMode,
};

use crate::message_options::{with_key, with_mode};
use crate::migrations::{REMOTE, run_until_idle, start_migration};
use crate::test_shard::{START, TestShard, in_lane, message, with_dead_letter_queue};
use crate::topics::address;

const DELAY_MS: u64 = 30 * 86_400_000;

#[derive(Clone, Copy, Debug, PartialEq)]
enum State {
    Visible,
    Leased,
    Nacked,
    Delayed,
}

const STATES: [State; 4] = [State::Visible, State::Leased, State::Nacked, State::Delayed];

pub(crate) fn remote_address(queue: &str) -> QueueAddress {
    QueueAddress { shard: Some(REMOTE), ..address(queue) }
}

pub(crate) fn move_to(queue: &str) -> MessageAction {
    MessageAction::Move(address(queue))
}

fn move_away() -> MessageAction {
    MessageAction::Move(remote_address("side"))
}

/// The command that a leader proposes, if it finds the message.
pub(crate) fn prepare(
    test: &TestShard,
    queue: QueueId,
    id: MessageId,
    action: &MessageAction,
) -> Option<Command> {
    let found = test.machine().prepare_change(&test.store, test.shard, queue, id, action);
    Some(Command::ChangeMessage { queue, change: found.expect("rows can be read")?.change })
}

pub(crate) fn change(
    test: &mut TestShard,
    queue: QueueId,
    id: MessageId,
    action: &MessageAction,
) -> Reply {
    test.run(&prepare(test, queue, id, action).expect("the message is found"))
}

fn is_in_transit(test: &TestShard, queue: QueueId, id: MessageId) -> Option<bool> {
    test.machine().is_in_transit(&test.store, queue, id).expect("rows can be read")
}

/// A queue with one message in a state. It has a tenant with a limit, a group and a unique key.
fn one_message(state: State) -> (TestShard, QueueId, MessageId) {
    let attributes = Attributes { tenant_max_in_flight: 1, ..Attributes::default() };
    let (mut test, queue) = TestShard::with_queue(attributes);
    let delay_ms = (state == State::Delayed).then_some(DELAY_MS);
    let new =
        with_mode(UniqueMode::UntilDeleted, NewMessage { delay_ms, ..in_lane("x", (4, "t", "g")) });
    let id = test.send_messages(queue, vec![new])[0];
    if matches!(state, State::Leased | State::Nacked) {
        let receipt = test.receive(queue, 1, 60_000)[0].receipt;
        if state == State::Nacked {
            test.release(queue, receipt, 60_000);
        }
    }
    (test, queue, id)
}

/// Checks that a queue has only this message, and that it kept its delay if it was sent with one.
fn assert_delivered(test: &mut TestShard, queue: QueueId, id: MessageId, state: State) {
    if state == State::Delayed {
        test.advance_ms(DELAY_MS - 1);
        test.tick();
        assert_eq!(test.counts(queue), (0, 0, 1));
        test.advance_ms(1);
        test.tick();
    }
    let [delivery] = test.receive(queue, 9, 1_000)[..] else { panic!("{state:?}: no delivery") };
    assert_eq!((delivery.id, test.body(id).as_str()), (id, "x"));
    test.ack(queue, &[delivery.receipt]);
    assert_eq!(test.leftover_rows(), 0, "{state:?}");
}

#[test]
fn deleted_message_leaves_nothing() {
    for state in STATES {
        let (mut test, queue, id) = one_message(state);
        let delete = prepare(&test, queue, id, &MessageAction::Delete).expect("it is found");
        assert_eq!(test.run(&delete), Reply::Done);
        assert_eq!((test.status(queue).totals.deleted, test.leftover_rows()), (1, 0), "{state:?}");
        assert_eq!(test.run(&delete), Reply::Refused(Refusal::MessageMissing));
        assert_eq!(prepare(&test, queue, id, &MessageAction::Delete), None);
    }
}

#[test]
fn retried_message_is_visible_at_once() {
    for state in STATES {
        let (mut test, queue, id) = one_message(state);
        assert_eq!(change(&mut test, queue, id, &MessageAction::Retry), Reply::Done);
        assert_delivered(&mut test, queue, id, State::Visible);
    }
}

#[test]
fn message_moves_within_its_shard() {
    for state in STATES {
        let (mut test, queue, id) = one_message(state);
        let side = test.create("side", Attributes::default());
        assert_eq!(change(&mut test, queue, id, &move_to("side")), Reply::Done);
        assert_eq!((test.counts(queue), test.status(queue).totals.redriven), ((0, 0, 0), 1));
        assert_delivered(&mut test, side, id, state);
    }
}

#[test]
fn message_moves_to_another_shard() {
    for state in STATES {
        let (mut local, queue, id) = one_message(state);
        let mut remote = TestShard::with_id(REMOTE);
        let side = remote.create("side", Attributes::default());
        assert_eq!(change(&mut local, queue, id, &move_away()), Reply::InTransit);
        assert_eq!(is_in_transit(&local, queue, id), Some(true));
        for action in [MessageAction::Delete, MessageAction::Retry, move_away()] {
            let reply = change(&mut local, queue, id, &action);
            assert_eq!(reply, Reply::Refused(Refusal::MessageInTransit));
        }
        run_until_idle(&mut local, &mut remote);
        assert_eq!((is_in_transit(&local, queue, id), local.leftover_rows()), (None, 0));
        assert_delivered(&mut remote, side, id, state);
    }
}

#[test]
fn rejected_message_returns_with_its_delay_and_its_key() {
    for state in STATES {
        let (mut local, queue, id) = one_message(state);
        assert_eq!(change(&mut local, queue, id, &move_away()), Reply::InTransit);
        run_until_idle(&mut local, &mut TestShard::with_id(REMOTE));
        assert_eq!(is_in_transit(&local, queue, id), Some(false), "{state:?}");
        assert_eq!(local.send_messages(queue, vec![with_key("k", message("y", 0))]), [id]);
        assert_delivered(&mut local, queue, id, state);
    }
}

#[test]
fn message_whose_body_is_lost_cannot_leave_its_shard_but_can_be_deleted() {
    for state in STATES {
        let (mut test, queue, id) = one_message(state);
        test.lose_body(id);

        let reply = change(&mut test, queue, id, &move_away());
        assert_eq!(reply, Reply::Refused(Refusal::BodyEmpty), "{state:?}");
        assert_eq!(change(&mut test, queue, id, &MessageAction::Delete), Reply::Done);
    }
}

#[test]
fn a_message_in_transit_is_not_taken_for_lost() {
    let (mut test, queue) = TestShard::with_queue(Attributes::default());
    let id = test.send(queue, &[("x", 0)])[0];
    let deliveries = test.receive(queue, 1, 1_000);
    assert_eq!(change(&mut test, queue, id, &move_away()), Reply::InTransit);

    let items = test.machine().lost_bodies(&test.store, queue, &deliveries).expect("readable");
    assert_eq!(items, []);
}

#[test]
fn refused_move_changes_nothing() {
    for state in STATES {
        let (mut test, queue, id) = one_message(state);
        let full = test.create("full", Attributes { max_messages: 1, ..Attributes::default() });
        test.send(full, &[("y", 0)]);
        start_migration(&mut test, REMOTE);
        let table = [
            (move_to("orders"), Refusal::RedriveToItself),
            (move_to("missing"), Refusal::RedriveTargetMissing),
            (move_to("no name"), Refusal::RedriveTargetMissing),
            (move_to("full"), Refusal::TargetFull),
            (move_away(), Refusal::QueueMigrating),
        ];
        for (action, refusal) in table {
            let before = test.machine().clone();
            assert_eq!(change(&mut test, queue, id, &action), Reply::Refused(refusal));
            assert_eq!(test.machine(), &before, "{state:?}: {refusal:?}");
        }
    }
}

#[cfg(feature = "slow")]
#[test]
fn messages_in_transit_are_limited() {
    let (mut test, queue) = TestShard::with_queue(Attributes::default());
    for moved in 0..=MAX_IN_TRANSIT {
        let sent =
            test.run_without_reload(&Command::Send { queue, messages: vec![message("x", 0)] });
        let Reply::Sent { ids, .. } = sent else { panic!("unexpected reply {sent:?}") };
        let command = prepare(&test, queue, ids[0], &move_away()).expect("it is found");
        let is_refused =
            test.run_without_reload(&command) == Reply::Refused(Refusal::TooManyLeased);
        assert_eq!(is_refused, moved == MAX_IN_TRANSIT);
    }
}

#[test]
fn change_is_refused_if_the_message_has_left_its_place() {
    let (mut test, queue, id) = one_message(State::Delayed);
    let delete = prepare(&test, queue, id, &MessageAction::Delete).expect("it is found");
    change(&mut test, queue, id, &MessageAction::Retry);
    assert_eq!(test.run(&delete), Reply::Refused(Refusal::MessageMissing));
    for state in STATES {
        let (mut test, queue, id) = one_message(state);
        let retry = prepare(&test, queue, id, &MessageAction::Retry).expect("it is found");
        test.run(&Command::Purge { queue });
        assert_eq!(prepare(&test, queue, id, &MessageAction::Retry), None, "{state:?}");
        assert_eq!(test.run(&retry), Reply::Refused(Refusal::MessageMissing), "{state:?}");
        test.run(&Command::DeleteQueue { name: "orders".to_owned() });
        assert_eq!(test.run(&retry), Reply::Refused(Refusal::QueueMissing));
    }
}

#[test]
fn half_message_can_only_be_deleted_and_an_acked_one_is_gone() {
    let transaction = Some(TransactionPolicy { first_check_s: 5, max_checks: 1 });
    let attributes = Attributes { transaction, rewind_s: 60, ..Attributes::default() };
    let (mut test, queue) = TestShard::with_queue(attributes);
    let half = NewMessage { is_half: true, ..in_lane("x", (4, "t", "")) };
    let ids = test.send_messages(queue, vec![half, message("acked", 0)]);
    for action in [MessageAction::Retry, move_away()] {
        let reply = change(&mut test, queue, ids[0], &action);
        assert_eq!(reply, Reply::Refused(Refusal::MessageUncommitted));
    }
    assert_eq!(change(&mut test, queue, ids[0], &MessageAction::Delete), Reply::Done);
    assert_eq!((test.status(queue).counts.half, test.status(queue).memory.lanes), (0, 0));
    let receipt = test.receive(queue, 1, 1_000)[0].receipt;
    test.ack(queue, &[receipt]);
    assert_eq!(prepare(&test, queue, ids[1], &MessageAction::Retry), None);
}

#[test]
fn deleting_the_first_message_frees_its_group_and_ends_its_lease() {
    let (mut test, queue, poison) = one_message(State::Visible);
    test.send_messages(queue, vec![in_lane("next", (4, "t", "g"))]);
    let receipt = test.receive(queue, 9, 60_000)[0].receipt;
    change(&mut test, queue, poison, &MessageAction::Delete);
    assert_eq!(test.receive_bodies(queue, 9, 60_000), ["next"]);
    assert_eq!(test.ack(queue, &[receipt]), [Some(Refusal::StaleReceipt)]);
}

#[test]
fn retried_dead_letter_starts_again_in_its_source() {
    let mut test = TestShard::new();
    let dead = test.create("dead", Attributes::default());
    let queue = test.create("orders", with_dead_letter_queue("dead", DeadLetterCount::Failed, 1));
    let id = test.send(queue, &[("x", 0)])[0];
    // At first the dead letter still waits in its source for the tick.
    for from in [queue, dead] {
        let delivery = test.receive(queue, 1, 1_000)[0];
        assert_eq!(delivery.attempts.received, 1);
        test.release_failed(queue, delivery.receipt, 0);
        if from == dead {
            test.tick();
        }
        assert_eq!(change(&mut test, from, id, &MessageAction::Retry), Reply::Done);
    }
    assert_delivered(&mut test, queue, id, State::Visible);
}

#[test]
fn trace_follows_the_changes() {
    let traced = || Attributes { trace: true, ..Attributes::default() };
    let (mut test, queue) = TestShard::with_queue(traced());
    let side = test.create("side", traced());
    let id = test.send(queue, &[("x", 0)])[0];
    change(&mut test, queue, id, &MessageAction::Retry);
    change(&mut test, queue, id, &move_to("side"));
    let origin = test.peek(side, PeekState::Visible).remove(0).message.origin;
    assert_eq!(origin.map(|origin| (origin.queue, origin.reason)), Some((queue, None)));
    change(&mut test, side, id, &MessageAction::Delete);
    let trace = test.machine().message_trace(&test.store, id).expect("rows can be read");
    let kinds: Vec<_> = trace.events.iter().map(|event| event.kind).collect();
    let (sent, arrived) = (EventKind::Sent, EventKind::Arrived);
    assert_eq!(kinds, [sent, EventKind::Retried, EventKind::Moved, arrived, EventKind::Deleted]);
}

#[test]
fn delayed_message_is_found_behind_many_others() {
    let (mut test, queue) = TestShard::with_queue(Attributes::default());
    for _ in 0..=MAX_SEARCH_ROWS / MAX_BATCH {
        test.send_messages(queue, vec![message("early", 1_000); MAX_BATCH]);
    }
    let id = test.send(queue, &[("x", DELAY_MS)])[0];
    let found = test.machine().find_message(&test.store, id).expect("rows can be read").found;
    assert_eq!(found.and_then(|found| found.message.until), Some(START.plus(DELAY_MS)));
}
