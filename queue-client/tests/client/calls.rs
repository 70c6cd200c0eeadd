//! Retries of one call. If the outcome is unknown, the retry keeps the request id. A call that was
//! not applied goes to another node. A refused call is not retried.

use std::sync::Arc;
use std::time::Duration;

use tercet_client::limits::{LEADER_SEARCH_INTERVAL, MAX_CALL_BYTES, SESSION_WINDOW};
use tercet_client::{Client, ClientConfig, Error, MessageState, QueueAttributes, Receive, Release};
use tercet_proto::outcome::{self, Hint, QUEUE_MIGRATED, REQUEST_TOO_OLD};
use tercet_proto::queue::v1::{ChangeMessagesRequest, MessageChange, RequestId};
use tokio::sync::{Notify, watch};
use tokio::task::JoinSet;
use tokio::time::Instant;
use tonic::{Code, Status};

use crate::fake::{
    Node, RecordedCall, SHARD, Scripted, TIMEOUT, client, expect_unknown, message,
    with_test_timeout,
};

/// Long enough for a call on loopback, short enough to wait out.
const SHORT_TIMEOUT: Duration = Duration::from_millis(300);

fn redirect_to(leader: &str) -> Status {
    outcome::not_applied(
        "not the leader",
        Hint { leader: Some(leader.to_owned()), ..Hint::default() },
    )
}

fn too_old() -> Status {
    outcome::refused(Code::FailedPrecondition, REQUEST_TOO_OLD, "too old")
}

/// Sequence numbers relative to the lowest one of their session.
fn relative_sequences(calls: &[RecordedCall]) -> Vec<u64> {
    let of_session = |session: u64| {
        calls.iter().map(|call| call.request).filter(move |id| id.session == session)
    };
    let first = |session: u64| of_session(session).map(|id| id.sequence).min().unwrap_or(0);
    calls.iter().map(|call| call.request.sequence - first(call.request.session) + 1).collect()
}

#[tokio::test]
async fn unknown_is_repeated_under_the_same_id() {
    let node = Node::start();
    node.script(
        "Send",
        Scripted::Fail(outcome::unknown("the leader has changed", Hint::default())),
    );
    node.script("Send", Scripted::Break);
    let reply = with_test_timeout(client(&[&node]).send("q", vec![message(1)]))
        .await
        .expect("the third attempt succeeds");
    let sends = node.calls("Send");
    assert_eq!(sends.len(), 3);
    assert!(sends.iter().all(|send| send.request == sends[0].request), "{sends:?}");
    assert_eq!((reply.ids.len(), sends[0].request.shard), (1, SHARD));
}

#[tokio::test]
async fn a_write_that_is_turned_down_until_its_deadline_is_not_unknown() {
    let node = Node::start();
    for _ in 0..20 {
        let hint = Hint { retry_after: Some(Duration::from_millis(1)), ..Hint::default() };
        let refusal = outcome::not_applied("the disk is nearly full", hint);
        node.script("Send", Scripted::FailAfter(Duration::from_millis(125), refusal));
    }

    let client = client(&[&node]).with_timeout(Duration::from_secs(1));
    let sent = client.send("q", vec![message(1)]).await;
    assert!(matches!(sent, Err(Error::NotApplied { .. })), "{sent:?}");
}

#[tokio::test]
async fn a_restarted_node_gets_the_same_request_id() {
    let mut node = Node::start();
    node.script("Send", Scripted::Hang);
    let client = client(&[&node]);
    let send = tokio::spawn(async move { client.send("q", vec![message(1)]).await });
    node.wait_for_calls("Send", 1).await;
    node.kill();
    node.restart();
    with_test_timeout(send).await.expect("join the task").expect("the node is back");
    let sends = node.calls("Send");
    assert_eq!(sends[0].request, sends[1].request);
    assert_eq!(node.calls("OpenSession").len(), 1, "the session must be reused");
}

#[tokio::test]
async fn redirects_are_followed() {
    let (follower, leader) = (Node::start(), Node::start());
    // The client is configured with the follower only.
    for call in ["OpenSession", "Send"] {
        follower.script(call, Scripted::Fail(redirect_to(&leader.address_text())));
    }
    let client = client(&[&follower]);
    for _ in 0..3 {
        with_test_timeout(client.send("q", vec![message(1)])).await.expect("send");
    }
    assert_eq!(leader.calls("Send").len(), 3);
    assert!(follower.calls("Send").len() <= 1, "the leader must be cached");
}

