//! The list of problems while leaders fail, and while a shard has no majority. A queue with a slow
//! consumer is never said to have none ("false alarm"), and a queue without one stays listed by
//! every node ("lost alarm").

use std::rc::Rc;
use std::time::Duration;

use tercet_admin::problem_list::ProblemKind;
use tercet_proto::admin::v1::ListProblemsRequest;
use tercet_proto::queue::v1::*;
use tercet_proto::rpc::Rpc;
use tokio::time::{Instant, sleep};

use crate::harness::cluster::Cluster;
use crate::harness::nemesis::Fault;
use crate::harness::node::Stop;
use crate::harness::plan::ClusterPlan;
use crate::harness::seeds::assert_holds;
use crate::harness::server::Server;
use crate::harness::world::{Report, Summary, pause, run_world};

const SERVED: &str = "served";
const ABANDONED: &str = "abandoned";
/// The consumer is so slow that a new leader does not hear from it for a while.
const POLL_INTERVAL: Duration = Duration::from_secs(25);
/// More than the time after which a queue counts as having no consumer.
const DETECTION_TIME: Duration = Duration::from_secs(85);

struct Scenario {
    cluster: Rc<Cluster>,
    last_poll: Instant,
}

impl Scenario {
    /// Tries the nodes in turn, because some are down.
    async fn call<R: Rpc>(&self, request: R) -> Option<R::Reply> {
        for node in self.cluster.members() {
            if let Ok(reply) = self.cluster.call(node, &request).await {
                return Some(reply);
            }
        }
        None
    }

    async fn consume_one(&self) {
        let request =
            ReceiveRequest { queue: SERVED.into(), max_messages: 1, ..Default::default() };
        let Some(reply) = self.call(request).await else { return };
        let receipts = reply.messages.iter().map(|message| message.receipt.clone()).collect();
        self.call(AckRequest { queue: SERVED.into(), receipts, ..Default::default() }).await;
    }

    /// Consumes, and checks the list of each node that answers. The nodes in `witnesses` have
    /// watched the abandoned queue for long enough.
    async fn watch(&mut self, duration: Duration, witnesses: &[u64]) {
        let end = Instant::now() + duration;
        while Instant::now() < end {
            if self.last_poll.elapsed() >= POLL_INTERVAL {
                self.consume_one().await;
                self.last_poll = Instant::now();
            }
            for node in self.cluster.members() {
                let Ok(list) = self.cluster.call(node, &ListProblemsRequest::default()).await
                else {
                    continue;
                };
                let unserved =
                    list.problems.iter().filter(|it| ProblemKind::NoConsumer.matches(it));
                let unserved: Vec<&str> = unserved.map(|it| it.queue.as_str()).collect();
                if unserved.contains(&SERVED) {
                    self.cluster.world.report(format!("false alarm: node {node} lists {SERVED}"));
                }
                if witnesses.contains(&node) && !unserved.contains(&ABANDONED) {
                    self.cluster.world.report(format!("lost alarm: node {node} lacks {ABANDONED}"));
                }
            }
            pause(1_000..3_000).await;
        }
    }

    async fn run(&mut self) {
        self.cluster.wait_until_healthy().await.expect("the cluster starts");
        for queue in [SERVED, ABANDONED] {
            let create = CreateQueueRequest { queue: queue.into(), ..Default::default() };
            self.call(create).await.expect("a queue");
            sleep(Duration::from_secs(1)).await;
            let messages = vec![NewMessage { body: "x".into(), ..Default::default() }; 16];
            let send = SendRequest { queue: queue.into(), messages, ..Default::default() };
            self.call(send).await.expect("a send");
        }
        self.watch(DETECTION_TIME, &[]).await;

        let (leader, _) = self.cluster.status().await.leader(1).expect("a leader");
        let others: Vec<u64> =
            self.cluster.members().into_iter().filter(|it| *it != leader).collect();
        self.cluster.inject(Fault::Down { nodes: vec![leader], stop: Stop::PowerFailure });
        self.watch(POLL_INTERVAL, &others).await;

        self.cluster.inject(Fault::Down { nodes: vec![others[0]], stop: Stop::PowerFailure });
        self.watch(DETECTION_TIME, &others[1..]).await;

        // A node that has restarted may lead, and has to watch the queue for a minute first.
        self.cluster.heal_all();
        self.watch(DETECTION_TIME, &[]).await;
        self.watch(POLL_INTERVAL, &self.cluster.members()).await;
    }
}

fn run_scenario(seed: u64) -> Report {
    run_world(seed, String::new(), async move |world| {
        let cluster = Cluster::start(&world, ClusterPlan::quiet(Server::Queue, 1, Duration::ZERO));
        Scenario { cluster, last_poll: Instant::now() }.run().await;
        Summary::default()
    })
}

#[test]
fn a_failover_neither_raises_a_problem_nor_ends_one() {
    assert_holds(1, run_scenario);
}
