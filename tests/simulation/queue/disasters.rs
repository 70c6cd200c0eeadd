//! Two voters of a shard are lost while the third is behind. The other shards serve meanwhile, the
//! shard is recovered, and the lost nodes return with their old data.
//!
//! Only what was acknowledged while the survivor was cut off may be lost, and only in a recovered
//! shard.
//!
//! In a second scenario one node loses its disk, and is replaced on the same host. That must lose
//! nothing.

use std::cell::RefCell;
use std::collections::{BTreeMap, BTreeSet};
use std::rc::Rc;
use std::time::Duration;

use rand::seq::IndexedRandom as _;
use tercet_admin::placement::{DIRECTORY, ShardMembers};
use tercet_proto::queue::v1::subscription::Endpoint;
use tercet_proto::queue::v1::*;
use tercet_proto::rpc::Rpc;
use tokio::time::sleep;

use crate::harness::cluster::Cluster;
use crate::harness::disaster::{lose_disk, recover, remove_lost, replace_in_place};
use crate::harness::nemesis::{Fault, Links};
use crate::harness::node::Stop;
use crate::harness::plan::{Change, ClusterPlan};
use crate::harness::seeds::assert_holds;
use crate::harness::server::{Server, node_id};
use crate::harness::world::{Report, Summary, run_world};

const SHARDS: u32 = 3;
const QUIET: ClusterPlan = ClusterPlan::quiet(Server::Queue, SHARDS, Duration::ZERO);
const SETTLE_TIME: Duration = Duration::from_secs(4);
const ROUNDS: usize = 3;
/// The queue that migrates to a shard shortly before that loses its majority.
const ARRIVING: &str = "arriving";

/// A message that was acknowledged, and must arrive in a queue.
#[derive(Debug)]
struct Expected {
    queue: String,
    body: String,
    /// The shards whose recovery may lose it.
    doubtful_in: Vec<u32>,
}

struct Scenario {
    cluster: Rc<Cluster>,
    /// Each topic sends to each queue. The values are their shards.
    queues: BTreeMap<String, u32>,
    topics: BTreeMap<String, u32>,
    expected: RefCell<Vec<Expected>>,
    ids: RefCell<BTreeSet<u64>>,
}

/// Tries the nodes in turn, because only a leader takes the calls for messages.
async fn call<R: Rpc>(cluster: &Cluster, request: R) -> Result<R::Reply, String> {
    let mut failures = Vec::new();
    for _ in 0..10 {
        failures.clear();
        for node in cluster.members() {
            match cluster.call(node, &request).await {
                Ok(reply) => return Ok(reply),
                Err(status) => failures.push(status.message().to_owned()),
            }
        }
        sleep(Duration::from_millis(300)).await;
    }
    Err(format!("no node takes the call: {failures:?}"))
}

async fn list_queues(cluster: &Cluster) -> Result<BTreeMap<String, u32>, String> {
    let queues = call(cluster, ListQueuesRequest::default()).await?.queues;
    Ok(queues.into_iter().map(|it| (it.queue, it.shard)).collect())
}

impl Scenario {
    async fn start(cluster: Rc<Cluster>) -> Result<Self, String> {
        cluster.wait_until_healthy().await?;
        for queue in (0..SHARDS).map(|number| format!("queue-{number}")) {
            call(&cluster, CreateQueueRequest { queue, ..Default::default() }).await?;
        }
        let queues = list_queues(&cluster).await?;
        for topic in (0..SHARDS).map(|number| format!("topic-{number}")) {
            call(&cluster, CreateTopicRequest { topic: topic.clone(), ..Default::default() })
                .await?;
            for name in queues.keys().cloned() {
                let endpoint = Some(Endpoint::Queue(name.clone()));
                let subscription = Some(Subscription { endpoint, ..Default::default() });
                let topic = topic.clone();
                call(
                    &cluster,
                    SubscribeRequest { topic, name, subscription, ..Default::default() },
                )
                .await?;
            }
        }
        let topics = call(&cluster, ListTopicsRequest::default()).await?.topics;
        let topics = topics.into_iter().map(|it| (it.topic, it.shard)).collect();
        Ok(Self { cluster, queues, topics, expected: RefCell::default(), ids: RefCell::default() })
    }

    fn expect(&self, queue: &str, body: &str, doubtful_in: Vec<u32>) {
        let (queue, body) = (queue.to_owned(), body.to_owned());
        self.expected.borrow_mut().push(Expected { queue, body, doubtful_in });
    }