#[tokio::test]
async fn calls_go_to_the_next_node_when_the_leader_is_down() {
    let (mut leader, other_node) = (Node::start(), Node::start());
    let client = client(&[&leader, &other_node]);
    other_node.script("OpenSession", Scripted::Fail(redirect_to(&leader.address_text())));
    with_test_timeout(client.send("q", vec![message(1)])).await.expect("send");
    leader.kill();
    with_test_timeout(client.send("q", vec![message(1)])).await.expect("send to the other node");
    assert_eq!(
        other_node.calls("Send").last().map(|send| send.request.session),
        Some(1),
        "the session belongs to the shard, not the node"
    );
}

#[tokio::test]
async fn a_refused_connection_means_not_applied() {
    let mut dead = Node::start();
    dead.kill();
    let result =
        with_test_timeout(client(&[&dead]).with_timeout(SHORT_TIMEOUT).send("q", vec![message(1)]))
            .await;
    assert!(matches!(result, Err(Error::NotApplied { .. })), "{result:?}");

    let node = Node::start();
    with_test_timeout(client(&[&dead, &node]).send("q", vec![message(1)]))
        .await
        .expect("send to the other node");
}

#[tokio::test]
async fn an_error_names_what_each_node_has_answered() {
    let (node, mut dead) = (Node::start(), Node::start());
    dead.kill();
    for _ in 0..10_000 {
        node.script(
            "PurgeQueue",
            Scripted::Fail(outcome::not_applied("no leader", Hint::default())),
        );
    }
    let client = client(&[&node, &dead]).with_timeout(SHORT_TIMEOUT * 5);
    let error = with_test_timeout(client.purge_queue("q")).await.expect_err("no node leads");
    for address in [node.address_text(), dead.address_text()] {
        assert!(error.to_string().contains(&address), "{error}");
    }
}

#[tokio::test]
async fn a_leader_that_refuses_connections_means_not_applied() {
    let (node, mut dead) = (Node::start(), Node::start());
    dead.kill();
    // More redirects than a client can follow before the deadline.
    for call in ["PurgeQueue", "Send"] {
        for _ in 0..10_000 {
            node.script(call, Scripted::Fail(redirect_to(&dead.address_text())));
        }
    }
    let client = client(&[&node]).with_timeout(SHORT_TIMEOUT);
    assert_not_applied(|| async { client.purge_queue("q").await.map(drop) }).await;
    assert_not_applied(|| async { client.send("q", vec![message(1)]).await.map(drop) }).await;
}

/// Checks that a call times out as `NotApplied`. If the deadline happens to interrupt an attempt at
/// a live node, the result is `Unknown`; the check then makes the call again.
async fn assert_not_applied<F: Future<Output = Result<(), Error>>>(call: impl Fn() -> F) {
    for _ in 0..10 {
        match with_test_timeout(call()).await {
            Err(Error::NotApplied { .. }) => return,
            Err(Error::Unknown { reason, .. })
                if reason.contains("no answer in time") || reason.contains("Timeout expired") => {}
            other => panic!("expected NotApplied, got {other:?}"),
        }
    }
    panic!("a refused connection must count as not applied");
}

#[tokio::test]
async fn refusals_are_not_retried() {
    let node = Node::start();
    node.script("Send", Scripted::Fail(outcome::refused(Code::NotFound, 4, "no such queue")));
    let result = with_test_timeout(client(&[&node]).send("q", vec![message(1)])).await;
    assert_eq!(result, Err(Error::Refused { number: 4, text: "no such queue".to_owned() }));
    assert_eq!(node.calls("Send").len(), 1);
}

#[tokio::test]
async fn a_too_large_call_is_refused_without_affecting_others() {
    let node = Node::start();
    let client = client(&[&node]);
    let resume = Arc::new(Notify::new());
    node.script("Send", Scripted::After(Arc::clone(&resume)));
    let delayed = tokio::spawn({
        let client = client.clone();
        async move { client.send("q", vec![message(1)]).await }
    });
    node.wait_for_calls("Send", 1).await;
    for messages in [vec![message(MAX_CALL_BYTES)], vec![message(1); 10_000]] {
        let error = with_test_timeout(client.send("q", messages)).await;
        assert!(
            matches!(error, Err(Error::Refused { number: outcome::CALL_TOO_LARGE, .. })),
            "{error:?}"
        );
    }
    resume.notify_one();
    with_test_timeout(delayed).await.expect("join the task").expect("the stream survives");
    assert_eq!(node.calls("Send").len(), 1);
}

