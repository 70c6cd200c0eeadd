//! Whatever a subscription of a queue gives up, or lets expire, goes to its dead-letter queue. A
//! suspended one keeps its messages for longer.

use tercet_queue_core::{
    Attributes, Command, DueWork, PeekState, QueueAddress, SubscriptionAttributes,
    SubscriptionEndpoint,
};

use crate::message_changes::remote_address;
use crate::migrations::{REMOTE, run_until_idle};
use crate::test_shard::TestShard;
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
fn a_suspended_subscription_keeps_a_copy_for_14_days_and_no_longer() {
    let (mut shard, topic) = with_topic();
    let mut remote = TestShard::with_id(REMOTE);
    let attributes =
        Attributes { max_messages: 1, retention_s: 15 * 86_400, ..Attributes::default() };
    let full = shard.create("orders", attributes);
    let queue = subscribe(&mut shard, "news", "all", to_queue("orders"));
    shard.send(full, &[("fills it", 0)]);
    shard.run_topic(publish_command(topic, vec![publication("x", &[])]));
    for half_days in 1..=28 {
        shard.run(&Command::Tick { items: vec![DueWork::suspension(queue)] });
        shard.advance_ms(DAY_MS / 2);
        run_until_idle(&mut shard, &mut remote);
        let status = shard.machine().subscription_status(queue).expect("it exists");
        assert_eq!(status.totals.expired, u64::from(half_days == 28), "{half_days}");
    }
}