    async fn send(&self, queue: &str, doubtful_in: Vec<u32>) -> Result<(), String> {
        let body = self.cluster.world.next_number().to_string();
        let messages = vec![NewMessage { body: body.clone().into(), ..Default::default() }];
        let request = SendRequest { queue: queue.to_owned(), messages, ..Default::default() };
        for id in call(&self.cluster, request).await?.ids {
            if !self.ids.borrow_mut().insert(id) {
                self.cluster.world.report(format!("message id: {id} is given out twice"));
            }
        }
        self.expect(queue, &body, doubtful_in);
        Ok(())
    }

    /// Sends to each queue, and publishes to each topic.
    async fn work(&self, is_doubtful: bool) -> Result<(), String> {
        let doubtful = |shards: &[u32]| if is_doubtful { shards.to_vec() } else { Vec::new() };
        for _ in 0..ROUNDS {
            for (queue, shard) in &self.queues {
                self.send(queue, doubtful(&[*shard])).await?;
            }
            for (topic, source) in &self.topics {
                let body = self.cluster.world.next_number().to_string();
                let messages =
                    vec![NewPublication { body: body.clone().into(), ..Default::default() }];
                let topic = topic.clone();
                call(&self.cluster, PublishRequest { topic, messages, ..Default::default() })
                    .await?;
                for (queue, target) in &self.queues {
                    self.expect(queue, &body, doubtful(&[*source, *target]));
                }
            }
        }
        sleep(SETTLE_TIME).await;
        Ok(())
    }

    /// Cuts off one voter of a shard, works on, and takes the two others down. Returns these.
    async fn lose_majority(&self) -> Result<Vec<u64>, String> {
        let cluster = &self.cluster;
        let status = cluster.status().await;
        let doomed = rand::random_range(1..=SHARDS);
        let (_, leader) = status.leader(doomed).ok_or("no leader")?;
        let mut lost: Vec<u64> =
            ShardMembers::from_status(leader).voters.iter().map(|it| node_id(it)).collect();
        let survivor = *lost.choose(&mut rand::rng()).ok_or("no voter")?;
        lost.retain(|node| *node != survivor);
        let keeps_majority = |shard: &u32| {
            let voters = status.leader(*shard).map(|(_, it)| ShardMembers::from_status(it).voters);
            voters.is_some_and(|it| it.iter().filter(|it| lost.contains(&node_id(it))).count() < 2)
        };
        let healthy = (1..=SHARDS).find(keeps_majority);
        call(cluster, CreateQueueRequest { queue: ARRIVING.into(), ..Default::default() }).await?;
        let first_shard = list_queues(cluster).await?[ARRIVING];
        if let Some(healthy) = healthy.filter(|shard| *shard != first_shard) {
            self.migrate(ARRIVING, healthy).await?;
        }
        sleep(SETTLE_TIME).await;
        let others = cluster.plan.node_ids().filter(|node| *node != survivor).collect();
        cluster.inject(Fault::Links(Links::cut(vec![survivor], others)));
        sleep(SETTLE_TIME).await;
        self.work(true).await?;
        // The survivor misses that queues leave its shard, and that another one arrives.
        if let Some(healthy) = healthy {
            for (queue, _) in self.queues.iter().filter(|(_, shard)| **shard == doomed) {
                self.migrate(queue, healthy).await?;
            }
            self.migrate(ARRIVING, doomed).await?;
            sleep(SETTLE_TIME).await;
        }
        // The directory may lose this, although its shard keeps it.
        call(cluster, CreateQueueRequest { queue: "late".into(), ..Default::default() }).await?;
        let shard = list_queues(cluster).await?["late"];
        self.send("late", vec![shard]).await?;
        cluster.heal_all();
        cluster.inject(Fault::Down { nodes: lost.clone(), stop: Stop::PowerFailure });
        sleep(SETTLE_TIME).await;
        Ok(lost)
    }

    async fn migrate(&self, queue: &str, shard: u32) -> Result<(), String> {
        let request = MigrateQueueRequest { request: None, queue: queue.to_owned(), shard };
        call(&self.cluster, request).await.map(drop)
    }

    /// What has kept its majority must serve.
    async fn check_meanwhile(&self) -> Result<(), String> {
        let status = self.cluster.status().await;
        let works = |shard: u32| status.leader(shard).is_some_and(|(_, it)| !it.cut_off);
        for (queue, _) in self.queues.iter().filter(|(_, shard)| works(**shard)) {
            self.send(queue, Vec::new()).await.map_err(|error| format!("meanwhile: {error}"))?;
        }
        if !works(DIRECTORY) || !(1..=SHARDS).any(works) {
            return Ok(());
        }
        for queue in (0..SHARDS).map(|number| format!("meanwhile-{number}")) {
            let request = CreateQueueRequest { queue: queue.clone(), ..Default::default() };
            call(&self.cluster, request).await.map_err(|error| format!("meanwhile: {error}"))?;
            self.send(&queue, Vec::new()).await?;
        }
        let listed = list_queues(&self.cluster).await.map_err(|it| format!("meanwhile: {it}"))?;
        let lacks_one = self.queues.keys().any(|queue| !listed.contains_key(queue));
        if lacks_one { Err(format!("meanwhile: only {listed:?} are listed")) } else { Ok(()) }
    }