#[tokio::test]
async fn a_timeout_is_unknown_and_can_be_repeated() {
    let node = Node::start();
    node.script("Send", Scripted::Hang);
    let client = client(&[&node]);
    let error =
        with_test_timeout(client.with_timeout(SHORT_TIMEOUT).send("q", vec![message(1)])).await;
    let request = expect_unknown(error.expect_err("the call times out"));
    assert_eq!(node.calls("Send")[0].request, request);

    with_test_timeout(client.repeating(request).send("q", vec![message(1)]))
        .await
        .expect("the retry succeeds");
    with_test_timeout(client.send("q", vec![message(1)])).await.expect("send");
    assert_eq!(relative_sequences(&node.calls("Send")), [1, 1, 2]);
}

#[tokio::test]
async fn a_repeat_without_a_reachable_node_stays_unknown() {
    let mut node = Node::start();
    node.script("Send", Scripted::Hang);
    let client = client(&[&node]).with_timeout(SHORT_TIMEOUT);
    let request = expect_unknown(
        with_test_timeout(client.send("q", vec![message(1)]))
            .await
            .expect_err("the call times out"),
    );
    node.kill();
    let error = with_test_timeout(client.repeating(request).send("q", vec![message(1)])).await;
    assert_eq!(expect_unknown(error.expect_err("the node is dead")), request);
}

#[tokio::test]
async fn a_call_fails_over_after_the_attempt_timeout() {
    let (silent, other_node) = (Node::start(), Node::start());
    let mut config = ClientConfig::new([silent.address_text(), other_node.address_text()]);
    config.attempt_timeout = SHORT_TIMEOUT;
    let client = Client::new(config).expect("create the client");
    silent.script("Send", Scripted::Hang);
    silent.script("Send", Scripted::Hang);
    other_node.script("OpenSession", Scripted::Fail(redirect_to(&silent.address_text())));
    with_test_timeout(client.send("q", vec![message(1)])).await.expect("send to the other node");
    assert_eq!(silent.calls("Send")[0].request, other_node.calls("Send")[0].request);
}

#[tokio::test]
async fn a_silent_node_is_skipped_despite_redirects_to_it() {
    let (silent, other_node) = (Node::start(), Node::start());
    let mut config = ClientConfig::new([silent.address_text(), other_node.address_text()]);
    config.attempt_timeout = SHORT_TIMEOUT;
    let client = Client::new(config).expect("create the client");
    silent.script("Send", Scripted::Hang);
    other_node.script("OpenSession", Scripted::Fail(redirect_to(&silent.address_text())));
    for _ in 0..3 {
        other_node.script("Send", Scripted::Fail(redirect_to(&silent.address_text())));
    }
    with_test_timeout(client.send("q", vec![message(1)])).await.expect("send to the other node");
    assert_eq!((silent.calls("Send").len(), other_node.calls("Send").len()), (1, 4));
}

#[tokio::test]
async fn only_one_call_searches_for_a_leader() {
    const CALLS: usize = 64;
    let node = Node::start();
    let client = client(&[&node]);
    with_test_timeout(client.send("q", vec![message(1)])).await.expect("send");
    let retry_soon = Hint { retry_after: Some(Duration::from_millis(1)), ..Hint::default() };
    for _ in 0..CALLS * 1000 {
        node.script("Send", Scripted::Fail(outcome::not_applied("no leader", retry_soon.clone())));
    }
    let mut calls = JoinSet::new();
    for _ in 0..CALLS {
        let client = client.with_timeout(SHORT_TIMEOUT);
        calls.spawn(async move { client.send("q", vec![message(1)]).await });
    }
    while let Some(call) = with_test_timeout(calls.join_next()).await {
        // A call in flight at the deadline is unknown.
        call.expect("join the task").expect_err("there is no leader");
    }
    // Each call tries the old leader once; after that only one call at a time searches.
    let expected = CALLS
        + usize::try_from(SHORT_TIMEOUT.as_millis() / LEADER_SEARCH_INTERVAL.as_millis())
            .expect("fits");
    let attempts = node.calls("Send").len() - 1;
    assert!(
        attempts <= 2 * expected,
        "{attempts} attempts for {CALLS} calls, expected about {expected}"
    );
}

