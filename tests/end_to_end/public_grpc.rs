//! The public gRPC address of three nodes, with generated stubs and with the Rust client.

use tercet_client::{Client, ClientConfig, QueueAttributes, Receive};
use tercet_tests::local::{LocalCluster, binary};

use crate::fixtures::LONG_TIMEOUTS;
use crate::fixtures::{bodies, message};
use crate::sqs::{ClientProcess, TIMEOUT, install, program};

/// Runs a class of `tests/sqs/test_grpc.py`.
fn run_stubs(class: &str, env: &[(&str, &str)]) {
    let cluster = LocalCluster::empty();
    let up = "dev up --tls --keys --queue-shards 1";
    cluster.run_ok_with_env(&up.split(' ').collect::<Vec<_>>(), env);

    let mut command = program(&install("tests/sqs/venv"), "test_grpc.py");
    command.arg(class).env("TERCET_PROGRAM", binary("tercet"));
    ClientProcess::start_with_url(cluster.path(), "stubs", "", &mut command)
        .finish_within(2 * TIMEOUT);
}

#[cfg(feature = "clients")]
#[test]
fn plain_stubs_work_with_their_defaults() {
    run_stubs("Calls", &[LONG_TIMEOUTS]);
}

#[cfg(feature = "slow")]
#[test]
fn plain_stubs_outlast_the_death_of_each_node() {
    run_stubs("Kills", &[]);
}

#[cfg(feature = "clients")]
#[test]
fn grpc_sqs_and_cmq_behave_alike_at_a_follower() {
    let cluster = LocalCluster::empty();
    cluster.run_ok_with_env(&["dev", "up", "--queue-shards", "1"], &[LONG_TIMEOUTS]);

    let mut command = program(&install("tests/sqs/venv"), "test_protocols.py");
    command.arg(install("tests/cmq/venv")).env("TERCET_PROGRAM", binary("tercet"));
    ClientProcess::start_with_url(cluster.path(), "table", "", &mut command).finish_within(TIMEOUT);
}

/// The public address names no leader, so the client cannot leave it.
#[tokio::test(flavor = "multi_thread")]
async fn the_rust_client_works_at_the_public_address_of_each_node() {
    let cluster = LocalCluster::empty();
    cluster.run_ok_with_env(&["dev", "up"], &[LONG_TIMEOUTS]);
    for node in cluster.cluster_file()["queue"].as_array().expect("the nodes") {
        let address = node["public_grpc"].as_str().expect("an address");
        let queue = node["node"].as_str().expect("a name");
        let client = Client::connect(ClientConfig::new([address])).await.expect("connect");
        client.create_queue(queue, QueueAttributes::default()).await.expect("create the queue");

        client.send(queue, vec![message("received")]).await.expect("send");
        let received = client.receive(queue, Receive::default()).await.expect("receive");
        assert_eq!(client.ack(queue, &[&received[0].receipt]).await.expect("ack")[0].refusal, 0);

        client.send(queue, vec![message("streamed")]).await.expect("send");
        let mut stream = client.consume(queue, 1, None).await.expect("open a stream");
        let streamed = stream.next().await.expect("read the stream").expect("it is open");
        assert_eq!(bodies(&streamed), ["streamed"]);
    }
}
