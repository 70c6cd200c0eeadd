//! A parameter is honoured or refused. Each of these would have no effect.

use prost::Message as _;
use tercet_proto::admin::v1::PauseWritesRequest;
use tercet_proto::queue::v1::queue_client::QueueClient;
use tercet_proto::queue::v1::*;
use tercet_tests::local::output_text;
use tercet_tests::raw_grpc::RawClient;
use tercet_tests::single_node::SingleNode;
use tokio_stream::StreamExt as _;
use tonic::Code;

use crate::polling_clients::HttpClient;
use crate::signed_calls::{TcpClient, TcpCommand, bytes_field, cmq, local_key, number_field};

/// A node with the queues `q` and `dead`, and the subscription `s` of the topic `t`.
fn start() -> SingleNode {
    let node = SingleNode::keyless(&[]).wait_until_ready();
    for line in [
        "queue create q",
        "queue create dead",
        "topic create t",
        "subscription create t s --queue q",
    ] {
        let output = node.run(&line.split(' ').collect::<Vec<_>>(), None);
        assert!(output.status.success(), "{}", output_text(&output));
    }
    node
}

/// Each row has a method, a request, and the field that the error names.
fn grpc_cases() -> Vec<(&'static str, Vec<u8>, &'static str)> {
    let (queue, topic) = (|| "q".to_owned(), || "t".to_owned());
    let change = |subscription| {
        let (name, subscription) = ("s".to_owned(), Some(subscription));
        SetSubscriptionRequest { topic: topic(), name, subscription, ..Default::default() }
            .encode_to_vec()
    };
    let subscribe = |subscription| {
        let endpoint = Some(subscription::Endpoint::Queue(queue()));
        let subscription = Some(Subscription { endpoint, ..subscription });
        SubscribeRequest { request: None, topic: topic(), name: "new".to_owned(), subscription }
            .encode_to_vec()
    };
    let search = |filter| {
        let state = MessageState::Visible.into();
        SearchRequest { queue: queue(), state, filter: Some(filter), ..Default::default() }
            .encode_to_vec()
    };
    let value_alone = || MessageFilter { header_value: "x".to_owned(), ..Default::default() };
    let long_text = MessageFilter { body_contains: vec![b'x'; 257].into(), ..Default::default() };
    let redrive =
        StartRedriveRequest { queue: queue(), filter: Some(value_alone()), ..Default::default() };
    let create = CreateTopicRequest { topic: "new".to_owned(), filter: 9, ..Default::default() };
    let pause = PauseWritesRequest { shard: 1, timeout_ms: 10_001 };
    let none = Subscription::default;
    vec![
        (
            "queue.v1.Queue/Locate",
            LocateRequest { queue: queue(), topic: topic() }.encode_to_vec(),
            "topic",
        ),
        ("queue.v1.Topics/CreateTopic", create.encode_to_vec(), "filter"),
        (
            "queue.v1.Topics/Subscribe",
            subscribe(Subscription { strategy: 9, ..none() }),
            "strategy",
        ),
        ("queue.v1.Topics/SetSubscription", change(Subscription { format: 9, ..none() }), "format"),
        (
            "queue.v1.Topics/SetSubscription",
            change(Subscription { filters: vec![topic()], ..none() }),
            "set_filters",
        ),
        (
            "queue.v1.Topics/SetSubscription",
            change(Subscription { dead_letter_queue: queue(), ..none() }),
            "set_dead_letter_queue",
        ),
        ("queue.v1.History/Search", search(value_alone()), "header_name"),
        ("queue.v1.History/Search", search(long_text), "body_contains"),
        ("queue.v1.History/StartRedrive", redrive.encode_to_vec(), "header_name"),
        ("admin.v1.Backups/PauseWrites", pause.encode_to_vec(), "timeout_ms"),
    ]
}

#[tokio::test(flavor = "multi_thread")]
async fn grpc_refuses_fields_without_effect() {
    let node = start();
    let (mut client, mut wrong) = (RawClient::connect(&node.grpc, None).await, Vec::new());
    for (method, request, field) in grpc_cases() {
        match client.call(&format!("/tercet.{method}"), request.into()).await {
            Err(status)
                if status.code() == Code::InvalidArgument && status.message().contains(field) => {}
            other => wrong.push(format!("{method}, {field}: {other:?}")),
        }
    }
    assert!(wrong.is_empty(), "{wrong:#?}");

    let requests =
        ["q", "dead"].map(|queue| ConsumeRequest { queue: queue.to_owned(), ..Default::default() });
    let endpoint = tonic::transport::Endpoint::new(format!("http://{}", node.grpc));
    let mut client = QueueClient::new(endpoint.expect("an address").connect_lazy());
    let mut replies =
        client.consume(tokio_stream::iter(requests)).await.expect("open").into_inner();
    let status = replies.next().await.expect("an error").expect_err("a stream has one queue");
    assert!(status.message().contains("first request"), "{status:?}");
}

#[tokio::test(flavor = "multi_thread")]
async fn cmq_refuses_parameters_without_effect() {
    let node = start();
    let (mut http, mut wrong) = (HttpClient::connect(&node.http).await, Vec::new());
    let set = "SetQueueAttributes&queueName=q";
    let policy = format!("{set}&deadLetterQueueName=dead&maxReceiveCount=3&maxTimeToLive=300");
    for (pairs, parameter) in [
        (format!("{set}&firstQueryInterval=5"), "firstQueryInterval"),
        (format!("{set}&transaction=0&maxQueryCount=5"), "maxQueryCount"),
        (format!("{policy}&policy=0"), "maxTimeToLive"),
        (format!("{policy}&policy=1"), "maxReceiveCount"),
        ("SendMessage&queueName=q&msgBody=x&firstQueryInterval=5".into(), "firstQueryInterval"),
        ("SetTopicAttributes&topicName=t&filterType=2".into(), "filterType"),
    ] {
        let answer = http.call(&cmq(&local_key(), &node.http, &format!("Action={pairs}"))).await;
        if !answer.body.contains(r#""code":4000"#) || !answer.body.contains(parameter) {
            wrong.push(format!("{pairs}: {}", answer.body));
        }
    }
    let mut tcp = TcpClient::log_in(&local_key(), &node.tcp).await.expect("log in");
    let send = [bytes_field(1, "q"), bytes_field(2, "x"), number_field(4, 2)];
    let response = tcp.call(TcpCommand::SEND, &send).await.expect("a response");
    assert!(
        wrong.is_empty() && response.error.contains("isTransaction"),
        "{wrong:#?} {response:?}"
    );
}

#[test]
fn commands_refuse_flags_without_effect() {
    let (node, mut wrong) = (start(), Vec::new());
    for (line, flag) in [
        ("queue receive q --raw -o json", "--raw"),
        ("queue send q x --dedup-id a", "--dedup-window"),
        ("topic publish t x --routing-key a", "--routing-key"),
        ("dev start 9 --server 127.0.0.1:9", "--server"),
        ("dev start 9 --context other", "--context"),
    ] {
        let output = node.run(&line.split(' ').collect::<Vec<_>>(), None);
        if output.status.code() != Some(2) || !output_text(&output).contains(flag) {
            wrong.push(format!("{line}: {}", output_text(&output)));
        }
    }
    assert!(wrong.is_empty(), "{wrong:#?}");
}