#[tokio::test]
async fn a_refusal_by_the_api_layer_does_not_resolve_an_unknown_call() {
    let cases =
        [outcome::refused(Code::PermissionDenied, outcome::API_REFUSALS + 1, "no key"), too_old()];
    for status in cases {
        let node = Node::start();
        let client = client(&[&node]);
        with_test_timeout(client.send("q", vec![message(1)])).await.expect("send to shard 1");
        *node.state.shard.lock() = 2;
        node.script(
            "Send",
            Scripted::Fail(outcome::unknown("the leader has changed", Hint::default())),
        );
        node.script("Send", Scripted::Fail(status));
        let error = with_test_timeout(client.send("q", vec![message(1)]))
            .await
            .expect_err("the second error ends the call");
        let sends = node.calls("Send");
        assert_eq!((expect_unknown(error), sends.len()), (sends[1].request, 3));
        assert_eq!(sends[1].request, sends[2].request);
    }
}

#[tokio::test]
async fn a_refusal_by_the_state_machine_is_the_reply_to_a_repeat() {
    let node = Node::start();
    node.script(
        "Send",
        Scripted::Fail(outcome::unknown("the leader has changed", Hint::default())),
    );
    node.script(
        "Send",
        Scripted::Fail(outcome::refused(Code::ResourceExhausted, 6, "the queue is full")),
    );
    let error = with_test_timeout(client(&[&node]).send("q", vec![message(1)])).await;
    assert_eq!(error, Err(Error::Refused { number: 6, text: "the queue is full".to_owned() }));
}

#[tokio::test]
async fn an_evicted_session_is_replaced() {
    let node = Node::start();
    let client = client(&[&node]);
    with_test_timeout(client.send("q", vec![message(1)])).await.expect("send");
    node.script("Send", Scripted::Fail(too_old()));
    with_test_timeout(client.send("q", vec![message(1)])).await.expect("a new session is opened");
    let sends = node.calls("Send");
    assert_eq!(sends.iter().map(|send| send.request.session).collect::<Vec<_>>(), [1, 1, 2]);
    assert_eq!(relative_sequences(&sends), [1, 2, 1]);
}

#[tokio::test]
async fn a_migrated_queue_is_located_again() {
    let node = Node::start();
    let client = client(&[&node]);
    with_test_timeout(client.send("q", vec![message(1)])).await.expect("send to shard 1");
    *node.state.shard.lock() = 2;
    node.script(
        "Send",
        Scripted::Fail(outcome::not_applied("moved", Hint { shard: Some(2), ..Hint::default() })),
    );
    with_test_timeout(client.send("q", vec![message(1)])).await.expect("send to shard 2");
    let shards: Vec<u32> = node.calls("Send").iter().map(|send| send.request.shard).collect();
    assert_eq!(shards, [1, 1, 2]);
    assert_eq!(
        node.calls("OpenSession").iter().map(|open| open.numbers[0]).collect::<Vec<_>>(),
        [1, 2]
    );
}

#[tokio::test]
async fn a_deletion_with_an_unknown_outcome_is_repeated_in_the_same_shard() {
    let node = Node::start();
    let client = client(&[&node]);
    let other_shard = outcome::not_applied(
        "the id belongs to another shard",
        Hint { shard: Some(2), ..Hint::default() },
    );
    node.script("DeleteQueue", Scripted::Fail(other_shard));
    node.script(
        "DeleteQueue",
        Scripted::Fail(outcome::unknown("no majority answered in time", Hint::default())),
    );
    with_test_timeout(client.delete_queue("q")).await.expect("the retry succeeds");
    let requests: Vec<_> = node.calls("DeleteQueue").iter().map(|call| call.request).collect();
    assert_eq!(requests.iter().map(|request| request.shard).collect::<Vec<_>>(), [0, 2, 2]);
    assert_eq!(requests[1], requests[2], "the retry must keep the request id");
}

#[tokio::test]
async fn a_lost_answer_of_the_directory_does_not_stall_a_call() {
    let node = Node::start();
    let client = client(&[&node]);
    let other_shard = outcome::not_applied("elsewhere", Hint { shard: Some(2), ..Hint::default() });
    node.script("DeleteQueue", Scripted::Fail(outcome::unknown("no answer", Hint::default())));
    node.script("DeleteQueue", Scripted::Fail(other_shard));

    with_test_timeout(client.delete_queue("q")).await.expect("the redirect is followed");

    let shards: Vec<_> = node.calls("DeleteQueue").iter().map(|call| call.request.shard).collect();
    assert_eq!(shards, [0, 0, 2]);
}

