//! A team loses its permissions for longer than a topic keeps messages, and while its redrive runs.
//! Nothing moves meanwhile, health says why, and nothing is lost.

use std::rc::Rc;
use std::time::Duration;

use tercet_proto::admin::v1::{CreateKeyRequest, GrantKeyRequest, KeyGrant};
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
/// Just before a multiple of the retention, so that a copy that is only renewed when it is due would expire.
const SUSPENSION: Duration = Duration::from_secs(2 * RETENTION_S as u64 - 4);
/// A little more than the longest pause between two attempts to forward.
const RESUMPTION: Duration = Duration::from_secs(62);

struct Scenario {
    cluster: Rc<Cluster>,
    team: Credentials,
}

fn grants(permissions: &str) -> Vec<KeyGrant> {
    vec![format!("*={permissions}").parse().expect("the grant is valid")]
}

impl Scenario {
    async fn start(cluster: Rc<Cluster>) -> Self {
        cluster.wait_until_healthy().await.expect("the cluster starts");
        let request = CreateKeyRequest { grants: grants("manage,send"), ..Default::default() };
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

    async fn grant(&self, permissions: &str) {
        let id = self.team.id().to_owned();
        self.as_operator(GrantKeyRequest { id, grants: grants(permissions) }).await;
        sleep(PROPAGATION_TIME).await;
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
        // Its push fails, so it is in a backoff when the right ends.
        self.publish().await;
        sleep(PROPAGATION_TIME).await;
        self.grant("read").await;
        let moved = self.visible("jobs").await;
        // No copy waits for the queue yet.
        let status = self.cluster.status().await;
        let warnings: Vec<&String> = status.responding().flat_map(|it| &it.blocked).collect();
        for flow in ["news/to-queue", "news/to-url", "dead:redrive"] {
            let is_named = warnings.iter().any(|line| line.starts_with(flow));
            self.expect(is_named, &format!("hidden suspension: {flow} is not in {warnings:?}"));
        }

        self.publish().await;
        sleep(SUSPENSION).await;
        self.expect(self.visible("jobs").await == moved, "ended right: the redrive goes on");

        self.grant("manage,send").await;
        sleep(Duration::from_secs(5)).await;
        self.expect(self.subscription("to-url").await.waiting == 2, "lost: the copy for a URL");
        sleep(RESUMPTION).await;
        self.expect(self.visible("inbox").await == 2, "lost: the copy for a queue");
        self.expect(
            self.visible("jobs").await == REDRIVEN,
            "progress: the redrive does not resume",
        );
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
fn suspended_flows_lose_nothing_and_resume() {
    assert_holds(1, run_scenario);
}