    async fn let_return(&self, lost: &[u64]) {
        self.cluster.heal_all();
        for _ in 0..20 {
            sleep(Duration::from_millis(300)).await;
            let status = lost.iter().map(|node| self.cluster.answers_status(*node));
            if futures::future::join_all(status).await.contains(&true) {
                return self.cluster.world.report("returned node: it has started".to_owned());
            }
        }
    }

    async fn check_arrivals(&self, recovered: &BTreeSet<u32>) -> Result<(), String> {
        let mut expected = self.expected.take();
        expected.retain(|it| !it.doubtful_in.iter().any(|shard| recovered.contains(shard)));
        for queue in expected.iter().map(|it| it.queue.clone()).collect::<BTreeSet<_>>() {
            let request =
                ReceiveRequest { queue: queue.clone(), max_messages: 10, ..Default::default() };
            loop {
                let messages = call(&self.cluster, request.clone()).await?.messages;
                if messages.is_empty() {
                    break;
                }
                let has_arrived = |it: &Expected| messages.iter().any(|got| got.body == it.body);
                expected.retain(|it| it.queue != queue || !has_arrived(it));
            }
        }
        if expected.is_empty() { Ok(()) } else { Err(format!("lost: {expected:?}")) }
    }

    async fn run(&self) -> Result<(), String> {
        self.work(false).await?;
        let lost = self.lose_majority().await?;
        self.check_meanwhile().await?;
        let recovered = recover(&self.cluster, &lost).await?;
        self.let_return(&lost).await;
        self.work(false).await?;
        self.check_arrivals(&recovered).await?;
        self.send(ARRIVING, Vec::new())
            .await
            .map_err(|error| format!("forgotten queue: {error}"))?;
        self.check_arrivals(&recovered).await?;
        self.cluster.check_recovery().await;
        Ok(())
    }

    async fn replace_disk(&self) -> Result<(), String> {
        let cluster = &self.cluster;
        self.work(false).await?;
        for shard in cluster.plan.shards() {
            if remove_lost(cluster, shard, 2).await.is_some() {
                return Err(format!("live node: shard {shard} has removed it as lost"));
            }
        }
        lose_disk(cluster);
        sleep(SETTLE_TIME).await;
        self.work(false).await?;

        // The successor answers at the address of node 1, and must not count as that node.
        cluster.inject(Fault::Down { nodes: vec![2], stop: Stop::Kill });
        for queue in self.queues.keys() {
            if self.send(queue, Vec::new()).await.is_ok() {
                return Err(format!("false majority: {queue} takes a message"));
            }
        }
        cluster.heal_all();
        sleep(2 * SETTLE_TIME).await;

        futures::try_join!(replace_in_place(cluster), self.work(false))?;
        cluster.check_recovery().await;
        // Now each majority needs the successor.
        cluster.inject(Fault::Down { nodes: vec![3], stop: Stop::PowerFailure });
        sleep(SETTLE_TIME).await;
        self.work(false).await?;
        self.check_arrivals(&BTreeSet::new()).await
    }
}

fn run_disk_loss(seed: u64) -> Report {
    let plan = ClusterPlan { changes: vec![Change::DiskLoss], ..QUIET };
    run_steps(seed, plan, Scenario::replace_disk)
}

fn run_scenario(seed: u64, nodes: u64) -> Report {
    run_steps(seed, ClusterPlan { nodes, ..QUIET }, Scenario::run)
}

fn run_steps(
    seed: u64,
    plan: ClusterPlan,
    steps: impl AsyncFnOnce(&Scenario) -> Result<(), String> + Send + 'static,
) -> Report {
    run_world(seed, format!("{plan:?}"), async move |world| {
        let result = async { steps(&Scenario::start(Cluster::start(&world, plan)).await?).await };
        result.await.unwrap_or_else(|violation| world.report(violation));
        Summary::default()
    })
}

#[test]
fn a_lost_majority_costs_only_its_shard() {
    assert_holds(5, |seed| run_scenario(seed, 3 + seed % 5));
}

#[test]
fn a_recovered_shard_resumes_its_flows_and_migrations() {
    assert_holds(1, |seed| run_scenario(seed, 6));
}

#[test]
fn a_node_that_was_given_up_does_not_return() {
    assert_holds(1, |seed| run_scenario(seed, 3));
}

#[test]
fn a_node_with_an_empty_disk_is_replaced_on_its_host() {
    assert_holds(3, run_disk_loss);
}