#[tokio::test]
async fn only_the_shard_of_the_request_id_resolves_an_unknown_call() {
    let node = Node::start();
    let client = client(&[&node]);
    with_test_timeout(client.send("q", vec![message(1)])).await.expect("send to shard 1");
    *node.state.shard.lock() = 2;
    node.script(
        "Send",
        Scripted::Fail(outcome::unknown("the leader has changed", Hint::default())),
    );
    node.script(
        "Send",
        Scripted::Fail(outcome::not_applied("moved", Hint { shard: Some(2), ..Hint::default() })),
    );
    node.script(
        "Send",
        Scripted::Fail(outcome::refused(
            Code::FailedPrecondition,
            QUEUE_MIGRATED,
            "the queue has migrated",
        )),
    );
    with_test_timeout(client.send("q", vec![message(1)])).await.expect("send to shard 2");
    let requests: Vec<_> = node.calls("Send").iter().map(|send| send.request).collect();
    assert_eq!(
        (requests[1], requests[2]),
        (requests[2], requests[3]),
        "a redirect must not resolve an unknown call"
    );
    assert_eq!(requests.iter().map(|request| request.shard).collect::<Vec<_>>(), [1, 1, 1, 1, 2]);
}

#[tokio::test]
async fn a_repeat_goes_to_its_shard_after_the_queue_has_migrated() {
    let node = Node::start();
    let client = client(&[&node]);
    node.script("Send", Scripted::Hang);
    let error =
        with_test_timeout(client.with_timeout(SHORT_TIMEOUT).send("q", vec![message(1)])).await;
    let request = expect_unknown(error.expect_err("the call times out"));
    *node.state.shard.lock() = 2;
    node.script(
        "Send",
        Scripted::Fail(outcome::not_applied("moved", Hint { shard: Some(2), ..Hint::default() })),
    );
    with_test_timeout(client.send("q", vec![message(1)])).await.expect("send to shard 2");
    with_test_timeout(client.repeating(request).send("q", vec![message(1)]))
        .await
        .expect("the retry in shard 1 succeeds");
    assert_eq!(node.calls("Send").last().map(|send| send.request), Some(request));
}

#[tokio::test]
async fn an_unanswered_deletion_can_be_repeated() {
    let node = Node::start();
    let client = client(&[&node]);
    let other_shard = outcome::not_applied(
        "the id belongs to another shard",
        Hint { shard: Some(2), ..Hint::default() },
    );
    node.script("DeleteQueue", Scripted::Fail(other_shard));
    node.script("DeleteQueue", Scripted::Hang);
    let error = with_test_timeout(client.with_timeout(4 * SHORT_TIMEOUT).delete_queue("q")).await;
    let request = expect_unknown(error.expect_err("the call times out"));
    with_test_timeout(client.repeating(request).delete_queue("q"))
        .await
        .expect("the retry succeeds");
    assert_eq!(
        (request.shard, node.calls("DeleteQueue").last().map(|call| call.request)),
        (2, Some(request))
    );
}

#[tokio::test]
async fn a_call_waits_for_retry_after_even_if_other_calls_succeed() {
    let node = Node::start();
    let client = client(&[&node]);
    with_test_timeout(client.send("q", vec![message(1)])).await.expect("send");
    let retry_later = Hint { retry_after: Some(SHORT_TIMEOUT), ..Hint::default() };
    node.script("Send", Scripted::Fail(outcome::not_applied("overloaded", retry_later)));
    let started = Instant::now();
    let rejected = tokio::spawn({
        let client = client.clone();
        async move { client.send("q", vec![message(1)]).await }
    });
    node.wait_for_calls("Send", 2).await;
    while !rejected.is_finished() {
        with_test_timeout(client.send("q", vec![message(1)])).await.expect("send");
    }
    rejected.await.expect("join the task").expect("the retry succeeds");
    assert!(started.elapsed() >= SHORT_TIMEOUT);
}

