//! Oversized commands are refused before any work, and a team leaves room for others.

use tercet_machine::ShardId;
use tercet_queue_core::limits::MAX_TOPICS;
use tercet_queue_core::{
    AttributeChanges, Attributes, Command, DeliveryNumber, Header, MessageId, NewMessage,
    Publication, PublishOptions, RedriveOptions, Refusal, Reply, SettleAction, SubscriptionChanges,
    TopicAttributes, TopicChanges, TopicCommand, TopicId,
};

use crate::test_shard::{TestShard, message};
use crate::topics::{publish_command, pushed, set_command};

fn create_topic(name: String) -> Command {
    let attributes = TopicAttributes::default();
    Command::Topic(TopicCommand::Create { name, attributes, token: 1 })
}

/// `check_sizes` sees no state, so its work cannot grow with the queues and subscriptions.
#[test]
fn an_oversized_field_is_refused_without_the_state() {
    let (mut shard, queue) = TestShard::with_queue(Attributes::default());
    let (long, short, topic) = (|| ".".repeat(3 << 20), || "t".to_owned(), TopicId(9));
    let send = |message| Command::Send { queue, messages: vec![message] };
    let publish = |message| Command::Topic(publish_command(topic, vec![message]));
    let (sent, published) =
        (|| message("x", 0), || Publication { body: "x".into(), ..Publication::default() });
    let publish_with = |options| {
        Command::Topic(TopicCommand::Publish { topic, messages: vec![published()], options })
    };
    let policy = SubscriptionChanges { filter_policy: Some(long()), ..Default::default() };
    let headers = || vec![Header { name: short(), value: long() }];
    let filters =
        SubscriptionChanges { filters: Some(vec![short(); 1 << 16]), ..Default::default() };
    let metadata = (0..10_000).map(|key| (key.to_string(), None)).collect();
    let options = RedriveOptions { id: long(), ..RedriveOptions::default() };
    let commands = [
        send(NewMessage { body: long().into(), ..sent() }),
        send(NewMessage { headers: headers(), ..sent() }),
        send(NewMessage { tenant: long(), ..sent() }),
        send(NewMessage { group: long(), ..sent() }),
        send(NewMessage { dedup_id: long(), ..sent() }),
        Command::Send { queue, messages: vec![sent(); 10_000] },
        publish(Publication { routing_key: long(), ..published() }),
        publish(Publication { tags: vec![long()], ..published() }),
        publish(Publication { headers: headers(), ..published() }),
        publish(Publication { tenant: long(), ..published() }),
        publish(Publication { group: long(), ..published() }),
        publish(Publication { dedup_id: long(), ..published() }),
        publish(Publication { protocol_bodies: [(long(), "x".into())].into(), ..published() }),
        publish(Publication {
            protocol_bodies: [("sqs".into(), long().into())].into(),
            ..published()
        }),
        publish_with(PublishOptions { missing: vec![queue; 10_000], ..Default::default() }),
        publish_with(PublishOptions { deduplicating: vec![queue; 10_000], ..Default::default() }),
        Command::Receive { queue, count: u32::MAX, lease_ms: None },
        Command::TakeTransactionChecks { queue, count: u32::MAX },
        Command::settle_each(queue, (0..10_000).map(DeliveryNumber), SettleAction::Ack),
        Command::Confirm { queue, ids: vec![MessageId(1); 10_000], is_commit: true },
        Command::Rewind { queue, to: Default::default(), positions: vec![1; 10_000] },
        Command::CreateQueue { name: long(), attributes: Attributes::default(), token: 1 },
        Command::SetQueueAttributes { name: long(), changes: AttributeChanges::default() },
        Command::SetQueueAttributes {
            name: short(),
            changes: AttributeChanges { metadata, ..Default::default() },
        },
        Command::DeleteQueue { name: long() },
        Command::MigrateQueue { name: long(), to: ShardId(2) },
        Command::CancelMigration { name: long() },
        create_topic(long()),
        Command::Topic(TopicCommand::Set { name: long(), changes: TopicChanges::default() }),
        Command::Topic(TopicCommand::Delete { name: long() }),
        Command::Topic(set_command("t", "s", filters)),
        Command::Topic(set_command("t", "s", policy)),
        Command::Topic(TopicCommand::Subscribe {
            topic: short(),
            name: short(),
            attributes: pushed(),
            notice: long().into(),
        }),
        Command::Topic(TopicCommand::Unsubscribe { topic: short(), name: long() }),
        Command::Topic(TopicCommand::Redrive { queue, options }),
        Command::Topic(TopicCommand::StopRedrive { queue, id: long() }),
    ];
    for (number, command) in commands.iter().enumerate() {
        let refusal = command.check_sizes().err().map(Reply::Refused);
        assert_eq!(refusal, Some(shard.run(command)), "command {number}");
    }
}

#[test]
fn each_team_leaves_as_many_topics_free_as_it_has() {
    let mut shard = TestShard::new();
    let created = ["a", "b", "c"].map(|team| {
        let mut try_create = |number: &usize| {
            let command = create_topic(format!("{team}-{number}"));
            let checked = shard.machine().check_share(&format!("{team}-*"), &command);
            checked.map(|()| shard.run_without_reload(&command)).is_ok()
        };
        (0..).take_while(|number| try_create(number)).count()
    });
    assert_eq!(created, [MAX_TOPICS / 2, MAX_TOPICS / 4, MAX_TOPICS / 8]);
}

#[test]
fn many_queues_of_a_team_do_not_take_all_message_groups() {
    let mut shard = TestShard::new();
    let queues =
        ["a-1", "a-2", "a-3", "a-4", "b"].map(|name| shard.create(name, Attributes::default()));
    shard.set_lane_limit(64);
    let send = |queue, group: usize| {
        let messages = vec![NewMessage { group: group.to_string(), ..message("x", 0) }];
        Command::Send { queue, messages }
    };
    for group in 0..32 {
        let command = send(queues[group % 4], group);
        assert_eq!(shard.machine().check_share("a-*", &command), Ok(()));
        shard.run(&command);
    }
    assert_eq!(
        shard.machine().check_share("a-*", &send(queues[0], 99)),
        Err(Refusal::TooManyLanes)
    );
    assert_eq!(shard.machine().check_share("b", &send(queues[4], 99)), Ok(()));
    let stored = shard.machine().stored_messages("a-*");
    assert!(stored.len() == 4 && stored.iter().all(|(_, stored)| stored.count == 8));
}
