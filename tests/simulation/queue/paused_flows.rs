//! The key pair of a team is revoked, and its flows are paused for longer than a topic keeps
//! messages. Nothing moves meanwhile, and nothing is lost.

use std::rc::Rc;
use std::time::Duration;

use tercet_proto::admin::v1::{CreateKeyRequest, FlowChoice, RevokeKeyRequest};
use tercet_proto::credentials::Credentials;
use tercet_proto::queue::v1::subscription::Endpoint;
use tercet_proto::queue::v1::*;
use tercet_proto::rpc::Rpc;
use tokio::time::sleep;

use crate::harness::admin::call_as;
use crate::harness::cluster::Cluster;
use crate::harness::plan::ClusterPlan;
use crate::harness::seeds::assert_holds;
use crate::harness::server::{CLIENT_HOST, Server};
use crate::harness::world::{Report, Summary, run_world};

const TOPIC: &str = "news";
const RETENTION_S: u32 = 60;
const REDRIVEN: u64 = 12;
const PROPAGATION_TIME: Duration = Duration::from_secs(2);
/// Just before a multiple of the retention, so that a copy that is only renewed when it is due
/// would expire.
const PAUSE: Duration = Duration::from_secs(2 * RETENTION_S as u64 - 4);

struct Scenario {
    cluster: Rc<Cluster>,
    team: Credentials,
}

impl Scenario {
    async fn start(cluster: Rc<Cluster>) -> Self {
        cluster.wait_until_healthy().await.expect("the cluster starts");
        let grants = vec!["*=manage,send".parse().expect("the grant is valid")];
        let request = CreateKeyRequest { grants, ..Default::default() };
        let key = cluster.call(1, &request).await.expect("a key pair");
        sleep(PROPAGATION_TIME).await;
        Self { cluster, team: Credentials::new(&key.id, &key.secret) }
    }

    /// Tries the nodes in turn, because only a leader takes the calls for messages.
    async fn call<R: Rpc>(&self, key: Option<&Credentials>, request: R) -> R::Reply {
        let mut failures = Vec::new();
        for node in self.cluster.members() {
            match call_as(key, Server::Queue.grpc_address(node), &request).await {
                Ok(reply) => return reply,
                Err(status) => failures.push(status),
            }
        }
        panic!("no node takes the call: {failures:?}");
    }

    async fn as_operator<R: Rpc>(&self, request: R) -> R::Reply {
        self.call(None, request).await
    }

    async fn as_team<R: Rpc>(&self, request: R) -> R::Reply {
        self.call(Some(&self.team), request).await
    }

    async fn start_flows(&self) {
        for queue in ["inbox", "dead", "jobs"].map(String::from) {
            self.as_team(CreateQueueRequest { queue, ..Default::default() }).await;
        }
        let retention_s = Some(RETENTION_S);
        let attributes = Some(TopicAttributes { retention_s, ..Default::default() });
        self.as_team(CreateTopicRequest { topic: TOPIC.into(), attributes, ..Default::default() })
            .await;
        // Nobody listens at the URL, so its copy waits or is given up.
        for (name, endpoint) in [
            ("to-queue", Endpoint::Queue("inbox".into())),
            ("to-url", Endpoint::Url(format!("http://{CLIENT_HOST}:9/"))),
        ] {
            let subscription = Subscription { endpoint: Some(endpoint), ..Default::default() };
            self.as_team(SubscribeRequest {
                topic: TOPIC.into(),
                name: name.into(),
                subscription: Some(subscription),
                ..Default::default()
            })
            .await;
        }
        let message = NewMessage { body: "job".into(), ..Default::default() };
        let messages = (0..REDRIVEN).map(|_| message.clone()).collect();
        self.as_team(SendRequest { queue: "dead".into(), messages, ..Default::default() }).await;
        self.as_team(StartRedriveRequest {
            queue: "dead".into(),
            target: "jobs".into(),
            rate: 1,
            ..Default::default()
        })
        .await;
    }

    async fn publish(&self) {
        let messages = vec![NewPublication { body: "offer".into(), ..Default::default() }];
        self.as_operator(PublishRequest { topic: TOPIC.into(), messages, ..Default::default() })
            .await;
    }

    async fn subscription(&self, name: &str) -> GetSubscriptionReply {
        self.as_operator(GetSubscriptionRequest {
            topic: TOPIC.into(),
            name: name.into(),
            measure_bytes: false,
        })
        .await
    }

    async fn visible(&self, queue: &str) -> u64 {
        let reply = self.as_operator(GetQueueRequest { queue: queue.into() }).await;
        reply.counters.unwrap_or_default().visible
    }

    fn expect(&self, holds: bool, violation: &str) {
        if !holds {
            self.cluster.world.report(violation.to_owned());
        }
    }

    async fn run(&self) {
        self.start_flows().await;
        // Its push fails, so it is in a backoff when the pause begins.
        self.publish().await;
        sleep(PROPAGATION_TIME).await;

        let id = self.team.id().to_owned();
        self.as_operator(RevokeKeyRequest { id: id.clone(), flows: FlowChoice::Pause.into() })
            .await;
        self.publish().await;
        sleep(PAUSE).await;

        let left = self.visible("dead").await;
        self.expect(left > 0, "paused flow: the redrive goes on");
        self.expect(
            left + self.visible("jobs").await == REDRIVEN,
            "lost: a message of the redrive",
        );
        self.expect(self.visible("inbox").await == 1, "paused flow: a copy has arrived");

        let change = FlowChange::Resume.into();
        self.as_operator(ChangeFlowsRequest { creator: id, change, ..Default::default() }).await;
        sleep(Duration::from_secs(5)).await;
        self.expect(self.subscription("to-url").await.waiting == 2, "lost: the copy for a URL");
        self.expect(self.visible("inbox").await == 2, "lost: the copy for a queue");
    }
}

fn run_scenario(seed: u64) -> Report {
    run_world(seed, String::new(), async move |world| {
        let cluster = Cluster::start(&world, ClusterPlan::quiet(Server::Queue, 2, Duration::ZERO));
        Scenario::start(cluster).await.run().await;
        Summary::default()
    })
}

#[test]
fn paused_flows_lose_nothing_and_resume() {
    assert_holds(1, run_scenario);
}