#[tokio::test]
async fn a_short_deadline_does_not_mark_the_leader_as_failed() {
    let (leader, follower) = (Node::start(), Node::start());
    for call in ["OpenSession", "Send"] {
        // Enough redirects to outlast the time for which a failed node is skipped.
        for _ in 0..1000 {
            follower.script(call, Scripted::Fail(redirect_to(&leader.address_text())));
        }
    }
    let client = client(&[&leader, &follower]);
    with_test_timeout(client.send("q", vec![message(1)])).await.expect("send");
    leader.script("Send", Scripted::Hang);
    with_test_timeout(client.with_timeout(SHORT_TIMEOUT).send("q", vec![message(1)]))
        .await
        .expect_err("the call times out");
    with_test_timeout(client.send("q", vec![message(1)])).await.expect("send");
    assert!(follower.calls("Send").len() <= 1, "more than one call went to the follower");
}

#[tokio::test]
async fn very_long_timeouts_are_accepted() {
    let node = Node::start();
    let mut config = ClientConfig::new([node.address_text()]);
    (config.call_timeout, config.attempt_timeout) = (Duration::MAX, Duration::MAX);
    let client = Client::new(config).expect("create the client");
    for client in [client.with_timeout(Duration::MAX), client] {
        with_test_timeout(client.send("q", vec![message(1)])).await.expect("the call succeeds");
    }
}

#[tokio::test]
async fn window_waits_for_the_lowest_unanswered_number() {
    const CALLS: usize = 1500;
    let node = Node::start();
    let client = client(&[&node]);
    let resume = Arc::new(Notify::new());
    node.script("Send", Scripted::After(Arc::clone(&resume)));
    let mut calls = JoinSet::new();
    for _ in 0..CALLS {
        let client = client.clone();
        calls.spawn(async move { client.send("q", vec![message(1)]).await });
        // The first call is the one that is delayed.
        node.wait_for_calls("Send", 1).await;
    }
    for _ in 1..SESSION_WINDOW {
        with_test_timeout(calls.join_next())
            .await
            .expect("a call ends")
            .expect("join the task")
            .expect("the call succeeds");
    }
    let mut sequences = relative_sequences(&node.calls("Send"));
    sequences.sort_unstable();
    assert_eq!(
        sequences,
        (1..=SESSION_WINDOW).collect::<Vec<_>>(),
        "exactly the window must be in flight"
    );
    resume.notify_one();
    while let Some(call) = with_test_timeout(calls.join_next()).await {
        call.expect("join the task").expect("the call succeeds");
    }
    assert_eq!(node.calls("Send").len(), CALLS);
    assert_eq!(node.calls("OpenSession").len(), 1);
}

#[tokio::test]
async fn long_polls_do_not_block_the_window() {
    let node = Node::start();
    let client = client(&[&node]);
    let poll = tokio::spawn({
        let client = client.clone();
        async move { client.receive("q", Receive { wait: TIMEOUT, ..Receive::default() }).await }
    });
    let session = node.wait_for_calls("Receive", 1).await[0].request.session;
    // More calls than fit into the window of one session.
    for _ in 0..1100 {
        with_test_timeout(client.ack("q", &["1"])).await.expect("ack");
    }
    assert!(node.calls("Ack").iter().all(|ack| ack.request.session != session));
    node.add_message(5, 0);
    let messages = with_test_timeout(poll).await.expect("join the task").expect("receive");
    assert_eq!(messages.len(), 1);
    with_test_timeout(client.receive("q", Receive::default())).await.expect("receive");
    assert_eq!(
        node.calls("Receive")[1].request.session,
        session,
        "the poll's session must be reused"
    );
    assert_eq!(relative_sequences(&node.calls("Receive"))[1], 2);
}

#[tokio::test]
async fn an_empty_early_reply_continues_the_wait() {
    let node = Node::start();
    let client = client(&[&node]);
    *node.state.empty_polls.lock() = 2;
    let poll = tokio::spawn({
        let client = client.clone();
        async move { client.receive("q", Receive { wait: TIMEOUT, ..Receive::default() }).await }
    });
    let polls = node.wait_for_calls("Receive", 3).await;
    assert_eq!(relative_sequences(&polls), [1, 2, 3]);
    node.add_message(5, 0);
    assert_eq!(with_test_timeout(poll).await.expect("join the task").expect("receive").len(), 1);

    *node.state.empty_polls.lock() = 1;
    node.add_message(6, 0);
    assert_eq!(
        with_test_timeout(client.take_transaction_checks("q", 1, TIMEOUT))
            .await
            .expect("receive")
            .len(),
        1
    );

    *node.state.empty_polls.lock() = 1;
    let messages = with_test_timeout(client.receive("q", Receive::default()))
        .await
        .expect("the call succeeds");
    assert_eq!(
        (messages.len(), node.calls("Receive").len()),
        (0, 6),
        "a receive without a wait must return at once"
    );
}

