//! Merged commands: each has the effect and the reply that it would have alone.

use tercet_machine::{DecodeError, Layout as _};
use tercet_queue_core::IdempotencyKey;
use tercet_queue_core::SettleAction::Ack;
use tercet_queue_core::limits::MAX_BATCH;
use tercet_queue_core::{Attributes, Command, QueueId, Refusal, Reply};

use crate::test_shard::{TestShard, message};

fn send(queue: QueueId, key: &str, body: &'static str) -> Command {
    Command::SendWithKey { queue, key: IdempotencyKey::of(key), messages: vec![message(body, 0)] }
}

fn receive(queue: QueueId, key: &str, count: usize) -> Command {
    let count = count.try_into().expect("a small count");
    Command::ReceiveWithKey { queue, key: IdempotencyKey::of(key), count, lease_ms: Some(1_000) }
}

fn run_merged(test: &mut TestShard, commands: &[Command]) -> Vec<Reply> {
    match test.run(&Command::Merged { commands: commands.to_vec() }) {
        Reply::Merged { replies } => replies,
        other => panic!("unexpected reply {other:?}"),
    }
}

#[test]
fn each_has_its_own_reply_and_its_own_key() {
    let (mut merged, queue) = TestShard::with_queue(Attributes::default());
    let (mut alone, _) = TestShard::with_queue(Attributes::default());
    let reused_key = Command::SendWithKey {
        queue,
        key: IdempotencyKey::of("a"),
        messages: vec![message("x", 0); 2],
    };
    let sends = [send(queue, "a", "1"), send(queue, "a", "1"), reused_key, send(queue, "b", "2")];
    let receives = [receive(queue, "c", 1), receive(queue, "c", 1), receive(queue, "d", 1)];
    let mut last = Vec::new();
    // The second round repeats the first.
    for commands in [&sends[..], &receives, &sends, &receives] {
        last = commands.iter().map(|command| alone.run(command)).collect();
        assert_eq!(run_merged(&mut merged, commands), last);
    }
    let Reply::Received { deliveries, .. } = &last[0] else { panic!("no message in {last:?}") };
    let ack = Command::settle_each(queue, [deliveries[0].receipt], Ack);
    let expected = [alone.run(&ack), alone.run(&ack)];
    assert_eq!(run_merged(&mut merged, &[ack.clone(), ack]), expected);
    assert_eq!(merged.status(queue), alone.status(queue));
}

#[test]
fn the_first_receive_that_finds_nothing_is_the_last() {
    let (mut test, queue) = TestShard::with_queue(Attributes::default());
    test.run(&send(queue, "a", "1"));
    let commands = [receive(queue, "b", 1), receive(queue, "c", 1), send(queue, "d", "2")];
    let replies = run_merged(&mut test, &commands);
    assert!(matches!(replies[..], [Reply::Received { .. }, Reply::Empty]), "{replies:?}");
    assert_eq!(test.status(queue).totals.sent, 1);
}

#[test]
fn only_small_commands_for_the_messages_of_one_queue_are_merged() {
    let (mut test, queue) = TestShard::with_queue(Attributes::default());
    let other = test.create("other", Attributes::default());
    let first = send(queue, "a", "1");
    for (second, refusal) in [
        (send(other, "b", "2"), Refusal::CountOutOfRange),
        (Command::Purge { queue }, Refusal::CountOutOfRange),
        (Command::Merged { commands: vec![first.clone()] }, Refusal::CountOutOfRange),
        (receive(queue, "b", MAX_BATCH), Refusal::CountOutOfRange),
        (receive(queue, "b", 0), Refusal::CountOutOfRange),
    ] {
        let merged = Command::Merged { commands: vec![first.clone(), second] };
        assert_eq!(test.run(&merged), Reply::Refused(refusal), "{merged:?}");
    }
    let empty = Command::Merged { commands: Vec::new() };
    assert_eq!(test.run(&empty), Reply::Refused(Refusal::CountOutOfRange));
    assert_eq!(test.status(queue).totals.sent, 0);
}

#[test]
fn a_list_that_would_fill_the_memory_does_not_decode() {
    let queue = QueueId(1);
    let purges = |count| Command::Merged { commands: vec![Command::Purge { queue }; count] };
    let send = |count| Command::Send { queue, messages: vec![message("x", 0); count] };

    for command in [purges(MAX_BATCH), send(MAX_BATCH)] {
        assert_eq!(Command::from_bytes(&command.to_bytes()), Ok(command));
    }
    for command in [purges(400_000), send(400_000)] {
        let error = Command::from_bytes(&command.to_bytes()).err();
        assert_eq!(error, Some(DecodeError::Invalid("number of values")));
    }
}

#[test]
fn repeats_of_a_large_receive_do_not_multiply_the_work() {
    let (mut test, queue) = TestShard::with_queue(Attributes::default());
    test.run(&Command::Send { queue, messages: vec![message("x", 0); MAX_BATCH] });
    test.run(&receive(queue, "a", MAX_BATCH));
    assert_eq!(run_merged(&mut test, &vec![receive(queue, "a", 1); MAX_BATCH]).len(), 1);
}
