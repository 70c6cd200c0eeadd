//! A single-node cluster with the real service, for tests of the protocols.

use std::cell::RefCell;
use std::sync::Arc;
use std::time::Duration;

use clap::Parser as _;
use futures::FutureExt as _;
use tempfile::TempDir;
use tercet_replica::RaftNode;
use tokio::sync::oneshot;
use tokio::time::{Instant, sleep};

use super::QueueService;
use crate::config::Config;
use crate::node::Node;
use crate::serve::{DevHooks, Listeners, RunError, replica_config, serve};
use crate::service::LOCAL_CLUSTER_KEY;
use crate::tls_listeners::TlsListeners;

thread_local! {
    /// The nodes' folders outlive the test's runtime, whose end closes the databases. Without its
    /// folder, a database blocks the flush thread of all tests for a second.
    static DATA_DIRS: RefCell<Vec<TempDir>> = RefCell::default();
}

pub(crate) struct TestNode {
    pub(crate) service: QueueService,
    pub(crate) config: Config,
}

impl TestNode {
    /// A node that accepts calls but has not opened its shards yet.
    pub(crate) fn starting() -> (Self, Config) {
        Self::starting_with_shards(1)
    }

    /// The configuration of a node with a new folder.
    fn new_config() -> Config {
        let data = tempfile::tempdir().expect("a temporary folder can be made");
        let folder = data.path().display().to_string();
        DATA_DIRS.with_borrow_mut(|dirs| dirs.push(data));

        let flags = ["--node", "1", "--member", "1=127.0.0.1:1", "--data", &folder];
        let addresses = [("--grpc", 1), ("--http", 2), ("--tcp", 3)]
            .map(|(flag, port)| format!("{flag}=127.0.0.1:{port}"));
        let args = flags.into_iter().chain(addresses.iter().map(String::as_str));
        let config = Config::try_parse_from(std::iter::once("queue-server").chain(args));
        config.expect("the flags are valid")
    }

    fn starting_with_shards(shards: u32) -> (Self, Config) {
        let mut config = Self::new_config();
        config.shards = shards;

        let listeners = Arc::new(TlsListeners::new(&config).expect("there are no certificates"));
        let replica =
            RaftNode::open(replica_config(&config, &listeners)).expect("the folder is new");
        let node = Arc::new(Node::new(
            &config,
            Arc::new(replica),
            listeners,
            LOCAL_CLUSTER_KEY.clone(),
            tercet_backup::BackupKeys::default(),
        ));

        (Self { service: QueueService::new(node), config: config.clone() }, config)
    }

    /// Starts a node and waits until it serves. It needs a runtime with several threads.
    pub(crate) async fn start() -> Self {
        Self::start_with_shards(1).await
    }

    /// As [`Self::start`], with this many shards for queues.
    pub(crate) async fn start_with_shards(shards: u32) -> Self {
        let (test_node, config) = Self::starting_with_shards(shards);
        let node = test_node.service.node();
        node.open_shards(&config).await.expect("the shards open");
        tercet_runtime::spawn(super::DataKeyKeeper::new(Arc::clone(node), &config.data).run());

        test_node.wait_until_ready().await;
        test_node
    }

    /// As [`Self::start`], but the node is started as the program does it, with its periodic work.
    pub(crate) async fn start_with_maintenance() -> Self {
        let config = Self::new_config();
        let listen = || tercet_net::listen(([127, 0, 0, 1], 0).into()).expect("a port is free");
        let listeners = Listeners { grpc: listen(), public_grpc: None, http: listen(), tcp: None };

        let (opened, service) = oneshot::channel();
        let run_forever = move |service: QueueService| {
            let _ = opened.send(service);
            std::future::pending::<Result<(), RunError>>().boxed_local()
        };
        let served = serve(config.clone(), listeners, DevHooks::default(), Box::new(run_forever));
        let mut served = Box::pin(served);

        // The node's tasks are spawned, so they keep running when `served` is dropped.
        let started = async {
            let test_node = Self { service: service.await.expect("the shards open"), config };
            test_node.wait_until_ready().await;
            test_node
        };
        tokio::select! {
            ended = &mut served => panic!("the node has ended: {ended:?}"),
            test_node = started => test_node,
        }
    }

    async fn wait_until_ready(&self) {
        let node = self.service.node();
        let until = Instant::now() + Duration::from_secs(20);
        while !node.not_ready_reasons().is_empty() {
            assert!(Instant::now() < until, "{:?}", node.not_ready_reasons());
            sleep(Duration::from_millis(10)).await;
        }
    }
}