#[tokio::test]
async fn a_cancelled_receive_returns_leased_messages() {
    let node = Node::start();
    node.add_message(5, 0);
    node.script("Receive", Scripted::LeaseAndHang);
    let client = client(&[&node]);
    let (stop, cancel) = watch::channel(false);
    let poll = tokio::spawn(async move {
        client
            .receive("q", Receive { wait: TIMEOUT, cancel: Some(cancel), ..Receive::default() })
            .await
    });
    node.wait_for_calls("Receive", 1).await;
    stop.send_replace(true);
    let messages =
        with_test_timeout(poll).await.expect("join the task").expect("the retry succeeds");
    assert_eq!(messages.iter().map(|message| message.id).collect::<Vec<_>>(), [5]);
    let polls = node.calls("Receive");
    assert_eq!((polls[0].request, polls[1].delay_ms), (polls[1].request, 0));
}

#[tokio::test]
async fn a_cancelled_receive_does_not_wait_for_a_route_or_a_session() {
    for method in ["Locate", "OpenSession"] {
        let node = Node::start();
        let hint = Hint { retry_after: Some(TIMEOUT * 2), ..Hint::default() };
        node.script(method, Scripted::Fail(outcome::not_applied("overloaded", hint)));
        let mut config = ClientConfig::new([node.address_text()]);
        (config.call_timeout, config.attempt_timeout) = (TIMEOUT * 3, SHORT_TIMEOUT);
        let client = Client::new(config).expect("create the client");
        let (stop, cancel) = watch::channel(false);
        let poll = tokio::spawn(async move {
            client.receive("q", Receive { cancel: Some(cancel), ..Receive::default() }).await
        });
        node.wait_for_calls(method, 1).await;
        stop.send_replace(true);
        let result = with_test_timeout(poll).await.expect("join the task");
        assert!(result.unwrap_or_default().is_empty(), "{method}");
    }
}

#[tokio::test]
async fn every_request_reaches_the_node() {
    let node = Node::start();
    let client = client(&[&node]);
    let attributes = QueueAttributes { lease_s: Some(9), ..QueueAttributes::default() };
    with_test_timeout(client.create_queue("q", attributes.clone())).await.expect("create");
    with_test_timeout(client.list_queues("", "", 10)).await.expect("list");
    assert_eq!(with_test_timeout(client.get_queue("q")).await.expect("get").queue, "q");
    assert_eq!(
        with_test_timeout(client.set_queue_attributes("q", attributes.clone())).await,
        Ok(attributes)
    );
    assert_eq!(with_test_timeout(client.purge_queue("q")).await, Ok(7));
    with_test_timeout(client.peek("q", MessageState::Visible, b"", 1)).await.expect("peek");
    let results = with_test_timeout(client.ack("q", &["1", "2"])).await.expect("ack");
    assert_eq!(results.len(), 2);
    with_test_timeout(client.extend("q", &["3"], SHORT_TIMEOUT)).await.expect("extend");
    with_test_timeout(client.release("q", &["4"], Release { delay: SHORT_TIMEOUT, failed: true }))
        .await
        .expect("release");
    assert_eq!(node.calls("Release")[0].delay_ms, 300);
    with_test_timeout(client.delete_queue("q")).await.expect("delete");
    for (call, shard) in [
        ("CreateQueue", 0),
        ("DeleteQueue", 0),
        ("SetQueueAttributes", SHARD),
        ("PurgeQueue", SHARD),
    ] {
        let request = node.calls(call)[0].request;
        assert_eq!((request.shard, request.session > 0), (shard, true), "{call}");
    }
}

#[tokio::test]
async fn connect_requires_a_responding_node() {
    let mut node = Node::start();
    let mut config = ClientConfig::new([node.address_text()]);
    with_test_timeout(Client::connect(config.clone())).await.expect("connect");
    node.kill();
    config.call_timeout = SHORT_TIMEOUT;
    let result = with_test_timeout(Client::connect(config)).await;
    assert!(matches!(result, Err(Error::NotApplied { .. })), "{result:?}");
    assert!(matches!(Client::new(ClientConfig::new([""; 0])), Err(Error::NotApplied { .. })));
    assert!(matches!(
        Client::new(ClientConfig::new(["no address"])),
        Err(Error::NotApplied { .. })
    ));
}

