//! Whatever a subscription of a queue gives up, or lets expire, goes to its dead-letter queue. A
//! paused one keeps its messages.

use tercet_queue_core::{
    AttributeChanges, Attributes, BlockedReason, Command, DeadLetterCount, DeadLetterPolicy,
    DueWork, PeekState, QueueAddress, SubscriptionAttributes, SubscriptionEndpoint, TopicCommand,
};

use crate::message_changes::remote_address;
use crate::migrations::{REMOTE, run_until_idle};
use crate::test_shard::{TestShard, with_dead_letter_queue};
use crate::topics::{publication, publish_command, subscribe, to_queue, with_topic};

const DAY_MS: u64 = 86_400_000;

#[test]
fn copies_for_a_missing_or_full_queue_become_dead_letters() {
    for (is_remote, is_missing) in [(false, true), (true, true), (false, false), (true, false)] {
        let (local, topic) = with_topic();
        let mut shards = [local, TestShard::with_id(REMOTE)];
        let dead = shards[0].create("dead", Attributes::default());
        let home = usize::from(is_remote);
        let attributes =
            Attributes { max_messages: 1, retention_s: 14 * 86_400, ..Attributes::default() };
        let orders = shards[home].create("orders", attributes);
        shards[home].send(orders, &[("fills it", 0)]);
        let dead_letter = Some(QueueAddress { shard: None, queue: "dead".to_owned() });
        let mut subscription = SubscriptionAttributes { dead_letter, ..to_queue("orders") };
        if is_remote {
            subscription.endpoint = SubscriptionEndpoint::Queue(remote_address("orders"));
        }
        subscribe(&mut shards[0], "news", "all", subscription);
        if is_missing {
            shards[home].run(&Command::DeleteQueue { name: "orders".to_owned() });
        }
        let [local, remote] = &mut shards;
        local.run_topic(publish_command(topic, vec![publication("x", &[]); 3]));
        let retention_s = local.machine().topic_attributes(topic).expect("it exists").retention_s;
        let retention_ms = u64::from(retention_s) * 1_000;
        assert!(retention_ms <= 4 * DAY_MS);
        for (ms, is_dead) in [(0, false), (1_000, false), (2_000, is_missing), (retention_ms, true)]
        {
            local.advance_ms(ms);
            remote.advance_ms(ms);
            run_until_idle(local, remote);
            let count = local.peek(dead, PeekState::Visible).len();
            assert_eq!(count, if is_dead { 3 } else { 0 }, "{is_remote} {is_missing} {ms}");
        }
    }
}

#[test]
fn a_paused_subscription_keeps_its_copies_however_long_the_pause_lasts() {
    let (mut shard, topic) = with_topic();
    let mut remote = TestShard::with_id(REMOTE);
    let orders = shard.create("orders", Attributes::default());
    let queue = subscribe(&mut shard, "news", "all", to_queue("orders"));

    shard.run_topic(TopicCommand::PauseFlow { queue, is_paused: true });
    shard.run_topic(publish_command(topic, vec![publication("x", &[])]));
    for _ in 0..60 {
        shard.advance_ms(DAY_MS / 2);
        run_until_idle(&mut shard, &mut remote);
        assert_eq!(shard.peek(orders, PeekState::Visible).len(), 0);
    }

    shard.run_topic(TopicCommand::PauseFlow { queue, is_paused: false });
    run_until_idle(&mut shard, &mut remote);
    assert_eq!(shard.peek(orders, PeekState::Visible).len(), 1);
}

