//! The steps of random histories (see `random_histories`), and the strategies that generate them.

use bytes::Bytes;
use proptest::prelude::{Just, Strategy, any, prop_oneof};
use proptest::sample::select;
use tercet_queue_core::{NewMessage, SettleAction};

/// The ordinary queues, followed by the queues of the subscriptions to the topic `news`.
pub(crate) const NAMES: [&str; 8] =
    ["orders", "letters", "mails", "olds", "deals", "news/all", "news/web", "news/red"];
/// How many entries of `NAMES` are ordinary queues. The rest belong to subscriptions.
pub(crate) const ORDINARY_QUEUES: usize = 5;
/// The dead-letter queue.
pub(crate) const DEAD_LETTERS: usize = 1;
/// The queue with a transaction policy.
pub(crate) const TRANSACTIONAL: usize = 4;
/// Tags of published messages.
pub(crate) const TAGS: [&[&str]; 3] = [&[], &["red"], &["blue", "red"]];

/// One step. The first `usize` of a variant is the queue, as an index into [`NAMES`], except in
/// `Settle` and `Publish`. Other `usize`s are *picks*: they select a recent delivery or half
/// message, where 0 is the latest.
#[derive(Clone, Debug)]
pub(crate) enum Step {
    Create(usize),
    Delete(usize),
    SetRetention(usize, u32),
    SetRewind(usize, u32),
    SetDedupWindow(usize, u32),
    /// Sets `group_batches`, `dedup_per_group` and `delay_s`.
    Configure(usize, bool, bool, u32),
    Send(usize, Vec<NewMessage>),
    SendWithKey(usize, &'static str, Vec<NewMessage>),
    /// Settles deliveries with one command, in the queue that made the first.
    Settle(Vec<(usize, SettleAction)>),
    /// Publishes one message for each index into [`TAGS`].
    Publish(Vec<usize>),
    /// The queue, the number of messages, and the lease in milliseconds.
    Receive(usize, u32, u64),
    Ack(usize, Vec<usize>),
    Extend(usize, usize, u64),
    /// The queue, a pick, the delay in milliseconds, and whether the delivery has failed.
    Release(usize, usize, u64, bool),
    ReturnUndelivered(usize, usize),
    Purge(usize),
    Confirm(usize, Vec<usize>, bool),
    TakeChecks(usize, u32),
    /// Rewinds by some milliseconds.
    Rewind(usize, u64),
    /// Looks up the positions of a rewind and keeps them.
    PrepareRewind(usize, u64),
    /// Applies the kept rewind, possibly much later.
    ApplyRewind,
    Redrive {
        to_orders: bool,
        is_dry_run: bool,
        rate: Option<u32>,
    },
    StopRedrive,
    Tick,
    /// Creates the tick that will be due in some milliseconds, and keeps it.
    PrepareTick(u64),
    /// Applies the kept tick, possibly much later.
    ApplyTick,
    Advance(u64),
}

fn delays() -> impl Strategy<Value = u64> + Clone {
    prop_oneof![4 => Just(0_u64), 2 => 1_u64..5_000, 1 => Just(70_000_u64)]
}

/// Messages in the default lane or one of a few others, some with one of a few deduplication ids,
/// so that lanes and ids often repeat.
fn messages() -> impl Strategy<Value = NewMessage> + Clone {
    let lanes = vec![(4_u8, "", "g"), (4, "a", "g"), (9, "a", "g"), (4, "b", ""), (0, "a", "")];
    let lane = prop_oneof![1 => Just((4_u8, "", "")), 2 => select(lanes)];
    let dedup_id = prop_oneof![3 => Just(""), 1 => select(vec!["1", "2", "3"])];
    (delays(), lane, dedup_id).prop_map(|(delay_ms, (priority, tenant, group), dedup_id)| {
        NewMessage {
            body: Bytes::from_static(b"x"),
            delay_ms: (delay_ms > 0).then_some(delay_ms),
            priority,
            tenant: tenant.to_owned(),
            group: group.to_owned(),
            dedup_id: dedup_id.to_owned(),
            ..NewMessage::default()
        }
    })
}

/// Mostly messages that a transactional queue accepts.
fn transactional_messages() -> impl Strategy<Value = Vec<NewMessage>> {
    let delay = prop_oneof![30 => Just(0_u64), 1 => Just(1_u64)];
    let transaction = (messages(), delay, prop_oneof![3 => Just(true), 1 => Just(false)]).prop_map(
        |(message, delay_ms, is_half)| NewMessage { delay_ms: Some(delay_ms), is_half, ..message },
    );
    proptest::collection::vec(transaction, 1..5)
}

/// Steps with existing messages.
fn consumer_steps() -> impl Strategy<Value = Step> {
    let queue = 0..NAMES.len();
    let lease = prop_oneof![Just(1_000_u64), 1_u64..20_000, Just(90_000_u64)];
    let actions = [SettleAction::Ack, SettleAction::AckLate, SettleAction::AckLate];
    let actions = select([&actions[..], &[0, 5_000].map(SettleAction::SetLease)].concat());
    prop_oneof![
        8 => (0_usize..6, actions).prop_map(|(pick, action)| Step::Settle(vec![(pick, action)])),
        3 => (queue.clone(), 1_u32..5).prop_map(|(queue, count)| Step::Receive(queue, count, 0)),
        16 => (queue.clone(), 1_u32..5, lease.clone()).prop_map(|(q, count, lease)| Step::Receive(q, count, lease)),
        10 => (queue.clone(), proptest::collection::vec(0_usize..12, 1..4)).prop_map(|(q, picks)| Step::Ack(q, picks)),
        2 => (queue.clone(), 0_usize..12, lease).prop_map(|(q, pick, lease)| Step::Extend(q, pick, lease)),
        8 => (queue.clone(), 0_usize..12, delays(), any::<bool>()).prop_map(|(q, p, d, f)| Step::Release(q, p, d, f)),
        3 => (queue.clone(), 0_usize..12).prop_map(|(queue, pick)| Step::ReturnUndelivered(queue, pick)),
        1 => queue.prop_map(Step::Purge),
    ]
}

/// Half messages, rewinds and redrives.
fn transaction_rewind_and_redrive_steps() -> impl Strategy<Value = Step> {
    let queue = 0..ORDINARY_QUEUES;
    let picks = proptest::collection::vec(0_usize..8, 1..4);
    let ago = prop_oneof![Just(0_u64), 1_u64..5_000, 1_u64..70_000, Just(u64::MAX)];
    let rate = prop_oneof![Just(None), Just(Some(1_u32)), Just(Some(100))];
    let redrive = (any::<bool>(), select(vec![false, false, true]), rate);
    prop_oneof![
        4 => (picks.clone(), any::<bool>()).prop_map(|(picks, commit)| Step::Confirm(TRANSACTIONAL, picks, commit)),
        1 => (queue.clone(), picks).prop_map(|(q, picks)| Step::Confirm(q, picks, true)),
        4 => (1_u32..4).prop_map(|count| Step::TakeChecks(TRANSACTIONAL, count)),
        1 => queue.clone().prop_map(|queue| Step::TakeChecks(queue, 1)),
        5 => (queue.clone(), ago.clone()).prop_map(|(queue, ago)| Step::Rewind(queue, ago)),
        1 => (queue, ago).prop_map(|(queue, ago)| Step::PrepareRewind(queue, ago)),
        2 => Just(Step::ApplyRewind),
        4 => redrive.prop_map(|(to_orders, is_dry_run, rate)| Step::Redrive { to_orders, is_dry_run, rate }),
        1 => Just(Step::StopRedrive),
    ]
}

/// Time and ticks.
fn time_steps() -> impl Strategy<Value = Step> {
    let ms = prop_oneof![4 => 1_u64..3_000, 2 => Just(30_000_u64), 2 => Just(65_000_u64), 1 => Just(301_000_u64)];
    prop_oneof![
        10 => Just(Step::Tick),
        3 => prop_oneof![Just(0_u64), Just(2_000_u64), Just(60_000_u64)].prop_map(Step::PrepareTick),
        3 => Just(Step::ApplyTick),
        6 => ms.prop_map(Step::Advance),
    ]
}

/// Management commands and sends.
fn admin_and_send_steps() -> impl Strategy<Value = Step> {
    let queue = 0..ORDINARY_QUEUES;
    let rewind_durations = prop_oneof![Just(0_u32), Just(20_u32), Just(60_u32)];
    let settings = (0..TRANSACTIONAL, any::<bool>(), any::<bool>(), select(vec![0_u32, 0, 2]));
    let keyed =
        (queue.clone(), select(vec!["a", "b"]), proptest::collection::vec(messages(), 1..3));
    prop_oneof![
        2 => settings.prop_map(|(q, batches, scope, delay_s)| Step::Configure(q, batches, scope, delay_s)),
        4 => keyed.prop_map(|(queue, key, sent)| Step::SendWithKey(queue, key, sent)),
        2 => queue.clone().prop_map(Step::Create),
        1 => queue.clone().prop_map(Step::Delete),
        1 => (queue.clone(), 60_u32..120).prop_map(|(queue, retention_s)| Step::SetRetention(queue, retention_s)),
        1 => (queue.clone(), rewind_durations).prop_map(|(queue, rewind_s)| Step::SetRewind(queue, rewind_s)),
        1 => (queue.clone(), 0_u32..60).prop_map(|(queue, window_s)| Step::SetDedupWindow(queue, window_s)),
        14 => (queue.clone(), proptest::collection::vec(messages(), 1..5)).prop_map(|(q, sent)| Step::Send(q, sent)),
        5 => transactional_messages().prop_map(|sent| Step::Send(TRANSACTIONAL, sent)),
        1 => (queue, transactional_messages()).prop_map(|(queue, sent)| Step::Send(queue, sent)),
        6 => proptest::collection::vec(0..TAGS.len(), 1..4).prop_map(Step::Publish),
    ]
}

pub(crate) fn steps() -> impl Strategy<Value = Vec<Step>> {
    let step = prop_oneof![
        32 => admin_and_send_steps(),
        37 => consumer_steps(),
        22 => transaction_rewind_and_redrive_steps(),
        22 => time_steps(),
    ];
    proptest::collection::vec(step, 1..90)
}

/// Large sends, receives and settlements in one queue. Each has a few parts, whose messages share
/// their fate.
pub(crate) fn batch_steps(queue: usize) -> impl Strategy<Value = Vec<Step>> {
    let message = prop_oneof![Just(crate::test_shard::message("x", 0)), messages()];
    let sent = (message, 1_usize..40).prop_map(|(message, count)| vec![message; count]);

    let action = select(vec![
        SettleAction::Ack,
        SettleAction::AckLate,
        SettleAction::SetLease(0),
        SettleAction::SetLease(5_000),
        SettleAction::Nack { delay_ms: 0, failed: true },
        SettleAction::Nack { delay_ms: 2_000, failed: false },
        SettleAction::Return,
    ]);
    let settled = (0_usize..30, 1_usize..40, action).prop_map(|(last, count, action)| {
        (last..last + count).rev().map(|pick| (pick, action)).collect::<Vec<_>>()
    });

    let lease = select(vec![0_u64, 1_000, 5_000, 90_000]);
    let step = prop_oneof![
        4 => proptest::collection::vec(sent, 1..4).prop_map(move |parts| Step::Send(queue, parts.concat())),
        6 => (1_u32..=128, lease).prop_map(move |(count, lease)| Step::Receive(queue, count, lease)),
        8 => proptest::collection::vec(settled, 1..4).prop_map(|parts| Step::Settle(parts.concat())),
        1 => select(vec![0, 20]).prop_map(move |rewind_s| Step::SetRewind(queue, rewind_s)),
        2 => consumer_steps(),
        4 => time_steps(),
    ];
    proptest::collection::vec(step, 10..40)
}