#[tokio::test]
async fn a_send_without_a_request_id_is_not_repeated() {
    let node = Node::start();
    let repeating = client(&[&node]).repeating(RequestId::default());
    let sent = with_test_timeout(repeating.send("q", vec![message(1)])).await;
    assert_eq!(expect_unknown(sent.expect_err("the outcome is unknown")), RequestId::default());
    assert_eq!(node.calls("Send").len(), 0);
}

/// A write that has no request id.
fn change_of(ids: &[&str]) -> ChangeMessagesRequest {
    ChangeMessagesRequest {
        queue: "q".to_owned(),
        ids: ids.iter().map(|id| (*id).to_owned()).collect(),
        ..ChangeMessagesRequest::default()
    }
}

fn lost_reply() -> Scripted {
    Scripted::Fail(outcome::unknown("the leader has changed", Hint::default()))
}

fn refusal(number: u16) -> Scripted {
    Scripted::Fail(outcome::refused(Code::FailedPrecondition, number, "refused"))
}

#[tokio::test]
async fn a_refusal_does_not_resolve_an_unknown_write_without_an_id() {
    let missing = ("ChangeMessages", outcome::MESSAGE_MISSING);
    let migrated = ("ChangeMessages", QUEUE_MIGRATED);
    let deleted = ("Locate", outcome::NAME_UNKNOWN);
    for refusals in [vec![missing], vec![migrated, missing], vec![migrated, deleted]] {
        let node = Node::start();
        let client = client(&[&node]);
        node.script("ChangeMessages", refusal(outcome::MESSAGE_MISSING));
        let first = with_test_timeout(client.change_messages(change_of(&["1"]))).await;
        assert!(matches!(first, Err(Error::Refused { .. })), "{first:?}");

        node.script("ChangeMessages", lost_reply());
        for &(call, number) in &refusals {
            node.script(call, refusal(number));
        }
        let second = with_test_timeout(client.change_messages(change_of(&["1"]))).await;
        assert!(matches!(second, Err(Error::Unknown { .. })), "{refusals:?}: {second:?}");
    }
}

#[tokio::test]
async fn an_unknown_write_without_an_id_follows_its_queue_to_another_shard() {
    let node = Node::start();
    let moved = outcome::not_applied("moved", Hint { shard: Some(2), ..Hint::default() });
    node.script("ChangeMessages", lost_reply());
    node.script("ChangeMessages", Scripted::Fail(moved));

    let client = client(&[&node]);
    with_test_timeout(client.change_messages(change_of(&["1"]))).await.expect("the retry succeeds");
    assert_eq!(node.calls("Locate").len(), 2);
}

#[tokio::test]
async fn a_message_that_is_refused_after_a_lost_reply_makes_the_change_unknown() {
    let node = Node::start();
    let client = client(&[&node]);
    let request = change_of(&["1", "missing"]);
    let results = with_test_timeout(client.change_messages(request.clone())).await.expect("change");
    assert_eq!(results[1].refusal, u32::from(outcome::MESSAGE_MISSING));

    node.script("ChangeMessages", lost_reply());
    let retried = with_test_timeout(client.change_messages(request)).await;
    assert!(matches!(retried, Err(Error::Unknown { .. })), "{retried:?}");
}

#[tokio::test]
async fn a_change_that_must_not_be_applied_twice_is_repeated_only_if_it_was_not_applied() {
    for change in [MessageChange::Retry, MessageChange::Move] {
        let node = Node::start();
        let starting = outcome::not_applied("starting", Hint::default());
        node.script("ChangeMessages", Scripted::Fail(starting));
        node.script("ChangeMessages", lost_reply());

        let request = ChangeMessagesRequest { change: change.into(), ..change_of(&["1"]) };
        let changed = with_test_timeout(client(&[&node]).change_messages(request)).await;
        assert!(matches!(changed, Err(Error::Unknown { .. })), "{changed:?}");
        assert_eq!(node.calls("ChangeMessages").len(), 2);
    }
}

#[tokio::test]
async fn a_write_that_never_has_a_request_id_is_not_repeated() {
    let node = Node::start();
    let repeating = client(&[&node]).repeating(RequestId::default());
    let changed = with_test_timeout(repeating.change_messages(change_of(&["1"]))).await;
    assert_eq!(expect_unknown(changed.expect_err("the outcome is unknown")), RequestId::default());
    assert_eq!(node.calls("ChangeMessages").len(), 0);
}