#[test]
fn removing_a_paused_policy_drops_none_of_the_messages_that_it_has_kept() {
    let (mut shard, _) = with_topic();
    let mut remote = TestShard::with_id(REMOTE);
    shard.create("dead", Attributes::default());
    let policy = DeadLetterPolicy {
        queue: "dead".to_owned(),
        shard: None,
        count: DeadLetterCount::Failed,
        limit: 1,
    };
    let queue =
        shard.create("jobs", Attributes { dead_letter: Some(policy), ..Attributes::default() });

    shard.run_topic(TopicCommand::PauseFlow { queue, is_paused: true });
    shard.send(queue, &[("kept", 0)]);
    for _ in 0..60 {
        shard.advance_ms(DAY_MS / 2);
        run_until_idle(&mut shard, &mut remote);
    }

    let changes = AttributeChanges { dead_letter: Some(None), ..Default::default() };
    shard.run(&Command::SetQueueAttributes { name: "jobs".to_owned(), changes });
    run_until_idle(&mut shard, &mut remote);
    assert_eq!(shard.peek(queue, PeekState::Visible).len(), 1);
}

#[test]
fn a_paused_policy_keeps_its_dead_letters_also_with_drop_expired() {
    let (mut shard, _) = with_topic();
    let mut remote = TestShard::with_id(REMOTE);
    let dead = shard.create("dead", Attributes::default());
    let dead_letter = Some(DeadLetterPolicy {
        queue: "dead".to_owned(),
        shard: None,
        count: DeadLetterCount::Age,
        limit: 600,
    });
    let queue = shard
        .create("jobs", Attributes { dead_letter, drop_expired: true, ..Attributes::default() });

    shard.run_topic(TopicCommand::PauseFlow { queue, is_paused: true });
    shard.send(queue, &[("kept", 0)]);
    for _ in 0..60 {
        shard.advance_ms(DAY_MS / 2);
        run_until_idle(&mut shard, &mut remote);
    }

    shard.run_topic(TopicCommand::PauseFlow { queue, is_paused: false });
    shard.advance_ms(600_000);
    run_until_idle(&mut shard, &mut remote);
    assert_eq!(shard.peek(dead, PeekState::Visible).len(), 1);
}

#[test]
fn a_paused_policy_with_drop_expired_hands_its_dead_letters_to_a_new_queue() {
    let (mut shard, _) = with_topic();
    shard.create("dead", Attributes::default());
    let other = shard.create("other", Attributes::default());
    let attributes = with_dead_letter_queue("dead", DeadLetterCount::Failed, 1);
    let queue = shard.create("jobs", Attributes { drop_expired: true, ..attributes });

    shard.run_topic(TopicCommand::PauseFlow { queue, is_paused: true });
    shard.send(queue, &[("kept", 0)]);
    let receipt = shard.receive(queue, 1, 1_000)[0].receipt;
    shard.release_failed(queue, receipt, 0);
    shard.advance_ms(30 * DAY_MS);
    shard.tick();

    let policy = with_dead_letter_queue("other", DeadLetterCount::Failed, 1).dead_letter;
    let changes = AttributeChanges { dead_letter: Some(policy), ..Default::default() };
    shard.run(&Command::SetQueueAttributes { name: "jobs".to_owned(), changes });
    shard.tick();
    assert_eq!(shard.receive_bodies(other, 9, 1_000), ["kept"]);
}

#[test]
fn a_copy_follows_within_seconds_when_the_quota_has_room_again() {
    let (mut shard, topic) = with_topic();
    let mut remote = TestShard::with_id(REMOTE);
    let orders = remote.create("orders", Attributes::default());
    let endpoint = SubscriptionEndpoint::Queue(remote_address("orders"));
    let queue = subscribe(
        &mut shard,
        "news",
        "all",
        SubscriptionAttributes { endpoint, ..to_queue("orders") },
    );
    shard.run_topic(publish_command(topic, vec![publication("x", &[])]));

    for _ in 0..10 {
        let block = DueWork::Block { queue, reason: BlockedReason::OverQuota, is_forward: true };
        shard.run(&Command::Tick { items: vec![block] });
    }
    run_until_idle(&mut shard, &mut remote);
    assert_eq!(remote.peek(orders, PeekState::Visible).len(), 0);

    shard.advance_ms(5_000);
    run_until_idle(&mut shard, &mut remote);
    assert_eq!(remote.peek(orders, PeekState::Visible).len(), 1);
}
